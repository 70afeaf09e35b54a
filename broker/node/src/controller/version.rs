//! Finalizes a cluster version, in the steps that [`vltava_metadata::decide::version`] describes.

use std::sync::Arc;

use tokio::task::JoinSet;
use vltava_base::tasks;
use vltava_metadata::ClusterVersion;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::version::{VersionRejection, finalize, is_raise};
use vltava_protocol::ids::NodeId;
use vltava_storage::node::MetadataReplica;

use super::Controller;
use crate::log_dir::version_file::VersionFile;
use crate::peers::messages::StoreVersion;
use crate::peers::request::PeerError;

impl Controller {
    /// Raises the cluster version. With `validate_only`, only checks that all members are running and support
    /// it. It is not an error if the cluster has that version already.
    pub async fn finalize(
        &self,
        version: ClusterVersion,
        validate_only: bool,
    ) -> Result<(), ControlError> {
        // The audit event belongs to the last change.
        let image = self.auditing(Vec::new()).newest_image().await?;
        let members = &image.controllers.members;
        let is_raise = is_raise(&image, version)?;
        if is_raise {
            // Checked first, so that one node that is down does not keep the others from going back.
            let checked =
                self.ask_all(members, StoreVersion { version, validate_only: true }).await;
            checked.map_err(|reasons| VersionRejection::NotReady(version, reasons))?;
        }
        if validate_only {
            return Ok(());
        }
        if is_raise {
            let stored =
                self.ask_all(members, StoreVersion { version, validate_only: false }).await;
            stored.map_err(|reasons| VersionRejection::Interrupted(version, reasons))?;
        }
        match self.change(|image| vec![finalize(image, version, members)]).await {
            Err(error) if is_raise => {
                return Err(VersionRejection::Interrupted(version, error.to_string()).into());
            }
            changed => changed?.remove(0)?,
        }
        if is_raise {
            tracing::info!(%version, "finalized the cluster version");
        }
        Ok(())
    }

    /// Raises this node's file `version` to that of the cluster. It is lower after a restore from a backup.
    pub(super) async fn store_version(&self, version: ClusterVersion) {
        let file = self.partitions.log_dir().version.clone();
        if file.cluster_version() < version
            && let Err(error) = (StoreVersion { version, validate_only: false }).execute(file).await
        {
            tracing::warn!(error, "cannot store the cluster version");
            self.note_failure("store the cluster version");
        }
    }

    /// Executes the request on all members at once. The error has the reason of each that did not.
    async fn ask_all(
        &self,
        members: &[MetadataReplica],
        request: StoreVersion,
    ) -> Result<(), String> {
        let mut asking = JoinSet::new();
        for node in members.iter().map(|member| NodeId(member.node)) {
            let peers = self.peers.clone();
            let file = self.partitions.log_dir().version.clone();
            asking.spawn(async move {
                let rejected = |reason: String| format!("node {node}: {reason}");
                let response = if node == peers.own_id() {
                    request.execute(file).await.map_err(rejected)
                } else {
                    peers.ask(node, &request).await.map_err(|error| match error {
                        PeerError::Rejected(rejection) => rejected(rejection.reason),
                        PeerError::NoResponse(error) => {
                            format!("node {node} does not respond ({error})")
                        }
                    })
                };
                response.err()
            });
        }
        let mut reasons: Vec<_> = asking.join_all().await.into_iter().flatten().collect();
        reasons.sort_unstable();
        if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
    }
}

impl StoreVersion {
    /// Executes the request on this node. The error is the reason for the operator.
    pub async fn execute(self, file: Arc<VersionFile>) -> Result<(), String> {
        if self.validate_only {
            return VersionFile::check_supported(self.version).map_err(|error| error.to_string());
        }
        let version = self.version;
        let is_higher = version > file.cluster_version();
        let raised = tasks::spawn_blocking(move || file.raise(version)).await;
        raised.map_err(|panic| panic.to_string())?.map_err(|error| error.to_string())?;
        if is_higher {
            tracing::info!(
                %version, "stored the cluster version; older releases now reject this directory"
            );
        }
        Ok(())
    }
}
