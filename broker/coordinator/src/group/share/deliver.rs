//! Which records a member gets.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;
use vltava_storage::bugs::{Bug, planted};

use super::locks::Lost;
use super::records::ShareKey;
use super::request::{
    Acknowledgement, Acquired, Ahead, ShareAnswer, ShareRequest, SharedAnswer, SharedPartition,
};
use super::settings::ShareSettings;
use super::{Changed, Holder, RUNS_MAX, Reason, Run, RunState, SharePartition, block_of};
use crate::group::context::GroupContext;
use crate::group::ids::{GroupId, MemberId};
use crate::group::modern::records::{ModernValue, Part};
use crate::group::modern::{Kind, ModernGroup};
use crate::group::records::GroupRecord;
use crate::group::response::GroupResponse;
use crate::group::timers::Timer;
use crate::group::{Effect, Group, GroupShard, Token};

/// A member that takes records.
pub(super) struct Taker<'a> {
    pub(super) holder: &'a Holder,
    pub(super) settings: &'a ShareSettings,
    pub(super) now: Timestamp,
    /// How many more it wants.
    pub(super) left: u64,
    /// How many it has got.
    pub(super) taken: u64,
    /// Whether it has records from before, of any partition.
    pub(super) holds_others: bool,
    /// Whether it may only get a [suspect](super::suspects).
    pub(super) is_draining: bool,
    /// Whether it has taken a suspect of the current partition, or had to pass over one.
    pub(super) has_met_suspect: bool,
}

impl GroupShard {
    /// A member's acknowledgements, and its wish for records.
    pub(crate) fn share(
        &mut self,
        token: Token,
        group_id: &GroupId,
        (request, settings): (&ShareRequest, &ShareSettings),
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Result<Option<GroupResponse>, ErrorCode> {
        match self.groups.get(group_id) {
            Some(Group::Modern(group)) if group.kind == Kind::Share => {}
            _ => return Err(ErrorCode::GroupIdNotFound),
        }
        let mut answer = Ok(None);
        self.with_modern(group_id, now, out, |group, cx| {
            let mut records = Vec::new();
            let shared = if request.member_id.is_empty() {
                Ok(group.note_copies(request, settings, &mut records))
            } else {
                group.share(request, settings, &mut records, cx)
            };
            answer = shared.map(|answer| {
                let response = GroupResponse::Share(answer);
                if planted(Bug::DeliveredBeforeCommit) {
                    cx.out.push(Effect::Reply { token, response });
                    cx.store.append_in_batches(records, cx.out);
                } else {
                    cx.reply_after(records, token, response);
                }
                None
            });
        });
        answer
    }
}

impl ModernGroup {
    /// The leader of partitions has copied records to the dead letter topic. It gets the next ones.
    fn note_copies(
        &mut self,
        request: &ShareRequest,
        settings: &ShareSettings,
        records: &mut Vec<GroupRecord>,
    ) -> ShareAnswer {
        let (mut changed, mut answer) = (Changed::new(), ShareAnswer::default());
        for asked in &request.partitions {
            let id = asked.id();
            let to_copy = self.shared.get_mut(&id).map(|shared| {
                shared.mark_copied(&asked.copied, &mut |block| _ = changed.insert((id, block)));
                shared.to_copy(settings)
            });
            let to_copy = to_copy.unwrap_or_default();
            answer.partitions.push(SharedAnswer { to_copy, ..SharedAnswer::default() });
        }
        self.write_shared(changed, records);
        answer
    }

    fn share(
        &mut self,
        request: &ShareRequest,
        settings: &ShareSettings,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Result<ShareAnswer, ErrorCode> {
        let holder = self.holder(request)?;
        if *self.share_settings != *settings {
            let value = ModernValue::ShareSettings(Arc::new(settings.clone()));
            self.write(Part::ShareSettings, Some(value), records);
        }
        // One that has left may still acknowledge.
        let is_member = self.member(&holder.member_id).is_some();
        let left = if is_member { request.records_max } else { 0 };
        let mut taker = Taker::new(&holder, settings, cx.now, left);
        if settings.is_ordered {
            self.renew_prefetched(request, &taker);
        }
        let mut changed = Changed::new();
        let hear = |asked| self.hear(asked, request.is_repeated, &taker, &mut changed);
        let partitions = request.partitions.iter().map(hear).collect();
        let (term, lock_ms) = (holder.term, settings.lock_ms);
        let mut answer = ShareAnswer { term, lock_ms, partitions, ..ShareAnswer::default() };
        self.take_back(request, &taker, &mut changed);
        self.settle_voided(request, cx.now);
        self.isolate(&mut taker);
        answer.is_draining = taker.is_draining;
        for (asked, answered) in request.partitions.iter().zip(&mut answer.partitions) {
            let may_deliver =
                asked.log_start.is_some() && !self.waits_for_voided(asked.id(), &taker);
            let Some(shared) = self.shared.get_mut(&asked.id()) else { continue };
            let mut change = |block| _ = changed.insert((asked.id(), block));
            if request.is_repeated {
                answered.acquired = shared.deliver_again(&taker, &mut change);
            }
            if answered.acquired.is_empty() && may_deliver {
                answered.acquired = shared.deliver(&mut taker, asked.ahead.as_ref(), &mut change);
            }
            shared.bound_set_aside(settings, &mut change);
            (answered.end, answered.to_copy) = (shared.end, shared.to_copy(settings));
            answer.holds |= shared.open.values().any(|run| run.is_held_by(&holder.member_id));
            if std::mem::take(&mut taker.has_met_suspect) {
                self.drain(&taker, asked.id());
            }
        }
        let mut words = request.partitions.iter().flat_map(|asked| &asked.acknowledgements);
        if words.any(|words| words.types.contains(&Acknowledgement::RENEW)) {
            self.renew_term(&taker);
        }
        if answer.partitions.iter().any(|partition| !partition.acquired.is_empty()) {
            cx.timers.no_later_than(Timer::Lock(self.id.clone()), cx.after(settings.lock_ms));
        }
        self.write_shared(changed, records);
        Ok(answer)
    }

    /// The session of a request. Only members can begin one.
    fn holder(&mut self, request: &ShareRequest) -> Result<Holder, ErrorCode> {
        let member_id = MemberId::from(request.member_id.as_str());
        let term = if self.member(&member_id).is_some() {
            self.terms_of(&member_id).enter(request.term)
        } else {
            let known = self.session.sharing.terms.get(&member_id);
            request.term.filter(|term| known.is_none_or(|terms| !terms.ended.contains(term)))
        };
        let term = term.ok_or(ErrorCode::ShareSessionNotFound)?;
        Ok(Holder { member_id, term, request: request.number })
    }

    /// Applies what a request says about a partition.
    fn hear(
        &mut self,
        asked: &SharedPartition,
        is_repeated: bool,
        taker: &Taker<'_>,
        changed: &mut Changed,
    ) -> SharedAnswer {
        let mut change = |block| _ = changed.insert((asked.id(), block));
        if let Some(end) = asked.initial {
            self.shared.entry(asked.id()).or_insert_with(|| {
                change(ShareKey::END);
                SharePartition { end, ..SharePartition::default() }
            });
        }
        let mut is_acknowledged = asked.acknowledgements.is_empty();
        if let Some(shared) = self.shared.get_mut(&asked.id()) {
            // What was deleted meanwhile is done.
            let log_start = asked.log_start.unwrap_or_default();
            shared.forget_before(log_start, &mut change);
            let acknowledged = asked.acknowledgements.iter();
            let acknowledged: Vec<_> = acknowledged.filter_map(|it| it.from(log_start)).collect();
            is_acknowledged = shared.acknowledge(&acknowledged, is_repeated, taker, &mut change);
        }
        SharedAnswer { is_acknowledged, end: -1, ..SharedAnswer::default() }
    }

    /// Takes back the records of a session that has ended, or that a new one replaces. Unless the member has
    /// ended it, the member may still work on them. So with an order by key, their time must run out.
    fn take_back(&mut self, request: &ShareRequest, taker: &Taker<'_>, changed: &mut Changed) {
        let may_overlap = !taker.settings.is_ordered;
        if request.is_disconnected && may_overlap {
            self.lose(Lost::OfSession(taker.holder), taker.now, changed);
        } else if request.gives_back || request.term.is_none() && may_overlap {
            let led = request.partitions.iter().filter(|asked| asked.log_start.is_some());
            let led: Vec<_> = led.map(SharedPartition::id).collect();
            self.lose(Lost::OfMember(taker.holder, &led), taker.now, changed);
        }
    }
}

impl SharePartition {
    /// Records before this offset are deleted.
    fn forget_before(&mut self, log_start: i64, change: &mut impl FnMut(i64)) {
        if self.open.first_key_value().is_some_and(|(first, _)| *first < log_start) {
            self.cut(log_start);
            let kept = self.open.split_off(&log_start);
            self.open.keys().for_each(|first| change(block_of(*first)));
            self.open = kept;
        }
        if self.end < log_start {
            self.end = log_start;
            change(ShareKey::END);
        }
    }

    /// Gives a member again what its request was given, because the response was lost.
    fn deliver_again(&mut self, taker: &Taker<'_>, change: &mut impl FnMut(i64)) -> Vec<Acquired> {
        let mut acquired = Vec::new();
        for (first, run) in &mut self.open {
            if let RunState::Held { by, until, .. } = &mut run.state
                && by == taker.holder
            {
                *until = taker.locked_until();
                change(block_of(*first));
                let Run { last, deliveries, .. } = *run;
                push(&mut acquired, Acquired { first: *first, last, deliveries });
            }
        }
        acquired
    }

    /// Gives records to a member: first those that were given back, then new ones.
    fn deliver(
        &mut self,
        taker: &mut Taker<'_>,
        ahead: Option<&Ahead>,
        change: &mut impl FnMut(i64),
    ) -> Vec<Acquired> {
        let held = self.open.iter().filter(|(_, run)| matches!(run.state, RunState::Held { .. }));
        // A held record holds its key also against earlier ones, which a redrive opens again.
        let mut keys: BTreeSet<_> = held.clone().filter_map(|(_, run)| run.key).collect();
        let held: u64 = held.map(|(first, run)| (run.last - first + 1) as u64).sum();
        let mut room = taker.settings.locks_max.saturating_sub(held).min(taker.left);
        let mut chosen = Vec::new();
        for (&first, run) in &self.open {
            if room == 0 {
                break;
            }
            if matches!(run.state, RunState::SetAside { .. }) {
                continue;
            }
            // Any open record holds its key, whether it can be delivered now or not.
            let is_first = run.key.is_none_or(|key| keys.insert(key));
            if !is_first && !planted(Bug::KeyOvertaken) || !run.is_due(taker.now) {
                continue;
            }
            let company = run.company_max(taker);
            if !taker.admits(company) {
                continue;
            }
            taker.left = taker.left.min(company - taker.taken);
            room = room.min(taker.left);
            let last = run.last.min(first + room as i64 - 1);
            let count = (last - first + 1) as u64;
            room -= count;
            taker.count(count);
            chosen.push((first, last, company == 1));
        }
        let mut acquired = Vec::new();
        for (first, last, is_alone) in chosen {
            self.cut(last + 1);
            let run = self.open.get_mut(&first).expect("it was just found");
            run.state = taker.held(is_alone);
            run.deliveries = run.deliveries.saturating_add(1);
            change(block_of(first));
            push(&mut acquired, Acquired { first, last, deliveries: run.deliveries });
        }
        let ahead = ahead.filter(|ahead| ahead.from == self.end && ahead.until > ahead.from);
        if let Some(ahead) = ahead.filter(|_| !taker.is_draining) {
            self.end = self.deliver_new(ahead, taker, room, &mut keys, &mut acquired, change);
            change(ShareKey::END);
        }
        acquired
    }

    /// Returns the offset at which new records begin now.
    fn deliver_new(
        &mut self,
        ahead: &Ahead,
        taker: &mut Taker<'_>,
        mut room: u64,
        keys: &mut BTreeSet<u64>,
        acquired: &mut Vec<Acquired>,
        change: &mut impl FnMut(i64),
    ) -> i64 {
        for new in &ahead.records {
            if room == 0 || self.open.len() >= RUNS_MAX {
                return new.first;
            }
            let not_before = Timestamp(new.not_before);
            let mut run = Run {
                last: new.last,
                deliveries: 0,
                excused: 0,
                key: new.key,
                state: RunState::ready(not_before),
            };
            if new.has_invalid_time {
                run.state = RunState::set_aside(Reason::InvalidDeliverAt, taker.now);
            } else if new.key.is_none_or(|key| keys.insert(key)) && not_before <= taker.now {
                run.last = new.last.min(new.first + room as i64 - 1);
                run.state = taker.held(false);
                run.deliveries = 1;
                push(acquired, Acquired { first: new.first, last: run.last, deliveries: 1 });
                let count = (run.last - new.first + 1) as u64;
                room -= count;
                taker.count(count);
            }
            (block_of(new.first)..=block_of(run.last)).for_each(&mut *change);
            self.add(new.first, &run);
            if run.last < new.last {
                return run.last + 1;
            }
        }
        ahead.until
    }
}

impl<'a> Taker<'a> {
    fn new(holder: &'a Holder, settings: &'a ShareSettings, now: Timestamp, left: u64) -> Self {
        let (holds_others, is_draining, has_met_suspect) = (false, false, false);
        Self { holder, settings, now, left, taken: 0, holds_others, is_draining, has_met_suspect }
    }

    fn count(&mut self, records: u64) {
        (self.left, self.taken) = (self.left - records, self.taken + records);
    }

    fn held(&self, is_alone: bool) -> RunState {
        let (since, until) = (self.now, self.locked_until());
        RunState::Held { by: self.holder.clone(), since, until, is_alone }
    }

    pub(super) fn locked_until(&self) -> Timestamp {
        Timestamp(self.now.0.saturating_add(self.settings.lock_ms.into()))
    }
}

/// Adds records, together with their neighbors if those were delivered as often.
fn push(acquired: &mut Vec<Acquired>, next: Acquired) {
    match acquired.last_mut() {
        Some(last) if last.last + 1 == next.first && last.deliveries == next.deliveries => {
            last.last = next.last;
        }
        _ => acquired.push(next),
    }
}
