//! A listener for Kafka or PostgreSQL clients: accepts connections, limits their number, and closes them at
//! shutdown.
//!
//! One task accepts connections, and owns and joins the tasks that serve them. A front end passes in the
//! function that serves a connection, so this module knows no protocol. If file descriptors run out,
//! accepting pauses, while existing connections continue.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::net::sockopt::{
    set_ipv6_v6only, set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl,
};
use tokio::net::TcpSocket;
use tokio::sync::{Mutex, MutexGuard, Notify, watch};
use tokio::task::{Id, JoinHandle, JoinSet};
use tracing::{debug, error, info, warn};
use vltava_base::limits::connections::{ConnectionLimit, SlotGuard};
use vltava_base::limits::quotas::ClientQuotas;
use vltava_base::supervisor::{Supervisor, Watchdog};
use vltava_base::tasks;
use vltava_base::telemetry::failures::Failures;
use vltava_base::telemetry::metrics::ConnectionMetrics;
pub use vltava_client::net::{Disconnector, TcpListener, TcpStream};
use vltava_metadata::config::value::ConnectionsPerIp;
use vltava_metadata::limits::{Exceeded, UserLimits};
use vltava_metadata::security::{Caller, Principal};

use self::users::{Counted, UserConnections};
use crate::Access;
use crate::handshakes::Handshakes;

mod users;

/// Connections the kernel completes before they are accepted.
const BACKLOG: u32 = 1024;
/// The pause after an accept has failed for lack of file descriptors or memory.
const ACCEPT_PAUSE_MS: u64 = 100;
/// Extra time before connections are aborted at shutdown. Each one limits its own drain, but one
/// that hangs cannot.
const DRAIN_GRACE: Duration = Duration::from_millis(100);
/// The maximum number of clients that are logging in at the same time.
const UNAUTHENTICATED_MAX: usize = 10_000;
/// One such client is allowed for this many bytes of `memory.bytes`.
const MEMORY_PER_UNAUTHENTICATED: usize = 1 << 20;
/// The time before and between the probes of [`keep_alive`].
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The maximum length of a client id in log lines, in characters.
const CLIENT_ID_CHARS_MAX: usize = 100;

/// Serves one connection to its end.
pub type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The limits on the number of connections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// `max.connections`: further ones are not accepted yet (`ConnectionQuotas.waitForConnectionSlot`).
    pub connections_max: usize,
    /// `max.connections.per.ip`: further ones are closed immediately.
    pub connections_per_ip_max: usize,
    /// `max.connections.per.ip.overrides`.
    pub overrides: ConnectionsPerIp,
}

impl Limits {
    fn of(&self, ip: IpAddr) -> usize {
        // An IPv4 client may appear with an IPv6 address if the listener is bound to all addresses.
        self.overrides.of(ip.to_canonical()).unwrap_or(self.connections_per_ip_max)
    }
}

/// The client of a connection, for log lines and handlers.
#[derive(Debug)]
pub struct ClientConnection {
    /// The number of the connection, counted per listener since its start.
    pub connection: u64,
    /// The client's address.
    pub addr: SocketAddr,
    /// The local address that the client connected to.
    pub local: SocketAddr,
    client_id: OnceLock<Box<str>>,
    /// Whether the client has logged in.
    logged_in: watch::Sender<bool>,
    /// Whether the login was revoked.
    revoked: watch::Sender<bool>,
    /// Locked while a request may revoke the login of its own connection.
    revoking: Mutex<()>,
    /// Whether the client has closed its side.
    ended: watch::Sender<bool>,
    /// The connections of its listener, and its place among them once its user is known.
    users: Arc<UserConnections>,
    counted: OnceLock<Counted>,
    /// Notified if its user has too many connections.
    rejected: Notify,
}

/// Signals the server's shutdown to requests in progress. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Shutdown(watch::Receiver<Option<Duration>>);

/// What a listener requires of its clients.
#[derive(Clone, Debug, Default)]
pub struct ListenerSecurity {
    /// Set if the listener uses TLS.
    pub tls: Option<Handshakes>,
    pub needs_login: bool,
    /// How long a client may take for the TLS handshake and the login.
    pub login_timeout: Duration,
    /// The number of clients that are logging in is derived from [`UserLimits::memory_bytes`].
    pub limits: Arc<UserLimits>,
    /// Limits the rate of new connections (KIP-612).
    pub quotas: Option<Arc<ClientQuotas>>,
    /// Where the listener notes that it cannot accept connections.
    pub failures: Arc<Failures>,
    /// Where it reports panics. Each closes only its connection.
    pub supervisor: Arc<Supervisor>,
}

/// A running listener. Dropping it aborts its connections; [`Self::shutdown_within`] lets them finish.
#[derive(Debug)]
pub struct Server {
    addr: SocketAddr,
    /// Starts the shutdown, with the grace period for the connections.
    end: watch::Sender<Option<Duration>>,
    accepting: JoinHandle<()>,
    disconnector: Disconnector,
}

/// Binds `addr` early, so that a port in use is detected before anything else starts. Port 0
/// selects a free port. `[::]` means all addresses of both families, or those of IPv4 on a machine without
/// IPv6.
pub fn bind(addr: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    bind_with(addr, TcpSocket::new_v6)
}

fn bind_with(
    mut addr: SocketAddr,
    new_v6: fn() -> io::Result<TcpSocket>,
) -> io::Result<tokio::net::TcpListener> {
    let socket = if addr.is_ipv4() {
        TcpSocket::new_v4()?
    } else if addr.ip() != Ipv6Addr::UNSPECIFIED {
        new_v6()?
    } else if let Ok(socket) = new_v6() {
        // The default depends on the system and its settings.
        set_ipv6_v6only(&socket, false)?;
        socket
    } else {
        info!(port = addr.port(), "IPv6 is not available, so this port accepts only IPv4");
        addr.set_ip(Ipv4Addr::UNSPECIFIED.into());
        TcpSocket::new_v4()?
    };
    // Connections of an earlier process in TIME_WAIT must not block the port.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

impl ClientConnection {
    /// A client whose id is not known yet.
    pub fn new(connection: u64, addr: SocketAddr, local: SocketAddr) -> Self {
        Self {
            connection,
            addr,
            local,
            client_id: OnceLock::new(),
            logged_in: watch::Sender::new(false),
            revoked: watch::Sender::new(false),
            revoking: Mutex::new(()),
            ended: watch::Sender::new(false),
            users: Arc::default(),
            counted: OnceLock::new(),
            rejected: Notify::new(),
        }
    }

    /// Counts the connection for its user, once. If that has too many, this never completes, and the
    /// connection is closed without a response: clients retry after that, but not after a failed login.
    pub async fn count_for(&self, access: &Access, user: &Arc<str>) {
        if self.try_count_for(access, user).is_err() {
            self.rejected.notify_one();
            std::future::pending::<()>().await;
        }
    }

    /// Like [`Self::count_for`], for a protocol that has an error for too many connections.
    pub fn try_count_for(&self, access: &Access, user: &Arc<str>) -> Result<(), Exceeded> {
        let principal = Principal::User(Arc::clone(user));
        let access = access.acting_as(Caller { principal, host: self.addr.ip().to_canonical() });
        let sender = access.sender();
        if sender.is_limited && self.counted.get().is_none() {
            let counted = self.users.admit(access.limits(), sender.user)?;
            self.counted.get_or_init(|| counted);
        }
        Ok(())
    }

    /// Marks the client as logged in.
    pub fn log_in(&self) {
        self.logged_in.send_replace(true);
    }

    /// Completes when the client has logged in.
    async fn logged_in(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.logged_in.subscribe().wait_for(|logged_in| *logged_in).await;
    }

    /// Closes the connection, because its user was deleted or has a new password.
    pub fn revoke(&self) {
        self.revoked.send_replace(true);
    }

    /// Keeps the connection open until the guard is dropped, so that users who change their own password get
    /// the response. No other request may be in progress.
    pub async fn delay_revocation(&self) -> MutexGuard<'_, ()> {
        self.revoking.lock().await
    }

    /// Completes when the login is revoked.
    async fn revoked(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.revoked.subscribe().wait_for(|revoked| *revoked).await;
        drop(self.revoking.lock().await);
    }

    /// Stores the client id of the first request that has one.
    pub fn set_client_id(&self, client_id: &str) {
        if self.client_id.get().is_none() {
            let shown: String = client_id.chars().take(CLIENT_ID_CHARS_MAX).collect();
            let _ = self.client_id.set(shown.into());
        }
    }

    /// Notes that the client has closed its side.
    pub fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Completes when the client has closed its side.
    pub async fn ended(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
    }

    /// Whether [`Self::ended`] would complete at once.
    pub fn has_ended(&self) -> bool {
        *self.ended.borrow()
    }

    /// The client id; empty if unknown.
    pub fn client_id(&self) -> &str {
        self.client_id.get().map_or("", |id| id)
    }
}

impl Shutdown {
    /// Completes when the server shuts down or is dropped.
    pub async fn requested(&self) {
        let mut signal = self.0.clone();
        // An error means that the sender was dropped, which is a shutdown, too.
        let _ = signal.wait_for(Option::is_some).await;
    }

    /// Whether [`Self::requested`] would complete at once.
    pub fn is_requested(&self) -> bool {
        self.0.borrow().is_some() || self.0.has_changed().is_err()
    }

    /// How long the connections may take to end; zero if the server was dropped.
    fn grace(&self) -> Duration {
        self.0.borrow().unwrap_or_default()
    }
}

impl Server {
    /// Serves `listener`. `serve` is called for each connection. If the limits are lowered later,
    /// existing connections stay open.
    pub fn start(
        listener: impl Into<TcpListener>,
        limits: watch::Receiver<Limits>,
        metrics: ConnectionMetrics,
        security: ListenerSecurity,
        serve: impl Fn(TcpStream, Arc<ClientConnection>, Shutdown) -> Serving + Send + 'static,
    ) -> io::Result<Self> {
        let listener = Arc::new(listener.into());
        let addr = listener.local_addr()?;
        let disconnector = Disconnector::new(&listener);
        let (end, signal) = watch::channel(None);
        let shutdown = Shutdown(signal);
        let acceptor = Acceptor {
            watchdog: security.supervisor.watch("serve clients"),
            limits,
            metrics,
            security,
            unauthenticated_limit: ConnectionLimit::default(),
            users: Arc::default(),
            shutdown: shutdown.clone(),
            connections: JoinSet::new(),
            disconnector: disconnector.clone(),
            addresses: HashMap::new(),
            per_ip: HashMap::new(),
            accepted: 0,
        };
        let accepting = tasks::spawn(acceptor.run(listener, serve));
        Ok(Self { addr, end, accepting, disconnector })
    }

    /// Returns a handle that can end all connections.
    pub fn disconnector(&self) -> Disconnector {
        self.disconnector.clone()
    }

    /// The bound address, with the actual port.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Stops accepting connections and reading requests. Requests in progress get a response, if they
    /// complete within `grace`. Returns when all connections are closed.
    pub async fn shutdown_within(self, grace: Duration) {
        let _ = self.end.send(Some(grace));
        if let Err(failure) = self.accepting.await {
            error!(%failure, "the accept task failed");
        }
    }
}

/// The state of the accepting task.
struct Acceptor {
    watchdog: Watchdog,
    limits: watch::Receiver<Limits>,
    security: ListenerSecurity,
    /// Connections that still have to log in, by client address.
    unauthenticated_limit: ConnectionLimit<IpAddr>,
    users: Arc<UserConnections>,
    metrics: ConnectionMetrics,
    shutdown: Shutdown,
    connections: JoinSet<()>,
    disconnector: Disconnector,
    addresses: HashMap<Id, IpAddr>,
    per_ip: HashMap<IpAddr, usize>,
    accepted: u64,
}

impl Acceptor {
    async fn run(
        mut self,
        listener: Arc<TcpListener>,
        serve: impl Fn(TcpStream, Arc<ClientConnection>, Shutdown) -> Serving + Send,
    ) {
        let shutdown = self.shutdown.clone();
        let watchdog = self.watchdog.clone();
        let mut signal = std::pin::pin!(shutdown.requested());
        loop {
            let connections_max = self.limits.borrow().connections_max;
            self.users.set_max(connections_max);
            let has_capacity = self.connections.len() < connections_max;
            tokio::select! {
                () = &mut signal => break,
                Some(ended) = self.connections.join_next_with_id() => {
                    let id = ended.map_or_else(|failed| failed.id(), |(id, ())| id);
                    watchdog.survive(|| self.forget(id));
                }
                () = changed(&mut self.limits) => {}
                accepted = listener.accept(), if has_capacity => match accepted {
                    Ok((socket, mut addr)) => {
                        // On `[::]`, a client with IPv4 has an address such as `::ffff:10.0.0.1`.
                        addr.set_ip(addr.ip().to_canonical());
                        let pause = watchdog.survive(|| {
                            let (delay, pause) = self.charge(addr)?;
                            self.admit(socket, addr, delay, &serve);
                            Some(pause)
                        });
                        sleep_unless_zero(pause.flatten().unwrap_or_default()).await;
                    }
                    Err(error) => pause_after(&error, &self.security.failures).await,
                },
            }
        }
        drop(listener);
        info!(connections = self.connections.len(), "draining client connections");
        let drained = async { while self.connections.join_next().await.is_some() {} };
        let limit = shutdown.grace() + DRAIN_GRACE;
        if tokio::time::timeout(limit, drained).await.is_err() {
            warn!("client connections did not drain in time");
            self.connections.shutdown().await;
        }
    }

    /// Charges a new connection to the quotas. Returns how long it must wait, and how long the listener must,
    /// each at most about a second; `None` if its address is too far over its rate.
    fn charge(&self, addr: SocketAddr) -> Option<(Duration, Duration)> {
        let Some(quotas) = &self.security.quotas else { return Some(Default::default()) };
        let Some(delay) = quotas.admit_address(addr.ip()) else {
            self.metrics.rejected.inc();
            return None;
        };
        Some((delay, quotas.admit_connection()))
    }

    fn admit(
        &mut self,
        mut socket: TcpStream,
        addr: SocketAddr,
        delay: Duration,
        serve: &impl Fn(TcpStream, Arc<ClientConnection>, Shutdown) -> Serving,
    ) {
        let of_ip = self.per_ip.get(&addr.ip()).copied().unwrap_or(0);
        if of_ip >= self.limits.borrow().of(addr.ip()) {
            self.metrics.rejected.inc();
            debug!(peer = %addr, "connection rejected: too many connections from this address");
            return;
        }
        let local = match set_up(&socket) {
            Ok(local) => local,
            Err(error) => {
                debug!(peer = %addr, %error, "connection closed before it was served");
                return;
            }
        };
        let Ok(unauthenticated) = self.admit_unauthenticated(addr.ip()) else {
            self.metrics.rejected.inc();
            debug!(peer = %addr, "connection rejected: too many unauthenticated connections");
            return;
        };
        self.accepted += 1;
        self.metrics.accepted.inc();
        let users = Arc::clone(&self.users);
        let peer = Arc::new(ClientConnection {
            users,
            ..ClientConnection::new(self.accepted, addr, local)
        });
        self.disconnector.add(&mut socket);
        let serving = serve(socket, Arc::clone(&peer), self.shutdown.clone());
        self.metrics.open.inc();
        let connections_max = self.limits.borrow().connections_max;
        if self.connections.len() + 1 == connections_max {
            warn!(connections = connections_max, "max.connections reached; new connections wait");
        }
        let metrics = self.metrics.clone();
        let login_timeout = self.security.login_timeout;
        let watchdog = self.watchdog.clone();
        let task = self.connections.spawn(async move {
            let serving = async {
                sleep_unless_zero(delay).await;
                watchdog.catch(serving).await;
            };
            tokio::select! {
                () = serving => {}
                // The limit has logged it.
                () = peer.rejected.notified() => {
                    metrics.rejected.inc();
                }
                cause = login_expired(&peer, unauthenticated, login_timeout) => {
                    metrics.closed_for_cause.inc();
                    warn!(peer = %addr, client_id = peer.client_id(), %cause, "connection closed");
                }
            }
        });
        self.addresses.insert(task.id(), addr.ip());
        *self.per_ip.entry(addr.ip()).or_default() += 1;
    }

    /// Reserves a slot for a client that must log in. Such clients have a quarter of all connections, but
    /// only half of those that the others leave, so that accepting never stops for them. One address has at
    /// most half of the slots. If none is free, the address with the most loses its longest idle connection.
    /// A TLS handshake counts as a login.
    fn admit_unauthenticated(
        &self,
        ip: IpAddr,
    ) -> Result<Option<SlotGuard<IpAddr>>, TooManyUnauthenticated> {
        if !self.security.needs_login && self.security.tls.is_none() {
            return Ok(None);
        }
        let all = self.limits.borrow().connections_max;
        let others = self.connections.len().saturating_sub(self.unauthenticated_limit.count());
        let most = (all / 4).min(all.saturating_sub(others) / 2);
        let by_memory = self.security.limits.memory_bytes() / MEMORY_PER_UNAUTHENTICATED;
        let most = most.min(by_memory).clamp(2, UNAUTHENTICATED_MAX);
        let is_same: &dyn Fn(&IpAddr) -> bool = &|other| *other == ip;
        let admitted =
            self.unauthenticated_limit.admit(ip, &[(is_same, most / 2), (&|_| true, most)]);
        admitted.map(Some).ok_or(TooManyUnauthenticated)
    }

    fn forget(&mut self, connection: Id) {
        self.metrics.open.dec();
        let ip = self.addresses.remove(&connection).expect("every task was entered");
        let count = self.per_ip.get_mut(&ip).expect("an address is counted while it has a task");
        *count -= 1;
        if *count == 0 {
            self.per_ip.remove(&ip);
        }
    }
}

/// There is no slot for another client that must log in.
struct TooManyUnauthenticated;

/// Completes when the connection must be closed: the client takes too long to log in, others need its slot,
/// or its login was revoked. Returns the reason.
async fn login_expired(
    peer: &ClientConnection,
    unauthenticated: Option<SlotGuard<IpAddr>>,
    timeout: Duration,
) -> &'static str {
    if let Some(unauthenticated) = unauthenticated {
        tokio::select! {
            () = peer.logged_in() => {}
            () = unauthenticated.slot().evicted() => return "too many unauthenticated connections",
            () = tokio::time::sleep(timeout) => {
                return "authentication timed out (connection.authentication.timeout.ms)";
            }
        }
    }
    peer.revoked().await;
    "the user was deleted, its password has changed, or the key of its token was withdrawn"
}

/// A timer would wait for the next millisecond.
async fn sleep_unless_zero(time: Duration) {
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

/// Lets the kernel close a silent connection whose client has vanished.
pub fn keep_alive(socket: &TcpStream) -> io::Result<()> {
    let Some(socket) = socket.system() else { return Ok(()) };
    set_tcp_keepidle(socket, KEEPALIVE_INTERVAL)?;
    set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    Ok(set_socket_keepalive(socket, true)?)
}

/// Configures an accepted socket, and returns its local address.
fn set_up(socket: &TcpStream) -> io::Result<SocketAddr> {
    socket.set_nodelay(true)?;
    socket.local_addr()
}

/// Completes when the limits change; never, if the sender was dropped. Cancel-safe.
async fn changed(limits: &mut watch::Receiver<Limits>) {
    if limits.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Pauses after a failed accept, so that other connections can end. An error of a single connection
/// needs no pause.
async fn pause_after(error: &io::Error, failures: &Failures) {
    let of_one = [
        io::ErrorKind::ConnectionAborted,
        io::ErrorKind::ConnectionReset,
        io::ErrorKind::Interrupted,
    ];
    if of_one.contains(&error.kind()) {
        debug!(%error, "connection closed before it was accepted");
        return;
    }
    warn!(%error, "cannot accept connections; retrying");
    let pause = Duration::from_millis(ACCEPT_PAUSE_MS);
    failures.note("accept connections of clients", pause, Instant::now());
    tokio::time::sleep(pause).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wildcard_of_ipv6_accepts_ipv4_with_and_without_ipv6() {
        let without_ipv6: fn() -> io::Result<TcpSocket> =
            || Err(rustix::io::Errno::AFNOSUPPORT.into());
        let all = "[::]:0".parse().unwrap();
        for listener in [bind(all), bind_with(all, without_ipv6)] {
            let listener = listener.unwrap();
            TcpStream::connect(("127.0.0.1", listener.local_addr().unwrap().port())).await.unwrap();
        }
        assert!(bind_with("[::1]:0".parse().unwrap(), without_ipv6).is_err());
    }

    #[test]
    fn log_lines_show_a_bounded_client_id() {
        let addr = "127.0.0.1:1".parse().unwrap();
        let peer = ClientConnection::new(1, addr, addr);
        assert_eq!(peer.client_id(), "");
        peer.set_client_id(&"x".repeat(1000));
        peer.set_client_id("second");
        assert_eq!(peer.client_id().len(), CLIENT_ID_CHARS_MAX);
    }

    #[tokio::test]
    async fn an_accepted_socket_sends_at_once() {
        let listener = TcpListener::bind_with("127.0.0.1:0".parse().unwrap(), bind).unwrap();
        let local = listener.local_addr().unwrap();
        let client = TcpStream::connect(local).await.unwrap();
        let (socket, peer) = listener.accept().await.unwrap();
        assert_eq!((peer, set_up(&socket).unwrap()), (client.local_addr().unwrap(), local));
        assert!(socket.system().unwrap().nodelay().unwrap());
    }
}
