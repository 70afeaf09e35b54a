//! The remark about a topic of which one partition has most records.

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::UnevenTopic;
use crate::text::name;

/// A key is the cause if it has this share of the partition's newest records. Otherwise the topic may just
/// have got more partitions.
const KEY_SHARE_MIN: f64 = 0.5;

pub(super) fn topic(uneven: &UnevenTopic, commands: &Commands) -> Finding {
    let UnevenTopic { topic, partition, share, partitions, key } = uneven;
    let key = key.as_ref().filter(|(_, share)| *share >= KEY_SHARE_MIN);
    let (reason, advice) = key.map_or((String::new(), ""), |(key, share)| {
        let reason =
            format!(" {:.0} % of its newest records have the key {}.", 100.0 * share, name(key));
        (reason, "Use more distinct keys in the producer. ")
    });
    let consume = format!("consume --partition {partition} --format %k --max-messages 100");
    Finding {
        level: Level::Info,
        rule: Rule::PartitionsUneven,
        title: format!("The partitions of topic {} are uneven", name(topic)),
        cause: format!(
            "Partition {partition} of {partitions} has {:.0} % of the records. In a consumer group, a single \
             member reads all of them.{reason}",
            100.0 * share
        ),
        steps: vec![step(
            format!("{advice}To see its next keys:"),
            commands.about(&consume, topic),
        )],
        about: About::Topic(topic.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_blamed_only_if_one_of_them_dominates() {
        for (key_share, is_blamed) in [(None, false), (Some(0.2), false), (Some(0.95), true)] {
            let key = key_share.map(|share| ("CZ".to_owned(), share));
            let uneven = UnevenTopic {
                topic: "clicks".into(),
                partition: 2,
                share: 0.71,
                partitions: 8,
                key,
            };
            let Finding { title, cause, steps, .. } = topic(&uneven, &Commands::default());
            assert_eq!(title, "The partitions of topic `clicks` are uneven");
            assert!(cause.starts_with("Partition 2 of 8 has 71 % of the records."), "{cause}");
            assert_eq!(cause.contains("`CZ`"), is_blamed);
            assert_eq!(steps[0].text.contains("distinct keys"), is_blamed);
        }
    }
}
