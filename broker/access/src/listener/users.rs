//! Divides the connections of a listener between the users that have logged in.
//!
//! One user gets at most three quarters of them, and all users with limits together leave an eighth. That
//! rest is for super users, and for clients that are logging in: nobody knows before who they are.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_metadata::limits::{Charge, Exceeded, Limit, UserLimits};

/// The bounds of the number of connections that users with limits must leave.
const RESERVE_MIN: usize = 2;
const RESERVE_MAX: usize = 1_000;

/// The connections of the users with limits on one listener.
#[derive(Debug)]
pub(super) struct UserConnections(Mutex<Counts>);

#[derive(Debug)]
struct Counts {
    /// The most connections of the listener.
    max: usize,
    total: usize,
    by_user: HashMap<String, usize>,
}

/// One counted connection. Dropping it frees its place.
#[derive(Debug)]
pub(super) struct Counted {
    listener: Arc<UserConnections>,
    charge: Charge,
}

impl Default for UserConnections {
    fn default() -> Self {
        Self(Mutex::new(Counts { max: usize::MAX, total: 0, by_user: HashMap::new() }))
    }
}

impl UserConnections {
    pub(super) fn set_max(&self, max: usize) {
        self.0.lock().max = max;
    }

    pub(super) fn admit(
        self: &Arc<Self>,
        limits: &Arc<UserLimits>,
        user: &str,
    ) -> Result<Counted, Exceeded> {
        let mut counts = self.0.lock();
        let own = counts.by_user.get(user).copied().unwrap_or(0);
        let for_all = counts.max.saturating_sub((counts.max / 8).clamp(RESERVE_MIN, RESERVE_MAX));
        let max = (counts.max - counts.max / 4).min(for_all.saturating_sub(counts.total - own));
        if own >= max {
            let limit = Limit::ListenerConnections;
            let user = user.to_owned();
            return Err(limits.reject(Exceeded {
                limit,
                user,
                wanted: own + 1,
                max,
                is_lowered: false,
            }));
        }
        let mut charge = limits.charge(Limit::Connections, user);
        charge.try_set(1)?;
        counts.total += 1;
        counts.by_user.insert(user.to_owned(), own + 1);
        Ok(Counted { listener: Arc::clone(self), charge })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counts = self.listener.0.lock();
        counts.total -= 1;
        let own = counts.by_user.get_mut(self.charge.user()).expect("it was counted");
        *own -= 1;
        if *own == 0 {
            counts.by_user.remove(self.charge.user());
        }
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::limits::Maxima;

    use super::*;

    #[test]
    fn users_leave_connections_for_others_and_for_super_users() {
        let limits = Arc::new(UserLimits::new(Maxima::unlimited().with(Limit::Connections, 70)));
        let listeners = [(); 2].map(|()| Arc::new(UserConnections::default()));
        let fill = |listener: usize, user| -> Vec<_> {
            listeners[listener].set_max(80);
            std::iter::from_fn(|| listeners[listener].admit(&limits, user).ok()).collect()
        };
        let all = [fill(0, "a"), fill(0, "b"), fill(0, "c"), fill(1, "a")];
        assert_eq!(all.each_ref().map(Vec::len), [60, 10, 0, 10]);
        drop(all);
        assert_eq!(fill(0, "c").len(), 60);
        assert!(limits.usage().is_empty() && listeners[0].0.lock().by_user.is_empty());
    }
}
