//! Tables of requests and the Kafka errors that they must produce.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Offset;

use super::*;
use crate::config::broker::{ClusterFlags, Flags};
use crate::config::settings::Settings;

pub(super) fn config(sets: &[&str]) -> BrokerConfig {
    let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
    let settings = Settings::collect(None, [], &sets).unwrap().settings;
    let flags = Flags {
        node_id: NodeId(1),
        data_dir: "data".into(),
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: None,
        advertise_external: None,
        admin: None,
        http: None,
        registry: None,
        postgres: None,
        cluster: ClusterFlags::default(),
    };
    BrokerConfig::new(flags, settings).unwrap()
}

fn image(brokers: i32) -> MetadataImage {
    let mut image = MetadataImage::default();
    for node in 1..=brokers {
        let host = format!("node{node}");
        let version = ClusterVersion::FIRST;
        let record = {
            let listeners = BTreeMap::new();
            MetadataRecord::Broker {
                node,
                host,
                port: 9092,
                rack: None,
                version,
                listeners,
                external: None,
            }
        };
        image.apply(image.applied, record).unwrap();
    }
    image
}

fn ids() -> impl Iterator<Item = TopicId> {
    (1..).map(|n| TopicId(uuid::Uuid::from_u128(n)))
}

fn create(
    image: &mut MetadataImage,
    topics: &[NewTopic],
    sets: &[&str],
) -> Vec<Result<CreatedTopic, ErrorCode>> {
    let config = config(sets);
    let mut ids = ids().skip(image.topic_count());
    create_topics(image, topics, &config, &mut || ids.next().unwrap())
        .into_iter()
        .map(|decision| match decision {
            Ok((record, created)) => {
                image.apply(image.applied, record.unwrap()).unwrap();
                Ok(created)
            }
            Err(error) => {
                assert!(!error.to_string().is_empty());
                Err(error.code())
            }
        })
        .collect()
}

fn counts(name: &str, partitions: i32, replication_factor: i32) -> NewTopic {
    NewTopic { name: name.into(), partitions, replication_factor, ..NewTopic::default() }
}

fn manual(name: &str, assignments: &[(i32, &[i32])]) -> NewTopic {
    let nodes = |nodes: &[i32]| nodes.iter().map(|&node| NodeId(node)).collect();
    let assignments = assignments
        .iter()
        .map(|&(partition, brokers)| (PartitionIndex(partition), nodes(brokers)))
        .collect();
    NewTopic { assignments, ..counts(name, -1, -1) }
}

fn with_config(key: &str, value: &str) -> NewTopic {
    let configs = vec![(key.to_owned(), Some(value.to_owned()))];
    NewTopic { configs, ..counts("t", 1, 1) }
}

#[test]
fn invalid_creation_gets_kafka_errors() {
    use ErrorCode::{
        InvalidConfig, InvalidPartitions, InvalidReplicaAssignment, InvalidReplicationFactor,
        InvalidRequest, InvalidTopicException, PolicyViolation, TopicAlreadyExists,
    };
    let long = "x".repeat(250);
    for (topic, expected) in [
        (counts("there.is", 1, 1), TopicAlreadyExists),
        (counts("there_is", 1, 1), InvalidTopicException),
        (counts("", 1, 1), InvalidTopicException),
        (counts(".", 1, 1), InvalidTopicException),
        (counts("..", 1, 1), InvalidTopicException),
        (counts("a b", 1, 1), InvalidTopicException),
        (counts("a/b", 1, 1), InvalidTopicException),
        (counts(&long, 1, 1), InvalidTopicException),
        (counts("__cluster_metadata", 1, 1), InvalidRequest),
        (counts("t", 0, 1), InvalidPartitions),
        (counts("t", -2, 1), InvalidPartitions),
        (counts("t", 10_001, 1), PolicyViolation),
        (counts("t", i32::MAX, 1), PolicyViolation),
        (counts("t", 1, 0), InvalidReplicationFactor),
        (counts("t", 1, -2), InvalidReplicationFactor),
        (counts("t", 1, 4), InvalidReplicationFactor),
        (counts("t", 0, 0), InvalidReplicationFactor),
        (manual("t", &[(0, &[])]), InvalidReplicaAssignment),
        (manual("t", &[(0, &[1, 1])]), InvalidReplicaAssignment),
        (manual("t", &[(0, &[9])]), InvalidReplicaAssignment),
        (manual("t", &[(0, &[1]), (0, &[2])]), InvalidReplicaAssignment),
        (manual("t", &[(0, &[1]), (2, &[2])]), InvalidReplicaAssignment),
        (manual("t", &[(1, &[1])]), InvalidReplicaAssignment),
        (manual("t", &[(-1, &[1])]), InvalidReplicaAssignment),
        (manual("t", &[(0, &[1, 2]), (1, &[1])]), InvalidReplicaAssignment),
        (NewTopic { partitions: 1, ..manual("t", &[(0, &[1])]) }, InvalidRequest),
        (NewTopic { replication_factor: 1, ..manual("t", &[(0, &[1])]) }, InvalidRequest),
        (with_config("no.such.key", "1"), InvalidConfig),
        (with_config("segment.bytes", "1"), InvalidConfig),
        (with_config("cleanup.policy", "shred"), InvalidConfig),
    ] {
        let mut image = image(3);
        create(&mut image, &[counts("there.is", 1, 1)], &[])[0].as_ref().unwrap();
        let got = create(&mut image, std::slice::from_ref(&topic), &[]);
        assert_eq!(got, [Err(expected)], "{topic:?}");
        assert_eq!(image.topic_count(), 1);
    }
}

#[test]
fn topics_of_one_request_are_decided_independently() {
    let mut image = image(1);
    let request = [
        counts("a", 2, 1),
        counts("twice", 1, 1),
        counts("b", 0, 1),
        counts("twice", 1, 1),
        counts("x.y", 1, 1),
        counts("x_y", 1, 1),
    ];
    let got: Vec<_> = create(&mut image, &request, &[])
        .into_iter()
        .map(|result| result.map(|created| created.partitions))
        .collect();
    let duplicate = Err(ErrorCode::InvalidRequest);
    assert_eq!(
        got,
        [
            Ok(2),
            duplicate,
            Err(ErrorCode::InvalidPartitions),
            duplicate,
            Ok(1),
            Err(ErrorCode::InvalidTopicException),
        ]
    );
}

#[test]
fn many_topics_of_one_request_share_the_limit() {
    let request = [counts("a", 6000, 1), counts("b", 6000, 1)];
    let rejected = Err(ErrorCode::PolicyViolation);
    assert_eq!(create(&mut image(1), &request, &[]), [rejected.clone(), rejected]);
    assert!(create(&mut image(1), &request[..1], &[])[0].is_ok());
}

#[test]
fn defaults_and_replica_ids_are_filled_in() {
    let mut image = image(3);
    let sets = ["num.partitions=4", "default.replication.factor=2"];
    let created = create(&mut image, &[counts("a", -1, -1)], &sets);
    let created = created[0].as_ref().unwrap();
    assert_eq!((created.partitions, created.replication_factor), (4, 2));
    create(&mut image, &[manual("b", &[(1, &[2, 1]), (0, &[3, 1])])], &[]);
    let mut seen = BTreeSet::new();
    for topic in image.topics() {
        for (replica, _) in topic.partitions.iter().flat_map(|partition| &partition.replicas) {
            assert!(replica.0 >= crate::image::FIRST_REPLICA_ID && seen.insert(*replica));
        }
    }
    assert_eq!(seen.len(), 12);
    assert_eq!(image.next_replica_id, 1012);
    let b = image.topic("b").unwrap();
    assert_eq!(b.partition(PartitionIndex(0)).unwrap().replicas[0].1, NodeId(3));
    assert_eq!(b.partition(PartitionIndex(2)), None);
    assert_eq!(b.partition(PartitionIndex(-1)), None);
}

fn grow(image: &mut MetadataImage, topics: &[MorePartitions]) -> Vec<Result<usize, ErrorCode>> {
    create_partitions(image, topics)
        .into_iter()
        .map(|decision| match decision {
            Ok((record, id)) => {
                image.apply(image.applied, record.unwrap()).unwrap();
                Ok(image.topic_by_id(id).unwrap().partitions.len())
            }
            Err(error) => Err(error.code()),
        })
        .collect()
}

fn more(topic: &str, count: i32, assignments: Option<&[&[i32]]>) -> MorePartitions {
    let nodes = |nodes: &&[i32]| nodes.iter().map(|&node| NodeId(node)).collect();
    let assignments = assignments.map(|all| all.iter().map(nodes).collect());
    MorePartitions { topic: topic.into(), count, assignments, is_by_pipeline: false }
}

#[test]
fn invalid_partition_increase_gets_kafka_errors() {
    use ErrorCode::{
        InvalidPartitions, InvalidReplicaAssignment, PolicyViolation, UnknownTopicOrPartition,
    };
    for (wanted, expected) in [
        (more("nobody", 3, None), UnknownTopicOrPartition),
        (more("a b", 3, None), UnknownTopicOrPartition),
        (more("t", 2, None), InvalidPartitions),
        (more("t", 1, None), InvalidPartitions),
        (more("t", 0, None), InvalidPartitions),
        (more("t", i32::MIN, None), InvalidPartitions),
        (more("t", 10_003, None), PolicyViolation),
        (more("t", i32::MAX, None), PolicyViolation),
        (more("t", 4, Some(&[&[1, 2]])), InvalidReplicaAssignment),
        (more("t", 4, Some(&[])), InvalidReplicaAssignment),
        (more("t", 3, Some(&[&[]])), InvalidReplicaAssignment),
        (more("t", 3, Some(&[&[1]])), InvalidReplicaAssignment),
        (more("t", 3, Some(&[&[1, 9]])), InvalidReplicaAssignment),
        (more("t", 3, Some(&[&[2, 2]])), InvalidReplicaAssignment),
    ] {
        let mut image = image(3);
        create(&mut image, &[counts("t", 2, 2)], &[])[0].as_ref().unwrap();
        assert_eq!(grow(&mut image, std::slice::from_ref(&wanted)), [Err(expected)], "{wanted:?}");
    }
}

#[test]
fn a_grown_topic_keeps_its_replication_and_its_partitions() {
    let mut image = image(3);
    create(&mut image, &[counts("t", 2, 2), counts("u", 1, 1)], &[]);
    let before = image.topic("t").unwrap().clone();
    let wanted = [more("t", 6, None), more("u", 3, Some(&[&[3], &[2]]))];
    assert_eq!(grow(&mut image, &wanted), [Ok(6), Ok(3)]);
    let after = image.topic("t").unwrap();
    assert_eq!(after.partitions[..2], before.partitions);
    assert!(after.partitions.iter().all(|partition| partition.replicas.len() == 2));
    let u = &image.topic("u").unwrap().partitions;
    assert_eq!((u[1].replicas[0].1, u[2].replicas[0].1), (NodeId(3), NodeId(2)));
    let replicas = image.topics().flat_map(|topic| &topic.partitions).flat_map(|p| &p.replicas);
    let ids: BTreeSet<_> = replicas.map(|(replica, _)| *replica).collect();
    assert_eq!(ids.len(), 6 * 2 + 3, "no replica id is given twice");
}

#[test]
fn partition_increases_share_the_limit_and_count_names_once() {
    let mut image = image(1);
    create(&mut image, &[counts("t", 1, 1), counts("u", 1, 1), counts("v", 1, 1)], &[]);
    let wanted =
        [more("t", 9001, None), more("u", 9001, None), more("v", 2, None), more("v", 3, None)];
    let twice = Err(ErrorCode::InvalidRequest);
    let expected = [Ok(9001), Err(ErrorCode::PolicyViolation), twice, twice];
    assert_eq!(grow(&mut image, &wanted), expected);
}

#[test]
fn internal_topics_bring_their_own_settings() {
    let mut image = image(1);
    let config = config(&[]);
    let offsets = automatic(&image, OFFSETS_TOPIC, &config);
    let plain = automatic(&image, "plain", &config);
    let got = create(&mut image, &[offsets, plain], &[]);
    let shape: Vec<_> =
        got.iter().flatten().map(|topic| (topic.partitions, topic.replication_factor)).collect();
    assert_eq!(shape, [(50, 1), (1, 1)]);
    let config = &image.topic(OFFSETS_TOPIC).unwrap().config;
    assert_eq!(config["cleanup.policy"], "compact");
    assert_eq!(config["segment.bytes"], "4194304");
    assert!(image.topic("plain").unwrap().config.is_empty());
}

#[test]
fn leaders_are_assigned_round_robin_across_topics() {
    for (nodes, replicas) in [(3, 3), (4, 3), (4, 2), (5, 3), (1, 1)] {
        let mut image = image(nodes);
        let mut leads = BTreeMap::<i32, usize>::new();
        for n in 0..nodes * 4 {
            let name = format!("t{n}");
            create(&mut image, &[counts(&name, 1, replicas)], &[])[0].as_ref().unwrap();
            let partition = &image.topic(&name).unwrap().partitions[0];
            *leads.entry(partition.replicas[0].1.0).or_default() += 1;
        }
        assert!(leads.len() == nodes as usize && leads.values().all(|n| *n == 4), "{leads:?}");
    }
}

#[test]
fn deletion_finds_topics_by_name_and_id() {
    let mut image = image(1);
    let created = create(&mut image, &[counts("a", 1, 1), counts("b", 1, 1)], &[]);
    let b = created[1].as_ref().unwrap().id;
    let name = |name: &str| TopicRef::Name(name.into());
    let delete = |topics: &[TopicRef], sets: &[&str]| -> Vec<_> {
        delete_topics(&image, topics, &config(sets))
            .into_iter()
            .map(|decision| decision.map(|(_, (name, _))| name.to_string()).map_err(|e| e.code()))
            .collect()
    };
    assert_eq!(
        delete(&[name("a"), TopicRef::Id(b), name("c"), TopicRef::Id(TopicId::ZERO)], &[]),
        [
            Ok("a".into()),
            Ok("b".into()),
            Err(ErrorCode::UnknownTopicOrPartition),
            Err(ErrorCode::UnknownTopicId),
        ]
    );
    let twice = Err(ErrorCode::InvalidRequest);
    assert_eq!(delete(&[name("b"), TopicRef::Id(b)], &[]), [twice.clone(), twice.clone()]);
    assert_eq!(delete(&[name("c"), name("c")], &[]), [twice.clone(), twice.clone()]);
    assert_eq!(delete(&[TopicRef::Id(b), TopicRef::Id(b)], &[]), [twice.clone(), twice]);
    assert_eq!(
        delete(&[name("a")], &["delete.topic.enable=false"]),
        [Err(ErrorCode::TopicDeletionDisabled)]
    );
}

#[test]
fn producer_ids_come_in_blocks_until_they_run_out() {
    let mut image = MetadataImage::default();
    let (record, first) = allocate_producer_ids(&image).unwrap();
    image.apply(Offset(0), record.unwrap()).unwrap();
    let (record, second) = allocate_producer_ids(&image).unwrap();
    assert_eq!((first, second), (0..1000, 1000..2000));
    image.apply(Offset(1), record.unwrap()).unwrap();
    let last = MetadataRecord::ProducerIds { next: i64::MAX - 3 };
    image.apply(Offset(2), last).unwrap();
    assert_eq!(allocate_producer_ids(&image), Err(ControlError::NoProducerIds));
}

#[test]
fn a_node_registers_once_and_when_it_moves() {
    let mut image = MetadataImage::default();
    let info = |port| BrokerInfo {
        host: "h".into(),
        port,
        rack: Some("r".into()),
        version: ClusterVersion::FIRST,
        listeners: BTreeMap::new(),
        external: None,
    };
    let member = |node: i32, directory_id: &str| MetadataReplica {
        replica: ReplicaId(node as u64),
        node,
        directory_id: directory_id.into(),
        address: format!("h{node}:1"),
        key: String::new(),
        leaves: false,
    };
    let other = ("other", ClusterVersion::NEXT);
    let records = register(
        &image,
        ("cluster", ClusterVersion::FIRST),
        &[member(1, "a")],
        NodeId(1),
        &info(1),
    )
    .unwrap();
    // The cluster, its version, its controller, the node.
    assert_eq!(records.len(), 4);
    for record in records {
        image.apply(image.applied, record).unwrap();
    }
    assert_eq!(register(&image, other, &[], NodeId(1), &info(1)), Ok(vec![]));
    assert_eq!(register(&image, other, &[], NodeId(1), &info(2)).unwrap().len(), 1);
    // A node without the cluster's secret has no key. One key never replaces another.
    for (key, expected) in [("k", "k"), ("l", "k"), ("", ""), ("l", "l")] {
        let own = MetadataReplica { key: key.into(), ..member(1, "a") };
        for record in register(&image, other, &[own], NodeId(1), &info(1)).unwrap() {
            image.apply(image.applied, record).unwrap();
        }
        assert_eq!(image.controllers.members[0].key, expected);
    }
    let mut leaving = image.clone();
    Arc::make_mut(&mut leaving.controllers).members[0].leaves = true;
    let rejected = register(&leaving, other, &[], NodeId(1), &info(2));
    assert_eq!(rejected, Err(ControlError::NoNode(NodeId(1))));
    assert_eq!(image.cluster_id, "cluster");
    for (directory_id, expected) in [("a", "l"), ("another", "")] {
        let (_, members) = admit(&image, NodeId(1), directory_id, "h:1", true).unwrap();
        assert_eq!(members[0].key, expected, "the key belongs to the directory");
    }

    let mut admit = |node: i32, directory_id: &str, has_lost: bool| {
        let admitted = admit(&image, NodeId(node), directory_id, "h:1", has_lost);
        let (record, members) = admitted.unwrap();
        let is_news = record.is_some();
        if let Some(record) = record {
            image.apply(image.applied, record).unwrap();
        }
        let voters: Vec<_> = image.controllers.voters.iter().map(|voter| voter.0).collect();
        (is_news, members.len(), voters)
    };
    assert_eq!(admit(1, "a", false), (false, 1, vec![1]));
    assert_eq!(admit(2, "b", false), (true, 2, vec![1]));
    assert_eq!(admit(3, "c", false), (true, 3, vec![1, 2, 3]));
    assert_eq!(admit(4, "d", false), (true, 4, vec![1, 2, 3]));
    assert_eq!(admit(2, "e", false), (true, 4, vec![1, 3, 4]), "its disk was replaced");
    assert_eq!(admit(3, "c", true), (true, 4, vec![1, 4, 5]), "its replica was damaged");
}

const INTERNAL: [&str; 4] =
    [OFFSETS_TOPIC, TRANSACTIONS_TOPIC, "__streams.a.t", "__repartition.a.t"];

#[test]
fn internal_topics_get_partitions_only_from_their_pipeline() {
    for (name, is_of_pipeline) in INTERNAL.into_iter().zip([false, false, true, true]) {
        let mut image = image(1);
        create(&mut image, &[counts(name, 2, 1), counts("t", 3, 1)], &[]);
        let rejected = [Err(ErrorCode::InvalidTopicException)];
        assert_eq!(grow(&mut image, &[more(name, 3, None)]), rejected, "{name}");
        let by_pipeline = MorePartitions { is_by_pipeline: true, ..more(name, 3, None) };
        assert_eq!(grow(&mut image, &[by_pipeline])[0].is_ok(), is_of_pipeline, "{name}");
    }
}

#[test]
fn topic_of_the_registry_has_one_partition_and_stays_while_it_leads() {
    let mut image = image(1);
    let created = create(&mut image, &[counts(SCHEMAS_TOPIC, 2, 1)], &[]);
    assert_eq!(created[0].as_ref().err(), Some(&ErrorCode::InvalidPartitions));
    create(&mut image, &[counts(SCHEMAS_TOPIC, -1, 1)], &["num.partitions=3"]);
    assert_eq!(image.topic(SCHEMAS_TOPIC).unwrap().partitions.len(), 1);
    assert!(grow(&mut image, &[more(SCHEMAS_TOPIC, 2, None)])[0].is_err());
    let delete = |role| {
        delete_topics(&image, &[TopicRef::Name(SCHEMAS_TOPIC.to_owned())], &config(&[role]))
            .remove(0)
    };
    assert_eq!(delete("schema.registry=lead"), Err(ControlError::RegistryLeads));
    assert!(delete("schema.registry=follow").is_ok());
}

#[test]
fn no_request_exposes_an_internal_topic_to_retention() {
    use configs::ConfigOperation::{Append, Delete, Set};
    let defaults = ["log.retention.ms=1", "log.retention.bytes=1", "log.durability=page-cache"];
    let broker = config(&defaults);
    let set = |key: &str, value: &str| (key.to_owned(), Set(value.to_owned()));
    for name in INTERNAL.into_iter().chain([SCHEMAS_TOPIC]) {
        let is_safe = |image: &MetadataImage| {
            let layers = image.layers(NodeId(1), &broker.settings);
            let config = TopicConfig::effective(&image.topic(name).unwrap().config, &layers);
            let has_no_limit = config.retention_ms < 0 && config.retention_bytes < 0;
            (!config.cleanup_policy.delete || has_no_limit)
                && config.durability == vltava_storage::log::Durability::Fsync
        };
        let mut image = image(1);
        let losing = [("cleanup.policy", "delete"), ("retention.ms", "1")];
        let configs = losing.map(|(key, value)| (key.to_owned(), Some(value.to_owned()))).into();
        let created = create(&mut image, &[NewTopic { configs, ..counts(name, 1, 1) }], &defaults);
        assert_eq!(created[0].as_ref().err(), Some(&ErrorCode::InvalidConfig), "{name}");
        create(&mut image, &[counts(name, 1, 1)], &defaults);
        assert!(is_safe(&image), "{name} as a client has created it");
        let policy = || "cleanup.policy".to_owned();
        for (replaces, operations, is_accepted) in [
            (false, losing.map(|(key, value)| set(key, value)).to_vec(), false),
            (false, vec![set("durability", "page-cache")], false),
            (false, vec![(policy(), Append("compact,delete".to_owned()))], false),
            (false, vec![(policy(), Delete)], false),
            (false, vec![set("min.insync.replicas", "2")], true),
            (true, vec![set("segment.bytes", "2000000")], true),
        ] {
            let target = configs::ConfigTarget::Topic(name.to_owned());
            let change = configs::ConfigChange { target, replaces, operations };
            let decision = configs::alter(&image, &change, &broker);
            assert_eq!(decision.is_ok(), is_accepted, "{change:?}");
            if let Ok((Some(record), ())) = decision {
                image.apply(image.applied, record).unwrap();
            }
            assert!(is_safe(&image), "{change:?}");
        }
    }
}
