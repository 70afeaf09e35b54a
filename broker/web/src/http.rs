//! The HTTP listener of the admin pages and of the REST API. Handles everything that does not depend on the
//! pages: accepting, limits, slow clients, rejections and shutdown.
//!
//! * Idle connections cannot block new ones: at the limit, the longest idle one is evicted
//!   ([`vltava_base::limits::connections`]). One address gets half of the connections at most, and a reserve
//!   connection serves what is urgent, such as `/health`.
//! * A request counts as idle until it is authenticated, and ends with its login (`requester`).
//! * No user can occupy the listener or its threads (`admission`), and all work is charged (`usage`).
//! * A request must send its headers in time, and a client must read its response (`socket`).
//! * Requests from foreign web pages are rejected (`origin_guard`).

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use bytes::Bytes;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use vltava_access::handshakes::Handshakes;
use vltava_base::limits::connections::{ConnectionLimit, Limit, Slot, SlotGuard};
use vltava_base::supervisor::Supervisor;
use vltava_base::tasks;
use vltava_base::telemetry::failures::Failures;
use vltava_client::net::{self, Disconnector, TcpStream};
use vltava_client::stream::Stream;
use vltava_metadata::config::console_url::ConsoleUrl;
use vltava_pipelines::workers::CLUSTER_HEADER;
use vltava_security::tls::{ListenerTls, certificate_ended};

use self::admission::InProgress;
pub(crate) use self::origin_guard::{Exposure, name_of};
use self::requester::CurrentLogin;
pub(crate) use self::requester::Requester;
pub(crate) use self::response_memory::{ResponseMemory, ResponseReservation};
use self::socket::Socket;

pub(crate) mod admission;
mod linger;
pub(crate) mod login;
mod origin_guard;
pub(crate) mod quota;
mod requester;
mod response_memory;
pub(crate) mod routing;
mod socket;
pub(crate) mod usage;

/// The maximum size of a request's head, which a single read may exceed, and the maximum number
/// of its headers.
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 64;
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The usual [`HttpConfig::linger_timeout`]. Short, because a shutdown waits for it.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The limits of a listener.
#[derive(Clone, Debug)]
pub(crate) struct HttpConfig {
    /// Connections at a time, without the reserve connection.
    pub(crate) connections_max: usize,
    /// How long a request may take to send its headers, and how long a connection may be idle.
    pub(crate) header_timeout: Duration,
    /// How long a client may read nothing of its response, or keep sending after the last one.
    pub(crate) write_timeout: Duration,
    /// How long a closing connection waits for more data from its client.
    pub(crate) linger_timeout: Duration,
    /// Requests that name this cluster in [`CLUSTER_HEADER`] are its own calls to workers, and are rejected.
    pub(crate) cluster_id: String,
    /// What the pages offer without a login.
    pub(crate) exposure: Exposure,
    /// The address of the pages behind a reverse proxy.
    pub(crate) proxied: Option<ConsoleUrl>,
    /// The paths that the reserve connection serves.
    pub(crate) urgent: &'static [&'static str],
    /// Formats a rejection the way the pages format their errors.
    pub(crate) error_response: fn(StatusCode, &'static str) -> Response<Body>,
    /// Set if the listener uses TLS.
    pub(crate) tls: Option<HttpTls>,
    /// Memory for large responses, which the pages reserve.
    pub(crate) responses: ResponseMemory,
    /// Where the listener notes that it cannot accept connections.
    pub(crate) failures: Arc<Failures>,
    /// Where it reports panics. Each closes only its connection.
    pub(crate) supervisor: Arc<Supervisor>,
    /// Signals the shutdown of the listener to pages that wait.
    pub(crate) shutdown: HttpShutdown,
}

/// How a listener accepts TLS connections.
#[derive(Clone, Debug)]
pub(crate) enum HttpTls {
    /// Certificates of clients are logins, which the node audits.
    Running(Handshakes),
    /// There is no node yet, and no page that needs a login.
    Starting(Arc<ListenerTls>),
}

/// The client of a connection, by which connections are limited.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Client {
    ip: IpAddr,
    /// Whether this is the reserve connection, which only serves the urgent paths.
    is_reserve: bool,
}

/// Signals the shutdown of a listener to requests that wait for a long time. Clones share the signal.
#[derive(Clone, Debug, Default)]
pub(crate) struct HttpShutdown(pub(crate) watch::Sender<bool>);

/// A running listener. Dropping it lets its connections finish in the background.
#[derive(Debug)]
pub struct HttpServer {
    addr: SocketAddr,
    shutdown: HttpShutdown,
    serving: JoinHandle<()>,
    disconnector: Disconnector,
}

/// What all connections of a listener share.
struct Shared {
    pages: Router,
    config: HttpConfig,
    connections: ConnectionLimit<Client>,
    in_progress: Arc<InProgress>,
    /// Whether the listener is bound to loopback.
    is_local: bool,
}

impl HttpShutdown {
    /// Returns when the listener shuts down. Cancel-safe.
    pub(crate) async fn requested(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|is_requested| *is_requested).await;
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.shutdown.0.send_replace(true);
    }
}

impl HttpServer {
    /// Serves `pages` on `listener`, which the caller has bound.
    pub(crate) fn start(
        listener: TcpListener,
        pages: Router,
        config: HttpConfig,
    ) -> io::Result<Self> {
        let addr = listener.local_addr()?;
        let shutdown = config.shutdown.clone();
        let connections = ConnectionLimit::default();
        let is_local = addr.ip().is_loopback();
        let in_progress = Arc::new(InProgress::new(config.connections_max));
        let shared = Arc::new(Shared { pages, config, connections, in_progress, is_local });
        let listener = Arc::new(listener.into());
        let disconnector = Disconnector::new(&listener);
        let serving = tasks::spawn(accept(listener, disconnector.clone(), shared));
        Ok(Self { addr, shutdown, serving, disconnector })
    }

    /// Returns a handle that can end all connections.
    pub fn disconnector(&self) -> Disconnector {
        self.disconnector.clone()
    }

    /// The bound address, with the actual port.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Accepts no more requests, and aborts those in progress after `timeout`.
    pub async fn shutdown_within(mut self, timeout: Duration) {
        self.shutdown.0.send_replace(true);
        if tokio::time::timeout(timeout, &mut self.serving).await.is_err() {
            self.serving.abort();
            // Wait for the task to end, whether it was aborted or not.
            let _ = (&mut self.serving).await;
        }
    }
}

/// Serves new connections until shutdown, and then lets those that are open finish.
async fn accept(listener: Arc<net::TcpListener>, disconnector: Disconnector, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    let watchdog = shared.config.supervisor.watch("serve HTTP clients");
    loop {
        while connections.try_join_next().is_some() {}
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shared.config.shutdown.requested() => break,
        };
        match accepted {
            Ok((mut stream, from)) => {
                if let Some(guard) =
                    watchdog.survive(|| shared.admit(from.ip().to_canonical())).flatten()
                {
                    disconnector.add(&mut stream);
                    let shared = Arc::clone(&shared);
                    let watchdog = watchdog.clone();
                    connections.spawn(async move {
                        watchdog.catch(serve(stream, guard, shared)).await;
                    });
                } else {
                    tracing::debug!(%from, "cannot admit an HTTP connection: all connections are busy");
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept HTTP connections");
                let now = std::time::Instant::now();
                shared.config.failures.note("accept HTTP connections", ACCEPT_PAUSE, now);
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

impl Shared {
    /// Admits a connection; none if even the reserve one is busy.
    fn admit(&self, ip: IpAddr) -> Option<SlotGuard<Client>> {
        let most = self.config.connections_max;
        let is_regular = |other: &Client| !other.is_reserve;
        let is_same_ip = |other: &Client| !other.is_reserve && other.ip == ip;
        let regular = Client { ip, is_reserve: false };
        let limits: [Limit<'_, Client>; 2] = [(&is_same_ip, most.div_ceil(2)), (&is_regular, most)];
        self.connections.admit(regular, &limits).or_else(|| {
            let reserve = Client { ip, is_reserve: true };
            self.connections.admit(reserve, &[(&|other| other.is_reserve, 1)])
        })
    }

    /// The response to a request that does not reach the pages.
    fn rejection(&self, client: Client, request: &Request<Incoming>) -> Option<Response<Body>> {
        let reject = self.config.error_response;
        if client.is_reserve && !self.config.urgent.contains(&request.uri().path()) {
            let reason = "too many requests at a time: try again later";
            let mut response = reject(StatusCode::SERVICE_UNAVAILABLE, reason);
            let headers = response.headers_mut();
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
            return Some(response);
        }
        // A proxy may have checked another one than the pages would use (RFC 9112, section 3.2).
        if request.headers().get_all(header::HOST).iter().count() > 1 {
            return Some(reject(StatusCode::BAD_REQUEST, "the request has several Host headers"));
        }
        let mut callers = request.headers().get_all(CLUSTER_HEADER).iter();
        if callers.any(|id| *id == self.config.cluster_id) {
            return Some(reject(StatusCode::FORBIDDEN, "a cluster cannot be its own worker"));
        }
        let exposure = self.config.exposure;
        let proxied = self.config.proxied.as_ref();
        let reason = origin_guard::rejection(self.is_local, exposure, proxied, request)?;
        Some(reject(StatusCode::FORBIDDEN, reason))
    }

    /// The target of a request without the path of `console.url`, if it has that. A proxy that removes the
    /// path itself usually also decodes `%2F`, which splits a name that contains a slash.
    fn unprefixed(&self, request: &Request<Incoming>) -> Option<Uri> {
        let url = self.config.proxied.as_ref()?;
        let host = request.headers().get(header::HOST)?.to_str().ok()?;
        let rest = request.uri().path_and_query()?.as_str().strip_prefix(url.path.as_str())?;
        if url.has_host(host) && rest.starts_with('/') { rest.parse().ok() } else { None }
    }
}

async fn serve(stream: TcpStream, guard: SlotGuard<Client>, shared: Arc<Shared>) {
    // Streamed responses are small, and clients wait for each.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY on an HTTP connection");
    }
    let config = &shared.config;
    let (stream, certificate) = match &config.tls {
        None => (Stream::Plain(stream), None),
        Some(tls) => {
            let from = guard.slot().key.ip;
            let accepting = async move {
                match tls {
                    HttpTls::Running(handshakes) => handshakes.accept(stream, from).await,
                    HttpTls::Starting(tls) => tls.accept(stream).await,
                }
            };
            let accepted = tokio::select! {
                accepted = tokio::time::timeout(config.header_timeout, accepting) => accepted,
                // Otherwise unfinished handshakes would hold any number of descriptors.
                () = guard.slot().evicted() => return,
            };
            match accepted {
                Ok(Ok((stream, certificate))) => {
                    (Stream::Tls(Box::new(stream.into())), certificate)
                }
                _ => return,
            }
        }
    };
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(config.header_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX);
    let slot = guard.slot();
    let io = TokioIo::new(Socket::new(stream, slot.clone(), config));
    let pages = TowerToHyperService::new(shared.pages.clone());
    let login = CurrentLogin::default();
    let certified = certificate.as_ref().and_then(|it| it.login.clone());
    let service = service_fn(|mut request: Request<Incoming>| {
        let requester = Requester::new(
            slot.clone(),
            shared.in_progress.clone(),
            login.clone(),
            certified.clone(),
        );
        request.extensions_mut().insert(requester.clone());
        if let Some(uri) = shared.unprefixed(&request) {
            *request.uri_mut() = uri;
        }
        let response = match shared.rejection(slot.key, &request) {
            Some(rejection) => Err(rejection),
            None => Ok(pages.call(request)),
        };
        async move {
            let response = match response {
                Ok(response) => response.await?,
                Err(rejection) => rejection,
            };
            Ok::<_, Infallible>(response.map(|body| ActiveBody { body, _requester: requester }))
        }
    });
    let mut connection = pin!(http.serve_connection(io, service));
    let serving = async {
        tokio::select! {
            served = connection.as_mut() => return served,
            () = config.shutdown.requested() => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    };
    let served = tokio::select! {
        // In this order, so that a request makes no progress after its login has ended.
        biased;
        () = login.ended() => {
            tracing::info!(peer = %slot.key.ip, "HTTP connection closed: its login has ended");
            return;
        }
        reason = certificate_ended(certificate.as_ref()) => {
            tracing::warn!(peer = %slot.key.ip, reason, "HTTP connection closed");
            return;
        }
        () = slot.evicted() => return,
        served = serving => served,
    };
    if let Err(error) = served {
        tracing::debug!(%error, "cannot serve an HTTP connection");
    }
}

/// The body of a response. Its request lasts until the whole body was passed on.
struct ActiveBody {
    body: Body,
    _requester: Requester,
}

impl HttpBody for ActiveBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
