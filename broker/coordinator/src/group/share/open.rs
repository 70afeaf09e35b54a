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
//! Each change is also kept until it is written to the log.
//!
//! **Invariant:** the indexes are a function of the runs and the time, because every change of a run is
//! followed by `reindex`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use vltava_protocol::ids::{Offset, Timestamp};

use super::blocks::{Blocks, block_number, offsets_of_block};
use super::keys::{KeyQueues, Unblocked, is_queued};
use super::run::{Run, RunState};
use crate::group::ids::MemberId;

/// The maximum number of delayed runs that become due in one step. The others follow in the next steps.
const DUE_AT_ONCE_MAX: usize = 4_096;

/// The open records of one partition. Each run is identified by its first offset.
#[derive(Clone, Debug, Default)]
pub struct OpenRuns {
    runs: Blocks,
    keys: KeyQueues,
    /// The ready runs that are next. Each is in one of these three; a delayed one with the number of its
    /// records that no other one blocks.
    delayed: BTreeMap<(Timestamp, Offset), u64>,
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
    set_aside_records: u64,
    now: Timestamp,
    /// The changes that must be written to the log, in order.
    changes: Vec<Change>,
}

/// The new state of consecutive offsets in one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) first: Offset,
    pub(super) last: Offset,
    /// `None` if they are no longer open.
    pub(super) run: Option<Run>,
}

/// Reading.
impl OpenRuns {
    /// The number of runs.
    pub fn len(&self) -> usize {
        self.runs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All runs, in order. Only for reports and for an operator's changes.
    pub fn iter(&self) -> impl Iterator<Item = (Offset, &Run)> {
        self.starting_in(Offset(i64::MIN)..=Offset(i64::MAX))
    }

    /// The runs that contain offsets of a range, in order.
    pub fn overlapping(
        &self,
        offsets: RangeInclusive<Offset>,
    ) -> impl Iterator<Item = (Offset, &Run)> {
        let (first, last) = offsets.into_inner();
        let start = self.runs.containing(first).inspect(|_| count_visit());
        // Most ranges are within one run, and need no second search.
        let covered = start.map_or(first, |(_, run)| run.last);
        let rest = (covered < last).then(|| self.starting_in(covered.next()..=last));
        start.into_iter().chain(rest.into_iter().flatten())
    }

    pub(super) fn get(&self, first: Offset) -> &Run {
        count_visit();
        self.runs.get(first).expect("the caller has found the run")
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

    pub(super) fn set_aside_records(&self) -> u64 {
        self.set_aside_records
    }

    pub(super) fn keys(&self) -> &KeyQueues {
        &self.keys
    }

    /// The times after `now` at which records become due that no other one blocks, in order, and the number
    /// of those records.
    pub(super) fn delayed_after(&self, now: Timestamp) -> impl Iterator<Item = (Timestamp, u64)> {
        let later = (Bound::Excluded((now, Offset(i64::MAX))), Bound::Unbounded);
        self.delayed.range(later).map(|((time, _), records)| (*time, *records))
    }

    fn starting_in(&self, offsets: RangeInclusive<Offset>) -> impl Iterator<Item = (Offset, &Run)> {
        self.runs.starting_in(offsets).inspect(|_| count_visit())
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
            let Some((&(time, first), _)) = self.delayed.first_key_value() else { return };
            if time > now {
                return;
            }
            self.delayed.pop_first();
            self.offer(first, &self.get(first).clone());
        }
    }

    /// Adds records that were not open, split at the boundaries of blocks.
    pub(super) fn add(&mut self, mut first: Offset, run: &Run) {
        while first <= run.last {
            let block = offsets_of_block(block_number(first));
            let last = run.last.min(*block.end());
            let part = Run { last, ..run.clone() };
            self.changes.push(Change { first, last, run: Some(part.clone()) });
            let before = block.contains(&first.previous()).then(|| first.previous());
            let continued = before.and_then(|before| self.runs.containing(before));
            let continued = continued.filter(|(_, it)| it.key == run.key && it.has_same_state(run));
            match continued {
                Some((from, _)) => _ = self.modify(from, |before| before.last = last),
                None => self.insert(first, part),
            }
            first = last.next();
        }
    }

    /// Changes the state of a run, but neither its offsets nor its key.
    pub(super) fn update(&mut self, first: Offset, change: impl FnOnce(&mut Run)) {
        let run = self.modify(first, change);
        self.changes.push(Change { first, last: run.last, run: Some(run) });
    }

    /// Returns the wanted runs in a range, after splitting those that extend beyond it.
    pub(super) fn select(
        &mut self,
        offsets: RangeInclusive<Offset>,
        is_wanted: impl Fn(&Run) -> bool,
    ) -> Vec<Offset> {
        let (first, last) = (*offsets.start(), *offsets.end());
        let mut wanted = Vec::new();
        let mut exceeds = false;
        for (from, run) in self.overlapping(offsets).filter(|(_, run)| is_wanted(run)) {
            wanted.push(from);
            exceeds = run.last > last;
        }
        if let Some(from) = wanted.first_mut().filter(|from| **from < first) {
            self.split(*from, first.previous());
            *from = first;
        }
        if let Some(from) = wanted.last().filter(|_| exceeds) {
            self.split(*from, last);
        }
        wanted
    }

    /// Makes the records of a run after `last` a run of their own. There must be some. No record changes its
    /// state, so the log needs no change.
    pub(super) fn split(&mut self, first: Offset, last: Offset) {
        let rest = self.get(first).clone();
        self.modify(first, |run| run.last = last);
        self.insert(last.next(), rest);
    }

    /// Renews the lock of a held run without writing it to the log: a new coordinator renews all locks. A
    /// renewal that a member learns of must be written, or a deposed coordinator could confirm it.
    pub(super) fn renew_in_memory(&mut self, first: Offset, deadline: Timestamp) {
        if let Some(run) = self.runs.get_mut(first) {
            run.renew(deadline);
        }
    }

    pub(super) fn remove(&mut self, first: Offset) -> Run {
        let run = self.take(first);
        self.changes.push(Change { first, last: run.last, run: None });
        run
    }

    /// Removes all runs.
    pub(super) fn clear(&mut self) {
        let mut changes = self.take_changes();
        changes.extend(self.blocks().map(Change::clearing));
        *self = Self { changes, ..Self::default() };
    }
}

/// Changes that are not recorded for the log, and the indexes.
impl OpenRuns {
    fn insert(&mut self, first: Offset, run: Run) {
        self.reindex(first, None, Some(&run));
        self.runs.insert(first, run);
    }

    /// Returns a copy of the changed run.
    fn modify(&mut self, first: Offset, change: impl FnOnce(&mut Run)) -> Run {
        count_visit();
        let run = self.runs.get_mut(first).expect("the caller has found the run");
        let old = run.clone();
        change(run);
        let new = run.clone();
        self.reindex(first, Some(&old), Some(&new));
        new
    }

    fn take(&mut self, first: Offset) -> Run {
        count_visit();
        let run = self.runs.remove(first).expect("the caller has found the run");
        self.reindex(first, Some(&run), None);
        run
    }

    /// Replaces a run in all indexes.
    fn reindex(&mut self, first: Offset, old: Option<&Run>, new: Option<&Run>) {
        if let Some(old) = old {
            self.unindex_state(first, old);
        }
        if let Some(new) = new {
            self.index_state(first, new);
        }
        let unblocked = self.keys.replace(first, old, new);
        let Unblocked { before, after } =
            unblocked.unwrap_or(Unblocked { before: None, after: None });
        if let Some(old) = old.filter(|old| before == Some(first) || !is_queued(old)) {
            self.withdraw(first, old);
        }
        if let Some(new) = new.filter(|new| after == Some(first) || !is_queued(new)) {
            self.offer(first, new);
        }
        if before == after {
            return;
        }
        if let Some(blocked) = before.filter(|other| *other != first) {
            self.withdraw(blocked, &self.get(blocked).clone());
        }
        if let Some(unblocked) = after.filter(|other| *other != first) {
            self.offer(unblocked, &self.get(unblocked).clone());
        }
    }

    fn index_state(&mut self, first: Offset, run: &Run) {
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
        *self.records_like(run) += run.count(first);
    }

    fn unindex_state(&mut self, first: Offset, run: &Run) {
        match &run.state {
            RunState::Ready { expired: None, .. } => {}
            RunState::Ready { expired: Some(_), .. } => _ = self.expired.remove(&first),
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
        *self.records_like(run) -= run.count(first);
    }

    fn records_like(&mut self, run: &Run) -> &mut u64 {
        if run.is_set_aside() { &mut self.set_aside_records } else { &mut self.unfinished_records }
    }

    /// Indexes a run that has become next, if it is ready.
    fn offer(&mut self, first: Offset, run: &Run) {
        let RunState::Ready { not_before, .. } = run.state else { return };
        if not_before > self.now {
            self.delayed.insert((not_before, first), run.deliverable_count(first));
        } else if run.is_suspect() {
            self.suspects.insert(first);
        } else {
            self.due.insert(first);
        }
    }

    /// Undoes [`offer`](Self::offer).
    fn withdraw(&mut self, first: Offset, run: &Run) {
        let RunState::Ready { not_before, .. } = run.state else { return };
        if !self.due.remove(&first) && !self.suspects.remove(&first) {
            self.delayed.remove(&(not_before, first));
        }
    }
}

/// The log.
impl OpenRuns {
    /// The blocks that have runs, in order.
    pub(super) fn blocks(&self) -> impl Iterator<Item = i64> {
        self.runs.numbers()
    }

    /// The runs of a block, in order.
    pub(super) fn of_block(&self, number: i64) -> impl Iterator<Item = (Offset, &Run)> {
        self.starting_in(offsets_of_block(number))
    }

    /// Returns the changes since the last call, in order.
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Applies a change from the log.
    pub(super) fn load(&mut self, Change { first, last, run }: Change) {
        for from in self.select(first..=last, |_| true) {
            self.take(from);
        }
        if let Some(run) = run {
            self.insert(first, run);
        }
    }
}

impl Change {
    /// Removes all runs of a block.
    pub(super) fn clearing(block: i64) -> Self {
        let (first, last) = offsets_of_block(block).into_inner();
        Self { first, last, run: None }
    }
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
        let delayed = self.delayed.keys().map(|(_, first)| first);
        assert_eq!(sorted(&mut delayed.chain(&self.due).chain(&self.suspects)), next);
        assert_eq!(sorted(&mut self.held.values().flatten()), firsts(Run::is_held));
        assert_eq!(
            sorted(&mut self.copied.iter().chain(&self.uncopied)),
            firsts(Run::is_set_aside)
        );
        assert_eq!(self.held_records, records(Run::is_held));
        assert_eq!(self.unfinished_records, records(|run| !run.is_set_aside()));
        assert_eq!(self.set_aside_records, records(Run::is_set_aside));
        let unblocked: u64 = next.iter().map(|it| self.get(*it).deliverable_count(*it)).sum();
        let waiting: u64 = self.keys.backlogs().map(|(.., waiting)| waiting).sum();
        assert_eq!(unblocked + waiting, records(Run::is_ready));
    }
}
