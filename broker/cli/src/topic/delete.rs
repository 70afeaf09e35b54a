//! `vltava topic delete`.

use clap::Args;
use serde_json::json;
use vltava_client::admin::Resource;
use vltava_client::{Client, LATEST};
use vltava_metadata::image::TopicKind;
use vltava_protocol::ids::Offset;

use super::TOPICS_PER_REQUEST;
use crate::progress::Progress;
use crate::{ClientArgs, CommandError, output, split_results};

/// A setting that a pipeline gives to each changelog that it creates.
const CHANGELOG_SETTING: &str = "message.timestamp.after.max.ms";

/// `vltava topic delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Names of the topics.
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: DeleteArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    // Kafka's own tool also rejects internal topics.
    for name in args.names.iter().filter(|name| TopicKind::of(name).is_internal()) {
        if !is_stray_changelog(&mut client, name).await? {
            let reason = format!("topic {name} is internal and cannot be deleted");
            return Err(CommandError::Failed(reason));
        }
    }
    let mut progress = Progress::items(args.names.len() as u64, "topics");
    let mut results = Vec::new();
    for names in args.names.chunks(TOPICS_PER_REQUEST) {
        let deleted = client.delete_topics(names).await?;
        results.extend(names.iter().zip(deleted).map(|(name, deleted)| deleted.map(|()| name)));
        progress.add(names.len() as u64);
    }
    drop(progress);
    let (deleted, failed) = split_results(results);
    if args.client.json {
        let deleted = deleted.iter().map(|name| json!({ "topic": name, "deleted": true }));
        output::json(&deleted.collect::<Vec<_>>())?;
    } else {
        for name in deleted {
            output::line(&format!("topic {name} deleted"))?;
        }
    }
    failed
}

/// Whether a topic is a changelog that a client has created, as nodes of release 1.0 allow, and that has
/// never had a record. It holds no state, but can stop its pipeline.
async fn is_stray_changelog(client: &mut Client, name: &str) -> Result<bool, CommandError> {
    if TopicKind::of(name) != TopicKind::Changelog {
        return Ok(false);
    }
    // The changelog of an idle pipeline is empty too, but can get its first record at any moment.
    for entries in client.describe_configs(&[Resource::Topic(name.to_owned())]).await? {
        if entries?.iter().any(|entry| entry.name == CHANGELOG_SETTING && entry.source == "topic") {
            return Ok(false);
        }
    }
    let topic = client.topic(name, false).await?;
    let partitions: Vec<_> = topic.partitions.iter().map(|partition| partition.index).collect();
    let ends = client.list_offsets(&topic, &partitions, LATEST).await?;
    Ok(partitions.iter().all(|partition| ends.get(partition) == Some(&Offset::ZERO)))
}
