//! The admin listener, for operators: `/metrics` in Prometheus' text format, `/health`, `/pipelines`
//! (`admin/pipelines.rs`), `/workers` (`admin/workers.rs`), and the console with `/groups/<name>` and `/sql`.
//! The commands for the object store use `/backup`, `/restore` and `/store` (`admin/backups.rs`).
//!
//! `/health` responds with 200 `ok` while the node serves clients, and otherwise with 503. Either way, it
//! lists what is wrong, one problem per line.
//!
//! `/ready` is about this node alone: 200 `ready` once its replicas have caught up, and otherwise 503 with
//! the reason. While the node starts, every path responds with 503 and what the start is doing. The same
//! holds while its disk blocks all its threads.
//!
//! With an authorizer, all but these two need a login and a permission (`admin/guard.rs`).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::watch;
use vltava_access::Access;
use vltava_access::handshakes::Handshakes;
use vltava_base::resources::{FixedPool, Pool};
use vltava_base::tasks::spawn_blocking;
use vltava_base::telemetry::metrics::Metrics;
use vltava_findings::health::HealthProblem;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::console_url::ConsoleUrl;
use vltava_monitor::collect::Collector;
use vltava_monitor::collect::visible::shows_records;
use vltava_query::Capacity;
use vltava_security::tls::ListenerTls;

use self::guard::Guard;
use crate::console;
use crate::http::admission::Turns;
use crate::http::login::HttpLogin;
use crate::http::routing::get;
use crate::http::{
    Exposure, HttpConfig, HttpServer, HttpShutdown, HttpTls, LINGER_TIMEOUT, ResponseMemory, usage,
};
use crate::rest::SealedTopics;

mod backups;
mod guard;
mod pipelines;
mod workers;

/// Connections at a time: a 64th of the file descriptors, within these bounds. One address gets half of them.
/// A browser opens six, and all browsers behind a proxy have one address.
const CONNECTIONS_MIN: usize = 16;
const CONNECTIONS_MAX: usize = 256;
/// How long a request may take to send its headers, and how long a connection may be idle.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request may take to send its body, and the maximum size of that body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 128 << 10;
/// How long a client may read nothing of its response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// A smaller response is not counted: the limit on connections bounds the memory of those.
const COUNTED_BYTES_MIN: usize = 64 << 10;

/// What is wrong with the node, for `/health`.
type HealthProblems = Arc<dyn Fn() -> Vec<HealthProblem> + Send + Sync>;

/// Serves the admin pages and the console on `listener`, which the caller has bound. `collector` must have
/// the permissions of the node itself. The console writes no values to the `sealed` topics.
pub fn start(
    listener: TcpListener,
    collector: &Collector,
    tls: Option<Handshakes>,
    sealed: SealedTopics,
    capacity: Capacity,
) -> io::Result<HttpServer> {
    let access = collector.access().clone();
    let login = HttpLogin::default();
    let console = console::routes(collector.clone(), login.clone(), sealed, capacity);
    let pipelines = pipelines::routes(collector).merge(workers::routes(collector));
    let metrics = collector.metrics();
    let ready = ready_page(collector.clone());
    let cluster_id = access.cluster_id().to_owned();
    let monitor = collector.clone();
    let problems: HealthProblems = Arc::new(move || monitor.health_problems());
    let exposure = if access.rejects() {
        Exposure::Nothing
    } else if shows_records(&access) {
        Exposure::Everything
    } else {
        Exposure::Changes
    };
    let proxied = proxied_url(access.config());
    let guard = from_fn_with_state(Guard { access, login }, guard::authorize);
    let pages = pages(metrics, problems)
        .route_layer(from_fn_with_state(collector.clone(), unless_disk_hangs))
        .merge(pipelines)
        .merge(backups::routes())
        .layer(guard)
        .merge(console);
    let pages = pages.layer(from_fn(reserve_response));
    let pages = pages.layer(from_fn_with_state(Turns::default(), usage::measure));
    let tls = tls.map(HttpTls::Running);
    let access = Some(collector.access());
    serve(listener, pages.merge(ready), cluster_id, exposure, proxied, tls, access)
}

/// Serves `listener` while the node starts, or is blocked. Every request gets 503 and the current `reason`.
pub fn start_unavailable(
    listener: TcpListener,
    config: &BrokerConfig,
    tls: Option<Arc<ListenerTls>>,
    reason: watch::Receiver<String>,
) -> io::Result<HttpServer> {
    let page = move || {
        let line = format!("{}\n", reason.borrow().as_str());
        std::future::ready((StatusCode::SERVICE_UNAVAILABLE, line))
    };
    let pages = Router::new().fallback(page);
    let proxied = proxied_url(config);
    let tls = tls.map(HttpTls::Starting);
    serve(listener, pages, String::new(), Exposure::Nothing, proxied, tls, None)
}

fn proxied_url(config: &BrokerConfig) -> Option<ConsoleUrl> {
    config.proxied_console().expect("it was checked with the other keys")
}

fn ready_page(collector: Collector) -> Router {
    let page = move || {
        std::future::ready(match collector.unready_reason() {
            None => (StatusCode::OK, "ready\n".to_owned()),
            Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
        })
    };
    Router::new().route("/ready", get(page))
}

fn serve(
    listener: TcpListener,
    pages: Router,
    cluster_id: String,
    exposure: Exposure,
    proxied: Option<ConsoleUrl>,
    tls: Option<HttpTls>,
    access: Option<&Access>,
) -> io::Result<HttpServer> {
    let config = HttpConfig {
        connections_max: connections_max(),
        header_timeout: HEADER_TIMEOUT,
        write_timeout: WRITE_TIMEOUT,
        linger_timeout: LINGER_TIMEOUT,
        cluster_id,
        exposure,
        proxied,
        urgent: &["/health", "/ready"],
        error_response: reject,
        tls,
        responses: ResponseMemory::default(),
        failures: access.map_or_default(Access::failures),
        supervisor: access.map_or_default(Access::supervisor),
        shutdown: HttpShutdown::default(),
    };
    let pages = pages.layer(Extension(config.shutdown.clone())).layer(from_fn(receive_json));
    HttpServer::start(listener, pages, config)
}

fn connections_max() -> usize {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(descriptors / 64).unwrap_or(usize::MAX).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX)
}

fn reject(status: StatusCode, reason: &'static str) -> Response {
    (status, format!("{reason}\n")).into_response()
}

/// Receives the body of a change before its login is checked, so that a slow sender can be evicted. Rejects
/// changes that are not posted as JSON, which no form of a foreign web page can send.
async fn receive_json(request: Request, next: Next) -> Response {
    if *request.method() != Method::POST {
        return next.run(request).await;
    }
    if !is_json(request.headers()) {
        return reject(StatusCode::FORBIDDEN, "changes need content-type: application/json");
    }
    let (head, body) = request.into_parts();
    match tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES_MAX)).await {
        Ok(Ok(body)) => next.run(Request::from_parts(head, Body::from(body))).await,
        Ok(Err(_)) => reject(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large or incomplete"),
        Err(_) => reject(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"),
    }
}

/// Counts a large page for its user's memory until it is sent. The request keeps its turn while it waits for
/// that memory. The response to a change is never rejected, because the change is already applied.
async fn reserve_response(request: Request, next: Next) -> Response {
    let usage = Arc::clone(usage::Usage::of(request.extensions()));
    let is_page = *request.method() == Method::GET;
    let response = next.run(request).await;
    let bytes = response.body().size_hint().exact().unwrap_or(0) as usize;
    let is_counted = is_page && bytes >= COUNTED_BYTES_MIN;
    let Some(memory) = usage.responses.get().filter(|_| is_counted) else { return response };
    let Some(reservation) = memory.reserve(bytes).await else {
        let reason = "unsent responses use all memory: try again later";
        let rejection = reject(StatusCode::TOO_MANY_REQUESTS, reason);
        return ([(header::RETRY_AFTER, "1")], rejection).into_response();
    };
    let (head, body) = response.into_parts();
    let body = to_bytes(body, bytes).await.expect("a body of a known size is in memory");
    Response::from_parts(head, reservation.body(body))
}

/// Ends the wait for a page whose thread is blocked by the disk. `/metrics` reads records to compute lags.
async fn unless_disk_hangs(
    State(collector): State<Collector>,
    request: Request,
    next: Next,
) -> Response {
    let response = collector.unless_disk_hangs(next.run(request)).await;
    response.unwrap_or_else(|| reject(StatusCode::SERVICE_UNAVAILABLE, "the disk has stalled"))
}

fn is_json(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.is_some_and(|it| it.starts_with("application/json"))
}

fn pages(metrics: Arc<Metrics>, health_problems: HealthProblems) -> Router {
    const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let threads = FixedPool::MonitoringThreads.create();
    let page = move || {
        let metrics = Arc::clone(&metrics);
        // Computing lag reads logs.
        blocking_in(threads.clone(), move || {
            ([(header::CONTENT_TYPE, METRICS_TYPE)], metrics.encode()).into_response()
        })
    };
    let threads = FixedPool::MonitoringThreads.create();
    let health = move || {
        let health_problems = Arc::clone(&health_problems);
        // It visits every partition, which takes milliseconds for thousands of them.
        blocking_in(threads.clone(), move || {
            let problems = health_problems();
            let serves = problems.iter().all(|problem| problem.kind.is_warning());
            let status = if serves { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            let lines = problems.iter().map(|problem| problem.line.as_str());
            let lines: Vec<_> = serves.then_some("ok").into_iter().chain(lines).collect();
            (status, lines.join("\n") + "\n").into_response()
        })
    };
    Router::new().route("/metrics", get(page)).route("/health", get(health))
}

/// Builds a page once one of `threads` is free.
async fn blocking_in(threads: Pool, page: impl FnOnce() -> Response + Send + 'static) -> Response {
    let held = threads.acquire(1).await;
    blocking(move || {
        let _held = held;
        page()
    })
    .await
}

/// Builds a page on a thread that may block.
async fn blocking(page: impl FnOnce() -> Response + Send + 'static) -> Response {
    spawn_blocking(page).await.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot build an admin page");
        StatusCode::INTERNAL_SERVER_ERROR.into_response()
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::routing::post;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use vltava_findings::health::ProblemKind;

    use super::*;

    async fn get_page(addr: SocketAddr, path: &str) -> String {
        let mut socket = TcpStream::connect(addr).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn start(problems: &'static [(ProblemKind, &'static str)]) -> HttpServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let problem =
            |(kind, line): &(_, &str)| HealthProblem { kind: *kind, line: (*line).into() };
        let health_problems = move || problems.iter().map(problem).collect();
        let pages = pages(Arc::default(), Arc::new(health_problems));
        serve(listener, pages, String::new(), Exposure::Everything, None, None, None).unwrap()
    }

    #[tokio::test]
    async fn pages_are_served_until_shutdown() {
        let server = start(&[]).await;
        let addr = server.addr();
        let metrics = get_page(addr, "/metrics").await;
        assert!(metrics.starts_with("HTTP/1.1 200"), "{metrics}");
        assert!(metrics.contains("vltava_connections_open 0"), "{metrics}");
        assert!(get_page(addr, "/health").await.ends_with("ok\n"));
        assert!(get_page(addr, "/").await.starts_with("HTTP/1.1 404"));
        server.shutdown_within(Duration::ZERO).await;
        assert!(TcpStream::connect(addr).await.is_err());
    }

    #[tokio::test]
    async fn post_without_json_content_type_is_rejected() {
        let pages = Router::new().route("/change", post(async || "done"));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server =
            serve(listener, pages, String::new(), Exposure::Everything, None, None, None).unwrap();
        for (content_type, is_served) in
            [("application/json", true), ("text/plain", false), ("", false)]
        {
            let mut socket = TcpStream::connect(server.addr()).await.unwrap();
            let request = format!(
                "POST /change HTTP/1.1\r\nhost: localhost\r\ncontent-type: {content_type}\r\n\
                 content-length: 0\r\nconnection: close\r\n\r\n"
            );
            socket.write_all(request.as_bytes()).await.unwrap();
            let mut response = String::new();
            socket.read_to_string(&mut response).await.unwrap();
            assert_eq!(response.ends_with("done"), is_served, "{response}");
        }
        server.shutdown_within(Duration::ZERO).await;
    }

    async fn start_with_login_page() -> HttpServer {
        let login = Router::new().route("/login", post(async |body: String| body));
        let pages = pages(Arc::default(), Arc::new(Vec::new)).merge(login);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        serve(listener, pages, String::new(), Exposure::Everything, None, None, None).unwrap()
    }

    /// Sends the head of a request, and returns when the server waits for the body.
    async fn withhold_body(addr: SocketAddr) -> TcpStream {
        let head = "POST /login HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
                    content-length: 99\r\nexpect: 100-continue\r\n\r\n";
        let mut socket = TcpStream::connect(addr).await.unwrap();
        socket.write_all(head.as_bytes()).await.unwrap();
        let mut response = [0; 25];
        socket.read_exact(&mut response).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&response), "HTTP/1.1 100 Continue\r\n\r\n");
        socket
    }

    #[tokio::test]
    async fn requests_that_withhold_their_bodies_do_not_block_others() {
        let server = start_with_login_page().await;
        let mut waiting = Vec::new();
        for _ in 0..=connections_max() {
            waiting.push(withhold_body(server.addr()).await);
        }
        let metrics = get_page(server.addr(), "/metrics").await;
        assert!(metrics.starts_with("HTTP/1.1 200"), "{metrics}");
        server.shutdown_within(Duration::ZERO).await;
    }

    #[tokio::test]
    async fn request_is_rejected_if_its_body_arrives_too_late() {
        let server = start_with_login_page().await;
        let mut socket = withhold_body(server.addr()).await;
        tokio::time::pause();
        tokio::time::advance(BODY_TIMEOUT).await;
        tokio::time::resume();
        let mut status = [0; 12];
        socket.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 408");
        server.shutdown_within(Duration::ZERO).await;
    }

    #[tokio::test]
    async fn health_lists_problems_and_fails_unless_all_are_warnings() {
        const FENCED: (ProblemKind, &str) = (ProblemKind::OutOfService, "2 partitions fenced");
        const LOST: (ProblemKind, &str) = (ProblemKind::ProducersLost, "producers lost");
        for (problems, status, body) in [
            (&[FENCED, LOST][..], 503, "\n\r\n2 partitions fenced\nproducers lost\n"),
            (&[LOST], 200, "\n\r\nok\nproducers lost\n"),
        ] {
            let server = start(problems).await;
            let response = get_page(server.addr(), "/health").await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
            assert!(response.ends_with(body), "{response}");
            server.shutdown_within(Duration::ZERO).await;
        }
    }
}
