//! The state of a task: its store, and the changelog and the checkpoint from which the store is rebuilt.

pub(crate) mod changelog;
pub(crate) mod checkpoint;
pub(crate) mod compactor;
pub(crate) mod index_store;
pub(crate) mod output;
pub(crate) mod schema;
pub(crate) mod store;
pub(crate) mod timers;
