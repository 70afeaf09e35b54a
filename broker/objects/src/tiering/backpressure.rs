//! Rejects the records of a partition while its uploads are stalled and a replica's disk is nearly full.
//!
//! A replica deletes records only after it has applied the entry of their upload. A follower with a full disk
//! cannot append the records before that entry, so it would stay full after the store has returned. With a
//! majority of such followers, the partition would stay offline.
//!
//! The same applies while a replica keeps uploaded records, because their objects are bad or cannot be
//! checked. Only its own node knows that, and asks the others to reject records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use vltava_base::supervisor::Watchdog;
use vltava_base::tasks;
use vltava_metadata::ClusterVersion;
use vltava_node::partition::Partition;
use vltava_node::peer_request;
use vltava_protocol::ids::NodeId;
use vltava_remote::pack::PartitionKey;
use vltava_storage::remote_segment::REMOTE_SEGMENT_BYTES;

use super::leader::tiered_replicas;
use super::until_active;
use crate::Objects;

const INTERVAL: Duration = Duration::from_secs(1);
/// A tight disk is low with less free space than this. It must last until the next check.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// With a larger backlog, uploads count as stalled even if none has failed.
const BACKLOG_BYTES_MAX: u64 = 4 * REMOTE_SEGMENT_BYTES;
/// How long a [`RejectRecords`] is in force. A round with unresponsive nodes takes less time.
const REJECTION: Duration = Duration::from_secs(8);
/// How long another node may take to respond. A round has two requests.
const TIMEOUT: Duration = Duration::from_secs(3);
const _: () = assert!(INTERVAL.as_millis() + 2 * TIMEOUT.as_millis() < REJECTION.as_millis());

peer_request!(61, IsDiskLow -> bool, TIMEOUT);
peer_request!(64, RejectRecords -> (), TIMEOUT);

/// Asks whether the disk is nearly full. It is only sent for tiered topics, so from cluster version 6 on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct IsDiskLow;

/// The response to [`IsDiskLow`].
pub async fn is_disk_low(objects: &Objects) -> bool {
    let disk = objects.partitions.log_dir().disk.clone();
    let check = move || disk.is_tight() && disk.free_bytes() < FREE_BYTES_MIN;
    tasks::spawn_blocking(check).await.unwrap_or_default()
}

/// Says that the sender keeps uploaded records of these partitions on a nearly full disk. It needs cluster
/// version 7.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RejectRecords {
    of: Vec<PartitionKey>,
}

/// Handles [`RejectRecords`].
pub fn reject_records(objects: &Objects, request: &RejectRecords) {
    let is_local =
        |key: &&PartitionKey| objects.partitions.get_by_id(key.topic, key.partition).is_some();
    let local: Vec<_> =
        request.of.iter().filter(is_local).map(|key| (*key, Instant::now())).collect();
    objects.tiering.rejecting.lock().extend(local);
}

/// Also checks followers, because they may become leaders. It never returns.
pub(super) async fn run(objects: Arc<Objects>, watchdog: Watchdog) {
    let objects = &objects;
    let mut low = BTreeSet::<NodeId>::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        until_active(objects).await;
        let _pass = watchdog.pass();
        let mut stalled: Vec<Arc<Partition>> = Vec::new();
        let replicas = tiered_replicas(objects);
        announce_kept_records(objects, &replicas).await;
        objects.tiering.rejecting.lock().retain(|_, at| at.elapsed() < REJECTION);
        for partition in replicas {
            if objects.tiering.rejecting.lock().contains_key(&partition.remote_key()) {
                partition.set_awaits_uploads(true);
            } else if is_stalled(objects, &partition) {
                stalled.push(partition);
            } else {
                partition.set_awaits_uploads(false);
            }
        }
        let hosts: BTreeSet<NodeId> = stalled.iter().flat_map(|it| it.nodes()).collect();
        low.retain(|id| hosts.contains(id));
        let requests: Vec<_> = hosts.iter().map(|id| ask(objects, *id)).collect();
        let responses = join_all(requests).await;
        for (id, is_low) in hosts.into_iter().zip(responses) {
            if is_low == Some(false) {
                low.remove(&id);
            } else if is_low == Some(true) && low.insert(id) {
                tracing::warn!(
                    node = %id,
                    "the disk is nearly full; its partitions with stalled uploads reject records"
                );
            }
        }
        for partition in stalled {
            partition.set_awaits_uploads(partition.nodes().iter().any(|id| low.contains(id)));
        }
    }
}

/// If the disk is nearly full, stops the writes to the partitions whose uploaded records must stay on it.
async fn announce_kept_records(objects: &Objects, replicas: &[Arc<Partition>]) {
    let is_holding = |it: &&Arc<Partition>| objects.tiering.retention.is_holding(it.remote_key());
    let holding: Vec<_> = replicas.iter().filter(is_holding).collect();
    if holding.is_empty() || !is_disk_low(objects).await {
        return;
    }
    let request = RejectRecords { of: holding.iter().map(|it| it.remote_key()).collect() };
    reject_records(objects, &request);
    if objects.metadata.image().version >= ClusterVersion::V7 {
        let mut hosts: BTreeSet<NodeId> = holding.iter().flat_map(|it| it.nodes()).collect();
        hosts.retain(|id| *id != objects.node_id && objects.peers.is_alive(*id));
        // The next round repeats the requests that fail.
        let requests: Vec<_> = hosts.iter().map(|id| objects.peers.ask(*id, &request)).collect();
        join_all(requests).await;
    }
}

/// The uploads of an only replica do not count, because it commits them with the reserve of its disk.
fn is_stalled(objects: &Objects, partition: &Partition) -> bool {
    if objects.tiering.retention.is_holding(partition.remote_key()) {
        return true;
    }
    if !partition.config().uploads_records() || partition.replica_count() == 1 {
        return false;
    }
    let view = partition.view();
    objects.tiering.uploads.is_store_failing(partition.remote_key())
        || view.bytes_between(view.upload_start(), view.high_watermark) > BACKLOG_BYTES_MAX
}

/// Returns `None` if a running node does not respond. The disk of a node that is down does not fill.
async fn ask(objects: &Objects, id: NodeId) -> Option<bool> {
    if id == objects.node_id {
        Some(is_disk_low(objects).await)
    } else if objects.peers.is_alive(id) {
        objects.peers.ask(id, &IsDiskLow).await.ok()
    } else {
        Some(false)
    }
}
