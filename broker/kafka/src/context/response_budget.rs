//! The limit on the size of a response (`socket.response.max.bytes`).
//!
//! Every response is measured before it is encoded. That is too late if a small entry of a request gets a
//! large entry in the response, such as a group with its members. A handler of such an API passes each entry
//! through the budget while it builds the response.

use vltava_protocol::api::ApiKey;
use vltava_protocol::messages::Encodable;

use crate::connection::CloseCause;

/// Counts the bytes of one response.
#[derive(Debug)]
pub struct ResponseBudget {
    api: ApiKey,
    version: i16,
    bytes_max: usize,
    bytes: usize,
}

impl ResponseBudget {
    pub(super) fn new(api: ApiKey, version: i16, bytes_max: usize) -> Self {
        Self { api, version, bytes_max, bytes: 0 }
    }

    /// Measures entries in this version, for a handler that converts them to that of the request later.
    #[must_use]
    pub fn in_version(self, version: i16) -> Self {
        Self { version, ..self }
    }

    /// Counts an entry of the response, and returns it. Errors: the response is too large with it.
    pub fn take<E: Encodable>(&mut self, entry: E) -> Result<E, CloseCause> {
        self.count(&entry).map(|()| entry)
    }

    pub(super) fn count(&mut self, entry: &impl Encodable) -> Result<(), CloseCause> {
        // If it has no size in this version, encoding fails and reports why.
        self.spend(entry.compute_size(self.version).unwrap_or(0))
    }

    /// Counts bytes that are already encoded.
    pub fn spend(&mut self, bytes: usize) -> Result<(), CloseCause> {
        self.bytes += bytes;
        if self.bytes <= self.bytes_max {
            return Ok(());
        }
        Err(CloseCause::Limit(format!(
            "the response to {:?} would have more than {} bytes (socket.response.max.bytes)",
            self.api, self.bytes_max
        )))
    }
}
