//! `vltava cluster status`: the state of the cluster, from the responses of all nodes. So it is the same
//! whichever node the command connects to.
//!
//! Its problems are the findings that `vltava doctor` shows. Only outages and changes in progress are
//! described here: a client may reach other nodes than any node does, and findings are up to seconds old.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use vltava_client::cluster::{Move, Quorum};
use vltava_client::connectivity::Connectivity;
use vltava_client::waiting::Wait;
use vltava_client::{Client, ClientError, ClusterPartition, ClusterTopic, ClusterView};
use vltava_findings::rules::Finding;
use vltava_findings::text::plural;
use vltava_findings::verdict::{Verdict, is_outage};
use vltava_metadata::config::broker::host_and_port;
use vltava_protocol::ids::NodeId;

use crate::security::usage::remarks;
use crate::{ClientArgs, CommandError, output};

/// What `status` and `explain` know about the cluster.
pub(super) struct Status {
    pub(super) connectivity: Connectivity,
    /// From the best connected node. Its nodes are those that are up.
    view: ClusterView,
    /// An error if there is no controller.
    quorum: Result<Quorum, ClientError>,
    pub(super) moves: Vec<Move>,
    /// Whether the disk is full, for each node that has reported it.
    is_full: BTreeMap<NodeId, bool>,
    /// The findings, or why there are none.
    verdict: Result<Verdict, String>,
}

/// The partitions of one node.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Load {
    leads: usize,
    pub(super) replicas: usize,
    /// Replicas that are not in sync.
    behind: usize,
}

pub(super) fn loads(topics: &[ClusterTopic]) -> BTreeMap<NodeId, Load> {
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

/// The JSON of `vltava cluster status`.
#[derive(Serialize)]
struct StatusJson {
    cluster: Option<String>,
    controller: Option<i32>,
    nodes: Vec<NodeJson>,
    moving: usize,
    findings: Vec<String>,
    /// Whether any single node can be stopped.
    can_stop_node: bool,
}

#[derive(Serialize)]
struct NodeJson {
    node: i32,
    alive: bool,
    #[serde(flatten)]
    load: Load,
    /// Whether it is a voter of the metadata log.
    votes: bool,
    /// `None` if the disk was not checked.
    disk_full: Option<bool>,
}

pub(super) async fn run(args: &ClientArgs) -> Result<(), CommandError> {
    let status = Status::of(&mut args.connect_directly().await?).await?;
    let view = &status.view;
    let loads = loads(&status.view.topics);
    let voters = status.voters();
    let members = status.quorum.iter().flat_map(|it| it.voters.iter().chain(&it.observers));
    let nodes: BTreeSet<_> = status.nodes().into_iter().chain(members.copied()).collect();
    let load = |node: &NodeId| loads.get(node).copied().unwrap_or_default();
    if args.json {
        let node = |node: &NodeId| NodeJson {
            node: node.0,
            alive: status.is_up(*node),
            load: load(node),
            votes: voters.contains(node),
            disk_full: status.is_full.get(node).copied(),
        };
        output::json(&StatusJson {
            nodes: nodes.iter().map(node).collect(),
            controller: view.controller.map(|node| node.0),
            cluster: view.cluster_id.clone(),
            moving: status.moves.len(),
            findings: status.findings(),
            can_stop_node: status.is_stable() && view.nodes.len() > 2,
        })?;
        return status.finish();
    }
    let row = |node: &NodeId| {
        let Load { leads, replicas, behind } = load(node);
        let known = view.nodes.iter().find(|it| it.id == *node);
        let address = known.map_or("-".to_owned(), |it| host_and_port(&it.host, it.port));
        let role = match () {
            () if status.quorum.is_err() => "-",
            () if view.controller == Some(*node) => "leader",
            () if voters.contains(node) => "voter",
            () => "observer",
        };
        let state = match known {
            Some(_) => "up",
            None if status.is_waiting(*node) => "waiting",
            None => "down",
        };
        vec![
            node.to_string(),
            state.to_owned(),
            address,
            leads.to_string(),
            replicas.to_string(),
            behind.to_string(),
            role.to_owned(),
        ]
    };
    let header = ["NODE", "STATE", "ADDRESS", "LEADS", "REPLICAS", "BEHIND", "METADATA"];
    output::table(&header, nodes.iter().map(row).collect())?;
    status.findings().iter().try_for_each(|finding| output::line(finding))?;
    status.finish()
}

impl Status {
    /// Asks all nodes. Afterwards, the client uses the best connected one.
    pub(super) async fn of(client: &mut Client) -> Result<Self, CommandError> {
        let mut connectivity = client.connectivity().await?;
        let wait = Wait::begin();
        client.ask_other_nodes(&mut connectivity, |_| true).await;
        let (quorum, moves) = match client.quorum(wait).await {
            Ok(quorum) => (Ok(quorum), client.moves().await?),
            Err(error @ ClientError::Missing(_)) => (Err(error), Vec::new()),
            Err(error) => return Err(error.into()),
        };
        let mut view = client.cluster(None, false).await?;
        view.nodes =
            connectivity.nodes.iter().filter(|it| connectivity.is_up(it.id)).cloned().collect();
        let mut is_full = BTreeMap::new();
        for node in connectivity.responses.keys() {
            is_full.extend(client.is_full(*node).await.ok().map(|it| (*node, it)));
        }
        let others: Vec<_> = connectivity.responses.keys().copied().collect();
        let verdict = verdict(client, &others).await;
        Ok(Self { connectivity, view, quorum, moves, is_full, verdict })
    }

    /// Fails if the status is incomplete, because there is no controller.
    pub(super) fn finish(self) -> Result<(), CommandError> {
        Ok(self.quorum.map(drop)?)
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.connectivity.is_up(node)
    }

    /// Whether a node runs with an empty data directory, and waits for admission.
    fn is_waiting(&self, node: NodeId) -> bool {
        self.verdict.as_ref().is_ok_and(|it| it.waiting_nodes.contains(&node.0))
    }

    fn voters(&self) -> &[NodeId] {
        self.quorum.as_ref().map_or(&[], |quorum| &quorum.voters)
    }

    fn partitions(&self) -> impl Iterator<Item = &ClusterPartition> {
        self.view.topics.iter().flat_map(|topic| &topic.partitions)
    }

    /// The nodes that are registered, or have replicas.
    fn nodes(&self) -> BTreeSet<NodeId> {
        let registered = self.connectivity.nodes.iter().map(|node| node.id);
        registered.chain(self.partitions().flat_map(|it| it.replicas.iter().copied())).collect()
    }

    /// What an operator should know, one line each.
    pub(super) fn findings(&self) -> Vec<String> {
        let mut findings = self.outages();
        match &self.verdict {
            Ok(verdict) => findings.extend(problems(verdict, !findings.is_empty())),
            Err(error) => findings.push(format!(
                "Disks, data and clients were not checked: {error}. Run vltava doctor."
            )),
        }
        findings.extend(self.changes());
        if self.is_stable() {
            let is_clear = self.verdict.as_ref().is_ok_and(|it| it.overview.is_clear());
            let conclusion = match (is_clear, self.view.nodes.len() > 2) {
                (true, true) => "No problems: any single node can be stopped.",
                (false, true) => {
                    "No replica is missing or damaged: any single node can be stopped."
                }
                (true, false) => {
                    "No problems. With three nodes, the cluster would survive the loss of one."
                }
                (false, false) => "With three nodes, the cluster would survive the loss of one.",
            };
            findings.push(conclusion.to_owned());
        }
        let loads = loads(&self.view.topics);
        let is_unused = |node: &NodeId| !loads.is_empty() && !loads.contains_key(node);
        for node in self.view.nodes.iter().map(|it| it.id).filter(is_unused) {
            findings.push(format!(
                "Node {node} has no partitions. Unless it is drained, it gets partitions of new topics, and \
                 existing ones once another node has eight more."
            ));
        }
        findings
    }

    /// Whether all nodes were checked, no replica is missing or unreliable, and no change is in progress.
    fn is_stable(&self) -> bool {
        let is_complete = |Verdict { overview, obstacles, .. }: &Verdict| {
            obstacles.is_empty() && overview.nodes == overview.nodes_total
        };
        self.verdict.as_ref().is_ok_and(is_complete)
            && self.outages().is_empty()
            && self.changes().is_empty()
    }

    /// The nodes, links, leaders and replicas that are missing now.
    fn outages(&self) -> Vec<String> {
        let mut findings = self.about_nodes();
        findings.extend(self.about_partitions());
        let votes = self.voters().iter().filter(|voter| self.is_up(**voter)).count();
        if self.quorum.is_err() {
            findings.push(
                "The metadata has no leader, so topics and configuration cannot be changed."
                    .to_owned(),
            );
        } else if votes == self.voters().len() / 2 + 1 && self.voters().len() > 1 {
            findings.push(
                "If one more voter fails, topics and configuration cannot be changed.".to_owned(),
            );
        }
        findings
    }

    /// The rotations of secrets and the moves that are in progress.
    fn changes(&self) -> Vec<String> {
        let mut changes: Vec<_> = self.quorum.iter().flat_map(remarks).collect();
        if !self.moves.is_empty() {
            changes.push(format!("Partitions moving to other nodes: {}.", self.moves.len()));
        }
        changes
    }

    fn about_nodes(&self) -> Vec<String> {
        let (up, down): (Vec<_>, Vec<_>) = self.nodes().into_iter().partition(|it| self.is_up(*it));
        let mut findings = Vec::new();
        for node in &down {
            let held = || self.partitions().filter(|it| it.replicas.contains(node));
            findings.push(match held().filter(|it| it.leader.is_none()).count() {
                _ if self.is_waiting(*node) => format!(
                    "Node {node} runs with an empty data directory, and waits for admission; its log has the \
                     reason. If its volume is not mounted, restart it with its disk."
                ),
                _ if up.len() <= down.len() => format!(
                    "Node {node} is down, or cut off from this client and from {}. Check its machine; if it \
                     is down, restart it with its disk.",
                    output::nodes(&up)
                ),
                0 => format!(
                    "Node {node} is down. Under-replicated partitions: {}. Restart it; if its disk is lost, \
                     start it with an empty one and --join, and the other nodes restore its data.",
                    held().count()
                ),
                needed => format!(
                    "Node {node} is down. Partitions that may need it to elect a leader: {needed}. Restart it \
                     with its disk."
                ),
            });
        }
        for (first, second) in self.connectivity.cut_links() {
            findings.push(format!(
                "Nodes {first} and {second} are running, but cannot reach each other. Check the network \
                 between them."
            ));
        }
        for node in up.iter().filter(|node| !self.connectivity.responses.contains_key(node)) {
            findings.push(format!(
                "Node {node} does not respond to this client, so its links were not checked."
            ));
        }
        findings
    }

    fn about_partitions(&self) -> Vec<String> {
        let mut findings = Vec::new();
        let leaderless: Vec<_> = self.partitions().filter(|it| it.leader.is_none()).collect();
        if !leaderless.is_empty() {
            findings.push(format!(
                "Partitions without a leader: {}. They need a majority of their replicas, with their disks.",
                leaderless.len()
            ));
        }
        // A single replica has no other one to catch up with.
        let replicated = self.partitions().filter(|it| it.replicas.len() > 1);
        let behind = replicated
            .flat_map(|it| it.replicas.iter().filter(move |node| !it.isr.contains(node)))
            .filter(|node| self.is_up(**node))
            .count();
        if behind > 0 {
            let is_cut = !self.connectivity.cut_links().is_empty();
            let state = if is_cut { "out of sync" } else { "catching up" };
            findings.push(format!(
                "Replicas {state}: {behind}. Do not stop another node until they are in sync."
            ));
        }
        findings
    }
}

/// The verdict of the client's first broker or of one of the `others`, or why there is none.
pub(super) async fn verdict(client: &mut Client, others: &[NodeId]) -> Result<Verdict, String> {
    let json = client.verdict(others).await.map_err(|error| error.to_string())?;
    serde_json::from_slice(&json).map_err(|error| error.to_string())
}

/// The lines for a verdict. With `has_outages`, the status has already described the outages.
fn problems(Verdict { overview, obstacles, .. }: &Verdict, has_outages: bool) -> Vec<String> {
    let others =
        overview.findings.iter().map(|it| &it.finding).filter(|it| !obstacles.contains(it));
    let is_new = |it: &&Finding| !(has_outages && is_outage(it.rule));
    let line = |it: &Finding| format!("{}. {}", it.title, it.cause);
    let mut lines: Vec<_> = obstacles.iter().chain(others).filter(is_new).map(line).collect();
    lines.extend(overview.gaps());
    if overview.problems > 0 {
        let problems = plural(overview.problems, "problem");
        lines.push(format!("vltava doctor shows {problems}, with causes and remedies."));
    }
    lines
}

#[cfg(test)]
mod tests {
    use vltava_client::ClusterNode;
    use vltava_findings::health::{HealthProblem, ProblemKind};
    use vltava_findings::overview::Cluster;
    use vltava_findings::rules::Commands;
    use vltava_findings::stats::{GroupStats, NodeStats, RecordLoss};
    use vltava_findings::verdict::obstacles;
    use vltava_protocol::ids::{PartitionIndex, TopicId};

    use super::*;

    fn ids<T: FromIterator<NodeId>>(ids: &[i32]) -> T {
        ids.iter().copied().map(NodeId).collect()
    }

    /// The status of three nodes with one partition, from the nodes that each responding one does not reach.
    fn status(responses: &[(i32, &[i32])], leader: Option<i32>, isr: &[i32]) -> Status {
        let node = |id| ClusterNode { id: NodeId(id), host: String::new(), port: 0, rack: None };
        let connectivity = Connectivity {
            cluster_id: String::new(),
            nodes: [1, 2, 3].map(node).into(),
            unreachable: ids(responses[0].1),
            responses: responses
                .iter()
                .map(|(node, others)| (NodeId(*node), ids(others)))
                .collect(),
        };
        let partitions = vec![ClusterPartition {
            index: PartitionIndex(0),
            leader: leader.map(NodeId),
            leader_epoch: 1,
            replicas: ids(&[1, 2, 3]),
            isr: ids(isr),
            offline: Vec::new(),
        }];
        let topic = ClusterTopic {
            name: "t".into(),
            id: TopicId::ZERO,
            internal: false,
            error: 0,
            partitions,
        };
        let nodes =
            connectivity.nodes.iter().filter(|it| connectivity.is_up(it.id)).cloned().collect();
        let view = ClusterView { cluster_id: None, controller: None, nodes, topics: vec![topic] };
        let quorum = Ok(Quorum { voters: ids(&[1, 2, 3]), ..Quorum::default() });
        let is_full = BTreeMap::new();
        let verdict = Ok(Verdict::default());
        Status { connectivity, view, quorum, moves: Vec::new(), is_full, verdict }
    }

    fn in_sync() -> Status {
        status(&[(1, &[]), (2, &[]), (3, &[])], Some(1), &[1, 2, 3])
    }

    /// The output for a cluster that is in sync, if the statistics of node 2 are changed like this.
    fn output_with(is_muted: bool, change: impl FnOnce(&mut NodeStats)) -> String {
        let mut node = NodeStats { node: 2, ..NodeStats::default() };
        change(&mut node);
        let mut cluster = Cluster::new(vec![node], Vec::new(), &Commands::default());
        for finding in &mut cluster.findings {
            finding.is_muted = is_muted;
        }
        let obstacles = obstacles(&cluster);
        let overview = cluster.overview(1, 1, Vec::new(), false);
        Status { verdict: Ok(Verdict::new(overview, obstacles)), ..in_sync() }.findings().join("\n")
    }

    #[test]
    fn damage_forbids_a_stop_even_if_it_is_muted() {
        assert_eq!(output_with(false, |_| {}), "No problems: any single node can be stopped.");
        for kind in [ProblemKind::DamagedRecords, ProblemKind::DiskFailed, ProblemKind::DiskFull] {
            for is_muted in [false, true] {
                let problem = HealthProblem { kind, line: "a file is bad".to_owned() };
                let text = output_with(is_muted, |node| node.problems.push(problem));
                assert!(text.contains("node 2") && !text.contains("can be stopped"), "{text}");
            }
        }
        let text = output_with(false, |node| node.observed.single_replicas = 4);
        assert!(text.contains("single replica: 4") && !text.contains("can be stopped"), "{text}");
    }

    #[test]
    fn problem_of_a_group_or_a_clock_is_reported_but_allows_a_stop() {
        let missed = Some(RecordLoss { records: 5, ..RecordLoss::default() });
        let group = GroupStats { missed, ..GroupStats::default() };
        for text in [
            output_with(false, |node| node.groups.push(group)),
            output_with(false, |node| node.observed.is_clock_wrong = true),
        ] {
            assert!(text.contains("shows 1 problem") && !text.contains("No problems"), "{text}");
            assert!(text.ends_with("any single node can be stopped."), "{text}");
        }
    }

    #[test]
    fn findings_that_cannot_be_obtained_are_reported() {
        let status = Status { verdict: Err("no response".to_owned()), ..in_sync() };
        let expected = "Disks, data and clients were not checked: no response. Run vltava doctor.";
        assert_eq!(status.findings(), [expected]);
    }

    #[test]
    fn cut_link_is_not_reported_as_a_node_that_is_down() {
        assert_eq!(
            status(&[(3, &[]), (1, &[2]), (2, &[1])], Some(1), &[1, 3]).findings(),
            [
                "Nodes 1 and 2 are running, but cannot reach each other. Check the network between them.",
                "Replicas out of sync: 1. Do not stop another node until they are in sync."
            ]
        );
    }

    #[test]
    fn node_that_waits_for_admission_is_not_reported_as_down() {
        let verdict = Ok(Verdict { waiting_nodes: vec![3], ..Verdict::default() });
        let status = Status { verdict, ..status(&[(1, &[3]), (2, &[3])], None, &[]) };
        let text = status.findings().join("\n");
        assert!(text.starts_with("Node 3 runs with an empty data directory"), "{text}");
        assert!(!text.contains("is down"), "{text}");
    }

    #[test]
    fn node_is_down_only_if_a_majority_does_not_reach_it() {
        let killed = status(&[(1, &[3]), (2, &[3])], Some(1), &[1, 2]).findings();
        assert!(
            killed[0].starts_with("Node 3 is down. Under-replicated partitions: 1."),
            "{killed:?}"
        );
        let alone = status(&[(2, &[1, 3])], None, &[2]).findings();
        assert!(alone[0].starts_with("Node 1 is down, or cut off from this client"), "{alone:?}");
        assert!(
            !alone.concat().contains("empty") && !alone.concat().contains("recover"),
            "{alone:?}"
        );
    }
}
