//! `vltava cluster`: shows nodes, and adds, drains and removes them. The cluster itself moves partitions;
//! these commands change the desired state, and wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde::Serialize;
use vltava_client::admin::{ConfigChange, Resource};
use vltava_client::cluster::{Election, Quorum};
use vltava_client::{Client, ClientError, ClusterPartition, ClusterTopic, ClusterView};
use vltava_findings::text::plural;
use vltava_protocol::ids::NodeId;

use super::{ClientArgs, CommandError, output};

mod explain;
mod recover;

use recover::RecoverArgs;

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
    /// Explain problems, and show how far the cluster is in repairing them.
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
    /// Move leadership back to the preferred replicas.
    #[command(after_help = "Example:
  vltava cluster balance")]
    Balance(ClientArgs),
    /// Recover partitions that have permanently lost most of their replicas.
    #[command(after_help = "Example:
  vltava cluster recover                 # lists them, and changes nothing
  vltava cluster recover --accept-loss")]
    Recover(RecoverArgs),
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
        ClusterCommand::Status(args) => status(&args).await,
        ClusterCommand::Explain(args) => explain::run(&args).await,
        ClusterCommand::Add(args) => add(&args).await,
        ClusterCommand::Drain(args) => drain(&args).await,
        ClusterCommand::Undrain(args) => {
            undrain(&mut args.client.connect().await?, args.node).await?;
            output::line(&format!("node {} can hold partitions again", args.node))
        }
        ClusterCommand::Remove(args) => {
            let mut client = args.client.connect().await?;
            client.unregister_broker(NodeId(args.node)).await?;
            // A new node may reuse the id.
            undrain(&mut client, args.node).await?;
            output::line(&format!("node {} was removed from the cluster", args.node))
        }
        ClusterCommand::Balance(args) => {
            let moved = args.connect().await?.elect_leaders(Election::Preferred).await?.len();
            output::line(&format!(
                "leadership of {} moved back to the preferred replica",
                plural(moved, "partition")
            ))
        }
        ClusterCommand::Recover(args) => recover::run(&args).await,
    }
}

/// The partitions of one node.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Load {
    leads: usize,
    replicas: usize,
    /// Replicas that are not in sync.
    behind: usize,
}

fn loads(topics: &[ClusterTopic]) -> BTreeMap<NodeId, Load> {
    let mut loads: BTreeMap<NodeId, Load> = BTreeMap::new();
    for partition in topics.iter().flat_map(|topic| &topic.partitions) {
        if let Some(leader) = partition.leader {
            loads.entry(leader).or_default().leads += 1;
        }
        for node in &partition.replicas {
            let load = loads.entry(*node).or_default();
            load.replicas += 1;
            load.behind += usize::from(!partition.isr.contains(node));
        }
    }
    loads
}

/// Nodes with replicas that are down.
fn down(view: &ClusterView) -> BTreeSet<NodeId> {
    let partitions = view.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.flat_map(|it| it.offline.iter().copied()).collect()
}

/// Nodes whose disks are full. One that does not respond has other problems.
async fn full(client: &mut Client, view: &ClusterView) -> Vec<NodeId> {
    let mut full = Vec::new();
    for node in &view.nodes {
        if client.is_full(node.id).await.unwrap_or_default() {
            full.push(node.id);
        }
    }
    full
}

/// The JSON of `vltava cluster status`.
#[derive(Serialize)]
struct StatusJson {
    cluster: Option<String>,
    controller: Option<i32>,
    nodes: Vec<NodeJson>,
    moving: usize,
    findings: Vec<String>,
}

#[derive(Serialize)]
struct NodeJson {
    node: i32,
    alive: bool,
    #[serde(flatten)]
    load: Load,
    /// Whether it is a voter of the metadata log.
    votes: bool,
    disk_full: bool,
}

async fn status(args: &ClientArgs) -> Result<(), CommandError> {
    let mut client = args.connect().await?;
    let mut view = client.cluster(None, false).await?;
    // A broker is listed for a while after it went down.
    let down = down(&view);
    view.nodes.retain(|node| !down.contains(&node.id));
    let quorum = client.quorum().await?;
    let moves = client.moves().await?;
    let loads = loads(&view.topics);
    let full = full(&mut client, &view).await;
    let findings = findings(&view, &quorum, &loads, moves.len(), &full);
    let members = quorum.voters.iter().chain(&quorum.observers).copied();
    let nodes: BTreeSet<_> = loads.keys().copied().chain(members).collect();
    if args.json {
        let node = |node: &NodeId| NodeJson {
            node: node.0,
            alive: view.nodes.iter().any(|it| it.id == *node),
            load: loads.get(node).copied().unwrap_or_default(),
            votes: quorum.voters.contains(node),
            disk_full: full.contains(node),
        };
        return output::json(&StatusJson {
            nodes: nodes.iter().map(node).collect(),
            controller: view.controller.map(|node| node.0),
            cluster: view.cluster_id,
            moving: moves.len(),
            findings,
        });
    }
    let row = |node: &NodeId| {
        let load = loads.get(node).copied().unwrap_or_default();
        let known = view.nodes.iter().find(|it| it.id == *node);
        let address = known.map_or("-".to_owned(), |it| format!("{}:{}", it.host, it.port));
        let role = match () {
            () if view.controller == Some(*node) => "leader",
            () if quorum.voters.contains(node) => "voter",
            () => "observer",
        };
        let state = if known.is_some() { "up" } else { "down" };
        vec![
            node.to_string(),
            state.to_owned(),
            address,
            load.leads.to_string(),
            load.replicas.to_string(),
            load.behind.to_string(),
            role.to_owned(),
        ]
    };
    let header = ["NODE", "STATE", "ADDRESS", "LEADS", "REPLICAS", "BEHIND", "METADATA"];
    output::table(&header, nodes.iter().map(row).collect())?;
    findings.iter().try_for_each(|finding| output::line(finding))
}

/// What an operator should know, one line each.
fn findings(
    view: &ClusterView,
    quorum: &Quorum,
    loads: &BTreeMap<NodeId, Load>,
    moving: usize,
    full: &[NodeId],
) -> Vec<String> {
    let is_up = |node: &NodeId| view.nodes.iter().any(|it| it.id == *node);
    let partitions = || view.topics.iter().flat_map(|topic| &topic.partitions);
    let mut findings = Vec::new();
    for (node, load) in loads.iter().filter(|(node, _)| !is_up(node)) {
        let held = load.replicas;
        let needs_it = |it: &&ClusterPartition| it.leader.is_none() && it.replicas.contains(node);
        findings.push(match partitions().filter(needs_it).count() {
            0 => format!(
                "Node {node} is down. Under-replicated partitions: {held}. Restart it; if its disk is lost, \
                 start it with an empty one, and the other nodes restore its data."
            ),
            needed => format!(
                "Node {node} is down. Partitions that may need it to elect a leader: {needed}. Restart it \
                 with its disk."
            ),
        });
    }
    for node in full {
        findings.push(format!(
            "The disk of node {node} is full. Until space is freed, it accepts no records and leads only \
             partitions that no other node can lead."
        ));
    }
    findings.extend(quorum.remarks.clone());
    let single = partitions().filter(|it| it.replicas.len() == 1).count();
    if single > 0 && view.nodes.len() > 1 {
        findings.push(format!(
            "Partitions with a single replica: {single}. They are unavailable while its node is down, and \
             lost if its disk is. Add replicas with kafka-reassign-partitions.sh."
        ));
    }
    let leaderless = partitions().filter(|partition| partition.leader.is_none()).count();
    if leaderless > 0 {
        findings.push(format!(
            "Partitions without a leader: {leaderless}. They need a majority of their replicas. If those are \
             lost for good, see vltava cluster recover."
        ));
    }
    let behind: usize =
        loads.iter().filter(|(node, _)| is_up(node)).map(|(_, load)| load.behind).sum();
    if behind > 0 {
        findings.push(format!(
            "Replicas catching up: {behind}. Do not stop another node until they are in sync."
        ));
    }
    if moving > 0 {
        findings.push(format!("Partitions moving to other nodes: {moving}."));
    }
    let votes = quorum.voters.iter().filter(|voter| is_up(voter)).count();
    let needed = quorum.voters.len() / 2 + 1;
    if votes == needed && quorum.voters.len() > 1 {
        findings.push(
            "If one more voter fails, topics and configuration cannot be changed.".to_owned(),
        );
    }
    findings.extend(pairs(view));
    if findings.is_empty() {
        let healthy = match view.nodes.len() {
            0..=2 => "No problems. With three nodes, the cluster would survive the loss of one.",
            _ => "No problems: any single node can be stopped.",
        };
        findings.push(healthy.to_owned());
    }
    let members = quorum.voters.iter().chain(&quorum.observers);
    for node in members.filter(|node| is_up(node) && !loads.contains_key(node)) {
        findings.push(format!(
            "Node {node} has no partitions. Unless it is drained, it gets partitions of new topics, and \
             existing ones once another node has eight more."
        ));
    }
    findings
}

/// Partitions that are unavailable while one of their nodes is down. With two nodes, that cannot be avoided.
fn pairs(view: &ClusterView) -> Option<String> {
    let partitions = view.topics.iter().flat_map(|topic| &topic.partitions);
    let pairs: Vec<_> = partitions.filter(|it| it.replicas.len() == 2).collect();
    let nodes: BTreeSet<_> = pairs.iter().flat_map(|it| &it.replicas).collect();
    let nodes: Vec<_> = nodes.into_iter().map(ToString::to_string).collect();
    (!pairs.is_empty() && view.nodes.len() > 2).then(|| {
        format!(
            "Partitions with two replicas: {}. They accept no records while one of their nodes is down. \
             Their nodes: {}.",
            pairs.len(),
            nodes.join(", ")
        )
    })
}

async fn drain(args: &NodeArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let node = NodeId(args.node);
    let view = client.cluster(None, false).await?;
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
    let (mut since, mut has_hinted) = (Instant::now(), false);
    while left > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = replicas_on(&args.client, &mut client, node).await?;
        if now != left {
            (left, since, has_hinted) = (now, Instant::now(), false);
        } else if since.elapsed() > STALLED_AFTER && !has_hinted {
            output::line(&format!(
                "node {node} still has {}; vltava cluster explain shows the progress. \
                 A move waits while its target is down or full. If that node is lost, drain it, too",
                plural(left, "partition")
            ))?;
            has_hinted = true;
        }
    }
    output::line(&format!("node {node} is empty"))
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
            "Run this on the new machine. --join takes the peer address (--peers) of any node, and \
             --listen-peers an address of the new machine:\n\n    vltava serve --node-id {node} --join \
             HOST:PORT --listen-peers HOST:PORT --listen 0.0.0.0:9092\n"
        ))?;
    }
    let describe = async |client: &mut Client| client.cluster(Some(&[]), false).await;
    while !has_joined(&retry_on_other_broker(&args.client, &mut client, describe).await?) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    output::line(&format!(
        "node {node} has joined. It gets partitions of new topics, and existing ones once another node has \
         eight more"
    ))
}
