//! Ends the transactions of a restored cluster and fences their producers, before clients are served.

use vltava_coordinator::transaction::TransactionShard;
use vltava_coordinator::transaction::request::TransactionRequest;
use vltava_metadata::restore::Phase;
use vltava_protocol::ids::PartitionIndex;

use super::runtime::CoordinatorRuntime;
use crate::controller::loader::MetadataLoader;

/// The most transactional ids of a shard that one call changes.
const IDS_MAX: usize = 1_000;

/// Takes the next step in each shard that this node leads, and returns the shards that need no more. These
/// stay settled on any leader until the restore is finished. Does nothing outside of [`Phase::Recovering`].
pub fn settle_transactions(
    loader: &MetadataLoader,
    transactions: &CoordinatorRuntime<TransactionShard>,
) -> Vec<PartitionIndex> {
    let image = loader.image();
    let mut settled = Vec::new();
    if image.restore.as_ref().is_none_or(|restore| restore.phase != Phase::Recovering) {
        return settled;
    }
    for context in transactions.contexts() {
        // The image is published before the shards of the replaced topic are closed.
        if image.topic_by_id(context.partition().topic_id()).is_none() {
            continue;
        }
        let ids =
            context.read(|shard| shard.unsettled().take(IDS_MAX).cloned().collect::<Vec<_>>());
        let Ok(ids) = ids else { continue };
        if ids.is_empty() {
            settled.push(context.partition().tp().partition);
        }
        for id in ids {
            // The next call sees the result, and repeats what has failed.
            drop(context.submit((id, TransactionRequest::Settle)));
        }
    }
    settled
}
