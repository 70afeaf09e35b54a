//! A consumer with the classic protocol: the group's leader assigns the partitions.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use rand::RngExt;
use vltava_coordinator::group::classic::assignment;
use vltava_coordinator::group::client::{Client as Sender, Protocol};
use vltava_coordinator::group::ids::MemberId;
use vltava_coordinator::group::request::{
    HeartbeatRequest, JoinRequest, LeavingMember, SyncRequest,
};
use vltava_coordinator::group::response::JoinedMember;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::commits::{self, Offsets};
use super::member::{Client, Turn};
use super::{HEARTBEAT_MS, PARTITIONS, SESSION_MS};
use crate::checker::{Violation, violated};
use crate::coverage::Coverage;

/// The rebalance timeout.
const REBALANCE_MS: i32 = 1_500;
/// A `ConsumerProtocolAssignment` of the topic, up to its partitions.
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x01t";
/// `ConsumerProtocolSubscription` of the topic.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff";

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Out,
    Joined { assignments: Vec<(MemberId, Bytes)> },
    Assigned,
    Reading,
}

#[derive(Clone, Debug)]
enum Question {
    Join,
    Sync,
    Fetch { promised: Offsets },
    Heartbeat,
    Commit { offsets: Offsets },
    Leave,
}

/// The state of a member that uses the classic protocol.
#[derive(Clone, Debug)]
pub(super) struct ClassicConsumer {
    group: &'static str,
    number: usize,
    metadata: Arc<MetadataImage>,
    id: MemberId,
    generation: i32,
    phase: Phase,
    /// The next offset in each assigned partition.
    positions: Offsets,
    next_heartbeat: Timestamp,
    asked: Question,
}

impl ClassicConsumer {
    pub(super) fn new(group: &'static str, number: usize, metadata: Arc<MetadataImage>) -> Self {
        Self {
            group,
            number,
            metadata,
            id: MemberId::default(),
            generation: -1,
            phase: Phase::Out,
            positions: Offsets::new(),
            next_heartbeat: Timestamp(0),
            asked: Question::Join,
        }
    }

    /// Returns whether the coordinator is still the right one.
    fn rejected(&mut self, code: ErrorCode, coverage: &mut Coverage) -> bool {
        match code {
            ErrorCode::RebalanceInProgress => {
                coverage.hit("member informed of a rebalance");
                self.rejoin();
            }
            ErrorCode::IllegalGeneration => {
                coverage.hit("member of an old generation rejected");
                self.rejoin();
            }
            ErrorCode::UnknownMemberId => {
                coverage.hit("member was removed");
                self.rejoin();
                self.id = MemberId::default();
            }
            _ => return false,
        }
        true
    }

    fn rejoin(&mut self) {
        self.phase = Phase::Out;
        self.positions.clear();
    }

    fn join(&self) -> GroupRequest {
        GroupRequest::Join(JoinRequest {
            member_id: self.id.clone(),
            instance_id: None,
            client: Sender { id: format!("member-{}", self.number).into(), host: "/sim".into() },
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: REBALANCE_MS,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol {
                name: "range".into(),
                metadata: Bytes::from_static(SUBSCRIPTION),
            }],
            reason: None,
            requires_member_id: true,
            can_skip_assignment: false,
            metadata: Arc::clone(&self.metadata),
        })
    }

    fn sync(&self, assignments: Vec<(MemberId, Bytes)>) -> GroupRequest {
        GroupRequest::Sync(SyncRequest {
            member_id: self.id.clone(),
            instance_id: None,
            generation: self.generation,
            protocol_type: None,
            protocol: None,
            assignments,
        })
    }

    pub(super) fn leave(&self) -> GroupRequest {
        let member_id = self.id.clone();
        let leaving = LeavingMember { member_id, instance_id: None, reason: None };
        GroupRequest::Leave(vec![leaving])
    }
}

impl Client for ClassicConsumer {
    fn copy(&self) -> Box<dyn Client> {
        Box::new(self.clone())
    }

    fn group(&self) -> &'static str {
        self.group
    }

    fn speak(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        let (asked, request) = match self.phase.clone() {
            Phase::Reading if turn.leaves() => (Question::Leave, self.leave()),
            Phase::Out => (Question::Join, self.join()),
            Phase::Joined { assignments } => (Question::Sync, self.sync(assignments)),
            Phase::Assigned => {
                let promised = turn.commits(self.group).promised.clone();
                let request = commits::fetch_request(self.positions.keys().copied(), None);
                (Question::Fetch { promised }, GroupRequest::OffsetFetch(request))
            }
            Phase::Reading if turn.now >= self.next_heartbeat => {
                self.next_heartbeat = Timestamp(turn.now.0 + i64::from(HEARTBEAT_MS));
                let member_id = self.id.clone();
                let generation = self.generation;
                let heartbeat = HeartbeatRequest { member_id, instance_id: None, generation };
                (Question::Heartbeat, GroupRequest::Heartbeat(heartbeat))
            }
            Phase::Reading if self.positions.is_empty() => return None,
            Phase::Reading => {
                for position in self.positions.values_mut() {
                    *position += turn.rng.random_range(0..5);
                }
                let offsets = self.positions.clone();
                let request = turn.commits(self.group).commit(&offsets, &self.id, self.generation);
                (Question::Commit { offsets }, request)
            }
        };
        self.asked = asked;
        Some(request)
    }

    fn others_ms(&self) -> i64 {
        match self.asked {
            Question::Join | Question::Sync => REBALANCE_MS.into(),
            _ => 0,
        }
    }

    fn hear(&mut self, response: GroupResponse, turn: &mut Turn<'_>) -> Result<bool, Violation> {
        match (&self.asked, response) {
            (Question::Join, GroupResponse::Join(joined)) => match joined.error {
                ErrorCode::None => {
                    self.id = joined.member_id;
                    self.generation = joined.generation;
                    let is_leader = joined.leader == self.id;
                    let assignments = if is_leader { assign(&joined.members) } else { Vec::new() };
                    self.phase = Phase::Joined { assignments };
                }
                ErrorCode::MemberIdRequired => self.id = joined.member_id,
                code => return Ok(self.rejected(code, turn.coverage)),
            },
            (Question::Sync, GroupResponse::Sync(synced)) => {
                turn.coverage.hit("member given its partitions");
                let topics = assignment::read(&synced.assignment).unwrap_or_default();
                let partitions = topics.into_iter().flat_map(|(_, partitions)| partitions);
                turn.own(self.group, (&self.id, self.generation), partitions.clone())?;
                self.positions = partitions.map(|partition| (partition, 0)).collect();
                self.phase = Phase::Assigned;
            }
            (Question::Fetch { promised }, GroupResponse::OffsetFetch(topics)) => {
                if !turn.is_newest {
                    // A real member asks again after an error; here it must not continue with an old
                    // position.
                    return Ok(false);
                }
                let what = format!("member {} of generation {}", self.number, self.generation);
                self.positions = turn.commits(self.group).fetched(&what, promised, &topics)?;
                turn.coverage.hit("member resumes from the committed offset");
                self.phase = Phase::Reading;
                self.next_heartbeat = turn.now;
            }
            (Question::Heartbeat, GroupResponse::Heartbeat) => turn.coverage.hit("heartbeat"),
            (Question::Commit { offsets }, GroupResponse::OffsetCommit(topics)) => {
                let commits = turn.promises.commits.entry(self.group).or_default();
                commits.acknowledge(offsets, &topics, turn.coverage);
            }
            (Question::Leave, GroupResponse::Leave(_)) => {
                turn.coverage.hit("member left");
                self.rejoin();
                self.id = MemberId::default();
            }
            (_, GroupResponse::Failed(code)) => return Ok(self.rejected(code, turn.coverage)),
            (asked, response) => violated!("{asked:?} gets the response {response:?}"),
        }
        Ok(true)
    }

    fn is_working(&self) -> bool {
        self.phase == Phase::Reading
    }
}

/// Assigns each partition to one member.
fn assign(members: &[JoinedMember]) -> Vec<(MemberId, Bytes)> {
    let given = |at: usize| {
        let partitions = (0..PARTITIONS).filter(|p| *p as usize % members.len() == at);
        let mut assignment = ASSIGNMENT.to_vec();
        assignment.put_i32(partitions.clone().count() as i32);
        partitions.for_each(|partition| assignment.put_i32(partition));
        // No user data.
        assignment.put_i32(-1);
        Bytes::from(assignment)
    };
    members.iter().enumerate().map(|(at, member)| (member.member_id.clone(), given(at))).collect()
}
