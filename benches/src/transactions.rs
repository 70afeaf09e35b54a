//! How large the coordinators' topics are after many transactions.
//!
//! Each transaction writes a record and commits an offset, as programs that read, process and write do.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

use crate::client::Client;
use crate::error::{BenchError, foreign};
use crate::vltava::{Broker, find_or_build, scratch};

const TOPIC: &str = "results";
const GROUP: &str = "readers";
const COORDINATOR_TOPICS: [&str; 2] = ["__transaction_state", "__consumer_offsets"];
/// More than these topics have.
const COORDINATOR_PARTITIONS: i32 = 100;
const TIMEOUT: Duration = Duration::from_mins(1);
/// The time between two lines.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const MEBIBYTE: f64 = 1_048_576.0;

/// How many transactions.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of transactions.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    count: u64,
    /// The number of producers, each with its own transactional id.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(i32).range(1..=1000))]
    producers: i32,
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
}

/// Runs the transactions, and prints the size of both topics every ten seconds.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let dir = scratch()?;
    let broker = Broker::start(&binary, dir.path(), &["log.durability=page-cache"])?;
    let mut client = Client::connect(broker.address())?;
    client.create_ready_topic(TOPIC, options.producers)?;
    let (begun, done) = (Instant::now(), AtomicU64::new(0));
    thread::scope(|scope| {
        let work = |partition| {
            let done = &done;
            let bootstrap = broker.address().to_string();
            move || commit_until(&bootstrap, partition, done, options.count)
        };
        let producers: Vec<_> =
            (0..options.producers).map(|partition| scope.spawn(work(partition))).collect();
        while producers.iter().any(|producer| !producer.is_finished()) {
            thread::sleep(POLL_INTERVAL);
            let count = done.load(Ordering::Relaxed).min(options.count);
            let seconds = begun.elapsed().as_secs_f64();
            print!("{seconds:>6.0} s {count:>10} transactions");
            for topic in COORDINATOR_TOPICS {
                let bytes = client.log_bytes(topic, COORDINATOR_PARTITIONS)?;
                print!("  {topic} {:.1} MiB", bytes as f64 / MEBIBYTE);
            }
            println!();
        }
        for producer in producers {
            producer
                .join()
                .expect("a producer does not panic")
                .map_err(foreign("a transaction"))?;
        }
        Ok(())
    })
}

/// Commits transactions until all producers together have made `count`.
fn commit_until(
    bootstrap: &str,
    partition: i32,
    done: &AtomicU64,
    count: u64,
) -> Result<(), KafkaError> {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("transactional.id", format!("producer-{partition}"))
        .set("linger.ms", "0")
        .create()?;
    let consumer: BaseConsumer =
        ClientConfig::new().set("bootstrap.servers", bootstrap).set("group.id", GROUP).create()?;
    let group = consumer.group_metadata().expect("it has a group");
    producer.init_transactions(TIMEOUT)?;
    while done.fetch_add(1, Ordering::Relaxed) < count {
        producer.begin_transaction()?;
        let record = BaseRecord::<str, str>::to(TOPIC).partition(partition).payload("result");
        producer.send(record).map_err(|(error, _)| error)?;
        let mut offsets = TopicPartitionList::new();
        let next = Offset::Offset(done.load(Ordering::Relaxed) as i64);
        offsets.add_partition_offset(TOPIC, partition, next)?;
        producer.send_offsets_to_transaction(&offsets, &group, TIMEOUT)?;
        producer.commit_transaction(TIMEOUT)?;
    }
    Ok(())
}
