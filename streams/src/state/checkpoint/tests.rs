use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::lsm::LsmDisk;
use super::lsm::space::Space;
use super::*;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Its id has a hyphen, like the separator in the name of its directory.
fn log() -> LogId {
    ("ASNFZ4mrze_-3LqYdlQyEA".parse().unwrap(), PartitionIndex(7))
}

fn mark(offset: i64) -> Mark {
    let end = Position { offset: Offset(offset), leader_epoch: LeaderEpoch(3) };
    Mark { end, outputs_from: Offset(offset / 2), log_bytes: 99 }
}

/// Opens the checkpoint as a new process does.
fn open(directory: &Path) -> Result<Checkpoint, CheckpointError> {
    Checkpoint::open(LsmDisk::new(directory, 1 << 20).open(log())?.expect("it exists"))
}

fn rows_of(
    range: impl Iterator<Item = Result<(Bytes, Bytes), CheckpointError>>,
) -> Vec<[Vec<u8>; 2]> {
    let rows = range.map(Result::unwrap).filter(|(key, _)| key != MARK);
    rows.map(|(key, value)| [key.to_vec(), value.to_vec()]).collect()
}

#[test]
fn changes_are_sorted_like_a_map() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    // Most bytes equal the padding, so many keys repeat or differ only in their length.
    let mut key = |n: u32| {
        let rest = (0..n % 40).map(|_| u8::from(random.random_ratio(1, 20)));
        std::iter::repeat_n(7_u8, [0, 30, 400][n as usize % 3]).chain(rest).collect()
    };
    let rows: Vec<(Vec<u8>, _)> = (0..5_000_u32).map(|n| (key(n), n.to_be_bytes())).collect();
    let changes: Vec<_> = rows.iter().map(|(key, value)| (&key[..], Some(&value[..]))).collect();
    let model: BTreeMap<_, _> = changes.iter().copied().collect();
    assert!(last_of_each_key(&changes).into_iter().eq(model));
}

/// Random writes, merges and restarts.
#[test]
fn lsm_tree_behaves_like_a_map() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = ChaCha8Rng::seed_from_u64(1);
    // Long keys, so that the files have several blocks of indexes.
    let key =
        |random: &mut ChaCha8Rng| format!("{:0100}", random.random_range(0..3_000)).into_bytes();
    let mut tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
    let mut model = Rows::new();
    for round in 1..=16 {
        let changes = (0..[3, 300, 3_000][random.random_range(0..3)]).map(|_| {
            let value = vec![random.random(); random.random_range(0..300)];
            (key(&mut random), random.random_ratio(2, 3).then_some(value))
        });
        let changes: Vec<_> = changes.collect();
        for (key, value) in changes.clone() {
            match value {
                Some(value) => model.insert(key, value),
                None => model.remove(&key),
            };
        }
        let changes = changes.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
        tree = Checkpoint::write(tree, changes, mark(round)).unwrap().tree;
        if random.random() {
            while tree.merge().unwrap() {}
        }
        if random.random() {
            drop(tree);
            let found = open(directory.path()).unwrap();
            assert_eq!(found.mark, mark(round));
            tree = found.tree;
        }
        for key in (0..=3_000).map(|number| format!("{number:0100}").into_bytes()) {
            assert_eq!(tree.get(&key).unwrap().as_deref(), model.get(&key).map(Vec::as_slice));
        }
        let mut ends = [key(&mut random), key(&mut random)];
        ends.sort_unstable();
        let some = (Bound::Excluded(&ends[0][..]), Bound::Included(&ends[1][..]));
        for (first, last) in [some, (Bound::Unbounded, Bound::Unbounded)] {
            let expected = model.range::<[u8], _>((first, last));
            let mut expected: Vec<_> =
                expected.map(|(key, it)| [key.clone(), it.clone()]).collect();
            assert!(rows_of(tree.range(first, last)) == expected, "round {round}");
            expected.reverse();
            assert!(rows_of(tree.range(first, last).rev()) == expected, "round {round}, backward");
        }
    }
}

#[test]
fn rows_are_found_with_and_without_memory_for_an_index() {
    let keys: Vec<_> = (1..5_000_u32).map(u32::to_be_bytes).collect();
    let changes = keys.iter().step_by(2).map(|key| (&key[..], Some(&key[..])));
    let changes: Vec<_> = changes.collect();
    for cache_bytes in [0, 1 << 20] {
        let directory = tempfile::tempdir().unwrap();
        let tree = LsmDisk::new(directory.path(), cache_bytes).create(log()).unwrap();
        tree.ingest(&changes).unwrap();
        for key in &keys {
            assert_eq!(tree.get(key).unwrap().as_deref(), (key[3] % 2 == 1).then_some(&key[..]));
        }
    }
}

#[test]
fn tree_is_compact_until_it_has_old_versions_many_files_or_many_scans() {
    let (directory, value) = (tempfile::tempdir().unwrap(), vec![7; 100_000]);
    let tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
    for writes in 1..=32 {
        Checkpoint::write(tree.clone(), vec![(b"key", Some(&value))], mark(writes)).unwrap();
        assert_eq!(tree.is_compact(110_000), writes == 1);
        assert_eq!(tree.is_compact(1 << 30), writes < 32);
    }
    while tree.merge().unwrap() {}
    assert!(tree.is_compact(110_000));
    for _ in 0..1000 {
        drop(tree.range(Bound::Unbounded, Bound::Unbounded));
    }
    assert!(!tree.is_compact(110_000));
    assert!(!tree.merge().unwrap() && tree.is_compact(110_000));
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

#[test]
fn damaged_file_gives_an_error_or_the_right_rows() {
    let directory = tempfile::tempdir().unwrap();
    let mut tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
    for (end, value) in [(1, b"old"), (2, b"new")] {
        tree = Checkpoint::write(tree, vec![(b"key", Some(value))], mark(end)).unwrap().tree;
    }
    drop(tree);
    let read = || {
        let Checkpoint { tree, mark } = open(directory.path())?;
        let last = tree.range(Bound::Unbounded, Bound::Unbounded).next_back().transpose()?;
        Ok::<_, CheckpointError>((mark, tree.get(b"key")?, last.map(|(_, value)| value)))
    };
    let intact = read().unwrap();
    assert_eq!(intact, (mark(2), Some("new".into()), Some("new".into())));
    for path in files_in(directory.path()) {
        let bytes = fs::read(&path).unwrap();
        let write = |bytes: &[u8]| {
            let mut file = fs::OpenOptions::new().write(true).open(&path).unwrap();
            file.write_all(bytes).unwrap();
            file.set_len(bytes.len() as u64).unwrap();
        };
        for at in (0..bytes.len()).step_by(7) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped, &bytes[..at]] {
                write(damaged);
                assert!(read().map_or(true, |found| found == intact), "{path:?}, byte {at}");
            }
        }
        write(&bytes);
    }
    assert_eq!(read().unwrap(), intact);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the test damages these files")]
fn huge_count_of_sections_is_damage_but_an_unfinished_file_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
    Checkpoint::write(tree, Vec::new(), mark(1)).unwrap();
    let files = files_in(directory.path());
    let path = files.iter().find(|it| it.parent().unwrap().ends_with("tables")).unwrap();
    let mut bytes = fs::read(path).unwrap();
    fs::write(path.with_file_name("99"), &bytes[..bytes.len() / 2]).unwrap();
    assert_eq!(open(directory.path()).unwrap().mark, mark(1));
    let contents = bytes.windows(4).rposition(|it| it == b"TOC!").unwrap();
    bytes[contents + 7] ^= 0x80;
    fs::write(path, bytes).unwrap();
    assert!(matches!(open(directory.path()), Err(CheckpointError::Damaged(_))));
}

#[test]
fn tree_without_a_known_mark_is_rejected() {
    let tree = Arc::new(memory::MemoryTree::default());
    assert!(matches!(Checkpoint::open(tree.clone()), Err(CheckpointError::Damaged(_))));
    tree.ingest(&[(MARK, Some(&[VERSION + 1]))]).unwrap();
    assert!(matches!(Checkpoint::open(tree), Err(CheckpointError::UnknownVersion(2))));
}

#[test]
fn open_tree_cannot_be_removed() {
    let directory = tempfile::tempdir().unwrap();
    let disk = LsmDisk::new(&directory.path().join("streams"), 1 << 20);
    assert!(disk.open(log()).unwrap().is_none() && disk.list().unwrap().is_empty());
    let tree = disk.create(log()).unwrap();
    assert_eq!(disk.list().unwrap(), [log()]);
    assert!(matches!(disk.remove(log()), Err(CheckpointError::InUse)));
    drop(tree);
    disk.remove(log()).unwrap();
    assert_eq!(disk.list().unwrap(), []);
}

#[test]
fn closed_tree_has_no_open_files() {
    let directory = tempfile::tempdir().unwrap();
    let identity = |path: PathBuf| fs::metadata(path).ok().map(|it| (it.ino(), it.len()));
    let has_open_files = || {
        let own: Vec<_> = files_in(directory.path()).into_iter().filter_map(identity).collect();
        let open = fs::read_dir("/dev/fd").unwrap().flatten();
        open.filter_map(|it| identity(it.path())).any(|file| own.contains(&file))
    };
    let disk = LsmDisk::new(directory.path(), 1 << 20);
    let tree = disk.create(log()).unwrap();
    tree.ingest(&[(&b"k"[..], Some(&b"v"[..]))]).unwrap();
    assert!(tree.get(b"k").unwrap().is_some() && has_open_files());
    drop(tree);
    assert!(!has_open_files());
}

#[test]
fn lookup_of_a_long_key_reads_only_a_few_blocks() {
    // Only Linux has this counter.
    let bytes_read = || {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
        let count = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
        count.map_or(0, |count| count.parse::<u64>().unwrap())
    };
    let directory = tempfile::tempdir().unwrap();
    let tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
    let keys: Vec<_> = (0..1200_u32).map(|n| n.to_be_bytes().repeat(1100)).collect();
    let changes: Vec<_> = keys.iter().map(|key| (&key[..], Some(&b"v"[..]))).collect();
    tree.ingest(&changes).unwrap();
    let before = bytes_read();
    assert!(keys[..10].iter().all(|key| tree.get(key).unwrap().is_some()));
    assert!(bytes_read() - before < 2 << 20);
}

#[test]
fn indexes_of_long_keys_are_small_and_count_as_disk_space() {
    for length in [3000_usize, 10_000] {
        let directory = tempfile::tempdir().unwrap();
        let keys: Vec<_> = (0..512_u32).map(|n| n.to_be_bytes().repeat(length / 4)).collect();
        let check = |counted: u64| {
            let files = files_in(directory.path());
            let found: u64 = files.iter().map(|it| fs::metadata(it).unwrap().len()).sum();
            assert!(found < (keys.len() * length * 6 / 5) as u64, "{length}: {found}");
            assert!((found * 97 / 100..=found).contains(&counted), "{counted} of {found}");
        };
        let tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
        // The first write has no long keys.
        Checkpoint::write(tree.clone(), Vec::new(), mark(1)).unwrap();
        for part in keys.chunks(128) {
            let changes = part.iter().map(|key| (&key[..], Some(&b"v"[..])));
            Checkpoint::write(tree.clone(), changes.collect(), mark(2)).unwrap();
        }
        check(tree.disk_bytes());
        drop(tree);
        let tree = open(directory.path()).unwrap().tree;
        assert!(tree.merge().unwrap());
        check(tree.disk_bytes());
        let rows = tree.range(Bound::Excluded(MARK), Bound::Unbounded);
        assert!(rows.map(|row| row.unwrap().0).eq(keys.iter()));
    }
}

#[test]
fn write_or_merge_that_does_not_fit_changes_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(0));
    let measured = free.clone();
    let space = Space::new(Box::new(move || Some((measured.load(Relaxed), 16 << 20))));
    let disk = LsmDisk::new(directory.path(), 1 << 20).with_space(space);
    assert!(matches!(disk.create(log()), Err(CheckpointError::NoSpace(_))));
    // A sixteenth stays free.
    free.store((1 << 20) + 300_000, Relaxed);
    let tree = disk.create(log()).unwrap();
    let value = vec![7; 300_000];
    let write = |bytes: usize, offset: i64| {
        let key = format!("key {offset}");
        let rows = vec![(key.as_bytes(), Some(&value[..bytes]))];
        Checkpoint::write(tree.clone(), rows, mark(offset))
    };
    // Each of these fits, but a merge of them does not.
    let blocked_merge = (1..20).find_map(|offset| {
        write(200_000, offset).unwrap();
        tree.merge().err().map(|error| (offset, error))
    });
    let Some((last, CheckpointError::NoSpace(shortage))) = blocked_merge else {
        panic!("{blocked_merge:?}")
    };
    let files = files_in(directory.path());
    assert!(matches!(write(300_000, 99), Err(CheckpointError::NoSpace(_))));
    assert!(tree.merge().is_err());
    assert_eq!(files_in(directory.path()), files);
    assert_eq!(Checkpoint::open(tree.clone()).unwrap().mark, mark(last));
    free.fetch_add(shortage.missing_bytes, Relaxed);
    assert!(tree.merge().unwrap());
    write(300_000, 99).unwrap();
}

#[test]
fn merge_of_overwritten_rows_needs_space_only_for_the_current_ones() {
    let directory = tempfile::tempdir().unwrap();
    // Besides the sixteenth that stays free, there is space for one version of the row.
    let space = Space::new(Box::new(|| Some(((1 << 20) + 300_000, 16 << 20))));
    let tree = LsmDisk::new(directory.path(), 1 << 20).with_space(space).create(log()).unwrap();
    for version in 1..20_u8 {
        let value = vec![version; 200_000];
        let rows = vec![(&b"key"[..], Some(&value[..]))];
        Checkpoint::write(tree.clone(), rows, mark(version.into())).unwrap();
        while tree.merge().unwrap() {}
        assert!(tree.disk_bytes() < 1_000_000, "version {version}");
        assert_eq!(tree.get(b"key").unwrap().unwrap(), value);
    }
}

#[test]
fn partly_removed_tree_is_no_failure_of_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let disk = LsmDisk::new(directory.path(), 1 << 20);
    drop(disk.create(log()).unwrap());
    let files = files_in(directory.path());
    let remove = |name: &str| fs::remove_file(files.iter().find(|it| it.ends_with(name)).unwrap());
    remove("v0").unwrap();
    assert!(matches!(disk.open(log()), Err(CheckpointError::Damaged(_))));
    remove("current").unwrap();
    assert!(disk.open(log()).unwrap().is_none() && disk.list().unwrap().is_empty());
}

#[test]
fn keys_too_long_for_the_tree_keep_their_values_and_their_order() {
    let directory = tempfile::tempdir().unwrap();
    let tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
    let mut keys = [1, 65_534, 65_535, 65_536, 70_000].map(|length| vec![1; length]).to_vec();
    keys.extend([vec![2; 70_000], vec![3]]);
    let changes = keys.iter().map(|key| (&key[..], Some(&key[1..])));
    Checkpoint::write(tree.clone(), changes.collect(), mark(1)).unwrap();
    let removed = [keys.remove(5), keys.remove(3)];
    let changes = removed.iter().map(|key| (&key[..], None));
    Checkpoint::write(tree.clone(), changes.collect(), mark(2)).unwrap();
    assert_eq!(Checkpoint::open(tree.clone()).unwrap().mark, mark(2));
    for key in keys.iter().chain(&removed) {
        assert!(tree.get(key).unwrap().as_deref() == keys.contains(key).then_some(&key[1..]));
        let later = tree.range(Bound::Excluded(key), Bound::Unbounded);
        assert!(later.map(|row| row.unwrap().0).eq(keys.iter().filter(|it| *it > key)));
        let earlier = tree.range(Bound::Excluded(MARK), Bound::Included(key)).rev();
        assert!(earlier.map(|row| row.unwrap().0).eq(keys.iter().rev().filter(|it| *it <= key)));
    }
}

#[test]
fn mark_matches_its_sample() {
    let mut samples = vltava_samples::Samples::new("checkpoint");
    samples.record("mark", MARK, Some(&mark(10).encode()));
    samples.check();
    assert_eq!(Mark::decode(&mark(10).encode()).unwrap(), mark(10));
}

#[test]
fn cached_read_never_returns_an_old_row() {
    let directory = tempfile::tempdir().unwrap();
    let tree = LsmDisk::new(directory.path(), 1 << 20).create(log()).unwrap();
    let key = &b"key"[..];
    // Some file systems have no reads that do not block.
    let probe = tempfile::tempfile_in(directory.path()).unwrap();
    let is_supported =
        crate::unix::read_cached(&probe, &mut [0], 0) != Err(rustix::io::Errno::OPNOTSUPP);
    for round in 0..12_u8 {
        let bytes = [round];
        let row = (round % 3 < 2).then_some(&bytes[..]);
        tree.ingest(&[(key, row)]).unwrap();
        tree.merge().unwrap();
        assert!(tree.get_cached(key).is_err());
        for _ in 0..3 {
            assert_eq!(tree.get(key).unwrap().as_deref(), row);
            assert!(tree.get_cached(key).ok().is_none_or(|it| it.as_deref() == row));
        }
        if is_supported {
            assert_eq!(tree.get_cached(key).unwrap().as_deref(), row);
        }
        assert_eq!(tree.get_cached(b"other").unwrap(), None);
    }
}
