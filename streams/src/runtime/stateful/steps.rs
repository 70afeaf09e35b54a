//! The steps of a task that are on their way to its changelog.

use std::collections::VecDeque;
use std::sync::mpsc::SyncSender;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp};

use super::execution::Execution;
use crate::bugs::{Bug, planted};
use crate::log_access::capacity::Permit;
use crate::log_access::{AppendError, PartitionAccess, Pending, Position};
use crate::permits::Permits;
use crate::runtime::store_request::StoreReply;
use crate::state::changelog;
use crate::state::output::Output;

/// The most uncommitted entries.
const UNCOMMITTED_MAX: usize = 4;
/// A step whose turns have taken this long reads no more of its backlog.
const RUNNING_MAX: Duration = Duration::from_millis(250);
/// The same for its age, which includes the turns of other tasks. It holds its memory and outputs so long.
const OPEN_MAX: Duration = Duration::from_secs(2);

/// A step that is still reading. An entry and its outputs cost several syncs, so a step takes more than one
/// turn for the records that were there when it began, and for the timers that are due. It waits only
/// for a thread.
pub(super) struct OpenStep {
    begun: Instant,
    running_time: Duration,
    /// The ends of the inputs at that time.
    ends: Vec<Option<Offset>>,
    memory: Option<Permit>,
}

impl OpenStep {
    pub(super) fn begin(cx: &Execution) -> Self {
        let ends = (0..cx.inputs.statuses().count()).map(|at| cx.inputs.current_end(at));
        Self { begun: cx.now, running_time: Duration::ZERO, ends: ends.collect(), memory: None }
    }

    /// When it must be written.
    pub(super) fn due(&self) -> Instant {
        self.begun + OPEN_MAX
    }

    /// Ends a turn, and reserves the memory of a step that [continues](Self::continues). Returns whether it
    /// stays open.
    pub(super) fn keep_open(&mut self, cx: &Execution, bytes_max: usize) -> bool {
        self.running_time += cx.task.turn_time();
        self.memory = None;
        if self.continues(cx, bytes_max) {
            self.memory = cx.task.permits.keep(cx.task.step_bytes());
        }
        self.memory.is_some()
    }

    /// Whether the step should take another turn before it is written. Requests and workers wait for that.
    pub(super) fn continues(&self, cx: &Execution, bytes_max: usize) -> bool {
        let has_backlog =
            self.ends.iter().enumerate().any(|(at, end)| Some(cx.task.position(at)) < *end);
        (has_backlog || cx.task.next_due().is_some_and(|due| due <= cx.task.time()))
            && self.running_time < RUNNING_MAX
            && cx.now < self.due()
            && cx.task.step_bytes() < bytes_max
            && cx.task.inboxes().all.is_empty()
            && !(planted(Bug::TurnEndsStep) && cx.task.is_turn_over())
            && !(cx.task.is_full() || cx.is_halted() || cx.inputs.first().has_requests())
    }
}

/// A step whose entry is not committed yet.
pub(super) struct Step {
    /// Empty once it is appended, so that the next entry can use its memory.
    pub(super) entry: Bytes,
    pub(super) entry_bytes: usize,
    /// The position in the changelog after the entry.
    pub(super) end: Position,
    pub(super) outputs: Vec<Output>,
    /// The memory of the outputs. Without it, they are dropped, and read from the committed entry.
    pub(super) output_memory: Option<Permit>,
    /// Held while the changelog does not accept the entry.
    pub(super) entry_permit: Option<Permit>,
    pub(super) reached: Reached,
}

impl Step {
    /// Reads the outputs from the committed entry. They are slices of the log, which is in the page cache.
    fn read_outputs(&mut self, log: &dyn PartitionAccess) -> Option<()> {
        let found = log.read(Offset(self.end.offset.0 - 1), 1).ok()?;
        let (entry, end) = changelog::entries(&found).next().flatten()?;
        changelog::outputs(&entry, &mut self.outputs)?;
        for output in &mut self.outputs {
            output.is_replayed = false;
        }
        // Another leader may have replaced the entry.
        (end == self.end).then_some(())
    }
}

/// How far a task has come with a step.
pub(super) struct Reached {
    /// The position after the step, by input.
    pub(super) positions: Vec<Position>,
    /// All timers before this time have run.
    pub(super) fired_before: Timestamp,
    /// The number of events that wait for workers or pages, and by input the first offset with one.
    pub(super) events: usize,
    pub(super) unfinished: Vec<Option<Offset>>,
}

/// The steps of a task whose changelog entries are not committed yet.
///
/// **Invariant:** entries are appended and committed in the order of their steps. Each step is returned once,
/// when its entry is committed.
#[derive(Default)]
pub(super) struct Steps {
    /// The number of the last step. The first one is 1.
    last: u64,
    /// A step that the changelog has not accepted yet.
    rejected: Option<Step>,
    /// Each step has its ticket until that is ready.
    appended: VecDeque<(Step, Option<Pending<AppendError>>)>,
    /// Replies to queries, each with the step that must be committed before it is sent.
    replies: VecDeque<(u64, SyncSender<StoreReply>, StoreReply)>,
}

impl Steps {
    /// Starts the next step, and returns its number.
    pub(super) fn begin(&mut self) -> u64 {
        assert!(self.rejected.is_none(), "a step begins before the previous one is appended");
        self.last += 1;
        self.last
    }

    /// The number of the last step.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// The number of the last committed step.
    pub(super) fn committed(&self) -> u64 {
        self.last - (self.appended.len() + usize::from(self.rejected.is_some())) as u64
    }

    /// Whether all steps are committed.
    pub(super) fn are_committed(&self) -> bool {
        self.committed() == self.last
    }

    /// Whether the task should wait because too many entries are uncommitted.
    pub(super) fn is_full(&self) -> bool {
        self.appended.len() >= UNCOMMITTED_MAX
    }

    pub(super) fn on_appended(&mut self, step: Step, ticket: Pending<AppendError>) {
        assert!(self.rejected.is_none(), "a step is appended before an earlier one");
        let step = Step { entry: Bytes::new(), entry_permit: None, ..step };
        self.appended.push_back((step, Some(ticket)));
    }

    /// Keeps a step that the changelog could not accept now. It must be appended again before any other.
    pub(super) fn on_rejected(&mut self, mut step: Step, permits: &mut Permits) {
        if step.entry_permit.is_none() {
            step.entry_permit = permits.keep_or_take_thread(step.entry_bytes);
        }
        assert!(self.rejected.replace(step).is_none(), "a later step was appended first");
    }

    pub(super) fn take_rejected(&mut self) -> Option<Step> {
        self.rejected.take()
    }

    /// The next committed step. After an error, the entry may be lost, and the steps must be abandoned.
    pub(super) fn next_committed(
        &mut self,
        log: &dyn PartitionAccess,
        waker: &Waker,
    ) -> Result<Option<Step>, AppendError> {
        let Some((step, ticket)) = self.appended.front_mut() else { return Ok(None) };
        if let Some(pending) = ticket {
            let Poll::Ready(result) = pending.poll(waker) else { return Ok(None) };
            *ticket = None;
            result?;
        }
        if step.output_memory.is_none() {
            if log.view().high_watermark < step.end.offset {
                // The task watches its changelog, so it is woken when readers can see the entry.
                return Ok(None);
            }
            let unreadable = || AppendError::Invalid("its outputs cannot be read".to_owned());
            step.read_outputs(log).ok_or_else(unreadable)?;
        }
        Ok(self.appended.pop_front().map(|(step, _)| step))
    }

    /// Holds a reply until the current state is committed. If the task `has_changes`, they will be part of
    /// the next step.
    pub(super) fn hold_reply(
        &mut self,
        to: SyncSender<StoreReply>,
        reply: StoreReply,
        has_changes: bool,
    ) {
        self.replies.push_back((self.last + u64::from(has_changes), to, reply));
    }

    /// Sends the replies whose steps are committed.
    pub(super) fn send_replies(&mut self) {
        let committed = self.committed();
        while let Some((_, sender, reply)) = self.replies.pop_front_if(|it| it.0 <= committed) {
            // The caller may have timed out.
            sender.send(reply).ok();
        }
    }

    /// Drops all uncommitted steps and their replies. Returns the entries that may still be committed.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = Pending<AppendError>> {
        self.rejected = None;
        self.replies.clear();
        self.appended.drain(..).filter_map(|(_, ticket)| ticket)
    }
}
