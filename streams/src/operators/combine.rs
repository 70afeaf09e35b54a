//! Combines the records of one step in a hash table, so that fewer of them are written.
//!
//! A record first waits in the operator's [queue](crate::task::resources::deferred), and enters the table
//! only after a later input record has begun. So a rollback truncates the queue, and needs no undo log.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::{Deref, DerefMut, Range};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator};
use crate::buffer::{Buffer, free_if_large};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::task::chain::Chain;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

/// The number of records in the queue at which they move to the table.
const QUEUED_MAX: usize = 32;

/// Decides which records [`Stream::combine`] combines, and how. Only [`Combiner::write`] may panic.
#[doc(hidden)]
pub trait Combiner: Function {
    /// Appends the class of a record. Records with the same key and the same class are combined. Returns
    /// false if the record must stay as it is.
    fn class(&self, timestamp: Timestamp, value: &[u8], class: &mut Vec<u8>) -> bool;

    /// Adds a value to the state of its class, which starts empty. Returns false, and changes nothing, if
    /// that state is full. The class then continues with another state. A state must have room for two
    /// values, or for one with [`Apart::None`].
    fn add(&self, value: &[u8], state: &mut Partial<'_>) -> bool;

    /// Writes the value that replaces those in a state. If it writes nothing, no record is emitted.
    fn write(&mut self, class: &[u8], state: &[u8], out: &mut Buffer);

    /// The record of each class that is emitted as it is.
    fn apart(&self) -> Apart {
        Apart::Only
    }
}

/// The record of a class that a [`Combiner`] does not add to the state. It is emitted before the others.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Apart {
    /// All records are added.
    None,
    /// A record stays as it is if its class has no other.
    Only,
    /// The first record of a class stays as it is. In a query, it does not wait for the end of the step, so
    /// the next stage can begin.
    First,
    /// The record with the earliest timestamp stays as it is.
    Earliest,
}

/// The bytes of the state of a class.
#[doc(hidden)]
#[derive(Debug)]
pub struct Partial<'a> {
    all: &'a mut Vec<u8>,
    own: &'a mut Range<usize>,
    /// The number of bytes at the start that are hidden from the combiner.
    hidden: usize,
}

impl Partial<'_> {
    /// Replaces some of its bytes.
    #[inline]
    pub fn replace(&mut self, old: Range<usize>, new: &[u8]) {
        if old.len() == new.len() {
            return self[old].copy_from_slice(new);
        }
        if self.own.end != self.all.len() {
            let start = self.all.len();
            self.all.extend_from_within(self.own.clone());
            *self.own = start..self.all.len();
        }
        let start = self.own.start + self.hidden;
        self.all.splice(start + old.start..start + old.end, new.iter().copied());
        self.own.end = self.all.len();
    }

    /// Appends bytes.
    #[inline]
    pub fn push(&mut self, bytes: &[u8]) {
        if self.own.end == self.all.len() {
            self.all.extend_from_slice(bytes);
            self.own.end = self.all.len();
        } else {
            self.replace(self.len()..self.len(), bytes);
        }
    }

    /// The state after its first bytes.
    pub(crate) fn after(&mut self, bytes: usize) -> Partial<'_> {
        Partial { all: self.all, own: self.own, hidden: self.hidden + bytes }
    }
}

impl Deref for Partial<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.all[self.own.start + self.hidden..self.own.end]
    }
}

impl DerefMut for Partial<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.all[self.own.start + self.hidden..self.own.end]
    }
}

impl<C: Chain> Stream<C> {
    /// For SQL: emits the records at the end of their step, and combines some of them. The result has the
    /// position of the first record, and the timestamp of the latest one. All records lose their headers, and
    /// a null key or value becomes an empty one. It needs cluster version 6, because release 1.0 does not
    /// know [`EffectKind::Combined`].
    #[doc(hidden)]
    #[track_caller]
    pub fn combine<B: Combiner>(
        self,
        combiner: B,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C, B>> {
        let formats = self.chain.formats();
        let table = Table::default();
        let value = Buffer::default();
        self.then(OperatorKind::Combine, Combine { formats, combiner, queue: 0, table, value })
    }
}

/// The classes of a step.
#[derive(Clone, Default, Debug)]
struct Table {
    /// In the order of their first records, so that the outputs do not depend on the hashes.
    classes: Vec<Class>,
    /// The number of classes whose first records were emitted before the end of the step.
    emitted: usize,
    /// The hashes and the indexes of the classes that further records can join.
    open: HashTable<(u32, u32)>,
    /// Users choose the keys, so they must not be able to predict the hashes.
    hasher: RandomState,
    bytes: Vec<u8>,
    scratch: Vec<u8>,
}

/// Some records with equal keys and classes. The ranges are in [`Table::bytes`].
#[derive(Clone, Debug)]
struct Class {
    /// The key, and then the class.
    name: Range<usize>,
    key_bytes: usize,
    /// The value that stays as it is. [`Class::apart_time`] is its timestamp, if there is one.
    apart: Range<usize>,
    apart_time: Option<Timestamp>,
    /// The state of the other records, and the latest of their timestamps.
    state: Range<usize>,
    latest: Option<Timestamp>,
}

impl Table {
    /// The memory that it needs, without unused capacity.
    fn size(&self) -> usize {
        self.bytes.len() + self.classes.len() * (size_of::<Class>() + size_of::<(u32, u32)>())
    }

    #[inline]
    fn add(&mut self, combiner: &impl Combiner, (time, key, value): (Timestamp, &[u8], &[u8])) {
        let Self { classes, open, hasher, bytes, scratch, .. } = self;
        scratch.clear();
        scratch.extend_from_slice(key);
        if !combiner.class(time, value, scratch) {
            return classes.push(Class::new(key, key.len(), bytes).with_apart(time, value, bytes));
        }
        let mut hash = hasher.build_hasher();
        hash.write(scratch);
        let hash = hash.finish() as u32;
        let is_equal = |&(own, at): &(u32, u32)| {
            let class = &classes[at as usize];
            own == hash && class.key_bytes == key.len() && bytes[class.name.clone()] == scratch[..]
        };
        let new = (hash, classes.len() as u32);
        let mut class = match open.entry(spread(hash), is_equal, |it| spread(it.0)) {
            Entry::Occupied(mut entry) => {
                let class = &mut classes[entry.get().1 as usize];
                if class.join(combiner, (time, value), bytes, scratch) {
                    return;
                }
                *entry.get_mut() = new;
                let end = bytes.len();
                Class { apart_time: None, state: end..end, latest: None, ..class.clone() }
            }
            Entry::Vacant(entry) => {
                entry.insert(new);
                Class::new(scratch, key.len(), bytes)
            }
        };
        if combiner.apart() != Apart::None || !class.add(combiner, time, value, bytes) {
            class = class.with_apart(time, value, bytes);
        }
        classes.push(class);
    }
}

/// The table uses the lowest bits of a hash for the position, and the highest ones for its tags.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

/// Appends bytes, and returns where they are.
fn append(new: &[u8], bytes: &mut Vec<u8>) -> Range<usize> {
    bytes.extend_from_slice(new);
    bytes.len() - new.len()..bytes.len()
}

impl Class {
    fn new(name: &[u8], key_bytes: usize, bytes: &mut Vec<u8>) -> Self {
        let name = append(name, bytes);
        let state = name.end..name.end;
        Self { name, key_bytes, apart: 0..0, apart_time: None, state, latest: None }
    }

    fn with_apart(self, time: Timestamp, value: &[u8], bytes: &mut Vec<u8>) -> Self {
        Self { apart: append(value, bytes), apart_time: Some(time), ..self }
    }

    /// Adds a record to the state. Returns false if that is full.
    #[inline]
    fn add(
        &mut self,
        combiner: &impl Combiner,
        time: Timestamp,
        value: &[u8],
        bytes: &mut Vec<u8>,
    ) -> bool {
        let has_room =
            combiner.add(value, &mut Partial { all: bytes, own: &mut self.state, hidden: 0 });
        self.latest = self.latest.max(has_room.then_some(time));
        has_room
    }

    /// Takes a further record of the class. Returns false if the state is full.
    #[inline]
    fn join(
        &mut self,
        combiner: &impl Combiner,
        (time, value): (Timestamp, &[u8]),
        bytes: &mut Vec<u8>,
        scratch: &mut Vec<u8>,
    ) -> bool {
        let apart = combiner.apart();
        let is_displaced =
            |own: &Timestamp| apart == Apart::Only || apart == Apart::Earliest && time < *own;
        if let Some(own) = self.apart_time.filter(is_displaced) {
            scratch.clear();
            scratch.extend_from_slice(&bytes[self.apart.clone()]);
            if !self.add(combiner, own, scratch, bytes) {
                return false;
            }
            self.apart_time = None;
            if apart == Apart::Earliest {
                *self = self.clone().with_apart(time, value, bytes);
                return true;
            }
        }
        self.add(combiner, time, value, bytes)
    }
}

#[derive(Clone, Debug)]
struct Combine<K, V, C> {
    formats: (K, V),
    combiner: C,
    queue: usize,
    table: Table,
    value: Buffer,
}

impl<K: Format, V: Format, C: Combiner> Combine<K, V, C> {
    /// Moves the records of the queue to the table. None of them may be rolled back any more.
    fn drain(&mut self, task: &mut Resources) {
        let before = self.table.size();
        task.deferred.drain(self.queue, |record| self.table.add(&self.combiner, record));
        task.deferred.resize(before, self.table.size());
    }

    /// Emits the record of a class that stays as it is, if there is one.
    fn emit_apart<N: Processor<K, V>>(
        formats: (K, V),
        (class, bytes): (&mut Class, &[u8]),
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let Some(timestamp) = class.apart_time.take() else { return Ok(()) };
        let key = &bytes[class.name.clone()][..class.key_bytes];
        let value = &bytes[class.apart.clone()];
        let raw = RawRecord { timestamp, ..cx.origin.with(Some(key), Some(value)) };
        cx.task.begin_record();
        let done = next.record(formats, raw).and_then(|it| next.process_due(it, cx));
        cx.settle(done)
    }

    /// Emits the record for the state of a class, if it has one.
    fn emit_state<N: Processor<K, V>>(
        &mut self,
        (class, bytes): (&Class, &[u8]),
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let (key, name) = bytes[class.name.clone()].split_at(class.key_bytes);
        let Some(timestamp) = class.latest else { return Ok(()) };
        let raw = RawRecord { timestamp, ..cx.origin.with(Some(key), None) };
        cx.task.begin_record();
        self.value.clear();
        let done = next.attempt(raw, cx, |_, _| {
            self.combiner.write(name, &bytes[class.state.clone()], &mut self.value);
            Ok(())
        });
        let done = done.and_then(|()| match self.value.get() {
            None => Ok(()),
            value => next.process_due(next.record(self.formats, RawRecord { value, ..raw })?, cx),
        });
        cx.settle(done)
    }
}

impl<K: Format, V: Format, C: Combiner> Operator<K, V> for Combine<K, V, C> {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.queue = task.deferred.open();
    }

    #[inline]
    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        cx.task.trace.note(EffectKind::Combined);
        if cx.task.settled(self.queue) >= QUEUED_MAX {
            self.drain(cx.task);
        }
        let raw = record.raw();
        let raw = RawRecord { key: Some(raw.key.unwrap_or_default()), ..raw };
        cx.task.defer(self.queue, &raw).map_err(|cause| next.fault(cause))
    }

    fn flush<N: Processor<K, V>>(
        &mut self,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        if cx.task.deferred.keeps_states && self.combiner.apart() != Apart::First {
            return Ok(());
        }
        self.drain(cx.task);
        if cx.task.deferred.keeps_states {
            let Table { classes, emitted, bytes, .. } = &mut self.table;
            let start = std::mem::replace(emitted, classes.len());
            let mut new = classes[start..].iter_mut();
            return new.try_for_each(|it| Self::emit_apart(self.formats, (it, bytes), next, cx));
        }
        cx.task.deferred.take(self.queue);
        let mut table = std::mem::take(&mut self.table);
        cx.task.deferred.resize(table.size(), 0);
        for class in &mut table.classes {
            Self::emit_apart(self.formats, (class, &table.bytes), next, cx)?;
            self.emit_state((class, &table.bytes), next, cx)?;
        }
        Ok(())
    }

    fn free_buffers(&mut self) {
        self.value.free_if_large();
        free_if_large(&mut self.table.scratch);
    }
}
