//! Applies local retention, as far as the keeper of each replica allows it. Passes the bad objects that this
//! node finds to its keepers, and through the metadata to those of the other nodes.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use vltava_base::resources::{FixedPool, Pool};
use vltava_base::supervisor::Watchdog;
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::Suspects;
use vltava_node::partition::Partition;
use vltava_protocol::ids::Offset;
use vltava_remote::download::DownloadError;
use vltava_remote::keeper::{BadObject, Holder, Keeper};
use vltava_remote::lineage::Lineage;
use vltava_remote::pack::PartitionKey;
use vltava_remote::upload::Leader;
use vltava_storage::remote_index::RemoteSegment;

use super::leader::Led;
use super::losses::{bad_objects, view_of};
use super::until_active;
use crate::Objects;

/// The pause between two changes of the metadata, and the most partitions in one.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const REPORTS_MAX: usize = 1_000;

/// The keepers of this node's tiered replicas.
#[derive(Debug)]
pub struct Retention {
    keepers: Mutex<HashMap<PartitionKey, Arc<Keeper>>>,
    has_read: Arc<AtomicBool>,
    turns: Pool,
    /// The bad objects at the last scan.
    known: Mutex<HashSet<(PartitionKey, RemoteSegment)>>,
    /// What this node has found, and has not committed yet.
    unreported: Mutex<HashMap<PartitionKey, Suspects>>,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            keepers: Mutex::default(),
            has_read: Arc::default(),
            turns: FixedPool::ObjectChecks.create(),
            known: Mutex::default(),
            unreported: Mutex::default(),
        }
    }
}

impl Retention {
    /// For each replica, the oldest bad object of which it has records, and which it has failed to replace.
    pub fn kept_objects(&self) -> Vec<(PartitionKey, RemoteSegment, BadObject)> {
        let keepers = self.keepers.lock();
        let first = keepers.iter().filter_map(|(key, keeper)| Some((*key, keeper.first_bad()?)));
        first.map(|(key, (segment, bad))| (key, segment, bad)).collect()
    }

    /// The steady time since which a replica has failed to check its objects, and its last error.
    pub fn outage(&self) -> Option<(i64, DownloadError)> {
        self.keepers
            .lock()
            .values()
            .filter_map(|it| it.outage())
            .min_by_key(|(since_ms, _)| *since_ms)
    }

    /// Calls [`Keeper::is_holding`].
    pub(super) fn is_holding(&self, key: PartitionKey) -> bool {
        self.keepers.lock().get(&key).is_some_and(|keeper| keeper.is_holding())
    }

    fn keeper(&self, key: PartitionKey) -> Arc<Keeper> {
        let new = || Arc::new(Keeper::new(self.has_read.clone()));
        self.keepers.lock().entry(key).or_insert_with(new).clone()
    }
}

/// Applies local retention, and returns the replicas whose objects are to be checked. Blocks on the disk.
pub(super) fn scan(objects: &Arc<Objects>, replicas: &[Arc<Partition>]) -> Vec<Led> {
    report_new(objects);
    let retention = &objects.tiering.retention;
    let now = objects.clock.now();
    let may_lack_store = objects.tiering.uploads.may_lack_store();
    let mut keys = HashSet::new();
    let mut found = Vec::new();
    for partition in replicas.iter().filter(|it| it.config().remote_storage_enable) {
        let key = partition.remote_key();
        let keeper = retention.keeper(key);
        keys.insert(key);
        if let Some(suspects) = objects.metadata.image().suspects.get(&(key.topic, key.partition)) {
            keeper.observe(*suspects, partition.view().log_start_offset);
        }
        let due = partition.apply_local_retention(&keeper, may_lack_store, now);
        if keeper.poll(&partition.view(), due, objects.clock.steady().0) {
            found.push(Led { objects: objects.clone(), partition: partition.clone() });
        }
    }
    retention.keepers.lock().retain(|key, _| keys.contains(key));
    found
}

/// Reports the bad objects that were not known at the last scan.
fn report_new(objects: &Objects) {
    let found: HashSet<_> = bad_objects(objects).into_iter().map(|it| (it.0, it.1)).collect();
    let mut known = objects.tiering.retention.known.lock();
    for (key, segment) in found.difference(&known) {
        report(objects, *key, segment.base_offset..segment.end_offset);
    }
    *known = found;
}

/// Makes all replicas check the bad object with these offsets. They keep their records of it meanwhile.
pub(crate) fn report(objects: &Objects, key: PartitionKey, offsets: Range<Offset>) {
    let retention = &objects.tiering.retention;
    let found_at = objects.clock.now();
    let suspects = Suspects { base_offset: offsets.start, end_offset: offsets.end, found_at };
    let log_start = view_of(objects, key).map_or(Offset::ZERO, |view| view.log_start_offset);
    retention.keeper(key).report(suspects, log_start);
    let mut unreported = retention.unreported.lock();
    let earlier = unreported.get(&key).copied();
    unreported.insert(key, suspects.including(earlier, log_start));
}

/// Commits the reports of this node, from cluster version 7 on. It never returns.
pub(super) async fn commit_reports(objects: Arc<Objects>, watchdog: Watchdog) {
    until_active(&objects).await;
    let unreported = &objects.tiering.retention.unreported;
    loop {
        objects.metadata.until(|| objects.metadata.image().version >= ClusterVersion::V7).await;
        tokio::time::sleep(REPORT_INTERVAL).await;
        let _pass = watchdog.pass();
        let with_start = |(key, suspects): (&PartitionKey, &Suspects)| {
            (
                *key,
                *suspects,
                view_of(&objects, *key).map_or(Offset::ZERO, |it| it.log_start_offset),
            )
        };
        let reports: Vec<_> = unreported.lock().iter().take(REPORTS_MAX).map(with_start).collect();
        if reports.is_empty() {
            continue;
        }
        if let Err(error) = objects.controller.report_suspects(&reports).await {
            tracing::warn!(%error, "cannot report bad objects to the other nodes yet");
            objects.partitions.log_dir().note_failure("report bad objects", REPORT_INTERVAL);
            continue;
        }
        tracing::warn!(partitions = reports.len(), "reported bad objects to the other nodes");
        let mut unreported = unreported.lock();
        for (key, suspects, _) in reports {
            if unreported.get(&key) == Some(&suspects) {
                unreported.remove(&key);
            }
        }
    }
}

/// Checks the objects of a replica until none is due. The threads of the store compute their checksums.
pub(super) async fn check(replica: Led) {
    let objects = replica.objects.clone();
    let work = Box::pin(async move {
        let retention = &replica.objects.tiering.retention;
        let keeper = retention.keeper(replica.key());
        let earlier = keeper.outage();
        loop {
            let _turn = retention.turns.acquire(1).await;
            if !keeper.step(&replica).await {
                break;
            }
        }
        if let (None, Some((_, error))) = (earlier, keeper.outage()) {
            let partition = replica.partition.tp();
            tracing::warn!(%partition, %error, "cannot check uploaded records; they stay on the disk");
        }
    });
    if let Err(error) = objects.stores.threads.run(work).await {
        tracing::error!(%error, "cannot check the objects of local records");
        objects
            .partitions
            .log_dir()
            .note_failure("check the objects of local records", REPORT_INTERVAL);
    }
}

#[async_trait]
impl Holder for Led {
    fn stores(&self) -> Lineage {
        self.objects.tiering.stores()
    }

    async fn confirm_topic(&self) -> Result<(), String> {
        let image = self.objects.controller.newest_image().await.map_err(|it| it.to_string())?;
        let topic = image.topic_by_id(self.partition.topic_id());
        topic.map(drop).ok_or_else(|| "it was deleted".to_owned())
    }
}
