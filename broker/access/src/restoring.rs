//! What clients cannot do during a restore.
//!
//! Before [`Phase::Ready`], reads get retriable errors. From then on clients can read and join groups, but
//! cannot change records or offsets. So a drill leaves the cluster as it was restored.

use vltava_coordinator::group::GroupRequest;
use vltava_metadata::restore::Phase;
use vltava_protocol::error_code::ErrorCode;

use super::Access;
use crate::Node;

/// Why a write is rejected with `POLICY_VIOLATION`.
pub const READ_ONLY: &str =
    "the cluster is being restored, and is read-only until `vltava restore finish`";

impl Access {
    /// Whether a restore has started and is not finished.
    pub fn is_restoring(&self) -> bool {
        self.node.metadata.is_restoring()
    }
}

/// Fails with `retriable` while the restored state may be incomplete.
pub(super) fn check_readable(node: &Node, retriable: ErrorCode) -> Result<(), ErrorCode> {
    if is_incomplete(node) { Err(retriable) } else { Ok(()) }
}

pub fn is_incomplete(node: &Node) -> bool {
    node.metadata.is_restoring() && node.metadata.image().is_restoring_before(Phase::Ready)
}

/// Rejects what would change the progress of a group. Consumers commit automatically, so the group would
/// otherwise skip the records that a drill has read.
pub(super) fn check_group(
    node: &Node,
    group: &str,
    request: &GroupRequest,
) -> Result<(), ErrorCode> {
    check_readable(node, ErrorCode::CoordinatorLoadInProgress)?;
    let is_change = matches!(
        request,
        GroupRequest::OffsetCommit(_)
            | GroupRequest::CommitInTransaction(_)
            | GroupRequest::OffsetDelete(_)
            | GroupRequest::Delete
            | GroupRequest::Share(_)
            | GroupRequest::AlterShareGroup(_)
    );
    if is_change && node.metadata.is_restoring() {
        // Most of these responses have no field for a message.
        tracing::warn!(group, reason = READ_ONLY, "rejecting a change to the offsets of a group");
        return Err(ErrorCode::PolicyViolation);
    }
    Ok(())
}
