//! The API of the web console. Its pages are in `ui/`.
//!
//! ```text
//! browser ──/───────────────> assets     static files
//!         ──/console/api/…──> api        a module for each area, which combines the responses of all nodes
//!                              ├─ list      filters, sorts and pages
//!                              └─ change    a preview, then the change
//!         ──/sql────────────> sql        queries and pipelines, also for `vltava sql`
//! ```
//!
//! Names, keys and values are untrusted: the page shows them as text, and commands quote them as one word.
//!
//! With an authorizer, users log in, and only see what they may (`context`).
//!
//! **Invariant:** the size of a response is bounded by what the page shows, not by the size of the cluster.

use axum::Router;
use vltava_monitor::collect::Collector;
use vltava_query::Capacity;

use self::context::ConsoleState;
use crate::http::login::HttpLogin;
use crate::rest::{RecordWriter, SealedTopics};

mod actions;
mod alerts;
mod api;
mod assets;
mod change;
mod charts;
mod clients;
mod context;
mod error;
mod find;
mod flow;
mod groups;
mod history;
mod list;
mod nodes;
mod overview;
mod pipelines;
mod quota;
mod range;
mod records;
mod schemas;
mod security;
mod settings;
mod sql;
mod topics;
mod transactions;

/// The routes of the console, for the admin listener.
pub(crate) fn routes(
    collector: Collector,
    login: HttpLogin,
    sealed: SealedTopics,
    capacity: Capacity,
) -> Router {
    let writer = RecordWriter::new(collector.access().clone(), sealed);
    let state = ConsoleState { collector, login, writer };
    assets::routes().merge(sql::routes(state.clone(), capacity)).merge(api::routes(state))
}
