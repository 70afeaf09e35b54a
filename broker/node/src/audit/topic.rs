//! Appends events to the audit topic, on the node that leads its one partition.
//!
//! Senders repeat a batch until it is acknowledged, and another node may repeat those of the outbox. So the
//! leader skips the events whose ids are keys of the latest records. It takes these from the committed log,
//! and so knows those of earlier leaders.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_base::tasks;
use vltava_coordinator::replay::{self, ReplayError, Replayed};
use vltava_metadata::audit::Event;
use vltava_metadata::image::AUDIT_TOPIC;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::validate::Validated;
use vltava_storage::read_view::ReadView;

use crate::partition::admission::Writer;
use crate::partition::{Partition, Waiter};
use crate::partitions::Partitions;
use crate::peer_request;

/// How many of the latest records are searched for an id.
const RECENT_MAX: usize = 50_000;
/// A batch ends with the event that reaches this size.
const BATCH_BYTES: usize = 256 << 10;
/// How long the leader tries to append a batch.
const APPEND_MAX: Duration = Duration::from_secs(5);

/// Appends these events to the audit topic, and waits until they are committed.
#[derive(Debug, Serialize, Deserialize)]
pub struct AppendAudit {
    pub events: Vec<Event>,
}

peer_request!(37, AppendAudit -> (), 2 * APPEND_MAX);

/// The first of these events, as many as make a batch. Each comes with its encoded size.
pub fn batch_of<'a>(events: impl Iterator<Item = (&'a Event, usize)>) -> Vec<Event> {
    let mut bytes = 0;
    let fits = |(event, size): (&Event, usize)| {
        bytes += size;
        (bytes - size < BATCH_BYTES).then(|| event.clone())
    };
    events.map_while(fits).collect()
}

/// Appends one batch at a time.
#[derive(Debug, Default)]
pub struct Appender(Arc<tokio::sync::Mutex<Recent>>);

/// The hashes of the keys of the latest records.
#[derive(Debug, Default)]
struct Recent {
    hasher: RandomState,
    keys: HashSet<u64>,
    /// The same, oldest first.
    order: VecDeque<u64>,
    topic: TopicId,
    /// The log was read up to here.
    end: Offset,
}

impl Appender {
    /// Handles an [`AppendAudit`]. After an error, the events may be in the log nevertheless. Errors:
    /// `NOT_LEADER_OR_FOLLOWER`, `KAFKA_STORAGE_ERROR`, `REQUEST_TIMED_OUT`.
    pub async fn append(
        &self,
        partitions: &Partitions,
        events: Vec<Event>,
        now: Timestamp,
    ) -> Result<(), ErrorCode> {
        let partition = partitions.get(AUDIT_TOPIC, PartitionIndex(0));
        let partition = partition.ok_or(ErrorCode::NotLeaderOrFollower)?;
        // The reserve of a full disk is for the metadata and the coordinators.
        if partitions.log_dir().append_quota.is_exhausted() {
            return Err(ErrorCode::KafkaStorageError);
        }
        let appended = tokio::time::timeout(APPEND_MAX, self.append_to(&partition, events, now));
        appended.await.unwrap_or(Err(ErrorCode::RequestTimedOut))
    }

    async fn append_to(
        &self,
        partition: &Arc<Partition>,
        events: Vec<Event>,
        now: Timestamp,
    ) -> Result<(), ErrorCode> {
        let mut recent = Arc::clone(&self.0).lock_owned().await;
        let epoch = all_committed(partition).await?;
        let reading = Arc::clone(partition);
        let prepared = tasks::spawn_blocking(move || {
            recent.catch_up(reading.topic_id(), &reading.view());
            (recent.encode_new(&events, now), recent)
        });
        let (batch, _locked) = prepared.await.map_err(|_| ErrorCode::UnknownServerError)?;
        let Some(batch) = batch else { return Ok(()) };
        partition.wait_for_capacity(batch.batch.len()).await;
        let admission = partition.admit(Writer::Coordinator(epoch))?;
        let appended = partition.append(&admission, &batch, now);
        appended.map_err(|rejected| rejected.code())?.ack.await
    }
}

/// Waits until the whole log is committed, and returns the epoch in which this node leads it.
async fn all_committed(partition: &Arc<Partition>) -> Result<LeaderEpoch, ErrorCode> {
    let waiter = Waiter::new();
    partition.watch(&waiter);
    loop {
        let leadership = partition.leadership();
        if !leadership.is_leader {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let view = partition.view();
        if leadership.confirmed && view.high_watermark == view.log_end_offset {
            return Ok(leadership.epoch);
        }
        waiter.notified().await;
    }
}

impl Recent {
    fn catch_up(&mut self, topic: TopicId, view: &ReadView) {
        if view.high_watermark < self.end || topic != self.topic {
            // An unclean election has shortened the log, or a restore has replaced it.
            *self = Self { topic, ..Self::default() };
        }
        let from = self.end.max(view.start_of_newest(RECENT_MAX as i64));
        let read = replay::visit(view, from, |_, replayed| {
            if let Replayed::Record { key: Some(key), .. } = replayed {
                self.insert(key);
            }
            Ok::<_, ReplayError>(())
        });
        if let Err(error) = read {
            tracing::warn!(%error, "cannot read the end of the audit log; events may be repeated");
        }
        self.end = view.high_watermark;
    }

    fn insert(&mut self, key: &[u8]) {
        let hash = self.hasher.hash_one(key);
        if self.keys.insert(hash) {
            self.order.push_back(hash);
        }
        if self.order.len() > RECENT_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.keys.remove(&oldest);
        }
    }

    /// The batch of the events that the log does not have; `None` if it has all.
    fn encode_new(&self, events: &[Event], now: Timestamp) -> Option<Validated> {
        let mut builder = BatchBuilder::new(Codec::Lz4, None);
        // The outbox has an event twice if the controller has repeated its change after an election.
        let mut seen = HashSet::new();
        for event in events {
            let key = event.id.as_bytes();
            if !self.keys.contains(&self.hasher.hash_one(key)) && seen.insert(key) {
                builder.append(now, Some(key), Some(&event.encode()), &[]);
            }
        }
        (!builder.is_empty()).then(|| {
            Validated::own(builder.build(&BatchFields::default()).expect("lz4 takes any input"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_the_latest_records_and_of_the_same_batch_are_skipped() {
        let mut recent = Recent::default();
        for id in 0..=RECENT_MAX {
            recent.insert(id.to_string().as_bytes());
        }
        let new = |ids: &[&str]| {
            let event = |id: &&str| Event { id: (*id).to_owned(), ..Event::default() };
            let events: Vec<_> = ids.iter().map(event).collect();
            recent.encode_new(&events, Timestamp(0)).map(|batch| batch.header.record_count)
        };
        assert_eq!((new(&["1", "50000"]), new(&["0", "1", "other", "other"])), (None, Some(2)));
    }
}
