//! A persistent map: copies share their common parts.
//!
//! The keys are spread over shards. A shard is copied on write if another copy of the map still uses it. So
//! publishing an image after one change to 10,000 topics copies a single shard of about forty. Iteration goes
//! shard by shard, and its order depends only on the keys.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of shards, about the square root of the expected number of keys.
const SHARDS: usize = 256;

/// Provides the bytes of a key that determine its shard. They must be the same for a key and its borrowed
/// form.
pub(super) trait ShardBytes {
    /// Any part of the key that varies.
    fn shard_bytes(&self) -> &[u8];
}

impl ShardBytes for str {
    fn shard_bytes(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl ShardBytes for vltava_protocol::ids::TopicName {
    fn shard_bytes(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl ShardBytes for vltava_protocol::ids::TopicId {
    fn shard_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// A persistent map. Cloning it increments one reference count per shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShardedMap<K, V> {
    shards: Vec<Arc<BTreeMap<K, V>>>,
    len: usize,
}

impl<K: Ord, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        // All empty shards share one map until they are written to.
        let empty = Arc::new(BTreeMap::new());
        Self { shards: std::iter::repeat_n(empty, SHARDS).collect(), len: 0 }
    }
}

impl<K: Ord + Clone + ShardBytes, V: Clone> ShardedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Ord + ShardBytes + ?Sized,
    {
        self.shards[shard(key)].get(key)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        let shard = &mut self.shards[shard(&key)];
        if Arc::make_mut(shard).insert(key, value).is_none() {
            self.len += 1;
        }
    }

    pub(super) fn remove<Q>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
        Q: Ord + ShardBytes + ?Sized,
    {
        let shard = &mut self.shards[shard(key)];
        if shard.contains_key(key) {
            Arc::make_mut(shard).remove(key);
            self.len -= 1;
        }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.shards.iter().flat_map(|shard| shard.values())
    }

    /// The values of all shards that are not shared with `other`. They include everything that differs.
    pub(super) fn unshared_values<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a V> {
        let shards = self.shards.iter().zip(&other.shards);
        shards.filter(|(own, other)| !Arc::ptr_eq(own, other)).flat_map(|(own, _)| own.values())
    }
}

/// FNV-1a: short, and stable across processes, unlike the standard hasher.
fn shard(key: &(impl ShardBytes + ?Sized)) -> usize {
    let hash = key.shard_bytes().iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    (hash % SHARDS as u64) as usize
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::TopicName;

    use super::*;

    #[test]
    fn copies_share_all_shards_but_the_written_one() {
        let mut map = ShardedMap::default();
        for n in 0..1000 {
            map.insert(TopicName::from(format!("topic-{n}")), n);
        }
        let before = map.clone();
        map.insert(TopicName::from("topic-7"), -7);
        map.remove("topic-8");
        assert_eq!((before.len(), map.len()), (1000, 999));
        assert_eq!((before.get("topic-7"), map.get("topic-7")), (Some(&7), Some(&-7)));
        assert_eq!((before.get("topic-8"), map.get("topic-8")), (Some(&8), None));
        let shared = before.shards.iter().zip(&map.shards).filter(|(a, b)| Arc::ptr_eq(a, b));
        assert!(shared.count() >= SHARDS - 2);
        let unshared: Vec<_> = map.unshared_values(&before).collect();
        assert!(unshared.contains(&&-7) && unshared.len() < 50, "{unshared:?}");
        assert_eq!(map.unshared_values(&map.clone()).count(), 0);
    }

    #[test]
    fn removing_a_missing_key_changes_nothing() {
        let mut map: ShardedMap<TopicName, i32> = ShardedMap::default();
        map.remove("a");
        map.insert("a".into(), 1);
        map.insert("a".into(), 2);
        assert_eq!(map.len(), 1);
        assert_eq!(map.values().collect::<Vec<_>>(), [&2]);
    }
}
