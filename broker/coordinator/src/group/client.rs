//! How a member describes itself, in requests and in records.

use bytes::Bytes;

use super::ids::Text;

/// The client that sends a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    /// The client id; empty if null.
    pub id: Text,
    /// The client's address in Kafka's format: `/127.0.0.1`.
    pub host: Text,
}

/// A protocol that a member supports, with the member's metadata for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Such as `range`.
    pub name: Text,
    /// Opaque, except for [`subscription`](super::classic::subscription).
    pub metadata: Bytes,
}
