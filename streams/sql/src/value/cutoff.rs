//! The sort key of the last row that `ORDER BY … LIMIT` still keeps.
//!
//! **Invariant:** it excludes only rows that sort strictly after that one. So the result does not depend on
//! when a task sees a new key, and equal rows are chosen as without it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use vltava_streams::Timestamp;

/// Only the start of a longer key is kept, because each task has a copy.
const KEY_BYTES_MAX: usize = 256;

/// The results of a query [set](Self::set) it. Each task has a clone, which takes no lock for a record unless
/// the key has changed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cutoff {
    shared: Arc<Shared>,
    /// The version of `key`.
    version: u64,
    /// The start of the sort key and the time. While it is empty, nothing is excluded.
    key: Vec<u8>,
}

#[derive(Debug, Default)]
struct Shared {
    version: AtomicU64,
    key: Mutex<Vec<u8>>,
}

impl Cutoff {
    /// Appends the timestamp of a row to its sort key. It orders rows with equal keys.
    pub(crate) fn push_time(time: Timestamp, key: &mut Vec<u8>) {
        key.extend((time.0.cast_unsigned() ^ 1 << 63).to_be_bytes());
    }

    /// Declares that no row after this one is needed.
    pub(crate) fn set(&mut self, order: &[u8], time: Timestamp) {
        order[..order.len().min(KEY_BYTES_MAX)].clone_into(&mut self.key);
        Self::push_time(time, &mut self.key);
        self.key.truncate(KEY_BYTES_MAX);
        self.shared.key.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&self.key);
        self.shared.version.fetch_add(1, Relaxed);
    }

    /// Takes the key that was last set in any clone.
    #[inline]
    pub(crate) fn refresh(&mut self) -> &Self {
        let version = self.shared.version.load(Relaxed);
        if std::mem::replace(&mut self.version, version) != version {
            self.key.clone_from(&self.shared.key.lock().unwrap_or_else(PoisonError::into_inner));
        }
        self
    }

    /// Whether a row is not needed. Its sort key may be followed by its [time](Self::push_time).
    #[inline]
    pub(crate) fn excludes(&self, key: &[u8]) -> bool {
        key[..key.len().min(self.key.len())] > self.key[..]
    }
}
