//! The task that serves one lane to one peer: it connects, and sends the messages of the lane's outbox.
//!
//! After a network failure, TCP retransmits less and less often, so a connection may stay silent for as
//! long again as the failure lasted. This task therefore reconnects to a peer that has fallen silent.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::sync::{Mutex, watch};
use tokio::time::MissedTickBehavior;
use vltava_base::clock::Clock;
use vltava_base::supervisor::RESTART_PAUSE_MIN;
use vltava_client::security::random;
use vltava_client::stream::Stream;
use vltava_protocol::ids::NodeId;

use super::frame_writer::FrameWriter;
use super::hello::{self, ALREADY_RUNNING, HandshakeRejection, Hello, Purpose};
use super::identity::NodeIdentity;
use super::intake::SILENT_TIMEOUTS;
use super::outbox::{Lane, Outbox};
use super::{Expected, Peers};

/// A node sends at least this often, to show that it is alive.
pub(super) const PING_EVERY: Duration = Duration::from_millis(100);
/// Bounds of the pause between two attempts to connect.
const PAUSE_MIN: Duration = Duration::from_millis(50);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a node may take to send its first frame.
const FIRST_FRAME_MAX: Duration = Duration::from_secs(10);
/// How often to check for silence.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Connects to `node`, and reconnects after each failure. Runs until the task is aborted or this node stops.
pub(super) async fn run(
    peers: Weak<Peers>,
    node: NodeId,
    lane: Lane,
    outbox: Arc<Outbox>,
    mut address: watch::Receiver<String>,
) {
    let Some(watchdog) = peers.upgrade().map(|it| it.watchdog("send to other nodes")) else {
        return;
    };
    let link = Link { peers, node, lane, outbox };
    while watchdog.catch(keep_connected(&link, &mut address)).await.is_none() {
        link.outbox.close();
        // Elections need the link, so the pause does not grow.
        tokio::time::sleep(RESTART_PAUSE_MIN).await;
    }
}

async fn keep_connected(link: &Link, address: &mut watch::Receiver<String>) {
    let node = link.node;
    let lane = link.lane;
    let mut pause = PAUSE_MIN;
    let mut last_failure = String::new();
    loop {
        let Some((own, tls)) = link.peers.upgrade().map(|peers| (peers.own(), peers.tls.clone()))
        else {
            return;
        };
        let target = address.borrow_and_update().clone();
        let broker_epoch = own.broker_epoch;
        let directory_epoch = own.directory_epoch;
        let hello = Hello { to: Some(node), ..Hello::new(own, Purpose::Frames(lane)) };
        let dialed = hello::dial(&target, &hello, tls.as_ref()).await;
        let Some(peers) = link.peers.upgrade() else { return };
        let checked = dialed.and_then(|(stream, found)| {
            peers.check(&found, Expected::Node(node)).map(|()| (stream, found))
        });
        let clock = peers.clock.clone();
        // The task must not keep `Peers` alive while it waits.
        drop(peers);
        match checked {
            Ok((stream, found)) => {
                let lifetime = link.serve(stream, &found, &target, broker_epoch, clock).await;
                last_failure.clear();
                // If the connection is closed immediately, keep increasing the pause.
                if lifetime > PAUSE_MAX {
                    pause = PAUSE_MIN;
                }
            }
            Err(error) => {
                link.on_connect_failed(&error, &target, directory_epoch);
                let failure = error.to_string();
                let has_failed_repeatedly = pause > PAUSE_MIN * 4;
                if failure != last_failure && lane == Lane::Control && has_failed_repeatedly {
                    tracing::warn!(%node, address = target, failure, "cannot connect");
                    last_failure = failure;
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
            changed = address.changed() => if changed.is_err() { return },
        }
    }
}

/// One lane to one peer. It outlives the individual connections.
struct Link {
    peers: Weak<Peers>,
    node: NodeId,
    lane: Lane,
    outbox: Arc<Outbox>,
}

impl Link {
    /// Sends the messages of the outbox over a new connection, until the connection fails or the peer falls
    /// silent. Returns how long the connection was in use.
    async fn serve(
        &self,
        stream: Stream,
        identity: &NodeIdentity,
        address: &str,
        broker_epoch: u64,
        clock: Arc<Clock>,
    ) -> Duration {
        let node = self.node;
        let lane = self.lane;
        tracing::info!(%node, address, ?lane, "connected");
        let reached_at = stream.socket().peer_addr().ok();
        let (reader, writer) = tokio::io::split(stream);
        let writer = Arc::new(Mutex::new(FrameWriter::new(writer, broker_epoch, clock)));
        // Only this task sends chunks, because it throttles them.
        let inline = if lane == Lane::Chunks { Weak::new() } else { Arc::downgrade(&writer) };
        let memory_bytes = self.peers.upgrade().map_or(0, |peers| peers.resources.read().bytes());
        self.outbox.open(inline, lane.bytes_max(memory_bytes));
        self.on_connected(identity, address, reached_at);
        let begun = Instant::now();
        let failure = tokio::select! {
            failure = send_messages(reader, &writer, lane, &self.outbox, &self.peers) => failure,
            () = wait_for_silence(&self.peers, node) => io::ErrorKind::TimedOut.into(),
        };
        self.outbox.close();
        tracing::info!(%node, ?lane, %failure, "disconnected");
        begun.elapsed()
    }

    /// Records a new connection. The control link also clears an earlier rejection by the peer, and announces
    /// the partitions that this node leads.
    fn on_connected(&self, identity: &NodeIdentity, address: &str, reached_at: Option<SocketAddr>) {
        let Some(peers) = self.peers.upgrade() else { return };
        let is_control = self.lane == Lane::Control;
        if let Some(peer) = peers.nodes.read().get(&self.node) {
            *peer.reached_at.lock() = reached_at;
            if is_control {
                peer.on_reached(identity, address);
            }
        }
        if is_control {
            peers.on_response(self.node, None);
            self.outbox.announce(peers.leaders.announced_by(peers.own_id()));
        }
        peers.on_link_opened();
    }

    /// Records a failed attempt to connect. `sent_directory_epoch` is the epoch in the hello of that attempt.
    fn on_connect_failed(&self, error: &io::Error, address: &str, sent_directory_epoch: u64) {
        let rejection = error.get_ref().and_then(|it| it.downcast_ref::<HandshakeRejection>());
        let Some(peers) = self.peers.upgrade() else { return };
        let is_control = self.lane == Lane::Control;
        let is_hello_current = peers.own().directory_epoch == sent_directory_epoch;
        let is_rejected_as_old_copy = rejection.is_some_and(|it| it.is_old_copy);
        let should_record = if is_rejected_as_old_copy {
            // If a heartbeat with a higher epoch has overtaken the hello, the rejection proves nothing.
            is_hello_current
        } else {
            // Only the control link clears a rejection, so that of another link could stay forever.
            is_control
        };
        if should_record {
            peers.on_response(self.node, rejection);
        }
        // This also applies after a rejection: the address may now belong to a node of another cluster.
        // Only the expected node reports a stall, or another process of this node.
        let is_expected = |it: &HandshakeRejection| {
            it.disk_stall.is_some() || it.reason.starts_with(ALREADY_RUNNING)
        };
        if is_control && !rejection.is_some_and(is_expected) {
            peers.try_next_address(self.node, address);
        }
    }
}

/// Returns once the peer has been silent for too long, or this node has stopped.
async fn wait_for_silence(peers: &Weak<Peers>, node: NodeId) {
    let begun = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(peers) = peers.upgrade() else { return };
        let is_silent = match peers.last_heard(node).map(|heard| heard.at).filter(|at| *at > begun)
        {
            Some(at) => at.elapsed() > SILENT_TIMEOUTS * peers.timeout(),
            None => begun.elapsed() > FIRST_FRAME_MAX,
        };
        if is_silent && !peers.was_paused() {
            return;
        }
    }
}

/// Sends messages until the connection fails. Returns the error.
async fn send_messages(
    mut reader: ReadHalf<Stream>,
    writer: &Mutex<FrameWriter>,
    lane: Lane,
    outbox: &Outbox,
    peers: &Weak<Peers>,
) -> io::Error {
    // All links of a node start together. Avoid sending their pings at the same time.
    let first = tokio::time::Instant::now() + PING_EVERY * u32::from(random::<1>()[0]) / 256;
    let mut pings = tokio::time::interval_at(first, PING_EVERY);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_ping = tokio::select! {
            () = outbox.filled() => false,
            _ = pings.tick(), if lane == Lane::Control => true,
            // The other side sends nothing on this connection, but may close it.
            ended = reader.read_u8() => {
                return match ended {
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => error,
                    // This replaces the long error message of the TLS library.
                    Err(_) => io::ErrorKind::UnexpectedEof.into(),
                    Ok(_) => io::ErrorKind::InvalidData.into(),
                };
            }
        };
        let bytes = match send_frame(outbox, writer, is_ping).await {
            Ok(bytes) => bytes,
            Err(error) => return error,
        };
        if lane == Lane::Chunks && bytes > 0 {
            let Some(pause) = peers.upgrade().map(|peers| peers.pause_after(bytes)) else {
                continue;
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// Completes any write that another thread has started, and sends the next frame. Only a ping may be empty.
/// Returns the size of the frame in bytes.
pub(super) async fn send_frame(
    outbox: &Outbox,
    writer: &Mutex<FrameWriter>,
    is_ping: bool,
) -> io::Result<usize> {
    let mut writer = writer.lock().await;
    outbox.fill(&mut writer.frame);
    let is_empty = writer.frame.messages.is_empty() && writer.frame.leaders.is_empty();
    let bytes = if is_empty && !is_ping { 0 } else { writer.start() };
    writer.complete().await.map(|()| bytes)
}
