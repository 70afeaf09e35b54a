//! The clients, everything that was acknowledged to them, and the checker.
//!
//! - A record that is intact on any disk is readable at its offset, or `vltava log dump` prints it from an
//!   abandoned replica or from a directory that was moved aside.
//! - A record is unreadable only if an accepted plan has named it, or if a bit of its own batch was flipped.
//!   The exception is a record behind a [`Barrier`], which `vltava log dump` must print from that segment.
//! - No offset has two different records.
//! - A committed offset is lost only by a plan for `__consumer_offsets`.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};
use kafka_protocol::protocol::StrBytes;

use super::nodes::{Nodes, segments};
use super::schedule::NODES;
use crate::harness::{RawBatch, RawClient, Tested, batch, eventually, members, now_ms, requests};

pub(super) const VALUE_PREFIX: &str = "value number ";
/// The topics, by their number of replicas. That is also their number of partitions, so that only some nodes
/// have a last copy.
const TOPICS: [&str; NODES] = ["one", "two", "three"];
const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The offset that each group commits, once.
const COMMITTED: i64 = 1;
/// The records of each partition before the first fault.
const FIRST_RECORDS: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for something that the faults may have made impossible.
const PATIENCE: Duration = Duration::from_secs(10);
/// Where the magic byte of a batch is. A node changes nothing from there on.
const MAGIC_AT: usize = 16;
/// Where the leader epoch of a batch is. It ends at the magic byte.
const EPOCH_AT: usize = 12;
/// The fields that lead from a batch to the next one: its length, its magic byte and its offset delta.
const BLOCKING_FIELDS: [Range<usize>; 3] = [8..12, 16..17, 23..27];
/// Where the first batch of a segment is.
const FIRST_BATCH_AT: usize = 64;
/// The first batch that begins this far after an entry of a segment's index gets the next entry.
const INDEX_INTERVAL_BYTES: usize = 4096;

/// A batch with a flip in one of the [`BLOCKING_FIELDS`]. Unless a replica has it intact, fetches of the next
/// batches fail, up to the next entry of the index.
struct Barrier {
    segment: PathBuf,
    /// Its bytes before the flip.
    batch: Vec<u8>,
    /// Where the blocked batches begin, including those that are written later.
    blocked: Range<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Partition {
    topic: &'static str,
    index: i32,
}

impl Partition {
    fn name(self) -> String {
        format!("{}-{}", self.topic, self.index)
    }

    fn connect_to_leader(self, bootstrap: &str) -> Tested<RawClient> {
        let metadata = connect(bootstrap)?.call(12, &requests::metadata_request(&[self.topic]))?;
        let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        let leader = partitions.find(|it| it.partition_index == self.index).map(|it| it.leader_id);
        let broker = metadata.brokers.iter().find(|it| Some(it.node_id) == leader);
        let broker = broker.ok_or("it has no leader")?;
        connect(&format!("{}:{}", &*broker.host, broker.port))
    }

    /// Returns the offset of the batch.
    fn produce(self, bootstrap: &str, batch: Bytes) -> Tested<i64> {
        let request = requests::produce_request(self.topic, self.index, -1, batch);
        let response =
            self.connect_to_leader(bootstrap)?.call(requests::PRODUCE_VERSION, &request)?;
        let result = &response.responses[0].partition_responses[0];
        match result.error_code {
            0 => Ok(result.base_offset),
            code => Err(format!("error {code}").into()),
        }
    }
}

/// An acknowledged record, alone in its batch.
#[expect(clippy::struct_excessive_bools, reason = "these facts are independent of each other")]
struct Record {
    partition: Partition,
    offset: i64,
    value: String,
    batch: Bytes,
    /// Whether an accepted plan has given it up.
    is_in_plan: bool,
    /// Whether an accepted plan has said that an uncommitted record may have its offset.
    is_replaceable: bool,
    /// Whether a bit was flipped in one of its copies.
    is_flipped: bool,
    /// Whether a fault has taken its last intact copy.
    is_destroyed: bool,
}

impl Record {
    fn name(&self) -> String {
        format!("{:?} at offset {} of {}", self.value, self.offset, self.partition.name())
    }

    /// Whether a segment has it intact. This does not depend on the product's readers.
    fn is_in(&self, segment: &[u8]) -> bool {
        let start = [&self.offset.to_be_bytes()[..], &self.batch[8..12]].concat();
        memchr::memmem::find_iter(segment, &self.batch[MAGIC_AT..])
            .any(|at| at >= MAGIC_AT && segment[at - MAGIC_AT..].starts_with(&start))
    }

    /// The value that a consumer gets at its offset. Later batches may be damaged.
    fn fetch(&self, leader: &mut RawClient) -> Option<Vec<u8>> {
        let mut request = requests::fetch_request(self.partition.topic, self.offset);
        request.topics[0].partitions[0].partition = self.partition.index;
        let bytes = requests::fetch_with(leader, &request).ok()?.records?;
        let size = u32::from_be_bytes(bytes.get(8..12)?.try_into().ok()?) as usize + 12;
        let first = batch::split(&bytes.slice(..size.min(bytes.len()))).ok()?.pop()?;
        let record = first.records().ok()?.pop()?;
        record.value.filter(|_| first.base_offset == self.offset)
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    partitions: Vec<Partition>,
    records: Vec<Record>,
    barriers: Vec<Barrier>,
    /// The groups whose commit was acknowledged.
    groups: Vec<String>,
    /// Counts all writes, so that each has its own value or group.
    attempts: usize,
}

impl Ledger {
    /// Creates the topics, and writes the first records and offsets.
    pub(super) fn fill(nodes: &mut Nodes, replicas_min: usize) -> Tested<Self> {
        let mut ledger = Self::default();
        let bootstrap = nodes.bootstrap()?;
        for count in replicas_min..=NODES {
            let topic = TOPICS[count - 1];
            let options = format!("--partitions {count} --replication-factor {count}");
            let created = nodes.run(1, &format!("vltava topic create {topic} {options}"))?;
            if !created.status.success() {
                return Err(created.stderr.into());
            }
            nodes.cluster.await_in_sync(topic, count)?;
            ledger.partitions.extend((0..count as i32).map(|index| Partition { topic, index }));
        }
        nodes.cluster.await_coordinators()?;
        nodes.cluster.await_in_sync(OFFSETS_TOPIC, NODES)?;
        for partition in ledger.partitions.repeat(FIRST_RECORDS) {
            eventually("a first record", || Ok(ledger.write(&bootstrap, partition)?.is_none()))?;
        }
        for _ in 0..NODES {
            eventually("a first commit", || Ok(ledger.commit(&bootstrap).is_ok()))?;
        }
        if ledger.count_copies(nodes).contains(&0) {
            return Err("the checker does not find an acknowledged record on the disks".into());
        }
        Ok(ledger)
    }

    /// Writes to each partition and commits an offset, as far as the nodes that are left allow.
    pub(super) fn write_what_is_possible(&mut self, nodes: &mut Nodes) -> Tested {
        let mut pending = self.partitions.clone();
        wait_briefly(|| {
            let bootstrap = nodes.bootstrap()?;
            for partition in std::mem::take(&mut pending) {
                let has_failed = self.write(&bootstrap, partition)?.is_some();
                // Only three replicas are likely to elect another leader.
                if has_failed && partition.topic == TOPICS[NODES - 1] {
                    pending.push(partition);
                }
            }
            Ok(pending.is_empty() || nodes.ready()?.len() <= NODES / 2)
        })?;
        let has_committed = self.commit(&nodes.bootstrap()?).is_ok();
        nodes.note(&format!("{}; commit acknowledged: {has_committed}", self.summary()));
        Ok(())
    }

    /// Writes a record, and returns the reason if it is not acknowledged.
    ///
    /// Errors: it gets the offset of another record.
    fn write(&mut self, bootstrap: &str, partition: Partition) -> Tested<Option<String>> {
        self.attempts += 1;
        let value = format!("{VALUE_PREFIX}{}.", self.attempts);
        let batch = RawBatch::of_value(&value, now_ms()).encode();
        let offset = match partition.produce(bootstrap, batch.clone()) {
            Ok(offset) => offset,
            Err(failed) => return Ok(Some(failed.message().unwrap_or_default().to_owned())),
        };
        let is_there = |it: &&Record| it.partition == partition && it.offset == offset;
        if let Some(earlier) = self.records.iter().find(is_there) {
            return Err(format!("{value:?} got the offset of {}", earlier.name()).into());
        }
        self.records.push(Record {
            partition,
            offset,
            value,
            batch,
            is_in_plan: false,
            is_replaceable: false,
            is_flipped: false,
            is_destroyed: false,
        });
        Ok(None)
    }

    /// Commits an offset of a new group. A later commit of the same group would hide a loss.
    fn commit(&mut self, bootstrap: &str) -> Tested {
        self.attempts += 1;
        let group = format!("group-{}", self.attempts);
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(COMMITTED);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(requests::topic_name(TOPICS[NODES - 1]))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(StrBytes::from_string(group.clone())))
            .with_topics(vec![topic]);
        let response = requests::coordinator(bootstrap, &group)?.call(4, &request)?;
        let code = response.topics[0].partitions[0].error_code;
        if code != 0 {
            return Err(format!("error {code}").into());
        }
        self.groups.push(group);
        Ok(())
    }

    /// The number of intact copies of each record, on all disks.
    pub(super) fn count_copies(&self, nodes: &Nodes) -> Vec<usize> {
        let segments = read_all(&nodes.all_segments());
        let count = |record: &Record| segments.iter().filter(|it| record.is_in(it)).count();
        self.records.iter().map(count).collect()
    }

    /// Notes which records a fault has hit, given [their copies](Self::count_copies) just before it. Any
    /// copy that disappears at another time was deleted by the product.
    pub(super) fn note_destroyed(&mut self, nodes: &Nodes, before: &[usize], is_flip: bool) {
        let after = self.count_copies(nodes);
        for ((record, before), after) in self.records.iter_mut().zip(before).zip(after) {
            record.is_flipped |= is_flip && after < *before;
            record.is_destroyed |= after == 0 && *before > 0;
        }
    }

    /// Notes a flip at `at` in a file if it has hit the epoch of a record, which its copies do not show.
    pub(super) fn note_flipped_epoch(&mut self, file: &[u8], at: usize, copies: &[usize]) {
        for (record, copies) in self.records.iter_mut().zip(copies) {
            let starts = (EPOCH_AT..MAGIC_AT).filter_map(|within| at.checked_sub(within));
            let mut batches = starts.filter_map(|it| file.get(it..it + record.batch.len()));
            let is_hit = batches.any(|batch| record.is_in(batch));
            record.is_flipped |= is_hit;
            record.is_destroyed |= is_hit && *copies == 1;
        }
    }

    /// Notes a flip at `at` in a segment that had these `bytes`, if it has made a [`Barrier`].
    pub(super) fn note_flipped_header(&mut self, segment: &Path, bytes: &[u8], at: usize) {
        let mut start = FIRST_BATCH_AT;
        let mut entry = FIRST_BATCH_AT;
        while start <= at
            && let Some(length) = bytes.get(start + 8..).and_then(<[u8]>::first_chunk::<4>)
        {
            if start - entry >= INDEX_INTERVAL_BYTES {
                entry = start;
            }
            let end = start + EPOCH_AT + u32::from_be_bytes(*length) as usize;
            if at < end && BLOCKING_FIELDS.iter().any(|field| field.contains(&(at - start))) {
                self.barriers.push(Barrier {
                    segment: segment.to_owned(),
                    batch: bytes[start..end.min(bytes.len())].to_vec(),
                    blocked: end..entry + INDEX_INTERVAL_BYTES,
                });
            }
            start = end;
        }
    }

    /// The segments in which a record is behind a [`Barrier`] that no replica can repair.
    fn blocking_segments(&self, nodes: &Nodes, record: &Record) -> Vec<PathBuf> {
        let used = read_all(&nodes.used_segments());
        let blocks = |Barrier { segment, batch, blocked }: &&Barrier| {
            let bytes = std::fs::read(segment).unwrap_or_default();
            let end = bytes.len().min(blocked.end + record.batch.len() - 1);
            bytes.get(blocked.start..end).is_some_and(|it| record.is_in(it))
                && used.iter().all(|it| memchr::memmem::find(it, batch).is_none())
        };
        self.barriers.iter().filter(blocks).map(|it| it.segment.clone()).collect()
    }

    /// Notes that a plan has given up what a partition, such as `two-0`, has so far from an offset on.
    pub(super) fn accept_loss(&mut self, partition: &str, from: i64) {
        if partition.starts_with(OFFSETS_TOPIC) {
            self.groups.clear();
        }
        for record in &mut self.records {
            record.is_in_plan |= record.partition.name() == partition && record.offset >= from;
        }
    }

    /// Notes that a plan has kept records from an offset on that were not known to be committed.
    pub(super) fn accept_replacement(&mut self, partition: &str, from: i64) {
        for record in &mut self.records {
            record.is_replaceable |= record.partition.name() == partition && record.offset >= from;
        }
    }

    /// The partition of a replica's directory. One without any of the records counts as an internal one.
    pub(super) fn partition_in(&self, replica: &Path) -> String {
        let segments = read_all(&segments(replica));
        let found = self.records.iter().find(|record| segments.iter().any(|it| record.is_in(it)));
        found.map_or_else(|| OFFSETS_TOPIC.to_owned(), |record| record.partition.name())
    }

    /// The first rule that the cluster does not meet yet. A repair or the operator may still change that.
    ///
    /// Errors: an offset has two records, or a committed offset is lost.
    pub(super) fn objection(&mut self, nodes: &mut Nodes) -> Tested<Option<String>> {
        let bootstrap = nodes.bootstrap()?;
        for partition in self.partitions.clone() {
            if let Some(reason) = self.write(&bootstrap, partition)? {
                return Ok(Some(format!("{} accepts no record: {reason}", partition.name())));
            }
        }
        for group in &self.groups {
            match members::committed_offset(&bootstrap, group, TOPICS[NODES - 1]) {
                Ok(COMMITTED) => {}
                Ok(other) => return Err(format!("the offset of {group} is now {other}").into()),
                Err(failed) => return Ok(Some(format!("{group} has no coordinator: {failed:?}"))),
            }
        }
        let unreadable = self.unreadable(&bootstrap)?;
        let kept = if unreadable.is_empty() {
            String::new()
        } else {
            nodes.dump(&nodes.kept_segments())?
        };
        for record in unreadable {
            let blocking = self.blocking_segments(nodes, record);
            let is_blocked = !blocking.is_empty();
            let dump = if is_blocked { nodes.dump(&blocking)? } else { kept.clone() };
            let start = format!("offset {} ", record.offset);
            let mut lines = dump.lines().map(str::trim_start);
            let is_dumped = lines.any(|it| it.starts_with(&start) && it.contains(&record.value));
            if !record.is_in_plan && !record.is_replaceable && !record.is_flipped && !is_blocked {
                return Ok(Some(format!("{} is unreadable, and was in no plan", record.name())));
            }
            if !record.is_destroyed && !is_dumped {
                let name = record.name();
                return Ok(Some(format!(
                    "{name} survived the faults, but no reader or dump has it"
                )));
            }
        }
        Ok(None)
    }

    fn unreadable(&self, bootstrap: &str) -> Tested<Vec<&Record>> {
        let mut unreadable = Vec::new();
        for partition in &self.partitions {
            let mut leader = partition.connect_to_leader(bootstrap).ok();
            for record in self.records.iter().filter(|it| it.partition == *partition) {
                match leader.as_mut().and_then(|leader| record.fetch(leader)) {
                    None => unreadable.push(record),
                    Some(value) if value == record.value.as_bytes() => {}
                    Some(_) if record.is_replaceable => unreadable.push(record),
                    Some(other) => {
                        let other = String::from_utf8_lossy(&other);
                        return Err(format!("{other:?} has replaced {}", record.name()).into());
                    }
                }
            }
        }
        Ok(unreadable)
    }

    pub(super) fn summary(&self) -> String {
        let in_plans = self.records.iter().filter(|it| it.is_in_plan).count();
        let destroyed = self.records.iter().filter(|it| it.is_destroyed).count();
        let all = self.records.len();
        format!("records: {all} acknowledged, {in_plans} in plans, {destroyed} destroyed by faults")
    }
}

/// Waits for a condition that may never hold. Giving up changes the history, but fails no check.
pub(super) fn wait_briefly(mut holds: impl FnMut() -> Tested<bool>) -> Tested {
    let begun = Instant::now();
    eventually("a brief wait ends", || Ok(holds()? || begun.elapsed() >= PATIENCE))
}

fn connect(bootstrap: &str) -> Tested<RawClient> {
    let client = RawClient::connect(bootstrap)?;
    client.stream().set_read_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(client)
}

fn read_all(paths: &[PathBuf]) -> Vec<Vec<u8>> {
    paths.iter().filter_map(|path| std::fs::read(path).ok()).collect()
}
