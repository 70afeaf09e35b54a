//! Carries the connections between the nodes, so that they can be cut without any code in the nodes.
//!
//! A cut discards bytes, and the end of a connection, without any sign to either side. A connection that has
//! lost something cannot continue, so it is closed when the cut ends, and the nodes connect again.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use vltava_node::peers::hello::{self, Hello};
use vltava_protocol::ids::NodeId;

const BUFFER_BYTES: usize = 64 << 10;
/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The directions that are cut: the sender and the receiver.
pub(super) type Cuts = BTreeSet<(NodeId, NodeId)>;

/// Forwards the connections of `listener` to `node`, which listens at `target`. Never returns.
pub(super) async fn run(
    listener: TcpListener,
    node: NodeId,
    target: SocketAddr,
    cuts: watch::Receiver<Cuts>,
) {
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(connections.spawn(carry(stream, node, target, cuts.clone()))),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
        // The nodes log why a connection has failed.
        while connections.try_join_next().is_some() {}
    }
}

async fn carry(
    mut dialer: TcpStream,
    node: NodeId,
    target: SocketAddr,
    cuts: watch::Receiver<Cuts>,
) -> io::Result<()> {
    let magic = dialer.read_u32().await?;
    let hello: Hello = hello::read(&mut dialer).await?;
    let sender = hello.from.node_id();
    if cuts.borrow().contains(&(sender, node)) {
        let mut nowhere = sink();
        tokio::select! {
            _ = copy(&mut dialer, &mut nowhere) => {}
            () = healed(cuts, (sender, node)) => {}
        }
        return Ok(());
    }
    let mut listener = TcpStream::connect(target).await?;
    dialer.set_nodelay(true)?;
    listener.set_nodelay(true)?;
    listener.write_u32(magic).await?;
    hello::write(&mut listener, &hello).await?;
    let ((from_dialer, to_dialer), (from_listener, to_listener)) =
        (dialer.split(), listener.split());
    tokio::select! {
        () = forward(from_dialer, to_listener, (sender, node), cuts.clone()) => {}
        () = forward(from_listener, to_dialer, (node, sender), cuts) => {}
    }
    Ok(())
}

/// Forwards one direction of a connection. Returns when the connection is to be closed.
async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    direction: (NodeId, NodeId),
    cuts: watch::Receiver<Cuts>,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = from.read(&mut buffer).await.unwrap_or(0);
        if cuts.borrow().contains(&direction) {
            break;
        }
        if read == 0 {
            return;
        }
        // If the receiver has closed the connection, the other direction reports that, unless it is cut.
        let _ = to.write_all(&buffer[..read]).await;
    }
    let discard = async {
        let _ = copy(&mut from, &mut sink()).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = discard => {}
        () = healed(cuts, direction) => {}
    }
}

async fn healed(mut cuts: watch::Receiver<Cuts>, direction: (NodeId, NodeId)) {
    // An error means that the cluster has ended.
    let _ = cuts.wait_for(|cuts| !cuts.contains(&direction)).await;
}
