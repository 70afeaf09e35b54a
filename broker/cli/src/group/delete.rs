//! `vltava group delete` and `vltava group delete-offsets`.

use clap::Args;
use serde::Serialize;
use serde_json::json;
use vltava_client::ClientError;
use vltava_client::group::share::SHARE;

use super::scope::{Scope, resolve};
use super::with_advice;
use crate::progress::Progress;
use crate::{ClientArgs, CommandError, output, split_results};

/// `vltava group delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Names of the groups.
    #[arg(required = true)]
    groups: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava group delete-offsets`.
#[derive(Debug, Args)]
pub struct DeleteOffsetsArgs {
    /// Name of the group. None of its members may be subscribed to these topics.
    group: String,
    /// A topic, or some of its partitions, such as rivers:0,2. Can be repeated.
    #[arg(long = "topic", value_name = "TOPIC[:N,N]", required = true)]
    scopes: Vec<Scope>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A partition in the JSON of `vltava group delete-offsets`.
#[derive(Serialize)]
struct DeletedOffsetJson<'a> {
    group: &'a str,
    topic: &'a str,
    partition: i32,
    deleted: bool,
}

pub(super) async fn groups(args: DeleteArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut progress = Progress::items(args.groups.len() as u64, "groups");
    let mut results = Vec::new();
    for group in args.groups {
        results.push(client.delete_group(&group).await.map(|()| group).map_err(with_advice));
        progress.add(1);
    }
    drop(progress);
    let (deleted, failed) = split_results(results);
    if args.client.json {
        let deleted = deleted.iter().map(|group| json!({ "group": group, "deleted": true }));
        output::json(&deleted.collect::<Vec<_>>())?;
    } else {
        for group in deleted {
            output::line(&format!("group {group} deleted"))?;
        }
    }
    failed
}

pub(super) async fn offsets(args: DeleteOffsetsArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let partitions = resolve(&mut client, &args.scopes).await?;
    let group = &args.group;
    let is_share_group = match client.describe_group(group).await {
        Err(ClientError::Missing(_)) => false,
        described => described?.kind == SHARE,
    };
    let responses = if !is_share_group {
        client.delete_offsets(group, &partitions).await.map_err(with_advice)?
    } else if args.scopes.iter().all(|scope| scope.partitions.is_none()) {
        client.delete_share_offsets(group, &partitions).await.map_err(with_advice)?
    } else {
        let wrong = "the offsets of a share group can only be deleted for whole topics";
        return Err(CommandError::Usage(wrong.to_owned()));
    };
    let result = |(topic, partition, code)| match code {
        0 => Ok((topic, partition)),
        code => {
            let what = format!("offset of group {group} for {topic}-{partition}");
            Err(ClientError::Rejected { what, code, message: None })
        }
    };
    let (deleted, failed) = split_results(responses.into_iter().map(result));
    if args.client.json {
        let deleted = deleted.iter().map(|(topic, partition)| DeletedOffsetJson {
            group,
            topic,
            partition: partition.0,
            deleted: true,
        });
        output::json(&deleted.collect::<Vec<_>>())?;
    } else {
        for (topic, partition) in deleted {
            output::line(&format!("offset of group {group} for {topic}-{partition} deleted"))?;
        }
    }
    failed
}
