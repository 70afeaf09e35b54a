//! Watches the cluster while nobody looks: findings come to the operator.
//!
//! ```text
//! statistics of all nodes ──▶ findings ──▶ begun, or over ──▶ log · webhook · journal · /metrics
//! metadata, clients ─────▶ changes ──────────────────────▶ journal
//! lags ──────────────────▶ the greatest of each minute ──▶ journal
//! ```
//!
//! The node that leads the metadata does this for all, so that each finding is told once. It looks more
//! rarely if a look takes long, down to once a minute. The others copy its journals, so that the next leader
//! goes on with the same findings.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use vltava_findings::rules::{About, Commands, Finding, Level, Rule, findings};
use vltava_protocol::ids::NodeId;

use self::changes::Seen;
use self::journal::{Event, What};
use self::late_groups::{LateGroups, Minute};
use self::webhook::Webhook;
use super::history::{self, HistoryPart};
use super::metrics::FigureMetrics;
use super::{Console, queries};

mod changes;
pub(super) mod journal;
pub(super) mod late_groups;
mod webhook;

/// The shortest and the longest time between two looks.
const EVERY: std::ops::RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_mins(1);
/// The pause after a look is so many times as long.
const SHARE: u32 = 200;
/// A finding begins when that many looks in a row show it, and is over when as many do not: clients
/// restart, and nodes hand over.
const LOOKS: u32 = 2;
/// A node that was down copies the history of this time.
const COPIED_MS: i64 = 86_400_000;
/// Entries are written up to this long after the time that they have.
const OVERLAP_MS: i64 = 120_000;
/// Alertmanager forgets an alert after five minutes without it (`resolve_timeout`).
const REPEAT_EVERY: Duration = Duration::from_mins(1);

/// What a finding is about: it stays the same while its numbers change.
type Key = (Rule, (&'static str, String));

/// A finding of the last looks.
#[derive(Debug)]
struct Open {
    finding: Finding,
    since_ms: i64,
    /// Looks in a row that showed it, or that did not.
    seen: u32,
    missed: u32,
}

impl Open {
    fn has_begun(&self) -> bool {
        self.seen >= LOOKS
    }
}

/// See the module. Dropping it ends it.
#[derive(Debug)]
pub struct Watch(JoinHandle<()>);

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Watch {
    /// Watches from now on, on the current runtime.
    pub fn start(console: &Arc<Console>) -> Self {
        let open = Arc::<OpenFindings>::default();
        console.node.metrics.gather(FindingMetrics(Arc::downgrade(&open)));
        console.node.metrics.gather(FigureMetrics::new(&console.sampler));
        let watcher = Watcher {
            console: Arc::clone(console),
            open,
            seen: Seen::default(),
            minute: Minute::default(),
            is_elected: false,
            copied_to_ms: 0,
            webhook: Webhook::configured(&console.node.config),
            repeated_at: Instant::now(),
        };
        Self(tokio::spawn(watcher.run()))
    }
}

struct Watcher {
    console: Arc<Console>,
    open: Arc<OpenFindings>,
    seen: Seen,
    minute: Minute,
    /// Whether this node reports at present.
    is_elected: bool,
    /// Up to when the history of the leader is copied.
    copied_to_ms: i64,
    webhook: Option<Webhook>,
    repeated_at: Instant,
}

impl Watcher {
    async fn run(mut self) {
        let mut pause = *EVERY.start();
        loop {
            tokio::time::sleep(pause).await;
            let begun = Instant::now();
            let leadership = self.console.node.controller.group_zero().leadership();
            if leadership.is_leader {
                self.look().await;
            } else {
                self.open.0.lock().clear();
                self.seen = Seen::default();
                self.is_elected = false;
                if let Some(leader) = leadership.leader {
                    self.copy_history(leader).await;
                }
            }
            pause = (begun.elapsed() * SHARE).clamp(*EVERY.start(), *EVERY.end());
        }
    }

    /// Copies what the leader of the metadata has noted, so that it is not lost with that node.
    async fn copy_history(&mut self, leader: NodeId) {
        let now_ms = self.console.node.clock.now().0;
        let since_ms = (self.copied_to_ms - OVERLAP_MS).max(now_ms - COPIED_MS);
        let time = since_ms..=now_ms;
        let query = queries::History { events: time.clone(), late: time };
        let peers = &self.console.node.peers;
        let Ok(HistoryPart { mut events, mut late }) = peers.ask(leader, &query).await else {
            return;
        };
        let Ok(own) = self.console.look_up(query).await else { return };
        self.copied_to_ms = now_ms;
        events.retain(|event| !own.events.contains(event));
        late.retain(|minute| !own.late.contains(minute));
        events.reverse();
        late.reverse();
        self.write(events, late).await;
    }

    /// Takes over the findings that another node has told, so that they are not told again.
    async fn take_over(&self, now_ms: i64) {
        let events = now_ms - history::DAYS_MS..=now_ms;
        let query = queries::History { events, late: now_ms..=now_ms };
        let parts = self.console.ask(query).await.parts;
        let mut events: Vec<Event> = parts.into_iter().flat_map(|part| part.events).collect();
        events.sort_by_key(|event| std::cmp::Reverse(event.at_ms));
        let told = history::open(&events).into_iter().map(|event| {
            let key = (event.rule, event.about.labels());
            let Event { since_ms, rule, title, cause, about, .. } = event;
            let level = event.level.unwrap_or(Level::Info);
            let finding = Finding { level, rule, title, cause, steps: Vec::new(), about };
            (key, Open { finding, since_ms, seen: LOOKS, missed: 0 })
        });
        self.open.0.lock().extend(told);
    }

    async fn write(&self, events: Vec<Event>, late: Vec<LateGroups>) {
        if events.is_empty() && late.is_empty() {
            return;
        }
        let console = Arc::clone(&self.console);
        let written = tokio::task::spawn_blocking(move || {
            console.events.write(&events);
            console.late_groups.write(&late);
        });
        if let Err(failure) = written.await {
            tracing::error!(%failure, "the history cannot be written");
        }
    }

    async fn look(&mut self) {
        let mut nodes = self.console.ask(queries::Figures).await.parts;
        // Keys do not belong into logs.
        nodes.iter_mut().flat_map(|node| &mut node.uneven).for_each(|uneven| uneven.key = None);
        let now_ms = self.console.node.clock.now().0;
        let found = findings(&nodes, &self.console.gone(), &Commands::default());
        let mut events = Vec::new();
        if !std::mem::replace(&mut self.is_elected, true) {
            self.take_over(now_ms).await;
            events.push(Event::of_election(self.console.node.node_id, now_ms));
        }
        events.extend(self.open.compare(found, now_ms));
        events.extend(self.seen.changes(&self.console.node.follower.image(), &nodes, now_ms));
        for event in &events {
            event.log();
        }
        if let Some(webhook) = &self.webhook {
            webhook.send(events.iter().filter(|event| event.what != What::Changed));
            if webhook.is_alertmanager() && self.repeated_at.elapsed() >= REPEAT_EVERY {
                self.repeated_at = Instant::now();
                webhook.send(self.open.all(now_ms).iter());
            }
        }
        let late = self.minute.note(&nodes, now_ms);
        self.write(events, late.into_iter().collect()).await;
    }
}

/// The findings of the last looks.
#[derive(Debug, Default)]
struct OpenFindings(Mutex<BTreeMap<Key, Open>>);

impl OpenFindings {
    /// All that have begun and are not over.
    fn all(&self, now_ms: i64) -> Vec<Event> {
        let open = self.0.lock();
        let begun = open.values().filter(|known| known.has_begun());
        begun.map(|it| Event::of(What::Begun, &it.finding, it.since_ms, now_ms)).collect()
    }

    /// Notes which findings are there. Returns those that have begun, and those that are over.
    fn compare(&self, found: Vec<Finding>, now_ms: i64) -> Vec<Event> {
        let mut open = self.0.lock();
        let mut events = Vec::new();
        for known in open.values_mut() {
            known.missed += 1;
        }
        for finding in found {
            let key = (finding.rule, finding.about.labels());
            let known = open.entry(key).or_insert_with(|| Open {
                finding: finding.clone(),
                since_ms: now_ms,
                seen: 0,
                missed: 0,
            });
            if known.missed == 0 && known.seen > 0 {
                // Several findings of one rule about one thing are one for alerts.
                continue;
            }
            (known.missed, known.seen) = (0, known.seen + 1);
            let has_worsened = finding.level < known.finding.level;
            known.finding = finding;
            if known.seen == LOOKS || has_worsened && known.has_begun() {
                events.push(Event::of(What::Begun, &known.finding, known.since_ms, now_ms));
            }
        }
        open.retain(|_, known| {
            if known.missed < LOOKS && (known.missed == 0 || known.has_begun()) {
                return true;
            }
            if known.has_begun() {
                events.push(Event::of(What::Over, &known.finding, known.since_ms, now_ms));
            }
            false
        });
        events
    }
}

impl Event {
    fn of_election(node: NodeId, at_ms: i64) -> Self {
        Self {
            at_ms,
            what: What::Changed,
            since_ms: at_ms,
            level: None,
            rule: Rule::Other,
            title: format!("Node {node} became the controller"),
            cause: String::new(),
            command: None,
            about: About::Node(node.0),
        }
    }

    fn of(what: What, finding: &Finding, since_ms: i64, at_ms: i64) -> Self {
        Self {
            at_ms,
            what,
            since_ms,
            level: Some(finding.level),
            rule: finding.rule,
            title: finding.title.clone(),
            cause: finding.cause.clone(),
            command: finding.steps.first().map(|step| step.command.clone()),
            about: finding.about.clone(),
        }
    }

    fn log(&self) {
        let Self { title, cause, .. } = self;
        match (self.what, self.level) {
            (What::Begun, Some(Level::Critical | Level::Warning)) => {
                let command = self.command.as_deref().unwrap_or_default();
                tracing::warn!(finding = ?self.rule, %command, "{title}. {cause}");
            }
            (What::Begun, _) => tracing::info!(finding = ?self.rule, "{title}. {cause}"),
            (What::Over, _) => {
                let lasted_s = (self.at_ms - self.since_ms) / 1000;
                tracing::info!(finding = ?self.rule, lasted_s, "no longer: {title}");
            }
            (What::Changed, _) => {}
        }
    }
}

/// `vltava_finding`, with 1 for each finding.
#[derive(Debug)]
struct FindingMetrics(Weak<OpenFindings>);

impl Collector for FindingMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(open) = self.0.upgrade() else { return Ok(()) };
        let help = "Findings about the cluster, from the node that leads the metadata";
        let mut family = encoder.encode_descriptor("finding", help, None, MetricType::Gauge)?;
        for ((rule, (kind, name)), known) in &*open.0.lock() {
            if known.has_begun() {
                let (rule, level) = (rule.name(), known.finding.level.name());
                let labels = [("level", level), ("rule", rule), ("kind", kind), ("name", name)];
                ConstGauge::new(1_u64).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_told_once_and_its_end_too() {
        let open = OpenFindings::default();
        let lag = |title: &str| Finding {
            level: Level::Warning,
            rule: Rule::GroupBehind,
            title: title.to_owned(),
            cause: String::new(),
            steps: Vec::new(),
            about: About::Group("mailer".to_owned()),
        };
        let told = |found: &[Finding], now| {
            let events = open.compare(found.to_vec(), now);
            events.into_iter().map(|event| (event.what, event.title)).collect::<Vec<_>>()
        };
        assert_eq!(told(&[lag("10 s")], 1), []);
        assert_eq!(told(&[lag("20 s")], 2), [(What::Begun, "20 s".to_owned())]);
        assert_eq!(told(&[lag("30 s")], 3), []);
        assert_eq!(open.all(3)[0].title, "30 s");
        assert_eq!(told(&[], 4), []);
        assert_eq!(told(&[lag("40 s")], 5), [], "it was gone for a moment");
        let worse = Finding { level: Level::Critical, ..lag("50 s") };
        assert_eq!(told(&[worse], 6), [(What::Begun, "50 s".to_owned())]);
        assert_eq!(told(&[], 7), []);
        assert_eq!(told(&[], 8), [(What::Over, "50 s".to_owned())]);
        assert_eq!(told(&[lag("1 s")], 9), []);
        assert_eq!(told(&[], 10), [], "once is nothing");
        assert_eq!(open.all(10), []);
    }
}
