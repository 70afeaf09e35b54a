//! Checks the cluster periodically, and reports findings when they open and when they are resolved.
//!
//! ```text
//! stats of all nodes ──> findings ──> opened, resolved ──> log · webhook · history · /metrics
//! metadata, clients ───> changes ────────────────────────> history
//! lags ────────────────> the greatest of each minute ────> history
//! ```
//!
//! Only the leader of the metadata checks, so that each finding is reported once. The interval grows when a
//! check is slow, up to a minute. The other nodes copy the leader's history, so that the next leader
//! continues with the same open findings.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_findings::rules::{About, Commands, Level, findings};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::tasks::Tasks;
use vltava_protocol::ids::NodeId;

use self::changes::ChangeDetector;
use self::late_groups::CurrentMinute;
use self::open_findings::{FindingMetrics, OpenFindings};
use self::webhook::Webhook;
use crate::collect::history::{self, Event, EventKind, HISTORY_MS, HistoryPart};
use crate::collect::visible::hide_records;
use crate::collect::{Collector, Responses, queries};

mod changes;
mod late_groups;
mod open_findings;
mod webhook;

/// The shortest and the longest time between two checks.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_mins(1);
/// Within these limits, the interval is so many times as long as the last check took.
const INTERVAL_FACTOR: u32 = 200;
/// A node that was down copies the history of this time.
const COPIED_MS: i64 = 86_400_000;
/// Entries are written up to this long after their timestamp.
const OVERLAP_MS: i64 = 120_000;
/// Alertmanager resolves an alert that is not repeated for five minutes (`resolve_timeout`).
const REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// The background task that checks the cluster. Dropping it stops the task.
#[derive(Debug)]
pub struct Alerts {
    _task: Tasks,
}

impl Alerts {
    /// Starts the task on the current runtime. `collector` must have the rights of the node itself.
    pub fn start(collector: &Collector) -> Self {
        let open = Arc::<OpenFindings>::default();
        collector.access().metrics().gather(FindingMetrics::new(&open));
        let checker = Checker {
            collector: collector.clone(),
            open,
            changes: ChangeDetector::default(),
            minute: CurrentMinute::default(),
            is_leader: false,
            copied_to_ms: 0,
            webhook: Webhook::configured(collector.access().config()),
            repeated_at: Instant::now(),
        };
        let mut task = Tasks::default();
        task.spawn_boxed(Box::pin(checker.run()));
        Self { _task: task }
    }
}

struct Checker {
    collector: Collector,
    open: Arc<OpenFindings>,
    changes: ChangeDetector,
    minute: CurrentMinute,
    /// Whether this node led the metadata at the last check.
    is_leader: bool,
    /// Up to when the history of the leader is copied.
    copied_to_ms: i64,
    webhook: Option<Webhook>,
    /// When the open findings were last repeated for Alertmanager.
    repeated_at: Instant,
}

impl Checker {
    async fn run(mut self) {
        let mut interval = INTERVAL_MIN;
        loop {
            tokio::time::sleep(interval).await;
            let started = Instant::now();
            let cluster = self.collector.access().cluster(Operation::Describe);
            let leadership = cluster.expect("the node has all rights").group_zero().leadership();
            if leadership.is_leader {
                self.check().await;
            } else {
                self.open.clear();
                self.changes = ChangeDetector::default();
                self.is_leader = false;
                if let Some(leader) = leadership.leader {
                    self.copy_history(leader).await;
                }
            }
            interval = (started.elapsed() * INTERVAL_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX);
        }
    }

    async fn check(&mut self) {
        let access = self.collector.access();
        let Responses { parts: mut nodes, down, .. } =
            self.collector.query_all(queries::Stats).await;
        // Parts of records must not reach webhooks or the history.
        for node in &mut nodes {
            hide_records(node, |_| false);
        }
        let now_ms = access.clock().now().0;
        let found = findings(&nodes, &down, &Commands::default());
        let mut events = Vec::new();
        if !std::mem::replace(&mut self.is_leader, true) {
            self.take_over(now_ms).await;
            let node = access.node_id();
            let title = format!("Node {node} became the controller");
            events.push(Event::of_change(About::Node(node.0), title, now_ms));
        }
        events.extend(self.open.update(found, now_ms));
        if let Ok(image) = access.metadata().image(Operation::Describe, Resource::Cluster) {
            events.extend(self.changes.detect(image, &nodes, now_ms));
        }
        events.iter().for_each(log);
        if let Some(webhook) = &self.webhook {
            webhook
                .send(events.iter().filter(|it| it.kind != EventKind::Changed).cloned().collect());
            if webhook.is_alertmanager() && self.repeated_at.elapsed() >= REPEAT_INTERVAL {
                self.repeated_at = Instant::now();
                webhook.send(self.open.all(now_ms));
            }
        }
        let late = Vec::from_iter(self.minute.record(&nodes, now_ms));
        self.collector.append_history(HistoryPart { events, late }).await;
    }

    /// Takes over the findings that the previous leader has reported, so that they are not reported again.
    async fn take_over(&self, now_ms: i64) {
        let query =
            queries::History { events: now_ms - HISTORY_MS..=now_ms, late: now_ms..=now_ms };
        let all = HistoryPart::merge(self.collector.query_all(query).await.parts);
        self.open.restore(history::open_findings(&all.events));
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

fn log(event: &Event) {
    let Event { title, cause, rule, .. } = event;
    match (event.kind, event.level) {
        (EventKind::Opened, Level::Critical | Level::Warning) => {
            let command = event.command.as_deref().unwrap_or_default();
            tracing::warn!(finding = ?rule, %command, "{title}. {cause}");
        }
        (EventKind::Opened, Level::Info) => tracing::info!(finding = ?rule, "{title}. {cause}"),
        (EventKind::Resolved, _) => {
            let lasted_s = (event.at_ms - event.since_ms) / 1000;
            tracing::info!(finding = ?rule, lasted_s, "resolved: {title}");
        }
        (EventKind::Changed, _) => {}
    }
}
