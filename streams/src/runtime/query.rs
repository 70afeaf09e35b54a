//! Queries of a pipeline's stores, from outside.
//!
//! The task responds between two turns, and only when all that the response depends on is committed. So
//! no query returns state that could be rolled back, and after reading an output, a client finds at least the
//! state from which it was made. If the task runs on another node, the request is forwarded.

use std::collections::BTreeSet;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName, TopicPartition};
use vltava_protocol::record::partitioner::{librdkafka_partition_of_key, partition_of_key};

use crate::operator_kind::OperatorKind;
use crate::operators::{Held, window_rows, windows_between};
use crate::repartition::is_repartition;
use crate::runtime::blocking::{repeat, wait};
use crate::runtime::pipeline::Pipeline;
pub use crate::runtime::store_request::ROWS_MAX;
use crate::runtime::store_request::{
    ForwardedRequest, PAGE_AND_NEXT, PendingRequest, RowRange, StoreReply, StoreRequest, decode,
    forwarded, limited,
};
use crate::state::changelog::{global_prefix, name_of, store_prefix};

/// How long to wait for a response: a task may be replaying its changelog.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The value of a key. If the store has several per key, that of one window or one version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Kept {
    /// The key's bytes.
    pub key: Vec<u8>,
    /// The start of the window or version, if there are several per key.
    pub start: Option<Timestamp>,
    /// The value's bytes.
    pub value: Vec<u8>,
}

/// The response to a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answered {
    /// Sorted by key and start, at most [`ROWS_MAX`].
    pub kept: Vec<Kept>,
    /// The response reflects all records before these offsets.
    pub positions: Vec<(TopicPartition, Offset)>,
    /// Whether a [paged](StoreReader::paged) query has left out rows: later keys, or older values of a key.
    pub is_cut: bool,
}

/// Why a query failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// There is no store of this name with values by key.
    #[error("the pipeline has no store called {0:?} with a value for each key")]
    NoStore(String),
    /// The store has several values per key, and ranges of keys are not supported.
    #[error("{0:?} has several values for each key: ask for a single key")]
    NoRange(String),
    /// There is no store of this name.
    #[error("the pipeline has no store called {0:?}")]
    Nothing(String),
    /// The task has rejected the request.
    #[error("{0}")]
    Rejected(String),
    /// No task has responded in time, here or on another node.
    #[error("the task with this store did not respond in time")]
    Unanswered,
}

/// Reads a store of a pipeline. See [`Pipeline::store`].
#[derive(Clone, Debug)]
pub struct StoreReader<'p> {
    pipeline: &'p Pipeline,
    name: String,
    /// The first input topic of the tasks with this store.
    source: TopicName,
    prefix: Vec<u8>,
    has_several: bool,
    format: &'static str,
    /// The limit of its requests.
    limit: usize,
}

impl Pipeline {
    /// Opens a store for reading.
    ///
    /// Each query blocks until its response is committed, and may wait for another node, so do not call it on
    /// an async worker.
    pub fn store(&self, name: &str) -> Result<StoreReader<'_>, QueryError> {
        let no_store = || QueryError::NoStore(name.to_owned());
        let (node, source) = self.program().store(name).ok_or_else(no_store)?;
        let has_several = match node.operator {
            OperatorKind::Window | OperatorKind::Sessions | OperatorKind::VersionedTable => true,
            OperatorKind::Aggregate
            | OperatorKind::CallKeyed
            | OperatorKind::Cogroup
            | OperatorKind::GlobalTable
            | OperatorKind::Process
            | OperatorKind::Table => false,
            _ => return Err(no_store()),
        };
        let prefix = match node.operator {
            OperatorKind::GlobalTable => global_prefix(name),
            _ => store_prefix(name),
        };
        let format = match node.operator {
            OperatorKind::CallKeyed => "json",
            _ => node.formats.map_or("raw", |formats| formats.1),
        };
        Ok(StoreReader {
            pipeline: self,
            name: name.to_owned(),
            source,
            prefix,
            has_several,
            format,
            limit: ROWS_MAX,
        })
    }

    /// Responds to a request that the same pipeline has [forwarded](crate::log_access::LogAccess::ask) from
    /// another node. `None` if the task does not run here. Blocks like a query.
    pub fn answer(&self, question: &str) -> Option<String> {
        let ForwardedRequest { topic, partition, request } = decode(question)?;
        let tp = TopicPartition::new(TopicName::new(&topic), PartitionIndex(partition));
        let reply = self.ask_here(&tp, request, Instant::now() + TIMEOUT)?;
        Some(serde_json::to_string(&reply).expect("texts and numbers are JSON"))
    }

    /// Removes a store that the program does not use, because it belongs to another version or has another
    /// shape now. Restarts the tasks that have stopped because of it. Blocks like a query.
    pub fn forget(&self, store: &str) -> Result<(), QueryError> {
        let mut was_there = false;
        for source in self.program().first_topics() {
            for partition in (0..self.partitions(&source)).map(PartitionIndex) {
                let tp = TopicPartition::new(source.clone(), partition);
                let reply = self.ask_anywhere(&tp, &StoreRequest::Forget(store.to_owned()))?;
                if let Some(reason) = reply.rejection {
                    return Err(QueryError::Rejected(reason));
                }
                was_there |= !reply.rows.is_empty();
            }
        }
        was_there.then_some(()).ok_or_else(|| QueryError::Nothing(store.to_owned()))
    }

    /// Fails an event that waits for a worker, instead of sending it again. It goes to the dead letters if
    /// the pipeline has any, and is dropped otherwise, even with [`OnFault::Stop`](crate::OnFault::Stop).
    /// That happens at its turn: after the earlier events of its key, and not during an outage. If a call
    /// with the event is in progress and succeeds, its results count.
    ///
    /// Restarts the tasks on the event's node if its own has stopped. Blocks like a query.
    pub fn skip(&self, id: &str) -> Result<(), QueryError> {
        let task_of = |source: TopicName| {
            let log = self.access().topic(&self.program().changelog_of(&source))?;
            let rest = id.strip_prefix(&format!("{}-", log.id))?;
            let partition = rest.split_once('-')?.0.parse().ok()?;
            let exists = (0..log.partitions).contains(&partition);
            exists.then(|| TopicPartition::new(source, PartitionIndex(partition)))
        };
        let unknown = || QueryError::Rejected(format!("{id:?} is not an event of this pipeline"));
        let tp = self.program().first_topics().into_iter().find_map(task_of).ok_or_else(unknown)?;
        let reply = self.ask_anywhere(&tp, &StoreRequest::Skip(id.to_owned()))?;
        reply.rejection.map_or(Ok(()), |reason| Err(QueryError::Rejected(reason)))
    }

    pub(super) fn ask_here(
        &self,
        tp: &TopicPartition,
        request: StoreRequest,
        end: Instant,
    ) -> Option<StoreReply> {
        if let StoreRequest::Written { sink, end } = &request {
            return self.ask_sink(sink, tp, *end);
        }
        let (reply, replied) = sync_channel(1);
        let may_restart = matches!(request, StoreRequest::Forget(_) | StoreRequest::Skip(_));
        if !self.ask(tp, PendingRequest { request, reply }) {
            return None;
        }
        // A task that loses its leadership drops the request.
        let reply = replied.recv_timeout(end.saturating_duration_since(Instant::now())).ok()?;
        if may_restart && !reply.rows.is_empty() {
            self.try_again();
        }
        Some(reply)
    }

    /// Sends a request to the task of a partition, on whichever node it runs.
    pub(super) fn ask_anywhere(
        &self,
        tp: &TopicPartition,
        request: &StoreRequest,
    ) -> Result<StoreReply, QueryError> {
        let end = Instant::now() + TIMEOUT;
        // The leader may be changing.
        repeat(end, || self.ask_once(tp, request, end)).ok_or(QueryError::Unanswered)
    }

    /// Like [`Self::ask_anywhere`], but with a single attempt.
    pub(super) fn ask_once(
        &self,
        tp: &TopicPartition,
        request: &StoreRequest,
        end: Instant,
    ) -> Option<StoreReply> {
        self.ask_here(tp, request.clone(), end).or_else(|| {
            let led = match request {
                StoreRequest::Written { .. } => tp.clone(),
                _ => {
                    TopicPartition::new(name_of(&self.program().namespace, &tp.topic), tp.partition)
                }
            };
            let mut ticket = self.access().ask(self.name(), &led, &forwarded(tp, request.clone()));
            decode(&wait(&mut *ticket, end)?.ok()?)
        })
    }
}

impl StoreReader<'_> {
    /// Also limits responses by size: each ends with the row at which its keys and values reach 256 KiB.
    /// [`Answered::is_cut`] tells whether there are more rows.
    #[must_use]
    pub fn paged(self) -> Self {
        Self { limit: PAGE_AND_NEXT, ..self }
    }

    /// The name of the values' format.
    pub fn format(&self) -> &'static str {
        self.format
    }

    /// The value of a key. In a windowed store, those of all open windows.
    pub fn get(&self, key: &[u8]) -> Result<Answered, QueryError> {
        let (first, last) = if self.has_several {
            window_rows(&self.prefix, key)
        } else {
            let row = [&self.prefix, key].concat();
            (row.clone(), row)
        };
        self.of_key(key, &RowRange { first, last, limit: self.limit, from_end: true })
    }

    /// The value of a key at a time. If there are several, the one with the latest start at or before it.
    pub fn get_at(&self, key: &[u8], time: Timestamp) -> Result<Answered, QueryError> {
        if !self.has_several {
            return self.get(key);
        }
        let (first, last) = windows_between(&self.prefix, key, Timestamp(i64::MIN), time);
        self.of_key(key, &RowRange { first, last, limit: 1, from_end: true })
    }

    /// The values of the keys from `from` to `to`, both inclusive, or to the end. If the response has
    /// [`ROWS_MAX`] rows or is cut, continue after the last key.
    pub fn range(&self, from: &[u8], to: Option<&[u8]>) -> Result<Answered, QueryError> {
        if self.has_several {
            return Err(QueryError::NoRange(self.name.clone()));
        }
        let last = to.map_or_else(|| self.end(), |to| [&self.prefix, to].concat());
        let first = [&self.prefix, from].concat();
        let rows = RowRange { first, last, limit: self.limit, from_end: false };
        let mut found = StoreReply::default();
        for partition in 0..self.pipeline.partitions(&self.source) {
            let tp = TopicPartition::new(self.source.clone(), PartitionIndex(partition));
            let part = self.pipeline.ask_anywhere(&tp, &StoreRequest::Rows(rows.clone()))?;
            found.rows.extend(part.rows.into_iter().filter(|row| row.0.starts_with(&self.prefix)));
            found.positions.extend(part.positions);
            // Each task has a copy of a global table.
            found.rows.sort_unstable_by(|one, other| one.0.cmp(&other.0));
            found.rows.dedup_by(|one, other| one.0 == other.0);
            found.rows = limited(found.rows.into_iter(), self.limit).0;
        }
        Ok(self.read(found, &rows))
    }

    /// A key after the store's last row. If a row has this key, it belongs to another store and is skipped.
    fn end(&self) -> Vec<u8> {
        let (last, name) = self.prefix.split_last().expect("it has a tag");
        [name, &[last + 1]].concat()
    }

    /// Tries the partition chosen by Kafka's default partitioner, then the one chosen by librdkafka's, then
    /// all others, because only the producer knows which one it used.
    fn of_key(&self, key: &[u8], rows: &RowRange) -> Result<Answered, QueryError> {
        let count = self.pipeline.partitions(&self.source).max(1);
        let mut likely = vec![partition_of_key(key, count)];
        // The pipeline places its own records by Kafka's default partitioner, and each task has the global
        // tables.
        if !is_repartition(&self.source) && self.prefix != global_prefix(&self.name) {
            likely.push(librdkafka_partition_of_key(key, count));
            likely.extend((0..count).map(PartitionIndex));
        }
        let request = StoreRequest::Rows(rows.clone());
        let mut nothing = Answered { kept: Vec::new(), positions: Vec::new(), is_cut: false };
        let mut tried = BTreeSet::new();
        let mut have_all_responded = true;
        for partition in likely.into_iter().filter(|partition| tried.insert(*partition)) {
            let tp = TopicPartition::new(self.source.clone(), partition);
            match self.pipeline.ask_anywhere(&tp, &request).map(|reply| self.read(reply, rows)) {
                Ok(found) if found.is_cut || !found.kept.is_empty() => return Ok(found),
                Ok(found) => nothing.positions.extend(found.positions),
                Err(_) => have_all_responded = false,
            }
        }
        have_all_responded.then_some(nothing).ok_or(QueryError::Unanswered)
    }

    fn read(&self, mut reply: StoreReply, range: &RowRange) -> Answered {
        if range.from_end {
            reply.rows.reverse();
        }
        let (mut rows, is_cut) = limited(reply.rows.into_iter(), range.limit);
        if is_cut {
            rows.pop();
        }
        if range.from_end {
            rows.reverse();
        }
        let kept = rows.into_iter().filter_map(|(row, value)| self.kept(&row, value));
        let position = |(topic, partition, offset): (String, i32, i64)| {
            let tp = TopicPartition::new(TopicName::new(&topic), PartitionIndex(partition));
            (tp, Offset(offset))
        };
        let positions = reply.positions.into_iter().map(position).collect();
        Answered { kept: kept.collect(), positions, is_cut }
    }

    fn kept(&self, row: &[u8], value: Vec<u8>) -> Option<Kept> {
        let row = row.strip_prefix(&self.prefix[..])?;
        if !self.has_several {
            return Some(Kept { key: row.to_vec(), start: None, value });
        }
        let (length, row) = row.split_first_chunk()?;
        let (key, start) = row.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        let start = start.first_chunk().map(|start| crate::state::timers::from_ordered(*start));
        let value = Held::decode(&value)?.value?.into_vec();
        Some(Kept { key: key.to_vec(), start: start.map(Timestamp), value })
    }
}
