//! Compares the plans of the statements in `statements.txt` with their samples, in each dialect. Those
//! in `views.txt` need dialect 3.
//!
//! A pipeline is stored as text, so every later release must derive the same plan from it. The file has its
//! own copies of the statements, because examples and generators change, and a sample must not.
//!
//! ```text
//! section NAME                  starts with an empty catalog; the other lines apply to the rest of it
//! topic NAME PARTITIONS
//! marked NAME PARTITIONS        a topic that is marked as a table
//! compacted NAME PARTITIONS     a compacted topic
//! schema SUBJECT TYPE TEXT
//! fields TOPIC [a,b]            the fields of its sampled records
//! key TOPIC a,b                 the fields of their keys
//! CREATE TABLE …
//! CREATE VIEW …                 its sample has the types of its columns
//! CREATE MATERIALIZED VIEW …    the later statements can read it
//! CREATE PIPELINE …
//! ```
//!
//! A sample has the section, the number of the statement in it, the dialect, and a hash of the plan. A
//! statement that a dialect rejects has none. In dialect 3, a statement over tables has one for each of two
//! choices. The plans themselves are written to `target/tmp`, with the names of the files of samples: to see
//! what has changed, compare such a file with the one from an earlier commit.
//! Never delete the samples of a released dialect to record them again.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use vltava_samples::Samples;
use vltava_schemas::{Schema, SchemaType};
use vltava_sql::ast::Statement;
use vltava_sql::{
    Catalog, Choices, ColumnType, DatabaseTable, Declaration, Plan, Sample, SqlError,
    StatementOrigin, StoreShape, TopicInfo, View, Writes, parse,
};
use vltava_streams::log_access::schemas::Registered;
use vltava_streams::{Keys, Sink, SinkConnection, SinkError, SinkSource, Timestamp};

const STATEMENTS: &str = include_str!("statements.txt");
const VIEWS: &str = include_str!("views.txt");

#[test]
fn plans_of_stored_statements_match_their_samples() {
    let mut recorder = Recorder::new("sql-statements");
    let rejected = recorder.add(STATEMENTS, &[1, 2]);
    recorder.check(&rejected);
}

#[test]
fn plans_of_dialect_3_match_their_samples() {
    let mut recorder = Recorder::new("sql-dialect-3");
    // Its types reject some statements of the earlier dialects.
    recorder.add(STATEMENTS, &[3]);
    let rejected = recorder.add(VIEWS, &[3]);
    recorder.check(&rejected);
}

struct Recorder {
    format: &'static str,
    samples: Samples,
    report: Vec<String>,
}

impl Recorder {
    fn new(format: &'static str) -> Self {
        Self { format, samples: Samples::new(format), report: Vec::new() }
    }

    /// Adds the statements of a file. Returns those that all these dialects reject.
    fn add<'a>(&mut self, file: &'a str, dialects: &[u16]) -> Vec<&'a str> {
        let mut rejected = Vec::new();
        for section in file.split("\nsection ").skip(1) {
            let (section, lines) = section.split_once('\n').unwrap();
            let mut catalog = Stored::default();
            let mut number = 0;
            for line in lines.lines().filter(|line| !line.is_empty()) {
                if !line.starts_with("CREATE") || line.starts_with("CREATE TABLE") {
                    catalog.apply(line);
                    continue;
                }
                number += 1;
                self.report.push(format!("\n{line}"));
                let parsed = parse(line).unwrap_or_else(|it| panic!("{}", it.render(line)));
                let mut is_accepted = false;
                for dialect in dialects {
                    catalog.dialect = *dialect;
                    let name = format!("{section}.{number}.{dialect}");
                    match self.add_statement(&name, &parsed[0], &mut catalog) {
                        Ok(()) => is_accepted = true,
                        Err(error) => self.report.push(format!("{name} is rejected: {error}")),
                    }
                }
                rejected.extend((!is_accepted).then_some(line));
            }
        }
        rejected
    }

    fn add_statement(
        &mut self,
        name: &str,
        statement: &Statement,
        catalog: &mut Stored,
    ) -> Result<(), SqlError> {
        if let Statement::CreateView(create) = statement {
            let view = View::new(create, Timestamp(0), catalog)?;
            self.add_text(name, &format!("view {:?}", (&view.columns, &view.inputs)));
            catalog.views.insert(create.name.text.clone(), view);
            return Ok(());
        }
        let Statement::CreatePipeline(create) = statement else { panic!("{statement:?}") };
        let small_tables = catalog.topics.keys().cloned().collect();
        catalog.choices = Choices { width: Some(1), small_tables };
        let plan = Plan::of_pipeline(create, catalog)?;
        if catalog.dialect < 3 {
            self.add_text(name, &describe(&plan));
            return Ok(());
        }
        self.add_text(name, &describe_with_types(&plan));
        if plan.choices().width.is_some() {
            catalog.choices = Choices { width: Some(3), small_tables: BTreeSet::new() };
            let wide = Plan::of_pipeline(create, catalog)?;
            self.add_text(&format!("{name}.wide"), &describe_with_types(&wide));
        }
        if let Some(table) = plan.declaration().filter(|_| plan.writes.is_view) {
            catalog.topics.insert(table.topic.clone(), TopicInfo { partitions: 1, is_table: true });
            catalog.tables.push(table.clone());
        }
        Ok(())
    }

    fn add_text(&mut self, name: &str, text: &str) {
        self.samples.bytes(name, &Sha256::digest(text.as_bytes())[..8]);
        self.report.push(format!("{name}\n{text}"));
    }

    #[allow(clippy::disallowed_methods, reason = "it writes a report")]
    fn check(self, rejected: &[&str]) {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.txt", self.format));
        std::fs::write(&path, self.report.join("\n")).unwrap();
        println!("the plans are in {}", path.display());
        assert!(rejected.is_empty(), "no dialect accepts these:\n{}", rejected.join("\n"));
        self.samples.check();
    }
}

/// Like [`describe`], with what only the plans of dialect 3 have.
fn describe_with_types(plan: &Plan) -> String {
    let Choices { width, small_tables } = plan.choices();
    let types = plan.column_types().iter().map(|ty| ty.map(ColumnType::name));
    let lines = [
        describe(plan),
        format!("choices {:?}", (width, small_tables)),
        format!("views {:?}", (plan.writes.is_view, plan.views().keys().collect::<Vec<_>>())),
        format!("types {:?}", types.collect::<Vec<_>>()),
        format!("declares {:?}", plan.declaration().map(ToString::to_string)),
    ];
    lines.join("\n")
}

/// What a plan uses, stores and runs. It has no wording of `EXPLAIN`, which may change.
fn describe(plan: &Plan) -> String {
    let mut lines = Vec::new();
    for read in &plan.reads {
        lines.push(format!("reads {:?}", (&read.topic, read.is_table, read.is_read_first)));
    }
    let Writes { topic, worker, prefix, is_table, is_view: _, errors, late, others } = &plan.writes;
    lines.push(format!("writes {:?}", (topic, worker, prefix, is_table, errors, late, others)));
    lines.push(format!("result {:?}", (&plan.columns, &plan.expressions, &plan.origin)));
    let workers: Vec<_> = plan.workers().collect();
    let schema = plan.output_schema().map(|it| it.schema.text());
    lines.push(format!("uses {:?}", (&plan.secrets, workers, &plan.schemas, schema)));
    for (name, table) in plan.tables() {
        lines.push(format!("table {name} {table}"));
    }
    for (topic, Sample { fields, key }) in plan.samples() {
        lines.push(format!("sample {:?}", (topic, fields, key)));
    }
    for StoreShape { name, shape, aggregates, filters, .. } in &plan.stores {
        lines.push(format!("store {:?}", (name, shape, aggregates, filters)));
    }
    let program = plan.topology("p", None).build().unwrap();
    for node in program.nodes() {
        let inputs = [node.input, node.with].map(|input| input.map(|id| id.0));
        let details = (&node.topic, node.formats, &node.pattern, &node.worker);
        lines.push(format!("node {} {} {inputs:?} {details:?}", node.name, node.operator.name()));
    }
    lines.join("\n")
}

/// The catalog of a stored statement.
#[derive(Default)]
struct Stored {
    dialect: u16,
    topics: BTreeMap<String, TopicInfo>,
    /// The versions of all subjects, the oldest first.
    schemas: Vec<(String, Registered)>,
    /// The declarations, the oldest first.
    tables: Vec<Declaration>,
    samples: BTreeMap<String, Sample>,
    compacted: Vec<String>,
    views: BTreeMap<String, View>,
    choices: Choices,
}

impl Stored {
    /// Applies a line that has no sample.
    fn apply(&mut self, line: &str) {
        let mut words = line.splitn(3, ' ');
        let [kind, name, rest] = [(); 3].map(|()| words.next().unwrap_or_default());
        let names = rest.split_terminator(',').map(str::to_owned);
        match kind {
            "topic" | "marked" | "compacted" => {
                self.compacted.extend((kind == "compacted").then(|| name.to_owned()));
                let info =
                    TopicInfo { partitions: rest.parse().unwrap(), is_table: kind == "marked" };
                self.topics.insert(name.to_owned(), info);
            }
            "schema" => {
                let (format, text) = rest.split_once(' ').unwrap();
                let schema = Schema::parse(SchemaType::from_name(format).unwrap(), text, &[]);
                let id = self.schemas.len() as u32 + 1;
                let registered = Registered { id, schema: Arc::new(schema.unwrap()) };
                self.schemas.push((name.to_owned(), registered));
            }
            "fields" => {
                let sample = Sample { fields: names.collect(), key: Vec::new() };
                self.samples.insert(name.to_owned(), sample);
            }
            "key" => self.samples.get_mut(name).unwrap().key = names.collect(),
            _ => {
                let table =
                    Declaration::parse(line).unwrap_or_else(|it| panic!("{}", it.render(line)));
                let info = TopicInfo { partitions: 1, is_table: false };
                self.topics.entry(table.topic.clone()).or_insert(info);
                self.tables.push(table);
            }
        }
    }
}

impl Catalog for Stored {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.topics.get(name).copied()
    }

    fn topic_names(&self) -> Vec<String> {
        self.topics.keys().cloned().collect()
    }

    fn schema(&self, subject: &str) -> Result<Option<Registered>, String> {
        Ok(self.schemas.iter().rfind(|it| it.0 == subject).map(|it| it.1.clone()))
    }

    /// A statement is stored with a plain declaration of a marked or compacted topic.
    fn declaration(&self, name: &str) -> Result<Option<Declaration>, String> {
        let declared = self.tables.iter().rfind(|it| it.name == name || it.topic == name);
        let is_marked = self.topic(name).is_some_and(|it| it.is_table)
            || self.compacted.iter().any(|it| it == name);
        Ok(declared.cloned().or_else(|| is_marked.then(|| Declaration::plain(name))))
    }

    fn sample(&self, topic: &str) -> Option<Arc<Sample>> {
        self.samples.get(topic).filter(|it| !it.fields.is_empty()).cloned().map(Arc::new)
    }

    fn view(&self, name: &str) -> Result<Option<View>, SqlError> {
        Ok(self.views.get(name).cloned())
    }

    fn choices(&self) -> Option<Choices> {
        Some(self.choices.clone())
    }

    fn origin(&self) -> StatementOrigin {
        StatementOrigin { dialect: self.dialect, is_stored: true, ..StatementOrigin::NEW }
    }

    fn keys(&self, _: &str) -> Result<Keys, String> {
        Ok(Keys::parse(&format!("k1={}=", "A".repeat(43))).unwrap())
    }

    fn database(&self, _: &str, _: &DatabaseTable) -> Result<Arc<dyn Sink>, String> {
        Ok(Arc::new(Unreachable))
    }
}

/// A database to which nothing connects.
struct Unreachable;

impl Sink for Unreachable {
    fn connect(&self, _: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        panic!("planning has connected to a database")
    }
}
