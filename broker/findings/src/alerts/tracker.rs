//! Turns the findings of consecutive checks into decisions in the [`Ledger`].
//!
//! The counts are only in the memory of the node that checks. Its successor starts them again, which delays
//! a decision but never changes one.

use std::collections::{BTreeMap, BTreeSet};

use vltava_metadata::config::mute::Mute;

use super::coverage::{Check, Observers, SETTLE_CHECKS};
use super::ledger::{BYTES_MAX, Key, Ledger, bytes_of};
use crate::mutes::mute_of;
use crate::rules::{About, Finding, Level, Rule, is_incomplete};

/// A finding opens, or becomes more urgent, when so many checks in a row show it. Fewer may only have seen a
/// client restart, or an election.
pub const CONFIRM_CHECKS: u32 = 3;
/// It ends, or becomes less urgent, when so many checks in a row could have shown it, and did not.
pub(super) const CLEAR_CHECKS: u32 = 6;

/// Which findings the webhook gets.
#[derive(Clone, Copy, Debug)]
pub struct Policy<'a> {
    pub mutes: &'a [Mute],
    /// The least urgent level.
    pub level: Level,
    pub has_webhook: bool,
}

/// The changes of one check.
#[derive(Debug, Default)]
pub struct Outcome {
    pub transitions: Vec<Transition>,
    /// Confirmed findings for which the ledger has no room. They open as soon as it has.
    pub untracked: usize,
}

/// A finding has opened, changed its level, or ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transition {
    pub finding: Finding,
    pub since_ms: i64,
    pub has_ended: bool,
}

/// Counts for how many checks each finding has differed from its alert.
#[derive(Debug, Default)]
pub struct Tracker(BTreeMap<Key, Streak>);

#[derive(Debug, Default)]
struct Streak {
    /// Checks in a row that showed it as more urgent than its alert, and the time of the first one.
    rising: u32,
    rising_since_ms: i64,
    /// The finding with the least urgent level that those showed.
    confirmed: Option<Finding>,
    /// Checks in a row that could have shown it at the level of its alert, and did not.
    falling: u32,
    observers: Observers,
    /// Checks that must pass until new observers can be believed.
    unsettled: u32,
}

impl Tracker {
    /// Records a check. `found` has the most urgent findings first; those with the same key are one alert.
    pub fn update(
        &mut self,
        ledger: &mut Ledger,
        check: &Check<'_>,
        found: Vec<Finding>,
        policy: &Policy<'_>,
    ) -> Outcome {
        let is_incomplete = is_incomplete(&found);
        let mut by_key = BTreeMap::new();
        for mut finding in found.into_iter().filter(|it| check.trusts(it.rule, &it.about)) {
            finding.steps.truncate(1);
            by_key.entry(finding.key()).or_insert(finding);
        }
        let open = ledger.alerts().filter(|alert| alert.is_open()).map(|alert| alert.finding.key());
        let keys: BTreeSet<Key> = open.chain(by_key.keys().cloned()).collect();
        self.0.retain(|key, _| keys.contains(key));
        let mut step = Step {
            bytes: ledger.bytes(),
            ledger,
            check,
            is_incomplete,
            outcome: Outcome::default(),
        };
        for key in keys {
            let finding = by_key.remove(&key);
            step.advance(self.0.entry(key.clone()).or_default(), &key, finding);
        }
        let outcome = step.outcome;
        notify(ledger, check, policy);
        outcome
    }
}

/// One check in progress.
struct Step<'a> {
    ledger: &'a mut Ledger,
    /// The size of the ledger.
    bytes: usize,
    check: &'a Check<'a>,
    /// Whether a rule has panicked.
    is_incomplete: bool,
    outcome: Outcome,
}

impl Step<'_> {
    fn advance(&mut self, streak: &mut Streak, key: &Key, finding: Option<Finding>) {
        let level = self.ledger.open(key).map(|alert| alert.finding.level);
        if let Some(observers) = self.check.observers(key.0, &key.1)
            && observers != streak.observers
        {
            if !observers.continue_from(&streak.observers) {
                streak.unsettled = SETTLE_CHECKS;
            }
            streak.observers = observers;
        }
        match finding {
            Some(finding) if level.is_none_or(|level| finding.level < level) => {
                (streak.falling, streak.unsettled) = (0, 0);
                self.rise(streak, finding);
            }
            Some(finding) if level == Some(finding.level) => {
                (streak.rising, streak.falling, streak.unsettled) = (0, 0, 0);
                if let Some(alert) = self.ledger.get_mut(key) {
                    alert.finding = finding;
                }
            }
            lesser => {
                streak.rising = 0;
                self.fall(streak, key, lesser);
            }
        }
    }

    fn rise(&mut self, streak: &mut Streak, finding: Finding) {
        if streak.rising == 0 {
            streak.rising_since_ms = self.check.now_ms;
            streak.confirmed = None;
        }
        streak.rising = streak.rising.saturating_add(1);
        let earlier = streak.confirmed.take().filter(|earlier| earlier.level > finding.level);
        let finding = earlier.unwrap_or(finding);
        if streak.rising < CONFIRM_CHECKS {
            streak.confirmed = Some(finding);
        } else if self.reserve(&finding) {
            streak.rising = 0;
            self.set(finding, streak.rising_since_ms);
        } else {
            self.outcome.untracked += 1;
        }
    }

    /// Clients can cause any number of findings, but not about nodes or the cluster.
    fn reserve(&mut self, finding: &Finding) -> bool {
        if self.ledger.get_mut(&finding.key()).is_some() {
            return true;
        }
        let bytes_max = if finding.level == Level::Info { BYTES_MAX / 2 } else { BYTES_MAX };
        let fits =
            self.bytes < bytes_max || matches!(finding.about, About::Node(_) | About::Cluster);
        self.bytes += if fits { bytes_of(finding) } else { 0 };
        fits
    }

    fn fall(&mut self, streak: &mut Streak, key: &Key, lesser: Option<Finding>) {
        if self.is_incomplete || !self.check.covers(key.0, &key.1) {
            streak.falling = 0;
            return;
        }
        if streak.unsettled > 0 {
            streak.falling = 0;
            streak.unsettled -= 1;
            return;
        }
        streak.falling += 1;
        if streak.falling < CLEAR_CHECKS {
            return;
        }
        streak.falling = 0;
        if let Some(lesser) = lesser {
            self.set(lesser, self.check.now_ms);
        } else if let Some(alert) = self.ledger.get_mut(key) {
            alert.end(self.check.now_ms, self.check.by);
            let finding = alert.finding.clone();
            let since_ms = alert.since_ms;
            self.outcome.transitions.push(Transition { finding, since_ms, has_ended: true });
        }
    }

    fn set(&mut self, finding: Finding, since_ms: i64) {
        let alert = self.ledger.set(finding, since_ms, self.check.now_ms, self.check.by);
        let finding = alert.finding.clone();
        let since_ms = alert.since_ms;
        self.outcome.transitions.push(Transition { finding, since_ms, has_ended: false });
    }
}

/// Decides which alerts the webhook must have.
fn notify(ledger: &mut Ledger, check: &Check<'_>, policy: &Policy<'_>) {
    for alert in ledger.alerts_mut() {
        let finding = &alert.finding;
        let is_wanted = alert.is_open()
            && finding.level <= policy.level
            // It could only arrive once it is no longer true.
            && finding.rule != Rule::WebhookFailing
            && mute_of(policy.mutes, finding, check.now_ms).is_none();
        if !is_wanted {
            alert.withdraw(check.now_ms, check.by);
        } else if policy.has_webhook {
            alert.raise(check.now_ms, check.by);
        }
    }
}
