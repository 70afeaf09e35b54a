//! The cache of a node's downloaded remote segments.
//!
//! ```text
//! ReadView::read ── ReadError::Remote ──> Cache::download ──> queue ──> Cache::run: GET, verify, write
//!       └───────────── succeeds, once the object is attached to the log's views <───────────┘
//! ```
//!
//! A download outlives its request, so a client with a short timeout gets its records on a later attempt.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Wake, Waker};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::{BoxFuture, Shared};
use futures_util::lock::Mutex as AsyncMutex;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use vltava_protocol::ids::Offset;
use vltava_storage::disk::Disk;
use vltava_storage::downloaded::{Attached, Downloaded};
use vltava_storage::paths::CACHE_DIR;
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::RemoteSegment;
use vltava_storage::remote_segment::REMOTE_SEGMENT_BYTES;

pub use self::policy::Limits;
use self::policy::{Key, PINNED, Policy, Step};
pub use crate::download::DownloadError;
use crate::download::fetch;
use crate::lineage::Lineage;
use crate::names;
use crate::pack::PartitionKey;
use crate::runtime::{Runtime, unblock};

mod policy;

/// The size of the cache on a tight disk.
const TIGHT_BYTES: u64 = 4 * REMOTE_SEGMENT_BYTES;
/// How many files are written back at once. Each needs a thread.
const WRITE_BACKS_MAX: usize = 4;
/// For this long after a failure, readers get its error without another attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Each attempt transfers a corrupt object whole, so its pause doubles up to this.
const CORRUPT_PAUSE_MAX: Duration = Duration::from_mins(15);
/// How long unsent responses may hold an evicted object. Then it is closed, which ends their connections.
/// This is the request timeout of Kafka's Java clients.
const HELD_MAX: Duration = Duration::from_secs(30);
/// How often a cache that is not empty checks its deadlines and the quota.
const TICK: Duration = Duration::from_millis(250);
/// The most missing or corrupt objects that are listed.
const BAD_OBJECTS_MAX: usize = 1000;

/// Completes when the read can be repeated. Dropping it cancels nothing, but a download does not start if no
/// reader has waited for it for ten seconds.
pub type Download = Shared<BoxFuture<'static, Outcome>>;
type Outcome = Result<(), DownloadError>;

/// What the cache needs from its node.
#[async_trait]
pub trait Host: Runtime {
    /// The monotonic time since any fixed start.
    fn now(&self) -> Duration;

    fn limits(&self) -> Limits;

    fn stores(&self) -> Lineage;

    /// Charges downloaded bytes, possibly none, to a user's quota. Returns whether it admits more.
    fn charge(&self, _user: &str, _bytes: u32) -> bool {
        true
    }

    /// Waits for memory. Dropping the result releases it.
    async fn reserve(&self, bytes: usize) -> Box<dyn Send>;
}

#[derive(Debug)]
pub struct Cache {
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
    signal: Arc<Signal>,
}

/// The counters begin at the start of the node.
#[derive(Clone, Debug, Default)]
pub struct CacheStats {
    /// The reads of cached objects.
    pub hits: u64,
    /// The objects that were neither cached nor expected when a reader needed them.
    pub misses: u64,
    pub downloaded_bytes: u64,
    pub failures: u64,
    pub cached_bytes: u64,
    /// The requests that wait for their turn, for room, or for the quota.
    pub queued: usize,
}

/// Consecutive downloads that have found the store unavailable.
#[derive(Clone, Debug)]
pub struct Outage {
    /// The times of the first and the last failure, by [`Host::now`].
    pub first: Duration,
    pub last: Duration,
    pub error: DownloadError,
}

#[derive(Debug, Default)]
struct State {
    policy: Policy,
    slots: BTreeMap<Key, Slot>,
    /// The evicted objects that are not closed yet, with the times of their evictions.
    evicted: Vec<(Key, Arc<Downloaded>, Duration)>,
    /// The missing and corrupt objects, with their last pauses.
    bad: BTreeMap<Key, (DownloadError, Duration)>,
    stats: CacheStats,
    outage: Option<Outage>,
    is_stopped: bool,
}

#[derive(Debug)]
struct Slot {
    /// The log of the last reader. A replica may be replaced while its objects are cached.
    log: Attached,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Awaited {
        sender: oneshot::Sender<Outcome>,
        download: Download,
        /// The time since which no reader has waited.
        abandoned_at: Option<Duration>,
    },
    Cached(Arc<Downloaded>),
    /// With the earliest time of the next attempt.
    Failed(DownloadError, Duration),
}

impl Cache {
    /// Removes the cache files of an earlier run. Blocks on the disk.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        if let Err(error) = disk.remove_dir(CACHE_DIR.as_ref()) {
            tracing::warn!(%error, "cannot remove the cache files of the last run");
        }
        Self { disk, state: Mutex::default(), signal: Arc::default() }
    }

    /// Requests the object at the offset of a `ReadError::Remote` from this view. It does no I/O.
    pub fn download(
        &self,
        partition: PartitionKey,
        view: &ReadView,
        offset: Offset,
        user: &str,
    ) -> Download {
        let done = |outcome: Outcome| ready(outcome).boxed().shared();
        // In a newer view than that of the read, the segment may be deleted or lost.
        let Some(segment) = view.remote.find(offset).filter(|it| !it.is_lost) else {
            return done(Ok(()));
        };
        let (key, state) = ((partition, segment), &mut *self.state.lock());
        if state.is_stopped {
            return done(Err(stopped()));
        }
        let is_needed =
            state.slots.get(&key).is_none_or(|it| matches!(it.content, Content::Awaited { .. }));
        let queued = state.policy.queued();
        if is_needed && !state.policy.request(key, user) {
            return done(Err(DownloadError::Busy));
        }
        if state.policy.queued() > queued {
            self.signal.wake_by_ref();
        }
        state.stats.misses += u64::from(!state.slots.contains_key(&key));
        let slot = state.slots.entry(key).or_insert_with(|| Slot::new(view.remote.attached()));
        slot.log = view.remote.attached();
        match &mut slot.content {
            Content::Awaited { download, abandoned_at, .. } => {
                *abandoned_at = None;
                download.clone()
            }
            Content::Cached(object) => {
                slot.log.insert(segment, object);
                done(Ok(()))
            }
            Content::Failed(error, _) => done(Err(error.clone())),
        }
    }

    /// Ends the pauses after the failed downloads of a partition.
    pub fn end_pauses(&self, partition: PartitionKey) {
        let slots = &mut self.state.lock().slots;
        slots
            .retain(|key, slot| key.0 != partition || !matches!(slot.content, Content::Failed(..)));
    }

    pub fn stats(&self) -> CacheStats {
        let state = self.state.lock();
        let cached = state.slots.iter().filter(|(_, it)| matches!(it.content, Content::Cached(_)));
        let keys = cached.map(|(key, _)| key).chain(state.evicted.iter().map(|it| &it.0));
        let cached_bytes = keys.map(|key| u64::from(key.1.bytes)).sum();
        CacheStats { cached_bytes, queued: state.policy.queued(), ..state.stats }
    }

    /// Returns `None` unless the last download has found the store unavailable.
    pub fn outage(&self) -> Option<Outage> {
        self.state.lock().outage.clone()
    }

    /// The objects that were missing or corrupt at their last download. It forgets those that the current
    /// view of their partition does not need.
    pub fn bad_objects(
        &self,
        view_of: &dyn Fn(PartitionKey) -> Option<ReadView>,
    ) -> Vec<(PartitionKey, RemoteSegment, DownloadError)> {
        let all = self.state.lock().bad.clone();
        let mut needed = Vec::new();
        for ((partition, segment), (error, _)) in all {
            let last = Offset(segment.end_offset.0 - 1);
            if view_of(partition).and_then(|view| view.remote.find(last)) == Some(segment) {
                needed.push((partition, segment, error));
            } else {
                self.state.lock().bad.remove(&(partition, segment));
            }
        }
        needed
    }

    /// Runs the downloads, and never returns. Dropping the future [stops](Self::stop) the cache.
    pub async fn run(&self, host: &dyn Host) {
        struct Running<'a>(&'a Cache);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                self.0.stop();
            }
        }
        let writers: [AsyncMutex<()>; WRITE_BACKS_MAX] = Default::default();
        let (_running, mut downloads, mut files) = (Running(self), FuturesUnordered::new(), 0);
        loop {
            let mut limits = host.limits();
            if self.disk.is_tight() {
                limits.bytes = limits.bytes.min(TIGHT_BYTES);
            }
            let (started, evicted) = self.state.lock().step(host, limits);
            if !evicted.is_empty() {
                let close = move || {
                    for object in evicted {
                        object.close();
                    }
                };
                host.unblock(Box::new(close)).await;
            }
            for key in started {
                files += 1;
                let writer = &writers[files as usize % WRITE_BACKS_MAX];
                downloads.push(self.load(host, key, files, writer).boxed());
            }
            let is_empty = self.state.lock().is_empty();
            let mut tick = (!is_empty).then(|| host.sleep(TICK));
            let event = poll_fn(|cx| {
                self.signal.waker.register(cx.waker());
                let is_due = downloads.poll_next_unpin(cx) == Poll::Ready(Some(()))
                    || self.signal.is_raised.swap(false, Ordering::AcqRel)
                    || tick.as_mut().is_some_and(|it| it.poll_unpin(cx).is_ready());
                if is_due { Poll::Ready(()) } else { Poll::Pending }
            });
            event.await;
        }
    }

    /// Evicts all objects, and fails all current and future downloads.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        let _objects = (std::mem::take(&mut state.slots), std::mem::take(&mut state.evicted));
        drop(state);
    }

    /// Readers do not wait for the write-back. The memory stays reserved until it ends, so that downloads
    /// cannot create dirty pages faster than the disk writes them.
    async fn load(&self, host: &dyn Host, key: Key, file: u64, writer: &AsyncMutex<()>) {
        let memory = Arc::new(Mutex::new(host.reserve(key.1.bytes as usize).await));
        let result = self.open(host, key, file, memory.clone()).await;
        let write_back = result.as_ref().ok().map(Downloaded::write_back);
        self.state.lock().on_loaded(key, result, host.now());
        self.signal.wake_by_ref();
        if let Some(write_back) = write_back {
            let _turn = writer.lock().await;
            host.unblock(write_back).await;
        }
        drop(memory);
    }

    async fn open(
        &self,
        host: &dyn Host,
        key: Key,
        file: u64,
        memory: Arc<dyn Send + Sync>,
    ) -> Result<Downloaded, DownloadError> {
        let (partition, segment) = key;
        let data = fetch(&host.stores(), partition, &segment).await?;
        let data = Bytes::from_owner(Reserved { data, _memory: memory });
        let disk = self.disk.clone();
        let waker = Waker::from(self.signal.clone());
        let opened =
            unblock(host, move || Downloaded::open(&segment, data, &disk, file, waker)).await;
        let opened = opened.map_err(|error| DownloadError::Unavailable(error.to_string()))?;
        let name = names::segment(partition, &segment);
        opened.map_err(|error| DownloadError::Corrupt(name, error.to_string()))
    }
}

impl State {
    fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.evicted.is_empty()
    }

    /// Returns the downloads to start, and the objects to close on a thread that may block.
    fn step(&mut self, host: &dyn Host, limits: Limits) -> (Vec<Key>, Vec<Arc<Downloaded>>) {
        let now = host.now();
        let mut started = Vec::new();
        let mut ended = Vec::new();
        let mut ahead = Vec::new();
        for (key, Slot { log, content }) in &mut self.slots {
            let is_over = match content {
                Content::Awaited { download, abandoned_at, .. } => {
                    if download.strong_count() > Some(1) || self.policy.is_started(key) {
                        self.policy.on_awaited(key, now);
                        *abandoned_at = None;
                    }
                    now >= *abandoned_at.get_or_insert(now) + PINNED
                }
                Content::Cached(object) => {
                    let usage = object.take_usage();
                    self.stats.hits += usage.reads;
                    if usage.reads > 0 {
                        self.policy.on_read(key, usage.is_finished, now);
                    }
                    if usage.is_blocked {
                        self.policy.on_blocked(key);
                    }
                    ahead
                        .extend(usage.ahead.into_iter().map(|it| ((key.0, it), *key, log.clone())));
                    object.failure().is_some()
                }
                Content::Failed(_, at) => now >= *at,
            };
            if is_over {
                self.policy.remove(key);
                ended.push(*key);
            }
        }
        for (key, current, log) in ahead {
            if let Entry::Vacant(slot) = self.slots.entry(key)
                && self.policy.request_ahead(key, &current)
            {
                slot.insert(Slot::new(log));
            }
        }
        for key in ended {
            self.evict(key, now);
        }
        let mut released = self.release(now);
        while let Some(step) =
            self.policy.step(limits, now, &|user, bytes| host.charge(user, bytes))
        {
            match step {
                Step::Start(key) => started.push(key),
                Step::Evict(key) => {
                    self.evict(key, now);
                    released.extend(self.release(now));
                }
            }
        }
        (started, released)
    }

    fn evict(&mut self, key: Key, now: Duration) {
        let Some(Slot { log, content: Content::Cached(object) }) = self.slots.remove(&key) else {
            return;
        };
        log.remove(&key.1);
        if let Some(error) = object.failure() {
            tracing::warn!(error, "a remote segment must be downloaded again");
            let content =
                Content::Failed(DownloadError::Unavailable(error.to_owned()), now + RETRY_PAUSE);
            self.slots.insert(key, Slot { log, content });
        }
        self.evicted.push((key, object, now));
    }

    /// Returns the evicted objects that are to be closed. The others keep their room.
    fn release(&mut self, now: Duration) -> Vec<Arc<Downloaded>> {
        let due = self
            .evicted
            .extract_if(.., |(_, object, at)| !object.is_held() || now >= *at + HELD_MAX);
        let released: Vec<_> = due.map(|(_, object, _)| object).collect();
        if released.iter().any(Downloaded::is_held) {
            tracing::warn!(
                "clients have not read their remote records in time, and must connect again"
            );
        }
        self.policy.set_held(self.evicted.iter().map(|it| (it.0, it.1.is_in_memory())).collect());
        released
    }

    fn on_loaded(&mut self, key: Key, result: Result<Downloaded, DownloadError>, now: Duration) {
        let outcome = result.as_ref().map(|_| ()).map_err(DownloadError::clone);
        let pause = match (&outcome, self.bad.get(&key)) {
            (Err(DownloadError::Corrupt(..)), Some((_, last))) => CORRUPT_PAUSE_MAX.min(*last * 2),
            _ => RETRY_PAUSE,
        };
        self.report(key, &outcome, now, pause);
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let content = match result.map(Arc::new) {
            Ok(object) => {
                self.stats.downloaded_bytes += u64::from(key.1.bytes);
                self.policy.on_cached(&key, object.is_in_memory(), now);
                slot.log.insert(key.1, &object);
                Content::Cached(object)
            }
            Err(error) => {
                self.stats.failures += 1;
                self.policy.remove(&key);
                Content::Failed(error, now + pause)
            }
        };
        if let Content::Awaited { sender, .. } = std::mem::replace(&mut slot.content, content) {
            let _ = sender.send(outcome);
        }
    }

    /// Updates the list of bad objects, and logs each new problem.
    fn report(&mut self, key: Key, outcome: &Outcome, now: Duration, pause: Duration) {
        let first = self.outage.take().map(|outage| outage.first);
        match outcome {
            Ok(()) => _ = self.bad.remove(&key),
            Err(error @ (DownloadError::Missing(_) | DownloadError::Corrupt(..))) => {
                if self.bad.insert(key, (error.clone(), pause)).is_none() {
                    tracing::error!(%error, "cannot read a remote segment");
                }
                if self.bad.len() > BAD_OBJECTS_MAX {
                    self.bad.pop_last();
                }
            }
            Err(error) => {
                self.outage =
                    Some(Outage { first: first.unwrap_or(now), last: now, error: error.clone() });
                if first.is_none() {
                    tracing::warn!(%error, "cannot download a remote segment");
                }
            }
        }
    }
}

impl Slot {
    fn new(log: Attached) -> Self {
        let (sender, receiver) = oneshot::channel::<Outcome>();
        let download = receiver.map(|it| it.unwrap_or_else(|_| Err(stopped()))).boxed().shared();
        Self { log, content: Content::Awaited { sender, download, abandoned_at: None } }
    }
}

fn stopped() -> DownloadError {
    DownloadError::Unavailable("the downloads of this node have stopped".to_owned())
}

/// Wakes [`Cache::run`].
#[derive(Debug, Default)]
struct Signal {
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_raised.store(true, Ordering::Release);
        self.waker.wake();
    }
}

/// The memory of an object stays reserved until the last slice of it is dropped.
struct Reserved {
    data: Bytes,
    _memory: Arc<dyn Send + Sync>,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_only_for_a_corrupt_object() {
        let mut state = State::default();
        let key = (PartitionKey::METADATA, RemoteSegment::default());
        let mut pause_after = |error: DownloadError| {
            state.slots.insert(key, Slot::new(Attached::default()));
            state.on_loaded(key, Err(error), Duration::ZERO);
            let Content::Failed(_, end) = state.slots[&key].content else {
                panic!("it has not failed")
            };
            end.as_secs()
        };
        for expected in [5, 10, 20, 40, 80, 160, 320, 640, 900, 900] {
            assert_eq!(pause_after(DownloadError::Corrupt(String::new(), String::new())), expected);
        }
        assert_eq!(pause_after(DownloadError::Missing(String::new())), 5);
    }
}
