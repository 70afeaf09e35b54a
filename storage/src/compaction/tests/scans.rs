//! Scans of the random histories, which have all codecs, transactions, internal batches and compacted parts.

use vltava_protocol::ids::{OFFSETS_SKIPPED, Offset};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::plain::empty;

use super::{History, STEPS, read, records};
use crate::error::ReadError;
use crate::log::model::Rng;
use crate::read_view::ReadView;
use crate::scan::{Batch, PageCache, Scan};

fn histories() -> impl Iterator<Item = (History, ReadView, Rng)> {
    (0..60).map(|seed| {
        println!("seed {seed}");
        let mut history = History::new(seed);
        for _ in 0..STEPS {
            history.step();
        }
        history.commit();
        let view = history.log.log.view().read();
        (history, view, Rng::new(seed))
    })
}

fn scan<'a>(view: &'a ReadView, from: Offset, end: Offset, rng: &mut Rng) -> Scan<'a> {
    let cache = if rng.below(2) == 0 { PageCache::Fill } else { PageCache::Bypass };
    view.scan(from..end, 1 << rng.below(14), cache)
}

#[test]
fn scan_returns_the_committed_records_of_any_range() {
    let mut aborted = 0;
    for (history, view, mut rng) in histories() {
        for _ in 0..20 {
            let end = Offset(rng.below(view.last_stable_offset.0 as u64 + 1) as i64);
            let from = Offset(rng.below(end.0 as u64 + 1) as i64);
            let batches: Vec<Batch> =
                scan(&view, from, end, &mut rng).map(Result::unwrap).collect();
            let mut found = Vec::new();
            for batch in batches.iter().filter(|it| it.has_data()) {
                records(&batch.header, &batch.bytes, &mut found);
            }
            found.retain(|(offset, _)| *offset >= from);
            assert_eq!(found, read(&view, from, end), "a consumer reads the same records");
            for (offset, written) in history.written.range(view.compacted_end.clamp(from, end)..end)
            {
                let is_found = found.contains(&(*offset, written.clone()));
                assert_ne!(is_found, history.aborted.contains(offset), "offset {offset}");
            }

            let chunk = view.chunk(from..end, usize::MAX, PageCache::Fill).unwrap();
            let runs = chunk.without_aborted();
            let replaced: Vec<_> = runs.iter().flat_map(split_batches).flatten().collect();
            assert_eq!(replaced.len(), batches.len());
            for ((header, bytes), batch) in replaced.into_iter().zip(batches) {
                assert_eq!(header.end_offset(), batch.header.end_offset());
                if batch.is_aborted {
                    assert!(header.attributes.is_control() && header.record_count == 0);
                    aborted += 1;
                } else {
                    assert_eq!(bytes, batch.bytes);
                }
            }
        }
    }
    assert!(aborted > 0, "no range had an aborted batch");
}

#[test]
fn scan_of_a_damaged_log_returns_only_intact_batches_and_then_fails() {
    for (history, view, mut rng) in histories() {
        let (start, end) = (view.log_start_offset, view.high_watermark);
        let intact: Vec<Batch> = scan(&view, start, end, &mut rng).map(Result::unwrap).collect();
        for (index, batch) in intact.iter().enumerate() {
            let byte = rng.below(batch.bytes.len() as u64);
            // No checksum covers the leader epoch, which changes no record.
            if (12..16).contains(&byte) {
                continue;
            }
            let slice = view.read(batch.header.last_offset(), end, 1, true).unwrap().remove(0);
            let flip = || assert!(history.log.disk.corrupt(slice.path(), slice.position() + byte));
            flip();
            let mut results: Vec<_> = scan(&view, start, end, &mut rng).collect();
            let last = results.pop();
            assert!(matches!(last, Some(Err(ReadError::Damaged { .. }))), "byte {byte}: {last:?}");
            let found: Vec<Batch> = results.into_iter().map(Result::unwrap).collect();
            assert!(intact[..index].starts_with(&found), "byte {byte} of batch {index}");
            flip();
        }
    }
}

#[test]
fn compacted_log_keeps_its_records_and_does_not_count_skipped_offsets() {
    for billions in [1, 2, 3, 10] {
        let mut history = History::new(1);
        let skip = empty(Offset::ZERO, history.log.epoch, Offset(OFFSETS_SKIPPED));
        for _ in 0..3 {
            history.round();
            history.log.append(&vec![skip.clone(); billions]).unwrap();
        }
        history.round();
        let view = history.log.log.view().read();
        let end = history.end();
        assert_eq!(view.record_count(), end.0 % OFFSETS_SKIPPED, "{billions}");
        for (offset, written) in read(&view, Offset::ZERO, end) {
            assert_eq!(history.written[&offset], written, "{billions}");
        }
    }
}
