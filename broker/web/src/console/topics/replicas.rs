//! The replicas of a partition, as this node knows them from the metadata and from the leaders.

use serde::Serialize;
use vltava_access::Access;
use vltava_metadata::image::{PartitionImage, TopicImage};
use vltava_protocol::ids::PartitionIndex;

#[derive(Debug, Serialize)]
pub(super) struct Replicas {
    pub(super) partition: i32,
    pub(super) leader: Option<i32>,
    leader_epoch: i32,
    #[serde(rename = "replicas")]
    all: Vec<Replica>,
}

#[derive(Debug, Serialize)]
struct Replica {
    node: i32,
    /// None if no leader has reported it.
    is_in_sync: Option<bool>,
    /// What a reassignment does with it: `adding` or `removing`.
    moving: Option<&'static str>,
}

impl Replicas {
    /// Those of all partitions, in their order.
    pub(super) fn of_topic(access: &Access, topic: &TopicImage) -> impl Iterator<Item = Self> {
        let indexes = (0..).map(PartitionIndex);
        indexes.zip(&topic.partitions).map(|(index, image)| Self::new(access, topic, index, image))
    }

    fn new(
        access: &Access,
        topic: &TopicImage,
        index: PartitionIndex,
        image: &PartitionImage,
    ) -> Self {
        let (leadership, in_sync) = access.replication(topic, index);
        let leader = leadership.leader.filter(|node| access.is_listed(*node));
        let replicas = image.replicas.iter().map(|(id, node)| {
            let is_in_sync = match (leader, &in_sync) {
                (Some(leader), _) if leader == *node => Some(true),
                (Some(_), Some(in_sync)) => Some(in_sync.contains(node)),
                _ => None,
            };
            let adding = image.adding.contains(id).then_some("adding");
            let removing = (!image.target.contains(id)).then_some("removing");
            Replica { node: node.0, is_in_sync, moving: adding.or(removing) }
        });
        Self {
            partition: index.0,
            leader: leader.map(|node| node.0),
            leader_epoch: leadership.epoch.0,
            all: replicas.collect(),
        }
    }

    /// Whether a replica is behind that is not new.
    pub(super) fn is_under_replicated(&self) -> bool {
        self.all.iter().any(|it| it.is_in_sync == Some(false) && it.moving.is_none())
    }
}
