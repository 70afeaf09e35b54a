//! A shard and its position in the log: how much of the partition it has applied, and whether it leads.
//!
//! ```text
//!             replay             elected              handle, on_time, on_committed
//! following ──────────▶ following ──────────▶ leading ──────────▶ leading
//!     ▲                                          │ leadership lost, or an append of unknown outcome
//!     └──────────────────────────────────────────┘
//! ```
//!
//! It has no clock, lock or task: the broker drives it under one mutex, the simulator in its own loop.
//!
//! **Invariant:** `applied` is the offset after the last record in the shard's committed state. On a
//! follower, the next record to replay is at `applied`. On a leader, everything from there on is its own
//! uncommitted appends, which become committed state one by one. So losing the leadership leaves exactly the
//! state of a follower at `applied`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp, TopicId, TopicName};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::validate::Validated;

use crate::replay::Replayed;
use crate::shard::{CoordinatorShard, Effect, EffectOf, Sender, Token};
use crate::sweep::{Next, Row, Sweep, SweepStep};
use crate::timeline_map::Seq;

/// A sweep begins when the log has this many times its live records.
const LOG_PER_LIVE: i64 = 4;
/// After this many failed sweeps in a row, the failure counts as lasting.
const FAILED_SWEEPS_MAX: u32 = 3;

/// The log that a leading shard appends to. Records are in the order of the calls.
pub trait Log {
    /// Appends a batch if this node still leads in `epoch`. Returns the offset after it. The commits are
    /// reported to [`CoordinatorState::on_committed`], in the order of the appends.
    fn append(
        &mut self,
        epoch: LeaderEpoch,
        batch: &Validated,
        now: Timestamp,
    ) -> Result<Offset, ErrorCode>;

    /// The size above which a batch is rejected with `MESSAGE_TOO_LARGE`.
    fn batch_bytes_max(&self) -> usize {
        usize::MAX
    }
}

/// Responses to send, each with the token of its request.
pub type Replies<S> = Vec<(Token, <S as CoordinatorShard>::Response)>;

/// Drives a [`CoordinatorShard`]: replays records as a follower, and executes its effects as a leader.
pub struct CoordinatorState<S: CoordinatorShard> {
    shard: S,
    applied: Offset,
    leading: Option<Leading>,
    effects: Vec<EffectOf<S>>,
    work: Vec<S::Work>,
    builder: BatchBuilder,
    /// The number of live records, as far as known.
    live_records: i64,
}

/// The state that only a leader has.
struct Leading {
    epoch: LeaderEpoch,
    /// The uncommitted appends, oldest first, each with the offset after it. Those of a sweep have no number.
    appends: VecDeque<(Option<Seq>, Offset)>,
    sweep: Option<Sweep>,
    /// The next sweep begins when everything before this offset is applied.
    sweep_at: Offset,
    /// The sweeps that have failed since the last complete one.
    failed_sweeps: u32,
}

impl<S: CoordinatorShard> CoordinatorState<S> {
    /// A follower that has applied nothing.
    pub fn new(shard: S) -> Self {
        let builder = BatchBuilder::new(Codec::None, None);
        Self {
            shard,
            applied: Offset::ZERO,
            leading: None,
            effects: Vec::new(),
            work: Vec::new(),
            builder,
            live_records: 0,
        }
    }

    pub fn shard(&self) -> &S {
        &self.shard
    }

    /// The offset after the last record in the committed state.
    pub fn applied(&self) -> Offset {
        self.applied
    }

    /// The leader epoch; `None` on a follower.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        self.leading.as_ref().map(|leading| leading.epoch)
    }

    /// When [`CoordinatorState::on_time`] is due next; always `None` on a follower.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.leading.as_ref().and_then(|_| self.shard.next_deadline())
    }

    /// Applies the next committed record.
    pub fn replay(&mut self, replayed: Replayed<'_>) -> Result<(), Newer> {
        debug_assert!(self.leading.is_none(), "a leader's own records are applied as it commits");
        self.shard.replay(replayed)
    }

    /// Moves `applied` to `offset`: everything before it was replayed, or is no longer in the log.
    pub fn advance(&mut self, offset: Offset) {
        assert!(self.leading.is_none() && offset >= self.applied, "{offset} < {}", self.applied);
        self.applied = offset;
    }

    /// Passes the node's metadata to the shard. Call it before [`CoordinatorState::on_elected`].
    pub fn update_metadata(&mut self, metadata: &Arc<MetadataImage>) {
        self.shard.update_metadata(metadata);
    }

    /// Starts leading in `epoch`. Everything committed must have been replayed.
    pub fn on_elected(
        &mut self,
        epoch: LeaderEpoch,
        now: Timestamp,
        log: &mut dyn Log,
        replies: &mut Replies<S>,
    ) {
        assert!(self.leading.is_none(), "elected twice");
        let appends = VecDeque::new();
        let sweep_at = Offset::ZERO;
        self.leading = Some(Leading { epoch, appends, sweep: None, sweep_at, failed_sweeps: 0 });
        self.shard.on_elected(now, &mut self.effects);
        self.execute(now, log, replies);
    }

    /// Stops leading: the leadership is lost, or the outcome of an append will never be known here.
    pub fn on_lost(&mut self, replies: &mut Replies<S>) {
        if self.leading.take().is_some() {
            self.work.clear();
            self.shard.on_lost(&mut self.effects);
            for effect in self.effects.drain(..) {
                // A follower appends nothing.
                if let Effect::Reply { token, response } = effect {
                    replies.push((token, response));
                }
            }
        }
    }

    /// Handles a request of the node itself. Only for leaders.
    pub fn handle(
        &mut self,
        token: Token,
        request: S::Request,
        now: Timestamp,
        log: &mut dyn Log,
        replies: &mut Replies<S>,
    ) {
        self.handle_for(Sender::NODE, token, request, now, log, replies);
    }

    /// Handles a request of a user. Only for leaders.
    pub fn handle_for(
        &mut self,
        sender: Sender<'_>,
        token: Token,
        request: S::Request,
        now: Timestamp,
        log: &mut dyn Log,
        replies: &mut Replies<S>,
    ) {
        assert!(self.leading.is_some(), "only a leader is asked");
        self.shard.handle_for(sender, token, request, now, &mut self.effects);
        self.execute(now, log, replies);
    }

    /// Handles the deletion of topics. Only for leaders.
    pub fn on_topics_deleted(
        &mut self,
        topics: &BTreeMap<TopicName, TopicId>,
        now: Timestamp,
        log: &mut dyn Log,
        replies: &mut Replies<S>,
    ) {
        assert!(self.leading.is_some(), "only a leader acts");
        self.shard.on_topics_deleted(topics, &mut self.effects);
        self.execute(now, log, replies);
    }

    /// Handles the commit of the oldest uncommitted append.
    pub fn on_committed(&mut self, now: Timestamp, log: &mut dyn Log, replies: &mut Replies<S>) {
        let Some(leading) = &mut self.leading else { return };
        let (seq, end) = leading.appends.pop_front().expect("there is an uncommitted append");
        self.applied = end;
        match seq {
            Some(seq) => {
                self.shard.on_committed(seq, now, &mut self.effects);
                self.execute(now, log, replies);
            }
            None => leading.sweep.iter_mut().for_each(Sweep::on_committed),
        }
    }

    /// Sets how many live records the log has. A sweep is not worth it before the log has a multiple of them.
    pub fn expect_live(&mut self, records: usize) {
        self.live_records = i64::try_from(records).unwrap_or(i64::MAX / LOG_PER_LIVE);
    }

    /// Keeps the log short (see [`sweep`](super::sweep)). Call it whenever records were committed; it returns
    /// what must be done outside. The log keeps at least `records_min` records. Does nothing on a follower.
    pub fn sweep(
        &mut self,
        log_start: Offset,
        records_min: i64,
        now: Timestamp,
        log: &mut dyn Log,
    ) -> Option<SweepStep> {
        let worth = records_min.saturating_add(LOG_PER_LIVE.saturating_mul(self.live_records));
        let leading = self.leading.as_mut()?;
        let sweep = match &mut leading.sweep {
            Some(sweep) => sweep,
            None if self.applied >= leading.sweep_at && self.applied.0 - log_start.0 >= worth => {
                let end = leading.appends.back().map_or(self.applied, |(_, end)| *end);
                leading.sweep.insert(Sweep::new(end))
            }
            None => return None,
        };
        let until = sweep.until();
        match sweep.next(self.applied) {
            Next::Wait => None,
            Next::Read => Some(SweepStep::ReadRows(until)),
            Next::Append(rows) => {
                self.builder.clear();
                for (key, value) in &rows {
                    self.builder.append(now, Some(key), Some(value), &[]);
                }
                if let Err(code) = self.append_built(None, now, log) {
                    if code == ErrorCode::MessageTooLarge {
                        tracing::warn!(
                            "cannot shorten the log of a coordinator: raise its max.message.bytes"
                        );
                        self.note_failed_sweep();
                    }
                    self.end_sweep(worth);
                }
                None
            }
            Next::Finish => {
                leading.failed_sweeps = 0;
                self.end_sweep(worth);
                Some(SweepStep::MoveLogStart(until))
            }
        }
    }

    /// Continues a sweep with the live records of everything committed before `until`, or of more. `None` if
    /// they cannot be read.
    pub fn on_rows(&mut self, until: Offset, rows: Option<Vec<Row>>) {
        let sweep = self.leading.as_mut().and_then(|leading| leading.sweep.as_mut());
        let Some(sweep) = sweep.filter(|sweep| sweep.until() == until) else { return };
        let Some(rows) = rows else {
            self.note_failed_sweep();
            self.end_sweep(1);
            return;
        };
        let count = rows.len();
        sweep.on_rows(rows);
        self.expect_live(count);
    }

    /// Whether this leader repeatedly fails to shorten its log.
    pub fn keeps_failing_sweeps(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.failed_sweeps >= FAILED_SWEEPS_MAX)
    }

    fn note_failed_sweep(&mut self) {
        let leading = self.leading.as_mut().expect("only a leader sweeps");
        leading.failed_sweeps = leading.failed_sweeps.saturating_add(1);
    }

    /// Postpones the next sweep until the log has `records` more records.
    fn end_sweep(&mut self, records: i64) {
        let leading = self.leading.as_mut().expect("only a leader sweeps");
        leading.sweep = None;
        leading.sweep_at = Offset(self.applied.0.saturating_add(records));
    }

    /// Sets whether the clock may be wrong.
    pub fn doubt_clock(&mut self, is_doubted: bool) {
        self.shard.doubt_clock(is_doubted);
    }

    /// Runs the timers that are due.
    pub fn on_time(&mut self, now: Timestamp, log: &mut dyn Log, replies: &mut Replies<S>) {
        if self.leading.is_some() {
            self.shard.on_time(now, &mut self.effects);
            self.execute(now, log, replies);
        }
    }

    /// Cancels a request whose client no longer waits.
    pub fn cancel(&mut self, token: Token) {
        if self.leading.is_some() {
            self.shard.cancel(token);
        }
    }

    /// The work to start since the last call.
    pub fn take_work(&mut self) -> Vec<S::Work> {
        std::mem::take(&mut self.work)
    }

    /// Executes the shard's effects, and those that result from them.
    fn execute(&mut self, now: Timestamp, log: &mut dyn Log, replies: &mut Replies<S>) {
        while !self.effects.is_empty() {
            let mut effects = std::mem::take(&mut self.effects);
            let mut is_rejected = false;
            for effect in effects.drain(..) {
                match effect {
                    Effect::Reply { token, response } => replies.push((token, response)),
                    Effect::Start(work) => self.work.push(work),
                    // The shard rolled it back together with the rejected append before it.
                    Effect::Append { .. } if is_rejected => {}
                    Effect::Append { seq, records } => {
                        if let Err(code) = self.append(seq, &records, now, log) {
                            is_rejected = true;
                            self.shard.on_rejected(seq, code, now, &mut self.effects);
                        }
                    }
                }
            }
            if self.effects.is_empty() {
                // Reuses the allocation for the next request.
                self.effects = effects;
                return;
            }
        }
    }

    fn append(
        &mut self,
        seq: Seq,
        records: &[S::Record],
        now: Timestamp,
        log: &mut dyn Log,
    ) -> Result<(), ErrorCode> {
        assert!(!records.is_empty(), "an append has a record");
        self.builder.clear();
        let mut keys = Vec::with_capacity(records.len());
        let bytes_max = log.batch_bytes_max();
        for record in records {
            let (key, value) = S::encode(record);
            self.builder.append(now, Some(&key), value.as_deref(), &[]);
            // Each key repeats the group id, so the whole batch may be a thousand times its request.
            if self.builder.bytes() > bytes_max {
                return Err(ErrorCode::MessageTooLarge);
            }
            keys.push(key);
        }
        self.append_built(Some(seq), now, log)?;
        if let Some(sweep) = self.leading.as_mut().and_then(|leading| leading.sweep.as_mut()) {
            sweep.on_written(keys);
        }
        Ok(())
    }

    /// Appends the batch in the builder.
    fn append_built(
        &mut self,
        seq: Option<Seq>,
        now: Timestamp,
        log: &mut dyn Log,
    ) -> Result<(), ErrorCode> {
        let leading = self.leading.as_mut().expect("only a leader appends");
        let batch = self.builder.build(&BatchFields::default()).expect("nothing is compressed");
        let end = log.append(leading.epoch, &Validated::own(batch), now)?;
        leading.appends.push_back((seq, end));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
