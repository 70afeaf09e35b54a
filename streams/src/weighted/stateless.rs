//! The steps between operators: maps and shuffles.

use vltava_protocol::record::record::{Header, Headers};

use super::changes::{
    Change, Halt, Weight, latest, read_change, read_part, sum, take_page, write_change, write_part,
};
use crate::buffer::free_if_large;
use crate::format::Raw;
use crate::record::{RawRecord, Record};
use crate::repartition::is_weighted;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, Processor, ProcessorId, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::operator::{Function, Next, Operator};

/// The most bytes of the keys and rows that a step makes from one row. Each counts 64 more.
pub const ROW_BYTES_MAX: usize = 8 << 20;
/// The header with the weight of a failing row, in a query.
pub const WEIGHT_HEADER: &str = "vltava.weight";
/// The size at which the further changes of a key go into another record.
const RECORD_BYTES: usize = 256 << 10;

/// Appends the bytes whose hash selects the task of a key. If it returns false, the changes go to all tasks,
/// after the other changes of their step.
pub type Route = fn(&[u8], &mut Vec<u8>) -> bool;

/// The rows that a step makes from one row.
#[derive(Clone, Default, Debug)]
pub struct Rows {
    /// One record after the other, each with one change.
    records: Vec<u8>,
    weight: Weight,
    size: usize,
}

impl Rows {
    /// Adds a row.
    #[inline]
    pub fn emit(&mut self, key: &[u8], row: &[u8]) {
        self.size += key.len() + row.len() + 64;
        if self.size <= ROW_BYTES_MAX {
            write_part(&[key], &mut self.records);
            write_change(&[row], self.weight, &mut self.records);
        }
    }
}

/// Takes a record with one change from the start of `records`.
#[inline]
pub(super) fn take_record<'a>(records: &mut &'a [u8]) -> Result<&'a [u8], Halt> {
    let all = *records;
    read_part(records)?;
    read_change(records)?;
    Ok(&all[..all.len() - records.len()])
}

impl TaskContext<'_> {
    /// Makes sure that the step is not committed, whatever becomes of the fault.
    pub(super) fn halt(&mut self, node: ProcessorId, halt: Halt) -> Fault {
        let Halt { reason, needs_rebuild } = halt;
        self.task.paged.needs_rebuild |= needs_rebuild && self.task.paged.halt.is_none();
        self.task.paged.halt.get_or_insert_with(|| reason.clone());
        self.task.failures.of_closure(node, reason)
    }

    /// Adds to the count of failing rows. An insertion with a reason is also a dead letter.
    pub(super) fn fail_row(
        &mut self,
        node: ProcessorId,
        letter: &RawRecord<'_>,
        weight: Weight,
        reason: String,
    ) -> Result<(), Fault> {
        let store = self.task.open_failing();
        self.task.add_failing(store, weight);
        if self.task.paged.is_query
            && is_weighted(letter.source.topic.as_str())
            && !reason.is_empty()
        {
            let weight = weight.to_string();
            let mut bytes = Vec::new();
            let header = Header { key: WEIGHT_HEADER.as_bytes(), value: Some(weight.as_bytes()) };
            let letter = RawRecord { headers: Headers::write(&[header], &mut bytes), ..*letter };
            return self.task.fail_part(&letter, node, reason);
        }
        if weight > 0 && !reason.is_empty() {
            self.task.fail_part(letter, node, reason)
        } else {
            Ok(())
        }
    }
}

#[derive(Clone)]
pub(super) struct Map<F> {
    header: Vec<u8>,
    write: F,
    rows: Rows,
}

impl<F> Map<F> {
    pub(super) fn new(header: &[u8], write: F) -> Self {
        Self { header: header.to_vec(), write, rows: Rows::default() }
    }
}

impl<F> Operator<Raw, Raw> for Map<F>
where
    F: FnMut(&[u8], &[u8], &mut Rows) -> Result<(), String> + Function,
{
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        task.open_failing();
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        record: Record<'_, Raw, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let raw = record.raw();
        let node = next.node;
        let rows = &mut self.rows;
        let mut changes = raw.value.unwrap_or_default();
        let key = read_part(&mut changes).map_err(|halt| cx.halt(node, halt))?;
        while !changes.is_empty() {
            let (row, weight) = read_change(&mut changes).map_err(|halt| cx.halt(node, halt))?;
            rows.records.clear();
            rows.records.shrink_to(RECORD_BYTES);
            rows.weight = weight;
            rows.size = 0;
            let failure = (self.write)(key, row, rows).err().or_else(|| {
                let is_too_large = rows.size > ROW_BYTES_MAX;
                is_too_large.then(|| "the rows that are made from it exceed 8 MiB".to_owned())
            });
            if let Some(reason) = failure {
                let letter = [&self.header[..], row].concat();
                cx.fail_row(node, &raw.with(None, Some(&letter)), weight, reason)?;
                continue;
            }
            let mut records = &rows.records[..];
            while !records.is_empty() {
                let value = take_record(&mut records).map_err(|halt| cx.halt(node, halt))?;
                next.process(next.record((Raw, Raw), raw.with(None, Some(value)))?, cx)?;
            }
        }
        Ok(())
    }

    fn free_buffers(&mut self) {
        free_if_large(&mut self.rows.records);
    }
}

/// Writes the sums of a step to a repartition topic. The key of a record is its route.
#[derive(Clone)]
pub(super) struct Shuffle {
    topic: String,
    route: Route,
    queue: usize,
    output: Option<OutputId>,
}

impl Shuffle {
    pub(super) fn new(topic: &str, route: Route) -> Self {
        Self { topic: topic.to_owned(), route, queue: 0, output: None }
    }

    fn send(&self, cx: &mut TaskContext<'_>) -> Result<(), Halt> {
        let output = self.output.expect("`init` has opened it");
        let queue = cx.task.deferred.take(self.queue);
        let all = sum(&queue)?;
        let mut route = Vec::new();
        let mut value = Vec::new();
        let mut broadcasts = Vec::new();
        let mut write = |route: Option<&[u8]>, mut changes: &[Change<'_>]| {
            while !changes.is_empty() {
                let page = take_page(&mut changes, cx.task.paged.page_rows, RECORD_BYTES);
                value.clear();
                write_part(&[page[0].key], &mut value);
                for change in page {
                    write_change(&[change.row], change.weight, &mut value);
                }
                let timestamp = latest(page).unwrap_or_default();
                let record = RawRecord { timestamp, ..cx.origin.with(route, Some(&value)) };
                cx.task.begin_record();
                cx.task.write(output, &record).map_err(|cause| {
                    Halt::new(format_args!("a row cannot be written to {}: {cause}", self.topic))
                })?;
            }
            Ok::<(), Halt>(())
        };
        for changes in all.chunk_by(|one, next| one.key == next.key) {
            route.clear();
            if (self.route)(changes[0].key, &mut route) {
                write(Some(&route), changes)?;
            } else {
                broadcasts.push(changes);
            }
        }
        broadcasts.into_iter().try_for_each(|changes| write(None, changes))
    }
}

impl Operator<Raw, Raw> for Shuffle {
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        (self.queue, self.output) = (task.deferred.open(), Some(task.outputs.open(&self.topic)));
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        record: Record<'_, Raw, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        cx.task.trace.note(EffectKind::Combined);
        let record = record.raw().with(Some(&[0]), record.value);
        cx.task.defer(self.queue, &record).map_err(|cause| next.fault(cause))
    }

    fn flush<N: Processor<Raw, Raw>>(
        &mut self,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.send(cx).map_err(|halt| cx.halt(next.node, halt))
    }
}
