//! Reports on a share partition: its progress, which records are waiting, and why.

use vltava_protocol::ids::{Offset, Timestamp};

use super::partition::SharePartition;
use super::request::SetAside;
use super::run::{Run, RunState};
use crate::group::ids::MemberId;

/// The numbers of open records in a partition, by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareSummary {
    pub held: u64,
    /// Released, and ready for the next consumer.
    pub ready: u64,
    /// Waiting for their delivery time or retry delay.
    pub delayed: u64,
    /// When the first of those is due.
    pub next_due: Option<Timestamp>,
    /// Waiting for another record with the same key.
    pub behind_key: u64,
    /// The offset of the record that most of those wait for, and their number.
    pub longest_backlog: Option<(Offset, u64)>,
    pub set_aside: u64,
}

impl SharePartition {
    /// The first offset that is not done. Set-aside and deleted records count as done.
    pub fn start(&self) -> Offset {
        let mut open = self.open.overlapping(self.log_start..=Offset(i64::MAX));
        let first = open.find(|(_, run)| !run.is_set_aside());
        first.map_or(self.end(), |(first, _)| first.max(self.log_start))
    }

    /// How many offsets after the [start](Self::start) are done or set aside.
    pub fn done_ahead(&self) -> i64 {
        let start = self.start();
        let deleted = self.open.overlapping(Offset(i64::MIN)..=start.previous());
        let deleted = deleted.filter(|(_, run)| !run.is_set_aside());
        let deleted: i64 = deleted.map(|(first, run)| start.min(run.last.next()) - first).sum();
        self.end() - start - (self.open.unfinished_records() as i64 - deleted)
    }

    /// Reads an index entry for each key and each delayed run, so it is only for the report on one group.
    pub fn summary(&self, now: Timestamp) -> ShareSummary {
        let open = &self.open;
        let mut behind_key = 0;
        let mut longest = None;
        for (key, unblocked, waiting) in open.keys().backlogs() {
            behind_key += waiting;
            longest = longest.max(Some((waiting, key, unblocked)));
        }
        let longest_backlog = longest.and_then(|(waiting, key, unblocked)| {
            let held = || Some(open.held().find(|(_, run)| run.key == Some(key))?.0);
            Some((unblocked.or_else(held)?, waiting))
        });
        let held = open.held_records();
        let delayed: u64 = open.delayed_after(now).map(|(_, records)| records).sum();
        ShareSummary {
            held,
            ready: open.unfinished_records() - held - delayed - behind_key,
            delayed,
            next_due: open.delayed_after(now).next().map(|(time, _)| time),
            behind_key,
            longest_backlog,
            set_aside: open.set_aside_records(),
        }
    }

    /// The first record that a member holds, that member, and the expiry of its lock.
    pub fn first_held(&self) -> Option<(Offset, &MemberId, Timestamp)> {
        let (first, run) = self.open.held().min_by_key(|(first, _)| *first)?;
        let RunState::Held { by, until, .. } = &run.state else { return None };
        Some((first, &by.member_id, *until))
    }

    /// How many records were set aside from this time on.
    pub fn set_aside_since(&self, since: Timestamp) -> i64 {
        let is_recent =
            |run: &Run| matches!(run.state, RunState::SetAside { at, .. } if at >= since);
        let runs = self.open.copied().chain(self.open.uncopied()).filter(|(_, run)| is_recent(run));
        runs.map(|(first, run)| run.count(first) as i64).sum()
    }

    /// The number of set-aside records without a dead letter, and when the first of them was set aside.
    pub fn without_dead_letter(&self) -> Option<(u64, Timestamp)> {
        let runs = self.open.uncopied().filter_map(|(first, run)| match run.state {
            RunState::SetAside { at, .. } => Some((run.count(first), at)),
            _ => None,
        });
        runs.reduce(|(sum, oldest), (records, at)| (sum + records, oldest.min(at)))
    }

    /// The records that were set aside, in order.
    pub fn set_aside(&self) -> impl DoubleEndedIterator<Item = SetAside> {
        let mut runs: Vec<_> = self.open.copied().chain(self.open.uncopied()).collect();
        runs.sort_unstable_by_key(|(first, _)| *first);
        runs.into_iter().flat_map(|(first, run)| run.set_aside_records(first))
    }
}
