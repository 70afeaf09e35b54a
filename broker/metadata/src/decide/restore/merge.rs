//! Adds the metadata of the source to that of the target.
//!
//! Where both have a user, a setting, a quota or a worker, the target keeps its own. So the operator stays
//! logged in, and can override a value before the restore. It also makes a merge repeatable.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};
use vltava_storage::ids::ReplicaId;

use super::{Source, in_phase, rejection, unusable};
use crate::ClusterVersion;
use crate::config::BrokerConfig;
use crate::config::key::shown;
use crate::config::layers::{ConfigSource, Overrides};
use crate::config::mute::{MUTES, Mute};
use crate::config::topic::topic_key;
use crate::decide::{Balance, ControlError, check, follow, raise_schema_id};
use crate::image::{AUDIT_TOPIC, MetadataImage, PartitionImage, TopicKind};
use crate::records::{MetadataRecord, PartitionState};
use crate::restore::{Phase, Restore};
use crate::statements::Statement;

/// The most names in one note.
const NAMES_MAX: usize = 10;
/// The most audit events in one batch of group 0.
const EVENTS_PER_BATCH_MAX: usize = 100;

const KEPT: &str = "This cluster keeps its own version of";
const OMITTED: &str = "Settings that refer to the source's nodes or addresses are not restored";
const FEWER_REPLICAS: &str = "Until nodes are added, these topics have fewer replicas than in the source, \
    and accept writes even if that is below min.insync.replicas";
const ONE_REPLICA: &str = "As in the source, these topics have partitions with only one replica";
const EVENTS_DELETED: &str = "The events of this cluster from before the restore are deleted from";
const NODE_DEFAULTS: &str = "After `vltava restore finish`, records are deleted according to these settings \
    of the new nodes, which may differ from those of the source";
const SOURCES: &str = "Remote records are copied only after `vltava restore finish`. A source that still \
    runs can delete them once the point is older than its backup.retention.ms. Until the copy ends, all \
    nodes need";
const NO_STORE: &str = "Until store.url is set, these tiered topics keep all new records on the disks, and \
    depend on the store of the source";
const NO_FLOOR: &str = "The upgrade of this cluster is not finalized, so a partition that you add to one of \
    these topics can repeat the offsets and event ids of one that the source has added";
const LOWER_LIMITS: &str = "Unlike in the source, nodes with little memory have lower defaults for";

pub(super) struct Merged {
    /// The last one enters [`Phase::Loading`].
    pub(super) records: Vec<MetadataRecord>,
    /// See [`Restore::notes`].
    pub(super) notes: Vec<String>,
}

pub(super) fn merge(
    image: &MetadataImage,
    restore: &Restore,
    source: &Source,
    config: &BrokerConfig,
    balance: &Balance,
) -> Result<Merged, ControlError> {
    let source = &source.image;
    let founders: Vec<_> = balance.receivers.iter().map(|node| (0, *node)).collect();
    if founders.is_empty() {
        return Err(rejection("no node can take partitions: all are down, drained or full"));
    }
    let target = image.clone();
    let records = Vec::new();
    let notes = BTreeMap::new();
    let mut merger = Merger { source, restore, target, founders, records, notes };
    merger.push(in_phase(restore, Phase::Importing))?;
    for own in image.topics().filter(|topic| source.topic_by_id(topic.id).is_none()) {
        merger.note_if(own.kind() == TopicKind::Audit, EVENTS_DELETED, AUDIT_TOPIC);
        merger.push(MetadataRecord::TopicDeleted { id: own.id })?;
    }
    for record in source.snapshot() {
        if let Some(record) = merger.translate(record)? {
            merger.push(record)?;
        }
    }
    if source.version < ClusterVersion::V7 && image.version >= ClusterVersion::V7 {
        // As an upgrade, a restore does not change the results of queries.
        merger.target.keep_old_dialect();
        let config = Overrides::clone(&merger.target.cluster_config);
        merger.push(MetadataRecord::BrokerConfig { node: None, config })?;
    }
    if merger.target.topics().any(|topic| topic.was_tiered) {
        let urls: Vec<_> = [&restore.url].into_iter().chain(&*source.sources).cloned().collect();
        merger.notes.insert(SOURCES, urls.iter().cloned().collect());
        merger.push(MetadataRecord::Sources { urls })?;
    }
    merger.push_events()?;
    merger.push(in_phase(restore, Phase::Loading))?;
    merger.note_if(
        image.has_scaled_limits && !source.has_scaled_limits,
        LOWER_LIMITS,
        "user.max.*",
    );
    for topic in source.topics().filter(|topic| topic.was_tiered && !config.has_store()) {
        merger.note_if(is_selected(restore.topics.as_ref(), &topic.name), NO_STORE, &topic.name);
    }
    for setting in retention_of_node(&merger.target, config) {
        merger.note_if(true, NODE_DEFAULTS, &setting);
    }

    let layers = merger.target.layers(config.flags.node_id, &config.settings);
    let effective = config.effective(&layers).map_err(unusable)?;
    effective.check_reachable().map_err(unusable)?;
    let partitions = merger.target.partition_count();
    if partitions as i64 > effective.max_partitions {
        return Err(unusable(format!("it has {partitions} partitions: raise max.partitions")));
    }
    let notes = merger.notes.iter().map(|(text, names)| sentence(text, names)).collect();
    Ok(Merged { records: merger.records, notes })
}

struct Merger<'a> {
    source: &'a MetadataImage,
    restore: &'a Restore,
    /// The image after the `records`.
    target: MetadataImage,
    /// The nodes that can take partitions, each after the number that this merge has placed on it.
    founders: Vec<(usize, NodeId)>,
    records: Vec<MetadataRecord>,
    /// The names to which each note applies.
    notes: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Merger<'_> {
    /// The record that the target needs for one of the source's snapshot. The match has no wildcard, so that
    /// a new kind of record does not compile until it is decided whether it is restored.
    fn translate(
        &mut self,
        record: MetadataRecord,
    ) -> Result<Option<MetadataRecord>, ControlError> {
        use MetadataRecord as Record;
        let target = &self.target;
        Ok(match record {
            Record::Counters(counters) => {
                let next = counters.next_producer;
                (next > target.next_producer_id).then_some(Record::ProducerIds { next })
            }
            Record::SchemaIds { highest } => raise_schema_id(target, highest),
            Record::TopicState { name, id, partitions, config } => {
                self.lacks(&name, id).then(|| {
                    let partitions = self.place(&name, &partitions);
                    Record::TopicState { name, id, partitions, config }
                })
            }
            Record::Unconfirmed { id }
            | Record::WasTiered { id }
            | Record::Suspects { id, .. }
            | Record::TableOrphaned { id }
            | Record::TableCreated { id } => target.topic_by_id(id).is_some().then_some(record),
            Record::View { .. } => self.restore.topics.is_none().then_some(record),
            Record::Floor { id, .. } => {
                let name = target.topic_by_id(id).map(|topic| topic.name.clone());
                let is_finalized = record.since() <= target.version;
                name.and_then(|name| {
                    self.note_if(!is_finalized, NO_FLOOR, &name);
                    is_finalized.then_some(record)
                })
            }
            Record::BrokerConfig { node: None, config } => {
                let own = Overrides::clone(&target.cluster_config);
                let config = self.portable(config);
                let config = self.overlay(config, own, "the cluster");
                Some(Record::BrokerConfig { node: None, config })
            }
            Record::BrokerConfig { node: Some(node), config } => {
                for key in config.keys() {
                    self.note_if(true, OMITTED, &format!("{key} of node {node}"));
                }
                None
            }
            Record::ResourceConfig { kind, name, config } => {
                let own = target.resource_configs.get(&(kind, name.clone())).cloned();
                let config = self.overlay(config, own.unwrap_or_default(), &name);
                Some(Record::ResourceConfig { kind, name, config })
            }
            Record::User { ref name, .. } => {
                let exists = target.users.contains_key(name);
                self.note_if(exists, KEPT, &format!("user {name}"));
                (!exists).then_some(record)
            }
            Record::Quota { ref entity, .. } => {
                let exists = target.quotas.get(entity).is_some();
                self.note_if(exists, KEPT, &format!("the quotas of {entity}"));
                (!exists).then_some(record)
            }
            Record::Worker { ref name, .. } => {
                let exists = target.workers.contains_key(name);
                self.note_if(exists, KEPT, &format!("worker {name}"));
                (!exists).then_some(record)
            }
            Record::Acls { .. } => Some(record),
            Record::Statement { name, state } => self.statement(name, state),
            Record::Owned { user, mut topics, mut groups } => {
                topics.retain(|id| target.topic_by_id(*id).is_some());
                groups.retain(|name| target.group_owner(name).is_none());
                let owns_any = !topics.is_empty() || !groups.is_empty();
                owns_any.then_some(Record::Owned { user, topics, groups })
            }
            Record::Restore { .. } => return Err(unusable("it was taken during a restore")),
            // The target keeps its identity, nodes, tokens and keys. Leaders raise the offset bounds
            // themselves, `merge` adds the events and the sources, and segments from before a restart are not
            // copied. No snapshot has the other kinds. Every reader of the store knows its login secret, so
            // the controller generates another one.
            Record::Cluster { .. }
            | Record::LoginSecret(_)
            | Record::Version { .. }
            | Record::Broker { .. }
            | Record::Sources { .. }
            | Record::Controllers { .. }
            | Record::StoreTokens { .. }
            | Record::StoreKeys(_)
            | Record::Restarted { .. }
            | Record::OffsetsUsed { .. }
            | Record::Audit { .. }
            | Record::BrokerRemoved { .. }
            | Record::Topic { .. }
            | Record::Partitions { .. }
            | Record::Replicas { .. }
            | Record::Apart { .. }
            | Record::TopicConfig { .. }
            | Record::TopicDeleted { .. }
            | Record::ViewsDropped(_)
            | Record::Purged { .. }
            | Record::AuditCopied { .. }
            | Record::SkippedRecord { .. }
            | Record::ProducerIds { .. }
            | Record::Started { .. } => None,
        })
    }

    /// The record of a statement, if it is part of the restore, and is not imported yet.
    fn statement(&self, name: String, mut state: Option<Box<Statement>>) -> Option<MetadataRecord> {
        // Nodes wait until their metadata has passed a revision, so it must be an offset of this log.
        if let Some(state) = &mut state {
            state.revision = self.target.applied;
        }
        let is_lacking =
            self.restore.topics.is_none() && !self.target.statements.contains_key(&name);
        is_lacking.then_some(MetadataRecord::Statement { name, state })
    }

    /// Whether a topic is part of the restore, and is not imported yet.
    fn lacks(&self, name: &str, id: TopicId) -> bool {
        is_selected(self.restore.topics.as_ref(), name) && self.target.topic_by_id(id).is_none()
    }

    /// Gives each partition a founder: on the node of its placement group, or else round-robin from the
    /// emptiest node on. The balancer later adds the other replicas on other racks.
    fn place(&mut self, name: &str, partitions: &[PartitionState]) -> Vec<PartitionState> {
        let nodes = self.target.brokers.len();
        let factors = || partitions.iter().map(|it| usize::from(it.replication_factor));
        self.note_if(factors().any(|factor| factor > nodes), FEWER_REPLICAS, name);
        let stays_single = !TopicKind::of(name).grows_with_cluster() && factors().any(|it| it == 1);
        self.note_if(nodes > 1 && stays_single, ONE_REPLICA, name);

        let group = self.source.placement_group(name).into_iter();
        let group: Vec<_> =
            group.filter_map(|it| self.target.topic_by_id(it.id)).map(|it| &**it).collect();
        self.founders.sort_unstable();
        let mut placed = Vec::new();
        for (index, before) in partitions.iter().enumerate() {
            let anchor =
                follow::anchor_of(&group, PartitionIndex(index as i32)).unwrap_or_default();
            let at = self.founders.iter().position(|(_, node)| anchor.contains(node));
            let at = at.unwrap_or(index % self.founders.len());
            let (count, node) = &mut self.founders[at];
            *count += 1;
            let founder = ReplicaId(self.target.next_replica_id + index as u64);
            placed.push(PartitionState {
                replication_factor: before.replication_factor.max(1),
                losses: before.losses,
                ..PartitionState::from(&PartitionImage::new(vec![(founder, *node)]))
            });
        }
        placed
    }

    /// The settings of the cluster, without those that would affect the wrong nodes or lock the operator out.
    fn portable(&mut self, mut config: Overrides) -> Overrides {
        config.retain(|key, value| {
            let is_local =
                key == "cluster.drain.nodes" || (key == "max.connections.per.ip" && value == "0");
            self.note_if(is_local, OMITTED, key);
            !is_local
        });
        if let Some(mutes) = config.get_mut(MUTES) {
            let is_of_node = |entry: &&str| {
                entry
                    .parse::<Mute>()
                    .is_ok_and(|mute| mute.subject.is_some_and(|it| it.kind == "node"))
            };
            let (omitted, kept): (Vec<_>, Vec<_>) = mutes.split(',').partition(is_of_node);
            self.note_if(!omitted.is_empty(), OMITTED, "the mutes of nodes");
            *mutes = kept.join(",");
        }
        config
    }

    fn overlay(&mut self, mut config: Overrides, own: Overrides, resource: &str) -> Overrides {
        for (key, value) in own {
            let differs = config.get(&key).is_some_and(|other| *other != value);
            self.note_if(differs, KEPT, &format!("{key} of {resource}"));
            config.insert(key, value);
        }
        config
    }

    /// Adds the source's pending audit events after those of the target. They keep their ids, by which the
    /// audit topic recognizes those that it has already.
    fn push_events(&mut self) -> Result<(), ControlError> {
        let known: BTreeSet<_> = self.target.audit.iter().map(|(it, _)| it.id.clone()).collect();
        let source = self.source;
        let events = source.audit.iter().filter(|(event, _)| !known.contains(&event.id));
        for (at, (event, _)) in events.enumerate() {
            // Events are in the batch of the record before them.
            if at.is_multiple_of(EVENTS_PER_BATCH_MAX) {
                self.push(in_phase(self.restore, Phase::Importing))?;
            }
            let number = self.target.audit.next_number();
            let event = Box::new(event.clone());
            self.push(MetadataRecord::Audit { number, event })?;
        }
        Ok(())
    }

    fn push(&mut self, record: MetadataRecord) -> Result<(), ControlError> {
        check::check_one(&self.target, &record).map_err(unusable)?;
        self.target.apply(self.target.applied, record.clone()).map_err(unusable)?;
        self.records.push(record);
        Ok(())
    }

    fn note_if(&mut self, applies: bool, text: &'static str, name: &str) {
        if applies {
            self.notes.entry(text).or_default().insert(shown(name));
        }
    }
}

/// The settings of this node by which topics delete records. A backup does not have those of its nodes.
fn retention_of_node(image: &MetadataImage, config: &BrokerConfig) -> BTreeSet<String> {
    let layers = image.layers(config.flags.node_id, &config.settings);
    let mut settings = BTreeSet::new();
    for key in
        ["cleanup.policy", "retention.bytes", "retention.ms"].into_iter().filter_map(topic_key)
    {
        for topic in image.topics().filter(|topic| topic.kind() == TopicKind::Data) {
            if let Some(given) = layers.of_topic(key, &topic.config).first()
                && !matches!(given.source, ConfigSource::Topic | ConfigSource::Cluster)
                && given.value != "-1"
            {
                settings.insert(format!("{}={}", given.name, given.value));
            }
        }
    }
    // The nodes overwrite the retention of the audit log.
    let audit_ms = config.audit_retention_ms.to_string();
    if image.topic(AUDIT_TOPIC).is_some_and(|it| it.config.get("retention.ms") != Some(&audit_ms)) {
        settings.insert(format!("audit.retention.ms={audit_ms}"));
    }
    settings
}

/// Whether a restore of these [topics](Restore::topics) includes the topic `name`.
pub fn is_selected(topics: Option<&BTreeSet<String>>, name: &str) -> bool {
    topics.is_none_or(|names| match TopicKind::of(name) {
        TopicKind::Data => names.contains(name),
        kind => !kind.belongs_to_pipeline(),
    })
}

/// One of the [notes](Restore::notes): a text, and the first of the names to which it applies.
pub fn sentence(text: &str, names: &BTreeSet<String>) -> String {
    let first: Vec<_> = names.iter().take(NAMES_MAX).map(String::as_str).collect();
    match names.len() - first.len() {
        0 => format!("{text}: {}.", first.join(", ")),
        more => format!("{text}: {}, and {more} more.", first.join(", ")),
    }
}
