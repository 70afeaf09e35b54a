//! Transactions with librdkafka: the time of a commit, and the throughput with regular commits.

use std::time::{Duration, Instant};

use rdkafka::config::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::Cx;
use super::exchange::{Exchange, Run};
use super::librdkafka::consume;
use crate::compare::metric::{Metric, Sample};
use crate::compare::target::Target;
use crate::error::{BenchError, foreign};

const TIMEOUT: Duration = Duration::from_mins(1);
const PARTITIONS: i32 = 4;
const RECORD_BYTES: usize = 1024;

/// When a producer commits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transactions {
    /// After this number of records.
    OfRecords(u64),
    /// After this time, with as many records as possible.
    Every(Duration),
}

impl Transactions {
    /// Runs it once.
    pub(crate) fn run(self, cx: &Cx<'_>, target: &Target) -> Result<Vec<Sample>, BenchError> {
        let mut client = target.client()?;
        let topic = cx.topic();
        client.create_lasting_topic(&topic, PARTITIONS)?;
        let failed = foreign::<KafkaError>;
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", target.bootstrap())
            .set("transactional.id", &topic)
            .create()
            .map_err(failed("creating a producer"))?;
        producer.init_transactions(TIMEOUT).map_err(failed("getting a producer id"))?;
        let end = Instant::now() + Duration::from_secs(cx.scale.seconds);
        let mut commits = Vec::new();
        let mut sum = 0;
        let mut records = 0;
        let mut work = || -> Result<(), KafkaError> {
            while Instant::now() < end {
                producer.begin_transaction()?;
                let begun = Instant::now();
                let first = records;
                while match self {
                    Self::OfRecords(count) => records - first < count,
                    Self::Every(time) => begun.elapsed() < time,
                } {
                    send(&producer, &topic, records)?;
                    sum += records;
                    records += 1;
                }
                producer.flush(TIMEOUT)?;
                let decided = Instant::now();
                producer.commit_transaction(TIMEOUT)?;
                commits.push(decided.elapsed());
            }
            Ok(())
        };
        let ((), spent) = target.spent(|| work().map_err(failed("a transaction")))?;
        let exchange = Exchange { partitions: PARTITIONS, ..Exchange::DEFAULT };
        if consume(&Run { target, exchange: &exchange, topic: &topic, records })? != sum {
            return Err(BenchError::Foreign {
                what: topic,
                said: "records are missing".to_owned(),
            });
        }
        client.delete_topic(&topic)?;
        commits.sort_unstable();
        let at = |share: f64| {
            let index = (commits.len() as f64 * share) as usize;
            commits[index.min(commits.len() - 1)].as_secs_f64() * 1e3
        };
        Ok(match self {
            Self::OfRecords(_) => {
                vec![Sample(Metric::CommitP50, at(0.5)), Sample(Metric::CommitP99, at(0.99))]
            }
            Self::Every(_) => {
                vec![Sample(Metric::Produced, spent.rate(records * RECORD_BYTES as u64))]
            }
        })
    }
}

/// Sends a record that begins with its number. Waits while the queue is full.
fn send(producer: &BaseProducer, topic: &str, number: u64) -> Result<(), KafkaError> {
    let (key, mut value) = (number.to_be_bytes(), [b'a'; RECORD_BYTES]);
    value[..key.len()].copy_from_slice(&key);
    let mut record = BaseRecord::to(topic).key(&key[..]).payload(&value[..]);
    while let Err((error, rejected)) = producer.send(record) {
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
            return Err(error);
        }
        producer.poll(Duration::from_millis(1));
        record = rejected;
    }
    producer.poll(Duration::ZERO);
    Ok(())
}
