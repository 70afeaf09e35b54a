//! The clients: Kafka producers and consumers, writers inside the nodes, and an operator.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vltava_client::admin::{ConfigChange, NewTopic, Resource};
use vltava_client::{Client, ClientError, Outgoing, Producer, ProducerOptions};
use vltava_metadata::security::Operation;
use vltava_node::access::Access;
use vltava_node::clock::Clock;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};

use crate::history::Random;
use crate::ledger::{Ledger, RecordId, Writer};

pub(crate) const TOPIC: &str = "events";
pub(crate) const PARTITIONS: [PartitionIndex; 3] =
    [PartitionIndex(0), PartitionIndex(1), PartitionIndex(2)];
const SEGMENT_BYTES: usize = 32 << 10;
const VALUE_BYTES: Range<u64> = 8..2_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const FETCH_WAIT: Duration = Duration::from_secs(1);
/// The pause between two writes of one writer.
const WRITE_PAUSE_MS: Range<u64> = 0..1_000;

/// One client of the cluster.
pub(crate) struct Workload {
    pub(crate) ledger: Rc<RefCell<Ledger>>,
    pub(crate) brokers: Vec<String>,
    pub(crate) random: Random,
}

impl Workload {
    /// Connects to a random node.
    pub(crate) async fn connect(&mut self) -> Result<Client, ClientError> {
        let broker = self.random.index(self.brokers.len());
        Client::connect(&self.brokers[broker], REQUEST_TIMEOUT).await
    }

    /// Repeats `work`, each time with a new client, until it succeeds.
    async fn retry<T>(
        &mut self,
        work: impl AsyncFn(&mut Self, &mut Client) -> Result<T, ClientError>,
    ) -> T {
        loop {
            let result = match self.connect().await {
                Ok(mut client) => work(self, &mut client).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(result) => return result,
                Err(error) => tracing::info!(%error, "a client starts again"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(crate) async fn create_topic(mut self) {
        let topics = [NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(PARTITIONS.len() as i32),
            replication_factor: Some(3),
            configs: vec![("internal.segment.bytes".to_owned(), SEGMENT_BYTES.to_string())],
        }];
        self.retry(async |_, client| match client.create_topics(&topics, false).await?.remove(0) {
            Err(ClientError::Refused { code, .. })
                if code == ErrorCode::TopicAlreadyExists.code() =>
            {
                Ok(())
            }
            created => created.map(drop),
        })
        .await;
    }

    /// Writes with an idempotent producer until the ledger is closed.
    pub(crate) async fn produce(mut self, partition: PartitionIndex) {
        self.retry(async |this, client| {
            let mut producer = Producer::start(client, TOPIC, ProducerOptions::default()).await?;
            while !this.ledger.borrow().is_closed {
                let count = this.random.within(1..4);
                let (ids, records): (Vec<_>, Vec<_>) =
                    (0..count).map(|_| this.record(partition)).unzip();
                let sent = producer.send(&records).await?;
                let base_offset = sent[0].base_offset.expect("acks=all has a response");
                for (id, offset) in ids.into_iter().zip(base_offset.0..) {
                    let mut ledger = this.ledger.borrow_mut();
                    ledger.acknowledge(Writer::Kafka, id, partition, Offset(offset));
                }
                sleep(this.random.millis(WRITE_PAUSE_MS)).await;
            }
            Ok(())
        })
        .await;
    }

    /// Reads a partition from its start, and never ends.
    pub(crate) async fn consume(mut self, partition: PartitionIndex) {
        let position = Cell::new(Offset::ZERO);
        self.retry::<Infallible>(async |this, client| {
            let mut topic = client.topic(TOPIC, false).await?;
            let mut positions = BTreeMap::from([(partition, position.get())]);
            loop {
                let read =
                    client.fetch_with_retries(&mut topic, &mut positions, FETCH_WAIT).await?;
                position.set(positions[&partition]);
                for record in &read.records {
                    this.ledger.borrow_mut().consume(record);
                }
                if read.records.is_empty() {
                    sleep(RETRY_PAUSE).await;
                }
            }
        })
        .await;
    }

    /// Writes through a node, as HTTP and SQL do, until the ledger is closed. Unlike a Kafka client, this
    /// writer learns whether a failed write may be in the log. Half of its batches have an idempotency key.
    pub(crate) async fn append(mut self, access: Access) {
        while !self.ledger.borrow().is_closed {
            sleep(self.random.millis(WRITE_PAUSE_MS)).await;
            let Ok(topic) = access.topic(Operation::Write, TOPIC) else { continue };
            let partition = PARTITIONS[self.random.index(PARTITIONS.len())];
            let (id, record) = self.record(partition);
            let mut fields = BatchFields::default();
            if self.random.index(2) == 0 {
                fields.producer_id = ProducerId(ProducerId::FIRST_OF_REQUESTS.0 + id as i64);
                (fields.producer_epoch, fields.base_sequence) = (ProducerEpoch(0), Sequence(0));
            }
            let mut builder = BatchBuilder::new(Codec::None, None);
            builder.append(record.timestamp, None, record.value.as_deref(), &[]);
            let batch = builder.build(&fields).expect("it is not compressed");
            let deadline = Instant::now() + self.random.millis(200..5_000);
            match topic.append(partition, &batch, deadline).await {
                Ok(offset) => {
                    self.ledger.borrow_mut().acknowledge(Writer::Access, id, partition, offset);
                }
                Err(failure) if failure.is_unknown => {}
                Err(_) => self.ledger.borrow_mut().reject(id),
            }
        }
    }

    /// Drains a node for some time, so that its partitions move.
    pub(crate) async fn drain(mut self, node: NodeId, time: Duration) {
        let key = || "cluster.drain.nodes".to_owned();
        self.configure(ConfigChange::Set(key(), node.to_string())).await;
        sleep(time).await;
        self.configure(ConfigChange::Delete(key())).await;
    }

    async fn configure(&mut self, change: ConfigChange) {
        let changes = [change];
        self.retry(async |_, client| {
            client.alter_config(&Resource::Cluster, &changes, false).await
        })
        .await;
    }

    fn record(&mut self, partition: PartitionIndex) -> (RecordId, Outgoing) {
        let size = self.random.within(VALUE_BYTES) as usize;
        let (id, value) = self.ledger.borrow_mut().create(size);
        let timestamp = Clock::default().now();
        (id, Outgoing { partition, key: None, value: Some(value), headers: Vec::new(), timestamp })
    }
}
