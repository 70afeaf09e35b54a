//! Snapshots of the metadata as records, which a starting node reads instead of the whole history.
//!
//! A snapshot is not a file. It is appended to group 0's log, whose start then moves to it. For a node that
//! is up to date, its records change nothing.

use std::sync::Arc;

use vltava_protocol::ids::NodeId;
use vltava_storage::ids::ReplicaId;

use super::image::{Contradiction, PartitionImage, TopicImage, is_tiered};
use super::records::{Counters, MetadataRecord, PartitionState};
use super::statements::Statement;
use super::store_keys::StoreKeys;
use super::workers::Worker;
use super::{ClusterVersion, MetadataImage};

/// The maximum number of ACL rules in one record of a snapshot.
const ACLS_PER_RECORD_MAX: usize = 1_000;

impl MetadataImage {
    /// The approximate number of records in [`MetadataImage::snapshot`].
    pub fn snapshot_len(&self) -> usize {
        let others = self.brokers.len() + self.resource_configs.len() + self.users.len();
        let others = others + self.audit.len() + self.quotas.len();
        let others = others + self.purging.len() + self.restart_epochs.len() + self.floors.len();
        let others = others + self.suspects.len() + self.views.all().len();
        let others = others + self.created_tables.len() + self.orphaned_tables.len();
        let partitions = self.topics().flat_map(|topic| &topic.partitions);
        let bounds = partitions.filter(|partition| partition.extra_billions > 0).count();
        self.topic_count() + bounds + self.statements.len() + self.workers.len() + others
    }

    /// The records that turn an empty image into this one.
    pub fn snapshot(&self) -> impl Iterator<Item = MetadataRecord> {
        let first = [
            // Must come first, because the log's new start offset does not reveal earlier losses.
            MetadataRecord::Counters(Counters {
                next_controller: self.next_controller_id,
                next_replica: self.next_replica_id,
                next_producer: self.next_producer_id,
                unknown_replicas: self.unknown_ids.iter().map(|ids| (ids.start, ids.end)).collect(),
            }),
            MetadataRecord::Cluster { id: self.cluster_id.clone() },
        ];
        // As in the original log, the version of an upgraded cluster comes after its nodes.
        let is_upgraded = self.version >= ClusterVersion::V6 && !self.has_scaled_limits;
        let version = Some(MetadataRecord::Version { version: self.version });
        let (founded, upgraded) = if is_upgraded { (None, version) } else { (version, None) };
        let brokers = self.brokers.iter().map(|(node, info)| MetadataRecord::Broker {
            node: node.0,
            host: info.host.clone(),
            port: info.port,
            rack: info.rack.clone(),
            version: info.version,
            listeners: info.listeners.clone(),
            external: info.external.clone(),
        });
        let controllers = MetadataRecord::Controllers {
            members: self.controllers.members.clone(),
            voters: self.controllers.voters.clone(),
        };
        let purging = self.purging.iter().map(|id| MetadataRecord::WasTiered { id: *id });
        let restarts = self.restart_epochs.iter().map(|(&(id, index), &epoch)| {
            MetadataRecord::Restarted { id, partition: index.0, epoch }
        });
        let topics =
            self.topics().flat_map(|topic| topic_records(topic)).chain(purging).chain(restarts);
        let floors = self.floors.iter().map(|(&id, &floor)| MetadataRecord::Floor { id, floor });
        let topics = topics.chain(floors);
        let topics = topics.chain(self.suspects.iter().map(|(&(id, index), &suspects)| {
            MetadataRecord::Suspects { id, partition: index.0, suspects }
        }));
        let cluster = (!self.cluster_config.is_empty()).then_some((None, &*self.cluster_config));
        let brokers_set = self.broker_configs.iter().map(|(node, config)| (Some(node.0), config));
        let configs = cluster.into_iter().chain(brokers_set);
        let configs = configs
            .map(|(node, config)| MetadataRecord::BrokerConfig { node, config: config.clone() });
        let resources = self.resource_configs.iter().map(|((kind, name), config)| {
            let name = name.clone();
            let config = config.clone();
            MetadataRecord::ResourceConfig { kind: *kind, name, config }
        });
        let has_secret = !self.login_secret.0.is_empty();
        let secret =
            has_secret.then(|| MetadataRecord::LoginSecret(self.login_secret.clone())).into_iter();
        let users = self.users.iter().map(|(name, user)| MetadataRecord::User {
            name: name.clone(),
            credentials: user.credentials.clone(),
        });
        let rules: Vec<_> = self.acls.iter().cloned().collect();
        let acls = rules
            .chunks(ACLS_PER_RECORD_MAX)
            .map(|added| MetadataRecord::Acls { removed: Vec::new(), added: added.to_vec() })
            .collect::<Vec<_>>();
        let workers = self.workers.iter().map(|(name, state)| MetadataRecord::Worker {
            name: name.clone(),
            state: Some(Worker::clone(state)),
        });
        let quotas = self.quotas.entries().map(|(entity, values)| MetadataRecord::Quota {
            entity: entity.clone(),
            values: values.clone(),
        });
        let access = secret.chain(users).chain(acls).chain(quotas).chain(workers);
        // After the permissions and the pauses, so that a node that has only a part starts nothing too early.
        let statements = self.statements.iter().map(|(name, state)| MetadataRecord::Statement {
            name: name.clone(),
            state: Some(Box::new(Statement::clone(state))),
        });
        let audit = self.audit.numbered().map(|(number, event)| MetadataRecord::Audit {
            number,
            event: Box::new(event.clone()),
        });
        let tokens = Vec::clone(&self.store_tokens);
        let tokens = (!tokens.is_empty()).then_some(MetadataRecord::StoreTokens { tokens });
        let keys =
            Some(StoreKeys::clone(&self.store_keys)).filter(|it| *it != StoreKeys::default());
        let highest = self.highest_schema_id;
        let schema_ids = (highest > 0).then_some(MetadataRecord::SchemaIds { highest });
        let last = topics.chain(configs).chain(resources).chain(access).chain(statements);
        let last = last.chain(self.relation_records());
        let last = schema_ids.into_iter().chain(last).chain(self.owner_records()).chain(audit);
        let first = first.into_iter().chain(founded).chain(brokers).chain(upgraded);
        let urls = Vec::clone(&self.sources);
        let first = first.chain((!urls.is_empty()).then_some(MetadataRecord::Sources { urls }));
        // Before the topics, so that a node that has only a part does not start their partitions empty.
        let restore = self.restore.as_deref().cloned();
        let restore = restore.map(|state| MetadataRecord::Restore { state: Some(state) });
        // Before the tokens, which allow a store without a key to continue.
        let last = last.chain(keys.map(MetadataRecord::StoreKeys)).chain(tokens);
        first.chain([controllers]).chain(restore).chain(last)
    }

    pub(super) fn set_counters(&mut self, counters: Counters) {
        self.next_controller_id = counters.next_controller;
        self.next_replica_id = counters.next_replica;
        self.next_producer_id = counters.next_producer;
        let unknown = counters.unknown_replicas.into_iter().map(|(start, end)| start..end);
        self.unknown_ids = Arc::new(unknown.collect());
    }

    /// Adds or replaces a topic. An unchanged one keeps its `Arc`, so that it does not look changed.
    pub(super) fn set_topic(&mut self, mut topic: TopicImage) -> Result<(), Contradiction> {
        // These have records of their own.
        topic.is_unconfirmed = self.topic_by_id(topic.id).is_some_and(|it| it.is_unconfirmed);
        topic.was_tiered |= self.topic_by_id(topic.id).is_some_and(|it| it.was_tiered);
        let before = self.topic_by_id(topic.id).into_iter().flat_map(|it| &it.partitions);
        for (partition, before) in topic.partitions.iter_mut().zip(before) {
            partition.extra_billions = before.extra_billions;
        }
        match self.topic_by_id(topic.id) {
            Some(known) if **known == topic => Ok(()),
            Some(_) => {
                self.remove_topic(topic.id)?;
                self.add_topic(topic)
            }
            None => self.add_topic(topic),
        }
    }
}

/// The state of a topic, and then what its history has added to it.
fn topic_records(topic: &TopicImage) -> Vec<MetadataRecord> {
    let id = topic.id;
    let mut records = vec![MetadataRecord::TopicState {
        name: topic.name.to_string(),
        id,
        partitions: topic.partitions.iter().map(PartitionState::from).collect(),
        config: topic.config.clone(),
    }];
    records.extend(topic.is_unconfirmed.then_some(MetadataRecord::Unconfirmed { id }));
    if topic.was_tiered && !is_tiered(&topic.config) {
        records.push(MetadataRecord::WasTiered { id });
    }
    for (partition, &PartitionImage { extra_billions, .. }) in (0..).zip(&topic.partitions) {
        if extra_billions > 0 {
            records.push(MetadataRecord::OffsetsUsed { id, partition, extra_billions });
        }
    }
    records
}

impl From<&PartitionImage> for PartitionState {
    fn from(image: &PartitionImage) -> Self {
        let ids = |replicas: &[ReplicaId]| replicas.iter().map(|replica| replica.0).collect();
        Self {
            founders: ids(&image.founders),
            replicas: image.replicas.iter().map(|(replica, node)| (replica.0, node.0)).collect(),
            target: ids(&image.target),
            adding: ids(&image.adding),
            replication_factor: image.replication_factor as u16,
            losses: image.losses,
            is_apart: image.is_apart,
        }
    }
}

impl From<PartitionState> for PartitionImage {
    fn from(state: PartitionState) -> Self {
        let ids = |replicas: Vec<u64>| replicas.into_iter().map(ReplicaId).collect();
        let replicas = state.replicas.into_iter();
        Self {
            founders: ids(state.founders),
            replicas: replicas.map(|(replica, node)| (ReplicaId(replica), NodeId(node))).collect(),
            target: ids(state.target),
            observers: Vec::new(),
            adding: ids(state.adding),
            replication_factor: state.replication_factor.into(),
            losses: state.losses,
            extra_billions: 0,
            is_apart: state.is_apart,
        }
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{Offset, TopicId};
    use vltava_protocol::scram::ScramMechanism;
    use vltava_storage::log::next_after_loss;

    use super::*;
    use crate::config::resource::ResourceKind;
    use crate::security::Operation;
    use crate::security::acl::{AclBinding, PatternType, Permission, ResourceType};
    use crate::security::credentials::{ScramCredential, Secret};

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let id = |n| TopicId(uuid::Uuid::from_u128(n));
        let one =
            |name: &str| std::collections::BTreeMap::from([(name.to_owned(), "5".to_owned())]);
        let topic = |name: &str, n, replicas: &[u64]| MetadataRecord::Topic {
            name: name.into(),
            id: id(n),
            partitions: replicas.iter().map(|it| vec![(*it, 1), (it + 1, 2)]).collect(),
            config: one("retention.ms"),
        };
        let broker = |node| MetadataRecord::Broker {
            node,
            host: "h".into(),
            port: 1,
            rack: Some("r".into()),
            version: ClusterVersion::newest(),
            listeners: [("TLS".to_owned(), ("h".to_owned(), 2))].into(),
            external: Some(("e".to_owned(), 3)),
        };
        let moved = MetadataRecord::Replicas {
            id: id(1),
            partition: 1,
            replicas: vec![(1002, 1), (1003, 2), (1010, 3)],
            target: vec![1010, 1003],
            starts_empty: false,
            replication_factor: None,
        };
        let lost = MetadataRecord::Replicas {
            id: id(1),
            partition: 0,
            replicas: vec![(1011, 3)],
            target: vec![1011],
            starts_empty: true,
            replication_factor: Some(2),
        };
        let resource = MetadataRecord::ResourceConfig {
            kind: ResourceKind::Group,
            name: "g".into(),
            config: one("share.retry.delay.ms"),
        };
        let user = |name: &str| {
            let mechanism = ScramMechanism::Sha256;
            let credential = ScramCredential::new(mechanism, b"salted", vec![1], 4096);
            let credentials = [(mechanism, credential)].into();
            MetadataRecord::User { name: name.into(), credentials }
        };
        let rule = |name: &str| AclBinding {
            resource: ResourceType::Topic,
            pattern: PatternType::Prefixed,
            name: name.into(),
            principal: "User:ada".into(),
            host: "*".into(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        for record in [
            MetadataRecord::Cluster { id: "c".into() },
            broker(1),
            broker(2),
            broker(3),
            MetadataRecord::BrokerRemoved { node: 2 },
            topic("a.b", 1, &[1000, 1002]),
            topic("gone", 2, &[1004]),
            MetadataRecord::WasTiered { id: id(1) },
            MetadataRecord::WasTiered { id: id(2) },
            moved,
            MetadataRecord::OffsetsUsed { id: id(1), partition: 0, extra_billions: 4 },
            lost,
            MetadataRecord::TopicDeleted { id: id(2) },
            MetadataRecord::BrokerConfig { node: None, config: one("log.retention.ms") },
            MetadataRecord::BrokerConfig { node: Some(3), config: one("plug.in") },
            resource,
            MetadataRecord::LoginSecret(Secret(vec![1])),
            user("ada"),
            user("gone"),
            MetadataRecord::User { name: "gone".into(), credentials: [].into() },
            MetadataRecord::Acls { removed: Vec::new(), added: vec![rule("a"), rule("b")] },
            MetadataRecord::Acls { removed: vec![rule("a")], added: vec![rule("c")] },
            MetadataRecord::Worker { name: "w".into(), state: Some(Worker::at("https://w")) },
            MetadataRecord::ProducerIds { next: 1000 },
            MetadataRecord::Sources { urls: vec!["s3://a/b".into()] },
            MetadataRecord::SchemaIds { highest: 7 },
            MetadataRecord::StoreTokens { tokens: vec!["1-0000000a".into()] },
            MetadataRecord::StoreKeys(StoreKeys { first_sequence: 2, ..StoreKeys::default() }),
        ] {
            image.apply(image.applied, record).unwrap();
        }
        image.version = ClusterVersion::V6;
        image.reach(next_after_loss(image.applied));
        image.apply(image.applied, topic("later", 3, &[image.next_replica_id])).unwrap();
        image
    }

    #[test]
    fn snapshot_rebuilds_the_same_image() {
        for has_scaled_limits in [false, true] {
            let mut image = image();
            image.has_scaled_limits = has_scaled_limits;
            let mut again = MetadataImage::default();
            for (offset, record) in (image.applied.0..).zip(image.snapshot()) {
                let written = MetadataRecord::decode(&record.encode()).unwrap();
                again.apply(Offset(offset), written).unwrap();
            }
            again.applied = image.applied;
            assert_eq!(again, image);
        }
    }

    #[test]
    fn snapshot_does_not_change_a_current_image() {
        let mut image = image();
        let before = image.clone();
        for record in before.snapshot() {
            image.apply(image.applied, record).unwrap();
        }
        assert_eq!(image.topics_unlike(&before).count(), 0);
        assert!(image.topics().zip(before.topics()).all(|(now, then)| Arc::ptr_eq(now, then)));
        image.applied = before.applied;
        assert_eq!(image, before);
    }
}
