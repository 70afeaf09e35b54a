//! Decides which object is downloaded next, and which one is evicted for it.
//!
//! An object is *pinned* until it was read to its end, or was not read for [`PINNED`]. Other downloads wait
//! for room, so a Fetch of many partitions cannot evict its own objects. Users take turns. A pinned object is
//! evicted only for a user who then still has no more than its owner, so no user can keep the whole cache.
//!
//! A pinned object is *blocked* if its reader also needs a later one. Blocked objects could fill the cache,
//! so the lowest request of such a reader may evict the higher ones. With a fixed order, one reader always
//! gets all its objects.
//!
//! **Invariant:** a download starts only if it fits into the limits, or if its reader is the only one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use vltava_storage::remote_index::RemoteSegment;

use crate::pack::PartitionKey;

pub(super) const PINNED: Duration = Duration::from_secs(10);
/// No object stays longer. That bounds how long deleted records or a damaged file can be in the cache.
const AGE_MAX: Duration = Duration::from_mins(15);
const DOWNLOADS_MAX: usize = 8;
/// Read-ahead leaves this many downloads to readers that wait.
const DOWNLOADS_RESERVED: usize = 2;
/// Small objects count as larger ones, so that the cache has at most this many.
const OBJECTS_MAX: u64 = 2048;
/// Between its first and its last object, a blocked reader needs only objects of empty batches.
const EMPTY_BYTES_MAX: u64 = 1 << 20;
/// The most waiting downloads of one user, and of read-ahead.
const QUEUE_MAX: usize = 2048;
/// With this many waiting downloads, only a user without any may add one.
const ALL_QUEUES_MAX: usize = 8 * QUEUE_MAX;

pub(super) type Key = (PartitionKey, RemoteSegment);
/// See [`Host::charge`](super::Host::charge).
pub(super) type Charge<'a> = &'a dyn Fn(&str, u32) -> bool;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of all objects, including those that are being downloaded, or that responses hold.
    pub bytes: u64,
    /// The size of the downloads, and of the objects for which the disk had no space.
    pub memory_bytes: u64,
    pub bytes_per_second: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Start(Key),
    Evict(Key),
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    objects: BTreeMap<Key, Object>,
    /// The evicted objects that responses still hold, with whether they are in memory.
    held: Vec<(Key, bool)>,
    /// The users in the order of their turns, with the numbers of their requests. No queue is empty.
    queues: VecDeque<(Arc<str>, BTreeMap<Key, u64>)>,
    ahead: VecDeque<(Arc<str>, Key)>,
    requests: u64,
    /// The downloaded bytes that the quota had not covered at `paid_at`.
    debt: f64,
    paid_at: Duration,
}

#[derive(Debug)]
struct Object {
    user: Arc<str>,
    /// It is `None` during the download.
    cached_at: Option<Duration>,
    used_at: Duration,
    need: Need,
    is_blocked: bool,
    is_in_memory: bool,
}

/// In the order of eviction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Need {
    /// It was read to its end, or not for a while.
    Idle,
    /// It was read ahead, and no reader has reached it yet.
    Ahead,
    Pinned,
}

impl Policy {
    /// Notes that `user` waits for an object. Returns `false` if the queue is full.
    pub(super) fn request(&mut self, key: Key, user: &str) -> bool {
        if let Some(object) = self.objects.get_mut(&key) {
            object.need = Need::Pinned;
            return true;
        }
        let is_full = self.queued() >= ALL_QUEUES_MAX;
        let queue_max = if self.unblocks(&key) { ALL_QUEUES_MAX } else { QUEUE_MAX };
        self.requests += 1;
        match self.queues.iter_mut().find(|(name, _)| **name == *user) {
            Some((_, queue)) if queue.contains_key(&key) => {}
            Some((_, queue)) if is_full || queue.len() >= queue_max => return false,
            Some((_, queue)) => _ = queue.insert(key, self.requests),
            None => self.queues.push_back((user.into(), [(key, self.requests)].into())),
        }
        true
    }

    /// Like [`Self::request`], for an unknown object that the reader of `current` will need.
    pub(super) fn request_ahead(&mut self, key: Key, current: &Key) -> bool {
        let current = self.objects.get(current).filter(|_| self.ahead.len() < QUEUE_MAX);
        self.ahead.extend(current.map(|it| (it.user.clone(), key)));
        current.is_some()
    }

    pub(super) fn on_cached(&mut self, key: &Key, is_in_memory: bool, now: Duration) {
        if let Some(object) = self.objects.get_mut(key) {
            object.cached_at = Some(now);
            object.used_at = now;
            object.is_in_memory = is_in_memory;
        }
    }

    pub(super) fn on_read(&mut self, key: &Key, is_finished: bool, now: Duration) {
        if let Some(object) = self.objects.get_mut(key) {
            object.need = if is_finished { Need::Idle } else { Need::Pinned };
            object.used_at = now;
            object.is_blocked = false;
        }
    }

    /// Notes that the last read of an object also needs a later one.
    pub(super) fn on_blocked(&mut self, key: &Key) {
        if let Some(object) = self.objects.get_mut(key) {
            object.is_blocked = true;
        }
    }

    /// Keeps the objects pinned that are blocked by this download, however long it takes.
    pub(super) fn on_awaited(&mut self, key: &Key, now: Duration) {
        for (other, object) in self.objects.range_mut(..*key).rev() {
            if other.0 != key.0 || !object.is_blocked || object.need(now) < Need::Pinned {
                break;
            }
            object.used_at = now;
        }
    }

    /// Whether the previous object of the same partition is blocked.
    fn unblocks(&self, key: &Key) -> bool {
        let previous = self.objects.range(..*key).next_back();
        previous.is_some_and(|(other, object)| other.0 == key.0 && object.is_blocked)
    }

    /// Sets the evicted objects that still take room.
    pub(super) fn set_held(&mut self, held: Vec<(Key, bool)>) {
        self.held = held;
    }

    pub(super) fn is_started(&self, key: &Key) -> bool {
        self.objects.contains_key(key)
    }

    /// The number of requests whose downloads have not started.
    pub(super) fn queued(&self) -> usize {
        self.queues.iter().map(|(_, queue)| queue.len()).sum()
    }

    /// Forgets an object, or the requests for it.
    pub(super) fn remove(&mut self, key: &Key) {
        self.objects.remove(key);
        self.ahead.retain(|(_, other)| other != key);
        self.queues.retain_mut(|(_, queue)| {
            queue.remove(key);
            !queue.is_empty()
        });
    }

    /// Takes the next step, which the caller must execute. Call this until there is none.
    pub(super) fn step(
        &mut self,
        limits: Limits,
        now: Duration,
        charge: Charge<'_>,
    ) -> Option<Step> {
        let rate = limits.bytes_per_second as f64;
        let elapsed = now.saturating_sub(self.paid_at);
        self.debt = (self.debt - rate * elapsed.as_secs_f64()).max(0.0);
        self.paid_at = now;
        let load = Load::of(self, limits, now);
        let surplus = load.victim(|_, object| {
            object.cached_at.is_some_and(|at| now >= at + AGE_MAX)
                || (object.is_in_memory && now >= object.used_at + PINNED)
                || (load.bytes > limits.bytes && object.need(now) < Need::Pinned)
        });
        if let Some(key) = surplus {
            self.remove(&key);
            return Some(Step::Evict(key));
        }
        if self.debt >= rate || load.downloads >= DOWNLOADS_MAX {
            return None;
        }
        let (step, user) = self.choose(&load, charge)?;
        let turn = self.queues.iter().position(|(name, _)| *name == user);
        let queue = turn.and_then(|at| self.queues.remove(at));
        match step {
            Step::Start(key) => {
                let need = if queue.is_some() { Need::Pinned } else { Need::Ahead };
                self.queues.extend(queue);
                self.remove(&key);
                charge(&user, key.1.bytes);
                self.debt += f64::from(key.1.bytes);
                let object = Object {
                    user,
                    cached_at: None,
                    used_at: now,
                    need,
                    is_blocked: false,
                    is_in_memory: true,
                };
                self.objects.insert(key, object);
            }
            Step::Evict(key) => {
                self.remove(&key);
                // No other user may take the room that was made for this one.
                if let Some(queue) = queue {
                    self.queues.push_front(queue);
                }
            }
        }
        Some(step)
    }

    /// The step for the first user who can take one.
    fn choose(&self, load: &Load<'_>, charge: Charge<'_>) -> Option<(Step, Arc<str>)> {
        let users = self.queues.iter().map(|it| &*it.0).chain(self.ahead.iter().map(|it| &*it.0));
        let mut admitted: BTreeSet<&str> = users.collect();
        admitted.retain(|user| charge(user, 0));
        let mut queues = self.queues.iter().filter(|it| admitted.contains(&*it.0)).peekable();
        if queues.peek().is_none() && load.downloads < DOWNLOADS_MAX - DOWNLOADS_RESERVED {
            let (user, key) = self.ahead.iter().find(|it| admitted.contains(&*it.0))?;
            let step = load.make_room(*key, |_, it| it.need(load.now) < Need::Ahead);
            return Some((step?, user.clone()));
        }
        // Only a user who has less may overtake another one, or small objects would starve large ones.
        let (mut least_waiting, spared) = (u64::MAX, load.of_lowest_blocked_reader());
        for (user, queue) in queues {
            let pinned = load.pinned_by(user);
            if pinned >= least_waiting {
                continue;
            }
            let (key, _) = queue
                .iter()
                .min_by_key(|&(key, number)| if self.unblocks(key) { 0 } else { *number })?;
            let step = load.make_room(*key, |other, it| {
                it.need(load.now) < Need::Pinned
                    || (!spared.contains(other)
                        && pinned + load.weight(key) + load.weight(other)
                            <= load.pinned_by(&it.user))
            });
            if let Some(step) = step {
                return Some((step, user.clone()));
            }
            least_waiting = pinned;
        }
        let queues = self.queues.iter().filter(|it| admitted.contains(&*it.0));
        let requests = queues.flat_map(|(user, queue)| queue.keys().map(move |key| (*key, user)));
        let (key, user) = requests.filter(|(key, _)| self.unblocks(key)).min()?;
        Some((load.unblock(key)?, user.clone()))
    }
}

impl Object {
    fn need(&self, now: Duration) -> Need {
        let is_idle = self.cached_at.is_some() && now >= self.used_at + PINNED;
        if self.need == Need::Pinned && is_idle { Need::Idle } else { self.need }
    }
}

/// What the objects occupy at one moment.
struct Load<'a> {
    objects: &'a BTreeMap<Key, Object>,
    has_held: bool,
    limits: Limits,
    now: Duration,
    bytes: u64,
    memory_bytes: u64,
    downloads: usize,
    pinned: BTreeMap<&'a str, u64>,
}

impl<'a> Load<'a> {
    fn of(policy: &'a Policy, limits: Limits, now: Duration) -> Self {
        let objects = &policy.objects;
        let pinned = BTreeMap::new();
        let has_held = !policy.held.is_empty();
        let mut load = Self {
            objects,
            has_held,
            limits,
            now,
            bytes: 0,
            memory_bytes: 0,
            downloads: 0,
            pinned,
        };
        for (key, object) in objects {
            let weight = load.weight(key);
            load.bytes += weight;
            load.downloads += usize::from(object.cached_at.is_none());
            if object.is_in_memory {
                load.memory_bytes += u64::from(key.1.bytes);
            }
            if object.need(now) == Need::Pinned {
                *load.pinned.entry(&*object.user).or_default() += weight;
            }
        }
        for (key, is_in_memory) in &policy.held {
            load.bytes += load.weight(key);
            if *is_in_memory {
                load.memory_bytes += u64::from(key.1.bytes);
            }
        }
        load
    }

    fn weight(&self, key: &Key) -> u64 {
        u64::from(key.1.bytes).max(self.limits.bytes / OBJECTS_MAX)
    }

    fn pinned_by(&self, user: &str) -> u64 {
        self.pinned.get(user).copied().unwrap_or(0)
    }

    /// Starts a download if it fits, and otherwise evicts an object for it.
    fn make_room(&self, key: Key, may_evict: impl Fn(&Key, &Object) -> bool) -> Option<Step> {
        let fits = |used: u64, more: u64, limit: u64| used == 0 || used + more <= limit;
        let has_memory = fits(self.memory_bytes, key.1.bytes.into(), self.limits.memory_bytes);
        if has_memory && fits(self.bytes, self.weight(&key), self.limits.bytes) {
            return Some(Step::Start(key));
        }
        self.victim(|other, it| (has_memory || it.is_in_memory) && may_evict(other, it))
            .map(Step::Evict)
    }

    /// The objects that no other user may evict, or two blocked readers could evict each other's forever.
    fn of_lowest_blocked_reader(&self) -> BTreeSet<Key> {
        let is_blocked = |it: &Object| it.is_blocked && it.need(self.now) == Need::Pinned;
        let mut objects = self.objects.iter().skip_while(|&(_, it)| !is_blocked(it));
        let Some((first, _)) = objects.next() else { return BTreeSet::new() };
        let mut bytes = 0;
        let between = objects.take(OBJECTS_MAX as usize / 2).take_while(|&(key, it)| {
            bytes += u64::from(key.1.bytes);
            key.0 == first.0 && is_blocked(it) && bytes <= EMPTY_BYTES_MAX
        });
        between.map(|(key, _)| *key).chain([*first]).collect()
    }

    /// Like [`Self::make_room`], for the lowest request of a blocked reader.
    fn unblock(&self, key: Key) -> Option<Step> {
        let own = self.of_lowest_blocked_reader();
        let is_alone = !self.has_held && own.len() == self.objects.len() && own.last() < Some(&key);
        let step = self.make_room(key, |other, it| {
            it.need(self.now) < Need::Pinned || (it.is_blocked && *other > key)
        });
        step.or(is_alone.then_some(Step::Start(key)))
    }

    /// The cached object that is needed least, among those that may be evicted.
    fn victim(&self, may_evict: impl Fn(&Key, &Object) -> bool) -> Option<Key> {
        let cached = self.objects.iter().filter(|(_, it)| it.cached_at.is_some());
        let candidates = cached.filter(|&(key, it)| may_evict(key, it));
        candidates.min_by_key(|(_, it)| (it.need(self.now), it.used_at)).map(|(key, _)| *key)
    }
}

#[cfg(test)]
mod tests;
