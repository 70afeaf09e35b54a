//! `CreatePartitions`: adds partitions to existing topics (`ReplicationControlManager.createPartitions`).

use std::collections::BTreeMap;

use vltava_protocol::ids::{NodeId, TopicId};

use super::{
    AssignmentError, ControlError, Decision, PARTITIONS_PER_REQUEST_MAX, check_assignment, follow,
    internal, next_turn, placement, views, with_ids,
};
use crate::image::{MetadataImage, TopicImage};
use crate::records::MetadataRecord;

/// The change that a request makes to one topic.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MorePartitions {
    pub topic: String,
    /// The new total number of partitions.
    pub count: i32,
    /// The nodes of each new partition, if the request assigns them manually.
    pub assignments: Option<Vec<Vec<NodeId>>>,
    /// Whether a pipeline adds them to an internal topic of its own.
    pub is_by_pipeline: bool,
}

/// Decides on the topics of a request, each on its own. The result is the topic's id.
pub fn create_partitions(
    image: &MetadataImage,
    topics: &[MorePartitions],
) -> Vec<Decision<TopicId>> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for topic in topics {
        *counts.entry(&topic.topic).or_default() += 1;
    }
    let mut remaining = PARTITIONS_PER_REQUEST_MAX;
    let mut image = image.clone();
    let mut decide = |wanted: &MorePartitions| {
        if counts[wanted.topic.as_str()] > 1 {
            return Err(ControlError::Duplicate(wanted.topic.clone()));
        }
        let topic = image.topic(&wanted.topic).cloned();
        let topic = topic.ok_or_else(|| ControlError::UnknownName(wanted.topic.clone()))?;
        internal::check_growth(wanted)?;
        views::check_unowned(&image, &wanted.topic)?;
        let mut placed = grow(&image, &topic, wanted, remaining)?;
        let first = topic.partitions.len();
        let is_manual = wanted.assignments.is_some();
        follow::place_with_group(&image, &topic.name, first, &mut placed, is_manual)?;
        remaining -= placed.len();
        let added = with_ids(&image, placed);
        let record = MetadataRecord::Partitions { id: topic.id, added };
        let applied = image.applied;
        image.apply(applied, record.clone()).expect("the topic exists");
        Ok((Some(record), topic.id))
    };
    topics.iter().map(&mut decide).collect()
}

/// Places the new partitions of a topic, at most `remaining` of them.
fn grow(
    image: &MetadataImage,
    topic: &TopicImage,
    wanted: &MorePartitions,
    remaining: usize,
) -> Result<Vec<Vec<NodeId>>, ControlError> {
    let has = topic.partitions.len();
    let count = usize::try_from(wanted.count).unwrap_or(0);
    if count == has {
        return Err(ControlError::HasPartitions(has));
    }
    if count < has {
        let name = wanted.topic.clone();
        return Err(ControlError::Fewer { name, has, wanted: wanted.count });
    }
    let additional = count - has;
    if let Some(given) = wanted.assignments.as_ref().map(Vec::len)
        && given != additional
    {
        return Err(ControlError::AssignmentCount { additional, given });
    }
    if additional > remaining {
        return Err(ControlError::TooManyAdded);
    }
    let first = topic.partitions.first();
    if let Some(assignments) = &wanted.assignments {
        let replicas = first.map_or(1, |partition| partition.target.len());
        let check = |nodes: &Vec<NodeId>| check_assignment(&image.brokers, nodes, Some(replicas));
        assignments
            .iter()
            .try_for_each(check)
            .map_err(|error: AssignmentError| error.into())
            .map(|()| assignments.clone())
    } else {
        let brokers = image.brokers.len();
        // The cluster may have shrunk since the topic was created.
        let nodes = image.controllers.members.iter().filter(|member| !member.leaves).count();
        let wanted = first.map_or(1, |partition| partition.replication_factor);
        let replicas = wanted.min(nodes.max(brokers));
        placement::place(&image.brokers, additional, replicas, next_turn(image, replicas))
            .ok_or(ControlError::TooFewBrokers { wanted: replicas as i32, brokers })
    }
}
