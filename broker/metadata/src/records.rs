//! The records of group 0's log.
//!
//! Each one is the value of an ordinary Kafka record: a JSON object, `{"v":4,"record":{...}}`. So `vltava log
//! dump` shows the metadata, and there is no second format to maintain. `v` is the cluster version that
//! introduced this kind of record, or one of its fields.
//!
//! A record of a newer version stops the node that reads it, because skipping it would make the node's
//! metadata differ from that of the others. Records with `"may_skip":true` are an exception.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::TopicId;
use vltava_protocol::scram::ScramMechanism;
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use super::version::ClusterVersion;
use crate::audit::Event;
use crate::config::broker::HostPort;
use crate::config::resource::ResourceKind;
use crate::quotas::{QuotaEntity, QuotaValues};
use crate::security::acl::AclBinding;
use crate::security::credentials::{ScramCredential, Secret};
use crate::statements::Statement;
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
    /// All nodes support this version, so records of it may follow.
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
    /// The secret from which the salts of unknown users are derived, so that these cannot be distinguished
    /// from real ones.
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
    /// The complete state of a worker. Without one, it is deleted.
    Worker { name: String, state: Option<Worker> },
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
}

#[derive(Deserialize)]
struct Preamble {
    v: ClusterVersion,
    #[serde(default)]
    may_skip: bool,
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
    #[serde(rename = "may_skip", default)]
    _may_skip: bool,
    record: MetadataRecord,
}

impl MetadataRecord {
    /// The cluster version that introduced this kind of record.
    pub fn since(&self) -> ClusterVersion {
        ClusterVersion::FIRST
    }

    /// The value of the Kafka record.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&EnvelopeOut { v: self.since(), record: self })
            .expect("strings, numbers and lists are JSON")
    }

    /// Whether the value of a Kafka record is a metadata record with a secret.
    pub fn holds_secret(value: &[u8]) -> bool {
        let record = value.starts_with(b"{").then(|| Self::decode(value));
        matches!(record, Some(Ok(Some(Self::User { .. } | Self::LoginSecret(_)))))
    }

    /// Reads the value of a Kafka record. Returns `None` for a newer record that may be skipped.
    pub fn decode(value: &[u8]) -> Result<Option<Self>, RecordError> {
        let json = |error: serde_json::Error| RecordError::Json(error.to_string());
        // The version is checked first, since a newer record may have any other content.
        let Preamble { v, may_skip } = serde_json::from_slice(value).map_err(json)?;
        if v > ClusterVersion::newest() {
            return if may_skip { Ok(None) } else { Err(RecordError::Newer(v)) };
        }
        match serde_json::from_slice(value).map_err(json)? {
            EnvelopeIn { record: Self::Version { version }, .. }
                if version > ClusterVersion::newest() =>
            {
                Err(RecordError::Newer(version))
            }
            EnvelopeIn { record, .. } => Ok(Some(record)),
        }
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
            r#"{"v":4,"record":{"Topic":{"name":"rivers","id":"ASNFZ4mrze_-3LqYdlQyEA","#,
            r#""partitions":[[[1000,1],[1001,2]],[[1002,2]]],"config":{"retention.ms":"5"}}}}"#,
        ]
        .concat();
        assert_eq!(String::from_utf8(topic().encode()).unwrap(), text);
        assert_eq!(MetadataRecord::decode(text.as_bytes()), Ok(Some(topic())));
    }

    #[test]
    fn every_record_kind_round_trips() {
        let id = TopicId::ZERO;
        let config: BTreeMap<_, _> = [("a".to_owned(), "b".to_owned())].into();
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
            MetadataRecord::TopicConfig { id, config: config.clone() },
            MetadataRecord::Apart { id, partitions: [0, 2].into() },
            MetadataRecord::TopicDeleted { id },
            MetadataRecord::BrokerConfig { node: None, config: config.clone() },
            MetadataRecord::ResourceConfig { kind: ResourceKind::Group, name: "g".into(), config },
            MetadataRecord::LoginSecret(Secret(vec![1, 2])),
            MetadataRecord::User { name: "u".into(), credentials: BTreeMap::new() },
            MetadataRecord::Acls { removed: Vec::new(), added: Vec::new() },
            MetadataRecord::Statement { name: "p".into(), state: None },
            MetadataRecord::Worker { name: "w".into(), state: Some(Worker::at("https://w")) },
            MetadataRecord::Owned { user: "u".into(), topics: vec![id], groups: vec!["g".into()] },
            MetadataRecord::SkippedRecord { offset: 7 },
            MetadataRecord::ProducerIds { next: 1000 },
        ] {
            assert_eq!(MetadataRecord::decode(&record.encode()), Ok(Some(record)));
        }
    }

    #[test]
    fn unknown_record_is_an_error() {
        for (text, expected) in [
            ("", "cannot parse"),
            ("{}", "cannot parse"),
            (r#"{"v":99,"anything":true}"#, "version 99"),
            (r#"{"v":4,"record":{"Version":{"version":99}}}"#, "version 99"),
            (r#"{"v":4,"record":{"Ghost":{}}}"#, "Ghost"),
            (r#"{"v":4,"record":{"ProducerIds":{"next":1,"more":2}}}"#, "more"),
            (r#"{"v":4,"record":{"ProducerIds":{}}}"#, "next"),
            (r#"{"v":4,"record":{"TopicDeleted":{"id":"short"}}}"#, "22"),
        ] {
            let error = MetadataRecord::decode(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let newer = br#"{"v":99,"may_skip":true,"anything":true}"#;
        assert_eq!(MetadataRecord::decode(newer), Ok(None));
    }
}
