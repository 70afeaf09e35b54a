//! A cluster of several brokers, each in its own process.

use std::io::{Read, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, DescribeGroupsRequest, GroupId,
};
use kafka_protocol::protocol::StrBytes;

use super::broker::stable_port;
use super::load::{self, Load, Shape};
use super::members::Members;
use super::{
    Broker, BrokerOptions, Failed, Network, PeerProxy, RawClient, Tested, requests, until,
};

/// How long the cluster may take to become healthy.
pub const RECOVERY_DEADLINE: Duration = Duration::from_mins(1);

const REPLICAS_MAX: usize = 3;
const PARTITIONS: i32 = 3;
/// The settings for the partitions of the coordinators' topics.
const COORDINATOR_SETTINGS: [&str; 2] =
    ["offsets.topic.num.partitions", "transaction.state.log.num.partitions"];
/// Their value, unless a test sets another one: enough for every node to lead one. Each is a Raft group to
/// start, to move and to keep alive, so more only cost time.
const COORDINATOR_PARTITIONS: usize = 5;
/// Their value in the product.
const COORDINATOR_PARTITIONS_MAX: usize = 50;
const PRODUCERS: u32 = 2;
/// Each producer sends 25 batches a second. The load runs for the whole test, so it is light.
const BURST: u64 = 8;
const PAUSE: Duration = Duration::from_millis(40);
const MEMBERS: usize = 2;
/// How many records to wait for between two events.
const SOME: usize = 120;

/// A running cluster. Dropping it kills its brokers.
#[derive(Debug)]
pub struct Cluster {
    binary: String,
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
        let address = |_| Ok(format!("127.0.0.1:{}", stable_port()?));
        let addresses: Vec<String> = (0..nodes).map(address).collect::<Tested<_>>()?;
        Self::found(binary, addresses, set)
    }

    /// Like [`Cluster::start`], on the hosts of a test network.
    pub fn start_on(binary: &str, nodes: usize, network: &Network) -> Tested<Self> {
        let addresses = (1..=nodes).map(|node| format!("{}:9093", network.address(node)));
        Self::found(binary, addresses.collect(), |options, node| {
            options.on_host(network.namespace(node), format!("{}:9092", network.address(node)))
        })
    }

    /// Like [`Cluster::start_with`], with links that pass through a proxy.
    pub fn start_behind(
        binary: &str,
        proxy: &PeerProxy,
        set: impl Fn(BrokerOptions, usize) -> BrokerOptions,
    ) -> Tested<Self> {
        Self::found(binary, proxy.addresses().to_vec(), |options, node| {
            set(options.argument("--listen-peers").argument(proxy.target(node)), node)
        })
    }

    fn found(
        binary: &str,
        addresses: Vec<String>,
        place: impl Fn(BrokerOptions, usize) -> BrokerOptions,
    ) -> Tested<Self> {
        let nodes = addresses.len();
        let peers = (1..).zip(&addresses).map(|(node, address)| format!("{node}={address}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        // None becomes ready before the others have started.
        let starting = (1..=nodes).map(|node| {
            let options = options(binary, node)?.argument("--peers").argument(&peers);
            let options = place(options, node);
            Ok(thread::spawn(move || Broker::start(options)))
        });
        let starting = starting.collect::<Tested<Vec<_>>>()?;
        let started = starting.into_iter().map(|it| it.join().map_err(|_| "a start panicked")?);
        let (mut brokers, mut failures) = (Vec::new(), Vec::new());
        for started in started {
            match started {
                Ok(broker) => brokers.push(broker),
                Err(failed) => failures.push(failed.message().unwrap_or_default().to_owned()),
            }
        }
        if !failures.is_empty() {
            // The other errors only say that a node waited for the one that did not start.
            return Err(Failed::from(failures.join("\n---\n")));
        }
        Ok(Self { binary: binary.to_owned(), brokers, addresses })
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
        let node = self.brokers.len() + 1;
        let address = format!("127.0.0.1:{}", stable_port()?);
        let options = options(&self.binary, node)?.joining(&self.addresses[0], &address);
        self.brokers.push(Broker::start(set(options, node))?);
        self.addresses.push(address);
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
        let mut answer = String::new();
        socket.read_to_string(&mut answer)?;
        Ok(answer)
    }

    /// The address of a node for other nodes.
    pub fn peer_address(&self, node: usize) -> &str {
        &self.addresses[node - 1]
    }

    /// The broker with this node id.
    pub fn node(&mut self, node: usize) -> &mut Broker {
        &mut self.brokers[node - 1]
    }

    /// Restarts ended nodes at the same time, because none may become ready before another.
    pub fn restart(&mut self, nodes: &[usize]) -> Tested {
        thread::scope(|scope| {
            let brokers = (1..).zip(&mut self.brokers);
            let ended = brokers.filter(|(node, _)| nodes.contains(node));
            let starting = ended.map(|(_, broker)| scope.spawn(|| broker.restart()));
            let starting: Vec<_> = starting.collect();
            starting.into_iter().try_for_each(|it| it.join().map_err(|_| "a start panicked")?)
        })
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

    /// Moves all partitions of a topic to these nodes, and waits until they are there.
    pub fn reassign(&self, topic: &str, nodes: &[i32]) -> Tested {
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
        })?;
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
    /// refuse requests while they start or elect leaders.
    ///
    /// Errors: there is no value in time. The error has the caller's location and the last failure.
    #[track_caller]
    pub fn await_that<T>(&self, check: impl Fn(&Self) -> Tested<Option<T>>) -> Tested<T> {
        let (caller, mut last) = (std::panic::Location::caller(), None);
        let value = until(&format!("the condition at {caller}"), || {
            Ok(check(self).unwrap_or_else(|failed| {
                last = failed.message().map(str::to_owned);
                None
            }))
        });
        value.map_err(|failed| {
            let (message, last) = (failed.message().unwrap_or_default(), last.unwrap_or_default());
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

/// A cluster with idempotent producers and a consumer group, on topics with both durabilities.
pub struct LoadedCluster {
    pub cluster: Cluster,
    pub topics: Vec<String>,
    load: Load,
    members: Members,
}

impl LoadedCluster {
    /// Creates the topics and starts the clients.
    pub fn start(cluster: Cluster) -> Tested<Self> {
        let mut client = RawClient::connect(&cluster.bootstrap())?;
        let mut create = |durability| {
            let configs = [("durability", durability), ("segment.bytes", "1048576")];
            requests::create_topic(&mut client, durability, PARTITIONS, &configs)
        };
        let topics = vec![create("fsync")?, create("page-cache")?];
        let shape = Shape {
            topics: topics.clone(),
            partitions: Arc::new(PARTITIONS.into()),
            producers: PRODUCERS,
            burst: BURST,
            pause: PAUSE,
        };
        let load = Load::start_with(&load::producer_config(&cluster.bootstrap()), &shape)?;
        let group = requests::unique("readers");
        let members = Members::start(&cluster.bootstrap(), &group, &topics, MEMBERS)?;
        load.await_more(SOME, RECOVERY_DEADLINE)?;
        members.await_more(1, RECOVERY_DEADLINE)?;
        Ok(Self { cluster, topics, load, members })
    }

    /// Waits until some more records are acknowledged.
    ///
    /// Errors: it takes longer than [`RECOVERY_DEADLINE`].
    pub fn await_progress(&self) -> Tested {
        self.load.await_more(SOME, RECOVERY_DEADLINE)
    }

    /// The number of acknowledged records.
    pub fn count(&self) -> usize {
        self.load.count()
    }

    /// The longest time that a record has waited for its acknowledgement, without the first `skipped` ones.
    pub fn longest_delay_ms(&self, skipped: usize) -> i64 {
        self.load.acknowledged().iter().skip(skipped).map(|it| it.delay_ms).max().unwrap_or(0)
    }

    /// Waits until all replicas of both topics are in sync.
    pub fn await_in_sync(&self) -> Tested {
        let replicas = self.cluster.len().min(REPLICAS_MAX);
        self.topics.iter().try_for_each(|topic| self.cluster.await_in_sync(topic, replicas))
    }

    /// Checks that everything acknowledged so far exists, once and in order, including the group's commits.
    pub fn audit(&self) -> Tested {
        let (acknowledged, committed) = (self.load.acknowledged(), self.members.committed());
        let bootstrap = self.cluster.bootstrap();
        load::audit(&bootstrap, &self.topics, PARTITIONS, &acknowledged)
            .and_then(|()| self.members.audit(&bootstrap, &committed))
    }

    /// Stops the clients and checks everything once more. The group must have read all records.
    pub fn finish(self) -> Tested<Cluster> {
        let Self { cluster, topics, load, members } = self;
        let acknowledged = load.finish()?;
        load::audit(&cluster.bootstrap(), &topics, PARTITIONS, &acknowledged)?;
        let places = acknowledged.iter().map(|it| (it.topic, it.partition, it.offset)).collect();
        members.await_read(&places, RECOVERY_DEADLINE)?;
        members.audit(&cluster.bootstrap(), &members.committed())?;
        members.finish()?;
        Ok(cluster)
    }
}

fn options(binary: &str, node: usize) -> Tested<BrokerOptions> {
    let options = with_coordinators(BrokerOptions::new(binary), COORDINATOR_PARTITIONS);
    Ok(options.stable_port()?.argument("--node-id").argument(&node.to_string()))
}

fn with_coordinators(options: BrokerOptions, partitions: usize) -> BrokerOptions {
    COORDINATOR_SETTINGS.iter().fold(options, |it, key| it.set(key, &partitions.to_string()))
}
