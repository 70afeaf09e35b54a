//! The file for the next segment. The flusher creates it in advance, so that no append has to wait for a
//! directory.
//!
//! It has no header, so recovery does not treat it as a segment, and removes it.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile};
use crate::ids::{FileId, ReplicaId};
use crate::paths::segment_path;

#[derive(Debug)]
enum State {
    Wanted,
    Made(Arc<dyn DiskFile>),
    /// The log has taken it, or does not need it.
    Done,
}

/// A prepared file, shared by its log and the flusher.
#[derive(Clone, Debug)]
pub struct SpareFile {
    /// The id of its future segment.
    pub(crate) id: FileId,
    /// The file's capacity.
    pub(crate) capacity: u64,
    state: Arc<Mutex<State>>,
}

impl SpareFile {
    pub(crate) fn new(id: FileId, capacity: u64) -> Self {
        Self { id, capacity, state: Arc::new(Mutex::new(State::Wanted)) }
    }

    /// The replica that it belongs to.
    pub(crate) fn replica(&self) -> ReplicaId {
        self.id.replica
    }

    /// Creates the file, if it is still needed. If this fails, the log creates it when necessary.
    pub(crate) fn make(&self, disk: &dyn Disk) -> io::Result<()> {
        // Held during the creation, because a log that needs the file now would otherwise create it again.
        let mut state = self.state.lock();
        if matches!(*state, State::Wanted) {
            *state = State::Made(disk.create(&segment_path(self.id), self.capacity)?);
        }
        Ok(())
    }

    /// The file, if it was created. If not, it will not be created any more.
    pub(crate) fn take(&self) -> Option<Arc<dyn DiskFile>> {
        match std::mem::replace(&mut *self.state.lock(), State::Done) {
            State::Made(file) => Some(file),
            State::Wanted | State::Done => None,
        }
    }

    /// Whether the file was created.
    #[cfg(test)]
    pub(crate) fn is_made(&self) -> bool {
        matches!(*self.state.lock(), State::Made(_))
    }
}
