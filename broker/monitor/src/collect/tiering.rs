//! The statistics and metrics of tiered storage. They need no request to the store.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_access::Node;
use vltava_base::telemetry::metrics::Page;
use vltava_findings::stats::RecordPosition;
use vltava_findings::stats::tiering::{DeletionStats, TieringStats, UploadStall};
use vltava_node::partition::PartitionReader;
use vltava_objects::tiering::{BadObject, Cause, PartitionKey, bad_objects};
use vltava_protocol::format::Since;
use vltava_protocol::ids::Offset;
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::{RemoteIndex, RemoteSegment};
use vltava_storage::remote_segment::REMOTE_SEGMENT_BYTES;

/// An upload usually takes less time than this.
const STALL_MS_MIN: i64 = 10_000;
/// With this backlog, the uploads of a partition are too slow, even if they succeed.
const BACKLOG_BYTES_MAX: u64 = 1 << 30;
/// Without another attempt, a failed download is reported for this long.
const OUTAGE_SHOWN: Duration = Duration::from_mins(5);
/// This many failed checks of the store's owner take at least two minutes.
const LASTING_OWNER_FAILURES: u32 = 40;
const STRANDED_MAX: usize = 100;
const UNREADABLE_MAX: usize = 100;
const RETENTION_PAUSED: &str = "its local retention is paused, so tiered partitions reject records while its \
                                disk is nearly full";

/// The remote tier of a partition, as reported by its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteTier {
    /// Lower offsets are only in the store.
    pub local_start_offset: i64,
    pub bytes: u64,
    pub waiting_bytes: u64,
    /// The size of the objects whose loss was accepted. `bytes` does not include it.
    pub lost_bytes: u64,
    /// The time for which uploads have been stalled. The cause may name the store, so only findings have it.
    pub stalled_ms: Option<i64>,
}

impl RemoteTier {
    pub(super) fn of(node: &Node, partition: &PartitionReader, view: &ReadView) -> Self {
        let size = |is_lost: bool| -> u64 {
            let segments = view.remote.iter_from(Offset::ZERO).filter(|it| it.is_lost == is_lost);
            segments.map(|it| u64::from(it.bytes)).sum()
        };
        Self {
            local_start_offset: view.local_start().0,
            bytes: size(false),
            waiting_bytes: backlog_bytes(view),
            lost_bytes: size(true),
            stalled_ms: stall(node, partition).map(|it| it.for_ms),
        }
    }
}

/// The committed bytes that are not uploaded, including those behind an open transaction.
pub(super) fn backlog_bytes(view: &ReadView) -> u64 {
    view.bytes_between(view.upload_start(), view.high_watermark)
}

/// Whether uploads do not keep up with a replica. A follower can tell that only from its log.
pub(super) fn is_behind(node: &Node, partition: &PartitionReader, view: &ReadView) -> bool {
    let last = view.remote.iter_from(Offset::ZERO).next_back();
    let now = node.clock.now();
    let is_active = last.is_some_and(|it| now.0.saturating_sub(it.uploaded_at.0) < STALL_MS_MIN);
    let bytes_max = if is_active { BACKLOG_BYTES_MAX } else { 2 * REMOTE_SEGMENT_BYTES };
    backlog_bytes(view) > bytes_max || stall(node, partition).is_some_and(|it| it.is_failing)
}

fn stall(node: &Node, partition: &PartitionReader) -> Option<UploadStall> {
    let wait = node.objects.tiering.uploads.wait(partition.remote_key())?;
    let for_ms = node.clock.steady().0 - wait.since_ms;
    (for_ms >= STALL_MS_MIN).then(|| UploadStall {
        is_failing: !matches!(wait.cause, Cause::Busy | Cause::OpenTransaction),
        for_ms,
        topic: partition.tp().topic.to_string(),
        partition: partition.tp().partition.0,
        cause: wait.cause.to_string(),
    })
}

pub(super) fn stats(node: &Node) -> Since<6, TieringStats> {
    let image = node.metadata.image();
    let mut stats = TieringStats::default();
    if !image.uses_tiering() {
        return Since::default();
    }
    for partition in node.partitions.readers().iter().filter(|it| it.config().remote_storage_enable)
    {
        let view = partition.view();
        stats.local_bytes += view.size_bytes();
        if partition.leadership().is_leader {
            let stall = stall(node, partition);
            stats.remote_bytes += view.remote.bytes();
            if partition.config().uploads_records() {
                stats.waiting_bytes += backlog_bytes(&view);
            }
            stats.stalled_partitions += u64::from(stall.is_some());
            stats.stall = stats.stall.take().max(stall);
        }
    }
    if image.store_keys.active.is_some() {
        stats.unencrypted_segments = Since::new(image.version, unencrypted_segments(node));
    }
    let mut bad = explained_bad_objects(node);
    bad.dedup_by_key(|(key, ..)| key.topic);
    let unreadable = bad.into_iter().filter_map(|(key, segment, error)| {
        let topic = image.topic_by_id(key.topic)?.name.to_string();
        let position =
            RecordPosition { topic, partition: key.partition.0, offset: segment.base_offset.0 };
        Some((position, error))
    });
    stats.unreadable = unreadable.take(UNREADABLE_MAX).collect();
    let outage = node
        .objects
        .tiering
        .cache
        .outage()
        .filter(|it| node.clock.uptime() < it.last + OUTAGE_SHOWN);
    stats.download_outage = outage
        .map(|it| (it.last.saturating_sub(it.first).as_millis() as i64, it.error.to_string()));
    let unchecked = node.objects.tiering.retention.outage().map(|(since_ms, error)| {
        (node.clock.steady().0 - since_ms, format!("{error}; {RETENTION_PAUSED}"))
    });
    stats.download_outage = unchecked.or(stats.download_outage.take());
    Since::new(image.version, stats)
}

/// Counts the objects without a key in the partitions that this node leads. They are the oldest ones.
fn unencrypted_segments(node: &Node) -> u64 {
    let led = node.partitions.readers().into_iter().filter(|it| it.leadership().is_leader);
    let count = |index: RemoteIndex| {
        let oldest = index.iter_from(Offset::ZERO).take_while(|it| it.key.is_none());
        oldest.filter(|it| !it.is_lost).count() as u64
    };
    led.map(|partition| count(partition.view().remote)).sum()
}

/// The bad objects with their errors, sorted by topic. Those that keep records on the disk come first.
fn explained_bad_objects(node: &Node) -> Vec<(PartitionKey, RemoteSegment, String)> {
    let mut all = Vec::new();
    for (key, segment, BadObject { error, repair, .. }) in
        node.objects.tiering.retention.kept_objects()
    {
        let text = format!("{error}; this replica cannot upload it again, because {repair}");
        all.push((key, segment, text));
    }
    all.sort_unstable();
    all.extend(
        bad_objects(&node.objects).into_iter().map(|(key, it, error)| (key, it, error.to_string())),
    );
    all.sort_by_key(|(key, ..)| key.topic);
    all
}

/// Returns `None` unless this node leads the metadata, and the cluster uses tiering.
pub(super) fn deletion(node: &Node) -> Option<DeletionStats> {
    let image = node.metadata.image();
    let status = node.objects.backups.status().filter(|_| image.uses_tiering())?.2.deletion;
    let stranded = status.stranded_bytes.keys().filter_map(|key| {
        Some(format!("{}-{}", image.topic_by_id(key.topic)?.name, key.partition))
    });
    // A wrong bucket or wrong credentials do not end by themselves.
    let is_unreached = status.passes == 0 && status.is_store_failing();
    Some(DeletionStats {
        passes: status.passes,
        error: status.owner_error.or(status.error).map(|error| error.to_string()),
        is_lasting: is_unreached
            || status.failures > 1
            || status.owner_failures >= LASTING_OWNER_FAILURES,
        unknown_prefixes: status.unknown_prefixes,
        stranded_partitions: stranded.take(STRANDED_MAX).collect(),
        stranded_bytes: status.stranded_bytes.values().copied().fold(0, u64::saturating_add),
    })
}

pub(super) fn write_metrics(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let (tiers, cache) =
        (stats(node).get().cloned().unwrap_or_default(), node.objects.tiering.cache.stats());
    page.gauge(
        "tiering_local_bytes",
        "Size of the tiered replicas on the disk",
        tiers.local_bytes,
    )?;
    let help = "Size of the remote segments of the partitions that this node leads";
    page.gauge("tiering_remote_bytes", help, tiers.remote_bytes)?;
    let help =
        "Committed bytes that are not uploaded, of the tiered partitions that this node leads";
    page.gauge("tiering_waiting_bytes", help, tiers.waiting_bytes)?;
    page.gauge("tiering_cache_bytes", "Size of the cached remote segments", cache.cached_bytes)?;
    page.counter("tiering_cache_hits", "Reads of cached remote segments", cache.hits)?;
    let help = "Remote segments that were neither cached nor requested when a reader needed them";
    page.counter("tiering_cache_misses", help, cache.misses)?;
    page.counter(
        "tiering_downloaded_bytes",
        "Bytes downloaded to the cache",
        cache.downloaded_bytes,
    )?;
    page.counter("tiering_download_failures", "Downloads that failed", cache.failures)?;
    let help = "Downloads that wait for their turn, for room in the cache, or for the quota";
    page.gauge("tiering_downloads_queued", help, cache.queued as u64)
}
