//! The page *History*: what was wrong at a time, what happened before, and which groups were late that day.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::watch::journal::{Event, What};
use super::watch::late_groups::LateGroups;

const HOUR_MS: i64 = 3_600_000;
/// Events of this time are read.
pub(super) const DAYS_MS: i64 = 7 * DAY_MS;
/// The lags of a day are shown, with some time after the one that is asked for.
const DAY_MS: i64 = 24 * HOUR_MS;
const AFTERWARDS_MS: i64 = 6 * HOUR_MS;
/// Each point is the greatest lag of ten minutes.
const POINT_MS: i64 = HOUR_MS / 6;
const POINTS: usize = (DAY_MS / POINT_MS) as usize;
/// Groups that are shown, those with the greatest lags.
const GROUPS_MAX: usize = 10;
/// Events that are shown.
const EVENTS_MAX: usize = 200;

/// What one node has noted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryPart {
    /// The newest first.
    pub events: Vec<Event>,
    pub late: Vec<LateGroups>,
}

/// `GET /console/api/history?at=`.
#[derive(Debug, Serialize)]
pub(super) struct History {
    /// Findings that had begun and were not over, the most urgent first.
    open: Vec<Event>,
    /// What happened before, the newest first.
    events: Vec<Event>,
    /// When the lags begin, and the time of each point.
    from_ms: i64,
    point_ms: i64,
    late: Vec<LateGroup>,
    /// Nodes whose part is missing.
    unresponsive: Vec<i32>,
}

/// The lags of one group over the day; 0 where it was not late.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct LateGroup {
    name: String,
    lags_ms: Vec<i64>,
}

/// The day whose lags are shown with the time `at_ms`.
pub(super) fn day_around(at_ms: i64, now_ms: i64) -> RangeInclusive<i64> {
    // Whole points, so that they do not change as time goes on.
    let end = at_ms.saturating_add(AFTERWARDS_MS).min(now_ms) / POINT_MS * POINT_MS + POINT_MS;
    end - DAY_MS..=end - 1
}

impl History {
    pub(super) fn new(
        parts: Vec<HistoryPart>,
        day: &RangeInclusive<i64>,
        unresponsive: Vec<i32>,
    ) -> Self {
        let (mut events, mut minutes) = (Vec::new(), Vec::new());
        for part in parts {
            events.extend(part.events);
            minutes.extend(part.late);
        }
        events.sort_by(|a: &Event, b| (b.at_ms, &a.title).cmp(&(a.at_ms, &b.title)));
        // Nodes copy them from each other.
        events.dedup();
        let open = open(&events);
        events.truncate(EVENTS_MAX);
        let late = late(&minutes, *day.start());
        Self { open, events, from_ms: *day.start(), point_ms: POINT_MS, late, unresponsive }
    }
}

/// Findings that are not over after these events, of which the newest comes first.
pub(super) fn open(events: &[Event]) -> Vec<Event> {
    let mut open = BTreeMap::new();
    for event in events.iter().rev() {
        let key = (event.rule, event.about.labels());
        match event.what {
            What::Begun => drop(open.insert(key, event)),
            What::Over => drop(open.remove(&key)),
            What::Changed => {}
        }
    }
    let mut open: Vec<Event> = open.into_values().cloned().collect();
    open.sort_by_key(|event| (event.level, event.rule));
    open
}

fn late(minutes: &[LateGroups], from_ms: i64) -> Vec<LateGroup> {
    let mut groups: BTreeMap<&str, Vec<i64>> = BTreeMap::new();
    for minute in minutes {
        let Ok(at) = usize::try_from((minute.at_ms - from_ms).div_euclid(POINT_MS)) else {
            continue;
        };
        for (name, lag_ms) in &minute.lags_ms {
            let points = groups.entry(name).or_insert_with(|| vec![0; POINTS]);
            if let Some(most) = points.get_mut(at) {
                *most = (*most).max(*lag_ms);
            }
        }
    }
    let group = |(name, lags_ms): (&str, _)| LateGroup { name: name.to_owned(), lags_ms };
    let mut late: Vec<_> = groups.into_iter().map(group).collect();
    late.sort_by_key(|group| std::cmp::Reverse(group.lags_ms.iter().max().copied()));
    late.truncate(GROUPS_MAX);
    late
}

#[cfg(test)]
mod tests {
    use vltava_findings::rules::{About, Level, Rule};

    use super::*;

    fn event(at_ms: i64, what: What, rule: Rule) -> Event {
        Event {
            at_ms,
            what,
            since_ms: at_ms,
            level: Some(Level::Warning),
            rule,
            title: String::new(),
            cause: String::new(),
            command: None,
            about: About::Group("mailer".to_owned()),
        }
    }

    #[test]
    fn what_has_begun_is_open_until_it_is_over() {
        let events = [
            event(5, What::Begun, Rule::GroupBehind),
            event(4, What::Changed, Rule::Other),
            event(3, What::Begun, Rule::GroupStuck),
            event(2, What::Over, Rule::GroupRebalancing),
            event(1, What::Begun, Rule::GroupRebalancing),
        ];
        let rules = |events: &[Event]| open(events).iter().map(|it| it.rule).collect::<Vec<_>>();
        assert_eq!(rules(&events), [Rule::GroupStuck, Rule::GroupBehind]);
        assert_eq!(rules(&events[2..]), [Rule::GroupStuck]);
        assert_eq!(rules(&events[4..]), [Rule::GroupRebalancing]);
    }

    #[test]
    fn lags_are_the_greatest_of_ten_minutes() {
        let now = 100 * DAY_MS + 7 * 60_000;
        let day = day_around(now, now);
        assert!(day.contains(&now) && day.end() - now < POINT_MS);
        assert_eq!(
            *day_around(now - DAY_MS, now).end(),
            now - DAY_MS + AFTERWARDS_MS + 3 * 60_000 - 1
        );
        let minute = |back: i64, lag_ms| {
            let lags_ms = [("mailer".to_owned(), lag_ms)].into();
            LateGroups { at_ms: now - back * 60_000, lags_ms }
        };
        let late =
            late(&[minute(0, 20), minute(1, 50), minute(15, 30), minute(2_000, 9)], *day.start());
        assert_eq!(late.len(), 1);
        assert_eq!(late[0].lags_ms[POINTS - 3..], [0, 30, 50]);
    }
}
