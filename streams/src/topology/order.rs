//! The order in which records pass through the tasks of a program, by way of the topics that it both writes
//! and reads.

use std::collections::BTreeSet;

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

/// The tasks that read the same topics, one for each partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskGroup {
    /// The topic whose leaders run them.
    pub changelog: TopicName,
    /// The topics that they read.
    pub inputs: Vec<TopicName>,
}

impl Program {
    /// The groups of tasks in levels, each after those whose tasks write to it. A record can return to a task
    /// through each internal topic of a loop, so all levels are repeated for each of those.
    pub(crate) fn levels(&self) -> Vec<Vec<TaskGroup>> {
        let mut levels: Vec<Vec<TaskGroup>> = Vec::new();
        for first in self.upstream_first() {
            let upstream = self.upstream(&first, Links::Named);
            let has_writer =
                |level: &Vec<TaskGroup>| level.iter().any(|it| upstream.contains(&it.inputs[0]));
            let at = levels.iter().rposition(has_writer).map_or(0, |last| last + 1);
            levels.resize_with(levels.len().max(at + 1), Vec::new);
            let inputs = self.read_with(&first).to_vec();
            levels[at].push(TaskGroup { changelog: self.changelog_of(&first), inputs });
        }
        let in_loops = self.topics().iter().filter(|it| self.waits_for_itself(it)).count();
        std::iter::repeat_n(levels, 1 + in_loops).flatten().collect()
    }

    /// The first topic of each group of tasks, each after those whose tasks write to it. In a loop, internal
    /// topics decide, because time waits for their writers.
    pub(crate) fn upstream_first(&self) -> Vec<TopicName> {
        let mut firsts: Vec<_> = self.first_topics().into_iter().collect();
        // Tasks have more tasks upstream than their writers have, unless both are in one loop.
        firsts.sort_by_cached_key(|first| {
            [Links::Possible, Links::Named, Links::Internal]
                .map(|it| self.upstream(first, it).len())
        });
        firsts
    }

    /// The repartition topics, each after all that are upstream of its tasks. In a loop, each is only after
    /// the topic from which its own records come.
    pub(crate) fn repartitions_in_order(&self) -> Vec<TopicName> {
        let mut topics = self.topics_in_order();
        topics.retain(is_repartition);
        topics
            .sort_by_cached_key(|it| self.upstream(&self.read_with(it)[0], Links::Internal).len());
        topics
    }

    /// The inputs of the tasks that call a worker, and of all tasks whose records reach those.
    pub(crate) fn topics_before(&self, worker: &str) -> BTreeSet<TopicName> {
        let steps = self.nodes.iter().filter(|node| node.worker.as_deref() == Some(worker));
        let read = steps.filter_map(|node| self.read_before(node));
        let firsts = read.filter_map(|topic| self.group_of(&topic).first().cloned());
        let firsts = firsts.flat_map(|first| self.upstream(&first, Links::Named));
        firsts.flat_map(|first| self.read_with(&first).to_vec()).collect()
    }

    /// The first topics of the tasks whose records reach those with this first topic, including itself.
    fn upstream(&self, first: &TopicName, links: Links) -> BTreeSet<TopicName> {
        let mut found = BTreeSet::new();
        let mut next = vec![first.clone()];
        while let Some(first) = next.pop() {
            if found.insert(first.clone()) {
                for topic in self.read_with(&first) {
                    let writers = self.nodes.iter().filter(|node| self.writes(node, topic, links));
                    let read = writers.filter_map(|node| self.read_before(node));
                    next.extend(read.filter_map(|topic| self.group_of(&topic).first().cloned()));
                }
            }
        }
        found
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
