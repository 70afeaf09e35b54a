//! Requests about the cluster itself: its metadata quorum, and the placement and leaders of partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use vltava_protocol::ids::{METADATA_TOPIC, NodeId, Offset, PartitionIndex};
use vltava_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use vltava_protocol::messages::describe_quorum_response::ReplicaState;
use vltava_protocol::messages::elect_leaders_request::TopicPartitions;
use vltava_protocol::messages::extensions::{
    ADMIN_TAG, KEYS_TAG, RECOVERY_TAG, REGISTRY_TAG, VERDICT_TAG,
};
use vltava_protocol::messages::{
    DescribeClusterRequest, DescribeLogDirsRequest, DescribeQuorumRequest, ElectLeadersRequest,
    ListPartitionReassignmentsRequest, MetadataRequest, UnregisterBrokerRequest,
};

use super::connection::Versions;
use super::waiting::Wait;
use super::{Client, ClientError, text};

/// Maximum wait for the election of a controller.
const CONTROLLER_WAIT: Duration = Duration::from_secs(10);
const NO_CONTROLLER: &str =
    "the cluster has no controller: a majority of its voters must be running";

/// The operation `DESCRIBE` in a set of authorized operations (KIP-430).
const DESCRIBE: i32 = 1 << 8;

/// The nodes that store the cluster's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Quorum {
    pub voters: Vec<NodeId>,
    /// The nodes that only have a copy.
    pub observers: Vec<NodeId>,
    /// The ids of the secrets and CAs of each node, as JSON, if the leader has any.
    pub keys: Option<Bytes>,
}

/// A partition that is being moved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    pub topic: String,
    pub partition: PartitionIndex,
    /// The preferred leader first.
    pub nodes: Vec<NodeId>,
    /// Those of `nodes` that are still copying the partition.
    pub adding: Vec<NodeId>,
    /// Those of `nodes` that lose their replicas.
    pub removing: Vec<NodeId>,
}

/// Which replica becomes the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Election {
    /// The preferred replica.
    Preferred = 0,
    /// If there is no leader, any remaining replica, whatever it lacks.
    Unclean = 1,
}

impl Client {
    /// Returns the metadata quorum, as reported by its leader. The wait for an election continues `wait`, so
    /// that the time that the caller has already spent counts.
    pub async fn quorum(&mut self, mut wait: Wait) -> Result<Quorum, ClientError> {
        let partition = PartitionData::default().with_partition_index(0);
        let topic = TopicData::default().with_topic_name(text(METADATA_TOPIC).into());
        let topic = topic.with_partitions(vec![partition]);
        let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
        let limit = self.timeout().min(CONTROLLER_WAIT);
        let controller = loop {
            match self.cluster(Some(&[]), false).await?.controller {
                Some(controller) => break controller,
                None if wait.retry(limit, &NO_CONTROLLER).await => {}
                None => return Err(ClientError::Missing(NO_CONTROLLER.to_owned())),
            }
        };
        let response = self.ask_node(controller, Versions::of(0, 2), |_| request).await?;
        let what = || "the metadata quorum".to_owned();
        ClientError::check(what, response.error_code, None)?;
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        let found = found.ok_or_else(|| self.silence(&what()))?;
        ClientError::check(what, found.error_code, None)?;
        let nodes = |states: &[ReplicaState]| {
            states.iter().map(|state| NodeId(state.replica_id.0)).collect()
        };
        Ok(Quorum {
            voters: nodes(&found.current_voters),
            observers: nodes(&found.observers),
            keys: response.unknown_tagged_fields.get(&KEYS_TAG).cloned(),
        })
    }

    /// Whether the user may describe the cluster. Without that permission, [`Client::list_groups`] silently
    /// omits groups. False if the broker is too old to report it.
    pub async fn may_describe_cluster(&mut self) -> Result<bool, ClientError> {
        let request =
            DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let operations = match self.ask(Versions::of(0, 1), |_| request).await {
            Err(ClientError::Unsupported { .. }) => {
                let request = MetadataRequest::default()
                    .with_topics(Some(Vec::new()))
                    .with_include_cluster_authorized_operations(true);
                match self.ask(Versions::of(8, 10), |_| request).await {
                    Err(ClientError::Unsupported { .. }) => 0,
                    response => response?.cluster_authorized_operations,
                }
            }
            response => response?.cluster_authorized_operations,
        };
        Ok(operations & DESCRIBE != 0)
    }

    /// Sends a call to the cluster's schema registry, and returns its response. Both are JSON. With other
    /// brokers than Vltava, the error is `Unsupported`.
    pub async fn call_registry(&mut self, call: Bytes) -> Result<Bytes, ClientError> {
        let request =
            DescribeClusterRequest::default().with_unknown_tagged_field(REGISTRY_TAG, call);
        let mut response = self.ask(Versions::of(0, 1), |_| request).await?;
        let what = || "the schema registry".to_owned();
        ClientError::check(what, response.error_code, response.error_message.as_ref())?;
        response.unknown_tagged_fields.remove(&REGISTRY_TAG).ok_or_else(|| {
            ClientError::Unsupported { address: self.bootstrap.clone(), api: "a schema registry" }
        })
    }

    /// Returns the verdict on the cluster's health as JSON, from the first broker. If that has none, as in
    /// release 1.0, it asks the `others` in turn. If no broker has one, the error is `Unsupported`.
    pub async fn verdict(&mut self, others: &[NodeId]) -> Result<Bytes, ClientError> {
        let request = |_: i16| {
            DescribeClusterRequest::default().with_unknown_tagged_field(VERDICT_TAG, Bytes::new())
        };
        let mut response = self.ask(Versions::of(0, 1), request).await?;
        let mut others = others.iter();
        loop {
            ClientError::check(|| "the cluster".to_owned(), response.error_code, None)?;
            if let Some(verdict) = response.unknown_tagged_fields.remove(&VERDICT_TAG) {
                return Ok(verdict);
            }
            let Some(node) = others.next() else {
                let address = self.bootstrap.clone();
                return Err(ClientError::Unsupported { address, api: "requests for findings" });
            };
            response = self.ask_node(*node, Versions::of(0, 1), request).await?;
        }
    }

    /// Returns the id of the cluster, and the first broker's value of [`ADMIN_TAG`]. Release 1.0 and other
    /// brokers have none.
    pub async fn admin_listener(&mut self) -> Result<(String, Option<String>), ClientError> {
        let request =
            DescribeClusterRequest::default().with_unknown_tagged_field(ADMIN_TAG, Bytes::new());
        let response = self.ask(Versions::of(0, 1), |_| request).await?;
        ClientError::check(|| "the cluster".to_owned(), response.error_code, None)?;
        let url = response.unknown_tagged_fields.get(&ADMIN_TAG);
        let url = url.map(|url| String::from_utf8_lossy(url).into_owned());
        Ok((response.cluster_id.to_string(), url))
    }

    /// Returns the partitions that are being moved to other nodes.
    pub async fn moves(&mut self) -> Result<Vec<Move>, ClientError> {
        let request = ListPartitionReassignmentsRequest::default()
            .with_timeout_ms(self.timeout_ms())
            .with_topics(None);
        let response = self.ask(Versions::of(0, 0), |_| request).await?;
        ClientError::check(
            || "moves".to_owned(),
            response.error_code,
            response.error_message.as_ref(),
        )?;
        let mut moves = Vec::new();
        for topic in &response.topics {
            for partition in &topic.partitions {
                moves.push(Move {
                    topic: topic.name.to_string(),
                    partition: PartitionIndex(partition.partition_index),
                    nodes: partition.replicas.iter().map(|node| NodeId(node.0)).collect(),
                    adding: partition.adding_replicas.iter().map(|node| NodeId(node.0)).collect(),
                    removing: partition.removing_replicas.iter().map(|it| NodeId(it.0)).collect(),
                });
            }
        }
        Ok(moves)
    }

    /// Returns the size in bytes of each partition on a node.
    pub async fn replica_sizes(
        &mut self,
        node: NodeId,
    ) -> Result<BTreeMap<(String, PartitionIndex), u64>, ClientError> {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let response = self.ask_node(node, Versions::of(1, 4), |_| request).await?;
        let topics = response.results.iter().flat_map(|dir| &dir.topics);
        let partitions = topics.flat_map(|topic| {
            let size = |bytes| u64::try_from(bytes).unwrap_or(0);
            let key = |index| (topic.name.to_string(), PartitionIndex(index));
            topic
                .partitions
                .iter()
                .map(move |it| (key(it.partition_index), size(it.partition_size)))
        });
        Ok(partitions.collect())
    }

    /// Whether the disk of a node is too full for more records. Errors: also if the disk has failed.
    pub async fn is_full(&mut self, node: NodeId) -> Result<bool, ClientError> {
        let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
        let response = self.ask_node(node, Versions::of(4, 4), |_| request).await?;
        for code in response.results.iter().map(|dir| dir.error_code).chain([response.error_code]) {
            ClientError::check(|| format!("node {node}"), code, None)?;
        }
        Ok(response.results.iter().any(|dir| dir.usable_bytes == 0))
    }

    /// Elects a leader for all partitions that need it. Returns those for which one was elected.
    pub async fn elect_leaders(
        &mut self,
        election: Election,
    ) -> Result<Vec<(String, PartitionIndex)>, ClientError> {
        let request = ElectLeadersRequest::default()
            .with_election_type(election as i8)
            .with_topic_partitions(None)
            .with_timeout_ms(self.timeout_ms());
        let response = self.ask(Versions::of(1, 2), |_| request).await?;
        // Only the results of the partitions can have a message.
        let topics = response.replica_election_results.iter();
        let mut results = topics.flat_map(|topic| &topic.partition_result);
        let failed = results.find(|result| result.error_code == response.error_code);
        let reason = failed.and_then(|result| result.error_message.as_ref());
        ClientError::check(|| "leaders".to_owned(), response.error_code, reason)?;
        let elected = response.replica_election_results.iter().flat_map(|topic| {
            let elected = topic.partition_result.iter().filter(|result| result.error_code == 0);
            elected.map(|result| (topic.topic.to_string(), PartitionIndex(result.partition_id)))
        });
        Ok(elected.collect())
    }

    /// Sends a call of `vltava cluster recover`, and returns the plan. Both are JSON. With a broker that
    /// makes no plans, nothing is changed, and the error is `Unsupported`.
    pub async fn call_recovery(&mut self, call: Bytes) -> Result<Bytes, ClientError> {
        // A broker that skips the tag is asked for no partition.
        let request = ElectLeadersRequest::default()
            .with_topic_partitions(Some(Vec::new()))
            .with_timeout_ms(self.timeout_ms())
            .with_unknown_tagged_field(RECOVERY_TAG, call);
        let mut response = self.ask(Versions::of(2, 2), |_| request).await?;
        let body = response.unknown_tagged_fields.remove(&RECOVERY_TAG);
        let reason = body.as_deref().filter(|body| response.error_code != 0 && !body.is_empty());
        let reason = reason.map(|reason| text(&String::from_utf8_lossy(reason)));
        ClientError::check(|| "the recovery".to_owned(), response.error_code, reason.as_ref())?;
        body.ok_or_else(|| ClientError::Unsupported {
            address: self.bootstrap.clone(),
            api: "plans of a recovery",
        })
    }

    /// Makes all nodes skip the metadata record at `offset`, which has stopped them.
    pub async fn skip_metadata(&mut self, offset: Offset) -> Result<(), ClientError> {
        let name = text(&format!("{METADATA_TOPIC}@{offset}"));
        let topic = TopicPartitions::default().with_topic(name.into()).with_partitions(vec![0]);
        let request = ElectLeadersRequest::default()
            .with_election_type(Election::Unclean as i8)
            .with_topic_partitions(Some(vec![topic]))
            .with_timeout_ms(self.timeout_ms());
        let response = self.ask(Versions::of(1, 2), |_| request).await?;
        let results = response.replica_election_results.iter();
        let mut results = results.flat_map(|topic| &topic.partition_result);
        let Some(result) = results.next() else {
            return Err(ClientError::Missing(
                "the response omits the metadata partition".to_owned(),
            ));
        };
        let what = || "the cluster's metadata".to_owned();
        ClientError::check(what, result.error_code, result.error_message.as_ref())
    }

    /// Removes a node from the cluster.
    pub async fn unregister_broker(&mut self, node: NodeId) -> Result<(), ClientError> {
        let request = UnregisterBrokerRequest::default().with_broker_id(node.0.into());
        let response = self.ask(Versions::of(0, 0), |_| request).await?;
        let what = || format!("node {node}");
        ClientError::check(what, response.error_code, response.error_message.as_ref())
    }
}
