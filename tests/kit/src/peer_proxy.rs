//! A proxy in front of each node's port for other nodes, so that a test can cut the link between two nodes
//! without privileges. Clients still reach both.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, RwLock};
use std::thread;

use super::Tested;
use super::broker::stable_address;

/// The dialer of a link with TLS, whose hello the proxy cannot read.
const UNKNOWN: usize = 0;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

/// The links that are cut, by the node that dials and the one that listens.
type CutLinks = Arc<RwLock<BTreeSet<(usize, usize)>>>;

/// Nodes are numbered from 1.
#[derive(Debug)]
pub struct PeerProxy {
    addresses: Vec<String>,
    targets: Vec<String>,
    cut: CutLinks,
}

impl PeerProxy {
    /// Listens for this many nodes, until the process ends.
    pub fn start(nodes: usize) -> Tested<Self> {
        let mut proxy = Self { addresses: Vec::new(), targets: Vec::new(), cut: Arc::default() };
        for node in 1..=nodes {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let target = stable_address()?;
            let cut = proxy.cut.clone();
            proxy.addresses.push(listener.local_addr()?.to_string());
            proxy.targets.push(target.clone());
            thread::spawn(move || {
                for dialer in listener.incoming().flatten() {
                    let target = target.clone();
                    let cut = cut.clone();
                    thread::spawn(move || forward(&dialer, node, &target, &cut));
                }
            });
        }
        Ok(proxy)
    }

    /// The addresses at which the nodes reach each other.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The address on which a node must listen.
    pub fn target(&self, node: usize) -> &str {
        &self.targets[node - 1]
    }

    /// Silently drops everything between two nodes from now on. Works only without TLS.
    pub fn cut(&self, a: usize, b: usize) {
        self.cut.write().expect("no thread panics with it").extend([(a, b), (b, a)]);
    }

    /// Silently drops everything on the connections that others open to a node. Works only with TLS.
    pub fn cut_inbound(&self, node: usize) {
        self.cut.write().expect("no thread panics with it").insert((UNKNOWN, node));
    }

    /// Ends all cuts. A connection that has lost bytes is closed when it next carries some.
    pub fn restore(&self) {
        self.cut.write().expect("no thread panics with it").clear();
    }
}

fn forward(mut dialer: &TcpStream, to: usize, target: &str, cut: &CutLinks) -> io::Result<()> {
    // The magic and the length of the hello.
    let mut head = [0; 8];
    dialer.read_exact(&mut head)?;
    let mut hello = Vec::new();
    let mut from = UNKNOWN;
    if head[0] != TLS_HANDSHAKE {
        let [.., a, b, c, d] = head;
        hello.resize(u32::from_be_bytes([a, b, c, d]) as usize, 0);
        dialer.read_exact(&mut hello)?;
        let node = serde_json::from_slice::<serde_json::Value>(&hello)?["from"]["node"].as_u64();
        from = node.unwrap_or_default() as usize;
    }
    let is_cut = || cut.read().expect("no thread panics with it").contains(&(from, to));
    if is_cut() {
        while dialer.read(&mut [0; 1024])? > 0 && is_cut() {}
        return Ok(());
    }
    let mut listener = &TcpStream::connect(target)?;
    listener.set_nodelay(true)?;
    dialer.set_nodelay(true)?;
    listener.write_all(&[&head[..], &hello].concat())?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let mut buffer = vec![0; 64 << 10];
        let mut has_lost = false;
        while let Ok(read @ 1..) = from.read(&mut buffer) {
            if is_cut() {
                has_lost = true;
            } else if has_lost || to.write_all(&buffer[..read]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(dialer, listener));
        copy(listener, dialer);
    });
    Ok(())
}
