//! The invariants of a recovery. The checker finds records in the bytes of the disks, without product code.
//!
//! 1. The product never deletes the last intact copy of an acknowledged record.
//! 2. Every leader has each acknowledged record, unless an accepted plan has named its offset.
//! 3. A plan gives up no record that a running node has before the first damage of its log, unless it
//!    advises restarting that node.
//! 4. The offsets of acknowledged records only rise, so none is assigned twice.
//! 5. Their epochs never fall, and rise after a recovery. The event ids of workers and the epochs of tasks'
//!    producers are derived from them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use vltava_metadata::recovery::PartitionPlan;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_replication::replica::{AppendInfo, Replica};
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::PartitionLog;
use vltava_storage::paths::replica_dir;

use crate::checker::Violation;

/// The last byte of each value. Only the number of headers follows it in a batch.
const VALUE_END: u8 = b'#';

/// A record that a leader has appended, in a batch of its own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) number: u32,
    pub(super) info: AppendInfo,
}

/// The batch of the record with this number. All have the same length.
pub(super) fn batch(number: u32, fields: &BatchFields) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, None);
    let value = format!("{number:08}{}", char::from(VALUE_END));
    builder.append(Timestamp(0), None, Some(value.as_bytes()), &[]);
    builder.build(fields).expect("nothing is compressed")
}

pub(super) fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "log")
}

/// A file, and a position in it. The segments of a log are in the order of their names.
type Position = (PathBuf, u64);

#[derive(Default)]
pub(super) struct Checker {
    /// By their batches as they are stored.
    acknowledged: BTreeMap<Bytes, Record>,
    /// The numbers of the records whose loss the operator has accepted.
    given_up: BTreeSet<u32>,
    /// The numbers of the records that must be intact on some disk.
    intact: BTreeSet<u32>,
    last_offset: Option<Offset>,
    /// The lowest epoch that the next record may have.
    epoch_min: LeaderEpoch,
    /// The highest high watermark of each replica.
    committed: BTreeMap<ReplicaId, Offset>,
    /// All bits that were ever flipped in segments.
    flips: BTreeSet<Position>,
}

impl Checker {
    pub(super) fn on_acknowledged(&mut self, record: Record) -> Result<(), Violation> {
        let AppendInfo { base_offset, epoch, .. } = record.info;
        if let Some(last) = self.last_offset.replace(base_offset).filter(|it| *it >= base_offset) {
            return Err(Violation(format!("offset {base_offset} is assigned after offset {last}")));
        }
        if std::mem::replace(&mut self.epoch_min, epoch) > epoch {
            return Err(Violation(format!("epoch {epoch} is used again at offset {base_offset}")));
        }
        let fields = BatchFields { base_offset, leader_epoch: epoch, ..BatchFields::default() };
        self.acknowledged.insert(batch(record.number, &fields), record);
        self.intact.insert(record.number);
        Ok(())
    }

    /// Before cluster version 6, a partition that restarts empty may assign its offsets again.
    pub(super) fn forget_offsets(&mut self) {
        (self.last_offset, self.epoch_min) = (None, LeaderEpoch(0));
    }

    pub(super) fn on_flip(&mut self, path: &Path, position: u64) {
        if is_segment(path) {
            self.flips.insert((path.to_owned(), position));
        }
    }

    /// Notes that a fault has left only these records intact.
    pub(super) fn on_destruction(&mut self, intact: BTreeSet<u32>) {
        self.intact = intact;
    }

    /// Notes the progress of a replica, and fails if it has panicked.
    pub(super) fn observe(&mut self, replica: &Replica<Record>) -> Result<(), Violation> {
        if let Some(fenced) = replica.fenced().filter(|it| it.0.starts_with("panic")) {
            return Err(Violation(format!("replica {}: {}", replica.id(), fenced.0)));
        }
        let committed = self.committed.entry(replica.id()).or_insert(Offset::ZERO);
        *committed = replica.view().high_watermark().max(*committed);
        Ok(())
    }

    /// The numbers of the acknowledged records that are intact in any segment, in use or moved aside.
    pub(super) fn intact_on<'a>(&self, disks: impl Iterator<Item = &'a SimDisk>) -> BTreeSet<u32> {
        disks.flat_map(|disk| self.copies_on(disk)).map(|(record, _)| record.number).collect()
    }

    /// The intact copies of acknowledged records, with the positions at which they end.
    fn copies_on(&self, disk: &SimDisk) -> Vec<(Record, Position)> {
        let mut copies = Vec::new();
        let Some(length) = self.acknowledged.keys().next().map(Bytes::len) else { return copies };
        for (path, content) in disk.tree().into_iter().filter(|(path, _)| is_segment(path)) {
            for (start, window) in content.windows(length).enumerate() {
                if window[length - 2] == VALUE_END
                    && let Some(record) = self.acknowledged.get(window)
                {
                    copies.push((*record, (path.clone(), (start + length) as u64)));
                }
            }
        }
        copies
    }

    /// Invariant 1, given the records that are intact now.
    pub(super) fn check_nothing_deleted(&mut self, intact: BTreeSet<u32>) -> Result<(), Violation> {
        if let Some(number) = self.intact.difference(&intact).next() {
            return Err(Violation(format!("the last intact copy of record {number} was deleted")));
        }
        self.intact = intact;
        Ok(())
    }

    /// Invariant 2. Returns how many records the leader cannot read until they are repaired.
    pub(super) fn check_readable(&self, leader: &PartitionLog) -> Result<usize, Violation> {
        let mut damaged = 0;
        for (batch, Record { number, info }) in &self.acknowledged {
            if self.given_up.contains(number) {
                continue;
            }
            let is_in_log = (leader.first_index()..=leader.last_index()).contains(&info.index);
            match is_in_log.then(|| leader.batches(info.index..info.index.next(), 1)) {
                Some(Ok(read)) if read.first().is_some_and(|(.., it)| it == batch) => {}
                Some(Err(_)) if !self.flips.is_empty() => damaged += 1,
                _ => {
                    return Err(Violation(format!(
                        "leader {} lacks record {number} at offset {}, which no accepted plan names",
                        leader.replica(),
                        info.base_offset
                    )));
                }
            }
        }
        Ok(damaged)
    }

    /// Invariant 3, for a replica on a running node.
    pub(super) fn check_plan(
        &self,
        plan: &PartitionPlan,
        replica: ReplicaId,
        disk: &SimDisk,
    ) -> Result<(), Violation> {
        let (Some(lost_from), Some(committed)) = (plan.lost_from, self.committed.get(&replica))
        else {
            return Ok(());
        };
        let dir = replica_dir(replica);
        let damage = self.flips.iter().find(|(path, _)| path.starts_with(&dir));
        for (Record { number, info }, end) in self.copies_on(disk) {
            if end.0.starts_with(&dir)
                && damage.is_none_or(|damage| end <= *damage)
                && (lost_from..*committed).contains(&info.base_offset)
                && !self.given_up.contains(&number)
            {
                return Err(Violation(format!(
                    "a plan gives up record {number}, which is intact in replica {replica} of a running node"
                )));
            }
        }
        Ok(())
    }

    /// Notes the losses in a plan that was printed when `written` records had been written.
    ///
    /// Returns how many records are replaced by uncommitted ones of the chosen log. That is only allowed for
    /// those of a later leader, at offsets that the plan names.
    pub(super) fn on_accepted(&mut self, plan: &PartitionPlan, written: u32) -> usize {
        let chosen = plan.replicas.iter().find(|it| Some(it.node) == plan.chosen_node);
        let last_term = chosen.and_then(|it| it.end).map(|end| end.term);
        self.epoch_min = LeaderEpoch(self.epoch_min.0 + 1);
        let mut replaced = 0;
        for Record { number, info } in self.acknowledged.values().filter(|it| it.number < written) {
            if plan.lost_from.is_some_and(|from| info.base_offset >= from) {
                self.given_up.insert(*number);
            } else if last_term.is_some_and(|term| info.epoch.0 as u64 > term)
                && plan.uncommitted_from().is_some_and(|from| info.base_offset >= from)
            {
                replaced += usize::from(self.given_up.insert(*number));
            }
        }
        replaced
    }
}
