//! Restores the cluster from a backup, in the middle of all other faults.
//!
//! Every log ends with what is committed at one instant, and then skips offsets and epochs as after a loss.
//! But nothing is lost, so the invariants and the expected results are those of any other history.

use rand::RngExt;
use vltava_protocol::ids::TopicName;

use super::{RECOVERY_MS_MAX, STEPS, World, number_in, programs, seeds_from, weighted};

/// The steps between two restores. The last step has one, so that inputs end with skipped offsets.
const INTERVAL: usize = STEPS / 5;
const SEEDS: u64 = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Restores {
    Exact,
    /// A bug: partitions forget the sequences of their producers.
    WithoutProducers,
}

impl World {
    pub(super) fn restore_if_due(&mut self, step: usize) -> Result<(), String> {
        let Some(restores) = self.restores.filter(|_| step % INTERVAL == INTERVAL - 1) else {
            return Ok(());
        };
        self.check_no_loss_is_reported()?;
        (0..self.processes.len()).for_each(|node| self.crash(node));
        self.disks.replace();
        {
            let state = &mut *self.cluster.0.lock();
            state.late.clear();
            for partition in &mut state.partitions {
                partition.voters = (0..self.processes.len()).collect();
            }
            state.scatter();
            for partition in &mut state.partitions {
                partition.restore(self.random.random_range(1..=2), restores == Restores::Exact);
            }
        }
        self.start_all();
        Ok(())
    }

    fn check_no_loss_is_reported(&self) -> Result<(), String> {
        let processes = self.processes.iter().flatten();
        let mut tasks = processes.flat_map(|process| process.pipeline.status_at(self.now()).tasks);
        let reporting = tasks.find(|task| task.lost_after_reading.is_some());
        reporting.map_or(Ok(()), |task| Err(format!("a task reports a loss: {task:?}")))
    }

    /// Whether the committed offsets of all sources are at their ends, past the skipped offsets.
    fn has_no_lag(&self) -> bool {
        let state = self.cluster.0.lock();
        let sources = self.program.sources().iter();
        sources.flat_map(|topic| &state.topics[&TopicName::new(topic)].1).all(|at| {
            let input = &state.partitions[*at];
            state
                .committed
                .get(&input.tp)
                .is_some_and(|it| it.offset == input.truth().high_watermark())
        })
    }
}

fn run(seed: u64, restores: Restores) -> Result<(), String> {
    programs::begin();
    let mut world = World::new(seed);
    if seed % 4 == 3 {
        world = World::with(seed, Some(programs::Program::Workers));
    } else if world.program.moves_offsets() {
        // The checks of these programs assume that every offset has a record.
        world = World::with(seed, Some(programs::Program::Groups));
    }
    // No input loses its end, so every report of a loss is wrong.
    (world.restores, world.faults[11]) = (Some(restores), 0);
    world.run()?;
    for _ in 0..RECOVERY_MS_MAX / 50 {
        if world.has_no_lag() {
            return world.check_no_loss_is_reported();
        }
        world.cluster.0.lock().now += 50;
        world.cluster.0.lock().exchange();
        world.turns(1000)?;
    }
    Err("the committed offsets do not pass the skipped ones".to_owned())
}

#[test]
fn restored_pipelines_continue_exactly_once() {
    let seeds = match (number_in("VLTAVA_SIM_SEED"), number_in("VLTAVA_SIM_SEEDS")) {
        (None, None) => (0..SEEDS).chain([weighted::SEEDS[0]]).collect(),
        (first, count) => seeds_from(first, count.unwrap_or(1)),
    };
    for seed in seeds {
        assert_eq!(run(seed, Restores::Exact), Ok(()), "VLTAVA_SIM_SEED={seed}");
    }
}

#[test]
fn restore_without_producer_state_is_caught() {
    let mut failures = (0..SEEDS).filter_map(|seed| run(seed, Restores::WithoutProducers).err());
    assert!(failures.any(|wrong| wrong.contains("is not output")));
}
