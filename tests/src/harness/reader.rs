//! Reads the committed records of a topic with librdkafka, outside of any group: once, or continuously.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use super::{Clients, Failed, Tested};

const DEADLINE: Duration = Duration::from_mins(2);
const POLL: Duration = Duration::from_millis(100);

/// A record that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
}

/// The records of each partition, in the order in which they were read.
pub type Records = Vec<Vec<Record>>;

/// Follows all partitions of a topic from their beginning.
pub struct Reader {
    records: Arc<Mutex<Records>>,
    /// After a restart, it reads from the beginning again.
    pub client: Clients,
}

impl Reader {
    /// Starts to read with settings that begin as [`reader_config`]. `partitions` may grow.
    pub fn start(config: &ClientConfig, topic: &str, partitions: Arc<AtomicI32>) -> Self {
        let records = Arc::new(Mutex::new(Records::new()));
        let config = config.clone();
        let topic = topic.to_owned();
        let read = Arc::clone(&records);
        let client = Clients::spawn(move |stop| {
            let consumer = create(&config)?;
            let mut assigned = 0;
            while !stop.load(Ordering::Relaxed) {
                let count = partitions.load(Ordering::Relaxed);
                if count > assigned {
                    read.lock().resize(count as usize, Vec::new());
                    consumer.incremental_assign(&from_beginning(&topic, assigned..count)?)?;
                    assigned = count;
                }
                match consumer.poll(POLL) {
                    Some(Ok(message)) => add(&mut read.lock(), &message),
                    Some(Err(_)) => consumer.context().check_position()?,
                    None => {}
                }
            }
            read.lock().clear();
            Ok(())
        });
        Self { records, client }
    }

    /// What it has read so far. It waits while the guard exists.
    ///
    /// Errors: the reader has failed.
    pub fn records(&self) -> Tested<MutexGuard<'_, Records>> {
        self.client.check().map(|()| self.records.lock())
    }

    /// The number of records so far, by partition.
    pub fn counts(&self) -> Tested<BTreeMap<i32, u64>> {
        Ok((0..).zip(self.records()?.iter().map(|it| it.len() as u64)).collect())
    }
}

/// The settings of a reader that reconnects quickly. librdkafka needs a group, but does not join it.
pub fn reader_config(bootstrap: &str, group: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("group.id", group)
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "error")
        .set("isolation.level", "read_committed")
        .set("reconnect.backoff.max.ms", "200");
    config
}

/// Reads a topic up to its end.
pub fn read_topic(bootstrap: &str, topic: &str, partitions: i32) -> Tested<Records> {
    let mut config = reader_config(bootstrap, "reader");
    config.set("enable.partition.eof", "true").set("fetch.wait.max.ms", "50");
    let consumer = create(&config)?;
    consumer.assign(&from_beginning(topic, 0..partitions)?)?;
    let (mut records, mut ended) = (vec![Vec::new(); partitions as usize], BTreeSet::new());
    let end = Instant::now() + DEADLINE;
    while ended.len() < records.len() {
        if Instant::now() >= end {
            return Err(Failed::from(format!(
                "{topic}: only the partitions {ended:?} have an end"
            )));
        }
        match consumer.poll(POLL) {
            Some(Ok(message)) => add(&mut records, &message),
            Some(Err(KafkaError::PartitionEOF(partition))) => drop(ended.insert(partition)),
            Some(Err(_)) => consumer.context().check_position()?,
            None => {}
        }
    }
    Ok(records)
}

fn create(config: &ClientConfig) -> Tested<BaseConsumer<Context>> {
    Ok(config.create_with_context(Context::default())?)
}

#[derive(Default)]
struct Context {
    /// Why the client would have reset its position.
    reset: OnceLock<String>,
}

impl Context {
    /// Fails if the broker has rejected the position of a reader. After other errors, the client continues.
    fn check_position(&self) -> Tested {
        self.reset.get().map_or(Ok(()), |reason| Err(reason.into()))
    }
}

impl ClientContext for Context {
    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() == Some(RDKafkaErrorCode::AutoOffsetReset) {
            self.reset.get_or_init(|| format!("the position is rejected: {reason}"));
        }
    }
}

impl ConsumerContext for Context {}

fn from_beginning(topic: &str, partitions: Range<i32>) -> Tested<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for partition in partitions {
        list.add_partition_offset(topic, partition, Offset::Beginning)?;
    }
    Ok(list)
}

fn add(records: &mut Records, message: &BorrowedMessage<'_>) {
    let (key, value) = (message.key().map(Vec::from), message.payload().map(Vec::from));
    records[message.partition() as usize].push(Record { offset: message.offset(), key, value });
}
