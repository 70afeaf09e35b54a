//! `vltava alert`: mutes findings. Mutes are the entries of the cluster's setting `findings.mutes`.

use clap::{ArgGroup, Args, Subcommand};
use vltava_base::clock::Clock;
use vltava_client::Client;
use vltava_client::admin::{ConfigChange, Resource};
use vltava_findings::mutes;
use vltava_metadata::config::mute::{MUTES, Mute, MutedSubject};
use vltava_metadata::config::value::words;
use vltava_metadata::time;

use super::{ClientArgs, CommandError, output};

/// `vltava alert`.
#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Mute findings: they are not sent to the webhook, and the console and `doctor` do not count them as
    /// problems.
    #[command(after_help = "It replaces a mute with the same rule and subject.

Examples:
  vltava alert mute --group billing --for 2h --reason 'planned downtime'
  vltava alert mute --rule GroupBehind --group test- --prefix --forever")]
    Mute(MuteArgs),
    /// End the mute with this rule and subject.
    #[command(after_help = "Example:
  vltava alert unmute --group billing")]
    Unmute(UnmuteArgs),
    /// List the mutes. `vltava doctor --all` shows the findings that they hide.
    #[command(after_help = "Example:
  vltava alert mutes")]
    Mutes(ClientArgs),
}

/// `vltava alert mute`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("end").required(true))]
pub struct MuteArgs {
    #[command(flatten)]
    target: Target,
    /// Duration of the mute, such as 30m, 2h or 7d.
    #[arg(long = "for", value_name = "TIME", group = "end", value_parser = time::short_duration_ms)]
    for_ms: Option<i64>,
    /// Mute the findings until `vltava alert unmute` is run.
    #[arg(long, group = "end")]
    forever: bool,
    /// Reason for the mute, which is shown to other users.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    connection: ClientArgs,
}

/// `vltava alert unmute`.
#[derive(Debug, Args)]
pub struct UnmuteArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    connection: ClientArgs,
}

/// A rule, a subject, or both.
#[derive(Debug, Args)]
struct Target {
    /// Findings of this rule, such as `GroupStuck`.
    #[arg(long, value_name = "RULE", required_unless_present = "about")]
    rule: Option<String>,
    /// Findings about this group.
    #[arg(long, value_name = "NAME", group = "about")]
    group: Option<String>,
    /// Findings about this topic, but not about the groups that read it.
    #[arg(long, value_name = "NAME", group = "about")]
    topic: Option<String>,
    /// Findings about this pipeline.
    #[arg(long, value_name = "NAME", group = "about")]
    pipeline: Option<String>,
    /// Findings about the clients with this id.
    #[arg(long, value_name = "ID", group = "about")]
    client: Option<String>,
    /// Findings about this user.
    #[arg(long, value_name = "NAME", group = "about")]
    user: Option<String>,
    /// Findings about this subject of the schema registry.
    #[arg(long, value_name = "NAME", group = "about")]
    subject: Option<String>,
    /// Findings about this node.
    #[arg(long, value_name = "ID", group = "about")]
    node: Option<String>,
    /// Match all names that begin with the given name.
    #[arg(long, requires = "about")]
    prefix: bool,
}

impl Target {
    /// A mute for good. An unknown rule keeps its name, so that its mute can be ended.
    fn into_mute(self) -> Mute {
        let subjects = [
            ("group", self.group),
            ("topic", self.topic),
            ("pipeline", self.pipeline),
            ("client", self.client),
            ("user", self.user),
            ("subject", self.subject),
            ("node", self.node),
        ];
        let subject = subjects.into_iter().find_map(|(kind, name)| {
            Some(MutedSubject { kind: kind.to_owned(), name: name?, is_prefix: self.prefix })
        });
        let spelled =
            |name: String| mutes::rule_named(&name).map_or(name, |it| it.name().to_owned());
        Mute { rule: self.rule.map(spelled), subject, ..Mute::default() }
    }
}

pub async fn run(command: AlertCommand) -> Result<(), CommandError> {
    let now_ms = Clock::default().now().0;
    match command {
        AlertCommand::Mute(args) => mute(args, now_ms).await,
        AlertCommand::Unmute(args) => unmute(args, now_ms).await,
        AlertCommand::Mutes(args) => list(args, now_ms).await,
    }
}

async fn mute(args: MuteArgs, now_ms: i64) -> Result<(), CommandError> {
    let mut mute = Mute { reason: args.reason.unwrap_or_default(), ..args.target.into_mute() };
    if let Some(rule) = mute.rule.as_ref().filter(|rule| mutes::rule_named(rule).is_none()) {
        let error =
            format!("there is no rule {rule}; `vltava doctor` shows the rule of each finding");
        return Err(CommandError::Failed(error));
    }
    // An empty variable in a script must not mute all groups.
    if mute.subject.as_ref().is_some_and(|subject| subject.name.is_empty()) {
        return Err(CommandError::Failed("the name is empty".to_owned()));
    }
    if let Some(for_ms) = args.for_ms {
        let error =
            || CommandError::Failed("--for must be more than 0, and at most a year".to_owned());
        mute.until_ms = Some(mutes::end_after(now_ms, for_ms).ok_or_else(error)?);
    }
    let mut client = args.connection.connect().await?;
    let entries = entries(&mut client).await?;
    let entry = mute.to_string();
    remove(&mut client, mutes::ended(&entries, now_ms)).await?;
    alter(&mut client, ConfigChange::Append(MUTES.to_owned(), entry.clone())).await?;
    remove(&mut client, mutes::with_target(&entries, &mute, Some(&entry))).await?;
    if args.connection.json {
        return output::json(&mute);
    }
    output::line(&format!("muted {} {}", mutes::describe(&mute), mutes::end(&mute)))
}

async fn unmute(args: UnmuteArgs, now_ms: i64) -> Result<(), CommandError> {
    let mute = args.target.into_mute();
    let mut client = args.connection.connect().await?;
    let entries = entries(&mut client).await?;
    remove(&mut client, mutes::with_target(&entries, &mute, None)).await?;
    if !active(&entries, now_ms).iter().any(|old| mutes::has_same_target(old, &mute)) {
        let error =
            format!("there is no mute for {}; see `vltava alert mutes`", mutes::describe(&mute));
        return Err(CommandError::Failed(error));
    }
    if args.connection.json {
        return output::json(&mute);
    }
    output::line(&format!("unmuted {}", mutes::describe(&mute)))
}

async fn list(args: ClientArgs, now_ms: i64) -> Result<(), CommandError> {
    let all = active(&entries(&mut args.connect().await?).await?, now_ms);
    if args.json {
        return output::json(&all);
    }
    if all.is_empty() {
        return output::line("Nothing is muted.");
    }
    let row = |mute: &Mute| vec![mutes::describe(mute), mutes::end(mute), mute.reason.clone()];
    output::table(&["FINDINGS", "MUTED", "REASON"], all.iter().map(row).collect())
}

fn active(entries: &[String], now_ms: i64) -> Vec<Mute> {
    let all = entries.iter().filter_map(|entry| entry.parse().ok());
    all.filter(|mute| mutes::is_active(mute, now_ms)).collect()
}

async fn entries(client: &mut Client) -> Result<Vec<String>, CommandError> {
    let configs = client.describe_configs(&[Resource::Cluster]).await?;
    let settings = configs.into_iter().collect::<Result<Vec<_>, _>>()?;
    let setting = settings.iter().flatten().find(|setting| setting.name == MUTES);
    let value = setting.and_then(|setting| setting.value.as_deref()).unwrap_or_default();
    Ok(words(value).map(str::to_owned).collect())
}

async fn remove(client: &mut Client, list: Option<String>) -> Result<(), CommandError> {
    let Some(list) = list else { return Ok(()) };
    alter(client, ConfigChange::Subtract(MUTES.to_owned(), list)).await
}

async fn alter(client: &mut Client, change: ConfigChange) -> Result<(), CommandError> {
    Ok(client.alter_config(&Resource::Cluster, &[change], false).await?)
}
