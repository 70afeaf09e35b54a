//! The state machine of one partition's replication: Raft, without a clock, a disk or a socket.
//!
//! Messages, ticks and proposals go in, [`Ready`]s come out. Only this file, its conversions and
//! `log_store` use the `raft` crate; all other code uses our own types.
//!
//! **Invariants**
//! - Raft never drops a proposal. Everything that could cause a drop is checked first. Then the
//!   proposal is written to the log's unpublished tail, and only then passed to raft, because an
//!   append cannot be undone.
//! - Election timeouts come from the group's own seeded generator: the same seed gives the same history.
//! - Messages of peers are range-checked before raft sees them, because raft-rs panics by
//!   design on impossible indexes.

use std::sync::LazyLock;

use protobuf::Message as _;
use raft::prelude::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry,
    EntryType, Message, MessageType,
};
use raft::{Config, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{Durability, PartitionLog};
use vltava_storage::state::{Membership, VoteState};

mod catch_up;
mod check;
mod convert;
mod progress;

pub use catch_up::{ColdRead, StartedRead};
pub(super) use check::TERMS_AHEAD_MAX;
use convert::{from_entry, from_raft, into_raft};

pub use super::log_store::Batches;
use super::log_store::{LogStore, conf_state, internal, membership, term_of};
use super::membership::{MemberRole, MembershipChange};
use super::message::{Messages, PeerBody, PeerMessage};
use super::ready::{Entries, Ready};

/// Maximum bytes of entries in one append message, unless a single entry is larger.
const APPEND_BYTES_MAX: u64 = 1 << 20;
/// Maximum bytes of committed entries in one step, without their payload.
const COMMITTED_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of append messages in flight to one follower.
const INFLIGHT_MAX: usize = 256;

/// Discards raft's own log output. One logger serves all groups.
static SILENT: LazyLock<slog::Logger> =
    LazyLock::new(|| slog::Logger::root(slog::Discard, slog::o!()));

/// Settings of a group. Times are in ticks.
#[derive(Clone, Copy, Debug)]
pub struct GroupConfig {
    /// Ticks without a message from the leader after which a follower campaigns.
    /// Randomized, up to twice as many.
    pub election_ticks: u16,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: u16,
    /// Maximum bytes of entries in one append message, unless a single entry is larger.
    pub append_bytes_max: u64,
    /// Seed of the election timeouts.
    pub seed: u64,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self { election_ticks: 10, heartbeat_ticks: 2, append_bytes_max: APPEND_BYTES_MAX, seed: 0 }
    }
}

/// The current role of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Appends what clients send.
    Leader,
    /// Asks for votes.
    Candidate,
    /// Copies a leader's log.
    Follower,
}

/// Why a proposal was rejected. Nothing was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposalRejection {
    /// Another replica leads, or none.
    #[error("not the leader")]
    NotLeader,
    /// This leader does not know yet which entries of former leaders are committed.
    #[error("leadership is not confirmed yet")]
    Unconfirmed,
    /// Leadership is being transferred.
    #[error("leadership is being transferred")]
    Transferring,
    /// This leader was removed from its own group.
    #[error("no longer a member of the group")]
    NotMember,
    /// An earlier membership change may not be applied yet.
    #[error("a membership change is in progress")]
    Changing,
}

/// Why a peer's message was dropped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MessageRejection {
    /// It is not addressed to this replica, or its sender is invalid.
    #[error("message from {from} to {to} reached replica {replica}")]
    Misaddressed {
        /// Its sender.
        from: ReplicaId,
        /// Its addressee.
        to: ReplicaId,
        /// The replica that received it.
        replica: ReplicaId,
    },
    /// The leader lacks entries that were committed here. Too few voters of a page-cache topic kept their
    /// log, and this replica, which had more, was not asked. This replica must be replaced.
    #[error("the leader {from} lacks committed entries of this replica, at index {index}")]
    Diverged {
        /// The leader.
        from: ReplicaId,
        /// Where the logs differ.
        index: LogIndex,
    },
    /// Its content is impossible.
    #[error("impossible message from {from}: {what}")]
    Impossible {
        /// Its sender.
        from: ReplicaId,
        /// What is wrong with it.
        what: &'static str,
    },
}

/// The part of a step that must be returned to raft once the step was executed.
#[must_use = "nothing else may be asked of the group before"]
pub struct Unfinished(raft::Ready);

/// One replica's view of its group.
pub struct RaftNode {
    id: ReplicaId,
    node: RawNode<LogStore>,
    election_ticks: u16,
    /// A small generator, because there are thousands of groups.
    rng: Xoshiro256PlusPlus,
    /// The step that installed a snapshot, and the snapshot's index, while that step is not
    /// durable. Raft has not applied the snapshot until then, and would look for the entries that
    /// it replaces if it campaigned.
    installing: Option<(u64, u64)>,
    /// The last index that was passed to `commit_to`.
    committed: LogIndex,
    durability: Durability,
    last_seen: (u64, StateRole),
    /// Raft's membership in our own type, cached because every tick of every group needs it.
    membership: Membership,
    /// The term of the last membership change, and the outgoing voters before it.
    former_voters: (u64, Vec<ReplicaId>),
}

impl RaftNode {
    /// Starts a group from its log. Everything in the log must be durable, because
    /// raft counts it as persisted.
    pub fn new(log: PartitionLog, durability: Durability, config: GroupConfig) -> Self {
        let id = log.replica();
        let applied = log.state().vote.commit;
        // The log's commit index may be ahead of the one that raft starts with.
        let committed = applied.max(log.committed());
        let raft_config = Config {
            id: id.0,
            election_tick: usize::from(config.election_ticks),
            heartbeat_tick: usize::from(config.heartbeat_ticks),
            applied: applied.0,
            max_size_per_msg: config.append_bytes_max,
            max_inflight_msgs: INFLIGHT_MAX,
            // Raft's own count would be wrong: it subtracts what it reads back, and it reads back
            // entries without payload.
            max_uncommitted_size: raft::NO_LIMIT,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            ..Config::default()
        };
        let mut node = RawNode::new(&raft_config, LogStore::new(log), &SILENT)
            .expect("the configuration is valid and the log is read from memory");
        // Most groups have at most one entry in flight.
        node.raft.raft_log.unstable.entries.reserve_exact(1);
        let rng = Xoshiro256PlusPlus::seed_from_u64(config.seed ^ id.0.rotate_left(32));
        let last_seen = (node.raft.term, node.raft.state);
        let mut group = Self {
            id,
            node,
            election_ticks: config.election_ticks,
            rng,
            installing: None,
            committed,
            durability,
            last_seen,
            membership: Membership::default(),
            former_voters: (0, Vec::new()),
        };
        group.learn_membership();
        group.draw_election_timeout();
        group
    }

    /// The replica's log.
    pub fn log(&self) -> &PartitionLog {
        &self.node.store().log
    }

    /// The replica's log, for writing.
    pub fn log_mut(&mut self) -> &mut PartitionLog {
        &mut self.node.mut_store().log
    }

    /// Ends the group and returns its log.
    pub fn into_log(self) -> PartitionLog {
        self.node.raft.r.raft_log.store.log
    }

    pub fn id(&self) -> ReplicaId {
        self.id
    }

    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower => Role::Follower,
        }
    }

    /// Whether this replica waits for votes, which count only in the current term.
    pub fn awaits_votes(&self) -> bool {
        self.node.raft.state == StateRole::Candidate
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<ReplicaId> {
        match self.node.raft.leader_id {
            0 => None,
            id => Some(ReplicaId(id)),
        }
    }

    /// Whether this leader knows the high watermark: an entry of its own term is committed, so its commit
    /// index is not behind that of any other replica (Ongaro, §6.4).
    pub fn is_confirmed(&self) -> bool {
        if self.role() != Role::Leader {
            return false;
        }
        if planted(Bug::HighWatermarkAnsweredEarly) {
            return true;
        }
        self.log()
            .epoch_at(LogIndex(self.node.raft.raft_log.committed))
            .is_some_and(|epoch| term_of(epoch) == self.term())
    }

    /// The members of the group.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Whether there are other members, voters or learners.
    pub fn has_peers(&self) -> bool {
        !self.is_lone_voter() || !self.membership.learners.is_empty()
    }

    /// Whether this replica is the only voter, and needs no other replica to commit or to be elected.
    pub fn is_lone_voter(&self) -> bool {
        self.membership.voters == [self.id] && self.membership.outgoing.is_empty()
    }

    /// How far the log of each member, including this leader, is known to match. Empty if
    /// this replica does not lead.
    pub fn matched(&self) -> Vec<(ReplicaId, LogIndex)> {
        if self.role() != Role::Leader {
            return Vec::new();
        }
        let progress = self.node.raft.prs().iter();
        progress.map(|(id, progress)| (ReplicaId(*id), LogIndex(progress.matched))).collect()
    }

    /// When entries of this group count as persisted.
    pub fn durability(&self) -> Durability {
        self.durability
    }

    /// Applies a change of the topic's durability.
    pub fn set_durability(&mut self, durability: Durability) {
        self.durability = durability;
        self.log_mut().set_durability(durability);
    }

    /// Advances the group's time by one tick.
    pub fn tick(&mut self) {
        if self.installing.is_some() {
            return;
        }
        self.node.tick();
        self.draw_election_timeout();
    }

    /// Campaigns now, if this replica is a voter. Raft would let a non-voter elect itself.
    pub fn campaign(&mut self) {
        if !self.node.raft.promotable() || self.installing.is_some() {
            return;
        }
        // The only possible error is a message that cannot be stepped, which does not
        // happen with a local one.
        let _ = self.node.campaign();
        self.draw_election_timeout();
    }

    /// Whether raft would accept a proposal. Checks every reason for which raft drops one.
    pub fn check_propose(&self) -> Result<(), ProposalRejection> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return Err(ProposalRejection::NotLeader);
        }
        if raft.lead_transferee.is_some() {
            return Err(ProposalRejection::Transferring);
        }
        if raft.prs().get(self.id.0).is_none() {
            return Err(ProposalRejection::NotMember);
        }
        Ok(())
    }

    /// Proposes a batch that is already written to the log, after [`RaftNode::check_propose`].
    ///
    /// # Panics
    /// If raft drops it: the checks are incomplete, and the written batch would be orphaned.
    pub fn propose_written(&mut self, batch: bytes::Bytes) {
        let message = Message {
            msg_type: MessageType::MsgPropose,
            from: self.id.0,
            entries: vec![Entry { data: batch, ..Entry::default() }].into(),
            ..Message::default()
        };
        self.node.step(message).expect("every cause of a drop was checked before the write");
    }

    /// Proposes a membership change, unless another one is under way: raft would replace it with an empty
    /// entry, on every attempt.
    pub fn propose_membership(&mut self, step: &MembershipChange) -> Result<(), ProposalRejection> {
        self.check_propose()?;
        if self.node.raft.has_pending_conf() {
            return Err(ProposalRejection::Changing);
        }
        assert!(!matches!(step, MembershipChange::Transfer(_)), "a transfer is no entry");
        let mut change = ConfChangeV2::default();
        if let MembershipChange::Roles(members) = step {
            change.set_transition(ConfChangeTransition::Auto);
            for (replica, role) in members {
                let kind = match role {
                    MemberRole::Voter => ConfChangeType::AddNode,
                    MemberRole::Learner => ConfChangeType::AddLearnerNode,
                    MemberRole::Removed => ConfChangeType::RemoveNode,
                };
                let mut single = ConfChangeSingle { node_id: replica.0, ..Default::default() };
                single.set_change_type(kind);
                change.changes.push(single);
            }
        }
        self.node
            .propose_conf_change(Vec::new(), change)
            .map_err(|_| ProposalRejection::Transferring)
    }

    /// Transfers leadership to `target`, once that has the whole log.
    pub fn transfer_to(&mut self, target: ReplicaId) {
        if self.role() == Role::Leader && self.node.raft.prs().get(target.0).is_some() {
            self.node.transfer_leader(target.0);
        }
    }

    /// Reports that a peer is unreachable and that messages in flight to it may be lost.
    pub fn report_unreachable(&mut self, peer: ReplicaId) {
        if self.node.raft.prs().get(peer.0).is_some() {
            self.node.report_unreachable(peer.0);
        }
    }

    /// Reports the end of a snapshot transfer to `peer`.
    pub fn report_snapshot(&mut self, peer: ReplicaId, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        if self.node.raft.prs().get(peer.0).is_some() {
            self.node.report_snapshot(peer.0, status);
        }
    }

    /// Whether this leader waits for `peer` to install a snapshot.
    pub fn awaits_snapshot(&self, peer: ReplicaId) -> bool {
        let progress = self.node.raft.prs().get(peer.0);
        progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
    }

    /// Draws a number from the group's own generator that is almost certainly unique.
    pub fn draw_nonce(&mut self) -> u64 {
        self.rng.random()
    }

    /// Forgets a leader that was silent for too long, so that another one can be elected. A
    /// replica that abstains needs this because it does not tick raft, which would otherwise
    /// reject every candidate forever.
    pub fn forget_leader(&mut self) {
        if self.role() == Role::Follower && self.leader().is_some() {
            self.stand_down();
        }
    }

    /// Becomes a follower without a leader, in the same term.
    pub fn stand_down(&mut self) {
        let term = self.term();
        self.node.raft.become_follower(term, raft::INVALID_ID);
        self.draw_election_timeout();
    }

    /// Whether some committed entries are not applied yet. They may include a membership change.
    pub fn has_unapplied(&self) -> bool {
        self.node.raft.raft_log.applied < self.node.raft.raft_log.committed
    }

    /// Returns a description of the damage that was found while reading the log, if any.
    pub fn take_damage(&self) -> Option<String> {
        self.node.store().take_damage()
    }

    /// Handles a message of a peer.
    pub fn step(&mut self, mut message: PeerMessage) -> Result<(), MessageRejection> {
        self.check(&message)?;
        self.count_ignorance(&mut message.body);
        if let PeerBody::Append { durability, .. } = &message.body
            && message.term >= self.term()
            && self.role() != Role::Leader
        {
            self.set_durability(*durability);
        }
        self.check_agreement(&message)?;
        if message.body == PeerBody::TimeoutNow && self.installing.is_some() {
            return Ok(());
        }
        let commit_max = self.agreed_with(message.term);
        // An error means that the sender is not a member, or that a proposal was
        // dropped. Both can be ignored.
        let _ = self.node.step(into_raft(message, commit_max));
        self.draw_election_timeout();
        Ok(())
    }

    /// Returns up to which index this log certainly equals that of the leader of `term`: up to its end if
    /// that leader wrote the last entry, else 0. The commit index of a heartbeat may count on entries
    /// that this replica has lost. The entries in their place were then never committed.
    fn agreed_with(&self, term: u64) -> LogIndex {
        let last = self.log().last_index();
        let is_its_own = self.log().epoch_at(last).is_some_and(|epoch| term_of(epoch) == term);
        if is_its_own || planted(Bug::StaleTailBelieved) { last } else { LogIndex(0) }
    }

    /// Passes a snapshot to raft, after all its segments have arrived.
    pub fn step_snapshot(&mut self, from: ReplicaId, term: u64, snapshot: ReceivedSnapshot) {
        let mut message = Message {
            msg_type: MessageType::MsgSnapshot,
            from: from.0,
            to: self.id.0,
            term,
            ..Message::default()
        };
        let raft_snapshot = message.mut_snapshot();
        raft_snapshot.data = snapshot.manifest;
        let metadata = raft_snapshot.mut_metadata();
        metadata.index = snapshot.index.0;
        metadata.term = snapshot.last_term;
        metadata.set_conf_state(conf_state(&snapshot.membership));
        let _ = self.node.step(message);
        self.learn_membership();
        self.draw_election_timeout();
    }

    /// Returns the next [`Ready`], if there is work. [`RaftNode::advance`] must follow before the group
    /// receives any other input.
    pub fn ready(&mut self) -> Option<(Ready, Unfinished)> {
        let has_ready = self.node.has_ready();
        let committed = self.committed_index();
        if !has_ready && committed <= self.committed {
            return None;
        }
        let mut ready = self.node.ready();
        let before = self.log().state().vote;
        let changed = ready.hs().filter(|hs| (hs.term, hs.vote) != (before.term, before.vote));
        // The commit index is saved when it is applied, never above what is durable here.
        let vote =
            changed.map(|hs| VoteState { term: hs.term, vote: hs.vote, commit: before.commit });
        let installs = !ready.snapshot().is_empty();
        let entries: Entries = ready.take_entries().into_iter().map(from_entry).collect();
        let first = entries.first().map(|entry| entry.index);
        let step = Ready {
            number: ready.number(),
            must_sync: ready.must_sync(),
            vote,
            installs,
            truncate_from: first.filter(|first| *first <= self.log().last_index() && !installs),
            entries,
            commit: (committed > self.committed).then_some(committed),
            messages: self.outgoing(ready.take_messages()),
            promises: self.outgoing(ready.take_persisted_messages()),
        };
        self.committed = self.committed.max(committed);
        Some((step, Unfinished(ready)))
    }

    /// Completes a step whose writes can be read from the log, and applies the entries that it committed.
    pub fn advance(&mut self, Unfinished(mut ready): Unfinished) {
        let committed = ready.take_committed_entries();
        let number = ready.number();
        let installed = ready.snapshot().get_metadata().index;
        self.node.advance_append_async(ready);
        if installed > 0 {
            self.installing = Some((number, installed));
        }
        let Some(last) = committed.last().map(|entry| LogIndex(entry.index)) else { return };
        for entry in committed {
            // The saved membership is never newer than the saved applied index: raft returns the entries
            // after that index again, and a change cannot be applied twice.
            self.log_mut().set_applied(LogIndex(entry.index));
            self.apply(&entry);
        }
        self.node.advance_apply_to(last.0);
        if self.role() == Role::Leader && !self.node.raft.promotable() {
            // Raft keeps a leader that was removed from its group in its role, and panics when it next
            // looks up the leader's own progress.
            self.stand_down();
        }
    }

    /// Reports that all steps up to `number` are durable.
    pub fn on_durable(&mut self, number: u64) {
        self.node.on_persist_ready(number);
        if let Some((step, index)) = self.installing
            && step <= number
        {
            self.installing = None;
            if self.node.raft.raft_log.applied < index {
                self.node.advance_apply_to(index);
            }
        }
    }

    /// Proposes to leave a joint configuration that an earlier leader has left
    /// behind. Returns whether it did.
    pub fn leave_stale_joint(&mut self) -> bool {
        let is_joint = !self.membership.outgoing.is_empty();
        is_joint
            && self.is_confirmed()
            && self.propose_membership(&MembershipChange::LeaveJoint).is_ok()
    }

    /// The commit index. The quorum may commit an entry before it is durable on this replica.
    fn committed_index(&self) -> LogIndex {
        let raft = &self.node.raft;
        if planted(Bug::HighWatermarkWithoutOwnTerm) && raft.state == StateRole::Leader {
            let matched = raft.prs().iter().map(|(_, progress)| progress.matched);
            let mut matched: Vec<u64> = matched.collect();
            matched.sort_unstable_by(|a, b| b.cmp(a));
            let by_progress = matched[matched.len() / 2].min(raft.raft_log.persisted);
            return LogIndex(raft.raft_log.committed.max(by_progress));
        }
        LogIndex(raft.raft_log.committed)
    }

    fn apply(&mut self, entry: &Entry) {
        let index = LogIndex(entry.index);
        let change = match entry.get_entry_type() {
            EntryType::EntryNormal => {
                if let Some((kind, body)) = internal(&entry.data) {
                    self.log_mut().apply_internal(index, kind, &body);
                }
                return;
            }
            EntryType::EntryConfChange => {
                self.forget_acks_after(index);
                let mut change = ConfChange::default();
                change.merge_from_bytes(&entry.data).expect("raft parsed it when it was proposed");
                self.node.apply_conf_change(&change)
            }
            EntryType::EntryConfChangeV2 => {
                self.forget_acks_after(index);
                let mut change = ConfChangeV2::default();
                change.merge_from_bytes(&entry.data).expect("raft parsed it when it was proposed");
                self.node.apply_conf_change(&change)
            }
        };
        let state = change.expect("a change that does not fit was rejected when it was proposed");
        self.learn_membership();
        self.log_mut().set_membership(index, membership(&state));
    }

    fn outgoing(&self, messages: Vec<Message>) -> Messages {
        let durability = self.durability;
        messages.into_iter().filter_map(|message| from_raft(message, durability)).collect()
    }

    /// Replaces the election timeout that raft drew from its own generator.
    fn draw_election_timeout(&mut self) {
        let seen = (self.node.raft.term, self.node.raft.state);
        if seen == self.last_seen && self.node.raft.election_elapsed != 0 {
            return;
        }
        self.last_seen = seen;
        let least = usize::from(self.election_ticks);
        let timeout = self.rng.random_range(least..2 * least);
        self.node.raft.set_randomized_election_timeout(timeout);
    }
}

/// A snapshot whose segments have arrived.
#[derive(Clone, Debug)]
pub struct ReceivedSnapshot {
    /// The last index that it covers.
    pub index: LogIndex,
    /// The term of that entry.
    pub last_term: u64,
    /// The membership as of that index.
    pub membership: Membership,
    /// The encoded manifest.
    pub manifest: bytes::Bytes,
}
