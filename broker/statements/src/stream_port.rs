//! Connects the stream runtime to the broker: pipelines read local replicas or leaders on other nodes, and
//! append to leaders on any node, without a socket if the leader is local.
//!
//! A stream thread only blocks on reads of cold data. Everything else that takes time runs on the
//! node's own runtime.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use vltava_access::{Access, Node};
use vltava_base::clock::Clock;
use vltava_base::limits::quotas::PipelineQuota;
use vltava_metadata::config::topic::PLACEMENT_FOLLOWS;
use vltava_metadata::decide::{ControlError, MorePartitions, NewTopic, TopicRef};
use vltava_metadata::image::TopicKind;
use vltava_metadata::security::{Caller, Operation};
use vltava_metadata::statements::{Fence, Statement};
use vltava_pipelines::indexes::is_indexed;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    NodeId, Offset, PartitionIndex, Timestamp, TopicId, TopicName, TopicPartition,
};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::version::ClusterVersion;
use vltava_streams::CrashNotes;
use vltava_streams::log_access::calls::{CallRequest, CallTicket};
use vltava_streams::log_access::capacity::TaskCapacity;
use vltava_streams::log_access::quota::TaskQuota;
use vltava_streams::log_access::schemas::{NoSchema, SchemaRequest, SchemaTicket};
use vltava_streams::log_access::{
    Committed, LogAccess, PartitionAccess, Position, Ticket, Topic, TopicIdPartition,
};

use self::partition_access::ClusterPartition;
use self::schemas::{SchemaTask, node_gone};
use self::statement::Running;

pub mod offsets;
pub mod partition_access;
mod queries;
pub mod remote;
mod schemas;
pub(crate) mod statement;

/// The caller on whose behalf pipelines read and write.
const PIPELINES: Caller = Caller::system("pipelines");

/// The configuration of changelogs, besides what the controller fixes for internal topics. An entry contains
/// everything that a step has produced, and must fit into a segment. `vltava topic delete` recognizes the
/// changelogs that pipelines have created by their limit for timestamps.
const CHANGELOG_CONFIG: [(&str, &str); 4] = [
    ("compression.type", "producer"),
    ("max.message.bytes", "67108864"),
    ("message.timestamp.after.max.ms", "9223372036854775807"),
    ("segment.bytes", "67108864"),
];

/// The logs of a node. This does not keep the node alive: once it is gone, every call fails.
#[derive(Clone, Debug)]
pub struct NodeLogs {
    node: Weak<Node>,
    clock: Arc<Clock>,
    tasks: Handle,
    offset_retention: Duration,
    /// `None` for the pipelines of the program.
    statement: Option<Arc<Running>>,
}

impl NodeLogs {
    /// Access to the logs of `node`, whose runtime is `tasks`.
    pub fn new(node: &Arc<Node>, tasks: Handle) -> Self {
        let minutes = node.config.offsets_retention_minutes.unsigned_abs();
        Self {
            node: Arc::downgrade(node),
            clock: node.clock.clone(),
            tasks,
            offset_retention: Duration::from_mins(minutes.into()),
            statement: None,
        }
    }

    /// The same logs, for the pipeline of this state of a statement.
    pub(crate) fn of_statement(self, fence: Fence, statement: Arc<Statement>) -> Self {
        Self { statement: Some(Arc::new(Running { fence, statement })), ..self }
    }

    /// Checks that the pipeline may call a worker now: its users can change while the pipeline runs.
    fn check_worker(&self, node: &Arc<Node>, worker: &str) -> Result<(), String> {
        let Some(running) = &self.statement else { return Ok(()) };
        let owner = access(node.clone())
            .acting_as_owner(&node.metadata.image(), &running.statement.owner)
            .ok_or("the pipeline's owner no longer exists")?;
        owner.metadata().check_worker(worker)
    }

    /// Runs `work` on the node's runtime.
    fn spawn<T, F>(&self, work: impl FnOnce(Arc<Node>) -> F) -> Response<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ErrorCode>> + Send + 'static,
    {
        match self.node.upgrade() {
            Some(node) => Box::new(Task(self.tasks.spawn(work(node)))),
            None => Box::new(NodeGone),
        }
    }
}

type Response<T> = Box<dyn Ticket<Result<T, ErrorCode>>>;

/// The result of a task on the node's runtime.
struct Task<T>(JoinHandle<Result<T, ErrorCode>>);

impl<T: Send> Ticket<Result<T, ErrorCode>> for Task<T> {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<T, ErrorCode>> {
        let polled = Pin::new(&mut self.0).poll(&mut Context::from_waker(waker));
        polled.map(|ended| ended.unwrap_or(Err(ErrorCode::BrokerNotAvailable)))
    }
}

struct NodeGone;

impl<T> Ticket<Result<T, ErrorCode>> for NodeGone {
    fn poll(&mut self, _: &Waker) -> Poll<Result<T, ErrorCode>> {
        Poll::Ready(Err(ErrorCode::BrokerNotAvailable))
    }
}

impl LogAccess for NodeLogs {
    fn now(&self) -> Timestamp {
        self.clock.now()
    }

    fn topic(&self, name: &TopicName) -> Option<Topic> {
        let node = self.node.upgrade()?;
        let image = node.metadata.image();
        let topic = image.topic(name.as_str())?;
        let id = topic.id;
        let partitions = topic.partitions.len() as i32;
        let local = node.partitions.get_by_id(id, PartitionIndex(0));
        let config = local.map_or_else(
            || Arc::new(node.partitions.effective(&image, topic)),
            |local| local.config(),
        );
        let batch_bytes_max =
            config.max_message_bytes.min(config.segment_size()).unsigned_abs() as usize;
        Some(Topic { id, partitions, batch_bytes_max, is_compacted: config.cleanup_policy.compact })
    }

    fn catch_up(&self) -> Response<()> {
        self.spawn(|node| async move {
            node.controller.newest_image().await.map(drop).map_err(|error| error.code())
        })
    }

    fn topics(&self, prefix: &str) -> Vec<TopicName> {
        let Some(node) = self.node.upgrade() else { return Vec::new() };
        let image = node.metadata.image();
        let topics = image.topics().filter(|topic| topic.name.starts_with(prefix));
        topics.map(|topic| TopicName::new(&topic.name)).collect()
    }

    fn create_topic(
        &self,
        name: &TopicName,
        partitions: Option<i32>,
        follows: Option<&TopicName>,
    ) -> Response<()> {
        if let Some(statement) = self.statement.clone() {
            return self.spawn(|node| statement.create_topic(node, name.clone(), partitions));
        }
        let topic = new_topic(name, partitions.unwrap_or(-1), &[]);
        let follows = follows.cloned();
        self.spawn(move |node| async move {
            if !node.live_config.get().auto_create_topics_enable {
                return Err(ErrorCode::UnknownTopicOrPartition);
            }
            if partitions.is_some() {
                return create(node, topic, follows, None).await;
            }
            let created = access(node).auto_create_topics(vec![topic.name]).await;
            created.into_iter().try_for_each(|one| one.map_err(|error| error.code()))
        })
    }

    fn create_changelog(
        &self,
        name: &TopicName,
        partitions: i32,
        follows: &TopicName,
    ) -> Response<()> {
        let topic = new_topic(name, partitions, &CHANGELOG_CONFIG);
        let follows = follows.clone();
        let statement = self.statement.clone();
        self.spawn(move |node| async move {
            let known = node.metadata.image().topic(&topic.name).map(|it| it.partitions.len());
            match known {
                Some(known) if known < partitions.unsigned_abs() as usize => {
                    let more = MorePartitions {
                        topic: topic.name,
                        count: partitions,
                        assignments: None,
                        is_by_pipeline: true,
                    };
                    let mut grown = match statement {
                        Some(statement) => {
                            let owner = statement.owner(node.clone())?;
                            node.controller
                                .create_partitions(owner.limited(), vec![more], false)
                                .await
                        }
                        None => access(node).create_partitions(vec![more], false).await,
                    };
                    match grown.remove(0) {
                        // Another node was faster.
                        Ok(())
                        | Err(ControlError::HasPartitions(_) | ControlError::Fewer { .. }) => {
                            Ok(())
                        }
                        Err(error) => Err(error.code()),
                    }
                }
                Some(_) => Ok(()),
                None => create(node, topic, Some(follows), statement).await,
            }
        })
    }

    fn delete_topics(&self, names: &[TopicName]) -> Response<()> {
        let topics = names.iter().map(|name| TopicRef::Name(name.to_string())).collect();
        self.spawn(|node| async move {
            let deleted = access(node).delete_topics(topics).await;
            deleted.into_iter().try_for_each(|one| one.map(drop).map_err(|error| error.code()))
        })
    }

    fn open(&self, tp: &TopicPartition) -> Option<Arc<dyn PartitionAccess>> {
        let node = self.node.upgrade()?;
        let image = node.metadata.image();
        let topic = image.topic(tp.topic.as_str())?;
        topic.partition(tp.partition)?;
        // The changelog may be that of a later statement with the same name.
        let has_changed = |it: &Arc<Running>| it.fence.statement(&image.statements).is_none();
        // So may the topics of a materialized view.
        let is_own = self.statement.as_ref().is_some_and(|it| {
            it.statement.uses.is_view && it.statement.uses.writes.contains(topic.name.as_str())
        });
        if (topic.kind() == TopicKind::Changelog || is_own)
            && self.statement.as_ref().is_some_and(has_changed)
        {
            return None;
        }
        let tasks = Some(self.tasks.clone());
        let mut partition = ClusterPartition::new(self.node.clone(), topic.id, tp.clone(), tasks);
        partition.is_of_other_view = !is_own && image.view_owning(&topic.name).is_some();
        if let Some(running) = &self.statement
            && let Some(owner) = access(node).acting_as_owner(&image, &running.statement.owner)
        {
            partition.user = owner.caller().principal.clone();
        }
        Some(Arc::new(partition))
    }

    fn coalesce(&self, appends: &mut dyn FnMut()) {
        vltava_node::wakeups::coalesce(appends);
    }

    fn committed(&self, application: &str, partitions: &[TopicIdPartition]) -> Committed {
        let application = application.to_owned();
        let partitions = partitions.to_vec();
        self.spawn(|node| offsets::committed(node, application, partitions, false))
    }

    fn operator_offsets(&self, application: &str, partitions: &[TopicIdPartition]) -> Committed {
        let application = application.to_owned();
        let partitions = partitions.to_vec();
        self.spawn(|node| offsets::committed(node, application, partitions, true))
    }

    fn find_offset(&self, tp: &TopicPartition, time: Option<Timestamp>) -> Response<Offset> {
        let tp = tp.clone();
        self.spawn(move |node| async move {
            let access = access(node);
            access
                .topic(Operation::Describe, tp.topic.as_str())?
                .find_offset(tp.partition, time)
                .await
                .map(|found| found.offset)
        })
    }

    fn commit(
        &self,
        application: &str,
        positions: &[(TopicIdPartition, Position)],
    ) -> Response<()> {
        let application = application.to_owned();
        let positions = positions.to_vec();
        let fence = self.statement.as_ref().map(|statement| statement.fence.clone());
        self.spawn(|node| offsets::commit(node, application, positions, fence))
    }

    fn ask(&self, application: &str, log: &TopicPartition, question: &str) -> Response<String> {
        let application = application.to_owned();
        let question = question.to_owned();
        let log = log.clone();
        self.spawn(|node| queries::ask(node, application, log, question))
    }

    fn schema(&self, request: SchemaRequest) -> SchemaTicket {
        let Some(node) = self.node.upgrade() else { return Box::new(node_gone()) };
        let image = node.metadata.image();
        let mut access = access(node);
        if let Some(running) = &self.statement {
            let Some(owner) = access.acting_as_owner(&image, &running.statement.owner) else {
                return Box::new(NoSchema::Rejected(
                    "the pipeline's owner no longer exists".to_owned(),
                ));
            };
            access = owner;
        }
        Box::new(SchemaTask(self.tasks.spawn(async move { access.request_schema(&request).await })))
    }

    fn call(
        &self,
        worker: &str,
        waker: &Waker,
        request: &mut dyn FnMut() -> Option<CallRequest>,
    ) -> Option<CallTicket> {
        let node = self.node.upgrade()?;
        if self.check_worker(&node, worker).is_err() {
            node.workers.park(waker);
            return None;
        }
        node.workers.call(worker, waker, request)
    }

    fn outage(&self, worker: &str) -> Option<String> {
        let node = self.node.upgrade()?;
        self.check_worker(&node, worker).err().or_else(|| node.workers.outage(worker))
    }

    fn batch_memory(&self) -> BatchMemory {
        let (Some(node), Some(running)) = (self.node.upgrade(), self.statement.as_ref()) else {
            return BatchMemory::default();
        };
        node.resources.batch_memory(&running.user(), self.tasks.clone())
    }

    fn owner(&self) -> Option<String> {
        Some(self.statement.as_ref()?.user())
    }

    fn capacity(&self) -> Option<Box<dyn TaskCapacity>> {
        // The code of a pipeline in Rust could block while it holds a permit.
        let (running, node) = (self.statement.as_ref()?, self.node.upgrade()?);
        let is_limited =
            running.caller().is_some_and(|owner| node.policy.is_limited(&owner.principal));
        let limits = is_limited.then(|| Arc::clone(&node.limits));
        Some(node.resources.task_capacity(&running.user(), limits))
    }

    fn quota(&self) -> Option<Box<dyn TaskQuota>> {
        let statement = &self.statement.as_ref()?.statement;
        if !statement.is_charged {
            return None;
        }
        let node = self.node.upgrade()?;
        let owner =
            access(node.clone()).acting_as_owner(&node.metadata.image(), &statement.owner)?;
        let user = owner.caller().principal.name();
        Some(Box::new(PipelineQuota::new(&node.quotas, user, self.tasks.clone())))
    }

    fn cluster_version(&self) -> ClusterVersion {
        self.node.upgrade().map_or(ClusterVersion::FIRST, |node| node.metadata.image().version)
    }

    fn on_invalid_answer(&self, worker: &str, _: &str) {
        if let Some(node) = self.node.upgrade() {
            node.workers.count_invalid_response(worker);
        }
    }

    fn leader(&self, tp: &TopicPartition) -> Option<NodeId> {
        let access = access(self.node.upgrade()?);
        let metadata = access.metadata();
        let topic = metadata.topic(Operation::Describe, tp.topic.as_str()).ok()?;
        access.leadership(topic, tp.partition).leader
    }

    fn offset_retention(&self) -> Duration {
        self.offset_retention
    }

    fn crash_notes(&self) -> Arc<CrashNotes> {
        self.node.upgrade().map_or_default(|node| node.peers.crashes.clone())
    }

    fn has_replica(&self, topic: TopicId, partition: PartitionIndex) -> bool {
        self.node.upgrade().is_none_or(|node| {
            let image = node.metadata.image();
            let topic = image.topic_by_id(topic);
            let topic = topic.filter(|it| it.kind() != TopicKind::Data || is_indexed(it));
            let partition = topic.and_then(|topic| topic.partition(partition));
            partition.is_some_and(|partition| partition.replica_on(node.node_id).is_some())
        })
    }

    fn has_space(&self) -> bool {
        self.node.upgrade().is_some_and(|node| !node.partitions.log_dir().disk.is_short())
    }

    fn are_all_here(&self) -> bool {
        self.node.upgrade().is_none_or(|node| node.peers.are_all_alive())
    }
}

fn new_topic(name: &TopicName, partitions: i32, configs: &[(&str, &str)]) -> NewTopic {
    let set = |(key, value): &(&str, &str)| ((*key).to_owned(), Some((*value).to_owned()));
    NewTopic {
        name: name.to_string(),
        partitions,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: configs.iter().map(set).collect(),
    }
}

/// Creates a topic, unless another node was faster.
async fn create(
    node: Arc<Node>,
    mut topic: NewTopic,
    follows: Option<TopicName>,
    statement: Option<Arc<Running>>,
) -> Result<(), ErrorCode> {
    // The other one may follow an earlier topic with this name, which makes them a group already.
    let image = node.metadata.image();
    let is_new = |other: &TopicName| image.placement_chain(other).all(|it| it != topic.name);
    if let Some(other) = follows.filter(is_new) {
        topic.configs.push((PLACEMENT_FOLLOWS.to_owned(), Some(other.to_string())));
    }
    let created = match statement {
        Some(statement) => {
            let owner = statement.owner(node.clone())?;
            node.controller.create_for_statement(owner.limited(), &statement.fence, topic).await
        }
        None => access(node).create_topics(vec![topic], false).await.remove(0).map(drop),
    };
    match created {
        Ok(()) | Err(ControlError::Exists(_)) => Ok(()),
        Err(error) => Err(error.code()),
    }
}

/// Access to this node with the permissions of pipelines.
fn access(node: Arc<Node>) -> Access {
    Access::new(node, PIPELINES)
}
