//! What nodes know about leaders: each leader announces itself and its in-sync replicas to all nodes.
//!
//! This uses the broker's own tables over the simulated links. As in the broker, a new connection starts with
//! the full list of a node's leaders.

use std::collections::{BTreeMap, VecDeque};

use vltava_protocol::ids::{self, LeaderEpoch, PartitionIndex, TopicId};
use vltava_replication::in_sync::{InSync, RaftProgress};
use vltava_replication::leaders::{Leader, LeaderTable};
use vltava_storage::ids::{LogIndex, ReplicaId};

use super::{Slot, World};
use crate::cluster::GroupId;
use crate::network::NodeId;

/// Within how many ticks an in-sync replica must get what was committed.
const PATIENCE_TICKS: u32 = 10;

/// What a node knows about leaders, and which nodes have its own announcements.
#[derive(Debug, Default)]
pub(super) struct Leaders {
    table: LeaderTable,
    links: BTreeMap<NodeId, Link>,
}

/// The connection to another node.
#[derive(Debug, Default)]
struct Link {
    /// The start number of the other broker when the connection was made. `None` if it is broken.
    boot: Option<u64>,
    unsent: Vec<Leader>,
}

/// What a leader knows about its followers, and what it had committed at the last ticks.
#[derive(Debug, Default)]
pub(super) struct Led {
    in_sync: InSync,
    committed: VecDeque<LogIndex>,
}

fn name(group: GroupId) -> (TopicId, PartitionIndex) {
    (TopicId::ZERO, PartitionIndex(group as i32))
}

impl Leaders {
    fn announce(&mut self, leader: &Leader) {
        if self.table.hear(leader.clone()) {
            self.links.values_mut().for_each(|link| link.unsent.push(leader.clone()));
        }
    }
}

impl World {
    /// The announcements for the next frame.
    pub(super) fn leaders_to_tell(&mut self, from: NodeId, to: NodeId) -> Vec<Leader> {
        let boot = self.machines[to].broker.as_ref().map(|broker| broker.boot);
        let Some(broker) = self.machines[from].broker.as_mut().filter(|_| !self.is_scripted) else {
            return Vec::new();
        };
        let link = broker.leaders.links.entry(to).or_default();
        let unsent = std::mem::take(&mut link.unsent);
        if boot.is_some() && link.boot == boot {
            return unsent;
        }
        link.boot = boot;
        let mut led = broker.leaders.table.announced_by(ids::NodeId(from as i32));
        // The table is unordered, but a seed must give one history.
        led.sort_unstable_by_key(|leader| (leader.topic, leader.partition));
        led
    }

    /// Handles a broken connection: the last announcements may not have arrived.
    pub(super) fn disconnect(&mut self, from: NodeId, to: NodeId) {
        if let Some(broker) = &mut self.machines[from].broker {
            broker.leaders.links.remove(&to);
        }
    }

    /// Handles the announcements of another node.
    pub(super) fn hear_leaders(&mut self, node: NodeId, leaders: Vec<Leader>) {
        for leader in leaders {
            let Some(broker) = &self.machines[node].broker else { return };
            let table = &broker.leaders.table;
            let partition = leader.partition;
            let before = table.get(leader.topic, partition);
            if !table.hear(leader) {
                self.coverage.hit("leader announced late");
            }
            let now = table.get(TopicId::ZERO, partition).map(|it| (it.epoch, it.version));
            if let Some(before) = before
                && now < Some((before.epoch, before.version))
            {
                self.violate(format!("node {node} forgets {before:?} for an older leader"));
            }
        }
    }

    /// Updates the in-sync replicas of the leaders on a node.
    pub(super) fn count_in_sync(&mut self, node: NodeId) {
        let Some(broker) = self.machines[node].broker.as_mut().filter(|_| !self.is_scripted) else {
            return;
        };
        let neighbours = &broker.neighbours;
        let image = &broker.image;
        let is_alive =
            |host: ids::NodeId| host.0 as usize == node || neighbours.hears(host.0 as usize);
        let mut promises = Vec::new();
        for (id, slot) in &mut broker.slots {
            let Slot::Open(live) = slot else { continue };
            let group = live.replica.group().filter(|group| group.is_confirmed());
            let (Some(group), Some(epoch)) = (group, live.replica.leading()) else {
                live.led = None;
                continue;
            };
            let assignment = image.groups[live.group].image().replicas;
            let voters = &group.membership().voters;
            let committed = group.log().committed();
            let is_news = match &mut live.led {
                Some(led) if led.in_sync.epoch == epoch => {
                    led.in_sync.tick(&assignment, &RaftProgress::of(group), is_alive)
                }
                led => {
                    let in_sync = InSync::new(epoch, PATIENCE_TICKS, &assignment, voters, is_alive);
                    *led = Some(Led { in_sync, committed: VecDeque::new() });
                    true
                }
            };
            let Some(led) = &mut live.led else { continue };
            if is_news {
                let (topic, partition) = name(live.group);
                let own = ids::NodeId(node as i32);
                broker.leaders.announce(&led.in_sync.announcement(topic, partition, own));
            }
            led.committed.push_back(committed);
            // One more tick each for the commit and for the announcement.
            if led.committed.len() > 2 * PATIENCE_TICKS as usize + 2
                && let Some(promised) = led.committed.pop_front()
            {
                promises.push((*id, promised, led.in_sync.replicas().to_vec()));
            }
        }
        for (leader, promised, replicas) in promises {
            for replica in replicas {
                self.check_in_sync(leader, replica, promised);
            }
        }
    }

    /// Checks that an in-sync replica has what was committed some time ago.
    fn check_in_sync(&mut self, leader: ReplicaId, replica: ReplicaId, promised: LogIndex) {
        let Some((_, node)) = self.cluster.host(replica) else { return };
        // Reports of a damaged machine do not count.
        if self.machines[node].was_damaged || self.lossy.contains(&replica) {
            return;
        }
        let Some(log) = self.live(replica).and_then(|live| live.replica.log()) else { return };
        let last = log.last_index();
        if last < promised {
            self.violate(format!(
                "replica {replica} is in sync for leader {leader}, and has {last} of {promised}"
            ));
        }
    }

    /// A node that does not know the leader of a group, or that all its replicas are in sync.
    pub(super) fn misled(
        &self,
        group: GroupId,
        leader: NodeId,
        epoch: LeaderEpoch,
    ) -> Option<String> {
        if self.is_scripted {
            return None;
        }
        let of_group = &self.cluster.groups[group];
        let mut assignment: Vec<_> =
            of_group.target.iter().map(|id| ids::NodeId(of_group.assignment[id] as i32)).collect();
        assignment.sort_unstable();
        let (topic, partition) = name(group);
        self.machines.iter().enumerate().find_map(|(node, machine)| {
            let known = machine.broker.as_ref()?.leaders.table.get(topic, partition);
            let is_right = known.as_ref().is_some_and(|known| {
                let mut in_sync = known.in_sync.to_vec();
                in_sync.sort_unstable();
                (known.node.0 as usize, known.epoch, in_sync) == (leader, epoch, assignment.clone())
            });
            (!is_right).then(|| format!("node {node} knows {known:?}, not {leader} in {epoch}"))
        })
    }
}
