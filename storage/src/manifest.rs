//! The manifest of a snapshot: what the leader sends before the segments, and its encoding.

use bytes::{Buf, BufMut, Bytes};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, Offset};

use crate::compaction::CompactedSet;
use crate::epochs::Epochs;
use crate::ids::{LogIndex, ReplicaId};
use crate::remote_index::RemoteIndex;
use crate::segment::ManifestSegment;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::side_file::{self, Magic};
use crate::state::{LogStart, Membership};

/// The most segments in a snapshot.
const SEGMENTS_MAX: u32 = 1 << 20;
/// The most replicas in a membership.
const MEMBERS_MAX: u32 = 1 << 12;

/// The content of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotManifest {
    /// The last batch that it includes.
    pub index: LogIndex,
    /// The epoch of that batch.
    pub epoch: LeaderEpoch,
    /// The offset after that batch.
    pub end_offset: Offset,
    /// The start of the log.
    pub log_start: LogStart,
    /// The membership in effect at `index`, and since when; empty if the group has none yet.
    pub memberships: Vec<(LogIndex, Membership)>,
    /// The segments, oldest first; empty if nothing was ever committed.
    pub segments: Vec<ManifestSegment>,
    /// The leader epochs of the log up to `index`.
    pub epochs: Epochs,
    /// The producer state up to a batch at or before `index`, as a file; or empty. The later batches have the
    /// rest.
    pub producers: Bytes,
    /// The compacted part, if there is one.
    pub compacted: Option<CompactedSet>,
    /// See [`ReplicaState::tombstones_dropped`](crate::state::ReplicaState::tombstones_dropped).
    pub tombstones_dropped: Offset,
    /// The remote index. It is encoded only if the log has had an upload.
    pub remote: RemoteIndex,
}

/// Why a manifest cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ManifestError {
    /// It is damaged, or contradicts itself.
    #[error("not the manifest of a snapshot")]
    Invalid,
    /// It is intact, but has unknown content.
    #[error(transparent)]
    Newer(#[from] Newer),
}

impl SnapshotManifest {
    /// The snapshot of a log without batches and members. Like the log of a new group, it starts after index
    /// 1, so that further replicas are filled by a snapshot.
    pub fn empty() -> Self {
        let index = LogIndex(1);
        let epoch = LeaderEpoch(1);
        Self {
            index,
            epoch,
            end_offset: Offset::ZERO,
            log_start: LogStart {
                first_index: index.next(),
                epoch_before: epoch,
                offset: Offset::ZERO,
            },
            memberships: Vec::new(),
            segments: Vec::new(),
            epochs: Epochs::new(epoch, index.next()),
            producers: Bytes::new(),
            compacted: None,
            tombstones_dropped: Offset::ZERO,
            remote: RemoteIndex::default(),
        }
    }

    /// The membership in effect at the snapshot's index.
    pub fn membership(&self) -> Option<&Membership> {
        self.memberships.last().map(|(_, membership)| membership)
    }

    /// The size of all segments.
    pub fn bytes(&self) -> u64 {
        self.all_segments().map(|segment| segment.end_position - SEGMENT_HEADER_BYTES).sum()
    }

    /// The segments to transfer, by base index: the replicated log, then the compacted part.
    pub(crate) fn all_segments(&self) -> impl Iterator<Item = &ManifestSegment> {
        let compacted = self.compacted.iter().flat_map(|compacted| &compacted.segments);
        self.segments.iter().chain(compacted)
    }

    /// Encodes the manifest, with a checksum.
    pub fn encode(&self) -> Bytes {
        let mut body = Vec::new();
        body.put_u64(self.index.0);
        body.put_i32(self.epoch.0);
        body.put_i64(self.end_offset.0);
        body.put_u64(self.log_start.first_index.0);
        body.put_i32(self.log_start.epoch_before.0);
        body.put_i64(self.log_start.offset.0);
        body.put_u32(count(self.memberships.len()));
        for (index, membership) in &self.memberships {
            body.put_u64(index.0);
            for replicas in [
                &membership.voters,
                &membership.outgoing,
                &membership.learners,
                &membership.learners_next,
            ] {
                body.put_u32(count(replicas.len()));
                for replica in replicas {
                    body.put_u64(replica.0);
                }
            }
            body.put_u8(membership.auto_leave.into());
        }
        body.put_u32(count(self.segments.len()));
        for segment in &self.segments {
            body.put_u64(segment.base_index.0);
            body.put_i64(segment.base_offset.0);
            body.put_i32(segment.epoch_before.0);
            body.put_u64(segment.end_position);
        }
        self.epochs.encode(&mut body);
        body.put_u32(count(self.producers.len()));
        body.put_slice(&self.producers);
        body.put_i64(self.tombstones_dropped.0);
        body.put_u8(self.compacted.is_some().into());
        if let Some(compacted) = &self.compacted {
            compacted.encode_body(&mut body);
        }
        if self.remote.was_used() {
            body.put_slice(&self.remote.encode());
        }
        side_file::encode(Magic::Manifest, &body)
    }

    /// Decodes the result of [`SnapshotManifest::encode`].
    pub fn decode(bytes: &Bytes) -> Result<Self, ManifestError> {
        let body = side_file::decode(Magic::Manifest, bytes)?.ok_or(ManifestError::Invalid)?;
        let manifest = Self::decode_body(body).ok_or_else(|| Newer::new("the manifest"))?;
        manifest.is_sound().then_some(manifest).ok_or(ManifestError::Invalid)
    }

    fn decode_body(mut body: Bytes) -> Option<Self> {
        let index = LogIndex(body.try_get_u64().ok()?);
        let epoch = LeaderEpoch(body.try_get_i32().ok()?);
        let end_offset = Offset(body.try_get_i64().ok()?);
        let log_start = LogStart {
            first_index: LogIndex(body.try_get_u64().ok()?),
            epoch_before: LeaderEpoch(body.try_get_i32().ok()?),
            offset: Offset(body.try_get_i64().ok()?),
        };
        let mut memberships = Vec::new();
        for _ in 0..body.try_get_u32().ok().filter(|count| *count <= MEMBERS_MAX)? {
            let index = LogIndex(body.try_get_u64().ok()?);
            let membership = Membership {
                voters: replicas(&mut body)?,
                outgoing: replicas(&mut body)?,
                learners: replicas(&mut body)?,
                learners_next: replicas(&mut body)?,
                auto_leave: body.try_get_u8().ok()? != 0,
            };
            memberships.push((index, membership));
        }
        let mut segments = Vec::new();
        for _ in 0..body.try_get_u32().ok().filter(|count| *count <= SEGMENTS_MAX)? {
            segments.push(ManifestSegment {
                base_index: LogIndex(body.try_get_u64().ok()?),
                base_offset: Offset(body.try_get_i64().ok()?),
                epoch_before: LeaderEpoch(body.try_get_i32().ok()?),
                end_position: body.try_get_u64().ok()?,
            });
        }
        let epochs = Epochs::decode(&mut body)?;
        let length = body.try_get_u32().ok()? as usize;
        let producers = (length <= body.len()).then(|| body.split_to(length))?;
        let tombstones_dropped = Offset(body.try_get_i64().ok()?);
        let compacted = match body.try_get_u8().ok()? {
            0 => None,
            1 => Some(CompactedSet::decode_body(&mut body)?),
            _ => return None,
        };
        let mut remote = RemoteIndex::default();
        if !body.is_empty() {
            remote = remote.with_changes(&body)?;
        }
        Some(Self {
            index,
            epoch,
            end_offset,
            log_start,
            memberships,
            segments,
            epochs,
            producers,
            compacted,
            tombstones_dropped,
            remote,
        })
    }

    /// Whether the parts are consistent, as far as this can be checked without the batches.
    fn is_sound(&self) -> bool {
        let rises = self.segments.windows(2).all(|pair| {
            pair[0].base_index < pair[1].base_index
                && pair[0].base_offset <= pair[1].base_offset
                && pair[0].epoch_before <= pair[1].epoch_before
        });
        let positions =
            self.segments.iter().all(|segment| segment.end_position > SEGMENT_HEADER_BYTES);
        let start = self.log_start;
        let compacted_end = self.compacted.as_ref().map_or(Offset::ZERO, |compacted| compacted.end);
        let upload_start = self.remote.first_missing(start.offset);
        let local_start = self.segments.first().map_or(self.end_offset, |first| first.base_offset);
        let joins = local_start <= upload_start.max(compacted_end);
        let remote =
            self.remote.uploaded_end() <= upload_start && (joins || self.remote.is_empty());
        let bounds = match (self.segments.first(), self.segments.last()) {
            (Some(first), Some(last)) => {
                first.base_index == start.first_index
                    && first.epoch_before == start.epoch_before
                    && last.base_index <= self.index
                    && last.base_offset <= self.end_offset
                    && joins
            }
            _ => start.first_index == self.index.next() && start.epoch_before == self.epoch,
        };
        let epochs = self.epochs.start() == (start.first_index, start.epoch_before)
            && self.epochs.last() == self.epoch
            && self.epochs.starts().last().is_none_or(|last| last.first_index <= self.index);
        rises
            && positions
            && bounds
            && epochs
            && remote
            && upload_start.max(compacted_end) <= self.end_offset
            && start.offset.0 >= 0
    }
}

fn count(length: usize) -> u32 {
    u32::try_from(length).expect("bounded by memory that holds it")
}

fn replicas(body: &mut Bytes) -> Option<Vec<ReplicaId>> {
    let count = body.try_get_u32().ok().filter(|count| *count <= MEMBERS_MAX)?;
    (0..count).map(|_| body.try_get_u64().ok().map(ReplicaId)).collect()
}
