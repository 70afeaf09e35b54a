//! A pipeline that counts by key and keeps 16 KiB with each count, so that a few records make a large state.

use vltava_streams::{Topology, raw, utf8};

/// The topology's name, which is also its input topic.
pub const BALLAST: &str = "ballast";
/// The topic with each count, as text.
pub const COUNTED: &str = "ballast.counts";

const PADDING_BYTES: usize = 16 << 10;

/// The pipeline.
pub fn topology() -> Topology {
    let topology = Topology::new(BALLAST);
    let padding = " ".repeat(PADDING_BYTES);
    let records = topology.stream(BALLAST, (utf8(), raw()));
    let padded = records.aggregate("counts", utf8(), move |before, _, out| {
        let count = before.map_or(0, |before| count_in(before).parse().expect("it is a count"));
        write!(out, "{}{padding}", count + 1_u64);
    });
    padded.map_values(utf8(), |padded, out| out.text(count_in(padded.value))).to(COUNTED);
    topology
}

fn count_in(padded: &str) -> &str {
    &padded[..padded.len() - PADDING_BYTES]
}
