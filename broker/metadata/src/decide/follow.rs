//! `placement.follows`: keeps the partitions with the same index of a placement group on the same nodes.
//!
//! Among these partitions, the *anchor* is the first that is not apart, normally that of the group's root. It
//! is placed like any partition. The others are [together](is_together) with it, or on their way, unless
//!
//! - that would leave them on fewer racks, or
//! - a user has assigned them to other nodes. They are then *apart*, until they are together again, or the
//!   setting is set again. Otherwise the controller and an external balancer would undo each other's moves.
//!
//! Following never changes the number of replicas.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::{NodeId, PartitionIndex};

use super::ControlError;
use super::placement::rack_count;
use crate::config::key::ConfigError;
use crate::config::layers::Overrides;
use crate::config::topic::PLACEMENT_FOLLOWS;
use crate::image::{MetadataImage, TopicImage, followed_in};
use crate::records::MetadataRecord;

/// Whether a partition on `nodes` shares as many nodes with one on `anchor` as their numbers of replicas
/// allow, and its preferred leader is among them.
pub fn is_together(nodes: &[NodeId], anchor: &[NodeId]) -> bool {
    let shared = nodes.iter().filter(|node| anchor.contains(node)).count();
    shared == nodes.len().min(anchor.len()) && nodes.first().is_some_and(|it| anchor.contains(it))
}

/// The nodes of the anchor among the partitions with this index of some topics of a group.
pub fn anchor_of(group: &[&TopicImage], index: PartitionIndex) -> Option<Vec<NodeId>> {
    let mut partitions = group.iter().filter_map(|topic| topic.partition(index));
    Some(partitions.find(|partition| !partition.is_apart)?.target_nodes())
}

/// Replaces nodes by those of the anchor that are `eligible`, as far as no rack is lost. The result is in the
/// order of the anchor.
pub fn towards(
    image: &MetadataImage,
    nodes: &[NodeId],
    anchor: &[NodeId],
    is_eligible: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let mut nodes = nodes.to_vec();
    let replace_one = |nodes: &[NodeId]| {
        let lacking = anchor.iter().filter(|node| !nodes.contains(node) && is_eligible(**node));
        let foreign = (0..nodes.len()).filter(|at| !anchor.contains(&nodes[*at]));
        let mut replaced = lacking.flat_map(|node| {
            foreign.clone().map(move |at| [&nodes[..at], &[*node], &nodes[at + 1..]].concat())
        });
        replaced.find(|new| rack_count(&image.brokers, new) >= rack_count(&image.brokers, nodes))
    };
    while let Some(new) = replace_one(&nodes) {
        nodes = new;
    }
    nodes.sort_by_key(|node| anchor.iter().position(|it| it == node).unwrap_or(anchor.len()));
    nodes
}

/// Rejects a change of a topic's configuration that makes it follow a missing topic, or itself.
pub(super) fn check_setting(
    image: &MetadataImage,
    topic: &str,
    config: &Overrides,
) -> Result<(), ControlError> {
    let before = image.topic(topic).and_then(|it| it.follows());
    let Some(followed) = followed_in(config).filter(|it| Some(*it) != before) else {
        return Ok(());
    };
    let rule = if image.placement_chain(followed).any(|it| it == topic) {
        format!("{topic} would follow itself")
    } else if image.topic(followed).is_none() {
        "there is no such topic".to_owned()
    } else {
        return Ok(());
    };
    Err(ConfigError::Value { name: PLACEMENT_FOLLOWS, value: followed.to_owned(), rule }.into())
}

/// Puts a topic's new partitions, from index `first` on, where its group has them already. `member` is any
/// name in that group. A manual assignment must agree with the group: it would be undone otherwise, or move
/// the other topics without the permission to do so.
pub(super) fn place_with_group(
    image: &MetadataImage,
    member: &str,
    first: usize,
    placed: &mut [Vec<NodeId>],
    is_manual: bool,
) -> Result<(), ControlError> {
    let group = image.placement_group(member);
    for (index, nodes) in (first as i32..).map(PartitionIndex).zip(placed) {
        let Some(anchor) = anchor_of(&group, index) else { continue };
        if !is_manual {
            *nodes = towards(image, nodes, &anchor, |node| image.brokers.contains_key(&node));
        } else if !is_together(nodes, &anchor) {
            return Err(super::AssignmentError::OtherThanGroup(index).into());
        }
    }
    Ok(())
}

/// The records that mark these partitions as apart if they are not together with their anchors in `image`,
/// and remove that mark if they are.
pub(super) fn mark<'a>(
    image: &MetadataImage,
    partitions: impl Iterator<Item = (&'a str, PartitionIndex)>,
) -> Vec<MetadataRecord> {
    let mut by_topic: BTreeMap<&str, Vec<PartitionIndex>> = BTreeMap::new();
    for (topic, index) in partitions {
        by_topic.entry(topic).or_default().push(index);
    }
    let mark_topic = |(name, indexes): (&str, Vec<PartitionIndex>)| {
        let topic = image.topic(name).filter(|topic| topic.follows().is_some())?;
        let mut earlier = image.placement_group(name);
        earlier.truncate(earlier.iter().position(|it| it.id == topic.id)?);
        let before: BTreeSet<_> = apart(topic).map(|index| index.0).collect();
        let mut partitions = before.clone();
        for index in indexes {
            let Some(anchor) = anchor_of(&earlier, index) else { continue };
            if is_together(&topic.partition(index)?.target_nodes(), &anchor) {
                partitions.remove(&index.0);
            } else {
                partitions.insert(index.0);
            }
        }
        (partitions != before).then_some(MetadataRecord::Apart { id: topic.id, partitions })
    };
    by_topic.into_iter().filter_map(mark_topic).collect()
}

/// The records for partitions that were apart, and are together with their anchors again.
pub(super) fn rejoin(image: &MetadataImage) -> Vec<MetadataRecord> {
    mark(image, image.topics().flat_map(|it| apart(it).map(|index| (it.name.as_str(), index))))
}

/// The record that makes all partitions of a topic follow again, if any is apart.
pub(super) fn unmark(topic: &TopicImage) -> Option<MetadataRecord> {
    let partitions = BTreeSet::new();
    apart(topic).next().map(|_| MetadataRecord::Apart { id: topic.id, partitions })
}

fn apart(topic: &TopicImage) -> impl Iterator<Item = PartitionIndex> {
    let apart = (0..).zip(&topic.partitions).filter(|(_, partition)| partition.is_apart);
    apart.map(|(index, _)| PartitionIndex(index))
}
