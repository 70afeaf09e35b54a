//! The [verified reads](vltava_storage::scan) of a partition. They block on the disk, and the partition
//! [handles](Partition::on_read_error) the damage that they find.

use std::ops::Range;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, ProducerId};
use vltava_protocol::record::{BatchHeader, Records};
use vltava_storage::log::ReadError;
use vltava_storage::read_view::ReadView;
use vltava_storage::scan::{Batch, Inflater, PageCache};

use super::Partition;

/// The bytes that a scan reads at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// The approximate size of the newest batches that form a sample.
const NEWEST_BYTES: u64 = 64 << 10;

impl Partition {
    /// Scans a range of a view of this partition, without displacing other data from the page cache.
    pub fn scan(
        &self,
        view: &ReadView,
        range: Range<Offset>,
    ) -> impl Iterator<Item = Result<Batch, ReadError>> {
        let scan = view.scan(range, CHUNK_BYTES, PageCache::Bypass);
        scan.map(move |batch| batch.inspect_err(|error| self.on_read_error(error)))
    }

    /// Calls `visit` with the records of each batch in `range` that [has data](Batch::has_data), for
    /// statistics. The sample ends at a read error, and lacks the batches that exceed the inflater's budget.
    /// It is empty if the range begins with remote records.
    pub fn sample(
        &self,
        range: Range<Offset>,
        inflater: &mut Inflater,
        visit: &mut dyn FnMut(&BatchHeader, Records<'_>),
    ) {
        let view = self.view().local();
        let partition = self.tp();
        for batch in self.scan(&view, range) {
            match batch {
                Ok(batch) if batch.has_data() => match inflater.records(&batch) {
                    Ok(records) => visit(&batch.header, records),
                    Err(error) => tracing::debug!(%partition, %error, "cannot sample a batch"),
                },
                Ok(_) => {}
                Err(error) => tracing::debug!(%partition, %error, "cannot read a sample"),
            }
        }
    }

    /// Takes a [sample](Self::sample) of the newest records.
    pub fn sample_newest(&self, visit: &mut dyn FnMut(&BatchHeader, Records<'_>)) {
        let view = self.view().local();
        let end = view.start_of_newest(1).next().min(view.high_watermark);
        if let Some(step) = view.step_back(end, NEWEST_BYTES) {
            self.sample(step.from..end, &mut Inflater::default(), visit);
        }
    }
}

/// The isolation level, which determines how far a consumer may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Up to the high watermark.
    ReadUncommitted,
    /// Up to the last stable offset.
    ReadCommitted,
}

impl Isolation {
    /// Like Kafka, treats any value other than 1 as `read_uncommitted`.
    pub fn from_wire(level: i8) -> Self {
        if level == 1 { Self::ReadCommitted } else { Self::ReadUncommitted }
    }

    /// The offset at which reads end.
    pub fn limit(self, view: &ReadView) -> Offset {
        match self {
            Self::ReadUncommitted => view.high_watermark,
            Self::ReadCommitted => view.last_stable_offset,
        }
    }

    /// Reads a [chunk](ReadView::chunk) from `from` up to the limit. Only `ReadUncommitted` returns aborted
    /// records.
    pub fn read(
        self,
        partition: &Partition,
        view: &ReadView,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let chunk = view.chunk(from..self.limit(view), bytes_max, PageCache::Fill);
        let chunk = chunk.inspect_err(|error| partition.on_read_error(error))?;
        Ok(match self {
            Self::ReadUncommitted => chunk.with_aborted(),
            Self::ReadCommitted => chunk.without_aborted(),
        })
    }
}

/// Reads a [chunk](ReadView::chunk) from `from` up to the last stable offset,
/// [without aborted records](vltava_storage::scan::Chunk::without_aborted).
pub fn read_verified(
    partition: &Partition,
    view: &ReadView,
    from: Offset,
    bytes_max: usize,
) -> Result<Vec<Bytes>, ReadError> {
    Isolation::ReadCommitted.read(partition, view, from, bytes_max)
}

/// The open transactions of a partition: their producers, and the offsets of their first records.
pub fn open_transactions(partition: &Partition, view: &ReadView) -> Vec<(ProducerId, Offset)> {
    if view.last_stable_offset == view.high_watermark {
        return Vec::new();
    }
    let producers = partition.producers().into_iter();
    producers.filter_map(|state| Some((state.producer, state.transaction?))).collect()
}

/// Why consumers that see only committed transactions do not get a batch: its transaction is `aborted`, or
/// `undecided`.
pub fn hidden(batch: &Batch, open: &[(ProducerId, Offset)]) -> Option<&'static str> {
    let header = &batch.header;
    let is_open = |(producer, first_offset): &(ProducerId, Offset)| {
        *producer == header.producer_id && *first_offset <= header.base_offset
    };
    if batch.is_aborted {
        Some("aborted")
    } else if header.attributes.is_transactional() && open.iter().any(is_open) {
        Some("undecided")
    } else {
        None
    }
}
