//! The quotas of a caller.

use std::sync::Arc;

use super::Access;
use crate::limits::quotas::Account;

impl Access {
    /// Whether any quota is set. If not, nobody needs an account.
    pub fn has_quotas(&self) -> bool {
        self.node.quotas.is_on()
    }

    /// A new account of the caller, for a client with this id.
    pub fn account(&self, client_id: &str) -> Arc<Account> {
        Arc::new(Account::new(self.node.quotas.clone(), self.caller.principal.name(), client_id))
    }
}
