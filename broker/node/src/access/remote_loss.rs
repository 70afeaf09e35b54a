//! `vltava store accept-loss`. It needs a super user, and any node forwards it to the partition's leader.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use vltava_metadata::audit::Outcome;
use vltava_metadata::decide::ControlError;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex};
use vltava_remote::names;
use vltava_storage::remote_index::RemoteSegment;

use super::{Access, Action};
use crate::{peer_request, tiering};

/// A plan lists all objects of its partition, which can take minutes.
pub const LOSS_TIMEOUT: Duration = Duration::from_mins(5);
/// The most objects in one plan.
pub const LOST_OBJECTS_MAX: usize = 1_000;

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
}

/// A remote segment of which no store has an intact copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LostObject {
    pub name: String,
    pub first_offset: Offset,
    pub last_offset: Offset,
    /// Whether some of its records are still on the leader's disk.
    pub is_local: bool,
}

impl Access {
    /// Sends a call to the leader of its partition, and audits it unless it is a plan.
    pub async fn call_loss(&self, call: LossCall) -> Result<Vec<LostObject>, ControlError> {
        let offsets = match call.step {
            LossStep::Plan(_) => None,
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

    async fn forward_loss(&self, call: LossCall) -> Result<Vec<LostObject>, String> {
        let (node, image) = (&self.node, self.node.follower.image());
        // Tiering needs cluster version 6, so the leader knows this request.
        let topic = image
            .topic(&call.topic)
            .filter(|it| it.was_tiered && it.partition(call.partition).is_some());
        let topic = topic.ok_or("there is no such tiered partition")?.id;
        let local = node.partitions.get_by_id(topic, call.partition);
        let leader = if local.is_some_and(|it| it.leadership().is_leader) {
            node.node_id
        } else {
            node.peers.leaders.get(topic, call.partition).ok_or("the partition has no leader")?.node
        };
        let handle = |call| self.call_loss_here(call);
        let response = node.peers.handle_or_forward(&self.caller, leader, call, handle).await;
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
        let topic = node.follower.image().topic(&call.topic).map(|it| it.id);
        let partition = topic.and_then(|id| node.partitions.get_by_id(id, call.partition));
        let partition = partition.ok_or(ErrorCode::NotLeaderOrFollower)?;
        partition.leadership().check(LeaderEpoch::NONE)?;
        let (key, view) = (partition.remote_key(), partition.view());
        let describe = |segment: RemoteSegment| LostObject {
            name: names::segment(key, &segment),
            first_offset: segment.base_offset,
            last_offset: segment.end_offset.previous(),
            is_local: segment.end_offset > view.local_start(),
        };
        Ok(match call.step {
            LossStep::Plan(Some(offset)) if view.remote.find(offset).is_none() => {
                Err(format!("no object has the offset {offset}"))
            }
            LossStep::Plan(suspect) => match tiering::unreadable(node, &partition, suspect).await {
                Ok(found) => Ok(found.into_iter().take(LOST_OBJECTS_MAX).map(describe).collect()),
                Err(error) => Err(error.to_string()),
            },
            LossStep::Accept(first, last) => {
                let object = view.remote.find(last).map(describe);
                if object.is_none_or(|it| (it.first_offset, it.last_offset) != (first, last)) {
                    return Ok(Err(format!("no object has the offsets {first} to {last}")));
                }
                let lost = tiering::accept_loss(node, partition, last).await;
                lost.map(|segment| vec![describe(segment)]).map_err(|error| error.to_string())
            }
        })
    }
}
