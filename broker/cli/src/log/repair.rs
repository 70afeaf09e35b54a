//! `vltava log repair`: truncates damaged logs.
//!
//! A replica with a damaged log is out of service. Its log is intact up to the damage: truncating it there
//! discards the rest, and puts it back into service. Its segments are kept as an abandoned replica. A log
//! that has lost its producer state, as have all other replicas, continues without it. The broker must be
//! stopped.
//!
//! **Invariant:** a log with other replicas is never truncated. This command cannot know whether they have
//! the discarded records, so it could neither keep their offsets from being used again, nor skip them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use vltava_findings::text::plural;
use vltava_metadata::image::keeps_metadata;
use vltava_metadata::recovery::plan_id;
use vltava_node::log_dir::version_file::VersionFile;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{split_batches, verify_crc};
use vltava_storage::abandoned;
use vltava_storage::disk::Disk;
use vltava_storage::disk::mapped::{DirLock, MappedDisk};
use vltava_storage::ids::{FileId, Place, ReplicaId, SegmentId};
use vltava_storage::log::{LogConfig, PartitionLog};
use vltava_storage::paths::{ABANDONED_DIR, parse_segment_file_name, replica_dir, segment_path};
use vltava_storage::recovery::RecoverError;
use vltava_storage::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use vltava_storage::state::Membership;
use vltava_storage::wal::{self, Recovered, WalConfig};

use crate::accept_loss::{self, AcceptLoss};
use crate::{CommandError, output};

const REPLICATED: &str = "a log with other replicas is not truncated, because its offsets could be used \
                          again. Start all nodes with their data: the other replicas repair it. If its \
                          partition remains without a leader, run `vltava cluster recover`";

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
    /// Truncate it here. Also the offset after the last record that is kept.
    Truncate(Place, Offset),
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
    let damaged = find(&disk, &recovered)?;
    drop(recovered);
    if damaged.is_empty() {
        return output::line("no damaged logs found; `vltava log dump` checks every record");
    }
    let row = |log: &Damaged| {
        let (kept, lost) = match log.remedy {
            Remedy::Truncate(_, end) => (format!("before {end}"), format!("from {end} on")),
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
    if !args.loss.accepts(&id)? && !args.execute {
        let command = accept_loss::command(&id);
        return output::line(&format!("nothing was changed; to execute this plan, run: {command}"));
    }
    let (mut cuts, mut without_producers) = (BTreeMap::new(), 0);
    for log in damaged {
        match log.remedy {
            Remedy::Truncate(place, _) => {
                keep_segments(&*disk, log.replica, &log.name)?;
                cuts.insert(log.replica, place);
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
        return Err(CommandError::failed(
            "some logs cannot be repaired: keep a copy of the data directory, from which `vltava log dump \
             --records` prints the intact records. Then delete their topics, or restore a backup",
        ));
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
fn find(disk: &Arc<dyn Disk>, recovered: &Recovered) -> Result<Vec<Damaged>, CommandError> {
    let mut damaged = Vec::new();
    for (&replica, state) in &recovered.replicas {
        let durable = recovered.durable_of(replica);
        let (disk_of_log, config) = (disk.clone(), LogConfig::default());
        let opened = PartitionLog::recover(disk_of_log, replica, config, state.clone(), &durable);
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
            Err(error) => {
                let truncation = match &error {
                    RecoverError::Damaged { segment, position, .. } => {
                        truncation(&**disk, replica, *segment, *position)
                    }
                    _ => None,
                };
                (
                    error,
                    truncation.map_or(Remedy::None, |(place, end)| Remedy::Truncate(place, end)),
                )
            }
        };
        // Only the metadata has the name of the topic.
        let (topic, index) = state.partition.unwrap_or_default();
        let name = vltava_node::log_dir::abandoned::dir_name(replica, &topic.to_string(), index);
        damaged.push(Damaged { replica, name, error: error.to_string(), remedy });
    }
    Ok(damaged)
}

/// Where to truncate a log with damage at this position.
fn truncation(
    disk: &dyn Disk,
    replica: ReplicaId,
    segment: SegmentId,
    position: u64,
) -> Option<(Place, Offset)> {
    if position >= SEGMENT_HEADER_BYTES {
        let end = end_before(disk, FileId { replica, segment }, position)?;
        return Some((Place { segment, position }, end));
    }
    // The whole segment is damaged. The one before it becomes the last, and recovery finds its end.
    let names = disk.list(&replica_dir(replica)).ok()?;
    let segments = names.iter().filter_map(|name| parse_segment_file_name(name));
    let before = segments.filter(|id| *id < segment).max()?;
    let end = end_before(disk, FileId { replica, segment: before }, u64::MAX)?;
    Some((Place { segment: before, position: SEGMENT_HEADER_BYTES }, end))
}

/// The offset after the last valid batch of a segment before `limit`.
fn end_before(disk: &dyn Disk, id: FileId, limit: u64) -> Option<Offset> {
    let file = disk.open(&segment_path(id), 0).ok()?;
    let mut content = vec![0; usize::try_from(file.len().ok()?.min(limit)).ok()?];
    file.read_at(0, &mut content).ok()?;
    let header = SegmentHeader::decode(&content).ok()?;
    let batches = bytes::Bytes::from(content).slice(SEGMENT_HEADER_BYTES as usize..);
    let valid = split_batches(&batches).map_while(Result::ok);
    let valid = valid.take_while(|(_, bytes)| verify_crc(bytes));
    Some(valid.last().map_or(header.base_offset, |(batch, _)| batch.end_offset()))
}
