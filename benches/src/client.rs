//! The minimal client that the benchmarks need besides their load: one blocking connection.
//!
//! It does not ask for supported versions: both Apache Kafka 4.4 and our broker support the ones it uses.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use vltava_benches::fixtures::{self, PRODUCE_VERSION};
use vltava_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use vltava_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use vltava_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use vltava_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use vltava_protocol::messages::metadata_request::MetadataRequestTopic;
use vltava_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use vltava_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, BrokerId, CreateTopicsRequest,
    CreateTopicsResponse, Decodable, DeleteTopicsRequest, DeleteTopicsResponse,
    DescribeLogDirsRequest, DescribeLogDirsResponse, Encodable, FindCoordinatorRequest,
    FindCoordinatorResponse, HeaderVersion, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest,
    MetadataResponse, OffsetCommitRequest, OffsetCommitResponse, ProduceResponse, StrBytes,
    TopicName,
};

use crate::error::{BenchError, io_error};

const ALTER_CONFIGS_VERSION: i16 = 1;
const API_VERSIONS_VERSION: i16 = 0;
const CREATE_TOPICS_VERSION: i16 = 7;
const DELETE_TOPICS_VERSION: i16 = 5;
const DESCRIBE_LOG_DIRS_VERSION: i16 = 4;
const FIND_COORDINATOR_VERSION: i16 = 2;
const LIST_OFFSETS_VERSION: i16 = 7;
const METADATA_VERSION: i16 = 12;
const OFFSET_COMMIT_VERSION: i16 = 8;
/// The setting of a topic that keeps its records regardless of their age.
const LASTING: (&str, &str) = ("retention.ms", "-1");
/// `ListOffsetsRequest.LATEST_TIMESTAMP`.
const LATEST: i64 = -1;
/// `ConfigResource.Type.GROUP`.
const GROUP_RESOURCE: i8 = 32;
/// The timeout for a response.
const ANSWER_WITHIN: Duration = Duration::from_mins(2);
/// The longest expected response: the records of a ShareFetch.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The time between two checks whether a broker is ready.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(1);

/// One connection.
#[derive(Debug)]
pub(crate) struct Client {
    socket: TcpStream,
    correlation_id: i32,
}

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self, BenchError> {
        let socket = TcpStream::connect(address).map_err(io_error("cannot connect"))?;
        socket.set_nodelay(true).map_err(io_error("cannot set TCP_NODELAY"))?;
        socket.set_read_timeout(Some(ANSWER_WITHIN)).map_err(io_error("cannot set a timeout"))?;
        Ok(Self { socket, correlation_id: 0 })
    }

    /// Creates a topic with one replica per partition.
    pub(crate) fn create_topic(&mut self, name: &str, partitions: i32) -> Result<(), BenchError> {
        self.create_replicated_topic(name, partitions, 1)
    }

    /// Creates a topic with this many replicas per partition.
    pub(crate) fn create_replicated_topic(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
    ) -> Result<(), BenchError> {
        self.create_topic_with(name, partitions, replicas, Vec::new())
    }

    /// Creates a topic in a cluster that keeps its records regardless of their age. Returns the leaders of
    /// its partitions, in order.
    pub(crate) fn create_led_topic(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
    ) -> Result<Vec<i32>, BenchError> {
        self.create_topic_with(name, partitions, replicas, vec![setting(LASTING)])?;
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let request = request.with_allow_auto_topic_creation(false);
        until_served(|| {
            let mut response: MetadataResponse =
                self.call(ApiKey::Metadata, METADATA_VERSION, &request, "Metadata")?;
            let mut topic = response.topics.pop().ok_or(BenchError::Malformed("Metadata"))?;
            check("Metadata", Some(topic.error_code))?;
            topic.partitions.sort_unstable_by_key(|it| it.partition_index);
            let partitions = topic.partitions.iter();
            partitions
                .map(|it| check("Metadata", Some(it.error_code)).map(|()| it.leader_id.0))
                .collect()
        })
    }

    fn create_topic_with(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
        configs: Vec<CreatableTopicConfig>,
    ) -> Result<(), BenchError> {
        let topic = CreatableTopic::default()
            .with_configs(configs)
            .with_name(topic_name(name))
            .with_num_partitions(partitions)
            .with_replication_factor(replicas);
        let request =
            CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
        let response: CreateTopicsResponse =
            self.call(ApiKey::CreateTopics, CREATE_TOPICS_VERSION, &request, "CreateTopics")?;
        let code = response.topics.first().map(|topic| topic.error_code);
        check("CreateTopics", code)
    }

    /// Creates a topic and waits until all its partitions respond.
    pub(crate) fn create_ready_topic(
        &mut self,
        name: &str,
        partitions: i32,
    ) -> Result<(), BenchError> {
        self.create_topic(name, partitions)?;
        until_served(|| self.end_offsets(name, partitions).map(drop))
    }

    /// Like `create_ready_topic`, but the topic keeps its records regardless of their age.
    pub(crate) fn create_lasting_topic(
        &mut self,
        name: &str,
        partitions: i32,
    ) -> Result<(), BenchError> {
        self.create_configured_topic(name, partitions, LASTING)
    }

    /// Like `create_ready_topic`, with one setting.
    pub(crate) fn create_configured_topic(
        &mut self,
        name: &str,
        partitions: i32,
        config: (&'static str, &'static str),
    ) -> Result<(), BenchError> {
        self.create_topic_with(name, partitions, 1, vec![setting(config)])?;
        until_served(|| self.end_offsets(name, partitions).map(drop))
    }

    pub(crate) fn delete_topic(&mut self, name: &str) -> Result<(), BenchError> {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![topic_name(name)])
            .with_timeout_ms(60_000);
        let response: DeleteTopicsResponse =
            self.call(ApiKey::DeleteTopics, DELETE_TOPICS_VERSION, &request, "DeleteTopics")?;
        let code = response.responses.first().map(|topic| topic.error_code);
        check("DeleteTopics", code)
    }

    /// Waits until groups have a coordinator. The first request creates its topic.
    pub(crate) fn await_coordinator(&mut self) -> Result<(), BenchError> {
        let request = FindCoordinatorRequest::default().with_key(StrBytes::from_static_str("any"));
        until_served(|| {
            let response: FindCoordinatorResponse = self.call(
                ApiKey::FindCoordinator,
                FIND_COORDINATOR_VERSION,
                &request,
                "FindCoordinator",
            )?;
            check("FindCoordinator", Some(response.error_code))
        })
    }

    /// Sets keys in the settings of a group.
    pub(crate) fn configure_group(
        &mut self,
        group: &str,
        settings: &[(&str, &str)],
    ) -> Result<(), BenchError> {
        let text = |text: &str| StrBytes::from_string(text.to_owned());
        let configs = settings.iter().map(|(name, value)| {
            AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(text(group))
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let (api, what) = (ApiKey::IncrementalAlterConfigs, "IncrementalAlterConfigs");
        let response: IncrementalAlterConfigsResponse =
            self.call(api, ALTER_CONFIGS_VERSION, &request, what)?;
        check(what, response.responses.first().map(|resource| resource.error_code))
    }

    /// Commits an offset in partition 0, like a consumer without a group protocol.
    pub(crate) fn commit(
        &mut self,
        group: &str,
        topic: &str,
        offset: i64,
    ) -> Result<(), BenchError> {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(0)
            .with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(StrBytes::from_string(group.to_owned()).into())
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        until_served(|| {
            let response: OffsetCommitResponse =
                self.call(ApiKey::OffsetCommit, OFFSET_COMMIT_VERSION, &request, "OffsetCommit")?;
            let topics = response.topics.iter();
            let code = topics.flat_map(|it| &it.partitions).map(|it| it.error_code).next();
            check("OffsetCommit", code)
        })
    }

    /// Produces one batch with `acks=all` to the first partition of a topic.
    pub(crate) fn produce(&mut self, topic: &str, batch: &Bytes) -> Result<(), BenchError> {
        self.produce_to((topic, 0), batch)
    }

    /// Like [`produce`](Self::produce), to any partition.
    pub(crate) fn produce_to(&mut self, to: (&str, i32), batch: &Bytes) -> Result<(), BenchError> {
        self.correlation_id += 1;
        let frame = fixtures::produce_frame_to(to, -1, batch, self.correlation_id);
        let response: ProduceResponse = self.exchange(&frame, PRODUCE_VERSION, "Produce")?;
        let topic = response.responses.first();
        let partition = topic.and_then(|topic| topic.partition_responses.first());
        check("Produce", partition.map(|partition| partition.error_code))
    }

    /// Returns the end offsets of a topic's partitions, in order.
    pub(crate) fn end_offsets(
        &mut self,
        topic: &str,
        partitions: i32,
    ) -> Result<Vec<i64>, BenchError> {
        let partition = |index| {
            ListOffsetsPartition::default().with_partition_index(index).with_timestamp(LATEST)
        };
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions((0..partitions).map(partition).collect());
        let request =
            ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
        let response: ListOffsetsResponse =
            self.call(ApiKey::ListOffsets, LIST_OFFSETS_VERSION, &request, "ListOffsets")?;
        let mut ends = vec![-1; partitions.unsigned_abs() as usize];
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            check("ListOffsets", Some(partition.error_code))?;
            let end = usize::try_from(partition.partition_index).ok();
            *end.and_then(|index| ends.get_mut(index))
                .ok_or(BenchError::Malformed("ListOffsets"))? = partition.offset;
        }
        Ok(ends)
    }

    /// The size of a topic's first `partitions` on this broker.
    pub(crate) fn log_bytes(&mut self, topic: &str, partitions: i32) -> Result<u64, BenchError> {
        let what = "DescribeLogDirs";
        let asked = DescribableLogDirTopic::default().with_topic(topic_name(topic));
        let asked = asked.with_partitions((0..partitions).collect());
        let request = DescribeLogDirsRequest::default().with_topics(Some(vec![asked]));
        let response: DescribeLogDirsResponse =
            self.call(ApiKey::DescribeLogDirs, DESCRIBE_LOG_DIRS_VERSION, &request, what)?;
        let topics = response.results.iter().flat_map(|dir| &dir.topics);
        let partitions = topics.flat_map(|topic| &topic.partitions);
        let bytes: i64 = partitions.map(|partition| partition.partition_size).sum();
        u64::try_from(bytes).map_err(|_| BenchError::Malformed(what))
    }

    /// Whether the broker advertises this API.
    pub(crate) fn serves(&mut self, api: ApiKey) -> Result<bool, BenchError> {
        let request = ApiVersionsRequest::default();
        let response: ApiVersionsResponse =
            self.call(ApiKey::ApiVersions, API_VERSIONS_VERSION, &request, "ApiVersions")?;
        Ok(response.api_keys.iter().any(|served| served.api_key == api as i16))
    }

    /// Sends any request. `what` names it in errors.
    pub(crate) fn call<Q, R>(
        &mut self,
        api: ApiKey,
        version: i16,
        request: &Q,
        what: &'static str,
    ) -> Result<R, BenchError>
    where
        Q: Encodable + HeaderVersion,
        R: Decodable + HeaderVersion,
    {
        self.correlation_id += 1;
        let frame = fixtures::request_frame(api, version, self.correlation_id, request);
        self.exchange(&frame, version, what)
    }

    /// Sends a frame that has the current correlation id, and reads the response.
    fn exchange<R: Decodable + HeaderVersion>(
        &mut self,
        frame: &[u8],
        version: i16,
        what: &'static str,
    ) -> Result<R, BenchError> {
        self.socket.write_all(frame).map_err(io_error(format!("cannot send {what}")))?;
        let mut length = [0; 4];
        let broken = |error| io_error(format!("no response to {what}"))(error);
        self.socket.read_exact(&mut length).map_err(broken)?;
        let length = usize::try_from(i32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > ANSWER_BYTES_MAX {
            return Err(BenchError::Malformed(what));
        }
        let mut answer = vec![0; length];
        self.socket.read_exact(&mut answer).map_err(broken)?;
        decode(Bytes::from(answer), self.correlation_id, version, what)
    }
}

/// Decodes a response without its length. It must have this `correlation_id`.
pub(crate) fn decode<R: Decodable + HeaderVersion>(
    mut answer: Bytes,
    correlation_id: i32,
    version: i16,
    what: &'static str,
) -> Result<R, BenchError> {
    // The correlation id, then an empty set of tagged fields if the header has them.
    let head_bytes = if R::header_version(version) >= 1 { 5 } else { 4 };
    let is_ours = answer.first_chunk() == Some(&correlation_id.to_be_bytes());
    if !is_ours || answer.len() < head_bytes {
        return Err(BenchError::Malformed(what));
    }
    answer.advance(head_bytes);
    R::decode(&mut answer, version).map_err(|_| BenchError::Malformed(what))
}

/// Retries until the broker is ready for the request: the partitions of a new topic, or a whole new broker,
/// become available some time after they are created. Any other error ends the attempts.
pub(crate) fn until_served<T>(
    mut attempt: impl FnMut() -> Result<T, BenchError>,
) -> Result<T, BenchError> {
    /// `UNKNOWN_TOPIC_OR_PARTITION`, `LEADER_NOT_AVAILABLE`, `NOT_LEADER_OR_FOLLOWER`,
    /// `BROKER_NOT_AVAILABLE`, `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`,
    /// `NOT_COORDINATOR`, `OFFSET_NOT_AVAILABLE`.
    const NOT_YET: [i16; 8] = [3, 5, 6, 8, 14, 15, 16, 78];
    let end = Instant::now() + ANSWER_WITHIN;
    loop {
        match attempt() {
            Err(BenchError::Refused { code, .. }) if NOT_YET.contains(&code) => {}
            Err(BenchError::Io { .. }) => {}
            done => return done,
        }
        if Instant::now() > end {
            return Err(BenchError::TooLong("coming into service"));
        }
        thread::sleep(ASK_AGAIN_AFTER);
    }
}

fn setting((key, value): (&'static str, &'static str)) -> CreatableTopicConfig {
    CreatableTopicConfig::default()
        .with_name(StrBytes::from_static_str(key))
        .with_value(Some(StrBytes::from_static_str(value)))
}

/// A name in the type of the wire crate.
pub(crate) fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// Turns an error code, if there is one, into an error.
pub(crate) fn check(what: &'static str, code: Option<i16>) -> Result<(), BenchError> {
    match code {
        Some(0) => Ok(()),
        Some(code) => Err(BenchError::Refused { what, code }),
        None => Err(BenchError::Malformed(what)),
    }
}
