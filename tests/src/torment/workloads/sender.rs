//! A producer for workloads that need the outcome of each record before they write the next one.

use std::sync::mpsc::{self, Receiver};

use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext};

use crate::harness::Tested;

struct Context(mpsc::Sender<KafkaResult<()>>);

impl ClientContext for Context {}

impl ProducerContext for Context {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let _ = self.0.send(result.as_ref().map(drop).map_err(|(error, _)| error.clone()));
    }
}

pub(super) struct Sender {
    producer: ThreadedProducer<Context>,
    outcomes: Receiver<KafkaResult<()>>,
}

impl Sender {
    pub(super) fn new(config: &ClientConfig) -> Tested<Self> {
        let (sender, outcomes) = mpsc::channel();
        Ok(Self { producer: config.create_with_context(Context(sender))?, outcomes })
    }

    /// Writes a record, and waits until it is acknowledged or `message.timeout.ms` has passed.
    pub(super) fn send(
        &self,
        topic: &str,
        partition: i32,
        key: &str,
        value: Option<&str>,
    ) -> KafkaResult<()> {
        let record =
            BaseRecord { payload: value, ..BaseRecord::to(topic).partition(partition).key(key) };
        self.producer.send(record).map_err(|(error, _)| error)?;
        self.outcomes.recv().unwrap_or(Err(KafkaError::Canceled))
    }

    /// The error after which the producer accepts no more records.
    pub(super) fn fatal_error(&self) -> Option<String> {
        self.producer.client().fatal_error().map(|(code, _)| format!("{code:?}"))
    }
}
