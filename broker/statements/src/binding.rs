//! Lists the resources that a SQL statement uses, and binds a stored statement again.

use std::collections::{BTreeMap, BTreeSet};

use vltava_metadata::statements::{Phase, Sampled, Statement, Uses};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_sql::{DIALECT, Plan, Sample, ast};
use vltava_streams::{OperatorKind, Program};

use super::catalog::SqlCatalog;
use super::views::copies_of;

/// Returns the resources that the plan of a new statement uses.
pub(super) fn uses_in(image: &MetadataImage, plan: &Plan) -> Uses {
    let has_event_time =
        |it: Program| it.nodes().iter().any(|node| node.operator == OperatorKind::Timed);
    let mut streams =
        plan.reads.iter().filter(|it| !it.is_table).filter_map(|it| image.topic(&it.topic));
    let has_old_timestamps = streams
        .any(|it| it.config.get("retention.ms").is_some_and(|ms| ms == "-1"))
        || plan.topology("new", None).build().is_ok_and(has_event_time);
    let partitions = |topic: &str| image.topic(topic).map_or(1, |it| it.partitions.len() as i32);
    let mut uses = uses_of(plan, partitions, has_old_timestamps);
    if image.version >= ClusterVersion::V7 {
        let running = image.statements.values().filter(|it| it.phase != Phase::Dropping);
        let tables = running.filter_map(|it| it.uses.table.as_ref());
        uses.derived = tables.filter(|it| uses.reads.contains_key(*it)).cloned().collect();
    }
    uses
}

/// Returns the resources that a plan uses. `partitions` returns the partition count of an input topic.
fn uses_of(plan: &Plan, partitions: impl Fn(&str) -> i32, has_old_timestamps: bool) -> Uses {
    let writes = &plan.writes;
    let topics = writes.topic.iter().chain([&writes.errors]).chain(&writes.late);
    let sampled = |(topic, Sample { fields, key })| (topic, Sampled { fields, key });
    Uses {
        reads: plan.reads.iter().map(|it| (it.topic.clone(), partitions(&it.topic))).collect(),
        writes: topics.chain(&writes.others).cloned().collect(),
        table: writes.topic.clone().filter(|_| writes.is_table),
        table_layout: None,
        is_view: writes.is_view,
        result: None,
        views: copies_of(plan),
        prefix: writes.prefix.clone(),
        secrets: plan.secrets.iter().cloned().collect(),
        workers: plan.workers().cloned().collect(),
        schemas: plan.schemas.clone(),
        tables: plan.tables().iter().map(|(name, it)| (name.clone(), it.to_string())).collect(),
        samples: plan.samples().clone().into_iter().map(sampled).collect(),
        width: plan.choices().width,
        small_tables: plan.choices().small_tables.clone(),
        has_old_timestamps,
        starts: BTreeMap::new(),
        derived: BTreeSet::new(),
    }
}

/// Binds a stored statement in [its catalog](SqlCatalog::of_stored). The error is a message for the user.
pub(super) fn bind_stored(catalog: &SqlCatalog, statement: &Statement) -> Result<Plan, String> {
    if statement.dialect > DIALECT {
        let dialect = statement.dialect;
        let node = catalog.node_id();
        return Err(format!(
            "its statement uses version {dialect} of the SQL dialect: upgrade node {node}"
        ));
    }
    let invalid = |error| format!("its statement is no longer valid: {error}");
    let parsed = vltava_sql::parse(&statement.text).map_err(invalid)?;
    let [ast::Statement::CreatePipeline(create)] = &parsed[..] else {
        return Err("its text is not one CREATE PIPELINE".to_owned());
    };
    let reads = &statement.uses.reads;
    let plan = Plan::of_pipeline(create, catalog).map_err(invalid)?;
    // Permissions and cycles were checked for the stored list of resources, so the plan must match it.
    let partitions = |topic: &str| reads.get(topic).copied().unwrap_or_default();
    let mut uses = uses_of(&plan, partitions, statement.uses.has_old_timestamps);
    uses.table_layout = statement.uses.table_layout;
    uses.starts.clone_from(&statement.uses.starts);
    uses.derived.clone_from(&statement.uses.derived);
    uses.result.clone_from(&statement.uses.result);
    if uses != statement.uses {
        return Err(
            "its statement now uses other topics than when it was created: replace it".to_owned()
        );
    }
    Ok(plan)
}
