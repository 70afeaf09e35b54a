//! The order in which records pass through the tasks of a program, by way of the topics that it both writes
//! and reads.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::TopicName;

use super::Program;
use crate::operator_kind::OperatorKind;
use crate::repartition::is_repartition;
use crate::task::processor::{OnFault, ProcessorNode};

/// Which topics count as links between tasks. Each kind includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Links {
    Internal,
    /// Those that an operator names as its output.
    Named,
    /// Dead letters, and all that `to_each` may choose.
    Possible,
}

/// Where topics are read and written. A statement can have hundreds of topics and thousands of nodes, and a
/// query asks for each topic in every step.
pub(super) struct TopicIndex {
    /// For each topic that is read, the index of its group.
    pub(super) groups: BTreeMap<TopicName, usize>,
    /// For each internal topic, the index of the node that writes it, and the source topic of that node.
    writers: BTreeMap<TopicName, (usize, Option<TopicName>)>,
}

impl TopicIndex {
    pub(super) fn new(nodes: &[ProcessorNode], groups: &[Vec<TopicName>]) -> Self {
        let mut index = Self { groups: BTreeMap::new(), writers: BTreeMap::new() };
        for (at, group) in groups.iter().enumerate() {
            index.groups.extend(group.iter().map(|topic| (topic.clone(), at)));
        }
        for (at, node) in nodes.iter().enumerate() {
            if let Some(topic) = &node.topic
                && node.operator.writes_internal_topic()
            {
                index
                    .writers
                    .entry(TopicName::new(topic))
                    .or_insert((at, read_before(nodes, node)));
            }
        }
        index
    }
}

/// The source topic of the stream that a node processes.
pub(super) fn read_before<'a>(
    nodes: &'a [ProcessorNode],
    mut node: &'a ProcessorNode,
) -> Option<TopicName> {
    while let Some(input) = node.input {
        node = &nodes[input.0];
    }
    node.topic.as_deref().map(TopicName::new)
}

/// The tasks that read the same topics, one for each partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskGroup {
    /// The topic whose leaders run them.
    pub changelog: TopicName,
    /// The topics that they read.
    pub inputs: Vec<TopicName>,
}

impl Program {
    /// The node that writes an internal topic which the program also reads.
    pub(super) fn writer_of(&self, topic: &TopicName) -> Option<&ProcessorNode> {
        self.index.writers.get(topic).map(|(at, _)| &self.nodes[*at])
    }

    /// For an internal topic: a topic from which its records come.
    pub(crate) fn written_from(&self, topic: &TopicName) -> Option<TopicName> {
        self.index.writers.get(topic)?.1.clone()
    }

    /// Whether the records in a topic depend on the tasks that read it. In such a loop, no task can be the
    /// first to announce how far its time has advanced.
    pub(crate) fn waits_for_itself(&self, topic: &TopicName) -> bool {
        self.loops().contains(topic)
    }

    /// Whether records can return to a task through internal topics. Watermarks cannot pass such a cycle.
    pub fn has_cycle(&self) -> bool {
        !self.loops().is_empty()
    }

    /// The topics that the tasks on such a cycle read.
    pub fn cycle_inputs(&self) -> BTreeSet<TopicName> {
        self.loops().iter().flat_map(|topic| self.read_with(topic)).cloned().collect()
    }

    fn loops(&self) -> &BTreeSet<TopicName> {
        let topics = self.index.groups.keys();
        self.loops.get_or_init(|| topics.filter(|it| self.is_in_loop(it)).cloned().collect())
    }

    fn is_in_loop(&self, topic: &TopicName) -> bool {
        let mut seen = BTreeSet::new();
        let mut next = self.written_from(topic).into_iter().collect::<Vec<_>>();
        while let Some(from) = next.pop() {
            let at = self.index.groups[&from];
            if at == self.index.groups[topic] {
                return true;
            }
            if seen.insert(at) {
                next.extend(self.groups[at].iter().filter_map(|topic| self.written_from(topic)));
            }
        }
        false
    }

    /// The groups of tasks in levels, each after those whose tasks write to it. A record can return to a task
    /// through each internal topic of a loop, so all levels are repeated for each of those.
    pub(crate) fn levels(&self) -> Vec<Vec<TaskGroup>> {
        let mut levels: Vec<Vec<TaskGroup>> = Vec::new();
        let upstream_of = self.upstream(Links::Named);
        for first in self.upstream_first() {
            let upstream = upstream_of(&first);
            let has_writer =
                |level: &Vec<TaskGroup>| level.iter().any(|it| upstream.contains(&it.inputs[0]));
            let at = levels.iter().rposition(has_writer).map_or(0, |last| last + 1);
            levels.resize_with(levels.len().max(at + 1), Vec::new);
            let inputs = self.read_with(&first).to_vec();
            levels[at].push(TaskGroup { changelog: self.changelog_of(&first), inputs });
        }
        std::iter::repeat_n(levels, 1 + self.loops().len()).flatten().collect()
    }

    /// The first topic of each group of tasks, each after those whose tasks write to it. In a loop, internal
    /// topics decide, because time waits for their writers.
    pub(crate) fn upstream_first(&self) -> Vec<TopicName> {
        let mut firsts: Vec<_> = self.first_topics().into_iter().collect();
        // Tasks have more tasks upstream than their writers have, unless both are in one loop.
        let upstream = [Links::Possible, Links::Named, Links::Internal].map(|it| self.upstream(it));
        firsts.sort_by_cached_key(|first| upstream.each_ref().map(|of| of(first).len()));
        firsts
    }

    /// The repartition topics, each after all that are upstream of its tasks. In a loop, each is only after
    /// the topic from which its own records come.
    pub(crate) fn repartitions_in_order(&self) -> Vec<TopicName> {
        let mut topics = self.topics_in_order();
        topics.retain(is_repartition);
        let upstream = self.upstream(Links::Internal);
        topics.sort_by_cached_key(|topic| upstream(topic).len());
        topics
    }

    /// The inputs of the tasks that call a worker, and of all tasks whose records reach those.
    pub(crate) fn topics_before(&self, worker: &str) -> BTreeSet<TopicName> {
        let steps = self.nodes.iter().filter(|node| node.worker.as_deref() == Some(worker));
        let read = steps.filter_map(|node| read_before(&self.nodes, node));
        let firsts = read.filter_map(|topic| self.group_of(&topic).first().cloned());
        let upstream = self.upstream(Links::Named);
        let firsts = firsts.flat_map(|first| upstream(&first));
        firsts.flat_map(|first| self.read_with(&first).to_vec()).collect()
    }

    /// Returns a function that takes a topic. It gives the first topics of the tasks that read it, and of all
    /// tasks whose records reach those.
    fn upstream(&self, links: Links) -> impl Fn(&TopicName) -> BTreeSet<TopicName> {
        let writers_of = |group: &Vec<TopicName>| {
            let writes =
                |node: &&ProcessorNode| group.iter().any(|it| self.writes(node, it, links));
            let writers = self.nodes.iter().filter(writes);
            let read = writers.filter_map(|node| read_before(&self.nodes, node));
            read.filter_map(|topic| self.index.groups.get(&topic).copied()).collect()
        };
        let writers: Vec<BTreeSet<usize>> = self.groups.iter().map(writers_of).collect();
        move |topic: &TopicName| {
            let mut found = BTreeSet::new();
            let mut next = vec![self.index.groups[topic]];
            while let Some(at) = next.pop() {
                if found.insert(at) {
                    next.extend(&writers[at]);
                }
            }
            found.into_iter().map(|at| self.groups[at][0].clone()).collect()
        }
    }

    fn writes(&self, node: &ProcessorNode, topic: &TopicName, links: Links) -> bool {
        let is_named = node.input.is_some() && node.topic.as_deref() == Some(topic.as_str());
        let is_dead_letter =
            matches!(&self.on_fault, OnFault::DeadLetter(it) if it == topic.as_str());
        match links {
            _ if is_repartition(topic) => is_named,
            Links::Internal => false,
            Links::Named => is_named,
            Links::Possible => is_named || is_dead_letter || node.operator == OperatorKind::ToEach,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{OnFault, Topology, utf8};

    fn order(define: impl FnOnce(&Topology)) -> Vec<String> {
        let t = Topology::new("t").on_fault(OnFault::DeadLetter("a-dead".into()));
        define(&t);
        t.build().unwrap().upstream_first().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn tasks_that_do_not_write_to_each_other_share_a_level() {
        let t = Topology::new("t");
        let text = (utf8(), utf8());
        t.stream("a", text).repartition("r").to("c");
        t.stream("b", text).to("c");
        t.stream("c", text).to("out");
        let levels = t.build().unwrap().levels();
        let names = levels.iter().map(|level| level.iter().map(|it| it.inputs[0].as_str()));
        let names: Vec<_> = names.map(|level| level.collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(names, ["a b", "__repartition.t.r", "c"]);
    }

    #[test]
    fn writers_come_before_their_readers() {
        let text = (utf8(), utf8());
        let chain = order(|t| {
            t.stream("a-dead", text).count("dead").to("out");
            t.stream("b", text).to("out");
            t.stream("c", text).repartition("r").to("b");
            t.stream("d", text).to("c");
        });
        assert_eq!(chain, ["d", "c", "__repartition.t.r", "b", "a-dead"]);
        let chosen = order(|t| {
            t.stream("a", text).to("out");
            t.stream("b", text).to_each(|it, name| name.push_str(it.value));
            t.stream("c", text).to("b");
        });
        assert_eq!(chosen, ["c", "b", "a"]);
        let looped = order(|t| {
            t.stream("a", text).repartition("r").count("counts").to("a");
        });
        assert_eq!(looped, ["a", "__repartition.t.r"]);
    }
}
