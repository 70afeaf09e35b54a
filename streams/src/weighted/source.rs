//! Turns the records of a table into weighted rows.
//!
//! [`SendRows`] makes an *entry* of each record, and a shuffle brings it to the task of its key. There,
//! [`TableSource`] stores the last entry of each partition. The newest of them is the row of the key.
//!
//! ```text
//! key      0 | the key of the record; or nothing, if the row says that a generation is complete
//! entry    partition u32 | generation u32 | offset u64 | topic u32 | flags u8 | timestamp | row as a part
//! list     the latest timestamp of its deletions i64 | each key as a part
//! ```
//!
//! The changes of a key are sorted by their bytes, so the entries of a partition stay in order.

use std::ops::Bound;
use std::time::Duration;

use smallvec::SmallVec;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::record::Headers;

use super::changes::{Halt, read_number, read_part, write_change, write_number, write_part};
use super::operator::{Call, Out, Progress, State, WeightedOperator};
use super::stateless::ROW_BYTES_MAX;
use crate::bugs::named::planted;
use crate::format::Raw;
use crate::record::{RawRecord, Record};
use crate::state::store::StoreId;
use crate::state::timers::{Timer, ordered};
use crate::task::generations::DELETED_TOPICS_MAX;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::sending::{Generation, Sending};
use crate::topology::operator::{Next, Operator};
use crate::windows::millis;

/// The stores: the entries by key; lists of the keys that have only deletions; the deleted topics.
const ENTRIES: usize = 0;
const DELETIONS: usize = 1;
const TOPICS: usize = 2;
/// The first bytes of the timers.
const FORGET: u8 = 0;
const EXPIRE: u8 = 1;
const SWEEP: u8 = 2;
/// The flags of an entry. One that has neither of the first two is a deletion.
const HAS_ROW: u8 = 1;
const HAS_FAILED: u8 = 2;
/// The other bits have the low bits of [`Generation::truncations`].
const TRUNCATIONS: u8 = !(HAS_ROW | HAS_FAILED);
/// How often the deletions that the watermarks have not passed are checked.
const FORGET_INTERVAL_MS: i64 = 5000;
/// The size at which a list ends. Each row that is filtered out is a deletion, so they must be cheap.
const LIST_BYTES: usize = 512;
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

type Entries<'a> = SmallVec<[Entry<'a>; 2]>;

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

/// The entry that decides. A deletion loses a tie, so it can be forgotten once the watermarks reach it.
fn newest<'a>(entries: &[Entry<'a>]) -> Option<Entry<'a>> {
    entries.iter().max_by_key(|it| (it.timestamp, it.exists(), it.partition)).copied()
}

/// The timestamp of the last deletion, if there is nothing else.
fn deleted_at(entries: &[Entry<'_>]) -> Option<i64> {
    newest(entries).filter(|_| !entries.iter().any(Entry::exists)).map(|it| it.timestamp)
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
        let entry = Entry {
            partition: raw.source.partition.0.cast_unsigned(),
            generation: generation.number,
            offset: event.unwrap_or(raw.offset.0.cast_unsigned()),
            topic: generation.topic,
            flags: flag(HAS_ROW, raw.value.is_some())
                | flag(HAS_FAILED, *has_failed)
                | (generation.truncations << TRUNCATIONS.trailing_zeros()),
            // All results of a key come from one task, so its deletion need not wait for others.
            timestamp: if event.is_some() { i64::MIN } else { raw.timestamp.0 },
            row: raw.value.unwrap_or_default(),
        };
        self.entry.clear();
        entry.write(&mut self.entry);
        self.send(&[&[0], key], raw, next, cx)
    }

    /// The end of a generation arrives like a timer of the task itself.
    fn on_timer<N: Processor<Raw, Raw>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(completed) = timer.of(StoreId::TASK) else { return Ok(false) };
        completed.clone_into(&mut self.entry);
        self.send(&[], cx.origin, next, cx).map(|()| true)
    }
}

/// The list of deleted keys that this step has yet to store. A key stays in its list if it changes again.
#[derive(Clone, Default, Debug)]
struct List {
    latest: Option<i64>,
    keys: Vec<u8>,
}

impl List {
    fn add(&mut self, key: &[u8], at: i64, state: &mut State<'_>) {
        self.latest = self.latest.max(Some(at));
        write_part(&[key], &mut self.keys);
        if self.keys.len() >= LIST_BYTES {
            self.store(state);
        }
    }

    fn store(&mut self, state: &mut State<'_>) {
        let Some(latest) = self.latest.take() else { return };
        state.put(DELETIONS, &[&ordered(latest)[..], &self.keys[..]].concat(), Some(b""));
        state.set_timer(next_check(state.now()), &[FORGET]);
        self.keys.clear();
    }
}

/// Stores the entries of a table, and emits the changes of its rows.
#[derive(Clone, Default, Debug)]
pub struct TableSource {
    keep_ms: Option<i64>,
    list: List,
    /// No list up to this time is stored. It only saves searches.
    forgotten: Option<Timestamp>,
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

    /// Adds entries to a key, removes the stale ones, and emits the difference.
    fn update<'n>(
        &mut self,
        key: &[u8],
        added: impl Iterator<Item = &'n [u8]>,
        is_stale: impl Fn(&Entry<'_>) -> bool,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<(), Halt> {
        let deleted = state.get(TOPICS, b"").unwrap_or_default().as_chunks::<4>().0;
        let deleted = SmallVec::<[[u8; 4]; DELETED_TOPICS_MAX]>::from_slice(deleted);
        let (now, watermark) = (state.now(), state.watermark());
        let place = state.rows.row_mut(state.stores[ENTRIES], key);
        place.get().unwrap_or_default().clone_into(&mut self.before);
        out.visit(key.len() + self.before.len());
        let before = read_entries(&self.before)?;
        let mut after = before.clone();
        for mut bytes in added {
            let entry = Entry::read(&mut bytes)?;
            match after.iter_mut().find(|it| it.partition == entry.partition) {
                Some(stored) if entry.replaces(stored) => *stored = entry,
                Some(_) => {}
                None => after.push(entry),
            }
        }
        let expiry = |it: &Entry<'_>| Some(Timestamp(it.timestamp.saturating_add(self.keep_ms?)));
        let has_expired = |it: &Entry<'_>| expiry(it).is_some_and(|due| due <= now);
        after.retain(|it| {
            !is_stale(it) && !has_expired(it) && !deleted.contains(&it.topic.to_be_bytes())
        });
        let is_passed = |at| at <= watermark.0 || planted("deletion is forgotten early");
        if deleted_at(&after).is_some_and(is_passed) {
            after.clear();
        }
        self.after.clear();
        after.iter().for_each(|entry| entry.write(&mut self.after));
        if self.after == self.before {
            return Ok(());
        }
        place.set(Some(&self.after[..]).filter(|it| !it.is_empty()));
        if let (None, Some(at)) = (deleted_at(&before), deleted_at(&after)) {
            self.list.add(key, at, state);
        }
        let content = |all| newest(all).map(|it| (it.flags & !TRUNCATIONS, it.row));
        let has_changed = content(&before[..]) != content(&after[..]);
        for (entries, weight) in [(&before[..], -1), (&after[..], 1)] {
            match content(entries).filter(|_| has_changed) {
                Some((HAS_ROW, row)) => out.emit(&[row], weight),
                // The reader has written the dead letter.
                Some((HAS_FAILED, _)) => out.count_failing(weight),
                _ => {}
            }
            if entries.iter().any(Entry::exists)
                && let Some(due) = newest(entries).as_ref().and_then(expiry)
            {
                let set = if weight > 0 { State::set_timer } else { State::drop_timer };
                set(state, due, joined(&[EXPIRE], key, &mut self.after));
            }
        }
        Ok(())
    }

    /// Removes a page of the deletions that the watermarks have passed.
    fn forget(&mut self, state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        let (watermark, mut row) = (state.watermark(), Vec::new());
        while next_key(state, DELETIONS, &mut row) {
            let mut keys = &row[..];
            if take::<8>(&mut keys)? > ordered(watermark.0) {
                state.set_timer(next_check(state.now()), &[FORGET]);
                break;
            }
            while !keys.is_empty() {
                let key = read_part(&mut keys)?;
                let place = state.rows.row_mut(state.stores[ENTRIES], key);
                let stored = place.get().unwrap_or_default();
                out.visit(key.len() + stored.len());
                let deleted = deleted_at(&read_entries(stored)?[..]);
                match deleted {
                    Some(at) if at <= watermark.0 => place.set(None),
                    Some(at) => {
                        drop(place);
                        self.list.add(key, at, state);
                    }
                    None => {}
                }
            }
            state.put(DELETIONS, &row, None);
            if out.is_full() {
                return Ok(());
            }
        }
        self.forgotten = Some(watermark);
        Ok(())
    }

    /// Starts to remove what a generation has not renewed. A deleted topic may have had more partitions,
    /// whose readers are gone.
    fn begin_sweep(completed: &[u8], state: &mut State<'_>) -> Result<(), Halt> {
        let (partition, Generation { number, deleted_topics, .. }): (u32, _) =
            serde_json::from_slice(completed).map_err(|_| Halt::damaged())?;
        let mut deleted = state.get(TOPICS, b"").unwrap_or_default().as_chunks().0.to_vec();
        for topic in deleted_topics.into_iter().rev().map(u32::to_be_bytes) {
            deleted.retain(|known| *known != topic);
            deleted.insert(0, topic);
            deleted.truncate(DELETED_TOPICS_MAX);
            state.put(TOPICS, b"", Some(deleted.as_flattened()));
        }
        let timer = [&[SWEEP][..], &partition.to_be_bytes(), &number.to_be_bytes()];
        state.set_timer(AT_ONCE, &timer.concat());
        Ok(())
    }

    /// Continues that for a page. The timer ends with the last key that was checked.
    fn sweep(&mut self, timer: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        let mut rest = &timer[1..];
        let [partition, generation] = [take(&mut rest)?, take(&mut rest)?].map(u32::from_be_bytes);
        let is_stale = |it: &Entry<'_>| it.partition == partition && it.generation < generation;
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

fn next_check(now: Timestamp) -> Timestamp {
    Timestamp((now.0 / FORGET_INTERVAL_MS + 1).saturating_mul(FORGET_INTERVAL_MS))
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
    const NAME: &'static str = "table_source";
    const STORES: &'static [&'static str] = &["", ".deletions", ".topics"];

    fn apply(
        &mut self,
        Call { key, changes, .. }: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let mut rows = changes.iter().map(|(row, _)| row);
        if key.is_empty() {
            rows.try_for_each(|completed| Self::begin_sweep(completed, state))?;
        } else {
            self.update(key, rows, |_| false, state, out)?;
        }
        // A timer alone would not keep up with a backfill.
        if self.forgotten < Some(state.watermark()) {
            self.forget(state, out)?;
        }
        Ok(Progress::Done)
    }

    fn end_step(&mut self, state: &mut State<'_>) {
        self.list.store(state);
    }

    fn on_timer(&mut self, what: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        match what {
            [FORGET] => {
                self.forget(state, out)?;
                if out.is_full() {
                    state.set_timer(AT_ONCE, what);
                }
            }
            [EXPIRE, key @ ..] => self.update(key, std::iter::empty(), |_| false, state, out)?,
            [SWEEP, ..] => self.sweep(what, state, out)?,
            _ => return Err(Halt::damaged()),
        }
        Ok(())
    }
}
