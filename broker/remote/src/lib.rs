//! The decisions of backup and restore.

pub mod agent;
pub mod cut;
pub mod pack;
pub mod store;
