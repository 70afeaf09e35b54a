//! The clients: Kafka producers and consumers, writers inside the nodes, and an operator.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vltava_access::Access;
use vltava_base::clock::Clock;
use vltava_client::admin::{ConfigChange, NewTopic, Resource};
use vltava_client::{
    Client, ClientError, ConsumedRecord, EARLIEST, Outgoing, Producer, ProducerOptions,
};
use vltava_metadata::security::Operation;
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
pub(crate) const WRITE_PAUSE_MS: Range<u64> = 0..1_000;

/// One client of the cluster.
pub(crate) struct Workload {
    pub(crate) ledger: Rc<RefCell<Ledger>>,
    pub(crate) brokers: Vec<String>,
    pub(crate) random: Random,
}

impl Workload {
    /// Another client, with its own choices.
    pub(crate) fn fork(&mut self) -> Self {
        Self {
            ledger: self.ledger.clone(),
            brokers: self.brokers.clone(),
            random: self.random.fork(),
        }
    }

    /// Connects to a random node.
    pub(crate) async fn connect(&mut self) -> Result<Client, ClientError> {
        let broker = self.random.index(self.brokers.len());
        Client::connect(&self.brokers[broker], REQUEST_TIMEOUT).await
    }

    /// Repeats `work`, each time with a new client, until it succeeds.
    pub(crate) async fn retry<T>(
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

    pub(crate) async fn create_topic(self) {
        self.create(TOPIC, PARTITIONS.len(), ("internal.segment.bytes", SEGMENT_BYTES)).await;
    }

    /// Creates a topic with three replicas and one setting.
    pub(crate) async fn create(
        mut self,
        name: &str,
        partitions: usize,
        (key, value): (&str, usize),
    ) {
        let topics = [NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions as i32),
            replication_factor: Some(3),
            configs: vec![(key.to_owned(), value.to_string())],
        }];
        self.retry(async |_, client| match client.create_topics(&topics, false).await?.remove(0) {
            Err(ClientError::Rejected { code, .. })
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

    pub(crate) async fn consume(self, partition: PartitionIndex) {
        self.read(TOPIC, partition, Ledger::consume).await;
    }

    /// Reads a partition from its start with `read_committed`, and never ends.
    pub(crate) async fn read(
        mut self,
        topic: &str,
        partition: PartitionIndex,
        note: fn(&mut Ledger, &ConsumedRecord),
    ) {
        let position = Cell::new(Offset::ZERO);
        self.retry::<Infallible>(async |this, client| {
            let mut topic = client.topic(topic, false).await?;
            let mut positions = BTreeMap::from([(partition, position.get())]);
            loop {
                let read =
                    client.fetch_with_retries(&mut topic, &mut positions, FETCH_WAIT).await?;
                if !read.out_of_range.is_empty() {
                    // A partition that has restarted empty begins at a later offset.
                    let first = client.list_offsets(&topic, &[partition], EARLIEST).await?;
                    positions.insert(partition, first[&partition].max(position.get()));
                }
                position.set(positions[&partition]);
                for record in &read.records {
                    note(&mut this.ledger.borrow_mut(), record);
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
            let partition = PARTITIONS[self.random.index(PARTITIONS.len())];
            let has_key = self.random.index(2) == 0;
            let deadline = Instant::now() + self.random.millis(200..5_000);
            self.append_once(&access, partition, has_key, deadline).await;
        }
    }

    /// Appends one record, if the topic exists.
    pub(crate) async fn append_once(
        &mut self,
        access: &Access,
        partition: PartitionIndex,
        has_key: bool,
        deadline: Instant,
    ) {
        let Ok(topic) = access.topic(Operation::Write, TOPIC) else { return };
        let (id, record) = self.record(partition);
        let mut fields = BatchFields::default();
        if has_key {
            fields.producer_id = ProducerId(ProducerId::FIRST_OF_REQUESTS.0 + id as i64);
            fields.producer_epoch = ProducerEpoch(0);
            fields.base_sequence = Sequence(0);
        }
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(record.timestamp, None, record.value.as_deref(), &[]);
        let batch = builder.build(&fields).expect("it is not compressed");
        let result = topic.append(partition, &batch, deadline).await;
        let mut ledger = self.ledger.borrow_mut();
        match result {
            Ok(offset) => ledger.acknowledge(Writer::Access, id, partition, offset),
            Err(failure) if failure.is_unknown => ledger.unknown += 1,
            Err(_) => ledger.reject(id),
        }
    }

    /// Drains a node for some time, so that its partitions move.
    pub(crate) async fn drain(mut self, node: NodeId, time: Duration) {
        let key = || "cluster.drain.nodes".to_owned();
        self.configure(&Resource::Cluster, ConfigChange::Set(key(), node.to_string())).await;
        sleep(time).await;
        self.configure(&Resource::Cluster, ConfigChange::Delete(key())).await;
    }

    pub(crate) async fn configure(&mut self, resource: &Resource, change: ConfigChange) {
        let changes = [change];
        self.retry(async |_, client| client.alter_config(resource, &changes, false).await).await;
    }

    fn record(&mut self, partition: PartitionIndex) -> (RecordId, Outgoing) {
        let size = self.random.within(VALUE_BYTES) as usize;
        let (id, value) = self.ledger.borrow_mut().create(size);
        let timestamp = Clock::default().now();
        (id, Outgoing { partition, key: None, value: Some(value), headers: Vec::new(), timestamp })
    }
}
