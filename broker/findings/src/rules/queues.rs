//! Findings about the records that a share group has lost, or cannot deliver.

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::GroupStats;
use crate::text::{list, name, plural};

pub(super) fn queue(group: &GroupStats, commands: &Commands) -> Vec<Finding> {
    let (queue, shown) = (&group.queue, name(&group.name));
    let finding = |level, rule, title, cause: &str, advice: &str| Finding {
        level,
        rule,
        title,
        cause: cause.to_owned(),
        steps: vec![step(advice, commands.about("group explain", &group.name))],
        about: About::Group(group.name.clone()),
    };
    let mut found = Vec::new();
    if queue.deleted > 0 {
        found.push(finding(
            Level::Critical,
            Rule::QueuedRecordsDeleted,
            format!("{shown} has lost {}", plural(queue.deleted, "record")),
            "Retention or DeleteRecords deleted them before a consumer accepted them.",
            "Set the retention above the longest time that a record waits. To see the partitions:",
        ));
    }
    if queue.dropped > 0 {
        found.push(finding(
            Level::Warning,
            Rule::SetAsideRecordsDropped,
            format!("{shown} has dropped {}", plural(queue.dropped, "set-aside record")),
            "They cannot be redriven: their partition had too many, or they were deleted from the topic.",
            "A dead letter topic can keep copies of such records. To see the partitions:",
        ));
    }
    if !queue.full_partitions.is_empty() {
        let partitions: Vec<String> = queue.full_partitions.iter().map(|it| name(it)).collect();
        found.push(finding(
            Level::Warning,
            Rule::QueueFull,
            format!("{shown} delivers no new records of {}", list(&partitions)),
            "The number of records that wait for their time or their key has reached the limit.",
            "Unblock them, or raise group.share.max.waiting.records. To see what they wait for:",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::QueueStats;

    #[test]
    fn losses_and_full_partitions_are_findings() {
        let titles = |queue_stats| {
            let name = "jobs".to_owned();
            let group = GroupStats { name, queue: queue_stats, ..GroupStats::default() };
            queue(&group, &Commands::default()).into_iter().map(|it| it.title).collect::<Vec<_>>()
        };
        assert_eq!(titles(QueueStats::default()), [""; 0]);
        let full_partitions = vec!["orders-0".to_owned()];
        let expected = [
            "jobs has lost 100 records",
            "jobs has dropped 1 set-aside record",
            "jobs delivers no new records of orders-0",
        ];
        assert_eq!(titles(QueueStats { deleted: 100, dropped: 1, full_partitions }), expected);
    }
}
