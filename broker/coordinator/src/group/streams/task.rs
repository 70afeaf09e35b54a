//! Tasks, which a streams group assigns instead of partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use vltava_protocol::ids::PartitionIndex;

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
