//! Finds records at which the process crashes, so that they cannot crash it forever.
//!
//! A stack overflow, or an abort in a library, cannot be caught. So before a task processes records, it notes
//! which ones in a file that the next process reads:
//!
//! ```text
//! usually                a range of offsets, about every millisecond
//! after one crash        one record at a time, and no other suspected record beside it
//! after two crashes      nothing: the record fails, and `on_fault` applies
//! ```
//!
//! A note shows where a process ended, but not why: a kill leaves the same note. SQL runs no user code in the
//! process, so a kill is the likely cause there. Its task stops instead, and rejects nothing. It does not
//! retry by itself, because a statement that does crash the process could then do so forever.
//!
//! Nodes exchange their crashes when they connect, so one record usually ends two processes of a cluster. A
//! task that takes over from a dead node does not know why that node died, so it also starts with one record
//! at a time. A record with a known crash waits for a while until all other nodes are connected, because they
//! may have crashed at it, too.
//!
//! Timers run user code as well. After a crash, they are noted by a hash, which is below all offsets, and
//! with their due time. The due time is the same on all nodes, so a note expires whichever node runs the
//! timer. Only crashes with its own hash count against a timer, so it usually ends three processes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use vltava_protocol::format::stable_hash;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, Timestamp, TopicId};

/// The size of a note in the file, including the newline.
pub const NOTE_BYTES: usize = 1024;
/// Why a task of a SQL statement stops at work that is not admitted.
pub const STOP_REASON: &str = "the process has crashed or was killed twice while processing \
    it; nothing was rejected, and `vltava pipeline resume` tries again";
/// The number of crashes after which a record fails.
const CRASHES_MAX: u32 = 2;
/// What is noted for timers and responses of workers until a crash: below all offsets, and above all hashes.
const ANY_EVENT: (i64, i64) = (-2, -1);
/// The time that one note should cover: long enough to make its cost negligible, and short enough to process
/// its records one by one after a crash.
const RANGE_TIME: Duration = Duration::from_millis(1);
const RANGE_MAX: i64 = 256;
/// How long a task that took over from a dead node processes one record at a time.
const SINGLE_STEP_TIME: Duration = Duration::from_secs(1);
/// How long a record waits for another one that must run alone, and may never end.
const ALONE_WAIT: Duration = Duration::from_secs(1);
/// How long a record with a known crash waits in any case, and the longest wait for missing nodes.
const SUSPECT_WAIT_MIN: Duration = Duration::from_secs(1);
const SUSPECT_WAIT_MAX: Duration = Duration::from_mins(1);
/// The most crashes that are sent to other nodes.
const SENT_MAX: usize = 100;
/// The most crashes that are kept for a partition, newest first.
const KNOWN_MAX: usize = 4;

/// What a process is doing in one partition, and the crashes of earlier processes there.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CrashNote {
    pipeline: String,
    /// The topic's id.
    topic: String,
    partition: i32,
    /// The last one first.
    crashes: Vec<Crash>,
    /// The range of offsets in progress, end exclusive.
    at_work: Option<(i64, i64)>,
    /// The due time, if it is a timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    due: Option<i64>,
}

/// Crashes while one of these offsets was processed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Crash {
    from: i64,
    until: i64,
    times: u32,
    /// The due time, if it was a timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    due: Option<i64>,
}

impl Crash {
    fn is_range(&self) -> bool {
        self.until.abs_diff(self.from) > 1
    }

    fn is_at(&self, at: i64) -> bool {
        (self.from..self.until).contains(&at)
    }
}

/// How often processes have crashed at a record or timer. All ranges together count once, because they do not
/// identify a record.
fn times<'a>(crashes: impl Iterator<Item = &'a Crash> + Clone, at: i64) -> u32 {
    let mut here = crashes.filter(|it| it.is_at(at));
    let alone: u32 = here.clone().filter(|it| !it.is_range()).map(|it| it.times).sum();
    alone + u32::from(here.any(Crash::is_range))
}

/// The notes of a node. By default, it takes none.
#[derive(Default)]
pub struct CrashNotes {
    write: Option<Write>,
    known: Mutex<Known>,
    /// Counts the changes of `others`.
    heard: AtomicU64,
    is_alone: Mutex<bool>,
    /// Signals that the record that had to run alone is done.
    left: Condvar,
}

/// Writes a line of the file.
type Write = Box<dyn Fn(usize, &[u8]) + Send + Sync>;

#[derive(Default)]
struct Known {
    /// One per line of the file, with whether a task uses the line.
    own: Vec<(CrashNote, bool)>,
    others: BTreeMap<NodeId, Vec<CrashNote>>,
}

impl CrashNotes {
    /// Reads the file of the last process. `write` replaces a line of [`NOTE_BYTES`] in it. The write need
    /// not survive a crash of the machine.
    pub fn new(file: &[u8], write: impl Fn(usize, &[u8]) + Send + Sync + 'static) -> Self {
        let mut own = Vec::new();
        for (line, text) in file.chunks(NOTE_BYTES).enumerate() {
            let mut note: CrashNote = serde_json::from_slice(text).unwrap_or_default();
            if note.crash() {
                note.write(line, &write);
                let CrashNote { pipeline, topic, partition, crashes, .. } = &note;
                let Crash { from, until, times, .. } = crashes[0];
                tracing::warn!(
                    pipeline,
                    topic,
                    partition,
                    from,
                    until,
                    times,
                    "the last process ended while it processed one of these records"
                );
            }
            own.push((note, false));
        }
        let known = Mutex::new(Known { own, others: BTreeMap::new() });
        Self { write: Some(Box::new(write)), known, ..Self::default() }
    }

    /// The crashes of this node, to send to other nodes.
    pub fn own(&self) -> Vec<CrashNote> {
        let known = self.known.lock();
        let own = known.own.iter().map(|(note, _)| note).filter(|note| !note.crashes.is_empty());
        own.take(SENT_MAX).cloned().collect()
    }

    /// Stores the crashes of another node.
    pub fn hear(&self, node: NodeId, notes: &[CrashNote]) {
        let mut known = self.known.lock();
        if known.others.get(&node).map_or(&[][..], Vec::as_slice) != notes {
            known.others.insert(node, notes.to_vec());
            self.heard.fetch_add(1, Ordering::Release);
        }
    }

    /// The notes of a task for a partition that it reads.
    pub fn open(
        self: Arc<Self>,
        pipeline: &str,
        (topic, partition): (TopicId, PartitionIndex),
    ) -> TaskNotes {
        let mut note = CrashNote {
            pipeline: pipeline.to_owned(),
            topic: topic.to_string(),
            partition: partition.0,
            ..CrashNote::default()
        };
        let mut line = 0;
        if self.write.is_some() {
            let own = &mut self.known.lock().own;
            let is_free = |of: &(CrashNote, bool)| !of.1 && of.0.is_of(&note);
            let place = own.iter().position(is_free);
            let place =
                place.or_else(|| own.iter().position(|of| !of.1 && of.0.crashes.is_empty()));
            line = place.unwrap_or(own.len());
            if line == own.len() {
                own.push((note.clone(), true));
            }
            if own[line].0.is_of(&note) {
                note = own[line].0.clone();
            }
            own[line] = (note.clone(), true);
        }
        note.at_work = None;
        TaskNotes {
            until: if self.write.is_some() { Offset(i64::MIN) } else { Offset(i64::MAX) },
            notes: self,
            line,
            note,
            others: Vec::new(),
            retried: Vec::new(),
            heard: 0,
            length: 1,
            noted: None,
            single_step_until: None,
            suspected_since: None,
            is_alone: false,
        }
    }

    /// Waits until no other record has to run alone.
    fn enter(&self) {
        let deadline = Instant::now() + ALONE_WAIT;
        let mut is_alone = self.is_alone.lock();
        while *is_alone && !self.left.wait_until(&mut is_alone, deadline).timed_out() {}
        *is_alone = true;
    }

    fn leave(&self) {
        *self.is_alone.lock() = false;
        self.left.notify_one();
    }
}

impl CrashNote {
    /// Whether both belong to the same partition and pipeline.
    fn is_of(&self, other: &Self) -> bool {
        let place = |note: &Self| (note.partition, note.topic.clone(), note.pipeline.clone());
        place(self) == place(other)
    }

    /// Records the crash of this note's process. Returns whether it was processing something here.
    fn crash(&mut self) -> bool {
        let Some((from, until)) = self.at_work.take() else { return false };
        let times = 1 + times(self.crashes.iter(), from);
        // This crash is more precise than earlier ones that include the same records.
        self.crashes.retain(|it| !it.is_at(from));
        self.crashes.insert(0, Crash { from, until, times, due: self.due.take() });
        self.crashes.truncate(KNOWN_MAX);
        true
    }

    fn write(&self, line: usize, write: &dyn Fn(usize, &[u8])) {
        let mut bytes = [b' '; NOTE_BYTES];
        bytes[NOTE_BYTES - 1] = b'\n';
        // If the pipeline's name is too long for a line, the note is skipped.
        if serde_json::to_writer(&mut bytes[..NOTE_BYTES - 1], self).is_ok() {
            write(line, &bytes);
        }
    }
}

/// The notes of a task for one input partition.
pub struct TaskNotes {
    notes: Arc<CrashNotes>,
    line: usize,
    /// The current note, with the crashes of this node.
    note: CrashNote,
    /// The current note covers the records before this offset.
    until: Offset,
    /// The crashes of other nodes.
    others: Vec<Crash>,
    /// The crashes of other nodes that were known at the last retry. They no longer count.
    retried: Vec<Crash>,
    /// [`CrashNotes::heard`] when `others` was copied.
    heard: u64,
    /// The number of records per note, and when the last one was written in this turn.
    length: i64,
    noted: Option<Instant>,
    single_step_until: Option<Instant>,
    /// When it started to wait for other nodes.
    suspected_since: Option<Instant>,
    is_alone: bool,
}

impl TaskNotes {
    /// Call this before a record is processed. Returns whether it may be processed.
    #[inline]
    pub fn admit(&mut self, offset: Offset) -> bool {
        offset < self.until || self.admit_next(offset.0)
    }

    fn admit_next(&mut self, at: i64) -> bool {
        let now = Instant::now();
        let crashes = self.crashes(at);
        if crashes >= CRASHES_MAX {
            self.clear();
            self.until = Offset(at);
            return false;
        }
        let mut until = at + 1;
        if crashes > 0 || self.is_single_step() {
            self.be_alone();
        } else {
            if self.is_alone {
                self.clear();
            }
            let took = self.noted.map_or(RANGE_TIME, |noted| now - noted).as_nanos().max(1);
            let fits = RANGE_TIME.as_nanos() * u128::from(self.length.unsigned_abs()) / took;
            let length = i64::try_from(fits).unwrap_or(RANGE_MAX);
            self.length = length.clamp(1, RANGE_MAX.min(self.length * 2));
            let next = self.suspected().map(|crash| crash.from).filter(|from| *from > at).min();
            until = next.unwrap_or(i64::MAX).min(at + self.length);
        }
        self.write((at, until), None);
        self.until = Offset(until);
        self.noted = Some(now);
        true
    }

    /// Call this before a timer runs, with the offset of the next record. Returns whether it may run. The
    /// note expires once the task's committed time is past `due`.
    pub fn admit_timer(&mut self, offset: Offset, due: Timestamp, timer: &[u8]) -> bool {
        // An open range saves a write. A new one would blame records that may not even exist yet.
        self.is_usual() && offset < self.until || self.admit_answer(due, timer)
    }

    /// Like [`Self::admit_timer`], before the result of a worker's event is processed. The task's offsets
    /// have passed its record, so a note about them could expire before the event is sent again.
    pub fn admit_answer(&mut self, due: Timestamp, event: &[u8]) -> bool {
        if !self.is_usual() {
            return self.admit_alone(due, event);
        }
        if self.notes.write.is_some() && self.note.at_work != Some(ANY_EVENT) {
            self.until = Offset(i64::MIN);
            self.write(ANY_EVENT, Some(due.0));
        }
        true
    }

    fn is_usual(&self) -> bool {
        self.suspected().next().is_none() && !self.is_single_step()
    }

    /// Notes a timer or an event by its hash.
    fn admit_alone(&mut self, due: Timestamp, name: &[u8]) -> bool {
        let at = i64::MIN + (stable_hash(&[name]) & (u64::MAX >> 2)) as i64;
        self.until = Offset(i64::MIN);
        if self.crashes(at) >= CRASHES_MAX {
            self.clear();
            return false;
        }
        self.be_alone();
        self.write((at, at + 1), Some(due.0));
        true
    }

    /// Whether it is too early to process records from `position` on. A process that was killed is often
    /// killed again at once, and missing nodes may have crashed there, too. Records before `committed` are
    /// never processed again, nor are timers that were due before `fired`.
    pub fn must_wait(
        &mut self,
        position: Offset,
        committed: Offset,
        fired: Timestamp,
        are_all_here: impl FnOnce() -> bool,
    ) -> bool {
        let heard = self.notes.heard.load(Ordering::Acquire);
        if heard != self.heard {
            (self.heard, self.others) = (heard, self.heard_crashes());
            self.others.retain(|crash| !self.retried.contains(crash));
        }
        let is_left = |crash: &Crash| match crash.due {
            Some(due) => due >= fired.0,
            // A range may reach beyond the end of the log, so it expires with its first record. If a later
            // one is fatal, the next crash notes it again.
            None => crash.from >= committed.0,
        };
        if !self.note.crashes.iter().all(is_left) {
            self.note.crashes.retain(is_left);
            self.save();
        }
        self.others.retain(is_left);
        let is_open = |crash: &Crash| {
            let next = crash.from.max(position.0).min(crash.until - 1);
            (next < 0 || next >= position.0) && self.crashes(next) < CRASHES_MAX
        };
        if !self.suspected().any(is_open) {
            self.suspected_since = None;
            return false;
        }
        let since = *self.suspected_since.get_or_insert_with(Instant::now);
        since.elapsed() < SUSPECT_WAIT_MIN || self.awaits_nodes(are_all_here)
    }

    /// Whether [`Self::must_wait`] holds the task back because a node is missing.
    pub fn awaits_nodes(&self, are_all_here: impl FnOnce() -> bool) -> bool {
        self.suspected_since.is_some_and(|since| since.elapsed() < SUSPECT_WAIT_MAX)
            && !are_all_here()
    }

    /// Clears the note, because its work is done.
    pub fn clear(&mut self) {
        if self.notes.write.is_some() {
            self.until = Offset(i64::MIN);
            self.noted = None;
            if self.note.at_work.take().is_some() {
                self.save();
            }
        }
        self.leave();
    }

    /// Whether other records wait until this one is done.
    pub fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Call this when the task starts to run on this node.
    pub fn on_activation(&mut self, are_all_here: bool) {
        let is_single_step = self.notes.write.is_some() && !are_all_here;
        self.single_step_until = is_single_step.then(|| Instant::now() + SINGLE_STEP_TIME);
    }

    /// Allows one more attempt at the records, at an operator's request.
    pub fn allow_retry(&mut self) {
        self.retried = self.heard_crashes();
        self.others.clear();
        for crash in &mut self.note.crashes {
            crash.times = crash.times.min(CRASHES_MAX - 1);
        }
    }

    /// The crashes in this partition that other nodes have reported.
    fn heard_crashes(&self) -> Vec<Crash> {
        let known = self.notes.known.lock();
        let others = known.others.values().flatten().filter(|note| note.is_of(&self.note));
        others.flat_map(|note| note.crashes.clone()).collect()
    }

    fn suspected(&self) -> impl Iterator<Item = &Crash> + Clone {
        self.note.crashes.iter().chain(&self.others)
    }

    fn crashes(&self, at: i64) -> u32 {
        times(self.suspected(), at)
    }

    fn is_single_step(&self) -> bool {
        self.single_step_until.is_some_and(|until| Instant::now() < until)
    }

    /// Waits until it is this task's turn. It clears this note first, because the record of another task may
    /// crash the process meanwhile.
    fn be_alone(&mut self) {
        if !self.is_alone {
            self.clear();
            self.notes.enter();
            self.is_alone = true;
        }
    }

    /// Lets other records run again. The note must be cleared first, or it would be blamed for their crash.
    fn leave(&mut self) {
        if std::mem::take(&mut self.is_alone) {
            self.notes.leave();
        }
    }

    fn write(&mut self, at_work: (i64, i64), due: Option<i64>) {
        self.note.at_work = Some(at_work);
        self.note.due = due;
        self.save();
    }

    fn save(&self) {
        if let Some(write) = &self.notes.write {
            self.note.write(self.line, write);
        }
    }
}

impl Drop for TaskNotes {
    fn drop(&mut self) {
        self.leave();
        if let Some(line) = self.notes.known.lock().own.get_mut(self.line) {
            *line = (std::mem::take(&mut self.note), false);
        }
    }
}

impl std::fmt::Debug for CrashNotes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CrashNotes").field("own", &self.own()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
