//! The limit on the producers of all replicas of a node, which applies from cluster version 7 on.
//!
//! Above the limit, the idle producers of those who have the most expire early. If that is not enough, the
//! new producers of the users who have the most are rejected. [`policy`] makes both decisions.
//!
//! **Invariant:** no producer expires early within [`policy::EXPIRATION_MS_MIN`] of its last batch.
//! Nothing here is stored, or sent to other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use vltava_metadata::limits::{Exceeded, Limit, PRODUCER_MEMORY_BYTES};
use vltava_protocol::ids::{Timestamp, TopicName};

use self::policy::Holder;

pub mod policy;

/// The time between two examinations of all producers, while there are too many.
const CENSUS_INTERVAL_MS: i64 = 60_000;
/// How long an excess is reported after its end. A leak that continues causes the next one sooner or later.
const REPORTED_MS: i64 = 3_600_000;
const _: () = assert!(CENSUS_INTERVAL_MS < policy::EXPIRATION_MS_MIN);
const _: () = assert!(policy::EXPIRATION_MS_MIN < REPORTED_MS);

/// The limit of a node, and the producers of each user who has written through it.
#[derive(Debug)]
pub struct ProducerLimit {
    max: AtomicUsize,
    /// A user with this many producers gets no new one.
    user_max: AtomicUsize,
    users: Mutex<BTreeMap<Arc<str>, Arc<UserProducers>>>,
    excess: Mutex<Option<Excess>>,
}

#[derive(Debug)]
struct UserProducers {
    name: Arc<str>,
    count: AtomicUsize,
}

/// Counts one producer in one partition for its user, until it is dropped.
#[derive(Debug)]
pub struct CountedProducer(Arc<UserProducers>);

/// The last time at which a node had too many producers. Each counts once per partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Excess {
    /// The steady time.
    pub at: Timestamp,
    pub count: usize,
    pub max: usize,
    /// Those of transactions and of pipelines, which never expire early.
    pub protected: usize,
    /// The topic with the most producers, and their number.
    pub topic: (TopicName, usize),
    /// The shorter expirations in ms. The holder with the most producers is the first.
    pub expirations: Vec<(Holder, i64)>,
}

impl ProducerLimit {
    /// `memory_bytes` is the effective value of `memory.bytes`. Nothing is rejected before the first count.
    pub fn new(memory_bytes: usize) -> Self {
        Self {
            max: AtomicUsize::new(memory_bytes / PRODUCER_MEMORY_BYTES),
            user_max: AtomicUsize::new(usize::MAX),
            users: Mutex::default(),
            excess: Mutex::default(),
        }
    }

    /// The number of producers above which some expire early.
    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Changes that number, for tests.
    pub fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// The last excess, if it was within an hour of the steady time `now`.
    pub fn recent_excess(&self, now: Timestamp) -> Option<Excess> {
        self.excess.lock().clone().filter(|excess| now.0 - excess.at.0 < REPORTED_MS)
    }

    /// Counts a producer for `user`, whatever the limit is.
    pub fn count(&self, user: &str) -> CountedProducer {
        let mut users = self.users.lock();
        let producers = users.get(user).cloned().unwrap_or_else(|| {
            let name: Arc<str> = Arc::from(user);
            let new = Arc::new(UserProducers { name: name.clone(), count: AtomicUsize::new(0) });
            users.insert(name, new.clone());
            new
        });
        producers.count.fetch_add(1, Ordering::Relaxed);
        CountedProducer(producers)
    }

    /// Checks that the user of a new producer may have it.
    pub fn check(&self, producer: &CountedProducer) -> Result<(), Exceeded> {
        let wanted = producer.0.count.load(Ordering::Relaxed);
        let max = self.user_max.load(Ordering::Relaxed);
        if wanted <= max {
            return Ok(());
        }
        let user = producer.user().to_string();
        Err(Exceeded { limit: Limit::Producers, user, wanted, max, is_lowered: true })
    }

    /// Removes the users without producers.
    pub fn forget_idle_users(&self) {
        self.users.lock().retain(|_, producers| Arc::strong_count(producers) > 1);
    }

    /// Sets what a user may have until the next call, on a node that has `count` producers.
    pub fn admit_by(&self, count: usize) {
        let users = self.users.lock();
        let counts = users.values().map(|user| user.count.load(Ordering::Relaxed)).collect();
        self.user_max.store(policy::user_max(counts, count, self.max()), Ordering::Relaxed);
    }

    /// Whether a node with `count` producers should examine them now.
    pub fn is_census_due(&self, count: usize, now: Timestamp) -> bool {
        let is_old = |excess: &Excess| now.0 - excess.at.0 >= CENSUS_INTERVAL_MS;
        count > self.max() && self.excess.lock().as_ref().is_none_or(is_old)
    }

    /// Records an excess, and logs the first of a series.
    pub fn note_excess(&self, excess: Excess) {
        if self.recent_excess(excess.at).is_none() {
            tracing::warn!(
                count = excess.count, max = excess.max, topic = %excess.topic.0,
                "this node has too many producers for its memory.bytes; idle ones may expire early"
            );
        }
        *self.excess.lock() = Some(excess);
    }
}

impl CountedProducer {
    pub fn user(&self) -> &Arc<str> {
        &self.0.name
    }
}

impl Drop for CountedProducer {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}
