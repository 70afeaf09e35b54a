//! The HTTP front end of a node: health and metrics, records over HTTP, and the console with SQL.
//!
//! ```text
//! admin ──> console ──> rest        rest: records over HTTP
//!   └─────────┴──────────┴──> http  http: listener, limits and login
//! ```
//!
//! **Invariant:** a request reaches records, names and changes only through `Access`, with its caller's
//! permissions. This crate never uses the `Node` itself.

pub mod admin;
mod console;
pub mod http;
pub mod rest;
