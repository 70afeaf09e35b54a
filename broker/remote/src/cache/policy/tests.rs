use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

const LIMITS: Limits = Limits { bytes: 1200, memory_bytes: 900, bytes_per_second: u64::MAX };
const TICK: Duration = Duration::from_millis(100);

fn key(random: u64, bytes: u32) -> Key {
    (PartitionKey::METADATA, RemoteSegment { random, bytes, ..RemoteSegment::default() })
}

/// Executes the steps of a policy, and checks its limits.
struct World {
    policy: Policy,
    limits: Limits,
    random: ChaCha8Rng,
    now: Duration,
    running: Vec<Key>,
    /// With whether they are in memory.
    cached: BTreeMap<Key, bool>,
    started: Vec<Key>,
}

impl World {
    fn new(seed: u64, limits: Limits) -> Self {
        let policy = Policy::default();
        let random = ChaCha8Rng::seed_from_u64(seed);
        let (running, cached, started) = Default::default();
        Self { policy, limits, random, now: Duration::ZERO, running, cached, started }
    }

    fn tick(&mut self) {
        self.now += TICK;
        assert!(self.now < AGE_MAX / 4, "the readers make no progress");
        while let Some(step) =
            self.policy.step(self.limits, self.now, &|user, _| user != "throttled")
        {
            match step {
                Step::Start(key) => {
                    self.running.push(key);
                    self.started.push(key);
                }
                Step::Evict(key) => assert!(self.cached.remove(&key).is_some()),
            }
            let fit = |keys: Vec<&Key>, limit: u64| {
                keys.len() == 1 || keys.iter().map(|it| u64::from(it.1.bytes)).sum::<u64>() <= limit
            };
            let in_memory = self.cached.iter().filter(|it| *it.1).map(|it| it.0);
            assert!(fit(in_memory.chain(&self.running).collect(), self.limits.memory_bytes));
            assert!(fit(self.cached.keys().chain(&self.running).collect(), self.limits.bytes));
            assert!(self.running.len() <= DOWNLOADS_MAX);
        }
        for key in std::mem::take(&mut self.running) {
            if self.random.random_bool(0.5) {
                self.running.push(key);
            } else {
                let is_in_memory = self.random.random_bool(0.2);
                self.cached.insert(key, is_in_memory);
                self.policy.on_cached(&key, is_in_memory, self.now);
            }
        }
    }

    /// Reads or requests all objects, and removes those that it has finished, each with this probability.
    fn fetch(&mut self, user: &str, keys: &mut Vec<Key>, finishes: f64) {
        keys.retain(|key| {
            if !self.cached.contains_key(key) {
                assert!(self.policy.request(*key, user));
                return true;
            }
            let is_finished = self.random.random_bool(finishes);
            self.policy.on_read(key, is_finished, self.now);
            !is_finished
        });
    }
}

#[test]
fn fetch_wider_than_the_cache_downloads_each_object_once() {
    for seed in 0..20 {
        let mut world = World::new(seed, LIMITS);
        let mut keys: Vec<_> =
            (1..50).map(|it| key(it, world.random.random_range(1..200))).collect();
        keys.insert(20, key(0, 5000));
        let requested = keys.clone();
        while !keys.is_empty() {
            world.fetch("ada", &mut keys, 0.2);
            if let Some(current) = keys.first() {
                world.policy.request_ahead(key(world.now.as_millis() as u64 + 50, 100), current);
            }
            world.tick();
        }
        world.started.retain(|it| it.1.random < 50);
        assert_eq!(world.started, requested, "seed {seed}");
    }
}

#[test]
fn user_who_never_finishes_gets_half_of_the_cache() {
    for seed in 0..10 {
        let mut world = World::new(seed, LIMITS);
        let [mut ada, mut bob] =
            [0..30_u64, 30..60].map(|ids| ids.map(|it| key(it, 100)).collect::<Vec<_>>());
        for tick in 0..80 {
            world.fetch("ada", &mut ada, 0.0);
            if tick >= 40 {
                world.fetch("bob", &mut bob, 0.0);
            }
            world.tick();
        }
        let of_bob = bob.iter().filter(|it| world.cached.contains_key(*it)).count();
        assert_eq!((of_bob, world.started.len()), (6, 18), "seed {seed}");
    }
}

#[test]
fn users_take_turns_within_the_quota_and_unread_objects_make_room() {
    let mut world = World::new(1, Limits { bytes_per_second: 200, ..LIMITS });
    for id in 0..20 {
        world.policy.request(key(id, 100), if id < 10 { "ada" } else { "bob" });
    }
    while world.policy.queued() > 0 {
        world.tick();
        assert!(world.started.len() as u128 <= 3 + world.now.as_millis() / 500);
    }
    let order: Vec<_> = world.started.iter().take(6).map(|it| it.1.random).collect();
    assert_eq!(order, [0, 10, 1, 11, 2, 12]);
}

#[test]
fn throttled_user_delays_neither_other_users_nor_their_read_ahead() {
    let mut world = World::new(1, LIMITS);
    world.policy.request(key(0, 100), "throttled");
    world.policy.request(key(1, 100), "ada");
    world.tick();
    world.policy.request_ahead(key(2, 100), &key(1, 100));
    world.tick();
    assert_eq!(world.started, [key(1, 100), key(2, 100)]);
}

#[test]
fn readers_that_need_three_objects_at_once_all_finish() {
    for seed in 0..10 {
        let mut world = World::new(seed, Limits { bytes: 600, ..LIMITS });
        let mut readers = (0..20_u64).rev().collect::<Vec<_>>();
        while !readers.is_empty() {
            readers.retain(|reader| {
                let keys = [0, 1, 2].map(|at| key(3 * reader + at, 150));
                let cached = keys.iter().take_while(|it| world.cached.contains_key(*it)).count();
                let missing = keys.get(cached);
                for key in &keys[..cached] {
                    world.policy.on_read(key, missing.is_none(), world.now);
                    if missing.is_some() {
                        world.policy.on_blocked(key);
                    }
                }
                let user = if *reader < 7 { "ada" } else { "bob" };
                missing.is_some_and(|key| world.policy.request(*key, user))
            });
            world.tick();
        }
    }
}

#[test]
fn blocked_object_stays_during_a_slow_download_even_in_a_cache_without_room() {
    let mut policy = Policy::default();
    let limits = Limits { bytes: 0, ..LIMITS };
    let step = |policy: &mut Policy, now| policy.step(limits, now, &|_, _| true);
    let (first, second) = (key(1, 100), key(2, 100));
    policy.request(first, "ada");
    assert!(matches!(step(&mut policy, TICK), Some(Step::Start(_))));
    policy.on_cached(&first, false, TICK);
    policy.request(second, "ada");
    assert!(step(&mut policy, TICK).is_none());
    policy.on_blocked(&first);
    assert!(matches!(step(&mut policy, TICK), Some(Step::Start(_))));
    for now in (1..30).map(Duration::from_secs) {
        policy.on_awaited(&second, now);
        assert!(step(&mut policy, now).is_none());
    }
}

#[test]
fn evicted_object_takes_room_while_a_response_holds_it() {
    for (bytes, is_in_memory) in [(1150, false), (850, true)] {
        let mut world = World::new(1, LIMITS);
        world.policy.set_held(vec![(key(0, bytes), is_in_memory)]);
        world.policy.request(key(1, 100), "ada");
        world.tick();
        assert_eq!(world.started.len(), 0);
        world.policy.set_held(Vec::new());
        world.tick();
        assert_eq!(world.started, [key(1, 100)]);
    }
}
