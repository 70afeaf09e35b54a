//! Proposes the entries that change the remote index.

use vltava_protocol::ids::Offset;
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::remote_index::{REMOTE_SEGMENTS_MAX, RemoteSegment};

use super::raft_node::ProposalRejection;
use super::{AppendInfo, AppendRejection, Output, Replica};
use crate::codec::FRAME_BYTES_MAX;

// The offer of a snapshot contains the index, and needs room for the producers too.
const _: () =
    assert!(REMOTE_SEGMENTS_MAX * RemoteSegment::ENCODED_BYTES_MAX < FRAME_BYTES_MAX / 3 * 2);

impl<W> Replica<W> {
    /// Adds a stored object to the remote index, if this replica still leads in the epoch of the upload. The
    /// entry has no effect if it overlaps an earlier one.
    pub fn propose_uploaded(
        &mut self,
        segment: RemoteSegment,
        output: &mut Output<W>,
    ) -> Result<AppendInfo, AppendRejection> {
        if self.check_append()? != segment.epoch {
            return Err(ProposalRejection::NotLeader.into());
        }
        let view = self.view.read();
        // Such an entry has no effect now, but could have one when it is replayed after a restart.
        if segment.base_offset > view.upload_start() || segment.end_offset > view.high_watermark {
            return Err(AppendRejection::OtherOffset);
        }
        let (kind, body) = segment.entry();
        self.propose_internal(kind, &body, output)
    }

    /// Moves the log start to this replica's local start after tiering was disabled, and returns that offset.
    /// It also closes the index, so that a later leader with fewer local records does not do the same.
    /// Returns `None` if the index is closed or empty. The entries of earlier leaders must be applied.
    pub fn propose_closing(
        &mut self,
        output: &mut Output<W>,
    ) -> Result<Option<Offset>, AppendRejection> {
        let view = self.view.read();
        let Some(end) = view.remote.end().filter(|_| !view.remote.is_closed()) else {
            return Ok(None);
        };
        self.propose_log_start(view.local_start(), output)?;
        let body = InternalBatch::log_start_body(end);
        self.propose_internal(InternalKind::RemoteClosed, &body, output)?;
        Ok(Some(view.local_start()))
    }

    /// Marks a segment as lost. The entry has no effect unless the index has exactly this segment.
    pub fn propose_loss(
        &mut self,
        segment: RemoteSegment,
        output: &mut Output<W>,
    ) -> Result<AppendInfo, AppendRejection> {
        let (kind, body) = RemoteSegment { is_lost: true, ..segment }.entry();
        self.propose_internal(kind, &body, output)
    }
}
