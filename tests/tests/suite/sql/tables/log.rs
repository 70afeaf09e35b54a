//! Topics in memory, and the queries over them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp, TopicId};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_sql::ast::Statement;
use vltava_sql::run::{Interleaving, Limits, Mode, Run, RunError, Step};
use vltava_sql::{
    Catalog, Choices, Declaration, Fallback, Plan, Sample, StatementOrigin, TopicInfo, parse,
};
use vltava_streams::log_access::schemas::NoSchema;

use super::Checked;

/// 2024-01-01T00:00:00Z
const START: Timestamp = Timestamp(1_704_067_200_000);

#[derive(Clone)]
pub(super) struct Record {
    pub(super) offset: i64,
    time: Timestamp,
    /// An empty one is a null.
    pub(super) key: String,
    pub(super) value: Option<String>,
}

#[derive(Clone, Default)]
pub(super) struct Partition {
    pub(super) records: Vec<Record>,
    pub(super) end: i64,
}

#[derive(Clone, Default)]
pub(super) struct Topic {
    pub(super) partitions: Vec<Partition>,
    pub(super) id: TopicId,
    pub(super) is_marked: bool,
    pub(super) declaration: Option<Declaration>,
}

#[derive(Clone)]
pub(super) struct Log {
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) dialect: u16,
    /// The wall clock.
    pub(super) now: Timestamp,
    /// The timestamp of the last record. Each record has a later one, unless it is late.
    newest: Timestamp,
    created_topics: u128,
    pub(super) choices: Option<Choices>,
}

impl Catalog for Log {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        let topic = self.topics.get(name)?;
        Some(TopicInfo { partitions: topic.partitions.len() as i32, is_table: topic.is_marked })
    }

    fn choices(&self) -> Option<Choices> {
        self.choices.clone()
    }

    fn topic_names(&self) -> Vec<String> {
        self.topics.keys().cloned().collect()
    }

    fn declaration(&self, name: &str) -> Result<Option<Declaration>, String> {
        Ok(self.topics.get(name).and_then(|topic| topic.declaration.clone()))
    }

    fn origin(&self) -> StatementOrigin {
        StatementOrigin { dialect: self.dialect, ..StatementOrigin::NEW }
    }

    /// The fields of the random rows. All other topics are declared.
    fn sample(&self, topic: &str) -> Option<Arc<Sample>> {
        let fields = ["k", "j", "n", "m", "at"].map(str::to_owned).into();
        self.topics[topic]
            .declaration
            .is_none()
            .then(|| Arc::new(Sample { fields, key: Vec::new() }))
    }
}

impl Log {
    /// Creates a topic for each `CREATE TABLE` in `declarations`.
    pub(super) fn new(declarations: &str, partitions: usize) -> Self {
        let mut log = Self {
            topics: BTreeMap::new(),
            dialect: vltava_sql::SECOND_DIALECT,
            now: START,
            newest: START,
            created_topics: 0,
            choices: None,
        };
        for statement in parse(declarations).unwrap() {
            let Statement::CreateTable(create) = statement else { panic!("{statement:?}") };
            log.create(&create.name.text, partitions).declaration =
                Some(Declaration::new(&create).unwrap());
        }
        log
    }

    /// Creates a topic, or replaces it with an empty one that has the same settings.
    pub(super) fn create(&mut self, name: &str, partitions: usize) -> &mut Topic {
        let topic = self.topics.entry(name.to_owned()).or_default();
        self.created_topics += 1;
        topic.id = TopicId::from_bits(self.created_topics);
        topic.partitions = vec![Partition::default(); partitions];
        topic
    }

    pub(super) fn write(&mut self, topic: &str, key: &str, value: Option<String>) {
        let count = self.topics[topic].partitions.len() as i32;
        self.write_to(topic, partition_of_key(key.as_bytes(), count).0 as usize, key, value);
    }

    pub(super) fn write_to(&mut self, topic: &str, index: usize, key: &str, value: Option<String>) {
        self.newest = Timestamp(self.newest.max(self.now).0 + 1);
        let Partition { records, end } = &mut self.topics.get_mut(topic).unwrap().partitions[index];
        records.push(Record { offset: *end, time: self.newest, key: key.to_owned(), value });
        *end += 1;
    }

    /// Writes a record with an old timestamp that no other record has. `index` wraps around.
    pub(super) fn write_late(
        &mut self,
        name: &str,
        index: usize,
        key: &str,
        value: Option<String>,
        age_ms: i64,
    ) {
        let topic = self.topics.get_mut(name).unwrap();
        let mut time = Timestamp(self.newest.0 - age_ms);
        while topic.records().any(|record| record.time == time) {
            time.0 -= 1;
        }
        let index = index % topic.partitions.len();
        let Partition { records, end } = &mut topic.partitions[index];
        records.push(Record { offset: *end, time, key: key.to_owned(), value });
        *end += 1;
    }

    /// Deletes each key of a topic from all partitions that have it.
    pub(super) fn delete_all(&mut self, topic: &str) {
        for (index, partition) in self.topics[topic].partitions.clone().iter().enumerate() {
            for record in last_by_key(partition.records.iter()).filter(|it| it.value.is_some()) {
                self.write_to(topic, index, &record.key, None);
            }
        }
    }

    pub(super) fn plan(&self, text: &str) -> Result<Plan, String> {
        let plan = parse(text).and_then(|statements| match &statements[0] {
            Statement::CreatePipeline(create) => Plan::of_pipeline(create, self),
            Statement::Select { query, .. } => Plan::of_query(query, false, self.now, self),
            other => panic!("{other:?}"),
        });
        plan.map_err(|error| format!("it is rejected: {}", error.render(text)))
    }

    /// The rows of a finished query.
    pub(super) fn query(&self, text: &str) -> Checked<Vec<String>> {
        let plan = self.plan(text)?;
        match self.run_plan(&plan, text) {
            Err(error) if error.downcast_ref() == Some(&RunError::Repeat(Fallback::InOrder)) => {
                self.run_plan(&plan.fall_back(Fallback::InOrder), text)
            }
            rows => rows,
        }
    }

    fn run_plan(&self, plan: &Plan, text: &str) -> Checked<Vec<String>> {
        let limits = Limits { rows_max: usize::MAX, bytes_max: usize::MAX };
        let mut run = Run::new(plan, self, Mode::Answer, limits)?;
        let records = self.topics.values().flat_map(Topic::records).count();
        let mut threads = Interleaving::new((text.len() + records) as u64);
        loop {
            match threads.step(&mut run)? {
                Step::Read { source, partition } => {
                    let topic = &self.topics[&run.sources()[source].topic];
                    for records in topic.partitions[partition as usize].batches(0, 500) {
                        run.push(source, partition, Offset::ZERO, &records)?;
                    }
                    run.end(source, partition);
                }
                Step::Schema(key) => run.provide_schema(key, &Err(NoSchema::Missing)),
                Step::Busy => {}
                Step::Idle | Step::Done => break,
            }
        }
        let rows = run.finish()?.rows;
        Ok(rows.iter().flat_map(|row| &row.value).map(|it| it.get().to_owned()).collect())
    }
}

impl Topic {
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.partitions.iter().flat_map(|partition| &partition.records)
    }

    /// The value of each key: the newest among the last records of all partitions.
    pub(super) fn rows(&self) -> Vec<&str> {
        let last = self.partitions.iter().flat_map(|it| last_by_key(it.records.iter()));
        let mut last: Vec<_> = last.collect();
        last.sort_unstable_by_key(|record| record.time);
        last_by_key(last.into_iter()).filter_map(|record| record.value.as_deref()).collect()
    }

    /// Removes old values and tombstones. A tombstone stays if another partition has its key, because the
    /// topic would otherwise describe another table.
    pub(super) fn compact(&mut self, keeps_tombstones: bool) {
        for index in 0..self.partitions.len() {
            let records = std::mem::take(&mut self.partitions[index].records);
            let stays = |record: &&Record| {
                keeps_tombstones
                    || record.value.is_some()
                    || self.records().any(|other| other.key == record.key)
            };
            let mut kept: Vec<_> = last_by_key(records.iter()).filter(stays).cloned().collect();
            kept.sort_unstable_by_key(|record| record.offset);
            self.partitions[index].records = kept;
        }
    }
}

impl Partition {
    /// The records from an offset on, in batches of at most `size`.
    pub(super) fn batches(&self, from: i64, size: usize) -> impl Iterator<Item = Bytes> {
        let records = &self.records[self.records.partition_point(|it| it.offset < from)..];
        let runs = records.chunk_by(|a, b| a.offset + 1 == b.offset);
        runs.flat_map(move |run| run.chunks(size)).map(batch)
    }
}

fn last_by_key<'a>(records: impl Iterator<Item = &'a Record>) -> impl Iterator<Item = &'a Record> {
    records.map(|it| (&it.key, it)).collect::<BTreeMap<_, _>>().into_values()
}

fn batch(records: &[Record]) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, None);
    for Record { time, key, value, .. } in records {
        let key = Some(key.as_bytes()).filter(|key| !key.is_empty());
        builder.append(*time, key, value.as_ref().map(String::as_bytes), &[]);
    }
    let fields = BatchFields { base_offset: Offset(records[0].offset), ..BatchFields::default() };
    builder.build(&fields).unwrap()
}
