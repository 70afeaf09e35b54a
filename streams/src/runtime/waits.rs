//! Why a task cannot continue, although it has not stopped.
//!
//! A task lists what it waits for at the moment, which is mostly over in a millisecond. Only a cause that
//! stays on the list, without any progress, is reported.

use std::fmt;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};
use vltava_protocol::version::ClusterVersion;

use crate::crash_notes::TaskNotes;
use crate::log_access::remote::ReadError;
use crate::log_access::{LogAccess, View};

/// Shorter waits are not reported.
const REPORTED_MIN: Duration = Duration::from_secs(1);
/// After this time, a wait is a problem.
const LONG_MS: u64 = 10_000;
/// How often a busy task lists what it waits for.
const INTERVAL: Duration = Duration::from_millis(250);

/// What a task has been waiting for, for at least a second. It continues by itself when that is over.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Wait {
    /// What is wrong with the partition.
    pub reason: WaitReason,
    /// The topic of the partition that it waits for, or the name of the worker.
    pub topic: String,
    /// That partition; -1 if the topic does not exist, or for a worker.
    pub partition: i32,
    /// How long it has waited, in milliseconds.
    pub ms: u64,
}

/// Why a task waits for a partition. Causes come before their possible effects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum WaitReason {
    /// The partition has no leader.
    NoLeader,
    /// Its leader on another node does not respond.
    Unreachable,
    /// Its log cannot be read.
    Unreadable,
    /// Its next records are in the object store, and their download is queued, slow or failing.
    Download,
    /// A transaction is open in it. Pipelines read only committed records.
    OpenTransaction,
    /// It is the task's changelog, and commits nothing.
    Changelog,
    /// It is an output of the task, and commits nothing.
    Output,
    /// The output topic does not exist, and cannot be created.
    MissingOutput,
    /// The task has outputs for it, but its topic was created again with fewer partitions.
    RemovedOutput,
    /// The task writes it to a sink that fails: see [`TaskInfo::error`](crate::TaskInfo::error).
    Sink,
    /// The task reads it, and has found keys that may have moved. It must know whether the topic has grown.
    Metadata,
    /// It is the task's changelog. The state exceeds the memory budget, and its checkpoint does not advance.
    Checkpoint,
    /// The task reads it, and needs the coordinator of the pipeline's group to know where it starts.
    Coordinator,
    /// The task reads it, and needs the schema of a record from a registry that does not respond.
    Registry,
    /// The task reads it, and the schema of a record is forbidden to the pipeline's owner, or invalid.
    #[serde(rename = "schema_refused")]
    SchemaRejected,
    /// It is the changelog from which the task restores its state.
    Restore,
    /// A process has ended while the task read it, and a missing node may have crashed there, too. It needs
    /// cluster version 6.
    Crash,
    /// The task reads it, and is throttled: see [`Limits::cpu_share`](crate::Limits::cpu_share).
    CpuLimit,
    /// The task reads it, and a quota of the pipeline's owner is used up. It needs cluster version 6.
    Quota,
    /// The task reads it, and waits for a thread or for memory. It needs cluster version 6.
    Capacity,
    /// It is a worker that fails an event, or all of them: see [`InboxStatus`](crate::InboxStatus).
    Event,
    /// It is a worker that is down, busy or slow.
    Worker,
    /// Another task reads it, and writes to this one. Time does not pass that task.
    Writer,
}

impl WaitReason {
    /// All reasons.
    pub const ALL: [Self; 23] = [
        Self::NoLeader,
        Self::Unreachable,
        Self::Unreadable,
        Self::Download,
        Self::OpenTransaction,
        Self::Changelog,
        Self::Output,
        Self::MissingOutput,
        Self::RemovedOutput,
        Self::Sink,
        Self::Metadata,
        Self::Checkpoint,
        Self::Coordinator,
        Self::Registry,
        Self::SchemaRejected,
        Self::Restore,
        Self::Crash,
        Self::CpuLimit,
        Self::Quota,
        Self::Capacity,
        Self::Event,
        Self::Worker,
        Self::Writer,
    ];

    /// Its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoLeader => "no_leader",
            Self::Unreachable => "unreachable",
            Self::Unreadable => "unreadable",
            Self::Download => "download",
            Self::OpenTransaction => "open_transaction",
            Self::Changelog => "changelog",
            Self::Output => "output",
            Self::MissingOutput => "missing_output",
            Self::RemovedOutput => "removed_output",
            Self::Sink => "sink",
            Self::Metadata => "metadata",
            Self::Checkpoint => "checkpoint",
            Self::Coordinator => "coordinator",
            Self::Registry => "registry",
            Self::SchemaRejected => "schema_refused",
            Self::Restore => "restore",
            Self::Crash => "crash",
            Self::CpuLimit => "cpu_limit",
            Self::Quota => "quota",
            Self::Capacity => "capacity",
            Self::Event => "event",
            Self::Worker => "worker",
            Self::Writer => "writer",
        }
    }
}

impl From<ReadError> for WaitReason {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader => Self::NoLeader,
            ReadError::Unreachable => Self::Unreachable,
            ReadError::Unreadable | ReadError::Denied => Self::Unreadable,
            ReadError::Downloading => Self::Download,
        }
    }
}

impl Wait {
    /// Whether it has lasted for more than ten seconds.
    pub fn is_long(&self) -> bool {
        self.ms > LONG_MS
    }
}

/// The cause as a clause, such as `orders-3 has no leader`.
impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topic = &self.topic;
        let tp = format!("{}-{}", self.topic, self.partition);
        match self.reason {
            WaitReason::NoLeader => write!(f, "{tp} has no leader"),
            WaitReason::Unreachable => write!(f, "the leader of {tp} does not respond"),
            WaitReason::Unreadable => write!(f, "{tp} cannot be read"),
            WaitReason::Download => {
                write!(f, "records of {tp} have not arrived from the object store")
            }
            WaitReason::OpenTransaction => write!(f, "a transaction is open in {tp}"),
            WaitReason::Changelog => write!(f, "the changelog {tp} accepts no records"),
            WaitReason::Output => write!(f, "the output {tp} accepts no records"),
            WaitReason::MissingOutput => write!(f, "the output topic {topic} cannot be created"),
            WaitReason::RemovedOutput => {
                let count = self.partition.saturating_add(1);
                write!(
                    f,
                    "the output {tp} no longer exists: {topic} needs at least {count} partitions"
                )
            }
            WaitReason::Sink => write!(f, "{tp} cannot be written to its sink"),
            WaitReason::Metadata => {
                write!(f, "the metadata leader does not confirm the partitions of {topic}")
            }
            WaitReason::Checkpoint => {
                write!(f, "the state of {tp} exceeds the memory, and is not on the disk yet")
            }
            WaitReason::Coordinator => {
                write!(f, "the coordinator with the offset of {tp} does not respond")
            }
            WaitReason::Registry => {
                write!(f, "the schema registry does not respond for a record of {tp}")
            }
            WaitReason::SchemaRejected => {
                write!(
                    f,
                    "a record of {tp} has a schema that is invalid, or that the owner may not read"
                )
            }
            WaitReason::Restore => write!(f, "state is being restored from {tp}"),
            WaitReason::Crash => {
                write!(f, "after a crash or kill, {tp} waits up to a minute for a missing node")
            }
            WaitReason::CpuLimit => {
                write!(f, "the pipeline's CPU limit throttles the reading of {tp}")
            }
            WaitReason::Quota => {
                write!(f, "a quota of the pipeline's owner throttles the reading of {tp}")
            }
            WaitReason::Capacity => {
                write!(f, "no thread or no memory for decompression is free to read {tp}")
            }
            WaitReason::Event => write!(f, "worker {topic} keeps failing at an event"),
            WaitReason::Worker => write!(f, "worker {topic} does not respond"),
            WaitReason::Writer => write!(f, "the task that reads {tp} holds back event time"),
        }
    }
}

/// What a task waits for at the moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cause {
    reason: WaitReason,
    tp: TopicPartition,
    /// Any number that changes with progress, such as an offset. Then a new wait begins.
    progress: i64,
}

impl Cause {
    pub(crate) fn new(reason: WaitReason, tp: &TopicPartition, progress: i64) -> Self {
        Self { reason, tp: tp.clone(), progress }
    }

    pub(crate) fn missing_output(topic: &TopicName) -> Self {
        let tp = TopicPartition::new(topic.clone(), PartitionIndex(-1));
        Self { reason: WaitReason::MissingOutput, tp, progress: 0 }
    }

    /// The wait for missing nodes after a crash, if there is one. Nodes of release 1.0 cannot decode it.
    pub(crate) fn crash(
        tp: &TopicPartition,
        notes: &[TaskNotes],
        access: &dyn LogAccess,
    ) -> Option<Self> {
        let is_reported = notes.iter().any(|it| it.awaits_nodes(|| access.are_all_here()))
            && access.cluster_version() >= ClusterVersion::V6;
        is_reported.then(|| Self::new(WaitReason::Crash, tp, 0))
    }

    /// The open transaction at which a reader at `position` waits, if there is one.
    pub(crate) fn transaction(tp: &TopicPartition, view: &View, position: Offset) -> Option<Self> {
        let is_reached = view.withheld > 0 && position >= view.high_watermark;
        is_reached.then(|| Self::new(WaitReason::OpenTransaction, tp, view.high_watermark.0))
    }
}

/// The causes for which a task waits, and since when.
#[derive(Default)]
pub(crate) struct Waits(Mutex<Vec<(Cause, Instant)>>);

impl Waits {
    /// Replaces the causes. Those that it had before keep their start.
    pub(crate) fn set(&self, causes: impl IntoIterator<Item = Cause>, now: Instant) {
        let known = &mut *self.0.lock();
        let with_start = |cause| {
            let start = known.iter().find(|(known, _)| *known == cause).map(|(_, start)| *start);
            (cause, start.unwrap_or(now))
        };
        *known = causes.into_iter().map(with_start).collect();
    }

    /// The wait to report: a long one if there is any, and a cause rather than its effect.
    pub(crate) fn get(&self, now: Instant) -> Option<Wait> {
        let wait = |(Cause { reason, tp, .. }, start): &(Cause, Instant)| {
            let time =
                Some(now.saturating_duration_since(*start)).filter(|it| *it >= REPORTED_MIN)?;
            let topic = tp.topic.to_string();
            let ms = time.as_millis() as u64;
            Some(Wait { reason: *reason, topic, partition: tp.partition.0, ms })
        };
        self.0.lock().iter().filter_map(wait).min_by_key(|wait| (!wait.is_long(), wait.reason))
    }
}

/// Limits how often a task lists its causes, and makes sure that it does after its last turn.
#[derive(Default)]
pub(crate) struct WaitSchedule {
    next: Option<Instant>,
}

impl WaitSchedule {
    /// `None` if the task should list them now; otherwise when it needs another turn for that.
    pub(crate) fn postpone(&mut self, now: Instant) -> Option<Instant> {
        let next = self.next.filter(|next| now < *next);
        self.next = next.or(Some(now + INTERVAL));
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cause_without_progress_is_reported() {
        let waits = Waits::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let tp = TopicPartition::new("t", PartitionIndex(3));
        let output = |sequence| Cause::new(WaitReason::Output, &tp, sequence);
        let writer = Cause::new(WaitReason::Writer, &tp, 0);
        let reported = |seconds| waits.get(at(seconds)).map(|wait| (wait.reason, wait.ms));
        waits.set([output(1)], at(0));
        assert_eq!(reported(0), None);
        waits.set([output(2), writer.clone()], at(5));
        assert_eq!(reported(5), None);
        assert_eq!(reported(7), Some((WaitReason::Output, 2000)));
        waits.set([output(3), writer], at(14));
        assert_eq!(reported(16), Some((WaitReason::Writer, 11_000)));
        waits.set([], at(17));
        assert_eq!(reported(30), None);
    }

    #[test]
    fn reasons_have_the_same_names_in_json_and_metrics() {
        for reason in WaitReason::ALL {
            assert_eq!(serde_json::to_value(reason).unwrap(), reason.name());
        }
    }
}
