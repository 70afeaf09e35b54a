//! Snapshot transfer: the follower fetches the leader's segments in chunks. Raft sees the snapshot only
//! when all segments are complete and synced.
//!
//! The leader keeps its segments during a transfer and until the follower has caught up. Otherwise, with
//! a short retention, the follower would need one snapshot after the other. Segments are not kept for a
//! follower that makes no progress, nor on a disk that is nearly full. If a transfer stalls, the
//! follower drops what it has received, and the leader starts again. A crash on either side leaves the
//! follower's old log intact.
//!
//! A follower without space for the snapshot declines it. The leader then keeps nothing for it, and offers
//! another one when the transfer would count as stalled.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{Holder, PartitionLog};
use vltava_storage::snapshot::{InstallError, SnapshotInstall, SnapshotManifest};
use vltava_storage::state::Membership;

use super::message::PeerBody;
use super::raft_node::ReceivedSnapshot;

/// Maximum bytes of a segment in one chunk.
pub(super) const CHUNK_BYTES_MAX: u64 = 1 << 20;
/// Ticks without a request or a chunk after which a transfer is abandoned.
const STALL_TICKS_MAX: u32 = 100;
/// A follower requests nothing while it verifies and syncs a segment. It gets one more tick for each of
/// this many bytes.
const VERIFIED_BYTES_PER_TICK: u64 = 1 << 20;
/// Ticks without a chunk after which it is requested again.
const RETRY_TICKS: u32 = 10;

/// The transfers that a leader serves.
#[derive(Debug, Default)]
pub(super) struct SnapshotsSent {
    peers: BTreeMap<ReplicaId, Sent>,
    /// The commit index at the last tick. A follower that has reached it has caught up.
    committed: LogIndex,
}

#[derive(Debug)]
struct Sent {
    index: LogIndex,
    idle_ticks: u32,
    /// The size of the segment that the last chunk has completed, or zero.
    verified_bytes: u64,
    /// Whether the peer has requested a chunk.
    has_begun: bool,
    /// How far the peer's log matches, once it has installed the snapshot.
    matched: Option<LogIndex>,
}

impl Sent {
    fn has_stalled(&self) -> bool {
        let verification = self.verified_bytes / VERIFIED_BYTES_PER_TICK;
        u64::from(self.idle_ticks) > u64::from(STALL_TICKS_MAX) + verification
    }
}

impl SnapshotsSent {
    /// Keeps the segments of the snapshot at `index`, which was offered to `peer`.
    pub(super) fn offered(&mut self, peer: ReplicaId, index: LogIndex, log: &mut PartitionLog) {
        let sent =
            Sent { index, idle_ticks: 0, verified_bytes: 0, has_begun: false, matched: None };
        self.peers.insert(peer, sent);
        log.hold_for(Holder::Follower(peer));
    }

    /// Stops keeping the segments of the snapshot at `index`, which `peer` will not fetch.
    pub(super) fn declined(&self, peer: ReplicaId, index: LogIndex, log: &mut PartitionLog) {
        if self.peers.get(&peer).is_some_and(|sent| sent.index == index && sent.matched.is_none()) {
            log.release_for(Holder::Follower(peer));
        }
    }

    /// Returns a chunk of the snapshot at `index`, as requested by `peer`.
    pub(super) fn chunk(
        &mut self,
        peer: ReplicaId,
        index: LogIndex,
        base_index: LogIndex,
        position: u64,
        log: &PartitionLog,
    ) -> PeerBody {
        let sent = self.peers.get_mut(&peer).filter(|sent| sent.index == index);
        let data = sent.and_then(|sent| {
            sent.idle_ticks = 0;
            sent.has_begun = true;
            let data = log.read_segment(base_index, position, CHUNK_BYTES_MAX).ok()?;
            let end = position + data.len() as u64;
            let continues = log.read_segment(base_index, end, 1).is_ok_and(|it| !it.is_empty());
            sent.verified_bytes = if data.is_empty() || continues { 0 } else { end };
            Some(data)
        });
        PeerBody::Chunk { index, base_index, position, data: data.unwrap_or_default() }
    }

    /// Notes that `peer` no longer waits for a snapshot and has the log up to `matched`.
    pub(super) fn follows(&mut self, peer: ReplicaId, matched: LogIndex, log: &mut PartitionLog) {
        let Some(sent) = self.peers.get_mut(&peer) else { return };
        if sent.matched.is_none_or(|before| before < matched) {
            sent.matched = Some(matched);
            sent.idle_ticks = 0;
            sent.verified_bytes = 0;
        }
        if matched >= self.committed {
            self.ended(peer, log);
        }
    }

    /// Returns the peers whose transfer has stalled, and whether it had begun, once per tick. Also stops
    /// keeping segments for peers that make no progress after a snapshot.
    pub(super) fn tick(&mut self, log: &mut PartitionLog) -> Vec<(ReplicaId, bool)> {
        self.committed = log.committed();
        for sent in self.peers.values_mut() {
            sent.idle_ticks += 1;
        }
        let idle = self.peers.extract_if(.., |_, sent| sent.has_stalled());
        let stalled = idle.filter_map(|(peer, sent)| {
            log.release_for(Holder::Follower(peer));
            sent.matched.is_none().then_some((peer, sent.has_begun))
        });
        stalled.collect()
    }

    /// Stops keeping segments for `peer`. Returns whether it has requested a chunk, and has not installed the
    /// snapshot.
    pub(super) fn ended(&mut self, peer: ReplicaId, log: &mut PartitionLog) -> bool {
        let Some(sent) = self.peers.remove(&peer) else { return false };
        log.release_for(Holder::Follower(peer));
        sent.has_begun && sent.matched.is_none()
    }

    /// Stops keeping segments, because this replica no longer leads.
    pub(super) fn end_all(&mut self, log: &mut PartitionLog) {
        while let Some((peer, _)) = self.peers.pop_first() {
            log.release_for(Holder::Follower(peer));
        }
    }

    /// The peers for which segments are kept.
    pub(super) fn peers(&self) -> Vec<ReplicaId> {
        self.peers.keys().copied().collect()
    }
}

/// The transfer that a follower receives.
#[derive(Debug)]
pub(super) struct SnapshotReceived {
    from: ReplicaId,
    term: u64,
    last_term: u64,
    manifest: Bytes,
    install: SnapshotInstall,
    idle_ticks: u32,
}

/// The result of receiving a chunk.
#[derive(Debug)]
pub(super) enum ChunkOutcome {
    /// It was not the expected one.
    Ignored,
    /// The next chunk must be requested.
    More,
    /// All segments are complete, checked and synced.
    Complete,
    /// The leader cannot continue the transfer.
    Failed,
    /// This replica cannot write or verify what it has received.
    Rejected,
}

impl SnapshotReceived {
    /// Starts to receive the snapshot of `manifest`, which is `decoded`.
    pub(super) fn begin(
        from: ReplicaId,
        term: u64,
        last_term: u64,
        manifest: Bytes,
        decoded: SnapshotManifest,
        log: &PartitionLog,
    ) -> Result<Self, InstallError> {
        let install = SnapshotInstall::begin(log, decoded)?;
        Ok(Self { from, term, last_term, manifest, install, idle_ticks: 0 })
    }

    /// Whether this is the transfer of the snapshot at `index` by `from`.
    pub(super) fn is(&self, from: ReplicaId, index: LogIndex) -> bool {
        self.from == from && self.index() == index
    }

    /// The last index that the snapshot covers.
    pub(super) fn index(&self) -> LogIndex {
        self.install.manifest().index
    }

    /// The sender, and the term in which it offered the snapshot.
    pub(super) fn sender(&self) -> (ReplicaId, u64) {
        (self.from, self.term)
    }

    /// Returns the next request to the leader, or `None` if everything has arrived.
    pub(super) fn request(&self) -> Option<PeerBody> {
        let (base_index, position) = self.install.missing()?;
        Some(PeerBody::ChunkRequest { index: self.index(), base_index, position })
    }

    /// Writes a chunk and, after the last one, finishes the transfer.
    pub(super) fn on_chunk(
        &mut self,
        base_index: LogIndex,
        position: u64,
        data: &[u8],
    ) -> ChunkOutcome {
        if self.install.missing() != Some((base_index, position)) {
            return ChunkOutcome::Ignored;
        }
        if data.is_empty() {
            return ChunkOutcome::Failed;
        }
        self.idle_ticks = 0;
        if let Err(error) = self.install.write_chunk(base_index, position, data) {
            return self.reject(&error);
        }
        match self.install.missing() {
            Some(_) => ChunkOutcome::More,
            None => self.finish(),
        }
    }

    /// Checks and syncs what has arrived. A snapshot without segments is complete at once.
    pub(super) fn finish(&mut self) -> ChunkOutcome {
        match self.install.finish() {
            Ok(()) => ChunkOutcome::Complete,
            Err(error) => self.reject(&error),
        }
    }

    fn reject(&self, error: &InstallError) -> ChunkOutcome {
        if matches!(error, InstallError::Io(error) if error.kind() != io::ErrorKind::InvalidData) {
            tracing::warn!(from = %self.from, %error, "cannot write a received snapshot");
        } else {
            tracing::warn!(from = %self.from, %error, "cannot verify a received snapshot");
        }
        ChunkOutcome::Rejected
    }

    /// Returns a request to repeat, if it is due, or `Err` if the transfer has
    /// stalled. Called once per tick.
    pub(super) fn tick(&mut self) -> Result<Option<PeerBody>, Stalled> {
        self.idle_ticks += 1;
        if self.idle_ticks > STALL_TICKS_MAX {
            return Err(Stalled);
        }
        Ok(if self.idle_ticks.is_multiple_of(RETRY_TICKS) { self.request() } else { None })
    }

    /// What raft must know about the complete snapshot.
    pub(super) fn received(&self) -> ReceivedSnapshot {
        let manifest = self.install.manifest();
        ReceivedSnapshot {
            index: manifest.index,
            last_term: self.last_term,
            membership: if planted(Bug::LearnerWithoutConfState) {
                Membership::default()
            } else {
                manifest.membership().cloned().unwrap_or_default()
            },
            manifest: self.manifest.clone(),
        }
    }

    /// Returns the files, which become the log.
    pub(super) fn into_install(self) -> SnapshotInstall {
        self.install
    }

    /// Deletes the files.
    pub(super) fn abandon(self) {
        self.install.abandon();
    }
}

/// Nothing has arrived for too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stalled;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_stalls_later_after_a_large_segment() {
        let sent = |idle_ticks, verified_bytes| Sent {
            index: LogIndex(1),
            idle_ticks,
            verified_bytes,
            has_begun: true,
            matched: None,
        };
        assert!(sent(STALL_TICKS_MAX + 1, 32 << 10).has_stalled());
        assert!(!sent(10 * STALL_TICKS_MAX, 1 << 30).has_stalled());
        assert!(sent(12 * STALL_TICKS_MAX, 1 << 30).has_stalled());
    }
}
