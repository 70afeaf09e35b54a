//! Sends the messages that are due after each check, and records those that the webhook accepts. It is a task
//! of its own, so that a slow webhook does not delay checks.

use std::collections::HashSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use vltava_base::supervisor::Watchdog;
use vltava_base::tasks::spawn_blocking;
use vltava_findings::alerts::{Key, Message};
use vltava_protocol::ids::NodeId;

use super::webhook::{Webhook, WebhookError};
use crate::collect::Collector;

/// The most requests after one check. Slack allows about one per second.
const MESSAGES_MAX: usize = 20;
/// Alertmanager resolves an alert that is not repeated for five minutes (`resolve_timeout`).
const REPEAT_INTERVAL: Duration = Duration::from_mins(1);
/// A slow delivery reports its progress to the other nodes this often, so that a successor repeats little.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Delivery {
    collector: Collector,
    /// The value of `findings.webhook.file`.
    path: String,
    /// The alerts whose messages the webhook has rejected. They go last, so that they block no others.
    rejected: HashSet<Key>,
    repeated_at: Option<Instant>,
}

impl Delivery {
    pub(super) fn new(collector: Collector, path: String) -> Self {
        Self { collector, path, rejected: HashSet::new(), repeated_at: None }
    }

    /// Delivers whenever `checks` gets the other nodes that have responded to a check.
    pub(super) async fn run(
        mut self,
        mut checks: watch::Receiver<Vec<NodeId>>,
        watchdog: Watchdog,
    ) {
        while checks.changed().await.is_ok() {
            let _pass = watchdog.pass();
            let others = checks.borrow_and_update().clone();
            let error = self.deliver(&others).await.err();
            if self.collector.alerting().note_delivery(error.as_ref().map(ToString::to_string)) {
                if let Some(error) = error {
                    tracing::error!(%error, "cannot send alerts to the webhook; retrying after each check");
                } else {
                    tracing::info!("the webhook accepts alerts again");
                }
            }
        }
    }

    async fn deliver(&mut self, others: &[NodeId]) -> Result<(), WebhookError> {
        let path = self.path.clone();
        let webhook = spawn_blocking(move || Webhook::read(&path)).await??;
        let mut due = self.collector.alerting().ledger.lock().due();
        let keys: HashSet<_> = due.iter().map(|message| message.finding.key()).collect();
        self.rejected.retain(|key| keys.contains(key));
        let mut result = Ok(());
        if !due.is_empty() {
            due.sort_by_cached_key(|message| self.rejected.contains(&message.finding.key()));
            due.truncate(MESSAGES_MAX);
            // A successor must know of every alert that the webhook may have.
            self.collector.exchange_alerts(others).await;
            result = self.send_each(&webhook, due, others).await;
            self.collector.exchange_alerts(others).await;
        }
        if webhook.is_alertmanager()
            && self.repeated_at.is_none_or(|at| at.elapsed() >= REPEAT_INTERVAL)
        {
            let (repeats, now_ms) =
                (self.collector.alerting().ledger.lock().repeats(), self.now_ms());
            spawn_blocking(move || webhook.send(&repeats, now_ms)).await??;
            self.repeated_at = Some(Instant::now());
        }
        result
    }

    async fn send_each(
        &mut self,
        webhook: &Webhook,
        due: Vec<Message>,
        others: &[NodeId],
    ) -> Result<(), WebhookError> {
        let mut result = Ok(());
        let node = self.collector.access().node_id().0;
        let mut exchanged_at = Instant::now();
        for message in due {
            if exchanged_at.elapsed() >= PROGRESS_INTERVAL {
                self.collector.exchange_alerts(others).await;
                exchanged_at = Instant::now();
            }
            let webhook = webhook.clone();
            let sent = [message.clone()];
            let now_ms = self.now_ms();
            match spawn_blocking(move || webhook.send(&sent, now_ms)).await? {
                Ok(()) => self.collector.alerting().ledger.lock().acknowledge(
                    &message,
                    self.now_ms(),
                    node,
                ),
                Err(error) if error.may_concern_only_the_message() => {
                    self.rejected.insert(message.finding.key());
                    result = Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        result
    }

    fn now_ms(&self) -> i64 {
        self.collector.access().clock().now().0
    }
}
