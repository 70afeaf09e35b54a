//! The invariants that must hold at every moment, whatever fails.
//!
//! - A consumed record is in exactly one committed entry, with all its results.
//! - No output is sent before its entry is committed. Each output is in its partition exactly once, and in
//!   order.
//! - The state of a task, on any node, equals the replay of the committed entries, also when the replay
//!   starts at a later log start or at a checkpoint.
//! - The log start never moves past an undelivered output, and the log is not much longer than the rows.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;

use bytes::Bytes;
use serde_json::Value;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerId, Timestamp, TopicPartition};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::record::Records;

use super::changes::Starts;
use super::replica::Partition;
use crate::log_access::Position;
use crate::state::changelog::{self, MetadataRow};
use crate::state::output::{self, EPOCH_SEQUENCES, Output};
use crate::state::store::{FullKey, StateStore, StoreId, TIMER};

/// The bytes of a batch before this position, offset and epoch, are set by the leader.
const PLACED_BYTES: usize = 16;
/// The prefix of the rows with delivered sequences.
const DELIVERED: &[u8] = &[0, b'd'];
/// The limit for the log's size: this many times its rows, but at least this many bytes.
const LOG_TO_ROWS: usize = 8;
const LOG_BYTES: usize = 64 << 10;
/// How many times in a row it may be longer, because a compaction takes time.
const LONG_MAX: u32 = 5;

#[derive(Default)]
pub(super) struct Checker {
    tasks: Vec<Task>,
    /// How many committed entries of each partition were checked.
    seen: Vec<usize>,
    /// Tasks may run without a changelog, and then write batches without a producer.
    pub(super) is_at_least_once: bool,
    pub(super) violation: Option<String>,
}

/// The state of a task according to its log.
struct Task {
    producer: ProducerId,
    /// The indexes of its changelog and its inputs.
    log: usize,
    inputs: Vec<usize>,
    /// Each input record leaves a trace.
    is_traced: bool,
    /// Its input and where it may start there, if that is not only the log start.
    starts: Option<(TopicPartition, Starts)>,
    rows: StateStore,
    /// The hash of its state after each entry.
    folds: BTreeMap<Offset, u64>,
    /// A replay from the log start has the complete state from this offset on.
    is_whole_from: Offset,
    /// The outputs with the ends of their entries, and how many are committed in their partitions.
    outputs: BTreeMap<TopicPartition, (Vec<(Offset, Output)>, usize)>,
    /// The epoch in which its log was too long, the undelivered output that prevented its deletion, and how
    /// many times in a row.
    long: (i32, Option<Offset>, u32),
    /// The end of its log when that was last measured.
    measured: Offset,
}

/// A record of a test.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Plain {
    pub(super) time: Timestamp,
    pub(super) key: String,
    pub(super) value: String,
}

impl Plain {
    /// The number that its producer has given it.
    pub(super) fn number(&self) -> &str {
        self.value.split(' ').next().unwrap_or_default()
    }
}

/// The records of batches with their offsets, without watermarks.
pub(super) fn records<'a>(batches: impl Iterator<Item = &'a Bytes>) -> Vec<(Offset, Plain)> {
    let mut found = Vec::new();
    for batch in batches {
        let header = BatchHeader::parse(batch).expect("a builder has built it");
        for record in Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count) {
            let record = record.expect("a builder has built it");
            let (key, Some(value)) = (record.key.unwrap_or_default(), record.value) else {
                continue;
            };
            let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
            let time = header.timestamp_of(record.timestamp_delta);
            let offset = header.offset_of(record.offset_delta);
            found.push((offset, Plain { time, key: text(key), value: text(value) }));
        }
    }
    found
}

/// What the rows of a reader say about its pass over a table. It is null for any other task.
pub(super) fn generation(rows: &StateStore, input: &TopicPartition) -> Value {
    let row = rows.get(StoreId::TASK, &MetadataRow::Generation.key(input));
    row.map_or(Value::Null, |row| serde_json::from_slice(row).unwrap())
}

/// A hash over all rows that is cheap to update. Skips rows that are only written together with others.
fn hash_of(key: &[u8], value: &[u8]) -> u64 {
    if key.starts_with(DELIVERED) {
        return 0;
    }
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    hasher.finish()
}

fn value_of<'r>(rows: &'r StateStore, full_key: &[u8]) -> Option<&'r [u8]> {
    rows.scan(Bound::Included(full_key), Bound::Included(full_key)).next().map(|(_, value)| value)
}

fn hash_all(rows: &StateStore) -> u64 {
    let hashes = rows.scan_after(b"").map(|(key, value)| hash_of(&key, value));
    hashes.fold(0, u64::wrapping_add)
}

impl Checker {
    pub(super) fn add_task(
        &mut self,
        partitions: &[Partition],
        log: usize,
        inputs: Vec<usize>,
        moves_offsets: bool,
    ) {
        let Partition { tp, id, .. } = &partitions[log];
        let is_traced =
            inputs.iter().all(|at| !partitions[*at].tp.topic.as_str().starts_with("__"));
        self.tasks.push(Task {
            producer: output::producer_of(*id, tp.partition),
            log,
            starts: moves_offsets.then(|| (partitions[inputs[0]].tp.clone(), Starts::new())),
            inputs,
            is_traced,
            rows: StateStore::default(),
            folds: BTreeMap::from([(Offset::ZERO, 0)]),
            is_whole_from: Offset::ZERO,
            outputs: BTreeMap::new(),
            long: (0, None, 0),
            measured: Offset::ZERO,
        });
        self.seen.resize(partitions.len(), 0);
    }

    /// The inputs of the tasks that may start elsewhere, and where.
    pub(super) fn starts(&mut self) -> impl Iterator<Item = (&TopicPartition, &mut Starts)> {
        self.tasks.iter_mut().filter_map(|task| task.starts.as_mut()).map(|(tp, it)| (&*tp, it))
    }

    /// The committed state of the task that reads a partition.
    pub(super) fn rows_of_reader(&self, input: usize) -> &StateStore {
        &self.tasks.iter().find(|task| task.inputs.contains(&input)).expect("it is an input").rows
    }

    /// Checks that the tasks have read their inputs to the end, and delivered all outputs.
    pub(super) fn check_complete(&self, partitions: &[Partition]) -> Result<(), String> {
        for task in &self.tasks {
            for input in task.inputs.iter().map(|at| &partitions[*at]) {
                let read = changelog::position(&task.rows, &input.tp, input.id);
                if read.map_or(Offset::ZERO, |it| it.offset) != input.truth().high_watermark() {
                    return Err(format!("{} is read up to {read:?}", input.tp));
                }
            }
            if let Some((tp, _)) = task.outputs.iter().find(|(_, (all, done))| *done < all.len()) {
                return Err(format!("{tp} lacks outputs"));
            }
        }
        Ok(())
    }

    pub(super) fn fail(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    /// Checks everything that was committed since the last call.
    pub(super) fn apply_committed(&mut self, partitions: &[Partition]) {
        for at in 0..self.tasks.len() {
            let log = &partitions[self.tasks[at].log];
            let truth = log.truth();
            let entries = &truth.log[self.seen[self.tasks[at].log]..truth.committed];
            self.seen[self.tasks[at].log] = truth.committed;
            for entry in entries {
                if let Some(batch) = &entry.batch
                    && let Err(wrong) = self.tasks[at].take(partitions, entry.end, batch)
                {
                    self.fail(format!("{}, entry before {}: {wrong}", log.tp, entry.end));
                }
            }
        }
        for (at, partition) in partitions.iter().enumerate() {
            let truth = partition.truth();
            // The log may have lost its end.
            let seen = self.seen[at].min(truth.committed);
            let entries = &truth.log[seen..truth.committed];
            self.seen[at] = truth.committed;
            for batch in entries.iter().filter_map(|entry| entry.batch.as_ref()) {
                if let Err(wrong) = self.deliver(&partition.tp, batch) {
                    self.fail(format!("{}: {wrong}", partition.tp));
                }
            }
        }
    }

    fn deliver(&mut self, tp: &TopicPartition, batch: &Bytes) -> Result<(), String> {
        let header = BatchHeader::parse(batch).expect("a builder has built it");
        let task = self.tasks.iter_mut().find(|task| task.producer == header.producer_id);
        let Some(task) = task else { return Ok(()) };
        let (outputs, delivered) = task.outputs.entry(tp.clone()).or_default();
        let next = outputs.get(*delivered).map(|(_, output)| output);
        *delivered += 1;
        let is_next = next.is_some_and(|it| it.bytes[PLACED_BYTES..] == batch[PLACED_BYTES..]);
        if is_next {
            return Ok(());
        }
        Err(format!(
            "the batch at {} with sequence {} is not output {delivered} of its task, which begins with {:?}",
            header.base_offset,
            header.base_sequence,
            next.map(|next| next.first)
        ))
    }

    /// Checks a batch that a pipeline appends on any node.
    pub(super) fn on_append(&mut self, partitions: &[Partition], at: usize, batch: &Bytes) {
        if self.tasks.iter().any(|task| task.log == at) {
            return;
        }
        self.apply_committed(partitions);
        let tp = &partitions[at].tp;
        let header = BatchHeader::parse(batch).expect("it was built");
        if self.is_at_least_once && !header.has_producer() {
            return;
        }
        let task = self.tasks.iter().find(|task| task.producer == header.producer_id);
        let outputs = task.and_then(|task| task.outputs.get(tp));
        let (outputs, delivered) =
            outputs.map_or((&[][..], 0), |(all, delivered)| (all, *delivered));
        let found = outputs.iter().rposition(|(_, output)| output.bytes == *batch);
        let sequence = header.base_sequence;
        let Some(found) = found else {
            self.fail(format!("{tp}: sequence {sequence} leaves and is in no committed entry"));
            return;
        };
        // A partition accepts any first sequence of a new epoch.
        let epoch = outputs[found].1.producer_epoch();
        let first = outputs.partition_point(|(_, output)| output.producer_epoch() < epoch);
        if found > first && delivered <= first || found == first && delivered < first {
            self.fail(format!("{tp}: sequence {sequence} leaves before the first is committed"));
        }
    }

    /// Checks a deletion of the records before an offset.
    pub(super) fn on_delete(&mut self, partitions: &[Partition], at: usize, before: Offset) {
        self.apply_committed(partitions);
        let tp = &partitions[at].tp;
        let truth = partitions[at].truth();
        let end = truth.high_watermark();
        let Some(task) = self.tasks.iter_mut().find(|task| task.log == at) else {
            let reader = self.tasks.iter().find(|task| task.inputs.contains(&at));
            let read = reader.and_then(|it| changelog::position(&it.rows, tp, partitions[at].id));
            if read.is_none_or(|read| read.offset < before) {
                self.fail(format!("{tp}: removed up to {before}, and read up to {read:?}"));
            }
            return;
        };
        task.is_whole_from = end;
        let undelivered = task.outputs.iter().find_map(|(tp, (outputs, delivered))| {
            outputs.get(*delivered).filter(|(end, _)| *end <= before).map(|_| tp)
        });
        let mut rows = StateStore::default();
        for batch in truth.batches_from(before) {
            changelog::replay(batch, &mut rows, &mut Vec::new());
        }
        if let Some(output) = undelivered {
            let what = format!("{tp}: its start passes what {output} has not got");
            self.fail(what);
        } else if !rows.scan_after(b"").eq(task.rows.scan_after(b"")) {
            let lost =
                task.rows.scan_after(b"").find(|(key, value)| value_of(&rows, key) != Some(value));
            let what = format!("{tp}: from {before} on it does not say all: {lost:?}");
            self.fail(what);
        }
    }

    /// Checks the rows of a task on a node: at an offset of its changelog, or in the epoch in which it runs.
    pub(super) fn compare(
        &mut self,
        log: &TopicPartition,
        at: Result<Offset, LeaderEpoch>,
        partitions: &[Partition],
        rows: &StateStore,
    ) {
        self.apply_committed(partitions);
        let task = self.tasks.iter().find(|task| partitions[task.log].tp == *log);
        let task = task.expect("all tasks are known");
        let fold = match at {
            Ok(at) if at < task.is_whole_from => return,
            Ok(at) => task.folds.get(&at),
            // A deposed leader may not know it yet.
            Err(epoch) if partitions[task.log].epoch() > epoch.0 => return,
            Err(_) => task.folds.values().next_back(),
        };
        let end = at.ok().or(task.folds.keys().next_back().copied());
        let bytes = rows.scan_after(b"").map(|(key, value)| key.len() + value.len()).sum();
        let timer = rows.scan_after(&[TIMER]).next().map(|(key, _)| key);
        let derived = (end, bytes, timer.as_deref().filter(|key| key[0] == TIMER));
        let known = (Some(rows.entry()), rows.bytes(), rows.first_timer());
        let is_folded = fold == Some(&hash_all(rows));
        if rows.failure().is_some() {
            // Its checkpoint is damaged, which the task notices before it writes anything.
        } else if is_folded && known != derived {
            self.fail(format!(
                "{log}: offset, size and first timer are {known:?}, not {derived:?}"
            ));
        } else if !is_folded {
            let keys = rows.scan_after(b"").chain(task.rows.scan_after(b"")).map(|(key, _)| key);
            let differs = |key: &FullKey| value_of(rows, key) != value_of(&task.rows, key);
            let keys = keys.filter(|key| !key.starts_with(DELIVERED)).filter(differs);
            let keys: BTreeSet<_> = keys.map(|key| key.escape_ascii().to_string()).collect();
            self.fail(format!(
                "{log}: a task's state does not match its changelog at {at:?}; \
                 these rows differ from the changelog's end: {keys:?}"
            ));
        }
    }

    /// Checks that the tables of [`Program::Tables`](super::programs::Program::Tables) are what their topic
    /// says.
    pub(super) fn compare_tables(&self, partitions: &[Partition]) -> Result<(), String> {
        let tables = self.tasks.iter().map(|task| partitions[task.inputs[0]].table());
        let all: BTreeMap<_, _> = tables.clone().flatten().collect();
        for (task, own) in self.tasks.iter().zip(tables) {
            let stores =
                [(changelog::store_prefix("in"), &own), (changelog::global_prefix("all"), &all)];
            for (prefix, expected) in stores {
                let rows = task.rows.scan_prefix(&prefix);
                let rows = rows.map(|(key, value)| (key[prefix.len()..].to_vec(), value.to_vec()));
                let rows: BTreeMap<_, _> = rows.collect();
                if rows != *expected {
                    let tp = &partitions[task.log].tp;
                    let rows = rows.len();
                    let expected = expected.len();
                    return Err(format!(
                        "{tp}: a table with {rows} rows, and not the {expected} of its topic"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that no log stays much longer than necessary. Undelivered outputs do not count, nor do outputs
    /// whose delivery the task does not know about yet.
    pub(super) fn measure(&mut self, partitions: &[Partition]) {
        self.apply_committed(partitions);
        for at in 0..self.tasks.len() {
            let task = &mut self.tasks[at];
            let Partition { tp, replicas, .. } = &partitions[task.log];
            let start = replicas.iter().map(|replica| replica.start).max().unwrap_or_default();
            let undelivered = task.outputs.values().filter_map(|(all, _)| {
                let delivered =
                    changelog::number(&task.rows, StoreId::TASK, &all.first()?.1.delivered());
                all.get(all.partition_point(|(_, output)| output.end() <= delivered))
            });
            let held = undelivered.map(|(end, _)| *end).min();
            let end = held.unwrap_or(Offset(i64::MAX));
            let batches = partitions[task.log].truth().batches_from(start);
            let is_over = |batch: &&Bytes| {
                BatchHeader::parse(batch).is_ok_and(|header| header.end_offset() < end)
            };
            let bytes: usize = batches.take_while(is_over).map(Bytes::len).sum();
            let is_long = bytes > LOG_BYTES.max(task.rows.bytes() * LOG_TO_ROWS);
            // A compaction advances only with new entries.
            if std::mem::replace(&mut task.measured, task.rows.entry()) == task.measured {
                continue;
            }
            // A new leader starts its compaction from the beginning.
            let epoch = partitions[task.log].epoch();
            let (known, before, times) = task.long;
            // A compaction ends only when everything before it is delivered, which can be impossible for a
            // while.
            let is_held = held.is_some() && held == before;
            let long = if is_long && known == epoch && !is_held { times + 1 } else { 0 };
            task.long = (epoch, held, long);
            if long > LONG_MAX {
                let rows = task.rows.bytes();
                self.fail(format!("{tp}: {bytes} bytes for {rows} bytes of rows"));
            }
        }
    }
}

impl Task {
    /// Checks the next committed entry.
    fn take(&mut self, partitions: &[Partition], end: Offset, batch: &Bytes) -> Result<(), String> {
        let positions = |rows: &StateStore| -> Vec<Position> {
            let inputs = self.inputs.iter().map(|at| &partitions[*at]);
            let found = inputs.map(|it| changelog::position(rows, &it.tp, it.id));
            found.map(|it| it.unwrap_or(Position::at(Offset::ZERO))).collect()
        };
        let mut before = positions(&self.rows);
        let first = &partitions[self.inputs[0]];
        let last = changelog::position(&self.rows, &first.tp, first.id);
        let mut sum = *self.folds.values().next_back().expect("there is the first");
        let header = BatchHeader::parse(batch).expect("a builder has built it");
        let mut outputs = Vec::new();
        let rows = Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count);
        let keys = rows.map(|it| it.expect("a builder has built it").key.expect("rows have keys"));
        let keys: BTreeSet<_> = keys.collect();
        for key in &keys {
            sum =
                sum.wrapping_sub(value_of(&self.rows, key).map_or(0, |value| hash_of(key, value)));
        }
        changelog::replay(batch, &mut self.rows, &mut outputs).ok_or("it cannot be read")?;
        for key in &keys {
            sum =
                sum.wrapping_add(value_of(&self.rows, key).map_or(0, |value| hash_of(key, value)));
        }
        self.folds.insert(end, sum);
        let after = positions(&self.rows);
        // The reader of a weighted table goes back and forth. Its results are checked in the end.
        let is_table = !generation(&self.rows, &first.tp).is_null();
        self.is_traced &= !is_table;
        if let Some((_, starts)) = &mut self.starts {
            let made = |topic: &str| {
                let outputs = outputs.iter().filter(|output| output.tp.topic.as_str() == topic);
                records(outputs.map(|output| &output.bytes))
            };
            let counted = made("out").into_iter().map(|(_, it)| (it.key, it.value));
            let moved = (last, after[0]);
            let read = made("trace").len();
            before[0] = starts.on_entry(moved, header.leader_epoch, read, counted)?;
        }
        let mut consumed = Vec::new();
        let mut traced = Vec::new();
        for ((input, from), to) in self.inputs.iter().zip(before).zip(after).filter(|_| !is_table) {
            let read = partitions[*input].read_between(from, to);
            let read = read.ok_or_else(|| format!("it goes from {from:?} to {to:?}"))?;
            consumed.extend(read.iter().map(|record| record.number().to_owned()));
        }
        for output in outputs {
            if output.tp.topic.as_str() == "trace" {
                let made = records([&output.bytes].into_iter());
                traced.extend(made.into_iter().map(|it| it.1.number().to_owned()));
            }
            let (all, _) = self.outputs.entry(output.tp.clone()).or_default();
            let next = all.last().map_or(0, |(_, last)| last.end());
            let begins_epoch = next < output.first && output.first % EPOCH_SEQUENCES == 0;
            if next != output.first && !begins_epoch {
                return Err(format!("{} has a gap before {}", output.tp, output.first));
            }
            all.push((end, output));
        }
        consumed.sort_unstable();
        traced.sort_unstable();
        if self.is_traced && consumed != traced {
            return Err(format!("it has read {consumed:?}, and holds what was made of {traced:?}"));
        }
        Ok(())
    }
}
