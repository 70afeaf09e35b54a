//! Handles a member's request: applies its acknowledgements, then chooses the records that it acquires.

use std::collections::BTreeSet;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_storage::bugs::{Bug, planted};

use super::partition::{RUNS_MAX, Reason, Run, RunState, SharePartition};
use super::request::{
    Acquired, Candidates, DeliveryTime, MemberRequest, PartitionRequest, PartitionResponse,
    ShareResponse,
};
use super::settings::ShareSettings;
use super::suspects::Isolation;
use super::{Requester, ShareState};

/// The progress of one request in acquiring records, over all its partitions.
struct Acquisition<'a> {
    by: Requester<'a>,
    isolation: Isolation,
    /// How many more records the member may acquire.
    remaining: u64,
    /// How many it has acquired in this request.
    count: u64,
}

/// The progress of one request in one partition.
struct Delivery {
    /// How many more records may be acquired here.
    remaining: u64,
    /// The keys of the records that block later ones.
    blocked_keys: BTreeSet<u64>,
    acquired: Vec<Acquired>,
    /// Whether a suspect was due, whether or not the member could acquire it.
    has_met_suspect: bool,
}

impl ShareState {
    /// Handles a member's request. A former member may still acknowledge, but acquires nothing.
    ///
    /// Errors: `SHARE_SESSION_NOT_FOUND`, before any record is changed.
    pub(in crate::group) fn handle(
        &mut self,
        request: &MemberRequest,
        settings: &ShareSettings,
        is_member: bool,
        now: Timestamp,
    ) -> Result<ShareResponse, ErrorCode> {
        let holder = self.holder_of(request, is_member)?;
        let by = Requester { holder: &holder, settings, now };

        // 1. This needs the delivery times of the acknowledged records, which step 2 removes.
        if settings.is_ordered {
            self.renew_prefetched(request, by);
        }

        // 2. All partitions are acknowledged before any delivers, because step 5 depends on what the member
        //    still holds anywhere.
        let mut partitions = Vec::with_capacity(request.partitions.len());
        for partition in &request.partitions {
            let is_acknowledged = self.apply_acknowledgements(partition, request.is_retry, by);
            partitions.push(PartitionResponse { is_acknowledged, ..PartitionResponse::default() });
        }

        // 3. After step 2, because the last request of a session may still accept records.
        self.reclaim_from_ended_session(request, by);

        // 4. Before step 5, because a voided delivery counts as a held record and blocks its partition.
        self.settle_voided(request, now);

        // 5. Now it is known what the member holds, and so what it may acquire.
        let records_max = if is_member { request.records_max } else { 0 };
        let (isolation, remaining) = self.isolate(by, records_max);
        let mut acquisition = Acquisition { by, isolation, remaining, count: 0 };
        let mut holds_records = false;
        for (partition, response) in request.partitions.iter().zip(&mut partitions) {
            response.acquired = self.acquire(partition, request.is_retry, &mut acquisition);
            let Some(state) = self.partitions.get_mut(&partition.id) else { continue };
            state.limit_set_aside(settings);
            (response.end, response.to_copy) = (Some(state.end), state.to_copy(settings));
            holds_records |= state.open.values().any(|run| run.is_held_by(&holder.member_id));
        }

        // 6. Independent of the other steps: it only extends locks that the session still has.
        self.renew_session_if_requested(request, by);

        Ok(ShareResponse {
            session_generation: holder.session_generation,
            lock_ms: settings.lock_ms,
            holds_records,
            is_draining: isolation.is_draining,
            partitions,
        })
    }

    /// Acquires records of one partition.
    fn acquire(
        &mut self,
        request: &PartitionRequest,
        is_retry: bool,
        acquisition: &mut Acquisition<'_>,
    ) -> Vec<Acquired> {
        let by = acquisition.by;
        let may_deliver = request.log_start.is_some() && !self.waits_for_voided(request.id, by);
        let Some(partition) = self.partitions.get_mut(&request.id) else { return Vec::new() };
        let repeated = if is_retry { partition.repeat_delivery(by) } else { Vec::new() };
        if !repeated.is_empty() || !may_deliver {
            return repeated;
        }
        let delivery = partition.deliver(request.candidates.as_ref(), acquisition);
        if delivery.has_met_suspect {
            self.start_draining(&by.holder.member_id, request.id);
        }
        delivery.acquired
    }
}

impl SharePartition {
    /// Returns what an earlier attempt of the same request acquired, with new locks: its response was lost.
    fn repeat_delivery(&mut self, requester: Requester<'_>) -> Vec<Acquired> {
        let mut acquired = Vec::new();
        self.update_runs(|first, run| match &mut run.state {
            RunState::Held { by, until, .. } if by == requester.holder => {
                *until = requester.lock_deadline();
                push_merged(&mut acquired, first, run);
                true
            }
            _ => false,
        });
        acquired
    }

    /// Delivers open records first, then new ones. The order keeps each key in sequence.
    fn deliver(
        &mut self,
        candidates: Option<&Candidates>,
        acquisition: &mut Acquisition<'_>,
    ) -> Delivery {
        let held = self.open.iter().filter(|(_, run)| run.is_held());
        let held_count: u64 = held.clone().map(|(first, run)| run.count(*first)).sum();
        let free_locks = acquisition.by.settings.locks_max.saturating_sub(held_count);
        let mut delivery = Delivery {
            remaining: free_locks.min(acquisition.remaining),
            blocked_keys: BTreeSet::new(),
            acquired: Vec::new(),
            has_met_suspect: false,
        };
        // A held record also blocks earlier records with its key, which a redrive has opened again.
        delivery.blocked_keys.extend(held.filter_map(|(_, run)| run.key));
        self.deliver_open(&mut delivery, acquisition);
        // The candidates are stale if another request has moved the end since the leader read them.
        if let Some(candidates) = candidates
            && candidates.from == self.end
            && candidates.until > candidates.from
            && !acquisition.isolation.is_draining
        {
            let end = self.deliver_new(candidates, &mut delivery, acquisition);
            self.set_end(end);
        }
        delivery
    }

    /// Delivers open records that are due and not blocked by their key.
    fn deliver_open(&mut self, delivery: &mut Delivery, acquisition: &mut Acquisition<'_>) {
        let by = acquisition.by;
        let mut chosen = Vec::new();
        for (&first, run) in self.open.iter().filter(|(_, run)| !run.is_set_aside()) {
            if delivery.remaining == 0 {
                break;
            }
            // Every open record blocks its key, even one that is not due yet.
            let is_unblocked = delivery.claim_key(run.key) || planted(Bug::KeyOvertaken);
            if !is_unblocked || !run.is_due(by.now) {
                continue;
            }
            let batch_size_max = run.batch_size_max(by.settings);
            let is_suspect = batch_size_max == 1;
            delivery.has_met_suspect |= is_suspect;
            if !acquisition.isolation.admits(batch_size_max, acquisition.count) {
                continue;
            }
            acquisition.remaining = acquisition.remaining.min(batch_size_max - acquisition.count);
            delivery.remaining = delivery.remaining.min(acquisition.remaining);
            chosen.push((first, delivery.take(first, run.last, acquisition), is_suspect));
        }
        for (first, last, is_alone) in chosen {
            self.split_at(last.next());
            self.mark_changed(first);
            let run = self.open.get_mut(&first).expect("the run was just chosen");
            run.lock(by, is_alone);
            push_merged(&mut delivery.acquired, first, run);
        }
    }

    /// Opens new records, and delivers those that are due and not blocked. Returns the new end.
    fn deliver_new(
        &mut self,
        candidates: &Candidates,
        delivery: &mut Delivery,
        acquisition: &mut Acquisition<'_>,
    ) -> Offset {
        let by = acquisition.by;
        for new in &candidates.records {
            if delivery.remaining == 0 || self.open.len() >= RUNS_MAX {
                return new.first;
            }
            let state = match new.delivery_time {
                DeliveryTime::Now => RunState::READY,
                DeliveryTime::At(time) => RunState::ready_at(time),
                DeliveryTime::Invalid => RunState::set_aside(Reason::InvalidDeliverAt, by.now),
            };
            let mut run =
                Run { last: new.last, deliveries: 0, uncounted_deliveries: 0, key: new.key, state };
            if !run.is_set_aside() && delivery.claim_key(run.key) && run.is_due(by.now) {
                run.last = delivery.take(new.first, new.last, acquisition);
                run.lock(by, false);
                push_merged(&mut delivery.acquired, new.first, &run);
            }
            self.insert(new.first, &run);
            if run.last < new.last {
                return run.last.next();
            }
        }
        candidates.until
    }
}

impl Delivery {
    /// Blocks a key for later records. Returns whether it was free.
    fn claim_key(&mut self, key: Option<u64>) -> bool {
        key.is_none_or(|key| self.blocked_keys.insert(key))
    }

    /// Counts as many records from `first` to `last` as the limits allow. Returns the last of them.
    fn take(&mut self, first: Offset, last: Offset, acquisition: &mut Acquisition<'_>) -> Offset {
        let count = self.remaining.min((last - first + 1) as u64);
        self.remaining -= count;
        acquisition.remaining -= count;
        acquisition.count += count;
        first + (count as i64 - 1)
    }
}

impl Run {
    /// Starts a delivery.
    fn lock(&mut self, by: Requester<'_>, is_alone: bool) {
        let (since, until) = (by.now, by.lock_deadline());
        self.state = RunState::Held { by: by.holder.clone(), since, until, is_alone };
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
