//! A replica of a partition: Raft, its log, and the order in which effects are executed.
//!
//! ```text
//! messages, ticks,      ┌───────────┐       Ready      ┌─────────┐  FlushItems   ┌─────────┐
//! proposals        ───> │ raft_node │ ───────────────> │ replica │ ────────────> │ flusher │
//!                       └───────────┘  <─────────────  └─────────┘ <──────────── └─────────┘
//!                                         on_durable    │     ^     tickets
//!                                                       v     │
//!                                                 messages   log
//! ```
//!
//! A Raft log entry is one record batch. A replica has no thread, clock or socket of its own. Its driver
//! (the broker's threads, or the simulator) calls it under the partition's lock, sends the
//! [`Output::messages`], and passes the flusher's completed tickets to [`Replica::on_durable`]. Only
//! [`raft_node`], its conversions and `log_store` use the `raft` crate.
//!
//! **Invariants** (the simulator checks each of them)
//! 1. While a changed term or vote is not durable, no message of that step or a later one is sent, not
//!    even by a leader: a lone voter becomes leader within one step, and would replicate an entry of a
//!    term that it could forget.
//! 2. A promise (a vote or an acknowledgement) is sent once its step and all earlier ones are durable,
//!    both state and entries.
//! 3. Raft is notified that a step is persisted once its state and its entries are durable.
//! 4. Neither happens while the durable row lacks a membership change that was applied here: a replica that
//!    counts towards a quorum must remember the membership after a restart. Nor does it happen before the
//!    row says that some batches may be only in memory: otherwise, after a power failure, a log that ends
//!    before its acknowledgements would seem complete.
//! 5. If a write of a step fails, this replica leaves its group without sending the step's messages. It
//!    starts again as a follower with the contents of its log, once these are durable.
//! 6. A replica is fenced if it reads anything from its log that differs from what was written.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::flush::FlushItem;
use vltava_storage::flusher::FlushQueue;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{AppendError, Durability, PartitionLog};
use vltava_storage::read_view::ViewCell;
use vltava_storage::state::Membership;

use self::message::{Payload, PeerBody, PeerMessage};
use self::pending::Pending;
use self::raft_node::{GroupConfig, MessageRejection, RaftNode, Role};
use self::ready::{Entries, Ready};
use self::snapshot::{SnapshotReceived, SnapshotsSent};
use self::unpersisted::Unpersisted;
use self::vote_suspension::VoteSuspension;

mod campaign;
pub mod compaction;
mod freeze;
mod install;
mod log_store;
mod losses;
mod membership;
pub mod message;
mod messaging;
mod opening;
mod output;
mod pending;
mod propose;
mod quiescence;
pub mod raft_node;
pub mod ready;
mod snapshot;
mod target;
mod tiering;
mod transactions;
pub mod unclean_recovery;
mod unpersisted;
pub mod vote_suspension;

pub use output::{AppendOutcome, Output, TailLoss};
pub use propose::{AppendInfo, AppendRejection, Conditions};
pub use transactions::TransactionEnd;

/// Ticks between two saves of the applied index, if it moved and nothing else saved it.
const SAVE_COMMIT_TICKS: u32 = 50;

/// Why a replica no longer takes part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fenced(pub String);

enum State {
    Active(Box<RaftNode>),
    /// Joins the group once everything in its log is durable and, after a failed write, a tick has passed.
    Opening {
        log: Box<PartitionLog>,
        is_durable: bool,
        has_ticked: bool,
    },
    Fenced(Fenced),
    /// The node stops, or the partition is deleted.
    Retired,
    /// Only inside a call, while the state is taken out.
    Taken,
}

impl State {
    fn log(&self) -> Option<&PartitionLog> {
        match self {
            Self::Active(group) => Some(group.log()),
            Self::Opening { log, .. } => Some(log),
            Self::Fenced(_) | Self::Retired | Self::Taken => None,
        }
    }

    fn log_mut(&mut self) -> Option<&mut PartitionLog> {
        match self {
            Self::Active(group) => Some(group.log_mut()),
            Self::Opening { log, .. } => Some(log),
            Self::Fenced(_) | Self::Retired | Self::Taken => None,
        }
    }
}

/// A replica of one partition. `W` is a waiter for a commit: a channel in the broker, a
/// number in the simulator.
pub struct Replica<W> {
    id: ReplicaId,
    view: Arc<ViewCell>,
    state: State,
    queue: Arc<FlushQueue>,
    config: GroupConfig,
    durability: Durability,
    /// The voters that the group should have. If empty, the group keeps its own.
    target: Box<[ReplicaId]>,
    /// The replicas that should copy the log and never vote.
    observers: Box<[ReplicaId]>,
    /// The replicas that may take over when the leader is removed. `None`: any.
    transferees: Option<Box<[ReplicaId]>>,
    is_move_paused: bool,
    has_diverged: bool,
    unpersisted: Unpersisted,
    pending: Pending<W>,
    sent: SnapshotsSent,
    /// The last offered snapshot, if it did not fit on the disk: its index, and the bytes that it needs.
    declined: Option<(LogIndex, u64)>,
    rejections: install::Rejections,
    /// Boxed, because it is rare and large, and there are thousands of replicas.
    received: Option<Box<SnapshotReceived>>,
    /// Boxed for the same reason.
    suspension: Option<Box<VoteSuspension>>,
    frozen: Option<Box<freeze::Deferred>>,
    ticks_since_save: u32,
    /// The replica that campaigns first, if this one was opened with an empty log.
    first_candidate: Option<ReplicaId>,
    /// Ticks until this replica campaigns because the leader's node is down.
    campaign_in: Option<u32>,
    /// How often it still does so before it leaves elections to Raft.
    campaigns_left: u32,
    /// The number of ticks for which this leader has been idle.
    quiet_ticks: u32,
    /// The number of ticks that this replica still ignores while it is quiescent.
    skippable_ticks: u32,
    /// Peers whose nodes were unreachable at this leader's last tick. The group quiesces without them.
    away: Vec<ReplicaId>,
}

impl<W> Replica<W> {
    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// The log as readers see it, even while the replica is fenced.
    pub fn view(&self) -> &Arc<ViewCell> {
        &self.view
    }

    /// The queue of the disk's flusher.
    pub fn flush_queue(&self) -> &Arc<FlushQueue> {
        &self.queue
    }

    /// The log. `None` if the replica is fenced or retired.
    pub fn log(&self) -> Option<&PartitionLog> {
        self.state.log()
    }

    /// The Raft group, while the replica takes part in it.
    pub fn group(&self) -> Option<&RaftNode> {
        match &self.state {
            State::Active(group) => Some(group),
            _ => None,
        }
    }

    /// The reason why the replica is fenced, if it is.
    pub fn fenced(&self) -> Option<&Fenced> {
        match &self.state {
            State::Fenced(fenced) => Some(fenced),
            _ => None,
        }
    }

    /// The role in the group. A replica that is out of service counts as a follower.
    pub fn role(&self) -> Role {
        self.group().map_or(Role::Follower, RaftNode::role)
    }

    /// Whether its vote is suspended, because the end of its log may be lost.
    pub fn abstains(&self) -> bool {
        self.suspension.is_some()
    }

    /// The leader epoch, if this replica leads.
    pub fn leading(&self) -> Option<LeaderEpoch> {
        let group = self.group().filter(|group| group.role() == Role::Leader)?;
        Some(epoch(group.term()))
    }

    /// The members of the group.
    pub fn membership(&self) -> Membership {
        self.group().map(RaftNode::membership).cloned().unwrap_or_default()
    }

    /// Whether a restart would find the current membership. Only then may other parts learn that a replica
    /// was removed: a leader that forgets the removal needs the vote of the removed replica.
    pub fn is_membership_durable(&self) -> bool {
        self.group().is_some() && self.unpersisted.remembers(self.membership_since())
    }

    /// Takes this replica out of service because it can no longer be trusted. Its files are left unchanged.
    pub fn fence(&mut self, reason: impl Into<String>, output: &mut Output<W>) {
        let reason = reason.into();
        tracing::error!(replica = %self.id, %reason, "replica fenced");
        self.rouse_followers(output);
        self.leave(State::Fenced(Fenced(reason)), output);
    }

    /// Takes this replica out of service: the node stops, or the partition is deleted.
    pub fn retire(&mut self, output: &mut Output<W>) {
        self.leave(State::Retired, output);
    }

    fn leave(&mut self, state: State, output: &mut Output<W>) {
        self.abandon_snapshot();
        self.state = state;
        self.unpersisted.clear();
        self.resolve_waiters(output);
    }

    /// Advances time by one tick. `is_away` returns whether the node of a replica is unreachable.
    pub fn tick(&mut self, is_away: impl Fn(ReplicaId) -> bool, output: &mut Output<W>) {
        if self.skippable_ticks > 0 {
            self.skippable_ticks -= 1;
            return;
        }
        if let State::Opening { has_ticked, .. } = &mut self.state {
            *has_ticked = true;
            self.begin_if_due(output);
            return;
        }
        self.guarded(output, |replica, output| {
            replica.tick_suspension(output);
            replica.tick_snapshots(output);
            replica.tick_group();
        });
        self.campaign_if_due(output);
        self.move_membership(output);
        self.quiesce_if_idle(is_away, output);
    }

    /// Handles a message from a peer. Drops impossible messages, and returns the reason.
    pub fn step(
        &mut self,
        message: PeerMessage,
        output: &mut Output<W>,
    ) -> Result<(), MessageRejection> {
        let Some(message) = self.defer_message(message, output) else { return Ok(()) };
        let keeps_quiescence = Self::keeps_quiescence(&message);
        let from = message.from;
        let is_leader_quiescent =
            matches!(message.body, PeerBody::Heartbeat { is_quiescent: true, .. });
        if self.skippable_ticks > 0 && matches!(message.body, PeerBody::RequestVote { .. }) {
            self.wake_leader(output);
        }
        if !keeps_quiescence || self.away.contains(&from) {
            self.wake();
        }
        output.responds_to_empty_append =
            matches!(&message.body, PeerBody::Append { entries, .. } if entries.is_empty());
        let mut result = Ok(());
        self.guarded(output, |replica, output| result = replica.dispatch(message, output));
        if is_leader_quiescent {
            self.quiesce_with(from);
        } else if self.skippable_ticks > 0 && !self.is_quiet() {
            self.wake();
        }
        if let Err(rejected @ MessageRejection::Diverged { .. }) = &result {
            self.fence_diverged(rejected.to_string(), output);
        }
        result
    }

    /// Fences a replica whose log differs from its leader's. It must not vote after a restart either.
    fn fence_diverged(&mut self, reason: String, output: &mut Output<W>) {
        self.with_log(PartitionLog::part);
        self.has_diverged = true;
        self.fence(reason, output);
    }

    /// Handles the completion of all flush items up to `ticket`.
    pub fn on_durable(&mut self, ticket: u64, output: &mut Output<W>) {
        let is_remembered = self.unpersisted.take_row(ticket);
        if let State::Opening { is_durable, .. } = &mut self.state {
            *is_durable |= ticket >= self.unpersisted.last_ticket();
            self.begin_if_due(output);
            return;
        }
        self.guarded(output, |replica, output| {
            if is_remembered {
                replica.active().count_itself();
            }
            if replica.unpersisted.take_seal(ticket) {
                replica.log_mut().failed_write_sealed();
            }
            replica.complete_steps(ticket, output);
        });
    }

    /// Reports that a peer could not be reached.
    pub fn report_unreachable(&mut self, peer: ReplicaId, output: &mut Output<W>) {
        self.guarded(output, |replica, _| replica.active().report_unreachable(peer));
    }

    /// Changes the log outside a Raft step (retention, rolling, closing). `None` if the
    /// replica is out of service.
    pub fn with_log<R>(&mut self, change: impl FnOnce(&mut PartitionLog) -> R) -> Option<R> {
        let log = self.state.log_mut()?;
        let result = change(log);
        let items = log.take_flush_items();
        if !items.is_empty() {
            self.push(items);
        }
        Some(result)
    }

    /// Passes the log's pending flush items to the flusher, after changes outside a step.
    fn push_flush_items(&mut self) {
        if let Some(log) = self.state.log_mut() {
            let items = log.take_flush_items();
            self.push(items);
        }
    }

    /// Runs `change` on an active group, and then all steps that result from it. A panic in raft only
    /// affects this group: the replica is fenced, and the node keeps running.
    fn guarded(&mut self, output: &mut Output<W>, change: impl FnOnce(&mut Self, &mut Output<W>)) {
        if !matches!(self.state, State::Active(_)) {
            return;
        }
        let sent = output.messages.len();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            change(self, output);
            self.run(output);
        }));
        if let Err(panic) = outcome {
            output.messages.truncate(sent);
            let damage = match &self.state {
                State::Active(group) => group.take_damage(),
                _ => None,
            };
            let describe = || format!("panic in the group: {}", panic_text(&*panic));
            self.fence(damage.unwrap_or_else(describe), output);
        }
        self.resolve_waiters(output);
    }

    fn run(&mut self, output: &mut Output<W>) {
        loop {
            self.lead_if_alone(output);
            let Some((step, unfinished)) = self.active().ready() else {
                // This proposes an entry, which is a step of its own.
                if self.active().leave_stale_joint() {
                    continue;
                }
                break;
            };
            let number = step.number;
            let vote_changed = step.vote.is_some();
            let must_sync = step.must_sync;
            match self.execute(step, output) {
                Ok(()) => {}
                // A retry would find the same damage.
                Err(AppendError::Damaged(damage)) => return self.fence(damage.to_string(), output),
                // Raft cannot tell a batch that skips offsets from the lost batch with its index and term.
                Err(error @ AppendError::Mismatch { .. }) => {
                    let reason = format!("the log has diverged from the leader's: {error}");
                    return self.fence_diverged(reason, output);
                }
                Err(error) => return self.begin_again_after(&error),
            }
            let items = self.take_items(vote_changed);
            let needs_disk = items.iter().any(FlushItem::is_awaited);
            output.needs_flush |= !items.is_empty();
            let ticket =
                if needs_disk { self.enqueue(items) } else { self.enqueue_unawaited(items) };
            self.unpersisted.note_membership(ticket, self.membership_since());
            self.active().advance(unfinished);
            let is_durable_at_once = !needs_disk && !self.unpersisted.has_steps();
            self.unpersisted.push_step(number, ticket, vote_changed);
            // `advance` may apply membership changes or a new log start, which are saved with the applied
            // index. If the row is lost, they are recovered from the log. But a replica that makes
            // promises about entries after a membership change must remember that change, so promises wait
            // until the row is durable.
            let items = self.log_mut().take_flush_items();
            if !items.is_empty() {
                let ticket = self.push(items);
                self.unpersisted.note_membership(ticket, self.membership_since());
            }
            let released_by_bug = planted(Bug::AckBeforePersist)
                || (planted(Bug::HeldReleasedByMustSync) && !must_sync);
            if is_durable_at_once {
                self.complete_steps(ticket, output);
            } else if released_by_bug {
                self.release_early(number, output);
            }
        }
        if self.role() != Role::Leader {
            let Self { state: State::Active(group), sent, .. } = self else { return };
            sent.end_all(group.log_mut());
        }
        output.reads.extend(self.active().take_cold_reads());
        self.end_suspension_if_refilled();
        if let Some(damage) = self.active().take_damage() {
            self.fence(damage, output);
        }
    }

    /// Notes whether the last row passed to the flusher says that some batches may be only in memory.
    fn note_mark(&mut self) {
        if let Some(is_unsynced) = self.log().map(|log| log.state().unsynced) {
            self.unpersisted.note_mark(is_unsynced);
        }
    }

    fn membership_since(&self) -> LogIndex {
        let newest = self.log().and_then(|log| log.state().memberships.last());
        newest.map_or(LogIndex(0), |(since, _)| *since)
    }

    fn take_items(&mut self, vote_changed: bool) -> Vec<FlushItem> {
        let mut items = self.log_mut().take_flush_items();
        if vote_changed && planted(Bug::VoteNotPersisted) {
            items.retain(|item| !matches!(item, FlushItem::State { .. }));
        }
        items
    }

    fn execute(&mut self, step: Ready, output: &mut Output<W>) -> Result<(), AppendError> {
        if let Some(vote) = step.vote {
            self.log_mut().save_vote(vote);
        }
        if step.installs {
            self.install()?;
        }
        if let Some(from) = step.truncate_from {
            self.log_mut().truncate(from)?;
        }
        if !step.entries.is_empty() {
            self.write(step.entries)?;
        }
        if let Some(index) = step.commit {
            self.log_mut().commit_to(index);
        }
        self.keep_offered_snapshots(step.messages.iter().chain(&step.promises));
        let waits_for_vote = || step.vote.is_some() || self.unpersisted.has_vote();
        if !step.messages.is_empty() && waits_for_vote() && !planted(Bug::MessageBeforeVoteDurable)
        {
            self.unpersisted.park(step.number, step.messages);
        } else {
            output.messages.extend(step.messages);
        }
        self.unpersisted.hold(step.number, step.promises);
        Ok(())
    }

    /// Writes entries at the end of the log, or publishes those that were written ahead.
    fn write(&mut self, entries: Entries) -> Result<(), AppendError> {
        let leading = self.leading();
        let log = self.log_mut();
        if log.unpublished() > 0 {
            assert_eq!(log.unpublished(), entries.len(), "a step holds all that was written ahead");
            for entry in entries {
                log.publish(entry.index, epoch(entry.term));
            }
            return Ok(());
        }
        if let Some(epoch) = leading
            && log.has_failed_write()
        {
            // An entry that raft created itself would be sent before the position of the
            // failed write is sealed off.
            return Err(AppendError::FailedWrite(epoch));
        }
        let mut base_offset = log.end_offset();
        let mut batches = SmallVec::<_, 2>::with_capacity(entries.len());
        for entry in entries {
            let epoch = epoch(entry.term);
            let batch = into_batch(entry.payload, base_offset, epoch);
            if let Ok(header) = BatchHeader::parse(&batch) {
                base_offset = header.end_offset();
            }
            batches.push((entry.index, epoch, batch));
        }
        log.append_all(&batches)
    }

    /// Completes the steps that are durable with `ticket`: notifies raft, and sends the
    /// messages that waited for them.
    fn complete_steps(&mut self, ticket: u64, output: &mut Output<W>) {
        if self.defer_ticket(ticket) {
            return;
        }
        let Some(step) = self.unpersisted.take_steps(ticket) else { return };
        self.active().on_durable(step);
        while let Some(promise) = self.unpersisted.take_promise(step) {
            output.messages.extend(self.release_promise(promise));
        }
        while let Some(message) = self.unpersisted.take_parked() {
            output.messages.push(message);
        }
    }

    /// Only for planted bugs: sends promises that are not durable yet.
    fn release_early(&mut self, step: u64, output: &mut Output<W>) {
        if planted(Bug::AckBeforePersist) {
            self.active().on_durable(step);
        }
        while let Some(promise) = self.unpersisted.take_promise(u64::MAX) {
            output.messages.push(promise);
        }
    }

    /// Makes a lone voter campaign, since it needs no other votes. Everything in its log must be durable
    /// first, because it becomes leader within one step. If the end of the log may be lost, there is no
    /// other replica to compare it with.
    fn lead_if_alone(&mut self, output: &mut Output<W>) {
        let group = self.active();
        let is_idle = group.role() != Role::Leader && group.is_lone_voter();
        // Entries that were committed before a restart may add other voters.
        if !is_idle || group.has_unapplied() || self.unpersisted.has_steps() {
            return;
        }
        if self.suspension.is_none() {
            self.active().campaign();
        } else {
            self.lead_with_what_is_left(output);
        }
    }

    /// Resolves the waiters whose outcome is known, or will never be known here.
    fn resolve_waiters(&mut self, output: &mut Output<W>) {
        if self.pending.is_empty() {
            return;
        }
        let min_insync_replicas = self.pending.min_insync_replicas();
        let replicated =
            min_insync_replicas.map_or(LogIndex(0), |replicas| self.replicated_to(replicas));
        if let Some(log) = self.state.log() {
            // A leader's log only loses entries that were committed and then deleted, perhaps in this call.
            let leads = self.role() == Role::Leader;
            let is_deleted = |index| leads && index < log.first_index();
            let is_of = |index, epoch| {
                log.epoch_at(index).map_or_else(|| is_deleted(index), |found| found == epoch)
            };
            output.outcomes.extend(self.pending.committed(log.committed(), replicated, is_of));
        }
        if self.role() != Role::Leader && !planted(Bug::WaiterForgotten) {
            let is_offline = self.fenced().is_some();
            let outcome =
                if is_offline { AppendOutcome::Offline } else { AppendOutcome::LeaderChanged };
            output.outcomes.extend(self.pending.take_all().map(|waiter| (waiter, outcome)));
        }
    }

    /// Queues items and wakes the flusher. Returns their ticket.
    fn push(&mut self, items: Vec<FlushItem>) -> u64 {
        let ticket = self.enqueue(items);
        self.queue.wake();
        ticket
    }

    fn enqueue(&mut self, mut items: Vec<FlushItem>) -> u64 {
        let ticket = self.unpersisted.next_ticket();
        items.push(FlushItem::Ticket { replica: self.id, ticket });
        self.queue.enqueue(items);
        self.note_mark();
        ticket
    }

    /// Queues items that nothing waits for. They share the ticket of the items before them.
    fn enqueue_unawaited(&mut self, items: Vec<FlushItem>) -> u64 {
        if !items.is_empty() {
            self.queue.enqueue(items);
        }
        self.unpersisted.last_ticket()
    }

    fn tick_group(&mut self) {
        self.seal_failed_write();
        let durability = self.active().durability();
        self.log_mut().set_durability(durability);
        self.ticks_since_save += 1;
        if self.ticks_since_save >= SAVE_COMMIT_TICKS {
            self.save_progress();
        }
        if self.suspension.is_some() && self.role() != Role::Leader {
            return;
        }
        let is_waiting_alone = {
            let has_outstanding = self.unpersisted.has_steps();
            let group = self.active();
            group.is_lone_voter() && group.role() != Role::Leader && has_outstanding
        };
        if !is_waiting_alone {
            self.active().tick();
        }
    }

    /// Saves how far the log was applied, and drops state that is no longer needed.
    fn save_progress(&mut self) {
        self.ticks_since_save = 0;
        self.with_log(|log| {
            log.save_applied();
            log.advance_floor();
        });
    }

    fn active(&mut self) -> &mut RaftNode {
        match &mut self.state {
            State::Active(group) => group,
            _ => unreachable!("guarded calls run on an active group only"),
        }
    }

    fn log_mut(&mut self) -> &mut PartitionLog {
        self.active().log_mut()
    }
}

/// Converts a term to Kafka's leader epoch. This cannot fail: terms from peers are range-checked,
/// and our own grow by one.
fn epoch(term: u64) -> LeaderEpoch {
    LeaderEpoch(i32::try_from(term).expect("terms are checked to fit a leader epoch"))
}

/// Returns the batch of an entry in the log. Its bytes are the same on every replica.
fn into_batch(payload: Payload, base_offset: Offset, epoch: LeaderEpoch) -> Bytes {
    match payload {
        Payload::Batch(batch) => batch,
        Payload::Noop => InternalBatch::encode(base_offset, epoch, InternalKind::Noop, &[]),
        Payload::ConfChange(body) => {
            InternalBatch::encode(base_offset, epoch, InternalKind::ConfChange, &body)
        }
        Payload::ConfChangeV2(body) => {
            InternalBatch::encode(base_offset, epoch, InternalKind::ConfChangeV2, &body)
        }
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no message")
}
