//! The alerts of the cluster, and how far each is delivered. Every node has a copy.
//!
//! Each field that changes has a [`Stamp`], and a merge keeps the later one. So copies converge in any order,
//! also after two nodes have checked on both sides of a network partition.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};
use vltava_protocol::format::stable_hash;

use crate::rules::{About, Finding, Level, Rule};

/// How long an alert is kept after it has ended: to deliver it, and to overrule older copies.
const KEPT_MS: i64 = 86_400_000;
/// The same for one that was never meant for the webhook.
const KEPT_UNSENT_MS: i64 = 3_600_000;
/// The size of all alerts from which no more are added. Remarks may fill half of it.
pub(super) const BYTES_MAX: usize = 4 << 20;
/// The size of an alert without its texts.
const OVERHEAD_BYTES: usize = 400;

/// Identifies an alert. It stays the same while the numbers in its finding change.
pub type Key = (Rule, About);

/// When something was decided: milliseconds since the Unix epoch, and the node. For one alert, a later
/// decision has a greater stamp than all that its node knows, whatever the clocks say.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
struct Stamp(i64, i32);

/// A finding that is open, or has ended recently.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alert {
    /// As last seen by the node that checks, with only its first step.
    pub finding: Finding,
    /// When it was first seen.
    pub since_ms: i64,
    pub ended_ms: Option<i64>,
    /// The last change of the level or of `ended_ms`.
    changed: Stamp,
    /// The last decision that the webhook must get it, and with which level.
    raised: Option<(Stamp, Level)>,
    /// The last decision that the webhook must resolve it.
    withdrawn: Stamp,
    /// The last `raised` that the webhook has acknowledged.
    acknowledged: Stamp,
    /// The last `withdrawn` that the webhook has acknowledged.
    resolved: Stamp,
    /// The last message that the webhook has acknowledged, and whether it was a trigger. It repairs the
    /// order of messages that two nodes have sent at once.
    delivered: (Stamp, bool),
}

/// What the webhook has to get about one alert.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub kind: MessageKind,
    /// With the level at which the alert was raised.
    pub finding: Finding,
    pub since_ms: i64,
    /// The `raised` or `withdrawn` that it delivers.
    decision: Stamp,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageKind {
    Trigger,
    /// The finding has ended.
    Resolve,
    /// The finding is still open, but muted, or below the webhook's level.
    Withdraw,
}

/// All alerts. In JSON, it is a list.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Alert>", into = "Vec<Alert>")]
pub struct Ledger(BTreeMap<Key, Alert>);

impl Alert {
    pub fn is_open(&self) -> bool {
        self.ended_ms.is_none()
    }

    /// Whether the webhook has, or must get, this alert as an open one.
    pub fn is_raised(&self) -> bool {
        self.raised.is_some_and(|(raised, _)| raised > self.withdrawn)
    }

    /// The message that the webhook has to get next.
    pub fn due(&self) -> Option<Message> {
        let (raised, _) = self.raised?;
        if self.acknowledged < raised || self.is_raised() && !self.delivered.1 {
            self.message(MessageKind::Trigger)
        } else if !self.is_raised() && (self.resolved < self.withdrawn || self.delivered.1) {
            self.message(if self.is_open() { MessageKind::Withdraw } else { MessageKind::Resolve })
        } else {
            None
        }
    }

    fn message(&self, kind: MessageKind) -> Option<Message> {
        let (raised, level) = self.raised?;
        let finding = Finding { level, ..self.finding.clone() };
        let decision = if kind == MessageKind::Trigger { raised } else { self.withdrawn };
        Some(Message { kind, finding, since_ms: self.since_ms, decision })
    }

    /// Decides that the webhook must get it, unless that is decided already, with at least its level.
    pub(super) fn raise(&mut self, now_ms: i64, node: i32) {
        let level = self.finding.level;
        if !self.is_raised() || self.raised.is_some_and(|(_, raised)| level < raised) {
            self.raised = Some((self.next_stamp(now_ms, node), level));
        }
    }

    /// Decides that the webhook must resolve it, if it was raised.
    pub(super) fn withdraw(&mut self, now_ms: i64, node: i32) {
        if self.is_raised() {
            self.withdrawn = self.next_stamp(now_ms, node);
        }
    }

    pub(super) fn end(&mut self, now_ms: i64, node: i32) {
        (self.ended_ms, self.changed) = (Some(now_ms), self.next_stamp(now_ms, node));
    }

    fn stamps(&self) -> [Stamp; 6] {
        let raised = self.raised.map_or_default(|(stamp, _)| stamp);
        [self.changed, raised, self.withdrawn, self.acknowledged, self.resolved, self.delivered.0]
    }

    fn next_stamp(&self, now_ms: i64, node: i32) -> Stamp {
        let after = self.stamps().map(|stamp| stamp.0.saturating_add(1));
        Stamp(after.into_iter().fold(now_ms, i64::max), node)
    }

    fn merge(&mut self, other: Self) {
        self.raised = self.raised.max(other.raised);
        self.withdrawn = self.withdrawn.max(other.withdrawn);
        self.acknowledged = self.acknowledged.max(other.acknowledged);
        self.resolved = self.resolved.max(other.resolved);
        self.delivered = self.delivered.max(other.delivered);
        if other.changed > self.changed {
            self.since_ms = other.since_ms;
            self.ended_ms = other.ended_ms;
            self.changed = other.changed;
            self.finding = other.finding;
        }
    }

    /// Whether nothing is left to do about it.
    fn is_finished(&self) -> bool {
        !self.is_open() && !self.is_raised() && self.due().is_none()
    }
}

impl Ledger {
    /// By rule and subject.
    pub fn alerts(&self) -> impl Iterator<Item = &Alert> {
        self.0.values()
    }

    /// The open alert with this key.
    pub fn open(&self, key: &Key) -> Option<&Alert> {
        self.0.get(key).filter(|alert| alert.is_open())
    }

    /// The messages that the webhook has to get, the most urgent and oldest first.
    pub fn due(&self) -> Vec<Message> {
        let mut due: Vec<_> = self.alerts().filter_map(Alert::due).collect();
        due.sort_by_key(|it| (it.kind != MessageKind::Trigger, it.finding.level, it.decision));
        due
    }

    /// A trigger for each alert that is raised and delivered, for a webhook that needs them repeated.
    pub fn repeats(&self) -> Vec<Message> {
        let delivered = self.alerts().filter(|alert| alert.is_raised() && alert.due().is_none());
        delivered.filter_map(|alert| alert.message(MessageKind::Trigger)).collect()
    }

    /// Records that the webhook has accepted a message from `node`.
    pub fn acknowledge(&mut self, message: &Message, now_ms: i64, node: i32) {
        let Some(alert) = self.0.get_mut(&message.finding.key()) else { return };
        let is_trigger = message.kind == MessageKind::Trigger;
        alert.delivered = (alert.next_stamp(now_ms, node), is_trigger);
        let last = if is_trigger { &mut alert.acknowledged } else { &mut alert.resolved };
        *last = message.decision.max(*last);
    }

    /// Adds what another copy knows.
    pub fn merge(&mut self, other: Self) {
        for (key, alert) in other.0 {
            match self.0.entry(key) {
                Entry::Occupied(mut known) => known.get_mut().merge(alert),
                Entry::Vacant(new) => drop(new.insert(alert)),
            }
        }
    }

    /// Equal for copies with the same decisions.
    pub fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        for ((rule, about), alert) in &self.0 {
            let (kind, name) = about.labels();
            bytes.extend([rule.name(), kind, &name, ""].join("\0").into_bytes());
            for Stamp(at_ms, node) in alert.stamps() {
                bytes.extend(at_ms.to_be_bytes());
                bytes.extend(node.to_be_bytes());
            }
        }
        stable_hash(&[&bytes])
    }

    /// Removes alerts that ended long ago, and all finished ones if space is short. Returns the messages that
    /// are dropped with them.
    pub fn prune(&mut self, now_ms: i64) -> Vec<Message> {
        let is_crowded = self.bytes() >= BYTES_MAX / 2;
        let mut given_up = Vec::new();
        self.0.retain(|_, alert| {
            let kept_ms = if alert.raised.is_some() { KEPT_MS } else { KEPT_UNSENT_MS };
            let is_old = alert.ended_ms.is_some_and(|at| now_ms.saturating_sub(at) > kept_ms);
            if is_old {
                given_up.extend(alert.due());
            }
            !(is_old || is_crowded && alert.is_finished())
        });
        given_up
    }

    pub(super) fn bytes(&self) -> usize {
        self.alerts().map(|alert| bytes_of(&alert.finding)).sum()
    }

    pub(super) fn alerts_mut(&mut self) -> impl Iterator<Item = &mut Alert> {
        self.0.values_mut()
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut Alert> {
        self.0.get_mut(key)
    }

    /// Opens the alert of a finding, or changes its level. `since_ms` is ignored if it is open already.
    pub(super) fn set(
        &mut self,
        finding: Finding,
        since_ms: i64,
        now_ms: i64,
        node: i32,
    ) -> &Alert {
        let alert = self.0.entry(finding.key()).or_insert_with(|| Alert {
            finding: finding.clone(),
            since_ms,
            ended_ms: None,
            changed: Stamp::default(),
            raised: None,
            withdrawn: Stamp::default(),
            acknowledged: Stamp::default(),
            resolved: Stamp::default(),
            delivered: (Stamp::default(), false),
        });
        if alert.ended_ms.take().is_some() {
            alert.since_ms = since_ms;
        }
        (alert.finding, alert.changed) = (finding, alert.next_stamp(now_ms, node));
        alert
    }
}

/// About the size of the alert of a finding.
pub(super) fn bytes_of(finding: &Finding) -> usize {
    let steps = finding.steps.iter().map(|step| step.text.len() + step.command.len());
    let texts = finding.title.len() + finding.cause.len() + finding.about.labels().1.len();
    OVERHEAD_BYTES + texts + steps.sum::<usize>()
}

impl From<Vec<Alert>> for Ledger {
    fn from(alerts: Vec<Alert>) -> Self {
        Self(alerts.into_iter().map(|alert| (alert.finding.key(), alert)).collect())
    }
}

impl From<Ledger> for Vec<Alert> {
    fn from(ledger: Ledger) -> Self {
        ledger.0.into_values().collect()
    }
}
