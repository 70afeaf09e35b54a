//! The other replicas of a partition: messages to them, which of them are in sync, and leadership transfers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use vltava_base::supervisor::Watchdog;
use vltava_metadata::image::PartitionImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, TopicId};
use vltava_protocol::record::batch::BatchHeader;
use vltava_replication::in_sync::InSync;
use vltava_replication::replica::message::PeerBody;
use vltava_replication::replica::raft_node::RaftNode;
use vltava_replication::replica::vote_suspension::LogEnd;
use vltava_replication::replica::{Output, Replica};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::state::Membership;

use super::{AckFuture, Partition, Sender, wait};
use crate::peers::Peers;
use crate::peers::outbox::Urgency;

/// How long a node leads before it transfers the leadership to the preferred replica. A node that keeps
/// failing must not interrupt clients each time.
const LEADS_MIN: Duration = Duration::from_secs(30);
/// How long a node with a slow disk waits for a replica's lock, which a write may hold.
const YIELD_LOCK_WAIT: Duration = Duration::from_millis(10);

/// What a leader knows about a replica of its group.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaEnd {
    pub replica: ReplicaId,
    /// Whether it is one of the [established voters](RaftNode::established_voters).
    pub is_voter: bool,
    /// The end offset of its log, if it is known.
    pub offset: Option<Offset>,
}

impl Partition {
    /// See [`Peers::watchdog`](crate::peers::Peers::watchdog).
    pub(crate) fn watchdog(&self, work: &'static str) -> Watchdog {
        self.peers.watchdog(work)
    }

    /// Handles the failure of a node. If it was the leader, the first live replica in the order of preference
    /// starts an election at once, and the others a little later, without waiting for Raft's election
    /// timeout.
    pub fn on_node_gone(&self, node: NodeId) {
        let (gone, rank) = {
            let assignment = self.assignment.read();
            let Some((gone, _)) = assignment.iter().find(|(_, host)| *host == node) else { return };
            let alive = assignment.iter().filter(|(_, host)| self.peers.is_alive(*host));
            let (ready, full): (Vec<_>, Vec<_>) =
                alive.partition(|(_, host)| self.peers.has_space(*host));
            let mut order = ready.into_iter().chain(full);
            (*gone, order.position(|(it, _)| it == self.identity.replica))
        };
        let rank = rank.unwrap_or_default() as u32;
        // The ticker calls this, and has other work. A stuck replica cannot take part in an election.
        if let Some(replica) = self.replica.lock_unless_stuck() {
            self.drive_locked(replica, |replica, output| replica.on_peer_gone(gone, rank, output));
        }
    }

    /// Makes a quiescent replica take the next tick, which wakes it. This does not wait for its lock.
    pub(crate) fn end_quiescence(&self) {
        self.skippable_ticks.store(0, Ordering::Relaxed);
    }

    /// Handles the return of a node. It may have restarted and not know the leader.
    pub fn on_node_back(&self, node: NodeId) {
        if self.leadership().is_leader
            && self.assignment.read().iter().any(|(_, host)| *host == node)
        {
            self.drive(Replica::on_peer_back);
        }
    }

    /// See [`Replica::set_first_candidate`].
    pub fn set_first_candidate(&self, first: ReplicaId) {
        self.with_replica(|replica| replica.set_first_candidate(first));
    }

    /// See [`Replica::on_link_opened`].
    pub fn on_link_opened(&self) {
        self.drive(Replica::on_link_opened);
    }

    /// Lets the last one of two replicas lead alone if the metadata says that the other is permanently gone.
    pub fn drop_lost_voter(&self, is_gone: impl Fn(ReplicaId) -> bool) {
        if self.leadership().leader.is_none() {
            self.drive(|replica, output| replica.drop_lost_voter(is_gone, output));
        }
    }

    /// The term and index of the last entry, if this replica is in service. A new replica is empty until the
    /// leader has filled it.
    pub fn raft_log_end(&self) -> Option<LogEnd> {
        let replica = self.replica.lock();
        replica.group().map(|_| replica.log_end())
    }

    /// Unclean recovery: an operator has accepted the loss of the other replicas. See
    /// [`Replica::recover_unclean`].
    pub fn recover_unclean(
        &self,
        offset_bound: Offset,
        is_gone: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        self.drive(|replica, output| replica.recover_unclean(offset_bound, is_gone, output))
    }

    /// Announces to all nodes that this one leads.
    pub(super) fn announce(&self, in_sync: &InSync) {
        if self.topic_id() != TopicId::ZERO {
            let partition = self.identity.tp.partition;
            let own = self.peers.own_id();
            self.peers.announce(&in_sync.announcement(self.topic_id(), partition, own));
        }
    }

    /// Announces a new log start offset, if this node leads.
    pub(super) fn announce_log_start(&self, offset: Offset) {
        if let Some(in_sync) = &mut *self.in_sync.lock() {
            in_sync.set_log_start(offset);
            self.announce(in_sync);
        }
    }

    /// On a follower whose disk is full: deletes the segments before the log start that the leader has
    /// announced. Returns the new start, if it has changed. See
    /// [`PartitionLog::follow_log_start`](vltava_storage::log::PartitionLog::follow_log_start).
    pub(crate) fn follow_log_start(&self) -> Option<Offset> {
        // The later records of an internal topic replace the deleted ones, and this replica may lack them.
        if !self.append_quota.is_exhausted()
            || self.is_internal()
            || self.config().remote_storage_enable
        {
            return None;
        }
        let leader = self.peers.leaders.get(self.topic_id(), self.identity.tp.partition)?;
        self.drive(|replica, _| {
            if replica.leading().is_some() || replica.log()?.epochs().last() > leader.epoch {
                return None;
            }
            replica.with_log(|log| log.follow_log_start(leader.log_start_offset))?
        })
    }

    /// Whether this node leads, and the group has exactly the members that `image` specifies. False until
    /// this partition has applied that image, as it may still be moving to an older target.
    pub fn is_as_targeted(&self, image: &PartitionImage) -> bool {
        let replica = self.replica.lock();
        replica.leading().is_some()
            && replica.target() == image.target
            && replica.is_as_targeted()
            && replica.is_membership_durable()
            && **self.assignment.read() == *image.replicas
    }

    /// Resolves when a majority has persisted the current membership.
    pub fn confirm_members(&self) -> Result<AckFuture, ErrorCode> {
        let start = self.view().log_start_offset;
        self.drive(|replica, output| match replica.propose_log_start(start, output) {
            Ok(info) => Ok(wait(replica, &info, 1)),
            Err(rejected) => Err(rejected.code()),
        })
    }

    /// On a leader: writes the internal batch of the tests' cluster version, once per segment.
    pub fn write_next_kind(&self) {
        // The next call tries again.
        let _ = self.drive(Replica::propose_next_kind);
    }

    /// The [established voters](RaftNode::established_voters), as known to this replica.
    pub fn voters(&self) -> Vec<ReplicaId> {
        self.replica.lock().group().map_or_else(Vec::new, RaftNode::established_voters)
    }

    /// Whether this replica leads as the only voter, and would still be that after a restart.
    pub(crate) fn leads_alone(&self) -> bool {
        let Some(replica) = self.replica.lock_unless_stuck() else { return false };
        replica.leading().is_some()
            && replica.group().is_some_and(RaftNode::is_lone_voter)
            && replica.is_membership_durable()
    }

    /// Whether this replica votes, and so is neither being filled nor has lost the end of its log.
    pub fn is_complete(&self) -> bool {
        self.voters().contains(&self.identity.replica) && !self.replica.lock().abstains()
    }

    /// The end of each replica's log, as far as this leader knows. Reads the log. `None` if the local
    /// replica is stuck or out of service.
    pub fn replica_ends(&self) -> Option<Vec<ReplicaEnd>> {
        let replica = self.replica.lock_unless_stuck()?;
        let matched = replica.group()?.matched();
        let voters = replica.group()?.established_voters();
        drop(replica);
        let view = self.view();
        let end = |index: LogIndex| {
            if index > view.committed {
                return Some(view.log_end_offset);
            }
            let (_, _, batch) = view.batches(index..index.next(), 1).ok()?.into_iter().next()?;
            BatchHeader::parse(&batch).ok().map(|header| header.end_offset())
        };
        let describe = |(replica, index)| ReplicaEnd {
            replica,
            is_voter: voters.contains(&replica),
            offset: end(index),
        };
        Some(matched.into_iter().map(describe).collect())
    }

    /// The nodes with in-sync replicas; empty unless this node leads.
    pub fn in_sync_nodes(&self) -> Vec<NodeId> {
        self.in_sync.lock().as_ref().map_or_else(Vec::new, |in_sync| in_sync.nodes.clone())
    }

    /// The number of replicas.
    pub fn replica_count(&self) -> usize {
        self.assignment.read().len()
    }

    /// The number of in-sync replicas including this one, if this node leads.
    pub fn in_sync_count(&self) -> usize {
        self.in_sync.lock().as_ref().map_or(1, |in_sync| in_sync.nodes.len())
    }

    /// The preferred leader, if it is in sync, not damaged and not restoring a task's state, and this node
    /// has led in its place for some time.
    pub fn preferred_transferee(&self) -> Option<NodeId> {
        let in_sync = self.in_sync.lock();
        let in_sync =
            in_sync.as_ref().filter(|_| self.leads_since.lock().elapsed() >= LEADS_MIN)?;
        let (replica, preferred) = *self.assignment.read().first()?;
        let can_lead = preferred != self.peers.own_id()
            && in_sync.nodes.contains(&preferred)
            && !self.is_restoring_on(preferred)
            && !self.is_known_damaged(replica);
        can_lead.then_some(preferred)
    }

    /// Starts to transfer the leadership to the first other replica that is in sync and on a node that may
    /// lead. Nodes whose disk is full or slow, or that are restoring a task's state, come last. Returns
    /// whether there is one.
    pub fn transfer_leadership(&self, may_lead: impl Fn(NodeId) -> bool) -> bool {
        let Some(transferee) = self.transferee(may_lead) else { return false };
        self.drive(|replica, output| replica.transfer_to(transferee, output));
        true
    }

    /// Starts to transfer the leadership away from a slow disk, if the other in-sync voters with usable disks
    /// are a majority. This node may be unable to save its vote, so an election without such a majority would
    /// end the reads, too. Returns whether it has started.
    pub(crate) fn yield_to_majority(&self) -> bool {
        let Some(replica) = self.replica.try_lock_for(YIELD_LOCK_WAIT) else { return false };
        let is_usable = |node| node != self.peers.own_id() && self.peers.has_space(node);
        let usable: Vec<_> = {
            let in_sync = self.in_sync.lock();
            let members = in_sync.iter().flat_map(|it| it.replicas().iter().zip(&it.nodes));
            members.filter(|(_, node)| is_usable(**node)).map(|(id, _)| *id).collect()
        };
        if !can_elect(&replica.membership(), &usable) {
            return false;
        }
        let Some(transferee) = self.transferee(is_usable) else { return false };
        let may_resign = self.target_elects_without_leader(replica.target(), is_usable);
        self.drive_locked(replica, |replica, output| {
            if may_resign {
                replica.resign_if_blocked(output);
            }
            replica.transfer_to(transferee, output);
        });
        true
    }

    /// Whether the other replicas can still elect a leader if they have applied a further step of a move. Its
    /// voters are then the `target`, and perhaps still this leader.
    fn target_elects_without_leader(
        &self,
        target: &[ReplicaId],
        is_usable: impl Fn(NodeId) -> bool,
    ) -> bool {
        let others = target.iter().filter(|replica| **replica != self.identity.replica);
        let can_vote = |node| is_usable(node) && self.peers.is_alive(node);
        let votes = others.clone().filter(|it| self.node_of(**it).is_some_and(can_vote)).count();
        2 * votes > others.count() + 1
    }

    fn transferee(&self, may_lead: impl Fn(NodeId) -> bool) -> Option<ReplicaId> {
        let in_sync = self.in_sync.lock();
        let in_sync = in_sync.as_ref()?;
        let own = self.peers.own_id();
        let is_candidate =
            |node: NodeId| node != own && in_sync.nodes.contains(&node) && may_lead(node);
        let assignment = self.assignment.read();
        let candidates = assignment.iter().filter(|(_, node)| is_candidate(*node));
        let obstacles = |node| (!self.peers.has_space(node), self.is_restoring_on(node));
        candidates.min_by_key(|(_, node)| obstacles(*node)).map(|(replica, _)| *replica)
    }

    /// Passes messages to the links. Returns the replicas whose entries could not be sent, so that Raft sends
    /// them again.
    pub(super) fn send(&self, output: &mut Output<Sender>) -> Vec<ReplicaId> {
        if output.messages.is_empty() {
            return Vec::new();
        }
        let assignment = self.assignment.read();
        let newcomer = *self.newcomer.lock();
        let mut lost = Vec::new();
        let mut is_busy = None;
        for message in output.messages.drain(..) {
            let to = message.to;
            // Requests wait until the local replica of an internal log has the commit index.
            let urgency = match &message.body {
                PeerBody::Append { entries, .. } if entries.is_empty() && !self.is_internal() => {
                    let note = || self.commits.lock().note(Instant::now());
                    if *is_busy.get_or_insert_with(note) {
                        Urgency::Replaceable
                    } else {
                        Urgency::Deferrable
                    }
                }
                PeerBody::Append { .. } if output.sends_read => Urgency::Reserved,
                PeerBody::AppendResponse { reject: false, .. }
                    if output.responds_to_empty_append && !self.is_internal() =>
                {
                    Urgency::Deferrable
                }
                _ => Urgency::Urgent,
            };
            let has_entries =
                matches!(&message.body, PeerBody::Append { entries, .. } if !entries.is_empty());
            let mut known = assignment.iter().chain(&newcomer);
            let host = known.find(|(replica, _)| *replica == to).map(|(_, node)| *node);
            let is_sent = host.is_some_and(|host| self.peers.send(host, message, urgency));
            if !is_sent && has_entries && !lost.contains(&to) {
                lost.push(to);
            }
        }
        lost
    }

    /// The node of another replica, if it is known.
    pub(super) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let assignment = self.assignment.read();
        let newcomer = *self.newcomer.lock();
        let mut known = assignment.iter().chain(&newcomer);
        known.find(|(id, _)| *id == replica).map(|(_, node)| *node)
    }
}

/// Whether these replicas are a majority of the voters, and during joint consensus also of the old voters.
pub(super) fn can_elect(membership: &Membership, replicas: &[ReplicaId]) -> bool {
    let are_majority = |voters: &[ReplicaId]| {
        2 * voters.iter().filter(|it| replicas.contains(it)).count() > voters.len()
    };
    are_majority(&membership.voters)
        && (membership.outgoing.is_empty() || are_majority(&membership.outgoing))
}

/// Raft's election timeout, in ticks of 100 ms. It is the node timeout: a shorter one would replace leaders
/// on nodes that do not count as failed yet.
pub(crate) fn election_ticks(peers: &Peers) -> u16 {
    u16::try_from(peers.timeout().as_millis() / 100).unwrap_or(u16::MAX)
}
