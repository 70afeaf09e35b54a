//! The queries for statistics, topics, groups, pipelines and the history. The console adds those that read
//! records.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use vltava_access::Access;
use vltava_access::pipeline_control::{Command, PipelineResult};
use vltava_findings::group_report::GroupReport;
use vltava_findings::mirror;
use vltava_findings::stats::NodeStats;
use vltava_metadata::image::OFFSETS_TOPIC;
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_node::peer_request;
use vltava_protocol::error_code::ErrorCode;
use vltava_streams::{PipelineReport, PipelineStatus};

pub use super::group_report::SetAsideList;
use super::history::HistoryPart;
use super::topics::{self, TopicPart, TopicTotals};
use super::{
    Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT, Responses, Shared, group_report, visible,
};

/// The statistics of a node. They are not filtered: the node that started the query removes what its caller
/// may not see.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stats;

/// The totals of the topics whose names contain `filter`, in any case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Topics {
    pub filter: String,
}

/// The partitions and the readers of one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Topic {
    pub name: String,
}

/// The report on a group by its coordinator. Other nodes respond with an error code.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Group {
    pub name: String,
    #[serde(default)]
    set_aside: SetAsideList,
}

/// The history in a node's journals. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct History {
    /// The time of the events.
    pub events: RangeInclusive<i64>,
    /// The time of the lags.
    pub late: RangeInclusive<i64>,
}

/// The status of one pipeline or of all, as far as the caller may describe them, with the id of the node. The
/// node that started the query removes the topics and the reasons that its caller may not see.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pipelines {
    name: Option<String>,
}

peer_request!(32, Pipelines -> Vec<(i32, PipelineStatus)>, QUERY_TIMEOUT);
peer_request!(16, Stats -> NodeStats, QUERY_TIMEOUT);
peer_request!(17, Topics -> Vec<TopicTotals>, QUERY_TIMEOUT);
peer_request!(19, Topic -> TopicPart, QUERY_TIMEOUT);
peer_request!(20, Group -> Result<GroupReport, i16>, QUERY_TIMEOUT);
peer_request!(28, History -> HistoryPart, QUERY_TIMEOUT);

impl ClusterQuery for Stats {
    fn run(&self, collector: &Collector, _: &Cancellation) -> NodeStats {
        with_current_state(collector, NodeStats::clone(&collector.shared.sampler.stats()))
    }

    /// Only the problems, once they include the stall. Until then, the node counts as unresponsive.
    fn run_without_disk(collector: &Collector) -> Option<NodeStats> {
        let node = &collector.shared.node;
        node.partitions.log_dir().health().is_stalled().then(|| {
            let stats = NodeStats {
                node: node.node_id.0,
                now_ms: node.clock.now().0,
                problems: collector.health_problems(),
                ..NodeStats::default()
            };
            with_current_state(collector, stats)
        })
    }
}

/// Adds what changes faster than samples are taken.
fn with_current_state(collector: &Collector, stats: NodeStats) -> NodeStats {
    let alerting = collector.alerting_stats(&stats.alerting);
    let backup = super::backups::stats(&collector.shared.node);
    NodeStats { unreachable: collector.unreachable_nodes(), alerting, backup, ..stats }
}

impl ClusterQuery for Topics {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Vec<TopicTotals> {
        let Shared { node, sampler, .. } = &*collector.shared;
        let metadata = collector.access.metadata();
        let filter = self.filter.to_lowercase();
        topics::totals(node, &sampler.window(), |topic| {
            topic.name.to_lowercase().contains(&filter)
                && metadata.may(Operation::Describe, Resource::Topic(TopicKey::Name(&topic.name)))
        })
    }
}

impl ClusterQuery for Topic {
    fn run(&self, collector: &Collector, _: &Cancellation) -> TopicPart {
        if collector.access.topic(Operation::Describe, self.name.as_str()).is_err() {
            return TopicPart::default();
        }
        let Shared { node, sampler, .. } = &*collector.shared;
        let mut part = topics::part(node, &sampler.window(), &self.name);
        if !visible::sees_settings(&self.name, &collector.access.metadata()) {
            for partition in &mut part.parts {
                partition.expiring = Vec::new();
                partition.cleanup = None;
            }
        }
        // The report is stored with the offsets of the mirror's group.
        let mirror = part.mirror.filter(|_| collector.may_describe_group(mirror::GROUP));
        let (readers, more_readers) = collector.readers(&self.name);
        TopicPart { readers, more_readers, mirror, ..part }
    }
}

impl ClusterQuery for Group {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Result<GroupReport, i16> {
        collector.access.group(Operation::Describe, &self.name).map_err(ErrorCode::code)?;
        let report = group_report::report(&collector.shared.node, &self.name, self.set_aside);
        let (mut report, topology) = report.map_err(ErrorCode::code)?;
        visible::hide_topics(&mut report, topology.as_deref(), &collector.access.metadata());
        Ok(report)
    }
}

impl ClusterQuery for History {
    fn run(&self, collector: &Collector, _: &Cancellation) -> HistoryPart {
        let metadata = collector.access.metadata();
        let events = collector.shared.events.read(&self.events).into_iter();
        let events = events.filter_map(|event| visible::event(event, &metadata)).collect();
        let mut late = collector.shared.late_groups.read(&self.late);
        for minute in &mut late {
            minute
                .lags_ms
                .retain(|name, _| metadata.may(Operation::Describe, Resource::Group(name)));
        }
        HistoryPart { events, late }
    }
}

impl ClusterQuery for Pipelines {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Vec<(i32, PipelineStatus)> {
        let sees_all = collector.access.metadata().may(Operation::Describe, Resource::Cluster);
        let mut all = collector.shared.node.pipelines.statuses(self.name.as_deref());
        all.retain(|status| sees_all || collector.may_describe_group(&status.name));
        all.into_iter().map(|status| (collector.access.node_id().0, status)).collect()
    }
}

impl Collector {
    /// The statistics of all nodes, without what the caller may not see.
    pub async fn visible_stats(&self) -> Responses<NodeStats> {
        let mut responses = self.all_stats().await;
        let metadata = self.access.metadata();
        let shows_records = visible::shows_records(&self.access);
        let may_read = |topic: &str| metadata.may(Operation::Read, Resource::Topic(topic.into()));
        for part in &mut responses.parts {
            visible::hide_records(part, |topic| shows_records && may_read(topic));
            visible::hide_names(part, &metadata);
        }
        responses
    }

    /// The reports on one pipeline or on all, from all nodes, and the nodes that did not respond.
    pub async fn pipeline_reports(&self, name: Option<String>) -> (Vec<PipelineReport>, Vec<i32>) {
        let responses = self.query_all(Pipelines { name }).await;
        let mut unanswered = responses.missing();
        unanswered.sort_unstable();
        let mut reports =
            PipelineReport::combine(responses.parts.into_iter().flatten(), &unanswered);
        for report in &mut reports {
            let pipeline = self.shared.node.pipelines.get(&report.status.name);
            if let Some(pipeline) = &pipeline {
                pipeline.describe_starts(&mut report.status);
            }
            visible::hide_in_status(&mut report.status, &self.access);
            let stats =
                super::statements::stats(&report.status, &self.shared.node.metadata.image());
            if let Some((statement, stats)) = report.status.statement.as_mut().zip(stats) {
                statement.warnings = vltava_findings::rules::statement_warnings(&stats);
                if pipeline.is_some_and(|it| it.has_cycle()) {
                    statement.warnings.insert(0, super::statements::CYCLE.to_owned());
                }
            }
        }
        super::statements::warn_of_halted_writers(&mut reports, &self.shared.node.metadata.image());
        (reports, unanswered)
    }

    /// Executes [`Command::Skip`] through `access`, with the errors of [`Access::control_pipeline`]. Then it
    /// restarts stopped tasks, because the event may also have stopped its task on the former leaders.
    pub async fn skip_event(&self, access: &Access, name: &str, id: String) -> PipelineResult {
        let reply = access.control_pipeline(name, Command::Skip(id)).await?;
        let (reports, _) = self.pipeline_reports(Some(name.to_owned())).await;
        // Without this condition, each skip would restart the standby tasks of a healthy pipeline.
        if reports.iter().any(|report| report.status.state == "stopped") {
            access.restart_pipeline(name).await?;
        }
        Ok(reply)
    }

    /// The report on a group from its coordinator, whichever node that is. Errors: `GROUP_ID_NOT_FOUND`,
    /// also for a group that the caller may not describe; `NOT_COORDINATOR` if no node coordinates it.
    pub async fn group_report(&self, name: &str) -> Result<GroupReport, ErrorCode> {
        self.group_report_with(name, SetAsideList::Short).await
    }

    /// Like [`group_report`](Self::group_report), with so many of the records that were set aside.
    pub async fn group_report_with(
        &self,
        name: &str,
        set_aside: SetAsideList,
    ) -> Result<GroupReport, ErrorCode> {
        let missing = [ErrorCode::GroupIdNotFound, ErrorCode::GroupAuthorizationFailed];
        let missing = missing.map(ErrorCode::code);
        let responses = self.query_all(Group { name: name.to_owned(), set_aside }).await;
        // The first group creates this topic. A node that is cut off or has failed may not know of it.
        let loader = &self.shared.node.metadata;
        let has_no_groups = loader.image().topic(OFFSETS_TOPIC).is_none()
            && loader.failure().is_none()
            && responses.missing().is_empty();
        let mut error =
            if has_no_groups { ErrorCode::GroupIdNotFound } else { ErrorCode::NotCoordinator };
        for part in responses.parts {
            match part {
                Ok(report) => return Ok(report),
                Err(code) if missing.contains(&code) => error = ErrorCode::GroupIdNotFound,
                Err(_) => {}
            }
        }
        Err(error)
    }
}
