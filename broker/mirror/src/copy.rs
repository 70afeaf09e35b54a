//! One step of a copy: fetch, check, save the checkpoints, append.

use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use vltava_client::{ClientError, ClusterTopic, EARLIEST, FetchedBatches};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp};
use vltava_protocol::record::batch::{BatchError, BatchHeader, split_batches, verify_crc};
use vltava_protocol::record::legacy::upgraded;
use vltava_protocol::record::plain::{MIRROR, cut, empty, is_lost, plain};
use vltava_protocol::record::record::Record;

use super::checkpoint::{Checkpoints, Observation};
use super::environment::{Client, now_ms, warn};
use super::rejection::CopyRejection;
use super::settings::Settings;
use super::topics::TopicCopy;
use super::{Clients, Clusters, MirrorError};

/// How often remote records are fetched before that fails, and how long each repeated fetch waits.
const DOWNLOAD_ATTEMPTS: usize = 60;
const DOWNLOAD_WAIT: Duration = Duration::from_millis(500);

/// What was fetched of a partition.
struct Fetched {
    partition: PartitionIndex,
    /// The position from which it was fetched.
    at: Offset,
    batches: CommittedBatches,
    /// Whether the offsets up to the end of `batches` are before the start of the original.
    is_deleted: bool,
    /// The last stable offset and the end of the original.
    stable: Offset,
    end: Offset,
}

/// Fetches once, and advances the positions of a copy or rejects it. Returns the partitions that wait for an
/// open transaction, or `None` if the copy must be verified again.
pub(super) async fn step(
    clusters: &Clusters,
    clients: &mut Clients,
    copy: &mut TopicCopy,
    checkpoints: &mut Checkpoints,
    wait: Duration,
) -> Result<Option<Vec<PartitionIndex>>, MirrorError> {
    let at_ms = now_ms();
    let responses = clients.0.fetch_batches(&copy.source, &copy.positions, wait).await?;
    let mut fetched = Vec::new();
    for response in &responses {
        fetched.push(read(&mut clients.0, copy, response).await);
    }
    let reviewed = copy.review(clusters, clients).await;
    // Any change of the topics also explains the errors.
    if !copy.is_unchanged(clients).await? {
        return Ok(None);
    }
    let fetched = fetched.into_iter().collect::<Result<Vec<_>, _>>()?;
    reviewed?;
    if fetched.iter().any(|it| it.batches.dense_from > it.at) {
        copy.read_settings(clients).await?;
    }
    let is_just_compared = std::mem::take(&mut copy.is_just_compared);
    if let Some(partition) = missed_tombstones(copy, checkpoints, &fetched, at_ms) {
        // A comparison of the keys may show that none was missed.
        if !is_just_compared {
            return Ok(None);
        }
        copy.reject(CopyRejection::Tombstones(partition));
        return Ok(Some(Vec::new()));
    }
    for Fetched { partition, batches, .. } in &fetched {
        let extent = &mut checkpoints.partitions.entry(*partition).or_default().extent;
        extent.fetched = extent.fetched.max(batches.end);
        extent.epoch = extent.epoch.max(batches.epoch);
        extent.has_records |= !batches.batches.is_empty();
    }
    checkpoints.save(&mut clients.1, &copy.name).await?;
    let mut undecided = Vec::new();
    for fetched in fetched {
        let partition = fetched.partition;
        let end = fetched.batches.end.max(fetched.at);
        if (Offset::ZERO..=end).contains(&fetched.stable) && end < fetched.end {
            undecided.push(partition);
        }
        if !write(clusters, &mut clients.1, copy, fetched).await? {
            if !clusters.is_outbound() {
                // What the copy has after its positions is not from these appends.
                for checkpoint in checkpoints.partitions.values_mut() {
                    checkpoint.extent.fetched = checkpoint.extent.copied;
                }
                checkpoints.save(&mut clients.1, &copy.name).await?;
            }
            return Ok(None);
        }
        copy.positions.insert(partition, end);
        checkpoints.partitions.entry(partition).or_default().extent.copied = end;
    }
    Ok(Some(undecided))
}

/// Fetches from one partition, for a caller that takes an empty result to mean that there are no records. A
/// broker also returns none while it downloads them, so this waits for those.
pub(super) async fn fetch_at(
    client: &mut Client,
    topic: &ClusterTopic,
    partition: PartitionIndex,
    at: Offset,
) -> Result<Vec<FetchedBatches>, ClientError> {
    let positions = [(partition, at)].into();
    let lacks_records =
        |it: &FetchedBatches| it.error == 0 && it.batches.is_empty() && at < it.stable;
    let fetched = client.fetch_batches(topic, &positions, Duration::ZERO).await?;
    // Kafka's compaction can leave no batch at the end of a log, but a tiered topic is never compacted.
    let is_complete = !fetched.iter().any(lacks_records);
    if is_complete || !Settings::describe(client, &topic.name).await?.is_tiered() {
        return Ok(fetched);
    }
    for _ in 0..DOWNLOAD_ATTEMPTS {
        let fetched = client.fetch_batches(topic, &positions, DOWNLOAD_WAIT).await?;
        if !fetched.iter().any(lacks_records) {
            return Ok(fetched);
        }
    }
    Err(ClientError::Rejected {
        what: format!("{}-{partition}", topic.name),
        code: ErrorCode::RequestTimedOut.code(),
        message: Some(format!("the broker has not read offset {at} from tiered storage in time")),
    })
}

async fn read(
    source: &mut Client,
    copy: &TopicCopy,
    response: &FetchedBatches,
) -> Result<Fetched, MirrorError> {
    let FetchedBatches { partition, stable, end, .. } = *response;
    let at = copy.positions.get(&partition).copied();
    let at = at.ok_or_else(|| unreadable(copy, partition, "it was not requested"))?;
    let is_deleted = response.error == ErrorCode::OffsetOutOfRange.code();
    let batches = if is_deleted {
        CommittedBatches::none_until(start_after(source, copy, partition, at).await?)
    } else {
        ClientError::check(|| format!("{}-{partition}", copy.name), response.error, None)?;
        committed(response).map_err(|reason| unreadable(copy, partition, &reason))?
    };
    Ok(Fetched { partition, at, batches, is_deleted, stable, end })
}

/// Notes the ends that a fetch at `at_ms` has returned. Finds a partition in which the offsets that it has
/// skipped may have had tombstones for records of the copy.
fn missed_tombstones(
    copy: &TopicCopy,
    checkpoints: &mut Checkpoints,
    fetched: &[Fetched],
    at_ms: i64,
) -> Option<PartitionIndex> {
    let now_ms = now_ms();
    let kept_ms = copy.settings.tombstones_kept_ms();
    for Fetched { partition, at, batches, is_deleted, stable, end } in fetched {
        let checkpoint = checkpoints.partitions.entry(*partition).or_default();
        let may_miss = if *is_deleted {
            checkpoint.extent.has_records
        } else {
            // Compaction ends at the last stable offset.
            let end = if *stable < Offset::ZERO { *end } else { *stable };
            let may_miss = checkpoint.may_miss_tombstones(now_ms, kept_ms);
            checkpoint.observe(Observation { end, at_ms, kept_ms });
            may_miss && batches.dense_from > *at
        };
        if may_miss && copy.is_compacted() {
            return Some(*partition);
        }
    }
    None
}

/// Returns `false` if the copy does not end at its position: another client has written to it.
async fn write(
    clusters: &Clusters,
    target: &mut Client,
    copy: &TopicCopy,
    Fetched { partition, at, batches, is_deleted, .. }: Fetched,
) -> Result<bool, MirrorError> {
    let end = batches.end;
    // This precedes the append, which may take effect even if it fails.
    for lost in &batches.lost {
        let name = &copy.name;
        let from = &clusters.source.name;
        let (first, last) = (lost.start, lost.end.previous());
        warn(&format!(
            "offsets {first} to {last} of {name}-{partition} were lost in the object store of {from}, and \
             are not copied"
        ));
    }
    let is_appended = if let Some(tables) = &clusters.tables {
        tables.append(target, copy, partition, &batches).await?
    } else if end > at {
        let plain = plain_batches(batches, at);
        let plain = plain.map_err(|reason| unreadable(copy, partition, &reason))?;
        append(target, copy, partition, plain).await?
    } else {
        true
    };
    if is_appended && is_deleted && at > Offset::ZERO {
        let name = &copy.name;
        let from = &clusters.source.name;
        let last = end.0 - 1;
        warn(&format!(
            "offsets {at} to {last} of {name}-{partition} were deleted in {from} before they were copied"
        ));
    } else if is_appended && is_deleted && !clusters.is_outbound() {
        // A new copy starts where the original does. If that is not allowed, it starts with empty batches.
        // Later deletions are not copied: emptying the old cluster must not empty the new one.
        let deleted = target.delete_records(&copy.target, &[(partition, end)].into()).await;
        if !matches!(deleted, Err(ClientError::Rejected { .. })) {
            deleted?;
        }
    }
    Ok(is_appended)
}

/// Appends plain batches at their own offsets. Returns `false` if the copy does not end where they
/// begin: batches of an earlier attempt have arrived late, or another client has written to it.
async fn append(
    target: &mut Client,
    copy: &TopicCopy,
    partition: PartitionIndex,
    batches: Bytes,
) -> Result<bool, ClientError> {
    match target.produce_batches(&copy.target, partition, batches, Some(MIRROR)).await {
        Err(ClientError::Rejected { code, .. }) if code == ErrorCode::OffsetOutOfRange.code() => {
            Ok(false)
        }
        done => done.map(|_| true),
    }
}

/// The start of the original, if it is after the end of the copy. Otherwise, they are not the same log.
async fn start_after(
    source: &mut Client,
    copy: &TopicCopy,
    partition: PartitionIndex,
    at: Offset,
) -> Result<Offset, MirrorError> {
    let starts = source.list_offsets(&copy.source, &[partition], EARLIEST).await?;
    match starts.get(&partition) {
        Some(start) if *start > at => Ok(*start),
        _ => Err(MirrorError::Failed(format!(
            "{}-{partition} ends before offset {at}, up to which it was copied: it was truncated, or is \
             another topic. To copy it again, delete the copy",
            copy.source.name
        ))),
    }
}

/// Empty batches for offsets without records.
fn gap(mut at: Offset, end: Offset) -> Bytes {
    let mut batches = BytesMut::new();
    while at < end {
        let batch = empty(at, LeaderEpoch(0), end);
        at = BatchHeader::parse(&batch).expect("just built").end_offset();
        batches.extend_from_slice(&batch);
    }
    batches.freeze()
}

/// Batches with records, without those of aborted transactions.
pub(super) struct CommittedBatches {
    pub(super) batches: Vec<(BatchHeader, Bytes)>,
    /// The offset after all that was fetched.
    pub(super) end: Offset,
    /// From here to `end`, no record was removed.
    pub(super) dense_from: Offset,
    /// The leader epoch of the last batch.
    epoch: LeaderEpoch,
    /// The offsets whose loss in the object store was accepted.
    lost: Vec<Range<Offset>>,
}

impl CommittedBatches {
    pub(super) fn none_until(end: Offset) -> Self {
        Self {
            batches: Vec::new(),
            end,
            dense_from: end,
            epoch: LeaderEpoch::NONE,
            lost: Vec::new(),
        }
    }
}

/// Removes markers and aborted transactions.
pub(super) fn committed(fetched: &FetchedBatches) -> Result<CommittedBatches, String> {
    let mut committed = CommittedBatches::none_until(Offset::ZERO);
    let mut aborted = fetched.aborted.clone();
    for batch in split_batches(&upgraded(&fetched.batches).map_err(|error| error.to_string())?) {
        let (header, batch) = match batch {
            Ok(whole) if verify_crc(&whole.1) => whole,
            Ok((header, _)) => {
                return Err(format!(
                    "the batch at offset {} has a wrong checksum",
                    header.base_offset
                ));
            }
            // The last batch may be cut off.
            Err(BatchError::Truncated { .. }) => break,
            // The topic went back to an old format. The next fetch begins there, and is converted.
            Err(BatchError::Magic(0 | 1)) if committed.end > Offset::ZERO => break,
            Err(error) => return Err(error.to_string()),
        };
        let is_of = |(producer, first): &(ProducerId, Offset)| {
            *producer == header.producer_id && *first <= header.base_offset
        };
        let is_aborted = header.attributes.is_transactional() && aborted.iter().any(is_of);
        if i64::from(header.record_count) < header.end_offset() - header.base_offset {
            committed.dense_from = header.end_offset();
        } else if header.base_offset > committed.end {
            committed.dense_from = header.base_offset;
        }
        (committed.end, committed.epoch) = (header.end_offset(), header.leader_epoch);
        if header.attributes.is_control() {
            aborted.retain(|transaction| !is_of(transaction));
        } else if is_lost(&header) {
            committed.lost.push(header.base_offset..header.end_offset());
        } else if !is_aborted && header.record_count > 0 {
            committed.batches.push((header, batch));
        }
    }
    Ok(committed)
}

/// Calls `take` for each record from `from` on, with its offset and timestamp.
pub(super) fn records_from(
    (header, batch): &(BatchHeader, Bytes),
    from: Offset,
    mut take: impl FnMut(Offset, Timestamp, &Record<'_>),
) -> Result<(), String> {
    for record in header.records(batch, &mut Vec::new()).map_err(|error| error.to_string())? {
        let record = record.map_err(|error| error.to_string())?;
        let offset = header.offset_of(record.offset_delta);
        if offset >= from {
            take(offset, header.timestamp_of(record.timestamp_delta), &record);
        }
    }
    Ok(())
}

/// Converts batches to plain ones that begin at `from` and have no gaps.
fn plain_batches(fetched: CommittedBatches, from: Offset) -> Result<Bytes, String> {
    let mut plain = Plain { at: from, open: None, out: BytesMut::new() };
    for (header, batch) in fetched.batches {
        if header.end_offset() > from {
            plain.add(header, batch)?;
        }
    }
    plain.close(fetched.end);
    Ok(plain.out.freeze())
}

fn unreadable(copy: &TopicCopy, partition: PartitionIndex, reason: &str) -> MirrorError {
    MirrorError::Failed(format!("{}-{partition}: {reason}", copy.source.name))
}

/// Collects plain batches. Each spans the offsets up to the next one.
struct Plain {
    /// The end of the last batch before the open one.
    at: Offset,
    open: Option<(BatchHeader, Bytes)>,
    out: BytesMut,
}

impl Plain {
    fn add(&mut self, mut header: BatchHeader, mut batch: Bytes) -> Result<(), String> {
        if header.base_offset < self.at && self.open.is_none() {
            batch = cut(&header, &batch, self.at).map_err(|error| error.to_string())?;
            header = BatchHeader::parse(&batch).map_err(|error| error.to_string())?;
        }
        self.close(header.base_offset);
        self.open = Some((header, batch));
        Ok(())
    }

    /// Ends the open batch, and fills what it cannot span.
    fn close(&mut self, until: Offset) {
        if let Some((header, batch)) = self.open.take() {
            let batch = plain(&header, &batch, until);
            self.at = BatchHeader::parse(&batch).expect("just built").end_offset();
            self.out.extend_from_slice(&batch);
        }
        self.out.extend_from_slice(&gap(self.at, until));
        self.at = self.at.max(until);
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
    use vltava_protocol::record::compression::Codec;

    use super::*;

    #[test]
    fn legacy_format_after_a_batch_is_deferred_to_the_next_fetch() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(7), None, Some(b"v"), &[]);
        let batch = builder.build(&BatchFields::default()).unwrap();
        let fetched = |magic: u8| {
            // All formats have their number at this place.
            let mut entry = [0; 100];
            entry[16] = magic;
            committed(&FetchedBatches {
                partition: PartitionIndex(0),
                error: 0,
                batches: [&batch[..], &entry[..]].concat().into(),
                aborted: Vec::new(),
                end: Offset(2),
                stable: Offset(2),
            })
        };
        for magic in [0, 1] {
            let fetched = fetched(magic).unwrap();
            assert_eq!((fetched.batches.len(), fetched.end), (1, Offset(1)));
        }
        assert!(fetched(3).is_err());
    }
}
