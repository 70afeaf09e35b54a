//! Work that waits for disk space, although the disk may be far from full.

use vltava_metadata::shell::word;

use super::{About, Finding, Level, Rule, Step};
use crate::health::{CHECKPOINT_LINE_START, HealthProblem};
use crate::stats::{NodeStats, SpaceNeeded};
use crate::text::{bytes, name, plural, printable, sentence};

/// Compactions and replicas of a node that need more space than is free.
pub(super) fn blocked(node: &NodeStats) -> impl Iterator<Item = Finding> {
    let id = node.node;
    let free = node.disk.free_bytes;
    let finding = |rule, title: &str, effect: &str, needed: &SpaceNeeded| {
        let missing = needed.bytes.checked_sub(free).filter(|missing| *missing > 0)?;
        let partitions = match needed.partitions {
            ..=1 => name(&needed.largest),
            all => format!("{} and {}", name(&needed.largest), plural(all - 1, "other partition")),
        };
        let cause = format!(
            "The node needs {} for {partitions}, and has {} free. {effect}",
            bytes(needed.bytes),
            bytes(free)
        );
        let advice =
            format!("Add or free at least {} on its disk. To see its usage:", bytes(missing));
        let steps = vec![Step::new(advice, format!("df -h {}", word(&node.disk.path)))];
        let title = format!("Node {id} has too little disk space {title}");
        Some(Finding { level: Level::Warning, rule, title, cause, steps, about: About::Node(id) })
    };
    let compaction = node.blocked_compactions.as_ref().and_then(|needed| {
        let effect = "Compaction writes a copy of the live records before it deletes anything.";
        finding(Rule::CompactionBlocked, "for compaction", effect, needed)
    });
    let replicas = node.blocked_replicas.as_ref().and_then(|needed| {
        let effect = "Until they are copied, the records have one replica fewer.";
        finding(Rule::ReplicaBlocked, "to catch up", effect, needed)
    });
    compaction.into_iter().chain(replicas)
}

/// The finding for a problem, if that is about checkpoints. Their directory may have its own file system.
pub(super) fn checkpoints(node: &NodeStats, problem: &HealthProblem) -> Option<Finding> {
    let cause = problem.line.strip_prefix(CHECKPOINT_LINE_START)?.trim_start_matches([':', ' ']);
    let advice = "A checkpoint needs about four times the size of its state, and continues by itself once \
        it can. To see the free space of its disk:";
    let command = format!("df -h {}", word(&format!("{}/streams", node.disk.path)));
    Some(Finding {
        level: Level::Warning,
        rule: Rule::NodeProblem,
        title: format!("Checkpoints on node {} are blocked", node.node),
        cause: format!(
            "{} Tasks whose state exceeds the memory wait meanwhile.",
            sentence(&printable(cause))
        ),
        steps: vec![Step::new(advice, command)],
        about: About::Node(node.node),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::DiskStats;

    #[test]
    fn blocked_work_is_reported_until_enough_space_is_free() {
        let needed =
            |partitions, bytes| Some(SpaceNeeded { partitions, largest: "t-0".into(), bytes });
        let found = |free_bytes| {
            let node = NodeStats {
                node: 3,
                disk: DiskStats { path: "/data".into(), free_bytes, ..DiskStats::default() },
                blocked_compactions: needed(1, 15_000_000),
                blocked_replicas: needed(3, 40_000_000),
                ..NodeStats::default()
            };
            blocked(&node).collect::<Vec<_>>()
        };
        let [compaction, replicas] = &found(2_000_000)[..] else { panic!("two findings") };
        assert_eq!(compaction.title, "Node 3 has too little disk space for compaction");
        assert!(
            compaction.cause.starts_with("The node needs 15 MB for `t-0`, and has 2.0 MB free.")
        );
        assert!(compaction.steps[0].text.starts_with("Add or free at least 13 MB"));
        assert!(
            replicas.cause.starts_with("The node needs 40 MB for `t-0` and 2 other partitions")
        );
        assert_eq!(found(15_000_000).iter().map(|it| it.rule).collect::<Vec<_>>(), [replicas.rule]);
        assert_eq!(found(40_000_000), []);
    }
}
