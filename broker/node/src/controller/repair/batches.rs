//! Repairs single batches of this node's replicas, each from any other replica that has it intact.
//!
//! ```text
//! search the log ──> gap ──> ask each other replica ──> check, write, sync ──> verify the whole log
//! ```
//!
//! The replicas need not be in service, nor have a leader. One that could not be opened is retried every few
//! seconds anyway, and so returns once its files are repaired. Nothing is stored, and nothing is deleted.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot::{self, error::TryRecvError};
use vltava_base::tasks::{self, Task};
use vltava_metadata::decide::Damaged;
use vltava_protocol::ids::NodeId;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::recovery::RecoverError;
use vltava_storage::recovery::repair::{Gap, LogFiles, Offered, RestoreError};

use crate::partition::damage::verify_repaired;
use crate::partitions::Partitions;
use crate::peer_request;
use crate::peers::Peers;

/// How often a log is searched again while its damage cannot be repaired. It may have new damage.
const SEARCH_EVERY: Duration = Duration::from_hours(1);
/// How many gaps of a log are retried between two searches.
const GAPS_MAX: usize = 64;

type Failure = Box<dyn Error + Send + Sync>;

// Without an index file, the other node reads the headers of a whole segment.
peer_request!(53, CopyBatch -> BatchCopy, Duration::from_mins(1));

/// Asks for one batch of a replica. Requires cluster version 6.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CopyBatch {
    pub replica: ReplicaId,
    /// The Raft index of the batch.
    pub index: u64,
}

/// The response to [`CopyBatch`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BatchCopy {
    /// The verified batch in base64, or `None` if the replica cannot provide it.
    pub batch: Option<String>,
}

impl CopyBatch {
    /// Reads the batch from a replica of this node. Blocks on the disk.
    pub fn read(self, partitions: &Partitions) -> Result<BatchCopy, RecoverError> {
        let Some(files) = files_of(partitions, self.replica)? else {
            return Ok(BatchCopy { batch: None });
        };
        let batch = files.batch(LogIndex(self.index))?;
        Ok(BatchCopy { batch: batch.map(|batch| STANDARD.encode(batch)) })
    }
}

/// The files of a local replica that is open, or that damage keeps from being opened. Blocks on the disk.
fn files_of(partitions: &Partitions, replica: ReplicaId) -> Result<Option<LogFiles>, RecoverError> {
    if let Some(partition) = partitions.by_replica(replica) {
        return Ok(Some(LogFiles::of(&partition.view())));
    }
    match partitions.damaged().into_iter().find(|(.., damaged)| *damaged == replica) {
        Some((topic, index, _)) => partitions.log_dir().unopened_files(replica, (topic, index)),
        None => Ok(None),
    }
}

/// The repairs of this node's damaged replicas. Dropping this aborts them.
#[derive(Debug, Default)]
pub(crate) struct BatchRepairs(Mutex<HashMap<ReplicaId, Repair>>);

/// The repair of one replica: a series of attempts, of which one runs at a time.
#[derive(Debug)]
struct Repair {
    _task: Task,
    outcome: oneshot::Receiver<Outcome>,
    /// Whether an intact replica was known when the attempt began.
    had_source: bool,
    searched_at: Instant,
    /// Whether the damage may have been after the known commit, where a search ends, when the attempt began.
    is_early: bool,
    /// The previous attempt has shown that single batches do not repair the replica.
    is_exhausted: bool,
}

/// What an attempt has achieved.
#[derive(Debug, Default)]
struct Outcome {
    has_restored: bool,
    /// The first gaps that could not be filled.
    gaps: Vec<Gap>,
}

/// One attempt to repair a local replica.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) partitions: Arc<Partitions>,
    pub(super) peers: Arc<Peers>,
    pub(super) replica: ReplicaId,
    pub(super) others: Vec<(ReplicaId, NodeId)>,
}

impl BatchRepairs {
    /// Ends the repairs of the replicas that are no longer damaged.
    pub(super) fn retain(&self, damaged: &[Damaged]) {
        self.0.lock().retain(|replica, _| damaged.iter().any(|(.., id)| id == replica));
    }

    /// Starts `attempt` in the background, unless another one is running. `has_source` is whether another
    /// replica is intact. Returns whether single batches may still repair the replica.
    pub(super) fn advance(&self, attempt: Attempt, has_source: bool) -> bool {
        let local = attempt.partitions.by_replica(attempt.replica);
        let is_early = local.is_some_and(|it| it.may_have_uncommitted_damage());
        let replica = attempt.replica;
        let mut repairs = self.0.lock();
        let mut retried = None;
        let mut searched_at = Instant::now();
        let mut is_exhausted = false;
        if let Some(last) = repairs.get_mut(&replica) {
            let outcome = match last.outcome.try_recv() {
                Ok(outcome) => outcome,
                Err(TryRecvError::Empty) => return !last.is_exhausted,
                Err(TryRecvError::Closed) => Outcome::default(),
            };
            let has_reached_damage = last.is_early && !is_early;
            if !outcome.has_restored && !has_reached_damage {
                is_exhausted = outcome.gaps.is_empty() || last.had_source;
                if last.searched_at.elapsed() < SEARCH_EVERY {
                    retried = Some(outcome.gaps);
                    searched_at = last.searched_at;
                }
            }
        }
        let (sender, outcome) = oneshot::channel();
        let task = Task::new(tasks::spawn(async move {
            // The repair may have ended.
            let _ = sender.send(attempt.run(retried).await);
        }));
        let repair = Repair {
            _task: task,
            outcome,
            had_source: has_source,
            searched_at,
            is_early,
            is_exhausted,
        };
        repairs.insert(replica, repair);
        !is_exhausted
    }
}

impl Attempt {
    /// Fills the `retried` gaps, or else all that a search finds.
    async fn run(self, retried: Option<Vec<Gap>>) -> Outcome {
        let mut outcome = Outcome::default();
        if let Some(gaps) = retried {
            for gap in gaps {
                self.repair(gap, &mut outcome).await;
            }
            return outcome;
        }
        let replica = self.replica;
        if let Err(error) = self.search(&mut outcome).await {
            tracing::warn!(%replica, %error, "cannot search the whole log for damaged batches");
        }
        if let Some(gap) = outcome.gaps.first() {
            tracing::warn!(
                %replica, offset = %gap.offset(),
                "cannot repair a damaged batch from another replica yet; will retry"
            );
        }
        // The remaining gaps may be before the start of the log, where they do no harm.
        if let Some(partition) = self.partitions.by_replica(replica) {
            verify_repaired(&partition).await;
        }
        outcome
    }

    async fn search(&self, outcome: &mut Outcome) -> Result<(), Failure> {
        let partitions = self.partitions.clone();
        let replica = self.replica;
        let files = tasks::spawn_blocking(move || files_of(&partitions, replica)).await??;
        let Some(mut search) = files.map(LogFiles::search) else { return Ok(()) };
        while !search.is_complete() {
            let turn = self.partitions.log_dir().scans.searching.lock().await;
            let (found, rest) = tasks::spawn_blocking(move || (search.step(), search)).await?;
            drop(turn);
            search = rest;
            let Some(gap) = found? else { continue };
            self.repair(gap, outcome).await;
        }
        Ok(())
    }

    async fn repair(&self, gap: Gap, outcome: &mut Outcome) {
        let is_filled = self.fill(gap.clone()).await.unwrap_or_else(|error| {
            tracing::warn!(replica = %self.replica, %error, "cannot restore a damaged batch");
            false
        });
        outcome.has_restored |= is_filled;
        if !is_filled && outcome.gaps.len() < GAPS_MAX {
            outcome.gaps.push(gap);
        }
    }

    /// Returns whether the other replicas had all batches of the gap.
    async fn fill(&self, mut gap: Gap) -> Result<bool, Failure> {
        'batches: loop {
            for &(replica, node) in &self.others {
                let Some(copy) = self.ask(node, replica, gap.wanted()).await else { continue };
                let partitions = self.partitions.clone();
                let own = self.replica;
                let work = move || (offer(&partitions, own, &mut gap, &copy), gap);
                let (offered, rest) = tasks::spawn_blocking(work).await?;
                gap = rest;
                match offered? {
                    Offered::Rejected => {}
                    Offered::Incomplete => continue 'batches,
                    Offered::Restored(_) => return Ok(true),
                }
            }
            return Ok(false);
        }
    }

    async fn ask(&self, node: NodeId, replica: ReplicaId, index: LogIndex) -> Option<String> {
        if !self.peers.is_alive(node) {
            return None;
        }
        self.peers.ask(node, &CopyBatch { replica, index: index.0 }).await.ok()?.batch
    }
}

/// Offers a copy in base64 to a gap of the local `replica`. This also handles the result, because the attempt
/// may be aborted meanwhile. Blocks on the disk.
fn offer(
    partitions: &Partitions,
    replica: ReplicaId,
    gap: &mut Gap,
    copy: &str,
) -> Result<Offered, RestoreError> {
    let Ok(copy) = STANDARD.decode(copy) else { return Ok(Offered::Rejected) };
    let offered = gap.offer(copy.into());
    match &offered {
        Ok(Offered::Restored(batches)) => {
            tracing::warn!(
                %replica, offset = %gap.offset(), batches,
                "repaired damaged batches with copies from other replicas"
            );
            partitions.metrics().batches_repaired.inc_by(*batches as u64);
            partitions.forget_intact_part(replica);
        }
        Err(RestoreError::Sync(error)) => {
            tracing::error!(%replica, %error, "cannot sync a repaired batch; taking the disk offline");
            partitions.log_dir().queue.poison();
            partitions.on_disk_failed();
        }
        _ => {}
    }
    offered
}
