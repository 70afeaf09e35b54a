//! The connections for requests to one node, which are reused. Otherwise each request would cost a TLS
//! handshake, and a local port for the next minute.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;
use vltava_base::resources::{Pool, Reservation};
use vltava_client::stream::Stream;
use vltava_metadata::security::Principal;

use crate::peers::identity::NodeIdentity;
use crate::peers::listener::{REQUEST_TIME_MAX, REQUESTS_MAX};

/// How long after its handshake a connection may start a request. So the checks of the handshake are recent,
/// and the listener does not close the connection as idle while a request is under way.
const AGE_MAX: Duration = Duration::from_secs(10);
const _: () = assert!(2 * AGE_MAX.as_millis() <= REQUEST_TIME_MAX.as_millis());

/// The two ends of a connection. After a change of either, it is not reused.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Ends {
    /// What this node says in the handshake. The listener takes it for the sender of each request.
    pub(super) own: NodeIdentity,
    pub(super) address: String,
    /// The directory id and the broker epoch of the other node. A machine that fails closes no connection.
    pub(super) process: Option<(String, u64)>,
}

/// A connection between two requests.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stream: Stream,
    ends: Ends,
    opened: Instant,
}

impl Connection {
    pub(super) fn new(stream: Stream, ends: Ends) -> Self {
        Self { stream, ends, opened: Instant::now() }
    }

    /// Nothing arrives between two requests, except the end of the connection.
    fn is_open(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        Pin::new(&mut self.stream).poll_read(&mut cx, &mut ReadBuf::new(&mut [0])).is_pending()
    }
}

/// Limits the connections of one purpose to one node, and keeps the idle ones.
#[derive(Debug)]
pub(in crate::peers) struct ConnectionPool {
    permits: Pool,
    /// The most recently used one last.
    idle: Mutex<Vec<Connection>>,
}

impl ConnectionPool {
    pub(in crate::peers) fn new(connections_max: usize) -> Self {
        Self { permits: Pool::new(connections_max), idle: Mutex::default() }
    }

    /// Waits until fewer than the maximum number of requests are under way. Principals take turns, so the
    /// backlog of one user is not ahead of the requests of other users, or of the node itself.
    pub(super) async fn permit(&self, principal: &Principal) -> Reservation {
        self.permits.of(Some(principal.to_string().as_str())).acquire(1).await
    }

    /// Takes a usable connection between these ends, and closes those that are not.
    pub(super) fn take(&self, ends: &Ends) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain_mut(|it| it.ends == *ends && it.opened.elapsed() < AGE_MAX && it.is_open());
        idle.pop()
    }

    /// Returns a connection whose response was read completely.
    pub(super) fn put(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < REQUESTS_MAX {
            idle.push(connection);
        }
    }

    pub(super) fn clear(&self) {
        self.idle.lock().clear();
    }
}
