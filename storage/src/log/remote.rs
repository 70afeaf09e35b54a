//! The remote index of a log: applies its entries, saves it, and recovers it.
//!
//! The file of the index is a sequence of side files, each with some changes. The row names the file and its
//! valid length, and the flusher syncs the file before it writes that row. So a torn append is ignored, and
//! any error within that length is damage.
//!
//! **Invariant:** the file and the applied entries in the local segments together give the index. So applying
//! an entry needs no write and cannot fail, but no segment is deleted before the index is saved.

use std::io::{self, IoSlice};
use std::iter::once;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vltava_protocol::format::Newer;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::control::{InternalBatch, InternalKind};

use super::{PartitionLog, best_effort};
use crate::bugs::{Bug, planted};
use crate::disk::{Disk, DiskFile, write_again};
use crate::error::{ReadError, damaged};
use crate::flush::FlushItem;
use crate::ids::{FileId, Generation, SegmentId};
use crate::paths::remote_file_name;
use crate::remote_index::{RemoteIndex, RemoteSegment};
use crate::side_file::{self, Magic};
use crate::state::{RemoteFile, ReplicaState};

/// The index is saved after this many changes at the latest, because a start reads each unsaved entry.
const UNSAVED_MAX: usize = 64;
/// The file is replaced when it exceeds twice the size of the index by this much.
const SLACK_BYTES: u64 = 1024;

/// A file that is not synced yet, and its description for the row.
type WrittenFile = (Arc<dyn DiskFile>, RemoteFile);

/// The remote index, and how it relates to the local files.
#[derive(Debug, Default)]
pub(super) struct RemotePart {
    pub(super) index: RemoteIndex,
    /// Local retention no longer keeps the records before this offset. They are all uploaded.
    pub(super) released: Offset,
    /// Whether an object with local records may be missing or corrupt.
    pub(super) has_bad_object: bool,
    /// Whether the file lacks any change.
    is_changed: bool,
    /// The segments of those changes.
    unsaved: Vec<RemoteSegment>,
    /// Set by a verification, which does not hold the log's lock.
    pub(super) is_file_damaged: Arc<AtomicBool>,
}

impl RemotePart {
    /// `index` must be saved.
    pub(super) fn new(index: RemoteIndex) -> Self {
        Self { index, ..Self::default() }
    }
}

impl PartitionLog {
    /// Applies a committed entry that changes the index.
    pub(super) fn apply_remote(&mut self, kind: InternalKind, body: &[u8]) {
        let log_start = self.state.log_start.offset;
        let epochs = self.epochs_by_offset();
        let has_effect = if kind == InternalKind::RemoteClosed {
            InternalBatch::parse_log_start(body).is_some_and(|end| self.remote.index.close(end))
        } else if let Some(segment) = RemoteSegment::decode(body)
            && segment.end_offset <= self.high_watermark()
            && self.remote.index.apply(segment, log_start, &epochs)
        {
            self.remote.unsaved.push(segment);
            true
        } else {
            false
        };
        if has_effect {
            self.remote.is_changed = true;
            self.view.update(|view| view.remote = self.remote.index.clone());
        }
    }

    /// Applies the entries again that the file may lack, and that raft will not return after a start.
    pub(crate) fn replay_remote(&mut self) -> Result<(), ReadError> {
        let mut entries = Vec::new();
        for segment in self.segments.iter() {
            let sparse = segment.index.read();
            // The entry of an upload follows its records.
            let has_unsaved = sparse.end().offset > self.remote.index.uploaded_end();
            let needed = sparse.internal_between(0, u64::MAX).iter().filter(|entry| {
                matches!(entry.kind, InternalKind::RemoteLost | InternalKind::RemoteClosed)
                    || (entry.kind == InternalKind::Uploaded && has_unsaved)
            });
            entries.extend(
                needed.filter(|it| it.index <= self.committed).map(|it| (it.index, it.kind)),
            );
        }
        for (index, kind) in entries {
            let body = self.internal_body(index)?;
            self.apply_remote(kind, &body);
        }
        Ok(())
    }

    /// Saves the index if it has many unsaved changes, or if its file is damaged.
    pub(super) fn save_remote_if_due(&mut self) {
        let is_damaged = self.remote.is_file_damaged.load(Ordering::Relaxed);
        if is_damaged || self.remote.unsaved.len() >= UNSAVED_MAX {
            best_effort(self.save_remote(), "save the remote index", &self.dir);
        }
    }

    /// Saves the index, so that it is durable before any later flush item takes effect.
    pub(super) fn save_remote(&mut self) -> io::Result<()> {
        let is_damaged = self.remote.is_file_damaged.load(Ordering::Relaxed);
        if !self.remote.is_changed && !is_damaged {
            return Ok(());
        }
        let index = &self.remote.index;
        let rewrite = || write_remote(&*self.disk, &self.dir, self.ids.next_generation(), index);
        let (file, saved) = match self.state.remote.filter(|_| !is_damaged) {
            None => rewrite()?,
            // A full disk may still have room for the changes, and then segments can be deleted.
            Some(old) if old.bytes > 2 * index.encoded_bytes() + SLACK_BYTES => {
                rewrite().or_else(|_| self.append_remote(old))?
            }
            Some(old) => self.append_remote(old).or_else(|_| rewrite())?,
        };
        if !planted(Bug::RemoteIndexNotSynced) {
            self.flush_items.push(FlushItem::Sync { file, dir: self.dir.clone() });
        }
        self.remote.unsaved.clear();
        self.remote.is_changed = false;
        self.remote.is_file_damaged.fetch_and(!is_damaged, Ordering::Relaxed);
        let old = self.state.remote.replace(saved);
        self.save_state();
        self.delete_remote_file(old.filter(|old| old.number != saved.number));
        Ok(())
    }

    fn append_remote(&self, old: RemoteFile) -> io::Result<WrittenFile> {
        let changes = self.remote.index.encode_changes(&self.remote.unsaved);
        let changes = side_file::encode(Magic::RemoteIndex, &changes);
        let bytes = old.bytes + changes.len() as u64;
        let file = self.disk.open(&self.dir.join(remote_file_name(old.number)), bytes)?;
        let length = file.len()?;
        if length < old.bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.write_at(old.bytes, &[IoSlice::new(&changes)])?;
        if length > old.bytes {
            // The process that wrote there may have ended because its sync failed.
            write_again(&*file, 0, once(old.bytes..bytes))?;
        }
        Ok((file, RemoteFile { bytes, ..old }))
    }

    /// Deletes a file after the row that no longer names it.
    pub(super) fn delete_remote_file(&mut self, file: Option<RemoteFile>) {
        let Some(RemoteFile { number, .. }) = file else { return };
        let id = FileId { replica: self.replica, segment: file_id(number) };
        let path = self.dir.join(remote_file_name(number));
        self.flush_items.push(FlushItem::Delete { id, path });
    }
}

/// An id that neither a segment nor a list of compacted segments has.
fn file_id(number: Generation) -> SegmentId {
    SegmentId(SegmentId::REMOTE_INDEX.0 - u64::from(number.0))
}

/// Writes a whole index to a new file.
pub(crate) fn write_remote(
    disk: &dyn Disk,
    dir: &Path,
    number: Generation,
    index: &RemoteIndex,
) -> io::Result<WrittenFile> {
    let content = side_file::encode(Magic::RemoteIndex, &index.encode());
    let file = side_file::write(disk, &dir.join(remote_file_name(number)), &content)?;
    Ok((file, RemoteFile { number, bytes: content.len() as u64 }))
}

/// The saved index of a row. It reaches the first local segment, but may lack later changes.
pub(crate) fn open_remote(
    disk: &dyn Disk,
    dir: &Path,
    state: &ReplicaState,
) -> Result<RemoteIndex, ReadError> {
    let Some(saved) = state.remote else { return Ok(RemoteIndex::default()) };
    let mut index = read_remote(disk, &dir.join(remote_file_name(saved.number)), saved)?;
    index.trim(state.log_start.offset);
    Ok(index)
}

/// Reads and verifies the file of an index. The error may contain a [`Newer`].
pub(super) fn read_remote(
    disk: &dyn Disk,
    path: &Path,
    saved: RemoteFile,
) -> Result<RemoteIndex, ReadError> {
    let damage = |position: usize| {
        let reason = format!(
            "{} is invalid or missing; the objects in the store are not affected",
            path.display()
        );
        damaged(SegmentId::REMOTE_INDEX, position as u64, &reason)
    };
    let newer = |newer: Newer| ReadError::Io(newer.at(path.display()).into());
    let content = match disk.open(path, 0) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(damage(0)),
        file => side_file::content(&*file?)?,
    };
    let valid = content.slice(..content.len().min(saved.bytes as usize));
    let (index, end) = RemoteIndex::decode_file(&valid).map_err(newer)?;
    if (end as u64) < saved.bytes { Err(damage(end)) } else { Ok(index) }
}

#[cfg(test)]
mod tests;
