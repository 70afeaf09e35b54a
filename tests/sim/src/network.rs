//! The simulated network: frames are delayed, lost, duplicated, reordered and blocked.
//!
//! A link is one direction between two nodes. Frames of a link arrive in order, like over TCP, except for
//! duplicates, which simulate a reconnect. All decisions come from the world's random generator, so each seed
//! gives one history.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::{Rng, RngExt};

use crate::coverage::Coverage;

/// Virtual time in microseconds.
pub type Time = u64;
/// The index of a node, starting at 0.
pub type NodeId = usize;

/// The faults of all links during a part of the plan.
#[derive(Clone, Copy, Debug)]
pub struct LinkFaults {
    /// The shortest delay in microseconds.
    pub delay_min: Time,
    /// The longest delay in microseconds.
    pub delay_max: Time,
    /// How many of a thousand frames are lost.
    pub loss_permille: u32,
    /// How many of a thousand frames arrive twice.
    pub double_permille: u32,
}

impl LinkFaults {
    /// A good network.
    pub const FAIR: Self =
        Self { delay_min: 100, delay_max: 400, loss_permille: 0, double_permille: 0 };
}

/// All links of a world.
#[derive(Debug)]
pub struct Network {
    link_faults: LinkFaults,
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// When the last frame of a link arrives. No later frame may overtake it.
    busy_until: BTreeMap<(NodeId, NodeId), Time>,
    hash: u64,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            link_faults: LinkFaults::FAIR,
            cuts: BTreeSet::new(),
            busy_until: BTreeMap::new(),
            hash: 0xcbf2_9ce4_8422_2325,
        }
    }
}

impl Network {
    /// Changes the faults of all links.
    pub fn set_link_faults(&mut self, link_faults: LinkFaults) {
        self.link_faults = link_faults;
    }

    /// Blocks the link from `from` to `to`. The other direction is a separate link.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cuts.insert((from, to));
    }

    /// Unblocks a link.
    pub fn join(&mut self, from: NodeId, to: NodeId) {
        self.cuts.remove(&(from, to));
    }

    /// Whether a link is blocked.
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Unblocks all links and removes their faults.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.link_faults = LinkFaults::FAIR;
    }

    /// A hash of all frames sent so far, with their times and links.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// The arrival times of a frame sent now: none, one or two.
    pub fn send(
        &mut self,
        now: Time,
        (from, to): (NodeId, NodeId),
        frame: &Bytes,
        rng: &mut impl Rng,
        coverage: &mut Coverage,
    ) -> Vec<Time> {
        self.mix(&now.to_be_bytes());
        self.mix(&[from as u8, to as u8]);
        self.mix(frame);
        if self.is_cut(from, to) {
            coverage.hit("frame on a cut link");
            return Vec::new();
        }
        let LinkFaults { delay_min, delay_max, loss_permille, double_permille } = self.link_faults;
        if rng.random_range(0..1000) < loss_permille {
            coverage.hit("frame lost");
            return Vec::new();
        }
        let busy = self.busy_until.entry((from, to)).or_default();
        let arrival = (now + rng.random_range(delay_min..=delay_max)).max(*busy + 1);
        *busy = arrival;
        let mut arrivals = vec![arrival];
        if rng.random_range(0..1000) < double_permille {
            coverage.hit("frame doubled");
            arrivals.push(arrival + rng.random_range(1..=20 * delay_max));
        }
        arrivals
    }

    fn mix(&mut self, bytes: &[u8]) {
        let crc = u64::from(vltava_protocol::record::batch::crc32c(bytes));
        self.hash = (self.hash ^ crc).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn a_link_keeps_order_and_a_cut_has_a_direction() {
        let mut rng = ChaCha8Rng::seed_from_u64(3);
        let mut network = Network::default();
        let mut coverage = Coverage::default();
        let frame = Bytes::from_static(b"frame");
        let mut last = 0;
        for now in 0..1000 {
            let arrivals = network.send(now, (0, 1), &frame, &mut rng, &mut coverage);
            assert!(arrivals[0] > last);
            last = arrivals[0];
        }
        network.cut(0, 1);
        assert!(network.send(0, (0, 1), &frame, &mut rng, &mut coverage).is_empty());
        assert_eq!(network.send(0, (1, 0), &frame, &mut rng, &mut coverage).len(), 1);
        network.set_link_faults(LinkFaults { loss_permille: 1000, ..LinkFaults::FAIR });
        assert!(network.send(0, (1, 0), &frame, &mut rng, &mut coverage).is_empty());
        network.heal();
        network.set_link_faults(LinkFaults { double_permille: 1000, ..LinkFaults::FAIR });
        assert_eq!(network.send(0, (0, 1), &frame, &mut rng, &mut coverage).len(), 2);
    }

    #[test]
    fn the_hash_tells_histories_apart() {
        let run = |frame: &'static [u8]| {
            let mut rng = ChaCha8Rng::seed_from_u64(3);
            let mut network = Network::default();
            let frame = Bytes::from_static(frame);
            network.send(1, (0, 1), &frame, &mut rng, &mut Coverage::default());
            network.hash()
        };
        assert_eq!(run(b"a"), run(b"a"));
        assert_ne!(run(b"a"), run(b"b"));
    }
}
