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

impl Program {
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
