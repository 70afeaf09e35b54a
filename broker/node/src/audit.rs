//! The audit log of a node: what is on its way to the topic `__audit`.
//!
//! ```text
//! metadata change ──> the same batch of group 0 ──> outbox of the image ──┐
//!                                                                         ├──> leader of the topic
//! other changes, logins, permission checks ─> tally ──> queue ────────────┘    (drops repeated ids)
//! ```
//!
//! `access` reports the events, and `background::audit` sends them. **Invariant:** reporting never waits.
//! What does not fit is dropped and counted.
//!
//! The outbox survives every crash. The tally and the queue are in memory: a crash loses them.

use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use vltava_base::clock::Clock;
use vltava_base::limits::quotas::AuditQuota;
use vltava_base::telemetry::metrics::AuditMetrics;
use vltava_client::security::random;
use vltava_metadata::audit::{Event, Kind};
use vltava_metadata::config::BrokerConfig;
use vltava_protocol::ids::{NodeId, Timestamp};

use self::budgets::Budgets;
use self::queue::Queue;
pub use self::tally::Limits;
use self::tally::{Counted, Tally};
use self::topic::Appender;
use crate::peers::request::THIS_NODE;

mod budgets;
pub mod details;
mod queue;
mod tally;
pub mod topic;

/// Collects the events of this node.
#[derive(Debug)]
pub struct Audit {
    is_enabled: bool,
    node: NodeId,
    clock: Arc<Clock>,
    pub metrics: AuditMetrics,
    /// The first part of each id: random, for this run of the node.
    run: u64,
    next_id: AtomicU64,
    tally: Tally,
    pub budgets: Budgets,
    pub quota: AuditQuota,
    queue: Mutex<Queue>,
    /// Notified when the queue gets an event.
    pub queued: Notify,
    pub appender: Appender,
    status: Mutex<AuditStatus>,
}

/// What has gone wrong with the audit log of this node. Times are those of the steady clock.
#[derive(Clone, Debug, Default)]
pub struct AuditStatus {
    /// The events that were dropped since the start, and when the last one was.
    pub dropped: Option<(u64, Timestamp)>,
    /// Since when events cannot be written, and the latest reason.
    pub stalled: Option<(Timestamp, String)>,
}

impl Audit {
    pub fn new(config: &BrokerConfig, clock: Arc<Clock>, metrics: AuditMetrics) -> Self {
        let interval = Duration::from_millis(config.audit_interval_ms.unsigned_abs().into());
        Self {
            is_enabled: config.audit_enable.unwrap_or(!config.authorizer_class_name.is_empty()),
            node: config.flags.node_id,
            clock,
            metrics,
            run: u64::from_le_bytes(random()),
            next_id: AtomicU64::new(0),
            tally: Tally::new(),
            budgets: Budgets::default(),
            quota: AuditQuota::new(interval),
            queue: Mutex::default(),
            queued: Notify::new(),
            appender: Appender::default(),
            status: Mutex::default(),
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub fn status(&self) -> AuditStatus {
        self.status.lock().clone()
    }

    /// A successful event that happens now on this node.
    pub fn event(&self, kind: Kind, action: &str, resource: String) -> Event {
        Event {
            id: self.new_id(),
            timestamp: self.clock.now().0,
            node: self.node.0,
            kind,
            action: action.to_owned(),
            resource,
            count: 1,
            ..Event::default()
        }
    }

    /// A change that this node makes because of its settings.
    pub fn event_of_node(&self, action: &str, resource: String, details: Value) -> Event {
        let user = Some(THIS_NODE.principal.to_string());
        Event {
            user,
            details: details::members(details),
            ..self.event(Kind::Change, action, resource)
        }
    }

    pub fn new_id(&self) -> String {
        format!("{:016x}-{}", self.run, self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Reports an occurrence. Occurrences with the same `key` are written individually up to a limit, and
    /// then counted. The number of keys with the same `category` is limited. `describe` is only called when
    /// the event is needed; if it returns `None`, the occurrence is ignored.
    pub fn report(
        &self,
        key: &impl Hash,
        category: &impl Hash,
        limits: Limits,
        describe: impl FnOnce() -> Option<Event>,
    ) {
        match self.tally.count(key, category, limits, describe) {
            Counted::Done => {}
            Counted::Individual(event) => self.enqueue(event),
            Counted::Dropped(event) => self.drop_event(&mut self.queue.lock(), &event),
        }
    }

    /// Moves the counts to the queue, and starts to count again.
    pub fn end_interval(&self) {
        self.budgets.reset();
        self.quota.sweep();
        for event in self.tally.take() {
            self.enqueue(Event { id: self.new_id(), ..event });
        }
    }

    /// Reports an event that is never summarized.
    pub fn enqueue(&self, event: Event) {
        let bytes = event.encode().len();
        let mut queue = self.queue.lock();
        if queue.has_room(&event, bytes) {
            queue.push(event, bytes);
            self.metrics.waiting.inc();
            self.queued.notify_one();
        } else {
            self.drop_event(&mut queue, &event);
        }
    }

    fn drop_event(&self, queue: &mut Queue, event: &Event) {
        if queue.count_drop(event) {
            let user = event.user.as_deref();
            tracing::error!(
                user,
                "dropping audit events: they arrive faster than they are written"
            );
        }
        let dropped = self.metrics.dropped.inc_by(event.count) + event.count;
        self.status.lock().dropped = Some((dropped, self.clock.steady()));
        self.queued.notify_one();
    }

    /// The oldest events of the queue, which stay there until they are [written](Self::written).
    pub fn next_batch(&self) -> Vec<Event> {
        let mut queue = self.queue.lock();
        let event = || self.event(Kind::Dropped, "drop", format!("node:{}", self.node));
        if queue.push_drops(event) {
            self.metrics.waiting.inc();
        }
        topic::batch_of(queue.iter())
    }

    /// Removes the first events from the queue.
    pub fn written(&self, events: usize) {
        self.queue.lock().pop(events);
        self.metrics.waiting.dec_by(events as i64);
    }

    /// Notes the result of an attempt to write. Only a change is logged.
    pub fn note_attempt(&self, failure: Option<String>) {
        let stalled = &mut self.status.lock().stalled;
        let since = stalled.as_ref().map(|(since, _)| *since);
        match (&failure, since) {
            (Some(reason), None) => {
                tracing::info!(reason, "cannot write the audit log; will retry");
            }
            (None, Some(_)) => tracing::info!("writing the audit log again"),
            _ => {}
        }
        *stalled = failure.map(|reason| (since.unwrap_or_else(|| self.clock.steady()), reason));
    }
}
