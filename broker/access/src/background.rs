//! The services that need more of a node than its kernel.

pub mod audit;
pub mod limits;
pub mod registry;
