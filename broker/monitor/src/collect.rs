//! Collects the statistics of this node, and queries those of the other nodes.
//!
//! ```text
//! console, alerts ──query──> Collector ──the same query──> the Collector of each other node
//!                                │
//!              sampler · topics · group_report · journal        the data of this node
//! ```
//!
//! Each node reports the partitions that it leads and the groups that it coordinates. The node that started
//! a query combines the responses. A query carries its caller, so every node checks the same permissions.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use vltava_access::{Access, Node};
use vltava_base::resources::{FixedPool, Pool};
use vltava_base::tasks::{Tasks, WorkTime, spawn_blocking};
use vltava_base::telemetry::failures::ON_DEMAND;
use vltava_base::telemetry::metrics::Metrics;
use vltava_findings::health::HealthProblem;
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::{Caller, Operation, Resource};
use vltava_node::background::rollout;
use vltava_node::peers::request::PeerRequest;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicPartition};
use vltava_streams::{InputRecord, Outcome};

use self::alerting::Alerting;
pub use self::alerting::{AnnounceStop, ExchangeAlerts};
use self::disk_waits::Writer;
pub use self::health::{all_problems, health_problems};
use self::history::{Event, HistoryPart, LateGroups};
use self::journal::Journal;
use self::sampler::Sampler;
use self::series::SeriesState;
use self::topics::Reader;

mod alerting;
mod audit;
mod backups;
mod certificates;
pub mod cleanup;
pub mod clients;
pub mod coordinated;
mod disk;
mod disk_waits;
mod formats;
mod group_report;
mod groups;
mod health;
pub mod history;
mod journal;
mod limits;
pub mod log_bounds;
mod metrics;
mod mirror;
mod pipelines;
mod placement;
pub mod process;
mod producers;
pub(crate) mod progress;
pub mod queries;
mod queues;
mod quotas;
mod sampler;
mod samples;
mod schemas;
mod security_files;
pub mod series;
pub mod settings;
mod space;
mod statements;
pub mod tiering;
mod time_lags;
pub mod topics;
mod trackers;
mod transactions;
mod verdict;
pub mod visible;
pub mod worker_deletion;
mod workers;

/// How long other nodes may take to respond, so that one that hangs does not block a page.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A query that each node runs on its own data. It changes nothing.
pub trait ClusterQuery: PeerRequest + Clone {
    /// Whether it scans logs. Only a few such queries run at a time; others wait.
    const IS_SEARCH: bool = false;

    /// Runs the query with the permissions of the collector's caller. Reads files, so it must run on a thread
    /// that may block. May end early once it is cancelled.
    fn run(&self, collector: &Collector, cancellation: &Cancellation) -> Self::Response;

    /// The response if [`run`](Self::run) does not end because the disk hangs. It must not block.
    fn run_without_disk(_collector: &Collector) -> Option<Self::Response> {
        None
    }
}

/// Signals to a running query that nobody waits for its response anymore.
#[derive(Debug)]
pub struct Cancellation(Weak<()>);

impl Cancellation {
    pub fn is_cancelled(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// The responses of all nodes to a query.
pub struct Responses<T> {
    /// The response of this node first, then the others by node id.
    pub parts: Vec<T>,
    /// Live nodes that did not respond, or whose response could not be read.
    pub unresponsive: Vec<i32>,
    /// Nodes that neither this one reaches, nor those that it has asked to relay the query.
    pub down: Vec<i32>,
}

impl<T> Responses<T> {
    /// The nodes whose parts are missing.
    pub fn missing(&self) -> Vec<i32> {
        [&self.unresponsive[..], &self.down].concat()
    }
}

/// Runs queries on behalf of one caller. Clones share the samples and the history.
#[derive(Clone)]
pub struct Collector {
    access: Access,
    shared: Arc<Shared>,
}

struct Shared {
    node: Arc<Node>,
    sampler: Arc<Sampler>,
    searches: Pool,
    queries: Pool,
    alerting: Alerting,
    events: Journal<Event>,
    late_groups: Journal<LateGroups>,
    history_writer: Writer,
    series: SeriesState,
}

impl Collector {
    /// The collector of a node, with the permissions of the node itself. Registers the metrics that are
    /// computed from its statistics.
    pub fn new(node: &Arc<Node>) -> Self {
        let sampler = Arc::new(Sampler::new(node.clone()));
        node.metrics.gather(&sampler, metrics::write);
        node.metrics.gather(node, limits::write_metrics);
        node.metrics.gather(node, backups::write_metrics);
        node.metrics.gather(node, tiering::write_metrics);
        let data_dir = &node.config.flags.data_dir;
        let shared = Shared {
            node: node.clone(),
            sampler,
            searches: FixedPool::Searches.create(),
            queries: FixedPool::MonitorQueries.create(),
            alerting: Alerting::load(data_dir),
            events: Journal::new(data_dir),
            late_groups: Journal::new(data_dir),
            history_writer: Writer::default(),
            series: SeriesState::default(),
        };
        let access = Access::new(node.clone(), Caller::system("console"));
        let collector = Self { access, shared: Arc::new(shared) };
        collector.serve_verdicts();
        collector
    }

    /// The same collector for another caller.
    #[must_use]
    pub fn acting_as(&self, caller: Caller) -> Self {
        Self { access: self.access.acting_as(caller), shared: self.shared.clone() }
    }

    /// The same collector with the permissions of `access`.
    #[must_use]
    pub fn with_access(&self, access: Access) -> Self {
        Self { access, shared: self.shared.clone() }
    }

    /// The node, with the permissions of the caller.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// The metrics of this node. They are not filtered, so showing them needs Describe on the cluster.
    pub fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.shared.node.metrics)
    }

    /// What is wrong with this node. Showing the texts needs Describe on the cluster.
    pub fn health_problems(&self) -> Vec<HealthProblem> {
        health_problems(&self.shared.node)
    }

    /// Why this node is not ready, or `None` if it is. This needs no permission.
    pub fn unready_reason(&self) -> Option<String> {
        rollout::unready_reason(&self.shared.node)
    }

    /// Runs a query on this node only. Dropping the future cancels it. Errors: `UNKNOWN_SERVER_ERROR` if the
    /// query panics; `KAFKA_STORAGE_ERROR` if the disk hangs, except for a search, which waits.
    pub async fn query_local<Q: ClusterQuery>(&self, query: Q) -> Result<Q::Response, ErrorCode> {
        if Q::IS_SEARCH {
            return self.run_query(&self.shared.searches, query).await;
        }
        let response = self.unless_disk_hangs(self.run_query(&self.shared.queries, query)).await;
        response.unwrap_or_else(|| Q::run_without_disk(self).ok_or(ErrorCode::KafkaStorageError))
    }

    async fn run_query<Q: ClusterQuery>(
        &self,
        threads: &Pool,
        query: Q,
    ) -> Result<Q::Response, ErrorCode> {
        let permit = self.access.portion(threads).acquire(1).await;
        let collector = self.clone();
        let waiting = Arc::new(());
        let cancellation = Cancellation(Arc::downgrade(&waiting));
        let work = move || {
            // The work holds the permit, because it may outlast this future.
            let _permit = permit;
            query.run(&collector, &cancellation)
        };
        let response = if Q::IS_SEARCH {
            // A search reports its own time, so the request must not measure it again.
            WorkTime::default().measure(|| spawn_blocking(work))
        } else {
            spawn_blocking(work)
        };
        response.await.map_err(|error| {
            tracing::error!(%error, api = ?Q::API, "cannot run a query of the console");
            ErrorCode::UnknownServerError
        })
    }

    /// Runs a query on another node, through a third one if the link is down; `None` if there is no response
    /// in time.
    pub async fn query_node<Q: PeerRequest>(&self, node: NodeId, query: &Q) -> Option<Q::Response> {
        let peers = &self.shared.node.peers;
        let caller = self.access.caller().clone();
        if self.access.is_alive(node) {
            peers.ask_as(caller, node, query).await.ok()
        } else {
            peers.ask_indirectly(caller, node, query).await.ok()
        }
    }

    /// Runs a query on all nodes, concurrently.
    pub async fn query_all<Q: ClusterQuery>(&self, query: Q) -> Responses<Q::Response> {
        let mut tasks = Tasks::default();
        let mut pending = Vec::new();
        for node in self.other_nodes() {
            let collector = self.clone();
            let query = query.clone();
            pending
                .push((node, tasks.spawn(async move { collector.query_node(node, &query).await })));
        }
        let mut responses =
            Responses { parts: Vec::new(), unresponsive: Vec::new(), down: Vec::new() };
        match self.query_local(query).await {
            Ok(part) => responses.parts.push(part),
            Err(_) => responses.unresponsive.push(self.access.node_id().0),
        }
        for (node, response) in pending {
            match response.await {
                Ok(Some(part)) => responses.parts.push(part),
                _ if self.access.is_alive(node) => responses.unresponsive.push(node.0),
                _ => responses.down.push(node.0),
            }
        }
        responses
    }

    /// The other nodes of the cluster, live or not, by id.
    fn other_nodes(&self) -> Vec<NodeId> {
        let image = self.shared.node.metadata.image();
        let members = image.controllers.members.iter().map(|member| NodeId(member.node));
        let mut others: Vec<_> = members.filter(|node| *node != self.access.node_id()).collect();
        others.sort_unstable();
        others
    }

    /// The ids of the nodes that this one does not reach. Others may reach them.
    fn unreachable_nodes(&self) -> Vec<i32> {
        let others = self.other_nodes().into_iter();
        others.filter(|node| !self.access.is_alive(*node)).map(|node| node.0).collect()
    }

    /// The number of partitions of a topic that no node leads, or one of the `missing` ones.
    pub fn leaderless(&self, topic: &TopicImage, missing: &[i32]) -> u64 {
        sampler::leaderless(&self.shared.node, topic, |node| !missing.contains(&node.0))
    }

    /// The groups coordinated here that have committed offsets for a topic, as far as the caller may
    /// describe them, and how many of those are left out. Reads files.
    pub(crate) fn readers(&self, topic: &str) -> (Vec<Reader>, usize) {
        topics::readers(&self.shared.node, topic, |group| self.may_describe_group(group))
    }

    /// The pipelines that process a partition on this node, as far as the caller may describe them. Each
    /// has the offset before which it has processed all records.
    pub(crate) fn pipeline_offsets(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Vec<(String, Offset)> {
        let mut offsets = pipelines::offsets(&self.shared.node, topic, partition);
        offsets.retain(|(pipeline, _)| self.may_describe_group(pipeline));
        offsets
    }

    /// What a pipeline has done with a record, if its task runs here and the caller may describe it. Blocks.
    pub(crate) fn why(
        &self,
        pipeline: &str,
        source: &TopicPartition,
        record: InputRecord,
    ) -> Option<Outcome> {
        let pipeline = self.shared.node.pipelines.get(pipeline);
        pipeline.filter(|it| self.may_describe_group(it.name()))?.why(source, record)
    }

    pub fn may_describe_group(&self, group: &str) -> bool {
        self.access.metadata().may(Operation::Describe, Resource::Group(group))
    }

    /// Appends to the history on this node's disk. The entries must be in the order of their time.
    pub(crate) async fn append_history(&self, new: HistoryPart) {
        if new.events.is_empty() && new.late.is_empty() {
            return;
        }
        let shared = self.shared.clone();
        let written = self.write(&self.shared.history_writer, move || {
            shared.events.write(&new.events).and(shared.late_groups.write(&new.late))
        });
        if let Err(error) = written.await.and_then(|written| written) {
            tracing::warn!(%error, "cannot write the history");
            self.shared.node.partitions.log_dir().note_failure("write the history", ON_DEMAND);
        }
    }
}

impl fmt::Debug for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Collector").finish_non_exhaustive()
    }
}
