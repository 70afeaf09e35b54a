//! Repartition topics: they bring records with equal keys together, and carry watermarks.
//!
//! Several tasks write to each partition, and one may be far behind another. So the records' timestamps do
//! not show how far the input has advanced. Each task therefore writes *watermarks* with its own time between
//! its records, and the reader's time is that of the slowest writer.
//!
//! A writer without input reports itself as idle, and readers do not wait for it. **Invariant:** time does
//! not pass anything that an idle writer will still emit, such as a window: its watermark says when that is
//! due. It counts as idle only until a user topic before it, at any distance, has a record that it has not
//! reported, or until another writer has seen an input that it has not. A reader that cannot check this,
//! because such a topic has no leader, waits.
//!
//! ```text
//! watermark    time: the task's
//!              header: version u8 | newest upstream time i64 | read upstream i64 | read i64
//!                      and if it is idle: due i64 | positions i64…
//!              version: 1 if it has caught up, and otherwise 0
//! ```

use std::time::{Duration, Instant};

use vltava_protocol::ids::{
    Offset, ProducerId, REPARTITION_PREFIX, Timestamp, TopicName, TopicPartition,
};
use vltava_protocol::record::record::Header;

use crate::record::RawRecord;
use crate::state::changelog::MetadataRow;
use crate::state::output::PARTITION_BITS;
use crate::state::store::{StateStore, StoreId};

/// The header of a watermark, which has neither key nor value.
const WATERMARK: &[u8] = b"vltava.time";
const VERSION: u8 = 0;
/// The version of a watermark with [`Progress::has_caught_up`], which needs cluster version 7.
const CAUGHT_UP_VERSION: u8 = 1;
/// The interval between watermarks, per partition that gets them, because each one costs an append.
const INTERVAL: Duration = Duration::from_millis(20);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(2);

pub(crate) fn name_of(application: &str, name: &str) -> String {
    format!("{REPARTITION_PREFIX}{application}.{name}")
}

pub(crate) fn is_repartition(topic: &TopicName) -> bool {
    topic.as_str().starts_with(REPARTITION_PREFIX)
}

/// The end of the name of a repartition topic with weighted rows.
pub(crate) const WEIGHTED_SUFFIX: &str = ".__rows";

/// Whether a topic has weighted rows. Its readers take its records whenever there are any, so its writers can
/// wait for them without a deadlock.
pub fn is_weighted(topic: &str) -> bool {
    topic.starts_with(REPARTITION_PREFIX) && topic.ends_with(WEIGHTED_SUFFIX)
}

/// The progress of a task, as reported in its watermarks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Progress {
    /// The newest time of its own writers, and how much they had read. Not every record advances time.
    pub(crate) upstream: (Timestamp, i64),
    /// How much this task and all tasks before it have read: a sum of offsets.
    pub(crate) read: i64,
    /// Set if it has nothing to read.
    pub(crate) idle: Option<Idle>,
    /// Whether it has processed all records that the user topics before it had when their tasks started.
    pub(crate) has_caught_up: bool,
}

/// What readers need to know about an idle task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Idle {
    /// The time of its next timer, which may emit records.
    pub(crate) due: Timestamp,
    /// Its positions in user topics.
    pub(crate) positions: Vec<Offset>,
}

impl Progress {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let idle = self.idle.iter().flat_map(|idle| {
            [idle.due.0].into_iter().chain(idle.positions.iter().map(|position| position.0))
        });
        let (time, read_before) = self.upstream;
        let numbers = [time.0, read_before, self.read].into_iter().chain(idle);
        let version = if self.has_caught_up { CAUGHT_UP_VERSION } else { VERSION };
        [version].into_iter().chain(numbers.flat_map(i64::to_be_bytes)).collect()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (version, numbers) = bytes.split_first().filter(|_| !is_newer(bytes))?;
        let (numbers, rest) = numbers.as_chunks();
        let mut numbers = numbers.iter().map(|number| i64::from_be_bytes(*number));
        let time = Timestamp(numbers.next().filter(|_| rest.is_empty())?);
        let upstream = (time, numbers.next()?);
        let read = numbers.next()?;
        let due = numbers.next().map(Timestamp);
        let idle = due.map(|due| Idle { due, positions: numbers.map(Offset).collect() });
        Some(Self { upstream, read, idle, has_caught_up: *version == CAUGHT_UP_VERSION })
    }
}

/// The header of a watermark with this encoded [`Progress`].
pub(crate) fn watermark(progress: &[u8]) -> Header<'_> {
    Header { key: WATERMARK, value: Some(progress) }
}

/// The encoded [`Progress`] in a record that is a watermark.
pub(crate) fn read_watermark<'a>(record: &RawRecord<'a>) -> Option<&'a [u8]> {
    if record.key.is_some() || record.value.is_some() {
        return None;
    }
    let header = record.headers.iter().next().filter(|header| header.key == WATERMARK)?;
    Some(header.value.unwrap_or_default())
}

/// Whether an encoded [`Progress`] has a version that this build does not know.
pub(crate) fn is_newer(progress: &[u8]) -> bool {
    !matches!(progress.first(), Some(&(VERSION | CAUGHT_UP_VERSION)))
}

/// Stores the watermark of a task that writes to `source`.
pub(crate) fn store_watermark(
    rows: &mut StateStore,
    source: &TopicPartition,
    from: ProducerId,
    time: Timestamp,
    progress: &[u8],
) {
    let row = [&time.0.to_be_bytes()[..], progress].concat();
    rows.put(StoreId::TASK, &writer(source, from.0 & ((1 << PARTITION_BITS) - 1)), Some(&row));
}

/// A repartition topic as the input of a task, and what else is known about its writers.
#[derive(Debug)]
pub(crate) struct RepartitionInput {
    pub(crate) source: TopicPartition,
    /// The number of tasks that write to it.
    pub(crate) writers: i32,
    /// For each writer: the ends of the user partitions that it reads, as far as known.
    pub(crate) ends: Vec<Vec<Offset>>,
    /// The sum in [`Progress::upstream`] when the tasks before the writers have read everything. It is `None`
    /// if the end of one of their partitions is not known.
    pub(crate) upstream_end: Option<i64>,
}

/// The watermark of an input, from all its writers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct InputWatermark {
    /// The newest time of a writer.
    pub(crate) newest: Timestamp,
    /// The sum of what they have read.
    pub(crate) read: i64,
    /// No writer will emit anything older than this.
    pub(crate) limit: Timestamp,
    /// All writers are idle.
    pub(crate) is_idle: bool,
    /// The writer with the oldest time among those that are not idle.
    pub(crate) slowest: Option<(Timestamp, i32)>,
    /// Whether each writer is idle, or [has caught up](Progress::has_caught_up).
    pub(crate) has_caught_up: bool,
}

impl RepartitionInput {
    pub(crate) fn new(source: TopicPartition, writers: i32) -> Self {
        Self { source, writers, ends: Vec::new(), upstream_end: Some(0) }
    }

    /// The last watermark of a writer: its time and progress; `None` before the first one.
    pub(crate) fn progress_of(
        &self,
        rows: &StateStore,
        task: i32,
    ) -> Option<(Timestamp, Progress)> {
        let (time, progress) =
            rows.get(StoreId::TASK, &writer(&self.source, task.into()))?.split_first_chunk()?;
        Some((Timestamp(i64::from_be_bytes(*time)), Progress::decode(progress)?))
    }

    /// `None` until every writer has sent a watermark.
    pub(crate) fn watermark(&self, rows: &StateStore) -> Option<InputWatermark> {
        self.combine(rows, |read| self.upstream_end.is_some_and(|end| read.wrapping_sub(end) >= 0))
    }

    /// Whether the writers have passed `time`, or have caught up. A writer reports itself as idle only after
    /// all tasks before it have caught up, so records that these have received since do not count.
    pub(crate) fn has_passed(&self, rows: &StateStore, time: Timestamp) -> bool {
        let all = self.combine(rows, |_| true);
        all.is_some_and(|all| all.has_caught_up || all.limit >= time)
    }

    /// Combines the watermarks of all writers. `is_at_end` checks the sum in [`Progress::upstream`].
    fn combine(
        &self,
        rows: &StateStore,
        is_at_end: impl Fn(i64) -> bool,
    ) -> Option<InputWatermark> {
        let writers = (0..self.writers).map(|task| Some((task, self.progress_of(rows, task)?)));
        let writers = writers.collect::<Option<Vec<_>>>()?;
        // A writer that has not seen what another one has may still receive records as old as its own time.
        let newest_upstream = writers.iter().map(|(_, (_, progress))| progress.upstream).max();
        let newest = Timestamp::NONE;
        let limit = Timestamp(i64::MAX);
        let mut all = InputWatermark {
            newest,
            read: 0,
            limit,
            is_idle: true,
            slowest: None,
            has_caught_up: true,
        };
        for (task, (time, Progress { upstream, read, idle, has_caught_up })) in writers {
            let is_current = Some(upstream) == newest_upstream && is_at_end(upstream.1);
            let ends = self.ends.get(task as usize).map_or(&[][..], Vec::as_slice);
            let has_read = |it: &Idle| ends.iter().zip(&it.positions).all(|(end, at)| at >= end);
            let idle = idle.filter(|idle| is_current && has_read(idle));
            all.newest = all.newest.max(time);
            all.read = all.read.wrapping_add(read);
            all.is_idle &= idle.is_some();
            all.has_caught_up &= has_caught_up || idle.is_some();
            all.slowest =
                all.slowest.into_iter().chain(idle.is_none().then_some((time, task))).min();
            let limit = idle.map_or(time, |idle| Timestamp(idle.due.0.saturating_sub(1)));
            all.limit = all.limit.min(limit);
        }
        Some(all)
    }

    /// The writer that holds back time, if one does, and how much it has read.
    pub(crate) fn slowest_writer(&self, rows: &StateStore) -> Option<(i32, i64)> {
        let task = match self.watermark(rows) {
            Some(all) => all.slowest?.1,
            None => (0..self.writers).find(|task| self.progress_of(rows, *task).is_none())?,
        };
        Some((task, self.progress_of(rows, task).map_or(0, |(_, progress)| progress.read)))
    }
}

fn writer(source: &TopicPartition, task: i64) -> Vec<u8> {
    [&MetadataRow::Writer.key(source)[..], &[0], &task.to_be_bytes()].concat()
}

/// Decides when a task writes watermarks.
#[derive(Debug)]
pub(crate) struct WatermarkSchedule {
    /// When all partitions last got one.
    last: Option<Instant>,
    /// The last watermarks reported that the task is idle.
    is_idle: bool,
    /// The progress in the last watermarks, if all partitions got the same.
    sent: Option<Progress>,
    /// How far the task's time had advanced by then.
    sent_time: Timestamp,
    /// When the task ran out of input.
    silent: Option<Instant>,
}

impl WatermarkSchedule {
    pub(crate) fn new() -> Self {
        Self { last: None, is_idle: false, sent: None, sent_time: Timestamp::NONE, silent: None }
    }

    /// Call this when the task has read something.
    pub(crate) fn on_read(&mut self) {
        self.silent = None;
    }

    /// Call this when the task has no input. Returns when to write the next watermarks, if `progress` has
    /// changed.
    pub(crate) fn on_silence(
        &mut self,
        partitions: usize,
        progress: &Progress,
        now: Instant,
    ) -> Option<Instant> {
        if partitions == 0 || self.is_idle && self.sent.as_ref() == Some(progress) {
            return None;
        }
        let since = *self.silent.get_or_insert(now);
        let since = self.last.filter(|_| self.is_idle).map_or(since, |last| last.max(since));
        Some(since + interval(partitions))
    }

    /// Call this when the task writes an entry. Returns whether all partitions get a watermark, and with
    /// which progress. `progress` is that of an idle task. If a task has read only watermarks, which may be
    /// its own, this does not count as a change; otherwise it would respond to itself forever.
    /// `time` must change whenever that of a watermark would.
    pub(crate) fn on_write(
        &mut self,
        partitions: usize,
        time: Timestamp,
        progress: Progress,
        now: Instant,
    ) -> (bool, Progress) {
        let interval = interval(partitions);
        let is_idle = self.silent.is_some_and(|silent| now - silent >= interval);
        let progress = Progress { idle: progress.idle.filter(|_| is_idle), ..progress };
        let is_due = self.last.is_none_or(|last| now - last >= interval);
        let is_new = self.sent.as_ref() != Some(&progress) || !is_idle && time != self.sent_time;
        let is_for_all = is_idle != self.is_idle || is_due && is_new;
        if is_for_all {
            (self.last, self.is_idle, self.sent) = (Some(now), is_idle, Some(progress.clone()));
            self.sent_time = time;
        }
        (is_for_all, progress)
    }

    /// Lets all partitions get a watermark with the next entry.
    pub(crate) fn make_due(&mut self) {
        self.last = None;
        self.sent = None;
    }

    /// Call this if only the partitions with new records got a watermark.
    pub(crate) fn on_some(&mut self) {
        self.sent = None;
    }
}

fn interval(partitions: usize) -> Duration {
    let interval = INTERVAL.saturating_mul(u32::try_from(partitions).unwrap_or(u32::MAX));
    interval.clamp(INTERVAL_MIN, INTERVAL_MAX)
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::PartitionIndex;

    use super::*;

    #[test]
    fn time_follows_the_slowest_writer() {
        let mut rows = StateStore::default();
        let source = TopicPartition::new("t", PartitionIndex(1));
        let mut input = RepartitionInput::new(source, 3);
        input.ends = vec![vec![Offset(7)]; 3];
        let mut after = |input: &RepartitionInput,
                         task: i64,
                         time,
                         upstream,
                         idle: Option<(i64, i64)>| {
            let from = ProducerId((5 << PARTITION_BITS) | task);
            let idle = idle.map(|(due, position)| Idle {
                due: Timestamp(due),
                positions: vec![Offset(position)],
            });
            let progress = Progress {
                upstream: (Timestamp(upstream), 0),
                read: 0,
                idle,
                has_caught_up: false,
            };
            store_watermark(&mut rows, &input.source, from, Timestamp(time), &progress.encode());
            let all = input.watermark(&rows);
            all.map(|all| (all.newest.min(all.limit).0, all.is_idle))
        };
        let never = i64::MAX;
        assert_eq!(after(&input, 0, 70, 0, None), None);
        assert_eq!(after(&input, 1, 50, 0, None), None);
        assert_eq!(after(&input, 2, 90, 0, None), Some((50, false)));
        assert_eq!(after(&input, 1, 60, 0, Some((never, 7))), Some((70, false)));
        assert_eq!(after(&input, 0, 80, 0, Some((never, 7))), Some((90, false)));
        assert_eq!(after(&input, 2, 95, 0, Some((never, 7))), Some((95, true)));
        // It will emit a window.
        assert_eq!(after(&input, 1, 61, 0, Some((93, 7))), Some((92, true)));
        // The others have seen more than this one.
        assert_eq!(after(&input, 0, 80, 1, Some((never, 7))), Some((61, false)));
        assert_eq!(after(&input, 1, 61, 1, Some((never, 7))), Some((95, false)));
        assert_eq!(after(&input, 2, 95, 1, Some((never, 7))), Some((95, true)));
        // It has received a record since.
        input.ends[1] = vec![Offset(8)];
        assert_eq!(after(&input, 2, 96, 1, Some((never, 7))), Some((61, false)));
        assert_eq!(after(&input, 1, 61, 1, Some((never, 8))), Some((96, true)));
    }

    #[test]
    fn idle_writer_becomes_active_without_advancing_time() {
        let source = TopicPartition::new("t", PartitionIndex(0));
        let mut rows = StateStore::default();
        let input = RepartitionInput::new(source.clone(), 2);
        let mut is_idle_after = |task: i64, read_before| {
            let idle = Some(Idle { due: Timestamp(i64::MAX), positions: Vec::new() });
            let progress = Progress {
                upstream: (Timestamp(9), read_before),
                read: read_before,
                idle,
                has_caught_up: false,
            };
            store_watermark(&mut rows, &source, ProducerId(task), Timestamp(9), &progress.encode());
            input.watermark(&rows).is_some_and(|all| all.is_idle)
        };
        assert!(!is_idle_after(0, 5));
        assert!(is_idle_after(1, 5));
        assert!(!is_idle_after(0, 6), "the other one may still get what came of it");
        assert!(is_idle_after(1, 6));
    }

    #[test]
    fn new_upstream_records_hold_back_time_but_not_the_start() {
        let source = TopicPartition::new("t", PartitionIndex(0));
        let mut rows = StateStore::default();
        let mut input = RepartitionInput::new(source.clone(), 1);
        input.upstream_end = Some(6);
        for is_idle in [false, true] {
            let idle = is_idle.then(|| Idle { due: Timestamp(i64::MAX), positions: Vec::new() });
            let progress =
                Progress { upstream: (Timestamp(9), 5), read: 5, idle, has_caught_up: false };
            store_watermark(&mut rows, &source, ProducerId(0), Timestamp(9), &progress.encode());
            assert_eq!(input.watermark(&rows).unwrap().limit, Timestamp(9));
            assert_eq!(input.has_passed(&rows, Timestamp(100)), is_idle);
        }
    }

    #[test]
    fn busy_task_sends_only_watermarks_that_have_changed() {
        let mut schedule = WatermarkSchedule::new();
        let start = Instant::now();
        let writes = [
            (0, 5, 1),
            (200, 5, 1),
            (400, 6, 1),
            (410, 7, 1),
            (600, 7, 1),
            (800, 7, 1),
            (900, 7, 2),
        ];
        let sent = writes.map(|(ms, time, read)| {
            let progress =
                Progress { upstream: (Timestamp::NONE, 0), read, idle: None, has_caught_up: false };
            schedule.on_write(1, Timestamp(time), progress, start + Duration::from_millis(ms)).0
        });
        assert_eq!(sent, [true, false, true, false, true, false, true]);
    }

    #[test]
    fn progress_is_read_as_it_was_written() {
        let idle = Idle { due: Timestamp(5), positions: vec![Offset(1), Offset(2)] };
        for idle in [None, Some(idle)] {
            for has_caught_up in [false, true] {
                let idle = idle.clone();
                let progress =
                    Progress { upstream: (Timestamp(-1), 3), read: 4, idle, has_caught_up };
                assert_eq!(Progress::decode(&progress.encode()), Some(progress));
            }
        }
        assert_eq!(Progress::decode(b"idle"), None);
    }

    #[test]
    fn watermarks_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("watermarks");
        let idle = Idle { due: Timestamp(4), positions: vec![Offset(5)] };
        for (idle, has_caught_up) in [(None, false), (Some(idle), false), (None, true)] {
            let mut progress =
                Progress { upstream: (Timestamp(1), 2), read: 3, idle, has_caught_up }.encode();
            samples.bytes(WATERMARK.escape_ascii(), &progress);
            assert!(!is_newer(&progress));
            progress[0] = CAUGHT_UP_VERSION + 1;
            assert!(is_newer(&progress) && Progress::decode(&progress).is_none());
        }
        samples.check();
    }
}
