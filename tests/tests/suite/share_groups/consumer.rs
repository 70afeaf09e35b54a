//! A share consumer on a raw connection, so that a test decides on every request.

use std::net::Shutdown;
use std::time::Instant;

use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
};
use kafka_protocol::protocol::{Encodable, StrBytes};
use uuid::Uuid;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{Failed, RawClient, Tested, raw, requests};

use super::DEADLINE;

/// `AcknowledgeType`s.
pub(crate) const ACCEPT: i8 = 1;
pub(crate) const RELEASE: i8 = 2;
pub(crate) const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The offset of a record, and how often it was delivered.
pub(crate) type Delivery = (i64, i16);

/// Reads the topic that has the name of its group. Dropping it is what the broker sees of
/// a killed process.
pub(crate) struct Consumer {
    client: RawClient,
    group: GroupId,
    member: StrBytes,
    topic: Uuid,
    /// The one that its requests name; 0 at first.
    partition: i32,
    /// Of the next request in its share session.
    epoch: i32,
}

impl Consumer {
    pub(crate) fn join(bootstrap: &str, name: &str) -> Tested<Self> {
        let mut client = requests::coordinator(bootstrap, name)?;
        let topic = requests::topic_id(&mut client, name)?;
        let group = GroupId(name.to_owned().into());
        let member = requests::unique("member").into();
        let mut consumer = Self { client, group, member, topic, partition: 0, epoch: 0 };
        let topics = Some(vec![requests::topic_name(name)]);
        let request = consumer.heartbeat().with_subscribed_topic_names(topics);
        assert_eq!(consumer.client.call(1, &request)?.error_code, 0);
        Ok(consumer)
    }

    /// Names another partition from now on. Those that it has fetched stay in its session.
    pub(crate) fn reading(self, partition: i32) -> Self {
        Self { partition, ..self }
    }

    /// Continues on a connection to the leader of its partition, which may not be the coordinator.
    pub(crate) fn at(self, leader: RawClient) -> Self {
        Self { client: leader, ..self }
    }

    /// Leaves the group, but not the share session.
    pub(crate) fn leave(&mut self) -> Tested {
        let request = self.heartbeat().with_member_epoch(-1);
        assert_eq!(self.client.call(1, &request)?.error_code, 0);
        Ok(())
    }

    fn heartbeat(&self) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.member.clone())
    }

    fn fetch(&self, wait_ms: i32) -> ShareFetchRequest {
        let topic = FetchTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![FetchPartition::default().with_partition_index(self.partition)]);
        ShareFetchRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.member.clone()))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(wait_ms)
            .with_max_bytes(1 << 20)
            .with_max_records(500)
            .with_topics(vec![topic])
    }

    /// Asks for records without a time limit, then so many times for metadata, and closes its side. Returns
    /// when the broker has noticed, and has answered everything.
    pub(crate) fn die_waiting(mut self, behind: usize) -> Tested {
        let correlation = self.client.send(1, &self.fetch(i32::MAX))?;
        let metadata = requests::metadata_request(&[]);
        (0..behind).try_for_each(|_| self.client.send(12, &metadata).map(drop))?;
        self.client.stream().shutdown(Shutdown::Write)?;
        self.client.receive::<ShareFetchRequest>(1, correlation)?;
        for _ in 0..behind {
            self.client.read_frame()?.ok_or("a request is not answered")?;
        }
        Ok(())
    }

    /// Asks for records once.
    pub(crate) fn poll(&mut self) -> Tested<Vec<Delivery>> {
        let response = self.client.call(1, &self.fetch(100))?;
        assert_eq!(self.advance(response.error_code), ErrorCode::None);
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let ranges = partitions.flat_map(|partition| &partition.acquired_records);
        let deliveries = ranges.flat_map(|range| {
            (range.first_offset..=range.last_offset).map(|offset| (offset, range.delivery_count))
        });
        Ok(deliveries.collect())
    }

    /// Asks until there are records.
    pub(crate) fn take(&mut self) -> Tested<Vec<Delivery>> {
        let end = Instant::now() + DEADLINE;
        while Instant::now() < end {
            let deliveries = self.poll()?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
        }
        Err(Failed::from("no records"))
    }

    fn acknowledge_request(&self, offset: i64, kind: i8) -> ShareAcknowledgeRequest {
        let batch = AcknowledgementBatch::default()
            .with_first_offset(offset)
            .with_last_offset(offset)
            .with_acknowledge_types(vec![kind]);
        let partition = AcknowledgePartition::default()
            .with_partition_index(self.partition)
            .with_acknowledgement_batches(vec![batch]);
        let topic =
            AcknowledgeTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.member.clone()))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic])
    }

    /// Says what became of a record. Returns the error.
    pub(crate) fn try_acknowledge(&mut self, offset: i64, kind: i8) -> Tested<ErrorCode> {
        let response = self.client.call(1, &self.acknowledge_request(offset, kind))?;
        Ok(self.outcome(&response))
    }

    /// Asks for more time for a record (KIP-1222). Returns the error.
    ///
    /// That takes version 2, which `kafka-protocol` lacks: one more field in each direction.
    pub(crate) fn try_renew(&mut self, offset: i64) -> Tested<ErrorCode> {
        let mut body = Vec::new();
        self.acknowledge_request(offset, RENEW).encode(&mut body, 1)?;
        // `IsRenewAck` follows two short strings and the epoch.
        body.insert(1 + self.group.len() + 1 + self.member.len() + 4, 1);
        self.client.send_frame(&raw::with_header::<ShareAcknowledgeRequest>(2, 0, &body)?)?;
        let mut frame = self.client.read_frame()?.ok_or("the connection is closed")?.to_vec();
        // The lock time follows the header, the throttle time, the error and a null message.
        frame.drain(12..16);
        Ok(self.outcome(&raw::decode::<ShareAcknowledgeRequest>(1, 0, frame.into())?))
    }

    fn outcome(&mut self, response: &ShareAcknowledgeResponse) -> ErrorCode {
        match self.advance(response.error_code) {
            ErrorCode::None => known(response.responses[0].partitions[0].error_code),
            code => code,
        }
    }

    pub(crate) fn acknowledge(&mut self, offset: i64, kind: i8) -> Tested {
        assert_eq!(self.try_acknowledge(offset, kind)?, ErrorCode::None, "offset {offset}");
        Ok(())
    }

    /// Continues the session after a response, or begins a new one after an error.
    fn advance(&mut self, code: i16) -> ErrorCode {
        self.epoch = if code == 0 { self.epoch + 1 } else { 0 };
        known(code)
    }
}

fn known(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).expect("the broker answers with Kafka's errors")
}
