//! The table of APIs, and the path of a request through it: decode, handler, encode.
//!
//! Each API has one file with its `API` (key and versions) and its handler. To add one, add a file and a line
//! in [`HANDLERS`]. There are two kinds of handlers. An exclusive handler is an `async fn handle(cx, request)
//! -> response`, and runs while no other request of its connection does. An overlapping handler is an `async
//! fn start(cx, request) -> Stage`, which returns once the request's place in the order is fixed.

// All handlers have the same signature, though some never wait and some only borrow the request.
#![allow(clippy::unused_async, clippy::needless_pass_by_value)]

use bytes::Bytes;
use vltava_base::resources::{Pool, run_holding};
use vltava_base::{host, tasks};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::{RequestBody, StrBytes, decode_request};

use self::delegation_tokens::{create_token, describe_tokens, expire_token, renew_token};
use self::limits::{ListsPartitions, check_partitions};
use crate::connection::{Boxed, CloseCause, Reply, Stage};
use crate::context::{FallibleIntoReply, IntoReply, RequestContext};

mod acls;
pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod alter_client_quotas;
pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod alter_replica_log_dirs;
pub mod alter_share_group_offsets;
pub mod alter_user_scram_credentials;
pub mod api_versions;
pub mod config_changes;
pub mod consumer_group_describe;
pub mod consumer_group_heartbeat;
pub mod control;
pub mod create_acls;
pub mod create_partitions;
pub mod create_topics;
mod delegation_tokens;
pub mod delete_acls;
pub mod delete_groups;
pub mod delete_records;
pub mod delete_share_group_offsets;
pub mod delete_topics;
pub mod describe_acls;
pub mod describe_client_quotas;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_groups;
pub mod describe_log_dirs;
mod describe_modern_group;
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_share_group_offsets;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod describe_user_scram_credentials;
mod downloads;
pub mod elect_leaders;
pub mod end_txn;
pub mod faults;
pub mod fetch;
pub mod find_coordinator;
pub mod get_telemetry_subscriptions;
mod groups;
pub mod heartbeat;
pub mod incremental_alter_configs;
pub mod init_producer_id;
pub mod join_group;
pub mod leave_group;
mod limits;
pub mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod list_transactions;
pub mod metadata;
mod mutations;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod offset_for_leader_epoch;
mod patterns;
pub mod produce;
pub mod push_telemetry;
pub mod sasl_authenticate;
pub mod sasl_handshake;
pub mod share_acknowledge;
pub mod share_fetch;
pub mod share_group_describe;
pub mod share_group_heartbeat;
pub mod streams_group_describe;
pub mod streams_group_heartbeat;
pub mod sync_group;
mod telemetry;
mod transactions;
pub mod txn_offset_commit;
pub mod unregister_broker;
pub mod update_features;
pub mod write_txn_markers;

/// The maximum request size of most APIs.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The maximum for APIs that name topics or groups: enough for 10,000 of the longest names.
const NAMES_BYTES_MAX: usize = 3 << 20;
/// The maximum for APIs that may name every partition, or carry the metadata of a whole group.
const LIST_BYTES_MAX: usize = 8 << 20;
/// Longer requests are not decoded on a worker thread.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Starts to handle the body of a request.
type Begin = fn(RequestContext, Bytes) -> Boxed<Stage>;

/// An API and its handler.
#[derive(Debug)]
pub struct Handler {
    /// Key and versions.
    pub api: Api,
    /// Whether a request may start while earlier ones are still waiting.
    pub(crate) overlaps: bool,
    /// Whether the handler is notified of a disconnect although it is exclusive.
    pub(crate) watches_client: bool,
    /// The maximum request size. A decoded request takes many times as much memory as its bytes.
    request_bytes_max: usize,
    pub(crate) begin: Begin,
}

impl Handler {
    const fn new(api: Api, overlaps: bool, begin: Begin) -> Self {
        Self { api, overlaps, watches_client: false, request_bytes_max: REQUEST_BYTES_MAX, begin }
    }

    /// Sets the maximum request size.
    const fn up_to(self, request_bytes_max: usize) -> Self {
        Self { request_bytes_max, ..self }
    }

    const fn watching_client(self) -> Self {
        Self { watches_client: true, ..self }
    }
}

/// A handler that runs alone on its connection. The second argument replaces [`decode`].
macro_rules! exclusive {
    ($api:ident) => {
        exclusive!($api, decode)
    };
    ($api:ident, $decode:ident) => {
        Handler::new($api::API, false, |cx, body| {
            schedule(cx, body, |cx, body| {
                Box::pin(async move {
                    Stage::Done(match $decode(&cx, body) {
                        Ok(request) => $api::handle(&cx, request).await.into_reply(&cx),
                        Err(close) => close,
                    })
                })
            })
        })
    };
}

/// A handler whose second half overlaps with later requests.
macro_rules! overlapping {
    ($api:ident) => {
        Handler::new($api::API, true, |cx, body| {
            schedule(cx, body, |cx, body| {
                Box::pin(async move {
                    match decode(&cx, body) {
                        Ok(request) => $api::start(cx, request).await,
                        Err(close) => Stage::Done(close),
                    }
                })
            })
        })
    };
}

/// An overlapping handler that decodes the request itself.
macro_rules! decoding {
    ($api:ident) => {
        Handler::new($api::API, true, |cx, body| Box::pin($api::start(cx, body)))
    };
}

/// All APIs that are served.
pub static HANDLERS: &[Handler] = &[
    // Limited only by `socket.request.max.bytes`.
    decoding!(produce).up_to(usize::MAX),
    decoding!(fetch).up_to(LIST_BYTES_MAX),
    exclusive!(list_offsets, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(metadata).up_to(NAMES_BYTES_MAX),
    overlapping!(offset_commit).up_to(LIST_BYTES_MAX),
    exclusive!(offset_fetch, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(find_coordinator).up_to(NAMES_BYTES_MAX),
    overlapping!(join_group).up_to(LIST_BYTES_MAX),
    exclusive!(heartbeat),
    exclusive!(leave_group),
    overlapping!(sync_group).up_to(LIST_BYTES_MAX),
    exclusive!(describe_groups).up_to(NAMES_BYTES_MAX),
    exclusive!(list_groups),
    exclusive!(consumer_group_heartbeat).up_to(LIST_BYTES_MAX),
    exclusive!(consumer_group_describe).up_to(NAMES_BYTES_MAX),
    exclusive!(streams_group_heartbeat).up_to(LIST_BYTES_MAX),
    exclusive!(streams_group_describe).up_to(NAMES_BYTES_MAX),
    exclusive!(share_group_heartbeat).up_to(NAMES_BYTES_MAX),
    exclusive!(share_group_describe).up_to(NAMES_BYTES_MAX),
    exclusive!(share_fetch).up_to(LIST_BYTES_MAX).watching_client(),
    exclusive!(share_acknowledge).up_to(LIST_BYTES_MAX),
    exclusive!(describe_share_group_offsets, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(alter_share_group_offsets).up_to(LIST_BYTES_MAX),
    exclusive!(delete_share_group_offsets).up_to(NAMES_BYTES_MAX),
    exclusive!(delete_groups).up_to(NAMES_BYTES_MAX),
    exclusive!(offset_delete).up_to(LIST_BYTES_MAX),
    exclusive!(api_versions),
    exclusive!(create_topics).up_to(LIST_BYTES_MAX),
    exclusive!(delete_topics).up_to(NAMES_BYTES_MAX),
    exclusive!(create_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(delete_records, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(init_producer_id),
    exclusive!(add_partitions_to_txn, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(add_offsets_to_txn),
    exclusive!(end_txn),
    exclusive!(txn_offset_commit).up_to(LIST_BYTES_MAX),
    exclusive!(write_txn_markers, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(describe_transactions).up_to(NAMES_BYTES_MAX),
    exclusive!(list_transactions),
    exclusive!(offset_for_leader_epoch, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(describe_configs).up_to(LIST_BYTES_MAX),
    exclusive!(alter_configs).up_to(LIST_BYTES_MAX),
    exclusive!(incremental_alter_configs).up_to(LIST_BYTES_MAX),
    exclusive!(list_config_resources),
    exclusive!(get_telemetry_subscriptions),
    exclusive!(push_telemetry).up_to(NAMES_BYTES_MAX),
    exclusive!(describe_client_quotas),
    exclusive!(alter_client_quotas),
    // It may carry a schema, in which each byte can need an escape.
    exclusive!(describe_cluster).up_to(NAMES_BYTES_MAX),
    exclusive!(describe_topic_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(describe_log_dirs, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(alter_replica_log_dirs, decode_partitions).up_to(NAMES_BYTES_MAX),
    exclusive!(describe_producers, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(describe_quorum, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(elect_leaders, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(alter_partition_reassignments, decode_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(list_partition_reassignments).up_to(LIST_BYTES_MAX),
    exclusive!(unregister_broker),
    exclusive!(update_features),
    exclusive!(sasl_handshake),
    exclusive!(sasl_authenticate).watching_client(),
    exclusive!(describe_acls),
    exclusive!(create_acls).up_to(LIST_BYTES_MAX),
    exclusive!(delete_acls).up_to(LIST_BYTES_MAX),
    exclusive!(describe_user_scram_credentials),
    exclusive!(alter_user_scram_credentials),
    exclusive!(create_token),
    exclusive!(renew_token),
    exclusive!(expire_token),
    exclusive!(describe_tokens),
];

/// The handler of an API key, if it supports this version.
pub(crate) fn find(api_key: i16, api_version: i16) -> Option<&'static Handler> {
    let handler = HANDLERS.iter().find(|handler| handler.api.key as i16 == api_key)?;
    handler.api.serves(api_version).then_some(handler)
}

/// The maximum size of a request with this API key, which may be unknown.
pub(crate) fn request_bytes_max(api_key: i16) -> usize {
    let handler = HANDLERS.iter().find(|handler| handler.api.key as i16 == api_key);
    handler.map_or(REQUEST_BYTES_MAX, |handler| handler.request_bytes_max)
}

/// Kafka's name of a served API key, for metric labels.
pub fn name_of(api_key: i16) -> Option<&'static str> {
    let known = vltava_protocol::api::KnownApi::find(api_key)?;
    HANDLERS.iter().any(|handler| handler.api.key as i16 == api_key).then_some(known.name)
}

fn decode<R: RequestBody>(cx: &RequestContext, body: Bytes) -> Result<R, Reply> {
    decode_request(body, cx.api_version)
        .map_err(|error| Reply::Close(CloseCause::Malformed(format!("{:?}: {error}", cx.api))))
}

/// Like [`decode`], for a request that lists partitions by the names of their topics.
fn decode_partitions<R: RequestBody + ListsPartitions>(
    cx: &RequestContext,
    body: Bytes,
) -> Result<R, Reply> {
    let request = decode(cx, body)?;
    check_partitions(&request).map_err(Reply::Close)?;
    Ok(request)
}

/// Starts a request. A change of the metadata first waits for its user's quota of audit events, because it
/// would later wait on a thread of the blocking pool, or in a task that outlives its connection.
fn schedule(mut cx: RequestContext, body: Bytes, begin: Begin) -> Boxed<Stage> {
    let waits_first = matches!(
        cx.api,
        ApiKey::CreateTopics
            | ApiKey::DeleteTopics
            | ApiKey::CreatePartitions
            | ApiKey::AlterConfigs
            | ApiKey::IncrementalAlterConfigs
            | ApiKey::AlterClientQuotas
            | ApiKey::AlterPartitionReassignments
            | ApiKey::AlterUserScramCredentials
    );
    if !waits_first {
        return dispatch(cx, body, begin);
    }
    Box::pin(async move {
        cx.access.admit_changes().await;
        dispatch(cx, body, begin).await
    })
}

/// Handles a short request on this worker thread, and a long one on the blocking pool.
fn dispatch(cx: RequestContext, body: Bytes, begin: Begin) -> Boxed<Stage> {
    if body.len() <= INLINE_BYTES_MAX {
        return begin(cx, body);
    }
    let permits = cx.long_permits();
    Box::pin(run_on_blocking_pool(permits, begin(cx.into_long(), body)))
}

/// Runs `work` on the blocking pool and propagates its panics.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tasks::spawn_blocking(work).await {
        Ok(done) => done,
        Err(failed) => std::panic::resume_unwind(failed.into_panic()),
    }
}

/// Runs a request that takes long to process on the blocking pool, so that it does not delay other
/// connections. The number of such requests at a time is limited.
async fn run_on_blocking_pool(permits: Pool, work: Boxed<Stage>) -> Stage {
    let permit = permits.acquire(1).await;
    if host::is_simulated() {
        // The only thread must not block while the request waits.
        return work.await;
    }
    let runtime = tokio::runtime::Handle::current();
    run_holding(permit, move || runtime.block_on(work)).await
}

/// Copies a string out of its frame. A slice would keep the whole frame in memory while the request waits,
/// and a frame may be `socket.request.max.bytes` long.
pub(crate) fn unshared(slice: &StrBytes) -> StrBytes {
    StrBytes::from_string(slice.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_api_has_one_handler_with_supported_versions() {
        for handler in HANDLERS {
            let key = handler.api.key as i16;
            let known = vltava_protocol::api::KnownApi::find(key).unwrap();
            assert!(known.min <= handler.api.min && handler.api.max <= known.max, "{known:?}");
            assert_eq!(HANDLERS.iter().filter(|other| other.api.key as i16 == key).count(), 1);
        }
    }

    #[test]
    fn ten_thousand_of_the_longest_names_fit() {
        // Includes the topic id, and the lengths of both.
        const NAME_BYTES_MAX: usize = 249 + 16 + 4;
        for key in [
            ApiKey::Metadata,
            ApiKey::FindCoordinator,
            ApiKey::DescribeGroups,
            ApiKey::DeleteGroups,
            ApiKey::DeleteTopics,
        ] {
            let handler = HANDLERS.iter().find(|handler| handler.api.key == key).unwrap();
            assert!(handler.request_bytes_max > 10_000 * NAME_BYTES_MAX, "{key:?}");
        }
    }

    #[test]
    fn a_copied_name_does_not_keep_its_frame() {
        let frame = Bytes::from(vec![b'x'; 1000]);
        let slice = StrBytes::try_from(frame.slice(..4)).unwrap();
        let copy = unshared(&slice);
        assert_eq!(copy, slice);
        drop(slice);
        assert!(frame.is_unique(), "only the frame's owner is left");
    }

    #[test]
    fn versions_outside_the_table_are_not_found() {
        assert!(find(0, 3).is_some());
        assert!(find(0, 2).is_none(), "advertised from 0, served from 3");
        assert!(find(1, 19).is_none());
        assert!(find(-1, 0).is_none());
        assert_eq!(name_of(18), Some("ApiVersions"));
        assert_eq!(name_of(4), None);
    }
}
