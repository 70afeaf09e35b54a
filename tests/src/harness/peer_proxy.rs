//! A proxy in front of each node's port for other nodes, so that a test can cut the link between two nodes
//! without privileges. Clients still reach both.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, RwLock};
use std::thread;

use super::Tested;
use super::broker::stable_port;

/// The links that are cut, each in both directions.
type CutLinks = Arc<RwLock<BTreeSet<(usize, usize)>>>;

/// Nodes are numbered from 1. Works only without TLS, because it reads who is connecting.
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
            let (target, cut) = (format!("127.0.0.1:{}", stable_port()?), proxy.cut.clone());
            proxy.addresses.push(listener.local_addr()?.to_string());
            proxy.targets.push(target.clone());
            thread::spawn(move || {
                for dialer in listener.incoming().flatten() {
                    let (target, cut) = (target.clone(), cut.clone());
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

    /// Silently drops everything between two nodes from now on.
    pub fn cut(&self, a: usize, b: usize) {
        self.cut.write().expect("no thread panics with it").extend([(a, b), (b, a)]);
    }
}

fn forward(mut dialer: &TcpStream, to: usize, target: &str, cut: &CutLinks) -> io::Result<()> {
    // The magic and the length of the hello.
    let mut head = [0; 8];
    dialer.read_exact(&mut head)?;
    let [.., a, b, c, d] = head;
    let mut hello = vec![0; u32::from_be_bytes([a, b, c, d]) as usize];
    dialer.read_exact(&mut hello)?;
    let from = serde_json::from_slice::<serde_json::Value>(&hello)?["from"]["node"].as_u64();
    let link = (from.unwrap_or_default() as usize, to);
    let is_cut = || cut.read().expect("no thread panics with it").contains(&link);
    if is_cut() {
        return io::copy(&mut dialer, &mut io::sink()).map(drop);
    }
    let mut listener = &TcpStream::connect(target)?;
    listener.set_nodelay(true)?;
    dialer.set_nodelay(true)?;
    listener.write_all(&[&head[..], &hello].concat())?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(read @ 1..) = from.read(&mut buffer) {
            if !is_cut() && to.write_all(&buffer[..read]).is_err() {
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
