//! The permissions on workers.
//!
//! | who | needs |
//! | --- | --- |
//! | who creates, replaces or deletes one | to alter the cluster |
//! | who calls one, as the owner of a statement or in a query | to be among its users, or a super user |
//! | who sees one, with its URL and its statistics | to call it, or to describe the cluster |
//!
//! The pipelines of a program that embeds the broker may call every worker.

use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::workers::Worker;
use vltava_streams::log_access::calls::{CallError, CallRequest};

use super::{Access, Metadata};

impl Metadata<'_> {
    /// The workers that the caller may see, by name.
    pub fn visible_workers(&self) -> impl Iterator<Item = (&String, &Arc<Worker>)> {
        self.workers().iter().filter(|(name, _)| self.visible_worker(name).is_some())
    }

    /// One of these.
    pub fn visible_worker(&self, name: &str) -> Option<&Arc<Worker>> {
        let is_visible = |worker: &&Arc<Worker>| {
            self.may_call(worker) || self.may(Operation::Describe, Resource::Cluster)
        };
        self.workers().get(name).filter(is_visible)
    }

    /// Checks that a worker exists, and that the caller may call it. The error is the same in both cases,
    /// unless the caller may see all workers.
    pub fn check_worker(&self, name: &str) -> Result<(), String> {
        let (worker, user) = (self.workers().get(name), &self.caller().principal);
        match worker {
            Some(worker) if self.may_call(worker) => Ok(()),
            _ if !self.may(Operation::Describe, Resource::Cluster) => {
                Err(format!("worker {name} does not exist, or {user} is not among its users"))
            }
            Some(_) => Err(format!("{user} is not among the users of worker {name}")),
            None => Err(format!("worker {name} does not exist")),
        }
    }

    /// Like [`Metadata::check_worker`], for a query. A rejection is audited, unless the error says that
    /// the worker does not exist.
    pub fn check_call(&self, name: &str) -> Result<(), String> {
        self.check_worker(name).inspect_err(|_| {
            if self.workers().contains_key(name)
                || !self.may(Operation::Describe, Resource::Cluster)
            {
                self.report_denied_call(name);
            }
        })
    }
}

impl Access {
    /// Calls a worker once, for a query. The call waits for its turn like that of a pipeline, but fails at
    /// once during an outage. Dropping the future cancels it.
    pub async fn call_worker(&self, name: &str, request: CallRequest) -> Result<Bytes, CallError> {
        self.metadata().check_call(name).map_err(CallError::Outage)?;
        if self.is_restoring() {
            return Err(CallError::Outage(
                "no worker is called until `vltava restore finish`".to_owned(),
            ));
        }
        self.node.workers.call_once(name, request).await
    }
}
