//! One random case: records, a statement, and the comparison with PostgreSQL. It needs no broker.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_sql::ast::Statement;
use vltava_sql::run::{Interleaving, Limits, Mode, Run, RunError, Step};
use vltava_sql::{
    Catalog, DIALECT, FIRST_DIALECT, Fallback, Plan, SECOND_DIALECT, StatementOrigin, TopicInfo,
    parse,
};
use vltava_streams::REASON_HEADER;
use vltava_streams::log_access::schemas::NoSchema;
use vltava_streams::testing::Stepper;

use super::statements::{Generator, STREAMS, TABLES};

/// What a session of PostgreSQL runs first.
pub(super) const SCHEMA: &str = "SET timezone = 'UTC'; SET jit = off;
    CREATE TEMP TABLE item (id text, k text, j text, n numeric, m numeric);
    CREATE TEMP TABLE logged (LIKE item, _key text, _time timestamptz, items item[]);";

/// 2024-01-01T00:00:00Z
const START_MS: i64 = 1_704_067_200_000;
/// The most that a record is behind an earlier one, if they are out of order.
const DISORDER_SECONDS: i64 = 4;

type Failure = Box<dyn std::error::Error>;

/// A record in the log.
struct Record {
    topic: &'static str,
    partition: i32,
    offset: i64,
    key: Option<String>,
    value: Option<Value>,
    batch: bytes::Bytes,
}

pub(super) struct Case {
    random: ChaCha8Rng,
    partitions: BTreeMap<String, i32>,
    records: Vec<Record>,
    options: String,
    query: String,
    dialect: u16,
    is_table: bool,
    /// The query for PostgreSQL, with all rows. It returns one JSON object per row.
    pub(super) question: String,
}

impl Catalog for Case {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.partitions
            .get(name)
            .map(|&partitions| TopicInfo { partitions, is_table: TABLES.contains(&name) })
    }

    fn topic_names(&self) -> Vec<String> {
        self.partitions.keys().cloned().collect()
    }

    fn origin(&self) -> StatementOrigin {
        StatementOrigin { dialect: self.dialect, ..StatementOrigin::NEW }
    }
}

impl Case {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let is_timed = random.random_ratio(1, 3);
        let is_disordered = random.random::<bool>();
        let depth = *[1, 1, 2, 2, 2, 3, 3].choose(&mut random).unwrap();
        let mut generator =
            Generator { random: &mut random, is_timed, tables: 0, with: Vec::new() };
        let relation = generator.relation(depth);
        let (ours, theirs): (Vec<_>, Vec<_>) = generator.with.into_iter().unzip();
        let select = |with: Vec<String>, from| {
            let with =
                if with.is_empty() { String::new() } else { format!("WITH {} ", with.join(", ")) };
            format!("{with}SELECT a.id, a.k, a.j, a.n, a.m FROM {from} a")
        };
        let topics = STREAMS.iter().chain(&TABLES);
        let partitions = topics.map(|it| ((*it).to_owned(), random.random_range(1..4))).collect();
        let grace = if is_disordered { DISORDER_SECONDS } else { 0 };
        let options = format!(
            "grace = INTERVAL '{grace} seconds', repartition = {}",
            random.random_ratio(1, 5)
        );
        let query = select(ours, &relation.ours);
        let is_table = relation.is_table;
        let mut case = Self {
            random,
            partitions,
            records: Vec::new(),
            options,
            query,
            is_table,
            dialect: SECOND_DIALECT,
            question: String::new(),
        };
        case.write_records(is_timed, grace);
        let topics = STREAMS.iter().chain(&TABLES).map(|topic| {
            format!(
                "{topic} AS (SELECT * FROM jsonb_populate_recordset(NULL::logged, '{}'))",
                case.rows(topic)
            )
        });
        let topics = topics.collect::<Vec<_>>().join(", ");
        case.question = format!(
            "WITH {topics} SELECT to_jsonb(q)::text FROM ({}) q",
            select(theirs, &relation.theirs)
        );
        case
    }

    /// A case with a given query, over topics of three partitions that have no records yet.
    pub(super) fn of_query(query: &str, options: &str, topics: &[&str], is_table: bool) -> Self {
        Self {
            random: ChaCha8Rng::seed_from_u64(0),
            partitions: topics.iter().map(|topic| ((*topic).to_owned(), 3)).collect(),
            records: Vec::new(),
            options: options.to_owned(),
            query: query.to_owned(),
            is_table,
            dialect: SECOND_DIALECT,
            question: String::new(),
        }
    }

    /// Random values of the five columns. A NULL is `null`, or a missing field.
    fn row(&mut self, id: &str) -> Value {
        let random = &mut self.random;
        let mut row = json!({ "id": id });
        for column in ["k", "j", "n", "m"] {
            row[column] = match (random.random_range(0..12), column) {
                (0, _) => continue,
                (1, _) => Value::Null,
                (_, "n") => json!(f64::from(random.random_range(-4..32)) / 4.0),
                (2, "m") => json!(f64::from(random.random_range(0..4))),
                (_, "m") => json!(random.random_range(0..4)),
                _ => json!(format!("k{}", random.random_range(0..6))),
            };
        }
        row
    }

    /// Writes changes of the tables, and then records of the streams.
    fn write_records(&mut self, is_timed: bool, disorder: i64) {
        for at in 0..self.random.random_range(0..60) {
            let topic = *TABLES.choose(&mut self.random).unwrap();
            let key = format!("k{}", self.random.random_range(0..5));
            let mut value = self.random.random_ratio(5, 6).then(|| self.row(&key));
            if let Some(value) = &mut value {
                value["k"] = json!(key);
            }
            self.write(topic, Some(key), value, START_MS - 100_000 + at * 1000);
        }
        let mut newest = 10;
        for at in 0..self.random.random_range(0..60) {
            newest += *[0, 0, 1, 1, 2, 6].choose(&mut self.random).unwrap();
            let time = START_MS + (newest - self.random.random_range(0..=disorder)) * 1000;
            let mut value = self.row(&format!("r{at}"));
            value["at"] = json!(time);
            if self.random.random_ratio(5, 6) {
                let items = 0..self.random.random_range(0..4);
                value["items"] = items.map(|item| self.row(&format!("i{item}"))).collect();
            }
            let topic = *STREAMS.choose(&mut self.random).unwrap();
            let key = value["k"].as_str().map(str::to_owned);
            let value = self.random.random_ratio(19, 20).then_some(value);
            self.write(topic, key, value, if is_timed { START_MS + 86_400_000 + at } else { time });
        }
    }

    pub(super) fn write(
        &mut self,
        topic: &'static str,
        key: Option<String>,
        value: Option<Value>,
        time: i64,
    ) {
        let count = self.partitions[topic];
        let any = self.random.random_range(0..count);
        let partition = key.as_ref().map_or(any, |key| partition_of_key(key.as_bytes(), count).0);
        // With gaps, as after compaction. So the batch fits into any partition.
        let offset = self.records.len() as i64;
        let fields = BatchFields { base_offset: Offset(offset), ..BatchFields::default() };
        let mut builder = BatchBuilder::new(Codec::None, None);
        let text = value.as_ref().map(Value::to_string);
        builder.append(
            Timestamp(time),
            key.as_ref().map(String::as_bytes),
            text.as_ref().map(String::as_bytes),
            &[],
        );
        self.records.push(Record {
            topic,
            partition,
            offset,
            key,
            value,
            batch: builder.build(&fields).unwrap(),
        });
    }

    /// The rows of a topic, for PostgreSQL.
    fn rows(&self, topic: &str) -> Value {
        let mut rows = BTreeMap::new();
        for (at, Record { key, value, .. }) in
            self.records.iter().filter(|it| it.topic == topic).enumerate()
        {
            let mut row = value.clone();
            if let Some(row) = &mut row {
                let seconds = row["at"].as_i64().map_or(0, |at| (at - START_MS) / 1000);
                row["_time"] =
                    json!(format!("2024-01-01 00:{:02}:{:02}", seconds / 60, seconds % 60));
                row["_key"] = json!(key);
            }
            rows.insert(
                if TABLES.contains(&topic) { key.clone() } else { Some(at.to_string()) },
                row,
            );
        }
        rows.into_values().flatten().collect()
    }

    /// Compares PostgreSQL's rows with those of the pipeline in each dialect, and of the finished query.
    pub(super) fn check(mut self, expected: &[String]) -> Result<(), String> {
        let pipeline = format!(
            "CREATE PIPELINE p WITH ({}) AS INSERT INTO results {}",
            self.options, self.query
        );
        let query = self.query.clone();
        let expected = normalized(expected);
        let of_query = self.random.random_range(SECOND_DIALECT..=DIALECT);
        let pipelines = (FIRST_DIALECT..=DIALECT).map(|dialect| (dialect, &pipeline));
        for (dialect, text) in pipelines.chain([(of_query, &query)]) {
            self.dialect = dialect;
            let rows = if *text == query { self.run_query(text) } else { self.run_pipeline(text) };
            let text = format!("in dialect {dialect}: {text}");
            let rows = normalized(&rows.map_err(|error| format!("{text}\n{error}"))?);
            if rows != expected {
                let only = |a: &[String], b: &[String]| {
                    let count = |all: &[String], row| all.iter().filter(|it| *it == row).count();
                    a.iter()
                        .filter(|row| count(a, *row) > count(b, *row))
                        .take(5)
                        .cloned()
                        .collect::<Vec<_>>()
                };
                let (missing, extra) = (only(&expected, &rows), only(&rows, &expected));
                return Err(format!(
                    "{text}\nof {} rows, missing: {missing:?}\nextra: {extra:?}",
                    expected.len()
                ));
            }
        }
        Ok(())
    }

    fn plan(&self, text: &str) -> Result<Plan, String> {
        let plan = parse(text).and_then(|statements| match &statements[0] {
            Statement::CreatePipeline(create) => Plan::of_pipeline(create, self),
            Statement::Select { query, .. } => {
                Plan::of_query(query, false, Timestamp(START_MS), self)
            }
            other => panic!("{other:?}"),
        });
        // A pipeline whose tasks would form a cycle is rejected with this advice.
        let advised = text.replace("repartition = false", "repartition = true");
        if advised != text && plan.as_ref().is_err_and(|it| it.help.ends_with("repartition = true"))
        {
            return self.plan(&advised);
        }
        let plan = plan.map_err(|error| error.render(text))?;
        assert!(!plan.topology("p", None).build().unwrap().has_cycle(), "{text}");
        Ok(plan)
    }

    /// Runs a pipeline on several partitions. Its tasks fail over between random records.
    fn run_pipeline(&mut self, text: &str) -> Result<Vec<String>, Failure> {
        let plan = self.plan(text)?;
        assert_eq!(plan.writes.is_table, self.is_table, "{text}");
        let program = plan.topology("p", None).build()?;
        let mut stepper = Stepper::new(program, &self.partitions, self.random.random_range(1..5))?;
        let mut written = Vec::new();
        let is_read = |record: &&Record| plan.reads.iter().any(|it| it.topic == record.topic);
        let mut records = self.records.iter().filter(is_read).peekable();
        loop {
            let record = records.next();
            match record {
                Some(it) => stepper.feed(
                    &TopicName::new(it.topic),
                    PartitionIndex(it.partition),
                    it.batch.clone(),
                ),
                None => stepper.finish(Timestamp(i64::MAX / 2)),
            }
            // Changes of tables overtake each other on their ways between the tasks.
            let is_racing =
                records.peek().is_some_and(|it| TABLES.contains(&it.topic)) && self.random.random();
            let mut collect = |topic: &str, is_internal: bool, record| {
                written.extend((!is_internal).then(|| (topic.to_owned(), record)));
            };
            while stepper.step(&mut collect)? && !is_racing {}
            if record.is_none() {
                break;
            }
            if self.random.random_ratio(1, (self.records.len() as u32 / 30).max(4)) {
                stepper.fail_over();
            }
        }
        let mut rows = BTreeMap::new();
        for (at, (topic, record)) in written.into_iter().enumerate() {
            if topic != "results" || record.value.is_none() && !self.is_table {
                return Err(format!(
                    "{topic}: {:?} {:?}",
                    record.header_text(REASON_HEADER),
                    record.value_text()
                )
                .into());
            }
            let key =
                if self.is_table { record.key.clone() } else { Some(at.to_string().into_bytes()) };
            rows.insert(key, record.value_text().map(str::to_owned));
        }
        Ok(rows.into_values().flatten().collect())
    }

    fn run_query(&self, text: &str) -> Result<Vec<String>, Failure> {
        let plan = self.plan(text)?;
        match self.run_plan(&plan, text) {
            Err(error) if error.downcast_ref() == Some(&RunError::Repeat(Fallback::InOrder)) => {
                self.run_plan(&plan.fall_back(Fallback::InOrder), text)
            }
            rows => rows,
        }
    }

    fn run_plan(&self, plan: &Plan, text: &str) -> Result<Vec<String>, Failure> {
        let limits = Limits { rows_max: usize::MAX, bytes_max: usize::MAX };
        let mut run = Run::new(plan, self, Mode::Answer, limits)?;
        let mut threads = Interleaving::new((text.len() + self.records.len()) as u64);
        loop {
            match threads.step(&mut run)? {
                Step::Read { source, partition } => {
                    let topic = run.sources()[source].topic.clone();
                    // A query does not rely on the partitions of keys.
                    let count = i64::from(self.partitions[&topic]);
                    let place = |it: &Record| {
                        if TABLES.contains(&it.topic) {
                            (it.offset % count) as i32
                        } else {
                            it.partition
                        }
                    };
                    for record in
                        self.records.iter().filter(|it| it.topic == topic && place(it) == partition)
                    {
                        run.push(source, partition, Offset::ZERO, &record.batch)?;
                    }
                    run.end(source, partition);
                }
                Step::Schema(key) => run.provide_schema(key, &Err(NoSchema::Missing)),
                Step::Busy => {}
                Step::Idle | Step::Done => break,
            }
        }
        let answer = run.finish()?;
        if let Some(rejected) = answer.rejected.first() {
            return Err(format!("{rejected:?}").into());
        }
        Ok(answer.rows.iter().flat_map(|row| &row.value).map(|it| it.get().to_owned()).collect())
    }
}

/// Sorted rows, in which equal numbers have equal texts.
fn normalized(rows: &[String]) -> Vec<String> {
    let row = |text: &String| {
        let row: BTreeMap<String, Value> = serde_json::from_str(text).unwrap();
        let column = |(name, value): (String, Value)| match value {
            Value::String(text) => format!("{name}={text}"),
            other => format!(
                "{name}:{}",
                other.as_f64().map_or_else(|| other.to_string(), |it| it.to_string())
            ),
        };
        row.into_iter().map(column).collect::<Vec<_>>().join(" ")
    };
    let mut rows: Vec<_> = rows.iter().map(row).collect();
    rows.sort_unstable();
    rows
}
