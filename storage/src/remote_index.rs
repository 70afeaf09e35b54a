//! The remote index: the segments of a partition in the object store, and their leader epochs.
//!
//! **Invariant:** the index is a function of the applied log. Its segments have no gap and no overlap, and
//! the first one contains the log start. Applying entries again changes nothing, even after the log start has
//! moved, because the end of the last upload is never forgotten.
//!
//! ```text
//! changes = count u32 of segment, uploaded_end i64, count u32 of { epoch i32, first_offset i64 },
//!           is_closed u8
//! ```
//!
//! Each segment is an encoded [`RemoteSegment`]. A whole index is encoded as the changes of an empty one.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, Offset};

use crate::bugs::{Bug, planted};
use crate::downloaded::Attached;
pub use crate::remote_entry::RemoteSegment;
use crate::side_file::{self, Magic};

/// The most remote segments of a partition, which hold about 16 TiB. The index is a part of a snapshot's
/// manifest, and that must fit into one message.
pub const REMOTE_SEGMENTS_MAX: usize = 1 << 20;
/// Clones of an index share chunks of this many segments, so that a change copies only one chunk.
const CHUNK_SEGMENTS: usize = 256;

/// The remote segments that end after the log start. A clone copies nothing.
#[derive(Clone, Debug, Default)]
pub struct RemoteIndex(Option<Arc<Content>>);

/// The index of a log that has had an upload.
#[derive(Clone, Debug, Default)]
struct Content {
    /// Oldest first. No chunk is empty.
    chunks: Vec<Arc<Vec<RemoteSegment>>>,
    bytes: u64,
    uploaded_end: Offset,
    epochs: Vec<(LeaderEpoch, Offset)>,
    is_closed: bool,
    /// It is no part of the replicated state. It is here so that logs without uploads do not pay for it.
    attached: Attached,
}

impl RemoteIndex {
    /// The offset after the last segment.
    pub fn end(&self) -> Option<Offset> {
        (!self.is_empty()).then(|| self.uploaded_end())
    }

    /// The segment that contains `offset`.
    pub fn find(&self, offset: Offset) -> Option<RemoteSegment> {
        self.iter_from(offset).next().filter(|segment| segment.base_offset <= offset)
    }

    /// The segments that end after `offset`, oldest first.
    pub fn iter_from(&self, offset: Offset) -> impl DoubleEndedIterator<Item = RemoteSegment> {
        let chunks = self.chunks();
        chunks[chunk_of(chunks, offset)..].iter().flat_map(move |chunk| {
            chunk[chunk.partition_point(|segment| segment.end_offset <= offset)..].iter().copied()
        })
    }

    /// The segments that can be read without a download. Clones of an index have the same ones.
    pub fn attached(&self) -> Attached {
        self.0.as_ref().map_or_default(|content| content.attached.clone())
    }

    /// The size of all objects.
    pub fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |content| content.bytes)
    }

    /// The number of segments.
    pub fn len(&self) -> usize {
        self.chunks().iter().map(|chunk| chunk.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.chunks().is_empty()
    }

    /// Whether a leader has moved the log start since the last upload, because tiering was disabled.
    pub fn is_closed(&self) -> bool {
        self.0.as_ref().is_some_and(|content| content.is_closed)
    }

    /// Whether the log has ever had an upload. If not, it has the formats of cluster version 5.
    pub(crate) fn was_used(&self) -> bool {
        self.0.is_some()
    }

    /// The end of the last upload, even if the log start has passed it; otherwise 0.
    pub(crate) fn uploaded_end(&self) -> Offset {
        self.0.as_ref().map_or(Offset::ZERO, |content| content.uploaded_end)
    }

    /// The first offset from `offset` on that no segment contains.
    pub(crate) fn first_missing(&self, offset: Offset) -> Offset {
        self.find(offset).map_or(offset, |_| self.uploaded_end())
    }

    /// The leader epochs that have offsets in the segments, each with the first one.
    pub(crate) fn epochs(&self) -> &[(LeaderEpoch, Offset)] {
        self.0.as_ref().map_or_default(|content| content.epochs.as_slice())
    }

    fn chunks(&self) -> &[Arc<Vec<RemoteSegment>>] {
        self.0.as_ref().map_or_default(|content| content.chunks.as_slice())
    }

    fn content_mut(&mut self) -> &mut Content {
        Arc::make_mut(self.0.get_or_insert_default())
    }

    /// Applies the [entry](RemoteSegment::entry) of a segment, and returns whether it has an effect. `epochs`
    /// are those of the log, with their first offsets.
    pub(crate) fn apply(
        &mut self,
        segment: RemoteSegment,
        log_start: Offset,
        epochs: &[(LeaderEpoch, Offset)],
    ) -> bool {
        if segment.is_lost {
            return self.mark_lost(segment);
        }
        // The log start may have moved into the segment, or past it, during the upload.
        let end = self.uploaded_end();
        let continues = (end..=end.max(log_start)).contains(&segment.base_offset);
        if !continues && !planted(Bug::UploadAcceptedAnywhere) {
            return false;
        }
        let content = self.content_mut();
        content.push(segment);
        for &(epoch, first_offset) in epochs.iter().filter(|(_, it)| *it < segment.end_offset) {
            content.push_epoch(epoch, first_offset);
        }
        self.trim(log_start);
        true
    }

    /// Closes the index if its last upload ends at `end`, and returns whether that has an effect.
    pub(crate) fn close(&mut self, end: Offset) -> bool {
        let closes = self.was_used() && !self.is_closed() && self.uploaded_end() == end;
        if closes {
            self.content_mut().is_closed = true;
        }
        closes
    }

    fn mark_lost(&mut self, lost: RemoteSegment) -> bool {
        let offset = lost.base_offset;
        if self.find(offset) != Some(RemoteSegment { is_lost: false, ..lost }) {
            return false;
        }
        let at = chunk_of(self.chunks(), offset);
        for segment in Arc::make_mut(&mut self.content_mut().chunks[at]) {
            segment.is_lost |= segment.base_offset == offset;
        }
        true
    }

    /// Removes the segments and the epochs that end at or before the log start.
    pub(crate) fn trim(&mut self, log_start: Offset) {
        let Some(content) = self.0.as_mut().map(Arc::make_mut) else { return };
        let whole = chunk_of(&content.chunks, log_start);
        content.bytes -= content.chunks.drain(..whole).map(|it| total_bytes(&it)).sum::<u64>();
        let Some(first) = content.chunks.first_mut() else { return content.epochs.clear() };
        let count = first.partition_point(|segment| segment.end_offset <= log_start);
        if count > 0 {
            content.bytes -= total_bytes(&first[..count]);
            *first = Arc::new(first[count..].to_vec());
        }
        content.epochs = epochs_from(&content.epochs, log_start).to_vec();
        if let Some((_, first_offset)) = content.epochs.first_mut() {
            *first_offset = log_start.max(*first_offset);
        }
    }

    /// About the size of the encoded index.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        (self.len() * RemoteSegment::ENCODED_BYTES_MAX + size_of_val(self.epochs())) as u64
    }

    /// Encodes the whole index.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_changes(&self.iter_from(Offset::ZERO).collect::<Vec<_>>())
    }

    /// Encodes the segments of the last entries that had an effect, and their epochs.
    pub(crate) fn encode_changes(&self, segments: &[RemoteSegment]) -> Vec<u8> {
        let count = |length: usize| u32::try_from(length).expect("the index is limited");
        let mut body = Vec::new();
        body.put_u32(count(segments.len()));
        for segment in segments {
            segment.encode(&mut body);
        }
        body.put_i64(self.uploaded_end().0);
        let from = segments.iter().map(|segment| segment.base_offset).min();
        let epochs = epochs_from(self.epochs(), from.unwrap_or_default());
        body.put_u32(count(epochs.len()));
        for (epoch, first_offset) in epochs {
            body.put_i32(epoch.0);
            body.put_i64(first_offset.0);
        }
        body.put_u8(self.is_closed().into());
        body
    }

    /// Decodes the intact changes at the start of a file. Also returns their size.
    pub(crate) fn decode_file(file: &Bytes) -> Result<(Self, usize), Newer> {
        let mut index = Self::default();
        let mut end = 0_usize;
        while let Some(body) = side_file::decode(Magic::RemoteIndex, &file.slice(end..))? {
            index = index.with_changes(&body).ok_or_else(|| Newer::new("a remote index"))?;
            end += side_file::HEADER_BYTES + body.len();
        }
        Ok((index, end))
    }

    /// Applies encoded changes. `None` if they are invalid, or do not continue this index.
    pub(crate) fn with_changes(mut self, mut body: &[u8]) -> Option<Self> {
        for _ in 0..body.try_get_u32().ok()? {
            let segment = RemoteSegment::take(&mut body)?;
            if segment.base_offset >= self.uploaded_end() {
                self.skip_to(segment.base_offset);
                self.content_mut().push(segment);
            } else if !segment.is_lost || !self.mark_lost(segment) {
                return None;
            }
        }
        self.skip_to(Offset(body.try_get_i64().ok()?));
        for _ in 0..body.try_get_u32().ok()? {
            let epoch = body.try_get_i32().ok()?;
            let first_offset = body.try_get_i64().ok()?;
            self.content_mut().push_epoch(LeaderEpoch(epoch), Offset(first_offset));
        }
        if body == [1] {
            self.close(self.uploaded_end());
        }
        (matches!(body, [0 | 1]) && self.was_used()).then_some(self)
    }

    /// Continues after a gap, which means that the log start had passed all segments.
    fn skip_to(&mut self, offset: Offset) {
        if offset > self.uploaded_end() {
            *self.content_mut() = Content { uploaded_end: offset, ..Content::default() };
        }
    }
}

/// The division into chunks differs between replicas, and does not count.
impl PartialEq for RemoteIndex {
    fn eq(&self, other: &Self) -> bool {
        self.uploaded_end() == other.uploaded_end()
            && self.is_closed() == other.is_closed()
            && self.epochs() == other.epochs()
            && self.iter_from(Offset::ZERO).eq(other.iter_from(Offset::ZERO))
    }
}

impl Eq for RemoteIndex {}

impl Content {
    fn push(&mut self, segment: RemoteSegment) {
        if let Some(last) = self.chunks.last_mut().filter(|last| last.len() < CHUNK_SEGMENTS) {
            let last = Arc::make_mut(last);
            last.reserve_exact(1);
            last.push(segment);
        } else {
            self.chunks.push(Arc::new(vec![segment]));
        }
        self.bytes += u64::from(segment.bytes);
        self.uploaded_end = segment.end_offset;
        self.is_closed = false;
    }

    /// Adds an epoch, unless it is known. Epochs without offsets are dropped: not all replicas know them.
    fn push_epoch(&mut self, epoch: LeaderEpoch, first_offset: Offset) {
        if self.epochs.last().is_none_or(|(last, _)| *last < epoch) {
            while self.epochs.pop_if(|(_, last)| *last >= first_offset).is_some() {}
            self.epochs.push((epoch, first_offset));
        }
    }
}

/// The position of the first chunk that ends after `offset`.
fn chunk_of(chunks: &[Arc<Vec<RemoteSegment>>], offset: Offset) -> usize {
    chunks.partition_point(|chunk| chunk.last().is_some_and(|last| last.end_offset <= offset))
}

fn total_bytes(segments: &[RemoteSegment]) -> u64 {
    segments.iter().map(|segment| u64::from(segment.bytes)).sum()
}

/// The epoch of `offset`, and the later ones.
fn epochs_from(epochs: &[(LeaderEpoch, Offset)], offset: Offset) -> &[(LeaderEpoch, Offset)] {
    &epochs[epochs.partition_point(|(_, first)| *first <= offset).saturating_sub(1)..]
}
