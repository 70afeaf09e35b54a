//! The topics that the pipelines of a dry run would have written, for its later statements.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use vltava_access::Access;
use vltava_base::resources::Use;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Header};
use vltava_sql::run::{Answer, Row};
use vltava_sql::write::Record;
use vltava_sql::{
    Catalog, DatabaseTable, Declaration, Plan, Reserved, Sample, Shape, Span, SqlError, SqlState,
    StatementOrigin, TopicInfo, TopicSize, View, ViewDefinition,
};
use vltava_statements::{Samples, SqlCatalog};
use vltava_streams::log_access::schemas::Registered;
use vltava_streams::{Keys, Sink};

use super::session::Stop;

/// The most bytes of all results of a request.
const BYTES_MAX: usize = 32 << 20;

/// The topics of the cluster, with those of a dry run in front of them. Each of these has one partition.
pub(super) struct Topics {
    pub(super) cluster: SqlCatalog,
    access: Access,
    results: BTreeMap<String, Results>,
    bytes: usize,
    /// The declarations of a dry run, by their topics.
    tables: BTreeMap<String, Declaration>,
    /// The plain views of a dry run.
    pub(super) views: BTreeMap<String, View>,
    /// The columns of the index that `CREATE INDEX` is checking. Its query reads no other table.
    pub(super) to_index: Option<Vec<String>>,
    /// The dialect of the statement that is being bound.
    pub(super) dialect: u16,
    /// The topics whose samples the current statement has asked for, and those that were found.
    pub(super) wanted: RefCell<BTreeSet<String>>,
    pub(super) samples: Samples,
    /// The same for the types of their fields.
    pub(super) wanted_shapes: RefCell<BTreeSet<String>>,
    pub(super) shapes: BTreeMap<String, Shape>,
    /// It covers the shapes, if there are many.
    pub(super) shape_memory: Vec<Reserved>,
    /// Whether the types in records count. They do not for the columns of a view.
    pub(super) has_shapes: bool,
    /// Those of the client's connection.
    pub(super) settings: Arc<BTreeMap<String, String>>,
}

#[derive(Default)]
struct Results {
    /// In the order of their times.
    rows: Vec<Row>,
    is_table: bool,
    /// The schema that the values would have. The rows are JSON.
    schema: Option<Registered>,
    lacks_rows: bool,
}

impl Topics {
    pub(super) fn new(cluster: SqlCatalog, access: Access) -> Self {
        let (results, tables, wanted, samples, wanted_shapes, shapes, settings) =
            Default::default();
        Self {
            dialect: cluster.origin().dialect,
            cluster,
            access,
            shape_memory: Vec::new(),
            results,
            bytes: 0,
            views: BTreeMap::new(),
            has_shapes: true,
            to_index: None,
            tables,
            wanted,
            samples,
            wanted_shapes,
            shapes,
            settings,
        }
    }

    /// Adds a declaration, and an empty topic if it has none.
    pub(super) fn declare(&mut self, table: Declaration) {
        if self.topic(&table.topic).is_none() {
            self.results.entry(table.topic.clone()).or_default().is_table = true;
        }
        self.tables.insert(table.topic.clone(), table);
    }

    /// Adds the results of a pipeline.
    pub(super) fn add(&mut self, plan: &Plan, answer: &Answer) {
        let size = |row: &Row| {
            let value = row.value.as_ref().map_or(0, |value| value.get().len());
            let length =
                |text: &Option<String>| size_of::<String>() + text.as_ref().map_or(0, String::len);
            let headers = row.headers.iter().map(|(name, value)| name.len() + length(value));
            size_of::<Row>() + length(&row.key) + value + headers.sum::<usize>()
        };
        self.bytes += answer.rows.iter().map(size).sum::<usize>();
        let lacks_rows = answer.rows_omitted > 0 || self.bytes > BYTES_MAX;
        let of_rows = answer.rows.iter().filter_map(|row| Some((row.topic.as_ref()?, Some(row))));
        for (topic, row) in plan.writes.topic.iter().map(|topic| (topic, None)).chain(of_rows) {
            let results = self.results.entry(topic.clone()).or_default();
            results.is_table = plan.writes.is_table;
            results.schema = plan.output_schema().cloned();
            results.lacks_rows |= lacks_rows;
            results.rows.extend(row.filter(|_| !lacks_rows).cloned());
        }
        if let Some(table) = plan.declaration() {
            self.tables.insert(table.topic.clone(), table.clone());
        }
        self.results.values_mut().for_each(|results| results.rows.sort_by_key(|row| row.time));
    }

    /// Adds the records of an `INSERT` or a `DELETE`, if the dry run has made their topic and they are text.
    pub(super) fn write(&mut self, topic: &str, records: Vec<Record>, now: Timestamp) -> bool {
        let Some(results) = self.results.get_mut(topic) else { return false };
        self.bytes += records.iter().map(Record::memory).sum::<usize>();
        let row = |Record { key, value, time, .. }| {
            let key = key.map(String::from_utf8).transpose().ok()?;
            let value = value.as_deref().map(serde_json::from_slice).transpose().ok()?;
            Some(Row { topic: None, key, time: time.unwrap_or(now).0, headers: Vec::new(), value })
        };
        let Some(rows) = records.into_iter().map(row).collect::<Option<Vec<_>>>() else {
            return false;
        };
        results.lacks_rows |= self.bytes > BYTES_MAX;
        if !results.lacks_rows {
            results.rows.extend(rows);
        }
        true
    }

    /// Whether a query gets the records of this name from a dry run or the catalog, and not from a topic.
    pub(super) fn is_computed(&self, topic: &str) -> bool {
        vltava_sql::is_computed_topic(topic) || self.results.contains_key(topic)
    }

    /// The records that a dry run has made for a topic; `None` if it has not written that topic.
    pub(super) fn records(&self, topic: &str) -> Result<Option<Bytes>, Stop> {
        if vltava_sql::is_computed_topic(topic) {
            return Ok(Some(Bytes::new()));
        }
        let Some(results) = self.results.get(topic) else { return Ok(None) };
        if results.lacks_rows {
            let message = format!("the results for {topic} are too large for a dry run");
            return Err(Stop::failed(message, "read fewer records, with --last"));
        }
        let mut batch = BatchBuilder::new(Codec::None, None);
        for Row { key, value, time, headers, .. } in &results.rows {
            let value = value.as_ref().map(|value| value.get().as_bytes());
            let headers = headers.iter().map(|(name, value)| Header {
                key: name.as_bytes(),
                value: value.as_ref().map(String::as_bytes),
            });
            let headers: Vec<_> = headers.collect();
            batch.append(Timestamp(*time), key.as_ref().map(String::as_bytes), value, &headers);
        }
        if batch.is_empty() {
            return Ok(Some(Bytes::new()));
        }
        Ok(Some(batch.build(&BatchFields::default()).expect("nothing is compressed")))
    }
}

impl Catalog for Topics {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        let own =
            self.results.get(name).map(|it| TopicInfo { partitions: 1, is_table: it.is_table });
        own.or_else(|| self.cluster.topic(name))
    }

    fn index(&self, topic: &str) -> Option<Vec<String>> {
        let columns = self.to_index.clone().or_else(|| self.cluster.index(topic));
        columns.filter(|_| !self.results.contains_key(topic))
    }

    fn is_compacted(&self, topic: &str) -> bool {
        !self.results.contains_key(topic) && self.cluster.is_compacted(topic)
    }

    fn report_missing(&self, topic: &str) {
        self.cluster.report_missing(topic);
    }

    fn may_read(&self, topic: &str) -> bool {
        self.cluster.may_read(topic)
    }

    fn may_write(&self, topic: &str) -> bool {
        self.cluster.may_write(topic)
    }

    /// If queries hold their whole pool, it uses that of sessions, so that a tool can still connect. It takes
    /// at most a third of what its user may have of either pool, so that its query can still start.
    fn reserve(&self, bytes: usize) -> Result<Reserved, SqlError> {
        for of in [Use::Queries, Use::SqlSessions] {
            let pool = self.access.memory(of);
            if bytes <= of.limits(pool.total()).per_user / 3
                && let Ok(reservation) = pool.try_reserve(bytes)
            {
                return Ok(Box::new(reservation));
            }
        }
        let message =
            format!("the catalog needs {bytes} bytes of memory, and this user has less left");
        let help = "end other queries, select fewer tables, or raise memory.bytes";
        Err(SqlError::new(Span::default(), message, help).with_state(SqlState::OutOfMemory))
    }

    fn topic_names(&self) -> Vec<String> {
        let mut names = self.cluster.topic_names();
        names
            .extend(self.results.keys().filter(|name| self.cluster.topic(name).is_none()).cloned());
        names
    }

    fn schema(&self, subject: &str) -> Result<Option<Registered>, String> {
        let own = subject.strip_suffix("-value").and_then(|topic| self.results.get(topic));
        own.map_or_else(|| self.cluster.schema(subject), |results| Ok(results.schema.clone()))
    }

    fn declaration(&self, name: &str) -> Result<Option<Declaration>, String> {
        let own = self.tables.values().find(|it| it.name == name || it.topic == name);
        own.map_or_else(|| self.cluster.declaration(name), |table| Ok(Some(table.clone())))
    }

    fn declaration_text(&self, topic: &str) -> Option<String> {
        let own = self.tables.get(topic).map(ToString::to_string);
        own.or_else(|| self.cluster.declaration_text(topic))
    }

    fn view(&self, name: &str) -> Result<Option<View>, SqlError> {
        self.views.get(name).map_or_else(|| self.cluster.view(name), |view| Ok(Some(view.clone())))
    }

    fn view_names(&self) -> Vec<String> {
        let mut names = self.cluster.view_names();
        names.retain(|name| !self.views.contains_key(name));
        names.into_iter().chain(self.views.keys().cloned()).collect()
    }

    fn view_owning(&self, topic: &str) -> Option<String> {
        self.cluster.view_owning(topic)
    }

    fn definition(&self, view: &str) -> Option<ViewDefinition> {
        self.cluster.definition(view)
    }

    fn settings(&self) -> Arc<BTreeMap<String, String>> {
        Arc::clone(&self.settings)
    }

    fn sample(&self, topic: &str) -> Option<Arc<Sample>> {
        self.wanted.borrow_mut().insert(topic.to_owned());
        self.samples.get(topic).cloned()
    }

    fn shape(&self, topic: &str) -> Option<Shape> {
        if !self.has_shapes {
            return None;
        }
        let shape = self.shapes.get(topic).cloned();
        self.wanted_shapes.borrow_mut().extend(shape.is_none().then(|| topic.to_owned()));
        shape
    }

    fn origin(&self) -> StatementOrigin {
        StatementOrigin { dialect: self.dialect, ..StatementOrigin::NEW }
    }

    fn size(&self, topic: &str) -> Option<TopicSize> {
        self.cluster.size(topic)
    }

    fn keys(&self, secret: &str) -> Result<Keys, String> {
        self.cluster.keys(secret)
    }

    fn database(&self, secret: &str, table: &DatabaseTable) -> Result<Arc<dyn Sink>, String> {
        self.cluster.database(secret, table)
    }
}
