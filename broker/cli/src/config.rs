//! `vltava config`: shows and changes the configuration of topics, brokers, groups and the cluster.

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::json;
use vltava_client::admin::{ConfigChange, ConfigEntry, Resource};
use vltava_protocol::ids::NodeId;

use super::topic::pair;
use super::{ClientArgs, CommandError, output};

/// `vltava config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show the values that were set, or all keys with their defaults and descriptions (--all).
    #[command(after_help = "Examples:
  vltava config describe topic rivers
  vltava config describe broker 1 --all
  vltava config describe cluster --json
  vltava config describe topic rivers --key retention.ms")]
    Describe(DescribeArgs),
    /// Change values at runtime, without a restart.
    #[command(after_help = "Examples:
  vltava config alter topic rivers --set retention.ms=3600000 --delete segment.ms
  vltava config alter topic rivers --append cleanup.policy=compact
  vltava config alter broker 1 --set max.connections=5000
  vltava config alter cluster --set message.max.bytes=2000000 --validate-only")]
    Alter(AlterArgs),
}

#[derive(Debug, Args)]
struct ResourceArgs {
    /// Type of the resource.
    #[arg(value_name = "topic|broker|cluster|group", hide_possible_values = true)]
    kind: Kind,
    /// Name of the topic or group, or id of the broker. Omit it for the cluster, whose values apply to all
    /// brokers.
    #[arg(required_if_eq_any([("kind", "topic"), ("kind", "broker"), ("kind", "group")]))]
    name: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Kind {
    Topic,
    Broker,
    Cluster,
    Group,
}

impl ResourceArgs {
    fn resource(self) -> Result<Resource, CommandError> {
        let wrong = |what: &str| Err(CommandError::Usage(what.to_owned()));
        match (self.kind, self.name) {
            (Kind::Topic, Some(name)) => Ok(Resource::Topic(name)),
            (Kind::Group, Some(name)) => Ok(Resource::Group(name)),
            (Kind::Broker, Some(name)) => match name.parse() {
                Ok(node) if node >= 0 => Ok(Resource::Broker(NodeId(node))),
                _ => wrong(&format!("{name:?} is not a broker id")),
            },
            (Kind::Cluster, None) => Ok(Resource::Cluster),
            (Kind::Cluster, Some(_)) => wrong("the cluster takes no name"),
            (_, None) => wrong("missing name"),
        }
    }
}

/// `vltava config describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    #[command(flatten)]
    resource: ResourceArgs,
    /// Show all keys, with their values, sources and descriptions.
    #[arg(long)]
    all: bool,
    /// Show all details of this key. Can be repeated.
    #[arg(long = "key", value_name = "KEY", conflicts_with = "all")]
    keys: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava config alter`.
#[derive(Debug, Args)]
#[group(skip)]
pub struct AlterArgs {
    #[command(flatten)]
    resource: ResourceArgs,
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
    /// Set a key. Can be repeated, like the other changes.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = pair)]
    sets: Vec<(String, String)>,
    /// Reset a key to its default.
    #[arg(long = "delete", value_name = "KEY")]
    deletes: Vec<String>,
    /// Add values to a list.
    #[arg(long = "append", value_name = "KEY=VALUE", value_parser = pair)]
    appends: Vec<(String, String)>,
    /// Remove values from a list.
    #[arg(long = "subtract", value_name = "KEY=VALUE", value_parser = pair)]
    subtracts: Vec<(String, String)>,
}

impl ChangeArgs {
    fn changes(self) -> Vec<ConfigChange> {
        let sets = self.sets.into_iter().map(|(key, value)| ConfigChange::Set(key, value));
        let appends = self.appends.into_iter().map(|(key, value)| ConfigChange::Append(key, value));
        let subtracts =
            self.subtracts.into_iter().map(|(key, value)| ConfigChange::Subtract(key, value));
        let deletes = self.deletes.into_iter().map(ConfigChange::Delete);
        sets.chain(appends).chain(subtracts).chain(deletes).collect()
    }
}

/// Runs the subcommand.
pub async fn run(command: ConfigCommand) -> Result<(), CommandError> {
    match command {
        ConfigCommand::Describe(args) => describe(args).await,
        ConfigCommand::Alter(args) => alter(args).await,
    }
}

async fn describe(args: DescribeArgs) -> Result<(), CommandError> {
    let resource = args.resource.resource()?;
    let mut client = args.client.connect().await?;
    let described = client.describe_configs(std::slice::from_ref(&resource)).await?;
    let mut entries = described.into_iter().next().expect("one result per resource")?;
    let unknown = |key: &&String| !entries.iter().any(|entry| entry.name == **key);
    // The cluster lists only keys that were set, so any other may be valid.
    if let Some(key) = args.keys.iter().find(unknown).filter(|_| resource != Resource::Cluster) {
        return Err(CommandError::Failed(format!(
            "{resource} has no key {key}; `vltava settings` lists the keys"
        )));
    }
    let is_wanted = |entry: &ConfigEntry| args.all || entry.is_set;
    entries.retain(|entry| {
        args.keys.contains(&entry.name) || args.keys.is_empty() && is_wanted(entry)
    });
    if args.client.json {
        let configs =
            entries.iter().map(|entry| EntryJson { entry, no_effect: entry.no_effect() }).collect();
        return output::json(&DescribedJson { resource: resource.to_string(), configs });
    }
    if entries.is_empty() {
        return output::line(&format!("no values are set for {resource}"));
    }
    if args.all || !args.keys.is_empty() {
        return entries.iter().try_for_each(print_details);
    }
    let row = |entry: &ConfigEntry| {
        let value = show(entry.value.as_ref(), entry.sensitive);
        let note = entry.no_effect().map(|reason| format!("no effect: {reason}"));
        vec![entry.name.clone(), value, entry.source.to_owned(), note.unwrap_or_default()]
    };
    let has_notes = entries.iter().any(|entry| entry.no_effect().is_some());
    let note = if has_notes { "NOTE" } else { "" };
    output::table(&["KEY", "VALUE", "SOURCE", note], entries.iter().map(row).collect())
}

/// The JSON of `vltava config describe`.
#[derive(Serialize)]
struct DescribedJson<'a> {
    resource: String,
    configs: Vec<EntryJson<'a>>,
}

#[derive(Serialize)]
struct EntryJson<'a> {
    #[serde(flatten)]
    entry: &'a ConfigEntry,
    no_effect: Option<&'a str>,
}

fn show(value: Option<&String>, is_sensitive: bool) -> String {
    match value {
        Some(value) => value.clone(),
        None if is_sensitive => "(secret)".to_owned(),
        None => "-".to_owned(),
    }
}

fn print_details(entry: &ConfigEntry) -> Result<(), CommandError> {
    output::line(&format!("{} = {}", entry.name, show(entry.value.as_ref(), entry.sensitive)))?;
    let changes = if entry.read_only { "restart required" } else { "no restart required" };
    output::line(&format!("    from: {} ({}, {changes})", entry.source, entry.kind))?;
    for synonym in &entry.synonyms {
        let value = show(synonym.value.as_ref(), entry.sensitive);
        output::line(&format!("    {}: {} = {value}", synonym.source, synonym.name))?;
    }
    output::description(entry.documentation.as_deref().unwrap_or_default())
}

async fn alter(args: AlterArgs) -> Result<(), CommandError> {
    let resource = args.resource.resource()?;
    let changes = args.changes.changes();
    let mut client = args.client.connect().await?;
    client.alter_config(&resource, &changes, args.validate_only).await?;
    if args.client.json {
        return output::json(&json!({
            "resource": resource.to_string(),
            "changes": changes.len(),
            "altered": !args.validate_only,
        }));
    }
    let what = if args.validate_only { "would be altered" } else { "altered" };
    output::line(&format!("configuration of {resource} {what}"))
}
