//! The files next to a log. They are written in the round that makes them durable, never under a log's lock.
//!
//! **Invariant:** a log works without them. If one cannot be written, the next start has to scan instead.
//! Such a failure does not fail a round, but a failed sync does, as always.

use std::io;
use std::iter::once;
use std::path::Path;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, ignore_missing, write_again};
use crate::flush::{ProducerSnapshot, SideFileChange};
use crate::ids::{LogIndex, ReplicaId};
use crate::paths::{index_file_name, parse_producers_file_name, producers_file_name, replica_dir};
use crate::producers::ProducerTable;
use crate::segment::Segment;
use crate::side_file::{self, Magic};
use crate::wal::Failure;

/// How many durable producer snapshots are kept at or before the saved commit. Nothing below that commit is
/// truncated or lost.
const SAFE_SNAPSHOTS_MAX: usize = 2;

/// Handles a request of a log. Returns the file that must be synced, with its directory.
pub(crate) fn apply(
    disk: &dyn Disk,
    side_file: &SideFileChange,
) -> io::Result<Option<Arc<dyn DiskFile>>> {
    match side_file {
        SideFileChange::Index(segment) => write_index(disk, segment).map(Some),
        SideFileChange::Producers(snapshot) => write_producers(disk, snapshot).map(Some),
        SideFileChange::NoProducersFrom(replica, from) => {
            remove_producers(disk, *replica, |index| index >= *from).map(|()| None)
        }
    }
}

fn write_index(disk: &dyn Disk, segment: &Arc<Segment>) -> io::Result<Arc<dyn DiskFile>> {
    let path = segment.path().with_file_name(index_file_name(segment.header.id.segment));
    let (end, bytes) = {
        let index = segment.index.read();
        (index.end(), index.encode(&segment.header))
    };
    let file = side_file::write(disk, &path, &bytes)?;
    let mut index = segment.index.write();
    // The file includes a tail that was truncated meanwhile; recovery knows where the log ends.
    if index.end() == end {
        index.shrink(&*file)?;
    }
    Ok(file)
}

/// An existing snapshot differs only by expired producers, and is kept. If it were rewritten on a full disk
/// after its segments were deleted, the information about their producers would be lost.
fn write_producers(disk: &dyn Disk, snapshot: &ProducerSnapshot) -> io::Result<Arc<dyn DiskFile>> {
    let table = &snapshot.table;
    let path = replica_dir(snapshot.replica).join(producers_file_name(table.index));
    if let Some(known) = side_file::read(disk, &path, Magic::Producers)?
        && ProducerTable::as_of(&known) == Some((table.index, table.epoch))
    {
        return disk.open(&path, 0);
    }
    side_file::write(disk, &path, &table.encode())
}

/// Removes the snapshots that are no longer needed, now that this one is durable. Snapshots of an earlier
/// process may not be durable, so they are written again before others are removed.
pub(crate) fn remove_needless(disk: &dyn Disk, newest: &ProducerSnapshot) -> Result<(), Failure> {
    let is_safe = |index: &LogIndex| *index <= newest.saved && !newest.fresh.contains(index);
    let dir = replica_dir(newest.replica);
    let mut safe = producer_snapshots(disk, &dir).map_err(Failure::Write)?;
    safe.retain(is_safe);
    let mut kept: Vec<LogIndex> = Vec::new();
    for &index in safe.iter().rev() {
        // This one survives if everything that is only in memory is lost, which later ones may not.
        let is_last_resort =
            index <= newest.synced && kept.iter().all(|later| *later > newest.synced);
        if kept.len() < SAFE_SNAPSHOTS_MAX || is_last_resort {
            let path = dir.join(producers_file_name(index));
            let whole = side_file::read(disk, &path, Magic::Producers);
            // A snapshot that was truncated by a full disk does not replace another one.
            kept.extend(whole.map_err(Failure::Write)?.map(|_| index));
        }
    }
    safe.retain(|index| !kept.contains(index));
    if safe.is_empty() {
        return Ok(());
    }
    for index in kept.into_iter().filter(|index| *index <= newest.inherited) {
        let file = disk.open(&dir.join(producers_file_name(index)), 0).map_err(Failure::Write)?;
        write_again(&*file, 0, once(0..u64::MAX)).map_err(Failure::Write)?;
        file.sync().map_err(Failure::sync)?;
    }
    remove_producers(disk, newest.replica, |index| safe.contains(&index)).map_err(Failure::Write)
}

fn remove_producers(
    disk: &dyn Disk,
    replica: ReplicaId,
    is_gone: impl Fn(LogIndex) -> bool,
) -> io::Result<()> {
    let dir = replica_dir(replica);
    for index in producer_snapshots(disk, &dir)?.into_iter().filter(|index| is_gone(*index)) {
        ignore_missing(disk.remove(&dir.join(producers_file_name(index))))?;
    }
    Ok(())
}

/// The producer snapshots of a directory, oldest first.
pub(crate) fn producer_snapshots(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<LogIndex>> {
    let mut indexes: Vec<LogIndex> =
        disk.list(dir)?.iter().filter_map(|name| parse_producers_file_name(name)).collect();
    indexes.sort_unstable();
    Ok(indexes)
}
