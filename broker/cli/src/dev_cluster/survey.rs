//! Decides from the views of the running nodes who leads a partition, and whether the cluster has settled.
//!
//! Nodes notice a pause or a cut only after a timeout, but the parent knows at once. So a node does not count
//! as a leader if it cannot reach a majority, whatever it believes. An error says what is missing.

use std::collections::{BTreeMap, BTreeSet};

use vltava::dev_node::messages::{PartitionView, View};
use vltava_protocol::ids::NodeId;

use super::proxy::Cuts;

/// The state of a cluster at about one moment.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The views of the nodes that are ready, and not paused.
    pub(super) views: BTreeMap<NodeId, View>,
    /// The nodes that are neither down nor paused, but not ready.
    pub(super) starting: Vec<NodeId>,
    pub(super) cuts: Cuts,
}

/// Whether two nodes can exchange messages. TCP needs both directions.
pub(super) fn are_linked(cuts: &Cuts, a: NodeId, b: NodeId) -> bool {
    !cuts.contains(&(a, b)) && !cuts.contains(&(b, a))
}

impl Survey {
    /// The nodes with a working disk that `node` reaches, including itself.
    fn working_around(&self, node: NodeId) -> impl Iterator<Item = (NodeId, &View)> {
        let views = self.views.iter().map(|(other, view)| (*other, view));
        views.filter(move |(other, view)| {
            !view.is_disk_failed && are_linked(&self.cuts, node, *other)
        })
    }

    /// The node that is best able to change the metadata.
    pub(super) fn best_connected(&self) -> Result<NodeId, String> {
        let working = self.views.iter().filter(|(_, view)| !view.is_disk_failed);
        let best = working.map(|(node, _)| *node).max_by_key(|it| self.working_around(*it).count());
        best.ok_or_else(|| "no node is ready and has a working disk".to_owned())
    }

    /// The view with the newest metadata.
    fn newest(&self) -> Option<&View> {
        self.views.values().max_by_key(|view| view.applied)
    }

    pub(super) fn partition_count(&self, topic: &str) -> Result<usize, String> {
        let partitions = self.newest().and_then(|view| view.topics.get(topic));
        partitions.map(Vec::len).ok_or_else(|| format!("no running node knows topic {topic}"))
    }

    /// The leader of a partition, and its view of that.
    pub(super) fn leader(
        &self,
        topic: &str,
        index: usize,
    ) -> Result<(NodeId, &PartitionView), String> {
        if index >= self.partition_count(topic)? {
            return Err(format!("topic {topic} has no partition {index}"));
        }
        let views = self.views.iter();
        let views = views.filter_map(|(node, view)| Some((*node, partition(view, topic, index)?)));
        let leaders = views.filter(|(node, view)| {
            let reached = self.working_around(*node).filter(|(it, _)| view.replicas.contains(it));
            view.leads_in.is_some() && 2 * reached.count() > view.replicas.len()
        });
        let newest = leaders.max_by_key(|(_, view)| view.leads_in);
        newest.ok_or_else(|| format!("{topic}-{index} has no leader that reaches a majority"))
    }

    /// Checks that each partition of a topic has a leader. The nodes that this reaches must name it to
    /// clients, and their replicas must be in sync.
    pub(super) fn check_topic(&self, topic: &str) -> Result<(), String> {
        for index in 0..self.partition_count(topic)? {
            let (leader, led) = self.leader(topic, index)?;
            for (node, view) in self.working_around(leader) {
                if partition(view, topic, index).and_then(|it| it.leader) != Some(leader) {
                    return Err(format!("node {node} does not know the leader of {topic}-{index}"));
                }
                if node != leader && led.replicas.contains(&node) && !led.in_sync.contains(&node) {
                    return Err(format!("the replica of {topic}-{index} on node {node} is behind"));
                }
            }
        }
        Ok(())
    }

    /// Checks that all nodes are ready, that each considers exactly those alive that it can reach, and
    /// [each topic](Self::check_topic).
    pub(super) fn check_settled(&self) -> Result<(), String> {
        if let Some(node) = self.starting.first() {
            return Err(format!("node {node} is not ready"));
        }
        if self.views.is_empty() {
            return Err("no node is running".to_owned());
        }
        for (node, view) in &self.views {
            let reached = self.views.keys().filter(|it| are_linked(&self.cuts, *node, **it));
            let reached: BTreeSet<NodeId> = reached.copied().collect();
            if let Some(other) = reached.symmetric_difference(&view.alive).next() {
                let state = if reached.contains(other) { "down" } else { "alive" };
                return Err(format!("node {node} considers node {other} {state}"));
            }
        }
        let mut topics = self.newest().into_iter().flat_map(|view| view.topics.keys());
        topics.try_for_each(|topic| self.check_topic(topic))
    }
}

fn partition<'a>(view: &'a View, topic: &str, index: usize) -> Option<&'a PartitionView> {
    view.topics.get(topic)?.get(index)
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::LeaderEpoch;

    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Node 1 leads the only partition.
    fn settled() -> Survey {
        let view = |node| {
            let partition = PartitionView {
                replicas: NODES.into(),
                leader: Some(NodeId(1)),
                in_sync: NODES.into(),
                leads_in: (node == NodeId(1)).then_some(LeaderEpoch(1)),
            };
            let topics = [("t".to_owned(), vec![partition])].into();
            (node, View { alive: NODES.into(), topics, ..View::default() })
        };
        Survey { views: NODES.map(view).into(), ..Survey::default() }
    }

    fn view(survey: &mut Survey, node: i32) -> &mut View {
        survey.views.get_mut(&NodeId(node)).unwrap()
    }

    fn partition(survey: &mut Survey, node: i32) -> &mut PartitionView {
        &mut view(survey, node).topics.get_mut("t").unwrap()[0]
    }

    #[test]
    fn leader_needs_a_majority_and_the_newest_epoch() {
        let leader = |survey: &Survey| survey.leader("t", 0).ok().map(|(node, _)| node.0);
        let mut survey = settled();
        survey.cuts.insert((NodeId(2), NodeId(1)));
        assert_eq!(leader(&survey), Some(1));
        view(&mut survey, 3).is_disk_failed = true;
        assert_eq!(leader(&survey), None);
        let mut survey = settled();
        partition(&mut survey, 2).leads_in = Some(LeaderEpoch(2));
        assert_eq!(leader(&survey), Some(2));
    }

    #[test]
    fn unsettled_cluster_names_what_is_missing() {
        type Change = fn(&mut Survey);
        assert_eq!(settled().check_settled(), Ok(()));
        let changes: [(Change, &str); 7] = [
            (|it| it.views.clear(), "no node is running"),
            (|it| it.starting.push(NodeId(4)), "node 4 is not ready"),
            (|it| drop(it.views.remove(&NodeId(3))), "node 1 considers node 3 alive"),
            (|it| view(it, 2).alive.clear(), "node 2 considers node 1 down"),
            (|it| partition(it, 1).leads_in = None, "t-0 has no leader that reaches a majority"),
            (|it| partition(it, 3).leader = None, "node 3 does not know the leader of t-0"),
            (|it| partition(it, 1).in_sync.truncate(2), "the replica of t-0 on node 3 is behind"),
        ];
        for (change, expected) in changes {
            let mut survey = settled();
            change(&mut survey);
            assert_eq!(survey.check_settled(), Err(expected.to_owned()));
        }
    }
}
