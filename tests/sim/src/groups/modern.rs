//! A consumer with the consumer protocol (KIP-848): the coordinator assigns the partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt;
use vltava_coordinator::group::client::Client as Sender;
use vltava_coordinator::group::ids::MemberId;
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::request::{LEAVE, ModernHeartbeat};
use vltava_coordinator::group::response::{HeartbeatResponse, Rejection};
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName};

use super::commits::{self, Offsets};
use super::member::{Client, Turn};
use super::{SESSION_MS, TOPIC};
use crate::checker::{Violation, violated};
use crate::coverage::Coverage;

#[derive(Clone, Debug)]
enum Question {
    Heartbeat,
    Fetch { promised: Offsets },
    Commit { offsets: Offsets },
    LateCommit { epoch: i32, offsets: Offsets },
    Leave,
}

/// The state of a member that uses the consumer protocol.
#[derive(Clone, Debug)]
pub(super) struct ModernConsumer {
    group: &'static str,
    id: MemberId,
    metadata: Arc<MetadataImage>,
    /// 0 before it joins.
    epoch: i32,
    /// The next offset in each partition; `None` if it is not known yet.
    positions: BTreeMap<i32, Option<i64>>,
    /// An epoch, and the positions in partitions that it gave up then. A slow thread still commits them.
    given_up: Option<(i32, Offsets)>,
    /// Whether the next heartbeat repeats everything.
    is_full: bool,
    next_heartbeat: Timestamp,
    asked: Question,
}

impl ModernConsumer {
    pub(super) fn new(group: &'static str, number: usize, metadata: Arc<MetadataImage>) -> Self {
        Self {
            group,
            id: format!("m{number}").into(),
            metadata,
            epoch: 0,
            positions: BTreeMap::new(),
            given_up: None,
            is_full: true,
            next_heartbeat: Timestamp(0),
            asked: Question::Heartbeat,
        }
    }

    fn heartbeat(&self, epoch: i32) -> GroupRequest {
        let is_full = self.is_full || epoch == 0;
        let owned = self.positions.keys().map(|partition| (TOPIC.1, PartitionIndex(*partition)));
        GroupRequest::ModernHeartbeat(Box::new(ModernHeartbeat {
            kind: Kind::Consumer,
            member_id: self.id.clone(),
            epoch,
            instance_id: None,
            rack: None,
            client: Sender::default(),
            rebalance_timeout_ms: is_full.then_some(SESSION_MS),
            topics: is_full.then(|| BTreeSet::from([TopicName::new(TOPIC.0)])),
            pattern: None,
            assignor: None,
            owned: Some(owned.collect()),
            resolved: Vec::new(),
            metadata: Arc::clone(&self.metadata),
        }))
    }

    fn move_on(
        &mut self,
        response: HeartbeatResponse,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        self.epoch = response.epoch;
        self.is_full = false;
        self.next_heartbeat = Timestamp(turn.now.0 + i64::from(response.interval_ms));
        let Some(assignment) = response.assignment else { return Ok(()) };
        let given: BTreeSet<i32> = assignment.iter().map(|(_, partition)| partition.0).collect();
        turn.own(self.group, (&self.id, self.epoch), given.iter().copied())?;
        let taken = self.positions.extract_if(.., |partition, _| !given.contains(partition));
        let taken: Offsets = taken.map(|(partition, at)| (partition, at.unwrap_or(0))).collect();
        if !taken.is_empty() {
            turn.coverage.hit("partition given up");
            self.given_up = Some((self.epoch, taken));
            self.next_heartbeat = turn.now;
        }
        for partition in given {
            self.positions.entry(partition).or_default();
        }
        Ok(())
    }

    /// Returns whether the coordinator is still the right one.
    fn rejected(&mut self, code: ErrorCode, coverage: &mut Coverage) -> bool {
        match code {
            // The last two are from a group that became a classic one when this member was removed.
            ErrorCode::FencedMemberEpoch
            | ErrorCode::UnknownMemberId
            | ErrorCode::GroupIdNotFound
            | ErrorCode::IllegalGeneration => {
                coverage.hit("consumer fenced");
                self.lose();
            }
            ErrorCode::StaleMemberEpoch => {
                coverage.hit("stale epoch rejected");
                self.next_heartbeat = Timestamp(0);
            }
            _ => {
                self.is_full = true;
                return false;
            }
        }
        true
    }

    fn lose(&mut self) {
        self.epoch = 0;
        self.positions.clear();
        self.given_up = None;
    }
}

impl Client for ModernConsumer {
    fn copy(&self) -> Box<dyn Client> {
        Box::new(self.clone())
    }

    fn group(&self) -> &'static str {
        self.group
    }

    fn speak(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        if self.epoch > 0 && turn.leaves() {
            self.asked = Question::Leave;
            return Some(self.heartbeat(LEAVE));
        }
        if self.epoch == 0 || turn.now >= self.next_heartbeat {
            self.asked = Question::Heartbeat;
            return Some(self.heartbeat(self.epoch));
        }
        // Sometimes so late that it has the partitions again.
        let is_due = |(epoch, _): &mut _| *epoch < self.epoch && turn.rng.random_ratio(1, 10);
        if let Some((epoch, offsets)) = self.given_up.take_if(is_due) {
            let request = commits::request(&offsets, &self.id, epoch);
            self.asked = Question::LateCommit { epoch, offsets };
            return Some(GroupRequest::OffsetCommit(request));
        }
        let unknown = self.positions.iter().filter(|(_, position)| position.is_none());
        let unknown: Vec<i32> = unknown.map(|(partition, _)| *partition).collect();
        if !unknown.is_empty() {
            self.asked = Question::Fetch { promised: turn.commits(self.group).promised.clone() };
            let member = Some((self.id.clone(), self.epoch));
            let request = commits::fetch_request(unknown.into_iter(), member);
            return Some(GroupRequest::OffsetFetch(request));
        }
        let positions = self.positions.iter_mut().filter_map(|(partition, position)| {
            let position = position.as_mut()?;
            *position += turn.rng.random_range(0..5);
            Some((*partition, *position))
        });
        let offsets: Offsets = positions.collect();
        if offsets.is_empty() {
            return None;
        }
        let request = turn.commits(self.group).commit(&offsets, &self.id, self.epoch);
        self.asked = Question::Commit { offsets };
        Some(request)
    }

    fn miss(&mut self) {
        self.is_full = true;
    }

    fn hear(&mut self, response: GroupResponse, turn: &mut Turn<'_>) -> Result<bool, Violation> {
        match (&self.asked, response) {
            (Question::Heartbeat, GroupResponse::ModernHeartbeat(response)) => {
                self.move_on(response, turn)?;
            }
            (Question::Leave, GroupResponse::ModernHeartbeat(_)) => {
                turn.coverage.hit("consumer left");
                self.lose();
            }
            (Question::Fetch { promised }, GroupResponse::OffsetFetch(topics)) => {
                if !turn.is_newest {
                    return Ok(false);
                }
                let what = format!("consumer {} in epoch {}", self.id, self.epoch);
                let fetched = turn.commits(self.group).fetched(&what, promised, &topics)?;
                for (partition, position) in fetched {
                    self.positions.entry(partition).and_modify(|it| *it = Some(position));
                }
            }
            (Question::Commit { offsets }, GroupResponse::OffsetCommit(topics)) => {
                let commits = turn.promises.commits.entry(self.group).or_default();
                commits.acknowledge(offsets, &topics, turn.coverage);
            }
            (Question::LateCommit { epoch, offsets }, GroupResponse::OffsetCommit(_)) => {
                violated!("{} gave up {offsets:?} in epoch {epoch}, and may commit them", self.id);
            }
            (
                _,
                GroupResponse::Rejected(Rejection { error: code, .. })
                | GroupResponse::Failed(code),
            ) => {
                return Ok(self.rejected(code, turn.coverage));
            }
            (asked, response) => violated!("{asked:?} gets the response {response:?}"),
        }
        Ok(true)
    }

    fn is_working(&self) -> bool {
        self.epoch > 0
    }
}
