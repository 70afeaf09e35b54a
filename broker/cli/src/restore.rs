//! `vltava restore`: fills a new cluster from a restore point. The nodes do the work, so it continues if the
//! command ends.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::json;
use vltava_client::waiting::Wait;
use vltava_findings::text::{self, bytes, plural};
use vltava_metadata::restore::{Phase, Restore};
use vltava_metadata::time;
use vltava_objects::restores::{CopyStatus, Plan, StartRestore, Status};
use vltava_remote::catalog::Wanted;
use vltava_remote::names::{PointId, Serial};

use crate::admin::{get, post, post_json, read, read_unless_down};
use crate::backup::points::parse_url;
use crate::backup::{OUTAGE_MAX, POLL_INTERVAL, TIMEOUT};
use crate::pipeline::ListArgs;
use crate::progress::Progress;
use crate::{CommandError, output};

/// The node may read thousands of manifests before it responds.
const START_TIMEOUT: Duration = Duration::from_hours(1);
const NO_RESTORE: &str = "no restore is in progress";

/// `vltava restore`.
#[derive(Debug, Subcommand)]
pub enum RestoreCommand {
    /// Print a plan, fill a new cluster from its restore point, and wait until it can be read. If that point
    /// is not complete, the command fails, and names an older one.
    #[command(after_help = "Examples:
  vltava restore start --from /mnt/nfs/vltava --dry-run
  vltava restore start --from /mnt/nfs/vltava
  vltava restore start --from s3://backups/vltava --at 2026-11-24T18:30:00Z --topics orders")]
    Start(StartArgs),
    /// Show the progress of a restore, and how the cluster differs from the original.
    #[command(after_help = "Example:
  vltava restore status --wait")]
    Status {
        /// Wait until the cluster can be read.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Put a restored cluster into service. Retention deletes old records, and pipelines write to databases
    /// and call workers, so do not run this in a drill.
    #[command(after_help = "Example:
  vltava restore finish")]
    Finish(ListArgs),
}

/// `vltava restore start`.
#[derive(Debug, Args)]
pub struct StartArgs {
    /// The `store.url` of the original cluster, followed by its id if several clusters use that store. It
    /// must be under `store.restore.urls` of each node.
    #[arg(long, value_name = "URL")]
    from: String,
    /// Restore this point, or the newest one at or before this time, instead of the newest of all. A time
    /// without a zone is in UTC.
    #[arg(long, value_name = "TIME|POINT", value_parser = wanted)]
    at: Option<Wanted>,
    /// Restore only these data topics, separated by commas, and no pipelines.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    topics: Option<Vec<String>>,
    /// Also accept a point in which some partitions are older than the others, are empty, or lack remote
    /// records.
    #[arg(long)]
    accept_incomplete: bool,
    /// Also accept a point that is not encrypted, although the nodes have `store.key.file`.
    #[arg(long)]
    accept_unencrypted: bool,
    /// Only print the plan. A restore that has started cannot be canceled.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    list: ListArgs,
}

fn wanted(text: &str) -> Result<Wanted, String> {
    if let Some(serial) = Serial::parse(text) {
        return Ok(Wanted::Point(serial));
    }
    let time = time::datetime(text).map(Wanted::AtOrBefore);
    time.map_err(|error| format!("{error}, or a point of `vltava backup list`"))
}

pub async fn run(command: RestoreCommand) -> Result<(), CommandError> {
    match command {
        RestoreCommand::Start(args) => start(args).await,
        RestoreCommand::Status { wait, list: ListArgs { admin, json } } => {
            match read::<Option<Status>>(&admin, &get(&admin, "/restore", TIMEOUT).await?)? {
                Some(_) if wait => print(&follow(&admin).await?, json),
                Some(status) => print(&status, json),
                None if wait => Err(CommandError::failed(NO_RESTORE)),
                None => print_copy(&admin, json).await,
            }
        }
        RestoreCommand::Finish(ListArgs { admin, json }) => {
            read::<()>(&admin, &post(&admin, "/restore/finish", TIMEOUT).await?)?;
            if json {
                return output::json(&json!({ "finished": true }));
            }
            output::line(
                "note: Kafka Streams applications must start with an empty state.dir, because their \
                 local state may be newer than the restore point.",
            )?;
            output::line("the restore is finished, and the cluster accepts records")
        }
    }
}

async fn start(args: StartArgs) -> Result<(), CommandError> {
    let ListArgs { admin, json } = args.list;
    let mut request = StartRestore {
        url: parse_url(&args.from)?.to_string(),
        at: args.at.unwrap_or(Wanted::Newest),
        topics: args.topics.map(|topics| topics.into_iter().collect()),
        accepts_incomplete: args.accept_incomplete,
        accepts_unencrypted: args.accept_unencrypted,
    };
    let plan: Plan =
        read(&admin, &post_json(&admin, "/restore/plan", &request, START_TIMEOUT).await?)?;
    if args.dry_run && json {
        return output::json(&plan);
    }
    for line in plan_lines(&plan) {
        if json {
            output::warn(&line);
        } else {
            output::line(&line)?;
        }
    }
    if args.dry_run {
        return output::line(
            "nothing was changed; without --dry-run, the command executes this plan",
        );
    }
    // A source that still runs may have written a newer point by now.
    request.at = wanted(&plan.restore.point).map_err(CommandError::Failed)?;
    let response =
        post_json(&admin, "/restore/start", &request, START_TIMEOUT).await.map_err(|error| {
            CommandError::Failed(format!(
                "{error}. `vltava restore status` shows whether the restore has started"
            ))
        })?;
    let point: PointId = read(&admin, &response)?;
    output::warn(&format!("restoring point {point}"));
    let mut status = follow(&admin).await?;
    if json {
        return output::json(&status);
    }
    status.restore.notes.retain(|note| !plan.restore.notes.contains(note));
    print_state(&status)
}

fn plan_lines(plan: &Plan) -> Vec<String> {
    let Plan { restore, topics, bytes: size } = plan;
    let content = format!("size: {}; data topics: {}", bytes(*size), text::list(topics));
    let mut lines = vec![format!("plan: restore {}", origin(restore)), content];
    lines.extend(restore.notes.iter().map(|note| format!("note: {note}")));
    lines
}

fn origin(restore: &Restore) -> String {
    format!("point {} of {} from {}", restore.point, time::show(restore.time), restore.url)
}

/// Waits until the restore is ready. Fails if a problem lasts, and nothing progresses meanwhile.
async fn follow(admin: &str) -> Result<Status, CommandError> {
    let mut phase = None;
    let mut furthest = None;
    let mut healthy_at = Instant::now();
    let mut bar = Progress::none();
    let mut in_phase = Wait::begin();
    let mut outage = Wait::begin();
    loop {
        let response = get(admin, "/restore", TIMEOUT).await;
        let problem = match read_unless_down::<Option<Status>>(admin, response)? {
            Ok(Some(status)) if status.restore.phase == Phase::Ready => return Ok(status),
            Ok(Some(status)) => {
                let is_filling = status.restore.phase == Phase::Recovering;
                if phase.replace(status.restore.phase) != Some(status.restore.phase) {
                    bar = if is_filling {
                        Progress::items(0, "partitions")
                    } else {
                        Progress::bytes(0)
                    };
                    in_phase = Wait::begin();
                }
                bar.suspend(|| in_phase.note(&activity(&status)));
                let all = status.partitions.1 as u64;
                let unfilled = status.unfilled_partitions as u64;
                let filled = is_filling.then_some((all.saturating_sub(unfilled), all));
                if let Some((done, total)) = filled.or(status.bytes) {
                    bar.at_of(done, total);
                }
                let reached = Some((phase, status.bytes, filled, Reverse(status.unsettled_shards)));
                if reached > furthest {
                    furthest = reached;
                    healthy_at = Instant::now();
                }
                problems(&status).join("; ")
            }
            // A node that has just restarted may have old metadata.
            Ok(None) => format!("{admin} reports that {NO_RESTORE}"),
            Err(error) => error.to_string(),
        };
        if problem.is_empty() {
            healthy_at = Instant::now();
            outage = Wait::begin();
        } else if healthy_at.elapsed() < OUTAGE_MAX {
            bar.suspend(|| outage.note(&problem));
        } else {
            return Err(CommandError::Failed(format!(
                "{problem}. The nodes keep retrying: fix the cause, and run `vltava restore status --wait`"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn activity(status: &Status) -> String {
    match (status.restore.phase, status.bytes) {
        (Phase::Importing, _) => "importing the metadata".to_owned(),
        (Phase::Loading, None) => "loading the records".to_owned(),
        (Phase::Loading, Some((done, total))) => {
            format!("loading the records: {} of {}", bytes(done), bytes(total))
        }
        (Phase::Recovering, _) if status.unfilled_partitions > 0 => format!(
            "filling the replicas of {}, which waits for nodes that are down or full",
            plural(status.unfilled_partitions, "partition")
        ),
        (Phase::Recovering, _) if status.unsettled_shards > 0 => {
            "ending the open transactions".to_owned()
        }
        (Phase::Recovering, _) => "waiting until all partitions have a leader".to_owned(),
        (Phase::Ready, _) => {
            "ready: the cluster is read-only until `vltava restore finish`".to_owned()
        }
    }
}

fn problems(status: &Status) -> Vec<String> {
    let errors = status.errors.iter().map(|(node, error)| format!("node {node}: {error}"));
    errors
        .chain(status.unresponsive.iter().map(|node| format!("node {node} does not respond")))
        .collect()
}

fn print(status: &Status, as_json: bool) -> Result<(), CommandError> {
    if as_json {
        return output::json(status);
    }
    output::line(&origin(&status.restore))?;
    if let Some(topics) = &status.restore.topics {
        output::line(&format!("topics: {}", output::list(topics)))?;
    }
    print_state(status)
}

fn print_state(status: &Status) -> Result<(), CommandError> {
    status.restore.notes.iter().try_for_each(|note| output::line(&format!("note: {note}")))?;
    problems(status).iter().try_for_each(|it| output::line(&format!("problem: {it}")))?;
    output::line(&activity(status))
}

/// Shows whether a finished restore still depends on its source.
async fn print_copy(admin: &str, as_json: bool) -> Result<(), CommandError> {
    let copy: Option<CopyStatus> = read(admin, &get(admin, "/restore/copy", TIMEOUT).await?)?;
    if as_json {
        return output::json(&json!({ "restore": null, "copy": copy }));
    }
    let Some(CopyStatus { sources, partitions: (copied, all), errors }) = copy else {
        return output::line(&format!(
            "{NO_RESTORE}; the cluster and its future restore points need no other cluster's store"
        ));
    };
    for (node, error) in errors {
        output::line(&format!("problem: node {node}: {error}"))?;
    }
    output::line(&format!(
        "copying remote segments: {copied} of {} done. Until all are, keep {}, and do not let a source \
         that still runs expire the restored point",
        plural(all, "partition"),
        sources.join(" and ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_is_a_point_or_a_time() {
        let parsed = |text: &str| wanted(text).ok().map(|it| it.to_string());
        assert_eq!(parsed("12-9f3a11c2-40").as_deref(), Some("12-9f3a11c2-40"));
        assert_eq!(parsed("2026-11-24").as_deref(), Some("2026-11-24T00:00:00.000Z"));
        assert_eq!(parsed("yesterday"), None);
    }
}
