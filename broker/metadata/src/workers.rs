//! Workers: the HTTP handlers that pipelines call by name.
//!
//! A record has a worker's URL and its users, but no secret: the metadata is readable in a log dump. Whether
//! a node may call the URL is not in the metadata either, but in its [`AllowList`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::allow::{AllowList, Permit};
pub use self::url::{Host, WorkerUrl};
use crate::security::Principal;
use crate::security::acl::WILDCARD;

mod address;
mod allow;
mod url;

/// The default of [`Worker::concurrency`].
pub const CONCURRENCY: u16 = 16;
/// The default of [`Worker::timeout_ms`].
pub const TIMEOUT_MS: u32 = 30_000;

/// All workers of a cluster, by name.
pub type Workers = BTreeMap<String, Arc<Worker>>;

/// Where a worker is, and who may call it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Worker {
    /// A [`WorkerUrl`].
    pub url: String,
    /// The owners whose SQL pipelines may call it, such as `User:ada`. `User:*` stands for all.
    pub users: BTreeSet<String>,
    /// The most calls that one node has open.
    pub concurrency: u16,
    /// How long a call may take, from its first byte to the last one of the response.
    pub timeout_ms: u32,
}

impl Worker {
    /// A worker with the default limits, and without users.
    pub fn at(url: impl Into<String>) -> Self {
        let url = url.into();
        let users = BTreeSet::new();
        Self { url, users, concurrency: CONCURRENCY, timeout_ms: TIMEOUT_MS }
    }

    /// Whether a principal is among its users.
    pub fn has_user(&self, principal: &Principal) -> bool {
        let mut names = self.users.iter().filter_map(|user| user.strip_prefix("User:"));
        names.any(|name| name == WILDCARD || name == principal.name())
    }
}

/// Adds, changes or removes a worker. An unchanged map keeps its `Arc`, so that it does not look changed.
pub(crate) fn apply(workers: &mut Arc<Workers>, name: String, state: Option<Worker>) {
    if workers.get(&name).map(|known| &**known) == state.as_ref() {
        return;
    }
    match state {
        Some(worker) => Arc::make_mut(workers).insert(name, Arc::new(worker)),
        None => Arc::make_mut(workers).remove(&name),
    };
}
