//! Binds a statement: resolves its names, checks what it means, and decides where records are repartitioned.
//!
//! The result of every node is a *stream* or a *table*. In a table, a record replaces the row with its key,
//! and one without a value deletes that row.
//!
//! Stores and repartition topics are named by what they contain, never by their place in the statement. So
//! another statement with the same groups finds their state.

mod advice;
mod array_query;
mod case;
mod conditions;
mod correlation;
mod declared;
mod fields;
mod flows;
mod from;
mod group;
pub(crate) mod index;
pub(crate) mod inference;
mod join;
mod join_order;
mod keys;
mod literals;
pub(crate) mod materialized;
pub(crate) mod one_row;
pub(crate) mod options;
mod originals;
mod outer;
mod output;
mod over;
mod pattern;
mod pg_catalog;
pub(crate) mod prepared;
mod result;
mod row_functions;
mod schemas;
mod scope;
mod secrets;
mod select;
mod shapes;
mod since;
mod sizes;
mod sources;
pub(crate) mod special;
mod subquery;
pub(crate) mod subtotals;
pub(crate) mod table_columns;
mod table_join;
mod tables;
mod times;
pub(crate) mod tree;
pub(crate) mod types;
mod unnesting;
pub(crate) mod used_views;
mod views;
mod windows;
mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use vltava_protocol::ids::TopicName;
use vltava_schemas::Type;
use vltava_schemas::limits::Budget;
use vltava_streams::Timestamp;

use crate::ast::{CreatePipeline, Name, Query};
use crate::catalog::Catalog;
use crate::error::{Span, SqlError, SqlState};
use crate::expr::Program;
use crate::rules::Rules;
pub(crate) use from::quoted;
pub(crate) use group::has_aggregate;
use options::Options;
pub(crate) use originals::has_open_type;
use prepared::{Purpose, Signature};
pub(crate) use row_functions::has_row_call;
use select::Selected;
use tree::{Column, Key, KeyForm, Keyed, Member, NamedFields, Node, Op, Slot, Store, Tree, Uses};
use views::{Expansion, ParsedViews};

/// The most topics, subqueries and functions in `FROM`. A query of `WITH` counts each time that it is used.
const RELATIONS_MAX: usize = 64;
/// The most columns in all parts of a statement.
const COLUMNS_MAX: usize = 2000;
/// The most work for binding a new statement. A unit is one visit to a node of an expression. Aliases and
/// `WITH` repeat expressions, so the length of the text does not bound this.
const WORK_MAX: usize = 1 << 20;
const TYPE_BYTES_PER_WORK: usize = 16;
const PAIRS_PER_WORK: usize = 32;
/// Longer descriptions of columns and stores end with a hash.
const TEXT_BYTES_MAX: usize = 300;
/// The same for the names of stores, which become part of the names of topics.
const NAME_BYTES_MAX: usize = 60;

/// A topic that a statement reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// Its name.
    pub topic: String,
    /// Whether it is read as `TABLE(topic)`, and so always from its beginning.
    pub is_table: bool,
    /// Whether all its records come before those of the streams, whatever their timestamps.
    pub is_read_first: bool,
    /// Where the statement names it.
    pub span: Span,
}

/// The result of binding.
pub(crate) struct Bound {
    pub(crate) tree: Tree,
    pub(crate) reads: Vec<Input>,
}

/// The topics in `moved` are treated as with the option `repartition`.
pub(crate) fn bind_pipeline(
    create: &CreatePipeline,
    catalog: &dyn Catalog,
    moved: BTreeSet<TopicName>,
) -> Result<Bound, SqlError> {
    let mut options = Options::of_pipeline(&create.name.text, &create.options)?;
    options.moved = moved;
    let views = ParsedViews::new();
    bind_pipeline_with(create, options, catalog, &views).map_err(|error| views.explain(error))
}

fn bind_pipeline_with(
    create: &CreatePipeline,
    options: Options,
    catalog: &dyn Catalog,
    views: &ParsedViews,
) -> Result<Bound, SqlError> {
    if let Some((_, span)) = options.on_error.filter(|_| create.view.is_none()) {
        let help = "leave it out: a pipeline always skips the rows that fail";
        return Err(SqlError::new(span, "only a materialized view has the option on_error", help));
    }
    let mut binder = Binder::new(catalog, views, Rules::of_pipeline(catalog), options, None);
    if create.view.is_some() {
        binder.begin_view(create)?;
    }
    if let Some(span) = create.third_syntax {
        binder.check_third_dialect("this syntax", span)?;
    }
    if let Some(span) = create.new_syntax {
        binder.check_dialect("this syntax", span)?;
    }
    binder.check_written_names(create)?;
    binder.check_declared_target(create)?;
    if let Some((_, span)) = binder.options.emit {
        binder.check_dialect("the option emit", span)?;
    }
    let mut selected = binder.query(&create.query, false)?;
    if let Some(view) = &create.view {
        materialized::name_columns(&mut selected, &view.columns)?;
    }
    binder.finish(selected, Some(create))
}

/// The signature is empty unless that is the purpose.
///
/// If the operators over streams cannot compute a query that ends, it is bound again as a materialized view
/// would be. They come first, because they store less, and a `LIMIT` can end their reading.
pub(crate) fn bind_query<'a>(
    query: &'a Query,
    options: Options,
    run: (Timestamp, bool),
    catalog: &'a dyn Catalog,
    purpose: Purpose<'a>,
) -> Result<(Bound, Signature), SqlError> {
    let views = ParsedViews::new();
    bind_query_with(query, options, run, (catalog, &views), purpose).map_err(|it| views.explain(it))
}

fn bind_query_with<'a>(
    query: &'a Query,
    options: Options,
    (now, ends): (Timestamp, bool),
    (catalog, views): (&'a dyn Catalog, &'a ParsedViews),
    purpose: Purpose<'a>,
) -> Result<(Bound, Signature), SqlError> {
    let rules = pg_catalog::rules_of_query(query, catalog);
    let new = |options, purpose| Binder {
        purpose,
        ends,
        ..Binder::new(catalog, views, rules, options, Some(now))
    };
    let second = (ends && rules.has_materialized_views).then(|| (options.clone(), purpose.clone()));
    let finish = |mut binder: Binder<'a>, (selected, signature)| {
        binder.uses.work = binder.work;
        let mut bound = binder.finish(selected, None)?;
        bound.tree.uses.since = since::of_topics(&bound.tree);
        Ok((bound, signature))
    };
    let mut binder = new(options, purpose);
    let error = match binder.answer(query).and_then(|answer| finish(binder, answer)) {
        Err(error) => error,
        bound => return bound,
    };
    let Some((options, purpose)) = second.filter(|_| materialized::may_avoid(&error)) else {
        return Err(error);
    };
    let mut binder = Binder { has_only_tables: true, ..new(options, purpose) };
    match binder.answer(query) {
        Err(_) if binder.needs_streams => Err(error),
        answer => finish(binder, answer?),
    }
}

#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
struct Binder<'a> {
    catalog: &'a dyn Catalog,
    rules: Rules,
    options: Options,
    purpose: Purpose<'a>,
    /// The places of each outermost `SELECT` of a prepared query or a view. Its columns may have equal names.
    with_header: Vec<Span>,
    /// The value of `now()`. Only a query has one.
    now: Option<Timestamp>,
    /// Whether it is a query that ends. Its joins must find the final rows of their tables.
    ends: bool,
    /// Whether each stream is the table of its records, as in a materialized view.
    has_only_tables: bool,
    /// Whether it has failed for that reason.
    needs_streams: bool,
    /// In a query that ends, the inputs whose rows look up tables.
    looking_up: Vec<Input>,
    /// The queries of `WITH` that are visible, the innermost last.
    with: Vec<&'a (Name, Query)>,
    views: Expansion<'a>,
    columns: Vec<Column>,
    shapes: shapes::Shapes,
    reads: Vec<Input>,
    fields: NamedFields,
    uses: Uses,
    /// The names of the stores and repartition topics so far.
    names: BTreeSet<String>,
    /// The tables that `FROM` names with their schemas, as they are written.
    qualified: BTreeSet<String>,
    relations: usize,
    is_timed: bool,
    /// The columns of all `row_number()`, each of which needs a limit.
    ranks: Vec<(Slot, Span)>,
    /// The columns of the current `SELECT` that the `WHERE` of an outer one limits.
    limited: Vec<&'a str>,
    calls: workers::Calls,
    /// The columns of the `type_of` in the current `SELECT`.
    type_tests: Vec<(Slot, Span)>,
    /// Limits the work of checking all flows.
    budget: Budget,
    /// The queries around the current subquery, the innermost last.
    enclosing: Vec<subquery::Enclosing>,
    subqueries: subquery::Subqueries<'a>,
    /// Whether the current query is the argument of a function in `FROM`.
    is_argument: bool,
    /// The columns of all keys by which weighted rows become upserts.
    used_keys: Vec<Slot>,
    /// The places of each `SELECT` after `EXISTS`. Its `*` needs no columns, and so no unique names.
    tested: Vec<Span>,
    /// The places of each query after `ARRAY`. Its order is that of the elements.
    collected: Vec<Span>,
    /// The sort keys of the query that was bound last, and [`Uses::ignores_order`] without that query.
    last_order: Option<(Vec<tree::SortKey>, bool)>,
    hidden_columns: usize,
    /// The number of nodes that subqueries have repeated.
    copies: usize,
    /// The work so far: see [`WORK_MAX`].
    work: usize,
}

/// A node, and what is known about its rows.
struct Rows {
    node: Node,
    /// The key that identifies a row of a table; `None` for a stream.
    table: Option<Key>,
    placed: Option<Placed>,
    /// The slot with the timestamp of the records.
    time: Slot,
    /// Where the rows come from, with the conditions on the rows of tables.
    origin: String,
    /// The conditions on streams.
    filters: Vec<String>,
    /// Whether they have passed an operator with state. Then their time cannot be replaced.
    has_state: bool,
    /// The window, if they are the results of one.
    window: Option<tree::Window>,
    /// The column of a `row_number()` that the next `WHERE` can limit.
    rank: Option<Slot>,
    /// Of a table: whether a join reads it to its end first.
    is_read_first: bool,
}

/// Says that rows are in the partition of a key.
#[derive(Clone)]
struct Placed {
    key: Key,
    /// The number of partitions. `None` for a repartition topic, which gets that of the topics read with it.
    partitions: Option<i32>,
}

/// The names that one item of `FROM` offers.
#[derive(Clone)]
struct Relation {
    alias: Option<String>,
    /// Its columns. One without a name is an object whose fields are all columns.
    items: Vec<(Option<String>, Slot)>,
    /// The slot whose members are the parts of the input record, if a row has one.
    record: Option<Slot>,
    key: Slot,
    time: Slot,
    /// It is an `UNNEST`: its alias alone names the element, and its fields need the alias.
    is_element: bool,
}

impl Relation {
    /// Whether its columns are those that `USING` has merged. They hide the others with their names.
    fn is_merged(&self) -> bool {
        self.alias.as_deref() == Some("")
    }
}

impl<'a> Binder<'a> {
    fn new(
        catalog: &'a dyn Catalog,
        views: &'a ParsedViews,
        rules: Rules,
        options: Options,
        now: Option<Timestamp>,
    ) -> Self {
        Self {
            catalog,
            rules,
            options,
            purpose: Purpose::Plain,
            with_header: Vec::new(),
            now,
            ends: false,
            has_only_tables: false,
            needs_streams: false,
            looking_up: Vec::new(),
            with: Vec::new(),
            views: views.expansion(),
            columns: Vec::new(),
            shapes: shapes::Shapes::default(),
            reads: Vec::new(),
            fields: NamedFields::new(),
            uses: Uses::default(),
            names: BTreeSet::new(),
            qualified: BTreeSet::new(),
            relations: 0,
            is_timed: false,
            ranks: Vec::new(),
            limited: Vec::new(),
            calls: workers::Calls::default(),
            type_tests: Vec::new(),
            budget: Budget::for_schemas(),
            enclosing: Vec::new(),
            subqueries: subquery::Subqueries::default(),
            is_argument: false,
            used_keys: Vec::new(),
            tested: Vec::new(),
            collected: Vec::new(),
            last_order: None,
            hidden_columns: 0,
            copies: 0,
            work: 0,
        }
    }

    /// Binds the rows that a query returns.
    fn answer(&mut self, query: &'a Query) -> Result<(Selected, Signature), SqlError> {
        if !matches!(self.purpose, Purpose::Plain) {
            self.with_header = query.selects.iter().map(|select| select.span).collect();
        }
        for number in 1..=self.purpose.parameter_slots() {
            self.column(&format!("${number}"));
            self.check_size(Span::default(), 0)?;
        }
        // The caller limits the rows of a query, and sorts them if it ends.
        let mut selected = self.query(query, self.ends || query.order_by.is_empty())?;
        let mut signature = Signature::default();
        match self.purpose {
            Purpose::Plain => {}
            Purpose::Describe(_) => signature = self.signature(query, &mut selected)?,
            Purpose::Execute(known, _) | Purpose::Reuse(known) => {
                self.expand_stars(known, &mut selected)?;
            }
        }
        Ok((selected, signature))
    }

    fn column(&mut self, text: &str) -> Slot {
        self.columns.push(Column { text: shorten(text, TEXT_BYTES_MAX), ..Column::default() });
        self.columns.len() - 1
    }

    /// The slot of a part of a record or an object.
    fn member(&mut self, of: Slot, member: &Member) -> Slot {
        if let Some((_, slot)) = self.columns[of].members.iter().find(|(it, _)| it == member) {
            return *slot;
        }
        let (name, ty) = match member {
            Member::Field(name) => {
                let object = self.columns[of].ty.as_deref();
                (name.as_str(), object.and_then(|it| types::field_of(it, name)).cloned())
            }
            Member::Key => ("_key", Some(Type::Text)),
            Member::Value => ("_value", None),
            Member::Headers => ("_headers", Some(Type::Map(Type::Text.into()))),
            Member::Topic => ("_topic", Some(Type::Text)),
            Member::Partition => ("_partition", Some(Type::Int)),
            Member::Offset => ("_offset", Some(Type::Long)),
            Member::TypeAt(_) => ("type_of", Some(Type::Text)),
            Member::Branches => ("branches()", None),
            Member::Exact(_) => ("exact", None),
            Member::NewUnions => ("new_unions()", None),
            Member::ExactKey => ("exact_key()", None),
        };
        let record = &self.columns[of].text;
        let text = match member {
            Member::TypeAt(part) | Member::Exact(part) => format!("{record}.{name}({part})"),
            _ => format!("{record}.{name}"),
        };
        let slot = self.column(&text);
        self.columns[slot].is_optional = member.is_optional();
        self.columns[of].members.push((member.clone(), slot));
        self.columns[slot].member_of = Some(of);
        let parts = self.columns[of].parts.clone();
        self.columns[slot].parts = parts.iter().map(|part| self.member(*part, member)).collect();
        self.columns[slot].ty = ty.map(|it| self.keep_type(it)).or_else(|| self.common_type(slot));
        slot
    }

    /// Counts a copy of a type as work, for the next [charge](Self::charge). It can have megabytes.
    fn keep_type(&mut self, ty: Type) -> Arc<Type> {
        self.work += types::heap_bytes(&ty) / TYPE_BYTES_PER_WORK;
        Arc::new(ty)
    }

    /// The type of a column of a union, if all its branches have one.
    fn common_type(&self, slot: Slot) -> Option<Arc<Type>> {
        let mut all = self.columns[slot].parts.iter().map(|part| self.columns[*part].ty.as_ref());
        let first = Arc::clone(all.next()??);
        all.try_fold(first, |one, other| match other? {
            other if *other == one => Some(one),
            other => types::unite(Type::clone(&one), other).map(Arc::new),
        })
    }

    /// The slot with the result of a program, which is added to `ops` unless it only reads a slot.
    fn assign(&mut self, program: Program, text: &str, ops: &mut Vec<Op>) -> Slot {
        let slot = match program.as_slot() {
            // Only programs may read a parameter, because only they are rewritten.
            Some(slot) if self.columns[slot].outer.is_some() => self.column_like(slot),
            Some(slot) => slot,
            None => self.column(text),
        };
        self.columns[slot].time_kind = self.columns[slot].time_kind.max(program.time_kind);
        if program.as_slot() != Some(slot) {
            ops.push(Op::Let(slot, program));
        }
        slot
    }

    /// The rows of a new node with state, as a stream.
    fn after(&mut self, mut node: Node, origin: &str, filters: Vec<String>) -> Rows {
        let origin = shorten(origin, TEXT_BYTES_MAX);
        let time = self.typed_column(&format!("{origin}._time"), Type::Timestamp);
        node.ops.push(Op::Time(time));
        Rows {
            node,
            table: None,
            placed: None,
            time,
            origin,
            filters,
            has_state: true,
            window: None,
            rank: None,
            is_read_first: false,
        }
    }

    /// The texts of columns, with commas between them.
    fn texts(&self, slots: &[Slot]) -> String {
        slots.iter().map(|slot| self.columns[*slot].text.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// A name for a store or a repartition topic that no other one has.
    fn name(&mut self, words: &str, shape: &str) -> String {
        let words = words.split(|it: char| !it.is_ascii_alphanumeric() && !"._".contains(it));
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        let plain = shorten(&words.join("-"), NAME_BYTES_MAX);
        let hashed = format!("{plain}-{:08x}", hash(shape));
        let mut name = plain;
        let mut number = 1;
        while !self.names.insert(name.clone()) {
            name = if number == 1 { hashed.clone() } else { format!("{hashed}-{number}") };
            number += 1;
        }
        name
    }

    fn store(&mut self, words: &str, shape: String, rows: &Rows) -> Store {
        Store { name: self.name(words, &shape), shape, filters: rows.filters.clone() }
    }

    /// Brings rows with equal values of `key` into the partition of that key, unless they are there.
    fn keyed(&mut self, rows: Rows, key: Key) -> (Keyed, Placed) {
        let placed = rows.placed.clone().filter(|placed| placed.key == key);
        let is_rekeyed = rows.table.as_ref().is_some_and(|own| *own != key);
        self.place(rows, key, placed, is_rekeyed)
    }

    /// Brings rows with equal values in `slots` into one partition. They are in one already if some of these
    /// values have decided where they are.
    fn grouped(&mut self, rows: Rows, slots: Vec<Slot>) -> (Keyed, Placed) {
        let is_enough = |placed: &Placed| placed.key.slots.iter().all(|slot| slots.contains(slot));
        let placed = rows.placed.clone().filter(is_enough);
        let is_table = rows.table.is_some();
        self.place(rows, Key { slots, form: KeyForm::Typed }, placed, is_table)
    }

    fn place(
        &mut self,
        rows: Rows,
        key: Key,
        placed: Option<Placed>,
        keeps_rows: bool,
    ) -> (Keyed, Placed) {
        let by = if key.slots.is_empty() {
            "all".to_owned()
        } else {
            format!("by {}", self.texts(&key.slots))
        };
        let shape = format!("{} {by}", rows.origin);
        let current = keeps_rows.then(|| self.store(&format!("rows {by}"), shape.clone(), &rows));
        let repartition = placed.is_none().then(|| self.name(&by, &shape));
        let by_producer = placed.as_ref().filter(|placed| placed.key.form == KeyForm::Topic);
        let placed_by = by_producer.map(|placed| placed.key.slots[0]);
        if let Some(placed) = by_producer.filter(|placed| placed.partitions.is_some()) {
            self.columns[placed.key.slots[0]].is_trusted = true;
        }
        let placed = placed.unwrap_or_else(|| Placed { key: key.clone(), partitions: None });
        (Keyed { node: rows.node, key, repartition, placed_by, rows: current }, placed)
    }

    /// Counts work, and fails beyond [`WORK_MAX`]. A stored statement may be older than that limit.
    fn charge(&mut self, span: Span, work: usize) -> Result<(), SqlError> {
        self.work += work;
        if self.work > WORK_MAX && !self.catalog.origin().is_stored {
            let help = "repeat large expressions less often, use fewer regular expressions, \
                        or split it into several pipelines";
            return Err(SqlError::new(span, "the statement takes too much work to plan", help)
                .with_state(SqlState::ProgramLimitExceeded));
        }
        Ok(())
    }

    /// Counts the work of placing conditions, each of which can examine all relations at each join. Up to
    /// [`RELATIONS_MAX`], the number of conditions bounds that well enough.
    fn charge_conditions(&mut self, span: Span, count: usize) -> Result<(), SqlError> {
        let pairs = self.relations.pow(2).saturating_sub(RELATIONS_MAX.pow(2));
        if pairs == 0 { Ok(()) } else { self.charge(span, count * pairs / PAIRS_PER_WORK) }
    }

    /// Checks the limits, with this many more columns.
    fn check_size(&self, span: Span, more: usize) -> Result<(), SqlError> {
        let (most, most_columns) = if self.rules.has_views {
            (views::RELATIONS_MAX, views::COLUMNS_MAX)
        } else {
            (RELATIONS_MAX, COLUMNS_MAX)
        };
        let message = if self.relations > most {
            format!("the statement reads more than {most} topics and subqueries")
        } else if self.columns.len() + more > most_columns {
            format!("the statement has more than {most_columns} columns")
        } else {
            return Ok(());
        };
        Err(SqlError::new(span, message, "split it into several pipelines")
            .with_state(SqlState::ProgramLimitExceeded))
    }
}

/// A hash that never changes, because it is stored.
pub(crate) fn hash(text: &str) -> u32 {
    let digest = Sha256::digest(text.as_bytes());
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// The text, or its start and its hash.
pub(crate) fn shorten(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}-{:08x}", &text[..text.floor_char_boundary(bytes_max - 9)], hash(text))
}
