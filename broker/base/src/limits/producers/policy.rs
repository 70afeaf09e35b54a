//! Decides whose producers expire early, and whose new producers are rejected. All functions are pure.
//!
//! Both decisions divide a capacity by max-min fairness: whoever has less than an equal part keeps
//! everything, and the others get equal parts of the rest.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::limits::with_producer_margin;
use vltava_protocol::ids::TopicName;

/// The shortest expiration. Clients stop retrying sooner by default: Java's after two minutes, and
/// librdkafka after five.
pub const EXPIRATION_MS_MIN: i64 = 15 * 60_000;
/// The number of expirations. Each is twice as long as the one before, so the last has three weeks.
const STEPS: usize = 12;
/// Each user may always have this part of the node's limit, so that another's leak does not lock it out.
const GUARANTEED_DIVISOR: usize = 16;

/// Whose producers expire together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Holder {
    /// A user who has written through this node. All anonymous clients are one user.
    User(Arc<str>),
    /// The producers of a topic whose user is unknown: on a follower, and after a restart.
    Topic(TopicName),
}

/// A histogram of idle times. The first bucket has those below [`EXPIRATION_MS_MIN`], and the bound of each
/// further one is twice as high. The last has no bound.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdleTimes([usize; STEPS + 1]);

/// The producers of a node.
#[derive(Debug, Default)]
pub struct Census {
    holders: BTreeMap<Holder, IdleTimes>,
    /// Those that never expire early.
    pub protected: usize,
}

impl IdleTimes {
    pub fn add(&mut self, idle_ms: i64) {
        let doublings = (idle_ms / EXPIRATION_MS_MIN).checked_ilog2();
        self.0[doublings.map_or(0, |it| (it as usize + 1).min(STEPS))] += 1;
    }

    pub fn count(&self) -> usize {
        self.0.iter().sum()
    }

    /// The longest expiration that leaves at most `max` producers, or else the shortest one.
    fn expiration_ms(&self, max: usize) -> i64 {
        let fits = |step: &usize| self.0[..=*step].iter().sum::<usize>() <= max;
        EXPIRATION_MS_MIN << (0..STEPS).rfind(fits).unwrap_or(0)
    }
}

impl Census {
    pub fn add(&mut self, holder: Holder, times: &IdleTimes) {
        let sums = self.holders.entry(holder).or_default();
        for (sum, count) in sums.0.iter_mut().zip(times.0) {
            *sum += count;
        }
    }

    /// The holders that have more than their part of `max`, each with its expiration in ms. The one with the
    /// most producers is the first. The protected producers count as one more holder.
    pub fn expirations(&self, max: usize) -> Vec<(Holder, i64)> {
        let counts = self.holders.values().map(IdleTimes::count).chain([self.protected]);
        let part = fair_part(counts.collect(), max);
        let mut above: Vec<_> = self.holders.iter().filter(|(_, it)| it.count() > part).collect();
        above.sort_by_key(|(_, times)| Reverse(times.count()));
        above.iter().map(|(holder, times)| ((*holder).clone(), times.expiration_ms(part))).collect()
    }
}

/// The most producers that a user may have. `users` has those of each user, and `count` those of the node.
///
/// The capacity has a margin above `max`, so a user reaches it only if early expiry does not help. Producers
/// without a known user cannot be rejected here. They take at most half of the capacity from the users, until
/// the node has twice that capacity: otherwise each restart would admit as many again.
pub(crate) fn user_max(users: Vec<usize>, count: usize, max: usize) -> usize {
    let capacity = with_producer_margin(max);
    let others = count.saturating_sub(users.iter().sum());
    let of_users = capacity - others.min(capacity / 2);
    let of_users = of_users.min((2 * capacity).saturating_sub(others));
    fair_part(users, of_users).max(max / GUARANTEED_DIVISOR)
}

/// The highest bound for each of the `counts` at which their sum fits in `capacity`. If it fits already, this
/// is how far the highest count may grow.
fn fair_part(mut counts: Vec<usize>, capacity: usize) -> usize {
    counts.sort_unstable();
    let (mut rest, mut part) = (capacity, capacity);
    for (index, count) in counts.iter().enumerate() {
        part = rest / (counts.len() - index);
        if *count > part {
            break;
        }
        rest -= count;
    }
    part
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    const MINUTE_MS: i64 = 60_000;

    fn user(index: usize) -> Holder {
        Holder::User(index.to_string().into())
    }

    /// Removes the producers that expire early. Each user has a list of idle times.
    fn expire(users: &mut [Vec<i64>], protected: usize, max: usize) -> BTreeMap<Holder, i64> {
        let mut census = Census { protected, ..Census::default() };
        for (index, idle) in users.iter().enumerate() {
            let mut times = IdleTimes::default();
            for idle_ms in idle {
                times.add(*idle_ms);
            }
            census.add(user(index), &times);
        }
        let expirations = BTreeMap::from_iter(census.expirations(max));
        for (index, idle) in users.iter_mut().enumerate() {
            idle.retain(|idle_ms| expirations.get(&user(index)).is_none_or(|ms| idle_ms < ms));
        }
        expirations
    }

    #[test]
    fn expirations_equal_those_of_a_model_that_tries_each_value() {
        for seed in 0..500 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let (max, protected) = (random.random_range(0..150), random.random_range(0..60));
            let mut before = vec![Vec::new(); random.random_range(1..6)];
            for idle in &mut before {
                let minutes_max = 1_i64 << random.random_range(0..18_u32);
                for _ in 0..random.random_range(0..80) {
                    idle.push(random.random_range(-1..=minutes_max) * MINUTE_MS);
                }
            }
            let counts: Vec<usize> = before.iter().map(Vec::len).chain([protected]).collect();
            let fits = |part: &usize| counts.iter().map(|it| it.min(part)).sum::<usize>() <= max;
            let part = (0..=max).rfind(fits).unwrap();

            let expirations = expire(&mut before.clone(), protected, max);
            for (index, idle) in before.iter().enumerate() {
                let mut ms = EXPIRATION_MS_MIN << (STEPS - 1);
                while ms > EXPIRATION_MS_MIN && idle.iter().filter(|it| **it < ms).count() > part {
                    ms /= 2;
                }
                let expected = (idle.len() > part).then_some(ms);
                assert_eq!(expirations.get(&user(index)).copied(), expected, "seed {seed}");
            }
        }
    }

    /// User 0 is well-behaved, user 1 leaks at a random rate, and a step is a minute.
    #[test]
    fn leak_stays_bounded_and_only_a_fast_one_is_rejected() {
        const MAX: usize = 480;
        for seed in 0..30 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let rate: usize = 1 << random.random_range(0..9_u32);
            let mut users = [vec![0; 100], Vec::new()];
            let mut is_rejected = false;
            for _ in 0..400 {
                let counts = vec![users[0].len(), users[1].len()];
                let allowed = user_max(counts.clone(), counts.iter().sum(), MAX);
                assert!(allowed > counts[0], "seed {seed}");
                let wanted = random.random_range(0..=rate);
                let admitted = wanted.min(allowed.saturating_sub(counts[1]));
                is_rejected |= admitted < wanted;
                users[1].extend(vec![0; admitted]);
                assert!(users[0].len() + users[1].len() <= MAX / 4 * 5, "seed {seed}");
                for idle_ms in users.iter_mut().flatten() {
                    *idle_ms += MINUTE_MS;
                }
                expire(&mut users, 0, MAX);
                assert_eq!(users[0].len(), 100, "seed {seed}");
            }
            // At a rate of 64, the producers of 15 minutes just fill the capacity, so chance decides.
            assert!(is_rejected == (rate > 64) || rate == 64, "seed {seed}, rate {rate}");
        }
    }

    #[test]
    fn producers_of_unknown_users_leave_room_but_cannot_add_up_without_a_bound() {
        let allowed = |others: usize| user_max(vec![10], others + 10, 1_600);
        assert_eq!([0, 400, 1_000, 3_000].map(allowed), [2_000, 1_600, 1_000, 1_000]);
        assert_eq!([3_500, 4_000, 9_000].map(allowed), [500, 100, 100]);
    }
}
