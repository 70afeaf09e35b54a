//! Reads the offsets that are only remote, from the objects that were [downloaded](crate::downloaded).
//!
//! A read that enters an object stays in it up to its end, even if some of its offsets are still local: a
//! batch of the object may span the local start.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use vltava_protocol::ids::{LeaderEpoch, Offset};

use super::{ReadView, push_runs};
use crate::bugs::{Bug, planted};
use crate::downloaded::Downloaded;
use crate::error::ReadError;
use crate::remote_index::RemoteSegment;
use crate::slice::LogSlice;

/// How many objects are downloaded ahead of a sequential reader.
const READ_AHEAD_OBJECTS: usize = 4;

impl ReadView {
    /// The same view without the offsets that are only remote. Its reads never cause a download.
    #[must_use]
    pub fn local(&self) -> Self {
        Self { log_start_offset: self.local_start(), ..self.clone() }
    }

    /// The same view for a reader that will read the records from `offset` on again. The cache keeps their
    /// objects, even after a read to the end.
    #[must_use]
    pub fn keeping_from(&self, offset: Offset) -> Self {
        Self { kept_from: offset, ..self.clone() }
    }

    /// Whether an offset of the log can only be read from an object.
    pub(crate) fn is_remote(&self, offset: Offset) -> bool {
        offset < self.local_start() && !planted(Bug::RemoteReadFallsThrough)
    }

    /// The segments that have such offsets from `from` on, except for lost ones.
    pub(crate) fn remote_from(&self, from: Offset) -> impl Iterator<Item = RemoteSegment> {
        let segments = self.remote.iter_from(from);
        segments
            .take_while(move |it| self.is_remote(it.base_offset.max(from)))
            .filter(|it| !it.is_lost)
    }

    /// The object that has such an offset.
    pub(crate) fn object_at(&self, offset: Offset) -> Result<Arc<Downloaded>, ReadError> {
        match self.remote.find(offset) {
            Some(segment) if segment.is_lost => {
                // A reader that passed the end of its last epoch would conclude that the log was truncated.
                let (epochs, end) = (self.remote.epochs(), self.read_end(&segment));
                let (begun, later) = epochs.split_at(epochs.partition_point(|it| it.1 <= offset));
                let epoch = begun.last().map_or(LeaderEpoch::NONE, |it| it.0);
                let end = later.first().map_or(end, |it| end.min(it.1));
                Ok(Arc::new(Downloaded::lost(offset..end, epoch)))
            }
            Some(segment) => {
                self.remote.attached().get(&segment).ok_or(ReadError::Remote { offset })
            }
            None => Err(io::Error::other(format!("no remote segment has offset {offset}")).into()),
        }
    }

    /// Like [`Self::object_at`], for a call that needs its `earlier` objects again after a download. Adds the
    /// result to them.
    pub(crate) fn next_object(
        &self,
        offset: Offset,
        earlier: &mut Vec<Arc<Downloaded>>,
    ) -> Result<Arc<Downloaded>, ReadError> {
        let object = self.object_at(offset).inspect_err(|_| {
            for object in &*earlier {
                object.note_blocked();
            }
        })?;
        earlier.push(object.clone());
        Ok(object)
    }

    /// Where a read leaves a segment. The loss of an object does not hide its records that are still local.
    fn read_end(&self, segment: &RemoteSegment) -> Offset {
        if segment.is_lost {
            segment.end_offset.min(self.local_start())
        } else {
            segment.end_offset
        }
    }

    /// The first offset that a read from `from` on gets from a local segment.
    pub(super) fn first_local(&self, from: Offset) -> Offset {
        if !self.is_remote(from) {
            return from;
        }
        let last = self.remote.find(Offset(self.local_start().0 - 1));
        last.map_or(from, |last| self.read_end(&last))
    }

    /// The remote part of a [read](Self::read). Returns the offset at which the local part begins, if the
    /// read continues.
    pub(super) fn read_remote(
        &self,
        offsets: Range<Offset>,
        left: &mut u64,
        at_least_one: bool,
        slices: &mut Vec<LogSlice>,
    ) -> Result<Option<Offset>, ReadError> {
        let mut from = offsets.start;
        let limit = offsets.end;
        while self.is_remote(from) {
            let object = match self.object_at(from) {
                Err(_) if !slices.is_empty() => return Ok(None),
                object => object?,
            };
            let force = at_least_one && slices.is_empty();
            let part = self.part(&object.segment, from, limit, *left, force);
            let part = part.map_err(|error| object.fail(&error))?;
            let Some(part) = part.filter(|it| it.continues(slices, from)) else { return Ok(None) };
            let read = push_runs(&object.segment, &part.range, self.recent, slices)?;
            (from, *left) = (object.end_offset(), left.saturating_sub(read));
            object.note_read(
                &part.range,
                self.kept_from,
                self.remote_from(from).take(READ_AHEAD_OBJECTS),
            );
            if part.full || *left == 0 || from >= limit {
                return Ok(None);
            }
        }
        Ok(Some(from))
    }
}
