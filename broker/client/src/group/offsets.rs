//! Reads, sets and deletes the committed offsets of a group, as a member or from outside.

use std::collections::BTreeMap;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_protocol::messages::extensions::RESTART_MEMBERS_TAG;
use vltava_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use vltava_protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use vltava_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use vltava_protocol::messages::{OffsetCommitResponse, OffsetFetchResponse};

use super::protocol::Partitions;
use crate::connection::Versions;
use crate::coordinator::CoordinatorKey;
use crate::{Client, ClientError, text};

/// Versions that name topics. Version 10 uses ids instead; before version 2 it is not possible
/// to ask for all partitions.
const OFFSET_FETCH: Versions = Versions::of(2, 9);
/// Versions that name topics. Version 10 uses ids instead.
pub(super) const OFFSET_COMMIT: Versions = Versions::of(2, 9);
/// The most bytes of the records that one commit with metadata makes a broker write. They are one batch,
/// which must not exceed its `message.max.bytes`.
const COMMIT_BYTES_MAX: usize = 64 << 10;
/// The size of such a record without its texts, rounded up.
const RECORD_OVERHEAD_BYTES: usize = 100;

/// Offsets by topic and partition.
pub type Offsets = BTreeMap<(String, PartitionIndex), Offset>;
/// The same, each with its metadata.
type NotedOffsets = BTreeMap<(String, PartitionIndex), (Offset, String)>;

/// A committed offset of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// The epoch of the record before it, or -1.
    pub leader_epoch: i32,
    /// Text that the member has added.
    pub metadata: String,
}

impl Client {
    /// Returns what a group has committed for these partitions, or for all. Partitions without a
    /// committed offset are omitted.
    pub async fn committed(
        &mut self,
        group: &str,
        partitions: Option<&Partitions>,
    ) -> Result<BTreeMap<(String, PartitionIndex), Committed>, ClientError> {
        let build = |version| fetch_request(group, partitions, version);
        let response = self
            .ask_coordinator(CoordinatorKey::Group(group), OFFSET_FETCH, build, fetch_code)
            .await?;
        let what = || format!("offsets of group {group}");
        ClientError::check(what, fetch_code(&response), None)?;
        // Up to version 7 the response is for a single group, later ones have a list.
        let single = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|entry| {
                let noted = (entry.committed_leader_epoch, entry.metadata.clone());
                (topic.name.to_string(), entry.partition_index, entry.committed_offset, noted)
            })
        });
        let several = response.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| {
            topic.partitions.iter().map(|entry| {
                let noted = (entry.committed_leader_epoch, entry.metadata.clone());
                (topic.name.to_string(), entry.partition_index, entry.committed_offset, noted)
            })
        });
        let mut committed = BTreeMap::new();
        for (topic, partition, offset, (leader_epoch, metadata)) in single.chain(several) {
            // -1 means that there is none.
            if offset >= 0 {
                let metadata = metadata.map_or_else(String::new, |metadata| metadata.to_string());
                let one = Committed { offset: Offset(offset), leader_epoch, metadata };
                committed.insert((topic, PartitionIndex(partition)), one);
            }
        }
        Ok(committed)
    }

    /// Sets the committed offsets of a group without members. Creates the group if it does not exist.
    pub async fn set_offsets(&mut self, group: &str, offsets: &Offsets) -> Result<(), ClientError> {
        self.commit(group, commit_request(group, offsets)).await
    }

    /// Like [`Client::set_offsets`], also for a group with members: they join again, and continue from these
    /// offsets. Only Vltava can do this; other brokers reject it.
    pub async fn restart_from(
        &mut self,
        group: &str,
        offsets: &Offsets,
    ) -> Result<(), ClientError> {
        let restart = [(RESTART_MEMBERS_TAG, bytes::Bytes::new())].into();
        let request = commit_request(group, offsets).with_unknown_tagged_fields(restart);
        self.commit(group, request).await
    }

    /// Like [`Client::set_offsets`], with metadata for each offset. Many offsets take several commits. If one
    /// is rejected, the others are still sent.
    pub async fn set_noted_offsets(
        &mut self,
        group: &str,
        offsets: &BTreeMap<(String, PartitionIndex), (Offset, String)>,
    ) -> Result<(), ClientError> {
        let mut result = Ok(());
        for request in noted_commit_requests(group, offsets) {
            match self.commit(group, request).await {
                Err(rejected @ ClientError::Rejected { .. }) => result = result.and(Err(rejected)),
                done => done?,
            }
        }
        result
    }

    async fn commit(
        &mut self,
        group: &str,
        request: OffsetCommitRequest,
    ) -> Result<(), ClientError> {
        let build = |_| request.clone();
        let response = self
            .ask_coordinator(CoordinatorKey::Group(group), OFFSET_COMMIT, build, |response| {
                rejections(response).map(|(_, _, code)| code).next().unwrap_or(0)
            })
            .await?;
        match rejections(&response).next() {
            None => Ok(()),
            Some((topic, partition, code)) => {
                let what = || format!("offset of group {group} for {topic}-{partition}");
                ClientError::check(what, code, None)
            }
        }
    }

    /// Deletes the committed offsets of these partitions. Returns an error code for each of them.
    pub async fn delete_offsets(
        &mut self,
        group: &str,
        partitions: &Partitions,
    ) -> Result<Vec<(String, PartitionIndex, i16)>, ClientError> {
        let of_topic = |(topic, partitions): (&String, &Vec<PartitionIndex>)| {
            let partition = |index: &PartitionIndex| {
                OffsetDeleteRequestPartition::default().with_partition_index(index.0)
            };
            OffsetDeleteRequestTopic::default()
                .with_name(text(topic).into())
                .with_partitions(partitions.iter().map(partition).collect())
        };
        let build = |_| {
            OffsetDeleteRequest::default()
                .with_group_id(text(group).into())
                .with_topics(partitions.iter().map(of_topic).collect())
        };
        let response = self
            .ask_coordinator(CoordinatorKey::Group(group), Versions::of(0, 0), build, |response| {
                response.error_code
            })
            .await?;
        ClientError::check(|| format!("group {group}"), response.error_code, None)?;
        let entries = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|entry| {
                let partition = PartitionIndex(entry.partition_index);
                (topic.name.to_string(), partition, entry.error_code)
            })
        });
        Ok(entries.collect())
    }
}

fn fetch_request(group: &str, partitions: Option<&Partitions>, version: i16) -> OffsetFetchRequest {
    let indexes =
        |indexes: &Vec<PartitionIndex>| indexes.iter().map(|index| index.0).collect::<Vec<_>>();
    // Wait for open transactions that commit offsets.
    let request = OffsetFetchRequest::default().with_require_stable(version >= 7);
    if version < 8 {
        let topic = |(topic, partitions): (&String, _)| {
            OffsetFetchRequestTopic::default()
                .with_name(text(topic).into())
                .with_partition_indexes(indexes(partitions))
        };
        let topics = partitions.map(|partitions| partitions.iter().map(topic).collect());
        return request.with_group_id(text(group).into()).with_topics(topics);
    }
    let topic = |(topic, partitions): (&String, _)| {
        OffsetFetchRequestTopics::default()
            .with_name(text(topic).into())
            .with_partition_indexes(indexes(partitions))
    };
    let topics = partitions.map(|partitions| partitions.iter().map(topic).collect());
    let asked =
        OffsetFetchRequestGroup::default().with_group_id(text(group).into()).with_topics(topics);
    request.with_groups(vec![asked])
}

/// Returns the first error code in a response, or 0.
fn fetch_code(response: &OffsetFetchResponse) -> i16 {
    let single = response.topics.iter().flat_map(|topic| &topic.partitions);
    let several = response.groups.iter().flat_map(|group| &group.topics);
    let codes = [response.error_code]
        .into_iter()
        .chain(response.groups.iter().map(|group| group.error_code))
        .chain(single.map(|entry| entry.error_code))
        .chain(several.flat_map(|topic| &topic.partitions).map(|entry| entry.error_code));
    codes.into_iter().find(|&code| code != 0).unwrap_or(0)
}

/// Creates a commit from outside. A member adds its id and generation.
pub(super) fn commit_request(group: &str, offsets: &Offsets) -> OffsetCommitRequest {
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for ((topic, partition), offset) in offsets {
        topics.entry(topic).or_default().push(
            OffsetCommitRequestPartition::default()
                .with_partition_index(partition.0)
                .with_committed_offset(offset.0)
                .with_committed_metadata(Some(text(""))),
        );
    }
    let topic = |(name, partitions)| {
        OffsetCommitRequestTopic::default().with_name(text(name).into()).with_partitions(partitions)
    };
    OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(topics.into_iter().map(topic).collect())
}

/// Splits offsets with metadata into commits of at most [`COMMIT_BYTES_MAX`].
fn noted_commit_requests(group: &str, offsets: &NotedOffsets) -> Vec<OffsetCommitRequest> {
    let mut offsets = offsets.iter().peekable();
    let mut requests = Vec::new();
    while offsets.peek().is_some() {
        let mut plain = Offsets::new();
        let mut notes = Vec::new();
        let mut bytes = 0;
        while let Some((tp, (offset, metadata))) = offsets.next_if(|((topic, _), (_, metadata))| {
            bytes += RECORD_OVERHEAD_BYTES + group.len() + topic.len() + metadata.len();
            bytes <= COMMIT_BYTES_MAX || notes.is_empty()
        }) {
            plain.insert(tp.clone(), *offset);
            notes.push(text(metadata));
        }
        let mut request = commit_request(group, &plain);
        let commits = request.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        commits.zip(notes).for_each(|(commit, note)| commit.committed_metadata = Some(note));
        requests.push(request);
    }
    requests
}

/// The partitions of a commit that were rejected, with their error codes.
pub(super) fn rejections(
    response: &OffsetCommitResponse,
) -> impl Iterator<Item = (String, PartitionIndex, i16)> {
    response.topics.iter().flat_map(|topic| {
        let rejected = topic.partitions.iter().filter(|entry| entry.error_code != 0);
        rejected.map(|entry| {
            (topic.name.to_string(), PartitionIndex(entry.partition_index), entry.error_code)
        })
    })
}

/// Whether a commit was rejected because the group is rebalancing.
pub(super) fn is_rebalance(code: i16) -> bool {
    ErrorCode::from_code(code) == Some(ErrorCode::RebalanceInProgress)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_offsets_with_metadata_are_split_into_several_commits() {
        let noted = |index: i32| {
            (("t".to_owned(), PartitionIndex(index)), (Offset(7), format!("{index:04000}")))
        };
        let requests = noted_commit_requests("g", &(0..40).map(noted).collect());
        let commits = || requests.iter().map(|request| &request.topics[0].partitions);
        assert_eq!(commits().map(Vec::len).collect::<Vec<_>>(), [15, 15, 10]);
        for (commit, index) in commits().flatten().zip(0..) {
            let note = commit.committed_metadata.as_ref().unwrap().parse();
            assert_eq!((commit.partition_index, note), (index, Ok(index)));
        }
    }
}
