//! Scenarios on five nodes in which a task cannot continue. It must say why, and continue afterwards.

use vltava_protocol::ids::{PartitionIndex, TopicName, TopicPartition};

use super::cluster::State;
use super::disks::Disks;
use super::programs::{self, Program};
use super::{World, moves};
use crate::bugs::{Bug, plant};
use crate::runtime::status::TaskInfo;
use crate::runtime::waits::WaitReason;

/// The only replica of each partition, by the start of its topic's name. Every input is remote.
const PLACES: [(&str, usize); 5] =
    [("in", 0), ("other", 1), ("__streams.simulated.in", 2), ("__", 3), ("", 4)];

/// A cluster without faults that has processed some records.
fn started(program: Program) -> World {
    started_at(program, &PLACES)
}

fn started_at(program: Program, places: &[(&str, usize)]) -> World {
    programs::begin();
    let is_wanted = |world: &World| {
        (world.program, world.processes.len(), world.partitions) == (program, moves::NODES, 1)
    };
    let chosen = (program == Program::Relayed).then_some(program);
    let mut world =
        (0..1000).map(|seed| World::with(seed, chosen)).find(is_wanted).expect("some seed has it");
    world.batch_max = 1;
    world.disks = Disks::none();
    {
        let state = &mut *world.cluster.0.lock();
        state.has_mid_turn_faults = false;
        for partition in &mut state.partitions {
            let place =
                places.iter().find(|(start, _)| partition.tp.topic.as_str().starts_with(start));
            partition.voters = place.iter().map(|(_, node)| *node).collect();
        }
        for at in 0..state.partitions.len() {
            state.elect(at, state.partitions[at].voters[0]);
        }
    }
    world.start_all();
    pass(&mut world, 3);
    world
}

/// Lets seconds pass, with one record in each.
fn pass(world: &mut World, seconds: usize) {
    for step in 0..20 * seconds {
        if step % 20 == 0 {
            world.produce();
        }
        world.cluster.0.lock().now += 50;
        world.cluster.0.lock().exchange();
        world.turns(100).unwrap();
    }
}

fn tasks(world: &World, node: usize) -> Vec<TaskInfo> {
    world.processes[node].as_ref().unwrap().pipeline.status_at(world.now()).tasks
}

fn set_undecided(state: &mut State, is_open: bool) {
    let at = state.partition_of(&TopicPartition::new(TopicName::new("in"), PartitionIndex(0)));
    let partition = &mut state.partitions[at.unwrap()];
    let end = partition.truth().high_watermark();
    partition.undecided = is_open.then_some(end);
}

#[test]
fn task_that_cannot_continue_reports_why() {
    type Fault = fn(&mut State, bool);
    fn until(is_on: bool) -> u64 {
        if is_on { u64::MAX } else { 0 }
    }
    let cut: Fault = |state, is_on| state.nodes[2].reads_cut = until(is_on);
    let leaderless: Fault = |state, is_on| {
        state.nodes[0].frozen = until(is_on);
        let input = state.topics[&TopicName::new("in")].1[0];
        state.partitions[input].resign(0);
    };
    let damaged: Fault = |state, is_on| state.nodes[0].unreadable = until(is_on);
    let full_log: Fault = |state, is_on| state.nodes[2].full = until(is_on);
    let full_output: Fault = |state, is_on| state.nodes[4].full = until(is_on);
    let cases = [
        (Program::Counts, cut, 2, "the leader of in-0 does not respond", true),
        (Program::Counts, leaderless, 2, "in-0 has no leader", true),
        (Program::Counts, damaged, 2, "in-0 cannot be read", false),
        (Program::Merged, set_undecided, 2, "a transaction is open in in-0", false),
        (Program::Counts, full_log, 2, "the changelog __streams.simulated.in-0 accepts", false),
        (Program::Counts, full_output, 2, "the output ", false),
        (Program::Nested, set_undecided, 3, "a transaction is open in in-0", false),
        (Program::Nested, full_log, 3, "the task that reads in-0 holds back event time", false),
    ];
    for (program, fault, node, expected, is_lag_unknown) in cases {
        let mut world = started(program);
        fault(&mut world.cluster.0.lock(), true);
        pass(&mut world, 20);
        let reported = tasks(&world, node);
        let says_why = |task: &&TaskInfo| {
            task.is_waiting() && task.waits.iter().any(|wait| wait.to_string().contains(expected))
        };
        let task = reported.iter().find(says_why);
        let task = task.unwrap_or_else(|| panic!("{expected}: {reported:#?}"));
        assert_eq!(task.is_lag_unknown, is_lag_unknown, "{expected}: {task:?}");
        let is_behind =
            node == 2 && task.waits.iter().any(|wait| wait.reason <= WaitReason::Changelog);
        assert!(!is_behind || task.lag > 0 || is_lag_unknown, "{expected}: {task:?}");
        fault(&mut world.cluster.0.lock(), false);
        pass(&mut world, 10);
        world.check_status().unwrap_or_else(|wrong| panic!("{expected}: {wrong}"));
    }
}

#[test]
fn input_that_awaits_a_download_is_reported_and_holds_back_time() {
    // The task runs on node 2.
    for (program, node) in [(Program::Nested, 0), (Program::Nested, 2), (Program::Merged, 2)] {
        let mut places = PLACES;
        places[0].1 = node;
        let mut world = started_at(program, &places);
        world.cluster.0.lock().nodes[node].is_downloading = true;
        pass(&mut world, 30);
        let mut waits = tasks(&world, 2).into_iter().filter_map(|task| task.waits);
        assert!(
            waits.any(|it| it.reason == WaitReason::Download && it.is_long()),
            "{program:?} {node}"
        );
        world.cluster.0.lock().nodes[node].is_downloading = false;
        for _ in 0..20 * 90 {
            world.cluster.0.lock().now += 50;
            world.cluster.0.lock().exchange();
            world.turns(100).unwrap();
        }
        assert_eq!(world.check_results(), Ok(()), "{program:?} {node}");
    }
}

#[test]
fn paused_task_knows_the_lag_of_a_remote_input() {
    let mut world = started(Program::Counts);
    world.processes.iter().flatten().for_each(|process| process.pipeline.pause());
    pass(&mut world, 10);
    let task = &tasks(&world, 2)[0];
    assert!(task.remote && !task.is_lag_unknown && task.waits.is_none(), "{task:?}");
    assert!((8..=10).contains(&task.lag), "{task:?}");
}

#[test]
fn only_active_tasks_read_from_other_nodes() {
    let mut world = started(Program::Merged);
    pass(&mut world, 2);
    let state = world.cluster.0.lock();
    assert!(!state.reads.is_empty() && state.reads.iter().all(|read| read.node == 2));
}

/// An idle writer cannot read its input for longer than the grace period, while the reader has no replica of
/// that input. Random histories rarely have this.
fn cut_idle_writer(program: Program, from_step: usize) -> Result<(), String> {
    let mut world = started(program);
    for step in 0..20 * 120 {
        let is_cut = (from_step..20 * 30).contains(&step);
        world.cluster.0.lock().nodes[2].reads_cut = if is_cut { u64::MAX } else { 0 };
        if is_cut && step % 20 == 0 {
            world.produce();
        }
        world.cluster.0.lock().now += 50;
        world.cluster.0.lock().exchange();
        world.turns(100)?;
    }
    world.check_results()
}

#[test]
fn time_waits_for_an_idle_writer_whose_remote_input_has_grown() {
    assert_eq!(cut_idle_writer(Program::Nested, 0), Ok(()));
    plant(Some(Bug::RemoteWriterNotSeen));
    let planted = cut_idle_writer(Program::Nested, 0);
    plant(None);
    assert!(planted.is_err(), "the planted bug is not caught");
}

#[test]
fn time_waits_for_a_delayed_task_before_an_idle_writer() {
    // All tasks become idle before the cut.
    assert_eq!(cut_idle_writer(Program::Relayed, 20 * 3), Ok(()));
}
