//! What the plan says about time: which topics are only looked up, and which tasks run in event time.
//!
//! A task has one time. So if any of its streams is `timed`, all that reach an operator with state must be.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::{REPARTITION_PREFIX, Timestamp, TopicName};

use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::task::processor::{ProcessorId, ProcessorNode, WEIGHTED};
use crate::task::time::InputTime;
use crate::topology::plan::{BuildError, Plan};
use crate::topology::stream::BoxedStream;
use crate::topology::{Program, Topology};

/// Where a pipeline starts to read a topic for which it has no committed offsets.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub enum Start {
    /// At the first record.
    #[default]
    Beginning,
    /// After the last record.
    End,
    /// At the first record whose timestamp in the log is this or later; at the end if there is none.
    Time(Timestamp),
}

impl Topology {
    /// Sets where the pipeline starts the first time that it reads a topic. From then on it continues at its
    /// offsets. Tables and sinks are always read from the beginning, and so are partitions that are added
    /// later.
    ///
    /// Windows that began before the start may lack records. Their results are marked: see
    /// [`Record::is_partial`](crate::Record::is_partial).
    #[must_use]
    pub fn start_at(self, start: Start) -> Self {
        self.plan.lock().start = start;
        self
    }
}

impl<K: Format, V: Format> BoxedStream<K, V> {
    /// Reads the topic of this stream from its beginning, whatever [`Topology::start_at`] says: for a table
    /// that is read as a stream of its changes.
    pub fn from_beginning(self) -> Self {
        self.node.plan.lock().whole.push(self.node.id);
        self
    }
}

/// The part of a program that concerns time.
#[derive(Debug)]
pub(crate) struct Timing {
    inputs: BTreeMap<TopicName, InputTime>,
    /// The topics from which a table is filled.
    tables: BTreeSet<TopicName>,
    /// The topics that are read before all others of their task.
    first: BTreeSet<TopicName>,
    start: Start,
}

impl Timing {
    /// `topics` are those of the sources, with their nodes; `groups` those that the same tasks read.
    pub(super) fn of(
        plan: &Plan,
        topics: &[(ProcessorId, TopicName)],
        groups: &[Vec<TopicName>],
    ) -> Result<Self, BuildError> {
        let nodes = &plan.nodes[..];
        let graph = Graph::new(nodes);
        let stateful = plan.stateful_nodes();
        let is_table = |at: &usize| nodes[*at].operator.fills_table();
        let is_timed = |at: &usize| nodes[*at].operator == OperatorKind::Timed;
        // Weighted rows have no order, so time means nothing to their operators.
        let has_weights = |at: usize| nodes[at].formats == Some(WEIGHTED);
        let after = |topic: &TopicName| {
            let sources = topics.iter().filter(|(_, other)| other == topic);
            graph.reach(sources.map(|(id, _)| id.0), Across::Task, |_| false)
        };
        let only_fills_tables = |topic: &TopicName| {
            let after = after(topic);
            // Few operators with state never hold a record back.
            let needs_time = |at: usize| {
                !nodes[at].operator.needs_no_time()
                    && (stateful.contains(&at) && !has_weights(at) || graph.is_end(at))
            };
            after.iter().all(|at| is_table(at) || !needs_time(*at))
        };
        let timed_nodes: Vec<_> = (0..nodes.len()).filter(is_timed).collect();
        for at in &timed_nodes {
            check_place(nodes, &stateful, *at)?;
        }
        check_workers(&graph, &stateful)?;
        let timed = graph.reach(timed_nodes.into_iter(), Across::Pipeline, has_weights);
        let sources = topics.iter().map(|(id, _)| id.0).filter(|at| !is_internal(&nodes[*at]));
        let untimed = graph.reach(sources, Across::Pipeline, |at| is_timed(&at) || has_weights(at));
        let mut all = BTreeMap::new();
        for group in groups {
            let (tables, streams): (Vec<_>, Vec<_>) =
                group.iter().partition(|topic| only_fills_tables(topic));
            let members: BTreeSet<_> = streams.iter().flat_map(|topic| after(topic)).collect();
            let is_event_time = !members.is_disjoint(&timed);
            let uses_time = |at: &&usize| {
                stateful.contains(at) && !is_table(at)
                    || nodes[**at].operator == OperatorKind::Repartition
            };
            if let Some(at) =
                members.intersection(&untimed).find(uses_time).filter(|_| is_event_time)
            {
                let ProcessorNode { name, site, .. } = &nodes[*at];
                return Err(BuildError::Untimed { node: name.clone(), site: *site });
            }
            // Without a stream, the tables have their own time, so that old versions expire.
            let of_tables =
                if streams.is_empty() { InputTime::Timestamps } else { InputTime::LookedUp };
            let of_streams = if is_event_time { InputTime::Events } else { InputTime::Timestamps };
            all.extend(tables.into_iter().map(|topic| (topic.clone(), of_tables)));
            all.extend(streams.into_iter().map(|topic| (topic.clone(), of_streams)));
        }
        let leading_to = |is_wanted: &dyn Fn(&usize) -> bool| {
            all.keys().filter(|topic| after(topic).iter().any(is_wanted)).cloned().collect()
        };
        let tables = leading_to(&|at| {
            is_source_of_table(&graph, &stateful, *at) || plan.whole.contains(&ProcessorId(*at))
        });
        let first = leading_to(&|at| plan.read_first.contains(&ProcessorId(*at)));
        Ok(Self { inputs: all, tables, first, start: plan.start })
    }
}

impl Program {
    /// What the records of a topic mean for the time of their task.
    pub(crate) fn input_time(&self, topic: &TopicName) -> InputTime {
        self.timing.inputs.get(topic).copied().unwrap_or_default()
    }

    /// Whether a topic only fills tables that other inputs of its task look up.
    pub(crate) fn is_looked_up(&self, topic: &TopicName) -> bool {
        self.input_time(topic) == InputTime::LookedUp
    }

    /// Whether a topic's records come before those of the other inputs of its task, whatever their
    /// timestamps.
    pub(crate) fn is_read_first(&self, topic: &TopicName) -> bool {
        self.timing.first.contains(topic)
    }

    /// See [`Topology::start_at`].
    pub(crate) fn start(&self) -> Start {
        self.timing.start
    }

    /// Whether a task without state reads a topic from its first record, whatever the start is.
    pub(crate) fn is_read_from_beginning(&self, topic: &TopicName) -> bool {
        self.timing.tables.contains(topic)
            || self.is_looked_up(topic)
            || topic.as_str().starts_with(REPARTITION_PREFIX)
    }

    /// Where a topic is read from if it has no committed offsets.
    pub(crate) fn start_of(&self, topic: &TopicName) -> Start {
        if self.is_read_from_beginning(topic) { Start::Beginning } else { self.timing.start }
    }
}

/// How far records are followed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Across {
    Task,
    /// Also through repartition topics.
    Pipeline,
}

/// The nodes whose records a node receives.
fn inputs(node: &ProcessorNode) -> impl Iterator<Item = usize> {
    let with = node.with.filter(|_| !node.operator.looks_up());
    node.input.into_iter().chain(with).map(|id| id.0)
}

fn is_internal(node: &ProcessorNode) -> bool {
    node.topic.as_deref().is_some_and(|topic| topic.starts_with(REPARTITION_PREFIX))
}

/// The nodes, with the ones that follow each of them.
struct Graph<'a> {
    nodes: &'a [ProcessorNode],
    /// For each node, those of its task that receive its records.
    receivers: Vec<Vec<usize>>,
    /// The sources of each topic.
    readers: BTreeMap<&'a str, Vec<usize>>,
}

impl<'a> Graph<'a> {
    fn new(nodes: &'a [ProcessorNode]) -> Self {
        let mut receivers = vec![Vec::new(); nodes.len()];
        let mut readers = BTreeMap::<_, Vec<_>>::new();
        for (at, node) in nodes.iter().enumerate() {
            inputs(node).for_each(|input| receivers[input].push(at));
            if let (None, Some(topic)) = (node.input, node.topic.as_deref()) {
                readers.entry(topic).or_default().push(at);
            }
        }
        Self { nodes, receivers, readers }
    }

    /// Whether no node of its task receives the records of this one.
    fn is_end(&self, at: usize) -> bool {
        self.receivers[at].is_empty()
    }

    /// The nodes that records from these reach, including them, without passing a barrier.
    fn reach(
        &self,
        from: impl Iterator<Item = usize>,
        across: Across,
        is_barrier: impl Fn(usize) -> bool,
    ) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        let mut next = from.collect::<Vec<_>>();
        while let Some(at) = next.pop() {
            if is_barrier(at) || !found.insert(at) {
                continue;
            }
            next.extend(&self.receivers[at]);
            let node = &self.nodes[at];
            if across == Across::Pipeline && node.operator == OperatorKind::Repartition {
                let readers = node.topic.as_deref().and_then(|topic| self.readers.get(topic));
                next.extend(readers.into_iter().flatten());
            }
        }
        found
    }
}

/// Whether a node is a source whose records go only into tables, through steps without state.
fn is_source_of_table(graph: &Graph<'_>, stateful: &BTreeSet<usize>, at: usize) -> bool {
    let nodes = graph.nodes;
    if nodes[at].input.is_some() {
        return false;
    }
    let after = graph.reach(std::iter::once(at), Across::Pipeline, |_| false);
    let (tables, steps): (Vec<usize>, Vec<usize>) =
        after.into_iter().partition(|step| nodes[*step].operator.fills_table());
    let is_on_the_way = |step: &usize| {
        let kind = nodes[*step].operator;
        let is_output = graph.is_end(*step) && !kind.is_outlet() && !kind.writes_internal_topic();
        !is_output && !stateful.contains(step)
    };
    !tables.is_empty() && steps.iter().all(is_on_the_way)
}

/// Checks that a `timed` gets the records of one partition in their order, before anything that uses time.
fn check_place(
    nodes: &[ProcessorNode],
    stateful: &BTreeSet<usize>,
    timed: usize,
) -> Result<(), BuildError> {
    let before = std::iter::successors(nodes[timed].input, |id| nodes[id.0].input);
    let is_wrong = |(at, node): &(usize, &ProcessorNode)| {
        stateful.contains(at)
            || node.operator == OperatorKind::Timed
            || inputs(node).count() > 1
            || is_internal(node)
    };
    let Some((_, after)) = before.map(|id| (id.0, &nodes[id.0])).find(is_wrong) else {
        return Ok(());
    };
    let ProcessorNode { name, site, .. } = &nodes[timed];
    Err(BuildError::TimedTooLate { node: name.clone(), site: *site, after: after.name.clone() })
}

/// Checks that no operator with state gets the results of a worker in the same task. Only a watermark can
/// wait for them. Another inbox keeps that waiting, so it may follow.
fn check_workers(graph: &Graph<'_>, stateful: &BTreeSet<usize>) -> Result<(), BuildError> {
    let nodes = graph.nodes;
    for (at, step) in nodes.iter().enumerate().filter(|(_, node)| node.worker.is_some()) {
        let after = graph.reach(std::iter::once(at), Across::Task, |_| false);
        let is_wrong = |it: &&usize| **it != at && !nodes[**it].operator.has_only_inbox();
        if let Some(wrong) = after.intersection(stateful).find(is_wrong) {
            let ProcessorNode { name, site, .. } = &nodes[*wrong];
            let node = name.clone();
            let after = step.name.clone();
            return Err(BuildError::AfterWorker { node, site: *site, after });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::utf8;

    #[test]
    fn tables_behind_other_steps_are_read_from_the_beginning() {
        let t = Topology::new("t").start_at(Start::End);
        let read = |topic: &str| t.stream(topic, (utf8(), utf8()));
        let tables = [
            t.table("direct", (utf8(), utf8())),
            read("filtered").filter(|_| true).into_table("a"),
            read("moved").repartition("b").into_table("c"),
        ];
        for table in &tables {
            read("events").join(table, utf8(), |_, row, out| out.text(row)).to("out");
        }
        read("counted").repartition("d").count("e").to("out");
        let program = t.build().unwrap();
        let start = |topic: &str| program.start_of(&TopicName::new(topic));
        assert_eq!(["direct", "filtered", "moved"].map(start), [Start::Beginning; 3]);
        assert_eq!(["events", "counted"].map(start), [Start::End; 2]);
    }
}
