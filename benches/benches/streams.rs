//! How the stream runtime processes the log's batches: iterating over borrowed records, and whole chains from
//! input batches to output batches, without a broker.

use std::hint::black_box;
use std::time::Duration;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use vltava_benches::fixtures::Values;
use vltava_benches::jobs::Job;
use vltava_benches::runs::Clock;
use vltava_benches::tasks::{Chunk, Feeder, SINK, SOURCE, source};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, split_batches};
use vltava_streams::{
    Blob, InputBatch, Raw, Record, Topology, bytes, k_means, raw, rules, tumbling,
};

mod measure;

use measure::{By, by};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The size of a producer's default batch.
const BATCH_BYTES: usize = 16 << 10;
/// The number of batches that a task reads at a time.
const BATCHES: u64 = 64;

/// Creates and reads the views of every record, and does nothing else with them.
fn decode(c: &mut Criterion<By>) {
    for (name, values) in [("100 B", Values::Noise(100)), ("1 KiB", Values::Noise(1024))] {
        let chunk = Chunk::new(values, BATCH_BYTES, BATCHES);
        let source = source();
        let mut group = c.benchmark_group("streams/records decoded");
        group.throughput(throughput(&chunk));
        group.bench_function(name, |b| {
            b.iter(|| {
                let mut seen = 0;
                for batch in split_batches(black_box(&chunk.bytes)) {
                    let (header, bytes) = batch.expect("it was just built");
                    let payload = &bytes[BATCH_HEADER_BYTES..];
                    let batch = InputBatch { source: &source, header: &header, payload };
                    for record in batch.records() {
                        let record = record.expect("it was just built");
                        seen += record.key.map_or(0, <[u8]>::len);
                        seen += record.value.map_or(0, <[u8]>::len);
                    }
                }
                seen
            });
        });
        group.finish();
    }
}

/// The chain alone: only one record in 500 is emitted, so the output costs almost nothing.
fn chains(c: &mut Criterion<By>) {
    let narrow = Topology::new("bench");
    narrow
        .stream(SOURCE, (bytes(), raw()))
        .filter(|record| record.key.last_chunk().is_some_and(|end| u16::from_be_bytes(*end) < 131))
        .project(raw(), |record: Record<'_, Blob, Raw>| {
            record.value.and_then(|value| value.get(..32))
        })
        .to(SINK);
    chain(c, "filter and project, 1 in 500 kept", Values::Noise(100), narrow);

    let wide = Topology::new("bench");
    wide.stream(SOURCE, (bytes(), raw()))
        .filter(|record| record.key.last().is_some_and(|last| last.is_multiple_of(2)))
        .project(raw(), |record: Record<'_, Blob, Raw>| {
            record.value.and_then(|value| value.get(..32))
        })
        .to(SINK);
    chain(c, "filter and project, half kept", Values::Noise(100), wide);

    for (name, job, values) in [
        ("filter and map_values, 100 B", Job::FilterMark, Values::Noise(100)),
        ("filter and map_values, 1 KiB", Job::FilterMark, Values::Noise(1024)),
        ("JSON checked, filter, one field", Job::Pick, Values::Documents),
        ("flat_map into 8 words", Job::Split, Values::Words),
    ] {
        chain(c, name, values, job.topology("bench", SOURCE, SINK));
    }
}

/// Patterns and mining, with a thousand customers.
fn events(c: &mut Criterion<By>) {
    let customers = Values::FewKeys(1000);
    let minutes = |count| Duration::from_mins(count);

    let fraud = Topology::new("bench");
    fraud
        .stream(SOURCE, (bytes(), bytes()))
        .pattern(
            "fraud",
            |step| {
                let probe = step("probe").when(|record| record.value[0] == b'a');
                let burst = step("burst").when(|record| record.value[0] > b'm');
                probe.followed_by(burst.times(3)).within(minutes(10))
            },
            bytes(),
            |found, out| {
                found.last("burst").into_iter().for_each(|last| out.bytes(last.value));
            },
        )
        .to(SINK);
    chain(c, "pattern, 1 record in 26 begins a match", customers, fraud);

    let baskets = Topology::new("bench");
    baskets
        .stream(SOURCE, (bytes(), bytes()))
        .window(tumbling(minutes(1)))
        .association_rules("together", rules(), |record, items| {
            for item in record.value.chunks(1) {
                items.add(std::str::from_utf8(item).unwrap_or_default());
            }
        })
        .to(SINK);
    chain(c, "association rules, 9 of 26 items a basket", customers, baskets);

    let alike = Topology::new("bench");
    alike
        .stream(SOURCE, (bytes(), bytes()))
        .clusters("alike", k_means(5), ["first", "second"], |record| {
            [f64::from(record.value[0]), f64::from(record.value[1])]
        })
        .to(SINK);
    chain(c, "k-means, 5 clusters in 2 dimensions", customers, alike);
}

fn chain(c: &mut Criterion<By>, name: &str, values: Values, topology: Topology) {
    let chunk = Chunk::new(values, BATCH_BYTES, BATCHES);
    let mut group = c.benchmark_group("streams/chain");
    group.throughput(throughput(&chunk));
    let mut feeder = Feeder::new(topology, chunk);
    group.bench_function(name, |b| b.iter(|| black_box(feeder.round())));
    group.finish();
}

fn throughput(chunk: &Chunk) -> Throughput {
    Throughput::ElementsAndBytes { elements: chunk.records, bytes: chunk.bytes.len() as u64 }
}

criterion_group! {
    name = benches;
    config = by(Clock::Thread);
    targets = decode, chains, events
}
criterion_main!(benches);
