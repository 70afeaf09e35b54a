//! The end of a history: all faults end, and the cluster must recover by itself.

use rand::RngExt;
use vltava_protocol::ids::Offset;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{Durability, PartitionLog};

use super::memberships::Memberships;
use super::{Event, Slot, TICK, World};
use crate::checker::{Model, Violation, violated};
use crate::cluster::{Cluster, Group, GroupId};
use crate::network::{NodeId, Time};

/// How many ticks a healthy cluster may take to elect leaders and to replicate everything.
const SETTLE_TICKS: Time = 1500;
/// The share of histories that end with a disaster.
const BURNS: f64 = 0.2;
/// How many ticks a node stays isolated, to fall behind.
const LEFT_TICKS: Time = 60;

impl World {
    /// Ends all faults, and starts all nodes that are down.
    pub fn heal(&mut self) {
        self.note(|| "-- all faults end".to_owned());
        self.events.retain(|_, event| !matches!(event, Event::Act(_) | Event::Undo(_)));
        self.network.heal();
        self.unpromoted.clear();
        for node in 0..self.machines.len() {
            self.forget_fault(node);
            let machine = &mut self.machines[node];
            machine.disk.heal();
            machine.disk.set_space(None);
            machine.flush_delay = 300;
            machine.is_stalled = false;
            machine.tick = TICK;
            machine.cut_at = None;
            if machine.is_damaged {
                self.wipe(node, 0);
            }
            self.schedule(self.now, Event::Boot { node });
        }
    }

    /// Ends all faults, waits until every group is healthy, and checks the final invariants.
    pub fn finish(&mut self) -> Result<(), Violation> {
        self.heal();
        self.settle(self.now + SETTLE_TICKS * TICK)?;
        self.check_well()?;
        if self.rng.random_bool(BURNS) {
            self.burn()?;
            self.check_well()?;
        }
        self.end_event()
    }

    /// Checks that every group accepts records and has everything in its model.
    fn check_well(&mut self) -> Result<(), Violation> {
        for group in 0..self.cluster.groups.len() {
            let producer = self.add_producer(group, crate::workload::Acks::All);
            self.produce(producer, 1, 10);
        }
        self.settle(self.now + SETTLE_TICKS * TICK)?;
        self.check_all_kept();
        (0..self.cluster.groups.len()).try_for_each(|group| self.check_end(group))
    }

    /// Abandons all nodes except one, with or without their disks, and lets an operator continue with what is
    /// left. The remaining node lacks the last records, and perhaps a group that only the others knew.
    fn burn(&mut self) -> Result<(), Violation> {
        let is_whole = |node: &NodeId| self.cluster.on(*node).len() == self.cluster.groups.len();
        let nodes = 0..self.machines.len();
        let Some(left) = nodes.clone().find(is_whole).filter(|_| nodes.len() > 1) else {
            return Ok(());
        };
        self.coverage.hit("all disks but one lost at the end");
        self.note(|| format!("-- all disks are lost but that of node {left}"));
        let others: Vec<_> = nodes.filter(|node| *node != left).collect();
        let known = self.cluster.clone();
        let come_back = self.rng.random_bool(0.5);
        if come_back {
            self.add_group(&others, Durability::Fsync);
        }
        for node in &others {
            self.network.cut(left, *node);
            self.network.cut(*node, left);
        }
        self.run_until(self.now + LEFT_TICKS * TICK)?;
        for group in 0..known.groups.len() {
            let producer = self.add_producer(group, crate::workload::Acks::All);
            self.produce(producer, 3, 10);
        }
        self.run_until(self.now + LEFT_TICKS * TICK)?;
        if come_back {
            self.coverage.hit("metadata cut");
            self.lose_metadata(known, &others);
        } else {
            for node in &others {
                self.wipe(*node, 0);
            }
        }
        self.network.heal();
        let mut waiting = self.cluster.on(left);
        let deadline = self.now + SETTLE_TICKS * TICK;
        while !waiting.is_empty() {
            if self.now >= deadline {
                violated!("the remaining nodes do not continue: {waiting:?}");
            }
            self.run_until(self.now + TICK)?;
            waiting.retain(|(group, id)| !self.continue_unclean(left, *group, *id));
        }
        self.settle(self.now + SETTLE_TICKS * TICK)
    }

    /// Lets the replica on the node that is `left` continue without the dead ones. Returns whether it does.
    pub(crate) fn continue_unclean(&mut self, left: NodeId, group: GroupId, id: ReplicaId) -> bool {
        let Group { assignment, dead, .. } = self.cluster.groups[group].clone();
        let is_gone = |id: ReplicaId| !assignment.contains_key(&id) || dead.contains(&id);
        if let Some(log) = self.live(id).and_then(|live| live.replica.log()) {
            let committed = log.committed();
            let end = log.last_index();
            let tail = log.batches(committed.next()..end.next(), u64::MAX).unwrap_or_default();
            let model = &self.models[group];
            let same = tail.iter().take_while(|(index, _, batch)| model.has(*index, batch));
            let agreed = same.last().map_or(committed, |(index, ..)| *index);
            self.models[group].give_up(agreed, end);
        }
        let goes_on = self.drive(left, id, |replica, output| {
            replica.recover_unclean(Offset::ZERO, is_gone, output)
        });
        let broker = self.machines[left].broker.as_mut();
        if let Some(Slot::Open(live)) = broker.and_then(|it| it.slots.get_mut(&id)) {
            // It restarts at the operator's request.
            live.is_opening |= live.replica.group().is_none();
        }
        goes_on == Some(true)
    }

    /// Adds a group on these nodes.
    pub(crate) fn add_group(&mut self, nodes: &[NodeId], durability: Durability) -> GroupId {
        self.models.push(Model::default());
        self.memberships.push(Memberships::default());
        self.retargeted.push(self.now);
        self.cluster.create(nodes, durability)
    }

    /// Continues with an earlier version of the metadata. The nodes that were excluded return with all their
    /// data.
    fn lose_metadata(&mut self, known: Cluster, given_up: &[NodeId]) {
        self.cluster.cut(known);
        let groups = self.cluster.groups.len();
        self.models.truncate(groups);
        self.memberships.truncate(groups);
        self.retargeted.truncate(groups);
        for node in given_up {
            for (group, id) in self.cluster.on(*node) {
                self.lossy.remove(&id);
                self.cluster.replace(group, *node);
                self.retargeted[group] = self.now;
            }
            self.machines[*node].followed = self.cluster.revision();
        }
        self.publish_image();
        for node in given_up {
            self.crash(*node, 0);
        }
    }

    /// Runs until every group is healthy.
    pub fn settle(&mut self, deadline: Time) -> Result<(), Violation> {
        loop {
            self.run_until(self.now + 10 * TICK)?;
            let reasons: Vec<_> =
                (0..self.cluster.groups.len()).filter_map(|group| self.unwell(group)).collect();
            if reasons.is_empty() {
                return Ok(());
            }
            if self.now >= deadline {
                violated!("no life after all faults ended: {}", reasons.join("; "));
            }
        }
    }

    /// What is still wrong with a group.
    pub(crate) fn unwell(&self, group: GroupId) -> Option<String> {
        let amiss = |what: String| Some(format!("group {group}: {what}"));
        let Some((_, leader, epoch)) = self.leader(group) else {
            return amiss(format!("no leader, {}", self.describe(group)));
        };
        let live = self.live(leader)?;
        let (Some(state), Some(log)) = (live.replica.group(), live.replica.log()) else {
            return amiss("its leader is out of service".to_owned());
        };
        if !state.is_confirmed() {
            return amiss(format!("leader {leader} of epoch {epoch} is not confirmed"));
        }
        let mut target = self.cluster.groups[group].target.clone();
        target.sort_unstable();
        let membership = state.membership();
        if membership.voters != target || !membership.outgoing.is_empty() {
            return amiss(format!("target {target:?}, {}", self.describe(group)));
        }
        let end = (log.last_index(), log.committed());
        if end.0 != end.1 || log.epoch_at(end.0).is_none_or(|last| last > epoch) {
            return amiss(format!("its log is not committed, {}", self.describe(group)));
        }
        for id in &target {
            let Some(other) = self.live(*id).and_then(|live| live.replica.log()) else {
                return amiss(format!("replica {id} does not take part, {}", self.describe(group)));
            };
            let replica = &self.live(*id)?.replica;
            if (other.last_index(), other.committed()) != end
                || replica.membership() != *membership
                || replica.abstains()
            {
                return amiss(format!("replica {id} is behind, {}", self.describe(group)));
            }
        }
        let waiting = self.producers.iter().filter(|producer| producer.group == group);
        if waiting.clone().any(|producer| !producer.waiting.is_empty()) {
            return amiss(format!("producers wait, {}", self.describe(group)));
        }
        let (_, node) = self.cluster.host(leader)?;
        self.misled(group, node, epoch).and_then(amiss)
    }

    fn check_end(&mut self, group: GroupId) -> Result<(), Violation> {
        for id in self.cluster.groups[group].target.clone() {
            self.check_whole_log(group, id)?;
        }
        let Some((_, leader, _)) = self.leader(group) else {
            violated!("group {group} lost its leader at the end");
        };
        let log = self.live(leader).and_then(|live| live.replica.log());
        let log = log.expect("a leader has a log");
        self.models[group].on_end(log.committed(), log.state().log_start.offset)
    }

    /// Reads a whole replica like a consumer, from its log start to its high watermark.
    fn check_whole_log(&self, group: GroupId, id: ReplicaId) -> Result<(), Violation> {
        let log = self.live(id).and_then(|live| live.replica.log());
        let view = log.map(PartitionLog::view).expect("the group is well").read();
        let what = format!("a consumer of replica {id} of group {group}");
        let mut from = view.log_start_offset;
        while from < view.high_watermark {
            let records = view.read(from, view.high_watermark, 3000, true);
            let records = records.map_err(|error| Violation(format!("{what}: {error}")))?;
            let mut bytes = Vec::new();
            for slice in &records {
                let slice = slice.bytes().map_err(|error| Violation(format!("{what}: {error}")))?;
                bytes.extend_from_slice(&slice);
            }
            let next =
                self.models[group].on_read(&what, from, view.high_watermark, &bytes.into())?;
            if next <= from {
                violated!("{what} gets nothing at {from}");
            }
            from = next;
        }
        if view.high_watermark != self.models[group].end_offset() {
            violated!("{what} ends at {}", view.high_watermark);
        }
        Ok(())
    }
}
