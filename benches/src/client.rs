//! The requests that the benchmarks send besides their load, on one blocking connection.
//!
//! It does not ask for supported versions: both Apache Kafka 4.4 and our broker support the ones it uses.

use std::io::ErrorKind;
use std::net::{SocketAddr, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use vltava_benches::fixtures::{self, PRODUCE_VERSION};
use vltava_kit::requests::topic_name;
use vltava_kit::{RawClient, requests};
use vltava_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use vltava_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use vltava_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use vltava_protocol::messages::{
    ApiKey, Decodable, DeleteTopicsRequest, DescribeLogDirsRequest, FindCoordinatorRequest,
    HeaderVersion, IncrementalAlterConfigsRequest, OffsetCommitRequest, ProduceRequest, StrBytes,
};

use crate::error::{BenchError, io_error};

const ALTER_CONFIGS_VERSION: i16 = 1;
const CREATE_TOPICS_VERSION: i16 = 7;
const DELETE_TOPICS_VERSION: i16 = 5;
const DESCRIBE_LOG_DIRS_VERSION: i16 = 4;
const FIND_COORDINATOR_VERSION: i16 = 2;
const LIST_OFFSETS_VERSION: i16 = 7;
const METADATA_VERSION: i16 = 12;
const OFFSET_COMMIT_VERSION: i16 = 8;
/// The setting of a topic that keeps its records regardless of their age.
pub(crate) const LASTING: (&str, &str) = ("retention.ms", "-1");
/// `ListOffsetsRequest.LATEST_TIMESTAMP`.
const LATEST: i64 = -1;
/// `ConfigResource.Type.GROUP`.
const GROUP_RESOURCE: i8 = 32;
/// The timeout for a response.
const RESPONSE_WITHIN: Duration = Duration::from_mins(2);
/// The time between two checks whether a broker is ready.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(1);

/// One connection.
#[derive(Debug)]
pub(crate) struct Client(RawClient);

/// Opens a connection that waits long enough for a broker under load.
pub(crate) fn connect(address: SocketAddr) -> Result<RawClient, BenchError> {
    let client = RawClient::connect(&address.to_string())?;
    let socket = client.stream();
    let timeout = Some(RESPONSE_WITHIN);
    let set = socket.set_read_timeout(timeout).and_then(|()| socket.set_write_timeout(timeout));
    set.map(|()| client).map_err(io_error("cannot set a timeout"))
}

/// The address of `host:port`. IPv4 is preferred, because brokers usually listen only there.
pub(crate) fn resolve(name: &str) -> Result<SocketAddr, BenchError> {
    let addresses = name.to_socket_addrs();
    let address = addresses.and_then(|all| {
        all.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| ErrorKind::NotFound.into())
    });
    address.map_err(io_error(format!("cannot resolve {name}")))
}

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self, BenchError> {
        connect(address).map(Self)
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
        self.create_topic_with(name, partitions, replicas, &[])
    }

    /// Creates a topic in a cluster that keeps its records regardless of their age. Returns the leaders of
    /// its partitions, in order, once they are the preferred replicas. In a new cluster, another replica can
    /// win the first election, and would transfer the leadership in the middle of a measurement.
    pub(crate) fn create_led_topic(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
    ) -> Result<Vec<i32>, BenchError> {
        self.create_topic_with(name, partitions, replicas, &[LASTING])?;
        self.await_preferred_leaders(name)
    }

    /// Waits until the preferred replicas lead all partitions of a topic, and returns them in order.
    pub(crate) fn await_preferred_leaders(&mut self, name: &str) -> Result<Vec<i32>, BenchError> {
        let request = requests::metadata_request(&[name]);
        until_served(|| {
            let mut response = self.0.call(METADATA_VERSION, &request)?;
            let mut topic = response.topics.pop().ok_or(BenchError::Malformed("Metadata"))?;
            check("Metadata", Some(topic.error_code))?;
            topic.partitions.sort_unstable_by_key(|it| it.partition_index);
            for partition in &topic.partitions {
                check("Metadata", Some(partition.error_code))?;
                if partition.replica_nodes.first() != Some(&partition.leader_id) {
                    return Err(BenchError::Kit("a preferred replica does not lead".to_owned()));
                }
            }
            Ok(topic.partitions.iter().map(|it| it.leader_id.0).collect())
        })
    }

    /// The address of a partition's leader.
    pub(crate) fn leader(&mut self, topic: &str, partition: i32) -> Result<SocketAddr, BenchError> {
        let response = self.0.call(METADATA_VERSION, &requests::metadata_request(&[topic]))?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let id = partitions.find(|it| it.partition_index == partition).map(|it| it.leader_id);
        let leader = response.brokers.iter().find(|broker| Some(broker.node_id) == id);
        let leader =
            leader.ok_or_else(|| BenchError::Kit("a partition has no leader".to_owned()))?;
        resolve(&format!("{}:{}", leader.host.as_str(), leader.port))
    }

    /// Creates a topic with these settings.
    pub(crate) fn create_topic_with(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> Result<(), BenchError> {
        let mut request =
            requests::create_topic_request(name, partitions, configs).with_timeout_ms(60_000);
        request.topics[0].replication_factor = replicas;
        let response = self.0.call(CREATE_TOPICS_VERSION, &request)?;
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
        config: (&str, &str),
    ) -> Result<(), BenchError> {
        self.create_topic_with(name, partitions, 1, &[config])?;
        until_served(|| self.end_offsets(name, partitions).map(drop))
    }

    pub(crate) fn delete_topic(&mut self, name: &str) -> Result<(), BenchError> {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![topic_name(name)])
            .with_timeout_ms(60_000);
        let response = self.0.call(DELETE_TOPICS_VERSION, &request)?;
        let code = response.responses.first().map(|topic| topic.error_code);
        check("DeleteTopics", code)
    }

    /// Waits until groups have a coordinator. The first request creates its topic.
    pub(crate) fn await_coordinator(&mut self) -> Result<(), BenchError> {
        let request = FindCoordinatorRequest::default().with_key(StrBytes::from_static_str("any"));
        until_served(|| {
            let response = self.0.call(FIND_COORDINATOR_VERSION, &request)?;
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
        let response = self.0.call(ALTER_CONFIGS_VERSION, &request)?;
        check(
            "IncrementalAlterConfigs",
            response.responses.first().map(|resource| resource.error_code),
        )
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
            let response = self.0.call(OFFSET_COMMIT_VERSION, &request)?;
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
        self.0.send_bytes(&fixtures::produce_frame_to(to, -1, batch, 0))?;
        let response = self.0.receive::<ProduceRequest>(PRODUCE_VERSION, 0)?;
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
        let request = requests::list_offsets_request(topic, 0..partitions, LATEST);
        let response = self.0.call(LIST_OFFSETS_VERSION, &request)?;
        let mut ends = vec![-1; partitions.unsigned_abs() as usize];
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            check("ListOffsets", Some(partition.error_code))?;
            let end = usize::try_from(partition.partition_index).ok();
            *end.and_then(|index| ends.get_mut(index))
                .ok_or(BenchError::Malformed("ListOffsets"))? = partition.offset;
        }
        Ok(ends)
    }

    /// Returns the end offset of one partition, which this broker must lead.
    pub(crate) fn end_offset(&mut self, topic: &str, partition: i32) -> Result<i64, BenchError> {
        let request = requests::list_offsets_request(topic, partition..partition + 1, LATEST);
        let response = self.0.call(LIST_OFFSETS_VERSION, &request)?;
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        let found = found.ok_or(BenchError::Malformed("ListOffsets"))?;
        check("ListOffsets", Some(found.error_code)).map(|()| found.offset)
    }

    /// The number of a topic's partitions.
    pub(crate) fn partitions(&mut self, topic: &str) -> Result<i32, BenchError> {
        let response = self.0.call(METADATA_VERSION, &requests::metadata_request(&[topic]))?;
        let topic = response.topics.first().ok_or(BenchError::Malformed("Metadata"))?;
        check("Metadata", Some(topic.error_code)).map(|()| topic.partitions.len() as i32)
    }

    /// The size of a topic's first `partitions` on this broker.
    pub(crate) fn log_bytes(&mut self, topic: &str, partitions: i32) -> Result<u64, BenchError> {
        let what = "DescribeLogDirs";
        let asked = DescribableLogDirTopic::default().with_topic(topic_name(topic));
        let asked = asked.with_partitions((0..partitions).collect());
        let request = DescribeLogDirsRequest::default().with_topics(Some(vec![asked]));
        let response = self.0.call(DESCRIBE_LOG_DIRS_VERSION, &request)?;
        let topics = response.results.iter().flat_map(|dir| &dir.topics);
        let partitions = topics.flat_map(|topic| &topic.partitions);
        let bytes: i64 = partitions.map(|partition| partition.partition_size).sum();
        u64::try_from(bytes).map_err(|_| BenchError::Malformed(what))
    }

    /// Whether the broker advertises this API.
    pub(crate) fn serves(&mut self, api: ApiKey) -> Result<bool, BenchError> {
        Ok(requests::advertised(&mut self.0)?.contains_key(&(api as i16)))
    }
}

/// Decodes a response without its length. It must have this `correlation_id`.
pub(crate) fn decode<R: Decodable + HeaderVersion>(
    mut frame: Bytes,
    correlation_id: i32,
    version: i16,
    what: &'static str,
) -> Result<R, BenchError> {
    // The correlation id, then an empty set of tagged fields if the header has them.
    let head_bytes = if R::header_version(version) >= 1 { 5 } else { 4 };
    let is_ours = frame.first_chunk() == Some(&correlation_id.to_be_bytes());
    if !is_ours || frame.len() < head_bytes {
        return Err(BenchError::Malformed(what));
    }
    frame.advance(head_bytes);
    R::decode(&mut frame, version).map_err(|_| BenchError::Malformed(what))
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
    let end = Instant::now() + RESPONSE_WITHIN;
    loop {
        match attempt() {
            Err(BenchError::Rejected { code, .. }) if NOT_YET.contains(&code) => {}
            Err(BenchError::Io { .. } | BenchError::Kit(_)) => {}
            done => return done,
        }
        if Instant::now() > end {
            return Err(BenchError::TooLong("coming into service"));
        }
        thread::sleep(ASK_AGAIN_AFTER);
    }
}

/// Turns an error code, if there is one, into an error.
pub(crate) fn check(what: &'static str, code: Option<i16>) -> Result<(), BenchError> {
    match code {
        Some(0) => Ok(()),
        Some(code) => Err(BenchError::Rejected { what, code }),
        None => Err(BenchError::Malformed(what)),
    }
}
