//! After `restore finish`, each leader copies the remote segments of its partitions from the sources. When
//! all are copied, the leader of group 0 removes the sources from the metadata.
//!
//! The progress is in the store. After a restart, one listing per partition finds it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use vltava_protocol::ids::NodeId;
use vltava_remote::pack::PartitionKey;
use vltava_remote::upkeep::{self, UpkeepError};
use vltava_remote::upload::Leader;

use super::progress::ask_all;
use crate::Objects;
use crate::tiering::Led;

/// The other turns of the node remain for uploads, which free its disk.
const COPIES_MAX: usize = 2;
/// Bounds of the pause between two rounds. It grows with each one, since a missing object fails them all.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// The progress of the copy in the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyStatus {
    /// The URLs that the cluster still needs.
    pub sources: Vec<String>,
    /// The tiered partitions that are known to be copied, and all of them.
    pub partitions: (usize, usize),
    pub errors: BTreeMap<NodeId, String>,
}

impl CopyStatus {
    /// Asks all nodes. Returns `None` if the metadata of this node has no source.
    pub async fn collect(objects: &Objects) -> Option<Self> {
        let image = Some(objects.metadata.image()).filter(|image| !image.sources.is_empty())?;
        let mut copied = BTreeSet::<PartitionKey>::new();
        let mut errors = BTreeMap::new();
        for (id, report) in ask_all(objects, &image).await {
            let Some(report) = report else {
                errors.insert(id, "it does not respond".to_owned());
                continue;
            };
            copied.extend(report.copied);
            errors.extend(report.error.map(|error| (id, error)));
        }
        // Another node may know a newer topic or partition, which must not count for one of these.
        copied.retain(|key| {
            let topic = image.topic_by_id(key.topic).filter(|it| it.was_tiered);
            topic.is_some_and(|it| (key.partition.0 as usize) < it.partitions.len())
        });
        let all = image.topics().filter(|it| it.was_tiered).map(|it| it.partitions.len()).sum();
        Some(Self { sources: image.sources.to_vec(), partitions: (copied.len(), all), errors })
    }
}

/// Waits for the end of a restore with sources, and returns when they are removed.
pub(super) async fn run(objects: Arc<Objects>) {
    let has_sources = || !objects.metadata.image().sources.is_empty();
    objects.metadata.until(|| has_sources() && !objects.metadata.is_restoring()).await;
    let mut pause = PAUSE_MIN;
    while has_sources() {
        tokio::time::sleep(pause).await;
        pause = (pause + pause / 4).min(PAUSE_MAX);
        // A starting node may have applied only a part of the topics, or a restore of long ago.
        let newest = objects.controller.newest_image().await;
        if !newest.is_ok_and(|image| !image.is_restoring() && !image.sources.is_empty()) {
            continue;
        }
        let mut due = Led::all(&objects);
        due.retain(|led| !objects.restores.copied.lock().contains(&led.key()));
        let copies = stream::iter(due).map(copy).buffer_unordered(COPIES_MAX);
        let round = objects.stores.threads.run(copies.collect::<Vec<bool>>().boxed()).await;
        if round.is_ok_and(|results| !results.contains(&false)) {
            *objects.restores.copy_error.lock() = None;
        }
        if objects.controller.group_zero().leadership().is_leader
            && CopyStatus::collect(&objects)
                .await
                .is_some_and(|it| it.partitions.0 == it.partitions.1)
            && objects.controller.remove_sources().await.is_ok()
        {
            tracing::info!(
                "copied all remote segments; the source of the restore is no longer read"
            );
        }
    }
    *objects.restores.copy_error.lock() = None;
}

/// Copies a partition, and returns whether that has had no error.
async fn copy(led: Led) -> bool {
    let objects = &led.objects;
    let partition = led.partition.tp();
    match upkeep::copy(&led, &objects.tiering.stores()).await {
        Ok(()) => _ = objects.restores.copied.lock().insert(led.key()),
        Err(UpkeepError::NotLeader) => {}
        Err(error) => {
            tracing::warn!(%partition, %error, "cannot copy remote segments from the source of the restore");
            *objects.restores.copy_error.lock() = Some(format!("cannot copy {partition}: {error}"));
            let work = "copy remote segments from the source of the restore";
            objects.partitions.log_dir().note_failure(work, 2 * PAUSE_MAX);
            return false;
        }
    }
    true
}
