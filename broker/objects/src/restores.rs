//! Runs a [restore](vltava_metadata::restore). Nothing here checks a permission.
//!
//! ```text
//!              every node                     the leader of group 0
//! Importing                                   appends the metadata of the point
//! Loading      loads and starts its founders  waits until all partitions have a leader
//! Recovering   ends its transactions          waits for that, and for the other replicas
//! ```
//!
//! **Invariant:** the source's store is only read, and only if this node's `store.restore.urls` allows it.
//!
//! The progress is in group 0 and in the logs, so each node continues after a crash. A step that fails is
//! reported and retried, and never skipped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_metadata::decide::ControlError;
use vltava_metadata::restore::{Phase, Restore};
use vltava_node::controller::Controller;
use vltava_remote::catalog::Wanted;
use vltava_remote::names::PointId;

use self::backup::Backup;
pub use self::copy::CopyStatus;
pub use self::driver::start_services;
pub use self::local::Restores;
pub use self::progress::{Report, ReportRestore, Status, report};
use crate::Objects;

mod backup;
mod copy;
mod driver;
mod error;
mod local;
mod progress;

/// The pause between two checks of the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a command waits for a node to apply the newest metadata.
const APPLY_WAIT: Duration = Duration::from_secs(5);

/// The options of `vltava restore start`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartRestore {
    pub url: String,
    pub at: Wanted,
    pub topics: Option<BTreeSet<String>>,
    pub accepts_incomplete: bool,
    #[serde(default)]
    pub accepts_unencrypted: bool,
}

/// What a restore would do.
#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
    pub restore: Restore,
    /// The data topics that it restores.
    pub topics: Vec<String>,
    /// The size of the logs that it loads, without their remote segments.
    pub bytes: u64,
}

/// Selects a point, and checks that this cluster can restore it. It changes nothing.
pub async fn plan(objects: &Objects, request: &StartRestore) -> Result<Plan, ControlError> {
    let (backup, restore) = choose(objects, request).await?;
    let restore = objects.controller.plan_restore(restore, &backup.source()?).await?;
    let (topics, bytes) = backup.content(request.topics.as_ref());
    Ok(Plan { restore, topics, bytes })
}

/// Selects a point, and starts to restore it. `controller` may have an audit event for that change.
pub async fn start(
    objects: &Objects,
    controller: &Controller,
    request: &StartRestore,
) -> Result<PointId, ControlError> {
    let (backup, restore) = choose(objects, request).await?;
    controller.start_restore(&restore, &backup.source()?).await?;
    tracing::info!(url = %restore.url, point = %restore.point, "started a restore");
    Ok(backup.point.id)
}

async fn choose(
    objects: &Objects,
    request: &StartRestore,
) -> Result<(Backup, Restore), ControlError> {
    let backup = Backup::choose(&objects.stores, request).await;
    let backup = backup.map_err(|error| ControlError::Request(error.to_string()))?;
    let restore = Restore {
        url: backup.url.to_string(),
        point: backup.point.id.serial.to_string(),
        time: backup.point.id.time,
        notes: backup.notes(request.topics.as_ref(), objects.policy.is_enforced),
        topics: request.topics.clone(),
        phase: Phase::Importing,
        is_encrypted: backup.point.key.is_some(),
    };
    Ok((backup, restore))
}

/// Asks all nodes for their progress. Returns `None` if no restore is in progress.
pub async fn status(objects: &Objects) -> Option<Status> {
    if !objects.metadata.is_restoring() {
        // Another node may just have started one. Without a leader, the local metadata must do.
        let _ = tokio::time::timeout(APPLY_WAIT, objects.controller.newest_image()).await;
    }
    Status::collect(objects).await
}

/// Puts the restored cluster into service, and waits until the running nodes accept records. Until then they
/// respond with an error that clients do not retry.
pub async fn finish(objects: &Objects, controller: &Controller) -> Result<(), ControlError> {
    controller.finish_restore().await?;
    tracing::info!("finished the restore");
    let image = objects.metadata.image();
    let has_applied = |(id, report): &(_, Option<Report>)| match report {
        Some(report) => report.applied >= image.applied,
        None => !objects.peers.is_alive(*id),
    };
    let applied = async {
        while !progress::ask_all(objects, &image).await.iter().all(has_applied) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(APPLY_WAIT, applied).await.is_err() {
        tracing::warn!(
            "a node has not applied the end of the restore yet, and may still reject records"
        );
    }
    Ok(())
}

/// The restore, if this node's metadata has it in this phase.
fn in_phase(objects: &Objects, phase: Phase) -> Option<Arc<Restore>> {
    objects.metadata.image().restore.clone().filter(|restore| restore.phase == phase)
}
