//! Tests of the guarantees of the assignor on random groups, and of its preferences.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::group::streams::task::TaskCount;

#[derive(Clone, Debug, Default)]
struct Member {
    process: String,
    had: Tasks,
    offsets: TaskOffsets,
}

fn task(subtopology: usize, partition: i32) -> Task {
    Task { subtopology: subtopology.to_string().into(), partition: PartitionIndex(partition) }
}

/// A member with active tasks and standbys of subtopology 0.
fn member(process: usize, active: &[i32], standby: &[i32]) -> Member {
    let active = active.iter().map(|at| (task(0, *at), Role::Active));
    let had = active.chain(standby.iter().map(|at| (task(0, *at), Role::Standby))).collect();
    Member { process: process.to_string(), had, ..Member::default() }
}

/// The subtopologies with even ids are stateful.
fn counts(counts: &[i32]) -> TaskCounts {
    let all = counts.iter().zip(0..);
    all.map(|(&count, id)| (id.to_string().into(), TaskCount { count, is_stateful: id % 2 == 0 }))
        .collect()
}

/// Assigns the tasks, and returns how many of them are new to their member in their role.
fn rebalance(members: &mut [Member], tasks: &TaskCounts, standbys: usize) -> usize {
    let candidates: Vec<_> = members
        .iter()
        .map(|it| Candidate { process_id: &it.process, had: &it.had, offsets: &it.offsets })
        .collect();
    let targets = assign(&candidates, tasks, standbys);
    let mut moves = 0;
    for (member, target) in members.iter_mut().zip(targets) {
        moves += target.difference(&member.had).count();
        member.had = target;
    }
    moves
}

fn with_role(member: &Member, role: Role) -> impl Iterator<Item = &Task> {
    member.had.iter().filter(move |it| it.1 == role).map(|it| &it.0)
}

fn check(members: &[Member], tasks: &TaskCounts, standbys: usize) {
    let is_stateful = |task: &Task| tasks[&task.subtopology].is_stateful;
    let processes: BTreeSet<_> = members.iter().map(|it| &it.process).collect();
    let mut copies: BTreeMap<&Task, BTreeMap<&str, Role>> = BTreeMap::new();
    for member in members {
        for (task, role) in &member.had {
            assert_eq!(copies.entry(task).or_default().insert(&member.process, *role), None);
        }
    }
    assert_eq!(copies.len() as i32, tasks.values().map(|it| it.count).sum::<i32>());
    for (task, roles) in &copies {
        assert!((0..tasks[&task.subtopology].count).contains(&task.partition.0));
        assert_eq!(roles.values().filter(|role| **role == Role::Active).count(), 1);
        let expected = if is_stateful(task) { processes.len().min(1 + standbys) } else { 1 };
        assert_eq!(roles.len(), expected);
    }
    for counts_all in [true, false] {
        let active = members.iter().map(|member| with_role(member, Role::Active));
        let loads = active.map(|it| it.filter(|task| counts_all || is_stateful(task)).count());
        assert!(loads.clone().max().unwrap() - loads.min().unwrap() <= 1);
    }
    let quota = members.iter().map(|it| it.had.len()).sum::<usize>().div_ceil(members.len());
    for from in members.iter().filter(|it| it.had.len() > quota) {
        for to in members.iter().filter(|it| it.had.len() < quota) {
            for task in with_role(from, Role::Standby) {
                assert!(to.process != from.process && copies[task].contains_key(&*to.process));
            }
        }
    }
}

#[test]
fn random_groups_get_complete_balanced_and_stable_assignments() {
    for seed in 0..100 {
        println!("seed {seed}");
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let processes: usize = rng.random_range(1..7);
        let mut members = vec![member(0, &[], &[])];
        let mut tasks = counts(&[6, 3]);
        let mut standbys = 1;
        for _ in 0..20 {
            let at = rng.random_range(0..members.len());
            match rng.random_range(0..10) {
                0 => tasks = counts(&[(); 3].map(|()| rng.random_range(0..10))),
                1 => standbys = rng.random_range(0..3),
                2 if members.len() > 1 => drop(members.remove(at)),
                3 => members[at].process = rng.random_range(0..processes).to_string(),
                // A target that was stored only in part can have a task twice.
                4 => members.push(members[at].clone()),
                5 => members[at].offsets.extend((-1..9).map(|at| (task(0, at), rng.random()))),
                _ => members.insert(at, member(rng.random_range(0..processes), &[], &[])),
            }
            let mut twins = members.clone();
            rebalance(&mut members, &tasks, standbys);
            check(&members, &tasks, standbys);
            rebalance(&mut twins, &tasks, standbys);
            assert_eq!(rebalance(&mut twins, &tasks, standbys), 0);
            assert!(members.iter().zip(&twins).all(|(member, twin)| member.had == twin.had));
        }
    }
}

#[test]
fn task_goes_to_the_strongest_claim() {
    let reporting = |process, offset| Member {
        offsets: [(task(0, 0), offset)].into(),
        ..member(process, &[], &[])
    };
    let (idle, standby, owner) = (member(0, &[], &[]), member(3, &[], &[0]), member(4, &[0], &[]));
    let all = [idle, reporting(1, 5), reporting(2, 9), standby, owner];
    for last in 1..all.len() {
        let mut members = all[..=last].to_vec();
        rebalance(&mut members, &counts(&[1]), 1);
        assert_eq!(members[last].had, [(task(0, 0), Role::Active)].into());
        assert_eq!(members[last - 1].had, [(task(0, 0), Role::Standby)].into());
    }
}

#[test]
fn task_above_the_quota_stays_in_its_process() {
    let mut members = [member(0, &[], &[1]), member(1, &[0, 1], &[]), member(1, &[], &[])];
    rebalance(&mut members, &counts(&[2]), 0);
    assert_eq!(members[2].had, [(task(0, 1), Role::Active)].into());
}

#[test]
fn tasks_are_spread_over_processes_and_subtopologies() {
    let mut members = [0, 0, 1, 1].map(|process| member(process, &[], &[]));
    rebalance(&mut members, &counts(&[2]), 0);
    assert_eq!(members.map(|it| it.had.len()), [1, 0, 1, 0]);

    let mut members = [0, 1].map(|process| member(process, &[], &[]));
    rebalance(&mut members[..1], &counts(&[2, 0, 2]), 0);
    rebalance(&mut members, &counts(&[2, 0, 2]), 0);
    assert!(with_role(&members[1], Role::Active).eq(&[task(0, 1), task(2, 1)]));
}

#[test]
fn join_moves_few_tasks_of_a_large_group() {
    let mut members: Vec<_> = (0..=1000).map(|at| member(at / 4, &[], &[])).collect();
    let tasks = counts(&[3000, 2000]);
    assert_eq!(rebalance(&mut members[..1000], &tasks, 2), 11_000);
    let moves = rebalance(&mut members, &tasks, 2);
    assert!((4..=11).contains(&moves), "{moves}");
    check(&members, &tasks, 2);
}
