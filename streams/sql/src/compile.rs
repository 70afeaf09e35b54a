//! A statement that is ready to run: what it reads, writes and stores, and its topology.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use vltava_protocol::ids::{RESULTS_PREFIX, TopicName};
use vltava_schemas::Schema;
use vltava_streams::log_access::schemas::Registered;
use vltava_streams::{BuildError, OnError, Site, Start, Timestamp, Topology};

use crate::ast::{CreatePipeline, Name, Query, Target};
use crate::catalog::{Catalog, Choices, Sample, View};
use crate::column::{Argument, ColumnType, Shape};
use crate::declaration::Declaration;
use crate::error::{Span, SqlError, SqlState};
use crate::lower::{Direct, StoreShape, WEIGHTED_SHUFFLE, constant_rows, lower, share};
use crate::pg_catalog::Listing;
use crate::pg_catalog::names::without_schemas;
use crate::plan::index::{KeyConditions, LookupKeys, key_columns};
use crate::plan::options::Options;
use crate::plan::prepared::{Inferred, Purpose, Signature};
use crate::plan::table_columns;
use crate::plan::tree::weighted::Weighted;
use crate::plan::tree::{NamedFields, Node, Op, Reading, Source, Tree};
use crate::plan::{Bound, Input, bind_pipeline, bind_query, quoted};
use crate::value::{Cutoff, Failure, Value, with_arena};

/// The topic to which the topology of a query writes its rows. It exists only in memory.
pub const QUERY_RESULT: &str = "__query.result";
/// The topic to which the topology of a query writes rejected and late records.
pub const QUERY_ERRORS: &str = "__query.errors";
/// A query without `FROM` reserves no memory, so its row must be small.
const CONSTANT_BYTES_MAX: usize = 1 << 20;

/// A statement whose names are resolved, and whose topology is known to build.
#[derive(Clone)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Plan {
    /// The topics that it reads, each once: tables first. Empty for a query without `FROM`.
    pub reads: Vec<Input>,
    /// What it writes.
    pub writes: Writes,
    /// The names of the fields of a result, in order. `*` stands for all fields of a record.
    pub columns: Vec<String>,
    /// What these fields, the timestamp and the headers are computed from, without aliases.
    pub expressions: Vec<String>,
    /// Where the results come from. Of a table, this has the conditions on its rows.
    pub origin: String,
    /// The secrets that it uses, by name.
    pub secrets: Vec<String>,
    /// The subjects whose schemas it was bound with, and their ids.
    pub schemas: BTreeMap<String, u32>,
    /// A subject, and the schema that the statement defines for it. Such a plan can only be tried: register
    /// the schema, and bind the statement again as a [stored](crate::StatementOrigin::is_stored) one.
    pub new_schema: Option<(String, Arc<Schema>)>,
    /// The workers whose responses it needs, each once. For a push, see [`Writes::worker`].
    pub calls: Vec<Name>,
    /// Its stores, and its repartition topics.
    pub stores: Vec<StoreShape>,
    /// Whether its result can depend on the order in which the partitions of its streams are merged.
    pub(crate) needs_order: bool,
    /// Whether it is a query that can be [repeated](Self::fall_back) without its partial states.
    pub(crate) has_partials: bool,
    /// See [`Fallback::Serial`].
    pub(crate) is_serial: bool,
    /// Whether the rows of a query have a [`SORT_HEADER`](crate::SORT_HEADER).
    pub is_sorted: bool,
    /// The `LIMIT` of a query. The topology applies neither it nor the `OFFSET`.
    pub limit: Option<u64>,
    pub(crate) offset: u64,
    /// For a query without `FROM`: its only row, as JSON, or none. Such a plan has no topology.
    pub constant: Option<Vec<Vec<u8>>>,
    /// The topics of the tasks to which its rows can return through internal topics.
    cycle_inputs: BTreeSet<TopicName>,
    /// For each stream, the stores that can keep a row for each of its records.
    pub(crate) growing: BTreeMap<String, Vec<String>>,
    name: String,
    /// See [`CreatePipeline::words`].
    words: String,
    pub(crate) tree: Arc<Tree>,
    pub(crate) listing: Arc<Listing>,
}

/// The topics that a statement writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writes {
    /// The topic after `INSERT INTO`; `None` for a database or a worker.
    pub topic: Option<String>,
    /// The worker after `INSERT INTO WORKER`.
    pub worker: Option<String>,
    /// With a column `_topic`: the text with which all its values start.
    pub prefix: Option<String>,
    /// Whether the result is a table: a record replaces the previous one with its key, and a null deletes it.
    pub is_table: bool,
    /// Whether that table is a materialized view.
    pub is_view: bool,
    /// The topic for records that fail: the option `errors`, or `<pipeline>.errors`.
    pub errors: String,
    /// The topic for late records, if it is not `errors`.
    pub late: Option<String>,
    /// Further topics, such as that for the excess of a rate limit.
    pub others: Vec<String>,
}

impl Signature {
    /// Describes a query. `types` are those that the client has given to its first parameters.
    pub fn of_query(
        query: &Query,
        emit_changes: bool,
        now: Timestamp,
        catalog: &dyn Catalog,
        types: &[Option<ColumnType>],
    ) -> Result<Self, SqlError> {
        let options = Options::of_query(QUERY_ERRORS, emit_changes);
        let purpose = Purpose::Describe(Inferred::new(types));
        Ok(bind_query(query, options, (now, !emit_changes), catalog, purpose)?.1)
    }
}

/// A slower way to run a query. A run never asks for its own, or for an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// Groups get their rows one by one, because one has failed or could overflow.
    InOrder,
    /// In addition, no partition runs ahead, because there is no memory for its outputs.
    Serial,
}

impl Plan {
    /// Binds a pipeline.
    pub fn of_pipeline(create: &CreatePipeline, catalog: &dyn Catalog) -> Result<Self, SqlError> {
        let create = &*without_schemas(create, catalog)?;
        let topic = match &create.target {
            Target::Topic(topic) => Some(topic.text.clone()),
            Target::Database { .. } | Target::Worker(_) => None,
        };
        let bind = |moved| {
            let bound = bind_pipeline(create, catalog, moved)?;
            Self::new(bound, &create.name.text, topic.clone(), create.name.span)
        };
        let mut plan = bind(BTreeSet::new())?;
        // A stream on a cycle cannot wait for its tables, so its lookups would miss their rows. Each cycle
        // passes a task that uses the partitions of an input as they are.
        if !plan.cycle_inputs.is_empty() && plan.tree.rules.avoids_cycles {
            plan = bind(plan.cycle_inputs)?;
        }
        if !plan.cycle_inputs.is_empty() && !catalog.origin().is_stored {
            let message = "the rows of a lookup would return to the task that reads its table, so a later \
                lookup could miss rows";
            return Err(SqlError::new(
                create.name.span,
                message,
                "add the option repartition = true",
            )
            .with_state(SqlState::FeatureNotSupported));
        }
        let writes = Writes { is_view: create.view.is_some(), ..plan.writes };
        Ok(Self { words: create.words.clone(), writes, ..plan })
    }

    /// Binds a query. `now` is the value of `now()`. Its topology writes to [`QUERY_RESULT`] and
    /// [`QUERY_ERRORS`].
    pub fn of_query(
        query: &Query,
        emit_changes: bool,
        now: Timestamp,
        catalog: &dyn Catalog,
    ) -> Result<Self, SqlError> {
        Self::of_query_for(query, emit_changes, now, catalog, Purpose::Plain)
    }

    /// Binds an execution of a prepared query. Its rows have the fields of the signature's columns.
    pub fn of_prepared(
        query: &Query,
        emit_changes: bool,
        now: Timestamp,
        catalog: &dyn Catalog,
        (signature, arguments): (&Signature, &[Argument]),
    ) -> Result<Self, SqlError> {
        let values = arguments.iter().map(Argument::value).collect::<Result<Vec<_>, _>>()?;
        Self::of_query_for(query, emit_changes, now, catalog, Purpose::Execute(signature, &values))
    }

    fn of_query_for<'a>(
        query: &'a Query,
        emit_changes: bool,
        now: Timestamp,
        catalog: &'a dyn Catalog,
        mut purpose: Purpose<'a>,
    ) -> Result<Self, SqlError> {
        let options = Options::of_query(QUERY_ERRORS, emit_changes);
        let counts = [purpose.limit(query)?, purpose.offset(query)?];
        let (bound, _) = bind_query(query, options, (now, !emit_changes), catalog, purpose)?;
        // The first rows of a query that does not end are a table, whose changes have no limit.
        let is_ranked = emit_changes && !query.order_by.is_empty();
        let [limit, offset] = counts.map(|it| it.filter(|_| !is_ranked).map(|(rows, _)| rows));
        let span = bound.tree.uses.views.place(bound.tree.root.span);
        let listing = Arc::new(table_columns::find(&bound.tree, now, catalog)?);
        Ok(Self {
            limit,
            offset: offset.unwrap_or(0),
            listing,
            ..Self::new(bound, "query", Some(QUERY_RESULT.to_owned()), span)?
        })
    }

    fn new(bound: Bound, name: &str, topic: Option<String>, span: Span) -> Result<Self, SqlError> {
        let Bound { tree, reads } = bound;
        let output = &tree.output;
        let options = &tree.options;
        let writes = Writes {
            topic,
            worker: tree.uses.push.as_ref().map(|(worker, _)| worker.clone()),
            prefix: output.topic.map(|slot| tree.columns[slot].prefix.clone()),
            is_table: output.table.is_some(),
            is_view: false,
            errors: options.errors.clone(),
            late: options.late.clone().filter(|late| *late != options.errors),
            others: tree.uses.topics.clone(),
        };
        let columns =
            output.fields.iter().map(|(name, _)| name.as_deref().unwrap_or("*").to_owned());
        let slots = output.fields.iter().map(|it| it.1).chain(output.time).chain(output.headers);
        let in_statement = |it: &Name| Name { span: tree.uses.views.place(it.span), ..it.clone() };
        let mut plan = Self {
            reads,
            writes,
            columns: columns.collect(),
            expressions: slots.map(|slot| tree.columns[slot].text.clone()).collect(),
            origin: output.origin.clone(),
            secrets: tree.uses.secrets.clone(),
            schemas: tree.uses.schemas.clone(),
            new_schema: tree.uses.new_schema.clone(),
            calls: tree.uses.calls.iter().map(in_statement).collect(),
            stores: Vec::new(),
            needs_order: false,
            has_partials: false,
            is_serial: false,
            is_sorted: !output.order.is_empty(),
            limit: None,
            offset: 0,
            constant: None,
            cycle_inputs: BTreeSet::new(),
            growing: BTreeMap::new(),
            name: name.to_owned(),
            words: String::new(),
            tree: Arc::new(tree),
            listing: Arc::default(),
        };
        if matches!(*plan.tree.root.source, Source::Nothing) {
            let failed = |failure: Failure| {
                SqlError::new(span, &failure, "correct the expression").with_state(failure.state())
            };
            let rows = constant_rows(&plan.tree).map_err(failed)?;
            if rows.iter().any(|row| row.len() > CONSTANT_BYTES_MAX) {
                let message = "the row of a query without FROM is longer than 1 MiB";
                return Err(SqlError::new(span, message, "select shorter values")
                    .with_state(SqlState::ProgramLimitExceeded));
            }
            plan.constant = Some(rows);
            return Ok(plan);
        }
        let lowered = lower(&plan.tree, name, &plan.target(name));
        let program = lowered.topology.build().map_err(|error| cannot_build(&error, span))?;
        plan.needs_order = lowered.needs_order;
        plan.growing = lowered.growing;
        plan.has_partials = lowered.has_partials && plan.tree.combines_groups;
        if let Some(tree) = share(&plan.tree, lowered.occurrences) {
            let shared = lower(&tree, name, &plan.target(name));
            // The rows of one occurrence may return to the task of another, whose time would then stop.
            if shared.topology.build().is_ok_and(|program| !program.has_cycle()) {
                let tree = Arc::new(tree);
                return Ok(Self { stores: shared.stores, tree, ..plan });
            }
        }
        Ok(Self { stores: lowered.stores, cycle_inputs: program.cycle_inputs(), ..plan })
    }

    /// The topic to which a topology with this name writes its results. A database follows an internal one.
    pub(crate) fn target(&self, name: &str) -> String {
        self.writes.topic.clone().unwrap_or_else(|| format!("{RESULTS_PREFIX}{name}.rows"))
    }

    /// The schema of the values that it writes, if they have one.
    pub fn output_schema(&self) -> Option<&Registered> {
        self.tree.output.value_encoder.as_ref().map(|encoder| encoder.registered())
    }

    /// Where it begins to read its streams. Tables are always read from their beginning.
    pub fn start(&self) -> Start {
        self.tree.options.start
    }

    /// The declarations that it was bound with, by the names that it has for them.
    pub fn tables(&self) -> &BTreeMap<String, Declaration> {
        &self.tree.uses.tables
    }

    /// The plain views that it has expanded, also within other views, by their names.
    pub fn views(&self) -> &BTreeMap<String, View> {
        &self.tree.uses.views.all
    }

    /// The parts of [samples](Catalog::sample) that it was bound with, by their topics.
    pub fn samples(&self) -> &BTreeMap<String, Sample> {
        &self.tree.uses.samples
    }

    /// What it has decided from the sizes of its inputs. Bind it again with [these](Catalog::choices).
    pub fn choices(&self) -> &Choices {
        &self.tree.uses.choices
    }

    /// What the author of a materialized view should know about its streams, as sentences.
    pub fn notes(&self) -> Vec<String> {
        if !self.writes.is_view {
            return Vec::new();
        }
        let growing = self.growing.iter().map(|(topic, stores)| {
            format!(
                "These stores can grow with each record of {topic}: {}. To bound them, read (SELECT * FROM \
                 {} WHERE _time > now() - INTERVAL '7 days') instead.",
                stores.join(", "),
                quoted(topic)
            )
        });
        let streams = self.reads.iter().filter(|it| !it.is_table).map(|it| it.topic.as_str());
        let streams = streams.collect::<Vec<_>>().join(", ");
        let retention = (!streams.is_empty()).then(|| {
            format!(
                "The view keeps the records that retention deletes from {streams}, and then differs from \
                 its query."
            )
        });
        growing.chain(retention).collect()
    }

    /// The warnings that need no records.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let order =
            "ORDER BY without LIMIT has no effect here, because the rows of a table have no order";
        let order = self.tree.uses.ignores_order.then(|| order.to_owned());
        let others = self.tree.uses.warnings.iter().chain(&self.listing.warnings).cloned();
        order.into_iter().chain(others).collect()
    }

    pub(crate) fn named_fields(&self) -> &NamedFields {
        &self.tree.fields
    }

    /// A new topology with this name. With `target`, it writes its results there instead of to
    /// [`Writes::topic`].
    pub fn topology(&self, name: &str, target: Option<&str>) -> Topology {
        let topology = lower(&self.tree, name, target.unwrap_or(&self.target(name))).topology;
        let on_error = self.tree.options.on_error.map_or(OnError::Fail, |(on_error, _)| on_error);
        if self.writes.is_view { topology.of_view(on_error) } else { topology }
    }

    /// The same query, after a run has returned [`RunError::Repeat`](crate::run::RunError::Repeat).
    #[must_use]
    pub fn fall_back(self, fallback: Fallback) -> Self {
        let mut tree = Tree::clone(&self.tree);
        tree.combines_groups = false;
        tree.rules.combines_rows = false;
        Self {
            tree: Arc::new(tree),
            needs_order: true,
            has_partials: false,
            is_serial: fallback == Fallback::Serial,
            ..self
        }
    }

    /// The topology for a run in memory. It pushes nothing: it writes those rows as it would for a database.
    /// Rows are checked against their schemas, but stay JSON.
    pub(crate) fn dry_topology(
        &self,
        cutoff: Option<Cutoff>,
        needs_order: Arc<AtomicBool>,
    ) -> Topology {
        let mut tree = Tree::clone(&self.tree);
        tree.uses.push = None;
        tree.output.is_dry = true;
        tree.output.cutoff = cutoff;
        tree.output.needs_order = needs_order;
        lower(&tree, "query", &self.target("query")).topology
    }

    /// Where it uses `type_of`, `MESSAGE` or the option `message`, which release 1.0 cannot bind.
    pub fn names_types(&self) -> Option<Span> {
        self.tree.uses.names_types
    }

    /// Whether the stores of both plans have the same names, shapes and partitions.
    pub fn has_stores_of(&self, other: &Self) -> bool {
        let [own, others] =
            [self, other].map(|plan| plan.stores.iter().map(|it| (&it.name, &it.shape)));
        own.eq(others) && self.widths() == other.widths()
    }

    /// The partitions of its operators over tables and over streams, unless they follow its inputs.
    fn widths(&self) -> [Option<i32>; 2] {
        [self.choices().width, self.tree.options.partitions.map(|(count, _)| count)]
    }

    /// Checks that the state of `old` means the same to this statement, in what the shapes of their stores do
    /// not show. The error is a clause with the cause.
    pub fn check_state_of(&self, old: &Self) -> Result<(), String> {
        if self.stores.iter().any(|store| store.shape == WEIGHTED_SHUFFLE) {
            self.check_rows_of(old)?;
        }
        if self.widths() != old.widths() {
            return Err("that state has another number of partitions".to_owned());
        }
        let (before, now) = (old.tree.options.grace, self.tree.options.grace);
        // Stored timers include the grace period. In event time only the clocks do, which must not go back.
        let is_safe = now == before || self.tree.is_timed && now < before;
        if !is_safe && !old.stores.is_empty() {
            return Err("that state depends on the old value of the option grace".to_owned());
        }
        for store in &self.stores {
            let Some(kept) = old.stores.iter().find(|it| it.name == store.name) else { continue };
            for (text, exact) in store.aggregates.iter().zip(&store.exact_texts) {
                let mut stored = kept.aggregates.iter().zip(&kept.exact_texts);
                if stored.any(|it| it.0 == text && it.1 != exact) {
                    return Err(format!("another aggregate would get the state of {text}"));
                }
            }
        }
        Ok(())
    }

    /// A weighted row is retracted by computing it again, which must give the same bytes.
    fn check_rows_of(&self, old: &Self) -> Result<(), String> {
        if let (Some(own), Some(others)) = (self.lookups(), old.lookups()) {
            let cause =
                "a table that it looks up has other columns, conditions, schemas or declarations";
            return if own == others { Ok(()) } else { Err(cause.to_owned()) };
        }
        let [own, others] = [self, old].map(|plan| {
            let Tree { columns, options, .. } = &*plan.tree;
            let texts: Vec<_> = columns.iter().map(|it| (&it.text, &it.ty)).collect();
            let message = options.message.as_ref().map(|name| &name.text);
            let written = plan.output_schema().map(|it| it.schema.text());
            let inputs =
                plan.tables().values().filter(|it| plan.writes.topic.as_ref() != Some(&it.topic));
            let tables: Vec<_> = inputs.map(ToString::to_string).collect();
            (&plan.schemas, texts, message, written, tables, plan.samples())
        });
        let cause = match () {
            () if self.words != old.words => "another query or target",
            () if own != others => "other schemas, declarations or columns",
            () => return Ok(()),
        };
        Err(format!("the stored rows of its tables were computed with {cause}"))
    }

    /// All that its weighted rows depend on, if they are only the rows of topics that streams look up.
    fn lookups(&self) -> Option<Vec<String>> {
        let nodes = self.tree.root.all();
        let tables: Vec<_> = nodes.iter().filter_map(|node| self.lookup(node)).collect();
        let is_all = tables.len() == nodes.iter().filter(|node| node.is_weighted()).count();
        let stores = self.stores.iter().filter(|it| it.aggregates.is_empty());
        let columns = stores.map(|it| format!("{:?}", it.exact_texts));
        is_all.then(|| columns.chain(tables).collect())
    }

    /// Describes the table of such a lookup, if each of its steps has an exact text.
    fn lookup(&self, node: &Node) -> Option<String> {
        let Source::Join(join) = &*node.source else { return None };
        let Source::Upserts(upserts) = &*join.right.node.source else { return None };
        let Source::Weighted(Weighted::Source(rows)) = &*upserts.input.source else { return None };
        let Source::Scan { topic, reading: Reading::Table { keep }, record } = &*rows.input.source
        else {
            return None;
        };
        let steps = rows.input.ops.iter().chain(&upserts.input.ops).map(|op| match op {
            Op::Let(_, program) => Some(("let", program.exact_text.as_deref()?)),
            Op::Filter(program) => Some(("where", program.exact_text.as_deref()?)),
            Op::Time(_) => Some(("time", "")),
            Op::Key(..) | Op::Unnest { .. } => None,
        });
        let steps: Vec<_> = steps.collect::<Option<_>>()?;
        let schemas = ["key", "value"].map(|part| self.schemas.get(&format!("{topic}-{part}")));
        let declared =
            self.tables().values().find(|it| it.topic == *topic).map(ToString::to_string);
        let shape = &upserts.store.shape;
        let message = self.tree.columns[*record].message;
        Some(format!("{:?}", (shape, upserts.key.form, keep, message, steps, schemas, declared)))
    }

    /// The topics of which each record with a key either is a weighted row, or counts as a failing one.
    pub(crate) fn weighted_topics(&self) -> BTreeSet<String> {
        let mut other_scans = BTreeMap::<&String, i32>::new();
        for node in self.tree.root.all() {
            if let Source::Scan { topic, .. } = &*node.source {
                *other_scans.entry(topic).or_default() += 1;
            } else if let Source::Weighted(Weighted::Source(rows)) = &*node.source
                && let Source::Scan { topic, .. } = &*rows.input.source
                && !self.schemas.contains_key(&format!("{topic}-key"))
            {
                *other_scans.entry(topic).or_default() -= 1;
            }
        }
        other_scans.into_iter().filter(|it| it.1 == 0).map(|it| it.0.clone()).collect()
    }

    /// The names of all workers that it calls or pushes to. One may occur twice.
    pub fn workers(&self) -> impl Iterator<Item = &String> {
        self.calls.iter().map(|name| &name.text).chain(&self.writes.worker)
    }

    /// The declaration with the types and the key of its table. Only a statement of dialect 3 has one, and
    /// only if it writes a table to a topic that no user has declared.
    pub fn declaration(&self) -> Option<&Declaration> {
        self.tree.uses.result.as_ref()
    }

    /// The names of the columns that make up the key of its table, if it writes them all.
    pub fn key_columns(&self) -> Option<Vec<String>> {
        key_columns(&self.tree.output, &self.tree.columns)
    }

    /// For each of [`Self::columns`], the type that all its values certainly have. It is `None` before
    /// dialect 3, for a `*`, for a JSON field, and for a value that is computed from one in a way that leaves
    /// its type open.
    pub fn column_types(&self) -> &[Option<ColumnType>] {
        &self.tree.uses.column_types
    }

    /// Of a new pipeline in dialect 3: each part that would mean something else in dialect 2, with its place.
    pub fn changes_of_meaning(&self) -> impl ExactSizeIterator<Item = String> {
        let all = self.tree.uses.changes.iter();
        all.map(|((line, column), change)| format!("line {line}, column {column}: {change}"))
    }

    /// The columns that it writes, unless it has a `*`.
    pub fn written_shape(&self) -> Option<Shape> {
        let fields = self.tree.output.fields.iter().map(|(name, slot)| {
            let ty = self.tree.columns[*slot].ty.as_deref();
            Some((name.clone()?, ty.map_or(Shape::Unknown, Shape::of_schema)))
        });
        let fields: Arc<[_]> = fields.collect::<Option<_>>()?;
        Some(Shape::Object { is_complete: !fields.is_empty(), fields })
    }

    /// The keys whose records are all that a query needs of a topic. `None` if it cannot use an index. The
    /// error says why it cannot with these values.
    pub fn lookup_keys(&self, topic: &str) -> Option<Result<LookupKeys, String>> {
        let conditions = KeyConditions::of(&self.tree, topic)?.ok()?;
        Some(with_arena(|arena| conditions.keys(&[], arena)).map_err(|it| it.to_string()))
    }

    /// Whether a query needs only the current rows of a topic with an index, and none of its history.
    pub fn reads_only_rows(&self, topic: &str) -> bool {
        self.tree.root.all().into_iter().all(|node| match &*node.source {
            Source::Scan { topic: own, record, .. } if own == topic => {
                self.tree.columns[*record].index.is_some()
            }
            _ => true,
        })
    }

    /// The timestamp before which a query ignores the records of a topic, so the caller need not read them.
    pub fn since(&self, topic: &str) -> Option<Timestamp> {
        self.tree.uses.since.get(topic).copied()
    }

    fn explain_since(&self, topic: &str) -> Option<String> {
        let time = Value::from_millis(self.since(topic)?.0);
        with_arena(|arena| {
            Some(format!("skips the records of {topic} before {}", time.to_text(arena).ok()??))
        })
    }

    /// How a query uses the index of a topic, if that has one.
    fn explain_index(&self, topic: &str) -> Option<String> {
        let keys = match KeyConditions::of(&self.tree, topic)? {
            Ok(_) => self.lookup_keys(topic)?,
            Err(reason) => Err(reason.to_owned()),
        };
        let what = match keys {
            Ok(keys) if keys.prefixes.is_empty() => "keys",
            Ok(_) => "the first columns of keys",
            Err(reason) => {
                return Some(format!("scans {topic} despite its index, because {reason}"));
            }
        };
        let is_direct = Direct::of(&self.tree).is_some();
        let rest =
            if is_direct { ", and needs the operators below only for a large result" } else { "" };
        Some(format!("looks up {what} in the index of {topic}{rest}"))
    }

    /// The key of a weighted result, and the joins that more partitions do not make faster.
    fn explain_tables(&self) -> Vec<String> {
        let (Tree { root, output, columns, .. }, mut lines) = (&*self.tree, Vec::new());
        if let Some(key) = output.table.as_ref().filter(|_| root.is_weighted() && !output.is_query)
        {
            let texts: Vec<_> = key.slots.iter().map(|slot| &columns[*slot].text[..]).collect();
            lines.push(format!(
                "has the key {}",
                if texts.is_empty() { "all".to_owned() } else { texts.join(", ") }
            ));
        }
        lines.extend(self.choices().width.map(|width| format!("runs with partitions = {width}")));
        for node in root.all() {
            if let Source::Weighted(Weighted::Join(join)) = &*node.source
                && join.keys[0].slots.is_empty()
            {
                lines.push(format!(
                    "runs {} in one task, because it has no equality",
                    join.store.name
                ));
            }
        }
        lines
    }

    /// The text of `EXPLAIN`: what it reads, writes and keeps, and its operators.
    pub fn explain(&self) -> String {
        if self.constant.is_some() {
            return "reads nothing\n".to_owned();
        }
        let mut lines = Vec::new();
        for read in &self.reads {
            let kind = if read.is_table { "table" } else { "stream" };
            let order = if read.is_read_first { ", before the streams" } else { "" };
            lines.push(format!("reads the {kind} {}{order}", read.topic));
            lines.extend(self.explain_index(&read.topic));
            lines.extend(self.explain_since(&read.topic));
        }
        lines.extend(self.calls.iter().map(|name| format!("calls the worker {}", name.text)));
        let Writes { topic, worker, prefix, is_table, is_view: _, errors, late, others } =
            &self.writes;
        let kind = if *is_table { "table" } else { "stream" };
        let columns = self.columns.join(", ");
        let database =
            self.tree.uses.database.as_ref().map(|(_, table)| format!("to the database {table}"));
        let worker = worker.as_ref().map(|name| format!("to the worker {name}"));
        match topic.clone().or(database).or(worker).filter(|_| !self.tree.output.is_query) {
            Some(topic) => lines.push(format!("writes the {kind} {topic}: {columns}")),
            None => lines.push(format!("gives a {kind}: {columns}")),
        }
        lines.extend(self.explain_tables());
        if !self.tree.output.is_query {
            lines.extend(prefix.iter().map(|it| format!("writes topics that start with {it}")));
            lines.extend(others.iter().map(|topic| format!("writes {topic}")));
            lines.push(format!("writes records that fail to {errors}"));
            lines.extend(late.iter().map(|late| format!("writes late records to {late}")));
        }
        let new = self.new_schema.as_ref();
        let used = self.schemas.iter().filter(|it| new.is_none_or(|new| new.0 != *it.0));
        lines.extend(used.map(|(subject, id)| format!("uses the schema {id} of {subject}")));
        lines.extend(
            new.map(|(subject, it)| format!("registers in {subject}: {}", it.text().trim())),
        );
        for StoreShape { name, shape, aggregates, .. } in &self.stores {
            let colon = if aggregates.is_empty() { "" } else { ": " };
            lines.push(format!("keeps {name}: {shape}{colon}{}", aggregates.join(", ")));
        }
        lines.extend(self.notes());
        format!("{}\n\n{}", lines.join("\n"), self.topology(&self.name, None).explain())
    }
}

fn cannot_build(error: &BuildError, span: Span) -> SqlError {
    match error {
        BuildError::Untimed { site: Site::Text { line, column }, .. } => SqlError::new(
            Span { line: *line, column: *column, length: 1 },
            "this would run in event time, which a table does not have",
            "compute the table in a pipeline of its own",
        ),
        BuildError::Pattern { site: Site::Text { line, column }, .. } => SqlError::new(
            Span { line: *line, column: *column, length: 1 },
            "the pattern has too many steps, because each repetition counts",
            "write a+, and compare count(a._time) in a condition",
        ),
        BuildError::Changelog { .. } | BuildError::Topic { .. } | BuildError::Dot { .. } => {
            SqlError::new(span, error, "choose a shorter name, of letters, digits, '_' and '-'")
        }
        _ => SqlError::new(span, error, "split the statement into several pipelines"),
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut plan = f.debug_struct("Plan");
        plan.field("reads", &self.reads).field("writes", &self.writes).finish_non_exhaustive()
    }
}
