//! Writes a new value for each record, or rejects the record.

use super::rejects::{Reject, Rejecting, Rejects, Tried};
use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Writes a new value for each record, in the format `value`, or rejects the record. The key stays. Call
    /// [`Tried::rejects_to`] or [`Tried::drop_rejects`] next, to say what happens to rejected records.
    pub fn try_map<V, F>(self, value: V, write: F) -> Tried<C, TryMap<V, F>>
    where
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) -> Result<(), Reject>
            + Function,
    {
        let operator =
            TryMap { format: value, write, value: Buffer::default(), rejects: Rejects::default() };
        Tried { stream: self, operator }
    }
}

#[derive(Clone, Debug)]
pub struct TryMap<V, F> {
    format: V,
    write: F,
    value: Buffer,
    rejects: Rejects,
}

impl<V, F> Rejecting for TryMap<V, F> {
    const KIND: OperatorKind = OperatorKind::TryMap;

    fn rejects(&mut self) -> &mut Rejects {
        &mut self.rejects
    }
}

impl<K: Format, V: Format, V2: Format, F> Operator<K, V> for TryMap<V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Buffer) -> Result<(), Reject> + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, (key, _): (K, V)) -> (K, V2) {
        (key, self.format)
    }

    fn init(&mut self, task: &mut Resources) {
        self.rejects.init(task);
    }

    #[inline]
    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.value.clear();
        if let Err(reject) = (self.write)(record, &mut self.value) {
            self.value.free_if_large();
            self.rejects.reject(&reject, next, cx);
            return Ok(());
        }
        let bytes = self.value.get();
        let value = self.format.view(bytes).map_err(|malformed| next.fault(malformed))?;
        let done = next.process(record.shorten().with_value(value, bytes), cx);
        self.value.free_if_large();
        done
    }
}
