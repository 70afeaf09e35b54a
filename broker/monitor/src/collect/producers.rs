//! The problem of a node that has too many producers.

use vltava_access::Node;
use vltava_base::limits::producers::Excess;
use vltava_base::limits::producers::policy::Holder;
use vltava_findings::health::{HealthProblem, PRODUCERS_LINE_START, ProblemKind};
use vltava_findings::text::{self, duration, plural, printable};

pub(super) fn problem(node: &Node) -> Option<HealthProblem> {
    let excess = node.producer_limit.recent_excess(node.clock.steady())?;
    Some(HealthProblem { kind: ProblemKind::WorkFailing, line: line(&excess) })
}

fn line(excess: &Excess) -> String {
    let Excess { count, max, protected, topic: (topic, in_topic), expirations, .. } = excess;
    let [count, max, in_topic] = [count, max, in_topic].map(|it| text::count(*it as i64));
    let mut parts = vec![format!(
        "{PRODUCERS_LINE_START}: it has counted {count} within the last hour, {in_topic} of them in \
         topic {topic}, and its memory.bytes is enough for {max}"
    )];
    if let Some((holder, _)) = expirations.first() {
        let first = match holder {
            Holder::User(user) => format!("user {}", printable(user)),
            Holder::Topic(topic) => format!("topic {topic}"),
        };
        let others = match expirations.len() - 1 {
            0 => String::new(),
            more => format!(" and {}", plural(more, "other")),
        };
        let shortest = duration(expirations.iter().map(|(_, ms)| *ms).min().unwrap_or(0));
        parts.push(format!(
            "idle producers of {first}{others} expire after {shortest}, even if \
             producer.id.expiration.ms is longer, so a later retry can be duplicated"
        ));
    }
    if *protected > excess.max / 2 {
        let protected = text::count(*protected as i64);
        parts.push(format!(
            "{protected} belong to transactions or pipelines, and never expire early"
        ));
    }
    parts.join("; ")
}
