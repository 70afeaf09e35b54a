//! What members say about their records: accepted, given back, or rejected and set aside.

use vltava_protocol::ids::Timestamp;

use super::deliver::Taker;
use super::request::{Acknowledgement, SetAside};
use super::settings::ShareSettings;
use super::{Holder, Reason, Run, RunState, SharePartition, block_of};

/// `AcknowledgeType` of `GAP` and `ACCEPT`: the record is done.
const DONE: std::ops::RangeInclusive<i8> = 0..=1;
/// `AcknowledgeType.RELEASE`.
const RELEASE: i8 = 2;

/// The most records of a partition that are remembered after they were set aside.
const SET_ASIDE_MAX: usize = 10_000;
/// The most records that are copied to the dead letter topic at a time.
const COPIED_MAX: usize = 100;

impl SharePartition {
    /// Applies acknowledgements, all or none. Returns whether they counted.
    pub(super) fn acknowledge(
        &mut self,
        acknowledgements: &[Acknowledgement],
        is_repeated: bool,
        taker: &Taker<'_>,
        change: &mut impl FnMut(i64),
    ) -> bool {
        let may_count = |acknowledged: &Acknowledgement| {
            self.holds(acknowledged, taker.holder)
                || is_repeated && self.may_have_counted(acknowledged, taker.holder)
        };
        if !acknowledgements.iter().all(may_count) {
            return false;
        }
        for Acknowledgement { first, last, types } in acknowledgements {
            let mut at = *first;
            while at <= *last {
                // Neighbors with the same type are handled together.
                let place = |offset: i64| (offset - first) as usize;
                let kind = types.get(place(at)).or(types.first()).copied().unwrap_or_default();
                let is_other = |next: &i64| types.get(place(*next)).is_some_and(|it| *it != kind);
                let next = if types.len() > 1 { (at..=*last).find(is_other) } else { None };
                let end = next.unwrap_or(last + 1);
                self.decide(at, end, kind, taker, change);
                at = end;
            }
        }
        true
    }

    /// Whether a member holds all of these records.
    fn holds(&self, acknowledged: &Acknowledgement, holder: &Holder) -> bool {
        let Acknowledgement { first, last, .. } = *acknowledged;
        let before = self.open.range(..=first).next_back();
        let from = before.filter(|(_, run)| run.last >= first).map_or(first, |(from, _)| *from);
        let mut at = first;
        for (from, run) in self.open.range(from..=last.max(from)) {
            let is_held = run.is_held_by(&holder.member_id);
            if *from > at || !is_held {
                return false;
            }
            at = run.last + 1;
        }
        first <= last && at > last
    }

    /// Whether the same acknowledgement may have counted before: then no record that it accepts is open,
    /// unless the member still holds it.
    fn may_have_counted(&self, acknowledged: &Acknowledgement, holder: &Holder) -> bool {
        let Acknowledgement { first, last, types } = acknowledged;
        let from = self.open.range(..=*first).next_back().map_or(*first, |(from, _)| *from);
        self.open.range(from..=*last.max(&from)).all(|(from, run)| {
            let (from, to) = ((*from).max(*first), run.last.min(*last));
            let of_run = if types.len() > 1 && from <= to {
                &types[(from - first) as usize..=(to - first) as usize]
            } else {
                &types[..]
            };
            from > to
                || run.is_held_by(&holder.member_id)
                || !of_run.iter().any(|kind| DONE.contains(kind))
        })
    }

    fn decide(
        &mut self,
        first: i64,
        end: i64,
        kind: i8,
        taker: &Taker<'_>,
        change: &mut impl FnMut(i64),
    ) {
        self.cut(first);
        self.cut(end);
        let firsts: Vec<i64> = self.open.range(first..end).map(|(first, _)| *first).collect();
        for first in firsts {
            let run = self.open.get_mut(&first).expect("just found");
            if !run.is_held_by(&taker.holder.member_id) {
                // A repeated word about a record that was decided before.
                continue;
            }
            change(block_of(first));
            match kind {
                _ if DONE.contains(&kind) => _ = self.open.remove(&first),
                RELEASE => run.release(taker.settings, taker.now),
                Acknowledgement::RENEW => {
                    if let RunState::Held { until, .. } = &mut run.state {
                        *until = taker.locked_until();
                    }
                }
                Acknowledgement::UNSENT => {
                    run.deliveries = run.deliveries.saturating_sub(1);
                    // A suspect remains one.
                    let is_lost = matches!(run.state, RunState::Held { is_alone: true, .. });
                    run.state = RunState::Ready { not_before: Timestamp(0), is_lost, ended: None };
                }
                _ => run.state = RunState::set_aside(Reason::Rejected, taker.now),
            }
        }
    }

    /// Those that the dead letter topic lacks.
    pub(super) fn to_copy(&self, settings: &ShareSettings) -> Vec<SetAside> {
        if settings.dead_letter_topic.is_none() {
            return Vec::new();
        }
        let lacking = self.set_aside().filter(|(_, is_copied)| !is_copied);
        lacking.map(|(record, _)| record).take(COPIED_MAX).collect()
    }

    pub(super) fn mark_copied(&mut self, copied: &[SetAside], change: &mut impl FnMut(i64)) {
        for SetAside { offset, at_ms, .. } in copied {
            self.cut(*offset);
            self.cut(offset + 1);
            if let Some(Run { state: RunState::SetAside { at, is_copied, .. }, .. }) =
                self.open.get_mut(offset)
                && at.0 == *at_ms
            {
                *is_copied = true;
                change(block_of(*offset));
            }
        }
    }

    /// Forgets the oldest records that were set aside, if there are too many.
    pub(super) fn bound_set_aside(
        &mut self,
        settings: &ShareSettings,
        change: &mut impl FnMut(i64),
    ) {
        if self.open.len() <= SET_ASIDE_MAX {
            return;
        }
        let is_needed = |is_copied: bool| !is_copied && settings.dead_letter_topic.is_some();
        let aside = self.open.iter().filter(|(_, run)| {
            matches!(run.state, RunState::SetAside { is_copied, .. } if !is_needed(is_copied))
        });
        let aside: Vec<i64> = aside.map(|(first, _)| *first).collect();
        let surplus = aside.len().saturating_sub(SET_ASIDE_MAX);
        for first in &aside[..surplus] {
            self.open.remove(first);
            change(block_of(*first));
        }
    }
}

impl Run {
    /// Gives the records back after a delivery, or sets them aside after the last attempt.
    pub(super) fn release(&mut self, settings: &ShareSettings, now: Timestamp) {
        let attempts = self.deliveries.saturating_sub(self.excused);
        self.state = if attempts >= settings.deliveries_max {
            RunState::set_aside(Reason::Undeliverable, now)
        } else {
            RunState::ready(Timestamp(now.0.saturating_add(settings.delay_after(attempts))))
        };
    }
}
