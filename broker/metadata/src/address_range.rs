//! Ranges of IP addresses, for ACLs and for the allow-list of workers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses of one family that have their first `bits` in common with `base`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AddressRange {
    pub(crate) base: IpAddr,
    pub(crate) bits: u32,
}

impl AddressRange {
    /// Reads `ADDRESS/BITS`. Rejects IPv4 in IPv6 notation, which would contain no address.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (base, bits) = text.split_once('/')?;
        let range = Self { base: base.parse().ok()?, bits: bits.parse().ok()? };
        range.contains(range.base).then_some(range)
    }

    pub(crate) fn single(address: IpAddr) -> Self {
        let base = address.to_canonical();
        Self { base, bits: if base.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS } }
    }

    pub(crate) fn contains(self, address: IpAddr) -> bool {
        let common = match (self.base, address.to_canonical()) {
            (IpAddr::V4(base), IpAddr::V4(it)) => (base.to_bits() ^ it.to_bits()).leading_zeros(),
            (IpAddr::V6(base), IpAddr::V6(it)) => (base.to_bits() ^ it.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= self.bits
    }

    /// Whether it contains all addresses of `other`.
    pub fn covers(self, other: Self) -> bool {
        self.contains(other.base) && self.bits <= other.bits
    }

    /// The first address, and the one after the last, which wraps around.
    pub fn bounds(self) -> [IpAddr; 2] {
        match self.base {
            IpAddr::V4(base) => {
                let base = base.to_bits();
                let rest = u32::MAX.unbounded_shr(self.bits);
                [base & !rest, (base | rest).wrapping_add(1)].map(|it| IpAddr::V4(it.into()))
            }
            IpAddr::V6(base) => {
                let base = base.to_bits();
                let rest = u128::MAX.unbounded_shr(self.bits);
                [base & !rest, (base | rest).wrapping_add(1)].map(|it| IpAddr::V6(it.into()))
            }
        }
    }
}
