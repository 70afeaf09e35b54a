//! The coordinator of one partition on this node: its state behind a lock, the parked requests, and the task
//! that applies committed records.
//!
//! ```text
//! submit ───────▶ ┌── lock ───────────────────────────┐
//!                 │ state decides, appends, in order   │ ──▶ a response at once, or parked
//! task ───────▶ └───────────────────────────────────┘
//!   woken by the partition (commit, leadership), by the shard's next deadline
//!   a follower replays what is committed, in pieces, on the blocking pool
//! ```
//!
//! This lock is taken before the partition's, and never held across an await or a file read. Appends happen
//! under it, so records are in the order of the decisions.
//!
//! A shard runs on the [agreed time](Clock::agreed), and never sees it jump. When the clock is corrected, the
//! shard is deposed and takes over again, so its sessions and locks start anew as after a failover.
//!
//! After a panic, the state may differ from the log. It is dropped, and loaded again.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;
use vltava_base::clock::Clock;
use vltava_base::supervisor::{RESTART_PAUSE_MIN, Watchdog};
use vltava_base::tasks;
use vltava_coordinator::replay;
use vltava_coordinator::replay::{ReplayError, Replayed};
use vltava_coordinator::shard::{CoordinatorShard, Sender, Token};
use vltava_coordinator::snapshot::{Snapshot, Snapshots};
use vltava_coordinator::state::{CoordinatorState, Log, Replies};
use vltava_coordinator::sweep::SweepStep;
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerId, Timestamp, TopicId, TopicName};
use vltava_protocol::record::validate::Validated;

use super::runtime::CoordinatorMetrics;
use crate::partition::admission::Writer;
use crate::partition::{AckFuture, Leadership, Partition, Waiter};

/// The delay before loading is retried after a failure.
const LOAD_RETRY_MS: i64 = 5_000;

/// How long a reader waits for the lock before it checks whether the replica is stuck.
const READ_WAIT: Duration = Duration::from_millis(10);

/// The log keeps at least this many records.
const LOG_RECORDS_MIN: i64 = 2_000;

/// Builds a shard that has applied nothing.
pub type MakeShard<S> = Arc<dyn Fn() -> S + Send + Sync>;

/// Starts the work that a shard asks for. It must not block.
pub type Worker<S> =
    Arc<dyn Fn(Arc<CoordinatorContext<S>>, <S as CoordinatorShard>::Work) + Send + Sync>;

/// The newest metadata image that a runtime has seen.
pub type SharedImage = Arc<Mutex<Arc<MetadataImage>>>;

/// Runs one shard on its partition: serializes requests, appends records and delivers responses.
pub struct CoordinatorContext<S: CoordinatorShard> {
    partition: Arc<Partition>,
    make: MakeShard<S>,
    worker: Worker<S>,
    clock: Arc<Clock>,
    image: SharedImage,
    metrics: CoordinatorMetrics,
    snapshots: Snapshots,
    /// Wakes the task when the partition has changed, or when a deadline is earlier than its current one.
    waiter: Arc<Waiter>,
    watchdog: Watchdog,
    inner: Mutex<Inner<S>>,
}

struct Inner<S: CoordinatorShard> {
    state: CoordinatorState<S>,
    /// The acks of the uncommitted appends, oldest first.
    acks: VecDeque<AckFuture>,
    parked: HashMap<Token, oneshot::Sender<S::Response>>,
    replies: Replies<S>,
    next_token: u64,
    /// How far the shard's time is ahead of the steady clock. It does not change while the shard leads.
    correction_ms: i64,
    /// Nothing expires during a restore.
    is_restoring: bool,
    /// Whether the shard has taken over during a restore. It does so again afterwards, and thus renews the
    /// entries whose periods have ended meanwhile instead of deleting them.
    was_restoring: bool,
    /// The deadline that the task sleeps until.
    due: Option<Timestamp>,
    load_failure: Option<LoadFailure>,
    /// The leader epoch and the end of the log at the last panic. The appends before it may still commit.
    unloaded_at: Option<(LeaderEpoch, Offset)>,
    is_closed: bool,
}

/// A failed attempt to load the log.
struct LoadFailure {
    /// The leader epoch of the partition at that time.
    epoch: LeaderEpoch,
    /// The steady time of the next attempt.
    retry_at: Timestamp,
    message: String,
}

/// The response to a request, now or later.
pub enum Response<S: CoordinatorShard> {
    /// The response did not have to wait for a commit or for other members.
    Ready(S::Response),
    Deferred(DeferredResponse<S>),
}

/// Resolves to the response, or to an error. Dropping it cancels the request.
pub struct DeferredResponse<S: CoordinatorShard> {
    context: Arc<CoordinatorContext<S>>,
    token: Token,
    reply: Option<oneshot::Receiver<S::Response>>,
}

/// The next step of the task.
enum Turn {
    /// Sleep until woken, or until this steady time.
    Wait(Option<Timestamp>),
    /// Replay from this offset.
    Replay(Offset),
    /// Stop the task.
    Close,
}

impl<S: CoordinatorShard> CoordinatorContext<S> {
    /// A follower that has applied nothing. The caller must spawn [`run`](Self::run).
    pub fn new(
        partition: Arc<Partition>,
        make: MakeShard<S>,
        worker: Worker<S>,
        clock: Arc<Clock>,
        image: SharedImage,
        metrics: CoordinatorMetrics,
        snapshots: Snapshots,
    ) -> Arc<Self> {
        let waiter = Waiter::new();
        partition.watch(&waiter);
        let inner = Inner {
            state: CoordinatorState::new(make()),
            acks: VecDeque::new(),
            parked: HashMap::new(),
            replies: Vec::new(),
            next_token: 0,
            correction_ms: clock.correction_ms(),
            is_restoring: false,
            was_restoring: false,
            due: None,
            load_failure: None,
            unloaded_at: None,
            is_closed: false,
        };
        Arc::new(Self {
            watchdog: partition.watchdog("run its coordinators"),
            partition,
            make,
            worker,
            clock,
            image,
            metrics,
            snapshots,
            waiter,
            inner: Mutex::new(inner),
        })
    }

    /// The partition that the shard lives on.
    pub fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// The snapshots of its committed state.
    pub fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Sends a request to the shard. When this returns, the request is decided and its records have their
    /// offsets in the log; the response may come later. Errors: `NOT_COORDINATOR`,
    /// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`.
    pub fn submit(self: &Arc<Self>, request: S::Request) -> Result<Response<S>, ErrorCode> {
        self.submit_in(None, Sender::NODE, request)
    }

    /// Like [`submit`](Self::submit), for a user. With an [epoch](Self::epoch), only if the shard has led
    /// without interruption since it had that one.
    pub fn submit_in(
        self: &Arc<Self>,
        epoch: Option<LeaderEpoch>,
        sender: Sender<'_>,
        request: S::Request,
    ) -> Result<Response<S>, ErrorCode> {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let now = self.now(inner);
        self.check(inner)?;
        if epoch.is_some_and(|epoch| inner.state.epoch() != Some(epoch)) {
            return Err(ErrorCode::NotCoordinator);
        }
        let image = Arc::clone(&self.image.lock());
        inner.next_token += 1;
        let token = Token(inner.next_token);
        let handled = self.guarded(inner, |inner| {
            inner.state.update_metadata(&image);
            let mut log = ContextLog { partition: &self.partition, acks: &mut inner.acks };
            inner.state.handle_for(sender, token, request, now, &mut log, &mut inner.replies);
            self.start_work(inner);
            self.schedule(inner);
        });
        if handled.is_none() {
            // Its records may be appended, so it fails like a parked request of a deposed shard.
            let (context, reply) = (self.clone(), Some(oneshot::channel().1));
            return Ok(Response::Deferred(DeferredResponse { context, token, reply }));
        }
        if let Some(response) = inner.deliver(Some(token)) {
            return Ok(Response::Ready(response));
        }
        let (sender, receiver) = oneshot::channel();
        inner.parked.insert(token, sender);
        Ok(Response::Deferred(DeferredResponse {
            context: self.clone(),
            token,
            reply: Some(receiver),
        }))
    }

    /// Removes the offsets of deleted topics, if the shard leads. A shard that is still loading keeps them
    /// until they expire, as in Kafka.
    pub fn on_topics_deleted(&self, topics: &BTreeMap<TopicName, TopicId>) {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let now = self.now(inner);
        if self.check(inner).is_ok() {
            self.guarded(inner, |inner| {
                let mut log = ContextLog { partition: &self.partition, acks: &mut inner.acks };
                inner.state.on_topics_deleted(topics, now, &mut log, &mut inner.replies);
                self.schedule(inner);
                inner.deliver(None);
            });
        }
    }

    /// Runs `read` on the shard, if it leads. The lock is held meanwhile, so `read` must be short. Errors:
    /// those of [`submit`](Self::submit).
    pub fn read<T>(&self, read: impl FnOnce(&S) -> T) -> Result<T, ErrorCode> {
        let inner = self.lock_unless_stuck().ok_or(ErrorCode::CoordinatorNotAvailable)?;
        self.check(&inner)?;
        Ok(read(inner.state.shard()))
    }

    /// The epoch in which the shard leads. Errors: those of [`submit`](Self::submit).
    pub fn epoch(&self) -> Result<LeaderEpoch, ErrorCode> {
        let inner = self.inner.lock();
        self.check(&inner)?;
        inner.state.epoch().ok_or(ErrorCode::NotCoordinator)
    }

    /// Why the log cannot be loaded, if requests are rejected because of that.
    pub fn failure(&self) -> Option<String> {
        Some(self.lock_unless_stuck()?.load_failure.as_ref()?.message.clone())
    }

    /// See [`CoordinatorState::keeps_failing_sweeps`].
    pub fn keeps_failing_sweeps(&self) -> bool {
        self.lock_unless_stuck().is_some_and(|inner| inner.state.keeps_failing_sweeps())
    }

    /// The lock is held during appends, so it is stuck if the replica is. Monitors must not wait for that.
    fn lock_unless_stuck(&self) -> Option<MutexGuard<'_, Inner<S>>> {
        loop {
            let inner = self.inner.try_lock_for(READ_WAIT);
            if inner.is_some() || self.partition.is_stuck() {
                return inner;
            }
        }
    }

    /// Makes the task read the clock again, and run the timers that are due.
    pub fn wake(&self) {
        self.waiter.notify();
    }

    /// Suspends or resumes the expiry of the shard's entries.
    pub(super) fn set_restoring(&self, is_restoring: bool) {
        let mut inner = self.inner.lock();
        inner.is_restoring = is_restoring;
        inner.was_restoring |= is_restoring;
        self.waiter.notify();
    }

    /// Stops the task. Parked requests get `NOT_COORDINATOR`.
    pub fn close(&self) {
        self.inner.lock().is_closed = true;
        self.waiter.notify();
    }

    /// Writes a snapshot of the committed state if enough records followed the last one. Does file I/O: call
    /// it on a thread that may block. Returns false if it has failed.
    pub fn housekeep(&self) -> bool {
        let renewed = self.snapshots.renew(&self.partition.view());
        if let Err(error) = &renewed {
            let partition = self.partition.tp();
            tracing::warn!(%partition, %error, "cannot write coordinator snapshot");
        }
        renewed.is_ok()
    }

    /// Applies committed records and runs timers, until [`CoordinatorContext::close`].
    pub async fn run(self: Arc<Self>) {
        let mut led_since = None;
        loop {
            let turn =
                self.guarded(&mut self.inner.lock(), |inner| self.turn(inner, &mut led_since));
            match turn {
                Some(Turn::Close) => return,
                Some(Turn::Replay(from)) => self.replay_committed(from).await,
                Some(Turn::Wait(None)) => self.waiter.notified().await,
                Some(Turn::Wait(Some(due))) => {
                    // Whether it timed out or was woken, the next turn handles it.
                    let pause = tokio::time::timeout(self.clock.until(due), self.waiter.notified());
                    let _ = pause.await;
                }
                // A shutdown waits for this task, so the pause after a panic does not grow.
                None => tokio::time::sleep(RESTART_PAUSE_MIN).await,
            }
        }
    }

    /// Runs `work`, which changes the state. After a panic, it returns `None`. The state is then dropped
    /// before the lock is released, so no request sees a partial change.
    fn guarded<T>(&self, inner: &mut Inner<S>, work: impl FnOnce(&mut Inner<S>) -> T) -> Option<T> {
        let result = self.watchdog.survive(|| work(inner));
        if result.is_none() {
            self.unload(inner);
        }
        result
    }

    /// Drops the state after a panic, without calling it. Parked requests get `NOT_COORDINATOR`.
    fn unload(&self, inner: &mut Inner<S>) {
        inner.state = CoordinatorState::new((self.make)());
        inner.acks.clear();
        inner.replies.clear();
        inner.parked.clear();
        let epoch = self.partition.leadership().epoch;
        inner.unloaded_at = Some((epoch, self.partition.view().log_end_offset));
        self.waiter.notify();
    }

    /// The time of the shard.
    fn now(&self, inner: &Inner<S>) -> Timestamp {
        Timestamp(self.clock.steady().0.saturating_add(inner.correction_ms))
    }

    /// Whether the clock was corrected or a restore was finished, and the shard has not taken over since.
    fn is_time_outdated(&self, inner: &Inner<S>) -> bool {
        inner.correction_ms != self.clock.correction_ms()
            || inner.was_restoring && !inner.is_restoring
    }

    fn check(&self, inner: &Inner<S>) -> Result<(), ErrorCode> {
        let leadership = self.partition.leadership();
        if inner.is_closed || !leadership.is_leader {
            return Err(ErrorCode::NotCoordinator);
        }
        if self.is_time_outdated(inner) {
            self.waiter.notify();
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        match inner.state.epoch() {
            Some(epoch) if epoch == leadership.epoch => Ok(()),
            _ if inner.load_failure.as_ref().is_some_and(|it| it.epoch == leadership.epoch) => {
                Err(ErrorCode::CoordinatorNotAvailable)
            }
            _ => Err(ErrorCode::CoordinatorLoadInProgress),
        }
    }

    fn start_work(self: &Arc<Self>, inner: &mut Inner<S>) {
        for work in inner.state.take_work() {
            (self.worker)(self.clone(), work);
        }
    }

    /// Wakes the task if the next deadline is earlier than the one it sleeps until. If a deadline has moved
    /// further away, the task wakes too early, finds nothing to do and sleeps again.
    fn schedule(&self, inner: &mut Inner<S>) {
        let next = inner.state.next_deadline();
        if let Some(next) = next
            && inner.due.is_none_or(|due| next < due)
        {
            inner.due = Some(next);
            self.waiter.notify();
        }
    }

    /// Handles everything that may have changed since the last turn.
    fn turn(self: &Arc<Self>, inner: &mut Inner<S>, led_since: &mut Option<Instant>) -> Turn {
        let mut now = self.now(inner);
        self.drain_committed(inner, now);
        if inner.is_closed {
            inner.depose();
            return Turn::Close;
        }
        let leadership = self.partition.leadership();
        if let Some(epoch) = inner.state.epoch()
            && !(leadership.is_leader && leadership.epoch == epoch)
        {
            inner.depose();
        }
        if self.is_time_outdated(inner) {
            // The leader epoch stays the same, so a deposed shard would miss appends that commit later.
            if !inner.acks.is_empty() {
                return Turn::Wait(None);
            }
            inner.depose();
            inner.correction_ms = self.clock.correction_ms();
            inner.was_restoring = inner.is_restoring;
            now = self.now(inner);
        }
        if inner.state.epoch().is_none() {
            inner.due = None;
            if let Some(turn) = self.catch_up(inner, leadership, led_since, now) {
                return turn;
            }
        } else if inner.due.is_some_and(|due| due <= now) {
            let mut log = ContextLog { partition: &self.partition, acks: &mut inner.acks };
            inner.state.doubt_clock(self.clock.is_doubted() || inner.is_restoring);
            inner.state.on_time(now, &mut log, &mut inner.replies);
        }
        inner.deliver(None);
        self.start_work(inner);
        self.sweep(inner, now);
        inner.due = inner.state.next_deadline();
        Turn::Wait(inner.due.map(|due| Timestamp(due.0.saturating_sub(inner.correction_ms))))
    }

    /// Keeps the log short.
    fn sweep(self: &Arc<Self>, inner: &mut Inner<S>, now: Timestamp) {
        let mut log = ContextLog { partition: &self.partition, acks: &mut inner.acks };
        let log_start = self.partition.view().log_start_offset;
        match inner.state.sweep(log_start, LOG_RECORDS_MIN, now, &mut log) {
            None => {}
            Some(SweepStep::ReadRows(until)) => {
                let context = self.clone();
                drop(tasks::spawn_blocking(move || context.read_rows(until)));
            }
            Some(SweepStep::MoveLogStart(offset)) => {
                if let Err(code) = self.partition.delete_records(offset) {
                    tracing::debug!(partition = %self.partition.tp(), ?code, "cannot advance the start of the coordinator's log");
                }
            }
        }
    }

    fn read_rows(&self, until: Offset) {
        let view = self.partition.view();
        let compacted =
            self.watchdog.survive(|| Snapshot::compact(&view, self.snapshots.newest(&view)));
        if let Some(Err(error)) = &compacted {
            tracing::warn!(partition = %self.partition.tp(), %error, "cannot compact the coordinator's log");
        }
        let rows = compacted.and_then(Result::ok).map(|compacted| compacted.entries);
        self.inner.lock().state.on_rows(until, rows);
        self.waiter.notify();
    }

    /// A follower's turn: replays what is committed, then takes over if this node leads the partition.
    /// Returns `None` once it leads.
    fn catch_up(
        &self,
        inner: &mut Inner<S>,
        leadership: Leadership,
        led_since: &mut Option<Instant>,
        now: Timestamp,
    ) -> Option<Turn> {
        if leadership.is_leader {
            led_since.get_or_insert_with(Instant::now);
        } else {
            *led_since = None;
        }
        if let Some(load_failure) = &inner.load_failure
            && load_failure.epoch == leadership.epoch
            && self.clock.steady() < load_failure.retry_at
        {
            return Some(Turn::Wait(Some(load_failure.retry_at)));
        }
        // Read after the leadership: if that is confirmed, this high watermark covers all records of former
        // leaders.
        let high_watermark = self.partition.view().high_watermark;
        if high_watermark > inner.state.applied() {
            return Some(Turn::Replay(inner.state.applied()));
        }
        inner.load_failure = None;
        let has_uncommitted_appends = inner
            .unloaded_at
            .is_some_and(|(epoch, end)| epoch == leadership.epoch && high_watermark < end);
        if !leadership.is_leader || !leadership.confirmed || has_uncommitted_appends {
            return Some(Turn::Wait(None));
        }
        let mut log = ContextLog { partition: &self.partition, acks: &mut inner.acks };
        inner.state.update_metadata(&self.image.lock());
        inner.state.on_elected(leadership.epoch, now, &mut log, &mut inner.replies);
        let took = led_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        self.metrics.load_duration.observe(took);
        tracing::debug!(partition = %self.partition.tp(), ?took, "coordinator loaded");
        None
    }

    /// Reports committed appends to the state. The partition completes them before it wakes the task, so none
    /// is missed.
    fn drain_committed(&self, inner: &mut Inner<S>, now: Timestamp) {
        while let Some(ack) = inner.acks.front_mut() {
            let Some(outcome) = ack.outcome() else { return };
            inner.acks.pop_front();
            if outcome.is_err() {
                inner.depose();
                return;
            }
            let mut log = ContextLog { partition: &self.partition, acks: &mut inner.acks };
            inner.state.on_committed(now, &mut log, &mut inner.replies);
            inner.deliver(None);
        }
    }

    /// Replays up to the high watermark.
    async fn replay_committed(self: &Arc<Self>, from: Offset) {
        let context = self.clone();
        let followed = tasks::spawn_blocking(move || {
            let result = context.replay(from);
            context.partition.on_load(&result);
            result
        });
        let failure = match followed.await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(panic) => {
                // A record may be partly applied.
                self.inner.lock().state = CoordinatorState::new((self.make)());
                panic.to_string()
            }
        };
        let partition = self.partition.tp();
        tracing::error!(%partition, failure, "cannot load coordinator; will retry");
        let epoch = self.partition.leadership().epoch;
        let retry_at = Timestamp(self.clock.steady().0 + LOAD_RETRY_MS);
        self.inner.lock().load_failure = Some(LoadFailure { epoch, retry_at, message: failure });
    }

    fn replay(&self, from: Offset) -> Result<(), ReplayError> {
        let view = self.partition.view();
        let mut at = from;
        if from < view.log_start_offset {
            // Tombstones since then may be gone.
            self.inner.lock().state = CoordinatorState::new((self.make)());
            at = Offset::ZERO;
        }
        if at == Offset::ZERO
            && let Some(snapshot) = self.snapshots.newest(&view)
        {
            for (key, value) in &snapshot.entries {
                let producer = ProducerId::NONE;
                let key = Some(&key[..]);
                let value = Some(&value[..]);
                self.inner.lock().state.replay(Replayed::Record { producer, key, value })?;
            }
            at = snapshot.offset;
            let mut inner = self.inner.lock();
            inner.state.advance(at);
            inner.state.expect_live(snapshot.entries.len());
        }
        replay::visit::<ReplayError>(&view, at, |offset, replayed| {
            let mut inner = self.inner.lock();
            inner.state.replay(replayed).map_err(|newer| newer.at(format!("offset {offset}")))?;
            inner.state.advance(offset.next());
            Ok(())
        })?;
        // Deleted records are not visited.
        self.inner.lock().state.advance(view.high_watermark);
        Ok(())
    }

    fn cancel(&self, token: Token) {
        let mut inner = self.inner.lock();
        if inner.parked.remove(&token).is_some() {
            self.guarded(&mut inner, |inner| inner.state.cancel(token));
        }
    }
}

impl<S: CoordinatorShard> Inner<S> {
    /// Sends all responses but the one to `own`, which it returns.
    fn deliver(&mut self, own: Option<Token>) -> Option<S::Response> {
        let mut reply = None;
        for (token, response) in self.replies.drain(..) {
            if Some(token) == own {
                reply = Some(response);
            } else if let Some(sender) = self.parked.remove(&token) {
                // The client may be gone.
                let _ = sender.send(response);
            }
        }
        reply
    }

    fn depose(&mut self) {
        self.acks.clear();
        self.state.on_lost(&mut self.replies);
        self.deliver(None);
        // Dropping the sender fails the requests that the shard did not respond to.
        self.parked.clear();
    }
}

impl<S: CoordinatorShard> Response<S> {
    /// Waits for the response.
    pub async fn wait(self) -> Result<S::Response, ErrorCode> {
        match self {
            Self::Ready(response) => Ok(response),
            Self::Deferred(deferred) => deferred.await,
        }
    }
}

impl<S: CoordinatorShard> Future for DeferredResponse<S> {
    type Output = Result<S::Response, ErrorCode>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let receiver = self.reply.as_mut().expect("it is not polled after it resolved");
        let Poll::Ready(reply) = Pin::new(receiver).poll(cx) else { return Poll::Pending };
        self.reply = None;
        Poll::Ready(reply.map_err(|_| ErrorCode::NotCoordinator))
    }
}

impl<S: CoordinatorShard> Drop for DeferredResponse<S> {
    fn drop(&mut self) {
        if self.reply.is_some() {
            self.context.cancel(self.token);
        }
    }
}

impl<S: CoordinatorShard> std::fmt::Debug for CoordinatorContext<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoordinatorContext")
            .field("partition", &self.partition)
            .finish_non_exhaustive()
    }
}

/// Appends to the partition on behalf of the state.
struct ContextLog<'a> {
    partition: &'a Partition,
    acks: &'a mut VecDeque<AckFuture>,
}

impl Log for ContextLog<'_> {
    fn append(
        &mut self,
        epoch: LeaderEpoch,
        batch: &Validated,
        now: Timestamp,
    ) -> Result<Offset, ErrorCode> {
        let admission = self.partition.admit(Writer::Coordinator(epoch))?;
        let bytes_max = admission.rules.max_message_bytes;
        if batch.batch.len() > usize::try_from(bytes_max).unwrap_or(0) {
            return Err(ErrorCode::MessageTooLarge);
        }
        let appended = self.partition.append(&admission, batch, now);
        let appended = appended.map_err(|rejected| rejected.code())?;
        self.acks.push_back(appended.ack);
        Ok(appended.base_offset + i64::from(batch.header.record_count))
    }

    fn batch_bytes_max(&self) -> usize {
        usize::try_from(self.partition.config().max_message_bytes).unwrap_or(0)
    }
}
