//! Finds the position at which to resume a copy that has the same offsets as its original. Also checks that
//! the two have not diverged: both clusters may have received records of their own in the meantime.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use vltava_client::{Client, ClientError, ClusterTopic, EARLIEST, LATEST};
use vltava_findings::mirror::{GROUP, MirrorState};
use vltava_metadata::time;
use vltava_node::clock::Clock;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

use super::Clusters;
use super::copy::{committed, records_from};
use super::progress::TopicProgress;
use super::topics::{Refusal, Refused, TopicCopy};
use crate::CommandError;

/// The factor by which the search goes further back if there are no records to compare.
const STEP_GROWTH: i64 = 32;

/// Sets the positions of a copy, and finds the partitions that must not be copied. Returns whether the
/// copy has records that the original lacks, because producers have switched.
///
/// `own` is what this mirror knows of the copy. That is newer than what it has reported to the target.
pub(super) async fn resume(
    clusters: &Clusters,
    source: &mut Client,
    target: &mut Client,
    copy: &mut TopicCopy,
    own: Option<&TopicProgress>,
) -> Result<bool, CommandError> {
    let partitions = copy.partitions();
    let ends = target.list_offsets(&copy.target, &partitions, LATEST).await?;
    if ends.values().all(|end| *end == Offset::ZERO) {
        return Ok(false);
    }
    let asked = [(copy.name.clone(), partitions.clone())].into();
    let saved = target.committed(GROUP, Some(&asked)).await?;
    let state = saved.get(&(copy.name.clone(), PartitionIndex(0)));
    let state = state.and_then(|it| serde_json::from_str::<MirrorState>(&it.metadata).ok());
    let own_ms = own.map_or(0, |own| own.copied_ms);
    let state = state.map(|state| MirrorState { at_ms: state.at_ms.max(own_ms), ..state });
    let originals = source.list_offsets(&copy.source, &partitions, LATEST).await?;
    let is_behind =
        originals.iter().any(|(partition, original)| ends.get(partition) < Some(original));
    // A mirror that has just copied missed no tombstones, however briefly they are kept.
    let was_stopped = own.is_none_or(|own| own.problem.is_some());
    if let Some(state) = state.filter(|state| !state.topic.is_empty())
        && let Some(reason) = stale(clusters, copy, &state, is_behind && was_stopped)
    {
        (copy.of, copy.copied_ms) = (state.topic, state.at_ms);
        copy.positions.clear();
        let refused = Refused { at: Offset::ZERO, reason };
        copy.refused =
            partitions.into_iter().map(|partition| (partition, refused.clone())).collect();
        return Ok(true);
    }
    let is_in_use = ends.iter().any(|(partition, end)| originals.get(partition) < Some(end));
    for (partition, end) in ends {
        // If producers have switched to the copy, it is longer.
        let end = originals.get(&partition).map_or(end, |original| *original.min(&end));
        let saved = saved.get(&(copy.name.clone(), partition)).map(|saved| saved.offset);
        let saved = saved.max(own.and_then(|own| own.copied.get(&partition).copied()));
        let mut pair = Pair { source, target, copy, partition };
        let is_copy = match pair.is_same_before(end).await? {
            Some(is_same) => is_same,
            // Retention may have deleted all that was copied.
            None => saved.is_some() || !pair.has_copied_records(end).await?,
        };
        if is_copy {
            // The last records of a compacted topic prove little, because each side may lack some.
            let unknown = saved.unwrap_or(if pair.copy.is_compacted { Offset::ZERO } else { end });
            match pair.check(unknown.min(end), end).await? {
                Checked::Until(at) => drop(copy.positions.insert(partition, at)),
                Checked::Lacks(at) => copy.refuse(clusters, partition, Refusal::Diverged(at)),
            }
            continue;
        }
        let divergence = match saved.filter(|saved| *saved <= end) {
            Some(saved) if pair.is_same_before(saved).await? == Some(false) => None,
            saved => pair.divergence(saved.unwrap_or_default(), end).await?,
        };
        copy.refuse(clusters, partition, divergence.map_or(Refusal::Foreign, Refusal::Diverged));
    }
    Ok(is_in_use)
}

/// Why a copy with this saved state cannot be resumed, if it cannot.
fn stale(
    clusters: &Clusters,
    copy: &TopicCopy,
    state: &MirrorState,
    is_behind: bool,
) -> Option<String> {
    let (name, from, to) = (&copy.name, clusters.source_name(), clusters.target_name());
    if state.topic != copy.source.id.to_string() {
        let what = if state.from == from {
            format!("{name} was deleted and created again in {from}")
        } else {
            format!("{name} in {to} is a copy of another topic, from {}", state.from)
        };
        return Some(format!("{what}. To copy the topic from {from}, delete the copy in {to}"));
    }
    let kept_ms = copy.setting("delete.retention.ms")?;
    let stopped_ms = Clock::default().now().0 - state.at_ms;
    (copy.is_compacted && is_behind && stopped_ms > kept_ms).then(|| {
        let since = time::show(Timestamp(state.at_ms));
        format!(
            "{name} is compacted, and was not copied since {since}. The tombstones of keys that were deleted \
             meanwhile may be gone, so the copy would keep these keys. To copy the topic again, delete the \
             copy in {to}"
        )
    })
}

/// A record without its headers.
type Content = (Timestamp, Option<Vec<u8>>, Option<Vec<u8>>);

/// The records of some offsets.
struct Part {
    start: Offset,
    end: Offset,
    records: BTreeMap<Offset, Content>,
}

/// The result of comparing some offsets.
struct Compared {
    /// Up to where both were read.
    end: Offset,
    /// The number of records that are in both.
    same: usize,
    /// The first offset at which they differ.
    differs: Option<Offset>,
}

/// Whether the copy has the records of the original.
enum Checked {
    /// It has those before this offset.
    Until(Offset),
    /// It lacks the one at this offset.
    Lacks(Offset),
}

/// A partition and its copy.
struct Pair<'a> {
    source: &'a mut Client,
    target: &'a mut Client,
    copy: &'a TopicCopy,
    partition: PartitionIndex,
}

impl Pair<'_> {
    /// Whether the last records before `end` are the same. Searches further back if there is nothing to
    /// compare, and returns `None` if there is nothing at all.
    async fn is_same_before(&mut self, end: Offset) -> Result<Option<bool>, CommandError> {
        let (mut from, mut step) = (end, 1);
        while from > Offset::ZERO {
            from = Offset((end.0 - step).max(0));
            let Compared { same, differs, .. } = self.compare(from, end).await?;
            if differs.is_some() || same > 0 {
                return Ok(Some(differs.is_none()));
            }
            step = step.saturating_mul(STEP_GROWTH);
        }
        Ok(None)
    }

    /// Checks offsets that the mirror is not known to have written. A transaction in the copy that is aborted
    /// or open takes offsets, but shows no records. Compaction only explains that a record is missing if a
    /// later one has its key.
    async fn check(&mut self, mut at: Offset, end: Offset) -> Result<Checked, CommandError> {
        let mut missing = HashMap::new();
        while at < end {
            let original = part(self.source, &self.copy.source, self.partition, at, end).await?;
            if original.end <= at {
                break;
            }
            let copied = part(self.target, &self.copy.target, self.partition, at, end).await?;
            // At an open transaction, the copy shows nothing more.
            at = if copied.end > at { original.end.min(copied.end) } else { original.end };
            for (offset, (_, key, _)) in original.records.range(..at) {
                let is_there = *offset < copied.start || copied.records.contains_key(offset);
                if !is_there && !self.copy.is_compacted {
                    return Ok(Checked::Lacks(*offset));
                }
                // Compaction removes records without a key.
                let Some(key) = key else { continue };
                if is_there {
                    missing.remove(key);
                } else {
                    missing.insert(key.clone(), *offset);
                }
            }
        }
        Ok(missing.into_values().min().map_or(Checked::Until(at), Checked::Lacks))
    }

    /// Whether there are records in the copy before `end`.
    async fn has_copied_records(&mut self, end: Offset) -> Result<bool, CommandError> {
        let mut at = Offset::ZERO;
        while at < end {
            let part = part(self.target, &self.copy.target, self.partition, at, end).await?;
            if !part.records.is_empty() {
                return Ok(true);
            }
            if part.end <= at {
                break;
            }
            at = part.end;
        }
        Ok(false)
    }

    /// The first offset from `at` on at which the two differ. `None` if no record before it is the same.
    async fn divergence(
        &mut self,
        mut at: Offset,
        end: Offset,
    ) -> Result<Option<Offset>, CommandError> {
        let mut has_same = at > Offset::ZERO;
        while at < end {
            let compared = self.compare(at, end).await?;
            has_same |= compared.same > 0;
            if compared.differs.is_some() || compared.end <= at {
                return Ok(compared.differs.filter(|_| has_same));
            }
            at = compared.end;
        }
        Ok(None)
    }

    /// Compares the offsets from the batch at `from` on, as far as one fetch reaches.
    async fn compare(&mut self, from: Offset, end: Offset) -> Result<Compared, CommandError> {
        let original = part(self.source, &self.copy.source, self.partition, from, end).await?;
        let copied = part(self.target, &self.copy.target, self.partition, from, end).await?;
        let (start, end) = (original.start.max(copied.start), original.end.min(copied.end));
        let mut compared = Compared { end, same: 0, differs: None };
        if start >= end {
            return Ok(compared);
        }
        let (mut originals, mut copies) =
            (original.records.range(start..end), copied.records.range(start..end));
        let (mut left, mut right) = (originals.next(), copies.next());
        while let Some(offset) = left.iter().chain(&right).map(|(offset, _)| **offset).min() {
            let is_here = |it: &Option<(&Offset, &Content)>| it.is_some_and(|it| *it.0 == offset);
            let (in_original, in_copy) = (is_here(&left), is_here(&right));
            if in_original && in_copy && left == right {
                compared.same += 1;
            } else if in_original && in_copy || !self.copy.is_compacted {
                compared.differs = Some(offset);
                return Ok(compared);
            }
            left = if in_original { originals.next() } else { left };
            right = if in_copy { copies.next() } else { right };
        }
        Ok(compared)
    }
}

/// Fetches the committed records from the batch at `from` on, or from the start of the log.
async fn part(
    client: &mut Client,
    topic: &ClusterTopic,
    partition: PartitionIndex,
    mut from: Offset,
    until: Offset,
) -> Result<Part, CommandError> {
    let unreadable = |reason| CommandError::Failed(format!("{}-{partition}: {reason}", topic.name));
    loop {
        let fetched =
            client.fetch_batches(topic, &[(partition, from)].into(), Duration::ZERO).await?;
        let mut part = Part { start: from, end: until, records: BTreeMap::new() };
        let Some(fetched) = fetched.first() else { return Ok(part) };
        if fetched.error == ErrorCode::OffsetOutOfRange.code() {
            let starts = client.list_offsets(topic, &[partition], EARLIEST).await?;
            match starts.get(&partition) {
                Some(start) if *start > from && *start < until => {
                    from = *start;
                    continue;
                }
                _ => return Ok(Part { start: until, ..part }),
            }
        }
        ClientError::check(|| format!("{}-{partition}", topic.name), fetched.error, None)?;
        let batches = committed(fetched).map_err(unreadable)?;
        part.end = batches.end.max(from).min(until);
        for batch in &batches.batches {
            records_from(batch, from, |offset, timestamp, record| {
                if offset < until {
                    let bytes = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
                    part.records
                        .insert(offset, (timestamp, bytes(record.key), bytes(record.value)));
                }
            })
            .map_err(unreadable)?;
        }
        return Ok(part);
    }
}
