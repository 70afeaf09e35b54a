//! Windows of a fixed number of records.

use super::windowed::{Held, WindowStore, Windowed};
use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;
use crate::windows::{RecordWindows, Window};

impl<C: Chain> Windowed<C, RecordWindows> {
    /// Keeps one value per key until the window is full. `update` is as in [`Stream::aggregate`].
    #[track_caller]
    pub fn aggregate<V, F>(
        self,
        store: &str,
        value: V,
        update: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, V, F>>
    where
        V: Format,
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        let kept = self.store(store, value);
        let late = self.late();
        let shape = self.windows.count.to_string();
        let operator = RecordAggregate { windows: self.windows, kept, update };
        self.stream.then(OperatorKind::Records, operator).keeps_windows(store, &shape, late)
    }
}

#[derive(Clone, Debug)]
struct RecordAggregate<K, V, F> {
    windows: RecordWindows,
    kept: WindowStore<K, V>,
    update: F,
}

/// The current window has two rows, with these numbers in place of a start time.
const VALUE: i64 = 0;
/// The time of the oldest record, and the number of records.
const COUNT: i64 = 1;

impl<K: Format, V: Format, V2: Format, F> Operator<K, V> for RecordAggregate<K, V2, F>
where
    F: for<'a> FnMut(Option<V2::View<'a>>, Record<'a, K, V>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, _: (K, V)) -> (K, V2) {
        self.kept.formats()
    }

    fn init(&mut self, task: &mut Resources) {
        self.kept.init(task);
    }

    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.kept.select(record.raw().key, next)?;
        let at = record.timestamp().0;
        let rows = &mut cx.task.state;
        let known = self.kept.get(rows, COUNT);
        let oldest = known.as_ref().map_or(at, |known| known.at.min(at));
        let count =
            known.and_then(|known| known.value?[..].try_into().ok()).map_or(0, i64::from_be_bytes);
        let before = self.kept.get(rows, VALUE);
        let held = self.kept.fold(before.as_ref(), record, &mut self.update, next)?;
        let is_full = count + 1 >= self.windows.count;
        let number = Held { at: oldest, value: Some((count + 1).to_be_bytes()[..].into()) };
        self.kept.put(rows, VALUE, (!is_full).then_some(&held));
        self.kept.put(rows, COUNT, (!is_full).then_some(&number));
        if is_full || self.kept.emits_updates {
            self.kept.pass_on(Window::of(oldest, held.at), &held, next, cx)?;
        }
        Ok(())
    }

    fn free_buffers(&mut self) {
        self.kept.free_buffers();
    }
}
