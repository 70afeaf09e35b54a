//! Reads committed records of a partition, here or from the node that leads it.
//!
//! Any replica can return the records that it has. Only a replica that follows a leader can confirm that
//! there are no more, and only the leader that an offset is beyond the end. If the replica on this node
//! cannot decide, or there is none, the read goes to the leader, on behalf of the same principal.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use vltava_client::{EARLIEST, LATEST, StartOffset};
use vltava_metadata::ClusterVersion;
use vltava_node::partition::committed::read_verified;
use vltava_node::partition::{Leadership, Partition, Waiter};
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::reads::Read;
use vltava_node::peers::request::PeerRequest;
use vltava_node::router::Location;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId};
pub use vltava_storage::log::{OFFSETS_SKIPPED, before_skipped};
use vltava_storage::read_view::ReadView;
use vltava_streams::log_access::remote::{ReadError, ReadState, RemoteRead};
use vltava_streams::log_access::{DOWNLOADING, Position, View};

use super::Topic;
use super::tiers::{DOWNLOAD_PAUSE, DOWNLOAD_WAIT_MAX};

/// How many bytes are read at once; a single batch may be longer.
pub const LOG_BYTES_MAX: usize = 1 << 20;
/// How long another node may take, in addition to the time that it waits for records.
const ELSEWHERE_MAX: Duration = Duration::from_secs(10);

/// Reads the records of a partition that the receiver leads. From cluster version 6 on, [`Read`] replaces it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadRecords {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    /// An offset, or, as in ListOffsets, -2 for the first record and -1 for the end.
    from: i64,
    wait_ms: u64,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecordsRead {
    /// The offset that was asked for.
    pub from: i64,
    pub log_start_offset: i64,
    /// The last stable offset, or the high watermark in the response to `ReadUncommitted`.
    #[serde(rename = "high_watermark")]
    pub readable_end: i64,
    /// The offset is before the log's start or beyond its end.
    pub is_out_of_range: bool,
    /// Whole batches; the first may begin before `from`.
    #[serde(with = "base64")]
    pub batches: Vec<Bytes>,
    /// The batches are from a log that was compacted at most up to this offset. Another node does not report
    /// it, but compaction never passes the last stable offset.
    #[serde(skip)]
    pub compacted_end: Option<Offset>,
}

impl PeerRequest for ReadRecords {
    const API: u8 = 9;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = RecordsRead;

    fn timeout(&self) -> Duration {
        ELSEWHERE_MAX + self.wait()
    }
}

impl ReadRecords {
    pub fn start(&self) -> StartOffset {
        match self.from {
            EARLIEST => StartOffset::Earliest,
            LATEST => StartOffset::Latest,
            offset => StartOffset::At(Offset(offset)),
        }
    }

    pub fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms)
    }
}

impl Topic<'_> {
    /// Reads from an offset on. If there is no record or no leader yet, waits for one, at most for `wait`.
    /// It waits for the download of remote records regardless of that.
    pub async fn read(
        &self,
        index: PartitionIndex,
        mut from: StartOffset,
        wait: Duration,
    ) -> Result<RecordsRead, ErrorCode> {
        let deadline = Instant::now() + wait;
        let node = self.node;
        let left = || deadline.saturating_duration_since(Instant::now());
        let mut attempts = node.router.read_attempts(deadline);
        loop {
            if let Some(read) = self.read_here(index, from, left()).await? {
                return Ok(read);
            }
            let topic = self.image()?.id;
            let is_binary = node.metadata.image().version >= ClusterVersion::V6;
            let read = match node.router.locate(topic, index) {
                Location::Here(_) | Location::Nowhere => Err(ErrorCode::LeaderNotAvailable),
                Location::At(leader) if is_binary => {
                    self.read_at(leader, (topic, index), &mut from, deadline).await
                }
                Location::At(leader) => {
                    return self.read_as_json(leader, (topic, index), from, left()).await;
                }
            };
            let is_final = match &read {
                // The leader does not wait at an offset after its last stable one.
                Ok(read) => read.is_out_of_range || read.from < read.readable_end,
                Err(code) => *code != ErrorCode::LeaderNotAvailable,
            };
            if is_final || !attempts.retry_read().await {
                // The topic may have been deleted meanwhile.
                return self.image().and(read);
            }
        }
    }

    /// Reads from the leader. `Latest` is replaced with its offset, so that a retry skips no records.
    async fn read_at(
        &self,
        leader: NodeId,
        (topic, partition): (TopicId, PartitionIndex),
        from: &mut StartOffset,
        deadline: Instant,
    ) -> Result<RecordsRead, ErrorCode> {
        // For an offset before its log, the leader at once responds with the log's bounds.
        let mut offset = match *from {
            StartOffset::Earliest => Offset::ZERO,
            StartOffset::Latest => Offset::NONE,
            StartOffset::At(offset) => offset,
        };
        let download_deadline = Instant::now() + DOWNLOAD_WAIT_MAX;
        let (view, batches) = loop {
            let read =
                Read { topic, partition, from: Position::at(offset), bytes_max: LOG_BYTES_MAX };
            let reading = self.node.peers.read(leader, read, Some(self.caller.clone()));
            let (view, batches) = match response(reading, deadline.max(Instant::now())).await {
                Err(DOWNLOADING) if Instant::now() < download_deadline => {
                    sleep(DOWNLOAD_PAUSE).await;
                    continue;
                }
                Err(DOWNLOADING) => return Err(ErrorCode::KafkaStorageError),
                result => result?,
            };
            match *from {
                StartOffset::Earliest if offset < view.log_start_offset => {
                    offset = view.log_start_offset;
                }
                StartOffset::Latest => {
                    offset = view.high_watermark;
                    *from = StartOffset::At(offset);
                }
                _ => break (view, batches),
            }
        };
        let (log_start_offset, readable_end) = (view.log_start_offset.0, view.high_watermark.0);
        let is_out_of_range =
            !(log_start_offset..=readable_end + view.withheld).contains(&offset.0);
        Ok(RecordsRead {
            from: offset.0,
            log_start_offset,
            readable_end,
            is_out_of_range,
            batches,
            compacted_end: None,
        })
    }

    /// Reads from a leader that may run release 1.0.
    async fn read_as_json(
        &self,
        leader: NodeId,
        (topic, index): (TopicId, PartitionIndex),
        from: StartOffset,
        wait: Duration,
    ) -> Result<RecordsRead, ErrorCode> {
        let request = ReadRecords {
            topic,
            partition: index,
            from: match from {
                StartOffset::Earliest => EARLIEST,
                StartOffset::Latest => LATEST,
                StartOffset::At(offset) => offset.0,
            },
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        };
        self.node.router.read_at(self.caller, leader, &request).await
    }

    /// Reads from the replica on this node. Returns `None` if there is none, or if only the leader can
    /// respond.
    pub async fn read_here(
        &self,
        index: PartitionIndex,
        from: StartOffset,
        wait: Duration,
    ) -> Result<Option<RecordsRead>, ErrorCode> {
        let partition = match self.partition(index) {
            Err(ErrorCode::NotLeaderOrFollower) => return Ok(None),
            found => found?,
        };
        if matches!(from, StartOffset::Latest) && !partition.leadership().is_leader {
            // A replica that is still catching up does not know the end of the log.
            return Ok(None);
        }
        let deadline = Instant::now() + wait;
        let waiter = Waiter::new();
        partition.watch(&waiter);
        let view = partition.view();
        let from = match from {
            StartOffset::Earliest => view.log_start_offset,
            StartOffset::Latest => view.last_stable_offset,
            StartOffset::At(offset) => offset,
        };
        loop {
            let view = partition.view();
            let read = RecordsRead {
                from: from.0,
                log_start_offset: view.log_start_offset.0,
                readable_end: view.last_stable_offset.0,
                is_out_of_range: false,
                batches: Vec::new(),
                compacted_end: None,
            };
            let Leadership { leader, is_leader, is_offline, .. } = partition.leadership();
            let is_beyond = from > view.log_end_offset;
            if from < view.log_start_offset || is_beyond && is_leader {
                return Ok(Some(RecordsRead { is_out_of_range: true, ..read }));
            }
            if from < view.last_stable_offset {
                let batches = batches(self, &partition, &view, from).await?;
                // The read may have needed a newer view.
                let compacted_end = Some(partition.view().compacted_end);
                return Ok(Some(RecordsRead { batches, compacted_end, ..read }));
            }
            if is_beyond || !is_leader && (is_offline || leader.is_none()) {
                return Ok(None);
            }
            if timeout_at(deadline, waiter.notified()).await.is_err() {
                // The topic may have been deleted meanwhile.
                return self.image().map(|_| Some(read));
            }
        }
    }
}

/// Waits for the leader's view and batches. It returns no batches if the leader has none until `deadline`.
async fn response(
    mut reading: Box<dyn RemoteRead>,
    deadline: Instant,
) -> Result<(View, Vec<Bytes>), ErrorCode> {
    let mut expiry = pin!(sleep_until(deadline));
    let done = poll_fn(|cx| match reading.poll(cx.waker()) {
        ReadState::Pending => Poll::Pending,
        ReadState::Waiting(view) => expiry.as_mut().poll(cx).map(|()| Ok((view, Vec::new()))),
        ReadState::Done(fetched) => Poll::Ready(fetched.map(|it| (it.view, it.batches))),
    });
    let done = timeout_at(deadline + ELSEWHERE_MAX, done).await;
    done.unwrap_or(Err(ReadError::Unreachable)).map_err(|error| match error {
        ReadError::NoLeader | ReadError::Unreachable => ErrorCode::LeaderNotAvailable,
        ReadError::Unreadable => ErrorCode::KafkaStorageError,
        ReadError::Downloading => DOWNLOADING,
        ReadError::Denied => ErrorCode::TopicAuthorizationFailed,
    })
}

/// Returns the batches from an offset on, as slices of the log's memory-mapped files.
async fn batches(
    topic: &Topic<'_>,
    partition: &Arc<Partition>,
    view: &ReadView,
    from: Offset,
) -> Result<Vec<Bytes>, ErrorCode> {
    let log = Arc::clone(partition);
    let read = move |view: &ReadView| read_verified(&log, view, from, LOG_BYTES_MAX);
    topic.read_tiers(partition, view, read).await.map_err(|error| {
        tracing::warn!(partition = %partition.tp(), %error, "cannot read records");
        ErrorCode::KafkaStorageError
    })
}

/// Encodes all batches as one string.
mod base64 {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use bytes::Bytes;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(batches: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(batches.concat()))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        let text = String::deserialize(from)?;
        let bytes = STANDARD.decode(text).map_err(D::Error::custom)?;
        Ok(if bytes.is_empty() { Vec::new() } else { vec![bytes.into()] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_arrive_in_one_piece() {
        let read = |batches: &[&'static [u8]]| RecordsRead {
            from: 1,
            log_start_offset: 0,
            readable_end: 3,
            is_out_of_range: false,
            batches: batches.iter().copied().map(Bytes::from_static).collect(),
            compacted_end: None,
        };
        for (sent, arrives) in [(&[&b"ab"[..], b"\xff"][..], &[&b"ab\xff"[..]][..]), (&[], &[])] {
            let text = serde_json::to_string(&read(sent)).unwrap();
            assert_eq!(serde_json::from_str::<RecordsRead>(&text).unwrap(), read(arrives));
        }
    }
}
