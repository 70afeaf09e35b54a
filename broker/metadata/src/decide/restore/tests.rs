//! Restores of random images with interrupted imports, and the rejections by example.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{
    CHANGELOG_PREFIX, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId,
};
use vltava_protocol::scram::ScramMechanism;

use super::*;
use crate::ClusterVersion;
use crate::audit::Event;
use crate::config::layers::Overrides;
use crate::config::resource::{PAUSED, ResourceKind};
use crate::decide::statements::{Mode, NewStatement, define};
use crate::decide::tests::config;
use crate::decide::{self, check, follow};
use crate::image::{AUDIT_TOPIC, OFFSETS_TOPIC, SCHEMAS_TOPIC};
use crate::quotas::{Name, QuotaEntity, QuotaKey, Rate};
use crate::records::MetadataRecord as Record;
use crate::security::Operation;
use crate::security::acl::{AclBinding, PatternType, Permission, ResourceType};
use crate::security::credentials::{ScramCredential, Secret};
use crate::statements::{Statement, Uses, rebuild_name};
use crate::views::{Definition, View};
use crate::workers::Worker;

fn with(mut image: MetadataImage, records: impl IntoIterator<Item = Record>) -> MetadataImage {
    for record in records {
        image.apply(image.applied, record).unwrap();
    }
    image
}

/// Checks the records as the controller does, and applies the first `count` of them.
fn commit_first(image: &mut MetadataImage, decisions: Vec<Decision<()>>, count: usize) {
    let records: Vec<_> = decisions.into_iter().filter_map(|it| it.unwrap().0).collect();
    check_allowed(image, &records).unwrap();
    check::check(image, &records).unwrap();
    for record in records.iter().take(count) {
        image.apply(image.applied, Record::decode(&record.encode()).unwrap()).unwrap();
    }
}

fn commit(image: &mut MetadataImage, decide: impl Fn(&MetadataImage) -> Vec<Decision<()>>) {
    let decisions = decide(image);
    commit_first(image, decisions, usize::MAX);
}

fn cluster(id: &str, nodes: i32) -> MetadataImage {
    let version = ClusterVersion::V6;
    let broker = |node: i32| Record::Broker {
        node,
        host: id.into(),
        port: 1,
        rack: Some((node % 3).to_string()),
        version,
        listeners: BTreeMap::new(),
        external: None,
    };
    let first = [Record::Cluster { id: id.into() }, Record::Version { version }];
    with(MetadataImage::default(), first.into_iter().chain((1..=nodes).map(broker)))
}

fn id(number: u128) -> TopicId {
    TopicId(uuid::Uuid::from_u128(number))
}

fn settings(pairs: &[(&str, &str)]) -> Overrides {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn topic(name: &str, number: u128, partitions: usize, factor: i32) -> Record {
    let partitions = vec![(1000..).zip(1..=factor).collect(); partitions];
    Record::Topic { name: name.into(), id: id(number), partitions, config: Overrides::new() }
}

fn user(name: &str, salt: u8) -> Record {
    let credential = ScramCredential::new(ScramMechanism::Sha256, b"salted", vec![salt], 4096);
    Record::User { name: name.into(), credentials: [(ScramMechanism::Sha256, credential)].into() }
}

fn event(number: u64, id: &str) -> Record {
    Record::Audit { number, event: Box::new(Event { id: id.into(), ..Event::default() }) }
}

fn statement(namespace: &str) -> Record {
    let state = Statement {
        revision: Offset(1 << 40),
        phase: crate::statements::Phase::Running,
        text: "text".into(),
        dialect: 1,
        owner: "User:ada".into(),
        uses: Uses::default(),
        namespace: namespace.into(),
        is_charged: true,
    };
    Record::Statement { name: "p".into(), state: Some(Box::new(state)) }
}

fn balance(image: &MetadataImage) -> Balance {
    let alive: BTreeSet<_> = image.brokers.keys().copied().collect();
    Balance { receivers: alive.clone(), alive, ..Balance::default() }
}

fn request(topic: Option<&str>) -> Restore {
    Restore {
        url: "file:///store/source".into(),
        point: "point".into(),
        time: Timestamp(1),
        topics: topic.map(|name| [name.to_owned()].into()),
        phase: Phase::Importing,
        notes: Vec::new(),
        is_encrypted: false,
    }
}

fn source_of(image: &MetadataImage) -> Source {
    let records: Vec<_> = image.snapshot().collect();
    let keys = image.topics().flat_map(|topic| {
        (0..topic.partitions.len() as i32).map(|index| (topic.id, PartitionIndex(index)))
    });
    let mut ends: BTreeMap<_, _> =
        keys.map(|key| (key, (Offset(9), LeaderEpoch(200_003)))).collect();
    // Only a newer point has this partition.
    ends.insert((id(1), PartitionIndex(20)), (Offset(30_000_000_009), LeaderEpoch(2)));
    Source::new(&records, 5_000, 7, &ends).unwrap()
}

fn random_source(rng: &mut ChaCha8Rng) -> MetadataImage {
    let rule = AclBinding {
        resource: ResourceType::Topic,
        pattern: PatternType::Prefixed,
        name: "t".into(),
        principal: "User:ada".into(),
        host: "*".into(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let entity = QuotaEntity { user: Some(Name::of(Some("ada"))), client_id: None, ip: None };
    let mut records = vec![
        topic(OFFSETS_TOPIC, 100, 3, 3),
        topic(AUDIT_TOPIC, 101, 1, 3),
        topic(&format!("{CHANGELOG_PREFIX}p.0"), 102, 2, 3),
        Record::LoginSecret(Secret(vec![1])),
        user("admin", 1),
        user("ada", 1),
        Record::Acls { removed: Vec::new(), added: vec![rule] },
        Record::Quota { entity, values: [(QuotaKey::ALL[0], Rate::new(5.0).unwrap())].into() },
        Record::Worker { name: "w".into(), state: Some(Worker::at("https://w")) },
        Record::ResourceConfig {
            kind: ResourceKind::Group,
            name: "p".into(),
            config: settings(&[(PAUSED, "true")]),
        },
        statement("p"),
        event(0, "first"),
        event(1, "second"),
    ];
    for number in 1..rng.random_range(3..8_u128) {
        let (partitions, factor) = (rng.random_range(1..7), rng.random_range(1..=3));
        records.push(topic(&format!("t{number}"), number, partitions, factor));
        if rng.random() {
            let followed = format!("t{}", rng.random_range(0..number));
            let config = settings(&[("placement.follows", followed.as_str())]);
            records.push(Record::TopicConfig { id: id(number), config });
        }
        records.extend(rng.random_bool(0.3).then_some(Record::Unconfirmed { id: id(number) }));
    }
    records.push(Record::Owned {
        user: "ada".into(),
        topics: vec![id(2)],
        groups: vec!["p".into()],
    });
    with(cluster("source", 3), records)
}

/// Runs a whole restore, whose import is interrupted at random.
fn restored(
    mut image: MetadataImage,
    source: &MetadataImage,
    only: Option<&str>,
    rng: &mut ChaCha8Rng,
) -> MetadataImage {
    let source = source_of(source);
    let config = config(&[]);
    let balance = balance(&image);
    commit(&mut image, |it| vec![start(it, request(only), &source, &config, &balance)]);
    while image.is_restoring_before(Phase::Loading) {
        let decisions = import(&image, &source, &config, &balance);
        let count = rng.random_range(1..=decisions.len() + 2);
        commit_first(&mut image, decisions, count);
    }
    assert_eq!(with(MetadataImage::default(), image.snapshot()).restore, image.restore);
    assert!(import(&image, &source, &config, &balance).is_empty());
    assert!(decide::rebalance(&image, &balance).is_empty());
    for topic in image.topics() {
        let group = image.placement_group(&topic.name);
        for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
            assert_eq!((partition.replicas.len(), &partition.founders), (1, &partition.target));
            assert_eq!(follow::anchor_of(&group, index), Some(partition.target_nodes()));
        }
    }
    commit(&mut image, |it| vec![Ok((advance(it, Phase::Loading), ()))]);
    assert!(advance(&image, Phase::Loading).is_none() && finish(&image).is_err());
    commit(&mut image, |it| decide::rebalance(it, &balance));
    let mut moved = Vec::new();
    for topic in image.topics() {
        let partitions = (0..).map(PartitionIndex).zip(&topic.partitions);
        let moving = partitions.filter(|(_, partition)| partition.is_moving());
        moved.extend(moving.map(|(index, it)| (topic.name.to_string(), index, it.clone())));
    }
    assert_eq!(unfilled_partitions(&image, &balance), moved.len());
    commit(&mut image, |it| decide::finish(it, &moved));
    assert_eq!(unfilled_partitions(&image, &balance), 0);
    commit(&mut image, |it| vec![Ok((advance(it, Phase::Recovering), ()))]);
    commit(&mut image, |it| vec![finish(it)]);
    image
}

#[test]
fn interrupted_restores_of_random_images_keep_everything() {
    for seed in 0..10 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut source = random_source(&mut rng);
        let mut events = vec!["first", "second"];
        // The second source is itself restored.
        for (name, skipped) in [("one", 10_000_000), ("two", 20_000_000_u32)] {
            let own = [topic(AUDIT_TOPIC, 200, 1, 1), user("admin", 2), event(0, name)];
            let target = with(cluster(name, rng.random_range(1..=5)), own);
            let image = restored(target.clone(), &source, None, &mut rng);
            assert_eq!((&image.cluster_id, &image.brokers), (&target.cluster_id, &target.brokers));
            assert_eq!(image.partition_count(), source.partition_count());
            for before in source.topics() {
                let topic = image.topic_by_id(before.id).unwrap();
                assert_eq!((&topic.name, &topic.config), (&before.name, &before.config));
                assert_eq!(topic.is_unconfirmed, before.is_unconfirmed);
                let factor = before.partitions[0].replication_factor;
                for partition in &topic.partitions {
                    let racks =
                        decide::placement::rack_count(&image.brokers, &partition.target_nodes());
                    assert_eq!(racks, factor.min(image.brokers.len()), "seed {seed}");
                    assert_eq!((partition.replication_factor, partition.losses), (factor, 2));
                }
            }
            assert_eq!(image.users["admin"], target.users["admin"]);
            assert_eq!(image.users["ada"], source.users["ada"]);
            assert_eq!((&image.acls, &image.quotas), (&source.acls, &source.quotas));
            assert_eq!(image.workers, source.workers);
            assert_eq!(image.login_secret, target.login_secret);
            assert_eq!(image.resource_configs, source.resource_configs);
            assert_eq!(image.owner_records(), source.owner_records());
            assert!(image.statements["p"].revision < image.applied);
            assert_eq!(image.next_producer_id, i64::from(skipped) + 5_000);
            assert_eq!(image.highest_schema_id, skipped + 7);
            events.insert(0, name);
            assert_eq!(
                image.audit.iter().map(|(it, _)| it.id.as_str()).collect::<Vec<_>>(),
                events
            );
            source = image;
        }
    }
}

#[test]
fn added_partition_begins_after_those_of_all_sources() {
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let mut source = random_source(&mut rng);
    for (name, floors) in [("one", [40, 10]), ("two", [50, 20])] {
        let target = with(cluster(name, 1), [Record::Version { version: ClusterVersion::V7 }]);
        source = restored(target, &source, None, &mut rng);
        for (id, floor) in [id(1), id(2)].into_iter().zip(floors) {
            let added = vec![vec![(source.next_replica_id, 1)]];
            let image = with(source.clone(), [Record::Partitions { id, added }]);
            let added = image.topic_by_id(id).unwrap().partitions.last().unwrap();
            let founder = added.founders[0];
            assert_eq!(added.first_offset(founder), Offset(floor * 1_000_000_000), "{name}");
            assert_eq!(added.first_state(founder).vote.term as i64, floor * 100_000 + 1, "{name}");
        }
    }
}

#[test]
fn restored_cluster_has_the_dialect_of_its_source() {
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let finalize = || [Record::Version { version: ClusterVersion::V7 }];
    let new = |name: &str| {
        let mut image = cluster(name, 1);
        image.version = ClusterVersion::V7;
        image
    };
    for (source, dialect) in
        [(cluster("source", 1), 2), (with(cluster("source", 1), finalize()), 2), (new("source"), 3)]
    {
        let image = restored(new("target"), &source, None, &mut rng);
        assert_eq!(image.sql_dialect(&config(&[])), dialect);
    }
}

#[test]
fn restore_of_one_topic_omits_the_others_and_all_pipelines() {
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let source = random_source(&mut rng);
    let image = restored(cluster("target", 1), &source, Some("t1"), &mut rng);
    let names: BTreeSet<_> = image.topics().map(|topic| topic.name.as_str()).collect();
    assert_eq!(names, BTreeSet::from(["t1", OFFSETS_TOPIC, AUDIT_TOPIC]));
    assert!(image.statements.is_empty() && image.topic_owner(id(2)).is_none());
}

#[test]
fn views_keep_their_ids_and_their_topics_only_in_a_full_restore() {
    let finalized =
        |name| with(cluster(name, 1), [Record::Version { version: ClusterVersion::V7 }]);
    let Record::Statement { name, state: Some(mut state) } = statement("p") else { unreachable!() };
    state.uses = Uses { is_view: true, table: Some(name.clone()), ..Uses::default() };
    let view = View {
        name: "v".to_owned(),
        owner: "User:ada".to_owned(),
        dialect: 3,
        definition: Definition::default(),
        inputs: [("t".to_owned(), id(1))].into(),
    };
    let records = [
        topic("t", 1, 1, 1),
        Record::TableCreated { id: id(1) },
        topic("p", 2, 1, 1),
        Record::Statement { name, state: Some(state) },
        Record::View { id: id(3), state: Box::new(view) },
    ];
    let source = with(finalized("source"), records);
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let all = restored(finalized("target"), &source, None, &mut rng);
    assert!(all.views == source.views && all.copy_of_view(id(3)).is_some());
    assert!(all.is_created_table(id(1)) && all.view_owning("p").is_some());
    let one = restored(finalized("target"), &source, Some("p"), &mut rng);
    assert!(
        one.topic("p").is_some()
            && one.view_owning("p").is_none()
            && one.views.get(id(3)).is_none()
    );
}

#[test]
fn founders_are_spread_evenly_and_differences_are_noted() {
    let of = |node, pairs: &[(&str, &str)]| Record::BrokerConfig { node, config: settings(pairs) };
    let retention = "log.retention.ms";
    let mutes = "findings.mutes";
    let records = [
        of(None, &[("cluster.drain.nodes", "1"), (retention, "5"), (mutes, "group=g,node=1")]),
        of(Some(2), &[(retention, "6")]),
        topic("a", 1, 3, 3),
        topic("b", 2, 3, 1),
    ];
    let source = source_of(&with(cluster("source", 3), records));
    let mut image = with(cluster("target", 2), [of(None, &[(retention, "7")])]);
    let config = config(&[]);
    let balance = balance(&image);
    commit(&mut image, |it| vec![start(it, request(None), &source, &config, &balance)]);
    commit(&mut image, |it| import(it, &source, &config, &balance));
    let partitions = image.topics().flat_map(|topic| &topic.partitions);
    assert_eq!(partitions.filter(|it| it.target_nodes()[0].0 == 1).count(), 3);
    assert_eq!(unfilled_partitions(&image, &balance), 3);
    assert_eq!(*image.cluster_config, settings(&[(retention, "7"), (mutes, "group=g")]));
    assert!(image.broker_configs.is_empty());
    let notes = image.restore.unwrap().notes.join("\n");
    for expected in [
        "own version of: log.retention.ms of the cluster.",
        "not restored: cluster.drain.nodes, log.retention.ms of node 2, the mutes of nodes.",
        "min.insync.replicas: a.",
        "one replica: b.",
        "that the source has added: a, b.",
        "those of the source: log.cleanup.policy=delete.",
    ] {
        assert!(notes.contains(expected), "{notes}");
    }
}

#[test]
fn used_target_or_invalid_source_is_rejected() {
    let config = config(&["max.partitions=5"]);
    let restoring = || Record::Restore { state: Some(request(None)) };
    let offsets = || topic(OFFSETS_TOPIC, 1, 1, 1);
    for (in_target, in_source, only, expected) in [
        (Some(topic("t", 1, 1, 1)), None, None, "has the topic t"),
        (Some(topic(SCHEMAS_TOPIC, 1, 1, 1)), None, None, "has the topic _schemas"),
        (Some(statement("p")), None, None, "has the pipeline p"),
        (Some(Record::ProducerIds { next: 1000 }), None, None, "has assigned producer ids"),
        (Some(offsets()), Some(offsets()), None, "restored before"),
        (Some(restoring()), None, None, "already in progress"),
        (None, None, Some("t"), "no data topic \"t\""),
        (None, Some(restoring()), None, "during a restore"),
        (None, Some(topic("../t", 1, 1, 1)), None, "not a valid topic"),
        (None, Some(topic("t", 0, 1, 1)), None, "not a valid topic"),
        (None, Some(topic("t", 1, 0, 1)), None, "not a valid topic"),
        (None, Some(topic("t", 1, 6, 1)), None, "raise max.partitions"),
        (None, Some(Record::TopicDeleted { id: id(1) }), None, "does not exist"),
        (None, Some(Record::ProducerIds { next: i64::MAX }), None, "no producer ids"),
    ] {
        let image = with(cluster("target", 1), in_target);
        let records: Vec<_> = cluster("source", 1).snapshot().chain(in_source).collect();
        let started = Source::new(&records, 0, 0, &BTreeMap::new())
            .and_then(|source| start(&image, request(only), &source, &config, &balance(&image)));
        let error = started.unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn other_changes_wait_for_their_phase() {
    for (record, first) in [
        (user("ada", 1), Phase::Importing),
        (Record::ProducerIds { next: 1000 }, Phase::Loading),
        (Record::AuditCopied { through: 0 }, Phase::Recovering),
        (topic(AUDIT_TOPIC, 1, 1, 1), Phase::Ready),
        (topic("t", 1, 1, 1), Phase::Ready),
    ] {
        for phase in [Phase::Importing, Phase::Loading, Phase::Recovering, Phase::Ready] {
            let image = with(cluster("target", 1), [in_phase(&request(None), phase)]);
            let allowed = check_allowed(&image, std::slice::from_ref(&record));
            assert_eq!(allowed.is_ok(), phase >= first, "{record:?} in {phase:?}");
        }
    }
}

#[test]
fn rebuild_does_not_take_the_name_of_restored_state() {
    let image = cluster("target", 1);
    let taken = rebuild_name("p", image.applied.next());
    let image = with(image, [statement(&taken)]);
    let rebuild = NewStatement {
        name: "p".into(),
        text: "text".into(),
        dialect: 1,
        owner: "User:ada".into(),
        uses: Uses::default(),
        mode: Mode::Rebuild(image.statements["p"].fence("p")),
    };
    assert_ne!(define(&image, &rebuild).unwrap().1.name, taken);
}
