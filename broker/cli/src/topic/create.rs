//! `vltava topic create`.

use clap::Args;
use serde_json::json;
use vltava_client::admin::{CreatedTopic, NewTopic};

use super::{TOPICS_PER_REQUEST, pair};
use crate::progress::Progress;
use crate::{ClientArgs, CommandError, output, split_results};

/// `vltava topic create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Names of the topics.
    #[arg(required = true)]
    names: Vec<String>,
    /// Number of partitions; the broker's default if omitted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas per partition; the broker's default if omitted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Set a configuration key of the topics. Can be repeated.
    #[arg(long = "config", value_name = "KEY=VALUE", value_parser = pair)]
    configs: Vec<(String, String)>,
    /// Validate the topics without creating them.
    #[arg(long)]
    validate_only: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: CreateArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut progress = Progress::items(args.names.len() as u64, "topics");
    let mut results = Vec::new();
    for names in args.names.chunks(TOPICS_PER_REQUEST) {
        let topic = |name: &String| NewTopic {
            name: name.clone(),
            partitions: args.partitions,
            replication_factor: args.replication_factor,
            configs: args.configs.clone(),
        };
        let topics: Vec<NewTopic> = names.iter().map(topic).collect();
        let created = client.create_topics(&topics, args.validate_only).await?;
        let named = names.iter().zip(created);
        results.extend(named.map(|(name, created)| created.map(|created| (name, created))));
        progress.add(names.len() as u64);
    }
    drop(progress);
    let (created, failed) = split_results(results);
    print(&args, &created)?;
    failed
}

fn print(args: &CreateArgs, created: &[(&String, CreatedTopic)]) -> Result<(), CommandError> {
    if args.client.json {
        let topics = created.iter().map(|(name, topic)| {
            json!({
                "topic": name,
                "id": topic.id.to_string(),
                "partitions": topic.partitions,
                "replication_factor": topic.replication_factor,
                "created": !args.validate_only,
            })
        });
        return output::json(&topics.collect::<Vec<_>>());
    }
    let what = if args.validate_only { "would be created" } else { "created" };
    for (name, topic) in created {
        let partitions = topic.partitions;
        let replicas = topic.replication_factor;
        let numbers = format!("partitions={partitions} replicas={replicas}");
        output::line(&format!("topic {name} {what}: {numbers}"))?;
    }
    Ok(())
}
