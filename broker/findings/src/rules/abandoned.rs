//! The finding about abandoned replicas. Whether they may be deleted is the operator's decision.

use vltava_metadata::shell::word;

use super::{About, Finding, Level, Rule, sentence, step};
use crate::health::{HealthProblem, ProblemKind};
use crate::stats::NodeStats;

/// `None` if the problem is not about abandoned replicas.
pub(super) fn finding(node: &NodeStats, problem: &HealthProblem) -> Option<Finding> {
    let rule = match (problem.exact_kind(), problem.kind) {
        (_, ProblemKind::ReplicasAbandoned) => Rule::ReplicasAbandoned,
        // Before finalizing, alerts may only have the rules that release 1.0 knows.
        (ProblemKind::ReplicasAbandoned, _) => Rule::NodeProblem,
        _ => return None,
    };
    let dir = word(&format!("{}/abandoned", node.disk.path));
    Some(Finding {
        level: Level::Warning,
        rule,
        title: format!("Node {} keeps abandoned replicas", node.node),
        cause: format!(
            "{} They may have the only copy of some records. The node keeps them until you delete \
             their directories.",
            sentence(&problem.line)
        ),
        steps: vec![
            step("To list them, run this on that node:", format!("du -h {dir}")),
            step("To print their records:", format!("vltava log dump --records {dir}/*/*")),
            step(
                "To count the committed records in one of them (--topic writes them to a topic):",
                format!("vltava log salvage {dir}/DIRECTORY"),
            ),
        ],
        about: About::Node(node.node),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{of_node, titles};
    use super::*;
    use crate::health::ABANDONED_LINE_START;

    #[test]
    fn abandoned_replicas_are_reported_with_the_command_that_prints_them() {
        let mut node = NodeStats { node: 2, ..NodeStats::default() };
        node.disk.path = "/data".to_owned();
        assert_eq!(of_node(node.clone()), []);
        let line = "1 abandoned replica".to_owned();
        node.problems.push(HealthProblem { kind: ProblemKind::ReplicasAbandoned, line });
        let found = of_node(node);
        assert_eq!(titles(&found), ["W Node 2 keeps abandoned replicas"]);
        assert_eq!(found[0].steps[1].command, "vltava log dump --records /data/abandoned/*/*");
    }

    #[test]
    fn abandoned_replicas_are_not_reported_as_damage_before_finalizing() {
        let line = format!("{ABANDONED_LINE_START}1 abandoned replica");
        let problems = vec![HealthProblem { kind: ProblemKind::DamagedRecords, line }];
        let found = of_node(NodeStats { node: 2, problems, ..NodeStats::default() });
        assert_eq!(titles(&found), ["W Node 2 keeps abandoned replicas"]);
        assert_eq!(found[0].rule, Rule::NodeProblem);
    }
}
