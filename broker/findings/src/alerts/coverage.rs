//! Decides whether a check could have found a problem. If not, its absence says nothing.

use crate::rules::{About, Rule, is_backup_undecided, is_group_undecided};
use crate::stats::NodeStats;

/// The checks for which a node must have observed a subject before it can say that a problem has ended:
/// three minutes by default. It is longer than any rule needs to detect one.
pub(super) const SETTLE_CHECKS: u32 = 36;

/// What one check of the cluster has seen.
#[derive(Clone, Copy, Debug)]
pub struct Check<'a> {
    /// The node that checks.
    pub by: i32,
    pub now_ms: i64,
    /// The time between checks.
    pub interval_ms: i64,
    pub nodes: &'a [NodeStats],
    /// Nodes that nobody reaches.
    pub down: &'a [i32],
    /// Nodes that are up, but have not sent their statistics.
    pub unresponsive: &'a [i32],
    /// Whether the node that checks leads the metadata. If not, it may be cut off from a working cluster.
    pub is_leader: bool,
}

/// The processes that have measured a subject. What they have learned about it ends with them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Observers {
    /// The id and the epoch of all nodes that have responded.
    processes: Vec<(i32, u64)>,
    /// The nodes that report the group or the pipeline.
    hosts: Vec<i32>,
}

impl Observers {
    /// Whether these know all that `earlier` ones did. A subject that the same processes no longer report
    /// was deleted.
    pub(super) fn continue_from(&self, earlier: &Self) -> bool {
        self.processes == earlier.processes
            && (self.hosts.is_empty() || self.hosts == earlier.hosts)
    }
}

impl Check<'_> {
    /// Whether a finding of this check is reliable. Without a leader, most are effects, or concern only one
    /// side of a network partition.
    pub(super) fn trusts(&self, rule: Rule, about: &About) -> bool {
        self.is_leader
            || rule == Rule::NodesMissing
            || matches!(about, About::Node(id) if self.node(*id).is_some())
    }

    /// Whether this check had the statistics in which a rule finds its problem.
    pub(super) fn covers(&self, rule: Rule, about: &About) -> bool {
        let all_have_leaders = self.nodes.iter().any(|node| node.leaderless == 0);
        let is_complete = self.down.is_empty() && self.unresponsive.is_empty();
        match (rule, about) {
            _ if !self.trusts(rule, about) => false,
            (_, About::Group(name)) if is_group_undecided(self.nodes, rule, name) => false,
            (_, About::Cluster) if is_backup_undecided(self.nodes, rule) => false,
            (_, About::Node(id)) => match self.node(*id) {
                Some(_) if matches!(rule, Rule::NodeDown | Rule::DiskFull) => true,
                Some(node) => {
                    node.alerting.uptime_ms >= i64::from(SETTLE_CHECKS) * self.interval_ms
                }
                // It was removed from the cluster.
                None => !self.down.contains(id) && !self.unresponsive.contains(id),
            },
            (Rule::NodesMissing, _) => self.is_leader,
            (Rule::PartitionsLeaderless, _) => all_have_leaders,
            (Rule::LinkDown, _) => is_complete,
            // The work of a node that is down has moved to others, unless it has no other replicas.
            _ => is_complete || self.unresponsive.is_empty() && all_have_leaders,
        }
    }

    /// `None` if the rule needs no earlier observations, or if only the subject itself has them.
    pub(super) fn observers(&self, rule: Rule, about: &About) -> Option<Observers> {
        let is_instant =
            [Rule::NodesMissing, Rule::PartitionsLeaderless, Rule::LinkDown].contains(&rule);
        if is_instant || matches!(about, About::Node(_)) {
            return None;
        }
        let is_host = |node: &&NodeStats| match about {
            About::Group(name) => node.groups.iter().any(|group| group.name == *name),
            About::Pipeline(name) => node.pipelines.iter().any(|pipeline| pipeline.name == *name),
            _ => false,
        };
        let mut observers = Observers {
            processes: self.nodes.iter().map(|it| (it.node, it.alerting.broker_epoch)).collect(),
            hosts: self.nodes.iter().filter(is_host).map(|node| node.node).collect(),
        };
        observers.processes.sort_unstable();
        observers.hosts.sort_unstable();
        Some(observers)
    }

    fn node(&self, id: i32) -> Option<&NodeStats> {
        self.nodes.iter().find(|node| node.node == id)
    }
}
