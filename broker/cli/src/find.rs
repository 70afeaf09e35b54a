//! `vltava find`: searches records. Each broker searches its own partitions, and sends only the matches.

use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::Value;
use vltava_findings::text::plural;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;

use super::{CommandError, output};
use crate::admin::{get, locate, percent_encoded, read};

/// How long each request searches.
const BUDGET_MS: u64 = 5_000;
const TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes of a value that are printed.
const VALUE_BYTES: usize = 4_096;

/// `vltava find`.
#[derive(Debug, Args)]
#[command(
    after_help = "The newest records are printed first. The search ignores case, except in a \
regular expression, which is written between slashes. Records with a schema are searched and shown as JSON.

Examples:
  vltava find order-132278
  vltava find '/order-13[0-9]{4}/' --header source=web
  vltava find --key order-132278 --topic orders --since 2h
  vltava find 4bf92f3577b34da6 --since 30m --json"
)]
pub struct FindArgs {
    /// Text to search for in keys, values and headers.
    #[arg(required_unless_present_any = ["key", "header", "topic"])]
    text: Option<String>,
    /// Search for records with exactly this key.
    #[arg(long)]
    key: Option<String>,
    /// Search for records with this header, as NAME or NAME=VALUE.
    #[arg(long)]
    header: Option<String>,
    /// Search only this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Search only recent records, such as the last 90s, 30m, 2h or 7d.
    #[arg(long, value_name = "TIME", value_parser = time::short_duration_ms)]
    since: Option<i64>,
    /// Also download and search the records that are only in the object store.
    #[arg(long)]
    remote: bool,
    /// Stop after this many records.
    #[arg(long, visible_alias = "max", value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=500))]
    limit: u16,
    /// Admin listener of any broker. It searches the whole cluster. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    admin: String,
    /// Print JSON, one record per line.
    #[arg(long)]
    json: bool,
}

/// The response to one request.
#[derive(Deserialize)]
struct Found {
    /// Each is a [`Match`]. `--json` prints them with all their fields.
    matches: Vec<Value>,
    scanned_records: u64,
    reached_ms: Option<i64>,
    ended: Ended,
    leaderless: u64,
    #[serde(default)]
    lacks_schemas: bool,
    has_damage: bool,
    #[serde(default)]
    skips_remote: bool,
}

/// Why the search of one request ended.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Ended {
    All,
    Limit,
    Time,
}

/// A record that was found.
#[derive(Deserialize)]
struct Match {
    topic: String,
    partition: i32,
    offset: i64,
    time_ms: i64,
    key: Option<String>,
    value: Option<String>,
    /// `aborted` or `undecided`, if consumers with `read_committed` do not get the record.
    transaction: Option<String>,
}

/// Searches until enough records were found, or all were searched.
pub async fn run(args: FindArgs) -> Result<(), CommandError> {
    let since = args.since.map(|ms| ms.to_string());
    let remote = args.remote.then(|| "true".to_owned());
    let given = [
        ("text", &args.text),
        ("key", &args.key),
        ("header", &args.header),
        ("topic", &args.topic),
        ("since", &since),
        ("remote", &remote),
    ];
    let given = given.into_iter().filter_map(|(name, value)| {
        value.as_ref().map(|value| format!("&{name}={}", percent_encoded(value)))
    });
    let query = format!("budget={BUDGET_MS}&bytes={VALUE_BYTES}{}", given.collect::<String>());
    let mut printed = 0;
    let mut searched = 0;
    let mut skips_remote = false;
    let mut to = String::new();
    let mut lacks_schemas = false;
    let mut has_damage = false;
    let mut seen = std::collections::HashSet::new();
    loop {
        let path = format!("/console/api/search?{query}{to}&limit={}", args.limit);
        let response = get(&args.admin, &path, TIMEOUT).await?;
        let found = read::<Found>(&args.admin, &response)?;
        searched += found.scanned_records;
        lacks_schemas |= found.lacks_schemas;
        has_damage |= found.has_damage;
        skips_remote |= found.skips_remote;
        for json in found.matches {
            let record = Match::deserialize(&json).map_err(CommandError::failed)?;
            // The next request overlaps with what this one has searched.
            let position = (record.topic.clone(), record.partition, record.offset);
            if printed < args.limit && seen.insert(position) {
                if args.json {
                    output::json_line(&json)?;
                } else {
                    print(record)?;
                }
                printed += 1;
            }
        }
        match found.reached_ms {
            Some(reached_ms) if found.ended == Ended::Time && printed < args.limit => {
                eprintln!(
                    "Searched {}, back to {}.",
                    plural(searched, "record"),
                    time::show(Timestamp(reached_ms))
                );
                let further = format!("&to={reached_ms}");
                if std::mem::replace(&mut to, further) == to {
                    let reason = "cannot search further back: the search makes no progress";
                    return Err(CommandError::failed(reason));
                }
            }
            _ if found.leaderless > 0 => {
                let partitions = plural(found.leaderless, "partition");
                let error = format!("not searched: {partitions} without a leader that responds");
                return Err(CommandError::Failed(error));
            }
            _ => break,
        }
    }
    if skips_remote {
        eprintln!("Records in the object store were not searched. Add --remote to search them.");
    }
    if has_damage {
        let reason =
            "not all records were searched: a log is damaged or unreadable; see vltava doctor";
        return Err(CommandError::failed(reason));
    }
    if lacks_schemas {
        let reason =
            "some records were only searched as bytes: the schema registry does not respond";
        return Err(CommandError::failed(reason));
    }
    if printed == 0 {
        return Err(CommandError::Failed(format!("no match in {}", plural(searched, "record"))));
    }
    Ok(())
}

fn print(record: Match) -> Result<(), CommandError> {
    let Match { topic, partition, offset, time_ms, key, value, transaction } = record;
    let at = time::show(Timestamp(time_ms));
    let (key, value) = (key.unwrap_or_default(), value.unwrap_or_default());
    let note = transaction.map_or_default(|state| format!(" ({state})"));
    output::line(&format!("{at} {topic}-{partition}:{offset} {key} {value}{note}"))
}
