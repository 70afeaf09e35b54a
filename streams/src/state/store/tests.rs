use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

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
    assert!(changed.iter().map(AsRef::as_ref).eq([&b"a"[..], b"b", b"c"]), "{changed:?}");
    assert_eq!(all(&rows), [(b"a".to_vec(), b"1".to_vec())]);
    assert_eq!(rows.bytes(), 2);
}

/// Random changes to two stores, one in memory and one on the disk. Every query must give the same result.
#[test]
fn rows_behave_the_same_in_memory_and_on_disk() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("state");
    for seed in 0..6 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        // Depending on the seed, rows spill to the disk at once, later, or rarely.
        let memory_bytes = [20_000, 2_000, 0][seed as usize % 3];
        let budget = StateBudget::new(memory_bytes, Some(&directory)).unwrap();
        let (mut memory, mut disk) = (StateStore::default(), StateStore::within(&budget));
        let keys = [10, 100, 1_000][random.random_range(0..3)];
        let key = |random: &mut ChaCha8Rng| {
            let (kind, number) = (random.random_range(1..5), random.random_range(0..keys));
            [&[kind][..], &i64::from(number).to_be_bytes()].concat()
        };
        for _ in 0..3_000 {
            let (one, other) = (key(&mut random), key(&mut random));
            let (first, last) = (one.clone().min(other.clone()), one.clone().max(other));
            match random.random_range(0..20) {
                0..10 => {
                    let value = vec![random.random(); random.random_range(0..60)];
                    let value = random.random_ratio(2, 3).then_some(&value[..]);
                    memory.put(&one, value);
                    disk.put(&one, value);
                }
                10 => [&mut memory, &mut disk].into_iter().for_each(StateStore::roll_back),
                11 => [&mut memory, &mut disk].into_iter().for_each(StateStore::begin_record),
                12 => assert_eq!(memory.take_changed(), disk.take_changed()),
                13 => assert!(memory.behind(&one).take(20).eq(disk.behind(&one).take(20))),
                14 => {
                    let place = &one[..random.random_range(1..one.len())];
                    assert!(memory.at(place).eq(disk.at(place)));
                }
                15 => {
                    assert!(memory.between(&first, &last).eq(disk.between(&first, &last)));
                }
                16 => {
                    let [memory, disk] = [&memory, &disk].map(|rows| rows.between(&first, &last));
                    assert!(memory.rev().eq(disk.rev()));
                }
                _ => assert_eq!(memory.get(&one), disk.get(&one)),
            }
            assert_eq!(memory.bytes(), disk.bytes());
            assert_eq!(memory.first_timer(), disk.first_timer());
            assert_eq!(memory.next_due, disk.next_due);
        }
        assert_eq!(all(&memory), all(&disk), "seed {seed}");
        assert!(memory_bytes > 0 || matches!(disk.all, Table::Disk(_)), "{:?}", disk.all);
        assert!(disk.failure().is_none());
    }
    assert_eq!(std::fs::read_dir(directory).unwrap().count(), 0, "nothing is left there");
}

#[test]
fn largest_stores_spill_to_disk() {
    let directory = tempfile::tempdir().unwrap();
    let budget = StateBudget::new(1 << 20, Some(directory.path())).unwrap();
    let [mut small, mut large] = [(); 2].map(|()| StateStore::within(&budget));
    small.put(b"small", Some(&[0; 1_000]));
    for number in 0..1_100_u32 {
        assert!(matches!(large.all, Table::Memory(_)) || large.bytes() > 900_000);
        large.put(&number.to_be_bytes(), Some(&[0; 1_000]));
    }
    assert!(matches!(large.all, Table::Disk(_)));
    // The memory of the store that has spilled is free for others.
    for number in 0..500_u32 {
        small.put(&number.to_be_bytes(), Some(&[0; 1_000]));
    }
    assert!(matches!(small.all, Table::Memory(_)));
    assert_eq!(large.behind(b"").count(), 1_100);
}

#[test]
fn a_disk_that_fails_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let budget = StateBudget::new(0, Some(&directory.path().join("file"))).unwrap();
    // There is a file where the directory for the tables should be.
    let _file =
        tempfile::Builder::new().prefix("file").rand_bytes(0).tempfile_in(&directory).unwrap();
    let mut rows = StateStore::within(&budget);
    assert!(rows.failure().is_none());
    rows.put(b"key", Some(b"value"));
    assert!(matches!(rows.failure(), Some(TableError::Io(_))), "{:?}", rows.failure());

    let budget = StateBudget::new(0, Some(&directory.path().join("state"))).unwrap();
    let mut rows = StateStore::within(&budget);
    rows.put(b"key", Some(b"value"));
    rows.put(&vec![0; 70_000], Some(b"value"));
    assert!(matches!(rows.failure(), Some(TableError::KeyTooLong(70_000))));
}
