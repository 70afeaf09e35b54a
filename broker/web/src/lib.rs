//! The HTTP front end of a node: health and metrics, records over HTTP, the console, and alerts.
//!
//! **Invariant:** a request reaches records, names and changes only through `Access`, with its caller's
//! rights. Only the code that collects this node's statistics uses the `Node` itself.

pub mod admin;
pub mod console;
pub mod http;
pub mod rest;
