//! Removes the local replicas that the metadata no longer contains.
//!
//! **Invariant:** a replica is deleted only on evidence that it is not the last copy of any record: its topic
//! was deleted, a move has completed without it, or this node has replaced it after its source was verified.
//! Every other replica is [moved aside](crate::log_dir::LogDir::move_aside).
//!
//! A move is such evidence if it has filled another replica, or if this one is known to be a voter. The
//! leader verifies its log before it removes a voter, but not before it removes a learner: damage may keep
//! the learner from being filled.
//!
//! An image does not show why a replica has left, but the records before it do. A node replays them at every
//! start, so nothing is stored. A snapshot of the metadata has no such evidence, not even for a topic that it
//! lacks: the record that created the topic may have been skipped.

use std::collections::{BTreeMap, HashSet};

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::Damaged;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;

use super::Partitions;
use crate::peers::messages::PartitionId;

/// The local replicas whose records other replicas are known to have.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// Those that completed moves have left behind.
    moved: BTreeMap<PartitionId, Vec<ReplicaId>>,
    /// Those that completed moves have made voters. Founders are voters from the start. Any other replica,
    /// such as that on a replaced disk, may still be a learner.
    promoted: HashSet<ReplicaId>,
    /// The damaged ones that this node is replacing.
    repaired: Vec<ReplicaId>,
    deleted_topics: HashSet<TopicId>,
}

impl Evidence {
    /// Learns from a record that is about to be applied to `image`. If replicas are replaced after a move,
    /// one that the move has left behind may be the last copy again.
    fn learn(&mut self, own: NodeId, image: &MetadataImage, record: &MetadataRecord) {
        match record {
            MetadataRecord::Replicas { id, partition, replicas, target, starts_empty, .. } => {
                let key = (*id, PartitionIndex(*partition));
                let topic = image.topic_by_id(key.0);
                let Some(was) = topic.and_then(|topic| topic.partition(key.1)) else { return };
                let stays = |replica: &ReplicaId| replicas.iter().any(|(id, _)| *id == replica.0);
                let completes =
                    was.target.iter().map(|it| &it.0).eq(target) && replicas.len() == target.len();
                let local = was.replica_on(own);
                if completes && was.fills_replica() {
                    self.promoted.extend(local.filter(stays));
                }
                if was.replicas.iter().all(|(replica, _)| stays(replica)) {
                    return;
                }
                let adds = replicas.iter().any(|(id, _)| was.node_of(ReplicaId(*id)).is_none());
                if adds || *starts_empty || !was.target.iter().all(stays) {
                    self.moved.remove(&key);
                } else if let Some(left) = local.filter(|replica| !stays(replica))
                    && (was.fills_replica()
                        || was.founders.contains(&left)
                        || self.promoted.contains(&left))
                {
                    self.moved.entry(key).or_default().push(left);
                }
            }
            MetadataRecord::TopicDeleted { id } => {
                self.deleted_topics.insert(*id);
            }
            MetadataRecord::Controllers { members, .. } => {
                for member in members {
                    let node = NodeId(member.node);
                    let known = image.controllers.directory_id(node);
                    if known.is_some_and(|known| known != member.directory_id) {
                        self.moved.retain(|&(id, index), _| {
                            let now = image.topic_by_id(id).and_then(|it| it.partition(index));
                            now.is_some_and(|partition| partition.replica_on(node).is_none())
                        });
                    }
                }
            }
            _ => {}
        }
    }

    /// Whether a replica that `image` no longer contains may be deleted. This uses up the evidence.
    fn allows_deletion(
        &mut self,
        image: &MetadataImage,
        replica: ReplicaId,
        key: PartitionId,
    ) -> bool {
        if planted(Bug::AbandonedReplicaDeleted) {
            return true;
        }
        self.promoted.remove(&replica);
        let has_moved = self.moved.remove(&key).is_some_and(|left| left.contains(&replica));
        let is_deleted = self.deleted_topics.contains(&key.0)
            && image.topic_by_id(key.0).is_none()
            && !image.has_forgotten(replica);
        // The other one of two replicas may be outdated, if lost metadata had replaced it.
        let partition = image.topic_by_id(key.0).and_then(|topic| topic.partition(key.1));
        let may_be_ahead =
            partition.is_some_and(|it| it.replicas.len() == 2) && image.predates_loss(replica);
        has_moved || is_deleted || (self.repaired.contains(&replica) && !may_be_ahead)
    }
}

impl Partitions {
    /// Notes a committed metadata record before it is applied to `image`.
    pub fn note_record(&self, image: &MetadataImage, record: &MetadataRecord) {
        self.evidence.lock().learn(self.node, image, record);
    }

    /// Notes the damaged replicas whose sources are verified, in place of those of the last call. A replica
    /// that has diverged from its group has records that its source lacks, so it does not count.
    pub fn note_repairs(&self, damaged: &[Damaged]) {
        let is_covered = |&(topic, index, replica): &Damaged| {
            let has_diverged = self.by_replica(replica).is_some_and(|open| open.has_diverged())
                || self.log_dir.has_diverged(replica, (topic, index));
            !has_diverged
        };
        let covered = damaged.iter().copied().filter(is_covered);
        let repaired = covered.map(|(_, _, replica)| replica).collect();
        self.evidence.lock().repaired = repaired;
    }

    /// Removes the local replicas of `before` that `image` no longer contains.
    pub(super) fn remove_absent(&self, before: &MetadataImage, image: &MetadataImage) {
        let mut absent = Vec::new();
        for topic in before.topics_unlike(image) {
            let now = image.topic_by_id(topic.id);
            for (index, partition) in (0..).zip(&topic.partitions) {
                let index = PartitionIndex(index);
                let now = now.and_then(|now| now.partition(index));
                let is_absent =
                    |replica: &ReplicaId| now.and_then(|it| it.node_of(*replica)).is_none();
                if let Some(replica) = partition.replica_on(self.node).filter(is_absent) {
                    absent.push((topic, index, replica));
                }
            }
        }
        if !absent.is_empty() || before.topics_gone_in(image).next().is_some() {
            self.log_dir.save_followed(image.applied);
        }
        for topic in before.topics_gone_in(image) {
            self.peers.leaders.forget(topic.id);
            let mut table = self.table.write();
            table.topics.remove(&topic.name);
            table.names.remove(&topic.id);
        }
        for &(topic, index, replica) in &absent {
            let mut table = self.table.write();
            let replicas = table.topics.get_mut(&topic.name);
            if let Some(place) = replicas.and_then(|it| it.get_mut(index.0 as usize)) {
                *place = None;
            }
            let partition = table.replicas.remove(&replica);
            drop(table);
            if let Some(partition) = partition {
                partition.retire();
            }
            self.unopened.lock().remove(&replica);
        }
        // Only now, because this may wait for the disk, and none of them may serve clients meanwhile.
        for (topic, index, replica) in absent {
            self.remove_files(image, replica, (topic.id, index));
        }
    }

    /// Removes the replicas that recovery found on the disk, and that `image` no longer contains.
    pub(super) fn remove_found(&self, image: &MetadataImage) {
        let is_gone = |replica| image.has_deleted(replica) || image.has_forgotten(replica);
        let found = self.log_dir.take_found(is_gone);
        if !found.is_empty() {
            self.log_dir.save_followed(image.applied);
        }
        for (replica, state) in found {
            match state.partition {
                Some(key) => self.remove_files(image, replica, key),
                None => self.log_dir.move_aside(replica, "unknown", PartitionIndex(0)),
            }
        }
    }

    fn remove_files(&self, image: &MetadataImage, replica: ReplicaId, key: PartitionId) {
        let (id, partition) = key;
        let known = image.topic_by_id(id);
        let topic = known.map_or_else(|| id.to_string(), |topic| topic.name.to_string());
        let may_delete = self.evidence.lock().allows_deletion(image, replica, key);
        if may_delete {
            if known.is_some() {
                tracing::info!(%topic, %partition, %replica, "deleting a moved or repaired replica");
            }
            self.log_dir.delete(replica);
        } else if !self.is_disk_failed() {
            self.log_dir.move_aside(replica, &topic, partition);
            if self.is_disk_failed() {
                self.on_disk_failed();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::ClusterVersion;
    use vltava_metadata::decide::{self, Decision, Reassignment};
    use vltava_protocol::ids::{Offset, TopicId};
    use vltava_storage::log::next_after_loss;
    use vltava_storage::node::MetadataReplica;

    use super::*;

    const KEY: PartitionId = (TopicId(uuid::Uuid::from_u128(1)), PartitionIndex(0));
    /// The replica on node 1. Node 2 has replica 1001.
    const OWN: ReplicaId = ReplicaId(1000);

    type Step = fn(&MetadataImage) -> Vec<MetadataRecord>;

    fn records(decisions: Vec<Decision<()>>) -> Vec<MetadataRecord> {
        decisions.into_iter().filter_map(|decision| decision.unwrap().0).collect()
    }

    fn reassign(image: &MetadataImage, nodes: Option<&[i32]>) -> Vec<MetadataRecord> {
        let nodes = nodes.map(|nodes| nodes.iter().copied().map(NodeId).collect());
        let wanted = Reassignment { topic: "t".into(), partition: KEY.1, nodes, is_manual: false };
        records(decide::reassign(image, &[wanted]))
    }

    fn finish(image: &MetadataImage) -> Vec<MetadataRecord> {
        let seen = image.topic("t").unwrap().partitions[0].clone();
        records(decide::finish(image, &[("t".into(), KEY.1, seen)]))
    }

    /// Whether node 1 deletes its replica after these changes.
    fn is_deleted(steps: &[Step]) -> bool {
        is_deleted_on(NodeId(1), OWN, 0, steps)
    }

    /// The same for any replica, if a snapshot has replaced the first `trimmed` changes.
    fn is_deleted_on(node: NodeId, replica: ReplicaId, trimmed: usize, steps: &[Step]) -> bool {
        let mut image = MetadataImage::default();
        let mut evidence = Evidence::default();
        let partitions = vec![vec![(1000, 1), (1001, 2)]];
        let config = BTreeMap::new();
        let topic = MetadataRecord::Topic { name: "t".into(), id: KEY.0, partitions, config };
        let broker = |node| MetadataRecord::Broker {
            node,
            host: "h".to_owned(),
            port: 1,
            rack: None,
            version: ClusterVersion::FIRST,
            listeners: BTreeMap::new(),
            external: None,
        };
        for record in [broker(1), broker(2), broker(3), broker(4), topic] {
            image.apply(image.applied, record).unwrap();
        }
        for (at, step) in steps.iter().enumerate() {
            for record in step(&image) {
                if at >= trimmed {
                    evidence.learn(node, &image, &record);
                }
                image.apply(image.applied, record).unwrap();
            }
        }
        assert!(image.has_deleted(replica));
        evidence.allows_deletion(&image, replica, KEY)
    }

    #[test]
    fn replica_is_deleted_only_after_a_move_or_with_its_topic() {
        let begin: Step = |image| reassign(image, Some(&[2]));
        let elect: Step = |image| records(decide::replace(image, &[(KEY.0, KEY.1, OWN)]));
        let restart: Step = |image| records(decide::restart_empty(image, &[KEY], |_| true));
        let delete: Step = |_| vec![MetadataRecord::TopicDeleted { id: KEY.0 }];
        assert!(is_deleted(&[begin, finish]));
        assert!(is_deleted(&[delete]));
        assert!(is_deleted(&[elect, delete]));
        assert!(!is_deleted(&[elect]));
        assert!(!is_deleted(&[restart]));
        assert!(!is_deleted(&[begin, elect, finish]), "the move completes without its records");
        assert!(!is_deleted(&[begin, restart]));
        assert!(!is_deleted(&[begin, finish, restart]), "it is the last copy again");
    }

    #[test]
    fn replica_of_a_canceled_move_is_deleted_only_if_another_was_filled() {
        let begin: Step = |image| reassign(image, Some(&[1, 3]));
        let cancel: Step = |image| reassign(image, None);
        let shrink: Step = |image| reassign(image, Some(&[1]));
        let keep_all: Step = |image| reassign(image, Some(&[1, 2, 3]));
        let redirect: Step = |image| reassign(image, Some(&[1, 4]));
        let is_added_deleted =
            |trimmed, steps: &[Step]| is_deleted_on(NodeId(3), ReplicaId(1002), trimmed, steps);
        for trimmed in 0..3 {
            assert!(!is_added_deleted(trimmed, &[begin, cancel, finish]));
            assert!(!is_added_deleted(trimmed, &[begin, shrink, finish]));
            assert!(!is_added_deleted(trimmed, &[begin, redirect, shrink, finish]));
            assert!(is_added_deleted(trimmed, &[begin, redirect, finish]));
            assert_eq!(is_added_deleted(trimmed, &[begin, finish, shrink, finish]), trimmed < 2);
            assert!(!is_added_deleted(trimmed, &[begin, keep_all, shrink, finish]));
            assert!(is_deleted_on(NodeId(2), ReplicaId(1001), trimmed, &[begin, shrink, finish]));
        }
    }

    #[test]
    fn replica_on_a_replaced_disk_is_deleted_only_if_another_was_filled() {
        let new_disk: Step = |image| {
            let replica = ReplicaId(1);
            let directory_id = format!("disk {}", image.controllers.members.len());
            let member = MetadataReplica {
                replica,
                node: 1,
                directory_id,
                address: "h:1".into(),
                key: String::new(),
                leaves: false,
            };
            vec![MetadataRecord::Controllers { members: vec![member], voters: vec![replica] }]
        };
        let is_deleted_after = |begin: Step| {
            is_deleted_on(NodeId(1), ReplicaId(1002), 0, &[new_disk, new_disk, begin, finish])
        };
        assert!(!is_deleted_after(|image| reassign(image, Some(&[2]))));
        assert!(is_deleted_after(|image| reassign(image, Some(&[2, 3]))));
    }

    #[test]
    fn replica_of_a_topic_that_only_lost_metadata_knew_is_not_deleted() {
        let mut image = MetadataImage::default();
        let mut evidence = Evidence::default();
        image.reach(next_after_loss(Offset(5)));
        evidence.learn(NodeId(1), &image, &MetadataRecord::TopicDeleted { id: KEY.0 });
        assert!(!evidence.allows_deletion(&image, OWN, KEY));
    }

    #[test]
    fn repaired_one_of_two_replicas_is_not_deleted_if_it_predates_a_loss() {
        let mut image = MetadataImage::default();
        let partitions = vec![vec![(1002, 1), (1001, 2)]];
        let config = BTreeMap::new();
        let topic = MetadataRecord::Topic { name: "t".into(), id: KEY.0, partitions, config };
        image.apply(image.applied, topic).unwrap();
        let mut evidence = Evidence { repaired: vec![OWN], ..Evidence::default() };
        assert!(evidence.allows_deletion(&image, OWN, KEY));
        image.reach(next_after_loss(image.applied));
        assert!(!evidence.allows_deletion(&image, OWN, KEY));
    }

    #[test]
    fn absent_topic_counts_as_deleted_only_after_the_record_of_its_deletion() {
        let image = MetadataImage::default();
        let mut evidence = Evidence::default();
        assert!(!evidence.allows_deletion(&image, OWN, KEY));
        evidence.learn(NodeId(1), &image, &MetadataRecord::TopicDeleted { id: KEY.0 });
        assert!(evidence.allows_deletion(&image, OWN, KEY));
    }
}
