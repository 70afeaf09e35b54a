//! Reads records: looks up offsets, then fetches from one partition leader after the other.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerId, Timestamp};
use vltava_protocol::messages::Request;
use vltava_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use vltava_protocol::messages::fetch_response::PartitionData;
use vltava_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use vltava_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use vltava_protocol::record::batch::{
    BatchError, BatchHeader, MAGIC_AT, split_batches, verify_crc,
};
use vltava_protocol::record::record::PayloadError;

use super::connection::Versions;
use super::offsets::plausible;
use super::producer::{Retries, by_leader};
use super::waiting::Wait;
use super::{Client, ClientError, ClusterTopic, text};

/// Maximum bytes requested by one Fetch.
const FETCH_BYTES_MAX: i32 = 16 << 20;
/// How long a fetch that should not wait pauses while it is throttled.
const THROTTLED_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The `ListOffsets` timestamp that stands for the first record.
pub const EARLIEST: i64 = -2;
/// The `ListOffsets` timestamp that stands for the end of the log.
pub const LATEST: i64 = -1;
/// The `ListOffsets` timestamp that stands for the first record on the leader's disk. It needs version 8.
const EARLIEST_LOCAL: i64 = -4;
/// Only records of committed transactions are returned.
const READ_COMMITTED: i8 = 1;
/// Versions that name topics. Version 13 uses ids instead.
const FETCH: Versions = Versions::of(4, 12);
const LIST_OFFSETS: Versions = Versions::of(1, 7);

/// Where to start reading a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartOffset {
    /// At the first available record.
    Earliest,
    /// After the last record.
    Latest,
    /// At this offset.
    At(Offset),
}

impl FromStr for StartOffset {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            number => match number.parse() {
                Ok(offset) if offset >= 0 => Ok(Self::At(Offset(offset))),
                _ => Err("expected a number, earliest or latest".to_owned()),
            },
        }
    }
}

/// One record that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumedRecord {
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub timestamp: Timestamp,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    /// The headers, in order.
    pub headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// The batches of one partition in a Fetch response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchedBatches {
    pub partition: PartitionIndex,
    /// Kafka's error code, or 0.
    pub error: i16,
    /// The last one may be cut off.
    pub batches: Bytes,
    pub aborted: Aborted,
    /// The high watermark.
    pub end: Offset,
    /// The last stable offset: records from it on belong to open transactions, or come after some.
    pub stable: Offset,
}

/// The result of one [`Client::fetch`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Consumed {
    /// The records, in order within a partition.
    pub records: Vec<ConsumedRecord>,
    /// Whether a partition's leader has moved, so that the cluster must be described again.
    pub moved: bool,
    /// Partitions whose position is before the start or after the end of the log.
    pub out_of_range: Vec<PartitionIndex>,
    /// Partitions whose next records are in or behind an open transaction.
    pub blocked: Vec<PartitionIndex>,
}

impl Client {
    /// Returns the offset of the first record that is not older than `timestamp`, which can also be
    /// [`EARLIEST`] or [`LATEST`]. The offset is -1 if there is no such record. Waits while a partition
    /// changes its leader.
    pub async fn list_offsets(
        &mut self,
        topic: &ClusterTopic,
        partitions: &[PartitionIndex],
        timestamp: i64,
    ) -> Result<BTreeMap<PartitionIndex, Offset>, ClientError> {
        let mut wait = Wait::begin();
        let mut found = self.offsets_now(topic, partitions, timestamp).await;
        while let Err(error @ ClientError::Rejected { .. }) = &found
            && error.is_transient()
            && wait.retry(self.timeout(), error).await
        {
            let topic = self.topic(&topic.name, false).await?;
            found = self.offsets_now(&topic, partitions, timestamp).await;
        }
        found
    }

    /// Returns an offset from which on a fetch needs no download from tiered storage.
    pub async fn local_start(
        &mut self,
        topic: &ClusterTopic,
        partition: PartitionIndex,
    ) -> Result<Offset, ClientError> {
        match self.list_offsets(topic, &[partition], EARLIEST_LOCAL).await {
            Err(ClientError::Unsupported { .. }) => Ok(Offset::ZERO),
            found => Ok(found?.remove(&partition).unwrap_or(Offset::ZERO)),
        }
    }

    /// Returns where the partitions of these topics end. Those without a leader are omitted, and those whose
    /// leader has just moved.
    pub async fn ends(
        &mut self,
        topics: &[ClusterTopic],
    ) -> Result<BTreeMap<String, BTreeMap<PartitionIndex, Offset>>, ClientError> {
        let mut asked: BTreeMap<NodeId, Vec<ListOffsetsTopic>> = BTreeMap::new();
        for topic in topics {
            let led = topic.partitions.iter().filter(|partition| partition.leader.is_some());
            for (leader, partitions) in by_leader(topic, led.map(|partition| partition.index))? {
                asked.entry(leader).or_default().push(asked_offsets(topic, &partitions, LATEST));
            }
        }
        let mut ends: BTreeMap<String, BTreeMap<PartitionIndex, Offset>> = BTreeMap::new();
        for (leader, topics) in asked {
            let response = self.ask_node(leader, LIST_OFFSETS, |_| offsets_request(topics)).await?;
            for topic in &response.topics {
                let known = ends.entry(topic.name.to_string()).or_default();
                let entries = topic.partitions.iter().filter(|entry| entry.error_code == 0);
                known.extend(
                    entries.map(|it| (PartitionIndex(it.partition_index), Offset(it.offset))),
                );
            }
        }
        Ok(ends)
    }

    async fn offsets_now(
        &mut self,
        topic: &ClusterTopic,
        partitions: &[PartitionIndex],
        timestamp: i64,
    ) -> Result<BTreeMap<PartitionIndex, Offset>, ClientError> {
        let mut offsets = BTreeMap::new();
        for (leader, partitions) in by_leader(topic, partitions.iter().copied())? {
            let asked = vec![asked_offsets(topic, &partitions, timestamp)];
            let versions =
                if timestamp == EARLIEST_LOCAL { Versions::of(8, 8) } else { LIST_OFFSETS };
            let response = self.ask_node(leader, versions, |_| offsets_request(asked)).await?;
            for entry in response.topics.iter().flat_map(|topic| &topic.partitions) {
                let partition = PartitionIndex(entry.partition_index);
                let what = || format!("offsets of {}-{partition}", topic.name);
                ClientError::check(what, entry.error_code, None)?;
                offsets.insert(partition, Offset(entry.offset));
            }
        }
        Ok(offsets)
    }

    /// Returns where these leader epochs end (KIP-320). An end before an offset that was read in that epoch
    /// means that the log was truncated. Omits the partitions for which the broker does not know it.
    pub async fn epoch_ends(
        &mut self,
        topic: &ClusterTopic,
        epochs: &BTreeMap<PartitionIndex, LeaderEpoch>,
    ) -> Result<BTreeMap<PartitionIndex, Offset>, ClientError> {
        let mut ends = BTreeMap::new();
        for (leader, partitions) in by_leader(topic, epochs.keys().copied())? {
            let ask = |partition: &PartitionIndex| {
                OffsetForLeaderPartition::default()
                    .with_partition(partition.0)
                    .with_leader_epoch(epochs[partition].0)
            };
            let asked = OffsetForLeaderTopic::default()
                .with_topic(text(&topic.name).into())
                .with_partitions(partitions.iter().map(ask).collect());
            let request = OffsetForLeaderEpochRequest::default()
                .with_replica_id((-1).into())
                .with_topics(vec![asked]);
            let response = match self.ask_node(leader, Versions::of(3, 4), |_| request).await {
                Err(ClientError::Unsupported { .. }) => continue,
                response => response?,
            };
            for entry in response.topics.iter().flat_map(|topic| &topic.partitions) {
                let what = || format!("leader epochs of {}-{}", topic.name, entry.partition);
                ClientError::check(what, entry.error_code, None)?;
                if entry.end_offset >= 0 {
                    ends.insert(PartitionIndex(entry.partition), Offset(entry.end_offset));
                }
            }
        }
        Ok(ends)
    }

    /// Returns the offsets at which to start reading these partitions.
    pub async fn start_offsets(
        &mut self,
        topic: &ClusterTopic,
        partitions: &[PartitionIndex],
        start: StartOffset,
    ) -> Result<BTreeMap<PartitionIndex, Offset>, ClientError> {
        let timestamp = match start {
            StartOffset::At(offset) => {
                return Ok(partitions.iter().map(|&partition| (partition, offset)).collect());
            }
            StartOffset::Earliest => EARLIEST,
            StartOffset::Latest => LATEST,
        };
        self.list_offsets(topic, partitions, timestamp).await
    }

    /// Fetches from each leader once, and advances `positions` past what was read. If there are no
    /// records, waits for `wait` at most.
    pub async fn fetch(
        &mut self,
        topic: &ClusterTopic,
        positions: &mut BTreeMap<PartitionIndex, Offset>,
        wait: Duration,
    ) -> Result<Consumed, ClientError> {
        let mut consumed = Consumed::default();
        let leaders = by_leader(topic, positions.keys().copied())?;
        // Leaders are asked one after the other, so an idle one must not delay the rest.
        let wait = wait / u32::try_from(leaders.len()).unwrap_or(u32::MAX).max(1);
        for (leader, partitions) in leaders {
            self.fetch_from(leader, topic, &partitions, positions, wait, &mut consumed).await?;
        }
        Ok(consumed)
    }

    /// Like [`Self::fetch`], but keeps the leaders in `topic` up to date, and retries for up to the client's
    /// timeout while a leader is missing or cannot be reached.
    pub async fn fetch_with_retries(
        &mut self,
        topic: &mut ClusterTopic,
        positions: &mut BTreeMap<PartitionIndex, Offset>,
        wait: Duration,
    ) -> Result<Consumed, ClientError> {
        let mut retries = Retries::within(self.timeout());
        let mut is_stale = false;
        loop {
            // A failed attempt drops the records that it has read from other leaders.
            let mut advanced = positions.clone();
            let attempt = async {
                if is_stale {
                    *topic = self.topic(&topic.name, false).await?;
                }
                let consumed = self.fetch(topic, &mut advanced, wait).await?;
                if consumed.moved {
                    *topic = self.topic(&topic.name, false).await?;
                }
                Ok(consumed)
            };
            match attempt.await {
                Ok(consumed) => {
                    *positions = advanced;
                    return Ok(consumed);
                }
                Err(error) => retries.pause(self, error).await?,
            }
            is_stale = true;
        }
    }

    /// Fetches batches as they are stored, up to the first one whose offset is implausible. Waits for `wait`
    /// at most if there are none.
    pub async fn fetch_batches(
        &mut self,
        topic: &ClusterTopic,
        positions: &BTreeMap<PartitionIndex, Offset>,
        wait: Duration,
    ) -> Result<Vec<FetchedBatches>, ClientError> {
        let mut fetched = Vec::new();
        let leaders = by_leader(topic, positions.keys().copied())?;
        let wait = wait / u32::try_from(leaders.len()).unwrap_or(u32::MAX).max(1);
        for (leader, partitions) in leaders {
            let wanted = partitions.iter().map(|partition| (*partition, positions[partition]));
            let request = fetch_request(&topic.name, wanted, wait, FETCH_BYTES_MAX);
            let response = self.fetch_within_quota(leader, request).await?;
            let what = || format!("fetch from {}", topic.name);
            ClientError::check(what, response.error_code, None)?;
            for entry in response.responses.iter().flat_map(|topic| &topic.partitions) {
                let partition = PartitionIndex(entry.partition_index);
                let position = positions.get(&partition).copied().unwrap_or(Offset::ZERO);
                fetched.push(FetchedBatches {
                    partition,
                    error: entry.error_code,
                    batches: batches_in(entry, position)
                        .map_err(|error| unreadable(&topic.name, partition, &error))?,
                    aborted: aborted_in(entry),
                    end: Offset(entry.high_watermark),
                    stable: Offset(entry.last_stable_offset),
                });
            }
        }
        Ok(fetched)
    }

    /// Returns the timestamp of the first record from `offset` on, or `None` if there is no such record
    /// or the offset is out of range, or the record has a format from before Kafka 0.11.
    pub async fn timestamp_at(
        &mut self,
        topic: &ClusterTopic,
        partition: PartitionIndex,
        offset: Offset,
    ) -> Result<Option<Timestamp>, ClientError> {
        let Some((leader, _)) = by_leader(topic, [partition].into_iter())?.pop_first() else {
            return Ok(None);
        };
        // The first batch is returned whole, however low the limit is.
        let wanted = [(partition, offset)].into_iter();
        let request = fetch_request(&topic.name, wanted, Duration::ZERO, 1);
        let response = self.fetch_within_quota(leader, request).await?;
        ClientError::check(|| format!("fetch from {}", topic.name), response.error_code, None)?;
        let mut position = offset;
        let mut records = Vec::new();
        let mut entries = response.responses.iter().flat_map(|topic| &topic.partitions);
        if let Some(entry) = entries.next()
            && let Some(bytes) = &entry.records
        {
            let aborted = aborted_in(entry);
            match read(partition, bytes, aborted, &mut position, &mut records) {
                Ok(()) | Err(ReadError::OldFormat { .. }) => {}
                Err(error) => return Err(unreadable(&topic.name, partition, &error)),
            }
        }
        Ok(records.first().map(|record| record.timestamp))
    }

    /// Repeats a fetch until it is within its quota. A throttled one may have no records, and in Kafka no
    /// partitions (KIP-219), which the caller would take for the end of the log.
    async fn fetch_within_quota(
        &mut self,
        leader: NodeId,
        request: FetchRequest,
    ) -> Result<<FetchRequest as Request>::Response, ClientError> {
        loop {
            let response = self.ask_node(leader, FETCH, |_| request.clone()).await?;
            let entries = || response.responses.iter().flat_map(|topic| &topic.partitions);
            let is_empty = |it: &PartitionData| {
                it.error_code == 0 && it.records.as_deref().unwrap_or(&[]).is_empty()
            };
            let has_more = |it: &PartitionData| {
                let mut asked = request.topics.iter().flat_map(|topic| &topic.partitions);
                asked.any(|asked| {
                    asked.partition == it.partition_index
                        && asked.fetch_offset < it.last_stable_offset
                })
            };
            let is_withheld = response.throttle_time_ms > 0
                && entries().all(is_empty)
                && (entries().next().is_none() || entries().any(has_more));
            if !is_withheld || response.error_code != 0 {
                return Ok(response);
            }
        }
    }

    async fn fetch_from(
        &mut self,
        leader: NodeId,
        topic: &ClusterTopic,
        partitions: &[PartitionIndex],
        positions: &mut BTreeMap<PartitionIndex, Offset>,
        wait: Duration,
        consumed: &mut Consumed,
    ) -> Result<(), ClientError> {
        // The caller may have to send heartbeats, and other leaders have their own quotas.
        if !self.node(leader).await?.await_throttle(wait.max(THROTTLED_PAUSE_MIN)).await {
            return Ok(());
        }
        let wanted = partitions.iter().map(|partition| (*partition, positions[partition]));
        let build = |_| fetch_request(&topic.name, wanted, wait, FETCH_BYTES_MAX);
        let response = self.ask_node(leader, FETCH, build).await?;
        ClientError::check(|| format!("fetch from {}", topic.name), response.error_code, None)?;
        for entry in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let partition = PartitionIndex(entry.partition_index);
            let code = ErrorCode::from_code(entry.error_code);
            if matches!(code, Some(ErrorCode::NotLeaderOrFollower | ErrorCode::LeaderNotAvailable))
            {
                consumed.moved = true;
                continue;
            }
            if code == Some(ErrorCode::OffsetOutOfRange) {
                consumed.out_of_range.push(partition);
                continue;
            }
            let what = || format!("fetch from {}-{partition}", topic.name);
            ClientError::check(what, entry.error_code, None)?;
            let undecided = entry.last_stable_offset..entry.high_watermark;
            if positions.get(&partition).is_some_and(|position| undecided.contains(&position.0)) {
                consumed.blocked.push(partition);
            }
            let Some(position) = positions.get_mut(&partition) else { continue };
            let failed = |error: ReadError| unreadable(&topic.name, partition, &error);
            let batches = batches_in(entry, *position).map_err(failed)?;
            read(partition, &batches, aborted_in(entry), position, &mut consumed.records)
                .map_err(failed)?;
        }
        Ok(())
    }
}

fn batches_in(entry: &PartitionData, position: Offset) -> Result<Bytes, ReadError> {
    let batches = entry.records.clone().unwrap_or_default();
    plausible(&batches, position, Offset(entry.high_watermark))
}

fn aborted_in(entry: &PartitionData) -> Aborted {
    let aborted = entry.aborted_transactions.iter().flatten();
    aborted.map(|it| (it.producer_id.into(), Offset(it.first_offset))).collect()
}

fn asked_offsets(
    topic: &ClusterTopic,
    partitions: &[PartitionIndex],
    timestamp: i64,
) -> ListOffsetsTopic {
    let ask = |partition: &PartitionIndex| {
        ListOffsetsPartition::default().with_partition_index(partition.0).with_timestamp(timestamp)
    };
    ListOffsetsTopic::default()
        .with_name(text(&topic.name).into())
        .with_partitions(partitions.iter().map(ask).collect())
}

fn offsets_request(topics: Vec<ListOffsetsTopic>) -> ListOffsetsRequest {
    ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(topics)
}

fn fetch_request(
    topic: &str,
    positions: impl Iterator<Item = (PartitionIndex, Offset)>,
    wait: Duration,
    bytes_max: i32,
) -> FetchRequest {
    let ask = |(partition, offset): (PartitionIndex, Offset)| {
        FetchPartition::default()
            .with_partition(partition.0)
            .with_fetch_offset(offset.0)
            .with_partition_max_bytes(bytes_max)
    };
    let asked = FetchTopic::default()
        .with_topic(text(topic).into())
        .with_partitions(positions.map(ask).collect());
    FetchRequest::default()
        .with_replica_id((-1).into())
        .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
        .with_min_bytes(1)
        .with_max_bytes(bytes_max)
        .with_session_epoch(-1)
        .with_isolation_level(READ_COMMITTED)
        .with_topics(vec![asked])
}

fn unreadable(topic: &str, partition: PartitionIndex, error: &ReadError) -> ClientError {
    ClientError::Records { topic: topic.to_owned(), partition, reason: error.to_string() }
}

/// The aborted transactions in a Fetch response: their producers, and the offsets of their first records.
pub type Aborted = Vec<(ProducerId, Offset)>;

/// Why the records of a Fetch response cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// With the base offset of the batch.
    #[error("the batch at offset {0} is damaged: its checksum is wrong")]
    Checksum(Offset),
    /// A batch begins before the end of the previous one.
    #[error("a batch is damaged: the offsets go back from {end} to {next}")]
    Overlap {
        /// The offset after the first of the two batches.
        end: Offset,
        /// The base offset of the second one.
        next: Offset,
    },
    /// A batch skips offsets, and begins after the end of the log.
    #[error("a batch is damaged: it has offset {offset}, but the log ends at {high_watermark}")]
    AfterEnd {
        /// The base offset of the batch.
        offset: Offset,
        /// The high watermark in the response.
        high_watermark: Offset,
    },
    /// The next message has a format that is not decoded.
    #[error(
        "offset {offset} has a message format from before Kafka 0.11 (magic {magic}), which is not \
         supported: read it with a Kafka client, or copy the topic with `vltava mirror`, which converts it"
    )]
    OldFormat {
        /// The position of the reader.
        offset: Offset,
        /// The version of the format: 0 or 1.
        magic: u8,
    },
    /// The header of a batch is damaged.
    #[error(transparent)]
    Header(BatchError),
    /// The batch is intact, but its records are malformed.
    #[error(transparent)]
    Payload(#[from] PayloadError),
}

/// Decodes the records of a Fetch response from `position` on, without those of aborted transactions, and
/// advances `position`. The last batch may be cut off. A damaged batch is an error only if it is the first,
/// so that the records before it are delivered.
pub fn read(
    partition: PartitionIndex,
    bytes: &Bytes,
    mut aborted: Aborted,
    position: &mut Offset,
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), ReadError> {
    let start = *position;
    let mut size = 0;
    for batch in split_batches(bytes) {
        let (header, batch) = match (batch, bytes.get(size + MAGIC_AT).copied()) {
            (Ok(whole), _) => whole,
            (Err(_), _) if *position > start => break,
            // An old message may be shorter than the header of a batch, and then seems to be cut off.
            (Err(_), Some(magic @ (0 | 1))) => {
                return Err(ReadError::OldFormat { offset: start, magic });
            }
            (Err(BatchError::Truncated { .. }), _) => break,
            (Err(error), _) => return Err(ReadError::Header(error)),
        };
        size += batch.len();
        if !verify_crc(&batch) {
            return if *position > start {
                Ok(())
            } else {
                Err(ReadError::Checksum(header.base_offset))
            };
        }
        let is_of = |(producer, first): &(ProducerId, Offset)| {
            *producer == header.producer_id && *first <= header.base_offset
        };
        if header.attributes.is_control() {
            // The marker of one of these transactions, or of an earlier one that was committed.
            aborted.retain(|transaction| !is_of(transaction));
        } else if !header.attributes.is_transactional() || !aborted.iter().any(is_of) {
            read_batch(partition, &header, &batch, *position, records)?;
        }
        // Compaction may have removed the last records of a batch, so the end offset of the batch counts.
        *position = (*position).max(header.end_offset());
    }
    Ok(())
}

fn read_batch(
    partition: PartitionIndex,
    header: &BatchHeader,
    batch: &Bytes,
    position: Offset,
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), PayloadError> {
    for record in header.records(batch, &mut Vec::new())? {
        let record = record?;
        let offset = header.offset_of(record.offset_delta);
        if offset < position {
            continue;
        }
        records.push(ConsumedRecord {
            partition,
            offset,
            timestamp: header.timestamp_of(record.timestamp_delta),
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: record
                .headers
                .iter()
                .map(|header| (header.key.to_vec(), header.value.map(<[u8]>::to_vec)))
                .collect(),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
    use vltava_protocol::record::compression::Codec;

    use super::*;

    #[test]
    fn reading_starts_in_the_middle_of_a_batch_and_ends_at_a_torn_one() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut builder = BatchBuilder::new(codec, None);
            for value in ["a", "b", "c"] {
                builder.append(Timestamp(7), None, Some(value.as_bytes()), &[]);
            }
            let fields = BatchFields { base_offset: Offset(10), ..BatchFields::default() };
            let batch = builder.build(&fields).unwrap();
            let mut bytes = batch.to_vec();
            bytes.extend_from_slice(&batch[..batch.len() - 1]);
            let mut position = Offset(11);
            let mut records = Vec::new();
            read(PartitionIndex(0), &bytes.into(), Vec::new(), &mut position, &mut records)
                .unwrap();
            let values: Vec<_> =
                records.iter().map(|r| (r.offset.0, r.value.as_deref().unwrap())).collect();
            assert_eq!(values, [(11, &b"b"[..]), (12, &b"c"[..])]);
            assert_eq!(position, Offset(13));
        }
    }

    #[test]
    fn old_message_format_is_an_error_after_the_earlier_records() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(7), None, Some(b"a"), &[]);
        let batch = builder.build(&BatchFields::default()).unwrap().to_vec();
        for (magic, size) in [(0, 30), (1, 30), (1, 100)] {
            let mut message = vec![0; size];
            message[MAGIC_AT] = magic;
            let bytes = Bytes::from([batch.clone(), message].concat());
            let mut position = Offset::ZERO;
            let mut records = Vec::new();
            read(PartitionIndex(0), &bytes, Vec::new(), &mut position, &mut records).unwrap();
            let found = read(PartitionIndex(0), &bytes, Vec::new(), &mut position, &mut records);
            assert!(matches!(found, Err(ReadError::OldFormat { .. })), "{found:?}");
            assert_eq!((position, records.len()), (Offset(1), 1));
        }
    }

    #[test]
    fn negative_base_offset_is_an_error() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(7), None, Some(b"a"), &[]);
        let mut bytes = builder.build(&BatchFields::default()).unwrap().to_vec();
        bytes[0] ^= 0x80;
        let mut position = Offset::ZERO;
        let mut records = Vec::new();
        let found = read(PartitionIndex(0), &bytes.into(), Vec::new(), &mut position, &mut records);
        assert!(matches!(found, Err(ReadError::Header(_))), "{found:?}");
    }
}
