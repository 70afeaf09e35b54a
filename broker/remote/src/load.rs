//! Fills the logs of one node from the packs of a restore point.
//!
//! ```text
//! new log ──> install the base ──> append the entries ──> skip offsets and epochs ──> the only voter
//! ```
//!
//! The logs are in no group meanwhile. **The progress is in the logs themselves**, and the flusher makes the
//! steps of each log durable in their order. So after a crash, a new loader continues with the recovered
//! logs, and repeats at most an incomplete base. A log with a membership is complete.
//!
//! **Invariant:** as in a group, an entry is applied only when it is durable. The flusher relies on that when
//! it removes producer snapshots, and a log cannot be recovered without the one for its deleted batches.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, try_join_all};
use parking_lot::Mutex;
use vltava_protocol::ids::StoreKeyId;
use vltava_storage::flush::FlushItem;
use vltava_storage::flusher::FlushQueue;
use vltava_storage::ids::LogIndex;
use vltava_storage::log::PartitionLog;

use self::target::Loading;
use crate::encryption::Cipher;
use crate::pack::{PACK_BYTES, Pack, PartitionKey, Piece, PieceKind};
use crate::runtime::{Interrupted, Runtime, unblock};
use crate::store::{Store, StoreError, get_content};

mod target;
#[cfg(test)]
mod tests;

pub use target::{Target, TargetError, check_numbers, is_loaded};

/// Packs are downloaded together until they have this size, while the previous ones are written.
const WINDOW_BYTES: u64 = 2 * PACK_BYTES as u64;
/// The most packs that are downloaded together.
const WINDOW_PACKS_MAX: usize = 8;
/// Loading waits while more bytes than this are not durable. Small batches take several times their size in
/// the flusher's queue.
const QUEUED_BYTES_MAX: u64 = 8 << 20;
/// How often the queue is checked meanwhile.
const QUEUE_INTERVAL: Duration = Duration::from_millis(2);

/// Why loading has stopped.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the pack {0} is damaged")]
    Damaged(String),
    #[error("cannot restore {0}: {1}")]
    Target(PartitionKey, TargetError),
    #[error("the disk has failed, or is full")]
    DiskFailed,
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

/// Loads the logs of one disk.
pub struct Loader {
    queue: Arc<FlushQueue>,
    logs: Mutex<BTreeMap<PartitionKey, Loading>>,
    total_bytes: AtomicU64,
    loaded_bytes: AtomicU64,
}

/// A step that blocks on the disk.
enum Step {
    Write(PieceKind, Bytes),
    Apply,
    Finish,
}

type Steps = VecDeque<(PartitionKey, Step)>;

impl Loader {
    /// `queue` is that of the disk's flusher.
    pub fn new(queue: Arc<FlushQueue>, targets: Vec<Target>) -> Arc<Self> {
        let mut logs = BTreeMap::new();
        for target in targets {
            let mut loading = Loading::new(target);
            queue.push(loading.target.log.take_flush_items());
            logs.insert(loading.target.key, loading);
        }
        let (total_bytes, loaded_bytes) = (AtomicU64::new(0), AtomicU64::new(0));
        Arc::new(Self { queue, logs: Mutex::new(logs), total_bytes, loaded_bytes })
    }

    /// The bytes that are loaded, and those of all logs. Both are 0 before the first run.
    pub fn progress(&self) -> (u64, u64) {
        (self.loaded_bytes.load(Ordering::Relaxed), self.total_bytes.load(Ordering::Relaxed))
    }

    /// Loads and returns all logs. Their last steps are durable when their replicas have started. `packs` are
    /// those of the point and its predecessors, oldest first, and `key` is that of the point.
    ///
    /// After an error, another call continues. Not cancel-safe: a canceled loader must not run again.
    pub async fn run(
        self: &Arc<Self>,
        runtime: &dyn Runtime,
        store: &dyn Store,
        packs: &[Pack],
        key: Option<StoreKeyId>,
    ) -> Result<BTreeMap<PartitionKey, PartitionLog>, LoadError> {
        let cipher = store.keyring().cipher(key).map_err(StoreError::from)?;
        let mut missing = self.plan(packs);
        let mut steps = Steps::new();
        while !missing.is_empty() || !steps.is_empty() {
            let mut window = Vec::new();
            let mut bytes = 0_u64;
            while bytes < WINDOW_BYTES
                && window.len() < WINDOW_PACKS_MAX
                && let Some(pack) = missing.pop()
            {
                bytes = bytes.saturating_add(pack.bytes);
                window.push(download(store, &cipher, pack));
            }
            let (next, written) = join(try_join_all(window), self.execute(runtime, steps)).await;
            written?;
            steps = next?.into_iter().flatten().collect();
        }
        let steps = self.logs.lock().keys().map(|key| (*key, Step::Finish)).collect();
        self.execute(runtime, steps).await?;
        let logs = std::mem::take(&mut *self.logs.lock());
        Ok(logs.into_iter().map(|(key, loading)| (key, loading.target.log)).collect())
    }

    /// The packs with only the pieces that the logs lack, newest first. Also sets the progress.
    fn plan(&self, packs: &[Pack]) -> Vec<Pack> {
        let logs = self.logs.lock();
        // The last index before the pieces that were passed, for each log whose base is still to come.
        let mut ends: HashMap<PartitionKey, LogIndex> =
            logs.iter().filter_map(|(key, it)| Some((*key, it.target.position?.index))).collect();
        let mut missing = Vec::new();
        let mut total_bytes = 0_u64;
        let mut loaded_bytes = 0_u64;
        for pack in packs.iter().rev() {
            let mut pieces = Vec::new();
            for piece in pack.pieces.iter().rev() {
                let Some(end) = ends.get_mut(&piece.key) else { continue };
                total_bytes = total_bytes.saturating_add(piece.bytes);
                if logs[&piece.key].lacks(piece.kind, *end) {
                    pieces.push(*piece);
                } else {
                    loaded_bytes = loaded_bytes.saturating_add(piece.bytes);
                }
                match piece.kind {
                    PieceKind::Entries { first } => *end = first.prev(),
                    PieceKind::Segment { .. } | PieceKind::References => {}
                    PieceKind::Base => _ = ends.remove(&piece.key),
                }
            }
            if !pieces.is_empty() {
                pieces.reverse();
                missing.push(Pack { name: pack.name.clone(), bytes: pack.bytes, pieces });
            }
        }
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        self.loaded_bytes.store(loaded_bytes, Ordering::Relaxed);
        missing
    }

    /// Applies the entries of earlier calls, and then executes steps as fast as the flusher follows.
    async fn execute(
        self: &Arc<Self>,
        runtime: &dyn Runtime,
        mut steps: Steps,
    ) -> Result<(), LoadError> {
        self.flush(runtime).await?;
        for (key, _) in self.logs.lock().iter().filter(|(_, it)| it.has_unapplied()) {
            steps.push_front((*key, Step::Apply));
        }
        while !steps.is_empty() {
            if self.queue.is_poisoned() {
                return Err(LoadError::DiskFailed);
            }
            if self.queue.queued_bytes() > QUEUED_BYTES_MAX {
                runtime.sleep(QUEUE_INTERVAL).await;
            } else {
                let loader = self.clone();
                steps = unblock(runtime, move || loader.execute_first(steps)).await??;
            }
        }
        Ok(())
    }

    /// Waits until all executed steps are durable.
    async fn flush(&self, runtime: &dyn Runtime) -> Result<(), LoadError> {
        let mut is_durable = Arc::new(AtomicBool::new(false));
        self.queue.push([FlushItem::Barrier(is_durable.clone())]);
        // The flusher has the other reference until the barrier's round ends.
        while Arc::get_mut(&mut is_durable).is_none() {
            runtime.sleep(QUEUE_INTERVAL).await;
        }
        is_durable.load(Ordering::Acquire).then_some(()).ok_or(LoadError::DiskFailed)
    }

    /// Executes the first step, or a part of it, and returns the rest.
    fn execute_first(&self, mut steps: Steps) -> Result<Steps, LoadError> {
        let Some((key, step)) = steps.pop_front() else { return Ok(steps) };
        let mut logs = self.logs.lock();
        let loading = logs.get_mut(&key).expect("steps are planned only for these logs");
        let result = match step {
            Step::Write(kind, data) => loading.write(kind, &data).map(|(written, rest)| {
                self.loaded_bytes.fetch_add(written as u64, Ordering::Relaxed);
                if written < data.len() {
                    steps.push_front((key, Step::Write(rest, data.slice(written..))));
                }
            }),
            Step::Apply => loading.apply(),
            Step::Finish => loading.finish(),
        };
        self.queue.push(loading.target.log.take_flush_items());
        result.map_err(|error| LoadError::Target(key, error))?;
        Ok(steps)
    }
}

async fn download(store: &dyn Store, cipher: &Cipher, pack: Pack) -> Result<Steps, LoadError> {
    let contents = read_pack(store, cipher, &pack).await?;
    let step = |(piece, content): (&Piece, Bytes)| (piece.key, Step::Write(piece.kind, content));
    Ok(pack.pieces.iter().zip(contents).map(step).collect())
}

/// Reads the range of a pack that has its listed pieces, and returns their verified contents.
pub async fn read_pack(
    store: &dyn Store,
    cipher: &Cipher,
    pack: &Pack,
) -> Result<Vec<Bytes>, LoadError> {
    let Pack { name, bytes, pieces } = pack;
    let start = pieces.first().map_or(0, |first| first.start);
    let end = pieces.last().map_or(0, |last| last.start.saturating_add(last.bytes));
    let data = get_content(store, cipher, name, start..end, *bytes).await?;
    let contents = data.and_then(|data| pieces.iter().map(|it| it.content(&data, start)).collect());
    contents.ok_or_else(|| LoadError::Damaged(name.clone()))
}
