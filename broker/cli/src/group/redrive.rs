//! `vltava group redrive`: delivers the records again that a share group has set aside.

use clap::Args;
use serde_json::json;
use vltava_findings::text::plural;

use super::scope::{Scope, resolve};
use crate::{ClientArgs, CommandError, output};

/// `vltava group redrive`.
#[derive(Debug, Args)]
pub struct RedriveArgs {
    /// Name of the share group. It may have members.
    group: String,
    /// A topic, or some of its partitions, such as orders:0,2. Can be repeated. By default, all.
    #[arg(long = "topic", value_name = "TOPIC[:N,N]")]
    scopes: Vec<Scope>,
    /// Only the record at this offset, of a single partition. Can be repeated.
    #[arg(long = "offset", value_name = "N", requires = "scopes")]
    offsets: Vec<i64>,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: RedriveArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let partitions = resolve(&mut client, &args.scopes).await?;
    let places: Vec<_> = partitions
        .iter()
        .flat_map(|(topic, partitions)| partitions.iter().map(|index| (topic.clone(), *index)))
        .collect();
    if !args.offsets.is_empty() && places.len() != 1 {
        let wrong = "--offset needs a single partition, such as --topic orders:0";
        return Err(CommandError::Usage(wrong.to_owned()));
    }
    // -1 stands for all records of a partition.
    let offsets = if args.offsets.is_empty() { vec![-1] } else { args.offsets };
    let wanted: Vec<_> = places
        .into_iter()
        .flat_map(|(topic, index)| {
            offsets.iter().map(move |offset| (topic.clone(), index, *offset))
        })
        .collect();
    let count = client.redrive(&args.group, &wanted).await?;
    if args.client.json {
        return output::json(&json!({ "group": args.group, "redriven": count }));
    }
    output::line(&format!(
        "group {}: {} will be delivered again",
        args.group,
        plural(count, "record")
    ))
}
