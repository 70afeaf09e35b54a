//! The records of group 0's log.
//!
//! Each one is the value of an ordinary Kafka record: a JSON object, `{"v":5,"record":{...}}`. So `vltava log
//! dump` shows the metadata, and there is no second format to maintain. `v` is the cluster version that
//! introduced this kind of record, or one of its fields or settings.
//!
//! A record of a newer version stops the node that reads it, because skipping it would make the node's
//! metadata differ from that of the others. So does a setting that the node does not know.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{LeaderEpoch, TopicId};
use vltava_protocol::scram::ScramMechanism;
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use super::ClusterVersion;
use crate::audit::Event;
use crate::config::broker::HostPort;
use crate::config::resource::ResourceKind;
use crate::config::stored::Stored;
use crate::image::Suspects;
use crate::quotas::{QuotaEntity, QuotaValues};
use crate::restore::Restore;
use crate::security::acl::AclBinding;
use crate::security::credentials::{ScramCredential, Secret};
use crate::statements::Statement;
use crate::store_keys::StoreKeys;
use crate::views::{DroppedViews, RelationId, View};
use crate::workers::Worker;

/// One change of the cluster's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum MetadataRecord {
    /// The first record in the log: the cluster's identity.
    Cluster {
        /// Random, and never changes.
        id: String,
    },
    /// All nodes have stored this version in their directories, so its formats may be written.
    Version {
        /// Never lower than the version before.
        version: ClusterVersion,
    },
    /// A node registers, or its address has changed.
    Broker {
        /// The node's id.
        node: i32,
        /// The address for clients.
        host: String,
        port: u16,
        /// Its failure domain.
        rack: Option<String>,
        /// The newest version that the node supports.
        version: ClusterVersion,
        /// Where clients reach each of its listeners, by name, if it has several.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        listeners: BTreeMap<String, HostPort>,
        /// The address for clients outside its networks, if that is another one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        external: Option<HostPort>,
    },
    /// A node was removed permanently.
    BrokerRemoved { node: i32 },
    /// A topic is created.
    Topic {
        name: String,
        /// In base64url.
        id: TopicId,
        /// The replicas of each partition as (replica id, node), the preferred leader first.
        partitions: Vec<Vec<(u64, i32)>>,
        /// The configuration of this topic alone.
        config: BTreeMap<String, String>,
    },
    /// The complete state of a topic, in a snapshot of the metadata.
    TopicState {
        name: String,
        id: TopicId,
        partitions: Vec<PartitionState>,
        config: BTreeMap<String, String>,
    },
    /// The first record of a snapshot of the metadata.
    Counters(Counters),
    /// Adds partitions to the end of a topic.
    Partitions {
        id: TopicId,
        /// The replicas of each new partition, as in `Topic`.
        added: Vec<Vec<(u64, i32)>>,
    },
    /// The replicas of the metadata log, one per node, and the voters among them. If a node's directory id
    /// differs from before, it has lost its disk, and all its replicas get new ids.
    Controllers { members: Vec<MetadataReplica>, voters: Vec<ReplicaId> },
    /// Moves a partition: all its replicas, and those that remain in the end, the preferred leader first.
    Replicas {
        id: TopicId,
        partition: i32,
        replicas: Vec<(u64, i32)>,
        target: Vec<u64>,
        /// All data of the partition is lost, and these replicas restart it empty.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        starts_empty: bool,
        /// The new replication factor. `None` keeps the current one, even if there are fewer replicas now
        /// because too few nodes can take one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replication_factor: Option<u16>,
    },
    /// Raises the [upper bound](super::image::PartitionImage::offset_bound) of a partition's offsets.
    OffsetsUsed { id: TopicId, partition: i32, extra_billions: u32 },
    /// Follows the `TopicState` of a topic that has a [floor](super::MetadataImage::floor).
    Floor { id: TopicId, floor: u16 },
    /// Follows the `TopicState` of an [unconfirmed](super::image::TopicImage::is_unconfirmed) topic.
    Unconfirmed { id: TopicId },
    /// In a snapshot: a topic that is no longer tiered. If it does not exist, it is
    /// [purging](super::MetadataImage::purging).
    WasTiered { id: TopicId },
    /// In a snapshot: one of the [`restart_epochs`](super::MetadataImage::restart_epochs).
    Restarted { id: TopicId, partition: i32, epoch: LeaderEpoch },
    /// A node has found missing or corrupt objects of a partition. It replaces the earlier record.
    Suspects { id: TopicId, partition: i32, suspects: Suspects },
    /// The store has no more objects of these deleted topics.
    Purged { ids: Vec<TopicId> },
    /// All partitions of a topic that ignore its `placement.follows`, because a user has moved them.
    Apart { id: TopicId, partitions: BTreeSet<i32> },
    /// Replaces the whole configuration of a topic.
    TopicConfig { id: TopicId, config: BTreeMap<String, String> },
    /// A topic is deleted with all its data.
    TopicDeleted { id: TopicId },
    /// Replaces the dynamic configuration of one broker, or of all brokers if there is no node.
    BrokerConfig {
        node: Option<i32>,
        /// The complete new configuration.
        config: BTreeMap<String, String>,
    },
    /// Replaces the configuration of a resource that is neither a topic nor a broker.
    ResourceConfig {
        kind: ResourceKind,
        name: String,
        /// The complete new configuration; empty to remove it.
        config: BTreeMap<String, String>,
    },
    /// The complete credentials of a user. Without any, the user is deleted.
    User { name: String, credentials: BTreeMap<ScramMechanism, ScramCredential> },
    /// Replaces the secret that signs the console's tokens. The salts of unknown users are derived from it,
    /// so that these cannot be distinguished from real ones.
    LoginSecret(Secret),
    /// Changes of the ACL rules. Each request is a single record, so it is atomic.
    Acls {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        removed: Vec<AclBinding>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        added: Vec<AclBinding>,
    },
    /// Replaces all quotas of a user, client id or address.
    Quota { entity: QuotaEntity, values: QuotaValues },
    /// The complete state of a SQL pipeline. Without one, it is gone.
    Statement { name: String, state: Option<Box<Statement>> },
    /// The complete state of a plain view.
    View { id: RelationId, state: Box<View> },
    /// Drops views of both kinds. The deletions of their topics follow.
    ViewsDropped(DroppedViews),
    /// Follows the creation of a topic that [`DROP TABLE` deletes](super::MetadataImage::is_created_table).
    TableCreated { id: TopicId },
    /// In a snapshot: an [orphaned table](super::MetadataImage::is_orphaned_table).
    TableOrphaned { id: TopicId },
    /// The complete state of a worker. Without one, it is deleted.
    Worker { name: String, state: Option<Worker> },
    /// The complete state of a restore. Without one, the restore is finished.
    Restore { state: Option<Restore> },
    /// Replaces the [sources](super::MetadataImage::sources) of this cluster.
    Sources { urls: Vec<String> },
    /// An event for the audit log. It is in the same batch as the change before it.
    Audit { number: u64, event: Box<Event> },
    /// The audit topic has the events up to this number.
    AuditCopied { through: u64 },
    /// From now on, these topics and the settings of these groups count toward the limits of a user, until
    /// they are deleted.
    Owned { user: String, topics: Vec<TopicId>, groups: Vec<String> },
    /// An operator made all nodes skip the record at this offset, because they could not apply it.
    SkippedRecord { offset: i64 },
    /// All producer ids below `next` are allocated.
    ProducerIds {
        /// The next free id.
        next: i64,
    },
    /// The schema ids up to `highest` have been given, even if `_schemas` no longer has them.
    SchemaIds { highest: u32 },
    /// Replaces the [tokens](super::MetadataImage::store_tokens) of this cluster in the object store.
    StoreTokens { tokens: Vec<String> },
    /// Replaces the ids of the keys that encrypt the object store.
    StoreKeys(StoreKeys),
    /// A node has started. It changes nothing, and exists so that tests can upgrade to a new kind of record.
    Started { node: i32 },
}

/// The complete state of a partition; see [`PartitionImage`](super::image::PartitionImage).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartitionState {
    pub founders: Vec<u64>,
    pub replicas: Vec<(u64, i32)>,
    pub target: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adding: Vec<u64>,
    pub replication_factor: u16,
    pub losses: u16,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_apart: bool,
}

/// The next free ids, and the ids of replicas that lost metadata may have created.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Counters {
    pub next_controller: u64,
    pub next_replica: u64,
    pub next_producer: i64,
    /// Half-open ranges.
    pub unknown_replicas: Vec<(u64, u64)>,
}

/// The reason why a record cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// It is not the JSON that this build writes.
    #[error("cannot parse metadata record: {0}")]
    Json(String),
    /// A newer build wrote it.
    #[error("the record requires cluster version {0}; this build supports up to {newest}", newest = ClusterVersion::newest())]
    Newer(ClusterVersion),
    /// It has this `name=value`, whose key or value this build does not know.
    #[error("this build does not know the setting {0}: start the node with a newer one")]
    Setting(String),
}

#[derive(Deserialize)]
struct Preamble {
    v: ClusterVersion,
}

#[derive(Serialize)]
struct EnvelopeOut<'a> {
    v: ClusterVersion,
    record: &'a MetadataRecord,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EnvelopeIn {
    #[serde(rename = "v")]
    _version: ClusterVersion,
    record: MetadataRecord,
}

impl MetadataRecord {
    /// The cluster version that introduced this kind of record with these fields and settings.
    #[allow(
        clippy::unneeded_field_pattern,
        reason = "a new field must not compile without a version"
    )]
    pub fn since(&self) -> ClusterVersion {
        let of_fields = match self {
            Self::Statement { name: _, state: Some(state) }
                if state.dialect >= 3 || state.uses.needs_version_7() =>
            {
                ClusterVersion::V7
            }
            Self::Statement { name: _, state: Some(state) }
                if state.is_charged
                    || !(state.uses.tables.is_empty() && state.uses.samples.is_empty()) =>
            {
                ClusterVersion::V6
            }
            Self::Restore { state: Some(state) } if state.is_encrypted => ClusterVersion::V7,
            Self::Acls { removed: _, added } if added.iter().any(AclBinding::has_range) => {
                ClusterVersion::V6
            }
            Self::Cluster { id: _ }
            | Self::Version { version: _ }
            | Self::Broker {
                node: _,
                host: _,
                port: _,
                rack: _,
                version: _,
                listeners: _,
                external: _,
            }
            | Self::BrokerRemoved { node: _ }
            | Self::Topic { name: _, id: _, partitions: _, config: _ }
            | Self::TopicState { name: _, id: _, partitions: _, config: _ }
            | Self::Counters(_)
            | Self::Partitions { id: _, added: _ }
            | Self::Controllers { members: _, voters: _ }
            | Self::Replicas {
                id: _,
                partition: _,
                replicas: _,
                target: _,
                starts_empty: _,
                replication_factor: _,
            }
            | Self::Apart { id: _, partitions: _ }
            | Self::TopicConfig { id: _, config: _ }
            | Self::TopicDeleted { id: _ }
            | Self::BrokerConfig { node: _, config: _ }
            | Self::ResourceConfig { kind: _, name: _, config: _ }
            | Self::User { name: _, credentials: _ }
            | Self::LoginSecret(_)
            | Self::Acls { removed: _, added: _ }
            | Self::Quota { entity: _, values: _ }
            | Self::Statement { name: _, state: _ }
            | Self::Worker { name: _, state: _ }
            | Self::Audit { number: _, event: _ }
            | Self::AuditCopied { through: _ }
            | Self::Owned { user: _, topics: _, groups: _ }
            | Self::SkippedRecord { offset: _ }
            | Self::ProducerIds { next: _ }
            | Self::SchemaIds { highest: _ } => ClusterVersion::FIRST,
            Self::OffsetsUsed { id: _, partition: _, extra_billions: _ }
            | Self::Sources { urls: _ }
            | Self::Restore { state: _ }
            | Self::StoreTokens { tokens: _ }
            | Self::WasTiered { id: _ }
            | Self::Restarted { id: _, partition: _, epoch: _ }
            | Self::Purged { ids: _ }
            | Self::Unconfirmed { id: _ } => ClusterVersion::V6,
            Self::Floor { id: _, floor: _ }
            | Self::Suspects { id: _, partition: _, suspects: _ }
            | Self::View { id: _, state: _ }
            | Self::ViewsDropped(_)
            | Self::TableCreated { id: _ }
            | Self::TableOrphaned { id: _ }
            | Self::StoreKeys(_) => ClusterVersion::V7,
            Self::Started { node: _ } => ClusterVersion::NEXT,
        };
        self.settings().map_or(of_fields, |settings| settings.since().max(of_fields))
    }

    /// Whether it must be in the batch that begins with `first` and ends just before it. A batch is committed
    /// as a whole or not at all.
    pub fn continues(&self, first: &Self) -> bool {
        match (first, self) {
            (_, Self::Audit { .. })
            | (Self::Topic { .. }, Self::TableCreated { .. })
            | (Self::ViewsDropped(_), Self::TopicDeleted { .. }) => true,
            (
                Self::Statement { state: Some(state), .. },
                Self::Topic { .. } | Self::TopicConfig { .. },
            ) => state.uses.is_view,
            _ => false,
        }
    }

    /// The settings in the record, if it is of a kind that has some.
    pub fn settings(&self) -> Option<Stored<'_>> {
        match self {
            Self::Topic { config, .. }
            | Self::TopicState { config, .. }
            | Self::TopicConfig { config, .. } => Some(Stored::of_topic(config)),
            Self::BrokerConfig { config, .. } => Some(Stored::of_broker(config)),
            Self::ResourceConfig { kind, config, .. } => Some(Stored::of_resource(*kind, config)),
            _ => None,
        }
    }

    /// Checks that this build understands everything in the record.
    pub fn check_supported(&self) -> Result<(), RecordError> {
        let needed = if let Self::Version { version } = self { *version } else { self.since() };
        if needed > ClusterVersion::newest() {
            return Err(RecordError::Newer(needed));
        }
        match self.settings().and_then(Stored::first_unknown) {
            Some(setting) => Err(RecordError::Setting(setting)),
            None => Ok(()),
        }
    }

    /// The value of the Kafka record.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&EnvelopeOut { v: self.since(), record: self })
            .expect("strings, numbers and lists are JSON")
    }

    /// Whether the value of a Kafka record is a metadata record with a secret.
    pub fn holds_secret(value: &[u8]) -> bool {
        let record = value.starts_with(b"{").then(|| Self::decode(value));
        matches!(record, Some(Ok(Self::User { .. } | Self::LoginSecret(_))))
    }

    /// Reads the value of a Kafka record.
    pub fn decode(value: &[u8]) -> Result<Self, RecordError> {
        let json = |error: serde_json::Error| RecordError::Json(error.to_string());
        // The version is checked first, since a newer record may have any other content.
        let Preamble { v } = serde_json::from_slice(value).map_err(json)?;
        if v > ClusterVersion::newest() {
            return Err(RecordError::Newer(v));
        }
        let EnvelopeIn { mut record, .. } = serde_json::from_slice(value).map_err(json)?;
        if let Self::BrokerConfig { config, .. } = &mut record {
            *config = Stored::of_broker(config).known_at(v);
        }
        record.check_supported()?;
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic() -> MetadataRecord {
        MetadataRecord::Topic {
            name: "rivers".into(),
            id: "ASNFZ4mrze_-3LqYdlQyEA".parse().unwrap(),
            partitions: vec![vec![(1000, 1), (1001, 2)], vec![(1002, 2)]],
            config: [("retention.ms".to_owned(), "5".to_owned())].into(),
        }
    }

    #[test]
    fn serialized_format_is_stable() {
        let text = [
            r#"{"v":5,"record":{"Topic":{"name":"rivers","id":"ASNFZ4mrze_-3LqYdlQyEA","#,
            r#""partitions":[[[1000,1],[1001,2]],[[1002,2]]],"config":{"retention.ms":"5"}}}}"#,
        ]
        .concat();
        assert_eq!(String::from_utf8(topic().encode()).unwrap(), text);
        assert_eq!(MetadataRecord::decode(text.as_bytes()), Ok(topic()));
    }

    #[test]
    fn every_record_kind_round_trips() {
        let id = TopicId::ZERO;
        let one = |name: &str| BTreeMap::from([(name.to_owned(), "5".to_owned())]);
        for record in [
            MetadataRecord::Cluster { id: "c".into() },
            MetadataRecord::Version { version: ClusterVersion::newest() },
            MetadataRecord::Broker {
                node: 1,
                host: "h".into(),
                port: 9092,
                rack: None,
                version: ClusterVersion::newest(),
                listeners: [("TLS".to_owned(), ("h".to_owned(), 9093))].into(),
                external: Some(("e".to_owned(), 19092)),
            },
            MetadataRecord::BrokerRemoved { node: 1 },
            topic(),
            MetadataRecord::Controllers {
                members: vec![MetadataReplica {
                    replica: ReplicaId(1),
                    node: 1,
                    directory_id: "i".into(),
                    address: "h:1".into(),
                    key: "k".into(),
                    leaves: true,
                }],
                voters: vec![ReplicaId(1)],
            },
            MetadataRecord::Replicas {
                id,
                partition: 0,
                replicas: vec![(1000, 1), (1001, 2)],
                target: vec![1001],
                starts_empty: true,
                replication_factor: Some(3),
            },
            MetadataRecord::Partitions { id, added: vec![vec![(1003, 1)]] },
            MetadataRecord::TopicConfig { id, config: one("retention.ms") },
            MetadataRecord::OffsetsUsed { id, partition: 0, extra_billions: 3 },
            MetadataRecord::Floor { id, floor: 5 },
            MetadataRecord::Apart { id, partitions: [0, 2].into() },
            MetadataRecord::TopicDeleted { id },
            MetadataRecord::BrokerConfig { node: None, config: one("plug.in") },
            MetadataRecord::ResourceConfig {
                kind: ResourceKind::Group,
                name: "g".into(),
                config: one("share.retry.delay.ms"),
            },
            MetadataRecord::LoginSecret(Secret(vec![1, 2])),
            MetadataRecord::User { name: "u".into(), credentials: BTreeMap::new() },
            MetadataRecord::Acls { removed: Vec::new(), added: Vec::new() },
            MetadataRecord::Statement { name: "p".into(), state: None },
            MetadataRecord::Worker { name: "w".into(), state: Some(Worker::at("https://w")) },
            MetadataRecord::Owned { user: "u".into(), topics: vec![id], groups: vec!["g".into()] },
            MetadataRecord::SkippedRecord { offset: 7 },
            MetadataRecord::ProducerIds { next: 1000 },
        ] {
            assert_eq!(MetadataRecord::decode(&record.encode()), Ok(record));
        }
    }

    #[test]
    fn unknown_record_is_an_error() {
        for (text, expected) in [
            ("", "cannot parse"),
            ("{}", "cannot parse"),
            (r#"{"v":99,"anything":true}"#, "version 99"),
            (r#"{"v":5,"record":{"Version":{"version":99}}}"#, "version 99"),
            (r#"{"v":5,"record":{"Started":{"node":1}}}"#, "version 8"),
            (r#"{"v":5,"record":{"Ghost":{}}}"#, "Ghost"),
            (r#"{"v":5,"record":{"ProducerIds":{"next":1,"more":2}}}"#, "more"),
            (r#"{"v":5,"record":{"ProducerIds":{}}}"#, "next"),
            (r#"{"v":5,"record":{"TopicDeleted":{"id":"short"}}}"#, "22"),
        ] {
            let error = MetadataRecord::decode(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn newer_key_that_the_first_release_has_stored_for_a_plugin_is_ignored() {
        let text = r#"{"v":5,"record":{"BrokerConfig":{"node":1,"config":{"sql.query.disk.bytes":"9G"}}}}"#;
        let record = MetadataRecord::decode(text.as_bytes()).unwrap();
        assert!(matches!(record, MetadataRecord::BrokerConfig { config, .. } if config.is_empty()));
    }

    #[test]
    fn unknown_setting_is_an_error() {
        for (name, value, expected) in [
            ("cleanup.policies", "compact", "does not know the setting cleanup.policies=compact"),
            ("cleanup.policy", "archive", "does not know the setting cleanup.policy=archive"),
            ("compression.type", "none", "requires cluster version 8"),
            ("internal.next.max.message.bytes", "1", "requires cluster version 8"),
        ] {
            let config = [(name.to_owned(), value.to_owned())].into();
            let record = MetadataRecord::TopicConfig { id: TopicId::ZERO, config };
            let error = MetadataRecord::decode(&record.encode()).unwrap_err().to_string();
            assert!(error.contains(expected), "{name}={value}: {error}");
        }
    }
}
