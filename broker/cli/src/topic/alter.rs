//! `vltava topic alter`: adds partitions, and changes configuration.

use std::io::IsTerminal;

use clap::Args;
use serde_json::json;
use vltava_client::admin::{ConfigChange, ConfigEntry, Resource};

use super::pair;
use crate::sql::prompt::confirm;
use crate::{ClientArgs, CommandError, output};

/// `vltava topic alter`.
#[derive(Debug, Args)]
pub struct AlterArgs {
    /// Name of the topic.
    name: String,
    #[command(flatten)]
    changes: ChangeArgs,
    /// Validate the changes without applying them.
    #[arg(long)]
    validate_only: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct ChangeArgs {
    /// New number of partitions, which can only grow.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Set a configuration key. Can be repeated.
    #[arg(long = "config", value_name = "KEY=VALUE", value_parser = pair)]
    configs: Vec<(String, String)>,
    /// Reset a configuration key to its default. Can be repeated.
    #[arg(long = "delete-config", value_name = "KEY")]
    deletes: Vec<String>,
}

fn is_compacted(entry: &ConfigEntry) -> bool {
    entry.name == "cleanup.policy" && entry.value.as_ref().is_some_and(|it| it.contains("compact"))
}

pub(super) async fn run(args: AlterArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let name = &args.name;
    let changes = args.changes;
    let sets = changes.configs.into_iter().map(|(key, value)| ConfigChange::Set(key, value));
    let deletes = changes.deletes.into_iter().map(ConfigChange::Delete);
    let configs: Vec<ConfigChange> = sets.chain(deletes).collect();
    if changes.partitions.is_some() {
        // Adding partitions does not need the permission to describe the configuration.
        let described = client.describe_configs(&[Resource::Topic(name.clone())]).await?;
        if described.iter().flatten().flatten().any(is_compacted) {
            output::warn(
                "the topic is compacted: the old row of a key that moves is never removed, and can \
                 return after that key is deleted",
            );
            let asks = std::io::stdin().is_terminal() && !args.validate_only && !args.client.json;
            if asks && !confirm("Add the partitions?")? {
                return Err(CommandError::Failed("nothing was changed".to_owned()));
            }
        }
    }
    // The configuration first, because added partitions cannot be undone.
    if !configs.is_empty() {
        let topic = Resource::Topic(name.clone());
        client.alter_config(&topic, &configs, args.validate_only).await?;
    }
    if let Some(partitions) = changes.partitions {
        client.create_partitions(name, partitions, args.validate_only).await?;
        output::warn(
            "with more partitions, keys move to other partitions: new records can overtake unprocessed \
             ones with the same key, also with share.order=key",
        );
    }
    if args.client.json {
        return output::json(&json!({
            "topic": name,
            "partitions": changes.partitions,
            "config_changes": configs.len(),
            "altered": !args.validate_only,
        }));
    }
    let what = if args.validate_only { "would be altered" } else { "altered" };
    output::line(&format!("topic {name} {what}"))
}
