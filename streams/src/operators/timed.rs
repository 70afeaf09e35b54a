//! Takes the time of each record from its content, and rejects the records that come too late.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;

use super::rejects::{Reject, Rejecting, Rejects, Tried};
use super::{Function, Next, Operator};
use crate::format::Format;
use crate::format::json::Json;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::clocks::ClockId;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::Stream;
use crate::windows::millis;

const LATE: &str = "too late: its time is further behind its partition than the allowed disorder";
const FINISHED: &str = "too late: `vltava pipeline finish` has declared its time to be complete";

impl<C: Chain> Stream<C> {
    /// Gives each record the timestamp that `time` reads from it, and makes all later operators run in that
    /// *event time*. Call [`Tried::rejects_to`] or [`Tried::drop_rejects`] next, to say what happens to
    /// records without a valid time. `name` names the operator and its state, and must not change.
    ///
    /// A record is *late* if its time is more than `disorder` before that of an earlier record in its
    /// partition. It is rejected here. All other records are in time for their windows, also after
    /// [`group_by`](Stream::group_by), so windows need no grace period: they close when every partition is
    /// `disorder` past their end. The wall clock has no part in this, and the same records give the same
    /// windows live and years later.
    ///
    /// So a partition without new records keeps all windows open. [`Tried::idle_after`] limits that wait, and
    /// [`Pipeline::finish`](crate::Pipeline::finish) ends it at the end of a backfill.
    ///
    /// It must come before `merge`, `group_by` and all operators with state. Streams that are merged or
    /// joined with this one must be timed too; tables need not be.
    ///
    /// ```
    /// use std::time::Duration;
    /// use vltava_streams::{Topology, json, tumbling, utf8};
    ///
    /// let app = Topology::new("payments");
    /// app.stream("payments", (utf8(), json()))
    ///     .timed("booked", Duration::from_mins(5), |payment| payment.value.time("booked_at"))
    ///     .rejects_to("payments.rejected")
    ///     .window(tumbling(Duration::from_hours(1)))
    ///     .count("per-hour")
    ///     .to("payments-per-hour");
    /// app.build()?;
    /// # Ok::<(), vltava_streams::BuildError>(())
    /// ```
    pub fn timed<F>(self, name: &str, disorder: Duration, time: F) -> Tried<C, EventTime<F>>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>) -> Result<Timestamp, Reject> + Function,
    {
        let operator = EventTime {
            time,
            name: name.to_owned(),
            disorder_ms: millis(disorder),
            ahead_ms_max: i64::MAX,
            idle_after: None,
            late_topic: None,
            clock: ClockId::default(),
            late: None,
            rejects: Rejects::default(),
        };
        Tried { stream: self, operator }
    }
}

/// The options of [`Stream::timed`].
impl<C: Chain, F> Tried<C, EventTime<F>> {
    /// Writes late records to `topic`, instead of treating them like the other rejected ones.
    pub fn late_to(mut self, topic: &str) -> Self {
        self.operator.late_topic = Some(topic.to_owned());
        self
    }

    /// Stops waiting for a partition that has had no record for this long, by the wall clock. If all are
    /// idle, event time advances at the speed of the wall clock.
    ///
    /// The results then depend on when records arrive: a record whose window has closed meanwhile is late at
    /// that window. See [`Windowed::late_to`](crate::Windowed::late_to).
    pub fn idle_after(mut self, silence: Duration) -> Self {
        self.operator.idle_after = Some(silence);
        self
    }

    /// Rejects a record whose time is more than this after its timestamp in the log. Without a limit, one
    /// record with a wrong year makes all later records of its partition late.
    pub fn ahead_at_most(mut self, ahead: Duration) -> Self {
        self.operator.ahead_ms_max = millis(ahead);
        self
    }
}

impl Json<'_> {
    /// The time in a field of an object, for [`Stream::timed`]: a text as in RFC 3339, such as
    /// `"2013-01-01T05:00:00-05:00"`, or a whole number of milliseconds since 1970. A text without an offset
    /// is rejected, because it names no instant.
    pub fn time(self, field: &str) -> Result<Timestamp, Reject> {
        let Some(value) = self.get(field).filter(|value| !value.is_null()) else {
            return Err(Reject::new(format!("{field} is missing")));
        };
        let millis = match value.as_str() {
            Some(text) => text.parse().ok().map(jiff::Timestamp::as_millisecond),
            None => value.as_i64(),
        };
        millis.map(Timestamp).ok_or_else(|| {
            Reject::new(format!(
                "{field} is not a time: expected a text such as 2013-01-01T10:00:00Z, with an offset, or \
                 milliseconds since 1970"
            ))
        })
    }
}

#[derive(Clone, Debug)]
pub struct EventTime<F> {
    time: F,
    name: String,
    disorder_ms: i64,
    ahead_ms_max: i64,
    idle_after: Option<Duration>,
    late_topic: Option<String>,
    clock: ClockId,
    late: Option<OutputId>,
    rejects: Rejects,
}

impl<F> Rejecting for EventTime<F> {
    const KIND: OperatorKind = OperatorKind::Timed;

    fn rejects(&mut self) -> &mut Rejects {
        &mut self.rejects
    }

    fn declare<C: Chain>(&self, stream: Stream<C>) -> Stream<C> {
        let stream = stream.named(&self.name);
        // The clock needs a changelog, but it is no store with rows by key.
        stream.node.keep(&self.name, None);
        if let Some(topic) = self.late_topic.as_deref().or(self.rejects.topic()) {
            stream.node.leaf(OperatorKind::Late, Some(topic));
        }
        stream
    }
}

impl<F> EventTime<F> {
    /// Checks the time of a record with this timestamp in the log.
    fn check(&self, time: Timestamp, written: Timestamp) -> Result<Timestamp, Reject> {
        if time.0 < 0 {
            return Err(Reject::new("its time is before 1970, which a timestamp cannot be"));
        }
        if time.0.saturating_sub(written.0) > self.ahead_ms_max {
            return Err(Reject::new("its time is too far ahead of its timestamp"));
        }
        Ok(time)
    }
}

impl<K: Format, V: Format, F> Operator<K, V> for EventTime<F>
where
    F: for<'a> FnMut(Record<'a, K, V>) -> Result<Timestamp, Reject> + Function,
{
    type Key = K;
    type Value = V;

    fn formats(&self, input: (K, V)) -> (K, V) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        self.clock = task.time.clocks.add(&self.name, self.disorder_ms, self.idle_after);
        self.rejects.init(task);
        self.late = self.late_topic.as_deref().map(|topic| task.outputs.open(topic));
    }

    #[inline]
    fn process<N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        match (self.time)(record).and_then(|it| self.check(it, record.timestamp())) {
            Ok(time) if time >= cx.task.time.clocks.time(self.clock) => {
                cx.task.observe(self.clock, time);
                return next.process(record.with_timestamp(time), cx);
            }
            Ok(time) => {
                next.meter.late += 1;
                cx.task.trace.note(EffectKind::Late);
                let reason = if cx.task.time.clocks.is_finished(time) { FINISHED } else { LATE };
                self.rejects.write((self.late, OperatorKind::Late), reason, next, cx);
            }
            Err(reject) => self.rejects.reject(&reject, next, cx),
        }
        Ok(())
    }
}
