//! Work that a node does without a request.

pub mod audit;
pub mod cleaner;
pub mod cluster;
pub mod housekeeping;
pub mod indexer;
pub mod leader_balance;
pub mod registry;
pub mod rollout;
pub mod scrubber;
pub mod threads;
