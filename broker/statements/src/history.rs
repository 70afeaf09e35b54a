//! Finds the records that a statement has read, and that cannot be read again.
//!
//! The results of a statement outlive the records of its inputs. If its state is dropped or computed again,
//! what those records have contributed is lost. Only the start of a log shows that: compaction leaves it
//! where it is, and in a tiered topic it is the start of the remote records.
//!
//! **Invariant:** a loss is never understated. What is not known counts as a loss.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use vltava_access::Access;
use vltava_base::tasks::spawn_blocking;
use vltava_client::StartOffset;
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{InputStart, Statement};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
use vltava_sql::{Plan, ast};
use vltava_streams::Start;

use super::catalog::SqlCatalog;
use super::{SqlAccess, system};

/// How long the partitions of a statement's inputs may be unavailable. An election is shorter.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(5);
/// The most partitions that are asked at a time.
const ASKED_MAX: usize = 32;

/// The records of one input that a statement may have read, and that would not be read again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loss {
    /// The topic. `None` if the caller may not see it.
    pub input: Option<String>,
    pub lost: Lost,
}

/// How many records are lost. A number counts offsets, so it includes transaction markers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lost {
    /// This many have been deleted since the statement's state began.
    Expired(i64),
    /// This many have been deleted, but the statement is too old to know where it began.
    MaybeRead(i64),
    /// The option `start` of the new statement skips this many.
    Skipped(i64),
    /// All of them: the topic does not exist.
    Deleted,
    /// All of the earlier topic with this name.
    Recreated,
    /// This partition is unavailable.
    Unknown(PartitionIndex),
}

impl Loss {
    /// Describes it in a sentence about the statement `name`.
    pub fn note(&self, name: &str) -> String {
        let Some(input) = &self.input else {
            return format!(
                "{name} may have read records of an input that you may not see, and that cannot be read \
                 again."
            );
        };
        let records = |count| format!("up to {count} record{}", if count == 1 { "" } else { "s" });
        match self.lost {
            Lost::Expired(count) => {
                format!("{name} has read {} of {input} that cannot be read again.", records(count))
            }
            Lost::MaybeRead(count) => format!(
                "{name} may have read {} of {input} that cannot be read again; it was created before \
                 release 1.2, so its first offsets are not known.",
                records(count)
            ),
            Lost::Skipped(count) => {
                format!(
                    "{name} has read {} of {input} that the option start skips.",
                    records(count)
                )
            }
            Lost::Deleted => format!("{name} has read {input}, which was deleted."),
            Lost::Recreated => {
                format!("{name} has read an earlier topic {input}, which was deleted.")
            }
            Lost::Unknown(index) => format!(
                "{name} may have read records that cannot be read again: {input}-{index} is unavailable."
            ),
        }
    }
}

impl SqlAccess<'_> {
    /// The records that are in the results of a statement, and that `successor` would not read. Without a
    /// successor, those that no statement can read. It is empty if the result is a stream, which has no
    /// history. It waits for unavailable partitions for a few seconds.
    pub async fn lost_history(
        self,
        statement: &Arc<Statement>,
        successor: Option<&Plan>,
    ) -> Vec<Loss> {
        let uses = &statement.uses;
        if uses.table.is_none() && uses.starts.is_empty() {
            return Vec::new();
        }
        let access = system(self.node());
        let image = self.node().metadata.image();
        let deadline = Instant::now() + UNAVAILABLE_MAX;
        let mut all = BTreeMap::new();
        for input in uses.reads.keys() {
            let began = uses.starts.get(input);
            let start = successor.map_or(Start::Beginning, |plan| start_in(plan, input));
            let lost = match image.topic(input) {
                Some(topic) => lost_of(
                    began,
                    topic.id,
                    start,
                    &first_offsets(&access, topic, start, deadline).await,
                ),
                None => began.is_none_or(|it| !it.follows_deletion).then_some(Lost::Deleted),
            };
            all.extend(lost.map(|lost| (input.clone(), lost)));
        }
        let is_expiry = |it: &Lost| matches!(it, Lost::Expired(_) | Lost::MaybeRead(_));
        if all.values().any(is_expiry) {
            for (input, since) in inputs_within_retention(access.clone(), statement).await {
                if let Some(topic) = image.topic(&input)
                    && all.get(&input).is_some_and(is_expiry)
                    && lacks_only_older(&access, topic, uses.starts.get(&input), since, deadline)
                        .await
                {
                    all.remove(&input);
                }
            }
        }
        let metadata = self.metadata();
        let is_visible = |input: &String| {
            metadata.sees_text(statement)
                && metadata.may(Operation::Describe, Resource::Topic(input.as_str().into()))
        };
        let loss = |(input, lost)| Loss { input: Some(input).filter(is_visible), lost };
        all.into_iter().map(loss).collect()
    }

    /// Where a new statement will begin, if its result has a history and the cluster can store that. An
    /// unavailable partition gets the offset 0, which can only overstate a loss.
    pub(super) async fn input_starts(self, plan: &Plan) -> BTreeMap<String, InputStart> {
        let image = self.node().metadata.image();
        let mut starts = BTreeMap::new();
        if !plan.writes.is_table || image.version < ClusterVersion::V7 {
            return starts;
        }
        let access = system(self.node());
        let deadline = Instant::now() + UNAVAILABLE_MAX;
        for input in &plan.reads {
            let Some(topic) = image.topic(&input.topic) else { continue };
            let first = first_offsets(&access, topic, start_in(plan, &input.topic), deadline).await;
            let mut offsets: Vec<_> = first.iter().map(|it| it.unwrap_or(Offset::ZERO)).collect();
            while offsets.pop_if(|last| *last == Offset::ZERO).is_some() {}
            let start = InputStart {
                id: topic.id,
                offsets,
                follows_deletion: input.is_table,
                is_plain_stream: plan.reads_as_plain_stream(&input.topic),
            };
            starts.insert(input.topic.clone(), start);
        }
        starts
    }
}

/// Why a materialized view stops at these offsets, which were deleted before it read them. `None` if they
/// were deleted before it was created: a new task may not have known that.
pub(super) fn reason_to_stop(
    name: &str,
    statement: &Statement,
    tp: &TopicPartition,
    unread: Range<Offset>,
) -> Option<String> {
    let TopicPartition { topic, partition } = tp;
    let began = statement.uses.starts.get(topic.as_str());
    let began = began.and_then(|it| it.offsets.get(partition.0 as usize));
    let (first, last) = (unread.start, unread.end.previous());
    began.is_none_or(|began| *began < unread.end).then(|| {
        format!(
            "the offsets {first} to {last} of {tp} were deleted before the view read them; to skip the \
             deleted records of all partitions and keep its rows, run `vltava pipeline pause {name}`, \
             `vltava group reset-offsets {name} --all-topics --to-current --execute` and `vltava pipeline \
             resume {name}`; to compute it from the remaining records, which loses its history, use \
             `CREATE OR REPLACE MATERIALIZED VIEW`"
        )
    })
}

/// Where a plan begins to read a topic.
fn start_in(plan: &Plan, topic: &str) -> Start {
    let is_stream = plan.reads.iter().any(|input| input.topic == topic && !input.is_table);
    if is_stream { plan.start() } else { Start::Beginning }
}

/// Compares where a statement began in a topic with the `first` offsets from `start` on.
fn lost_of(
    began: Option<&InputStart>,
    id: TopicId,
    start: Start,
    first: &[Option<Offset>],
) -> Option<Lost> {
    let offsets = match began {
        Some(began) if began.id == id => &began.offsets[..],
        Some(began) if !began.follows_deletion => return Some(Lost::Recreated),
        _ => &[],
    };
    let mut count = 0_i64;
    for (index, first) in first.iter().enumerate() {
        let Some(first) = first else { return Some(Lost::Unknown(PartitionIndex(index as i32))) };
        let began = offsets.get(index).copied().unwrap_or(Offset::ZERO);
        count = count.saturating_add((first.0 - began.0).max(0));
    }
    match (start, began) {
        _ if count == 0 => None,
        (Start::End | Start::Time(_), _) => Some(Lost::Skipped(count)),
        (Start::Beginning, Some(_)) => Some(Lost::Expired(count)),
        (Start::Beginning, None) => Some(Lost::MaybeRead(count)),
    }
}

/// Whether each partition that has lost records since a statement began still has one from before `since`.
/// The settings alone do not show that: a client can delete records, and retention may have been shorter.
async fn lacks_only_older(
    access: &Access,
    topic: &TopicImage,
    began: Option<&InputStart>,
    since: Timestamp,
    deadline: Instant,
) -> bool {
    // In this order, a deletion between the two requests can only overstate a loss.
    let needed = first_offsets(access, topic, Start::Time(since), deadline).await;
    let first = first_offsets(access, topic, Start::Beginning, deadline).await;
    let unless_older = |(first, needed): (Option<Offset>, Option<Offset>)| {
        if first? < needed? { Some(Offset::ZERO) } else { first }
    };
    let first: Vec<_> = first.into_iter().zip(needed).map(unless_older).collect();
    lost_of(began, topic.id, Start::Beginning, &first).is_none()
}

/// The offset at which a reader from `start` would begin in each partition; `None` if that is unavailable.
async fn first_offsets(
    access: &Access,
    topic: &TopicImage,
    start: Start,
    deadline: Instant,
) -> Vec<Option<Offset>> {
    let id = topic.id;
    let ask = |index: i32| async move {
        let asked = async {
            let mut attempts = access.read_attempts(deadline);
            loop {
                let first = first_offset(access, id, PartitionIndex(index), start).await;
                if first.is_ok() || !attempts.retry_read().await {
                    return first.ok();
                }
            }
        };
        timeout_at(deadline, asked).await.ok().flatten()
    };
    stream::iter(0..topic.partitions.len() as i32).map(ask).buffered(ASKED_MAX).collect().await
}

async fn first_offset(
    access: &Access,
    id: TopicId,
    index: PartitionIndex,
    start: Start,
) -> Result<Offset, ErrorCode> {
    let topic = access.topic(Operation::Read, id)?;
    Ok(match start {
        // Only the leader responds to a read at the end. A follower may not know of a deletion yet.
        Start::Beginning => {
            Offset(topic.read(index, StartOffset::Latest, Duration::ZERO).await?.log_start_offset)
        }
        Start::End => topic.find_offset(index, None).await?.offset,
        Start::Time(time) => topic.find_offset(index, Some(time)).await?.offset,
    })
}

/// The inputs of which a statement needs only records that retention keeps, because it has a condition such
/// as `_time > now() - INTERVAL '1 hour'`. Each has the oldest time that is needed. The statement's query has
/// the same result, and knows which records it can skip.
async fn inputs_within_retention(
    access: Access,
    statement: &Arc<Statement>,
) -> Vec<(String, Timestamp)> {
    let Ok(catalog) = SqlCatalog::of_stored(access.clone(), statement).await else {
        return Vec::new();
    };
    let statement = statement.clone();
    let find = move || {
        let parsed = vltava_sql::parse(&statement.text).ok()?;
        let [ast::Statement::CreatePipeline(create)] = &parsed[..] else { return None };
        let now = access.clock().now();
        let plan = Plan::of_query(&create.query, false, now, &catalog).ok()?;
        let kept = |input: &String| {
            let since = plan.since(input)?;
            let config = access.topic(Operation::Read, input.as_str()).ok()?.config().ok()?;
            let is_kept = config.retention_bytes < 0 && now.0 - since.0 < config.retention_ms;
            is_kept.then(|| (input.clone(), since))
        };
        Some(plan.reads.iter().filter_map(|input| kept(&input.topic)).collect())
    };
    spawn_blocking(find).await.ok().flatten().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_is_counted_from_where_the_statement_began() {
        let [own, other] = [1, 2].map(TopicId::from_bits);
        let stream = InputStart {
            id: own,
            offsets: vec![Offset(5)],
            follows_deletion: false,
            is_plain_stream: true,
        };
        let table = InputStart { follows_deletion: true, ..stream.clone() };
        for (began, id, first, expected) in [
            (Some(&stream), own, [Some(5), Some(0)], None),
            (Some(&stream), own, [Some(2), Some(3)], Some(Lost::Expired(3))),
            (Some(&stream), own, [Some(9), Some(3)], Some(Lost::Expired(7))),
            (Some(&stream), own, [Some(5), None], Some(Lost::Unknown(PartitionIndex(1)))),
            (Some(&stream), other, [Some(0), Some(0)], Some(Lost::Recreated)),
            (Some(&table), other, [Some(0), Some(0)], None),
            (Some(&table), other, [Some(2), Some(0)], Some(Lost::Expired(2))),
            (None, own, [Some(0), Some(0)], None),
            (None, own, [Some(5), Some(1)], Some(Lost::MaybeRead(6))),
        ] {
            let first = first.map(|it| it.map(Offset));
            assert_eq!(
                lost_of(began, id, Start::Beginning, &first),
                expected,
                "{began:?} {first:?}"
            );
        }
    }
}
