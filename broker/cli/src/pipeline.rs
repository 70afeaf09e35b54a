//! `vltava pipeline`: shows and controls pipelines, through the admin listener of a broker.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use serde::{Deserialize, Serialize};
use vltava_findings::text::{duration, plural};
use vltava_metadata::shell;
use vltava_streams::{
    Missing, NodeStatus, PipelineReport, PipelineStatus, Quantiles, Restoring, StatementInfo,
    TaskInfo,
};

use super::{CommandError, output};
use crate::admin::{error_of, get, locate, percent_encoded, post, read};

mod event_time;
mod fields;
mod inboxes;
mod reset;
mod resume;
mod why;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the broker waits for the tasks in a request that changes them, also if it forwards that.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to count records for their rate.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// `vltava pipeline`.
#[derive(Debug, Subcommand)]
pub enum PipelineCommand {
    /// List the pipelines of all nodes.
    #[command(after_help = "Example:
  vltava pipeline list --admin 127.0.0.1:9644")]
    List(ListArgs),
    /// Show the operators and tasks of a pipeline, with throughput and lag, summed over all nodes.
    #[command(after_help = "Example:
  vltava pipeline describe orders --json")]
    Describe(NameArgs),
    /// Draw the topology of a pipeline: operators, topics and formats, with their lines in the source code.
    #[command(after_help = "Examples:
  vltava pipeline explain orders
  vltava pipeline explain orders --mermaid")]
    Explain(ExplainArgs),
    /// Pause a pipeline on all nodes, once the records in progress are done.
    #[command(after_help = "Example:
  vltava pipeline pause orders")]
    Pause(NameArgs),
    /// Resume a paused or stopped pipeline at its committed offsets, and wait until its tasks run on all
    /// nodes. The exit status is 1 if a task stops again, and 3 if one does not run yet after 15 seconds.
    #[command(after_help = "Example:
  vltava pipeline resume orders")]
    Resume(NameArgs),
    /// Delete the state of a pipeline on all nodes, and restart it at other offsets. New output records are
    /// appended after the old ones. Tables are always read from the beginning.
    #[command(after_help = "Examples:
  vltava pipeline reset shop --to-earliest
  vltava pipeline reset shop --to-datetime 2026-11-24T18:30:00")]
    Reset(reset::ResetArgs),
    /// End a backfill: process all records that the input topics have now, then close the windows that have
    /// ended. Waits until the results are written. The pipeline keeps running, and older records are late
    /// from then on.
    #[command(after_help = "Examples:
  vltava pipeline finish flights
  vltava pipeline finish flights --until 2014-01-01T05:00:00Z")]
    Finish(event_time::FinishArgs),
    /// Delete a state store that the running version of a pipeline does not use, or needs to replace.
    #[command(after_help = "Example:
  vltava pipeline forget shop revenue")]
    Forget(ForgetArgs),
    /// Fail an event that waits for a worker, so that the later events of its key continue. The event
    /// produces no results, and is written to the dead letter topic if the pipeline has one. `describe` shows
    /// the id of an event that keeps failing.
    #[command(after_help = "Example:
  vltava pipeline skip shop 8kRZ0wq3TSWb1yJxV5cNfA-0-00000001000001a7")]
    Skip(inboxes::SkipArgs),
    /// Query a state store for a key, or for a range of keys.
    #[command(after_help = "Examples:
  vltava pipeline query shop revenue sku-17
  vltava pipeline query shop revenue --from sku-1 --to sku-2")]
    Query(QueryArgs),
    /// Show the trace of an input record: which operator dropped, stored or rejected it, and which outputs it
    /// produced. A task keeps traces only for its newest records.
    #[command(after_help = "Example:
  vltava pipeline why floods levels/0/2")]
    Why(why::WhyArgs),
}

/// `vltava pipeline list`, and the options that the other subcommands share.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Admin listener of any broker. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    pub(crate) admin: String,
    /// Print JSON instead of tables.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Options of commands on one pipeline.
#[derive(Debug, Args)]
pub struct NameArgs {
    /// Name of the pipeline.
    name: String,
    #[command(flatten)]
    list: ListArgs,
}

/// `vltava pipeline forget`.
#[derive(Debug, Args)]
pub struct ForgetArgs {
    /// Name of the pipeline.
    name: String,
    /// Name of the state store.
    store: String,
    #[command(flatten)]
    list: ListArgs,
}

/// `vltava pipeline explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    #[command(flatten)]
    pipeline: NameArgs,
    /// Print a Mermaid diagram.
    #[arg(long, conflicts_with = "json")]
    mermaid: bool,
}

/// `vltava pipeline query`.
#[derive(Debug, Args)]
pub struct QueryArgs {
    /// Name of the pipeline.
    name: String,
    /// Name of the state store.
    store: String,
    /// Key to look up.
    key: Option<String>,
    /// If the key has several values, show the one at this time, in milliseconds since 1970.
    #[arg(long, value_name = "MS", requires = "key")]
    at: Option<i64>,
    /// First key of a range.
    #[arg(long, value_name = "KEY", conflicts_with = "key")]
    from: Option<String>,
    /// Last key of a range.
    #[arg(long, value_name = "KEY", conflicts_with = "key")]
    to: Option<String>,
    /// Admin listener of any broker. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    admin: String,
}

impl QueryArgs {
    fn path(&self) -> String {
        let parts =
            [Some(&self.name), Some(&"stores".to_owned()), Some(&self.store), self.key.as_ref()];
        let parts = parts.into_iter().flatten().map(|part| percent_encoded(part));
        let path = parts.collect::<Vec<_>>().join("/");
        let at = self.at.map(|at| at.to_string());
        let parameters = [("at", &at), ("from", &self.from), ("to", &self.to)];
        let parameters = parameters.into_iter().filter_map(|(name, value)| {
            Some(format!("{name}={}", percent_encoded(value.as_ref()?)))
        });
        format!("/pipelines/{path}?{}", parameters.collect::<Vec<_>>().join("&"))
    }
}

pub async fn run(command: PipelineCommand) -> Result<(), CommandError> {
    match command {
        PipelineCommand::List(args) => list(&args).await,
        PipelineCommand::Describe(args) => {
            let path = format!("/pipelines/{}", percent_encoded(&args.name));
            let admin = &args.list.admin;
            let before: PipelineReport = read(admin, &get(admin, &path, TIMEOUT).await?)?;
            if args.list.json {
                return output::json(&before);
            }
            let begun = Instant::now();
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let now: PipelineReport = read(admin, &get(admin, &path, TIMEOUT).await?)?;
            warn_of_unanswered(&now.unanswered);
            describe(&before.status, &now.status, begun.elapsed())
        }
        PipelineCommand::Explain(ExplainArgs { pipeline, mermaid }) => {
            let form = match () {
                () if mermaid => "mermaid",
                () if pipeline.list.json => "json",
                () => "text",
            };
            let path = format!("/pipelines/{}/explain?as={form}", percent_encoded(&pipeline.name));
            let response = get(&pipeline.list.admin, &path, TIMEOUT).await?;
            if response.status != 200 {
                return Err(error_of(&pipeline.list.admin, &response));
            }
            output::lines(String::from_utf8_lossy(&response.body).trim_end())
        }
        PipelineCommand::Pause(args) => control(&args, "pause").await,
        PipelineCommand::Resume(args) => control(&args, "resume").await,
        PipelineCommand::Reset(args) => reset::run(args).await,
        PipelineCommand::Finish(args) => event_time::finish(args).await,
        PipelineCommand::Forget(ForgetArgs { name, store, list }) => {
            let (pipeline, kept) = (percent_encoded(&name), percent_encoded(&store));
            let path = format!("/pipelines/{pipeline}/forget/{kept}");
            let status: PipelineStatus =
                read(&list.admin, &post(&list.admin, &path, CHANGE_TIMEOUT).await?)?;
            if list.json {
                return output::json(&status);
            }
            output::line(&format!("store {store} of {name} deleted"))
        }
        PipelineCommand::Skip(args) => inboxes::skip(args).await,
        PipelineCommand::Why(args) => why::run(args).await,
        PipelineCommand::Query(args) => {
            let response = get(&args.admin, &args.path(), TIMEOUT).await?;
            output::json(&read::<serde_json::Value>(&args.admin, &response)?)
        }
    }
}

/// The response of `/pipelines`, and the JSON of `vltava pipeline list`.
#[derive(Serialize, Deserialize)]
struct PipelineList {
    pipelines: Vec<PipelineReport>,
    unanswered: Vec<i32>,
}

pub(crate) fn warn_of_unanswered(nodes: &[i32]) {
    if !nodes.is_empty() {
        output::warn(&format!(
            "{} did not respond, so this may be incomplete",
            output::nodes(nodes)
        ));
    }
}

async fn list(args: &ListArgs) -> Result<(), CommandError> {
    let response = get(&args.admin, "/pipelines", TIMEOUT).await?;
    let list: PipelineList = read(&args.admin, &response)?;
    if args.json {
        return output::json(&list);
    }
    warn_of_unanswered(&list.unanswered);
    let pipelines: Vec<_> = list.pipelines.into_iter().map(|report| report.status).collect();
    let row = |pipeline: &PipelineStatus| {
        let lag = pipeline.tasks.iter().map(|task| task.lag).sum();
        let lag = shown_lag(lag, pipeline.is_lag_unknown());
        let name = pipeline.name.clone();
        let state = pipeline.state.clone();
        vec![name, state, pipeline.tasks.len().to_string(), lag]
    };
    output::table(&["PIPELINE", "STATE", "TASKS", "LAG"], pipelines.iter().map(row).collect())?;
    for pipeline in &pipelines {
        if pipeline.reason.is_some() {
            output::line(&headline(pipeline))?;
        }
        let waits = pipeline.tasks.iter().filter_map(|task| task.waits.as_ref());
        if let Some(wait) = waits.filter(|wait| wait.is_long()).min_by_key(|wait| wait.reason) {
            output::line(&format!("{} waits: {wait}", pipeline.name))?;
        }
    }
    Ok(())
}

/// The state of a pipeline, with the reason if it concerns all tasks.
fn headline(status: &PipelineStatus) -> String {
    let reason = status.reason.as_ref().map_or_default(|reason| format!(": {reason}"));
    format!("{} is {}{reason}", status.name, status.state)
}

/// A lag, or its lower bound if it is unknown.
pub(crate) fn shown_lag(lag: i64, is_unknown: bool) -> String {
    match (lag, is_unknown) {
        (0, true) => "unknown".to_owned(),
        (_, true) => format!(">={lag}"),
        (_, false) => lag.to_string(),
    }
}

async fn control(args: &NameArgs, action: &str) -> Result<(), CommandError> {
    let ListArgs { admin, json } = &args.list;
    let status = request_state(admin, &args.name, action).await?;
    if *json {
        output::json(&status)?;
    }
    check_not_stopped(&status, action)?;
    if action == "resume" && status.state != "running" {
        return Err(CommandError::Incomplete(format!(
            "{}. It was resumed, and `vltava pipeline describe {}` shows its progress",
            headline(&status),
            shell::argument(&status.name)
        )));
    }
    if *json { Ok(()) } else { output::line(&headline(&status)) }
}

/// Pauses or resumes a pipeline, and returns its new status. It is an error if it stops again at once.
async fn change_state(
    admin: &str,
    name: &str,
    action: &str,
) -> Result<PipelineStatus, CommandError> {
    let status = request_state(admin, name, action).await?;
    check_not_stopped(&status, action)?;
    Ok(status)
}

async fn request_state(
    admin: &str,
    name: &str,
    action: &str,
) -> Result<PipelineStatus, CommandError> {
    if action == "resume" {
        return resume::run(admin, name).await;
    }
    let path = format!("/pipelines/{}/{action}", percent_encoded(name));
    read(admin, &post(admin, &path, CHANGE_TIMEOUT).await?)
}

fn check_not_stopped(status: &PipelineStatus, action: &str) -> Result<(), CommandError> {
    match (resume::stop_reason(status), action) {
        (Some(reason), "resume") => {
            Err(CommandError::Failed(format!("{} stopped again: {reason}", status.name)))
        }
        _ => Ok(()),
    }
}

/// The lines about a task's restoration and about what it retries.
fn problems_of(task: &TaskInfo) -> Vec<String> {
    let source = format!("{}-{}", task.topic, task.partition);
    let restoring = task.restoring.iter().map(|Restoring { node, replayed, total }| {
        let broker = node.map_or_else(|| "a broker".to_owned(), |node| format!("broker {node}"));
        match total.map(|total| plural(total.unsigned_abs(), "record")) {
            Some(total) => {
                format!("{source}: {broker} is restoring its state: {replayed} of {total} replayed")
            }
            None => format!("{source}: {broker} has not started to restore its state yet"),
        }
    });
    let error = task.error.as_ref().map(|error| match &task.sink {
        Some(sink) => format!("cannot write the records of {source} to {sink}: {error}"),
        None => format!("{source}: {error}"),
    });
    restoring.chain(error).collect()
}

/// Prints the status of a pipeline, with rates since `before`.
fn describe(
    before: &PipelineStatus,
    status: &PipelineStatus,
    passed: Duration,
) -> Result<(), CommandError> {
    output::line(&headline(status))?;
    if let Some(StatementInfo { text, owner, rebuild, warnings }) = &status.statement {
        output::line(&format!("owner: {owner}"))?;
        text.lines()
            .try_for_each(|line| output::line(&format!("  {}", line.replace('\t', "    "))))?;
        rebuild
            .iter()
            .try_for_each(|name| output::line(&format!("it is being rebuilt as {name}")))?;
        warnings.iter().try_for_each(|warning| output::line(warning))?;
    }
    if status.nodes.is_empty() && status.tasks.is_empty() {
        return Ok(());
    }
    if status.group_taken {
        output::line(&format!(
            "it cannot commit offsets, because the group {} has consumers: see `vltava group describe {}`",
            status.name,
            shell::argument(&status.name)
        ))?;
    }
    for task in status.tasks.iter().filter(|task| task.is_stuck()) {
        output::line(&format!(
            "{}-{}: user code has been processing the records at offset {} for {}",
            task.topic,
            task.partition,
            task.position,
            duration(i64::try_from(task.working_ms).unwrap_or(i64::MAX))
        ))?;
    }
    for task in status.tasks.iter().filter(|task| task.stopped.is_none()) {
        if let Some(wait) = &task.waits {
            let time = duration(i64::try_from(wait.ms).unwrap_or(i64::MAX));
            output::line(&format!(
                "{}-{} has waited for {time}: {wait}",
                task.topic, task.partition
            ))?;
        }
        problems_of(task).iter().try_for_each(|line| output::line(line))?;
    }
    status.tasks.iter().try_for_each(print_losses)?;
    status.nodes.iter().try_for_each(print_out_of_order)?;
    for node in status.nodes.iter().filter(|node| node.late > 0) {
        output::line(&format!("{}: {} came too late", node.name, plural(node.late, "record")))?;
    }
    for node in status.nodes.iter().filter(|node| node.scattered > 0) {
        output::line(&format!(
            "{}: equal keys are in different partitions, for at least {}. Use the same partitioner \
             in all producers (partitioner=murmur2_random in librdkafka), or add `repartition` to the stream \
             (in SQL, the option repartition = true). If partitions were added to a table, load it into a \
             new topic",
            node.name,
            plural(node.scattered, "record")
        ))?;
    }
    fields::print_jumps(status)?;
    event_time::describe(status)?;
    inboxes::describe(status)?;
    output::line(&measured("latency", &status.latency_us))?;
    output::line(&measured("turnaround", &status.turnaround_us))?;
    let nodes = status.nodes.iter().map(|node| {
        let before = before.nodes.iter().find(|it| it.name == node.name).unwrap_or(node);
        let counts = [node.records, node.bytes, node.rejects, node.faults, node.dropped];
        let counts = counts.iter().map(ToString::to_string);
        let added = node.records.saturating_sub(before.records) as f64;
        let measured = [format!("{:.0}", added / passed.as_secs_f64()), node.micros.to_string()];
        let names = [node.name.clone(), node.operator.clone()];
        names.into_iter().chain(counts).chain(measured).collect()
    });
    let header = [
        "NODE",
        "OPERATOR",
        "RECORDS",
        "BYTES",
        "REJECTS",
        "FAULTS",
        "DROPPED",
        "RECORDS/S",
        "US/RECORD",
    ];
    output::table(&header, nodes.collect())?;
    fields::print_types(status)?;
    print_stores(status)?;
    print_tasks(status)
}

/// Prints the lines about the records that are missing in a task's input.
fn print_losses(task: &TaskInfo) -> Result<(), CommandError> {
    if let Some(ago_ms) = task.recreated_ago_ms {
        output::line(&format!(
            "{}-{}: the topic was created again, as found {} ago. Unread records of the old one are \
                 lost, and state from it stays until a reset",
            task.topic,
            task.partition,
            duration(i64::try_from(ago_ms).unwrap_or(i64::MAX))
        ))?;
    }
    let missing = [
        (task.deleted_unread, "deleted before being read"),
        (task.lost_after_reading, "lost from the log after being read"),
    ];
    for (missing, how) in missing {
        let Some(Missing { records, ago_ms }) = missing else { continue };
        let ago = duration(i64::try_from(ago_ms).unwrap_or(i64::MAX));
        output::line(&format!(
            "{}-{}: up to {} {how}, most recently {ago} ago",
            task.topic,
            task.partition,
            plural(records, "record")
        ))?;
    }
    Ok(())
}

/// Prints the size of each store in all tasks together. It is a lower bound if rows are only on the disk.
fn print_stores(status: &PipelineStatus) -> Result<(), CommandError> {
    let mut all: Vec<_> = status.tasks.iter().filter_map(|it| it.stores.get()).flatten().collect();
    all.sort_unstable_by_key(|size| &size.name);
    let stores = all.chunk_by(|one, next| one.name == next.name).filter_map(|parts| {
        let (rows, bytes) =
            parts.iter().fold((0, 0), |sum, it| (sum.0 + it.rows, sum.1 + it.bytes));
        let bound = if parts.iter().any(|it| it.is_partial) { ">=" } else { "" };
        let sizes = [format!("{bound}{rows}"), format!("{bound}{}", HumanBytes(bytes))];
        (bytes > 0 || !bound.is_empty())
            .then(|| [parts[0].name.clone()].into_iter().chain(sizes).collect())
    });
    let stores: Vec<_> = stores.collect();
    if stores.is_empty() { Ok(()) } else { output::table(&["STORE", "ROWS", "BYTES"], stores) }
}

/// Prints the table with a row for each input of each task.
fn print_tasks(status: &PipelineStatus) -> Result<(), CommandError> {
    let tasks = status.tasks.iter().map(|task| {
        let offsets = [task.position, task.committable_offset].map(|offset| offset.to_string());
        let lags = [task.lag, task.lag_ms].map(|lag| shown_lag(lag, task.is_lag_unknown));
        let remote = if task.remote { " (remote)" } else { "" };
        let broker = task.node.map_or_else(|| "-".to_owned(), |node| node.to_string());
        let sink = task.sink.as_ref().map_or_default(|sink| format!(" to {sink}"));
        let source = format!("{}-{}{remote}{sink}", task.topic, task.partition);
        let stopped = task.stopped.clone().unwrap_or_else(|| "-".to_owned());
        let kept = HumanBytes(task.kept_bytes).to_string();
        let numbers = offsets.into_iter().chain(lags).chain([kept]);
        // Only the broker that does the work knows how far it is.
        let known = numbers.map(|it| if task.standby { "-".to_owned() } else { it });
        [source, broker].into_iter().chain(known).chain([stopped]).collect()
    });
    let header =
        ["SOURCE", "BROKER", "POSITION", "COMMITTABLE", "LAG", "LAG MS", "KEPT", "STOPPED"];
    output::table(&header, tasks.collect())
}

fn print_out_of_order(node: &NodeStatus) -> Result<(), CommandError> {
    if node.out_of_order == 0 {
        return Ok(());
    }
    output::line(&format!(
        "{}: at least {} arrived after newer ones of the same key, too late to be sorted. Add `timed` to \
         the stream, with a disorder that covers the delay",
        node.name,
        plural(node.out_of_order, "record")
    ))
}

/// A line with the quantiles of a time in microseconds.
fn measured(name: &str, micros: &Quantiles) -> String {
    if micros.count == 0 {
        return format!("{name}: no outputs yet");
    }
    let [p50, p99, max] = [micros.p50, micros.p99, micros.max].map(|micros| match micros {
        ..10_000_000 => format!("{} ms", micros as f64 / 1000.0),
        _ => duration((micros / 1000) as i64),
    });
    format!("{name} of {}: p50 {p50}, p99 {p99}, max {max}", plural(micros.count, "record"))
}
