//! A thread of a Kafka Streams application (KIP-1071). It opens tasks at once, but closes them slowly.

use std::sync::Arc;

use rand::RngExt;
use vltava_coordinator::group::client::Client as Sender;
use vltava_coordinator::group::ids::MemberId;
use vltava_coordinator::group::request::{LEAVE, LEAVE_STATIC};
use vltava_coordinator::group::streams::member::StreamsHeartbeat;
use vltava_coordinator::group::streams::task::{Role, Task, Tasks, from_lists, to_lists};
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::messages::streams::{
    Status, StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response,
};

use super::STREAMS_SESSION_MS;
use super::application::{GROUP, PROCESSES, STATEFUL, topology};
use super::classic::ClassicConsumer;
use super::commits::{self, Offsets};
use super::member::{Client, Turn};
use super::owners::Owner;
use crate::checker::{Violation, violated};

/// The longest time for which a thread continues after it has learned of a shutdown.
const STOP_MS: i64 = 1_500;

#[derive(Clone, Debug, Default)]
enum Question {
    #[default]
    Leave,
    Classic,
    Heartbeat,
    Fetch(Offsets),
    Commit(Offsets),
    StaleCommit,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StreamThread {
    number: usize,
    is_static: bool,
    /// The start of its process to which the thread belongs.
    start: u32,
    id: MemberId,
    /// Acts in place of the thread while the application uses the classic protocol.
    classic: Option<ClassicConsumer>,
    owner: Owner,
    /// The tasks of the last response, and those of the last request unless that has failed.
    assigned: Tasks,
    listed: Option<Tasks>,
    /// The last epoch in which it has opened a task.
    opened_in: i32,
    positions: Offsets,
    /// An epoch, and the positions of the tasks that it has closed in that epoch.
    closed: Option<(i32, Offsets)>,
    joined_at: Timestamp,
    stops_at: Option<Timestamp>,
    next_heartbeat: Timestamp,
    asked: Question,
    asked_at: Timestamp,
    requests_shutdown: bool,
}

impl StreamThread {
    pub(super) fn new(number: usize, is_static: bool) -> Self {
        Self { number, is_static, ..Self::default() }
    }

    /// Replaces the thread with a new one. Returns the last request of the old one, unless that crashes.
    fn restart(&mut self, is_classic: bool, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        let epoch =
            if self.is_static && turn.rng.random_ratio(3, 4) { LEAVE_STATIC } else { LEAVE };
        let leave = (self.owner.epoch > 0).then(|| self.heartbeat(epoch, turn));
        let leave = leave.or(self.classic.as_ref().map(ClassicConsumer::leave));
        let application = &turn.promises.application;
        let process = self.number % PROCESSES;
        self.start = application.starts[process];
        // Every second start has a new state directory.
        self.owner.process_id = format!("{process}-{}", self.start / 2);
        self.id = format!("thread-{}-{}", self.number, turn.now.0).into();
        let metadata = Arc::clone(&application.metadata);
        self.classic = is_classic.then(|| ClassicConsumer::new(GROUP, self.number, metadata));
        self.asked = Question::Leave;
        self.stops_at = None;
        self.lose(turn);
        leave.filter(|_| turn.rng.random_ratio(7, 8))
    }

    fn lose(&mut self, turn: &mut Turn<'_>) {
        self.owner.epoch = 0;
        self.owner.session_end = turn.now;
        self.assigned.clear();
        self.reconcile(turn);
        (self.listed, self.closed) = (None, None);
    }

    /// Runs exactly the assigned tasks from now on.
    fn reconcile(&mut self, turn: &mut Turn<'_>) {
        self.owner.tasks.clone_from(&self.assigned);
        let kept = self.partitions();
        let closed: Offsets = self.positions.extract_if(.., |it, _| !kept.contains(it)).collect();
        if !closed.is_empty() {
            self.closed = Some((self.owner.epoch, closed));
        }
        self.next_heartbeat = turn.now;
        turn.promises.owners.update(self.number, &self.owner, turn.now);
    }

    /// The partitions whose offsets it commits.
    fn partitions(&self) -> Vec<i32> {
        let active = self.owner.tasks.iter().filter(|(_, role)| *role == Role::Active);
        let stateful = active.filter(|(task, _)| &*task.subtopology == STATEFUL);
        stateful.map(|(task, _)| task.partition.0).collect()
    }

    fn heartbeat(&mut self, member_epoch: i32, turn: &mut Turn<'_>) -> GroupRequest {
        let mut request = Request {
            group_id: GROUP.to_owned(),
            member_id: self.id.to_string(),
            member_epoch,
            instance_id: self.is_static.then(|| self.number.to_string()),
            // Only the end of a session may remove a thread.
            rebalance_timeout_ms: i32::MAX,
            topology: (member_epoch == 0).then(topology),
            process_id: (member_epoch == 0).then(|| self.owner.process_id.clone()),
            shutdown_application: self.requests_shutdown,
            ..Request::default()
        };
        if self.listed.as_ref() != Some(&self.owner.tasks) {
            let lists = to_lists(&self.owner.tasks);
            request.active_tasks = Some(lists.active_tasks);
            request.standby_tasks = Some(lists.standby_tasks);
            request.warmup_tasks = Some(lists.warmup_tasks);
            self.listed = Some(self.owner.tasks.clone());
        }
        let application = &turn.promises.application;
        let lags = turn.rng.random_ratio(1, 2);
        let metadata = if lags { &application.older_metadata } else { &application.metadata };
        let heartbeat = StreamsHeartbeat::new(request, Sender::default(), Arc::clone(metadata));
        GroupRequest::StreamsHeartbeat(Box::new(heartbeat.expect("the request is valid")))
    }

    fn fetch_or_commit(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        let is_due = |(epoch, _): &mut _| *epoch < self.owner.epoch && turn.rng.random_ratio(1, 5);
        if let Some((epoch, offsets)) = self.closed.take_if(is_due) {
            self.asked = Question::StaleCommit;
            return Some(GroupRequest::OffsetCommit(commits::request(&offsets, &self.id, epoch)));
        }
        let mut new = self.partitions();
        new.retain(|partition| !self.positions.contains_key(partition));
        if !new.is_empty() {
            self.asked = Question::Fetch(turn.commits(GROUP).promised.clone());
            return Some(GroupRequest::OffsetFetch(commits::fetch_request(new.into_iter(), None)));
        }
        if self.positions.is_empty() {
            return None;
        }
        self.positions.values_mut().for_each(|position| *position += 1);
        self.asked = Question::Commit(self.positions.clone());
        // The epoch of a producer lags, and that must not abort its transaction.
        let epoch = turn.rng.random_range(self.opened_in..=self.owner.epoch);
        Some(turn.commits(GROUP).commit(&self.positions, &self.id, epoch))
    }

    fn accept(&mut self, response: &Response, turn: &mut Turn<'_>) -> Result<(), Violation> {
        if self.owner.epoch == 0 {
            self.joined_at = turn.now;
        }
        self.owner.epoch = response.member_epoch;
        self.owner.session_end = Timestamp(self.asked_at.0 + i64::from(STREAMS_SESSION_MS));
        self.next_heartbeat = Timestamp(turn.now.0 + i64::from(response.heartbeat_interval_ms));
        if let (Some(active), Some(standby)) = (&response.active_tasks, &response.standby_tasks) {
            self.assigned = from_lists(active, standby);
        }
        let is_active = |task: &Task| self.owner.tasks.contains(&(task.clone(), Role::Active));
        if self.assigned.difference(&self.owner.tasks).any(|(task, _)| !is_active(task)) {
            self.opened_in = self.owner.epoch;
            self.reconcile(turn);
        }
        let was_member = |at: Timestamp| self.joined_at < at && at < self.asked_at;
        let must_stop = turn.promises.shutdown_at.is_some_and(was_member);
        if response.status.iter().any(|it| it.status_code == Status::SHUTDOWN_APPLICATION) {
            turn.coverage.hit("thread informed of a shutdown");
            self.stops_at.get_or_insert(Timestamp(turn.now.0 + turn.rng.random_range(0..STOP_MS)));
            turn.promises.application.stopped_until = Timestamp(turn.now.0 + STOP_MS);
        } else if must_stop {
            violated!("{} was a member when a shutdown was requested, but may continue", self.id);
        }
        turn.promises.owners.update(self.number, &self.owner, turn.now);
        turn.promises.owners.check(turn.now)
    }

    /// Returns whether the coordinator is still the right one.
    fn rejected(&mut self, code: ErrorCode, turn: &mut Turn<'_>) -> Result<bool, Violation> {
        let is_removed = matches!(code, ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound);
        if is_removed && turn.now < self.owner.session_end {
            violated!("{} gets {code:?} before the end of its session", self.id);
        }
        if is_removed || code == ErrorCode::FencedMemberEpoch {
            self.lose(turn);
        } else if code != ErrorCode::StaleMemberEpoch {
            self.miss();
            return Ok(false);
        } else if matches!(self.asked, Question::StaleCommit) {
            turn.coverage.hit("commit of a closed task rejected");
        } else {
            violated!("{} may not commit its own tasks: {:?}", self.id, self.asked);
        }
        Ok(true)
    }
}

impl Client for StreamThread {
    fn copy(&self) -> Box<dyn Client> {
        Box::new(self.clone())
    }

    fn group(&self) -> &'static str {
        GROUP
    }

    fn speak(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        let application = &mut turn.promises.application;
        let is_member = self.owner.epoch > 0;
        let is_classic = turn.now < application.classic_until;
        self.asked_at = turn.now;
        self.requests_shutdown = is_member && std::mem::take(&mut application.has_fatal_error);
        if self.start != application.starts[self.number % PROCESSES]
            || self.classic.is_some() != is_classic
            || self.stops_at.is_some_and(|at| at <= turn.now)
            || self.requests_shutdown && turn.rng.random_ratio(1, 2)
            || is_member && turn.leaves()
        {
            return self.restart(is_classic, turn);
        }
        if let Some(classic) = &mut self.classic {
            self.asked = Question::Classic;
            return classic.speak(turn);
        }
        if !is_member && turn.now < turn.promises.application.stopped_until {
            return None;
        }
        if self.owner.tasks != self.assigned && turn.rng.random_ratio(1, 4) {
            self.reconcile(turn);
        }
        if self.requests_shutdown || turn.now >= self.next_heartbeat {
            self.asked = Question::Heartbeat;
            self.next_heartbeat = turn.now;
            return Some(self.heartbeat(self.owner.epoch, turn));
        }
        self.fetch_or_commit(turn)
    }

    fn session_ms(&self) -> i32 {
        STREAMS_SESSION_MS
    }

    fn others_ms(&self) -> i64 {
        let classic = self.classic.as_ref().filter(|_| matches!(self.asked, Question::Classic));
        classic.map_or(0, ClassicConsumer::others_ms)
    }

    fn miss(&mut self) {
        if matches!(self.asked, Question::Heartbeat) {
            self.listed = None;
        }
    }

    fn hear(&mut self, response: GroupResponse, turn: &mut Turn<'_>) -> Result<bool, Violation> {
        if let (Question::Classic, Some(classic)) = (&self.asked, &mut self.classic) {
            if self.opened_in > 0 && classic.is_working() {
                turn.coverage.hit("thread migrated to the classic protocol");
            }
            return classic.hear(response, turn);
        }
        // As in Kafka, a deposed coordinator may repeat an outdated assignment.
        if !turn.is_newest {
            self.miss();
            return Ok(false);
        }
        if self.requests_shutdown && matches!(response, GroupResponse::StreamsHeartbeat(..)) {
            turn.promises.shutdown_at = Some(self.asked_at);
        }
        match (&self.asked, response) {
            (Question::Leave, _) => {}
            (Question::Heartbeat, GroupResponse::StreamsHeartbeat(response, missing)) => {
                for topic in missing {
                    turn.promises.application.create(&topic.name, topic.partitions);
                }
                self.accept(&response, turn)?;
            }
            (Question::Fetch(promised), GroupResponse::OffsetFetch(topics)) => {
                self.positions.extend(turn.commits(GROUP).fetched(&self.id, promised, &topics)?);
            }
            (Question::Commit(offsets), GroupResponse::OffsetCommit(topics)) => {
                let commits = turn.promises.commits.entry(GROUP).or_default();
                commits.acknowledge(offsets, &topics, turn.coverage);
            }
            (_, GroupResponse::Rejected(rejection)) => return self.rejected(rejection.error, turn),
            (_, GroupResponse::Failed(code)) => return self.rejected(code, turn),
            (asked, response) => violated!("{asked:?} of {} gets {response:?}", self.id),
        }
        Ok(true)
    }

    fn is_working(&self) -> bool {
        self.owner.epoch > 0 && self.stops_at.is_none()
    }
}
