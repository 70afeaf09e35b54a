//! Local retention: each replica decides when it deletes the segments that the remote index covers.
//!
//! **Invariant:** it never moves the log start, and never deletes a record that is not in the applied index.

use vltava_protocol::ids::{Offset, Timestamp};

use super::PartitionLog;
use crate::bugs::{Bug, planted};

impl PartitionLog {
    /// Deletes the oldest uploaded segments: those that are older than `local_ms`, those that are not needed
    /// to keep `local_bytes`, and all of them if the disk is tight. A negative value means no limit.
    pub fn apply_local_retention(&mut self, now: Timestamp, local_ms: i64, local_bytes: i64) {
        self.apply_local_retention_before(Offset(i64::MAX), now, local_ms, local_bytes);
    }

    /// Like [`Self::apply_local_retention`], but keeps the records from `kept_from` on, even if an earlier
    /// call has released them. Returns the end of the segments that are due, whether they are kept or not.
    pub fn apply_local_retention_before(
        &mut self,
        kept_from: Offset,
        now: Timestamp,
        local_ms: i64,
        local_bytes: i64,
    ) -> Offset {
        self.save_remote_if_due();
        let view = self.view.read();
        let mut due = Offset::ZERO;
        self.remote.released = self.remote.released.min(kept_from.max(view.local_start()));
        let uploaded = view.remote.end().filter(|_| !self.config.keeps_uploaded);
        let Some(mut uploaded) = uploaded else { return due };
        if planted(Bug::LocalDeletionBeforeIndex) {
            uploaded = view.last_stable_offset;
        }
        let kept_bytes = if self.disk.is_tight() { 0 } else { limit(local_bytes) };
        // A record with a future timestamp, or without one, ages from its upload on.
        let is_old = |offset: Offset, timestamp: Timestamp| {
            let uploaded_at = view.remote.find(offset).map_or(now, |it| it.uploaded_at);
            let since = if timestamp.0 < 0 { uploaded_at } else { timestamp.min(uploaded_at) };
            local_ms >= 0 && now.0.saturating_sub(since.0) > local_ms
        };
        let mut left: u64 = view.pieces().map(|piece| piece.bytes).sum();
        for piece in view.pieces().take_while(|piece| piece.end_offset <= uploaded) {
            left -= piece.bytes;
            if left < kept_bytes && !is_old(piece.end_offset.previous(), piece.max_timestamp) {
                break;
            }
            due = piece.end_offset;
            if due <= kept_from {
                self.remote.released = self.remote.released.max(due);
            }
        }
        // Each roll needs an upload, so that an outage of the store does not cause many small segments.
        if let Some(last) = view.pieces().next_back()
            && (self.last_segment().header.base_offset..uploaded).contains(&last.base_offset)
            && (last.bytes > kept_bytes || is_old(last.base_offset, last.first_timestamp))
        {
            self.roll("roll a segment that is due for local retention");
        }
        self.advance_floor();
        due
    }

    /// Notes whether an object with local records may be missing or corrupt. Snapshots then include the
    /// uploaded segments, so that a replica move keeps the last copy of those records.
    pub fn set_has_bad_object(&mut self, has_bad_object: bool) {
        self.remote.has_bad_object = has_bad_object;
    }

    /// Whether a snapshot must include the local segments that are uploaded.
    pub(crate) fn sends_uploaded(&self) -> bool {
        self.config.keeps_uploaded || self.remote.has_bad_object
    }

    /// Whether local retention is due for a segment with committed records that are not uploaded. A timestamp
    /// that is missing or far in the future counts as due, because the age then starts with the upload.
    pub fn is_upload_due(&self, now: Timestamp, local_ms: i64, local_bytes: i64) -> bool {
        let view = self.view.read();
        let start = view.upload_start();
        let mut waiting = view.pieces().filter(|piece| piece.end_offset > start);
        let Some(first) = waiting.next() else { return false };
        now.0.abs_diff(first.first_timestamp.0) > limit(local_ms)
            || first.bytes + waiting.map(|piece| piece.bytes).sum::<u64>() > limit(local_bytes)
    }
}

fn limit(setting: i64) -> u64 {
    u64::try_from(setting).unwrap_or(u64::MAX)
}
