//! Reads the newest records of a topic.

use std::collections::BTreeMap;
use std::time::Duration;

use vltava_client::{Client, ClientError, ConsumedRecord, StartOffset};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

use crate::skipped::start_of_newest;

/// The records exist already, so a Fetch has nothing to wait for.
const FETCH_WAIT: Duration = Duration::from_millis(100);

/// At most `count` committed records, the oldest first. Those of one partition keep their order.
pub(super) async fn records(
    client: &mut Client,
    name: &str,
    count: usize,
) -> Result<Vec<ConsumedRecord>, ClientError> {
    // Markers, aborted records and compaction leave offsets without a record.
    let mut span = count as i64;
    loop {
        let (records, is_all) = within(client, name, span, count).await?;
        if is_all || records.len() == count {
            return Ok(records);
        }
        span = span.saturating_mul(8);
    }
}

/// The newest `count` records among the last `span` offsets of each partition, and whether those were all
/// offsets.
async fn within(
    client: &mut Client,
    name: &str,
    span: i64,
    count: usize,
) -> Result<(Vec<ConsumedRecord>, bool), ClientError> {
    let mut topic = client.topic(name, false).await?;
    let partitions: Vec<_> = topic.partitions.iter().map(|partition| partition.index).collect();
    let mut positions = client.start_offsets(&topic, &partitions, StartOffset::Earliest).await?;
    let ends = client.start_offsets(&topic, &partitions, StartOffset::Latest).await?;
    let end = |partition: &PartitionIndex| ends.get(partition).copied().unwrap_or(Offset(0));
    let mut is_all = true;
    for (partition, position) in &mut positions {
        let from =
            start_of_newest(client, &topic, *partition, *position..end(partition), span, *position)
                .await?;
        is_all &= from <= *position;
        *position = from.max(*position);
    }
    let mut newest = Newest::default();
    loop {
        positions.retain(|partition, position| *position < end(partition));
        if positions.is_empty() {
            return Ok((newest.records.into_iter().map(|(_, record)| record).collect(), is_all));
        }
        let mut consumed =
            client.fetch_with_retries(&mut topic, &mut positions, FETCH_WAIT).await?;
        consumed.records.retain(|record| record.offset < end(&record.partition));
        newest.add(consumed.records, count);
        // The rest of these is in an open transaction, or was deleted meanwhile.
        for partition in consumed.blocked.iter().chain(&consumed.out_of_range) {
            positions.remove(partition);
        }
    }
}

/// Merges partitions by time.
#[derive(Default)]
struct Newest {
    /// Each with the greatest timestamp of its partition so far, which never decreases.
    records: Vec<(Timestamp, ConsumedRecord)>,
    times: BTreeMap<PartitionIndex, Timestamp>,
}

impl Newest {
    fn add(&mut self, records: Vec<ConsumedRecord>, count: usize) {
        for record in records {
            let time = self.times.entry(record.partition).or_insert(record.timestamp);
            *time = record.timestamp.max(*time);
            self.records.push((*time, record));
        }
        self.records
            .sort_unstable_by_key(|(time, record)| (*time, record.partition, record.offset));
        self.records.drain(..self.records.len().saturating_sub(count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_merged_by_time_and_keep_their_order() {
        let record = |(partition, offset, time)| ConsumedRecord {
            partition: PartitionIndex(partition),
            offset: Offset(offset),
            timestamp: Timestamp(time),
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let mut newest = Newest::default();
        newest.add([(0, 0, 1), (0, 1, 9), (0, 2, 2)].map(record).into(), 3);
        newest.add([(1, 0, 3), (1, 1, 5)].map(record).into(), 3);
        let times: Vec<_> = newest.records.iter().map(|(_, record)| record.timestamp.0).collect();
        assert_eq!(times, [5, 9, 2]);
    }
}
