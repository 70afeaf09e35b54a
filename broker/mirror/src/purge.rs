//! Finds a copy whose first records were deleted, as after a test, while its original still has them.
//!
//! Each cluster applies its own retention, so their logs start at different offsets. Only a record that the
//! retention of the copy would have kept counts as missing.

use vltava_client::{ClientError, EARLIEST, LATEST};
use vltava_protocol::ids::{Offset, PartitionIndex};

use super::environment::now_ms;
use super::topics::TopicCopy;
use super::{Clients, Clusters};

/// How far the clock of the target may be ahead of the mirror's.
const CLOCK_SKEW_MS: i64 = 300_000;

/// Returns such a partition, and where it starts in the copy. Once producers have switched, the records are
/// theirs to delete.
pub(super) async fn find(
    clusters: &Clusters,
    (source, target): &mut Clients,
    copy: &TopicCopy,
) -> Result<Option<(PartitionIndex, Offset)>, ClientError> {
    let limit = |key| copy.copy_settings.retention(key);
    // The sizes of the two logs cannot be compared.
    if limit("retention.bytes").is_some() {
        return Ok(None);
    }
    let mut starts = target.list_offsets(&copy.target, &copy.partitions(), EARLIEST).await?;
    starts.retain(|_, start| *start > Offset::ZERO);
    if starts.is_empty() {
        return Ok(None);
    }
    let since = limit("retention.ms").map(|ms| now_ms() + CLOCK_SKEW_MS - ms).filter(|ms| *ms > 0);
    let partitions: Vec<_> = starts.keys().copied().collect();
    let mut kept =
        source.list_offsets(&copy.source, &partitions, since.unwrap_or(EARLIEST)).await?;
    kept.retain(|_, first| *first >= Offset::ZERO);
    for (partition, start) in starts {
        let Some(&first) = kept.get(&partition) else { continue };
        let first = match &clusters.tables {
            Some(tables) => {
                tables.translate(source, &(copy.name.clone(), partition), first).await?
            }
            None => Some(first),
        };
        if first.is_some_and(|first| first < start) {
            let ends = target.list_offsets(&copy.target, &copy.partitions(), LATEST).await?;
            let is_in_use = ends.iter().any(|(it, end)| *end > copy.copied_end(clusters, *it));
            return Ok((!is_in_use).then_some((partition, start)));
        }
    }
    Ok(None)
}
