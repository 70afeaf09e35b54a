//! The web console: shows what is wrong, what causes it, and which command helps.
//!
//! ```text
//! browser ──/──────────────────> assets     static files
//!         ──/console/api/…─────> api        one response for all nodes
//!                                 │
//!                              queries ───> the same query on the other nodes
//!                                 │
//!         sampler · topics · search · record     the data of this node
//!                                 │
//!                              findings          also for `vltava doctor`
//! ```
//!
//! Changes are commands to copy, except for a few (`console/actions.rs`). Names, keys and values are
//! untrusted: the page shows them as text, and commands quote them as one word.
//!
//! While it is not open, one node [watches](watch) the cluster, so that findings come to operators.
//!
//! With an authorizer, visitors log in, and only see what they may (`console/visitor.rs`).
//!
//! **Invariant:** the cost of a request is bounded by what the page shows, not by the size of the cluster.

use std::fmt;
use std::sync::Arc;

use axum::Router;
use tokio::sync::Semaphore;
use vltava_metadata::security::Caller;
use vltava_node::Node;
use vltava_node::access::Access;

use self::sampler::Sampler;
use self::watch::journal::{Event, Journal};
use self::watch::late_groups::LateGroups;
use crate::http::login::HttpLogin;

mod actions;
mod api;
mod assets;
mod cleanup;
mod clients;
mod disk;
mod first_commits;
mod formats;
mod groups;
mod history;
mod metrics;
mod mirror;
mod pipelines;
pub mod queries;
mod record;
pub mod sampler;
mod samples;
mod search;
mod time_lags;
mod topics;
mod transactions;
mod visitor;
pub mod watch;

/// The console for one caller. Clones share what they measure.
#[derive(Clone)]
pub struct Console {
    /// For statistics.
    node: Arc<Node>,
    /// For records and names: what the caller may see.
    access: Access,
    sampler: Arc<Sampler>,
    searches: Arc<Semaphore>,
    /// What happened in the last days.
    events: Arc<Journal<Event>>,
    late_groups: Arc<Journal<LateGroups>>,
    login: HttpLogin,
}

impl Console {
    /// The console of a node. It does nothing until the first request.
    pub fn new(node: &Arc<Node>, login: HttpLogin) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            access: Access::new(node.clone(), Caller::system("console")),
            sampler: Arc::new(Sampler::new(node.clone())),
            searches: Arc::new(Semaphore::new(search::SEARCHES_MAX)),
            events: Arc::new(Journal::new(&node.config.flags.data_dir)),
            late_groups: Arc::new(Journal::new(&node.config.flags.data_dir)),
            login,
        })
    }

    /// The same console for another caller.
    #[must_use]
    pub fn acting_as(&self, caller: Caller) -> Arc<Self> {
        Arc::new(Self { access: self.access.acting_as(caller), ..self.clone() })
    }

    /// The pages of the console, for the admin listener.
    pub fn pages(self: &Arc<Self>) -> Router {
        assets::pages().merge(api::pages(self))
    }
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console").finish_non_exhaustive()
    }
}
