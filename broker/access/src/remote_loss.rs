//! `vltava store accept-loss`. It needs a super user, and any node forwards it to the partition's leader.
//! `vltava store adopt` asks all leaders in the same way.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use vltava_metadata::ClusterVersion;
use vltava_metadata::audit::Outcome;
use vltava_metadata::decide::ControlError;
use vltava_node::partition::Partition;
use vltava_node::peer_request;
use vltava_objects::tiering;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex};
use vltava_remote::names;
use vltava_storage::remote_index::RemoteSegment;

use super::{Access, Action};
use crate::Node;

/// A plan lists all objects of its partition, which can take minutes.
pub const LOSS_TIMEOUT: Duration = Duration::from_mins(5);
/// The most objects in one plan.
pub const LOST_OBJECTS_MAX: usize = 1_000;
/// How many partitions are listed at once before an adoption.
const LISTINGS_MAX: usize = 8;

peer_request!(60, LossCall -> Result<Vec<LostObject>, String>, LOSS_TIMEOUT);

/// A request about the missing and corrupt objects of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LossCall {
    pub topic: String,
    pub partition: PartitionIndex,
    pub step: LossStep,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum LossStep {
    /// Finds the objects, and changes nothing. The content of the one with this offset is verified too.
    Plan(Option<Offset>),
    /// Gives up the object with these first and last offsets, unless a store has an intact copy.
    Accept(Offset, Offset),
    /// Finds only the missing objects, also in a store that is not adopted yet. It is sent to another node
    /// from cluster version 7 on.
    List,
}

/// A remote segment of which no store has an intact copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LostObject {
    pub name: String,
    pub first_offset: Offset,
    pub last_offset: Offset,
    /// Whether some of its records are still on the leader's disk.
    pub is_local: bool,
    /// Only a plan has them.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub details: Since<7, LossDetails>,
}

/// What an operator must know before the loss of an object is accepted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LossDetails {
    /// The running replicas that have records of the object, each with its first offset of those.
    pub replicas: Vec<(NodeId, Offset)>,
    /// The id of the object's key, if the leader lacks that.
    pub missing_key: Option<String>,
    /// Whether a store still has the object, whose key was declared lost. That prevents the acceptance.
    pub is_stored: bool,
}

/// A partition whose objects are not known to be in the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MissingObjects {
    pub topic: String,
    pub partition: PartitionIndex,
    /// The number of missing objects, which is at most [`LOST_OBJECTS_MAX`], and of those that have records
    /// on the leader's disk.
    pub objects: usize,
    pub local_objects: usize,
    /// Why the partition cannot be checked.
    pub error: Option<String>,
}

impl Access {
    /// Compares the remote indexes of all partitions with the store, which can take minutes. A command ends
    /// if this is denied, so that is audited as a denied adoption.
    pub async fn missing_objects(&self) -> Result<Vec<MissingObjects>, ControlError> {
        let attempt = self.begin_if(!self.is_unlimited(), || Action::of_cluster("store.adopt"));
        attempt.allowed_by(Self::check_super_user)?.finish(Ok(()));
        let image = self.node.controller.newest_image().await?;
        let mut listings = Vec::new();
        for topic in image.topics().filter(|topic| topic.was_tiered) {
            for index in 0..topic.partitions.len() as i32 {
                listings.push(self.missing_in(topic.name.to_string(), PartitionIndex(index)));
            }
        }
        let mut found: Vec<_> =
            stream::iter(listings).buffer_unordered(LISTINGS_MAX).collect().await;
        found.retain(|it| it.objects > 0 || it.error.is_some());
        found.sort_unstable_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        Ok(found)
    }

    async fn missing_in(&self, topic: String, partition: PartitionIndex) -> MissingObjects {
        let call = LossCall { topic: topic.clone(), partition, step: LossStep::List };
        let (found, error) = match Box::pin(self.forward_loss(call)).await {
            Ok(found) => (found, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let local_objects = found.iter().filter(|it| it.is_local).count();
        MissingObjects { topic, partition, objects: found.len(), local_objects, error }
    }

    /// Sends a call to the leader of its partition, and audits it unless it is a plan.
    pub async fn call_loss(&self, call: LossCall) -> Result<Vec<LostObject>, ControlError> {
        let offsets = match call.step {
            LossStep::Plan(_) | LossStep::List => None,
            LossStep::Accept(first, last) => Some(format!("{first} to {last}")),
        };
        let change = self.begin_if(offsets.is_some(), || {
            Action::new("store.accept-loss", "topic", &call.topic)
                .with(json!({ "partition": call.partition.0, "offsets": offsets }))
        });
        let change = change.allowed_by(Self::check_super_user)?;
        let result = self.forward_loss(call).await;
        // The entry of a failed call may still be committed.
        change.finish_as(if result.is_ok() { Outcome::Ok } else { Outcome::Unknown }, None);
        result.map_err(ControlError::Request)
    }

    async fn forward_loss(&self, mut call: LossCall) -> Result<Vec<LostObject>, String> {
        let node = &self.node;
        let image = self.node.metadata.image();
        // Tiering needs cluster version 6, so the leader knows this request.
        let topic = image
            .topic(&call.topic)
            .filter(|it| it.was_tiered && it.partition(call.partition).is_some());
        let topic = topic.ok_or("there is no such tiered partition")?.id;
        let leader = node.router.leader(topic, call.partition);
        let leader = leader.ok_or("the partition has no leader that this node can reach")?;
        let is_known = leader == node.node_id || image.version >= ClusterVersion::V7;
        if matches!(call.step, LossStep::List) && !is_known {
            call.step = LossStep::Plan(None);
        }
        let handle = |call| self.call_loss_here(call);
        let response = node.router.handle_at(&self.caller, leader, call, handle).await;
        response
            .map_err(|code| format!("the request to node {leader} has failed: {}", code.name()))?
    }

    /// Handles a [`LossCall`] on the leader of its partition.
    pub async fn call_loss_here(
        &self,
        call: LossCall,
    ) -> Result<Result<Vec<LostObject>, String>, ErrorCode> {
        self.check_super_user()?;
        let node = &self.node;
        let topic = node.metadata.image().topic(&call.topic).map(|it| it.id);
        let partition = topic.and_then(|id| node.partitions.get_by_id(id, call.partition));
        let partition = partition.ok_or(ErrorCode::NotLeaderOrFollower)?;
        partition.leadership().check(LeaderEpoch::NONE)?;
        let key = partition.remote_key();
        let view = partition.view();
        let describe = |segment: RemoteSegment| LostObject {
            name: names::segment(key, &segment),
            first_offset: segment.base_offset,
            last_offset: segment.end_offset.previous(),
            is_local: segment.end_offset > view.local_start(),
            details: Since::default(),
        };
        Ok(match call.step {
            LossStep::Plan(Some(offset)) if view.remote.find(offset).is_none() => {
                Err(format!("no object has the offset {offset}"))
            }
            LossStep::Plan(suspect) => plan(node, &partition, suspect).await.map(|found| {
                let version = node.metadata.image().version;
                let objects = found.into_iter().map(|(segment, details)| LostObject {
                    details: Since::new(version, details),
                    ..describe(segment)
                });
                objects.collect()
            }),
            LossStep::List => match tiering::unlisted(&node.objects, &partition).await {
                Ok(found) => Ok(found.into_iter().take(LOST_OBJECTS_MAX).map(describe).collect()),
                Err(error) => Err(error.to_string()),
            },
            LossStep::Accept(first, last) => {
                let object = view.remote.find(last).map(describe);
                if object.is_none_or(|it| (it.first_offset, it.last_offset) != (first, last)) {
                    return Ok(Err(format!("no object has the offsets {first} to {last}")));
                }
                let lost = tiering::accept_loss(&node.objects, partition, last).await;
                lost.map(|segment| vec![describe(segment)]).map_err(|error| error.to_string())
            }
        })
    }
}

/// The missing and corrupt objects of a partition, and then the others whose key was declared lost.
async fn plan(
    node: &Node,
    partition: &Partition,
    suspect: Option<Offset>,
) -> Result<Vec<(RemoteSegment, LossDetails)>, String> {
    let bad = tiering::unreadable(&node.objects, partition, suspect)
        .await
        .map_err(|it| it.to_string())?;
    let keys = &node.objects.stores.keys;
    let index = partition.view().remote;
    let stored = index.iter_from(Offset::ZERO).filter(|it| {
        !it.is_lost && it.key.is_some_and(|key| keys.is_lost(key)) && !bad.contains(it)
    });
    let found: Vec<_> = bad.iter().copied().chain(stored).take(LOST_OBJECTS_MAX).collect();
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let local = tiering::offsets_of_replicas(&node.objects, partition).await?;
    let explain = |segment: RemoteSegment| {
        let replicas = local.iter().filter_map(|(id, offsets)| {
            let first = offsets.start.max(segment.base_offset);
            (first < offsets.end.min(segment.end_offset)).then_some((*id, first))
        });
        let details = LossDetails {
            replicas: replicas.collect(),
            missing_key: segment.key.filter(|it| !keys.contains(*it)).map(|it| it.to_string()),
            is_stored: !bad.contains(&segment),
        };
        (segment, details)
    };
    Ok(found.into_iter().map(explain).collect())
}
