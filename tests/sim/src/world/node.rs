//! The loop of a node: it starts from its disk, ticks, flushes, and follows the image.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use vltava_node::log_dir::{LogDir, LogDirConfig, LogDirError, OpenError, OpenedLogDir};
use vltava_protocol::ids::{self, PartitionIndex, TopicId};
use vltava_replication::codec::EpochFilter;
use vltava_replication::replica::Replica;
use vltava_replication::replica::compaction::CompactedReplicas;
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_storage::flush::Unwritten;
use vltava_storage::flusher::FlushError;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::recovery::RecoverError;
use vltava_storage::wal::WalError;

use super::leadership::Leaders;
use super::liveness::Neighbours;
use super::{Broker, Event, Live, Machine, Slot, TICK, World};
use crate::cluster::{Cluster, GroupId};
use crate::network::NodeId;

/// The id of the simulated cluster.
const CLUSTER: &str = "simulated";
/// How long a broker that could not start waits before it retries.
const BOOT_AGAIN_AFTER: u64 = 20 * TICK;

/// The probability that a node fetches newer metadata at a tick.
const FOLLOWS: f64 = 0.3;

/// Why a broker did not start.
enum Down {
    /// The disk has failed an operation: retry later.
    Again(String),
    /// Durable data is missing.
    Damaged(String),
}

/// The partition that the logs of a group name.
pub(super) fn partition_of(group: GroupId) -> (TopicId, PartitionIndex) {
    (TopicId::from_bits(group as u128), PartitionIndex(0))
}

impl World {
    pub(super) fn boot(&mut self, node: NodeId) {
        if self.machines[node].broker.is_some() {
            return;
        }
        match self.try_boot(node) {
            Ok(broker) => {
                self.note(|| format!("node {node} starts, boot {}", broker.boot));
                let boot = broker.boot;
                self.machines[node].broker = Some(broker);
                self.reconcile(node);
                let first = self.rng.random_range(1..=self.machines[node].tick);
                self.schedule(self.now + first, Event::Tick { node, boot });
            }
            Err(Down::Again(reason)) => {
                self.coverage.hit("start failed, again later");
                self.note(|| format!("node {node} does not start: {reason}"));
                self.machines[node].broker = None;
                // Recovery may have been interrupted: then the next start treats the newest records as lost.
                self.lose_memory(node);
                self.schedule(self.now + BOOT_AGAIN_AFTER, Event::Boot { node });
            }
            Err(Down::Damaged(reason)) if self.machines[node].is_damaged => {
                self.coverage.hit("damage noticed at the start of a node");
                self.note(|| format!("node {node} is damaged: {reason}"));
                self.wipe(node, 0);
            }
            Err(Down::Damaged(reason)) => {
                self.violate(format!(
                    "node {node} cannot start, and nothing was damaged: {reason}"
                ));
            }
        }
    }

    /// Publishes the metadata. From now on, nodes may follow it up to here.
    pub(super) fn publish_image(&mut self) {
        let revision = self.cluster.revision();
        if !self.images.contains_key(&revision) {
            self.images.insert(revision, Arc::new(self.cluster.clone()));
        }
    }

    fn newest_image(&self) -> Arc<Cluster> {
        self.images.values().next_back().expect("there is one from the beginning").clone()
    }

    /// The metadata that a starting node knows: not older than what it has acted on.
    fn first_image(&mut self, node: NodeId, log_dir: &LogDir) -> Arc<Cluster> {
        let followed = log_dir.node().followed.0.unsigned_abs().max(self.machines[node].followed);
        let known: Vec<_> = self.images.range(followed..).collect();
        if self.is_scripted || known.is_empty() || self.rng.random_bool(0.5) {
            return self.newest_image();
        }
        self.coverage.hit("node starts with older metadata");
        known[self.rng.random_range(0..known.len())].1.clone()
    }

    pub(crate) fn open_log_dir(&self, node: NodeId) -> Result<OpenedLogDir, LogDirError> {
        let machine = &self.machines[node];
        let config = LogDirConfig {
            node_id: ids::NodeId(node as i32),
            boot_id: machine.kernel.to_string(),
            directory_id: format!("{node}/{}", machine.kernel),
            wal: self.setup.wal_config(),
            version: Arc::default(),
        };
        LogDir::open(Arc::new(machine.disk.clone()), config)
    }

    fn try_boot(&mut self, node: NodeId) -> Result<Broker, Down> {
        self.machines[node].boots += 1;
        let opened = self.open_log_dir(node).map_err(|error| match error {
            LogDirError::Wal(WalError::Io { .. }) => Down::Again(error.to_string()),
            _ => Down::Damaged(error.to_string()),
        })?;
        opened.log_dir.save_cluster(CLUSTER, Vec::new(), true);
        let image = self.first_image(node, &opened.log_dir);
        let boot = self.machines[node].boots;
        Ok(Broker {
            boot,
            log_dir: opened.log_dir,
            flusher: opened.flusher,
            slots: BTreeMap::new(),
            heard: EpochFilter::default(),
            neighbours: Neighbours::default(),
            leaders: Leaders::default(),
            image,
            is_flush_due: false,
        })
    }

    pub(super) fn tick(&mut self, node: NodeId, boot: u64) {
        let tick = self.machines[node].tick;
        let Some(broker) = self.machines[node].broker.as_ref().filter(|b| b.boot == boot) else {
            return;
        };
        let ids: Vec<_> = broker.slots.keys().copied().collect();
        self.look_around(node);
        if self.is_scripted || self.rng.random_bool(FOLLOWS) {
            let image = self.newest_image();
            if let Some(broker) = &mut self.machines[node].broker {
                broker.image = image;
            }
        }
        for id in ids {
            let away = self.away_of(node, id);
            self.drive(node, id, |replica, output| {
                if replica.needs_ticks() {
                    replica.tick(|peer| away.contains(&peer), output);
                }
            });
            if !away.is_empty() && self.is_quiescent(node, id) {
                self.coverage.hit("was quiescent without a node");
            }
        }
        self.count_in_sync(node);
        self.reconcile(node);
        self.schedule(self.now + tick, Event::Tick { node, boot });
    }

    /// Opens or creates the replicas in the image, drops those that it no longer contains, and applies
    /// targets and settings.
    fn reconcile(&mut self, node: NodeId) {
        let Some(broker) = &mut self.machines[node].broker else { return };
        let image = broker.image.clone();
        let followed = ids::Offset(image.revision().cast_signed());
        let here = image.on(node);
        let gone: Vec<_> =
            broker.slots.keys().copied().filter(|id| image.has_deleted(*id)).collect();
        for id in gone {
            self.coverage.hit("replica dropped");
            broker.log_dir.save_followed(followed);
            broker.slots.remove(&id);
            broker.log_dir.delete(id);
        }
        for (group, id) in &here {
            if self.machines[node].broker.as_ref().is_some_and(|it| !it.slots.contains_key(id)) {
                self.open(node, *group, *id);
            }
        }
        let Some(broker) = &mut self.machines[node].broker else { return };
        let deleted = broker.log_dir.take_found(|id| image.has_deleted(id));
        if !deleted.is_empty() {
            broker.log_dir.save_followed(followed);
        }
        for (id, _) in deleted {
            broker.log_dir.delete(id);
        }
        broker.log_dir.take_found(|id| image.has_forgotten(id));
        broker.log_dir.save_boot();
        for (group, id) in &here {
            let Some(Slot::Open(live)) = broker.slots.get_mut(id) else { continue };
            let this = &image.groups[*group];
            // While nobody is promoted, the current learners stay learners.
            let is_held =
                self.unpromoted.contains(group) && !live.replica.membership().learners.is_empty();
            let target = if is_held { &[][..] } else { &this.target };
            live.replica.set_target(target, &[], self.setup.log_config(this.durability));
        }
    }

    /// Opens the log of a replica, or creates it.
    fn open(&mut self, node: NodeId, group: GroupId, id: ReplicaId) {
        let machine = &mut self.machines[node];
        let broker = machine.broker.as_mut().expect("it runs");
        let this = &broker.image.groups[group];
        let config = self.setup.log_config(this.durability);
        let partition = partition_of(group);
        let (log, report) = match broker.log_dir.open_log(id, partition, &this.image(), config) {
            Ok(opened) => opened,
            Err(OpenError::Create(_) | OpenError::Recover(RecoverError::Io(_))) => {
                // The next tick retries, because the image still contains it.
                return self.coverage.hit("replica could not be opened yet");
            }
            Err(error) if machine.is_damaged => {
                broker.slots.insert(id, Slot::Rejected);
                self.coverage.hit("damage noticed by recovery");
                return self.note(|| format!("replica {id} on node {node} is rejected: {error}"));
            }
            Err(error) => {
                let what = format!("replica {id} on node {node} cannot be recovered: {error}");
                return self.violate(what);
            }
        };
        if report.torn_bytes > 0 {
            self.coverage.hit("torn tail recovered");
        }
        if report.dropped_segments > 0 {
            self.coverage.hit("segments behind a lost tail dropped");
        }
        let group_config = GroupConfig {
            seed: self.setup.seed ^ (machine.boots << 20),
            append_bytes_max: self.setup.append_bytes_max,
            ..GroupConfig::default()
        };
        let queue = broker.log_dir.queue.clone();
        let mut replica = Replica::new(log, this.durability, group_config, queue);
        if let Some(first) = this.target.first().filter(|_| !self.is_scripted) {
            replica.set_first_candidate(*first);
        }
        if replica.abstains() {
            self.coverage.hit("page-cache replica abstains");
            // It may be suspended since an earlier start, because the end of the suspension was not durable.
            self.lossy.insert(id);
        }
        let verified = LogIndex(0);
        let reads = Vec::new();
        let is_opening = true;
        let failures = 0;
        let led = None;
        let compacted = CompactedReplicas::default();
        let live = Live { group, replica, verified, is_opening, failures, reads, led, compacted };
        broker.slots.insert(id, Slot::Open(Box::new(live)));
        self.note(|| format!("replica {id} of group {group} opened on node {node}: {report:?}"));
        self.drive(node, id, |replica, _| replica.start());
    }

    pub(super) fn flush(&mut self, node: NodeId, boot: u64) {
        let Machine { broker, is_stalled, .. } = &mut self.machines[node];
        let Some(broker) = broker.as_mut().filter(|broker| broker.boot == boot) else { return };
        broker.is_flush_due = false;
        if *is_stalled {
            return;
        }
        self.write_back(node);
        let Some(broker) = &mut self.machines[node].broker else { return };
        match broker.flusher.round() {
            Ok(round) => {
                for (id, ticket) in round.completed {
                    self.drive(node, id, |replica, output| replica.on_durable(ticket, output));
                }
            }
            Err(FlushError::Write(error)) => {
                self.coverage.hit("flush round failed");
                self.note(|| format!("node {node} cannot flush: {error}"));
            }
            Err(FlushError::Poisoned) => self.on_failed_sync(node),
        }
    }

    /// Syncs some of the completed segments of page-cache logs in the background.
    fn write_back(&mut self, node: NodeId) {
        let Some(broker) = self.machines[node].broker.as_mut().filter(|_| !self.is_scripted) else {
            return;
        };
        for unwritten in broker.flusher.take_unwritten() {
            let Unwritten::Whole(segment) = unwritten else { continue };
            if self.rng.random_bool(0.5) {
                self.coverage.hit("segment synced behind a page-cache log");
                match Unwritten::sync(&segment) {
                    Ok(synced) => broker.log_dir.queue.push(synced),
                    Err(_) => return self.on_failed_sync(node),
                }
            }
        }
    }

    fn on_failed_sync(&mut self, node: NodeId) {
        if self.is_power_cut_due(node) {
            // It failed because the power did, which is handled at the end of this event.
            return;
        }
        self.coverage.hit("disk poisoned by a failed sync");
        self.note(|| format!("the disk of node {node} is poisoned"));
        self.lose_memory(node);
        self.drop_lost_pages(node);
        let down = self.rng.random_range(1..30) * TICK;
        if self.rng.random_bool(0.5) {
            self.crash(node, down);
        } else {
            let seed = self.rng.random();
            self.power_cut(node, seed, down);
        }
    }
}
