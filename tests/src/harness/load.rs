//! Idempotent producers that keep producing while the broker is killed, and an audit of the result.
//!
//! Every record contains its producer and its number among that producer's records for the partition. So the
//! audit needs no log of attempts: an acknowledged record must be at its offset, no record may appear twice,
//! and each producer's records must be in the order of their numbers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use rdkafka::types::RDKafkaErrorCode;

use super::{Failed, RawClient, RawRecord, Tested, batch, requests};

/// How long the producers may take to deliver pending records once the broker is up.
const FLUSH_DEADLINE: Duration = Duration::from_mins(1);
/// Kafka's error code: ask another node.
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
/// A producer sends this many records to one partition, and then pauses: at most 400 records a second, in 100
/// batches. More would test nothing else, but take the processor from the tests that run beside it.
const BURST: u64 = 4;
const PAUSE: Duration = Duration::from_millis(10);

/// One acknowledged record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledged {
    /// Index into the load's topics.
    pub topic: usize,
    pub partition: i32,
    /// The offset from the broker's response; negative if the client does not know it, because the first
    /// response was lost with its connection.
    pub offset: i64,
    /// The producer that made it.
    pub producer: u32,
    /// How many records the same producer has made before it.
    pub number: u64,
}

/// All responses to the producers, in the order in which they arrived.
#[derive(Debug, Default)]
struct Ledger {
    acknowledged: Vec<Acknowledged>,
    failed: Vec<String>,
}

struct Context {
    topics: Arc<Vec<String>>,
    ledger: Arc<Mutex<Ledger>>,
}

impl ClientContext for Context {
    // These tests kill brokers on purpose, so the clients need not log it.
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, _: KafkaError, _: &str) {}
}

impl ProducerContext for Context {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let mut ledger = self.ledger.lock().expect("no holder of the ledger panics");
        match result {
            Err((error, _)) => ledger.failed.push(error.to_string()),
            Ok(message) => {
                let topic = self.topics.iter().position(|topic| topic == message.topic());
                let parsed = message.payload().and_then(parse);
                let (Some(topic), Some((producer, number))) = (topic, parsed) else {
                    ledger.failed.push("delivery of a record that nobody made".into());
                    return;
                };
                let (partition, offset) = (message.partition(), message.offset());
                let record = Acknowledged { topic, partition, offset, producer, number };
                ledger.acknowledged.push(record);
            }
        }
    }
}

/// Running producers; [`Load::finish`] stops them.
pub struct Load {
    topics: Arc<Vec<String>>,
    ledger: Arc<Mutex<Ledger>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Tested>>,
}

impl Load {
    /// Starts `producers` idempotent producers with acks=all for all partitions of all topics.
    pub fn start(
        bootstrap: &str,
        topics: &[String],
        partitions: i32,
        producers: u32,
    ) -> Tested<Load> {
        let topics = Arc::new(topics.to_vec());
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let stop = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        for producer in 0..producers {
            let context = Context { topics: Arc::clone(&topics), ledger: Arc::clone(&ledger) };
            let client: ThreadedProducer<Context> = ClientConfig::new()
                .set("bootstrap.servers", bootstrap)
                .set("enable.idempotence", "true")
                .set("acks", "all")
                .set("linger.ms", "1")
                .set("batch.num.messages", "20")
                .set("message.timeout.ms", "120000")
                .set("reconnect.backoff.ms", "20")
                .set("reconnect.backoff.max.ms", "200")
                .set("retry.backoff.ms", "20")
                .set("queue.buffering.max.messages", "2000")
                .create_with_context(context)?;
            let (topics, stop) = (Arc::clone(&topics), Arc::clone(&stop));
            threads.push(std::thread::spawn(move || {
                produce(&client, producer, &topics, partitions, &stop)
            }));
        }
        Ok(Load { topics, ledger, stop, threads })
    }

    /// The number of acknowledged records so far.
    pub fn count(&self) -> usize {
        self.ledger.lock().expect("no holder of the ledger panics").acknowledged.len()
    }

    /// A copy of the acknowledged records so far.
    pub fn acknowledged(&self) -> Vec<Acknowledged> {
        self.ledger.lock().expect("no holder of the ledger panics").acknowledged.clone()
    }

    /// Waits until `more` additional records are acknowledged.
    ///
    /// Errors: it takes longer than `deadline`.
    pub fn await_more(&self, more: usize, deadline: Duration) -> Tested {
        let (start, end) = (self.count(), Instant::now() + deadline);
        while self.count() < start + more {
            if Instant::now() >= end {
                let count = self.count() - start;
                return Err(Failed::from(format!("{count} of {more} records in {deadline:?}")));
            }
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Stops the producers, waits for pending records, and returns everything acknowledged.
    ///
    /// Errors: a producer could not deliver a record, or got a sequence error.
    pub fn finish(mut self) -> Tested<Vec<Acknowledged>> {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().map_err(|_| "a producer's thread panicked")??;
        }
        let ledger = self.ledger.lock().expect("no holder of the ledger panics");
        match ledger.failed.first() {
            None => Ok(ledger.acknowledged.clone()),
            Some(first) => {
                Err(Failed::from(format!("{} deliveries failed: {first}", ledger.failed.len())))
            }
        }
    }

    /// The topics that are produced to.
    pub fn topics(&self) -> &[String] {
        &self.topics
    }
}

impl Drop for Load {
    /// After a failure, the producers must not burden the tests that follow.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn produce(
    client: &ThreadedProducer<Context>,
    producer: u32,
    topics: &[String],
    partitions: i32,
    stop: &AtomicBool,
) -> Tested {
    let key = producer.to_string();
    let mut first = 0_u64;
    'records: while !stop.load(Ordering::Relaxed) {
        for (topic, partition) in
            topics.iter().flat_map(|it| (0..partitions).map(move |at| (it, at)))
        {
            for number in first..first + BURST {
                let value =
                    format!("{producer} {number} {}", "x".repeat(number as usize * 13 % 300));
                let mut record =
                    BaseRecord::to(topic).partition(partition).key(&key).payload(&value);
                while let Err((error, same)) = client.send(record) {
                    if error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
                        return Err(Failed::from(format!("producer {producer}: {error}")));
                    }
                    if stop.load(Ordering::Relaxed) {
                        break 'records;
                    }
                    record = same;
                    std::thread::sleep(PAUSE);
                }
            }
            std::thread::sleep(PAUSE);
        }
        first += BURST;
    }
    Ok(client.flush(FLUSH_DEADLINE)?)
}

/// The producer and the number in a record's value.
pub fn parse(value: &[u8]) -> Option<(u32, u64)> {
    let mut words = std::str::from_utf8(value).ok()?.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

/// Reads all records and compares them with the acknowledged ones: nothing lost, no duplicates, no gaps
/// between offsets, each producer's records in order.
pub fn audit(
    bootstrap: &str,
    topics: &[String],
    partitions: i32,
    acknowledged: &[Acknowledged],
) -> Tested {
    let mut found = HashMap::new();
    for (topic, name) in topics.iter().enumerate() {
        for partition in 0..partitions {
            let mut last_of_producer: HashMap<u32, u64> = HashMap::new();
            let (mut leader, records) = read_from_leader(bootstrap, name, partition)?;
            for (offset, record) in records {
                let value = record.value.unwrap_or_default();
                let made = parse(&value).ok_or(format!("{name} [{partition}] {offset}: torn"))?;
                if let Some(before) = last_of_producer.insert(made.0, made.1)
                    && before >= made.1
                {
                    let near = batches_near(&mut leader, name, partition, offset)?;
                    return Err(Failed::from(format!(
                        "{name} [{partition}] {offset}: record {} of producer {} after {before}\n{near}",
                        made.1, made.0
                    )));
                }
                found.insert((topic, partition, offset), made);
            }
        }
    }
    let is_there = |record: &&Acknowledged| {
        let made = (record.producer, record.number);
        if record.offset < 0 {
            let place = (record.topic, record.partition);
            return found.iter().any(|(at, it)| (at.0, at.1) == place && *it == made);
        }
        found.get(&(record.topic, record.partition, record.offset)) == Some(&made)
    };
    let lost = acknowledged.iter().filter(|record| !is_there(record));
    let lost: Vec<_> = lost.collect();
    match lost.first() {
        None => Ok(()),
        Some(first) => {
            let there = found.get(&(first.topic, first.partition, first.offset));
            let ends = (0..partitions).map(|partition| {
                let of_it = found.keys().filter(|at| (at.0, at.1) == (first.topic, partition));
                of_it.map(|at| at.2 + 1).max().unwrap_or_default()
            });
            Err(Failed::from(format!(
                "{} of {} acknowledged records lost, first {first:?}, there is {there:?}, ends {:?}",
                lost.len(),
                acknowledged.len(),
                ends.collect::<Vec<_>>()
            )))
        }
    }
}

/// The producers of the batches around an offset, one line per batch.
fn batches_near(
    client: &mut RawClient,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Tested<String> {
    const BEFORE: i64 = 100;
    const BATCHES: usize = 60;
    let mut request = requests::fetch_request(topic, (offset - BEFORE).max(0));
    request.topics[0].partitions[0].partition = partition;
    let answer = requests::fetch_with(client, &request)?;
    let mut lines = Vec::new();
    for batch in batch::split(&answer.records.unwrap_or_default())?.iter().take(BATCHES) {
        let made = batch.records()?.into_iter().map(|record| {
            let made = parse(&record.value.unwrap_or_default());
            made.map_or("?".to_owned(), |(producer, number)| format!("{producer}:{number}"))
        });
        let (made, (id, epoch, sequence)) = (made.collect::<Vec<_>>(), batch.producer());
        lines.push(format!(
            "{} of leader epoch {}, producer id {id} epoch {epoch} sequence {sequence}: {}",
            batch.base_offset,
            batch.leader_epoch,
            made.join(" ")
        ));
    }
    Ok(lines.join("\n"))
}

/// Like [`read`], from whichever node leads, also if leadership moves meanwhile. Returns the last leader.
pub fn read_from_leader(
    bootstrap: &str,
    topic: &str,
    partition: i32,
) -> Tested<(RawClient, Vec<(i64, RawRecord)>)> {
    let mut records = Vec::new();
    loop {
        let mut leader = requests::leader(bootstrap, topic, partition)?;
        if read_to_end(&mut leader, topic, partition, &mut records)? {
            return Ok((leader, records));
        }
    }
}

/// All records of a partition with their offsets. Fails if there is a gap.
pub fn read(client: &mut RawClient, topic: &str, partition: i32) -> Tested<Vec<(i64, RawRecord)>> {
    let mut records = Vec::new();
    if read_to_end(client, topic, partition, &mut records)? {
        return Ok(records);
    }
    Err(Failed::from(format!("{topic} [{partition}]: this node does not lead it")))
}

/// Adds the following records, up to the end. Returns whether the node led until then.
fn read_to_end(
    client: &mut RawClient,
    topic: &str,
    partition: i32,
    records: &mut Vec<(i64, RawRecord)>,
) -> Tested<bool> {
    let mut next = records.last().map_or(0, |(offset, _)| offset + 1);
    loop {
        let mut request = requests::fetch_request(topic, next);
        request.topics[0].partitions[0].partition = partition;
        let answer = requests::fetch_with(client, &request)?;
        if answer.error_code == NOT_LEADER_OR_FOLLOWER {
            return Ok(false);
        }
        if answer.error_code != 0 {
            let code = answer.error_code;
            return Err(Failed::from(format!("{topic} [{partition}] {next}: error {code}")));
        }
        let batches = batch::split(&answer.records.unwrap_or_default())?;
        for batch in &batches {
            if batch.base_offset != next {
                let got = batch.base_offset;
                return Err(Failed::from(format!("{topic} [{partition}]: {got} follows {next}")));
            }
            for (record, offset) in batch.records()?.into_iter().zip(next..) {
                records.push((offset, record));
            }
            next = batch.end_offset();
        }
        if batches.is_empty() {
            let gap = next != answer.high_watermark;
            let end = answer.high_watermark;
            return if gap {
                Err(Failed::from(format!("{topic} [{partition}]: ends at {next}, not {end}")))
            } else {
                Ok(true)
            };
        }
    }
}
