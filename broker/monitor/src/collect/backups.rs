//! The statistics and metrics of backups and of a restore. They need no request to the store.

use std::fmt;

use vltava_access::Node;
use vltava_base::clock::DIFFERENCE_MS_MAX;
use vltava_base::telemetry::metrics::Page;
use vltava_findings::stats::Exposure;
use vltava_findings::stats::backups::{BackupStats, CoordinatorStats, NewestPoint, RestoreStats};
use vltava_metadata::restore::Phase;
use vltava_objects::backups::is_saved;
use vltava_protocol::format::Since;

pub(super) fn stats(node: &Node) -> Since<6, BackupStats> {
    let image = node.metadata.image();
    let now = node.clock.now();
    let stats = BackupStats {
        interval_ms: interval_ms(node),
        url: node.objects.stores.own_url(&node.cluster_id).ok().map(|url| url.to_string()),
        coordinator: coordinator(node),
        damage: node.objects.backups.damage().map(|(at, damage)| ((now.0 - at.0).max(0), damage)),
        restore: image.restore.as_ref().map(|restore| RestoreStats {
            is_ready: restore.phase == Phase::Ready,
            error: node.objects.restores.error(),
        }),
    };
    Since::new(image.version, stats)
}

/// What the metadata and the settings of this node leave unprotected.
pub(super) fn exposure(node: &Node) -> Exposure {
    let image = node.metadata.image();
    let has_unenforced_acls = !node.policy.is_enforced && !image.acls.is_empty();
    let mut exposure = Exposure { has_unenforced_acls, ..Exposure::default() };
    let is_off = node.live_config.get().backup_interval_ms == 0 && !image.is_restoring();
    for topic in image.topics() {
        if !is_saved(topic) {
            exposure.excluded_from_backups.push(topic.name.to_string());
        } else if is_off && topic.was_tiered {
            exposure.tiered_without_backups.push(topic.name.to_string());
        }
    }
    exposure
}

pub(super) fn write_metrics(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let seconds = |ms: i64| ms as f64 / 1e3;
    let help = "Time between two restore points; 0 if backups are off, or suspended by a restore";
    page.gauge("backup_interval_seconds", help, seconds(interval_ms(node)))?;
    let help = "Age of the newest complete restore point, on the node that leads the metadata; absent if \
                there is none, or if it is unknown";
    let age_ms = coordinator(node).and_then(|it| it.newest.age_ms);
    page.optional_gauge("backup_age_seconds", help, age_ms.map(seconds))?;
    let help = "Time for which a backup has delayed the commits on this node";
    page.histogram("backup_freeze_duration_seconds", help, &node.objects.backups.freezes)
}

fn interval_ms(node: &Node) -> i64 {
    if node.metadata.is_restoring() { 0 } else { node.live_config.get().backup_interval_ms }
}

fn coordinator(node: &Node) -> Option<CoordinatorStats> {
    let (epoch, running, status) = node.objects.backups.status()?;
    let age_ms = status.newest_complete.map(|it| node.clock.now().0.saturating_sub(it.time.0));
    // A point from a clock that was ahead would otherwise look new while backups fail.
    let is_future = age_ms.is_some_and(|age_ms| age_ms < -(DIFFERENCE_MS_MAX as i64));
    let is_known = status.is_known && !is_future;
    Some(CoordinatorStats {
        epoch: epoch.0,
        running_ms: running.as_millis() as i64,
        newest: NewestPoint { is_known, age_ms: age_ms.filter(|_| is_known).map(|it| it.max(0)) },
        has_foreign_owner: status.has_foreign_owner,
        error: status.current.error.or(status.next.error).map(|error| error.to_string()),
        failures: status.current.failures.max(status.next.failures),
        expiry_error: status.expiry_error.map(|error| error.to_string()),
        upload: status.current.upload.or(status.next.upload),
        deletion: super::tiering::deletion(node),
    })
}
