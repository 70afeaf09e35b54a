//! `vltava cluster recover`: recovers partitions from the replicas that are left, after most of them were
//! lost for good.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use vltava_client::cluster::Election;
use vltava_client::waiting::Wait;
use vltava_client::{ClientError, ClusterView};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex};

use super::{ClientArgs, CommandError, output};
use crate::output::PartitionJson;

const NO_CONTROLLER: &str = "the cluster's metadata has no leader, because most of its voters are \
                             down. Start them with their disks. If the disks are lost permanently, \
                             --accept-loss --metadata recovers the metadata from this node";
const METADATA_RECOVERED: &str = "The cluster continues with the metadata of this node. No topic was \
                                  changed. Other running nodes may now exit. Start every node that still \
                                  has its disk, again if it exits, and wait until it is ready. Then \
                                  `vltava cluster recover` lists the partitions that still have no leader.";
const METADATA_HAS_LEADER: &str = "Nothing was changed: the cluster's metadata has a leader. `vltava \
                                   cluster recover` lists the partitions that have none.";
/// How long a node that has just started may take to connect to the others.
const LINK_WAIT: Duration = Duration::from_secs(5);
/// Partitions that are listed.
const SHOWN_MAX: usize = 20;

/// `vltava cluster recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Recover the partitions. Records that only the lost replicas had are lost.
    #[arg(long)]
    accept_loss: bool,
    /// Recover only the cluster's metadata, from the node that this command connects to, after most of its
    /// voters were lost. No topic is changed. Only use this if they cannot come back with their metadata:
    /// they would form a second cluster.
    #[arg(long, requires = "accept_loss")]
    metadata: bool,
    /// Skip a record of the cluster's metadata that stops all nodes. `vltava health` shows its offset.
    #[arg(long, value_name = "OFFSET", conflicts_with = "metadata")]
    skip_metadata: Option<i64>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A partition without a leader.
struct Leaderless {
    topic: String,
    partition: PartitionIndex,
    nodes: Vec<NodeId>,
}

/// The JSON of `vltava cluster recover`.
#[derive(Serialize)]
struct RecoveryJson {
    recovered: Vec<PartitionJson>,
    leaderless: Vec<PartitionJson>,
}

pub(super) async fn run(args: &RecoverArgs) -> Result<(), CommandError> {
    // The metadata is recovered from the very node that was given.
    let mut client = args.client.connect_directly().await?;
    let report = |text| if args.client.json { Ok(()) } else { output::line(text) };
    if let Some(offset) = args.skip_metadata {
        client.skip_metadata(Offset(offset)).await?;
        return report("All nodes skip the record from now on. Restart every node.");
    }
    check_links(&args.client).await?;
    let waiting = "Waiting a few seconds, in case leaders can still be elected normally.";
    if args.metadata {
        report(waiting)?;
        let is_recovered = client.recover_metadata().await?;
        if !args.client.json {
            return output::line(if is_recovered {
                METADATA_RECOVERED
            } else {
                METADATA_HAS_LEADER
            });
        }
    }
    let view = client.cluster(None, false).await?;
    let found = leaderless(&view);
    let mut has_controller = view.controller.is_some();
    let mut recovered = Vec::new();
    // The nodes that have lost only their metadata must return first: their replicas of topics are intact.
    if has_controller && args.accept_loss && !args.metadata && !found.is_empty() {
        report(waiting)?;
        match client.elect_leaders(Election::Unclean).await {
            Ok(elected) => recovered = elected,
            Err(ClientError::Refused { code, .. }) if code == ErrorCode::NotController.code() => {
                has_controller = false;
            }
            Err(error) => return Err(error.into()),
        }
    }
    if !has_controller {
        return Err(CommandError::Failed(NO_CONTROLLER.to_owned()));
    }
    let is_recovered = |it: &&Leaderless| {
        recovered.iter().any(|(topic, partition)| *topic == it.topic && *partition == it.partition)
    };
    let (recovered, left): (Vec<_>, Vec<_>) = found.iter().partition(is_recovered);
    if args.client.json {
        let as_json =
            |it: &&Leaderless| PartitionJson { topic: it.topic.clone(), partition: it.partition.0 };
        return output::json(&RecoveryJson {
            recovered: recovered.iter().map(as_json).collect(),
            leaderless: left.iter().map(as_json).collect(),
        });
    }
    if found.is_empty() {
        return output::line("Nothing to recover: every partition has a leader.");
    }
    list(&recovered, |name, _| format!("{name} was recovered from the replicas that are left"))?;
    list(&left, |name, nodes| format!("{name} has no leader; its replicas are on nodes {nodes}"))?;
    match (args.accept_loss, left.is_empty()) {
        (false, _) => output::line(
            "Start those nodes with their disks. If the disks are lost permanently, --accept-loss \
             recovers each partition from the longest log that is left; records that only the \
             others had are lost.",
        ),
        (true, false) => output::line(
            "No running node has opened a replica with records of the partitions without a leader. Start the \
             other nodes with their disks, wait until they are ready, and run this command again. Use an \
             empty disk only for a node whose disk is lost permanently.",
        ),
        (true, true) => Ok(()),
    }
}

/// Fails if a node that seems to be down is running: its partitions need no recovery, and would lose records.
async fn check_links(args: &ClientArgs) -> Result<(), CommandError> {
    let mut client = args.connect_directly().await?;
    let mut wait = Wait::begin();
    loop {
        let mut connectivity = client.connectivity().await?;
        client.ask_other_nodes(&mut connectivity, |_| true).await;
        let Some((first, second)) = connectivity.cut_links().pop_first() else { return Ok(()) };
        let problem =
            format!("nodes {first} and {second} are running, but cannot reach each other");
        if !wait.retry(LINK_WAIT, &problem).await {
            let advice = "repair the network, or stop the node that is lost";
            return Err(CommandError::Failed(format!("{problem}: {advice}")));
        }
    }
}

fn leaderless(view: &ClusterView) -> Vec<Leaderless> {
    let partitions = view.topics.iter().flat_map(|topic| {
        topic.partitions.iter().filter(|it| it.leader.is_none()).map(|it| Leaderless {
            topic: topic.name.clone(),
            partition: it.index,
            nodes: it.replicas.clone(),
        })
    });
    partitions.collect()
}

fn list(some: &[&Leaderless], describe: impl Fn(&str, &str) -> String) -> Result<(), CommandError> {
    for Leaderless { topic, partition, nodes } in some.iter().take(SHOWN_MAX) {
        let nodes = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        output::line(&describe(&format!("{topic}-{partition}"), &nodes))?;
    }
    match some.len().saturating_sub(SHOWN_MAX) {
        0 => Ok(()),
        more => output::line(&format!("and {more} more")),
    }
}
