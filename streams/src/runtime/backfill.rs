//! Where the input of a pipeline starts, and when it is complete.
//!
//! The start is looked up once and committed as the pipeline's offsets. So tasks know only one way to start,
//! and a restart does not ask for the end again.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName, TopicPartition};

use crate::log_access::{LogAccess, Position, Ticket, TopicIdPartition};
use crate::runtime::blocking::wait;
use crate::runtime::pipeline::{Pipeline, RunError};
use crate::runtime::query::QueryError;
use crate::runtime::store_request::StoreRequest;
use crate::task::clocks::NEVER;
use crate::topology::Program;
use crate::topology::timing::Start;

/// How long a start waits for the leaders of its partitions, and for the coordinator.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a request is repeated.
const RETRY: Duration = Duration::from_millis(20);

/// Why a pipeline has not finished.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum FinishError {
    /// Windows that have not ended yet cannot be complete.
    #[error("cannot finish up to a time in the future")]
    Future,
    /// The pipeline has no state, and so no time.
    #[error("the pipeline has no state, so nothing waits for its time")]
    NoState,
    /// A task is paused or has stopped.
    #[error("{0}")]
    Refused(String),
    /// Some tasks are still working, or do not respond. It is safe to try again.
    #[error("not all tasks have finished yet")]
    TimedOut,
}

impl Pipeline {
    /// Ends a backfill: declares that the input topics now have all records before `until`, by default the
    /// present. The tasks on all nodes process everything that the topics contain, then advance their time to
    /// `until`, which closes the windows and runs the timers up to then. Returns when all resulting outputs
    /// are committed. It does not wait for sinks.
    ///
    /// The pipeline keeps running. From now on, records before `until` are late, until it is reset.
    ///
    /// Blocks for up to `timeout`, plus some seconds if a node does not respond, so do not call it on an
    /// async worker.
    pub fn finish(&self, until: Option<Timestamp>, timeout: Duration) -> Result<(), FinishError> {
        let now = self.access().now();
        let until = until.unwrap_or(now);
        if until > now {
            return Err(FinishError::Future);
        }
        if !self.program().has_state() {
            return Err(FinishError::NoState);
        }
        let deadline = Instant::now() + timeout.min(Duration::from_hours(24 * 365));
        // No time advances before all tasks have read everything.
        self.catch_up(deadline)?;
        let firsts = upstream_first(self.program());
        firsts.iter().try_for_each(|first| self.finish_tasks(first, Some(until), deadline))
    }

    /// Waits until the tasks on all nodes have processed everything that the input topics contain now, and
    /// the resulting outputs are committed. Changes nothing. Blocks like [`Pipeline::finish`].
    pub fn catch_up(&self, deadline: Instant) -> Result<(), FinishError> {
        let firsts = upstream_first(self.program());
        firsts.iter().try_for_each(|first| self.finish_tasks(first, None, deadline))
    }

    /// Waits until the tasks with this first topic have read their inputs to the present ends, advanced to
    /// `until`, and delivered their outputs.
    fn finish_tasks(
        &self,
        first: &TopicName,
        until: Option<Timestamp>,
        deadline: Instant,
    ) -> Result<(), FinishError> {
        let mut pending = Vec::new();
        for tp in self.tasks_of(first) {
            let end_of = |topic: &TopicName| {
                let tp = TopicPartition::new(topic.clone(), tp.partition);
                let end = retry(deadline, || self.access().find_offset(&tp, None));
                Ok((topic.to_string(), end.map_err(|_| FinishError::TimedOut)?))
            };
            let ends = self.program().read_with(first).iter().map(end_of);
            let ends = ends.collect::<Result<_, FinishError>>()?;
            pending.push((tp, StoreRequest::Finish { ends, until }));
        }
        loop {
            for (tp, request) in std::mem::take(&mut pending) {
                match self.ask_anywhere(&tp, &request).map(|it| (it.refusal, it.is_finished)) {
                    Ok((Some(reason), _)) => return Err(FinishError::Refused(reason)),
                    Ok((None, true)) => {}
                    _ if Instant::now() >= deadline => return Err(FinishError::TimedOut),
                    _ => pending.push((tp, request)),
                }
            }
            if pending.is_empty() {
                return Ok(());
            }
            thread::sleep(RETRY);
        }
    }

    /// Notifies all tasks that they skip the records before `start`, or none. They mark the results of
    /// windows that began earlier as [partial](crate::Record::is_partial). Call this after a
    /// [reset](Self::reset), while the pipeline is still paused. Blocks like a query.
    pub fn mark_start(&self, start: Option<Timestamp>) -> Result<(), QueryError> {
        let program = self.program();
        let is_default = start.is_none() && program.start() == Start::Beginning;
        if is_default || !program.has_state() {
            return Ok(());
        }
        let request = StoreRequest::Start(start.unwrap_or(NEVER));
        let firsts = program.first_topics();
        let mut tasks = firsts.iter().flat_map(|first| self.tasks_of(first));
        tasks.try_for_each(|tp| self.ask_anywhere(&tp, &request).map(drop))
    }

    fn tasks_of(&self, first: &TopicName) -> impl Iterator<Item = TopicPartition> {
        let partitions = (0..self.partitions(first)).map(PartitionIndex);
        partitions.map(|partition| TopicPartition::new(first.clone(), partition))
    }
}

/// Commits the program's start for each topic that has no committed offset at all, and adds it to
/// `committed`.
pub(super) fn commit_start(
    program: &Program,
    access: &dyn LogAccess,
    partitions: &[TopicIdPartition],
    committed: &mut [Option<Position>],
) -> Result<(), RunError> {
    let known = partitions.iter().zip(&*committed).filter(|(_, position)| position.is_some());
    let known: BTreeSet<_> = known.map(|(partition, _)| &partition.tp.topic).collect();
    let (deadline, mut starts) = (Instant::now() + START_TIMEOUT, Vec::new());
    let failed = |code| RunError::Start { application: program.name().to_owned(), code };
    for (partition, position) in partitions.iter().zip(committed) {
        let time = match program.start_of(&partition.tp.topic) {
            _ if known.contains(&partition.tp.topic) => continue,
            Start::Beginning => continue,
            Start::End => None,
            Start::Time(time) => Some(time),
        };
        let offset: Offset =
            retry(deadline, || access.find_offset(&partition.tp, time)).map_err(failed)?;
        *position = Some(Position::at(offset));
        starts.push((partition.clone(), Position::at(offset)));
    }
    if !starts.is_empty() {
        retry(deadline, || access.commit(program.name(), &starts)).map_err(failed)?;
        let (pipeline, start) = (program.name(), program.start());
        tracing::info!(pipeline, ?start, "the first start skips the earlier records");
    }
    Ok(())
}

/// Repeats a request until it succeeds. After the deadline, returns the last error.
fn retry<T>(
    deadline: Instant,
    request: impl Fn() -> Box<dyn Ticket<Result<T, ErrorCode>>>,
) -> Result<T, ErrorCode> {
    loop {
        match wait(request().as_mut(), deadline).unwrap_or(Err(ErrorCode::RequestTimedOut)) {
            Err(_) if Instant::now() < deadline => thread::sleep(RETRY),
            result => return result,
        }
    }
}

/// The first topic of each group of tasks, each after those whose tasks write to it.
fn upstream_first(program: &Program) -> Vec<TopicName> {
    fn visit(
        program: &Program,
        first: &TopicName,
        seen: &mut BTreeSet<TopicName>,
        order: &mut Vec<TopicName>,
    ) {
        if !seen.insert(first.clone()) {
            return;
        }
        for from in program.read_with(first).iter().filter_map(|it| program.written_from(it)) {
            visit(program, &program.read_with(&from)[0], seen, order);
        }
        order.push(first.clone());
    }
    let (mut seen, mut order) = (BTreeSet::new(), Vec::new());
    for first in &program.first_topics() {
        visit(program, first, &mut seen, &mut order);
    }
    order
}
