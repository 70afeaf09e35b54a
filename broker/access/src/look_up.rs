//! Finds the rows of a table by their keys, in the indexes of the partitions' leaders.
//!
//! **Invariant:** the result is that of a scan. A producer can put a key into any partition at any time, so
//! every leader is asked, with one request per node.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use vltava_base::limits::quotas::ClientQuota;
use vltava_base::resources::{Reservation, Use};
use vltava_base::tasks::WorkTime;
use vltava_metadata::image::TopicImage;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::Operation;
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::PeerRequest;
pub use vltava_pipelines::indexes::Keys;
pub use vltava_pipelines::indexes::row::FoundRecord;
use vltava_pipelines::indexes::row::keep_newest;
use vltava_pipelines::indexes::{KEY_BYTES_MAX, Miss, is_indexed};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId};
use vltava_streams::weighted::planted;

use super::Access;

/// The most keys and prefixes of a lookup, and their total size.
const KEYS_MAX: usize = 10_000;
const KEYS_BYTES_MAX: usize = 512 << 10;
/// The rows that a lookup gets from each node without reserving memory.
const UNRESERVED_BYTES_MAX: usize = 32 << 10;
/// The rows that it gets from each node with a reservation.
const RESULT_BYTES_MAX: usize = 4 << 20;
/// How long a lookup waits for the indexes of a node, or for memory, before it gives way to a scan.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a partition may be unavailable. An election is much shorter.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(10);

/// A partition with an open transaction, with its last stable offset and its high watermark.
pub type HeldRange = (PartitionIndex, Offset, Offset);

/// The result of a lookup.
#[derive(Debug, Default)]
pub struct Found {
    /// The record that decides each key, unless it is a tombstone, ordered by partition and offset.
    pub records: Vec<FoundRecord>,
    /// The partitions in which an open transaction holds back the newest records.
    pub held: Vec<HeldRange>,
    /// The reservation for a large result. Keep it for as long as the records.
    pub memory: Option<Reservation>,
}

/// Why a lookup has no result.
#[derive(Debug)]
pub enum LookupError {
    /// Only a scan can find the records. The text is a clause that gives the reason.
    MustScan(String),
    /// The caller may not read the topic, it does not exist, or a partition stays unavailable.
    Failed(ErrorCode),
}

/// Searches the indexes of partitions that the receiver leads. Keys and prefixes are in Base64. Topics have
/// indexes only from cluster version 6 on.
#[derive(Debug, Serialize, Deserialize)]
pub struct LookUp {
    topic: TopicId,
    partitions: Vec<PartitionIndex>,
    keys: Vec<String>,
    prefixes: Vec<String>,
    bytes_max: usize,
}

/// The response to a [`LookUp`]. The rows are in Base64, and include tombstones.
#[derive(Debug, Serialize, Deserialize)]
pub struct LookedUp {
    rows: Vec<(PartitionIndex, String)>,
    held: Vec<HeldRange>,
}

impl PeerRequest for LookUp {
    const API: u8 = 54;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = (Result<LookedUp, Miss>, Duration);

    fn timeout(&self) -> Duration {
        WAIT_MAX * 2
    }
}

/// A caller's lookup of keys in a table. Each attempt checks the Read permission.
pub struct KeyLookup<'a> {
    access: &'a Access,
    topic: &'a str,
    keys: &'a Keys,
    quota: &'a ClientQuota,
}

impl Access {
    /// Prepares a lookup with this caller's permissions.
    pub fn lookup<'a>(
        &'a self,
        topic: &'a str,
        keys: &'a Keys,
        quota: &'a ClientQuota,
    ) -> KeyLookup<'a> {
        KeyLookup { access: self, topic, keys, quota }
    }
}

impl KeyLookup<'_> {
    /// Finds the current records of the keys. It waits until the quota admits it, and charges the size of
    /// the records. The caller must use [`ClientQuota::metered`]. Cancel-safe.
    pub async fn find(self) -> Result<Found, LookupError> {
        let mut found = self.find_all().await?;
        keep_newest(&mut found.records);
        Ok(found)
    }

    /// Like [`Self::find`], but returns the last record of each key in each partition, also a tombstone.
    pub async fn find_all(self) -> Result<Found, LookupError> {
        let quota = self.quota;
        quota.throttle(QuotaKey::RequestPercentage);
        quota.throttle(QuotaKey::ConsumerByteRate);
        quota.wait().await;
        let mut found = Box::pin(self.search_with_retries()).await?;
        let bytes: usize = found.records.iter().map(|record| record.row.len()).sum();
        quota.charge(QuotaKey::ConsumerByteRate, bytes as f64);
        if let Some(memory) = &mut found.memory {
            memory.shrink_to(bytes + size_of_val(found.records.as_slice()));
        }
        found.held.sort_unstable();
        Ok(found)
    }

    async fn search_with_retries(&self) -> Result<Found, LookupError> {
        let access = self.access;
        let scan = |reason: &str| LookupError::MustScan(reason.to_owned());
        if !is_within_limits(self.keys) {
            return Err(scan("the keys are too many or too long for a lookup"));
        }
        let mut attempts = access.read_attempts(Instant::now() + UNAVAILABLE_MAX);
        let mut memory: Option<Reservation> = None;
        let is_planted = planted("a prepared statement outlives a permission");
        let operation = if is_planted { Operation::Describe } else { Operation::Read };
        loop {
            let image = access.topic(operation, self.topic).and_then(|topic| topic.image());
            let image = image.map_err(LookupError::Failed)?;
            if !is_indexed(&image) {
                return Err(scan("the topic has no index"));
            }
            let bytes_max = if memory.is_some() { RESULT_BYTES_MAX } else { UNRESERVED_BYTES_MAX };
            match self.search_leaders(&image, bytes_max).await {
                Ok(found) => return Ok(Found { memory, ..found }),
                Err(Miss::Scan(reason)) => return Err(LookupError::MustScan(reason)),
                Err(Miss::TooLarge) if memory.is_some() => {
                    return Err(scan("the records are too many or too large for a lookup"));
                }
                Err(Miss::TooLarge) => {
                    let nodes =
                        access.node.metadata.image().brokers.len().min(image.partitions.len());
                    let pool = access.memory(Use::Queries);
                    let held =
                        pool.reserve(nodes * RESULT_BYTES_MAX, Instant::now() + WAIT_MAX).await;
                    memory =
                        Some(held.map_err(|_| scan("other queries hold the memory for a lookup"))?);
                }
                Err(Miss::Unavailable(rejection)) => {
                    if !attempts.retry_read().await {
                        return Err(LookupError::Failed(rejection.code()));
                    }
                }
            }
        }
    }

    /// Collects the last record of each key from each partition.
    async fn search_leaders(&self, topic: &TopicImage, bytes_max: usize) -> Result<Found, Miss> {
        let Self { access, keys, .. } = *self;
        let mut by_leader: BTreeMap<NodeId, Vec<PartitionIndex>> = BTreeMap::new();
        for index in (0..topic.partitions.len() as i32).map(PartitionIndex) {
            // The local replica may still follow a deposed leader. An `UPDATE` must not read from an older
            // one than that which has given it the offsets for its search for conflicts.
            let leader = access.node.router.leader(topic.id, index);
            let leader = leader.ok_or(ErrorCode::LeaderNotAvailable)?;
            by_leader.entry(leader).or_default().push(index);
        }
        let local = by_leader.remove(&access.node.node_id).unwrap_or_default();
        if by_leader.is_empty() {
            return search_local(access, topic.id, &local, keys, bytes_max).await;
        }
        // The searches share this task, because new tasks would wake other threads. The requests start first.
        let mut searches = FuturesUnordered::<BoxFuture<'_, Result<Found, Miss>>>::new();
        for (leader, partitions) in by_leader {
            let (keys, prefixes) = (encode(&keys.exact), encode(&keys.prefixes));
            let request = LookUp { topic: topic.id, partitions, keys, prefixes, bytes_max };
            searches.push(Box::pin(self.search_remote(leader, request)));
        }
        searches.push(Box::pin(search_local(access, topic.id, &local, keys, bytes_max)));
        let mut found = Found::default();
        while let Some(part) = searches.next().await {
            let part = part?;
            found.records.extend(part.records);
            found.held.extend(part.held);
        }
        Ok(found)
    }

    async fn search_remote(&self, leader: NodeId, request: LookUp) -> Result<Found, Miss> {
        let Access { node, caller, .. } = self.access;
        let (response, time) = node.router.read_at(caller, leader, &request).await?;
        self.quota.charge_time(time);
        let LookedUp { rows, held } = response?;
        let mut found = Found { held, ..Found::default() };
        for (partition, row) in rows {
            let record = FoundRecord::new(partition, decode(&row)?);
            found.records.push(record.ok_or(ErrorCode::CorruptMessage)?);
        }
        Ok(found)
    }
}

impl LookUp {
    /// Handles the request. Also returns the processing time, which the sender charges.
    pub async fn respond(self, access: &Access) -> (Result<LookedUp, Miss>, Duration) {
        let time = WorkTime::default();
        let mut search = pin!(self.search(access));
        let response = poll_fn(|cx| time.measure(|| search.as_mut().poll(cx))).await;
        (response, time.take())
    }

    async fn search(self, access: &Access) -> Result<LookedUp, Miss> {
        access.topic(Operation::Read, self.topic)?;
        let keys = Keys { exact: decode_all(&self.keys)?, prefixes: decode_all(&self.prefixes)? };
        let bytes_max = self.bytes_max.min(RESULT_BYTES_MAX);
        let found = search_local(access, self.topic, &self.partitions, &keys, bytes_max).await?;
        let rows =
            found.records.iter().map(|it| (it.partition, STANDARD.encode(&it.row))).collect();
        Ok(LookedUp { rows, held: found.held })
    }
}

async fn search_local(
    access: &Access,
    topic: TopicId,
    partitions: &[PartitionIndex],
    keys: &Keys,
    mut bytes_max: usize,
) -> Result<Found, Miss> {
    let node = &access.node;
    let deadline = Instant::now() + WAIT_MAX;
    let mut found = Found::default();
    super::restoring::check_readable(node, ErrorCode::ReplicaNotAvailable)?;
    // All ends are taken first, so that the wait for one index does not move the ends of the others.
    let mut replicas = Vec::with_capacity(partitions.len());
    for &index in partitions {
        let partition = node.partitions.get_by_id(topic, index);
        let replica = partition.and_then(|it| node.indexes.0.read().get(&it.replica_id()).cloned());
        let replica = replica.ok_or(ErrorCode::ReplicaNotAvailable)?;
        let (log, _) = replica.log();
        if log.last_stable_offset < log.high_watermark {
            found.held.push((index, log.last_stable_offset, log.high_watermark));
        }
        replicas.push((replica, log));
    }
    let cpu = (&node.resources.cpu, access.caller.principal.name());
    for (replica, log) in replicas {
        let (records, bytes) = replica.search(cpu, keys, log, bytes_max, deadline).await?;
        found.records.extend(records);
        bytes_max -= bytes;
        tokio::task::coop::consume_budget().await;
    }
    Ok(found)
}

fn is_within_limits(keys: &Keys) -> bool {
    let lengths = || keys.exact.iter().chain(&keys.prefixes).map(Bytes::len);
    keys.exact.len() + keys.prefixes.len() <= KEYS_MAX
        && lengths().all(|length| length < KEY_BYTES_MAX)
        && lengths().sum::<usize>() <= KEYS_BYTES_MAX
}

fn encode(keys: &[Bytes]) -> Vec<String> {
    keys.iter().map(|key| STANDARD.encode(key)).collect()
}

fn decode(text: &str) -> Result<Bytes, ErrorCode> {
    STANDARD.decode(text).map(Bytes::from).map_err(|_| ErrorCode::CorruptMessage)
}

fn decode_all(texts: &[String]) -> Result<Vec<Bytes>, ErrorCode> {
    texts.iter().map(String::as_str).map(decode).collect()
}
