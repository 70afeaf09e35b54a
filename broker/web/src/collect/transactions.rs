//! Transactions that have been open for a long time. They block consumers with `read_committed`.

use vltava_coordinator::transaction::records::{TransactionMetadata, TransactionState};
use vltava_findings::stats::TransactionStats;
use vltava_metadata::image::TopicKind;
use vltava_node::Node;

/// Younger transactions are normal: the usual timeout of producers is a minute.
const OPEN_MS_MIN: i64 = 60_000;
/// Transactions in the statistics of a node.
const TRANSACTIONS_MAX: usize = 20;
/// Topics that are listed for a transaction.
const TOPICS_MAX: usize = 20;

/// The oldest open transactions that this node coordinates.
pub(super) fn stats(node: &Node) -> Vec<TransactionStats> {
    let now = node.clock.steady();
    let mut open = Vec::new();
    for context in node.transactions.contexts() {
        // Fails if another node coordinates them.
        let _ = context.read(|shard| {
            for (id, metadata) in shard.iter_committed() {
                let open_ms = now.0.saturating_sub(metadata.started.0);
                let is_open =
                    metadata.state == TransactionState::Ongoing || metadata.state.is_prepared();
                if is_open && open_ms >= OPEN_MS_MIN {
                    open.push(of(id, metadata, open_ms));
                }
            }
        });
    }
    open.sort_unstable_by(|a, b| (b.open_ms, a.producer_id).cmp(&(a.open_ms, b.producer_id)));
    open.truncate(TRANSACTIONS_MAX);
    open
}

fn of(id: &str, metadata: &TransactionMetadata, open_ms: i64) -> TransactionStats {
    let topics = metadata.partitions.iter().map(|partition| &partition.topic);
    let mut topics: Vec<_> = topics.filter(|topic| !TopicKind::of(topic).is_internal()).collect();
    topics.dedup();
    TransactionStats {
        transactional_id: id.to_owned(),
        producer_id: metadata.producer_id.0,
        is_ending: metadata.state.is_prepared(),
        open_ms,
        left_ms: (i64::from(metadata.timeout_ms) - open_ms).max(0),
        topics: topics.into_iter().take(TOPICS_MAX).map(ToString::to_string).collect(),
    }
}
