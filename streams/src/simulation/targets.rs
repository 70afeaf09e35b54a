//! Follows records through the [weighted](super::weighted) program with [`Pipeline::reach`], level by level
//! and under faults. Once the last level has replied, the output must be the result for the inputs.
//!
//! [`Pipeline::reach`]: crate::Pipeline::reach

use std::collections::VecDeque;
use std::task::{Poll, Waker};

use rand::RngExt;
use vltava_port::bugs::plant;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId, TopicName, TopicPartition};

use super::{World, weighted};
use crate::{Reaching, TaskGroup};

/// The most steps of a wait. Faults end after half of them.
const STEPS_MAX: usize = 4000;
const WAITS: usize = 4;

/// A task that has not replied.
struct Awaited {
    changelog: TopicPartition,
    ends: Vec<(TopicId, Offset)>,
    /// The request, and the node that has it.
    request: Option<(usize, Reaching)>,
}

impl World {
    fn end_of(&self, topic: &TopicName, partition: usize) -> (TopicId, Offset) {
        let state = self.cluster.0.lock();
        let (id, partitions) = &state.topics[topic];
        (*id, state.partitions[partitions[partition]].truth().high_watermark())
    }

    fn tasks_of(&self, level: &[TaskGroup]) -> Vec<Awaited> {
        let task = |group: &TaskGroup, partition: i32| Awaited {
            changelog: TopicPartition::new(group.changelog.clone(), PartitionIndex(partition)),
            ends: group.inputs.iter().map(|it| self.end_of(it, partition as usize)).collect(),
            request: None,
        };
        level.iter().flat_map(|group| (0..self.partitions).map(move |at| task(group, at))).collect()
    }

    /// Asks the task's current leader, unless that has the request. Returns whether it has replied.
    fn has_replied(&self, task: &mut Awaited) -> bool {
        let leader = {
            let state = self.cluster.0.lock();
            state.partitions[state.partition_of(&task.changelog).unwrap()].leader()
        };
        match task.request.as_ref().map(|(node, request)| (*node, request.poll(Waker::noop()))) {
            Some((_, Poll::Ready(Some(_)))) => return true,
            Some((node, Poll::Pending)) if leader.is_none_or(|it| it == node) => return false,
            _ => {}
        }
        task.request = leader.and_then(|node| {
            let pipeline = &self.processes[node].as_ref()?.pipeline;
            Some((node, pipeline.reach(task.changelog.partition, &task.ends).ok()?))
        });
        false
    }

    /// Runs one wait. Returns whether the inputs have stayed the same, so that it has checked the output.
    fn wait_and_check(&mut self, has_steady_input: bool) -> Result<bool, String> {
        let mut levels = VecDeque::from(self.program.build().levels());
        let ends = |world: &Self, level: &[TaskGroup]| -> Vec<_> {
            world.tasks_of(level).into_iter().map(|task| task.ends).collect()
        };
        let sources = levels[0].clone();
        let before = ends(self, &sources);
        let mut awaited: Vec<Awaited> = Vec::new();
        for step in 0..STEPS_MAX {
            awaited.retain_mut(|task| !self.has_replied(task));
            if awaited.is_empty() {
                let Some(level) = levels.pop_front() else {
                    let is_same = ends(self, &sources) == before;
                    return if is_same { self.check_totals().map(|()| true) } else { Ok(false) };
                };
                awaited = self.tasks_of(&level);
            }
            self.step(has_steady_input, step < STEPS_MAX / 2)?;
        }
        Err(format!("{} does not reply", awaited[0].changelog))
    }

    fn step(&mut self, produces: bool, has_faults: bool) -> Result<(), String> {
        self.cluster.0.lock().now += self.random.random_range(1..=50);
        if has_faults {
            self.draw_faults();
        } else {
            self.start_all();
        }
        if produces && self.random.random_ratio(1, 3) {
            self.produce();
        }
        self.cluster.0.lock().exchange();
        let most = self.random.random_range(0..8);
        self.turns(most).map(drop)
    }
}

/// Returns the number of waits whose result was checked.
fn run(seed: u64) -> Result<usize, String> {
    let mut world = World::new(seed);
    // A reader cannot know that its log has lost records until that has grown again.
    world.faults[11] = 0;
    world.disks.end_faults();
    world.start_all();
    let mut checked = 0;
    for _ in 0..WAITS {
        (0..60).try_for_each(|_| world.step(true, true))?;
        (0..10).try_for_each(|_| world.step(false, true))?;
        checked += usize::from(world.wait_and_check(false)?);
    }
    world.wait_and_check(true)?;
    Ok(checked)
}

fn seeds() -> impl Iterator<Item = u64> {
    first_seeds(super::number_in("VLTAVA_SIM_SEEDS").unwrap_or(6))
}

fn first_seeds(count: u64) -> impl Iterator<Item = u64> {
    (0..u64::MAX).filter(|seed| weighted::has_seed(*seed)).take(count as usize)
}

#[test]
fn output_is_complete_when_all_levels_have_replied() {
    let checked = seeds().map(|seed| run(seed).unwrap_or_else(|it| panic!("seed {seed}: {it}")));
    assert!(checked.sum::<usize>() >= seeds().count() * WAITS / 2);
}

#[test]
fn early_replies_are_caught() {
    for bug in ["a reply before delivery", "a reply with a backlog"] {
        plant(Some(bug));
        assert!(first_seeds(super::PLANTED_SEEDS_MAX).any(|seed| run(seed).is_err()), "{bug}");
    }
}
