//! What `vltava cluster status` gets from a node: the overview that `vltava doctor` reads, and the findings
//! because of which no node should be stopped.

use serde::{Deserialize, Serialize};

use crate::overview::{Cluster, Overview};
use crate::rules::{Finding, Level, Rule};

/// The verdict on the health of a cluster.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub overview: Overview,
    /// See [`obstacles`].
    pub obstacles: Vec<Finding>,
}

/// The findings that mean that a replica is missing or unreliable, so that the stop of another node could
/// make data unavailable. Remarks and muted findings count, because a mute restores no replica. Findings about
/// clients, groups and pipelines do not: a restart may be their remedy.
pub fn obstacles(cluster: &Cluster) -> Vec<Finding> {
    let is_obstacle = |finding: &&Finding| match finding.rule {
        Rule::DataDamaged
        | Rule::DiskFailing
        | Rule::DiskFull
        | Rule::ReplicaBlocked
        | Rule::RedundancyLow => true,
        Rule::NodeProblem => finding.level == Level::Critical,
        rule => is_outage(rule),
    };
    cluster.findings.iter().map(|it| &it.finding).filter(is_obstacle).cloned().collect()
}

/// Whether a rule reports nodes, links, leaders or replicas that are missing.
pub fn is_outage(rule: Rule) -> bool {
    matches!(
        rule,
        Rule::NodesMissing
            | Rule::NodeDown
            | Rule::LinkDown
            | Rule::PartitionsLeaderless
            | Rule::NodeCatchingUp
    )
}
