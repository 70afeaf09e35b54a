//! The metadata: real images, each of which takes effect when an entry of a real Raft group is committed.
//!
//! Each other group of the world is the only partition of a topic. The world moves replicas by itself, and
//! the images follow it.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::config::topic::TIERED;
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::{self, Offset, PartitionIndex, Timestamp, TopicId};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_remote::encryption::Keys;
use vltava_remote::key_choice;
use vltava_remote::pack::PartitionKey;
use vltava_replication::replica::{AppendInfo, Conditions};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use crate::cluster::{Group, GroupId};
use crate::network::NodeId;
use crate::world::World;

/// The key that is set, to `false`, for the topics that are not saved.
pub(super) const BACKUP_ENABLE: &str = "backup.enable";
/// The producer and schema ids that are assigned with each change of a topic. They are more than a restore
/// skips, so it needs the numbers of later points.
const IDS_ASSIGNED: u32 = 12_000_000;

pub(super) fn key_of(group: GroupId) -> PartitionKey {
    PartitionKey { topic: TopicId::from_bits(group as u128 + 1), partition: PartitionIndex(0) }
}

pub(super) fn group_of(topic: TopicId) -> GroupId {
    topic.0.as_u128() as GroupId - 1
}

#[derive(Clone, Default)]
pub(super) struct Metadata {
    /// The group that stands for group 0. Each later one is a life of the topic `scratch`.
    pub(super) group: GroupId,
    /// Whether the operator wants backups of `scratch`.
    pub(super) saves_scratch: bool,
    /// Whether the operator has finalized the upgrade to cluster version 7.
    pub(super) is_finalized: bool,
    /// The keys of all nodes for the store.
    pub(super) keys: Keys,
    is_scratch_tiered: bool,
    first: Arc<MetadataImage>,
    /// All entries that were proposed, each with its resulting image.
    proposed: Vec<(AppendInfo, Arc<MetadataImage>)>,
}

impl Metadata {
    pub(super) fn new(world: &World, group: GroupId, is_scratch_tiered: bool) -> Self {
        let Group { assignment, target, .. } = &world.cluster.groups[group];
        let members = assignment.iter().map(|(replica, node)| MetadataReplica {
            replica: *replica,
            node: *node as i32,
            directory_id: node.to_string(),
            address: String::new(),
            key: String::new(),
            leaves: false,
        });
        let founding = [
            MetadataRecord::Cluster { id: "simulated".to_owned() },
            MetadataRecord::Version { version: ClusterVersion::V6 },
            MetadataRecord::Controllers { members: members.collect(), voters: target.clone() },
        ];
        let empty = Self { group, saves_scratch: true, is_scratch_tiered, ..Self::default() };
        let mut image = MetadataImage::default();
        let mut founding = founding.into_iter();
        while let Some(record) = founding.next().or_else(|| empty.next_change(world, &image)) {
            image.apply(image.applied, record).expect("a change fits its image");
        }
        image.applied = Offset::ZERO;
        Self { first: Arc::new(image), ..empty }
    }

    /// The metadata of a restored cluster, which has no controller.
    pub(super) fn fixed(image: Arc<MetadataImage>) -> Self {
        Self { first: image, ..Self::default() }
    }

    /// The image of the committed entries before `end`.
    pub(super) fn image(&self, world: &World, end: Offset) -> Arc<MetadataImage> {
        let newest = self.proposed.iter().rfind(|(info, _)| {
            let committed = world.models[self.group].end_of(info.index);
            info.base_offset < end && committed.is_some_and(|(epoch, _)| epoch == info.epoch)
        });
        newest.map_or(&self.first, |(_, image)| image).clone()
    }

    /// The next record that brings `image` closer to the world.
    pub(super) fn next_change(
        &self,
        world: &World,
        image: &MetadataImage,
    ) -> Option<MetadataRecord> {
        if self.is_finalized && image.version < ClusterVersion::V7 {
            return Some(MetadataRecord::Version { version: ClusterVersion::V7 });
        }
        let mut members = image.controllers.members.iter().map(|it| ids::NodeId(it.node));
        if let Some(report) = members.find_map(|it| key_choice::report(image, it, &self.keys)) {
            return Some(report);
        }
        let scratch = world.cluster.groups.len() - 1;
        if let Some(old) = image.topic("scratch").filter(|it| group_of(it.id) != scratch) {
            return Some(MetadataRecord::TopicDeleted { id: old.id });
        }
        (0..self.group).chain([scratch]).find_map(|group| {
            let id = key_of(group).topic;
            let mut config = BTreeMap::new();
            if group == scratch && !self.saves_scratch {
                config.insert(BACKUP_ENABLE.to_owned(), "false".to_owned());
            }
            if group == scratch && self.is_scratch_tiered {
                config.insert(TIERED.to_owned(), "true".to_owned());
            }
            let Group { assignment, target, dead, .. } = &world.cluster.groups[group];
            let living = assignment.iter().filter(|(replica, _)| !dead.contains(*replica));
            let replicas: Vec<_> =
                living.map(|(replica, node)| (replica.0, *node as i32)).collect();
            let Some(topic) = image.topic_by_id(id) else {
                let name = if group == scratch { "scratch".to_owned() } else { group.to_string() };
                return Some(MetadataRecord::Topic {
                    name,
                    id,
                    partitions: vec![replicas],
                    config,
                });
            };
            if topic.config != config {
                return Some(MetadataRecord::TopicConfig { id, config });
            }
            let known =
                topic.partitions[0].replicas.iter().map(|(replica, node)| (replica.0, node.0));
            let has_moved = known.ne(replicas.iter().copied());
            has_moved.then(|| MetadataRecord::Replicas {
                id,
                partition: 0,
                replicas,
                target: target.iter().map(|replica| replica.0).collect(),
                starts_empty: false,
                replication_factor: None,
            })
        })
    }

    /// Appends a change of `image`, which must include the leader's whole log. `None` if it is rejected.
    pub(super) fn propose(
        &mut self,
        world: &mut World,
        (node, leader): (NodeId, ReplicaId),
        image: &MetadataImage,
        record: MetadataRecord,
    ) -> Option<()> {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(0), None, None, &[]);
        let batch = builder.build(&BatchFields::default()).expect("nothing is compressed");
        let header = BatchHeader::parse(&batch).expect("the builder makes whole batches");
        let info = world.drive(node, leader, |replica, output| {
            replica.append(Conditions::default(), &batch, &header, Timestamp(0), output).ok()
        })??;
        let mut image = image.clone();
        if matches!(record, MetadataRecord::Topic { .. } | MetadataRecord::TopicConfig { .. }) {
            image.next_producer_id += i64::from(IDS_ASSIGNED);
            image.highest_schema_id += IDS_ASSIGNED;
        }
        image.apply(info.base_offset, record).expect("a change fits its image");
        self.proposed.push((info, Arc::new(image)));
        Some(())
    }
}
