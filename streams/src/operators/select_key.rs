//! Replaces the key with a part of the record, without a copy.

use super::{Function, Next, Operator, Then};
use crate::format::{Borrowed, Format};
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Makes a part of the record its key, as a view into the record. The value stays.
    #[track_caller]
    pub fn select_key<K, F>(self, format: K, part: F) -> Stream<Then<C, SelectKey<K, F>>>
    where
        K: Borrowed,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>) -> K::View<'a> + Function,
    {
        self.then(OperatorKind::SelectKey, SelectKey { format, part })
    }
}

#[derive(Clone, Debug)]
pub struct SelectKey<K, F> {
    format: K,
    part: F,
}

impl<K: Format, V: Format, K2: Borrowed, F> Operator<K, V> for SelectKey<K2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>) -> K2::View<'a> + Function,
{
    type Key = K2;
    type Value = V;

    fn formats(&self, (_, value): (K, V)) -> (K2, V) {
        (self.format, value)
    }

    #[inline]
    fn process<N: Processor<K2, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let key = (self.part)(record);
        next.process(record.with_key(key, K2::bytes(key)), cx)
    }
}
