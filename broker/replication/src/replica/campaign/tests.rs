//! A new group of three replicas whose starts, links, messages and syncs come in any order, without ticks.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset};
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::disk::Disk;
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::flusher::{FlushQueue, Flusher};
use vltava_storage::ids::LogIndex;
use vltava_storage::log::{Durability, LogConfig, PartitionLog};
use vltava_storage::state::{LogStart, Membership, ReplicaState, VoteState};
use vltava_storage::wal::{self, WalConfig};

use super::*;
use crate::in_sync::{InSync, PATIENCE_TICKS, RaftProgress};
use crate::replica::message::{Payload, PeerEntry, PeerMessage};
use crate::replica::raft_node::GroupConfig;
use crate::replica::unclean_recovery::continue_alone;

const REPLICAS: [ReplicaId; 3] = [ReplicaId(1), ReplicaId(2), ReplicaId(3)];
/// The index of the first leader's first entry.
const FIRST_INDEX: LogIndex = LogIndex(2);

/// One direction between two nodes. Appends have a link of their own.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Link {
    from: ReplicaId,
    to: ReplicaId,
    is_data: bool,
}

enum Event {
    Start(ReplicaId),
    Open(Link),
    Deliver(Link),
    Durable(ReplicaId),
}

struct Group {
    disk: Arc<dyn Disk>,
    queue: Arc<FlushQueue>,
    flusher: Flusher,
    replicas: HashMap<ReplicaId, Replica<()>>,
    /// The open links, with their messages in flight.
    links: HashMap<Link, VecDeque<PeerMessage>>,
    /// The completed tickets that each replica has not seen yet.
    tickets: HashMap<ReplicaId, VecDeque<u64>>,
    due: Vec<Event>,
}

impl Group {
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(0));
        let recovered = wal::recover(disk.clone(), WalConfig::default()).unwrap();
        let queue = Arc::new(FlushQueue::default());
        let flusher = Flusher::new(recovered, disk.clone(), queue.clone());
        let mut due = Vec::from(REPLICAS.map(Event::Start));
        for from in REPLICAS {
            for to in REPLICAS.into_iter().filter(|to| *to != from) {
                due.extend([false, true].map(|is_data| Event::Open(Link { from, to, is_data })));
            }
        }
        let replicas = HashMap::new();
        let links = HashMap::new();
        let tickets = HashMap::new();
        Self { disk, queue, flusher, replicas, links, tickets, due }
    }

    /// Creates a replica with a log that `prepare` has changed.
    fn create(&self, id: ReplicaId, prepare: impl FnOnce(&mut PartitionLog)) -> Replica<()> {
        let membership = Membership { voters: REPLICAS.into(), ..Membership::default() };
        let epoch_before = LeaderEpoch(1);
        let offset = Offset::ZERO;
        let state = ReplicaState {
            vote: VoteState { term: 1, vote: 0, commit: LogIndex(1) },
            log_start: LogStart { first_index: FIRST_INDEX, epoch_before, offset },
            memberships: vec![(LogIndex(1), membership)],
            ..ReplicaState::default()
        };
        let mut log =
            PartitionLog::create(self.disk.clone(), id, LogConfig::default(), state).unwrap();
        prepare(&mut log);
        Replica::new(log, Durability::Fsync, GroupConfig::default(), self.queue.clone())
    }

    fn handle(&mut self, event: &Event) {
        match *event {
            Event::Start(id) => {
                let mut replica = self.create(id, |_| {});
                replica.set_first_candidate(REPLICAS[0]);
                self.replicas.insert(id, replica);
                self.drive(id, |replica, _| replica.start());
            }
            Event::Open(link) => {
                self.links.insert(link, VecDeque::new());
                self.drive(link.from, Replica::on_link_opened);
            }
            Event::Deliver(link) => {
                let message = self.links.get_mut(&link).and_then(VecDeque::pop_front).unwrap();
                self.drive(link.to, |replica, output| replica.step(message, output).unwrap());
            }
            Event::Durable(id) => {
                let ticket = self.tickets.get_mut(&id).and_then(VecDeque::pop_front).unwrap();
                self.drive(id, |replica, output| replica.on_durable(ticket, output));
            }
        }
    }

    /// Handles events until none is due.
    fn settle(&mut self) {
        while let Some(event) = self.due.pop() {
            self.handle(&event);
        }
    }

    /// Calls a replica, if it exists. Drops its messages for links that are not open.
    fn drive(&mut self, id: ReplicaId, call: impl FnOnce(&mut Replica<()>, &mut Output<()>)) {
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        let mut output = Output::default();
        call(replica, &mut output);
        for message in output.messages {
            let is_data = matches!(message.body, PeerBody::Append { .. });
            let link = Link { from: id, to: message.to, is_data };
            if let Some(in_flight) = self.links.get_mut(&link) {
                in_flight.push_back(message);
                self.due.push(Event::Deliver(link));
            }
        }
        for (id, ticket) in self.flusher.round().unwrap().completed {
            self.tickets.entry(id).or_default().push_back(ticket);
            self.due.push(Event::Durable(id));
        }
    }
}

#[test]
fn new_group_commits_on_all_replicas_without_a_tick() {
    for seed in 0..300 {
        let mut group = Group::new();
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        while !group.due.is_empty() {
            // Mostly the newest event, so that a start or a link can be many messages late.
            let last = group.due.len() - 1;
            let at = if rng.random_bool(0.5) { last } else { rng.random_range(0..=last) };
            let event = group.due.remove(at);
            group.handle(&event);
        }
        for id in REPLICAS {
            let raft = group.replicas[&id].group().unwrap();
            let state = (raft.leader(), raft.term(), raft.log().committed());
            assert_eq!(state, (Some(REPLICAS[0]), 2, FIRST_INDEX), "seed {seed}, replica {id}");
        }
    }
}

#[test]
fn follower_that_lacks_skipped_offsets_is_fenced_as_diverged() {
    let mut group = Group::new();
    group.settle();
    let batch = InternalBatch::encode(Offset(1 << 30), LeaderEpoch(2), InternalKind::Fence, &[]);
    let entry = PeerEntry { index: FIRST_INDEX.next(), term: 2, payload: Payload::Batch(batch) };
    let body = PeerBody::Append {
        prev_index: FIRST_INDEX,
        prev_term: 2,
        commit: FIRST_INDEX,
        durability: Durability::Fsync,
        entries: vec![entry],
    };
    let [from, to, _] = REPLICAS;
    let follower = group.replicas.get_mut(&to).unwrap();
    follower.step(PeerMessage { from, to, term: 2, body }, &mut Output::default()).unwrap();
    assert!(follower.has_diverged() && follower.fenced().is_some());
}

#[test]
fn idle_leader_does_not_promote_a_former_member_that_lacks_skipped_offsets() {
    let (mut group, [leader, former, _]) = (Group::new(), REPLICAS);
    group.due.retain(|event| matches!(event, Event::Open(_)));
    // Both logs end with the same index and epoch.
    let epoch = LeaderEpoch(1);
    let fields =
        BatchFields { base_offset: Offset::ZERO, leader_epoch: epoch, ..Default::default() };
    let lost = BatchBuilder::new(Codec::None, None).build_spanning(&fields, 0).unwrap();
    let replicas = [
        group.create(leader, |log| continue_alone(log, 1, Offset::ZERO).unwrap()),
        group.create(former, |log| log.append(FIRST_INDEX, epoch, &lost).unwrap()),
    ];
    for replica in replicas {
        let id = replica.id();
        group.replicas.insert(id, replica);
        group.drive(id, |replica, _| replica.start());
    }
    group.drive(leader, |it, _| it.set_target(&[leader, former], &[], LogConfig::default()));
    for _ in 0..20 {
        // The disk is slower than the ticks.
        for _ in 0..3 {
            group.drive(leader, |replica, output| replica.tick(|_| false, output));
        }
        group.settle();
    }
    let Membership { voters, learners, .. } = group.replicas[&leader].membership();
    assert_eq!((voters, learners), (vec![leader], vec![former]));
    assert!(group.replicas[&former].has_diverged());
    let log = group.replicas[&leader].log().unwrap();
    assert_eq!(log.end_offset(), Offset(1_000_000_000));
    let kinds = (FIRST_INDEX.0..=log.last_index().0).filter_map(|it| log.internal_at(LogIndex(it)));
    assert_eq!(kinds.filter(|kind| *kind == InternalKind::LogStart).count(), 1);
}

#[test]
fn grown_group_survives_its_leader_as_soon_as_all_replicas_are_in_sync() {
    let [leader, followers @ ..] = REPLICAS;
    let assignment: Vec<_> = REPLICAS.into_iter().zip([1, 2, 3].map(NodeId)).collect();
    for seed in 0..20 {
        let mut group = Group::new();
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        group.due.retain(|event| matches!(event, Event::Open(_)));
        for id in REPLICAS {
            let alone = Membership::alone(leader);
            let replica = group.create(id, |log| log.set_membership(LogIndex(1), alone));
            group.replicas.insert(id, replica);
            group.drive(id, |replica, _| replica.start());
        }
        group.settle();
        group.drive(leader, |it, _| it.set_target(&REPLICAS, &[], LogConfig::default()));
        let mut in_sync =
            InSync::new(LeaderEpoch(2), PATIENCE_TICKS, &assignment, &[leader], |_| true);
        let is_full = (0..1000).any(|_| {
            if group.due.is_empty() {
                group.drive(leader, |replica, output| replica.tick(|_| false, output));
            } else {
                let at = rng.random_range(0..group.due.len());
                let event = group.due.remove(at);
                group.handle(&event);
            }
            let raft = group.replicas[&leader].group().unwrap();
            in_sync.tick(&assignment, &RaftProgress::of(raft), |_| true);
            in_sync.replicas() == REPLICAS || raft.established_voters().len() == REPLICAS.len()
        });
        assert!(is_full, "seed {seed}");

        group.replicas.remove(&leader);
        group.due.retain(|event| !matches!(event, Event::Deliver(link) if link.from == leader));
        for id in followers.repeat(100) {
            group.drive(id, |replica, output| replica.tick(|_| false, output));
            group.settle();
        }
        assert!(group.replicas.values().any(|it| it.role() == Role::Leader), "seed {seed}");
    }
}

#[test]
fn transfer_to_a_removed_replica_has_failed_only_if_it_had_begun() {
    let mut group = Group::new();
    let removed = ReplicaId(4);
    group.settle();
    let leader = group.replicas.get_mut(&REPLICAS[0]).unwrap();
    for has_begun in [false, true] {
        let log = leader.state.log_mut().unwrap();
        leader.sent.offered(removed, FIRST_INDEX, log);
        if has_begun {
            leader.sent.chunk(removed, FIRST_INDEX, FIRST_INDEX, 0, log);
        }
        let mut output = Output::default();
        leader.tick(|_| false, &mut output);
        assert_eq!(output.has_failed_transfer, has_begun);
    }
}

#[test]
fn new_leader_counts_a_learner_as_empty_only_after_it_has_rejected_an_append() {
    let ([former, leader, _], learner) = (REPLICAS, ReplicaId(4));
    // The former leader's first entry is followed by the one that adds the learner.
    let probed = FIRST_INDEX.next();
    for (is_empty, hint_index, hint_term) in [(true, LogIndex(0), 0), (false, FIRST_INDEX, 2)] {
        let mut group = Group::new();
        group.settle();
        group.drive(former, |replica, output| {
            replica.set_target(&REPLICAS, &[learner], LogConfig::default());
            replica.tick(|_| false, output);
        });
        group.settle();
        group.drive(former, |replica, output| replica.transfer_to(leader, output));
        group.settle();
        let raft = group.replicas[&leader].group().unwrap();
        assert!(raft.matched().contains(&(learner, LogIndex(0))));
        assert!(raft.may_have_entries(learner));

        let body = PeerBody::AppendResponse {
            index: probed,
            reject: true,
            hint_index,
            hint_term,
            commit: hint_index,
        };
        let message = PeerMessage { from: learner, to: leader, term: raft.term(), body };
        group.drive(leader, |replica, output| replica.step(message, output).unwrap());
        assert_eq!(group.replicas[&leader].group().unwrap().may_have_entries(learner), !is_empty);
    }
}

#[test]
fn no_replica_commits_until_a_frozen_leader_thaws_or_learns_of_a_lost_tail() {
    for is_tail_lost in [false, true] {
        let mut group = Group::new();
        group.settle();
        let [leader, follower, _] = REPLICAS;
        group.drive(leader, |replica, output| {
            replica.freeze();
            replica.propose_log_start(Offset::ZERO, output).unwrap();
        });
        group.settle();
        for log in group.replicas.values().map(|replica| replica.log().unwrap()) {
            assert_eq!((log.committed(), log.last_index()), (FIRST_INDEX, FIRST_INDEX.next()));
        }
        group.drive(leader, |replica, output| {
            assert!(!replica.thaw_if_idle());
            if is_tail_lost {
                let body = PeerBody::TailLost { nonce: 1, last_index: FIRST_INDEX, last_term: 2 };
                replica
                    .step(PeerMessage { from: follower, to: leader, term: 2, body }, output)
                    .unwrap();
                assert!(replica.group().unwrap().matched().contains(&(follower, LogIndex(0))));
            } else {
                replica.thaw(output);
            }
            assert_eq!(replica.log().unwrap().committed(), FIRST_INDEX.next());
        });
    }
}

#[test]
fn leader_whose_disk_hangs_resigns_during_a_membership_change() {
    let [stalled, other, _] = REPLICAS;
    let mut group = Group::new();
    group.settle();
    let settle = |group: &mut Group| {
        while let Some(event) = group.due.pop() {
            if !matches!(event, Event::Durable(id) if id == stalled) {
                group.handle(&event);
            }
        }
    };
    group.drive(stalled, |replica, output| {
        replica.set_target(&REPLICAS, &[ReplicaId(4)], LogConfig::default());
        replica.tick(|_| false, output);
        replica.propose_log_start(Offset::ZERO, output).unwrap();
    });
    settle(&mut group);
    group.drive(stalled, Replica::resign_if_blocked);
    for _ in 0..100 {
        for id in REPLICAS {
            group.drive(id, |replica, output| replica.tick(|_| false, output));
            settle(&mut group);
        }
    }
    let raft = group.replicas[&other].group().unwrap();
    assert!(raft.leader().is_some_and(|leader| leader != stalled));
    assert_eq!(raft.log().committed(), raft.log().last_index());
}
