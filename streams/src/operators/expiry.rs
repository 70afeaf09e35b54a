//! Keys that end when no record has arrived for some time.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;

use super::{Next, Operator};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::{number_in, times_prefix};
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;
use crate::windows::millis;

/// A store's name, and how long it keeps a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Store {
    pub(super) name: String,
    lives_ms: Option<i64>,
    pub(super) ignores_nulls: bool,
}

impl Store {
    /// For SQL: if the closure of [`Stream::aggregate`] writes nothing, the value stays, and is not emitted.
    #[doc(hidden)]
    #[must_use]
    pub fn ignoring_nulls(self) -> Self {
        Self { ignores_nulls: true, ..self }
    }
}

/// A store whose keys expire when no record has arrived for `time`. Nothing is emitted for them.
pub fn expiring(name: &str, time: Duration) -> Store {
    Store { lives_ms: Some(millis(time)), ..name.into() }
}

impl From<&str> for Store {
    fn from(name: &str) -> Self {
        Self { name: name.to_owned(), lives_ms: None, ignores_nulls: false }
    }
}

impl From<&String> for Store {
    fn from(name: &String) -> Self {
        name.as_str().into()
    }
}

impl<C: Chain> Stream<C> {
    /// Deletes the rows of a table that have not changed for `time`: emits all records, and a null for each
    /// key that has had no record for that long. So it limits the state of what follows, such as
    /// [`into_table`](Stream::into_table), [`join_table`](Stream::join_table),
    /// [`join_foreign`](Stream::join_foreign) or [`changes`](Stream::changes), and their results are deleted
    /// too. `store` names the store, as in [`Stream::aggregate`].
    ///
    /// # Panics
    /// If the format of the values has no null, unlike [`raw`](crate::raw) and [`nullable`](crate::nullable).
    #[track_caller]
    pub fn expire_after(
        self,
        store: &str,
        time: Duration,
    ) -> Stream<impl Chain<Key = C::Key, Value = C::Value> + use<C>> {
        let formats = self.chain.formats();
        assert!(formats.1.view(None).is_ok(), "a deletion is a null: use a `nullable` format");
        let expiry = Expiry::new(expiring(store, time));
        self.then(OperatorKind::ExpireAfter, ExpireAfter { formats, expiry }).keeping(store)
    }
}

/// The time of each key's last record, if the keys of a store expire.
///
/// ```text
/// row    key: prefix of the times | key      value: time i64
/// ```
#[derive(Clone, Debug)]
pub(super) struct Expiry {
    pub(super) store: Store,
    store_id: StoreId,
}

impl Expiry {
    pub(super) fn new(store: Store) -> Self {
        Self { store, store_id: StoreId::UNOPENED }
    }

    pub(super) fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&times_prefix(&self.store.name));
    }

    /// Notes a record of a key.
    pub(super) fn touch(&self, task: &mut Resources, key: &[u8], timestamp: Timestamp) {
        let Some(lives) = self.store.lives_ms else { return };
        // A record can arrive long after its own timestamp: from a window, or late.
        let at = task.time.now_or(timestamp).max(timestamp).0;
        let row = task.state.row_mut(self.store_id, key);
        let known = row.get().map(number_in);
        let last = known.map_or(at, |known| known.max(at));
        row.set(Some(&last.to_be_bytes()));
        // If the old time has expired, its timer is gone.
        if known.is_none_or(|known| known.saturating_add(lives) <= task.time.now.0) {
            task.state.set_timer(Timestamp(last.saturating_add(lives)), self.store_id, key);
        }
    }

    /// The key of a timer, if that is one of these.
    pub(super) fn key_of<'a>(&self, timer: Timer<'a>) -> Option<&'a [u8]> {
        self.store.lives_ms.and(timer.of(self.store_id))
    }

    /// Runs the timer of a key. Returns whether the key has expired now.
    pub(super) fn on_timer(&self, task: &mut Resources, key: &[u8]) -> bool {
        let row = task.state.row_mut(self.store_id, key);
        let Some((last, lives)) = row.get().zip(self.store.lives_ms) else { return false };
        let due = Timestamp(number_in(last).saturating_add(lives));
        if due > task.time.now {
            // A newer record has arrived.
            task.state.set_timer(due, self.store_id, key);
            return false;
        }
        row.set(None);
        true
    }
}

#[derive(Clone, Debug)]
struct ExpireAfter<K, V> {
    formats: (K, V),
    expiry: Expiry,
}

impl<K: Format, V: Format> Operator<K, V> for ExpireAfter<K, V> {
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.expiry.init(task);
    }

    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        if raw.value.is_some() {
            self.expiry.touch(cx.task, key, raw.timestamp);
        } else {
            cx.task.state.take(self.expiry.store_id, key);
        }
        next.process(record, cx)
    }

    fn on_timer<N: Processor<K, V>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let Some(key) = self.expiry.key_of(timer) else { return Ok(false) };
        if self.expiry.on_timer(cx.task, key) {
            cx.task.savepoint();
            let raw = RawRecord { timestamp: timer.due, ..cx.origin }.with(Some(key), None);
            next.process_due(next.record(self.formats, raw)?, cx)?;
        }
        Ok(true)
    }
}
