//! Determines the epochs of a recovered log, and the batches at its end.

use std::sync::Arc;

use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::verify_crc;

use super::{RecoverError, damaged};
use crate::control::Control;
use crate::error::ReadError;
use crate::ids::{LogIndex, Place};
use crate::index::BatchStart;
use crate::log::EndingTransactions;
use crate::segment::Segment;
use crate::segments::{BatchCursor, walk_indexes};
use crate::walk::Access;

/// Verifies the whole last batch. In the middle of a log, a damaged header does not match the next one. Here,
/// nothing follows, and everything appended later would get wrong offsets.
pub(super) fn check_last_batch(segments: &[Arc<Segment>]) -> Result<(), RecoverError> {
    let filled = segments.iter().rev().find(|segment| segment.bytes() > 0);
    let Some(segment) = filled else { return Ok(()) };
    let id = segment.header.id.segment;
    let from = {
        let index = segment.index.read();
        index.before_index(index.end().index.prev())
    };
    let mut cursor = BatchCursor::begin(segment, from, Access::Pread)?;
    let mut last = None;
    while let Some(header) = cursor.here()? {
        last = Some((cursor.at().position, header.size()));
        cursor.pass(&header);
    }
    if let Some((position, size)) = last
        && !verify_crc(&cursor.whole(position, size)?)
    {
        return Err(damaged(id, position, "the last batch fails its checksum"));
    }
    Ok(())
}

/// The end of a log that may not be committed.
pub(super) struct UncommittedEnd {
    /// The end of the last committed batch.
    pub(super) high_watermark: Offset,
    /// The position and the end offset of every later one.
    pub(super) batches: Vec<(Place, Offset)>,
    /// The transactions that these batches end.
    pub(super) ending: EndingTransactions,
}

/// Reads the batches after `committed`.
pub(super) fn ends_after(
    segments: &[Arc<Segment>],
    committed: LogIndex,
    end: BatchStart,
) -> Result<UncommittedEnd, ReadError> {
    let mut high_watermark = None;
    let mut batches = Vec::new();
    let mut ending = EndingTransactions::default();
    for segment in segments {
        let id = segment.header.id.segment;
        let from = committed.next().max(segment.header.base_index);
        let to = segment.index.read().end().index;
        if from >= to {
            continue;
        }
        let this = std::slice::from_ref(segment);
        walk_indexes(this, from..to, Access::Pread, |visited, walker| {
            high_watermark.get_or_insert(visited.header.base_offset);
            let place = Place { segment: id, position: visited.position };
            batches.push((place, visited.header.end_offset()));
            if visited.header.attributes.is_control() {
                let bytes = walker.bytes(visited.position, visited.header.size())?;
                let control = Control::stored(&visited.header, &bytes)?;
                if let Some(control) = control {
                    ending.push(visited.index, control);
                }
            }
            Ok(true)
        })?;
    }
    let high_watermark = high_watermark.unwrap_or(end.offset);
    Ok(UncommittedEnd { high_watermark, batches, ending })
}
