//! Aggregates repeated events, so that the size of the audit log does not depend on the rate of requests.
//!
//! The caller gives each occurrence a *key*, which is equal for repetitions of one event, and a *category*,
//! which groups related keys, such as all topics that one user reads. Within an interval:
//!
//! - The first occurrences of a key are written as individual events.
//! - Further occurrences are counted, and written as one summary event when the interval ends.
//! - If a category or a user has too many keys, the occurrences of further keys are counted in the
//!   category's *overflow event*, whose resource is `*`.
//!
//! Each thread counts in its own stripe, so a repeated event costs a hash, an uncontended lock and an
//! addition. An occurrence reaches the common table only if its key is not in the thread's stripe yet.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use serde_json::Map;
use vltava_metadata::audit::Event;

/// The maximum number of keys in all categories together, and also the maximum number of overflow events.
const KEYS_MAX: usize = 50_000;
const STRIPES: usize = 64;

/// Limits on the detail that is written for one interval.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of occurrences of a key that are written as individual events.
    pub individual_events: u32,
    /// The maximum number of keys in a category. Further keys are counted in its overflow event.
    pub keys: usize,
    /// The maximum number of keys, and also of individual events, with the same user, kind and result.
    pub per_user: usize,
}

/// The result of counting an occurrence.
#[derive(Debug)]
pub(super) enum Counted {
    /// The occurrence was added to a count, or ignored. The caller has nothing to write.
    Done,
    /// The caller must write the occurrence as an individual event.
    Individual(Event),
    /// The occurrence is lost, because the number of overflow events has reached its limit.
    Dropped(Event),
}

/// The counts of the current interval.
#[derive(Debug)]
pub(super) struct Tally {
    /// Keys are identified by their hashes. The seed is secret, so a client cannot cause collisions.
    hasher: RandomState,
    stripes: Vec<Stripe>,
    /// Has an entry for each key that is in a stripe. Lock order: stripes first, then the table.
    table: Mutex<Table>,
}

/// The number of counted occurrences of each key. The alignment keeps stripes in separate cache lines.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe(Mutex<ByHash<u64>>);

#[derive(Debug, Default)]
struct Table {
    /// The entry of each key.
    entries: ByHash<KeyEntry>,
    /// The number of keys in each category.
    keys_by_category: ByHash<usize>,
    /// The usage of each combination of user, kind and result.
    usage_by_user: ByHash<UserTally>,
    /// The overflow event of each category that has one.
    overflow_by_category: ByHash<Event>,
}

#[derive(Debug)]
struct KeyEntry {
    /// The summary event. The counts of the stripes are added to it when the interval ends.
    summary: Event,
    /// The number of occurrences that may still be written as individual events.
    individual_events_left: u32,
}

/// The counts that [`Limits::per_user`] applies to.
#[derive(Debug, Default)]
struct UserTally {
    keys: usize,
    individual_events: usize,
}

type ByHash<T> = HashMap<u64, T, BuildHasherDefault<IdentityHasher>>;

/// A hasher for map keys that are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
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

    /// Counts one occurrence. See [`Audit::report`](super::Audit::report).
    pub(super) fn count(
        &self,
        key: &impl Hash,
        category: &impl Hash,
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
            let category = self.hasher.hash_one(category);
            // A user may hold no more keys than are still free, which leaves room for later users.
            let user_keys_max = limits.per_user.min(KEYS_MAX - table.entries.len());
            let category_keys = table.keys_by_category.get(&category).copied().unwrap_or(0);
            let user_keys = table.usage_by_user.get(&user).map_or(0, |usage| usage.keys);
            if category_keys >= limits.keys || user_keys >= user_keys_max {
                return table.count_overflow(category, event);
            }
            *table.keys_by_category.entry(category).or_default() += 1;
            table.usage_by_user.entry(user).or_default().keys += 1;
        }
        let usage = table.usage_by_user.entry(user).or_default();
        let entry = table.entries.entry(key).or_insert_with(|| KeyEntry {
            summary: summary(event.clone()),
            individual_events_left: limits.individual_events,
        });
        if entry.individual_events_left > 0 && usage.individual_events < limits.per_user {
            entry.individual_events_left -= 1;
            usage.individual_events += 1;
            return Counted::Individual(event);
        }
        stripe.insert(key, 1);
        Counted::Done
    }

    /// Ends the interval, and returns its summary and overflow events, oldest first. The caller must give
    /// them new ids.
    pub(super) fn take(&self) -> Vec<Event> {
        let mut locked: Vec<_> = self.stripes.iter().map(|stripe| stripe.0.lock()).collect();
        let stripes: Vec<_> = locked.iter_mut().map(|it| std::mem::take(&mut **it)).collect();
        let mut table = std::mem::take(&mut *self.table.lock());
        drop(locked);
        for (key, count) in stripes.into_iter().flatten() {
            let entry = table.entries.get_mut(&key).expect("each key of a stripe has an entry");
            entry.summary.count += count;
        }
        let summaries = table.entries.into_values().map(|entry| entry.summary);
        let counted = summaries.filter(|event| event.count > 0);
        let mut events: Vec<_> = counted.chain(table.overflow_by_category.into_values()).collect();
        events.sort_unstable_by_key(|event| event.timestamp);
        events
    }
}

impl Table {
    /// Adds an occurrence to the overflow event of its category.
    fn count_overflow(&mut self, category: u64, event: Event) -> Counted {
        let overflows = &mut self.overflow_by_category;
        if overflows.len() >= KEYS_MAX && !overflows.contains_key(&category) {
            return Counted::Dropped(event);
        }
        let new_overflow = || Event {
            resource: "*".to_owned(),
            address: None,
            rules: Vec::new(),
            ..summary(event)
        };
        overflows.entry(category).or_insert_with(new_overflow).count += 1;
        Counted::Done
    }
}

/// Returns the fields that all occurrences of an event have in common, with a count of zero.
fn summary(event: Event) -> Event {
    Event { count: 0, details: Map::new(), ..event }
}

/// Returns the index of the calling thread's stripe.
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
        let name = Some(user.to_string());
        let text = resource.to_string();
        let event = || Some(Event { user: name, resource: text, count: 1, ..Event::default() });
        match tally.count(&(user, resource), &user, limits, event) {
            Counted::Done => None,
            Counted::Individual(event) => Some(event),
            Counted::Dropped(_) => panic!("there is room"),
        }
    }

    #[test]
    fn each_occurrence_is_counted_once_while_intervals_end() {
        let tally = Tally::new();
        let limits = Limits { individual_events: 2, keys: 20, per_user: 30 };
        let work = |seed| {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut made = Vec::new();
            let mut events = Vec::new();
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
    fn many_categories_of_one_user_have_a_common_limit() {
        for (per_user, expected) in [(200, 200), (usize::MAX, KEYS_MAX / 2)] {
            let tally = Tally::new();
            let limits = Limits { individual_events: 1, keys: 1_000, per_user };
            let is_individual = |at: &usize| {
                let counted = tally.count(at, &(at % 100), limits, || Some(Event::default()));
                matches!(counted, Counted::Individual(_))
            };
            assert_eq!((0..KEYS_MAX).filter(is_individual).count(), expected);
            assert!(count(&tally, 1, 1, limits).is_some());
        }
    }

    #[test]
    fn users_with_many_resources_do_not_hide_another_user() {
        let tally = Tally::new();
        let limits = Limits { individual_events: 0, keys: 20_000, per_user: usize::MAX };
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
