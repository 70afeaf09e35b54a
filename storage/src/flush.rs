//! The requests of a log to the disk's flusher, as plain values. A log never syncs by itself.
//!
//! The [`FlushItem`]s of a replica are pushed in the order of events, and a flush round takes the whole
//! queue. So when a [`FlushItem::Ticket`] completes, everything that its replica pushed before is durable.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use crate::disk::DiskFile;
use crate::ids::{FileId, LogIndex, ReplicaId};
use crate::node::NodeState;
use crate::paths::parse_replica_dir_name;
use crate::producers::TableSnapshot;
use crate::segment::Segment;
use crate::segment_file::SegmentFile;
use crate::segment_header::SegmentHeader;
use crate::spare_file::SpareFile;
use crate::state::ReplicaState;

/// A file next to a log. It is written in the same round that makes it durable.
#[derive(Clone, Debug)]
pub enum SideFileChange {
    /// The index of a segment that is complete.
    Index(Arc<Segment>),
    /// The log's producer state.
    Producers(ProducerSnapshot),
    /// Removes the producer snapshots from this index on, because they include batches that were truncated.
    NoProducersFrom(ReplicaId, LogIndex),
}

impl SideFileChange {
    /// The replica that it belongs to.
    pub fn replica(&self) -> ReplicaId {
        match self {
            Self::Index(segment) => segment.header.id.replica,
            Self::Producers(snapshot) => snapshot.replica,
            Self::NoProducersFrom(replica, _) => *replica,
        }
    }
}

/// The producers of a log, up to a certain batch.
#[derive(Clone, Debug)]
pub struct ProducerSnapshot {
    /// The replica that they belong to.
    pub replica: ReplicaId,
    /// The table to write.
    pub table: TableSnapshot,
    /// The commit index in the replica's row. Nothing at or below it is ever truncated.
    pub saved: LogIndex,
    /// The last batch that survives a failure of the operating system.
    pub synced: LogIndex,
    /// Snapshots up to here may be from an earlier process, which may have ended because their sync failed.
    pub inherited: LogIndex,
    /// Snapshots that may not be durable yet when this one is.
    pub fresh: Vec<LogIndex>,
}

/// Unsynced data of a page-cache log, on its way to the disk.
#[derive(Clone, Debug)]
pub enum Unwritten {
    /// The kernel may start to write this range.
    Part(Arc<SegmentFile>, Range<u64>),
    /// All ranges of this segment were reported: sync it.
    Whole(Arc<Segment>),
}

impl Unwritten {
    /// The size of the range that the kernel must write.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Part(_, range) => range.end - range.start,
            Self::Whole(_) => 0,
        }
    }

    /// Syncs a whole segment, outside of the flusher. Returns the item to push to the flusher. `None` if the
    /// segment cannot be opened, because it was deleted or there is no free descriptor; then the next start
    /// writes it again.
    pub fn sync(segment: &Segment) -> io::Result<Option<FlushItem>> {
        let position = segment.index.read().end().position;
        let file = match segment.file() {
            Ok(file) => file,
            Err(error) => {
                tracing::debug!(path = %segment.path().display(), %error, "cannot open a segment to sync it early");
                return Ok(None);
            }
        };
        file.file.sync()?;
        Ok(Some(FlushItem::Synced { id: segment.header.id, position }))
    }
}

/// A request to the flusher, usually to make something durable.
#[derive(Clone, Debug)]
pub enum FlushItem {
    /// A segment file was created, and this header was written to it.
    Create {
        /// The new file.
        file: Arc<SegmentFile>,
        /// The content of its header.
        header: SegmentHeader,
    },
    /// `bytes` were written at `position` of the file, and are in the page cache.
    Write {
        file: Arc<SegmentFile>,
        /// The start of the range.
        position: u64,
        /// The bytes, as a slice of the file's map, not a copy.
        bytes: Bytes,
    },
    /// Prepares the file for the next segment.
    Spare(SpareFile),
    /// The segment is no longer part of any log. The flusher records that, and removes the file.
    Delete {
        /// The segment.
        id: FileId,
        path: PathBuf,
    },
    /// The row of a replica has changed. The flusher maintains `durable` itself.
    State {
        /// The replica.
        replica: ReplicaId,
        /// The complete new row.
        state: ReplicaState,
    },
    /// A replica was deleted with its directory. Its row is dropped.
    Forget {
        /// The replica.
        replica: ReplicaId,
        /// Its directory, which is removed once the deletion of the row is durable.
        dir: PathBuf,
    },
    /// A file next to the log was written. Sync it and its directory.
    Sync {
        file: Arc<dyn DiskFile>,
        /// Its directory.
        dir: PathBuf,
    },
    /// Some batches of a segment may be only in memory. Sync it in place.
    SyncSegment(Arc<Segment>),
    /// Write or remove a file next to the log.
    SideFile(SideFileChange),
    /// A range of a page-cache log is in the page cache, and the kernel may start to write it. Tickets do not
    /// wait for this: the round only passes it on. Appends wait if too much of this accumulates.
    WriteBack {
        file: Arc<SegmentFile>,
        /// The range.
        range: Range<u64>,
    },
    /// A page-cache log has finished this segment. The round passes it on, and it is synced after the kernel
    /// has written it. Otherwise a restart would have to write all of it again.
    Left(Arc<Segment>),
    /// That sync is done: the segment is durable up to this position.
    Synced {
        /// The segment.
        id: FileId,
        position: u64,
    },
    /// The node's own row changed.
    Node(NodeState),
    /// Writes nothing. Completes when everything that the replica pushed before is durable.
    Ticket {
        /// The replica that waits.
        replica: ReplicaId,
        /// The number of the ticket, ascending per replica.
        ticket: u64,
    },
    /// Like a ticket, for logs without a replica. The flag is set when all earlier items are durable. If the
    /// round fails, the item is dropped instead.
    Barrier(Arc<AtomicBool>),
}

impl FlushItem {
    /// The replica that it belongs to; `None` for the node's own items.
    pub fn replica(&self) -> Option<ReplicaId> {
        match self {
            Self::Create { file, .. } | Self::Write { file, .. } | Self::WriteBack { file, .. } => {
                Some(file.id.replica)
            }
            Self::Delete { id, .. } | Self::Synced { id, .. } => Some(id.replica),
            Self::State { replica, .. }
            | Self::Forget { replica, .. }
            | Self::Ticket { replica, .. } => Some(*replica),
            Self::Spare(spare) => Some(spare.replica()),
            Self::SyncSegment(segment) | Self::Left(segment) => Some(segment.header.id.replica),
            Self::SideFile(change) => Some(change.replica()),
            Self::Sync { dir, .. } => parse_replica_dir_name(dir.file_name()?.to_str()?),
            Self::Node(_) | Self::Barrier(_) => None,
        }
    }

    /// Whether tickets must wait until this item is durable.
    pub fn is_awaited(&self) -> bool {
        !matches!(self, Self::WriteBack { .. } | Self::Left(_) | Self::Barrier(_))
    }
}
