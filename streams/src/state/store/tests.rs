use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::log_access::Position;
use crate::state::checkpoint::memory::MemoryTree;
use crate::state::checkpoint::{Checkpoint, Mark, Tree};

fn all(rows: &StateStore) -> Vec<(Vec<u8>, Vec<u8>)> {
    rows.behind(b"").map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

#[test]
fn a_record_is_rolled_back_whole() {
    let mut rows = StateStore::default();
    rows.put(b"a", Some(b"1"));
    rows.put(b"b", Some(b"2"));
    rows.begin_record();
    let before = all(&rows);
    rows.put(b"a", Some(b"10"));
    rows.put(b"a", None);
    rows.put(b"c", Some(b"3"));
    rows.roll_back();
    assert_eq!((all(&rows), rows.bytes()), (before, 4));
    rows.put(b"b", None);
    let changed = rows.take_changed();
    assert!(changed.iter().map(AsRef::as_ref).eq([&b"a"[..], b"b"]), "{changed:?}");
    assert_eq!(all(&rows), [(b"a".to_vec(), b"1".to_vec())]);
    assert_eq!(rows.bytes(), 2);
}

/// The changed rows of each entry. An entry takes one offset.
type Entries = Vec<Vec<(Key, Option<Value>)>>;

/// Writes the entries up to `end` to a checkpoint.
fn advance(tree: &Arc<dyn Tree>, entries: &Entries, from: usize, end: usize) -> Checkpoint {
    let changes = entries[from..end].iter().flatten();
    let changes = changes.map(|(key, value)| (&key[..], value.as_deref())).collect();
    let end = Position::at(Offset(end as i64));
    let mark = Mark { end, outputs_from: end.offset, log_bytes: 0 };
    Checkpoint::write(tree.clone(), changes, mark).unwrap()
}

/// Ends an entry in both stores.
fn write_entry(mut stores: [&mut StateStore; 2], entries: &mut Entries) {
    let [one, other] = stores.each_mut().map(|rows| {
        rows.put_size();
        rows.begin_record();
        rows.set_entry(rows.entry().next());
        let keys = rows.take_changed().into_iter();
        keys.map(|key| (key.clone(), rows.get(&key).map(Value::from_slice))).collect::<Vec<_>>()
    });
    assert_eq!(one, other);
    entries.push(one);
}

fn restart(checkpoint: &Checkpoint, entries: &Entries) -> StateStore {
    let mut rows = StateStore::over(checkpoint);
    for entry in &entries[checkpoint.mark.end.offset.0 as usize..] {
        for (key, value) in entry {
            rows.apply(key, value.as_deref());
        }
        rows.set_entry(rows.entry().next());
    }
    rows.end_replay();
    rows
}

/// Random changes to two stores. One stays in memory; the other spills, loads and restarts, while its
/// checkpoint follows at any distance. Every query must give the same result.
#[test]
fn rows_behave_the_same_in_memory_and_over_a_checkpoint() {
    for seed in 0..12 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let (mut memory, mut disk) = (StateStore::default(), StateStore::default());
        let (tree, mut entries) = (Arc::new(MemoryTree::default()) as Arc<dyn Tree>, Vec::new());
        let mut saved = advance(&tree, &entries, 0, 0);
        let keys = [3, 30, 300][seed as usize % 3];
        let key = |random: &mut ChaCha8Rng| {
            let (kind, number) = (random.random_range(1..5), random.random_range(0..keys));
            [&[kind][..], &i64::from(number).to_be_bytes()].concat()
        };
        for _ in 0..3_000 {
            let (one, other) = (key(&mut random), key(&mut random));
            let (first, last) = (one.clone().min(other.clone()), one.clone().max(other));
            match random.random_range(0..24) {
                0..10 => {
                    let value = vec![random.random(); random.random_range(0..60)];
                    let value = random.random_ratio(2, 3).then_some(&value[..]);
                    memory.put(&one, value);
                    disk.put(&one, value);
                }
                10 => [&mut memory, &mut disk].into_iter().for_each(StateStore::roll_back),
                11 => [&mut memory, &mut disk].into_iter().for_each(StateStore::begin_record),
                12 => {
                    write_entry([&mut memory, &mut disk], &mut entries);
                    if random.random_ratio(1, 10) {
                        disk = restart(&saved, &entries);
                    }
                }
                13 => assert!(memory.behind(&one).take(20).eq(disk.behind(&one).take(20))),
                14 => {
                    let place = &one[..random.random_range(1..one.len())];
                    assert!(memory.at(place).eq(disk.at(place)));
                }
                15 | 16 => {
                    let mut both = [&memory, &disk].map(|rows| rows.between(&first, &last));
                    for is_front in (0..30).map(|_| random.random()) {
                        let next = both.each_mut();
                        let [one, other] =
                            next.map(|it| if is_front { it.next() } else { it.next_back() });
                        assert_eq!(one, other, "seed {seed}");
                    }
                }
                17 => {
                    let from = saved.mark.end.offset.0 as usize;
                    saved =
                        advance(&tree, &entries, from, random.random_range(from..=entries.len()));
                }
                18 if random.random_ratio(1, 4) => disk.spill(&saved),
                19 => disk.load_some(keys as usize * 50),
                _ => assert_eq!(memory.get(&one), disk.get(&one)),
            }
            assert_eq!(
                (memory.bytes(), memory.loaded_bytes()),
                (disk.bytes(), disk.loaded_bytes())
            );
            assert_eq!(memory.first_timer(), disk.first_timer());
            assert_eq!(memory.next_due, disk.next_due);
        }
        assert_eq!(all(&memory), all(&disk), "seed {seed}");
        write_entry([&mut memory, &mut disk], &mut entries);
        let from = saved.mark.end.offset.0 as usize;
        disk.spill(&advance(&tree, &entries, from, entries.len()));
        assert_eq!((disk.memory_bytes(), all(&disk)), (0, all(&memory)), "seed {seed}");
    }
}
