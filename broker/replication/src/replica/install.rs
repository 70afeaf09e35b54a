//! Receives snapshots, and ends transfers that have stalled.

use bytes::Bytes;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::AppendError;
use vltava_storage::snapshot::{InstallError, SnapshotManifest};

use super::{Output, Replica, State};
use crate::replica::message::PeerBody;
use crate::replica::snapshot::{ChunkOutcome, SnapshotReceived, Stalled};

/// After this many rejected snapshots in a row, the failure counts as lasting.
const REJECTIONS_MAX: u8 = 3;

/// The snapshots that a replica could not read, write or verify since it last caught up with one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rejections {
    /// The index of the last one.
    index: u64,
    count: u8,
}

impl Rejections {
    fn count(self, committed: LogIndex) -> u8 {
        if committed.0 < self.index { self.count } else { 0 }
    }

    fn add(&mut self, index: LogIndex, committed: LogIndex) {
        *self = Self { index: index.0, count: self.count(committed).saturating_add(1) };
    }
}

impl<W> Replica<W> {
    /// Whether this replica cannot catch up, because it keeps rejecting snapshots that fit on its disk.
    pub fn keeps_rejecting_snapshots(&self) -> bool {
        self.log().is_some_and(|log| self.rejections.count(log.committed()) >= REJECTIONS_MAX)
    }

    fn note_rejection(&mut self, index: LogIndex) {
        let Some(log) = self.log() else { return };
        let committed = log.committed();
        self.rejections.add(index, committed);
    }

    /// The disk space in bytes that this replica needs to catch up, if it had to decline a snapshot.
    pub fn snapshot_needs(&self) -> Option<u64> {
        let (index, needed_bytes) = self.declined?;
        (self.log()?.committed() < index).then_some(needed_bytes)
    }

    pub(super) fn tick_snapshots(&mut self, output: &mut Output<W>) {
        let Self { state: State::Active(group), sent, .. } = self else { return };
        let peers = sent.peers();
        let matched = if peers.is_empty() { Vec::new() } else { group.matched() };
        for peer in peers {
            if group.awaits_snapshot(peer) {
                continue;
            }
            match matched.iter().find(|(member, _)| *member == peer) {
                Some((_, matched)) => sent.follows(peer, *matched, group.log_mut()),
                None => output.has_failed_transfer |= sent.ended(peer, group.log_mut()),
            }
        }
        for (peer, had_begun) in sent.tick(group.log_mut()) {
            output.has_failed_transfer |= had_begun;
            group.report_snapshot(peer, false);
        }
        let Some(received) = &mut self.received else { return };
        let (to, _) = received.sender();
        match received.tick() {
            Ok(Some(body)) => self.send(to, body, output),
            Ok(None) => {}
            Err(Stalled) => self.abandon_snapshot(),
        }
    }

    pub(super) fn on_snapshot_offer(
        &mut self,
        from: ReplicaId,
        term: u64,
        index: LogIndex,
        last_term: u64,
        manifest: Bytes,
        output: &mut Output<W>,
    ) {
        let group = self.active();
        let committed = group.log().committed();
        let applied = group.log().state().vote.commit;
        if index <= committed && term == group.term() {
            // Without a response, the leader would offer this snapshot forever.
            let response = PeerBody::AppendResponse {
                index: committed,
                reject: false,
                hint_index: LogIndex(0),
                hint_term: 0,
                commit: applied,
            };
            if planted(Bug::StaleTailBelieved) {
                self.send(from, response, output);
            } else {
                self.promise(from, response, output);
            }
            return;
        }
        let is_stale = term < group.term() || index <= committed;
        if is_stale || self.received.as_ref().is_some_and(|received| received.is(from, index)) {
            return;
        }
        self.abandon_snapshot();
        let Some(log) = self.log() else { return };
        let decoded = match SnapshotManifest::decode(&manifest) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(%from, %error, "cannot read the manifest of a snapshot");
                return self.note_rejection(index);
            }
        };
        let mut received =
            match SnapshotReceived::begin(from, term, last_term, manifest, decoded, log) {
                Ok(received) => received,
                Err(InstallError::NoSpace(error)) => {
                    self.rejections = Rejections::default();
                    if self.declined.replace((index, error.needed_bytes)).is_none() {
                        tracing::warn!(replica = %self.id, %error, "cannot receive a snapshot");
                    }
                    return self.send(from, PeerBody::SnapshotDeclined { index }, output);
                }
                Err(error) => {
                    tracing::warn!(%from, %error, "cannot begin to receive a snapshot");
                    return self.note_rejection(index);
                }
            };
        self.declined = None;
        if let Some(body) = received.request() {
            self.received = Some(Box::new(received));
            self.send(from, body, output);
        } else {
            let outcome = received.finish();
            self.received = Some(Box::new(received));
            self.on_chunk_outcome(&outcome, output);
        }
    }

    pub(super) fn on_chunk(
        &mut self,
        from: ReplicaId,
        index: LogIndex,
        base_index: LogIndex,
        position: u64,
        data: &[u8],
        output: &mut Output<W>,
    ) {
        let received = self.received.as_mut().filter(|received| received.is(from, index));
        let Some(received) = received else { return };
        let outcome = received.on_chunk(base_index, position, data);
        self.on_chunk_outcome(&outcome, output);
    }

    pub(super) fn on_chunk_outcome(&mut self, outcome: &ChunkOutcome, output: &mut Output<W>) {
        let Some(received) = &self.received else { return };
        let (from, term) = received.sender();
        match outcome {
            ChunkOutcome::Ignored => {}
            ChunkOutcome::More => {
                if let Some(body) = received.request() {
                    self.send(from, body, output);
                }
            }
            ChunkOutcome::Complete => {
                let snapshot = received.received();
                self.active().step_snapshot(from, term, snapshot);
            }
            ChunkOutcome::Failed => self.abandon_snapshot(),
            ChunkOutcome::Rejected => {
                let index = received.index();
                self.note_rejection(index);
                self.abandon_snapshot();
            }
        }
    }

    pub(super) fn install(&mut self) -> Result<(), AppendError> {
        let received = self.received.take().expect("raft was shown a complete snapshot");
        self.log_mut().install(received.into_install())
    }

    pub(super) fn abandon_snapshot(&mut self) {
        if let Some(received) = self.received.take() {
            received.abandon();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_count_until_the_replica_has_caught_up() {
        let mut rejections = Rejections::default();
        rejections.add(LogIndex(10), LogIndex(2));
        rejections.add(LogIndex(12), LogIndex(2));
        assert_eq!([2, 12].map(|it| rejections.count(LogIndex(it))), [2, 0]);
        rejections.add(LogIndex(30), LogIndex(12));
        assert_eq!(rejections.count(LogIndex(12)), 1);
    }
}
