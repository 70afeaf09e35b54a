//! The requests to the nodes for one restore point.
//!
//! ```text
//! Prepare ─> controller's turn ─> Freeze ─> the instant ─> Thaw ─> cut::decide ─> Upload, Poll ... ─> End
//! ```
//!
//! A node that fails makes only its own partitions stale.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use vltava_metadata::MetadataImage;
use vltava_protocol::ids::NodeId;
use vltava_storage::ids::ReplicaId;

use super::chain::{Chain, Cut, Unwritten, is_saved};
use super::needed::Needed;
use super::{Coordinator, Role};
use crate::agent::{Request, Response, Uploaded};
use crate::cluster::{BackupError, Turn};
use crate::cut::decide;
use crate::names::{BACKUP, Serial};
use crate::pack::{PartitionKey, Position};

/// How often the cut of one partition or a request for an upload is tried, and the pause between two tries.
const TRIES_MAX: u32 = 3;
const PAUSE: Duration = Duration::from_secs(3);
/// The most cuts for one point. While leaders move, each cut may lack other partitions.
const CUTS_MAX: u32 = 10;
/// How long changes of the metadata wait for new partitions to elect leaders, and then at most for `Prepare`.
const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// An upload that stores no pack for this long has failed. The store's deadlines are shorter, but a read from
/// a disk has none.
const STALL_MS_MAX: i64 = 900_000;
/// The number of serials that a cut reserves: for its interim points, and then for its final one.
const POINTS_PER_CUT_MAX: u64 = 100;

/// The result of an upload.
pub(super) struct Taken {
    pub(super) point: Unwritten,
    /// Why the point is incomplete.
    pub(super) problem: Option<String>,
    /// Whether all partitions with a proven position were saved.
    pub(super) is_uploaded: bool,
}

/// Takes a cut, and uploads what `chain` lacks of it. Only the last try may leave out partitions.
pub(super) async fn take(
    cx: &Coordinator<'_>,
    chain: &Chain,
    role: Role,
) -> Result<Taken, BackupError> {
    let mut misses = Misses::default();
    let mut awaits_elections = false;
    loop {
        let id = cx.cluster.random();
        let nodes = cx.cluster.nodes();
        let problems = Mutex::default();
        let uploads = Mutex::default();
        let attempt = Attempt { cx, chain, role, id, problems, uploads };
        let cut = attempt.cut(&nodes, awaits_elections).await;
        let missing = cut.as_ref().map_or_else(|_| vec![PartitionKey::METADATA], Cut::unproven);
        let is_last = misses.record(&missing);
        if is_last && let Ok(cut) = &cut {
            return Ok(attempt.upload(cut, &nodes).await);
        }
        attempt.ask_all(&nodes, &Request::End { attempt: id }).await;
        match cut {
            Ok(_) => awaits_elections |= missing.iter().any(|key| !chain.knows(*key)),
            Err(error) if is_last => return Err(error),
            Err(_) => {}
        }
        cx.cluster.sleep(PAUSE).await;
    }
}

/// Counts the cuts for one point, and how many of them have lacked each partition.
#[derive(Default)]
struct Misses {
    cuts: u32,
    partitions: BTreeMap<PartitionKey, u32>,
}

impl Misses {
    /// Counts a cut, and returns whether it is the last one.
    fn record(&mut self, missing: &[PartitionKey]) -> bool {
        self.cuts += 1;
        for key in missing {
            *self.partitions.entry(*key).or_default() += 1;
        }
        missing.is_empty()
            || self.cuts == CUTS_MAX
            || self.partitions.values().any(|count| *count == TRIES_MAX)
    }
}

struct Attempt<'a> {
    cx: &'a Coordinator<'a>,
    chain: &'a Chain,
    role: Role,
    id: u64,
    /// The first failure of each node.
    problems: Mutex<BTreeMap<NodeId, String>>,
    uploads: Mutex<BTreeMap<NodeId, Uploaded>>,
}

impl Attempt<'_> {
    async fn cut(&self, nodes: &[NodeId], awaits_elections: bool) -> Result<Cut, BackupError> {
        let cluster = self.cx.cluster;
        let attempt = self.id;
        let mut cuts = self.cx.cuts.lock().await;
        let mut turn = None;
        if awaits_elections {
            // If topics are created all the time, each cut would otherwise find one without a leader.
            turn = Some(cluster.turn().await.map_err(BackupError::Metadata)?);
            cluster.sleep(ELECTION_WAIT).await;
        }
        let excluded: BTreeSet<_> =
            cluster.image().topics().filter(|it| !is_saved(it)).map(|it| it.id).collect();
        let prepare = Request::Prepare {
            attempt,
            saved: self.chain.state.positions.clone().into_iter().collect(),
            excluded: excluded.iter().copied().collect(),
        };
        let asks = self.ask_all(nodes, &prepare).boxed();
        let mut responses = match select(asks, cluster.sleep(ELECTION_WAIT)).await {
            Either::Left((responses, _)) => responses,
            Either::Right(((), asks)) => {
                // A slow node must not delay changes of the metadata.
                turn = None;
                asks.await
            }
        };
        let reachable: Vec<_> = responses.keys().copied().collect();
        responses.retain(|_, response| *response == Response::Done);
        let prepared: Vec<_> = responses.into_keys().collect();

        let Turn { image, epoch, guard } = match turn {
            Some(turn) => turn,
            None => cluster.turn().await.map_err(BackupError::Metadata)?,
        };
        if image.is_restoring() {
            return Err(BackupError::Restoring);
        }
        let frozen = self.freeze(&prepared).await;
        let time = cluster.now();
        let retention_ms = cluster.settings().retention_ms;
        let serial = Serial { token: *self.cx.token.lock(), counter: *cuts * POINTS_PER_CUT_MAX };
        *cuts += 1;
        // Group 0 is frozen too, so changes of the metadata need not wait for the slowest node to thaw.
        drop(guard);
        let mut thawed = BTreeMap::new();
        for (node, response) in self.ask_all(&reachable, &Request::Thaw { attempt }).await {
            let Response::Thawed(mut response) = response else { continue };
            if !frozen.contains(&node) {
                response.reports.clear();
                self.note(node, "it has not responded within backup.freeze.max.ms");
            }
            thawed.insert(node, response);
        }

        let mut positions = decide(&thawed, &|key, replica| is_assigned(&image, key, replica));
        // No node has prepared a topic whose `backup.enable` was set in the meantime.
        positions.retain(|key, _| {
            !excluded.contains(&key.topic)
                || image.topic_by_id(key.topic).is_none_or(|it| !is_saved(it))
        });
        match positions.get(&PartitionKey::METADATA) {
            Some((_, at)) if at.epoch == epoch && at.end_offset == image.applied => {
                let needed = self.protect_segments(&image, &positions);
                let cipher = self.cx.cipher(self.chain, &image)?;
                Ok(Cut { serial, time, retention_ms, image, cipher, positions, needed })
            }
            _ => {
                Err(BackupError::NoCut(self.explain("the metadata log has no confirmed position")))
            }
        }
    }

    /// Keeps the remote segments of a cut from being deleted. The caller still has the lock of the cuts.
    fn protect_segments(
        &self,
        image: &MetadataImage,
        positions: &BTreeMap<PartitionKey, (NodeId, Position)>,
    ) -> Arc<Needed> {
        let mut needed = Needed::default();
        for (key, (_, position)) in positions {
            if image.topic_by_id(key.topic).is_some_and(|it| it.was_tiered && is_saved(it)) {
                needed.include(*key, position);
            }
        }
        self.cx.recent_cuts().add(needed)
    }

    /// Returns the nodes that have responded in time. The rest of the limit is left for `Thaw` to arrive.
    async fn freeze(&self, nodes: &[NodeId]) -> BTreeSet<NodeId> {
        let max_ms = self.cx.cluster.settings().freeze_max_ms;
        let request = Request::Freeze { attempt: self.id, max_ms };
        let asks: FuturesUnordered<_> =
            nodes.iter().map(|node| self.ask(*node, &request)).collect();
        let deadline = self.cx.cluster.sleep(Duration::from_millis(max_ms) * 4 / 5);
        let responses: Vec<_> = asks.take_until(deadline).boxed().collect().await;
        responses.into_iter().flatten().filter(|it| it.1 == Response::Done).map(|it| it.0).collect()
    }

    async fn upload(&self, cut: &Cut, nodes: &[NodeId]) -> Taken {
        let mut parts = BTreeMap::<NodeId, Vec<_>>::new();
        for key in cut.wanted() {
            if let Some((node, position)) = cut.positions.get(&key) {
                parts.entry(*node).or_default().push((key, *position));
            }
        }
        let nodes: Vec<_> =
            nodes.iter().map(|node| self.finish_on(cut, *node, parts.remove(node))).collect();
        let mut number = 0;
        select(pin!(join_all(nodes)), pin!(self.write_interim_points(cut, &mut number))).await;
        let point = self.chain.extended(cut, &self.uploads.lock(), number);
        let stale = &point.chain.state.stale;
        let problem = stale.first().map(|key| {
            let is_proven = cut.positions.contains_key(key);
            let what = if is_proven {
                "was not uploaded"
            } else {
                "has no confirmed leader, or has thawed after backup.freeze.max.ms"
            };
            self.explain(&format!("{} {what} (stale partitions: {})", cut.name(*key), stale.len()))
        });
        let is_uploaded = !stale.iter().any(|key| cut.positions.contains_key(key));
        Taken { point, problem, is_uploaded }
    }

    /// Uploads the part of one node, and ends the attempt there. Other nodes may take hours longer.
    async fn finish_on(
        &self,
        cut: &Cut,
        node: NodeId,
        part: Option<Vec<(PartitionKey, Position)>>,
    ) {
        if let Some(part) = part {
            self.upload_on(cut, node, part).await;
        }
        self.ask(node, &Request::End { attempt: self.id }).await;
    }

    /// Follows the upload of one node until it ends, or the node fails.
    async fn upload_on(&self, cut: &Cut, node: NodeId, part: Vec<(PartitionKey, Position)>) {
        let attempt = self.id;
        let prefix = format!("{BACKUP}{}/packs/{attempt:016x}-{node}-", self.chain.generation(cut));
        let mut request = Request::Upload { attempt, prefix, cut: part, key: cut.cipher.key() };
        let mut failures = 0;
        let mut progressed_ms = self.cx.cluster.steady_ms();
        while failures < TRIES_MAX {
            let Some((_, response)) = self.ask(node, &request).await else {
                failures += 1;
                self.cx.cluster.sleep(PAUSE).await;
                continue;
            };
            let Response::Uploaded(newer) = response else { return };
            if let Some((key, reason)) = newer.failed.first() {
                self.problems.lock().insert(node, format!("{}: {reason}", cut.name(*key)));
            }
            let now_ms = self.cx.cluster.steady_ms();
            if !newer.packs.is_empty() {
                progressed_ms = now_ms;
            }
            let mut uploads = self.uploads.lock();
            uploads.entry(node).or_default().update(newer);
            let stored = uploads.values().flat_map(|it| &it.packs).map(|it| it.bytes).sum();
            let total = uploads.values().map(|it| it.total_bytes).sum();
            self.cx.status_of(self.role).upload = Some((stored, total));
            if uploads[&node].is_done {
                return;
            }
            if now_ms - progressed_ms > STALL_MS_MAX {
                self.note(node, "its upload has stalled: check its disk");
                return;
            }
            request = Request::Poll { attempt, known_packs: uploads[&node].packs.len() };
            failures = 0;
        }
    }

    /// Records the partitions that are saved so far, because a restart of this node would otherwise lose an
    /// upload of hours. These points have the same predecessor as the final one. It never returns.
    async fn write_interim_points(&self, cut: &Cut, number: &mut u64) {
        let mut recorded = 0;
        while *number + 1 < POINTS_PER_CUT_MAX {
            self.cx.cluster.sleep(self.cx.cluster.settings().interim_interval).await;
            let saved: usize = self.uploads.lock().values().map(|it| it.saved.len()).sum();
            if saved > recorded {
                let point = self.chain.extended(cut, &self.uploads.lock(), *number);
                *number += 1;
                match self.cx.write(&point).await {
                    Ok(_) => recorded = saved,
                    Err(error) => tracing::warn!(%error, "cannot record the progress of a backup"),
                }
            }
        }
        pending::<()>().await;
    }

    async fn ask_all(&self, nodes: &[NodeId], request: &Request) -> BTreeMap<NodeId, Response> {
        let asks: Vec<_> = nodes.iter().map(|node| self.ask(*node, request)).collect();
        join_all(asks).await.into_iter().flatten().collect()
    }

    async fn ask(&self, node: NodeId, request: &Request) -> Option<(NodeId, Response)> {
        let response = self.cx.cluster.ask(node, request.clone()).await;
        if let Ok(Response::Failed(problem)) | Err(problem) = &response {
            self.note(node, problem);
        }
        Some((node, response.ok()?))
    }

    fn note(&self, node: NodeId, problem: &str) {
        self.problems.lock().entry(node).or_insert_with(|| problem.to_owned());
    }

    /// Adds the failures of the nodes to a message.
    fn explain(&self, message: &str) -> String {
        let mut parts = vec![message.to_owned()];
        parts.extend(self.problems.lock().iter().map(|(node, it)| format!("node {node}: {it}")));
        parts.join("; ")
    }
}

fn is_assigned(image: &MetadataImage, key: PartitionKey, replica: ReplicaId) -> bool {
    if key == PartitionKey::METADATA {
        return image.controllers.members.iter().any(|member| member.replica == replica);
    }
    let partition = image.topic_by_id(key.topic).and_then(|topic| topic.partition(key.partition));
    partition.is_some_and(|partition| partition.node_of(replica).is_some())
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn cuts_continue_only_while_they_lack_different_partitions() {
        let key = |at| PartitionKey { topic: TopicId::from_bits(1), partition: PartitionIndex(at) };
        let last = |missing: &dyn Fn(i32) -> Vec<PartitionKey>| {
            let mut misses = Misses::default();
            (1..100).find(|cut| misses.record(&missing(*cut)))
        };
        assert_eq!(last(&|_| vec![]), Some(1));
        assert_eq!(last(&|cut| vec![key(0), key(cut)]), Some(3), "one partition is offline");
        assert_eq!(last(&|cut| vec![key(cut)]), Some(10), "leaders move");
    }
}
