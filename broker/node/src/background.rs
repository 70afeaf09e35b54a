//! Work that a node does without a request.

pub mod cleaner;
pub mod cluster;
pub mod housekeeping;
pub mod leader_balance;
pub mod rollout;
pub mod scrubber;
pub mod threads;
