//! Advice for statements that are likely to mean something else than their author expects.

use super::Binder;
use super::tree::weighted::Weighted;
use super::tree::{JoinMethod, Node, Source};

impl Binder<'_> {
    /// The warning for a pipeline whose groups look like a table that equals its query, but keep the rows
    /// that their records have once looked up. A window is about the past, so it gets none.
    pub(super) fn grouped_lookup(&self, root: &Node) -> Option<String> {
        let groups = root.all().into_iter().filter(|node| match &*node.source {
            Source::Aggregation(groups) => groups.window.is_none(),
            source => matches!(source, Source::Weighted(Weighted::Group(_))),
        });
        let table = groups.flat_map(Node::all).find_map(|node| match &*node.source {
            Source::Join(join) if matches!(join.method, JoinMethod::Lookup { .. }) => {
                join.right.node.all().into_iter().find_map(|node| match &*node.source {
                    Source::Scan { topic, .. } => Some(topic),
                    _ => None,
                })
            }
            _ => None,
        })?;
        let dialect =
            if self.rules.has_materialized_views { "" } else { ", which needs dialect 3" };
        Some(format!(
            "each record looks up {table} once, so the groups do not follow later changes of {table}; for a \
             result that always equals its query, write CREATE MATERIALIZED VIEW{dialect}"
        ))
    }

    /// The end of a hint for a join of two streams: the ways to keep their rows without a limit in time.
    pub(super) fn instead_of_streams(&self) -> String {
        let table = "if a topic has one current record for each key, read it as TABLE(topic)";
        if self.rules.has_materialized_views && self.now.is_none() {
            return format!("{table}; to join all records, write CREATE MATERIALIZED VIEW");
        }
        table.to_owned()
    }
}
