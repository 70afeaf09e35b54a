//! Asks the leader of a partition for its end, or for the offset of a time. A follower may be behind.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_node::peer_request;
use vltava_node::router::Location;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::Topic;

/// Finds the first committed record at or after a time, in a partition that the receiver leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindOffset {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub time: Option<Timestamp>,
}

/// The response to a [`FindOffset`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FoundOffset {
    /// That of the record, or the last stable offset if there is no such record or no time. For a record in a
    /// lost remote segment, it is the start of that segment.
    pub offset: Offset,
    /// It is after the last stable offset while a transaction is open.
    pub high_watermark: Offset,
}

peer_request!(31, FindOffset -> FoundOffset, Duration::from_secs(5));

impl Topic<'_> {
    /// Sends a [`FindOffset`] to the leader of a partition.
    pub async fn find_offset(
        &self,
        partition: PartitionIndex,
        time: Option<Timestamp>,
    ) -> Result<FoundOffset, ErrorCode> {
        let node = self.node;
        let topic = self.image()?.id;
        match node.router.locate(topic, partition) {
            Location::Here(_) => self.find_offset_here(partition, time).await,
            Location::At(leader) => {
                let request = FindOffset { topic, partition, time };
                node.router.read_at(self.caller, leader, &request).await
            }
            Location::Nowhere => Err(ErrorCode::LeaderNotAvailable),
        }
    }

    /// Handles a [`FindOffset`].
    pub async fn find_offset_here(
        &self,
        partition: PartitionIndex,
        time: Option<Timestamp>,
    ) -> Result<FoundOffset, ErrorCode> {
        let partition = self.partition(partition)?;
        let leadership = partition.leadership();
        leadership.check(LeaderEpoch::NONE)?;
        if !leadership.confirmed {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        let view = partition.view();
        let end = view.last_stable_offset;
        let high_watermark = view.high_watermark;
        let Some(time) = time else { return Ok(FoundOffset { offset: end, high_watermark }) };
        let found = self.read_tiers(&partition, &view, move |view| view.offset_for_timestamp(time));
        let found = found.await.map_err(|_| ErrorCode::KafkaStorageError)?;
        let mut offset = found.map_or(end, |(offset, ..)| offset.min(end));
        // The reader must notice if the first such record was in an object that is lost.
        let mut remote = view.remote.iter_from(view.log_start_offset);
        if let Some(lost) = remote.find(|it| it.is_lost && it.max_timestamp >= time) {
            offset = offset.min(lost.base_offset.max(view.log_start_offset));
        }
        Ok(FoundOffset { offset, high_watermark })
    }
}
