//! Builds images from sequences of records.

use vltava_storage::log::{OFFSETS_SKIPPED, next_after_loss};

use super::*;

fn id(n: u128) -> TopicId {
    TopicId(uuid::Uuid::from_u128(n))
}

fn topic(name: &str, n: u128, replicas: &[u64]) -> MetadataRecord {
    MetadataRecord::Topic {
        name: name.into(),
        id: id(n),
        partitions: replicas.iter().map(|&replica| vec![(replica, 1)]).collect(),
        config: Overrides::new(),
    }
}

fn apply(image: &mut MetadataImage, record: MetadataRecord) -> Result<(), Contradiction> {
    image.apply(image.applied, record)
}

#[test]
fn topics_are_created_and_deleted() {
    let mut image = MetadataImage::default();
    apply(&mut image, topic("a.b", 1, &[1000, 1001])).unwrap();
    apply(&mut image, topic("c", 2, &[1002])).unwrap();
    let before = image.clone();
    assert_eq!(image.topic("a.b").unwrap().id, id(1));
    assert_eq!(&*image.topic_by_id(id(2)).unwrap().name, "c");
    assert_eq!((image.topic_count(), image.partition_count()), (2, 3));
    assert_eq!(image.next_replica_id, 1003);
    assert_eq!(image.colliding("a_b").map(|name| &**name), Some("a.b"));
    assert_eq!(image.colliding("a.b"), None);

    apply(&mut image, MetadataRecord::TopicDeleted { id: id(1) }).unwrap();
    assert_eq!((image.topic("a.b"), image.topic_by_id(id(1))), (None, None));
    assert_eq!((image.topic_count(), image.partition_count()), (1, 1));
    assert_eq!(image.colliding("a_b"), None);
    assert_eq!(image.next_replica_id, 1003, "replica ids never return");
    assert_eq!(image.applied, Offset(3));
    assert!(before.topic("a.b").is_some(), "an older image keeps its moment");
    let names = |topics: &mut dyn Iterator<Item = &Arc<TopicImage>>| -> Vec<String> {
        topics.map(|topic| topic.name.to_string()).collect()
    };
    assert_eq!(names(&mut before.topics_gone_in(&image)), ["a.b"]);
    apply(&mut image, topic("a.b", 3, &[1003])).unwrap();
    assert_eq!(names(&mut before.topics_gone_in(&image)), ["a.b"], "it is another one");
    assert_eq!(names(&mut image.topics_unlike(&before)), ["a.b"]);
}

#[test]
fn new_partitions_follow_the_existing_ones() {
    let mut image = MetadataImage::default();
    apply(&mut image, topic("a", 1, &[1000, 1001])).unwrap();
    let before = image.topic("a").unwrap().clone();
    let added = vec![vec![(1002, 1)], vec![(1003, 2)]];
    apply(&mut image, MetadataRecord::Partitions { id: id(1), added }).unwrap();
    let grown = image.topic("a").unwrap();
    assert_eq!(grown.partitions[..2], before.partitions);
    assert_eq!(grown.partitions[3].replicas, [(ReplicaId(1003), NodeId(2))]);
    assert_eq!((grown.id, before.partitions.len()), (id(1), 2));
    assert_eq!((image.partition_count(), image.next_replica_id), (4, 1004));
    apply(&mut image, MetadataRecord::TopicDeleted { id: id(1) }).unwrap();
    assert_eq!(image.partition_count(), 0);
}

#[test]
fn a_node_that_lost_its_disk_gets_new_replicas() {
    let members = |directory_ids: [&str; 2]| {
        let member = |(node, directory_id): (i32, &str)| MetadataReplica {
            replica: ReplicaId(node as u64),
            node,
            directory_id: directory_id.into(),
            address: "h:1".into(),
            key: String::new(),
            leaves: false,
        };
        let members = (1..).zip(directory_ids).map(member).collect();
        MetadataRecord::Controllers { members, voters: vec![ReplicaId(1)] }
    };
    let mut image = MetadataImage::default();
    apply(&mut image, members(["a", "b"])).unwrap();
    let partitions = vec![vec![(1000, 1), (1001, 2)], vec![(1002, 2)], vec![(1003, 1)]];
    let name = "t".to_owned();
    let config = Overrides::new();
    apply(&mut image, MetadataRecord::Topic { name, id: id(1), partitions, config }).unwrap();
    apply(&mut image, members(["a", "b"])).unwrap();
    assert_eq!(image.next_replica_id, 1004);

    apply(&mut image, members(["a", "c"])).unwrap();
    let topic = image.topic("t").unwrap();
    let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect::<Vec<_>>();
    assert_eq!(topic.partitions[0].target, ids(&[1000, 1004]));
    assert_eq!(topic.partitions[0].founders, ids(&[1000, 1001]), "for ever");
    assert_eq!(topic.partitions[1].founders, ids(&[1005]), "nobody else has its log");
    let restarted = topic.partitions[1].first_state(ReplicaId(1005));
    assert_eq!(
        (restarted.vote.term, restarted.log_start.epoch_before),
        (100_001, LeaderEpoch(100_001))
    );
    assert_eq!(topic.partitions[2].target, ids(&[1003]));
    assert_eq!(image.controllers.partition().observers, ids(&[2]));
    assert!(image.has_deleted(ReplicaId(1001)));
}

#[test]
fn partition_restarts_after_all_offsets_that_it_has_used() {
    let mut image = MetadataImage::default();
    let index = PartitionIndex(0);
    apply(&mut image, topic("a", 1, &[1000])).unwrap();
    assert_eq!(image.raise_offset_bound(id(1), index, Offset(1 << 40)), None, "not finalized");
    apply(&mut image, MetadataRecord::Version { version: ClusterVersion::V6 }).unwrap();
    let mut end = Offset::ZERO;
    let mut records = 0;
    // The records that a leader has reported, and those that it has appended since.
    for (reported, later) in [(7, 0), (0, 0), (999_999_990, 25), (0, 400_000_000), (1 << 40, 9)] {
        if let Some(record) = image.raise_offset_bound(id(1), index, end + reported) {
            apply(&mut image, record).unwrap();
            records += 1;
        }
        end = end + reported + later;
        assert!(image.topic("a").unwrap().partitions[0].offset_bound() >= end);
        image.replace_replicas(NodeId(1));
        let partition = &image.topic("a").unwrap().partitions[0];
        let first = partition.first_offset(partition.founders[0]);
        assert!(first >= end, "{first} after {end}");
        end = first;
    }
    assert_eq!(records, 2);
    let partition = &image.topic("a").unwrap().partitions[0];
    let term = partition.first_state(partition.founders[0]).vote.term;
    assert_eq!(term, 500_001, "only the restarts use up epochs");
}

#[test]
fn partition_restarts_after_a_skip_that_only_lost_metadata_knew() {
    for (is_finalized, losses, billions) in [(false, 1, 1), (true, 1, 5), (true, 2, 9)] {
        let mut image = MetadataImage::default();
        apply(&mut image, topic("a", 1, &[1000])).unwrap();
        if is_finalized {
            apply(&mut image, MetadataRecord::Version { version: ClusterVersion::V6 }).unwrap();
        }
        image.reach((0..losses).fold(image.applied, |end, _| next_after_loss(end)));
        image.replace_replicas(NodeId(1));
        let partition = &image.topic("a").unwrap().partitions[0];
        let first = partition.first_offset(partition.founders[0]);
        assert_eq!(first, Offset(billions * OFFSETS_SKIPPED), "{is_finalized} {losses}");
        let epoch = partition.first_state(partition.founders[0]).log_start.epoch_before;
        assert_eq!(i64::from(epoch.0), 1 + billions * 100_000, "{is_finalized} {losses}");
        assert_eq!(image.snapshot_len(), 1 + usize::from(is_finalized), "the bound is a record");
    }
}

#[test]
fn restart_protects_the_objects_of_epochs_that_repairs_have_skipped() {
    let mut image = MetadataImage::default();
    apply(&mut image, topic("a", 1, &[1000])).unwrap();
    image.set_was_tiered(id(1));
    let mut first_epoch = VIRTUAL_EPOCH;
    for _ in 0..2 {
        image.replace_replicas(NodeId(1));
        let protected = image.restart_epochs[&(id(1), PartitionIndex(0))];
        // The metadata does not know that each repair or lost tail skips 1,000 epochs.
        assert!(protected.0 > first_epoch.0 + 99 * 1000);
        first_epoch = protected;
    }
}

#[test]
fn suspects_are_in_snapshots_until_their_topic_is_deleted() {
    let mut image = MetadataImage::default();
    apply(&mut image, topic("a", 1, &[1000])).unwrap();
    image.set_was_tiered(id(1));
    let found_at = vltava_protocol::ids::Timestamp(1);
    let suspects = Suspects { base_offset: Offset(5), end_offset: Offset(9), found_at };
    let record = MetadataRecord::Suspects { id: id(1), partition: 0, suspects };
    apply(&mut image, record.clone()).unwrap();
    assert!(image.snapshot().any(|it| it == record));
    apply(&mut image, MetadataRecord::TopicDeleted { id: id(1) }).unwrap();
    apply(&mut image, record).unwrap();
    assert!(image.suspects.is_empty());
}

#[test]
fn a_log_that_contradicts_itself_is_rejected() {
    let mut image = MetadataImage::default();
    apply(&mut image, topic("a", 1, &[1000])).unwrap();
    apply(&mut image, MetadataRecord::Cluster { id: "x".into() }).unwrap();
    apply(&mut image, MetadataRecord::ProducerIds { next: 1000 }).unwrap();
    let same = image.clone();
    for record in [
        topic("a", 2, &[1001]),
        topic("b", 1, &[1001]),
        MetadataRecord::TopicDeleted { id: id(9) },
        MetadataRecord::Partitions { id: id(9), added: Vec::new() },
        MetadataRecord::TopicConfig { id: id(9), config: Overrides::new() },
        MetadataRecord::Cluster { id: "y".into() },
        MetadataRecord::ProducerIds { next: 1000 },
    ] {
        apply(&mut image, record.clone()).expect_err(&format!("{record:?}"));
    }
    assert_eq!(image, same);
}

#[test]
fn configs_replace_what_was_set() {
    let mut image = MetadataImage::default();
    apply(&mut image, topic("a", 1, &[1000])).unwrap();
    let config: Overrides = [("retention.ms".to_owned(), "1".to_owned())].into();
    apply(&mut image, MetadataRecord::TopicConfig { id: id(1), config: config.clone() }).unwrap();
    assert_eq!(image.topic("a").unwrap().config, config);
    let node = MetadataRecord::BrokerConfig { node: Some(1), config: config.clone() };
    apply(&mut image, node).unwrap();
    let all = MetadataRecord::BrokerConfig { node: None, config: config.clone() };
    apply(&mut image, all).unwrap();
    assert_eq!(image.broker_configs.get(&NodeId(1)), Some(&config));
    assert_eq!(*image.cluster_config, config);
}
