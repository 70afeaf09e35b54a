//! Findings about disk space.
//!
//! Only the growth of topics is extrapolated. What other programs write is often temporary, so it counts when
//! it has taken the space.

use vltava_metadata::shell::word;

use super::{About, Commands, Finding, Level, Rule, Step, step};
use crate::stats::{DiskStats, SpaceSaving};
use crate::text::{bytes, duration, name};

/// A disk that will be full within the first time is a remark, and within the second one needs a person.
const FILLING_MS: i64 = 2 * 86_400_000;
const URGENT_MS: i64 = 12 * 3_600_000;
/// A disk with a smaller free share needs a person, whatever has filled it.
const FREE_SHARE_MIN: f64 = 0.05;
/// A topic is only named if it takes this share of the disk.
const TOPIC_SHARE_MIN: f64 = 0.03;
/// Topics that are named.
const TOPICS_MAX: usize = 2;

pub(super) fn filling(node: i32, disk: &DiskStats, commands: &Commands) -> Option<Finding> {
    let DiskStats { free_bytes, total_bytes, topic_bytes, .. } = *disk;
    let (level, title, reason) = if (free_bytes as f64) < FREE_SHARE_MIN * total_bytes as f64 {
        let percent = 100.0 - 100.0 * free_bytes as f64 / total_bytes as f64;
        let others = total_bytes.saturating_sub(free_bytes).saturating_sub(topic_bytes);
        (
            Level::Warning,
            format!("The disk of node {node} is {:.0} % full", percent.floor()),
            format!(
                "Topics take {}. Other files and reserved space take {}.",
                bytes(topic_bytes),
                bytes(others)
            ),
        )
    } else {
        let full_in_ms = disk.full_in_ms.filter(|ms| *ms < FILLING_MS)?;
        (
            if full_in_ms < URGENT_MS { Level::Warning } else { Level::Info },
            format!("The disk of node {node} will be full in {}", duration(full_in_ms)),
            "If topics keep growing at this rate, the free space runs out before retention deletes \
             enough."
                .to_owned(),
        )
    };
    Some(Finding {
        level,
        rule: Rule::DiskFilling,
        title,
        cause: format!("{} of {} are free. {reason}", bytes(free_bytes), bytes(total_bytes)),
        steps: steps(disk, commands),
        about: About::Node(node),
    })
}

pub(super) fn full(node: i32, disk: &DiskStats, commands: &Commands) -> Finding {
    Finding {
        level: Level::Critical,
        rule: Rule::DiskFull,
        title: format!("The disk of node {node} is full"),
        cause: format!(
            "No records are accepted until space is freed. Topics take {} of its {}.",
            bytes(disk.topic_bytes),
            bytes(disk.total_bytes)
        ),
        steps: steps(disk, commands),
        about: About::Node(node),
    }
}

/// How to find out what takes the space. Whether records may be deleted is the operator's decision.
fn steps(disk: &DiskStats, commands: &Commands) -> Vec<Step> {
    let usage = step(
        "Enlarge the file system, or move other files off it. To see what takes its space:",
        format!("du -xh -d 3 \"$(stat -c %m {})\" | sort -h | tail", word(&disk.path)),
    );
    let is_large =
        |saving: &&SpaceSaving| saving.bytes as f64 >= TOPIC_SHARE_MIN * disk.total_bytes as f64;
    let explain = |saving: &SpaceSaving| {
        let shorter = saving.shorter_retention.map(|(retention_ms, freed)| {
            format!(", of which {} are older than {}", bytes(freed), duration(retention_ms))
        });
        let text = format!(
            "Topic {} takes {}{}. To see what it keeps, and who has not read that:",
            name(&saving.topic),
            bytes(saving.bytes),
            shorter.unwrap_or_default()
        );
        step(text, commands.about("topic explain", &saving.topic))
    };
    let topics = disk.savings.iter().filter(is_large).take(TOPICS_MAX).map(explain);
    std::iter::once(usage).chain(topics).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{of_node, titles};
    use super::*;
    use crate::health::{HealthProblem, ProblemKind};
    use crate::stats::NodeStats;

    const GB: u64 = 1_000_000_000;
    const HOUR: i64 = 3_600_000;

    fn node(free_bytes: u64, topic_bytes: u64, full_in_ms: Option<i64>) -> NodeStats {
        let shorter_retention = Some((6 * HOUR, topic_bytes / 2));
        let savings =
            vec![SpaceSaving { topic: "orders".into(), bytes: topic_bytes, shorter_retention }];
        let path = "/data".to_owned();
        let total_bytes = 100 * GB;
        let disk = DiskStats { path, free_bytes, total_bytes, topic_bytes, full_in_ms, savings };
        NodeStats { node: 1, disk, ..NodeStats::default() }
    }

    #[test]
    fn disk_needs_a_person_if_it_is_nearly_full_or_topics_fill_it_soon() {
        for (free_bytes, full_in_ms, expected) in [
            (6 * GB, None, None),
            (6 * GB, Some(48 * HOUR), None),
            (6 * GB, Some(20 * HOUR), Some("I The disk of node 1 will be full in 20 h")),
            (6 * GB, Some(9 * HOUR), Some("W The disk of node 1 will be full in 9 h")),
            (4 * GB, None, Some("W The disk of node 1 is 96 % full")),
        ] {
            assert_eq!(
                titles(&of_node(node(free_bytes, 60 * GB, full_in_ms))),
                expected.as_slice()
            );
        }
        assert_eq!(of_node(NodeStats::default()), [], "its size is unknown");
    }

    #[test]
    fn topic_is_named_only_if_it_takes_much_of_the_disk() {
        let small = of_node(node(4 * GB, 1_300_000, None)).remove(0);
        let cause = "4.0 GB of 100 GB are free. Topics take 1.3 MB. Other files and reserved space take 96 GB.";
        assert_eq!(small.cause, cause);
        let commands: Vec<_> = small.steps.iter().map(|step| &step.command).collect();
        assert_eq!(commands, [r#"du -xh -d 3 "$(stat -c %m /data)" | sort -h | tail"#]);
        let Step { text, command, .. } = &of_node(node(4 * GB, 60 * GB, None))[0].steps[1];
        assert!(text.starts_with("Topic `orders` takes 60 GB, of which 30 GB are older than 6 h."));
        assert_eq!(command, "vltava topic explain orders");
    }

    #[test]
    fn full_disk_is_not_also_filling_or_failing() {
        let problem = |kind, line: &str| HealthProblem { kind, line: line.to_owned() };
        let problems = vec![
            problem(ProblemKind::DiskFull, "the disk is full: records are rejected"),
            problem(ProblemKind::DiskFailed, "1 partition accepts no records"),
            problem(ProblemKind::Other, "something new"),
        ];
        let found = of_node(NodeStats { problems, ..node(0, 69 * GB, Some(0)) });
        assert_eq!(titles(&found), ["C The disk of node 1 is full", "C Node 1 has a problem"]);
        let cause =
            "No records are accepted until space is freed. Topics take 69 GB of its 100 GB.";
        assert_eq!(found[0].cause, cause);
    }
}
