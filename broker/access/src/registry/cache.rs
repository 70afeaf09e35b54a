//! The parsed schemas of this node, and the registry's responses for the ids in records.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::Instant;
use vltava_coordinator::registry::{Listed, RegistryError, SchemaKey, Source, Stored};
use vltava_schemas::Schema;
use vltava_schemas::wire::Guid;

/// A schema never changes, but it can be deleted. So a response that is used at the first age is renewed in
/// the background, and from the second age on it is only used if the registry is not available.
const RENEW_AFTER: Duration = Duration::from_secs(2);
const STALE_AFTER: Duration = Duration::from_secs(10);
const _: () = assert!(RENEW_AFTER.as_millis() < STALE_AFTER.as_millis());
/// What an entry, and each of its usages, counts in addition to its texts.
const ENTRY_BYTES: usize = 256;

/// A schema for reading or checking records.
#[derive(Debug)]
pub struct Resolved {
    /// Its usages are not filtered by the caller's permissions, and may be a few seconds old.
    pub stored: Stored,
    /// `InvalidSchema` if another registry has written a text that cannot be parsed here.
    pub schema: Result<Arc<Schema>, RegistryError>,
    /// The size of its texts, with those of its references, and its weight.
    pub(crate) bytes: usize,
}

impl Resolved {
    /// The latest version of `subject` that has this schema. It may be soft deleted.
    pub fn version_in(&self, subject: &str) -> Option<&Listed> {
        self.stored.usages.iter().rfind(|it| it.subject == subject)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// The most bytes of texts and [weights](Schema::weight) in each of the two maps. Their memory is a
    /// multiple of that.
    map_bytes_max: usize,
    parsed: RwLock<Bounded<Guid, (Source, Arc<Schema>)>>,
    /// By the subject that has selected the context.
    resolved: RwLock<Bounded<String, CachedResponses>>,
    /// The responses to renew. Each is here at most once.
    due: Mutex<Vec<(SchemaKey, String)>>,
    has_due: Notify,
}

type CachedResponses = HashMap<SchemaKey, CachedResponse>;

#[derive(Debug)]
struct CachedResponse {
    resolved: Arc<Resolved>,
    since: Instant,
    is_due: AtomicBool,
}

/// A map that is emptied when it is full: what is in use returns at once.
#[derive(Debug)]
struct Bounded<K, V> {
    map: HashMap<K, V>,
    bytes: usize,
}

impl<K, V> Default for Bounded<K, V> {
    fn default() -> Self {
        Self { map: HashMap::new(), bytes: 0 }
    }
}

impl<K, V> Bounded<K, V> {
    fn reserve(&mut self, bytes: usize, bytes_max: usize) -> &mut HashMap<K, V> {
        if self.bytes + bytes > bytes_max {
            *self = Self::default();
        }
        self.bytes += bytes;
        &mut self.map
    }
}

impl Cache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { map_bytes_max: bytes_max / 2, ..Self::default() }
    }

    /// The size of the texts and weights in the cache.
    pub(crate) fn bytes(&self) -> usize {
        let parsed = self.parsed.read().bytes;
        parsed + self.resolved.read().bytes
    }

    /// May take long: call it on a thread that may block.
    pub(super) fn parse(&self, source: &Source) -> Result<Arc<Schema>, RegistryError> {
        let guid = source.definition.guid();
        // In another context, the same references name other schemas.
        if let Some((_, schema)) = self.parsed.read().map.get(&guid).filter(|it| it.0 == *source) {
            return Ok(schema.clone());
        }
        let schema = source.parse()?;
        let entry = (source.clone(), schema.clone());
        let bytes = source.bytes() + schema.weight() + ENTRY_BYTES;
        self.parsed.write().reserve(bytes, self.map_bytes_max).insert(guid, entry);
        Ok(schema)
    }

    /// The last response, and whether it is fresh.
    pub(crate) fn get(&self, key: SchemaKey, subject: &str) -> Option<(Arc<Resolved>, bool)> {
        let resolved = self.resolved.read();
        let response = resolved.map.get(subject)?.get(&key)?;
        let age = response.since.elapsed();
        if (RENEW_AFTER..STALE_AFTER).contains(&age)
            && !response.is_due.swap(true, Ordering::Relaxed)
        {
            self.due.lock().push((key, subject.to_owned()));
            self.has_due.notify_one();
        }
        Some((response.resolved.clone(), age < STALE_AFTER))
    }

    /// Waits for responses to renew.
    pub(crate) async fn take_due(&self) -> Vec<(SchemaKey, String)> {
        self.has_due.notified().await;
        std::mem::take(&mut self.due.lock())
    }

    /// Replaces a response, or with `None` removes it.
    pub(crate) fn set(&self, key: SchemaKey, subject: &str, response: Option<Arc<Resolved>>) {
        let size = |it: &Resolved| it.bytes + subject.len() + ENTRY_BYTES * it.stored.usages.len();
        let mut resolved = self.resolved.write();
        if let Some(responses) = resolved.map.get_mut(subject)
            && let Some(old) = responses.remove(&key)
        {
            if responses.is_empty() {
                resolved.map.remove(subject);
            }
            resolved.bytes -= size(&old.resolved);
        }
        if let Some(response) = response {
            let responses = resolved
                .reserve(size(&response), self.map_bytes_max)
                .entry(subject.to_owned())
                .or_default();
            let since = Instant::now();
            let is_due = AtomicBool::new(false);
            responses.insert(key, CachedResponse { resolved: response, since, is_due });
        }
    }

    /// Forgets the responses, after a deletion through this node.
    pub(crate) fn clear(&self) {
        *self.resolved.write() = Bounded::default();
    }
}
