//! Finds the signs of incomplete results in the status of a SQL pipeline.

use vltava_findings::stats::{JoinStats, StatementStats};
use vltava_metadata::statements::Statement;
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_sql::run::SECONDS_AS_MILLIS;
use vltava_streams::{JoinCounts, NodeStatus, OperatorKind, PipelineStatus};

/// `None` for a pipeline in Rust.
pub(super) fn stats(status: &PipelineStatus, image: &MetadataImage) -> Option<StatementStats> {
    let statement = image.statements.get(&status.name)?;
    let tasks = status.tasks.iter().filter(|task| !task.standby);
    let times = || tasks.clone().filter_map(|task| task.event_time);
    let empty = tasks.clone().find(|task| task.event_time == Some(-1) && task.lag == 0);
    let failing = tasks.clone().filter_map(|task| task.failing_rows.get().copied());
    let is_restoring = status.tasks.iter().any(|task| task.standby && task.is_lag_unknown);
    let join = |node: &NodeStatus| {
        // A task that has not restored its state yet may have the only match.
        if is_restoring && node.kind().is_some_and(OperatorKind::is_join) {
            return Some((
                node.name.clone(),
                JoinStats { has_matched: true, ..JoinStats::default() },
            ));
        }
        let (site, JoinCounts { rows: [left_rows, right_rows], has_matched }) =
            node.join.get()?.clone();
        Some((node.name.clone(), JoinStats { site, left_rows, right_rows, has_matched }))
    };
    let table = statement.uses.table.as_ref().and_then(|table| image.topic(table));
    let layout = table.map(|it| (it.id, it.partitions.len()));
    Some(StatementStats {
        failing_rows: failing.fold(0, u64::saturating_add),
        joins: status.nodes.iter().filter_map(join).collect(),
        empty_partition: empty.map(|task| (task.topic.clone(), task.partition)),
        has_event_time: times().any(|time| time >= 0),
        is_in_1970: times().any(|time| SECONDS_AS_MILLIS.contains(&time)),
        has_old_plan: image.version >= ClusterVersion::V6 && has_old_plan(statement, status),
        has_changed_table: statement.uses.table_layout.is_some_and(|it| Some(it) != layout),
    })
}

/// Whether a statement of dialect 1 computes a table from tables, which it can read only with `TABLE(…)`.
fn has_old_plan(statement: &Statement, status: &PipelineStatus) -> bool {
    statement.dialect == vltava_sql::FIRST_DIALECT
        && statement.uses.table.is_some()
        && status.nodes.iter().filter_map(NodeStatus::kind).any(OperatorKind::follows_upserts)
        && statement.text.to_ascii_lowercase().split('(').any(|it| it.trim_end().ends_with("table"))
}
