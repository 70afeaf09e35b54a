//! The task that takes this node through the phases of a restore. A cluster is restored at most once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use vltava_metadata::restore::{Phase, Restore};
use vltava_remote::load::Loader;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::Interrupted;
use vltava_storage::log::PartitionLog;

use super::backup::Backup;
use super::error::RestoreError;
use super::progress::Status;
use super::{POLL_INTERVAL, copy, in_phase};
use crate::Node;
use crate::coordinator::settle::settle_transactions;
use crate::partitions::restoring::Unloaded;

/// Starts the services, which wait for a restore. Its status shows whether they make progress.
pub fn start_services(node: &Arc<Node>) {
    node.supervisor.run("restore a backup", node, |node, _| async move {
        if let Err(error) = run(&node).await {
            node.restores.note_failure(&error);
        }
    });
    node.supervisor.run("copy the remote segments of a restore", node, |node, _| copy::run(node));
}

async fn run(node: &Arc<Node>) -> Result<(), RestoreError> {
    let Node { follower, restores, .. } = &**node;
    follower.until(|| follower.image().is_restoring_before(Phase::Ready)).await;
    while follower.image().is_restoring_before(Phase::Loading) {
        restores.retry(|| import(node)).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // A starting node may still be replaying a restore that has ended long ago.
    restores.retry(|| catch_up(node)).await?;
    if let Some(restore) = in_phase(node, Phase::Loading) {
        load(node, &restore).await?;
    }
    restores.is_loaded.store(true, Ordering::Relaxed);
    while follower.image().is_restoring_before(Phase::Ready) {
        restores.retry(|| advance(node)).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn catch_up(node: &Node) -> Result<(), RestoreError> {
    node.controller.newest_image().await?;
    Ok(())
}

async fn import(node: &Node) -> Result<(), RestoreError> {
    if node.controller.group_zero().leadership().is_leader
        && let Some(restore) = in_phase(node, Phase::Importing)
    {
        let source = Backup::read(&node.stores, &restore).await?.source()?;
        node.controller.import(&source).await?;
    }
    Ok(())
}

/// Loads the founders on this node, and starts them. It must run only once, because a log can be opened only
/// once. The phase cannot end meanwhile, since they have no leader.
async fn load(node: &Arc<Node>, restore: &Restore) -> Result<(), RestoreError> {
    let (restores, owned) = (&node.restores, node.clone());
    let list = move || {
        let mut unloaded = Vec::new();
        owned.follower.repeat_after(|image| unloaded = owned.partitions.unloaded(image));
        unloaded
    };
    let unloaded = restores.run_blocking(list).await?;
    if unloaded.is_empty() {
        return Ok(());
    }
    if restores.has_opened_logs.swap(true, Ordering::Relaxed) {
        return Err(Interrupted.into());
    }
    tracing::info!(partitions = unloaded.len(), "loading partitions from the backup");
    let backup = Arc::new(restores.retry(|| Backup::read(&node.stores, restore)).await?);
    let mut targets = Vec::new();
    for founder in &unloaded {
        let log = restores.retry(|| open(node, founder)).await?;
        targets.push(backup.target(founder.key, log));
    }
    let queue = node.partitions.log_dir().queue.clone();
    let loader = restores.loader.get_or_init(|| Loader::new(queue, targets));
    let logs = restores.retry(|| fill(node, loader.clone(), backup.clone())).await?;
    let owned = node.clone();
    let start =
        move || owned.follower.repeat_after(|image| owned.partitions.start_loaded(image, logs));
    restores.run_blocking(start).await?;
    tracing::info!(partitions = unloaded.len(), "loaded the partitions from the backup");
    Ok(())
}

async fn open(node: &Node, founder: &Unloaded) -> Result<PartitionLog, RestoreError> {
    let (log_dir, owned) = (node.partitions.log_dir().clone(), founder.clone());
    let opened = node.restores.run_blocking(move || owned.open(&log_dir)).await?;
    opened.map_err(|error| RestoreError::Open(founder.tp.clone(), Box::new(error)))
}

async fn fill(
    node: &Arc<Node>,
    loader: Arc<Loader>,
    backup: Arc<Backup>,
) -> Result<BTreeMap<PartitionKey, PartitionLog>, RestoreError> {
    let owned = node.clone();
    let work = async move {
        loader.run(&owned.restores, &*backup.store, &backup.point.packs, backup.point.key).await
    };
    Ok(node.stores.threads.run(Box::pin(work)).await.map_err(|_| Interrupted)??)
}

/// Continues to end the local transactions. The leader of group 0 also ends a phase whose work is complete.
async fn advance(node: &Node) -> Result<(), RestoreError> {
    *node.restores.settled.lock() = settle_transactions(&node.follower, &node.transactions);
    if node.controller.group_zero().leadership().is_leader
        && let Some(status) = Status::collect(node).await
        && status.is_phase_complete()
    {
        node.controller.advance_restore(status.restore.phase).await?;
        tracing::info!(phase = ?status.restore.phase, "a phase of the restore is complete");
    }
    Ok(())
}
