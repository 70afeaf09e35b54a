//! The events for which the start of a cluster waits, and the wait for the leaders of partitions.

use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use vltava_protocol::ids::NodeId;
use vltava_replication::leaders::Leader;

use super::Peers;

/// The longest wait without an event. No event reports that a node has failed or returned, that the metadata
/// has changed, or that another node has caught up.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum time between two wake-ups grows by this step, up to the maximum. A failover causes thousands
/// of events, and a waiter must not repeat its request for each of them.
const PAUSE_STEP: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Events {
    cluster_seen: Notify,
    link_opened: watch::Sender<()>,
    leadership_changed: watch::Sender<()>,
}

/// Waits for changes in the leadership of any partition. Create it before the first attempt, so that it also
/// reports a change during that attempt.
#[derive(Debug)]
pub struct LeaderWatch {
    changes: watch::Receiver<()>,
    pause: Duration,
    paused_until: Instant,
}

impl LeaderWatch {
    pub fn new(changes: watch::Receiver<()>) -> Self {
        Self { changes, pause: Duration::ZERO, paused_until: Instant::now() }
    }

    /// Waits until another attempt may succeed, at most until `deadline`. Returns false, without waiting, if
    /// the deadline has already passed. Cancel-safe.
    pub(crate) async fn changed(&mut self, deadline: Instant) -> bool {
        let now = Instant::now();
        if now >= deadline {
            return false;
        }
        if timeout_at(deadline.min(now + RECHECK_INTERVAL), self.changes.changed()).await.is_ok() {
            sleep_until(deadline.min(self.paused_until)).await;
            self.pause = PAUSE_MAX.min(self.pause + PAUSE_STEP);
            self.paused_until = Instant::now() + self.pause;
        }
        self.changes.mark_unchanged();
        true
    }

    async fn until(mut self, timeout: Duration, is_true: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + timeout;
        while !is_true() {
            if !self.changed(deadline).await {
                return false;
            }
        }
        true
    }
}

impl Peers {
    /// Returns once a node that has a cluster has tried to connect since the last return, while this one has
    /// none. Only for one waiter. Cancel-safe.
    pub async fn cluster_seen(&self) {
        self.events.cluster_seen.notified().await;
    }

    pub(super) fn on_cluster_seen(&self) {
        self.events.cluster_seen.notify_one();
    }

    /// Changes whenever a link to another node begins to accept messages.
    pub fn opened_links(&self) -> watch::Receiver<()> {
        self.events.link_opened.subscribe()
    }

    pub(super) fn on_link_opened(&self) {
        self.events.link_opened.send_replace(());
    }

    /// Starts to watch the announcements of leaders, and the leadership of the local replicas.
    pub(crate) fn watch_leaders(&self) -> LeaderWatch {
        LeaderWatch::new(self.events.leadership_changed.subscribe())
    }

    /// Waits until a change of leaders makes `is_true` return true, at most for `timeout`. Returns whether
    /// it has. Cancel-safe.
    pub async fn await_leadership(&self, timeout: Duration, is_true: impl Fn() -> bool) -> bool {
        self.watch_leaders().until(timeout, is_true).await
    }

    /// Wakes each [`LeaderWatch`]. The change must already be visible.
    pub(crate) fn on_leadership_changed(&self) {
        self.events.leadership_changed.send_replace(());
    }

    /// Records an announcement. Returns whether it is newer than the known one.
    pub(super) fn hear_leader(&self, leader: Leader) -> bool {
        let is_news = self.leaders.hear(leader);
        if is_news {
            self.on_leadership_changed();
        }
        is_news
    }

    /// Records an announcement that has arrived over the link of `sender`.
    pub(super) fn hear_leader_from(&self, sender: NodeId, leader: Leader) {
        if leader.node != sender {
            self.hear_leader(leader);
        } else if self.leaders.hear_from_leader(leader) {
            self.on_leadership_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn change_during_an_attempt_is_not_lost_and_a_flood_of_changes_is_paced() {
        for (needed, expected) in [(2, true), (200, false)] {
            let changes = watch::Sender::new(());
            let attempts = Cell::new(0);
            let begun = Instant::now();
            let attempt = || {
                changes.send_replace(());
                attempts.set(attempts.get() + 1);
                attempts.get() == needed
            };
            let is_done = LeaderWatch::new(changes.subscribe()).until(TIMEOUT, attempt).await;
            assert_eq!((is_done, begun.elapsed() < RECHECK_INTERVAL), (expected, expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn condition_without_an_event_is_noticed_until_the_timeout() {
        for delay in [Duration::ZERO, TIMEOUT / 2, TIMEOUT, TIMEOUT * 2] {
            let changes = watch::Sender::new(());
            let begun = Instant::now();
            let leaders = LeaderWatch::new(changes.subscribe());
            let is_done = leaders.until(TIMEOUT, || begun.elapsed() >= delay).await;
            assert_eq!((is_done, begun.elapsed()), (delay <= TIMEOUT, delay.min(TIMEOUT)));
        }
    }
}
