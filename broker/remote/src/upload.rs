//! Uploads the stable records of a partition as remote segments, one after the other.
//!
//! ```text
//! HEAD cluster ──> build in memory ──> PUT ──> HEAD ──> commit `Uploaded` in the same epoch
//! ```
//!
//! **Invariant:** a leader proposes only objects that it has written itself, each under a new name. So a
//! failure at any step leaves at most an unused object, and nothing here must survive a restart.

use async_trait::async_trait;
use parking_lot::Mutex;
use vltava_protocol::ids::{LeaderEpoch, Timestamp};
use vltava_replication::replica::Replica;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::{REMOTE_SEGMENTS_MAX, RemoteSegment};
use vltava_storage::remote_segment::{REMOTE_SEGMENT_BYTES, RemoteObject};

use crate::lineage::{Opened, marked};
use crate::names;
use crate::pack::PartitionKey;
use crate::runtime::{Runtime, unblock};
use crate::store::{Store, StoreError};

/// The time between two small objects of a partition, unless `segment.ms` is lower.
const SMALL_INTERVAL_MS: i64 = 3_600_000;
/// The same on a tight disk.
const TIGHT_INTERVAL_MS: i64 = 60_000;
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
    pub segment_ms: i64,
    /// Local retention would delete records that are not uploaded.
    pub is_retention_due: bool,
    pub is_disk_tight: bool,
}

impl Conditions {
    fn object_bytes(self) -> u64 {
        self.segment_bytes.min(REMOTE_SEGMENT_BYTES)
    }
}

/// The uploads of one partition on its leader. Only one of them may run at a time.
#[derive(Debug, Default)]
pub struct Uploader(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    wait: Option<Wait>,
    /// The steady times of the last small object, and of the next attempt after a failure.
    small_ms: Option<i64>,
    retry_ms: Option<i64>,
    /// An object that is written but not committed. Otherwise each retry would leave another copy.
    written: Option<RemoteSegment>,
}

impl Uploader {
    pub fn wait(&self) -> Option<Wait> {
        self.0.lock().wait.clone()
    }

    /// Returns whether [`Self::upload`] should run now, and updates the wait.
    pub fn poll(&self, view: &ReadView, conditions: Conditions, steady_ms: i64) -> bool {
        let Conditions { segment_ms, is_retention_due, is_disk_tight, .. } = conditions;
        let mut state = self.0.lock();
        let interval_ms = if is_disk_tight { TIGHT_INTERVAL_MS } else { SMALL_INTERVAL_MS };
        let may_be_small = (is_retention_due || is_disk_tight)
            && state.small_ms.is_none_or(|at| steady_ms - at >= interval_ms.min(segment_ms));
        let bytes_min = if may_be_small { 1 } else { conditions.object_bytes() };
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

    /// Uploads and commits one object. Cancel-safe.
    pub async fn upload(&self, leader: &dyn Leader, conditions: Conditions) -> Result<(), Cause> {
        let is_small = leader.view().waiting_bytes() < conditions.object_bytes();
        let result = self.try_upload(leader, conditions.object_bytes()).await;
        let (now_ms, mut state) = (leader.steady_ms(), self.0.lock());
        if let Err(cause) = result.clone() {
            let since_ms = state.wait.as_ref().map_or(now_ms, |wait| wait.since_ms);
            state.retry_ms = Some(now_ms + ((now_ms - since_ms) / 4).min(RETRY_MS_MAX));
            state.wait = Some(Wait { cause, since_ms });
        } else {
            let small_ms = if is_small { Some(now_ms) } else { state.small_ms };
            *state = State { small_ms, ..State::default() };
        }
        result
    }

    async fn try_upload(&self, leader: &dyn Leader, bytes_max: u64) -> Result<(), Cause> {
        let turn = leader.reserve(bytes_max).await;
        let store = marked(leader.store()).await?;
        let epoch = leader.epoch().ok_or_else(|| Cause::Commit("the leader has changed".into()))?;
        if leader.view().remote.len() >= REMOTE_SEGMENTS_MAX {
            let reason =
                format!("a partition can have at most {REMOTE_SEGMENTS_MAX} remote segments");
            return Err(Cause::Commit(reason));
        }
        let start = leader.view().upload_start();
        let mut written = self.0.lock().written;
        if written.is_none_or(|it| it.epoch != epoch || it.end_offset <= start) {
            written = write(leader, &*store, epoch, bytes_max).await?;
            self.0.lock().written = written;
        }
        let Some(segment) = written else { return Ok(()) };
        let name = names::segment(leader.key(), &segment);
        match store.head(&name).await {
            Ok(bytes) if bytes == u64::from(segment.bytes) => {}
            Ok(_) | Err(StoreError::NotFound(_)) => {
                self.0.lock().written = None;
                let error = format!("the store has accepted {name}, but has lost or truncated it");
                return Err(StoreError::Failed(error).into());
            }
            Err(error) => return Err(error.into()),
        }
        drop(turn);
        leader.commit(segment).await.map_err(Cause::Commit)
    }
}

/// Builds and stores the next object. Returns `None` if retention has deleted its records meanwhile.
async fn write(
    leader: &dyn Leader,
    store: &dyn Store,
    epoch: LeaderEpoch,
    bytes_max: u64,
) -> Result<Option<RemoteSegment>, Cause> {
    let view = leader.view();
    let start = view.upload_start();
    let built = unblock(leader, move || view.build_remote(bytes_max)).await;
    let object = match built.map_err(|error| Cause::Read(error.to_string()))? {
        Ok(Some(object)) => object,
        Err(error) if leader.view().upload_start() == start => {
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
    };
    leader.charge(segment.bytes.into());
    store.put(&names::segment(leader.key(), &segment), data).await?;
    Ok(Some(segment))
}
