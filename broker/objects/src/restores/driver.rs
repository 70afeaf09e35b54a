//! The task that takes this node through the phases of a restore. A cluster is restored at most once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use vltava_metadata::restore::{Phase, Restore};
use vltava_node::coordinator::settle::settle_transactions;
use vltava_node::partitions::restoring::Unloaded;
use vltava_remote::load::Loader;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::Interrupted;
use vltava_storage::log::PartitionLog;

use super::backup::Backup;
use super::error::RestoreError;
use super::progress::Status;
use super::{POLL_INTERVAL, copy, in_phase};
use crate::Objects;

/// Starts the services, which wait for a restore. Its status shows whether they make progress.
pub fn start_services(objects: &Arc<Objects>) {
    objects.supervisor.run("restore a backup", objects, |objects, _| async move {
        if let Err(error) = run(&objects).await {
            objects.restores.note_failure(&error);
        }
    });
    objects
        .supervisor
        .run("copy the remote segments of a restore", objects, |objects, _| copy::run(objects));
}

async fn run(objects: &Arc<Objects>) -> Result<(), RestoreError> {
    let loader = &objects.metadata;
    let restores = &objects.restores;
    loader.until(|| loader.image().is_restoring_before(Phase::Ready)).await;
    while loader.image().is_restoring_before(Phase::Loading) {
        restores.retry(|| import(objects)).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // A starting node may still be replaying a restore that has ended long ago.
    restores.retry(|| catch_up(objects)).await?;
    if let Some(restore) = in_phase(objects, Phase::Loading) {
        load(objects, &restore).await?;
    }
    restores.is_loaded.store(true, Ordering::Relaxed);
    while loader.image().is_restoring_before(Phase::Ready) {
        restores.retry(|| advance(objects)).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn catch_up(objects: &Objects) -> Result<(), RestoreError> {
    objects.controller.newest_image().await?;
    Ok(())
}

async fn import(objects: &Objects) -> Result<(), RestoreError> {
    if objects.controller.group_zero().leadership().is_leader
        && let Some(restore) = in_phase(objects, Phase::Importing)
    {
        let source = Backup::read(&objects.stores, &restore).await?.source()?;
        objects.controller.import(&source).await?;
    }
    Ok(())
}

/// Loads the founders on this node, and starts them. It must run only once, because a log can be opened only
/// once. The phase cannot end meanwhile, since they have no leader.
async fn load(objects: &Arc<Objects>, restore: &Restore) -> Result<(), RestoreError> {
    let restores = &objects.restores;
    let owned = objects.clone();
    let list = move || {
        let mut unloaded = Vec::new();
        owned.metadata.repeat_after(|image| unloaded = owned.partitions.unloaded(image));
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
    let backup = Arc::new(restores.retry(|| Backup::read(&objects.stores, restore)).await?);
    let mut targets = Vec::new();
    for founder in &unloaded {
        let log = restores.retry(|| open(objects, founder)).await?;
        targets.push(backup.target(founder.key, log));
    }
    let queue = objects.partitions.log_dir().queue.clone();
    let loader = restores.loader.get_or_init(|| Loader::new(queue, targets));
    let logs = restores.retry(|| fill(objects, loader.clone(), backup.clone())).await?;
    let owned = objects.clone();
    let start =
        move || owned.metadata.repeat_after(|image| owned.partitions.start_loaded(image, logs));
    restores.run_blocking(start).await?;
    tracing::info!(partitions = unloaded.len(), "loaded the partitions from the backup");
    Ok(())
}

async fn open(objects: &Objects, founder: &Unloaded) -> Result<PartitionLog, RestoreError> {
    let log_dir = objects.partitions.log_dir().clone();
    let owned = founder.clone();
    let opened = objects.restores.run_blocking(move || owned.open(&log_dir)).await?;
    opened.map_err(|error| RestoreError::Open(founder.tp.clone(), Box::new(error)))
}

async fn fill(
    objects: &Arc<Objects>,
    loader: Arc<Loader>,
    backup: Arc<Backup>,
) -> Result<BTreeMap<PartitionKey, PartitionLog>, RestoreError> {
    let owned = objects.clone();
    let work = async move {
        loader.run(&owned.restores, &*backup.store, &backup.point.packs, backup.point.key).await
    };
    Ok(objects.stores.threads.run(Box::pin(work)).await.map_err(|_| Interrupted)??)
}

/// Continues to end the local transactions. The leader of group 0 also ends a phase whose work is complete.
async fn advance(objects: &Objects) -> Result<(), RestoreError> {
    *objects.restores.settled.lock() =
        settle_transactions(&objects.metadata, &objects.transactions);
    if objects.controller.group_zero().leadership().is_leader
        && let Some(status) = Status::collect(objects).await
        && status.is_phase_complete()
    {
        objects.controller.advance_restore(status.restore.phase).await?;
        tracing::info!(phase = ?status.restore.phase, "a phase of the restore is complete");
    }
    Ok(())
}
