//! Responds on the admin port and to other nodes while a disk that hangs blocks all threads of the runtime.
//!
//! Appends run on those threads, so they block once the file system blocks writes. The responder has its own
//! thread, and duplicates of the two listening sockets. It accepts connections only during such a stall.
//! It also disconnects the clients, which would otherwise wait for their own timeouts, if they have any.
//!
//! **Invariant:** it touches no file, and waits for nothing that the node's runtime may hold.

use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::watch;
use vltava_access::Node;
use vltava_access::listener::{Disconnector, Server};
use vltava_base::{host, tasks};
use vltava_client::net;
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::listeners::Listener;
use vltava_postgres::PostgresServer;
use vltava_security::tls::ListenerTls;
use vltava_web::admin;
use vltava_web::http::HttpServer;

use super::StartError;
use super::pages::Pages;
use super::tls::Tls;

/// The time between two checks. They are counted instead of the time, which also passes while the process is
/// suspended.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The responder begins once the disk is blocked, and the runtime has not run a task during this many checks.
const BLOCKED_CHECKS: u32 = 15;
/// It ends once the runtime has run a task before each of this many consecutive checks. A disk that is merely
/// slow blocks the runtime again at once.
const RUNNING_CHECKS: u32 = 3;
/// While only some threads are blocked, the node still serves other partitions. So it disconnects its
/// clients again only after this many checks, and twice as many each time: a client that finds no other
/// leader returns, and blocks one more thread.
const DISCONNECT_CHECKS_MIN: u64 = 25;
/// The response of the admin port. Anybody can read it, so it has no path.
const RESPONSE: &str =
    "the disk has stalled, so this node cannot serve requests; another node has the details";

/// Duplicates of the sockets on which the responder may accept connections.
#[derive(Debug)]
pub(super) struct Sockets {
    admin: Option<TcpListener>,
    peers: Option<TcpListener>,
}

impl Sockets {
    pub(super) fn duplicate(
        admin: Option<&tokio::net::TcpListener>,
        peers: Option<&net::TcpListener>,
    ) -> Result<Self, StartError> {
        let peers = peers.and_then(|listener| match listener {
            net::TcpListener::System(listener) => Some(listener),
            net::TcpListener::Simulated(_) => None,
        });
        let duplicate = |listener: &tokio::net::TcpListener| {
            listener.as_fd().try_clone_to_owned().map(TcpListener::from).map_err(StartError::Thread)
        };
        let (admin, peers) = (admin.map(duplicate).transpose()?, peers.map(duplicate).transpose()?);
        Ok(Self { admin, peers })
    }
}

/// The thread of the responder. Dropping this ends it, and closes its sockets.
#[derive(Debug)]
pub(super) struct StallResponder(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl StallResponder {
    /// Starts the thread, unless the node has neither socket, or is simulated.
    pub(super) fn start(
        node: &Arc<Node>,
        sockets: Sockets,
        servers: &[(Arc<Listener>, Server)],
        pages: &Pages,
        tls: &Tls,
    ) -> Result<Self, StartError> {
        if host::is_simulated() || sockets.admin.is_none() && sockets.peers.is_none() {
            return Ok(Self(None));
        }
        let (stop, stopped) = mpsc::channel();
        let mut clients: Vec<_> = servers.iter().map(|(_, server)| server.disconnector()).collect();
        clients.extend(pages.postgres.iter().map(PostgresServer::disconnector));
        clients.extend(pages.rest.iter().chain(&pages.registry).map(HttpServer::disconnector));
        let responder =
            Responder { node: node.clone(), sockets, clients, tls: tls.http.clone(), stopped };
        let watchdog = node.supervisor.watch("report a stall of its disk");
        let run = move || {
            while responder.await_blocked_runtime() {
                if let Some(Err(error)) = watchdog.survive(|| responder.respond()) {
                    tracing::error!(%error, "cannot respond while the disk blocks this node");
                }
            }
        };
        let thread = std::thread::Builder::new().name("stall-responder".to_owned()).spawn(run);
        Ok(Self(Some((stop, thread.map_err(StartError::Thread)?))))
    }
}

impl Drop for StallResponder {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

struct Responder {
    node: Arc<Node>,
    sockets: Sockets,
    /// One for each port of clients, except the admin port.
    clients: Vec<Disconnector>,
    tls: Option<Arc<ListenerTls>>,
    /// Disconnected when the node stops.
    stopped: mpsc::Receiver<()>,
}

impl Responder {
    /// Returns false if the node stops first.
    fn await_blocked_runtime(&self) -> bool {
        let mut probe = None;
        let mut blocked_checks = 0;
        let (mut stalled_checks, mut disconnect_at) = (0, 0);
        while self.stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let health = self.node.partitions.log_dir().health();
            stalled_checks += 1;
            if !health.blocks_requests() {
                (stalled_checks, disconnect_at) = (0, 0);
            } else if stalled_checks >= disconnect_at {
                disconnect_at = 2 * disconnect_at + DISCONNECT_CHECKS_MIN;
                let connections = self.disconnect_clients();
                if connections > 0 {
                    tracing::warn!(
                        connections,
                        "disconnected the clients, because the disk blocks requests"
                    );
                }
            }
            // A node whose disk works gets no tasks from here.
            if health.blocked_for.is_zero() && probe.is_none() {
                continue;
            }
            if probe.get_or_insert_with(|| self.probe()).is_finished() {
                probe = None;
                blocked_checks = 0;
                continue;
            }
            blocked_checks += 1;
            if blocked_checks >= BLOCKED_CHECKS && health.is_blocked() {
                return true;
            }
        }
        false
    }

    /// Serves both sockets until the runtime runs again, or the node stops.
    fn respond(&self) -> io::Result<()> {
        let Self { node, sockets, tls, .. } = self;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let listen = |socket: &TcpListener| tokio::net::TcpListener::from_std(socket.try_clone()?);
        runtime.block_on(async {
            let (_, response) = watch::channel(RESPONSE.to_owned());
            let serve = |socket| {
                admin::start_unavailable(listen(socket)?, &node.config, tls.clone(), response)
            };
            let _admin = sockets.admin.as_ref().map(serve).transpose()?;
            if let Some(socket) = &sockets.peers {
                let reported = node.clone();
                let stall = move || {
                    let is_known = reported.metadata.image().version >= ClusterVersion::V7;
                    reported.partitions.disk_stall().filter(|_| is_known)
                };
                // It ends with this thread's runtime.
                drop(tasks::spawn(node.peers.clone().report_disk_stall(listen(socket)?, stall)));
            }
            tracing::error!("the disk blocks all threads of this node, which serves no requests");
            self.await_running_runtime().await;
            tracing::warn!("the disk no longer blocks this node");
            Ok(())
        })
    }

    async fn await_running_runtime(&self) {
        let mut probe = self.probe();
        let mut running_checks = 0;
        while running_checks < RUNNING_CHECKS
            && self.stopped.try_recv() == Err(mpsc::TryRecvError::Empty)
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if probe.is_finished() {
                probe = self.probe();
                running_checks += 1;
            } else {
                running_checks = 0;
                self.disconnect_clients();
            }
        }
    }

    /// Makes the clients turn to another node. Returns the number of ended connections.
    /// The clients of a single node have no other, and keep their requests.
    fn disconnect_clients(&self) -> usize {
        if self.node.metadata.image().brokers.len() < 2 {
            return 0;
        }
        self.clients.iter().map(Disconnector::disconnect_all).sum()
    }

    /// Gives the node's runtime a task that does nothing.
    fn probe(&self) -> tokio::task::JoinHandle<()> {
        tasks::spawn_on(self.node.peers.runtime(), async {})
    }
}
