//! Invariants of every history, checked at every step.
//!
//! The checker has one *model* per group: the committed batches, as shown by the first replica that committed
//! them. Everything else is compared with it: the committed logs of all other replicas, also after each
//! restart; every acknowledgement; and every byte that a reader got.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use vltava_protocol::record::batch::{BATCH_PREFIX_BYTES, BatchHeader, crc32c, verify_crc};
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{Durability, OFFSETS_SKIPPED};

pub mod tables;
pub(crate) mod tiers;

/// A violated invariant. It ends the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// An error of the product that no fault explains.
impl<E: std::error::Error> From<E> for Violation {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// Returns a violation from the enclosing check.
macro_rules! violated {
    ($($text:tt)*) => { return Err($crate::checker::Violation(format!($($text)*))) };
}
pub(crate) use violated;

/// One committed batch.
#[derive(Clone, Debug)]
struct Entry {
    epoch: LeaderEpoch,
    base_offset: Offset,
    end_offset: Offset,
    /// Empty if no replica ever showed it, because it was deleted right after the commit.
    bytes: Bytes,
    is_internal: bool,
}

/// A batch whose commit was acknowledged to a producer.
#[derive(Clone, Copy, Debug)]
struct Acked {
    payload: u32,
    durability: Durability,
}

/// The leader of an epoch, and what was committed when it was first seen.
#[derive(Clone, Copy, Debug)]
struct Office {
    leader: ReplicaId,
    found: LogIndex,
}

/// What may be lost when a voter announces a loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AllowedLoss {
    /// Nothing: a quorum is intact, so no announcement may happen.
    Forbidden,
    /// A membership change is in progress, and a quorum of the old or the new membership is intact. It has
    /// everything that was committed, so nothing may be missing afterwards.
    Nothing,
    /// Records: too few voters are intact in every membership that may be in effect.
    Records,
}

/// What a confirmed leader reported about its log.
#[derive(Clone, Copy, Debug)]
struct Response {
    high_watermark: Offset,
    log_start: Offset,
}

/// The model of one group.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// Starts at index 2.
    entries: Vec<Entry>,
    leaders: BTreeMap<i32, Office>,
    responses: BTreeMap<i32, Response>,
    acked: BTreeMap<Offset, Acked>,
    /// The next sequence of each producer in each of its epochs.
    sequences: BTreeMap<(ProducerId, ProducerEpoch), i32>,
    /// Producers that got a gap error, with the sequence from which they have written everything again.
    reported_gaps: BTreeMap<i64, i32>,
    log_start: Offset,
    /// The last index of the log that remains after a loss, and the end offset of the lost part: records
    /// after this index start at or after this offset.
    passed: Option<(LogIndex, Offset)>,
    /// A suspended voter announced that everything committed after this index is lost.
    announced: Option<LogIndex>,
    /// Committed batches that were discarded in announced losses.
    lost: BTreeMap<LogIndex, Vec<Bytes>>,
    /// Some entries were never shown by a replica.
    has_skipped: bool,
    /// Replicas may lack records that later ones replace.
    is_compacted: bool,
    /// The number of acknowledged batches that were lost in announced losses.
    pub acked_lost: u64,
}

const FIRST: u64 = 2;

impl Model {
    /// The last committed index that a replica showed.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(FIRST + self.entries.len() as u64 - 1)
    }

    /// The end offset of the committed log.
    pub fn end_offset(&self) -> Offset {
        self.entries.last().map_or(Offset::ZERO, |entry| entry.end_offset)
    }

    /// The highest committed log start.
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// The number of acknowledged batches that must exist.
    pub fn acked_count(&self) -> usize {
        self.acked.len()
    }

    /// Whether a batch was lost in an announced loss. A replica that shows it has more than those that
    /// decided on the loss, and is fenced at its next contact with a leader.
    pub fn is_lost(&self, index: LogIndex, batch: &Bytes) -> bool {
        self.lost.get(&index).is_some_and(|lost| lost.contains(batch))
    }

    /// Checks that `batch` is committed at `index`, as shown by a replica whose log starts at `first_index`.
    pub fn on_committed(
        &mut self,
        replica: ReplicaId,
        index: LogIndex,
        first_index: LogIndex,
        epoch: LeaderEpoch,
        batch: &Bytes,
    ) -> Result<(), Violation> {
        if index.0 < FIRST {
            violated!("replica {replica} has an entry at index {index}, before the first");
        }
        let at = (index.0 - FIRST) as usize;
        if let Some(known) = self.entries.get(at) {
            if known.bytes.is_empty() {
                return Ok(());
            }
            if known.bytes == *batch && known.epoch == epoch {
                return Ok(());
            }
            if is_skip(batch) {
                // The only replica has lost its tail, and continues after all offsets in it.
                self.passed = Some((index, self.end_offset()));
            } else if self.announced.is_none_or(|end| index <= end) || epoch == known.epoch {
                // Only after a loss may the log continue with an older batch, from a tail that was not
                // committed at the time.
                violated!(
                    "replica {replica} committed another batch at index {index}: epoch {epoch}, \
                     {}; committed there was epoch {}, {}",
                    describe(batch),
                    known.epoch,
                    describe(&known.bytes)
                );
            }
            self.forget_from(at)?;
        }
        if at > self.entries.len() {
            if index > first_index {
                violated!(
                    "replica {replica} shows index {index} as committed, and nobody ever showed {}",
                    FIRST + self.entries.len() as u64
                );
            }
            self.skip_to(at, epoch, batch);
        }
        self.admit(replica, index, epoch, batch)
    }

    /// Handles the entries from `first` to `last`, which a replica has deleted before it showed them. The
    /// last one has `epoch`. After an announced loss, they may replace the lost ones.
    pub fn on_unseen(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        epoch: LeaderEpoch,
        high_watermark: Offset,
    ) -> Result<(), Violation> {
        // If they reach beyond the model, a later epoch proves nothing, but missing offsets do.
        let shared = last.min(LogIndex(FIRST + self.entries.len() as u64 - 1));
        let is_replaced = self.end_of(last).is_some_and(|(known, _)| known < epoch)
            || self.end_of(shared).is_some_and(|(_, known)| high_watermark < known);
        match self.announced.filter(|end| is_replaced && first.max(end.next()) <= shared) {
            Some(end) => self.forget_from((first.max(end.next()).0 - FIRST) as usize),
            None => Ok(()),
        }
    }

    /// Adds empty entries up to `at`, which were committed and deleted before a replica showed them.
    fn skip_to(&mut self, at: usize, epoch: LeaderEpoch, next: &Bytes) {
        let end_offset = BatchHeader::parse(next).map_or(Offset::ZERO, |header| header.base_offset);
        while self.entries.len() < at {
            let base_offset = self.end_offset();
            let epoch = self.entries.last().map_or(epoch, |before| before.epoch);
            let bytes = Bytes::new();
            self.entries.push(Entry { epoch, base_offset, end_offset, bytes, is_internal: false });
        }
        self.sequences.clear();
        self.has_skipped = true;
    }

    /// Handles the log start that a replica has applied. The entry that moved it may never have been shown.
    pub fn on_log_start(&mut self, offset: Offset) {
        if self.has_skipped {
            self.log_start = self.log_start.max(offset);
        }
    }

    fn admit(
        &mut self,
        replica: ReplicaId,
        index: LogIndex,
        epoch: LeaderEpoch,
        batch: &Bytes,
    ) -> Result<(), Violation> {
        let header = match BatchHeader::parse(batch) {
            Ok(header) if header.size() == batch.len() && verify_crc(batch) => header,
            _ => violated!("replica {replica} committed a broken batch at index {index}"),
        };
        if header.base_offset != self.end_offset() {
            violated!(
                "offsets are not dense: index {index} begins at {}, the log ends at {}",
                header.base_offset,
                self.end_offset()
            );
        }
        if header.leader_epoch != epoch
            || self.entries.last().is_some_and(|before| before.epoch > epoch)
        {
            violated!("index {index} of epoch {epoch} holds epoch {}", header.leader_epoch);
        }
        if header.record_count > 0
            && self.passed.is_some_and(|(end, passed)| index > end && header.base_offset < passed)
        {
            violated!("offset {} is given out twice", header.base_offset);
        }
        let is_internal = header.is_internal();
        if is_internal {
            if let Ok((InternalKind::LogStart, body)) = InternalBatch::parse(batch)
                && let Some(offset) = InternalBatch::parse_log_start(&body)
            {
                self.log_start = self.log_start.max(offset);
            }
        } else if header.producer_id.0 >= 0 && !header.attributes.is_control() {
            // A producer that the log does not know may start with any sequence (KIP-360).
            let first = header.base_sequence.0;
            if self.reported_gaps.get(&header.producer_id.0).is_some_and(|from| first >= *from) {
                violated!(
                    "producer {} was informed that sequence {first} is missing, and it is there",
                    header.producer_id
                );
            }
            let producer = (header.producer_id, header.producer_epoch);
            let next = self.sequences.entry(producer).or_insert(first);
            if first != *next {
                violated!(
                    "producer {} has sequence {} at index {index} where {next} belongs: doubled or \
                     out of order",
                    header.producer_id,
                    header.base_sequence
                );
            }
            *next += header.record_count;
        }
        self.entries.push(Entry {
            epoch,
            base_offset: header.base_offset,
            end_offset: header.end_offset(),
            bytes: batch.clone(),
            is_internal,
        });
        Ok(())
    }

    /// Whether this batch is committed at `index`.
    pub fn has(&self, index: LogIndex, batch: &Bytes) -> bool {
        let known = self.entries.get((index.0 - FIRST) as usize);
        known.is_some_and(|known| known.bytes.is_empty() || known.bytes == *batch)
    }

    /// The epoch and the end offset of the committed entry at `index`, if a replica has shown it.
    pub fn end_of(&self, index: LogIndex) -> Option<(LeaderEpoch, Offset)> {
        let entry = self.entries.get(index.0.checked_sub(FIRST)? as usize)?;
        (!entry.bytes.is_empty()).then_some((entry.epoch, entry.end_offset))
    }

    /// The model of a group that is restored from this one. It has the same entries, and other leaders.
    #[must_use]
    pub fn saved(&self) -> Self {
        Self {
            leaders: BTreeMap::new(),
            responses: BTreeMap::new(),
            lost: BTreeMap::new(),
            ..self.clone()
        }
    }

    /// Whether offsets were skipped at `index`. A lost batch may have had the same index and epoch.
    pub fn skips_at(&self, index: LogIndex) -> bool {
        self.entries.get((index.0 - FIRST) as usize).is_some_and(|known| is_skip(&known.bytes))
    }

    /// Handles an operator's decision to give up everything committed after `agreed`. The remaining log has
    /// its own entries from there to `end`.
    pub fn give_up(&mut self, agreed: LogIndex, end: LogIndex) {
        let at = (agreed.next().0 - FIRST) as usize;
        if at < self.entries.len() {
            self.passed = Some((end, self.end_offset()));
            let from = self.entries[at].base_offset;
            self.acked.retain(|offset, _| *offset < from);
            // These entries were no longer promised.
            let _ = self.forget_from(at);
        }
    }

    /// Removes the entries from `at` on, after an announced loss.
    fn forget_from(&mut self, at: usize) -> Result<(), Violation> {
        let lost = self.entries.split_off(at);
        for (index, entry) in (FIRST + at as u64..).zip(&lost) {
            self.lost.entry(LogIndex(index)).or_default().push(entry.bytes.clone());
        }
        let from = lost[0].base_offset;
        let acked = self.acked.split_off(&from);
        if let Some((offset, _)) =
            acked.iter().find(|(_, acked)| acked.durability == Durability::Fsync)
        {
            violated!("the batch at {offset} was acknowledged as synced, and is lost");
        }
        self.acked_lost += acked.len() as u64;
        self.responses.clear();
        // Which producers the log still knows is then not defined.
        self.sequences.clear();
        self.log_start = Offset::ZERO;
        for entry in &self.entries {
            if entry.is_internal
                && let Ok((InternalKind::LogStart, body)) = InternalBatch::parse(&entry.bytes)
                && let Some(offset) = InternalBatch::parse_log_start(&body)
            {
                self.log_start = self.log_start.max(offset);
            }
        }
        Ok(())
    }

    /// Handles the announcement of a suspended voter that it leads, or votes, without what may have been
    /// committed after `end`. `allowed_loss` is what the remaining intact voters may give up.
    pub fn on_loss_announced(
        &mut self,
        end: LogIndex,
        allowed_loss: AllowedLoss,
    ) -> Result<(), Violation> {
        match allowed_loss {
            AllowedLoss::Forbidden => {
                violated!("a voter gave up what lies past index {end} although a quorum is intact")
            }
            AllowedLoss::Nothing => {}
            AllowedLoss::Records => {
                self.announced = Some(self.announced.map_or(end, |known| known.min(end)));
            }
        }
        Ok(())
    }

    /// Handles a gap error for a producer, which then writes everything from sequence `from` on again, under
    /// a new producer id.
    pub fn on_gap_told(&mut self, producer: ProducerId, from: i32) -> Result<(), Violation> {
        if self.sequences.get(&(producer, ProducerEpoch(0))).is_some_and(|next| *next > from) {
            violated!("producer {producer} is informed of a gap, and sequence {from} is committed");
        }
        self.reported_gaps.insert(producer.0, from);
        Ok(())
    }

    /// Whether committed data may be missing.
    pub fn may_have_lost(&self) -> bool {
        self.announced.is_some()
    }

    /// Checks a replica that claims to lead and to have committed everything up to `committed`, an index
    /// whose batch has the epoch `last`. A leader counts replicas only for batches of its own epoch, never
    /// for older ones, because those may still be overwritten (figure 8 of the Raft paper).
    pub fn on_leader(
        &mut self,
        epoch: LeaderEpoch,
        replica: ReplicaId,
        committed: LogIndex,
        last: Option<LeaderEpoch>,
    ) -> Result<(), Violation> {
        let new = Office { leader: replica, found: committed };
        let Office { leader, found } = *self.leaders.entry(epoch.0).or_insert(new);
        if leader != replica {
            violated!("replicas {leader} and {replica} both lead epoch {epoch}");
        }
        if committed > found && last.is_some_and(|last| last < epoch) {
            violated!(
                "the leader {replica} of epoch {epoch} counts who holds a batch of an older epoch: \
                 committed was {found}, and now is {committed}"
            );
        }
        Ok(())
    }

    /// Whether no newer epoch has had a leader.
    pub fn is_newest(&self, epoch: LeaderEpoch) -> bool {
        self.leaders.last_key_value().is_some_and(|(newest, _)| *newest == epoch.0)
    }

    /// Checks the high watermark and the log start that the leader of `epoch` reports.
    pub fn on_response(
        &mut self,
        epoch: LeaderEpoch,
        high_watermark: Offset,
        log_start: Offset,
    ) -> Result<(), Violation> {
        for (known_epoch, known) in self.responses.range(..=epoch.0) {
            if high_watermark < known.high_watermark {
                violated!(
                    "the leader of epoch {epoch} responds with high watermark {high_watermark}, that \
                     of epoch {known_epoch} had responded with {}",
                    known.high_watermark
                );
            }
            if log_start < known.log_start {
                violated!(
                    "deleted data came back: epoch {epoch} starts at {log_start}, epoch \
                     {known_epoch} started at {}",
                    known.log_start
                );
            }
        }
        if high_watermark > self.end_offset() {
            violated!("high watermark {high_watermark} lies past what is committed");
        }
        self.responses.insert(epoch.0, Response { high_watermark, log_start });
        Ok(())
    }

    /// Checks an acknowledgement for a batch at `base_offset`.
    pub fn on_acked(
        &mut self,
        base_offset: Offset,
        batch: &Bytes,
        durability: Durability,
    ) -> Result<(), Violation> {
        let payload = crc32c(&batch[BATCH_PREFIX_BYTES..]);
        match self.find(base_offset) {
            Some(entry) if entry.bytes.is_empty() => return Ok(()),
            Some(entry) if crc32c(&entry.bytes[BATCH_PREFIX_BYTES..]) == payload => {}
            Some(entry) => violated!(
                "acknowledged at {base_offset} was {}, committed there is {}",
                describe(batch),
                describe(&entry.bytes)
            ),
            None => violated!(
                "{} was acknowledged at {base_offset} before it was committed",
                describe(batch)
            ),
        }
        self.acked.entry(base_offset).or_insert(Acked { payload, durability });
        Ok(())
    }

    /// Checks `records` that a reader got, which should start with the batch that contains `from`. Returns
    /// the offset after the last record.
    pub fn on_read(
        &self,
        what: &str,
        from: Offset,
        high_watermark: Offset,
        records: &Bytes,
    ) -> Result<Offset, Violation> {
        let mut next = from;
        for batch in vltava_protocol::record::batch::split_batches(records) {
            let Ok((header, bytes)) = batch else {
                violated!("{what} was handed bytes that are no whole batches");
            };
            if header.end_offset() == header.base_offset || header.is_internal() {
                violated!("{what} was handed a batch without records at {}", header.base_offset);
            }
            if header.end_offset() <= next || header.base_offset > next {
                violated!(
                    "{what} was handed [{}, {}) where {next} belongs",
                    header.base_offset,
                    header.end_offset()
                );
            }
            if header.end_offset() > high_watermark {
                violated!(
                    "{what} was handed offset {} past the high watermark {high_watermark}",
                    header.last_offset()
                );
            }
            match self.find(header.base_offset) {
                Some(entry) if entry.bytes.is_empty() || entry.bytes == bytes => {}
                _ if self.lost.values().flatten().any(|lost| *lost == bytes) => {}
                _ if self.is_compacted && self.has_records(&bytes) => {
                    self.check_epoch(what, &header)?;
                }
                Some(entry) => violated!(
                    "{what} was handed {}, committed is {}",
                    describe(&bytes),
                    describe(&entry.bytes)
                ),
                None => violated!("{what} was handed {}, never committed", describe(&bytes)),
            }
            next = header.end_offset();
        }
        Ok(next)
    }

    /// Checks at the end, after all faults, that the leader's committed log has everything in the model.
    pub fn on_end(&self, committed: LogIndex, log_start: Offset) -> Result<(), Violation> {
        if committed < self.last_index() {
            violated!("committed up to {}, the last leader has {committed}", self.last_index());
        }
        if log_start != self.log_start {
            violated!("the log starts at {log_start}, committed is a start at {}", self.log_start);
        }
        for (offset, acked) in &self.acked {
            let there = self.find(*offset).map(|entry| crc32c(&entry.bytes[BATCH_PREFIX_BYTES..]));
            if there != Some(acked.payload) {
                violated!("the acknowledged batch at {offset} is lost");
            }
        }
        Ok(())
    }

    fn find(&self, base_offset: Offset) -> Option<&Entry> {
        let after = self.entries.partition_point(|entry| entry.base_offset < base_offset);
        let same = self.entries[after..].iter();
        let mut same = same.take_while(|entry| entry.base_offset == base_offset);
        let shown = |entry: &&Entry| !entry.is_internal && !entry.bytes.is_empty();
        same.find(shown).or_else(|| self.skipped(base_offset))
    }

    /// The entry that contains `offset` and was never shown.
    fn skipped(&self, offset: Offset) -> Option<&Entry> {
        let mut skipped = self.entries.iter().filter(|entry| entry.bytes.is_empty());
        skipped.find(|entry| entry.base_offset <= offset && offset < entry.end_offset)
    }
}

/// Whether a batch skips offsets after a loss.
fn is_skip(batch: &Bytes) -> bool {
    BatchHeader::parse(batch).is_ok_and(|it| it.end_offset() - it.base_offset == OFFSETS_SKIPPED)
}

/// Describes a batch briefly.
fn describe(batch: &Bytes) -> String {
    match BatchHeader::parse(batch) {
        Ok(header) if header.is_internal() => format!(
            "internal {:?} at offset {}",
            InternalBatch::parse(batch).map(|(kind, _)| kind),
            header.base_offset
        ),
        Ok(header) => format!(
            "offsets [{}, {}) of producer {} sequence {} crc {:08x} epoch {}",
            header.base_offset,
            header.end_offset(),
            header.producer_id,
            header.base_sequence,
            header.crc,
            header.leader_epoch
        ),
        Err(error) => format!("no batch ({error})"),
    }
}

#[cfg(test)]
mod tests;
