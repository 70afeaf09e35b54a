//! A cluster of several brokers, each in its own process.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::thread;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, DescribeGroupsRequest, GroupId,
};
use kafka_protocol::protocol::StrBytes;

use super::broker::stable_address;
use super::{
    Broker, BrokerOptions, Failed, Network, PeerProxy, RawClient, Tested, requests, until,
};

/// The settings for the partitions of the coordinators' topics.
const COORDINATOR_SETTINGS: [&str; 2] =
    ["offsets.topic.num.partitions", "transaction.state.log.num.partitions"];
/// Their value, unless a test sets another one: enough for every node to lead one. Each is a Raft group to
/// start, to move and to keep alive, so more only cost time.
const COORDINATOR_PARTITIONS: usize = 5;
/// Their value in the product.
const COORDINATOR_PARTITIONS_MAX: usize = 50;

/// A running cluster. Dropping it kills its brokers.
#[derive(Debug)]
pub struct Cluster {
    binary: PathBuf,
    /// By node id, from 1.
    brokers: Vec<Broker>,
    /// The addresses between the nodes.
    addresses: Vec<String>,
}

impl Cluster {
    /// Starts a cluster with this many nodes; a topic has up to three replicas.
    ///
    /// Errors: a broker does not become ready.
    pub fn start(binary: &str, nodes: usize) -> Tested<Self> {
        Self::start_with(binary, nodes, |options, _| options)
    }

    /// Like [`Cluster::start`], with as many coordinators as a cluster has by default.
    pub fn start_with_all_coordinators(binary: &str, nodes: usize) -> Tested<Self> {
        Self::start_with(binary, nodes, |it, _| with_coordinators(it, COORDINATOR_PARTITIONS_MAX))
    }

    /// Like [`Cluster::start`], with additional options for each node.
    pub fn start_with(
        binary: &str,
        nodes: usize,
        set: impl Fn(BrokerOptions, usize) -> BrokerOptions,
    ) -> Tested<Self> {
        Self::form_for_test(binary, Self::peer_addresses(nodes)?, set)
    }

    /// Like [`Cluster::start`], on the hosts of a test network.
    pub fn start_on(binary: &str, nodes: usize, network: &Network) -> Tested<Self> {
        let addresses = (1..=nodes).map(|node| format!("{}:9093", network.address(node)));
        Self::form_for_test(binary, addresses.collect(), |options, node| {
            options.on_host(network.namespace(node), format!("{}:9092", network.address(node)))
        })
    }

    /// Like [`Cluster::start_with`], with links that pass through a proxy.
    pub fn start_behind(
        binary: &str,
        proxy: &PeerProxy,
        set: impl Fn(BrokerOptions, usize) -> BrokerOptions,
    ) -> Tested<Self> {
        Self::form_for_test(binary, proxy.addresses().to_vec(), |options, node| {
            set(options.argument("--listen-peers").argument(proxy.target(node)), node)
        })
    }

    fn form_for_test(
        binary: &str,
        peers: Vec<String>,
        set: impl Fn(BrokerOptions, usize) -> BrokerOptions,
    ) -> Tested<Self> {
        Self::form(binary, peers.len(), peers, |options, node| Ok(set(for_test(options)?, node)))
    }

    /// Starts nodes with the product's default settings and the options of `set`. They reach each other at
    /// `peers`, which is empty for a standalone broker.
    pub fn form(
        binary: impl AsRef<Path>,
        nodes: usize,
        peers: Vec<String>,
        set: impl Fn(BrokerOptions, usize) -> Tested<BrokerOptions>,
    ) -> Tested<Self> {
        let list = (1..).zip(&peers).map(|(node, address)| format!("{node}={address}"));
        let list = list.collect::<Vec<_>>().join(",");
        let mut cluster =
            Self { binary: binary.as_ref().into(), brokers: Vec::new(), addresses: peers };
        for node in 1..=nodes {
            let mut options = cluster.options(node);
            if !list.is_empty() {
                options = options.argument("--peers").argument(&list);
            }
            cluster.brokers.push(Broker::prepare(set(options, node)?)?);
        }
        cluster.in_parallel(|broker, _| broker.restart())?;
        Ok(cluster)
    }

    /// Chooses the addresses at which this many nodes reach each other.
    pub fn peer_addresses(nodes: usize) -> Tested<Vec<String>> {
        (0..nodes).map(|_| stable_address()).collect()
    }

    fn options(&self, node: usize) -> BrokerOptions {
        BrokerOptions::new(&self.binary).argument("--node-id").argument(&node.to_string())
    }

    /// Adds a node with the product's default settings and the options of `set`. Returns its id once it is
    /// ready.
    pub fn add(
        &mut self,
        set: impl FnOnce(BrokerOptions, usize) -> Tested<BrokerOptions>,
    ) -> Tested<usize> {
        let node = self.brokers.len() + 1;
        let address = stable_address()?;
        let options = self.options(node).joining(&self.addresses[0], &address);
        let mut broker = Broker::prepare(set(options, node)?)?;
        broker.restart()?;
        self.brokers.push(broker);
        self.addresses.push(address);
        Ok(node)
    }

    /// Adds a node. Returns its id once all others have contact with it: only then does it get partitions of
    /// new topics.
    pub fn join(&mut self) -> Tested<usize> {
        self.join_with(|options, _| options)
    }

    /// Like [`Cluster::join`], with additional options.
    pub fn join_with(
        &mut self,
        set: impl Fn(BrokerOptions, usize) -> BrokerOptions,
    ) -> Tested<usize> {
        let node = self.add(|options, node| Ok(set(for_test(options)?, node)))?;
        self.await_that(|cluster| {
            for broker in &cluster.brokers {
                let mut client = RawClient::connect(broker.bootstrap())?;
                let response = client.call(12, &requests::metadata_request(&[]))?;
                if !response.brokers.iter().any(|known| known.node_id.0 as usize == node) {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })?;
        Ok(node)
    }

    /// The addresses of all brokers, for clients.
    pub fn bootstrap(&self) -> String {
        self.brokers.iter().map(Broker::bootstrap).collect::<Vec<_>>().join(",")
    }

    /// The metrics of a node.
    pub fn metrics(&self, node: usize) -> Tested<String> {
        self.get_admin(node, "/metrics")
    }

    /// The response of a node's admin listener.
    pub fn get_admin(&self, node: usize, path: &str) -> Tested<String> {
        let admin = self.brokers[node - 1].admin();
        let mut socket = std::net::TcpStream::connect(admin)?;
        let request = format!("GET {path} HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes())?;
        let mut response = String::new();
        socket.read_to_string(&mut response)?;
        Ok(response)
    }

    /// The address of a node for other nodes.
    pub fn peer_address(&self, node: usize) -> &str {
        &self.addresses[node - 1]
    }

    /// All brokers in the order of their node ids, including stopped ones.
    pub fn brokers(&self) -> &[Broker] {
        &self.brokers
    }

    /// The broker with this node id.
    pub fn node(&mut self, node: usize) -> &mut Broker {
        &mut self.brokers[node - 1]
    }

    /// Restarts ended nodes at the same time, because none may become ready before another.
    pub fn restart(&mut self, nodes: &[usize]) -> Tested {
        self.in_parallel(
            |broker, node| if nodes.contains(&node) { broker.restart() } else { Ok(()) },
        )
    }

    /// Calls `work` with each broker and its node id, all at the same time.
    ///
    /// Errors: any call fails. The error has all messages, because most only say that a node has waited for
    /// the one that failed first.
    pub fn in_parallel(&mut self, work: impl Fn(&mut Broker, usize) -> Tested + Sync) -> Tested {
        let work = &work;
        let failures: Vec<_> = thread::scope(|scope| {
            let brokers = (1..).zip(&mut self.brokers);
            let threads = brokers.map(|(node, broker)| scope.spawn(move || work(broker, node)));
            let threads: Vec<_> = threads.collect();
            let outcomes =
                threads.into_iter().map(|it| it.join().map_err(|_| "a thread panicked")?);
            outcomes.filter_map(Result::err).collect()
        });
        let messages: Vec<_> = failures.iter().filter_map(Failed::message).collect();
        if failures.is_empty() { Ok(()) } else { Err(messages.join("\n---\n").into()) }
    }

    /// The number of nodes.
    pub fn len(&self) -> usize {
        self.brokers.len()
    }

    /// Never true, because a cluster has at least one node.
    pub fn is_empty(&self) -> bool {
        self.brokers.is_empty()
    }

    /// The metadata of a topic's partitions from one node, in order.
    pub fn partitions(&self, topic: &str) -> Tested<Vec<MetadataResponsePartition>> {
        let mut client = RawClient::connect(&self.bootstrap())?;
        let response = client.call(12, &requests::metadata_request(&[topic]))?;
        let topic = response.topics.into_iter().next().ok_or("no topic in the metadata")?;
        let mut partitions = topic.partitions;
        partitions.sort_by_key(|partition| partition.partition_index);
        Ok(partitions)
    }

    /// The leader of a partition.
    #[track_caller]
    pub fn leader(&self, topic: &str, partition: usize) -> Tested<usize> {
        self.await_that(|cluster| {
            let leader = cluster.partitions(topic)?[partition].leader_id.0;
            Ok((leader > 0).then_some(leader as usize))
        })
    }

    /// Waits until every partition of a topic has this many replicas in sync.
    #[track_caller]
    pub fn await_in_sync(&self, topic: &str, replicas: usize) -> Tested {
        self.await_that(|cluster| {
            let partitions = cluster.partitions(topic)?;
            Ok(partitions.iter().all(|it| it.isr_nodes.len() == replicas).then_some(()))
        })
    }

    /// Begins to move all partitions of a topic to these nodes.
    pub fn begin_reassign(&self, topic: &str, nodes: &[i32]) -> Tested {
        let count =
            self.await_that(|it| Ok(Some(it.partitions(topic)?.len()).filter(|count| *count > 0)))?;
        let partitions = (0..count as i32).map(|index| {
            let replicas = nodes.iter().copied().map(BrokerId).collect();
            ReassignablePartition::default()
                .with_partition_index(index)
                .with_replicas(Some(replicas))
        });
        let name = requests::topic_name(topic);
        let moved =
            ReassignableTopic::default().with_name(name).with_partitions(partitions.collect());
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![moved]);
        self.await_that(|cluster| {
            let response = RawClient::connect(&cluster.bootstrap())?.call(0, &request)?;
            let mut results = response.responses.iter().flat_map(|topic| &topic.partitions);
            if response.error_code != 0 || results.any(|result| result.error_code != 0) {
                return Err(Failed::from(format!("{response:?}")));
            }
            Ok(Some(()))
        })
    }

    /// Moves all partitions of a topic to these nodes, and waits until they are there.
    pub fn reassign(&self, topic: &str, nodes: &[i32]) -> Tested {
        self.begin_reassign(topic, nodes)?;
        self.await_that(|cluster| {
            let are_these = |found: &[BrokerId]| {
                found.len() == nodes.len() && found.iter().all(|node| nodes.contains(&node.0))
            };
            let partitions = cluster.partitions(topic)?;
            let is_done = partitions
                .iter()
                .all(|it| are_these(&it.replica_nodes) && are_these(&it.isr_nodes));
            Ok(is_done.then_some(()))
        })
    }

    /// Waits until the coordinator of every possible group responds.
    pub fn await_coordinators(&self) -> Tested {
        // One group for each partition of `__consumer_offsets`: the hash of a single letter is its code.
        for letter in (b'A'..).take(COORDINATOR_PARTITIONS_MAX).map(char::from) {
            let group = GroupId(StrBytes::from_string(letter.to_string()));
            let request = DescribeGroupsRequest::default().with_groups(vec![group]);
            self.await_that(|cluster| {
                let mut client = requests::coordinator(&cluster.bootstrap(), &letter.to_string())?;
                match client.call(5, &request)?.groups[0].error_code {
                    0 => Ok(Some(())),
                    code => {
                        Err(Failed::from(format!("group {letter}: its coordinator returns {code}")))
                    }
                }
            })?;
        }
        Ok(())
    }

    /// Polls `check` until it returns a value. Unlike [`until`], it continues after an error, because nodes
    /// reject requests while they start or elect leaders.
    ///
    /// Errors: there is no value in time. The error has the caller's location and the last failure.
    #[track_caller]
    pub fn await_that<T>(&self, check: impl Fn(&Self) -> Tested<Option<T>>) -> Tested<T> {
        let caller = std::panic::Location::caller();
        let mut last = None;
        let value = until(&format!("the condition at {caller}"), || {
            Ok(check(self).unwrap_or_else(|failed| {
                last = failed.message().map(str::to_owned);
                None
            }))
        });
        value.map_err(|failed| {
            let message = failed.message().unwrap_or_default();
            let last = last.unwrap_or_default();
            Failed::from(format!("{message}\n{last}"))
        })
    }

    /// The end of what all brokers wrote to standard error.
    pub fn stderr_tails(&self) -> String {
        let tail =
            |(node, broker): (usize, &Broker)| format!("--- node {node}\n{}", broker.stderr_tail());
        (1..).zip(&self.brokers).map(tail).collect::<Vec<_>>().join("\n")
    }
}

/// The defaults for a node in a test: few coordinators, and a port that stays the same across restarts.
fn for_test(options: BrokerOptions) -> Tested<BrokerOptions> {
    with_coordinators(options, COORDINATOR_PARTITIONS).stable_port()
}

fn with_coordinators(options: BrokerOptions, partitions: usize) -> BrokerOptions {
    COORDINATOR_SETTINGS.iter().fold(options, |it, key| it.set(key, &partitions.to_string()))
}
