//! Limits on what all connections of a node may use together.

pub mod connections;
pub mod producers;
pub mod quotas;
pub mod request_memory;
