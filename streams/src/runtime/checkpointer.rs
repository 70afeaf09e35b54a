//! Keeps a task's checkpoint up to date, on every replica of its changelog and outside of the task's turns.
//!
//! ```text
//! task ──request(mark)──> Writer: reads the changelog up to the mark, ingests its rows ──saved──> task
//!                         Merger: merges the files of the tree
//! ```
//!
//! **Invariant:** the checkpoint never passes the task. The task requests only positions that it has applied,
//! and it starts a replay only when no write is in progress.
//!
//! After any failure the checkpoint is discarded, and built again after a pause. While its disk has too
//! little space, or that of the logs is full, it is kept but does not advance.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

use crate::bugs::{Bug, planted};
use crate::log_access::truncation::{Continuity, epoch_of};
use crate::log_access::{LogAccess, PartitionAccess, Position};
use crate::runtime::shared::Shared;
use crate::runtime::{Job, RETRY, Runtime, Spawner, Turn};
use crate::state::changelog;
use crate::state::checkpoint::{Checkpoint, CheckpointError, Disk, LogId, Mark, NoSpace};
use crate::state::index_store::IndexStore;

/// The most rows in one write, and in the replay after a restart. Small rows cost more time per byte.
pub(super) const ROWS_MAX: i64 = 500_000;
/// How many bytes of the changelog are read at once.
const READ_BYTES: usize = 4 << 20;
/// Old versions of rows cause a merge once the files are this many times as large as the state.
const FILES_TO_ROWS: usize = 2;
/// The pause after a failure doubles up to this.
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// After this many failures without progress, the checkpoint counts as blocked.
const FAILURES_TOLERATED: u32 = 3;
/// How often it checks whether a full disk has space again.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// A task's connection to the jobs that write its checkpoint. They end when it is dropped.
pub(super) struct Checkpointer {
    common: Arc<Common>,
    /// The disk was searched for a checkpoint of an earlier task.
    is_opened: bool,
}

/// What a task knows about its checkpoint.
#[derive(Clone, Default)]
pub(super) struct Progress {
    pub(super) saved: Option<Checkpoint>,
    /// How many checkpoints were discarded. Trees of different generations are unrelated.
    pub(super) generation: u64,
    /// Why the checkpoint does not advance, if it should.
    pub(super) error: Option<Arc<str>>,
    /// Whether that error needs an operator.
    pub(super) is_blocked: bool,
    /// Set while a merge waits for space. Writes continue until the tree has too many files.
    pub(super) merge_shortage: Option<NoSpace>,
}

/// What a task shares with its jobs.
struct Common {
    pipeline: Arc<Shared>,
    tp: TopicPartition,
    log: Arc<dyn PartitionAccess>,
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    progress: Progress,
    /// How far the checkpoint should advance.
    target: Option<Mark>,
    /// The size of the state at the last request. Without it, as during a restore, no merge is put off.
    row_bytes: Option<usize>,
    is_writing: bool,
    /// The files of a discarded checkpoint still exist.
    has_garbage: bool,
    /// The failures since the checkpoint last reached `failed_at`, and the end of the last pause.
    failures: u32,
    paused_until: Option<Instant>,
    /// The target at the last failure. A task that replays its changelog reaches earlier ones again.
    failed_at: Offset,
    is_closed: bool,
    task: Option<Waker>,
    jobs: Vec<Waker>,
}

impl Checkpointer {
    /// Starts the jobs for the changelog `tp`. `None` if the runtime has no disk.
    pub(super) fn start(
        pipeline: &Arc<Shared>,
        tp: &TopicPartition,
        log: &Arc<dyn PartitionAccess>,
        threads: &Spawner,
    ) -> Option<Self> {
        let pipeline = pipeline.clone();
        let disk = threads.state().disk()?.clone();
        let tp = tp.clone();
        let log = log.clone();
        let state = Mutex::default();
        let common = Arc::new(Common { pipeline, tp, log, disk, state });
        let bytes_max = threads.state().sizes().write_max;
        let writer = Writer { common: common.clone(), bytes_max, shortage: None };
        let jobs: [Box<dyn Job>; 2] = [Box::new(writer), Box::new(Merger(common.clone()))];
        let jobs = jobs.map(|job| threads.spawn_on_disk(job));
        common.state.lock().jobs = jobs.into();
        Some(Self { common, is_opened: false })
    }

    /// Stops the checkpoint where it is, so that a replay can start there. The first call opens it. While it
    /// is pending, call it again later.
    pub(super) fn halt(&mut self, waker: &Waker) -> Poll<Progress> {
        let common = &self.common;
        let mut state = common.state.lock();
        (state.target, state.task) = (None, Some(waker.clone()));
        if state.row_bytes.take().is_some() {
            state.wake_jobs();
        }
        if state.is_writing {
            return Poll::Pending;
        }
        if !self.is_opened {
            let found = common.disk.open(common.id());
            match found.and_then(|tree| tree.map(Checkpoint::open).transpose()) {
                Ok(saved) => state.progress.saved = saved,
                Err(CheckpointError::InUse) => return Poll::Pending,
                Err(error) => common.on_error(&mut state, "open", &error),
            }
            self.is_opened = true;
            state.wake_jobs();
        }
        Poll::Ready(state.progress.clone())
    }

    pub(super) fn progress(&self) -> Progress {
        self.common.state.lock().progress.clone()
    }

    /// Makes the checkpoint advance to a mark, unless it was discarded since the task saw `generation`. The
    /// task must have applied the entries before the mark, and they must be committed.
    pub(super) fn request(&self, generation: u64, mark: Mark, row_bytes: usize) {
        let mut state = self.common.state.lock();
        if state.progress.generation == generation {
            state.target = Some(mark);
            state.row_bytes = Some(row_bytes);
            state.wake_jobs();
        }
    }

    /// Deletes the checkpoint, which is intact but of no use.
    pub(super) fn discard(&self, reason: &str) {
        self.common.discard(&mut self.common.state.lock(), reason);
    }

    /// Deletes the checkpoint of a generation, because the task cannot read it.
    pub(super) fn on_read_error(&self, generation: u64, error: &CheckpointError, now: Instant) {
        if !planted(Bug::DamagedCheckpointKept) {
            self.common.fail(generation, "read", error, now);
        }
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        let mut state = self.common.state.lock();
        state.is_closed = true;
        state.progress.saved = None;
        state.wake_jobs();
    }
}

impl Common {
    fn id(&self) -> LogId {
        (self.log.topic_id(), self.tp.partition)
    }

    fn discard(&self, state: &mut State, reason: &str) {
        let pipeline = self.pipeline.name();
        let changelog = &self.tp;
        tracing::info!(pipeline, %changelog, reason, "deleting a checkpoint");
        state.set_error(None, false);
        state.discard();
    }

    fn on_error(&self, state: &mut State, verb: &str, error: &dyn Display) {
        let pipeline = self.pipeline.name();
        let changelog = &self.tp;
        tracing::error!(
            pipeline, %changelog, %error, "cannot {verb} a checkpoint: it is deleted and rebuilt from the changelog"
        );
        state.discard();
    }

    fn log_shortage(&self, verb: &str, shortage: NoSpace) {
        let pipeline = self.pipeline.name();
        let changelog = &self.tp;
        tracing::warn!(pipeline, %changelog, %shortage, "cannot {verb} a checkpoint: it waits for space");
    }

    /// Discards the checkpoint of a generation after an error, and delays the next one.
    fn fail(&self, generation: u64, verb: &str, error: &dyn Display, now: Instant) {
        let mut state = self.state.lock();
        if state.progress.generation == generation {
            state.pause(now);
            let is_blocked = state.failures >= FAILURES_TOLERATED;
            state.set_error(Some(&format!("cannot {verb} its checkpoint: {error}")), is_blocked);
            self.on_error(&mut state, verb, error);
        }
    }

    fn fail_after_panic(&self, verb: &str, now: Instant) {
        let generation = self.state.lock().progress.generation;
        self.fail(generation, verb, &"the job has panicked", now);
    }
}

impl State {
    fn discard(&mut self) {
        self.progress.generation += 1;
        self.progress.saved = None;
        self.target = None;
        self.has_garbage = true;
        self.progress.merge_shortage = None;
        self.wake_jobs();
        self.wake_task();
    }

    fn pause(&mut self, now: Instant) {
        let pause = RETRY.saturating_mul(2_u32.saturating_pow(self.failures));
        self.paused_until = Some(now + pause.min(PAUSE_MAX));
        self.failures = self.failures.saturating_add(1);
        self.failed_at = self.target.map_or(Offset::ZERO, |target| target.end.offset);
    }

    fn set_error(&mut self, error: Option<&str>, is_blocked: bool) {
        self.progress.is_blocked = is_blocked;
        if self.progress.error.as_deref() != error {
            self.progress.error = error.map(Arc::from);
            self.wake_task();
        }
    }

    fn wake_jobs(&self) {
        self.jobs.iter().for_each(Waker::wake_by_ref);
    }

    fn wake_task(&self) {
        self.task.iter().for_each(Waker::wake_by_ref);
    }
}

/// The job that applies the changelog to the checkpoint, and deletes discarded ones.
struct Writer {
    common: Arc<Common>,
    /// How much of the changelog one write covers.
    bytes_max: usize,
    /// Set if the last write has not fit. The changelog is read again only when it would.
    shortage: Option<NoSpace>,
}

/// Why a write has not advanced the checkpoint.
enum Unwritten {
    /// The changelog cannot be read now.
    Unreadable,
    /// The changelog does not continue the checkpoint, for this reason.
    Stale(&'static str),
    Failed(CheckpointError),
}

impl Job for Writer {
    fn recover(&mut self, now: Instant) -> bool {
        self.common.fail_after_panic("write", now);
        let mut state = self.common.state.lock();
        state.is_writing = false;
        state.wake_task();
        true
    }

    fn turn(&mut self, now: Instant, _: &Waker) -> Turn {
        let common = &self.common;
        let mut state = common.state.lock();
        if state.is_closed {
            return Turn::Done;
        }
        if state.has_garbage {
            state.has_garbage = false;
            drop(state);
            return self.remove(now);
        }
        let Some(target) = state.target else { return Turn::Wait };
        if let Some(until) = state.paused_until.filter(|until| now < *until) {
            return Turn::WaitUntil(until);
        }
        if !common.pipeline.access().has_space() {
            state.set_error(Some("cannot write its checkpoint: the disk is full"), false);
            return Turn::WaitUntil(now + SPACE_INTERVAL);
        }
        let Progress { saved, generation, .. } = state.progress.clone();
        if saved.as_ref().is_some_and(|saved| saved.tree.is_congested()) {
            // The merger wakes this job.
            return Turn::Wait;
        }
        state.is_writing = true;
        drop(state);
        let written = self.write(saved, target);
        if let Err(Unwritten::Failed(error)) = &written
            && !matches!(error, CheckpointError::InUse | CheckpointError::NoSpace(_))
        {
            common.fail(generation, "write", error, now);
        }
        let earlier_shortage = self.shortage.take();
        let mut state = common.state.lock();
        state.is_writing = false;
        match written {
            _ if state.progress.generation != generation => {}
            Ok(saved) => {
                let end = saved.mark.end.offset;
                if state.target.take_if(|target| target.end.offset <= end).is_some()
                    && state.failed_at <= end
                {
                    state.failures = 0;
                }
                state.progress.saved = Some(saved);
                state.set_error(None, false);
                state.wake_jobs();
            }
            Err(Unwritten::Stale(reason)) => {
                state.pause(now);
                common.discard(&mut state, reason);
            }
            Err(Unwritten::Unreadable) => {
                state.set_error(
                    Some("cannot write its checkpoint: cannot read the changelog"),
                    false,
                );
                return Turn::WaitUntil(now + RETRY);
            }
            Err(Unwritten::Failed(CheckpointError::NoSpace(shortage))) => {
                if earlier_shortage.is_none() {
                    common.log_shortage("write", shortage);
                }
                self.shortage = Some(shortage);
                // A first write may have left a tree without a mark, which a restart would take for damage.
                state.has_garbage |= state.progress.saved.is_none();
                state.set_error(Some(&format!("cannot write its checkpoint: {shortage}")), true);
                return Turn::WaitUntil(now + SPACE_INTERVAL);
            }
            Err(Unwritten::Failed(_)) => return Turn::WaitUntil(now + RETRY),
        }
        state.wake_task();
        Turn::Again
    }
}

impl Writer {
    /// Deletes the files of a discarded checkpoint. If that fails, the next one replaces them.
    fn remove(&self, now: Instant) -> Turn {
        let common = &self.common;
        match common.disk.remove(common.id()) {
            Ok(()) => Turn::Again,
            Err(CheckpointError::InUse) => {
                common.state.lock().has_garbage = true;
                Turn::WaitUntil(now + RETRY)
            }
            Err(error) => {
                let pipeline = common.pipeline.name();
                let changelog = &common.tp;
                tracing::warn!(pipeline, %changelog, %error, "cannot delete a checkpoint");
                Turn::Again
            }
        }
    }

    /// Advances a checkpoint toward the target, or starts one at the start of the changelog.
    fn write(&self, saved: Option<Checkpoint>, target: Mark) -> Result<Checkpoint, Unwritten> {
        let common = &self.common;
        let start = Position::at(common.log.view().log_start_offset);
        let mut from = saved.as_ref().map_or(start, |saved| saved.mark.end);
        if from.offset < start.offset && planted(Bug::PassedCheckpointContinued) {
            from = start;
        }
        if from.offset < start.offset || target.end.offset <= start.offset {
            return Err(Unwritten::Stale("the start of the changelog has passed it"));
        }
        if let Some(NoSpace { bytes, .. }) = self.shortage {
            common.disk.check_space(bytes).map_err(|it| Unwritten::Failed(it.into()))?;
        }
        let (entries, end) = self.read(from, target.end.offset)?;
        // Each row has an offset, and the mark is one more change.
        let rows = (end.offset.0 - from.offset.0).clamp(0, 2 * ROWS_MAX);
        let mut changes = Vec::with_capacity(rows as usize + 1);
        for entry in &entries {
            changelog::changes(entry, &mut changes).ok_or(Unwritten::Unreadable)?;
        }
        let tree = saved.map_or_else(|| common.disk.create(common.id()), |saved| Ok(saved.tree));
        let mark = Mark { end, outputs_from: target.outputs_from.min(end.offset), ..target };
        let saved = tree.and_then(|tree| Checkpoint::write(tree, changes, mark));
        // A restart reads the changelog only from there on.
        saved.inspect(|_| common.log.forget_cached(mark.outputs_from)).map_err(Unwritten::Failed)
    }

    /// The entries for one write, none of them after `to`, and the position after them.
    fn read(&self, from: Position, to: Offset) -> Result<(Vec<Bytes>, Position), Unwritten> {
        let log = self.common.log.as_ref();
        let mut entries = Vec::new();
        let mut at = from;
        let mut bytes = 0;
        while at.offset < to && bytes < self.bytes_max && at.offset < from.offset + ROWS_MAX {
            let found = log.read(at.offset, READ_BYTES.min(self.bytes_max));
            let found = found.map_err(|_| Unwritten::Unreadable)?;
            match at.continuity(log, epoch_of(&found)) {
                Continuity::Whole => {}
                Continuity::LostFrom(_) => {
                    return Err(Unwritten::Stale("the changelog has lost its end"));
                }
                Continuity::Behind | Continuity::Beyond => return Err(Unwritten::Unreadable),
            }
            let before = at;
            for entry in changelog::entries(&found) {
                let (entry, end) = entry.ok_or(Unwritten::Unreadable)?;
                if end.offset > to {
                    break;
                }
                (at, bytes) = (end, bytes + entry.len());
                entries.push(entry);
            }
            if at == before {
                return Err(Unwritten::Unreadable);
            }
        }
        Ok((entries, at))
    }
}

/// The job that merges the files of the checkpoint. A merge can take seconds, so writes do not wait for it.
struct Merger(Arc<Common>);

impl Job for Merger {
    fn recover(&mut self, now: Instant) -> bool {
        self.0.fail_after_panic("merge", now);
        true
    }

    fn turn(&mut self, now: Instant, _: &Waker) -> Turn {
        let state = self.0.state.lock();
        if state.is_closed {
            return Turn::Done;
        }
        let Progress { saved: Some(saved), generation, .. } = state.progress.clone() else {
            return Turn::Wait;
        };
        let row_bytes = state.row_bytes;
        drop(state);
        if row_bytes.is_some_and(|bytes| saved.tree.is_compact(bytes * FILES_TO_ROWS)) {
            self.set_shortage(generation, None);
            return Turn::Wait;
        }
        if !self.0.pipeline.access().has_space() {
            return Turn::WaitUntil(now + SPACE_INTERVAL);
        }
        let merged = saved.tree.merge();
        if let Err(CheckpointError::NoSpace(shortage)) = merged {
            self.set_shortage(generation, Some(shortage));
            return Turn::WaitUntil(now + SPACE_INTERVAL);
        }
        self.set_shortage(generation, None);
        match merged {
            // This job is one of them.
            Ok(true) => self.0.state.lock().wake_jobs(),
            Ok(false) => {}
            Err(error) => self.0.fail(generation, "merge", &error, now),
        }
        Turn::Wait
    }
}

impl Merger {
    fn set_shortage(&self, generation: u64, shortage: Option<NoSpace>) {
        let mut state = self.0.state.lock();
        if state.progress.generation != generation {
            return;
        }
        match (std::mem::replace(&mut state.progress.merge_shortage, shortage), shortage) {
            (None, None) => return,
            (None, Some(shortage)) => self.0.log_shortage("merge", shortage),
            (Some(_), _) => {}
        }
        state.wake_task();
    }
}

impl Runtime {
    /// Opens the rows of a partition's index. With `discard`, it deletes them first. It blocks on the disk,
    /// and fails with [`io::ErrorKind::ResourceBusy`] while they are still open.
    #[doc(hidden)]
    pub fn open_index(
        &self,
        topic: TopicId,
        partition: PartitionIndex,
        discard: bool,
    ) -> io::Result<IndexStore> {
        IndexStore::open(self.spawner.state(), (topic, partition), discard)
    }

    /// Deletes the checkpoints of the changelogs of which the node has no replica, unless a task uses them.
    /// Call it periodically. It blocks on the disk.
    pub fn remove_unused_checkpoints(&self, access: &dyn LogAccess) {
        let Some(disk) = self.spawner.state().disk() else { return };
        let logs = disk.list().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the checkpoints");
            Vec::new()
        });
        for (changelog, partition) in logs.into_iter().filter(|it| !access.has_replica(it.0, it.1))
        {
            match disk.remove((changelog, partition)) {
                Ok(()) => tracing::info!(
                    %changelog, %partition, "deleted a checkpoint: this node has no replica of its changelog or index"
                ),
                Err(CheckpointError::InUse) => {}
                Err(error) => {
                    tracing::warn!(%changelog, %partition, %error, "cannot delete a checkpoint");
                }
            }
        }
    }
}
