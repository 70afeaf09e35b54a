//! `vltava group`: lists, describes, explains and deletes groups, and resets their offsets.

mod delete;
mod describe;
mod explain;
mod position;
mod redrive;
pub(super) mod reset;
mod scope;

use clap::{Args, Subcommand};
use vltava_client::ClientError;
use vltava_coordinator::group::pipelines::{PROTECTED_ERROR, PROTECTED_REASON};
use vltava_protocol::ErrorCode;

use super::{ClientArgs, CommandError, output};

/// `vltava group`.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List all groups.
    #[command(after_help = "Examples:
  vltava group list
  vltava group list --state empty --state dead
  vltava group list --type classic --json")]
    List(ListArgs),
    /// Show the members of groups, their partitions, committed offsets and lag.
    #[command(after_help = "Examples:
  vltava group describe maps
  vltava group describe --json")]
    Describe(describe::DescribeArgs),
    /// Show the findings about a group, how far each member is behind, and why the group rebalanced.
    #[command(
        after_help = "Findings and rebalances come from Vltava's admin listener (--admin). Other brokers only show\n\
members, assignments and lag.

Examples:
  vltava group explain maps
  vltava group explain maps --admin broker.example:9644 --json"
    )]
    Explain(explain::ExplainArgs),
    /// Reset the committed offsets of a group. Shows the new offsets; --execute applies them.
    #[command(
        after_help = "The group may have members: they restart from the new offsets, and their commits are\n\
rejected until then. Brokers other than Vltava require an empty group.

Times are in UTC unless they have a time zone. An offset outside the log is replaced by its nearest
end. Files have lines `topic,partition,offset`, as printed by --export.

Examples:
  vltava group reset-offsets maps --topic rivers --to-earliest
  vltava group reset-offsets maps --topic rivers:0,2 --to-offset 17 --execute
  vltava group reset-offsets maps --all-topics --shift-by -100 --execute
  vltava group reset-offsets maps --topic rivers --to-datetime 2026-11-24T18:30:00 --execute
  vltava group reset-offsets maps --topic rivers --by-duration PT1H30M --execute
  vltava group reset-offsets maps --all-topics --to-current --export > plan.csv
  vltava group reset-offsets maps --from-file plan.csv --execute"
    )]
    ResetOffsets(reset::ResetArgs),
    /// Delete the committed offsets of a group for some topics.
    #[command(after_help = "Examples:
  vltava group delete-offsets maps --topic rivers
  vltava group delete-offsets maps --topic rivers:0,2")]
    DeleteOffsets(delete::DeleteOffsetsArgs),
    /// Redeliver the records that a share group has set aside because they were rejected or reached the
    /// delivery limit.
    #[command(after_help = "Examples:
  vltava group redrive billing
  vltava group redrive billing --topic orders
  vltava group redrive billing --topic orders:3 --offset 1700")]
    Redrive(redrive::RedriveArgs),
    /// Delete groups without members, and their committed offsets.
    #[command(after_help = "Example:
  vltava group delete maps")]
    Delete(delete::DeleteArgs),
}

/// `vltava group list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only groups in this state, such as stable or empty. Can be repeated.
    #[arg(long = "state", value_name = "STATE")]
    states: Vec<String>,
    /// List only groups of this type: classic, consumer, share or streams. Can be repeated.
    #[arg(long = "type", value_name = "TYPE")]
    kinds: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the subcommand.
pub async fn run(command: GroupCommand) -> Result<(), CommandError> {
    match command {
        GroupCommand::List(args) => list(args).await,
        GroupCommand::Describe(args) => describe::run(args).await,
        GroupCommand::Explain(args) => explain::run(args).await,
        GroupCommand::ResetOffsets(args) => reset::run(args).await,
        GroupCommand::DeleteOffsets(args) => delete::offsets(args).await,
        GroupCommand::Redrive(args) => redrive::run(args).await,
        GroupCommand::Delete(args) => delete::groups(args).await,
    }
}

/// Adds what to do when a group is in use.
fn with_advice(mut error: ClientError) -> ClientError {
    let in_use = [ErrorCode::NonEmptyGroup, ErrorCode::UnknownMemberId].map(ErrorCode::code);
    if let ClientError::Rejected { code, message, .. } = &mut error
        && in_use.contains(code)
    {
        *message = Some(
            "the group is in use: stop its members, or run `vltava pipeline pause` if it belongs \
             to a pipeline"
                .to_owned(),
        );
    }
    if let ClientError::Rejected { code, message, .. } = &mut error
        && *code == PROTECTED_ERROR.code()
    {
        *message = Some(format!("the cluster is being restored, or {PROTECTED_REASON}"));
    }
    error
}

async fn list(args: ListArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let groups = client.list_groups(&args.states, &args.kinds).await?;
    if args.client.json {
        return output::json(&groups);
    }
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let rows = groups.iter().map(|one| {
        vec![
            one.group.clone(),
            or_dash(&one.state),
            or_dash(&one.kind),
            or_dash(&one.protocol_type),
            one.coordinator.to_string(),
        ]
    });
    output::table(&["GROUP", "STATE", "TYPE", "PROTOCOL", "COORDINATOR"], rows.collect())
}
