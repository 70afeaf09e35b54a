//! A follower that returns after its partitions have grown. `VLTAVA_TEST_SCALE=40` writes 240 MB to each.

use std::time::Instant;

use vltava_tests::harness::backlog::Backlog;
use vltava_tests::harness::{Cluster, MemoryPeak, RawClient, Tested, requests, rounds};

use super::NODES;
use crate::suite::BINARY;

const PARTITIONS: i32 = 16;
const PARTITION_BYTES: usize = 6_000_000;
const MEMORY_BYTES: u64 = 512 << 20;
const PEAK_BYTES_MAX: u64 = 100 << 20;
/// A leader counts this much at the end of a log as in memory, but never more than two segments.
const RECENT_BYTES: usize = 16 << 20;

pub(super) fn leaders_catch_up_a_follower_with_little_memory_and_read_once() -> Tested {
    let peaks = [(); NODES].map(|()| MemoryPeak::default());
    let mut cluster = Cluster::start_with(BINARY, NODES, |options, node| {
        options.set("memory.bytes", &MEMORY_BYTES.to_string()).sample_memory(&peaks[node - 1])
    })?;
    let bytes = PARTITION_BYTES * rounds(1) as usize;
    let segment_bytes = if bytes > 2 * RECENT_BYTES { "1073741824" } else { "1048576" };
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let configs = [("segment.bytes", segment_bytes)];
    let topic = requests::create_topic(&mut client, "backlog", PARTITIONS, &configs)?;
    // A replica without any entry would get a snapshot instead.
    let first = Backlog::write(&cluster, &topic, PARTITIONS, 1)?;
    first.await_on(cluster.node(3).bootstrap())?;
    cluster.node(3).terminate()?;
    let backlog = Backlog::write(&cluster, &topic, PARTITIONS, bytes)?;

    let read_before = read_by_leaders(&cluster)?;
    let begun = Instant::now();
    cluster.node(3).restart()?;
    backlog.await_on(cluster.node(3).bootstrap())?;
    let read = read_by_leaders(&cluster)? - read_before;
    let needed = bytes as u64 * PARTITIONS as u64;
    let peaks_mib = peaks.each_ref().map(|peak| peak.bytes() >> 20);
    let seconds = begun.elapsed().as_secs_f64();
    println!(
        "{needed} bytes in {seconds:.1} s; read: {read}; peaks of RssAnon in MiB: {peaks_mib:?}"
    );

    assert!(peaks.iter().all(|it| (1..PEAK_BYTES_MAX).contains(&it.bytes())), "{peaks_mib:?} MiB");
    assert!((needed / 2..=needed / 2 * 3).contains(&read), "read {read} bytes to send {needed}");
    cluster.await_that(|cluster| {
        let is_empty = "vltava_memory_pool_used_bytes{pool=\"catch_up\"} 0\n";
        let metrics = [cluster.metrics(1)?, cluster.metrics(2)?];
        Ok(metrics.iter().all(|page| page.contains(is_empty)).then_some(()))
    })
}

/// The bytes that the nodes that stay have copied from their files so far.
fn read_by_leaders(cluster: &Cluster) -> Tested<u64> {
    cluster.brokers()[..2].iter().map(|broker| broker.process()?.file_read_bytes()).sum()
}
