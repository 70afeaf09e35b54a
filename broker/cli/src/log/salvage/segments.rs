//! The segments in the directory of a replica, and their intact batches.
//!
//! An abandoned replica has no row in the write-ahead files, so its log is derived from the headers of the
//! segments alone.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use vltava_metadata::image::keeps_metadata;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{BatchHeader, verify_crc};
use vltava_storage::segment_header::{HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader};

use crate::CommandError;

/// A segment file.
pub(super) struct Segment {
    path: PathBuf,
    pub(super) header: SegmentHeader,
    /// The lowest offset at which a newer segment begins. A truncation has replaced the batches after it.
    limit: Option<Offset>,
}

/// The segments in a directory, in the order in which they are read. The compacted ones come first, and of
/// those the newest list, which may be incomplete.
pub(super) fn find(directory: &Path) -> Result<Vec<Segment>, CommandError> {
    let mut segments = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(io_error(directory))? {
        let path = entry.map_err(io_error(directory))?.path();
        if path.extension().is_some_and(|it| it == "log" || it == "compacted")
            && let Some(header) = header_of(&path)?
        {
            segments.push(Segment { path, header, limit: None });
        }
    }
    let failed =
        |problem: &str| CommandError::Failed(format!("{}: {problem}", directory.display()));
    let replica = segments.first().ok_or_else(|| failed("it has no segments"))?.header.id.replica;
    if segments.iter().any(|it| it.header.id.replica != replica) {
        return Err(failed("it has the segments of several replicas"));
    }
    if keeps_metadata(replica) {
        return Err(failed(
            "it has the cluster's metadata, whose secrets do not belong in a topic",
        ));
    }
    segments.sort_unstable_by_key(|it| {
        (!it.is_compacted(), Reverse(it.header.generation), it.header.id.segment)
    });
    let compacted = segments.partition_point(Segment::is_compacted);
    let log = &mut segments[compacted..];
    if log.chunk_by(|a, b| a.header.generation == b.header.generation).count() > 1 {
        return Err(failed(
            "it has the .log files of several generations, because the replica was being replaced. `vltava \
             log dump` shows the generation of each file: copy those of one to another directory",
        ));
    }
    let mut limit: Option<Offset> = None;
    for segment in log.iter_mut().rev() {
        segment.limit = limit;
        limit = limit.into_iter().chain([segment.header.base_offset]).min();
    }
    Ok(segments)
}

/// `None` for a file that was created in advance, and never written.
#[allow(clippy::disallowed_methods, reason = "no broker uses this file")]
fn header_of(path: &Path) -> Result<Option<SegmentHeader>, CommandError> {
    let mut start = Vec::new();
    let read =
        File::open(path).and_then(|it| it.take(SEGMENT_HEADER_BYTES).read_to_end(&mut start));
    read.map_err(io_error(path))?;
    let advice = match SegmentHeader::decode(&start) {
        Ok(header) => return Ok(Some(header)),
        Err(HeaderError::Newer(newer)) => newer.to_string(),
        Err(_) if std::fs::read(path).map_err(io_error(path))?.iter().all(|byte| *byte == 0) => {
            return Ok(None);
        }
        Err(_) => "its header is damaged, so only `vltava log dump --records` can read it. Copy the other \
                   files to another directory, and repeat the command there"
            .to_owned(),
    };
    Err(CommandError::Failed(format!("{}: {advice}", path.display())))
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> CommandError {
    move |error| CommandError::Io { what: path.display().to_string(), error }
}

impl Segment {
    pub(super) fn is_compacted(&self) -> bool {
        self.header.id.segment.is_compacted()
    }

    /// Whether a truncation has removed the part of this segment that ends at `end`.
    pub(super) fn is_replaced(&self, end: Offset) -> bool {
        self.limit.is_some_and(|limit| end > limit)
    }

    /// Reads the whole file.
    pub(super) fn batches(&self) -> Result<Batches, CommandError> {
        let content = Bytes::from(std::fs::read(&self.path).map_err(io_error(&self.path))?);
        let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let position = SEGMENT_HEADER_BYTES as usize;
        let offset = self.header.base_offset;
        Ok(Batches { content, written, position, offset })
    }
}

/// The intact batches of a segment, with ascending offsets. It skips damage, which leaves a gap in them.
pub(super) struct Batches {
    content: Bytes,
    /// There are only zeros from this position on.
    written: usize,
    /// The position and the offset after the last intact batch.
    position: usize,
    offset: Offset,
}

impl Batches {
    /// After the last batch: whether anything but zeros follows it.
    pub(super) fn is_torn(&self) -> bool {
        self.position < self.written
    }

    fn header_at(&self, position: usize) -> Option<BatchHeader> {
        BatchHeader::parse(self.content.get(position..)?).ok()
    }

    fn is_intact(&self, position: usize, batch: &BatchHeader) -> bool {
        self.content.get(position..position + batch.size()).is_some_and(verify_crc)
    }

    /// The first batch after the damage at the current position.
    fn find_after_damage(&self) -> Option<(usize, BatchHeader)> {
        // The values of records may contain batches, so they are not searched if the header is plausible.
        let damaged = self.header_at(self.position);
        let damaged =
            damaged.filter(|it| it.base_offset == self.offset || self.is_intact(self.position, it));
        let from = self.position + damaged.map_or(1, |it| it.size());
        (from..self.written).find_map(|position| {
            let batch = self.header_at(position).filter(|it| it.base_offset >= self.offset)?;
            // No checksum covers the offset, so the next header must confirm it, if there is one.
            let end = position + batch.size();
            let is_confirmed = end >= self.written
                || self.header_at(end).is_some_and(|it| it.base_offset == batch.end_offset());
            (is_confirmed && self.is_intact(position, &batch)).then_some((position, batch))
        })
    }
}

impl Iterator for Batches {
    type Item = (BatchHeader, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        let (position, batch) = match self.header_at(self.position) {
            Some(batch)
                if batch.base_offset == self.offset && self.is_intact(self.position, &batch) =>
            {
                (self.position, batch)
            }
            _ => self.find_after_damage()?,
        };
        (self.position, self.offset) = (position + batch.size(), batch.end_offset());
        Some((batch, self.content.slice(position..self.position)))
    }
}
