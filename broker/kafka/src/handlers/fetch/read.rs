//! Reading one partition for a Fetch, and the size limit that all partitions share.

use tracing::warn;
use vltava_access::Access;
use vltava_node::partition::committed::Isolation;
use vltava_node::partition::{Leadership, Partition};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset};
use vltava_storage::log::ReadError;
use vltava_storage::read_view::{AbortedTransaction, ReadView};
use vltava_storage::slice::LogSlice;

use crate::connection::Part;
use crate::handlers::downloads::Downloads;
use crate::sessions::fetch::PartitionFetch;

/// Runs of batches of at least this size are sent from the file to the socket. Shorter ones are written
/// together with their neighbors. Over loopback, the extra call pays off from this size on.
const FILE_BYTES_MIN: usize = 128 << 10;

/// What a client may do with a batch without records.
#[derive(Clone, Copy, Debug)]
pub(super) enum EmptyBatches {
    Passes,
    Repeats,
    Fails,
}

/// The byte budget of a response, spent in the order of its partitions (`ReplicaManager.readFromLog`). The
/// first partition that has records returns at least one batch, whatever the limits. Later ones return only
/// what fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Budget {
    left: usize,
    at_least_one: bool,
}

impl Budget {
    /// For a response without records.
    pub(super) const NONE: Self = Self { left: 0, at_least_one: false };

    pub(super) fn new(max_bytes: usize) -> Self {
        Self { left: max_bytes, at_least_one: true }
    }

    /// The maximum size for the next partition, and whether its first batch may exceed it.
    fn grant(&self, partition_max_bytes: i32) -> (usize, bool) {
        let most = usize::try_from(partition_max_bytes).unwrap_or(0);
        (most.min(self.left), self.at_least_one)
    }

    /// Subtracts the bytes that a partition returned. A client may fetch skipped offsets in every request, so
    /// they do not count as the first batch if they fit. A large batch would otherwise never be returned.
    fn spend(&mut self, bytes: usize, is_only_skipped: bool) {
        if bytes > self.left || (bytes > 0 && !is_only_skipped) {
            self.at_least_one = false;
        }
        self.left = self.left.saturating_sub(bytes);
    }
}

/// Where the records at the fetch offset are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tier {
    Local,
    /// In a remote segment for which the request does not wait.
    Remote,
    Downloading,
    /// In a remote segment whose download has failed.
    Failed,
}

/// The result for one partition.
#[derive(Debug)]
pub(super) struct PartitionRead {
    pub(super) code: ErrorCode,
    pub(super) high_watermark: Offset,
    pub(super) last_stable_offset: Offset,
    pub(super) log_start_offset: Offset,
    /// The epoch and offset at which the client's log diverges from this one.
    pub(super) diverging: Option<(LeaderEpoch, Offset)>,
    /// A replica in sync that is closer to the client (KIP-392).
    pub(super) preferred_read_replica: Option<NodeId>,
    /// The offset is beyond the end of this follower's log, so only the leader can decide whether it exists.
    pub(super) is_behind: bool,
    /// The slices only skip offsets, so they do not end the wait for records.
    pub(super) is_only_skipped: bool,
    pub(super) tier: Tier,
    /// The aborted transactions among the records, for a consumer that skips them.
    pub(super) aborted: Option<Vec<AbortedTransaction>>,
    /// The total size of the slices.
    pub(super) bytes: usize,
    slices: Vec<LogSlice>,
}

impl PartitionRead {
    /// An error without data.
    pub(super) fn failed(code: ErrorCode) -> Self {
        Self {
            code,
            high_watermark: Offset::NONE,
            last_stable_offset: Offset::NONE,
            log_start_offset: Offset::NONE,
            diverging: None,
            preferred_read_replica: None,
            is_behind: false,
            is_only_skipped: false,
            tier: Tier::Local,
            aborted: None,
            bytes: 0,
            slices: Vec::new(),
        }
    }

    /// Whether the response must be sent at once: because of an error other than a failed download, a
    /// diverging epoch, or a preferred replica.
    pub(super) fn is_urgent(&self) -> bool {
        self.code != ErrorCode::None && self.tier != Tier::Failed
            || self.diverging.is_some()
            || self.preferred_read_replica.is_some()
    }

    /// Whether all data can be read without waiting for a disk: it was written recently or is in the page
    /// cache. Pages that are evicted between this check and the write to the socket delay that write, like a
    /// slow client.
    pub(super) fn is_in_memory(&self) -> bool {
        self.slices.iter().all(|slice| slice.is_recent() || slice.is_cached())
    }

    /// Loads all data into memory. Blocks. Data that cannot be read must not be accessed through the memory
    /// map: a disk error there raises a signal that kills the process.
    pub(super) fn warm(&mut self, partition: &Partition) {
        let mut cold = self.slices.iter().filter(|slice| !slice.is_recent());
        if let Err(error) = cold.try_for_each(LogSlice::prefault) {
            let error = ReadError::from(error);
            partition.on_read_error(&error);
            *self = Self::failed(storage_failed(&error));
        }
    }

    /// Takes the runs of batches. If that fails, this becomes a failed read.
    pub(super) fn take_runs(&mut self) -> Vec<Part> {
        let part = |slice: LogSlice| {
            // Mapped bytes would keep a whole cache file for as long as the client does not read them.
            if slice.len() >= FILE_BYTES_MIN || slice.is_remote() {
                Ok(Part::File(slice))
            } else {
                slice.bytes().map(Part::Mapped)
            }
        };
        let runs: Result<Vec<Part>, _> =
            std::mem::take(&mut self.slices).into_iter().map(part).collect();
        runs.unwrap_or_else(|error| {
            *self = Self::failed(storage_failed(&error.into()));
            Vec::new()
        })
    }
}

/// The consumer that reads (KIP-392).
pub(super) struct Reader<'a> {
    pub(super) access: &'a Access,
    /// Whether the client supports reading from followers.
    pub(super) knows_followers: bool,
    /// The client's rack.
    pub(super) rack: Option<&'a str>,
    pub(super) empty_batches: EmptyBatches,
    /// `None` while the client exceeds its quota.
    pub(super) downloads: Option<&'a Downloads>,
}

impl Reader<'_> {
    /// Whether this replica may serve the client.
    fn check(&self, leadership: Leadership, believed: LeaderEpoch) -> Result<(), ErrorCode> {
        match leadership.check(believed) {
            Err(ErrorCode::NotLeaderOrFollower)
                if self.knows_followers && leadership.leader.is_some() =>
            {
                Ok(())
            }
            checked => checked,
        }
    }

    fn preferred_read_replica(&self, partition: &Partition) -> Option<NodeId> {
        self.access.preferred_read_replica(partition, self.rack?)
    }

    /// Starts the download that `read` needs, and returns the result for the time being.
    fn download(
        &self,
        partition: &Partition,
        offset: Offset,
        read: PartitionRead,
    ) -> PartitionRead {
        let Some(downloads) = self.downloads else { return read };
        downloads.start(self.access, partition, offset);
        if let Some(code) = downloads.error(partition) {
            PartitionRead { tier: Tier::Failed, ..PartitionRead::failed(code) }
        } else {
            PartitionRead { tier: Tier::Downloading, ..read }
        }
    }
}

/// Reads a partition within the budget.
pub(super) fn read(
    partition: &Partition,
    fetch: &PartitionFetch,
    reader: &Reader<'_>,
    isolation: Isolation,
    budget: &mut Budget,
) -> PartitionRead {
    let leadership = partition.leadership();
    if let Err(code) = reader.check(leadership, fetch.current_leader_epoch) {
        return PartitionRead::failed(code);
    }
    let view = partition.view();
    let is_behind = !leadership.is_leader && fetch.fetch_offset > view.log_end_offset;
    let mut read = PartitionRead {
        code: ErrorCode::None,
        high_watermark: view.high_watermark,
        last_stable_offset: view.last_stable_offset,
        log_start_offset: view.log_start_offset,
        diverging: None,
        preferred_read_replica: reader.preferred_read_replica(partition),
        is_behind,
        is_only_skipped: false,
        tier: if fetch.fetch_offset < view.local_start() { Tier::Remote } else { Tier::Local },
        aborted: (isolation == Isolation::ReadCommitted).then(Vec::new),
        bytes: 0,
        slices: Vec::new(),
    };
    if is_behind {
        return read;
    }
    if fetch.last_fetched_epoch != LeaderEpoch::NONE {
        match divergence(partition, fetch, &view) {
            Ok(None) => {}
            Ok(diverging) => return PartitionRead { diverging, ..read },
            Err(code) => return PartitionRead::failed(code),
        }
    }
    if read.preferred_read_replica.is_some() {
        return read;
    }
    let (most, at_least_one) = budget.grant(fetch.max_bytes);
    let from = fetch.fetch_offset;
    let limit = isolation.limit(&view);
    let is_in_empty_object = read.tier == Tier::Remote
        && view.remote.find(from).is_some_and(|segment| segment.max_timestamp.0 < 0);
    let slices = match reader.empty_batches {
        // A large aborted transaction leaves many such objects. librdkafka reports an error after ten
        // responses with only empty batches, so this waits for the download of the next records.
        EmptyBatches::Passes if is_in_empty_object => view
            .after_empty_batches(from..limit)
            .and_then(|_| view.read(from, limit, most, at_least_one)),
        EmptyBatches::Passes => view.read(from, limit, most, at_least_one),
        EmptyBatches::Repeats => view.end_of_skipped(from..limit).and_then(|next| {
            read.is_only_skipped = next.is_some_and(|next| next >= limit);
            match next {
                Some(next) if at_least_one && next < limit => {
                    view.read(from, next + 1, usize::MAX, true)
                }
                _ => view.read(from, limit, most, at_least_one),
            }
        }),
        EmptyBatches::Fails => view
            .after_empty_batches(from..limit)
            .and_then(|range| view.read(range.start, range.end, most, at_least_one)),
    };
    match slices {
        Ok(slices) => {
            read.bytes = slices.iter().map(LogSlice::len).sum();
            if isolation == Isolation::ReadCommitted && read.bytes > 0 {
                read.aborted = Some(view.aborted(fetch.fetch_offset, &slices));
            }
            read.slices = slices;
            budget.spend(read.bytes, read.is_only_skipped);
            read
        }
        // The replica was removed from this node during the read, along with its files.
        Err(_) if partition.is_retired() => PartitionRead::failed(ErrorCode::NotLeaderOrFollower),
        Err(ReadError::Remote { offset }) => reader.download(partition, offset, read),
        Err(ReadError::OffsetOutOfRange { .. }) => {
            PartitionRead::failed(ErrorCode::OffsetOutOfRange)
        }
        // Clients report this error to the user, whereas they retry forever on the other one.
        Err(error @ ReadError::Damaged { .. }) => {
            warn!(partition = %partition.tp(), offset = %fetch.fetch_offset, %error, "damaged");
            partition.on_damaged_records(&error.to_string());
            PartitionRead::failed(ErrorCode::CorruptMessage)
        }
        Err(error) => {
            partition.on_read_error(&error);
            PartitionRead::failed(storage_failed(&error))
        }
    }
}

/// The bytes available from the client's offset on, up to its limit for the partition.
pub(super) fn available(
    partition: &Partition,
    fetch: &PartitionFetch,
    isolation: Isolation,
) -> usize {
    let view = partition.view();
    let most = usize::try_from(fetch.max_bytes).unwrap_or(0);
    let all = view.read(fetch.fetch_offset, isolation.limit(&view), usize::MAX, true);
    all.map_or(0, |slices| slices.iter().map(LogSlice::len).sum::<usize>().min(most))
}

/// The point at which the client's log diverges from this one, if any (KIP-595, `Partition.readRecords`).
fn divergence(
    partition: &Partition,
    fetch: &PartitionFetch,
    view: &ReadView,
) -> Result<Option<(LeaderEpoch, Offset)>, ErrorCode> {
    let (epoch, end) = partition.end_offset_for_epoch(fetch.last_fetched_epoch);
    let is_known = epoch != LeaderEpoch::NONE && end != Offset::NONE;
    if !is_known || fetch.fetch_offset < view.log_start_offset {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    let parts = epoch < fetch.last_fetched_epoch || end < fetch.fetch_offset;
    Ok(parts.then_some((epoch, end)))
}

/// The client refreshes its metadata and retries. By then there may be another leader, or the log start may
/// have moved past a segment that was deleted during the read.
fn storage_failed(error: &ReadError) -> ErrorCode {
    warn!(%error, "cannot read partition");
    ErrorCode::KafkaStorageError
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads partitions with batches of these sizes in order. Returns the bytes of whole batches that each
    /// returns.
    fn serve(max_bytes: usize, partition_max_bytes: i32, partitions: &[&[usize]]) -> Vec<usize> {
        let mut budget = Budget::new(max_bytes);
        partitions
            .iter()
            .map(|batches| {
                let (most, at_least_one) = budget.grant(partition_max_bytes);
                let mut bytes = 0;
                for (at, batch) in batches.iter().enumerate() {
                    if bytes + batch > most && !(at == 0 && at_least_one) {
                        break;
                    }
                    bytes += batch;
                }
                budget.spend(bytes, false);
                bytes
            })
            .collect()
    }

    #[test]
    fn the_first_non_empty_partition_gives_at_least_one_batch() {
        for (max_bytes, partition_max, partitions, expected) in [
            // A batch larger than both limits.
            (10, 10, &[&[500][..], &[5]][..], vec![500, 0]),
            (1000, 10, &[&[500], &[5]], vec![500, 5]),
            // Empty partitions do not use up the exception for the first batch.
            (10, 10, &[&[], &[500], &[500]], vec![0, 500, 0]),
            (0, 10, &[&[500], &[5]], vec![500, 0]),
            // Later ones get only what remains, in whole batches.
            (100, 60, &[&[50, 50], &[30, 30]], vec![50, 30]),
            (100, 60, &[&[50, 10], &[50]], vec![60, 0]),
            (100, -1, &[&[50], &[50]], vec![50, 0]),
        ] {
            let given = serve(max_bytes, partition_max, partitions);
            assert_eq!(given, expected, "{max_bytes} {partition_max} {partitions:?}");
        }
    }

    #[test]
    fn skipped_offsets_do_not_block_a_large_batch_of_another_partition() {
        let mut budget = Budget::new(100);
        budget.spend(61, true);
        assert_eq!(budget.grant(50), (39, true));
        budget.spend(61, true);
        assert_eq!(budget.grant(50), (0, false), "the response is still limited");
    }

    #[test]
    fn isolation_level_limits_the_read() {
        assert_eq!(Isolation::from_wire(0), Isolation::ReadUncommitted);
        assert_eq!(Isolation::from_wire(1), Isolation::ReadCommitted);
        assert_eq!(Isolation::from_wire(9), Isolation::ReadUncommitted);
    }
}
