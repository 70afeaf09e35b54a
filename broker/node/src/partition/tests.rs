use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::pin;
use std::sync::mpsc;

use futures_util::FutureExt;
use vltava_base::limits::producers::ProducerLimit;
use vltava_base::limits::producers::policy::{Census, EXPIRATION_MS_MIN, Holder};
use vltava_metadata::limits::UserLimits;
use vltava_protocol::ids::{PartitionIndex, ProducerEpoch, Sequence, TopicName};
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::validate::Validated;
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_replication::replica::{AppendRejection, Output};
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::flush::FlushItem;
use vltava_storage::flusher::Flusher;
use vltava_storage::ids::FileId;
use vltava_storage::segment_file::SegmentFile;
use vltava_storage::state::Membership;

use super::admission::{Appended, Writer};
use super::producers::{PRODUCERS_PER_LOCK, ProducerOwner};
use super::*;
use crate::log_dir::append_quota::QUEUED_BYTES_MAX;
use crate::log_dir::{LogDir, LogDirConfig, OpenedLogDir};
use crate::peers::identity::NodeIdentity;

/// The only replica of a partition, after its election. The test runs the flusher.
struct Leader {
    partition: Arc<Partition>,
    log_dir: Arc<LogDir>,
    flusher: Flusher,
}

impl Leader {
    fn new() -> Self {
        let node = NodeId(1);
        let id = ReplicaId(1000);
        let opened = LogDir::open(Arc::new(SimDisk::new(0)), LogDirConfig::new(node));
        let OpenedLogDir { log_dir, flusher } = opened.unwrap();
        let image = PartitionImage::new(vec![(id, node)]);
        let config = Arc::new(TopicConfig::of_metadata());
        let tp = TopicPartition::new(TopicName::new("orders"), PartitionIndex(0));
        let key = (TopicId::ZERO, tp.partition);
        let (log, _) = log_dir.open_log(id, key, &image, config.log_config(i64::MAX)).unwrap();
        let queue = log_dir.queue.clone();
        let own = NodeIdentity {
            cluster_id: "c".to_owned(),
            node: node.0,
            directory_id: "d".to_owned(),
            broker_epoch: 1,
            directory_epoch: 1,
            address: String::new(),
            crashes: Vec::new(),
            key: None,
        };
        let partition = Partition::new(
            Identity { tp, topic_id: TopicId::ZERO, replica: id },
            &image,
            Peers::new(own, Arc::default(), Arc::default(), None),
            config,
            Replica::new(log, Durability::Fsync, GroupConfig::default(), queue),
            &log_dir,
            RaftMetrics::default(),
        );
        partition.start();
        partition.tick();
        let mut leader = Self { partition, log_dir, flusher };
        leader.flush();
        assert!(leader.partition.leadership().confirmed);
        leader
    }

    fn flush(&mut self) {
        while !self.log_dir.queue.is_empty() {
            for (_, ticket) in self.flusher.round().unwrap().completed {
                self.partition.on_durable(ticket);
            }
        }
    }
}

/// The first batch of a producer.
fn batch_of(producer: i64) -> Validated {
    let mut builder = BatchBuilder::new(Codec::None, None);
    builder.append(Timestamp(0), None, Some(b"value"), &[]);
    let fields = BatchFields {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
        ..BatchFields::default()
    };
    Validated::own(builder.build(&fields).unwrap())
}

fn append(partition: &Partition, batch: &Validated) -> Result<Appended, AppendRejection> {
    partition.append(&partition.admit(Writer::Http).unwrap(), batch, Timestamp(0))
}

#[tokio::test]
async fn panic_during_a_change_fences_the_replica_and_fails_its_waiters() {
    for has_output in [true, false] {
        let mut leader = Leader::new();
        let partition = leader.partition.clone();
        let admission = partition.admit(Writer::Http).unwrap();
        let mut ack = append(&partition, &batch_of(1)).unwrap().ack;
        let epoch = partition.leadership().epoch;
        let batch = batch_of(2);
        let write_without_proposing = |log: &mut PartitionLog| {
            log.write_ahead(epoch, &batch.batch, &batch.header, Timestamp(0)).unwrap();
            panic!("a planned panic");
        };
        let result: Result<Option<()>, _> = catch_unwind(AssertUnwindSafe(|| {
            if has_output {
                partition.drive(|replica, _| replica.with_log(write_without_proposing))
            } else {
                partition.with_log(write_without_proposing)
            }
        }));
        assert_eq!(result.unwrap_err().downcast_ref(), Some(&"a planned panic"));
        assert!(partition.replica.status().is_fenced && partition.leadership().is_offline);
        assert_eq!(ack.outcome(), Some(Err(ErrorCode::KafkaStorageError)));
        let retried = partition.append(&admission, &batch, Timestamp(0));
        assert!(matches!(retried, Err(AppendRejection::NotServing)), "{retried:?}");
        leader.flush();
        assert!(!leader.log_dir.queue.is_poisoned(), "the other replicas of the disk continue");
    }
}

#[tokio::test]
async fn producers_of_several_slices_expire_by_their_holder_and_lose_their_charges() {
    let partition = Leader::new().partition;
    let limits = Arc::new(UserLimits::default());
    let node_limit = ProducerLimit::new(1 << 30);
    let count = 2 * PRODUCERS_PER_LOCK + 2;
    for producer in 0..count {
        let batch = batch_of(producer as i64);
        let user = ["leak", "shop"][producer % 2];
        let owner =
            ProducerOwner { user, is_limited: true, limits: &limits, node_limit: &node_limit };
        partition.charge_producer(&batch.header, &owner, || true).unwrap();
        append(&partition, &batch).unwrap();
    }
    let now = Timestamp(EXPIRATION_MS_MIN);
    let mut census = Census::default();
    assert_eq!(partition.add_producers_to(&mut census, now), count);
    assert_eq!((census.expirations(count).len(), census.expirations(count - 1).len()), (0, 2));

    let expirations = [(Holder::User("leak".into()), EXPIRATION_MS_MIN)];
    partition.expire_producers_early(Timestamp(now.0 - 1), &expirations);
    assert_eq!(partition.producer_count(), count);
    partition.expire_producers_early(now, &expirations);
    let kept: Vec<_> = partition.producers().iter().map(|state| state.producer.0).collect();
    assert_eq!(kept, (1..count as i64).step_by(2).collect::<Vec<_>>());
    let usage: Vec<_> = limits.usage().into_iter().map(|it| (it.user, it.used)).collect();
    assert_eq!(usage, [("shop".into(), count / 2)]);
}

#[tokio::test]
async fn reader_responds_while_the_replica_is_stuck() {
    let partition = Leader::new().partition;
    let reader = PartitionReader::from(partition.clone());
    let before = reader.status();
    assert!(before.term > 0 && !reader.rejects_records());
    std::thread::scope(|scope| {
        let (locked, is_locked) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let partition = &partition;
        scope.spawn(move || {
            partition.with_replica(|replica| {
                replica.fence("planned", &mut Output::default());
                locked.send(()).unwrap();
                released.recv().unwrap_err();
            });
        });
        is_locked.recv().unwrap();
        assert_eq!(reader.status(), before);
        assert!(reader.producers().is_none() && reader.compaction_state(Timestamp(0)).is_none());
        assert!(partition.replica_ends().is_none() && !partition.takes_part());
        partition.on_node_gone(NodeId(1));
        assert!(partition.is_stuck() && partition.lock_holder().is_some());
        assert!(!partition.yield_to_majority());
        drop(release);
    });
    assert!(!partition.is_stuck() && partition.lock_holder().is_none());
    assert!(
        reader.status().is_fenced && reader.rejects_records(),
        "any release publishes the status"
    );
}

/// Otherwise their nodes would count as in sync as soon as they get new, empty replicas.
#[tokio::test]
async fn last_voter_removes_the_former_ones_from_the_isr() {
    let partition = Leader::new().partition;
    let voters = [ReplicaId(1000), ReplicaId(1001)];
    let assignment = [(voters[0], NodeId(1)), (voters[1], NodeId(2))];
    let epoch = partition.leadership().epoch;
    let before_the_move = InSync::new(epoch, PATIENCE_TICKS, &assignment, &voters, |_| true);
    *partition.in_sync.lock() = Some(Box::new(before_the_move));
    partition.drive(|_, _| ());
    for _ in 0..2 {
        assert!(partition.is_tick_due());
        partition.tick();
    }
    assert_eq!(partition.in_sync_nodes(), [NodeId(1)]);
    assert!(!partition.is_tick_due());
}

#[tokio::test]
async fn wait_for_capacity_ends_with_the_leadership() {
    let Leader { partition, log_dir, .. } = Leader::new();
    let path = Path::new("segment");
    let file = log_dir.disk.create(path, 1).unwrap();
    let file = Arc::new(SegmentFile { id: FileId::default(), path: path.into(), file });
    log_dir.queue.push([FlushItem::Write { file, position: 0, bytes: vec![0].into() }]);
    let mut waiting = pin!(partition.wait_for_capacity(QUEUED_BYTES_MAX as usize));
    assert!(waiting.as_mut().now_or_never().is_none());
    partition.wake();
    assert!(waiting.as_mut().now_or_never().is_none(), "a commit does not end it");
    partition.retire();
    assert!(waiting.now_or_never().is_some());
}

#[test]
fn slow_leader_yields_only_to_a_majority_without_it() {
    let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect::<Vec<_>>();
    for (voters, outgoing, usable, expected) in [
        (&[1, 2, 3][..], &[][..], &[2, 3][..], true),
        (&[1, 2, 3], &[], &[3], false),
        (&[1, 2, 3], &[], &[], false),
        (&[1, 2], &[], &[2], false),
        (&[1, 2, 3, 4], &[], &[2, 3], false),
        (&[1, 2, 3, 4, 5], &[], &[2, 3, 5], true),
        (&[2, 3, 4], &[1, 2, 5], &[2, 3, 4], false),
        (&[2, 3, 4], &[1, 2, 3], &[2, 3], true),
    ] {
        let membership =
            Membership { voters: ids(voters), outgoing: ids(outgoing), ..Membership::default() };
        assert_eq!(
            peers::can_elect(&membership, &ids(usable)),
            expected,
            "{membership:?} {usable:?}"
        );
    }
}
