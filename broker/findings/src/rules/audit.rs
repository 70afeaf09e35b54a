//! An audit log that lacks events.

use vltava_metadata::image::AUDIT_TOPIC;

use super::{About, Commands, Finding, Level, Rule, Step};
use crate::stats::NodeStats;
use crate::text::{duration, plural, printable};

/// Longer than an election, or the start of a cluster.
const STALLED_MS_MIN: i64 = 60_000;
const DROPS_SHOWN_MS: i64 = 24 * 3_600_000;

pub(super) fn incomplete(node: &NodeStats, commands: &Commands) -> impl Iterator<Item = Finding> {
    let id = node.node;
    let audit = &node.audit;
    let finding = |rule, title, cause, step| Finding {
        level: Level::Warning,
        rule,
        title,
        cause,
        steps: vec![step],
        about: About::Node(id),
    };
    let dropped = (audit.dropped > 0 && audit.dropped_ago_ms < DROPS_SHOWN_MS).then(|| {
        let cause = format!(
            "The node has dropped {} since its start, the last one {} ago, because they arrived \
             faster than they were written.",
            plural(audit.dropped, "event"),
            duration(audit.dropped_ago_ms)
        );
        let step = Step::new("See whose events they were:", commands.plain("audit --kind dropped"));
        finding(
            Rule::AuditEventsDropped,
            format!("Node {id} has dropped audit events"),
            cause,
            step,
        )
    });
    let stalled = (audit.stalled_ms >= STALLED_MS_MIN).then(|| {
        let cause = format!(
            "The node has been trying for {}: {}. Requests continue, and their events wait until \
             the queue is full. Once 16 MiB of events of metadata changes wait, only \
             administrators can change topics, settings and pipelines.",
            duration(audit.stalled_ms),
            printable(&audit.reason)
        );
        let step = Step::new("Check the topic:", commands.about("topic describe", AUDIT_TOPIC));
        finding(Rule::AuditLogStalled, format!("Node {id} cannot write the audit log"), cause, step)
    });
    dropped.into_iter().chain(stalled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::AuditStats;

    #[test]
    fn only_recent_drops_and_long_stalls_are_reported() {
        for (dropped, dropped_ago_ms, stalled_ms, expected) in [
            (0, 0, 0, None),
            (0, 0, STALLED_MS_MIN - 1, None),
            (0, 0, STALLED_MS_MIN, Some(Rule::AuditLogStalled)),
            (3, 5_000, 0, Some(Rule::AuditEventsDropped)),
            (3, DROPS_SHOWN_MS, 0, None),
        ] {
            let audit = AuditStats { dropped, dropped_ago_ms, stalled_ms, reason: String::new() };
            let node = NodeStats { audit, ..NodeStats::default() };
            assert!(incomplete(&node, &Commands::default()).map(|it| it.rule).eq(expected));
        }
    }
}
