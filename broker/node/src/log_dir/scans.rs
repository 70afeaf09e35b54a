//! The scans that read a disk as fast as it allows, and therefore take turns.

use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Mutex as Turn;

/// The turns of the scans of one disk.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    /// Held during the verification of a log.
    pub(crate) verifying: Turn<()>,
    /// When a verification of any log has last begun a read.
    pub(crate) last_read: Mutex<Option<Instant>>,
    /// Held during one step of a search for damaged batches.
    pub(crate) searching: Turn<()>,
}
