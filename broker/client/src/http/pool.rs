//! Keeps connections for later requests to the same server.
//!
//! **Invariant:** a connection has no task of its own, and only its request drives it. So a request that is
//! dropped sends nothing more.

use std::io;
use std::time::Duration;

use hyper::Uri;
use hyper::http::response::Parts;
use hyper_util::client::proxy::matcher::Intercept;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::connection::{Connection, Response};
use super::outbound::TIMEOUT;

/// The most connections that are kept for all servers.
const IDLE_MAX: usize = 8;
/// An older connection is not used, because a server or a firewall may be about to drop it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(4);

/// Opens connections, and keeps the idle ones.
pub struct HttpPool {
    tls: TlsConnector,
    /// The newest is the last.
    idle: Mutex<Vec<IdleConnection>>,
}

struct IdleConnection {
    /// The URL of its last request.
    url: Uri,
    since: Instant,
    connection: Connection,
}

impl HttpPool {
    /// `tls` is for all servers with HTTPS.
    pub fn new(tls: TlsConnector) -> Self {
        Self { tls, idle: Mutex::default() }
    }

    /// Returns an idle connection to the server of a URL, or opens one. The server may close it at any time,
    /// so the caller must be able to repeat its request.
    pub async fn take(&self, url: &Uri, proxy: Option<Intercept>) -> io::Result<Connection> {
        match self.take_idle(url) {
            Some(connection) => Ok(connection),
            None => Connection::open(url, &self.tls, proxy, TIMEOUT).await,
        }
    }

    /// Keeps the connection of a response that has been read to its end, and returns the response's head.
    pub fn put(&self, url: Uri, response: Response) -> Parts {
        let (head, mut connection) = response.into_parts();
        let mut idle = self.idle.lock();
        if let Some(connection) = connection.take_if(|it| idle.len() < IDLE_MAX && it.is_ready()) {
            idle.push(IdleConnection { url, since: Instant::now(), connection });
        }
        head
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        self.idle.lock().clear();
    }

    fn take_idle(&self, url: &Uri) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain_mut(|it| it.since.elapsed() < IDLE_TIME_MAX && it.connection.is_ready());
        let is_same = |it: &IdleConnection| {
            it.url.scheme() == url.scheme() && it.url.authority() == url.authority()
        };
        let at = idle.iter().rposition(is_same)?;
        Some(idle.remove(at).connection)
    }
}
