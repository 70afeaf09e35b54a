//! The connections to one URL: how they are opened, and kept between calls.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use vltava_base::tasks::{self, Task};
use vltava_client::http::connection::Connection as HttpConnection;
use vltava_metadata::workers::{Host, Permit, WorkerUrl};

use super::guard::Guard;

/// How long it may take to resolve a name, and then to connect to each address, including TLS.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The most addresses of a name that are tried for one call.
const ATTEMPTS_MAX: usize = 4;
/// How long the addresses of a name are kept.
const RESOLVED_MAX: Duration = Duration::from_secs(1);
/// An older connection gets no more calls. So calls follow changes in DNS, and none goes to a connection that
/// a firewall has forgotten.
const AGE_MAX: Duration = Duration::from_mins(1);

/// Opens and keeps connections. It never has more than there were calls at one time.
pub(super) struct ConnectionPool {
    pub(super) url: WorkerUrl,
    tls: TlsConnector,
    idle: Mutex<Vec<Connection>>,
    /// The addresses of the host, and until when they are valid. The lock is held during a lookup, since
    /// each one takes a thread.
    pub(super) resolved: tokio::sync::Mutex<Option<(Vec<SocketAddr>, Instant)>>,
}

/// A connection with HTTP/1.1. Dropping it closes it.
pub(super) struct Connection {
    pub(super) sender: SendRequest<Full<Bytes>>,
    opened: Instant,
    _task: Task,
}

impl ConnectionPool {
    pub(super) fn new(url: WorkerUrl, tls: TlsConnector) -> Self {
        Self { url, tls, idle: Mutex::default(), resolved: tokio::sync::Mutex::default() }
    }

    /// A connection of an earlier call that still seems to be open.
    pub(super) async fn take(&self) -> Option<Connection> {
        loop {
            let mut connection = {
                let mut idle = self.idle.lock();
                idle.retain(|connection| connection.opened.elapsed() < AGE_MAX);
                idle.pop()?
            };
            if let Ok(Ok(())) = timeout(CONNECT_MAX, connection.sender.ready()).await {
                return Some(connection);
            }
        }
    }

    /// Keeps a connection whose response was read to its end.
    pub(super) fn keep(&self, connection: Connection) {
        self.idle.lock().push(connection);
    }

    /// Connects to the first address of the host that is allowed, and accepts. The address that was checked
    /// is the one that is used: nothing resolves the name a second time.
    pub(super) async fn open(
        &self,
        rules: Option<(&Guard, &Permit)>,
    ) -> Result<Connection, String> {
        let host = &self.url.host;
        let addresses = timeout(CONNECT_MAX, self.resolve()).await;
        let addresses = addresses.unwrap_or_else(|_| Err("timed out".to_owned()));
        let addresses = addresses.map_err(|error| format!("cannot resolve {host}: {error}"))?;
        let mut rejection = None;
        let mut failures = Vec::new();
        for address in addresses {
            if let Some((guard, permit)) = rules
                && let Err(reason) = guard.check_address(permit, address).await
            {
                rejection.get_or_insert(reason);
                continue;
            }
            let error = match timeout(CONNECT_MAX, self.connect(address)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out".to_owned(),
            };
            failures.push(format!("cannot connect to {address}: {error}"));
            self.try_last(address).await;
            if failures.len() == ATTEMPTS_MAX {
                break;
            }
        }
        Err(failures.pop().or(rejection).unwrap_or_else(|| format!("{host} has no address")))
    }

    async fn resolve(&self) -> Result<Vec<SocketAddr>, String> {
        let name = match &self.url.host {
            Host::Address(address) => return Ok(vec![(*address, self.url.port).into()]),
            Host::Name(name) => name.as_str(),
        };
        let mut resolved = self.resolved.lock().await;
        if let Some((addresses, _)) = resolved.as_ref().filter(|(_, end)| Instant::now() < *end) {
            return Ok(addresses.clone());
        }
        let found = tokio::net::lookup_host((name, self.url.port)).await;
        let mut found: Vec<_> = found.map_err(|error| error.to_string())?.collect();
        if let Some((known, _)) = &*resolved {
            found.sort_by_key(|address| known.iter().position(|it| it == address));
        }
        Ok(resolved.insert((found, Instant::now() + RESOLVED_MAX)).0.clone())
    }

    /// Moves an address that has failed behind the others, so that later calls do not wait for it again.
    async fn try_last(&self, failed: SocketAddr) {
        if let Some((addresses, _)) = &mut *self.resolved.lock().await {
            addresses.sort_by_key(|address| *address == failed);
        }
    }

    async fn connect(&self, address: SocketAddr) -> std::io::Result<Connection> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let host = self.url.host.to_string();
        let tls = self.url.is_encrypted.then_some((&self.tls, host.as_str()));
        let HttpConnection { sender, driver } = HttpConnection::over(Box::new(socket), tls).await?;
        Ok(Connection { sender, opened: Instant::now(), _task: Task::new(tasks::spawn(driver)) })
    }
}
