//! Scenarios with groups, written as scripts; see [`scene`] for the language.

mod failover;
mod limits;
mod members;
mod modern;
mod offsets;
mod pipelines;
mod queues;
mod random;
mod rebalances;
mod requests;
mod scene;
mod share;
mod statics;
mod streams;
mod transactions;

use super::classic::ClassicGroup;
use super::{Group, GroupShard};

impl GroupShard {
    fn classic_groups(&self) -> impl Iterator<Item = &ClassicGroup> {
        self.groups.values().filter_map(classic)
    }

    fn classic_group(&self, group_id: &str) -> Option<&ClassicGroup> {
        self.groups.get(group_id).and_then(classic)
    }
}

fn classic(group: &Group) -> Option<&ClassicGroup> {
    match group {
        Group::Classic(group) => Some(group),
        Group::Modern(_) | Group::Streams(_) => None,
    }
}
