//! What a pipeline and its tasks have done so far, for metrics, tools and the pipeline itself.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use vltava_protocol::format::Since;
use vltava_protocol::ids::{REPARTITION_PREFIX, TopicName};
use vltava_protocol::version::ClusterVersion;

use crate::log_access::{LogAccess, Role};
use crate::operator_kind::OperatorKind;
use crate::runtime::jumps::{FieldStatus, Jump};
use crate::runtime::shared::Shared;
use crate::runtime::task_status::{Location, MissingRecords, Restoring, StoreSize, TaskStatus};
use crate::runtime::waits::{Cause, Wait, WaitReason};
use crate::runtime::worker_status::InboxStatus;
use crate::task::joins::JoinCounts;
use crate::task::placement::scattered;
use crate::task::processor::{Meter, ProcessorId};
use crate::topology::Program;

/// A task that works on one read for longer than this is reported as stuck.
const STUCK_MS: u64 = 10_000;

/// What a pipeline has done so far.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
pub struct PipelineStatus {
    /// The topology's name.
    pub name: String,
    /// `running`, `paused`, `stopped` if one of its tasks has stopped, `stuck` if one has worked on its last
    /// read for more than ten seconds, or `waiting` if one has [waited](TaskInfo::waits) for that long. A
    /// SQL pipeline that has no tasks is `starting`, `switching`, `dropping`, or `stopped` with a reason.
    pub state: String,
    /// Why a SQL pipeline has stopped or waits as a whole. It never quotes a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The statement of a SQL pipeline, if the caller may see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statement: Option<StatementInfo>,
    /// Its nodes, in the order in which they were defined.
    pub nodes: Vec<NodeStatus>,
    /// The topics that it has written to on this node since it was started.
    pub outputs: Vec<String>,
    /// The output topics that its operators name, whether they have written to them or not.
    pub named_outputs: Vec<String>,
    /// Its tasks.
    pub tasks: Vec<TaskInfo>,
    /// From a record's timestamp until its outputs are committed, in microseconds. All records of a batch
    /// count as its first. Both times are whole milliseconds, and the timestamp is the producer's.
    pub latency_us: Quantiles,
    /// From when a task was woken for records (or started to read them, if it was behind) until it knows that
    /// their outputs are committed, in microseconds. This is the time spent in the pipeline and in the
    /// commit, measured by one clock. All records of one read count as the first.
    pub turnaround_us: Quantiles,
    /// The time spent in operators, in seconds.
    pub busy_seconds: f64,
    /// Consumers are members of the group with its name, so the pipeline cannot commit its offsets. After a
    /// restart, it continues at theirs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub group_taken: bool,
    /// By worker: the offsets that this node's tasks have yet to read on the way to it. With the events in
    /// the inboxes, they are its backlog. It is not serialized, so a report of several nodes lacks it.
    #[serde(skip)]
    pub unread: BTreeMap<String, u64>,
}

/// The statement that defines a SQL pipeline.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct StatementInfo {
    /// `CREATE PIPELINE …`, as it was written.
    pub text: String,
    /// The principal with whose permissions it runs, such as `User:ada`.
    pub owner: String,
    /// The name of the pipeline that rebuilds this one, while one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<String>,
    /// Why its results may be incomplete, each with advice. Only a report on all nodes has them, so
    /// they are never sent between nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The counters of a node.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct NodeStatus {
    /// The node's name.
    pub name: String,
    /// The name of its operator: see [`Self::kind`].
    pub operator: String,
    /// The name of the previous node; `None` for a source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// The topic that it reads or writes, if there is exactly one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// For a source: whether it starts at the first record after a reset to any offset, as a table does.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub from_beginning: Since<7, bool>,
    /// The worker that it calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// Input records.
    pub records: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Records that the user's code rejected.
    pub rejects: u64,
    /// Those of the rejects that came too late.
    #[serde(default, skip_serializing_if = "is_none")]
    pub late: u64,
    /// Records that failed: malformed, or the user's code panicked.
    pub faults: u64,
    /// Records for which a join has emitted nothing, because they found no match. Also those of the rejects
    /// for which there was no room: partial matches of a pattern, and records above a rate limit.
    #[serde(default)]
    pub dropped: u64,
    /// For a join with a table: the fraction of the dropped records has jumped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_jump: Option<Jump>,
    /// For a join in SQL that has had rows: its place in the program, and whether it has found a match.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub join: Since<6, (String, JoinCounts)>,
    /// The fields of inputs that it reads, if it counts their types, as the operators of SQL do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldStatus>,
    /// If the node stores or looks up something by key: records that are not in the partition of their key.
    /// Equal keys can be in several partitions because partitioners differ, or partitions were added.
    #[serde(default, skip_serializing_if = "is_none")]
    pub scattered: u64,
    /// For `pattern` and `in_order`: records that were processed after a newer one of their key, because they
    /// arrived too late to be sorted. There may be more: only recent keys are compared.
    #[serde(default, skip_serializing_if = "is_none")]
    pub out_of_order: u64,
    /// The average time for a record in this operator, in microseconds, without later ones. One record in 64
    /// is measured.
    pub micros: f64,
}

impl NodeStatus {
    /// What it does, if this release knows its operator.
    pub fn kind(&self) -> Option<OperatorKind> {
        OperatorKind::from_name(&self.operator, self.topic.is_some())
    }

    /// Whether it reads its topic.
    pub fn is_source(&self) -> bool {
        self.input.is_none() && self.kind() != Some(OperatorKind::DeadLetters)
    }
}

#[allow(clippy::trivially_copy_pass_by_ref)] // As serde calls it.
fn is_none(count: &u64) -> bool {
    *count == 0
}

/// A field that is absent without a value, and until the cluster has version 6.
fn since_6<T: Default>(cluster: ClusterVersion, value: Option<T>) -> Since<6, T> {
    value.map_or_else(Since::default, |value| Since::new(cluster, value))
}

/// The progress of a task.
#[derive(Clone, Serialize, Deserialize, Debug)]
#[allow(clippy::struct_excessive_bools)] // Independent facts, each a field of the JSON.
pub struct TaskInfo {
    /// Its input topic.
    pub topic: String,
    /// Its input partition.
    pub partition: i32,
    /// The offset of the next record that it reads.
    pub position: i64,
    /// The outputs of all records before this offset are committed.
    pub committable_offset: i64,
    /// The number of records whose outputs are not all committed, including those that an open transaction
    /// holds back, and the events that wait for a worker. Only a lower bound if it is unknown.
    pub lag: i64,
    /// No node knows the lag: the input's leader does not respond, or no node runs the task at the moment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lag_unknown: bool,
    /// The task reads this input from its leader, because this node has no replica of it in sync.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remote: bool,
    /// Why it cannot continue, if it has not stopped. What concerns a whole task is reported with its first
    /// input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<Wait>,
    /// The inboxes of its steps that call a worker. They are reported with the task's first input.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inboxes: Vec<InboxStatus>,
    /// The age of the oldest of these records, in milliseconds; 0 if there is none.
    pub lag_ms: i64,
    /// How long it has worked on its last read, in milliseconds; 0 if it is done.
    pub working_ms: u64,
    /// The size of its state, including its own metadata.
    pub kept_bytes: u64,
    /// The sizes of its stores. They are reported with the task's first input.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub stores: Since<6, Vec<StoreSize>>,
    /// The rows that a table in SQL or a sink lacks at present because they fail, if there are any.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub failing_rows: Since<6, u64>,
    /// If its stream is `timed` and not idle: windows wait at this time until it has newer records. In
    /// milliseconds since 1970; -1 before the first record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<i64>,
    /// The id of the node that runs the task, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<i32>,
    /// Another node runs the task. The offsets are from the last time that it ran here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// The records of its changelog that a restart of its node would replay, if the node has a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_checkpoint: Option<i64>,
    /// How far its state is restored, on each node that is more than 4 MiB of the changelog behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restoring: Vec<Restoring>,
    /// The sink that it writes to, if it belongs to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sink: Option<String>,
    /// Why the last transaction with the sink, or the last write of its checkpoint, failed. It is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Why it has stopped, if it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// `resume` would not help: the reason names what would, and that loses state or records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_decision: bool,
    /// The offset of the record at which it has stopped, if that is in this input and not a sink's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_offset: Option<i64>,
    /// Records that were deleted before the task had read them. This is an upper bound: it includes all
    /// unread offsets at which compaction may have removed a tombstone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_unread: Option<Missing>,
    /// Records that the task had read when their log lost its end. Their outputs are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_after_reading: Option<Missing>,
    /// How long ago the task has found that this topic was deleted and created again, in milliseconds. It
    /// keeps its state from the old one, and cannot know how many records of that it had not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recreated_ago_ms: Option<u64>,
}

/// Records that are missing in a task's source, since the task was started on this node.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Missing {
    /// The number of missing offsets. Some of them may never have had a record.
    pub records: u64,
    /// How long ago the last loss was noticed, in milliseconds.
    pub ago_ms: u64,
}

impl Missing {
    fn of(missing: &MissingRecords) -> Option<Self> {
        let (records, last) = missing.get()?;
        Some(Self { records, ago_ms: last.elapsed().as_millis() as u64 })
    }
}

/// Quantiles of a measurement.
#[derive(Clone, Copy, Serialize, Deserialize, Debug, Default)]
pub struct Quantiles {
    /// The number of measured values.
    pub count: u64,
    /// The median.
    pub p50: u64,
    /// 99 % are at most this.
    pub p99: u64,
    /// 99.9 % are at most this.
    pub p999: u64,
    /// The maximum.
    pub max: u64,
}

impl Quantiles {
    fn of(histogram: &Histogram<u64>) -> Self {
        // Each quantile would search all buckets.
        if histogram.is_empty() {
            return Self::default();
        }
        Self {
            count: histogram.len(),
            p50: histogram.value_at_quantile(0.5),
            p99: histogram.value_at_quantile(0.99),
            p999: histogram.value_at_quantile(0.999),
            max: histogram.max(),
        }
    }
}

impl PipelineStatus {
    /// Whether the sum of its tasks' lags is only a lower bound.
    pub fn is_lag_unknown(&self) -> bool {
        self.tasks.is_empty() || self.tasks.iter().any(|task| task.is_lag_unknown)
    }

    /// The number of events in the inboxes of its tasks.
    pub fn events(&self) -> u64 {
        self.tasks.iter().flat_map(|task| &task.inboxes).map(|inbox| inbox.events).sum()
    }

    /// The offsets that its tasks have yet to read in repartition topics. Some of them have no data.
    pub fn unread_in_repartitions(&self) -> u64 {
        let tasks = self.tasks.iter().filter(|task| task.topic.starts_with(REPARTITION_PREFIX));
        tasks.map(TaskInfo::unread).sum()
    }

    pub(crate) fn of(shared: &Shared, now: Instant) -> Self {
        let version = shared.access().cluster_version();
        let info = |task: &TaskStatus| TaskInfo::of(task, shared.access().as_ref(), version, now);
        let mut tasks: Vec<_> = shared.tasks().iter().map(|task| info(task)).collect();
        tasks.extend(shared.sinks.all().iter().map(|sink| TaskInfo {
            sink: Some(sink.sink.clone()),
            error: sink.error(),
            ..info(&sink.task)
        }));
        let all = shared.program().nodes();
        let unread = |worker: String| {
            let topics = shared.program().topics_before(&worker);
            let is_before = |task: &&TaskInfo| topics.iter().any(|it| it.as_str() == task.topic);
            (worker, tasks.iter().filter(is_before).map(TaskInfo::unread).sum::<u64>())
        };
        let unread = all.iter().filter_map(|node| node.worker.clone()).map(unread).collect();
        let joins = joins_of(shared);
        let state = shared.state.lock();
        let micros = |at: usize, meter: &Meter| {
            let followers = all.iter().zip(&state.meters);
            let followers = followers.filter(|(node, _)| node.input == Some(ProcessorId(at)));
            let beyond: f64 = followers.map(|(_, follower)| follower.spent()).sum();
            let each = (meter.spent() - beyond).max(0.0) / meter.records.max(1) as f64;
            (each / 10.0).round() / 100.0
        };
        let scattered = scattered(all, &state.meters);
        let nodes = all.iter().zip(&state.meters).enumerate();
        let nodes = nodes.map(|(at, (node, meter))| NodeStatus {
            name: node.name.clone(),
            operator: node.operator.name().to_owned(),
            input: node.input.map(|input| all[input.0].name.clone()),
            topic: node.topic.clone(),
            from_beginning: Since::default(),
            worker: node.worker.clone(),
            records: meter.records,
            bytes: meter.bytes,
            rejects: meter.rejects,
            late: meter.late,
            faults: meter.faults,
            dropped: meter.dropped,
            join: since_6(
                version,
                joins.get(&node.name).map(|counts| (node.site.to_string(), *counts)),
            ),
            dropped_jump: state.jumps[at].dropped(now),
            fields: state.jumps[at].fields(node, meter, now),
            scattered: scattered[at],
            out_of_order: meter.out_of_order,
            micros: micros(at, meter),
        });
        let mut nodes: Vec<_> = nodes.collect();
        describe_starts(&mut nodes, shared.program(), version);
        Self {
            name: shared.name().to_owned(),
            state: match () {
                () if tasks.iter().any(|task| task.stopped.is_some()) => "stopped",
                () if tasks.iter().any(TaskInfo::is_stuck) => "stuck",
                () if shared.is_paused() => "paused",
                () if tasks.iter().any(TaskInfo::is_waiting) => "waiting",
                () => "running",
            }
            .to_owned(),
            reason: None,
            statement: None,
            nodes,
            outputs: state.outputs.iter().map(ToString::to_string).collect(),
            named_outputs: state.named_outputs.iter().map(ToString::to_string).collect(),
            latency_us: Quantiles::of(&state.latency),
            turnaround_us: Quantiles::of(&state.turnaround),
            busy_seconds: state.busy.as_secs_f64(),
            group_taken: state.is_group_taken,
            unread,
            tasks,
        }
    }
}

/// Sets where those of the sources start that `program` has, if `version` has that field.
pub(crate) fn describe_starts(
    nodes: &mut [NodeStatus],
    program: &Program,
    version: ClusterVersion,
) {
    for node in nodes.iter_mut().filter(|node| node.is_source()) {
        let topic = node.topic.as_deref().map(TopicName::new);
        if let Some(topic) = topic.filter(|topic| program.reader_of(topic).is_some()) {
            node.from_beginning = Since::new(version, program.is_read_from_beginning(&topic));
        }
    }
}

/// The counts of the joins in this node's tasks. A standby adds only its matches, which the cluster must
/// still know while the task's leader is down.
fn joins_of(shared: &Shared) -> BTreeMap<String, JoinCounts> {
    let mut sums = BTreeMap::<String, JoinCounts>::new();
    for task in &shared.tasks() {
        let joins = task.joins.lock().clone();
        for (node, counts) in joins {
            let rows = if task.is_standby() { [0; 2] } else { counts.rows };
            sums.entry(node).or_default().add(JoinCounts { rows, ..counts });
        }
    }
    sums
}

impl TaskInfo {
    /// Whether its closures have worked on one read for too long.
    pub fn is_stuck(&self) -> bool {
        self.working_ms > STUCK_MS
    }

    /// Whether it has been unable to continue for more than ten seconds.
    pub fn is_waiting(&self) -> bool {
        self.waits.as_ref().is_some_and(Wait::is_long)
    }

    /// The part of its lag that is neither in progress nor in an inbox, if it runs operators on this node.
    fn unread(&self) -> u64 {
        if self.standby || self.sink.is_some() {
            return 0;
        }
        let events: u64 = self.inboxes.iter().map(|inbox| inbox.events).sum();
        let in_progress = (self.position - self.committable_offset).max(0);
        u64::try_from(self.lag - in_progress).unwrap_or(0).saturating_sub(events)
    }

    fn of(task: &TaskStatus, logs: &dyn LogAccess, version: ClusterVersion, now: Instant) -> Self {
        let committable = task.committable_offset();
        let standby = task.is_standby();
        let led = task.led();
        let node = logs.leader(&led);
        // Without a leader there is no task that could report it.
        let is_vacant = standby && node.is_none();
        task.vacancy.set(is_vacant.then(|| Cause::new(WaitReason::NoLeader, &led, 0)), now);
        let location = (!standby).then_some(task.location());
        let view = match location {
            Some(Location::Local) => Some(task.access().view()),
            Some(Location::Remote(response)) => response.map(|response| response.view),
            None => None,
        };
        let lag = view.map_or(0, |view| task.access().records_between(committable, view.end()));
        let oldest = match location {
            _ if lag == 0 => None,
            Some(Location::Remote(response)) => response.and_then(|it| it.waits_since),
            _ => task.access().waits_since(committable),
        };
        let is_restoring = || logs.open(&led).is_some_and(|log| log.view().role == Role::Leader);
        let is_lag_unknown = if standby {
            is_vacant || is_restoring()
        } else {
            !view.is_some_and(|it| it.is_in_sync)
        };
        let stopped = task.stop_reason();
        // While user code runs, the task does not notice that a wait is over.
        let is_waiting = stopped.is_none() && task.working_time() < Duration::from_secs(1);
        let waits = task.waits.get(now).or(task.vacancy.get(now)).filter(|_| is_waiting);
        let checkpoint = task.checkpoint();
        // Records of an open transaction cannot be read, but they are at least as old as the wait for them.
        let waited_ms = waits.as_ref().filter(|_| lag > 0).map_or(0, |wait| wait.ms as i64);
        let lag_ms =
            oldest.map_or(waited_ms, |oldest| logs.now().0.saturating_sub(oldest.0).max(0));
        let inboxes = if standby { Vec::new() } else { task.inboxes(logs.now()) };
        let lag = if standby { lag } else { lag.saturating_add(task.events()) };
        let lag_ms = inboxes.iter().map(|inbox| inbox.oldest_ms as i64).fold(lag_ms, i64::max);
        let stores = (!standby).then(|| task.stores.lock().clone());
        Self {
            topic: task.tp.topic.to_string(),
            partition: task.tp.partition.0,
            position: task.position().0,
            committable_offset: committable.0,
            lag,
            is_lag_unknown,
            remote: matches!(location, Some(Location::Remote(_))),
            waits,
            inboxes,
            lag_ms,
            working_ms: task.working_time().as_millis() as u64,
            kept_bytes: task.kept_bytes(),
            stores: since_6(version, stores.filter(|all| !all.is_empty())),
            failing_rows: since_6(version, Some(task.failing_rows()).filter(|rows| *rows > 0)),
            event_time: task.event_time().filter(|_| !standby).map(|time| time.0.max(-1)),
            node: node.map(|node| node.0),
            standby,
            after_checkpoint: checkpoint.rest,
            restoring: task.restoring().into_iter().collect(),
            sink: None,
            error: checkpoint.error.as_deref().map(str::to_owned),
            needs_decision: task.needs_decision(),
            failed_offset: task.failed_offset().map(|offset| offset.0),
            stopped,
            recreated_ago_ms: task.recreated_ago().map(|ago| ago.as_millis() as u64),
            deleted_unread: Missing::of(&task.deleted_unread),
            lost_after_reading: Missing::of(&task.lost_after_reading),
        }
    }
}
