//! A join as two operators, one for each stream. [`Stream::unite`](crate::Stream) merges their outputs. Their
//! state is in rows that both can read.

use super::{Function, Next, Operator};
use crate::format::Format;
use crate::record::{RawRecord, Record};
use crate::state::timers::Timer;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;

/// The side of a record.
pub(super) const LEFT: u8 = 0;
pub(super) const RIGHT: u8 = 1;

/// What a join does with the records of both streams.
pub(super) trait Join: Function {
    type Key: Format;
    type Left: Format;
    type Right: Format;
    /// The format of the emitted values.
    type Value: Format;

    fn value(&self) -> Self::Value;

    /// See [`Operator::delay_ms`].
    fn delay_ms(&self) -> i64 {
        0
    }

    fn init(&mut self, task: &mut Resources);

    fn process<N: Processor<Self::Key, Self::Value>>(
        &mut self,
        side: u8,
        raw: RawRecord<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault>;

    /// See [`Operator::on_timer`].
    fn on_timer<N: Processor<Self::Key, Self::Value>>(
        &mut self,
        _: Timer<'_>,
        _: &mut Next<'_, N>,
        _: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        Ok(false)
    }

    /// See [`Operator::free_buffers`].
    fn free_buffers(&mut self);
}

#[derive(Clone, Debug)]
pub(super) struct Left<J>(pub(super) J);
#[derive(Clone, Debug)]
pub(super) struct Right<J>(pub(super) J);

macro_rules! side {
    ($side:ident, $number:expr) => {
        impl<J: Join> Operator<J::Key, J::$side> for $side<J> {
            type Key = J::Key;
            type Value = J::Value;

            fn formats(&self, (key, _): (J::Key, J::$side)) -> (J::Key, J::Value) {
                (key, self.0.value())
            }

            fn delay_ms(&self) -> i64 {
                self.0.delay_ms()
            }

            fn init(&mut self, task: &mut Resources) {
                self.0.init(task);
            }

            fn process<N: Processor<J::Key, J::Value>>(
                &mut self,
                record: Record<'_, J::Key, J::$side>,
                next: &mut Next<'_, N>,
                cx: &mut TaskContext<'_>,
            ) -> Result<(), Fault> {
                self.0.process($number, record.raw(), next, cx)
            }

            fn on_timer<N: Processor<J::Key, J::Value>>(
                &mut self,
                timer: Timer<'_>,
                next: &mut Next<'_, N>,
                cx: &mut TaskContext<'_>,
            ) -> Result<bool, Fault> {
                self.0.on_timer(timer, next, cx)
            }

            fn free_buffers(&mut self) {
                self.0.free_buffers();
            }
        }
    };
}

side!(Left, LEFT);
side!(Right, RIGHT);
