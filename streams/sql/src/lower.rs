//! Turns a bound statement into the operators of a topology.
//!
//! All steps without state between two operators with state become one `flat_map`. It reads a record once,
//! and writes only the columns that are needed after it. A record that fails is rolled back, and goes to the
//! topic for errors.
//!
//! The branches of a union stay apart until they are repartitioned or written. So their topics need not have
//! the same number of partitions.

mod aggregate;
mod bytes;
mod declared;
mod direct;
mod distinct;
mod encoded;
mod join;
mod keyed;
mod keys;
mod originals;
mod output;
mod pattern;
mod reader;
mod shared;
mod special;
mod spelling;
mod top;
mod totals;
mod weighted;
mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use vltava_streams::{
    BoxedStream, Emitter, OnFault, Raw, RawRecord, Reject, Side, Timestamp, Topology, fail_record,
    raw,
};

use crate::error::Span;
use crate::expr::Program;
use crate::plan::options::FOREVER;
use crate::plan::shorten;
use crate::plan::tree::{JoinMethod, Keyed, Node, Op, Reading, Slot, Slots, Source, Store, Tree};
use crate::value::{Arena, Failure, Fields, Value, with_arena};
use bytes::RowFormat;
pub(crate) use bytes::{DROPPED_ROWS, combined_rows, limit_key, readable_key, topic_key};
pub(crate) use direct::Direct;
use encoded::{Context, Projections};
use keyed::NullKeys;
use keys::key_version;
pub use output::SORT_HEADER;
use output::Sieve;
pub(crate) use output::{constant_rows, timestamp};
use reader::{Layout, Parts, Reader, needed_fields};
pub(crate) use shared::share;
use shared::{Fork, Occurrence};

/// The header with which a step reports a failure to the operator after it.
const FAILED_HEADER: &str = "vltava.failed";
/// The shape of a repartition topic with weighted rows.
pub(crate) const WEIGHTED_SHUFFLE: &str = "weighted repartition";
/// The most bytes of the rows that a step makes from one record.
const EMITTED_BYTES_MAX: usize = 64 << 20;
/// Longer versions of stores end with a hash.
const VERSION_BYTES_MAX: usize = 500;

/// A store of a statement. Another statement can continue with its state if name and shape are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreShape {
    /// Its name in the topology, such as `group-by-orders.customer`.
    pub name: String,
    /// What its content means: sources, keys, windows and stored columns.
    pub shape: String,
    /// The aggregates in it, such as `sum(orders.total)`. One that is added starts empty, and the others
    /// continue.
    pub aggregates: Vec<String>,
    /// For each of them, a text that distinguishes it from others that would be stored under the same one.
    /// A store of weighted rows has such a text for each column.
    pub exact_texts: Vec<String>,
    /// The conditions on streams that its records have passed. If they change, the state continues, but rests
    /// on the old ones. Those on the rows of tables are part of the shape.
    pub filters: Vec<String>,
}

/// The result of lowering.
pub(crate) struct Lowered {
    pub(crate) topology: Topology,
    pub(crate) stores: Vec<StoreShape>,
    pub(crate) occurrences: Vec<Occurrence>,
    pub(crate) needs_order: bool,
    pub(crate) has_partials: bool,
    /// See [`Lowering::growing`].
    pub(crate) growing: BTreeMap<String, Vec<String>>,
}

type Records = BoxedStream<Raw, Raw>;

/// A stream of records, and how the next operator gets rows from them.
struct Branch {
    records: Records,
    reader: Reader,
    is_table: bool,
    /// Whether the operator before it keeps its change if a row fails. Otherwise a group whose result cannot
    /// be computed for a moment would lose a record.
    is_settled: bool,
    /// Whether a worker has made the records in the same task, so that no store can follow.
    is_after_worker: bool,
    /// For the last step of a query that sorts a stream.
    sieve: Option<Sieve>,
}

/// What a step writes a record from.
#[derive(Clone, Copy)]
struct Row<'a> {
    /// `None` if the row of a table is deleted.
    slots: Option<&'a [Value<'a>]>,
    record: &'a RawRecord<'a>,
    /// See [`Reader::exact_key`].
    exact_key: Option<&'a str>,
    arena: &'a Arena,
}

/// Writes the records for a row. If it fails, it has written none.
type Write = Arc<dyn Fn(Row<'_>, &mut Emitter) -> Result<(), Failure> + Send + Sync>;

#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
struct Lowering<'t> {
    tree: &'t Tree,
    app: &'t Topology,
    stores: Vec<StoreShape>,
    /// The columns in all rows, by their hash.
    texts: BTreeMap<u32, String>,
    /// Whether the records of the current node get their time from a later one.
    is_before_timed: bool,
    /// Whether the steps of the current node read the timestamps of its records.
    reads_time: bool,
    /// Whether the result of an operator so far can depend on the order of the records of a stream.
    needs_order: bool,
    /// Whether a group over a stream gets partial states.
    has_partials: bool,
    /// For each stream, the stores that can keep a weighted row for each of its records forever.
    growing: BTreeMap<String, Vec<String>>,
    /// The sources so far that could be shared, and whether the current node is an input of a repeated one.
    occurrences: Vec<Occurrence>,
    is_in_repetition: bool,
    /// The shared sources so far, by their first slots.
    forks: BTreeMap<Slot, Fork>,
}

pub(crate) fn lower(tree: &Tree, name: &str, target: &str) -> Lowered {
    let options = &tree.options;
    let app = Topology::new(name).on_fault(OnFault::DeadLetter(options.errors.clone()));
    let app = app.start_at(options.start).limits(options.limits);
    let app = tree.uses.keys.iter().fold(app, Topology::seal_dead_letters);
    let (stores, texts, occurrences, forks) = Default::default();
    let mut lowering = Lowering {
        tree,
        app: &app,
        stores,
        texts,
        is_before_timed: false,
        reads_time: false,
        needs_order: false,
        has_partials: false,
        growing: BTreeMap::new(),
        occurrences,
        is_in_repetition: false,
        forks,
    };
    lowering.at(tree.root.span);
    lowering.output(target);
    if let Some((sink, _)) = &tree.uses.database {
        app.sink("database", target, sink.clone());
    }
    let Lowering { stores, texts, occurrences, needs_order, has_partials, growing, .. } = lowering;
    let topology =
        app.rewrite_dead_letters(move |record, key, value| bytes::show(record, &texts, key, value));
    Lowered { topology, stores, occurrences, needs_order, has_partials, growing }
}

impl Lowering<'_> {
    fn at(&self, span: Span) {
        let span = self.tree.uses.views.place(span);
        self.app.at(span.line, span.column);
    }

    /// The rows of a node, with values in the needed slots.
    fn node(&mut self, node: &Node, mut needed: Slots) -> Vec<Branch> {
        let ops = prune(self.tree, &node.ops, &mut needed);
        self.reads_time = ops.iter().any(|(op, _)| matches!(op, Op::Time(_)));
        let mut branches = self.shared_source(node, needed);
        for branch in &mut branches {
            branch.reader.ops.extend(ops.iter().cloned());
        }
        self.at(node.span);
        branches
    }

    fn source(&mut self, node: &Node, needed: Slots) -> Vec<Branch> {
        self.needs_order |= match &*node.source {
            Source::Special { .. } | Source::Dedup { .. } | Source::Top(_) => true,
            Source::Join(join) => !matches!(join.method, JoinMethod::Lookup { .. }),
            _ => false,
        };
        let branch = match &*node.source {
            Source::Nothing => return Vec::new(),
            Source::Union { inputs, .. } => return self.union(inputs, &needed),
            Source::Timed { input, time, store } => return self.timed(input, *time, store, needed),
            Source::Special { special, store } => {
                return self.special(special, store, &needed, node.span);
            }
            Source::Scan { topic, reading, record } => {
                self.at(node.span);
                self.scan(topic, (*reading, false), *record, &needed)
            }
            Source::Aggregation(aggregation) => self.aggregation(aggregation, &needed, node.span),
            Source::Dedup { input, store } => self.dedup(input, store, &needed, node.span),
            Source::Top(top) => self.top(top, needed, node.span),
            Source::Join(join) => self.join(join, needed, node.span),
            Source::Upserts(upserts) => self.upserts(upserts, &needed),
            Source::Weighted(_) => unreachable!("the planner turns weighted rows into upserts"),
        };
        vec![branch]
    }

    /// A stream whose records are read in this layout.
    fn branch(&self, records: Records, layout: Layout) -> Branch {
        let reader = Reader { layout, ops: Vec::new(), slot_count: self.tree.columns.len() };
        Branch {
            records,
            reader,
            is_table: false,
            is_settled: false,
            is_after_worker: false,
            sieve: None,
        }
    }

    /// With `is_shuffled`, it does not matter in which partition a key is.
    fn scan(
        &mut self,
        topic: &str,
        (reading, is_shuffled): (Reading, bool),
        record: Slot,
        needed: &Slots,
    ) -> Branch {
        let columns = &self.tree.columns;
        let is_table = matches!(reading, Reading::Table { .. });
        let mut parts = Parts::new(Some(topic), record, self.tree, needed);
        let decodes_keys = columns[record].key_schema.is_some()
            || parts.decoding.as_ref().is_some_and(|it| it.key_bytes.is_none());
        // The types of a key are not known after an operator that holds records back or makes its own.
        let is_indirect = match reading {
            Reading::Table { keep } => keep.is_some(),
            _ => self.tree.is_timed && !self.is_before_timed,
        };
        parts.exact_key.take_if(|_| is_indirect);
        let version = key_version(self.tree, record, (is_table, parts.exact_key.is_some()), needed);
        let mut records =
            self.app.stream_prefixed(topic, decodes_keys).expecting(Side::Key, version);
        if is_table {
            records = records.from_beginning();
        }
        let is_trusted = columns[record].members.iter().any(|(_, it)| columns[*it].is_trusted);
        if !decodes_keys && !is_shuffled && (is_trusted || is_table && !self.tree.output.is_query) {
            let name = format!("keys-of-{}", columns[record].text);
            records = records.check_keys().named(&name).boxed();
        }
        if let Some(decoding) = &parts.decoding {
            records = declared::decode_keys(records, decoding.clone());
        }
        if let Reading::Table { keep } = reading {
            if let Some(keep) = keep {
                let store = self.own_store(&format!("ages-of-{topic}"), format!("TABLE({topic})"));
                self.keep(&store, &[]);
                records = records.expire_after(&store.name, keep).boxed();
            }
        } else if self.tree.is_timed && !self.is_before_timed {
            let store = self.own_store(&format!("time-of-{topic}._time"), topic.to_owned());
            self.keep(&store, &[]);
            records = self.clock(records, &store.name, Arc::new(|record| Ok(record.timestamp)));
        }
        let layout = Layout::Json { parts, skips_nulls: reading == Reading::Records };
        Branch { is_table, ..self.branch(records, layout) }
    }

    fn union(&mut self, inputs: &[Node], needed: &Slots) -> Vec<Branch> {
        let mut all = Vec::new();
        for (at, input) in inputs.iter().enumerate() {
            let columns = &self.tree.columns;
            let part = |slot: &Slot| columns[*slot].parts[at];
            let copies =
                needed.iter().map(|slot| (Op::Let(*slot, Program::slot(part(slot))), None));
            for mut branch in self.node(input, needed.iter().map(part).collect()) {
                branch.reader.ops.extend(copies.clone());
                all.push(branch);
            }
        }
        all
    }

    fn timed(&mut self, input: &Node, time: Slot, store: &Store, mut needed: Slots) -> Vec<Branch> {
        needed.insert(time);
        let outer = std::mem::replace(&mut self.is_before_timed, true);
        let branches = self.node(input, needed.clone());
        self.is_before_timed = outer;
        let mut timed = Vec::new();
        for branch in branches {
            // The JSON is parsed once. The clock reads the time from this row, and the next step all of it.
            let format = self.format(&needed);
            let written = format.clone();
            let records = self.step(branch, keyed::unchanged_key(format.clone()));
            let mut branch = self.branch(records, Layout::Row(format));
            let store = self.own_store(&store.name, store.shape.clone());
            self.keep(&store, &[]);
            let read = move |record: &RawRecord<'_>| {
                millis_of(written.read_one(record.value.unwrap_or_default(), time)?).map(Timestamp)
            };
            branch.records = self.clock(branch.records, &store.name, Arc::new(read));
            timed.push(branch);
        }
        timed
    }

    fn clock(&self, records: Records, name: &str, read: ReadTime) -> Records {
        let options = &self.tree.options;
        let time = records
            .timed(name, options.grace, move |record| read(&record.raw()).map_err(Reject::from));
        let mut time = time.ahead_at_most(options.ahead).late_to(self.late());
        if let Some(idle) = options.idle {
            time = time.idle_after(idle);
        }
        time.rejects_to(&options.errors).boxed()
    }

    /// Moves records to the partitions of their keys, in an internal topic with this name.
    fn repartition(&self, records: Records, name: &str) -> Records {
        let records = records.repartition(name);
        self.tree.options.partitions.iter().map(|it| it.0).fold(records, Records::partitions)
    }

    fn late(&self) -> &str {
        self.tree.options.late.as_ref().unwrap_or(&self.tree.options.errors)
    }

    /// The grace period of windows and joins. In event time, it has passed before records reach them.
    fn grace(&self) -> Duration {
        if self.tree.is_timed { Duration::ZERO } else { self.tree.options.grace }
    }

    fn dedup(&mut self, input: &Keyed, store: &Store, needed: &Slots, span: Span) -> Branch {
        let (records, format) = self.rows(input, needed, NullKeys::Group);
        self.at(span);
        let keep = self.tree.options.keep.unwrap_or(FOREVER);
        let records = records.dedup(&store.name, keep, |record, id| {
            id.bytes(record.key.unwrap_or_default());
        });
        let records = records.version(self.keep(store, &[])).boxed();
        self.branch(records, Layout::Row(format))
    }

    /// The operator that reads the records of a branch, and writes each row.
    fn step(&self, branch: Branch, write: Write) -> Records {
        let is_settled = branch.is_settled;
        let deletion = self.tree.rules.deletes_failed_results.then(|| write.clone());
        let records = Self::step_with_failures(branch, write, deletion);
        if is_settled { self.reject_failed(records) } else { records }
    }

    /// Like [`Self::step`], but it leaves the records with a [`FAILED_HEADER`] to the next operator.
    /// Before such a record, `deletion` writes that of its row, so that no outdated result stays.
    fn step_with_failures(branch: Branch, write: Write, deletion: Option<Write>) -> Records {
        let Branch { records, reader, is_table, is_settled, mut sieve, .. } = branch;
        let fields = reader.fields();
        let reader = Arc::new(reader.with_common_steps());
        let mut projections = Projections::default();
        let records = records.flat_map_with_origin(
            (raw(), raw()),
            fields,
            move |record, origin, types, schemas, out| {
                let record = record.raw();
                let cx = Context { types, schemas, projections: &mut projections };
                let input = (&record, origin);
                let output = (&write, sieve.as_mut());
                match with_arena(|arena| run(&reader, is_table, output, input, cx, arena, out)) {
                    Ok(()) => {}
                    Err(failure) if is_settled => {
                        if let Some(write) = &deletion {
                            checked(|arena| {
                                write(
                                    Row { slots: None, record: &record, exact_key: None, arena },
                                    out,
                                )
                            });
                        }
                        out.emit(record.key, None);
                        out.set_header(FAILED_HEADER, Some(failure.to_string().as_bytes()));
                    }
                    Err(failure) => fail_record(failure),
                }
            },
        );
        records.boxed()
    }

    /// Rejects the records with a [`FAILED_HEADER`], which rolls nothing back.
    fn reject_failed(&self, records: Records) -> Records {
        let tried = records.try_map(raw(), |record, out| {
            if let Some(value) = record.value {
                out.bytes(value);
                return Ok(());
            }
            failure_of(&record.raw()).map_or(Ok(()), |reason| Err(Reject::new(reason)))
        });
        tried.rejects_to(&self.tree.options.errors).boxed()
    }

    /// A row with these columns, in an order that does not depend on the statement.
    fn format(&mut self, slots: &Slots) -> RowFormat {
        let mut slots: Vec<_> = slots.iter().copied().collect();
        slots.sort_by_key(|slot| &self.tree.columns[*slot].text);
        RowFormat::new(slots, &self.tree.columns, &mut self.texts)
    }

    /// A store that the plan does not have, or has once for several branches.
    fn own_store(&self, name: &str, shape: String) -> Store {
        let name = shorten(name, 80);
        let numbered = (2..=self.stores.len() + 1).map(|number| format!("{name}-{number}"));
        let is_free = |name: &String| self.stores.iter().all(|store| store.name != *name);
        let name = std::iter::once(name.clone()).chain(numbered).find(is_free).unwrap_or_default();
        Store { name, shape, filters: Vec::new() }
    }

    /// The texts of those columns that are part of a shape.
    fn shaped_texts(&self, slots: &[Slot]) -> Vec<&str> {
        let columns = slots.iter().map(|slot| &self.tree.columns[*slot]);
        columns.filter(|column| !column.is_optional).map(|column| &column.text[..]).collect()
    }

    /// Notes a store that has these columns. Returns its version.
    fn keep(&mut self, store: &Store, slots: &[Slot]) -> String {
        let texts = self.shaped_texts(slots);
        let mut shape = store.shape.clone();
        if !texts.is_empty() {
            shape = format!("{shape} with {}", texts.join(", "));
        }
        let version = shorten(&shape, VERSION_BYTES_MAX);
        let name = store.name.clone();
        let filters = store.filters.clone();
        self.stores.push(StoreShape {
            name,
            shape,
            aggregates: Vec::new(),
            exact_texts: Vec::new(),
            filters,
        });
        version
    }
}

type ReadTime = Arc<dyn Fn(&RawRecord<'_>) -> Result<Timestamp, Failure> + Send + Sync>;

/// The reason in a [`FAILED_HEADER`].
fn failure_of(record: &RawRecord<'_>) -> Option<String> {
    let failed = record.headers.iter().find(|it| it.key == FAILED_HEADER.as_bytes());
    Some(String::from_utf8_lossy(failed.filter(|_| record.value.is_none())?.value?).into_owned())
}

fn millis_of(time: Value<'_>) -> Result<i64, Failure> {
    if time.is_null() { Err(Failure::new("its time is NULL")) } else { time.to_millis() }
}

fn run<'a>(
    reader: &'a Reader,
    is_table: bool,
    (write, mut sieve): (&Write, Option<&mut Sieve>),
    (record, origin): (&RawRecord<'a>, &RawRecord<'_>),
    cx: Context<'_>,
    arena: &'a Arena,
    out: &mut Emitter,
) -> Result<(), Failure> {
    if is_table && record.key.is_none() {
        return Err(Failure::new("it has no key, so it is not a row of a table"));
    }
    let exact = reader.exact_key((record, origin), cx.schemas, arena)?;
    let exact_key = exact.map(|(_, key)| key);
    let mut has_row = false;
    if !is_table || record.value.is_some() {
        let slots = arena.slots(reader.slot_count);
        if let Some((slot, key)) = exact {
            slots[slot] = Value::Text(key);
        }
        reader.decoded_rows(record, slots, cx, arena, &mut |slots| {
            has_row = true;
            if sieve.as_mut().is_some_and(|it| it.excludes(slots, record.timestamp, arena)) {
                return Ok(());
            }
            // A row may repeat the key or the columns of its record, which takes no work to compute.
            if out.added_bytes() > EMITTED_BYTES_MAX || out.is_full() {
                return Err(Failure::exhausted());
            }
            write(Row { slots: Some(slots), record, exact_key, arena }, out)
        })?;
    }
    if is_table && !has_row {
        write(Row { slots: None, record, exact_key, arena }, out)
    } else {
        Ok(())
    }
}

/// The steps whose results are needed. `needed` becomes what they need of their source.
fn prune(tree: &Tree, ops: &[Op], needed: &mut Slots) -> Vec<(Op, Option<Fields>)> {
    let mut kept = Vec::new();
    for op in ops.iter().rev() {
        let is_needed = op.result().is_some_and(|slot| needed.remove(&slot));
        let mut fields = None;
        match op {
            Op::Let(..) | Op::Time(_) | Op::Key(..) if !is_needed => continue,
            Op::Time(_) => {}
            Op::Let(_, program) | Op::Filter(program) => needed.extend(program.slots()),
            Op::Key(_, values) => needed.extend(values),
            Op::Unnest { element, array, .. } => {
                let element = &tree.columns[*element];
                fields = needed_fields(element, needed);
                needed.retain(|slot| element.members.iter().all(|(_, member)| member != slot));
                needed.extend(array.slots());
            }
        }
        kept.push((op.clone(), fields));
    }
    kept.reverse();
    kept
}

/// The result of a closure's work; if it fails, so does the record.
fn checked(work: impl FnOnce(&Arena) -> Result<(), Failure>) {
    if let Err(failure) = with_arena(work) {
        fail_record(failure);
    }
}
