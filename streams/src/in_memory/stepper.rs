//! Runs a topology in memory over more records than memory holds, for queries and dry runs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_schemas::wire::SchemaKey;

use super::{InMemoryRunner, OwnedRecord, TaskKey, Topic, TurnEnd, WrittenBatch};
use crate::contract::InvalidAnswer;
use crate::log_access::calls::CallRequest;
use crate::log_access::schemas::{NoSchema, Registered};
use crate::record::split;
use crate::repartition::{is_repartition, is_weighted};
use crate::schemas::Lookup;
use crate::state::store::StateStore;
use crate::task::StreamTask;
use crate::task::inbox::call::Call;
use crate::task::processor::{Meter, Stop};
use crate::topology::Program;

mod faults;
mod lent;

pub use lent::{LentOutput, LentTask};

/// A call that waits for its response, and the task that has made it.
type OpenCall = (TaskKey, Call);

/// Runs a topology in bounded steps, and keeps no record that it has processed.
#[derive(Debug)]
pub struct Stepper {
    runner: InMemoryRunner,
    /// The tasks that have yet to finish, by their first topics, the last one first; and up to when.
    finishing: Vec<(TopicName, Timestamp)>,
    /// The call that waits for its response, and the one that is being applied.
    open: Option<OpenCall>,
    completed: Option<OpenCall>,
    /// See [`Self::end_input`].
    has_input_ended: bool,
    /// The failing rows of the tasks that it has [taken back](Self::take_back).
    failing_rows: u64,
}

/// Topics that the same tasks read do not have the same number of partitions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} has {} partitions and {} has {}, but they are read together", .0.0, .0.1, .1.0, .1.1)]
pub struct UnequalPartitions((TopicName, i32), (TopicName, i32));

impl Stepper {
    /// Starts the tasks of a program. `partitions` has the number of partitions of its input topics. The
    /// topics between its tasks get `internal` partitions, unless they need another number.
    pub fn new(
        program: Program,
        partitions: &BTreeMap<String, i32>,
        internal: i32,
    ) -> Result<Self, UnequalPartitions> {
        let mut runner = InMemoryRunner::new(program, true);
        for first in runner.program.first_topics() {
            let group = runner.program.read_with(&first);
            let mut known = group.iter().filter_map(|topic| {
                let count = partitions.get(topic.as_str()).copied();
                let wanted = runner.program.partitions_of(topic).filter(|_| !is_repartition(topic));
                Some((topic.clone(), count.or(wanted)?))
            });
            // As on a node, a repartition topic follows the inputs that are read with it.
            let wanted = group.iter().find_map(|topic| runner.program.partitions_of(topic));
            let one = known.next().unwrap_or((first.clone(), wanted.unwrap_or(internal)));
            if let Some(other) = known.find(|other| other.1 != one.1) {
                return Err(UnequalPartitions(one, other));
            }
            for topic in group {
                let partitions = vec![(Vec::new(), Offset::ZERO); one.1.max(1) as usize];
                runner.topics.insert(topic.clone(), Topic { partitions, unread: Vec::new() });
            }
            runner.start_tasks(&first);
        }
        Ok(Self {
            runner,
            finishing: Vec::new(),
            open: None,
            completed: None,
            has_input_ended: false,
            failing_rows: 0,
        })
    }

    /// The program that it runs.
    pub fn program(&self) -> &Program {
        &self.runner.program
    }

    /// Adds an uncompressed batch to an input partition. Its offsets must follow those of the previous one.
    ///
    /// # Panics
    /// If the program does not read the partition, or the batch has no valid header.
    pub fn feed(&mut self, topic: &TopicName, partition: PartitionIndex, batch: Bytes) {
        let topic = self.runner.topics.get_mut(topic).expect("the program reads the topic");
        let (batches, end) = &mut topic.partitions[partition.0 as usize];
        let header = split(&batch).expect("the batch has a header").0;
        *end = header.end_offset();
        batches.push(batch);
    }

    /// Declares that the inputs have been read to their present end. The next steps emit the aggregates of
    /// tables without rows. Returns whether that is new.
    pub fn end_input(&mut self) -> bool {
        !std::mem::replace(&mut self.has_input_ended, true)
    }

    /// For a query whose intermediate results nobody sees. Weighted operators wait for [`Self::end_input`]
    /// while an input has at most `bytes`, and so retract less. A failing row has a dead letter with a
    /// [`WEIGHT_HEADER`](crate::weighted::WEIGHT_HEADER) for each change.
    pub fn keep_only_final_results(&mut self, bytes: usize) {
        self.runner.unread_bytes_max = self.runner.unread_bytes_max.min(bytes);
        let InMemoryRunner { program, postponed, tasks, .. } = &mut self.runner;
        postponed.extend(program.upstream_first().into_iter().rev());
        postponed
            .retain(|first| program.read_with(first).iter().all(|it| is_weighted(it.as_str())));
        for task in tasks.values_mut() {
            task.resources_mut().paged.is_query = true;
        }
    }

    /// Sets the wall clock. It then follows [`Self::advance`].
    pub fn set_clock(&mut self, now: Timestamp) {
        self.runner.wall_origin = Timestamp(now.0.saturating_sub(self.runner.now.0));
    }

    /// Sets the number of rows in a page of a weighted operator.
    pub fn set_page_rows(&mut self, rows: usize) {
        self.runner.page_rows = Some(rows.max(1));
    }

    /// The number of rows that tables lack at present because they fail.
    pub fn failing_rows(&self) -> u64 {
        let counts = self.runner.tasks.values().map(StreamTask::failing_rows);
        counts.fold(self.failing_rows, u64::saturating_add)
    }

    /// Replaces a partition of a weighted table by its compacted log. The next steps read it in a new
    /// generation.
    ///
    /// # Panics
    /// If the program does not read the partition.
    pub fn reread(&mut self, topic: &TopicName, partition: PartitionIndex, batches: Vec<Bytes>) {
        let InMemoryRunner { program, tasks, topics, .. } = &mut self.runner;
        let group = program.read_with(topic);
        let input = group.iter().position(|it| it == topic).expect("it is in its own group");
        let task = tasks.get_mut(&(group[0].clone(), partition)).expect("the partition has a task");
        task.begin_generation(input);
        let log = &mut topics.get_mut(topic).expect("the program reads the topic").partitions;
        log[partition.0 as usize] = (Vec::new(), Offset::ZERO);
        for batch in batches {
            self.feed(topic, partition, batch);
        }
    }

    /// Declares that all records before `until` have been fed. The next steps close the windows up to then.
    pub fn finish(&mut self, until: Timestamp) {
        self.end_input();
        // A task finishes before those that it writes to, so that its results are not late there.
        for first in self.runner.program.upstream_first().into_iter().rev() {
            let task = (first, until);
            if !self.finishing.contains(&task) {
                self.finishing.push(task);
            }
        }
    }

    /// Advances the time, and runs the timers that become due. The next step returns the outputs.
    pub fn advance(&mut self, time: Duration) {
        let end = self.runner.time_after(time);
        while self.runner.advance_toward(end) {
            // After a full turn, the rest is left to the next steps.
            while self.runner.turn(&mut |_| false) == TurnEnd::Busy {}
        }
    }

    /// Replaces all tasks with new ones that take over their state, as when a node fails.
    pub fn fail_over(&mut self) {
        (self.open, self.completed) = (None, None);
        self.runner.fail_over();
    }

    /// The next call, with the name of its worker. `None` if no event waits, or the [response](Self::answer)
    /// to the last call is not applied yet.
    pub fn next_call(&mut self) -> Option<(String, CallRequest)> {
        if self.open.is_some() || self.completed.is_some() {
            return None;
        }
        for (key, task) in &mut self.runner.tasks {
            let (inboxes, rows) = task.inboxes_mut();
            // Later steps first, so that events do not pile up there.
            let mut all: Vec<_> = (0..inboxes.all.len()).collect();
            all.sort_unstable_by_key(|at| std::cmp::Reverse(inboxes.all[*at].step.node));
            let Some((call, request)) = all.into_iter().find_map(|at| inboxes.next_call(at, rows))
            else {
                continue;
            };
            let worker = inboxes.all[call.inbox].step.worker.clone();
            let place = if request.is_some() { &mut self.open } else { &mut self.completed };
            *place = Some((key.clone(), call));
            return request.map(|request| (worker, request));
        }
        None
    }

    /// Takes the body of the response to that call, which the next steps apply. After an error, its events
    /// are sent again.
    pub fn answer(&mut self, body: &Bytes) -> Result<(), InvalidAnswer> {
        let Some((key, mut call)) = self.open.take() else { return Ok(()) };
        let Some(task) = self.runner.tasks.get_mut(&key) else { return Ok(()) };
        let completed = task.inboxes_mut().0.on_response(&mut call, body);
        match completed {
            Ok(()) => self.completed = Some((key, call)),
            Err(_) => task.inboxes_mut().0.put_back(call),
        }
        completed
    }

    /// The schema that a record names, and for which its task waits until [`Self::provide_schema`].
    pub fn wanted_schema(&self) -> Option<SchemaKey> {
        self.wanted().map(|lookup| lookup.key)
    }

    /// The [subject](crate::Encoded::subject) with which to look up [`Self::wanted_schema`].
    pub fn wanted_subject(&self) -> Option<String> {
        self.wanted().map(Lookup::subject)
    }

    fn wanted(&self) -> Option<&Lookup> {
        self.runner.tasks.values().find_map(|task| Some(task.resources().schemas.wanted()?.0))
    }

    /// Takes the response of the registry. After an error, the record fails with it.
    pub fn provide_schema(&mut self, key: SchemaKey, found: &Result<Registered, NoSchema>) {
        let Some(lookup) = self.wanted().filter(|it| it.key == key).cloned() else { return };
        for task in self.runner.tasks.values_mut() {
            let schemas = &mut task.resources_mut().schemas;
            if schemas.wanted().is_some_and(|(wanted, _)| *wanted == lookup) {
                schemas.on_response(found.clone());
            }
        }
    }

    /// Gives each task one turn, and passes each record that was written to `written`, with its topic and
    /// whether the program reads that itself. Returns whether there may be more to do, which includes
    /// [calls](Self::next_call).
    pub fn step(&mut self, written: &mut dyn FnMut(&str, bool, OwnedRecord)) -> Result<bool, Stop> {
        self.step_batches(&mut |topic, is_internal, batch| {
            batch.owned_records().for_each(|record| written(topic, is_internal, record));
        })
    }

    /// Like [`Self::step`], but passes whole batches, and copies nothing.
    pub fn step_batches(
        &mut self,
        written: &mut dyn FnMut(&str, bool, &WrittenBatch),
    ) -> Result<bool, Stop> {
        self.completed.take_if(|(key, call)| {
            self.runner.tasks.get_mut(key).is_none_or(|task| task.apply(call))
        });
        let mut has_more = self.runner.turn(&mut |_| false) != TurnEnd::Idle;
        has_more |= self.runner.tasks.values().any(|task| task.inboxes().events() > 0);
        let InMemoryRunner { program, tasks, topics, postponed, .. } = &mut self.runner;
        if let Some(stop) = tasks.values().find_map(|task| task.stopped()) {
            return Err(stop.clone());
        }
        for (name, Topic { partitions, unread }) in topics {
            let group = program.group_of(name);
            let input = group.iter().position(|topic| topic == name);
            unread.drain(..).for_each(|batch| written(name.as_str(), input.is_some(), &batch));
            for (partition, (batches, _)) in (0..).zip(partitions).filter(|it| !it.1.0.is_empty()) {
                let task =
                    |input| tasks[&(group[0].clone(), PartitionIndex(partition))].position(input);
                let position = input.map_or(Offset(i64::MAX), task);
                batches
                    .retain(|it| split(it).is_ok_and(|(header, _)| header.end_offset() > position));
            }
        }
        if !has_more && let Some((first, until)) = self.finishing.pop() {
            let own = tasks.iter_mut().filter(|((topic, _), _)| *topic == first);
            own.for_each(|(_, task)| _ = task.finish(until));
            has_more = true;
        }
        has_more = has_more || self.has_input_ended && postponed.pop().is_some();
        if !has_more && self.has_input_ended {
            // One task at a time, because its first rows are input for later ones.
            let all = tasks.values_mut().map(|task| &mut task.resources_mut().paged);
            let waiting = all.filter(|paged| paged.awaits_end());
            if let Some(first) =
                waiting.min_by_key(|it| it.operators.iter().map(|it| it.node).max())
            {
                (first.are_inputs_read, has_more) = (true, true);
            }
        }
        Ok(has_more)
    }

    /// The state of each task, always in the same order.
    pub(super) fn stores(&mut self) -> impl Iterator<Item = &mut StateStore> {
        self.runner.tasks.values_mut().map(StreamTask::state)
    }

    /// A counter of the [work](crate::count_work) and the written bytes of all steps. It wraps around.
    pub fn work(&self) -> usize {
        self.runner.work
    }

    /// The bytes of all tasks' state.
    pub fn state_bytes(&self) -> usize {
        self.runner.tasks.values().map(|task| task.known().bytes()).sum()
    }

    /// The approximate memory that this state uses, in bytes.
    pub fn state_memory_bytes(&self) -> usize {
        self.runner.tasks.values().map(|task| task.known().memory_bytes()).sum()
    }

    /// How often the current tasks have searched their state for a key or a range.
    pub fn searches(&self) -> u64 {
        self.runner.tasks.values().map(|task| task.known().searches.get()).sum()
    }

    /// The bytes of the batches that tasks have yet to process.
    pub fn pending_bytes(&self) -> usize {
        let partitions = self.runner.topics.values().flat_map(|topic| &topic.partitions);
        partitions.flat_map(|(batches, _)| batches).map(Bytes::len).sum()
    }

    /// The counters of each node of the topology since the last call.
    pub fn meters(&mut self) -> Vec<Meter> {
        self.runner.take_meters()
    }
}
