//! Decides when a finding opens and when it is resolved, and exports the open ones as a metric.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use vltava_findings::rules::{About, Finding, Rule};

use crate::collect::history::{Event, EventKind};

/// A finding opens when this many checks in a row show it, and is resolved when as many do not. A single
/// check may only have seen a client restart, or a leader change.
const CHECKS_TO_FIRE: u32 = 2;

/// The findings of the last checks, by rule and subject: these stay the same while the numbers in a finding
/// change.
#[derive(Debug, Default)]
pub(super) struct OpenFindings(Mutex<HashMap<(Rule, About), Tracked>>);

#[derive(Debug)]
struct Tracked {
    finding: Finding,
    since_ms: i64,
    /// The checks that showed it.
    seen: u32,
    /// The latest checks in a row that did not.
    missed: u32,
}

impl Tracked {
    fn is_open(&self) -> bool {
        self.seen >= CHECKS_TO_FIRE
    }

    fn event(&self, kind: EventKind, now_ms: i64) -> Event {
        Event::of_finding(kind, &self.finding, self.since_ms, now_ms)
    }
}

impl OpenFindings {
    /// An `Opened` event for each open finding.
    pub(super) fn all(&self, now_ms: i64) -> Vec<Event> {
        let tracked = self.0.lock();
        let open = tracked.values().filter(|it| it.is_open());
        open.map(|it| it.event(EventKind::Opened, now_ms)).collect()
    }

    /// Forgets all findings, without resolving them.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Adds findings that another node has reported as open.
    pub(super) fn restore(&self, opened: Vec<Event>) {
        let mut tracked = self.0.lock();
        for Event { since_ms, level, rule, title, cause, about, .. } in opened {
            let key = (rule, about.clone());
            let finding = Finding { level, rule, title, cause, steps: Vec::new(), about };
            tracked.insert(key, Tracked { finding, since_ms, seen: CHECKS_TO_FIRE, missed: 0 });
        }
    }

    /// Records the findings of a check. Returns the events of those that opened, became more urgent, or
    /// were resolved.
    pub(super) fn update(&self, found: Vec<Finding>, now_ms: i64) -> Vec<Event> {
        let mut tracked = self.0.lock();
        let mut events = Vec::new();
        for known in tracked.values_mut() {
            known.missed += 1;
        }
        for finding in found {
            let new = || Tracked { finding: finding.clone(), since_ms: now_ms, seen: 0, missed: 0 };
            let known = tracked.entry((finding.rule, finding.about.clone())).or_insert_with(new);
            if known.missed == 0 && known.seen > 0 {
                // Several findings of one rule about one subject are one alert.
                continue;
            }
            (known.missed, known.seen) = (0, known.seen + 1);
            let has_worsened = finding.level < known.finding.level;
            known.finding = finding;
            if known.seen == CHECKS_TO_FIRE || has_worsened && known.is_open() {
                events.push(known.event(EventKind::Opened, now_ms));
            }
        }
        tracked.retain(|_, known| {
            if known.missed < CHECKS_TO_FIRE && (known.missed == 0 || known.is_open()) {
                return true;
            }
            if known.is_open() {
                events.push(known.event(EventKind::Resolved, now_ms));
            }
            false
        });
        events
    }
}

/// The metric `vltava_finding`, with the value 1 for each open finding.
#[derive(Debug)]
pub(super) struct FindingMetrics(Weak<OpenFindings>);

impl FindingMetrics {
    pub(super) fn new(open: &Arc<OpenFindings>) -> Self {
        Self(Arc::downgrade(open))
    }
}

impl Collector for FindingMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(open) = self.0.upgrade() else { return Ok(()) };
        let help = "Findings about the cluster, from the node that leads the metadata";
        let mut family = encoder.encode_descriptor("finding", help, None, MetricType::Gauge)?;
        for Tracked { finding, .. } in open.0.lock().values().filter(|it| it.is_open()) {
            let (kind, name) = finding.about.labels();
            let (level, rule) = (finding.level.name(), finding.rule.name());
            let labels = [("level", level), ("rule", rule), ("kind", kind), ("name", &name)];
            ConstGauge::new(1_u64).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use vltava_findings::rules::Level;

    use super::*;

    fn lag(title: &str) -> Finding {
        Finding {
            level: Level::Warning,
            rule: Rule::GroupBehind,
            title: title.to_owned(),
            cause: String::new(),
            steps: Vec::new(),
            about: About::Group("mailer".to_owned()),
        }
    }

    #[test]
    fn finding_is_reported_once_when_it_opens_and_once_when_it_is_resolved() {
        let open = OpenFindings::default();
        let check = |found: &[Finding], now| {
            let events = open.update(found.to_vec(), now);
            events.into_iter().map(|event| (event.kind, event.title)).collect::<Vec<_>>()
        };
        assert_eq!(check(&[lag("10 s")], 1), []);
        assert_eq!(check(&[lag("20 s")], 2), [(EventKind::Opened, "20 s".to_owned())]);
        assert_eq!(check(&[lag("30 s")], 3), []);
        assert_eq!(open.all(3)[0].title, "30 s");
        assert_eq!(check(&[], 4), []);
        assert_eq!(check(&[lag("40 s")], 5), [], "one check without it does not resolve it");
        let worse = Finding { level: Level::Critical, ..lag("50 s") };
        assert_eq!(check(&[worse], 6), [(EventKind::Opened, "50 s".to_owned())]);
        assert_eq!(check(&[], 7), []);
        assert_eq!(check(&[], 8), [(EventKind::Resolved, "50 s".to_owned())]);
        assert_eq!(check(&[lag("1 s")], 9), []);
        assert_eq!(check(&[], 10), [], "one check with it does not open it");
        assert_eq!(open.all(10), []);
    }

    #[test]
    fn restored_finding_is_not_opened_again_but_is_resolved() {
        let open = OpenFindings::default();
        open.restore(vec![Event::of_finding(EventKind::Opened, &lag("10 s"), 1, 2)]);
        assert_eq!(open.update(vec![lag("20 s")], 3), []);
        assert_eq!(open.update(Vec::new(), 4), []);
        let resolved = Event::of_finding(EventKind::Resolved, &lag("20 s"), 1, 5);
        assert_eq!(open.update(Vec::new(), 5), [resolved]);
    }
}
