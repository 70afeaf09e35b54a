//! Turns the records of a table into weighted rows.
//!
//! [`SendRows`] makes an *entry* of each record, and a shuffle brings it to the task of its key. There,
//! [`TableSource`] stores the last entry of each partition. The newest of them is the row of the key.
//!
//! ```text
//! key      0 | the key of the record; or nothing, if the row is a notice of a reader
//! entry    partition u32 | generation u32 | offset u64 | topic u32 | flags u8 | timestamp | row as a part
//! ```
//!
//! The changes of a key are sorted by their bytes, so the entries of a partition stay in order.
//!
//! **Invariant:** a deletion is stored for as long as the topic has its record, because another partition can
//! get an older record of its key at any time. A row that is filtered out is a deletion too.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use smallvec::SmallVec;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::record::Headers;

use super::changes::{Halt, read_number, read_part, write_change, write_number, write_part};
use super::operator::{Call, Out, Progress, State, WeightedOperator};
use super::planted;
use super::stateless::ROW_BYTES_MAX;
use crate::buffer::free_if_large;
use crate::format::Raw;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::sending::{Notice, Removed, Sending};
use crate::topology::operator::{Next, Operator};
use crate::windows::millis;

/// The store of the entries by key.
const ENTRIES: usize = 0;
/// The store with a [`Removed`] for each partition. Its empty key has the topics that entries are from.
const TOPICS: usize = 1;
/// The first byte of the timer that expires a key.
const EXPIRE: u8 = 0;
/// Those of the sweeps: for older generations, for a deleted topic, and for deletions that have left the
/// topic.
const SWEEP_GENERATIONS: u8 = 1;
const SWEEP_TOPIC: u8 = 2;
const SWEEP_DELETIONS: u8 = 3;
/// The flags of an entry. One that has neither of the first two is a deletion.
const HAS_ROW: u8 = 1;
const HAS_FAILED: u8 = 2;
const IS_TOMBSTONE: u8 = 4;
/// The other bits count the truncations of the partition.
const TRUNCATIONS: u8 = !(HAS_ROW | HAS_FAILED | IS_TOMBSTONE);
/// A sweep reads all entries, so one for deletions serves all notices of this period.
const SWEEP_INTERVAL_MS: i64 = 3_600_000;
/// The timestamp of an entry whose key cannot be in another partition. Such a deletion is not stored.
const UNRIVALED: i64 = i64::MIN;
const AT_ONCE: Timestamp = Timestamp(0);

/// What a record says about its key.
#[derive(Clone, Copy)]
struct Entry<'a> {
    partition: u32,
    generation: u32,
    offset: u64,
    topic: u32,
    flags: u8,
    timestamp: i64,
    row: &'a [u8],
}

type Entries<'a> = SmallVec<Entry<'a>, 2>;

impl<'a> Entry<'a> {
    fn read(bytes: &mut &'a [u8]) -> Result<Self, Halt> {
        Ok(Self {
            partition: u32::from_be_bytes(take(bytes)?),
            generation: u32::from_be_bytes(take(bytes)?),
            offset: u64::from_be_bytes(take(bytes)?),
            topic: u32::from_be_bytes(take(bytes)?),
            flags: u8::from_be_bytes(take(bytes)?),
            timestamp: read_number(bytes)?,
            row: read_part(bytes)?,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.partition.to_be_bytes());
        out.extend(self.generation.to_be_bytes());
        out.extend(self.offset.to_be_bytes());
        out.extend(self.topic.to_be_bytes());
        out.push(self.flags);
        write_number(self.timestamp, out);
        write_part(&[self.row], out);
    }

    fn exists(&self) -> bool {
        self.flags & (HAS_ROW | HAS_FAILED) != 0
    }

    /// Whether retention or compaction has removed its record.
    fn is_removed(&self, removed: &Removed) -> bool {
        let is_before = |end: i64| self.offset.cast_signed() < end;
        self.generation == removed.generation
            && (is_before(removed.records)
                || self.flags & IS_TOMBSTONE != 0 && is_before(removed.tombstones))
    }

    /// A record that is read again must not bring back an old value.
    fn replaces(&self, stored: &Self) -> bool {
        let is_other_log =
            self.topic != stored.topic || (self.flags ^ stored.flags) & TRUNCATIONS != 0;
        (self.offset >= stored.offset || is_other_log && self.generation > stored.generation)
            && !(self.flags & HAS_FAILED != 0 && planted("failing row keeps its old version"))
    }
}

fn read_entries(mut bytes: &[u8]) -> Result<Entries<'_>, Halt> {
    let mut entries = Entries::new();
    while !bytes.is_empty() {
        entries.push(Entry::read(&mut bytes)?);
    }
    Ok(entries)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Halt> {
    bytes.split_off(..N).and_then(|it| it.try_into().ok()).ok_or_else(Halt::damaged)
}

/// The entry that decides. A tombstone loses a tie, but a filter has no influence on which record wins.
fn newest<'a>(entries: &[Entry<'a>]) -> Option<Entry<'a>> {
    let has_value = |it: &Entry<'_>| it.exists() || it.flags & IS_TOMBSTONE == 0;
    entries.iter().max_by_key(|it| (it.timestamp, has_value(it), it.partition)).copied()
}

/// See [`BoxedStream::table_entries`](crate::BoxedStream::table_entries).
#[derive(Clone, Default, Debug)]
pub(super) struct SendRows {
    entry: Vec<u8>,
    bytes: Vec<u8>,
}

impl SendRows {
    fn send<N: Processor<Raw, Raw>>(
        &mut self,
        key: &[&[u8]],
        from: RawRecord<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.bytes.clear();
        write_part(key, &mut self.bytes);
        write_change(&[&self.entry], 1, &mut self.bytes);
        if self.bytes.len() > ROW_BYTES_MAX {
            return Err(next.fault(FaultCause::TooLarge));
        }
        let raw = RawRecord { headers: Headers::default(), ..from.with(None, Some(&self.bytes)) };
        next.process(next.record((Raw, Raw), raw)?, cx)
    }
}

impl Operator<Raw, Raw> for SendRows {
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        record: Record<'_, Raw, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let (raw, Sending { generation, event, has_failed }) = (record.raw(), &cx.task.sending);
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        let flag = |flag: u8, is_set: bool| if is_set { flag } else { 0 };
        // All results of a key come from one task, and a query sees no partition that is added later.
        let is_only_reader = cx.task.paged.is_query && cx.task.placement.partitions == 1;
        let is_unrivaled = event.is_some() || is_only_reader && raw.value.is_none() && !*has_failed;
        let entry = Entry {
            partition: raw.source.partition.0.cast_unsigned(),
            generation: generation.number,
            offset: event.unwrap_or(raw.offset.0.cast_unsigned()),
            topic: generation.topic,
            flags: flag(HAS_ROW, raw.value.is_some())
                | flag(HAS_FAILED, *has_failed)
                | flag(IS_TOMBSTONE, cx.origin.value.is_none())
                | (generation.truncations << TRUNCATIONS.trailing_zeros()),
            timestamp: if is_unrivaled { UNRIVALED } else { raw.timestamp.0 },
            row: raw.value.unwrap_or_default(),
        };
        self.entry.clear();
        entry.write(&mut self.entry);
        let sent = self.send(&[&[0], key], raw, next, cx);
        free_if_large(&mut self.entry);
        free_if_large(&mut self.bytes);
        sent
    }

    /// A [`Notice`] arrives like a timer of the task itself.
    fn on_timer<N: Processor<Raw, Raw>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(notice) = timer.of(StoreId::TASK) else { return Ok(false) };
        notice.clone_into(&mut self.entry);
        self.send(&[], cx.origin, next, cx).map(|()| true)
    }
}

/// Stores the entries of a table, and emits the changes of its rows.
#[derive(Clone, Default, Debug)]
pub struct TableSource {
    keep_ms: Option<i64>,
    /// The topics of the entries that this step has added.
    topics: Vec<u32>,
    /// Buffers for the entries of a key before and after a change.
    before: Vec<u8>,
    after: Vec<u8>,
}

impl TableSource {
    /// With `keep`, a row is deleted when its timestamp is that far behind the wall clock.
    pub fn new(keep: Option<Duration>) -> Self {
        Self { keep_ms: keep.map(millis), ..Self::default() }
    }

    /// The key of the record for which an entry has this key. `None` if it must go to all partitions.
    pub fn record_key(key: &[u8]) -> Option<&[u8]> {
        key.get(1..)
    }

    /// Adds entries to a key, removes the stale ones, and emits the difference. `is_stale` is also told
    /// whether the key has only deletions.
    fn update<'n>(
        &mut self,
        key: &[u8],
        added: impl Iterator<Item = &'n [u8]>,
        is_stale: impl Fn(&Entry<'_>, bool) -> bool,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<(), Halt> {
        let now = state.now();
        let place = state.rows.row_mut(state.stores[ENTRIES], key);
        place.get().unwrap_or_default().clone_into(&mut self.before);
        out.visit(key.len() + self.before.len());
        let before = read_entries(&self.before)?;
        let mut after = before.clone();
        for mut bytes in added {
            let entry = Entry::read(&mut bytes)?;
            if state.topics.deleted.contains(&entry.topic) {
                continue;
            }
            if entry.topic != 0 && !self.topics.contains(&entry.topic) {
                self.topics.push(entry.topic);
            }
            match after.iter_mut().find(|it| it.partition == entry.partition) {
                Some(stored) if entry.replaces(stored) => *stored = entry,
                Some(_) => {}
                None => after.push(entry),
            }
        }
        let expiry = |it: &Entry<'_>| Some(Timestamp(it.timestamp.saturating_add(self.keep_ms?)));
        let has_expired = |it: &Entry<'_>| expiry(it).is_some_and(|due| due <= now);
        let is_deleted = !after.iter().any(Entry::exists);
        after.retain(|it| !is_stale(it, is_deleted) && !has_expired(it));
        if is_deleted {
            after.retain(|it| it.timestamp != UNRIVALED && !planted("deletion is forgotten early"));
        }
        self.after.clear();
        after.iter().for_each(|entry| entry.write(&mut self.after));
        if self.after == self.before {
            return Ok(());
        }
        place.set(Some(&self.after[..]).filter(|it| !it.is_empty()));
        let content = |all| newest(all).map(|it| (it.flags & (HAS_ROW | HAS_FAILED), it.row));
        let has_changed = content(&before[..]) != content(&after[..]);
        for (entries, weight) in [(&before[..], -1), (&after[..], 1)] {
            match content(entries).filter(|_| has_changed) {
                Some((HAS_ROW, row)) => out.emit(&[row], weight),
                // The reader has written the dead letter.
                Some((HAS_FAILED, _)) => out.count_failing(weight),
                _ => {}
            }
            if let Some(due) = newest(entries).as_ref().and_then(expiry) {
                let set = if weight > 0 { State::set_timer } else { State::drop_timer };
                set(state, due, joined(&[EXPIRE], key, &mut self.after));
            }
        }
        Ok(())
    }

    /// Schedules the sweep that the notice of a reader asks for.
    fn on_notice(notice: &[u8], state: &mut State<'_>) -> Result<(), Halt> {
        let (partition, notice): (u32, Notice) =
            serde_json::from_slice(notice).map_err(|_| Halt::damaged())?;
        match notice {
            Notice::Complete(generation) => {
                state.set_timer(AT_ONCE, &sweep_timer(SWEEP_GENERATIONS, partition, generation));
            }
            Notice::Removed(removed) => {
                // The notices of a step are not in order.
                let key = partition.to_be_bytes();
                let known = state.get(TOPICS, &key).and_then(read_removed).unwrap_or_default();
                let row = serde_json::to_vec(&removed.max(known)).expect("it has only numbers");
                state.put(TOPICS, &key, Some(&row));
                let due = (state.now().0 / SWEEP_INTERVAL_MS + 1).saturating_mul(SWEEP_INTERVAL_MS);
                state.set_timer(Timestamp(due), &sweep_timer(SWEEP_DELETIONS, 0, 0));
            }
        }
        Ok(())
    }

    /// Removes the stale entries of a page of keys. The timer ends with the last key that was checked.
    fn sweep(&mut self, timer: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        let mut rest = &timer[1..];
        let [subject, generation] = [take(&mut rest)?, take(&mut rest)?].map(u32::from_be_bytes);
        let removed: BTreeMap<u32, Removed> = state
            .scan(TOPICS, b"", Bound::Unbounded)
            .filter_map(|(key, row)| {
                Some((u32::from_be_bytes(*key.first_chunk()?), read_removed(row)?))
            })
            .collect();
        let is_stale = |entry: &Entry<'_>, is_deleted: bool| match timer[0] {
            SWEEP_GENERATIONS => entry.partition == subject && entry.generation < generation,
            SWEEP_TOPIC => entry.topic == subject,
            _ => is_deleted && removed.get(&entry.partition).is_some_and(|it| entry.is_removed(it)),
        };
        let mut key = rest.to_vec();
        while next_key(state, ENTRIES, &mut key) {
            self.update(&key, std::iter::empty(), is_stale, state, out)?;
            if out.is_full() {
                state.set_timer(AT_ONCE, &[&timer[..timer.len() - rest.len()], &key].concat());
                break;
            }
        }
        Ok(())
    }
}

/// The timer that starts a sweep. Its subject is a partition or a topic.
fn sweep_timer(kind: u8, subject: u32, generation: u32) -> Vec<u8> {
    [&[kind][..], &subject.to_be_bytes(), &generation.to_be_bytes()].concat()
}

fn read_removed(row: &[u8]) -> Option<Removed> {
    serde_json::from_slice(row).ok()
}

fn joined<'b>(first: &[u8], second: &[u8], buffer: &'b mut Vec<u8>) -> &'b [u8] {
    first.clone_into(buffer);
    buffer.extend_from_slice(second);
    buffer
}

/// Replaces a key by the next one of a store. Returns false at the end.
fn next_key(state: &State<'_>, store: usize, key: &mut Vec<u8>) -> bool {
    let next = state.scan(store, b"", Bound::Excluded(key)).next();
    next.inspect(|(next, _)| (*next).clone_into(key)).is_some()
}

impl WeightedOperator for TableSource {
    const KIND: OperatorKind = OperatorKind::TableSource;
    const STORES: &'static [&'static str] = &["", ".topics"];

    fn apply(
        &mut self,
        Call { key, changes, .. }: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let mut rows = changes.iter().map(|(row, _)| row);
        if key.is_empty() {
            rows.try_for_each(|notice| Self::on_notice(notice, state))?;
        } else {
            self.update(key, rows, |_, _| false, state, out)?;
        }
        Ok(Progress::Done)
    }

    /// Tells the runtime which topics the entries are from, and starts a sweep for each deleted one.
    fn end_step(&mut self, state: &mut State<'_>) {
        let before = state.get(TOPICS, b"").unwrap_or_default();
        let before = SmallVec::<u8, 16>::from(before);
        self.topics.extend(before.as_chunks::<4>().0.iter().map(|it| u32::from_be_bytes(*it)));
        self.topics.sort_unstable();
        self.topics.dedup();
        self.after.clear();
        for topic in self.topics.drain(..) {
            if state.topics.deleted.contains(&topic) {
                state.set_timer(AT_ONCE, &sweep_timer(SWEEP_TOPIC, topic, 0));
            } else {
                state.topics.stored.insert(topic);
                self.after.extend(topic.to_be_bytes());
            }
        }
        if self.after[..] != before[..] {
            state.put(TOPICS, b"", Some(&self.after[..]).filter(|it| !it.is_empty()));
        }
    }

    fn on_timer(&mut self, what: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        match what {
            [EXPIRE, key @ ..] => self.update(key, std::iter::empty(), |_, _| false, state, out),
            [SWEEP_GENERATIONS | SWEEP_TOPIC | SWEEP_DELETIONS, ..] => self.sweep(what, state, out),
            _ => Err(Halt::damaged()),
        }
    }

    fn free_buffers(&mut self) {
        free_if_large(&mut self.before);
        free_if_large(&mut self.after);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::resources::sending::Generation;

    /// The samples of SQL have only entries with rows, of a partition that is read once.
    #[test]
    fn generations_and_notices_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("table-generations");
        samples.json::<Generation>("generation");
        samples.json::<(u32, Notice)>("notice");
        for kind in [SWEEP_GENERATIONS, SWEEP_TOPIC, SWEEP_DELETIONS] {
            samples.bytes("sweep", &sweep_timer(kind, 4, 5));
        }
        samples.bytes("expire", &[EXPIRE]);
        samples.bytes("flags", &[HAS_ROW, HAS_FAILED, IS_TOMBSTONE, TRUNCATIONS]);
        samples.check();
    }
}
