//! Writes the batches of a compacted part.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::TimestampType;
use vltava_protocol::record::batch::{Attributes, BatchHeader};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::plain::{empty, plain, span};
use vltava_protocol::record::record::Record;

use super::Compaction;
use super::set::{CompactedSet, LoadedSet};
use crate::bugs::{Bug, planted};
use crate::ids::{FileId, LogIndex, OFFSETS_SKIPPED, SegmentId};
use crate::index::{SEGMENT_BYTES_MAX, SegmentIndex};
use crate::paths::{index_file_name, list_file_name, segment_path};
use crate::segment::{ManifestSegment, Segment};
use crate::segment_file::SegmentFile;
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::side_file;

/// Small neighbours are merged up to this size.
const MERGED_BYTES_MAX: usize = 64 << 10;
/// Batches of which all records remain are copied if they have at least this size.
const WHOLE_BYTES_MIN: usize = 16 << 10;
/// How much is written at a time.
const WRITE_BYTES: usize = 1 << 20;

/// The batch that is being collected. It ends where the next one begins, or its leader epoch ends.
enum Open {
    /// Records of several batches, which are in the builder.
    Merged(BatchFields),
    /// A batch of the log.
    Whole(BatchHeader, Bytes),
}

struct OpenFile {
    file: Arc<SegmentFile>,
    header: SegmentHeader,
    index: SegmentIndex,
    /// What is not written yet.
    buffer: Vec<u8>,
}

pub(super) struct Rewriter<'a> {
    run: &'a Compaction,
    set: CompactedSet,
    segments: Vec<Arc<Segment>>,
    file: Option<OpenFile>,
    files: usize,
    open: Option<Open>,
    codec: Codec,
    builder: BatchBuilder,
    /// The end of the last batch before the open one.
    at: Offset,
    epoch: LeaderEpoch,
    written_bytes: u64,
    /// Whether it only counts the bytes that it would write.
    is_counting: bool,
}

impl<'a> Rewriter<'a> {
    /// A writer for the offsets from the log start to `end`.
    pub(super) fn new(run: &'a Compaction, end: Offset) -> Self {
        let at = run.view.log_start_offset.min(end);
        let mut epochs = run.epochs.clone();
        epochs.retain(|(_, first_offset)| *first_offset < end);
        let epoch = epochs.first().map_or(LeaderEpoch(0), |(epoch, _)| *epoch);
        Self {
            run,
            set: CompactedSet { end, epochs, ..CompactedSet::default() },
            segments: Vec::new(),
            file: None,
            files: 0,
            open: None,
            codec: Codec::None,
            builder: BatchBuilder::new(Codec::None, None),
            at,
            epoch,
            written_bytes: 0,
            is_counting: false,
        }
    }

    /// A writer that touches no file. It ends with [`Rewriter::count`].
    pub(super) fn counting(run: &'a Compaction, end: Offset) -> Self {
        Self { is_counting: true, ..Self::new(run, end) }
    }

    /// The size of all batches.
    pub(super) fn count(mut self) -> io::Result<u64> {
        self.close(self.set.end)?;
        Ok(self.written_bytes)
    }

    /// Adds the marker with which the log ends, as it is.
    pub(super) fn add_marker(&mut self, header: &BatchHeader, batch: &Bytes) -> io::Result<()> {
        self.close(header.base_offset)?;
        self.write(batch)
    }

    /// Whether a batch is copied if all its records remain.
    pub(super) fn takes_whole(&self, header: &BatchHeader) -> bool {
        header.size() >= WHOLE_BYTES_MIN && header.base_offset >= self.at
    }

    /// Adds a batch with all its records. `tombstones` are the offsets of those without a value.
    pub(super) fn add_whole(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        tombstones: &[Offset],
    ) -> io::Result<()> {
        self.close(header.base_offset)?;
        self.set.records += u64::from(header.record_count.unsigned_abs());
        for offset in tombstones {
            self.set.count_tombstone(*offset);
        }
        self.open = Some(Open::Whole(*header, batch.clone()));
        Ok(())
    }

    /// Adds one record of a batch.
    pub(super) fn add(
        &mut self,
        header: &BatchHeader,
        offset: Offset,
        record: &Record<'_>,
    ) -> io::Result<()> {
        let timestamp = header.timestamp_of(record.timestamp_delta);
        let codec = header.attributes.codec().unwrap_or_default();
        let timestamp_type = header.attributes.timestamp_type();
        if !self.fits(header, codec, offset, timestamp) {
            self.close(offset)?;
            if codec != self.codec {
                self.codec = codec;
                self.builder = BatchBuilder::new(codec, None);
            }
            self.open = Some(Open::Merged(BatchFields {
                base_offset: self.at,
                leader_epoch: header.leader_epoch,
                attributes: Attributes::default().with_timestamp_type(timestamp_type),
                ..BatchFields::default()
            }));
        }
        let Some(Open::Merged(fields)) = &self.open else { unreachable!("opened above") };
        let delta = i32::try_from(offset - fields.base_offset).expect("it fits");
        self.builder.append_record(delta, timestamp, record);
        self.set.records += 1;
        if record.value.is_none() {
            self.set.count_tombstone(offset);
        }
        Ok(())
    }

    /// Whether a record can be added to the open batch.
    fn fits(
        &self,
        header: &BatchHeader,
        codec: Codec,
        offset: Offset,
        timestamp: Timestamp,
    ) -> bool {
        let Some(Open::Merged(fields)) = &self.open else { return false };
        let timestamp_type = header.attributes.timestamp_type();
        fields.leader_epoch == header.leader_epoch
            && self.codec == codec
            && fields.attributes.timestamp_type() == timestamp_type
            // All records of a batch have the same append time.
            && (timestamp_type == TimestampType::CreateTime || self.builder.max_timestamp() == timestamp)
            // Skipped offsets end a batch. A span that is too long is shortened, but never below this.
            && offset - fields.base_offset < OFFSETS_SKIPPED
            && self.builder.bytes() < MERGED_BYTES_MAX
    }

    /// Ends the open batch at `until`. Empty batches fill the rest if its epoch ends earlier, or if it cannot
    /// span so many offsets.
    fn close(&mut self, until: Offset) -> io::Result<()> {
        match self.open.take() {
            None => {}
            Some(Open::Merged(fields)) => {
                let span = span(fields.base_offset, self.end_of(fields.leader_epoch).min(until));
                let built = self.builder.build_spanning(&fields, span);
                self.write(&built.map_err(io::Error::other)?)?;
            }
            Some(Open::Whole(header, batch)) => {
                self.write(&plain(&header, &batch, self.end_of(header.leader_epoch).min(until)))?;
            }
        }
        while self.at < until && !planted(Bug::EndCompactedAway) {
            let epoch = self.epoch_at(self.at);
            self.write(&empty(self.at, epoch, self.end_of(epoch).min(until)))?;
        }
        Ok(())
    }

    /// The leader epoch that has written an offset.
    fn epoch_at(&self, offset: Offset) -> LeaderEpoch {
        let begun = self.set.epochs.partition_point(|(_, first_offset)| *first_offset <= offset);
        self.set.epochs[..begun].last().map_or(self.epoch, |(epoch, _)| self.epoch.max(*epoch))
    }

    /// The first offset of the epochs after this one, or the end of the compacted part.
    fn end_of(&self, epoch: LeaderEpoch) -> Offset {
        let later = self.set.epochs.partition_point(|(known, _)| *known <= epoch);
        self.set.epochs.get(later).map_or(self.set.end, |(_, first_offset)| *first_offset)
    }

    fn write(&mut self, batch: &Bytes) -> io::Result<()> {
        let header = BatchHeader::parse(batch).map_err(io::Error::other)?;
        if !self.is_counting {
            self.append(&header, batch)?;
        }
        self.at = header.end_offset();
        self.epoch = header.leader_epoch;
        self.written_bytes += batch.len() as u64;
        Ok(())
    }

    /// Adds a batch to the open file, or to a new one.
    fn append(&mut self, header: &BatchHeader, batch: &Bytes) -> io::Result<()> {
        let limit = self.run.config.segment_bytes.min(SEGMENT_BYTES_MAX);
        let has_room = |file: &OpenFile| {
            file.index.end().position + batch.len() as u64 <= limit
                && header.base_offset - file.header.base_offset <= i64::from(i32::MAX)
        };
        if self.file.as_ref().is_some_and(|file| !has_room(file)) {
            self.finish_file()?;
        }
        if self.file.is_none() {
            self.file = Some(self.create(limit.max(SEGMENT_HEADER_BYTES + batch.len() as u64))?);
        }
        let file = self.file.as_mut().expect("created above");
        file.index.push(header, None);
        file.buffer.extend_from_slice(batch);
        if file.buffer.len() >= WRITE_BYTES {
            file.write()?;
        }
        Ok(())
    }

    fn create(&mut self, capacity: u64) -> io::Result<OpenFile> {
        let segment = SegmentId::compacted(self.run.list, self.files);
        let id = FileId { replica: self.run.replica, segment };
        let path = segment_path(id);
        let header = SegmentHeader {
            id,
            generation: self.run.list,
            base_index: LogIndex(segment.0),
            base_offset: self.at,
            epoch_before: self.epoch,
        };
        let file = self.run.disk.create(&path, capacity)?;
        self.files += 1;
        let index = SegmentIndex::new(&header, self.run.config.index_interval_bytes);
        let file = Arc::new(SegmentFile { id, path, file });
        Ok(OpenFile { file, header, index, buffer: header.encode().to_vec() })
    }

    /// Makes the open file durable, with its index.
    fn finish_file(&mut self) -> io::Result<()> {
        let Some(mut open) = self.file.take() else { return Ok(()) };
        open.write()?;
        open.file.file.sync()?;
        let OpenFile { file, header, mut index, .. } = open;
        let path = self.run.dir.join(index_file_name(header.id.segment));
        let side = side_file::write(&*self.run.disk, &path, &index.encode(&header))?;
        side.sync()?;
        index.shrink(&*side)?;
        let end_position = index.end().position;
        self.set.segments.push(ManifestSegment {
            base_index: header.base_index,
            base_offset: header.base_offset,
            epoch_before: header.epoch_before,
            end_position,
        });
        let disk = self.run.disk.clone();
        self.segments.push(Arc::new(Segment::new(disk, &file, header, end_position, index)));
        Ok(())
    }

    /// Completes the part, and makes its list durable. Returns it with the bytes that were written.
    pub(super) fn finish(&mut self) -> io::Result<(LoadedSet, u64)> {
        self.close(self.set.end)?;
        self.finish_file()?;
        let list = self.run.list;
        let path = self.run.dir.join(list_file_name(list));
        side_file::write(&*self.run.disk, &path, &self.set.encode())?.sync()?;
        self.run.disk.sync_dir(&self.run.dir)?;
        let set = self.set.clone();
        let segments = std::mem::take(&mut self.segments);
        Ok((LoadedSet { list, set, segments }, self.written_bytes))
    }

    /// Removes what was written. Otherwise, the next start does.
    pub(super) fn abandon(&mut self) {
        self.file = None;
        let run = self.run;
        for number in 0..self.files {
            let segment = SegmentId::compacted(run.list, number);
            run.disk.remove(&segment_path(FileId { replica: run.replica, segment })).ok();
            run.disk.remove(&run.dir.join(index_file_name(segment))).ok();
        }
        run.disk.remove(&run.dir.join(list_file_name(run.list))).ok();
    }
}

impl OpenFile {
    fn write(&mut self) -> io::Result<()> {
        let end = self.index.end().position;
        let position = end - self.buffer.len() as u64;
        self.file.file.write_at(position, &[IoSlice::new(&self.buffer)])?;
        self.file.file.start_write_back(position..end);
        self.buffer.clear();
        Ok(())
    }
}
