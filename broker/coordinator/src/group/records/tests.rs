use std::collections::BTreeSet;

use vltava_protocol::messages::streams::{Endpoint, KeyValue};
use vltava_samples::Samples;

use super::modern::{ClassicProtocol, Part, ResolvedPattern, Subscription};
use super::streams::{StreamsStatus, StreamsValue};
use super::*;
use crate::group::assignment::{Assigned, MemberAssignment, MemberState};
use crate::group::client::{Client, Protocol};
use crate::group::kind::Kind;
use crate::group::share::partition::Progress;
use crate::group::share::records::{ShareKey, SharePart, ShareValue};
use crate::group::share::settings::ShareSettings;
use crate::group::share::topics::SubscribedTopic;
use crate::group::streams::member::StreamsMember;
use crate::group::streams::task::{Role, Task};
use crate::group::streams::topology::Topology;
use crate::group::streams::topology::tests::parse;
use crate::group::{CoordinatorShard, GroupConfig, GroupShard};
use crate::replay::Replayed;

fn offset(metadata: &str) -> CommittedOffset {
    CommittedOffset {
        offset: Offset(7),
        leader_epoch: LeaderEpoch(3),
        metadata: metadata.into(),
        commit_timestamp: Timestamp(1000),
        expire_timestamp: Timestamp::NONE,
        topic_id: TopicId::ZERO,
        missed: None,
    }
}

fn key() -> OffsetKey {
    OffsetKey { group_id: "g".into(), tp: TopicPartition::new("t", PartitionIndex(2)) }
}

fn group() -> GroupMetadata {
    GroupMetadata {
        protocol_type: "consumer".into(),
        generation: 5,
        protocol: Some("range".into()),
        leader: Some("m".into()),
        state_timestamp: Timestamp(9),
        members: vec![MemberMetadata {
            member_id: "m".into(),
            instance_id: Some("i".into()),
            client_id: "c".into(),
            client_host: "/h".into(),
            rebalance_timeout_ms: 4,
            session_timeout_ms: 6,
            subscription: Bytes::from_static(b"sub"),
            assignment: Bytes::from_static(b"asg"),
        }],
    }
}

fn classic_records() -> Vec<GroupRecord> {
    let missed = MissedRecords { records: 3, counted_at: Timestamp(900), counted_to: Offset(5) };
    let tagged =
        CommittedOffset { missed: Some(missed), topic_id: TopicId::from_bits(77), ..offset("ř") };
    // The version with an expiration time has no leader epoch.
    let expiring = CommittedOffset {
        leader_epoch: LeaderEpoch::NONE,
        expire_timestamp: Timestamp(2000),
        ..offset("m")
    };
    let empty = GroupMetadata { protocol: None, leader: None, members: Vec::new(), ..group() };
    let pending_key = PendingKey { group_id: "g".into(), tp: key().tp, producer: ProducerId(8) };
    let pending = PendingOffset { order: 1, started: Timestamp(2), offset: offset("") };
    vec![
        GroupRecord::Offset(key(), Some(offset(""))),
        GroupRecord::Offset(key(), Some(tagged)),
        GroupRecord::Offset(key(), Some(expiring)),
        GroupRecord::Offset(key(), None),
        GroupRecord::Group("g".into(), Some(Arc::new(group()))),
        GroupRecord::Group("g".into(), Some(Arc::new(empty))),
        GroupRecord::Pending(pending_key, Some(pending)),
        GroupRecord::Owner("g".into(), Some("ada".into())),
    ]
}

fn modern_parts(kind: Kind) -> Vec<(Part, ModernValue)> {
    let topic = TopicId::from_bits(7);
    let is_consumer = kind == Kind::Consumer;
    // A share group stores no epochs of assignments.
    let partitions = |indexes: &[i32]| -> Assigned {
        let epoch = i32::from(is_consumer);
        indexes.iter().map(|index| ((topic, PartitionIndex(*index)), epoch)).collect()
    };
    let protocols = vec![Protocol { name: "range".into(), metadata: Bytes::from_static(b"x") }];
    let subscription = Subscription {
        rack: Some("r".into()),
        client: Client { id: "c".into(), host: "/h".into() },
        topics: [TopicName::new("a"), TopicName::new("b")].into(),
        instance_id: is_consumer.then(|| "i".into()),
        pattern: is_consumer.then(|| "a.*".into()),
        rebalance_timeout_ms: is_consumer.into(),
        assignor: is_consumer.then(|| "uniform".into()),
        classic: is_consumer.then_some(ClassicProtocol { session_timeout_ms: 9, protocols }),
    };
    let member = || MemberId::from("m");
    let target = Arc::new(partitions(&[0, 1]).into_keys().collect());
    let mut parts = vec![
        (Part::Epoch, ModernValue::Epoch(4)),
        (Part::TargetEpoch, ModernValue::Epoch(5)),
        (Part::Target(member()), ModernValue::Target(target)),
        (Part::Member(member()), ModernValue::Member(Arc::new(subscription))),
    ];
    for state in (0..=i8::MAX).filter_map(MemberState::from_code) {
        let (assigned, revoking) =
            (partitions(&[1, 3]), partitions(&[2][..usize::from(is_consumer)]));
        let current = MemberAssignment { epoch: 3, previous_epoch: 2, state, assigned, revoking };
        parts.push((Part::Current(member()), ModernValue::Current(Arc::new(current))));
    }
    if is_consumer {
        let pattern =
            ResolvedPattern { topics: [TopicName::new("a")].into(), timestamp: Timestamp(5) };
        parts.push((Part::Pattern("a.*".into()), ModernValue::Pattern(Arc::new(pattern))));
        return parts;
    }
    let share = |part| Part::Share(ShareKey { partition: (topic, PartitionIndex(1)), part });
    let progress = Progress { end: Offset(6), has_moved: true, ..Progress::default() };
    let subscribed = SubscribedTopic { id: topic, older_partitions: 2 };
    parts.extend([
        (share(SharePart::Block(1)), ModernValue::Share(ShareValue::sample())),
        (share(SharePart::Delta(2)), ModernValue::Share(ShareValue::sample())),
        (share(SharePart::Progress), ModernValue::Share(ShareValue::Progress(progress))),
        (Part::ShareSettings, ModernValue::ShareSettings(Arc::default())),
        (Part::ShareTopic(TopicName::new("a")), ModernValue::ShareTopic(subscribed)),
    ]);
    parts
}

fn streams_parts() -> Vec<(Part, ModernValue)> {
    let tag = KeyValue { key: "k".into(), value: "v".into() };
    let mut topology = parse("a >r; b <r:4 +c =b,r");
    topology.subtopologies[1].state_changelog_topics[0].topic_configs.push(tag.clone());
    let member = StreamsMember {
        instance_id: Some("i".into()),
        rack: Some("r".into()),
        client: Client { id: "c".into(), host: "/h".into() },
        rebalance_timeout_ms: 9,
        topology_epoch: 1,
        process_id: "p".into(),
        endpoint: Some(Endpoint { host: "h".into(), port: 50_000 }),
        tags: [tag].into(),
    };
    let task = |id: &str, index: i32, role: Role| {
        ((Task { subtopology: id.into(), partition: PartitionIndex(index) }, role), index + 1)
    };
    let current = MemberAssignment {
        epoch: 5,
        previous_epoch: 4,
        state: MemberState::UnrevokedPartitions,
        assigned: [
            task("0", 0, Role::Active),
            task("1", 1, Role::Standby),
            task("1", 2, Role::Active),
        ]
        .into(),
        revoking: [task("1", 1, Role::Active)].into(),
    };
    let target = Arc::new(current.assigned.keys().cloned().collect());
    let status =
        StreamsStatus { is_ready: true, metadata_offset: Offset(7), shutdown_by: Some("m".into()) };
    let own = [
        (Part::Topology, StreamsValue::Topology(Arc::new(Topology::new(topology).unwrap()))),
        (Part::StreamsStatus, StreamsValue::Status(status)),
        (Part::Member("m".into()), StreamsValue::Member(Arc::new(member))),
        (Part::Member("m".into()), StreamsValue::Member(Arc::default())),
        (Part::Target("m".into()), StreamsValue::Target(target)),
        (Part::Current("m".into()), StreamsValue::Current(Arc::new(current))),
    ];
    let mut parts =
        vec![(Part::Epoch, ModernValue::Epoch(6)), (Part::TargetEpoch, ModernValue::Epoch(5))];
    parts.extend(own.map(|(part, value)| (part, ModernValue::Streams(value))));
    parts
}

fn records() -> Vec<GroupRecord> {
    let mut records = classic_records();
    for kind in [Kind::Consumer, Kind::Share, Kind::Streams] {
        let parts = if kind == Kind::Streams { streams_parts() } else { modern_parts(kind) };
        for (part, value) in parts {
            let key = ModernKey { group_id: "g".into(), kind, part };
            records.push(GroupRecord::Modern(key, Some(value)));
        }
    }
    records
}

#[test]
fn each_type_of_record_has_a_sample_or_is_newer() {
    let mut samples = Samples::new("group-records");
    let mut types = BTreeSet::new();
    let mut keys = Vec::new();
    for record in records() {
        let (key, value) = record.encode();
        let code = i16::from_be_bytes([key[0], key[1]]);
        samples.record(format!("type-{code}"), &key, value.as_deref());
        assert_eq!(GroupRecord::decode(&key, value.as_deref()), Ok(record));
        types.insert(code);
        keys.push(key.slice(2..));
    }
    samples.json::<ShareSettings>("share-settings");
    samples.check();
    for code in -1..2000_i16 {
        let is_read = |rest: &Bytes| {
            GroupRecord::decode(&[&code.to_be_bytes(), &rest[..]].concat(), None).is_ok()
        };
        assert_eq!(keys.iter().any(is_read), types.contains(&code), "type {code}");
    }
}

#[test]
fn shorter_or_longer_record_is_an_error() {
    let changed = |bytes: &[u8]| {
        let cut = (0..bytes.len()).map(|end| bytes[..end].to_vec());
        cut.chain([[bytes, &[0]].concat()]).collect::<Vec<_>>()
    };
    // The name of an owner extends to the end of its value.
    for record in records().iter().filter(|record| !matches!(record, GroupRecord::Owner(..))) {
        let (key, value) = record.encode();
        for key in changed(&key) {
            assert!(GroupRecord::decode(&key, value.as_deref()).is_err(), "{record:?}: {key:?}");
        }
        for value in value.iter().flat_map(|value| changed(value)) {
            assert!(GroupRecord::decode(&key, Some(&value)).is_err(), "{record:?}: {value:?}");
        }
    }
}

#[test]
fn encoding_matches_kafkas_bytes() {
    let (key, value) = GroupRecord::Offset(key(), Some(offset("m"))).encode();
    assert_eq!(&key[..], b"\0\x01\0\x01g\0\x01t\0\0\0\x02");
    let expected = b"\0\x04\0\0\0\0\0\0\0\x07\0\0\0\x03\x02m\0\0\0\0\0\0\x03\xe8\0";
    assert_eq!(value.as_deref(), Some(&expected[..]));
    // Written by Kafka 4.3.1: an offset with a topic id, an offset with an expiration time, and a new group.
    for (key, value) in [
        (
            &b"\0\x01\0\x06e21737\0\x01t\0\0\0\0"[..],
            &b"\0\x04\0\0\0\0\0\0\0\x05\xff\xff\xff\xff\x01\0\0\x01\xa2\x0d\x6f\x8f\xc5\x01\0\x10\
              \x59\x22\xf2\xb2\x97\x50\x44\x87\xa1\xcd\x94\x16\xb2\xfc\x34\x79"[..],
        ),
        (
            b"\0\x01\0\x06r21938\0\x01t\0\0\0\0",
            b"\0\x01\0\0\0\0\0\0\0\x07\0\x01m\0\0\x01\xa2\x0d\x72\x86\xb5\0\0\x01\xa2\x0d\x73\x71\x15",
        ),
        (
            b"\0\x02\0\x06a21693",
            b"\0\x03\0\0\0\0\0\0\xff\xff\xff\xff\0\0\x01\xa2\x0d\x6e\xcc\x54\0\0\0\0",
        ),
    ] {
        let record = GroupRecord::decode(key, Some(value)).unwrap();
        let (key_again, value_again) = record.encode();
        assert_eq!((&key_again[..], value_again.as_deref()), (key, Some(value)));
    }

    let (key, value) = GroupRecord::Group("g".into(), Some(Arc::new(group()))).encode();
    assert_eq!(&key[..], b"\0\x02\0\x01g");
    let expected = b"\0\x03\0\x08consumer\0\0\0\x05\0\x05range\0\x01m\0\0\0\0\0\0\0\x09\0\0\0\x01\
        \0\x01m\0\x01i\0\x01c\0\x02/h\0\0\0\x04\0\0\0\x06\0\0\0\x03sub\0\0\0\x03asg";
    assert_eq!(value.as_deref(), Some(&expected[..]));
}

#[test]
fn unknown_version_or_tag_stops_the_replay() {
    let (key, known) = GroupRecord::Offset(key(), Some(offset("m"))).encode();
    let known = known.unwrap();
    let replay = |value: &[u8]| {
        let mut shard = GroupShard::new(GroupConfig::default(), 0);
        let producer = ProducerId::NONE;
        let key = Some(&key[..]);
        let value = Some(value);
        shard.replay(Replayed::Record { producer, key, value }).map_err(|it| it.to_string())
    };
    assert_eq!(replay(&known), Ok(()));
    let target = |value: &[u8]| GroupRecord::decode(b"\0\x15\0\x01g\0\x01m", Some(value));
    assert!(target(b"\0\0\x01\x01\x01\0").is_ok());
    assert!(target(b"\0\0\x01\x01\x01\x01\x09\0").is_err());
    let newer = Err("a record of type 1 was written by a newer version of Vltava".to_owned());
    assert_eq!(replay(&[b"\0\x05", &known[2..]].concat()), newer);
    assert_eq!(replay(&[&known[..known.len() - 1], b"\x01\x09\x02xx"].concat()), newer);
}

#[test]
fn malformed_record_is_an_error() {
    let many = b"\0\x03\0\0\0\0\0\0\xff\xff\xff\xff\0\0\0\0\0\0\0\0\x7f\xff\xff\xff";
    assert!(GroupRecord::decode(b"\0\x02\0\x01g", Some(many)).is_err());
    assert!(GroupRecord::decode(b"\0\x02\0\x01\xff", None).is_err());
}
