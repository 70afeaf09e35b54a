//! Starts the uploads that are due, and applies local retention. Both are checked within seconds, and not
//! with the total retention, because a tight disk cannot wait for minutes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vltava_base::supervisor::{Watchdog, blocking};
use vltava_base::tasks::Task;
use vltava_remote::lineage::marked;
use vltava_remote::pack::PartitionKey;
use vltava_remote::upload::{Cause, Conditions, Leader, SEGMENT_BYTES_MIN, Uploader, Wait};

use super::leader::{Led, tiered_replicas};
use super::{retention, until_active};
use crate::Objects;

/// The pause between two scans is at least this. It grows with the replicas, which limits the CPU time.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_PER_REPLICA: Duration = Duration::from_millis(1);
/// The longest pause after a successful request for the object `cluster`.
const PROBE_PAUSE_MAX: Duration = Duration::from_mins(1);
/// A store may be lost if the probes have failed for this long.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// The uploads of the partitions that this node leads.
#[derive(Debug, Default)]
pub struct Uploads {
    uploaders: Mutex<HashMap<PartitionKey, Arc<Uploader>>>,
    /// For the partitions that have stopped uploading. Otherwise a changed setting would renew their bursts.
    successors: Mutex<HashMap<PartitionKey, Arc<Uploader>>>,
    /// The error of the store in this node's last upload. It also explains why the others are queued.
    outage: Mutex<Option<Cause>>,
    /// Whether the last probe has found the cluster in the store.
    has_store: AtomicBool,
    /// The start of the first probe that has failed since the last successful one.
    failing_since: Mutex<Option<Instant>>,
}

impl Uploads {
    /// Why the uploads of a partition wait, and since when. `None` if no records are due on this node.
    pub fn wait(&self, key: PartitionKey) -> Option<Wait> {
        let wait = self.uploaders.lock().get(&key)?.wait()?;
        let outage = self.outage.lock().clone().filter(|_| wait.cause == Cause::Busy);
        Some(Wait { cause: outage.unwrap_or(wait.cause), since_ms: wait.since_ms })
    }

    /// Whether the store may be lost, which a node cannot tell from a long outage.
    pub(super) fn may_lack_store(&self) -> bool {
        self.failing_since.lock().is_some_and(|since| since.elapsed() >= LOST_AFTER)
    }

    /// Whether the last probe, or the last upload of a partition, has failed in the store.
    pub(super) fn is_store_failing(&self, key: PartitionKey) -> bool {
        !self.has_store.load(Ordering::Relaxed)
            || self.wait(key).is_some_and(|wait| matches!(wait.cause, Cause::Store(_)))
    }
}

/// The result of one check of the tiered replicas.
#[derive(Default)]
struct Scan {
    replicas: u32,
    due: Vec<(Led, Arc<Uploader>)>,
    /// The partitions whose tiering is disabled, and whose remote index is not closed yet.
    disabled: Vec<Led>,
    /// The replicas whose objects are to be checked.
    unchecked: Vec<Led>,
}

/// It never returns.
pub(super) async fn run(objects: Arc<Objects>, watchdog: Watchdog) {
    let mut running = HashMap::<PartitionKey, Task>::new();
    let mut dropping = None::<Task>;
    let mut checking = HashMap::<PartitionKey, Task>::new();
    loop {
        until_active(&objects).await;
        let pass = watchdog.pass();
        let owned = objects.clone();
        let Scan { replicas, due, disabled, unchecked } = blocking(move || scan(&owned)).await;
        drop(pass);
        let uploaders = &objects.tiering.uploads.uploaders;
        running.retain(|key, task| !task.is_finished() && uploaders.lock().contains_key(key));
        for (led, uploader) in due {
            running.entry(led.key()).or_insert_with(|| watchdog.spawn(upload(led, uploader)));
        }
        checking.retain(|_, task| !task.is_finished());
        for replica in unchecked {
            let key = replica.key();
            checking.entry(key).or_insert_with(|| watchdog.spawn(retention::check(replica)));
        }
        if !disabled.is_empty() && dropping.as_ref().is_none_or(Task::is_finished) {
            dropping = Some(watchdog.spawn(drop_remote_records(objects.clone(), disabled)));
        }
        tokio::time::sleep(INTERVAL.max(INTERVAL_PER_REPLICA * replicas)).await;
    }
}

/// Checks that this node can reach the cluster's store, even if it leads nothing. It never returns.
pub(super) async fn probe_store(objects: Arc<Objects>, watchdog: Watchdog) {
    let pause =
        Duration::from_millis(objects.config.log_retention_check_interval_ms.unsigned_abs());
    loop {
        until_active(&objects).await;
        let begun = Instant::now();
        let pass = watchdog.pass();
        let found = marked(objects.tiering.own.clone()).await;
        drop(pass);
        let had_store = objects.tiering.uploads.has_store.swap(found.is_ok(), Ordering::Relaxed);
        let Err(error) = found else {
            *objects.tiering.uploads.failing_since.lock() = None;
            tokio::time::sleep(pause.clamp(INTERVAL, PROBE_PAUSE_MAX)).await;
            continue;
        };
        objects.tiering.uploads.failing_since.lock().get_or_insert(begun);
        if had_store {
            tracing::warn!(%error, "cannot use the store; local retention is paused");
        } else {
            tracing::debug!(%error, "cannot use the store yet");
        }
        // A failure can take until the request's deadline. A fixed long interval would join separate outages.
        let interval = INTERVAL + 2 * begun.elapsed();
        objects.partitions.log_dir().note_failure("find this cluster in store.url", interval);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Applies local retention, and finds the work of the leaders. Blocks on the disk.
fn scan(objects: &Arc<Objects>) -> Scan {
    let is_tight = objects.partitions.log_dir().disk.is_tight();
    let replicas = tiered_replicas(objects);
    let uploaders = &objects.tiering.uploads.uploaders;
    let successors = &objects.tiering.uploads.successors;
    let (mut kept, mut found) = (HashMap::new(), Scan::default());
    found.unchecked = retention::scan(objects, &replicas);
    // Without the store, the checks would fail. They still run on a tight disk, where that stops the writes.
    if !objects.tiering.uploads.has_store.load(Ordering::Relaxed) && !is_tight {
        found.unchecked.clear();
    }
    for partition in replicas {
        found.replicas += 1;
        if !partition.leadership().confirmed {
            continue;
        }
        let config = partition.config();
        let view = partition.view();
        let led = Led { objects: objects.clone(), partition };
        if config.uploads_records() {
            let running = uploaders.lock().get(&led.key()).cloned();
            let uploader =
                running.or_else(|| successors.lock().remove(&led.key())).unwrap_or_default();
            kept.insert(led.key(), uploader.clone());
            if poll(&led, &uploader, is_tight).is_some() {
                found.due.push((led, uploader));
            }
        } else if config.drops_remote_records()
            && !view.remote.is_empty()
            && !view.remote.is_closed()
        {
            found.disabled.push(led);
        }
    }
    let (mut uploaders, mut successors) = (uploaders.lock(), successors.lock());
    let ended = uploaders.iter().filter(|(key, _)| !kept.contains_key(*key));
    successors.extend(ended.map(|(key, uploader)| (*key, Arc::new(uploader.successor()))));
    successors.retain(|_, uploader| uploader.has_used_burst(objects.clock.steady().0));
    *uploaders = kept;
    found
}

fn poll(led: &Led, uploader: &Uploader, is_disk_tight: bool) -> Option<Conditions> {
    led.epoch()?;
    let config = led.partition.config();
    let conditions = Conditions {
        segment_bytes: config.segment_size().unsigned_abs().into(),
        segment_bytes_min: SEGMENT_BYTES_MIN,
        segment_ms: config.segment_ms,
        is_retention_due: led.partition.is_upload_due(led.now()),
        is_disk_tight,
    };
    let is_due =
        config.uploads_records() && uploader.poll(&led.view(), conditions, led.steady_ms());
    is_due.then_some(conditions)
}

/// Uploads until nothing is due, or an upload fails.
async fn upload(led: Led, uploader: Arc<Uploader>) {
    let disk = &led.objects.partitions.log_dir().disk;
    while let Some(conditions) = poll(&led, &uploader, disk.is_tight()) {
        let error = uploader.upload(&led, conditions).await.err();
        let outage = error.clone().filter(|cause| matches!(cause, Cause::Store(_)));
        *led.objects.tiering.uploads.outage.lock() = outage;
        if let Some(error) = error {
            if led.epoch().is_some() {
                tracing::warn!(
                    partition = %led.partition.tp(), %error,
                    "cannot upload records; they stay on the disk"
                );
            }
            return;
        }
    }
}

/// Moves the log starts of partitions whose tiering was disabled. The next scan finds those that fail.
async fn drop_remote_records(objects: Arc<Objects>, disabled: Vec<Led>) {
    // This node's metadata may be old, and tiering may have been enabled again since.
    let Ok(image) = objects.controller.newest_image().await else { return };
    for Led { partition, .. } in disabled {
        tokio::task::yield_now().await;
        let Some(topic) = image.topic_by_id(partition.topic_id()) else { continue };
        let config = topic.config_in_force(objects.partitions.effective(&image, topic));
        if config.drops_remote_records()
            && let Some(start) = partition.close_remote()
        {
            tracing::info!(
                partition = %partition.tp(), offset = %start,
                "tiering is disabled, so the log starts at the first local offset"
            );
        }
    }
}
