//! Moves the leadership of partitions to their preferred replicas, or to a node with a pipeline that reads
//! them, because a pipeline only reads partitions that its own node leads. A node with a full disk leads
//! nothing, as long as others have space.

use std::collections::HashMap;
use std::sync::Arc;

use vltava_protocol::ids::{NodeId, TopicName};

use crate::Node;
use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::peers::messages::{DescribePipeline, TransferLeadership};

/// Which pipelines run on which other nodes, as found during one pass.
#[derive(Default)]
struct Elsewhere(HashMap<(NodeId, String), bool>);

impl Elsewhere {
    async fn runs(&mut self, node: &Node, other: NodeId, pipeline: &str) -> bool {
        let key = (other, pipeline.to_owned());
        if let Some(known) = self.0.get(&key) {
            return *known;
        }
        let request = DescribePipeline { pipeline: pipeline.to_owned() };
        let runs = node.peers.ask(other, &request).await.is_ok_and(|state| state.is_running);
        self.0.insert(key, runs);
        runs
    }
}

/// Transfers leadership that belongs to other nodes, and requests what belongs here. Call
/// this periodically.
pub async fn balance(node: &Arc<Node>) {
    if !node.peers.has_space(node.node_id) {
        return yield_all(node).await;
    }
    let pipelines = node.pipelines.led_topics();
    let mut elsewhere = Elsewhere::default();
    give(node, &pipelines, &mut elsewhere).await;
    claim(node, &pipelines, &mut elsewhere).await;
}

type Sources = [(String, Vec<TopicName>)];

/// Transfers all leaderships to nodes whose disks are not full.
async fn yield_all(node: &Node) {
    let led = || node.partitions.all().iter().filter(|it| it.leadership().is_leader).count();
    let before = led();
    node.partitions.transfer_leadership(|other| node.peers.has_space(other)).await;
    let handed = before.saturating_sub(led());
    if handed > 0 {
        tracing::warn!(
            partitions = handed,
            "the disk is full: transferred leadership to other nodes"
        );
    }
}

async fn give(node: &Node, pipelines: &Sources, elsewhere: &mut Elsewhere) {
    let preferred = |partition: &Partition| {
        partition.preferred_transferee().filter(|node_id| node.peers.has_space(*node_id))
    };
    let mut given = Vec::new();
    for partition in node.partitions.all() {
        let Some(transferee) = preferred(&partition) else { continue };
        let topic = &partition.tp().topic;
        let mut is_read_there = true;
        for (pipeline, _) in pipelines.iter().filter(|(_, sources)| sources.contains(topic)) {
            is_read_there &= elsewhere.runs(node, transferee, pipeline).await;
        }
        if is_read_there {
            tracing::debug!(partition = %partition.tp(), to = %transferee, "transferring leadership");
            given.push(partition);
        }
    }
    if given.is_empty() {
        return;
    }
    Partitions::transfer_each(&given, |partition| {
        preferred(partition).is_some_and(|it| partition.transfer_leadership(|node| node == it))
    })
    .await;
    let handed = given.iter().filter(|partition| !partition.leadership().is_leader).count();
    tracing::info!(partitions = handed, "transferred leadership to the preferred replicas");
}

async fn claim(node: &Node, pipelines: &Sources, elsewhere: &mut Elsewhere) {
    let own = node.node_id;
    for (pipeline, sources) in pipelines {
        for partition in node.partitions.all() {
            if !sources.contains(&partition.tp().topic) || partition.leadership().is_leader {
                continue;
            }
            let (topic, index) = (partition.topic_id(), partition.tp().partition);
            let Some(leader) = node.peers.leaders.get(topic, index) else { continue };
            if leader.node == own
                || !leader.in_sync.contains(&own)
                || !node.peers.is_alive(leader.node)
                || elsewhere.runs(node, leader.node, pipeline).await
            {
                continue;
            }
            tracing::info!(partition = %partition.tp(), pipeline, "requesting leadership, because a pipeline here reads the partition");
            let request = TransferLeadership { partition: (topic, index), to: own };
            if let Err(error) = node.peers.ask(leader.node, &request).await {
                tracing::debug!(%error, "the leader declined to transfer leadership");
            }
        }
    }
}
