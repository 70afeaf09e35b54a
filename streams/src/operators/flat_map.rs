//! Writes any number of records for each record.

use super::{Function, Next, Operator, Then};
use crate::buffer::Emitter;
use crate::format::Format;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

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
        self.then("flat_map", FlatMap { formats, write, emitter: Emitter::default() })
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
}
