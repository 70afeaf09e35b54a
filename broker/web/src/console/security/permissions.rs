//! The visitor's access to the metadata that has users, ACLs and quotas.

use std::sync::Arc;

use serde::Serialize;
use vltava_access::{Access, Metadata};
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::MetadataImage;
use vltava_metadata::security::{Operation, Policy, Resource};

use crate::console::context::RequestContext;
use crate::console::error::ApiError;

const USERS_HIDDEN: &str = "To see users and ACLs, you need permission to describe the cluster.";
const QUOTAS_HIDDEN: &str = "To see quotas, you need permission to describe the settings of the \
    cluster (describe-configs).";

/// How this node applies ACLs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Enforcement {
    /// It has no authorizer.
    Off,
    /// It only logs what they would reject.
    DryRun,
    On,
}

impl Enforcement {
    pub(super) fn of(access: &Access) -> Self {
        match (access.has_authorizer(), access.rejects()) {
            (false, _) => Self::Off,
            (true, false) => Self::DryRun,
            (true, true) => Self::On,
        }
    }
}

/// The policy of this node, as it is without a dry run.
pub(super) fn strict_policy(access: &Access) -> Policy {
    Policy { is_dry_run: false, ..Policy::of(access.config()) }
}

/// Whether to offer changes to users and ACLs. A rejection is neither logged nor audited.
pub(super) fn may_change_security(cx: &RequestContext) -> bool {
    let access = cx.access();
    let policy = strict_policy(cx.access());
    let metadata = Metadata::new(access.login_metadata(), access.caller(), &policy);
    cx.check_changes().is_ok() && metadata.may(Operation::Alter, Resource::Cluster)
}

/// The metadata, for reading its users and ACLs.
pub(super) fn users_and_acls(access: &Access) -> Result<Arc<MetadataImage>, ApiError> {
    image(access, Operation::Describe).ok_or(ApiError::Forbidden(USERS_HIDDEN))
}

/// The same, for the preview of a change to them.
pub(super) fn users_and_acls_to_change(access: &Access) -> Result<Arc<MetadataImage>, ApiError> {
    access.check_security().map_err(|_| ApiError::denied())?;
    users_and_acls(access)
}

/// The metadata, for reading its quotas.
pub(super) fn quotas(access: &Access) -> Result<Arc<MetadataImage>, ApiError> {
    image(access, Operation::DescribeConfigs).ok_or(ApiError::Forbidden(QUOTAS_HIDDEN))
}

fn image(access: &Access, operation: Operation) -> Option<Arc<MetadataImage>> {
    access.metadata().image(operation, Resource::Cluster).ok().cloned().map(Arc::new)
}

/// Runs `work` on the blocking pool, with the visitor's permissions.
pub(super) async fn blocking<T: Send + 'static>(
    cx: &RequestContext,
    work: impl FnOnce(&Access) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let access = cx.access().clone();
    spawn_blocking(move || work(&access)).await.map_err(|error| {
        tracing::error!(%error, "cannot process a request for users, ACLs or quotas");
        ApiError::Unavailable("The node cannot process this request: see its log.".to_owned())
    })
}
