//! `vltava schema`: the subjects and schemas of the cluster's registry.

use clap::{Args, Subcommand};
use serde_json::json;
use vltava_access::schema_calls::Call;
use vltava_access::schemas::{Deleted, Listed};
use vltava_findings::text::plural;

use crate::{ClientArgs, CommandError, output};

pub(crate) mod decode;
mod delete;
mod import;
mod register;
pub(crate) mod registry;
mod role;
mod settings;
mod show;

/// `vltava schema`.
#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// List the subjects with their latest versions, or the versions of one subject.
    #[command(after_help = "Examples:
  vltava schema list
  vltava schema list orders-value --deleted")]
    List(ListArgs),
    /// Show a version of a subject, or the schema with an id.
    #[command(after_help = "Examples:
  vltava schema show orders-value
  vltava schema show orders-value --version 1 --text > order.avsc
  vltava schema show --id 17")]
    Show(show::ShowArgs),
    /// Check whether a subject would accept a schema. The exit status is 1 if not.
    #[command(after_help = "Examples:
  vltava schema check orders-value order.avsc
  vltava schema check orders-value order.proto --version 1")]
    Check(register::CheckArgs),
    /// Add a schema to a subject, if it is compatible. Registering it again changes nothing.
    #[command(after_help = "The subjects of the topic T are T-value and T-key.

Examples:
  vltava schema register orders-value order.avsc
  vltava schema register orders-value order.proto --reference money.proto=money@2")]
    Register(register::RegisterArgs),
    /// Delete a subject, or one version. Records with its schemas stay readable, except with --permanent.
    #[command(after_help = "Examples:
  vltava schema delete orders-value --version 3
  vltava schema delete orders-value --permanent    # names the topics that may need the schemas")]
    Delete(delete::DeleteArgs),
    /// Show or change the compatibility level of a subject, or of the whole registry.
    #[command(
        after_help = "backward: a new version reads the records of the latest one. forward: the reverse. full: both.
With _transitive, all earlier versions count.

Examples:
  vltava schema compatibility
  vltava schema compatibility orders-value --set full_transitive
  vltava schema compatibility orders-value --unset"
    )]
    Compatibility(settings::CompatibilityArgs),
    /// Show or change the mode of a subject, or of the whole registry.
    #[command(after_help = "Examples:
  vltava schema mode --set readonly
  vltava schema mode orders-value --unset")]
    Mode(settings::ModeArgs),
    /// Copy the subjects of another registry over HTTP, with their ids, versions, levels and modes.
    #[command(
        after_help = "Nothing is written if an id or a version has a different schema here. Run \
it again to add what is new.
The mode of the whole registry is not copied, so the other one can be read-only meanwhile.

Examples:
  vltava schema import http://registry:8081 --dry-run
  vltava schema import https://registry.example --other-config registry.properties
  vltava schema import http://registry:8081 --subjects 'orders-*,payments-value'"
    )]
    Import(import::ImportArgs),
    /// Make the registry read-only, and let a mirror or another registry write the topic _schemas.
    #[command(after_help = "Example:
  vltava schema follow")]
    Follow(ClientArgs),
    /// Let the registry accept changes again, and reject all other writers of the topic _schemas.
    #[command(
        after_help = "Stop the other registry first, or make it read-only. Otherwise, both assign \
the same ids.

Example:
  vltava schema lead"
    )]
    Lead(role::LeadArgs),
}

/// `vltava schema list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List the versions of this subject.
    subject: Option<String>,
    /// Include soft-deleted subjects and versions.
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the subcommand.
pub async fn run(command: SchemaCommand) -> Result<(), CommandError> {
    match command {
        SchemaCommand::List(args) => list(args).await,
        SchemaCommand::Show(args) => show::run(args).await,
        SchemaCommand::Check(args) => register::check(args).await,
        SchemaCommand::Register(args) => register::register(args).await,
        SchemaCommand::Delete(args) => delete::run(args).await,
        SchemaCommand::Compatibility(args) => settings::compatibility(args).await,
        SchemaCommand::Mode(args) => settings::mode(args).await,
        SchemaCommand::Import(args) => import::run(args).await,
        SchemaCommand::Follow(args) => role::follow(args).await,
        SchemaCommand::Lead(args) => role::lead(args).await,
    }
}

async fn list(args: ListArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let deleted = if args.deleted { Deleted::Include } else { Deleted::Exclude };
    let listed: Vec<Listed> = match args.subject {
        Some(subject) => registry::call(&mut client, &Call::Versions { subject, deleted }).await?,
        None => registry::subjects(&mut client, deleted).await?,
    };
    if args.client.json {
        return output::json(&listed.iter().map(listed_json).collect::<Vec<_>>());
    }
    let row = |it: &Listed| {
        let note = if it.is_deleted { "deleted" } else { "" };
        let version = it.version.to_string();
        let id = it.id.to_string();
        vec![it.subject.clone(), version, id, it.schema_type.name().to_owned(), note.to_owned()]
    };
    output::table(&["SUBJECT", "VERSION", "ID", "TYPE", ""], listed.iter().map(row).collect())
}

fn listed_json(listed: &Listed) -> serde_json::Value {
    let Listed { subject, version, id, schema_type, is_deleted, timestamp } = listed;
    json!({
        "subject": subject, "version": version, "id": id, "type": schema_type,
        "deleted": is_deleted, "timestamp": timestamp,
    })
}

/// `version 3`, `versions 1, 2`.
fn numbered(what: &str, numbers: impl IntoIterator<Item = impl ToString>) -> String {
    let numbers: Vec<_> = numbers.into_iter().map(|number| number.to_string()).collect();
    format!("{what}{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}

/// Prints each problem on a line of its own, on standard error, and returns the error of the command.
fn fail_with(problems: &[String], consequence: &str) -> CommandError {
    for problem in problems {
        output::warn(problem);
    }
    CommandError::Failed(format!("{consequence} ({})", plural(problems.len(), "problem")))
}
