//! The table of APIs, and the path of a request through it: header, version, decode, handler, encode.
//!
//! Each API has one file with its `API` (key and versions) and its handler. To add one, add a file and a line
//! in [`HANDLERS`]. There are two kinds of handlers. An exclusive handler is an `async fn handle(cx, request)
//! -> response`, and runs while no other request of its connection does. An overlapping handler is an `async
//! fn start(cx, request) -> Stage`, which returns once the request's place in the order is fixed.

// All handlers have the same signature, though some never wait and some only borrow the request.
#![allow(clippy::unused_async, clippy::needless_pass_by_value)]

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::frame::{HeadError, RequestHead, parse_head};
use vltava_protocol::messages::{RequestBody, StrBytes, decode_request};

use crate::access::Access;
use crate::advertised::advertised;
use crate::config::BrokerConfig;
use crate::config::broker::HostPort;
use crate::config::listeners::Listener;
use crate::connection::{Alarm, Boxed, CloseCause, Reply, Service, Stage};
use crate::context::{Answer, RequestContext, Shared};
use crate::login::{LoggedIn, Login, Mechanism, STRANGER_BYTES_MAX, TOKEN_BYTES_MAX};
use crate::metrics::clients::ClientTraffic;
use crate::security::{Caller, Principal};
use crate::server::{ClientConnection, Shutdown};

mod acls;
pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod alter_configs;
pub mod alter_partition_reassignments;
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
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_share_group_offsets;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod describe_user_scram_credentials;
pub mod elect_leaders;
pub mod end_txn;
pub mod fetch;
pub mod find_coordinator;
pub mod get_telemetry_subscriptions;
mod groups;
pub mod heartbeat;
pub mod incremental_alter_configs;
pub mod init_producer_id;
pub mod join_group;
pub mod leave_group;
pub mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod list_transactions;
pub mod metadata;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod offset_for_leader_epoch;
pub mod produce;
pub mod push_telemetry;
pub mod sasl_authenticate;
pub mod sasl_handshake;
pub mod share_acknowledge;
pub mod share_fetch;
pub mod share_group_describe;
pub mod share_group_heartbeat;
pub mod sync_group;
mod telemetry;
mod transactions;
pub mod txn_offset_commit;
pub mod unregister_broker;
pub mod write_txn_markers;

/// The maximum request size of most APIs.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The maximum for APIs that name topics or groups: enough for 10,000 of the longest names.
const NAMES_BYTES_MAX: usize = 3 << 20;
/// The maximum for APIs that may name every partition, or carry the metadata of a whole group.
const LIST_BYTES_MAX: usize = 8 << 20;
/// Longer requests are not decoded on a worker thread.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// An API and its handler.
#[derive(Debug)]
pub struct Handler {
    /// Key and versions.
    pub api: Api,
    /// Whether a request may start while earlier ones are still waiting.
    overlaps: bool,
    /// Whether the handler hears of the client's end although it runs alone.
    watches_client: bool,
    /// The maximum request size. A decoded request takes many times as much memory as its bytes.
    request_bytes_max: usize,
    begin: fn(RequestContext, Bytes) -> Boxed<Stage>,
}

impl Handler {
    /// Sets the maximum request size.
    const fn up_to(self, request_bytes_max: usize) -> Self {
        Self { request_bytes_max, ..self }
    }

    const fn watching_client(self) -> Self {
        Self { watches_client: true, ..self }
    }
}

/// A handler that runs alone on its connection.
macro_rules! exclusive {
    ($api:ident) => {
        Handler {
            api: $api::API,
            overlaps: false,
            watches_client: false,
            request_bytes_max: REQUEST_BYTES_MAX,
            begin: |cx, body| {
                let (shared, is_long) = (Arc::clone(&cx.shared), body.len() > INLINE_BYTES_MAX);
                let work = async move {
                    let request = match decode(&cx, body) {
                        Ok(request) => request,
                        Err(close) => return Stage::Done(close),
                    };
                    Stage::Done($api::handle(&cx, request).await.into_reply(&cx))
                };
                if is_long { Box::pin(aside(shared, work)) } else { Box::pin(work) }
            },
        }
    };
}

/// A handler whose second half overlaps with later requests.
macro_rules! overlapping {
    ($api:ident) => {
        Handler {
            api: $api::API,
            overlaps: true,
            watches_client: false,
            request_bytes_max: REQUEST_BYTES_MAX,
            begin: |cx, body| {
                let (shared, is_long) = (Arc::clone(&cx.shared), body.len() > INLINE_BYTES_MAX);
                let cx = if is_long { cx.with_own_alarm() } else { cx };
                let work = async move {
                    match decode(&cx, body) {
                        Ok(request) => $api::start(cx, request).await,
                        Err(close) => Stage::Done(close),
                    }
                };
                if is_long { Box::pin(aside(shared, work)) } else { Box::pin(work) }
            },
        }
    };
}

/// An overlapping handler that decodes the request itself.
macro_rules! decoding {
    ($api:ident) => {
        Handler {
            api: $api::API,
            overlaps: true,
            watches_client: false,
            request_bytes_max: REQUEST_BYTES_MAX,
            begin: |cx, body| Box::pin($api::start(cx, body)),
        }
    };
}

/// All APIs that are served.
pub static HANDLERS: &[Handler] = &[
    // Limited only by `socket.request.max.bytes`.
    decoding!(produce).up_to(usize::MAX),
    decoding!(fetch).up_to(LIST_BYTES_MAX),
    exclusive!(list_offsets).up_to(LIST_BYTES_MAX),
    exclusive!(metadata).up_to(NAMES_BYTES_MAX),
    overlapping!(offset_commit).up_to(LIST_BYTES_MAX),
    exclusive!(offset_fetch).up_to(LIST_BYTES_MAX),
    exclusive!(find_coordinator).up_to(NAMES_BYTES_MAX),
    overlapping!(join_group).up_to(LIST_BYTES_MAX),
    exclusive!(heartbeat),
    exclusive!(leave_group),
    overlapping!(sync_group).up_to(LIST_BYTES_MAX),
    exclusive!(describe_groups).up_to(NAMES_BYTES_MAX),
    exclusive!(list_groups),
    exclusive!(consumer_group_heartbeat).up_to(LIST_BYTES_MAX),
    exclusive!(consumer_group_describe).up_to(NAMES_BYTES_MAX),
    exclusive!(share_group_heartbeat).up_to(NAMES_BYTES_MAX),
    exclusive!(share_group_describe).up_to(NAMES_BYTES_MAX),
    exclusive!(share_fetch).up_to(LIST_BYTES_MAX).watching_client(),
    exclusive!(share_acknowledge).up_to(LIST_BYTES_MAX),
    exclusive!(describe_share_group_offsets).up_to(LIST_BYTES_MAX),
    exclusive!(alter_share_group_offsets).up_to(LIST_BYTES_MAX),
    exclusive!(delete_share_group_offsets).up_to(NAMES_BYTES_MAX),
    exclusive!(delete_groups).up_to(NAMES_BYTES_MAX),
    exclusive!(offset_delete).up_to(LIST_BYTES_MAX),
    exclusive!(api_versions),
    exclusive!(create_topics).up_to(LIST_BYTES_MAX),
    exclusive!(delete_topics).up_to(NAMES_BYTES_MAX),
    exclusive!(create_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(delete_records).up_to(LIST_BYTES_MAX),
    exclusive!(init_producer_id),
    exclusive!(add_partitions_to_txn).up_to(LIST_BYTES_MAX),
    exclusive!(add_offsets_to_txn),
    exclusive!(end_txn),
    exclusive!(txn_offset_commit).up_to(LIST_BYTES_MAX),
    exclusive!(write_txn_markers).up_to(LIST_BYTES_MAX),
    exclusive!(describe_transactions).up_to(NAMES_BYTES_MAX),
    exclusive!(list_transactions),
    exclusive!(offset_for_leader_epoch).up_to(LIST_BYTES_MAX),
    exclusive!(describe_configs).up_to(LIST_BYTES_MAX),
    exclusive!(alter_configs).up_to(LIST_BYTES_MAX),
    exclusive!(incremental_alter_configs).up_to(LIST_BYTES_MAX),
    exclusive!(list_config_resources),
    exclusive!(get_telemetry_subscriptions),
    exclusive!(push_telemetry).up_to(NAMES_BYTES_MAX),
    exclusive!(describe_client_quotas),
    exclusive!(describe_cluster),
    exclusive!(describe_topic_partitions).up_to(LIST_BYTES_MAX),
    exclusive!(describe_log_dirs).up_to(LIST_BYTES_MAX),
    exclusive!(describe_producers).up_to(LIST_BYTES_MAX),
    exclusive!(describe_quorum).up_to(LIST_BYTES_MAX),
    exclusive!(elect_leaders).up_to(LIST_BYTES_MAX),
    exclusive!(alter_partition_reassignments).up_to(LIST_BYTES_MAX),
    exclusive!(list_partition_reassignments).up_to(LIST_BYTES_MAX),
    exclusive!(unregister_broker),
    exclusive!(sasl_handshake),
    exclusive!(sasl_authenticate),
    exclusive!(describe_acls),
    exclusive!(create_acls).up_to(LIST_BYTES_MAX),
    exclusive!(delete_acls).up_to(LIST_BYTES_MAX),
    exclusive!(describe_user_scram_credentials),
    exclusive!(alter_user_scram_credentials),
];

/// The handler of an API key, if it supports this version.
fn find(api_key: i16, api_version: i16) -> Option<&'static Handler> {
    let handler = HANDLERS.iter().find(|handler| handler.api.key as i16 == api_key)?;
    handler.api.serves(api_version).then_some(handler)
}

/// Kafka's name of a served API key, for metric labels.
pub fn name_of(api_key: i16) -> Option<&'static str> {
    let known = vltava_protocol::api::KnownApi::find(api_key)?;
    HANDLERS.iter().any(|handler| handler.api.key as i16 == api_key).then_some(known.name)
}

fn decode<R: RequestBody>(cx: &RequestContext, body: Bytes) -> Result<R, Reply> {
    decode_request(body, cx.body_version())
        .map_err(|error| Reply::Close(CloseCause::Malformed(format!("{:?}: {error}", cx.api))))
}

/// Makes the service of each connection of a listener.
pub fn router(
    access: Access,
    shared: Arc<Shared>,
    listener: Arc<Listener>,
) -> impl Fn(Arc<ClientConnection>, Shutdown) -> Router {
    let mechanisms = mechanisms(access.config(), &listener);
    move |peer, shutdown| Router {
        access: access.acting_as(Caller::anonymous(peer.addr.ip())).advertising(
            address_for(&access, &listener, &peer),
            Some(listener.name.as_str().into()),
        ),
        login: listener.needs_login.then(|| Arc::new(Login::new(mechanisms.clone()))),
        user: None,
        shared: Arc::clone(&shared),
        peer,
        shutdown,
        session_turn: Arc::new(Semaphore::new(1)),
        alarm: Arc::default(),
        traffic: None,
        watches_client: false,
    }
}

/// Where a client is told to find this node.
fn address_for(access: &Access, listener: &Listener, client: &ClientConnection) -> HostPort {
    let reached = || advertised(&access.config().flags, client.addr, client.local);
    listener.advertise.clone().unwrap_or_else(reached)
}

/// How clients of a listener may log in. PLAIN sends passwords as they are, so off this machine it needs
/// encryption, or a setting that asks for it.
fn mechanisms(config: &BrokerConfig, listener: &Listener) -> Vec<Mechanism> {
    let is_private = listener.is_encrypted || listener.listen.ip().is_loopback();
    let is_plain_allowed = is_private || config.settings.get("sasl.enabled.mechanisms").is_some();
    let enabled = config.sasl_enabled_mechanisms.iter().filter_map(|name| Mechanism::named(name));
    enabled.filter(|mechanism| is_plain_allowed || *mechanism != Mechanism::Plain).collect()
}

/// The service of one connection.
pub struct Router {
    access: Access,
    /// What the client must do before anything else.
    login: Option<Arc<Login>>,
    /// Who has done it.
    user: Option<LoggedIn>,
    shared: Arc<Shared>,
    peer: Arc<ClientConnection>,
    shutdown: Shutdown,
    session_turn: Arc<Semaphore>,
    alarm: Arc<Alarm>,
    /// Set by the first request.
    traffic: Option<Arc<ClientTraffic>>,
    /// As the handler of the last request does.
    watches_client: bool,
}

/// What becomes of a request while the client logs in.
enum Gate {
    Open,
    /// It waits until the one before it is done.
    Later,
    /// It is a token without a header.
    Token(Boxed<Stage>),
}

impl Service for Router {
    fn request_bytes_max(&self, api_key: i16) -> usize {
        if self.login.as_ref().is_some_and(|login| login.done().is_none()) {
            let is_token = api_key == ApiKey::SaslAuthenticate as i16;
            return if is_token { TOKEN_BYTES_MAX } else { STRANGER_BYTES_MAX };
        }
        let handler = HANDLERS.iter().find(|handler| handler.api.key as i16 == api_key);
        handler.map_or(REQUEST_BYTES_MAX, |handler| handler.request_bytes_max)
    }

    fn begin(&mut self, frame: &Bytes, idle: bool) -> Option<Boxed<Stage>> {
        if let Some(login) = &self.login {
            match self.check_login(&login.clone(), frame, idle) {
                Ok(Gate::Open) => {}
                Ok(Gate::Later) => return None,
                Ok(Gate::Token(begun)) => return Some(begun),
                Err(cause) => return Some(done(Reply::Close(CloseCause::Login(cause)))),
            }
        }
        let mut body = frame.clone();
        let head = match parse_head(&mut body) {
            Ok(head) => head,
            Err(error) => return Some(done(refuse(&error))),
        };
        let Some(handler) = find(head.api_key, head.api_version) else {
            let (api_key, api_version) = (head.api_key, head.api_version);
            let cause = format!("api key {api_key} version {api_version} is not served");
            return Some(done(Reply::Close(CloseCause::Header(cause))));
        };
        if !idle && !handler.overlaps {
            return None;
        }
        if let Some(client_id) = &head.client_id {
            self.peer.introduce(client_id);
        }
        let traffic = self.traffic(head.client_id.as_deref().unwrap_or_default());
        traffic.received(frame.len());
        self.watches_client = handler.watches_client;
        Some((handler.begin)(self.context(handler, head, traffic), body))
    }

    fn watches_client(&self) -> bool {
        self.watches_client
    }

    fn client_ended(&mut self) {
        self.peer.end();
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        // After a shutdown, the members go on with the next leaders.
        if !self.shutdown.is_requested() {
            share_fetch::share::disconnect(&self.access, &self.shared.share_sessions, &self.peer);
        }
    }
}

impl Router {
    /// Looks at a request of a listener that wants a login. Errors: why the connection closes.
    fn check_login(
        &mut self,
        login: &Arc<Login>,
        frame: &Bytes,
        idle: bool,
    ) -> Result<Gate, String> {
        if self.user.is_none()
            && let Some(logged_in) = login.done()
        {
            let principal = Principal::User(logged_in.name.clone());
            let host = self.access.caller().host;
            self.access = self.access.acting_as(Caller { principal, host });
            self.traffic = None;
            self.user = Some(logged_in);
        }
        if let Some(user) = &self.user {
            if user.is_valid(&self.access.login_metadata()) {
                return Ok(Gate::Open);
            }
            return Err(format!("user {} was deleted, or has another password", user.name));
        }
        if !idle {
            // A login is one step after the other.
            return Ok(Gate::Later);
        }
        if login.awaits_raw_token() {
            let head = RequestHead {
                api_key: ApiKey::SaslAuthenticate as i16,
                api_version: 0,
                correlation_id: 0,
                client_id: None,
            };
            let handler = find(head.api_key, 0).expect("tokens are served");
            let traffic = self.traffic("");
            let context = self.context(handler, head, traffic);
            return Ok(Gate::Token(Box::pin(sasl_authenticate::raw(context, frame.clone()))));
        }
        let api_key = frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key));
        if login.admits(api_key) {
            Ok(Gate::Open)
        } else {
            Err(format!("a request with api key {api_key} came before the login"))
        }
    }

    /// The figures of the client. Before a login, all clients are one, or strangers would take all places.
    fn traffic(&mut self, client_id: &str) -> Arc<ClientTraffic> {
        let is_stranger = self.login.is_some() && self.user.is_none();
        let clients = &self.access.metrics().clients;
        let user = self.access.caller().principal.name();
        let new = || {
            let traffic = clients.of(if is_stranger { "" } else { client_id });
            traffic.connected(user);
            traffic
        };
        Arc::clone(self.traffic.get_or_insert_with(new))
    }

    fn context(
        &self,
        handler: &Handler,
        head: RequestHead,
        traffic: Arc<ClientTraffic>,
    ) -> RequestContext {
        RequestContext {
            access: self.access.clone(),
            shared: Arc::clone(&self.shared),
            api: handler.api.key,
            api_key: head.api_key,
            api_version: head.api_version,
            correlation_id: head.correlation_id,
            client_id: head.client_id.as_ref().map(unshared),
            connection: self.peer.connection,
            client: Arc::clone(&self.peer),
            login: self.login.clone(),
            peer: self.peer.addr,
            shutdown: self.shutdown.clone(),
            session_turn: Arc::clone(&self.session_turn),
            alarm: Arc::clone(&self.alarm),
            traffic,
            begun: Instant::now(),
            #[cfg(feature = "otlp")]
            trace_parent: std::sync::OnceLock::new(),
        }
    }
}

/// Like Kafka, closes the connection on an unknown API or version, without a response. Only `ApiVersions` is
/// answered, so that the client can try an older version (KIP-35).
fn refuse(error: &HeadError) -> Reply {
    match *error {
        HeadError::UnsupportedVersion { api_key, correlation_id, .. }
            if api_key == ApiKey::ApiVersions as i16 =>
        {
            api_versions::unsupported(correlation_id)
        }
        _ => Reply::Close(CloseCause::Header(error.to_string())),
    }
}

/// Copies a string out of its frame. A slice would keep the whole frame in memory while the request waits,
/// and a frame may be `socket.request.max.bytes` long.
fn unshared(slice: &StrBytes) -> StrBytes {
    StrBytes::from_string(slice.to_string())
}

/// Runs `work` on the blocking pool and propagates its panics.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(failed) => std::panic::resume_unwind(failed.into_panic()),
    }
}

/// Like [`blocking`], for CPU-bound work whose cost a client controls. Regardless of the number of clients,
/// no more of it runs at a time than there are cores.
async fn computing<T: Send + 'static>(
    cores: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let permit = Arc::clone(cores).acquire_owned().await.expect("it is never closed");
    blocking(move || {
        let done = work();
        // The work holds the permit, not its caller: the work continues if the caller is dropped.
        drop(permit);
        done
    })
    .await
}

/// Runs a request that takes long to process on the blocking pool, so that it does not delay other
/// connections. The number of such requests at a time is limited.
async fn aside(shared: Arc<Shared>, work: impl Future<Output = Stage> + Send + 'static) -> Stage {
    let permits = Arc::clone(&shared.long_requests);
    let permit = permits.acquire_owned().await.expect("it is never closed");
    let runtime = tokio::runtime::Handle::current();
    blocking(move || {
        let stage = runtime.block_on(work);
        drop(permit);
        stage
    })
    .await
}

fn done(reply: Reply) -> Boxed<Stage> {
    Box::pin(std::future::ready(Stage::Done(reply)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_api_has_one_handler_and_one_that_the_protocol_knows() {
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
