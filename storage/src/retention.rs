//! How far retention may advance the log start (`UnifiedLog.deleteOldSegments`). Only the leader computes
//! this, and only a committed `LogStart` entry moves the log start.

use vltava_protocol::ids::{Offset, Timestamp};

use crate::bugs::{Bug, planted};
use crate::index::SegmentIndex;
use crate::log::PartitionLog;

impl PartitionLog {
    /// The log start according to retention; `None` if nothing has to be deleted. Retention deletes whole
    /// segments, oldest first, and none beyond the high watermark: those whose maximum timestamp is older
    /// than `retention_ms`, and those that are not needed to keep `retention_bytes`. -1 means no limit. The
    /// last segment can be deleted too: applying the log start starts a new one.
    ///
    /// Each offset counts once: in a remote segment if it is uploaded, and otherwise in a local one.
    pub fn retention_start(
        &self,
        now: Timestamp,
        retention_ms: i64,
        retention_bytes: i64,
    ) -> Option<Offset> {
        let view = self.view().read();
        let start = view.upload_start();
        let mut local = Vec::new();
        for (segment, _) in view.segments_from(start) {
            let whole = segment.bytes();
            let sparse = segment.index.read();
            let bytes = view.remote.end().map_or(whole, |end| bytes_from(&sparse, end));
            if sparse.end().offset > start {
                local.push((sparse.end().offset, sparse.max_timestamp(), bytes));
            }
        }
        let mut total = view.remote.bytes() + local.iter().map(|(.., bytes)| bytes).sum::<u64>();
        if planted(Bug::RemoteBytesCountedTwice) {
            total = view.remote.bytes() + view.size_bytes();
        }
        let remote = view.remote.iter_from(view.log_start_offset);
        let remote = remote.map(|it| (it.end_offset, it.max_timestamp, u64::from(it.bytes)));
        let mut excess = match u64::try_from(retention_bytes) {
            Ok(limit) => total.saturating_sub(limit),
            Err(_) => 0,
        };
        let mut moved = None;
        for (end, newest, bytes) in remote.chain(local) {
            let old =
                retention_ms >= 0 && newest.0 >= 0 && now.0.saturating_sub(newest.0) > retention_ms;
            let large = retention_bytes >= 0 && excess >= bytes.max(1);
            // Records without a timestamp expire together with later ones.
            if end > self.high_watermark() || !(old || large || newest.0 < 0) {
                break;
            }
            excess = excess.saturating_sub(bytes);
            if old || large {
                moved = Some(end);
            }
        }
        moved
    }
}

/// The size of a segment's batches from `offset` on. It is rounded down to an entry of the index, so that
/// retention never deletes too much.
fn bytes_from(sparse: &SegmentIndex, offset: Offset) -> u64 {
    let before = sparse.before_offset(offset);
    let end = sparse.end();
    let first =
        if before.offset < offset { sparse.after_position(before.position) } else { Some(before) };
    first.map_or(0, |first| end.position - first.position)
}
