//! Counts equal events, so that the size of the audit log does not depend on the rate of requests.
//!
//! Each thread counts in a stripe of its own. So a repeated event costs a hash, a lock that is not contended
//! and an addition. Only the first ones of an interval reach the shared table, which has their descriptions.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use serde_json::Map;
use vltava_metadata::audit::Event;

/// The most keys of all shares together, and also the most shares that are over their limits.
const KEYS_MAX: usize = 50_000;
const STRIPES: usize = 64;

/// How much of one interval is written in detail.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// How many occurrences of a key are written one by one.
    pub(crate) singles: u32,
    /// How many keys a share may have. Further ones are counted together, with the resource `*`.
    pub(crate) keys: usize,
    /// How many keys, and how many single events, all shares with the same user, kind and result may have.
    pub(crate) per_user: usize,
}

/// What has become of an occurrence.
#[derive(Debug)]
pub(super) enum Counted {
    Done,
    /// It is to be written by itself.
    Single(Event),
    /// There is no room even for a count.
    Dropped(Event),
}

/// The counts of the current interval.
#[derive(Debug)]
pub(super) struct Tally {
    /// Keys are known by their hashes. Its seed is secret, so nobody can make them collide.
    hasher: RandomState,
    stripes: Vec<Stripe>,
    /// Locked after a stripe. It has an entry for each key of a stripe.
    table: Mutex<Table>,
}

/// Aligned, so that two of them never share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe(Mutex<ByHash<u64>>);

#[derive(Debug, Default)]
struct Table {
    /// With the number of occurrences that may still be written one by one.
    entries: ByHash<(Event, u32)>,
    /// The number of keys of each share.
    shares: ByHash<usize>,
    /// By user, kind and result.
    users: ByHash<Used>,
    /// By share, the occurrences of the keys over its limit.
    others: ByHash<Event>,
}

#[derive(Debug, Default)]
struct Used {
    keys: usize,
    singles: usize,
}

type ByHash<T> = HashMap<u64, T, BuildHasherDefault<Unchanged>>;

#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn write(&mut self, _: &[u8]) {
        unreachable!("the keys are numbers");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Tally {
    pub(super) fn new() -> Self {
        let stripes = std::iter::repeat_with(Stripe::default).take(STRIPES).collect();
        Self { hasher: RandomState::new(), stripes, table: Mutex::default() }
    }

    /// See [`Audit::report`](super::Audit::report).
    pub(super) fn count(
        &self,
        key: &impl Hash,
        share: &impl Hash,
        limits: Limits,
        describe: impl FnOnce() -> Option<Event>,
    ) -> Counted {
        let key = self.hasher.hash_one(key);
        let mut stripe = self.stripes[own_stripe()].0.lock();
        if let Some(count) = stripe.get_mut(&key) {
            *count += 1;
            return Counted::Done;
        }
        let Some(event) = describe() else { return Counted::Done };
        let user = self.hasher.hash_one((&event.user, event.kind, event.result));
        let table = &mut *self.table.lock();
        if !table.entries.contains_key(&key) {
            let share = self.hasher.hash_one(share);
            // No user takes more than it leaves, so there is room for one that comes later.
            let user_max = limits.per_user.min(KEYS_MAX - table.entries.len());
            if table.shares.get(&share).copied().unwrap_or(0) >= limits.keys
                || table.users.get(&user).map_or(0, |used| used.keys) >= user_max
            {
                return table.count_other(share, event);
            }
            *table.shares.entry(share).or_default() += 1;
            table.users.entry(user).or_default().keys += 1;
        }
        let used = table.users.entry(user).or_default();
        let entry = table.entries.entry(key);
        let (_, singles) = entry.or_insert_with(|| (summary(event.clone()), limits.singles));
        if *singles > 0 && used.singles < limits.per_user {
            *singles -= 1;
            used.singles += 1;
            return Counted::Single(event);
        }
        stripe.insert(key, 1);
        Counted::Done
    }

    /// Ends the interval, and returns its counts, oldest first. They need new ids.
    pub(super) fn take(&self) -> Vec<Event> {
        let mut locked: Vec<_> = self.stripes.iter().map(|stripe| stripe.0.lock()).collect();
        let stripes: Vec<_> = locked.iter_mut().map(|it| std::mem::take(&mut **it)).collect();
        let mut table = std::mem::take(&mut *self.table.lock());
        drop(locked);
        for (key, count) in stripes.into_iter().flatten() {
            table.entries.get_mut(&key).expect("each key of a stripe has an entry").0.count +=
                count;
        }
        let counted = table.entries.into_values().map(|(event, _)| event).filter(|it| it.count > 0);
        let mut events: Vec<_> = counted.chain(table.others.into_values()).collect();
        events.sort_unstable_by_key(|event| event.timestamp);
        events
    }
}

impl Table {
    fn count_other(&mut self, share: u64, event: Event) -> Counted {
        if self.others.len() >= KEYS_MAX && !self.others.contains_key(&share) {
            return Counted::Dropped(event);
        }
        let other = || Event {
            resource: "*".to_owned(),
            address: None,
            rules: Vec::new(),
            ..summary(event)
        };
        self.others.entry(share).or_insert_with(other).count += 1;
        Counted::Done
    }
}

/// What equal events have in common.
fn summary(event: Event) -> Event {
    Event { count: 0, details: Map::new(), ..event }
}

fn own_stripe() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static OWN: usize = NEXT.fetch_add(1, Ordering::Relaxed) % STRIPES);
    OWN.with(|own| *own)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    fn count(tally: &Tally, user: u32, resource: u32, limits: Limits) -> Option<Event> {
        let (name, text) = (Some(user.to_string()), resource.to_string());
        let event = || Some(Event { user: name, resource: text, count: 1, ..Event::default() });
        match tally.count(&(user, resource), &user, limits, event) {
            Counted::Done => None,
            Counted::Single(event) => Some(event),
            Counted::Dropped(_) => panic!("there is room"),
        }
    }

    #[test]
    fn each_occurrence_is_counted_once_while_intervals_end() {
        let (tally, limits) = (Tally::new(), Limits { singles: 2, keys: 20, per_user: 30 });
        let work = |seed| {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let (mut made, mut events) = (Vec::new(), Vec::new());
            for _ in 0..5_000 {
                let (user, resource) = (random.next_u32() % 3, random.next_u32() % 20);
                made.push((Some(user.to_string()), resource.to_string()));
                events.extend(count(&tally, user, resource, limits));
                if random.next_u32() % 500 == 0 {
                    events.extend(tally.take());
                }
            }
            (made, events)
        };
        let results = std::thread::scope(|scope| {
            [1, 2, 3, 4].map(|seed| scope.spawn(move || work(seed))).map(|it| it.join().unwrap())
        });
        let (mut expected, mut counted) = (BTreeMap::new(), BTreeMap::new());
        for (made, events) in results {
            for key in made {
                *expected.entry(key).or_insert(0) += 1;
            }
            for event in events.into_iter().chain(tally.take()) {
                *counted.entry((event.user, event.resource)).or_insert(0) += event.count;
            }
        }
        assert_eq!(counted, expected);
    }

    #[test]
    fn many_shares_of_one_user_have_a_common_limit() {
        for (per_user, expected) in [(200, 200), (usize::MAX, KEYS_MAX / 2)] {
            let (tally, limits) = (Tally::new(), Limits { singles: 1, keys: 1_000, per_user });
            let is_single = |at: &usize| {
                let counted = tally.count(at, &(at % 100), limits, || Some(Event::default()));
                matches!(counted, Counted::Single(_))
            };
            assert_eq!((0..KEYS_MAX).filter(is_single).count(), expected);
            assert!(count(&tally, 1, 1, limits).is_some());
        }
    }

    #[test]
    fn users_with_many_resources_do_not_hide_another_user() {
        let (tally, limits) =
            (Tally::new(), Limits { singles: 0, keys: 20_000, per_user: usize::MAX });
        for (user, resource) in (0..4).flat_map(|user| (0..20_100).map(move |it| (user, it))) {
            assert_eq!(count(&tally, user, resource, limits), None);
        }
        count(&tally, 9, 7, limits);
        let events = tally.take();
        assert!(events.len() <= KEYS_MAX);
        assert_eq!(events.iter().map(|it| it.count).sum::<u64>(), 4 * 20_100 + 1);
        let has = |user: &str, resource: &str, count| {
            let is_of = |it: &&Event| it.user.as_deref() == Some(user) && it.resource == resource;
            events.iter().find(is_of).is_some_and(|it| it.count == count)
        };
        assert!(has("0", "*", 100) && has("9", "7", 1));
    }
}
