//! `vltava topic delete`.

use clap::Args;
use serde::Serialize;
use vltava_metadata::image::TopicKind;

use super::TOPICS_PER_REQUEST;
use crate::progress::Progress;
use crate::{ClientArgs, CommandError, output, split_results};

/// `vltava topic delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Names of the topics.
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A topic in the JSON of `vltava topic delete`.
#[derive(Serialize)]
struct DeletedJson<'a> {
    topic: &'a str,
    deleted: bool,
}

pub(super) async fn run(args: DeleteArgs) -> Result<(), CommandError> {
    // As Kafka's own tool does.
    if let Some(own) = args.names.iter().find(|name| TopicKind::of(name).is_internal()) {
        let refused = format!("topic {own} is internal and cannot be deleted");
        return Err(CommandError::Failed(refused));
    }
    let mut client = args.client.connect().await?;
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
        let deleted = deleted.iter().map(|name| DeletedJson { topic: name, deleted: true });
        output::json(&deleted.collect::<Vec<_>>())?;
    } else {
        for name in deleted {
            output::line(&format!("topic {name} deleted"))?;
        }
    }
    failed
}
