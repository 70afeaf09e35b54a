//! Keeps the segments of a replica that may be the last copy of its records.
//!
//! ```text
//! sync the segments ─ link them into abandoned/NAME ─ sync the directories ─ the caller deletes the log
//! ```
//!
//! The links are hard links, so they need no space, and the replica stays complete until its deletion is in
//! the write-ahead files. After a crash at any point, the steps are repeated. The write-ahead files know
//! nothing of the new names, so no recovery creates or removes them, including that of an older version.
//!
//! A log may also stay in use: no segment is ever shortened, and only a repair writes a position again, with
//! its original bytes. So a truncation of the log removes nothing that was kept.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, is_untried};
use crate::ids::ReplicaId;
use crate::paths::{ABANDONED_DIR, replica_dir};
use crate::segment_header::SEGMENT_HEADER_BYTES;

type NamedFile = (String, Arc<dyn DiskFile>);

/// Why the segments of a replica were not kept. The replica is unchanged, and must not be deleted.
#[derive(Debug, thiserror::Error)]
pub enum KeepError {
    /// The disk is full, has no free descriptor, or does not support hard links.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A later sync cannot be trusted, so the disk must be taken offline.
    #[error("a sync failed: {0}")]
    Sync(#[source] io::Error),
}

impl KeepError {
    fn of_sync(error: io::Error) -> Self {
        if is_untried(&error) { Self::Io(error) } else { Self::Sync(error) }
    }
}

/// Durably links the segments of a replica into the directory `name` in [`ABANDONED_DIR`], and returns that
/// directory. Returns `None`, and creates nothing, if there is neither a batch nor a remote index. Blocks on
/// the disk.
pub fn keep(disk: &dyn Disk, replica: ReplicaId, name: &str) -> Result<Option<PathBuf>, KeepError> {
    let (from, to) = (replica_dir(replica), Path::new(ABANDONED_DIR).join(name));
    let (names, files): (Vec<_>, Vec<_>) = segments(disk, &from)?.into_iter().unzip();
    if names.is_empty() {
        return Ok(None);
    }
    // Until now, their newest batches may be durable only in the write-ahead files.
    disk.sync_many(&files, &[]).map_err(KeepError::of_sync)?;
    disk.create_dir(&to)?;
    for name in names {
        let source = from.join(&name);
        match disk.hard_link(&source, &to.join(&name)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            // The flusher has carried out an earlier deletion of the segment meanwhile.
            Err(_) if !disk.list(&from)?.contains(&name) => {}
            linked => linked?,
        }
    }
    let dirs: Vec<_> = to.ancestors().map(Path::to_path_buf).collect();
    disk.sync_many(&[], &dirs).map_err(KeepError::of_sync)?;
    Ok(Some(to))
}

/// The size of the segments in a directory.
pub fn size_bytes(disk: &dyn Disk, dir: &Path) -> io::Result<u64> {
    segments(disk, dir)?.iter().map(|(_, file)| file.len()).sum()
}

/// The segments in a directory that have more than a header, and the remote index, with their names.
fn segments(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<NamedFile>> {
    let mut segments = Vec::new();
    for name in disk.list(dir)? {
        let path = dir.join(&name);
        if path.extension().is_none_or(|it| it != "log" && it != "compacted" && it != "remote") {
            continue;
        }
        let file = match disk.open(&path, 0) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened?,
        };
        if file.len()? > SEGMENT_HEADER_BYTES {
            segments.push((name, file));
        }
    }
    Ok(segments)
}
