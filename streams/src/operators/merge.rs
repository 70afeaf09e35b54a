//! Merges two streams.

use super::{Next, Operator};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::{Chain, Root};
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// The records of both streams, in the order in which they arrive. In a topology with stores, their
    /// topics must have the same number of partitions, and older records come first.
    ///
    /// # Panics
    /// If the streams are of different topologies.
    #[track_caller]
    pub fn merge<D>(self, other: Stream<D>) -> Stream<Root<C::Key, C::Value>>
    where
        D: Chain<Key = C::Key, Value = C::Value>,
    {
        self.unite(OperatorKind::Merge, other, (Pass, Pass))
    }
}

/// Emits each record unchanged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass;

impl<K: Format, V: Format> Operator<K, V> for Pass {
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
        next.process(record, cx)
    }
}
