//! Removes the rows of tables whose tombstones were compacted away before the task read them.
//!
//! That happens to a task that is further behind than `delete.retention.ms`, after a long pause for example.
//! The topic then has no record of those keys at all. So the task reads the keys of the whole partition,
//! and removes every other row. That gives the table that a new task would read, but no record is processed
//! twice, and other state is kept.
//!
//! **Invariant:** the task reads nothing until the repair is complete. Its position so stays before the
//! removed tombstones, and after a crash the next task starts the repair again.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use vltava_protocol::ids::{Offset, TopicPartition};
use vltava_protocol::record::Records;
use vltava_protocol::record::batch::split_batches;

use crate::log_access::Position;
use crate::log_access::remote::Fetched;
use crate::operators::table::key_of_version;
use crate::permits::Permits;
use crate::runtime::reader::{ReadContext, Reader};
use crate::state::changelog::{global_prefix, store_prefix};
use crate::task::StreamTask;
use crate::topology::{SourceTable, TableKind};

/// How many bytes of the topic are read per turn.
const READ_BYTES: usize = 4 << 20;
/// How many rows are checked per turn.
const ROWS_MAX: usize = 1000;

/// The progress of a repair of the tables that are filled from one partition.
pub(crate) struct TableRepair {
    /// Tombstones before this offset were removed when the repair started.
    dropped: Offset,
    /// The next offset to read; `None` once all keys are known.
    next: Option<Offset>,
    /// Hashes of the keys in the topic. A collision only keeps a row.
    keys: HashSet<u64>,
    hasher: RandomState,
    /// The tables that are left, and the last row that was checked in the last of them.
    tables: Vec<SourceTable>,
    checked: Option<Vec<u8>>,
}

impl TableRepair {
    pub(crate) fn new(tables: Vec<SourceTable>, dropped: Offset) -> Self {
        let (keys, hasher) = Default::default();
        Self { dropped, next: Some(Offset::ZERO), keys, hasher, tables, checked: None }
    }

    /// Does the next part. Returns whether the repair is complete, or `None` if the log cannot be read now.
    pub(crate) fn advance(
        &mut self,
        source: &TopicPartition,
        reader: &mut Reader,
        cx: &ReadContext,
        task: &mut StreamTask,
    ) -> Option<bool> {
        match self.next {
            Some(next) => self.read_keys(reader, next, cx, &mut task.permits)?,
            None => self.remove_rows(source, task),
        }
        Some(self.tables.is_empty())
    }

    fn read_keys(
        &mut self,
        reader: &mut Reader,
        next: Offset,
        cx: &ReadContext,
        permits: &mut Permits,
    ) -> Option<()> {
        let Fetched { view, batches, .. } =
            reader.read(Position::at(next), READ_BYTES, cx).ok()??;
        let end = view.high_watermark.max(self.dropped);
        if batches.is_empty() && (view.log_start_offset..end).contains(&next) {
            return None;
        }
        self.next = Some(next.max(view.log_start_offset));
        batches.iter().try_for_each(|batches| self.add_keys(batches, permits))?;
        // Until the end as of this read: a key whose record was compacted away before has a later one.
        self.next.take_if(|next| *next >= end);
        Some(())
    }

    fn add_keys(&mut self, batches: &Bytes, permits: &mut Permits) -> Option<()> {
        let mut scratch = Vec::new();
        for batch in split_batches(batches) {
            let (header, bytes) = batch.ok()?;
            if !header.attributes.is_control() {
                let payload = permits.payload(&header, &bytes, &mut scratch).ok()?;
                for record in Records::new(&payload, header.record_count) {
                    self.keys.extend(record.ok()?.key.map(|key| self.hasher.hash_one(key)));
                }
            }
            self.next = Some(header.end_offset());
        }
        Some(())
    }

    fn remove_rows(&mut self, source: &TopicPartition, task: &mut StreamTask) {
        let Some(SourceTable { store, kind }) = self.tables.last() else { return };
        let prefix = match kind {
            TableKind::Latest | TableKind::Versioned => store_prefix(store),
            TableKind::Broadcast(_) => global_prefix(store),
        };
        let store = task.state().open(&prefix);
        let rows = match &self.checked {
            Some(checked) => task.state().behind(store, checked),
            None => task.state().starting_at(store, b""),
        };
        let rows: Vec<_> = rows.take(ROWS_MAX).map(|(row, _)| row.to_vec()).collect();
        for row in &rows {
            let key = if *kind == TableKind::Versioned { key_of_version(row) } else { row };
            if self.keys.contains(&self.hasher.hash_one(key)) {
                continue;
            }
            if let TableKind::Broadcast(topic) = kind {
                task.broadcast_tombstone(source, topic, key);
            }
            task.state().put(store, row, None);
            // This drops the copy of the value that is kept for a rollback.
            task.state().begin_record();
        }
        self.checked = rows.into_iter().next_back();
        if self.checked.is_none() {
            self.tables.pop();
        }
    }
}
