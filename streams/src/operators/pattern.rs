//! Finds patterns in the records of each key. [`crate::pattern`] describes patterns; this file handles the
//! records, the time and the matches.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use vltava_protocol::ids::Timestamp;

use super::disorder::Disorder;
use super::in_order::Waiting;
use super::{Function, Next, Operator, Then};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::pattern::partial::{self, Head, KeyPrefix};
use crate::pattern::{Compiled, Found, Pattern, step};
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::Stream;

mod search;

use search::{Half, Outcome, Search, TOO_MANY, Writers, Written};

/// The most bytes kept per record.
const KEPT_BYTES_MAX: usize = 64 << 10;

impl<C: Chain> Stream<C> {
    /// Finds a pattern in the records of each key, in the order in which they arrive. After
    /// [`group_by`](Stream::group_by), where they arrive from several tasks, they are [sorted by
    /// timestamp](Stream::in_order) first. `pattern` gets the function that makes a [step](crate::step), so
    /// the steps know the formats. For each match, `write` writes a value in the format `value`. It is
    /// emitted with the key of the records, the time at which the match was complete, and a
    /// [window](Record::window) from its first record to its last. If `write` writes nothing, nothing is
    /// emitted.
    ///
    /// A record that is written after a newer one of its key was matched is too late to be sorted. It is
    /// matched as it arrives, and counted as [out of order](crate::NodeStatus::out_of_order). After
    /// [`timed`](Stream::timed), records wait for its `disorder`, and matches do not depend on when they
    /// arrive.
    ///
    /// After a match, the next one starts after it: see [`Pattern::after_match`]. `store` names the store,
    /// as in [`Stream::aggregate`]. If the program's pattern has changed, partial matches of the old one are
    /// dropped and counted as rejects.
    ///
    /// If a closure calls [`fail_record`](crate::fail_record), the cause may be a record that a partial match
    /// has taken long ago. So nothing is rolled back, or that one would fail all later records of its key.
    /// Instead, the result of the condition counts, and the record is also a dead letter; or the match is
    /// one, without a value, and is not emitted.
    ///
    /// ```
    /// use std::time::Duration;
    /// use vltava_streams::{Topology, int64, utf8};
    ///
    /// // A small payment, then three large ones on the same card.
    /// let alarms = Topology::new("alarms");
    /// alarms
    ///     .stream("payments", (utf8(), int64()))
    ///     .pattern(
    ///         "fraud",
    ///         |step| {
    ///             let burst = step("burst").when(|payment| {
    ///                 let probe = payment.seen.last("probe");
    ///                 probe.is_some_and(|probe| payment.value > 100 * probe.value)
    ///             });
    ///             let probe = step("probe").when(|payment| payment.value < 500);
    ///             probe.followed_by(burst.times(3)).within(Duration::from_mins(10))
    ///         },
    ///         int64(),
    ///         |found, out| out.int64(found.all("burst").map(|payment| payment.value).sum()),
    ///     )
    ///     .to("alarms");
    /// # alarms.build()?;
    /// # Ok::<(), vltava_streams::BuildError>(())
    /// ```
    #[track_caller]
    #[expect(clippy::type_complexity, reason = "a stream behind one more operator")]
    pub fn pattern<V, F>(
        self,
        store: &str,
        pattern: impl FnOnce(fn(&str) -> Pattern<C::Key, C::Value>) -> Pattern<C::Key, C::Value>,
        value: V,
        write: F,
    ) -> Stream<Then<C, FindPattern<C::Key, C::Value, V, F>>>
    where
        V: Format,
        F: for<'a> FnMut(Found<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        let pattern = pattern(step);
        let text = pattern.explain();
        let (compiled, error) = match pattern.compile() {
            Ok(compiled) => (compiled, None),
            Err(error) => (Compiled::nothing(), Some(error)),
        };
        let operator = FindPattern {
            formats: self.chain.formats(),
            value,
            pattern: Arc::new(compiled),
            write,
            half: None,
            timed_out: None,
            delay_ms: self.chain.delay_ms(),
            waiting: Waiting::new(self.chain.delay_ms()),
            disorder: Disorder::default(),
            store: store.to_owned(),
            store_id: StoreId::UNOPENED,
        };
        let stream = self.then(OperatorKind::Pattern, operator).keeping(store);
        stream.node.find(text, error);
        stream
    }
}

impl<C: Chain, V, F> Stream<Then<C, FindPattern<C::Key, C::Value, V, F>>>
where
    V: Format,
    F: for<'a> FnMut(Found<'a, C::Key, C::Value>, &mut Buffer) + Function,
{
    /// Sets whether each value ends with the microseconds that its timestamp lacks, as a big-endian `u16`.
    /// Then they order the records of one millisecond.
    #[doc(hidden)]
    pub fn sorted_by_micros(mut self, has_micros: bool) -> Self {
        self.chain.operator.waiting.has_micros = has_micros;
        self
    }

    /// Writes a record to `topic` for each match that was started but not completed in time, or that was
    /// dropped because there were too many: the key, what `write` writes, and headers with the reason.
    /// Without this, they are only counted as rejects.
    #[track_caller]
    pub fn timed_out_to<H>(mut self, topic: &str, write: H) -> Self
    where
        H: for<'a> Fn(Found<'a, C::Key, C::Value>, &mut Buffer) + Send + Sync + 'static,
    {
        self.node.leaf(OperatorKind::TimedOut, Some(topic));
        self.chain.operator.half = Some((topic.to_owned(), Arc::new(write)));
        self
    }
}

pub struct FindPattern<K: Format, V: Format, V2, F> {
    formats: (K, V),
    value: V2,
    pattern: Arc<Compiled<K, V>>,
    write: F,
    /// Where to write matches that were not completed in time, and the closure that writes them.
    half: Option<(String, Arc<Half<K, V>>)>,
    timed_out: Option<OutputId>,
    delay_ms: i64,
    waiting: Waiting,
    disorder: Disorder,
    store: String,
    store_id: StoreId,
}

impl<K: Format, V: Format, V2: Clone, F: Clone> Clone for FindPattern<K, V, V2, F> {
    fn clone(&self) -> Self {
        Self {
            formats: self.formats,
            value: self.value.clone(),
            pattern: self.pattern.clone(),
            write: self.write.clone(),
            half: self.half.clone(),
            timed_out: self.timed_out,
            delay_ms: self.delay_ms,
            waiting: self.waiting.clone(),
            disorder: self.disorder.clone(),
            store: self.store.clone(),
            store_id: self.store_id,
        }
    }
}

impl<K: Format, V: Format, V2, F> fmt::Debug for FindPattern<K, V, V2, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FindPattern").field("store", &self.store).finish_non_exhaustive()
    }
}

impl<K: Format, V: Format, V2: Format, F> FindPattern<K, V, V2, F>
where
    F: for<'a> FnMut(Found<'a, K, V>, &mut Buffer) + Function,
{
    /// The state of a key. State of another pattern is removed.
    fn open<N>(
        &self,
        key: &[u8],
        next: &mut Next<'_, N>,
        task: &mut Resources,
    ) -> (KeyPrefix, Head) {
        let key_prefix = partial::key_prefix(self.store_id, key);
        let head = Head::read(&task.state, &key_prefix, self.pattern.fingerprint);
        let head = head.unwrap_or_else(|timer| {
            next.meter.rejects += 1;
            partial::clear(&mut task.state, &key_prefix);
            self.drop_timer(task, timer, key);
            Head::EMPTY
        });
        (key_prefix, head)
    }

    fn drop_timer(&self, task: &mut Resources, due: Option<i64>, key: &[u8]) {
        if let Some(due) = due {
            task.state.drop_timer(self.due(due), self.store_id, key);
        }
    }

    /// When a timer for `at` fires, in the task's time.
    fn due(&self, at: i64) -> Timestamp {
        Timestamp(at.saturating_add(self.delay_ms))
    }

    /// Stores the partial matches of a key. Each key has one timer, for the first match that ends. If that
    /// match is gone earlier, its timer stays, and looks for others when it fires. While nodes are left to
    /// remove, it is due at once.
    fn close(
        &self,
        key_prefix: &KeyPrefix,
        key: &[u8],
        search: Search<'_, K, V>,
        task: &mut Resources,
    ) {
        let (before, mut head) = search.close(&mut task.state);
        let ends = head.partials.iter().filter_map(|partial| self.pattern.ends(partial));
        let now = task.time.now.0.saturating_sub(self.delay_ms);
        let ends = ends.chain((!head.releases.is_empty()).then_some(now)).min();
        if head.timer.is_none_or(|timer| ends.is_none_or(|ends| ends < timer)) {
            self.drop_timer(task, head.timer, key);
            head.timer = ends;
            if let Some(ends) = ends {
                task.state.set_timer(self.due(ends), self.store_id, key);
            }
        }
        if head != before {
            head.write(&mut task.state, key_prefix, self.pattern.fingerprint);
        }
    }

    /// Matches a record.
    fn meet<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
        is_due: bool,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let key = raw.key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        self.disorder.observe(&raw, next.meter);
        let (key_prefix, head) = self.open(key, next, cx.task);
        let pattern = self.pattern.clone();
        let mut search =
            Search::new(&pattern, self.formats.1, K::shorten(record.key), &key_prefix, head);
        let mut writers = writers(&mut self.write, self.half.as_ref());
        search.expire(&cx.task.state, raw.timestamp.0, &mut writers);
        search.meet(&cx.task.state, record, &mut writers).map_err(|cause| next.fault(cause))?;
        if let Some(reason) = search.failure.take() {
            cx.task.fail_part(&raw, next.node, reason)?;
        }
        let outcomes = std::mem::take(&mut search.outcomes);
        self.close(&key_prefix, key, search, cx.task);
        self.pass_on(key, outcomes, next, cx, is_due)
    }

    /// Emits the matches, and writes those that were not completed in time to their topic.
    fn pass_on<N: Processor<K, V2>>(
        &self,
        key: &[u8],
        outcomes: Vec<Outcome>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
        is_due: bool,
    ) -> Result<(), Fault> {
        let mut headers = Vec::new();
        for outcome in outcomes {
            let Outcome { at, written: Written { window, value, failure }, reason } = outcome;
            let raw = RawRecord { timestamp: Timestamp(at), ..cx.origin };
            let raw = raw.with(Some(key), value.as_deref());
            if is_due {
                cx.task.savepoint();
            }
            if let Some(failure) = failure {
                let raw = RawRecord { value: None, headers: window.write(&mut headers), ..raw };
                cx.task.fail_part(&raw, next.node, failure)?;
                continue;
            }
            if let Some(reason) = reason {
                next.meter.rejects += 1;
                next.meter.dropped += u64::from(reason == TOO_MANY);
                if let Some(output) = self.timed_out {
                    cx.task.write_untraced_letter(
                        output,
                        &raw,
                        (next.node, OperatorKind::TimedOut),
                        reason,
                    );
                }
                continue;
            }
            if value.is_none() && self.value.view(None).is_err() {
                continue;
            }
            let raw = RawRecord { headers: window.write(&mut headers), ..raw };
            let record = next.record((self.formats.0, self.value), raw);
            if !is_due {
                next.process(record?, cx)?;
                continue;
            }
            let done = record.and_then(|record| next.process_due(record, cx));
            cx.settle(done)?;
        }
        Ok(())
    }
}

fn writers<'w, K: Format, V: Format, F>(
    found: &'w mut F,
    half: Option<&'w (String, Arc<Half<K, V>>)>,
) -> Writers<'w, K, V>
where
    F: for<'a> FnMut(Found<'a, K, V>, &mut Buffer),
{
    Writers { found, half: half.map(|(_, half)| half.as_ref()) }
}

impl<K: Format, V: Format, V2: Format, F> Operator<K, V> for FindPattern<K, V, V2, F>
where
    F: for<'a> FnMut(Found<'a, K, V>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, (key, _): (K, V)) -> (K, V2) {
        (key, self.value)
    }

    fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.store));
        self.waiting.beside(&self.store, task);
        self.timed_out = self.half.as_ref().map(|(topic, _)| task.outputs.open(topic));
    }

    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        if raw.key.is_some() && self.waiting.hold(&raw, cx.task) {
            return Ok(());
        }
        self.meet(record, next, cx, false)
    }

    fn on_timer<N: Processor<K, V2>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        if let Some(batch) = self.waiting.take(timer, cx.task) {
            let Some(raw) = cx.origin.in_batch(&batch) else { return Ok(true) };
            let record = next.record(self.formats, raw)?;
            let mut cx = TaskContext { origin: raw, task: cx.task };
            next.attempt(raw, &mut cx, |next, cx| self.meet(record, next, cx, true))?;
            return Ok(true);
        }
        let Some(key) = timer.of(self.store_id) else { return Ok(false) };
        let now = cx.task.time.now.0.saturating_sub(self.delay_ms);
        let (key_prefix, mut head) = self.open(key, next, cx.task);
        // A timer that has fired is no longer in the store.
        head.timer = head.timer.filter(|timer| *timer > now);
        let view = self.formats.0.view(Some(key)).map_err(|malformed| next.fault(malformed))?;
        let pattern = self.pattern.clone();
        let mut search = Search::new(&pattern, self.formats.1, view, &key_prefix, head);
        let mut panic = None;
        let is_rejected = cx.task.is_rejected;
        let mut nothing = |_: Found<'_, K, V>, _: &mut Buffer| {};
        loop {
            let mut writers = writers(&mut self.write, self.half.as_ref());
            if is_rejected {
                writers = Writers { found: &mut nothing, half: None };
            }
            let expire = || search.expire(&cx.task.state, now, &mut writers);
            // Expired matches leave the search before a closure is called, so a panic cannot repeat forever.
            match catch_unwind(AssertUnwindSafe(expire)) {
                Ok(()) => break,
                Err(caught) => panic = Some(caught),
            }
        }
        let outcomes = std::mem::take(&mut search.outcomes);
        self.close(&key_prefix, key, search, cx.task);
        let done = self.pass_on(key, outcomes, next, cx, true);
        if is_rejected {
            cx.task.savepoint();
            return next.attempt(cx.origin.with(Some(key), None), cx, |_, _| Ok(())).map(|()| true);
        }
        if let Some(panic) = panic {
            cx.task.savepoint();
            cx.task.failures.emitted = Some((key.to_vec(), None));
            resume_unwind(panic);
        }
        done?;
        Ok(true)
    }
}
