//! Uploads the stable records of a partition as remote segments.
//!
//! ```text
//! HEAD cluster ──> build in memory ──> PUT ──> HEAD ──> commit `Uploaded` in the same epoch
//! ```
//!
//! A partition with a backlog writes several objects at once, and then commits them in order.
//!
//! **Invariant:** a leader proposes only objects that it has written itself, each under a new name. So a
//! failure at any step leaves only unused objects, and nothing here must survive a restart.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::lock::Mutex as AsyncMutex;
use parking_lot::Mutex;
use vltava_metadata::MetadataImage;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_replication::replica::Replica;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::{REMOTE_SEGMENTS_MAX, RemoteSegment};
use vltava_storage::remote_segment::{REMOTE_SEGMENT_BYTES, RemoteObject};

use crate::download::object_bytes;
use crate::lineage::{Opened, marked};
use crate::pack::PartitionKey;
use crate::runtime::{Runtime, unblock};
use crate::store::{Store, StoreError};
use crate::{key_choice, names};

/// The most objects that a partition or a node writes at once.
pub const UPLOADS_MAX: usize = 4;
/// The time between two small objects of a partition, unless `segment.ms` is lower.
const SMALL_INTERVAL_MS: i64 = 3_600_000;
/// The same on a tight disk.
const TIGHT_INTERVAL_MS: i64 = 60_000;
/// Each request costs money. Whatever its settings, a partition therefore writes one tiny object per interval
/// on average, after a burst of this many.
const TINY_INTERVAL_MS: i64 = 60_000;
const TINY_BURST: i64 = 64;
/// The value of [`Conditions::segment_bytes_min`] on a node. It is the lowest `segment.bytes`.
pub const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// The pause after a failure is a quarter of the wait so far, and at most this.
const RETRY_MS_MAX: i64 = 30_000;

/// A local replica that has led its partition recently, and its node.
#[async_trait]
pub trait Leader: Runtime {
    fn key(&self) -> PartitionKey;

    fn view(&self) -> ReadView;

    /// Calls [`settled_epoch`].
    fn epoch(&self) -> Option<LeaderEpoch>;

    /// The wall clock, which may be wrong.
    fn now(&self) -> Timestamp;

    /// A clock that never jumps.
    fn steady_ms(&self) -> i64;

    fn random(&self) -> u64;

    /// The newest image on this node.
    fn image(&self) -> Arc<MetadataImage>;

    /// The store of this cluster.
    fn store(&self) -> Opened;

    /// Waits for a turn, for the quota, and for the memory of an object. Dropping the result ends the turn.
    async fn reserve(&self, bytes: u64) -> Box<dyn Send>;

    /// Counts bytes toward the quota.
    fn charge(&self, bytes: u64);

    /// Proposes the upload of a segment, or its loss if it `is_lost`, and waits until this replica has
    /// applied that. Fails if the leader changes, or after a deadline.
    async fn commit(&self, segment: RemoteSegment) -> Result<(), String>;

    /// Reports damaged batches in the replica's log.
    fn on_damage(&self, damage: &str);
}

/// The epoch of a leader that has applied the entries of all earlier leaders, so that its index is complete.
pub fn settled_epoch<W>(replica: &Replica<W>) -> Option<LeaderEpoch> {
    let log = replica.log()?;
    replica.leading().filter(|epoch| log.epoch_at(log.state().vote.commit) == Some(*epoch))
}

/// Why records that are due are not uploaded yet.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Cause {
    #[error("the upload is running, or waits for other uploads, for memory or for the quota")]
    Busy,
    #[error("a transaction is open")]
    OpenTransaction,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot read the log: {0}")]
    Read(String),
    #[error("cannot commit the upload: {0}")]
    Commit(String),
}

/// Records are due, and no upload has completed since a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wait {
    pub cause: Cause,
    /// The steady time.
    pub since_ms: i64,
}

/// What decides whether an upload is due, besides the records.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    pub segment_bytes: u64,
    /// An object is *tiny* if it has less than half of this size. After too many of those, it replaces a
    /// lower `segment_bytes`.
    pub segment_bytes_min: u64,
    pub segment_ms: i64,
    /// Local retention would delete records that are not uploaded.
    pub is_retention_due: bool,
    pub is_disk_tight: bool,
}

/// The uploads of one partition on its leader. Calls of [`Self::upload`] must not overlap.
#[derive(Debug, Default)]
pub struct Uploader(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    wait: Option<Wait>,
    /// The steady times of the last small object, and of the next attempt after a failure.
    small_ms: Option<i64>,
    retry_ms: Option<i64>,
    /// Objects that are written but not committed. Otherwise each retry would leave more copies.
    written: Vec<RemoteSegment>,
    /// The steady time at which the intervals of all tiny objects will have passed.
    tiny_until_ms: Option<i64>,
}

impl State {
    /// How many tiny objects may be written now.
    fn tiny_allowed(&self, now_ms: i64) -> i64 {
        let ahead_ms = self.tiny_until_ms.map_or(0, |until| (until - now_ms).max(0));
        (TINY_BURST * TINY_INTERVAL_MS - ahead_ms) / TINY_INTERVAL_MS
    }

    fn count_tiny(&mut self, now_ms: i64) {
        let until = self.tiny_until_ms.unwrap_or(now_ms).max(now_ms) + TINY_INTERVAL_MS;
        self.tiny_until_ms = Some(until.min(now_ms + TINY_BURST * TINY_INTERVAL_MS));
    }

    /// The size of a full object.
    fn object_bytes(&self, conditions: Conditions, now_ms: i64) -> u64 {
        let is_limited = self.tiny_allowed(now_ms) <= UPLOADS_MAX as i64;
        let bytes_min = if is_limited { conditions.segment_bytes_min } else { 1 };
        conditions.segment_bytes.clamp(bytes_min, REMOTE_SEGMENT_BYTES)
    }
}

impl Uploader {
    pub fn wait(&self) -> Option<Wait> {
        self.0.lock().wait.clone()
    }

    /// Whether recent tiny objects still count toward the burst.
    pub fn has_used_burst(&self, steady_ms: i64) -> bool {
        self.0.lock().tiny_allowed(steady_ms) < TINY_BURST
    }

    /// The uploader for the next time that this replica uploads. It inherits only the used burst.
    #[must_use]
    pub fn successor(&self) -> Self {
        let tiny_until_ms = self.0.lock().tiny_until_ms;
        Self(Mutex::new(State { tiny_until_ms, ..State::default() }))
    }

    /// Returns whether [`Self::upload`] should run now, and updates the wait.
    pub fn poll(&self, view: &ReadView, conditions: Conditions, steady_ms: i64) -> bool {
        let Conditions { segment_ms, is_retention_due, is_disk_tight, .. } = conditions;
        let mut state = self.0.lock();
        let interval_ms = if is_disk_tight { TIGHT_INTERVAL_MS } else { SMALL_INTERVAL_MS };
        let may_be_small = (is_retention_due || is_disk_tight)
            && state.small_ms.is_none_or(|at| steady_ms - at >= interval_ms.min(segment_ms))
            && state.tiny_allowed(steady_ms) > 0;
        let bytes_min = if may_be_small { 1 } else { state.object_bytes(conditions, steady_ms) };
        let is_due = view.waiting_bytes() >= bytes_min;
        let is_blocked = view.last_stable_offset < view.high_watermark
            && view.bytes_between(view.upload_start(), view.high_watermark) >= bytes_min;
        let earlier = state.wait.take();
        state.wait = (is_due || is_blocked).then(|| {
            let cause = if is_due { Cause::Busy } else { Cause::OpenTransaction };
            let continued = earlier.filter(|wait| is_due == (wait.cause != Cause::OpenTransaction));
            continued.unwrap_or(Wait { cause, since_ms: steady_ms })
        });
        is_due && state.retry_ms.is_none_or(|at| steady_ms >= at)
    }

    /// Uploads and commits the next objects. Cancel-safe.
    pub async fn upload(&self, leader: &dyn Leader, conditions: Conditions) -> Result<(), Cause> {
        let begun_ms = leader.steady_ms();
        let object_bytes = self.0.lock().object_bytes(conditions, begun_ms);
        let is_small = leader.view().waiting_bytes() < object_bytes;
        let result = self.try_upload(leader, object_bytes, conditions.segment_bytes_min / 2).await;
        let now_ms = leader.steady_ms();
        let mut state = self.0.lock();
        if let Err(cause) = result.clone() {
            let since_ms = state.wait.as_ref().map_or(now_ms, |wait| wait.since_ms);
            state.retry_ms = Some(now_ms + ((now_ms - since_ms) / 4).min(RETRY_MS_MAX));
            state.wait = Some(Wait { cause, since_ms });
        } else {
            let small_ms = if is_small { Some(now_ms) } else { state.small_ms };
            *state = State { small_ms, tiny_until_ms: state.tiny_until_ms, ..State::default() };
        }
        result
    }

    async fn try_upload(
        &self,
        leader: &dyn Leader,
        bytes_max: u64,
        tiny_bytes: u64,
    ) -> Result<(), Cause> {
        let room = REMOTE_SEGMENTS_MAX.saturating_sub(leader.view().remote.len());
        if room == 0 {
            let reason =
                format!("a partition can have at most {REMOTE_SEGMENTS_MAX} remote segments");
            return Err(Cause::Commit(reason));
        }
        let full_objects = (leader.view().waiting_bytes() / bytes_max) as usize;
        let count = full_objects.clamp(1, UPLOADS_MAX).min(room);
        let next = AsyncMutex::new(Offset::ZERO);
        let writes: Vec<_> = (0..count).map(|_| self.write(leader, &next, bytes_max)).collect();
        let results = join_all(writes).await;
        let mut segments: Vec<RemoteSegment> =
            results.iter().flatten().flatten().copied().collect();
        segments.sort_unstable_by_key(|segment| segment.base_offset);
        for segment in segments {
            // The objects after a failed one wait for the next attempt.
            if segment.base_offset > leader.view().upload_start() {
                break;
            }
            leader.commit(segment).await.map_err(Cause::Commit)?;
            let now_ms = leader.steady_ms();
            let mut state = self.0.lock();
            state.wait = None;
            if u64::from(segment.bytes) < tiny_bytes {
                state.count_tiny(now_ms);
            }
        }
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Stores the object that begins at `next` or later, and moves `next` to its end. Returns `None` if no
    /// records are left.
    async fn write(
        &self,
        leader: &dyn Leader,
        next: &AsyncMutex<Offset>,
        bytes_max: u64,
    ) -> Result<Option<RemoteSegment>, Cause> {
        let _turn = leader.reserve(bytes_max).await;
        let key = key_choice::cipher(&leader.image(), &leader.store()?.keyring())?.key();
        let store = marked(leader.store()).await?;
        let mut next = next.lock().await;
        let epoch = leader.epoch().ok_or_else(|| Cause::Commit("the leader has changed".into()))?;
        let first = leader.view().upload_start();
        let start = first.max(*next);
        self.0.lock().written.retain(|it| it.epoch == epoch && it.base_offset >= first);
        let written = self.0.lock().written.iter().copied().find(|it| it.base_offset == start);
        let (segment, data) = if let Some(segment) = written {
            (segment, None)
        } else if let Some((segment, data)) = build(leader, epoch, start, bytes_max).await? {
            (RemoteSegment { key, ..segment }, Some(data))
        } else {
            return Ok(None);
        };
        *next = segment.end_offset;
        drop(next);

        let name = names::segment(leader.key(), &segment);
        if let Some(data) = data {
            put(leader, &*store, &segment, data).await?;
            self.0.lock().written.push(segment);
        }
        match store.head(&name).await {
            Ok(bytes) if bytes == object_bytes(&segment) => Ok(Some(segment)),
            Ok(_) | Err(StoreError::NotFound(_)) => {
                self.0.lock().written.retain(|it| *it != segment);
                let error = format!("the store has accepted {name}, but has lost or truncated it");
                Err(StoreError::Failed(error).into())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Encrypts the content of a segment with the key that it names, and stores it.
pub(crate) async fn put(
    leader: &dyn Leader,
    store: &dyn Store,
    segment: &RemoteSegment,
    content: Bytes,
) -> Result<(), StoreError> {
    let name = names::segment(leader.key(), segment);
    let cipher = store.keyring().cipher(segment.key)?;
    let data = if segment.key.is_some() {
        let owned = name.clone();
        let encrypted = unblock(leader, move || cipher.encrypt(&owned, content)).await;
        encrypted.map_err(|error| StoreError::Failed(error.to_string()))?
    } else {
        content
    };
    leader.charge(segment.bytes.into());
    store.put(&name, data).await
}

/// Builds the object that begins at `start`. Returns `None` if it has no records, or they were just deleted.
async fn build(
    leader: &dyn Leader,
    epoch: LeaderEpoch,
    start: Offset,
    bytes_max: u64,
) -> Result<Option<(RemoteSegment, Bytes)>, Cause> {
    let mut view = leader.view();
    // The index lacks the objects that are still being written, so this view hides their records.
    view.log_start_offset = view.log_start_offset.max(start);
    let built = unblock(leader, move || view.build_remote(bytes_max)).await;
    let object = match built.map_err(|error| Cause::Read(error.to_string()))? {
        Ok(Some(object)) => object,
        Err(error) if leader.view().upload_start() <= start => {
            if error.is_damage() {
                leader.on_damage(&error.to_string());
            }
            return Err(Cause::Read(error.to_string()));
        }
        Ok(None) | Err(_) => return Ok(None),
    };
    let RemoteObject { base_offset, end_offset, max_timestamp, crc, data } = object;
    let segment = RemoteSegment {
        base_offset,
        end_offset,
        epoch,
        random: if planted(Bug::ObjectNameReused) { 0 } else { leader.random() },
        bytes: data.len() as u32,
        crc,
        max_timestamp,
        uploaded_at: leader.now(),
        is_lost: false,
        key: None,
    };
    Ok(Some((segment, data)))
}
