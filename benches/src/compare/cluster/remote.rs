//! Measures a cluster that is already running, of Vltava or of Kafka, with [the loads](super::driver) of
//! `compare --cluster`.
//!
//! Each load gets a new topic with a random name. No other topic is written, read or deleted. A load has
//! figures only if each acknowledged record is read back from the offset in its acknowledgement.

use clap::{Args, value_parser};
use vltava_kit::requests::unique;

use super::driver::{self, Ack, LARGE_BYTES, SMALL_BYTES};
use super::{MEBIBYTES, NODES, PACED_SECONDS, PARTITIONS, RATE};
use crate::client::{Client, LASTING, resolve, until_served};
use crate::compare::contents::read_partition;
use crate::compare::loads::open_loop::{
    WARM_UP_SHARE, empty_histogram, microseconds, milliseconds,
};
use crate::error::BenchError;

/// The cluster, and the size of the loads. The limits bound the memory for the acknowledgements.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The addresses of the cluster, without TLS and without a login.
    #[arg(long, value_name = "HOST:PORT,...")]
    bootstrap: String,
    /// The number of partitions of each topic.
    #[arg(long, default_value_t = PARTITIONS, value_parser = value_parser!(i32).range(1..=1_000))]
    partitions: i32,
    /// The number of replicas of each partition.
    #[arg(long, default_value_t = NODES as i16, value_parser = value_parser!(i16).range(1..))]
    replicas: i16,
    /// How much is produced as fast as possible, in records of 1 KiB.
    #[arg(long, default_value_t = MEBIBYTES, value_parser = value_parser!(u64).range(1..=32_768))]
    mebibytes: u64,
    /// The number of records of 100 bytes that are due each second while the latency is measured.
    #[arg(long, default_value_t = RATE, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// The duration of the load at that rate.
    #[arg(long, default_value_t = PACED_SECONDS, value_parser = value_parser!(u32).range(1..=300))]
    seconds: u32,
    /// How often both loads run.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=100))]
    repetitions: u32,
}

/// Prints a line for each repetition.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let Options { bootstrap, mebibytes, rate, seconds, .. } = options;
    println!(
        "| repetition | produced, MB/s | ack p50 at {rate} records/s, ms | p99 | p99.9 | max \
         | records acknowledged and read back |\n|{}",
        " --- |".repeat(7)
    );
    for repetition in 1..=options.repetitions {
        let bytes = mebibytes << 20;
        let (flooded, took) = options.checked(LARGE_BYTES, |topic| {
            driver::flood(bootstrap, topic, bytes / LARGE_BYTES as u64)
        })?;
        let (paced, ()) = options.checked(SMALL_BYTES, |topic| {
            Ok((driver::paced(bootstrap, topic, *rate, *seconds)?, ()))
        })?;
        let mut latencies = empty_histogram();
        let warm_up = (paced.len() / WARM_UP_SHARE) as u64;
        for ack in paced.iter().filter(|ack| ack.number >= warm_up) {
            latencies.saturating_record(microseconds(ack.at - ack.due));
        }
        let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|it| milliseconds(&latencies, it));
        println!(
            "| {repetition} | {:.1} | {p50:.2} | {p99:.2} | {p999:.2} | {max:.2} | {} |",
            bytes as f64 / 1e6 / took.as_secs_f64(),
            flooded.len() + paced.len()
        );
    }
    Ok(())
}

impl Options {
    /// Connects to the first address that accepts a connection.
    fn connect(&self) -> Result<Client, BenchError> {
        let mut failures = Vec::new();
        for name in self.bootstrap.split(',') {
            match resolve(name).and_then(Client::connect) {
                Ok(client) => return Ok(client),
                Err(error) => failures.push(format!("cannot connect to {name}: {error}")),
            }
        }
        Err(BenchError::Kit(failures.join("; ")))
    }

    /// Runs a load with values of this size on a new topic, and checks its acknowledgements. The topic is
    /// deleted afterwards. After a failure it stays, so that it can be examined.
    fn checked<T>(
        &self,
        bytes: usize,
        load: impl FnOnce(&str) -> Result<(Vec<Ack>, T), BenchError>,
    ) -> Result<(Vec<Ack>, T), BenchError> {
        let topic = unique("vltava-benches");
        let mut client = self.connect()?;
        client.create_topic_with(&topic, self.partitions, self.replicas, &[LASTING])?;
        let attempt = || -> Result<_, BenchError> {
            client.await_preferred_leaders(&topic)?;
            let (acks, figure) = load(&topic)?;
            let read = |partition| until_served(|| self.read(&topic, partition, bytes));
            let logs = (0..self.partitions).map(read).collect::<Result<Vec<_>, _>>()?;
            check(&acks, &logs)?;
            self.connect()?.delete_topic(&topic)?;
            Ok((acks, figure))
        };
        attempt().inspect_err(|_| eprintln!("vltava-benches: the topic {topic} was not deleted"))
    }

    /// Reads a partition from its leader.
    fn read(&self, topic: &str, partition: i32, bytes: usize) -> Result<Log, BenchError> {
        let leader = self.connect()?.leader(topic, partition)?;
        let mut log = Log::new();
        read_partition(leader, (topic, partition), |record| {
            log.push(record.value.and_then(|value| driver::number_of(value, bytes)));
        })?;
        Ok(log)
    }
}

/// The numbers of a partition's records, by offset. A damaged record has no number.
type Log = Vec<Option<u64>>;

/// Fails unless each acknowledged record is at its offset. A log may have additional records, because the
/// producer is not idempotent, and repeats a request whose response was lost.
fn check(acks: &[Ack], logs: &[Log]) -> Result<(), BenchError> {
    for Ack { number, partition, offset, .. } in acks {
        let log = usize::try_from(*partition).ok().and_then(|index| logs.get(index));
        let found = usize::try_from(*offset).ok().and_then(|index| log?.get(index));
        let consumed = match found {
            Some(Some(found)) if found == number => continue,
            Some(Some(other)) => format!("record {other}"),
            Some(None) => "a damaged record".to_owned(),
            None => "nothing".to_owned(),
        };
        let produced = format!("record {number} (partition {partition}, offset {offset})");
        return Err(BenchError::Mismatch { produced, consumed });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn check_rejects_a_lost_replaced_or_damaged_record() {
        let now = Instant::now();
        let acks = [(0, 0, 0), (1, 1, 0), (2, 1, 1)].map(|(number, partition, offset)| Ack {
            number,
            partition,
            offset,
            due: now,
            at: now,
        });
        let value = |number: u64, rest: &str| [&number.to_be_bytes()[..], rest.as_bytes()].concat();
        for (after_first, consumed) in [
            (vec![value(2, "vv")], None),
            (vec![value(2, "vv"), value(2, "vv")], None),
            (vec![], Some("nothing")),
            (vec![value(1, "vv"), value(2, "vv")], Some("record 1")),
            (vec![value(2, "vx")], Some("a damaged record")),
            (vec![value(2, "v")], Some("a damaged record")),
        ] {
            let mut log = vec![Some(1)];
            log.extend(after_first.iter().map(|value| driver::number_of(value, 10)));
            let error = check(&acks, &[vec![Some(0)], log]).err().map(|error| error.to_string());
            let expected = consumed.map(|consumed| {
                format!(
                    "{consumed} was consumed where record 2 (partition 1, offset 1) was produced"
                )
            });
            assert_eq!(error, expected, "{after_first:?}");
        }
    }
}
