//! Which IP addresses are public, which are internal, and which no worker can have.
//!
//! The ranges are those of IANA's registries of special-purpose addresses (RFC 6890), and the addresses at
//! which cloud providers hand out a machine's credentials.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::address_range::AddressRange;

/// Never called, whatever the allow-list says.
const FORBIDDEN: [AddressRange; 9] = [
    // Linux connects to this machine for 0.0.0.0.
    v4([0, 0, 0, 0], 8),
    v4([169, 254, 0, 0], 16),
    v4([192, 0, 0, 0], 24),
    // Multicast, reserved and broadcast.
    v4([224, 0, 0, 0], 3),
    // The metadata services of Alibaba, Azure, AWS, Google and Oracle that are not link-local.
    v4([100, 100, 100, 200], 32),
    v4([168, 63, 129, 16], 32),
    v6(0xfd00, 0xec2, 32),
    v6(0xfd20, 0xce, 32),
    v6(0xfd00, 0xc1, 32),
];

/// Called only if the allow-list names them.
const INTERNAL: [AddressRange; 9] = [
    v4([10, 0, 0, 0], 8),
    v4([100, 64, 0, 0], 10),
    v4([127, 0, 0, 0], 8),
    v4([172, 16, 0, 0], 12),
    v4([192, 168, 0, 0], 16),
    v4([198, 18, 0, 0], 15),
    AddressRange { base: IpAddr::V6(Ipv6Addr::LOCALHOST), bits: 128 },
    v6(0xfc00, 0, 7),
    v6(0xfec0, 0, 10),
];

const GLOBAL_UNICAST: AddressRange = v6(0x2000, 0, 3);
/// Teredo and 6to4, whose relays forward to any IPv4 address.
const TUNNELS: [AddressRange; 2] = [v6(0x2001, 0, 32), v6(0x2002, 0, 16)];
/// The well-known prefix of NAT64 (RFC 6052). The last 32 bits are an IPv4 address.
const NAT64: AddressRange = v6(0x64, 0xff9b, 96);

/// What it takes to call an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    Public,
    /// Loopback or private.
    Internal,
    Forbidden,
}

impl Scope {
    pub(super) fn of(address: IpAddr) -> Self {
        let address = address.to_canonical();
        let is_in = |ranges: &[AddressRange]| ranges.iter().any(|range| range.contains(address));
        match address {
            _ if is_in(&FORBIDDEN) || is_in(&TUNNELS) => Self::Forbidden,
            _ if is_in(&INTERNAL) => Self::Internal,
            IpAddr::V4(_) => Self::Public,
            IpAddr::V6(translated) if NAT64.contains(address) => {
                let target = Ipv4Addr::from_bits(translated.to_bits() as u32);
                if Self::of(target.into()) == Self::Public { Self::Public } else { Self::Forbidden }
            }
            IpAddr::V6(_) if GLOBAL_UNICAST.contains(address) => Self::Public,
            IpAddr::V6(_) => Self::Forbidden,
        }
    }
}

/// Reads `ADDRESS/BITS`, which must lie within one internal range.
pub(super) fn internal_range(text: &str) -> Result<AddressRange, &'static str> {
    let range =
        AddressRange::parse(text).ok_or("expected a URL, or a range such as 10.1.0.0/16")?;
    let is_internal = INTERNAL.iter().any(|it| it.covers(range));
    is_internal.then_some(range).ok_or("only loopback and private ranges can be listed")
}

const fn v4([a, b, c, d]: [u8; 4], bits: u32) -> AddressRange {
    AddressRange { base: IpAddr::V4(Ipv4Addr::new(a, b, c, d)), bits }
}

const fn v6(a: u16, b: u16, bits: u32) -> AddressRange {
    AddressRange { base: IpAddr::V6(Ipv6Addr::new(a, b, 0, 0, 0, 0, 0, 0)), bits }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_an_address_has_its_scope() {
        for (scope, addresses) in [
            (Scope::Public, "8.8.8.8 172.15.255.255 172.32.0.0 169.255.0.0 223.255.255.255"),
            (Scope::Public, "2606:4700::1111 2001:4860::8888 ::ffff:8.8.8.8 64:ff9b::8.8.8.8"),
            (Scope::Internal, "127.0.0.1 127.255.0.9 10.0.0.0 172.31.255.255 192.168.1.1"),
            (Scope::Internal, "100.64.0.1 ::1 fd12::1 fec0::1 ::ffff:127.0.0.1 ::ffff:10.0.0.1"),
            (Scope::Forbidden, "0.0.0.0 0.1.2.3 169.254.169.254 224.0.0.1 255.255.255.255"),
            (Scope::Forbidden, "100.100.100.200 168.63.129.16 192.0.0.192 fd00:ec2::254"),
            (Scope::Forbidden, ":: fe80::1 febf::1 ff02::1 ::ffff:0.0.0.0 ::ffff:169.254.169.254"),
            (Scope::Forbidden, "::127.0.0.1 ::ffff:0:127.0.0.1 2002:7f00:1:: 2001:0:1::1"),
            (Scope::Forbidden, "64:ff9b::169.254.169.254 64:ff9b::10.0.0.1 64:ff9b:1::8.8.8.8"),
        ] {
            for address in addresses.split(' ') {
                assert_eq!(Scope::of(address.parse().unwrap()), scope, "{address}");
            }
        }
    }

    #[test]
    fn only_internal_ranges_are_parsed() {
        for text in ["10.0.0.0/8", "10.1.2.3/32", "::1/128", "fd12:3456::/32"] {
            assert!(internal_range(text).is_ok(), "{text}");
        }
        let rejected = "0.0.0.0/0 ::/0 10.0.0.0/7 10.0.0.0/33 10.0.0.1 8.8.8.0/24 169.254.0.0/16 \
                       ::ffff:10.0.0.0/104 ::ffff:10.0.0.0/8 fe80::/10 a/8";
        for text in rejected.split(' ') {
            assert!(internal_range(text).is_err(), "{text}");
        }
    }
}
