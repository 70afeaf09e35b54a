//! Writes any number of records for each record.

use super::{Function, Next, Operator, Then};
use crate::buffer::Emitter;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::schemas::Schemas;
use crate::task::chain::Chain;
use crate::task::fields::{InputField, TypeCounts};
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

/// In SQL, a larger emitter returns its memory at once, because each partition has its own.
const BYTES_KEPT_MAX: usize = 16 << 10;

impl<C: Chain> Stream<C> {
    /// Writes any number of records for each record. They are emitted in order, with the timestamp and the
    /// headers of the original unless the closure sets others: see [`Emitter`].
    #[track_caller]
    pub fn flat_map<K, V, F>(self, formats: (K, V), write: F) -> Stream<Then<C, FlatMap<K, V, F>>>
    where
        K: Format,
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Emitter) + Function,
    {
        self.then(OperatorKind::FlatMap, FlatMap { formats, write, emitter: Emitter::default() })
    }

    /// Like [`Stream::flat_map`], for a closure that reads these fields. It gets counters for each, in their
    /// order, and counts the types that it finds. They stay counted if the record fails. The status of the
    /// pipeline shows them, and reports a [`Jump`](crate::Jump). It also gets the schemas for
    /// [`Topology::stream_prefixed`](crate::Topology::stream_prefixed).
    #[track_caller]
    pub fn flat_map_counting<K, V, F>(
        self,
        formats: (K, V),
        fields: Vec<InputField>,
        write: F,
    ) -> Stream<Then<C, Counting<K, V, F>>>
    where
        K: Format,
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut [TypeCounts], &Schemas, &mut Emitter)
            + Function,
    {
        let flat_map = FlatMap { formats, write, emitter: Emitter::default() };
        let stream =
            self.then(OperatorKind::FlatMap, Counting { flat_map, field_count: fields.len() });
        stream.node.plan.lock().nodes[stream.node.id.0].fields = fields;
        stream
    }

    /// Like [`Stream::flat_map_counting`], for SQL. The closure also gets the task's input record before
    /// decoding.
    #[doc(hidden)]
    #[track_caller]
    pub fn flat_map_with_origin<K, V, F>(
        self,
        formats: (K, V),
        fields: Vec<InputField>,
        write: F,
    ) -> Stream<Then<C, WithOrigin<K, V, F>>>
    where
        K: Format,
        V: Format,
        F: for<'a> FnMut(
                Record<'a, C::Key, C::Value>,
                &RawRecord<'_>,
                &mut [TypeCounts],
                &Schemas,
                &mut Emitter,
            ) + Function,
    {
        let flat_map = FlatMap { formats, write, emitter: Emitter::default() };
        let stream =
            self.then(OperatorKind::FlatMap, WithOrigin { flat_map, field_count: fields.len() });
        stream.node.plan.lock().nodes[stream.node.id.0].fields = fields;
        stream
    }
}

#[derive(Clone, Debug)]
pub struct FlatMap<K, V, F> {
    formats: (K, V),
    write: F,
    emitter: Emitter,
}

impl<K: Format, V: Format, K2: Format, V2: Format, F> Operator<K, V> for FlatMap<K2, V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Emitter) + Function,
{
    type Key = K2;
    type Value = V2;

    fn formats(&self, _: (K, V)) -> (K2, V2) {
        self.formats
    }

    #[inline]
    fn process<N: Processor<K2, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.emitter.clear();
        (self.write)(record, &mut self.emitter);
        next.process_all(self.formats, &mut self.emitter, record.raw(), cx)
    }

    fn free_buffers(&mut self) {
        self.emitter.free_if_large();
    }
}

#[derive(Clone, Debug)]
pub struct Counting<K, V, F> {
    flat_map: FlatMap<K, V, F>,
    field_count: usize,
}

impl<K: Format, V: Format, K2: Format, V2: Format, F> Operator<K, V> for Counting<K2, V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut [TypeCounts], &Schemas, &mut Emitter) + Function,
{
    type Key = K2;
    type Value = V2;

    fn formats(&self, _: (K, V)) -> (K2, V2) {
        self.flat_map.formats
    }

    #[inline]
    fn process<N: Processor<K2, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let FlatMap { formats, write, emitter } = &mut self.flat_map;
        if next.meter.fields.len() < self.field_count {
            next.meter.fields = vec![TypeCounts::default(); self.field_count];
        }
        emitter.clear();
        write(record, &mut next.meter.fields, &cx.task.schemas, emitter);
        next.process_all(*formats, emitter, record.raw(), cx)
    }

    fn free_buffers(&mut self) {
        self.flat_map.emitter.free_if_large();
    }
}

#[derive(Clone, Debug)]
pub struct WithOrigin<K, V, F> {
    flat_map: FlatMap<K, V, F>,
    field_count: usize,
}

impl<K: Format, V: Format, K2: Format, V2: Format, F> Operator<K, V> for WithOrigin<K2, V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &RawRecord<'_>, &mut [TypeCounts], &Schemas, &mut Emitter)
        + Function,
{
    type Key = K2;
    type Value = V2;

    fn formats(&self, _: (K, V)) -> (K2, V2) {
        self.flat_map.formats
    }

    #[inline]
    fn process<N: Processor<K2, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let FlatMap { formats, write, emitter } = &mut self.flat_map;
        if next.meter.fields.len() < self.field_count {
            next.meter.fields = vec![TypeCounts::default(); self.field_count];
        }
        emitter.clear();
        let room = cx.task.failures.emitter_memory_max;
        if room.is_some() {
            emitter.memory_max = room;
        }
        write(record, &cx.origin, &mut next.meter.fields, &cx.task.schemas, emitter);
        if let Some(room) = room {
            // The later steps run while this one holds its records.
            cx.task.failures.emitter_memory_max = Some(room.saturating_sub(emitter.memory_bytes()));
        }
        let done = next.process_all(*formats, emitter, record.raw(), cx);
        if room.is_some() {
            cx.task.failures.emitter_memory_max = room;
            if emitter.memory_bytes() > BYTES_KEPT_MAX {
                *emitter = Emitter::default();
            }
        } else if emitter.added_bytes() > BYTES_KEPT_MAX {
            *emitter = Emitter::default();
        }
        done
    }
}
