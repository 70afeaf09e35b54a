//! The finding about background work that keeps failing on a node.

use super::{About, Finding, Level, Rule, sentence, step};
use crate::health::{HealthProblem, ProblemKind};
use crate::stats::NodeStats;

/// `None` if the problem is not about such work.
pub(super) fn finding(node: &NodeStats, problem: &HealthProblem) -> Option<Finding> {
    (problem.kind == ProblemKind::WorkFailing).then(|| Finding {
        level: Level::Warning,
        rule: Rule::NodeProblem,
        title: format!("Background work on node {} keeps failing", node.node),
        cause: sentence(&problem.line),
        steps: vec![step("For the cause, see its log:", "journalctl -u vltava".to_owned())],
        about: About::Node(node.node),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{of_node, titles};
    use super::*;

    #[test]
    fn failing_work_is_a_warning_with_its_own_title() {
        let line = "repeated attempts have failed to compact partition t-0".to_owned();
        let problems = vec![HealthProblem { kind: ProblemKind::WorkFailing, line }];
        let found = of_node(NodeStats { node: 2, problems, ..NodeStats::default() });
        assert_eq!(titles(&found), ["W Background work on node 2 keeps failing"]);
    }
}
