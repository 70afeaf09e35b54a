//! Removes the data that a caller is not authorized to see from statistics, reports and the history.
//!
//! | data | required permission |
//! | --- | --- |
//! | the name of a group, pipeline, topic or transactional id | Describe on it or on the cluster |
//! | the retention of a topic | DescribeConfigs on it; in findings, Describe on the cluster suffices |
//! | nodes, disks, clients, backups, the object store and the schema registry | Describe on the cluster |
//! | the status of a streams group | Describe on the cluster; in a report, on all its topics suffices |
//! | a throttled client | Describe on the cluster, unless the caller is the client's user |
//! | text that may quote a record | Read on its topic, and permission to use the secrets of its pipeline |
//! | a statement, and the reason why it has stopped | see [`Metadata::visible_statement`] |
//! | a worker | see `workers` |
//!
//! A test fails for a new serialized field, however deeply it is nested, until `visible/reviewed.txt` lists
//! it. The patterns for `NodeStats` and `Event` have no `..`, which also covers their other fields.

use vltava_access::Metadata;
pub use vltava_access::visible::{
    RECORDS_HIDDEN, hide_in_status, is_protected, sees_pipeline_topic, shows_records, sources,
};
use vltava_access::visible::{
    STATEMENT_HIDDEN, TOPIC_HIDDEN, hide_stop_reason, names_hidden_topic, replace,
};
use vltava_coordinator::group::streams::topology::Topology;
use vltava_findings::audit::AuditStats;
use vltava_findings::group_report::GroupReport;
use vltava_findings::rules::{About, Rule};
use vltava_findings::schemas::SchemaStats;
use vltava_findings::stats::{DiskStats, GroupStats, NodeStats, Observed, PipelineStats, WaitKind};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::format::Since;

use super::history::{Event, EventKind};

mod workers;

const STATUS_HIDDEN: &str = "the reason is hidden, because you may not describe all its topics";
const WAIT_HIDDEN: &str = "the cause is in a topic that you may not describe";

/// Removes all text that may quote a record, except for the topics for which `may_read` is true.
pub(crate) fn hide_records(stats: &mut NodeStats, may_read: impl Fn(&str) -> bool) {
    workers::hide_errors(stats, &may_read);
    for uneven in &mut stats.uneven {
        uneven.key = uneven.key.take().filter(|_| may_read(&uneven.topic));
    }
    for rejection in stats.clients.iter_mut().filter_map(|client| client.rejected.as_mut()) {
        rejection.reason.take_if(|_| !may_read(&rejection.topic));
    }
    for pipeline in &mut stats.pipelines {
        // The reasons are headers of the dead letters, so they require Read on the dead letter topic.
        if !pipeline.dead_letter_topic.as_deref().is_some_and(&may_read) {
            pipeline.reasons.clear();
        }
        if !pipeline.cannot_start && !pipeline.reads.iter().all(|topic| may_read(topic)) {
            hide_stop_reason(&mut pipeline.stopped);
        }
    }
}

/// Removes the names and details that the caller may not see from the statistics of a node.
pub(crate) fn hide_names(stats: &mut NodeStats, metadata: &Metadata<'_>) {
    for pipeline in &mut stats.pipelines {
        if pipeline.cannot_start && metadata.visible_statement(&pipeline.name).is_none() {
            pipeline.stopped = Some(STATEMENT_HIDDEN.to_owned());
        } else if !pipeline.cannot_start && metadata.missing_secret_of(&pipeline.name).is_some() {
            hide_stop_reason(&mut pipeline.stopped);
        }
    }
    workers::hide_in_stats(stats, metadata);
    if !metadata.may(Operation::Describe, Resource::Cluster) {
        restrict_to_own_resources(stats, metadata);
    }
}

/// Filters the statistics of a node for a caller without the Describe permission on the cluster.
fn restrict_to_own_resources(stats: &mut NodeStats, metadata: &Metadata<'_>) {
    let NodeStats {
        // These fields contain only numbers and node ids, and stay unchanged.
        node: _,
        now_ms: _,
        measured_ms: _,
        records_in_per_s: _,
        bytes_in_per_s: _,
        bytes_out_per_s: _,
        connections: _,
        behind: _,
        leaderless: _,
        unreachable: _,
        leads: _,
        replicas: _,
        moving: _,
        groups_omitted: _,
        group_shards: _,
        group_shards_total: _,
        writing_producers: _,
        // `hide_names` has already filtered this field.
        workers: _,
        // These fields are filtered by resource or by user.
        groups,
        pipelines,
        uneven,
        transactions,
        throttled,
        limits,
        // These fields describe the cluster.
        problems,
        disk,
        blocked_compactions,
        blocked_replicas,
        clients,
        apart_inputs,
        schemas,
        audit,
        alerting,
        provider_outage,
        upgrade,
        backup,
        tiering,
        observed,
    } = stats;

    let may_describe = |resource: Resource<'_>| metadata.may(Operation::Describe, resource);
    let sees_topic = |name: &str| may_describe(Resource::Topic(name.into()));
    groups.retain(|group| may_describe(Resource::Group(&group.name)));
    for group in groups {
        hide_in_group(group, &sees_topic);
        hide_retention(group, metadata);
    }
    pipelines.retain(|pipeline| may_describe(Resource::Group(&pipeline.name)));
    for pipeline in pipelines {
        if !pipeline.cannot_start
            && names_hidden_topic(pipeline.stopped.as_deref(), &pipeline.writes, metadata)
        {
            replace(&mut pipeline.stopped, STATEMENT_HIDDEN);
        }
        hide_in_pipeline(pipeline, &sees_topic);
        hide_waits(pipeline, metadata);
        if metadata.hides_statement(&pipeline.name) {
            replace(&mut pipeline.stopped, STATEMENT_HIDDEN);
            pipeline.nodes.clear();
            pipeline.jumps.clear();
            pipeline.statement = Since::default();
            pipeline.scattered.fill(TOPIC_HIDDEN.to_owned());
        }
    }
    uneven.retain(|it| sees_topic(&it.topic));
    transactions.retain(|it| may_describe(Resource::TransactionalId(&it.transactional_id)));
    for transaction in transactions {
        transaction.topics.retain(|topic| sees_topic(topic));
    }
    throttled.retain(|client| client.user == metadata.caller().principal.name());
    limits.retain(|limit| limit.user == metadata.caller().principal.name());

    problems.clear();
    *disk = DiskStats::default();
    *blocked_compactions = None;
    *blocked_replicas = None;
    clients.clear();
    apart_inputs.clear();
    *schemas = SchemaStats::default();
    *audit = AuditStats::default();
    alerting.webhook_failure = None;
    *provider_outage = None;
    *upgrade = None;
    *backup = Since::default();
    *tiering = Since::default();
    *observed = Observed::default();
}

/// Removes the retention settings from a group's losses, unless the caller may see the topic's settings.
fn hide_retention(group: &mut GroupStats, metadata: &Metadata<'_>) {
    let losses = group.missed.iter_mut().chain(&mut group.at_risk);
    for loss in losses.filter(|loss| !sees_settings(&loss.topic, metadata)) {
        loss.retention_ms = None;
        loss.is_size_limited = false;
    }
}

/// Removes the topics for which `sees_topic` is false from the statistics of a group.
fn hide_in_group(group: &mut GroupStats, sees_topic: &dyn Fn(&str) -> bool) {
    let GroupStats { topics, missed, at_risk, queue, diagnosis, .. } = group;
    topics.retain(|topic| sees_topic(topic));
    missed.take_if(|loss| !sees_topic(&loss.topic));
    at_risk.take_if(|loss| !sees_topic(&loss.topic));
    let sees_partition =
        |tp: &String| tp.rsplit_once('-').is_some_and(|(topic, _)| sees_topic(topic));
    queue.full_partitions.retain(sees_partition);
    if let Some(not_ready) = diagnosis.not_ready.get_mut() {
        not_ready.detail = None;
    }
    if let Some(stall) = &mut diagnosis.stall {
        stall.positions.retain(|record| sees_topic(&record.topic));
    }
    if let Some(key) = &mut diagnosis.failing_key {
        key.position.take_if(|record| !sees_topic(&record.topic));
    }
}

/// Removes or replaces the topics for which `sees_topic` is false in the statistics of a pipeline.
fn hide_in_pipeline(pipeline: &mut PipelineStats, sees_topic: &dyn Fn(&str) -> bool) {
    let PipelineStats {
        reads, writes, statement, fails_at, jumps, dead_letter_topic, nodes, ..
    } = pipeline;
    reads.retain(|topic| sees_topic(topic));
    writes.retain(|topic| sees_topic(topic));
    let empty = statement.get_mut().and_then(|it| it.empty_partition.as_mut());
    if let Some((topic, _)) = empty.filter(|(topic, _)| !sees_topic(topic)) {
        TOPIC_HIDDEN.clone_into(topic);
    }
    let frozen = statement.get_mut().and_then(|it| it.frozen_input.get_mut());
    if let Some(topic) = frozen.filter(|topic| !sees_topic(topic)) {
        TOPIC_HIDDEN.clone_into(topic);
    }
    fails_at.take_if(|record| !sees_topic(&record.topic));
    jumps.retain(|jump| jump.field.as_ref().is_none_or(|field| sees_topic(&field.topic)));
    dead_letter_topic.take_if(|topic| !sees_topic(topic));
    for node in nodes {
        node.topic.take_if(|topic| !sees_topic(topic));
    }
}

/// Replaces the cause of each wait whose topic is also hidden in the status of the pipeline.
fn hide_waits(pipeline: &mut PipelineStats, metadata: &Metadata<'_>) {
    let waits = pipeline.waits.iter_mut().filter(|wait| wait.kind != WaitKind::Worker);
    for wait in waits.filter(|wait| !sees_pipeline_topic(&wait.topic, metadata)) {
        (wait.topic, wait.cause) = (TOPIC_HIDDEN.to_owned(), WAIT_HIDDEN.to_owned());
    }
}

/// Whether the caller may see the settings of a topic, and the values that are derived from them.
pub fn sees_settings(topic: &str, metadata: &Metadata<'_>) -> bool {
    metadata.may(Operation::DescribeConfigs, Resource::Topic(topic.into()))
}

/// Removes the topics that the caller may not see from the report on a group, as OffsetFetch does.
pub(super) fn hide_topics(
    report: &mut GroupReport,
    topology: Option<&Topology>,
    metadata: &Metadata<'_>,
) {
    if metadata.may(Operation::Describe, Resource::Cluster) {
        return;
    }
    let sees_topic = |name: &str| metadata.may(Operation::Describe, Resource::Topic(name.into()));
    let GroupReport { offsets, shared, members, streams, .. } = report;
    if let Some(detail) = streams.get_mut().and_then(|streams| streams.not_ready.as_mut())
        && topology.is_none_or(|topology| topology.topics().iter().any(|name| !sees_topic(name)))
    {
        STATUS_HIDDEN.clone_into(detail);
    }
    offsets.retain(|offset| sees_topic(&offset.topic));
    shared.retain(|partition| sees_topic(&partition.topic));
    for member in members {
        member.assignment.retain(|assigned| sees_topic(&assigned.topic));
    }
}

/// Filters an event of the history for the caller, and returns `None` if the whole event is hidden.
///
/// The text of an event was written for the operator, and cannot be filtered name by name. A caller without
/// the Describe permission on the cluster therefore sees at most the title.
pub fn event(event: Event, metadata: &Metadata<'_>) -> Option<Event> {
    let subject = match &event.about {
        About::Topic(name) => Resource::Topic(name.as_str().into()),
        About::Group(name) | About::Pipeline(name) => Resource::Group(name),
        About::Node(_) | About::Client(_) | About::User(_) | About::Subject(_) | About::Cluster => {
            Resource::Cluster
        }
    };
    if !metadata.may(Operation::Describe, subject) {
        return None;
    }
    if metadata.may(Operation::Describe, Resource::Cluster) {
        return Some(event);
    }
    let names_worker =
        [Rule::WorkerUnavailable, Rule::WorkerFailing, Rule::WorkerSlow].contains(&event.rule);
    let is_title_visible = match (event.kind, &event.about) {
        (_, About::Pipeline(name)) if names_worker => !metadata.hides_statement(name),
        // The title contains the values of settings.
        (EventKind::Changed, _) => metadata.may(Operation::DescribeConfigs, subject),
        // Other titles name users or transactional ids.
        (_, About::Topic(_)) => event.rule == Rule::PartitionsUneven,
        // These titles name partitions, fields or operators.
        _ => ![Rule::QueueFull, Rule::PipelineFieldChanged, Rule::PipelineJoinDrops]
            .contains(&event.rule),
    };
    let Event { at_ms, kind, since_ms, level, rule, title, about, cause: _, command: _ } = event;
    let cause = String::new();
    let command = None;
    is_title_visible.then_some(Event {
        at_ms,
        kind,
        since_ms,
        level,
        rule,
        title,
        cause,
        command,
        about,
    })
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use vltava_findings::rules::{Commands, findings};
    use vltava_findings::stats::backups::BackupStats;
    use vltava_findings::stats::{
        Diagnosis, FailingKey, FieldType, NotReady, PipelineJump, PipelineNode, PipelineWait,
        QueueStats, RecordLoss, RecordPosition, Stall, TransactionStats, UnevenTopic,
    };
    use vltava_metadata::records::MetadataRecord;
    use vltava_metadata::security::acl::{AclBinding, PatternType, Permission, ResourceType};
    use vltava_metadata::security::{Caller, Policy};
    use vltava_metadata::{ClusterVersion, MetadataImage};
    use vltava_protocol::ids::Offset;
    use vltava_samples::field_paths;
    use vltava_streams::PipelineStatus;

    use super::*;

    /// Calls `test` for a caller who may describe all groups and transactional ids, and nothing else.
    pub(super) fn as_tenant(test: impl FnOnce(&Metadata<'_>)) {
        let mut image = MetadataImage::default();
        let rule = |resource| AclBinding {
            resource,
            pattern: PatternType::Literal,
            name: "*".to_owned(),
            principal: "User:*".to_owned(),
            host: "*".to_owned(),
            operation: Operation::Describe,
            permission: Permission::Allow,
        };
        let added = [ResourceType::Group, ResourceType::TransactionalId].map(rule).into();
        image.apply(Offset(1), MetadataRecord::Acls { removed: Vec::new(), added }).unwrap();
        let caller = Caller::anonymous(Ipv4Addr::LOCALHOST.into());
        let image = Arc::new(image);
        let policy = Policy { is_enforced: true, ..Policy::open() };
        test(&Metadata::new(image, &caller, &policy));
    }

    fn stats() -> NodeStats {
        let topic = || "hidden".to_owned();
        let loss = || Some(RecordLoss { topic: topic(), ..RecordLoss::default() });
        let position = || RecordPosition { topic: topic(), ..RecordPosition::default() };
        let not_ready = NotReady { detail: Some(topic()), ..NotReady::default() };
        let diagnosis = Diagnosis {
            not_ready: Since::new(ClusterVersion::V6, not_ready),
            stall: Some(Stall { positions: vec![position()], ..Stall::default() }),
            failing_key: Some(FailingKey { position: Some(position()), ..FailingKey::default() }),
            ..Diagnosis::default()
        };
        let group = GroupStats {
            topics: vec![topic()],
            missed: loss(),
            at_risk: loss(),
            queue: QueueStats { full_partitions: vec![topic() + "-0"], ..QueueStats::default() },
            diagnosis,
            ..GroupStats::default()
        };
        let field = Some(FieldType { topic: topic(), name: topic(), kind: "null".to_owned() });
        let pipeline = PipelineStats {
            jumps: vec![PipelineJump { field, ..PipelineJump::default() }],
            stopped: Some("card 4111 is invalid".to_owned()),
            fails_at: Some(RecordPosition { topic: topic(), ..RecordPosition::default() }),
            reasons: vec![("card 4111 has expired".to_owned(), 1)],
            dead_letter_topic: Some(topic()),
            nodes: vec![PipelineNode { topic: Some(topic()), ..PipelineNode::default() }],
            reads: vec![topic()],
            writes: vec![topic()],
            ..PipelineStats::default()
        };
        let backup = BackupStats { url: Some("s3://hidden".to_owned()), ..BackupStats::default() };
        let key = Some(("card 4111".to_owned(), 0.9));
        NodeStats {
            backup: Since::new(ClusterVersion::V6, backup),
            groups: vec![group],
            pipelines: vec![pipeline],
            uneven: vec![UnevenTopic { topic: topic(), key, ..UnevenTopic::default() }],
            transactions: vec![TransactionStats { topics: vec![topic()], ..Default::default() }],
            ..NodeStats::default()
        }
    }

    #[test]
    fn visibility_of_every_nested_field_is_reviewed() {
        let mut paths = field_paths::<NodeStats>("stats");
        paths.extend(field_paths::<GroupReport>("report"));
        paths.extend(field_paths::<PipelineStatus>("status"));
        assert!(paths.contains("stats.groups.diagnosis.stall.positions.topic"));
        let lines = include_str!("visible/reviewed.txt").lines();
        for (object, fields) in lines.filter_map(|line| line.split_once(": ")) {
            for field in fields.split(' ') {
                paths.remove(&format!("{object}.{field}"));
            }
        }
        assert!(paths.is_empty(), "visible/reviewed.txt lacks these fields: {paths:?}");
    }

    #[test]
    fn quotes_of_records_need_permission_to_read_their_topic() {
        for (may_read, quotes) in [(true, 3), (false, 0)] {
            let mut stats = stats();
            hide_records(&mut stats, |_| may_read);
            assert_eq!(format!("{stats:?}").matches("4111").count(), quotes, "{stats:?}");
        }
    }

    #[test]
    fn visible_group_does_not_reveal_its_topics() {
        as_tenant(|metadata| {
            let mut stats = stats();
            stats.pipelines[0].stopped = Some("hidden-0 rejects a batch".to_owned());
            hide_names(&mut stats, metadata);
            let counts = (stats.groups.len(), stats.pipelines.len(), stats.transactions.len());
            assert_eq!(counts, (1, 1, 1));
            assert!(!format!("{stats:?}").contains("hidden"), "{stats:?}");
        });
    }

    #[test]
    fn wait_names_an_internal_topic_unless_that_reveals_a_hidden_one() {
        for (topic, is_hidden) in
            [("in", true), ("__streams.shop.in", true), ("__repartition.shop.by-key", false)]
        {
            let waits = vec![PipelineWait { topic: topic.to_owned(), ..PipelineWait::default() }];
            let mut pipeline = PipelineStats { waits, ..PipelineStats::default() };
            as_tenant(|metadata| hide_waits(&mut pipeline, metadata));
            assert_eq!(pipeline.waits[0].cause == WAIT_HIDDEN, is_hidden, "{topic}");
        }
    }

    #[test]
    fn history_of_a_visible_group_does_not_reveal_its_topics() {
        as_tenant(|metadata| {
            let found = findings(&[stats()], &[], &Commands::default());
            let events = found.iter().map(|it| Event::of_finding(EventKind::Opened, it, 0, 0));
            let events: Vec<_> = events.filter_map(|it| event(it, metadata)).collect();
            assert!(events.iter().any(|event| event.rule == Rule::RecordsMissed), "{events:?}");
            assert!(!format!("{events:?}").contains("hidden"), "{events:?}");
        });
    }
}
