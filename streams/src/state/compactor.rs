//! Compacts a task's changelog, so that its size stays proportional to the state store.
//!
//! A compaction rewrites every row, some with each new entry. When all of them are committed, everything
//! before the offset where the compaction started can be deleted.

use vltava_protocol::ids::Offset;

use crate::bugs::{Bug, planted};
use crate::state::changelog::{STEP_BYTES_MAX, is_left_out};
use crate::state::store::{Changes, StateStore};

/// The simulator uses short changelogs, so that compactions are frequent.
const UNIT: usize = if cfg!(test) { 64 } else { 64 << 10 };
/// A changelog is compacted when it is longer than this, and this many times as large as its rows.
const LOG_BYTES_MIN: usize = 128 * UNIT;
const LOG_TO_ROWS: usize = 4;
/// It may be longer by up to this size, and up to this many times the rows. A task with many outputs or with
/// rows that soon expire would otherwise rewrite its rows all the time.
const EXTRA_BYTES_MAX: usize = if cfg!(test) { 16 * UNIT } else { 128 << 20 };
const EXTRA_TO_ROWS: usize = 16;
/// How many bytes of old rows are rewritten per new byte, and the minimum per entry.
const REWRITTEN_PER_BYTE: usize = 2;
const REWRITTEN_BYTES_MIN: usize = UNIT;

/// Decides when a changelog is compacted, and which rows each entry rewrites.
#[derive(Default)]
pub(crate) struct ChangelogCompactor {
    /// Approximate size of the changelog.
    log_bytes: usize,
    compaction: Option<Compaction>,
}

struct Compaction {
    /// Where it started. Nothing before this is needed once it is complete.
    from: Offset,
    /// The last row that was rewritten. After the last row, the step that wrote it.
    at: Result<Vec<u8>, u64>,
    /// Bytes written since it started.
    bytes: usize,
}

impl ChangelogCompactor {
    /// Counts an appended entry.
    pub(crate) fn on_entry(&mut self, bytes: usize) {
        self.log_bytes += bytes;
        if let Some(compaction) = &mut self.compaction {
            compaction.bytes += bytes;
        }
    }

    /// Adds rows to be rewritten to the `changes` of the entry of `step`, if a compaction is running or
    /// due. `log_end` is the high watermark.
    pub(crate) fn rewrite(
        &mut self,
        rows: &StateStore,
        changes: &mut Changes,
        new_bytes: usize,
        step: u64,
        log_end: Offset,
    ) {
        let extra = (rows.bytes() * EXTRA_TO_ROWS).min(EXTRA_BYTES_MAX);
        if self.compaction.is_none()
            && self.log_bytes > LOG_BYTES_MIN.max(rows.bytes() * LOG_TO_ROWS + extra)
        {
            self.compaction = Some(Compaction { from: log_end, at: Ok(Vec::new()), bytes: 0 });
        }
        let Some(Compaction { at: at @ Ok(_), .. }) = &mut self.compaction else { return };
        let mut last = at.clone().unwrap_or_default();
        let most = (new_bytes * REWRITTEN_PER_BYTE).clamp(REWRITTEN_BYTES_MIN, STEP_BYTES_MAX);
        let mut bytes = 0;
        let next = rows.scan_after(&last).take_while(|(key, value)| {
            let has_room = bytes < most;
            if has_room {
                bytes += key.len() + value.len();
                key[..].clone_into(&mut last);
            }
            has_room
        });
        changes.add_missing(next.filter(|(key, _)| !is_left_out(key)));
        *at = if bytes >= most { Ok(last) } else { Err(step) };
    }

    /// The offset before which the changelog can be deleted, once the last step of the compaction is
    /// committed and no `undelivered` entry is before it. Call [`Self::end`] when it is deleted.
    pub(crate) fn deletable(&self, committed: u64, undelivered: Option<Offset>) -> Option<Offset> {
        let Some(Compaction { from, at: Err(last_step), .. }) = &self.compaction else {
            return None;
        };
        let is_written = committed >= *last_step || planted(Bug::CompactionNotCommitted);
        let is_delivered = undelivered.is_none_or(|oldest| oldest >= *from);
        (is_written && (is_delivered || planted(Bug::UndeliveredRemoved))).then_some(*from)
    }

    /// Completes the compaction.
    pub(crate) fn end(&mut self) {
        if let Some(compaction) = self.compaction.take() {
            self.log_bytes = compaction.bytes;
        }
    }

    /// The approximate size of the changelog.
    pub(crate) fn log_bytes(&self) -> usize {
        self.log_bytes
    }
}
