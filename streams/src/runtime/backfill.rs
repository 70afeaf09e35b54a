//! Where the input of a pipeline starts, and when it is complete.
//!
//! The start is looked up once and committed as the pipeline's offsets. So tasks know only one way to start,
//! and a restart does not ask for the end again.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName, TopicPartition};

use crate::log_access::remote::{ReadState, RemoteRead};
use crate::log_access::{LogAccess, Position, Role, Ticket, TopicIdPartition, View};
use crate::runtime::blocking::{repeat, retry, wait};
use crate::runtime::pipeline::{Pipeline, RunError};
use crate::runtime::query::{self, QueryError};
use crate::runtime::store_request::StoreRequest;
use crate::state::changelog;
use crate::task::clocks::NEVER;
use crate::topology::Program;
use crate::topology::sink::SinkNode;
use crate::topology::timing::Start;

/// How long a start waits for the leader of each partition, and for the coordinator.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a pipeline has not finished.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum FinishError {
    /// Windows that have not ended yet cannot be complete.
    #[error("cannot finish up to a time in the future")]
    Future,
    /// The pipeline has no state, and so no time.
    #[error("the pipeline has no state, so no results are waiting for event time to advance")]
    NoState,
    /// A task is paused or has stopped.
    #[error("{0}")]
    Rejected(String),
    /// Some tasks are still working, or do not respond. It is safe to try again.
    #[error("not all tasks have finished yet")]
    TimedOut,
}

impl Pipeline {
    /// Ends a backfill: declares that the input topics now have all records before `until`, by default the
    /// present. The tasks on all nodes process everything that the topics contain, then advance their time to
    /// `until`, which closes the windows and runs the timers up to then. Returns when all resulting outputs
    /// are committed, and its sinks have written them. It does not wait for records that arrive meanwhile,
    /// but it does wait for the transactions that are open in its inputs.
    ///
    /// Tasks that read a topic of the same pipeline finish after those that write it. In a loop that is not
    /// possible, so results that return to its start may be late there.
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
        if let Some(reason) = self.why_unfinished() {
            return Err(FinishError::Rejected(reason));
        }
        let deadline = Instant::now() + timeout.min(Duration::from_hours(24 * 365));
        // No time advances before all tasks have read everything.
        self.catch_up(deadline)?;
        self.finish_tasks(Some(until), deadline)?;
        self.finish_sinks(deadline)
    }

    /// Waits until the tasks on all nodes have processed everything that the input topics contain now, and
    /// the resulting outputs are committed. Changes nothing. Blocks like [`Pipeline::finish`].
    pub fn catch_up(&self, deadline: Instant) -> Result<(), FinishError> {
        self.finish_tasks(None, deadline)
    }

    /// Waits until all tasks have read their inputs to the present ends, advanced to `until`, and delivered
    /// their outputs.
    fn finish_tasks(&self, until: Option<Timestamp>, deadline: Instant) -> Result<(), FinishError> {
        for first in &self.program().upstream_first() {
            let request = |tp: TopicPartition| {
                let end_of = |topic: &TopicName| {
                    Ok((topic.to_string(), self.end_of(topic, tp.partition, deadline)?))
                };
                let ends = self.program().read_with(first).iter().map(end_of);
                let ends = ends.collect::<Result<_, FinishError>>()?;
                Ok((tp, StoreRequest::Finish { ends, until }))
            };
            self.await_finished(self.tasks_of(first).map(request), deadline)?;
        }
        Ok(())
    }

    /// Waits until the sinks have written their topics up to the present ends.
    fn finish_sinks(&self, deadline: Instant) -> Result<(), FinishError> {
        for SinkNode { node, topic, .. } in &self.program().sinks {
            let request = |TopicIdPartition { tp, .. }| {
                let end = self.end_of(topic, tp.partition, deadline)?;
                let sink = self.program().nodes()[node.0].name.clone();
                Ok((tp, StoreRequest::Written { sink, end }))
            };
            if let Some(known) = self.access().topic(topic) {
                self.await_finished(known.partitions_from(topic, 0).map(request), deadline)?;
            }
        }
        Ok(())
    }

    /// The offset after the last record, even if an open transaction still holds that back: records behind
    /// the transaction may be older than the time to which `finish` advances.
    fn end_of(
        &self,
        topic: &TopicName,
        partition: PartitionIndex,
        deadline: Instant,
    ) -> Result<Offset, FinishError> {
        let tp = TopicPartition::new(topic.clone(), partition);
        if self.access().topic(topic).is_none_or(|it| it.partitions <= partition.0) {
            // The caller may lack the permission to see its name.
            return Err(FinishError::Rejected("an input topic was deleted".to_owned()));
        }
        let stable = retry(deadline, || self.access().find_offset(&tp, None));
        let stable = stable.map_err(|_| FinishError::TimedOut)?;
        let of_leader = || {
            let log = self.access().open(&tp)?;
            let local = Some(log.view()).filter(|view| view.role == Role::Leader);
            local.or_else(|| {
                wait(&mut LeaderView(log.read_remote(Position::at(stable), 0)), deadline)?
            })
        };
        Ok(repeat(deadline, of_leader).ok_or(FinishError::TimedOut)?.end().max(stable))
    }

    /// Repeats the request to each task until that has finished.
    fn await_finished(
        &self,
        requests: impl Iterator<Item = Result<(TopicPartition, StoreRequest), FinishError>>,
        deadline: Instant,
    ) -> Result<(), FinishError> {
        let mut pending = requests.collect::<Result<Vec<_>, _>>()?;
        let ask_all = || {
            let mut rejection = None;
            pending.retain(|(tp, request)| {
                let now = Instant::now();
                let is_open = rejection.is_none() && now < deadline;
                let reply = is_open.then(|| self.ask_once(tp, request, now + query::TIMEOUT));
                let reply = reply.flatten().unwrap_or_default();
                rejection = rejection.take().or(reply.rejection);
                !reply.is_finished
            });
            let rejected = rejection.map(|reason| Err(FinishError::Rejected(reason)));
            rejected.or(pending.is_empty().then_some(Ok(())))
        };
        repeat(deadline, ask_all).unwrap_or(Err(FinishError::TimedOut))
    }

    /// Notifies all tasks that they skip the records before `start`; by default, those before the committed
    /// offsets. They mark the results of windows that began earlier as
    /// [partial](crate::Record::is_partial). Call this after a [reset](Self::reset), while the pipeline is
    /// still paused. Blocks like a query.
    pub fn mark_start(&self, start: Option<Timestamp>) -> Result<(), QueryError> {
        let program = self.program();
        if !program.has_state() {
            return Ok(());
        }
        let start = start.map_or_else(|| self.time_after_skipped(), Ok);
        let start = start.map_err(|_| QueryError::Unanswered)?;
        if start == NEVER && program.start() == Start::Beginning {
            return Ok(());
        }
        let request = StoreRequest::Start(start);
        let firsts = program.first_topics();
        let mut tasks = firsts.iter().flat_map(|first| self.tasks_of(first));
        tasks.try_for_each(|tp| self.ask_anywhere(&tp, &request).map(drop))
    }

    /// The time after the newest record before the committed offsets, or [`NEVER`] if there is none. Tables
    /// that are only looked up do not count, nor do topics that the pipeline writes again.
    fn time_after_skipped(&self) -> Result<Timestamp, ErrorCode> {
        let program = self.program();
        let access = self.access();
        let outputs = self.program().outputs();
        let deadline = || Instant::now() + query::TIMEOUT;
        let mut partitions = Vec::new();
        for name in
            program.topics().iter().filter(|it| !program.is_looked_up(it) && !outputs.contains(it))
        {
            partitions
                .extend(access.topic(name).into_iter().flat_map(|it| it.partitions_from(name, 0)));
        }
        let committed = retry(deadline(), || access.committed(program.name(), &partitions))?;
        let mut start = 0;
        for (TopicIdPartition { tp, .. }, position) in partitions.iter().zip(committed) {
            let Some(position) = position.filter(|it| it.offset > Offset::ZERO) else { continue };
            let find = |time| retry(deadline(), || access.find_offset(tp, time));
            let offset = position.offset.min(find(None)?);
            // Timestamps are not sorted, but the first offset at or after a time grows with that time.
            start = first_from(start, |time| Ok(find(Some(Timestamp(time)))? >= offset))?;
        }
        Ok(if start == 0 { NEVER } else { Timestamp(start) })
    }

    fn tasks_of(&self, first: &TopicName) -> impl Iterator<Item = TopicPartition> {
        let partitions = (0..self.partitions(first)).map(PartitionIndex);
        partitions.map(|partition| TopicPartition::new(first.clone(), partition))
    }
}

/// The view in the first response to a read at the leader.
struct LeaderView(Box<dyn RemoteRead>);

impl Ticket<Option<View>> for LeaderView {
    fn poll(&mut self, waker: &Waker) -> Poll<Option<View>> {
        match self.0.poll(waker) {
            ReadState::Pending => Poll::Pending,
            ReadState::Waiting(view) => Poll::Ready(Some(view)),
            ReadState::Done(fetched) => Poll::Ready(fetched.ok().map(|fetched| fetched.view)),
        }
    }
}

/// Commits the program's start for each topic that has no committed offset at all, and adds it to
/// `committed`. A topic that was created again has no offsets either, but does not start at its end.
pub(super) fn commit_start(
    program: &Program,
    access: &dyn LogAccess,
    partitions: &[TopicIdPartition],
    committed: &mut [Option<Position>],
) -> Result<(), RunError> {
    let known = partitions.iter().zip(&*committed).filter(|(_, position)| position.is_some());
    let known: BTreeSet<_> = known.map(|(partition, _)| &partition.tp.topic).collect();
    let mut deadline = Instant::now() + START_TIMEOUT;
    let mut starts = Vec::new();
    let failed = |code| RunError::Start { application: program.name().to_owned(), code };
    for partition in partitions {
        let time = match program.start_of(&partition.tp.topic) {
            _ if known.contains(&partition.tp.topic) => continue,
            Start::Beginning => continue,
            Start::End => None,
            Start::Time(time) => Some(time),
        };
        let offset: Offset =
            retry(deadline, || access.find_offset(&partition.tp, time)).map_err(failed)?;
        starts.push((partition.clone(), Position::at(offset)));
        // Each lookup by time may need a download.
        deadline = Instant::now() + START_TIMEOUT;
    }
    // The ends are looked up first, because a new changelog may have to elect its leaders.
    if program.start() == Start::End {
        let topics: BTreeSet<_> = starts.iter().map(|(it, _)| it.tp.topic.clone()).collect();
        for topic in topics {
            if was_read(program, access, &topic, deadline).map_err(failed)? {
                starts.retain(|(it, _)| it.tp.topic != topic);
            }
        }
    }
    let by_partition: BTreeMap<_, _> = starts.iter().map(|(it, start)| (&it.tp, *start)).collect();
    for (partition, position) in partitions.iter().zip(committed) {
        *position = by_partition.get(&partition.tp).copied().or(*position);
    }
    if !starts.is_empty() {
        retry(deadline, || access.commit(program.name(), &starts)).map_err(failed)?;
        let pipeline = program.name();
        let start = program.start();
        tracing::info!(pipeline, ?start, "the first start skips the earlier records");
    }
    Ok(())
}

/// Whether a changelog that is named after this topic has an entry. Tasks write one only after the start was
/// committed.
fn was_read(
    program: &Program,
    access: &dyn LogAccess,
    topic: &TopicName,
    deadline: Instant,
) -> Result<bool, ErrorCode> {
    let name = changelog::name_of(&program.namespace, topic);
    let Some(log) = access.topic(&name) else { return Ok(false) };
    for TopicIdPartition { tp, .. } in log.partitions_from(&name, 0) {
        if retry(deadline, || access.find_offset(&tp, None))? > Offset::ZERO {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The first number from `low` on for which `holds` is true, as it must be for all greater ones.
fn first_from(
    mut low: i64,
    holds: impl Fn(i64) -> Result<bool, ErrorCode>,
) -> Result<i64, ErrorCode> {
    let mut high = if holds(low)? { low } else { i64::MAX };
    while low < high {
        let middle = low.midpoint(high);
        (low, high) = if holds(middle)? { (low, middle) } else { (middle + 1, high) };
    }
    Ok(low)
}
