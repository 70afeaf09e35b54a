//! Builds the object of a remote segment in memory, so that a full disk cannot prevent an upload.
//!
//! An object has the format of a [compacted](crate::compaction) segment: a header, and plain batches that
//! span all offsets. The offsets of markers and of aborted records belong to the batch before them, or to an
//! empty batch. No batch spans the start of a leader epoch. A marker stays only if the object ends with it,
//! because it may be the last offset of the log.
//!
//! Batches are never decompressed. So if the segment begins inside a batch, the object has that whole batch.

use std::io;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::{BatchHeader, verify_crc};
use vltava_protocol::record::plain::{empty, plain};

use crate::bugs::{Bug, planted};
use crate::compaction::Aborted;
use crate::downloaded::{Verified, object_header};
use crate::error::{ReadError, damaged};
use crate::ids::OFFSETS_SKIPPED;
use crate::read_view::ReadView;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::segments::BatchCursor;
use crate::walk::Access;

/// The usual size of an object.
pub const REMOTE_SEGMENT_BYTES: u64 = 16 << 20;

/// An object that is ready for its upload.
#[derive(Debug)]
pub struct RemoteObject {
    pub base_offset: Offset,
    pub end_offset: Offset,
    /// It is [`Timestamp::NONE`] if the object has only empty batches.
    pub max_timestamp: Timestamp,
    /// The CRC-32 of the data.
    pub crc: u32,
    pub data: Bytes,
}

impl ReadView {
    /// About the size of the batches that can be uploaded. It is 0 only if there is none.
    pub fn waiting_bytes(&self) -> u64 {
        self.bytes_between(self.upload_start(), self.upload_limit())
    }

    /// The size of the local batches between two offsets, rounded up to the entries of the sparse index.
    pub fn bytes_between(&self, from: Offset, to: Offset) -> u64 {
        let segments = self.segments_from(from);
        let segments = segments.take_while(|(it, from)| it.header.base_offset.max(*from) < to);
        let sizes = segments.map(|(segment, from)| {
            let sparse = segment.index.read();
            let last = sparse.before_offset(Offset(to.0 - 1));
            let end = sparse.after_position(last.position).unwrap_or(sparse.end());
            if from >= end.offset { 0 } else { end.position - sparse.before_offset(from).position }
        });
        sizes.sum()
    }

    /// Builds the next object from at most `bytes_max` of the log, or from one larger batch. Verifies the
    /// checksum, the offset and the epoch of each batch. Returns `None` if no batch can be uploaded. Blocks
    /// on the disk.
    pub fn build_remote(&self, bytes_max: u64) -> Result<Option<RemoteObject>, ReadError> {
        let start = self.upload_start();
        let limit = self.upload_limit();
        if self.is_damaged {
            return Err(self.damage());
        }
        if start >= limit {
            return Ok(None);
        }
        let capacity = bytes_max.min(SEGMENT_HEADER_BYTES + self.waiting_bytes()) as usize;
        let mut builder =
            Builder { data: Vec::with_capacity(capacity), open: None, marker: None, end: start };
        let aborted = Aborted::of(self);
        let mut read_bytes = SEGMENT_HEADER_BYTES;
        let mut first = None;
        let mut has_records = false;
        'log: for (segment, from) in self.segments_from(start) {
            let begin = segment.index.read().before_offset(from);
            let mut cursor = BatchCursor::begin(segment, begin, Access::Pread)?;
            let is_needed = |it: &BatchHeader| it.end_offset() > from && !it.is_internal();
            while cursor.at().offset < limit
                && let Some(header) = cursor.here_if(is_needed)?
            {
                if is_needed(&header) {
                    read_bytes += header.size() as u64;
                    // An index has offsets relative to the first one, in 32 bits.
                    let relative = header.base_offset - *first.get_or_insert(header.base_offset);
                    if relative > 0 && (read_bytes > bytes_max || relative > i64::from(i32::MAX)) {
                        break 'log;
                    }
                    // As in a local segment, skipped offsets must not expire with the records before them.
                    if has_records && i64::from(header.last_offset_delta) == OFFSETS_SKIPPED - 1 {
                        break 'log;
                    }
                    has_records |= header.record_count > 0;
                    let batch = cursor.bytes(&header)?;
                    if batch.len() != header.size() || !verify_crc(&batch) {
                        let id = segment.header.id.segment;
                        let position = cursor.at().position;
                        return Err(damaged(id, position, &"a batch fails its checksum"));
                    }
                    builder.add(header, batch, aborted.has(&header));
                }
                cursor.pass(&header);
            }
            if cursor.at().offset >= limit {
                break;
            }
        }
        Ok(Some(builder.finish(start)?))
    }

    fn upload_limit(&self) -> Offset {
        if planted(Bug::UploadAboveStableOffset) {
            self.high_watermark
        } else {
            self.last_stable_offset
        }
    }
}

struct Builder {
    data: Vec<u8>,
    /// The batch that may still be extended.
    open: Option<(BatchHeader, Bytes)>,
    /// The offset after that batch.
    end: Offset,
    /// The marker at that offset, unless a later batch was added.
    marker: Option<(BatchHeader, Bytes)>,
}

impl Builder {
    fn add(&mut self, header: BatchHeader, batch: Bytes, is_aborted: bool) {
        if self.data.is_empty() {
            self.data.extend_from_slice(&object_header(header.base_offset).encode());
        }
        if let Some((marker, _)) = self.marker.take() {
            self.omit(&marker);
        }
        if header.attributes.is_control() {
            self.marker = Some((header, batch));
        } else if is_aborted || header.record_count == 0 {
            self.omit(&header);
        } else {
            self.close();
            self.open = Some((header, batch));
            self.end = header.end_offset();
        }
    }

    /// Adds only the offsets of a batch. Skipped offsets keep a batch of their own, as in the log.
    fn omit(&mut self, header: &BatchHeader) {
        let extends = self.open.as_ref().is_some_and(|(open, _)| {
            open.leader_epoch == header.leader_epoch
                && header.end_offset() - open.base_offset < OFFSETS_SKIPPED
        });
        if !extends {
            self.close();
            let batch = empty(header.base_offset, header.leader_epoch, header.end_offset());
            let mut open = BatchHeader::parse(&batch).expect("it was just built");
            // A mirror's batch may span one offset more than `empty` does.
            open.last_offset_delta = header.last_offset_delta;
            self.open = Some((open, batch));
        }
        self.end = header.end_offset();
    }

    fn close(&mut self) {
        if let Some((header, batch)) = self.open.take() {
            self.data.extend_from_slice(&plain(&header, &batch, self.end));
        }
    }

    fn finish(mut self, base_offset: Offset) -> io::Result<RemoteObject> {
        self.close();
        if let Some((header, batch)) = self.marker {
            self.data.extend_from_slice(&batch);
            self.end = header.end_offset();
        }
        let data = Bytes::from(self.data);
        let end_offset = self.end;
        // The object will be the only copy, so it must be one that a download accepts.
        let verified = Verified::new(data.clone(), base_offset..end_offset);
        let max_timestamp = verified.map_err(io::Error::other)?.index.max_timestamp();
        let crc = crc32fast::hash(&data);
        Ok(RemoteObject { base_offset, end_offset, max_timestamp, crc, data })
    }
}

#[cfg(test)]
mod tests;
