//! The reasons why a running node stops by itself.

use vltava_node::Kernel;
use vltava_node::partition::Waiter;

use super::StartError;
use super::founding::{self, Evidence, Exclusion, MEMBERSHIP_CHECK_INTERVAL};

/// See [`RunningNode::failure`](super::RunningNode::failure).
pub(super) async fn watch(kernel: &Kernel) -> StartError {
    let Kernel { controller, partitions, peers, .. } = kernel;
    let log_dir = partitions.log_dir();
    tokio::select! {
        biased;
        true = peers.is_old_copy() => StartError::old_copy(peers, log_dir).await,
        error = lost_metadata(kernel, || controller.image().controllers.members.len()) => error,
        exclusion = missed_exclusion(kernel) => StartError::exclusion(exclusion, peers, log_dir).await,
    }
}

/// Completes if the cluster has excluded this node while it was suspended or isolated. It would continue to
/// acknowledge records in the partitions of which it had the only replica.
///
/// A node that has followed its own removal has no such partitions, and runs until an operator stops it.
async fn missed_exclusion(kernel: &Kernel) -> Exclusion {
    let Kernel { controller, partitions, peers, .. } = kernel;
    let log_dir = partitions.log_dir();
    let replica = controller.group_zero().replica_id();
    let stays = || {
        let image = controller.image();
        image.controllers.members.iter().any(|it| it.replica == replica && !it.leaves)
    };
    // Without a proof, the nodes that reject this one may be the outdated ones.
    let has_majority = async || {
        controller.newest_image().await.is_ok() && controller.group_zero().voters() != [replica]
    };
    loop {
        tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        if peers.rejections().is_empty() || !stays() {
            continue;
        }
        let exclusion = match founding::ask_for_evidence(peers, log_dir.node(), replica).await {
            Some(Evidence::Proof(exclusion)) => Some(exclusion),
            Some(Evidence::Majority(_)) if !has_majority().await => {
                founding::check_exclusion(peers, log_dir, replica).await
            }
            _ => None,
        };
        if let Some(exclusion) = exclusion {
            return exclusion;
        }
    }
}

/// Completes if this node's metadata is damaged and other nodes have it. `members` returns the number of
/// nodes in the cluster.
pub(super) async fn lost_metadata(kernel: &Kernel, members: impl Fn() -> usize) -> StartError {
    let Kernel { controller, partitions, .. } = kernel;
    let waiter = Waiter::new();
    controller.group_zero().watch(&waiter);
    let is_lost = || {
        controller.group_zero().leadership().is_offline
            && !partitions.is_disk_failed()
            && members() > 1
    };
    while !is_lost() {
        waiter.notified().await;
    }
    partitions.log_dir().lose_controller();
    StartError::LostMetadata
}
