//! A member of a streams group (KIP-1071) that sends raw requests, and processes no records.
//!
//! Its topology has a stateless part, which reads the topic with the group's name, and a stateful one. The
//! repartition topic between them has a fixed size, so the source topic may get more partitions.

use std::collections::BTreeSet;
use std::time::Duration;

use vltava_protocol::ErrorCode;
use vltava_protocol::messages::streams::{
    DescribedGroup, StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest, Subtopology,
    TaskIds, TopicInfo, Topology,
};

use super::{BrokerOptions, RawClient, Tested, requests};

pub const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const STATEFUL_TASKS: i32 = 2;
const REBALANCE_TIMEOUT_MS: i32 = 300_000;

/// A subtopology and a partition. Each subtopology has the name of the topic that it reads.
pub type Task = (String, i32);

/// The tasks of a member.
#[derive(Clone, Default, Debug)]
pub struct Tasks {
    pub active: BTreeSet<Task>,
    pub standby: BTreeSet<Task>,
}

/// A stream thread. It releases a revoked task just before its next heartbeat.
#[derive(Debug)]
pub struct StreamsMember {
    pub group: String,
    pub id: String,
    pub process: String,
    /// The next heartbeat joins if this is 0, and leaves if it is -1.
    pub epoch: i32,
    /// The tasks that it has reported in its last heartbeat.
    pub reported: Tasks,
    /// The tasks that the coordinator has sent last.
    pub assigned: Tasks,
}

impl StreamsMember {
    pub fn new(group: &str, process: usize, thread: usize) -> Self {
        Self {
            group: group.to_owned(),
            id: format!("thread-{process}-{thread}"),
            process: format!("process-{process}"),
            epoch: 0,
            reported: Tasks::default(),
            assigned: Tasks::default(),
        }
    }

    /// Its tasks, including those that it has yet to release.
    pub fn held(&self) -> Tasks {
        Tasks {
            active: &self.reported.active | &self.assigned.active,
            standby: &self.reported.standby | &self.assigned.standby,
        }
    }

    /// Releases all tasks, and sets the epoch of the next heartbeat.
    pub fn reset(&mut self, epoch: i32) {
        self.epoch = epoch;
        self.reported = Tasks::default();
        self.assigned = Tasks::default();
    }

    /// Sends a heartbeat, and applies the response. A member that has left or was fenced joins next time.
    pub fn heartbeat(&mut self, coordinator: &mut RawClient) -> Tested<ErrorCode> {
        self.reported.clone_from(&self.assigned);
        let joins = self.epoch == 0;
        let request = StreamsGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            rebalance_timeout_ms: if joins { REBALANCE_TIMEOUT_MS } else { -1 },
            topology: joins.then(|| topology(&self.group)),
            process_id: joins.then(|| self.process.clone()),
            active_tasks: Some(encode(&self.reported.active)),
            standby_tasks: Some(encode(&self.reported.standby)),
            warmup_tasks: Some(Vec::new()),
            ..StreamsGroupHeartbeatRequest::default()
        };
        let response = coordinator.call(1, &request)?;
        let code = ErrorCode::from_code(response.error_code).ok_or("an unknown error code")?;
        if matches!(code, ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) {
            self.reset(0);
        } else if code.is_none() {
            self.epoch = response.member_epoch.max(0);
            if let (Some(active), Some(standby)) = (response.active_tasks, response.standby_tasks) {
                self.assigned = Tasks { active: decode(&active), standby: decode(&standby) };
            }
        }
        Ok(code)
    }
}

/// Gives a broker's streams groups one standby and the [`SESSION_TIMEOUT`]. Their clients cannot set these.
pub fn configure(options: BrokerOptions) -> BrokerOptions {
    let session_ms = SESSION_TIMEOUT.as_millis().to_string();
    options
        .set("group.streams.heartbeat.interval.ms", "1000")
        .set("group.streams.min.heartbeat.interval.ms", "1000")
        .set("group.streams.min.session.timeout.ms", &session_ms)
        .set("group.streams.num.standby.replicas", "1")
        .set("group.streams.session.timeout.ms", &session_ms)
}

/// All tasks of a group whose source topic has this many partitions.
pub fn tasks(group: &str, partitions: i32) -> BTreeSet<Task> {
    let stateless = (0..partitions).map(|partition| (group.to_owned(), partition));
    stateless.chain((0..STATEFUL_TASKS).map(|partition| (repartition(group), partition))).collect()
}

/// The coordinator's description of any streams group, even if it is an error.
pub fn describe(bootstrap: &str, group: &str) -> Tested<DescribedGroup> {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![group.to_owned()],
        ..StreamsGroupDescribeRequest::default()
    };
    let mut response = requests::coordinator(bootstrap, group)?.call(1, &request)?;
    Ok(response.groups.pop().ok_or("no group in the response")?)
}

fn repartition(group: &str) -> String {
    format!("{group}-repartition")
}

fn topology(group: &str) -> Topology {
    let topic = |name, partitions| TopicInfo { name, partitions, ..TopicInfo::default() };
    let stateless = Subtopology {
        subtopology_id: group.to_owned(),
        source_topics: vec![group.to_owned()],
        repartition_sink_topics: vec![repartition(group)],
        ..Subtopology::default()
    };
    let stateful = Subtopology {
        subtopology_id: repartition(group),
        repartition_source_topics: vec![topic(repartition(group), STATEFUL_TASKS)],
        state_changelog_topics: vec![topic(format!("{group}-changelog"), 0)],
        ..Subtopology::default()
    };
    Topology { epoch: 0, subtopologies: vec![stateless, stateful] }
}

fn encode(tasks: &BTreeSet<Task>) -> Vec<TaskIds> {
    let tasks: Vec<&Task> = tasks.iter().collect();
    let ids = tasks.chunk_by(|a, b| a.0 == b.0).map(|part| TaskIds {
        subtopology_id: part[0].0.clone(),
        partitions: part.iter().map(|task| task.1).collect(),
    });
    ids.collect()
}

fn decode(ids: &[TaskIds]) -> BTreeSet<Task> {
    let mut tasks = BTreeSet::new();
    for TaskIds { subtopology_id, partitions } in ids {
        tasks.extend(partitions.iter().map(|partition| (subtopology_id.clone(), *partition)));
    }
    tasks
}
