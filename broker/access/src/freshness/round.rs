//! Decides the requests of one pass through the tasks of a graph, level by level.
//!
//! **Invariant:** the ends of a level's inputs are asked for only after all earlier levels have replied.
//! Their outputs are delivered by then, so these ends include them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use vltava_node::peers::messages::PartitionId;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};
use vltava_streams::weighted::planted;

use super::graph::{Cause, Halt, Member};

/// What a wait has found: the statements with failing rows, or why it could not end.
pub(super) type Outcome = Result<Vec<Failing>, Halt>;

/// The failing rows of a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Failing {
    /// Its index in the graph.
    pub(super) statement: usize,
    pub(super) rows: u64,
    /// Whether each path from it to the topic has a view that skips failing rows.
    pub(super) is_skipped: bool,
}

/// Why a read still waits. A number is the index of a statement in the graph.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Lag {
    OwnCommit,
    /// Its wait has no permit yet.
    Queued,
    /// The leader of an input does not respond.
    NoLeader(usize),
    /// A task runs on no node yet.
    Starting(usize),
    /// With the unread records of the current level, and what one of its tasks waits for.
    Behind(usize, u64, Option<String>),
}

/// The pipeline of a statement.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) levels: Vec<Vec<Group>>,
    pub(super) skips_errors: bool,
}

/// The tasks that read the same topics. Each topic has its number of partitions.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) changelog: TopicId,
    pub(super) inputs: Vec<(TopicId, i32)>,
}

/// A task that must reach the ends of its inputs.
#[derive(Clone, Debug)]
pub(super) struct Task {
    /// The index of its statement in the graph.
    pub(super) statement: usize,
    /// The partition whose leader runs it.
    pub(super) changelog: PartitionId,
    pub(super) inputs: Vec<TopicId>,
}

/// What a node says about a task.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskState {
    /// It has processed the records, and delivered its outputs.
    Reached { failing_rows: u64 },
    /// It is still working, or waits for the cause.
    Behind { records: u64, cause: Option<String> },
    /// It does not run on this node now.
    Unavailable,
    /// It has stopped for this reason.
    Stopped(String),
}

/// What the caller must do next. It repeats a step until all its parts have a response.
#[derive(Debug)]
pub(super) enum Step {
    /// Ask for the last stable offsets of these partitions.
    FindEnds(Vec<PartitionId>),
    /// Ask these tasks to reach an offset of each input.
    Reach(Vec<(Task, Vec<Offset>)>),
    Done(Outcome),
}

/// One pass through the tasks.
#[derive(Debug)]
pub(super) struct Round {
    /// The tasks that have not replied, by their changelogs.
    levels: VecDeque<BTreeMap<PartitionId, Task>>,
    /// The ends of the first level's inputs.
    ends: BTreeMap<PartitionId, Offset>,
    /// The sum of all ends so far. Offsets only grow, so two rounds with equal sums have had the same ends.
    pub(super) sum_of_ends: i64,
    /// The last response of each task that is behind.
    behind: BTreeMap<PartitionId, (u64, Option<String>)>,
    failing: BTreeMap<PartitionId, (usize, u64)>,
    is_skipped: Vec<bool>,
    halt: Option<Halt>,
}

impl Round {
    /// A round through the statements of a graph, each with its layout.
    pub(super) fn new(statements: &[Member], layouts: &[Layout]) -> Self {
        let mut levels: VecDeque<BTreeMap<_, _>> = VecDeque::new();
        let mut level_after: Vec<usize> = Vec::new();
        for (statement, (member, layout)) in statements.iter().zip(layouts).enumerate() {
            let first = member.writers.iter().map(|it| level_after[*it]).max().unwrap_or(0);
            level_after.push(first + layout.levels.len());
            levels.resize_with(levels.len().max(level_after[statement]), BTreeMap::new);
            for (at, groups) in layout.levels.iter().enumerate() {
                let tasks = groups.iter().flat_map(|group| group.tasks(statement));
                levels[first + at].extend(tasks.map(|task| (task.changelog, task)));
            }
        }
        let (ends, behind, failing) = Default::default();
        let is_skipped = skipped(statements, layouts);
        Self { levels, ends, sum_of_ends: 0, behind, failing, is_skipped, halt: None }
    }

    pub(super) fn step(&mut self) -> Step {
        if let Some(halt) = &self.halt {
            return Step::Done(Err(halt.clone()));
        }
        let keeps_ends = planted("all offsets taken at the start");
        while self.levels.pop_front_if(|level| level.is_empty()).is_some() {
            self.ends.retain(|_, _| keeps_ends);
        }
        let Some(level) = self.levels.front() else { return Step::Done(Ok(self.failures())) };
        let asked = self.levels.iter().take(if keeps_ends { usize::MAX } else { 1 });
        let inputs = asked.flat_map(BTreeMap::values).flat_map(Task::partitions);
        let missing: BTreeSet<_> = inputs.filter(|it| !self.ends.contains_key(it)).collect();
        if !missing.is_empty() {
            return Step::FindEnds(missing.into_iter().collect());
        }
        let ends_of = |task: &Task| task.partitions().map(|it| self.ends[&it]).collect();
        Step::Reach(level.values().map(|task| (task.clone(), ends_of(task))).collect())
    }

    /// Takes a response to [`Step::FindEnds`].
    pub(super) fn on_end(&mut self, partition: PartitionId, end: Offset) {
        self.sum_of_ends = self.sum_of_ends.wrapping_add(end.0);
        self.ends.insert(partition, end);
    }

    /// Takes a response to [`Step::Reach`], about the task with this changelog.
    pub(super) fn on_state(&mut self, changelog: PartitionId, state: TaskState) {
        let Some(level) = self.levels.front_mut() else { return };
        let Some(statement) = level.get(&changelog).map(|task| task.statement) else { return };
        self.behind.remove(&changelog);
        match state {
            TaskState::Reached { failing_rows } => {
                level.remove(&changelog);
                let is_last = statement + 1 == self.is_skipped.len();
                if is_last || !planted("an ignored failure upstream") {
                    self.failing.insert(changelog, (statement, failing_rows));
                }
            }
            TaskState::Behind { records, cause } => {
                self.behind.insert(changelog, (records, cause));
            }
            TaskState::Unavailable => {}
            TaskState::Stopped(reason) => {
                self.halt = Some(Halt { statement, cause: Cause::Stopped(reason) });
            }
        }
    }

    pub(super) fn is_halted(&self) -> bool {
        self.halt.is_some()
    }

    /// Why the current step is not complete after its responses, if it is not.
    pub(super) fn lag(&self) -> Option<Lag> {
        let mut tasks = self.levels.front()?.values();
        let lacks_end = |it: &&Task| it.partitions().any(|it| !self.ends.contains_key(&it));
        if let Some(task) = tasks.clone().find(lacks_end) {
            return Some(Lag::NoLeader(task.statement));
        }
        if let Some(task) = tasks.clone().find(|it| !self.behind.contains_key(&it.changelog)) {
            return Some(Lag::Starting(task.statement));
        }
        let first = tasks.clone().next()?;
        let task = tasks.find(|it| self.behind[&it.changelog].1.is_some()).unwrap_or(first);
        let records = self.behind.values().map(|it| it.0).fold(0, u64::saturating_add);
        Some(Lag::Behind(task.statement, records, self.behind[&task.changelog].1.clone()))
    }

    fn failures(&self) -> Vec<Failing> {
        let mut counts: BTreeMap<usize, u64> = BTreeMap::new();
        for (statement, rows) in self.failing.values().filter(|(_, rows)| *rows > 0) {
            let count = counts.entry(*statement).or_default();
            *count = count.saturating_add(*rows);
        }
        let failing =
            |(statement, rows)| Failing { statement, rows, is_skipped: self.is_skipped[statement] };
        counts.into_iter().map(failing).collect()
    }
}

impl Group {
    fn tasks(&self, statement: usize) -> impl Iterator<Item = Task> {
        let widest = self.inputs.iter().map(|(_, partitions)| *partitions).max().unwrap_or(0);
        (0..widest).map(move |index| {
            // Without one of its inputs, a task reports why it cannot run.
            let inputs = self.inputs.iter().filter(|(_, partitions)| index < *partitions);
            let inputs = inputs.map(|(topic, _)| *topic).collect();
            Task { statement, changelog: (self.changelog, PartitionIndex(index)), inputs }
        })
    }
}

impl Task {
    fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.inputs.iter().map(|topic| (*topic, self.changelog.1))
    }
}

/// See [`Failing::is_skipped`]. Only the topic's own writers have no reader in the graph.
fn skipped(statements: &[Member], layouts: &[Layout]) -> Vec<bool> {
    let mut by_readers: Vec<Option<bool>> = vec![None; statements.len()];
    let mut all = vec![false; statements.len()];
    for (at, member) in statements.iter().enumerate().rev() {
        all[at] = layouts[at].skips_errors || by_readers[at] == Some(true);
        for writer in &member.writers {
            *by_readers[*writer].get_or_insert(true) &= all[at];
        }
    }
    all
}
