//! Finds the remote segments that are missing or corrupt.

use std::collections::BTreeSet;

use vltava_node::partition::Partition;
use vltava_protocol::ids::Offset;
use vltava_remote::download::{DownloadError, object_bytes};
use vltava_remote::lineage::marked;
use vltava_remote::names;
use vltava_remote::pack::PartitionKey;
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::RemoteSegment;

use super::{NO_USER, retention};
use crate::Objects;

/// The bad objects that the readers, the daily checks and the replicas of this node have found, and that
/// are still needed. They are sorted by topic, partition and offset.
pub fn bad_objects(objects: &Objects) -> Vec<(PartitionKey, RemoteSegment, DownloadError)> {
    let mut found = objects.tiering.cache.bad_objects(&|key| view_of(objects, key));
    let checked = objects.tiering.failed_checks.lock().clone();
    for (key, (segment, error)) in checked {
        if view_of(objects, key).and_then(|view| view.remote.find(segment.base_offset))
            == Some(segment)
        {
            found.push((key, segment, error));
        }
    }
    let kept = objects.tiering.retention.kept_objects().into_iter();
    found.extend(kept.map(|(key, segment, bad)| (key, segment, bad.error)));
    found.sort_unstable_by_key(|(key, segment, _)| (*key, *segment));
    found
}

/// Repeats the downloads of bad objects until one fails. So their finding ends after a repair, even if no
/// reader returns to this node. During the pause after a failure, the cache sends no request.
pub(super) async fn retry_downloads(objects: &Objects) {
    let bad = objects.tiering.cache.bad_objects(&|key| view_of(objects, key));
    for (key, segment, _) in bad {
        let Some(view) = view_of(objects, key) else { continue };
        if objects.tiering.download(key, &view, segment.base_offset, NO_USER).await.is_err() {
            return;
        }
    }
}

/// Returns and reports the segments that no store lists with their size. It needs no object `cluster`.
pub async fn unlisted(
    objects: &Objects,
    partition: &Partition,
) -> Result<BTreeSet<RemoteSegment>, DownloadError> {
    let key = partition.remote_key();
    let index = partition.view().remote;
    let mut found: BTreeSet<_> = index.iter_from(Offset::ZERO).filter(|it| !it.is_lost).collect();
    for store in objects.tiering.stores().0 {
        if found.is_empty() {
            break;
        }
        let listed = store?.list(&names::partition(key)).await?;
        found.retain(|it| listed.get(&names::segment(key, it)) != Some(&object_bytes(it)));
    }
    // Objects may have expired during the listing.
    let log_start = partition.view().log_start_offset;
    found.retain(|segment| segment.end_offset > log_start);
    for segment in found.first().into_iter().chain(found.last()) {
        retention::report(objects, key, segment.base_offset..segment.end_offset);
    }
    Ok(found)
}

/// Returns and reports the [`unlisted`] segments, and the corrupt ones. Only a download detects those, so it
/// is tried for the known bad objects, and for the one that contains `suspect`.
pub async fn unreadable(
    objects: &Objects,
    partition: &Partition,
    suspect: Option<Offset>,
) -> Result<BTreeSet<RemoteSegment>, DownloadError> {
    let key = partition.remote_key();
    let view = partition.view();
    for store in objects.tiering.stores().0 {
        marked(store).await?;
    }
    let mut found = unlisted(objects, partition).await?;
    let mut suspects: Vec<_> =
        bad_objects(objects).iter().filter(|it| it.0 == key).map(|it| it.1).collect();
    suspects.extend(suspect.and_then(|offset| view.remote.find(offset)));
    suspects.retain(|segment| !found.contains(segment));
    // An operator may have put an object back, and a plan must not list it.
    objects.tiering.cache.end_pauses(key);
    for segment in suspects {
        match objects.tiering.download(key, &view, segment.base_offset, NO_USER).await {
            Err(DownloadError::Missing(_) | DownloadError::Corrupt(..)) => {
                retention::report(objects, key, segment.base_offset..segment.end_offset);
                found.insert(segment);
            }
            other => other?,
        }
    }
    Ok(found)
}

pub(super) fn view_of(objects: &Objects, key: PartitionKey) -> Option<ReadView> {
    Some(objects.partitions.get_by_id(key.topic, key.partition)?.view())
}
