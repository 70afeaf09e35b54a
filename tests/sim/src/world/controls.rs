//! The controls of a scenario: let it determine exactly what happens, when and where.
//!
//! The clocks of a scripted world are stopped until the script runs them, so that no election and no
//! heartbeat happens between two lines. Messages and flush rounds are still processed.
//!
//! **Invariant:** every control ends like an event, with the checks of [`World::end_event`].

use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::InternalBatch;
use vltava_replication::replica::{AppendRejection, Replica};
use vltava_storage::disk::sim::{Fault, FaultPlan};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::Durability;
use vltava_storage::slice::LogSlice;

use super::{Event, Live, Slot, TICK, World};
use crate::checker::{Violation, violated};
use crate::cluster::GroupId;
use crate::network::{NodeId, Time};
use crate::workload::Acks;

/// The only group in a scripted world.
pub(crate) const GROUP: GroupId = 0;
/// Later than the end of any scenario.
pub(crate) const NEVER: Time = 1 << 40;
/// Virtual microseconds between two checks of a condition.
const LOOK: Time = 20;

/// An entry of a log, for display.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Seen {
    pub(crate) index: LogIndex,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) base_offset: Offset,
    pub(crate) end_offset: Offset,
    /// `[base_offset,end_offset)`, or the kind of an internal entry.
    pub(crate) what: String,
}

impl World {
    /// Stops or runs the clocks: nodes tick only while they run.
    pub(crate) fn set_clocks(&mut self, are_running: bool) {
        self.events.retain(|_, event| !matches!(event, Event::Tick { .. }));
        for node in 0..self.machines.len() {
            self.machines[node].tick = if are_running { TICK } else { NEVER };
            let Some(broker) = &self.machines[node].broker else { continue };
            let boot = broker.boot;
            // Not all at the same time, and always in the same order.
            let at = self.now + if are_running { 100 * (node as Time + 1) } else { NEVER };
            self.schedule(at, Event::Tick { node, boot });
        }
    }

    /// One tick of a node with a stopped clock: it follows the image, and its replicas tick.
    pub(crate) fn tick_once(&mut self, node: NodeId) -> Result<(), Violation> {
        if let Some(broker) = &self.machines[node].broker {
            let boot = broker.boot;
            self.tick(node, boot);
        }
        self.end_event()
    }

    /// One tick of the replica on a node, and of nothing else.
    pub(crate) fn tick_replica(&mut self, node: NodeId) -> Result<(), Violation> {
        if let Some((id, _)) = self.replica_on(node) {
            self.drive(node, id, |replica, output| replica.tick(|_| false, output));
        }
        self.end_event()
    }

    /// Runs until `is_enough` is true or `time` has passed. Returns whether it was true.
    pub(crate) fn run_until_seen(
        &mut self,
        time: Time,
        mut is_enough: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Violation> {
        let deadline = self.now + time;
        while !is_enough(self) {
            if self.now >= deadline {
                return Ok(false);
            }
            self.run_until(self.now + LOOK)?;
        }
        Ok(true)
    }

    /// Delivers the last frame with a message of this kind again, as if its sender had reconnected without
    /// knowing what had arrived. Returns whether there was one.
    pub(crate) fn deliver_again(&mut self, kind: &str, from: NodeId, to: NodeId) -> bool {
        let Some(frame) = self.last_frames.get(&(from, to, kind.to_owned())).cloned() else {
            return false;
        };
        self.schedule(self.now + LOOK, Event::Arrival { from, to, frame });
        true
    }

    /// The newest active replica on a node.
    pub(crate) fn replica_on(&self, node: NodeId) -> Option<(ReplicaId, &Live)> {
        let lives = self.lives(GROUP).into_iter().filter(|(host, ..)| *host == node);
        lives.map(|(_, id, live)| (id, live)).max_by_key(|(id, _)| *id)
    }

    /// Whether recovery has rejected a replica on a node, or it was fenced since.
    pub(crate) fn is_rejected(&self, node: NodeId) -> bool {
        let Some(broker) = &self.machines[node].broker else { return false };
        broker.slots.values().any(|slot| match slot {
            Slot::Rejected => true,
            Slot::Open(live) => live.replica.fenced().is_some(),
        })
    }

    /// A client sends one batch to the broker of `node`, whether it leads or not, and never retries. Returns
    /// the client's number and the base offset.
    pub(crate) fn produce_once(
        &mut self,
        node: NodeId,
        acks: Acks,
        records: i32,
        value_bytes: usize,
    ) -> Result<Result<(usize, Offset), String>, Violation> {
        let Some((id, _)) = self.replica_on(node) else {
            return Ok(Err("not serving".to_owned()));
        };
        let producer = self.add_producer(GROUP, acks);
        let now = self.now;
        self.producers[producer].produce(records, value_bytes, now);
        // Marked as sent to a leader newer than all others, so that it is not sent automatically.
        let elsewhere = Some((ReplicaId(0), LeaderEpoch(i32::MAX), now + NEVER));
        self.producers[producer].waiting[0].sent = elsewhere;
        let outgoing = self.producers[producer].waiting[0].clone();
        let result = self.append(node, id, &outgoing);
        let answer = match result {
            Some(Ok(info)) => {
                self.info(producer, node, id, &outgoing, info);
                Ok((producer, info.base_offset))
            }
            rejected => {
                self.producers[producer].waiting.clear();
                Err(match rejected {
                    Some(Err(AppendRejection::Producer(error))) => error.to_string(),
                    Some(Err(error)) => error.to_string(),
                    _ => "not serving".to_owned(),
                })
            }
        };
        self.end_event()?;
        Ok(answer)
    }

    /// Whether a client of [`World::produce_once`] has got its response.
    pub(crate) fn has_response(&self, producer: usize) -> bool {
        self.producers[producer].waiting.is_empty()
    }

    /// Makes all waiting clients give up.
    pub(crate) fn clients_give_up(&mut self) {
        for producer in &mut self.producers {
            producer.waiting.clear();
        }
    }

    /// Starts an election of the replica on a node.
    pub(crate) fn campaign_on(&mut self, node: NodeId) -> Result<(), Violation> {
        if let Some((id, _)) = self.replica_on(node) {
            self.drive(node, id, Replica::campaign);
        }
        self.end_event()
    }

    /// Transfers the leadership to the replica on a node.
    pub(crate) fn transfer_to_node(&mut self, to: NodeId) -> Result<(), Violation> {
        if let Some((node, id, _)) = self.leader(GROUP)
            && let Some((target, _)) = self.replica_on(to)
        {
            self.drive(node, id, |replica, output| replica.transfer_to(target, output));
        }
        self.end_event()
    }

    /// The leader proposes `offset` as the log start.
    pub(crate) fn retain_from(&mut self, offset: Offset) -> Result<Result<(), String>, Violation> {
        let Some((node, id, _)) = self.leader(GROUP) else { return Ok(Err("no leader".into())) };
        let result =
            self.drive(node, id, |replica, output| replica.propose_log_start(offset, output));
        self.end_event()?;
        Ok(match result {
            Some(Ok(_)) => Ok(()),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("not serving".to_owned()),
        })
    }

    /// Sets the target of the group to `nodes`.
    pub(crate) fn retarget_to(&mut self, nodes: &[NodeId]) {
        self.cluster.retarget(GROUP, nodes);
        self.retargeted[GROUP] = self.now;
    }

    /// Changes the topic's durability. Nodes follow at their next tick.
    pub(crate) fn set_durability(&mut self, durability: Durability) {
        let group = self.cluster.group_mut(GROUP);
        group.was_page_cache |= durability == Durability::PageCache;
        group.durability = durability;
    }

    /// The nodes in the group's target.
    pub(crate) fn target_nodes(&self) -> Vec<NodeId> {
        let group = &self.cluster.groups[GROUP];
        let mut nodes: Vec<_> =
            group.target.iter().filter_map(|id| group.assignment.get(id)).collect();
        nodes.sort_unstable();
        nodes.into_iter().copied().collect()
    }

    /// Starts a broker that is down.
    pub(crate) fn start(&mut self, node: NodeId) {
        self.schedule(self.now, Event::Boot { node });
    }

    /// Cuts the power of these nodes at once. Returns false if a dead replica would be needed to determine
    /// the loss.
    pub(crate) fn cut_power(&mut self, nodes: &[NodeId], seed: u64) -> bool {
        if nodes.iter().any(|node| self.would_be_undecidable(*node)) {
            return false;
        }
        for node in nodes {
            self.power_cut(*node, seed + *node as u64, NEVER);
        }
        true
    }

    /// Cuts the power of a node at the disk operation after `ops` more, and restores it after `down`.
    pub(crate) fn cut_power_at(&mut self, node: NodeId, ops: u64, seed: u64, down: Time) {
        self.power_cut_at(node, ops, seed, down);
    }

    /// Whether a planned power failure has not happened yet.
    pub(crate) fn awaits_power_cut(&self, node: NodeId) -> bool {
        self.machines[node].cut_at.is_some()
    }

    /// Cancels a planned power failure.
    pub(crate) fn forget_power_cut(&mut self, node: NodeId) {
        if self.machines[node].cut_at.take().is_some() {
            self.machines[node].disk.heal();
        }
    }

    /// Crashes the broker of a node, and flips a bit in the durable data of its `segment`-th file, starting
    /// at 1, or of its newest one. Returns the position, or nothing if no data is durable.
    pub(crate) fn damage_node(
        &mut self,
        node: NodeId,
        segment: usize,
        position: u64,
    ) -> Option<String> {
        self.crash(node, NEVER);
        let places = self.durable_places(node);
        let (path, end) = places.get(segment.clamp(1, places.len().max(1)) - 1)?;
        let position = position.min(end - 1);
        self.machines[node].disk.corrupt(path, position);
        self.machines[node].is_damaged = true;
        self.machines[node].was_damaged = true;
        Some(format!("byte {position} of {end} of {}", path.display()))
    }

    /// Makes all disk operations of a node fail after `ops` more.
    pub(crate) fn fail_disk(&mut self, node: NodeId, ops: u64, fault: Fault) {
        let disk = &self.machines[node].disk;
        disk.fail(FaultPlan::from(disk.op_count() + ops, fault));
    }

    /// Fills the disk of a node, except for `spare` bytes.
    pub(crate) fn fill_disk(&mut self, node: NodeId, spare: u64) {
        let disk = &self.machines[node].disk;
        let used: u64 = disk.tree().values().map(|bytes| bytes.len() as u64).sum();
        disk.set_space(Some(used + spare));
    }

    /// Stops or resumes all flush rounds of a node.
    pub(crate) fn stall_disk(&mut self, node: NodeId, is_stalled: bool) {
        self.machines[node].is_stalled = is_stalled;
    }

    /// Repairs the disk of a node and frees its space.
    pub(crate) fn heal_disk(&mut self, node: NodeId) {
        self.machines[node].disk.heal();
        self.machines[node].disk.set_space(None);
    }

    /// Reads from the replica of a node up to its high watermark. Returns the first and the last offset; the
    /// checker compares every byte.
    pub(crate) fn read_from(
        &mut self,
        node: NodeId,
        from: Offset,
    ) -> Result<Result<(Offset, Offset, Offset), String>, Violation> {
        let Some(log) = self.replica_on(node).and_then(|(_, live)| live.replica.log()) else {
            return Ok(Err("not serving".to_owned()));
        };
        let view = log.view().read();
        let high_watermark = view.high_watermark;
        let slices = match view.read(from, high_watermark, usize::MAX, true) {
            Ok(slices) => slices,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let bytes: Result<Vec<_>, _> = slices.iter().map(LogSlice::bytes).collect();
        let Ok(bytes) = bytes else { violated!("node {node} cannot read what it hands out") };
        let bytes: bytes::Bytes = bytes.concat().into();
        let first = BatchHeader::parse(&bytes).map_or(from, |header| header.base_offset);
        let what = format!("a reader of node {node}");
        match self.models[GROUP].on_read(&what, from, high_watermark, &bytes) {
            Ok(next) => Ok(Ok((first, next, high_watermark))),
            Err(_) if self.machines[node].is_damaged => Ok(Err("damaged records".to_owned())),
            Err(violation) => Err(violation),
        }
    }

    /// The entries in the log of a node.
    pub(crate) fn entries_of(&self, node: NodeId) -> Vec<Seen> {
        let log = self.replica_on(node).and_then(|(_, live)| live.replica.log());
        let Some(log) = log else { return Vec::new() };
        let Ok(batches) = log.batches(log.first_index()..log.last_index().next(), u64::MAX) else {
            return Vec::new();
        };
        let entries = batches.into_iter().filter_map(|(index, epoch, batch)| {
            let header = BatchHeader::parse(&batch).ok()?;
            let (base_offset, end_offset) = (header.base_offset, header.end_offset());
            let what = match InternalBatch::parse(&batch) {
                Ok((kind, _)) => format!("{kind:?}"),
                Err(_) => format!("[{base_offset},{end_offset})"),
            };
            Some(Seen { index, epoch, base_offset, end_offset, what })
        });
        entries.collect()
    }

    /// How many acknowledged batches were lost in announced losses.
    pub(crate) fn acked_lost(&self) -> u64 {
        self.models[GROUP].acked_lost
    }
}
