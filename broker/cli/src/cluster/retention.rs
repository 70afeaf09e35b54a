//! `vltava cluster resume-retention`: ends the pause of retention and compaction after a loss of metadata.
//!
//! The plan is the settings of all paused topics. Accepting it sends an empty change of each topic's
//! configuration, which confirms the settings, and is authorized and audited like any other change.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use vltava_client::Client;
use vltava_client::admin::Resource;
use vltava_findings::text::plural;
use vltava_metadata::recovery::{RecoveryCall, plan_id};

use super::recover::request_plan;
use super::{ClientArgs, CommandError, output};
use crate::accept_loss::{self, AcceptLoss};
use crate::topic::TOPICS_PER_REQUEST;

/// The settings that decide which records are deleted when the pause ends.
const KEYS: [&str; 6] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "min.compaction.lag.ms",
    "delete.retention.ms",
    "remote.log.delete.on.disable",
];
const CHECK_SETTINGS: &str = "Nothing was changed. These settings may be older than the lost ones, and \
                              records that they do not keep will be deleted. Correct the cluster's defaults \
                              with `vltava config alter cluster`, and then single topics with `vltava config \
                              alter topic`. If all settings are right, this command resumes the topics:";

/// `vltava cluster resume-retention`.
#[derive(Debug, Args)]
pub struct ResumeRetentionArgs {
    #[command(flatten)]
    loss: AcceptLoss,
    #[command(flatten)]
    client: ClientArgs,
}

/// A topic whose retention and compaction are paused.
#[derive(Serialize)]
struct PausedTopic {
    topic: String,
    /// The values of [`KEYS`].
    configs: BTreeMap<String, String>,
}

/// The JSON of `vltava cluster resume-retention`.
#[derive(Serialize)]
struct RetentionJson<'a> {
    plan_id: &'a str,
    plan: &'a [PausedTopic],
    resumed: bool,
}

pub(super) async fn run(args: &ResumeRetentionArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let plan = paused_topics(&mut client).await?;
    let id = plan_id(output::json_text(&plan).as_bytes());
    if !args.client.json && !plan.is_empty() {
        print(&plan)?;
    }
    let resumed = !plan.is_empty() && args.loss.accepts(&id)?;
    if resumed {
        resume(&mut client, &plan).await?;
    }
    if args.client.json {
        output::json(&RetentionJson { plan_id: &id, plan: &plan, resumed })
    } else if plan.is_empty() {
        output::line("Retention and compaction are not paused for any topic.")
    } else if resumed {
        let topics = plural(plan.len(), "topic");
        output::line(&format!("Retention and compaction were resumed for {topics}."))
    } else {
        output::line(CHECK_SETTINGS)?;
        output::line(&format!("  {}", accept_loss::command(&id)))
    }
}

async fn paused_topics(client: &mut Client) -> Result<Vec<PausedTopic>, CommandError> {
    let call = RecoveryCall { paused: true, ..RecoveryCall::default() };
    let mut names = request_plan(client, &call).await?.paused;
    names.sort_unstable();
    let mut paused = Vec::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let resources: Vec<_> = names.iter().cloned().map(Resource::Topic).collect();
        for (topic, entries) in names.iter().zip(client.describe_configs(&resources).await?) {
            let entries = entries?.into_iter().filter(|it| KEYS.contains(&it.name.as_str()));
            let configs = entries.map(|it| (it.name, it.value.unwrap_or_default())).collect();
            paused.push(PausedTopic { topic: topic.clone(), configs });
        }
    }
    Ok(paused)
}

fn print(plan: &[PausedTopic]) -> Result<(), CommandError> {
    let row = |paused: &PausedTopic| -> Vec<String> {
        let values = KEYS.map(|key| paused.configs.get(key).cloned().unwrap_or_default());
        std::iter::once(paused.topic.clone()).chain(values).collect()
    };
    output::table(&[&["TOPIC"][..], &KEYS[..]].concat(), plan.iter().map(row).collect())
}

async fn resume(client: &mut Client, plan: &[PausedTopic]) -> Result<(), CommandError> {
    for (done, paused) in plan.iter().enumerate() {
        let topic = Resource::Topic(paused.topic.clone());
        client.alter_config(&topic, &[], false).await.map_err(|error| {
            CommandError::Failed(format!(
                "{error}; only {done} of {} were resumed: run the command again without --accept-loss",
                plural(plan.len(), "topic")
            ))
        })?;
    }
    Ok(())
}
