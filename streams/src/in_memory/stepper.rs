//! Runs a topology in memory over more records than memory holds, for queries and dry runs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_schemas::wire::SchemaKey;

use super::{InMemoryRunner, OwnedRecord, TaskKey, Topic, TurnEnd};
use crate::contract::InvalidAnswer;
use crate::log_access::calls::CallRequest;
use crate::log_access::schemas::{NoSchema, Registered};
use crate::record::split;
use crate::schemas::Lookup;
use crate::state::changelog::store_prefix;
use crate::task::inbox::call::Call;
use crate::task::processor::{Meter, Stop};
use crate::topology::Program;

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
    answered: Option<OpenCall>,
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
                Some((topic.clone(), count.or(runner.program.partitions_of(topic))?))
            });
            let one = known.next().unwrap_or((first.clone(), internal));
            if let Some(other) = known.find(|other| other.1 != one.1) {
                return Err(UnequalPartitions(one, other));
            }
            for topic in group {
                let partitions = vec![(Vec::new(), Offset::ZERO); one.1.max(1) as usize];
                runner.topics.insert(topic.clone(), Topic { partitions, unread: Vec::new() });
            }
            runner.start_tasks(&first);
        }
        Ok(Self { runner, finishing: Vec::new(), open: None, answered: None })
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
        *end = split(&batch).expect("the batch has a header").0.end_offset();
        batches.push(batch);
    }

    /// Declares that all records before `until` have been fed. The next steps close the windows up to then.
    pub fn finish(&mut self, until: Timestamp) {
        // A task finishes before those that it writes to, so that its results are not late there.
        let program = &self.runner.program;
        for topic in program.topics_in_order().iter().rev() {
            let task = (program.read_with(topic)[0].clone(), until);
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
        (self.open, self.answered) = (None, None);
        self.runner.fail_over();
    }

    /// The next call, with the name of its worker. `None` if no event waits, or the last call is not
    /// [answered](Self::answer) and applied yet.
    pub fn next_call(&mut self) -> Option<(String, CallRequest)> {
        if self.open.is_some() || self.answered.is_some() {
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
            let place = if request.is_some() { &mut self.open } else { &mut self.answered };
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
        let answered = task.inboxes_mut().0.on_answer(&mut call, body);
        match answered {
            Ok(()) => self.answered = Some((key, call)),
            Err(_) => task.inboxes_mut().0.put_back(call),
        }
        answered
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
                schemas.answer(found.clone());
            }
        }
    }

    /// Gives each task one turn, and passes each record that was written to `written`, with its topic and
    /// whether the program reads that itself. Returns whether there may be more to do, which includes
    /// [calls](Self::next_call).
    pub fn step(&mut self, written: &mut dyn FnMut(&str, bool, OwnedRecord)) -> Result<bool, Stop> {
        self.answered.take_if(|(key, call)| {
            self.runner.tasks.get_mut(key).is_none_or(|task| task.apply(call))
        });
        let mut has_more = self.runner.turn(&mut |_| false) != TurnEnd::Idle;
        has_more |= self.runner.tasks.values().any(|task| task.inboxes().events() > 0);
        let InMemoryRunner { program, tasks, topics, .. } = &mut self.runner;
        if let Some(stop) = tasks.values().find_map(|task| task.stopped()) {
            return Err(stop.clone());
        }
        for (name, Topic { partitions, unread }) in topics {
            let group = program.group_of(name);
            let input = group.iter().position(|topic| topic == name);
            unread.drain(..).for_each(|record| written(name.as_str(), input.is_some(), record));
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
        Ok(has_more)
    }

    /// The bytes of all tasks' state.
    pub fn state_bytes(&self) -> usize {
        self.runner.tasks.values().map(|task| task.known().bytes()).sum()
    }

    /// How often the current tasks have searched their state for a key or a range.
    pub fn searches(&self) -> u64 {
        self.runner.tasks.values().map(|task| task.known().searches.get()).sum()
    }

    /// Whether any task has a row in a store.
    pub fn has_rows(&self, store: &str) -> bool {
        let prefix = store_prefix(store);
        self.runner.tasks.values().any(|task| task.known().scan_prefix(&prefix).next().is_some())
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
