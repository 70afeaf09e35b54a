//! Combines the records of one step, so that fewer of them are written.

use std::collections::HashMap;
use std::hash::Hash;
use std::num::NonZeroUsize;

use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::task::chain::Chain;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::deferred::Queue;
use crate::topology::stream::Stream;

/// Decides which records [`Stream::combine`] combines, and how.
#[doc(hidden)]
pub trait Combiner: Function {
    /// Records with the same key and the same class are combined.
    type Class: Hash + Eq;

    /// The class of a record, or `None` if it must stay alone. It must not panic.
    fn class(&self, timestamp: Timestamp, value: &[u8]) -> Option<Self::Class>;

    /// Writes the value that replaces two or more values.
    fn combine<'a>(&self, values: impl Iterator<Item = &'a [u8]>, out: &mut Buffer);

    /// Whether the earliest record of a class stays alone, so that the reader also gets its timestamp.
    fn keeps_earliest(&self) -> bool {
        false
    }
}

impl<C: Chain> Stream<C> {
    /// For SQL: emits the records at the end of their step, and combines some of them. The result has the
    /// position of the first record, and the timestamp of the latest one. All records lose their headers, and
    /// none may be a null. It needs cluster version 6, because release 1.0 does not know
    /// [`EffectKind::Combined`].
    #[doc(hidden)]
    #[track_caller]
    pub fn combine<B: Combiner>(
        self,
        combiner: B,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C, B>> {
        let formats = self.chain.formats();
        self.then(
            OperatorKind::Combine,
            Combine { formats, combiner, queue: 0, value: Buffer::default() },
        )
    }
}

#[derive(Clone, Debug)]
struct Combine<K, V, C> {
    formats: (K, V),
    combiner: C,
    queue: usize,
    value: Buffer,
}

impl<K: Format, V: Format, C: Combiner> Combine<K, V, C> {
    /// The index of the first record of each key and class, and for each record that of its successor.
    fn link(&self, queue: &Queue) -> (Vec<usize>, Vec<Option<NonZeroUsize>>) {
        let mut firsts = Vec::new();
        let mut successors = vec![None; queue.count()];
        let mut lasts = HashMap::with_capacity(queue.count());
        for at in 0..queue.count() {
            let (timestamp, key, value) = queue.get(at);
            match self.combiner.class(timestamp, value).and_then(|it| lasts.insert((key, it), at)) {
                Some(last) => successors[last] = NonZeroUsize::new(at),
                None => firsts.push(at),
            }
        }
        (firsts, successors)
    }

    /// Emits one record for those with these indexes, if there are any.
    fn emit<N: Processor<K, V>>(
        &mut self,
        queue: &Queue,
        indexes: impl Iterator<Item = usize> + Clone,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let records = indexes.map(|at| queue.get(at));
        let Some((timestamp, key, value)) = records.clone().max_by_key(|it| it.0) else {
            return Ok(());
        };
        let mut raw = RawRecord { timestamp, ..cx.origin.with(Some(key), Some(value)) };
        cx.task.begin_record();
        let mut done = Ok(());
        if records.clone().nth(1).is_some() {
            self.value.clear();
            done = next.attempt(raw, cx, |_, _| {
                self.combiner.combine(records.map(|it| it.2), &mut self.value);
                Ok(())
            });
            raw.value = self.value.get();
        }
        let done = done.and_then(|()| next.process_due(next.record(self.formats, raw)?, cx));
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
        cx.task.defer(self.queue, &record.raw()).map_err(|cause| next.fault(cause))
    }

    fn flush<N: Processor<K, V>>(
        &mut self,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let queue = cx.task.deferred.take(self.queue);
        let (firsts, successors) = self.link(&queue);
        for first in firsts {
            let all = std::iter::successors(Some(first), |at| successors[*at].map(usize::from));
            let earliest = || all.clone().min_by_key(|at| queue.get(*at).0);
            let alone = self.combiner.keeps_earliest().then(earliest).flatten();
            self.emit(&queue, alone.into_iter(), next, cx)?;
            self.emit(&queue, all.filter(|at| Some(*at) != alone), next, cx)?;
        }
        Ok(())
    }

    fn free_buffers(&mut self) {
        self.value.free_if_large();
    }
}
