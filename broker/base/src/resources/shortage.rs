//! Decides whether the node is *short of memory*, from what its process has allocated.
//!
//! The limits of several users add up, and much memory is in no pool. During a shortage, [`UserLimits`]
//! lowers the limits, and some pools serve each user with limits [one at a time](super::Pool::one_at_a_time).
//!
//! **Invariant:** nothing waits for the end of a shortage. The memory may belong to a program that embeds the
//! node, or to stored data, and may never be freed.

use std::sync::atomic::Ordering;

use vltava_metadata::limits::{Usage, UserLimits};

use super::Resources;

/// A shortage begins above this many sixteenths of `memory.bytes`.
const BEGIN_SIXTEENTHS: usize = 14;
/// It ends at this many.
const END_SIXTEENTHS: usize = 13;

impl Resources {
    /// The anonymous memory of the process when it was last measured, in bytes; 0 if it is unknown.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Records a measurement. If `is_enforced`, it may begin a shortage in `limits`, and then calls `usage`.
    pub fn note_used(
        &self,
        used_bytes: usize,
        limits: &UserLimits,
        is_enforced: bool,
        usage: impl FnOnce() -> Vec<Usage>,
    ) {
        self.used_bytes.store(used_bytes, Ordering::Relaxed);
        let was_short = limits.is_short();
        let limit_bytes = self.bytes;
        let sixteenths = if was_short { END_SIXTEENTHS } else { BEGIN_SIXTEENTHS };
        let is_short = is_enforced && used_bytes > limit_bytes / 16 * sixteenths;
        if is_short == was_short {
            return;
        }
        if is_short {
            limits.begin_shortage(usage());
            let text = "this node is short of memory (memory.bytes); lowering the limits of users";
            tracing::warn!(used_bytes, limit_bytes, "{text}");
        } else {
            limits.end_shortage();
            tracing::info!(used_bytes, limit_bytes, "this node is no longer short of memory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::MIB;

    #[test]
    fn shortage_ends_at_a_lower_level_than_it_begins() {
        let resources = Resources::divide(256 * MIB, |_| None);
        let limits = UserLimits::default();
        let states = [224_usize, 225, 209, 208, 224].map(|mib| {
            resources.note_used(mib * MIB, &limits, true, Vec::new);
            limits.is_short()
        });
        assert_eq!(states, [false, true, true, false, false]);
        resources.note_used(300 * MIB, &limits, false, Vec::new);
        assert_eq!((resources.used_bytes(), limits.is_short()), (300 * MIB, false));
    }
}
