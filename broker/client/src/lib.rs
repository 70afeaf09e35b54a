//! A small Kafka client, for the command line and for programs that embed a broker.
//!
//! There is one connection per broker, opened on first use, and it carries one request at a time.
//! Each request uses the highest version that both the broker and the caller support. Every step has
//! the same timeout. A request is repeated only if a broker rejected it because a leader or
//! coordinator has moved, and never if it may have been executed; only a [`Producer`], which is idempotent,
//! repeats more. [`admin`] changes the cluster, [`group`] manages groups and joins them, and [`transaction`]
//! shows and aborts transactions.
//!
//! Commands print the types that implement `Serialize`, so scripts depend on their serialized names.

pub mod acls;
pub mod admin;
pub mod cluster;
mod connection;
pub mod connectivity;
mod consumer;
pub mod coordinator;
mod error_text;
pub mod features;
pub mod group;
pub mod http;
pub mod net;
mod offsets;
mod producer;
pub mod quotas;
pub mod security;
pub mod stream;
mod throttle;
pub mod transaction;
pub mod waiting;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId, TopicName};
use vltava_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use vltava_protocol::messages::{Request, StrBytes};

use connection::Connection;
pub use connection::Versions;
pub use consumer::{
    Aborted, Consumed, ConsumedRecord, EARLIEST, FetchedBatches, LATEST, ReadError, StartOffset,
    read,
};
pub use producer::{Acks, Outgoing, Producer, ProducerOptions, Sent};
use security::ClientSecurity;
pub use vltava_protocol::record::partitioner::{murmur2, partition_of_key};

/// Why a request to a broker failed. The message is a single line.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No connection could be opened.
    #[error("cannot connect to {address}: {error}")]
    Connect {
        /// The address.
        address: String,
        /// The system's error.
        error: std::io::Error,
    },
    /// The connection broke during a request.
    #[error("connection to {address} broke: {error}")]
    Broken {
        /// The address.
        address: String,
        /// The system's error.
        error: std::io::Error,
    },
    /// The broker did not respond in time.
    #[error("{address} did not respond within {timeout_ms} ms")]
    Timeout {
        /// The address.
        address: String,
        /// The timeout that has passed.
        timeout_ms: u128,
    },
    /// The response violates the protocol.
    #[error("{address} sent a malformed response to {api}: {reason}")]
    Malformed {
        /// The address.
        address: String,
        /// The API.
        api: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// The broker could not prove that it knows the user.
    #[error(
        "{address} did not prove that it knows the user: it is not the broker that it claims to be"
    )]
    Untrusted {
        /// The address.
        address: String,
    },
    /// There is no token for a login.
    #[error("cannot get a token from {from}: {reason}")]
    Token {
        /// The URL of the identity provider, or the file.
        from: String,
        /// What has failed.
        reason: String,
        /// Whether the provider may only be down.
        is_transient: bool,
    },
    /// The broker does not serve this API in a version that the client supports.
    #[error("{address} does not serve {api} in a version that this client understands")]
    Unsupported {
        /// The address.
        address: String,
        /// The API.
        api: &'static str,
    },
    /// The broker returned an error.
    #[error("{}", error_text::sentence(.what, *.code, .message.as_deref()))]
    Rejected {
        /// The subject of the request.
        what: String,
        /// The error code.
        code: i16,
        /// The broker's message.
        message: Option<String>,
    },
    /// Something that a request needs is not in the cluster.
    #[error("{0}")]
    Missing(String),
    /// Something that a newer version of Vltava has stored in the cluster cannot be read.
    #[error(transparent)]
    Newer(#[from] vltava_protocol::format::Newer),
    /// The records of a response cannot be decoded.
    #[error("unreadable records in {topic}-{partition}: {reason}")]
    Records {
        /// The topic.
        topic: String,
        /// The partition.
        partition: PartitionIndex,
        /// What is wrong.
        reason: String,
    },
}

impl ClientError {
    /// Returns an error if `code` is one.
    pub fn check(
        what: impl FnOnce() -> String,
        code: i16,
        message: Option<&StrBytes>,
    ) -> Result<(), Self> {
        if code == 0 {
            return Ok(());
        }
        let message = message.filter(|message| !message.is_empty()).map(ToString::to_string);
        Err(Self::Rejected { what: what(), code, message })
    }

    /// Whether a retry may succeed, as after a broken connection or while the cluster elects a leader.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Broken { .. } | Self::Timeout { .. } => true,
            Self::Token { is_transient, .. } => *is_transient,
            Self::Rejected { code, .. } => {
                ErrorCode::from_code(*code).is_some_and(ErrorCode::is_retriable)
            }
            _ => false,
        }
    }

    /// The address of the broker that could not be reached, if that is the error.
    fn failed_address(&self) -> Option<&str> {
        match self {
            Self::Connect { address, .. }
            | Self::Broken { address, .. }
            | Self::Timeout { address, .. } => Some(address),
            _ => None,
        }
    }
}

/// A broker as the cluster describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterNode {
    pub id: NodeId,
    pub host: String,
    pub port: u16,
    /// Its failure domain.
    pub rack: Option<String>,
}

/// A topic as the cluster describes it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ClusterTopic {
    #[serde(rename = "topic")]
    pub name: String,
    /// Zero if the broker does not report one.
    pub id: TopicId,
    /// Whether it is an internal topic of the broker.
    pub internal: bool,
    /// Why the topic cannot be described, or 0.
    #[serde(skip)]
    pub error: i16,
    /// Sorted by index.
    pub partitions: Vec<ClusterPartition>,
}

/// A partition as the cluster describes it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ClusterPartition {
    #[serde(rename = "partition")]
    pub index: PartitionIndex,
    pub leader: Option<NodeId>,
    pub leader_epoch: i32,
    /// All nodes with a replica.
    pub replicas: Vec<NodeId>,
    /// The nodes whose replicas are in sync.
    pub isr: Vec<NodeId>,
    /// The nodes that are not available.
    #[serde(skip)]
    pub offline: Vec<NodeId>,
}

/// The cluster as one broker describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterView {
    pub cluster_id: Option<String>,
    pub controller: Option<NodeId>,
    /// The brokers.
    pub nodes: Vec<ClusterNode>,
    /// The requested topics.
    pub topics: Vec<ClusterTopic>,
}

/// A client of one cluster.
#[derive(Debug)]
pub struct Client {
    bootstrap: String,
    timeout: Duration,
    security: ClientSecurity,
    first: Connection,
    nodes: BTreeMap<NodeId, Connection>,
    addresses: BTreeMap<NodeId, (String, u16)>,
}

impl Client {
    /// Connects to the first of the comma-separated `HOST:PORT`s that responds.
    pub async fn connect(bootstrap: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_with(bootstrap, timeout, ClientSecurity::default()).await
    }

    /// Like [`Client::connect`], with TLS or a login.
    pub async fn connect_with(
        bootstrap: &str,
        timeout: Duration,
        security: ClientSecurity,
    ) -> Result<Self, ClientError> {
        let mut last = ClientError::Missing("no bootstrap server was given".to_owned());
        for address in bootstrap.split(',').map(str::trim).filter(|address| !address.is_empty()) {
            match Connection::open(address, timeout, &security).await {
                Ok(first) => {
                    return Ok(Self {
                        bootstrap: address.to_owned(),
                        timeout,
                        security,
                        first,
                        nodes: BTreeMap::new(),
                        addresses: BTreeMap::new(),
                    });
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The address that responded.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// How long each step may take.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sends a request to the broker that responded first. `build` receives the version. If the last request
    /// to that broker has failed, another known one replaces it, because it may never return.
    pub async fn ask<R: Request + 'static>(
        &mut self,
        versions: Versions,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, ClientError> {
        if self.first.is_abandoned() {
            self.use_next_broker(None).await;
        }
        self.first.call(versions, self.timeout, build).await
    }

    /// Sends a request to a broker whose address is known from an earlier response.
    pub async fn ask_node<R: Request + 'static>(
        &mut self,
        node: NodeId,
        versions: Versions,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, ClientError> {
        let timeout = self.timeout;
        let connection = self.node(node).await?;
        connection.call(versions, timeout, build).await
    }

    async fn node(&mut self, node: NodeId) -> Result<&mut Connection, ClientError> {
        let connection = self.take_connection(node).await?;
        Ok(self.nodes.entry(node).or_insert(connection))
    }

    /// Removes the connection to a node from the client, or opens one.
    async fn take_connection(&mut self, node: NodeId) -> Result<Connection, ClientError> {
        if let Some(connection) = self.nodes.remove(&node) {
            return Ok(connection);
        }
        let (host, port) = self.addresses.get(&node).ok_or_else(|| {
            ClientError::Missing(format!("node {node} is not part of the cluster"))
        })?;
        Connection::open(&format!("{host}:{port}"), self.timeout, &self.security).await
    }

    /// Replaces the broker that responded first with the next known one that responds, except for the one at
    /// the address `failed`. Keeps it if there is none.
    async fn use_next_broker(&mut self, failed: Option<&str>) {
        let mut addresses: Vec<String> =
            self.addresses.values().map(|(host, port)| format!("{host}:{port}")).collect();
        let current = addresses.iter().position(|address| *address == self.bootstrap);
        addresses.rotate_left(current.map_or(0, |position| position + 1));
        addresses.retain(|address| *address != self.bootstrap && Some(&**address) != failed);
        for address in addresses {
            if let Ok(connection) = Connection::open(&address, self.timeout, &self.security).await {
                self.first = connection;
                self.bootstrap = address;
                return;
            }
        }
    }

    /// Stores the address of a node. If it has changed, drops the connection to the old one.
    fn learn_address(&mut self, node: NodeId, address: (String, u16)) {
        if self.addresses.get(&node) != Some(&address) {
            self.nodes.remove(&node);
            self.addresses.insert(node, address);
        }
    }

    /// Drops a connection that failed. The next request opens a new one.
    fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Describes the cluster with all topics, or only with `topics`. If `create` is set, the broker may
    /// create those that are missing.
    pub async fn cluster(
        &mut self,
        topics: Option<&[&str]>,
        create: bool,
    ) -> Result<ClusterView, ClientError> {
        let named = topics.map(|topics| {
            let topic =
                |name: &&str| MetadataRequestTopic::default().with_name(Some(text(name).into()));
            topics.iter().map(topic).collect()
        });
        let response = self
            .ask(Versions::of(1, 12), |version| {
                let request = MetadataRequest::default().with_topics(named);
                // Before version 4 this field does not exist, and brokers may always create topics.
                request.with_allow_auto_topic_creation(create || version < 4)
            })
            .await?;
        let nodes: Vec<ClusterNode> = response
            .brokers
            .iter()
            .map(|broker| ClusterNode {
                id: NodeId(broker.node_id.0),
                host: broker.host.to_string(),
                port: u16::try_from(broker.port).unwrap_or(0),
                rack: broker.rack.as_ref().map(ToString::to_string),
            })
            .collect();
        for node in &nodes {
            self.learn_address(node.id, (node.host.clone(), node.port));
        }
        Ok(ClusterView {
            cluster_id: response.cluster_id.as_ref().map(ToString::to_string),
            controller: Some(NodeId(response.controller_id.0)).filter(|node| node.0 >= 0),
            nodes,
            topics: response.topics.iter().map(cluster_topic).collect(),
        })
    }

    /// Describes one topic. If that has an error, the call fails.
    pub async fn topic(&mut self, name: &str, create: bool) -> Result<ClusterTopic, ClientError> {
        let topics = self.cluster(Some(&[name]), create).await?.topics;
        let topic = topics.into_iter().find(|topic| topic.name == name);
        let topic = topic.ok_or_else(|| ClientError::Missing(format!("no topic {name}")))?;
        ClientError::check(|| format!("topic {name}"), topic.error, None)?;
        Ok(topic)
    }
}

fn cluster_topic(
    topic: &vltava_protocol::messages::metadata_response::MetadataResponseTopic,
) -> ClusterTopic {
    let nodes = |ids: &[vltava_protocol::messages::BrokerId]| {
        ids.iter().map(|id| NodeId(id.0)).collect::<Vec<_>>()
    };
    let mut partitions: Vec<ClusterPartition> = topic
        .partitions
        .iter()
        .map(|partition| ClusterPartition {
            index: PartitionIndex(partition.partition_index),
            leader: Some(NodeId(partition.leader_id.0)).filter(|node| node.0 >= 0),
            leader_epoch: partition.leader_epoch,
            replicas: nodes(&partition.replica_nodes),
            isr: nodes(&partition.isr_nodes),
            offline: nodes(&partition.offline_replicas),
        })
        .collect();
    partitions.sort_by_key(|partition| partition.index);
    ClusterTopic {
        name: topic.name.as_ref().map_or_else(String::new, |name| name.to_string()),
        id: TopicId(topic.topic_id),
        internal: topic.is_internal,
        error: topic.error_code,
        partitions,
    }
}

/// A string for a request.
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A topic's name for a request.
pub fn topic_name(name: &TopicName) -> vltava_protocol::messages::TopicName {
    text(name).into()
}
