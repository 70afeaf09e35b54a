//! Verifies the parts of an open log's files that only the next start would read.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::PartitionLog;
use super::remote::read_remote;
use crate::disk::Disk;
use crate::error::{ReadError, damaged};
use crate::ids::SegmentId;
use crate::paths::{list_file_name, remote_file_name};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::side_file::{self, Magic};
use crate::state::RemoteFile;

/// A file without which a log cannot be opened.
#[derive(Debug)]
pub struct RequiredFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Segment(SegmentId),
    /// The list of compacted segments, by the first of them.
    List(SegmentId),
    /// The remote index, and the flag that makes the log write it again.
    Remote(RemoteFile, Arc<AtomicBool>),
}

impl PartitionLog {
    /// The segments, the list of the compacted ones, and the remote index.
    pub fn required_files(&self) -> Vec<RequiredFile> {
        let file = |path, content| RequiredFile { disk: self.disk.clone(), path, content };
        let list = self.state.compacted.map(|list| {
            file(self.dir.join(list_file_name(list)), Content::List(SegmentId::compacted(list, 0)))
        });
        let remote = self.state.remote.map(|saved| {
            let content = Content::Remote(saved, self.remote.is_file_damaged.clone());
            file(self.dir.join(remote_file_name(saved.number)), content)
        });
        let segments = self.compacted.segments.iter().chain(self.segments.iter());
        segments
            .map(|it| file(it.path().clone(), Content::Segment(it.header.id.segment)))
            .chain(list)
            .chain(remote)
            .collect()
    }
}

impl RequiredFile {
    /// Opens the file by its name, because an open descriptor hides a deletion.
    fn verify(&self) -> Result<(), ReadError> {
        match self.content {
            Content::Segment(segment) => self.verify_segment(segment),
            Content::List(first) => side_file::read(&*self.disk, &self.path, Magic::CompactedList)?
                .map(drop)
                .ok_or_else(|| damaged(first, 0, &"the list of compacted segments is damaged")),
            Content::Remote(saved, _) => read_remote(&*self.disk, &self.path, saved).map(drop),
        }
    }

    fn verify_segment(&self, segment: SegmentId) -> Result<(), ReadError> {
        let damage = |reason: &str| damaged(segment, 0, &reason);
        let file = match self.disk.open(&self.path, 0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(damage("the segment is missing"));
            }
            file => file?,
        };
        // The list replaces the header of a compacted segment.
        if segment.is_compacted() {
            return Ok(());
        }
        let mut header = [0; SEGMENT_HEADER_BYTES as usize];
        let length = file.read_at(0, &mut header)?;
        SegmentHeader::decode(&header[..length]).map(drop).map_err(|it| damage(&it.to_string()))
    }
}

/// Verifies that the files of a log exist, and that their headers are intact. Blocks on the disk.
///
/// `current` returns the [files](PartitionLog::required_files) at the time of its call. So the log need not
/// be locked during the reads, and a file that it deletes meanwhile is not mistaken for damage.
pub fn verify_files(current: impl Fn() -> Vec<RequiredFile>) -> Result<(), ReadError> {
    for file in current() {
        if let Err(error) = file.verify()
            && current().iter().any(|it| it.path == file.path)
        {
            match file.content {
                Content::Remote(_, is_damaged) if error.is_damage() => {
                    tracing::error!(%error, "the remote index will be saved again from memory");
                    is_damaged.store(true, Ordering::Relaxed);
                }
                _ => return Err(error),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::log::model::{Harness, small};

    #[test]
    fn damaged_header_and_missing_segment_are_damage_while_the_log_has_the_file() {
        for is_missing in [false, true] {
            let log = Harness::new(1, small());
            verify_files(|| log.log.required_files()).unwrap();
            let path = log.log.required_files().remove(0).path;
            if is_missing {
                log.disk.remove(&path).unwrap();
            } else {
                assert!(log.disk.corrupt(&path, 20));
            }
            let result = verify_files(|| log.log.required_files());
            assert!(matches!(result, Err(ReadError::Damaged { .. })), "{result:?}");
            let only_at_first = Cell::new(log.log.required_files());
            verify_files(|| only_at_first.take()).unwrap();
        }
    }
}
