//! The PostgreSQL front end of a node: version 3.0 of the protocol, for the SQL of `vltava_query`.
//!
//! ```text
//! listener ──> TLS and the startup message ──> login ──> session ──statements──> vltava_query
//!              └──────────── connection: bounded messages ──┘ └── values: rows and parameters
//! ```
//!
//! **Invariant:** a session reaches the node only with the permissions of its user, and ends with its login.

mod cancel;
mod connection;
mod listener;
mod login;
mod messages;
mod session;
mod values;

pub use self::listener::PostgresServer;
