//! Compacted topics on three nodes, with real clients, while nodes are killed.
//!
//! Whoever reads such a topic must find the last value of each key, and the topic must stay small.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{Offset, TopicPartitionList};
use vltava_tests::harness::{self, Cluster, RawClient, Tested, requests};

use crate::suite::BINARY;

const NODES: usize = 3;
const PARTITIONS: i32 = 2;
const KEYS: usize = 300;
const ROUNDS: usize = 8;
const RECORDS: usize = 4_000;
const DEADLINE: Duration = Duration::from_mins(2);
const CONFIGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("internal.segment.bytes", "50000"),
    ("min.cleanable.dirty.ratio", "0.2"),
    ("delete.retention.ms", "200"),
];

/// What a reader finds: the last value of each key, and how many records it had to read.
#[derive(Debug, Default)]
struct Found {
    table: BTreeMap<String, String>,
    records: usize,
    tombstones: usize,
}

pub(super) fn a_table_survives() -> Tested {
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let often = |options: harness::BrokerOptions, _| options.set("log.cleaner.backoff.ms", "200");
    let mut cluster = Cluster::start_with(BINARY, NODES, often)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "table", PARTITIONS, &CONFIGS)?;
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("enable.idempotence", "true")
        // A batch must fit into a segment.
        .set("batch.size", "10000")
        .create()?;
    let mut table = BTreeMap::new();
    for round in 0..ROUNDS {
        for number in 0..RECORDS {
            let key = random.random_range(0..KEYS).to_string();
            if random.random_range(0..10) == 0 {
                let deleted = BaseRecord::<str, str>::to(&topic).key(&key);
                producer.send(deleted).map_err(|(error, _)| error)?;
                table.remove(&key);
            } else {
                let value = format!("{round}-{number}-{}", "x".repeat(random.random_range(0..80)));
                let record = BaseRecord::to(&topic).key(&key).payload(&value);
                producer.send(record).map_err(|(error, _)| error)?;
                table.insert(key, value);
            }
        }
        producer.flush(DEADLINE)?;
        let found = read(&cluster.bootstrap(), &topic)?;
        assert!(found.table == table, "the table is another one after round {round}");
        let victim = random.random_range(1..=NODES);
        cluster.node(victim).kill9()?;
        cluster.node(victim).restart()?;
    }
    // Only the newest segments still have all their records.
    let end = Instant::now() + DEADLINE;
    loop {
        let found = read(&cluster.bootstrap(), &topic)?;
        assert!(found.table == table, "the table is another one at the end");
        if found.records < 3 * KEYS + 2 * RECORDS / 5 && found.tombstones < RECORDS / 10 {
            return Ok(());
        }
        assert!(
            Instant::now() < end,
            "{} records and {} tombstones are left\n{}",
            found.records,
            found.tombstones,
            cluster.stderr_tails()
        );
    }
}

/// Reads a whole topic.
fn read(bootstrap: &str, topic: &str) -> Tested<Found> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "reader")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .create()?;
    let mut partitions = TopicPartitionList::new();
    for partition in 0..PARTITIONS {
        partitions.add_partition_offset(topic, partition, Offset::Beginning)?;
    }
    consumer.assign(&partitions)?;
    let (mut found, mut ended) = (Found::default(), 0);
    let end = Instant::now() + DEADLINE;
    while ended < PARTITIONS {
        assert!(Instant::now() < end, "a partition has no end");
        match consumer.poll(Duration::from_secs(1)) {
            Some(Ok(record)) => {
                let key = String::from_utf8_lossy(record.key().unwrap_or_default()).into_owned();
                found.records += 1;
                if let Some(value) = record.payload() {
                    found.table.insert(key, String::from_utf8_lossy(value).into_owned());
                } else {
                    found.tombstones += 1;
                    found.table.remove(&key);
                }
            }
            Some(Err(KafkaError::PartitionEOF(_))) => ended += 1,
            // It tries again, also while a node is down.
            Some(Err(_)) | None => {}
        }
    }
    Ok(found)
}
