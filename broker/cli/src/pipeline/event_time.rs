//! `vltava pipeline finish`, and what `describe` says about event time.

use clap::Args;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;
use vltava_streams::{OperatorKind, PipelineStatus};

use super::{CHANGE_TIMEOUT, NameArgs};
use crate::admin::{percent_encoded, post, read};
use crate::{CommandError, output};

/// The status of a response while tasks are still working.
const ACCEPTED: u16 = 202;

/// `vltava pipeline finish`.
#[derive(Debug, Args)]
pub struct FinishArgs {
    #[command(flatten)]
    pipeline: NameArgs,
    /// The input is complete up to this time: only windows that end by then are closed. The default is now.
    #[arg(long, value_name = "YYYY-MM-DDThh:mm:ss", value_parser = time::datetime)]
    until: Option<Timestamp>,
}

pub(super) async fn finish(FinishArgs { pipeline, until }: FinishArgs) -> Result<(), CommandError> {
    let NameArgs { name, list } = pipeline;
    let query = until.map_or_default(|until| format!("?until={}", until.0));
    let path = format!("/pipelines/{}/finish{query}", percent_encoded(&name));
    let mut response = post(&list.admin, &path, CHANGE_TIMEOUT).await?;
    if response.status == ACCEPTED {
        output::warn(&format!(
            "{name} has not finished yet, still waiting: `vltava pipeline describe` shows its progress"
        ));
        let status = serde_json::from_slice::<PipelineStatus>(&response.body).unwrap_or_default();
        if status.nodes.iter().any(|node| node.kind() == Some(OperatorKind::CallKeyed)) {
            output::warn(
                "each timer that is due needs a call to its worker, so this does not end while a worker \
                 keeps setting timers faster than it responds to them. An interrupt ends only this command",
            );
        }
    }
    while response.status == ACCEPTED {
        response = post(&list.admin, &path, CHANGE_TIMEOUT).await?;
    }
    let status: PipelineStatus = read(&list.admin, &response)?;
    if list.json {
        return output::json(&status);
    }
    let until = until.map_or_else(|| "now".to_owned(), time::show);
    output::line(&format!("{name} has processed its input, and closed the windows up to {until}"))
}

/// Names the partition that windows wait for, and the joins that find no match at all.
pub(super) fn describe(status: &PipelineStatus) -> Result<(), CommandError> {
    let times = status.tasks.iter().filter_map(|task| Some((task.event_time?, task)));
    if let Some((time, task)) = times.min_by_key(|(time, _)| *time) {
        let source = format!("{}-{}", task.topic, task.partition);
        let idle = if status.statement.is_some() { "the option `idle`" } else { "`idle_after`" };
        output::line(&if time < 0 {
            format!(
                "event time waits for the first record of {source}, so no window closes: see {idle}, \
                 or `vltava pipeline finish`"
            )
        } else {
            format!("event time waits for {source}, at {}", time::show(Timestamp(time)))
        })?;
    }
    let read_first = if status.statement.is_some() {
        "write TABLE(topic, read_first => true)"
    } else {
        "call `read_first` on the table"
    };
    let joins = status.nodes.iter().filter(|node| node.kind() == Some(OperatorKind::Join));
    for node in joins.filter(|node| node.dropped > 0 && node.dropped == node.records) {
        output::line(&format!(
            "{} has dropped all its records, because its table had no row for them. If the rows are newer \
             than the records, {read_first}",
            node.name
        ))?;
    }
    Ok(())
}
