//! The log records of share groups. Kafka keeps this state in another topic, in a format that only its
//! brokers read, so this format is our own.
//!
//! Every replica keeps the value of each block in memory, and a change rewrites the whole block. So blocks
//! stay encoded, and a run omits what it has in common with the previous one:
//!
//! ```text
//! first, last  u8 each, the position in the block
//! flags        u8
//! key          u64, with NEW_KEY
//! with NEW_STATE:
//!   counts     u16 each: deliveries, uncounted deliveries, the maximum batch size or 0
//!   state      u8, and its fields
//! ```
//!
//! A holder is its number within the block. Its first occurrence is followed by its fields.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};

use super::losses::{Loss, Losses};
use super::open::{is_block, offsets_of_block};
use super::partition::{Block, Progress, SharePartition};
use super::run::{Holder, Reason, Run, RunState};
use super::topics::SubscribedTopic;
use crate::group::ids::TopicIdPartition;
use crate::wire::{DecodeError, Reader, put_compact_bytes, put_text};

/// The record type of a [`ShareKey`].
pub(crate) const SHARE_KEY: i16 = 1001;
/// The record type of a share group's current settings, as JSON.
pub(crate) const SHARE_SETTINGS_KEY: i16 = 1002;
/// The record type of a [`SubscribedTopic`].
pub(crate) const SHARE_TOPIC_KEY: i16 = 1003;

/// The number of [`Block::Progress`] in a key.
const PROGRESS_BLOCK: i64 = -1;

/// The flags of a run. Without a flag for its key, it has that of the previous run.
const NEW_KEY: i8 = 1;
const NO_KEY: i8 = 2;
const NEW_STATE: i8 = 4;

/// The states of a run.
const READY: i8 = 0;
const EXPIRED: i8 = 1;
const HELD: i8 = 2;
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
    /// The encoded runs. Never empty.
    Runs(Bytes),
    Progress(Progress),
}

impl SharePartition {
    /// The value of a block; `None` if it has no runs. `buffer` is scratch space.
    pub(super) fn value_of(&self, block: Block, buffer: &mut BytesMut) -> Option<ShareValue> {
        let Block::Runs(number) = block else { return Some(ShareValue::Progress(self.progress)) };
        buffer.clear();
        encode_runs(number, self.open.of_block(number), buffer);
        // The value may be kept for long, so it gets no spare capacity.
        (!buffer.is_empty()).then(|| ShareValue::Runs(Bytes::copy_from_slice(buffer)))
    }

    /// Applies a record. `None` is a tombstone.
    pub(super) fn apply(&mut self, block: Block, value: Option<&ShareValue>) {
        let mut runs = Vec::new();
        match (block, value) {
            (_, Some(ShareValue::Progress(progress))) => self.load_progress(*progress),
            (Block::Runs(number), Some(ShareValue::Runs(encoded))) => {
                decode_runs(number, encoded, |first, run| runs.push((first, run.clone())))
                    .expect("the value was checked when it was read");
            }
            _ => {}
        }
        if let Block::Runs(number) = block {
            self.open.replace_block(number, runs);
        }
    }
}

impl ShareKey {
    pub(crate) fn encode(&self, key: &mut BytesMut) {
        let (topic, partition) = self.partition;
        key.put_slice(topic.0.as_bytes());
        key.put_i32(partition.0);
        key.put_i64(match self.block {
            Block::Runs(number) => number,
            Block::Progress => PROGRESS_BLOCK,
        });
    }

    pub(crate) fn decode(key: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let partition = (TopicId(key.uuid()?), PartitionIndex(key.i32()?));
        let block = match key.i64()? {
            PROGRESS_BLOCK => Block::Progress,
            number if is_block(number) => Block::Runs(number),
            _ => return Err(DecodeError),
        };
        Ok(Self { partition, block })
    }

    /// Reads the value of a record with this key.
    pub(crate) fn decode_value(&self, value: &mut Reader<'_>) -> Result<ShareValue, DecodeError> {
        if let Block::Runs(number) = self.block {
            let encoded = value.bytes()?;
            decode_runs(number, encoded, |_, _| {})?;
            return Ok(ShareValue::Runs(Bytes::copy_from_slice(encoded)));
        }
        let (end, has_moved) = (Offset(value.i64()?), value.i8()? != 0);
        let mut loss = || Ok(Loss { records: value.i64()? as u64, at: Timestamp(value.i64()?) });
        let losses = Losses { deleted: loss()?, dropped: loss()? };
        Ok(ShareValue::Progress(Progress { end, has_moved, losses }))
    }
}

impl ShareValue {
    /// The approximate size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Runs(encoded) => encoded.len(),
            Self::Progress(_) => size_of::<Progress>(),
        }
    }

    pub(crate) fn encode(&self, value: &mut BytesMut) {
        match self {
            Self::Runs(encoded) => put_compact_bytes(value, encoded),
            Self::Progress(Progress { end, has_moved, losses }) => {
                value.put_i64(end.0);
                value.put_i8((*has_moved).into());
                for loss in [losses.deleted, losses.dropped] {
                    value.put_u64(loss.records);
                    value.put_i64(loss.at.0);
                }
            }
        }
    }
}

impl SubscribedTopic {
    pub(crate) fn encode(&self, value: &mut BytesMut) {
        value.put_slice(self.id.0.as_bytes());
        value.put_i32(self.older_partitions);
    }

    pub(crate) fn decode(value: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { id: TopicId(value.uuid()?), older_partitions: value.i32()? })
    }
}

/// What precedes the first run of a block.
fn before_first() -> Run {
    Run::new(Offset(-1), None, RunState::READY)
}

fn encode_runs<'a>(number: i64, runs: impl Iterator<Item = (Offset, &'a Run)>, to: &mut BytesMut) {
    let (start, initial) = (*offsets_of_block(number).start(), before_first());
    let (mut before, mut holders) = (&initial, Vec::new());
    for (first, run) in runs {
        let key_flag = match run.key {
            key if key == before.key => 0,
            Some(_) => NEW_KEY,
            None => NO_KEY,
        };
        let state_flag = if run.has_same_state(before) { 0 } else { NEW_STATE };
        let flags = key_flag | state_flag;
        to.put_slice(&[(first - start) as u8, (run.last - start) as u8, flags as u8]);
        if let (NEW_KEY, Some(key)) = (key_flag, run.key) {
            to.put_u64(key);
        }
        if state_flag != 0 {
            encode_state(run, &mut holders, to);
        }
        before = run;
    }
}

fn encode_state<'a>(run: &'a Run, holders: &mut Vec<&'a Arc<Holder>>, to: &mut BytesMut) {
    to.put_u16(run.deliveries);
    to.put_u16(run.uncounted_deliveries);
    to.put_u16(run.batch_size_max.unwrap_or(0));
    match &run.state {
        RunState::Ready { not_before, expired } => {
            to.put_i8(if expired.is_some() { EXPIRED } else { READY });
            to.put_i64(not_before.0);
            if let Some(expired) = expired {
                encode_holder(expired, holders, to);
            }
        }
        RunState::Held { by, since, until } => {
            to.put_i8(HELD);
            to.put_i64(since.0);
            to.put_i64(until.0);
            encode_holder(by, holders, to);
        }
        RunState::SetAside { reason, at, is_copied } => {
            to.put_i8(SET_ASIDE);
            to.put_i8(match reason {
                Reason::Undeliverable => 0,
                Reason::Rejected => 1,
                Reason::InvalidDeliverAt => 2,
            });
            to.put_i64(at.0);
            to.put_i8((*is_copied).into());
        }
    }
}

fn encode_holder<'a>(holder: &'a Arc<Holder>, known: &mut Vec<&'a Arc<Holder>>, to: &mut BytesMut) {
    // A block has at most one holder for each of its offsets, so the number fits.
    let number = known.iter().position(|known| *known == holder);
    to.put_u8(number.unwrap_or(known.len()) as u8);
    if number.is_none() {
        known.push(holder);
        put_text(to, &holder.member_id);
        to.put_u32(holder.session_generation);
        to.put_u32(holder.request);
    }
}

fn decode_runs(
    number: i64,
    encoded: &[u8],
    mut visit: impl FnMut(Offset, &Run),
) -> Result<(), DecodeError> {
    let start = *offsets_of_block(number).start();
    let (mut from, mut run, mut holders) = (Reader::new(encoded), before_first(), Vec::new());
    while !from.is_empty() {
        let mut offset = || from.i8().map(|position| start + i64::from(position as u8));
        let (first, last) = (offset()?, offset()?);
        if first <= run.last || last < first {
            return Err(DecodeError);
        }
        run.last = last;
        let flags = from.i8()?;
        if flags & NEW_KEY != 0 {
            run.key = Some(from.i64()? as u64);
        } else if flags & NO_KEY != 0 {
            run.key = None;
        }
        if flags & NEW_STATE != 0 {
            (run.deliveries, run.uncounted_deliveries) = (from.i16()? as u16, from.i16()? as u16);
            run.batch_size_max = Some(from.i16()? as u16).filter(|size| *size > 0);
            run.state = decode_state(&mut from, &mut holders)?;
        }
        visit(first, &run);
    }
    Ok(())
}

fn decode_state(
    from: &mut Reader<'_>,
    holders: &mut Vec<Arc<Holder>>,
) -> Result<RunState, DecodeError> {
    Ok(match from.i8()? {
        READY => RunState::ready_at(Timestamp(from.i64()?)),
        EXPIRED => {
            let not_before = Timestamp(from.i64()?);
            RunState::Ready { not_before, expired: Some(decode_holder(from, holders)?) }
        }
        HELD => {
            let (since, until) = (Timestamp(from.i64()?), Timestamp(from.i64()?));
            RunState::Held { by: decode_holder(from, holders)?, since, until }
        }
        SET_ASIDE => {
            let reason = match from.i8()? {
                0 => Reason::Undeliverable,
                1 => Reason::Rejected,
                2 => Reason::InvalidDeliverAt,
                _ => return Err(DecodeError),
            };
            let at = Timestamp(from.i64()?);
            RunState::SetAside { reason, at, is_copied: from.i8()? != 0 }
        }
        _ => return Err(DecodeError),
    })
}

fn decode_holder(
    from: &mut Reader<'_>,
    known: &mut Vec<Arc<Holder>>,
) -> Result<Arc<Holder>, DecodeError> {
    let number = usize::from(from.i8()? as u8);
    if number == known.len() {
        let member_id = from.text()?.into();
        let (session_generation, request) = (from.i32()? as u32, from.i32()? as u32);
        known.push(Arc::new(Holder { member_id, session_generation, request }));
    }
    known.get(number).cloned().ok_or(DecodeError)
}
