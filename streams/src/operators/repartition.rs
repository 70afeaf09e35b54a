//! Brings records with equal keys into one partition.

use super::to::To;
use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::repartition::name_of;
use crate::task::chain::{Chain, Root};
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::topology::read_topic;
use crate::topology::stream::Stream;

impl<C: Chain> Stream<C> {
    /// Writes a new key for each record, and brings records with equal keys into one partition, so that they
    /// can be counted or joined. See [`Stream::repartition`].
    #[track_caller]
    pub fn group_by<K, F>(self, name: &str, key: K, write: F) -> Stream<Root<K, C::Value>>
    where
        K: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        self.then(OperatorKind::GroupBy, GroupBy { format: key, write, key: Buffer::default() })
            .repartition(name)
    }

    /// Brings records with equal keys into one partition, through an internal topic. `name` is part of the
    /// topic's name and must not change. The topic has as many partitions as the source.
    #[track_caller]
    pub fn repartition(self, name: &str) -> Stream<Root<C::Key, C::Value>> {
        let plan = self.node.plan.clone();
        let topic = name_of(&plan.lock().name, name);
        let root = Root { formats: self.chain.formats(), delay_ms: self.chain.delay_ms() };
        self.node.keep(name, None);
        self.end(OperatorKind::Repartition, Some(&topic), To::new(&topic));
        read_topic(&plan, &topic, root).named(name)
    }
}

#[derive(Clone, Debug)]
struct GroupBy<K, F> {
    format: K,
    write: F,
    key: Buffer,
}

impl<K: Format, V: Format, K2: Format, F> Operator<K, V> for GroupBy<K2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Buffer) + Function,
{
    type Key = K2;
    type Value = V;

    fn formats(&self, (_, value): (K, V)) -> (K2, V) {
        (self.format, value)
    }

    fn process<N: Processor<K2, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.key.clear();
        (self.write)(record, &mut self.key);
        let bytes = self.key.get();
        let key = self.format.view(bytes).map_err(|malformed| next.fault(malformed))?;
        next.process(record.shorten().with_key(key, bytes), cx)
    }
}
