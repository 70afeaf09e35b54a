//! Limits the bytes of individual events that a user's changes outside the metadata add in an interval.

use std::collections::HashMap;

use parking_lot::Mutex;

const ACTION_BYTES_MAX: usize = 1 << 20;

/// The bytes of the current interval, by user and action. So a flood of one action cannot hide another.
#[derive(Debug, Default)]
pub struct Budgets(Mutex<HashMap<(String, String), usize>>);

impl Budgets {
    pub fn charge(&self, user: &str, action: &str, bytes: usize) {
        let mut all = self.0.lock();
        let used = all.entry((user.to_owned(), action.to_owned())).or_default();
        *used += bytes;
        if *used >= ACTION_BYTES_MAX {
            tracing::info!(user, action, "summarizing the audit events of a user");
        }
    }

    pub fn is_used_up(&self, user: &str, action: &str) -> bool {
        let used = self.0.lock().get(&(user.to_owned(), action.to_owned())).copied();
        used.unwrap_or(0) >= ACTION_BYTES_MAX
    }

    pub(super) fn reset(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_uses_up_one_budget_of_one_user_for_one_interval() {
        let budgets = Budgets::default();
        budgets.charge("ada", "flooded", ACTION_BYTES_MAX);
        assert!(budgets.is_used_up("ada", "flooded"));
        assert!(!budgets.is_used_up("ada", "other") && !budgets.is_used_up("bob", "flooded"));
        budgets.reset();
        assert!(!budgets.is_used_up("ada", "flooded"));
    }
}
