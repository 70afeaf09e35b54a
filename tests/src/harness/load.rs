//! Idempotent producers that keep producing while the broker is killed, and an audit of the result.
//!
//! Every record contains its producer and its number among that producer's records for the partition. So the
//! audit needs no log of attempts: an acknowledged record must be at its offset, no record may appear twice,
//! and each producer's records must be in the order of their numbers.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::types::RDKafkaErrorCode;

use super::timeline::Span;
use super::{Clients, Failed, RawClient, RawRecord, Tested, batch, eventually, now_ms, requests};

/// How long the producers may take to deliver pending records once the broker is up.
const FLUSH_DEADLINE: Duration = Duration::from_mins(1);
/// Kafka's error code: ask another node.
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
/// Kafka's error code for a failed download, among other things.
const KAFKA_STORAGE_ERROR: i16 = 56;
/// How long a reader waits for a remote segment. A node repeats the error of a download for a few seconds.
const DOWNLOAD_DEADLINE: Duration = Duration::from_secs(30);
/// A producer sends this many records to one partition, and then pauses: at most 400 records a second, in 50
/// batches. More would test nothing else, but take CPU time from the tests that run beside it.
const BURST: u64 = 8;
const PAUSE: Duration = Duration::from_millis(20);
/// With this many records of a partition in flight, an idempotent librdkafka sends no more, and spins while
/// any are queued. So a producer holds them back until then, but at most [`HELD_BACK_MAX`].
const IN_FLIGHT_MAX: u64 = 5;
const HELD_BACK_MAX: u64 = 400;
/// More than a producer makes for one partition between two restores.
const NUMBERS_PER_RESTORE: u64 = 1_000_000;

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
    /// The time from its timestamp to its acknowledgement.
    pub delay_ms: i64,
    /// Its timestamp.
    pub sent_ms: i64,
}

impl Acknowledged {
    /// When it was sent and acknowledged.
    pub fn span(&self) -> Span {
        Span { sent_ms: self.sent_ms, acknowledged_ms: Some(self.sent_ms + self.delay_ms) }
    }
}

/// All responses to the producers, in the order in which they arrived.
#[derive(Debug, Default)]
struct Ledger {
    acknowledged: Vec<Acknowledged>,
    /// The number of acknowledged records by partition, of all topics.
    counts: BTreeMap<i32, u64>,
    failed: Vec<String>,
    /// The number with which the producers start.
    first_number: u64,
}

/// What a [`Load`] writes, and how fast.
#[derive(Debug, Clone)]
pub struct Shape {
    pub topics: Vec<String>,
    /// The number of partitions of each topic. It may grow while the load runs.
    pub partitions: Arc<AtomicI32>,
    pub producers: u32,
    /// The number of records that a producer sends to one partition at a time.
    pub burst: u64,
    /// The time between two bursts of a producer.
    pub pause: Duration,
}

/// The settings of an idempotent producer with acks=all that reconnects quickly.
pub fn producer_config(bootstrap: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("enable.idempotence", "true")
        .set("acks", "all")
        .set("linger.ms", "1")
        .set("batch.num.messages", "20")
        .set("message.timeout.ms", "120000")
        .set("reconnect.backoff.ms", "20")
        .set("reconnect.backoff.max.ms", "200")
        .set("retry.backoff.ms", "20")
        .set("queue.buffering.max.messages", "2000");
    config
}

/// How far one producer is in one partition.
struct Position {
    /// The number of the next record.
    next: u64,
    /// The number of records without an acknowledgement.
    pending: u64,
}

struct Context {
    topics: Arc<Vec<String>>,
    ledger: Arc<Mutex<Ledger>>,
    /// By the index of the topic, and the partition.
    positions: Mutex<HashMap<(usize, i32), Position>>,
}

impl Context {
    /// The numbers of the records to send to a partition now: a burst and those that were held back, or none.
    fn take_due(&self, place: (usize, i32), burst: Range<u64>) -> Range<u64> {
        let mut positions = self.positions.lock().expect("no holder of the positions panics");
        let position = positions.entry(place).or_insert(Position { next: burst.start, pending: 0 });
        let count = burst.end - position.next;
        if position.pending >= IN_FLIGHT_MAX && count <= HELD_BACK_MAX {
            return 0..0;
        }
        position.pending += count;
        std::mem::replace(&mut position.next, burst.end)..burst.end
    }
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
                let sent_ms = message.timestamp().to_millis().unwrap_or_else(now_ms);
                let delay_ms = now_ms() - sent_ms;
                let record =
                    Acknowledged { topic, partition, offset, producer, number, delay_ms, sent_ms };
                ledger.acknowledged.push(record);
                *ledger.counts.entry(partition).or_default() += 1;
                let mut positions =
                    self.positions.lock().expect("no holder of the positions panics");
                positions.entry((topic, partition)).and_modify(|position| position.pending -= 1);
            }
        }
    }
}

/// Running producers; [`Load::finish`] stops them.
pub struct Load {
    topics: Arc<Vec<String>>,
    ledger: Arc<Mutex<Ledger>>,
    pub clients: Clients,
}

impl Load {
    /// Starts `producers` idempotent producers with acks=all for all partitions of all topics.
    pub fn start(
        bootstrap: &str,
        topics: &[String],
        partitions: i32,
        producers: u32,
    ) -> Tested<Load> {
        let (topics, partitions) = (topics.to_vec(), Arc::new(partitions.into()));
        let shape = Shape { topics, partitions, producers, burst: BURST, pause: PAUSE };
        Self::start_with(&producer_config(bootstrap), &shape)
    }

    /// Starts producers with other settings than [`producer_config`], or of another shape.
    pub fn start_with(config: &ClientConfig, shape: &Shape) -> Tested<Load> {
        let topics = Arc::new(shape.topics.clone());
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        // An invalid setting fails here, and not later in a thread.
        config.create_native_config()?;
        let mut clients = Clients::default();
        for producer in 0..shape.producers {
            let topics = Arc::clone(&topics);
            let ledger = Arc::clone(&ledger);
            let config = config.clone();
            let shape = shape.clone();
            clients.push(move |stop| {
                let context = Context {
                    topics: Arc::clone(&topics),
                    ledger: Arc::clone(&ledger),
                    positions: Mutex::default(),
                };
                produce(&polled(config.create_with_context(context)?), producer, &shape, stop)
            });
        }
        Ok(Load { topics, ledger, clients })
    }

    /// Forgets all records except those that are `restored`. The producers must be stopped. All loads
    /// continue with the same unused number, so that their records can still be joined.
    pub fn rewind(&self, restored: Vec<Acknowledged>) {
        let mut ledger = self.ledger.lock().expect("no holder of the ledger panics");
        ledger.acknowledged = restored;
        ledger.first_number += NUMBERS_PER_RESTORE;
    }

    /// The number of acknowledged records so far by partition, of all topics.
    pub fn counts(&self) -> BTreeMap<i32, u64> {
        self.ledger.lock().expect("no holder of the ledger panics").counts.clone()
    }

    /// Checks that the producers are running and have delivered everything that is no longer pending.
    pub fn check(&self) -> Tested {
        self.clients.check()?;
        let ledger = self.ledger.lock().expect("no holder of the ledger panics");
        match ledger.failed.first() {
            None => Ok(()),
            Some(first) => {
                Err(Failed::from(format!("{} deliveries failed: {first}", ledger.failed.len())))
            }
        }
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

    /// Waits until `more` additional records are acknowledged in each partition that has any. Partitions with
    /// the same index in several topics count as one.
    pub fn await_more_in_each(&self, more: u64) -> Tested {
        let before = self.counts();
        eventually("every partition acknowledges records", || {
            Ok(self
                .counts()
                .iter()
                .all(|(at, now)| before.get(at).is_none_or(|it| *now >= it + more)))
        })
    }

    /// Stops the producers, waits for pending records, and returns everything acknowledged.
    ///
    /// Errors: a producer could not deliver a record, or got a sequence error.
    pub fn finish(mut self) -> Tested<Vec<Acknowledged>> {
        std::mem::take(&mut self.clients).finish()?;
        self.check()?;
        Ok(self.acknowledged())
    }

    /// The topics that are produced to.
    pub fn topics(&self) -> &[String] {
        &self.topics
    }
}

/// Handles the delivery reports on a thread, until the producer is dropped. The client spins for the last
/// millisecond of each poll, so the ten polls a second of its `ThreadedProducer` would cost 1 % of a core.
fn polled(producer: BaseProducer<Context>) -> Arc<BaseProducer<Context>> {
    let producer = Arc::new(producer);
    let weak = Arc::downgrade(&producer);
    std::thread::spawn(move || {
        while let Some(producer) = weak.upgrade() {
            producer.poll(Duration::from_secs(1));
        }
    });
    producer
}

fn produce(
    client: &BaseProducer<Context>,
    producer: u32,
    shape: &Shape,
    stop: &AtomicBool,
) -> Tested {
    let key = producer.to_string();
    let mut first =
        client.context().ledger.lock().expect("no holder of the ledger panics").first_number;
    'records: while !stop.load(Ordering::Relaxed) {
        let partitions = shape.partitions.load(Ordering::Relaxed);
        for place in (0..shape.topics.len()).flat_map(|it| (0..partitions).map(move |at| (it, at)))
        {
            let (topic, partition) = (&shape.topics[place.0], place.1);
            for number in client.context().take_due(place, first..first + shape.burst) {
                let value =
                    format!("{producer} {number} {}", "x".repeat(number as usize * 13 % 300));
                let mut record =
                    BaseRecord::to(topic).partition(partition).key(&key).payload(&value);
                while let Err((error, same)) = client.send(record) {
                    if !is_transient(&error) {
                        return Err(Failed::from(format!("producer {producer}: {error}")));
                    }
                    if stop.load(Ordering::Relaxed) {
                        break 'records;
                    }
                    record = same;
                    std::thread::sleep(PAUSE);
                }
            }
            std::thread::sleep(shape.pause);
        }
        first += shape.burst;
    }
    Ok(client.flush(FLUSH_DEADLINE)?)
}

/// Whether a producer will take a record later: its queue is full, or it does not know a new partition yet.
pub fn is_transient(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{QueueFull, UnknownPartition};
    matches!(error.rdkafka_error_code(), Some(QueueFull | UnknownPartition))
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
    let found = read_all(bootstrap, topics, partitions)?;
    if let Some(((topic, partition, offset), problem)) = first_out_of_order(&found) {
        let name = &topics[topic];
        let mut leader = requests::leader(bootstrap, name, partition)?;
        let near = batches_near(&mut leader, name, partition, offset)?;
        return Err(Failed::from(format!("{name} [{partition}] {offset}: {problem}\n{near}")));
    }
    check_acknowledged(&found, acknowledged)
}

/// The producer and the number of each record, by the index of its topic, its partition and its offset.
pub type Found = BTreeMap<(usize, i32, i64), (u32, u64)>;

/// Reads all records. Fails if there is a gap between offsets, or a record that no producer has made.
pub fn read_all(bootstrap: &str, topics: &[String], partitions: i32) -> Tested<Found> {
    let mut found = Found::new();
    for (topic, name) in topics.iter().enumerate() {
        for partition in 0..partitions {
            for (offset, record) in read_from_leader(bootstrap, name, partition)?.1 {
                let made = record.value.as_deref().and_then(parse);
                let made = made.ok_or_else(|| format!("{name} [{partition}] {offset}: torn"))?;
                found.insert((topic, partition, offset), made);
            }
        }
    }
    Ok(found)
}

/// The first record that repeats one of its producer, or has been overtaken by a later one.
fn first_out_of_order(found: &Found) -> Option<((usize, i32, i64), String)> {
    let mut last = HashMap::new();
    found.iter().find_map(|(at, &(producer, number))| {
        let before = last.insert((at.0, at.1, producer), number).filter(|it| *it >= number)?;
        Some((*at, format!("record {number} of producer {producer} after {before}")))
    })
}

/// Checks that every acknowledged record is at its offset.
pub fn check_acknowledged(found: &Found, acknowledged: &[Acknowledged]) -> Tested {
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
            let of_topic = found.keys().filter(|at| at.0 == first.topic);
            let ends: BTreeMap<_, _> = of_topic.map(|at| (at.1, at.2 + 1)).collect();
            Err(Failed::from(format!(
                "{} of {} acknowledged records lost, first {first:?}, there is {there:?}, ends {ends:?}",
                lost.len(),
                acknowledged.len(),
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
    let response = requests::fetch_with(client, &request)?;
    let mut lines = Vec::new();
    for batch in batch::split(&response.records.unwrap_or_default())?.iter().take(BATCHES) {
        let made = batch.records()?.into_iter().map(|record| {
            let made = parse(&record.value.unwrap_or_default());
            made.map_or("?".to_owned(), |(producer, number)| format!("{producer}:{number}"))
        });
        let made = made.collect::<Vec<_>>();
        let (id, epoch, sequence) = batch.producer();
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

/// All records of a partition with their offsets. Their `timestamp_delta` is relative to 1970. Fails if there
/// is a gap.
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
    let mut read_at = Instant::now();
    loop {
        let mut request = requests::fetch_request(topic, next);
        request.topics[0].partitions[0].partition = partition;
        let result = requests::fetch_with(client, &request)?;
        if result.error_code == NOT_LEADER_OR_FOLLOWER {
            return Ok(false);
        }
        let batches = batch::split(&result.records.unwrap_or_default())?;
        let is_early = result.error_code == 0 && batches.is_empty() && next < result.high_watermark;
        if (is_early || result.error_code == KAFKA_STORAGE_ERROR)
            && read_at.elapsed() < DOWNLOAD_DEADLINE
        {
            let partitions = partition..partition + 1;
            let request =
                requests::list_offsets_request(topic, partitions, requests::EARLIEST_LOCAL);
            let response = client.call(requests::LIST_OFFSETS_VERSION, &request)?;
            let local = &response.topics[0].partitions[0];
            if local.error_code == NOT_LEADER_OR_FOLLOWER {
                return Ok(false);
            }
            // This does not spin: a Fetch of remote records waits for their download.
            if next < local.offset {
                continue;
            }
        }
        read_at = Instant::now();
        if result.error_code != 0 {
            let code = result.error_code;
            return Err(Failed::from(format!("{topic} [{partition}] {next}: error {code}")));
        }
        for batch in &batches {
            if batch.base_offset != next {
                let got = batch.base_offset;
                return Err(Failed::from(format!("{topic} [{partition}]: {got} follows {next}")));
            }
            for (mut record, offset) in batch.records()?.into_iter().zip(next..) {
                record.timestamp_delta += batch.base_timestamp;
                records.push((offset, record));
            }
            next = batch.end_offset();
        }
        if batches.is_empty() {
            let gap = next != result.high_watermark;
            let end = result.high_watermark;
            return if gap {
                Err(Failed::from(format!("{topic} [{partition}]: ends at {next}, not {end}")))
            } else {
                Ok(true)
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One partition with these records of one producer.
    fn log(numbers: &[u64]) -> Found {
        (0..).zip(numbers).map(|(offset, number)| ((0, 0, offset), (7, *number))).collect()
    }

    #[test]
    fn audit_rejects_a_duplicate_and_a_wrong_order() {
        let offset = |numbers| first_out_of_order(&log(numbers)).map(|(at, _)| at.2);
        assert_eq!(offset(&[0, 1, 2]), None);
        assert_eq!(offset(&[0, 1, 1]), Some(2));
        assert_eq!(offset(&[1, 0, 2]), Some(1));
    }

    #[test]
    fn audit_rejects_an_acknowledged_record_that_is_lost_or_elsewhere() {
        for (offset, number, is_right) in
            [(1, 5, true), (-1, 5, true), (0, 5, false), (2, 6, false), (-1, 6, false)]
        {
            let record = Acknowledged {
                topic: 0,
                partition: 0,
                offset,
                producer: 7,
                number,
                delay_ms: 0,
                sent_ms: 0,
            };
            assert_eq!(
                check_acknowledged(&log(&[4, 5]), &[record]).is_ok(),
                is_right,
                "{record:?}"
            );
        }
    }
}
