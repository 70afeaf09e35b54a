//! Checks the offsets in a Fetch response. The checksum of a batch does not cover its base offset, and a
//! reader that trusts a damaged one skips all records up to it.
//!
//! A gap alone proves nothing, because compaction leaves gaps in Kafka. But a batch whose offset has changed
//! usually overlaps a neighbor, or begins after the log.

use std::ops::RangeTo;

use bytes::Bytes;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::split_batches;

use crate::ReadError;

/// Returns the part of `batches`, fetched from `position`, whose offsets are plausible. The rest is left to
/// the next fetch. It is an error if the first batch is already in doubt.
///
/// Of two batches that overlap, neither is returned, since either may be the damaged one. The next fetch then
/// finds the same pair; a fetch that began at the second one could silently skip it.
pub(crate) fn plausible(
    batches: &Bytes,
    position: Offset,
    high_watermark: Offset,
) -> Result<Bytes, ReadError> {
    // The offsets of the latest batch, and whether a gap precedes it.
    let (mut offsets, mut follows_gap) = (position..position, false);
    // The bytes before the latest batch, if they advance the position. Otherwise, the reader would stall.
    let mut earlier: Option<RangeTo<usize>> = None;
    let mut size = 0;
    for (header, batch) in split_batches(batches).map_while(Result::ok) {
        if size > 0 && header.base_offset < offsets.end {
            let error = ReadError::Overlap { end: offsets.end, next: header.base_offset };
            return earlier.map(|earlier| batches.slice(earlier)).ok_or(error);
        }
        follows_gap = header.base_offset > offsets.end;
        earlier = (offsets.end > position).then_some(..size);
        offsets = header.base_offset..header.end_offset();
        size += batch.len();
    }
    if !follows_gap {
        Ok(batches.clone())
    } else if let Some(earlier) = earlier {
        // No later batch confirms the last one, and a damaged one may also end at the high watermark. In the
        // next response it is the first, which a node verifies.
        Ok(batches.slice(earlier))
    } else if offsets.start > high_watermark {
        // Kafka takes the high watermark before it reads, so an intact batch may end after it. But
        // compaction leaves no gap there.
        Err(ReadError::AfterEnd { offset: offsets.start, high_watermark })
    } else {
        Ok(batches.clone())
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
    use vltava_protocol::record::compression::Codec;

    use super::*;

    /// A batch of two records.
    fn batch(offset: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(0), None, Some(b"a"), &[]);
        builder.append(Timestamp(0), None, Some(b"b"), &[]);
        let fields = BatchFields { base_offset: Offset(offset), ..BatchFields::default() };
        builder.build(&fields).unwrap().to_vec()
    }

    #[test]
    fn response_ends_before_an_implausible_offset() {
        // The position, the base offsets, and the number of batches that are returned. The log ends at 20.
        for (position, offsets, expected) in [
            (1, &[0, 2, 4][..], Some(3)),
            (0, &[], Some(0)),
            // Gaps from compaction.
            (0, &[4, 8, 10], Some(3)),
            (0, &[0, 18], Some(1)),
            (2, &[18], Some(1)),
            (0, &[0, 8], Some(1)),
            (2, &[8], Some(1)),
            (2, &[0, 8], Some(2)),
            // An offset that is too high.
            (0, &[0, 10, 4], Some(1)),
            (2, &[10, 4], None),
            (16, &[16, 50], Some(1)),
            (18, &[50], None),
            // An offset that is too low.
            (0, &[0, 2, 0, 6], Some(1)),
            (2, &[2, 0, 6], None),
            // Kafka may report a high watermark from before the read.
            (18, &[18, 20], Some(2)),
            (10, &[20], Some(1)),
        ] {
            let batches: Vec<u8> = offsets.iter().copied().flat_map(batch).collect();
            let found = plausible(&batches.into(), Offset(position), Offset(20));
            let count = found.ok().map(|batches| split_batches(&batches).count());
            assert_eq!(count, expected, "{offsets:?} from {position}");
        }
    }
}
