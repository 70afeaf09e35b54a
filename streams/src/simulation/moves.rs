//! Clusters with more nodes than replicas: each partition is on some of the nodes, and its replicas move.

use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use vltava_protocol::ids::TopicName;

use super::World;
use super::cluster::State;

/// The number of nodes in a large cluster.
pub(super) const NODES: usize = 5;
const REPLICAS: usize = 3;

impl State {
    /// Puts the replicas of each partition on random nodes.
    pub(super) fn scatter(&mut self) {
        for partition in &mut self.partitions {
            partition.voters.shuffle(&mut self.random);
            partition.voters.truncate(REPLICAS);
        }
    }

    /// Starts to move a random replica to a node without one.
    fn begin_move(&mut self) {
        let at = self.random.random_range(0..self.partitions.len());
        let partition = &mut self.partitions[at];
        let free: Vec<_> = (0..self.nodes.len()).filter(|node| !partition.is_on(*node)).collect();
        let to = free.choose(&mut self.random).copied();
        let from = partition.voters.choose(&mut self.random).copied();
        if let (None, Some((from, to))) = (partition.moving, from.zip(to)) {
            partition.moving = Some((from, to));
            self.is_reassigned = true;
        }
    }
}

impl World {
    /// Moves replicas, and delays or cuts the reads of a node until a time.
    pub(super) fn draw_remote_faults(&mut self, node: usize, until: u64) {
        let [moves, cuts, delays] =
            self.remote_faults.map(|rate| rate > 0 && self.random.random_ratio(1, rate));
        let state = &mut *self.cluster.0.lock();
        if moves {
            state.begin_move();
        }
        if cuts {
            state.nodes[node].reads_cut = until;
        }
        if delays {
            state.nodes[node].reads_slow = until;
        }
    }

    /// For longer than any grace period, a node cannot read one input from its own replica, and mostly not
    /// from the leader either.
    pub(super) fn isolate_input(&mut self) {
        let state = &mut *self.cluster.0.lock();
        let inputs = &state.topics[&TopicName::new("in")].1;
        let input = inputs[self.random.random_range(0..inputs.len())];
        let node = self.random.random_range(0..state.nodes.len());
        let until = state.now + 30_000;
        let replica = &mut state.partitions[input].replicas[node];
        if !replica.is_leader {
            replica.stuck = until;
        }
        match self.random.random_range(0..5) {
            0 => {}
            1 | 2 => state.nodes[node].reads_slow = until,
            _ => state.nodes[node].reads_cut = until,
        }
    }

    /// Serves the reads between nodes, and notifies the pipelines of replicas that have moved.
    pub(super) fn connect_nodes(&self) {
        self.cluster.serve_reads();
        if std::mem::take(&mut self.cluster.0.lock().is_reassigned) {
            self.processes.iter().flatten().for_each(|process| process.pipeline.watch().refresh());
        }
    }

    /// Checks that no task reports a wait, a restoration, an error or an unknown lag once everything is
    /// processed, or keeps a checkpoint without a replica.
    pub(super) fn check_status(&self) -> Result<(), String> {
        for (node, process) in self.processes.iter().enumerate() {
            let Some(process) = process.as_ref().filter(|_| self.cluster.0.lock().works(node))
            else {
                continue;
            };
            let mut unused = None;
            process.runtime.visit_jobs(|job| {
                let Some(task) = job.task().filter(|it| it.checkpoint_end().is_some()) else {
                    return;
                };
                let state = self.cluster.0.lock();
                let log = task.log();
                if state.partition_of(&log).is_some_and(|at| !state.partitions[at].is_on(node)) {
                    unused = Some(log);
                }
            });
            if let Some(log) = unused {
                return Err(format!("node {node} keeps a checkpoint of {log} without a replica"));
            }
            for task in process.pipeline.status_at(self.now()).tasks {
                let is_unwell =
                    task.waits.is_some() || !task.restoring.is_empty() || task.error.is_some();
                if is_unwell || task.is_lag_unknown {
                    return Err(format!("node {node} reports {task:?}"));
                }
            }
        }
        Ok(())
    }
}
