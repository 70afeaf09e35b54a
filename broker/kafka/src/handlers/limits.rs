//! Bounds the cost of the lists in a request.
//!
//! A handler does some work for each partition of a request, and often uses the name of its topic for that.
//! So both are limited. No client is affected by the limit on names: it needs a leader before it names
//! partitions, and a topic with such a name cannot exist.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use vltava_protocol::ids::TOPIC_NAME_BYTES_MAX;
use vltava_protocol::messages::by_topic_id::AnyOffsetFetch;
use vltava_protocol::messages::{
    AddPartitionsToTxnRequest, AlterPartitionReassignmentsRequest, AlterReplicaLogDirsRequest,
    DeleteRecordsRequest, DescribeLogDirsRequest, DescribeProducersRequest, DescribeQuorumRequest,
    DescribeShareGroupOffsetsRequest, ElectLeadersRequest, FetchRequest, ListOffsetsRequest,
    OffsetForLeaderEpochRequest, ProduceRequest, TopicName, WriteTxnMarkersRequest,
};

use crate::connection::CloseCause;

/// The most partitions in a request.
const PARTITIONS_MAX: usize = 200_000;
/// The longest name of a topic in a list of partitions. A name that is a little too long gets Kafka's error.
const NAME_BYTES_MAX: usize = 2 * TOPIC_NAME_BYTES_MAX;

/// A request that lists partitions by the names of their topics.
pub(super) trait ListsPartitions {
    const PARTITIONS_MAX: usize = PARTITIONS_MAX;

    /// Each topic, with the number of its partitions.
    fn topics(&self) -> impl Iterator<Item = (&TopicName, usize)>;
}

/// Checks the names of the topics in a request, and the number of its partitions.
pub(super) fn check_partitions<R: ListsPartitions>(request: &R) -> Result<(), CloseCause> {
    let mut partitions = 0;
    for (name, count) in request.topics() {
        if name.len() > NAME_BYTES_MAX {
            let cause = format!("a request has a topic name of {} bytes", name.len());
            return Err(CloseCause::Limit(cause));
        }
        partitions += count;
    }
    if partitions > R::PARTITIONS_MAX {
        let cause =
            format!("a request has {partitions} partitions, more than {}", R::PARTITIONS_MAX);
        return Err(CloseCause::Limit(cause));
    }
    Ok(())
}

/// Implements [`ListsPartitions`] from the fields of a request: its topics, their name and their partitions.
macro_rules! lists_partitions {
    ($($request:ty: |$it:ident| $topics:expr, $name:ident, $partitions:ident;)*) => {$(
        impl ListsPartitions for $request {
            fn topics(&self) -> impl Iterator<Item = (&TopicName, usize)> {
                let $it = self;
                $topics.map(|topic| (&topic.$name, topic.$partitions.len()))
            }
        }
    )*};
}

lists_partitions! {
    AddPartitionsToTxnRequest: |it| it.v3_and_below_topics.iter(), name, partitions;
    AlterPartitionReassignmentsRequest: |it| it.topics.iter(), name, partitions;
    AlterReplicaLogDirsRequest: |it| it.dirs.iter().flat_map(|dir| &dir.topics), name, partitions;
    DeleteRecordsRequest: |it| it.topics.iter(), name, partitions;
    DescribeLogDirsRequest: |it| it.topics.iter().flatten(), topic, partitions;
    DescribeProducersRequest: |it| it.topics.iter(), name, partition_indexes;
    DescribeQuorumRequest: |it| it.topics.iter(), topic_name, partitions;
    DescribeShareGroupOffsetsRequest:
        |it| it.groups.iter().flat_map(|group| &group.topics).flatten(), topic_name, partitions;
    ElectLeadersRequest: |it| it.topic_partitions.iter().flatten(), topic, partitions;
    ListOffsetsRequest: |it| it.topics.iter(), name, partitions;
    OffsetForLeaderEpochRequest: |it| it.topics.iter(), topic, partitions;
    ProduceRequest: |it| it.topic_data.iter(), name, partition_data;
}

impl ListsPartitions for WriteTxnMarkersRequest {
    /// Each marker waits for the commit of the one before it. Kafka's tools send one per request.
    const PARTITIONS_MAX: usize = 50;

    fn topics(&self) -> impl Iterator<Item = (&TopicName, usize)> {
        let topics = self.markers.iter().flat_map(|marker| &marker.topics);
        topics.map(|it| (&it.name, it.partition_indexes.len()))
    }
}

impl ListsPartitions for FetchRequest {
    fn topics(&self) -> impl Iterator<Item = (&TopicName, usize)> {
        let forgotten =
            self.forgotten_topics_data.iter().map(|it| (&it.topic, it.partitions.len()));
        self.topics.iter().map(|it| (&it.topic, it.partitions.len())).chain(forgotten)
    }
}

impl ListsPartitions for AnyOffsetFetch {
    fn topics(&self) -> impl Iterator<Item = (&TopicName, usize)> {
        let batched = self.0.groups.iter().flat_map(|group| &group.topics).flatten();
        let batched = batched.map(|it| (&it.name, it.partition_indexes.len()));
        let single = self.0.topics.iter().flatten();
        single.map(|it| (&it.name, it.partition_indexes.len())).chain(batched)
    }
}

/// Removes repeated names. A name takes a few bytes in a request, but its part of the response may take
/// megabytes.
pub(super) fn once_each<T: Hash + Eq + Clone>(mut names: Vec<T>) -> Vec<T> {
    let mut seen = HashSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

/// Like [`once_each`], for entries that have lists of their own: each is merged into the first one with the
/// same key.
pub(super) fn merged<T, K: Hash + Eq>(
    entries: Vec<T>,
    key: impl Fn(&T) -> K,
    merge: impl Fn(&mut T, T),
) -> Vec<T> {
    let mut places = HashMap::<K, usize>::new();
    let mut distinct = Vec::new();
    for entry in entries {
        match places.entry(key(&entry)) {
            Entry::Occupied(place) => merge(&mut distinct[*place.get()], entry),
            Entry::Vacant(place) => {
                place.insert(distinct.len());
                distinct.push(entry);
            }
        }
    }
    distinct
}

/// Adds the topics of one list to another one. `None` stands for all topics.
pub(super) fn add_topics<T>(topics: &mut Option<Vec<T>>, more: Option<Vec<T>>) {
    match (topics.as_mut(), more) {
        (Some(topics), Some(more)) => topics.extend(more),
        _ => *topics = None,
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::messages::StrBytes;
    use vltava_protocol::messages::describe_producers_request::TopicRequest;

    use super::*;

    #[test]
    fn too_long_names_and_too_many_partitions_are_rejected() {
        for (name_bytes, topics, partitions, is_accepted) in [
            (TOPIC_NAME_BYTES_MAX + 1, 2, PARTITIONS_MAX / 2, true),
            (NAME_BYTES_MAX + 1, 1, 1, false),
            (1, 2, PARTITIONS_MAX / 2 + 1, false),
        ] {
            let topic = TopicRequest::default()
                .with_name(StrBytes::from_string("x".repeat(name_bytes)).into())
                .with_partition_indexes(vec![0; partitions]);
            let request = DescribeProducersRequest::default().with_topics(vec![topic; topics]);
            assert_eq!(
                check_partitions(&request).is_ok(),
                is_accepted,
                "{name_bytes} {partitions}"
            );
        }
    }

    #[test]
    fn repeated_entries_are_merged_in_the_place_of_the_first() {
        assert_eq!(once_each(vec![3, 1, 3, 2, 1]), [3, 1, 2]);
        let some = |topic| Some(vec![topic]);
        let groups = vec![(7, some(1)), (5, some(2)), (7, some(3)), (5, None), (5, some(4))];
        let groups =
            merged(groups, |group| group.0, |first, next| add_topics(&mut first.1, next.1));
        assert_eq!(groups, [(7, Some(vec![1, 3])), (5, None)]);
    }
}
