//! Reads a partition wherever it is: the local replica while that is in sync, otherwise the leader.
//!
//! **Invariant:** a reader's view is in sync only if there was nothing else to read a moment ago. For a
//! leader on another node, that needs a read that is waiting there. Not yet fetched is not empty.
//!
//! A reader has at most one read in progress, so it holds at most one response. The task that holds one
//! input's response while it waits for another takes nothing from any shared limit.

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, Timestamp};

use crate::bugs::{Bug, planted};
use crate::log_access::remote::{Fetched, ReadError, ReadState, RemoteRead};
use crate::log_access::{PartitionAccess, Position, Role, View, Watch};

/// The pause after a read that returned no records.
const READ_PAUSE: Duration = Duration::from_millis(100);
/// The same for a probe. Also how often a follower is checked: no waker is called when it falls out of sync.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// The turn in which a task reads.
#[derive(Clone)]
pub(crate) struct ReadContext {
    pub(crate) now: Instant,
    pub(crate) waker: Waker,
}

/// One reader of one partition.
pub(crate) struct Reader {
    access: Arc<dyn PartitionAccess>,
    /// Set while it reads from the leader.
    remote: Option<Remote>,
    /// The local replica was a follower at the last read.
    is_follower: bool,
    /// Why the last read of the local replica has failed.
    local_error: Option<ReadError>,
    /// Watches a replica that has come into sync: it may be newer than the task's own watch.
    watch: Option<Watch>,
}

#[derive(Default)]
struct Remote {
    request: Option<(Position, Box<dyn RemoteRead>)>,
    /// The leader has confirmed that it has nothing for the request.
    is_waiting: bool,
    last: Option<Result<Response, ReadError>>,
    /// This position is not requested again before that time.
    pause: Option<(Position, Instant)>,
}

/// What a leader on another node has reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Response {
    pub(crate) view: View,
    /// See [`PartitionAccess::waits_since`].
    pub(crate) waits_since: Option<Timestamp>,
}

impl Reader {
    pub(crate) fn new(access: Arc<dyn PartitionAccess>) -> Self {
        Self { access, remote: None, is_follower: false, local_error: None, watch: None }
    }

    pub(crate) fn access(&self) -> &Arc<dyn PartitionAccess> {
        &self.access
    }

    /// Reads about `bytes_max` at a position. `None` if the leader has not responded: then the waker is
    /// called, or the caller must return when it is [due](Self::due). Errors are those of the local log.
    pub(crate) fn read(
        &mut self,
        from: Position,
        bytes_max: usize,
        cx: &ReadContext,
    ) -> Result<Option<Fetched>, ErrorCode> {
        if let Some(view) = self.local_view(cx) {
            let read = Fetched::read(self.access.as_ref(), view, from, bytes_max);
            self.local_error = read.as_ref().err().copied().map(ReadError::of);
            return read.map(Some);
        }
        let is_unchecked = planted(Bug::RemoteEpochUnchecked);
        let from = if is_unchecked { Position::at(from.offset) } else { from };
        Ok(self.remote.get_or_insert_default().poll(
            self.access.as_ref(),
            from,
            bytes_max.max(1),
            cx,
        ))
    }

    /// The view of the local replica, if that is in sync. Otherwise the reader turns to the leader.
    pub(crate) fn local_view(&mut self, cx: &ReadContext) -> Option<View> {
        let view = self.access.view();
        self.is_follower = view.role != Role::Leader;
        if !view.is_in_sync || view.role == Role::Offline {
            self.remote.get_or_insert_default();
            return None;
        }
        if self.remote.take().is_some() {
            self.watch = Some(self.access.watch(cx.waker.clone()));
        }
        Some(view)
    }

    /// Asks the leader whether the log ends after `offset`, without reading records.
    pub(crate) fn probe(&mut self, offset: Offset, cx: &ReadContext) {
        self.remote.get_or_insert_default().poll(self.access.as_ref(), Position::at(offset), 0, cx);
    }

    /// Like [`Self::probe`] for an offset that may change at any time, but about once a second at most.
    pub(crate) fn sample(&mut self, offset: Offset, cx: &ReadContext) {
        let remote = self.remote.get_or_insert_default();
        let pending = remote.request.as_ref().filter(|_| !remote.is_waiting).map(|(from, _)| *from);
        let paused = remote.pause.filter(|(_, until)| cx.now < *until).map(|(from, _)| from);
        self.probe(pending.or(paused).map_or(offset, |from| from.offset), cx);
    }

    /// Cancels the read in progress.
    pub(crate) fn cancel(&mut self) {
        if let Some(remote) = &mut self.remote {
            *remote = Remote::default();
        }
    }

    /// The partition as of the last read. A leader on another node looks like a follower.
    pub(crate) fn view(&self) -> View {
        let Some(remote) = &self.remote else { return self.access.view() };
        let is_in_sync = remote.is_waiting
            || remote.request.is_some() && planted(Bug::PendingReadIsEmpty)
            || matches!(remote.last, Some(Err(_))) && planted(Bug::CutIsSilence);
        let view = remote.last.and_then(Result::ok).map_or(View::NONE, |last| last.view);
        View { role: Role::Follower, is_in_sync, ..view }
    }

    /// Whether it reads from another node.
    pub(crate) fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// The last response of the leader on another node.
    pub(crate) fn response(&self) -> Option<Result<Response, ReadError>> {
        self.remote.as_ref()?.last
    }

    /// Why the last local read has failed, or why a response that it needs from the leader is missing.
    pub(crate) fn error(&self) -> Option<ReadError> {
        if self.remote.is_none() {
            return self.local_error;
        }
        let remote = self.remote.as_ref().filter(|remote| !remote.is_waiting)?;
        let error = remote.last.and_then(Result::err);
        error.or(remote.request.as_ref().map(|_| ReadError::Unreachable))
    }

    /// When to read again, even if the waker is not called.
    pub(crate) fn due(&self, now: Instant) -> Option<Instant> {
        match &self.remote {
            Some(remote) => remote.pause.map(|(_, until)| until).filter(|until| now < *until),
            None => self.is_follower.then(|| now + PROBE_PAUSE),
        }
    }
}

impl Remote {
    fn poll(
        &mut self,
        access: &dyn PartitionAccess,
        from: Position,
        bytes_max: usize,
        cx: &ReadContext,
    ) -> Option<Fetched> {
        self.is_waiting = false;
        self.request.take_if(|(requested, _)| *requested != from);
        self.pause.take_if(|(paused, until)| *paused != from || *until <= cx.now);
        if self.pause.is_some() {
            return None;
        }
        let (_, read) =
            self.request.get_or_insert_with(|| (from, access.read_remote(from, bytes_max)));
        let result = match read.poll(&cx.waker) {
            ReadState::Pending => return None,
            ReadState::Waiting(view) => {
                self.is_waiting = true;
                Ok(Fetched::empty(view))
            }
            ReadState::Done(result) => {
                self.request = None;
                if !result.as_ref().is_ok_and(|fetched| !fetched.batches.is_empty()) {
                    let pause = if bytes_max == 0 { PROBE_PAUSE } else { READ_PAUSE };
                    self.pause = Some((from, cx.now + pause));
                }
                result
            }
        };
        let response = |it: &Fetched| Response { view: it.view, waits_since: it.waits_since };
        self.last = Some(result.as_ref().map(response).map_err(|error| *error));
        result.ok()
    }
}
