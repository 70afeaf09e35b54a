//! Splits a stream in two.

use super::Function;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::timers::Timer;
use crate::task::chain::{Chain, Head, Root, Running};
use crate::task::processor::{Fault, Meter, Processor, ProcessorId, TaskContext};
use crate::topology::stream::Stream;

type Branches<K, V> = (Stream<Root<K, V>>, Stream<Root<K, V>>);

impl<C: Chain> Stream<C> {
    /// Splits the stream into the records for which `predicate` is true, and the others. For more branches,
    /// branch the others again.
    #[track_caller]
    pub fn branch<F>(self, predicate: F) -> Branches<C::Key, C::Value>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>) -> bool + Function,
    {
        let accepted = Head::default();
        let others = Head::default();
        let streams = (accepted.clone(), others.clone());
        let root = Root { formats: self.chain.formats(), delay_ms: self.chain.delay_ms() };
        let node = self.split(OperatorKind::Branch, move |chain, node| {
            Box::new(move |task| {
                let branch = Branch {
                    node,
                    meter: Meter::default(),
                    predicate: predicate.clone(),
                    accepted: accepted.start(task),
                    others: others.start(task),
                };
                chain.close(branch, task)
            })
        });
        (node.stream(root.clone(), streams.0), node.stream(root, streams.1))
    }
}

/// Not an [`Operator`](super::Operator), because two chains follow it.
struct Branch<K, V, F> {
    node: ProcessorId,
    meter: Meter,
    predicate: F,
    accepted: Running<K, V>,
    others: Running<K, V>,
}

impl<K: Format, V: Format, F> Processor<K, V> for Branch<K, V, F>
where
    F: for<'a> FnMut(Record<'a, K, V>) -> bool + Send,
{
    fn process(&mut self, record: Record<'_, K, V>, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        self.meter.count(&record.raw());
        let scope = cx.task.enter(self.node);
        let next = if (self.predicate)(record) { &mut self.accepted } else { &mut self.others };
        let done = cx.task.checked(self.node, Ok(())).and_then(|()| next.process(record, cx));
        cx.task.leave(scope);
        done
    }

    fn on_timer(&mut self, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> Result<bool, Fault> {
        Ok(self.accepted.on_timer(timer, cx)? || self.others.on_timer(timer, cx)?)
    }

    fn flush(&mut self, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        self.accepted.flush(cx)?;
        self.others.flush(cx)
    }

    fn report(&mut self, meters: &mut [Meter]) {
        self.meter.drain_to(&mut meters[self.node.0]);
        self.accepted.report(meters);
        self.others.report(meters);
    }

    fn free_buffers(&mut self) {
        self.accepted.free_buffers();
        self.others.free_buffers();
    }
}
