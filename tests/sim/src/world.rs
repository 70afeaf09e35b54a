//! Simulates a whole cluster in one thread: nodes, disks, network, clients and time, driven by one seed.
//!
//! A node runs the product's own code: [`LogDir`], [`Flusher`] and [`Replica`], over a [`SimDisk`]. Only its
//! event loops are simulated. Everything that happens is an event at a virtual time: a tick, a flush round,
//! the arrival of a frame, a planned action. The external effects of an event (messages, acknowledgements)
//! leave the node at its end, or not at all if the power failed at one of its disk operations.
//!
//! **Invariant:** nothing depends on clocks, threads or the order of hash tables, so each seed gives one
//! history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_node::log_dir::LogDir;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_replication::codec::{EpochFilter, PeerFrame, decode, encode_contiguous};
use vltava_replication::replica::compaction::CompactedReplicas;
use vltava_replication::replica::message::{PeerBody, PeerMessage};
use vltava_replication::replica::{AppendOutcome, Output, Replica};
use vltava_storage::compaction::Compaction;
use vltava_storage::disk::sim::{Failed, SimDisk};
use vltava_storage::flusher::Flusher;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::Durability;
use vltava_storage::slice::LogSlice;
use vltava_storage::state::Membership;

use self::catch_up::Read;
use self::compaction::TableReader;
use self::leadership::{Leaders, Led};
use self::liveness::Neighbours;
use self::memberships::{Memberships, has_quorum};
use self::planned::PlannedFault;
use crate::checker::{AllowedLoss, Model, Violation};
use crate::cluster::{Cluster, GroupId};
use crate::coverage::Coverage;
use crate::network::{Network, NodeId, Time};
use crate::plan::Action;
use crate::workload::{Outgoing, Producer, Token};

mod catch_up;
mod clients;
mod compaction;
pub(crate) mod controls;
mod copies;
mod ending;
mod faults;
mod leadership;
mod liveness;
mod memberships;
mod node;
mod observation;
mod planned;
mod setup;
mod status;

pub use self::setup::Setup;

/// Virtual microseconds between two ticks of a node with an exact clock.
pub const TICK: Time = 1000;
pub(crate) const SNAPSHOT_SENT: &str = "snapshot sent";

/// A machine: its disk, and its broker while that is running.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disk: SimDisk,
    /// How often the operating system has started.
    pub(crate) kernel: u64,
    /// How often the broker has started.
    pub(crate) boots: u64,
    /// The metadata revision when its disk was last replaced. It starts with this or a newer one.
    followed: u64,
    pub(crate) broker: Option<Broker>,
    /// Microseconds between its ticks.
    pub(crate) tick: Time,
    /// No flush round starts.
    pub(crate) is_stalled: bool,
    /// The longest delay of a flush round, in microseconds.
    pub(crate) flush_delay: Time,
    /// The operation count of its earlier disks, and the failures injected there.
    ops_before: u64,
    failed_before: Vec<Failed>,
    fault_at: Option<PlannedFault>,
    /// The power fails when the disk has executed more than this many operations.
    pub(crate) cut_at: Option<PlannedCut>,
    /// Bits were flipped in durable data, so its replicas may be fenced.
    pub(crate) is_damaged: bool,
    /// Its data was damaged at some time: messages from then may arrive later.
    pub(crate) was_damaged: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PlannedCut {
    pub(crate) op: u64,
    pub(crate) seed: u64,
    pub(crate) down: Time,
}

/// A running broker.
pub(crate) struct Broker {
    pub(crate) boot: u64,
    pub(crate) log_dir: Arc<LogDir>,
    pub(crate) flusher: Flusher,
    pub(crate) slots: BTreeMap<ReplicaId, Slot>,
    pub(crate) heard: EpochFilter<NodeId>,
    neighbours: Neighbours,
    leaders: Leaders,
    /// The metadata, as far as it has followed.
    image: Arc<Cluster>,
    is_flush_due: bool,
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Broker").field("boot", &self.boot).finish_non_exhaustive()
    }
}

/// A replica on a node.
pub(crate) enum Slot {
    /// It participates, or will as soon as its log is durable.
    Open(Box<Live>),
    /// Recovery has rejected its log.
    Rejected,
}

/// The producer that waits for a batch, and the durability that the acknowledgement must have.
pub(crate) type Waiter = (Token, Durability);

/// A replica whose log is open.
pub(crate) struct Live {
    pub(crate) group: GroupId,
    pub(crate) replica: Replica<Waiter>,
    /// Committed batches up to here were compared with the model.
    verified: LogIndex,
    /// It waits until its log is durable, initially or after a failed write.
    is_opening: bool,
    /// How often it has restarted after failures in its own directory.
    failures: usize,
    /// Each has one event that continues it.
    reads: Vec<Read>,
    /// Set while it leads.
    led: Option<Led>,
    /// What it knows as a leader about the other logs.
    compacted: CompactedReplicas,
}

/// A leader's response to a client in transit: a batch is committed.
#[derive(Clone, Copy, Debug)]
struct Reply {
    /// The node that sends it.
    node: NodeId,
    group: GroupId,
    token: Token,
    durability: Durability,
}

/// Slices that a reader holds, and their original content.
struct Kept {
    node: NodeId,
    kernel: u64,
    slice: LogSlice,
    bytes: Bytes,
}

#[derive(Debug)]
enum Event {
    Tick {
        node: NodeId,
        boot: u64,
    },
    Flush {
        node: NodeId,
        boot: u64,
    },
    Arrival {
        from: NodeId,
        to: NodeId,
        frame: Bytes,
    },
    Fetched {
        node: NodeId,
        boot: u64,
        replica: ReplicaId,
    },
    Boot {
        node: NodeId,
    },
    Clients,
    /// A client's batch reaches a replica that has rejected the previous one.
    Straggler {
        producer: usize,
        node: NodeId,
        replica: ReplicaId,
        batch: Box<Outgoing>,
    },
    /// A compaction that began earlier writes its result.
    Compact {
        node: NodeId,
        boot: u64,
        replica: ReplicaId,
        run: Box<Compaction>,
        keys_max: usize,
    },
    /// A leader hears how far a replica has compacted its log.
    Compacted {
        group: GroupId,
        replica: ReplicaId,
        end: Offset,
    },
    Act(Box<Action>),
    Undo(Undo),
}

/// The end of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Undo {
    Disk(NodeId),
    Speed(NodeId),
    Clock(NodeId),
    Link(NodeId, NodeId),
    LinkFaults,
    Unpromoted(GroupId),
}

/// A simulated cluster: nodes, disks, network, clients and time.
pub struct World {
    pub(crate) setup: Setup,
    pub(crate) now: Time,
    events: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    /// The number of events.
    pub steps: u64,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) network: Network,
    pub(crate) cluster: Cluster,
    /// Earlier versions of the metadata, by revision.
    images: BTreeMap<u64, Arc<Cluster>>,
    pub(crate) machines: Vec<Machine>,
    pub(crate) models: Vec<Model>,
    /// The memberships of each group.
    pub(crate) memberships: Vec<Memberships>,
    /// The last known membership of each replica.
    pub(crate) known: BTreeMap<ReplicaId, Membership>,
    /// Groups whose learners are not promoted.
    pub(crate) unpromoted: BTreeSet<GroupId>,
    isolated_leader: Option<faults::IsolatedLeader>,
    /// When a group's target last changed.
    pub(crate) retargeted: Vec<Time>,
    /// Voters whose machine lost the memory of a page-cache log, until they have been refilled.
    pub(crate) lossy: BTreeSet<ReplicaId>,
    pub(crate) producers: Vec<Producer>,
    next_producer_id: i64,
    kept: Vec<Kept>,
    /// Consumers of the groups that are compacted.
    tables: Vec<TableReader>,
    outbox: BTreeMap<(NodeId, NodeId), Vec<PeerMessage>>,
    touched: BTreeSet<(NodeId, ReplicaId)>,
    acks: Vec<Reply>,
    violation: Option<Violation>,
    /// A script decides which nodes notice each other.
    pub(crate) is_scripted: bool,
    /// For traces: the last frame of each link with a message of each kind.
    last_frames: BTreeMap<(NodeId, NodeId, String), Bytes>,
    /// The trace, if it was requested.
    pub trace: Option<Vec<String>>,
    /// What happened in the history.
    pub coverage: Coverage,
}

impl World {
    /// Nodes that start immediately, with these groups.
    pub fn new(setup: Setup) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(setup.seed);
        let machine = |rng: &mut ChaCha8Rng| Machine {
            disk: SimDisk::new(rng.random()),
            kernel: 1,
            boots: 0,
            followed: 0,
            broker: None,
            tick: TICK,
            is_stalled: false,
            flush_delay: 300,
            ops_before: 0,
            failed_before: Vec::new(),
            fault_at: None,
            cut_at: None,
            is_damaged: false,
            was_damaged: false,
        };
        let machines = (0..setup.nodes).map(|_| machine(&mut rng)).collect();
        let mut world = Self {
            now: 0,
            events: BTreeMap::new(),
            sequence: 0,
            steps: 0,
            rng,
            network: Network::default(),
            cluster: Cluster::default(),
            images: BTreeMap::new(),
            machines,
            models: Vec::new(),
            memberships: Vec::new(),
            known: BTreeMap::new(),
            unpromoted: BTreeSet::new(),
            isolated_leader: None,
            retargeted: Vec::new(),
            lossy: BTreeSet::new(),
            producers: Vec::new(),
            next_producer_id: 0,
            kept: Vec::new(),
            tables: Vec::new(),
            outbox: BTreeMap::new(),
            touched: BTreeSet::new(),
            acks: Vec::new(),
            violation: None,
            is_scripted: false,
            last_frames: BTreeMap::new(),
            trace: None,
            coverage: Coverage::default(),
            setup,
        };
        for (nodes, durability) in world.setup.groups.clone() {
            world.add_group(&nodes, durability);
        }
        world.publish_image();
        for node in 0..world.setup.nodes {
            world.schedule(0, Event::Boot { node });
        }
        world.schedule(TICK, Event::Clients);
        world
    }

    pub fn plan(&mut self, at: Time, action: Action) {
        self.schedule(at, Event::Act(Box::new(action)));
    }

    /// Runs all events up to `until`.
    pub fn run_until(&mut self, until: Time) -> Result<(), Violation> {
        while let Some(entry) = self.events.first_entry() {
            let (at, _) = *entry.key();
            if at > until {
                break;
            }
            let event = entry.remove();
            self.now = self.now.max(at);
            self.steps += 1;
            self.happen(event)?;
        }
        self.now = until;
        Ok(())
    }

    /// The current virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// A hash of all messages sent so far.
    pub fn hash(&self) -> u64 {
        self.network.hash()
    }

    pub(crate) fn note(&mut self, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>9} {}", self.now, text()));
        }
    }

    fn schedule(&mut self, at: Time, event: Event) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), event);
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Tick { node, boot } => self.tick(node, boot),
            Event::Flush { node, boot } => self.flush(node, boot),
            Event::Arrival { from, to, frame } => self.arrive(from, to, &frame),
            Event::Fetched { node, boot, replica } => self.fetched(node, boot, replica),
            Event::Boot { node } => self.boot(node),
            Event::Clients => {
                // First, because the models learn what is committed at the end of an event.
                self.clean();
                self.clients();
                self.retire_removed();
                self.schedule(self.now + TICK, Event::Clients);
            }
            Event::Straggler { producer, node, replica, batch } => {
                self.straggle(producer, node, replica, &batch);
            }
            Event::Compact { node, boot, replica, run, keys_max } => {
                self.compact(node, boot, replica, &run, keys_max);
            }
            Event::Compacted { group, replica, end } => self.hear_compacted(group, replica, end),
            Event::Act(action) => self.act(*action),
            Event::Undo(undo) => self.undo(undo),
        }
        self.end_event()
    }

    /// Runs one call of a replica, and puts its output into the outbox.
    pub(crate) fn drive<R>(
        &mut self,
        node: NodeId,
        id: ReplicaId,
        call: impl FnOnce(&mut Replica<Waiter>, &mut Output<Waiter>) -> R,
    ) -> Option<R> {
        let Machine { broker, is_damaged, .. } = &mut self.machines[node];
        let broker = broker.as_mut()?;
        let is_damaged = *is_damaged;
        let boot = broker.boot;
        let image = broker.image.clone();
        let Some(Slot::Open(live)) = broker.slots.get_mut(&id) else { return None };
        let mut output = Output::default();
        let result = call(&mut live.replica, &mut output);
        let group = live.group;
        for read in output.reads {
            self.schedule_read(node, boot, id, Read::Waiting(read));
        }
        for loss in output.losses {
            self.coverage.hit("loss announced");
            self.note(|| format!("replica {id} announces a loss past {}", loss.end_index));
            // The first one to announce it is a candidate, or a voter of an intact candidate. It stops
            // abstaining when others vote for it, and they announce the loss too.
            let has_lost = self.models[group].may_have_lost();
            let allowed_loss =
                if has_lost { AllowedLoss::Records } else { self.allowed_loss(group) };
            self.check(|world| world.models[group].on_loss_announced(loss.end_index, allowed_loss));
        }
        for ((token, durability), outcome) in output.outcomes {
            if outcome != AppendOutcome::Committed {
                // A script decides what is sent.
                if !self.is_scripted {
                    self.producers[token.producer].resend_all();
                }
            } else if !is_damaged {
                // Messages of a damaged machine do not count.
                self.acks.push(Reply { node, group, token, durability });
            }
        }
        for message in output.messages {
            let Some((_, to)) = image.host(message.to) else { continue };
            self.outbox.entry((node, to)).or_default().push(message);
        }
        self.touched.insert((node, id));
        Some(result)
    }

    /// Keeps the first violation, which ends the event.
    pub(crate) fn check(&mut self, check: impl FnOnce(&mut Self) -> Result<(), Violation>) {
        if self.violation.is_none() {
            self.violation = check(self).err();
        }
    }

    pub(crate) fn violate(&mut self, text: String) {
        self.violation.get_or_insert(Violation(text));
    }

    /// What may be discarded when a voter of a group announces a loss.
    fn allowed_loss(&self, group: GroupId) -> AllowedLoss {
        let is_intact = |voter: &&ReplicaId| !self.lossy.contains(voter);
        let possible = self.memberships[group].possible();
        let (whole, broken): (Vec<_>, Vec<_>) =
            possible.partition(|members| has_quorum(members, is_intact));
        match (whole.is_empty(), broken.is_empty()) {
            _ if !self.cluster.groups[group].was_page_cache => AllowedLoss::Forbidden,
            (_, true) => AllowedLoss::Forbidden,
            (true, false) => AllowedLoss::Records,
            (false, false) => AllowedLoss::Nothing,
        }
    }

    pub(crate) fn end_event(&mut self) -> Result<(), Violation> {
        for node in 0..self.machines.len() {
            let machine = &self.machines[node];
            let Some(cut) = machine.cut_at else { continue };
            if machine.disk.op_count() > cut.op {
                // The power failed during this event, so none of its effects left the node.
                self.coverage.hit("power cut between two disk operations");
                self.outbox.retain(|(from, _), _| *from != node);
                self.acks.retain(|reply| reply.node != node);
                self.touched.retain(|(at, _)| *at != node);
                self.power_cut(node, cut.seed, cut.down);
            }
        }
        self.end_noticed_faults();
        self.publish_image();
        for (node, id) in std::mem::take(&mut self.touched) {
            self.observe(node, id);
        }
        for reply in std::mem::take(&mut self.acks) {
            self.acknowledge(reply);
        }
        self.isolate_successor();
        for ((from, to), messages) in std::mem::take(&mut self.outbox) {
            self.send(from, to, messages);
        }
        for node in 0..self.machines.len() {
            self.schedule_flush(node);
        }
        self.violation.take().map_or(Ok(()), Err)
    }

    fn schedule_flush(&mut self, node: NodeId) {
        let Machine { flush_delay: delay, is_stalled, .. } = self.machines[node];
        if is_stalled {
            return;
        }
        let Some(broker) = &mut self.machines[node].broker else { return };
        if broker.is_flush_due || broker.log_dir.queue.is_empty() {
            return;
        }
        broker.is_flush_due = true;
        let boot = broker.boot;
        let delay = self.rng.random_range(20..=delay);
        self.schedule(self.now + delay, Event::Flush { node, boot });
    }

    fn send(&mut self, from: NodeId, to: NodeId, messages: Vec<PeerMessage>) {
        let leaders = self.leaders_to_tell(from, to);
        let Some(broker) = &self.machines[from].broker else { return };
        let sent_at = vltava_protocol::ids::Timestamp(0);
        let frame = PeerFrame { broker_epoch: broker.boot, sent_at, messages, leaders };
        let is_snapshot = |it: &&PeerMessage| matches!(it.body, PeerBody::Snapshot { .. });
        let snapshots = frame.messages.iter().filter(is_snapshot);
        snapshots.for_each(|_| self.coverage.hit(SNAPSHOT_SENT));
        let bytes = encode_contiguous(&frame).freeze();
        let arrivals =
            self.network.send(self.now, (from, to), &bytes, &mut self.rng, &mut self.coverage);
        if let Some(trace) = &mut self.trace {
            for message in &frame.messages {
                let PeerMessage { from: replica, to: other, term, body } = message;
                let body: String = format!("{body:?}").chars().take(300).collect();
                let kind = body.split_whitespace().next().unwrap_or_default().to_owned();
                self.last_frames.insert((from, to, kind), bytes.clone());
                trace.push(format!(
                    "{:>9} {from}>{to} {replica}>{other} t{term} {body} arrives {arrivals:?}",
                    self.now
                ));
            }
        }
        if arrivals.is_empty() {
            self.disconnect(from, to);
        }
        for at in arrivals {
            self.schedule(at, Event::Arrival { from, to, frame: bytes.clone() });
        }
    }

    fn arrive(&mut self, from: NodeId, to: NodeId, frame: &Bytes) {
        let mut buffer = bytes::BytesMut::from(&frame[..]);
        let decoded = decode(&mut buffer);
        let Some(broker) = &mut self.machines[to].broker else {
            self.coverage.hit("frame to a node that is down");
            return;
        };
        let frame = match decoded {
            Ok(Some(frame)) => frame,
            Ok(None) => return self.violate("a frame arrived in part".to_owned()),
            Err(error) if self.machines[from].was_damaged => {
                self.coverage.hit("damage noticed by a peer");
                self.note(|| format!("node {to} rejects a frame of node {from}: {error}"));
                return;
            }
            Err(error) => return self.violate(format!("node {to}: {error} (from {from})")),
        };
        if !broker.heard.admits(from, frame.broker_epoch) {
            self.coverage.hit("frame of an earlier boot dropped");
            return;
        }
        self.hear(to, from);
        self.hear_leaders(to, frame.leaders);
        for message in frame.messages {
            self.deliver(to, message);
        }
    }

    fn deliver(&mut self, node: NodeId, message: PeerMessage) {
        let to = message.to;
        let what = self.trace.is_some().then(|| format!("{message:?}"));
        let rejected = self.drive(node, to, |replica, output| replica.step(message, output));
        if let Some(Err(error)) = rejected {
            self.note(|| format!("rejected: {error}: {}", what.unwrap_or_default()));
            self.coverage.hit("peer message rejected");
        }
    }

    /// An active replica, on any node.
    pub(crate) fn live(&self, id: ReplicaId) -> Option<&Live> {
        let brokers = self.machines.iter().filter_map(|machine| machine.broker.as_ref());
        let mut slots = brokers.filter_map(|broker| broker.slots.get(&id));
        match slots.next() {
            Some(Slot::Open(live)) => Some(live),
            _ => None,
        }
    }

    /// All active replicas of a group, with their nodes.
    pub(crate) fn lives(&self, group: GroupId) -> Vec<(NodeId, ReplicaId, &Live)> {
        let mut lives = Vec::new();
        for (node, machine) in self.machines.iter().enumerate() {
            let Some(broker) = &machine.broker else { continue };
            for (id, slot) in &broker.slots {
                if let Slot::Open(live) = slot
                    && live.group == group
                {
                    lives.push((node, *id, &**live));
                }
            }
        }
        lives
    }

    /// The active replicas on a node.
    pub(crate) fn lives_on(&self, node: NodeId) -> impl Iterator<Item = (ReplicaId, &Live)> {
        let slots = self.machines[node].broker.iter().flat_map(|broker| &broker.slots);
        slots.filter_map(|(id, slot)| match slot {
            Slot::Open(live) => Some((*id, &**live)),
            Slot::Rejected => None,
        })
    }

    /// The leader in the newest epoch, as far as the running nodes know.
    pub(crate) fn leader(&self, group: GroupId) -> Option<(NodeId, ReplicaId, LeaderEpoch)> {
        let lives = self.lives(group).into_iter();
        let leaders =
            lives.filter_map(|(node, id, live)| Some((node, id, live.replica.leading()?)));
        leaders.max_by_key(|(_, _, epoch)| *epoch)
    }
}
