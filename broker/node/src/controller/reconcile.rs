//! Reconciliation: brings the cluster to the state that its metadata wants. It begins and finishes moves of
//! partitions, and replaces damaged replicas.
//!
//! Every node reconciles the partitions that it leads or holds; the leader of group 0 does the rest.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use vltava_base::supervisor::{OVERDUE_AFTER, Watchdog};
use vltava_metadata::decide::{Balance, ControlError, Decision};
use vltava_metadata::{MetadataImage, decide};
use vltava_port::bugs::planted;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex};
use vltava_protocol::record::InternalKind;
use vltava_remote::encryption::Keys;
use vltava_remote::key_choice;

use super::{Controller, rejection};

/// The metadata log is cut once it has this many records, and several times as many as its snapshot.
const SNAPSHOT_AFTER_MIN: usize = 10_000;
const SNAPSHOT_AFTER_TIMES: usize = 4;
/// How many records of a snapshot are written as one batch.
const SNAPSHOT_BATCH: usize = 100;

/// How long a majority of the replicas of moved partitions may take to persist the new membership.
const REMEMBER_MAX: Duration = Duration::from_secs(5);

/// An upper bound for the pause between two passes.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The longest time of a change, including its wait for earlier ones.
const CHANGE_MAX: Duration = Duration::from_mins(2);

// A change that hangs must be reported as such, before the service that waits for it is overdue.
const _: () = assert!(CHANGE_MAX.as_secs() < OVERDUE_AFTER.as_secs());

impl Controller {
    /// Makes one pass over moves and repairs. They change the same assignments, so they take turns. Call this
    /// every few seconds.
    ///
    /// Not cancel-safe: a replica could stay out of service without a replacement.
    pub async fn reconcile(&self, watchdog: &Watchdog) {
        let image = self.image();
        self.store_version(image.version).await;
        self.end_moves(&image).await;
        self.repair(&image, watchdog).await;
        if image.version >= InternalKind::Next.since() {
            self.partitions.all().iter().for_each(|partition| partition.write_next_kind());
        }
        let leads = self.group_zero.leadership().is_leader;
        if !leads || self.yield_damaged_metadata(&image).await {
            return;
        }
        if image.controllers.members.iter().any(|member| member.leaves)
            && self.group_zero.is_as_targeted(&image.controllers.partition())
            && let Err(error) = self.change(|now| decide::forget_leaving(now, &image)).await
        {
            tracing::warn!(%error, "cannot remove a node from the metadata quorum yet");
            self.note_failure("remove a node from the metadata quorum");
        }
        // Decided again on the newest image, or it could undo a reassignment that a user has just made.
        let rebalance = |image: &MetadataImage| decide::rebalance(image, &self.balance(image));
        if !rebalance(&image).is_empty() {
            match self.change(rebalance).await {
                Ok(made) => {
                    tracing::info!(changes = made.len(), "moving partitions to other nodes");
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot move partitions yet");
                    self.note_failure("begin the move of a partition");
                }
            }
        }
    }

    /// Replaces the metadata log with a snapshot, if this node leads it and it has grown long.
    pub async fn trim_log(&self) {
        let view = self.group_zero.view();
        let records = (view.high_watermark.0 - view.log_start_offset.0) as usize;
        if !self.group_zero.leadership().is_leader
            || records <= SNAPSHOT_AFTER_MIN.max(SNAPSHOT_AFTER_TIMES * self.image().snapshot_len())
        {
            return;
        }
        match self.within_deadline(self.cut_log()).await {
            Ok(()) => tracing::info!(records, "replaced the metadata log with a snapshot"),
            Err(error) => {
                tracing::warn!(%error, "cannot trim the metadata log yet");
                self.note_failure("trim the metadata log");
            }
        }
    }

    /// Fails with `REQUEST_TIMED_OUT` after [`CHANGE_MAX`]. The outcome of the change is then unknown.
    pub(super) async fn within_deadline<T>(
        &self,
        change: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, ControlError> {
        timeout(CHANGE_MAX, change).await.unwrap_or_else(|_| {
            tracing::warn!(after = ?CHANGE_MAX, "a change of the metadata has timed out");
            // The failures of the caller are too far apart to count as a series.
            let log_dir = self.partitions.log_dir();
            log_dir.note_failure("change the metadata in time", CHANGE_MAX + PAUSE_MAX);
            Err(ControlError::Log(ErrorCode::RequestTimedOut))
        })
    }

    /// Notes that a step of a pass has failed, unless the metadata has no leader, which is reported as such.
    pub(crate) fn note_failure(&self, work: &'static str) {
        if self.group_zero.leadership().leader.is_some() {
            self.partitions.log_dir().note_failure(work, PAUSE_MAX);
        }
    }

    /// Stores the id of the newest of this node's `keys` for the store, unless the metadata has it.
    pub async fn report_store_key(&self, keys: &Keys) {
        let report = |image: &MetadataImage| -> Vec<Decision<()>> {
            let record = key_choice::report(image, self.config.flags.node_id, keys);
            record.map(|record| Ok((Some(record), ()))).into_iter().collect()
        };
        if !report(&self.image()).is_empty()
            && let Err(error) = self.change(report).await
        {
            tracing::warn!(%error, "cannot report this node's key for the store yet");
            self.note_failure("report the key for the store");
        }
    }

    /// Keeps the offset bounds of the partitions that this node leads ahead of their logs.
    pub async fn raise_offset_bounds(&self) {
        let led = self.partitions.all().into_iter().filter(|it| it.leadership().is_leader);
        let ends: Vec<_> =
            led.map(|it| (it.topic_id(), it.tp().partition, it.view().log_end_offset)).collect();
        let raise = |image: &MetadataImage| -> Vec<Decision<()>> {
            let records = ends
                .iter()
                .filter_map(|&(topic, index, end)| image.raise_offset_bound(topic, index, end));
            records.map(|record| Ok((Some(record), ()))).collect()
        };
        if !raise(&self.image()).is_empty()
            && let Err(error) = self.change(raise).await
        {
            tracing::warn!(%error, "cannot store the offset bounds of partitions yet");
            self.note_failure("store the offset bounds of partitions");
        }
    }

    /// Writes a snapshot of the metadata to the end of its log, and deletes everything before it. An
    /// interrupted snapshot leaves records that change nothing.
    pub async fn cut_log(&self) -> Result<(), ControlError> {
        let _appending = self.appending.lock().await;
        let epoch = self.wait_until_applied().await?;
        let image = self.image();
        let start = self.group_zero.view().high_watermark;
        let records: Vec<_> = image.snapshot().collect();
        let mut written = Vec::new();
        for batch in records.chunks(SNAPSHOT_BATCH) {
            written.push(self.append_batch(epoch, batch).await?);
        }
        for written in written {
            written.await.map_err(rejection)?;
        }
        let (_, cut) = self.group_zero.delete_records(start).map_err(rejection)?;
        cut.await.map_err(rejection)?;
        self.wait_for_image().await
    }

    /// The nodes that may receive partitions, and those that must lose theirs.
    pub(super) fn balance(&self, image: &MetadataImage) -> Balance {
        let layers = image.layers(self.config.flags.node_id, &self.config.settings);
        // The live configuration may not have followed this image yet.
        let config = self.config.in_force(&layers);
        let is_dropped = planted("an invalid setting undrains a node")
            && self.config.effective(&layers).is_err();
        let drained = if is_dropped { self.config.drained_nodes() } else { config.drained_nodes() };
        let nodes = image.brokers.keys().copied();
        let alive: BTreeSet<_> = nodes.filter(|node| self.peers.is_alive(*node)).collect();
        let may_receive = |node: &&NodeId| !drained.contains(node) && self.peers.has_space(**node);
        let offsets_factor = config.offsets_topic_replication_factor.unsigned_abs().into();
        Balance {
            receivers: alive.iter().filter(may_receive).copied().collect(),
            evens_out: config.cluster_balance_enable,
            alive,
            drained,
            offsets_factor,
        }
    }

    /// Finishes the moves of partitions that this node leads and whose new replicas are in sync. The last of
    /// two replicas becomes the only voter if the other is permanently gone.
    async fn end_moves(&self, image: &MetadataImage) {
        let mut arrived = Vec::new();
        for topic in image.topics() {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let index = PartitionIndex(index);
                if partition.target.len() != 2 && !partition.is_moving() {
                    continue;
                }
                let Some(local) = self.partitions.get_assigned(partition) else { continue };
                if partition.target.len() == 2 {
                    let own = self.peers.own_id();
                    local.drop_lost_voter(|id| image.may_drop_voter(partition, own, id));
                }
                if local.is_move_stalled() {
                    self.note_failure(
                        "verify or repair the replicas that a move keeps (for what to do, also if a leaving \
                         node is lost, see \"Damaged records\" in docs/operate/troubleshooting.md)",
                    );
                }
                if partition.is_moving()
                    && local.is_as_targeted(partition)
                    // A record committed after the membership change proves that a majority
                    // has persisted it.
                    && let Ok(remembered) = local.confirm_members()
                {
                    let moved = (topic.name.to_string(), index, partition.clone());
                    arrived.push((moved, remembered));
                }
            }
        }
        let moved = done_in_time(arrived).await;
        if !moved.is_empty() {
            let partitions = moved.len();
            match self.change(|image| decide::finish(image, &moved)).await {
                Ok(_) => tracing::info!(partitions, "partition reassignment completed"),
                Err(error) => {
                    tracing::warn!(partitions, %error, "cannot complete partition reassignment; will retry");
                    self.note_failure("complete the move of a partition");
                }
            }
        }
    }
}

/// Returns the items whose futures complete in time. One that never completes, because disks are full, does
/// not delay the others.
async fn done_in_time<T>(waiting: Vec<(T, impl Future<Output = Result<(), ErrorCode>>)>) -> Vec<T> {
    let deadline = Instant::now() + REMEMBER_MAX;
    let mut done = Vec::new();
    for (one, doing) in waiting {
        if matches!(tokio::time::timeout_at(deadline, doing).await, Ok(Ok(()))) {
            done.push(one);
        }
    }
    done
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stuck_work_does_not_block_other_work() {
        let (_never, waits) = oneshot::channel::<()>();
        let (done, is_done) = oneshot::channel();
        done.send(()).unwrap();
        let waiting = [(1, waits), (2, is_done)].into_iter().map(|(one, response)| {
            (one, async { response.await.map_err(|_| ErrorCode::NotLeaderOrFollower) })
        });
        assert_eq!(done_in_time(waiting.collect()).await, [2]);
    }
}
