//! Keeps some of the records.

use super::{Function, Next, Operator, Then};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Keeps the records for which `predicate` is true. Records with a null value are filtered like any
    /// others.
    #[track_caller]
    pub fn filter<F>(self, predicate: F) -> Stream<Then<C, Filter<F>>>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>) -> bool + Function,
    {
        self.then(OperatorKind::Filter, Filter(predicate))
    }
}

#[derive(Clone, Debug)]
pub struct Filter<F>(F);

impl<K: Format, V: Format, F> Operator<K, V> for Filter<F>
where
    F: for<'a> FnMut(Record<'a, K, V>) -> bool + Function,
{
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    #[inline]
    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        if (self.0)(record) { next.process(record, cx) } else { Ok(()) }
    }
}
