//! The page of a group: its facts, and one of its lists.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};

use axum::Json;
use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use vltava_findings::group_report::{
    GroupReport, MemberReport, RebalanceReport, SetAsideReport, SharedReport, StreamsReport,
};
use vltava_findings::overview::ShownFinding;
use vltava_findings::rules::About;
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::collect::queries::SetAsideList;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};

use super::target::is_queue;
use crate::console::context::RequestContext;
use crate::console::error::ApiError;
use crate::console::list::{ListParams, Page, ROWS_MAX};

/// `?list=`, besides the parameters of that list.
#[derive(Deserialize)]
pub(super) struct Selection {
    list: Option<ListName>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ListName {
    Members,
    Offsets,
    Queue,
    SetAside,
    /// Not an error, whose message would quote the name.
    #[serde(other)]
    Unknown,
}

#[derive(Serialize)]
struct GroupPage<'a> {
    name: &'a str,
    #[serde(rename = "type")]
    kind: &'a str,
    is_pipeline: bool,
    state: &'a str,
    protocol_type: &'a str,
    assignor: &'a str,
    generation: i32,
    coordinator: i32,
    members: usize,
    #[serde(flatten)]
    lag: Lag,
    /// The part of the lag that is in or behind open transactions.
    undecided_records: i64,
    set_aside: u64,
    /// How many of them are in the list `set-aside`, if that is requested.
    set_aside_listed: usize,
    /// Only for those who may see the settings of the group.
    dead_letter_topic: Option<String>,
    /// At most [`ROWS_MAX`], by name.
    topics: Vec<TopicRow<'a>>,
    topics_total: usize,
    /// It has at most [`ROWS_MAX`] processes.
    streams: Option<&'a StreamsReport>,
    processes_total: usize,
    rebalances: &'a [RebalanceReport],
    findings: Vec<&'a ShownFinding>,
    /// Whether the user may reset and redrive it, given the permission to read its topics.
    may_reset: bool,
    may_delete: bool,
    list: Option<List<'a>>,
    unanswered: Vec<i32>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum List<'a> {
    Members(Page<MemberRow<'a>>),
    Offsets(Page<OffsetRow<'a>>),
    Queue(Page<&'a SharedReport>),
    SetAside(Page<SetAsideRow<'a>>),
}

/// The lag in some partitions. It is unknown if there are none, or if that of one is.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize)]
#[allow(clippy::struct_field_names, reason = "these are the names in the response")]
struct Lag {
    partitions: usize,
    lag_records: Option<i64>,
    lag_ms: Option<i64>,
}

#[derive(Serialize)]
struct TopicRow<'a> {
    topic: &'a str,
    #[serde(flatten)]
    lag: Lag,
}

#[derive(Serialize)]
struct MemberRow<'a> {
    #[serde(flatten)]
    member: &'a MemberReport,
    is_leader: bool,
    /// The members of a queue share partitions, so they have no lag of their own.
    #[serde(flatten)]
    lag: Lag,
}

/// A partition that has a committed offset, or is assigned to a member.
#[derive(Default, Serialize)]
struct OffsetRow<'a> {
    topic: &'a str,
    partition: i32,
    offset: Option<i64>,
    committed_at_ms: Option<i64>,
    end_offset: Option<i64>,
    lag_records: Option<i64>,
    lag_ms: Option<i64>,
    client_id: Option<&'a str>,
    #[serde(skip)]
    member_id: Option<&'a str>,
}

#[derive(Serialize)]
struct SetAsideRow<'a> {
    topic: &'a str,
    partition: i32,
    #[serde(flatten)]
    record: &'a SetAsideReport,
}

/// `GET /groups/NAME?list=members|offsets|queue|set-aside`.
pub(super) async fn group(
    cx: RequestContext,
    Path(name): Path<String>,
    Query(Selection { list }): Query<Selection>,
    Query(params): Query<ListParams>,
) -> Result<Response, ApiError> {
    let is_long = list == Some(ListName::SetAside);
    let set_aside = if is_long { SetAsideList::Long } else { SetAsideList::Short };
    let (report, (cluster, unresponsive)) =
        tokio::join!(cx.collector.group_report_with(&name, set_aside), cx.cluster());
    let mut report = report.map_err(|code| ApiError::of_group(&name, code))?;
    if !is_long {
        report.shared.iter_mut().for_each(|partition| partition.newest_set_aside.clear());
    }
    let processes_total = report.streams.get().map_or(0, |streams| streams.processes.len());
    if let Some(streams) = report.streams.get_mut() {
        streams.processes.truncate(ROWS_MAX);
    }
    let mut offsets = offsets(&report);
    measure_uncommitted(&cx, &mut offsets).await?;
    let (mut lag, mut topics) = (Lag::default(), BTreeMap::<&str, Lag>::new());
    let lags = offsets.iter().map(|it| (it.topic, it.lag_records, it.lag_ms));
    let shared = report.shared.iter().map(|it| (it.topic.as_str(), it.lag_records, it.lag_ms));
    for (topic, records, ms) in lags.chain(shared) {
        lag.add(records, ms);
        topics.entry(topic).or_default().add(records, ms);
    }
    let page = GroupPage {
        name: &name,
        kind: &report.kind,
        is_pipeline: report.is_pipeline,
        state: &report.state,
        protocol_type: &report.protocol_type,
        assignor: &report.protocol,
        generation: report.generation,
        coordinator: report.coordinator.node,
        members: report.members.len(),
        lag,
        undecided_records: report.undecided_records,
        set_aside: report.shared.iter().map(|partition| partition.set_aside).sum(),
        set_aside_listed: report.shared.iter().map(|it| it.newest_set_aside.len()).sum(),
        dead_letter_topic: dead_letter_topic(&cx, &name).filter(|_| is_queue(&report)),
        topics_total: topics.len(),
        topics: topics
            .into_iter()
            .take(ROWS_MAX)
            .map(|(topic, lag)| TopicRow { topic, lag })
            .collect(),
        streams: report.streams.get(),
        processes_total,
        rebalances: &report.rebalances,
        findings: cluster.about(&About::Group(name.clone())),
        may_reset: cx.may_change(Operation::Read, Resource::Group(&name)),
        may_delete: cx.may_change(Operation::Delete, Resource::Group(&name)),
        list: list.and_then(|list| match list {
            ListName::Members => Some(List::Members(member_page(&report, &offsets, &params))),
            ListName::Offsets => Some(List::Offsets(offset_page(offsets, &params))),
            ListName::Queue => Some(List::Queue(queue_page(&report, &params))),
            ListName::SetAside => Some(List::SetAside(set_aside_page(&report, &params))),
            ListName::Unknown => None,
        }),
        unanswered: [&unresponsive[..], &cluster.down].concat(),
    };
    Ok(Json(page).into_response())
}

impl Lag {
    fn add(&mut self, records: Option<i64>, ms: Option<i64>) {
        if self.partitions == 0 {
            (self.lag_records, self.lag_ms) = (Some(0), Some(0));
        }
        self.partitions += 1;
        self.lag_records = self.lag_records.zip(records).map(|(a, b)| a.saturating_add(b));
        self.lag_ms = self.lag_ms.zip(ms).map(|(a, b)| a.max(b));
    }
}

fn dead_letter_topic(cx: &RequestContext, name: &str) -> Option<String> {
    if !cx.access().metadata().may(Operation::DescribeConfigs, Resource::Group(name)) {
        return None;
    }
    cx.access().group(Operation::Describe, name).ok()?.share_settings().dead_letter_topic
}

/// The partitions of a group that is not a queue.
fn offsets(report: &GroupReport) -> Vec<OffsetRow<'_>> {
    if is_queue(report) {
        return Vec::new();
    }
    let mut rows: HashMap<(&str, i32), OffsetRow<'_>> = HashMap::new();
    for committed in &report.offsets {
        let row = OffsetRow {
            topic: &committed.topic,
            partition: committed.partition,
            offset: Some(committed.offset),
            committed_at_ms: Some(committed.committed_at_ms),
            end_offset: committed.end_offset,
            lag_records: committed.lag_records,
            lag_ms: committed.lag_ms,
            ..OffsetRow::default()
        };
        rows.insert((row.topic, row.partition), row);
    }
    for member in &report.members {
        for assigned in &member.assignment {
            for &partition in &assigned.partitions {
                let topic = assigned.topic.as_str();
                let new = || OffsetRow { topic, partition, ..OffsetRow::default() };
                let row = rows.entry((topic, partition)).or_insert_with(new);
                row.client_id = Some(member.client_id.as_str());
                row.member_id = Some(member.member_id.as_str());
            }
        }
    }
    rows.into_values().collect()
}

/// A partition that has never had a record has no lag, although Kafka Streams commits no offset for it.
/// The lag of any other partition without a committed offset stays unknown.
async fn measure_uncommitted(
    cx: &RequestContext,
    rows: &mut [OffsetRow<'_>],
) -> Result<(), ApiError> {
    let mut uncommitted = Vec::new();
    let mut starts = Vec::new();
    for row in rows.iter_mut().filter(|row| row.offset.is_none()) {
        let tp = TopicPartition::new(TopicName::new(row.topic), PartitionIndex(row.partition));
        starts.push((tp, Offset::ZERO));
        uncommitted.push(row);
    }
    let access = cx.access().clone();
    let count = move || access.lag_meter().records_after(&starts);
    let counts = spawn_blocking(count).await.map_err(|error| {
        tracing::error!(%error, "cannot measure the lag of a group");
        ApiError::Unavailable("The node cannot measure the lag: see its log.".to_owned())
    })?;
    for (row, count) in uncommitted.into_iter().zip(counts) {
        if count == Some(0) {
            (row.lag_records, row.lag_ms) = (Some(0), Some(0));
        }
    }
    Ok(())
}

fn member_page<'a>(
    report: &'a GroupReport,
    offsets: &[OffsetRow<'_>],
    params: &ListParams,
) -> Page<MemberRow<'a>> {
    let mut lags: HashMap<&str, Lag> = HashMap::new();
    for offset in offsets {
        if let Some(member_id) = offset.member_id {
            lags.entry(member_id).or_default().add(offset.lag_records, offset.lag_ms);
        }
    }
    let matches = params.filter();
    let members = report.members.iter();
    let members = members.filter(|it| matches(&it.member_id) || matches(&it.client_id));
    let rows = members.map(|member| MemberRow {
        member,
        is_leader: report.leader.as_ref() == Some(&member.member_id),
        lag: Lag {
            partitions: member.assignment.iter().map(|topic| topic.partitions.len()).sum(),
            ..lags.get(member.member_id.as_str()).copied().unwrap_or_default()
        },
    });
    params.page(rows.collect(), Vec::new(), &|a: &MemberRow<'_>, b: &MemberRow<'_>| {
        let order = match params.sort.as_str() {
            "client_host" => a.member.client_host.cmp(&b.member.client_host),
            "partitions" => a.lag.partitions.cmp(&b.lag.partitions),
            "lag_records" => a.lag.lag_records.cmp(&b.lag.lag_records),
            "lag_ms" => a.lag.lag_ms.cmp(&b.lag.lag_ms),
            "member_id" => Ordering::Equal,
            _ => a.member.client_id.cmp(&b.member.client_id),
        };
        order.then_with(|| a.member.member_id.cmp(&b.member.member_id))
    })
}

fn offset_page<'a>(mut rows: Vec<OffsetRow<'a>>, params: &ListParams) -> Page<OffsetRow<'a>> {
    let matches = params.filter();
    rows.retain(|row| matches(row.topic));
    params.page(rows, Vec::new(), &|a: &OffsetRow<'_>, b: &OffsetRow<'_>| {
        let order = match params.sort.as_str() {
            "partition" => a.partition.cmp(&b.partition),
            "offset" => a.offset.cmp(&b.offset),
            "committed_at_ms" => a.committed_at_ms.cmp(&b.committed_at_ms),
            "end_offset" => a.end_offset.cmp(&b.end_offset),
            "lag_records" => a.lag_records.cmp(&b.lag_records),
            "lag_ms" => a.lag_ms.cmp(&b.lag_ms),
            "client_id" => a.client_id.cmp(&b.client_id),
            _ => Ordering::Equal,
        };
        order.then_with(|| (a.topic, a.partition).cmp(&(b.topic, b.partition)))
    })
}

fn queue_page<'a>(report: &'a GroupReport, params: &ListParams) -> Page<&'a SharedReport> {
    let matches = params.filter();
    let rows = report.shared.iter().filter(|it| matches(&it.topic)).collect();
    params.page(rows, Vec::new(), &|a: &&SharedReport, b: &&SharedReport| {
        let order = match params.sort.as_str() {
            "partition" => a.partition.cmp(&b.partition),
            "start" => a.start.cmp(&b.start),
            "end" => a.end.cmp(&b.end),
            "held" => a.held.cmp(&b.held),
            "ready" => a.ready.cmp(&b.ready),
            "waiting" => (a.delayed + a.behind_key).cmp(&(b.delayed + b.behind_key)),
            "set_aside" => a.set_aside.cmp(&b.set_aside),
            "lag_records" => a.lag_records.cmp(&b.lag_records),
            "lag_ms" => a.lag_ms.cmp(&b.lag_ms),
            _ => Ordering::Equal,
        };
        order.then_with(|| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)))
    })
}

/// By default, the newest are first.
fn set_aside_page<'a>(report: &'a GroupReport, params: &ListParams) -> Page<SetAsideRow<'a>> {
    let matches = params.filter();
    let mut rows = Vec::new();
    for shared in report.shared.iter().filter(|it| matches(&it.topic)) {
        let (topic, partition) = (shared.topic.as_str(), shared.partition);
        let records = shared.newest_set_aside.iter();
        rows.extend(records.map(|record| SetAsideRow { topic, partition, record }));
    }
    params.page(rows, Vec::new(), &|a: &SetAsideRow<'_>, b: &SetAsideRow<'_>| {
        let order = match params.sort.as_str() {
            "topic" => Ordering::Equal,
            "partition" => a.partition.cmp(&b.partition),
            "offset" => a.record.offset.cmp(&b.record.offset),
            "reason" => a.record.reason.cmp(&b.record.reason),
            "deliveries" => a.record.deliveries.cmp(&b.record.deliveries),
            "at_ms" => a.record.at_ms.cmp(&b.record.at_ms),
            _ => b.record.at_ms.cmp(&a.record.at_ms),
        };
        let place = (a.topic, a.partition, a.record.offset);
        order.then_with(|| place.cmp(&(b.topic, b.partition, b.record.offset)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_unknown_without_partitions_or_if_one_is_unknown() {
        let known = |records, ms| (Some(records), Some(ms));
        for (partitions, expected) in [
            (&[][..], (None, None)),
            (&[known(3, 50), known(4, 20)], known(7, 50)),
            (&[known(3, 50), (Some(4), None)], (Some(7), None)),
            (&[(None, None), known(3, 50)], (None, None)),
        ] {
            let mut lag = Lag::default();
            for (records, ms) in partitions {
                lag.add(*records, *ms);
            }
            assert_eq!((lag.lag_records, lag.lag_ms), expected, "{partitions:?}");
        }
    }
}
