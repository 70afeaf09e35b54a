//! Finds the position at which to resume a copy with other offsets, from its tables.

use std::time::Duration;

use tokio::time::Instant;
use vltava_client::{ClientError, EARLIEST, LATEST};
use vltava_findings::mirror::GROUP;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerId, Sequence};
use vltava_protocol::record::batch::BatchHeader;

use super::super::copy::fetch_at;
use super::super::environment::Client;
use super::super::rejection::CopyRejection;
use super::super::topics::TopicCopy;
use super::translate::between;
use super::{Table, Tables, Writer};
use crate::checkpoint::{Checkpoints, parse_saved};
use crate::{Clients, MirrorError};

/// How long another mirror may need for the batch that it is sending, and how often to check whether it has
/// arrived.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(3);
const ARRIVAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Tables {
    /// Sets the positions of a copy: what this mirror knows, or what an earlier one has saved.
    pub(in super::super) async fn resume(
        &self,
        (source, target): &mut Clients,
        copy: &mut TopicCopy,
        checkpoints: &Checkpoints,
    ) -> Result<Option<CopyRejection>, MirrorError> {
        self.producer.get_or_try_init(|| target.init_producer()).await?;
        let name = copy.name.clone();
        let partitions = copy.partitions();
        // The state of a deleted copy is obsolete.
        let is_kept = |writer: &Writer| {
            !copy.is_new && writer.target == copy.target.id && writer.table.topic == copy.source.id
        };
        self.writers.lock().retain(|tp, writer| tp.0 != name || is_kept(writer));
        let is_known = self.writers.lock().keys().any(|tp| tp.0 == name);
        if !is_known {
            self.owner.claim(target, &name).await?;
        }
        for partition in &partitions {
            let writer = self.writer(&(name.clone(), *partition));
            if writer.is_some_and(|writer| writer.pending.is_some()) {
                self.send(target, copy, *partition).await?;
            }
        }
        let saved = load_tables(target, copy, !is_known).await?;
        self.owner.check(target, &name).await?;
        let starts = source.list_offsets(&copy.source, &partitions, EARLIEST).await?;
        let ends = source.list_offsets(&copy.source, &partitions, LATEST).await?;
        let mut rejection = None;
        for (partition, (end, saved)) in saved {
            let tp = (name.clone(), partition);
            let writer = self.writer(&tp);
            let extent = checkpoints.partitions.get(&partition).map_or_default(|it| it.extent);
            let saved = saved.filter(|saved| saved.topic == copy.source.id);
            let known = writer.as_ref().map(|writer| writer.table.clone()).or(saved);
            let known = known.filter(|_| extent.has_records);
            let is_table_lost = extent.has_records && known.is_none();
            if is_table_lost && end > Offset::ZERO {
                return Ok(Some(CopyRejection::Foreign));
            }
            let start = starts.get(&partition).copied().unwrap_or_default();
            let mut table = known.unwrap_or_else(|| Table::new(copy.source.id, start));
            if !has_last_batch(target, copy, partition, &table, end).await? {
                // The table was saved before the batch was sent.
                if table.last().original <= extent.copied {
                    return Ok(Some(CopyRejection::CopyTruncated(partition)));
                }
                table.remove_last();
            }
            let last = table.last();
            if end < last.copy {
                return Ok(Some(CopyRejection::CopyTruncated(partition)));
            }
            // Producers have switched. That is fine if all that they wrote before is there.
            if end > last.copy {
                let until = ends.get(&partition).copied().unwrap_or_default();
                if between(source, &tp, last.original, until).await?.records > 0 {
                    rejection =
                        rejection.or(Some(CopyRejection::Diverged(partition, last.original)));
                }
            }
            let mut writer = Writer {
                table,
                target: copy.target.id,
                is_compacted: copy.is_compacted(),
                saved: Instant::now(),
                sequence: writer.map_or(Sequence(0), |writer| writer.sequence),
                pending: None,
            };
            if !is_table_lost {
                // A table is saved only before a batch, so it lacks the gap after its last one.
                writer.table.skip_to(extent.copied);
            }
            copy.positions.insert(partition, writer.table.last().original);
            // Positions before a divergence are still translated.
            self.writers.lock().insert(tp, writer);
        }
        Ok(rejection)
    }
}

/// Whether the last batch of a table is in the copy, which ends at `end`. The records of another client may
/// have taken its place.
async fn has_last_batch(
    target: &mut Client,
    copy: &TopicCopy,
    partition: PartitionIndex,
    table: &Table,
    end: Offset,
) -> Result<bool, ClientError> {
    let [.., before, last] = table.points[..] else { return Ok(true) };
    if end < last.copy || table.producer == ProducerId::NONE {
        return Ok(end >= last.copy);
    }
    let fetched = fetch_at(target, &copy.target, partition, before.copy).await?;
    // Retention may have deleted it.
    let Some(fetched) = fetched.first().filter(|it| it.error != ErrorCode::OffsetOutOfRange.code())
    else {
        return Ok(true);
    };
    ClientError::check(|| format!("{}-{partition}", copy.name), fetched.error, None)?;
    // The records there belong to an open transaction.
    let Ok(batch) = BatchHeader::parse(&fetched.batches) else { return Ok(false) };
    let may_be_compacted = batch.base_offset > before.copy || !batch.has_producer();
    Ok(batch.producer_id == table.producer || copy.is_compacted() && may_be_compacted)
}

/// Where the partitions of a copy end, and their tables as they were saved. After a takeover, the last
/// batch of the other mirror may be in flight.
async fn load_tables(
    target: &mut Client,
    copy: &TopicCopy,
    is_taken_over: bool,
) -> Result<Vec<(PartitionIndex, (Offset, Option<Table>))>, ClientError> {
    let begun = Instant::now();
    let partitions = copy.partitions();
    let asked = [(copy.name.clone(), partitions.clone())].into();
    loop {
        let known = target.committed(GROUP, Some(&asked)).await?;
        let ends = target.list_offsets(&copy.target, &partitions, LATEST).await?;
        let with_table = |(partition, end)| {
            let known = known.get(&(copy.name.clone(), partition));
            let metadata = known.map_or("", |known| &known.metadata);
            parse_saved("a table of offsets", metadata, Table::parse)
                .map(|it| (partition, (end, it)))
        };
        let saved = ends.into_iter().map(with_table).collect::<Result<Vec<_>, _>>()?;
        let is_in_flight = |(_, (end, table)): &(_, (Offset, Option<Table>))| {
            table.as_ref().is_some_and(|table| table.last().copy > *end)
        };
        if !is_taken_over || !saved.iter().any(is_in_flight) || begun.elapsed() > ARRIVAL_TIMEOUT {
            return Ok(saved);
        }
        tokio::time::sleep(ARRIVAL_POLL_INTERVAL).await;
    }
}
