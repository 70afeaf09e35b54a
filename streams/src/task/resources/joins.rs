//! Keeps the counts of a statement's joins in the task's state, so they survive restarts and failovers.

use std::collections::BTreeMap;

use vltava_protocol::version::ClusterVersion;

use crate::state::changelog::store_prefix;
use crate::state::store::StoreId;
use crate::task::joins::JoinCounts;
use crate::task::resources::Resources;

/// The store whose only row has the counts as JSON, by the names of their nodes. Since cluster version 6.
const JOINS: &str = "\0joins";

/// The counts in a task's [row](Resources::joins_row), by the names of their nodes.
pub(crate) fn read_joins(row: &[u8]) -> BTreeMap<String, JoinCounts> {
    serde_json::from_slice(row).unwrap_or_default()
}

impl Resources {
    fn open_joins(&mut self) -> Option<StoreId> {
        let is_kept = self.has_sql_join && self.version >= ClusterVersion::V6;
        is_kept.then(|| self.state.open(&store_prefix(JOINS)))
    }

    /// The row with the counts of the task's joins. It is empty before the first count.
    pub(crate) fn joins_row(&mut self) -> &[u8] {
        let Some(store) = self.open_joins() else { return &[] };
        self.state.get(store, b"").unwrap_or_default()
    }

    /// Adds to the stored counts of the node with this index, up to its first match.
    pub(crate) fn count_join(&mut self, node: usize, counts: JoinCounts) {
        let Some(store) = self.open_joins() else { return };
        let mut all = read_joins(self.joins_row());
        let known = all.entry(self.nodes[node].name.clone()).or_default();
        if !known.has_matched {
            known.add(counts);
            let row = serde_json::to_vec(&all).expect("the keys are texts");
            self.state.put(store, b"", Some(&row));
        }
    }
}
