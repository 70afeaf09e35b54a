//! `vltava group describe`: shows members, committed offsets and lag.

use clap::Args;
use serde::Serialize;
use vltava_client::group::protocol::Partitions;
use vltava_client::group::{GroupDescription, GroupMember, StreamsProcess};

use super::position::{Position, or_dash, positions};
use crate::{ClientArgs, CommandError, output};

/// `vltava group describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// Names of the groups; all groups if omitted.
    groups: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: DescribeArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let names = if args.groups.is_empty() {
        client.list_groups(&[], &[]).await?.into_iter().map(|listed| listed.group).collect()
    } else {
        args.groups
    };
    let mut described = Vec::new();
    for name in &names {
        let group = client.describe_group(name).await?;
        let positions = positions(&mut client, &group).await?;
        described.push((group, positions));
    }
    if args.client.json {
        let groups = described.iter().map(|(group, positions)| as_json(group, positions));
        return output::json(&groups.collect::<Vec<_>>());
    }
    for (place, (group, positions)) in described.iter().enumerate() {
        if place > 0 {
            output::line("")?;
        }
        print(group, positions)?;
    }
    Ok(())
}

/// A group in the JSON of `vltava group describe`.
#[derive(Serialize)]
struct GroupJson<'a> {
    #[serde(flatten)]
    group: &'a GroupDescription,
    members: Vec<MemberJson<'a>>,
    offsets: Vec<PositionJson<'a>>,
}

#[derive(Serialize)]
struct MemberJson<'a> {
    #[serde(flatten)]
    member: &'a GroupMember,
    assignment: Vec<AssignmentJson<'a>>,
}

#[derive(Serialize)]
struct AssignmentJson<'a> {
    topic: &'a str,
    partitions: Vec<i32>,
}

#[derive(Serialize)]
struct PositionJson<'a> {
    topic: &'a str,
    partition: i32,
    committed: Option<i64>,
    leader_epoch: Option<i32>,
    metadata: Option<&'a str>,
    end: Option<i64>,
    lag: Option<i64>,
    member: Option<&'a str>,
}

fn as_json<'a>(group: &'a GroupDescription, positions: &'a [Position]) -> GroupJson<'a> {
    let member = |member: &'a GroupMember| {
        let assignment = member.assignment.iter().map(|(topic, partitions)| AssignmentJson {
            topic,
            partitions: partitions.iter().map(|index| index.0).collect(),
        });
        MemberJson { member, assignment: assignment.collect() }
    };
    let position = |position: &'a Position| {
        let committed = position.committed.as_ref();
        PositionJson {
            topic: &position.topic,
            partition: position.partition.0,
            committed: committed.map(|it| it.offset.0),
            leader_epoch: committed.map(|it| it.leader_epoch),
            metadata: committed.map(|it| it.metadata.as_str()),
            end: position.end.map(|end| end.0),
            lag: position.lag(),
            member: position.owner_of(group).map(|member| member.member_id.as_str()),
        }
    };
    GroupJson {
        group,
        members: group.members.iter().map(member).collect(),
        offsets: positions.iter().map(position).collect(),
    }
}

/// The first line about a group.
fn title(group: &GroupDescription) -> String {
    let assignor = if group.assignor.is_empty() { "-" } else { &group.assignor };
    format!(
        "group {}  state {}  type {}  assignor {assignor}  coordinator {}  members {}",
        group.group,
        group.state,
        group.kind,
        group.coordinator,
        group.members.len(),
    )
}

/// `t:0,1 u:3`
fn show(partitions: &Partitions) -> String {
    let of_topic = |(topic, partitions): (&String, &Vec<_>)| {
        (!partitions.is_empty()).then(|| format!("{topic}:{}", output::list(partitions)))
    };
    let shown: Vec<String> = partitions.iter().filter_map(of_topic).collect();
    if shown.is_empty() { "-".to_owned() } else { shown.join(" ") }
}

/// Prints the tasks of a streams group, and nothing for another group.
pub(super) fn print_processes(processes: &[StreamsProcess]) -> Result<(), CommandError> {
    if processes.is_empty() {
        return Ok(());
    }
    let row = |process: &StreamsProcess| {
        vec![
            process.process_id.clone(),
            process.host.clone(),
            process.threads.to_string(),
            output::list(&process.active_tasks),
            output::list(&process.standby_tasks),
        ]
    };
    let header = ["PROCESS", "HOST", "THREADS", "ACTIVE TASKS", "STANDBY TASKS"];
    output::table(&header, processes.iter().map(row).collect())
}

fn print(group: &GroupDescription, positions: &[Position]) -> Result<(), CommandError> {
    output::line(&title(group))?;
    if group.state == "NotReady" {
        // Kafka's protocol sends the reason only to the members.
        output::line("topics are missing or incorrectly partitioned: see `vltava group explain`")?;
    }
    print_processes(&group.processes)?;
    if !group.members.is_empty() {
        let row = |member: &GroupMember| {
            vec![
                member.member_id.clone(),
                member.instance_id.clone().unwrap_or_else(|| "-".to_owned()),
                member.client_id.clone(),
                member.host.clone(),
                show(&member.assignment),
            ]
        };
        let rows = group.members.iter().map(row).collect();
        output::table(&["MEMBER", "INSTANCE", "CLIENT", "HOST", "PARTITIONS"], rows)?;
    }
    if positions.is_empty() {
        return Ok(());
    }
    let row = |position: &Position| {
        vec![
            position.topic.clone(),
            position.partition.to_string(),
            or_dash(position.committed.as_ref().map(|committed| committed.offset)),
            or_dash(position.end),
            or_dash(position.lag()),
            or_dash(position.owner_of(group).map(|member| &member.member_id)),
        ]
    };
    let rows = positions.iter().map(row).collect();
    output::table(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER"], rows)
}
