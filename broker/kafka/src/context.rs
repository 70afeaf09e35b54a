//! What a handler sees of the request, the connection and the broker.
//!
//! Handlers use only this, `Partition` and wire types. They see no sockets, locks or
//! files, and nothing of Raft.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use vltava_access::listener::{ClientConnection, Shutdown};
use vltava_access::{Access, Endpoint};
use vltava_base::resources::{FixedPool, Pool};
use vltava_base::telemetry::metrics::ApiMetrics;
use vltava_base::telemetry::metrics::clients::ClientTraffic;
#[cfg(feature = "otlp")]
use vltava_base::telemetry::otlp::{CompletedRequest, Otlp, TraceParent};
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::limits::UserLimits;
use vltava_node::controller::producer_ids::ProducerIds;
use vltava_protocol::api::ApiKey;
use vltava_protocol::error_code::ErrorCode;
#[cfg(feature = "otlp")]
use vltava_protocol::ids::TopicPartition;
use vltava_protocol::messages::by_topic_id::offset_commit_version;
use vltava_protocol::messages::{
    Encodable, EncodeError, HeaderVersion, ResponseFrame, StrBytes, encode_response,
};
#[cfg(feature = "otlp")]
use vltava_protocol::record::validate::Validated;
use vltava_security::login::Login;

use self::response_budget::ResponseBudget;
use self::response_cache::ResponseCache;
use crate::backlog::{Backlogs, Charged};
use crate::connection::{Alarm, CloseCause, Part, Reply};
use crate::handlers::faults::RequestFaults;
use crate::sessions::fetch::{FetchSessions, PARTITIONS_MAX};
use crate::sessions::logins::Sessions;
use crate::sessions::share::ShareSessions;
use crate::throttle::Throttle;

pub mod response_budget;
pub mod response_cache;
pub mod shared_metrics;

/// `memory.bytes` divided by this is the number of long requests that a user with limits runs at a time.
const MEMORY_PER_LONG_REQUEST: usize = 512 << 20;
/// By default, one request of a user with limits may take this part of `memory.bytes`.
const REQUEST_DIVISOR: usize = 16;
/// The same for a response, which takes a multiple of its size until it is encoded.
const RESPONSE_DIVISOR: usize = 32;
/// The estimated memory for a topic or a partition of a waiting request.
pub(crate) const ENTRY_BYTES: usize = 256;
/// A request with at most this many topics and partitions is not counted.
const UNCOUNTED_ENTRIES: usize = 16;

/// State that all connections of a node share, in addition to the node itself.
#[derive(Debug)]
pub struct Shared {
    /// The incremental fetch sessions.
    pub fetch_sessions: FetchSessions,
    /// The sessions of the members of share groups.
    pub share_sessions: ShareSessions,
    /// The unused producer ids of the current block.
    pub producer_ids: ProducerIds,
    /// Held by each long request that runs on the blocking pool.
    pub long_requests: Pool,
    /// Held while a password is checked, so that clients without a login cannot slow down the others.
    pub password_checks: Pool,
    /// Held while a client's regular expression is compiled or matched.
    pub patterns: Pool,
    /// The memory of the internal topics of streams groups, while they are created in the background.
    pub topic_creations: Pool,
    pub sessions: Sessions,
    pub backlogs: Backlogs,
    /// The limit for one request of a user with limits.
    pub user_request: SizeLimit,
    /// The same for a response.
    pub user_response: SizeLimit,
    /// The latest Metadata response with all topics. It depends on the version and on the address at which
    /// the client reaches this node.
    pub all_topics: ResponseCache<(i16, Option<Endpoint>)>,
    /// Whether a request has waited for the first coordinators of groups, and of transactions.
    pub awaited_coordinators: [AtomicBool; 2],
    /// Only a node of a test cluster has them.
    pub faults: Option<Arc<RequestFaults>>,
    #[cfg(feature = "otlp")]
    pub otlp: Otlp,
}

/// A size that is a part of the node's memory, unless the operator has set it.
#[derive(Debug)]
pub struct SizeLimit {
    divisor: Option<usize>,
}

impl SizeLimit {
    pub(crate) fn bytes(&self, limits: &UserLimits) -> usize {
        self.divisor.map_or(usize::MAX, |divisor| limits.memory_bytes() / divisor)
    }
}

impl Shared {
    /// Creates the state at the start of the node. `seed` is for the ids of fetch sessions.
    pub fn new(
        config: &BrokerConfig,
        limits: Arc<UserLimits>,
        memory_bytes: usize,
        seed: u64,
    ) -> Self {
        let slots = usize::try_from(config.max_incremental_fetch_session_cache_slots).unwrap_or(0);
        let per_user = memory_bytes / MEMORY_PER_LONG_REQUEST;
        let unless_set = |key: &'static str, divisor: usize| SizeLimit {
            divisor: config.settings.get(key).is_none().then_some(divisor),
        };
        Self {
            fetch_sessions: FetchSessions::new(slots, PARTITIONS_MAX, seed)
                .reporting_to(limits.clone()),
            share_sessions: ShareSessions::new(limits),
            producer_ids: ProducerIds::default(),
            long_requests: FixedPool::KafkaLongRequests.create_with_user_max(per_user),
            password_checks: FixedPool::KafkaPasswordChecks.create(),
            patterns: FixedPool::KafkaPatterns.create(),
            topic_creations: FixedPool::TopicCreationBytes.create(),
            sessions: Sessions::default(),
            backlogs: Backlogs::default(),
            user_request: unless_set("socket.request.max.bytes", REQUEST_DIVISOR),
            user_response: unless_set("socket.response.max.bytes", RESPONSE_DIVISOR),
            all_topics: ResponseCache::default(),
            awaited_coordinators: Default::default(),
            faults: None,
            #[cfg(feature = "otlp")]
            otlp: Otlp::default(),
        }
    }
}

/// The result of a handler.
pub trait IntoReply {
    fn into_reply(self, cx: &RequestContext) -> Reply;
}

impl<R: Encodable + HeaderVersion> IntoReply for R {
    fn into_reply(self, cx: &RequestContext) -> Reply {
        cx.reply(&self)
    }
}

impl IntoReply for Reply {
    fn into_reply(self, _: &RequestContext) -> Reply {
        self
    }
}

/// The result of a handler that may close the connection instead. Coherence does not allow [`IntoReply`] for
/// `Result`.
pub trait FallibleIntoReply {
    fn into_reply(self, cx: &RequestContext) -> Reply;
}

impl<A: IntoReply> FallibleIntoReply for Result<A, CloseCause> {
    fn into_reply(self, cx: &RequestContext) -> Reply {
        self.map_or_else(Reply::Close, |response| response.into_reply(cx))
    }
}

/// A request, and everything that its handler needs to process it.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The node, as the client may use it.
    pub access: Access,
    /// The state shared by all connections.
    pub shared: Arc<Shared>,
    pub api: ApiKey,
    /// Its wire key.
    pub api_key: i16,
    /// A version that the handler serves.
    pub api_version: i16,
    /// Repeated in the response.
    pub correlation_id: i32,
    /// The id that the client gives itself. It is a copy: a slice would keep the whole request in memory.
    pub client_id: Option<StrBytes>,
    /// The number of the connection, counted since the start of the process.
    pub connection: u64,
    /// The client of the connection, through which handlers with long waits notice
    /// that it has disconnected.
    pub client: Arc<ClientConnection>,
    /// The connection's login, if its listener requires one.
    pub login: Option<Arc<Login>>,
    /// When the login expires. The request must not return records that are written later.
    pub session_end: Option<Instant>,
    /// The client's address.
    pub peer: SocketAddr,
    /// Completes when the server shuts down. For handlers that wait for a long time.
    pub shutdown: Shutdown,
    /// A single permit for the connection, so that requests of a fetch session are
    /// processed one after another.
    pub session_turn: Arc<Semaphore>,
    /// The timer that all waiting requests of the connection share.
    pub alarm: Arc<Alarm>,
    /// The client's traffic metrics.
    pub traffic: Arc<ClientTraffic>,
    /// The client's quotas.
    pub throttle: Throttle,
    /// When processing of the request began.
    pub begun: Instant,
    /// Whether the handler holds one of the few permits in [`Shared::long_requests`]. Then it must not wait
    /// for as long as its client likes.
    pub is_long: bool,
    /// The permit to build a listing, once the request has one.
    pub listing: OnceLock<Arc<OwnedSemaphorePermit>>,
    /// The trace that the request belongs to.
    #[cfg(feature = "otlp")]
    pub trace_parent: OnceLock<TraceParent>,
}

impl Deref for RequestContext {
    type Target = Access;

    fn deref(&self) -> &Access {
        &self.access
    }
}

impl RequestContext {
    /// Marks a request that runs on the blocking pool. It gets its own alarm, because an alarm wakes only
    /// one task.
    #[must_use]
    pub fn into_long(self) -> Self {
        Self { alarm: Arc::default(), is_long: true, ..self }
    }

    /// How long after its start the request may wait for records: `wanted`, but not beyond its session.
    pub fn wait_max(&self, wanted: Duration) -> Duration {
        self.session_end.map_or(wanted, |end| wanted.min(end.saturating_duration_since(self.begun)))
    }

    /// Adds the topics and partitions that the request keeps while it waits to its user's backlog.
    pub(crate) fn charge_entries(&self, entries: usize) -> Option<Charged> {
        if entries <= UNCOUNTED_ENTRIES {
            return None;
        }
        Some(self.shared.backlogs.of(&self.access)?.charge(entries * ENTRY_BYTES))
    }

    /// Call this before building a *listing*: a response that can be far larger than its request, in a
    /// handler that waits. Otherwise, all connections of a user could build one before the first is in the
    /// backlog. The number of long requests is already limited.
    pub(crate) async fn admit_listing(&self) {
        if self.is_long || self.listing.get().is_some() {
            return;
        }
        let Some(backlog) = self.shared.backlogs.of(&self.access) else { return };
        let permit = backlog.admit_listing().await;
        self.listing.get_or_init(|| Arc::new(permit));
    }

    /// The counters of this API.
    pub fn api_metrics(&self) -> &ApiMetrics {
        self.access.metrics().api(self.api_key)
    }

    /// Counts an error code of the response. `ErrorCode::None` is not counted.
    pub fn count(&self, code: ErrorCode) {
        self.api_metrics().error(code);
    }

    /// The version in which the response is measured and encoded. `TxnOffsetCommit` responds with the type of
    /// `OffsetCommit`.
    fn response_version(&self) -> i16 {
        match self.api {
            ApiKey::TxnOffsetCommit => offset_commit_version(self.api_version),
            _ => self.api_version,
        }
    }

    /// The whole budget for the response to this request.
    pub fn response_budget(&self) -> ResponseBudget {
        let mut bytes_max = self.config().socket_response_max_bytes.unsigned_abs() as usize;
        let of_user = self.shared.user_response.bytes(self.access.limits());
        if bytes_max > of_user && self.access.sender().is_limited {
            bytes_max = of_user;
        }
        ResponseBudget::new(self.api, self.response_version(), bytes_max)
    }

    /// Encodes a response in this request's version, unless it is too large.
    pub fn reply<R: Encodable + HeaderVersion>(&self, response: &R) -> Reply {
        if let Err(cause) = self.response_budget().count(response) {
            return Reply::Close(cause);
        }
        let frame =
            encode_response(self.correlation_id, self.api, self.response_version(), response);
        self.reply_encoded(frame.map(ResponseFrame::into_frame_of))
    }

    /// Returns the reply for a response that is already encoded. The caller must have limited its size.
    pub fn reply_encoded(&self, frame: Result<ResponseFrame<Part>, EncodeError>) -> Reply {
        self.note_response();
        match frame {
            Ok(frame) => {
                let frame = self.throttle.finish(self.api, self.api_version, frame);
                self.traffic.sent(frame.bytes());
                if self.login.as_ref().is_some_and(|login| login.has_failed()) {
                    return Reply::Last(
                        frame,
                        CloseCause::Login("authentication failed".to_owned()),
                    );
                }
                Reply::Frame(frame)
            }
            Err(error) => Reply::Close(CloseCause::Encode(error.to_string())),
        }
    }

    /// Returns the reply for a request that wants no response.
    pub fn silence(&self) -> Reply {
        self.note_response();
        // The client cannot be told, but it has to wait all the same.
        self.throttle.time_ms();
        Reply::Silent
    }

    fn note_response(&self) {
        self.api_metrics().on_response(self.begun.elapsed());
        #[cfg(feature = "otlp")]
        self.shared.otlp.on_response(&CompletedRequest {
            api: self.api,
            client_id: self.client_id.as_deref().unwrap_or_default(),
            address: self.peer.ip(),
            took: self.begun.elapsed(),
            parent: self.trace_parent.get(),
        });
    }

    /// Makes the request a part of the trace of its records, if they have one.
    #[cfg(feature = "otlp")]
    pub fn trace(&self, tp: &TopicPartition, written: &Validated) {
        if self.trace_parent.get().is_none()
            && let Some(parent) = self.shared.otlp.trace_parent(tp, written)
        {
            self.trace_parent.get_or_init(|| parent);
        }
    }

    /// [`Shared::long_requests`], as the caller may use it now.
    pub(crate) fn long_permits(&self) -> Pool {
        self.portion(&self.shared.long_requests).one_at_a_time(self.access.must_save_memory())
    }
}
