//! Moves partitions to other nodes (KIP-455), and removes nodes from the cluster.
//!
//! A move takes two records. The first one adds the new replicas to the old ones and sets the target, that
//! is, the replicas that remain in the end. The group's leader then changes the membership step by step. Once
//! that change is complete and durable, the second record removes the old replicas.

use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};
use vltava_storage::ids::ReplicaId;

use super::{ControlError, Decision, check_assignment, follow, with_voters};
use crate::image::{MetadataImage, PartitionImage, TopicImage};
use crate::records::MetadataRecord;

/// The move of one partition that a request asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reassignment {
    pub topic: String,
    pub partition: PartitionIndex,
    /// The new nodes, the preferred leader first; `None` cancels the current move.
    pub nodes: Option<Vec<NodeId>>,
    /// Whether a user asks for it. Then the number of nodes becomes the replication factor, and the nodes
    /// take precedence over `placement.follows`. Otherwise the number only applies while too few nodes are
    /// available.
    pub is_manual: bool,
}

/// Starts or cancels moves, each on its own (`ReplicationControlManager.alterPartitionReassignments`).
///
/// The last decisions are those on `wanted`. Those before them mark partitions as apart. They come first, so
/// that a user's move is not undone if only some of the records are committed.
pub fn reassign(image: &MetadataImage, wanted: &[Reassignment]) -> Vec<Decision<()>> {
    let mut image = image.clone();
    let mut decide = |wanted: &Reassignment| {
        let name = &wanted.topic;
        let index = wanted.partition;
        let topic = image.topic(name).cloned();
        let topic = topic.ok_or_else(|| ControlError::NoTopicToMove(name.clone()))?;
        let partition = topic.partition(index);
        let partition =
            partition.ok_or_else(|| ControlError::NoPartitionToMove(name.clone(), index))?;
        let record = match &wanted.nodes {
            Some(nodes) => begin(&image, &topic, wanted.partition, partition, nodes)?,
            None => Some(cancel(&topic, wanted.partition, partition)?),
        };
        let has_fewer = partition.replication_factor != partition.target.len();
        let record = match record {
            Some(record) if wanted.is_manual => Some(with_factor(record)),
            // The partition stays where it is, and its current number of replicas becomes the replication
            // factor.
            None if wanted.is_manual && has_fewer && !partition.is_moving() => {
                Some(with_factor(as_it_is(&topic, wanted.partition, partition)))
            }
            record => record,
        };
        if let Some(record) = &record {
            let applied = image.applied;
            image.apply(applied, record.clone()).expect("the partition exists");
        }
        Ok((record, ()))
    };
    let moves: Vec<Decision<()>> = wanted.iter().map(&mut decide).collect();
    // After all moves, because a request may move a whole group.
    let manual = wanted.iter().zip(&moves).filter(|(it, moved)| it.is_manual && moved.is_ok());
    let marks = follow::mark(&image, manual.map(|(it, _)| (it.topic.as_str(), it.partition)));
    marks.into_iter().map(|record| Ok((Some(record), ()))).chain(moves).collect()
}

fn begin(
    image: &MetadataImage,
    topic: &TopicImage,
    index: PartitionIndex,
    partition: &PartitionImage,
    nodes: &[NodeId],
) -> Result<Option<MetadataRecord>, ControlError> {
    check_assignment(&image.brokers, nodes, None)?;
    let mut new = image.next_replica_id..;
    let replica = |node: &NodeId| {
        let known = partition.replica_on(*node).map(|replica| replica.0);
        (known.or_else(|| new.next()).expect("2^64 ids"), node.0)
    };
    let target: Vec<_> = nodes.iter().map(replica).collect();
    let leaving = partition.replicas.iter().filter(|(_, node)| !nodes.contains(node));
    let leaving = leaving.map(|(replica, node)| (replica.0, node.0));
    let replicas: Vec<_> = target.iter().copied().chain(leaving).collect();
    let ids: Vec<_> = target.iter().map(|(replica, _)| *replica).collect();
    let is_unchanged = partition.target.iter().map(|replica| replica.0).eq(ids.iter().copied());
    Ok((!is_unchanged).then(|| record(topic, index, replicas, ids)))
}

fn cancel(
    topic: &TopicImage,
    index: PartitionIndex,
    partition: &PartitionImage,
) -> Result<MetadataRecord, ControlError> {
    if !partition.is_moving() {
        return Err(ControlError::NotMoving);
    }
    let is_added = |(replica, _): &&(ReplicaId, NodeId)| partition.adding.contains(replica);
    let (added, before): (Vec<_>, Vec<_>) = partition.replicas.iter().partition(is_added);
    let target = before.iter().map(|(replica, _)| replica.0).collect();
    let replicas = before.into_iter().chain(added).map(|(replica, node)| (replica.0, node.0));
    Ok(record(topic, index, replicas.collect(), target))
}

/// Completes the moves of partitions whose groups have reached their targets. A partition that has changed
/// since its leader saw it is skipped: what looked like a replica to remove may now be one to add.
pub fn finish(
    image: &MetadataImage,
    moved: &[(String, PartitionIndex, PartitionImage)],
) -> Vec<Decision<()>> {
    let decide = |(name, index, seen): &(String, PartitionIndex, PartitionImage)| {
        let topic = image.topic(name)?;
        let partition = topic.partition(*index).filter(|it| *it == seen)?;
        Some(as_it_is(topic, *index, partition))
    };
    moved.iter().map(|moved| Ok((decide(moved), ()))).collect()
}

/// A replica that its node can no longer use.
pub type Damaged = (TopicId, PartitionIndex, ReplicaId);

/// Replaces damaged replicas by new ones on the same nodes. The other replicas fill them.
pub fn replace(image: &MetadataImage, damaged: &[Damaged]) -> Vec<Decision<()>> {
    let mut image = image.clone();
    let mut decide = |(id, index, lost): &Damaged| {
        let topic = image.topic_by_id(*id)?.clone();
        let partition = topic.partition(*index)?;
        partition.node_of(*lost)?;
        let new = image.next_replica_id;
        let id_of = |replica: &ReplicaId| if replica == lost { new } else { replica.0 };
        let replicas = partition.replicas.iter().map(|(replica, node)| (id_of(replica), node.0));
        let target = partition.target.iter().map(id_of).collect();
        let record = record(&topic, *index, replicas.collect(), target);
        image.apply(image.applied, record.clone()).expect("the partition exists");
        Some(record)
    };
    damaged.iter().map(|damaged| Ok((decide(damaged), ()))).collect()
}

/// Restarts partitions that have lost all data, with new empty replicas on the same nodes.
///
/// Each starts with a single founder, which alone decides how many offsets to skip, and then moves to its
/// nodes. If none of them is alive, another node founds it: they may wait for admission until it has a
/// leader.
pub fn restart_empty(
    image: &MetadataImage,
    lost: &[(TopicId, PartitionIndex)],
    is_alive: impl Fn(NodeId) -> bool,
) -> Vec<Decision<()>> {
    let alive: Vec<_> = image.brokers.keys().copied().filter(|node| is_alive(*node)).collect();
    let mut substitutes = alive.iter().cycle();
    let mut image = image.clone();
    let mut decisions = Vec::new();
    for &(id, index) in lost {
        let partition = image.topic_by_id(id).and_then(|topic| topic.partition(index));
        let Some(nodes) = partition.map(PartitionImage::target_nodes) else { continue };
        let host = nodes.iter().find(|node| alive.contains(node)).or_else(|| substitutes.next());
        let Some(host) = host else { continue };
        let founder = image.next_replica_id;
        let founded = MetadataRecord::Replicas {
            id,
            partition: index.0,
            replicas: vec![(founder, host.0)],
            target: vec![founder],
            starts_empty: true,
            replication_factor: None,
        };
        image.apply(image.applied, founded.clone()).expect("the partition exists");
        decisions.push(Ok((Some(founded), ())));
        let topic = image.topic_by_id(id).expect("the topic exists");
        let partition = topic.partition(index).expect("the partition exists");
        let moved = begin(&image, topic, index, partition, &nodes);
        if let Ok(Some(record)) = &moved {
            image.apply(image.applied, record.clone()).expect("the partition exists");
        }
        decisions.push(moved.map(|record| (record, ())));
    }
    decisions
}

fn record(
    topic: &TopicImage,
    index: PartitionIndex,
    replicas: Vec<(u64, i32)>,
    target: Vec<u64>,
) -> MetadataRecord {
    let id = topic.id;
    let partition = index.0;
    let starts_empty = false;
    let replication_factor = None;
    MetadataRecord::Replicas { id, partition, replicas, target, starts_empty, replication_factor }
}

/// The record that keeps only the target replicas of a partition.
fn as_it_is(
    topic: &TopicImage,
    index: PartitionIndex,
    partition: &PartitionImage,
) -> MetadataRecord {
    let host = |replica: &ReplicaId| Some((replica.0, partition.node_of(*replica)?.0));
    let replicas = partition.target.iter().filter_map(host).collect();
    let ids = partition.target.iter().map(|replica| replica.0).collect();
    record(topic, index, replicas, ids)
}

/// Makes the number of target replicas the replication factor.
fn with_factor(mut record: MetadataRecord) -> MetadataRecord {
    if let MetadataRecord::Replicas { target, replication_factor, .. } = &mut record {
        *replication_factor = u16::try_from(target.len()).ok();
    }
    record
}

/// Begins to remove a node from the cluster, unless that has begun. It must not have any replicas.
pub fn unregister(image: &MetadataImage, node: NodeId) -> Vec<Decision<()>> {
    if image.controllers.members.iter().any(|it| it.node == node.0 && it.leaves) {
        return vec![Ok((None, ()))];
    }
    // A node that has failed while it joined is a member, but is not registered.
    let is_registered = image.brokers.contains_key(&node);
    if !is_registered && image.controllers.directory_id(node).is_none() {
        return vec![Err(ControlError::NoNode(node))];
    }
    let partitions = image.topics().flat_map(|topic| &topic.partitions);
    let held = partitions.filter(|partition| partition.replica_on(node).is_some()).count();
    if held > 0 {
        return vec![Err(ControlError::HasReplicas { node, held })];
    }
    let mut members = image.controllers.members.clone();
    members.iter_mut().filter(|it| it.node == node.0).for_each(|it| it.leaves = true);
    vec![
        Ok((is_registered.then_some(MetadataRecord::BrokerRemoved { node: node.0 }), ())),
        Ok((Some(with_voters(image, members)), ())),
    ]
}

/// Forgets removed nodes once they have no vote and no metadata, unless the controllers have changed since
/// `seen`.
pub fn forget_leaving(image: &MetadataImage, seen: &MetadataImage) -> Vec<Decision<()>> {
    if image.controllers != seen.controllers {
        return vec![Ok((None, ()))];
    }
    let mut members = image.controllers.members.clone();
    members.retain(|member| !member.leaves);
    let has_left = members.len() < image.controllers.members.len();
    vec![Ok((has_left.then(|| with_voters(image, members)), ()))]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let broker = |node| {
            let host = "h".to_owned();
            let port = 1;
            let rack = None;
            let version = crate::ClusterVersion::FIRST;
            MetadataRecord::Broker {
                node,
                host,
                port,
                rack,
                version,
                listeners: std::collections::BTreeMap::new(),
                external: None,
            }
        };
        let topic = MetadataRecord::Topic {
            name: "t".into(),
            id: vltava_protocol::ids::TopicId(uuid::Uuid::from_u128(1)),
            partitions: vec![vec![(1000, 1), (1001, 2)]],
            config: std::collections::BTreeMap::default(),
        };
        for record in (1..=4).map(broker).chain([topic]) {
            image.apply(image.applied, record).unwrap();
        }
        image
    }

    fn to(nodes: Option<&[i32]>) -> Reassignment {
        let nodes = nodes.map(|nodes| nodes.iter().copied().map(NodeId).collect());
        let (topic, partition) = ("t".into(), PartitionIndex(0));
        Reassignment { topic, partition, nodes, is_manual: true }
    }

    fn apply(image: &mut MetadataImage, decisions: Vec<Decision<()>>) {
        for decision in decisions {
            if let (Some(record), ()) = decision.unwrap() {
                image.apply(image.applied, record).unwrap();
            }
        }
    }

    fn state(image: &MetadataImage) -> (Vec<i32>, Vec<u64>, bool) {
        let partition = &image.topic("t").unwrap().partitions[0];
        let nodes = partition.replicas.iter().map(|(_, node)| node.0).collect();
        (nodes, partition.target.iter().map(|it| it.0).collect(), partition.is_moving())
    }

    #[test]
    fn reassignment_starts_and_completes() {
        let mut image = image();
        let begun = reassign(&image, &[to(Some(&[3, 1]))]);
        apply(&mut image, begun);
        assert_eq!(state(&image), (vec![3, 1, 2], vec![1002, 1000], true));
        let seen = image.topic("t").unwrap().partitions[0].clone();
        let again = [to(Some(&[4, 1])), to(Some(&[3, 1]))];
        let mut turned = image.clone();
        apply(&mut turned, reassign(&image, &again));
        let passed_over = finish(&turned, &[("t".into(), PartitionIndex(0), seen.clone())]);
        assert_eq!(passed_over, [Ok((None, ()))], "a replica has come that the leader did not see");
        let ended = finish(&image, &[("t".into(), PartitionIndex(0), seen)]);
        apply(&mut image, ended);
        assert_eq!(state(&image), (vec![3, 1], vec![1002, 1000], false));
        assert_eq!(reassign(&image, &[to(Some(&[3, 1]))]), [Ok((None, ()))], "it is there");
        assert_eq!(reassign(&image, &[to(None)]), [Err(ControlError::NotMoving)]);
    }

    #[test]
    fn reassignment_can_be_canceled() {
        let mut image = image();
        let begun = reassign(&image, &[to(Some(&[3, 4]))]);
        apply(&mut image, begun);
        let cancelled = reassign(&image, &[to(None)]);
        apply(&mut image, cancelled);
        assert_eq!(state(&image), (vec![1, 2, 3, 4], vec![1000, 1001], true));
    }

    #[test]
    fn a_damaged_replica_is_replaced_where_it_was() {
        let mut image = image();
        let id = image.topic("t").unwrap().id;
        let replaced = replace(&image, &[(id, PartitionIndex(0), ReplicaId(1000))]);
        apply(&mut image, replaced);
        assert_eq!(state(&image), (vec![1, 2], vec![1002, 1001], true));
        let again = replace(&image, &[(id, PartitionIndex(0), ReplicaId(1000))]);
        assert_eq!(again, [Ok((None, ()))], "it is gone");
    }

    #[test]
    fn lost_partition_restarts_on_one_live_node_and_moves_to_its_own() {
        for (alive, nodes, target) in
            [(2, vec![1, 2], vec![1003, 1002]), (4, vec![1, 2, 4], vec![1003, 1004])]
        {
            let mut image = image();
            let lost = [(image.topic("t").unwrap().id, PartitionIndex(0))];
            let restarted = restart_empty(&image, &lost, |node| node.0 == alive);
            apply(&mut image, restarted);
            assert_eq!(state(&image), (nodes, target, true));
            let partition = &image.topic("t").unwrap().partitions[0];
            assert_eq!(partition.founders, [ReplicaId(1002)]);
            assert_eq!(partition.node_of(ReplicaId(1002)), Some(NodeId(alive)));
            assert_eq!((partition.losses, partition.replication_factor), (1, 2));
        }
    }

    #[test]
    fn node_with_replicas_cannot_be_removed() {
        let mut image = image();
        assert!(matches!(
            unregister(&image, NodeId(2))[..],
            [Err(ControlError::HasReplicas { held: 1, .. })]
        ));
        assert_eq!(unregister(&image, NodeId(9)), [Err(ControlError::NoNode(NodeId(9)))]);
        let left = unregister(&image, NodeId(4));
        apply(&mut image, left);
        assert_eq!(image.brokers.len(), 3);
    }

    #[test]
    fn member_that_has_not_registered_can_be_removed() {
        let mut image = image();
        for node in [1, 9] {
            let admitted =
                crate::decide::admit(&image, NodeId(node), &node.to_string(), "h:1", false);
            apply(&mut image, vec![admitted.map(|(record, _)| (record, ()))]);
        }
        let leaving = unregister(&image, NodeId(9));
        apply(&mut image, leaving);
        let left = forget_leaving(&image, &image);
        apply(&mut image, left);
        assert_eq!((image.controllers.members.len(), image.brokers.len()), (1, 4));
    }
}
