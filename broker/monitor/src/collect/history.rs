//! The history of the last days: findings, changes that may have caused them, and late groups.
//!
//! `alerts` produces it on the leader of the metadata, and the other nodes copy it from there.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use vltava_findings::rules::{About, Finding, Level, Rule};

use super::journal::Entry;

/// How far back the history is read: a week.
pub const HISTORY_MS: i64 = 7 * 86_400_000;

/// Entries of the history. In the response to a query, the newest come first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryPart {
    pub events: Vec<Event>,
    pub late: Vec<LateGroups>,
}

/// A finding that opened or was resolved, or a change to the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    pub at_ms: i64,
    pub kind: EventKind,
    /// When the finding was first seen.
    pub since_ms: i64,
    /// `Info` for a change.
    pub level: Level,
    /// `Other` for a change.
    pub rule: Rule,
    pub title: String,
    pub cause: String,
    /// The command of the finding's first step.
    pub command: Option<String>,
    pub about: About,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// A finding opened, or its level changed.
    Opened,
    /// A finding no longer applies.
    Resolved,
    /// A topic, a setting, a client's software or the controller changed.
    Changed,
}

/// The groups that were late in one minute, with their greatest lag.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LateGroups {
    pub at_ms: i64,
    pub lags_ms: BTreeMap<String, i64>,
}

impl HistoryPart {
    /// Combines the responses of several nodes. The newest events come first.
    pub fn merge(parts: Vec<Self>) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.events.extend(part.events);
            all.late.extend(part.late);
        }
        all.events.sort_unstable_by(|a, b| {
            (b.at_ms, &a.title, &a.about).cmp(&(a.at_ms, &b.title, &b.about))
        });
        // Nodes copy them from each other.
        all.events.dedup();
        all
    }
}

impl Event {
    pub(crate) fn of_change(about: About, title: String, at_ms: i64) -> Self {
        Self {
            at_ms,
            kind: EventKind::Changed,
            since_ms: at_ms,
            level: Level::Info,
            rule: Rule::Other,
            title,
            cause: String::new(),
            command: None,
            about,
        }
    }

    pub(crate) fn of_finding(
        kind: EventKind,
        finding: &Finding,
        since_ms: i64,
        at_ms: i64,
    ) -> Self {
        Self {
            at_ms,
            kind,
            since_ms,
            level: finding.level,
            rule: finding.rule,
            title: finding.title.clone(),
            cause: finding.cause.clone(),
            command: finding.steps.first().map(|step| step.command.clone()),
            about: finding.about.clone(),
        }
    }
}

/// The findings that are still open after `events`, the most urgent first. `events` has the newest first.
pub fn open_findings(events: &[Event]) -> Vec<Event> {
    let mut open = HashMap::new();
    for event in events.iter().rev() {
        let key = (event.rule, &event.about);
        match event.kind {
            EventKind::Opened => drop(open.insert(key, event)),
            EventKind::Resolved => drop(open.remove(&key)),
            EventKind::Changed => {}
        }
    }
    let mut open: Vec<Event> = open.into_values().cloned().collect();
    open.sort_unstable_by(|a, b| (a.level, a.rule, &a.about).cmp(&(b.level, b.rule, &b.about)));
    open
}

impl Entry for Event {
    const NAME: &'static str = "findings";

    fn at_ms(&self) -> i64 {
        self.at_ms
    }

    fn is_minor(&self) -> bool {
        self.kind == EventKind::Changed
    }
}

impl Entry for LateGroups {
    const NAME: &'static str = "late-groups";

    fn at_ms(&self) -> i64 {
        self.at_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_ms: i64, kind: EventKind, rule: Rule) -> Event {
        let about = About::Group("mailer".to_owned());
        Event { kind, rule, ..Event::of_change(about, String::new(), at_ms) }
    }

    #[test]
    fn finding_is_open_until_it_is_resolved() {
        let events = [
            event(5, EventKind::Opened, Rule::GroupBehind),
            event(4, EventKind::Changed, Rule::Other),
            event(3, EventKind::Opened, Rule::GroupStuck),
            event(2, EventKind::Resolved, Rule::GroupRebalancing),
            event(1, EventKind::Opened, Rule::GroupRebalancing),
        ];
        let rules =
            |events: &[Event]| open_findings(events).iter().map(|it| it.rule).collect::<Vec<_>>();
        assert_eq!(rules(&events), [Rule::GroupStuck, Rule::GroupBehind]);
        assert_eq!(rules(&events[2..]), [Rule::GroupStuck]);
        assert_eq!(rules(&events[4..]), [Rule::GroupRebalancing]);
    }
}
