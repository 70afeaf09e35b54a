//! Moves the leadership of partitions to their preferred replicas, or to a node with a pipeline that reads
//! them, because a task runs only on the leader of its changelog, or of its source if it has none. A node
//! with a full or slow disk leads nothing, as long as others have usable disks. The changelog of a task goes
//! to a node that has restored its state.
//!
//! A SQL pipeline counts as running on every node. Nodes start it a moment apart, and its leaders must not
//! move for that.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use vltava_port::bugs::planted;
use vltava_protocol::ids::{CHANGELOG_PREFIX, NodeId, TopicName};

use crate::Kernel;
use crate::partition::Partition;
use crate::partition::successors::Successors;
use crate::partitions::Partitions;
use crate::peers::messages::{DescribePipeline, PipelineState, TransferLeadership};
use crate::peers::request::PeerError;

/// How long a shutdown waits for the other nodes to report on their tasks.
const SHUTDOWN_DELAY_MAX: Duration = Duration::from_millis(500);
/// A node that is at most this much of a changelog behind counts as ready.
const RESTORED_AT_ONCE_BYTES: u64 = 4 << 20;

/// The pipelines that run on this node.
pub trait LocalPipelines: Send + Sync {
    /// The running and paused pipelines, each with the topics that this node should lead for it.
    fn led_topics(&self) -> Vec<(String, Vec<TopicName>)>;

    /// Whether the program that embeds the broker has a pipeline with this name.
    fn is_of_program(&self, name: &str) -> bool;
}

/// Which pipelines run on which other nodes, as found during one pass.
#[derive(Default)]
struct Elsewhere {
    states: HashMap<(NodeId, String), Option<PipelineState>>,
    /// These nodes are not asked again, so that a pass waits for only one timeout of each.
    unresponsive: HashSet<NodeId>,
}

impl Elsewhere {
    /// `None` if the other node does not respond.
    async fn state(
        &mut self,
        kernel: &Kernel,
        other: NodeId,
        pipeline: &str,
    ) -> Option<&PipelineState> {
        let key = (other, pipeline.to_owned());
        if !self.states.contains_key(&key) && !self.unresponsive.contains(&other) {
            let request = DescribePipeline { pipeline: pipeline.to_owned() };
            let response = kernel.peers.ask(other, &request).await;
            if matches!(response, Err(PeerError::NoResponse(_))) {
                self.unresponsive.insert(other);
            }
            self.states.insert(key.clone(), response.ok());
        }
        self.states.get(&key)?.as_ref()
    }

    async fn can_lead(&mut self, kernel: &Kernel, other: NodeId, pipeline: &str) -> bool {
        self.state(kernel, other, pipeline).await.is_some_and(|state| state.can_lead)
    }
}

/// Transfers leadership that belongs to other nodes, and requests what belongs here. Call
/// this periodically.
pub async fn balance(kernel: &Kernel, local: &dyn LocalPipelines) {
    if !kernel.peers.has_space(kernel.node_id) {
        return yield_all(kernel).await;
    }
    let mut pipelines = local.led_topics();
    let mut elsewhere = Elsewhere::default();
    find_successors(kernel, &pipelines, &mut elsewhere).await;
    pipelines.retain(|(name, _)| local.is_of_program(name));
    give(kernel, &pipelines, &mut elsewhere).await;
    claim(kernel, &pipelines, &mut elsewhere).await;
}

/// Updates which nodes could take over the tasks of this one. Call it before the pipelines stop for a
/// shutdown.
pub async fn prepare_shutdown(kernel: &Kernel, local: &dyn LocalPipelines) {
    let pipelines = local.led_topics();
    let mut elsewhere = Elsewhere::default();
    // After a timeout, the reports of the last pass count.
    let found = find_successors(kernel, &pipelines, &mut elsewhere);
    let _ = tokio::time::timeout(SHUTDOWN_DELAY_MAX, found).await;
}

type Sources = [(String, Vec<TopicName>)];

/// For each changelog that this node leads, asks the nodes with in-sync replicas whether they have restored
/// the state of its task.
async fn find_successors(kernel: &Kernel, pipelines: &Sources, elsewhere: &mut Elsewhere) {
    let image = kernel.metadata.image();
    let owners =
        pipelines.iter().flat_map(|(name, topics)| topics.iter().map(move |it| (it, name)));
    let owners: HashMap<_, _> = owners.collect();
    for partition in kernel.partitions.all() {
        let topic = &partition.tp().topic;
        let is_led = topic.starts_with(CHANGELOG_PREFIX) && partition.leadership().is_leader;
        // There may be thousands of statements, and most have nothing to restore.
        let is_worth_asking = |name: &&&String| {
            is_led
                && (!image.statements.contains_key(**name)
                    || partition.view().size_bytes() > RESTORED_AT_ONCE_BYTES)
        };
        let Some(pipeline) = owners.get(topic).filter(is_worth_asking) else {
            partition.set_successors(None);
            continue;
        };
        let id = (partition.topic_id(), partition.tp().partition);
        let mut successors = Successors::default();
        for other in partition.in_sync_nodes() {
            if other == kernel.node_id || !kernel.peers.is_alive(other) {
                continue;
            }
            match elsewhere.state(kernel, other, pipeline).await {
                Some(state) if state.restoring.contains(&id) => successors.restoring.push(other),
                Some(_) => successors.ready.push(other),
                None => {}
            }
        }
        partition.set_successors(Some(successors));
    }
}

/// Transfers all leaderships to nodes whose disks are neither full nor slow.
async fn yield_all(kernel: &Kernel) {
    let mut led = kernel.partitions.all();
    led.retain(|partition| partition.leadership().is_leader);
    let is_slow = kernel.partitions.log_dir().health().is_slow();
    Partitions::transfer_each(&led, |partition| {
        if is_slow {
            !planted("a stalled leader keeps leading") && partition.yield_to_majority()
        } else {
            partition.transfer_leadership(|other| kernel.peers.has_space(other))
        }
    })
    .await;
    let handed = led.iter().filter(|partition| !partition.leadership().is_leader).count();
    if handed > 0 {
        let state = if is_slow { "slow" } else { "full" };
        tracing::warn!(
            partitions = handed,
            "the disk is {state}: transferred leadership to other nodes"
        );
    }
}

async fn give(kernel: &Kernel, pipelines: &Sources, elsewhere: &mut Elsewhere) {
    let preferred = |partition: &Partition| {
        partition.preferred_transferee().filter(|node_id| kernel.peers.has_space(*node_id))
    };
    let mut given = Vec::new();
    for partition in kernel.partitions.all() {
        let Some(transferee) = preferred(&partition) else { continue };
        let topic = &partition.tp().topic;
        let mut is_read_there = true;
        for (pipeline, _) in pipelines.iter().filter(|(_, sources)| sources.contains(topic)) {
            is_read_there &= elsewhere.can_lead(kernel, transferee, pipeline).await;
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
        preferred(partition).is_some_and(|it| partition.transfer_leadership_to(it))
    })
    .await;
    let handed = given.iter().filter(|partition| !partition.leadership().is_leader).count();
    tracing::info!(partitions = handed, "transferred leadership to the preferred replicas");
}

async fn claim(kernel: &Kernel, pipelines: &Sources, elsewhere: &mut Elsewhere) {
    let own = kernel.node_id;
    for (pipeline, sources) in pipelines {
        for partition in kernel.partitions.all() {
            if !sources.contains(&partition.tp().topic) || partition.leadership().is_leader {
                continue;
            }
            let topic = partition.topic_id();
            let index = partition.tp().partition;
            let Some(leader) = kernel.peers.leaders.get(topic, index) else { continue };
            if leader.node == own
                || !leader.in_sync.contains(&own)
                || !kernel.peers.is_alive(leader.node)
                || elsewhere.can_lead(kernel, leader.node, pipeline).await
                || elsewhere.unresponsive.contains(&leader.node)
            {
                continue;
            }
            tracing::info!(partition = %partition.tp(), pipeline, "requesting leadership, because a pipeline here reads the partition");
            let request = TransferLeadership { partition: (topic, index), to: own };
            if let Err(error) = kernel.peers.ask(leader.node, &request).await {
                tracing::debug!(%error, "the leader declined to transfer leadership");
                if matches!(error, PeerError::NoResponse(_)) {
                    elsewhere.unresponsive.insert(leader.node);
                }
            }
        }
    }
}
