//! Charges the tasks of SQL pipelines to their owner.
//!
//! All tasks of a user on this node are one client. While a quota is in debt, they wait in one queue. The
//! first task waits for the debt that it finds, takes one turn, and is charged before the next one begins to
//! wait. So more tasks do not get more, and neither a task nor another client of the user starves.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;
use vltava_metadata::quotas::QuotaKey;
use vltava_port::log_access::quota::{Admission, TaskQuota, Usage};

use super::{ClientQuota, ClientQuotas, PIPELINES_CLIENT_ID};

const KEYS: [QuotaKey; 3] =
    [QuotaKey::ProducerByteRate, QuotaKey::ConsumerByteRate, QuotaKey::RequestPercentage];

/// The quotas of one task. Dropping it gives up its place in the queue.
pub struct PipelineQuota {
    quotas: Arc<ClientQuotas>,
    owner: Arc<Owner>,
    runtime: Handle,
    /// The task's wait, if it is in the queue.
    waiting: JoinSet<OwnedMutexGuard<()>>,
    /// Keeps the other tasks waiting until this turn is charged.
    turn: Option<OwnedMutexGuard<()>>,
}

/// What the tasks of one user share.
#[derive(Debug)]
pub(super) struct Owner {
    quota: ClientQuota,
    /// Tokio grants this lock in the order of the requests.
    queue: Arc<Mutex<()>>,
}

impl PipelineQuota {
    /// The quotas for a task of this user. Its waits run on `runtime`.
    pub fn new(quotas: &Arc<ClientQuotas>, user: &str, runtime: Handle) -> Self {
        let mut owners = quotas.pipeline_owners.lock();
        let known = owners.get(user).and_then(Weak::upgrade);
        let owner = known.unwrap_or_else(|| {
            let quota = ClientQuota::new(quotas.clone(), user, PIPELINES_CLIENT_ID);
            let owner = Arc::new(Owner { quota, queue: Arc::default() });
            owners.retain(|_, other| other.strong_count() > 0);
            owners.insert(user.to_owned(), Arc::downgrade(&owner));
            owner
        });
        Self { quotas: quotas.clone(), owner, runtime, waiting: JoinSet::new(), turn: None }
    }
}

impl TaskQuota for PipelineQuota {
    fn admit(&mut self, waker: &Waker) -> Admission {
        if self.waiting.is_empty() {
            let quota = &self.owner.quota;
            if !self.quotas.is_on() || KEYS.iter().all(|key| quota.window(*key).is_none()) {
                return Admission::Unlimited;
            }
            if !KEYS.iter().any(|key| quota.is_in_debt(*key)) {
                return Admission::Granted;
            }
            self.waiting.spawn_on(self.owner.clone().wait_for_turn(), &self.runtime);
        }
        match self.waiting.poll_join_next(&mut Context::from_waker(waker)) {
            Poll::Pending => Admission::Waiting,
            Poll::Ready(turn) => {
                // The wait fails only if the node is shutting down.
                self.turn = turn.and_then(Result::ok);
                Admission::GrantedAfterWait
            }
        }
    }

    fn charge(&mut self, usage: Usage) {
        let quota = &self.owner.quota;
        quota.charge(QuotaKey::ConsumerByteRate, usage.read_bytes as f64);
        quota.charge(QuotaKey::ProducerByteRate, usage.written_bytes as f64);
        quota.charge_time(usage.cpu_time);
        drop(self.turn.take());
    }
}

impl Owner {
    async fn wait_for_turn(self: Arc<Self>) -> OwnedMutexGuard<()> {
        let turn = self.queue.clone().lock_owned().await;
        for key in KEYS {
            self.quota.throttle(key);
        }
        self.quota.wait().await;
        turn
    }
}
