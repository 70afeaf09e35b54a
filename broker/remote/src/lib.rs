//! The decisions of backup and restore.

pub mod store;
