//! Finds the signs of incomplete results in the status of a SQL pipeline.

use std::collections::BTreeMap;

use vltava_access::Node;
use vltava_findings::stats::{JoinStats, StatementStats};
use vltava_metadata::statements::{Phase, Statement, base_name};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::format::Since;
use vltava_sql::run::SECONDS_AS_MILLIS;
use vltava_streams::weighted::{RETAINED_BYTES_MAX, is_weighted};
use vltava_streams::{JoinCounts, NodeStatus, OperatorKind, PipelineReport, PipelineStatus};

/// The warning for a statement of release 1.0 or 1.1 whose tasks form a cycle. No new statement gets one.
pub(super) const CYCLE: &str = "Its lookups can miss rows, because its tasks form a cycle, in which a \
    stream cannot wait for its tables. Create it again with the option `repartition = true`.";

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
    let is_written = |topic: &str| {
        image.statements.values().any(|it| it.phase != Phase::Dropping && it.uses.writes_to(topic))
    };
    let frozen = statement.uses.derived.iter().find(|topic| !is_written(topic));
    Some(StatementStats {
        frozen_input: frozen
            .map_or_else(Since::default, |it| Since::new(image.version, it.clone())),
        saturated_width: Since::default(),
        failing_rows: failing.fold(0, u64::saturating_add),
        joins: status.nodes.iter().filter_map(join).collect(),
        empty_partition: empty.map(|task| (task.topic.clone(), task.partition)),
        has_event_time: times().any(|time| time >= 0),
        is_in_1970: times().any(|time| SECONDS_AS_MILLIS.contains(&time)),
        has_old_plan: image.version >= ClusterVersion::V6 && has_old_plan(statement, status),
        has_changed_table: statement.uses.table_layout.is_some_and(|it| Some(it) != layout),
    })
}

/// Warns in the report of each SQL pipeline that reads the results of a stopped or paused one, also through
/// other statements.
pub(super) fn warn_of_halted_writers(reports: &mut [PipelineReport], image: &MetadataImage) {
    let mut unvisited: Vec<_> = image.statements.iter().collect();
    let mut warnings = BTreeMap::new();
    for PipelineReport { status, .. } in &*reports {
        let PipelineStatus { name, state, .. } = status;
        let is_halted = matches!(state.as_str(), "stopped" | "paused") && base_name(name) == name;
        let halted = image.statements.get(name).filter(|_| is_halted && status.statement.is_some());
        let mut writers = Vec::from_iter(halted);
        while let Some(writer) = writers.pop() {
            let reads_it =
                |it: &Statement| it.uses.reads.keys().any(|it| writer.uses.writes_to(it));
            for (reader, statement) in unvisited.extract_if(.., |(_, it)| reads_it(it)) {
                warnings.insert(
                    reader,
                    format!("It depends on the results of {name}, which is {state}."),
                );
                writers.push(statement);
            }
        }
    }
    for PipelineReport { status, .. } in reports {
        if let Some(statement) = &mut status.statement {
            statement.warnings.splice(..0, warnings.remove(&status.name));
        }
    }
}

/// The width of a statement, if a running task on this node has a nearly full shuffle to read. The processed
/// records of a shuffle are deleted long before that.
pub(super) fn saturated_width(node: &Node, status: &PipelineStatus) -> Since<7, i32> {
    let image = node.metadata.image();
    let running = status.tasks.iter().filter(|task| {
        !task.standby && task.stopped.is_none() && task.waits.is_none() && task.lag > 0
    });
    let shuffles = running.filter(|task| status.state == "running" && is_weighted(&task.topic));
    let is_saturated = shuffles
        .filter_map(|task| node.partitions.reader(&task.topic, task.partition.into()))
        .any(|partition| partition.view().retained_bytes() > RETAINED_BYTES_MAX / 4 * 3);
    let width = image.statements.get(&status.name).and_then(|it| it.uses.width);
    width.filter(|_| is_saturated).map_or_else(Since::default, |it| Since::new(image.version, it))
}

/// Whether a statement of dialect 1 computes a table from tables, which it can read only with `TABLE(…)`.
fn has_old_plan(statement: &Statement, status: &PipelineStatus) -> bool {
    statement.dialect == vltava_sql::FIRST_DIALECT
        && statement.uses.table.is_some()
        && status.nodes.iter().filter_map(NodeStatus::kind).any(OperatorKind::follows_upserts)
        && statement.text.to_ascii_lowercase().split('(').any(|it| it.trim_end().ends_with("table"))
}
