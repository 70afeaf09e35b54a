//! Findings about disk space.

use vltava_metadata::shell::word;

use super::{About, Commands, Finding, Level, Rule, Step, step};
use crate::stats::{DiskStats, SpaceSaving};
use crate::text::{bytes, duration, name};

/// A disk that will be full within this time is a finding.
const FILLING_MS: i64 = 2 * 86_400_000;
/// A topic is only named if it takes this share of the disk.
const TOPIC_SHARE_MIN: f64 = 0.03;
/// Topics that are named.
const TOPICS_MAX: usize = 2;

pub(super) fn filling(node: i32, disk: &DiskStats, commands: &Commands) -> Option<Finding> {
    let full_in_ms = disk.full_in_ms.filter(|ms| *ms < FILLING_MS)?;
    let per_s = |rate: f64| format!("{}/s", bytes(rate as u64));
    let reason = if is_filled_by_others(disk) {
        format!(
            "Something else fills it: its use grows by {}, but topics only by {}.",
            per_s(disk.used_per_s),
            per_s(disk.topics_per_s)
        )
    } else {
        "At the current growth of topics, that is used up before retention deletes enough."
            .to_owned()
    };
    Some(Finding {
        level: Level::Warning,
        rule: Rule::DiskFilling,
        title: format!("The disk of node {node} will be full in {}", duration(full_in_ms)),
        cause: format!(
            "{} of {} are free. {reason}",
            bytes(disk.free_bytes),
            bytes(disk.total_bytes)
        ),
        steps: steps(disk, commands),
        about: About::Node(node),
    })
}

/// The cause of the finding about a full disk.
pub(super) fn full_cause(disk: &DiskStats) -> String {
    format!(
        "No records are accepted until space is freed. Topics take {} of its {}.",
        bytes(disk.topic_bytes),
        bytes(disk.total_bytes)
    )
}

fn is_filled_by_others(disk: &DiskStats) -> bool {
    disk.used_per_s > 2.0 * disk.topics_per_s
}

/// How to find out what takes the space. Whether records may be deleted is the operator's decision.
pub(super) fn steps(disk: &DiskStats, commands: &Commands) -> Vec<Step> {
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
            "{} takes {}{}. To see what it keeps, and who has not read that:",
            name(&saving.topic),
            bytes(saving.bytes),
            shorter.unwrap_or_default()
        );
        step(text, commands.about("topic explain", &saving.topic))
    };
    let topics = disk.savings.iter().filter(is_large).take(TOPICS_MAX).map(explain);
    std::iter::once(usage).chain(topics).collect()
}
