//! Handles requests of other nodes: checks their membership, decodes the request, and calls its handler.
//!
//! Each [`PeerRequest`] has one row in `HANDLERS`. A handler has the permissions of the caller for which the
//! other node sent the request.
//!
//! A starting node receives requests before it has found its cluster. Until then, it only describes itself,
//! accepts heartbeats, and passes messages to its replica of group 0.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde_json::value::{RawValue, to_raw_value};
use vltava_access::append::append_request;
use vltava_access::backups::BackupCall;
use vltava_access::commit::StepTransaction;
use vltava_access::expiry::ExpirePoints;
use vltava_access::find_offset::FindOffset;
use vltava_access::freshness::{AwaitStable, ReachOffsets};
use vltava_access::group_changes::ChangeGroup;
use vltava_access::lag::lags_here;
use vltava_access::look_up::LookUp;
use vltava_access::pipeline_control::PipelineRequest;
use vltava_access::quorum::DescribeQuorum;
use vltava_access::read::ReadRecords;
use vltava_access::read_uncommitted::ReadUncommitted;
use vltava_access::registry::RegistryRequest;
use vltava_access::remote_loss::LossCall;
use vltava_access::share::ShareRecords;
use vltava_access::transaction::{AbortTransaction, VerifyTransaction};
use vltava_access::{Access, Node};
use vltava_base::tasks;
use vltava_metadata::security::{Caller, Operation};
use vltava_monitor::browse::Browse;
use vltava_monitor::collect::log_bounds::LogBounds;
use vltava_monitor::collect::process::ProcessQuery;
use vltava_monitor::collect::settings::SettingsQuery;
use vltava_monitor::collect::{
    AnnounceStop, Collector, ExchangeAlerts, coordinated, queries, series,
};
use vltava_monitor::search::Search;
use vltava_monitor::trace::{OutputQuery, RecordQuery};
use vltava_node::audit::topic::AppendAudit;
use vltava_node::background::rollout::{self, ReportReplicas};
use vltava_node::controller::admission::LeadsAlone;
use vltava_node::controller::repair::VerifyReplica;
use vltava_node::controller::repair::batches::{BatchCopy, CopyBatch};
use vltava_node::controller::unclean::DescribeLogs;
use vltava_node::coordinator::hanging::{CheckTransactions, check_here};
use vltava_node::coordinator::markers::WriteMarkers;
use vltava_node::partition::damage::Verification;
use vltava_node::partitions::Partitions;
use vltava_node::peers::appends::{Append, Appending, BatchRejection};
use vltava_node::peers::identity::NodeIdentity;
use vltava_node::peers::indirect::{Announcement, ListLeaders};
use vltava_node::peers::listener::PeerService;
use vltava_node::peers::messages::{
    AppendMetadata, CommitPipelineOffsets, DescribeNode, DescribePipeline, DiscardMetadata,
    Heartbeat, JoinCluster, Lags, LogEnds, PipelineOffsets, PipelineState, QueryPipeline,
    RecoverUnclean, ReportCompaction, ResumePipeline, SkipMetadata, StatementRequest, StoreVersion,
    TransferLeadership,
};
use vltava_node::peers::reads::{Opened, Read};
use vltava_node::peers::request::relay::Relay;
use vltava_node::peers::request::{Call, PeerRejection, PeerRequest, Reply, THIS_NODE, newer};
use vltava_node::peers::{Peers, membership};
use vltava_objects::backups::BackupStep;
use vltava_objects::restores::{self, ReportRestore};
use vltava_objects::tiering::{
    CanRebuild, IsDiskLow, LocalOffsets, RejectRecords, can_rebuild, is_disk_low, local_offsets,
    reject_records,
};
use vltava_protocol::ErrorCode;
use vltava_protocol::format::from_json;
use vltava_protocol::ids::NodeId;
use vltava_replication::replica::message::PeerMessage;
use vltava_statements::stream_port::offsets;
use vltava_statements::stream_port::partition_access::append_for;
use vltava_statements::stream_port::remote::open_for;
use vltava_storage::log::Durability;
use vltava_streams::Pipeline;
use vltava_streams::log_access::remote::ReadError;

mod members;

/// The maximum size of most requests.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The same for requests that may list all partitions.
const LIST_BYTES_MAX: usize = 8 << 20;
/// The same for new metadata records, since one of them may contain a topic with all its partitions.
const METADATA_BYTES_MAX: usize = 64 << 20;
/// The same for a step of a backup, which has up to 200 bytes for each partition of the cluster.
const BACKUP_BYTES_MAX: usize = 64 << 20;
/// The response to an append while this node is starting, which makes the sender retry.
const STARTING: BatchRejection = BatchRejection::new(u8::MAX, 0);

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One kind of request.
struct Handler {
    api: u8,
    request_bytes_max: usize,
    /// Whether nodes outside the cluster may send it, too.
    is_open: bool,
    /// Whether this node passes it on to a third one, in response to a [`Relay`].
    is_relayed: bool,
    respond: for<'a> fn(PeerContext<'a>, Box<RawValue>) -> Boxed<'a, Reply>,
    /// Adds the samples of the request and its response.
    #[cfg(test)]
    sample: fn(&mut vltava_samples::Samples),
}

impl Handler {
    /// Sets the maximum size of the request.
    const fn up_to(self, request_bytes_max: usize) -> Self {
        Self { request_bytes_max, ..self }
    }

    /// Also accepts the request from nodes outside the cluster.
    const fn open(self) -> Self {
        Self { is_open: true, ..self }
    }

    /// Allows relaying the request. Its handler must not depend on which node has sent it.
    const fn relayed(self) -> Self {
        Self { is_relayed: true, ..self }
    }
}

/// The row of a request. The body evaluates to the response. It may use `await`, and `?` to reject the
/// request.
macro_rules! handler {
    (|$cx:ident, $name:tt: $request:ty| $body:expr) => {
        Handler {
            api: <$request as PeerRequest>::API,
            request_bytes_max: REQUEST_BYTES_MAX,
            is_open: false,
            is_relayed: false,
            respond: |$cx, json| {
                Box::pin(async move {
                    let $name: $request = from_json(json.get().as_bytes()).map_err(unsupported)?;
                    drop(json);
                    let response: <$request as PeerRequest>::Response = $body;
                    Reply::Ok(to_raw_value(&response).expect("a response is valid JSON"))
                })
            },
            #[cfg(test)]
            sample: tests::sample::<$request>,
        }
    };
}

/// The row of a query for the console or the alerts.
macro_rules! query {
    ($query:ty) => {
        handler!(|cx, it: $query| cx.collector()?.acting_as(cx.by.clone()).query_local(it).await?)
    };
}

/// All requests, in the order of their API numbers.
static HANDLERS: &[Handler] = &[
    handler!(|cx, _: DescribeNode| members::describe_node(&cx)).open().relayed(),
    handler!(|cx, it: JoinCluster| members::join_cluster(&cx, it).await?).open(),
    handler!(|cx, it: Heartbeat| members::heartbeat(&cx, it)?),
    handler!(|cx, it: AppendMetadata| {
        let AppendMetadata { at, records } = it;
        cx.node()?.controller.append_at(at, &records).await?
    })
    .up_to(METADATA_BYTES_MAX),
    handler!(|cx, it: SkipMetadata| cx.node()?.controller.skip_record(it.offset).await?),
    handler!(|cx, _: DiscardMetadata| members::discard_metadata(&cx).await?),
    handler!(|cx, it: TransferLeadership| {
        let (topic, index) = it.partition;
        let partition = cx.node()?.partitions.get_by_id(topic, index);
        partition.is_some_and(|partition| partition.transfer_leadership_to(it.to))
    }),
    handler!(|cx, it: LogEnds| cx.node()?.controller.log_ends(&it.of)).up_to(LIST_BYTES_MAX),
    handler!(|cx, it: RecoverUnclean| cx.node()?.controller.recover_unclean(&it).await)
        .up_to(LIST_BYTES_MAX),
    handler!(|cx, it: ReadRecords| {
        let access = cx.access()?;
        let topic = access.topic(Operation::Read, it.topic)?;
        let read = topic.read_here(it.partition, it.start(), it.wait()).await?;
        read.ok_or(ErrorCode::NotLeaderOrFollower)?
    }),
    handler!(|cx, it: DescribePipeline| describe_pipeline(&cx, &it)?),
    handler!(|cx, it: ResumePipeline| {
        cx.node()?.pipelines.resume(&it.pipeline);
    }),
    handler!(|cx, it: QueryPipeline| query_pipeline(&cx, it).await?),
    handler!(|cx, it: PipelineOffsets| offsets::committed_here(&cx.access()?, it).await?)
        .up_to(LIST_BYTES_MAX),
    handler!(|cx, it: CommitPipelineOffsets| offsets::commit_here(&cx.access()?, it).await?)
        .up_to(LIST_BYTES_MAX),
    handler!(|cx, it: Lags| {
        let node = cx.node()?.clone();
        // This may read files.
        tasks::spawn_blocking(move || lags_here(&node, &it)).await.unwrap_or_default()
    }),
    query!(queries::Stats).relayed(),
    query!(queries::Topics).relayed(),
    query!(SettingsQuery).relayed(),
    query!(queries::Topic).relayed(),
    query!(queries::Group).relayed(),
    query!(Search).relayed(),
    query!(RecordQuery).relayed(),
    handler!(|cx, it: VerifyTransaction| {
        let access = cx.access()?;
        let id = it.id.clone();
        access.transaction(Operation::Write, &id)?.verify_here(it).await?
    })
    .up_to(LIST_BYTES_MAX),
    handler!(|cx, it: WriteMarkers| cx.node()?.markers.write_here(it).await).up_to(LIST_BYTES_MAX),
    handler!(|cx, it: CheckTransactions| check_here(&cx.node()?.transactions, &it)?),
    handler!(|cx, it: ReportCompaction| report_compaction(&cx, it)?).up_to(LIST_BYTES_MAX),
    handler!(|cx, it: ShareRecords| {
        let access = cx.access()?;
        access.group(Operation::Read, &it.group)?.share_here(it.request).await?
    })
    .up_to(LIST_BYTES_MAX),
    query!(queries::History).up_to(LIST_BYTES_MAX).relayed(),
    handler!(|cx, it: Relay| {
        find(it.api).filter(|handler| handler.is_relayed).ok_or(ErrorCode::InvalidRequest)?;
        cx.service.peers.relay(cx.by, it).await?
    }),
    handler!(|cx, _: ListLeaders| {
        let node = cx.node()?;
        node.peers.leaders.announced_by(node.node_id).into_iter().map(Announcement::from).collect()
    })
    .relayed(),
    handler!(|cx, it: FindOffset| {
        let access = cx.access()?;
        let topic = access.topic(Operation::Describe, it.topic)?;
        topic.find_offset_here(it.partition, it.time).await?
    }),
    query!(queries::Pipelines).relayed(),
    query!(OutputQuery).relayed(),
    handler!(|cx, it: PipelineRequest| it.respond(cx.access()?).await),
    handler!(|cx, it: StatementRequest| vltava_statements::respond(cx.node()?, it).await?),
    // The sender has checked the permissions.
    handler!(|cx, it: RegistryRequest| cx.access()?.schemas().execute_here(&it).await)
        .up_to(METADATA_BYTES_MAX),
    handler!(|cx, it: AppendAudit| {
        let node = cx.node()?;
        node.audit.appender.append(&node.partitions, it.events, node.clock.now()).await?;
    })
    .up_to(LIST_BYTES_MAX),
    query!(series::Series).relayed(),
    query!(Browse).relayed(),
    query!(coordinated::Transactions).relayed(),
    query!(coordinated::Groups).relayed(),
    query!(ProcessQuery).relayed(),
    handler!(|cx, it: ExchangeAlerts| cx.collector()?.on_exchange(it).await)
        .up_to(METADATA_BYTES_MAX)
        .relayed(),
    handler!(|cx, it: ChangeGroup| cx.access()?.change_group_here(it).await?),
    handler!(|cx, it: AnnounceStop| cx.collector()?.on_announcement(cx.from.node_id(), it)),
    query!(series::Measure),
    handler!(|cx, it: AbortTransaction| cx.access()?.abort_transaction_here(it).await?),
    query!(LogBounds).relayed(),
    handler!(|cx, it: StoreVersion| {
        let executed = it.execute(cx.service.partitions.log_dir().version.clone()).await;
        executed.map_err(|reason| PeerRejection::new(ErrorCode::FeatureUpdateFailed, reason))?;
    }),
    handler!(|cx, _: ReportReplicas| rollout::report(&cx.node()?.kernel, cx.from.node_id()).await),
    handler!(|cx, it: VerifyReplica| {
        cx.node()?.partitions.by_replica(it.replica).map_or(Verification::Unknown, |partition| {
            // If the sender has a replica of this partition, that one is damaged.
            partition.note_damage_on(cx.from.node_id());
            partition.verdict()
        })
    }),
    handler!(|cx, it: DescribeLogs| cx.node()?.controller.describe_logs(it.of).await)
        .up_to(LIST_BYTES_MAX),
    handler!(|cx, it: CopyBatch| copy_batch(&cx, it).await?),
    handler!(|cx, it: LookUp| it.respond(&cx.access()?).await),
    handler!(|cx, it: StepTransaction| it.respond(&cx.access()?).await?),
    handler!(|cx, it: ReadUncommitted| {
        let access = cx.access()?;
        let topic = access.topic(Operation::Read, it.topic)?;
        topic.read_uncommitted_here(it).await?
    }),
    handler!(|cx, _: ReportRestore| restores::report(&cx.node()?.objects)),
    handler!(|cx, it: BackupStep| cx.own_node()?.objects.backups.respond(it).await)
        .up_to(BACKUP_BYTES_MAX),
    handler!(|cx, it: BackupCall| cx.access()?.call_backup_here(it)?),
    handler!(|cx, it: LossCall| cx.access()?.call_loss_here(it).await?),
    handler!(|cx, _: IsDiskLow| is_disk_low(&cx.node()?.objects).await),
    handler!(|cx, _: DescribeQuorum| cx.access()?.describe_quorum_here()?),
    handler!(|cx, it: ExpirePoints| cx.access()?.expire_points_here(it).await?),
    handler!(|cx, it: RejectRecords| reject_records(&cx.node()?.objects, &it))
        .up_to(LIST_BYTES_MAX),
    handler!(|cx, it: CanRebuild| can_rebuild(&cx.node()?.objects, it).await),
    handler!(|cx, it: LocalOffsets| local_offsets(&cx.node()?.objects, it)),
    handler!(|cx, it: LeadsAlone| it.respond(&cx.node()?.partitions)),
    handler!(|cx, it: AwaitStable| it.respond(cx.own_node()?).await).up_to(LIST_BYTES_MAX),
    handler!(|cx, it: ReachOffsets| it.respond(cx.own_node()?).await).up_to(LIST_BYTES_MAX),
];

/// Reports whether a pipeline runs on this node.
fn describe_pipeline(
    cx: &PeerContext<'_>,
    request: &DescribePipeline,
) -> Result<PipelineState, PeerRejection> {
    let pipeline = cx.node()?.pipelines.get(&request.pipeline);
    Ok(PipelineState {
        is_running: pipeline.as_ref().is_some_and(Pipeline::is_running),
        is_known: pipeline.is_some(),
        can_lead: pipeline.as_ref().is_some_and(Pipeline::can_lead),
        active_inputs: pipeline.as_ref().map_or(0, Pipeline::active_inputs),
        restoring: pipeline.as_ref().map_or_default(Pipeline::restoring),
    })
}

/// Queries the state of a pipeline's task on this node.
async fn query_pipeline(
    cx: &PeerContext<'_>,
    request: QueryPipeline,
) -> Result<Option<Box<RawValue>>, PeerRejection> {
    let Some(pipeline) = cx.node()?.pipelines.get(&request.pipeline) else { return Ok(None) };
    // This waits for the task.
    let response = tasks::spawn_blocking(move || pipeline.answer(request.query.get()));
    let response = response.await.ok().flatten();
    Ok(response.map(|response| RawValue::from_string(response).expect("a response is JSON")))
}

/// Receives from a follower's node how far its replicas have compacted their logs.
fn report_compaction(
    cx: &PeerContext<'_>,
    request: ReportCompaction,
) -> Result<Vec<bool>, PeerRejection> {
    let partitions = &cx.node()?.partitions;
    let recorded = request.of.into_iter().map(|((topic, index), replica, end)| {
        partitions.get_by_id(topic, index).is_some_and(|it| it.note_compacted(replica, end))
    });
    Ok(recorded.collect())
}

/// Sends a verified batch of a local replica to a node whose own copy of it is damaged.
async fn copy_batch(cx: &PeerContext<'_>, request: CopyBatch) -> Result<BatchCopy, PeerRejection> {
    let partitions = cx.node()?.partitions.clone();
    let read = tasks::spawn_blocking(move || request.read(&partitions)).await;
    let failed = |reason: String| PeerRejection::new(ErrorCode::KafkaStorageError, reason);
    read.map_err(|panic| failed(panic.to_string()))?.map_err(|error| failed(error.to_string()))
}

/// Provides this node's services to other nodes.
#[derive(Debug)]
pub(crate) struct PeerHandlers {
    partitions: Arc<Partitions>,
    peers: Arc<Peers>,
    /// The address for other nodes; empty if this node does not listen for them.
    address: String,
    /// The nodes that found the cluster together with this one.
    founders: Vec<NodeId>,
    /// Set once this node has found its cluster.
    running: OnceLock<(Arc<Node>, Collector)>,
}

/// The context of a request.
struct PeerContext<'a> {
    service: &'a PeerHandlers,
    /// The node that sent the request.
    from: &'a NodeIdentity,
    /// The caller on whose behalf it was sent.
    by: Caller,
}

impl PeerHandlers {
    /// Creates the handlers of a node that has not found its cluster yet.
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        peers: &Arc<Peers>,
        address: &str,
        founders: Vec<NodeId>,
    ) -> Arc<Self> {
        Arc::new(Self {
            partitions: partitions.clone(),
            peers: peers.clone(),
            address: address.to_owned(),
            founders,
            running: OnceLock::new(),
        })
    }

    /// Enables all requests. Must only be called once.
    pub(crate) fn serve(&self, node: &Arc<Node>, collector: &Collector) {
        let is_first = self.running.set((node.clone(), collector.clone())).is_ok();
        debug_assert!(is_first);
    }

    async fn dispatch(&self, from: &NodeIdentity, api: u8, call: Bytes) -> Reply {
        let Some(handler) = find(api) else {
            let reason = format!("no API has the number {api}");
            return Err(PeerRejection::new(ErrorCode::UnsupportedVersion, reason));
        };
        if !handler.is_open && !self.is_member(from).await {
            let reason = format!("node {} is not a member of the cluster", from.node);
            return Err(PeerRejection::new(ErrorCode::InvalidRequest, reason));
        }
        let Call { by, request } = from_json(&call).map_err(unsupported)?;
        (handler.respond)(PeerContext { service: self, from, by }, request).await
    }
}

impl PeerContext<'_> {
    fn node(&self) -> Result<&Arc<Node>, PeerRejection> {
        self.running().map(|(node, _)| node)
    }

    /// This node, for a request that another node may send only on its own behalf.
    fn own_node(&self) -> Result<&Arc<Node>, PeerRejection> {
        if self.by != THIS_NODE {
            return Err(ErrorCode::ClusterAuthorizationFailed.into());
        }
        self.node()
    }

    fn collector(&self) -> Result<&Collector, PeerRejection> {
        self.running().map(|(_, collector)| collector)
    }

    fn running(&self) -> Result<&(Arc<Node>, Collector), PeerRejection> {
        let starting = || PeerRejection::new(ErrorCode::NotController, "the node is starting");
        self.service.running.get().ok_or_else(starting)
    }

    /// Access to this node with the permissions of the original caller.
    fn access(&self) -> Result<Access, PeerRejection> {
        Ok(Access::new(self.node()?.clone(), self.by.clone()))
    }
}

/// A newer node may send a request that this version cannot decode.
#[allow(clippy::needless_pass_by_value)] // It is an argument of `map_err`.
fn unsupported(error: serde_json::Error) -> PeerRejection {
    PeerRejection::new(ErrorCode::UnsupportedVersion, newer("request", &error).to_string())
}

fn find(api: u8) -> Option<&'static Handler> {
    HANDLERS.iter().find(|handler| handler.api == api)
}

impl PeerService for PeerHandlers {
    fn on_messages(&self, from: NodeId, messages: Vec<PeerMessage>) {
        for message in messages {
            // The leader retries for replicas that are not open yet; deleted ones need nothing.
            if let Some(partition) = self.partitions.by_replica(message.to) {
                partition.step(from, message);
            }
        }
    }

    async fn wait_for_capacity(&self, bytes: usize) {
        self.partitions.log_dir().append_quota.available(bytes, Durability::Fsync).await;
    }

    fn request_bytes_max(&self, api: u8) -> usize {
        find(api).map_or(REQUEST_BYTES_MAX, |handler| handler.request_bytes_max)
    }

    async fn respond(&self, from: &NodeIdentity, api: u8, call: Bytes) -> Vec<u8> {
        let reply = self.dispatch(from, api, call).await;
        serde_json::to_vec(&reply).expect("a reply is valid JSON")
    }

    fn append(&self, append: Append) -> Result<Appending, BatchRejection> {
        match self.running.get() {
            Some((node, _)) if append.is_alone => Ok(append_request(node.clone(), append)),
            Some((node, _)) => append_for(node, append),
            None => Err(STARTING),
        }
    }

    fn open(&self, read: &Read, by: Option<Caller>) -> Opened {
        open_for(&self.running.get().ok_or(ReadError::NoLeader)?.0, read, by)
    }

    async fn is_member(&self, node: &NodeIdentity) -> bool {
        membership::is_member(&self.peers, self.partitions.log_dir().node(), node).await
    }

    fn is_newest(&self, node: &NodeIdentity) -> bool {
        let epoch = node.directory_epoch.max(node.broker_epoch);
        self.partitions.log_dir().admit_epoch(&node.directory_id, epoch, self.peers.now())
    }

    fn on_node_gone(&self, node: NodeId) {
        self.partitions.on_node_gone(node);
    }

    fn on_node_back(&self, node: NodeId) {
        self.partitions.on_node_back(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_api_has_one_handler() {
        for (at, handler) in HANDLERS.iter().enumerate() {
            assert_eq!(usize::from(handler.api), at, "the table is in the order of the numbers");
        }
    }

    pub(super) fn sample<R: PeerRequest>(samples: &mut vltava_samples::Samples) {
        let api = R::API;
        samples.json::<R>(&format!("request-{api}"));
        samples.json::<R::Response>(&format!("response-{api}"));
    }

    #[test]
    fn requests_and_responses_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("peer-requests");
        for handler in HANDLERS {
            (handler.sample)(&mut samples);
        }
        samples.check();
    }
}
