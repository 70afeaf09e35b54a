//! Producers and consumers of librdkafka whose calls wait for their outcome.

use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::OwnedMessage;
use rdkafka::producer::{BaseRecord, DeliveryResult, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext, Message, Offset, TopicPartitionList};
use vltava_kit::{Tested, eventually};

/// The longest wait. It can make a test fail, but never pass, so it is generous.
pub(crate) const DEADLINE: Duration = Duration::from_mins(2);

/// The settings of a client that reconnects and retries quickly.
pub(crate) fn config(bootstrap: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("reconnect.backoff.ms", "20")
        .set("reconnect.backoff.max.ms", "200")
        .set("retry.backoff.ms", "20");
    config
}

/// An idempotent producer for one topic.
pub(crate) struct Writer {
    pub(crate) producer: ThreadedProducer<Deliveries>,
    topic: String,
    outcomes: Receiver<KafkaResult<()>>,
    /// The number of records whose outcome is not known yet.
    pending: usize,
}

/// Forwards the outcome of each record to its [`Writer`].
pub(crate) struct Deliveries(Sender<KafkaResult<()>>);

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let _ = self.0.send(result.as_ref().map(drop).map_err(|(error, _)| error.clone()));
    }
}

impl Writer {
    pub(crate) fn new(config: &ClientConfig, topic: &str) -> Tested<Self> {
        let (sender, outcomes) = mpsc::channel();
        let mut config = config.clone();
        // Small batches keep several requests in flight.
        config.set("enable.idempotence", "true").set("batch.num.messages", "20");
        let producer = config.create_with_context(Deliveries(sender))?;
        Ok(Self { producer, topic: topic.to_owned(), outcomes, pending: 0 })
    }

    /// Sends records, and does not wait for their acknowledgements.
    pub(crate) fn send(&mut self, partition: i32, values: &[impl AsRef<str>]) -> Tested {
        for value in values {
            let record = BaseRecord::<(), str>::to(&self.topic).partition(partition);
            self.producer.send(record.payload(value.as_ref())).map_err(|(error, _)| error)?;
            self.pending += 1;
        }
        Ok(())
    }

    /// Sends records, and waits until they and all earlier ones are acknowledged.
    pub(crate) fn write(&mut self, partition: i32, values: &[impl AsRef<str>]) -> Tested {
        self.send(partition, values)?;
        for _ in 0..std::mem::take(&mut self.pending) {
            self.outcomes.recv_timeout(DEADLINE).map_err(|_| "a record is not acknowledged")??;
        }
        Ok(())
    }
}

fn consumer_config(config: &ClientConfig) -> ClientConfig {
    let mut config = config.clone();
    config
        .set("group.id", "readers")
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("heartbeat.interval.ms", "200")
        .set("fetch.wait.max.ms", "50");
    config
}

/// A new member of the group that reads `topic`.
pub(crate) fn member(config: &ClientConfig, topic: &str) -> Tested<BaseConsumer> {
    let member: BaseConsumer = consumer_config(config).create()?;
    member.subscribe(&[topic])?;
    Ok(member)
}

/// Polls a member until it has received at least `count` records.
pub(crate) fn receive(member: &BaseConsumer, count: usize) -> Tested<Vec<OwnedMessage>> {
    let mut records = Vec::new();
    eventually(&format!("{count} records are received"), || {
        drain(member, &mut records);
        Ok(records.len() >= count)
    })?;
    Ok(records)
}

/// Commits the offset that follows a record.
pub(crate) fn commit_after(member: &BaseConsumer, record: &OwnedMessage) -> Tested {
    let mut offsets = TopicPartitionList::new();
    let next = Offset::Offset(record.offset() + 1);
    offsets.add_partition_offset(record.topic(), record.partition(), next)?;
    Ok(member.commit(&offsets, CommitMode::Sync)?)
}

/// Returns all values in partition 0 of a topic, once there are at least `count`.
pub(crate) fn read(config: &ClientConfig, topic: &str, count: usize) -> Tested<Vec<String>> {
    let reader: BaseConsumer =
        consumer_config(config).set("enable.partition.eof", "true").create()?;
    let mut partitions = TopicPartitionList::new();
    let mut records = Vec::new();
    partitions.add_partition_offset(topic, 0, Offset::Beginning)?;
    reader.assign(&partitions)?;
    eventually(&format!("{topic} has {count} records"), || {
        Ok(drain(&reader, &mut records) && records.len() >= count)
    })?;
    Ok(values(&records))
}

/// Takes the records that have arrived. Returns true if it stops at the end of a partition.
fn drain(consumer: &BaseConsumer, records: &mut Vec<OwnedMessage>) -> bool {
    while let Some(event) = consumer.poll(Duration::ZERO) {
        match event {
            Ok(record) => records.push(record.detach()),
            Err(KafkaError::PartitionEOF(_)) => return true,
            // librdkafka recovers by itself. The test runner shows this line only after a failure.
            Err(error) => eprintln!("a consumer reports: {error}"),
        }
    }
    false
}

pub(crate) fn values(records: &[OwnedMessage]) -> Vec<String> {
    let payloads = records.iter().map(|record| record.payload().unwrap_or_default());
    payloads.map(|payload| String::from_utf8_lossy(payload).into_owned()).collect()
}
