//! Detects wrong clocks. A leader whose clock is days ahead would consider all records and group offsets
//! expired, and delete them on all nodes. So each frame between nodes contains the sender's time, and a
//! node whose clock differs from most others deletes nothing by age, and uses the majority's time.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use vltava_base::clock::{Clock, DIFFERENCE_MS_MAX};
use vltava_protocol::ids::{NodeId, Timestamp};

use super::{Peer, Peers};

/// How long a node waits for the time of others after its start, before it trusts its own clock.
const CLOCK_REPORT_WAIT: Duration = Duration::from_mins(1);
/// How long the clock of a node that is down still counts: long enough to correct a wrong clock, but not so
/// long that the disks of the other nodes fill up.
const COUNTS_MAX: Duration = Duration::from_hours(1);

impl Peers {
    /// Records the time that another node has sent.
    pub(super) fn record_clock(&self, node: NodeId, says: Timestamp) {
        let ahead_ms = says.0.saturating_sub(self.clock.steady().0);
        if let Some(peer) = self.nodes.read().get(&node) {
            *peer.clock_ahead_ms.lock() = Some(ahead_ms);
        }
    }

    /// Decides whether this node's clock is trusted, and corrects its time. To be called periodically.
    pub fn check_clock(&self) {
        let clocks = self.clocks();
        let has_others = !self.nodes.read().is_empty();
        let is_off = compare_clocks(&self.clock, self.own_id, &clocks, has_others);
        match (self.is_clock_off.swap(is_off, Ordering::Relaxed), is_off) {
            (false, true) => tracing::warn!(
                "this node's clock differs from the majority's by minutes or more; time-based \
                 deletion is suspended until it is corrected"
            ),
            (true, false) => tracing::info!("this node's clock agrees with the others again"),
            _ => {}
        }
    }

    /// Whether this node's clock may be wrong, so that nothing may be deleted by age.
    pub fn is_clock_doubted(&self) -> bool {
        self.clock.is_doubted()
    }

    /// The nodes whose clocks differ from most others.
    pub fn wrong_clocks(&self) -> Vec<NodeId> {
        let clocks = self.clocks();
        clocks.keys().copied().filter(|node| is_wrong(*node, &clocks)).collect()
    }

    /// How far each known clock is ahead of this node's steady one.
    fn clocks(&self) -> BTreeMap<NodeId, i64> {
        let nodes = self.nodes.read();
        let ahead_ms = |peer: &Peer| {
            let counts = peer.heard.lock().is_some_and(|heard| heard.at.elapsed() < COUNTS_MAX);
            peer.clock_ahead_ms.lock().filter(|_| counts)
        };
        let heard = nodes.iter().filter_map(|(node, peer)| Some((*node, ahead_ms(peer)?)));
        let own = self.clock.machine().0.saturating_sub(self.clock.steady().0);
        heard.chain([(self.own_id, own)]).collect()
    }
}

/// Corrects a node's clock, and decides whether it is in doubt. `clocks` has how far each known machine,
/// including its own, is ahead of its steady clock. Returns whether its machine differs from most others.
pub fn compare_clocks(
    clock: &Clock,
    own_id: NodeId,
    clocks: &BTreeMap<NodeId, i64>,
    has_others: bool,
) -> bool {
    let is_unheard = has_others && clocks.len() == 1 && clock.uptime() < CLOCK_REPORT_WAIT;
    let is_off = is_wrong(own_id, clocks);
    if let Some(ahead_ms) = majority(clocks) {
        clock.follow_majority(ahead_ms);
    } else if !has_others {
        clock.forget_majority();
    }
    clock.doubt(is_off || is_unheard);
    is_off
}

/// Whether a node's clock differs from most others. If there are only two and they
/// differ, both count as wrong.
fn is_wrong(node: NodeId, clocks: &BTreeMap<NodeId, i64>) -> bool {
    let Some(own) = clocks.get(&node) else { return false };
    let others = clocks.iter().filter(|(other, _)| **other != node);
    let differ = others.filter(|(_, other)| own.abs_diff(**other) > DIFFERENCE_MS_MAX).count();
    differ * 2 > clocks.len() - 1
}

/// The median of the clocks that are not wrong. `None` unless at least two agree.
fn majority(clocks: &BTreeMap<NodeId, i64>) -> Option<i64> {
    let trusted = clocks.iter().filter(|(node, _)| !is_wrong(**node, clocks));
    let mut trusted: Vec<i64> = trusted.map(|(_, ahead_ms)| *ahead_ms).collect();
    trusted.sort_unstable();
    (trusted.len() > 1).then(|| trusted[trusted.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_of_clocks_is_trusted() {
        const DAY: i64 = 86_400_000;
        let wrong = |clocks: &[i64]| {
            let clocks = (1..).map(NodeId).zip(clocks.iter().copied()).collect();
            let wrong = |node: &NodeId| is_wrong(*node, &clocks);
            clocks.keys().filter(|node| wrong(node)).map(|node| node.0).collect::<Vec<_>>()
        };
        assert_eq!(wrong(&[8 * DAY]), [0; 0], "who is alone believes its own");
        assert_eq!(wrong(&[0, 50_000]), [0; 0]);
        assert_eq!(wrong(&[0, 8 * DAY]), [1, 2], "neither deletes");
        assert_eq!(wrong(&[8 * DAY, 0, -50_000]), [1]);
        assert_eq!(wrong(&[0, 0, -DAY, 0, DAY]), [3, 5]);
    }
}
