//! Asks a task to reach offsets of its inputs, without blocking. The task holds the request, and replies
//! when everything that follows from the records before those offsets is committed in its outputs.
//!
//! A caller that takes the tasks [level by level](Pipeline::levels) thus follows records through a pipeline:
//! once a level has replied, the ends of the next level's inputs include its outputs.

use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Instant;

use parking_lot::Mutex;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use crate::runtime::mailbox::{Reply, Target};
use crate::runtime::pipeline::Pipeline;
use crate::runtime::task_status::TaskStatus;
use crate::runtime::waits::Wait;

/// A request that a task holds. Dropping this withdraws it.
pub struct Reaching {
    inputs: Vec<(Arc<TaskStatus>, Offset)>,
    reply: Arc<Mutex<Reply>>,
}

impl Reaching {
    /// Returns the number of the task's failing rows once it has reached the offsets, or `None` if it has
    /// halted or moved before that. Until then, `waker` is called when that happens.
    pub fn poll(&self, waker: &Waker) -> Poll<Option<u64>> {
        match &mut *self.reply.lock() {
            Reply::Awaited(known) => {
                known.clone_from(waker);
                Poll::Pending
            }
            Reply::Given(reply) => Poll::Ready(*reply),
        }
    }

    /// The number of offsets that the task has yet to read.
    pub fn lag(&self) -> u64 {
        let lags =
            self.inputs.iter().map(|(status, end)| end.0.saturating_sub(status.position().0));
        lags.map(|lag| lag.max(0).unsigned_abs()).fold(0, u64::saturating_add)
    }

    /// What the task has been waiting for, if it cannot continue.
    pub fn cause(&self) -> Option<Wait> {
        self.inputs.iter().find_map(|(status, _)| status.waits.get(Instant::now()))
    }
}

impl std::fmt::Debug for Reaching {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reaching").field("lag", &self.lag()).finish_non_exhaustive()
    }
}

/// Why a task does not take a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unreachable {
    /// It is not active on this node, or its pipeline is paused.
    NotNow,
    /// It has stopped for this reason, which may quote a record.
    Stopped(String),
}

impl Pipeline {
    /// Asks the task of a partition to process its inputs up to `ends`. These are in the order of
    /// [`TaskGroup::inputs`](crate::TaskGroup::inputs).
    #[doc(hidden)]
    pub fn reach(
        &self,
        partition: PartitionIndex,
        ends: &[(TopicId, Offset)],
    ) -> Result<Reaching, Unreachable> {
        let shared = self.shared();
        let input =
            |(topic, end): &(TopicId, Offset)| Some((shared.task(*topic, partition)?, *end));
        let inputs: Vec<_> = ends.iter().filter_map(input).collect();
        // The reason of a stopped task is out of date while it is being resumed.
        if shared.resuming().is_some() || inputs.iter().any(|(status, _)| status.is_moving()) {
            return Err(Unreachable::NotNow);
        }
        if let Some(reason) = inputs.iter().find_map(|(status, _)| status.stop_reason()) {
            return Err(Unreachable::Stopped(reason));
        }
        let (first, _) = inputs.first().ok_or(Unreachable::NotNow)?;
        let topics = inputs.iter().map(|(status, _)| &status.tp.topic);
        if first.is_standby() || !topics.eq(self.program().read_with(&first.tp.topic)) {
            return Err(Unreachable::NotNow);
        }
        let reply = Arc::new(Mutex::new(Reply::Awaited(Waker::noop().clone())));
        let ends = inputs.iter().map(|(_, end)| *end).collect();
        first.targets.push(Target { ends, reply: Arc::downgrade(&reply) });
        Ok(Reaching { inputs, reply })
    }
}
