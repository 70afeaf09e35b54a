//! Compares the state store with a model: one plain map from full keys to values.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::log_access::Position;
use crate::state::checkpoint::memory::MemoryTree;
use crate::state::checkpoint::{Change, Checkpoint, Mark, Tree, TreeRange};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
/// The rows of an entry. In these tests, an entry takes one offset.
type Entry = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// The stores are opened in this order, which is not that of their prefixes.
const PREFIXES: [&[u8]; 5] =
    [b"\x04\x01a", b"\x01\x02a\0", b"\x01\x01b", b"\x01\x01\xff", b"\x01\x01a"];
/// The starts of full keys that belong to no open store.
const OTHERS: [&[u8]; 4] = [b"\0p", b"\x05", b"\x01\x01c", b"\x03\x80\0\0\0\0\0\0\0\x01\x01c"];

fn set(model: &mut Model, key: &[u8], value: Option<&[u8]>) {
    match value {
        Some(value) => model.insert(key.to_vec(), value.to_vec()),
        None => model.remove(key),
    };
}

fn bytes_of(model: &Model) -> usize {
    model.iter().map(|(key, value)| key.len() + value.len()).sum()
}

fn save(tree: Arc<dyn Tree>, entries: &[Entry], end: usize) -> Checkpoint {
    let changes = entries.iter().flatten().map(|(key, value)| (&key[..], value.as_deref()));
    let end = Position::at(Offset(end as i64));
    let mark = Mark { end, outputs_from: end.offset, log_bytes: 0 };
    Checkpoint::write(tree, changes.collect(), mark).unwrap()
}

/// Reads two ranges from random ends.
fn assert_same<'a>(
    random: &mut ChaCha8Rng,
    rows: impl DoubleEndedIterator<Item = (impl AsRef<[u8]>, &'a [u8])>,
    expected: impl DoubleEndedIterator<Item = (&'a [u8], &'a Vec<u8>)>,
) {
    let mut rows = rows.map(|(key, value)| (key.as_ref().to_vec(), value));
    let mut expected = expected.map(|(key, value)| (key.to_vec(), &value[..]));
    loop {
        let (row, expected) = if random.random() {
            (rows.next(), expected.next())
        } else {
            (rows.next_back(), expected.next_back())
        };
        assert_eq!(row, expected);
        if row.is_none() {
            return;
        }
    }
}

struct World {
    random: ChaCha8Rng,
    /// With short keys, a step often writes the same row several times.
    key_bytes_max: usize,
    rows: StateStore,
    stores: [(StoreId, &'static [u8]); 5],
    /// The expected rows: now, before the current record, and according to the entries.
    model: Model,
    before_record: Model,
    logged: Model,
    written: Written,
    entries: Vec<Entry>,
    saved: Checkpoint,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rows = StateStore::default();
        Self {
            random: ChaCha8Rng::seed_from_u64(seed),
            key_bytes_max: seed as usize % 3,
            stores: PREFIXES.map(|prefix| (rows.open(prefix), prefix)),
            rows,
            model: Model::new(),
            before_record: Model::new(),
            logged: Model::new(),
            written: Written::default(),
            entries: Vec::new(),
            saved: save(Arc::new(MemoryTree::default()), &[], 0),
        }
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(&mut self.random).unwrap()
    }

    fn key(&mut self) -> Vec<u8> {
        let mut key = vec![1; self.pick(&[0, 0, 0, 0, 0, 0, 45, 130])];
        let length = self.random.random_range(0..=self.key_bytes_max);
        key.extend((0..length).map(|_| self.pick(&[0, 1, 255])));
        key
    }

    /// A bound at or near the full key of a row.
    fn bound(&mut self) -> Vec<u8> {
        let at = self.random.random_range(0..=self.model.len());
        let mut key = self.model.keys().nth(at).cloned().unwrap_or_default();
        if self.random.random() {
            key.truncate(self.random.random_range(0..14));
            key.extend(self.key());
        }
        key
    }

    fn write(&mut self) {
        let (store, prefix) = self.pick(&{ self.stores });
        let key = self.key();
        let value = vec![self.random.random(); self.random.random_range(0..60)];
        let mut value = self.random.random_ratio(2, 3).then_some(&value[..]);
        let due = Timestamp(self.pick(&[i64::MIN, -1, 0, 0, 255, i64::MAX]));
        let mut full_key = [prefix, &key].concat();
        match self.random.random_range(0..8) {
            0..4 => {
                let row = self.rows.row_mut(store, &key);
                assert_eq!(row.get(), self.model.get(&full_key).map(Vec::as_slice));
                row.set(value);
            }
            4 | 5 => {
                self.rows.put_timer(due, store, &key, value.is_some());
                full_key = [&[TIMER][..], &ordered(due.0), &full_key].concat();
                value = value.map(|_| &b""[..]);
            }
            6 => {
                full_key = [self.pick(&OTHERS), &key].concat();
                self.rows.put_by_full_key(&full_key, value);
            }
            _ => {
                let taken = self.rows.take_due(due);
                assert_eq!(taken.as_deref(), self.first_timer().filter(|it| due_of(it) <= due));
                let Some(taken) = taken else { return };
                assert_eq!(self.rows.timer(&taken).of(store), taken[9..].strip_prefix(prefix));
                full_key = taken.to_vec();
                value = None;
            }
        }
        set(&mut self.model, &full_key, value);
        let bytes = full_key.len() + value.map_or(0, <[u8]>::len);
        self.written.by_step += bytes;
        self.written.by_record += bytes;
    }

    fn append(&mut self) {
        let (store, prefix) = self.pick(&{ self.stores });
        let key = self.key();
        let bytes = vec![self.random.random(); self.random.random_range(0..30)];
        self.rows.row_mut(store, &key).append(&bytes);
        let value = self.model.entry([prefix, &key].concat()).or_default();
        value.extend(&bytes);
        let counted = self.rows.changed_bytes() - self.written.by_step;
        assert!([bytes.len(), prefix.len() + key.len() + value.len()].contains(&counted));
        self.written.by_step += counted;
        self.written.by_record += counted;
    }

    fn read(&mut self) {
        let (store, prefix) = self.pick(&{ self.stores });
        let mut keys = [self.key(), self.key()];
        let mut bounds = [self.bound(), self.bound()];
        keys.sort_unstable();
        bounds.sort_unstable();
        let Self { random, rows, model, .. } = self;
        let all = || model.iter().map(|(key, value)| (&key[..], value));
        let own = || all().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value)));
        let [first, last] = keys.each_ref().map(Vec::as_slice);
        assert_eq!(rows.get(store, first), model.get(&[prefix, first].concat()).map(Vec::as_slice));
        let expected = own().filter(|(key, _)| (first..=last).contains(key));
        assert_same(random, rows.between(store, first, last), expected);
        assert_same(random, rows.behind(store, first), own().filter(|(key, _)| *key > first));
        assert_same(random, rows.starting_at(store, last), own().filter(|(key, _)| *key >= last));
        let expected = own().filter_map(|(key, value)| Some((key.strip_prefix(last)?, &value[..])));
        assert!(rows.at(store, last).eq(expected));
        let parked = all().filter_map(|(key, value)| Some((key.strip_prefix(&[5])?, &value[..])));
        assert!(rows.at(StoreId::TASK, &[5]).eq(parked));
        let [first, last] = bounds.each_ref().map(Vec::as_slice);
        assert_same(random, rows.scan_prefix(last), all().filter(|(key, _)| key.starts_with(last)));
        let expected = all().filter(|(key, _)| (first..=last).contains(key));
        assert_same(random, rows.scan(Bound::Included(first), Bound::Included(last)), expected);
        assert_same(random, rows.scan_after(last), all().filter(|(key, _)| *key > last));
    }

    fn on_record_end(&mut self) {
        self.before_record.clone_from(&self.model);
        self.written.by_record = 0;
    }

    fn end_step(&mut self) {
        self.rows.put_size();
        set(&mut self.model, SIZE, Some(&[0; 16]));
        let size = [bytes_of(&self.model), self.model.len()].map(|it| (it as u64).to_be_bytes());
        set(&mut self.model, SIZE, Some(size.as_flattened()));
        let counted = self.rows.changed_bytes() - self.rows.reused_bytes();
        let mut changes = self.rows.take_changes();
        let from = self.bound();
        let logged = changes.rows().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len));
        assert!(logged.sum::<usize>() <= counted, "the entry exceeds the size of its step");
        let mut rows = self.stores.iter().flat_map(|it| self.rows.maps.rows(it.0).values());
        assert!(rows.all(|row| row.value.capacity() <= row.value.len() + 16));
        // A compaction rewrites some rows.
        changes.add_missing(self.rows.scan_after(&from).take(3));
        let entry = changes.rows().map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec)));
        let entry: Entry = entry.collect();
        for (at, (key, value)) in entry.iter().enumerate() {
            let is_last = entry[at + 1..].iter().all(|(later, _)| later != key);
            assert!(is_last || value.is_none(), "an overwritten value is logged");
            assert!(value.is_some() || self.logged.contains_key(key), "a tombstone has no row");
            set(&mut self.logged, key, value.as_deref());
        }
        assert_eq!(self.logged, self.model);
        self.entries.push(entry);
        self.rows.set_entry(self.rows.entry().next());
        self.written.by_step = 0;
        self.on_record_end();
    }

    /// Loses the current step, and replays the changelog from its start or from the checkpoint.
    fn restart(&mut self) {
        if self.random.random() {
            self.rows.reset();
        } else {
            self.rows.restore(&self.saved);
        }
        for entry in &self.entries[self.rows.entry().0 as usize..] {
            for (key, value) in entry {
                self.rows.apply(key, value.as_deref());
            }
            self.rows.set_entry(self.rows.entry().next());
        }
        self.rows.end_replay();
        self.model.clone_from(&self.logged);
        self.written.by_step = 0;
        self.on_record_end();
    }

    /// Advances the checkpoint until it lacks at most `lag` entries.
    fn checkpoint(&mut self, lag: usize) {
        let from = self.saved.mark.end.offset.0 as usize;
        let end = self.entries.len().saturating_sub(lag).max(from);
        self.saved = save(self.saved.tree.clone(), &self.entries[from..end], end);
    }

    fn first_timer(&self) -> Option<&[u8]> {
        self.model.keys().find(|key| key[0] == TIMER).map(Vec::as_slice)
    }

    fn check(&self) {
        let (Self { rows, model, written, .. }, bytes) = (self, bytes_of(&self.model));
        assert_eq!((rows.bytes(), rows.loaded_bytes()), (bytes, bytes + model.len() * ROW_BYTES));
        assert_eq!(
            (rows.changed_bytes(), rows.touched_bytes()),
            (written.by_step, written.by_record)
        );
        assert_eq!(rows.has_grown(), bytes > bytes_of(&self.before_record));
        assert_eq!(rows.first_timer(), self.first_timer());
        assert_eq!(rows.next_due, self.first_timer().map(due_of));
    }

    fn check_memory(&self) {
        let rows = Merged(self.rows.maps.scan(Bound::Unbounded, Bound::Unbounded));
        let sizes: Vec<_> = rows.map(|(key, value)| key.len() + value.len()).collect();
        let Size { bytes, rows } = self.rows.maps.size();
        assert_eq!((bytes, rows), (sizes.iter().sum(), sizes.len()));
    }
}

#[test]
fn store_equals_a_plain_map() {
    for seed in 0..24 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..2_000 {
            match world.random.random_range(0..100) {
                0..48 => world.write(),
                48..64 => world.append(),
                64..72 => world.read(),
                72..82 => {
                    world.rows.begin_record();
                    world.on_record_end();
                }
                82..86 => {
                    world.rows.roll_back();
                    world.model.clone_from(&world.before_record);
                    world.on_record_end();
                }
                86..89 => world.end_step(),
                89 => world.restart(),
                90 | 91 => world.checkpoint(0),
                92 => world.checkpoint(2),
                93 | 94 => world.rows.spill(&world.saved),
                95..98 => world.rows.load_some(world.rows.loaded_bytes() / 2),
                _ => world.check_memory(),
            }
            world.check();
        }
        world.end_step();
        world.checkpoint(0);
        world.rows.spill(&world.saved);
        assert_eq!(world.rows.memory_bytes(), 0);
        let all = world.model.iter().map(|(key, value)| (&key[..], value));
        assert_same(&mut world.random, world.rows.scan_after(b""), all);
    }
}

#[test]
fn unchanged_value_is_not_logged() {
    let mut rows = StateStore::default();
    let store = rows.open(PREFIXES[0]);
    let logged = [b"a", b"a", b"b"].map(|value| {
        rows.put(store, b"k", Some(value));
        rows.take_changes().rows().count()
    });
    assert_eq!(logged, [1, 0, 1]);
}

#[test]
fn repeated_writes_share_their_place_in_the_journal() {
    let mut rows = StateStore::default();
    let store = rows.open(PREFIXES[0]);
    for record in [[(b"a", "1"), (b"b", "2")], [(b"a", "3"), (b"b", "45")]] {
        rows.begin_record();
        for (key, value) in record {
            rows.put(store, key, Some(value.as_bytes()));
        }
    }
    assert_eq!(rows.journal.keys().count(), 2);
    assert_eq!(rows.reused_bytes(), 2);
    rows.roll_back();
    let changes = rows.take_changes();
    assert!(changes.rows().map(|(_, value)| value.unwrap()).eq(["1", "2"].map(str::as_bytes)));
}

#[test]
fn range_after_the_spilled_rows_is_read_from_memory() {
    let mut rows = StateStore::default();
    let store = rows.open(PREFIXES[0]);
    rows.put(store, b"a5", Some(b""));
    rows.put(store, b"b5", Some(b""));
    rows.spill_to_memory();
    let is_in_memory = [(b"a6", b"a9"), (b"a5", b"a9"), (b"a6", b"b9")]
        .map(|(first, last)| matches!(rows.between(store, first, last), Range::Memory(_)));
    assert_eq!(is_in_memory, [true, false, false]);
}

/// Counts the rows that its ranges return.
#[derive(Default)]
struct CountingTree(MemoryTree, Arc<AtomicUsize>);

impl Tree for CountingTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, CheckpointError> {
        self.0.get(key)
    }

    fn range(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> TreeRange {
        let count = self.1.clone();
        Box::new(self.0.range(first, last).inspect(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
        }))
    }

    fn ingest(&self, changes: &[Change<'_>]) -> Result<(), CheckpointError> {
        self.0.ingest(changes)
    }
}

#[test]
fn removed_rows_on_the_disk_are_skipped_only_once() {
    let mut rows = StateStore::default();
    let tree = Arc::new(CountingTree::default());
    let store = rows.open(PREFIXES[0]);
    for key in 0..=u8::MAX {
        rows.put(store, &[key], Some(b""));
    }
    rows.spill_all(tree.clone());
    for key in 0..100_u8 {
        assert_eq!(rows.behind(store, b"").next().unwrap().0, [key]);
        assert_eq!(rows.behind(store, b"").next_back().unwrap().0, [!key]);
        rows.put(store, &[key], None);
        rows.put(store, &[!key], None);
    }
    assert!(tree.1.load(Ordering::Relaxed) < 1000);
    rows.put(store, &[7], Some(b""));
    for _ in 0..2 {
        assert_eq!(rows.behind(store, b"").next().unwrap().0, [7_u8]);
        rows.spill_all(tree.clone());
    }
}

#[test]
fn long_removed_keys_count_as_memory_and_are_skipped_only_once() {
    let mut rows = StateStore::default();
    let tree = Arc::new(CountingTree::default());
    let store = rows.open(PREFIXES[0]);
    for byte in 0..100_u8 {
        rows.put(store, &[byte; 3000], Some(b""));
    }
    let bytes = rows.memory_bytes();
    rows.spill_all(tree.clone());
    for byte in 0..100_u8 {
        assert_eq!(rows.behind(store, b"").next().unwrap().0[0], byte);
        // A key that is removed twice counts once.
        for value in [None, Some(&b""[..]), None] {
            rows.put(store, &[byte; 3000], value);
        }
    }
    assert!(tree.1.load(Ordering::Relaxed) < 1000);
    assert_eq!(rows.memory_bytes(), bytes);
}

#[test]
fn value_is_overwritten_in_place_unless_that_wastes_memory() {
    let mut rows = StateStore::default();
    let store = rows.open(PREFIXES[0]);
    let capacities = [1000, 990, 1000, 100, 110].map(|length| {
        rows.put(store, b"k", Some(&vec![7; length]));
        rows.maps.rows(store)[&b"k"[..]].value.capacity()
    });
    assert_eq!(capacities, [1000, 1000, 1000, 112, 112]);
}
