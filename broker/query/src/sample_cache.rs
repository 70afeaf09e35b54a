//! Caches the results of sampling topics for a short time, so that not every statement reads a sample.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vltava_protocol::ids::TopicId;

/// A new field appears in `*` after at most this time.
const AGE_MAX: Duration = Duration::from_secs(10);
/// An entry has at most 500 fields.
const ENTRIES_MAX: usize = 32;

/// What a sample depends on, besides the records.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SampleKey {
    pub(super) topic: TopicId,
    /// Users may be allowed to read different schemas.
    pub(super) user: String,
    pub(super) declaration: Option<String>,
}

/// The entries of a node, the newest first. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct SampleCache<T>(Arc<Mutex<VecDeque<(SampleKey, Instant, T)>>>);

impl<T: Clone> SampleCache<T> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    /// The caller must have checked that the user may still read the topic.
    pub(super) fn get(&self, key: &SampleKey) -> Option<T> {
        let mut entries = self.0.lock();
        entries.retain(|(_, sampled, _)| sampled.elapsed() < AGE_MAX);
        entries.iter().find(|(own, ..)| own == key).map(|(.., found)| found.clone())
    }

    pub(super) fn insert(&self, key: SampleKey, found: T) {
        let mut entries = self.0.lock();
        entries.push_front((key, Instant::now(), found));
        entries.truncate(ENTRIES_MAX);
    }
}
