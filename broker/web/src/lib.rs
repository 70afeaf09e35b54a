//! The HTTP front end of a node: health and metrics, records over HTTP, the console with SQL, and alerts.
//!
//! ```text
//! admin ──> console ──> collect <── alerts        collect: the statistics of all nodes
//!   │         ├───────> rest                      rest: records over HTTP
//!   └─────────┴───────> http <───── rest          http: listener, limits and login
//! ```
//!
//! **Invariant:** a request reaches records, names and changes only through `Access`, with its caller's
//! rights. Only `collect` and `admin` use the `Node` itself.

pub mod admin;
pub mod alerts;
pub mod collect;
pub mod console;
pub mod http;
pub mod rest;
