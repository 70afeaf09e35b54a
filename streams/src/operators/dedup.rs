//! Drops duplicates.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator, Then};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::changelog::{number_in, store_prefix};
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;
use crate::windows::millis;

impl<C: Chain> Stream<C> {
    /// Drops a record if one with the same id came less than `time` before it, by the timestamps of the
    /// records that its task reads. `id` writes the id; if it writes nothing, the record is kept.
    ///
    /// A record that is so late that its id would already have expired is kept. `store` names the store, as
    /// in [`Stream::aggregate`].
    #[track_caller]
    pub fn dedup<F>(self, store: &str, time: Duration, id: F) -> Stream<Then<C, Dedup<F>>>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        let operator = Dedup {
            id,
            time_ms: millis(time).saturating_add(self.chain.delay_ms()),
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
            written: Buffer::default(),
        };
        self.then(OperatorKind::Dedup, operator).keeping(store)
    }
}

#[derive(Clone, Debug)]
pub struct Dedup<F> {
    id: F,
    /// How long an id is kept, in the task's time.
    time_ms: i64,
    store: String,
    store_id: StoreId,
    written: Buffer,
}

impl<F> Dedup<F> {
    fn forgets(&self, at: i64) -> Timestamp {
        Timestamp(at.saturating_add(self.time_ms))
    }

    /// Records the id. Returns whether it was new.
    fn is_new(&self, task: &mut Resources, id: &[u8], at: i64) -> bool {
        let rows = &mut task.state;
        let now = task.time.now;
        let row = rows.row_mut(self.store_id, id);
        if row.get().is_some_and(|known| self.forgets(number_in(known)) > now) {
            return false;
        }
        if self.forgets(at) > now {
            row.set(Some(&at.to_be_bytes()));
            rows.set_timer(self.forgets(at), self.store_id, id);
        }
        true
    }
}

impl<K: Format, V: Format, F> Operator<K, V> for Dedup<F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.written.clear();
        (self.id)(record.shorten(), &mut self.written);
        match self.written.get() {
            Some(id) if !self.is_new(cx.task, id, record.timestamp().0) => Ok(()),
            _ => next.process(record, cx),
        }
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        _: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(id) = timer.of(self.store_id) else { return Ok(false) };
        let row = cx.task.state.row_mut(self.store_id, id);
        // The id may have been stored again since.
        if self.forgets(row.get().map_or(0, number_in)) <= cx.task.time.now {
            row.set(None);
        }
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.written.free_if_large();
    }
}
