//! Renews locks, and reclaims records that are *lost*: their lock expired or their session ended, without an
//! acknowledgement.
//!
//! It is unknown how far the member got, because it sends acknowledgements with its next request. One of the
//! records may even have crashed it. So a lost delivery counts as an attempt only if the member held no other
//! record ([`super::suspects`]).

use std::sync::Arc;

use vltava_protocol::ids::{Offset, Timestamp};

use super::open::OpenRuns;
use super::request::{AcknowledgeType, MemberRequest, SessionEnd};
use super::run::{Holder, Run, RunState};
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

/// The lock of a held run.
struct Lock<'a> {
    first: Offset,
    by: &'a Arc<Holder>,
    since: Timestamp,
    until: Timestamp,
}

impl ShareState {
    /// Reclaims the records whose locks have expired, and ends the sessions that held them. Returns their
    /// holders.
    pub(in crate::group) fn expire_locks(
        &mut self,
        member_count: usize,
        is_member: &dyn Fn(&MemberId) -> bool,
        now: Timestamp,
    ) -> Vec<Arc<Holder>> {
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
        let locks = self.partitions.values().flat_map(|partition| partition.open.locks(None));
        locks.map(|lock| lock.until).min()
    }

    /// Gives every lock its full duration again after a failover. Renewals are not always written to the
    /// log, so otherwise two consumers might process the same record.
    pub(in crate::group) fn renew_all_locks(&mut self, now: Timestamp) {
        let deadline = Timestamp(now.0.saturating_add(self.settings.lock_ms.into()));
        for partition in self.partitions.values_mut() {
            for first in partition.open.held().map(|(first, _)| first).collect::<Vec<_>>() {
                partition.open.renew_in_memory(first, deadline);
            }
        }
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
            self.renew(by, |lock| lock.by.has_same_session(by.holder));
        }
    }

    /// Renews the locks of the records that a member has prefetched: those that it got after the ones which
    /// it acknowledges or renews now.
    ///
    /// The Java client fetches from all nodes at once, and returns one response after the other. The
    /// application cannot renew a record that it has not seen yet, and would process it after later records
    /// with its key. Earlier records are not renewed: the member has skipped them, or never received them.
    pub(super) fn renew_prefetched(&mut self, acknowledged_since: Timestamp, by: Requester<'_>) {
        self.renew(by, |lock| lock.since.0 >= acknowledged_since.0 - OVERTAKING_MS);
    }

    /// With `share.order=key`: when the member got the oldest record that it acknowledges or renews now.
    pub(super) fn oldest_acknowledged(
        &self,
        request: &MemberRequest,
        by: Requester<'_>,
    ) -> Option<Timestamp> {
        if !by.settings.is_ordered {
            return None;
        }
        let acknowledged = request.partitions.iter().flat_map(|request| {
            let partition = self.partitions.get(&request.id);
            let acks = request.acknowledgements.iter();
            acks.filter_map(move |ack| partition?.open.overlapping(ack.first..=ack.first).next())
        });
        let locks = acknowledged.filter(|(_, run)| by.holds(run)).filter_map(Lock::of);
        locks.map(|lock| lock.since).min()
    }

    /// Renews the wanted locks of a member.
    fn renew(&mut self, by: Requester<'_>, is_wanted: impl Fn(&Lock<'_>) -> bool) {
        for partition in self.partitions.values_mut() {
            let locks = partition.open.locks(Some(&by.holder.member_id));
            let locks = locks.filter(|lock| lock.until < by.lock_deadline() && is_wanted(lock));
            for first in locks.map(|lock| lock.first).collect::<Vec<_>>() {
                partition.open.renew_in_memory(first, by.lock_deadline());
            }
        }
    }

    /// Makes lost records available again. Returns the holder of each run.
    fn reclaim(
        &mut self,
        lost: Lost<'_>,
        settings: &ShareSettings,
        now: Timestamp,
    ) -> Vec<Arc<Holder>> {
        let mut holders = Vec::new();
        for (id, partition) in &mut self.partitions {
            let locks = partition.open.locks(lost.member_id()).filter(|it| lost.has(id, it, now));
            for (first, by) in locks.map(|it| (it.first, Arc::clone(it.by))).collect::<Vec<_>>() {
                partition.open.update(first, |run| run.lose(lost, &by, settings, now));
                holders.push(by);
            }
        }
        holders
    }
}

impl OpenRuns {
    /// The locks of one member, or of all.
    fn locks(&self, member_id: Option<&MemberId>) -> impl Iterator<Item = Lock<'_>> {
        let of_one = member_id.into_iter().flat_map(|member_id| self.held_by(member_id));
        let of_all = member_id.is_none().then(|| self.held()).into_iter().flatten();
        of_one.chain(of_all).filter_map(Lock::of)
    }
}

impl<'a> Lock<'a> {
    fn of((first, run): (Offset, &'a Run)) -> Option<Self> {
        let RunState::Held { by, since, until } = &run.state else { return None };
        Some(Self { first, by, since: *since, until: *until })
    }
}

impl<'a> Lost<'a> {
    /// The holder of all lost records, if they have only one.
    fn member_id(self) -> Option<&'a MemberId> {
        match self {
            Self::Expired => None,
            Self::OfSession(holder) => Some(&holder.member_id),
            Self::OfMember(member_id, _) => Some(member_id),
        }
    }

    /// Whether the records of a lock are lost.
    fn has(self, id: &TopicIdPartition, lock: &Lock<'_>, now: Timestamp) -> bool {
        match self {
            Self::Expired => lock.until <= now,
            Self::OfSession(holder) => lock.by.has_same_session(holder),
            Self::OfMember(member_id, ids) => lock.by.member_id == *member_id && ids.contains(id),
        }
    }
}

impl Run {
    fn lose(&mut self, lost: Lost<'_>, by: &Arc<Holder>, settings: &ShareSettings, now: Timestamp) {
        if self.is_suspect() {
            // A record that crashed this consumer has presumably crashed the earlier ones too, so all its
            // deliveries count. A member that sends another request has not crashed.
            if !matches!(lost, Lost::OfMember(..)) {
                self.uncounted_deliveries = 0;
            }
            self.fail(settings, now);
        } else {
            self.uncounted_deliveries = self.uncounted_deliveries.saturating_add(1);
            self.state = RunState::READY;
        }
        self.limit_batch_after_loss(settings);
        if let (RunState::Ready { expired, .. }, Lost::Expired) = (&mut self.state, lost) {
            *expired = Some(Arc::clone(by));
        }
    }
}
