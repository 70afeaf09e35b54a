//! Compares the plans of the statements in `statements.txt` with their samples, in each released dialect.
//!
//! A pipeline is stored as text, so every later release must derive the same plan from it. The file has its
//! own copies of the statements, because examples and generators change, and a sample must not.
//!
//! ```text
//! section NAME                  starts with an empty catalog; the other lines apply to the rest of it
//! topic NAME PARTITIONS
//! marked NAME PARTITIONS        a topic that is marked as a table
//! schema SUBJECT TYPE TEXT
//! fields TOPIC [a,b]            the fields of its sampled records
//! key TOPIC a,b                 the fields of their keys
//! CREATE TABLE …
//! CREATE PIPELINE …
//! ```
//!
//! A sample has the section, the number of the pipeline in it, the dialect, and a hash of the plan. A
//! statement that a dialect rejects has none. The plans themselves are written to `target/tmp/sql-plans.txt`:
//! to see what has changed, compare that file with the one from an earlier commit.
//! Never delete these samples to record them again: their dialects are released.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use vltava_samples::Samples;
use vltava_schemas::{Schema, SchemaType};
use vltava_sql::ast::Statement;
use vltava_sql::{
    Catalog, DatabaseTable, Declaration, Plan, Sample, StatementOrigin, StoreShape, TopicInfo,
    Writes, parse,
};
use vltava_streams::log_access::schemas::Registered;
use vltava_streams::{Keys, Sink, SinkConnection, SinkError, SinkSource};

const STATEMENTS: &str = include_str!("statements.txt");
const DIALECTS: [u16; 2] = [1, 2];

#[test]
#[allow(clippy::disallowed_methods, reason = "it writes a report")]
fn plans_of_stored_statements_match_their_samples() {
    let mut samples = Samples::new("sql-statements");
    let mut report = Vec::new();
    let mut rejected = Vec::new();
    let mut statements = 0;
    let mut plans = 0;
    for section in STATEMENTS.split("\nsection ").skip(1) {
        let (section, lines) = section.split_once('\n').unwrap();
        let mut catalog = Stored::default();
        let mut number = 0;
        for line in lines.lines().filter(|line| !line.is_empty()) {
            if !line.starts_with("CREATE PIPELINE") && !line.starts_with("CREATE OR REPLACE") {
                catalog.apply(line);
                continue;
            }
            number += 1;
            report.push(format!("\n{line}"));
            let parsed = parse(line).unwrap_or_else(|it| panic!("{}", it.render(line)));
            let [Statement::CreatePipeline(create)] = &parsed[..] else { panic!("{line}") };
            let before = plans;
            for dialect in DIALECTS {
                catalog.dialect = dialect;
                let name = format!("{section}.{number}.{dialect}");
                match Plan::of_pipeline(create, &catalog) {
                    Ok(plan) => {
                        let text = describe(&plan);
                        samples.bytes(&name, &Sha256::digest(text.as_bytes())[..8]);
                        report.push(format!("{name}\n{text}"));
                        plans += 1;
                    }
                    Err(error) => report.push(format!("{name} is rejected: {}", error.message)),
                }
            }
            if plans == before {
                rejected.push(line);
            }
        }
        statements += number;
    }
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("sql-plans.txt");
    std::fs::write(&path, report.join("\n")).unwrap();
    println!("{statements} statements have {plans} plans: see {}", path.display());
    assert!(rejected.is_empty(), "no dialect accepts these:\n{}", rejected.join("\n"));
    samples.check();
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
}

impl Stored {
    /// Applies a line that is not a pipeline.
    fn apply(&mut self, line: &str) {
        let mut words = line.splitn(3, ' ');
        let [kind, name, rest] = [(); 3].map(|()| words.next().unwrap_or_default());
        let names = rest.split_terminator(',').map(str::to_owned);
        match kind {
            "topic" | "marked" => {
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

    /// A statement is stored with a plain declaration of a marked topic.
    fn declaration(&self, name: &str) -> Result<Option<Declaration>, String> {
        let declared = self.tables.iter().rfind(|it| it.name == name || it.topic == name);
        let is_marked = self.topic(name).is_some_and(|it| it.is_table);
        Ok(declared.cloned().or_else(|| is_marked.then(|| Declaration::plain(name))))
    }

    fn sample(&self, topic: &str) -> Option<Arc<Sample>> {
        self.samples.get(topic).filter(|it| !it.fields.is_empty()).cloned().map(Arc::new)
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
