//! One producer with `fsync`, on one node and on [the floor](super::floor). It has five requests in flight
//! for one partition, like Kafka's producer, so the duration of a sync limits its throughput.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use vltava_benches::fixtures::{self, Values};
use vltava_protocol::record::compression::Codec;

use super::ONE_PRODUCER;
use super::floor::Floor;
use super::small_batches::RECORD_BYTES;
use crate::compare::contents::{Contents, read_back};
use crate::compare::metric::Bar;
use crate::compare::pump::Pump;
use crate::compare::report::against;
use crate::compare::target::{Kind, Target, Tools};
use crate::compare::{MEBIBYTE, Options, turn};
use crate::error::BenchError;

const TOPIC: &str = "one";
/// The default of `batch.size`. Such a batch has 15 records.
const BATCH_BYTES: usize = 16 << 10;
const REQUESTS: usize = 16_000;
/// The target for the throughput, relative to the floor's.
const TARGET: Bar = Bar::AtLeast(0.8);

/// Prints a line for each repetition, and then the ratio to the floor.
pub(super) fn run(options: &Options, vltava: &Path) -> Result<(), BenchError> {
    let tools = Tools { vltava: vltava.to_owned(), kafka_streams: None };
    let batches = &[fixtures::batch_of(Values::Noise(RECORD_BYTES), 0, BATCH_BYTES, Codec::None)];
    let (partitions, acks, connections, window) = (1, -1, 1, 5);
    let pump =
        Pump { topic: TOPIC, partitions, acks, connections, window, requests: REQUESTS, batches };
    println!("\n| {ONE_PRODUCER} | floor, MiB/s | Vltava |\n|{}", " --- |".repeat(3));
    let mut ratios = Vec::new();
    for repetition in 0..options.repetitions() {
        let (mut of_floor, mut of_vltava) = (0.0, 0.0);
        for is_floor in turn(&[true, false], repetition) {
            if *is_floor {
                of_floor = on_floor(&pump)?;
            } else {
                of_vltava = on_vltava(&pump, &tools)?;
            }
        }
        println!("| repetition {} | {of_floor:.1} | {of_vltava:.1} |", repetition + 1);
        ratios.push(of_vltava / of_floor);
    }
    println!("| ratio to the floor, and its target | {} |", against(ratios, TARGET));
    Ok(())
}

fn on_floor(pump: &Pump<'_>) -> Result<f64, BenchError> {
    let floor = Floor::start(Kind::Fsync, 1, 1)?;
    let (rate, _) = produce(pump, floor.addresses[0])?;
    floor.check(&pump.batches[0], &[pump.requests as u64])?;
    Ok(rate)
}

fn on_vltava(pump: &Pump<'_>, tools: &Tools) -> Result<f64, BenchError> {
    let target = Target::start(Kind::Fsync, tools)?;
    target.client()?.create_lasting_topic(TOPIC, 1)?;
    let (rate, produced) = produce(pump, target.address())?;
    read_back(target.address(), (TOPIC, 1), 1, produced)?;
    target.stop()?;
    Ok(rate)
}

/// Returns the mebibytes per second, and what was produced.
fn produce(pump: &Pump<'_>, address: SocketAddr) -> Result<(f64, Contents), BenchError> {
    // The disk must not be busy with the previous run.
    rustix::fs::sync();
    let started = Instant::now();
    let produced = pump.run(address)?;
    let mebibytes = (pump.requests * pump.batches[0].bytes.len()) as f64 / MEBIBYTE;
    Ok((mebibytes / started.elapsed().as_secs_f64(), produced))
}
