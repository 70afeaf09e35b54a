//! `GET /topics/NAME`: the page of a topic, and `vltava topic explain`. The parameters of a list apply to its
//! partitions.

use std::collections::HashMap;

use axum::Json;
use axum::extract::{Path, Query};
use serde::Serialize;
use vltava_findings::overview::GroupRow;
use vltava_findings::overview::ShownFinding;
use vltava_findings::stats::rounded;
use vltava_findings::text::plural;
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::collect::queries;
use vltava_monitor::collect::topics::{self, Deletion, PartitionRow, Reader, TopicTotals};

use super::replicas::Replicas;
use super::{TopicRow, cleanup, visible_config};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;
use crate::console::list::{ListParams, Page};
use crate::console::schemas::{self, TopicSchema};

#[derive(Serialize)]
pub(super) struct TopicPage {
    row: TopicRow,
    id: String,
    now_ms: i64,
    /// Whether the topic is or was tiered, and its size in the object store if all leaders have responded.
    was_tiered: bool,
    remote_bytes: Option<u64>,
    partitions: Page<Partition>,
    /// The next deletions by retention.
    deletions: Vec<Deletion>,
    /// Sentences about retention and compaction, and about a mirror.
    cleanup: Vec<String>,
    mirror: Vec<String>,
    schemas: Option<Vec<TopicSchema>>,
    /// With their lags in this topic only.
    groups: Vec<GroupRow>,
    /// The number of further groups. Each node lists those with the greatest lag.
    more_groups: usize,
    /// The pipelines that write and read it, and the ids of the clients that write it.
    made_by: Vec<String>,
    read_by: Vec<String>,
    writers: Vec<String>,
    findings: Vec<ShownFinding>,
    may_add_partitions: bool,
    may_delete: bool,
    unanswered: Vec<i32>,
}

#[derive(Serialize)]
struct Partition {
    #[serde(flatten)]
    replicas: Replicas,
    /// None if its leader did not respond.
    log: Option<PartitionRow>,
}

/// What all nodes report about a topic.
#[derive(Default)]
pub(super) struct Report {
    /// By partition.
    pub(super) logs: Vec<PartitionRow>,
    pub(super) totals: TopicTotals,
    pub(super) readers: Vec<Reader>,
    pub(super) more_readers: usize,
    mirror: Vec<String>,
    pub(super) unanswered: Vec<i32>,
}

impl Report {
    pub(super) async fn collect(cx: &RequestContext, name: &str) -> Self {
        let responses = cx.collector.query_all(queries::Topic { name: name.to_owned() }).await;
        let mut report = Self { unanswered: responses.missing(), ..Self::default() };
        for part in responses.parts {
            report.logs.extend(part.parts);
            report.totals.records_per_s = rounded(report.totals.records_per_s + part.records_per_s);
            report.readers.extend(part.readers);
            report.more_readers += part.more_readers;
            report.mirror.extend(part.mirror.iter().flat_map(vltava_findings::mirror::explain));
        }
        // A deposed leader may still report its partition.
        report.logs.sort_unstable_by_key(|log| (log.partition, -log.high_watermark));
        report.logs.dedup_by_key(|log| log.partition);
        report.totals.led = report.logs.len();
        report.totals.records = report.logs.iter().map(|log| log.records).sum();
        report.totals.bytes = report.logs.iter().map(|log| log.bytes).sum();
        report
    }

    pub(super) fn remote_bytes(&self) -> u64 {
        self.logs.iter().filter_map(|log| log.remote.get()).map(|tier| tier.bytes).sum()
    }
}

pub(super) async fn topic(
    cx: RequestContext,
    Path(name): Path<String>,
    Query(params): Query<ListParams>,
) -> Result<Json<TopicPage>, ApiError> {
    let image = cx.access().topic(Operation::Describe, name.as_str()).and_then(|it| it.image());
    let image = image.map_err(|_| ApiError::missing("topic", &name))?;
    let (report, schemas, (cluster, _)) = tokio::join!(
        Report::collect(&cx, &name),
        schemas::of_topic(cx.access(), &name),
        cx.cluster()
    );
    let mut row = TopicRow::new(&image, Some(&report.totals));
    row.add_details(&cx, &image);
    let deletions = topics::deletions(&report.logs, &report.readers);
    let now_ms = cx.access().clock().now().0;
    let mut cleanup = match visible_config(&cx, &name) {
        Some(config) => cleanup::explain(&config, &report.logs, &deletions, now_ms),
        None => vec!["You are not authorized to see the settings of this topic.".to_owned()],
    };
    let inspected = report.logs.iter().filter(|log| log.cleanup.is_some()).count();
    if row.retention.is_some() && inspected < row.partitions {
        let unknown = plural(row.partitions - inspected, "partition");
        cleanup.insert(0, format!("Not included: {unknown}."));
    }
    let mut unreadable =
        cluster.nodes.iter().filter_map(|it| it.tiering.get()).flat_map(|it| &it.unreadable);
    if unreadable.any(|(position, _)| position.topic == name) {
        cleanup
            .push("An object is missing or corrupt. To see what to do: vltava doctor".to_owned());
    }
    let mut groups = cluster.groups();
    groups.retain_mut(|group| {
        let reader = report.readers.iter().find(|reader| reader.group == group.stats.name);
        if let Some(reader) = reader {
            group.stats.lag_ms = reader.lag_ms;
            group.stats.lag_records = reader.lag_records;
            group.stats.is_lag_unknown = reader.is_lag_unknown;
        }
        reader.is_some()
    });
    let pipelines = cluster.pipelines();
    let is_group = |reader: &&Reader| pipelines.iter().all(|it| it.name != reader.group);
    let unlisted = report.readers.iter().filter(is_group).count().saturating_sub(groups.len());
    let made_by = pipelines.iter().filter(|it| it.writes.contains(&name));
    let read_by = pipelines.iter().filter(|it| it.reads.contains(&name));
    let writers = cluster.clients().into_iter().filter(|it| it.writes.contains(&name));
    let writers: Vec<String> = writers.map(|it| it.client_id).collect();
    let may = |operation| {
        !row.is_internal && cx.may_change(operation, Resource::Topic(name.as_str().into()))
    };
    let replicas = Replicas::of_topic(cx.access(), &image).collect();
    Ok(Json(TopicPage {
        may_add_partitions: may(Operation::Alter),
        may_delete: may(Operation::Delete),
        row,
        id: image.id.to_string(),
        now_ms,
        was_tiered: image.was_tiered,
        remote_bytes: (report.logs.len() == image.partitions.len()).then(|| report.remote_bytes()),
        partitions: partitions(replicas, report.logs, &params),
        deletions,
        cleanup,
        mirror: report.mirror,
        schemas,
        groups,
        more_groups: report.more_readers + unlisted,
        made_by: made_by.map(|it| it.name.clone()).collect(),
        read_by: read_by.map(|it| it.name.clone()).collect(),
        findings: cluster.about_topic(&name, &writers).into_iter().cloned().collect(),
        writers,
        unanswered: report.unanswered,
    }))
}

fn partitions(all: Vec<Replicas>, logs: Vec<PartitionRow>, params: &ListParams) -> Page<Partition> {
    let mut logs: HashMap<_, _> = logs.into_iter().map(|log| (log.partition, log)).collect();
    let with_log = |replicas: Replicas| {
        let log = logs.remove(&replicas.partition);
        Partition { replicas, log: log.map(|log| PartitionRow { expiring: Vec::new(), ..log }) }
    };
    let key = |Partition { replicas, log }: &Partition| {
        let column = match &*params.sort {
            "leader" => replicas.leader.map(i64::from),
            "records" => log.as_ref().map(|log| log.records),
            "bytes" => log.as_ref().map(|log| log.bytes as i64),
            _ => None,
        };
        (column, replicas.partition)
    };
    params.page(all.into_iter().map(with_log).collect(), Vec::new(), &|a, b| key(a).cmp(&key(b)))
}
