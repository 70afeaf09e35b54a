//! `vltava pipeline reset`: deletes the state of a pipeline, and restarts it at other offsets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use serde::{Deserialize, Serialize};
use vltava_access::pipeline_control::not_for_view;
use vltava_base::clock::Clock;
use vltava_client::admin::Resource;
use vltava_client::{Client, ClientError, ClusterTopic, LATEST};
use vltava_coordinator::group::pipelines::PROTECTED_ERROR;
use vltava_metadata::image::TopicKind;
use vltava_metadata::time;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Timestamp, TopicName};
use vltava_sql::ast::Statement;
use vltava_streams::{NodeStatus, OperatorKind, PARTIAL_HEADER, PipelineStatus};

use super::{CHANGE_TIMEOUT, TIMEOUT, change_state, headline, read};
use crate::admin::{get, locate, percent_encoded, post};
use crate::group::reset::{
    OffsetJson, ReadFrom, Reset, TargetArgs, as_json, execute, plan_all, table,
};
use crate::{ClientArgs, CommandError, output};

/// `vltava pipeline reset`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true)))]
pub struct ResetArgs {
    /// Name of the pipeline.
    name: String,
    #[command(flatten)]
    target: TargetArgs,
    /// Also delete the existing records of its output topics, or only of the topics given here. Topics that
    /// are chosen record by record must be given.
    #[arg(long, value_name = "TOPIC,...", num_args = 0.., require_equals = true, value_delimiter = ',')]
    drop_outputs: Option<Vec<String>>,
    /// Accept the loss of results that cannot be computed again: those of events that wait for a worker, and
    /// with --drop-outputs those whose input is skipped or no longer exists. Also accept that a SQL table
    /// loses the totals of such input, or keeps the rows that the pipeline has yet to delete.
    #[arg(long)]
    force: bool,
    /// Admin listener of any broker. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    admin: String,
    #[command(flatten)]
    client: ClientArgs,
}

const NOT_FOUND: u16 = 404;
/// The time between two attempts to delete the group.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The JSON of `vltava pipeline reset`.
#[derive(Serialize)]
struct ResetJson<'a> {
    pipeline: PipelineStatus,
    offsets: Vec<OffsetJson<'a>>,
}

/// The internal topics that were deleted, for a pipeline that does not run. Also the JSON of the command.
#[derive(Serialize, Deserialize)]
struct Removed {
    deleted: Vec<String>,
}

pub(super) async fn run(args: ResetArgs) -> Result<(), CommandError> {
    let ResetArgs { name, target, drop_outputs, force, admin, client } = args;
    let path = format!("/pipelines/{}", percent_encoded(&name));
    let known = get(&admin, &path, TIMEOUT).await?;
    let mut connected = client.connect().await?;
    let cluster_id = locate::cluster_id(&admin, TIMEOUT).await?;
    if connected.cluster(Some(&[]), false).await?.cluster_id != cluster_id {
        let here = &client.bootstrap;
        let there = &admin;
        let reason = format!(
            "{here} and {there} belong to different clusters: check --bootstrap and --admin"
        );
        return Err(CommandError::Failed(reason));
    }
    if known.status == NOT_FOUND {
        if !target.is_earliest() || drop_outputs.is_some() {
            let reason = format!(
                "{name} runs on no node that responds, so its topics are unknown: only \
                 --to-earliest works, without --drop-outputs"
            );
            return Err(CommandError::Failed(reason));
        }
        return remove(&name, &admin, &mut connected, client.json).await;
    }
    let status: PipelineStatus = read(&admin, &known)?;
    check_resettable(&status, force).map_err(CommandError::Failed)?;
    let sources = sources(&status, target.is_earliest()).map_err(CommandError::Failed)?;
    let outputs = match &drop_outputs {
        Some(named) => outputs(&mut connected, &status, named).await?,
        None => Vec::new(),
    };
    change_state(&admin, &name, "pause").await?;
    let planned = async {
        super::inboxes::check_empty(&admin, &status, force || target.is_earliest()).await?;
        plan_all(&mut connected, &name, &sources, &target).await
    };
    let planned = planned.await.and_then(|moved| {
        let is_stream = |topic: &&str| sources[*topic] == ReadFrom::Target;
        let skipped = moved.iter().filter_map(Reset::skipped_topic).find(is_stream);
        let recreated = status.tasks.iter().find(|task| task.recreated_ago_ms.is_some());
        match skipped.or(recreated.map(|task| task.topic.as_str())) {
            Some(topic) if !outputs.is_empty() && !force => Err(CommandError::Failed(format!(
                "--drop-outputs would also delete the results of earlier records of {topic}, which are not \
                 processed again: leave it out, or add --force. Nothing was changed"
            ))),
            Some(topic) if has_totals(&status) && !force => Err(CommandError::Failed(format!(
                "history would be lost: the table of {name} would be computed again without the earlier \
                 records of {topic}. To accept that, add --force. Nothing was changed"
            ))),
            _ => Ok((skipped.is_some(), moved)),
        }
    });
    let (skips, moved) = match planned {
        Ok(planned) => planned,
        Err(error) => {
            if status.state != "paused" {
                change_state(&admin, &name, "resume").await?;
            }
            return Err(error);
        }
    };
    let start = target.time(Clock::default().now()).filter(|_| skips);
    let query = start.map_or_default(|start| format!("?start={}", start.0));
    let begun = async {
        // Records that are written after this point are not deleted.
        let mut before = Vec::new();
        for topic in outputs {
            let partitions: Vec<_> = topic.partitions.iter().map(|it| it.index).collect();
            let ends = connected.list_offsets(&topic, &partitions, LATEST).await?;
            before.push((topic, ends));
        }
        execute(&mut connected, &name, &moved).await?;
        let begun = post(&admin, &format!("{path}/reset{query}"), CHANGE_TIMEOUT).await?;
        read::<PipelineStatus>(&admin, &begun)?;
        for (topic, ends) in &before {
            connected.delete_records(topic, ends).await?;
        }
        Ok::<_, CommandError>(())
    };
    begun.await.map_err(|error| {
        CommandError::Failed(format!(
            "{error}; the reset is incomplete, and {name} may be paused: run it again"
        ))
    })?;
    let status = change_state(&admin, &name, "resume").await?;
    if skips {
        warn_of_partial_windows(&status, start);
    }
    if client.json {
        return output::json(&ResetJson { pipeline: status, offsets: as_json(&moved) });
    }
    table(&moved)?;
    output::line(&format!("{name} was reset, and is {}", status.state))
}

fn check_resettable(status: &PipelineStatus, force: bool) -> Result<(), String> {
    if status.nodes.is_empty() {
        return Err(format!(
            "{}. A reset needs its tasks, and permission to describe its topics",
            headline(status)
        ));
    }
    // The node rejects this too, but only after the offsets have moved.
    let parsed = status.statement.as_ref().and_then(|it| vltava_sql::parse(&it.text).ok());
    if matches!(parsed.as_deref(), Some([Statement::CreatePipeline(it)]) if it.view.is_some()) {
        return Err(not_for_view(&status.name));
    }
    // Only the store of this operator knows which rows the result has.
    if !force
        && status
            .nodes
            .iter()
            .any(|it| it.kind() == Some(OperatorKind::TableOutput) && it.name == "result")
    {
        let name = &status.name;
        return Err(format!(
            "a reset can leave outdated rows in the table of {name}: run its statement as `CREATE OR \
             REPLACE PIPELINE {name} REBUILD`, or add --force. Nothing was changed"
        ));
    }
    Ok(())
}

/// Whether a SQL pipeline aggregates a stream without windows, so that its table has all records so far.
fn has_totals(status: &PipelineStatus) -> bool {
    status.statement.is_some()
        && status.nodes.iter().any(|it| it.kind() == Some(OperatorKind::Aggregate))
}

/// Warns that the first windows lack the records that a reset skips.
fn warn_of_partial_windows(status: &PipelineStatus, start: Option<Timestamp>) {
    if !status.nodes.iter().filter_map(NodeStatus::kind).any(OperatorKind::has_windows) {
        return;
    }
    let start = start.map_or_else(|| "the newest skipped record".to_owned(), time::show);
    output::warn(&format!(
        "windows that began before {start} may lack records: their results have the header {PARTIAL_HEADER}"
    ));
}

/// Deletes what is left of a pipeline that does not run anywhere. If it is started again, it begins with
/// the first record.
async fn remove(
    name: &str,
    admin: &str,
    client: &mut Client,
    json: bool,
) -> Result<(), CommandError> {
    let path = format!("/pipelines/{}/reset", percent_encoded(name));
    let Removed { deleted } = read(admin, &post(admin, &path, CHANGE_TIMEOUT).await?)?;
    delete_group(client, name).await?;
    if json {
        return output::json(&Removed { deleted });
    }
    deleted.iter().try_for_each(|topic| output::line(&format!("topic {topic} deleted")))?;
    output::line(&format!("{name} is not running. When it starts, it begins with the first record"))
}

/// Deletes the group of a pipeline whose internal topics were just deleted. The coordinator rejects that
/// until it has noticed their deletion.
async fn delete_group(client: &mut Client, name: &str) -> Result<(), ClientError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match client.delete_group(name).await {
            Err(ClientError::Rejected { code, .. })
                if code == ErrorCode::GroupIdNotFound.code() =>
            {
                return Ok(());
            }
            Err(ClientError::Rejected { code, .. })
                if code == PROTECTED_ERROR.code() && Instant::now() < deadline =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// The topics that it reads, and from where. Tables are always read from the beginning. A topic that it
/// also writes to continues at the committed offset, because the new outputs follow there.
fn sources(
    status: &PipelineStatus,
    is_to_earliest: bool,
) -> Result<BTreeMap<String, ReadFrom>, String> {
    let mut sources = BTreeMap::new();
    for node in status.nodes.iter().filter(|node| node.is_source()) {
        let Some(topic) = &node.topic else { continue };
        if TopicKind::of(topic).is_internal() {
            continue;
        }
        let from = match (node.from_beginning.get(), status.named_outputs.contains(topic)) {
            (Some(true), _) => ReadFrom::Beginning,
            (Some(false), true) => ReadFrom::Committed,
            (Some(false), false) => ReadFrom::Target,
            (None, false) if is_to_earliest => ReadFrom::Target,
            (None, _) => {
                return Err(format!(
                    "this broker does not report whether {} reads {topic} as a table: set --admin to a \
                     broker that runs the pipeline with release 1.2 or later. Nothing was changed",
                    status.name
                ));
            }
        };
        let known = sources.entry(topic.clone()).or_default();
        *known = from.max(*known);
    }
    Ok(sources)
}

/// The topics whose records are deleted: the named ones, or all outputs of the pipeline.
async fn outputs(
    client: &mut Client,
    status: &PipelineStatus,
    named: &[String],
) -> Result<Vec<ClusterTopic>, CommandError> {
    let reject = |reason| Err(CommandError::Failed(reason));
    let drained = status.nodes.iter().filter(|node| node.kind() == Some(OperatorKind::Drain));
    let mut drained = drained.filter_map(|node| node.topic.as_ref());
    if let Some(topic) = drained.find(|topic| !TopicKind::of(topic).is_internal()) {
        return reject(format!(
            "records of {topic} are deleted once read, so the outputs could not be created again"
        ));
    }
    if named.is_empty() && status.nodes.iter().any(|node| node.kind() == Some(OperatorKind::ToEach))
    {
        let name = &status.name;
        return reject(format!(
            "{name} chooses output topics record by record: name them with --drop-outputs=TOPIC,..."
        ));
    }
    let all = if named.is_empty() { &status.named_outputs } else { named };
    if named.is_empty() && all.iter().any(|name| TopicName::validate(name).is_err()) {
        // The broker has replaced its name.
        return reject(
            "you may not describe one of its output topics, so that topic cannot be emptied"
                .to_owned(),
        );
    }
    let mut topics = client.cluster(None, false).await?.topics;
    topics.retain(|topic| all.contains(&topic.name) && !TopicKind::of(&topic.name).is_internal());
    if let Some(missing) = named.iter().find(|name| topics.iter().all(|it| it.name != **name)) {
        return reject(format!("topic {missing} does not exist"));
    }
    let resources: Vec<_> = topics.iter().map(|it| Resource::Topic(it.name.clone())).collect();
    for (topic, config) in topics.iter().zip(client.describe_configs(&resources).await?) {
        let policy = config?.into_iter().find(|entry| entry.name == "cleanup.policy");
        if policy.and_then(|it| it.value).is_some_and(|policy| !policy.contains("delete")) {
            let name = &topic.name;
            return reject(format!("{name} is compacted: its records cannot be deleted"));
        }
    }
    Ok(topics)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(operator: &str, topic: &str, from_beginning: Option<bool>) -> Value {
        json!({
            "name": topic, "operator": operator, "topic": topic, "from_beginning": from_beginning,
            "records": 0, "bytes": 0, "rejects": 0, "faults": 0, "micros": 0,
        })
    }

    fn status(nodes: &[Value]) -> PipelineStatus {
        let quantiles = json!({ "count": 0, "p50": 0, "p99": 0, "p999": 0, "max": 0 });
        let status = json!({
            "name": "floods", "state": "running", "outputs": [], "named_outputs": ["bad"], "tasks": [],
            "latency_us": quantiles, "turnaround_us": quantiles, "busy_seconds": 0, "nodes": nodes,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn dead_letter_topic_is_no_source() {
        let nodes = [node("stream", "levels", Some(false)), node("dead_letters", "bad", None)];
        let sources = sources(&status(&nodes), false).unwrap();
        assert_eq!(sources.keys().collect::<Vec<_>>(), ["levels"]);
    }

    #[test]
    fn source_with_an_unknown_start_is_reset_only_to_the_earliest_offset() {
        let of_release_1_1 = |topic: &str| status(&[node("stream", topic, None)]);
        assert_eq!(sources(&of_release_1_1("levels"), true).unwrap()["levels"], ReadFrom::Target);
        assert!(sources(&of_release_1_1("levels"), false).is_err());
        assert!(sources(&of_release_1_1("bad"), true).is_err(), "it is also an output");
    }
}
