//! Random histories of a consumer group: members with both protocols join, leave, stall and change what they
//! read; topics are created and grow; responses are lost, appends are rejected, and other nodes take over.
//!
//! After each step, no partition is read by two members. At the end, every partition is read by exactly
//! one, and a coordinator loaded from the log equals the one that ran.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicName};

use crate::group::assignment::Assignment;
use crate::group::classic::assignment;
use crate::group::client::Protocol;
use crate::group::ids::{MemberId, Text, TopicIdPartition};
use crate::group::kind::Kind;
use crate::group::records::modern::ModernValue;
use crate::group::request::{LEAVE, ModernHeartbeat, *};
use crate::group::response::*;
use crate::group::{CoordinatorShard, Effect, Group, GroupConfig, GroupRecord, GroupShard, Token};

const GROUP: &str = "g";
const TOPICS: [&str; 4] = ["a", "ab", "b", "c"];
const PATTERN: &str = "a.*";
const STEPS: usize = 400;
/// Long enough for all members to converge.
const LAST_STEPS: usize = 600;

/// A consumer, as its client library sees it.
#[derive(Debug, Default)]
struct Client {
    /// Empty before it joins.
    id: MemberId,
    epoch: i32,
    topics: BTreeSet<TopicName>,
    pattern: Option<Text>,
    /// The partitions that it reads.
    reads: Assignment,
    /// Whether the next heartbeat repeats everything.
    is_full: bool,
    /// Whether it uses the classic protocol, and how far it is.
    classic: Option<Phase>,
    /// The members of a classic group, if it leads.
    members: Vec<MemberId>,
    silent_until: Timestamp,
    next: Timestamp,
    /// The request that it waits for, and since when.
    waiting: Option<(Token, Timestamp)>,
    /// Its last heartbeat, in case the coordinator asks for topics.
    said: Option<ModernHeartbeat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Join,
    Sync,
    Heartbeat,
}

struct History {
    rng: ChaCha8Rng,
    config: GroupConfig,
    shard: GroupShard,
    metadata: Arc<MetadataImage>,
    log: Vec<GroupRecord>,
    now: Timestamp,
    clients: Vec<Client>,
    tokens: u64,
    ids: u128,
    is_last: bool,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let clients = rng.random_range(1..7);
        let config = GroupConfig { initial_rebalance_delay_ms: 0, ..GroupConfig::default() };
        let mut history = Self {
            shard: GroupShard::new(config.clone(), seed),
            rng,
            config,
            metadata: Arc::default(),
            log: Vec::new(),
            now: Timestamp(1_000),
            clients: (0..clients).map(|_| Client::default()).collect(),
            tokens: 0,
            ids: 0,
            is_last: false,
        };
        let mut out = Vec::new();
        history.shard.on_elected(history.now, &mut out);
        history.create_topic(0);
        for client in 0..clients {
            if history.rng.random_ratio(1, 3) {
                history.clients[client].classic = Some(Phase::Join);
            }
            history.change_subscription(client);
        }
        history
    }

    fn create_topic(&mut self, at: usize) {
        let name = TOPICS[at].to_owned();
        if self.metadata.topic(&name).is_some() {
            return;
        }
        self.ids += 1;
        let id = TopicId(uuid::Uuid::from_u128(self.ids));
        let partitions = vec![vec![(1, 1)]; self.rng.random_range(1..9)];
        self.change(MetadataRecord::Topic { name, id, partitions, config: BTreeMap::new() });
    }

    fn change(&mut self, record: MetadataRecord) {
        let mut image = (*self.metadata).clone();
        let offset = Offset(image.applied.0 + 1);
        image.apply(offset, record).unwrap();
        self.metadata = Arc::new(image);
    }

    fn change_subscription(&mut self, client: usize) {
        let topics = TOPICS.iter().filter(|_| self.rng.random_ratio(1, 2));
        let topics: BTreeSet<_> = topics.map(|name| TopicName::new(name)).collect();
        let has_pattern = self.rng.random_ratio(1, 3);
        let client = &mut self.clients[client];
        client.topics = if topics.is_empty() { [TopicName::new("a")].into() } else { topics };
        client.pattern = (has_pattern && client.classic.is_none()).then(|| PATTERN.into());
        client.is_full = true;
        client.classic = client.classic.map(|_| Phase::Join);
    }

    /// Executes effects, and delivers the responses.
    fn execute(&mut self, mut out: Vec<Effect>) {
        let mut replies = Vec::new();
        while !out.is_empty() {
            let mut next = Vec::new();
            let mut is_rejected = false;
            for effect in std::mem::take(&mut out) {
                match effect {
                    Effect::Append { .. } if is_rejected => {}
                    Effect::Append { seq, .. } if !self.is_last && self.rng.random_ratio(1, 60) => {
                        is_rejected = true;
                        let code = ErrorCode::NotEnoughReplicas;
                        self.shard.on_rejected(seq, code, self.now, &mut next);
                    }
                    Effect::Append { seq, records } => {
                        for record in &records {
                            let (key, value) = record.encode();
                            let read = GroupRecord::decode(&key, value.as_deref()).unwrap();
                            assert_eq!(&read, record);
                        }
                        self.log.extend(records);
                        self.shard.on_committed(seq, self.now, &mut next);
                    }
                    Effect::Reply { token, response } => replies.push((token, response)),
                    Effect::Start(work) => match work {},
                }
            }
            out = next;
        }
        for (token, response) in replies {
            let waits = |client: &Client| client.waiting.is_some_and(|(other, _)| other == token);
            let Some(at) = self.clients.iter().position(waits) else { continue };
            self.clients[at].waiting = None;
            if !self.is_last && self.rng.random_ratio(1, 15) {
                // The response is lost.
                self.clients[at].is_full = true;
            } else {
                self.hear(at, response);
            }
        }
    }

    fn ask(&mut self, at: usize, request: GroupRequest) {
        self.tokens += 1;
        self.clients[at].waiting = Some((Token(self.tokens), self.now));
        let mut out = Vec::new();
        let request = (GROUP.into(), request);
        self.shard.handle(Token(self.tokens), request, self.now, &mut out);
        self.execute(out);
    }

    fn step(&mut self) {
        self.now.0 += self.rng.random_range(50..600);
        while self.shard.next_deadline().is_some_and(|due| due <= self.now) {
            let mut out = Vec::new();
            self.shard.on_time(self.now, &mut out);
            self.execute(out);
        }
        if !self.is_last {
            match self.rng.random_range(0..120) {
                0 => self.take_over(),
                1 => self.create_topic(3),
                2 => self.create_topic(1),
                3 => self.grow(),
                _ => {}
            }
        }
        for client in 0..self.clients.len() {
            self.act(client);
            self.check();
        }
    }

    fn grow(&mut self) {
        let id = self.metadata.topic("a").unwrap().id;
        self.change(MetadataRecord::Partitions { id, added: vec![vec![(1, 1)]] });
    }

    /// Another node becomes the coordinator.
    fn take_over(&mut self) {
        self.shard = self.loaded();
        self.shard.update_metadata(&self.metadata);
        let mut out = Vec::new();
        self.shard.on_elected(self.now, &mut out);
        self.execute(out);
    }

    fn loaded(&self) -> GroupShard {
        let mut shard = GroupShard::new(self.config.clone(), self.tokens);
        self.log.iter().for_each(|record| shard.apply_committed(record.clone()));
        shard
    }

    fn act(&mut self, at: usize) {
        if self.now < self.clients[at].silent_until || self.now < self.clients[at].next {
            return;
        }
        if let Some((token, since)) = self.clients[at].waiting {
            if self.now.0 - since.0 < 25_000 {
                return;
            }
            self.shard.cancel(token);
            self.clients[at].waiting = None;
        }
        if !self.is_last {
            match self.rng.random_range(0..150) {
                0 => {
                    // It stops reading, too: a client notices that its session is over.
                    let until = Timestamp(self.now.0 + 60_000);
                    let client = &mut self.clients[at];
                    client.silent_until = until;
                    client.lose();
                    return;
                }
                1 => return self.leave(at),
                2 => self.change_subscription(at),
                _ => {}
            }
        }
        match self.clients[at].classic {
            Some(phase) => self.speak_classic(at, phase),
            None => self.heartbeat(at),
        }
    }

    fn leave(&mut self, at: usize) {
        let member_id = self.clients[at].id.clone();
        if member_id.is_empty() {
            return;
        }
        self.clients[at].lose();
        if self.clients[at].classic.is_some() {
            let leaving = LeavingMember { member_id, instance_id: None, reason: None };
            self.ask(at, GroupRequest::Leave(vec![leaving]));
        } else {
            let mut heartbeat = self.heartbeat_of(at);
            heartbeat.member_id = member_id;
            heartbeat.epoch = LEAVE;
            self.ask(at, GroupRequest::ModernHeartbeat(Box::new(heartbeat)));
        }
        self.clients[at].waiting = None;
        if self.rng.random_ratio(1, 2) {
            // The application is upgraded, or downgraded.
            let client = &mut self.clients[at];
            client.classic = if client.classic.is_some() { None } else { Some(Phase::Join) };
            self.change_subscription(at);
        }
    }

    fn heartbeat_of(&mut self, at: usize) -> ModernHeartbeat {
        if self.clients[at].id.is_empty() {
            self.ids += 1;
            self.clients[at].id = format!("m{}", self.ids).into();
        }
        let client = &self.clients[at];
        let is_full = client.is_full || client.epoch == 0;
        ModernHeartbeat {
            kind: Kind::Consumer,
            member_id: client.id.clone(),
            epoch: client.epoch,
            instance_id: None,
            rack: None,
            client: crate::group::client::Client::default(),
            rebalance_timeout_ms: is_full.then_some(20_000),
            topics: is_full.then(|| client.topics.clone()),
            pattern: is_full.then(|| client.pattern.clone().unwrap_or_default()),
            assignor: None,
            owned: Some(client.reads.clone()),
            resolved: Vec::new(),
            metadata: Arc::clone(&self.metadata),
        }
    }

    fn heartbeat(&mut self, at: usize) {
        let heartbeat = self.heartbeat_of(at);
        self.clients[at].said = Some(heartbeat.clone());
        self.ask(at, GroupRequest::ModernHeartbeat(Box::new(heartbeat)));
    }

    fn hear(&mut self, at: usize, response: GroupResponse) {
        let now = self.now;
        match response {
            GroupResponse::ResolvePatterns(patterns) => {
                let mut heartbeat = self.clients[at].said.take().unwrap();
                assert!(heartbeat.resolved.is_empty(), "asked twice");
                heartbeat.resolved =
                    patterns.iter().map(|it| (it.clone(), self.matching(it))).collect();
                self.ask(at, GroupRequest::ModernHeartbeat(Box::new(heartbeat)));
            }
            GroupResponse::ModernHeartbeat(response) => self.clients[at].move_on(response, now),
            GroupResponse::Join(joined) => self.hear_join(at, joined),
            GroupResponse::Sync(synced) => {
                let topics = assignment::read(&synced.assignment).unwrap_or_default();
                let given = topics.into_iter().filter_map(|(topic, partitions)| {
                    let id = self.metadata.topic(topic)?.id;
                    Some(partitions.into_iter().map(move |it| (id, PartitionIndex(it))))
                });
                self.clients[at].reads = given.flatten().collect();
                self.clients[at].classic = Some(Phase::Heartbeat);
            }
            GroupResponse::Heartbeat | GroupResponse::Leave(_) => {}
            GroupResponse::Rejected(Rejection { error: code, .. })
            | GroupResponse::Failed(code) => {
                let client = &mut self.clients[at];
                match code {
                    // A group that became a classic one has no members with the new protocol.
                    ErrorCode::FencedMemberEpoch
                    | ErrorCode::UnknownMemberId
                    | ErrorCode::GroupIdNotFound => client.lose(),
                    ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => {
                        client.classic = client.classic.map(|_| Phase::Join);
                    }
                    _ => client.is_full = true,
                }
            }
            other => panic!("{other:?}"),
        }
    }

    fn hear_join(&mut self, at: usize, joined: JoinResponse) {
        let client = &mut self.clients[at];
        match joined.error {
            ErrorCode::None => {
                client.epoch = joined.generation;
                client.classic = Some(Phase::Sync);
                client.members = if joined.leader == joined.member_id {
                    joined.members.into_iter().map(|member| member.member_id).collect()
                } else {
                    Vec::new()
                };
                client.id = joined.member_id;
            }
            ErrorCode::MemberIdRequired => client.id = joined.member_id,
            ErrorCode::UnknownMemberId => client.lose(),
            _ => {}
        }
    }

    fn matching(&self, pattern: &str) -> BTreeSet<TopicName> {
        let mut pattern = crate::patterns::for_names(pattern).unwrap();
        let topics =
            self.metadata.topics().filter(|topic| pattern.is_match(topic.name.as_bytes()).unwrap());
        topics.map(|topic| topic.name.clone()).collect()
    }

    /// A member with an eager assignor: it revokes all partitions before it joins.
    fn speak_classic(&mut self, at: usize, phase: Phase) {
        let member_id = self.clients[at].id.clone();
        let generation = self.clients[at].epoch;
        let request = match phase {
            Phase::Join => {
                self.clients[at].reads.clear();
                GroupRequest::Join(self.join_of(at))
            }
            Phase::Sync => GroupRequest::Sync(SyncRequest {
                member_id,
                instance_id: None,
                generation,
                protocol_type: None,
                protocol: None,
                assignments: self.assignments(at),
            }),
            Phase::Heartbeat => GroupRequest::Heartbeat(HeartbeatRequest {
                member_id,
                instance_id: None,
                generation,
            }),
        };
        self.clients[at].next = Timestamp(self.now.0 + 300);
        self.ask(at, request);
    }

    /// What the leader of a classic group assigns: everything that it reads itself to one member.
    fn assignments(&self, at: usize) -> Vec<(MemberId, Bytes)> {
        let Client { topics, members, .. } = &self.clients[at];
        let known = topics.iter().filter_map(|topic| self.metadata.topic(topic));
        let mut assignment = BytesMut::new();
        assignment.put_i16(0);
        assignment.put_i32(known.clone().count() as i32);
        for topic in known {
            put_text(&mut assignment, &topic.name);
            assignment.put_i32(topic.partitions.len() as i32);
            (0..topic.partitions.len() as i32).for_each(|it| assignment.put_i32(it));
        }
        assignment.put_i32(-1);
        let assignment = assignment.freeze();
        members.first().map(|member| (member.clone(), assignment)).into_iter().collect()
    }

    fn join_of(&self, at: usize) -> JoinRequest {
        let client = &self.clients[at];
        JoinRequest {
            member_id: client.id.clone(),
            instance_id: None,
            client: crate::group::client::Client::default(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol {
                name: "range".into(),
                metadata: Self::subscription(client),
            }],
            reason: None,
            requires_member_id: true,
            can_skip_assignment: true,
            metadata: Arc::clone(&self.metadata),
        }
    }

    fn subscription(client: &Client) -> Bytes {
        let mut subscription = BytesMut::new();
        subscription.put_i16(1);
        subscription.put_i32(client.topics.len() as i32);
        client.topics.iter().for_each(|topic| put_text(&mut subscription, topic));
        subscription.put_i32(-1);
        subscription.put_i32(0);
        subscription.freeze()
    }

    /// No partition is read by two members of the coordinator's group.
    fn check(&self) {
        let Some(Group::Modern(group)) = self.shard.group(GROUP) else { return };
        let mut owners: BTreeMap<TopicIdPartition, &MemberId> = BTreeMap::new();
        for client in self.clients.iter().filter(|it| group.roster.member(&it.id).is_some()) {
            for partition in &client.reads {
                if let Some(other) = owners.insert(*partition, &client.id) {
                    panic!("{other} and {} read {partition:?}: {group:#?}", client.id);
                }
            }
        }
    }

    /// Every partition that is subscribed to is read.
    fn check_end(&self) {
        let Some(Group::Modern(group)) = self.shard.group(GROUP) else { return };
        assert_eq!(group.roster.state().name(), "Stable", "{group:#?} {:#?}", self.clients);
        let mut wanted = Assignment::new();
        let mut read = Vec::new();
        for client in &self.clients {
            let matched = client.pattern.iter().flat_map(|pattern| self.matching(pattern));
            for topic in matched.chain(client.topics.iter().cloned()) {
                let Some(topic) = self.metadata.topic(&topic) else { continue };
                let partitions = 0..topic.partitions.len() as i32;
                wanted.extend(partitions.map(|index| (topic.id, PartitionIndex(index))));
            }
            read.extend(client.reads.iter().copied());
        }
        read.sort_unstable();
        assert!(read.iter().eq(&wanted), "{read:?} {wanted:?} {group:#?} {:#?}", self.clients);
        let loaded: Vec<_> = self.loaded().iter_committed().collect();
        assert!(self.shard.iter_committed().eq(loaded), "it equals the log");
    }
}

impl Client {
    fn move_on(&mut self, response: HeartbeatResponse, now: Timestamp) {
        self.is_full = false;
        self.epoch = response.epoch;
        self.next = Timestamp(now.0 + i64::from(response.interval_ms));
        let Some(assignment) = response.assignment else { return };
        if self.reads.is_subset(&assignment) {
            self.reads = assignment;
        } else {
            // It revokes first, and reports that at once.
            self.reads = self.reads.intersection(&assignment).copied().collect();
            self.is_full = true;
            self.next = now;
        }
    }

    fn lose(&mut self) {
        self.id = MemberId::default();
        self.epoch = 0;
        self.reads.clear();
        self.is_full = true;
        self.classic = self.classic.map(|_| Phase::Join);
    }
}

fn put_text(to: &mut BytesMut, text: &str) {
    to.put_i16(text.len() as i16);
    to.put_slice(text.as_bytes());
}

#[test]
fn each_partition_has_exactly_one_owner_in_random_histories() {
    let mut modern = 0;
    for seed in 0..100 {
        let mut history = History::new(seed);
        (0..STEPS).for_each(|_| history.step());
        history.is_last = true;
        (0..LAST_STEPS).for_each(|_| history.step());
        history.check_end();
        modern += u32::from(matches!(history.shard.group(GROUP), Some(Group::Modern(_))));
    }
    assert!(modern > 30, "{modern}");
}

#[test]
fn group_keeps_its_own_session_timeout_after_a_failover() {
    let mut history = History { is_last: true, ..History::new(0) };
    let own = [("consumer.session.timeout.ms".to_owned(), "60000".to_owned())].into();
    Arc::make_mut(&mut history.metadata).resource_configs =
        Arc::new([((ResourceKind::Group, GROUP.to_owned()), own)].into());
    history.heartbeat(0);
    history.take_over();
    for (ms, members) in [(59_999, 1), (60_000, 0)] {
        history.shard.on_time(Timestamp(history.now.0 + ms), &mut Vec::new());
        assert_eq!(history.shard.group(GROUP).unwrap().member_count(), members, "after {ms} ms");
    }
}

#[test]
fn pattern_finds_a_new_topic_despite_a_classic_join_or_a_delayed_heartbeat() {
    for is_classic in [true, false] {
        let mut history = History { is_last: true, ..History::new(0) };
        history.clients = vec![
            Client { pattern: Some(PATTERN.into()), is_full: true, ..Client::default() },
            Client { classic: Some(Phase::Join), ..Client::default() },
        ];
        history.heartbeat(0);
        let resolved = vec![(PATTERN.into(), history.matching(PATTERN))];
        let delayed = ModernHeartbeat { resolved, ..history.heartbeat_of(0) };
        history.create_topic(1);
        if is_classic {
            let join = JoinRequest { requires_member_id: false, ..history.join_of(1) };
            history.ask(1, GroupRequest::Join(join));
        } else {
            history.heartbeat(0);
            let delayed = ModernHeartbeat { epoch: history.clients[0].epoch, ..delayed };
            history.ask(0, GroupRequest::ModernHeartbeat(Box::new(delayed)));
        }
        history.heartbeat(0);
        let members = history.shard.group(GROUP).unwrap().member_count();
        let matched = history.log.iter().rev().find_map(|record| match record {
            GroupRecord::Modern(_, Some(ModernValue::Pattern(it))) => Some(it.topics.len()),
            _ => None,
        });
        assert_eq!((members, matched), (1 + usize::from(is_classic), Some(2)));
    }
}
