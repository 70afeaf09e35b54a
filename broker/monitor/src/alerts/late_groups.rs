//! Records how far groups are behind: one entry of the history for each minute in which a group was late.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use vltava_findings::rules::LATE_MS;
use vltava_findings::stats::NodeStats;

use crate::collect::history::LateGroups;

const MINUTE_MS: i64 = 60_000;
/// Groups in a line, those with the greatest lag.
const GROUPS_MAX: usize = 50;

/// The greatest lags of the current minute so far.
#[derive(Debug, Default)]
pub(super) struct CurrentMinute {
    late: LateGroups,
    /// The lags at the last check. A single check may be wrong, such as the first one after a restart.
    before: BTreeMap<String, i64>,
}

impl CurrentMinute {
    /// Records the current lags. Returns the previous minute once it has ended.
    pub(super) fn record(&mut self, nodes: &[NodeStats], now_ms: i64) -> Option<LateGroups> {
        let at_ms = now_ms / MINUTE_MS * MINUTE_MS;
        let new = LateGroups { at_ms, ..LateGroups::default() };
        let finished = (at_ms != self.late.at_ms).then(|| std::mem::replace(&mut self.late, new));
        let groups = nodes.iter().flat_map(|node| &node.groups);
        let mut now = BTreeMap::new();
        for group in groups.filter(|group| group.lag_ms > LATE_MS) {
            if let Some(before) = self.before.get(&group.name) {
                let most = self.late.lags_ms.entry(group.name.clone()).or_default();
                *most = group.lag_ms.min(*before).max(*most);
            }
            now.insert(group.name.clone(), group.lag_ms);
        }
        self.before = now;
        let mut finished = finished.filter(|finished| !finished.lags_ms.is_empty())?;
        let mut lags: Vec<_> = finished.lags_ms.into_iter().collect();
        lags.sort_by_key(|(_, lag_ms)| Reverse(*lag_ms));
        finished.lags_ms = lags.into_iter().take(GROUPS_MAX).collect();
        Some(finished)
    }
}

#[cfg(test)]
mod tests {
    use vltava_findings::stats::GroupStats;

    use super::*;

    #[test]
    fn minute_keeps_the_greatest_lag_that_two_checks_confirm() {
        let mut minute = CurrentMinute::default();
        let mut record = |now_ms, lag_ms| {
            let name = "mailer".to_owned();
            let groups = vec![GroupStats { name, lag_ms, ..GroupStats::default() }];
            minute.record(&[NodeStats { groups, ..NodeStats::default() }], now_ms)
        };
        assert_eq!(record(60_000, 20_000), None);
        assert_eq!(record(65_000, 50_000), None);
        assert_eq!(record(70_000, 40_000), None);
        let finished = record(120_000, 0).unwrap();
        assert_eq!((finished.at_ms, finished.lags_ms["mailer"]), (60_000, 40_000));
        assert_eq!(record(180_000, 0), None, "nobody was late");
    }

    #[test]
    fn minute_keeps_its_limit_of_groups_if_their_lags_are_equal() {
        let group = |name, lag_ms| GroupStats { name, lag_ms, ..GroupStats::default() };
        let equal = (0..GROUPS_MAX).map(|at| group(at.to_string(), 20_000));
        let groups = equal.chain([group("worst".to_owned(), 30_000)]).collect();
        let nodes = [NodeStats { groups, ..NodeStats::default() }];
        let mut minute = CurrentMinute::default();
        minute.record(&nodes, 60_000);
        minute.record(&nodes, 65_000);
        let lags_ms = minute.record(&[], 120_000).unwrap().lags_ms;
        assert_eq!((lags_ms.len(), lags_ms["worst"]), (GROUPS_MAX, 30_000));
    }
}
