//! The sticky assignor of streams groups. Each member is a thread, and the threads of a process share their
//! state directory. A task that moves to another process must restore its state there.
//!
//! - Each task is active on one member. The members' numbers of active tasks differ by at most one, and so do
//!   their numbers of stateful active tasks.
//! - A stateful task has the configured number of standbys, as far as there are other processes. No process
//!   has a task twice.
//! - A member with more tasks than the average, rounded up, has no standby that a member below it could take.
//! - The result is deterministic, and assigning it again moves nothing.
//!
//! The time is O(n log n) in the sum of the tasks, the members and the reported offsets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::PartitionIndex;

use super::task::{Role, Task, TaskCounts, TaskOffsets, Tasks};

/// A member, as the assignor sees it.
#[derive(Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) process_id: &'a str,
    /// Its part of the last target assignment.
    pub(crate) had: &'a Tasks,
    pub(crate) offsets: &'a TaskOffsets,
}

/// Returns the tasks of each member, in the order of `members`.
pub(crate) fn assign(
    members: &[Candidate<'_>],
    tasks: &TaskCounts,
    standby_replicas: usize,
) -> Vec<Tasks> {
    if members.is_empty() {
        return Vec::new();
    }
    let mut loads = Loads::new(members);
    let (mut stateful, mut stateless): (Vec<_>, Vec<_>) =
        placements(members, tasks).into_iter().partition(|it| it.is_stateful);
    place_active(&mut stateful, &mut loads);
    place_active(&mut stateless, &mut loads);
    let standbys = standby_replicas.min(loads.processes.len() - 1);
    place_standbys(&mut stateful, standbys, &mut loads);

    let mut targets = vec![Tasks::new(); members.len()];
    for placement in stateful.iter().chain(&stateless) {
        for (at, member) in placement.owners.iter().enumerate() {
            let role = if at == 0 { Role::Active } else { Role::Standby };
            targets[*member].insert((placement.task.clone(), role));
        }
    }
    targets
}

/// A task during the assignment. Members are identified by their position.
struct Placement {
    task: Task,
    is_stateful: bool,
    /// The strongest claim comes first.
    claims: Vec<Claim>,
    /// The member with the active task, followed by those with a standby.
    owners: Vec<usize>,
}

/// A reason to give a task to a member, or to another member of its process.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    reason: Reason,
    offset: Reverse<Option<i64>>,
    member: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    Had(Role),
    ReportedOffset,
}

/// All tasks with their claims. Claims to tasks that do not exist are ignored.
fn placements(members: &[Candidate<'_>], tasks: &TaskCounts) -> Vec<Placement> {
    let mut all = Vec::new();
    for (id, subtopology) in tasks {
        all.extend((0..subtopology.count).map(|index| Placement {
            task: Task { subtopology: id.clone(), partition: PartitionIndex(index) },
            is_stateful: subtopology.is_stateful,
            claims: Vec::new(),
            owners: Vec::new(),
        }));
    }
    for (member, Candidate { had, offsets, .. }) in members.iter().enumerate() {
        let reported = offsets.keys().map(|task| (task, Reason::ReportedOffset));
        let had = had.iter().map(|(task, role)| (task, Reason::Had(*role)));
        for (task, reason) in had.chain(reported) {
            if let Ok(at) = all.binary_search_by(|it| it.task.cmp(task)) {
                let offset = Reverse(offsets.get(task).copied());
                all[at].claims.push(Claim { reason, offset, member });
            }
        }
    }
    for placement in &mut all {
        placement.claims.sort_unstable();
    }
    all
}

/// Gives each task its active member. The loads differ by at most one, both before and afterwards.
fn place_active(placements: &mut [Placement], loads: &mut Loads) {
    let total = loads.total() + placements.len();
    let quota = total / loads.of_member.len();
    // This many more members may exceed the quota by one task.
    let above_quota = loads.of_member.iter().filter(|load| **load > quota).count();
    let mut extras = total % loads.of_member.len() - above_quota;

    // In this order, a member that has too many tasks keeps some of each subtopology.
    let mut by_partition: Vec<&mut Placement> = placements.iter_mut().collect();
    by_partition.sort_by_key(|it| it.task.partition);
    for (reason, is_same_thread) in [
        (Reason::Had(Role::Active), true),
        (Reason::Had(Role::Active), false),
        (Reason::Had(Role::Standby), true),
        (Reason::Had(Role::Standby), false),
        (Reason::ReportedOffset, false),
    ] {
        for placement in by_partition.iter_mut().filter(|it| it.owners.is_empty()) {
            let load_max = quota + usize::from(extras > 0);
            let claims = placement.claims.iter().filter(|claim| claim.reason == reason);
            let choose = |it| if is_same_thread { it } else { loads.least_in_process_of(it) };
            let mut members = claims.map(|claim| claim.member).map(choose);
            if let Some(member) = members.find(|member| loads.of_member[*member] < load_max) {
                extras -= usize::from(loads.of_member[member] == quota);
                loads.give(member, &mut placement.owners);
            }
        }
    }
    // In the order of the tasks, each subtopology is spread over the members.
    for placement in placements.iter_mut().filter(|it| it.owners.is_empty()) {
        let member = loads.least_outside(&[]).expect("the group has a member");
        loads.give(member, &mut placement.owners);
    }
}

/// Gives each task its standbys. They cannot always meet the quota, because a process has a task only once.
/// So the previous owners first keep them all, and then lose only those for which another member has room.
fn place_standbys(placements: &mut [Placement], standbys: usize, loads: &mut Loads) {
    let quota = (loads.total() + placements.len() * standbys).div_ceil(loads.of_member.len());
    for Placement { claims, owners, .. } in &mut *placements {
        for claim in claims.iter().filter(|claim| claim.reason != Reason::ReportedOffset) {
            if owners.len() <= standbys && loads.is_outside(claim.member, owners) {
                loads.give(claim.member, owners);
            }
        }
    }
    for Placement { claims, owners, .. } in &mut *placements {
        while owners.len() <= standbys {
            let member = loads.with_room(claims, owners, quota).or(loads.least_outside(owners));
            loads.give(member.expect("there are more processes than standbys"), owners);
        }
    }
    // One pass is enough. No member falls below the quota, and a standby leaves only a process without room.
    // So a move never makes another one possible.
    for Placement { claims, owners, .. } in placements {
        for at in 1..owners.len() {
            let from = owners[at];
            if loads.of_member[from] <= quota {
                continue;
            }
            let sibling = Some(loads.least_in_process_of(from));
            let sibling = sibling.filter(|member| loads.of_member[*member] < quota);
            if let Some(to) = sibling.or_else(|| loads.with_room(claims, owners, quota)) {
                loads.set(from, loads.of_member[from] - 1);
                loads.set(to, loads.of_member[to] + 1);
                owners[at] = to;
            }
        }
    }
}

/// The number of tasks of each member and process, with indexes to find the least loaded ones.
struct Loads {
    of_member: Vec<usize>,
    /// The position of each member's process.
    process_of: Vec<usize>,
    processes: Vec<Process>,
    /// The rank of each process.
    ranks: BTreeSet<Rank>,
}

impl Loads {
    fn new(members: &[Candidate<'_>]) -> Self {
        let mut by_id: BTreeMap<&str, Process> = BTreeMap::new();
        for (member, candidate) in members.iter().enumerate() {
            by_id.entry(candidate.process_id).or_default().members.insert((0, member));
        }
        let processes: Vec<Process> = by_id.into_values().collect();
        let mut process_of = vec![0; members.len()];
        for (at, process) in processes.iter().enumerate() {
            for (_, member) in &process.members {
                process_of[*member] = at;
            }
        }
        let ranks = processes.iter().map(Process::rank).collect();
        Self { of_member: vec![0; members.len()], process_of, processes, ranks }
    }

    fn total(&self) -> usize {
        self.of_member.iter().sum()
    }

    /// Whether none of the owners is in the member's process.
    fn is_outside(&self, member: usize, owners: &[usize]) -> bool {
        owners.iter().all(|owner| self.process_of[*owner] != self.process_of[member])
    }

    fn least_in_process_of(&self, member: usize) -> usize {
        self.processes[self.process_of[member]].rank().member
    }

    /// The least loaded member outside the owners' processes.
    fn least_outside(&self, owners: &[usize]) -> Option<usize> {
        self.ranks.iter().map(|rank| rank.member).find(|member| self.is_outside(*member, owners))
    }

    /// A member below the quota outside the owners' processes, preferably in a process with a claim.
    fn with_room(&self, claims: &[Claim], owners: &[usize], quota: usize) -> Option<usize> {
        let preferred = claims.iter().map(|claim| self.least_in_process_of(claim.member));
        let mut members = preferred.chain(self.least_outside(owners));
        members.find(|member| self.of_member[*member] < quota && self.is_outside(*member, owners))
    }

    fn give(&mut self, member: usize, owners: &mut Vec<usize>) {
        self.set(member, self.of_member[member] + 1);
        owners.push(member);
    }

    fn set(&mut self, member: usize, load: usize) {
        let old = std::mem::replace(&mut self.of_member[member], load);
        let process = &mut self.processes[self.process_of[member]];
        self.ranks.remove(&process.rank());
        process.members.remove(&(old, member));
        process.members.insert((load, member));
        process.load = process.load - old + load;
        self.ranks.insert(process.rank());
    }
}

#[derive(Default)]
struct Process {
    /// The load and the position of each member.
    members: BTreeSet<(usize, usize)>,
    load: usize,
}

/// The least loaded member of a process. The member with the lowest rank gets the next task.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    load: usize,
    process_load_per_1000_threads: usize,
    member: usize,
}

impl Process {
    fn rank(&self) -> Rank {
        let &(load, member) = self.members.first().expect("a process has a member");
        Rank { load, process_load_per_1000_threads: self.load * 1000 / self.members.len(), member }
    }
}

#[cfg(test)]
mod tests;
