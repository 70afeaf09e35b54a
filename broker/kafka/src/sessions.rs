//! What a node remembers about a client between its requests.

pub mod fetch;
pub mod logins;
pub mod share;
