//! Rejects the records of a partition while its uploads are stalled and a replica's disk is nearly full.
//!
//! A replica deletes records only after it has applied the entry of their upload. A follower with a full disk
//! cannot append the records before that entry, so it would stay full after the store has returned. With a
//! majority of such followers, the partition would stay offline.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use vltava_protocol::ids::NodeId;
use vltava_storage::remote_segment::REMOTE_SEGMENT_BYTES;

use super::leader::tiered_replicas;
use super::until_active;
use crate::partition::Partition;
use crate::{Node, peer_request, tasks};

const INTERVAL: Duration = Duration::from_secs(1);
/// A tight disk is low with less free space than this. It must last until the next check.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// With a larger backlog, uploads count as stalled even if none has failed.
const BACKLOG_BYTES_MAX: u64 = 4 * REMOTE_SEGMENT_BYTES;

peer_request!(61, IsDiskLow -> bool, Duration::from_secs(3));

/// Asks whether the disk is nearly full. It is only sent for tiered topics, so from cluster version 6 on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct IsDiskLow;

/// The response to [`IsDiskLow`].
pub async fn is_disk_low(node: &Node) -> bool {
    let disk = node.partitions.log_dir().disk.clone();
    let check = move || disk.is_tight() && disk.free_bytes() < FREE_BYTES_MIN;
    tasks::spawn_blocking(check).await.unwrap_or_default()
}

/// Also checks followers, because they may become leaders. It never returns.
pub(super) async fn run(node: &Arc<Node>) {
    let mut low = BTreeSet::<NodeId>::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        until_active(node).await;
        let mut stalled: Vec<Arc<Partition>> = Vec::new();
        for partition in tiered_replicas(node) {
            if is_stalled(node, &partition) {
                stalled.push(partition);
            } else {
                partition.set_awaits_uploads(false);
            }
        }
        let hosts: BTreeSet<NodeId> = stalled.iter().flat_map(|it| it.nodes()).collect();
        low.retain(|id| hosts.contains(id));
        let requests: Vec<_> = hosts.iter().map(|id| ask(node, *id)).collect();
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

/// An only replica does not count, because it commits its uploads with the reserve of its disk.
fn is_stalled(node: &Node, partition: &Partition) -> bool {
    if !partition.config().uploads_records() || partition.replica_count() == 1 {
        return false;
    }
    let view = partition.view();
    node.tiering.uploads.is_store_failing(partition.remote_key())
        || view.bytes_between(view.upload_start(), view.high_watermark) > BACKLOG_BYTES_MAX
}

/// Returns `None` if a running node does not respond. The disk of a node that is down does not fill.
async fn ask(node: &Node, id: NodeId) -> Option<bool> {
    if id == node.node_id {
        Some(is_disk_low(node).await)
    } else if node.peers.is_alive(id) {
        node.peers.ask(id, &IsDiskLow).await.ok()
    } else {
        Some(false)
    }
}
