//! A member of a streams group, and its heartbeat.

use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::streams::{Endpoint, KeyValue, StreamsGroupHeartbeatRequest};

use super::task::{Tasks, from_lists};
use super::topology::{ID_BYTES_MAX, Topology};
use crate::group::client::Client;
use crate::group::ids::{InstanceId, MemberId, Text};
use crate::group::rejection::{Rejection, reject};
use crate::group::request::LEAVE_STATIC;

/// The most bytes with which one heartbeat describes its member. Each change of a member writes all of
/// them to the log again.
const STRINGS_BYTES_MAX: usize = 8 << 10;

/// A thread of a Kafka Streams application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsMember {
    pub instance_id: Option<InstanceId>,
    pub rack: Option<Text>,
    pub client: Client,
    /// How long the member may take to revoke tasks.
    pub rebalance_timeout_ms: i32,
    /// The epoch of the topology with which the member has joined.
    pub topology_epoch: i32,
    /// Members with the same process id share a state directory.
    pub process_id: Text,
    /// Where the process serves interactive queries.
    pub endpoint: Option<Endpoint>,
    pub tags: Arc<[KeyValue]>,
}

/// A StreamsGroupHeartbeat that has passed the checks which do not depend on its group.
#[derive(Clone, Debug)]
pub struct StreamsHeartbeat {
    /// A heartbeat has a topology if and only if it joins.
    pub topology: Option<Arc<Topology>>,
    pub(crate) member_id: MemberId,
    pub(crate) instance_id: Option<InstanceId>,
    /// The tasks that the member has now, unless they are the same as in its last heartbeat.
    pub(crate) owned: Option<Tasks>,
    pub(crate) request: StreamsGroupHeartbeatRequest,
    pub(crate) metadata: Arc<MetadataImage>,
    client: Client,
}

impl StreamsHeartbeat {
    /// Checks a decoded request. Its topology may be large, so this runs outside the coordinator's lock.
    pub fn new(
        mut request: StreamsGroupHeartbeatRequest,
        client: Client,
        metadata: Arc<MetadataImage>,
    ) -> Result<Self, Rejection> {
        if let Some(message) = defect(&request) {
            return Err(reject(ErrorCode::InvalidRequest, message));
        }
        let lists = request.active_tasks.take().zip(request.standby_tasks.take());
        let heartbeat = Self {
            topology: request.topology.take().map(Topology::new).transpose()?.map(Arc::new),
            member_id: request.member_id.as_str().into(),
            instance_id: request.instance_id.as_deref().map(InstanceId::from),
            owned: lists.map(|(active, standby)| from_lists(&active, &standby)),
            request,
            metadata,
            client,
        };
        let bytes = heartbeat.apply_to(None).bytes();
        if bytes > STRINGS_BYTES_MAX {
            let message = format!(
                "the ids, the endpoint and the tags of the member have {bytes} bytes, but at most \
                 {STRINGS_BYTES_MAX} are allowed"
            );
            return Err(reject(ErrorCode::InvalidRequest, message));
        }
        Ok(heartbeat)
    }

    /// The member after this heartbeat. A join describes it completely.
    pub(crate) fn apply_to(&self, before: Option<&StreamsMember>) -> StreamsMember {
        let request = &self.request;
        let mut member = match &self.topology {
            Some(topology) => StreamsMember {
                instance_id: self.instance_id.clone(),
                topology_epoch: topology.epoch(),
                ..StreamsMember::default()
            },
            None => before.cloned().unwrap_or_default(),
        };
        member.client = self.client.clone();
        member.rack = request.rack_id.as_deref().map(Text::from).or(member.rack);
        member.process_id = request.process_id.as_deref().map_or(member.process_id, Text::from);
        member.endpoint = request.user_endpoint.clone().or(member.endpoint);
        member.tags = request.client_tags.as_deref().map_or(member.tags, Arc::from);
        if request.rebalance_timeout_ms >= 0 {
            member.rebalance_timeout_ms = request.rebalance_timeout_ms;
        }
        member
    }
}

/// The reason why a request is invalid (`throwIfStreamsGroupHeartbeatRequestIsInvalid`).
fn defect(request: &StreamsGroupHeartbeatRequest) -> Option<&'static str> {
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let lengths = lists.map(|list| list.as_ref().map(Vec::len));
    let is_partial = lengths.contains(&None) && lengths != [None; 3];
    let mut ids = lists.into_iter().flatten().flatten();
    let has_long_id = ids.any(|ids| ids.subtopology_id.len() > ID_BYTES_MAX);
    Some(match request.member_epoch {
        _ if request.member_id.is_empty() => "MemberId can't be empty.",
        _ if request.group_id.is_empty() => "GroupId can't be empty.",
        _ if request.instance_id.as_deref() == Some("") => "InstanceId can't be empty.",
        _ if request.rack_id.as_deref() == Some("") => "RackId can't be empty.",
        0 if request.rebalance_timeout_ms < 0 => {
            "RebalanceTimeoutMs must be provided in first request."
        }
        0 if lengths != [Some(0); 3] => "The lists of tasks must be empty when (re-)joining.",
        0 if request.topology.is_none() => "Topology must be non-null when (re-)joining.",
        LEAVE_STATIC if request.instance_id.is_none() => "InstanceId can't be null.",
        ..LEAVE_STATIC => "MemberEpoch must be greater than or equal to -2.",
        _ if is_partial => "If one task-type is non-null, all must be non-null.",
        _ if has_long_id => "A subtopology id is too long.",
        epoch if epoch != 0 && request.topology.is_some() => {
            "Topology can only be provided when (re-)joining."
        }
        _ => return None,
    })
}
