//! Limits how many connections a listener has.
//!
//! An idle connection never blocks a new one: when a limit is reached, the client with the most
//! connections loses the one that has been idle longest. So idle clients cannot make a port unavailable,
//! however many there are.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The connections of a listener, each with a key that identifies its owner. Clones share them.
#[derive(Debug)]
pub struct ConnectionLimit<K>(Arc<Mutex<Vec<Arc<Slot<K>>>>>);

/// One connection.
#[derive(Debug)]
pub struct Slot<K> {
    pub key: K,
    /// Whether a request is being processed.
    is_active: AtomicBool,
    /// When data was last sent or received.
    last_traffic: Mutex<Instant>,
    evicted: Notify,
}

/// Owns a slot, and frees it on drop.
#[derive(Debug)]
pub struct SlotGuard<K> {
    slot: Arc<Slot<K>>,
    connections: ConnectionLimit<K>,
}

/// A request that is being processed. Its connection cannot be evicted until this is dropped.
#[derive(Debug)]
pub struct ActiveRequest<K>(Arc<Slot<K>>);

/// Which keys a limit applies to, and the maximum number of their connections.
pub type Limit<'a, K> = (&'a dyn Fn(&K) -> bool, usize);

impl<K> Clone for ConnectionLimit<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> Default for ConnectionLimit<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Eq + Hash + Clone> ConnectionLimit<K> {
    /// The number of connections.
    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Admits a connection. If a limit is reached, evicts an idle one; the narrowest limit must come first.
    /// Returns `None` if all connections that could be evicted are active.
    pub fn admit(&self, key: K, limits: &[Limit<'_, K>]) -> Option<SlotGuard<K>> {
        let mut slots = self.0.lock();
        for (is_limited, most) in limits {
            let count = slots.iter().filter(|slot| is_limited(&slot.key)).count();
            if count >= *most && !evict_idle(&mut slots, is_limited) {
                return None;
            }
        }
        let slot = Arc::new(Slot {
            key,
            is_active: AtomicBool::default(),
            last_traffic: Mutex::new(Instant::now()),
            evicted: Notify::new(),
        });
        slots.push(slot.clone());
        Some(SlotGuard { slot, connections: self.clone() })
    }
}

/// Evicts an idle connection of the candidate owner with the most connections. If there are several, evicts
/// the one that has been idle longest. Returns false if there is none.
fn evict_idle<K: Eq + Hash + Clone>(
    slots: &mut Vec<Arc<Slot<K>>>,
    is_candidate: impl Fn(&K) -> bool,
) -> bool {
    let mut counts: HashMap<K, usize> = HashMap::new();
    for slot in slots.iter().filter(|slot| is_candidate(&slot.key)) {
        *counts.entry(slot.key.clone()).or_default() += 1;
    }
    let is_idle = |it: &Slot<K>| is_candidate(&it.key) && !it.is_active.load(Ordering::Relaxed);
    let idle = slots.iter().enumerate().filter(|(_, slot)| is_idle(slot));
    let first =
        idle.min_by_key(|(_, slot)| (Reverse(counts[&slot.key]), *slot.last_traffic.lock()));
    let Some((at, _)) = first else { return false };
    slots.swap_remove(at).evicted.notify_one();
    true
}

impl<K> SlotGuard<K> {
    pub fn slot(&self) -> &Arc<Slot<K>> {
        &self.slot
    }

    pub fn is_evicted(&self) -> bool {
        !self.connections.0.lock().iter().any(|other| Arc::ptr_eq(other, &self.slot))
    }
}

impl<K> Drop for SlotGuard<K> {
    fn drop(&mut self) {
        self.connections.0.lock().retain(|other| !Arc::ptr_eq(other, &self.slot));
    }
}

impl<K> Slot<K> {
    /// Notes that data was sent or received.
    pub fn touch(&self) {
        *self.last_traffic.lock() = Instant::now();
    }

    /// Completes when the connection is evicted.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl<K> ActiveRequest<K> {
    pub fn begin(slot: &Arc<Slot<K>>) -> Self {
        slot.is_active.store(true, Ordering::Relaxed);
        Self(slot.clone())
    }
}

impl<K> Drop for ActiveRequest<K> {
    fn drop(&mut self) {
        self.0.touch();
        self.0.is_active.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(connections: &ConnectionLimit<u8>, key: u8) -> Option<SlotGuard<u8>> {
        connections.admit(key, &[(&|other| *other == key, 2), (&|_| true, 4)])
    }

    #[test]
    fn the_longest_idle_connection_is_evicted() {
        let connections = ConnectionLimit::default();
        let admit = |key| admit(&connections, key).unwrap();
        let (first, second) = (admit(1), admit(1));
        first.slot().touch();
        let third = admit(1);
        assert!(second.is_evicted() && !first.is_evicted(), "a key has two at most");
        let others = [admit(2), admit(3)];
        let active = ActiveRequest::begin(first.slot());
        let next = admit(4);
        assert!(third.is_evicted() && !first.is_evicted(), "there are four at most");
        drop((active, others, next));
        let again = [admit(2), admit(3), admit(4)];
        assert!(!first.is_evicted() && !again.iter().any(SlotGuard::is_evicted), "slots are freed");
    }

    #[test]
    fn an_active_connection_is_not_evicted() {
        let connections = ConnectionLimit::default();
        let active = |key| {
            let guard = admit(&connections, key).unwrap();
            let request = ActiveRequest::begin(guard.slot());
            (guard, request)
        };
        let own = [active(1), active(1)];
        assert!(admit(&connections, 1).is_none());
        let _others = [active(2), active(2)];
        assert!(admit(&connections, 3).is_none());
        drop(own);
        assert!(admit(&connections, 1).is_some());
    }
}
