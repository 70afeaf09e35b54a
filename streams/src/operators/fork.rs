//! Passes each record to several streams.

use std::sync::Arc;

use parking_lot::Mutex;

use super::merge::Pass;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::timers::Timer;
use crate::task::chain::{Chain, Head, Root, Running};
use crate::task::processor::{Fault, Meter, Processor, TaskContext};
use crate::topology::stream::{BoxedStream, Stream};

impl<K: Format, V: Format> BoxedStream<K, V> {
    /// For SQL: each call of the result starts a stream with all records of this one. A record that fails in
    /// one of these streams is rolled back in all of them.
    #[doc(hidden)]
    #[track_caller]
    pub fn fork(self) -> impl Fn() -> Self {
        let root: Root<K, V> = self.chain.clone();
        let Stream { chain, node, head } = self.then(OperatorKind::Fork, Pass);
        let heads = Arc::new(Mutex::new(Vec::<Head<K, V>>::new()));
        let all = heads.clone();
        head.end(Box::new(move |task| {
            let chains = all.lock().iter().map(|head| head.start(task)).collect();
            chain.close(Fork(chains), task)
        }));
        node.end();
        move || {
            let head = Head::default();
            heads.lock().push(head.clone());
            node.stream(root.clone(), head)
        }
    }
}

struct Fork<K, V>(Vec<Running<K, V>>);

impl<K: Format, V: Format> Processor<K, V> for Fork<K, V> {
    fn process(&mut self, record: Record<'_, K, V>, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        self.0.iter_mut().try_for_each(|chain| chain.process(record, cx))
    }

    fn on_timer(&mut self, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> Result<bool, Fault> {
        self.0.iter_mut().try_fold(false, |has_run, it| Ok(has_run || it.on_timer(timer, cx)?))
    }

    fn flush(&mut self, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        self.0.iter_mut().try_for_each(|chain| chain.flush(cx))
    }

    fn report(&mut self, meters: &mut [Meter]) {
        self.0.iter_mut().for_each(|chain| chain.report(meters));
    }

    fn free_buffers(&mut self) {
        for chain in &mut self.0 {
            chain.free_buffers();
        }
    }
}
