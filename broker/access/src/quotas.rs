//! The quotas of a caller.

use std::sync::Arc;

use vltava_base::limits::quotas::ClientQuota;

use super::Access;

impl Access {
    /// Whether any quota is set. If not, nobody needs a [`ClientQuota`].
    pub fn has_quotas(&self) -> bool {
        self.node.quotas.is_on()
    }

    /// The quotas of the caller, for a client with this id.
    pub fn quota(&self, client_id: &str) -> Arc<ClientQuota> {
        Arc::new(ClientQuota::new(
            self.node.quotas.clone(),
            self.caller.principal.name(),
            client_id,
        ))
    }
}
