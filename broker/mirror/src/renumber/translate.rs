//! Translates the positions of groups. A result may be early, so that records are read again, but never late.

use vltava_client::{ClientError, EARLIEST};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Offset;

use super::super::copy::{CommittedBatches, committed, fetch_at, records_from};
use super::super::environment::Client;
use super::super::groups::TopicPartition;
use super::{Tables, Writer};

impl Tables {
    /// The offset of the copy that belongs to one of the original; `None` if the partition is not copied. If
    /// the table has no exact answer, it counts the records from the point before it, or up to the one after
    /// it.
    pub(in super::super) async fn translate(
        &self,
        source: &mut Client,
        tp: &TopicPartition,
        original: Offset,
    ) -> Result<Option<Offset>, ClientError> {
        let Some(Writer { table, is_compacted, .. }) = self.writer(tp) else { return Ok(None) };
        let (before, after) = table.around(original);
        let Some(after) = after.filter(|_| original > before.original) else {
            return Ok(Some(before.copy));
        };
        if before.has_no_gap_until(after) {
            return Ok(Some(before.copy + (original - before.original)));
        }
        let earlier = between(source, tp, before.original, original).await?;
        // At most so many records of the copy are between the position and the later point.
        let mut later = after.original - original;
        if earlier.unread > 0 && !is_compacted {
            let Counted { records, unread } = between(source, tp, original, after.original).await?;
            later = records + unread;
        }
        Ok(Some((before.copy + earlier.records).max(Offset(after.copy.0 - later))))
    }
}

/// What the original has between two offsets.
pub(super) struct Counted {
    pub records: i64,
    /// The number of offsets that cannot be read, because they were deleted.
    unread: i64,
}

pub(super) async fn between(
    source: &mut Client,
    (topic, partition): &TopicPartition,
    mut at: Offset,
    until: Offset,
) -> Result<Counted, ClientError> {
    let described = source.topic(topic, false).await?;
    let unreadable =
        |reason| ClientError::Records { topic: topic.clone(), partition: *partition, reason };
    let mut counted = Counted { records: 0, unread: 0 };
    while at < until {
        let fetched = fetch_at(source, &described, *partition, at).await?;
        let Some(fetched) = fetched.first() else { break };
        let end = if fetched.error == ErrorCode::OffsetOutOfRange.code() {
            let starts = source.list_offsets(&described, &[*partition], EARLIEST).await?;
            let start = starts.get(partition).map_or(at, |start| (*start).clamp(at, until));
            counted.unread += start - at;
            start
        } else {
            ClientError::check(|| format!("{topic}-{partition}"), fetched.error, None)?;
            let batches = committed(fetched).map_err(unreadable)?;
            counted.records += count(&batches, at, until).map_err(unreadable)?;
            batches.end
        };
        if end <= at {
            break;
        }
        at = end;
    }
    counted.unread += (until - at).max(0);
    Ok(counted)
}

/// The number of records between two offsets.
pub(super) fn count(
    fetched: &CommittedBatches,
    from: Offset,
    until: Offset,
) -> Result<i64, String> {
    let mut records = 0;
    for batch in &fetched.batches {
        let header = &batch.0;
        if header.base_offset >= from && header.end_offset() <= until {
            records += i64::from(header.record_count);
        } else if header.base_offset < until {
            records_from(batch, from, |offset, _, _| records += i64::from(offset < until))?;
        }
    }
    Ok(records)
}
