//! Metadata (key 3), versions 0-13: the brokers, and the topics with their leaders.
//!
//! A request without topics means all of them (an empty list in version 0, null from version 1). A topic that
//! does not exist is created if the broker and the client allow it, and its metadata is returned at once;
//! Kafka first returns `UNKNOWN_TOPIC_OR_PARTITION` and lets the client retry. Topic ids are supported from
//! version 12. Versions 10 and 11 have the field, but requests that use it are rejected, as in Kafka. A topic
//! that is requested twice is returned once. A partition without a known leader gets `LEADER_NOT_AVAILABLE`.
//! The name of a plain view gets `INVALID_TOPIC_EXCEPTION`, so that clients do not wait for its topic.
//!
//! Clients that ask for all topics at the same time share one response.
//!
//! Authorized operations are given when asked for (KIP-430): without an authorizer, all of them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tracing::warn;
use vltava_access::{Endpoint, Metadata};
use vltava_metadata::decide::ControlError;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::partition::Leadership;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId, TopicName};
use vltava_protocol::messages::metadata_request::MetadataRequestTopic;
use vltava_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use vltava_protocol::messages::{
    MetadataRequest, MetadataResponse, ResponseFrame, StrBytes, encode_response,
};

use super::mutations::auto_create;
use crate::connection::Reply;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::Metadata, 0..=13);

/// How long clients wait for the brokers of a cluster that is starting. Kafka's brokers respond to no request
/// until they have the cluster's metadata.
const BEGINNING_MAX: Duration = Duration::from_secs(10);

/// How long a request waits for the first leaders of a new topic. librdkafka would only retry after a second.
pub(super) const FIRST_LEADERS_MAX: Duration = Duration::from_millis(500);
/// The most partitions that are checked if a request is for all topics.
const CHECKED_PARTITIONS_MAX: usize = 10_000;

/// The leadership of a partition and its in-sync replicas, as far as they are known.
pub(super) type Replication<'a> =
    dyn Fn(&TopicImage, PartitionIndex) -> (Leadership, Option<Arc<[NodeId]>>) + 'a;

pub async fn handle(cx: &RequestContext, request: MetadataRequest) -> Reply {
    if !names_controller(cx) {
        let _ = tokio::time::timeout(BEGINNING_MAX, cx.until(|| names_controller(cx))).await;
    }
    let wants_permissions = request.include_topic_authorized_operations
        || request.include_cluster_authorized_operations;
    if wants_all(&request, cx.api_version) && !wants_permissions && cx.is_unlimited() {
        await_first_leaders(cx, &request).await;
        let question = (cx.api_version, cx.endpoint(cx.node_id()));
        let compute =
            || encode_response(0, ApiKey::Metadata, cx.api_version, &respond(cx, &request));
        let shared = cx.shared.all_topics.get(question, cx.begun, compute).await;
        if let Err(cause) =
            cx.response_budget().spend(shared.as_ref().map_or(0, ResponseFrame::bytes))
        {
            return Reply::Close(cause);
        }
        let own = shared.map(|frame| frame.with_correlation_id(cx.correlation_id).into_frame_of());
        return cx.reply_encoded(own);
    }
    let mut missing = missing_topics(&cx.metadata(), &request, cx.api_version);
    // Clients cannot create the topics of pipelines, so these are reported as unknown.
    missing.retain(|name| !TopicKind::of(name).belongs_to_pipeline());
    let mut rejected = HashMap::new();
    let may_create = request.allow_auto_topic_creation && cx.config().auto_create_topics_enable;
    if may_create && !missing.is_empty() {
        let results = auto_create(cx, missing.clone()).await;
        let mut failed = Vec::new();
        for (name, result) in missing.into_iter().zip(results) {
            match result {
                // For an invalid name, `describe` returns the right error.
                Ok(()) | Err(ControlError::Name(..)) => {}
                // The topic is reported as unknown, and the client asks again.
                Err(error) if error.code() == ErrorCode::ThrottlingQuotaExceeded => {}
                Err(ControlError::Denied(_)) => {
                    rejected.insert(name, ErrorCode::TopicAuthorizationFailed);
                }
                Err(error @ ControlError::Limit(_)) => {
                    rejected.insert(name, error.code());
                }
                Err(error) => failed.push((name, error)),
            }
        }
        // One line for a request, which may name thousands.
        if let [(topic, error), others @ ..] = &failed[..] {
            warn!(topic, %error, other_topics = others.len(), "cannot auto-create topic");
        }
    }
    await_first_leaders(cx, &request).await;
    let mut response = respond(cx, &request);
    for topic in &mut response.topics {
        if let Some(code) = topic.name.as_ref().and_then(|name| rejected.get(name.as_str())) {
            topic.error_code = code.code();
        }
        if let Some(code) = ErrorCode::from_code(topic.error_code)
            && code != ErrorCode::None
        {
            cx.count(code);
        }
    }
    cx.reply(&response)
}

/// Whether a request names no topic because it means all.
fn wants_all(request: &MetadataRequest, version: i16) -> bool {
    request.topics.as_ref().is_none_or(|topics| version == 0 && topics.is_empty())
}

fn respond(cx: &RequestContext, request: &MetadataRequest) -> MetadataResponse {
    let replication = |topic: &TopicImage, index| cx.replication(topic, index);
    let mut response = describe(&cx.live_metadata(), request, cx.api_version, &replication);
    response.brokers = brokers(cx);
    response.controller_id = controller(cx).into();
    response
}

/// Whether the response would contain the controller's address. While a cluster starts it would not, and
/// librdkafka's admin client would then wait for a minute before it retries. If there is no controller, there
/// is nothing to wait for.
fn names_controller(cx: &RequestContext) -> bool {
    let metadata = cx.metadata();
    let controller = controller(cx);
    let brokers = metadata.brokers();
    !brokers.is_empty() && (controller == -1 || brokers.contains_key(&NodeId(controller)))
}

/// Gives new topics a moment to elect their first leaders.
async fn await_first_leaders(cx: &RequestContext, request: &MetadataRequest) {
    cx.await_leadership(FIRST_LEADERS_MAX, || had_leaders(cx, request)).await;
}

/// Whether a current or former leader has announced itself for every partition of the requested topics.
/// Between its election and then, it would reject the client.
fn had_leaders(cx: &RequestContext, request: &MetadataRequest) -> bool {
    let metadata = cx.metadata();
    let mut all = Vec::new();
    if wants_all(request, cx.api_version) {
        if metadata.partition_count() > CHECKED_PARTITIONS_MAX {
            return true;
        }
        all.extend(metadata.topics(Operation::Describe));
    }
    let names = request.topics.iter().flatten().filter_map(|topic| topic.name.as_ref());
    let names: HashSet<_> = names.collect();
    let topics = names.into_iter().filter_map(|name| metadata.visible_topic(name));
    topics.chain(all).all(|topic| {
        let mut partitions = (0..topic.partitions.len() as i32).map(PartitionIndex);
        partitions.all(|index| {
            let (leadership, in_sync) = cx.replication(topic, index);
            leadership.is_offline || in_sync.is_some()
        })
    })
}

/// The requested names that do not exist, without duplicates.
fn missing_topics(metadata: &Metadata<'_>, request: &MetadataRequest, version: i16) -> Vec<String> {
    if rejection(request, version).is_some() || is_by_id(request) {
        return Vec::new();
    }
    let names = request.topics.iter().flatten().filter_map(|topic| topic.name.as_ref());
    let missing = names.filter(|name| metadata.is_missing(name) && !metadata.is_plain_view(name));
    missing.map(|name| name.to_string()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Rejects requests by topic id below version 12 (`KafkaApis.handleTopicMetadataRequest`).
fn rejection(request: &MetadataRequest, version: i16) -> Option<ErrorCode> {
    let rejected = |topic: &MetadataRequestTopic| topic.name.is_none() || !topic.topic_id.is_nil();
    let has_rejected = version < 12 && request.topics.iter().flatten().any(rejected);
    has_rejected.then_some(ErrorCode::InvalidRequest)
}

/// Whether topics are requested by id; names are then ignored. The Java client sends empty names in this
/// case, not null (`KafkaApis.handleTopicMetadataRequest`).
fn is_by_id(request: &MetadataRequest) -> bool {
    request.topics.iter().flatten().any(|topic| !topic.topic_id.is_nil())
}

/// The response without brokers and controller.
fn describe(
    metadata: &Metadata<'_>,
    request: &MetadataRequest,
    version: i16,
    replication: &Replication<'_>,
) -> MetadataResponse {
    let found = |topic: &TopicImage| describe_topic(metadata, topic, replication);
    let asked = |topic: &MetadataRequestTopic| describe_asked(metadata, topic, version, &found);
    let asked_by_id = |id: TopicId| match metadata.topic(Operation::Describe, id) {
        Ok(topic) => found(topic),
        Err(code) => absent(None, id, code, version),
    };
    let topics = match (&request.topics, rejection(request, version)) {
        (Some(topics), Some(code)) => once_each(topics)
            .map(|topic| absent(topic.name.clone(), TopicId::ZERO, code, version))
            .collect(),
        (Some(topics), None) if is_by_id(request) => {
            let ids = once_each(topics).map(|topic| TopicId(topic.topic_id));
            ids.filter(|id| *id != TopicId::ZERO).map(asked_by_id).collect()
        }
        (Some(topics), None) if !wants_all(request, version) => {
            once_each(topics).map(asked).collect()
        }
        _ => metadata.topics(Operation::Describe).map(|topic| found(topic)).collect(),
    };
    let mut topics: Vec<MetadataResponseTopic> = topics;
    if request.include_topic_authorized_operations {
        for topic in &mut topics {
            if topic.error_code != ErrorCode::TopicAuthorizationFailed.code() {
                let name = topic.name.as_ref().map_or("", |name| name.as_str());
                topic.topic_authorized_operations =
                    metadata.operations(Resource::Topic(name.into()));
            }
        }
    }
    let mut response = MetadataResponse::default()
        .with_topics(topics)
        .with_cluster_id(Some(StrBytes::from_string(metadata.cluster_id().to_owned())));
    if request.include_cluster_authorized_operations && (8..=10).contains(&version) {
        response.cluster_authorized_operations = metadata.operations(Resource::Cluster);
    }
    response
}

/// Removes duplicate topics. A name takes a few bytes in a request, but a line per partition in the response,
/// so duplicates could make the response arbitrarily large.
fn once_each(
    topics: &[MetadataRequestTopic],
) -> impl Iterator<Item = &MetadataRequestTopic> + use<'_> {
    let mut seen = HashSet::new();
    topics.iter().filter(move |topic| {
        // An id takes precedence over a name in the same entry.
        let name = if topic.topic_id.is_nil() { topic.name.as_ref() } else { None };
        seen.insert((name, topic.topic_id))
    })
}

fn describe_asked(
    metadata: &Metadata<'_>,
    asked: &MetadataRequestTopic,
    version: i16,
    found: &dyn Fn(&TopicImage) -> MetadataResponseTopic,
) -> MetadataResponseTopic {
    let Some(name) = &asked.name else {
        // Neither a name nor an id.
        return absent(None, TopicId::ZERO, ErrorCode::UnknownTopicId, version);
    };
    let code = match metadata.topic(Operation::Describe, name.as_str()) {
        Ok(topic) => return found(topic),
        Err(ErrorCode::UnknownTopicOrPartition)
            if TopicName::validate(name).is_err() || metadata.is_plain_view(name) =>
        {
            ErrorCode::InvalidTopicException
        }
        Err(code) => code,
    };
    absent(Some(name.clone()), TopicId::ZERO, code, version)
}

fn absent(
    name: Option<vltava_protocol::messages::TopicName>,
    id: TopicId,
    code: ErrorCode,
    version: i16,
) -> MetadataResponseTopic {
    let is_internal = name.as_deref().is_some_and(|name| TopicKind::of(name).is_internal());
    // Before version 12, the name must not be null.
    let name = if version < 12 { Some(name.unwrap_or_default()) } else { name };
    MetadataResponseTopic::default()
        .with_name(name)
        .with_topic_id(id.0)
        .with_error_code(code.code())
        .with_is_internal(is_internal)
}

fn describe_topic(
    metadata: &Metadata<'_>,
    topic: &TopicImage,
    replication: &Replication<'_>,
) -> MetadataResponseTopic {
    let brokers = metadata.brokers();
    let partitions = (0..).zip(&topic.partitions).map(|(index, partition)| {
        let (Leadership { leader, epoch, .. }, in_sync) = replication(topic, PartitionIndex(index));
        let leader = leader.filter(|leader| brokers.contains_key(leader));
        let code = if leader.is_some() { ErrorCode::None } else { ErrorCode::LeaderNotAvailable };
        let replicas = || partition.replicas.iter().map(|&(_, node)| node);
        let (live, gone): (Vec<NodeId>, Vec<NodeId>) =
            replicas().partition(|node| brokers.contains_key(node));
        MetadataResponsePartition::default()
            .with_error_code(code.code())
            .with_partition_index(index)
            .with_leader_id(leader.map_or(-1, |leader| leader.0).into())
            .with_leader_epoch(epoch.0)
            .with_replica_nodes(replicas().map(|node| node.0.into()).collect())
            .with_isr_nodes(
                in_sync_of(live, in_sync).into_iter().map(|node| node.0.into()).collect(),
            )
            .with_offline_replicas(gone.into_iter().map(|node| node.0.into()).collect())
    });
    let name = StrBytes::from_string(topic.name.to_string());
    MetadataResponseTopic::default()
        .with_name(Some(name.into()))
        .with_topic_id(topic.id.0)
        .with_is_internal(topic.kind().is_internal())
        .with_partitions(partitions.collect())
}

/// The live replicas that are in sync. If the leader has not reported any, all live ones.
pub(super) fn in_sync_of(mut living: Vec<NodeId>, in_sync: Option<Arc<[NodeId]>>) -> Vec<NodeId> {
    if let Some(in_sync) = in_sync {
        living.retain(|node| in_sync.contains(node));
    }
    living
}

fn brokers(cx: &RequestContext) -> Vec<MetadataResponseBroker> {
    let broker = |&id: &NodeId| {
        let Endpoint { host, port, rack } = cx.endpoint(id)?;
        let broker = MetadataResponseBroker::default()
            .with_node_id(id.0.into())
            .with_host(StrBytes::from_string(host))
            .with_port(port.into())
            .with_rack(rack.map(StrBytes::from_string));
        Some(broker)
    };
    let metadata = cx.metadata();
    metadata.brokers().keys().filter(|node| cx.is_listed(**node)).filter_map(broker).collect()
}

/// The leader of group 0 as known to this node, or -1.
pub(super) fn controller(cx: &RequestContext) -> i32 {
    cx.controller_id().map_or(-1, |leader| leader.0)
}

#[cfg(test)]
mod tests {
    use vltava_metadata::records::MetadataRecord;
    use vltava_metadata::security::{Caller, Policy};
    use vltava_metadata::{ClusterVersion, MetadataImage};
    use vltava_protocol::ids::LeaderEpoch;
    use vltava_protocol::messages::encode_response;

    use super::*;

    static CALLER: Caller = Caller::system("test");
    static POLICY: Policy = Policy::open();

    fn id(n: u128) -> TopicId {
        TopicId(uuid::Uuid::from_u128(n))
    }

    fn metadata() -> Metadata<'static> {
        let mut image = MetadataImage::default();
        let topic = |name: &str, n, partitions| MetadataRecord::Topic {
            name: name.into(),
            id: id(n),
            partitions,
            config: std::collections::BTreeMap::default(),
        };
        for record in [
            MetadataRecord::Cluster { id: "cluster".into() },
            MetadataRecord::Broker {
                node: 1,
                host: "h".into(),
                port: 9,
                rack: None,
                version: ClusterVersion::FIRST,
                listeners: std::collections::BTreeMap::default(),
                external: None,
            },
            topic("a", 1, vec![vec![(1000, 1)], vec![(1001, 1), (1002, 2)]]),
            topic("__consumer_offsets", 2, vec![vec![(1003, 2)]]),
        ] {
            image.apply(image.applied, record).unwrap();
        }
        Metadata::new(Arc::new(image), &CALLER, &POLICY)
    }

    fn first(topic: &TopicImage, index: PartitionIndex) -> (Leadership, Option<Arc<[NodeId]>>) {
        let leader = topic.partition(index).map(|partition| partition.replicas[0].1);
        let leadership = Leadership {
            leader,
            epoch: LeaderEpoch(3),
            is_leader: true,
            confirmed: true,
            ..Leadership::UNKNOWN
        };
        (leadership, None)
    }

    fn by_name(name: &str) -> MetadataRequestTopic {
        MetadataRequestTopic::default().with_name(Some(StrBytes::from_string(name.into()).into()))
    }

    fn by_id(n: u128) -> MetadataRequestTopic {
        MetadataRequestTopic::default().with_name(None).with_topic_id(id(n).0)
    }

    /// Checks the names (or ids) and errors of the topics in the response.
    fn check(
        topics: Option<Vec<MetadataRequestTopic>>,
        versions: std::ops::RangeInclusive<i16>,
        expected: &[(&str, ErrorCode)],
    ) {
        for version in versions {
            let request = MetadataRequest::default().with_topics(topics.clone());
            let response = describe(&metadata(), &request, version, &first);
            let mut got: Vec<_> = response
                .topics
                .iter()
                .map(|topic| {
                    let id = TopicId(topic.topic_id).to_string();
                    let name = topic.name.as_ref().map_or(id, |name| name.0.to_string());
                    (name, ErrorCode::from_code(topic.error_code).unwrap())
                })
                .collect();
            got.sort_by(|a, b| a.0.cmp(&b.0));
            let expected: Vec<_> =
                expected.iter().map(|&(name, code)| (name.to_owned(), code)).collect();
            assert_eq!(got, expected, "version {version}");
            encode_response(1, ApiKey::Metadata, version, &response).unwrap();
        }
    }

    #[test]
    fn topic_selection_depends_on_the_version() {
        let all = [("__consumer_offsets", ErrorCode::None), ("a", ErrorCode::None)];
        check(Some(vec![]), 0..=0, &all);
        check(Some(vec![]), 1..=13, &[]);
        check(None, 1..=13, &all);
        check(Some(vec![by_name("a")]), 0..=13, &[("a", ErrorCode::None)]);
    }

    #[test]
    fn missing_topics_get_distinct_errors() {
        let asked = vec![by_name("a b"), by_name("none")];
        let unknown = ErrorCode::UnknownTopicOrPartition;
        check(Some(asked), 0..=13, &[("a b", ErrorCode::InvalidTopicException), ("none", unknown)]);
    }

    #[test]
    fn lookup_by_id_needs_version_12() {
        check(Some(vec![by_id(1)]), 12..=13, &[("a", ErrorCode::None)]);
        let nobody = id(9).to_string();
        check(Some(vec![by_id(9)]), 12..=13, &[(&nobody, ErrorCode::UnknownTopicId)]);
        check(Some(vec![by_id(1)]), 10..=11, &[("", ErrorCode::InvalidRequest)]);
        let mut beside = by_id(1);
        beside.name = Some(StrBytes::default().into());
        check(Some(vec![beside, by_name("none")]), 12..=13, &[("a", ErrorCode::None)]);
    }

    #[test]
    fn a_topic_named_again_is_described_once() {
        let mut asked = vec![by_name("a"); 1000];
        asked.extend([by_name("none"), by_name("a"), by_name("none")]);
        let unknown = ErrorCode::UnknownTopicOrPartition;
        check(Some(asked), 0..=13, &[("a", ErrorCode::None), ("none", unknown)]);
        let nobody = id(9).to_string();
        let ids = vec![by_id(9), by_id(1), by_id(9), by_id(1)];
        check(Some(ids), 12..=13, &[(&nobody, ErrorCode::UnknownTopicId), ("a", ErrorCode::None)]);
    }

    #[test]
    fn partitions_report_leaders_and_offline_replicas() {
        let request = MetadataRequest::default().with_topics(None);
        let response = describe(&metadata(), &request, 13, &first);
        let offsets = response.topics.iter().find(|topic| topic.is_internal).unwrap();
        let lost = &offsets.partitions[0];
        assert_eq!(lost.error_code, ErrorCode::LeaderNotAvailable.code());
        assert_eq!((lost.leader_id.0, lost.isr_nodes.len()), (-1, 0));
        assert_eq!(lost.offline_replicas[0].0, 2);
        let a = response.topics.iter().find(|topic| !topic.is_internal).unwrap();
        let partition = &a.partitions[1];
        assert_eq!((partition.leader_id.0, partition.leader_epoch), (1, 3));
        assert_eq!((partition.replica_nodes.len(), partition.offline_replicas.len()), (2, 1));
        assert_eq!(a.topic_authorized_operations, i32::MIN);
        assert_eq!(response.cluster_id.as_deref(), Some("cluster"));
    }

    #[test]
    fn operations_are_given_when_asked_for() {
        for version in 8..=13 {
            let request = MetadataRequest::default()
                .with_topics(None)
                .with_include_topic_authorized_operations(true)
                .with_include_cluster_authorized_operations(version <= 10);
            let response = describe(&metadata(), &request, version, &first);
            assert_eq!(response.topics[0].topic_authorized_operations, 3576);
            assert_eq!(response.cluster_authorized_operations > 0, version <= 10);
            encode_response(1, ApiKey::Metadata, version, &response).unwrap();
        }
    }

    #[test]
    fn only_names_that_do_not_exist_are_created() {
        let mut asked = vec![by_name("b"), by_name("a"), by_name("b")];
        let request = MetadataRequest::default().with_topics(Some(asked.clone()));
        assert_eq!(missing_topics(&metadata(), &request, 13), ["b"]);
        asked.push(by_id(9));
        let request = MetadataRequest::default().with_topics(Some(asked));
        assert!(missing_topics(&metadata(), &request, 13).is_empty(), "ids are asked for");
        assert!(missing_topics(&metadata(), &request, 10).is_empty(), "a rejected request");
    }
}
