//! `vltava log repair`: truncates damaged logs.
//!
//! A replica with a damaged log is out of service. Truncating it at the first damaged batch discards the
//! rest, and puts it back into service. Its segments are kept as an abandoned replica. A log that has lost
//! its producer state, as have all other replicas, continues without it. The broker must be stopped.
//!
//! **Invariant:** a log with other replicas is never truncated. This command cannot know whether they have
//! the discarded records, so it could neither keep their offsets from being used again, nor skip them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use vltava_findings::text::plural;
use vltava_metadata::image::keeps_metadata;
use vltava_metadata::recovery::plan_id;
use vltava_node::background::scrubber::unloadable_replicas;
use vltava_node::log_dir::Snapshots;
use vltava_node::log_dir::version_file::VersionFile;
use vltava_storage::abandoned;
use vltava_storage::disk::Disk;
use vltava_storage::disk::mapped::{DirLock, MappedDisk};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{LogConfig, PartitionLog};
use vltava_storage::paths::{ABANDONED_DIR, replica_dir};
use vltava_storage::recovery::{DamagedLog, IntactPart, RecoverError};
use vltava_storage::state::Membership;
use vltava_storage::wal::{self, Recovered, WalConfig};

use crate::accept_loss::{self, AcceptLoss};
use crate::{CommandError, output};

const REPLICATED: &str = "a log with other replicas is not truncated, because its offsets could be used \
                          again. Start all nodes with their data: the other replicas repair it. Only if \
                          its partition then remains without a leader, run `vltava cluster recover`";
const UNREPAIRABLE: &str = "some logs cannot be repaired: keep a copy of the data directory, from which \
                            `vltava log dump --records` prints the intact local records. Then restore a \
                            backup, or delete their topics unless they were ever tiered, which would also \
                            delete their objects in the store. For those, start the node and run `vltava \
                            cluster recover --topics NAMES`: it restarts only the damaged partitions empty. \
                            Only a backup makes their earlier objects readable again. Damaged metadata needs \
                            a backup";
const NOTHING_FOUND: &str = "no damaged logs found among those checked: every log opens, but older records \
                             were verified only in the metadata, and in logs whose truncation would let a \
                             coordinator or the schema registry load. `vltava log dump` checks every record";
/// How much of a log is verified at a time.
const VERIFY_BYTES: u64 = 1 << 20;

/// `vltava log repair`.
#[derive(Debug, Args)]
pub struct RepairArgs {
    /// Data directory of a stopped broker.
    #[arg(long, value_name = "DIR", default_value = "./vltava-data")]
    data_dir: PathBuf,
    #[command(flatten)]
    loss: AcceptLoss,
    /// The same as --accept-loss without an id.
    #[arg(long)]
    execute: bool,
}

/// A damaged log.
struct Damaged {
    replica: ReplicaId,
    /// The name under which its segments are kept.
    name: String,
    error: String,
    remedy: Remedy,
}

enum Remedy {
    /// Truncate it after this part.
    Truncate(IntactPart),
    /// Its records are intact, but its producer state is lost: continue without it.
    ForgetProducers(Box<PartitionLog>),
    /// The running cluster repairs or recovers it.
    Replicated,
    /// It cannot be repaired.
    None,
}

pub(super) fn run(args: &RepairArgs) -> Result<(), CommandError> {
    if !args.data_dir.is_dir() {
        return Err(CommandError::Failed(format!(
            "directory {} does not exist",
            args.data_dir.display()
        )));
    }
    let disk = MappedDisk::open(&args.data_dir).map_err(CommandError::failed)?;
    let _lock = DirLock::acquire(disk.root()).map_err(CommandError::failed)?;
    VersionFile::check(disk.root()).map_err(CommandError::failed)?;
    let disk: Arc<dyn Disk> = disk;
    let config = WalConfig::default();
    let recovered = wal::recover(disk.clone(), config).map_err(CommandError::failed)?;
    let damaged = find(&disk, &recovered, &unloadable_replicas(&*disk))?;
    drop(recovered);
    if damaged.is_empty() {
        return output::line(NOTHING_FOUND);
    }
    let row = |log: &Damaged| {
        let (kept, lost) = match log.remedy {
            Remedy::Truncate(IntactPart { end_offset: end, .. }) => {
                (format!("before {end}"), format!("from {end} on"))
            }
            Remedy::ForgetProducers(_) => ("all".to_owned(), "none".to_owned()),
            Remedy::Replicated => ("has other replicas".to_owned(), "-".to_owned()),
            Remedy::None => ("cannot be repaired".to_owned(), "-".to_owned()),
        };
        vec![replica_dir(log.replica).display().to_string(), kept, lost, log.error.clone()]
    };
    let rows: Vec<Vec<String>> = damaged.iter().map(row).collect();
    let id = plan_id(rows.concat().join("\n").as_bytes());
    output::table(&["LOG", "RECORDS KEPT", "RECORDS LOST", "DAMAGE"], rows)?;
    let count = damaged.iter().filter(|log| !matches!(log.remedy, Remedy::Replicated)).count();
    if count == 0 {
        return Err(CommandError::failed(REPLICATED));
    }
    if count < damaged.len() {
        output::line(REPLICATED)?;
    }
    if damaged.iter().all(|log| matches!(log.remedy, Remedy::Replicated | Remedy::None)) {
        return Err(CommandError::failed(UNREPAIRABLE));
    }
    if damaged.iter().any(|log| matches!(log.remedy, Remedy::Truncate(_))) {
        output::line(accept_loss::OPEN_TRANSACTIONS)?;
        output::line(accept_loss::REPEATED_OUTPUTS)?;
        output::line(accept_loss::LOST_OUTPUTS)?;
    }
    if !args.loss.accepts(&id)? && !args.execute {
        let command = accept_loss::command(&id);
        return output::line(&format!("nothing was changed; to execute this plan, run: {command}"));
    }
    let mut cuts = BTreeMap::new();
    let mut without_producers = 0;
    for log in damaged {
        match log.remedy {
            Remedy::Truncate(intact) => {
                keep_segments(&*disk, log.replica, &log.name)?;
                // They may include discarded records, whose offsets are about to count as committed again.
                let snapshots = Snapshots::new(disk.clone(), Arc::default(), log.replica);
                snapshots.remove_all().map_err(CommandError::failed)?;
                cuts.insert(log.replica, intact.place);
            }
            Remedy::ForgetProducers(log) => {
                log.accept_lost_producers().map_err(CommandError::failed)?;
                without_producers += 1;
            }
            Remedy::Replicated | Remedy::None => {}
        }
    }
    wal::recover_cut(disk, config, &cuts).map_err(CommandError::failed)?;
    output::line(&format!("{} will be truncated at the next start", plural(cuts.len(), "log")))?;
    if without_producers > 0 {
        output::line(&format!(
            "{} will continue without producer state",
            plural(without_producers, "log")
        ))?;
    }
    if cuts.len() + without_producers < count {
        return Err(CommandError::failed(UNREPAIRABLE));
    }
    Ok(())
}

/// Keeps the segments of a log as an abandoned replica, because records after the damage may be intact.
fn keep_segments(disk: &dyn Disk, replica: ReplicaId, name: &str) -> Result<(), CommandError> {
    let from = replica_dir(replica);
    let from = from.display();
    match abandoned::keep(disk, replica, name) {
        Ok(Some(to)) => {
            output::line(&format!("the segments of {from} are kept in {}", to.display()))
        }
        Ok(None) => Ok(()),
        Err(error) => Err(CommandError::Failed(format!(
            "cannot keep the segments of {from}, so no log was truncated: {error}. If the file system has \
             no hard links, copy the files to {ABANDONED_DIR}/{name}, and repeat the command"
        ))),
    }
}

/// Opens every log as the broker would. Fails if a newer version has written one, because this build may
/// then misjudge the others, too.
fn find(
    disk: &Arc<dyn Disk>,
    recovered: &Recovered,
    unloadable: &BTreeSet<ReplicaId>,
) -> Result<Vec<Damaged>, CommandError> {
    let mut damaged = Vec::new();
    for (&replica, state) in &recovered.replicas {
        let durable = recovered.durable_of(replica);
        let disk_of_log = disk.clone();
        let config = LogConfig::default();
        let opened = PartitionLog::recover(disk_of_log, replica, config, state.clone(), &durable);
        // A start also reads the batches of the metadata, and loads the coordinators and the schema registry.
        // If those can load, a truncation would only lose records.
        let is_read = keeps_metadata(replica) || unloadable.contains(&replica);
        let opened = opened.and_then(|(log, report)| {
            let mut next = log.first_index();
            let end = log.last_index().next();
            while is_read && next < end {
                let batches = log.batches(next..end, VERIFY_BYTES)?;
                next = batches.last().map_or(end, |(index, ..)| index.next());
            }
            Ok((log, report))
        });
        let alone = Membership::alone(replica);
        let is_alone = state.memberships.last().is_some_and(|(_, members)| *members == alone);
        let (error, remedy) = match opened {
            Ok((log, report)) if report.lost_producers => {
                (RecoverError::ProducersLost, Remedy::ForgetProducers(Box::new(log)))
            }
            Ok(_) => continue,
            Err(RecoverError::Newer(newer)) => {
                let dir = replica_dir(replica);
                return Err(CommandError::Failed(format!(
                    "cannot check the log {}: {newer}; use that version",
                    dir.display()
                )));
            }
            Err(error) if !is_alone => (error, Remedy::Replicated),
            // With older metadata, new topics would take over the logs of others.
            Err(error) if keeps_metadata(replica) => (error, Remedy::None),
            // Opening a log verifies few batches, so an earlier one may be damaged, too.
            Err(error @ RecoverError::Damaged { .. }) => {
                let log = DamagedLog {
                    disk: disk.clone(),
                    replica,
                    config,
                    state: state.clone(),
                    durable,
                };
                match log.intact_part() {
                    // The next start would apply the change, and so could not skip the discarded offsets.
                    Ok(Some(intact)) if intact.has_unapplied_change => (error, Remedy::Replicated),
                    Ok(Some(intact)) => (error, Remedy::Truncate(intact)),
                    Ok(None) | Err(_) => (error, Remedy::None),
                }
            }
            Err(error) => (error, Remedy::None),
        };
        // Only the metadata has the name of the topic.
        let (topic, index) = state.partition.unwrap_or_default();
        let name = vltava_node::log_dir::abandoned::dir_name(replica, &topic.to_string(), index);
        damaged.push(Damaged { replica, name, error: error.to_string(), remedy });
    }
    Ok(damaged)
}
