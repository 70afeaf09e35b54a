//! The metadata image: the result of applying group 0's records in order.
//!
//! Readers hold an `Arc` of one image and see a consistent state of the cluster. Applying a record copies
//! only the affected shard of the map, so a new image per commit is cheap.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, TopicName};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::node::MetadataReplica;
use vltava_storage::state::{LogStart, Membership, ReplicaState, VoteState};

use super::ClusterVersion;
use super::records::MetadataRecord;
use super::sharded::ShardedMap;
use crate::audit::Outbox;
use crate::config::broker::HostPort;
use crate::config::layers::{Layers, Overrides};
use crate::config::resource::{self, ResourceKind};
use crate::config::settings::Settings;
use crate::quotas::Quotas;
use crate::restore::{Phase, Restore};
use crate::security::acl::AclRules;
use crate::security::credentials::{Secret, User};
use crate::statements::Statements;
use crate::store_keys::StoreKeys;
use crate::views::Views;
use crate::workers::{self, Workers};

/// The topic of committed offsets and group metadata.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";
/// The topic of the schema registry.
pub const SCHEMAS_TOPIC: &str = "_schemas";

mod access;
mod contradiction;
mod dialect;
mod floors;
mod ids;
mod kind;
mod losses;
mod owners;
mod placement;
mod relations;
mod tiering;

pub use crate::security::acl::AUDIT_TOPIC;
pub use contradiction::Contradiction;
pub(crate) use dialect::SQL_DIALECT;
pub(crate) use floors::floor_at;
pub use ids::{FIRST_REPLICA_ID, IDS_SKIPPED, is_loss_between, keeps_metadata, skip_schema_ids};
pub use kind::TopicKind;
pub(crate) use losses::losses_before;
pub(crate) use placement::followed_in;
pub use tiering::Suspects;
pub(crate) use tiering::is_tiered;

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokerInfo {
    /// The address for clients.
    pub host: String,
    pub port: u16,
    /// Its failure domain.
    pub rack: Option<String>,
    /// The newest cluster version that the node supports.
    pub version: ClusterVersion,
    /// Where clients reach each of its listeners, by name, if it has several.
    pub listeners: BTreeMap<String, HostPort>,
    /// The address for clients outside its networks, if that is another one.
    pub external: Option<HostPort>,
}

/// Group 0 itself: a replica on each node, so that all have its log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Controllers {
    pub members: Vec<MetadataReplica>,
    /// The other members are observers, which replicate the log without a vote.
    pub voters: Vec<ReplicaId>,
}

impl Controllers {
    /// Group 0 in the form of any other partition. The founders are omitted, since they are stored by the
    /// nodes themselves.
    pub fn partition(&self) -> PartitionImage {
        let replicas = self.members.iter().map(|it| (it.replica, NodeId(it.node)));
        let replicas: Vec<_> = replicas.collect();
        let ids = replicas.iter().map(|(replica, _)| *replica);
        let observers = ids.filter(|replica| !self.voters.contains(replica)).collect();
        let founders = Vec::new();
        let adding = Vec::new();
        let target = self.voters.clone();
        let replication_factor = self.voters.len();
        let image = PartitionImage::new(replicas);
        PartitionImage { founders, target, observers, adding, replication_factor, ..image }
    }

    /// The id of a node's data directory.
    pub fn directory_id(&self, node: NodeId) -> Option<&str> {
        let member = self.members.iter().find(|member| member.node == node.0);
        member.map(|member| member.directory_id.as_str())
    }
}

/// One partition of a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionImage {
    /// The replicas that started the group, from the record that created the partition. They only change if
    /// all data is lost and the group restarts.
    pub founders: Vec<ReplicaId>,
    /// All current replicas and their nodes.
    pub replicas: Vec<(ReplicaId, NodeId)>,
    /// The replicas that remain after the current move, the preferred leader first.
    pub target: Vec<ReplicaId>,
    /// Replicas without a vote; only group 0 has them.
    pub observers: Vec<ReplicaId>,
    /// The replicas that the current move has added.
    pub adding: Vec<ReplicaId>,
    /// The desired number of replicas. There are fewer while too few nodes can take one.
    pub replication_factor: usize,
    /// How often all data was lost and the group restarted with new founders.
    pub losses: u16,
    /// How many billions of offsets the log may have used, besides one for each of the `losses`.
    pub extra_billions: u32,
    /// A user has assigned it to other nodes than those of the topic that it follows, so it stays there.
    pub is_apart: bool,
}

/// The founders of a group start after a virtual entry with this index and epoch. So every later replica,
/// which starts without it, needs a snapshot, and gets the membership with it.
const VIRTUAL_INDEX: LogIndex = LogIndex(1);
const VIRTUAL_EPOCH: LeaderEpoch = LeaderEpoch(1);
/// The epoch of a restarted group is higher by this much, because clients and nodes trust the newest epoch.
/// An unclean recovery adds less each time.
const EPOCHS_AHEAD: i32 = 100_000;
/// Keeps epochs within their range.
const LOSSES_MAX: u16 = 20_000;

/// The first epoch of a group that has restarted this many times.
fn epoch_after(losses: u16) -> LeaderEpoch {
    LeaderEpoch(VIRTUAL_EPOCH.0 + EPOCHS_AHEAD * i32::from(losses.min(LOSSES_MAX)))
}

impl PartitionImage {
    /// A new partition with these replicas.
    pub fn new(replicas: Vec<(ReplicaId, NodeId)>) -> Self {
        let ids: Vec<_> = replicas.iter().map(|(replica, _)| *replica).collect();
        Self {
            founders: ids.clone(),
            replication_factor: ids.len(),
            replicas,
            target: ids,
            observers: Vec::new(),
            adding: Vec::new(),
            losses: 0,
            extra_billions: 0,
            is_apart: false,
        }
    }

    /// A new partition with the replicas that a record names.
    fn of(replicas: Vec<(u64, i32)>) -> Self {
        let replicas = replicas.into_iter();
        let replicas = replicas.map(|(replica, node)| (ReplicaId(replica), NodeId(node)));
        let mut replicas: Vec<_> = replicas.collect();
        // The decoder allocates more than the few entries of a partition.
        replicas.shrink_to_fit();
        Self::new(replicas)
    }

    /// The initial state of a replica. A founder is a voter. Any other replica starts without state and waits
    /// for a snapshot, so that it cannot vote before it knows the group.
    pub fn first_state(&self, replica: ReplicaId) -> ReplicaState {
        if !self.founders.contains(&replica) && !planted(Bug::FounderForgotten) {
            return ReplicaState {
                log_start: LogStart { first_index: VIRTUAL_INDEX, ..LogStart::default() },
                ..ReplicaState::default()
            };
        }
        let voters = if planted(Bug::FounderForgotten) { &self.target } else { &self.founders };
        let membership = Membership { voters: voters.clone(), ..Membership::default() };
        let epoch = epoch_after(self.losses.saturating_add(self.forgotten_losses(replica)));
        ReplicaState {
            vote: VoteState { term: epoch.0 as u64, vote: 0, commit: VIRTUAL_INDEX },
            log_start: LogStart {
                first_index: VIRTUAL_INDEX.next(),
                epoch_before: epoch,
                offset: Offset::ZERO,
            },
            memberships: vec![(VIRTUAL_INDEX, membership)],
            ..ReplicaState::default()
        }
    }

    /// Whether the partition is moving to other nodes.
    pub fn is_moving(&self) -> bool {
        !self.adding.is_empty() || self.replicas.len() > self.target.len()
    }

    /// Whether the current move fills a new replica, and so reads all records.
    pub fn fills_replica(&self) -> bool {
        self.adding.iter().any(|it| self.target.contains(it))
    }

    /// The replica on a node.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas.iter().find(|(_, host)| *host == node).map(|(replica, _)| *replica)
    }

    /// The node of a replica.
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.replicas.iter().find(|(id, _)| *id == replica).map(|(_, node)| *node)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicImage {
    pub name: TopicName,
    pub id: TopicId,
    pub partitions: Vec<PartitionImage>,
    /// The configuration of this topic alone, normalized.
    pub config: Overrides,
    /// Lost metadata may have changed its settings, so neither retention nor compaction removes records.
    /// The next change of its configuration ends that.
    pub is_unconfirmed: bool,
    /// Whether it is tiered or ever was, so that the store may have objects of it.
    pub was_tiered: bool,
}

impl TopicImage {
    fn new(name: String, id: TopicId, partitions: Vec<PartitionImage>, config: Overrides) -> Self {
        let was_tiered = is_tiered(&config);
        Self { name: name.into(), id, partitions, config, is_unconfirmed: false, was_tiered }
    }

    pub fn kind(&self) -> TopicKind {
        TopicKind::of(&self.name)
    }

    pub fn partition(&self, index: PartitionIndex) -> Option<&PartitionImage> {
        self.partitions.get(usize::try_from(index.0).ok()?)
    }
}

/// The cluster's metadata at one point in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetadataImage {
    /// The cluster's id; empty before the first record.
    pub cluster_id: String,
    /// The version whose formats may be written.
    pub version: ClusterVersion,
    /// Whether the cluster had version 6 before its first node. If not, it keeps the limits of 1.0.
    pub has_scaled_limits: bool,
    pub brokers: Arc<BTreeMap<NodeId, BrokerInfo>>,
    pub controllers: Arc<Controllers>,
    /// The next free replica id of group 0.
    pub next_controller_id: u64,
    /// The next free replica id of all other partitions.
    pub next_replica_id: u64,
    /// The next free producer id.
    pub next_producer_id: i64,
    /// No schema gets this id or a lower one. `_schemas` may have higher ones.
    pub highest_schema_id: u32,
    /// The dynamic configuration of single brokers, normalized.
    pub broker_configs: Arc<BTreeMap<NodeId, Overrides>>,
    /// The dynamic configuration of all brokers, normalized.
    pub cluster_config: Arc<Overrides>,
    /// The configuration of groups and client metrics subscriptions, normalized.
    pub resource_configs: Arc<BTreeMap<(ResourceKind, String), Overrides>>,
    /// The users that can log in. If the credentials of a user change, so does the `Arc`.
    pub users: Arc<BTreeMap<String, Arc<User>>>,
    /// Signs the console's tokens, and gives the salts of unknown users. Empty before the first user.
    pub login_secret: Secret,
    pub acls: Arc<AclRules>,
    pub quotas: Arc<Quotas>,
    /// The SQL pipelines.
    pub statements: Arc<Statements>,
    /// The plain views of SQL.
    pub views: Arc<Views>,
    pub workers: Arc<Workers>,
    pub audit: Arc<Outbox>,
    /// After a restore: the URLs with remote segments that are not copied yet, the newest cluster first.
    pub sources: Arc<Vec<String>>,
    pub restore: Option<Arc<Restore>>,
    /// The recent tokens that distinguish this cluster from a copy of it in the object store, oldest first.
    pub store_tokens: Arc<Vec<String>>,
    pub store_keys: Arc<StoreKeys>,
    /// The deleted topics whose objects may still be in the store.
    pub purging: Arc<BTreeSet<TopicId>>,
    /// The tiered partitions that have restarted empty. Their segments up to this epoch are in no index.
    pub restart_epochs: Arc<BTreeMap<(TopicId, PartitionIndex), LeaderEpoch>>,
    /// The tiered partitions in which a node has found missing or corrupt objects.
    pub suspects: Arc<BTreeMap<(TopicId, PartitionIndex), Suspects>>,
    /// The offset after the last record that was applied.
    pub applied: Offset,
    /// Replica ids that were skipped after a loss. It is unknown whether they were assigned.
    pub(super) unknown_ids: Arc<Vec<Range<u64>>>,
    /// The topics whose added partitions do not begin at zero, each with its [floor](Self::floor).
    pub(super) floors: Arc<BTreeMap<TopicId, u16>>,
    /// See [`Self::is_created_table`].
    pub(super) created_tables: Arc<BTreeSet<TopicId>>,
    /// See [`Self::is_orphaned_table`].
    pub(super) orphaned_tables: Arc<BTreeSet<TopicId>>,
    topics: ShardedMap<TopicName, Arc<TopicImage>>,
    ids: ShardedMap<TopicId, TopicName>,
    /// Topics with `.` or `_` in their names, by the name with `_` for both.
    folded: ShardedMap<TopicName, TopicName>,
    /// The topics that follow each name directly, whether or not a topic has that name.
    followers: ShardedMap<TopicName, Arc<BTreeSet<TopicName>>>,
    owners: owners::Owners,
    partitions: usize,
    /// The number of topics that were ever tiered.
    tiered_topics: usize,
}

impl Default for MetadataImage {
    fn default() -> Self {
        Self {
            cluster_id: String::new(),
            version: ClusterVersion::FIRST,
            has_scaled_limits: false,
            brokers: Arc::default(),
            controllers: Arc::default(),
            next_controller_id: 1,
            next_replica_id: FIRST_REPLICA_ID,
            next_producer_id: 0,
            highest_schema_id: 0,
            broker_configs: Arc::default(),
            cluster_config: Arc::default(),
            resource_configs: Arc::default(),
            users: Arc::default(),
            login_secret: Secret::default(),
            acls: Arc::default(),
            quotas: Arc::default(),
            statements: Arc::default(),
            views: Arc::default(),
            workers: Arc::default(),
            audit: Arc::default(),
            sources: Arc::default(),
            restore: None,
            store_tokens: Arc::default(),
            store_keys: Arc::default(),
            purging: Arc::default(),
            restart_epochs: Arc::default(),
            suspects: Arc::default(),
            applied: Offset::ZERO,
            unknown_ids: Arc::default(),
            floors: Arc::default(),
            created_tables: Arc::default(),
            orphaned_tables: Arc::default(),
            topics: ShardedMap::default(),
            ids: ShardedMap::default(),
            folded: ShardedMap::default(),
            followers: ShardedMap::default(),
            owners: Arc::default(),
            partitions: 0,
            tiered_topics: 0,
        }
    }
}

impl MetadataImage {
    /// The nodes without the cluster's secret, if others have it. Their links do not use TLS. That is unknown
    /// of a member that has not registered.
    pub fn without_secret(&self) -> Vec<NodeId> {
        let (open, closed): (Vec<_>, Vec<_>) =
            self.controllers.members.iter().partition(|member| member.key.is_empty());
        if closed.is_empty() {
            return Vec::new();
        }
        open.iter()
            .map(|member| NodeId(member.node))
            .filter(|it| self.brokers.contains_key(it))
            .collect()
    }

    /// Whether a restore has started and is not finished.
    pub fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    /// Whether a restore has started and has not reached `phase` yet.
    pub fn is_restoring_before(&self, phase: Phase) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.phase < phase)
    }

    /// The names of the paused pipelines.
    pub fn paused_pipelines(&self) -> BTreeSet<String> {
        let paused = self.resource_configs.iter().filter(|((kind, _), config)| {
            let paused = config.get(resource::PAUSED);
            *kind == ResourceKind::Group && paused.is_some_and(|paused| paused == "true")
        });
        paused.map(|((_, name), _)| name.clone()).collect()
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.topics.get(name)
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.topic(self.ids.get(&id)?)
    }

    /// All topics, in an order that depends only on their names.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.topics.values()
    }

    /// The topics that `other` does not have, or has in another state. With an older image, these are the new
    /// and changed ones; with a newer one, those that were deleted or changed since. The cost depends on the
    /// difference, not on the number of topics: creating one of 10,000 topics checks about forty others.
    pub fn topics_unlike<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = &'a Arc<TopicImage>> {
        let is_unlike = |topic: &&Arc<TopicImage>| {
            other.topic(&topic.name).is_none_or(|known| !Arc::ptr_eq(known, topic))
        };
        self.topics.unshared_values(&other.topics).filter(is_unlike)
    }

    /// The topics that are deleted in a newer image. A topic that was created again counts as another one.
    pub fn topics_gone_in<'a>(
        &'a self,
        newer: &'a Self,
    ) -> impl Iterator<Item = &'a Arc<TopicImage>> {
        self.topics_unlike(newer).filter(|topic| newer.topic_by_id(topic.id).is_none())
    }

    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// The number of partitions of all topics.
    pub fn partition_count(&self) -> usize {
        self.partitions
    }

    /// Another topic whose name is the same in metrics, where `_` replaces `.`.
    pub fn colliding(&self, name: &str) -> Option<&TopicName> {
        self.folded.get(fold(name).as_str()).filter(|other| ***other != *name)
    }

    /// The layers of configuration above the defaults, for a node that was started with these settings.
    pub fn layers<'a>(&'a self, node: NodeId, settings: &'a Settings) -> Layers<'a> {
        Layers {
            broker: self.broker_configs.get(&node),
            cluster: Some(&self.cluster_config),
            settings,
        }
    }

    /// Applies the record at `offset`, which must not be below [`applied`](Self::applied). Offsets may have
    /// gaps.
    pub fn apply(&mut self, offset: Offset, record: MetadataRecord) -> Result<(), Contradiction> {
        self.reach(offset);
        match record {
            MetadataRecord::Cluster { id } => self.name_cluster(id)?,
            MetadataRecord::Version { version } => self.set_version(version)?,
            MetadataRecord::Broker { node, host, port, rack, version, listeners, external } => {
                let info = BrokerInfo { host, port, rack, version, listeners, external };
                Arc::make_mut(&mut self.brokers).insert(NodeId(node), info);
            }
            MetadataRecord::BrokerRemoved { node } => {
                Arc::make_mut(&mut self.brokers).remove(&NodeId(node));
            }
            MetadataRecord::Topic { name, id, partitions, config } => {
                let partitions = partitions.into_iter().map(PartitionImage::of).collect();
                self.add_topic(TopicImage::new(name, id, partitions, config))?;
            }
            MetadataRecord::TopicState { name, id, partitions, config } => {
                let partitions = partitions.into_iter().map(PartitionImage::from).collect();
                self.set_topic(TopicImage::new(name, id, partitions, config))?;
            }
            MetadataRecord::Counters(counters) => self.set_counters(counters),
            MetadataRecord::Partitions { id, added } => self.add_partitions(id, added)?,
            MetadataRecord::Controllers { members, voters } => {
                self.set_controllers(Controllers { members, voters });
            }
            MetadataRecord::Replicas {
                id,
                partition,
                replicas,
                target,
                starts_empty,
                replication_factor,
            } => {
                let target = target.into_iter().map(ReplicaId).collect();
                let moved = PartitionImage { target, ..PartitionImage::of(replicas) };
                self.set_replicas(id, partition, moved, starts_empty, replication_factor)?;
            }
            MetadataRecord::OffsetsUsed { id, partition, extra_billions } => {
                self.raise_extra_billions(id, partition, extra_billions)?;
            }
            MetadataRecord::Floor { id, floor } => self.raise_floor(id, floor)?,
            MetadataRecord::Unconfirmed { id } => self.set_unconfirmed(id)?,
            MetadataRecord::WasTiered { id } => self.set_was_tiered(id),
            MetadataRecord::Restarted { id, partition, epoch } => {
                self.set_restart_epoch(id, partition, epoch);
            }
            MetadataRecord::Suspects { id, partition, suspects } => {
                self.set_suspects(id, PartitionIndex(partition), suspects);
            }
            MetadataRecord::Purged { ids } => self.forget_purged(&ids),
            MetadataRecord::Apart { id, partitions } => self.set_apart(id, &partitions)?,
            MetadataRecord::TopicConfig { id, config } => self.set_topic_config(id, config)?,
            MetadataRecord::TopicDeleted { id } => self.delete_topic(id)?,
            MetadataRecord::Owned { user, topics, groups } => self.own(&user, topics, groups),
            MetadataRecord::BrokerConfig { node: Some(node), config } => {
                Arc::make_mut(&mut self.broker_configs).insert(NodeId(node), config);
            }
            MetadataRecord::BrokerConfig { node: None, config } => {
                self.cluster_config = Arc::new(config);
            }
            MetadataRecord::ResourceConfig { kind, name, config } => {
                self.set_resource_config((kind, name), config);
            }
            MetadataRecord::User { name, credentials } => self.set_user(name, User { credentials }),
            MetadataRecord::LoginSecret(secret) => self.login_secret = secret,
            MetadataRecord::Acls { removed, added } => self.change_acls(&removed, added),
            MetadataRecord::Quota { entity, values } => self.set_quotas(entity, values),
            MetadataRecord::Statement { name, state } => {
                self.set_statement(name, state.map(|it| *it));
            }
            MetadataRecord::View { id, state } => self.set_view(id, *state)?,
            MetadataRecord::ViewsDropped(dropped) => self.drop_views(&dropped),
            MetadataRecord::TableCreated { id } => self.set_created_table(id)?,
            MetadataRecord::TableOrphaned { id } => self.set_orphaned_table(id)?,
            MetadataRecord::Worker { name, state } => {
                workers::apply(&mut self.workers, name, state);
            }
            MetadataRecord::Sources { urls } => self.sources = Arc::new(urls),
            MetadataRecord::Restore { state } => self.restore = state.map(Arc::new),
            MetadataRecord::StoreTokens { tokens } => self.store_tokens = Arc::new(tokens),
            MetadataRecord::StoreKeys(keys) => self.store_keys = Arc::new(keys),
            MetadataRecord::Audit { number, event } => self.outbox().insert(number, *event),
            MetadataRecord::AuditCopied { through } => self.outbox().remove_through(through),
            // The follower looks for skipped records before it applies the log.
            MetadataRecord::SkippedRecord { .. } | MetadataRecord::Started { .. } => {}
            MetadataRecord::SchemaIds { highest } => {
                self.highest_schema_id = self.highest_schema_id.max(highest);
            }
            MetadataRecord::ProducerIds { next } => {
                let had = self.next_producer_id;
                if next <= had {
                    return Err(Contradiction::ProducerIds { had, got: next });
                }
                self.next_producer_id = next;
            }
        }
        self.applied = offset.next();
        Ok(())
    }

    /// Gives a partition the replicas and the target of `moved`.
    fn set_replicas(
        &mut self,
        id: TopicId,
        partition: i32,
        mut moved: PartitionImage,
        starts_empty: bool,
        replication_factor: Option<u16>,
    ) -> Result<(), Contradiction> {
        let topic = self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?;
        let mut topic = TopicImage::clone(topic);
        let place = usize::try_from(partition).ok();
        let place = place.and_then(|place| topic.partitions.get_mut(place));
        let place = place.ok_or(Contradiction::NoPartition(id, partition))?;
        moved.founders =
            if starts_empty { moved.target.clone() } else { std::mem::take(&mut place.founders) };
        moved.replication_factor = replication_factor.map_or(place.replication_factor, usize::from);
        moved.losses = place.losses.saturating_add(u16::from(starts_empty));
        moved.extra_billions = place.extra_billions;
        moved.is_apart = place.is_apart;
        let ids = moved.replicas.iter().map(|(replica, _)| *replica);
        moved.adding = ids.filter(|replica| place.node_of(*replica).is_none()).collect();
        self.take_replica_ids(std::slice::from_ref(&moved));
        if starts_empty {
            self.note_restart(id, partition, &moved);
        }
        *place = moved;
        self.topics.insert(topic.name.clone(), Arc::new(topic));
        Ok(())
    }

    /// Adds partitions to the end of a topic.
    fn add_partitions(
        &mut self,
        id: TopicId,
        added: Vec<Vec<(u64, i32)>>,
    ) -> Result<(), Contradiction> {
        let topic = self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?;
        let mut topic = TopicImage::clone(topic);
        let had = topic.partitions.len();
        topic.partitions.extend(added.into_iter().map(PartitionImage::of));
        let wanted = topic.partitions.first().map_or(1, |first| first.replication_factor);
        for added in &mut topic.partitions[had..] {
            added.replication_factor = wanted.max(added.replication_factor);
            added.losses = if planted(Bug::FloorIgnored) { 0 } else { self.floor(id) };
        }
        self.take_replica_ids(&topic.partitions[had..]);
        self.partitions += topic.partitions.len() - had;
        self.topics.insert(topic.name.clone(), Arc::new(topic));
        Ok(())
    }

    fn outbox(&mut self) -> &mut Outbox {
        Arc::make_mut(&mut self.audit)
    }

    fn set_controllers(&mut self, controllers: Controllers) {
        let newest = controllers.members.iter().map(|member| member.replica).max();
        self.take_controller_ids(newest.unwrap_or_default());
        let before = std::mem::replace(&mut self.controllers, Arc::new(controllers));
        for member in &before.members {
            let now = self.controllers.directory_id(NodeId(member.node));
            if now.is_some_and(|now| now != member.directory_id) {
                self.replace_replicas(NodeId(member.node));
            }
        }
    }

    fn set_version(&mut self, version: ClusterVersion) -> Result<(), Contradiction> {
        if version < self.version {
            return Err(Contradiction::Version { had: self.version, got: version });
        }
        self.has_scaled_limits |= version >= ClusterVersion::V6 && self.brokers.is_empty();
        let reaches_v7 = self.version < ClusterVersion::V7 && version >= ClusterVersion::V7;
        if reaches_v7 && !self.brokers.is_empty() {
            self.keep_old_dialect();
        }
        self.version = version;
        Ok(())
    }

    fn name_cluster(&mut self, id: String) -> Result<(), Contradiction> {
        if self.cluster_id.is_empty() {
            self.cluster_id = id;
        } else if self.cluster_id != id {
            return Err(Contradiction::ClusterId { had: self.cluster_id.clone(), got: id });
        }
        Ok(())
    }

    pub(super) fn add_topic(&mut self, topic: TopicImage) -> Result<(), Contradiction> {
        if self.topic(&topic.name).is_some() || self.ids.get(&topic.id).is_some() {
            let name = topic.name.to_string();
            return Err(Contradiction::TopicExists { name, id: topic.id });
        }
        self.take_replica_ids(&topic.partitions);
        let name = topic.name.clone();
        if name.contains(['.', '_']) {
            self.folded.insert(fold(&name).into(), name.clone());
        }
        self.partitions += topic.partitions.len();
        self.tiered_topics += usize::from(topic.was_tiered);
        self.add_follower(&topic);
        self.ids.insert(topic.id, name.clone());
        self.topics.insert(name, Arc::new(topic));
        Ok(())
    }

    pub(super) fn remove_topic(&mut self, id: TopicId) -> Result<(), Contradiction> {
        let topic = self.topic_by_id(id).cloned().ok_or(Contradiction::NoTopic(id))?;
        self.partitions -= topic.partitions.len();
        self.tiered_topics -= usize::from(topic.was_tiered);
        self.folded.remove(fold(&topic.name).as_str());
        self.remove_follower(&topic);
        self.ids.remove(&id);
        self.topics.remove(&*topic.name);
        Ok(())
    }
}

fn fold(name: &str) -> String {
    name.replace('.', "_")
}

#[cfg(test)]
mod tests;
