//! `vltava cluster recover`: recovers partitions from the replicas that are left, after most of them were
//! lost for good. It prints the node's plan, and with `--accept-loss` makes the node execute that plan.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use vltava_client::waiting::Wait;
use vltava_client::{Client, ClientError};
use vltava_findings::rules::Rule;
use vltava_findings::verdict::Verdict;
use vltava_metadata::image::TopicKind;
use vltava_metadata::recovery::{
    Condition, PartitionPlan, Plan, RecoveryCall, Remedy, ReplicaFacts,
};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{METADATA_TOPIC, Offset, PartitionIndex, TopicPartition};

use super::status::verdict;
use super::{ClientArgs, CommandError, output};
use crate::accept_loss::{self, AcceptLoss};

const NO_CONTROLLER: &str = "the cluster's metadata has no leader, because most of its voters are \
                             down, unreachable, or have damaged metadata. Start them with their disks, or \
                             repair the network. Only if they log such damage, or the disks are lost \
                             permanently, --metadata shows how the metadata would be recovered from this \
                             node";
const METADATA_RECOVERED: &str = "The cluster continues with the metadata of this node. Any changes that it \
                                  lacked are lost, such as new topics, deletions, moves and settings. No \
                                  partition was recovered. Other running nodes may now exit. Start every \
                                  node that still has its disk, again if it exits, and wait until it is \
                                  ready. Then `vltava cluster recover` lists the partitions that still \
                                  have no leader.";
const OLD_SETTINGS: &str = "Older settings may return, such as a shorter retention or another cleanup policy. \
                            Retention and compaction of your topics therefore pause until you confirm their \
                            settings with `vltava cluster resume-retention`. They may not pause if an \
                            upgrade of the cluster is unfinished, or has only just ended. In that case, the \
                            older settings can delete records at once, so copy the data directories \
                            first.";
const OLD_ACCESS: &str = "Deleted users, old passwords and revoked permissions may return. After the recovery, \
                          check `vltava user list` and `vltava acl list`, and repeat recent changes.";
const METADATA_HAS_LEADER: &str = "Nothing was changed: the cluster's metadata has a leader. `vltava \
                                   cluster recover` lists the partitions that have none.";
const NOTHING_TO_RECOVER: &str = "Nothing to recover: every partition has a leader, and no node reports \
                                  damage. This command does not verify any records.";
const NO_PLAN: &str = "There is no plan, because every partition had a leader. But a leader that finds damage \
                       in its log may step down. Run `vltava doctor`, and this command again, because of \
                       these problems:";
const START_NODES: &str = "Start every node that still has its disk, wait until it is ready, and run this \
                           command again. Use an empty disk only for a node whose disk is lost permanently.";
const NOTHING_SELECTED: &str =
    "There is no plan, because every partition of these topics has a leader.";
const SELECT_TOPICS: &str =
    "To recover only some of these topics, add --topics, and read that plan.";
const SALVAGE: &str = "If a node keeps or returns with an abandoned replica, `vltava log salvage` writes its \
                       committed records to a topic.";
const MAY_ELECT: &str = "Most of its replicas are in service, so it may need no recovery: first fix what \
                         `vltava doctor` reports, such as a full disk.";
const IS_MOVING: &str = "It is being moved. Canceling the move may give it a leader without any loss: see \
                         \"Cancel a move\" in docs/operate/cluster.md.";
const MAY_DIFFER: &str = "are not known to be committed. If a later leader has acknowledged other records \
                          at those offsets, these are lost too.";
/// How long a node that has just started may take to connect to the others.
const LINK_WAIT: Duration = Duration::from_secs(5);
/// How long the recovered partitions may take to get their leaders.
const LEADER_WAIT: Duration = Duration::from_secs(20);

/// `vltava cluster recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    loss: AcceptLoss,
    /// Recover only the cluster's metadata, from the node that this command connects to, after most of its
    /// voters were lost. Changes that this node lacks are lost. Only use this if those voters cannot come
    /// back with their metadata: they would form a second cluster.
    #[arg(long)]
    metadata: bool,
    /// Plan to skip a record of the cluster's metadata that stops all nodes. `vltava health` shows its
    /// offset.
    #[arg(long, value_name = "OFFSET", conflicts_with = "metadata")]
    skip_metadata: Option<i64>,
    /// Recover only the partitions of these topics, separated by commas. The replicas of all others stay
    /// unchanged.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["metadata", "skip_metadata"])]
    topics: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

impl RecoverArgs {
    /// Prints a line, unless the output is JSON.
    fn report(&self, text: &str) -> Result<(), CommandError> {
        if self.client.json { Ok(()) } else { output::line(text) }
    }
}

/// The JSON of `vltava cluster recover`.
#[derive(Serialize)]
struct RecoveryJson<'a> {
    recovered: Vec<TopicPartition>,
    leaderless: Vec<TopicPartition>,
    plan_id: String,
    plan: &'a [PartitionPlan],
    /// Why a recovery may still be needed, although the plan is empty.
    doubts: &'a [String],
}

pub(super) async fn run(args: &RecoverArgs) -> Result<(), CommandError> {
    // The metadata is recovered from the very node that was given.
    let mut client = args.client.connect_directly().await?;
    if args.skip_metadata.is_some() {
        return skip_record(&mut client, args).await;
    }
    check_links(&args.client).await?;
    let mut plan = Plan::default();
    if args.metadata || !leaderless(&mut client).await?.is_empty() || !args.topics.is_empty() {
        args.report("Waiting a few seconds, in case leaders can still be elected normally.")?;
        plan = call(&mut client, args, None).await?;
    }
    if !args.metadata {
        // The metadata may have lost its leader meanwhile.
        leaderless(&mut client).await?;
    }
    if !args.client.json {
        print_plan(&mut client, &plan).await?;
    }
    let has_effect = plan.partitions.iter().any(PartitionPlan::is_recovered);
    if args.metadata && has_effect {
        args.report(OLD_SETTINGS)?;
        args.report(OLD_ACCESS)?;
    }
    let is_accepted = args.loss.accepts(&plan.id())?;
    let is_executed = has_effect && is_accepted;
    if is_executed {
        check_reviewed(args, &plan)?;
        call(&mut client, args, Some(plan.id())).await?;
        await_leaders(&mut client, &plan).await;
    }
    let left = leaderless(&mut client).await;
    // With --metadata, it is no error that the metadata has no leader.
    let left = if args.metadata { left.unwrap_or_default() } else { left? };
    let has_leader = |it: &PartitionPlan| !left.contains(&(it.topic.clone(), it.partition.0));
    let is_done = |it: &&PartitionPlan| is_executed && it.is_recovered() && has_leader(it);
    let recovered: Vec<_> = plan.partitions.iter().filter(is_done).collect();
    let mut doubts = Vec::new();
    if plan.partitions.is_empty() && !args.metadata && args.topics.is_empty() {
        doubts = doubts_about(verdict(&mut client, &[]).await, left.len());
    }
    if args.client.json {
        let as_json = |topic: &str, index| TopicPartition::new(topic, PartitionIndex(index));
        let of_topics = recovered.iter().filter(|_| !args.metadata);
        output::json(&RecoveryJson {
            recovered: of_topics.map(|it| as_json(&it.topic, it.partition.0)).collect(),
            leaderless: left.iter().map(|(topic, partition)| as_json(topic, *partition)).collect(),
            plan_id: plan.id(),
            plan: &plan.partitions,
            doubts: &doubts,
        })?;
    } else if !doubts.is_empty() {
        output::line(NO_PLAN)?;
        doubts.iter().try_for_each(|doubt| output::line(&format!("  {doubt}")))?;
    } else if plan.partitions.is_empty() && !args.topics.is_empty() {
        output::line(NOTHING_SELECTED)?;
    } else if plan.partitions.is_empty() {
        output::line(if args.metadata { METADATA_HAS_LEADER } else { NOTHING_TO_RECOVER })?;
    } else if !is_executed {
        print_next_steps(args, &plan)?;
    } else if args.metadata {
        output::line(METADATA_RECOVERED)?;
    } else {
        for partition in &recovered {
            output::line(&format!("{} was recovered as planned.", partition.name()))?;
        }
        output::line(SALVAGE)?;
    }
    let others = left.iter().filter(|(topic, _)| !args.topics.contains(topic)).count();
    if !args.topics.is_empty() && others > 0 && (is_executed || plan.partitions.is_empty()) {
        args.report(&format!("Partitions of other topics without a leader: {others}."))?;
    }
    let is_unfinished = |it: &&PartitionPlan| it.action != Remedy::WaitForNode && !has_leader(it);
    match plan.partitions.iter().find(is_unfinished).filter(|_| is_accepted) {
        Some(partition) => Err(CommandError::Failed(format!(
            "{} still has no leader: see the logs of its nodes, and run the command again without \
             --accept-loss",
            partition.name()
        ))),
        None => Ok(()),
    }
}

/// Prints what to do about a plan that was not executed.
fn print_next_steps(args: &RecoverArgs, plan: &Plan) -> Result<(), CommandError> {
    output::line("Nothing was changed.")?;
    // Nodes with damaged metadata are running, and become ready only after the recovery.
    let mut replicas = plan.partitions.iter().flat_map(|it| &it.replicas);
    let absent = [Condition::NodeDown, Condition::EmptyDirectory];
    if !args.metadata || replicas.any(|it| absent.contains(&it.state)) {
        output::line(START_NODES)?;
    }
    let recovered = plan.partitions.iter().filter(|it| it.is_recovered());
    let topics: BTreeSet<_> = recovered.map(|it| &it.topic).collect();
    if topics.len() > 1 && args.topics.is_empty() {
        output::line(SELECT_TOPICS)?;
    }
    if !topics.is_empty() {
        output::line("If no other disk can come back, this command executes the plan:")?;
        output::line(&format!("  {}", accept_loss::command(&plan.id())))?;
    }
    Ok(())
}

/// Prints the plan to skip a metadata record, and executes it if it is accepted. The record is committed, so
/// it cannot change in between.
async fn skip_record(client: &mut Client, args: &RecoverArgs) -> Result<(), CommandError> {
    let plan = call(client, args, None).await?;
    let plan_id = plan.id();
    let (offset, reason) =
        plan.skipped.ok_or_else(|| CommandError::failed("the plan names no record to skip"))?;
    args.report(&format!("The metadata record at offset {offset} cannot be applied: {reason}."))?;
    args.report(
        "If all nodes skip it, its change of the metadata is lost. Later records may depend on it.",
    )?;
    let skipped = args.loss.accepts(&plan_id)?;
    if skipped {
        client.skip_metadata(offset).await?;
        args.report("All nodes skip the record from now on. Restart every node.")?;
    } else {
        args.report("Nothing was changed. This command executes the plan:")?;
        args.report(&format!("  {}", accept_loss::command(&plan_id)))?;
    }
    if args.client.json {
        output::json(
            &json!({ "plan_id": plan_id, "offset": offset.0, "reason": reason, "skipped": skipped }),
        )?;
    }
    Ok(())
}

/// The reasons why an empty plan may not last, one line each. `leaderless` is the number of partitions that
/// have lost their leaders since it was made.
fn doubts_about(verdict: Result<Verdict, String>, leaderless: usize) -> Vec<String> {
    let mut doubts = match verdict {
        Ok(Verdict { overview, obstacles, .. }) => {
            let failures = obstacles.iter().filter(|it| it.rule != Rule::RedundancyLow);
            let lines = failures.map(|it| format!("{}. {}", it.title, it.cause));
            lines.chain(overview.gaps()).collect()
        }
        Err(error) => vec![format!("The replicas were not checked: {error}.")],
    };
    if leaderless > 0 {
        doubts.push(format!("Partitions that have just lost their leaders: {leaderless}."));
    }
    doubts
}

/// Gets the plan from the node, which executes it if it has the id `accepted`.
async fn call(
    client: &mut Client,
    args: &RecoverArgs,
    accepted: Option<String>,
) -> Result<Plan, CommandError> {
    let skip = args.skip_metadata.map(Offset);
    let topics = args.topics.iter().cloned().collect();
    let call = RecoveryCall { metadata: args.metadata, accepted, skip, topics, paused: false };
    request_plan(client, &call).await
}

pub(super) async fn request_plan(
    client: &mut Client,
    call: &RecoveryCall,
) -> Result<Plan, CommandError> {
    let json = serde_json::to_vec(call).map_err(CommandError::failed)?;
    match client.call_recovery(json.into()).await {
        Ok(plan) => serde_json::from_slice(&plan).map_err(CommandError::failed),
        Err(ClientError::Rejected { code, .. })
            if !call.metadata && code == ErrorCode::NotController.code() =>
        {
            Err(CommandError::Failed(NO_CONTROLLER.to_owned()))
        }
        // The node cannot decode the call.
        Err(ClientError::Rejected { code, message: None, .. })
            if code == ErrorCode::InvalidRequest.code() =>
        {
            Err(CommandError::Failed(format!(
                "nothing was changed, because {} does not support this request: connect to a node of \
                 release 1.2 or later",
                client.bootstrap()
            )))
        }
        Err(error) => Err(error.into()),
    }
}

/// Waits for a while until the recovered partitions have leaders. The caller reports those that have none.
async fn await_leaders(client: &mut Client, plan: &Plan) {
    let mut wait = Wait::begin();
    while let Ok(left) = leaderless(client).await {
        let is_pending = |it: &PartitionPlan| {
            it.is_recovered() && left.contains(&(it.topic.clone(), it.partition.0))
        };
        let problem = "a recovered partition has no leader yet";
        if !plan.partitions.iter().any(is_pending) || !wait.retry(LEADER_WAIT, &problem).await {
            return;
        }
    }
}

/// Fails if the plan abandons a replica that is out of service on a running node, unless its id was given.
fn check_reviewed(args: &RecoverArgs, plan: &Plan) -> Result<(), CommandError> {
    let is_doubtful = |plan: &&PartitionPlan| {
        plan.is_recovered() && plan.replicas.iter().any(|it| it.state == Condition::OutOfService)
    };
    match plan.partitions.iter().find(is_doubtful) {
        Some(partition) if !args.metadata && !args.loss.has_id() => {
            Err(CommandError::Failed(format!(
                "nothing was changed, because a replica of {} is out of service. To abandon it \
                 anyway, give the id of the plan: --accept-loss {}",
                partition.name(),
                plan.id()
            )))
        }
        _ => Ok(()),
    }
}

async fn print_plan(client: &mut Client, plan: &Plan) -> Result<(), CommandError> {
    let mut moves = Vec::new();
    if plan.partitions.iter().any(|it| it.topic != METADATA_TOPIC) {
        moves = client.moves().await.unwrap_or_else(|error| {
            output::warn(&format!(
                "cannot check whether these partitions are being moved: {error}"
            ));
            Vec::new()
        });
    }
    plan.partitions.iter().try_for_each(|plan| {
        print(plan, moves.iter().any(|it| it.topic == plan.topic && it.partition == plan.partition))
    })
}

/// What may give a partition a leader without a recovery, apart from starting its nodes.
fn harmless_remedy(plan: &PartitionPlan, is_moving: bool) -> Option<&'static str> {
    let is_filled = |it: &&ReplicaFacts| {
        it.state == Condition::InService && it.end.is_some_and(|end| end.index > 0)
    };
    let has_majority = 2 * plan.replicas.iter().filter(is_filled).count() > plan.replicas.len();
    if is_moving { Some(IS_MOVING) } else { has_majority.then_some(MAY_ELECT) }
}

fn print(plan: &PartitionPlan, is_moving: bool) -> Result<(), CommandError> {
    output::line(&format!("{} has no leader:", plan.name()))?;
    let row = |replica: &ReplicaFacts| {
        let state = match replica.state {
            Condition::InService => "in service",
            Condition::Damaged => "damaged",
            Condition::OutOfService => "out of service",
            Condition::Unreported => "not reported",
            Condition::NodeDown => "node is down",
            Condition::EmptyDirectory => "node has an empty disk",
        };
        let end = replica.end.map_or("unknown".to_owned(), |end| match end.offset {
            _ if end.index == 0 => "empty".to_owned(),
            Some(offset) => format!("offset {offset} (epoch {})", end.term),
            None => format!("batch {} (epoch {})", end.index, end.term),
        });
        let fate = match plan.chosen_node {
            Some(chosen) if chosen == replica.node => "continues",
            _ if plan.is_recovered() => "abandoned",
            _ => "unchanged",
        };
        vec![replica.node.to_string(), state.to_owned(), end, fate.to_owned()]
    };
    output::table(
        &["NODE", "STATE", "INTACT END", "PLAN"],
        plan.replicas.iter().map(row).collect(),
    )?;
    output::line(&match (plan.action, plan.lost_from) {
        (Remedy::Continue, Some(offset)) => format!("Any records from offset {offset} on are lost."),
        (Remedy::Continue, None) => "Any records after the chosen replica's end are lost.".to_owned(),
        (Remedy::RestartEmpty, _) => "It restarts empty. All its records are lost.".to_owned(),
        (Remedy::WaitForReport, _) => {
            "It waits: a running node is still opening or verifying its replica, or does not respond."
                .to_owned()
        }
        (Remedy::WaitForNode, _) => {
            "It waits: only a node that is down may have records.".to_owned()
        }
    })?;
    if let Some(offset) = plan.uncommitted_from() {
        output::line(&format!(
            "The chosen replica's records from offset {offset} on {MAY_DIFFER}"
        ))?;
    } else if plan.action == Remedy::Continue && plan.lost_from.is_none() {
        output::line(&format!("The chosen replica's last records {MAY_DIFFER}"))?;
    }
    if let Some(warning) = open_transactions(plan) {
        output::line(&warning)?;
    }
    if plan.is_recovered() && TopicKind::of(&plan.topic) == TopicKind::Changelog {
        output::line(accept_loss::REPEATED_OUTPUTS)?;
    }
    if plan.is_recovered() && TopicKind::of(&plan.topic) == TopicKind::Repartition {
        output::line(accept_loss::LOST_OUTPUTS)?;
    }
    for replica in plan.replicas.iter().filter(|it| it.state == Condition::OutOfService) {
        output::line(&out_of_service(&plan.topic, replica))?;
    }
    if let Some(remedy) = harmless_remedy(plan, is_moving) {
        output::line(remedy)?;
    }
    output::line("")
}

/// The warning for a chosen log that may end within a transaction.
fn open_transactions(plan: &PartitionPlan) -> Option<String> {
    let end = plan.chosen_end().filter(|_| plan.topic != METADATA_TOPIC)?;
    match end.last_stable_offset {
        None => Some(accept_loss::OPEN_TRANSACTIONS.to_owned()),
        Some(offset) if Some(offset) == end.offset => None,
        Some(offset) => Some(format!(
            "{} This can affect records from offset {offset} on.",
            accept_loss::OPEN_TRANSACTIONS
        )),
    }
}

/// The advice for a replica that is out of service. A restart finds the intact part of a topic's log, but
/// neither that of the metadata nor a deleted log.
fn out_of_service(topic: &str, replica: &ReplicaFacts) -> String {
    let node = replica.node;
    if topic == METADATA_TOPIC {
        format!("Node {node} cannot use its metadata: see its log, and keep its data directory.")
    } else if replica.end.is_some() {
        format!("Node {node} no longer has its log. Another node may keep an abandoned replica.")
    } else {
        format!("Node {node} may have more records: see its log, and try a restart.")
    }
}

/// The partitions without a leader. Fails if the metadata has none.
async fn leaderless(client: &mut Client) -> Result<BTreeSet<(String, i32)>, CommandError> {
    let view = client.cluster(None, false).await?;
    if view.controller.is_none() {
        return Err(CommandError::Failed(NO_CONTROLLER.to_owned()));
    }
    let partitions = view.topics.iter().flat_map(|topic| {
        let leaderless = topic.partitions.iter().filter(|it| it.leader.is_none());
        leaderless.map(|it| (topic.name.clone(), it.index.0))
    });
    Ok(partitions.collect())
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

#[cfg(test)]
mod tests {
    use vltava_findings::rules::{About, Finding, Level};
    use vltava_metadata::recovery::IntactEnd;
    use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};
    use vltava_storage::ids::ReplicaId;

    use super::*;

    #[test]
    fn empty_plan_is_conclusive_only_if_all_nodes_report_no_damage_or_outage() {
        let with = |rule| {
            let level = Level::Warning;
            let about = About::Cluster;
            let title = String::new();
            let cause = String::new();
            let steps = Vec::new();
            let obstacles = vec![Finding { level, rule, title, cause, steps, about }];
            Verdict { obstacles, ..Verdict::default() }
        };
        let mut incomplete = Verdict::default();
        incomplete.overview.unresponsive.push(2);
        for (verdict, leaderless, expected) in [
            (Ok(with(Rule::RedundancyLow)), 0, 0),
            (Ok(with(Rule::DataDamaged)), 0, 1),
            (Ok(with(Rule::NodeCatchingUp)), 0, 1),
            (Ok(incomplete), 0, 1),
            (Ok(Verdict::default()), 1, 1),
            (Err("no response".to_owned()), 0, 1),
        ] {
            let doubts = doubts_about(verdict, leaderless);
            assert_eq!(doubts.len(), expected, "{doubts:?}");
        }
    }

    #[test]
    fn plan_warns_of_open_transactions_unless_the_chosen_log_has_none() {
        let warning = |topic: &str, stable: Option<i64>| {
            let offset = Some(Offset(5));
            let last_stable_offset = stable.map(Offset);
            let end = Some(IntactEnd {
                term: 1,
                index: 2,
                offset,
                high_watermark: offset,
                last_stable_offset,
            });
            let state = Condition::InService;
            let replica = ReplicaFacts { replica: ReplicaId(1), node: NodeId(1), state, end };
            let key = (TopicId::ZERO, PartitionIndex(0));
            open_transactions(&PartitionPlan::new(topic.to_owned(), key, vec![replica]))
        };
        assert!(warning("orders", Some(0)).unwrap().ends_with("from offset 0 on."));
        assert_eq!(warning("orders", None).unwrap(), accept_loss::OPEN_TRANSACTIONS);
        assert_eq!(warning("orders", Some(5)), None);
        assert_eq!(warning(METADATA_TOPIC, None), None);
    }

    #[test]
    fn plan_names_a_harmless_remedy_if_there_may_be_one() {
        for (last_indexes, is_moving, expected) in [
            ([Some(9), None, None], false, None),
            ([Some(9), Some(0), Some(0)], false, None),
            ([Some(9), Some(8), None], false, Some(MAY_ELECT)),
            ([Some(9), None, None], true, Some(IS_MOVING)),
        ] {
            let facts = |last: Option<u64>| ReplicaFacts {
                replica: ReplicaId(1),
                node: NodeId(1),
                state: last.map_or(Condition::NodeDown, |_| Condition::InService),
                end: last.map(|index| IntactEnd {
                    term: 1,
                    index,
                    offset: None,
                    high_watermark: None,
                    last_stable_offset: None,
                }),
            };
            let key = (TopicId::ZERO, PartitionIndex(0));
            let plan = PartitionPlan::new("t".to_owned(), key, last_indexes.map(facts).into());
            assert_eq!(harmless_remedy(&plan, is_moving), expected, "{last_indexes:?}");
        }
    }

    #[test]
    fn restart_is_advised_only_for_an_existing_log_of_a_topic() {
        let deleted = Some(IntactEnd {
            term: 0,
            index: 0,
            offset: None,
            high_watermark: None,
            last_stable_offset: None,
        });
        for (topic, end, expected) in
            [("orders", None, true), ("orders", deleted, false), (METADATA_TOPIC, None, false)]
        {
            let state = Condition::OutOfService;
            let replica = ReplicaFacts { replica: ReplicaId(1), node: NodeId(1), state, end };
            let advice = out_of_service(topic, &replica);
            assert_eq!(advice.contains("restart"), expected, "{advice}");
        }
    }
}
