//! A lone voter with a log of many segments, and two learners that have none of its batches.

use std::io;

use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_storage::disk::Disk;
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::flusher::{FlushQueue, Flusher};
use vltava_storage::ids::SegmentId;
use vltava_storage::log::{Durability, LogConfig, PartitionLog};
use vltava_storage::state::{LogStart, Membership, ReplicaState, VoteState};
use vltava_storage::wal::{self, WalConfig};

use super::*;
use crate::replica::message::{PeerBody, PeerMessage};
use crate::replica::raft_node::GroupConfig;
use crate::replica::{Output, Replica};

const LEADER: ReplicaId = ReplicaId(1);
const LEARNERS: [ReplicaId; 2] = [ReplicaId(2), ReplicaId(3)];
const FIRST: u64 = 2;
/// The index of the leader's own first entry.
const LAST: u64 = 42;
const TERM: u64 = 2;

struct Leader {
    replica: Replica<()>,
    output: Output<()>,
}

impl Leader {
    /// Each message has one entry.
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(0));
        let recovered = wal::recover(disk.clone(), WalConfig::default()).unwrap();
        let queue = Arc::new(FlushQueue::default());
        let mut flusher = Flusher::new(recovered, disk.clone(), queue.clone());
        let membership = Membership { learners: LEARNERS.into(), ..Membership::alone(LEADER) };
        let epoch_before = LeaderEpoch(1);
        let offset = Offset::ZERO;
        let state = ReplicaState {
            vote: VoteState { term: 1, vote: 0, commit: LogIndex(1) },
            log_start: LogStart { first_index: LogIndex(FIRST), epoch_before, offset },
            memberships: vec![(LogIndex(1), membership)],
            ..ReplicaState::default()
        };
        let config = LogConfig { segment_bytes: 400, ..LogConfig::default() };
        let mut log = PartitionLog::create(disk, LEADER, config, state).unwrap();
        for index in FIRST..LAST {
            let base_offset = log.end_offset();
            let leader_epoch = epoch_before;
            let fields = BatchFields { base_offset, leader_epoch, ..Default::default() };
            let batch = BatchBuilder::new(Codec::None, None).build_spanning(&fields, 0).unwrap();
            log.append(LogIndex(index), leader_epoch, &batch).unwrap();
        }
        let config = GroupConfig { append_bytes_max: 1, ..GroupConfig::default() };
        let mut replica = Replica::new(log, Durability::Fsync, config, queue.clone());
        replica.start();
        while !queue.is_empty() {
            for (_, ticket) in flusher.round().unwrap().completed {
                replica.on_durable(ticket, &mut Output::default());
            }
        }
        assert_eq!(replica.leading(), Some(LeaderEpoch(TERM as i32)));
        Self { replica, output: Output::default() }
    }

    fn receive(&mut self, from: ReplicaId, term: u64, body: PeerBody) {
        self.replica.step(PeerMessage { from, to: LEADER, term, body }, &mut self.output).unwrap();
    }

    fn acknowledge(&mut self, from: ReplicaId, index: u64) {
        let body = PeerBody::AppendResponse {
            index: LogIndex(index),
            reject: false,
            hint_index: LogIndex(0),
            hint_term: 0,
            commit: LogIndex(index),
        };
        self.receive(from, TERM, body);
    }

    /// A learner reports that it has the log up to `index`.
    fn find(&mut self, learner: ReplicaId, index: u64) {
        self.acknowledge(learner, index);
        self.output.messages.clear();
    }

    fn heartbeat(&mut self, from: ReplicaId) {
        self.receive(from, TERM, PeerBody::HeartbeatResponse { commit: LogIndex(1) });
    }

    /// Starts the only requested read.
    fn start(&mut self) -> StartedRead {
        assert_eq!(self.output.reads.len(), 1);
        self.replica.start_read(self.output.reads.remove(0)).unwrap()
    }

    fn complete(&mut self, started: StartedRead) {
        let batches = started.read(u64::MAX);
        self.replica.on_read(started, batches, &mut self.output).unwrap();
    }

    /// Takes the indexes of the entries that were sent.
    fn take_sent(&mut self) -> Vec<u64> {
        let entries = self.output.messages.drain(..).flat_map(|message| match message.body {
            PeerBody::Append { entries, .. } => entries,
            _ => Vec::new(),
        });
        entries.map(|entry| entry.index.0).collect()
    }
}

#[test]
fn each_read_sends_one_message_until_the_end_of_the_log() {
    let mut leader = Leader::new();
    leader.find(LEARNERS[0], FIRST);
    for index in FIRST + 1..=LAST {
        // Neither a second read nor the entries that are in memory overtake the pending read.
        leader.heartbeat(LEARNERS[0]);
        let started = leader.start();
        leader.complete(started);
        assert_eq!(leader.take_sent(), [index]);
        assert!(std::mem::take(&mut leader.output.sends_read));
    }
    assert!(leader.output.reads.is_empty());
    assert!(leader.replica.log().unwrap().is_resident(LogIndex(LAST - 1)));
}

#[test]
fn pending_read_does_not_delay_another_follower_at_the_same_index() {
    let mut leader = Leader::new();
    leader.find(LEARNERS[0], FIRST);
    let _stalled = leader.start();
    leader.find(LEARNERS[1], FIRST);
    let started = leader.start();
    leader.complete(started);
    assert_eq!(leader.output.messages[0].to, LEARNERS[1]);
    assert_eq!(leader.take_sent(), [FIRST + 1]);
}

#[test]
fn dropped_or_failed_read_is_repeated_at_the_next_response() {
    let mut leader = Leader::new();
    leader.find(LEARNERS[0], FIRST);
    drop(leader.start());
    leader.heartbeat(LEARNERS[0]);
    let started = leader.start();
    let failed = Err(io::Error::other("planned").into());
    assert!(leader.replica.on_read(started, failed, &mut leader.output).is_err());
    assert!(leader.output.reads.is_empty(), "a failing disk is not read in a loop");
    leader.heartbeat(LEARNERS[0]);
    let started = leader.start();
    leader.complete(started);
    assert_eq!(leader.take_sent(), [FIRST + 1]);
}

#[test]
fn read_follows_the_progress_of_its_follower() {
    let mut leader = Leader::new();
    leader.find(LEARNERS[0], FIRST);
    leader.acknowledge(LEARNERS[0], 5);
    let outdated = leader.start();
    assert_eq!(outdated.range.indexes().start, LogIndex(6));
    leader.acknowledge(LEARNERS[0], 9);
    leader.complete(outdated);
    assert!(leader.take_sent().is_empty() && !leader.output.sends_read);
    let started = leader.start();
    leader.complete(started);
    assert_eq!(leader.take_sent(), [10]);
}

#[test]
fn damage_fences_the_replica_only_if_it_has_led_during_the_whole_read() {
    for is_deposed in [false, true] {
        let mut leader = Leader::new();
        leader.find(LEARNERS[0], FIRST);
        let started = leader.start();
        if is_deposed {
            let body = PeerBody::HeartbeatResponse { commit: LogIndex(1) };
            leader.receive(LEARNERS[1], TERM + 1, body);
        }
        let segment = SegmentId(1);
        let reason = "planned".to_owned();
        let damaged = Err(ReadError::Damaged { segment, position: 0, reason });
        let result = leader.replica.on_read(started, damaged, &mut leader.output);
        assert_eq!([result.is_ok(), leader.replica.fenced().is_none()], [is_deposed; 2]);
    }
}
