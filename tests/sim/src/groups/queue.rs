//! The workers of a share group (KIP-932) that keeps the records of each key in order.
//!
//! A worker also plays the leader of its partitions, so it asks the coordinator for records directly, and
//! repeats a request whose fate is unknown. Every other worker treats what it has as one unit of work, and
//! releases all of it if one record fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt;
use vltava_coordinator::group::client::Client as Sender;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::request::{LEAVE, ModernHeartbeat};
use vltava_coordinator::group::response::{HeartbeatResponse, Rejection};
use vltava_coordinator::group::share::request::AcknowledgeType::{Accept, Reject, Release, Unsent};
use vltava_coordinator::group::share::request::{
    Acknowledgement, MemberRequest, PartitionRequest, ShareRequest, ShareResponse,
};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};

use super::jobs::{GROUP, Queue, TOPIC};
use super::member::{Client, Turn};
use crate::checker::{Violation, violated};

#[derive(Clone, Debug)]
enum Question {
    Heartbeat,
    Leave,
    Share { request: MemberRequest, sent: Timestamp },
}

/// A member of the group.
#[derive(Clone, Debug)]
pub(super) struct Worker {
    number: usize,
    settings: ShareSettings,
    /// 0 before it joins.
    epoch: i32,
    assigned: BTreeSet<i32>,
    generation: Option<u32>,
    /// Where new records begin, in the partitions whose candidates the coordinator wants.
    ends: BTreeMap<i32, i64>,
    /// The partitions and offsets that it has acquired, but which compaction has removed.
    missing: BTreeSet<(i32, i64)>,
    /// The records that it has received in this session, and not acknowledged.
    received: BTreeSet<(i32, i64)>,
    next_heartbeat: Timestamp,
    /// Until then it works on a slow record, and only sends heartbeats.
    busy_until: Timestamp,
    asked: Question,
    /// The number of its last request.
    requests: u32,
    /// A request without a response.
    outstanding: Option<MemberRequest>,
}

impl Worker {
    pub(super) fn new(number: usize, metadata: &MetadataImage) -> Self {
        Self {
            number,
            settings: ShareSettings::of(metadata, GROUP, ShareSettings::default()),
            epoch: 0,
            assigned: BTreeSet::new(),
            generation: None,
            ends: BTreeMap::new(),
            missing: BTreeSet::new(),
            received: BTreeSet::new(),
            next_heartbeat: Timestamp(0),
            busy_until: Timestamp(0),
            asked: Question::Heartbeat,
            requests: 0,
            outstanding: None,
        }
    }

    fn heartbeat(&self, epoch: i32, queue: &Queue) -> GroupRequest {
        GroupRequest::ModernHeartbeat(Box::new(ModernHeartbeat {
            kind: Kind::Share,
            member_id: format!("w{}", self.number).into(),
            epoch,
            instance_id: None,
            rack: None,
            client: Sender::default(),
            rebalance_timeout_ms: None,
            topics: Some([TopicName::new(TOPIC.0)].into()),
            pattern: None,
            assignor: None,
            owned: None,
            resolved: Vec::new(),
            metadata: Arc::clone(&queue.metadata),
        }))
    }

    /// Takes a new assignment. A client could not acknowledge the records of a partition that it loses.
    fn reassign(
        &mut self,
        response: &HeartbeatResponse,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let queue = &mut turn.promises.queue;
        let now = turn.now;
        queue.has_subscriber = true;
        queue.stop_work(|_, until| until <= now);
        self.epoch = response.epoch;
        self.next_heartbeat = Timestamp(now.0 + i64::from(response.interval_ms));
        let assigned = response.assignment.iter().flatten().map(|(_, index)| index.0).collect();
        let before = std::mem::replace(&mut self.assigned, assigned);
        for index in before.difference(&self.assigned).filter(|_| turn.is_newest) {
            turn.coverage.hit("partition of a worker revoked");
            if let Some((_, offset)) = queue.work_of(self.number).iter().find(|it| it.0 == *index) {
                violated!("worker {} loses partition {index} while it has {offset}", self.number);
            }
        }
        Ok(())
    }

    /// Says what became of the records that it has, or of the first few, and of those whose locks have
    /// expired. Asks for others.
    fn share(&mut self, turn: &mut Turn<'_>) -> MemberRequest {
        let queue = &mut turn.promises.queue;
        let mine = queue.work_of(self.number);
        let is_unit = self.number % 2 == 1;
        let done = if is_unit { mine.len() } else { turn.rng.random_range(0..6) };
        let is_unit_failed = is_unit && mine.iter().any(|record| queue.always_fails(*record));
        if is_unit_failed && mine.len() > 1 {
            turn.coverage.hit("batch released");
        }
        let mut outcomes: BTreeMap<_, _> =
            std::mem::take(&mut self.missing).into_iter().map(|record| (record, Unsent)).collect();
        let late: Vec<_> = self.received.iter().filter(|it| !mine.contains(it)).copied().collect();
        for &record in mine.iter().take(done).chain(&late) {
            let kind = match turn.rng.random_range(0..20) {
                _ if is_unit_failed || queue.always_fails(record) => Release,
                0..2 => Release,
                2 => Reject,
                _ => Accept,
            };
            queue.finish_work(record, self.number, kind);
            self.received.remove(&record);
            outcomes.insert(record, kind);
        }
        let mut indexes = self.assigned.clone();
        indexes.extend(outcomes.keys().map(|(index, _)| index));
        let partition = |index: i32| {
            let outcomes = || outcomes.range((index, 0)..(index + 1, 0));
            let acks = outcomes()
                .map(|(&(_, at), kind)| Acknowledgement::uniform(Offset(at), Offset(at), *kind));
            let missing = outcomes().filter(|(_, kind)| **kind == Unsent);
            PartitionRequest {
                id: (TOPIC.1, PartitionIndex(index)),
                acknowledgements: acks.collect(),
                gaps: missing.map(|(record, _)| queue.gap_from(*record)).collect(),
                candidates: self.ends.get(&index).map(|end| queue.candidates(index, *end)),
                log_start: Some(Offset::ZERO),
                initial_offset: Some(queue.latest(index)),
            }
        };
        self.requests += 1;
        MemberRequest {
            number: self.requests,
            member_id: format!("w{}", self.number).into(),
            session_generation: self.generation,
            records_max: if mine.len() > 10 { 0 } else { 8 },
            partitions: indexes.into_iter().map(partition).collect(),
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
        let queue = &mut turn.promises.queue;
        self.generation = Some(response.session_generation);
        self.ends.clear();
        let mut deliveries = Vec::new();
        for (request, partition) in request.partitions.iter().zip(&response.partitions) {
            let index = request.id.1.0;
            if partition.is_acknowledged {
                let accepted = request.acknowledgements.iter().filter(|ack| ack.types == [Accept]);
                accepted.for_each(|ack| queue.confirm((index, ack.first.0)));
                turn.coverage.hit("records accepted");
            } else if response.has_session_ended {
                turn.coverage.hit("late acknowledgement rejected");
            }
            self.ends.extend(
                partition.end.filter(|_| partition.wants_candidates).map(|end| (index, end.0)),
            );
            for acquired in &partition.acquired {
                let offsets = acquired.first.0..=acquired.last.0;
                deliveries.extend(offsets.map(|offset| ((index, offset), acquired.deliveries)));
            }
        }
        let until = Timestamp(sent.0 + i64::from(response.lock_ms));
        for &(record, count) in &deliveries {
            if count > 1 {
                turn.coverage.hit("record delivered again");
            }
            if queue.exists(record) {
                queue.check_delivery(record, count, deliveries.len(), turn.now)?;
                queue.start_work(record, self.number, until)?;
                self.received.insert(record);
            } else {
                turn.coverage.hit("compacted record acquired");
                self.missing.insert(record);
            }
        }
        Ok(())
    }

    /// Its next request begins a new session. It stops working on what it has.
    fn end_session(&mut self, queue: &mut Queue) {
        (self.generation, self.outstanding) = (None, None);
        self.missing.clear();
        self.received.clear();
        queue.stop_work(|worker, _| worker == self.number);
    }
}

impl Client for Worker {
    fn copy(&self) -> Box<dyn Client> {
        Box::new(self.clone())
    }

    fn group(&self) -> &'static str {
        GROUP
    }

    fn speak(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        let now = turn.now;
        if !turn.is_steady {
            turn.promises.queue.change(now, turn.rng, turn.coverage);
        }
        turn.promises.queue.stop_work(|_, until| until <= now);
        if self.epoch > 0 && turn.leaves() {
            self.end_session(&mut turn.promises.queue);
            self.epoch = 0;
            self.asked = Question::Leave;
            return Some(self.heartbeat(LEAVE, &turn.promises.queue));
        }
        if self.epoch == 0 || now >= self.next_heartbeat {
            self.asked = Question::Heartbeat;
            return Some(self.heartbeat(self.epoch, &turn.promises.queue));
        }
        if !turn.is_steady && now >= self.busy_until && turn.rng.random_ratio(1, 100) {
            let busy_ms = turn.rng.random_range(0..2 * i64::from(self.settings.lock_ms));
            self.busy_until = Timestamp(now.0 + busy_ms);
        }
        if now < self.busy_until {
            return None;
        }
        let request = self.outstanding.take().unwrap_or_else(|| self.share(turn));
        self.asked = Question::Share { request: request.clone(), sent: now };
        Some(GroupRequest::Share(Box::new((ShareRequest::Member(request), self.settings.clone()))))
    }

    fn miss(&mut self) {
        if let Question::Share { request, .. } = &self.asked {
            self.outstanding = Some(MemberRequest { is_retry: true, ..request.clone() });
        }
    }

    fn hear(&mut self, response: GroupResponse, turn: &mut Turn<'_>) -> Result<bool, Violation> {
        let asked = std::mem::replace(&mut self.asked, Question::Heartbeat);
        match (asked, response) {
            (Question::Heartbeat, GroupResponse::ModernHeartbeat(response)) => {
                self.reassign(&response, turn)?;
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
                        self.outstanding = Some(request);
                    }
                    return Ok(false);
                }
            },
            (asked, response) => violated!("{asked:?} gets the response {response:?}"),
        }
        Ok(true)
    }

    fn is_working(&self) -> bool {
        self.epoch > 0
    }
}
