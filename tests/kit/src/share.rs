//! A share consumer on a raw connection, because librdkafka has none. Its user decides on every request.

use std::time::{Duration, Instant};

use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
    ShareFetchResponse, ShareGroupHeartbeatRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::share::RENEWALS_FROM;

use super::{Failed, RawClient, Tested, requests};

/// The version of all requests of share groups.
const VERSION: i16 = 1;
/// How long [`Consumer::take`] waits for records.
const DEADLINE: Duration = Duration::from_mins(3);

/// `AcknowledgeType`s.
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The offset of a record, and how often it was delivered.
pub type Delivery = (i64, i16);

/// The membership in a share group that subscribes to one topic. It outlives connections.
#[derive(Debug, Clone)]
pub struct Member {
    group: GroupId,
    pub id: StrBytes,
    topic: TopicName,
    /// Nil until it has an assignment.
    topic_id: Uuid,
    /// 0 until it has joined.
    epoch: i32,
    /// The partitions that the coordinator has assigned to it.
    pub assigned: Vec<i32>,
}

impl Member {
    /// A member that joins with its first heartbeat.
    pub fn new(group: &str, id: String, topic: &str) -> Self {
        Self {
            group: GroupId(group.to_owned().into()),
            id: id.into(),
            topic: requests::topic_name(topic),
            topic_id: Uuid::nil(),
            epoch: 0,
            assigned: Vec::new(),
        }
    }

    /// Sends a heartbeat, updates the assignment, and returns the error. A heartbeat that `subscribes` gets
    /// the assignment even if that has not changed. A fenced member joins again with its next heartbeat.
    pub fn heartbeat(
        &mut self,
        coordinator: &mut RawClient,
        subscribes: bool,
    ) -> Tested<ErrorCode> {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(subscribes.then(|| vec![self.topic.clone()]));
        let response = coordinator.call(VERSION, &request)?;
        let code = known(response.error_code);
        match code {
            ErrorCode::None => self.epoch = response.member_epoch,
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => self.epoch = 0,
            _ => {}
        }
        if let Some(assignment) = response.assignment {
            self.assigned.clear();
            for topic in assignment.topic_partitions {
                self.topic_id = topic.topic_id;
                self.assigned.extend(topic.partitions);
            }
        }
        Ok(code)
    }
}

/// A share session of a member, on a connection of its own. To the broker, dropping it looks like a killed
/// process.
#[derive(Debug)]
pub struct Consumer {
    pub client: RawClient,
    pub member: Member,
    /// The next fetch, with the epoch of the session. The caller may change its limits, and add
    /// acknowledgements.
    pub next_fetch: ShareFetchRequest,
}

impl Consumer {
    /// A session for these partitions, which begins with its first fetch.
    pub fn new(client: RawClient, member: Member, partitions: &[i32]) -> Self {
        let next_fetch = ShareFetchRequest::default()
            .with_group_id(Some(member.group.clone()))
            .with_member_id(Some(member.id.clone()))
            .with_max_wait_ms(100)
            .with_max_bytes(1 << 20)
            .with_max_records(500);
        Self { client, member, next_fetch }.with_partitions(partitions)
    }

    /// Joins the group `name`, and reads partition 0 of the topic with that name, whatever its assignment.
    pub fn join(bootstrap: &str, name: &str) -> Tested<Self> {
        let mut client = requests::coordinator(bootstrap, name)?;
        let mut member = Member::new(name, requests::unique("member"), name);
        member.topic_id = requests::topic_id(&mut client, name)?;
        assert_eq!(member.heartbeat(&mut client, true)?, ErrorCode::None);
        Ok(Self::new(client, member, &[0]))
    }

    /// Names another partition from now on. Those that it has fetched stay in its session.
    #[must_use]
    pub fn reading(self, partition: i32) -> Self {
        self.with_partitions(&[partition])
    }

    fn with_partitions(mut self, partitions: &[i32]) -> Self {
        let partition = |index: &i32| FetchPartition::default().with_partition_index(*index);
        let topic = FetchTopic::default().with_topic_id(self.member.topic_id);
        self.next_fetch.topics =
            vec![topic.with_partitions(partitions.iter().map(partition).collect())];
        self
    }

    /// Continues on a connection to the leader of its partition, which may not be the coordinator.
    #[must_use]
    pub fn at(self, leader: RawClient) -> Self {
        Self { client: leader, ..self }
    }

    /// Leaves the group, but not the share session.
    pub fn leave(&mut self) -> Tested {
        self.member.epoch = -1;
        assert_eq!(self.member.heartbeat(&mut self.client, false)?, ErrorCode::None);
        Ok(())
    }

    /// Sends a fetch without a time limit, then `behind` metadata requests, and closes its side of the
    /// connection. Returns when the broker has responded to all of them.
    pub fn die_waiting(mut self, behind: usize) -> Tested {
        let correlation = self.client.send(VERSION, &self.next_fetch.with_max_wait_ms(i32::MAX))?;
        let metadata = requests::metadata_request(&[]);
        (0..behind).try_for_each(|_| self.client.send(12, &metadata).map(drop))?;
        self.client.finish()?;
        self.client.receive::<ShareFetchRequest>(VERSION, correlation)?;
        for _ in 0..behind {
            self.client.read_frame()?.ok_or("a request has no response")?;
        }
        Ok(())
    }

    /// Sends the next fetch.
    ///
    /// Errors: the broker rejects the whole request. Errors of partitions are in the response.
    pub fn fetch(&mut self) -> Tested<ShareFetchResponse> {
        let response = self.client.call(VERSION, &self.next_fetch)?;
        match self.advance(response.error_code) {
            ErrorCode::None => Ok(response),
            code => Err(format!("ShareFetch: {code}").into()),
        }
    }

    /// Fetches once, and returns the acquired records.
    pub fn poll(&mut self) -> Tested<Vec<Delivery>> {
        let response = self.fetch()?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let ranges = partitions.flat_map(|partition| &partition.acquired_records);
        let deliveries = ranges.flat_map(|range| {
            (range.first_offset..=range.last_offset).map(|offset| (offset, range.delivery_count))
        });
        Ok(deliveries.collect())
    }

    /// Fetches until there are records.
    pub fn take(&mut self) -> Tested<Vec<Delivery>> {
        let end = Instant::now() + DEADLINE;
        while Instant::now() < end {
            let deliveries = self.poll()?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
        }
        Err(Failed::from("no records"))
    }

    /// The first partition that it reads.
    fn partition(&self) -> i32 {
        self.next_fetch.topics[0].partitions[0].partition_index
    }

    fn acknowledge_request(&self, partition: i32, kinds: &[(i64, i8)]) -> ShareAcknowledgeRequest {
        let batch = |&(offset, kind): &(i64, i8)| {
            let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![kind]);
            batch.with_first_offset(offset).with_last_offset(offset)
        };
        let partition = AcknowledgePartition::default()
            .with_partition_index(partition)
            .with_acknowledgement_batches(kinds.iter().map(batch).collect());
        let topic = AcknowledgeTopic::default().with_topic_id(self.member.topic_id);
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.member.group.clone()))
            .with_member_id(Some(self.member.id.clone()))
            .with_share_session_epoch(self.next_fetch.share_session_epoch)
            .with_topics(vec![topic.with_partitions(vec![partition])])
    }

    /// Acknowledges records of a partition, each by its offset and with its kind. Returns the error.
    pub fn try_acknowledge_all(
        &mut self,
        partition: i32,
        kinds: &[(i64, i8)],
    ) -> Tested<ErrorCode> {
        let response = self.client.call(VERSION, &self.acknowledge_request(partition, kinds))?;
        Ok(self.outcome(&response))
    }

    /// Acknowledges a record of its first partition. Returns the error.
    pub fn try_acknowledge(&mut self, offset: i64, kind: i8) -> Tested<ErrorCode> {
        self.try_acknowledge_all(self.partition(), &[(offset, kind)])
    }

    /// Renews the lock of a record (KIP-1222). Returns the error.
    pub fn try_renew(&mut self, offset: i64) -> Tested<ErrorCode> {
        let request = self.acknowledge_request(self.partition(), &[(offset, RENEW)]);
        let response = self.client.call(RENEWALS_FROM, &request.with_is_renew_ack(true))?;
        Ok(self.outcome(&response))
    }

    fn outcome(&mut self, response: &ShareAcknowledgeResponse) -> ErrorCode {
        match self.advance(response.error_code) {
            ErrorCode::None => known(response.responses[0].partitions[0].error_code),
            code => code,
        }
    }

    /// Like [`try_acknowledge`](Self::try_acknowledge), but the broker must accept it.
    pub fn acknowledge(&mut self, offset: i64, kind: i8) -> Tested {
        assert_eq!(self.try_acknowledge(offset, kind)?, ErrorCode::None, "offset {offset}");
        Ok(())
    }

    /// Continues the session after a response, or begins a new one after an error.
    fn advance(&mut self, code: i16) -> ErrorCode {
        let epoch = &mut self.next_fetch.share_session_epoch;
        *epoch = if code == 0 { *epoch + 1 } else { 0 };
        known(code)
    }
}

fn known(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).expect("the broker responds with Kafka's errors")
}
