//! Decides whether the backlog of a group keeps growing.
//!
//! Commits and bursts make a backlog a sawtooth, so the minima of three consecutive blocks of time are
//! compared. A burst raises them once, and overload twice. Several lengths of blocks are tried, because
//! overload may come in bursts, too.

use std::collections::VecDeque;

use crate::stats::{GrowingBacklog, rounded};

/// The shortest slot. A slot is at least as long as the usual pause.
const SLOT_MS: i64 = 10_000;
/// The lengths of blocks, in slots.
const BLOCK_SLOTS: [usize; 3] = [2, 8, 32];
const SLOTS_MAX: usize = 3 * BLOCK_SLOTS[2];
/// A group that leaves less than this share of the new records unread keeps up.
const DEFICIT_MIN: f64 = 0.1;
/// Less growth from one block to the next is noise.
const GROWTH_MIN: i64 = 5;
/// A backlog is a problem if it has the input of this time, beyond that of the usual pause.
const LATE_MS: i64 = 60_000;

/// The backlog since it was last empty.
#[derive(Debug, Default)]
pub(super) struct Trend {
    slots: VecDeque<Block>,
    open: Option<Block>,
    /// The greatest backlog since the last problem began.
    peak: i64,
    is_fine: bool,
    problem: Option<GrowingBacklog>,
}

/// A slot, or several consecutive ones.
#[derive(Clone, Copy, Debug)]
struct Block {
    began_at: i64,
    ended_at: i64,
    /// The backlog at those two times, and its extremes between them.
    first: i64,
    last: i64,
    least: i64,
    most: i64,
    done: f64,
}

impl Block {
    fn at(now: i64, backlog: i64) -> Self {
        let (first, last, least, most) = (backlog, backlog, backlog, backlog);
        Self { began_at: now, ended_at: now, first, last, least, most, done: 0.0 }
    }

    fn followed_by(self, next: Self) -> Self {
        Self {
            ended_at: next.ended_at,
            last: next.last,
            least: self.least.min(next.least),
            most: self.most.max(next.most),
            done: self.done + next.done,
            ..self
        }
    }

    fn written(self) -> f64 {
        self.done + (self.last - self.first) as f64
    }

    fn grows_to(self, next: Self) -> bool {
        let growth = (next.least - self.least).min(next.most - self.most);
        next.done > 0.0 && growth >= GROWTH_MIN && growth as f64 >= DEFICIT_MIN * next.written()
    }
}

impl Trend {
    /// Discards the measurements, but not what they have shown.
    pub(super) fn restart(&mut self) {
        self.slots.clear();
        self.open = None;
    }

    /// `done` are the records since the last call. `pause_ms` is the usual pause; `None` while the group does
    /// not run steadily, so that its rate means nothing.
    pub(super) fn update(&mut self, backlog: i64, done: f64, pause_ms: Option<i64>, now: i64) {
        self.peak = self.peak.max(backlog);
        let recently_done = self.block(0, BLOCK_SLOTS[0]).map_or(0.0, |block| block.done);
        if backlog <= self.peak / 2 || backlog as f64 <= recently_done {
            self.is_fine = true;
            self.problem = None;
        }
        if let Some(problem) = &mut self.problem {
            problem.records = backlog;
        }
        let Some(pause_ms) = pause_ms.filter(|_| backlog > 0) else { return self.restart() };
        let step = Block { done, ..Block::at(now, backlog) };
        let slot = self.open.map_or(Block::at(now, backlog), |open| open.followed_by(step));
        if now - slot.began_at < SLOT_MS.max(pause_ms) {
            self.open = Some(slot);
            return;
        }
        self.open = Some(Block::at(now, backlog));
        if self.slots.len() == SLOTS_MAX {
            self.slots.pop_front();
        }
        self.slots.push_back(slot);
        if let Some(problem) = BLOCK_SLOTS.iter().find_map(|it| self.growth(*it, pause_ms)) {
            if self.problem.replace(problem).is_none() {
                self.peak = backlog;
            }
            self.is_fine = false;
        }
    }

    /// The block of this many slots that has `age` such blocks after it.
    fn block(&self, age: usize, slots: usize) -> Option<Block> {
        let start = self.slots.len().checked_sub((age + 1) * slots)?;
        self.slots.range(start..start + slots).copied().reduce(Block::followed_by)
    }

    fn growth(&self, slots: usize, pause_ms: i64) -> Option<GrowingBacklog> {
        let (first, second) = (self.block(2, slots)?, self.block(1, slots)?);
        let third = self.block(0, slots)?;
        let all = first.followed_by(second).followed_by(third);
        let measured_ms = all.ended_at - all.began_at;
        let per_ms = |records: f64| records / measured_ms as f64;
        let is_late = all.last as f64 >= per_ms(all.written()) * (LATE_MS + pause_ms) as f64;
        let is_growing = first.grows_to(second) && second.grows_to(third) && all.last > all.first;
        (is_late && is_growing).then(|| GrowingBacklog {
            records: all.last,
            measured_ms,
            done_per_s: rounded(1e3 * per_ms(all.done)),
            written_per_s: rounded(1e3 * per_ms(all.written())),
        })
    }

    pub(super) fn problem(&self) -> Option<GrowingBacklog> {
        self.problem
    }

    /// Whether the backlog was observed to be small, or to shrink by half.
    pub(super) fn is_fine(&self) -> bool {
        self.is_fine
    }

    /// Whether the backlog has recently shrunk; `None` if it was not measured for long enough.
    pub(super) fn is_shrinking(&self) -> Option<bool> {
        let shrinks =
            |slots: &usize| Some(self.block(0, *slots)?.least < self.block(1, *slots)?.least);
        BLOCK_SLOTS.iter().filter_map(shrinks).reduce(|a, b| a || b)
    }
}
