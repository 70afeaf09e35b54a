//! The log records of share groups. Kafka keeps this state in another topic, in a format that only its
//! brokers read, so this format is our own.
//!
//! Every replica keeps all values in memory, so they stay encoded. Blocks and deltas are lists of changes,
//! and a change omits what it has in common with the previous one:
//!
//! ```text
//! flags        u8
//! block        i64, with NEW_BLOCK
//! first, last  u8 each, the position in the block
//! key          u64, with NEW_KEY
//! with NEW_STATE:
//!   counts     u16 each: deliveries, uncounted deliveries, the maximum batch size or 0
//!   state      u8, and its fields
//! ```
//!
//! A holder is its number within the value. Its first occurrence is followed by its fields.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};

use super::blocks::{block_number, is_block, offset_at, position_of};
use super::losses::{Loss, Losses};
use super::open::Change;
use super::partition::Progress;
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

/// The kinds of [`SharePart`] in a key.
const BLOCK: i8 = 0;
const DELTA: i8 = 1;
const PROGRESS: i8 = 2;

/// The flags of a change. Without a flag for its key, a run has that of the previous run.
const NEW_KEY: i8 = 1;
const NO_KEY: i8 = 2;
const NEW_STATE: i8 = 4;
const NEW_BLOCK: i8 = 8;
const NOT_OPEN: i8 = 16;

/// The states of a run.
const READY: i8 = 0;
const EXPIRED: i8 = 1;
const HELD: i8 = 2;
const SET_ASIDE: i8 = 3;

/// The key of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    pub partition: TopicIdPartition,
    pub part: SharePart,
}

/// The part of a partition's state that one record describes. The parts are loaded in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SharePart {
    /// The runs in the block of offsets with this number, as they were at some time.
    Block(i64),
    /// Changes that their blocks may lack. Later ones have higher numbers.
    Delta(i64),
    Progress,
}

/// The value of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareValue {
    /// The encoded changes of a block or a delta. Never empty.
    Changes(Bytes),
    Progress(Progress),
}

impl ShareKey {
    pub(crate) fn encode(&self, key: &mut BytesMut) {
        let (topic, partition) = self.partition;
        key.put_slice(topic.0.as_bytes());
        key.put_i32(partition.0);
        let (kind, number) = match self.part {
            SharePart::Block(number) => (BLOCK, number),
            SharePart::Delta(number) => (DELTA, number),
            SharePart::Progress => (PROGRESS, 0),
        };
        key.put_i8(kind);
        key.put_i64(number);
    }

    pub(crate) fn decode(key: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let partition = (TopicId(key.uuid()?), PartitionIndex(key.i32()?));
        let part = match (key.i8()?, key.i64()?) {
            (BLOCK, number) if is_block(number) => SharePart::Block(number),
            (DELTA, number) if (0..i64::MAX).contains(&number) => SharePart::Delta(number),
            (PROGRESS, 0) => SharePart::Progress,
            _ => return Err(DecodeError),
        };
        Ok(Self { partition, part })
    }

    /// Reads the value of a record with this key.
    pub(crate) fn decode_value(&self, value: &mut Reader<'_>) -> Result<ShareValue, DecodeError> {
        if self.part != SharePart::Progress {
            let encoded = value.bytes()?;
            decode_changes(encoded, |_, _, _| {})?;
            return Ok(ShareValue::Changes(Bytes::copy_from_slice(encoded)));
        }
        let end = Offset(value.i64()?);
        let has_moved = value.i8()? != 0;
        let mut loss = || Ok(Loss { records: value.i64()? as u64, at: Timestamp(value.i64()?) });
        let losses = Losses { deleted: loss()?, dropped: loss()? };
        Ok(ShareValue::Progress(Progress { end, has_moved, losses }))
    }
}

impl ShareValue {
    /// Encodes the first offset, the last offset and the run of each change. `None` if there is none.
    /// `buffer` is scratch space.
    pub(super) fn of_changes<'a>(
        changes: impl Iterator<Item = (Offset, Offset, Option<&'a Run>)>,
        buffer: &mut BytesMut,
    ) -> Option<Self> {
        buffer.clear();
        encode_changes(changes, buffer);
        // The value may be kept for long, so it gets no spare capacity.
        (!buffer.is_empty()).then(|| Self::Changes(Bytes::copy_from_slice(buffer)))
    }

    pub(super) fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        if let Self::Changes(encoded) = self {
            let push = |first, last, run: Option<&Run>| {
                changes.push(Change { first, last, run: run.cloned() });
            };
            decode_changes(encoded, push).expect("the value was checked when it was read");
        }
        changes
    }

    /// The approximate size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Changes(encoded) => encoded.len(),
            Self::Progress(_) => size_of::<Progress>(),
        }
    }

    pub(crate) fn encode(&self, value: &mut BytesMut) {
        match self {
            Self::Changes(encoded) => put_compact_bytes(value, encoded),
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

/// What precedes the first run of a value.
fn before_first() -> Run {
    Run::new(Offset(-1), None, RunState::READY)
}

fn encode_changes<'a>(
    changes: impl Iterator<Item = (Offset, Offset, Option<&'a Run>)>,
    to: &mut BytesMut,
) {
    let initial = before_first();
    let mut before = &initial;
    let mut block = 0;
    let mut holders = Vec::new();
    for (first, last, run) in changes {
        let mut flags = run.map_or(NOT_OPEN, |run| differences(before, run));
        if block == block_number(first) {
            to.put_i8(flags);
        } else {
            (block, flags) = (block_number(first), flags | NEW_BLOCK);
            to.put_i8(flags);
            to.put_i64(block);
        }
        to.put_slice(&[position_of(first), position_of(last)]);
        let Some(run) = run else { continue };
        if let Some(key) = run.key.filter(|_| flags & NEW_KEY != 0) {
            to.put_u64(key);
        }
        if flags & NEW_STATE != 0 {
            encode_state(run, &mut holders, to);
        }
        before = run;
    }
}

/// The flags for the fields in which a run differs from the previous one.
fn differences(before: &Run, run: &Run) -> i8 {
    let key = match run.key {
        key if key == before.key => 0,
        Some(_) => NEW_KEY,
        None => NO_KEY,
    };
    if run.has_same_state(before) { key } else { key | NEW_STATE }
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
    // A value has at most one holder for each of its changes, so the number fits.
    let number = known.iter().rposition(|known| *known == holder);
    to.put_u16(number.unwrap_or(known.len()) as u16);
    if number.is_none() {
        known.push(holder);
        put_text(to, &holder.member_id);
        to.put_u32(holder.session_generation);
        to.put_u32(holder.request);
    }
}

fn decode_changes(
    encoded: &[u8],
    mut visit: impl FnMut(Offset, Offset, Option<&Run>),
) -> Result<(), DecodeError> {
    let mut from = Reader::new(encoded);
    let mut run = before_first();
    let mut holders = Vec::new();
    let mut block = 0;
    while !from.is_empty() {
        let flags = from.i8()?;
        if flags & !(NEW_KEY | NO_KEY | NEW_STATE | NEW_BLOCK | NOT_OPEN) != 0 {
            return Err(DecodeError);
        }
        if flags & NEW_BLOCK != 0 {
            block = Some(from.i64()?).filter(|number| is_block(*number)).ok_or(DecodeError)?;
        }
        let mut offset = || from.i8().map(|position| offset_at(block, position as u8));
        let (first, last) = (offset()?, offset()?);
        if last < first {
            return Err(DecodeError);
        }
        if flags & NOT_OPEN != 0 {
            visit(first, last, None);
            continue;
        }
        run.last = last;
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
        visit(first, last, Some(&run));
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
    let number = usize::from(from.i16()? as u16);
    if number == known.len() {
        let member_id = from.text()?.into();
        let (session_generation, request) = (from.i32()? as u32, from.i32()? as u32);
        known.push(Arc::new(Holder { member_id, session_generation, request }));
    }
    known.get(number).cloned().ok_or(DecodeError)
}

#[cfg(test)]
impl ShareValue {
    /// Changes with every flag, state and reason.
    pub(crate) fn sample() -> Self {
        let holder = Arc::new(Holder { member_id: "m".into(), session_generation: 1, request: 2 });
        let (at, until) = (Timestamp(3), Timestamp(4));
        let aside = |reason| RunState::SetAside { reason, at, is_copied: true };
        let states = [
            RunState::ready_at(at),
            RunState::Ready { not_before: at, expired: Some(holder.clone()) },
            RunState::Held { by: holder, since: at, until },
            aside(Reason::Undeliverable),
            aside(Reason::Rejected),
            aside(Reason::InvalidDeliverAt),
        ];
        let run = |(last, state): (i64, RunState)| Run {
            deliveries: 5,
            uncounted_deliveries: 6,
            batch_size_max: Some(7),
            ..Run::new(Offset(last), (last % 2 == 0).then_some(8), state)
        };
        let runs: Vec<_> = (300..).zip(states).map(run).collect();
        let changes = runs.iter().map(|run| (run.last, run.last, Some(run)));
        let changes = changes.chain([(Offset(310), Offset(311), None)]);
        let value = Self::of_changes(changes, &mut BytesMut::new()).unwrap();
        let read: Vec<_> = value.changes().into_iter().filter_map(|it| it.run).collect();
        assert_eq!(read, runs);
        value
    }
}
