//! Writes records to a topic: the end of a stream.

use std::collections::BTreeSet;

use vltava_protocol::ids::REPARTITION_PREFIX;

use super::{Function, Next, Operator};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::repartition::read_watermark;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::{End, Stream};

impl<C: Chain> Stream<C> {
    /// Writes each record to `topic`, with its timestamp and headers, to the partition of its key. The topic
    /// is created if it does not exist.
    #[track_caller]
    pub fn to(self, topic: &str) -> End {
        self.end(OperatorKind::To, Some(topic), To::new(topic))
    }

    /// Writes each record to the topic that `name` writes for it. Topics are created if they do not exist. A
    /// record fails if the name is not valid or collides with that of another topic, or if its task has
    /// already written to 100 other such topics: names are often made from untrusted input.
    #[track_caller]
    pub fn to_each<F>(self, mut name: F) -> End
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut String) + Function,
    {
        self.route(NAMES_MAX, None, move |record, topic| {
            name(record, topic);
            record.raw()
        })
    }

    /// Like [`Stream::to_each`], but each task writes to at most `most` such topics. Records for further
    /// topics go to the topic `rest`.
    #[track_caller]
    pub fn to_each_of<F>(self, most: usize, rest: &str, mut name: F) -> End
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut String) + Function,
    {
        self.to_each_as(most, rest, move |record, topic| {
            name(record, topic);
            record.raw()
        })
    }

    /// Like [`Stream::to_each_of`], but writes the record that `name` returns. So the name can travel in a
    /// part of the key or the value that is not written.
    #[track_caller]
    pub fn to_each_as<F>(self, most: usize, rest: &str, name: F) -> End
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut String) -> RawRecord<'a> + Function,
    {
        self.route(most, Some(rest), name)
    }

    #[track_caller]
    fn route<F>(self, most: usize, rest: Option<&str>, name: F) -> End
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut String) -> RawRecord<'a> + Function,
    {
        let topic = String::new();
        let names = BTreeSet::new();
        self.end(
            OperatorKind::ToEach,
            rest,
            ToEach { name, topic, most, names, rest: rest.map(To::new) },
        )
    }
}

/// Writes each record to one topic.
#[derive(Clone, Debug)]
pub(super) struct To {
    topic: String,
    /// Only this pipeline reads the topic.
    is_own: bool,
    output: Option<OutputId>,
}

impl To {
    pub(super) fn new(topic: &str) -> Self {
        let is_own = topic.starts_with(REPARTITION_PREFIX);
        Self { topic: topic.to_owned(), is_own, output: None }
    }
}

impl<K: Format, V: Format> Operator<K, V> for To {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.output = Some(task.outputs.open(&self.topic));
    }

    #[inline]
    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let output = self.output.expect("`init` has opened it");
        if self.is_own && read_watermark(&record.raw()).is_some() {
            // This record carries only a watermark, and each task writes its own.
            return Ok(());
        }
        cx.task.write(output, &record.raw()).map_err(|cause| next.fault(cause))
    }
}

/// The most topics to which one [`Stream::to_each`] writes per task by default.
const NAMES_MAX: usize = 100;

#[derive(Clone, Debug)]
struct ToEach<F> {
    name: F,
    topic: String,
    most: usize,
    /// The topics written to so far.
    names: BTreeSet<String>,
    rest: Option<To>,
}

impl<K: Format, V: Format, F> Operator<K, V> for ToEach<F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut String) -> RawRecord<'a> + Function,
{
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        if let Some(rest) = &mut self.rest {
            Operator::<K, V>::init(rest, task);
        }
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.topic.clear();
        let named = (self.name)(record.shorten(), &mut self.topic);
        if !self.names.contains(&self.topic) {
            // A record there could pass for a watermark.
            if self.topic.starts_with(REPARTITION_PREFIX) {
                return Err(next.fault(FaultCause::TopicName));
            }
            if self.names.len() >= self.most {
                let rest = self.rest.as_mut().ok_or_else(|| next.fault(FaultCause::TopicCount))?;
                let output = rest.output.expect("`init` has opened it");
                return cx.task.write(output, &named).map_err(|cause| next.fault(cause));
            }
            self.names.insert(self.topic.clone());
        }
        let output = cx.task.outputs.topic(&self.topic).map_err(|cause| next.fault(cause))?;
        cx.task.write(output, &named).map_err(|cause| next.fault(cause))
    }
}
