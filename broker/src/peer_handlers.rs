//! Handles requests of other nodes: checks their membership, decodes the request, and calls its handler.
//!
//! Each kind of request has its own file, with an `async fn handle(cx, request)`. To add one, create the
//! file, add a line to `HANDLERS`, and define a [`PeerRequest`] where the request is sent. A handler has
//! the rights of the caller for which the other node sent the request.
//!
//! A starting node receives requests before it has found its cluster. Until then, it only describes itself,
//! accepts heartbeats, and passes messages to its replica of group 0.

// All handlers have the same signature, even if they have nothing to wait for or only borrow the request.
#![allow(clippy::unused_async, clippy::needless_pass_by_value)]

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde_json::value::{RawValue, to_raw_value};
use vltava_metadata::security::Caller;
use vltava_node::Node;
use vltava_node::access::Access;
use vltava_node::access::append::append_request;
use vltava_node::access::find_offset::FindOffset;
use vltava_node::access::group_changes::ChangeGroup;
use vltava_node::access::read::ReadRecords;
use vltava_node::access::share::ShareRecords;
use vltava_node::access::transaction::{AbortTransaction, VerifyTransaction};
use vltava_node::audit::topic::AppendAudit;
use vltava_node::background::rollout::ReportReplicas;
use vltava_node::controller::repair::VerifyReplica;
use vltava_node::controller::repair::batches::CopyBatch;
use vltava_node::controller::unclean::DescribeLogs;
use vltava_node::coordinator::hanging::CheckTransactions;
use vltava_node::coordinator::markers::WriteMarkers;
use vltava_node::partitions::Partitions;
use vltava_node::peers::appends::{Append, Appending, Refused};
use vltava_node::peers::identity::NodeIdentity;
use vltava_node::peers::indirect::ListLeaders;
use vltava_node::peers::listener::PeerService;
use vltava_node::peers::messages::{
    AppendMetadata, CommitPipelineOffsets, DescribeNode, DescribePipeline, DiscardMetadata,
    Heartbeat, JoinCluster, Lags, LogEnds, PipelineOffsets, QueryPipeline, RecoverUnclean,
    ReportCompaction, ResumePipeline, SkipMetadata, StatementRequest, StoreVersion,
    TransferLeadership,
};
use vltava_node::peers::reads::Read;
use vltava_node::peers::request::relay::Relay;
use vltava_node::peers::request::{Call, PeerApi, PeerRefusal, PeerRequest, Reply, newer};
use vltava_node::peers::{Peers, membership};
use vltava_node::registry::RegistryRequest;
use vltava_node::stream_port::partition_access::append_for;
use vltava_node::stream_port::remote::open_for;
use vltava_protocol::ErrorCode;
use vltava_protocol::format::from_json;
use vltava_protocol::ids::NodeId;
use vltava_replication::replica::message::PeerMessage;
use vltava_storage::log::Durability;
use vltava_streams::log_access::PartitionAccess;
use vltava_web::admin::PipelineRequest;
use vltava_web::collect::log_bounds::LogBounds;
use vltava_web::collect::{AnnounceStop, Collector, ExchangeAlerts, coordinated, queries, series};
use vltava_web::console::{Browse, OutputQuery, ProcessQuery, RecordQuery, Search, SettingsQuery};

mod abort_transaction;
mod announce_stop;
mod append_audit;
mod append_metadata;
mod change_group;
mod check_transactions;
mod commit_pipeline_offsets;
mod console;
mod copy_batch;
mod describe_logs;
mod describe_node;
mod describe_pipeline;
mod discard_metadata;
mod exchange_alerts;
mod find_offset;
mod heartbeat;
mod join_cluster;
mod lags;
mod list_leaders;
mod log_ends;
mod pipeline_offsets;
mod pipeline_request;
mod query_pipeline;
mod read_records;
mod recover_unclean;
mod registry_request;
mod relay;
mod report_compaction;
mod report_replicas;
mod resume_pipeline;
mod share_records;
mod skip_metadata;
mod statement_request;
mod store_version;
mod transfer_leadership;
mod verify_replica;
mod verify_transaction;
mod write_markers;

/// The maximum size of most requests.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The same for requests that may list all partitions.
const LIST_BYTES_MAX: usize = 8 << 20;
/// The same for new metadata records, since one of them may contain a topic with all its partitions.
const METADATA_BYTES_MAX: usize = 64 << 20;
/// The response to an append while this node is starting, which makes the sender retry.
const STARTING: Refused = Refused::new(u8::MAX, 0);

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One kind of request.
struct Handler {
    api: PeerApi,
    request_bytes_max: usize,
    /// Whether nodes outside the cluster may send it, too.
    is_open: bool,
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
}

/// The table entry of a request, which `$file::handle` handles.
macro_rules! handler {
    ($file:ident, $request:ty) => {
        Handler {
            api: <$request as PeerRequest>::API,
            request_bytes_max: REQUEST_BYTES_MAX,
            is_open: false,
            respond: |cx, request| Box::pin(respond::<$request, _>(cx, request, $file::handle)),
            #[cfg(test)]
            sample: tests::sample::<$request>,
        }
    };
}

/// All requests, in the order of their API numbers.
static HANDLERS: &[Handler] = &[
    handler!(describe_node, DescribeNode).open(),
    handler!(join_cluster, JoinCluster).open(),
    handler!(heartbeat, Heartbeat),
    handler!(append_metadata, AppendMetadata).up_to(METADATA_BYTES_MAX),
    handler!(skip_metadata, SkipMetadata),
    handler!(discard_metadata, DiscardMetadata),
    handler!(transfer_leadership, TransferLeadership),
    handler!(log_ends, LogEnds).up_to(LIST_BYTES_MAX),
    handler!(recover_unclean, RecoverUnclean).up_to(LIST_BYTES_MAX),
    handler!(read_records, ReadRecords),
    handler!(describe_pipeline, DescribePipeline),
    handler!(resume_pipeline, ResumePipeline),
    handler!(query_pipeline, QueryPipeline),
    handler!(pipeline_offsets, PipelineOffsets).up_to(LIST_BYTES_MAX),
    handler!(commit_pipeline_offsets, CommitPipelineOffsets).up_to(LIST_BYTES_MAX),
    handler!(lags, Lags),
    handler!(console, queries::Stats),
    handler!(console, queries::Topics),
    handler!(console, SettingsQuery),
    handler!(console, queries::Topic),
    handler!(console, queries::Group),
    handler!(console, Search),
    handler!(console, RecordQuery),
    handler!(verify_transaction, VerifyTransaction).up_to(LIST_BYTES_MAX),
    handler!(write_markers, WriteMarkers).up_to(LIST_BYTES_MAX),
    handler!(check_transactions, CheckTransactions),
    handler!(report_compaction, ReportCompaction).up_to(LIST_BYTES_MAX),
    handler!(share_records, ShareRecords).up_to(LIST_BYTES_MAX),
    handler!(console, queries::History).up_to(LIST_BYTES_MAX),
    handler!(relay, Relay),
    handler!(list_leaders, ListLeaders),
    handler!(find_offset, FindOffset),
    handler!(console, queries::Pipelines),
    handler!(console, OutputQuery),
    handler!(pipeline_request, PipelineRequest),
    handler!(statement_request, StatementRequest),
    handler!(registry_request, RegistryRequest).up_to(METADATA_BYTES_MAX),
    handler!(append_audit, AppendAudit).up_to(LIST_BYTES_MAX),
    handler!(console, series::Series),
    handler!(console, Browse),
    handler!(console, coordinated::Transactions),
    handler!(console, coordinated::Groups),
    handler!(console, ProcessQuery),
    handler!(exchange_alerts, ExchangeAlerts).up_to(METADATA_BYTES_MAX),
    handler!(change_group, ChangeGroup),
    handler!(announce_stop, AnnounceStop),
    handler!(console, series::Measure),
    handler!(abort_transaction, AbortTransaction),
    handler!(console, LogBounds),
    handler!(store_version, StoreVersion),
    handler!(report_replicas, ReportReplicas),
    handler!(verify_replica, VerifyReplica),
    handler!(describe_logs, DescribeLogs).up_to(LIST_BYTES_MAX),
    handler!(copy_batch, CopyBatch),
];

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
            return Err(PeerRefusal::new(ErrorCode::UnsupportedVersion, reason));
        };
        if !handler.is_open && !self.is_member(from).await {
            let reason = format!("node {} is not a member of the cluster", from.node);
            return Err(PeerRefusal::new(ErrorCode::InvalidRequest, reason));
        }
        let Call { by, request } = from_json(&call).map_err(unsupported)?;
        (handler.respond)(PeerContext { service: self, from, by }, request).await
    }
}

impl PeerContext<'_> {
    fn node(&self) -> Result<&Arc<Node>, PeerRefusal> {
        self.running().map(|(node, _)| node)
    }

    fn collector(&self) -> Result<&Collector, PeerRefusal> {
        self.running().map(|(_, collector)| collector)
    }

    fn running(&self) -> Result<&(Arc<Node>, Collector), PeerRefusal> {
        let starting = || PeerRefusal::new(ErrorCode::NotController, "the node is starting");
        self.service.running.get().ok_or_else(starting)
    }

    /// Access to this node with the rights of the original caller.
    fn access(&self) -> Result<Access, PeerRefusal> {
        Ok(Access::new(self.node()?.clone(), self.by.clone()))
    }
}

/// Decodes a request, calls its handler and encodes the response. This is all that is compiled once for each
/// type of request.
async fn respond<'a, R, F>(
    cx: PeerContext<'a>,
    request: Box<RawValue>,
    handle: impl FnOnce(PeerContext<'a>, R) -> F,
) -> Reply
where
    R: PeerRequest,
    F: Future<Output = Result<R::Response, PeerRefusal>>,
{
    let decoded = from_json(request.get().as_bytes()).map_err(unsupported)?;
    drop(request);
    let response = handle(cx, decoded).await?;
    Ok(to_raw_value(&response).expect("strings, numbers and lists are valid JSON"))
}

/// A newer node may send a request that this version cannot decode.
fn unsupported(error: serde_json::Error) -> PeerRefusal {
    PeerRefusal::new(ErrorCode::UnsupportedVersion, newer("request", &error).to_string())
}

fn find(api: u8) -> Option<&'static Handler> {
    HANDLERS.iter().find(|handler| handler.api as u8 == api)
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

    fn append(&self, append: Append) -> Result<Appending, Refused> {
        match self.running.get() {
            Some((node, _)) if append.is_alone => Ok(append_request(node.clone(), append)),
            Some((node, _)) => append_for(node, append),
            None => Err(STARTING),
        }
    }

    fn open(&self, read: &Read) -> Option<Arc<dyn PartitionAccess>> {
        open_for(&self.running.get()?.0, read)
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
            assert_eq!(handler.api as usize, at, "the table is in the order of the numbers");
        }
    }

    pub(super) fn sample<R: PeerRequest>(samples: &mut vltava_samples::Samples) {
        let api = R::API as u8;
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
