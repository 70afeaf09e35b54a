//! The requests of pipelines to the schema registry.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::task::JoinHandle;
use vltava_streams::log_access::Ticket;
use vltava_streams::log_access::schemas::{NoSchema, Registered};

/// A request that runs on the node's runtime.
pub(super) struct SchemaTask(pub(super) JoinHandle<Result<Registered, NoSchema>>);

impl Ticket<Result<Registered, NoSchema>> for SchemaTask {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<Registered, NoSchema>> {
        let polled = Pin::new(&mut self.0).poll(&mut Context::from_waker(waker));
        polled.map(|ended| ended.unwrap_or_else(|_| Err(node_gone())))
    }
}

pub(super) fn node_gone() -> NoSchema {
    NoSchema::Unavailable("the node is shutting down".to_owned())
}
