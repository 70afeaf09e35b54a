//! Tasks, which a streams group assigns instead of partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::messages::streams::{Assignment, TaskIds};

use crate::group::ids::Text;

/// A task processes the partition with the same index in each input topic of its subtopology.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Task {
    pub subtopology: Text,
    pub partition: PartitionIndex,
}

impl fmt::Display for Task {
    /// Writes the name that Kafka Streams uses in its logs and directories, such as `0_3`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition.0)
    }
}

/// What a member does with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The member processes the task's input.
    Active,
    /// The member keeps a copy of the task's state, by reading its changelogs.
    Standby,
}

/// The tasks of a member.
pub type Tasks = BTreeSet<(Task, Role)>;

/// The sum of the changelog offsets of each task for which a process has local state.
pub type TaskOffsets = BTreeMap<Task, i64>;

/// The tasks of one subtopology.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskCount {
    pub count: i32,
    /// Whether the subtopology has a changelog. Only then do its tasks have standbys.
    pub is_stateful: bool,
}

/// The tasks of a topology, by subtopology id.
pub type TaskCounts = BTreeMap<Text, TaskCount>;

/// Lists sorted tasks by role and subtopology, as messages and records do.
pub fn to_lists<'a>(tasks: impl IntoIterator<Item = &'a (Task, Role)>) -> Assignment {
    let mut lists = Assignment::default();
    for (Task { subtopology, partition }, role) in tasks {
        let list = match role {
            Role::Active => &mut lists.active_tasks,
            Role::Standby => &mut lists.standby_tasks,
        };
        match list.last_mut() {
            Some(last) if *last.subtopology_id == **subtopology => {
                last.partitions.push(partition.0);
            }
            _ => list.push(TaskIds {
                subtopology_id: subtopology.to_string(),
                partitions: vec![partition.0],
            }),
        }
    }
    lists
}

/// The reverse of [`to_lists`].
pub fn from_lists(active: &[TaskIds], standby: &[TaskIds]) -> Tasks {
    let mut tasks = Tasks::new();
    for (list, role) in [(active, Role::Active), (standby, Role::Standby)] {
        for ids in list {
            let id = Text::from(ids.subtopology_id.as_str());
            let task = |index| Task { subtopology: id.clone(), partition: PartitionIndex(index) };
            tasks.extend(ids.partitions.iter().map(|index| (task(*index), role)));
        }
    }
    tasks
}
