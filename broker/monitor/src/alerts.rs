//! Checks the cluster periodically, and reports findings when they open and when they are resolved.
//!
//! ```text
//! stats of all nodes ──> findings ──> ledger ──> log · history · /metrics
//!                                       └──────> other nodes, then the webhook
//! metadata, clients ───> changes ──────────────> history
//! lags ────────────────> the greatest of each minute ──> history
//! ```
//!
//! [`vltava_findings::alerts`] makes the decisions. Only the leader of the metadata checks, so that each
//! finding is reported once. While no leader can be elected, the lowest of the nodes that reach each other
//! reports that. The other nodes copy the leader's history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use vltava_base::supervisor::{Supervisor, Watchdog};
use vltava_findings::alerts::{Check, Outcome, Policy, Tracker, Transition};
use vltava_findings::mutes::mute_of;
use vltava_findings::rules::{About, Commands, Finding, Level, Rule, findings, unresponsive_node};
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ids::NodeId;

use self::changes::ChangeDetector;
use self::delivery::Delivery;
use self::late_groups::CurrentMinute;
use self::metrics::Exported;
use crate::collect::history::{Event, EventKind, HistoryPart};
use crate::collect::visible::hide_records;
use crate::collect::{Collector, Responses, queries};

mod changes;
mod delivery;
mod late_groups;
mod metrics;
mod webhook;

/// A node that was down copies the history of this time.
const COPIED_MS: i64 = 86_400_000;
/// Entries are written up to this long after their timestamp.
const OVERLAP_MS: i64 = 120_000;
/// How long a node that is up may fail to respond, at least. It may be starting, or overloaded.
const UNRESPONSIVE_MS_MIN: i32 = 60_000;
/// The trackers of groups need samples this often. They discard their measurements after a long gap.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the services that check the cluster and send alerts. `collector` must have the permissions of the
/// node itself.
pub fn start(supervisor: &Supervisor, collector: &Collector) {
    let exported = Arc::<Mutex<Exported>>::default();
    collector.access().metrics().gather(&exported, metrics::write);
    let (checked, checks) = watch::channel(Vec::new());
    supervisor.run("check for alerts", collector, move |collector, watchdog| {
        let checker = Checker {
            collector,
            term: Term::default(),
            exported: exported.clone(),
            checked: checked.clone(),
            copied_to_ms: 0,
        };
        checker.run(watchdog)
    });
    supervisor.every("sample its statistics", SAMPLE_INTERVAL, collector, sample_between_checks);
    if let Some(path) = collector.access().config().findings_webhook_file.clone() {
        supervisor.run("send alerts", collector, move |collector, watchdog| {
            Delivery::new(collector, path.clone()).run(checks.clone(), watchdog)
        });
    }
}

/// Reports to the other nodes that this one stops in order, so that its absence is no alert for
/// `findings.restart.grace.ms`. Takes at most a second.
pub async fn announce_stop(collector: &Collector) {
    collector.announce(true).await;
}

/// Takes a sample on this node if checks are too rare to do so.
async fn sample_between_checks(collector: Collector) {
    let interval_ms = collector.access().live_config().findings_check_interval_ms;
    if Duration::from_millis(interval_ms.unsigned_abs().into()) > SAMPLE_INTERVAL {
        // The query has logged its failure.
        let _ = collector.query_local(queries::Stats).await;
    }
}

struct Checker {
    collector: Collector,
    term: Term,
    exported: Arc<Mutex<Exported>>,
    /// Starts a delivery, with the other nodes that have responded.
    checked: watch::Sender<Vec<NodeId>>,
    /// Up to when the history of the leader is copied.
    copied_to_ms: i64,
}

/// What is valid only as long as this node makes all checks.
#[derive(Default)]
struct Term {
    tracker: Tracker,
    changes: ChangeDetector,
    minute: CurrentMinute,
    /// Whether this node led the metadata at the last check.
    is_leader: bool,
    /// Since when nodes have been up without responding.
    unresponsive: BTreeMap<i32, Instant>,
}

impl Checker {
    async fn run(mut self, watchdog: Watchdog) {
        self.collector.announce(false).await;
        let mut started = Instant::now();
        loop {
            let interval_ms = self.collector.access().live_config().findings_check_interval_ms;
            let interval = Duration::from_millis(interval_ms.unsigned_abs().into());
            // A check that takes longer than the interval still leaves a pause.
            tokio::time::sleep(interval.saturating_sub(started.elapsed()).max(interval / 2)).await;
            let _pass = watchdog.pass();
            started = Instant::now();
            let access = self.collector.access();
            let cluster =
                access.cluster(Operation::Describe).expect("the node has all permissions");
            let leadership = cluster.group_zero().leadership();
            self.prune();
            match leadership.leader.filter(|it| !leadership.is_leader && access.is_alive(*it)) {
                Some(leader) => {
                    self.stand_by();
                    self.copy_history(leader).await;
                }
                None => self.check(leadership.is_leader).await,
            }
        }
    }

    fn prune(&self) {
        let now_ms = self.collector.access().clock().now().0;
        let given_up = self.collector.alerting().ledger.lock().prune(now_ms);
        for message in given_up {
            let Finding { rule, title, .. } = message.finding;
            tracing::error!(finding = ?rule, "cannot deliver an alert that ended a day ago: {title}");
        }
    }

    /// Another node checks.
    fn stand_by(&mut self) {
        self.term = Term::default();
        *self.exported.lock() = Exported::default();
        self.collector.alerting().note_delivery(None);
    }

    async fn check(&mut self, is_leader: bool) {
        let collector = self.collector.clone();
        let access = collector.access();
        let by = collector.access().node_id().0;
        let Responses { parts: mut nodes, down, unresponsive } = collector.all_stats().await;
        if nodes.iter().all(|node| node.node != by) {
            // The query has logged its failure.
            return;
        }
        // Parts of records must not reach webhooks or the history.
        for node in &mut nodes {
            hide_records(node, |_| false);
        }
        let mut found = findings(&nodes, &down, &Commands::default());
        // Alerts are copied to the other nodes, and release 1.0 does not know this rule.
        if access.metadata().version().is_none_or(|(version, _)| version < ClusterVersion::V6) {
            found.retain(|finding| finding.rule != Rule::RedundancyLow);
        }
        let substitutes = nodes.iter().all(|node| by <= node.node)
            && found.iter().any(|finding| finding.rule == Rule::NodesMissing);
        if !is_leader && !substitutes {
            return self.stand_by();
        }
        let others: Vec<_> =
            nodes.iter().map(|it| NodeId(it.node)).filter(|it| it.0 != by).collect();
        collector.exchange_alerts(&others).await;

        let config = access.live_config();
        let now_ms = access.clock().now().0;
        found.extend(self.term.unresponsive(&unresponsive, &config));
        let check = Check {
            by,
            now_ms,
            interval_ms: config.findings_check_interval_ms.into(),
            nodes: &nodes,
            down: &down,
            unresponsive: &unresponsive,
            is_leader,
        };
        let mut events = Vec::new();
        if !std::mem::replace(&mut self.term.is_leader, is_leader) && is_leader {
            let title = format!("Node {by} became the controller");
            events.push(Event::of_change(About::Node(by), title, now_ms));
        }
        let decided = self.decide(&check, found, &config);
        let has_decided = !decided.is_empty();
        events.extend(decided);
        if let Ok(image) = access.metadata().image(Operation::Describe, Resource::Cluster) {
            events.extend(self.term.changes.detect(image, &nodes, now_ms));
        }
        let late = Vec::from_iter(self.term.minute.record(&nodes, now_ms));
        collector.append_history(HistoryPart { events, late }).await;
        if has_decided {
            collector.exchange_alerts(&others).await;
        }
        self.checked.send_replace(others);
    }

    /// Updates the alerts, logs their changes, and returns those.
    fn decide(
        &mut self,
        check: &Check<'_>,
        found: Vec<Finding>,
        config: &BrokerConfig,
    ) -> Vec<Event> {
        let mutes = config.mutes();
        let now_ms = check.now_ms;
        let is_muted = |finding: &Finding| mute_of(&mutes, finding, now_ms).is_some();
        // A drill must not page anyone. Alerts that are still open after the restore are sent then.
        let has_webhook =
            config.findings_webhook_file.is_some() && !self.collector.access().is_restoring();
        let policy = Policy { mutes: &mutes, level: webhook_level(config), has_webhook };
        let is_webhook_failing = self.collector.alerting().webhook_failure().is_some();
        let mut ledger = self.collector.alerting().ledger.lock();
        let Outcome { transitions, untracked } =
            self.term.tracker.update(&mut ledger, check, found, &policy);
        let open = ledger.alerts().filter(|alert| alert.is_open()).map(|alert| &alert.finding);
        let (muted, open): (Vec<_>, Vec<_>) = open.partition(|finding| is_muted(finding));
        let exported = Exported {
            open: open.iter().map(|finding| (finding.level, finding.key())).collect(),
            muted: muted.len() as u64,
            untracked: untracked as u64,
            waiting: ledger.due().len() as u64,
            is_webhook_failing,
        };
        drop(ledger);
        let before = std::mem::replace(&mut *self.exported.lock(), exported);
        if before.untracked == 0 && untracked > 0 {
            tracing::error!(
                untracked,
                "cannot open more alerts; `vltava doctor` still shows all findings"
            );
        }
        let event = |transition: &Transition| {
            log(transition, is_muted(&transition.finding), now_ms);
            let kind = if transition.has_ended { EventKind::Resolved } else { EventKind::Opened };
            Event::of_finding(kind, &transition.finding, transition.since_ms, now_ms)
        };
        transitions.iter().map(event).collect()
    }

    /// Copies the history of the leader of the metadata, so that it is not lost with that node.
    async fn copy_history(&mut self, leader: NodeId) {
        let now_ms = self.collector.access().clock().now().0;
        let time = (self.copied_to_ms - OVERLAP_MS).max(now_ms - COPIED_MS)..=now_ms;
        let query = queries::History { events: time.clone(), late: time };
        let Some(mut new) = self.collector.query_node(leader, &query).await else { return };
        let Ok(own) = self.collector.query_local(query).await else { return };
        self.copied_to_ms = now_ms;
        new.events.retain(|event| !own.events.contains(event));
        new.late.retain(|minute| !own.late.contains(minute));
        new.events.reverse();
        new.late.reverse();
        self.collector.append_history(new).await;
    }
}

impl Term {
    /// The findings about nodes that have not responded for longer than a restart may take.
    fn unresponsive(&mut self, nodes: &[i32], config: &BrokerConfig) -> Vec<Finding> {
        self.unresponsive.retain(|node, _| nodes.contains(node));
        let grace_ms = i64::from(config.findings_restart_grace_ms.max(UNRESPONSIVE_MS_MIN));
        let finding = |node: &i32| {
            let since = self.unresponsive.entry(*node).or_insert_with(Instant::now);
            let for_ms = since.elapsed().as_millis() as i64;
            (for_ms >= grace_ms).then(|| unresponsive_node(*node, for_ms))
        };
        nodes.iter().filter_map(finding).collect()
    }
}

/// The value of `findings.webhook.level`.
fn webhook_level(config: &BrokerConfig) -> Level {
    let mut levels = [Level::Critical, Level::Warning, Level::Info].into_iter();
    levels.find(|level| level.name() == config.findings_webhook_level).unwrap_or(Level::Warning)
}

fn log(transition: &Transition, is_muted: bool, now_ms: i64) {
    let Finding { level, rule, title, cause, steps, .. } = &transition.finding;
    if transition.has_ended {
        let lasted_s = now_ms.saturating_sub(transition.since_ms) / 1000;
        tracing::info!(finding = ?rule, lasted_s, "resolved: {title}");
    } else if is_muted {
        tracing::info!(finding = ?rule, "muted: {title}. {cause}");
    } else if *level == Level::Info {
        tracing::info!(finding = ?rule, "{title}. {cause}");
    } else {
        let command = steps.first().map_or("", |step| &step.command);
        tracing::warn!(finding = ?rule, %command, "{title}. {cause}");
    }
}
