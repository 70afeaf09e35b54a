//! Replaces the value with a part of the record, without a copy.

use super::{Function, Next, Operator, Then};
use crate::format::{Borrowed, Format};
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Makes a part of the record its value, as a view into the record. The key stays.
    #[track_caller]
    pub fn project<V, F>(self, format: V, part: F) -> Stream<Then<C, Project<V, F>>>
    where
        V: Borrowed,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>) -> V::View<'a> + Function,
    {
        self.then(OperatorKind::Project, Project { format, part })
    }
}

#[derive(Clone, Debug)]
pub struct Project<V, F> {
    format: V,
    part: F,
}

impl<K: Format, V: Format, V2: Borrowed, F> Operator<K, V> for Project<V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>) -> V2::View<'a> + Function,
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
        let value = (self.part)(record);
        next.process(record.with_value(value, V2::bytes(value)), cx)
    }
}
