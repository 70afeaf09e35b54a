//! Findings about nodes, the links between them, and leaders.
//!
//! One node cannot distinguish a failed node from a cut link, so these rules compare all reports. An outage
//! is one finding: that with the greatest effect, which names the nodes that are down.

use std::collections::BTreeSet;

use super::{About, Commands, Finding, Level, Rule, health, sentence, step};
use crate::health::{HealthProblem, METADATA_LINE_START, ProblemKind};
use crate::stats::{NodeStats, Observed};
use crate::text::{count, duration, plain_list, plural};

pub(super) fn cluster(nodes: &[NodeStats], down: &[i32], commands: &Commands) -> Vec<Finding> {
    let cut = cut_links(nodes);
    let outage = no_election(nodes, down, commands).or_else(|| leaderless(nodes, down, commands));
    let mut found = replication(nodes, down, &cut, commands);
    found.extend(outage);
    found.extend(nodes.iter().take(1).flat_map(|it| stalled_disks(&it.observed, down, commands)));
    found.extend(links(&cut, commands));
    found.extend(nodes.iter().filter_map(webhook));
    found.extend(nodes.iter().filter_map(wrong_clock));
    found.extend(nodes.first().and_then(|node| low_redundancy(&node.observed, commands)));
    found
}

/// A node that others reach, but that sends no statistics. Only the node that checks knows for how long.
pub fn unresponsive_node(node: i32, for_ms: i64) -> Finding {
    Finding {
        level: Level::Warning,
        rule: Rule::NodeDown,
        title: format!("Node {node} has not responded to checks for {}", duration(for_ms)),
        cause:
            "Other nodes can reach the node. Its problems, and those of its groups, are unknown."
                .to_owned(),
        steps: vec![step("For details, see its log:", "journalctl -u vltava -n 100".to_owned())],
        about: About::Node(node),
    }
}

/// The disks of nodes that are down because of them. A node that responds reports its disk itself.
fn stalled_disks(observed: &Observed, down: &[i32], commands: &Commands) -> Vec<Finding> {
    let finding = |(node, line): &(i32, String)| {
        let problem = HealthProblem { kind: ProblemKind::DiskFailed, line: line.clone() };
        health(&NodeStats { node: *node, ..NodeStats::default() }, &problem, commands)
    };
    observed
        .stalled_disks
        .iter()
        .filter(|(node, _)| down.contains(node))
        .filter_map(finding)
        .collect()
}

/// `Node 3 is`, `Nodes 2 and 3 are`.
fn nodes_are(nodes: &[i32]) -> String {
    let ids: Vec<_> = nodes.iter().map(i32::to_string).collect();
    let (noun, verb) = if ids.len() == 1 { ("Node", "is") } else { ("Nodes", "are") };
    format!("{noun} {} {verb}", plain_list(&ids))
}

fn is_waiting(nodes: &[NodeStats], node: i32) -> bool {
    nodes.iter().any(|it| it.observed.waiting_nodes.contains(&node))
}

/// `Node 2 is down, node 3 is waiting for admission`. `state` describes the nodes that do not wait.
fn absent(nodes: &[NodeStats], down: &[i32], state: &str) -> String {
    let (waiting, others): (Vec<i32>, Vec<i32>) =
        down.iter().partition(|it| is_waiting(nodes, **it));
    let waits = format!("{} waiting for admission", nodes_are(&waiting));
    match (others.is_empty(), waiting.is_empty()) {
        (true, _) => waits,
        (_, true) => format!("{} {state}", nodes_are(&others)),
        _ => format!("{} {state}, {}", nodes_are(&others), waits.to_lowercase()),
    }
}

fn wrong_clock(node: &NodeStats) -> Option<Finding> {
    node.observed.is_clock_wrong.then(|| Finding {
        level: Level::Warning,
        rule: Rule::NodeProblem,
        title: format!("The clock of node {} differs from the majority's", node.node),
        cause: "The difference is minutes or more. Time-based deletion is suspended on that node until \
                its clock is corrected."
            .to_owned(),
        steps: vec![step("To see whether its clock is synchronized:", "timedatectl".to_owned())],
        about: About::Node(node.node),
    })
}

fn low_redundancy(observed: &Observed, commands: &Commands) -> Option<Finding> {
    let Observed { single_replicas, two_replicas, .. } = *observed;
    let mut causes = Vec::new();
    if single_replicas > 0 {
        causes.push(format!(
            "Partitions with a single replica: {single_replicas}. They are unavailable while its node is \
             down, and lost if its disk is."
        ));
    }
    if two_replicas > 0 {
        causes.push(format!(
            "Partitions with two replicas: {two_replicas}. They accept no records while one of their nodes \
             is down."
        ));
    }
    (!causes.is_empty()).then(|| Finding {
        level: Level::Info,
        rule: Rule::RedundancyLow,
        title: "Some partitions have fewer than three replicas".to_owned(),
        cause: causes.join(" "),
        steps: vec![step(
            "Add replicas with kafka-reassign-partitions.sh, or undrain a node. To see the nodes:",
            commands.plain("cluster status"),
        )],
        about: About::Cluster,
    })
}

fn webhook(node: &NodeStats) -> Option<Finding> {
    let failure = node.alerting.webhook_failure.as_ref()?;
    Some(Finding {
        level: Level::Warning,
        rule: Rule::WebhookFailing,
        title: format!("Node {} cannot send alerts to the webhook", node.node),
        cause: format!(
            "{} Delivery has been failing for {}, with {} waiting.",
            sentence(&failure.reason),
            duration(failure.for_ms),
            plural(failure.waiting, "message")
        ),
        steps: vec![step(
            "Check the receiver, and the file in findings.webhook.file. Changing the file needs no \
             restart. To see the log of that node:",
            "journalctl -u vltava -n 100".to_owned(),
        )],
        about: About::Cluster,
    })
}

/// The pairs of nodes that both respond, but do not reach each other. The lower id comes first.
fn cut_links(nodes: &[NodeStats]) -> BTreeSet<(i32, i32)> {
    let responds = |id: &&i32| nodes.iter().any(|node| node.node == **id);
    let pairs = nodes.iter().flat_map(|node| {
        let others = node.unreachable.iter().filter(responds);
        others.map(|other| (node.node.min(*other), node.node.max(*other)))
    });
    pairs.collect()
}

fn links(cut: &BTreeSet<(i32, i32)>, commands: &Commands) -> Option<Finding> {
    let (first, second) = cut.first()?;
    let title = if cut.len() == 1 {
        format!("Nodes {first} and {second} cannot reach each other")
    } else {
        let links: Vec<_> = cut.iter().map(|(a, b)| format!("{a}-{b}")).collect();
        format!("The links between the nodes {} are down", plain_list(&links))
    };
    Some(Finding {
        level: Level::Warning,
        rule: Rule::LinkDown,
        title,
        cause: "The nodes are running. A replica falls behind while it cannot reach its leader. Share groups \
                and transactions stall in partitions whose leader cannot reach their coordinator."
            .to_owned(),
        steps: vec![step(
            "Check the network and the firewalls between them. To see what is affected:",
            commands.plain("cluster explain"),
        )],
        about: About::Cluster,
    })
}

/// Elections that fail according to every node. If only some say so, they do not reach the leader.
fn no_election(nodes: &[NodeStats], down: &[i32], commands: &Commands) -> Option<Finding> {
    let problems = nodes.iter().map(|node| {
        let problem = node.problems.iter().find(|it| it.kind == ProblemKind::NodesMissing)?;
        Some((node.node, &problem.line))
    });
    let (_, line) = problems.collect::<Option<Vec<_>>>()?.into_iter().min()?;
    let mut title = "No leader can be elected".to_owned();
    let mut cause = sentence(line);
    if !down.is_empty() {
        title = format!("{}, and no leader can be elected", absent(nodes, down, "unreachable"));
    }
    if nodes.len() <= down.len() {
        cause.push_str(
            " If only the network has failed, the other side may still be serving clients.",
        );
    }
    let advice = if down.is_empty() {
        "To see what is affected:"
    } else {
        "Start the missing nodes with their disks, or repair the network. To see what is affected:"
    };
    let mut steps = vec![step(advice, commands.plain("cluster explain"))];
    if line.starts_with(METADATA_LINE_START) {
        steps.push(step(
            "Only if most voters are running and log that their metadata is damaged, they need a recovery \
             from an intact node. Keep their data directories. To see the plan:",
            commands.plain("cluster recover --metadata"),
        ));
    }
    Some(Finding {
        level: Level::Critical,
        rule: Rule::NodesMissing,
        title,
        cause,
        steps,
        about: About::Cluster,
    })
}

/// Partitions without a leader, as reported by the node that knows the most leaders.
fn leaderless(nodes: &[NodeStats], down: &[i32], commands: &Commands) -> Option<Finding> {
    let partitions = nodes.iter().map(|node| node.alerting.lasting_leaderless).min();
    let (mut title, them, their) = match partitions.filter(|it| *it > 0)? {
        1 => ("1 partition has no leader".to_owned(), "it", "its"),
        more => (format!("{} partitions have no leader", count(more as i64)), "them", "their"),
    };
    let mut cause =
        format!("Clients cannot use {them} until a majority of {their} replicas is up.");
    if !down.is_empty() {
        title = format!("{}, and {title}", absent(nodes, down, "down"));
        cause.push_str(
            " A node that may have the last copy is not admitted with an empty data directory: if its \
             process is running, check its log and its volume.",
        );
    }
    Some(Finding {
        level: Level::Critical,
        rule: Rule::PartitionsLeaderless,
        title,
        cause,
        steps: vec![step("To see the missing nodes:", commands.plain("cluster explain"))],
        about: About::Cluster,
    })
}

/// Nodes that are down, and replicas that are not in sync for another reason than a cut link.
fn replication(
    nodes: &[NodeStats],
    down: &[i32],
    cut: &BTreeSet<(i32, i32)>,
    commands: &Commands,
) -> Vec<Finding> {
    let behind = || {
        nodes.iter().flat_map(|leader| {
            let link = |node: i32| (node.min(leader.node), node.max(leader.node));
            leader.behind.iter().filter(move |(node, _)| !cut.contains(&link(*node)))
        })
    };
    let affected: BTreeSet<i32> = behind().map(|(node, _)| node).chain(down).copied().collect();
    let finding = |node: i32| {
        let replicas = behind().filter(|(it, _)| *it == node).map(|(_, count)| *count as i64).sum();
        let partitions = match replicas {
            0 => "No partition with a leader is under-replicated".to_owned(),
            1 => "1 partition is under-replicated".to_owned(),
            more => format!("{} partitions are under-replicated", count(more)),
        };
        let is_down = down.contains(&node);
        let stops = nodes.iter().flat_map(|it| &it.alerting.stopped).filter(|it| it.node == node);
        let stop = stops.min_by_key(|stop| stop.ago_ms).filter(|_| is_down);
        let (title, cause, advice) = if is_down && is_waiting(nodes, node) {
            let cause = format!(
                "It runs with an empty data directory; its log has the reason. {partitions}."
            );
            let advice =
                "If its volume is not mounted, restart it with its disk. To see what is affected:";
            (format!("Node {node} is waiting for admission"), cause, advice)
        } else if let Some(stop) = stop {
            let cause = format!(
                "The node was shut down cleanly, and may take {} to restart. {partitions}.",
                duration(stop.grace_ms)
            );
            let title = format!("Node {node} was stopped {} ago", duration(stop.ago_ms));
            (title, cause, "Start it again. To see what is affected:")
        } else if !is_down {
            let cause = format!("{partitions}. The other nodes are sending the missing records.");
            (format!("Node {node} is catching up"), cause, "To see how long it takes:")
        } else if nodes.iter().any(|it| it.observed.stalled_disks.iter().any(|it| it.0 == node)) {
            let advice = "Check its disk: a restart does not help. To see what is affected:";
            (format!("Node {node} is down"), format!("{partitions}."), advice)
        } else if nodes.len() > down.len() {
            let advice =
                "Restart it, or check its network if it is running. To see what is affected:";
            (format!("Node {node} is down"), format!("{partitions}."), advice)
        } else {
            let cause = "The node is down, or the nodes that report this are isolated. They are \
                not a majority, so the other nodes may be serving all clients.";
            (format!("Node {node} is unreachable"), cause.to_owned(), "To ask all nodes:")
        };
        let steps = vec![step(advice, commands.plain("cluster explain"))];
        let is_expected = !is_down || stop.is_some_and(|stop| stop.ago_ms < stop.grace_ms);
        let level = if is_expected { Level::Info } else { Level::Warning };
        let rule = if is_down { Rule::NodeDown } else { Rule::NodeCatchingUp };
        Finding { level, rule, title, cause, steps, about: About::Node(node) }
    };
    affected.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::super::findings;
    use super::*;
    use crate::alerting::StoppedNode;
    use crate::stats::Outage;

    /// A node that does not reach these others, and so misses leaders.
    fn node(node: i32, unreachable: &[i32]) -> NodeStats {
        let problem = |other| HealthProblem {
            kind: ProblemKind::NodesMissing,
            line: format!("19 partitions have no leader while node {other} is unreachable"),
        };
        let outage = Outage { nodes: unreachable.iter().copied().collect(), ..Outage::default() };
        NodeStats {
            node,
            observed: Observed { outage, ..Observed::default() },
            unreachable: unreachable.to_vec(),
            leaderless: 19 * unreachable.len() as u64,
            behind: unreachable.iter().map(|other| (*other, 19)).collect(),
            problems: unreachable.iter().map(problem).collect(),
            ..NodeStats::default()
        }
    }

    fn titles(nodes: &[NodeStats], down: &[i32]) -> Vec<String> {
        findings(nodes, down, &Commands::default()).into_iter().map(|it| it.title).collect()
    }

    #[test]
    fn cut_link_is_the_only_finding_whichever_node_is_asked() {
        let mut nodes = [node(1, &[2]), node(2, &[1]), node(3, &[])];
        for _ in 0..nodes.len() {
            assert_eq!(titles(&nodes, &[]), ["Nodes 1 and 2 cannot reach each other"]);
            nodes.rotate_left(1);
        }
    }

    #[test]
    fn isolated_node_does_not_claim_that_the_others_are_down() {
        assert_eq!(
            titles(&[node(2, &[1, 3])], &[1, 3]),
            ["Nodes 1 and 3 are unreachable, and no leader can be elected"]
        );
    }

    #[test]
    fn disk_that_blocks_a_node_is_named_while_the_node_is_down() {
        let mut nodes = [node(1, &[]), node(2, &[])];
        nodes[0].observed.stalled_disks = vec![(3, "the disk has stalled".to_owned())];
        assert_eq!(titles(&nodes, &[3]), ["The disk of node 3 is failing", "Node 3 is down"]);
        assert!(titles(&nodes, &[]).is_empty());
    }

    #[test]
    fn node_that_waits_for_admission_is_not_called_down() {
        let mut nodes = [node(1, &[]), node(2, &[])];
        nodes[0].observed.waiting_nodes = vec![3];
        assert_eq!(titles(&nodes, &[3]), ["Node 3 is waiting for admission"]);
        nodes[0].alerting.lasting_leaderless = 1;
        nodes[0].observed.outage.nodes.extend([2, 3]);
        assert_eq!(
            titles(&nodes[..1], &[2, 3]),
            ["Node 2 is down, node 3 is waiting for admission, and 1 partition has no leader"]
        );
    }

    #[test]
    fn only_metadata_without_a_leader_leads_to_the_plan_of_its_recovery() {
        let offers_plan = |node: &NodeStats| {
            let found = findings(std::slice::from_ref(node), &[], &Commands::default());
            let mut steps = found.iter().flat_map(|it| &it.steps);
            steps.any(|it| it.command == "vltava cluster recover --metadata")
        };
        let mut intact = node(3, &[1]);
        assert!(!offers_plan(&intact));
        intact.problems[0].line = format!("{METADATA_LINE_START}, although all nodes are up");
        assert!(offers_plan(&intact));
    }

    #[test]
    fn stopped_node_is_a_remark_until_its_grace_ends_or_partitions_have_no_leader() {
        for (ago_ms, lasting_leaderless, level, title) in [
            (20_000, 0, Level::Info, "Node 3 was stopped 20 s ago"),
            (300_000, 0, Level::Warning, "Node 3 was stopped 5 min ago"),
            (20_000, 2, Level::Critical, "Node 3 is down, and 2 partitions have no leader"),
        ] {
            let mut nodes = [node(1, &[]), node(2, &[])];
            nodes[0].alerting.stopped.push(StoppedNode { node: 3, ago_ms, grace_ms: 300_000 });
            for node in &mut nodes {
                node.alerting.lasting_leaderless = lasting_leaderless;
                node.observed.outage.nodes.insert(3);
            }
            let found = findings(&nodes, &[3], &Commands::default());
            let found: Vec<_> = found.iter().map(|it| (it.level, it.title.as_str())).collect();
            assert_eq!(found, [(level, title)]);
        }
    }

    #[test]
    fn replica_that_misses_its_leader_is_no_failed_election() {
        let follower = NodeStats { problems: node(3, &[1]).problems, ..node(3, &[]) };
        assert_eq!(titles(&[node(1, &[]), node(2, &[]), follower], &[]), [""; 0]);
    }
}
