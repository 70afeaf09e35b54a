//! `vltava group explain`: shows the findings about a group, and the facts behind them.
//!
//! The findings and the history come from Vltava's admin listener: the command has no rules of its own.
//! Without one, as with other brokers, the report is built from what Kafka's protocol offers.

mod admin;
mod facts;
mod json;
mod protocol;

use std::time::Duration;

use clap::Args;
use facts::{Facts, MemberLag};
use vltava_client::ClientError;
use vltava_client::group::StreamsProcess;
use vltava_findings::group_report::{
    GroupReport, MemberReport, RebalanceReport, SharedReport, TopicReport,
};
use vltava_findings::overview::ShownFinding;
use vltava_findings::rules::Commands;
use vltava_findings::text::duration;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;

use super::describe::print_processes;
use super::position::or_dash;
use crate::admin::locate;
use crate::{ClientArgs, CommandError, DEFAULT_BOOTSTRAP, output};

/// For a member with more partitions, only their number is shown.
const PARTITIONS_SHOWN: usize = 12;
/// Timeout of the admin listener when --admin was not given.
const GUESSED_TIMEOUT: Duration = Duration::from_secs(2);

/// `vltava group explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// Name of the group.
    group: String,
    /// Admin listener of any broker. By default, that of the bootstrap broker is tried.
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: ExplainArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let group = client.describe_group(&args.group).await?;
    let from_admin = if let Some(address) = &args.admin {
        Some(admin::report(address, client.timeout(), &group).await?)
    } else {
        // Other brokers have no admin listener, so a failure is fine.
        let limit = client.timeout().min(GUESSED_TIMEOUT);
        match locate::address(&mut client, limit).await {
            Ok(address) => admin::report(&address, limit, &group).await.ok(),
            Err(_) => None,
        }
    };
    let (report, findings) = match from_admin {
        Some((report, findings)) => (report, Some(findings)),
        None => (protocol::report(&mut client, &group).await?, None),
    };
    let facts = Facts::of(&report, findings.is_some());
    if args.client.json {
        return json::print(&report, &facts, findings.as_deref());
    }
    let mut commands = Commands::default();
    if args.client.bootstrap != DEFAULT_BOOTSTRAP {
        commands.bootstrap.clone_from(&args.client.bootstrap);
    }
    print(&report, &group.processes, &facts, findings.as_deref(), &commands)
}

fn print(
    report: &GroupReport,
    processes: &[StreamsProcess],
    facts: &Facts,
    findings: Option<&[ShownFinding]>,
    commands: &Commands,
) -> Result<(), CommandError> {
    let history = findings.is_some();
    let assignor = if report.protocol.is_empty() { "-" } else { &report.protocol };
    let generation =
        if history { format!("  generation {}", report.generation) } else { String::new() };
    output::line(&format!(
        "group {}  state {}{generation}  assignor {assignor}  members {}",
        report.group,
        report.state,
        report.members.len(),
    ))?;
    for finding in findings.unwrap_or_default() {
        print_finding(finding)?;
    }
    for sentence in facts.sentences(report, commands) {
        output::line(&format!("- {sentence}"))?;
    }
    print_processes(processes)?;
    if !facts.members.is_empty() {
        print_members(report, facts)?;
    }
    if !report.shared.is_empty() {
        print_shared(report, commands)?;
    }
    if !report.rebalances.is_empty() {
        return print_rebalances(&report.rebalances);
    }
    if history {
        return output::line("no rebalances since the coordinator was elected");
    }
    output::line(
        "findings, rebalances and queues are not shown: no Vltava admin listener found (--admin)",
    )
}

/// Omits the step that leads to this command.
fn print_finding(finding: &ShownFinding) -> Result<(), CommandError> {
    let mark = if finding.is_problem() { "!" } else { "-" };
    let note = if finding.is_muted { " (muted)" } else { "" };
    output::line(&format!("{mark} {}{note}", finding.title))?;
    output::line(&format!("  {}", finding.cause))?;
    for step in finding.steps.iter().filter(|it| !it.command.starts_with("vltava group explain ")) {
        output::line(&format!("  {} {}", step.text, step.command))?;
    }
    Ok(())
}

/// `orders 0,1,2  payments 0`, if they are few.
fn partitions(member: &MemberReport) -> String {
    let all: usize = member.assignment.iter().map(|topic| topic.partitions.len()).sum();
    if all > PARTITIONS_SHOWN {
        return all.to_string();
    }
    let topic = |topic: &TopicReport| {
        let partitions: Vec<_> = topic.partitions.iter().map(ToString::to_string).collect();
        format!("{} {}", topic.topic, partitions.join(","))
    };
    member.assignment.iter().map(topic).collect::<Vec<_>>().join("  ")
}

fn print_members(report: &GroupReport, facts: &Facts) -> Result<(), CommandError> {
    let member = |id: &str| report.members.iter().find(|member| member.member_id == id);
    let row = |lag: &MemberLag| {
        let of_member = |field: fn(&MemberReport) -> &str| {
            member(&lag.member_id).map_or_else(|| "-".to_owned(), |one| field(one).to_owned())
        };
        vec![
            lag.member_id.clone(),
            of_member(|member| &member.client_id),
            of_member(|member| &member.client_host),
            or_dash(member(&lag.member_id).map(partitions).filter(|it| !it.is_empty())),
            // The lag is unknown if the group has never committed an offset.
            or_dash((!report.offsets.is_empty()).then_some(lag.lag_records)),
            or_dash(lag.lag_ms.map(duration)),
            or_dash(lag.rebalances_delayed),
            or_dash(lag.rebalances_caused),
        ]
    };
    let header =
        ["MEMBER", "CLIENT", "HOST", "PARTITIONS", "LAG", "BEHIND", "WAITED FOR", "CAUSED"];
    output::table(&header, facts.members.iter().map(row).collect())
}

/// Prints the delivery state of a share group, and the records that it has set aside.
fn print_shared(report: &GroupReport, commands: &Commands) -> Result<(), CommandError> {
    let row = |shared: &SharedReport| {
        let place = format!("{}-{}", shared.topic, shared.partition);
        let numbers =
            [shared.held, shared.ready, shared.delayed + shared.behind_key, shared.set_aside];
        let offsets = [shared.start.to_string(), shared.end.to_string()];
        let numbers = numbers.iter().map(ToString::to_string);
        [place].into_iter().chain(offsets).chain(numbers).collect()
    };
    let header = ["PARTITION", "START", "NEW FROM", "HELD", "READY", "WAITING", "SET ASIDE"];
    output::table(&header, report.shared.iter().map(row).collect())?;
    let aside = report.shared.iter().flat_map(|shared| {
        shared.newest_set_aside.iter().map(move |aside| {
            vec![
                format!("{}-{}", shared.topic, shared.partition),
                aside.offset.to_string(),
                aside.reason.clone(),
                aside.deliveries.to_string(),
            ]
        })
    });
    let aside: Vec<_> = aside.collect();
    if aside.is_empty() {
        return Ok(());
    }
    output::table(&["SET ASIDE", "OFFSET", "REASON", "DELIVERIES"], aside)?;
    let redrive = commands.about("group redrive", &report.group);
    output::line(&format!("to deliver them again: {redrive}"))
}

fn print_rebalances(rebalances: &[RebalanceReport]) -> Result<(), CommandError> {
    let row = |(age, rebalance): (usize, &RebalanceReport)| {
        // An older one without a generation has become a part of the next.
        let unfinished = if age == 0 { "in progress" } else { "-" };
        let reason = rebalance.reason.as_deref().filter(|reason| !reason.is_empty());
        vec![
            time::show(Timestamp(rebalance.at_ms)),
            rebalance.generation.map_or_else(|| unfinished.to_owned(), |one| one.to_string()),
            rebalance.cause.clone(),
            rebalance.member_id.clone(),
            rebalance.client_host.clone(),
            or_dash(rebalance.took_ms.map(duration)),
            or_dash(rebalance.slowest_member.as_ref()),
            reason.unwrap_or("-").to_owned(),
        ]
    };
    let header =
        ["REBALANCE", "GENERATION", "CAUSE", "BY", "HOST", "TOOK", "WAITED FOR", "REASON GIVEN"];
    // The newest first.
    output::table(&header, rebalances.iter().rev().enumerate().map(row).collect())
}

/// The listener is not Vltava's, or belongs to another cluster.
fn foreign(address: &str, reason: &str) -> ClientError {
    let address = address.to_owned();
    let reason = reason.to_owned();
    ClientError::Malformed { address, api: "GET /groups", reason }
}
