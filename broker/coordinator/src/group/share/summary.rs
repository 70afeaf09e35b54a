//! Reports on a share partition: its progress, which records are waiting, and why.

use std::collections::BTreeMap;

use vltava_protocol::ids::{Offset, Timestamp};

use super::partition::{RUNS_MAX, RunState, SharePartition};
use super::request::SetAside;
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
    /// Whether so many are open that no new ones are delivered.
    pub is_full: bool,
}

impl SharePartition {
    /// The first offset that is not done. Set-aside records count as done.
    pub fn start(&self) -> Offset {
        let mut open = self.open.iter();
        let first = open.find(|(_, run)| !run.is_set_aside());
        first.map_or(self.end, |(first, _)| *first)
    }

    /// How many offsets after the [start](Self::start) are done or set aside.
    pub fn done_ahead(&self) -> i64 {
        let open = self.open.iter();
        let open = open.filter(|(_, run)| !run.is_set_aside());
        self.end - self.start() - open.map(|(first, run)| run.last - *first + 1).sum::<i64>()
    }

    pub fn summary(&self, now: Timestamp) -> ShareSummary {
        let is_full = self.open.len() >= RUNS_MAX;
        let mut summary = ShareSummary { is_full, ..ShareSummary::default() };
        // For each key, the record that blocks it, and how many wait for it.
        let held = self.open.iter().filter(|(_, run)| run.is_held());
        let mut backlogs: BTreeMap<u64, (Offset, u64)> =
            held.filter_map(|(first, run)| Some((run.key?, (*first, 0)))).collect();
        for (first, run) in &self.open {
            let records = run.count(*first);
            match run.state {
                RunState::Held { .. } => summary.held += records,
                RunState::SetAside { .. } => summary.set_aside += records,
                RunState::Ready { not_before, .. } => {
                    let backlog = run.key.map(|key| backlogs.entry(key).or_insert((*first, 0)));
                    if let Some((_, waiting)) = backlog.filter(|(blocking, _)| blocking != first) {
                        *waiting += records;
                        summary.behind_key += records;
                    } else if not_before > now {
                        summary.delayed += records;
                        summary.next_due = summary.next_due.into_iter().chain([not_before]).min();
                    } else {
                        summary.ready += records;
                    }
                }
            }
        }
        let backlogs = backlogs.into_values().filter(|(_, waiting)| *waiting > 0);
        ShareSummary { longest_backlog: backlogs.max_by_key(|(_, waiting)| *waiting), ..summary }
    }

    /// The first record that a member holds, that member, and the expiry of its lock.
    pub fn first_held(&self) -> Option<(Offset, &MemberId, Timestamp)> {
        self.open.iter().find_map(|(first, run)| match &run.state {
            RunState::Held { by, until, .. } => Some((*first, &by.member_id, *until)),
            _ => None,
        })
    }

    /// How many records were set aside from this time on.
    pub fn set_aside_since(&self, since: Timestamp) -> i64 {
        let runs = self.open.iter();
        let runs = runs
            .filter(|(_, run)| matches!(run.state, RunState::SetAside { at, .. } if at >= since));
        runs.map(|(first, run)| run.last - *first + 1).sum()
    }

    /// The records that were set aside, in order, and whether the dead letter topic has them.
    pub fn set_aside(&self) -> impl DoubleEndedIterator<Item = (SetAside, bool)> {
        let runs = self.open.iter().filter_map(|(first, run)| {
            let RunState::SetAside { reason, at, is_copied } = run.state else { return None };
            let deliveries = run.deliveries;
            let record = move |offset| (SetAside { offset, reason, at, deliveries }, is_copied);
            Some((first.0..=run.last.0).map(Offset).map(record))
        });
        runs.flatten()
    }
}
