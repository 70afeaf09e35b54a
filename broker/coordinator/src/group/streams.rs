//! The parts of [streams groups](super::streams_group) that need no shard.

pub(crate) mod assignor;
pub mod layout;
pub mod member;
pub mod task;
pub mod topology;
