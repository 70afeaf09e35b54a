//! The reads for followers that are far behind. As in a node, a read first waits for memory, and then for the
//! disk. The replica continues meanwhile, so the read may be outdated when it starts or when it returns.

use rand::RngExt;
use vltava_replication::replica::raft_node::{ColdRead, StartedRead};
use vltava_storage::ids::ReplicaId;

use super::{Event, Live, Slot, World};
use crate::network::NodeId;

/// A read that is under way.
pub(super) enum Read {
    Waiting(ColdRead),
    Started(StartedRead),
}

impl World {
    /// Continues a read later. It takes longer on a slow disk.
    pub(super) fn schedule_read(&mut self, node: NodeId, boot: u64, id: ReplicaId, read: Read) {
        let Some(live) = self.reader(node, boot, id) else { return };
        live.reads.push(read);
        let delay = self.rng.random_range(50..1000 + self.machines[node].flush_delay / 4);
        self.schedule(self.now + delay, Event::Fetched { node, boot, replica: id });
    }

    /// Takes the next step of a replica's oldest read.
    pub(super) fn fetched(&mut self, node: NodeId, boot: u64, id: ReplicaId) {
        let live = self.reader(node, boot, id).filter(|live| !live.reads.is_empty());
        let Some(live) = live else { return };
        match live.reads.remove(0) {
            Read::Waiting(read) => match live.replica.start_read(read) {
                Some(started) => self.schedule_read(node, boot, id, Read::Started(started)),
                None => self.coverage.hit("cold read no longer needed"),
            },
            Read::Started(started) => {
                let batches = started.read(u64::MAX);
                let outcome = self.drive(node, id, |replica, output| {
                    match replica.on_read(started, batches, output) {
                        Ok(()) if output.sends_read => "cold entries sent",
                        Ok(()) => "cold read outdated",
                        Err(_) => "cold read failed",
                    }
                });
                self.coverage.hit(outcome.expect("the replica is open"));
            }
        }
    }

    /// The replica, unless its node has restarted since `boot`.
    fn reader(&mut self, node: NodeId, boot: u64, id: ReplicaId) -> Option<&mut Live> {
        let broker = self.machines[node].broker.as_mut().filter(|broker| broker.boot == boot)?;
        match broker.slots.get_mut(&id)? {
            Slot::Open(live) => Some(&mut **live),
            Slot::Rejected => None,
        }
    }
}
