//! `vltava cluster`: shows nodes, and adds, drains and removes them. The cluster itself moves partitions;
//! these commands change the desired state, and wait for it.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use vltava_client::admin::{ConfigChange, Resource};
use vltava_client::cluster::Election;
use vltava_client::waiting::Wait;
use vltava_client::{Client, ClientError, ClusterPartition, ClusterView};
use vltava_findings::text::plural;
use vltava_protocol::ids::NodeId;

use super::{ClientArgs, CommandError, output};

mod check_ids;
mod explain;
mod finalize;
mod recover;
mod retention;
mod status;

use check_ids::CheckIdsArgs;
use finalize::FinalizeArgs;
use recover::RecoverArgs;
use retention::ResumeRetentionArgs;
use status::loads;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this long without progress, print a hint.
const STALLED_AFTER: Duration = Duration::from_secs(20);
/// The configuration key that lists the drained nodes.
const DRAINED: &str = "cluster.drain.nodes";

/// `vltava cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the nodes of the cluster, and any problems.
    #[command(after_help = "Example:
  vltava cluster status")]
    Status(ClientArgs),
    /// Explain the problems of the cluster, and show the progress of their repair.
    #[command(after_help = "Example:
  vltava cluster explain")]
    Explain(ClientArgs),
    /// Print how to add a node, and wait until it has joined.
    #[command(after_help = "Example:
  vltava cluster add 4")]
    Add(NodeArgs),
    /// Move all partitions off a node, so that it can be removed.
    #[command(after_help = "Example:
  vltava cluster drain 3")]
    Drain(NodeArgs),
    /// Allow a drained node to hold partitions again.
    #[command(after_help = "Example:
  vltava cluster undrain 3")]
    Undrain(NodeArgs),
    /// Remove a drained node from the cluster.
    #[command(after_help = "Example:
  vltava cluster remove 3")]
    Remove(NodeArgs),
    /// Fail if the cluster has a node that a scale-down would stop. The check passes if no node responds.
    #[command(after_help = "Example:
  vltava cluster check-ids --below 3")]
    CheckIds(CheckIdsArgs),
    /// Move leadership back to the preferred replicas.
    #[command(after_help = "Example:
  vltava cluster balance")]
    Balance(ClientArgs),
    /// Complete an upgrade: enable the formats of the new release. Afterwards, no node can be downgraded.
    #[command(after_help = "Example:
  vltava cluster finalize --dry-run      # shows the versions, and changes nothing
  vltava cluster finalize")]
    Finalize(FinalizeArgs),
    /// Recover partitions that have permanently lost most of their replicas.
    #[command(after_help = "Example:
  vltava cluster recover                 # prints the plan, and changes nothing
  vltava cluster recover --accept-loss PLAN
  vltava cluster recover --topics scratch")]
    Recover(RecoverArgs),
    /// Resume retention and compaction for all topics for which a loss of metadata has paused them.
    #[command(after_help = "Example:
  vltava cluster resume-retention        # prints the topics and their settings, and changes nothing
  vltava cluster resume-retention --accept-loss PLAN")]
    ResumeRetention(ResumeRetentionArgs),
}

/// Options of commands on one node.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Id of the node.
    node: i32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the subcommand.
pub async fn run(command: ClusterCommand) -> Result<(), CommandError> {
    match command {
        ClusterCommand::Status(args) => status::run(&args).await,
        ClusterCommand::Explain(args) => explain::run(&args).await,
        ClusterCommand::Add(args) => add(&args).await,
        ClusterCommand::Drain(args) => drain(&args).await,
        ClusterCommand::Undrain(args) => {
            undrain(&mut args.client.connect().await?, args.node).await?;
            output::line(&format!("node {} can hold partitions again", args.node))
        }
        ClusterCommand::Remove(args) => remove(&args).await,
        ClusterCommand::CheckIds(args) => check_ids::run(&args).await,
        ClusterCommand::Balance(args) => {
            let moved = args.connect().await?.elect_leaders(Election::Preferred).await?.len();
            output::line(&format!(
                "leadership of {} moved back to the preferred replica",
                plural(moved, "partition")
            ))
        }
        ClusterCommand::Finalize(args) => finalize::run(&args).await,
        ClusterCommand::Recover(args) => recover::run(&args).await,
        ClusterCommand::ResumeRetention(args) => retention::run(&args).await,
    }
}

async fn drain(args: &NodeArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let node = NodeId(args.node);
    let view = client.cluster(None, false).await?;
    let is_registered = client.connectivity().await?.nodes.iter().any(|it| it.id == node);
    if !is_registered && !loads(&view.topics).contains_key(&node) {
        return Err(CommandError::Failed(format!(
            "the cluster has no node {node} that could hold partitions. If that node has failed while it joined, \
             run vltava cluster remove {node}"
        )));
    }
    let drained = drained(&mut client).await?;
    let others = view.nodes.iter().filter(|it| it.id != node && !drained.contains(&it.id.0));
    let others = others.count();
    if others == 0 {
        return Err(CommandError::Failed(format!(
            "no other node can hold the partitions of node {node}"
        )));
    }
    let partitions = view.topics.iter().flat_map(|topic| &topic.partitions);
    let has_fewer =
        |it: &&ClusterPartition| it.replicas.contains(&node) && it.replicas.len() > others;
    let fewer = partitions.filter(has_fewer).count();
    if fewer > 0 {
        output::line(&format!(
            "Only {} can hold partitions, so {} will lose a replica. To restore it, add a node or run \
             vltava cluster undrain {node}",
            plural(others, "other node"),
            plural(fewer, "partition")
        ))?;
    }
    let change = ConfigChange::Append(DRAINED.to_owned(), node.to_string());
    let change = [change];
    retry_on_other_broker(&args.client, &mut client, async |client| {
        client.alter_config(&Resource::Cluster, &change, false).await
    })
    .await?;
    let mut left = replicas_on(&args.client, &mut client, node).await?;
    output::line(&format!("moving {} off node {node}", plural(left, "partition")))?;
    let mut since = Instant::now();
    let mut has_hinted = false;
    while left > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = replicas_on(&args.client, &mut client, node).await?;
        if now != left {
            left = now;
            since = Instant::now();
            has_hinted = false;
        } else if since.elapsed() > STALLED_AFTER && !has_hinted {
            output::line(&format!(
                "node {node} still has {}; vltava cluster explain shows the progress. \
                 A move waits while its target is down or full; if that node is lost, drain it, too. \
                 A partition with one or two replicas moves only while node {node} is up: if its disk \
                 is lost, start it with an empty directory. \
                 A move also waits while a log is verified, and for damaged records, which vltava doctor \
                 reports. If there are any and node {node} is lost, see \"Damaged records\" in \
                 docs/operate/troubleshooting.md",
                plural(left, "partition")
            ))?;
            has_hinted = true;
        }
    }
    output::line(&format!("node {node} is empty"))
}

async fn remove(args: &NodeArgs) -> Result<(), CommandError> {
    let node = NodeId(args.node);
    // Once it is removed, the node can change nothing any more.
    let nodes = args.client.connect().await?.cluster(Some(&[]), false).await?.nodes;
    let others = nodes.iter().filter(|it| it.id != node);
    let bootstrap =
        others.map(|it| format!("{}:{}", it.host, it.port)).collect::<Vec<_>>().join(",");
    if bootstrap.is_empty() {
        return Err(CommandError::Failed(format!(
            "cannot remove node {node}: no other node is running"
        )));
    }
    let mut client = ClientArgs { bootstrap, ..args.client.clone() }.connect().await?;
    client.unregister_broker(node).await?;
    // A new node may reuse the id.
    undrain(&mut client, args.node).await?;
    output::line(&format!("node {node} was removed from the cluster, and can be stopped"))
}

/// The nodes that are drained.
async fn drained(client: &mut Client) -> Result<Vec<i32>, CommandError> {
    let configs = client.describe_configs(&[Resource::Cluster]).await?;
    let entries = configs.into_iter().collect::<Result<Vec<_>, _>>()?;
    let entry = entries.iter().flatten().find(|entry| entry.name == DRAINED);
    let nodes = entry.and_then(|entry| entry.value.as_deref()).unwrap_or_default();
    Ok(nodes.split(',').filter_map(|node| node.trim().parse().ok()).collect())
}

async fn undrain(client: &mut Client, node: i32) -> Result<(), CommandError> {
    let change = ConfigChange::Subtract(DRAINED.to_owned(), node.to_string());
    Ok(client.alter_config(&Resource::Cluster, &[change], false).await?)
}

/// Sends an idempotent request, and retries it on another broker if the connection fails: a command that
/// waits for the cluster may outlive the node that it first connected to.
async fn retry_on_other_broker<T>(
    args: &ClientArgs,
    client: &mut Client,
    send: impl AsyncFn(&mut Client) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    match send(client).await {
        Err(
            ClientError::Connect { .. } | ClientError::Broken { .. } | ClientError::Timeout { .. },
        ) => {
            *client = args.connect().await?;
            send(client).await
        }
        result => result,
    }
}

async fn replicas_on(
    args: &ClientArgs,
    client: &mut Client,
    node: NodeId,
) -> Result<usize, CommandError> {
    let view =
        retry_on_other_broker(args, client, async |client| client.cluster(None, false).await)
            .await?;
    Ok(loads(&view.topics).get(&node).map_or(0, |load| load.replicas))
}

async fn add(args: &NodeArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let node = NodeId(args.node);
    let has_joined = |view: &ClusterView| view.nodes.iter().any(|it| it.id == node);
    if !has_joined(&client.cluster(Some(&[]), false).await?) {
        output::lines(&format!(
            "Run this on the new machine. --join takes the peer addresses of the nodes, and \
             --listen-peers an address of the new machine:\n\n    vltava serve --node-id {node} --join \
             HOST:PORT,... --listen-peers HOST:PORT --listen 0.0.0.0:9092\n\nIf the only node so far has no \
             peer address, first restart it with its own --listen-peers and the same --join.\n"
        ))?;
    }
    let describe = async |client: &mut Client| client.cluster(Some(&[]), false).await;
    let mut wait = Wait::begin();
    while !has_joined(&retry_on_other_broker(&args.client, &mut client, describe).await?) {
        wait.note(&format_args!("node {node} has not joined"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    output::line(&format!(
        "node {node} has joined. It gets partitions of new topics, and existing ones once another node has \
         eight more"
    ))
}
