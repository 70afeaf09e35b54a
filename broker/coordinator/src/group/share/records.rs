//! The log records of share partitions. Kafka keeps this state in another topic, in a format that only its
//! brokers read, so this format is our own.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};

use super::partition::{Block, Holder, Reason, Run, RunState, SharePartition};
use crate::group::ids::TopicIdPartition;
use crate::wire::{DecodeError, Reader, put_compact_text};

/// The record type of a [`ShareKey`].
pub(crate) const SHARE_KEY: i16 = 1001;
/// The record type of a share group's current settings, as JSON.
pub(crate) const SHARE_SETTINGS_KEY: i16 = 1002;

/// The number of [`Block::End`] in a key.
const END_BLOCK: i64 = -1;

/// The flags of a run.
const HAS_KEY: i8 = 1;
const HAS_UNCOUNTED: i8 = 2;

/// The states of a run.
const READY: i8 = 0;
const HELD: i8 = 1;
const HELD_ALONE: i8 = 2;
const SET_ASIDE: i8 = 3;

/// The key of a record: one block of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    pub partition: TopicIdPartition,
    pub block: Block,
}

/// The value of a record, of the same variant as the [`Block`] in its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareValue {
    End(Offset),
    /// Each run with its first offset. Never empty.
    Runs(Arc<Vec<(Offset, Run)>>),
}

impl SharePartition {
    /// The value of a block; `None` if it has no runs.
    pub(super) fn value_of(&self, block: Block) -> Option<ShareValue> {
        let Block::Runs(number) = block else { return Some(ShareValue::End(self.end)) };
        let runs = self.runs_of_block(number);
        (!runs.is_empty()).then(|| ShareValue::Runs(Arc::new(runs)))
    }

    /// Applies a record. `None` is a tombstone.
    pub(super) fn apply(&mut self, block: Block, value: Option<&ShareValue>) {
        match (block, value) {
            (Block::End, Some(ShareValue::End(end))) => self.end = *end,
            (Block::End, _) => *self = Self::default(),
            (Block::Runs(number), Some(ShareValue::Runs(runs))) => self.replace_block(number, runs),
            (Block::Runs(number), _) => self.replace_block(number, &[]),
        }
    }
}

impl ShareKey {
    pub(crate) fn encode(&self, key: &mut BytesMut) {
        let (topic, partition) = self.partition;
        key.put_slice(topic.0.as_bytes());
        key.put_i32(partition.0);
        key.put_i64(match self.block {
            Block::End => END_BLOCK,
            Block::Runs(number) => number,
        });
    }

    pub(crate) fn decode(key: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let partition = (TopicId(key.uuid()?), PartitionIndex(key.i32()?));
        let block = match key.i64()? {
            END_BLOCK => Block::End,
            number => Block::Runs(number),
        };
        Ok(Self { partition, block })
    }

    /// Reads the value of a record with this key.
    pub(crate) fn decode_value(&self, value: &mut Reader<'_>) -> Result<ShareValue, DecodeError> {
        Ok(match self.block {
            Block::End => ShareValue::End(Offset(value.i64()?)),
            Block::Runs(_) => ShareValue::Runs(Arc::new(decode_runs(value)?)),
        })
    }
}

impl ShareValue {
    /// The approximate size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::End(_) => 8,
            Self::Runs(runs) => 100 * runs.len(),
        }
    }

    pub(crate) fn encode(&self, value: &mut BytesMut) {
        match self {
            Self::End(end) => value.put_i64(end.0),
            Self::Runs(runs) => encode_runs(runs, value),
        }
    }
}

fn encode_runs(runs: &[(Offset, Run)], value: &mut BytesMut) {
    value.put_i32(runs.len() as i32);
    for (first, run) in runs {
        value.put_i64(first.0);
        value.put_i64(run.last.0);
        value.put_i16(run.deliveries as i16);
        let has_uncounted = run.uncounted_deliveries > 0;
        value.put_i8(
            HAS_KEY * i8::from(run.key.is_some()) + HAS_UNCOUNTED * i8::from(has_uncounted),
        );
        value.put_u64(run.key.unwrap_or_default());
        if has_uncounted {
            value.put_i16(run.uncounted_deliveries as i16);
        }
        match &run.state {
            RunState::Ready { not_before, is_lost, expired } => {
                value.put_i8(READY);
                value.put_i64(not_before.0);
                value.put_i8((*is_lost).into());
                value.put_i8(expired.is_some().into());
                if let Some(expired) = expired {
                    encode_holder(expired, value);
                }
            }
            RunState::Held { by, since, until, is_alone } => {
                value.put_i8(if *is_alone { HELD_ALONE } else { HELD });
                value.put_i64(since.0);
                value.put_i64(until.0);
                encode_holder(by, value);
            }
            RunState::SetAside { reason, at, is_copied } => {
                value.put_i8(SET_ASIDE);
                value.put_i8(match reason {
                    Reason::Undeliverable => 0,
                    Reason::Rejected => 1,
                    Reason::InvalidDeliverAt => 2,
                });
                value.put_i64(at.0);
                value.put_i8((*is_copied).into());
            }
        }
    }
}

fn encode_holder(holder: &Holder, value: &mut BytesMut) {
    put_compact_text(value, &holder.member_id);
    value.put_i32(holder.session_generation as i32);
    value.put_i32(holder.request as i32);
}

fn decode_runs(value: &mut Reader<'_>) -> Result<Vec<(Offset, Run)>, DecodeError> {
    let count = value.i32()?;
    let mut runs = Vec::new();
    for _ in 0..count {
        let (first, last) = (Offset(value.i64()?), Offset(value.i64()?));
        let (deliveries, flags) = (value.i16()? as u16, value.i8()?);
        let key = Some(value.i64()? as u64).filter(|_| flags & HAS_KEY != 0);
        let uncounted_deliveries = if flags & HAS_UNCOUNTED == 0 { 0 } else { value.i16()? as u16 };
        let state = match value.i8()? {
            READY => {
                let not_before = Timestamp(value.i64()?);
                let (is_lost, has_expired) = (value.i8()? != 0, value.i8()? != 0);
                let expired = has_expired.then(|| decode_holder(value)).transpose()?;
                RunState::Ready { not_before, is_lost, expired }
            }
            state @ (HELD | HELD_ALONE) => {
                let (since, until) = (Timestamp(value.i64()?), Timestamp(value.i64()?));
                let is_alone = state == HELD_ALONE;
                RunState::Held { by: decode_holder(value)?, since, until, is_alone }
            }
            SET_ASIDE => {
                let reason = match value.i8()? {
                    0 => Reason::Undeliverable,
                    1 => Reason::Rejected,
                    2 => Reason::InvalidDeliverAt,
                    _ => return Err(DecodeError),
                };
                let at = Timestamp(value.i64()?);
                RunState::SetAside { reason, at, is_copied: value.i8()? != 0 }
            }
            _ => return Err(DecodeError),
        };
        runs.push((first, Run { last, deliveries, uncounted_deliveries, key, state }));
    }
    Ok(runs)
}

fn decode_holder(value: &mut Reader<'_>) -> Result<Holder, DecodeError> {
    let member_id = value.text()?.into();
    Ok(Holder { member_id, session_generation: value.i32()? as u32, request: value.i32()? as u32 })
}
