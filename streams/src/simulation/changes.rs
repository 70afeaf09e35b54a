//! What operators change, as each node knows it, and where tasks may start after that.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::{CHANGELOG_PREFIX, LeaderEpoch, Offset, TopicName, TopicPartition};

use crate::log_access::Position;

/// The output topic that grows, and its final number of partitions.
pub(super) const GROWING: &str = "growing";
pub(super) const GROWN: i32 = 4;

/// The topics that change, as a node knows them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) has_changelog: bool,
    /// The partitions of [`GROWING`].
    pub(super) partitions: i32,
}

/// The state of the cluster that operators change. By default, they change nothing.
#[derive(Default)]
pub(super) struct Changes {
    /// The newest metadata, and that of each node.
    pub(super) metadata: Option<(Metadata, Vec<Metadata>)>,
    /// The partitions whose committed offset is an operator's.
    pub(super) reset: BTreeSet<TopicPartition>,
    /// A node is starting, which blocks until the coordinator responds.
    pub(super) is_starting: bool,
    /// How many records had been sent when the last node learned of the changelog.
    pub(super) switched_after: Option<u64>,
    /// Nodes crash often until this time.
    pub(super) unsteady: u64,
}

impl Changes {
    pub(super) fn lacks_changelog(&self) -> bool {
        self.metadata.as_ref().is_some_and(|(newest, _)| !newest.has_changelog)
    }

    /// How many of a topic's partitions a node knows. `None` if it does not know the topic.
    pub(super) fn partitions(&self, node: usize, topic: &TopicName, all: i32) -> Option<i32> {
        let Some((_, nodes)) = &self.metadata else { return Some(all) };
        match topic.as_str() {
            GROWING => Some(nodes[node].partitions),
            name if name.starts_with(CHANGELOG_PREFIX) => nodes[node].has_changelog.then_some(all),
            _ => Some(all),
        }
    }
}

/// Where a task with one input may start, other than at its last position.
pub(super) struct Starts {
    /// The offsets that were committed since its changelog exists.
    pub(super) committed: BTreeSet<Offset>,
    /// An operator's offset, until the task has read on from there.
    pub(super) reset: Option<Reset>,
    /// The last count of each key, if it counts.
    counts: BTreeMap<String, u64>,
}

pub(super) struct Reset {
    pub(super) to: Offset,
    /// Entries up to this epoch were written before it.
    pub(super) after: LeaderEpoch,
    pub(super) is_applied: bool,
}

impl Starts {
    pub(super) fn new() -> Self {
        Self { committed: BTreeSet::from([Offset::ZERO]), reset: None, counts: BTreeMap::new() }
    }

    /// Checks an entry that moves the task from its `last` position `to` another one, has `read` so many
    /// records, and has the keys and values of `counted` as outputs. Returns the position from which it has
    /// read.
    pub(super) fn on_entry(
        &mut self,
        (last, to): (Option<Position>, Position),
        epoch: LeaderEpoch,
        read: usize,
        counted: impl Iterator<Item = (String, String)>,
    ) -> Result<Position, String> {
        let from = Offset(to.offset.0 - read as i64);
        match self.reset.as_mut().filter(|reset| reset.after < epoch) {
            Some(reset) if read == 0 && to.offset == reset.to => {
                if last.is_some_and(|last| reset.to < last.offset) {
                    self.counts.clear();
                }
                reset.is_applied = true;
                return Ok(to);
            }
            Some(Reset { is_applied: false, to, .. }) => {
                return Err(format!("it ignores the reset to {to}"));
            }
            Some(_) => self.reset = None,
            None => {}
        }
        for (key, value) in counted {
            let count = self.counts.entry(key).and_modify(|count| *count += 1).or_insert(1);
            if !value.ends_with(&format!(" {count}")) {
                return Err(format!("{value:?} is number {count} of its key"));
            }
        }
        if last.is_none() && !self.committed.contains(&from) {
            return Err(format!("it starts at {from}, and not at one of {:?}", self.committed));
        }
        Ok(last.unwrap_or(Position::at(from)))
    }
}
