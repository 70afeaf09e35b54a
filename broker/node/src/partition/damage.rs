//! Damaged records in an open log: finding them, and what is known about them.
//!
//! Such a replica stays in service, because it may have the last intact copy of its other records. The
//! controller repairs its batches, or else replaces it once another replica has been
//! [verified](Partition::verdict).

use std::ops::{Deref, Range};
use std::sync::Weak;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use vltava_base::tasks;
use vltava_coordinator::replay::ReplayError;
use vltava_metadata::image::PartitionImage;
use vltava_protocol::ids::{NodeId, Offset, TopicId};
use vltava_protocol::record::batch::split_batches;
use vltava_replication::replica::Replica;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{PartitionLog, ReadError, verify_files};
use vltava_storage::read_view::ReadView;

use super::committed::read_verified;
use super::{Partition, Sender};

/// How much a scan reads at a time.
const SCAN_BYTES: usize = 1 << 20;
/// How long a log counts as intact after a scan, and another node's replica as damaged after its report.
const KNOWN_MAX: Duration = Duration::from_mins(1);

/// Verifications make no progress if a read takes this long.
const READ_MAX: Duration = Duration::from_secs(30);

/// Whether a replica could refill another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verification {
    /// It votes, and a recent scan has verified all its records.
    Intact,
    /// It is in service with damaged records.
    Damaged,
    /// It is being verified or filled, is out of service, or does not respond.
    Unknown,
}

/// What is known about the records of a partition's replicas. After a restart, the scrubber finds the
/// damage again.
#[derive(Debug, Default)]
pub(super) struct Integrity {
    /// The first damage, and the end of the log at that time: a damaged batch may misstate its own offsets.
    damage: Option<(String, Offset)>,
    /// The part whose damage has made the last load of a coordinator or of the schema registry fail.
    unloadable: Option<LogPart>,
    is_verifying: bool,
    /// Whether the last verification has ended before the end of the log.
    has_failed: bool,
    verified_at: Option<Instant>,
    /// The other replicas whose nodes have reported damage, and when.
    damaged_replicas: Vec<(ReplicaId, Instant)>,
    /// The replicas that the current move removes without reading their records from another one.
    unread_leavers: Vec<ReplicaId>,
}

impl Integrity {
    /// Notes which replicas may leave only after a verification. A move that fills a replica has read all
    /// records, and a replica that `image` lacks has none that could still be used.
    pub(super) fn follow(&mut self, image: &PartitionImage) {
        let fills = image.fills_replica();
        let all = image.replicas.iter().map(|(replica, _)| *replica);
        self.unread_leavers = all.filter(|it| !fills && !image.target.contains(it)).collect();
    }

    /// Whether a verification is advancing, or is waiting for others that are.
    fn makes_progress(&self, since_last_read: Option<Duration>) -> bool {
        self.is_verifying && !self.has_failed && since_last_read.is_some_and(|it| it < READ_MAX)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LogPart {
    Compacted,
    Replicated,
}

/// How far a scan is in the two parts of a log.
#[derive(Clone, Copy, Debug)]
struct Scan {
    compacted: Offset,
    replicated: LogIndex,
    /// Later batches are left out. Otherwise, the scan of a busy partition would never end.
    last: LogIndex,
}

impl Partition {
    /// Handles damage that a read has found. The caller must not hold the lock of the replica.
    pub fn on_damaged_records(&self, description: &str) {
        if self.leadership().is_offline {
            return;
        }
        // Every node verifies its metadata when it starts, so no other copy needs to be verified now. But a
        // majority may need this one while another node is down, or is still being filled.
        let is_dispensable = || {
            self.nodes().into_iter().all(|it| self.peers.is_alive(it))
                && self.replica.lock().is_as_targeted()
        };
        if self.topic_id() == TopicId::ZERO && self.replica_count() > 1 && is_dispensable() {
            self.on_damage(description);
        } else {
            self.note_damage(description);
        }
    }

    /// Reports the first damage, and leaves the replica in service.
    fn note_damage(&self, description: &str) {
        if self.damaged_records().is_none() {
            tracing::error!(partition = %self.tp(), damage = description, "found damaged records on disk");
            let damage = (description.to_owned(), self.view().log_end_offset);
            self.integrity.lock().damage = Some(damage);
        }
    }

    /// Handles the error of a read, if it is damage. An error of the device never fences the metadata: it may
    /// be transient, and shared storage may return it to all voters at once.
    pub fn on_read_error(&self, error: &ReadError) {
        if let ReadError::Damaged { .. } = error {
            self.on_damaged_records(&error.to_string());
        } else if error.is_damage() && !self.leadership().is_offline {
            self.note_damage(&error.to_string());
        }
    }

    /// The first damage that was found since the node started, unless the local log now starts after it.
    pub fn damaged_records(&self) -> Option<String> {
        let (description, before) = self.integrity.lock().damage.clone()?;
        (self.view().local_start() < before).then_some(description)
    }

    /// Whether the known damage may be after the known commit.
    pub(crate) fn may_have_uncommitted_damage(&self) -> bool {
        let before = self.integrity.lock().damage.as_ref().map(|(_, before)| *before);
        before.is_some_and(|before| self.view.high_watermark() < before)
    }

    /// Notes the result of loading a coordinator or the schema registry from this log. Blocks on the disk.
    pub fn on_load(&self, result: &Result<(), ReplayError>) {
        let damage = result.as_ref().err().filter(|error| error.is_damage());
        if let Some(damage) = damage {
            self.on_damaged_records(&damage.to_string());
        }
        let known = self.integrity.lock().unloadable;
        let part = damage.map(|_| known.unwrap_or_else(|| self.first_damaged_part()));
        self.integrity.lock().unloadable = part;
    }

    /// Where a log that is known to be damaged has its first damage.
    fn first_damaged_part(&self) -> LogPart {
        let only_compacted = Scan { last: LogIndex(0), ..self.begin_scan() };
        if self.first_error(only_compacted).is_some() {
            LogPart::Compacted
        } else {
            LogPart::Replicated
        }
    }

    /// Whether damage keeps the partition's state from loading, and `vltava log repair` is the remedy. That
    /// command truncates neither the compacted part, nor a log that has other replicas.
    pub fn needs_truncation(&self) -> bool {
        let part = self.integrity.lock().unloadable;
        part == Some(LogPart::Replicated) && self.replica_count() == 1
    }

    /// Whether a leader lacks committed entries of this replica.
    pub fn has_diverged(&self) -> bool {
        self.replica.lock().has_diverged()
    }

    /// Notes that the replica on another node is damaged, so that it is neither made the leader nor the only
    /// one that a move keeps.
    pub fn note_damage_on(&self, node: NodeId) {
        let assignment = self.assignment.read().clone();
        let Some(&(replica, _)) = assignment.iter().find(|(_, host)| *host == node) else { return };
        let replicas = &mut self.integrity.lock().damaged_replicas;
        replicas.retain(|(other, at)| *other != replica && at.elapsed() < KNOWN_MAX);
        replicas.push((replica, Instant::now()));
    }

    pub(super) fn is_known_damaged(&self, replica: ReplicaId) -> bool {
        if replica == self.identity.replica {
            return self.damaged_records().is_some();
        }
        let replicas = &self.integrity.lock().damaged_replicas;
        replicas.iter().any(|(other, at)| *other == replica && at.elapsed() < KNOWN_MAX)
    }

    /// Whether the move would keep only replicas with known damage, and remove one that may still refill
    /// them. A learner that seems empty does not count, because the damage may keep it from being filled. If
    /// it has records after all, its node [keeps them](crate::partitions::removal).
    pub(super) fn would_keep_only_damage(&self, replica: &Replica<Sender>) -> bool {
        let Some(group) = replica.group() else { return false };
        let may_have_batches =
            |id: &ReplicaId| group.membership().voters.contains(id) || group.may_have_entries(*id);
        let may_refill = |(id, node): &(ReplicaId, NodeId)| {
            self.peers.is_alive(*node) && !self.is_known_damaged(*id) && may_have_batches(id)
        };
        replica.target().iter().all(|it| self.is_known_damaged(*it))
            && self.assignment.read().iter().any(may_refill)
    }

    /// Whether this leader is about to remove another voter without filling a replica, and its own log is not
    /// verified yet. Such a move reads no records, so the voter may have the last intact copy of one.
    pub(super) fn awaits_verification(
        &self,
        replica: &Replica<Sender>,
        is_away: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        if self.topic_id() == TopicId::ZERO || replica.leading().is_none() {
            return false;
        }
        let target = replica.target();
        let voters = replica.membership().voters;
        let is_other_voter = |it: &ReplicaId| *it != self.identity.replica && voters.contains(it);
        let has_leaver = self.integrity.lock().unread_leavers.iter().any(is_other_voter);
        let only_removes = has_leaver && target.iter().all(|it| voters.contains(it));
        // Without a majority of the target, the move cannot continue, and each verification would expire.
        let present = target.iter().filter(|it| !is_away(**it)).count();
        only_removes
            && (2 * present <= target.len() || self.verdict_on_log() != Verification::Intact)
    }

    /// Whether this node leads, and the move of the partition waits for a repair, or for a verification that
    /// makes no progress.
    pub(crate) fn is_move_stalled(&self) -> bool {
        if !self.leadership().is_leader || !self.replica.lock().is_move_paused() {
            return false;
        }
        let awaits_repair = self.would_keep_only_damage(&self.replica.lock());
        let since_last_read = self.scans.last_read.lock().map(|at| at.elapsed());
        awaits_repair || !self.integrity.lock().makes_progress(since_last_read)
    }

    /// Returns what is known about this replica. If that is nothing, starts to verify it in the background.
    pub fn verdict(&self) -> Verification {
        if self.is_complete() { self.verdict_on_log() } else { Verification::Unknown }
    }

    fn verdict_on_log(&self) -> Verification {
        if self.damaged_records().is_some() {
            return Verification::Damaged;
        }
        let mut integrity = self.integrity.lock();
        if integrity.verified_at.is_some_and(|at| at.elapsed() < KNOWN_MAX) {
            return Verification::Intact;
        }
        if !std::mem::replace(&mut integrity.is_verifying, true) {
            self.peers.runtime().spawn(verify(self.own.clone()));
        }
        Verification::Unknown
    }

    /// Reads the whole log, and returns the first error, if any. Blocks on the disk.
    pub fn find_damage(&self) -> Option<ReadError> {
        self.first_error(self.begin_scan())
    }

    fn first_error(&self, start: Scan) -> Option<ReadError> {
        let mut scan = Some(start);
        while let Some(at) = scan {
            match self.scan_step(at) {
                Ok(next) => scan = next,
                Err(error) => return Some(error),
            }
        }
        None
    }

    fn begin_scan(&self) -> Scan {
        let last = self.replica.lock().log().map(PartitionLog::last_index);
        let last = last.unwrap_or_else(|| self.view().committed);
        Scan { compacted: Offset::ZERO, replicated: LogIndex(0), last }
    }

    /// Verifies what the next start reads in addition to batches.
    fn scan_files(&self) -> Result<(), ReadError> {
        verify_files(|| {
            let files = self.replica.lock().log().map(PartitionLog::required_files);
            files.filter(|_| !self.is_retired()).unwrap_or_default()
        })
    }

    /// Verifies some batches. Returns where to continue, or `None` at the end.
    fn scan_step(&self, scan: Scan) -> Result<Option<Scan>, ReadError> {
        let view = self.view();
        let from = scan.compacted.max(view.local_start());
        if from < view.compacted_end {
            let slices = read_verified(self, &view, from, SCAN_BYTES)?;
            let last = slices.iter().flat_map(split_batches).flatten().last();
            let compacted = last.map_or(view.compacted_end, |(header, _)| header.end_offset());
            return Ok(Some(Scan { compacted, ..scan }));
        }
        let range = scan.replicated..scan.last.next();
        let next = verify_batches(&view, || self.replica.lock(), range)?;
        // What is compacted from now on was verified in the replicated log.
        let compacted = Offset(i64::MAX);
        Ok(next.map(|replicated| Scan { compacted, replicated, ..scan }))
    }
}

/// Verifies the first batches of a replicated log in `range`. Returns where to continue, or `None` if the log
/// has none there.
///
/// Batches after the known commit may have been acknowledged too: a replica that has restarted learns that
/// only from a leader. They can be truncated, so they are read while the result of `lock` is held.
fn verify_batches<W, R: Deref<Target = Replica<W>>>(
    view: &ReadView,
    lock: impl FnOnce() -> R,
    range: Range<LogIndex>,
) -> Result<Option<LogIndex>, ReadError> {
    let within = |first: LogIndex, last: LogIndex| {
        Some(range.start.max(first)..range.end.min(last.next())).filter(|it| !it.is_empty())
    };
    let batches = if let Some(committed) = within(view.first_index, view.committed) {
        view.batches(committed, SCAN_BYTES as u64)?
    } else {
        let replica = lock();
        let Some(log) = replica.log() else { return Ok(None) };
        let Some(rest) = within(log.first_index(), log.last_index()) else { return Ok(None) };
        log.batches(rest, SCAN_BYTES as u64)?
    };
    Ok(batches.last().map(|(index, ..)| index.next()))
}

/// Verifies the files and all records of a log, with a `pause` after each mebibyte, and [handles
/// damage](Partition::on_damaged_records). Returns whether it has reached the end without an error.
///
/// It begins at `start`: an offset in the compacted part, and an index in the replicated log. It passes the
/// current position to `on_step` before each read.
pub async fn scan(
    partition: &Weak<Partition>,
    pause: Duration,
    start: (Offset, LogIndex),
    mut on_step: impl FnMut(Offset, LogIndex),
) -> bool {
    let Some(mut scan) = partition.upgrade().map(|it| it.begin_scan()) else { return false };
    (scan.compacted, scan.replicated) = start;
    let mut is_first = true;
    while let Some(partition) = partition.upgrade() {
        on_step(scan.compacted, scan.replicated);
        let step = tasks::spawn_blocking(move || {
            partition.peers.watchdog("verify its logs").survive(|| {
                let files = if is_first { partition.scan_files() } else { Ok(()) };
                let next = files.and_then(|()| partition.scan_step(scan));
                next.inspect_err(|error| partition.on_read_error(error))
            })
        });
        is_first = false;
        match step.await {
            Ok(Some(Ok(Some(next)))) => scan = next,
            Ok(Some(Ok(None))) => return true,
            // Damage, a deleted partition, or an error of the disk that does not concern the data.
            Ok(Some(Err(_)) | None) | Err(_) => return false,
        }
        tokio::time::sleep(pause).await;
    }
    false
}

/// Verifies a log with known damage again, and forgets the damage if all records are intact now. The
/// scrubber's next save then omits the replica too.
pub async fn verify_repaired(partition: &Partition) {
    if partition.damaged_records().is_none() {
        return;
    }
    if scan_in_turn(&partition.own).await {
        let mut integrity = partition.integrity.lock();
        integrity.damage = None;
        integrity.verified_at = Some(Instant::now());
        integrity.has_failed = false;
        tracing::info!(partition = %partition.tp(), "all records are intact again");
    }
}

/// Ends by itself if the partition is dropped.
async fn verify(partition: Weak<Partition>) {
    let is_intact = scan_in_turn(&partition).await;
    if let Some(partition) = partition.upgrade() {
        let mut integrity = partition.integrity.lock();
        integrity.is_verifying = false;
        integrity.verified_at = is_intact.then(Instant::now);
        integrity.has_failed = !is_intact;
    }
}

/// Like [`scan`], without pauses, once no other verification runs.
async fn scan_in_turn(partition: &Weak<Partition>) -> bool {
    let Some(scans) = partition.upgrade().map(|it| it.scans.clone()) else { return false };
    let _turn = scans.verifying.lock().await;
    let note_read = |_, _| *scans.last_read.lock() = Some(Instant::now());
    scan(partition, Duration::ZERO, (Offset::ZERO, LogIndex(0)), note_read).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_makes_progress_unless_it_hangs_or_has_failed() {
        for (is_verifying, has_failed, since_last_read, expected) in [
            (true, false, Duration::ZERO, true),
            (true, false, READ_MAX, false),
            (true, true, Duration::ZERO, false),
            (false, false, Duration::ZERO, false),
        ] {
            let integrity = Integrity { is_verifying, has_failed, ..Integrity::default() };
            assert_eq!(integrity.makes_progress(Some(since_last_read)), expected, "{integrity:?}");
        }
    }

    #[test]
    fn replica_leaves_without_a_verification_if_the_move_fills_another() {
        let [first, second, third] = [1, 2, 3].map(ReplicaId);
        let all = vec![(first, NodeId(1)), (second, NodeId(2)), (third, NodeId(3))];
        let (target, mut integrity) = (vec![first, second], Integrity::default());
        let mut image = PartitionImage { target, ..PartitionImage::new(all) };
        for (adding, expected) in
            [(vec![], vec![third]), (vec![second], vec![]), (vec![third], vec![third])]
        {
            image.adding = adding;
            integrity.follow(&image);
            assert_eq!(integrity.unread_leavers, expected);
        }
    }
}
