//! Reads the records that an open transaction holds back, including those of that transaction.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_client::StartOffset;
use vltava_metadata::ClusterVersion;
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::PeerRequest;
use vltava_node::router::Location;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};
use vltava_storage::scan::{Chunk, PageCache};

use super::Topic;
use super::read::RecordsRead;

/// The most bytes of a response, unless its only batch is longer.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Reads the first batches in a range of offsets below the high watermark, without aborted records.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReadUncommitted {
    pub topic: TopicId,
    partition: PartitionIndex,
    from: Offset,
    end: Offset,
}

impl PeerRequest for ReadUncommitted {
    const API: u8 = 56;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = RecordsRead;

    fn timeout(&self) -> Duration {
        Duration::from_secs(5)
    }
}

impl Topic<'_> {
    /// Sends a [`ReadUncommitted`] to the leader of a partition. Before cluster version 6, another node
    /// returns no batches until the transaction has ended.
    pub async fn read_uncommitted(
        &self,
        partition: PartitionIndex,
        from: Offset,
        end: Offset,
    ) -> Result<RecordsRead, ErrorCode> {
        let node = self.node;
        let topic = self.image()?.id;
        let request = ReadUncommitted { topic, partition, from, end };
        match node.router.locate(topic, partition) {
            Location::Here(_) => self.read_uncommitted_here(request).await,
            _ if node.metadata.image().version < ClusterVersion::V6 => {
                self.read(partition, StartOffset::At(from), Duration::ZERO).await
            }
            Location::At(leader) => node.router.read_at(self.caller, leader, &request).await,
            Location::Nowhere => Err(ErrorCode::LeaderNotAvailable),
        }
    }

    /// Handles a [`ReadUncommitted`]. A former leader may respond, since all replicas agree on these batches.
    pub async fn read_uncommitted_here(
        &self,
        request: ReadUncommitted,
    ) -> Result<RecordsRead, ErrorCode> {
        let ReadUncommitted { partition, from, end, .. } = request;
        let partition = self.partition(partition)?;
        let view = partition.view();
        let mut read = RecordsRead {
            from: from.0,
            log_start_offset: view.log_start_offset.0,
            readable_end: view.high_watermark.0,
            is_out_of_range: from < view.log_start_offset,
            batches: Vec::new(),
            compacted_end: None,
        };
        if !read.is_out_of_range && from < view.high_watermark {
            let reading = self.read_tiers(&partition, &view, move |view| {
                view.chunk(from..end, CHUNK_BYTES_MAX, PageCache::Fill).map(Chunk::without_aborted)
            });
            let batches = reading.await.inspect_err(|error| partition.on_read_error(error));
            read.batches = batches.map_err(|_| ErrorCode::KafkaStorageError)?;
        }
        Ok(read)
    }
}
