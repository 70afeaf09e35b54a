//! Limits the bytes of individual events that the changes of one user add in an interval.

use std::collections::HashMap;

use parking_lot::Mutex;

const METADATA_BYTES_MAX: usize = 4 << 20;
const ACTION_BYTES_MAX: usize = 1 << 20;

/// One of a user's budgets. They are separate, so that a flood of one action cannot hide another action.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Budget {
    /// For all changes of the metadata. Further changes are rejected.
    Metadata,
    /// For another action, by its name. Further changes are summarized.
    Action(String),
}

/// The bytes that each user has used of each budget in the current interval.
#[derive(Debug, Default)]
pub(crate) struct Budgets(Mutex<HashMap<(String, Budget), usize>>);

impl Budgets {
    /// Charges an event to a budget. Returns `false` if the budget was already used up.
    pub(crate) fn charge(&self, user: &str, budget: &Budget, bytes: usize) -> bool {
        let mut all = self.0.lock();
        let used = all.entry((user.to_owned(), budget.clone())).or_default();
        if *used >= budget.bytes_max() {
            return false;
        }
        *used += bytes;
        if *used >= budget.bytes_max() {
            tracing::info!(user, ?budget, "a user has reached a limit of the audit log");
        }
        true
    }

    pub(crate) fn is_used_up(&self, user: &str, budget: &Budget) -> bool {
        let used = self.0.lock().get(&(user.to_owned(), budget.clone())).copied();
        used.unwrap_or(0) >= budget.bytes_max()
    }

    /// Returns the bytes of a change of the metadata that has failed.
    pub(crate) fn refund(&self, user: &str, bytes: usize) {
        if let Some(used) = self.0.lock().get_mut(&(user.to_owned(), Budget::Metadata)) {
            // They may have been charged in the previous interval.
            *used = used.saturating_sub(bytes);
        }
    }

    pub(super) fn reset(&self) {
        self.0.lock().clear();
    }
}

impl Budget {
    fn bytes_max(&self) -> usize {
        match self {
            Self::Metadata => METADATA_BYTES_MAX,
            Self::Action(_) => ACTION_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_uses_up_one_budget_of_one_user_for_one_interval() {
        let budgets = Budgets::default();
        let [flooded, other] = ["a", "b"].map(|name| Budget::Action(name.to_owned()));
        assert!(budgets.charge("ada", &flooded, ACTION_BYTES_MAX));
        assert!(budgets.is_used_up("ada", &flooded));
        assert!(!budgets.is_used_up("ada", &other) && !budgets.is_used_up("bob", &flooded));
        budgets.reset();
        assert!(!budgets.is_used_up("ada", &flooded));
    }
}
