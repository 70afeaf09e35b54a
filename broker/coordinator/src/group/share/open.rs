//! The open records of one partition, with an index for each question that a request asks.
//!
//! A partition can have millions of runs that wait, so a request must never iterate over all of them. It
//! visits only the runs that it changes, and those that members hold.
//!
//! A run is *next* if it has no key, or is the first of its key that is not set aside. A held run is always
//! first, because a redrive can open earlier records again. Only a ready run that is next can be delivered:
//!
//! ```text
//! behind its key ──▶ delayed ──▶ due, or suspects ──▶ held
//! ```
//!
//! Runs are stored in blocks of 256 offsets, so that a change rewrites only its own block.
//!
//! **Invariants:** no run crosses the boundary of a block. The indexes are a function of the runs and the
//! time, because runs change only through `insert` and `remove`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use vltava_protocol::ids::{Offset, Timestamp};
use vltava_storage::bugs::{Bug, planted};

use super::run::{Run, RunState};
use crate::group::ids::MemberId;

/// The number of offsets in a block. The position of an offset in its block fits in a byte.
const BLOCK_OFFSETS: i64 = 256;
/// The maximum number of delayed runs that become due in one step. The others follow in the next steps.
const DUE_AT_ONCE_MAX: usize = 4_096;

/// The open records of one partition. Each run is identified by its first offset.
#[derive(Clone, Debug, Default)]
pub struct OpenRuns {
    runs: BTreeMap<Offset, Run>,
    /// The runs that have a key and are not set aside.
    by_key: BTreeSet<KeyEntry>,
    /// The ready runs that are next. Each is in one of these three.
    delayed: BTreeSet<(Timestamp, Offset)>,
    due: BTreeSet<Offset>,
    suspects: BTreeSet<Offset>,
    /// The held runs. No set is empty.
    held: BTreeMap<MemberId, BTreeSet<Offset>>,
    /// The ready runs whose last lock expired.
    expired: BTreeSet<Offset>,
    /// The runs that were set aside, by whether the dead letter topic has them.
    copied: BTreeSet<Offset>,
    uncopied: BTreeSet<Offset>,
    held_records: u64,
    /// The number of records that are not set aside.
    unfinished_records: u64,
    now: Timestamp,
    /// The blocks that must be written to the log.
    changed: BTreeSet<i64>,
}

/// Sorts the runs of a key in the order in which they block each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyEntry {
    key: u64,
    is_ready: bool,
    first: Offset,
}

/// Reading.
impl OpenRuns {
    /// The number of runs.
    pub fn len(&self) -> usize {
        self.runs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// All runs, in order. Only for reports and for an operator's changes.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Offset, &Run)> {
        self.starting_in(Offset(i64::MIN)..=Offset(i64::MAX))
    }

    /// The runs that contain offsets of a range, in order.
    pub fn overlapping(
        &self,
        offsets: RangeInclusive<Offset>,
    ) -> impl Iterator<Item = (Offset, &Run)> {
        let (first, last) = offsets.into_inner();
        let before = self.runs.range(..first).next_back().filter(|(_, run)| run.last >= first);
        self.starting_in(before.map_or(first, |(from, _)| *from)..=last)
    }

    pub(super) fn get(&self, first: Offset) -> &Run {
        count_visit();
        &self.runs[&first]
    }

    /// The first run that can be delivered together with others.
    pub(super) fn first_due(&self) -> Option<Offset> {
        self.due.first().copied()
    }

    /// The first run whose records can be delivered alone.
    pub(super) fn first_suspect(&self) -> Option<Offset> {
        self.suspects.first().copied()
    }

    /// The runs that a member holds, in order.
    pub(super) fn held_by(&self, member_id: &MemberId) -> impl Iterator<Item = (Offset, &Run)> {
        self.at(self.held.get(member_id).into_iter().flatten())
    }

    /// The runs that any member holds, by member.
    pub(super) fn held(&self) -> impl Iterator<Item = (Offset, &Run)> {
        self.at(self.held.values().flatten())
    }

    /// The ready runs whose last lock expired.
    pub(super) fn expired(&self) -> impl Iterator<Item = (Offset, &Run)> {
        self.at(self.expired.iter())
    }

    /// The set-aside runs that the dead letter topic has, in order.
    pub(super) fn copied(&self) -> impl ExactSizeIterator<Item = (Offset, &Run)> {
        self.copied.iter().map(|first| (*first, self.get(*first)))
    }

    /// The other set-aside runs, in order.
    pub(super) fn uncopied(&self) -> impl ExactSizeIterator<Item = (Offset, &Run)> {
        self.uncopied.iter().map(|first| (*first, self.get(*first)))
    }

    pub(super) fn held_records(&self) -> u64 {
        self.held_records
    }

    pub(super) fn unfinished_records(&self) -> u64 {
        self.unfinished_records
    }

    fn starting_in(
        &self,
        offsets: RangeInclusive<Offset>,
    ) -> impl DoubleEndedIterator<Item = (Offset, &Run)> {
        self.runs.range(offsets).map(|(first, run)| (*first, run)).inspect(|_| count_visit())
    }

    fn at<'a>(
        &'a self,
        offsets: impl Iterator<Item = &'a Offset>,
    ) -> impl Iterator<Item = (Offset, &'a Run)> {
        offsets.map(|first| (*first, self.get(*first)))
    }
}

/// Changing.
impl OpenRuns {
    /// Makes the delayed runs due whose time has come.
    pub(super) fn advance(&mut self, now: Timestamp) {
        self.now = self.now.max(now);
        for _ in 0..DUE_AT_ONCE_MAX {
            let Some(&(time, first)) = self.delayed.first() else { return };
            if time > now {
                return;
            }
            self.delayed.pop_first();
            self.offer(first);
        }
    }

    /// Adds records that were not open, split at the boundaries of blocks.
    pub(super) fn add(&mut self, mut first: Offset, run: &Run) {
        while first <= run.last {
            let last = run.last.min(*offsets_of_block(block_number(first)).end());
            self.insert(first, Run { last, ..run.clone() });
            first = last.next();
        }
    }

    /// Changes a run. It must not grow beyond its block.
    pub(super) fn update(&mut self, first: Offset, change: impl FnOnce(&mut Run)) {
        let mut run = self.remove(first);
        change(&mut run);
        self.insert(first, run);
    }

    /// Returns the wanted runs in a range, after splitting those that extend beyond it.
    pub(super) fn select(
        &mut self,
        offsets: RangeInclusive<Offset>,
        is_wanted: impl Fn(&Run) -> bool,
    ) -> Vec<Offset> {
        let (first, last) = (*offsets.start(), *offsets.end());
        let wanted = self.overlapping(offsets).filter(|(_, run)| is_wanted(run));
        let mut wanted: Vec<Offset> = wanted.map(|(from, _)| from).collect();
        if let Some(from) = wanted.first_mut().filter(|from| **from < first) {
            self.truncate(*from, first.previous());
            *from = first;
        }
        if let Some(from) = wanted.last() {
            self.truncate(*from, last);
        }
        wanted
    }

    /// Makes the records of a run after `last`, if it has any, a run of their own.
    pub(super) fn truncate(&mut self, first: Offset, last: Offset) {
        let run = self.get(first);
        if run.last > last {
            let rest = run.clone();
            self.update(first, |run| run.last = last);
            self.insert(last.next(), rest);
        }
    }

    /// Renews the lock of a held run without writing it to the log: a new coordinator renews all locks. A
    /// renewal that a member learns of must be written, or a deposed coordinator could confirm it.
    pub(super) fn renew_in_memory(&mut self, first: Offset, deadline: Timestamp) {
        if let Some(run) = self.runs.get_mut(&first) {
            run.renew(deadline);
        }
    }

    pub(super) fn remove(&mut self, first: Offset) -> Run {
        self.withdraw(first);
        let run = self.runs.remove(&first).expect("the caller has found the run");
        self.changed.insert(block_number(first));
        match &run.state {
            RunState::Ready { .. } => _ = self.expired.remove(&first),
            RunState::Held { by, .. } => {
                let held = self.held.get_mut(&by.member_id).expect("a held run is in the index");
                held.remove(&first);
                if held.is_empty() {
                    self.held.remove(&by.member_id);
                }
                self.held_records -= run.count(first);
            }
            RunState::SetAside { is_copied: true, .. } => _ = self.copied.remove(&first),
            RunState::SetAside { is_copied: false, .. } => _ = self.uncopied.remove(&first),
        }
        if !run.is_set_aside() {
            self.unfinished_records -= run.count(first);
        }
        if let Some(entry) = KeyEntry::of(first, &run) {
            self.by_key.remove(&entry);
            if let Some(next) = self.next_of(entry.key).filter(|next| entry < *next) {
                self.offer(next.first);
            }
        }
        run
    }

    /// Removes all runs.
    pub(super) fn clear(&mut self) {
        *self = Self { changed: self.blocks(), ..Self::default() };
    }

    fn insert(&mut self, first: Offset, run: Run) {
        self.changed.insert(block_number(first));
        match &run.state {
            RunState::Ready { expired: None, .. } => {}
            RunState::Ready { expired: Some(_), .. } => _ = self.expired.insert(first),
            RunState::Held { by, .. } => {
                self.held.entry(by.member_id.clone()).or_default().insert(first);
                self.held_records += run.count(first);
            }
            RunState::SetAside { is_copied: true, .. } => _ = self.copied.insert(first),
            RunState::SetAside { is_copied: false, .. } => _ = self.uncopied.insert(first),
        }
        if !run.is_set_aside() {
            self.unfinished_records += run.count(first);
        }
        let entry = KeyEntry::of(first, &run);
        self.runs.insert(first, run);
        if let Some(entry) = entry {
            let next = self.next_of(entry.key);
            self.by_key.insert(entry);
            match next {
                Some(next) if next < entry => return,
                Some(next) => self.withdraw(next.first),
                None => {}
            }
        }
        self.offer(first);
    }

    /// The run that blocks all others with this key.
    fn next_of(&self, key: u64) -> Option<KeyEntry> {
        let least = KeyEntry { key, is_ready: false, first: Offset(i64::MIN) };
        self.by_key.range(least..).next().filter(|entry| entry.key == key).copied()
    }

    /// Indexes a run that has become next, if it is ready.
    fn offer(&mut self, first: Offset) {
        let run = self.get(first);
        let RunState::Ready { not_before, .. } = run.state else { return };
        if not_before > self.now {
            self.delayed.insert((not_before, first));
        } else if run.is_suspect() {
            self.suspects.insert(first);
        } else {
            self.due.insert(first);
        }
    }

    /// Undoes [`offer`](Self::offer).
    fn withdraw(&mut self, first: Offset) {
        let RunState::Ready { not_before, .. } = self.get(first).state else { return };
        if !self.due.remove(&first) && !self.suspects.remove(&first) {
            self.delayed.remove(&(not_before, first));
        }
    }
}

/// Blocks.
impl OpenRuns {
    /// The blocks that have a record in the log, or will have one.
    pub(super) fn blocks(&self) -> BTreeSet<i64> {
        let (mut blocks, mut from) = (self.changed.clone(), Offset(i64::MIN));
        while let Some((first, _)) = self.runs.range(from..).next() {
            let number = block_number(*first);
            blocks.insert(number);
            let Some(next) = offsets_of_block(number).end().checked_add(1) else { break };
            from = next;
        }
        blocks
    }

    /// The runs of a block, in order.
    pub(super) fn of_block(&self, number: i64) -> impl Iterator<Item = (Offset, &Run)> {
        self.starting_in(offsets_of_block(number))
    }

    /// Returns the blocks that have changed since the last call, after merging their equal neighbors.
    pub(super) fn take_changed(&mut self) -> BTreeSet<i64> {
        for number in std::mem::take(&mut self.changed) {
            self.merge(number);
            self.changed.insert(number);
        }
        std::mem::take(&mut self.changed)
    }

    /// Replaces the runs of a block with those from the log.
    pub(super) fn replace_block(&mut self, number: i64, runs: Vec<(Offset, Run)>) {
        let old: Vec<Offset> = self.of_block(number).map(|(first, _)| first).collect();
        for first in old {
            self.remove(first);
        }
        for (first, run) in runs {
            self.insert(first, run);
        }
        self.changed.remove(&number);
    }

    fn merge(&mut self, number: i64) {
        // Each run that continues its predecessor, and the first of the runs that it joins.
        let mut joining: Vec<(Offset, Offset)> = Vec::new();
        let mut before: Option<(Offset, &Run)> = None;
        for (first, run) in self.of_block(number) {
            let continued = before.filter(|(_, before)| {
                before.last.next() == first && before.key == run.key && before.has_same_state(run)
            });
            joining.extend(continued.map(|(start, _)| (first, start)));
            before = Some((continued.map_or(first, |(start, _)| start), run));
        }
        for (first, start) in joining {
            let last = self.remove(first).last;
            self.update(start, |run| run.last = last);
        }
    }
}

impl KeyEntry {
    fn of(first: Offset, run: &Run) -> Option<Self> {
        let is_ready = run.is_ready();
        let is_ignored = is_ready && run.deliveries > 0 && planted(Bug::KeyOvertaken);
        let key = run.key.filter(|_| !run.is_set_aside() && !is_ignored)?;
        Some(Self { key, is_ready, first })
    }
}

fn block_number(offset: Offset) -> i64 {
    offset.0.div_euclid(BLOCK_OFFSETS)
}

/// The number must be that of an offset's block.
pub(super) fn offsets_of_block(number: i64) -> RangeInclusive<Offset> {
    let first = Offset(number * BLOCK_OFFSETS);
    first..=first + (BLOCK_OFFSETS - 1)
}

/// Whether offsets can be in the block with this number.
pub(super) fn is_block(number: i64) -> bool {
    (0..=block_number(Offset(i64::MAX))).contains(&number)
}

#[cfg(test)]
thread_local! {
    /// How often this thread has read a run. Tests measure the cost of requests with it.
    pub(in crate::group) static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

fn count_visit() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

#[cfg(test)]
impl OpenRuns {
    /// Compares the indexes with their definitions.
    pub(in crate::group) fn check_indexes(&self) {
        let with = |is_wanted: fn(&Run) -> bool| self.iter().filter(move |(_, run)| is_wanted(run));
        let firsts = |is_wanted| with(is_wanted).map(|(first, _)| first).collect::<Vec<_>>();
        let records = |is_wanted| with(is_wanted).map(|(first, run)| run.count(first)).sum::<u64>();
        let sorted = |offsets: &mut dyn Iterator<Item = &Offset>| {
            let mut offsets: Vec<Offset> = offsets.copied().collect();
            offsets.sort_unstable();
            offsets
        };
        let mut blocked: BTreeSet<u64> =
            with(Run::is_held).filter_map(|(_, run)| run.key).collect();
        let next =
            with(Run::is_ready).filter(|(_, run)| run.key.is_none_or(|it| blocked.insert(it)));
        let next: Vec<Offset> = next.map(|(first, _)| first).collect();
        let delayed = self.delayed.iter().map(|(_, first)| first);
        assert_eq!(sorted(&mut delayed.chain(&self.due).chain(&self.suspects)), next);
        assert_eq!(sorted(&mut self.held.values().flatten()), firsts(Run::is_held));
        assert_eq!(
            sorted(&mut self.copied.iter().chain(&self.uncopied)),
            firsts(Run::is_set_aside)
        );
        assert_eq!(self.held_records, records(Run::is_held));
        assert_eq!(self.unfinished_records, records(|run| !run.is_set_aside()));
    }
}
