//! The controller: decides on changes of the cluster's metadata, and appends them to group 0.
//!
//! Changes run one after the other under an async mutex: this is the control plane, clear before fast. Each
//! is decided on an image that includes everything appended before it, so decisions are never rolled back.
//!
//! Every node decides on its own changes. If another node leads group 0, that one appends the records, unless
//! others came first: then this node applies those and decides again.
//!
//! **Invariant:** a request gets its response only after its records are committed and applied to the local
//! partitions.
//!
//! A change that was appended takes effect even if its caller is gone.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::OwnedMutexGuard;
use vltava_base::clock::Clock;
use vltava_metadata::MetadataImage;
use vltava_metadata::audit::Event;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::no_effect_log::NoEffectLog;
use vltava_metadata::config::topic::topic_key;
use vltava_metadata::decide::configs::ConfigChange;
use vltava_metadata::decide::limits::Limited;
use vltava_metadata::decide::security::{AclFilter, CredentialChanges};
use vltava_metadata::decide::{
    self, ControlError, CreatedTopic, Decision, MorePartitions, NewTopic, Reassignment, TopicRef,
    configs, security,
};
use vltava_metadata::image::{BrokerInfo, TopicKind};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::recovery::Plan;
use vltava_metadata::security::acl::AclBinding;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicId, TopicName};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::validate::Validated;
use vltava_storage::node::MetadataReplica;

use self::loader::MetadataLoader;
use crate::partition::admission::Writer;
use crate::partition::{AckFuture, Partition, Waiter};
use crate::partitions::Partitions;
use crate::peers::Peers;
use crate::peers::membership::members_known_to;
use crate::peers::messages::{MetadataAppend, SkipMetadata};
use crate::peers::request::PeerError;
use crate::router::Router;

pub mod admission;
mod audit;
mod change;
mod limits;
pub mod loader;
pub mod producer_ids;
mod quotas;
mod reconcile;
pub mod repair;
mod restore;
mod schemas;
mod statements;
mod suspects;
pub mod unclean;
mod version;
mod views;
mod workers;

/// How long a change waits for the leaders of new partitions. After that, it succeeds without them.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// How long a removal waits for the node to leave group 0, which is less than clients wait for a response,
/// and the pause between two checks.
const LEAVE_WAIT: Duration = Duration::from_secs(20);
const LEAVE_PAUSE: Duration = Duration::from_millis(200);

/// Makes changes to the cluster's metadata, one at a time, by appending records to group 0.
#[derive(Clone, Debug)]
pub struct Controller {
    group_zero: Arc<Partition>,
    loader: Arc<MetadataLoader>,
    partitions: Arc<Partitions>,
    peers: Arc<Peers>,
    router: Router,
    clock: Arc<Clock>,
    config: Arc<BrokerConfig>,
    pub no_effect: Arc<NoEffectLog>,
    /// Locked during a change, including its awaits.
    deciding: Arc<tokio::sync::Mutex<()>>,
    /// Locked by the leader of group 0 while it appends records, whichever node they come from.
    appending: Arc<tokio::sync::Mutex<()>>,
    /// See [`Controller::auditing`].
    events: Arc<Vec<Event>>,
    batch_repairs: Arc<repair::batches::BatchRepairs>,
    waiting_nodes: Arc<admission::WaitingNodes>,
}

impl Controller {
    /// Creates the controller, and logs the start-up settings that have no effect.
    pub fn new(
        group_zero: Arc<Partition>,
        loader: Arc<MetadataLoader>,
        partitions: Arc<Partitions>,
        peers: Arc<Peers>,
        clock: Arc<Clock>,
        config: Arc<BrokerConfig>,
    ) -> Self {
        let no_effect = Arc::new(NoEffectLog::of_start(&config.settings));
        Self {
            group_zero,
            loader,
            router: Router::new(partitions.clone(), peers.clone()),
            partitions,
            peers,
            clock,
            config,
            no_effect,
            deciding: Arc::default(),
            appending: Arc::default(),
            events: Arc::default(),
            batch_repairs: Arc::default(),
            waiting_nodes: Arc::default(),
        }
    }

    /// The log of group 0.
    pub fn group_zero(&self) -> &Arc<Partition> {
        &self.group_zero
    }

    /// The newest image.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.loader.image()
    }

    /// Creates topics, each on its own. With `validate_only`, returns the same results without
    /// creating anything.
    pub async fn create_topics(
        &self,
        by: Option<Limited<'_>>,
        topics: Vec<NewTopic>,
        validate_only: bool,
    ) -> Vec<Result<CreatedTopic, ControlError>> {
        let decide = |image: &MetadataImage| {
            self.with_living(image, |image| {
                decide::create_topics(image, &topics, &self.config, &mut random_id)
            })
        };
        if validate_only {
            return self.validate_within(by, decide);
        }
        let results = match self.change_within(by, decide).await {
            Ok(results) => results,
            Err(error) => return topics.iter().map(|_| Err(error.clone())).collect(),
        };
        let deadline = Instant::now() + LEADER_WAIT;
        for (topic, result) in topics.iter().zip(&results) {
            let Ok(created) = result else { continue };
            if created.replication_factor == 2 {
                let text = "with two replicas, a topic rejects writes while either is down";
                tracing::warn!(topic = topic.name, "{text}");
            }
            // The configuration of an internal topic was not set by a user.
            if !TopicKind::of(&topic.name).is_internal() {
                for (name, value) in &created.config {
                    self.no_effect.on_set(name, topic_key(name), value);
                }
            }
            self.partitions
                .await_leaders(created.id, deadline.duration_since(Instant::now()))
                .await;
        }
        results
    }

    /// Decides where to place new partitions: on available nodes and, if these are too few, on as few
    /// others as possible, which create their replicas when they return.
    fn with_living<T>(
        &self,
        image: &MetadataImage,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Vec<Decision<T>> {
        let receivers = self.balance(image).receivers;
        let others = image.brokers.keys().filter(|node| !receivers.contains(node));
        let mut left_out: Vec<_> = others.copied().collect();
        loop {
            let mut known = image.clone();
            if !left_out.is_empty() {
                Arc::make_mut(&mut known.brokers).retain(|node, _| !left_out.contains(node));
            }
            let decided = decide(&known);
            if left_out.pop().is_none() || decided.iter().all(Result::is_ok) {
                return decided;
            }
        }
    }

    /// Creates topics automatically. It is not an error if a topic already exists.
    pub async fn auto_create(
        &self,
        by: Option<Limited<'_>>,
        names: &[String],
    ) -> Vec<Result<(), ControlError>> {
        let image = self.image();
        let topics = names.iter().map(|name| decide::automatic(&image, name, &self.config));
        let results = self.create_topics(by, topics.collect(), false).await;
        let image = self.image();
        let exists = |(result, name): (_, &String)| match result {
            Ok(_) | Err(ControlError::Exists(_)) => Ok(()),
            // The outcome is unknown, but it does not matter who has created the topic.
            Err(ControlError::Log(_)) if image.topic(name).is_some() => Ok(()),
            Err(error) => Err(error),
        };
        results.into_iter().zip(names).map(exists).collect()
    }

    /// Adds partitions to topics, each on its own.
    pub async fn create_partitions(
        &self,
        by: Option<Limited<'_>>,
        topics: Vec<MorePartitions>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let decide = |image: &MetadataImage| {
            self.with_living(image, |image| decide::create_partitions(image, &topics))
        };
        if validate_only {
            return forget_ids(self.validate_within(by, decide));
        }
        let results = match self.change_within(by, decide).await {
            Ok(results) => results,
            Err(error) => return topics.iter().map(|_| Err(error.clone())).collect(),
        };
        let deadline = Instant::now() + LEADER_WAIT;
        for grown in results.iter().flatten() {
            self.partitions.await_leaders(*grown, deadline.duration_since(Instant::now())).await;
        }
        forget_ids(results)
    }

    /// Changes the configuration of topics, brokers and other resources, each on its own.
    pub async fn alter_configs(
        &self,
        by: Option<Limited<'_>>,
        changes: Vec<ConfigChange>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let decide = |image: &MetadataImage| configs::alter_all(image, &changes, &self.config);
        if validate_only {
            return last(self.validate_within(by, decide), changes.len());
        }
        let results = match self.change_within(by, decide).await {
            Ok(results) => last(results, changes.len()),
            Err(error) => return changes.iter().map(|_| Err(error.clone())).collect(),
        };
        let image = self.image();
        for (change, _) in changes.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
            configs::log_no_effect(&self.no_effect, &image, change);
        }
        results
    }

    /// Deletes topics, each on its own.
    pub async fn delete_topics(
        &self,
        topics: Vec<TopicRef>,
    ) -> Vec<Result<(TopicName, TopicId), ControlError>> {
        let decide = |image: &MetadataImage| decide::delete_topics(image, &topics, &self.config);
        match self.change(decide).await {
            Ok(results) => results,
            Err(error) => topics.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    /// Adds ACL rules.
    pub async fn create_acls(&self, rules: Vec<AclBinding>) -> Result<(), ControlError> {
        self.change(|image| vec![security::create_acls(image, &rules)]).await?.into_iter().collect()
    }

    /// Removes the ACL rules that match any of the filters. Returns the removed rules of each filter.
    pub async fn delete_acls(
        &self,
        filters: Vec<AclFilter>,
    ) -> Result<Vec<Vec<AclBinding>>, ControlError> {
        let deleted = self.change(|image| vec![security::delete_acls(image, &filters)]).await?;
        deleted.into_iter().next().expect("one decision has one result")
    }

    /// Creates a user, unless the cluster already has one.
    pub async fn create_first_user(
        &self,
        name: String,
        credentials: CredentialChanges,
    ) -> Result<(), ControlError> {
        let changes = [(name, credentials)];
        let decide = |image: &MetadataImage| {
            let is_first = image.users.is_empty();
            if is_first {
                security::alter_users(image, &changes, &BTreeSet::new())
            } else {
                Vec::new()
            }
        };
        self.change(decide).await?.into_iter().collect()
    }

    /// Sets the credentials of a user who must not exist yet if `is_new`, and must exist otherwise.
    pub async fn set_password(
        &self,
        user: (String, CredentialChanges),
        is_new: bool,
    ) -> Result<(), ControlError> {
        let changes = [user];
        let decide = |image: &MetadataImage| {
            let (code, reason) = match (is_new, image.users.contains_key(&changes[0].0)) {
                (true, true) => (ErrorCode::DuplicateResource, "the user exists already"),
                (false, false) => (ErrorCode::ResourceNotFound, "the user does not exist"),
                _ => return security::alter_users(image, &changes, &BTreeSet::new()),
            };
            vec![Err(ControlError::User(code, reason.to_owned()))]
        };
        self.change(decide).await?.into_iter().collect()
    }

    /// Changes the credentials of users, each on its own.
    pub async fn alter_users(
        &self,
        changes: Vec<(String, CredentialChanges)>,
        super_users: &BTreeSet<String>,
    ) -> Vec<Result<(), ControlError>> {
        let decide = |image: &MetadataImage| security::alter_users(image, &changes, super_users);
        match self.change(decide).await {
            Ok(results) => results,
            Err(error) => changes.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    /// Reserves a block of producer ids for this node.
    pub async fn allocate_producer_ids(&self) -> Result<Range<i64>, ControlError> {
        let results = self.change(|image| vec![decide::allocate_producer_ids(image)]).await?;
        results.into_iter().next().expect("one decision has one result")
    }

    /// Starts to move partitions to other nodes, each on its own. Does not wait until they have moved.
    pub async fn reassign(&self, wanted: Vec<Reassignment>) -> Vec<Result<(), ControlError>> {
        match self.change(|image| decide::reassign(image, &wanted)).await {
            Ok(results) => last(results, wanted.len()),
            Err(error) => wanted.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    /// Removes a node from the cluster. Returns once it may be stopped: until it has left group 0, the
    /// remaining voters may be no majority without it.
    pub async fn unregister(&self, node: NodeId) -> Result<(), ControlError> {
        let begun = self.change(|image| decide::unregister(image, node)).await?;
        begun.into_iter().collect::<Result<(), _>>()?;
        let left = async {
            while !self.has_left(node).await {
                tokio::time::sleep(LEAVE_PAUSE).await;
            }
        };
        tokio::time::timeout(LEAVE_WAIT, left).await.map_err(|_| ControlError::StillInQuorum(node))
    }

    /// Whether the metadata no longer names a node. The node itself may never get that record.
    async fn has_left(&self, node: NodeId) -> bool {
        let lacks_it = |members: &[MetadataReplica]| members.iter().all(|it| it.node != node.0);
        if node != self.peers.own_id() {
            return lacks_it(&self.image().controllers.members);
        }
        let own = self.partitions.log_dir().node();
        for other in own.controllers.iter().filter(|it| it.node != node.0) {
            let members = members_known_to(&self.peers, &own, other).await;
            if members.is_some_and(|members| lacks_it(&members)) {
                return true;
            }
        }
        false
    }

    /// Registers this node with the cluster. If the metadata is still empty, this also sets the cluster's
    /// id and its controllers.
    pub async fn register(
        &self,
        cluster_id: &str,
        controllers: &[MetadataReplica],
        info: &BrokerInfo,
    ) -> Result<(), ControlError> {
        let own = self.peers.own();
        let mut controllers = controllers.to_vec();
        for member in controllers.iter_mut().filter(|it| it.directory_id == own.directory_id) {
            member.key = own.key.clone().unwrap_or_default();
        }
        let cluster = (cluster_id, self.partitions.log_dir().version.cluster_version());
        let decide = |image: &MetadataImage| {
            let records = decide::register(image, cluster, &controllers, own.node_id(), info);
            records.map_or_else(
                |rejection| vec![Err(rejection)],
                |records| records.into_iter().map(|record| Ok((Some(record), ()))).collect(),
            )
        };
        self.change(decide).await?.into_iter().collect()
    }

    /// An image that includes everything that was committed before this call.
    pub async fn newest_image(&self) -> Result<Arc<MetadataImage>, ControlError> {
        // A change without records only confirms that the image is the newest one.
        self.change(|_| vec![Ok((None, ()))]).await?;
        Ok(self.image())
    }

    /// Appends records that another node has decided on, unless the metadata log has grown
    /// beyond `at` since. From cluster version 7 on, `NOT_LEADER_OR_FOLLOWER` means that none was appended.
    pub async fn append_at(
        &self,
        at: Offset,
        records: &[MetadataRecord],
    ) -> Result<MetadataAppend, ControlError> {
        let _appending = self.appending.lock().await;
        let for_peer = |failed| change::for_peer(failed, self.image().version);
        let epoch = self.wait_until_applied().await.map_err(change::rejected).map_err(for_peer)?;
        let end = self.group_zero.view().high_watermark;
        if end != at {
            return Ok(MetadataAppend::Behind { end });
        }
        self.attempt_append(epoch, records).await.map_err(for_peer)?;
        Ok(MetadataAppend::Appended { end: self.group_zero.view().high_watermark })
    }

    /// Blocks all changes until the guard is dropped, and waits until the image has the earlier ones. Fails
    /// unless this node leads group 0 in `epoch`.
    pub async fn turn(&self, epoch: LeaderEpoch) -> Result<OwnedMutexGuard<()>, ControlError> {
        let appending = self.appending.clone().lock_owned().await;
        let is_leader = self.wait_until_applied().await? == epoch;
        is_leader.then_some(appending).ok_or(ControlError::Log(ErrorCode::NotController))
    }

    /// Plans to skip the metadata record at `offset`. Fails unless that record has stopped this node.
    pub fn plan_skip(&self, offset: Offset) -> Result<Plan, ControlError> {
        let Some(failure) = self.loader.failure() else {
            let rejected = "nothing to skip: this node can apply the whole metadata log";
            return Err(ControlError::Request(rejected.to_owned()));
        };
        let reason = failure.reason_to_skip(offset);
        let reason = reason.ok_or_else(|| ControlError::Follow(failure.to_string()))?;
        Ok(Plan { skipped: Some((offset, reason)), ..Plan::default() })
    }

    /// Makes all nodes skip the metadata record at `offset`, which this node failed to apply. Nodes that
    /// have stopped there continue after a restart.
    pub async fn skip_record(&self, offset: Offset) -> Result<(), ControlError> {
        self.plan_skip(offset)?;
        let leadership = self.group_zero.leadership();
        if leadership.is_leader {
            let _appending = self.appending.lock().await;
            let epoch = self.wait_until_committed().await?;
            let record = MetadataRecord::SkippedRecord { offset: offset.0 };
            return self.append(epoch, &record).await?.await.map_err(rejection);
        }
        let leader = leadership.leader.ok_or(ControlError::Log(ErrorCode::NotController))?;
        let passed = self.peers.ask(leader, &SkipMetadata { offset }).await;
        passed.map_err(|error| match error {
            PeerError::Rejected(rejection) => {
                ControlError::Request(format!("node {leader}: {rejection}"))
            }
            PeerError::NoResponse(_) => ControlError::Log(ErrorCode::NotController),
        })
    }

    /// Appends records, and waits until they are committed.
    pub async fn append_all(
        &self,
        epoch: LeaderEpoch,
        records: &[MetadataRecord],
    ) -> Result<(), ControlError> {
        self.attempt_append(epoch, records).await.map_err(|failed| failed.error)
    }

    /// Waits until the whole log is committed and applied to the image. Returns the epoch in which
    /// this node leads.
    async fn wait_until_applied(&self) -> Result<LeaderEpoch, ControlError> {
        let epoch = self.wait_until_committed().await?;
        self.wait_for_image().await?;
        Ok(epoch)
    }

    /// Waits until everything in the log is committed.
    async fn wait_until_committed(&self) -> Result<LeaderEpoch, ControlError> {
        let waiter = Waiter::new();
        self.group_zero.watch(&waiter);
        loop {
            let leadership = self.group_zero.leadership();
            if !leadership.is_leader {
                return Err(ControlError::Log(ErrorCode::NotController));
            }
            let view = self.group_zero.view();
            // A new leader does not know yet which part of its log is committed.
            if leadership.confirmed && view.high_watermark == view.log_end_offset {
                return Ok(leadership.epoch);
            }
            waiter.notified().await;
        }
    }

    /// Waits until the image includes all committed records.
    async fn wait_for_image(&self) -> Result<(), ControlError> {
        let reached = self.loader.reached(self.group_zero.view().high_watermark).await;
        reached.map_err(|error| ControlError::Follow(error.to_string()))
    }

    /// Appends one record as its own batch, unless a new epoch has begun since the change was decided. When
    /// this returns, the record is in the log, in order.
    pub async fn append(
        &self,
        epoch: LeaderEpoch,
        record: &MetadataRecord,
    ) -> Result<AckFuture, ControlError> {
        self.append_batch(epoch, std::slice::from_ref(record)).await
    }

    async fn append_batch(
        &self,
        epoch: LeaderEpoch,
        records: &[MetadataRecord],
    ) -> Result<AckFuture, ControlError> {
        let now = self.clock.now();
        let batch = batch_of(records, now);
        self.group_zero.wait_for_capacity(batch.batch.len()).await;
        let admission = self.group_zero.admit(Writer::Coordinator(epoch)).map_err(rejection)?;
        let appended = self.group_zero.append(&admission, &batch, now);
        appended.map(|appended| appended.ack).map_err(|rejected| rejection(rejected.code()))
    }
}

/// The results without the records, for a request that only validates.
fn results_only<T>(decisions: Vec<Decision<T>>) -> Vec<Result<T, ControlError>> {
    decisions.into_iter().map(|decision| decision.map(|(_, result)| result)).collect()
}

/// The results for the items of a request, without those of the decisions that prepare them.
fn last<T>(mut results: Vec<T>, items: usize) -> Vec<T> {
    results.split_off(results.len() - items)
}

fn forget_ids(results: Vec<Result<TopicId, ControlError>>) -> Vec<Result<(), ControlError>> {
    results.into_iter().map(|result| result.map(|_| ())).collect()
}

/// Converts an error of group 0's log to that of the controller.
fn rejection(code: ErrorCode) -> ControlError {
    ControlError::Log(match code {
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotController,
        other => other,
    })
}

/// A random topic id. It never starts with `-`, so that it can be an argument on a command line
/// (`Uuid.randomUuid`).
fn random_id() -> TopicId {
    loop {
        let id = TopicId(uuid::Uuid::new_v4());
        if !id.to_string().starts_with('-') {
            return id;
        }
    }
}

/// Encodes records as one batch.
fn batch_of(records: &[MetadataRecord], now: Timestamp) -> Validated {
    let mut builder = BatchBuilder::new(Codec::None, None);
    for record in records {
        builder.append(now, None, Some(&record.encode()), &[]);
    }
    Validated::own(builder.build(&BatchFields::default()).expect("nothing is compressed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_ids_are_valid_command_line_arguments() {
        for _ in 0..1000 {
            assert!(!random_id().to_string().starts_with('-'));
        }
    }
}
