//! The caller as the limits per user see it.

use std::sync::Arc;

use vltava_coordinator::shard::Sender;
use vltava_metadata::decide::limits::Limited;
use vltava_metadata::limits::UserLimits;

use super::Access;
use crate::resources::{Pool, Resources, Use};

impl Access {
    /// The limits of this node.
    pub fn limits(&self) -> &Arc<UserLimits> {
        &self.node.limits
    }

    /// The caller's name, and whether the limits per user apply to it.
    pub fn sender(&self) -> Sender<'_> {
        let is_limited = self.node.policy.is_limited(&self.caller);
        Sender { user: self.caller.principal.name(), is_limited }
    }

    /// The memory and the cores of this node.
    pub fn resources(&self) -> &Arc<Resources> {
        &self.node.resources
    }

    /// `pool` as the caller may use it: within the limit per user if that applies, or else with the reserve.
    pub fn portion(&self, pool: &Pool) -> Pool {
        let Sender { user, is_limited } = self.sender();
        pool.of(is_limited.then_some(user))
    }

    /// The caller's [portion](Self::portion) of the node's memory for one use, in bytes.
    pub fn memory(&self, of: Use) -> Pool {
        self.portion(self.node.resources.pool(of))
    }

    /// Runs CPU-bound work on the blocking pool when it is the caller's turn, and propagates its panics.
    pub fn compute<T, F>(&self, work: F) -> impl Future<Output = T> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        self.node.resources.cpu.run(self.caller.principal.name(), work)
    }

    /// The caller, if the limits per user apply to it.
    pub(crate) fn limited(&self) -> Option<Limited<'_>> {
        let Sender { user, is_limited } = self.sender();
        is_limited.then_some(Limited { user, limits: &self.node.limits })
    }
}
