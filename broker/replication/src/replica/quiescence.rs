//! Idle groups are quiescent: they need neither ticks nor heartbeats.
//!
//! ```text
//! leader      idle for a while, all have its log  ──Heartbeat { is_quiescent }──>  looks again now and then
//! followers   have all of it, and it is committed                                  wait to be woken
//! ```
//!
//! Instead of heartbeats, the connection between two nodes shows that the leaders on them are alive.
//! When a node fails, [`Replica::on_peer_gone`] wakes the other replicas of its groups. They quiesce again
//! without it if they are a majority. When the node returns, [`Replica::on_peer_back`] wakes the
//! leader, which sends the missing entries. If a leader stops without notice, its followers wake by
//! themselves after some time.
//!
//! **Invariant:** a quiescent replica ignores only ticks. Everything else wakes it.

use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::state::Membership;

use super::message::{PeerBody, PeerMessage};
use super::raft_node::{RaftNode, Role};
use super::{Output, Replica, State};

/// Idle ticks before a leader becomes quiescent.
const QUIET_TICKS: u32 = 20;
/// Ticks after which a quiescent leader checks whether its followers are still there.
const LEADER_QUIESCENCE_TICKS: u32 = 300;
/// Ticks after which a quiescent follower expects to have heard from its
/// leader: three of the leader's checks.
const FOLLOWER_QUIESCENCE_TICKS: u32 = 900;

impl<W> Replica<W> {
    /// Whether this replica needs ticks. A leader without other members does not, unless work is left.
    pub fn needs_ticks(&self) -> bool {
        match &self.state {
            State::Active(group) => {
                group.has_peers()
                    || group.role() != Role::Leader
                    || group.log().has_failed_write()
                    || group.log().config().durability != group.durability()
                    || self.suspension.is_some()
                    || !self.is_as_targeted()
                    || !self.sent.peers().is_empty()
            }
            State::Opening { has_ticked, .. } => !has_ticked,
            State::Fenced(_) | State::Retired | State::Taken => false,
        }
    }

    /// How many ticks may be skipped.
    pub fn skippable_ticks(&self) -> u32 {
        self.skippable_ticks
    }

    /// Ends the quiescence, for a caller that has skipped its ticks.
    pub fn end_quiescence(&mut self) {
        self.skippable_ticks = 0;
    }

    /// Handles the loss of another replica's node, which Raft would notice only after an election
    /// timeout. If that replica led, the remaining ones campaign one after the other: rank 0 at once, each
    /// further one a pause later.
    pub fn on_peer_gone(&mut self, peer: ReplicaId, rank: u32, output: &mut Output<W>) {
        self.wake();
        match self.group() {
            Some(group) if group.leader() == Some(peer) => self.on_leader_gone(rank, output),
            Some(_) => self.guarded(output, |replica, _| replica.active().lose_sight_of(peer)),
            None => {}
        }
    }

    /// Handles the return of another replica's node. A leader sends a heartbeat at once.
    pub fn on_peer_back(&mut self, output: &mut Output<W>) {
        self.wake();
        self.guarded(output, |replica, _| replica.active().ping());
    }

    /// Wakes the followers of a leader that stops while its node lives.
    /// Otherwise they would notice it late.
    pub(super) fn rouse_followers(&self, output: &mut Output<W>) {
        if self.role() != Role::Leader {
            return;
        }
        let Membership { voters, outgoing, learners, .. } = self.membership();
        let members = voters.into_iter().chain(outgoing).chain(learners);
        for peer in members.filter(|peer| *peer != self.id) {
            self.send(
                peer,
                PeerBody::Heartbeat { commit: LogIndex(0), is_quiescent: false },
                output,
            );
        }
    }

    /// Wakes the leader when a replica that cannot reach it asks for votes. The request also wakes this
    /// follower, which would mistake the silence of a leader that stays quiescent for a failure.
    pub(super) fn wake_leader(&self, output: &mut Output<W>) {
        let following = self.group().filter(|group| group.role() == Role::Follower);
        if let Some(leader) = following.and_then(RaftNode::leader) {
            let none = LogIndex(0);
            // Index 0 acknowledges nothing.
            let body = PeerBody::AppendResponse {
                index: none,
                reject: false,
                hint_index: none,
                hint_term: 0,
                commit: none,
            };
            self.send(leader, body, output);
        }
    }

    pub(super) fn wake(&mut self) {
        (self.skippable_ticks, self.quiet_ticks) = (0, 0);
        self.away = Vec::new();
    }

    /// Makes a leader quiescent when its group has been idle for a while, and announces that to the
    /// followers. Nodes that are away do not prevent it: they may stay away for days, and would
    /// keep all their groups awake.
    pub(super) fn quiesce_if_idle(
        &mut self,
        is_away: impl Fn(ReplicaId) -> bool,
        output: &mut Output<W>,
    ) {
        let leading = self.group().filter(|group| group.role() == Role::Leader);
        self.away = leading
            .map_or_else(Vec::new, |group| group.peers().filter(|it| is_away(*it)).collect());
        if self.role() != Role::Leader || !self.is_quiet() {
            self.quiet_ticks = 0;
            return;
        }
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
        if self.quiet_ticks < QUIET_TICKS
            || !self.group().is_some_and(|group| group.has_contact_except(&self.away))
        {
            return;
        }
        let before = output.messages.len();
        self.guarded(output, |replica, _| replica.active().ping());
        for message in &mut output.messages[before..] {
            if let PeerBody::Heartbeat { is_quiescent, .. } = &mut message.body {
                *is_quiescent = true;
            }
        }
        self.save_progress();
        self.skippable_ticks = LEADER_QUIESCENCE_TICKS;
    }

    /// Whether a replica stays quiescent after this message.
    pub(super) fn keeps_quiescence(message: &PeerMessage) -> bool {
        matches!(
            message.body,
            PeerBody::Heartbeat { is_quiescent: true, .. } | PeerBody::HeartbeatResponse { .. }
        )
    }

    /// Makes a follower quiescent together with its leader, if it has everything that is committed.
    pub(super) fn quiesce_with(&mut self, leader: ReplicaId) {
        let follows = self.group().is_some_and(|group| group.leader() == Some(leader));
        if follows && self.is_quiet() {
            self.save_progress();
            self.skippable_ticks = FOLLOWER_QUIESCENCE_TICKS;
        } else {
            self.wake();
        }
    }

    /// Whether nothing is under way that needs ticks.
    pub(super) fn is_quiet(&self) -> bool {
        let Some(group) = self.group() else { return false };
        group.is_quiet_but_for(&self.away)
            && self.suspension.is_none()
            && self.received.is_none()
            && self.campaign_in.is_none()
            && self.pending.is_empty()
            && !self.unpersisted.has_steps()
            && !group.log().has_failed_write()
            && group.log().config().durability == group.durability()
            && (group.role() != Role::Leader || self.is_as_targeted())
    }
}
