//! Collects what a run writes: rows, and rejected records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use vltava_streams::in_memory::{OwnedRecord, ResultRows};
use vltava_streams::weighted::{WEIGHT_HEADER, is_weighted};
use vltava_streams::{ORIGIN_HEADER, REASON_HEADER, Timestamp};

use super::describe::{Describer, Field};
use super::{Mode, RunError};
use crate::compile::{Fallback, Plan, QUERY_RESULT};
use crate::error::SqlState;
use crate::lower::{SORT_HEADER, combined_rows, readable_key};
use crate::value::Cutoff;

/// The most rejected records that are kept until they are taken.
const REJECTED_MAX: usize = 100;
/// The most bytes of the key and the value of a rejected record that are kept.
const SHOWN_BYTES_MAX: usize = 1024;
/// What a row takes in memory besides its texts, in bytes.
const ROW_BYTES: usize = 256;
/// How much of a table one step moves to the answer.
const LISTED_BYTES_MAX: usize = 1 << 20;
/// Unsorted rows are sent when they take this much memory, or after this many further records. So a small
/// answer is sorted by time as a whole, and fails without any row.
const PART_BYTES: usize = 1 << 20;
const PART_RECORDS: u64 = 100_000;

/// A row of a result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    /// For a pipeline: the topic that it would write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The key. Bytes that are not UTF-8 are replaced.
    pub key: Option<String>,
    /// The timestamp, in milliseconds since 1970.
    pub time: i64,
    /// For a pipeline: the headers that it would write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<(String, Option<String>)>,
    /// The columns as a JSON object in one line, with exact numbers. `None` deletes the row of a table.
    pub value: Option<Box<RawValue>>,
}

/// A record that has failed, or was late.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejected {
    /// Why.
    pub reason: String,
    /// The input record, as `topic/partition/offset`.
    pub origin: Option<String>,
    /// The start of its key.
    pub key: Option<String>,
    /// The start of its value.
    pub value: Option<String>,
}

impl Rejected {
    /// The SQLSTATE for its reason.
    pub fn state(&self) -> SqlState {
        SqlState::of_failure(&self.reason)
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Answer {
    /// The rows: in the order of `ORDER BY`, else those of a table by key, and those of a stream by time.
    pub rows: Vec<Row>,
    /// The number of further rows, beyond [`Limits::rows_max`](super::Limits::rows_max).
    pub rows_omitted: u64,
    /// The first rejected records that were not taken.
    pub rejected: Vec<Rejected>,
    /// The number of all rejected records.
    pub rejected_count: u64,
    /// The number of records that were processed.
    pub records_read: u64,
    /// The largest size of the state, in bytes.
    pub state_bytes: u64,
    /// With [`Mode::Try`]: the types and nulls in all rows, also in the omitted ones.
    pub columns: Vec<Field>,
    /// Likely mistakes, one sentence each.
    pub warnings: Vec<String>,
    /// The first of those that says that an operator has dropped something for lack of room.
    #[serde(skip)]
    pub omission: Option<String>,
}

/// A row, and the bytes by which it is sorted.
#[derive(Debug)]
struct Entry {
    order: Vec<u8>,
    row: Row,
}

impl Entry {
    /// Writes `length of the order u32 | order | row as JSON`.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&(self.order.len() as u32).to_be_bytes()[..], &self.order[..]].concat();
        serde_json::to_writer(&mut bytes, &self.row).expect("it has no map");
        bytes
    }

    /// The order and the JSON of an encoded entry.
    fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (length, rest) = bytes.split_first_chunk::<4>()?;
        rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    }

    fn bytes(&self) -> usize {
        let Row { topic, key, headers, value, .. } = &self.row;
        let headers = headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        let texts: usize =
            headers.chain(topic).chain(key).map(|it| it.len() + size_of::<String>()).sum();
        ROW_BYTES + self.order.len() + texts + value.as_ref().map_or(0, |it| it.get().len())
    }
}

/// How the rows of an answer are chosen and ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    /// The first by `ORDER BY`.
    Sorted,
    /// The first that were made; of a table, the first by key.
    First,
    Newest,
}

/// The outputs of a run so far.
#[derive(Debug)]
pub(super) struct Results {
    mode: Mode,
    choice: Choice,
    follows_table: bool,
    /// The topic whose records replace each other by key.
    table_topic: Option<String>,
    /// The topics of rejected records.
    rejects: Vec<String>,
    /// Both include the rows of `OFFSET`.
    limit: u64,
    rows_max: usize,
    /// The rows of `OFFSET` that are not dropped yet.
    to_skip: usize,
    /// For an answer with `ORDER BY` and `LIMIT`. A dry run has none, because it describes all rows.
    pub(super) cutoff: Option<Cutoff>,
    /// See [`Self::check_order`].
    pub(super) needs_order: Arc<AtomicBool>,
    has_partials: bool,
    /// Its encoded entries, without their keys. Each key follows a byte that says whether there is one.
    pub(super) table: ResultRows,
    /// The last key of `table` that was added to `entries`, once that has begun.
    listed: Option<Vec<u8>>,
    entries: Vec<Entry>,
    /// The number of rows that were added to `entries`.
    count: u64,
    /// Those of them that were taken before the end, and the records that were read when that last happened.
    taken: usize,
    taken_at: u64,
    bytes: usize,
    columns: Describer,
    rejected: Vec<Rejected>,
    /// The weights of the failing rows of tables, by their reasons and values.
    failing: BTreeMap<(String, Option<String>), i64>,
    /// The tables whose rejected records do not count if no row fails at the end.
    correctable_topics: BTreeSet<String>,
    /// The first of those records, and the number of all.
    correctable: (Vec<Rejected>, u64),
    pub(super) rejected_count: u64,
}

impl Results {
    pub(super) fn new(plan: &Plan, mode: Mode, rows_max: usize) -> Self {
        let writes = &plan.writes;
        let is_table = writes.is_table && mode != Mode::Changes;
        let choice = match plan.limit {
            _ if plan.is_sorted && mode != Mode::Changes => Choice::Sorted,
            None if !is_table && plan.offset == 0 => Choice::Newest,
            _ => Choice::First,
        };
        let limit = plan.limit.unwrap_or(u64::MAX).saturating_add(plan.offset);
        let to_skip = usize::try_from(plan.offset).unwrap_or(usize::MAX);
        let rows_max = rows_max.saturating_add(to_skip);
        let is_top = mode == Mode::Answer && plan.is_sorted && plan.limit.is_some();
        Self {
            mode,
            choice,
            follows_table: writes.is_table && mode == Mode::Changes,
            table_topic: is_table.then(|| plan.target("query")),
            rejects: writes.late.iter().chain([&writes.errors]).cloned().collect(),
            limit,
            rows_max: rows_max.min(usize::try_from(limit).unwrap_or(usize::MAX)),
            to_skip,
            cutoff: is_top.then(Cutoff::default),
            needs_order: Arc::default(),
            has_partials: plan.has_partials,
            table: ResultRows::default(),
            listed: None,
            entries: Vec::new(),
            count: 0,
            taken: 0,
            taken_at: 0,
            bytes: 0,
            columns: Describer::default(),
            rejected: Vec::new(),
            failing: BTreeMap::new(),
            correctable_topics: plan.weighted_topics(),
            correctable: (Vec::new(), 0),
            rejected_count: 0,
        }
    }

    /// Whether no further record can change the rows.
    pub(super) fn is_full(&self) -> bool {
        self.count >= self.limit && self.choice == Choice::First || self.limit == 0
    }

    /// Fails if the query must be repeated. Once it has returned rows, its groups are complete, and their
    /// order has had no effect.
    pub(super) fn check_order(&self) -> Result<(), RunError> {
        let is_needed = self.needs_order.load(Ordering::Relaxed);
        if is_needed && !self.has_returned_rows() {
            Err(RunError::Repeat(Fallback::InOrder))
        } else {
            Ok(())
        }
    }

    pub(super) fn has_returned_rows(&self) -> bool {
        self.taken > 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a record that the topology has written to a topic.
    pub(super) fn add(&mut self, topic: &str, mut record: OwnedRecord) {
        if self.rejects.iter().any(|it| it == topic) {
            return self.reject(&record);
        }
        if self.follows_table && topic == QUERY_RESULT {
            record.key = record.key.as_deref().map(|key| readable_key(key).into_bytes());
        }
        let is_table = self.table_topic.as_ref().is_some_and(|it| it == topic || it.is_empty());
        if !is_table || self.listed.is_some() {
            return self.append(entry_of(topic, record));
        }
        let key = record.key.take().map_or_else(|| vec![0], |key| [&[1], &key[..]].concat());
        let stored = record.value.is_some().then(|| entry_of(topic, record).encode());
        self.table.put(&key, stored.as_deref());
    }

    /// Adds the next rows of the finished table to the answer. Returns whether there were any.
    pub(super) fn list_table(&mut self) -> bool {
        if self.is_full() {
            return false;
        }
        let listed = self.listed.get_or_insert_default();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (key, stored) in self.table.after(listed) {
            let (order, json) = Entry::split(stored).expect("`add` has written it");
            if !self.cutoff.as_ref().is_some_and(|it| it.excludes(order)) {
                let mut row: Row = serde_json::from_slice(json).expect("`add` has written it");
                row.key = key.strip_prefix(&[1_u8]).map(text);
                entries.push(Entry { order: order.to_vec(), row });
            }
            key.clone_into(listed);
            bytes += key.len() + stored.len() + ROW_BYTES;
            if bytes >= LISTED_BYTES_MAX {
                break;
            }
        }
        for mut entry in entries {
            // The JSON value null is read as no value.
            entry.row.value.get_or_insert_default();
            self.append(entry);
        }
        bytes > 0
    }

    fn append(&mut self, entry: Entry) {
        if self.is_full() {
            return;
        }
        if self.mode == Mode::Try {
            self.columns.add(entry.row.value.as_ref().map(|it| it.get().as_bytes()));
        }
        self.count += 1;
        self.bytes += entry.bytes();
        self.entries.push(entry);
        if self.mode != Mode::Changes && self.entries.len() / 2 > self.room() {
            self.choose();
        }
    }

    /// How many more rows the answer can have, besides those that were taken.
    fn room(&self) -> usize {
        self.rows_max - self.taken
    }

    /// Sorts the rows, and drops those that cannot be in the answer.
    fn choose(&mut self) {
        if self.choice != Choice::First {
            self.entries.sort_by(|a, b| (&a.order, a.row.time).cmp(&(&b.order, b.row.time)));
        }
        let excess = self.entries.len().saturating_sub(self.room());
        let start = if self.choice == Choice::Newest { 0 } else { self.entries.len() - excess };
        self.bytes -= self.entries.drain(start..start + excess).map(|it| it.bytes()).sum::<usize>();
        // Up to the limit, all rows are counted for `Answer::rows_omitted`.
        if let (Some(cutoff), Some(last)) = (&mut self.cutoff, self.entries.last())
            && self.count >= self.limit
        {
            cutoff.set(&last.order, Timestamp(last.row.time));
        }
    }

    fn reject(&mut self, record: &OwnedRecord) {
        let shown = |bytes: &[u8]| text(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)]);
        let reason = record.header_text(REASON_HEADER).unwrap_or("it is late").to_owned();
        let origin = record.header_text(ORIGIN_HEADER);
        let value = record.value.as_deref().map(shown);
        // The header of a user's record must not hide it.
        let topic = origin.and_then(|it| it.split('/').next());
        let weight = record.header_text(WEIGHT_HEADER).and_then(|it| it.parse::<i64>().ok());
        if let Some(weight) = weight.filter(|_| topic.is_some_and(is_weighted)) {
            let bytes = ROW_BYTES + reason.len() + value.as_ref().map_or(0, String::len);
            let row = (reason, value);
            let before = self.failing.remove(&row).inspect(|_| self.bytes -= bytes);
            let sum = before.unwrap_or(0).wrapping_add(weight);
            if sum != 0 {
                self.bytes += bytes;
                self.failing.insert(row, sum);
            }
            return;
        }
        let origin = origin.map(str::to_owned);
        let key = record.key.as_deref().map(shown);
        // A record without a key, or with one that is too large, never becomes a failing row.
        let is_correctable = self.mode == Mode::Answer
            && key.as_ref().is_some_and(|it| it.len() < SHOWN_BYTES_MAX)
            && topic.is_some_and(|it| self.correctable_topics.contains(it));
        let is_internal = topic.is_some_and(|it| it.starts_with("__"));
        // A group, or an intermediate result of one, may have failed only because of the order of its rows.
        self.needs_order.fetch_or(is_internal && self.has_partials, Ordering::Relaxed);
        let count = value.as_deref().filter(|_| is_internal).and_then(combined_rows);
        let rejected = Rejected { reason, origin, key, value };
        if !is_correctable {
            return self.add_rejected(rejected, count.unwrap_or(1));
        }
        self.correctable.0.push(rejected);
        self.correctable.0.truncate(REJECTED_MAX);
        self.correctable.1 += 1;
    }

    fn add_rejected(&mut self, rejected: Rejected, count: u64) {
        self.rejected_count = self.rejected_count.saturating_add(count);
        if self.rejected.len() < REJECTED_MAX {
            self.rejected.push(rejected);
        }
    }

    /// Rejects the rows of tables that still fail at the end.
    pub(super) fn reject_failing(&mut self) {
        let (records, mut all) = std::mem::take(&mut self.correctable);
        for rejected in records {
            self.add_rejected(rejected, std::mem::take(&mut all));
        }
        for ((reason, value), weight) in std::mem::take(&mut self.failing) {
            if let Ok(count) = u64::try_from(weight) {
                self.add_rejected(Rejected { reason, origin: None, key: None, value }, count);
            }
        }
    }

    /// Whether a part of an answer is ready to be taken.
    pub(super) fn has_part(&self, records: u64) -> bool {
        let is_final = match self.choice {
            Choice::Sorted => false,
            Choice::First => true,
            Choice::Newest => self.rows_max == usize::MAX,
        };
        let is_due = self.bytes >= PART_BYTES || records - self.taken_at >= PART_RECORDS;
        self.mode == Mode::Answer && is_final && is_due && !self.entries.is_empty()
    }

    /// See [`Run::take_rows`](super::Run::take_rows). `records` is the number of all that were read.
    pub(super) fn take_ready(&mut self, records: u64) -> Vec<Row> {
        if self.mode != Mode::Changes {
            if !self.has_part(records) {
                return Vec::new();
            }
            self.choose();
            self.taken += self.entries.len();
            self.taken_at = records;
        }
        self.bytes -= self.entries.iter().map(Entry::bytes).sum::<usize>();
        self.drain_rows()
    }

    fn drain_rows(&mut self) -> Vec<Row> {
        let skipped = self.to_skip.min(self.entries.len());
        self.to_skip -= skipped;
        self.entries.drain(..).skip(skipped).map(|entry| entry.row).collect()
    }

    pub(super) fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    /// The answer, as far as it concerns the outputs.
    pub(super) fn finish(mut self) -> Answer {
        let mut rows_omitted = 0;
        if self.mode != Mode::Changes {
            self.choose();
            rows_omitted = self.count.min(self.limit) - (self.taken + self.entries.len()) as u64;
        }
        Answer {
            rows: self.drain_rows(),
            rows_omitted,
            rejected: self.rejected,
            rejected_count: self.rejected_count,
            columns: self.columns.finish().fields,
            ..Answer::default()
        }
    }
}

fn entry_of(topic: &str, record: OwnedRecord) -> Entry {
    let OwnedRecord { key, value, mut headers, timestamp, .. } = record;
    let mut order = Vec::new();
    let is_query = topic == QUERY_RESULT;
    if is_query {
        let sort = headers.drain(..).rfind(|(name, _)| name == SORT_HEADER);
        order = sort.and_then(|(_, bytes)| bytes).unwrap_or_default();
    }
    let row = Row {
        topic: (!is_query).then(|| topic.to_owned()),
        key: key.as_deref().map(text),
        time: timestamp.map_or(0, |it| it.0),
        headers: headers
            .into_iter()
            .map(|(name, value)| (name, value.as_deref().map(text)))
            .collect(),
        value: value.as_deref().map(json),
    };
    Entry { order, row }
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A value as JSON in one line. One that is not JSON becomes a string.
pub(super) fn json(bytes: &[u8]) -> Box<RawValue> {
    // In JSON, a line can end only between tokens.
    RawValue::from_string(text(bytes).replace(['\n', '\r'], " "))
        .or_else(|_| serde_json::value::to_raw_value(&text(bytes)))
        .expect("a string is JSON")
}
