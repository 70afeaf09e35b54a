//! `vltava txn`: lists, describes and aborts the transactions of producers.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use vltava_client::transaction::{TransactionDescription, TransactionListing};
use vltava_client::{Client, ClientError};
use vltava_metadata::time;
use vltava_protocol::ids::{Timestamp, TopicPartition};

use super::{ClientArgs, CommandError, output, split_results};

/// `vltava txn`.
#[derive(Debug, Subcommand)]
pub enum TxnCommand {
    /// List transactional ids with their latest transaction.
    #[command(after_help = "Examples:
  vltava txn list
  vltava txn list --open    # only those that block read_committed consumers")]
    List(ListArgs),
    /// Show the transaction of a transactional id, with its partitions.
    #[command(after_help = "Examples:
  vltava txn describe billing-1")]
    Describe(NamedArgs),
    /// Abort open transactions. Their producers are fenced, and must be restarted.
    #[command(after_help = "Examples:
  vltava txn abort billing-1")]
    Abort(NamedArgs),
}

/// `vltava txn list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Omit transactions that have ended.
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava txn describe` and `vltava txn abort`.
#[derive(Debug, Args)]
pub struct NamedArgs {
    /// The transactional.id of each producer.
    #[arg(required = true, value_name = "TRANSACTIONAL-ID")]
    ids: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub async fn run(command: TxnCommand) -> Result<(), CommandError> {
    match command {
        TxnCommand::List(args) => list(args).await,
        TxnCommand::Describe(args) => describe(args).await,
        TxnCommand::Abort(args) => abort(args).await,
    }
}

/// A transaction in the JSON of `vltava txn list`.
#[derive(Serialize)]
struct ListedJson<'a> {
    #[serde(flatten)]
    listing: &'a TransactionListing,
    started_ms: Option<Timestamp>,
}

/// A transaction in the JSON of `vltava txn describe`.
#[derive(Serialize)]
struct DescribedJson<'a> {
    #[serde(flatten)]
    description: &'a TransactionDescription,
    partitions: Vec<TopicPartition>,
}

async fn list(args: ListArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut listed = client.list_transactions().await?;
    listed.retain(|one| !args.open || one.is_open());
    let mut rows: Vec<_> = listed.iter().map(|one| (one, None)).collect();
    // Only open ones have a start, which takes another request to each coordinator.
    let coordinators: BTreeSet<_> =
        listed.iter().filter(|one| one.is_open()).map(|one| one.coordinator).collect();
    for coordinator in coordinators {
        let is_its = |one: &&TransactionListing| one.is_open() && one.coordinator == coordinator;
        let ids: Vec<_> = listed.iter().filter(is_its).map(|one| one.id.clone()).collect();
        for described in client.transactions_of(coordinator, &ids).await? {
            if let Ok(index) = listed.binary_search_by(|one| one.id.cmp(&described.id)) {
                rows[index].1 = described.started;
            }
        }
    }
    if args.client.json {
        let rows = rows.into_iter().map(|(listing, started_ms)| ListedJson { listing, started_ms });
        return output::json(&rows.collect::<Vec<_>>());
    }
    let row = |(one, started): (&TransactionListing, Option<Timestamp>)| {
        vec![
            one.id.clone(),
            one.state.clone(),
            started.map_or_else(|| "-".to_owned(), time::show),
            one.producer_id.to_string(),
            one.coordinator.to_string(),
        ]
    };
    let header = ["TRANSACTIONAL-ID", "STATE", "OPEN-SINCE", "PRODUCER-ID", "COORDINATOR"];
    output::table(&header, rows.into_iter().map(row).collect())
}

async fn describe(args: NamedArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut results = Vec::new();
    for id in &args.ids {
        results.push(client.describe_transaction(id).await);
    }
    let (described, failed) = split_results(results);
    if args.client.json {
        output::json(&described.iter().map(as_json).collect::<Vec<_>>())?;
    } else {
        for one in &described {
            show(one)?;
        }
    }
    failed
}

fn as_json(one: &TransactionDescription) -> DescribedJson<'_> {
    let partitions = one.partitions.iter().flat_map(|(topic, indexes)| {
        indexes.iter().map(|index| TopicPartition::new(topic.as_str(), *index))
    });
    DescribedJson { description: one, partitions: partitions.collect() }
}

fn show(one: &TransactionDescription) -> Result<(), CommandError> {
    output::line(&format!("{}: {}", one.id, one.state))?;
    if let Some(started) = one.started {
        let ends = time::show(Timestamp(started.0.saturating_add(i64::from(one.timeout_ms))));
        let ends = match ending(&one.state) {
            Some(how) => format!("being {how}: some of its partitions have no marker yet"),
            None => format!("aborted at {ends} by its timeout"),
        };
        output::line(&format!("  open since {}, {ends}", time::show(started)))?;
    }
    output::line(&format!("  producer {}, epoch {}", one.producer_id, one.producer_epoch))?;
    for (topic, indexes) in &one.partitions {
        let noun = if indexes.len() == 1 { "partition" } else { "partitions" };
        output::line(&format!("  writes to {topic}, {noun} {}", output::list(indexes)))?;
    }
    Ok(())
}

async fn abort(args: NamedArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut results = Vec::new();
    for id in args.ids {
        results.push(abort_one(&mut client, &id).await.map(|()| id));
    }
    let (aborted, failed) = split_results(results);
    if args.client.json {
        let row = |id| json!({ "transactional_id": id, "aborted": true });
        output::json(&aborted.into_iter().map(row).collect::<Vec<_>>())?;
    } else {
        for id in aborted {
            output::line(&format!("transaction of {id} aborted; its producer has to start again"))?;
        }
    }
    failed
}

/// The outcome of a transaction that was decided, but whose markers are not all written.
fn ending(state: &str) -> Option<&'static str> {
    match state {
        "PrepareCommit" => Some("committed"),
        "PrepareAbort" => Some("aborted"),
        _ => None,
    }
}

/// Does nothing to a producer that has no open transaction.
async fn abort_one(client: &mut Client, id: &str) -> Result<(), ClientError> {
    let described = client.describe_transaction(id).await?;
    if !described.is_open() {
        return Err(ClientError::Missing(format!("{id} has no open transaction")));
    }
    if let Some(how) = ending(&described.state) {
        return Err(ClientError::Missing(format!(
            "the transaction of {id} is already being {how}. That ends when all of its partitions have leaders"
        )));
    }
    client.abort_transaction(id).await
}
