//! A lone voter with a log of several segments, and two learners on nodes to which it has no link.

use tokio::time::timeout;
use vltava_base::telemetry::metrics::RaftMetrics;
use vltava_metadata::config::layers::{Layers, Overrides};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::image::PartitionImage;
use vltava_protocol::ids::{
    LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition,
};
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_replication::replica::message::{PeerBody, PeerMessage};
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_replication::replica::{Output, Replica};
use vltava_storage::disk::Disk;
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{Durability, LogConfig, PartitionLog};
use vltava_storage::state::{LogStart, Membership, ReplicaState, VoteState};

use super::*;
use crate::log_dir::{LogDir, LogDirConfig, OpenedLogDir};
use crate::partition::Identity;
use crate::peers::Peers;
use crate::peers::identity::NodeIdentity;

/// Longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);
const TERM: u64 = 2;

/// Replica N is on node N. Each batch has a record of `value_bytes`, and a segment of its own.
fn leader(disk: &SimDisk, value_bytes: usize) -> Arc<Partition> {
    let [own, learners @ ..] = [1, 2, 3].map(ReplicaId);
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let opened = LogDir::open(disk.clone(), LogDirConfig::new(NodeId(1)));
    let OpenedLogDir { log_dir, mut flusher } = opened.unwrap();
    let queue = &log_dir.queue;
    let membership = Membership { learners: learners.into(), ..Membership::alone(own) };
    let epoch = LeaderEpoch(1);
    let offset = Offset::ZERO;
    let state = ReplicaState {
        vote: VoteState { term: 1, vote: 0, commit: LogIndex(1) },
        log_start: LogStart { first_index: LogIndex(2), epoch_before: epoch, offset },
        memberships: vec![(LogIndex(1), membership)],
        ..ReplicaState::default()
    };
    let config = LogConfig { segment_bytes: 1000, ..LogConfig::default() };
    let mut log = PartitionLog::create(disk, own, config, state).unwrap();
    for index in 2..7 {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(0), None, Some(&vec![b'v'; value_bytes]), &[]);
        let fields = BatchFields {
            base_offset: log.end_offset(),
            leader_epoch: epoch,
            ..Default::default()
        };
        log.append(LogIndex(index), epoch, &builder.build(&fields).unwrap()).unwrap();
    }
    let tp = TopicPartition::new("t", PartitionIndex(0));
    let partition = Partition::new(
        Identity { tp, topic_id: TopicId::ZERO, replica: own },
        &image(),
        peers(),
        Arc::new(TopicConfig::effective(
            &Overrides::new(),
            &Layers::of_start(&Settings::default()),
        )),
        Replica::new(log, Durability::Fsync, GroupConfig::default(), queue.clone()),
        &log_dir,
        RaftMetrics::default(),
    );
    partition.start();
    while !queue.is_empty() {
        for (_, ticket) in flusher.round().unwrap().completed {
            partition.on_durable(ticket);
        }
    }
    partition
}

fn image() -> PartitionImage {
    PartitionImage {
        founders: vec![ReplicaId(1)],
        replicas: [1, 2, 3].map(|id| (ReplicaId(id), NodeId(id as i32))).into(),
        target: Vec::new(),
        observers: Vec::new(),
        adding: Vec::new(),
        replication_factor: 3,
        losses: 0,
        extra_billions: 0,
        is_apart: false,
    }
}

fn peers() -> Arc<Peers> {
    let identity = NodeIdentity {
        cluster_id: "c".to_owned(),
        node: 1,
        directory_id: "1".to_owned(),
        broker_epoch: 1,
        directory_epoch: 1,
        address: String::new(),
        crashes: Vec::new(),
        key: None,
    };
    Peers::new(identity, Arc::default(), Arc::default(), None)
}

/// Returns the task that reads for the learner on `node`, which has acknowledged the first batch.
fn read_for(partition: &Arc<Partition>, node: i32) -> impl Future<Output = ()> + use<> {
    let (index, hint_index) = (LogIndex(2), LogIndex(0));
    let body =
        PeerBody::AppendResponse { index, reject: false, hint_index, hint_term: 0, commit: index };
    read_after(partition, node, body)
}

/// Returns the task of the read that this response of the learner on `node` causes.
fn read_after(
    partition: &Arc<Partition>,
    node: i32,
    body: PeerBody,
) -> impl Future<Output = ()> + use<> {
    let message = PeerMessage { from: ReplicaId(node as u64), to: ReplicaId(1), term: TERM, body };
    let mut output = Output::default();
    partition.with_replica(|replica| replica.step(message, &mut output)).unwrap();
    let memory = partition.peers.catch_up_memory(NodeId(node));
    let read = output.reads.into_iter().find(|read| read.to == ReplicaId(node as u64)).unwrap();
    catch_up(Arc::downgrade(partition), memory, read)
}

/// Waits until no read for the node holds or awaits memory.
async fn await_released(memory: &Pool) {
    drop(timeout(TIMEOUT, memory.acquire(usize::MAX)).await.unwrap());
}

#[tokio::test]
async fn memory_is_released_however_a_read_ends() {
    for event in ["no link", "new leader", "deletion", "failed read"] {
        let disk = SimDisk::new(0);
        let partition = leader(&disk, 1000);
        let memory = partition.peers.catch_up_memory(NodeId(2));
        let read = read_for(&partition, 2);
        match event {
            "new leader" => {
                let body = PeerBody::HeartbeatResponse { commit: LogIndex(1) };
                let (from, to) = (ReplicaId(3), ReplicaId(1));
                partition.step(NodeId(3), PeerMessage { from, to, term: TERM + 1, body });
            }
            "deletion" => partition.retire(),
            "failed read" => drop(disk.crash()),
            _ => {}
        }
        timeout(TIMEOUT, read).await.unwrap();
        await_released(&memory).await;
        // Two more failures in the next minutes would be reported, but only after a first one.
        let now = Instant::now();
        for minutes in [0, 3] {
            let at = now + Duration::from_mins(minutes);
            partition.catch_up_failures.note(WORK, Duration::from_hours(1), at);
        }
        assert_eq!(partition.keeps_failing_catch_up(), event == "failed read", "{event}");
    }
}

#[tokio::test]
async fn stalled_node_does_not_delay_the_reads_for_another() {
    let partition = leader(&SimDisk::new(0), 1000);
    let stalled = partition.peers.catch_up_memory(NodeId(2));
    let unsent = stalled.acquire(usize::MAX).await;
    let mut waiting = pin!(read_for(&partition, 2));
    tokio::select! {
        biased;
        () = &mut waiting => panic!("a read has not waited for its memory"),
        done = timeout(TIMEOUT, read_for(&partition, 3)) => done.unwrap(),
    }
    assert_eq!(stalled.waiting(), 1);
    drop(unsent);
    timeout(TIMEOUT, waiting).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failed_read_delays_only_the_next_read_for_its_follower() {
    let disk = SimDisk::new(0);
    let partition = leader(&disk, 1000);
    drop(disk.crash());
    let begun = tokio::time::Instant::now();
    read_for(&partition, 2).await;
    read_for(&partition, 3).await;
    assert_eq!(begun.elapsed(), Duration::ZERO);
    read_after(&partition, 2, PeerBody::HeartbeatResponse { commit: LogIndex(2) }).await;
    assert_eq!(begun.elapsed(), RETRY_PAUSE);
}

#[tokio::test]
async fn large_batch_waits_for_memory_of_its_own_size() {
    let partition = leader(&SimDisk::new(0), READ_BYTES);
    let memory = partition.peers.catch_up_memory(NodeId(2));
    let mut unsent = memory.acquire(usize::MAX).await;
    unsent.shrink_to(unsent.amount() - READ_BYTES);
    let mut read = pin!(read_for(&partition, 2));
    while memory.waiting() == 0 {
        tokio::select! {
            () = &mut read => panic!("the batch was read without enough memory"),
            () = tokio::task::yield_now() => {}
        }
    }
    drop(unsent);
    timeout(TIMEOUT, read).await.unwrap();
    await_released(&memory).await;
}

#[test]
fn batches_keep_their_reservation_until_the_last_slice_is_dropped() {
    let pool = Pool::new(READ_BYTES);
    let batch = |index| (LogIndex(index), LeaderEpoch(1), Bytes::from(vec![7; 100]));
    let batches = owning(vec![batch(1), batch(2)], pool.try_reserve(READ_BYTES).unwrap());
    let unsent = batches[0].2.slice(99..);
    drop(batches);
    assert_eq!((&unsent[..], pool.used()), (&[7][..], 2 * (100 + BATCH_OVERHEAD_BYTES)));
    drop(unsent);
    assert_eq!(pool.used(), 0);
}
