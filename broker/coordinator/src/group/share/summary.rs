//! What people want to know of a share partition: how far it is, what waits, and why.

use std::collections::BTreeMap;

use vltava_protocol::ids::Timestamp;

use super::request::SetAside;
use super::{RUNS_MAX, RunState, SharePartition};
use crate::group::ids::MemberId;

/// The open records of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareSummary {
    pub held: u64,
    /// Released, and ready for the next consumer.
    pub ready: u64,
    /// Waiting for their time.
    pub delayed: u64,
    /// When the first of those is due.
    pub next_due: Option<Timestamp>,
    /// Waiting for another record with the same key.
    pub behind_key: u64,
    /// The offset of the record that most of those wait for, and their number.
    pub longest_backlog: Option<(i64, u64)>,
    pub set_aside: u64,
    /// Whether so many are open that no new ones are delivered.
    pub is_full: bool,
}

impl SharePartition {
    /// The first offset that is not done. What was set aside does not count.
    pub fn start(&self) -> i64 {
        let mut open = self.open.iter();
        let first = open.find(|(_, run)| !matches!(run.state, RunState::SetAside { .. }));
        first.map_or(self.end, |(first, _)| *first)
    }

    /// How many offsets after the [start](Self::start) are done or set aside.
    pub fn done_ahead(&self) -> i64 {
        let open = self.open.iter();
        let open = open.filter(|(_, run)| !matches!(run.state, RunState::SetAside { .. }));
        self.end - self.start() - open.map(|(first, run)| run.last - first + 1).sum::<i64>()
    }

    pub fn summary(&self, now: Timestamp) -> ShareSummary {
        let is_full = self.open.len() >= RUNS_MAX;
        let mut summary = ShareSummary { is_full, ..ShareSummary::default() };
        // For each key, the record whose turn it is, and how many wait for it.
        let held = self.open.iter().filter(|(_, run)| matches!(run.state, RunState::Held { .. }));
        let mut backlogs: BTreeMap<u64, (i64, u64)> =
            held.filter_map(|(first, run)| Some((run.key?, (*first, 0)))).collect();
        for (first, run) in &self.open {
            let records = (run.last - first + 1) as u64;
            match run.state {
                RunState::Held { .. } => summary.held += records,
                RunState::SetAside { .. } => summary.set_aside += records,
                RunState::Ready { not_before, .. } => {
                    let backlog = run.key.map(|key| backlogs.entry(key).or_insert((*first, 0)));
                    if let Some((_, waiting)) = backlog.filter(|(turn, _)| turn != first) {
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

    /// The first record that a member holds, that member, and the end of its lock.
    pub fn first_held(&self) -> Option<(i64, &MemberId, Timestamp)> {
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
        runs.map(|(first, run)| run.last - first + 1).sum()
    }

    /// The records that were set aside, in order, and whether the dead letter topic has them.
    pub fn set_aside(&self) -> impl DoubleEndedIterator<Item = (SetAside, bool)> {
        let runs = self.open.iter().filter_map(|(first, run)| {
            let RunState::SetAside { reason, at, is_copied } = run.state else { return None };
            let (at_ms, deliveries) = (at.0, run.deliveries);
            let record = move |offset| (SetAside { offset, reason, at_ms, deliveries }, is_copied);
            Some((*first..=run.last).map(record))
        });
        runs.flatten()
    }
}
