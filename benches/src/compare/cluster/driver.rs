//! The two loads of librdkafka for a cluster: as fast as possible, and at a fixed rate. Both use `acks=all`,
//! and return every acknowledgement. The value of each record starts with the record's number.

use std::mem;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rdkafka::config::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Message};

use super::TIMEOUT;
use crate::error::{BenchError, foreign};

/// The sizes of the values in [`flood`] and in [`paced`].
pub(super) const LARGE_BYTES: usize = 1 << 10;
pub(super) const SMALL_BYTES: usize = 100;
/// The byte that fills a value after its number.
const FILLER: u8 = b'v';

/// An acknowledged record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ack {
    pub(super) number: u64,
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// When the record was due, and when its acknowledgement arrived.
    pub(super) due: Instant,
    pub(super) at: Instant,
}

/// Produces large records as fast as possible. Also returns the time until the last acknowledgement.
pub(super) fn flood(
    bootstrap: &str,
    topic: &str,
    records: u64,
) -> Result<(Vec<Ack>, Duration), BenchError> {
    let producer = producer(bootstrap, &[("linger.ms", "5"), ("batch.size", "1000000")])?;
    let started = Instant::now();
    for number in 0..records {
        send(&producer, topic, (number, LARGE_BYTES), Instant::now())?;
    }
    let acks = finish(&producer)?;
    Ok((acks, started.elapsed()))
}

/// Produces `rate` small records a second. They are due at fixed times, regardless of the responses.
pub(super) fn paced(
    bootstrap: &str,
    topic: &str,
    rate: u32,
    seconds: u32,
) -> Result<Vec<Ack>, BenchError> {
    let producer = producer(bootstrap, &[("linger.ms", "0")])?;
    let started = Instant::now();
    for number in 0..u64::from(rate) * u64::from(seconds) {
        let due = started + Duration::from_secs(number) / rate;
        while Instant::now() < due {
            producer.poll(Duration::from_micros(100));
        }
        send(&producer, topic, (number, SMALL_BYTES), due)?;
    }
    finish(&producer)
}

pub(super) fn producer(
    bootstrap: &str,
    settings: &[(&str, &str)],
) -> Result<BaseProducer<Acks>, BenchError> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", bootstrap).set("acks", "all");
    for (key, value) in settings {
        config.set(*key, *value);
    }
    let made = config.create_with_context(Acks::default());
    made.map_err(|error: KafkaError| foreign("creating a producer")(error))
}

/// Queues the record with this number, and a value of at most [`LARGE_BYTES`].
pub(super) fn send(
    producer: &BaseProducer<Acks>,
    topic: &str,
    (number, bytes): (u64, usize),
    due: Instant,
) -> Result<(), BenchError> {
    let mut value = [FILLER; LARGE_BYTES];
    value[..size_of::<u64>()].copy_from_slice(&number.to_be_bytes());
    let record = BaseRecord::<(), [u8], _>::with_opaque_to(topic, Box::new((number, due)));
    let mut record = record.payload(&value[..bytes]);
    while let Err((error, rejected)) = producer.send(record) {
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
            return Err(foreign("producing")(error));
        }
        producer.poll(Duration::from_millis(5));
        // Otherwise, the load would continue for a cluster that is down, with one full queue per timeout.
        producer.context().check()?;
        record = rejected;
    }
    producer.poll(Duration::ZERO);
    Ok(())
}

/// The number in a value that [`send`] has written with this size. Any other value has none.
pub(super) fn number_of(value: &[u8], bytes: usize) -> Option<u64> {
    let (number, rest) = value.split_first_chunk()?;
    let is_intact = value.len() == bytes && rest.iter().all(|byte| *byte == FILLER);
    is_intact.then(|| u64::from_be_bytes(*number))
}

/// Waits for all acknowledgements. Fails if a record did not get one.
fn finish(producer: &BaseProducer<Acks>) -> Result<Vec<Ack>, BenchError> {
    producer.flush(TIMEOUT).map_err(foreign("flushing"))?;
    producer.context().check()?;
    Ok(mem::take(&mut *producer.context().acks()))
}

/// The acknowledgements that a producer has received, and its first failure.
#[derive(Default)]
pub(super) struct Acks {
    acks: Mutex<Vec<Ack>>,
    failure: Mutex<Option<String>>,
}

impl Acks {
    pub(super) fn acks(&self) -> MutexGuard<'_, Vec<Ack>> {
        self.acks.lock().expect("nobody panics while holding this")
    }

    fn check(&self) -> Result<(), BenchError> {
        let failure = self.failure.lock().expect("nobody panics while holding this").take();
        let what = || "a delivery".to_owned();
        failure.map_or(Ok(()), |said| Err(BenchError::Foreign { what: what(), said }))
    }
}

impl ClientContext for Acks {}

impl ProducerContext for Acks {
    type DeliveryOpaque = Box<(u64, Instant)>;

    fn delivery(&self, result: &DeliveryResult<'_>, sent: Self::DeliveryOpaque) {
        match result {
            Ok(message) => {
                let (number, due) = *sent;
                let (partition, offset) = (message.partition(), message.offset());
                self.acks().push(Ack { number, partition, offset, due, at: Instant::now() });
            }
            Err((error, _)) => {
                let mut failure = self.failure.lock().expect("nobody panics while holding this");
                failure.get_or_insert_with(|| error.to_string());
            }
        }
    }
}
