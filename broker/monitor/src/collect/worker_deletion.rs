//! Deletes a worker unless a pipeline uses it. The controller cannot decide that, because pipelines in Rust
//! are not in the metadata. So the check asks all nodes, and misses a pipeline that starts in the meantime.

use std::collections::BTreeSet;

use vltava_access::Access;
use vltava_findings::text;
use vltava_metadata::decide::ControlError;
use vltava_metadata::security::{Operation, Resource};

use super::Collector;

/// Why a worker was not deleted.
#[derive(Debug)]
pub enum DeleteWorkerError {
    /// The caller does not have the Describe permission on the cluster.
    DescribeDenied,
    /// A pipeline uses the worker, or may use it. This is the message for the user.
    InUse(String),
    /// The change of the metadata has failed.
    Control(ControlError),
}

impl Collector {
    /// Deletes a worker through `access`, and returns the names of the pipelines that now wait for it.
    /// Without `force`, it fails if there may be any.
    pub async fn delete_worker(
        &self,
        access: &Access,
        name: &str,
        force: bool,
    ) -> Result<Vec<String>, DeleteWorkerError> {
        let (pipelines, is_complete) =
            pipelines_of(self, access, name).await.ok_or(DeleteWorkerError::DescribeDenied)?;
        let pipelines = Vec::from_iter(pipelines);
        let obstacle = match (pipelines.is_empty(), is_complete) {
            (false, _) => Some(format!(
                "is used by {}, which would wait for it",
                text::plain_list(&pipelines)
            )),
            (true, false) => {
                Some("may be used by a pipeline on a node that did not respond".to_owned())
            }
            (true, true) => None,
        };
        let exists = access.metadata().visible_worker(name).is_some();
        if let Some(obstacle) = obstacle.filter(|_| exists && !force) {
            return Err(DeleteWorkerError::InUse(format!("worker {name} {obstacle}")));
        }
        access.delete_worker(name).await.map_err(DeleteWorkerError::Control)?;
        Ok(pipelines)
    }
}

/// The pipelines that name a worker now, and whether all nodes have responded. Returns `None` unless the
/// caller may describe the cluster, and so see the names of all pipelines.
async fn pipelines_of(
    collector: &Collector,
    access: &Access,
    worker: &str,
) -> Option<(BTreeSet<String>, bool)> {
    let (reports, unanswered) = collector.pipeline_reports(None).await;
    let running = reports.into_iter().map(|report| report.status);
    let running =
        running.filter(|status| status.nodes.iter().any(|it| it.worker.as_deref() == Some(worker)));
    let metadata = access.metadata();
    let image = metadata.image(Operation::Describe, Resource::Cluster).ok()?;
    let declared = image.statements.iter().filter(|(_, it)| it.uses.workers.contains(worker));
    let names = running.map(|status| status.name).chain(declared.map(|(name, _)| name.clone()));
    Some((names.collect(), unanswered.is_empty()))
}
