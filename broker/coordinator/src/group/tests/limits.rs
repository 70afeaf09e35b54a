//! The limits of users. In random histories of two shards, with rejected appends and failovers, the usage
//! must equal a recount from the encoded log after every step.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::MetadataImage;
use vltava_metadata::limits::{Limit, Maxima, UserLimits};
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId, TopicName,
};
use vltava_protocol::record::TransactionResult;
use vltava_protocol::version::ClusterVersion;

use crate::group::assignment::Assignment;
use crate::group::client::{Client, Protocol};
use crate::group::ids::{GroupId, MemberId};
use crate::group::kind::Kind;
use crate::group::request::*;
use crate::group::streams::member::StreamsHeartbeat;
use crate::group::usage::{MEMBER_BYTES, Weight, member_weight};
use crate::group::{
    CoordinatorShard, Effect, Group, GroupConfig, GroupRecord, GroupResponse, GroupShard, Seq,
    Token,
};
use crate::replay::Replayed;
use crate::shard::Sender;

const A: Sender<'static> = Sender { user: "a", is_limited: true, is_node: false };
const B: Sender<'static> = Sender { user: "b", is_limited: true, is_node: false };

/// A leading shard, and its log.
struct Replica {
    shard: GroupShard,
    /// The latest value of each key.
    log: BTreeMap<Bytes, Bytes>,
    appended: Vec<(Seq, Vec<GroupRecord>)>,
    /// Whether the log rejects all appends.
    rejects: bool,
    now: Timestamp,
    tokens: u64,
}

fn write(log: &mut BTreeMap<Bytes, Bytes>, records: &[GroupRecord]) {
    for (key, value) in records.iter().map(GroupRecord::encode) {
        match value {
            Some(value) => log.insert(key, value),
            None => log.remove(&key),
        };
    }
}

impl Replica {
    fn new(limits: &Arc<UserLimits>, log: BTreeMap<Bytes, Bytes>, now: Timestamp) -> Self {
        let config = GroupConfig {
            initial_rebalance_delay_ms: 0,
            offsets_retention_ms: 100_000,
            offsets_retention_check_interval_ms: 30_000,
            ..GroupConfig::default()
        };
        let mut shard = GroupShard::new(config, now.0 as u64).with_limits(Arc::clone(limits));
        for (key, value) in &log {
            let (key, value) = (Some(&key[..]), Some(&value[..]));
            shard.replay(Replayed::Record { producer: ProducerId::NONE, key, value }).unwrap();
        }
        let mut replica = Self { shard, log, appended: Vec::new(), rejects: false, now, tokens: 0 };
        replica.act(GroupShard::on_elected);
        replica
    }

    /// Returns the error of the last response that is a rejection.
    fn act(
        &mut self,
        act: impl FnOnce(&mut GroupShard, Timestamp, &mut Vec<Effect>),
    ) -> Option<ErrorCode> {
        let mut out = Vec::new();
        let mut rejected = None;
        let mut rejection = None;
        act(&mut self.shard, self.now, &mut out);
        for effect in out {
            match effect {
                Effect::Append { seq, .. } if self.rejects => rejected = rejected.or(Some(seq)),
                Effect::Append { seq, records } => self.appended.push((seq, records)),
                Effect::Reply { response: GroupResponse::Rejected(it), .. } => {
                    rejection = Some(it.error);
                }
                Effect::Reply { .. } => {}
            }
        }
        if let Some(seq) = rejected {
            self.reject(seq);
        }
        rejection
    }

    fn reject(&mut self, seq: Seq) {
        let mut out = Vec::new();
        self.shard.on_rejected(seq, ErrorCode::NotEnoughReplicas, self.now, &mut out);
        let next = out.into_iter().find_map(|effect| match effect {
            Effect::Append { seq, .. } => Some(seq),
            Effect::Reply { .. } => None,
        });
        if let Some(seq) = next {
            self.reject(seq);
        }
    }

    fn ask(&mut self, by: Sender<'_>, group: &str, request: GroupRequest) -> Option<ErrorCode> {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.act(|shard, now, out| shard.handle_for(by, token, (group.into(), request), now, out))
    }

    fn commit(&mut self) {
        for (seq, records) in std::mem::take(&mut self.appended) {
            write(&mut self.log, &records);
            self.act(|shard, now, out| shard.on_committed(seq, now, out));
        }
    }

    fn wait(&mut self, ms: i64) {
        self.now.0 += ms;
        self.act(GroupShard::on_time);
    }

    /// Adds the groups and the bytes of each owner.
    fn recount(&self, usage: &mut BTreeMap<(Limit, String), usize>) {
        let mut log = self.log.clone();
        self.appended.iter().for_each(|(_, records)| write(&mut log, records));
        let mut owners = Vec::new();
        let mut stored = BTreeMap::<GroupId, usize>::new();
        for (key, value) in &log {
            let record = GroupRecord::decode(key, Some(value)).unwrap();
            *stored.entry(record.group_id().clone()).or_default() += match record.clone() {
                GroupRecord::Offset(key, value) => value.unwrap().weight(&key),
                GroupRecord::Group(key, value) => value.unwrap().weight(&key),
                GroupRecord::Pending(key, value) => value.unwrap().weight(&key),
                GroupRecord::Modern(key, value) => value.unwrap().weight(&key),
                GroupRecord::Owner(id, user) => {
                    owners.push((id, user.unwrap().to_string()));
                    0
                }
            };
        }
        for (id, user) in owners {
            let Some(group) = self.shard.group(&id) else { continue };
            if let Group::Classic(group) = group {
                let members = group.members().values();
                let members: usize =
                    members.map(|it| member_weight(&it.client, &it.protocols)).sum();
                assert_eq!(group.members_weight(), members + MEMBER_BYTES * group.pending.len());
            }
            *usage.entry((Limit::Groups, user.clone())).or_default() += 1;
            *usage.entry((Limit::GroupBytes, user)).or_default() += stored[&id] + group.weight();
        }
    }

    /// A member of a group, if it has any, and the generation.
    fn member_of(&self, group: &str, rng: &mut ChaCha8Rng) -> (MemberId, i32) {
        let Some(group) = self.shard.classic_group(group) else { return (MemberId::default(), -1) };
        let ids: Vec<_> = group.members().keys().chain(group.pending.keys()).collect();
        let id = ids.get(rng.random_range(0..=ids.len())).map(|id| MemberId::clone(id));
        (id.unwrap_or_default(), group.generation)
    }
}

#[test]
fn owner_of_a_streams_group_is_stored_before_its_topology() {
    let mut replica = Replica::new(&Arc::default(), BTreeMap::new(), Timestamp(1_000_000));
    let join = StreamsHeartbeat::new(super::streams::join("m", "t"), Client::default(), image());
    assert_eq!(replica.ask(A, "g", GroupRequest::StreamsHeartbeat(Box::new(join.unwrap()))), None);
    let records = replica.appended.iter().flat_map(|(_, records)| records);
    let owners = records.enumerate().filter(|(_, it)| matches!(it, GroupRecord::Owner(..)));
    assert!(owners.map(|(at, _)| at).eq([0]));
}

fn image() -> Arc<MetadataImage> {
    let (mut image, partitions) = (MetadataImage::default(), vec![vec![(1, 1)]; 4]);
    let name = "t".to_owned();
    let id = TopicId::from_bits(1);
    let config = BTreeMap::new();
    image.apply(image.applied, MetadataRecord::Topic { name, id, partitions, config }).unwrap();
    image.version = ClusterVersion::V6;
    Arc::new(image)
}

pub(super) fn join(member_id: MemberId, bytes: usize) -> JoinRequest {
    // A subscription to the topic `t`, with user data.
    let length = (bytes as i32).to_be_bytes();
    let metadata = [b"\0\0\0\0\0\x01\0\x01t", &length[..], &vec![0; bytes]].concat().into();
    JoinRequest {
        member_id,
        instance_id: None,
        client: Client { id: "c".into(), host: "/h".into() },
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name: "range".into(), metadata }],
        reason: None,
        requires_member_id: false,
        can_skip_assignment: true,
        metadata: image(),
    }
}

pub(super) fn heartbeat(kind: Kind, member: &str, epoch: i32, topics: usize) -> GroupRequest {
    let names = (1..topics).map(|number| TopicName::from(format!("t{number}")));
    GroupRequest::ModernHeartbeat(Box::new(ModernHeartbeat {
        kind,
        member_id: member.into(),
        epoch,
        instance_id: None,
        rack: None,
        client: Client::default(),
        rebalance_timeout_ms: Some(10_000),
        topics: Some(names.chain(["t".into()]).collect()),
        pattern: None,
        assignor: None,
        owned: Some(Assignment::default()),
        resolved: Vec::new(),
        metadata: image(),
    }))
}

pub(super) fn offset(partition: i32, bytes: usize) -> OffsetCommitRequest {
    let offset = OffsetToCommit {
        offset: Offset(1),
        leader_epoch: LeaderEpoch::NONE,
        metadata: "x".repeat(bytes).into(),
        log_start_offset: Offset::ZERO,
    };
    let partitions = vec![(PartitionIndex(partition), offset)];
    OffsetCommitRequest {
        member_id: MemberId::default(),
        instance_id: None,
        generation: -1,
        retention_ms: None,
        knows_group_id_not_found: true,
        topics: vec![ByTopic { name: "t".into(), topic_id: TopicId::ZERO, partitions }],
        restarts_members: false,
    }
}

fn end_transaction(result: TransactionResult) -> GroupRequest {
    let producer = ProducerId(1);
    let started = None;
    GroupRequest::EndTransaction(EndedTransaction { producer, started, result })
}

fn random_request(rng: &mut ChaCha8Rng, replica: &Replica, group: &str) -> GroupRequest {
    let (member_id, generation) = replica.member_of(group, rng);
    let bytes = rng.random_range(0..4000);
    match rng.random_range(0..13) {
        0..3 => GroupRequest::Join(JoinRequest {
            instance_id: (rng.random_range(0..4) == 0).then(|| "static".into()),
            requires_member_id: rng.random(),
            ..join(member_id, bytes)
        }),
        3 => GroupRequest::Sync(SyncRequest {
            assignments: vec![(member_id.clone(), Bytes::from(vec![0; bytes]))],
            member_id,
            instance_id: None,
            generation,
            protocol_type: None,
            protocol: None,
        }),
        4 => {
            GroupRequest::Leave(vec![LeavingMember { member_id, instance_id: None, reason: None }])
        }
        5 if bytes % 3 > 0 => {
            let mut request = super::streams::join(["m", "n"][bytes % 2], "t");
            if bytes % 5 == 0 {
                request.member_epoch = LEAVE;
                request.topology = None;
            }
            let heartbeat = StreamsHeartbeat::new(request, Client::default(), image()).unwrap();
            GroupRequest::StreamsHeartbeat(Box::new(heartbeat))
        }
        5 | 6 => {
            let kind = if bytes % 4 == 0 { Kind::Share } else { Kind::Consumer };
            heartbeat(kind, ["m", "n"][bytes % 2], -rng.random_range(0..4) / 3, bytes / 100)
        }
        7 | 8 => GroupRequest::OffsetCommit(offset(rng.random_range(0..4), bytes)),
        9 => {
            let producer = ProducerId(1);
            let commit = offset(rng.random_range(0..4), bytes);
            let started = Timestamp(1);
            GroupRequest::CommitInTransaction(TransactionalCommit { producer, started, commit })
        }
        10 => end_transaction([TransactionResult::Commit, TransactionResult::Abort][bytes % 2]),
        _ => GroupRequest::Delete,
    }
}

fn limits(maxima: &[(Limit, usize)]) -> Arc<UserLimits> {
    let maxima = maxima.iter().fold(Maxima::unlimited(), |all, it| all.with(it.0, it.1));
    Arc::new(UserLimits::new(maxima))
}

#[test]
fn usage_equals_a_recount_in_random_histories() {
    let maxima = [(Limit::Groups, 3), (Limit::GroupBytes, 20_000), (Limit::BytesOfGroup, 8_000)];
    let limits = limits(&maxima);
    for seed in 0..40 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut replicas = [1, 2].map(|now| Replica::new(&limits, BTreeMap::new(), Timestamp(now)));
        for step in 0..300 {
            let replica = &mut replicas[rng.random_range(0..2)];
            replica.rejects = rng.random_range(0..15) == 0;
            match rng.random_range(0..100) {
                0..70 => {
                    let group = ["g", "h", "i", "j"][rng.random_range(0..4)];
                    let request = random_request(&mut rng, replica, group);
                    replica.ask([A, B, Sender::NODE][rng.random_range(0..3)], group, request);
                }
                70..87 => replica.commit(),
                87..96 => replica.wait([10, 4_000, 11_000, 60_000][rng.random_range(0..4)]),
                96 => {
                    let topics = [(TopicName::new("t"), TopicId::from_bits(1))].into();
                    replica.act(|shard, _, out| shard.on_topics_deleted(&topics, out));
                }
                _ => {
                    replica.act(|shard, _, out| shard.on_lost(out));
                    let log = std::mem::take(&mut replica.log);
                    let next = Replica::new(&limits, log, replica.now);
                    let follower = std::mem::replace(replica, next).shard;
                    assert!(follower.store.usages.all.is_empty());
                }
            }
            let mut expected = BTreeMap::new();
            for replica in &replicas {
                replica.recount(&mut expected);
            }
            let usage = limits.usage().into_iter();
            let usage = usage.map(|it| ((it.limit, it.user.to_string()), it.used));
            assert_eq!(usage.collect::<BTreeMap<_, _>>(), expected, "seed {seed}, step {step}");
        }
        for replica in &mut replicas {
            replica.rejects = false;
            replica.commit();
            *replica = Replica::new(&limits, std::mem::take(&mut replica.log), replica.now);
            replica.ask(Sender::NODE, "", end_transaction(TransactionResult::Abort));
            for _ in 0..6 {
                replica.wait(400_000);
                replica.commit();
            }
            // Share groups do not expire.
            for group in replica.shard.group_ids().cloned().collect::<Vec<_>>() {
                replica.ask(Sender::NODE, &group, GroupRequest::Delete);
            }
            replica.commit();
            assert_eq!(replica.log, BTreeMap::new(), "seed {seed}");
        }
        assert_eq!(limits.usage(), [], "seed {seed}");
    }
    assert!(maxima.iter().all(|(limit, _)| limits.rejection_count(*limit) > 20));
}

#[test]
fn user_at_its_limit_can_commit_but_not_grow_also_after_a_failover() {
    let limits = limits(&[(Limit::Groups, 1), (Limit::NameBytes, 3)]);
    let mut replica = Replica::new(&limits, BTreeMap::new(), Timestamp(0));
    let commit = |partition| GroupRequest::OffsetCommit(offset(partition, 0));
    assert_eq!(replica.ask(A, "long", commit(0)), Some(ErrorCode::InvalidGroupId));
    assert_eq!(replica.ask(A, "g", commit(0)), None);
    replica.commit();
    replica = Replica::new(&limits, replica.log.clone(), Timestamp(0));
    let too_much = Some(ErrorCode::InvalidCommitOffsetSize);
    assert_eq!(replica.ask(A, "h", commit(0)), too_much);
    assert_eq!(replica.ask(B, "h", commit(0)), None);

    limits.configure(Maxima::unlimited().with(Limit::GroupBytes, 0));
    assert_eq!(replica.ask(A, "g", commit(0)), None);
    assert_eq!(replica.ask(A, "g", commit(1)), too_much);
    assert_eq!(replica.ask(Sender::NODE, "g", commit(1)), None);
}

#[test]
fn large_member_is_rejected_whoever_sends_it() {
    let limits = limits(&[(Limit::BytesOfMember, 3_000), (Limit::BytesOfGroup, 5_000)]);
    let mut replica = Replica::new(&limits, BTreeMap::new(), Timestamp(0));
    let full = Some(ErrorCode::GroupMaxSizeReached);
    for (bytes, expected) in [(2_000, full), (1_000, None), (1_000, None), (1_000, full)] {
        let join = GroupRequest::Join(join(MemberId::default(), bytes));
        assert_eq!(replica.ask(Sender::NODE, "classic", join), expected, "{bytes}");
    }
    for (id, topics, expected) in
        [("a", 50, full), ("a", 20, None), ("b", 20, None), ("c", 9, full)]
    {
        let request = heartbeat(Kind::Consumer, id, 0, topics);
        assert_eq!(replica.ask(Sender::NODE, "modern", request), expected, "{id}");
    }
}

#[test]
fn group_follows_its_topics_only_up_to_twice_the_limit() {
    let mut grown = MetadataImage::clone(&image());
    let more =
        MetadataRecord::Partitions { id: TopicId::from_bits(1), added: vec![vec![(1, 1)]; 996] };
    grown.apply(Offset(grown.applied.0 + 1), more).unwrap();
    let grown = Arc::new(grown);
    for kind in [Kind::Consumer, Kind::Share] {
        let limits = limits(&[(Limit::GroupBytes, 50_000)]);
        let mut replica = Replica::new(&limits, BTreeMap::new(), Timestamp(1_000_000));
        assert_eq!(replica.ask(A, "g", heartbeat(kind, "m", 0, 1)), None);
        for (max, partitions) in [(50_000, 4), (100_000, 1_000)] {
            limits.configure(Maxima::unlimited().with(Limit::GroupBytes, max));
            replica.commit();
            replica.wait(5_000);
            let GroupRequest::ModernHeartbeat(mut next) = heartbeat(kind, "m", 1, 1) else {
                panic!()
            };
            next.metadata = Arc::clone(&grown);
            assert_eq!(replica.ask(A, "g", GroupRequest::ModernHeartbeat(next)), None);
            let Some(Group::Modern(group)) = replica.shard.group("g") else { panic!() };
            assert_eq!(group.roster.target("m").len(), partitions, "{kind:?}");
        }
        assert_eq!(limits.rejection_count(Limit::GroupBytes), 1);
    }
}
