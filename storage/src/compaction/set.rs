//! The list of a compacted part's segments: a side file that the replica's row names.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::verify_crc;

use crate::disk::Disk;
use crate::error::{ReadError, damaged};
use crate::ids::{FileId, Generation, LogIndex, ReplicaId, SegmentId};
use crate::index::SegmentIndex;
use crate::paths::{index_file_name, list_file_name, replica_dir, segment_path};
use crate::segment::{ManifestSegment, Segment};
use crate::segment_file::SegmentFile;
use crate::segment_header::{HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::side_file::{self, Magic};
use crate::walk::{Access, WalkError, Walker, read_at};

/// Where a segment is. So far, always in the replica's directory.
const IN_DIRECTORY: u8 = 0;
/// The most epochs and segments in a list.
const ENTRIES_MAX: u32 = 1 << 24;

/// What the compacted part of a log contains.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CompactedSet {
    /// The offset after its last one.
    pub end: Offset,
    /// The leader epochs from the log start on, each with its first offset. Some may have no batch any more,
    /// but consumers still ask for their end (KIP-101).
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The segments, oldest first.
    pub segments: Vec<ManifestSegment>,
    pub records: u64,
    /// How many of the records have no value.
    pub tombstones: u64,
    /// The offset of the first of them.
    pub first_tombstone: Option<Offset>,
}

/// A compacted part that can be read.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadedSet {
    pub(crate) list: Generation,
    pub(crate) set: CompactedSet,
    pub(crate) segments: Vec<Arc<Segment>>,
}

impl CompactedSet {
    pub(super) fn count_tombstone(&mut self, offset: Offset) {
        self.tombstones += 1;
        self.first_tombstone.get_or_insert(offset);
    }

    /// The offset of the first tombstone, or the end if there is none.
    pub(crate) fn tombstones_from(&self) -> Offset {
        self.first_tombstone.unwrap_or(self.end)
    }

    /// The size of all segments.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end_position).sum()
    }

    /// The content of the list file.
    pub(crate) fn encode(&self) -> Bytes {
        let mut body = Vec::new();
        self.encode_body(&mut body);
        side_file::encode(Magic::CompactedList, &body)
    }

    pub(crate) fn encode_body(&self, body: &mut Vec<u8>) {
        body.put_i64(self.end.0);
        body.put_u64(self.records);
        body.put_u64(self.tombstones);
        body.put_i64(self.first_tombstone.unwrap_or(Offset::NONE).0);
        body.put_u32(u32::try_from(self.epochs.len()).expect("one per election"));
        for (epoch, first_offset) in &self.epochs {
            body.put_i32(epoch.0);
            body.put_i64(first_offset.0);
        }
        body.put_u32(u32::try_from(self.segments.len()).expect("a list has few segments"));
        for segment in &self.segments {
            body.put_u8(IN_DIRECTORY);
            body.put_u64(segment.base_index.0);
            body.put_i64(segment.base_offset.0);
            body.put_i32(segment.epoch_before.0);
            body.put_u64(segment.end_position);
        }
    }

    pub(crate) fn decode_body(body: &mut Bytes) -> Option<Self> {
        let mut set = Self {
            end: Offset(body.try_get_i64().ok()?),
            records: body.try_get_u64().ok()?,
            tombstones: body.try_get_u64().ok()?,
            ..Self::default()
        };
        let first_tombstone = Offset(body.try_get_i64().ok()?);
        set.first_tombstone = Some(first_tombstone).filter(|first| *first != Offset::NONE);
        for _ in 0..body.try_get_u32().ok().filter(|count| *count <= ENTRIES_MAX)? {
            let epoch = LeaderEpoch(body.try_get_i32().ok()?);
            set.epochs.push((epoch, Offset(body.try_get_i64().ok()?)));
        }
        for _ in 0..body.try_get_u32().ok().filter(|count| *count <= ENTRIES_MAX)? {
            if body.try_get_u8().ok()? != IN_DIRECTORY {
                return None;
            }
            set.segments.push(ManifestSegment {
                base_index: LogIndex(body.try_get_u64().ok()?),
                base_offset: Offset(body.try_get_i64().ok()?),
                epoch_before: LeaderEpoch(body.try_get_i32().ok()?),
                end_position: body.try_get_u64().ok()?,
            });
        }
        set.is_sound().then_some(set)
    }

    fn is_sound(&self) -> bool {
        let ascend =
            self.epochs.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1);
        let ordered =
            self.segments.windows(2).all(|pair| pair[0].base_offset < pair[1].base_offset);
        let last = self.segments.last();
        ascend && ordered && last.is_none_or(|last| last.base_offset < self.end)
    }

    /// The same part in the directory of another replica, under another number.
    pub(crate) fn renamed(&self, list: Generation) -> Self {
        let mut set = self.clone();
        for (at, segment) in set.segments.iter_mut().enumerate() {
            segment.base_index = LogIndex(SegmentId::compacted(list, at).0);
        }
        set
    }

    /// The end offset of the segment at a position in the list.
    pub(crate) fn end_of(&self, segment: usize) -> Offset {
        self.segments.get(segment + 1).map_or(self.end, |next| next.base_offset)
    }
}

impl LoadedSet {
    /// Opens the compacted part that a replica's row names. Segments before `log_start` may be gone.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        replica: ReplicaId,
        list: Generation,
        log_start: Offset,
        interval_bytes: u32,
    ) -> Result<Self, ReadError> {
        let dir = replica_dir(replica);
        let first = SegmentId::compacted(list, 0);
        let path = dir.join(list_file_name(list));
        let body = side_file::read(&**disk, &path, Magic::CompactedList)?;
        let mut body =
            body.ok_or_else(|| damaged(first, 0, &"the list of compacted segments is damaged"))?;
        let set = CompactedSet::decode_body(&mut body).filter(|_| body.is_empty());
        let mut set = set.ok_or_else(|| io::Error::from(Newer::new(path.display().to_string())))?;
        let deleted = (0..set.segments.len()).take_while(|at| set.end_of(*at) <= log_start).count();
        set.segments.drain(..deleted);
        let mut segments = Vec::with_capacity(set.segments.len());
        for at in 0..set.segments.len() {
            segments.push(open_segment(disk, replica, list, &set, at, interval_bytes)?);
        }
        Ok(Self { list, set, segments })
    }
}

/// The header of a segment in a list.
fn header_of(replica: ReplicaId, list: Generation, described: &ManifestSegment) -> SegmentHeader {
    SegmentHeader {
        id: FileId { replica, segment: SegmentId(described.base_index.0) },
        generation: list,
        base_index: described.base_index,
        base_offset: described.base_offset,
        epoch_before: described.epoch_before,
    }
}

/// Opens the segment at a position in a list. Without an index, it is read and verified.
pub(crate) fn open_segment(
    disk: &Arc<dyn Disk>,
    replica: ReplicaId,
    list: Generation,
    set: &CompactedSet,
    at: usize,
    interval_bytes: u32,
) -> Result<Arc<Segment>, ReadError> {
    let header = header_of(replica, list, &set.segments[at]);
    let id = header.id;
    let end_position = set.segments[at].end_position;
    let end = set.end_of(at);
    let path = segment_path(id);
    let file = match disk.open(&path, end_position) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(damaged(id.segment, 0, &"a compacted segment is missing"));
        }
        file => Arc::new(SegmentFile { id, path, file: file? }),
    };
    let stored_header = read_at(&file, 0, SEGMENT_HEADER_BYTES as usize)?;
    if let Err(HeaderError::Newer(newer)) = SegmentHeader::decode(&stored_header) {
        return Err(ReadError::Io(newer.at(file.path.display()).into()));
    }
    let index_path = replica_dir(replica).join(index_file_name(id.segment));
    let is_right =
        |index: &SegmentIndex| index.end().position == end_position && index.end().offset == end;
    let stored = SegmentIndex::load(&**disk, &index_path, &header, interval_bytes)?;
    let index = if let Some(index) = stored.filter(is_right) {
        index
    } else {
        let mut index = SegmentIndex::new(&header, interval_bytes);
        scan_compacted(&mut index, &file, end_position, &set.epochs)?;
        if !is_right(&index) {
            return Err(damaged(
                id.segment,
                end_position,
                &"its end does not match the list of compacted segments",
            ));
        }
        side_file::write(&**disk, &index_path, &index.encode(&header))?.sync()?;
        index
    };
    Ok(Arc::new(Segment::new(disk.clone(), &file, header, end_position, index)))
}

/// Reads all batches of a compacted segment into its index, and verifies them.
fn scan_compacted(
    index: &mut SegmentIndex,
    file: &Arc<SegmentFile>,
    length: u64,
    epochs: &[(LeaderEpoch, Offset)],
) -> Result<(), ReadError> {
    let mut walker = Walker::new(file.clone(), length, Access::Pread);
    while index.end().position < length {
        let at = index.end();
        let bad =
            |reason: &dyn ToString| damaged(file.id.segment, at.position, &reason.to_string());
        let header = match walker.header(at.position) {
            Err(WalkError::Io(error)) => return Err(error.into()),
            header => header.map_err(|error| bad(&error))?,
        };
        let is_next = header.base_offset == at.offset
            && header.leader_epoch >= at.epoch_before
            && !header.is_internal()
            && epochs.iter().any(|(epoch, _)| *epoch == header.leader_epoch);
        if !is_next || !verify_crc(&walker.whole(at.position, header.size())?) {
            return Err(bad(&"a compacted batch is damaged"));
        }
        index.push(&header, None);
    }
    Ok(())
}
