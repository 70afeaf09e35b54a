//! The part of a node in a backup.

mod messages;

pub use messages::{Request, Response, Uploaded};
