//! Metrics of the groups that this node coordinates, gathered at each scrape.
//!
//! The first `group.metrics.max` groups, by name, have their own lines. All others share one line, without
//! the lag in time, which requires reading the log of each partition.
//!
//! While a coordinator is stuck or cannot load its log, the sums over groups are unknown, and have no sample.

use std::fmt;

use vltava_access::Node;
use vltava_base::telemetry::metrics::{Metric, Page};
use vltava_coordinator::group::counters::Counters;
use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::{Group, GroupShard};
use vltava_protocol::ErrorCode;

use crate::collect::progress;
use crate::collect::progress::{GroupProgress, measure};

/// All values of one scrape.
#[derive(Debug, Default)]
struct Values {
    /// The number of groups in each state.
    states: Vec<(&'static str, u64)>,
    counters: Option<Counters>,
    lines: Vec<Line>,
}

/// One group, or all others.
#[derive(Debug)]
struct Line {
    /// `None` for all others.
    group: Option<GroupId>,
    members: usize,
    lag_records: i64,
    lag_ms: Option<i64>,
}

impl Line {
    /// A group can have any name, so the line for the others has a different label.
    fn labels(&self) -> [(&'static str, &str); 1] {
        self.group.as_deref().map_or([("others", "true")], |group| [("group", group)])
    }
}

impl Values {
    fn of(node: &Node) -> Self {
        let before = read_counters(node);
        let mut groups = progress::groups(node, |_| true);
        // A coordinator may get stuck, or continue, while the groups are read.
        let counters = before.and(read_counters(node));
        groups.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        let mut names: Vec<_> = Group::state_names().collect();
        names.sort_unstable();
        names.dedup();
        let count = |state| (state, groups.iter().filter(|it| it.state == state).count() as u64);
        let states =
            if counters.is_some() { names.into_iter().map(count).collect() } else { Vec::new() };
        let groups_max = usize::try_from(node.config.group_metrics_max).unwrap_or(0);
        let mut others = groups.split_off(groups.len().min(groups_max));
        measure(node, groups.iter_mut().flat_map(|group| &mut group.partitions), true);
        measure(node, others.iter_mut().flat_map(|group| &mut group.partitions), false);
        let mut lines: Vec<_> = groups
            .into_iter()
            .map(|group| Line {
                members: group.members,
                lag_records: group.lag_records(),
                lag_ms: group.lag_ms(),
                group: Some(group.id),
            })
            .collect();
        if counters.is_some() && !others.is_empty() {
            lines.push(Line {
                group: None,
                members: others.iter().map(|group| group.members).sum(),
                lag_records: others.iter().map(GroupProgress::lag_records).sum(),
                lag_ms: None,
            });
        }
        Self { states, counters, lines }
    }
}

fn read_counters(node: &Node) -> Option<Counters> {
    let led = node.groups.contexts().into_iter().filter(|it| it.partition().leadership().is_leader);
    sum_of(led.map(|context| context.read(GroupShard::counters)))
}

/// The sum of the counters of the coordinators. `None` if one of them is unavailable.
fn sum_of(reads: impl Iterator<Item = Result<Counters, ErrorCode>>) -> Option<Counters> {
    let mut sum = Counters::default();
    for read in reads {
        let counters = match read {
            Ok(counters) => counters,
            Err(ErrorCode::CoordinatorNotAvailable) => return None,
            // It has resigned, or has not taken over yet.
            Err(_) => continue,
        };
        sum.offset_commits += counters.offset_commits;
        sum.offset_deletions += counters.offset_deletions;
        sum.offsets_expired += counters.offsets_expired;
        sum.rebalances += counters.rebalances;
        sum.rebalances_completed += counters.rebalances_completed;
    }
    Some(sum)
}

const COUNTS: &[Metric<Counters>] = &[
    ("group_offset_commits", "Offsets committed", |c| c.offset_commits),
    ("group_offset_deletions", "Offsets deleted", |c| c.offset_deletions),
    ("group_offsets_expired", "Offsets expired", |c| c.offsets_expired),
    ("group_rebalances", "Rebalances started", |c| c.rebalances),
    ("group_rebalances_completed", "Rebalances completed", |c| c.rebalances_completed),
];

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let Values { states, counters, lines } = Values::of(node);
    let states = states.into_iter().map(|(state, count)| ([("state", state)], count));
    page.gauges("groups", "Groups", states)?;
    for (name, help, value) in COUNTS {
        page.optional_counter(name, help, counters.as_ref().map(value))?;
    }
    let members = lines.iter().map(|line| (line.labels(), line.members));
    page.gauges("group_members", "Members of a group", members)?;
    let lags = lines.iter().map(|line| (line.labels(), line.lag_records));
    page.gauges("group_lag_records", "Unread records", lags)?;
    let ages = lines.iter().filter_map(|line| Some((line.labels(), line.lag_ms? as f64 / 1000.0)));
    page.gauges("group_lag_seconds", "Age of the oldest unread record, 0 if there is none", ages)?;
    let name = "group_coordinator_load_duration_seconds";
    let help = "Time to load a coordinator after it became the leader";
    page.histogram(name, help, &node.groups.metrics().load_duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_is_unknown_while_a_coordinator_is_unavailable() {
        let read = Ok(Counters { offset_commits: 2, ..Counters::default() });
        let commits =
            |code| sum_of([read, Err(code), read].into_iter()).map(|it| it.offset_commits);
        assert_eq!(commits(ErrorCode::NotCoordinator), Some(4));
        assert_eq!(commits(ErrorCode::CoordinatorNotAvailable), None);
    }
}
