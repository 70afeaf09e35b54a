//! The first pass over a replica: which of its records are not committed, and which offsets it lacks.
//!
//! **A record of a transaction is committed only if its marker follows without a gap.** The gap may have had
//! the marker that aborts it, and the next marker would then belong to a later transaction.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::Bytes;
use serde::Serialize;
use vltava_protocol::ids::{Offset, ProducerId};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::{
    ControlError, EndTxnMarker, InternalBatch, InternalKind, TransactionResult,
};

use super::segments::Segment;
use crate::CommandError;

/// Why an intact record is not written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Omission {
    Aborted,
    /// The marker of its transaction is not in this replica.
    Open,
    /// It is before the log start.
    Deleted,
    /// A truncation has removed it from the log.
    Replaced,
}

impl Omission {
    /// What follows `3 records`.
    pub(super) fn clause(self) -> &'static str {
        match self {
            Self::Aborted => "of aborted transactions",
            Self::Open => "of transactions whose result this replica does not have",
            Self::Deleted => "that retention or DeleteRecords had deleted",
            Self::Replaced => "that a truncation of the log had removed",
        }
    }
}

/// What the control batches and the offsets of a replica show.
pub(super) struct Survey {
    pub(super) log_start: Offset,
    /// Offsets between its first and its last segment that no intact batch has.
    pub(super) gaps: Vec<Range<Offset>>,
    /// Its end, if an incomplete or damaged batch follows that.
    pub(super) torn_at: Option<Offset>,
    /// The offset after everything that was read so far.
    end: Option<Offset>,
    /// The first offset of each open transaction.
    open: HashMap<ProducerId, Offset>,
    /// The transactions that are not committed, by their producer and first offset, each with its end.
    uncommitted: BTreeMap<(ProducerId, Offset), (Offset, Omission)>,
}

impl Survey {
    pub(super) fn of(segments: &[Segment]) -> Result<Self, CommandError> {
        let mut survey = Self {
            log_start: Offset::ZERO,
            gaps: Vec::new(),
            torn_at: None,
            end: None,
            open: HashMap::new(),
            uncommitted: BTreeMap::new(),
        };
        for segment in segments.iter().filter(|it| !it.is_replaced(it.header.base_offset)) {
            survey.advance(segment.header.base_offset..segment.header.base_offset);
            let mut batches = segment.batches()?;
            for (batch, bytes) in batches.by_ref() {
                if !segment.is_replaced(batch.end_offset()) {
                    survey.advance(batch.base_offset..batch.end_offset());
                    survey.apply(&batch, &bytes).map_err(|error| {
                        let offset = batch.base_offset;
                        CommandError::Failed(format!("the batch at offset {offset}: {error}"))
                    })?;
                }
            }
            // In an earlier segment, that is either a gap, or was never part of the log.
            survey.torn_at = survey.end.filter(|_| batches.is_torn());
        }
        survey.give_up_open();
        Ok(survey)
    }

    /// Why the records of a batch are not written, apart from the log start.
    pub(super) fn omission(&self, segment: &Segment, batch: &BatchHeader) -> Option<Omission> {
        if segment.is_replaced(batch.end_offset()) {
            return Some(Omission::Replaced);
        }
        let producer = batch.producer_id;
        let offset = batch.base_offset;
        let mut earlier = self.uncommitted.range((producer, Offset::ZERO)..=(producer, offset));
        let (_, &(end, omission)) = earlier.next_back()?;
        (batch.attributes.is_transactional() && offset < end).then_some(omission)
    }

    /// Notes that the replica has these offsets.
    fn advance(&mut self, offsets: Range<Offset>) {
        if let Some(end) = self.end.filter(|end| *end < offsets.start) {
            self.gaps.push(end..offsets.start);
            self.give_up_open();
        }
        self.end = self.end.max(Some(offsets.end));
    }

    fn give_up_open(&mut self) {
        let Some(end) = self.end else { return };
        self.uncommitted.extend(self.open.drain().map(|key| (key, (end, Omission::Open))));
    }

    fn apply(&mut self, batch: &BatchHeader, bytes: &Bytes) -> Result<(), ControlError> {
        let producer = batch.producer_id;
        if batch.is_internal() {
            if let (InternalKind::LogStart, body) = InternalBatch::parse(bytes)?
                && let Some(start) = InternalBatch::parse_log_start(&body)
            {
                self.log_start = self.log_start.max(start);
            }
        } else if batch.attributes.is_control() {
            let result = EndTxnMarker::parse(bytes)?.result;
            if let (Some(first), TransactionResult::Abort) = (self.open.remove(&producer), result) {
                self.uncommitted.insert((producer, first), (batch.base_offset, Omission::Aborted));
            }
        } else if batch.attributes.is_transactional() {
            self.open.entry(producer).or_insert(batch.base_offset);
        }
        Ok(())
    }
}
