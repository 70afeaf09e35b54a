//! The rules of a share group, request by request, and what its requests cost.

mod backlogs;
mod journal;
mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicName};

use crate::group::client::Client;
use crate::group::ids::TopicIdPartition;
use crate::group::kind::Kind;
use crate::group::request::{GroupRequest, ModernHeartbeat};
use crate::group::response::GroupResponse;
use crate::group::share::ShareState;
use crate::group::share::partition::SharePartition;
use crate::group::share::request::*;
use crate::group::share::settings::ShareSettings;
use crate::group::{CoordinatorShard, Effect, GroupConfig, GroupRecord, GroupShard, Token};

const GROUP: &str = "g";
const TOPIC: &str = "t";
/// How many ranges of new records the leader sends at a time.
const CANDIDATES: usize = 2_000;

/// A coordinator, and the leader of one partition of a topic. No request or response is lost.
struct Queue {
    shard: GroupShard,
    /// The committed batches of the coordinator.
    log: Vec<Vec<GroupRecord>>,
    /// How many more appends the log accepts.
    appends_left: usize,
    metadata: Arc<MetadataImage>,
    settings: ShareSettings,
    now: Timestamp,
    tokens: u64,
    /// The partition that requests name, its records, and its log start offset.
    id: TopicIdPartition,
    records: Vec<NewRecords>,
    log_start: Offset,
    /// The session generation of each member.
    generations: BTreeMap<String, u32>,
}

impl Queue {
    /// A topic with one partition, which the members `a` and `b` have read to its end.
    fn new(settings: ShareSettings) -> Self {
        let mut queue = Self::unread(settings, 1);
        for member in ["a", "b"] {
            queue.heartbeat(member, 0);
            assert!(queue.fetch(member, 1).is_empty());
        }
        queue
    }

    fn unread(settings: ShareSettings, partitions: usize) -> Self {
        let mut queue = Self {
            shard: GroupShard::new(GroupConfig::default(), 0),
            log: Vec::new(),
            appends_left: usize::MAX,
            metadata: Arc::default(),
            settings,
            now: Timestamp(1_000),
            tokens: 0,
            id: TopicIdPartition::default(),
            records: Vec::new(),
            log_start: Offset::ZERO,
            generations: BTreeMap::new(),
        };
        queue.create_topic(1, partitions);
        queue.fail_over();
        queue
    }

    fn create_topic(&mut self, number: u128, partitions: usize) {
        let id = TopicId(uuid::Uuid::from_u128(number));
        let name = TOPIC.to_owned();
        let partitions = vec![vec![(1, 1)]; partitions];
        self.change_metadata(MetadataRecord::Topic {
            name,
            id,
            partitions,
            config: BTreeMap::new(),
        });
        self.id = (id, PartitionIndex(0));
    }

    fn change_metadata(&mut self, record: MetadataRecord) {
        let mut image = (*self.metadata).clone();
        image.apply(image.applied.next(), record).unwrap();
        self.metadata = Arc::new(image);
    }

    /// A new coordinator that has read the log.
    fn elect(&self) -> GroupShard {
        let mut shard = GroupShard::new(GroupConfig::default(), 0);
        for (key, value) in self.log.iter().flatten().map(GroupRecord::encode) {
            shard.apply_committed(GroupRecord::decode(&key, value.as_deref()).unwrap());
        }
        shard.on_elected(self.now, &mut Vec::new());
        shard
    }

    /// Replaces the coordinator, and waits until it has loaded the group.
    fn fail_over(&mut self) {
        self.shard = self.elect();
        while self.shard.is_loading(&GROUP.into()) {
            self.pass(1);
        }
    }

    fn execute(&mut self, mut out: Vec<Effect>) -> Option<GroupResponse> {
        let mut reply = None;
        while !out.is_empty() {
            for effect in std::mem::take(&mut out) {
                match effect {
                    Effect::Append { seq, .. } if self.appends_left == 0 => {
                        self.shard.on_rejected(
                            seq,
                            ErrorCode::NotEnoughReplicas,
                            self.now,
                            &mut out,
                        );
                    }
                    Effect::Append { seq, records } => {
                        self.appends_left -= 1;
                        self.log.push(records);
                        self.shard.on_committed(seq, self.now, &mut out);
                    }
                    Effect::Reply { response, .. } => reply = Some(response),
                    Effect::Start(work) => match work {},
                }
            }
        }
        reply
    }

    fn submit(&mut self, request: GroupRequest) -> GroupResponse {
        self.tokens += 1;
        let mut out = Vec::new();
        self.shard.handle(Token(self.tokens), (GROUP.into(), request), self.now, &mut out);
        self.execute(out).unwrap()
    }

    fn pass(&mut self, ms: i64) {
        self.now.0 += ms;
        let mut out = Vec::new();
        self.shard.on_time(self.now, &mut out);
        self.execute(out);
    }

    fn heartbeat_request(&self, member: &str, epoch: i32) -> ModernHeartbeat {
        ModernHeartbeat {
            kind: Kind::Share,
            member_id: member.into(),
            epoch,
            instance_id: None,
            rack: None,
            client: Client::default(),
            rebalance_timeout_ms: None,
            topics: Some([TopicName::new(TOPIC)].into()),
            pattern: None,
            assignor: None,
            owned: None,
            resolved: Vec::new(),
            metadata: Arc::clone(&self.metadata),
        }
    }

    /// Returns the member's epoch and partitions, unless the heartbeat is rejected.
    fn heartbeat(&mut self, member: &str, epoch: i32) -> Option<(i32, Vec<i32>)> {
        let request =
            GroupRequest::ModernHeartbeat(Box::new(self.heartbeat_request(member, epoch)));
        let GroupResponse::ModernHeartbeat(response) = self.submit(request) else { return None };
        Some((response.epoch, response.assignment.iter().flatten().map(|id| id.1.0).collect()))
    }

    fn end(&self) -> Offset {
        self.records.last().map_or(Offset::ZERO, |last| last.last.next())
    }

    /// Appends consecutive records.
    fn append(&mut self, count: i64, key: Option<u64>, delivery_time: DeliveryTime) {
        let first = self.end();
        self.records.push(NewRecords { first, last: first + (count - 1), key, delivery_time });
    }

    /// Sends one request, with `share.auto.offset.reset=latest`.
    fn send(
        &mut self,
        member: &str,
        records_max: u64,
        partition: PartitionRequest,
    ) -> Result<ShareResponse, ErrorCode> {
        let log_start = Some(self.log_start);
        let initial_offset = Some(self.end());
        let request = ShareRequest::Member(MemberRequest {
            member_id: member.into(),
            session_generation: self.generations.remove(member),
            records_max,
            number: self.tokens as u32,
            partitions: vec![PartitionRequest {
                id: self.id,
                log_start,
                initial_offset,
                ..partition
            }],
            ..MemberRequest::default()
        });
        match self.submit(GroupRequest::Share(Box::new((request, self.settings.clone())))) {
            GroupResponse::Share(response) => {
                self.generations.insert(member.to_owned(), response.session_generation);
                Ok(response)
            }
            GroupResponse::Failed(code) => Err(code),
            other => panic!("{other:?}"),
        }
    }

    fn candidates(&self, from: Offset) -> Option<Candidates> {
        let records = &self.records[self.records.partition_point(|it| it.last < from)..];
        let records = records[..records.len().min(CANDIDATES)].to_vec();
        Some(Candidates { from, until: records.last()?.last.next(), records })
    }

    /// Sends requests like the leader, until the member has acquired records or there are none for it.
    fn fetch(&mut self, member: &str, records_max: u64) -> Vec<i64> {
        let (mut candidates, mut end) = (None, None);
        loop {
            let request = PartitionRequest { candidates, ..PartitionRequest::default() };
            let result = self.send(member, records_max, request).unwrap().partitions.remove(0);
            if !result.acquired.is_empty() || !result.wants_candidates || result.end == end {
                return result.acquired.iter().flat_map(|it| it.first.0..=it.last.0).collect();
            }
            (candidates, end) = (self.candidates(result.end.unwrap()), result.end);
        }
    }

    /// Returns whether the acknowledgements were applied.
    fn acknowledge(&mut self, member: &str, offsets: &[i64], kind: AcknowledgeType) -> bool {
        let acks =
            offsets.iter().map(|it| Acknowledgement::uniform(Offset(*it), Offset(*it), kind));
        let request =
            PartitionRequest { acknowledgements: acks.collect(), ..PartitionRequest::default() };
        self.send(member, 0, request).unwrap().partitions[0].is_acknowledged
    }

    fn share(&self) -> &ShareState {
        self.shard.group(GROUP).unwrap().share().unwrap()
    }

    fn partition(&self) -> &SharePartition {
        &self.share().partitions()[&self.id]
    }
}

fn ordered() -> ShareSettings {
    ShareSettings { is_ordered: true, has_delivery_times: true, ..ShareSettings::default() }
}
