//! Skips offsets after a loss, so that none is assigned twice.

use vltava_protocol::ids::Offset;
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};

use super::PartitionLog;
use crate::error::AppendError;

/// After a loss, a log continues at the next multiple of this. Consumers, groups and sinks that had read the
/// lost records are past the log's end, but before that offset, so they miss nothing new.
pub const OFFSETS_SKIPPED: i64 = 1_000_000_000;
// A single batch can span them all, and a segment can contain it.
const _: () = assert!(OFFSETS_SKIPPED < i32::MAX as i64);

/// The next offset of a log that ends at `end` and may have lost more.
pub fn next_after_loss(end: Offset) -> Offset {
    Offset((end.0 / OFFSETS_SKIPPED + 1) * OFFSETS_SKIPPED)
}

impl PartitionLog {
    /// Appends an empty batch up to [`next_after_loss`], like those that compaction leaves. So there is no
    /// gap, and consumers skip it. It has the last epoch, which therefore ends after it: no consumer finds
    /// its position truncated.
    pub fn skip_offsets(&mut self) -> Result<(), AppendError> {
        let (index, epoch) = (self.tail.index, self.tail.epoch_before);
        let fields = BatchFields {
            base_offset: self.tail.offset,
            leader_epoch: epoch,
            ..Default::default()
        };
        let spanned = next_after_loss(self.tail.offset) - self.tail.offset;
        let last_offset_delta = i32::try_from(spanned - 1).expect("OFFSETS_SKIPPED fits");
        let batch = BatchBuilder::new(Codec::None, None).build_spanning(&fields, last_offset_delta);
        self.append(index, epoch, &batch.expect("nothing is compressed"))?;
        self.sync_what_is_in_memory();
        Ok(())
    }
}
