//! Commit notifications that wait for the next append of their group. That append carries the commit index
//! too, so the notification is dropped, and is neither encoded nor stepped, and gets no response.
//!
//! **Invariant:** a notification never follows a later message to the same replica.

use std::collections::HashMap;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};
use vltava_replication::replica::message::PeerMessage;
use vltava_storage::ids::ReplicaId;

/// The time between two sweeps. The second sweep that finds a notification releases it.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(15);
/// A partition is busy after this many commits in a row that were closer together than two sweeps are. So a
/// short transaction or a few writes reach the readers of followers without a delay.
const BUSY_COMMITS_MIN: u8 = 8;

/// Predicts whether another batch follows a partition's commit soon.
#[derive(Debug, Default)]
pub struct CommitStreak {
    last: Option<Instant>,
    commits: u8,
}

impl CommitStreak {
    /// Counts a commit. Returns whether the partition is busy.
    pub fn note(&mut self, now: Instant) -> bool {
        let continues = self.last.replace(now).is_some_and(|last| now - last < SWEEP_INTERVAL);
        self.commits = if continues { self.commits.saturating_add(1) } else { 1 };
        self.commits >= BUSY_COMMITS_MIN
    }
}

/// At most one notification for each replica of a node.
#[derive(Debug)]
pub(super) struct DeferredCommits {
    notifications: HashMap<ReplicaId, Notification>,
    /// One timer serves all notifications, so a busy link wakes its task only once per [`SWEEP_INTERVAL`].
    sweep: Pin<Box<Sleep>>,
    is_sweeping: bool,
}

#[derive(Debug)]
struct Notification {
    message: PeerMessage,
    /// Whether a sweep has seen it, or one that it has replaced. The next sweep releases it.
    is_old: bool,
}

impl DeferredCommits {
    pub(super) fn new() -> Self {
        let sweep = Box::pin(tokio::time::sleep(SWEEP_INTERVAL));
        Self { notifications: HashMap::new(), sweep, is_sweeping: false }
    }

    /// Adds a notification in place of an earlier one. Returns whether the link's task must be woken, so that
    /// it calls [`DeferredCommits::poll_expired`].
    pub(super) fn add(&mut self, message: PeerMessage) -> bool {
        let is_old = self.notifications.get(&message.to).is_some_and(|earlier| earlier.is_old);
        self.notifications.insert(message.to, Notification { message, is_old });
        let starts_sweeping = !std::mem::replace(&mut self.is_sweeping, true);
        if starts_sweeping {
            self.sweep.as_mut().reset(Instant::now() + SWEEP_INTERVAL);
        }
        starts_sweeping
    }

    /// Drops the notification for a replica that gets a later message.
    pub(super) fn remove(&mut self, to: ReplicaId) {
        self.notifications.remove(&to);
    }

    /// Removes the notifications that have waited long enough. The task of `cx` is woken for the others.
    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Vec<PeerMessage> {
        let mut expired = Vec::new();
        while self.is_sweeping && self.sweep.as_mut().poll(cx).is_ready() {
            let old =
                self.notifications.extract_if(|_, it| std::mem::replace(&mut it.is_old, true));
            expired.extend(old.map(|(_, notification)| notification.message));
            self.is_sweeping = !self.notifications.is_empty();
            if self.is_sweeping {
                self.sweep.as_mut().reset(Instant::now() + SWEEP_INTERVAL);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_is_busy_from_the_eighth_close_commit_until_a_pause() {
        let mut streak = CommitStreak::default();
        let mut now = Instant::now();
        for (gap_ms, expected) in [(14, 293), (15, 0), (0, 294)] {
            let busy = (0..300).filter(|_| {
                now += Duration::from_millis(gap_ms);
                streak.note(now)
            });
            assert_eq!(busy.count(), expected, "{gap_ms} ms");
        }
    }
}
