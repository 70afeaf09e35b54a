//! Finds out whether tasks with state by key had read a record when their topics got more partitions. If none
//! had, the changelog can grow too.
//!
//! Committed offsets lag behind, so each task is asked, on whichever node it runs. The responses stay true,
//! because the tasks read nothing until the changelog has as many partitions as their topics.

use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicName, TopicPartition};

use crate::log_access::{Ticket, Topic};
use crate::runtime::shared::Shared;
use crate::runtime::store_request::{
    PendingRequest, RowRange, StoreReply, StoreRequest, decode, forwarded,
};
use crate::state::changelog::STORE_ROWS;

/// How long tasks may wait for the result before they are reported as stopped.
const UNREPORTED_MAX: Duration = Duration::from_secs(10);

/// What is known about the tasks of one changelog.
pub(super) struct Growth {
    log: Topic,
    noticed: Instant,
    is_overdue: bool,
    has_read: bool,
    /// The tasks that have not responded yet.
    open: Vec<(PartitionIndex, Option<Question>)>,
}

enum Question {
    Here(Receiver<StoreReply>),
    Elsewhere(Box<dyn Ticket<Result<String, ErrorCode>>>),
}

impl Growth {
    pub(super) fn new(log: Topic, noticed: Instant) -> Self {
        let open = (0..log.partitions).map(|partition| (PartitionIndex(partition), None)).collect();
        Self { log, noticed, is_overdue: false, has_read: false, open }
    }

    /// Whether it is about this changelog, with this number of partitions.
    pub(super) fn is_of(&self, log: Topic) -> bool {
        (self.log.id, self.log.partitions) == (log.id, log.partitions)
    }

    /// Whether a task has read a record, or has not denied that in time.
    pub(super) fn is_harmful(&self) -> bool {
        self.has_read || self.is_overdue && !self.open.is_empty()
    }

    /// Whether any task with this first topic has read a record. `None` until that is known: call it again.
    pub(super) fn has_read(
        &mut self,
        pipeline: &Shared,
        first: &TopicName,
        now: Instant,
        waker: &Waker,
    ) -> Option<bool> {
        self.is_overdue = now - self.noticed > UNREPORTED_MAX;
        if self.has_read {
            return Some(true);
        }
        self.open.retain_mut(|(partition, question)| {
            let tp = TopicPartition::new(first.clone(), *partition);
            let asked = question.get_or_insert_with(|| Question::ask(pipeline, &tp));
            let Poll::Ready(reply) = asked.poll(waker) else { return true };
            *question = None;
            let Some(reply) = reply else { return true };
            self.has_read |= reply.positions.iter().any(|(_, _, offset)| *offset > 0);
            // The positions are 0 in a topic that was created again, but the state is kept.
            self.has_read |= !reply.rows.is_empty();
            false
        });
        (self.has_read || self.open.is_empty()).then_some(self.has_read)
    }
}

impl Question {
    /// Asks a task for its positions, and for any row of its stores.
    fn ask(pipeline: &Shared, tp: &TopicPartition) -> Self {
        let [first, last] = STORE_ROWS.map(|tag| vec![tag]);
        let request = StoreRequest::Rows(RowRange { first, last, limit: 1, from_end: false });
        let tasks = pipeline.tasks();
        let mut active = tasks.iter().filter(|it| it.has_executor() && !it.is_standby());
        if let Some(task) = active.find(|task| task.tp == *tp && !task.is_retired()) {
            let (reply, replied) = sync_channel(1);
            task.ask(PendingRequest { request, reply });
            pipeline.wake();
            return Self::Here(replied);
        }
        let log = TopicPartition::new(pipeline.program().changelog_of(&tp.topic), tp.partition);
        Self::Elsewhere(pipeline.access().ask(pipeline.name(), &log, &forwarded(tp, request)))
    }

    /// The reply, or `None` if there will be none.
    fn poll(&mut self, waker: &Waker) -> Poll<Option<StoreReply>> {
        match self {
            Self::Here(replied) => match replied.try_recv() {
                Err(TryRecvError::Empty) => Poll::Pending,
                reply => Poll::Ready(reply.ok()),
            },
            Self::Elsewhere(ticket) => ticket.poll(waker).map(|reply| decode(&reply.ok()?)),
        }
    }
}
