//! Removes the data that a caller is not authorized to see from the status of a pipeline. The crate
//! `vltava-monitor` applies the same rules to statistics, and lists the required permissions.
//!
//! A test of that crate fails for each new serialized field until its visibility is reviewed. The pattern for
//! `PipelineStatus` has no `..`, which also covers its other fields.

use vltava_metadata::image::TopicKind;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{base_name, namespace_of};
use vltava_protocol::format::Since;
use vltava_protocol::ids::CHANGELOG_PREFIX;
use vltava_streams::{NodeStatus, PipelineStatus, StatementInfo, TaskInfo, Wait, WaitReason};

use super::{Access, Metadata};

const STOP_REASON_HIDDEN: &str = "its reason may quote a record: see the log of the node";
/// The placeholder for the reason why a hidden statement has stopped.
pub const STATEMENT_HIDDEN: &str = "its reason may name a topic that you may not describe";
/// The placeholder for the error of a call to a worker.
pub const ERROR_HIDDEN: &str = "the response may quote a record, so it is not shown here";
/// The placeholder for a hidden topic name. It is not a valid name, so no command can act on it.
pub const TOPIC_HIDDEN: &str = "(hidden)";
/// The error for a request for records on an unprotected admin listener, which serves only statistics.
pub const RECORDS_HIDDEN: &str = "Records are hidden, because other machines can reach this listener, \
    and nobody has to log in. Set authorizer.class.name, use a listener on 127.0.0.1 without \
    console.url through ssh -L or kubectl port-forward, or set console.records.public=true.";

impl Access {
    /// The same access for a client of the PostgreSQL port.
    #[must_use]
    pub fn on_postgres_port(&self) -> Self {
        Self { is_postgres: true, ..self.clone() }
    }
}

/// Whether the caller's port, which is the admin listener or the PostgreSQL port, is restricted to local or
/// authenticated users. Through a reverse proxy, other machines also reach a listener on loopback.
pub fn is_protected(access: &Access) -> bool {
    let config = access.config();
    let (address, is_direct) = if access.is_postgres {
        (config.flags.postgres, true)
    } else {
        (config.flags.admin, config.console_url.is_empty())
    };
    address.is_none_or(|addr| addr.ip().is_loopback() && is_direct) || access.rejects()
}

/// Whether that port shows records to callers with the Read permission.
pub fn shows_records(access: &Access) -> bool {
    is_protected(access) || access.config().console_records_public
}

/// Whether a caller who may describe a pipeline may also see the name of `topic`, which the pipeline uses.
pub fn sees_pipeline_topic(topic: &str, metadata: &Metadata<'_>) -> bool {
    if namespace_of(topic).is_some_and(|it| metadata.hides_statement(base_name(it))) {
        return false;
    }
    // The name of a changelog ends with the name of its source topic.
    let changelog = topic.strip_prefix(CHANGELOG_PREFIX).and_then(|rest| rest.split_once('.'));
    let topic = changelog.map_or(topic, |(_, source)| source);
    // Other internal topics are parts of the pipeline.
    TopicKind::of(topic).is_internal()
        || metadata.may(Operation::Describe, Resource::Cluster)
        || metadata.may(Operation::Describe, Resource::Topic(topic.into()))
}

/// The topics that a pipeline reads, except the internal topics that connect its own tasks.
pub fn sources(status: &PipelineStatus) -> impl Iterator<Item = &str> {
    let topics = status.nodes.iter().filter(|node| node.is_source());
    let topics = topics.filter_map(|node| node.topic.as_deref());
    let topics = topics.chain(status.tasks.iter().map(|task| task.topic.as_str()));
    topics.filter(|topic| namespace_of(topic).map(base_name) != Some(base_name(&status.name)))
}

/// Filters the status of a pipeline for the caller, and adds the SQL statement if the caller may see it.
pub fn hide_in_status(status: &mut PipelineStatus, access: &Access) {
    let metadata = access.metadata();
    let may_read = |topic: &str| metadata.may(Operation::Read, Resource::Topic(topic.into()));
    let may_use_secrets = metadata.missing_secret_of(&status.name).is_none();
    let sees_records = shows_records(access) && may_use_secrets && sources(status).all(may_read);
    hide_workers(status, &metadata, sees_records);
    if !sees_records {
        for task in &mut status.tasks {
            hide_stop_reason(&mut task.stopped);
            if task.sink.is_some() {
                hide_stop_reason(&mut task.error);
            }
        }
    }
    status.statement = metadata.visible_statement(&status.name).map(|statement| StatementInfo {
        warnings: Vec::new(),
        text: statement.text.clone(),
        owner: statement.owner_name().to_owned(),
        rebuild: metadata.rebuild_of(&status.name).cloned(),
    });
    if let Some(reason) = status.reason.as_mut().filter(|_| status.statement.is_none()) {
        STATEMENT_HIDDEN.clone_into(reason);
    }
    if metadata.hides_statement(&status.name) {
        status.nodes.clear();
        for task in &mut status.tasks {
            task.stores = Since::default();
            replace(&mut task.stopped, STATEMENT_HIDDEN);
        }
    }
    hide_pipeline_topics(status, &metadata);
}

/// Replaces the names of the topics that the caller may not see in the status of a pipeline.
fn hide_pipeline_topics(status: &mut PipelineStatus, metadata: &Metadata<'_>) {
    let PipelineStatus {
        // These fields require only the Describe permission on the pipeline.
        name: _,
        state: _,
        latency_us: _,
        turnaround_us: _,
        busy_seconds: _,
        group_taken: _,
        // This field is not serialized.
        unread: _,
        // `hide_in_status` has already filtered these fields.
        reason: _,
        statement: _,
        // These fields are filtered by topic.
        nodes,
        tasks,
        outputs,
        named_outputs,
    } = status;
    for node in nodes {
        hide_operator_topics(node, metadata);
    }
    for task in tasks {
        hide_task_topics(task, metadata);
        if names_hidden_topic(task.stopped.as_deref(), outputs, metadata)
            || names_hidden_topic(task.stopped.as_deref(), named_outputs, metadata)
        {
            replace(&mut task.stopped, STATEMENT_HIDDEN);
        }
    }
    for topic in outputs.iter_mut().chain(named_outputs) {
        hide_topic(topic, metadata);
    }
}

/// Whether the reason why a task has stopped names one of `topics` that the caller may not see.
pub fn names_hidden_topic(
    reason: Option<&str>,
    topics: &[String],
    metadata: &Metadata<'_>,
) -> bool {
    let Some(reason) = reason else { return false };
    topics
        .iter()
        .any(|topic| reason.contains(topic.as_str()) && !sees_pipeline_topic(topic, metadata))
}

fn hide_operator_topics(node: &mut NodeStatus, metadata: &Metadata<'_>) {
    let NodeStatus { topic, fields, .. } = node;
    fields.retain(|it| sees_pipeline_topic(&it.field.topic, metadata));
    if let Some(topic) = topic {
        hide_topic(topic, metadata);
    }
}

fn hide_task_topics(task: &mut TaskInfo, metadata: &Metadata<'_>) {
    let TaskInfo { topic, waits, .. } = task;
    hide_topic(topic, metadata);
    if let Some(wait) = waits.as_mut().filter(|wait| !is_for_worker(wait)) {
        hide_topic(&mut wait.topic, metadata);
    }
}

fn hide_topic(topic: &mut String, metadata: &Metadata<'_>) {
    if !sees_pipeline_topic(topic, metadata) {
        TOPIC_HIDDEN.clone_into(topic);
    }
}

/// Removes the workers that the caller may not see, and their responses, from the status of a pipeline.
fn hide_workers(status: &mut PipelineStatus, metadata: &Metadata<'_>, sees_records: bool) {
    let hides_names = metadata.hides_statement(&status.name);
    for task in &mut status.tasks {
        if hides_names {
            task.inboxes.clear();
            if let Some(wait) = task.waits.as_mut().filter(|wait| is_for_worker(wait)) {
                TOPIC_HIDDEN.clone_into(&mut wait.topic);
            }
        }
        for inbox in &mut task.inboxes {
            let denial = worker_denial(&inbox.worker, metadata);
            if let Some(denial) = &denial {
                replace(&mut inbox.outage, denial);
            }
            let hidden = denial.as_deref().or((!sees_records).then_some(ERROR_HIDDEN));
            if let Some(reason) = hidden {
                replace(&mut inbox.error, reason);
            }
            let others = inbox.also_failing.get_mut().into_iter().flatten();
            for event in inbox.failing.iter_mut().chain(others) {
                if let Some(reason) = hidden {
                    reason.clone_into(&mut event.error);
                }
                let topic = |origin: &str| origin.split('/').next().unwrap_or_default().to_owned();
                event.origin.take_if(|origin| !sees_pipeline_topic(&topic(origin), metadata));
            }
        }
    }
}

/// Why the caller may not see a worker, which need not exist.
pub fn worker_denial(worker: &str, metadata: &Metadata<'_>) -> Option<String> {
    let sees_all = metadata.may(Operation::Describe, Resource::Cluster);
    metadata.check_worker(worker).err().filter(|_| !sees_all)
}

/// Replaces a text, if there is one.
pub fn replace(text: &mut Option<String>, by: &str) {
    if let Some(text) = text {
        by.clone_into(text);
    }
}

/// Replaces the reason why a task has stopped, in which the task's code or sink may have quoted a record.
pub fn hide_stop_reason(stopped: &mut Option<String>) {
    if let Some(reason) = stopped {
        STOP_REASON_HIDDEN.clone_into(reason);
    }
}

/// Whether the `topic` of a wait is the name of a worker.
pub fn is_for_worker(wait: &Wait) -> bool {
    matches!(wait.reason, WaitReason::Worker | WaitReason::Event)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use serde_json::json;
    use vltava_metadata::security::{Caller, Policy};

    use super::*;

    /// Calls `test` for a caller without permissions on topics or workers.
    fn as_tenant(test: impl FnOnce(&Metadata<'_>)) {
        let caller = Caller::anonymous(Ipv4Addr::LOCALHOST.into());
        let policy = Policy { is_enforced: true, ..Policy::open() };
        test(&Metadata::new(Arc::default(), &caller, &policy));
    }

    #[test]
    fn status_of_a_visible_pipeline_does_not_reveal_its_topics() {
        let quantiles = json!({ "count": 0, "p50": 0, "p99": 0, "p999": 0, "max": 0 });
        let status = json!({
            "name": "shop", "state": "running", "outputs": ["secret"], "named_outputs": ["secret"],
            "latency_us": quantiles, "turnaround_us": quantiles, "busy_seconds": 0,
            "nodes": [{
                "name": "source-0", "operator": "source", "topic": "secret",
                "records": 0, "bytes": 0, "rejects": 0, "faults": 0, "micros": 0,
                "fields": [{ "topic": "secret", "name": "secret", "types": {} }],
            }],
            "tasks": [{
                "topic": "secret", "partition": 0, "position": 0, "committable_offset": 0,
                "lag": 0, "lag_ms": 0, "working_ms": 0, "kept_bytes": 0,
                "stopped": "secret-0 rejects a batch",
                "waits": { "reason": "changelog", "topic": "__streams.shop.secret", "partition": 0, "ms": 0 },
            }],
        });
        let mut status: PipelineStatus = serde_json::from_value(status).unwrap();
        as_tenant(|metadata| hide_pipeline_topics(&mut status, metadata));
        assert!(!format!("{status:?}").contains("secret"), "{status:?}");
    }

    #[test]
    fn status_of_a_visible_pipeline_does_not_reveal_its_worker_or_its_records() {
        let quantiles = json!({ "count": 0, "p50": 0, "p99": 0, "p999": 0, "max": 0 });
        let status = json!({
            "name": "shop", "state": "running", "outputs": [], "named_outputs": [], "nodes": [],
            "latency_us": quantiles, "turnaround_us": quantiles, "busy_seconds": 0,
            "tasks": [{
                "topic": "", "partition": 0, "position": 0, "committable_offset": 0,
                "lag": 0, "lag_ms": 0, "working_ms": 0, "kept_bytes": 0,
                "inboxes": [{
                    "step": "s", "worker": "score", "events": 1, "bytes": 1, "oldest_ms": 0, "calls": 0,
                    "outage": "cannot connect to 10.0.0.7", "error": "card 4111",
                    "failing": { "id": "a", "origin": "cards/0/1", "failures": 1, "ms": 0, "error": "4111" },
                    "also_failing": [{ "id": "b", "origin": "cards/0/2", "failures": 1, "ms": 0, "error": "4111" }],
                }],
            }],
        });
        let mut status: PipelineStatus = serde_json::from_value(status).unwrap();
        as_tenant(|metadata| hide_workers(&mut status, metadata, false));
        let shown = format!("{status:?}");
        assert!(!["10.0.0.7", "4111", "cards"].iter().any(|it| shown.contains(it)), "{shown}");
    }
}
