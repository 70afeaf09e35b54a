//! One partition as pipelines see it: reads use the local replica or the leader, and appends go to the
//! leader on any node. The leader applies the topic's rules as it does for clients.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::RwLock;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use vltava_access::{Node, tiers, validation};
use vltava_metadata::security::Principal;
use vltava_node::partition::admission::{Appended, Writer};
use vltava_node::partition::committed::read_verified;
use vltava_node::partition::{AckFuture, Partition, Waiter};
use vltava_node::peers::appends::{Append, AppendSession, Appending, BatchRejection};
use vltava_node::peers::reads::Read;
use vltava_node::router::Location;
use vltava_objects::tiering::DownloadError;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, NodeId, Offset, Sequence, Timestamp, TopicId, TopicPartition,
};
use vltava_protocol::record::batch::BatchHeader;
use vltava_replication::replica::AppendRejection;
use vltava_storage::log::ReadError;
use vltava_storage::producers::ProducerError;
use vltava_streams::log_access::remote::{self, RemoteRead};
use vltava_streams::log_access::{
    AppendError, DOWNLOADING, PartitionAccess, Pending, Position, Role, Ticket, View, Watch,
};
use vltava_streams::weighted::{RETAINED_BYTES_MAX, is_weighted};

use super::remote::begin_read;

/// A pipeline's handle of a partition.
pub(super) struct ClusterPartition {
    node: Weak<Node>,
    topic_id: TopicId,
    tp: TopicPartition,
    /// The local replica as last seen. It may be deleted and replaced.
    local: RwLock<Option<Arc<Partition>>>,
    /// Where this handle writes. When the leader changes, appends fail, and the caller must open a new
    /// handle. So no batch overtakes another.
    way: OnceLock<Route>,
    /// The node's runtime. A handle that only reads needs none.
    tasks: Option<Handle>,
    /// Whether it serves a client of another node instead. A client may read the intact part of a damaged
    /// log, and may wait at any offset up to the log's end, so uncommitted records count as withheld.
    pub(super) is_for_client: bool,
    /// Whether the topic belongs to a materialized view, and this pipeline is another one.
    pub(super) is_of_other_view: bool,
    /// In whose turn remote records are downloaded.
    pub(super) user: Principal,
}

enum Route {
    Here,
    There(AppendSession),
}

impl ClusterPartition {
    pub(super) fn new(
        node: Weak<Node>,
        topic_id: TopicId,
        tp: TopicPartition,
        tasks: Option<Handle>,
    ) -> Self {
        Self {
            node,
            topic_id,
            tp,
            local: RwLock::default(),
            way: OnceLock::new(),
            tasks,
            is_for_client: false,
            is_of_other_view: false,
            user: Principal::System("pipelines"),
        }
    }

    fn local(&self) -> Option<Arc<Partition>> {
        if let Some(known) = self.local.read().as_ref().filter(|known| !known.is_retired()) {
            return Some(known.clone());
        }
        let found = self.node.upgrade()?.partitions.get_by_id(self.topic_id, self.tp.partition);
        self.local.write().clone_from(&found);
        found
    }

    /// The route to the current leader, as known to this node.
    fn way(&self, node: &Arc<Node>) -> Result<&Route, AppendError> {
        if let Some(way) = self.way.get() {
            return Ok(way);
        }
        let topic = self.topic_id;
        let index = self.tp.partition;
        let way = match node.router.locate(topic, index) {
            Location::Here(_) => Route::Here,
            Location::At(leader) => Route::There(node.peers.begin_appends(leader, topic, index)),
            Location::Nowhere => return Err(AppendError::Elsewhere(None)),
        };
        Ok(self.way.get_or_init(|| way))
    }
}

impl PartitionAccess for ClusterPartition {
    fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    fn view(&self) -> View {
        let leader = || self.node.upgrade()?.peers.leaders.get(self.topic_id, self.tp.partition);
        let Some(local) = self.local() else {
            // A new task starts there. Otherwise it would report earlier records as deleted unread.
            let log_start_offset = leader().map_or(Offset::ZERO, |it| it.log_start_offset);
            return View { log_start_offset, ..View::NONE };
        };
        // Read the leadership first, so that the view includes everything that it has confirmed.
        let (leadership, view) = (local.leadership(), local.view());
        let is_reachable = || {
            let node = self.node.upgrade()?;
            let leader = leader()?;
            // A lagging replica could mistake its log for the complete one.
            Some(leader.in_sync.contains(&node.node_id) && node.peers.is_alive(leader.node))
        };
        let end = if self.is_for_client { view.log_end_offset } else { view.high_watermark };
        View {
            is_in_sync: leadership.confirmed
                || !leadership.is_leader && is_reachable().unwrap_or(false),
            withheld: end.0 - view.last_stable_offset.0,
            log_start_offset: view.log_start_offset,
            tombstones_dropped: view.tombstones_dropped,
            high_watermark: view.last_stable_offset,
            leader_epoch: leadership.epoch,
            role: match leadership {
                _ if leadership.is_offline && !self.is_for_client => Role::Offline,
                _ if leadership.is_leader && leadership.confirmed => Role::Leader,
                _ => Role::Follower,
            },
        }
    }

    fn read(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ErrorCode> {
        let local = self.local().ok_or(ErrorCode::NotLeaderOrFollower)?;
        let view = local.view();
        let offset = match read_verified(&local, &view, from, bytes_max) {
            Err(ReadError::Remote { offset }) => offset,
            read => return read.map_err(|error| read_code(&error)),
        };
        let node = self.node.upgrade().ok_or(ErrorCode::NotLeaderOrFollower)?;
        match tiers::download(&node, &local, &view, offset, &self.user).now_or_never() {
            // For a task, failed attempts are part of one wait, which is reported with its whole duration.
            Some(Err(error)) if self.is_for_client && error != DownloadError::Busy => {
                Err(error.code())
            }
            _ => Err(DOWNLOADING),
        }
    }

    fn read_remote(&self, from: Position, bytes_max: usize) -> Box<dyn RemoteRead> {
        let Some(node) = self.node.upgrade() else {
            return Box::new(remote::ReadError::Unreachable);
        };
        begin_read(
            &node,
            Read { topic: self.topic_id, partition: self.tp.partition, from, bytes_max },
        )
    }

    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let local = self.local()?;
        // Read before the check: committed data does not change.
        let committed = local.view().high_watermark;
        let (_, end) = local.end_offset_for_epoch(epoch);
        (Offset::ZERO..committed).contains(&end).then_some(end)
    }

    fn waits_since(&self, offset: Offset) -> Option<Timestamp> {
        let local = self.local()?;
        let view = local.view();
        if offset < view.local_start() {
            return Some(view.remote.find(offset)?.max_timestamp).filter(|time| time.0 >= 0);
        }
        let batches = read_verified(&local, &view, offset, 1).ok()?;
        let written = BatchHeader::parse(batches.first()?).ok()?.base_timestamp;
        let now = self.node.upgrade()?.clock.now();
        let stay = local.stay(offset);
        let age = now.0 - written.0;
        Some(Timestamp(now.0 - stay.map_or(age, |stay| stay.waited(age))))
    }

    fn append(
        &self,
        epoch: Option<LeaderEpoch>,
        batch: &Bytes,
    ) -> Result<Pending<AppendError>, AppendError> {
        let node = self.node.upgrade().ok_or(AppendError::Elsewhere(None))?;
        if self.is_of_other_view {
            return Err(AppendError::Invalid(
                "the topic belongs to a materialized view".to_owned(),
            ));
        }
        // An epoch can only be that of a local leader.
        let way = if epoch.is_some() { &Route::Here } else { self.way(&node)? };
        match way {
            Route::Here => {
                let local = self.local().ok_or(AppendError::Elsewhere(None))?;
                Ok(Box::new(Commit(append_here(&node, &local, epoch, batch, true)?.ack)))
            }
            Route::There(session) => {
                Ok(Box::new(There(node.peers.append(session, epoch, batch.clone()))))
            }
        }
    }

    fn records_between(&self, from: Offset, to: Offset) -> i64 {
        // An operator can commit any number.
        let from = from.max(Offset::ZERO);
        let view = self.local().map(|local| local.view()).filter(|it| it.high_watermark >= to);
        view.map_or(to.0.saturating_sub(from.0).max(0), |view| view.records_between(from, to))
    }

    fn retained_bytes(&self) -> u64 {
        self.local().map_or(0, |local| local.view().retained_bytes())
    }

    fn delete_records(&self, before: Offset) {
        let deleted = self.local().map(|local| local.delete_records(before));
        if let Some(Err(code)) = deleted {
            tracing::debug!(partition = %self.tp, %code, "cannot delete records yet");
        }
        // Their segment may be deleted much later.
        self.forget_cached(before);
    }

    fn forget_cached(&self, before: Offset) {
        if let (Some(local), Some(tasks)) = (self.local(), &self.tasks) {
            tasks.spawn_blocking(move || local.view().forget_cached(before));
        }
    }

    fn watch(&self, waker: Waker) -> Watch {
        let waiter = Waiter::calling(waker);
        if let Some(local) = self.local() {
            local.watch(&waiter);
        }
        Box::new(waiter)
    }
}

/// The commit of a batch that a local leader has accepted.
struct Commit(AckFuture);

impl Ticket<Result<(), AppendError>> for Commit {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<(), AppendError>> {
        let polled = Pin::new(&mut self.0).poll(&mut Context::from_waker(waker));
        // The leader was deposed, or its disk has failed: in both cases another leader may accept the batch.
        polled.map_err(|_| AppendError::Elsewhere(None))
    }
}

/// The outcome of a batch that was sent to another node.
struct There(oneshot::Receiver<Result<Offset, BatchRejection>>);

impl Ticket<Result<(), AppendError>> for There {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<(), AppendError>> {
        let polled = Pin::new(&mut self.0).poll(&mut Context::from_waker(waker));
        polled.map(|response| match response {
            Ok(result) => result.map(drop).map_err(of_the_wire),
            Err(_) => Err(AppendError::Elsewhere(None)),
        })
    }
}

/// Appends what a pipeline of another node writes.
pub fn append_for(node: &Arc<Node>, append: Append) -> Result<Appending, BatchRejection> {
    let Append { topic, partition, epoch, batch, .. } = append;
    let local = node.partitions.get_by_id(topic, partition);
    let local = local.ok_or_else(|| on_the_wire(AppendError::Elsewhere(None)))?;
    let append = || append_here(node, &local, epoch, &batch, false);
    let is_slow = validation::is_slow(&local.config());
    // Compression and decoding are slow, so the other tasks of this worker move to another thread.
    let appended = match tokio::runtime::Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread if is_slow => tokio::task::block_in_place(append),
        _ => append(),
    };
    let Appended { ack, base_offset, .. } = appended.map_err(on_the_wire)?;
    Ok(Box::pin(async move {
        ack.await.map_err(|_| on_the_wire(AppendError::Elsewhere(None)))?;
        Ok(base_offset)
    }))
}

fn append_here(
    node: &Arc<Node>,
    partition: &Partition,
    epoch: Option<LeaderEpoch>,
    batch: &Bytes,
    is_own: bool,
) -> Result<Appended, AppendError> {
    let admission = partition.admit(Writer::Task(epoch));
    let admission = admission.map_err(|code| match code {
        ErrorCode::InvalidTopicException => AppendError::Invalid(format!("{code:?}")),
        _ => not_led_here(partition, epoch),
    })?;
    if is_weighted(partition.tp().topic.as_str())
        && partition.view().retained_bytes() >= RETAINED_BYTES_MAX
    {
        return Err(AppendError::Full);
    }
    let own = is_own.then(|| admission.accept_own(batch, node.clock.now())).flatten();
    let validate = || validation::validate_without_waiting(node, partition, &admission, batch);
    let validated = own.map_or_else(validate, Ok).map_err(|rejected| match rejected.code {
        validation::DEFERRED => AppendError::Elsewhere(None),
        code => AppendError::Invalid(format!("{code:?}: {}", rejected.reason())),
    })?;
    if !partition.has_capacity(validated.batch.len()) {
        return Err(AppendError::Full);
    }
    let appended = partition.append(&admission, &validated, node.clock.steady());
    appended.map_err(|rejected| append_error(partition, epoch, &rejected))
}

/// Retry at the new leader, unless the task has lost its epoch.
fn not_led_here(partition: &Partition, epoch: Option<LeaderEpoch>) -> AppendError {
    let leadership = partition.leadership();
    if epoch.is_some_and(|epoch| epoch != leadership.epoch) {
        AppendError::Fenced
    } else {
        AppendError::Elsewhere(leadership.leader)
    }
}

fn append_error(
    partition: &Partition,
    epoch: Option<LeaderEpoch>,
    rejected: &AppendRejection,
) -> AppendError {
    match rejected {
        AppendRejection::Producer(ProducerError::OutOfOrderSequence { last, .. }) => {
            AppendError::OutOfOrder { last: *last }
        }
        AppendRejection::Producer(ProducerError::InvalidEpoch { .. }) => AppendError::Fenced,
        // Tasks write no transactional batches.
        AppendRejection::Producer(_)
        | AppendRejection::NotInTransaction
        | AppendRejection::OpenAtLoss
        | AppendRejection::StaleMarker
        | AppendRejection::StaleCoordinator
        | AppendRejection::OtherOffset => AppendError::Invalid(format!("{:?}", rejected.code())),
        AppendRejection::Propose(_) => not_led_here(partition, epoch),
        AppendRejection::NotServing => AppendError::Elsewhere(partition.leadership().leader),
        AppendRejection::Log(_) | AppendRejection::FailedWrite | AppendRejection::DiskFull => {
            AppendError::Full
        }
    }
}

fn on_the_wire(error: AppendError) -> BatchRejection {
    let (code, value) = match error {
        AppendError::Fenced => (1, 0),
        AppendError::OutOfOrder { last } => (2, last.0.into()),
        AppendError::Full => (3, 0),
        AppendError::Elsewhere(leader) => (4, leader.map_or(-1, |leader| leader.0.into())),
        AppendError::Invalid(reason) => {
            return BatchRejection { reason, ..BatchRejection::new(5, 0) };
        }
    };
    BatchRejection::new(code, value)
}

fn of_the_wire(BatchRejection { code, value, reason }: BatchRejection) -> AppendError {
    let number = i32::try_from(value).unwrap_or(-1);
    match code {
        1 => AppendError::Fenced,
        2 => AppendError::OutOfOrder { last: Sequence(number) },
        3 => AppendError::Full,
        5 => AppendError::Invalid(reason),
        _ => AppendError::Elsewhere(Some(NodeId(number)).filter(|node| node.0 >= 0)),
    }
}

fn read_code(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        _ => ErrorCode::KafkaStorageError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_round_trip_and_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("peer-append-refusals");
        for error in [
            AppendError::Fenced,
            AppendError::OutOfOrder { last: Sequence(7) },
            AppendError::Full,
            AppendError::Elsewhere(None),
            AppendError::Elsewhere(Some(NodeId(3))),
            AppendError::Invalid("MessageTooLarge".to_owned()),
        ] {
            let rejected = on_the_wire(error.clone());
            samples.text(rejected.code, format!("{} {:?}", rejected.value, rejected.reason));
            assert_eq!(of_the_wire(rejected), error);
        }
        samples.check();
    }
}
