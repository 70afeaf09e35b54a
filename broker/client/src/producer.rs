//! Sends records: one batch per partition and request, acknowledged before the next.
//!
//! With `acks=all` a [`Producer`] is idempotent (KIP-98). A batch keeps its sequence number in every attempt,
//! so it is appended once even if its acknowledgement was lost. With other `acks`, a batch is sent again only
//! if it is certain that it was not appended.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp,
};
use vltava_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use vltava_protocol::messages::{ProduceRequest, ProduceResponse};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::record::Header;

use super::connection::Versions;
use super::waiting::Wait;
use super::{Client, ClientError, ClusterPartition, ClusterTopic, text};

/// Versions that name topics. Version 13 uses ids instead.
const PRODUCE: Versions = Versions::of(3, 12);
/// After this many attempts another broker is asked for the metadata: this one may be cut off.
const ATTEMPTS_PER_BROKER: u32 = 10;

/// Writes to one topic, and continues when leaders change or brokers fail.
#[derive(Debug)]
pub struct Producer<'a> {
    client: &'a mut Client,
    topic: ClusterTopic,
    options: ProducerOptions,
    /// Present with `acks=all`.
    identity: Option<(ProducerId, ProducerEpoch)>,
    /// The sequence number of the next record of each partition.
    sequences: BTreeMap<PartitionIndex, Sequence>,
}

/// How a [`Producer`] writes. The default is no compression, `acks=all`, and Kafka's two minutes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerOptions {
    pub codec: Codec,
    pub acks: Acks,
    /// No further attempt begins once [`Producer::send`] has taken this long.
    pub delivery_timeout: Duration,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self { codec: Codec::None, acks: Acks::All, delivery_timeout: Duration::from_mins(2) }
    }
}

/// The acknowledgements that a producer waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acks {
    None = 0,
    Leader = 1,
    /// Those of a majority of the replicas.
    All = -1,
}

/// A record to be sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outgoing {
    pub partition: PartitionIndex,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Vec<(String, Bytes)>,
    pub timestamp: Timestamp,
}

/// A batch that was sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sent {
    pub partition: PartitionIndex,
    /// The number of records.
    pub records: usize,
    /// The offset of the first record, or `None` with `acks=0`.
    pub base_offset: Option<Offset>,
}

/// A batch that is not acknowledged yet.
struct Pending {
    records: usize,
    bytes: Bytes,
}

impl<'a> Producer<'a> {
    /// Prepares to write to `topic`, which the broker may create. Waits for up to the client's timeout until
    /// all partitions have a leader.
    pub async fn start(
        client: &'a mut Client,
        topic: &str,
        options: ProducerOptions,
    ) -> Result<Self, ClientError> {
        let mut retries = Retries::within(client.timeout());
        loop {
            let attempt = async {
                let topic = client.topic(topic, true).await?;
                by_leader(&topic, topic.partitions.iter().map(|partition| partition.index))?;
                let is_idempotent = options.acks == Acks::All;
                let identity =
                    if is_idempotent { Some(client.init_producer().await?) } else { None };
                Ok((topic, identity))
            };
            match attempt.await {
                Ok((topic, identity)) => {
                    let sequences = BTreeMap::new();
                    return Ok(Self { client, topic, options, identity, sequences });
                }
                Err(error) => retries.pause(client, error).await?,
            }
        }
    }

    /// The topic, as it was last described.
    pub fn topic(&self) -> &ClusterTopic {
        &self.topic
    }

    /// The client, for other requests.
    pub fn client(&mut self) -> &mut Client {
        self.client
    }

    /// Sends `records` as one batch per partition, to all leaders at once, and waits for the
    /// acknowledgements. Returns the batches, sorted by partition.
    ///
    /// After an error, or if the future is dropped, any of the batches may have been appended, and the
    /// producer must not be used again.
    pub async fn send(&mut self, records: &[Outgoing]) -> Result<Vec<Sent>, ClientError> {
        self.send_batches(self.by_partition(records)).await
    }

    /// Like [`Producer::send`], for records that are in one builder per partition, with its own codec.
    pub async fn send_batches(
        &mut self,
        builders: BTreeMap<PartitionIndex, BatchBuilder>,
    ) -> Result<Vec<Sent>, ClientError> {
        let mut pending = self.build_batches(builders)?;
        let mut sent = Vec::new();
        let mut retries = Retries::within(self.options.delivery_timeout);
        while let Err(mut error) = self.attempt(&mut pending, &mut sent).await {
            if !self.may_repeat(&error) {
                return Err(error);
            }
            loop {
                retries.pause(self.client, error).await?;
                match self.refresh_topic().await {
                    Ok(()) => break,
                    Err(next) => error = next,
                }
            }
        }
        sent.sort_unstable_by_key(|sent| sent.partition);
        Ok(sent)
    }

    /// Collects the records of each partition, in their order.
    fn by_partition(&self, records: &[Outgoing]) -> BTreeMap<PartitionIndex, BatchBuilder> {
        let mut builders = BTreeMap::new();
        for record in records {
            let builder = builders
                .entry(record.partition)
                .or_insert_with(|| BatchBuilder::new(self.options.codec, None));
            let headers: Vec<Header<'_>> = record
                .headers
                .iter()
                .map(|(key, value)| Header { key: key.as_bytes(), value: Some(value) })
                .collect();
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            builder.append(record.timestamp, key, value, &headers);
        }
        builders
    }

    /// Builds the batches, with the next sequence numbers.
    fn build_batches(
        &mut self,
        builders: BTreeMap<PartitionIndex, BatchBuilder>,
    ) -> Result<BTreeMap<PartitionIndex, Pending>, ClientError> {
        let mut batches = BTreeMap::new();
        for (partition, mut builder) in builders {
            let records = builder.record_count();
            let mut fields = BatchFields::default();
            if let Some(identity) = self.identity {
                let next = self.sequences.entry(partition).or_insert(Sequence(0));
                (fields.producer_id, fields.producer_epoch) = identity;
                fields.base_sequence = std::mem::replace(next, next.plus(records));
            }
            let bytes = builder.build(&fields).map_err(|error| {
                let topic = self.topic.name.clone();
                let reason = error.to_string();
                ClientError::Records { topic, partition, reason }
            })?;
            batches.insert(partition, Pending { records: records as usize, bytes });
        }
        Ok(batches)
    }

    /// Sends each pending batch once, and moves those that are acknowledged to `sent`. Of several errors, it
    /// returns one that forbids another attempt.
    async fn attempt(
        &mut self,
        pending: &mut BTreeMap<PartitionIndex, Pending>,
        sent: &mut Vec<Sent>,
    ) -> Result<(), ClientError> {
        let acks = self.options.acks;
        let timeout = self.client.timeout();
        let mut requests = JoinSet::new();
        let mut errors = Vec::new();
        for (leader, partitions) in by_leader(&self.topic, pending.keys().copied())? {
            let batches = partitions.iter().map(|index| (*index, pending[index].bytes.clone()));
            let request = request(&self.topic.name, batches, acks, timeout);
            let mut connection = match self.client.take_connection(leader).await {
                Ok(connection) => connection,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            requests.spawn(async move {
                let response = if acks == Acks::None {
                    let sent = connection.send_without_response(PRODUCE, timeout, |_| request);
                    sent.await.map(|()| None)
                } else {
                    connection.call(PRODUCE, timeout, |_| request).await.map(Some)
                };
                response.map(|response| (leader, connection, partitions, response))
            });
        }
        for result in requests.join_all().await {
            let (leader, connection, partitions, response) = match result {
                Ok(exchange) => exchange,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            self.client.nodes.insert(leader, connection);
            for partition in partitions {
                let offset = |response| base_offset(response, &self.topic.name, partition);
                match response.as_ref().map(offset).transpose() {
                    Ok(base_offset) => {
                        let records = pending.remove(&partition).expect("it was sent").records;
                        sent.push(Sent { partition, records, base_offset });
                    }
                    Err(error) => errors.push(error),
                }
            }
        }
        errors.into_iter().min_by_key(|error| self.may_repeat(error)).map_or(Ok(()), Err)
    }

    /// Whether a batch that failed with `error` can be sent again without becoming a duplicate.
    fn may_repeat(&self, error: &ClientError) -> bool {
        match error {
            _ if self.identity.is_some() => error.is_transient(),
            ClientError::Connect { .. } => true,
            ClientError::Rejected { code, .. } => leadership_moved(*code),
            _ => false,
        }
    }

    /// Looks up the leaders again.
    async fn refresh_topic(&mut self) -> Result<(), ClientError> {
        let topic = self.client.topic(&self.topic.name, false).await?;
        if topic.id != self.topic.id {
            let message = format!("topic {} was deleted and created again", topic.name);
            return Err(ClientError::Missing(message));
        }
        // A broker with old metadata may not know all partitions yet.
        if topic.partitions.len() >= self.topic.partitions.len() {
            self.topic = topic;
        }
        Ok(())
    }
}

/// The attempts of one operation.
pub(super) struct Retries {
    wait: Wait,
    limit: Duration,
    count: u32,
}

impl Retries {
    pub(super) fn within(limit: Duration) -> Self {
        Self { wait: Wait::begin(), limit, count: 0 }
    }

    /// Prepares the next attempt after `error`, or returns that error if there is none.
    pub(super) async fn pause(
        &mut self,
        client: &mut Client,
        error: ClientError,
    ) -> Result<(), ClientError> {
        if !error.is_transient() || !self.wait.retry(self.limit, &error).await {
            return Err(error);
        }
        self.count += 1;
        let failed = error.failed_address();
        if failed.is_some() || self.count.is_multiple_of(ATTEMPTS_PER_BROKER) {
            client.use_next_broker(failed).await;
        }
        Ok(())
    }
}

impl Client {
    /// Sends batches as they are, and returns the offset of the first one. Kafka takes only one at a time.
    ///
    /// With the transactional id of a [mirror], they are appended at their own offsets. Then
    /// `OFFSET_OUT_OF_RANGE` means that the log does not end where they begin.
    ///
    /// [mirror]: vltava_protocol::record::plain::MIRROR
    pub async fn produce_batches(
        &mut self,
        topic: &ClusterTopic,
        partition: PartitionIndex,
        batches: Bytes,
        transactional_id: Option<&str>,
    ) -> Result<Offset, ClientError> {
        let leaders = by_leader(topic, [partition].into_iter())?;
        let leader = *leaders.keys().next().expect("there is one partition");
        let request = request(&topic.name, [(partition, batches)], Acks::All, self.timeout())
            .with_transactional_id(transactional_id.map(|id| text(id).into()));
        let response = self.ask_node(leader, PRODUCE, |_| request).await;
        base_offset(&response.inspect_err(|_| self.forget(leader))?, &topic.name, partition)
    }
}

fn request(
    topic: &str,
    batches: impl IntoIterator<Item = (PartitionIndex, Bytes)>,
    acks: Acks,
    timeout: Duration,
) -> ProduceRequest {
    let data = |(index, batch): (PartitionIndex, Bytes)| {
        PartitionProduceData::default().with_index(index.0).with_records(Some(batch))
    };
    let data = TopicProduceData::default()
        .with_name(text(topic).into())
        .with_partition_data(batches.into_iter().map(data).collect());
    ProduceRequest::default()
        .with_acks(acks as i16)
        .with_timeout_ms(i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX))
        .with_topic_data(vec![data])
}

/// The offset at which the batch of `partition` was appended, or why it was not.
fn base_offset(
    response: &ProduceResponse,
    topic: &str,
    partition: PartitionIndex,
) -> Result<Offset, ClientError> {
    let mut entries = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let omitted = || ClientError::Missing("the response omits a batch".to_owned());
    let entry = entries.find(|entry| entry.index == partition.0).ok_or_else(omitted)?;
    let what = || format!("{topic}-{partition}");
    ClientError::check(what, entry.error_code, entry.error_message.as_ref())?;
    Ok(Offset(entry.base_offset))
}

/// Whether a broker rejected a batch, without appending it, because it is not the leader.
fn leadership_moved(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(
            ErrorCode::NotLeaderOrFollower
                | ErrorCode::LeaderNotAvailable
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::FencedLeaderEpoch
        )
    )
}

/// Groups partitions by the node that leads them.
pub(super) fn by_leader(
    topic: &ClusterTopic,
    partitions: impl Iterator<Item = PartitionIndex>,
) -> Result<BTreeMap<NodeId, Vec<PartitionIndex>>, ClientError> {
    let mut leaders: BTreeMap<NodeId, Vec<PartitionIndex>> = BTreeMap::new();
    for index in partitions {
        let place = || format!("{}-{index}", topic.name);
        let missing = || ClientError::Missing(format!("{} does not exist", place()));
        let is_it = |partition: &&ClusterPartition| partition.index == index;
        let partition = topic.partitions.iter().find(is_it).ok_or_else(missing)?;
        // A leader will be elected, so this is the same retriable error that a broker would return.
        let leader = partition.leader.ok_or_else(|| ClientError::Rejected {
            what: place(),
            code: ErrorCode::LeaderNotAvailable.code(),
            message: None,
        })?;
        leaders.entry(leader).or_default().push(index);
    }
    Ok(leaders)
}
