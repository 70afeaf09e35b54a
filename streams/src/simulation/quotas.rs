//! Quotas and permits that make tasks wait at random, and a pool of memory that is often full.

use std::sync::Arc;
use std::task::{Poll, Waker};

use rand::RngExt;

use super::cluster::Cluster;
use crate::log_access::capacity::{Need, Permit, PermitRequest, TaskCapacity};
use crate::log_access::quota::{Admission, TaskQuota, Usage};

const WAIT_MS_MAX: u64 = 300;

/// The waits of all tasks.
#[derive(Default)]
pub(super) struct Quotas {
    pub(super) is_on: bool,
    pub(super) delays_permits: bool,
    /// Each permit takes the longest wait, and all memory is free.
    pub(super) is_crowded: bool,
    /// The end of each current wait, and the waker of its task.
    waits: Vec<(u64, Waker)>,
    pub(super) completed_waits: usize,
}

struct RandomQuota {
    cluster: Arc<Cluster>,
    waits_until: Option<u64>,
}

/// The quota for a new task, if this history has quotas.
pub(super) fn of_task(cluster: &Arc<Cluster>) -> Option<Box<dyn TaskQuota>> {
    if !cluster.0.lock().quotas.is_on {
        return None;
    }
    Some(Box::new(RandomQuota { cluster: cluster.clone(), waits_until: None }))
}

/// Rejects each reservation of an odd size, and delays permits if the history does so.
struct RandomCapacity(Arc<Cluster>);

/// See [`Quotas::is_crowded`].
struct Crowded(Arc<Cluster>);

/// The capacity for a new task, if this history has quotas or delays permits.
pub(super) fn capacity_of_task(cluster: &Arc<Cluster>) -> Option<Box<dyn TaskCapacity>> {
    let state = cluster.0.lock();
    if state.quotas.is_crowded {
        return Some(Box::new(Crowded(cluster.clone())));
    }
    if !state.quotas.is_on && !state.quotas.delays_permits {
        return None;
    }
    Some(Box::new(RandomCapacity(cluster.clone())))
}

/// Wakes the tasks whose wait is over.
pub(super) fn wake_due(cluster: &Cluster) {
    let mut state = cluster.0.lock();
    let now = state.now;
    let due: Vec<_> = state.quotas.waits.extract_if(.., |(until, _)| *until <= now).collect();
    drop(state);
    for (_, waker) in due {
        waker.wake();
    }
}

impl TaskQuota for RandomQuota {
    fn admit(&mut self, waker: &Waker) -> Admission {
        let mut state = self.cluster.0.lock();
        let now = state.now;
        if self.waits_until.take_if(|until| *until <= now).is_some() {
            state.quotas.completed_waits += 1;
            return Admission::GrantedAfterWait;
        }
        let may_start = self.waits_until.is_none() && state.has_mid_turn_faults;
        if may_start && state.random.random_ratio(1, 4) {
            let until = now + state.random.random_range(1..=WAIT_MS_MAX);
            state.quotas.waits.push((until, waker.clone()));
            self.waits_until = Some(until);
        }
        if self.waits_until.is_some() { Admission::Waiting } else { Admission::Granted }
    }

    fn charge(&mut self, _: Usage) {}
}

impl TaskCapacity for RandomCapacity {
    fn request(&self, _: Need) -> PermitRequest {
        let may_wait = self.0.0.lock().quotas.delays_permits;
        let mut queue = RandomQuota { cluster: self.0.clone(), waits_until: None };
        Box::pin(std::future::poll_fn(move |cx| {
            let permit: Permit = Box::new(());
            let is_waiting = may_wait && queue.admit(cx.waker()) == Admission::Waiting;
            if is_waiting { Poll::Pending } else { Poll::Ready(permit) }
        }))
    }

    fn keep(&self, bytes: usize) -> Option<Permit> {
        let permit: Permit = Box::new(());
        bytes.is_multiple_of(2).then_some(permit)
    }
}

impl TaskCapacity for Crowded {
    fn request(&self, _: Need) -> PermitRequest {
        let (cluster, mut waits_until) = (self.0.clone(), None);
        Box::pin(std::future::poll_fn(move |cx| {
            let state = &mut *cluster.0.lock();
            let until = *waits_until.get_or_insert_with(|| {
                state.quotas.waits.push((state.now + WAIT_MS_MAX, cx.waker().clone()));
                state.now + WAIT_MS_MAX
            });
            let permit: Permit = Box::new(());
            if state.now < until { Poll::Pending } else { Poll::Ready(permit) }
        }))
    }

    fn keep(&self, _: usize) -> Option<Permit> {
        Some(Box::new(()))
    }
}
