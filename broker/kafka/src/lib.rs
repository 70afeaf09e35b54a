//! The Kafka front end of a node: from a client's socket to one handler per API.
//!
//! ```text
//! server ──accepts──> connection ──frames──> router ──RequestContext──> handlers ──> Access
//! ```
//!
//! **Invariant:** handlers reach the node only through `Access`, which checks every permission.

pub mod advertised;
pub mod backlog;
pub mod connection;
pub mod context;
pub mod handlers;
pub mod router;
pub mod server;
pub mod sessions;
pub mod throttle;
