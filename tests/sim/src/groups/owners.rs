//! Checks the tasks that the threads of a streams group run. It never reads a coordinator's state.

use std::collections::{BTreeMap, BTreeSet};

use vltava_coordinator::group::streams::task::{Role, Tasks};
use vltava_protocol::ids::Timestamp;

use super::application::{Application, EVENTS, PROCESSES, STATEFUL, STATELESS};
use super::{PARTITIONS, STREAMS_SESSION_MS};
use crate::checker::{Violation, violated};

#[derive(Clone, Debug, Default)]
pub(super) struct Owners {
    threads: BTreeMap<usize, Owner>,
    /// When the epoch or the tasks of a thread last changed.
    changed_at: Timestamp,
}

/// What a thread runs, including the tasks that it is still revoking.
#[derive(Clone, Debug, Default)]
pub(super) struct Owner {
    pub(super) process_id: String,
    /// It is 0 until the thread has joined.
    pub(super) epoch: i32,
    pub(super) tasks: Tasks,
    /// No coordinator may remove the thread before this time. Afterwards, others may get its tasks.
    pub(super) session_end: Timestamp,
}

impl Owners {
    pub(super) fn update(&mut self, thread: usize, owner: &Owner, now: Timestamp) {
        let before = self.threads.insert(thread, owner.clone());
        if before.is_none_or(|it| it.epoch != owner.epoch || it.tasks != owner.tasks) {
            self.changed_at = now;
        }
    }

    /// Checks that no task is active twice, and that no process has a task twice.
    pub(super) fn check(&self, now: Timestamp) -> Result<(), Violation> {
        let mut active = BTreeMap::new();
        let mut in_process = BTreeMap::new();
        for (thread, owner) in self.threads.iter().filter(|(_, it)| now < it.session_end) {
            for (task, role) in &owner.tasks {
                if *role == Role::Active
                    && let Some(other) = active.insert(task, thread)
                {
                    violated!("task {task} is active on threads {other} and {thread}");
                }
                if let Some(other) = in_process.insert((task, &owner.process_id), thread) {
                    violated!("threads {other} and {thread} of one process have task {task}");
                }
            }
        }
        Ok(())
    }

    /// Whether the assignment is complete and balanced, and has not changed for a session timeout.
    pub(super) fn has_converged(&self, application: &Application, now: Timestamp) -> bool {
        let standbys = application.standby_replicas.min(PROCESSES - 1);
        let mut expected = Vec::new();
        for partition in 0..PARTITIONS {
            expected.push((STATEFUL, partition, Role::Active));
            expected.extend(vec![(STATEFUL, partition, Role::Standby); standbys]);
        }
        expected
            .extend((0..application.partitions(EVENTS)).map(|it| (STATELESS, it, Role::Active)));
        let mut found = Vec::new();
        let mut loads = Vec::new();
        let mut epochs = BTreeSet::new();
        for Owner { epoch, tasks, .. } in self.threads.values() {
            found.extend(tasks.iter().map(|(it, role)| (&*it.subtopology, it.partition.0, *role)));
            loads.push(tasks.iter().filter(|(_, role)| *role == Role::Active).count());
            epochs.insert(*epoch);
        }
        found.sort_unstable();
        let is_balanced = loads.iter().all(|load| loads.iter().all(|other| *load <= other + 1));
        let is_quiet = now.0 - self.changed_at.0 > i64::from(STREAMS_SESSION_MS);
        found == expected && epochs.len() == 1 && is_balanced && is_quiet
    }
}
