//! The controller's decisions: functions from an image and a request to records and a result.
//!
//! Pure: without clock, log or random source, except for what is passed in. The controller appends the
//! records and responds once they are committed. The rules are those of Kafka's `ReplicationControlManager`
//! and `ControllerApis`.

use std::collections::BTreeMap;
use std::ops::Range;

use vltava_protocol::ids::{METADATA_TOPIC, NodeId, PartitionIndex, TopicId, TopicName};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use crate::ClusterVersion;
use crate::config::layers::Overrides;
use crate::config::stored::Stored;
use crate::config::topic::PLACEMENT_FOLLOWS;
use crate::config::{BrokerConfig, TopicConfig};
use crate::image::{
    AUDIT_TOPIC, BrokerInfo, MetadataImage, OFFSETS_TOPIC, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC,
    TopicImage, followed_in,
};
use crate::records::MetadataRecord;

mod balance;
pub mod check;
pub mod configs;
mod error;
pub mod follow;
mod internal;
pub mod limits;
mod partitions;
pub mod placement;
pub mod quotas;
mod reassign;
pub mod restore;
pub mod security;
pub mod statements;
mod tiering;
pub mod version;
pub mod views;
pub mod workers;

pub use balance::{Balance, rebalance};
pub use error::{AssignmentError, ControlError, InvalidName};
pub use partitions::{MorePartitions, create_partitions};
pub use reassign::{
    Damaged, Reassignment, finish, forget_leaving, reassign, replace, restart_empty, unregister,
};

/// The maximum number of partitions that one request may create
/// (`ReplicationControlManager.MAX_PARTITIONS_PER_BATCH`).
pub const PARTITIONS_PER_REQUEST_MAX: usize = 10_000;

/// The maximum number of topics, partitions, users or other resources that one request may change
/// (`QuorumController.MAX_RECORDS_PER_USER_OP`).
pub const RESOURCES_PER_REQUEST_MAX: usize = 10_000;

/// The number of producer ids that a node reserves at a time (`ProducerIdsBlock.PRODUCER_ID_BLOCK_SIZE`).
pub const PRODUCER_ID_BLOCK: i64 = 1000;

/// Stands for the broker's default in a request.
const DEFAULT: i32 = -1;
/// The replication factor if none is configured and there are enough nodes.
const REPLICAS: usize = 3;

/// A topic as a request describes it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NewTopic {
    pub name: String,
    /// -1 for the broker's default.
    pub partitions: i32,
    /// -1 for the broker's default.
    pub replication_factor: i32,
    /// The nodes of each partition, if the request assigns them manually.
    pub assignments: Vec<(PartitionIndex, Vec<NodeId>)>,
    /// The configuration to set.
    pub configs: Vec<(String, Option<String>)>,
}

impl NewTopic {
    /// Whether it sets `placement.follows`.
    pub fn follows_another(&self) -> bool {
        self.configs.iter().any(|(key, _)| key == PLACEMENT_FOLLOWS)
    }
}

/// The result of creating a [`NewTopic`], or of only validating it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatedTopic {
    pub id: TopicId,
    pub partitions: i32,
    /// That of the first partition, if they differ.
    pub replication_factor: i16,
    /// The configuration that was set.
    pub config: Overrides,
}

/// A topic as a request names it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum TopicRef {
    Name(String),
    Id(TopicId),
}

/// The decision on one item of a request: the record to append, if anything changes, and the result to return
/// once it is committed.
pub type Decision<T> = Result<(Option<MetadataRecord>, T), ControlError>;

/// Decides on the topics of a CreateTopics request, each on its own. Later topics see earlier ones.
pub fn create_topics(
    image: &MetadataImage,
    topics: &[NewTopic],
    config: &BrokerConfig,
    new_id: &mut dyn FnMut() -> TopicId,
) -> Vec<Decision<CreatedTopic>> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for topic in topics {
        *counts.entry(&topic.name).or_default() += 1;
    }
    let total = total_partitions(topics, config);
    let mut image = image.clone();
    let mut decide = |topic: &NewTopic| {
        if counts[topic.name.as_str()] > 1 {
            return Err(ControlError::Duplicate(topic.name.clone()));
        }
        if total > PARTITIONS_PER_REQUEST_MAX {
            return Err(ControlError::TooManyPartitions(total));
        }
        let (record, created) = create_topic(&image, topic, config, new_id)?;
        let applied = image.applied;
        image.apply(applied, record.clone()).expect("a decided topic is new");
        Ok((Some(record), created))
    };
    topics.iter().map(&mut decide).collect()
}

/// The total number of requested partitions, ignoring invalid numbers.
pub fn total_partitions(topics: &[NewTopic], config: &BrokerConfig) -> usize {
    let partitions = |topic: &NewTopic| match topic.partitions {
        _ if !topic.assignments.is_empty() => topic.assignments.len(),
        DEFAULT => config.num_partitions.unsigned_abs() as usize,
        count => usize::try_from(count).unwrap_or(0),
    };
    topics.iter().map(partitions).fold(0, usize::saturating_add)
}

fn create_topic(
    image: &MetadataImage,
    topic: &NewTopic,
    config: &BrokerConfig,
    new_id: &mut dyn FnMut() -> TopicId,
) -> Result<(MetadataRecord, CreatedTopic), ControlError> {
    let name = topic.name.as_str();
    if name == METADATA_TOPIC {
        return Err(ControlError::Reserved);
    }
    TopicName::validate(name).map_err(|error| ControlError::name(name, error))?;
    if image.topic(name).is_some() {
        return Err(ControlError::Exists(name.to_owned()));
    }
    if let Some(existing) = image.colliding(name) {
        return Err(ControlError::Collides { name: name.to_owned(), existing: existing.clone() });
    }
    let layers = image.layers(config.flags.node_id, &config.settings);
    let entries = topic.configs.iter().map(|(key, value)| (key.as_str(), value.as_deref()));
    let overrides = internal::with_fixed_config(name, TopicConfig::normalize(entries, &layers)?)?;
    tiering::check_settings(image, name, &overrides, config)?;
    Stored::of_topic(&overrides).check_finalized(image.version)?;
    follow::check_setting(image, name, &overrides)?;
    views::check_topic(image, name, &overrides)?;
    let is_manual = !topic.assignments.is_empty();
    let mut placed =
        if is_manual { assigned(&image.brokers, topic)? } else { place(image, topic, config)? };
    if name == SCHEMAS_TOPIC && placed.len() != 1 {
        return Err(ControlError::RegistryPartitions);
    }
    // Topics may still follow an earlier one with this name.
    let member = followed_in(&overrides).unwrap_or(name);
    follow::place_with_group(image, member, 0, &mut placed, is_manual)?;

    let created = CreatedTopic {
        id: fresh(image, new_id),
        partitions: placed.len() as i32,
        replication_factor: placed.first().map_or(0, |nodes| nodes.len() as i16),
        config: overrides.clone(),
    };
    let record = MetadataRecord::Topic {
        name: name.to_owned(),
        id: created.id,
        partitions: with_ids(image, placed),
        config: overrides,
    };
    Ok((record, created))
}

/// Assigns a new id to each replica.
fn with_ids(image: &MetadataImage, placed: Vec<Vec<NodeId>>) -> Vec<Vec<(u64, i32)>> {
    let mut ids = image.next_replica_id..;
    let mut replicas = |nodes: Vec<NodeId>| -> Vec<(u64, i32)> {
        nodes.into_iter().map(|node| (ids.next().expect("2^64 ids"), node.0)).collect()
    };
    placed.into_iter().map(&mut replicas).collect()
}

/// A random topic id that is not in use.
fn fresh(image: &MetadataImage, new_id: &mut dyn FnMut() -> TopicId) -> TopicId {
    loop {
        let id = new_id();
        if id != TopicId::ZERO && image.relation_name(id).is_none() {
            return id;
        }
    }
}

/// Places the partitions of a topic that specifies only counts.
fn place(
    image: &MetadataImage,
    topic: &NewTopic,
    config: &BrokerConfig,
) -> Result<Vec<Vec<NodeId>>, ControlError> {
    let replication_factor = match topic.replication_factor {
        DEFAULT if config.settings.get("default.replication.factor").is_none() => {
            let nodes = image.controllers.members.iter().filter(|member| !member.leaves).count();
            nodes.clamp(1, REPLICAS) as i32
        }
        DEFAULT => config.default_replication_factor,
        factor if factor < 1 => return Err(ControlError::ReplicationFactor(factor)),
        factor => factor,
    };
    let partitions = match topic.partitions {
        DEFAULT if topic.name == SCHEMAS_TOPIC => 1,
        DEFAULT => config.num_partitions,
        count if count < 1 => return Err(ControlError::Partitions(count)),
        count => count,
    };
    let replicas = replication_factor.unsigned_abs() as usize;
    let partitions = partitions.unsigned_abs() as usize;
    placement::place(&image.brokers, partitions, replicas, next_turn(image, replicas)).ok_or(
        ControlError::TooFewBrokers { wanted: replication_factor, brokers: image.brokers.len() },
    )
}

/// The starting point for placing the next partition, so that leaders are spread round-robin across all
/// topics. Each earlier partition took as many ids as it has replicas.
fn next_turn(image: &MetadataImage, replicas: usize) -> u64 {
    image.next_replica_id / replicas.max(1) as u64
}

/// The partitions of a topic that assigns its nodes manually.
fn assigned(
    brokers: &BTreeMap<NodeId, BrokerInfo>,
    topic: &NewTopic,
) -> Result<Vec<Vec<NodeId>>, ControlError> {
    if topic.replication_factor != DEFAULT {
        return Err(ControlError::AssignmentAndCount("replication factor"));
    }
    if topic.partitions != DEFAULT {
        return Err(ControlError::AssignmentAndCount("numPartitions"));
    }
    let mut by_partition = BTreeMap::new();
    let mut expected = None;
    for (partition, nodes) in &topic.assignments {
        if by_partition.contains_key(partition) {
            return Err(AssignmentError::Twice(*partition).into());
        }
        check_assignment(brokers, nodes, expected)?;
        expected = Some(nodes.len());
        by_partition.insert(*partition, nodes.clone());
    }
    if (0..).zip(by_partition.keys()).any(|(n, partition)| partition.0 != n) {
        return Err(AssignmentError::Gap.into());
    }
    Ok(by_partition.into_values().collect())
}

/// Checks a manual assignment: the nodes exist, none is repeated, and their number is the same as for other
/// partitions (`ReplicationControlManager.validateManualPartitionAssignment`).
fn check_assignment(
    brokers: &BTreeMap<NodeId, BrokerInfo>,
    nodes: &[NodeId],
    expected: Option<usize>,
) -> Result<(), AssignmentError> {
    if nodes.is_empty() {
        return Err(AssignmentError::Empty);
    }
    let mut sorted = nodes.to_vec();
    sorted.sort_unstable();
    let mut before = None;
    for node in sorted {
        if !brokers.contains_key(&node) {
            return Err(AssignmentError::NoBroker(node));
        }
        if before.replace(node) == Some(node) {
            return Err(AssignmentError::Repeated(node));
        }
    }
    match expected {
        Some(expected) if expected != nodes.len() => {
            Err(AssignmentError::Uneven { got: nodes.len(), expected })
        }
        _ => Ok(()),
    }
}

/// The settings of a topic that is created automatically: the broker's defaults, or the specific settings of
/// an internal topic. If there are fewer nodes than the replication factor of an internal topic, it gets one
/// replica per node, so that a single node works without configuration.
pub fn automatic(image: &MetadataImage, name: &str, config: &BrokerConfig) -> NewTopic {
    let internal = |partitions: i32, factor: i16, segment_bytes: i32| {
        let set = |key: &str, value: String| (key.to_owned(), Some(value));
        let segment = match segment_bytes {
            small if small < 1 << 20 => set("internal.segment.bytes", small.to_string()),
            usual => set("segment.bytes", usual.to_string()),
        };
        let nodes = image.brokers.len().max(1) as i32;
        NewTopic {
            name: name.to_owned(),
            partitions,
            replication_factor: i32::from(factor).min(nodes),
            assignments: Vec::new(),
            configs: vec![set("compression.type", "producer".to_owned()), segment],
        }
    };
    match name {
        OFFSETS_TOPIC => internal(
            config.offsets_topic_num_partitions,
            config.offsets_topic_replication_factor,
            config.offsets_topic_segment_bytes,
        ),
        TRANSACTIONS_TOPIC => internal(
            config.transaction_state_log_num_partitions,
            config.transaction_state_log_replication_factor,
            config.transaction_state_log_segment_bytes,
        ),
        SCHEMAS_TOPIC => {
            let mut topic = internal(1, config.offsets_topic_replication_factor, 100 << 20);
            // In a record, a schema of 1 MiB is escaped as a JSON string.
            topic.configs.push(("max.message.bytes".to_owned(), Some((8 << 20).to_string())));
            topic
        }
        AUDIT_TOPIC => {
            let mut topic = internal(1, config.offsets_topic_replication_factor, 100 << 20);
            let retention_ms = config.audit_retention_ms.to_string();
            topic.configs.push(("retention.ms".to_owned(), Some(retention_ms)));
            topic
        }
        _ => NewTopic {
            name: name.to_owned(),
            partitions: DEFAULT,
            replication_factor: DEFAULT,
            ..NewTopic::default()
        },
    }
}

/// Decides on the topics of a DeleteTopics request, each on its own.
pub fn delete_topics(
    image: &MetadataImage,
    topics: &[TopicRef],
    config: &BrokerConfig,
) -> Vec<Decision<(TopicName, TopicId)>> {
    let mut names: BTreeMap<&str, usize> = BTreeMap::new();
    let mut ids: BTreeMap<TopicId, usize> = BTreeMap::new();
    for topic in topics {
        match topic {
            TopicRef::Name(name) => *names.entry(name).or_default() += 1,
            TopicRef::Id(id) => *ids.entry(*id).or_default() += 1,
        }
    }
    let find = |topic: &TopicRef| match topic {
        TopicRef::Name(name) if names[name.as_str()] > 1 => {
            Err(ControlError::Duplicate(name.clone()))
        }
        TopicRef::Id(id) if ids[id] > 1 => Err(ControlError::DuplicateId(*id)),
        TopicRef::Name(name) => {
            let topic = image.topic(name);
            let topic = topic.ok_or_else(|| ControlError::UnknownName(name.clone()))?;
            if ids.contains_key(&topic.id) {
                return Err(ControlError::NameAndId(topic.id));
            }
            Ok(topic)
        }
        TopicRef::Id(id) => {
            let topic = image.topic_by_id(*id).ok_or(ControlError::UnknownId(*id))?;
            if names.contains_key(&*topic.name) {
                return Err(ControlError::NameAndId(*id));
            }
            Ok(topic)
        }
    };
    let decide = |topic: &TopicRef| {
        if !config.delete_topic_enable {
            return Err(ControlError::DeletionDisabled);
        }
        let found: &TopicImage = find(topic)?;
        let layers = image.layers(config.flags.node_id, &config.settings);
        if found.name == SCHEMAS_TOPIC && !layers.follows_registry() {
            return Err(ControlError::RegistryLeads);
        }
        views::check_unowned(image, &found.name)?;
        let record = MetadataRecord::TopicDeleted { id: found.id };
        Ok((Some(record), (found.name.clone(), found.id)))
    };
    topics.iter().map(decide).collect()
}

/// Reserves the next block of producer ids.
pub fn allocate_producer_ids(image: &MetadataImage) -> Decision<Range<i64>> {
    let first = image.next_producer_id;
    let next = first.checked_add(PRODUCER_ID_BLOCK).ok_or(ControlError::NoProducerIds)?;
    Ok((Some(MetadataRecord::ProducerIds { next }), first..next))
}

/// The record that stores a schema id as given, unless a higher one is stored.
pub fn raise_schema_id(image: &MetadataImage, highest: u32) -> Option<MetadataRecord> {
    (highest > image.highest_schema_id).then_some(MetadataRecord::SchemaIds { highest })
}

/// The records that a starting node adds to the metadata: the id, the version and the controllers of the
/// cluster, if there are none yet, and the node itself, if it is new, or its address or its key has changed.
/// A node that is being removed is rejected.
pub fn register(
    image: &MetadataImage,
    (cluster_id, cluster_version): (&str, ClusterVersion),
    controllers: &[MetadataReplica],
    node: NodeId,
    info: &BrokerInfo,
) -> Result<Vec<MetadataRecord>, ControlError> {
    if image.controllers.members.iter().any(|member| member.node == node.0 && member.leaves) {
        return Err(ControlError::NoNode(node));
    }
    let mut records = Vec::new();
    if image.cluster_id.is_empty() {
        records.push(MetadataRecord::Cluster { id: cluster_id.to_owned() });
        records.push(MetadataRecord::Version { version: cluster_version });
    }
    let own = controllers.iter().find(|member| member.node == node.0);
    let mut members = image.controllers.members.clone();
    if members.is_empty() {
        members = controllers.to_vec();
    } else if let Some(own) = own
        && let Some(known) = members.iter_mut().find(|member| member.replica == own.replica)
    {
        own.address.clone_into(&mut known.address);
        // A key is never replaced by another one. A node without the cluster's secret has none.
        if known.key.is_empty() || own.key.is_empty() {
            own.key.clone_into(&mut known.key);
        }
    }
    if members != image.controllers.members {
        records.push(with_voters(image, members));
    }
    if image.brokers.get(&node) != Some(info) {
        let BrokerInfo { host, port, rack, version, listeners, external } = info.clone();
        let node = node.0;
        records.push(MetadataRecord::Broker {
            node,
            host,
            port,
            rack,
            version,
            listeners,
            external,
        });
    }
    let started = MetadataRecord::Started { node: node.0 };
    if started.since() <= image.version {
        records.push(started);
    }
    Ok(records)
}

/// Adds a replica of group 0 for a node that has none, `has_lost` its replica, or has come back with another
/// disk. Returns the resulting members.
pub fn admit(
    image: &MetadataImage,
    node: NodeId,
    directory_id: &str,
    address: &str,
    has_lost: bool,
) -> Decision<Vec<MetadataReplica>> {
    let mut members = image.controllers.members.clone();
    if image.controllers.directory_id(node) == Some(directory_id) && !has_lost {
        return Ok((None, members));
    }
    // The key belongs to the directory. A new directory registers its key later.
    let same = members.iter().find(|it| it.node == node.0 && it.directory_id == directory_id);
    let key = same.map_or_default(|it| it.key.clone());
    members.retain(|member| member.node != node.0);
    members.push(MetadataReplica {
        replica: ReplicaId(image.next_controller_id),
        node: node.0,
        directory_id: directory_id.to_owned(),
        address: address.to_owned(),
        key,
        leaves: false,
    });
    Ok((Some(with_voters(image, members.clone())), members))
}

/// Unclean recovery: most voters of group 0 are permanently gone, and the node `left` continues alone. All
/// other nodes get new replicas of the metadata, regardless of what they come back with.
pub fn recover(image: &MetadataImage, left: NodeId) -> Vec<Decision<()>> {
    let mut members = image.controllers.members.clone();
    let others = members.iter_mut().filter(|member| member.node != left.0);
    for (member, replica) in others.zip(image.next_controller_id..) {
        member.replica = ReplicaId(replica);
    }
    let voters = members.iter().filter(|member| member.node == left.0);
    let voters = voters.map(|member| member.replica).collect();
    vec![Ok((Some(MetadataRecord::Controllers { members, voters }), ()))]
}

/// Chooses the voters of group 0: one for up to two nodes, three for up to four, otherwise five. Never two,
/// which is worse than one. Current voters keep their role.
fn with_voters(image: &MetadataImage, members: Vec<MetadataReplica>) -> MetadataRecord {
    let count = match members.iter().filter(|member| !member.leaves).count() {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    };
    let is_voter = |member: &&MetadataReplica| image.controllers.voters.contains(&member.replica);
    let staying = members.iter().filter(|member| !member.leaves);
    let (voters, others): (Vec<_>, Vec<_>) = staying.partition(is_voter);
    let voters = voters.into_iter().chain(others).take(count).map(|member| member.replica);
    MetadataRecord::Controllers { voters: voters.collect(), members }
}

#[cfg(test)]
mod tests;
