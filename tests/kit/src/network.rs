//! A test network: each host is a network namespace on one bridge, so that links can be cut silently, one
//! direction at a time. Needs root.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use super::{Tested, process};

const COMMAND_DEADLINE: Duration = Duration::from_secs(20);
/// The bridge's own address, which the test uses.
const TEST_HOST: u8 = 254;

/// Hosts are numbered from 1. Dropping the network removes them.
#[derive(Debug)]
pub struct Network {
    /// Identifies this network in the names of everything that it creates.
    id: String,
    /// The first three bytes of its addresses.
    subnet: [u8; 3],
    hosts: usize,
}

impl Network {
    /// Creates this many connected hosts.
    pub fn new(hosts: usize) -> Tested<Self> {
        let random = uuid::Uuid::new_v4();
        let [first, second, ..] = random.into_bytes();
        let id = random.simple().to_string()[..6].to_owned();
        let network = Self { id, subnet: [10, 100 + first % 100, second], hosts };
        let bridge = network.bridge();
        let own = format!("{}/24", network.own_address());
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        ip(&["addr", "add", &own, "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        for host in 1..=hosts {
            let space = network.namespace(host);
            let link = format!("{bridge}-{host}");
            let address = format!("{}/24", network.address(host));
            ip(&["netns", "add", &space])?;
            ip(&["link", "add", &link, "type", "veth", "peer", "name", "eth0", "netns", &space])?;
            ip(&["link", "set", &link, "master", &bridge, "up"])?;
            ip(&["-n", &space, "addr", "add", &address, "dev", "eth0"])?;
            ip(&["-n", &space, "link", "set", "eth0", "up"])?;
            ip(&["-n", &space, "link", "set", "lo", "up"])?;
        }
        Ok(network)
    }

    fn bridge(&self) -> String {
        format!("vt{}", self.id)
    }

    /// The network namespace of a host.
    pub fn namespace(&self, host: usize) -> String {
        format!("vltava-{}-{host}", self.id)
    }

    pub fn address(&self, host: usize) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, host as u8)
    }

    /// The address of the test itself.
    pub fn own_address(&self) -> Ipv4Addr {
        self.address(TEST_HOST.into())
    }

    /// Cuts the link from one host to another. The opposite direction stays open.
    pub fn cut(&self, from: usize, to: usize) -> Tested {
        self.route("add", from, to)
    }

    /// Restores a cut link.
    pub fn join(&self, from: usize, to: usize) -> Tested {
        self.route("del", from, to)
    }

    /// Limits the bandwidth of a host: packets wait for up to a third of a second, and are dropped when the
    /// queue is full.
    pub fn slow_down(&self, host: usize) -> Tested {
        let space = self.namespace(host);
        let limits = ["rate", "200kbit", "burst", "8kb", "latency", "300ms"];
        tc(&[&["-n", &space, "qdisc", "replace", "dev", "eth0", "root", "tbf"], &limits[..]]
            .concat())
    }

    /// Removes the limit.
    pub fn speed_up(&self, host: usize) -> Tested {
        tc(&["-n", &self.namespace(host), "qdisc", "del", "dev", "eth0", "root"])
    }

    fn route(&self, what: &str, from: usize, to: usize) -> Tested {
        let to = format!("{}/32", self.address(to));
        ip(&["-n", &self.namespace(from), "route", what, "blackhole", &to])
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 1..=self.hosts {
            let _ = ip(&["netns", "del", &self.namespace(host)]);
        }
        let _ = ip(&["link", "del", &self.bridge()]);
    }
}

fn ip(arguments: &[&str]) -> Tested {
    process::succeed(Command::new("ip").args(arguments), b"", COMMAND_DEADLINE).map(drop)
}

fn tc(arguments: &[&str]) -> Tested {
    process::succeed(Command::new("tc").args(arguments), b"", COMMAND_DEADLINE).map(drop)
}
