//! Event time: how far the streams of a task have advanced, by the times that `timed` reads from records.
//!
//! Each `timed` has one clock per task: the newest time that it has read, less its disorder. A record that is
//! older than its clock is late. That depends only on the records before it in its partition.
//!
//! **Invariant:** the task's time never passes a clock, and neither does the time of any task that it writes
//! to. So a record that `timed` lets through is in time for every later operator, however the tasks
//! interleave and however long an input is silent. The one exception is a clock that is allowed to be idle.
//!
//! ```text
//! row    time i64 | finished i64 | start i64 | for each clock: newest i64 | length u8 | name
//! ```

use std::time::{Duration, Instant};

use vltava_protocol::ids::{Offset, Timestamp};

/// Earlier than every record.
pub(crate) const NEVER: Timestamp = Timestamp(i64::MIN);

/// The clocks of a task, and what operators have declared about its input.
#[derive(Debug)]
pub(crate) struct Clocks {
    all: Vec<Clock>,
    /// All records before this time have been read: see [`Pipeline::finish`](crate::Pipeline::finish).
    finished: Timestamp,
    /// Records before this time may have been skipped, so windows that start earlier may be partial.
    pub(crate) start: Timestamp,
}

/// The index of a clock in its task.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ClockId(usize);

#[derive(Debug)]
struct Clock {
    name: String,
    disorder_ms: i64,
    idle_after: Option<Duration>,
    /// The input that it reads. `None` if that is only looked up: then the task's time does not follow it.
    input: Option<usize>,
    newest: Timestamp,
    /// The number of the last record that has advanced it, and its time before that record.
    before: (u64, Timestamp),
    /// The end of its input, and since when nothing has been added there.
    silent: Option<(Offset, Instant)>,
    is_idle: bool,
}

impl Default for Clocks {
    fn default() -> Self {
        Self { all: Vec::new(), finished: NEVER, start: NEVER }
    }
}

impl Clocks {
    /// Adds a clock that has not seen a record.
    pub(crate) fn add(
        &mut self,
        name: &str,
        disorder_ms: i64,
        idle_after: Option<Duration>,
    ) -> ClockId {
        self.all.push(Clock {
            name: name.to_owned(),
            disorder_ms,
            idle_after,
            input: None,
            newest: NEVER,
            before: (0, NEVER),
            silent: None,
            is_idle: false,
        });
        ClockId(self.all.len() - 1)
    }

    /// The number of clocks.
    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    /// Makes the task's time follow the clocks from `first` on, which read this input.
    pub(crate) fn follow(&mut self, first: usize, input: usize) {
        self.all[first..].iter_mut().for_each(|clock| clock.input = Some(input));
    }

    /// Records older than this are late for a clock.
    #[inline]
    pub(crate) fn time(&self, id: ClockId) -> Timestamp {
        self.time_of(&self.all[id.0])
    }

    #[inline]
    fn time_of(&self, clock: &Clock) -> Timestamp {
        Timestamp(clock.newest.0.saturating_sub(clock.disorder_ms)).max(self.finished)
    }

    /// Whether all records of this time were declared to have been read.
    pub(crate) fn is_finished(&self, time: Timestamp) -> bool {
        time < self.finished
    }

    /// Notes a time that was read from the record with this number.
    #[inline]
    pub(crate) fn observe(&mut self, id: ClockId, time: Timestamp, record: u64) {
        let clock = &mut self.all[id.0];
        if clock.before.0 != record {
            clock.before = (record, clock.newest);
        }
        clock.newest = clock.newest.max(time);
    }

    /// Keeps what the current record has done, even if it fails.
    pub(crate) fn keep(&mut self) {
        self.all.iter_mut().for_each(|clock| clock.before.1 = clock.newest);
    }

    /// Undoes what a failed record has done.
    pub(crate) fn roll_back(&mut self, record: u64) {
        for clock in self.all.iter_mut().filter(|clock| clock.before.0 == record) {
            clock.newest = clock.before.1;
        }
    }

    /// Whether the task's time follows any clock.
    pub(crate) fn are_followed(&self) -> bool {
        self.followed().next().is_some()
    }

    #[inline]
    fn followed(&self) -> impl Iterator<Item = &Clock> {
        self.all.iter().filter(|clock| clock.input.is_some())
    }

    /// The time of the fastest clock.
    #[inline]
    pub(crate) fn newest(&self) -> Timestamp {
        self.followed().map(|clock| self.time_of(clock)).max().unwrap_or(self.finished)
    }

    /// How far the task's time may advance: to the slowest clock that is not idle.
    #[inline]
    pub(crate) fn limit(&self) -> Timestamp {
        let active = self.followed().filter(|clock| !clock.is_idle);
        active.map(|clock| self.time_of(clock)).min().unwrap_or(Timestamp(i64::MAX))
    }

    /// The limit that the clocks of one input set, if they set any.
    pub(crate) fn limit_of(&self, input: usize) -> Option<Timestamp> {
        let active = self.all.iter().filter(|clock| clock.input == Some(input) && !clock.is_idle);
        active.map(|clock| self.time_of(clock)).min()
    }

    /// Declares that all records before `until` have been read. Returns whether that is new.
    pub(crate) fn finish(&mut self, until: Timestamp) -> bool {
        let is_new = until > self.finished;
        self.finished = self.finished.max(until);
        is_new
    }

    /// Decides which clocks are idle. `end_of` returns the end of an input if it is certain that the task has
    /// read all of it. Returns when the next clock becomes idle if nothing arrives.
    pub(crate) fn update_idle(
        &mut self,
        now: Instant,
        end_of: impl Fn(usize) -> Option<Offset>,
    ) -> Option<Instant> {
        let mut next = None;
        for clock in &mut self.all {
            let (Some(input), Some(after)) = (clock.input, clock.idle_after) else { continue };
            let known = clock.silent;
            clock.silent =
                end_of(input).map(|end| known.filter(|it| it.0 == end).unwrap_or((end, now)));
            let due = clock.silent.and_then(|(_, since)| since.checked_add(after));
            clock.is_idle = due.is_some_and(|due| due <= now);
            next = next.into_iter().chain(due.filter(|due| *due > now)).min();
        }
        next
    }

    /// Takes over the idleness of another task's clocks.
    pub(crate) fn copy_idle(&mut self, from: &Self) {
        for clock in self.all.iter_mut().filter(|clock| clock.idle_after.is_some()) {
            if let Some(other) = from.all.iter().find(|other| other.name == clock.name) {
                clock.silent = other.silent;
                clock.is_idle = other.is_idle;
            }
        }
    }

    /// The row with the task's time and its clocks.
    pub(crate) fn encode(&self, time: Timestamp) -> Vec<u8> {
        let mut row = [time, self.finished, self.start].map(|it| it.0.to_be_bytes()).concat();
        for Clock { name, newest, .. } in &self.all {
            row.extend(newest.0.to_be_bytes());
            row.push(u8::try_from(name.len()).expect("the build has checked the name"));
            row.extend(name.as_bytes());
        }
        row
    }

    /// Restores the clocks from a row, and returns the task's time. Skips clocks that only another version of
    /// the program has.
    pub(crate) fn restore(&mut self, mut row: &[u8]) -> Timestamp {
        let mut time = || take_time(&mut row).unwrap_or(NEVER);
        let own = time();
        (self.finished, self.start) = (time(), time());
        while let Some(newest) = take_time(&mut row)
            && let Some(length) = row.split_off_first()
            && let Some(name) = row.split_off(..usize::from(*length))
        {
            for clock in self.all.iter_mut().filter(|clock| clock.name.as_bytes() == name) {
                clock.newest = newest;
            }
        }
        own
    }
}

fn take_time(row: &mut &[u8]) -> Option<Timestamp> {
    let (time, rest) = row.split_first_chunk()?;
    *row = rest;
    Some(Timestamp(i64::from_be_bytes(*time)))
}
