//! The pools from which the tasks of SQL pipelines take their permits.

use std::sync::Arc;

use vltava_metadata::limits::UserLimits;
use vltava_port::log_access::capacity::{Need, Permit, PermitRequest, TaskCapacity};
use vltava_protocol::record::compression::INFLATED_BYTES_MAX;

use super::{Pool, Resources, Use};

struct OwnerPools {
    threads: Pool,
    decompression: Pool,
    kept: Pool,
    limits: Option<Arc<UserLimits>>,
}

impl Resources {
    /// The threads and the memory for a task that `user` owns. `limits` is `None` if none apply to the user.
    pub fn task_capacity(
        &self,
        user: &str,
        limits: Option<Arc<UserLimits>>,
    ) -> Box<dyn TaskCapacity> {
        Box::new(OwnerPools {
            threads: self.task_threads.of(Some(user)),
            decompression: self.pool(Use::Decompression).of(Some(user)),
            kept: self.pool(Use::PipelineRecords).of(Some(user)),
            limits,
        })
    }
}

impl TaskCapacity for OwnerPools {
    fn request(&self, need: Need) -> PermitRequest {
        let is_short = self.limits.as_deref().is_some_and(UserLimits::is_short);
        let (pool, amount) = match need {
            Need::Thread => (self.threads.clone().one_at_a_time(is_short), 1),
            Need::Memory => (self.decompression.clone(), INFLATED_BYTES_MAX),
        };
        Box::pin(async move {
            let held = pool.acquire(amount).await;
            let permit: Permit = Box::new(held);
            permit
        })
    }

    fn keep(&self, bytes: usize) -> Option<Permit> {
        let held = self.kept.try_reserve(bytes).ok()?;
        Some(Box::new(held))
    }
}
