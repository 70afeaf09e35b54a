//! The open file of a segment.

use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::ids::FileId;

/// An open segment file, with what the flusher needs.
#[derive(Clone, Debug)]
pub struct SegmentFile {
    /// The segment's id.
    pub id: FileId,
    /// Its path on the disk; the parent is the replica's directory.
    pub path: PathBuf,
    /// The open file.
    pub file: Arc<dyn DiskFile>,
}
