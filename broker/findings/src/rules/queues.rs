//! Findings about the records that a share group has lost, or cannot deliver.

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::{CopyObstacle, GroupStats, RecordPosition};
use crate::text::{duration, list, name, plural};

pub(super) fn queue(group: &GroupStats, commands: &Commands) -> Vec<Finding> {
    let queue = &group.queue;
    let shown = name(&group.name);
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
            format!("Group {shown} has lost {}", plural(queue.deleted, "record")),
            "Retention or DeleteRecords deleted them before a consumer accepted them.",
            "Set the retention above the longest time that a record waits. To see the partitions:",
        ));
    }
    if queue.dropped > 0 {
        found.push(finding(
            Level::Warning,
            Rule::SetAsideRecordsDropped,
            format!("Group {shown} has dropped {}", plural(queue.dropped, "set-aside record")),
            "They cannot be redriven: their partition had too many, or they were deleted from the topic.",
            "A dead letter topic can keep copies of such records. To see the partitions:",
        ));
    }
    if !queue.full_partitions.is_empty() {
        found.push(finding(
            Level::Warning,
            Rule::QueueFull,
            format!("Group {shown} delivers no new records of {}", list(&queue.full_partitions)),
            "The number of records that wait for their time or their key, or are set aside, has reached the limit.",
            "Unblock or redrive them, or raise group.share.max.waiting.records. To see which they are:",
        ));
    }
    found.extend(blocked_dead_letters(group, commands));
    // A blocked key may have filled the queue.
    found.extend(failing_key(group, commands).filter(|_| queue.full_partitions.is_empty()));
    found
}

fn failing_key(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let key = group.diagnosis.failing_key.as_ref()?;
    let explain = commands.about("group explain", &group.name);
    let mut steps = vec![step("The log of its consumers has the reason. To see them:", explain)];
    let mut record = "a record, which".to_owned();
    if let Some(RecordPosition { topic, partition, offset }) = &key.position {
        record = format!("offset {offset} of {}, which", name(&format!("{topic}-{partition}")));
        let consume = format!("consume --partition {partition} --offset {offset} --max-messages 1");
        steps.insert(0, step("To see the record and its key:", commands.about(&consume, topic)));
    }
    Some(Finding {
        level: Level::Warning,
        rule: Rule::QueueKeyFailing,
        title: format!("Group {} has a key that keeps failing", name(&group.name)),
        cause: format!(
            "Records of the key have been failing for {}. Now {record} was delivered {}, blocks {} with the \
             same key.",
            duration(key.failing_ms),
            plural(key.deliveries, "time"),
            plural(key.waiting_records, "record")
        ),
        steps,
        about: About::Group(group.name.clone()),
    })
}

/// Names neither the topic nor its owner: they are settings, which not everybody may see who sees the group.
fn blocked_dead_letters(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let (records, obstacle) = group.queue.blocked_dead_letters?;
    let (cause, advice) = match obstacle {
        CopyObstacle::NoOwner => (
            "The user who configured the dead letter topic no longer exists",
            "Set the topic again",
        ),
        CopyObstacle::Unauthorized => (
            "The user who configured the dead letter topic may not read the source, or write to \
             the topic",
            "Grant the permission that the log names, or set the topic again as another user",
        ),
        CopyObstacle::NoTopic => {
            ("The dead letter topic does not exist", "Create it, or set another one")
        }
        CopyObstacle::NotEnabled => (
            "The dead letter topic lacks the required name prefix or setting",
            "Set errors.deadletterqueue.group.enable=true for it, and check its name",
        ),
        CopyObstacle::Other => (
            "The dead letter topic accepts no records, or their partition has no consumer",
            "Check the topic and the consumers",
        ),
    };
    let shown = name(&group.name);
    let records = plural(records, "record");
    Some(Finding {
        level: Level::Warning,
        rule: Rule::DeadLettersBlocked,
        title: format!("Group {shown} cannot copy {records} to its dead letter topic"),
        cause: format!(
            "{cause}. The copies wait, and are lost if retention deletes the originals."
        ),
        steps: vec![step(
            format!("{advice}. To see which topic it is:"),
            commands.about("config describe group", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::QueueStats;

    #[test]
    fn losses_full_partitions_and_blocked_dead_letters_are_findings() {
        let titles = |queue_stats| {
            let name = "jobs".to_owned();
            let group = GroupStats { name, queue: queue_stats, ..GroupStats::default() };
            queue(&group, &Commands::default()).into_iter().map(|it| it.title).collect::<Vec<_>>()
        };
        assert_eq!(titles(QueueStats::default()), [""; 0]);
        let full_partitions = vec!["orders-0".to_owned()];
        let expected = [
            "Group `jobs` has lost 100 records",
            "Group `jobs` has dropped 1 set-aside record",
            "Group `jobs` delivers no new records of `orders-0`",
            "Group `jobs` cannot copy 2 records to its dead letter topic",
        ];
        let blocked_dead_letters = Some((2, CopyObstacle::NoOwner));
        let stats = QueueStats { deleted: 100, dropped: 1, full_partitions, blocked_dead_letters };
        assert_eq!(titles(stats), expected);
    }
}
