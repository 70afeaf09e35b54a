//! Compaction, as far as the group takes part in it.

use std::collections::BTreeMap;

use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{CompactionState, Followed};

use super::{AppendInfo, AppendRejection, Output, Replica};

impl<W> Replica<W> {
    /// Deletes what earlier compactions have replaced, if readers and living followers no longer need it. A
    /// follower that is behind the replicated log would need the whole partition. One that gets it anyway
    /// does not count: its transfer keeps what it needs.
    pub fn release_compacted(&mut self, now: Timestamp, is_away: impl Fn(ReplicaId) -> bool) {
        let progress = match self.group().filter(|_| self.leading().is_some()) {
            Some(group) => {
                let mut matched = group.matched();
                matched.retain(|(replica, _)| !group.awaits_snapshot(*replica));
                matched
            }
            None => Vec::new(),
        };
        let mut followed = Followed::WHOLLY;
        for (replica, matched) in progress {
            followed.by_all = followed.by_all.min(matched);
            if !is_away(replica) {
                followed.by_living = followed.by_living.min(matched);
            }
        }
        self.with_log(|log| log.release_compacted(now, followed));
    }

    /// Allows all replicas to remove the tombstones before `offset`. For the conditions, see
    /// [`drop_tombstones`](vltava_storage::log::PartitionLog::drop_tombstones).
    pub fn propose_drop_tombstones(
        &mut self,
        offset: Offset,
        output: &mut Output<W>,
    ) -> Result<AppendInfo, AppendRejection> {
        let body = InternalBatch::log_start_body(offset);
        self.propose_internal(InternalKind::DropTombstones, &body, output)
    }
}

/// How far all replicas have compacted their logs, as far as their leader knows. Decides when tombstones may
/// be removed.
#[derive(Debug, Default)]
pub struct CompactedReplicas {
    /// The epoch of the leader that got the report.
    epoch: LeaderEpoch,
    ends: BTreeMap<ReplicaId, Offset>,
    /// Since this time, all replicas have compacted up to this offset.
    covered: Option<(Offset, Timestamp)>,
}

impl CompactedReplicas {
    /// Records that a replica has compacted its log up to `end`, as the leader of `epoch` has heard.
    pub fn note(&mut self, epoch: LeaderEpoch, replica: ReplicaId, end: Offset) {
        if self.epoch != epoch {
            *self = Self { epoch, ..Self::default() };
        }
        let known = self.ends.insert(replica, end);
        // A new replica, or one that got another log, has shown readers what the others have removed.
        if known.is_none_or(|known| end < known) {
            self.covered = None;
        }
    }

    /// The offset up to which the leader of `epoch` may now remove tombstones: all `replicas` have compacted
    /// up to there, and consumers had `retention_ms` to read them since. `state` is that of the leader's own
    /// log, which already lacks the tombstones before `dropped`.
    pub fn removable(
        &mut self,
        epoch: LeaderEpoch,
        replicas: impl IntoIterator<Item = ReplicaId>,
        state: &CompactionState,
        dropped: Offset,
        retention_ms: i64,
        now: Timestamp,
    ) -> Option<Offset> {
        if self.epoch != epoch {
            return None;
        }
        let ends = replicas.into_iter().map(|it| self.ends.get(&it).copied().unwrap_or_default());
        let end = ends.min().unwrap_or_default();
        self.covered = self.covered.filter(|(offset, _)| *offset <= end);
        let has_new_tombstones = end > dropped && state.first_tombstone.is_some_and(|it| it < end);
        if has_new_tombstones && self.covered.is_none() {
            self.covered = Some((end, now));
        }
        let (offset, _) =
            self.covered.filter(|(_, since)| now.0.saturating_sub(since.0) >= retention_ms)?;
        self.covered = None;
        Some(offset)
    }
}
