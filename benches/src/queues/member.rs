//! A member of a share group that accepts every record with its next fetch, as Kafka's Java client does. It
//! does not parse the records, so it takes little of the machine.

use std::net::SocketAddr;

use vltava_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use vltava_protocol::messages::{
    ApiKey, ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, StrBytes,
};

use crate::client::{Client, check, topic_name, until_served};
use crate::error::BenchError;

const VERSION: i16 = 1;
const ACCEPT: i8 = 1;
/// The default of the Java client.
const FETCH_WAIT_MS: i32 = 500;

/// A member with its own connection. It sends no heartbeats after it has joined.
#[derive(Debug)]
pub(super) struct Member {
    client: Client,
    heartbeat: ShareGroupHeartbeatRequest,
    /// The next request, with the acknowledgements for the last response.
    fetch: ShareFetchRequest,
}

impl Member {
    /// Joins members to a group, and gives each its final assignment.
    pub(super) fn join_all(
        address: SocketAddr,
        group: &str,
        topic: &str,
        count: usize,
    ) -> Result<Vec<Self>, BenchError> {
        let mut members = Vec::new();
        for number in 0..count {
            let id = StrBytes::from_string(format!("member-{number:015}"));
            let heartbeat = ShareGroupHeartbeatRequest::default()
                .with_group_id(StrBytes::from_string(group.to_owned()).into())
                .with_member_id(id.clone())
                .with_subscribed_topic_names(Some(vec![topic_name(topic)]));
            let fetch = ShareFetchRequest::default()
                .with_group_id(Some(heartbeat.group_id.clone()))
                .with_member_id(Some(id))
                .with_max_wait_ms(FETCH_WAIT_MS)
                .with_max_bytes(i32::MAX);
            let mut member = Self { client: Client::connect(address)?, heartbeat, fetch };
            member.send_heartbeat()?;
            members.push(member);
        }
        members.iter_mut().try_for_each(Self::send_heartbeat)?;
        Ok(members)
    }

    /// Waits until the coordinator serves the group.
    pub(super) fn reconnect(&mut self, address: SocketAddr) -> Result<(), BenchError> {
        self.client = Client::connect(address)?;
        self.send_heartbeat()
    }

    fn send_heartbeat(&mut self) -> Result<(), BenchError> {
        let (api, what) = (ApiKey::ShareGroupHeartbeat, "ShareGroupHeartbeat");
        let response = until_served(|| {
            let response: ShareGroupHeartbeatResponse =
                self.client.call(api, VERSION, &self.heartbeat, what)?;
            check(what, Some(response.error_code)).map(|()| response)
        })?;
        self.heartbeat.member_epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter().map(|topic| {
                let partition = |index| FetchPartition::default().with_partition_index(index);
                let partitions = topic.partitions.into_iter().map(partition).collect();
                FetchTopic::default().with_topic_id(topic.topic_id).with_partitions(partitions)
            });
            self.fetch.topics = topics.collect();
        }
        Ok(())
    }

    /// Accepts the records of the last poll, and acquires others. Returns their number.
    pub(super) fn poll(&mut self, records_max: i32) -> Result<u64, BenchError> {
        self.fetch.max_records = records_max;
        let response: ShareFetchResponse =
            self.client.call(ApiKey::ShareFetch, VERSION, &self.fetch, "ShareFetch")?;
        check("ShareFetch", Some(response.error_code))?;
        self.fetch.share_session_epoch += 1;
        let mut count = 0;
        let results = || response.responses.iter().flat_map(|topic| &topic.partitions);
        for partition in self.fetch.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.acknowledgement_batches.clear();
            for result in results().filter(|it| it.partition_index == partition.partition_index) {
                check("ShareFetch", Some(result.error_code))?;
                check("an acknowledgement", Some(result.acknowledge_error_code))?;
                for range in &result.acquired_records {
                    count += range.last_offset.abs_diff(range.first_offset) + 1;
                    let batch = AcknowledgementBatch::default()
                        .with_first_offset(range.first_offset)
                        .with_last_offset(range.last_offset)
                        .with_acknowledge_types(vec![ACCEPT]);
                    partition.acknowledgement_batches.push(batch);
                }
            }
        }
        Ok(count)
    }

    /// Keeps the records of the last poll locked instead of accepting them. Returns the acknowledgements, for
    /// [`accept`](Self::accept).
    pub(super) fn hold(&mut self) -> Vec<AcknowledgementBatch> {
        std::mem::take(&mut self.fetch.topics[0].partitions[0].acknowledgement_batches)
    }

    /// Accepts held records of the only partition with the next poll. They precede those of the last one.
    pub(super) fn accept(&mut self, held: Vec<AcknowledgementBatch>) {
        self.fetch.topics[0].partitions[0].acknowledgement_batches.splice(..0, held);
    }
}
