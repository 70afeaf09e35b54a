//! Renews locks, and reclaims records that are *lost*: their lock expired or their session ended, without an
//! acknowledgement.
//!
//! It is unknown how far the member got, because it sends acknowledgements with its next request. One of the
//! records may even have crashed it. So a lost delivery counts as an attempt only if the member held no other
//! record ([`super::suspects`]).

use vltava_protocol::ids::Timestamp;

use super::partition::{Holder, Run, RunState};
use super::request::{AcknowledgeType, MemberRequest, SessionEnd};
use super::settings::ShareSettings;
use super::{Requester, ShareState};
use crate::group::ids::{MemberId, TopicIdPartition};

/// By how much the response of one node may overtake that of another on the way to a member.
const OVERTAKING_MS: i64 = 1_000;

/// Which held records are lost.
#[derive(Clone, Copy)]
enum Lost<'a> {
    /// Those whose locks have expired.
    Expired,
    /// All of this holder's session.
    OfSession(&'a Holder),
    /// All that this member holds of these partitions.
    OfMember(&'a MemberId, &'a [TopicIdPartition]),
}

impl ShareState {
    /// Reclaims the records whose locks have expired, and ends the sessions that held them. Returns their
    /// holders.
    pub(in crate::group) fn expire_locks(
        &mut self,
        member_count: usize,
        is_member: &dyn Fn(&MemberId) -> bool,
        now: Timestamp,
    ) -> Vec<Holder> {
        let settings = self.settings.clone();
        let mut holders = self.reclaim(Lost::Expired, &settings, now);
        holders.sort_unstable();
        holders.dedup();
        for holder in &holders {
            self.end_session(holder, member_count, is_member);
        }
        holders
    }

    /// When the next lock expires.
    pub(in crate::group) fn next_expiry(&self) -> Option<Timestamp> {
        let deadlines = self.runs().filter_map(|run| match run.state {
            RunState::Held { until, .. } => Some(until),
            _ => None,
        });
        deadlines.min()
    }

    /// Gives every lock its full duration again after a failover. Renewals are not always written to the
    /// log, so otherwise two consumers might process the same record.
    pub(in crate::group) fn renew_all_locks(&mut self, now: Timestamp) {
        let deadline = Timestamp(now.0.saturating_add(self.settings.lock_ms.into()));
        self.locks().for_each(|(_, _, until)| *until = deadline);
    }

    /// Reclaims the records of a session that ends with this request, or that a new session replaces.
    ///
    /// Unless the member has closed the session itself, it may still be processing them. So with
    /// `share.order=key` they stay locked until they expire.
    pub(super) fn reclaim_from_ended_session(
        &mut self,
        request: &MemberRequest,
        by: Requester<'_>,
    ) {
        let may_overlap = !by.settings.is_ordered;
        let is_replaced = request.session_generation.is_none();
        if request.session_end == Some(SessionEnd::Disconnected) && may_overlap {
            self.reclaim(Lost::OfSession(by.holder), by.settings, by.now);
        } else if request.session_end == Some(SessionEnd::Closed) || is_replaced && may_overlap {
            let led = request.partitions.iter().filter(|it| it.log_start.is_some());
            let led: Vec<_> = led.map(|it| it.id).collect();
            self.reclaim(Lost::OfMember(&by.holder.member_id, &led), by.settings, by.now);
        }
    }

    /// If a request renews any lock, renews all locks of its session. Otherwise another one would expire and
    /// end the session, with the renewed lock.
    pub(super) fn renew_session_if_requested(
        &mut self,
        request: &MemberRequest,
        by: Requester<'_>,
    ) {
        let mut acks = request.partitions.iter().flat_map(|it| &it.acknowledgements);
        if acks.any(|ack| ack.types.contains(&AcknowledgeType::Renew)) {
            for (_, _, until) in
                self.locks().filter(|(holder, ..)| holder.has_same_session(by.holder))
            {
                *until = by.lock_deadline();
            }
        }
    }

    /// Renews the locks of the records that a member has prefetched: those that it got after the ones which
    /// it acknowledges or renews now.
    ///
    /// The Java client fetches from all nodes at once, and returns one response after the other. The
    /// application cannot renew a record that it has not seen yet, and would process it after later records
    /// with its key. Earlier records are not renewed: the member has skipped them, or never received them.
    pub(super) fn renew_prefetched(&mut self, request: &MemberRequest, by: Requester<'_>) {
        let member_id = &by.holder.member_id;
        let acknowledged = request.partitions.iter().flat_map(|request| {
            let partition = self.partitions.get(&request.id);
            request.acknowledgements.iter().filter_map(move |ack| partition?.run_at(ack.first))
        });
        let delivery_times = acknowledged.filter_map(|run| match &run.state {
            RunState::Held { by, since, .. } if by.member_id == *member_id => Some(*since),
            _ => None,
        });
        let Some(oldest) = delivery_times.min() else { return };
        for (holder, since, until) in self.locks() {
            if holder.member_id == *member_id && since.0 >= oldest.0 - OVERTAKING_MS {
                *until = by.lock_deadline().max(*until);
            }
        }
    }

    /// Makes lost records available again. Returns the holder of each run.
    fn reclaim(&mut self, lost: Lost<'_>, settings: &ShareSettings, now: Timestamp) -> Vec<Holder> {
        let mut holders = Vec::new();
        for (id, partition) in &mut self.partitions {
            partition.update_runs(|_, run| {
                let Some(holder) = lost.holder_of(id, run, now).cloned() else { return false };
                run.lose(lost, &holder, settings, now);
                holders.push(holder);
                true
            });
        }
        holders
    }

    /// The holder, the time of delivery and the lock deadline of each held run.
    fn locks(&mut self) -> impl Iterator<Item = (&Holder, Timestamp, &mut Timestamp)> {
        let runs = self.partitions.values_mut().flat_map(|partition| partition.open.values_mut());
        runs.filter_map(|run| match &mut run.state {
            RunState::Held { by, since, until, .. } => Some((&*by, *since, until)),
            _ => None,
        })
    }
}

impl Lost<'_> {
    /// The holder of a run, if the run is lost.
    fn holder_of<'r>(
        self,
        id: &TopicIdPartition,
        run: &'r Run,
        now: Timestamp,
    ) -> Option<&'r Holder> {
        let RunState::Held { by, until, .. } = &run.state else { return None };
        let is_lost = match self {
            Self::Expired => *until <= now,
            Self::OfSession(holder) => by.has_same_session(holder),
            Self::OfMember(member_id, ids) => by.member_id == *member_id && ids.contains(id),
        };
        is_lost.then_some(by)
    }
}

impl Run {
    fn lose(&mut self, lost: Lost<'_>, holder: &Holder, settings: &ShareSettings, now: Timestamp) {
        if self.is_held_alone() {
            // A record that crashed this consumer has presumably crashed the earlier ones too, so all its
            // deliveries count. A member that sends another request has not crashed.
            if !matches!(lost, Lost::OfMember(..)) {
                self.uncounted_deliveries = 0;
            }
            self.release(settings, now);
        } else {
            self.uncounted_deliveries = self.uncounted_deliveries.saturating_add(1);
            self.state = RunState::READY;
        }
        if let RunState::Ready { is_lost, expired, .. } = &mut self.state {
            (*is_lost, *expired) = (true, matches!(lost, Lost::Expired).then(|| holder.clone()));
        }
    }
}
