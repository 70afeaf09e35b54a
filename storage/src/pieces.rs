//! A log in large pieces, for scans from the end backwards, and to show what retention deletes next.
//! Everything comes from indexes in memory.

use vltava_protocol::ids::{Offset, Timestamp};

use crate::log::OFFSETS_SKIPPED;
use crate::read_view::ReadView;
use crate::segment::Segment;
use crate::segment_header::SEGMENT_HEADER_BYTES;

/// The readable part of a segment, which retention deletes as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentPiece {
    pub base_offset: Offset,
    /// The offset after its last record.
    pub end_offset: Offset,
    /// The size of the whole segment.
    pub bytes: u64,
    /// The timestamp of the first batch; [`Timestamp::NONE`] if there is none.
    pub first_timestamp: Timestamp,
    /// The maximum timestamp, which retention uses.
    pub max_timestamp: Timestamp,
}

impl SegmentPiece {
    /// The number of its offsets between `from` and `to`, without those that a recovery or a restore has
    /// skipped. They are whole billions, and a segment is too small for that many records.
    pub fn records_between(&self, from: Offset, to: Offset) -> i64 {
        (self.end_offset.min(to) - self.base_offset.max(from)).max(0) % OFFSETS_SKIPPED
    }
}

/// A step towards the start of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StepBack {
    /// The start of a batch.
    pub from: Offset,
    /// No earlier record is newer than this; [`Timestamp::NONE`] if there is none.
    pub max_timestamp_before: Timestamp,
}

impl ReadView {
    /// The segments with readable records, oldest first.
    pub fn pieces(&self) -> impl DoubleEndedIterator<Item = SegmentPiece> + '_ {
        let segments = self.segments_from(self.log_start_offset);
        segments.filter_map(|(segment, from)| self.piece(segment, from))
    }

    /// Like [`SegmentPiece::records_between`], for the committed log. All deleted offsets count.
    pub fn records_between(&self, from: Offset, to: Offset) -> i64 {
        if to - from < OFFSETS_SKIPPED {
            return (to - from).max(0);
        }
        let kept: i64 =
            self.pieces_of_both_tiers(from).map(|it| it.records_between(from, to)).sum();
        kept + (self.log_start_offset.min(to) - from).max(0)
    }

    /// The same number from the log start to the high watermark.
    pub fn record_count(&self) -> i64 {
        self.records_between(self.log_start_offset, self.high_watermark)
    }

    /// The pieces that end after an offset, oldest first: the remote segments, whose first timestamps are
    /// unknown, and then the local ones that are not completely uploaded.
    pub fn pieces_of_both_tiers(&self, after: Offset) -> impl Iterator<Item = SegmentPiece> + '_ {
        let start = self.log_start_offset;
        let remote = self.remote.iter_from(after.max(start)).map(move |segment| SegmentPiece {
            base_offset: segment.base_offset.max(start),
            end_offset: segment.end_offset,
            bytes: segment.bytes.into(),
            first_timestamp: Timestamp::NONE,
            max_timestamp: segment.max_timestamp,
        });
        let local = self.segments_from(self.upload_start());
        let local = local.filter_map(|(segment, from)| self.piece(segment, from));
        remote.chain(local.filter(move |piece| piece.end_offset > after))
    }

    /// About the size of the batches after the log start.
    pub fn retained_bytes(&self) -> u64 {
        let bytes = self.segments_from(self.log_start_offset).map(|(segment, from)| {
            let sparse = segment.index.read();
            let end = sparse.end();
            if from >= end.offset { 0 } else { end.position - sparse.before_offset(from).position }
        });
        bytes.sum()
    }

    fn piece(&self, segment: &Segment, from: Offset) -> Option<SegmentPiece> {
        let sparse = segment.index.read();
        let base_offset = segment.header.base_offset.max(from);
        let end_offset = sparse.end().offset.min(self.high_watermark);
        (end_offset > base_offset).then(|| SegmentPiece {
            base_offset,
            end_offset,
            bytes: sparse.end().position - SEGMENT_HEADER_BYTES,
            first_timestamp: sparse.first_timestamp(),
            max_timestamp: sparse.max_timestamp(),
        })
    }

    /// Where to start reading about `bytes` that end at `before`, within one segment; `None` at the log
    /// start. `before` is the end of the log, or the start of the last step.
    /// In a remote segment that is not downloaded, the step reaches the start of that segment.
    pub fn step_back(&self, before: Offset, bytes: u64) -> Option<StepBack> {
        if before <= self.log_start_offset {
            return None;
        }
        let last = Offset(before.0 - 1);
        let (segment, beginning) = if self.is_remote(last) {
            let remote = self.remote.find(last)?;
            (self.remote.attached().get(&remote).map(|it| it.segment.clone()), remote.base_offset)
        } else {
            let (segment, _) = self.segments_from(last).next()?;
            (Some(segment.clone()), self.beginning_of(segment).max(self.local_start()))
        };
        let inside = segment.and_then(|segment| {
            let sparse = segment.index.read();
            let is_at_end = before >= sparse.end().offset;
            let end = if is_at_end { sparse.end() } else { sparse.before_offset(before) };
            let from = sparse.before_position(end.position.saturating_sub(bytes)).offset;
            let step = StepBack { from, max_timestamp_before: sparse.max_timestamp_before(from) };
            // Internal batches have no offsets, so there may be no record between the two positions.
            (beginning < from && from < before).then_some(step)
        });
        let start = self.log_start_offset;
        if inside.map_or(beginning, |step| step.from) <= start {
            return Some(StepBack { from: start, max_timestamp_before: Timestamp::NONE });
        }
        // A segment that has only empty batches so far has no timestamp.
        inside.filter(|step| step.max_timestamp_before.0 >= 0).or_else(|| {
            let local = self.pieces().rev().filter(|piece| piece.base_offset < beginning);
            let before = |offset: Offset| self.remote.find(Offset(offset.0 - 1));
            let remote = std::iter::successors(before(beginning), |it| before(it.base_offset));
            let mut times =
                local.map(|it| it.max_timestamp).chain(remote.map(|it| it.max_timestamp));
            let max_timestamp_before = times.find(|time| time.0 >= 0).unwrap_or(Timestamp::NONE);
            Some(StepBack {
                from: inside.map_or(beginning, |step| step.from),
                max_timestamp_before,
            })
        })
    }
}

impl ReadView {
    /// The first offset that is read from a segment.
    fn beginning_of(&self, segment: &Segment) -> Offset {
        let base_offset = segment.header.base_offset;
        if segment.header.id.segment.is_compacted() {
            base_offset
        } else {
            base_offset.max(self.compacted_end)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LogIndex;
    use crate::log::model::{Harness, client_batch, small};

    fn log(segment_bytes: u64, times: &[i64]) -> ReadView {
        let mut config = small();
        config.segment_bytes = segment_bytes;
        let mut log = Harness::new(1, config);
        for time in times {
            log.produce(&client_batch(2, 300, *time)).unwrap();
        }
        log.commit(log.last_index());
        log.move_start(Offset(3)).unwrap();
        log.commit(LogIndex(log.last_index().0));
        log.log.view().read()
    }

    #[test]
    fn segments_are_listed_with_their_timestamps() {
        let view = log(1500, &[1000, 2000, 3000, 4000, 5000]);
        let pieces: Vec<_> = view.pieces().collect();
        assert!(pieces.len() > 1, "{pieces:?}");
        assert_eq!(pieces[0].base_offset, Offset(3), "what lies before the start is gone");
        assert_eq!(pieces.last().unwrap().end_offset, Offset(10));
        assert!(pieces.windows(2).all(|pair| pair[0].end_offset == pair[1].base_offset));
        assert!(pieces.windows(2).all(|pair| pair[0].max_timestamp < pair[1].first_timestamp));
        assert!(pieces.iter().all(|piece| piece.bytes > 600));
    }

    #[test]
    fn steps_lead_from_the_end_to_the_start() {
        for (segment_bytes, step) in [(1500, 1), (1500, 700), (100_000, 1500), (100_000, 1 << 20)] {
            let view = log(segment_bytes, &(1..40).map(|at| at * 1000).collect::<Vec<_>>());
            let mut before = view.high_watermark;
            let mut steps = 0;
            while let Some(back) = view.step_back(before, step) {
                assert!(back.from < before, "{back:?}");
                let older = view.read(view.log_start_offset, back.from, usize::MAX, true).unwrap();
                let is_start = back.from == view.log_start_offset;
                assert_eq!(older.is_empty(), is_start, "{back:?}");
                // Batches of two records, one second apart.
                let newest = (back.from.0 + 1) / 2 * 1000;
                assert!(is_start || back.max_timestamp_before.0 >= newest, "{back:?}");
                (before, steps) = (back.from, steps + 1);
            }
            assert_eq!(before, Offset(3));
            assert!(steps > 1 || step > 100_000, "{steps} steps of {step}");
        }
    }
}
