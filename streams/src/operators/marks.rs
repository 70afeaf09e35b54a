//! Remembers keys in several stores, for the `DISTINCT` aggregates of SQL.
//!
//! Release 1.0 has a `flat_map` and a `process` for each of these stores. This operator keeps their shapes,
//! rows and timers, and the numbers in the names of all later operators.

use vltava_protocol::ids::Timestamp;

use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::{Format, Raw, raw};
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::schema::with_version;
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::BoxedStream;

/// Sets bits of a key in the store with an index, until an optional expiry. Returns its former bits, or
/// `None` if the record has exceeded a limit. The record then fails, so the caller should return.
type Insert<'a> = dyn FnMut(usize, &[u8], u8, Option<Timestamp>) -> Option<u8> + 'a;

impl BoxedStream<Raw, Raw> {
    /// For SQL: `run` can insert keys into these stores, each of which has a name and a version. If it writes
    /// a value, that replaces the value of the record. Without stores, no operator is added.
    #[doc(hidden)]
    #[track_caller]
    pub fn mark<F>(self, stores: &[(String, String)], run: F) -> Self
    where
        F: FnMut(&RawRecord<'_>, &mut Insert<'_>, &mut Buffer) + Function,
    {
        let Some((first, _)) = stores.first() else { return self };
        let prefixes = stores.iter().map(|(name, _)| store_prefix(name)).collect();
        let (delay_ms, value) = (self.chain.delay_ms(), Buffer::default());
        let stream =
            self.then("process", Marks { run, delay_ms, prefixes, stores: Vec::new(), value });
        for (name, version) in stores {
            stream.node.keep(name, Some(with_version(&raw().shape(), version)));
        }
        stream.node.plan.lock().skipped_numbers += 2 * stores.len() - 1;
        stream.named(first).boxed()
    }
}

#[derive(Clone)]
struct Marks<F> {
    run: F,
    delay_ms: i64,
    prefixes: Vec<Vec<u8>>,
    stores: Vec<StoreId>,
    value: Buffer,
}

impl<F> Operator<Raw, Raw> for Marks<F>
where
    F: FnMut(&RawRecord<'_>, &mut Insert<'_>, &mut Buffer) + Function,
{
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.stores = self.prefixes.iter().map(|prefix| task.state.open(prefix)).collect();
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        record: Record<'_, Raw, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let mut fault = None;
        let mut insert = |store: usize, key: &[u8], bits: u8, expiry: Option<Timestamp>| {
            if let Err(exceeded) = cx.task.checked(next.node, Ok(())) {
                fault = Some(exceeded);
                return None;
            }
            let (state, store) = (&mut cx.task.state, self.stores[store]);
            let row = state.row_mut(store, key);
            let known = row.get().and_then(<[u8]>::first).copied().unwrap_or(0);
            if known & bits == bits {
                return Some(known);
            }
            row.set(Some(&[known | bits]));
            if let (Some(expiry), 0) = (expiry, known) {
                state.set_timer(Timestamp(expiry.0.saturating_add(self.delay_ms)), store, key);
            }
            Some(known)
        };
        self.value.clear();
        (self.run)(&record.raw(), &mut insert, &mut self.value);
        fault.map_or(Ok(()), Err)?;
        let value = self.value.get().or(record.raw().value);
        next.process(record.shorten().with_value::<Raw>(value, value), cx)
    }

    fn on_timer<N: Processor<Raw, Raw>>(
        &mut self,
        timer: Timer<'_>,
        _: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let own = self.stores.iter().find_map(|&store| Some((store, timer.of(store)?)));
        let Some((store, key)) = own else { return Ok(false) };
        cx.task.state.put(store, key, None);
        Ok(true)
    }
}
