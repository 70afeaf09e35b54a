//! Checks daily that the store still has the objects of the partitions that this node leads, and accepts
//! their loss for an operator.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_base::supervisor::Watchdog;
use vltava_metadata::ClusterVersion;
use vltava_metadata::decide::ControlError;
use vltava_node::partition::Partition;
use vltava_node::peer_request;
use vltava_protocol::ids::{NodeId, Offset};
use vltava_remote::pack::PartitionKey;
use vltava_remote::upkeep;
use vltava_remote::upload::Leader;
use vltava_storage::remote_index::RemoteSegment;

use super::leader::Led;
use super::losses::view_of;
use super::until_active;
use crate::Objects;

const DAY_MS: i64 = 86_400_000;
/// The pause between two rounds. Each one repeats the checks that have failed or found a bad object.
const INTERVAL: Duration = Duration::from_secs(30);

peer_request!(65, CanRebuild -> bool, Duration::from_mins(1));

/// Asks whether a replica can build the object with this offset again. It needs cluster version 7.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CanRebuild {
    of: PartitionKey,
    offset: Offset,
}

peer_request!(66, LocalOffsets -> (Offset, Offset), Duration::from_secs(10));

/// Asks for the start and the end of the records on the disk of a replica. It needs cluster version 7.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LocalOffsets {
    of: PartitionKey,
}

/// It never returns.
pub(super) async fn run(objects: Arc<Objects>, watchdog: Watchdog) {
    until_active(&objects).await;
    let mut passed_ms = HashMap::<PartitionKey, i64>::new();
    let found = &objects.tiering.failed_checks;
    loop {
        tokio::time::sleep(INTERVAL).await;
        super::losses::retry_downloads(&objects).await;
        let mut due = Led::all(&objects);
        let now_ms = objects.clock.steady().0;
        passed_ms.retain(|_, at| now_ms - *at < DAY_MS);
        due.retain(|led| !passed_ms.contains_key(&led.key()) && !led.view().remote.is_empty());
        let keys: HashSet<_> = due.iter().map(Led::key).collect();
        found.lock().retain(|key, _| keys.contains(key));
        for led in due {
            let _pass = watchdog.pass();
            let key = led.key();
            let partition = led.partition.tp();
            let suspect = found.lock().get(&key).map(|(segment, _)| *segment);
            match upkeep::check(&led, &objects.tiering.stores(), suspect).await {
                Ok(None) => {
                    passed_ms.insert(key, now_ms);
                    found.lock().remove(&key);
                }
                Ok(Some((segment, error))) => {
                    tracing::error!(%partition, %error, "a remote segment is missing or damaged");
                    found.lock().insert(key, (segment, error));
                }
                Err(error) => {
                    tracing::warn!(%partition, %error, "cannot check the remote segments");
                    objects
                        .partitions
                        .log_dir()
                        .note_failure("check remote segments", 4 * INTERVAL);
                }
            }
        }
    }
}

/// Gives up the records of the remote segment that contains `offset`, and returns it. Fails unless this node
/// leads the partition, all stores confirm that they have no intact copy, and no running replica can upload
/// the object again.
pub async fn accept_loss(
    objects: &Arc<Objects>,
    partition: Arc<Partition>,
    offset: Offset,
) -> Result<RemoteSegment, ControlError> {
    // Old metadata may lack a source that has the object.
    if objects.controller.newest_image().await?.is_restoring() {
        return Err(ControlError::Restoring);
    }
    check_followers(objects, &partition, offset).await.map_err(ControlError::Request)?;
    let led = Led { objects: objects.clone(), partition };
    let lost = upkeep::accept_loss(&led, &objects.tiering.stores(), offset).await;
    let lost = lost.map_err(|error| ControlError::Request(error.to_string()))?;
    tracing::warn!(
        partition = %led.partition.tp(), from = %lost.base_offset, to = %lost.end_offset,
        "accepted the loss of a remote segment"
    );
    Ok(lost)
}

/// Fails if a running follower can build the object with `offset` again, or does not respond.
async fn check_followers(
    objects: &Objects,
    partition: &Partition,
    offset: Offset,
) -> Result<(), String> {
    if objects.metadata.image().version < ClusterVersion::V7 {
        return Ok(());
    }
    let request = CanRebuild { of: partition.remote_key(), offset };
    let mut hosts = partition.nodes();
    hosts.retain(|id| *id != objects.node_id && objects.peers.is_alive(*id));
    for id in hosts {
        let response = objects.peers.ask(id, &request).await;
        if response.map_err(|error| format!("cannot ask node {id} for its records: {error}"))? {
            return Err(format!(
                "node {id} still has the records of this object, so they are not lost; `vltava doctor` says \
                 if it cannot upload them again"
            ));
        }
    }
    Ok(())
}

/// The offsets on the disks of all running replicas, sorted by node. Fails if one does not respond.
pub async fn offsets_of_replicas(
    objects: &Objects,
    partition: &Partition,
) -> Result<Vec<(NodeId, Range<Offset>)>, String> {
    let request = LocalOffsets { of: partition.remote_key() };
    let mut found = Vec::new();
    for id in partition.nodes() {
        let (start, end) = if id == objects.node_id {
            local_offsets(objects, request)
        } else if objects.metadata.image().version >= ClusterVersion::V7
            && objects.peers.is_alive(id)
        {
            let response = objects.peers.ask(id, &request).await;
            response.map_err(|error| format!("cannot ask node {id} for its records: {error}"))?
        } else {
            continue;
        };
        found.push((id, start..end));
    }
    found.sort_unstable_by_key(|(id, _)| *id);
    Ok(found)
}

/// Handles [`LocalOffsets`].
pub fn local_offsets(objects: &Objects, request: LocalOffsets) -> (Offset, Offset) {
    view_of(objects, request.of)
        .map_or((Offset::ZERO, Offset::ZERO), |view| (view.local_start(), view.high_watermark))
}

/// Handles [`CanRebuild`].
pub async fn can_rebuild(objects: &Arc<Objects>, request: CanRebuild) -> bool {
    let CanRebuild { of, offset } = request;
    let Some(partition) = objects.partitions.get_by_id(of.topic, of.partition) else {
        return false;
    };
    let segment = partition.view().remote.find(offset).filter(|it| !it.is_lost);
    let Some(segment) = segment else { return false };
    let replica = Led { objects: objects.clone(), partition };
    upkeep::can_rebuild(&replica, segment).await
}
