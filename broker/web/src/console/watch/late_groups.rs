//! How far groups were behind in the last days: a line a minute, if any was.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vltava_findings::rules::LATE_MS;
use vltava_findings::stats::NodeStats;

use super::journal::Entry;

const MINUTE_MS: i64 = 60_000;
/// Groups in a line, those with the greatest lag.
const GROUPS_MAX: usize = 50;

/// The groups that were late in one minute, with their greatest lag.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LateGroups {
    pub at_ms: i64,
    pub lags_ms: BTreeMap<String, i64>,
}

impl Entry for LateGroups {
    const NAME: &'static str = "late-groups";

    fn at_ms(&self) -> i64 {
        self.at_ms
    }
}

/// The current minute.
#[derive(Debug, Default)]
pub(super) struct Minute {
    late: LateGroups,
    /// The lags at the last look. One look may be wrong, such as the first one after a restart.
    before: BTreeMap<String, i64>,
}

impl Minute {
    /// Notes the lags now. Returns the last minute when it is over.
    pub(super) fn note(&mut self, nodes: &[NodeStats], now_ms: i64) -> Option<LateGroups> {
        let at_ms = now_ms / MINUTE_MS * MINUTE_MS;
        let new = LateGroups { at_ms, ..LateGroups::default() };
        let over = (at_ms != self.late.at_ms).then(|| std::mem::replace(&mut self.late, new));
        let groups = nodes.iter().flat_map(|node| &node.groups);
        let late = groups.filter(|group| group.lag_ms > LATE_MS);
        let now: BTreeMap<_, _> = late.map(|group| (group.name.clone(), group.lag_ms)).collect();
        for (name, lag_ms) in &now {
            if let Some(before) = self.before.get(name) {
                let most = self.late.lags_ms.entry(name.clone()).or_default();
                *most = (*lag_ms.min(before)).max(*most);
            }
        }
        self.before = now;
        let mut over = over.filter(|over| !over.lags_ms.is_empty())?;
        let mut greatest: Vec<_> = over.lags_ms.values().copied().collect();
        greatest.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(least) = greatest.get(GROUPS_MAX - 1) {
            over.lags_ms.retain(|_, lag_ms| *lag_ms >= *least);
        }
        Some(over)
    }
}

#[cfg(test)]
mod tests {
    use vltava_findings::stats::GroupStats;

    use super::*;

    #[test]
    fn a_minute_has_the_greatest_lags() {
        let mut minute = Minute::default();
        let mut note = |now_ms, lag_ms| {
            let name = "mailer".to_owned();
            let groups = vec![GroupStats { name, lag_ms, ..GroupStats::default() }];
            minute.note(&[NodeStats { groups, ..NodeStats::default() }], now_ms)
        };
        assert_eq!(note(60_000, 20_000), None);
        assert_eq!(note(65_000, 50_000), None);
        assert_eq!(note(70_000, 40_000), None);
        let over = note(120_000, 0).unwrap();
        assert_eq!((over.at_ms, over.lags_ms["mailer"]), (60_000, 40_000));
        assert_eq!(note(180_000, 0), None, "nobody was late");
    }
}
