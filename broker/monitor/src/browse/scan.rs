//! The part of a page that one node reads: from the partitions that it leads.
//!
//! It first finds the offsets of the page, and then reads only those records again to show them. So its
//! memory does not grow with the number of partitions times the size of their records.
//!
//! Limits: [`BUDGET`] and half a core; one chunk of the log and one uncompressed batch in memory.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use vltava_access::Access;
use vltava_base::resources::pause;
use vltava_metadata::security::Operation;
use vltava_node::partition::Partition;
use vltava_node::partition::committed::{hidden, open_transactions};
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::PeerRequest;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerId, Timestamp, TopicId};
use vltava_protocol::record::Records;
use vltava_protocol::record::batch::BatchHeader;
use vltava_storage::log::ReadError;
use vltava_storage::read_view::ReadView;
use vltava_storage::scan::{Chunk, PageCache};

use super::cursor::Position;
use super::merge::{Direction, Lane, Mark, by_lane, merge};
use super::shown::ShownRecord;
use crate::collect::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT};
use crate::search::{Decoding, Filter};

/// How long a node searches for the records of a page.
const BUDGET: Duration = Duration::from_secs(1);
/// How long a node waits for remote records before that search, and at most during it.
const DOWNLOAD_WAIT: Duration = Duration::from_millis(1_500);
/// After this time, the remaining records of a page are shown without being decoded.
const DECODING_MAX: Duration = Duration::from_secs(2);
/// The bytes of the first read of a partition. Each further one has twice as many, up to the maximum.
const STEP_BYTES_MIN: usize = 16 << 10;
const STEP_BYTES_MAX: usize = 1 << 20;
/// Records can only be parsed forwards. At most so many of a batch are kept, to examine them backwards.
const WINDOW_RECORDS_MAX: usize = 16 << 10;

/// Reads a page from the partitions of a topic that the receiver leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Browse {
    pub topic: TopicId,
    pub positions: Vec<(i32, Position)>,
    pub reading: Reading,
    /// The conditions, as in a [`Search`](crate::search::Search).
    pub text: Option<String>,
    pub key: Option<String>,
    pub header: Option<String>,
    /// Whether it reads like a consumer with `read_committed`.
    pub is_committed: bool,
    pub limit: usize,
    /// The most bytes of a value that are shown.
    pub value_bytes: usize,
}

/// Which records a page has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reading {
    /// The last ones before the positions.
    Older,
    /// The first ones after the positions.
    Newer,
    /// The last ones after the positions.
    Follow,
}

/// The response to a [`Browse`]. It lacks the partitions that the node does not lead.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct BrowsePart {
    pub(super) partitions: Vec<PartitionPart>,
    /// A partition whose log ends at damage is both here and in `partitions`.
    pub(super) unread: Vec<Unread>,
    pub(super) scanned_records: u64,
    pub took_us: u64,
    pub(super) is_out_of_time: bool,
    pub is_too_costly: bool,
    pub(super) lacks_schemas: bool,
}

/// What a page may show of a partition.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PartitionPart {
    pub(super) lane: Lane,
    /// One for each mark of the lane.
    pub(super) records: Vec<ShownRecord>,
    /// The cuts at the start and at the end of what can be read.
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) gap: Option<Gap>,
}

/// Offsets that a page passes without showing their records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) partition: i32,
    pub(super) reason: GapReason,
    /// The first offset, if it is known.
    pub(super) from: Option<i64>,
    /// The offset after the last one.
    pub(super) to: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum GapReason {
    /// The log starts after the position.
    Deleted,
    /// The log ends before the position.
    BeyondEnd,
    /// More records have arrived than one page has, or than there was time to filter.
    TooFast,
    /// The partition could not be read when following began.
    Late,
}

/// A partition that is missing from a page. Its position does not move.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unread {
    pub(super) partition: i32,
    pub(super) reason: UnreadReason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UnreadReason {
    NoLeader,
    /// Its leader did not respond.
    Unanswered,
    /// Its log is damaged, the object store fails, or the segment was deleted during the read.
    Unreadable,
    /// The time was over before its position was found.
    OutOfTime,
    /// Its records have not arrived from the object store yet.
    Downloading,
}

impl From<ReadError> for UnreadReason {
    fn from(error: ReadError) -> Self {
        if matches!(error, ReadError::Remote { .. }) { Self::Downloading } else { Self::Unreadable }
    }
}

impl PeerRequest for Browse {
    const API: u8 = 39;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = BrowsePart;

    fn timeout(&self) -> Duration {
        QUERY_TIMEOUT + DECODING_MAX
    }
}

impl ClusterQuery for Browse {
    const IS_SEARCH: bool = true;

    fn run(&self, collector: &Collector, cancellation: &Cancellation) -> BrowsePart {
        let Self { text, key, header, .. } = self;
        // The node that was asked has validated the text.
        let Ok(filter) = Filter::new(text.as_deref(), key.as_deref(), header.as_deref()) else {
            return BrowsePart { is_too_costly: true, ..BrowsePart::default() };
        };
        let scan = Scan {
            query: self,
            filter,
            decoding: Decoding::new(collector.access()),
            cancellation,
            started: Instant::now(),
            has_read: false,
            part: BrowsePart::default(),
        };
        scan.run(collector.access())
    }
}

impl Reading {
    fn direction(self) -> Direction {
        if self == Self::Newer { Direction::Newer } else { Direction::Older }
    }
}

/// A [`Browse`] in progress.
struct Scan<'a> {
    query: &'a Browse,
    filter: Filter<'a>,
    decoding: Decoding,
    cancellation: &'a Cancellation,
    started: Instant,
    /// The first read takes place in any case, so that every page makes progress.
    has_read: bool,
    part: BrowsePart,
}

/// The log of a lane.
struct Source {
    access: Access,
    partition: Arc<Partition>,
    view: ReadView,
    /// The producers with an open transaction, and the offsets of its first records.
    open: Vec<(ProducerId, Offset)>,
    /// The cut at the end of what the page may show.
    end: i64,
    gap: Option<Gap>,
    step_bytes: usize,
    is_unreadable: bool,
    /// When it stops waiting for downloads, and whether a read has failed for that reason.
    deadline: Instant,
    is_downloading: Cell<bool>,
}

impl Scan<'_> {
    fn run(mut self, access: &Access) -> BrowsePart {
        let (mut sources, mut lanes) = self.open(access, self.started);
        if self.part.unread.iter().any(|it| it.reason == UnreadReason::Downloading) {
            // The first attempt has started all downloads. The wait for them is not part of the budget.
            self.part.unread.clear();
            (sources, lanes) = self.open(access, self.started + DOWNLOAD_WAIT);
            self.started = Instant::now();
        }
        let taken = merge(&mut lanes, self.query.limit, &mut |index, lane| {
            self.read(&mut sources[index], lane)
        });
        let marks = by_lane(taken, lanes.len());
        for ((source, mut lane), marks) in sources.into_iter().zip(lanes).zip(marks) {
            lane.restore(marks);
            let records = if source.is_unreadable { None } else { self.show(&source, &lane) };
            if records.is_none() || source.view.is_damaged {
                let reason = if source.is_downloading.get() {
                    UnreadReason::Downloading
                } else {
                    UnreadReason::Unreadable
                };
                self.part.unread.push(Unread { partition: lane.partition, reason });
            }
            let Some(records) = records else { continue };
            let (start, Source { end, gap, .. }) = (source.view.log_start_offset.0, source);
            self.part.partitions.push(PartitionPart { lane, records, start, end, gap });
        }
        BrowsePart {
            took_us: u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX),
            is_too_costly: self.filter.is_too_costly(),
            lacks_schemas: self.decoding.is_unavailable,
            ..self.part
        }
    }

    fn must_stop(&self) -> bool {
        self.started.elapsed() >= BUDGET
            || self.cancellation.is_cancelled()
            || self.filter.is_too_costly()
    }

    /// The partitions that are led here, and their lanes. It waits for downloads until `deadline`.
    fn open(&mut self, access: &Access, deadline: Instant) -> (Vec<Source>, Vec<Lane>) {
        let mut sources = Vec::new();
        let mut lanes = Vec::new();
        let Ok(topic) = access.topic(Operation::Read, self.query.topic) else {
            return (sources, lanes);
        };
        for &(index, position) in &self.query.positions {
            let Ok(partition) = topic.partition(PartitionIndex(index)) else { continue };
            let leadership = partition.leadership();
            // A new leader does not know the end of the log at once.
            if !leadership.is_leader || !(leadership.confirmed || leadership.is_offline) {
                continue;
            }
            let is_late = || deadline.elapsed() >= BUDGET || self.cancellation.is_cancelled();
            let opened = if matches!(position, Position::Time(_)) && is_late() {
                Err(UnreadReason::OutOfTime)
            } else {
                Source::open(access, partition, position, self.query, deadline)
            };
            match opened {
                Ok((source, lane)) => {
                    sources.push(source);
                    lanes.push(lane);
                }
                Err(reason) => self.part.unread.push(Unread { partition: index, reason }),
            }
        }
        (sources, lanes)
    }

    /// Moves a lane by one step, unless the time is over. Sleeps as long as it has worked.
    fn read(&mut self, source: &mut Source, lane: &mut Lane) -> bool {
        if std::mem::replace(&mut self.has_read, true) && self.must_stop() {
            self.part.is_out_of_time = true;
            return false;
        }
        let begun = Instant::now();
        if self.step(source, lane).is_none() {
            if source.is_downloading.get() {
                self.part.is_out_of_time = true;
                return false;
            }
            source.is_unreadable = true;
            // It must not hold up the other lanes.
            *lane = Lane::new(lane.partition, self.query.reading.direction(), 0, 0);
        }
        source.step_bytes = STEP_BYTES_MAX.min(2 * source.step_bytes);
        pause(begun, self.started + BUDGET);
        true
    }

    /// Examines the next chunk, until a page is full or the time is over. `None` if it cannot be read.
    fn step(&mut self, source: &Source, lane: &mut Lane) -> Option<()> {
        let is_older = self.query.reading.direction() == Direction::Older;
        let (batches, last_cut) = if is_older {
            let (from, chunk) = source.chunk_before(lane.scanned, lane.until)?;
            let mut batches = chunk.batches();
            batches.reverse();
            (batches, from)
        } else {
            let chunk = source.chunk(lane.scanned, lane.until, source.step_bytes)?;
            (chunk.batches(), chunk.end().map_or(lane.until, |end| end.0))
        };
        let mut inflated = Vec::new();
        for batch in &batches {
            let header = &batch.header;
            let is_hidden =
                header.attributes.is_control() || self.query.is_committed && batch.is_aborted;
            if !is_hidden {
                let payload =
                    self.decoding.memory.payload(header, &batch.bytes, &mut inflated).ok()?;
                if !self.examine(source, lane, header, &payload)? {
                    return Some(());
                }
            }
            lane.pass(if is_older { header.base_offset.0 } else { header.end_offset().0 });
            if self.must_stop() {
                return Some(());
            }
        }
        lane.pass(last_cut);
        Some(())
    }

    /// Examines the records of a batch that are ahead in the lane. Returns whether the step may continue.
    fn examine(
        &mut self,
        source: &Source,
        lane: &mut Lane,
        header: &BatchHeader,
        payload: &[u8],
    ) -> Option<bool> {
        let is_older = self.query.reading.direction() == Direction::Older;
        let ahead = lane.scanned.min(lane.until)..lane.scanned.max(lane.until);
        let mut window = VecDeque::new();
        let mut is_whole = true;
        for record in Records::new(payload, header.record_count) {
            let record = record.ok()?;
            let offset = header.offset_of(record.offset_delta).0;
            if offset >= ahead.end {
                break;
            }
            if offset < ahead.start {
                continue;
            }
            if window.len() == WINDOW_RECORDS_MAX {
                is_whole = false;
                if !is_older {
                    break;
                }
                window.pop_front();
            }
            window.push_back((offset, record));
        }
        let may_match = self.filter.may_match(header, payload, &self.decoding);
        let topic = &source.partition.tp().topic;
        let mut json = Default::default();
        while let Some((offset, record)) =
            if is_older { window.pop_back() } else { window.pop_front() }
        {
            let is_match =
                may_match && self.filter.matches(topic, &record, &mut self.decoding, &mut json);
            let time_ms = header.timestamp_of(record.timestamp_delta).0;
            lane.examine(Mark { offset, time_ms }, is_match);
            self.part.scanned_records += 1;
            if lane.marks.len() >= self.query.limit || may_match && self.must_stop() {
                return Some(false);
            }
        }
        Some(is_whole)
    }

    /// The records of the marks of a lane, in their order. Each batch is read once.
    fn show(&mut self, source: &Source, lane: &Lane) -> Option<Vec<ShownRecord>> {
        let mut offsets: Vec<_> = lane.marks.iter().map(|mark| mark.offset).collect();
        offsets.sort_unstable();
        let mut shown = Vec::new();
        let mut inflated = Vec::new();
        let partition = &source.partition;
        let value_bytes = self.query.value_bytes;
        while let Some(&next) = offsets.get(shown.len()) {
            let batch = source.chunk(next, next + 1, 1)?.batches().pop()?;
            let header = &batch.header;
            let before = shown.len();
            let transaction = hidden(&batch, &source.open);
            let payload = self.decoding.memory.payload(header, &batch.bytes, &mut inflated).ok()?;
            for record in Records::new(&payload, header.record_count) {
                let (record, Some(&next)) = (record.ok()?, offsets.get(shown.len())) else { break };
                if header.offset_of(record.offset_delta).0 != next {
                    continue;
                }
                let is_late = self.started.elapsed() >= DECODING_MAX;
                let mut none = Decoding::default();
                let decoding = if is_late { &mut none } else { &mut self.decoding };
                let mut view = decoding
                    .view(partition, header, &record, |it| self.filter.excerpt(it, value_bytes));
                view.transaction = transaction.map(str::to_owned);
                if is_late {
                    view.not_decoded =
                        Some("The data is not decoded, because this page took too long.".into());
                }
                shown.push(ShownRecord::new(view, header, &record, value_bytes));
            }
            if shown.len() == before {
                return None;
            }
        }
        if self.query.reading.direction() == Direction::Older {
            shown.reverse();
        }
        Some(shown)
    }
}

impl Source {
    /// Finds a position in a log, and the lane that begins or ends there.
    fn open(
        access: &Access,
        partition: Arc<Partition>,
        position: Position,
        query: &Browse,
        deadline: Instant,
    ) -> Result<(Self, Lane), UnreadReason> {
        let view = partition.view();
        let index = partition.tp().partition.0;
        let start = view.log_start_offset.0;
        let open = open_transactions(&partition, &view);
        let end = if query.is_committed { view.last_stable_offset } else { view.high_watermark };
        let end = end.0.max(start);
        let gap = |reason, from, to| Some(Gap { partition: index, reason, from, to });
        let (at, gap) = match position {
            Position::Start => (start, None),
            Position::End if query.reading == Reading::Follow && start < end => {
                (end, gap(GapReason::Late, None, end))
            }
            Position::End => (end, None),
            Position::Time(ms) => {
                let found = access.read_tiers_blocking(&partition, &view, deadline, |view| {
                    view.offset_for_timestamp(Timestamp(ms))
                })?;
                (found.map_or(end, |(offset, ..)| offset.0.min(end)).max(start), None)
            }
            Position::Before(at) if query.reading == Reading::Older => {
                (at.min(end).max(start), None)
            }
            Position::Before(at) if at < start => (start, gap(GapReason::Deleted, Some(at), start)),
            Position::Before(at) if at > view.log_end_offset.0 => {
                (end, gap(GapReason::BeyondEnd, Some(end), at))
            }
            // It may be after `end`, in records that become readable later.
            Position::Before(at) => (at, None),
        };
        let (from, until) = match query.reading {
            Reading::Older => (at, start),
            Reading::Newer => (at, end.max(at)),
            Reading::Follow => (end.max(at), at),
        };
        let first = Offset(if until < from { from - 1 } else { from });
        if from != until && first < view.local_start() {
            // The merge needs the first record of every lane.
            access.read_tiers_blocking(&partition, &view, deadline, |view| {
                view.read(first, first.next(), 1, true)
            })?;
        }
        let source = Self {
            access: access.clone(),
            partition,
            view,
            open,
            end,
            gap,
            step_bytes: STEP_BYTES_MIN,
            is_unreadable: false,
            deadline: deadline + DOWNLOAD_WAIT,
            is_downloading: Cell::new(false),
        };
        Ok((source, Lane::new(index, query.reading.direction(), from, until)))
    }

    /// The batches from the cut `from` on that begin before `until`: about `bytes`, but at least one.
    fn chunk(&self, from: i64, until: i64, bytes: usize) -> Option<Chunk> {
        let read = |it: &ReadView| it.chunk(Offset(from)..Offset(until), bytes, PageCache::Bypass);
        let chunk =
            self.access.read_tiers_blocking(&self.partition, &self.view, self.deadline, read);
        self.is_downloading.set(matches!(chunk, Err(ReadError::Remote { .. })));
        chunk.inspect_err(|error| self.partition.on_read_error(error)).ok()
    }

    /// The last batches before a cut, but not before `floor`, and the cut at which they begin.
    fn chunk_before(&self, cut: i64, floor: i64) -> Option<(i64, Chunk)> {
        let step = self.view.step_back(Offset(cut), self.step_bytes as u64);
        let from = step.map(|step| step.from.0).filter(|from| *from < cut);
        let mut next = from.map_or(floor, |from| from.max(floor));
        // A step is only as exact as the index, so it may need several reads.
        let mut last = (next, Chunk::default());
        while next < cut {
            let chunk = self.chunk(next, cut, 2 * STEP_BYTES_MAX)?;
            let Some(end) = chunk.end() else { break };
            last = (next, chunk);
            next = end.0;
        }
        Some(last)
    }
}
