//! Writes a new value for each record.

use super::{Function, Next, Operator, Then};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Writes a new value for each record, in the format `value`. The key stays. If the closure writes
    /// nothing, the value is null.
    #[track_caller]
    pub fn map_values<V, F>(self, value: V, write: F) -> Stream<Then<C, MapValues<V, F>>>
    where
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        self.then(
            OperatorKind::MapValues,
            MapValues { format: value, write, value: Buffer::default() },
        )
    }
}

#[derive(Clone, Debug)]
pub struct MapValues<V, F> {
    format: V,
    write: F,
    value: Buffer,
}

impl<K: Format, V: Format, V2: Format, F> Operator<K, V> for MapValues<V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, (key, _): (K, V)) -> (K, V2) {
        (key, self.format)
    }

    #[inline]
    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.value.clear();
        (self.write)(record, &mut self.value);
        let bytes = self.value.get();
        let value = self.format.view(bytes).map_err(|malformed| next.fault(malformed))?;
        next.process(record.shorten().with_value(value, bytes), cx)
    }
}
