//! Resumes a pipeline, and watches its tasks on all nodes until they run.
//!
//! The response to the request has only the tasks of one node. Those of other nodes restart later, and a task
//! that restores its state first may stop again long afterwards.

use std::mem::discriminant;
use std::time::{Duration, Instant};

use vltava_streams::{PipelineReport, PipelineStatus, TaskInfo, WaitReason};

use super::{CHANGE_TIMEOUT, TIMEOUT};
use crate::CommandError;
use crate::admin::{get, percent_encoded, post, read};

/// How long the tasks may take to run.
const START_MAX: Duration = Duration::from_secs(15);
/// How long tasks with work to do are watched. A task reports a wait only after a second.
const WATCH: Duration = Duration::from_secs(2);
/// How long another node may still report the stop from before the request.
const RESTART_MAX: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What one report shows of the tasks.
#[derive(Debug)]
enum Observation {
    /// All tasks run, none had stopped, and none has records to process.
    Idle,
    /// All tasks run, but may still fail.
    Working,
    /// A task does not run yet, for this reason.
    Pending(String),
    Stopped,
}

impl Observation {
    /// How long it must last to be the result.
    fn patience(&self) -> Duration {
        match self {
            Self::Idle => Duration::ZERO,
            Self::Working => WATCH,
            Self::Pending(_) => START_MAX,
            Self::Stopped => RESTART_MAX,
        }
    }
}

/// Resumes a pipeline, and returns its status on all nodes. The state is `running` only if all tasks run.
/// Otherwise the status has the reason.
pub(super) async fn run(admin: &str, name: &str) -> Result<PipelineStatus, CommandError> {
    let path = format!("/pipelines/{}", percent_encoded(name));
    // The request to resume has the better error, such as for a missing permission.
    let before = describe(admin, &path).await.unwrap_or_default();
    let response = post(admin, &format!("{path}/resume"), CHANGE_TIMEOUT).await?;
    let local: PipelineStatus = read(admin, &response)?;
    if stop_reason(&local).is_some() {
        return Ok(local);
    }
    let begun = Instant::now();
    let mut kind = None;
    let mut since = begun;
    loop {
        let status = match describe(admin, &path).await {
            Ok(status) => status,
            Err(error) => {
                return Ok(pending(local, format!("its tasks cannot be checked: {error}")));
            }
        };
        let observation = observe(&before, &status);
        if kind != Some(discriminant(&observation)) {
            kind = Some(discriminant(&observation));
            since = Instant::now();
        }
        if since.elapsed() >= observation.patience() || begun.elapsed() >= START_MAX {
            return Ok(match observation {
                Observation::Pending(reason) => pending(status, reason),
                _ => status,
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Why the pipeline or one of its tasks has stopped, if it has.
pub(super) fn stop_reason(status: &PipelineStatus) -> Option<&String> {
    let reason = status.reason.as_ref().filter(|_| status.state == "stopped");
    reason.or_else(|| status.tasks.iter().find_map(|task| task.stopped.as_ref()))
}

async fn describe(admin: &str, path: &str) -> Result<PipelineStatus, CommandError> {
    Ok(read::<PipelineReport>(admin, &get(admin, path, TIMEOUT).await?)?.status)
}

fn pending(status: PipelineStatus, reason: String) -> PipelineStatus {
    let state = if status.state == "running" { "starting".to_owned() } else { status.state };
    PipelineStatus { state, reason: Some(reason), ..status }
}

fn observe(before: &PipelineStatus, now: &PipelineStatus) -> Observation {
    if stop_reason(now).is_some() {
        return Observation::Stopped;
    }
    let stopped: Vec<_> = before.tasks.iter().filter(|task| task.stopped.is_some()).collect();
    let reason = now.tasks.iter().find_map(|task| {
        let is_same = |it: &&TaskInfo| {
            (&it.topic, it.partition, &it.sink) == (&task.topic, task.partition, &task.sink)
        };
        obstacle(task, stopped.iter().copied().find(is_same))
    });
    match reason.or_else(|| now.reason.clone()) {
        Some(reason) => Observation::Pending(reason),
        None if now.state != "running" || now.tasks.is_empty() => {
            Observation::Pending("not all of its tasks run yet".to_owned())
        }
        None if stopped.is_empty() && now.tasks.iter().all(|it| it.lag == 0) => Observation::Idle,
        None => Observation::Working,
    }
}

/// Why a task does not count as running. `stopped` is the same task before, if it had stopped.
fn obstacle(task: &TaskInfo, stopped: Option<&TaskInfo>) -> Option<String> {
    use WaitReason::{CpuLimit, OpenTransaction, Quota, Writer};
    let source = format!("{}-{}", task.topic, task.partition);
    if let Some(wait) = &task.waits {
        // A task that runs has such waits, too.
        let is_usual = matches!(wait.reason, OpenTransaction | Writer | CpuLimit | Quota);
        if !is_usual || task.standby {
            return Some(wait.to_string());
        }
    }
    if task.standby || task.is_lag_unknown {
        return Some(format!("no node runs the task of {source} yet"));
    }
    if task.restoring.iter().any(|it| it.node == task.node) {
        return Some(format!("the task of {source} is restoring its state"));
    }
    if let Some((sink, error)) = task.sink.as_ref().zip(task.error.as_ref()) {
        return Some(format!("the records of {source} cannot be written to {sink}: {error}"));
    }
    let stopped = stopped.filter(|_| task.lag > 0 && task.waits.is_none())?;
    let last = stopped.failed_offset.unwrap_or(stopped.committable_offset);
    (stopped.committable_offset..=last)
        .contains(&task.committable_offset)
        .then(|| format!("the task of {source} has not passed offset {last}, where it had stopped"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A running pipeline whose second task has these fields.
    fn status(fields: &Value) -> PipelineStatus {
        let idle = json!({
            "topic": "in", "partition": 0, "position": 5, "committable_offset": 5, "lag": 0, "lag_ms": 0,
            "working_ms": 0, "kept_bytes": 0, "node": 1,
        });
        let mut second = idle.clone();
        second["partition"] = json!(1);
        second.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let tasks = serde_json::from_value(json!([idle, second])).unwrap();
        PipelineStatus { state: "running".to_owned(), tasks, ..PipelineStatus::default() }
    }

    #[test]
    fn pipeline_runs_only_if_each_task_does() {
        let wait = |reason| json!({ "reason": reason, "topic": "in", "partition": 1, "ms": 1500 });
        let restoring = |node| json!([{ "node": node, "replayed": 0, "total": 9 }]);
        let paused = json!({});
        let failed = json!({ "stopped": "bad", "failed_offset": 7 });
        for (before, now, expected) in [
            (&paused, json!({}), "Idle"),
            (&paused, json!({ "lag": 3 }), "Working"),
            (&paused, json!({ "stopped": "bad" }), "Stopped"),
            (&paused, json!({ "standby": true }), "no node runs the task of in-1"),
            (&paused, json!({ "waits": wait("no_leader") }), "in-1 has no leader"),
            (&paused, json!({ "lag": 3, "waits": wait("open_transaction") }), "Working"),
            (&paused, json!({ "restoring": restoring(1) }), "is restoring"),
            (&paused, json!({ "restoring": restoring(2) }), "Idle"),
            (&paused, json!({ "sink": "db", "error": "down" }), "to db: down"),
            (&failed, json!({ "lag": 3, "committable_offset": 7 }), "has not passed offset 7"),
            (&failed, json!({ "lag": 3, "committable_offset": 8 }), "Working"),
            (&failed, json!({}), "Working"),
        ] {
            let observed = format!("{:?}", observe(&status(before), &status(&now)));
            assert!(observed.contains(expected), "{now}: {observed}");
        }
    }
}
