use std::sync::mpsc;

use vltava_protocol::ids::{PartitionIndex, TopicName};
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::flusher::Flusher;

use super::*;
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
        let (node, id) = (NodeId(1), ReplicaId(1000));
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
            log_dir.append_quota.clone(),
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
        assert!(partition.is_stuck());
        drop(release);
    });
    assert!(!partition.is_stuck());
    assert!(
        reader.status().is_fenced && reader.rejects_records(),
        "any release publishes the status"
    );
}
