//! Counts backward from the end of a partition, without the offsets that a restore or a recovery has skipped.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use vltava_client::{Client, ClientError, ClusterTopic};
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_protocol::record::BatchHeader;
use vltava_storage::log::{OFFSETS_SKIPPED, before_skipped};

/// The first of the last `count` offsets of a range, which is before its start if it has fewer. Skipped
/// offsets count only if the partition cannot be read, for example without the permission, or if they are
/// before `read_from`.
pub(crate) async fn start_of_newest(
    client: &mut Client,
    topic: &ClusterTopic,
    partition: PartitionIndex,
    range: Range<Offset>,
    count: i64,
    read_from: Offset,
) -> Result<Offset, ClientError> {
    let mut from = Offset(range.end.0.saturating_sub(count));
    while from >= range.start.max(read_from)
        && range.end.0.saturating_sub(range.start.0) >= OFFSETS_SKIPPED
    {
        let positions = BTreeMap::from([(partition, from)]);
        let fetched = client.fetch_batches(topic, &positions, Duration::ZERO).await?;
        let first = fetched.first().and_then(|it| BatchHeader::parse(&it.batches).ok());
        let Some(earlier) = first.and_then(|header| before_skipped(from, &header)) else { break };
        from = earlier;
    }
    Ok(from)
}
