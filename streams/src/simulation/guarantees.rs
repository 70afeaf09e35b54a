//! What operators do to a pipeline under faults, and what must hold then:
//!
//! - [`Program::Stateless`]: its output topic grows. Each output still appears once.
//! - [`Program::Switched`]: a node creates a changelog for a pipeline that ran at least once. No record is
//!   lost, tasks start at a current offset, and once all nodes know the changelog, no output is repeated.
//! - [`Program::Reset`]: its offsets are reset while no node runs. That is applied once, before any record.
//!
//! Nodes learn of changed topics at different times, and those without contact do not reach the coordinator.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{CHANGELOG_PREFIX, LeaderEpoch, Offset, TopicName, TopicPartition};

use super::changes::{GROWING, GROWN, Metadata, Reset, Starts};
use super::checker::{Plain, records};
use super::cluster::State;
use super::programs::Program;
use super::{STEPS, World, program_of, run};
use crate::bugs::{Bug, plant};
use crate::log_access::{Position, TopicIdPartition};

impl State {
    /// Fails if a node does not reach the coordinator.
    fn reach_coordinator(&mut self, node: usize) -> Result<(), ErrorCode> {
        let has_faults = self.changes.metadata.is_some() && !self.changes.is_starting;
        if has_faults && (self.nodes[node].cut > self.now || self.random.random_ratio(1, 4)) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        Ok(())
    }

    /// Creates the changelog, for the node that asks. Tasks may start at the offsets from now on.
    pub(super) fn create_changelog(&mut self, node: usize) -> Result<(), ErrorCode> {
        let Some((newest, nodes)) = &mut self.changes.metadata else {
            return Err(ErrorCode::UnknownTopicOrPartition);
        };
        newest.has_changelog = true;
        nodes[node] = *newest;
        for (tp, starts) in self.checker.starts() {
            let committed = self.committed.get(tp).map_or(Offset::ZERO, |at| at.offset);
            starts.committed = BTreeSet::from([committed]);
        }
        Ok(())
    }

    /// The committed offsets: all, or those `of_operator`.
    pub(super) fn offsets(
        &mut self,
        node: usize,
        partitions: &[TopicIdPartition],
        of_operator: bool,
    ) -> Result<Vec<Option<Position>>, ErrorCode> {
        self.reach_coordinator(node)?;
        let offset = |TopicIdPartition { tp, .. }: &TopicIdPartition| {
            self.committed
                .get(tp)
                .copied()
                .filter(|_| !of_operator || self.changes.reset.contains(tp))
        };
        Ok(partitions.iter().map(offset).collect())
    }

    /// Handles a pipeline's commit. The request or the response may be lost.
    pub(super) fn commit(
        &mut self,
        node: usize,
        positions: &[(TopicIdPartition, Position)],
    ) -> Result<(), ErrorCode> {
        self.reach_coordinator(node)?;
        for (TopicIdPartition { tp, .. }, position) in positions {
            self.committed.insert(tp.clone(), *position);
            self.changes.reset.remove(tp);
            for (_, starts) in self.checker.starts().filter(|(input, _)| *input == tp) {
                starts.committed.insert(position.offset);
            }
        }
        self.reach_coordinator(node)
    }

    /// Adds what a program needs besides the usual topics.
    pub(super) fn prepare_changes(&mut self, program: Program) {
        if program.is_changed() {
            self.checker.is_at_least_once = program == Program::Switched;
            self.create(&TopicName::new(GROWING), GROWN);
            let metadata = Metadata { has_changelog: program != Program::Switched, partitions: 1 };
            self.changes.metadata = Some((metadata, vec![metadata; self.nodes.len()]));
        }
    }
}

impl World {
    /// Starts a node with the newest metadata.
    pub(super) fn start(&mut self, node: usize) {
        {
            let changes = &mut self.cluster.0.lock().changes;
            if let Some((newest, nodes)) = &mut changes.metadata {
                nodes[node] = *newest;
            }
            changes.is_starting = true;
        }
        self.start_process(node);
        self.cluster.0.lock().changes.is_starting = false;
    }

    /// Lets an operator act.
    pub(super) fn draw_changes(&mut self, step: usize) {
        if self.program == Program::Weighted && self.random.random_ratio(1, 300) {
            self.reset_table();
        }
        if !self.program.is_changed() {
            return;
        }
        let node = self.random.random_range(0..self.processes.len());
        match self.program {
            Program::Stateless if self.random.random_ratio(1, 300) => {
                if let Some((newest, _)) = &mut self.cluster.0.lock().changes.metadata {
                    newest.partitions = GROWN.min(newest.partitions + 1);
                }
            }
            Program::Switched if self.random.random_range(step..STEPS) < step + 5 => {
                // Nodes start with either version from now on, until one has created the changelog.
                while self.cluster.0.lock().changes.lacks_changelog() {
                    self.is_upgraded = true;
                    self.crash(node);
                    self.start(node);
                }
            }
            Program::Reset if self.random.random_ratio(1, 300) => self.reset_offsets(),
            _ => {}
        }
        let is_unsteady = {
            let state = self.cluster.0.lock();
            state.changes.unsteady > state.now
        };
        if is_unsteady && self.random.random_ratio(1, 20) {
            self.crash(node);
            self.start(node);
        }
    }

    /// Ends all nodes, and moves the offsets of some partitions to one of their last records.
    fn reset_offsets(&mut self) {
        (0..self.processes.len()).for_each(|node| self.crash(node));
        let State { checker, partitions, committed, changes, now, .. } =
            &mut *self.cluster.0.lock();
        changes.unsteady = *now + self.random.random_range(0..10_000);
        let of = |tp: &TopicPartition, is_log: bool| {
            let is_topic = |name: &TopicName| {
                if is_log { name.starts_with(CHANGELOG_PREFIX) } else { *name == tp.topic }
            };
            let mut all = partitions.iter().filter(|it| it.tp.partition == tp.partition);
            all.find(|it| is_topic(&it.tp.topic)).expect("a task has an input and a changelog")
        };
        for (tp, starts) in checker.starts().filter(|(_, starts)| starts.reset.is_none()) {
            if self.random.random_ratio(3, 4) {
                let end = of(tp, false).truth().high_watermark().0;
                let to = Offset(end - self.random.random_range(0..=end.min(50)));
                let after = LeaderEpoch(of(tp, true).epoch());
                starts.committed.insert(to);
                starts.reset = Some(Reset { to, after, is_applied: false });
                committed.insert(tp.clone(), Position::at(to));
                changes.reset.insert(tp.clone());
            }
        }
    }

    /// Brings the newest metadata to some nodes.
    pub(super) fn spread_metadata(&mut self) {
        let mut notified = Vec::new();
        {
            let changes = &mut self.cluster.0.lock().changes;
            let Some((newest, nodes)) = &mut changes.metadata else { return };
            for (node, known) in nodes.iter_mut().enumerate() {
                if known != newest && self.random.random_ratio(1, 30) {
                    *known = *newest;
                    notified.push(node);
                }
            }
            if nodes.iter().all(|known| known.has_changelog) {
                changes.switched_after.get_or_insert(self.sent);
            }
        }
        for process in notified.into_iter().filter_map(|node| self.processes[node].as_ref()) {
            process.pipeline.watch().refresh();
        }
    }

    /// Returns what is wrong or missing in the end, if anything.
    pub(super) fn check_changed(&self) -> Result<(), String> {
        let mut found = self.found();
        let state = &mut *self.cluster.0.lock();
        let growing = state.topics[&TopicName::new(GROWING)].1.iter();
        let growing = growing.map(|at| state.partitions[*at].truth().batches_from(Offset::ZERO));
        found.outputs = records(growing.flatten()).into_iter().map(|(_, it)| it).collect();
        match self.program {
            Program::Switched => {
                let mut times = BTreeMap::<_, usize>::new();
                found.outputs.iter().for_each(|it| *times.entry(it.number()).or_default() += 1);
                let switched_after = state.changes.switched_after.ok_or("it has not switched")?;
                for number in found.inputs[0].iter().map(Plain::number) {
                    let is_later = number.split(':').next().and_then(|it| it.parse().ok());
                    let is_later = is_later.is_some_and(|sent: u64| sent >= switched_after);
                    let times = times.get(number).copied().unwrap_or(0);
                    if times == 0 || times > 1 && is_later {
                        return Err(format!("{number} has {times} outputs"));
                    }
                }
                Ok(())
            }
            Program::Reset => {
                let is_ignored =
                    |starts: &Starts| starts.reset.as_ref().is_some_and(|it| !it.is_applied);
                if let Some((tp, _)) = state.checker.starts().find(|(_, starts)| is_ignored(starts))
                {
                    return Err(format!("the reset of {tp} is not applied"));
                }
                state.checker.check_complete(&state.partitions)
            }
            _ => self.program.check(&found),
        }
    }
}

/// The seeds that run a program.
fn seeds_of(program: Program) -> impl Iterator<Item = u64> {
    (0..).filter(move |seed| program_of(*seed) == program)
}

#[test]
fn planted_bugs_of_switches_and_resets_are_caught() {
    for (bug, program) in [
        (Bug::BothExecutorsRun, Program::Switched),
        (Bug::StaleStartOffset, Program::Switched),
        (Bug::ResetAppliedTwice, Program::Reset),
    ] {
        plant(Some(bug));
        let caught = seeds_of(program).take(40).find_map(|seed| Some((seed, run(seed).err()?)));
        plant(None);
        let (seed, wrong) = caught.unwrap_or_else(|| panic!("{bug:?} is not caught"));
        println!("{bug:?}: seed {seed}: {wrong}");
        assert_eq!(run(seed), Ok(()), "seed {seed} without the bug");
    }
}
