//! The list of all groups.

use std::cmp::{Ordering, Reverse};
use std::collections::HashMap;

use axum::Json;
use axum::extract::Query;
use serde::Serialize;
use vltava_findings::rules::{About, Level};
use vltava_findings::stats::GroupStats;
use vltava_monitor::collect::coordinated::{Gaps, GroupEntry, Listing};

use crate::console::context::RequestContext;
use crate::console::list::{ListParams, Page};

#[derive(Serialize)]
pub(super) struct GroupList {
    #[serde(flatten)]
    page: Page<GroupRow>,
    #[serde(flatten)]
    gaps: Gaps,
}

#[derive(Serialize)]
struct GroupRow {
    #[serde(flatten)]
    group: GroupEntry,
    /// The age of the oldest record that it has not read.
    lag_ms: Option<i64>,
    /// That of its most urgent problem.
    level: Option<Level>,
}

/// `GET /groups`. By default, the groups with problems are first, and then all by name.
pub(super) async fn groups(
    cx: RequestContext,
    Query(params): Query<ListParams>,
) -> Json<GroupList> {
    let (Listing { rows, gaps, unanswered }, (cluster, _)) =
        tokio::join!(cx.collector.groups(&params.q), cx.cluster());
    let stats = cluster.nodes.iter().flat_map(|node| &node.groups);
    let stats: HashMap<&str, &GroupStats> = stats.map(|it| (it.name.as_str(), it)).collect();
    let mut levels = HashMap::new();
    for finding in cluster.findings.iter().filter(|finding| finding.is_problem()) {
        if let About::Group(name) | About::Pipeline(name) = &finding.about {
            // The most urgent ones are first.
            levels.entry(name.as_str()).or_insert(finding.level);
        }
    }
    let row = |group: GroupEntry| GroupRow {
        lag_ms: lag_ms(group.lag_records, stats.get(group.name.as_str()).copied()),
        level: levels.get(group.name.as_str()).copied(),
        group,
    };
    let ascending = |a: &GroupRow, b: &GroupRow| {
        compare(&params.sort, a, b).then_with(|| a.group.name.cmp(&b.group.name))
    };
    let page = params.page(rows.into_iter().map(row).collect(), unanswered, &ascending);
    Json(GroupList { page, gaps })
}

/// Measuring a lag in time reads files, so it is that of the latest sample, which may not include the group.
fn lag_ms(lag_records: Option<i64>, sample: Option<&GroupStats>) -> Option<i64> {
    if lag_records? == 0 {
        return Some(0);
    }
    sample.filter(|it| it.lag_ms > 0 || it.lag_records == 0).map(|it| it.lag_ms)
}

fn compare(column: &str, a: &GroupRow, b: &GroupRow) -> Ordering {
    match column {
        "name" => Ordering::Equal,
        "type" => a.group.kind.cmp(&b.group.kind),
        "state" => a.group.state.cmp(&b.group.state),
        "members" => a.group.members.cmp(&b.group.members),
        "partitions" => a.group.partitions.cmp(&b.group.partitions),
        "lag_records" => a.group.lag_records.cmp(&b.group.lag_records),
        "lag_ms" => a.lag_ms.cmp(&b.lag_ms),
        "coordinator" => a.group.coordinator.cmp(&b.group.coordinator),
        _ => b.level.map(Reverse).cmp(&a.level.map(Reverse)),
    }
}
