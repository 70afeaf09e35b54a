//! `ElectLeaders` (key 43), versions 0-2: preferred and unclean leader election (KIP-460).
//!
//! Election type 0 makes the preferred replica the leader. Type 1 is an unclean election: a partition that
//! finds no leader by itself continues with its remaining replicas, even if they lack records. Other types
//! are `INVALID_REQUEST`. `ELECTION_NOT_NEEDED` means that the partition already has the requested leader;
//! such partitions are omitted if the request was for all partitions. If no suitable replica is available,
//! the error is `PREFERRED_LEADER_NOT_AVAILABLE` for type 0 and `ELIGIBLE_LEADERS_NOT_AVAILABLE` for type 1
//! (`ReplicationControlManager.electLeader`). A request without a positive timeout gets `REQUEST_TIMED_OUT`.
//!
//! An unclean election is rejected as a whole with `REPLICA_NOT_AVAILABLE` if it would abandon a replica that
//! a running node does not have in service. The results of the partitions without a leader then have the
//! reason. A request with [`RECOVERY_TAG`] instead makes or executes a plan of `vltava cluster recover`.
//!
//! Two unclean elections do not exist in Kafka. For partition 0 of `__cluster_metadata`, the cluster itself
//! continues with the metadata of this node, if the metadata has no leader. For `__cluster_metadata@N`, all
//! nodes skip the metadata record at offset N, if that record has stopped them.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::ControlError;
use vltava_metadata::image::TopicImage;
use vltava_metadata::recovery::{Plan, RecoveryCall};
use vltava_metadata::security::rejections::shortened;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::controller::unclean::PartitionKey;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{METADATA_TOPIC, NodeId, Offset, PartitionIndex};
use vltava_protocol::messages::elect_leaders_request::TopicPartitions;
use vltava_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use vltava_protocol::messages::extensions::RECOVERY_TAG;
use vltava_protocol::messages::{
    ElectLeadersRequest, ElectLeadersResponse, StrBytes, TopicName as WireName,
};

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ElectLeaders, 0..=2);

/// Elect the preferred replica.
const PREFERRED: i8 = 0;
/// Elect any replica.
const UNCLEAN: i8 = 1;

/// How long partitions may take to find a leader by themselves before an unclean election, and to report the
/// new leader after it.
const ELECTION_MAX: Duration = Duration::from_secs(5);

/// An error code and its message.
type ElectionResult = (ErrorCode, Option<String>);

/// A partition with its topic.
type Partition = (Arc<TopicImage>, PartitionIndex);

/// The requested election.
struct Election {
    kind: i8,
    /// The error, if the whole request fails.
    rejection: Option<ElectionResult>,
    /// The partitions that an unclean election has recovered.
    recovered: BTreeSet<PartitionKey>,
}

pub async fn handle(cx: &RequestContext, request: ElectLeadersRequest) -> ElectLeadersResponse {
    if let Some(call) = request.unknown_tagged_fields.get(&RECOVERY_TAG) {
        let (code, body) = match recover(cx, call).await {
            Ok(plan) => (ErrorCode::None, plan.encode()),
            Err((code, text)) => (code, text.unwrap_or_default().into_bytes()),
        };
        cx.count(code);
        let response = ElectLeadersResponse::default().with_error_code(code.code());
        return response.with_unknown_tagged_field(RECOVERY_TAG, body.into());
    }
    let kind = request.election_type;
    let mut rejection = if let Err(code) = cx.cluster(Operation::Alter) {
        Some((code, None))
    } else if request.timeout_ms <= 0 {
        Some((ErrorCode::RequestTimedOut, None))
    } else if !matches!(kind, PREFERRED | UNCLEAN) {
        Some((ErrorCode::InvalidRequest, Some(format!("Unknown election type {kind}"))))
    } else {
        None
    };
    let mut recovered = BTreeSet::new();
    let is_valid = rejection.is_none();
    if is_valid && kind == UNCLEAN {
        match elect_unclean(cx, &request).await {
            Ok(elected) => recovered = elected,
            Err(error) => rejection = Some(error),
        }
    }
    let election = Election { kind, rejection, recovered };
    let top = election.rejection.as_ref().map_or(ErrorCode::None, |(code, _)| *code);
    cx.count(top);
    let mut results = Vec::new();
    match &request.topic_partitions {
        Some(topics) => {
            for topic in topics {
                results.push(topic_response(cx, topic, &election).await);
            }
        }
        None if !is_valid => {}
        None => {
            let metadata = cx.metadata();
            let image = metadata.image(Operation::Alter, Resource::Cluster);
            for topic in image.into_iter().flat_map(MetadataImage::topics) {
                results.push(whole(cx, topic, &election).await);
            }
        }
    }
    let response = ElectLeadersResponse::default().with_replica_election_results(results);
    if cx.api_version >= 1 { response.with_error_code(top.code()) } else { response }
}

/// Runs an unclean election for the requested partitions that find no leader by themselves. Returns those
/// that have one afterwards.
async fn elect_unclean(
    cx: &RequestContext,
    request: &ElectLeadersRequest,
) -> Result<BTreeSet<PartitionKey>, ElectionResult> {
    let metadata = cx.metadata();
    let image = metadata.image(Operation::Alter, Resource::Cluster).map_err(|code| (code, None))?;
    let mut asked = HashSet::new();
    for topic in request.topic_partitions.iter().flatten() {
        asked.extend(topic.partitions.iter().map(|index| (topic.topic.as_str(), *index)));
    }
    let is_asked = |topic: &TopicImage, index: i32| {
        request.topic_partitions.is_none() || asked.contains(&(topic.name.as_str(), index))
    };
    await_leaders(cx, &leaderless(cx, image, is_asked)).await;
    let found = leaderless(cx, image, is_asked);
    if found.is_empty() {
        return Ok(BTreeSet::new());
    }
    cx.elect_unclean(&keys(&found), None).await.map_err(|error| rejection(&error))?;
    await_leaders(cx, &found).await;
    let led = found.iter().filter(|partition| is_led(cx, partition));
    Ok(led.map(|(topic, index)| (topic.id, *index)).collect())
}

/// Makes the plan of a recovery, or executes it if the call has its id. The plan is empty if nothing needs a
/// recovery.
async fn recover(cx: &RequestContext, call: &[u8]) -> Result<Plan, ElectionResult> {
    cx.cluster(Operation::Alter).map_err(|code| (code, None))?;
    let call = RecoveryCall::decode(call).ok_or((ErrorCode::InvalidRequest, None))?;
    if let Some(offset) = call.skip {
        return cx.plan_skip(offset).map_err(|error| rejection(&error));
    }
    let accepted = call.accepted.as_deref();
    if call.metadata {
        if accepted.is_none() {
            // A leader that has lost its followers takes a while to notice.
            tokio::time::sleep(ELECTION_MAX).await;
        }
        let plan = match (has_controller(cx), accepted) {
            (true, None) => Ok(Plan::default()),
            (true, Some(_)) => Err(ControlError::PlanChanged),
            (false, None) => cx.plan_metadata_recovery().await,
            (false, Some(_)) => cx.recover_metadata(accepted).await,
        };
        return plan.map_err(|error| rejection(&error));
    }
    let metadata = cx.metadata();
    let image = metadata.image(Operation::Alter, Resource::Cluster).map_err(|code| (code, None))?;
    if call.paused {
        let paused = image.topics().filter(|topic| topic.is_unconfirmed);
        return Ok(Plan {
            paused: paused.map(|it| it.name.to_string()).collect(),
            ..Plan::default()
        });
    }
    if let Some(unknown) = call.topics.iter().find(|name| image.topic(name).is_none()) {
        let reason = format!("topic {} does not exist", shortened(unknown));
        return Err((ErrorCode::InvalidRequest, Some(reason)));
    }
    let find = || leaderless(cx, image, |topic, _| call.selects(topic.name.as_str()));
    if accepted.is_none() {
        await_leaders(cx, &find()).await;
        return cx.plan_recovery(&keys(&find())).await.map_err(|error| rejection(&error));
    }
    cx.elect_unclean(&keys(&find()), accepted).await.map_err(|error| rejection(&error))
}

fn rejection(error: &ControlError) -> ElectionResult {
    (error.code(), Some(error.to_string()))
}

/// The requested partitions that have no leader.
fn leaderless(
    cx: &RequestContext,
    image: &MetadataImage,
    is_asked: impl Fn(&TopicImage, i32) -> bool,
) -> Vec<Partition> {
    let mut found = Vec::new();
    for topic in image.topics() {
        let indexes = (0..topic.partitions.len() as i32).filter(|index| is_asked(topic, *index));
        let partitions = indexes.map(|index| (topic.clone(), PartitionIndex(index)));
        found.extend(partitions.filter(|partition| !is_led(cx, partition)));
    }
    found
}

fn is_led(cx: &RequestContext, (topic, index): &Partition) -> bool {
    cx.leadership(topic, *index).leader.is_some()
}

fn keys(partitions: &[Partition]) -> Vec<PartitionKey> {
    partitions.iter().map(|(topic, index)| (topic.id, *index)).collect()
}

fn has_controller(cx: &RequestContext) -> bool {
    cx.controller_id().is_some_and(|leader| cx.is_alive(leader))
}

async fn recover_metadata(cx: &RequestContext) -> ElectionResult {
    // A leader that has lost its followers takes a while to notice.
    tokio::time::sleep(ELECTION_MAX).await;
    if has_controller(cx) {
        return (ErrorCode::ElectionNotNeeded, None);
    }
    match cx.recover_metadata(None).await {
        Ok(_) => (ErrorCode::None, None),
        Err(error) => rejection(&error),
    }
}

/// The result for a name that is not a topic: skips a metadata record if `offset` is given.
async fn skip_record(cx: &RequestContext, name: &str, offset: Option<Offset>) -> ElectionResult {
    let Some(offset) = offset else {
        let unknown = format!("No such topic as {}", shortened(name));
        return (ErrorCode::UnknownTopicOrPartition, Some(unknown));
    };
    match cx.skip_metadata(offset).await {
        Ok(()) => (ErrorCode::None, None),
        Err(error) => (error.code(), Some(error.to_string())),
    }
}

/// The offset of the metadata record to skip, if that is the request.
fn offset_to_skip(asked: &TopicPartitions) -> Option<Offset> {
    let offset = asked.topic.strip_prefix(METADATA_TOPIC)?.strip_prefix('@')?;
    offset.parse().ok().map(Offset)
}

async fn await_leaders(cx: &RequestContext, partitions: &[Partition]) {
    cx.await_leadership(ELECTION_MAX, || partitions.iter().all(|it| is_led(cx, it))).await;
}

/// The results for the requested partitions of a topic.
async fn topic_response(
    cx: &RequestContext,
    asked: &TopicPartitions,
    election: &Election,
) -> ReplicaElectionResult {
    let metadata = cx.metadata();
    let image = metadata.image(Operation::Alter, Resource::Cluster).ok();
    let topic = image.and_then(|image| image.topic(&asked.topic));
    let mut results = Vec::with_capacity(asked.partitions.len());
    for &index in &asked.partitions {
        let verdict = match (&election.rejection, topic) {
            (Some(rejection), _) => rejection.clone(),
            (None, None)
                if election.kind == UNCLEAN && *asked.topic == *METADATA_TOPIC && index == 0 =>
            {
                recover_metadata(cx).await
            }
            (None, None) => {
                let passed = offset_to_skip(asked).filter(|_| election.kind == UNCLEAN);
                skip_record(cx, &asked.topic, passed).await
            }
            (None, Some(topic)) => elect(cx, topic, index, election).await,
        };
        cx.count(verdict.0);
        results.push(on_the_wire(index, verdict));
    }
    ReplicaElectionResult::default().with_topic(asked.topic.clone()).with_partition_result(results)
}

/// The results for all partitions of a topic, without those that need no election.
async fn whole(
    cx: &RequestContext,
    topic: &TopicImage,
    election: &Election,
) -> ReplicaElectionResult {
    let mut results = Vec::new();
    for index in 0..topic.partitions.len() as i32 {
        let verdict = elect(cx, topic, index, election).await;
        if verdict.0 != ErrorCode::ElectionNotNeeded {
            results.push(on_the_wire(index, verdict));
        }
    }
    ReplicaElectionResult::default()
        .with_topic(WireName::from(&topic.name))
        .with_partition_result(results)
}

async fn elect(
    cx: &RequestContext,
    topic: &TopicImage,
    index: i32,
    election: &Election,
) -> ElectionResult {
    let Some(partition) = topic.partition(PartitionIndex(index)) else {
        let unknown = format!("No such partition as {}-{index}", topic.name);
        return (ErrorCode::UnknownTopicOrPartition, Some(unknown));
    };
    if election.recovered.contains(&(topic.id, PartitionIndex(index))) {
        return (ErrorCode::None, None);
    }
    let kind = election.kind;
    let leader = cx.leadership(topic, PartitionIndex(index)).leader;
    if let (Some(rejection), None) = (&election.rejection, leader) {
        return rejection.clone();
    }
    let preferred = partition.replicas.first().map(|&(_, node)| node);
    if kind == PREFERRED
        && let Some(preferred) =
            preferred.filter(|preferred| leader.is_some_and(|it| it != *preferred))
        && cx.transfer_leadership(topic, PartitionIndex(index), preferred).await
    {
        return (ErrorCode::None, None);
    }
    verdict(leader, preferred, kind)
}

/// Kafka's result for this leader, if no election takes place.
fn verdict(leader: Option<NodeId>, preferred: Option<NodeId>, kind: i8) -> ElectionResult {
    let (code, text) = match (leader, kind) {
        (Some(leader), PREFERRED) if Some(leader) != preferred => {
            (ErrorCode::PreferredLeaderNotAvailable, "The preferred leader was not available.")
        }
        (Some(_), _) => {
            (ErrorCode::ElectionNotNeeded, "Leader election not needed for topic partition.")
        }
        (None, PREFERRED) => {
            (ErrorCode::PreferredLeaderNotAvailable, "The preferred leader was not available.")
        }
        (None, _) => (
            ErrorCode::EligibleLeadersNotAvailable,
            "Eligible topic partition leaders are not available.",
        ),
    };
    (code, Some(text.to_owned()))
}

fn on_the_wire(index: i32, (code, text): ElectionResult) -> PartitionResult {
    PartitionResult::default()
        .with_partition_id(index)
        .with_error_code(code.code())
        .with_error_message(text.map(StrBytes::from_string))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_result_depends_on_the_current_leader() {
        use ErrorCode::{
            ElectionNotNeeded, EligibleLeadersNotAvailable, PreferredLeaderNotAvailable,
        };
        let (one, two) = (Some(NodeId(1)), Some(NodeId(2)));
        for (leader, kind, expected) in [
            (one, PREFERRED, ElectionNotNeeded),
            (one, UNCLEAN, ElectionNotNeeded),
            (two, PREFERRED, PreferredLeaderNotAvailable),
            (two, UNCLEAN, ElectionNotNeeded),
            (None, PREFERRED, PreferredLeaderNotAvailable),
            (None, UNCLEAN, EligibleLeadersNotAvailable),
        ] {
            assert_eq!(verdict(leader, one, kind).0, expected, "{leader:?} {kind}");
        }
    }
}
