//! `vltava schema follow` and `vltava schema lead`: who writes the topic `_schemas`.

use clap::Args;
use serde_json::json;
use vltava_client::admin::{ConfigChange, Resource};
use vltava_client::group::protocol::Partitions;
use vltava_client::{Client, ClientError};
use vltava_findings::mirror::{GROUP, MirrorState};
use vltava_findings::text::plural;
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_protocol::ids::PartitionIndex;

use crate::{ClientArgs, CommandError, output};

/// The setting of the cluster that these commands change.
const ROLE: &str = "schema.registry";

/// `vltava schema lead`.
#[derive(Debug, Args)]
pub struct LeadArgs {
    /// Let the registry accept changes even if a mirror has not copied all schemas.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn follow(args: ClientArgs) -> Result<(), CommandError> {
    let effect = "it is read-only, and serves what a mirror or another registry writes to";
    set(&mut args.connect().await?, &args, "follow", effect).await
}

pub(super) async fn lead(args: LeadArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    if !args.force
        && let Some(MirrorState { from, behind, .. }) = mirror_state(&mut client).await?
        && behind != Some(0)
    {
        let missing =
            behind.map_or("an unknown number of records".to_owned(), |it| plural(it, "record"));
        return Err(CommandError::Failed(format!(
            "the mirror has last reported that {SCHEMAS_TOPIC} lacks {missing} of {from}, so ids \
             could be assigned twice. Run it until it is in sync, or add --force"
        )));
    }
    let effect = "it accepts changes, and nothing else can write to";
    set(&mut client, &args.client, "lead", effect).await
}

/// Whether the registry follows another one. False if the user may not read the cluster's settings.
pub(super) async fn is_following(client: &mut Client) -> Result<bool, ClientError> {
    let described = client.describe_configs(&[Resource::Cluster]).await?;
    let mut entries = described.iter().flatten().flatten();
    Ok(entries.any(|entry| entry.name == ROLE && entry.value.as_deref() == Some("follow")))
}

async fn set(
    client: &mut Client,
    args: &ClientArgs,
    role: &str,
    effect: &str,
) -> Result<(), CommandError> {
    let change = ConfigChange::Set(ROLE.to_owned(), role.to_owned());
    client.alter_config(&Resource::Cluster, &[change], false).await?;
    if args.json {
        return output::json(&json!({ "role": role }));
    }
    output::line(&format!("the registry {role}s: {effect} {SCHEMAS_TOPIC}"))
}

/// The last report of a mirror on `_schemas`, if there is one, and the user may read it.
async fn mirror_state(client: &mut Client) -> Result<Option<MirrorState>, ClientError> {
    let wanted = Partitions::from([(SCHEMAS_TOPIC.to_owned(), vec![PartitionIndex(0)])]);
    let reports = match client.committed(GROUP, Some(&wanted)).await {
        Err(error @ ClientError::Rejected { .. }) if !error.is_transient() => return Ok(None),
        reports => reports?,
    };
    Ok(reports.values().find_map(|report| serde_json::from_str(&report.metadata).ok()))
}
