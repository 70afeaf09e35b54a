//! Applies the committed internal batches that change the state of the log.

use std::io;

use bytes::Bytes;
use vltava_protocol::record::control::{InternalBatch, InternalKind};

use super::PartitionLog;
use crate::error::ReadError;
use crate::ids::LogIndex;

impl PartitionLog {
    /// Applies the internal batch at `index`, after [`PartitionLog::set_applied`]. Raft applies memberships.
    pub fn apply_internal(&mut self, index: LogIndex, kind: InternalKind, body: &[u8]) {
        match (kind, InternalBatch::parse_log_start(body)) {
            (InternalKind::LogStart, Some(offset)) => self.apply_log_start(index, offset),
            (InternalKind::DropTombstones, Some(offset)) => self.drop_tombstones(offset),
            (InternalKind::Uploaded | InternalKind::RemoteLost | InternalKind::RemoteClosed, _) => {
                self.apply_remote(kind, body);
                self.save_remote_if_due();
            }
            _ => {}
        }
    }

    /// Commits and applies all entries of a log that is in no group. Only the log start and the remote index
    /// change. Tombstones must stay, because this log may still have the records that they delete.
    ///
    /// The entries must be durable. Otherwise the flusher may remove a needed producer snapshot.
    pub fn apply_all(&mut self) -> Result<(), ReadError> {
        use InternalKind::{LogStart, RemoteClosed, RemoteLost, Uploaded};
        let last = self.last_index();
        self.commit_to(last);
        for index in (self.state.vote.commit.next().0..=last.0).map(LogIndex) {
            let Some(kind @ (LogStart | Uploaded | RemoteLost | RemoteClosed)) =
                self.internal_at(index)
            else {
                continue;
            };
            let body = self.internal_body(index)?;
            if kind == LogStart && InternalBatch::parse_log_start(&body) > Some(self.end_offset()) {
                return Err(invalid(index));
            }
            self.set_applied(index);
            self.apply_internal(index, kind, &body);
        }
        self.set_applied(last);
        Ok(())
    }

    /// The body of the internal batch at `index`. Reads the disk.
    pub(super) fn internal_body(&self, index: LogIndex) -> Result<Bytes, ReadError> {
        let batch = self.batches(index..index.next(), u64::MAX)?.pop();
        let parsed = batch.and_then(|(.., batch)| InternalBatch::parse(&batch).ok());
        parsed.map(|(_, body)| body).ok_or_else(|| invalid(index))
    }
}

fn invalid(index: LogIndex) -> ReadError {
    let message = format!("the internal batch at index {index} is invalid");
    io::Error::new(io::ErrorKind::InvalidData, message).into()
}
