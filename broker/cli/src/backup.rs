//! `vltava backup` and `vltava store`: take and check restore points.

use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;
use vltava_access::backups::{BackupCall, BackupProgress};
use vltava_access::remote_loss::LOSS_TIMEOUT;
use vltava_client::waiting::Wait;
use vltava_findings::rules::Rule;
use vltava_protocol::ids::Timestamp;
use vltava_remote::coordinator::Command;
use vltava_remote::names::PointId;

use crate::admin::{post_json, read_unless_down};
use crate::doctor::fetch_overview;
use crate::pipeline::ListArgs;
use crate::progress::Progress;
use crate::{CommandError, output};

mod adopt;
mod expire;
mod loss;
pub(crate) mod points;

/// Longer than a broker waits for the other nodes, and for a change of the metadata.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(45);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a command waits for a node to restart, or for an error to end.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_mins(1);

/// `vltava backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Take a restore point, and wait until it is complete. It has all records that were acknowledged with
    /// acks=all before the command.
    #[command(after_help = "Example:
  vltava backup now")]
    Now {
        /// Upload all data again, so that the point depends on no earlier one.
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        list: ListArgs,
    },
    /// List the restore points in a store, and check that their objects exist. Needs no running broker.
    #[command(after_help = "Example:
  vltava backup list --from /mnt/nfs/vltava")]
    List(points::SourceArgs),
    /// Read all restore points in a store, and verify their checksums. Needs no running broker.
    #[command(
        after_help = "The exit status is 1 if an object is missing or damaged, or if no point is complete.

Example:
  vltava backup verify --from s3://backups/vltava --endpoint https://minio.example:9000"
    )]
    Verify {
        #[command(flatten)]
        source: points::SourceArgs,
        /// Also download the remote records of tiered topics, instead of checking only their sizes.
        #[arg(long)]
        remote: bool,
    },
    /// List the restore points before a time, and delete them before their retention ends (--accept-loss).
    /// Needs a super user on the machine of a node.
    #[command(after_help = "Examples:
  vltava backup expire --before 2026-11-24T18:30:00Z
  vltava backup expire --before 2026-11-24T18:30:00Z --accept-loss PLAN")]
    Expire(expire::ExpireArgs),
}

/// `vltava store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Continue in a new store, or in one that a copy of this cluster has used. Stop that copy first: its
    /// restore points and remote records may be deleted. With tiered topics, first copy `data/` to a new
    /// store: the command is rejected while their objects are missing, unless you accept that. The next
    /// restore point is a full backup.
    #[command(after_help = "Example:
  vltava store adopt")]
    Adopt(adopt::AdoptArgs),
    /// List the missing and corrupt objects of a tiered partition, and let readers skip them (--accept-loss).
    #[command(after_help = "Examples:
  vltava store accept-loss orders 0
  vltava store accept-loss orders 0 --accept-loss PLAN")]
    AcceptLoss(loss::LossArgs),
}

/// The JSON of a restore point.
#[derive(Serialize)]
struct PointJson {
    point: String,
    generation: String,
    time: Timestamp,
    complete: bool,
}

impl PointJson {
    fn of(id: PointId) -> Self {
        let point = id.serial.to_string();
        let generation = id.generation.to_string();
        Self { point, generation, time: id.time, complete: id.is_complete }
    }
}

pub async fn run(command: BackupCommand) -> Result<(), CommandError> {
    match command {
        BackupCommand::Now { full, list } => {
            let point =
                execute(&list.admin, "/backup", if full { Command::Full } else { Command::Point })
                    .await?;
            let id =
                point.ok_or_else(|| CommandError::failed("the response has no restore point"))?;
            warn_of_unreadable_objects(&list.admin).await;
            if list.json {
                return output::json(&PointJson::of(id));
            }
            output::line(&format!("restore point {id} is complete"))
        }
        BackupCommand::List(args) => points::list(&args).await,
        BackupCommand::Verify { source, remote } => points::verify(&source, remote).await,
        BackupCommand::Expire(args) => expire::run(&args).await,
    }
}

/// Only the sizes of a point's remote segments are checked, but a node may have found a corrupt one. That is
/// not an error, because its topic may be excluded from backups.
async fn warn_of_unreadable_objects(admin: &str) {
    match fetch_overview(admin, true).await {
        Ok(overview) => {
            if overview.findings.iter().any(|it| it.rule == Rule::RemoteObjectUnreadable) {
                output::warn(
                    "remote records are missing or corrupt in the store, so a restore of this point may \
                     fail or lack them; see `vltava doctor --all`",
                );
            }
        }
        Err(error) => output::warn(&format!("cannot check for missing remote records: {error}")),
    }
}

pub async fn run_store(command: StoreCommand) -> Result<(), CommandError> {
    match command {
        StoreCommand::Adopt(args) => adopt::run(&args).await,
        StoreCommand::AcceptLoss(args) => loss::run(&args).await,
    }
}

/// Submits a command, again if the coordinator changes, and waits for its result.
async fn execute(
    admin: &str,
    path: &str,
    command: Command,
) -> Result<Option<PointId>, CommandError> {
    let mut call = BackupCall::Submit(command);
    let mut has_responded = false;
    let mut bar = Progress::bytes(0);
    let mut outage = Wait::begin();
    let mut running = Wait::begin();
    loop {
        // An adoption first lists the objects of all tiered partitions.
        let timeout =
            if call == BackupCall::Submit(Command::Adopt) { LOSS_TIMEOUT } else { TIMEOUT };
        let response = read_unless_down(admin, post_json(admin, path, &call, timeout).await)?;
        has_responded |= response.is_ok();
        let error = match response {
            Ok(BackupProgress::Done(point)) => return Ok(point),
            Ok(BackupProgress::Failed(cause)) => return Err(CommandError::Failed(cause)),
            Ok(BackupProgress::Running { ticket, upload }) => {
                (call, outage) = (BackupCall::Poll(ticket), Wait::begin());
                bar.suspend(|| running.note(&"the cluster is executing the command"));
                if let Some((done, total)) = upload {
                    bar.at_of(done, total);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Ok(BackupProgress::Interrupted) => {
                call = BackupCall::Submit(command);
                CommandError::failed("the leader of the metadata has changed")
            }
            Ok(BackupProgress::Unavailable) => {
                CommandError::Failed(format!("{admin} cannot reach a leader of the metadata"))
            }
            Err(error) => error,
        };
        if !has_responded || !outage.retry(OUTAGE_MAX, &error).await {
            return Err(error);
        }
    }
}
