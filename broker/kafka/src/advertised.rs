//! Selects the address that this node advertises to a client.
//!
//! After bootstrapping, a client connects to the advertised address, so that address must be reachable for
//! this particular client. The first matching rule applies:
//!
//! 1. `--advertise`, for every client.
//! 2. `--advertise-external`, for a client outside this machine's networks. A container's own address is
//!    unreachable through a published port; the image sets `localhost:9092`.
//! 3. This node's host in `--peers`, for a listener on all addresses. The other nodes advertise that, too,
//!    and a certificate may have no other name.
//! 4. The local address of the connection, which is correct for each of this machine's names and networks.
//!
//! Traffic through a published port is external. Its source is a client behind the gateway, the gateway
//! itself (a virtual machine's host), or this machine (rootless Podman). Other nodes are advertised with the
//! addresses that they have registered: with their external ones, if rule 2 applies to the client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use vltava_metadata::config::broker::{Flags, HostPort};

/// The address to advertise to the client at `peer`, which connected to `local` of a listener at `listen`.
pub fn advertised(flags: &Flags, listen: IpAddr, peer: SocketAddr, local: SocketAddr) -> HostPort {
    match (&flags.advertise, &flags.advertise_external, peer_host(flags)) {
        (Some(all), ..) => all.clone(),
        (_, Some(external), _) if is_outside(peer.ip(), local.ip()) => external.clone(),
        (.., Some(host)) if listen.is_unspecified() => (host.to_owned(), local.port()),
        _ => (local.ip().to_canonical().to_string(), local.port()),
    }
}

/// The host of this node in `--peers`.
pub fn peer_host(flags: &Flags) -> Option<&str> {
    let (host, _) = flags.cluster.peers.get(&flags.node_id)?.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']))
}

fn is_outside(peer: IpAddr, local: IpAddr) -> bool {
    let peer = peer.to_canonical();
    !peer.is_loopback() && (peer == local.to_canonical() || Networks::read().is_outside(peer))
}

/// The networks that this machine or container is attached to. IPv4 addresses are stored IPv6-mapped.
#[derive(Debug, Default, PartialEq, Eq)]
struct Networks {
    /// Network and mask.
    connected: Vec<(u128, u128)>,
    gateways: Vec<u128>,
}

impl Networks {
    /// Reads the kernel's current routes: a container may join a network while it runs.
    fn read() -> Self {
        let table = |path| std::fs::read_to_string(path).unwrap_or_default();
        Self::parse(&table("/proc/net/route"), &table("/proc/net/ipv6_route"))
    }

    fn parse(ipv4: &str, ipv6: &str) -> Self {
        let mut networks = Self::default();
        for row in ipv4.lines() {
            // Columns: interface, destination, gateway, four others, mask. Addresses are integers in host
            // byte order.
            let mut columns = row.split_ascii_whitespace().map(|column| {
                let raw = u32::from_str_radix(column, 16).ok()?;
                Some(u32::from(Ipv4Addr::from(raw.to_ne_bytes())))
            });
            if let (Some(Some(network)), Some(Some(gateway)), Some(Some(mask))) =
                (columns.nth(1), columns.next(), columns.nth(4))
            {
                let mapped = |address| Ipv4Addr::from_bits(address).to_ipv6_mapped().to_bits();
                let gateway = if gateway == 0 { 0 } else { mapped(gateway) };
                let mask = if mask == 0 { 0 } else { !0 << 32 | u128::from(mask) };
                networks.add(mapped(network), mask, gateway);
            }
        }
        for row in ipv6.lines() {
            // Destination, length of its prefix, source, length of its prefix, gateway.
            let mut columns =
                row.split_ascii_whitespace().map(|column| u128::from_str_radix(column, 16).ok());
            if let (Some(Some(network)), Some(Some(prefix)), Some(Some(gateway))) =
                (columns.next(), columns.next(), columns.nth(2))
            {
                let mask = !(!0_u128).checked_shr(prefix as u32).unwrap_or(0);
                networks.add(network, mask, gateway);
            }
        }
        networks
    }

    fn add(&mut self, network: u128, mask: u128, gateway: u128) {
        if gateway != 0 {
            self.gateways.push(gateway);
        } else if mask != 0 {
            // A default route without a gateway does not describe a local network.
            self.connected.push((network, mask));
        }
    }

    fn is_outside(&self, peer: IpAddr) -> bool {
        let peer = match peer.to_canonical() {
            IpAddr::V4(peer) => peer.to_ipv6_mapped().to_bits(),
            IpAddr::V6(peer) => peer.to_bits(),
        };
        let is_neighbor = self.connected.iter().any(|&(network, mask)| peer & mask == network);
        !is_neighbor || self.gateways.contains(&peer)
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::config::broker::ClusterFlags;

    use super::*;

    /// A container on two of Docker's networks, the first of which has IPv6, too.
    const IPV4: &str = "\
Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
eth0\t00000000\t010012AC\t0003\t0\t0\t0\t00000000\t0\t0\t0
eth0\t000012AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0
eth1\t0001A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
";
    const IPV6: &str = "\
fd000000000000000000000000000000 40 00000000000000000000000000000000 00 \
00000000000000000000000000000000 00000100 00000001 00000000 00000001     eth0
00000000000000000000000000000000 00 00000000000000000000000000000000 00 \
fd000000000000000000000000000001 00000400 00000001 00000000 00000003     eth0
00000000000000000000000000000000 00 00000000000000000000000000000000 00 \
00000000000000000000000000000000 ffffffff 00000001 00000000 00200200       lo
";

    #[test]
    fn gateways_and_addresses_behind_them_are_external() {
        let networks = Networks::parse(IPV4, IPV6);
        for (peer, expected) in [
            ("172.18.0.3", false),
            ("::ffff:172.18.0.3", false),
            ("192.168.1.9", false),
            ("fd00::3", false),
            ("172.18.0.1", true),
            ("192.168.65.1", true),
            ("203.0.113.7", true),
            ("fd00::1", true),
            ("2001:db8::1", true),
        ] {
            assert_eq!(networks.is_outside(peer.parse().unwrap()), expected, "{peer}");
        }
    }

    #[test]
    fn first_matching_rule_selects_the_address() {
        let mut flags = Flags {
            node_id: vltava_protocol::ids::NodeId(1),
            data_dir: "data".into(),
            listen: "[::]:9092".parse().unwrap(),
            advertise: None,
            advertise_external: None,
            admin: None,
            http: None,
            registry: None,
            postgres: None,
            cluster: ClusterFlags::default(),
        };
        // An address reserved for documentation is not in any machine's networks.
        let (near, far) = ("[::1]:5".parse().unwrap(), "203.0.113.7:5".parse().unwrap());
        let local = "[::ffff:172.18.0.2]:9092".parse().unwrap();
        let any = flags.listen.ip();
        let own = ("172.18.0.2".to_owned(), 9092);
        assert_eq!(advertised(&flags, any, far, local), own);
        flags.advertise_external = Some(("localhost".into(), 19092));
        assert_eq!(advertised(&flags, any, far, local), ("localhost".into(), 19092));
        assert_eq!(advertised(&flags, any, near, local), own);
        let ourselves = "172.18.0.2:5".parse().unwrap();
        assert_eq!(advertised(&flags, any, ourselves, local), ("localhost".into(), 19092));
        flags.cluster.peers.insert(flags.node_id, "pod1.vltava:9093".to_owned());
        assert_eq!(advertised(&flags, any, near, local), ("pod1.vltava".into(), 9092));
        assert_eq!(advertised(&flags, local.ip(), near, local), own);
        assert_eq!(advertised(&flags, any, far, local), ("localhost".into(), 19092));
        flags.advertise = Some(("broker.example".into(), 9092));
        assert_eq!(advertised(&flags, any, near, local), ("broker.example".into(), 9092));
        assert_eq!(advertised(&flags, any, far, local), ("broker.example".into(), 9092));
    }
}
