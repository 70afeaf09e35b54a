//! The timers and the pieces of a join of two streams.

use std::time::Duration;

use super::*;
use crate::format::utf8;
use crate::state::store::TIMER;
use crate::task::work;
use crate::testing::{TestDriver, TestRecord};
use crate::topology::Topology;

#[test]
fn each_row_has_a_timer_until_the_upgrade_is_finalized() {
    for (version, timers) in [(ClusterVersion::FIRST, 3), (ClusterVersion::V6, 1)] {
        let t = Topology::new("t");
        let [a, b] = ["a", "b"].map(|topic| t.stream(topic, (utf8(), utf8())));
        a.join_within("s", b, Duration::from_secs(1), utf8(), |_, _, _, _| {}).to("out");
        let mut driver = TestDriver::new(t.build().unwrap());
        for at in 1..=3 {
            driver.send("a", TestRecord::new("k", "v").at(Timestamp(at)));
            driver.set_version(version);
        }
        assert_eq!(driver.rows().scan_prefix(&[TIMER]).count(), timers);
    }
}

#[test]
fn scanned_chunks_count_as_work_even_without_a_match() {
    let chunks = within(Duration::from_secs(1)).in_chunks(true, false).chunks.unwrap();
    let mut rows = StateStore::default();
    let store = rows.open(&store_prefix("s"));
    assert!(chunks.add((&mut rows, store), (b"k", 1, &[0; 500]), &mut Vec::new(), Timestamp));
    work::take();
    assert_eq!(chunks.between((&rows, store), b"other", (0, 2)).count(), 0);
    assert!(work::take() > 500);
}

#[test]
fn pieces_end_at_either_limit() {
    let lengths = |count, own_bytes| {
        let mut first = Matches::default();
        let row = (&[0; PLACE_BYTES][..], &[0][..]);
        let others = first.fill(std::iter::repeat_n(row, count), own_bytes);
        std::iter::once(first.rows.len()).chain(others.iter().map(Vec::len)).collect::<Vec<_>>()
    };
    assert_eq!(lengths(2 * PAIRS_MAX + 1, 0), [PAIRS_MAX, PAIRS_MAX, 1]);
    assert_eq!(lengths(5, PAIR_BYTES_MAX / 2 - 1), [2, 2, 1]);
    assert_eq!(lengths(2, PAIR_BYTES_MAX), [1, 1]);
}
