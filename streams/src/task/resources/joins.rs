//! Keeps the counts of a statement's joins in the task's state, so they survive restarts and failovers.

use std::collections::BTreeMap;

use vltava_protocol::version::ClusterVersion;

use crate::state::changelog::store_prefix;
use crate::state::store::StoreId;
use crate::task::joins::JoinCounts;
use crate::task::resources::Resources;

/// The store whose only row has the counts as JSON, by the names of their nodes. Since cluster version 6.
const JOINS: &str = "\0joins";

impl Resources {
    fn open_joins(&mut self) -> Option<StoreId> {
        let is_kept = self.has_sql_join && self.version >= ClusterVersion::V6;
        is_kept.then(|| self.state.open(&store_prefix(JOINS)))
    }

    /// The stored counts, by the names of their nodes.
    pub(crate) fn joins(&mut self) -> BTreeMap<String, JoinCounts> {
        let row = self.open_joins().and_then(|store| self.state.get(store, b""));
        row.and_then(|row| serde_json::from_slice(row).ok()).unwrap_or_default()
    }

    /// Adds to the stored counts of the node with this index, up to its first match.
    pub(crate) fn count_join(&mut self, node: usize, counts: JoinCounts) {
        let Some(store) = self.open_joins() else { return };
        let mut all = self.joins();
        let known = all.entry(self.nodes[node].name.clone()).or_default();
        if !known.has_matched {
            known.add(counts);
            let row = serde_json::to_vec(&all).expect("the keys are texts");
            self.state.put(store, b"", Some(&row));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator_kind::OperatorKind;
    use crate::task::processor::{ProcessorNode, Site};

    #[test]
    fn counts_match_their_sample() {
        let node =
            ProcessorNode::new(OperatorKind::Join, None, None, Site::Text { line: 1, column: 1 });
        let mut task = Resources::new(vec![ProcessorNode { name: "j".to_owned(), ..node }].into());
        task.count_join(0, JoinCounts { rows: [1, 2], has_matched: true });
        let mut samples = vltava_samples::Samples::new("join-counts");
        let store = task.open_joins().unwrap();
        samples.record("row", &store_prefix(JOINS), task.state.get(store, b""));
        samples.check();
    }
}
