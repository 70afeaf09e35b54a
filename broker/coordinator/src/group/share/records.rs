//! The records of share partitions. Kafka keeps them in another topic, in a form that only brokers read.

use bytes::{BufMut, BytesMut};
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId};

use super::{Holder, Reason, Run, RunState};
use crate::wire::{DecodeError, Reader, put_compact_text};

/// The type of the records, which only this broker knows.
pub(crate) const SHARE_KEY: i16 = 1001;
/// The same for the settings in force, as JSON.
pub(crate) const SHARE_SETTINGS_KEY: i16 = 1002;

/// The flags of a run.
const HAS_KEY: i8 = 1;
const IS_EXCUSED: i8 = 2;

/// The part of a share partition that a record describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    /// The number of a block of offsets, or [`END`](Self::END).
    pub block: i64,
}

impl ShareKey {
    /// The offset at which new records begin.
    pub const END: i64 = -1;

    pub(crate) fn encode(&self, key: &mut BytesMut) {
        key.put_slice(self.topic.0.as_bytes());
        key.put_i32(self.partition.0);
        key.put_i64(self.block);
    }

    pub(crate) fn decode(key: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (topic, partition) = (TopicId(key.uuid()?), PartitionIndex(key.i32()?));
        Ok(Self { topic, partition, block: key.i64()? })
    }
}

pub(crate) fn encode_runs(runs: &[(i64, Run)], value: &mut BytesMut) {
    value.put_i32(runs.len() as i32);
    for (first, run) in runs {
        value.put_i64(*first);
        value.put_i64(run.last);
        value.put_i16(run.deliveries as i16);
        let is_excused = run.excused > 0;
        value.put_i8(HAS_KEY * i8::from(run.key.is_some()) + IS_EXCUSED * i8::from(is_excused));
        value.put_u64(run.key.unwrap_or_default());
        if is_excused {
            value.put_i16(run.excused as i16);
        }
        match &run.state {
            RunState::Ready { not_before, is_lost, ended } => {
                value.put_i8(0);
                value.put_i64(not_before.0);
                value.put_i8((*is_lost).into());
                value.put_i8(ended.is_some().into());
                if let Some(ended) = ended {
                    encode_holder(ended, value);
                }
            }
            RunState::Held { by, since, until, is_alone } => {
                value.put_i8(if *is_alone { 6 } else { 5 });
                value.put_i64(since.0);
                value.put_i64(until.0);
                encode_holder(by, value);
            }
            RunState::SetAside { reason, at, is_copied } => {
                value.put_i8(3);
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
    value.put_i32(holder.term as i32);
    value.put_i32(holder.request as i32);
}

pub(crate) fn decode_runs(value: &mut Reader<'_>) -> Result<Vec<(i64, Run)>, DecodeError> {
    let count = value.i32()?;
    let mut runs = Vec::new();
    for _ in 0..count {
        let (first, last) = (value.i64()?, value.i64()?);
        let (deliveries, flags) = (value.i16()? as u16, value.i8()?);
        let key = Some(value.i64()? as u64).filter(|_| flags & HAS_KEY != 0);
        let excused = if flags & IS_EXCUSED == 0 { 0 } else { value.i16()? as u16 };
        let state = match value.i8()? {
            0 => {
                let not_before = Timestamp(value.i64()?);
                let (is_lost, has_ended) = (value.i8()? != 0, value.i8()? != 0);
                let ended = has_ended.then(|| decode_holder(value)).transpose()?;
                RunState::Ready { not_before, is_lost, ended }
            }
            // 1 and 4 are the older forms, without the time of the delivery.
            form @ (1 | 4..=6) => {
                let since = Timestamp(if form >= 5 { value.i64()? } else { 0 });
                let (until, is_alone) = (Timestamp(value.i64()?), matches!(form, 4 | 6));
                RunState::Held { by: decode_holder(value)?, since, until, is_alone }
            }
            // 2 is the older form, without a time.
            form @ (2 | 3) => {
                let reason = match value.i8()? {
                    0 => Reason::Undeliverable,
                    1 => Reason::Rejected,
                    2 => Reason::InvalidDeliverAt,
                    _ => return Err(DecodeError),
                };
                let at = Timestamp(if form == 3 { value.i64()? } else { 0 });
                RunState::SetAside { reason, at, is_copied: value.i8()? != 0 }
            }
            _ => return Err(DecodeError),
        };
        runs.push((first, Run { last, deliveries, excused, key, state }));
    }
    Ok(runs)
}

fn decode_holder(value: &mut Reader<'_>) -> Result<Holder, DecodeError> {
    let member_id = value.text()?.into();
    Ok(Holder { member_id, term: value.i32()? as u32, request: value.i32()? as u32 })
}
