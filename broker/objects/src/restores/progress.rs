//! The progress of a restore on all nodes. The operator sees the same numbers that end each phase.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use vltava_metadata::MetadataImage;
use vltava_metadata::image::TRANSACTIONS_TOPIC;
use vltava_metadata::restore::{Phase, Restore};
use vltava_node::Kernel;
use vltava_node::partition::Leadership;
use vltava_node::peer_request;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex};
use vltava_remote::pack::PartitionKey;

use crate::Objects;

peer_request!(57, ReportRestore -> Report, Duration::from_secs(3));

/// Asks a node for its progress. It is only sent once a restore has started, so from cluster version 6 on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReportRestore;

/// The response to [`ReportRestore`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// How far the node has applied the metadata.
    pub(super) applied: Offset,
    bytes: Option<(u64, u64)>,
    /// The number of restored partitions that it leads. A founder leads only once its log is durable.
    led: usize,
    settled: Vec<PartitionIndex>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) copied: BTreeSet<PartitionKey>,
    pub(super) error: Option<String>,
}

/// The progress of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub restore: Restore,
    /// The loaded and the total bytes in [`Phase::Loading`], if all nodes have reported theirs.
    pub bytes: Option<(u64, u64)>,
    /// The partitions that are loaded and have a leader, and all partitions. Both are 0 during the import.
    pub partitions: (usize, usize),
    /// The partitions that lack a replica. They wait for a node that is down or full, unless it is drained.
    pub unfilled_partitions: usize,
    /// The coordinator partitions whose transactions are not known to have ended.
    pub unsettled_shards: usize,
    pub errors: BTreeMap<NodeId, String>,
    pub unresponsive: Vec<NodeId>,
}

impl Status {
    pub(super) async fn collect(objects: &Objects) -> Option<Self> {
        let image = objects.metadata.image();
        let restore = image.restore.as_deref()?.clone();
        let mut bytes = (restore.phase == Phase::Loading).then_some((0_u64, 0_u64));
        let mut led = 0_usize;
        let mut settled = BTreeSet::<PartitionIndex>::new();
        let mut errors = BTreeMap::new();
        let mut unresponsive = Vec::new();
        for (id, report) in ask_all(objects, &image).await {
            let Some(report) = report else {
                bytes = None;
                unresponsive.push(id);
                continue;
            };
            let both = bytes.zip(report.bytes);
            bytes =
                both.map(|(sum, own)| (sum.0.saturating_add(own.0), sum.1.saturating_add(own.1)));
            led = led.saturating_add(report.led);
            settled.extend(report.settled);
            errors.extend(report.error.map(|error| (id, error)));
        }
        let total = if restore.phase == Phase::Importing { 0 } else { image.partition_count() };
        let shards = image.topic(TRANSACTIONS_TOPIC).filter(|_| restore.phase < Phase::Ready);
        Some(Self {
            restore,
            bytes,
            partitions: (led.min(total), total),
            unfilled_partitions: objects.controller.unfilled_partitions(&image),
            unsettled_shards: shards
                .map_or(0, |it| it.partitions.len())
                .saturating_sub(settled.len()),
            errors,
            unresponsive,
        })
    }

    /// The count of leaders is exact while the logs are loaded, because each partition has one replica then.
    pub(super) fn is_phase_complete(&self) -> bool {
        let are_all_led = self.partitions.0 == self.partitions.1;
        match self.restore.phase {
            Phase::Loading => are_all_led,
            Phase::Recovering => {
                are_all_led && self.unfilled_partitions == 0 && self.unsettled_shards == 0
            }
            Phase::Importing | Phase::Ready => false,
        }
    }
}

/// This node's progress.
pub fn report(objects: &Objects) -> Report {
    let image = objects.metadata.image();
    // The topics from before the import must not count.
    let is_imported = image.is_restoring() && !image.is_restoring_before(Phase::Loading);
    let led = objects.partitions.all().into_iter().filter(|partition| {
        let Leadership { is_leader, confirmed, is_offline, .. } = partition.leadership();
        let is_restored = is_imported && image.topic_by_id(partition.topic_id()).is_some();
        is_restored && is_leader && confirmed && !is_offline
    });
    let led = led.count();
    let settled = objects.restores.settled.lock().clone();
    let (copied, copy_error) =
        (objects.restores.copied.lock().clone(), objects.restores.copy_error.lock().clone());
    let error = copy_error.or_else(|| objects.restores.error()).or_else(|| obstacle(objects));
    Report { applied: image.applied, bytes: objects.restores.bytes(), led, settled, copied, error }
}

/// A problem of the node that stalls the restore although none of its steps fails.
fn obstacle(objects: &Objects) -> Option<String> {
    let Kernel { partitions, metadata: loader, transactions, .. } = &**objects;
    let flush_failure = partitions.log_dir().flush_failure.lock().clone();
    if partitions.is_disk_failed() {
        Some("the disk has failed".to_owned())
    } else if partitions.log_dir().disk.is_short() {
        Some("the disk is full".to_owned())
    } else if let Some(failure) = loader.failure() {
        Some(failure.to_string())
    } else if let Some(replica) = partitions.unopened().first() {
        Some(format!("cannot open the log of {}: {}", replica.tp, replica.error))
    } else if !partitions.damaged().is_empty() {
        Some("a replica is damaged or out of service: see `vltava doctor`".to_owned())
    } else if let Some(failure) = transactions.contexts().iter().find_map(|it| it.failure()) {
        Some(format!("cannot load the transactions: {failure}"))
    } else {
        flush_failure
    }
}

/// The report of each node, or `None` if it does not respond.
pub(super) async fn ask_all(
    objects: &Objects,
    image: &MetadataImage,
) -> Vec<(NodeId, Option<Report>)> {
    let requests: Vec<_> = image.brokers.keys().map(|id| ask(objects, *id)).collect();
    join_all(requests).await
}

async fn ask(objects: &Objects, id: NodeId) -> (NodeId, Option<Report>) {
    if id == objects.node_id {
        (id, Some(report(objects)))
    } else if objects.peers.is_alive(id) {
        (id, objects.peers.ask(id, &ReportRestore).await.ok())
    } else {
        (id, None)
    }
}
