//! Sends the events of this node and those of the metadata's outbox to the leader of the audit topic. The
//! first event creates the topic.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vltava_base::supervisor::Watchdog;
use vltava_metadata::audit::Event;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::image::AUDIT_TOPIC;
use vltava_metadata::restore::Phase;
use vltava_node::audit::topic::{AppendAudit, batch_of};
use vltava_node::peers::request::THIS_NODE;
use vltava_protocol::ids::PartitionIndex;

use crate::{Access, Node};

/// The pause in which events gather for a batch, and that after a failure.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a node that stops waits for its last events to be written, and how often it checks.
const FLUSH_MAX: Duration = Duration::from_secs(1);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts the services of the audit log.
pub fn start(node: &Arc<Node>) {
    // Other nodes may fill the outbox, even if this one audits nothing.
    node.supervisor.run("copy the audit events of the metadata", node, copy_outbox);
    if node.audit.is_enabled() {
        node.supervisor.run("write audit events", node, write_queue);
        node.supervisor.every("count audit events", interval(node), node, end_interval);
    }
}

/// Writes the counts and waits briefly for the queue, before a node stops.
pub async fn flush(node: &Node) {
    node.audit.end_interval();
    let waiting = &node.audit.metrics.waiting;
    let written = async {
        while waiting.get() > 0 {
            sleep(FLUSH_POLL_INTERVAL).await;
        }
    };
    if timeout(FLUSH_MAX, written).await.is_err() {
        tracing::warn!(
            events = waiting.get(),
            "cannot write the last audit events before the stop"
        );
    }
}

fn interval(node: &Node) -> Duration {
    Duration::from_millis(node.config.audit_interval_ms.unsigned_abs().into())
}

async fn end_interval(node: Arc<Node>) {
    node.audit.end_interval();
    if node.controller.group_zero().leadership().is_leader {
        apply_retention(&node).await;
    }
}

/// Gives the topic the retention that this node is configured with.
async fn apply_retention(node: &Node) {
    let key = "retention.ms";
    let wanted = node.config.audit_retention_ms.to_string();
    if node.metadata.image().topic(AUDIT_TOPIC).is_none_or(|it| it.config.get(key) == Some(&wanted))
    {
        return;
    }
    let change = ConfigChange {
        target: ConfigTarget::Topic(AUDIT_TOPIC.to_owned()),
        replaces: false,
        operations: vec![(key.to_owned(), ConfigOperation::Set(wanted.clone()))],
    };
    let event = node.audit.event_of_node(
        "topic.configure",
        format!("topic:{AUDIT_TOPIC}"),
        serde_json::json!({ "set": { key: wanted } }),
    );
    let controller = node.controller.auditing(vec![event]);
    if let Some(Err(error)) = controller.alter_configs(None, vec![change], false).await.pop() {
        tracing::warn!(%error, "cannot apply audit.retention.ms yet");
        node.partitions.log_dir().note_failure("apply audit.retention.ms", interval(node));
    }
}

async fn write_queue(node: Arc<Node>, watchdog: Watchdog) {
    loop {
        let events = node.audit.next_batch();
        let count = events.len();
        if count == 0 {
            node.audit.queued.notified().await;
            sleep(PAUSE).await;
            continue;
        }
        let _pass = watchdog.pass();
        if send(&node, events).await {
            node.audit.written(count);
        } else {
            sleep(PAUSE).await;
        }
    }
}

/// While this node leads the metadata, copies the outbox to the topic, and then empties it.
async fn copy_outbox(node: Arc<Node>, watchdog: Watchdog) {
    let is_due = || {
        !node.metadata.image().audit.is_empty()
            && node.controller.group_zero().leadership().is_leader
    };
    loop {
        node.metadata.until(|| !node.metadata.image().audit.is_empty()).await;
        sleep(PAUSE).await;
        while is_due() {
            let _pass = watchdog.pass();
            let events = batch_of(node.metadata.image().audit.iter());
            let Some(last) = events.last().map(|event| event.id.clone()) else { break };
            if !send(&node, events).await {
                break;
            }
            if let Err(error) = node.controller.remove_audit_events(&last).await {
                tracing::debug!(%error, "cannot remove copied audit events from the metadata yet");
                break;
            }
        }
        // A failure must not be remembered by a node that has nothing left to write.
        if !is_due() && node.audit.metrics.waiting.get() == 0 {
            node.audit.note_attempt(None);
        }
    }
}

/// Returns whether the topic has the events now.
async fn send(node: &Arc<Node>, events: Vec<Event>) -> bool {
    let count = events.len() as u64;
    let failure = append(node, events).await.err();
    let is_written = failure.is_none();
    node.audit.note_attempt(failure);
    if is_written {
        node.audit.metrics.written.inc_by(count);
    }
    is_written
}

async fn append(node: &Arc<Node>, events: Vec<Event>) -> Result<(), String> {
    if node.metadata.image().is_restoring_before(Phase::Recovering) {
        return Err(format!("{AUDIT_TOPIC} is being restored"));
    }
    let access = Access::new(node.clone(), THIS_NODE);
    let created = access.ensure_coordinators_topic(AUDIT_TOPIC).await;
    created.map_err(|error| format!("cannot create {AUDIT_TOPIC}: {error}"))?;
    let topic = node.metadata.image().topic(AUDIT_TOPIC).cloned();
    let leader = topic.and_then(|topic| access.leadership(&topic, PartitionIndex(0)).leader);
    let leader = leader.ok_or_else(|| format!("{AUDIT_TOPIC} has no leader"))?;
    let here =
        |it: AppendAudit| node.audit.appender.append(&node.partitions, it.events, node.clock.now());
    let sent = node.router.handle_at(&THIS_NODE, leader, AppendAudit { events }, here).await;
    sent.map_err(|code| {
        format!("node {leader} leads {AUDIT_TOPIC}, and fails with {}", code.name())
    })
}
