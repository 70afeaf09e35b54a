//! The events that wait for workers: what `describe` and `reset` say about them, and `vltava pipeline skip`.

use std::collections::BTreeMap;

use clap::Args;
use vltava_findings::text::{duration, plural};
use vltava_metadata::shell;
use vltava_streams::{FailingEvent, InboxStatus, PipelineStatus, TaskInfo};

use super::{CHANGE_TIMEOUT, ListArgs, TIMEOUT, shown_lag};
use crate::admin::{get, percent_encoded, post, read};
use crate::{CommandError, output};

/// `describe` suggests skipping an event only after so many failures, over at least this time. A worker
/// that is overloaded or has a broken instance fails healthy events, too.
const SKIP_FAILURES_MIN: u32 = 5;
const SKIP_MS_MIN: u64 = 10_000;

/// `vltava pipeline skip`.
#[derive(Debug, Args)]
pub struct SkipArgs {
    /// Name of the pipeline.
    name: String,
    /// Id of the event, as `vltava pipeline describe` shows it.
    #[arg(allow_hyphen_values = true)]
    id: String,
    #[command(flatten)]
    list: ListArgs,
}

pub(super) async fn skip(SkipArgs { name, id, list }: SkipArgs) -> Result<(), CommandError> {
    let path = format!("/pipelines/{}/skip/{}", percent_encoded(&name), percent_encoded(&id));
    let status: PipelineStatus =
        read(&list.admin, &post(&list.admin, &path, CHANGE_TIMEOUT).await?)?;
    if list.json {
        return output::json(&status);
    }
    output::line(&format!(
        "{name} will fail event {id} when it is next due, instead of sending it again"
    ))
}

/// Fails if events of a paused pipeline wait for a worker. Its committed offsets are past their records, so a
/// reset would lose them even with `--to-current`. If that `is_accepted`, it only prints their number.
pub(super) async fn check_empty(
    admin: &str,
    before: &PipelineStatus,
    is_accepted: bool,
) -> Result<(), CommandError> {
    if before.nodes.iter().all(|node| node.worker.is_none()) {
        return Ok(());
    }
    let path = format!("/pipelines/{}", percent_encoded(&before.name));
    let status: PipelineStatus = read(admin, &get(admin, &path, TIMEOUT).await?)?;
    let waiting = match status.events() {
        0 if !status.is_lag_unknown() => return Ok(()),
        0 => "an unknown number of events".to_owned(),
        events => plural(events, "event"),
    };
    if is_accepted {
        output::warn(&format!("the reset discards {waiting} in the backlog of a worker"));
        return Ok(());
    }
    Err(CommandError::Failed(format!(
        "the reset would discard {waiting} in the backlog of a worker, whose records are before \
         the committed offsets: let the worker respond first, or add --force. Nothing was changed"
    )))
}

/// Prints what holds back the inboxes, and a table with a row for each step that calls a worker.
pub(super) fn describe(status: &PipelineStatus) -> Result<(), CommandError> {
    let mut steps: BTreeMap<(&str, &str), Vec<&InboxStatus>> = BTreeMap::new();
    for node in &status.nodes {
        steps.extend(node.worker.as_deref().map(|worker| ((&*node.name, worker), Vec::new())));
    }
    for task in &status.tasks {
        for inbox in &task.inboxes {
            steps.entry((&inbox.step, &inbox.worker)).or_default().push(inbox);
            problems(&status.name, task, inbox).iter().try_for_each(|line| output::line(line))?;
        }
    }
    if steps.is_empty() {
        return Ok(());
    }
    let row = |((step, worker), inboxes): ((&str, &str), Vec<&InboxStatus>)| {
        let events = inboxes.iter().map(|it| it.events as i64).sum();
        let oldest = inboxes.iter().filter(|it| it.events > 0).map(|it| it.oldest_ms).max();
        vec![
            step.to_owned(),
            worker.to_owned(),
            shown_lag(events, status.is_lag_unknown()),
            output::list(oldest.map(time)),
            inboxes.iter().map(|it| it.calls).sum::<u64>().to_string(),
            inboxes.iter().filter(|it| it.is_full).count().to_string(),
        ]
    };
    let header = ["NODE", "WORKER", "IN INBOXES", "OLDEST", "OPEN CALLS", "FULL INBOXES"];
    output::table(&header, steps.into_iter().map(row).collect())
}

fn problems(pipeline: &str, task: &TaskInfo, inbox: &InboxStatus) -> Vec<String> {
    let source = format!("{}-{}", task.topic, task.partition);
    let worker = &inbox.worker;
    let mut lines = Vec::new();
    lines.extend(
        inbox.outage.iter().map(|it| format!("{source} cannot call worker {worker}: {it}")),
    );
    for event in inbox.failing_events() {
        let FailingEvent { id, origin, failures, ms, error } = event;
        let origin = origin.as_ref().map_or_default(|origin| format!(" ({origin})"));
        lines.push(format!(
            "{source}: worker {worker} has failed event {id}{origin} {} in {}: {error}",
            plural(*failures, "time"),
            time(*ms)
        ));
        if !is_cause(inbox, event) && task.stopped.is_none() {
            continue;
        }
        lines.push(format!(
            "  fix the worker, or continue without this event's results: vltava pipeline skip {} {}",
            shell::argument(pipeline),
            shell::word(id)
        ));
    }
    if let (None, Some(error)) = (&inbox.failing, &inbox.error) {
        lines.push(format!("{source}: the last call to worker {worker} has failed: {error}"));
    }
    lines
}

/// Whether an event, and not the worker, is the likely cause of its failures.
fn is_cause(inbox: &InboxStatus, event: &FailingEvent) -> bool {
    inbox.outage.is_none() && event.failures >= SKIP_FAILURES_MIN && event.ms >= SKIP_MS_MIN
}

fn time(ms: u64) -> String {
    duration(i64::try_from(ms).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_that_keeps_failing_outside_an_outage_is_the_cause() {
        for (outage, failures, ms, expected) in [
            (None, 8, 13_000, true),
            (None, 1, 30_000, false),
            (None, 5, 1_500, false),
            (Some("status 503".to_owned()), 8, 13_000, false),
        ] {
            let inbox = InboxStatus { outage, ..InboxStatus::default() };
            let event = FailingEvent { failures, ms, ..FailingEvent::default() };
            assert_eq!(is_cause(&inbox, &event), expected, "{event:?}");
        }
    }
}
