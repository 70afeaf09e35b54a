//! Finds out which nodes reach each other.
//!
//! A broker describes the cluster as it sees it, so a cut link looks like a failed node from both ends. Only
//! the responses of all nodes together show the difference.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::JoinSet;
use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use super::connection::{Connection, Versions};
use super::{Client, ClientError, ClusterNode};

/// How long a node may take to respond, and the same for one that the first broker does not reach.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const UNREACHABLE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const DESCRIBE_CLUSTER: Versions = Versions::of(0, 2);

/// The nodes of a cluster, and which of them each one does not reach.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Connectivity {
    pub cluster_id: String,
    /// All nodes, also those that are down.
    pub nodes: Vec<ClusterNode>,
    /// The nodes that the client's first broker does not reach.
    pub unreachable: BTreeSet<NodeId>,
    /// The same for each node that was asked, and has responded.
    pub responses: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Connectivity {
    /// Whether a node has responded, or any other one reaches it.
    pub fn is_up(&self, node: NodeId) -> bool {
        let mut views = self.responses.values().chain([&self.unreachable]);
        self.nodes.iter().any(|it| it.id == node)
            && (self.responses.contains_key(&node) || views.any(|it| !it.contains(&node)))
    }

    /// The pairs of nodes that have both responded, but do not reach each other. The lower id comes first.
    pub fn cut_links(&self) -> BTreeSet<(NodeId, NodeId)> {
        let pairs = self.responses.iter().flat_map(|(node, unreachable)| {
            let others = unreachable.iter().filter(|other| self.responses.contains_key(other));
            others.map(move |other| (*node.min(other), *node.max(other)))
        });
        pairs.collect()
    }

    /// Whether the client's first broker reaches at most half of the nodes, including itself.
    pub fn is_in_minority(&self) -> bool {
        !self.unreachable.is_empty() && 2 * self.unreachable.len() >= self.nodes.len()
    }
}

impl Client {
    /// Asks the first broker for all nodes, and which of them it does not reach.
    pub async fn connectivity(&mut self) -> Result<Connectivity, ClientError> {
        let response = self.ask(DESCRIBE_CLUSTER, request).await?;
        let message = response.error_message.as_ref();
        ClientError::check(|| "the cluster".to_owned(), response.error_code, message)?;
        let nodes = response.brokers.iter().map(|broker| ClusterNode {
            id: NodeId(broker.broker_id.0),
            host: broker.host.to_string(),
            port: u16::try_from(broker.port).unwrap_or(0),
            rack: broker.rack.as_ref().map(ToString::to_string),
        });
        let cluster_id = response.cluster_id.to_string();
        let unreachable = fenced(&response);
        Ok(Connectivity {
            cluster_id,
            nodes: nodes.collect(),
            unreachable,
            responses: BTreeMap::new(),
        })
    }

    /// Asks the nodes for which `is_asked` holds, concurrently, and adds their responses. If one of them
    /// reaches more nodes than the first broker, it takes that broker's place, and its id is returned.
    pub async fn ask_other_nodes(
        &mut self,
        connectivity: &mut Connectivity,
        is_asked: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let mut asking = JoinSet::new();
        for ClusterNode { id, host, port, .. } in
            connectivity.nodes.iter().filter(|it| is_asked(it.id))
        {
            let is_unreachable = connectivity.unreachable.contains(id);
            let limit =
                if is_unreachable { UNREACHABLE_RESPONSE_TIMEOUT } else { RESPONSE_TIMEOUT };
            let node = *id;
            let limit = limit.min(self.timeout);
            let address = format!("{host}:{port}");
            let security = self.security.clone();
            self.learn_address(node, (host.clone(), *port));
            asking.spawn(async move {
                let mut connection = Connection::open(&address, limit, &security).await.ok()?;
                let response = connection.call(DESCRIBE_CLUSTER, limit, request).await.ok()?;
                (response.error_code == 0).then_some((node, address, connection, response))
            });
        }
        let mut responses: Vec<_> = asking.join_all().await.into_iter().flatten().collect();
        responses.sort_unstable_by_key(|(node, ..)| *node);
        let mut best = None;
        for (node, address, connection, response) in responses {
            // Another cluster may have the address of a node that is down.
            if *response.cluster_id != *connectivity.cluster_id {
                continue;
            }
            let unreachable = fenced(&response);
            if unreachable.len() < connectivity.unreachable.len() {
                connectivity.unreachable.clone_from(&unreachable);
                self.first = connection;
                self.bootstrap = address;
                best = Some(node);
            }
            connectivity.responses.insert(node, unreachable);
        }
        best
    }
}

/// Version 2 can include the brokers that are fenced (KIP-1073).
fn request(version: i16) -> DescribeClusterRequest {
    DescribeClusterRequest::default().with_include_fenced_brokers(version >= 2)
}

fn fenced(response: &DescribeClusterResponse) -> BTreeSet<NodeId> {
    response.brokers.iter().filter(|it| it.is_fenced).map(|it| NodeId(it.broker_id.0)).collect()
}
