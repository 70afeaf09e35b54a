//! The queue of messages to another node on one lane. Adding a message never blocks, and the
//! number of bytes is bounded.
//!
//! Small messages cost little more than their system calls and context switches. Three rules avoid those:
//!
//! - **On a busy link, a [deferrable](Urgency::Deferrable) message waits for the next frame**, at most
//!   5 ms. Half of Raft's messages only spread a commit index. The order never changes.
//! - **A [replaceable](Urgency::Replaceable) message waits for the next one to the same replica**, at most
//!   30 ms, and is dropped if that comes.
//! - **The thread that has filled the queue writes a small frame itself** ([`crate::wakeups`]). The link's
//!   task writes large frames, those of a saturated link, and what the socket did not accept.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, Sleep};
use vltava_replication::codec::{PeerFrame, message_bytes};
use vltava_replication::leaders::Leader;
use vltava_replication::replica::message::{PeerBody, PeerMessage};

pub use self::deferred_commits::CommitStreak;
use self::deferred_commits::DeferredCommits;
use super::frame_writer::FrameWriter;
use crate::wakeups::{self, Consumer};

mod deferred_commits;

/// The maximum number of queued bytes. An empty queue accepts a message of any size.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// A queue whose messages are on the heap may take this part of `memory.bytes`.
const MEMORY_DIVISOR: usize = 32;
/// Once a frame has this many bytes, no further message is added to it.
const FRAME_BYTES_FULL: usize = 1 << 20;
/// The maximum number of leader changes in one frame.
const FRAME_LEADERS_MAX: usize = 10_000;
/// How long a deferrable message may wait. A link is busy while its urgent frames are closer together.
const DEFER_MAX: Duration = Duration::from_millis(5);
/// The largest frame that is written without the link's task.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// If frames are closer together, the link's task writes them, because it combines those of many requests.
const INLINE_INTERVAL_MIN: Duration = Duration::from_micros(200);
const _: () = assert!(INLINE_BYTES_MAX < FRAME_BYTES_FULL && FRAME_BYTES_FULL < WAITING_BYTES_MAX);

/// The connection that a message takes. Votes and acknowledgements never wait behind data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Lane {
    Control,
    Data,
    /// Complete logs for new replicas, which are throttled.
    Chunks,
}

impl Lane {
    /// The maximum number of queued bytes on a node with this `memory.bytes`.
    pub(super) fn bytes_max(self, memory_bytes: usize) -> usize {
        match self {
            // Its batches are slices of mapped files, which are page cache, or have reserved their memory.
            Self::Data => WAITING_BYTES_MAX,
            Self::Control | Self::Chunks => (memory_bytes / MEMORY_DIVISOR).min(WAITING_BYTES_MAX),
        }
    }

    /// The lane of a message.
    pub fn of(body: &PeerBody) -> Self {
        match body {
            PeerBody::Append { .. } | PeerBody::Snapshot { .. } => Self::Data,
            PeerBody::Chunk { .. } => Self::Chunks,
            _ => Self::Control,
        }
    }
}

/// How long a message may wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Urgency {
    Urgent,
    /// It is urgent, and its batches hold memory of the pool `catch_up`. That pool limits such messages, so a
    /// full queue accepts them. Otherwise they would be read from the disk again.
    Reserved,
    /// No acknowledgement to a client depends on it, except once in each change of a group's membership.
    Deferrable,
    /// It is deferrable, and any later message to the same replica on this lane makes it unnecessary.
    Replaceable,
}

/// A bounded, non-blocking queue of the messages to one node on one lane.
#[derive(Debug, Default)]
pub struct Outbox {
    /// `None` without a connection.
    waiting: Mutex<Option<Waiting>>,
}

#[derive(Debug)]
struct Waiting {
    messages: VecDeque<PeerMessage>,
    bytes: usize,
    bytes_max: usize,
    leaders: Vec<Leader>,
    /// Whether something must be sent now.
    is_due: bool,
    has_urgent: bool,
    /// When the last frame with an urgent message was taken.
    last_urgent: Option<Instant>,
    /// Whether deferrable messages wait for `deferral`.
    is_deferring: bool,
    deferral: Pin<Box<Sleep>>,
    deferred_commits: DeferredCommits,
    /// The link's task, while it waits.
    link: Option<Waker>,
    writer: Weak<tokio::sync::Mutex<FrameWriter>>,
}

impl Waiting {
    /// Drops an older chunk for the same replica. A replica requests one chunk at a time, and repeats the
    /// request if the chunk takes long, so only the last one is needed.
    fn drop_chunk(&mut self, newer: &PeerMessage) {
        let is_old =
            |old: &PeerMessage| old.to == newer.to && matches!(old.body, PeerBody::Chunk { .. });
        if let Some(old) = self.messages.iter().position(is_old) {
            let old = self.messages.remove(old).expect("it was just found");
            self.bytes -= message_bytes(&old);
        }
    }

    fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.leaders.is_empty()
    }

    fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        for message in self.deferred_commits.poll_expired(cx) {
            self.bytes += message_bytes(&message);
            self.messages.push_back(message);
            self.is_due = true;
        }
        if self.is_deferring && self.deferral.as_mut().poll(cx).is_ready() {
            self.is_deferring = false;
            self.is_due |= !self.is_empty();
        }
        if self.is_due {
            return Poll::Ready(());
        }
        self.link = Some(cx.waker().clone());
        Poll::Pending
    }

    fn fill(&mut self, frame: &mut PeerFrame, now: Instant) {
        if std::mem::take(&mut self.has_urgent)
            && self.last_urgent.replace(now).is_some_and(|last| now - last < DEFER_MAX)
        {
            self.deferral.as_mut().reset(now + DEFER_MAX);
            self.is_deferring = true;
        }
        let mut taken = 0;
        while taken < FRAME_BYTES_FULL
            && let Some(message) = self.messages.pop_front()
        {
            taken += message_bytes(&message);
            frame.messages.push(message);
        }
        self.bytes -= taken;
        frame.leaders.extend(self.leaders.drain(..self.leaders.len().min(FRAME_LEADERS_MAX)));
        self.is_due = !self.is_empty();
    }

    /// The writer, if the calling thread should send the next frame itself.
    fn inline_writer(&self, now: Instant) -> Option<OwnedMutexGuard<FrameWriter>> {
        let is_saturated = self.last_urgent.is_some_and(|last| now - last < INLINE_INTERVAL_MIN);
        if is_saturated || self.bytes > INLINE_BYTES_MAX || !self.leaders.is_empty() {
            return None;
        }
        self.writer.upgrade()?.try_lock_owned().ok().filter(|writer| writer.is_idle())
    }
}

impl Outbox {
    /// Adds a message. Returns false if there is no connection or the queue is full.
    pub fn push(self: &Arc<Self>, message: PeerMessage, urgency: Urgency) -> bool {
        let mut guard = self.waiting.lock();
        let Some(waiting) = &mut *guard else { return false };
        if urgency == Urgency::Replaceable {
            if waiting.deferred_commits.add(message) {
                drop(guard);
                self.wake();
            }
            return true;
        }
        if let PeerBody::Chunk { .. } = message.body {
            waiting.drop_chunk(&message);
        }
        let bytes = message_bytes(&message);
        // The offer of a snapshot may exceed the limit: a busy link never has room for a large remote index.
        let needed = if matches!(message.body, PeerBody::Snapshot { .. }) { 0 } else { bytes };
        let is_full = waiting.bytes > 0 && waiting.bytes + needed > waiting.bytes_max;
        if is_full && urgency != Urgency::Reserved {
            return false;
        }
        waiting.deferred_commits.remove(message.to);
        waiting.bytes += bytes;
        waiting.messages.push_back(message);
        let is_urgent = matches!(urgency, Urgency::Urgent | Urgency::Reserved);
        waiting.has_urgent |= is_urgent;
        if is_urgent || !waiting.is_deferring {
            waiting.is_due = true;
            drop(guard);
            wakeups::wake(self);
        }
        true
    }

    /// Adds leader changes. Without a connection they are dropped, because the next connection
    /// begins with all leaders.
    pub fn announce(&self, leaders: impl IntoIterator<Item = Leader>) {
        if let Some(waiting) = &mut *self.waiting.lock() {
            waiting.leaders.extend(leaders);
            waiting.is_due = true;
        }
        self.wake();
    }

    /// Starts empty with a new connection: messages for an earlier process of the other node are dropped.
    /// While `writer` exists, other threads than that of the link's task may use it.
    pub(super) fn open(&self, writer: Weak<tokio::sync::Mutex<FrameWriter>>, bytes_max: usize) {
        *self.waiting.lock() = Some(Waiting {
            messages: VecDeque::new(),
            bytes: 0,
            bytes_max,
            leaders: Vec::new(),
            is_due: false,
            has_urgent: false,
            last_urgent: None,
            is_deferring: false,
            deferral: Box::pin(tokio::time::sleep(DEFER_MAX)),
            deferred_commits: DeferredCommits::new(),
            link: None,
            writer,
        });
    }

    pub(super) fn close(&self) {
        *self.waiting.lock() = None;
    }

    /// Waits until something must be taken, or the writer has an incomplete frame. Cancel-safe.
    pub(super) async fn filled(&self) {
        poll_fn(|cx| self.waiting.lock().as_mut().map_or(Poll::Pending, |it| it.poll_due(cx)))
            .await;
    }

    /// Moves what is next into the frame of the writer, whose lock keeps frames in order.
    pub(super) fn fill(&self, frame: &mut PeerFrame) {
        if let Some(waiting) = &mut *self.waiting.lock() {
            waiting.fill(frame, Instant::now());
        }
    }
}

impl Consumer for Outbox {
    fn wake(&self) {
        let link = self.waiting.lock().as_mut().and_then(|waiting| waiting.link.take());
        link.into_iter().for_each(Waker::wake);
    }

    fn wake_or_run(&self) {
        let mut guard = self.waiting.lock();
        let Some(waiting) = guard.as_mut().filter(|waiting| waiting.is_due) else { return };
        let now = Instant::now();
        let Some(mut writer) = waiting.inline_writer(now) else {
            drop(guard);
            return self.wake();
        };
        let was_deferring = waiting.is_deferring;
        waiting.fill(&mut writer.frame, now);
        // The link's task must start to wait for the end of the deferral.
        let starts_deferring = waiting.is_deferring && !was_deferring;
        drop(guard);
        writer.start();
        writer.try_complete();
        let is_complete = writer.is_idle();
        drop(writer);
        if !is_complete && let Some(waiting) = &mut *self.waiting.lock() {
            waiting.is_due = true;
        }
        if !is_complete || starts_deferring {
            self.wake();
        }
    }
}

#[cfg(test)]
mod tests;
