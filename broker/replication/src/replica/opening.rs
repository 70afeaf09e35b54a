//! Opens a replica. It joins its group as a follower once everything in its log is durable, because
//! raft counts what a new group finds in its log as persisted. After a failed write, a replica
//! starts again in the same way.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use vltava_storage::flusher::FlushQueue;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{AppendError, Durability, PartitionLog};
use vltava_storage::read_view::{ReadView, ViewCell};
use vltava_storage::state::ReplicaState;

use super::pending::Pending;
use super::snapshot::SnapshotsSent;
use super::unpersisted::Unpersisted;
use super::{Fenced, Output, Replica, State, panic_text};
use crate::replica::raft_node::{GroupConfig, RaftNode};

/// The reason shown for a replica that had diverged before the restart and must stay out of service.
const DIVERGED: &str = "a leader lacks committed entries of this replica, which must be replaced";

impl<W> Replica<W> {
    /// Creates a replica. It does nothing before [`Replica::start`].
    pub fn new(
        log: PartitionLog,
        durability: Durability,
        config: GroupConfig,
        queue: Arc<FlushQueue>,
    ) -> Self {
        let id = log.replica();
        if log.state().has_parted {
            let diverged = Self::damaged(id, DIVERGED.to_owned(), log.view().read(), queue);
            return Self { has_diverged: true, ..diverged };
        }
        let suspension = log.state().vote_suspended.is_some().then(Box::default);
        let unpersisted = Unpersisted::new(log.state());
        let view = log.view();
        let log = Box::new(log);
        let state = State::Opening { log, is_durable: false, has_ticked: true };
        Self {
            config,
            durability,
            unpersisted,
            suspension,
            ..Self::in_state(id, state, view, queue)
        }
    }

    /// Creates a replica that is out of service from the start, because its log is damaged.
    /// Only `intact` can be read.
    pub fn damaged(
        id: ReplicaId,
        reason: String,
        intact: ReadView,
        queue: Arc<FlushQueue>,
    ) -> Self {
        let view = Arc::new(ViewCell::new(intact));
        Self::in_state(id, State::Fenced(Fenced(reason)), view, queue)
    }

    /// Whether a leader lacks committed entries of this replica.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    fn in_state(id: ReplicaId, state: State, view: Arc<ViewCell>, queue: Arc<FlushQueue>) -> Self {
        Self {
            id,
            view,
            state,
            queue,
            config: GroupConfig::default(),
            durability: Durability::Fsync,
            target: Box::default(),
            observers: Box::default(),
            transferees: None,
            is_move_paused: false,
            has_diverged: false,
            unpersisted: Unpersisted::new(&ReplicaState::default()),
            pending: Pending::default(),
            sent: SnapshotsSent::default(),
            declined: None,
            rejections: super::install::Rejections::default(),
            received: None,
            suspension: None,
            frozen: None,
            ticks_since_save: 0,
            first_candidate: None,
            campaign_in: None,
            campaigns_left: 0,
            quiet_ticks: 0,
            skippable_ticks: 0,
            away: Vec::new(),
        }
    }

    /// Makes the initial state of the log durable. Only then does the replica take part: it could forget
    /// an earlier vote or acknowledgement. The flusher must already be able to find this replica.
    pub fn start(&mut self) {
        self.push_flush_items();
    }

    pub(super) fn begin_again_after(&mut self, error: &AppendError) {
        tracing::warn!(replica = %self.id, %error, "a write failed; restarting the replica");
        self.begin_again(|_| {});
    }

    pub(super) fn begin_again(&mut self, change: impl FnOnce(&mut PartitionLog)) {
        self.wake();
        self.unpersisted.clear();
        self.abandon_snapshot();
        let State::Active(group) = std::mem::replace(&mut self.state, State::Taken) else {
            unreachable!("only an active group begins again");
        };
        let mut log = Box::new(group.into_log());
        self.sent.end_all(&mut log);
        change(&mut log);
        self.state = State::Opening { log, is_durable: false, has_ticked: false };
        self.push_flush_items();
    }

    pub(super) fn begin_if_due(&mut self, output: &mut Output<W>) {
        let State::Opening { is_durable: true, has_ticked: true, .. } = self.state else {
            return;
        };
        let State::Opening { mut log, .. } = std::mem::replace(&mut self.state, State::Taken)
        else {
            unreachable!("it was just seen");
        };
        if log.seal_failed_write().is_err() {
            // Still no space for a segment: try again at the next tick.
            self.state = State::Opening { log, is_durable: true, has_ticked: false };
            return;
        }
        log.set_durability(self.durability);
        let items = log.take_flush_items();
        if !items.is_empty() {
            self.state = State::Opening { log, is_durable: false, has_ticked: true };
            self.push(items);
            return;
        }
        log.failed_write_sealed();
        let durability = self.durability;
        let config = self.config;
        let begun = AssertUnwindSafe(|| RaftNode::new(*log, durability, config));
        match catch_unwind(begun) {
            Ok(group) => {
                self.state = State::Active(Box::new(group));
                self.guarded(output, |_, _| {});
                self.campaign_if_due(output);
                self.report_reachable(output);
            }
            Err(panic) => {
                self.fence(format!("panic in a new group: {}", panic_text(&*panic)), output);
            }
        }
    }
}
