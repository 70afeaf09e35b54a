//! Validation of records before they are appended to the metadata log. Every node applies them, so a record
//! that contradicts the metadata would stop all nodes. Therefore the leader of group 0 checks all records
//! first, no matter which node they come from.

use std::collections::BTreeSet;

use vltava_protocol::ids::{METADATA_TOPIC, NodeId, PartitionIndex, TopicId, TopicName};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use super::{PARTITIONS_PER_REQUEST_MAX, PRODUCER_ID_BLOCK};
use crate::image::{Contradiction, PartitionImage};
use crate::records::{MetadataRecord, PartitionState, RecordError};
use crate::restore::Phase;
use crate::{ClusterVersion, MetadataImage};

/// The maximum number of new replica ids in one record. An id far ahead would use up all the ones before it.
const NEW_IDS_MAX: u64 = 100 * PARTITIONS_PER_REQUEST_MAX as u64;

/// The reason why records are rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidRecord {
    #[error(transparent)]
    Contradiction(#[from] Contradiction),
    #[error("{name:?} ({id}) is not a valid topic")]
    Topic { name: String, id: TopicId },
    #[error("a partition of topic {0} has no replica, or two on one node")]
    Replicas(TopicId),
    #[error("the id of replica {1} of topic {0} is already in use, or too far ahead")]
    ReplicaId(TopicId, u64),
    #[error("topic {0} has a replica on unknown node {1}")]
    NoNode(TopicId, i32),
    #[error("invalid metadata quorum: {0}")]
    Controllers(&'static str),
    #[error("the block of producer ids up to {0} is too large")]
    ProducerIds(i64),
    #[error("only `vltava cluster recover` can skip a record")]
    SkippedRecord,
    #[error(transparent)]
    Unsupported(#[from] RecordError),
    #[error(
        "it requires cluster version {0}: upgrade all nodes, then run `vltava cluster finalize`"
    )]
    NotFinalized(ClusterVersion),
    #[error("only the metadata leader can write a metadata snapshot")]
    Snapshot,
}

/// Checks that these records can be applied to `image`, one after the other.
pub fn check(image: &MetadataImage, records: &[MetadataRecord]) -> Result<(), InvalidRecord> {
    let mut image = image.clone();
    for record in records {
        check_one(&image, record)?;
        image.apply(image.applied, record.clone())?;
    }
    Ok(())
}

pub(super) fn check_one(
    image: &MetadataImage,
    record: &MetadataRecord,
) -> Result<(), InvalidRecord> {
    let since = record.since();
    if since > image.version {
        return Err(InvalidRecord::NotFinalized(since));
    }
    record.check_supported()?;
    let is_importing = image.is_restoring_before(Phase::Loading);
    match record {
        MetadataRecord::Topic { name, id, partitions, .. } => {
            check_topic(name, *id, partitions.len())?;
            check_replicas(image, *id, partitions.iter().map(|replicas| (None, &replicas[..])))
        }
        MetadataRecord::TopicState { name, id, partitions, .. } if is_importing => {
            check_topic(name, *id, partitions.len())?;
            let is_founded =
                |it: &PartitionState| it.replicas.iter().map(|(replica, _)| replica).eq(&it.target);
            if !partitions.iter().all(is_founded) {
                return Err(InvalidRecord::Replicas(*id));
            }
            check_replicas(image, *id, partitions.iter().map(|it| (None, &it.replicas[..])))
        }
        MetadataRecord::Unconfirmed { .. }
        | MetadataRecord::WasTiered { .. }
        | MetadataRecord::Floor { .. }
        | MetadataRecord::ProducerIds { .. }
            if is_importing =>
        {
            Ok(())
        }
        MetadataRecord::Partitions { id, added } => {
            check_replicas(image, *id, added.iter().map(|replicas| (None, &replicas[..])))
        }
        MetadataRecord::Replicas { id, partition, replicas, target, .. } => {
            let is_replica = |id: &u64| replicas.iter().any(|(replica, _)| replica == id);
            if target.is_empty() || !target.iter().all(is_replica) {
                return Err(InvalidRecord::Replicas(*id));
            }
            let topic = image.topic_by_id(*id);
            let known = topic.and_then(|topic| topic.partition(PartitionIndex(*partition)));
            check_replicas(image, *id, std::iter::once((known, &replicas[..])))
        }
        MetadataRecord::Controllers { members, voters } => check_members(image, members, voters),
        MetadataRecord::ProducerIds { next }
            if next.saturating_sub(image.next_producer_id) > PRODUCER_ID_BLOCK =>
        {
            Err(InvalidRecord::ProducerIds(*next))
        }
        MetadataRecord::SkippedRecord { .. } => Err(InvalidRecord::SkippedRecord),
        MetadataRecord::TopicState { .. }
        | MetadataRecord::Unconfirmed { .. }
        | MetadataRecord::WasTiered { .. }
        | MetadataRecord::Floor { .. }
        | MetadataRecord::Restarted { .. }
        | MetadataRecord::Counters(_) => Err(InvalidRecord::Snapshot),
        _ => Ok(()),
    }
}

fn check_topic(name: &str, id: TopicId, partitions: usize) -> Result<(), InvalidRecord> {
    let is_name = TopicName::validate(name).is_ok() && name != METADATA_TOPIC;
    if !is_name || id == TopicId::ZERO || partitions == 0 {
        return Err(InvalidRecord::Topic { name: name.to_owned(), id });
    }
    Ok(())
}

/// Checks the replicas of partitions. New replicas need unused ids and existing nodes.
fn check_replicas<'a>(
    image: &MetadataImage,
    topic: TopicId,
    partitions: impl Iterator<Item = (Option<&'a PartitionImage>, &'a [(u64, i32)])>,
) -> Result<(), InvalidRecord> {
    let free = image.next_replica_id..image.next_replica_id.saturating_add(NEW_IDS_MAX);
    let mut taken = BTreeSet::new();
    for (known, replicas) in partitions {
        let nodes: BTreeSet<_> = replicas.iter().map(|(_, node)| node).collect();
        if replicas.is_empty() || nodes.len() < replicas.len() {
            return Err(InvalidRecord::Replicas(topic));
        }
        for &(replica, node) in replicas {
            let host = known.and_then(|known| known.node_of(ReplicaId(replica)));
            if host == Some(NodeId(node)) {
                continue;
            }
            if host.is_some() || !free.contains(&replica) || !taken.insert(replica) {
                return Err(InvalidRecord::ReplicaId(topic, replica));
            }
            if !image.brokers.contains_key(&NodeId(node)) {
                return Err(InvalidRecord::NoNode(topic, node));
            }
        }
    }
    Ok(())
}

fn check_members(
    image: &MetadataImage,
    members: &[MetadataReplica],
    voters: &[ReplicaId],
) -> Result<(), InvalidRecord> {
    let nodes: BTreeSet<_> = members.iter().map(|member| member.node).collect();
    let replicas: BTreeSet<_> = members.iter().map(|member| member.replica).collect();
    if nodes.len() < members.len() || replicas.len() < members.len() {
        return Err(InvalidRecord::Controllers("duplicate node or replica"));
    }
    if voters.is_empty() || !voters.iter().all(|voter| replicas.contains(voter)) {
        return Err(InvalidRecord::Controllers("there is no voter, or a voter is not a member"));
    }
    let free = image.next_controller_id..image.next_controller_id.saturating_add(NEW_IDS_MAX);
    for member in members {
        let mut known = image.controllers.members.iter();
        let known = known.find(|known| known.replica == member.replica);
        if known.map_or(!free.contains(&member.replica.0), |known| known.node != member.node) {
            return Err(InvalidRecord::Controllers(
                "a replica id is already in use, or too far ahead",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn id(bits: u128) -> TopicId {
        TopicId::from_bits(bits)
    }

    fn topic(bits: u128, replicas: &[(u64, i32)]) -> MetadataRecord {
        let (name, partitions) = (format!("t{bits}"), vec![replicas.to_vec()]);
        MetadataRecord::Topic { name, id: id(bits), partitions, config: BTreeMap::default() }
    }

    fn members(replicas: &[(u64, i32)], voters: &[u64]) -> MetadataRecord {
        let member = |&(replica, node): &(u64, i32)| MetadataReplica {
            replica: ReplicaId(replica),
            node,
            directory_id: "i".into(),
            address: "h:1".into(),
            key: String::new(),
            leaves: false,
        };
        let members = replicas.iter().map(member).collect();
        let voters = voters.iter().copied().map(ReplicaId).collect();
        MetadataRecord::Controllers { members, voters }
    }

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let broker = |node| {
            let host = "h".into();
            let port = 1;
            let rack = None;
            let version = ClusterVersion::FIRST;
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
        let records =
            [members(&[(1, 1), (2, 2)], &[1]), broker(1), broker(2), topic(1, &[(1000, 1)])];
        check(&image, &records).unwrap();
        for record in records {
            image.apply(image.applied, record).unwrap();
        }
        image
    }

    #[test]
    fn records_that_no_node_can_apply_are_rejected() {
        let replicas = |replicas: &[(u64, i32)], target: &[u64]| MetadataRecord::Replicas {
            id: id(1),
            partition: 0,
            replicas: replicas.to_vec(),
            target: target.to_vec(),
            starts_empty: false,
            replication_factor: None,
        };
        let setting = |name: &str, value: &str| MetadataRecord::TopicConfig {
            id: id(1),
            config: [(name.to_owned(), value.to_owned())].into(),
        };
        for (record, expected) in [
            (MetadataRecord::Started { node: 1 }, "vltava cluster finalize"),
            (setting("compression.type", "none"), "vltava cluster finalize"),
            (setting("cleanup.policy", "archive"), "does not know the setting"),
            (MetadataRecord::Version { version: ClusterVersion::NEXT }, "supports up to 7"),
            (MetadataRecord::TopicDeleted { id: id(9) }, "does not exist"),
            (topic(1, &[(1001, 1)]), "twice"),
            (topic(2, &[(1000, 1)]), "already in use"),
            (topic(2, &[(u64::MAX, 1)]), "far"),
            (topic(2, &[(1001, 7)]), "node 7"),
            (topic(2, &[]), "no replica"),
            (replicas(&[(1000, 2)], &[1000]), "already in use"),
            (replicas(&[(1000, 1)], &[]), "no replica"),
            (members(&[], &[]), "there is no voter"),
            (members(&[(1, 2)], &[1]), "already in use"),
            (MetadataRecord::ProducerIds { next: i64::MAX }, "too large"),
        ] {
            let rejected = check(&image(), std::slice::from_ref(&record)).unwrap_err().to_string();
            assert!(rejected.contains(expected), "{record:?}: {rejected}");
        }
        let moved = replicas(&[(1000, 1), (1001, 2)], &[1001]);
        check(&image(), &[moved, topic(2, &[(1002, 1), (1003, 2)])]).unwrap();
    }
}
