//! A program with [weighted rows](crate::weighted), the faults of its inputs, and its result by a plain loop.
//!
//! ```text
//! in    ─> shuffle ─> table ─> shuffle ─┬─> join ─> shuffle ─> group ─> out
//! other ─> shuffle ─> table ─> shuffle ─┘
//! ```
//!
//! Pages are tiny, so the join pauses within a key, and all operators have backlogs. The inputs are compacted
//! and lose their ends, so their readers start new generations. `in` is also copied to `trace` as a stream,
//! and an operator resets the offsets of `other`.
//!
//! It has its own [seeds](has_seed). `VLTAVA_SIM_PROGRAM=Weighted` selects only those.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{LeaderEpoch, OFFSETS_SKIPPED, Offset, TopicName};
use vltava_protocol::record::batch::BatchHeader;

use super::checker::generation;
use super::cluster::State as Logs;
use super::replica::Partition;
use super::{World, replay_command};
use crate::log_access::Position;
use crate::operator_kind::OperatorKind;
use crate::state::changelog;
use crate::state::store::StateStore;
use crate::weighted::{
    Call, Halt, Out, Progress, Rows, State, TableSource, Weighted, WeightedOperator, is_weighted,
    push_key,
};
use crate::{Topology, raw};

pub(super) const PAGE_ROWS: usize = 4;
/// Every test run tries these seeds. Together, they reveal each planted bug that needs this program.
pub(super) const SEEDS: &[u64] = &[1001, 1011, 1031, 2051, 2081, 2891];
const TABLES: [&str; 2] = ["in", "other"];
const JOIN: &str = "join";

/// Whether a seed runs this program. The fixed seeds of the other programs do not.
pub(super) fn has_seed(seed: u64) -> bool {
    seed > 1000 && seed % 10 == 1
}

/// The number at the start of a row. A producer sends `number:id`.
fn number(row: &[u8]) -> i64 {
    let digits = row.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| 10 * number + i64::from(digit - b'0'))
}

/// Half of all rows have the same key.
fn join_key(row: &[u8]) -> String {
    (number(row) % 8).min(4).to_string()
}

/// The group of two joined rows, and what they add to its sum.
fn group_of(left: &[u8], right: &[u8]) -> (String, i64) {
    ((number(left) % 5).to_string(), number(left) * number(right))
}

/// Stores the rows of both inputs, and emits the pairs with equal keys.
#[derive(Clone)]
struct Join;

impl WeightedOperator for Join {
    const KIND: OperatorKind = OperatorKind::Custom("pairs");
    const STORES: &'static [&'static str] = &[".left", ".right"];

    fn apply(
        &mut self,
        Call { input, key, changes, cursor }: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let mut prefix = Vec::new();
        push_key(key, &mut prefix);
        for (row, weight) in changes.iter().filter(|_| cursor.is_none()) {
            state.add(input, &[&prefix[..], row].concat(), weight)?;
        }
        let from = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        for (stored, copies) in state.scan(1 - input, &prefix, from) {
            for (row, weight) in changes.iter() {
                let pair = [row, &stored[prefix.len()..]];
                out.emit(&[pair[input], b" ", pair[1 - input]], weight * State::weight(copies));
            }
            if out.is_full() {
                return Ok(Progress::Paused(stored.to_vec()));
            }
        }
        Ok(Progress::Done)
    }
}

/// Writes the count and the sum of the rows of each key.
#[derive(Clone)]
struct Group;

impl WeightedOperator for Group {
    const KIND: OperatorKind = OperatorKind::Custom("totals");
    const STORES: &'static [&'static str] = &[".count", ".sum"];

    fn apply(
        &mut self,
        Call { key, changes, .. }: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        for (row, weight) in changes.iter() {
            let count = state.add(0, key, weight)?;
            let sum = state.add(1, key, weight * number(row))?;
            let totals = format!("{count} {sum}");
            out.upsert(key, (count > 0 || sum > 0).then_some(totals.as_bytes()));
        }
        Ok(Progress::Done)
    }
}

/// Replaces each row by a key and a row, and brings that to the task of the key.
fn arrange(rows: Weighted, name: &str, write: fn(&[u8], &mut Rows)) -> Weighted {
    let keyed = rows.map(b"", move |_, row, out| {
        write(row, out);
        Ok(())
    });
    keyed.shuffle(name, |key, route| {
        route.extend_from_slice(key);
        true
    })
}

pub(super) fn build(t: &Topology) {
    let side = |topic: &str| {
        let entries = t.stream(topic, (raw(), raw())).table_entries();
        let entries = entries.shuffle(&format!("{topic}-entries"), |key, route| {
            TableSource::record_key(key).inspect(|key| route.extend_from_slice(key)).is_some()
        });
        let store = format!("{topic}-table");
        let rows = Weighted::operate(vec![entries], &store, "1", TableSource::new(None));
        arrange(rows, &format!("{topic}-side"), |row, out| out.emit(join_key(row).as_bytes(), row))
    };
    let sides = TABLES.map(side).into();
    t.stream("in", (raw(), raw())).to("trace");
    let grouped = arrange(Weighted::operate(sides, JOIN, "1", Join), "by-group", |pair, out| {
        let right = pair.rsplit(|byte| *byte == b' ').next().unwrap_or_default();
        let (group, amount) = group_of(pair, right);
        out.emit(group.as_bytes(), amount.to_string().as_bytes());
    });
    Weighted::operate(vec![grouped], "group", "1", Group).into_records().to("out");
}

impl Logs {
    fn partitions_of(&self, topic: &str) -> impl Iterator<Item = &Partition> {
        self.topics[&TopicName::new(topic)].1.iter().map(|at| &self.partitions[*at])
    }

    /// Compacts a partition of a table from time to time, or lets it lose records that are not compacted.
    /// Skipped offsets are never lost.
    pub(super) fn draw_table_faults(&mut self, random: &mut ChaCha8Rng, loses_end: bool) {
        let topic = TopicName::new(TABLES.choose(random).unwrap());
        let at = *self.topics[&topic].1.choose(random).unwrap();
        if loses_end {
            let input = &mut self.partitions[at];
            let committed = input.truth().committed;
            let safe = input.dropped.max(input.skipped_to());
            let log = input.truth().log[..committed].iter();
            let exposed = log.filter(|entry| entry.end > safe).count();
            let kept = committed - random.random_range(0..=exposed.min(20));
            input.lose(kept, if random.random_ratio(1, 4) { OFFSETS_SKIPPED } else { 0 });
        } else if random.random_ratio(1, 50) {
            self.partitions[at].compact();
        }
    }
}

impl World {
    /// Ends all nodes, and moves the offset of a partition of `other`, without an epoch.
    pub(super) fn reset_table(&mut self) {
        (0..self.processes.len()).for_each(|node| self.crash(node));
        let logs = &mut *self.cluster.0.lock();
        let input = &logs.partitions[*logs.topics["other"].1.choose(&mut self.random).unwrap()];
        let committed = &input.truth().log[..input.truth().committed];
        let Some(entry) = committed.choose(&mut self.random) else { return };
        let to = if self.random.random() { entry.end } else { input.truth().high_watermark() };
        logs.committed.insert(input.tp.clone(), Position::at(to));
        logs.changes.reset.insert(input.tp.clone());
    }

    /// Checks that the stream has got no record twice, and each one that its topic still has.
    fn check_stream(&self) -> Result<(), String> {
        let mut traced = BTreeSet::new();
        if let Some(twice) =
            self.committed("trace").iter().find(|it| !traced.insert(it.value.clone()))
        {
            return Err(format!("the stream has got {twice:?} twice"));
        }
        let missed = self.committed("in").into_iter().find(|it| !traced.contains(&it.value));
        missed.map_or(Ok(()), |missed| Err(format!("the stream has missed {missed:?}")))
    }

    /// Continues to produce while an input has not grown past a loss. A follower reveals it only then.
    pub(super) fn produce_after_losses(&mut self) {
        let is_needed = self.cluster.0.lock().partitions.iter().any(Partition::ends_at_loss);
        if is_needed {
            self.produce();
        }
    }

    /// Checks that everything is processed, and that the output is the result for the current inputs.
    pub(super) fn check_weighted(&self) -> Result<(), String> {
        self.check_stream()?;
        let logs = self.cluster.0.lock();
        logs.checker.check_complete(&logs.partitions)?;
        drop(logs);
        self.check_totals()
    }

    /// Checks that the output is the result for the current inputs.
    pub(super) fn check_totals(&self) -> Result<(), String> {
        let logs = self.cluster.0.lock();
        let table = |topic| logs.partitions_of(topic).flat_map(Partition::table);
        let others = table("other").collect::<Vec<_>>();
        let mut groups = BTreeMap::new();
        for (_, left) in table("in") {
            for (_, right) in others.iter().filter(|(_, right)| join_key(right) == join_key(&left))
            {
                let (group, amount) = group_of(&left, right);
                let (count, sum) = groups.entry(group).or_insert((0, 0));
                *count += 1;
                *sum += amount;
            }
        }
        let expected =
            groups.into_iter().map(|(key, (count, sum))| (key, format!("{count} {sum}")));
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let found = table("out").map(|(key, value)| (text(key), text(value)));
        let (found, expected): (BTreeMap<_, _>, BTreeMap<_, _>) =
            (found.collect(), expected.collect());
        if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}")) }
    }
}

/// How often a new leader of this changelog has found a paused call of the join.
fn inherited_cursors(log: &Partition) -> usize {
    let waiting = [&changelog::times_prefix(JOIN)[..], b"w"].concat();
    let mut rows = StateStore::default();
    let mut epoch = LeaderEpoch::NONE;
    let mut count = 0;
    for batch in log.truth().batches_from(Offset::ZERO) {
        let before = std::mem::replace(&mut epoch, BatchHeader::parse(batch).unwrap().leader_epoch);
        // The other keys of the backlog end with a row.
        let is_paused = || rows.scan_prefix(&waiting).any(|(key, _)| key.ends_with(&[0]));
        count += usize::from(before != epoch && is_paused());
        changelog::replay(batch, &mut rows, &mut Vec::new());
    }
    count
}

#[test]
fn join_and_group_of_tables_equal_their_query_under_faults() {
    let program = World::new(SEEDS[0]).program.build();
    let join_log = program.changelog_of(&program.store(JOIN).unwrap().1);
    let mut reached = BTreeMap::<_, usize>::new();
    for seed in SEEDS.iter().copied() {
        let mut world = World::new(seed);
        println!("{}", replay_command(seed));
        assert_eq!(world.run(), Ok(()), "seed {seed}");
        let logs = world.cluster.0.lock();
        let mut count = |what, times: usize| *reached.entry(what).or_default() += times;
        count(
            "inherited cursors",
            logs.partitions_of(join_log.as_str()).map(inherited_cursors).sum(),
        );
        for (at, partition) in logs.partitions.iter().enumerate() {
            let topic = partition.tp.topic.as_str();
            if TABLES.contains(&topic) {
                let last = generation(logs.checker.rows_of_reader(at), &partition.tp);
                let [number, losses] =
                    ["number", "truncations"].map(|it| last[it].as_u64().unwrap() as usize);
                count("generations after a loss", losses);
                count("generations after compaction", number - 1 - losses);
            } else if is_weighted(topic) {
                count("purged partitions", usize::from(partition.truth().start > Offset::ZERO));
            }
        }
    }
    println!("{reached:?}");
    assert!(reached.len() == 4 && reached.values().all(|times| *times > 0), "{reached:?}");
}

/// A world with one node and one partition, and the logs of its tables.
fn smallest_world() -> (World, [usize; 2]) {
    let mut worlds = (0..2000).filter(|seed| has_seed(*seed)).map(World::new);
    let world = worlds.find(|it| (it.processes.len(), it.partitions) == (1, 1)).unwrap();
    let inputs = TABLES.map(|topic| world.cluster.0.lock().topics[topic].1[0]);
    (world, inputs)
}

fn produce_in_new_epoch(world: &mut World, inputs: [usize; 2]) {
    for at in inputs {
        world.cluster.0.lock().elect(at, 0);
    }
    (0..100).for_each(|_| world.produce());
}

#[test]
fn lost_end_is_repaired_if_tombstones_were_missed_too() {
    let (mut world, inputs) = smallest_world();
    produce_in_new_epoch(&mut world, inputs);
    assert_eq!(world.finish(), Ok(()));
    // No task has a turn until the logs have grown past its position, and are compacted.
    world.cluster.0.lock().partitions[inputs[0]].lose(20, 0);
    produce_in_new_epoch(&mut world, inputs);
    world.cluster.0.lock().partitions[inputs[0]].compact();
    assert_eq!(world.finish(), Ok(()));
}

#[test]
fn table_is_repaired_if_the_log_of_a_deposed_leader_replaces_its_records() {
    let (mut world, inputs) = smallest_world();
    for _ in 0..2 {
        produce_in_new_epoch(&mut world, inputs);
    }
    assert_eq!(world.finish(), Ok(()));
    // The short gap stands for that leader's uncommitted batches, which reach past the reader's position.
    world.cluster.0.lock().partitions[inputs[0]].lose(20, 100_000);
    assert_eq!(world.finish(), Ok(()));
}
