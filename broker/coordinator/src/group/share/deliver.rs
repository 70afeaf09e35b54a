//! Handles a member's request: applies its acknowledgements, then chooses the records that it acquires.
//!
//! New records are first *opened*, and then delivered like any other open record. If the leader has to parse
//! them, all its candidates are opened at once, so that it parses each record about once. It reads further
//! only when no open record can be delivered. So records that wait hold up no others.

use std::sync::Arc;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, Timestamp};

use super::partition::SharePartition;
use super::request::{
    Acquired, Candidates, DeliveryTime, MemberRequest, PartitionRequest, PartitionResponse,
    ShareResponse,
};
use super::run::{Reason, Run, RunState};
use super::settings::ShareSettings;
use super::suspects::Isolation;
use super::{Requester, ShareState};
use crate::group::assignment::Assignment;

/// The standing of a request's sender in the group.
#[derive(Clone, Copy)]
pub(in crate::group) enum Standing<'a> {
    /// It may still acknowledge, but acquires nothing.
    FormerMember,
    /// With its target assignment, unless it has just joined. It acquires nothing from other partitions, so
    /// that it holds no record of them when they are revoked.
    Member(Option<&'a Assignment>),
}

/// The progress of one request in acquiring records, over all its partitions.
struct Acquisition<'a> {
    by: Requester<'a>,
    is_retry: bool,
    isolation: Isolation,
    /// How many more records the member may acquire.
    remaining: u64,
    /// How many it has acquired in this request.
    count: u64,
    /// Records with fewer attempts may not join the throttled ones that it has acquired. They would inherit
    /// their small batch size, and pass it on to all later records.
    attempts_min: u16,
    /// The number of runs in all partitions of the group.
    group_runs: usize,
}

impl ShareState {
    /// Handles a member's request.
    ///
    /// Errors: `SHARE_SESSION_NOT_FOUND`, before any record is changed.
    pub(in crate::group) fn handle(
        &mut self,
        request: &MemberRequest,
        settings: &ShareSettings,
        standing: Standing<'_>,
        now: Timestamp,
    ) -> Result<ShareResponse, ErrorCode> {
        let is_member = matches!(standing, Standing::Member(_));
        let (holder, has_session_ended) = self.holder_of(request, is_member)?;
        let by = Requester { holder: &Arc::new(holder), has_session_ended, settings, now };

        // 1. Step 2 removes the acknowledged records.
        let acknowledged_since = self.oldest_acknowledged(request, by);

        // 2. All partitions are acknowledged before any delivers, because step 5 depends on what the member
        //    still holds anywhere.
        let mut partitions = Vec::with_capacity(request.partitions.len());
        for partition in &request.partitions {
            if is_member
                && !self.partitions.contains_key(&partition.id)
                && let Some(offset) = self.initial_offset(partition)
            {
                self.partitions.insert(partition.id, SharePartition::starting_at(offset));
            }
            let is_acknowledged = self.apply_acknowledgements(partition, request.is_retry, by);
            partitions.push(PartitionResponse { is_acknowledged, ..PartitionResponse::default() });
        }

        // 3. After step 2, so that accepted records are neither renewed nor reclaimed.
        if let Some(since) = acknowledged_since {
            self.renew_prefetched(since, by);
        }
        self.reclaim_from_ended_session(request, by);

        // 4. Before step 5, because a voided delivery counts as a held record and blocks its partition.
        self.settle_voided(request, now);

        // 5. Now it is known what the member holds, and so what it may acquire.
        let (isolation, remaining) = self.isolate(by, request.records_max);
        let is_retry = request.is_retry;
        let group_runs = self.run_count();
        let mut acquisition = Acquisition {
            by,
            is_retry,
            isolation,
            remaining,
            count: 0,
            attempts_min: 0,
            group_runs,
        };
        let mut holds_records = false;
        for (partition, response) in request.partitions.iter().zip(&mut partitions) {
            self.acquire(partition, standing, &mut acquisition, response);
            let Some(state) = self.partitions.get_mut(&partition.id) else { continue };
            state.limit_set_aside(settings, now);
            (response.end, response.to_copy) = (Some(state.end()), state.to_copy(settings));
            holds_records |= state.open.held_by(&request.member_id).next().is_some();
        }

        // 6. Independent of the other steps: it only extends locks that the session still has.
        self.renew_session_if_requested(request, by);

        Ok(ShareResponse {
            session_generation: by.holder.session_generation,
            has_session_ended,
            lock_ms: settings.lock_ms,
            holds_records,
            is_draining: acquisition.isolation.is_draining,
            partitions,
        })
    }

    /// Acquires records of one partition.
    fn acquire(
        &mut self,
        request: &PartitionRequest,
        standing: Standing<'_>,
        acquisition: &mut Acquisition<'_>,
        response: &mut PartitionResponse,
    ) {
        let by = acquisition.by;
        let is_assigned = match standing {
            Standing::FormerMember => false,
            Standing::Member(target) => target.is_none_or(|it| it.contains(&request.id)),
        };
        let may_deliver =
            is_assigned && request.log_start.is_some() && !self.waits_for_voided(request.id, by);
        let Some(partition) = self.partitions.get_mut(&request.id) else { return };
        if let Some(log_start) = request.log_start {
            partition.drop_before(log_start, by.now);
            if is_assigned {
                partition.fetched_at = by.now;
            }
        }
        if by.has_session_ended {
            return;
        }
        if acquisition.is_retry {
            response.acquired = partition.repeat_delivery(by);
        }
        if !response.acquired.is_empty() || !may_deliver {
            return;
        }
        partition.open.advance(by.now);
        let has_met_suspect = partition.deliver_suspect(acquisition, &mut response.acquired);
        partition.deliver_due(acquisition, &mut response.acquired);
        if partition.wants_candidates(acquisition)
            && let Some(candidates) = &request.candidates
        {
            partition.open_new(candidates, acquisition);
            partition.deliver_due(acquisition, &mut response.acquired);
        }
        response.wants_candidates = partition.wants_candidates(acquisition);
        if has_met_suspect {
            self.start_draining(&by.holder.member_id, request.id);
        }
    }
}

impl SharePartition {
    /// Returns what an earlier attempt of the same request acquired, with new locks: its response was lost.
    fn repeat_delivery(&mut self, by: Requester<'_>) -> Vec<Acquired> {
        let held = self.open.held_by(&by.holder.member_id);
        let repeated = held.filter(|(_, run)| run.holder() == Some(by.holder));
        let mut acquired = Vec::new();
        for first in repeated.map(|(first, _)| first).collect::<Vec<_>>() {
            self.open.update(first, |run| run.renew(by.lock_deadline()));
            push_merged(&mut acquired, first, self.open.get(first));
        }
        acquired
    }

    /// Delivers a suspect, if one is due and the member holds nothing else. Returns whether the member is
    /// reserved for the suspects of this partition. Older records come first, unless it is reserved already.
    fn deliver_suspect(
        &mut self,
        acquisition: &mut Acquisition<'_>,
        acquired: &mut Vec<Acquired>,
    ) -> bool {
        let Some(first) = self.open.first_suspect() else { return false };
        let is_next = acquisition.isolation.is_draining
            || self.open.first_due().is_none_or(|due| first < due);
        if !is_next || acquisition.remaining.min(self.free_locks(acquisition)) == 0 {
            return false;
        }
        if acquisition.isolation.is_idle {
            self.deliver(first, acquisition, acquired);
        }
        acquisition.isolation.is_draining = true;
        true
    }

    /// Delivers open records that are due and not blocked by their key, the oldest first.
    fn deliver_due(&mut self, acquisition: &mut Acquisition<'_>, acquired: &mut Vec<Acquired>) {
        while !acquisition.isolation.is_draining
            && let Some(first) = self.open.first_due()
            && self.deliver(first, acquisition, acquired)
        {}
    }

    /// Delivers as many records of a run as the limits allow. Returns whether there were any.
    fn deliver(
        &mut self,
        first: Offset,
        acquisition: &mut Acquisition<'_>,
        acquired: &mut Vec<Acquired>,
    ) -> bool {
        let run = self.open.get(first);
        let batch_size_max = run.batch_size_max.map_or(u64::MAX, u64::from);
        let remaining = acquisition.remaining.min(batch_size_max.saturating_sub(acquisition.count));
        let count = run.deliverable_count(first).min(remaining).min(self.free_locks(acquisition));
        if count == 0 || run.attempts() < acquisition.attempts_min {
            return false;
        }
        if run.is_throttled(acquisition.by.settings) {
            acquisition.attempts_min = run.attempts();
        }
        (acquisition.remaining, acquisition.count) = (remaining - count, acquisition.count + count);
        if count < run.count(first) {
            self.open.split(first, first + (count as i64 - 1));
        }
        self.open.update(first, |run| {
            run.lock(acquisition.by);
            push_merged(acquired, first, run);
        });
        true
    }

    fn free_locks(&self, acquisition: &Acquisition<'_>) -> u64 {
        acquisition.by.settings.locks_max.saturating_sub(self.open.held_records())
    }

    /// Whether no open record can be delivered, and more may be opened.
    fn wants_candidates(&self, acquisition: &Acquisition<'_>) -> bool {
        self.open.first_due().or(self.open.first_suspect()).is_none()
            && !acquisition.by.settings.is_full(self.open.len(), acquisition.group_runs)
    }

    /// Opens the candidates from the end on. Another request may have moved it since the leader read them.
    fn open_new(&mut self, candidates: &Candidates, acquisition: &mut Acquisition<'_>) {
        let by = acquisition.by;
        let end = self.end();
        let runs_before = self.open.len();
        if !(candidates.from..candidates.until).contains(&end) {
            return;
        }
        let mut remaining = if by.settings.needs_records() {
            u64::MAX
        } else if acquisition.isolation.is_draining {
            0
        } else {
            acquisition.remaining.min(self.free_locks(acquisition))
        };
        let mut until = candidates.until;
        for new in candidates.records.iter().filter(|new| new.last >= end) {
            let first = new.first.max(end);
            let count = remaining.min((new.last - first + 1) as u64);
            let state = match new.delivery_time {
                DeliveryTime::Now => RunState::READY,
                DeliveryTime::At(time) => RunState::ready_at(time),
                DeliveryTime::Invalid => RunState::set_aside(Reason::InvalidDeliverAt, by.now),
            };
            let last = first + (count as i64 - 1);
            self.open.add(first, &Run::new(last, new.key, state));
            remaining -= count;
            if last < new.last {
                until = last.next();
                break;
            }
        }
        acquisition.group_runs += self.open.len() - runs_before;
        if until > end {
            self.set_end(until);
        }
    }
}

impl Run {
    /// Starts a delivery.
    fn lock(&mut self, by: Requester<'_>) {
        let (since, until) = (by.now, by.lock_deadline());
        self.state = RunState::Held { by: Arc::clone(by.holder), since, until };
        self.deliveries = self.deliveries.saturating_add(1);
    }
}

/// Appends a run, merged with the previous entry if it is adjacent and has the same delivery count.
fn push_merged(acquired: &mut Vec<Acquired>, first: Offset, run: &Run) {
    match acquired.last_mut() {
        Some(before) if before.last.next() == first && before.deliveries == run.deliveries => {
            before.last = run.last;
        }
        _ => acquired.push(Acquired { first, last: run.last, deliveries: run.deliveries }),
    }
}
