//! The caller as the limits per user see it.

use std::sync::Arc;

use vltava_coordinator::shard::Sender;
use vltava_metadata::decide::limits::Limited;
use vltava_metadata::limits::UserLimits;

use super::Access;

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

    /// The caller, if the limits per user apply to it.
    pub(crate) fn limited(&self) -> Option<Limited<'_>> {
        let Sender { user, is_limited } = self.sender();
        is_limited.then_some(Limited { user, limits: &self.node.limits })
    }
}
