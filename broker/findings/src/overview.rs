//! Combines the statistics of all nodes for the console and the commands, limited to what they show.

use std::collections::HashMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::rules::{
    About, Commands, FINDINGS_MAX, Finding, LATE_MS, Level, findings, not_finalized,
};
use crate::stats::backups::NewestPoint;
use crate::stats::{
    ClientStats, GroupKind, GroupStats, NodeStats, PipelineNode, PipelineStats, PipelineWait,
    all_clients, rounded,
};
use crate::text::plural;

/// Groups on the first page: those with the greatest lag.
const GROUPS_SHOWN: usize = 50;
/// The most findings in an overview that includes remarks and muted ones.
pub const ALL_FINDINGS_MAX: usize = 500;

/// `GET /console/api/overview`, and what `vltava doctor` reads.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The problems that are not muted, the most urgent first; on request, followed by all other findings. At
    /// most [`FINDINGS_MAX`], or [`ALL_FINDINGS_MAX`] with the others.
    pub findings: Vec<ShownFinding>,
    /// The number of findings that this limit leaves out.
    pub more_findings: usize,
    /// The numbers of all findings: problems and remarks that are not muted, and those that are.
    pub problems: usize,
    pub remarks: usize,
    pub muted: usize,
    /// Open alerts that the nodes do not report now: they are ending, or cannot be checked yet.
    pub unconfirmed: usize,
    /// The visitor may not describe the cluster, so the findings are only those of its own resources.
    pub is_restricted: bool,
    /// The time of the node that responds.
    pub now_ms: i64,
    /// Those with the greatest lag.
    pub groups: Vec<GroupRow>,
    pub groups_total: usize,
    /// Of that total: those that are late, and the others whose lag is unknown.
    pub groups_late: usize,
    pub groups_unknown: usize,
    /// Further groups, which their nodes do not check because others have a greater lag.
    pub groups_omitted: usize,
    pub topics: usize,
    pub partitions: usize,
    /// The nodes whose statistics are included, and all of the cluster.
    pub nodes: usize,
    pub nodes_total: usize,
    /// Nodes that are up but did not respond, so that their statistics are missing.
    pub unresponsive: Vec<i32>,
    /// The time over which rates were measured; 0 for the first request.
    pub measured_ms: i64,
    pub records_in_per_s: f64,
    pub bytes_in_per_s: f64,
    pub bytes_out_per_s: f64,
    pub connections: i64,
    /// On the node with the least.
    pub free_bytes: u64,
    /// That node.
    pub fullest_node: i32,
    /// For the disk that is full first.
    pub full_in_ms: Option<i64>,
    /// Absent if periodic backups are off and no point is known, or if the overview is restricted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<NewestPoint>,
}

impl Overview {
    /// Whether all nodes were checked, and have no problem. Only then may a command say "No problems".
    pub fn is_clear(&self) -> bool {
        self.problems == 0 && self.gaps().is_empty()
    }

    /// The reasons why there may be more problems than it shows, one line each.
    pub fn gaps(&self) -> Vec<String> {
        let silent = |node| format!("Node {node} does not respond, so its findings are missing.");
        let mut gaps: Vec<_> = self.unresponsive.iter().map(silent).collect();
        let down = self.nodes_total.saturating_sub(self.nodes + self.unresponsive.len());
        if down > 0 {
            gaps.push(format!("Not checked: {} that cannot be reached.", plural(down, "node")));
        }
        if self.unconfirmed > 0 {
            gaps.push(format!(
                "Still open, but ending or not checked again yet: {}. See the console's page Alerts.",
                plural(self.unconfirmed, "alert")
            ));
        }
        if self.backup.is_some_and(|newest| newest.age_ms.is_none()) {
            gaps.push("Backups are on, but are not known to work.".to_owned());
        }
        if self.is_restricted {
            let line = "You lack permission to describe the cluster, so you see only some of its findings.";
            gaps.push(line.to_owned());
        }
        gaps
    }
}

/// A finding with the state of its alert.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShownFinding {
    #[serde(flatten)]
    pub finding: Finding,
    /// When it was first seen; `None` until checks have confirmed it.
    pub since_ms: Option<i64>,
    pub is_muted: bool,
    /// `None` if it is not muted, or for good.
    pub muted_until_ms: Option<i64>,
    /// Whether the visitor may change mutes.
    pub may_mute: bool,
}

impl ShownFinding {
    /// Whether it needs a person now.
    pub fn is_problem(&self) -> bool {
        self.finding.level != Level::Info && !self.is_muted
    }
}

impl From<Finding> for ShownFinding {
    fn from(finding: Finding) -> Self {
        Self { finding, since_ms: None, is_muted: false, muted_until_ms: None, may_mute: false }
    }
}

impl Deref for ShownFinding {
    type Target = Finding;

    fn deref(&self) -> &Finding {
        &self.finding
    }
}

/// A group in a list.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupRow {
    #[serde(flatten)]
    pub stats: GroupStats,
    /// How much its lag grows each minute; negative if it catches up, none if unknown.
    pub growth_ms_per_min: Option<i64>,
    /// The level of its most urgent unmuted finding. Without one, `Info` if it is late, and otherwise none.
    pub level: Option<Level>,
}

/// The statistics of all nodes, with their findings.
pub struct Cluster {
    pub nodes: Vec<NodeStats>,
    /// The ids of the nodes that are down.
    pub down: Vec<i32>,
    pub findings: Vec<ShownFinding>,
}

impl Cluster {
    /// Computes the findings.
    pub fn new(nodes: Vec<NodeStats>, down: Vec<i32>, commands: &Commands) -> Self {
        let findings = findings(&nodes, &down, commands).into_iter().map(Into::into).collect();
        Self { nodes, down, findings }
    }

    /// Reports if this node's `backup.interval.ms` waits for an upgrade. The statistics of earlier cluster
    /// versions cannot have that setting.
    pub fn expect_backups(&mut self, commands: &Commands) {
        if let Some(finding) = not_finalized(&self.nodes, commands, true) {
            self.findings.retain(|it| it.rule != finding.rule);
            let index = self.findings.partition_point(|it| it.level <= finding.level);
            self.findings.insert(index, finding.into());
        }
    }

    /// All groups except those of pipelines, the greatest lag first.
    pub fn groups(&self) -> Vec<GroupRow> {
        let mut levels: HashMap<&str, Level> = HashMap::new();
        for finding in self.findings.iter().filter(|it| !it.is_muted) {
            if let About::Group(name) = &finding.about {
                let level = levels.entry(name.as_str()).or_insert(finding.level);
                *level = finding.level.min(*level);
            }
        }
        let row = |group: &GroupStats| {
            let level = levels.get(group.name.as_str()).copied();
            GroupRow {
                stats: group.clone(),
                growth_ms_per_min: growth_ms_per_min(group),
                level: level.or((group.lag_ms > LATE_MS).then_some(Level::Info)),
            }
        };
        let groups = self.nodes.iter().flat_map(|node| &node.groups);
        let groups = groups.filter(|group| group.kind != GroupKind::Pipeline);
        let mut rows: Vec<_> = groups.map(row).collect();
        rows.sort_unstable_by(|a, b| {
            let key = |row: &GroupRow| lag_rank(row.stats.lag_ms);
            (key(b), &a.stats.name).cmp(&(key(a), &b.stats.name))
        });
        rows
    }

    /// The findings about a topic, or a client that writes to it.
    pub fn about_topic(&self, name: &str, writers: &[String]) -> Vec<&ShownFinding> {
        let is_relevant = |finding: &&ShownFinding| match &finding.about {
            About::Topic(topic) => topic == name,
            About::Client(id) => writers.contains(id),
            _ => false,
        };
        self.findings.iter().filter(is_relevant).collect()
    }

    /// The findings about exactly this subject.
    pub fn about(&self, about: &About) -> Vec<&ShownFinding> {
        self.findings.iter().filter(|finding| finding.about == *about).collect()
    }

    /// The pipelines of all nodes, by name. Each node does a part of the work.
    pub fn pipelines(&self) -> Vec<PipelineStats> {
        all_pipelines(&self.nodes)
    }

    /// The clients of all nodes, the busiest first.
    pub fn clients(&self) -> Vec<ClientStats> {
        all_clients(&self.nodes)
    }

    /// The first page of the console, for a cluster with these numbers of topics and partitions.
    /// `lists_all` adds remarks and muted findings to the problems.
    pub fn overview(
        self,
        topics: usize,
        partitions: usize,
        unresponsive: Vec<i32>,
        lists_all: bool,
    ) -> Overview {
        let mut groups = self.groups();
        let sum = |of: fn(&NodeStats) -> f64| rounded(self.nodes.iter().map(of).sum());
        let fullest_node = self.nodes.iter().min_by_key(|node| node.disk.free_bytes);
        let is_late = |group: &&GroupRow| group.stats.lag_ms > LATE_MS;
        let groups_late = groups.iter().filter(is_late).count();
        let groups_unknown =
            groups.iter().filter(|it| it.stats.is_lag_unknown && !is_late(it)).count();
        let groups_total = groups.len();
        groups.truncate(GROUPS_SHOWN);
        let (mut findings, others): (Vec<_>, Vec<_>) =
            self.findings.into_iter().partition(ShownFinding::is_problem);
        let problems = findings.len();
        let muted = others.iter().filter(|it| it.is_muted).count();
        let remarks = others.len() - muted;
        findings.extend(others.into_iter().filter(|_| lists_all));
        let shown_max = if lists_all { ALL_FINDINGS_MAX } else { FINDINGS_MAX };
        Overview {
            more_findings: findings.len().saturating_sub(shown_max),
            problems,
            remarks,
            muted,
            unconfirmed: 0,
            is_restricted: false,
            now_ms: self.nodes.first().map_or(0, |node| node.now_ms),
            groups,
            groups_total,
            groups_late,
            groups_unknown,
            groups_omitted: self.nodes.iter().map(|node| node.groups_omitted).sum(),
            topics,
            partitions,
            nodes: self.nodes.len(),
            nodes_total: self.nodes.len() + self.down.len() + unresponsive.len(),
            unresponsive,
            measured_ms: self.nodes.iter().map(|node| node.measured_ms).min().unwrap_or(0),
            records_in_per_s: sum(|node| node.records_in_per_s),
            bytes_in_per_s: sum(|node| node.bytes_in_per_s),
            bytes_out_per_s: sum(|node| node.bytes_out_per_s),
            connections: self.nodes.iter().map(|node| node.connections).sum(),
            free_bytes: fullest_node.map_or(0, |node| node.disk.free_bytes),
            fullest_node: fullest_node.map_or(0, |node| node.node),
            full_in_ms: self.nodes.iter().filter_map(|node| node.disk.full_in_ms).min(),
            backup: NewestPoint::of(&self.nodes),
            findings: findings.into_iter().take(shown_max).collect(),
        }
    }
}

/// A coarse key to sort by lag, so that rows do not swap on small changes.
fn lag_rank(lag_ms: i64) -> i64 {
    if lag_ms < LATE_MS { 0 } else { (4.0 * (lag_ms as f64).log2()).round() as i64 }
}

/// How much the lag of a group grows each minute; negative if it catches up.
fn growth_ms_per_min(group: &GroupStats) -> Option<i64> {
    const MINUTE_MS: f64 = 60_000.0;
    if group.measured_ms == 0 || group.lag_records == 0 {
        return None;
    }
    // A group that reads half of what is written falls half a minute further behind each minute.
    let share = match (group.records_per_s, group.produced_per_s) {
        (0.0, _) => 0.0,
        (_, 0.0) => 2.0,
        (read, written) => (read / written).min(2.0),
    };
    Some((MINUTE_MS * (1.0 - share)) as i64)
}

/// The pipelines of these nodes, by name.
pub(crate) fn all_pipelines(nodes: &[NodeStats]) -> Vec<PipelineStats> {
    let mut all: Vec<PipelineStats> = Vec::new();
    for part in nodes.iter().flat_map(|node| &node.pipelines) {
        match all.binary_search_by(|it| it.name.cmp(&part.name)) {
            Ok(at) => add(&mut all[at], part),
            Err(at) => all.insert(at, part.clone()),
        }
    }
    for pipeline in &mut all {
        let runs_it = |node: &NodeStats| node.pipelines.iter().any(|it| it.name == pipeline.name);
        let has_reported = |id: &i32| nodes.iter().any(|node| node.node == *id && runs_it(node));
        pipeline.is_lag_unknown |= !pipeline.other_leaders.iter().all(has_reported);
    }
    all
}

/// Adds the part of another node to a pipeline. These are rates, of which each node has measured its own;
/// the counters of `vltava pipeline describe` are added by the stream runtime, with the same rules.
fn add(whole: &mut PipelineStats, part: &PipelineStats) {
    if whole.stopped.is_none() {
        (whole.stopped, whole.needs_decision) = (part.stopped.clone(), part.needs_decision);
        whole.cannot_start = part.cannot_start;
        whole.fails_at.clone_from(&part.fails_at);
    }
    if part.rejects_per_s > whole.rejects_per_s {
        whole.keeps_rejects = part.keeps_rejects;
        whole.dead_letter_topic.clone_from(&part.dead_letter_topic);
    }
    whole.state = whole.state.max(part.state);
    whole.lag_records += part.lag_records;
    whole.lag_ms = whole.lag_ms.max(part.lag_ms);
    whole.is_lag_unknown |= part.is_lag_unknown;
    whole.waits.extend(part.waits.iter().cloned());
    PipelineWait::merge(&mut whole.waits);
    part.workers.iter().for_each(|backlog| backlog.clone().add_to(&mut whole.workers));
    add_distinct(&mut whole.other_leaders, &part.other_leaders);
    whole.records_per_s += part.records_per_s;
    whole.rejects_per_s += part.rejects_per_s;
    whole.busy_share += part.busy_share;
    whole.state_bytes = whole.state_bytes.max(part.state_bytes);
    whole.deleted_unread += part.deleted_unread;
    whole.recreated += part.recreated;
    whole.lost_after_reading += part.lost_after_reading;
    add_distinct(&mut whole.reads, &part.reads);
    add_distinct(&mut whole.writes, &part.writes);
    add_distinct(&mut whole.scattered, &part.scattered);
    whole.out_of_order += part.out_of_order;
    match (whole.statement.get_mut(), part.statement.get()) {
        (Some(known), Some(more)) => known.add(more),
        (Some(_), None) => {}
        (None, _) => whole.statement.clone_from(&part.statement),
    }
    whole.p50_us = whole.p50_us.max(part.p50_us);
    whole.p99_us = whole.p99_us.max(part.p99_us);
    if whole.reasons.is_empty() {
        whole.reasons.clone_from(&part.reasons);
    }
    for jump in &part.jumps {
        let sum = |a: (u64, u64), b: (u64, u64)| (a.0 + b.0, a.1 + b.1);
        match whole.jumps.iter_mut().find(|it| it.node == jump.node && it.field == jump.field) {
            Some(known) => {
                known.before = sum(known.before, jump.before);
                known.since = sum(known.since, jump.since);
                known.ago_ms = known.ago_ms.max(jump.ago_ms);
            }
            None => whole.jumps.push(jump.clone()),
        }
    }
    // During an upgrade, nodes have different topologies.
    for node in &part.nodes {
        let is_same = |it: &&mut PipelineNode| it.name == node.name && it.operator == node.operator;
        match whole.nodes.iter_mut().find(is_same) {
            Some(known) => {
                known.records_per_s += node.records_per_s;
                known.rejects_per_s += node.rejects_per_s;
                known.late_per_s += node.late_per_s;
            }
            None => whole.nodes.push(node.clone()),
        }
    }
}

fn add_distinct<T: Ord + Clone>(whole: &mut Vec<T>, part: &[T]) {
    whole.extend_from_slice(part);
    whole.sort_unstable();
    whole.dedup();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::PipelineState;

    #[test]
    fn overview_counts_unknown_and_omitted_groups_apart() {
        let group =
            |lag_ms, is_lag_unknown| GroupStats { lag_ms, is_lag_unknown, ..GroupStats::default() };
        let groups = vec![group(0, false), group(0, true), group(LATE_MS + 1, true)];
        let nodes = vec![NodeStats { groups, groups_omitted: 7, ..NodeStats::default() }];
        let it =
            Cluster::new(nodes, Vec::new(), &Commands::default()).overview(0, 0, Vec::new(), false);
        assert_eq!(
            (it.groups_total, it.groups_late, it.groups_unknown, it.groups_omitted),
            (3, 1, 1, 7)
        );
    }

    #[test]
    fn overview_is_not_clear_while_a_node_is_stopped() {
        let stopped = Overview { nodes: 2, nodes_total: 3, ..Overview::default() };
        assert_eq!(stopped.gaps(), ["Not checked: 1 node that cannot be reached."]);
        assert!(!stopped.is_clear());
        assert!(
            !Overview { backup: Some(NewestPoint::default()), ..Overview::default() }.is_clear()
        );
        assert!(Overview { nodes: 3, ..stopped }.is_clear());
    }

    #[test]
    fn pipeline_has_the_most_urgent_state_and_operators_are_added_by_name() {
        let node = |state, names: &[&str]| {
            let operator = |name: &&str| PipelineNode {
                name: (*name).to_owned(),
                records_per_s: 1.0,
                ..PipelineNode::default()
            };
            let nodes = names.iter().map(operator).collect();
            let pipelines = vec![PipelineStats { state, nodes, ..PipelineStats::default() }];
            NodeStats { pipelines, ..NodeStats::default() }
        };
        let mut nodes = [
            node(PipelineState::Stopped, &["in", "out"]),
            node(PipelineState::Paused, &["in", "new", "out"]),
        ];
        for _ in 0..2 {
            let whole = all_pipelines(&nodes).remove(0);
            let rates = whole.nodes.iter().map(|it| format!("{} {}", it.name, it.records_per_s));
            let mut rates: Vec<_> = rates.collect();
            rates.sort_unstable();
            assert_eq!(rates, ["in 2", "new 1", "out 2"]);
            assert_eq!(whole.state, PipelineState::Stopped);
            nodes.reverse();
        }
    }
}
