//! Groups: the permissions on them, and the requests to their coordinator on this node.

use std::sync::Arc;

use vltava_coordinator::group::request::ListFilter;
use vltava_coordinator::group::response::ListedGroup;
use vltava_coordinator::group::{GroupRequest, GroupShard};
use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_metadata::MetadataImage;
use vltava_metadata::image::OFFSETS_TOPIC;
use vltava_metadata::security::acl::{MIRRORED_ACLS, MIRRORED_QUOTAS};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::coordinator::context::Response;
use vltava_pipelines::moves_running_task;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId};

use crate::{Access, Endpoint, restoring};

/// A group on which the caller may perform the operation that it named. The group need not exist.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    pub(crate) access: &'a Access,
    pub(crate) id: &'a str,
}

impl Access {
    pub fn group<'a>(&'a self, operation: Operation, id: &'a str) -> Result<Group<'a>, ErrorCode> {
        self.check(operation, Resource::Group(id))?;
        if operation != Operation::Describe {
            self.check_if_ledger(id)?;
        }
        Ok(Group { access: self, id })
    }

    /// A mirror removes the ACLs and quotas that its groups list as copies. So a change to such a group also
    /// needs the permission to change ACLs, or quotas.
    fn check_if_ledger(&self, group: &str) -> Result<(), ErrorCode> {
        if group.starts_with(MIRRORED_ACLS) {
            self.metadata().check_even_in_dry_run(Operation::Alter, Resource::Cluster)
        } else if group.starts_with(MIRRORED_QUOTAS) {
            self.check(Operation::AlterConfigs, Resource::Cluster)
        } else {
            Ok(())
        }
    }

    /// The groups that this node coordinates. Errors: `COORDINATOR_LOAD_IN_PROGRESS`,
    /// `COORDINATOR_NOT_AVAILABLE`.
    pub fn list_groups(&self, filter: &ListFilter) -> Result<Vec<ListedGroup>, ErrorCode> {
        restoring::check_readable(&self.node, ErrorCode::CoordinatorLoadInProgress)?;
        let metadata = self.metadata();
        let sees_all = metadata.may(Operation::Describe, Resource::Cluster);
        let is_seen = |group: &ListedGroup| {
            sees_all || metadata.may(Operation::Describe, Resource::Group(&group.group_id))
        };
        let mut groups = Vec::new();
        for context in self.node.groups.contexts() {
            match context.read(|shard| shard.list(filter)) {
                Ok(listed) => groups.extend(listed.into_iter().filter(is_seen)),
                // Another node lists them.
                Err(ErrorCode::NotCoordinator) => {}
                Err(code) => return Err(code),
            }
        }
        Ok(groups)
    }

    /// Waits until the disk can accept `bytes` more for a group's records, or this node no longer coordinates
    /// the group.
    pub async fn wait_for_group_capacity(&self, group: &str, bytes: usize) {
        if !self.has_append_capacity(bytes)
            && let Ok(context) = self.node.groups.context_of(group)
        {
            context.partition().wait_for_capacity(bytes).await;
        }
    }
}

impl Group<'_> {
    /// Sends a request to the group's coordinator. When this returns, the decision is made; the response
    /// may come later. While a pipeline runs, only the pipeline itself can change its offsets: others get
    /// the same errors as for a group with members. Errors: `NOT_COORDINATOR`,
    /// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`.
    pub fn submit(&self, request: GroupRequest) -> Result<Response<GroupShard>, ErrorCode> {
        self.submit_in(None, request)
    }

    /// Like [`submit`](Self::submit), but only if this node has coordinated the group without interruption
    /// since it had this [epoch](Self::epoch).
    pub fn submit_in(
        &self,
        epoch: Option<LeaderEpoch>,
        request: GroupRequest,
    ) -> Result<Response<GroupShard>, ErrorCode> {
        restoring::check_group(&self.access.node, self.id, &request)?;
        let rejection = match &request {
            GroupRequest::OffsetCommit(commit) if commit.generation < 0 => {
                Some(ErrorCode::UnknownMemberId)
            }
            GroupRequest::CommitInTransaction(_) => Some(ErrorCode::UnknownMemberId),
            GroupRequest::OffsetDelete(_) => Some(ErrorCode::GroupSubscribedToTopic),
            GroupRequest::Delete => Some(ErrorCode::NonEmptyGroup),
            _ => None,
        };
        if let Some(code) = rejection
            && !self.access.caller.is_system()
            && let Some(pipeline) = self.access.node.pipelines.get(self.id)
            && (pipeline.is_running() || moves_running_task(&request, &pipeline))
        {
            return Err(code);
        }
        if matches!(&request, GroupRequest::OffsetCommit(commit) if commit.resets_pipeline()) {
            // Otherwise the caller could move the offsets back, and then fail to delete the state.
            self.access.check(Operation::Delete, Resource::Group(self.id))?;
        }
        let context = self.access.node.groups.context_of(self.id)?;
        let response = context.submit_in(epoch, self.access.sender(), (self.id.into(), request))?;
        self.access.note_accepted();
        Ok(response)
    }

    /// The newest metadata, for a coordinator that computes assignments.
    pub fn metadata(&self) -> Arc<MetadataImage> {
        self.access.node.metadata.image()
    }

    /// The epoch in which this node coordinates the group. Errors: those of [`submit`](Self::submit).
    pub fn epoch(&self) -> Result<LeaderEpoch, ErrorCode> {
        self.access.node.groups.context_of(self.id)?.epoch()
    }

    /// The partition of `__consumer_offsets` that has the group's offsets.
    pub fn offsets_partition(&self) -> Result<TransactionPartition, ErrorCode> {
        let unavailable = ErrorCode::CoordinatorNotAvailable;
        let partition = self.access.node.groups.partition_of(self.id).ok_or(unavailable)?;
        let image = self.access.node.metadata.image();
        let topic = image.topic(OFFSETS_TOPIC).ok_or(unavailable)?;
        Ok(TransactionPartition { topic: topic.name.clone(), id: topic.id, partition })
    }

    /// The node that coordinates it, and where clients reach that node.
    pub fn coordinator(&self) -> Result<(NodeId, Endpoint), ErrorCode> {
        let index = self.access.node.groups.partition_of(self.id);
        self.access.coordinator_at(OFFSETS_TOPIC, index)
    }
}
