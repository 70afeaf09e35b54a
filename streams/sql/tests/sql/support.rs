//! Topics in memory, and a caller of [`Run`] that reads them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::record::Header;
use vltava_schemas::wire::SchemaKey;
use vltava_schemas::{MessageId, Schema, SchemaType};
use vltava_sql::View;
use vltava_sql::ast::Statement;
use vltava_sql::run::{
    Answer, Describer, Interleaving, Limits, Mode, Run, RunError, Sampler, Step,
};
use vltava_sql::{
    Catalog, Choices, DatabaseTable, Declaration, Plan, Sample, Shape, SqlError, StatementOrigin,
    TopicInfo, TopicSize,
};
use vltava_streams::log_access::schemas::{NoSchema, Registered};
use vltava_streams::testing::TestRecord;
use vltava_streams::{Encoder, Keys, Sink, SinkConnection, SinkError, SinkSource};

/// 2024-01-01T00:00:00Z, and the value of `now()`, at noon of that day.
pub(crate) const START: Timestamp = Timestamp(1_704_067_200_000);
const NOW: Timestamp = Timestamp(START.0 + 12 * 3_600_000);

pub(crate) const FORBIDDEN_SCHEMA: u32 = 403;
pub(crate) const LIMITS: Limits = Limits { rows_max: 1000, bytes_max: 64 << 20 };

/// Topics, and their records in the order in which they were written. By default, it has dialect 3.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) topics: BTreeMap<String, TopicInfo>,
    pub(crate) records: Vec<(String, TestRecord)>,
    /// The versions of all subjects, the oldest first.
    pub(crate) schemas: Vec<(String, Registered)>,
    /// The declarations, the oldest first.
    pub(crate) tables: Vec<Declaration>,
    /// The topics with an index, and its columns with commas between them.
    pub(crate) indexes: Vec<(&'static str, &'static str)>,
    /// The topics that have another size than their records, or an unknown one.
    pub(crate) sizes: BTreeMap<&'static str, Option<TopicSize>>,
    pub(crate) choices: Option<Choices>,
    pub(crate) compacted: Vec<String>,
    pub(crate) views: BTreeMap<String, View>,
    pub(crate) is_stored: bool,
    pub(crate) has_first_dialect: bool,
    pub(crate) has_third_dialect: bool,
}

impl Default for Cluster {
    fn default() -> Self {
        Self { has_third_dialect: true, ..Self::second() }
    }
}

/// A database to which nothing connects.
struct Unreachable;

impl Sink for Unreachable {
    fn connect(&self, _: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        panic!("a run has connected to a database")
    }
}

impl Catalog for Cluster {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.topics.get(name).copied()
    }

    fn is_compacted(&self, topic: &str) -> bool {
        self.compacted.iter().any(|it| it == topic)
    }

    fn may_read(&self, _: &str) -> bool {
        true
    }

    fn topic_names(&self) -> Vec<String> {
        self.topics.keys().cloned().collect()
    }

    fn schema(&self, subject: &str) -> Result<Option<Registered>, String> {
        Ok(self.schemas.iter().rfind(|it| it.0 == subject).map(|it| it.1.clone()))
    }

    fn declaration(&self, name: &str) -> Result<Option<Declaration>, String> {
        Ok(self.tables.iter().rfind(|it| it.name == name || it.topic == name).cloned())
    }

    fn view(&self, name: &str) -> Result<Option<View>, SqlError> {
        Ok(self.views.get(name).cloned())
    }

    fn view_names(&self) -> Vec<String> {
        self.views.keys().cloned().collect()
    }

    fn sample(&self, topic: &str) -> Option<Arc<Sample>> {
        let mut sampler =
            Sampler::new(self.declaration(topic).unwrap().is_some_and(|it| it.has_envelope()));
        for (_, record) in self.records.iter().filter(|it| it.0 == topic) {
            sampler
                .push(Offset::ZERO, &batch(0, Codec::None, std::slice::from_ref(record)))
                .unwrap();
        }
        sampler.finish()
    }

    fn shape(&self, topic: &str) -> Option<Shape> {
        let mut describer = Describer::default();
        for (_, record) in self.records.iter().filter(|it| it.0 == topic) {
            describer
                .push(Offset::ZERO, &batch(0, Codec::None, std::slice::from_ref(record)))
                .unwrap();
        }
        Some(describer.shape())
    }

    fn size(&self, topic: &str) -> Option<TopicSize> {
        let records = self.records.iter().filter(|it| it.0 == topic).count() as u64;
        self.sizes.get(topic).copied().unwrap_or(Some(TopicSize { records, bytes: 0 }))
    }

    fn choices(&self) -> Option<Choices> {
        self.choices.clone()
    }

    fn index(&self, topic: &str) -> Option<Vec<String>> {
        let (_, columns) = self.indexes.iter().find(|it| it.0 == topic)?;
        Some(columns.split(',').map(str::to_owned).collect())
    }

    fn origin(&self) -> StatementOrigin {
        let dialect =
            if self.has_first_dialect { 1 } else { 2 + u16::from(self.has_third_dialect) };
        StatementOrigin { dialect, is_stored: self.is_stored, ..StatementOrigin::NEW }
    }

    fn keys(&self, _: &str) -> Result<Keys, String> {
        Ok(Keys::parse(&format!("k1={}=", "A".repeat(43))).unwrap())
    }

    fn database(&self, _: &str, _: &DatabaseTable) -> Result<Arc<dyn Sink>, String> {
        Ok(Arc::new(Unreachable))
    }
}

impl Cluster {
    /// An empty cluster with the dialect of release 1.1.
    pub(crate) fn second() -> Self {
        Self {
            topics: BTreeMap::new(),
            records: Vec::new(),
            schemas: Vec::new(),
            tables: Vec::new(),
            indexes: Vec::new(),
            sizes: BTreeMap::new(),
            choices: None,
            compacted: Vec::new(),
            views: BTreeMap::new(),
            is_stored: false,
            has_first_dialect: false,
            has_third_dialect: false,
        }
    }

    /// A topic, which is created with one partition if it does not exist.
    pub(crate) fn create(&mut self, topic: &str) -> &mut TopicInfo {
        self.topics.entry(topic.to_owned()).or_insert(TopicInfo { partitions: 1, is_table: false })
    }

    /// Runs a `CREATE TABLE`.
    pub(crate) fn declare(&mut self, text: &str) {
        let table = Declaration::parse(text).unwrap();
        self.create(&table.topic);
        self.tables.push(table);
    }

    /// Writes a record; by default, a millisecond after the previous one.
    pub(crate) fn send(&mut self, topic: &str, mut record: TestRecord) {
        self.create(topic);
        record.timestamp.get_or_insert(Timestamp(START.0 + self.records.len() as i64));
        self.records.push((topic.to_owned(), record));
    }

    /// Adds a version to a subject. Equal schemas have the same id.
    pub(crate) fn register(&mut self, subject: &str, schema_type: SchemaType, text: &str) {
        let schema = Arc::new(Schema::parse(schema_type, text, &[]).unwrap());
        let all = || self.schemas.iter().map(|it| &it.1);
        let same = all().find(|it| it.schema.text() == schema.text()).map(|it| it.id);
        let id = same.unwrap_or(all().map(|it| it.id).max().unwrap_or(0) + 1);
        self.schemas.push((subject.to_owned(), Registered { id, schema }));
    }

    pub(crate) fn named(&self, key: SchemaKey) -> Result<Registered, NoSchema> {
        let found = self.schemas.iter().map(|it| &it.1).find(|it| key == SchemaKey::Id(it.id));
        found.cloned().ok_or(match key {
            SchemaKey::Id(FORBIDDEN_SCHEMA) => NoSchema::Rejected("not authorized".to_owned()),
            _ => NoSchema::Missing,
        })
    }

    /// Encodes a text key and a JSON value with the latest schemas of a topic, if it has any.
    pub(crate) fn encode(&self, topic: &str, mut record: TestRecord) -> TestRecord {
        for (part, data) in [("key", &mut record.key), ("value", &mut record.value)] {
            if let (Some(schema), Some(data)) =
                (self.schema(&format!("{topic}-{part}")).unwrap(), data)
            {
                let text = std::mem::take(data);
                let encoder = Encoder::new(schema, MessageId::FIRST);
                match part {
                    "key" => encoder.text(&text, &mut Vec::new(), data).unwrap(),
                    _ => encoder.json(&text, data).unwrap(),
                }
            }
        }
        record
    }

    /// The plan of a statement, if it has one.
    pub(crate) fn plan(&self, statement: &Statement) -> Result<Option<Plan>, SqlError> {
        match statement {
            Statement::CreatePipeline(create) => Plan::of_pipeline(create, self).map(Some),
            Statement::Select { query, emit_changes } => {
                Plan::of_query(query, *emit_changes, NOW, self).map(Some)
            }
            Statement::CreateTable(create) => Declaration::in_dialect(create, self).map(|_| None),
            Statement::Explain(statement) => self.plan(statement),
            _ => Ok(None),
        }
    }

    /// Runs a plan. With [`Mode::Changes`], each record arrives after the previous one is processed,
    /// except those of a table that is read first. Otherwise they are all there from the start.
    pub(crate) fn run(&self, plan: &Plan, mode: Mode, limits: Limits) -> Result<Answer, RunError> {
        match self.complete(Run::new(plan, self, mode, limits)?, plan, mode) {
            Err(RunError::Repeat(fallback)) => {
                self.run(&plan.clone().fall_back(fallback), mode, limits)
            }
            answer => answer,
        }
    }

    /// Like [`Self::run`], for a run that the caller has prepared.
    pub(crate) fn complete(
        &self,
        mut run: Run,
        plan: &Plan,
        mode: Mode,
    ) -> Result<Answer, RunError> {
        let mut ends = BTreeMap::new();
        let mut batches = Vec::new();
        for (topic, record) in &self.records {
            let Some(source) = run.sources().iter().position(|it| it.topic == *topic) else {
                continue;
            };
            let of_key =
                record.key.as_ref().map(|key| partition_of_key(key, self.topics[topic].partitions));
            let place = (source, record.partition.or(of_key).map_or(0, |it| it.0));
            let end = ends.entry(place).or_insert(0);
            batches.push((place, batch(*end, Codec::None, std::slice::from_ref(record))));
            *end += 1;
        }
        let mut threads = Interleaving::new((self.records.len() + plan.origin.len()) as u64);
        loop {
            respond_to_call(&mut run)?;
            let wanted = match threads.step(&mut run)? {
                Step::Busy => continue,
                Step::Schema(key) => {
                    run.provide_schema(key, &self.named(key));
                    continue;
                }
                Step::Read { source, partition } => Some((source, partition)),
                Step::Idle if !batches.is_empty() => None,
                Step::Idle | Step::Done => break,
            };
            let is_there =
                |source: usize| mode != Mode::Changes || plan.reads[source].is_read_first;
            let is_next = |place| wanted.is_none_or(|it| it == place && is_there(it.0));
            if let Some(at) = batches.iter().position(|(place, _)| is_next(*place)) {
                let ((source, partition), batch) = batches.remove(at);
                run.push(source, partition, Offset::ZERO, &batch)?;
            } else if let Some((source, partition)) = wanted {
                run.end(source, partition);
            }
        }
        while run.close()? {
            respond_to_call(&mut run)?;
        }
        run.finish()
    }
}

fn respond_to_call(run: &mut Run) -> Result<(), RunError> {
    let Some((worker, call)) = run.take_call() else { return Ok(()) };
    run.on_response(&crate::workers::respond(&worker, &call.body))
}

/// A batch of records that starts at an offset.
pub(crate) fn batch(offset: i64, codec: Codec, records: &[TestRecord]) -> Bytes {
    let mut builder = BatchBuilder::new(codec, None);
    for TestRecord { key, value, headers, timestamp, .. } in records {
        let headers =
            headers.iter().map(|it| Header { key: it.0.as_bytes(), value: it.1.as_deref() });
        let headers: Vec<_> = headers.collect();
        builder.append(timestamp.unwrap_or(START), key.as_deref(), value.as_deref(), &headers);
    }
    builder.build(&BatchFields { base_offset: Offset(offset), ..BatchFields::default() }).unwrap()
}

/// The values of the rows of an answer.
pub(crate) fn values(answer: &Answer) -> Vec<&str> {
    answer.rows.iter().map(|row| row.value.as_ref().map_or("null", |it| it.get())).collect()
}
