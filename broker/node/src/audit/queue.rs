//! The events that wait to be written, with a share for each user.
//!
//! A share may only grow while it is smaller than the free space. So one user can fill half of the queue, the
//! next one a quarter, and there is always room for somebody who has little. Each kind and result has a
//! share of its own: a user cannot hide a change behind a flood of failures.

use std::collections::{BTreeMap, HashMap, VecDeque};

use serde_json::json;
use vltava_metadata::audit::{Event, Kind, Outcome};

const BYTES_MAX: usize = 32 << 20;
/// What an event needs in memory, in addition to its text.
const OVERHEAD_BYTES: usize = 512;
/// The most users whose drops are listed.
const DROP_USERS_MAX: usize = 100;

type Share = (Option<String>, Kind, Outcome);

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// With their encoded sizes.
    events: VecDeque<(Event, usize)>,
    bytes: usize,
    shares: HashMap<Share, usize>,
    /// The drops that no event reports yet: all, and those of some users.
    dropped: u64,
    dropped_by_user: BTreeMap<String, u64>,
}

impl Queue {
    pub(super) fn has_room(&self, event: &Event, bytes: usize) -> bool {
        let own = self.shares.get(&share_of(event)).copied().unwrap_or(0);
        own + bytes + OVERHEAD_BYTES <= BYTES_MAX.saturating_sub(self.bytes)
    }

    pub(super) fn push(&mut self, event: Event, bytes: usize) {
        self.bytes += bytes + OVERHEAD_BYTES;
        *self.shares.entry(share_of(&event)).or_default() += bytes + OVERHEAD_BYTES;
        self.events.push_back((event, bytes));
    }

    /// Counts an event that had no room. Returns whether it is the first since the last report.
    pub(super) fn count_drop(&mut self, event: &Event) -> bool {
        let users = &mut self.dropped_by_user;
        if let Some(user) = &event.user
            && (users.len() < DROP_USERS_MAX || users.contains_key(user))
        {
            *users.entry(user.clone()).or_default() += event.count;
        }
        self.dropped += event.count;
        self.dropped == event.count
    }

    /// Adds an event that reports the drops, unless there are none, or such an event still waits. It always
    /// has room. Returns whether it was added.
    pub(super) fn push_drops(&mut self, new: impl FnOnce() -> Event) -> bool {
        if self.dropped == 0 || self.shares.contains_key(&(None, Kind::Dropped, Outcome::Failed)) {
            return false;
        }
        let count = std::mem::take(&mut self.dropped);
        let mut event = Event { kind: Kind::Dropped, result: Outcome::Failed, count, ..new() };
        event.details.insert("users".to_owned(), json!(std::mem::take(&mut self.dropped_by_user)));
        let bytes = event.encode().len();
        self.push(event, bytes);
        true
    }

    /// The events with their encoded sizes, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Event, usize)> {
        self.events.iter().map(|(event, bytes)| (event, *bytes))
    }

    /// Removes the oldest events.
    pub(super) fn pop(&mut self, events: usize) {
        for (event, bytes) in self.events.drain(..events) {
            let share = share_of(&event);
            let own = self.shares.get_mut(&share).expect("each event is in its share");
            *own -= bytes + OVERHEAD_BYTES;
            self.bytes -= bytes + OVERHEAD_BYTES;
            if *own == 0 {
                self.shares.remove(&share);
            }
        }
    }
}

fn share_of(event: &Event) -> Share {
    (event.user.clone(), event.kind, event.result)
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    fn offer(queue: &mut Queue, user: &str, result: Outcome, bytes: usize) -> bool {
        let event = Event { user: Some(user.to_owned()), result, count: 1, ..Event::default() };
        let has_room = queue.has_room(&event, bytes);
        if has_room {
            queue.push(event, bytes);
        } else {
            queue.count_drop(&event);
        }
        has_room
    }

    #[test]
    fn floods_leave_room_for_other_users_and_other_results() {
        let mut queue = Queue::default();
        for user in ["a", "b", "c", "d"] {
            while offer(&mut queue, user, Outcome::Denied, 10_000) {}
        }
        assert!(offer(&mut queue, "e", Outcome::Denied, 10_000));
        assert!(offer(&mut queue, "a", Outcome::Ok, 10_000));
        assert!(queue.push_drops(Event::default) && !queue.push_drops(Event::default));
        let (report, _) = queue.iter().last().unwrap();
        let users = json!({"a": 1, "b": 1, "c": 1, "d": 1});
        assert_eq!((report.count, &report.details["users"]), (4, &users));
    }

    #[test]
    fn each_event_is_written_or_reported_as_dropped() {
        for seed in 0..10 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut queue = Queue::default();
            let (mut written, mut reported) = (0, 0);
            let mut write = |queue: &mut Queue, most: usize| {
                queue.push_drops(Event::default);
                let events = most.min(queue.events.len());
                for (event, _) in queue.iter().take(events) {
                    let sum =
                        if event.kind == Kind::Dropped { &mut reported } else { &mut written };
                    *sum += event.count;
                }
                queue.pop(events);
                events
            };
            for _ in 0..2_000 {
                let (user, bytes) = (random.next_u32() % 5, random.next_u32() % 200_000);
                offer(&mut queue, &user.to_string(), Outcome::Ok, bytes as usize);
                assert!(queue.bytes <= BYTES_MAX + 2 * OVERHEAD_BYTES);
                if random.next_u32() % 50 == 0 {
                    write(&mut queue, 20);
                }
            }
            while write(&mut queue, 20) > 0 {}
            assert!(reported > 0 && written + reported == 2_000, "{written} + {reported}");
            assert!(queue.bytes == 0 && queue.shares.is_empty());
        }
    }
}
