//! Transactions that have been open for a long time. They block consumers with `read_committed`.

use std::collections::HashMap;

use vltava_access::Node;
use vltava_coordinator::transaction::records::{TransactionMetadata, TransactionState};
use vltava_findings::stats::TransactionStats;
use vltava_metadata::image::TopicKind;
use vltava_node::partition::PartitionReader;

/// Younger transactions are normal: the usual timeout of producers is a minute.
const OPEN_MS_MIN: i64 = 60_000;
/// Markers take longer only if an election does not end.
const ENDING_MS_MIN: i64 = 30_000;
/// Transactions in the statistics of a node.
const TRANSACTIONS_MAX: usize = 20;
/// Topics that are listed for a transaction.
const TOPICS_MAX: usize = 20;
/// Producers in the statistics of a node that write to an open transaction.
const WRITERS_MAX: usize = 10_000;

/// The oldest open transactions that this node coordinates.
pub(super) fn stats(node: &Node) -> Vec<TransactionStats> {
    let now = node.clock.agreed();
    let mut open = Vec::new();
    for context in node.transactions.contexts() {
        // Fails if another node coordinates them.
        let _ = context.read(|shard| {
            for (id, metadata) in shard.iter_committed() {
                let open_ms = now.0.saturating_sub(metadata.started.0);
                let is_long = if metadata.state.is_prepared() {
                    now.0.saturating_sub(metadata.updated.0) >= ENDING_MS_MIN
                } else {
                    metadata.state == TransactionState::Ongoing && open_ms >= OPEN_MS_MIN
                };
                if is_long {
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

/// For each producer with an open transaction, the sum of its last sequence numbers in these partitions. It
/// changes with each write. Timestamps would not show that: the producer chooses them.
pub(super) fn sequences(partitions: &[PartitionReader]) -> HashMap<i64, i64> {
    let is_blocked = |partition: &&PartitionReader| {
        let view = partition.view();
        view.last_stable_offset < view.high_watermark
    };
    let producers =
        partitions.iter().filter(is_blocked).filter_map(PartitionReader::producers).flatten();
    let mut sums = HashMap::new();
    for state in producers.filter(|state| state.transaction.is_some()) {
        // The first sequence number is 0.
        *sums.entry(state.producer.0).or_default() += i64::from(state.last_sequence.0) + 1;
    }
    sums
}

/// The producers with an open transaction: their sums from [`sequences`], and when each last changed.
#[derive(Default)]
pub(super) struct OpenWriters(HashMap<i64, (i64, Option<i64>)>);

impl OpenWriters {
    /// Returns the ids of those that are not silent, in ascending order. That a producer appears is no write:
    /// this node may just have started.
    pub(super) fn update(&mut self, sums: HashMap<i64, i64>, now_ms: i64) -> Vec<i64> {
        let track = |(id, sum)| {
            let known = self.0.get(&id);
            let changed_ms =
                known.and_then(|(before, at)| if *before == sum { *at } else { Some(now_ms) });
            (id, (sum, changed_ms))
        };
        self.0 = sums.into_iter().map(track).collect();
        let is_recent = |at_ms: i64| now_ms - at_ms < TransactionStats::SILENT_MS;
        let writing =
            self.0.iter().filter(|(_, (_, changed_ms))| changed_ms.is_some_and(is_recent));
        let mut ids: Vec<_> = writing.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids.truncate(WRITERS_MAX);
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producer_counts_as_writing_from_a_change_until_it_is_silent() {
        let mut writers = OpenWriters::default();
        let mut update = |sum, now_ms| writers.update(HashMap::from([(7, sum), (8, 1)]), now_ms);
        assert_eq!(update(1, 0), [0; 0]);
        assert_eq!(update(2, 5_000), [7]);
        assert_eq!(update(2, 4_999 + TransactionStats::SILENT_MS), [7]);
        assert_eq!(update(2, 5_000 + TransactionStats::SILENT_MS), [0; 0]);
    }
}
