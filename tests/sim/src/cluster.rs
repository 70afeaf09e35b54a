//! The metadata of the simulated cluster, in place of group 0.
//!
//! Nodes follow it with a delay, and may start with an older version. The image contains the *target* of a
//! group. The actual membership is the group's own, and its leader changes it step by step to match the
//! target.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use vltava_metadata::image::{IDS_SKIPPED, PartitionImage};
use vltava_protocol::ids;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::Durability;

use crate::network::NodeId;

/// The index of a group, starting at 0.
pub type GroupId = usize;

/// One partition of the cluster.
#[derive(Clone, Debug)]
pub struct Group {
    /// The topic's durability.
    pub durability: Durability,
    /// It was `page-cache` at some time, so data from then may be only in memory.
    pub was_page_cache: bool,
    /// The first replicas of the group. They need no snapshot.
    pub founders: Vec<ReplicaId>,
    /// The replicas that should be members.
    pub target: Vec<ReplicaId>,
    /// The node of each replica that is not retired.
    pub assignment: BTreeMap<ReplicaId, NodeId>,
    /// The replicas whose disk was wiped or damaged. They never return.
    pub dead: BTreeSet<ReplicaId>,
}

/// The image.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// All groups.
    pub groups: Vec<Group>,
    last_replica: u64,
    /// Ids that were skipped after a loss (`MetadataImage::has_forgotten`).
    unknown: Range<u64>,
    /// Incremented by each change.
    revision: u64,
}

impl Cluster {
    /// The revision of this image.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// A group, for changes.
    pub fn group_mut(&mut self, group: GroupId) -> &mut Group {
        self.revision += 1;
        &mut self.groups[group]
    }

    /// Whether a replica on a node was deleted: its id was assigned, and no group has it any more
    /// (`MetadataImage::has_deleted`).
    pub fn has_deleted(&self, replica: ReplicaId) -> bool {
        let was_given = replica.0 <= self.last_replica || planted(Bug::DeletedByAbsence);
        let lives = |group: &Group| {
            group.assignment.contains_key(&replica) && !group.dead.contains(&replica)
        };
        was_given && !self.has_forgotten(replica) && !self.groups.iter().any(lives)
    }

    /// Whether the replica may be known only to lost metadata.
    pub fn has_forgotten(&self, replica: ReplicaId) -> bool {
        self.unknown.contains(&replica.0)
    }

    /// Returns to an earlier version of the metadata; everything later is lost.
    pub fn cut(&mut self, earlier: Self) {
        *self = Self { revision: self.revision + 1, ..earlier };
        if !planted(Bug::IdsGivenTwice) {
            let known = self.last_replica;
            self.last_replica += u64::from(IDS_SKIPPED);
            self.unknown = known + 1..self.last_replica + 1;
        }
    }

    /// Creates a group on these nodes.
    pub fn create(&mut self, nodes: &[NodeId], durability: Durability) -> GroupId {
        self.revision += 1;
        let assignment: BTreeMap<_, _> =
            nodes.iter().map(|node| (self.next_replica(), *node)).collect();
        let founders: Vec<_> = assignment.keys().copied().collect();
        self.groups.push(Group {
            durability,
            was_page_cache: durability == Durability::PageCache,
            target: founders.clone(),
            founders,
            assignment,
            dead: BTreeSet::new(),
        });
        self.groups.len() - 1
    }

    /// Sets the target of the group to these nodes. Existing replicas there stay; others get new ids that
    /// were never used before.
    pub fn retarget(&mut self, group: GroupId, nodes: &[NodeId]) {
        self.revision += 1;
        let mut target = Vec::new();
        for node in nodes {
            let this = &self.groups[group];
            let alive = |id: &&ReplicaId| !this.dead.contains(*id);
            let here = this.assignment.iter().filter(|(_, host)| *host == node).map(|(id, _)| id);
            // The newest one: an older one may be in the middle of its removal, and an id is never used
            // again.
            let id = here.filter(alive).max().copied().filter(|id| this.may_stay(*id));
            let id = id.unwrap_or_else(|| self.next_replica());
            self.groups[group].assignment.insert(id, *node);
            target.push(id);
        }
        self.groups[group].target = target;
    }

    /// Handles the permanent loss of the group's replica on `node`: if the target contains it, a new replica
    /// replaces it.
    pub fn replace(&mut self, group: GroupId, node: NodeId) {
        let assignment = self.groups[group].assignment.iter();
        let lost: Vec<_> =
            assignment.filter(|(_, host)| **host == node).map(|(id, _)| *id).collect();
        self.replace_replicas(group, node, &lost);
    }

    /// Handles the permanent loss of these replicas on `node`.
    pub fn replace_replicas(&mut self, group: GroupId, node: NodeId, lost: &[ReplicaId]) {
        self.revision += 1;
        let was_target = lost.iter().any(|id| self.groups[group].target.contains(id));
        let this = &mut self.groups[group];
        this.dead.extend(lost);
        this.target.retain(|id| !lost.contains(id));
        if was_target {
            let id = self.next_replica();
            let this = &mut self.groups[group];
            this.assignment.insert(id, node);
            this.target.push(id);
        }
    }

    /// The group and the node of a replica.
    pub fn host(&self, replica: ReplicaId) -> Option<(GroupId, NodeId)> {
        let found = self.groups.iter().enumerate();
        let mut found =
            found.filter_map(|(at, group)| Some((at, *group.assignment.get(&replica)?)));
        found.next()
    }

    /// The replicas that should be on a node.
    pub fn on(&self, node: NodeId) -> Vec<(GroupId, ReplicaId)> {
        let mut here = Vec::new();
        for (at, group) in self.groups.iter().enumerate() {
            let assignment = group
                .assignment
                .iter()
                .filter(|(id, host)| **host == node && !group.dead.contains(*id));
            here.extend(assignment.map(|(id, _)| (at, *id)));
        }
        here
    }

    fn next_replica(&mut self) -> ReplicaId {
        self.last_replica += 1;
        ReplicaId(self.last_replica)
    }
}

impl Group {
    /// Whether a replica in the middle of its removal can be kept: not if it may have been removed already.
    fn may_stay(&self, id: ReplicaId) -> bool {
        self.target.contains(&id)
    }

    /// The group in the format of the metadata image.
    pub fn image(&self) -> PartitionImage {
        let replicas = self.assignment.iter().map(|(id, node)| (*id, ids::NodeId(*node as i32)));
        PartitionImage {
            founders: self.founders.clone(),
            replicas: replicas.collect(),
            target: self.target.clone(),
            observers: Vec::new(),
            adding: Vec::new(),
            replication_factor: self.target.len(),
            losses: 0,
            extra_billions: 0,
            is_apart: false,
        }
    }
}
