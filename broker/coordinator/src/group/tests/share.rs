//! Random histories of a share group: consumers take records, accept, release and reject them, stall,
//! disconnect, leave and return; responses are lost, appends are rejected, and other nodes take over.
//!
//! No record is worked on by two consumers, none with the same key before an earlier one is done, and in
//! the end each was accepted or set aside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicName};

use crate::group::client::Client;
use crate::group::kind::Kind;
use crate::group::request::{GroupRequest, LEAVE, ModernHeartbeat};
use crate::group::response::{GroupResponse, Rejection};
use crate::group::share::partition::SharePartition;
use crate::group::share::request::AcknowledgeType::{Accept, Reject, Release};
use crate::group::share::request::*;
use crate::group::share::settings::ShareSettings;
use crate::group::{CoordinatorShard, Effect, GroupConfig, GroupRecord, GroupShard, Token};

const GROUP: &str = "g";
const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(1));
const STEPS: usize = 300;
const LAST_STEPS: usize = 10_000;

#[derive(Debug, Default)]
struct Consumer {
    number: usize,
    epoch: i32,
    generation: Option<u32>,
    requests: u32,
    end: Option<i64>,
    /// The records that it works on, and until when.
    has: BTreeMap<i64, Timestamp>,
    silent_until: Timestamp,
}

struct History {
    rng: ChaCha8Rng,
    settings: ShareSettings,
    shard: GroupShard,
    metadata: Arc<MetadataImage>,
    log: Vec<GroupRecord>,
    now: Timestamp,
    consumers: Vec<Consumer>,
    /// The key of each record in the topic. Every seventh offset has none.
    keys: Vec<u64>,
    accepted: BTreeSet<i64>,
    tokens: u64,
    is_last: bool,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let config = [
            ("share.record.lock.duration.ms", "5000".to_owned()),
            ("share.order", if rng.random_ratio(2, 3) { "key" } else { "none" }.to_owned()),
            ("share.retry.delay.ms", (rng.random_range(0..3) * 200).to_string()),
            ("share.partition.max.record.locks", rng.random_range(1..40).to_string()),
            ("share.delivery.count.limit", rng.random_range(1..6).to_string()),
        ];
        let config = config.map(|(name, value)| (name.to_owned(), value)).into();
        let mut image = MetadataImage::default();
        let topic = MetadataRecord::Topic {
            name: "t".to_owned(),
            id: TOPIC,
            partitions: vec![vec![(1, 1)]],
            config: BTreeMap::new(),
        };
        image.apply(Offset(1), topic).unwrap();
        let kind = ResourceKind::Group;
        let name = GROUP.to_owned();
        image.apply(Offset(2), MetadataRecord::ResourceConfig { kind, name, config }).unwrap();
        let settings = ShareSettings::of(&image, GROUP, ShareSettings::default());
        let consumers = (0..rng.random_range(1..5))
            .map(|number| Consumer { number, ..Consumer::default() })
            .collect();
        let mut history = Self {
            shard: GroupShard::new(GroupConfig::default(), seed),
            rng,
            settings,
            metadata: Arc::new(image),
            log: Vec::new(),
            now: Timestamp(1_000),
            consumers,
            keys: Vec::new(),
            accepted: BTreeSet::new(),
            tokens: 0,
            is_last: false,
        };
        history.shard.on_elected(history.now, &mut Vec::new());
        history
    }

    fn execute(&mut self, mut out: Vec<Effect>) -> Option<GroupResponse> {
        let mut reply = None;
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
                    Effect::Reply { response, .. } => reply = Some(response),
                    Effect::Start(work) => match work {},
                }
            }
            out = next;
        }
        reply
    }

    fn submit(&mut self, request: GroupRequest) -> Option<GroupResponse> {
        self.tokens += 1;
        let mut out = Vec::new();
        self.shard.handle(Token(self.tokens), (GROUP.into(), request), self.now, &mut out);
        let response = self.execute(out);
        let is_lost = !self.is_last && self.rng.random_ratio(1, 20);
        response.filter(|_| !is_lost)
    }

    fn pass(&mut self, ms: i64) {
        self.now.0 += ms;
        let now = self.now;
        for consumer in &mut self.consumers {
            // It knows how long it may hold records.
            consumer.has.retain(|_, until| *until > now);
        }
        while self.shard.next_deadline().is_some_and(|due| due <= self.now) {
            let mut out = Vec::new();
            self.shard.on_time(self.now, &mut out);
            self.execute(out);
        }
    }

    fn step(&mut self) {
        let ms = self.rng.random_range(10..200);
        self.pass(ms);
        if !self.is_last {
            for _ in 0..self.rng.random_range(0..6) {
                self.keys.push(self.rng.random_range(0..5));
            }
            if self.rng.random_ratio(1, 100) {
                self.take_over();
            }
        }
        for at in 0..self.consumers.len() {
            self.act(at);
            self.check();
        }
    }

    fn take_over(&mut self) {
        self.shard = GroupShard::new(GroupConfig::default(), self.tokens);
        self.log.iter().for_each(|record| self.shard.apply_committed(record.clone()));
        let mut out = Vec::new();
        self.shard.on_elected(self.now, &mut out);
        self.execute(out);
    }

    fn act(&mut self, at: usize) {
        let now = self.now;
        if now < self.consumers[at].silent_until {
            return;
        }
        match self.rng.random_range(0..100) {
            0 if !self.is_last => {
                self.consumers[at].silent_until =
                    Timestamp(now.0 + self.rng.random_range(1..60_000));
            }
            1 if !self.is_last => {
                self.heartbeat(at, LEAVE);
                self.consumers[at].leave();
            }
            2 if !self.is_last => self.disconnect(at),
            3..=30 => self.heartbeat(at, self.consumers[at].epoch),
            _ if self.consumers[at].epoch == 0 => self.heartbeat(at, 0),
            _ => self.share(at),
        }
    }

    fn disconnect(&mut self, at: usize) {
        let request = MemberRequest {
            member_id: format!("m{at}").into(),
            session_generation: self.consumers[at].generation,
            session_end: Some(SessionEnd::Disconnected),
            ..MemberRequest::default()
        };
        self.submit(GroupRequest::Share(Box::new((
            ShareRequest::Member(request),
            self.settings.clone(),
        ))));
        self.consumers[at].end_session();
    }

    fn heartbeat(&mut self, at: usize, epoch: i32) {
        let request = ModernHeartbeat {
            kind: Kind::Share,
            member_id: format!("m{at}").into(),
            epoch,
            instance_id: None,
            rack: None,
            client: Client::default(),
            rebalance_timeout_ms: None,
            topics: (epoch == 0).then(|| [TopicName::new("t")].into()),
            pattern: None,
            assignor: None,
            owned: None,
            resolved: Vec::new(),
            metadata: Arc::clone(&self.metadata),
        };
        match self.submit(GroupRequest::ModernHeartbeat(Box::new(request))) {
            Some(GroupResponse::ModernHeartbeat(response)) if epoch >= 0 => {
                self.consumers[at].epoch = response.epoch;
            }
            Some(GroupResponse::Rejected(Rejection { error, .. })) => match error {
                ErrorCode::UnknownMemberId
                | ErrorCode::FencedMemberEpoch
                | ErrorCode::GroupIdNotFound => self.consumers[at].leave(),
                _ => panic!("{error}"),
            },
            _ => {}
        }
    }

    /// The records from an offset on. Every seventh offset has none.
    fn candidates(&self, from: i64) -> Candidates {
        let until = (self.keys.len() as i64).min(from + 30);
        let new = (from..until).filter(|offset| offset % 7 != 6).map(|offset| NewRecords {
            first: Offset(offset),
            last: Offset(offset),
            key: self.settings.is_ordered.then(|| self.keys[offset as usize]),
            ..NewRecords::default()
        });
        Candidates { from: Offset(from), until: Offset(until), records: new.collect() }
    }

    fn share(&mut self, at: usize) {
        // It works in order, and is done with the first few.
        let done = self.rng.random_range(0..6);
        let acks = self.consumers[at].has.keys().take(done).copied().collect::<Vec<_>>();
        let acks = acks.into_iter().map(|offset| {
            let kind = match self.rng.random_range(0..20) {
                0..2 if !self.is_last => Release,
                2 if !self.is_last => Reject,
                _ => Accept,
            };
            Acknowledgement::uniform(Offset(offset), Offset(offset), kind)
        });
        let acknowledgements: Vec<_> = acks.collect();
        let consumer = &mut self.consumers[at];
        consumer.requests += 1;
        let consumer = &self.consumers[at];
        let request = MemberRequest {
            number: consumer.requests,
            member_id: format!("m{at}").into(),
            session_generation: consumer.generation,
            records_max: if consumer.has.len() > 10 { 0 } else { 8 },
            partitions: vec![PartitionRequest {
                id: (TOPIC, PartitionIndex(0)),
                acknowledgements: acknowledgements.clone(),
                candidates: consumer.end.map(|end| self.candidates(end)),
                log_start: Some(Offset::ZERO),
                initial_offset: Some(Offset::ZERO),
                gaps: Vec::new(),
            }],
            ..MemberRequest::default()
        };
        let settings = self.settings.clone();
        let response =
            self.submit(GroupRequest::Share(Box::new((ShareRequest::Member(request), settings))));
        // Whether or not the acknowledgements were applied, it does not work on these records any more.
        for ack in &acknowledgements {
            self.consumers[at].has.remove(&ack.first.0);
        }
        match response {
            Some(GroupResponse::Share(response)) => {
                self.on_response(at, &acknowledgements, &response);
            }
            Some(GroupResponse::Failed(
                ErrorCode::ShareSessionNotFound | ErrorCode::GroupIdNotFound,
            ))
            | None => self.consumers[at].end_session(),
            Some(GroupResponse::Failed(_)) => {}
            Some(other) => panic!("{other:?}"),
        }
    }

    fn on_response(&mut self, at: usize, acks: &[Acknowledgement], response: &ShareResponse) {
        let partition = &response.partitions[0];
        if partition.is_acknowledged {
            for ack in acks.iter().filter(|ack| ack.types == [Accept]) {
                assert!(self.accepted.insert(ack.first.0), "{} is accepted twice", ack.first.0);
            }
        }
        let until = Timestamp(self.now.0 + i64::from(response.lock_ms));
        let consumer = &mut self.consumers[at];
        (consumer.generation, consumer.end) =
            (Some(response.session_generation), partition.end.map(i64::from));
        for acquired in &partition.acquired {
            // Up to the limit, all deliveries may be uncounted. After that, every other one.
            assert!(acquired.deliveries <= 3 * self.settings.deliveries_max);
            for offset in acquired.first.0..=acquired.last.0 {
                assert!(offset % 7 != 6, "there is no record at {offset}");
                assert!(!self.accepted.contains(&offset), "{offset} is delivered again");
                self.consumers[at].has.insert(offset, until);
            }
        }
    }

    fn partition(&self) -> Option<&SharePartition> {
        self.shard.group(GROUP)?.share()?.partitions().get(&(TOPIC, PartitionIndex(0)))
    }

    fn check(&self) {
        let working = self
            .consumers
            .iter()
            .flat_map(|consumer| consumer.has.keys().map(|offset| (*offset, consumer.number)));
        let mut by_offset = BTreeMap::new();
        for (offset, consumer) in working {
            let other = by_offset.insert(offset, consumer);
            assert_eq!(other, None, "{offset} has two consumers");
        }
        let Some(partition) = self.partition() else { return };
        if self.tokens.is_multiple_of(16) {
            partition.open().check_indexes();
        }
        if !self.settings.is_ordered {
            return;
        }
        // All earlier records with the key are done.
        for offset in by_offset.keys() {
            let key = Some(self.keys[*offset as usize]);
            let earlier = partition.open().overlapping(Offset(-1)..=Offset(*offset - 1));
            let mut open = earlier.filter(|(_, run)| run.key == key && !run.is_set_aside());
            assert_eq!(open.next(), None, "{offset} comes before an earlier one");
        }
    }

    fn is_done(&self) -> bool {
        self.partition().is_none_or(|partition| {
            let mut open = partition.open().iter();
            partition.end().0 == self.keys.len() as i64 && open.all(|(_, run)| run.is_set_aside())
        })
    }

    fn check_end(&self) {
        assert!(self.is_done(), "{:?}", self.partition());
        let loaded = {
            let mut shard = GroupShard::new(GroupConfig::default(), 0);
            self.log.iter().for_each(|record| shard.apply_committed(record.clone()));
            shard
        };
        assert!(self.shard.iter_committed().eq(loaded.iter_committed()), "it equals the log");
    }
}

impl Consumer {
    fn leave(&mut self) {
        self.epoch = 0;
        self.end_session();
    }

    /// Its next request begins a new session. It still works on what it has.
    fn end_session(&mut self) {
        (self.generation, self.end) = (None, None);
        self.has.clear();
    }
}

/// The first consumer, with a session for each record: as if each came from another node.
impl History {
    /// Returns the generation of the session.
    fn take(&mut self, offset: i64) -> u32 {
        let candidates = Some(self.candidates(offset));
        let response =
            self.send(None, PartitionRequest { candidates, ..PartitionRequest::default() });
        let acquired = Acquired { first: Offset(offset), last: Offset(offset), deliveries: 1 };
        assert_eq!(response.partitions[0].acquired, [acquired]);
        response.session_generation
    }

    fn acknowledge(&mut self, generation: u32, offset: i64, kind: AcknowledgeType) {
        let ack = Acknowledgement::uniform(Offset(offset), Offset(offset), kind);
        let partition =
            PartitionRequest { acknowledgements: vec![ack], ..PartitionRequest::default() };
        assert!(self.send(Some(generation), partition).partitions[0].is_acknowledged, "{offset}");
    }

    fn send(&mut self, generation: Option<u32>, partition: PartitionRequest) -> ShareResponse {
        let partition = PartitionRequest {
            id: (TOPIC, PartitionIndex(0)),
            log_start: Some(Offset::ZERO),
            initial_offset: Some(Offset::ZERO),
            ..partition
        };
        let request = MemberRequest {
            member_id: "m0".into(),
            session_generation: generation,
            records_max: partition.candidates.is_some().into(),
            partitions: vec![partition],
            ..MemberRequest::default()
        };
        match self.submit(GroupRequest::Share(Box::new((
            ShareRequest::Member(request),
            self.settings.clone(),
        )))) {
            Some(GroupResponse::Share(response)) => response,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn prefetched_records_stay_locked_while_earlier_ones_are_worked_on() {
    let mut history = History::new(0);
    history.settings = ShareSettings { is_ordered: true, locks_max: 10, ..history.settings };
    history.is_last = true;
    history.keys = (0..4).collect();
    history.heartbeat(0, 0);
    // The member never receives this one.
    history.take(0);
    history.pass(2_000);
    let (second, first) = (history.take(1), history.take(2));
    history.pass(100);
    let third = history.take(3);
    history.take_over();
    // Each step is within the lock time of five seconds.
    let renew = (first, 2, AcknowledgeType::Renew);
    for (generation, offset, kind) in
        [renew, renew, (first, 2, Accept), (second, 1, Accept), (third, 3, Accept)]
    {
        history.pass(4_000);
        history.acknowledge(generation, offset, kind);
    }
    let partition = history.partition().unwrap();
    assert_eq!((partition.open().len(), partition.start()), (1, Offset::ZERO));
    assert_eq!(partition.summary(history.now).ready, 1);
}

#[test]
fn every_record_is_accepted_once_or_set_aside() {
    let mut accepted = 0;
    for seed in 0..40 {
        let mut history = History::new(seed);
        (0..STEPS).for_each(|_| history.step());
        history.is_last = true;
        history.consumers.iter_mut().for_each(|it| it.silent_until = Timestamp(0));
        for _ in 0..LAST_STEPS {
            if history.is_done() {
                break;
            }
            history.step();
        }
        history.check_end();
        accepted += history.accepted.len();
    }
    assert!(accepted > 5_000, "{accepted}");
}
