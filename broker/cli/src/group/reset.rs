//! `vltava group reset-offsets`: changes where a group continues.
//!
//! The rules are in [`vltava_client::group::reset`], and nothing changes without `--execute`. Unlike with
//! Kafka's tool, the group may have members. They start again from the new offsets. It may also be a share
//! group, which then discards the state of its unfinished records.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use serde::Serialize;
use vltava_base::clock::Clock;
use vltava_client::admin::Resource;
use vltava_client::group::Committed;
use vltava_client::group::protocol::Partitions;
use vltava_client::group::reset::{LogBounds, SHARE_GROUP_WARNING, Target};
use vltava_client::group::share::SHARE;
use vltava_client::{Client, ClientError, EARLIEST, LATEST};
use vltava_coordinator::group::OF_PIPELINE;
use vltava_coordinator::group::pipelines::{OF_RESET, PROTECTED_REASON, is_own_repartition};
use vltava_findings::text::plural;
use vltava_metadata::time;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

use super::position::{or_dash, topics_of};
use super::scope::{Scope, resolve};
use super::with_advice;
use crate::progress::Progress;
use crate::{ClientArgs, CommandError, output};

const PARTITIONS_PER_REQUEST: usize = 1_000;

/// `vltava group reset-offsets`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true)))]
#[command(group(ArgGroup::new("scope").required(true).multiple(true)))]
pub struct ResetArgs {
    /// Name of the group.
    group: String,
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    target: TargetArgs,
    /// Read the offsets from this file.
    #[arg(long, value_name = "FILE", groups = ["target", "scope"])]
    #[arg(conflicts_with_all = ["scopes", "all_topics"])]
    from_file: Option<PathBuf>,
    /// Apply the new offsets.
    #[arg(long, conflicts_with = "dry_run")]
    execute: bool,
    /// Only show the new offsets. This is the default.
    #[arg(long)]
    dry_run: bool,
    /// Print the new offsets as a file for --from-file.
    #[arg(long, conflicts_with = "json")]
    export: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct ScopeArgs {
    /// A topic, or some of its partitions, such as rivers:0,2. Can be repeated.
    #[arg(long = "topic", value_name = "TOPIC[:N,N]", group = "scope")]
    scopes: Vec<Scope>,
    /// All partitions for which the group has committed offsets.
    #[arg(long, group = "scope", conflicts_with = "scopes")]
    all_topics: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    /// Start with the first record.
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// Skip all existing records.
    #[arg(long, group = "target")]
    to_latest: bool,
    /// Keep the committed offsets; skip all existing records where there is none.
    #[arg(long, group = "target")]
    to_current: bool,
    /// Start at this offset.
    #[arg(long, value_name = "N", group = "target", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,
    /// Move the committed offsets forward by N records, or back if N is negative.
    #[arg(long, value_name = "N", group = "target", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Start with the first record at or after this time.
    #[arg(long, value_name = "YYYY-MM-DDThh:mm:ss", group = "target", value_parser = time::datetime)]
    to_datetime: Option<Timestamp>,
    /// Start with the first record that is at most this old, such as PT1H30M.
    #[arg(long, value_name = "PnDTnHnMnS", group = "target", value_parser = time::duration_ms)]
    by_duration: Option<i64>,
}

impl TargetArgs {
    pub(crate) fn is_earliest(&self) -> bool {
        self.to_earliest
    }

    fn target(&self, now: Timestamp) -> Target {
        if self.to_earliest {
            Target::Earliest
        } else if self.to_latest {
            Target::Latest
        } else {
            let target = self.to_offset.map(Target::Offset).or(self.shift_by.map(Target::Shift));
            target.or(self.time(now).map(Target::Time)).unwrap_or(Target::Current)
        }
    }

    /// The time before which records are skipped, if the target is a time or the end.
    pub(crate) fn time(&self, now: Timestamp) -> Option<Timestamp> {
        let ago_ms = self.by_duration.or(self.to_latest.then_some(0));
        self.to_datetime.or(ago_ms.map(|ago_ms| Timestamp(now.0.saturating_sub(ago_ms))))
    }
}

type TopicPartition = (String, PartitionIndex);

/// The new offset of one partition.
pub(crate) struct Reset {
    tp: TopicPartition,
    before: Option<Offset>,
    after: Offset,
    note: String,
}

impl Reset {
    fn is_back(&self) -> bool {
        self.before.is_some_and(|before| self.after < before)
    }

    /// The topic, if the new offset is after the first record that its partition ever had.
    pub(crate) fn skipped_topic(&self) -> Option<&str> {
        (self.after > Offset::ZERO).then_some(&self.tp.0)
    }
}

pub(super) async fn run(args: ResetArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let (is_new, is_share_group) = match client.describe_group(&args.group).await {
        Err(ClientError::Missing(_)) => (true, has_share_settings(&mut client, &args.group).await?),
        described => (false, described?.kind == SHARE),
    };
    let committed = if is_new && is_share_group {
        BTreeMap::new()
    } else if is_share_group {
        let offsets = client.share_offsets(&args.group).await?.into_iter();
        offsets.map(|(tp, offset)| (tp, offset.committed())).collect()
    } else {
        client.committed(&args.group, None).await?
    };
    let targets = targets(&mut client, &args, &committed).await?;
    let resets = plan(&mut client, &args.group, targets, &committed).await?;
    // The start of a share group is only a part of its state, which a reset to that start would discard.
    // The offset of a pipeline can be behind its state, so a reset to that offset would move it back.
    let is_kept = |reset: &Reset| {
        let before = committed.get(&reset.tp).filter(|_| args.target.to_current);
        before.is_some_and(|it| {
            is_share_group || it.metadata == OF_PIPELINE && it.offset == reset.after
        })
    };
    let changed = || resets.iter().filter(|reset| !is_kept(reset));
    if is_share_group && changed().any(|reset| reset.before.is_some()) {
        output::warn(SHARE_GROUP_WARNING);
    }
    // The coordinator checks this too, but not for a dry run, and not if it runs a release before 1.2.
    let is_protected = committed.keys().any(|(topic, _)| is_own_repartition(&args.group, topic));
    if is_protected && !is_share_group && resets.iter().any(Reset::is_back) {
        return Err(CommandError::Failed(format!("group {}: {PROTECTED_REASON}", args.group)));
    }
    if args.execute {
        // In one request: members that start again must find all offsets.
        let offsets = changed().map(|reset| (reset.tp.clone(), reset.after)).collect();
        let restarted = if is_share_group {
            client.restart_share_group(&args.group, &offsets).await
        } else {
            client.restart_from(&args.group, &offsets).await
        };
        restarted.map_err(with_advice)?;
    }
    print(&args, &resets)
}

/// Whether a group that does not exist yet is meant to be a share group. False if its settings cannot be
/// read.
async fn has_share_settings(client: &mut Client, group: &str) -> Result<bool, ClientError> {
    let described = client.describe_configs(&[Resource::Group(group.to_owned())]).await?;
    let mut entries = described.into_iter().flatten().flatten();
    Ok(entries.any(|entry| entry.is_set && entry.name.starts_with("share.")))
}

/// Where a topic is read from after a reset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum ReadFrom {
    /// From where the user wants.
    #[default]
    Target,
    /// From the committed offset, so that nothing is read twice.
    Committed,
    Beginning,
}

/// Plans the reset of whole topics, without changing anything.
pub(crate) async fn plan_all(
    client: &mut Client,
    group: &str,
    topics: &BTreeMap<String, ReadFrom>,
    args: &TargetArgs,
) -> Result<Vec<Reset>, CommandError> {
    check_inactive(client, group).await?;
    let committed = client.committed(group, None).await?;
    let wanted = args.target(Clock::default().now());
    let mut targets = HashMap::new();
    for (name, from) in topics {
        let target = match from {
            ReadFrom::Beginning => Target::Earliest,
            ReadFrom::Committed => Target::Current,
            ReadFrom::Target => wanted,
        };
        for partition in client.topic(name, false).await?.partitions {
            targets.insert((name.clone(), partition.index), target);
        }
    }
    plan(client, group, targets, &committed).await
}

/// Rejects a group with members. A missing one is fine, as the reset creates it.
async fn check_inactive(client: &mut Client, group: &str) -> Result<(), CommandError> {
    match client.describe_group(group).await {
        Err(ClientError::Missing(_)) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(described) if described.is_inactive() => Ok(()),
        Ok(described) => Err(CommandError::Failed(format!(
            "group {group} is {} and has {}: stop all members before you reset offsets",
            described.state,
            plural(described.members.len(), "member")
        ))),
    }
}

/// The target of each partition.
async fn targets(
    client: &mut Client,
    args: &ResetArgs,
    committed: &BTreeMap<TopicPartition, Committed>,
) -> Result<HashMap<TopicPartition, Target>, CommandError> {
    if let Some(path) = &args.from_file {
        let text = std::fs::read_to_string(path)
            .map_err(|error| CommandError::Io { what: path.display().to_string(), error })?;
        let lines = read_plan(&text, &args.group)
            .map_err(|wrong| CommandError::Failed(format!("{}: {wrong}", path.display())))?;
        return Ok(lines.into_iter().map(|(tp, offset)| (tp, Target::Offset(offset))).collect());
    }
    let tps: Vec<TopicPartition> = if args.scope.all_topics {
        committed.keys().cloned().collect()
    } else {
        let of_topic = |(topic, partitions): (String, Vec<PartitionIndex>)| {
            partitions.into_iter().map(move |index| (topic.clone(), index))
        };
        resolve(client, &args.scope.scopes).await?.into_iter().flat_map(of_topic).collect()
    };
    if tps.is_empty() {
        let nothing = format!("group {} has no committed offsets", args.group);
        return Err(CommandError::Failed(nothing));
    }
    let target = args.target.target(Clock::default().now());
    Ok(tps.into_iter().map(|tp| (tp, target)).collect())
}

/// Parses lines `topic,partition,offset` or `group,topic,partition,offset`, and skips those of other groups.
fn read_plan(text: &str, group: &str) -> Result<HashMap<TopicPartition, i64>, String> {
    let mut plan = HashMap::new();
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let wrong = || format!("line {number}: expected topic,partition,offset");
        let unquoted = |field: &str| field.trim().trim_matches('"').to_owned();
        // From the right, because the name of a group may contain commas.
        let mut fields = line.rsplitn(4, ',').map(unquoted);
        let mut field = || fields.next().ok_or_else(wrong);
        let (offset, partition, topic) = (field()?, field()?, field()?);
        if fields.next().is_some_and(|named| named != group) {
            continue;
        }
        let partition: i32 = partition.parse().map_err(|_| wrong())?;
        let offset: i64 = offset.parse().map_err(|_| wrong())?;
        if plan.insert((topic, PartitionIndex(partition)), offset).is_some() {
            return Err(format!("line {number}: duplicate partition"));
        }
    }
    if plan.is_empty() { Err(format!("no offsets for group {group}")) } else { Ok(plan) }
}

/// Looks up the new offset of each partition.
async fn plan(
    client: &mut Client,
    group: &str,
    targets: HashMap<TopicPartition, Target>,
    committed: &BTreeMap<TopicPartition, Committed>,
) -> Result<Vec<Reset>, CommandError> {
    let mut wanted = Partitions::new();
    for (topic, partition) in targets.keys() {
        wanted.entry(topic.clone()).or_default().push(*partition);
    }
    let mut progress = Progress::items(targets.len() as u64, "partitions looked up");
    let topics = topics_of(client, wanted.keys()).await?;
    let mut resets = Vec::new();
    for (name, mut partitions) in wanted {
        partitions.sort_unstable();
        let missing = || ClientError::Missing(format!("topic {name} does not exist"));
        let topic = topics.get(&name).ok_or_else(missing)?;
        for partitions in partitions.chunks(PARTITIONS_PER_REQUEST) {
            let starts = client.list_offsets(topic, partitions, EARLIEST).await?;
            let ends = client.list_offsets(topic, partitions, LATEST).await?;
            let mut found = BTreeMap::new();
            for &partition in partitions {
                let tp = (name.clone(), partition);
                if let Target::Time(time) = targets[&tp] {
                    // One command has one time for all partitions.
                    if found.is_empty() {
                        found = client.list_offsets(topic, partitions, time.0).await?;
                    }
                }
                let at_time = found.get(&partition).copied().filter(|found| found.0 >= 0);
                let log = LogBounds { start: starts[&partition], end: ends[&partition], at_time };
                let before = committed.get(&tp).map(|committed| committed.offset);
                let Some((after, note)) = targets[&tp].resolve(before, log) else {
                    return Err(CommandError::Failed(format!(
                        "group {group} has no committed offset for {name}-{partition} to shift"
                    )));
                };
                resets.push(Reset { tp, before, after, note });
            }
            progress.add(partitions.len() as u64);
        }
    }
    Ok(resets)
}

/// Commits the new offsets of a pipeline. They may move back, so the caller must then delete its state.
pub(crate) async fn execute(
    client: &mut Client,
    group: &str,
    resets: &[Reset],
) -> Result<(), CommandError> {
    let mut progress = Progress::items(resets.len() as u64, "partitions reset");
    for resets in resets.chunks(PARTITIONS_PER_REQUEST) {
        let noted = |reset: &Reset| (reset.tp.clone(), (reset.after, OF_RESET.to_owned()));
        let offsets = resets.iter().map(noted).collect();
        client.set_noted_offsets(group, &offsets).await.map_err(with_advice)?;
        progress.add(resets.len() as u64);
    }
    Ok(())
}

fn print(args: &ResetArgs, resets: &[Reset]) -> Result<(), CommandError> {
    if args.export {
        for Reset { tp: (topic, partition), after, .. } in resets {
            output::line(&format!("{topic},{partition},{after}"))?;
        }
        return Ok(());
    }
    if args.client.json {
        return output::json(&ResetJson {
            group: &args.group,
            executed: args.execute,
            offsets: as_json(resets),
        });
    }
    table(resets)?;
    if args.execute {
        return Ok(());
    }
    output::line("nothing was changed: --execute applies the new offsets")
}

/// The JSON of `vltava group reset-offsets`.
#[derive(Serialize)]
struct ResetJson<'a> {
    group: &'a str,
    executed: bool,
    offsets: Vec<OffsetJson<'a>>,
}

/// A [`Reset`] in JSON.
#[derive(Serialize)]
pub(crate) struct OffsetJson<'a> {
    topic: &'a str,
    partition: i32,
    before: Option<i64>,
    after: i64,
    note: Option<&'a str>,
}

pub(crate) fn as_json(resets: &[Reset]) -> Vec<OffsetJson<'_>> {
    let offsets = resets.iter().map(|reset| OffsetJson {
        topic: &reset.tp.0,
        partition: reset.tp.1.0,
        before: reset.before.map(|before| before.0),
        after: reset.after.0,
        note: Some(reset.note.as_str()).filter(|note| !note.is_empty()),
    });
    offsets.collect()
}

pub(crate) fn table(resets: &[Reset]) -> Result<(), CommandError> {
    let row = |reset: &Reset| {
        vec![
            reset.tp.0.clone(),
            reset.tp.1.to_string(),
            or_dash(reset.before),
            reset.after.to_string(),
            reset.note.clone(),
        ]
    };
    let header = ["TOPIC", "PARTITION", "BEFORE", "AFTER", ""];
    output::table(&header, resets.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_parsed() {
        let check = |text: &str, expected: Result<&[(&str, i32, i64)], &str>| {
            let read = read_plan(text, "g").map(|plan| {
                let lines = plan
                    .into_iter()
                    .map(|((topic, partition), offset)| (topic, partition.0, offset));
                let mut lines: Vec<_> = lines.collect();
                lines.sort_unstable();
                lines
            });
            let read = read.as_ref().map(|plan| {
                plan.iter().map(|(topic, p, offset)| (topic.as_str(), *p, *offset)).collect()
            });
            let expected: Result<Vec<_>, _> = expected.map(<[_]>::to_vec);
            assert_eq!(read.map_err(String::as_str), expected, "{text}");
        };
        check("t,0,5\n\"u\", 1 ,7\n\n", Ok(&[("t", 0, 5), ("u", 1, 7)]));
        check("g,t,0,5\nother,t,0,9\n", Ok(&[("t", 0, 5)]));
        check("other,t,0,9\n", Err("no offsets for group g"));
        check("t,0\n", Err("line 1: expected topic,partition,offset"));
        check("t,0,1\nt,0,soon\n", Err("line 2: expected topic,partition,offset"));
        check("t,0,1\nt,0,2\n", Err("line 2: duplicate partition"));
    }
}
