//! `vltava worker`: manages the HTTP handlers that pipelines call, through the admin listener of a broker.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;
use vltava_findings::text::{duration, plain_list};
use vltava_findings::worker_report::{NodeCalls, WorkerReport, WorkerUse};
use vltava_metadata::time;
use vltava_metadata::workers::CONCURRENCY;

use crate::admin::{get, percent_encoded, post, post_streaming, read};
use crate::pipeline::{ListArgs, shown_lag, warn_of_unanswered};
use crate::{CommandError, output};

mod newest;
mod trial;

/// Longer than the broker waits for the other nodes, and for a change of the metadata.
const TIMEOUT: Duration = Duration::from_secs(45);

/// `vltava worker`.
#[derive(Debug, Subcommand)]
pub enum WorkerCommand {
    /// Register the URL of a worker under a name that pipelines use. The URL must match the setting
    /// `workers.allow` of each node.
    #[command(after_help = "Examples:
  vltava worker create spent --url http://127.0.0.1:8000
  vltava worker create score --url https://score.example.com/v2 --users User:ada --replace")]
    Create(CreateArgs),
    /// List the workers, with their latency, errors and backlog.
    #[command(after_help = "Example:
  vltava worker list")]
    List(ListArgs),
    /// Show a worker: its settings, the calls of each node, and the pipelines that use it.
    #[command(after_help = "Example:
  vltava worker describe spent")]
    Describe(NameArgs),
    /// Delete a worker. Pipelines that use it lose nothing, but wait until it is created again.
    #[command(after_help = "Example:
  vltava worker delete spent")]
    Delete(DeleteArgs),
    /// Send the newest records of a topic from this machine to a URL, and show and check the responses. It
    /// writes nothing, and needs no `worker create`.
    #[command(
        after_help = "A line with > is a call, and one with < its response. With --keyed, states are \
carried from\ncall to call. A timer is sent when a later record has reached its time, or else at the end.
The exit status is 1 if a call fails, or if a response violates the contract.

Examples:
  vltava worker try http://127.0.0.1:8000 --topic orders --last 3
  vltava worker try http://127.0.0.1:8000 --topic orders --key-field customer --batch 500
  vltava worker try http://127.0.0.1:8000/hook --topic orders --push"
    )]
    Try(Box<trial::TryArgs>),
}

/// Options of commands on one worker.
#[derive(Debug, Args)]
pub struct NameArgs {
    /// Name of the worker.
    name: String,
    #[command(flatten)]
    list: ListArgs,
}

/// `vltava worker create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    #[command(flatten)]
    worker: NameArgs,
    /// URL to which calls are posted.
    #[arg(long)]
    url: String,
    /// The users whose SQL statements may call it, such as `User:ada`, separated by commas. `User:*` stands
    /// for all. Super users may always call it.
    #[arg(long, value_name = "USERS", value_delimiter = ',')]
    users: Vec<String>,
    /// Maximum number of concurrent calls from each node.
    #[arg(long, value_name = "N", default_value_t = CONCURRENCY)]
    concurrency: u16,
    /// Timeout of a call, such as 500ms or 2m.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = timeout_ms)]
    timeout: u32,
    /// Replace a worker of this name, with all its options. Pipelines continue at the new URL.
    #[arg(long)]
    replace: bool,
}

/// `vltava worker delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    worker: NameArgs,
    /// Delete it even if pipelines use it.
    #[arg(long)]
    force: bool,
}

/// The response of `/workers`, and the JSON of `vltava worker list`.
#[derive(Serialize, Deserialize)]
struct WorkerList {
    workers: Vec<WorkerReport>,
    unanswered: Vec<i32>,
}

#[derive(Serialize, Deserialize)]
struct Created {
    replaced: bool,
}

#[derive(Serialize, Deserialize)]
struct Deleted {
    pipelines: Vec<String>,
}

impl NameArgs {
    fn path(&self) -> String {
        format!("/workers/{}", percent_encoded(&self.name))
    }
}

fn timeout_ms(text: &str) -> Result<u32, time::TimeError> {
    time::short_duration_ms(text).map(|ms| u32::try_from(ms).unwrap_or(u32::MAX))
}

pub async fn run(command: WorkerCommand) -> Result<(), CommandError> {
    match command {
        WorkerCommand::Create(args) => create(args).await,
        WorkerCommand::List(ListArgs { admin, json }) => {
            let all: WorkerList = read(&admin, &get(&admin, "/workers", TIMEOUT).await?)?;
            if json { output::json(&all) } else { print_list(&all) }
        }
        WorkerCommand::Describe(args) => {
            let admin = &args.list.admin;
            let report: WorkerReport = read(admin, &get(admin, &args.path(), TIMEOUT).await?)?;
            if args.list.json { output::json(&report) } else { describe(&report) }
        }
        WorkerCommand::Delete(args) => delete(args).await,
        WorkerCommand::Try(args) => trial::run(*args).await,
    }
}

async fn create(args: CreateArgs) -> Result<(), CommandError> {
    let CreateArgs { worker, url, users, concurrency, timeout, replace } = args;
    let body = json!({
        "url": url, "users": users, "concurrency": concurrency, "timeout_ms": timeout, "replace": replace,
    });
    let admin = &worker.list.admin;
    let response = post_streaming(admin, &worker.path(), &body.to_string(), TIMEOUT).await?;
    let created: Created = read(admin, &response.finish().await?)?;
    if worker.list.json {
        return output::json(&created);
    }
    let done = if created.replaced { "replaced" } else { "created" };
    output::line(&format!("worker {} {done}", worker.name))
}

async fn delete(DeleteArgs { worker, force }: DeleteArgs) -> Result<(), CommandError> {
    let admin = &worker.list.admin;
    let path = format!("{}/delete?force={force}", worker.path());
    let deleted: Deleted = read(admin, &post(admin, &path, TIMEOUT).await?)?;
    if worker.list.json {
        return output::json(&deleted);
    }
    let waiting = match &deleted.pipelines[..] {
        [] => String::new(),
        pipelines => format!("; {} will wait until it is created again", plain_list(pipelines)),
    };
    output::line(&format!("worker {} deleted{waiting}", worker.name))
}

fn print_list(all: &WorkerList) -> Result<(), CommandError> {
    warn_of_unanswered(&all.unanswered);
    let row = |report: &WorkerReport| {
        let WorkerReport { name, url, calls, pipelines, .. } = report;
        let events = pipelines.iter().map(|it| it.backlog.events).sum();
        vec![
            name.clone(),
            state(report).to_owned(),
            (calls.successes + calls.failures + calls.unavailable).to_string(),
            (calls.failures + calls.unavailable).to_string(),
            millis(calls.p50_us),
            backlog(events, pipelines.iter().any(|it| it.is_backlog_unknown)),
            output::list(pipelines.iter().map(|it| &it.pipeline)),
            url.clone(),
        ]
    };
    let header = ["WORKER", "STATE", "CALLS", "ERRORS", "P50 MS", "BACKLOG", "PIPELINES", "URL"];
    output::table(&header, all.workers.iter().map(row).collect())
}

fn describe(report: &WorkerReport) -> Result<(), CommandError> {
    warn_of_unanswered(&report.unanswered);
    output::line(&format!("{} is {}", report.name, state(report)))?;
    output::line(&format!("url: {}", report.url))?;
    output::line(&format!("users: {}", output::list(&report.users)))?;
    output::line(&format!("concurrency: {} per node", report.concurrency))?;
    output::line(&format!("timeout: {} ms", report.timeout_ms))?;
    for NodeCalls { node, calls } in &report.nodes {
        for (problem, what) in
            [(&calls.outage, "found it unavailable"), (&calls.failing, "got only failures")]
        {
            if let Some(problem) = problem {
                let time = duration(problem.ms);
                output::line(&format!("broker {node} has {what} for {time}: {}", problem.reason))?;
            }
        }
    }
    let of_node = |NodeCalls { node, calls }: &NodeCalls| {
        let counts = [calls.successes, calls.failures, calls.unavailable, calls.open];
        let counts = counts.into_iter().map(|count| count.to_string());
        let latencies = [calls.p50_us, calls.p99_us].map(millis);
        [node.to_string()].into_iter().chain(counts).chain(latencies).collect()
    };
    let header = ["BROKER", "SUCCESSES", "FAILURES", "UNAVAILABLE", "OPEN", "P50 MS", "P99 MS"];
    output::table(&header, report.nodes.iter().map(of_node).collect())?;
    if report.pipelines.is_empty() {
        return output::line("no pipeline that you may see uses it");
    }
    let of_pipeline = |WorkerUse { pipeline, backlog: it, is_backlog_unknown }: &WorkerUse| {
        let oldest = if it.events == 0 { "-".to_owned() } else { duration(it.oldest_ms) };
        let problem = it.outage.as_ref().or(it.error.as_ref());
        vec![
            pipeline.clone(),
            backlog(it.events, *is_backlog_unknown),
            oldest,
            output::list(problem),
        ]
    };
    let rows = report.pipelines.iter().map(of_pipeline).collect();
    output::table(&["PIPELINE", "BACKLOG", "OLDEST", "PROBLEM"], rows)
}

/// What the last calls have found. Nothing checks a worker that is not called.
fn state(WorkerReport { calls, pipelines, .. }: &WorkerReport) -> &'static str {
    match () {
        () if calls.outage.is_some() => "unavailable",
        () if calls.failing.is_some() || pipelines.iter().any(|it| it.backlog.error.is_some()) => {
            "failing"
        }
        () if calls.successes > 0 => "ok",
        () => "unchecked",
    }
}

fn millis(micros: Option<u64>) -> String {
    micros.map_or_else(|| "-".to_owned(), |micros| format!("{:.1}", micros as f64 / 1e3))
}

fn backlog(events: u64, is_unknown: bool) -> String {
    shown_lag(i64::try_from(events).unwrap_or(i64::MAX), is_unknown)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use vltava_metadata::workers::TIMEOUT_MS;

    use super::*;
    use crate::{Cli, Command};

    fn parse(arguments: &str) -> Option<WorkerCommand> {
        match Cli::try_parse_from(format!("vltava worker {arguments}").split(' ')).ok()?.command {
            Command::Worker(command) => Some(command),
            _ => None,
        }
    }

    #[test]
    fn timeout_has_the_default_of_the_broker_and_needs_a_unit() {
        for (option, expected) in
            [("", Some(TIMEOUT_MS)), (" --timeout 500ms", Some(500)), (" --timeout 5", None)]
        {
            let timeout = match parse(&format!("create w --url u{option}")) {
                Some(WorkerCommand::Create(args)) => Some(args.timeout),
                _ => None,
            };
            assert_eq!(timeout, expected, "{option}");
        }
    }

    #[test]
    fn options_of_try_that_contradict_each_other_are_rejected() {
        for (options, is_valid) in [
            ("--push --formats bytes,int64", true),
            ("--keyed --key-field a --batch 500", true),
            ("--keyed --push", false),
            ("--push --batch 2", false),
            ("--batch 501", false),
            ("--formats json", false),
        ] {
            assert_eq!(
                parse(&format!("try u --topic t {options}")).is_some(),
                is_valid,
                "{options}"
            );
        }
    }
}
