//! The task for one lane to one node: connects, and sends the messages of the outbox.
//!
//! After a network failure, TCP retransmits less and less often, so a connection may stay silent for as
//! long again as the failure lasted. So this task reconnects to a node that has fallen silent.

use std::io::{self, IoSlice};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use vltava_client::security::random;
use vltava_client::stream::Stream;
use vltava_protocol::ids::NodeId;
use vltava_replication::codec::{PeerFrame, encode};

use super::hello::{self, Hello, Purpose, Refusal};
use super::intake::SILENT_TIMEOUTS;
use super::outbox::{Lane, Outbox};
use super::{Expected, Peers};

/// A node sends at least this often, to show that it is alive.
pub(super) const PING_EVERY: Duration = Duration::from_millis(100);
/// Bounds of the pause between two attempts to connect.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a socket may accept no data, and how long a node may take to send its first frame.
const STALL_MAX: Duration = Duration::from_secs(10);
/// How often to check for silence.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of buffers per write.
const SLICES_MAX: usize = 64;

/// Runs until the task is aborted or the node stops.
pub(super) async fn run(
    peers: Weak<Peers>,
    node: NodeId,
    lane: Lane,
    outbox: Arc<Outbox>,
    mut address: watch::Receiver<String>,
) {
    let (mut pause, mut last_failure) = (PAUSE_MIN, String::new());
    loop {
        let Some((own, tls)) = peers.upgrade().map(|peers| (peers.own(), peers.tls.clone())) else {
            return;
        };
        let target = address.borrow_and_update().clone();
        let (broker_epoch, directory_epoch) = (own.broker_epoch, own.directory_epoch);
        let dialed =
            hello::dial(&target, &Hello::new(own, Purpose::Frames(lane)), tls.as_ref()).await;
        let Some(expecting) = peers.upgrade() else { return };
        let checked = dialed.and_then(|(stream, found)| {
            expecting.check(&found, Expected::Node(node)).map(|()| stream)
        });
        drop(expecting);
        match checked {
            Ok(stream) => {
                tracing::info!(%node, address = target, ?lane, "connected");
                outbox.open();
                if lane == Lane::Control
                    && let Some(peers) = peers.upgrade()
                {
                    peers.on_answer(node, None);
                    outbox.announce(peers.leaders.announced_by(peers.own_id()));
                }
                let begun = Instant::now();
                let failure = tokio::select! {
                    failure = carry(stream, broker_epoch, lane, &outbox, &peers) => failure,
                    () = silence(&peers, node) => io::ErrorKind::TimedOut.into(),
                };
                outbox.close();
                tracing::info!(%node, ?lane, %failure, "disconnected");
                last_failure.clear();
                // If the connection is closed immediately, keep increasing the pause.
                if begun.elapsed() > PAUSE_MAX {
                    pause = PAUSE_MIN;
                }
            }
            Err(error) => {
                let refusal = error.get_ref().and_then(|it| it.downcast_ref::<Refusal>());
                if let Some(peers) = peers.upgrade() {
                    // A heartbeat with a higher epoch may have overtaken this hello.
                    let is_late = peers.own().directory_epoch != directory_epoch;
                    let is_old_copy = refusal.is_some_and(|it| it.is_old_copy);
                    // Only the control link clears a refusal, so that of another link could stay forever.
                    let counts = if is_old_copy { !is_late } else { lane == Lane::Control };
                    if counts {
                        peers.on_answer(node, refusal);
                    }
                }
                let failure = error.to_string();
                if failure != last_failure && lane == Lane::Control && pause > PAUSE_MIN * 4 {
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

/// Returns once the node has been silent for too long.
async fn silence(peers: &Weak<Peers>, node: NodeId) {
    let begun = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(peers) = peers.upgrade() else { return };
        let is_silent = match peers.last_heard(node).map(|heard| heard.at).filter(|at| *at > begun)
        {
            Some(at) => at.elapsed() > SILENT_TIMEOUTS * peers.timeout(),
            None => begun.elapsed() > STALL_MAX,
        };
        if is_silent && !peers.was_paused() {
            return;
        }
    }
}

/// Sends messages until the connection fails. Returns the error.
async fn carry(
    stream: Stream,
    broker_epoch: u64,
    lane: Lane,
    outbox: &Outbox,
    peers: &Weak<Peers>,
) -> io::Error {
    let Some(clock) = peers.upgrade().map(|peers| peers.clock.clone()) else {
        return io::ErrorKind::NotConnected.into();
    };
    let (mut reader, mut writer) = tokio::io::split(stream);
    // All links of a node start together. Avoid sending their pings at the same time.
    let mut pause = PING_EVERY * u32::from(random::<1>()[0]) / 256;
    loop {
        tokio::select! {
            () = outbox.filled() => {}
            () = tokio::time::sleep(pause), if lane == Lane::Control => pause = PING_EVERY,
            // The other side sends nothing on this connection, but may close it.
            ended = reader.read_u8() => {
                return match ended {
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => error,
                    // Replaces the long error text of TLS.
                    Err(_) => io::ErrorKind::UnexpectedEof.into(),
                    Ok(_) => io::ErrorKind::InvalidData.into(),
                };
            }
        }
        let (messages, leaders) = outbox.take();
        if messages.is_empty() && leaders.is_empty() && lane != Lane::Control {
            continue;
        }
        let pieces = encode(&PeerFrame { broker_epoch, sent_at: clock.now(), messages, leaders });
        let bytes = pieces.iter().map(Bytes::len).sum();
        if let Err(error) = write(&mut writer, pieces).await {
            return error;
        }
        if lane == Lane::Chunks {
            let Some(pause) = peers.upgrade().map(|peers| peers.pause_after(bytes)) else {
                continue;
            };
            tokio::time::sleep(pause).await;
        }
    }
}

async fn write(
    writer: &mut (impl AsyncWriteExt + Unpin),
    mut pieces: Vec<Bytes>,
) -> io::Result<()> {
    let mut at = 0;
    while at < pieces.len() {
        let slices: Vec<_> =
            pieces[at..].iter().take(SLICES_MAX).map(|piece| IoSlice::new(piece)).collect();
        let written = tokio::time::timeout(STALL_MAX, writer.write_vectored(&slices)).await;
        let mut written = written.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while at < pieces.len() && written >= pieces[at].len() {
            written -= pieces[at].len();
            pieces[at] = Bytes::new();
            at += 1;
        }
        if written > 0 {
            pieces[at].advance(written);
        }
    }
    let flushed = tokio::time::timeout(STALL_MAX, writer.flush()).await;
    flushed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
