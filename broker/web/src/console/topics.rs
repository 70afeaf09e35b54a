//! The pages of topics: the list, one topic, and the changes to them.

use std::cmp::Ordering;
use std::collections::HashMap;

use axum::extract::Query;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use vltava_findings::rules::{About, Level};
use vltava_metadata::config::TopicConfig;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::collect::queries;
use vltava_monitor::collect::topics::{self, TopicTotals};
use vltava_monitor::collect::visible::sees_settings;

use self::changes::{AddPartitions, CreateTopic, DeleteTopic};
use self::replicas::Replicas;
use super::change;
use super::context::{ConsoleState, RequestContext};
use super::list::{ListParams, Page};
use crate::http::routing::get;

mod changes;
mod cleanup;
mod page;
mod replicas;

/// A topic in a list. Its totals are unknown unless the leaders of all its partitions have responded.
#[derive(Debug, Default, Serialize)]
pub(super) struct TopicRow {
    pub(super) name: String,
    is_internal: bool,
    partitions: usize,
    /// The greatest replication factor of a partition.
    replicas: usize,
    pub(super) records: Option<i64>,
    bytes: Option<u64>,
    pub(super) records_per_s: Option<f64>,
    /// The remaining fields are set by [`TopicRow::add_details`]. Partitions without a leader.
    leaderless: usize,
    /// Partitions with a replica that is not in sync.
    under_replicated: usize,
    /// None for those who may not see the topic's settings.
    retention: Option<Retention>,
}

#[derive(Debug, Serialize)]
struct Retention {
    /// No limit if negative.
    ms: i64,
    /// For each partition; no limit if negative.
    bytes: i64,
    is_compacted: bool,
}

#[derive(Debug, Serialize)]
struct ListedTopic {
    #[serde(flatten)]
    row: TopicRow,
    /// The groups that read it; unknown if a coordinator may be missing.
    groups: Option<usize>,
    /// That of its most urgent finding.
    level: Option<Level>,
}

/// `GET /topics`.
#[derive(Debug, Serialize)]
struct TopicList {
    #[serde(flatten)]
    page: Page<ListedTopic>,
    /// Whether the user may create at least some topics.
    may_create: bool,
}

#[derive(Debug, Deserialize)]
struct Scope {
    /// Whether to list internal topics, too.
    #[serde(default)]
    internal: bool,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/topics", get(list))
        .route("/topics/{name}", get(page::topic))
        .route("/changes/create-topic", change::route::<CreateTopic>())
        .route("/changes/add-partitions", change::route::<AddPartitions>())
        .route("/changes/delete-topic", change::route::<DeleteTopic>())
}

async fn list(
    cx: RequestContext,
    Query(params): Query<ListParams>,
    Query(scope): Query<Scope>,
) -> Json<TopicList> {
    let ((rows, unanswered), (cluster, unresponsive)) =
        tokio::join!(rows(&cx, &params, scope.internal), cx.cluster());
    let mut readers: HashMap<&str, usize> = HashMap::new();
    for topic in cluster.nodes.iter().flat_map(|node| &node.groups).flat_map(|it| &it.topics) {
        *readers.entry(topic).or_default() += 1;
    }
    let is_complete = cx.is_complete(&cluster, &unresponsive);
    let listed = |row: TopicRow| {
        let groups = is_complete.then(|| readers.get(&*row.name).copied().unwrap_or_default());
        ListedTopic { row, groups, level: None }
    };
    let ascending = |a: &ListedTopic, b: &ListedTopic| {
        let by_column = match &*params.sort {
            "groups" => a.groups.cmp(&b.groups),
            column => a.row.compare(&b.row, column),
        };
        by_column.then_with(|| a.row.name.cmp(&b.row.name))
    };
    let mut page = params.page(rows.into_iter().map(listed).collect(), unanswered, &ascending);
    let metadata = cx.access().metadata();
    for ListedTopic { row, level, .. } in &mut page.rows {
        if let Some(topic) = metadata.visible_topic(&row.name) {
            row.add_details(&cx, topic);
        }
        let about = About::Topic(row.name.clone());
        *level =
            cluster.findings.iter().find(|it| it.about == about && !it.is_muted).map(|it| it.level);
    }
    let may_create = cx.may_change(Operation::Create, Resource::Cluster)
        || cx.may_change(Operation::Create, Resource::AnyTopic);
    Json(TopicList { page, may_create })
}

/// The topics that the user may see and that match the filter, and the nodes that did not respond.
async fn rows(
    cx: &RequestContext,
    params: &ListParams,
    with_internal: bool,
) -> (Vec<TopicRow>, Vec<i32>) {
    let responses = cx.collector.query_all(queries::Topics { filter: params.q.clone() }).await;
    let unanswered = responses.missing();
    let totals = topics::merge(responses.parts);
    let metadata = cx.access().metadata();
    let matches = params.filter();
    let rows = metadata
        .topics(Operation::Describe)
        .filter(|topic| (with_internal || topic.kind() == TopicKind::Data) && matches(&topic.name))
        .map(|topic| TopicRow::new(topic, totals.get(&*topic.name)));
    (rows.collect(), unanswered)
}

/// All topics, those with the most traffic first.
pub(super) async fn by_traffic(cx: &RequestContext) -> Vec<TopicRow> {
    let (mut rows, _) = rows(cx, &ListParams::default(), false).await;
    // Coarse, so that rows do not swap on small changes.
    let rank = |row: &TopicRow| (1.0 + row.records_per_s.unwrap_or(0.0)).log2().round() as u64;
    rows.sort_by_cached_key(|row| (u64::MAX - rank(row), row.name.clone()));
    rows
}

impl TopicRow {
    fn new(topic: &TopicImage, totals: Option<&TopicTotals>) -> Self {
        let totals = totals.filter(|totals| totals.led == topic.partitions.len());
        Self {
            name: topic.name.to_string(),
            is_internal: topic.kind() != TopicKind::Data,
            partitions: topic.partitions.len(),
            replicas: topic.partitions.iter().map(|it| it.replication_factor).max().unwrap_or(0),
            records: totals.map(|it| it.records),
            bytes: totals.map(|it| it.bytes),
            records_per_s: totals.map(|it| it.records_per_s),
            ..Self::default()
        }
    }

    /// Adds what is only computed for the rows that are shown.
    fn add_details(&mut self, cx: &RequestContext, topic: &TopicImage) {
        for replicas in Replicas::of_topic(cx.access(), topic) {
            self.leaderless += usize::from(replicas.leader.is_none());
            self.under_replicated += usize::from(replicas.is_under_replicated());
        }
        self.retention = visible_config(cx, &topic.name).map(|config| {
            let (ms, bytes) = topics::retention(&config);
            Retention { ms, bytes, is_compacted: config.cleanup_policy.compact }
        });
    }

    fn compare(&self, other: &Self, column: &str) -> Ordering {
        let rate = |row: &Self| row.records_per_s.unwrap_or(-1.0);
        match column {
            "partitions" => self.partitions.cmp(&other.partitions),
            "replicas" => self.replicas.cmp(&other.replicas),
            "records" => self.records.cmp(&other.records),
            "bytes" => self.bytes.cmp(&other.bytes),
            "records_per_s" => rate(self).total_cmp(&rate(other)),
            _ => Ordering::Equal,
        }
    }
}

/// The configuration of a topic, if the user may see it.
fn visible_config(cx: &RequestContext, topic: &str) -> Option<TopicConfig> {
    if !sees_settings(topic, &cx.access().metadata()) {
        return None;
    }
    cx.access().topic(Operation::DescribeConfigs, topic).and_then(|it| it.config()).ok()
}
