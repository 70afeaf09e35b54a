//! Writes a new key and a new value for each record.

use super::{Function, Next, Operator, Then};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Writes a new key and a new value for each record. If the closure does not write one of them, it is
    /// null.
    #[track_caller]
    pub fn map<K, V, F>(self, formats: (K, V), write: F) -> Stream<Then<C, Map<K, V, F>>>
    where
        K: Format,
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer, &mut Buffer) + Function,
    {
        let (key, value) = (Buffer::default(), Buffer::default());
        self.then(OperatorKind::Map, Map { formats, write, key, value })
    }
}

#[derive(Clone, Debug)]
pub struct Map<K, V, F> {
    formats: (K, V),
    write: F,
    key: Buffer,
    value: Buffer,
}

impl<K: Format, V: Format, K2: Format, V2: Format, F> Operator<K, V> for Map<K2, V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Buffer, &mut Buffer) + Function,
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
        self.key.clear();
        self.value.clear();
        (self.write)(record, &mut self.key, &mut self.value);
        let raw = record.raw().with(self.key.get(), self.value.get());
        next.process(next.record(self.formats, raw)?, cx)
    }
}
