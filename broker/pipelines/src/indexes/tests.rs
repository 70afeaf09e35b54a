//! Compares lookups with scans of a model of the log, over random histories.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::{BatchBuilder, BatchFields, BatchHeader, Codec};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::ReadError;
use vltava_storage::scan::Batch;
use vltava_streams::weighted::plant;
use vltava_streams::{Runtime, RuntimeConfig};

use super::Keys;
use super::index::{Index, IndexError, LogState, Search};
use super::row::keep_newest;

const KEYS: [&[u8]; 6] = [b"", b"a", b"ab", b"a\xff", b"b", b"\xff"];
const PARTITIONS: i32 = 2;
const SEEDS: u64 = 12;

/// One offset of the log. Compaction removes its key.
struct Entry {
    key: Option<&'static [u8]>,
    value: Option<Vec<u8>>,
    timestamp: Timestamp,
    epoch: LeaderEpoch,
    is_aborted: bool,
}

#[derive(Default)]
struct Replica {
    number: PartitionIndex,
    entries: Vec<Entry>,
    epoch: LeaderEpoch,
    log: LogState,
    index: Option<Index>,
}

impl Replica {
    fn publish(&mut self) {
        let end = Offset(self.entries.len() as i64);
        (self.log.last_stable_offset, self.log.high_watermark) = (end, end);
        self.log.leads_in = Some(self.epoch);
    }

    /// The offset of the last committed record of each key.
    fn scan(&self) -> BTreeMap<&'static [u8], usize> {
        let entries = self.entries.iter().enumerate().skip(self.log.log_start_offset.0 as usize);
        let committed = entries.filter(|(_, entry)| !entry.is_aborted);
        committed.filter_map(|(offset, entry)| Some((entry.key?, offset))).collect()
    }

    /// Removes replaced records and expired tombstones, except at the last offset. Then the others expire.
    fn compact(&mut self) {
        let last = self.scan();
        let end = self.entries.len().saturating_sub(1);
        for (offset, entry) in self.entries[..end].iter_mut().enumerate() {
            let is_expired = Offset(offset as i64) < self.log.tombstones_dropped;
            if entry.value.is_none() && is_expired
                || entry.key.and_then(|key| last.get(key)) != Some(&offset)
            {
                entry.key = None;
            }
        }
        self.log.tombstones_removed = self.log.tombstones_dropped;
        self.log.tombstones_dropped = Offset(end as i64);
        self.log.compacted_end = self.log.high_watermark;
    }

    fn batch(&self, base_offset: Offset) -> Batch {
        let entry = &self.entries[base_offset.0 as usize];
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(entry.timestamp, entry.key, entry.value.as_deref(), &[]);
        let fields =
            BatchFields { base_offset, leader_epoch: entry.epoch, ..BatchFields::default() };
        let bytes = builder.build(&fields).unwrap();
        Batch { header: BatchHeader::parse(&bytes).unwrap(), bytes, is_aborted: entry.is_aborted }
    }

    fn open(&mut self, runtime: &Runtime, discard: bool) {
        self.index = None;
        let store = runtime.open_index(TopicId::ZERO, self.number, discard).unwrap();
        let index = Index::open(store, ReplicaId(1), (self.number, PARTITIONS), &self.log);
        self.index = Some(index.unwrap());
    }

    fn index(&self) -> &Index {
        self.index.as_ref().unwrap()
    }

    fn step(&mut self, runtime: &Runtime) {
        let end_of = |epoch: LeaderEpoch| {
            Offset(self.entries.partition_point(|entry| entry.epoch <= epoch) as i64)
        };
        let read = |from: Offset| Ok::<_, ReadError>(vec![self.batch(from)]);
        let advanced = self.index().advance(&self.log, &end_of, &read, &BatchMemory::default());
        if let Err(error) = advanced {
            assert!(matches!(error, IndexError::Stale(_)), "{error}");
            self.open(runtime, true);
        }
    }
}

/// Whether a lookup and a scan find the same values.
fn lookup_equals_scan(replicas: &mut [Replica], runtime: &Runtime, keys: &Keys) -> bool {
    let mut found = Vec::new();
    let mut candidates = Vec::new();
    for replica in replicas {
        let records = (0..1000).find_map(|_| {
            let search = replica.index().search(keys, &replica.log, usize::MAX, true).unwrap();
            if let Search::Found(records, _) = search {
                return Some(records);
            }
            replica.step(runtime);
            None
        });
        found.extend(records.expect("the index catches up"));
        for (key, offset) in replica.scan() {
            let Entry { timestamp, value, .. } = &replica.entries[offset];
            if keys.exact.iter().any(|it| it[..] == *key)
                || keys.prefixes.iter().any(|it| key.starts_with(it))
            {
                candidates.push((
                    (*timestamp, value.is_some(), replica.number),
                    key,
                    value.clone(),
                ));
            }
        }
    }
    candidates.sort_unstable();
    let newest: BTreeMap<_, _> =
        candidates.into_iter().map(|(_, key, value)| (key, value)).collect();
    let mut expected: Vec<Vec<u8>> = newest.into_values().flatten().collect();
    keep_newest(&mut found);
    let mut values: Vec<_> = found.iter().map(|it| it.record().value.unwrap().to_vec()).collect();
    expected.sort_unstable();
    values.sort_unstable();
    values == expected
}

/// Whether all lookups of a history are right.
fn run(seed: u64) -> bool {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let directory = tempfile::tempdir().unwrap();
    let state_directory = Some(directory.path().to_owned());
    let config = RuntimeConfig { threads: 1, state_directory, ..RuntimeConfig::default() };
    let runtime = Runtime::start(config).unwrap();
    let mut replicas =
        [0, 1].map(|it| Replica { number: PartitionIndex(it), ..Replica::default() });
    for replica in &mut replicas {
        replica.publish();
        replica.open(&runtime, false);
    }
    for step in 0..300_u32 {
        let key = KEYS[random.random_range(0..KEYS.len())];
        // The second half of a history has misplaced keys.
        let is_misplaced = step >= 150 && random.random_bool(0.3);
        let home = partition_of_key(key, PARTITIONS).0 as usize;
        let replica = &mut replicas[home ^ usize::from(is_misplaced)];
        let LogState { log_start_offset: start, high_watermark: end, compacted_end, .. } =
            replica.log;
        match random.random_range(0..40_u32) {
            0 => replica.index().save(&replica.log).unwrap(),
            1 => replica.open(&runtime, false),
            2 => replica.compact(),
            3 => replica.log.log_start_offset = Offset(random.random_range(start.0..=end.0)),
            4 => {
                let kept: i64 = random.random_range(start.max(compacted_end).0..=end.0);
                replica.entries.truncate(kept as usize);
                replica.epoch.0 += 1;
            }
            5..12 => replica.step(&runtime),
            _ => replica.entries.push(Entry {
                key: Some(key),
                value: random.random_bool(0.7).then(|| step.to_be_bytes().to_vec()),
                timestamp: Timestamp(random.random_range(0..3)),
                epoch: replica.epoch,
                is_aborted: random.random_bool(0.2),
            }),
        }
        replica.publish();
        let [exact, prefixes] = [0.5, 0.1].map(|chance| -> Vec<Bytes> {
            KEYS.into_iter()
                .filter(|_| random.random_bool(chance))
                .map(Bytes::from_static)
                .collect()
        });
        let keys = Keys { exact, prefixes };
        if random.random_bool(0.25) && !lookup_equals_scan(&mut replicas, &runtime, &keys) {
            return false;
        }
    }
    true
}

#[test]
fn lookups_equal_scans_in_random_histories() {
    for seed in 0..SEEDS {
        assert!(run(seed), "seed {seed}");
    }
}

#[test]
fn planted_bugs_are_detected() {
    for bug in ["an aborted record is indexed", "a lookup does not wait for the index"] {
        plant(Some(bug));
        assert!(!(0..SEEDS).all(run), "{bug}");
    }
    plant(None);
}
