//! The log of the metadata, as a list of real records.

use std::collections::BTreeMap;

use vltava_metadata::decide::{self, Decision};
use vltava_metadata::image::{FIRST_REPLICA_ID, PartitionImage};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::next_after_loss;
use vltava_storage::node::MetadataReplica;

pub(super) const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
pub(super) const TOPIC: &str = "t";
/// The only partition.
pub(super) const KEY: (TopicId, PartitionIndex) =
    (TopicId(uuid::Uuid::from_u128(1)), PartitionIndex(0));

pub(super) fn partition_of(image: &MetadataImage) -> &PartitionImage {
    &image.topic(TOPIC).expect("the topic is never deleted").partitions[0]
}

/// The id that a directory gets if it is empty at this start of its node.
pub(super) fn directory_id(node: NodeId, start: u64) -> String {
    format!("{node}/{start}")
}

#[derive(Default)]
pub(super) struct Metadata {
    pub(super) records: Vec<(Offset, MetadataRecord)>,
    pub(super) image: MetadataImage,
    /// The number of records that are never lost.
    protected: usize,
}

impl Metadata {
    pub(super) fn new(version: ClusterVersion, replicas: usize) -> Self {
        let mut metadata = Self::default();
        metadata.append(MetadataRecord::Version { version });
        let member = |node: NodeId| MetadataReplica {
            replica: ReplicaId(node.0 as u64 + 1),
            node: node.0,
            directory_id: directory_id(node, 0),
            address: String::new(),
            key: String::new(),
            leaves: false,
        };
        let members: Vec<_> = NODES.map(member).into();
        let voters = members.iter().map(|it| it.replica).collect();
        metadata.append(MetadataRecord::Controllers { members, voters });
        for node in NODES {
            metadata.append(MetadataRecord::Broker {
                node: node.0,
                host: "simulated".to_owned(),
                port: 1,
                rack: None,
                version,
                listeners: BTreeMap::new(),
                external: None,
            });
        }
        let nodes = NODES.iter().take(replicas).map(|node| node.0);
        metadata.append(MetadataRecord::Topic {
            name: TOPIC.to_owned(),
            id: KEY.0,
            partitions: vec![(FIRST_REPLICA_ID..).zip(nodes).collect()],
            config: BTreeMap::new(),
        });
        metadata.protect();
        metadata
    }

    pub(super) fn append(&mut self, record: MetadataRecord) {
        self.records.push((self.image.applied, record.clone()));
        self.image.apply(self.image.applied, record).expect("a decision fits its image");
    }

    pub(super) fn change<T>(&mut self, decide: impl FnOnce(&MetadataImage) -> Vec<Decision<T>>) {
        for decision in decide(&self.image) {
            if let (Some(record), _) = decision.expect("no decision of a recovery is rejected") {
                self.append(record);
            }
        }
    }

    /// Excludes the records so far from losses. If the metadata forgets an unclean recovery or an offset
    /// bound, nothing else knows which offsets were used.
    pub(super) fn protect(&mut self) {
        self.protected = self.records.len();
    }

    /// Loses up to `count` of the newest records, and continues like an unclean recovery of the metadata.
    pub(super) fn lose(&mut self, count: usize) {
        self.records.truncate(self.records.len().saturating_sub(count).max(self.protected));
        self.image = MetadataImage::default();
        for (offset, record) in &self.records {
            self.image.apply(*offset, record.clone()).expect("it was applied before");
        }
        self.image.reach(next_after_loss(self.image.applied));
        self.change(|image| decide::recover(image, NODES[0]));
        self.protect();
    }
}
