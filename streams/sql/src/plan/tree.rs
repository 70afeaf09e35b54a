//! A bound statement, as a tree of relational operators.
//!
//! Every column of a statement has its own *slot*, whichever node produces it. Expressions read slots. So no
//! node lists its columns: the lowering works out from the top which slots are needed, and drops the others.

pub(crate) mod special;
mod walk;
pub(crate) mod weighted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use vltava_schemas::{Flow, MessageId, Rounding, Schema, Type};
use vltava_streams::{Encoder, JoinWindow, Keys, Sink, TimeWindows, Timestamp};

use super::options::Options;
use crate::ast::Name;
use crate::catalog::{Choices, Sample};
use crate::column::ColumnType;
use crate::declaration::{Declaration, Decoding};
use crate::error::Span;
use crate::expr::{Aggregate, Program, TimeKind};
use crate::rules::Rules;
use crate::value::Cutoff;
use special::Special;
use weighted::{Upserts, Weighted};

/// The index of a column in [`Tree::columns`], and of its value while a record is processed.
pub(crate) type Slot = usize;
pub(crate) type Slots = BTreeSet<Slot>;

/// A bound statement.
#[derive(Clone)]
pub(crate) struct Tree {
    pub(crate) root: Node,
    pub(crate) output: Output,
    pub(crate) columns: Vec<Column>,
    pub(crate) options: Options,
    pub(crate) uses: Uses,
    pub(crate) fields: NamedFields,
    /// Whether any stream takes its time from a field. Then all streams run in event time.
    pub(crate) is_timed: bool,
    /// Whether each stream is the table of its records, as in a materialized view.
    pub(crate) has_only_tables: bool,
    /// Whether the rows of all groups may be added up in any order. That needs a query that ends, because
    /// only its final results are seen, and no record is late.
    pub(crate) combines_groups: bool,
    pub(crate) rules: Rules,
    pub(crate) shared: Vec<Shared>,
}

impl Tree {
    /// Whether the limits on records apply that release 1.0 did not have.
    pub(crate) fn is_limited(&self) -> bool {
        self.rules.limits_records || self.output.is_query || self.output.is_dry
    }

    /// Whether it is that of a materialized view.
    pub(crate) fn is_materialized(&self) -> bool {
        self.has_only_tables && !self.output.is_query && !self.output.is_dry
    }
}

/// A source that occurs several times, and is computed once.
#[derive(Clone)]
pub(crate) struct Shared {
    /// The slot that identifies each occurrence. `slots` cannot do that, because the key of a group can be
    /// the slot that identifies its input.
    pub(crate) occurrences: Slots,
    /// For each slot of each occurrence, that of the first occurrence.
    pub(crate) slots: BTreeMap<Slot, Slot>,
    /// The slots of the first occurrence that any of them needs.
    pub(crate) needed: Slots,
}

/// What a statement uses besides its inputs and its target.
#[derive(Clone, Default)]
pub(crate) struct Uses {
    /// Of a query: the work of binding it.
    pub(crate) work: usize,
    /// What the relations and the functions of PostgreSQL's catalog show, if a query uses them.
    pub(crate) catalog: Option<Arc<crate::pg_catalog::Snapshot>>,
    /// See [`Plan::since`](crate::Plan::since).
    pub(crate) since: BTreeMap<String, Timestamp>,
    /// The names of the secrets.
    pub(crate) secrets: Vec<String>,
    /// The keys with which the records that fail are encrypted.
    pub(crate) keys: Option<Keys>,
    /// The database that follows the results, and its table as it is written in the statement.
    pub(crate) database: Option<(Arc<dyn Sink>, String)>,
    /// The further topics that it writes.
    pub(crate) topics: Vec<String>,
    /// The workers whose responses it needs, each once.
    pub(crate) calls: Vec<Name>,
    /// The worker that gets the results, and their inbox.
    pub(crate) push: Option<(String, Store)>,
    /// Whether it has an `ORDER BY` without an effect.
    pub(crate) ignores_order: bool,
    /// See [`Plan::declaration`](crate::Plan::declaration).
    pub(crate) result: Option<Declaration>,
    /// The other warnings that need no records.
    pub(crate) warnings: BTreeSet<String>,
    /// See [`Plan::column_types`](crate::Plan::column_types).
    pub(crate) column_types: Vec<Option<ColumnType>>,
    /// What would mean something else in dialect 2, by its line and column.
    pub(crate) changes: BTreeMap<(u32, u32), String>,
    /// See [`Plan::names_types`](crate::Plan::names_types).
    pub(crate) names_types: Option<Span>,
    /// See [`Plan::schemas`](crate::Plan::schemas).
    pub(crate) schemas: BTreeMap<String, u32>,
    /// See [`Plan::tables`](crate::Plan::tables).
    pub(crate) tables: BTreeMap<String, Declaration>,
    /// See [`Plan::reads_as_plain_stream`](crate::Plan::reads_as_plain_stream).
    pub(crate) plain_streams: BTreeSet<String>,
    /// See [`Plan::samples`](crate::Plan::samples).
    pub(crate) samples: BTreeMap<String, Sample>,
    /// See [`Plan::choices`](crate::Plan::choices).
    pub(crate) choices: Choices,
    /// With small tables: the slot for [`Subtotals::failure`](weighted::Subtotals::failure).
    pub(crate) failure: Option<Slot>,
    /// See [`Plan::new_schema`](crate::Plan::new_schema).
    pub(crate) new_schema: Option<(String, Arc<Schema>)>,
    pub(crate) views: super::used_views::UsedViews,
}

impl Uses {
    pub(super) fn add_secret(&mut self, name: &str) {
        if self.secrets.iter().all(|known| known != name) {
            self.secrets.push(name.to_owned());
        }
    }
}

#[derive(Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts of a column")]
pub(crate) struct Column {
    /// What it is, such as `orders.total`. It does not depend on aliases, or on the rest of the statement.
    pub(crate) text: String,
    /// Of an expression: its text with quoted names and numbered occurrences. It is never stored.
    pub(crate) exact_text: String,
    /// Of a record or an object: the parts that have their own slots. They are read in one pass.
    pub(crate) members: Vec<(Member, Slot)>,
    /// Of one of these parts: the record or the object.
    pub(crate) member_of: Option<Slot>,
    /// Of an object that is the value of a record, sealed or not.
    pub(crate) value_of: Option<ValueOf>,
    /// Of a column of a union: its slot in each branch.
    pub(crate) parts: Vec<Slot>,
    /// Of a `row_number()`: the greatest number that is kept.
    pub(crate) places: Option<usize>,
    /// Of the start or the end of tumbling or hopping windows.
    pub(crate) window: Option<Arc<WindowBound>>,
    /// Of a `_topic`: the text with which all its values start.
    pub(crate) prefix: String,
    /// Of a `_key`: whether an operator expects its producers to put equal ones into one partition.
    pub(crate) is_trusted: bool,
    /// Of a `_key`: the columns of its table's primary key, if that is known. It is empty if the table has
    /// at most one row.
    pub(crate) primary_key: Option<Vec<Slot>>,
    /// Of a declared column: the record of its table.
    pub(crate) declared_in: Option<Slot>,
    /// Of a parameter of a subquery: the column of the outer query.
    pub(crate) outer: Option<Slot>,
    /// Of a placeholder in a key: the place of the operator whose rows nothing identifies.
    pub(crate) missing_key: Option<Span>,
    /// The type of its values, if schemas or casts determine it.
    pub(crate) ty: Option<Arc<Type>>,
    /// Whether its expression gives dates, timestamps or intervals. Not all of those have a type.
    pub(crate) time_kind: Option<TimeKind>,
    /// Whether it gives arrays of those. Unlike a time, such an array finds at most one `_key`.
    pub(crate) item_time_kind: Option<TimeKind>,
    /// Of a cast or a declared column: the modifier of its type.
    pub(crate) modifier: crate::column::Modifier,
    /// Of a column of PostgreSQL's catalog with such a type.
    pub(crate) special_type: Option<crate::pg_catalog::SpecialType>,
    /// Whether it is known to give dates.
    pub(crate) is_date: bool,
    /// Of a record that a query reads from a table with an index: the columns of that index.
    pub(crate) index: Option<Vec<Slot>>,
    /// Of such a record: whether its key may have a [mark](crate::value::topic_key).
    pub(crate) has_marked_keys: bool,
    /// Of a record: how the declaration of its table reads it.
    pub(crate) decoding: Option<Arc<Decoding>>,
    /// Of a record: the schema of its values, in the version of the statement.
    pub(crate) schema: Option<Arc<Schema>>,
    /// Of a record: the schema of the statement's result, which decides what [`Member::Branches`] lists.
    pub(crate) target: Option<Arc<Schema>>,
    /// Of a record: the message of `target` that the statement writes.
    pub(crate) target_message: MessageId,
    /// Of a record: the schema of its keys, in the version of the statement.
    pub(crate) key_schema: Option<Arc<Schema>>,
    /// Of a record: what its [`Member::ExactKey`] is for.
    pub(crate) key_target: Option<KeyTarget>,
    /// Of an expression or an operator's result: the parts of records that it can have unchanged.
    pub(crate) flows: Option<Flows>,
    /// Of a `_key` that an operator makes: the values in it, for each input that can give them.
    pub(crate) key_of: Vec<Vec<Slot>>,
    /// Of a record or its `_key`: the parts that reach a schema without their branches.
    pub(crate) lost: Vec<(Flow, Arc<Schema>)>,
    /// Of a record: the parts that reach a schema with its [`Member::Branches`].
    pub(crate) copied: Vec<(Flow, Arc<Schema>)>,
    /// Of a record: whether its key must keep its type as the key of the result.
    pub(crate) is_key_written: bool,
    /// Of a record: whether the result has a column that may come from a union, and has no branch.
    pub(crate) loses_branches: bool,
    /// Of a record: the message of its schema, if the statement reads only that one.
    pub(crate) message: Option<MessageId>,
    /// Of a value that is taken from another one: that slot, and the [place](vltava_schemas::Branches) in it.
    pub(crate) copy_of: Option<(Slot, String)>,
    /// Whether a stored row may lack it. It is in no shape, so a statement that gains it keeps its state.
    pub(crate) is_optional: bool,
}

impl Column {
    /// Of a record: whether its `_key` is decoded from the bytes of its key.
    pub(super) fn has_encoded_key(&self) -> bool {
        self.decoding.is_some() || self.key_schema.is_some()
    }
}

/// The flows into a value, each with the slot of its record or `_key`. A part that is computed has none.
#[derive(Clone, Default)]
pub(crate) struct Flows(pub(super) BTreeSet<(Option<Slot>, Flow)>);

/// The fields that a statement names, by their topics and their path. After `UNION ALL`, one of several
/// topics may have the field.
pub(crate) type NamedFields = BTreeMap<(BTreeSet<String>, Vec<String>), FieldUse>;

/// How a statement uses a field.
#[derive(Clone, Debug, Default)]
pub(crate) struct FieldUse {
    /// Whether its name is in double quotes, which may be meant as a text.
    pub(crate) is_quoted: bool,
    /// Whether it is the event time of its records.
    pub(crate) is_event_time: bool,
    /// The texts like times with which it is compared, each with whether the operator is `>=` or `<`.
    pub(crate) times: BTreeSet<(String, bool)>,
}

/// The topic whose values an object has.
#[derive(Clone)]
pub(crate) struct ValueOf {
    pub(crate) topic: String,
    /// The fields that the object has in addition.
    pub(crate) added: Vec<String>,
}

/// A part of a record.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Member {
    Field(String),
    Key,
    /// The whole value, which need not be an object.
    Value,
    Headers,
    Topic,
    Partition,
    Offset,
    /// The name of the type at this place of the value.
    TypeAt(String),
    /// An object with the branches of the value's unions, by their places. It also has the type of the whole
    /// value, unless that is the declared one. NULL if they are not known.
    Branches,
    /// What a field is written as if its value in SQL is not exact: a time with nanoseconds, or -0.0.
    /// Slashes separate the names of nested fields.
    Exact(String),
    /// True if the fields that are read have unions that the statement's version of the schema lacks.
    NewUnions,
    /// The key with its types. It is empty if the text of the key is enough, and NULL if it is not known.
    ExactKey,
}

impl Member {
    /// See [`Column::is_optional`].
    pub(crate) fn is_optional(&self) -> bool {
        matches!(self, Self::Branches | Self::Exact(_) | Self::NewUnions | Self::ExactKey)
    }
}

/// A source of rows, and the steps without state that follow it.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) source: Box<Source>,
    pub(crate) ops: Vec<Op>,
    pub(crate) span: Span,
}

#[derive(Clone)]
pub(crate) enum Source {
    /// One row without columns: a `SELECT` without `FROM`.
    Nothing,
    /// The value of each record is in the slot `record`.
    Scan {
        topic: String,
        reading: Reading,
        record: Slot,
    },
    Union {
        inputs: Vec<Node>,
        slots: Vec<Slot>,
    },
    /// Gives each record the time in a slot.
    Timed {
        input: Node,
        time: Slot,
        store: Store,
    },
    Aggregation(Aggregation),
    Dedup {
        input: Keyed,
        store: Store,
    },
    Top(Top),
    Join(Join),
    Weighted(Weighted),
    Upserts(Upserts),
    Special {
        special: Special,
        store: Store,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Each record with a value.
    Records,
    /// Each record.
    Changes,
    /// The newest row of each key. With `keep`, a row is deleted when it is that old.
    Table { keep: Option<Duration> },
}

/// A step without state.
#[derive(Clone)]
pub(crate) enum Op {
    Let(Slot, Program),
    /// The timestamp that the record has here.
    Time(Slot),
    /// The key that these values have in a topic.
    Key(Slot, Vec<Slot>),
    Filter(Program),
    /// One row for each element of an array. With `keeps_empty`, one with a NULL if there is none.
    Unnest {
        element: Slot,
        array: Program,
        keeps_empty: bool,
        /// A member of the element, for its number from 1.
        number: Option<Slot>,
    },
}

/// The values in the key of a record.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) slots: Vec<Slot>,
    pub(crate) form: KeyForm,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyForm {
    /// As in a user's topic: one value, and a number is its text.
    Topic,
    /// With types and NULLs.
    Typed,
    /// Of groups by one value that are the result: as `Topic`, but NULL has a key too. So 1 and "1", which
    /// would replace each other in the topic, meet in one group. It stores its value, and rejects the other.
    Written,
}

/// The input of an operator with state by key.
#[derive(Clone)]
pub(crate) struct Keyed {
    pub(crate) node: Node,
    pub(crate) key: Key,
    /// The name of the repartition topic, unless rows with equal keys are in one partition already.
    pub(crate) repartition: Option<String>,
    /// If they are, because of the key of a topic: its slot. Rows with a NULL there can be anywhere.
    pub(crate) placed_by: Option<Slot>,
    /// For a table whose rows are grouped, or get another key: the store with its current rows.
    pub(crate) rows: Option<Store>,
}

/// See [`StoreShape`](crate::StoreShape). The lowering adds the stored columns to the shape.
#[derive(Clone, Default)]
pub(crate) struct Store {
    pub(crate) name: String,
    pub(crate) shape: String,
    pub(crate) filters: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct Aggregation {
    pub(crate) input: Keyed,
    pub(crate) aggregates: Vec<AggregateCall>,
    pub(crate) window: Option<Window>,
    pub(crate) store: Store,
    /// Whether a row whose only key is NULL fails before it reaches its group.
    pub(crate) needs_key: bool,
}

#[derive(Clone)]
pub(crate) struct AggregateCall {
    pub(crate) function: Aggregate,
    pub(crate) is_distinct: bool,
    /// Whether the input is an array of the arguments, and their identities.
    pub(crate) arguments: (bool, Vec<String>),
    pub(crate) input: Slot,
    pub(crate) result: Slot,
}

#[derive(Clone)]
pub(crate) struct Window {
    pub(crate) kind: WindowKind,
    /// Such as `tumble 1h in Europe/Prague`.
    pub(crate) text: String,
    pub(crate) start: Slot,
    pub(crate) end: Slot,
}

impl Window {
    /// The bounds that follow the values of `GROUP BY` in the key of an early result.
    pub(crate) fn key(&self) -> impl Iterator<Item = Slot> {
        let is_session = matches!(self.kind, WindowKind::Session(_));
        std::iter::once(self.start).chain(is_session.then_some(self.end))
    }
}

#[derive(Clone)]
pub(crate) enum WindowKind {
    Tumble(TimeWindows),
    Hop(TimeWindows),
    Session(Duration),
}

/// How a column follows from the time of the rows that are grouped by it.
pub(crate) struct WindowBound {
    pub(crate) windows: TimeWindows,
    pub(crate) time: Slot,
    pub(crate) is_end: bool,
}

/// The first rows of each key. Its result is a table whose key is that of the input and the place, or only
/// that of the input if there is one place.
#[derive(Clone)]
pub(crate) struct Top {
    pub(crate) input: Keyed,
    pub(crate) order: Vec<SortKey>,
    pub(crate) place: Slot,
    pub(crate) store: Store,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SortKey {
    pub(crate) slot: Slot,
    pub(crate) is_descending: bool,
    pub(crate) nulls_first: bool,
}

#[derive(Clone)]
pub(crate) struct Join {
    pub(crate) method: JoinMethod,
    pub(crate) left: Keyed,
    pub(crate) right: Keyed,
    /// Whether rows without a match are kept.
    pub(crate) keeps_left: bool,
    pub(crate) keeps_right: bool,
    /// Of two streams whose times are fields: the limits of their distance in microseconds, and the times.
    pub(crate) micros: Option<([i64; 2], [Slot; 2])>,
    /// What a pair with equal keys must also satisfy.
    pub(crate) conditions: Vec<Program>,
    pub(crate) store: Store,
}

#[derive(Clone)]
pub(crate) enum JoinMethod {
    /// A stream and a table.
    Lookup { is_read_first: bool },
    /// Two streams, and the length of their interval.
    Interval(JoinWindow, Duration),
    /// Two tables with equal keys.
    ByKey,
    /// Two tables: the left one has the key of a right row in these slots.
    Foreign(Vec<Slot>),
}

impl JoinMethod {
    pub(crate) fn gives_table(&self) -> bool {
        matches!(self, Self::ByKey | Self::Foreign(_))
    }
}

/// How a row becomes a record of the result.
#[derive(Clone)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts of a result")]
pub(crate) struct Output {
    /// The fields of the value; a `*` has no name.
    pub(crate) fields: Vec<(Option<String>, Slot)>,
    /// The fields that are declared without a type, and could be times. Their readers would get texts.
    pub(crate) untyped: Vec<(String, Slot)>,
    /// The key of a table's records.
    pub(crate) table: Option<Key>,
    /// Where the rows come from. Of a table, with the conditions on its rows.
    pub(crate) origin: String,
    /// The key of a stream's records.
    pub(crate) key: Slot,
    pub(crate) time: Option<Slot>,
    pub(crate) headers: Option<Slot>,
    pub(crate) topic: Option<Slot>,
    pub(crate) order: Vec<SortKey>,
    /// Of a run with `order`: the rows that are not needed any more.
    pub(crate) cutoff: Option<Cutoff>,
    /// Of a run: it is set when a combined sum gets a value whose place among the others matters.
    pub(crate) needs_order: Arc<AtomicBool>,
    pub(crate) is_query: bool,
    /// Whether the root is a [`weighted::TableSource`] without later steps, and the result has its keys.
    pub(crate) is_copy: bool,
    /// Whether a table can have a row whose only key is NULL.
    pub(crate) has_null_key: bool,
    /// Whether weighted rows whose keys have the same text get [marks](crate::value::topic_key).
    pub(crate) marks_keys: bool,
    pub(crate) key_encoder: Option<Arc<Encoder>>,
    pub(crate) key_types: KeyTypes,
    pub(crate) value_encoder: Option<Arc<Encoder>>,
    /// With a `value_encoder`: the type of a row, if all its columns are known.
    pub(crate) row_type: Option<Arc<Type>>,
    /// With a `value_encoder`: one for each field.
    pub(crate) originals: Vec<Original>,
    /// The [`Member::NewUnions`] of the records of a row. With one, any column may have branches.
    pub(crate) new_unions: Vec<Slot>,
    /// See [`Branches::rounding`](vltava_schemas::Branches::rounding).
    pub(crate) rounding: Option<Arc<BTreeMap<String, Rounding>>>,
    /// Whether the values of any input have a subject.
    pub(crate) reads_schemas: bool,
    /// The id of the target's schema, if a record with that id is written byte for byte.
    pub(crate) copied_id: Option<u32>,
    /// The opposite of [`Rules::preserves_types`].
    pub(crate) takes_first_branch: bool,
    /// Whether the encoders only check.
    pub(crate) is_dry: bool,
}

/// The schema of the keys of a statement's result.
#[derive(Clone)]
pub(crate) struct KeyTarget {
    pub(crate) schema: Arc<Schema>,
    /// Whether it can take one text for several types.
    pub(crate) has_choice: bool,
    /// Whether the plan relies on the input's keys having its format, as their subject says.
    pub(crate) expects_format: bool,
}

/// What the text of a result's key does not show.
#[derive(Clone, Default)]
pub(crate) struct KeyTypes {
    /// The slot of its [`Member::ExactKey`]. The other fields apply to its text.
    pub(crate) exact: Option<Slot>,
    /// Whether its text must not fit several branches.
    pub(crate) may_have_branches: bool,
    /// See [`Output::rounding`].
    pub(crate) rounding: Option<Arc<BTreeMap<String, Rounding>>>,
    /// Another message that it may be: see [`Schema::twin`].
    pub(crate) twin: Option<String>,
}

/// What the input's schema says about a column of the result, and its value in SQL does not.
#[derive(Clone)]
pub(crate) struct Original {
    /// The column's place in the result; empty for a `*`.
    pub(crate) place: String,
    /// The slot of its record's [`Member::Branches`], and its place in that record.
    pub(crate) branches: Option<(Slot, String)>,
    /// Whether it may contain a value from a union of several types.
    pub(crate) may_have_branches: bool,
    /// Whether its sources reject every value that would get another branch.
    pub(crate) is_proven: bool,
    /// The unions of the statement's inputs: see [`Schema::union_records`].
    pub(crate) sources: Arc<[vltava_schemas::UnionRecords]>,
    /// The slot of its [`Member::Exact`].
    pub(crate) exact: Option<Slot>,
    /// Of a `*`: see [`Schema::other_messages`].
    pub(crate) other_messages: Vec<(String, BTreeSet<String>)>,
    /// Of a `*`: see [`Schema::twin`].
    pub(crate) twin: Option<String>,
}

impl Node {
    pub(crate) fn new(source: Source, span: Span) -> Self {
        Self { source: Box::new(source), ops: Vec::new(), span }
    }

    /// The slot from which this node takes the time of its records, if it does.
    pub(crate) fn event_time(&self) -> Option<Slot> {
        if let Source::Timed { time, .. } = *self.source { Some(time) } else { None }
    }

    /// Whether it may hold rows back until time has passed.
    pub(crate) fn waits(&self) -> bool {
        self.all().iter().any(|node| match &*node.source {
            Source::Aggregation(groups) => groups.window.is_some(),
            Source::Join(join) => {
                matches!(join.method, JoinMethod::Interval(..)) && join.keeps_left
            }
            Source::Special { special, .. } => !matches!(special, Special::Function { .. }),
            _ => false,
        })
    }

    /// Tests the right side of an inner join of two streams before it is stored, if a condition needs only
    /// that side. The caller must also test the pairs: the store may have rows from the first dialect.
    pub(crate) fn filter_right_side(
        &mut self,
        condition: &Program,
        text: &str,
        columns: &[Column],
    ) {
        let read: Slots = condition.slots().collect();
        if let Source::Join(join) = &mut *self.source
            && matches!(join.method, JoinMethod::Interval(..))
            && !join.keeps_left
            && !read.is_empty()
            && !self.ops.iter().any(|op| matches!(op, Op::Filter(_) | Op::Unnest { .. }))
            && join.right.node.has_slots(&read, columns)
        {
            join.store.filters.push(text.to_owned());
            join.right.node.filter(condition.lenient(), text, columns);
        }
    }

    /// Adds a condition, as early as possible: before the values that it does not need are computed, and
    /// before a join if it needs only the left side.
    pub(crate) fn filter(&mut self, condition: Program, text: &str, columns: &[Column]) {
        let read: Slots = condition.slots().collect();
        let is_before = |op: &Op| match op {
            Op::Filter(_) | Op::Unnest { .. } => true,
            _ => op.result().is_some_and(|slot| read.contains(&slot)),
        };
        if let Source::Join(join) = &mut *self.source
            && !join.keeps_right
            && !read.is_empty()
            && !self.ops.iter().any(is_before)
            && join.left.node.has_slots(&read, columns)
        {
            if join.method.gives_table() {
                join.store.shape = format!("{} WHERE {text}", join.store.shape);
            } else {
                join.store.filters.push(text.to_owned());
            }
            return join.left.node.filter(condition, text, columns);
        }
        let at = self.ops.iter().rposition(is_before).map_or(0, |last| last + 1);
        self.ops.insert(at, Op::Filter(condition));
    }
}

impl Op {
    /// The slot that it sets.
    pub(crate) fn result(&self) -> Option<Slot> {
        match self {
            Self::Let(slot, _) | Self::Time(slot) | Self::Key(slot, _) => Some(*slot),
            Self::Unnest { element, .. } => Some(*element),
            Self::Filter(_) => None,
        }
    }
}
