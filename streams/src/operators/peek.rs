//! Operators that only observe records.

use super::merge::Pass;
use super::{Function, Next, Operator, Then};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Calls `look` with each record and emits the record unchanged. After a restart, `look` may see a record
    /// again.
    #[track_caller]
    pub fn peek<F>(self, look: F) -> Stream<Then<C, Peek<F>>>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>) + Function,
    {
        self.then(OperatorKind::Peek, Peek(look))
    }

    /// Emits each record unchanged, and reports it if equal keys can be in different partitions: see
    /// [`NodeStatus::scattered`](crate::NodeStatus::scattered). Operators with state by key do that
    /// themselves, but not after one that writes new keys. Put this before it if the new keys rely on the
    /// partitions of the old ones. All such checks whose records meet are compared with each other.
    #[track_caller]
    pub fn check_keys(self) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C>> {
        self.then(OperatorKind::CheckKeys, Pass)
    }
}

#[derive(Clone, Debug)]
pub struct Peek<F>(F);

impl<K: Format, V: Format, F> Operator<K, V> for Peek<F>
where
    F: for<'a> FnMut(Record<'a, K, V>) + Function,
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
        (self.0)(record);
        next.process(record, cx)
    }
}
