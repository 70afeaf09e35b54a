//! Records over HTTP, on a listener of its own: Confluent's REST v2 (`v2`) and v3 (`v3`), reading by
//! offset (`consume`), the API of Confluent's Schema Registry (`registry`), and a description of it all
//! (`GET /openapi.json`). A second listener can serve the registry alone.
//!
//! ```text
//! http (limits, foreign pages) ─> authorization, topic, content type, memory ─> body ─> records
//! ```
//!
//! Every node serves every partition, and appends on the leader if that is another node. What can be rejected
//! is rejected before the body is read, such as with 429 while the node is overloaded. Clients log in with
//! `Authorization: Basic`, if there is an authorizer. The listener is off by default.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::MethodRouter;
use rustix::process::{Resource as Limit, getrlimit};
use tokio::net::TcpListener;
use vltava_access::Access;
use vltava_access::handshakes::Handshakes;
use vltava_base::resources::{FixedPool, Pool, Use};
use vltava_metadata::image::TopicImage;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::{Operation, Principal, Resource};
use vltava_protocol::ErrorCode;
use vltava_streams::Keys;

use self::body::{BODY_BYTES_MAX, Incoming, announced};
pub(crate) use self::error::RestError;
pub(crate) use self::produce::Draft;
pub(crate) use self::single::{Encoded, RecordWriter, SchemaChoice};
use crate::http::admission::Turns;
use crate::http::login::HttpLogin;
use crate::http::routing::{get, post};
use crate::http::usage::{self, Usage};
use crate::http::{
    Exposure, HttpConfig, HttpServer, HttpShutdown, HttpTls, LINGER_TIMEOUT, Requester,
    ResponseMemory, ResponseReservation,
};

mod body;
mod consume;
mod encoding;
mod error;
mod idempotency;
mod json;
mod objects;
mod produce;
mod registry;
mod single;
mod strict;
mod v2;
mod v3;

/// Connections at a time, if there are descriptors for them.
const CONNECTIONS_MAX: usize = 1024;
/// One connection is allowed for this many bytes of `memory.bytes`.
const MEMORY_PER_CONNECTION: usize = 1 << 20;
/// How long a request may take to send its headers, and how long a connection may be idle.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may read nothing of its response, if no other request needs the memory.
const WRITE_TIMEOUT: Duration = Duration::from_mins(1);
/// The purpose with which values from HTTP are encrypted.
pub const SEALED_BODY: &str = "record";
/// The description of the API. A test compares it with the routes.
const OPENAPI: &str = include_str!("rest/openapi.json");

/// What all requests share.
#[derive(Clone, Debug)]
struct Api {
    access: Access,
    cluster_id: Arc<str>,
    /// The express permit for bodies.
    express: Pool,
    /// Topics whose values are encrypted.
    sealed: Arc<SealedTopics>,
    /// Counts requests: their records without a key go to the partitions in turn.
    round_robin: Arc<AtomicU32>,
    shutdown: HttpShutdown,
    login: HttpLogin,
    /// Of this request.
    usage: Arc<Usage>,
}

/// The API on behalf of the sender of a request.
impl FromRequestParts<Self> for Api {
    type Rejection = RestError;

    async fn from_request_parts(parts: &mut Parts, api: &Self) -> Result<Self, RestError> {
        let from = Requester::of(&parts.extensions);
        let caller = api.login.caller(&api.access, &parts.headers, from).await;
        let caller = caller.map_err(|error| RestError::new(error.status(), error.to_string()))?;
        let is_anonymous = caller.principal == Principal::Anonymous;
        let access = api.access.acting_as(caller);
        if is_anonymous && !access.metadata().may(Operation::Describe, Resource::AnyTopic) {
            return Err(RestError::new(StatusCode::UNAUTHORIZED, "this API needs a login"));
        }
        from.admit(&access)?;
        let usage = Usage::of(&parts.extensions);
        usage.admit(&access, QuotaKey::RequestPercentage).await?;
        Ok(Self { access, usage: usage.clone(), ..api.clone() })
    }
}

/// The keys of the topics whose values are sealed before they are written, so that no disk contains the
/// plain text.
pub type SealedTopics = BTreeMap<String, Keys>;

/// What a listener serves.
#[derive(Debug)]
pub enum Served {
    /// Records, and the schema registry.
    All(SealedTopics),
    /// Only the schema registry.
    Registry,
}

/// Serves on `listener`, which the caller has bound.
pub fn start(
    listener: TcpListener,
    access: Access,
    tls: Option<Handshakes>,
    served: Served,
) -> io::Result<HttpServer> {
    let descriptors = getrlimit(Limit::Nofile).current.unwrap_or(u64::MAX);
    // A half or a quarter of what files and Kafka clients leave (`start/listeners.rs`).
    let (share, routes, sealed) = match served {
        Served::All(sealed) => (16, Vec::from(routes()), sealed),
        Served::Registry => (32, Vec::new(), SealedTopics::new()),
    };
    let most = usize::try_from(descriptors / share).unwrap_or(usize::MAX);
    let most = most.min(access.limits().memory_bytes() / MEMORY_PER_CONNECTION);
    let config = HttpConfig {
        connections_max: most.clamp(1, CONNECTIONS_MAX),
        header_timeout: HEADER_TIMEOUT,
        write_timeout: WRITE_TIMEOUT,
        linger_timeout: LINGER_TIMEOUT,
        cluster_id: access.cluster_id().to_owned(),
        exposure: if access.rejects() { Exposure::Nothing } else { Exposure::Everything },
        proxied: None,
        urgent: &[],
        error_response: |status, reason| RestError::new(status, reason).into_response(),
        tls: tls.map(HttpTls::Running),
        responses: ResponseMemory::of(&access),
        failures: access.failures(),
        supervisor: access.supervisor(),
        shutdown: HttpShutdown::default(),
    };
    let api = Api::new(access, sealed, config.shutdown.clone());
    HttpServer::start(listener, router(routes, api), config)
}

impl Api {
    fn new(access: Access, sealed: SealedTopics, shutdown: HttpShutdown) -> Self {
        Self {
            cluster_id: access.metadata().cluster_id().into(),
            express: FixedPool::HttpExpressBodies.create(),
            sealed: Arc::new(sealed),
            round_robin: Arc::default(),
            shutdown,
            login: HttpLogin::default(),
            usage: Arc::default(),
            access,
        }
    }

    /// A topic that is not internal.
    fn topic(&self, operation: Operation, name: &str) -> Result<Arc<TopicImage>, RestError> {
        let topic = self.access.topic(operation, name);
        if matches!(topic, Err(ErrorCode::InvalidTopicException)) {
            return Err(RestError::new(
                StatusCode::FORBIDDEN,
                "Only its materialized view can write to this topic.",
            ));
        }
        let topic = topic.and_then(|topic| topic.image());
        let topic = topic.ok().filter(|topic| !topic.kind().is_internal());
        topic.ok_or_else(RestError::topic_not_found)
    }

    /// Prepares to receive a body within the caller's memory.
    fn incoming(&self, body: Body) -> Incoming {
        Incoming::new(body, &self.access.memory(Use::HttpBodies), self.express.clone())
    }

    /// Reserves memory for a response.
    async fn reserve(&self, bytes: usize) -> Result<ResponseReservation, RestError> {
        ResponseMemory::of(&self.access).reserve(bytes).await.ok_or_else(RestError::busy)
    }

    /// Runs work that may take long on the blocking pool, once a core is free.
    async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.access.compute(work).await
    }

    /// Rejects a request that would write, before its body is read, if there is no quota or memory for it.
    async fn admit(&self, headers: &HeaderMap) -> Result<(), RestError> {
        self.usage.admit(&self.access, QuotaKey::ProducerByteRate).await?;
        let bytes = announced(headers).unwrap_or(0).min(BODY_BYTES_MAX);
        let has_memory = self.access.memory(Use::HttpBodies).admit(bytes).is_ok()
            && self.access.has_append_capacity(bytes);
        if has_memory { Ok(()) } else { Err(RestError::busy()) }
    }
}

/// The content type of a request, without parameters.
fn content_type(headers: &HeaderMap) -> &str {
    let text = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    text.and_then(|text| text.split(';').next()).map_or("", str::trim)
}

fn routes() -> [(&'static str, MethodRouter<Api>); 7] {
    [
        ("/openapi.json", get(([(header::CONTENT_TYPE, "application/json")], OPENAPI))),
        ("/topics", get(v2::topics)),
        ("/topics/{topic}", get(v2::topic).merge(post(v2::produce_to_topic))),
        ("/topics/{topic}/partitions/{partition}", post(v2::produce_to_partition)),
        ("/topics/{topic}/partitions/{partition}/records", get(consume::records)),
        ("/v3/clusters", get(v3::clusters)),
        ("/v3/clusters/{cluster}/topics/{topic}/records", post(v3::records)),
    ]
}

/// The registry gets all paths that are not in `routes`.
fn router(routes: Vec<(&'static str, MethodRouter<Api>)>, api: Api) -> Router {
    let pages =
        routes.into_iter().fold(Router::new(), |pages, (path, page)| pages.route(path, page));
    let not_allowed = || async { RestError::method_not_allowed() };
    let pages = pages.fallback(registry::serve).method_not_allowed_fallback(not_allowed);
    pages.layer(from_fn_with_state(Turns::default(), usage::measure)).with_state(api)
}

#[cfg(test)]
mod tests;
