//! What the steps of a task that call a worker are waiting for.

use serde::{Deserialize, Serialize};
use vltava_protocol::format::Since;

/// The inbox of one step in one task: the events whose results are not applied yet.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct InboxStatus {
    /// The name of the step's node.
    pub step: String,
    /// The worker that it calls.
    pub worker: String,
    /// The number of events, including those in calls.
    pub events: u64,
    /// Their size.
    pub bytes: u64,
    /// The age of the oldest one, in milliseconds; 0 if there is none.
    pub oldest_ms: u64,
    /// The number of calls in progress.
    pub calls: u64,
    /// The task reads nothing until the worker has responded to some of the events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// Why the worker cannot be called from the task's node, while events wait for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
    /// Why the last call has failed, unless one has succeeded since. It may quote a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The oldest event that has failed in a call of its own, or the one at which the task has stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<FailingEvent>,
    /// The next ones that have failed in calls of their own, up to 20. Absent if there are none.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub also_failing: Since<6, Vec<FailingEvent>>,
}

impl InboxStatus {
    /// The events in `failing` and in `also_failing`.
    pub fn failing_events(&self) -> impl Iterator<Item = &FailingEvent> {
        self.failing.iter().chain(self.also_failing.get().into_iter().flatten())
    }
}

/// An event that holds back the later ones of its key.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct FailingEvent {
    /// Its id, for [`Pipeline::skip`](crate::Pipeline::skip).
    pub id: String,
    /// The record from which it was made, as `topic/partition/offset`. `None` for a timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// How often it has failed since the task was started on its node.
    pub failures: u32,
    /// For how long it has been failing, in milliseconds.
    pub ms: u64,
    /// Why it failed the last time. It may quote a record.
    pub error: String,
}
