//! A share group (KIP-932) that keeps the records of each key in order, and the records that it works on.
//!
//! A worker also plays the leader of the partition, so it asks the coordinator for records directly, and
//! repeats a request whose fate is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt;
use vltava_coordinator::group::client::Client as Sender;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::request::{LEAVE, ModernHeartbeat};
use vltava_coordinator::group::response::Rejection;
use vltava_coordinator::group::share::partition::{RunState, SharePartition};
use vltava_coordinator::group::share::request::AcknowledgeType::{Accept, Reject, Release};
use vltava_coordinator::group::share::request::{
    Acknowledgement, Candidates, MemberRequest, NewRecords, PartitionRequest, ShareRequest,
    ShareResponse,
};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::group::{GroupRequest, GroupResponse, GroupShard};
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};

use super::TOPIC;
use super::member::{Client, Turn};
use crate::checker::{Violation, violated};

pub(super) const GROUP: &str = "queue";
/// Every so many offsets, there is no record.
const GAP: i64 = 7;

/// The records of the partition, and what the workers know about them.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The key of each record.
    keys: Vec<u64>,
    accepted: BTreeSet<i64>,
    /// Who works on what, and how long it may.
    at_work: BTreeMap<i64, (usize, Timestamp)>,
}

impl Queue {
    fn candidates(&self, from: i64) -> Candidates {
        let until = (self.keys.len() as i64).min(from + 30);
        let records = (from..until).filter(|offset| offset % GAP != GAP - 1).map(|offset| {
            let key = Some(self.keys[offset as usize]);
            NewRecords { first: Offset(offset), last: Offset(offset), key, ..NewRecords::default() }
        });
        Candidates { from: Offset(from), until: Offset(until), records: records.collect() }
    }

    fn take(&mut self, worker: usize, offset: i64, until: Timestamp) -> Result<(), Violation> {
        if self.accepted.contains(&offset) {
            violated!("record {offset} was accepted, and is delivered again");
        }
        let key = self.keys[offset as usize];
        for (earlier, (other, _)) in self.at_work.range(..=offset) {
            if self.keys[*earlier as usize] == key {
                violated!("worker {worker} gets {offset} while worker {other} has {earlier}");
            }
        }
        self.at_work.insert(offset, (worker, until));
        Ok(())
    }

    fn partition(shard: &GroupShard) -> Option<&SharePartition> {
        shard.group(GROUP)?.share()?.partitions().get(&(TOPIC.1, PartitionIndex(0)))
    }

    /// Whether every record was accepted or set aside.
    pub(super) fn is_done(&self, shard: &GroupShard) -> bool {
        let is_aside = |state: &_| matches!(state, RunState::SetAside { .. });
        Self::partition(shard).is_some_and(|partition| {
            let mut open = partition.open.values();
            partition.end.0 == self.keys.len() as i64 && open.all(|run| is_aside(&run.state))
        })
    }

    /// Checks that a shard has all that was accepted.
    pub(super) fn check(&self, shard: &GroupShard) -> Result<(), Violation> {
        let Some(partition) = Self::partition(shard) else { violated!("the queue is gone") };
        for (first, run) in &partition.open {
            if let Some(offset) = self.accepted.range(first.0..=run.last.0).next() {
                violated!("record {offset} was accepted, and is open at the end");
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
enum Question {
    Heartbeat,
    Leave,
    Share { request: MemberRequest, sent: Timestamp },
}

/// A member of the group.
#[derive(Debug)]
pub(super) struct Worker {
    number: usize,
    metadata: Arc<MetadataImage>,
    settings: ShareSettings,
    /// 0 before it joins.
    epoch: i32,
    generation: Option<u32>,
    /// Where new records begin.
    end: Option<i64>,
    next_heartbeat: Timestamp,
    asked: Question,
    /// The number of its last request.
    requests: u32,
    /// A request without a response.
    unanswered: Option<MemberRequest>,
}

impl Worker {
    pub(super) fn new(number: usize, metadata: Arc<MetadataImage>) -> Self {
        Self {
            number,
            settings: ShareSettings::of(&metadata, GROUP),
            metadata,
            epoch: 0,
            generation: None,
            end: None,
            next_heartbeat: Timestamp(0),
            asked: Question::Heartbeat,
            requests: 0,
            unanswered: None,
        }
    }

    fn heartbeat(&self, epoch: i32) -> GroupRequest {
        GroupRequest::ModernHeartbeat(Box::new(ModernHeartbeat {
            kind: Kind::Share,
            member_id: format!("w{}", self.number).into(),
            epoch,
            instance_id: None,
            rack: None,
            client: Sender::default(),
            rebalance_timeout_ms: None,
            topics: (epoch == 0).then(|| [TopicName::new(TOPIC.0)].into()),
            pattern: None,
            assignor: None,
            owned: None,
            resolved: Vec::new(),
            metadata: Arc::clone(&self.metadata),
        }))
    }

    /// Says what became of the first few records that it has, and asks for others.
    fn share(&mut self, turn: &mut Turn<'_>) -> MemberRequest {
        let done = turn.rng.random_range(0..6);
        let queue = &mut turn.promises.queue;
        let mine = queue.at_work.iter().filter(|(_, (worker, _))| *worker == self.number);
        let mine: Vec<i64> = mine.map(|(offset, _)| *offset).collect();
        let acknowledgements = mine.iter().take(done).map(|offset| {
            // From now on, it does not work on the record, whether this arrives or not.
            queue.at_work.remove(offset);
            let kind = match turn.rng.random_range(0..20) {
                0..2 => Release,
                2 => Reject,
                _ => Accept,
            };
            Acknowledgement::uniform(Offset(*offset), Offset(*offset), kind)
        });
        let partition = PartitionRequest {
            id: (TOPIC.1, PartitionIndex(0)),
            acknowledgements: acknowledgements.collect(),
            candidates: self.end.map(|end| queue.candidates(end)),
            log_start: Some(Offset::ZERO),
            initial_offset: Some(Offset::ZERO),
        };
        self.requests += 1;
        MemberRequest {
            number: self.requests,
            member_id: format!("w{}", self.number).into(),
            session_generation: self.generation,
            records_max: if mine.len() > 10 { 0 } else { 8 },
            partitions: vec![partition],
            ..MemberRequest::default()
        }
    }

    fn take(
        &mut self,
        request: &MemberRequest,
        sent: Timestamp,
        response: &ShareResponse,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let partition = &response.partitions[0];
        let queue = &mut turn.promises.queue;
        if partition.is_acknowledged {
            let acks = request.partitions[0].acknowledgements.iter();
            let accepted = acks.filter(|ack| ack.types == [Accept]).map(|ack| ack.first.0);
            queue.accepted.extend(accepted);
            turn.coverage.hit("records accepted");
        }
        (self.generation, self.end) =
            (Some(response.session_generation), partition.end.map(i64::from));
        let until = Timestamp(sent.0 + i64::from(response.lock_ms));
        for acquired in &partition.acquired {
            if acquired.deliveries > 1 {
                turn.coverage.hit("record delivered again");
            }
            for offset in acquired.first.0..=acquired.last.0 {
                queue.take(self.number, offset, until)?;
            }
        }
        Ok(())
    }

    /// Its next request begins a new session. It stops working on what it has.
    fn end_session(&mut self, queue: &mut Queue) {
        (self.generation, self.end, self.unanswered) = (None, None, None);
        queue.at_work.retain(|_, (worker, _)| *worker != self.number);
    }
}

impl Client for Worker {
    fn group(&self) -> &'static str {
        GROUP
    }

    fn speak(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        let now = turn.now;
        if !turn.is_steady {
            let new = turn.rng.random_range(0..2);
            turn.promises.queue.keys.extend((0..new).map(|_| turn.rng.random_range(0..5)));
        }
        turn.promises.queue.at_work.retain(|_, (_, until)| *until > now);
        if self.epoch > 0 && turn.leaves() {
            self.end_session(&mut turn.promises.queue);
            self.epoch = 0;
            self.asked = Question::Leave;
            return Some(self.heartbeat(LEAVE));
        }
        if self.epoch == 0 || now >= self.next_heartbeat {
            self.asked = Question::Heartbeat;
            return Some(self.heartbeat(self.epoch));
        }
        let request = self.unanswered.take().unwrap_or_else(|| self.share(turn));
        self.asked = Question::Share { request: request.clone(), sent: now };
        Some(GroupRequest::Share(Box::new((ShareRequest::Member(request), self.settings.clone()))))
    }

    fn miss(&mut self) {
        if let Question::Share { request, .. } = &self.asked {
            self.unanswered = Some(MemberRequest { is_retry: true, ..request.clone() });
        }
    }

    fn hear(&mut self, response: GroupResponse, turn: &mut Turn<'_>) -> Result<bool, Violation> {
        let asked = std::mem::replace(&mut self.asked, Question::Heartbeat);
        match (asked, response) {
            (Question::Heartbeat, GroupResponse::ModernHeartbeat(response)) => {
                self.epoch = response.epoch;
                self.next_heartbeat = Timestamp(turn.now.0 + i64::from(response.interval_ms));
            }
            (Question::Leave, _) => turn.coverage.hit("worker left"),
            (Question::Share { request, sent }, GroupResponse::Share(response)) => {
                self.take(&request, sent, &response, turn)?;
            }
            (
                asked,
                GroupResponse::Rejected(Rejection { error, .. }) | GroupResponse::Failed(error),
            ) => match error {
                ErrorCode::ShareSessionNotFound => {
                    turn.coverage.hit("share session ended");
                    self.end_session(&mut turn.promises.queue);
                }
                ErrorCode::UnknownMemberId
                | ErrorCode::FencedMemberEpoch
                | ErrorCode::GroupIdNotFound => {
                    turn.coverage.hit("worker fenced");
                    self.end_session(&mut turn.promises.queue);
                    self.epoch = 0;
                }
                code => {
                    if let Question::Share { mut request, .. } = asked {
                        request.is_retry |= code == ErrorCode::CoordinatorNotAvailable;
                        self.unanswered = Some(request);
                    }
                    return Ok(false);
                }
            },
            (asked, response) => violated!("{asked:?} is answered by {response:?}"),
        }
        Ok(true)
    }

    fn is_working(&self) -> bool {
        self.epoch > 0
    }
}
