//! What `vltava cluster status` gets from a node: the overview that `vltava doctor` reads, and the findings
//! because of which no node should be stopped.

use serde::{Deserialize, Serialize};

use crate::overview::{Cluster, Overview};
use crate::rules::{About, Finding, Level, Rule};

/// The verdict on the health of a cluster.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub overview: Overview,
    /// See [`obstacles`].
    pub obstacles: Vec<Finding>,
    /// The nodes that run with an empty data directory, and wait for admission.
    pub waiting_nodes: Vec<i32>,
}

impl Verdict {
    /// Keeps only the findings about nodes and the cluster. Those about groups, pipelines and clients are
    /// only counted, so no client can choose the text that a script waits for.
    pub fn new(mut overview: Overview, obstacles: Vec<Finding>) -> Self {
        overview.groups.clear();
        overview.findings.retain(|it| matches!(it.about, About::Node(_) | About::Cluster));
        Self { overview, obstacles, waiting_nodes: Vec::new() }
    }
}

/// The findings that mean that a replica is missing or unreliable, so that the stop of another node could
/// make data unavailable. Remarks and muted findings count, because a mute restores no replica. Findings
/// about clients, groups and pipelines do not: a restart may be their remedy.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::Commands;
    use crate::stats::{GroupStats, NodeStats, RecordLoss};

    #[test]
    fn problem_of_a_group_is_counted_without_any_name() {
        let loss = RecordLoss { topic: "secret".to_owned(), records: 5, ..RecordLoss::default() };
        let group =
            GroupStats { name: "secret".to_owned(), missed: Some(loss), ..GroupStats::default() };
        let node = NodeStats { groups: vec![group], ..NodeStats::default() };
        let cluster = Cluster::new(vec![node], Vec::new(), &Commands::default());
        let found = obstacles(&cluster);
        let verdict = Verdict::new(cluster.overview(1, 1, Vec::new(), false), found);
        assert_eq!(verdict.overview.problems, 1);
        assert!(!format!("{verdict:?}").contains("secret"), "{verdict:?}");
    }
}
