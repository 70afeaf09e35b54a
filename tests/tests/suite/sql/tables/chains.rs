//! Random models of views equal PostgreSQL, in the names, the types and the texts of their columns.
//!
//! A model is a random statement that is cut at its subqueries into plain and materialized views. PostgreSQL
//! gets only plain ones. Each read follows its write at once: nothing here sleeps, or repeats a read. A model
//! has its own tables, so `VLTAVA_TEST_SEED` repeats it.

use std::collections::BTreeMap;
use std::time::Instant;

use postgres::{Client, NoTls};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::value::RawValue;
use vltava_tests::harness::{Broker, BrokerOptions, RawClient, Tested, requests, rounds, seed};

use super::history;
use super::materialized::{self, CAN_FAIL, KEYLESS};
use super::random::COLUMNS;
use super::statements::{generate_from, ours, theirs};
use super::typed::{self, ANY_SPELLING, Read};
use crate::suite::databases::server::{Kind, Server};
use crate::suite::optimized_binary;

/// The rounds of changes after the views are created.
const ROUNDS: usize = 3;
/// The number of keys of each table.
const KEYS: usize = 6;
/// The partitions of each table and stream.
const PARTITIONS: i32 = 2;
/// The test ends after this many models have failed.
const FAILED_MAX: usize = 20;

pub(crate) fn chains_of_views_equal_postgresql() -> Tested {
    let server = Server::start(Kind::Postgres)?;
    let mut oracle = Client::connect(&server.address("postgres"), NoTls)?;
    oracle
        .batch_execute("SET jit = off; SET timezone = 'UTC'; CREATE VIEW clock AS SELECT now()")?;
    let options =
        BrokerOptions::new(optimized_binary()).postgres().set("log.durability", "page-cache");
    let options = options.set("num.partitions", &PARTITIONS.to_string());
    // On a busy machine, tasks with a low priority could exceed the time limit of a read.
    let broker = Broker::start(options.set("streams.niceness", "0"))?;
    let port = Client::connect(&format!("postgres://any@{}/vltava", broker.postgres()?), NoTls)?;
    let kafka = RawClient::connect(broker.bootstrap())?;
    let mut systems = Systems { port, kafka, oracle, script: Vec::new() };

    let (models, begun) = (u64::from(rounds(10)), Instant::now());
    let (mut failed, mut with_rows) = (Vec::new(), 0);
    for seed in seed()..seed() + models {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let model = Model::new(seed, &mut random);
        match systems.run(&model, &mut random) {
            Ok(has_rows) => with_rows += u64::from(has_rows),
            Err(error) => {
                let error = error.message().unwrap_or_default();
                println!("seed {seed}:\n{};\n{error}\n", systems.script.join(";\n"));
                failed.push(seed);
            }
        }
        systems.drop_all(&model).map_err(|error| format!("seed {seed}: {error:?}"))?;
        if failed.len() == FAILED_MAX {
            break;
        }
    }
    println!(
        "{with_rows} of {models} models had rows; they took {:.0?}, and {:.0?} of the broker's CPU time",
        begun.elapsed(),
        broker.cpu_time()?
    );
    assert!(failed.is_empty(), "the models with the seeds {failed:?} fail");
    assert!(with_rows >= models / 3);
    Ok(())
}

struct Model {
    /// Whether it has the tables of [`typed`].
    is_typed: bool,
    /// Whether [`KEYLESS`] is a table without a primary key, instead of a stream.
    has_keyless_table: bool,
    tables: Vec<&'static str>,
    /// Each reads only those before it, and the last one is the whole statement.
    views: Vec<View>,
}

struct View {
    name: String,
    /// A plain view has none.
    partitions: Option<u8>,
    query: String,
}

impl Model {
    /// Draws statements until one gives a chain with a materialized view.
    fn new(seed: u64, random: &mut ChaCha8Rng) -> Self {
        let is_typed = seed.is_multiple_of(2);
        let (grammar, rule, tables) = if is_typed {
            (typed::GRAMMAR.to_owned(), "result", typed::TABLES.to_vec())
        } else {
            (materialized::grammar(), "view", [&history::TOPICS[..], &[KEYLESS]].concat())
        };
        loop {
            let views = cut(generate_from(&grammar, rule, random), seed, random);
            if views.len() > 1 && views.iter().any(|view| view.partitions.is_some()) {
                let is_read = |table: &&str| views.iter().any(|it| it.query.contains(*table));
                let tables = tables.into_iter().filter(is_read).collect();
                return Self { is_typed, has_keyless_table: seed % 4 == 1, tables, views };
            }
        }
    }

    fn is_stream(&self, table: &str) -> bool {
        table == history::STREAM || table == KEYLESS && !self.has_keyless_table
    }

    fn has(&self, comment: &str) -> bool {
        self.views.iter().any(|view| view.query.contains(comment))
    }

    /// The columns of a random row, with their literals.
    fn row(&self, key: usize, random: &mut ChaCha8Rng) -> BTreeMap<String, String> {
        let json = if self.is_typed {
            serde_json::to_string(&typed::row(key, random)).unwrap()
        } else {
            history::row(random, &format!("k{key}"))
        };
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(&json).unwrap();
        let literal = |json: &str| {
            serde_json::from_str::<String>(json).map_or(json.to_owned(), |text| format!("'{text}'"))
        };
        fields.into_iter().map(|(name, value)| (name, literal(value.get()))).collect()
    }

    /// The statements of a transaction with random changes.
    fn changes(&self, random: &mut ChaCha8Rng) -> String {
        let mut statements = Vec::new();
        for _ in 0..random.random_range(1..=KEYS) * self.tables.len() {
            let table = *self.tables.choose(random).unwrap();
            let row = self.row(random.random_range(0..KEYS), random);
            let key = row["k"].clone();
            let delete = format!("DELETE FROM {table} WHERE k = {key}");
            let target = if self.is_stream(table) {
                format!("«{table}_records¦{table}»")
            } else {
                table.into()
            };
            let (columns, values): (Vec<_>, Vec<_>) = row.into_iter().unzip();
            let insert = format!(
                "INSERT INTO {target} ({}) VALUES ({})",
                columns.join(", "),
                values.join(", ")
            );
            statements.push(if self.is_stream(table) {
                insert
            } else if table == KEYLESS {
                // These read the table, so their transaction must not have written it.
                let update = format!("UPDATE {table} SET k = 'k0' WHERE k = {key}");
                match random.random_range(0..6) {
                    0 => format!("COMMIT; {delete}"),
                    1 => format!("COMMIT; {update}"),
                    _ => insert,
                }
            } else if random.random_ratio(1, 5) {
                delete
            } else {
                // Only in Vltava does an `INSERT` replace a row.
                format!("«¦{delete}; »{insert}")
            });
        }
        statements.join("; ")
    }
}

/// Turns the last of these queries into a view, and most of the others, which are its subqueries.
fn cut(mut queries: Vec<String>, seed: u64, random: &mut ChaCha8Rng) -> Vec<View> {
    let mut views = Vec::new();
    for at in 0..queries.len() {
        if at + 1 < queries.len() && random.random_ratio(1, 6) {
            continue;
        }
        let (name, query) = (format!("v{seed}_{at}"), queries[at].clone());
        for outer in &mut queries[at + 1..] {
            *outer = outer.replace(&format!("({query})"), &name);
        }
        let partitions = *[None, None, Some(1), Some(1), Some(1), Some(2)].choose(random).unwrap();
        views.push(View { name, partitions, query });
    }
    views
}

/// The connections to both systems.
struct Systems {
    port: Client,
    kafka: RawClient,
    oracle: Client,
    /// What Vltava has received for the current model.
    script: Vec<String>,
}

impl Systems {
    /// Returns whether the last view had any rows.
    fn run(&mut self, model: &Model, random: &mut ChaCha8Rng) -> Tested<bool> {
        self.script.clear();
        for table in &model.tables {
            self.create_table(model, table)?;
        }
        self.execute(&model.changes(random))?;
        for view in &model.views {
            if !self.create(model, view)? {
                return Ok(false);
            }
        }
        let (last, others) = model.views.split_last().unwrap();
        let mut has_rows = self.compare(model, last)?;
        for _ in 0..ROUNDS {
            self.execute(&model.changes(random))?;
            has_rows |= self.compare(model, last)?;
        }
        // An earlier read of these would have waited in place of the last view.
        for view in others {
            self.compare(model, view)?;
        }
        Ok(has_rows)
    }

    /// Runs statements that must succeed in both systems.
    fn execute(&mut self, text: &str) -> Tested {
        self.script.push(ours(text));
        self.oracle.batch_execute(&theirs(text)).map_err(|it| format!("PostgreSQL: {it:?}"))?;
        Ok(self.port.batch_execute(&ours(text)).map_err(|it| format!("{it:?}"))?)
    }

    /// In Vltava, a stream is a topic without a declaration, and a plain view gives it its types.
    fn create_table(&mut self, model: &Model, table: &str) -> Tested {
        if model.is_typed {
            return self.execute(&typed::declaration(table));
        }
        let columns = COLUMNS.replace(" PRIMARY KEY", "");
        if !model.is_stream(table) {
            let columns = if table == KEYLESS { columns.as_str() } else { COLUMNS };
            return self.execute(&format!("CREATE TABLE {table} ({columns})"));
        }
        let topic = format!("{table}_records");
        let created =
            self.kafka.call(7, &requests::create_topic_request(&topic, PARTITIONS, &[]))?;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        let casts: Vec<_> = columns.split(", ").map(|it| it.replace(' ', "::")).collect();
        self.execute(&format!(
            "CREATE «VIEW {table} AS SELECT {} FROM {topic}¦TABLE {table} ({columns})»",
            casts.join(", ")
        ))
    }

    /// Returns false if the view is rightly rejected.
    fn create(&mut self, model: &Model, view: &View) -> Tested<bool> {
        let View { name, partitions, query } = view;
        let plain = format!("CREATE VIEW {name} AS {query}");
        let text = ours(&partitions.map_or(plain.clone(), |count| {
            format!("CREATE MATERIALIZED VIEW {name} WITH (partitions = {count}) AS {query}")
        }));
        let (found, expected) =
            (self.port.batch_execute(&text), self.oracle.batch_execute(&theirs(&plain)));
        self.script.push(text);
        if found.is_ok() && expected.is_ok() {
            return Ok(true);
        }
        // A row that fails is an error of our `CREATE`, and of the read in PostgreSQL.
        let expected = expected.and_then(|()| read(&mut self.oracle, model, view));
        check(model, &found.map(|()| (Vec::new(), Vec::new())), &expected).map(|()| false)
    }

    /// Returns whether any rows were compared.
    fn compare(&mut self, model: &Model, view: &View) -> Tested<bool> {
        self.script.push(format!("SELECT * FROM {}", view.name));
        let found = read(&mut self.port, model, view);
        check(model, &found, &read(&mut self.oracle, model, view))?;
        Ok(found.is_ok_and(|(_, rows)| !rows.is_empty()))
    }

    fn drop_all(&mut self, model: &Model) -> Tested {
        for table in &model.tables {
            if model.is_stream(table) {
                self.execute(&format!("DROP «VIEW¦TABLE» {table} CASCADE"))?;
                requests::delete_topic(&mut self.kafka, &format!("{table}_records"))?;
            } else {
                self.execute(&format!("DROP TABLE {table} CASCADE"))?;
            }
        }
        Ok(())
    }
}

fn read(client: &mut Client, model: &Model, view: &View) -> Read {
    let comment = if !model.is_typed || model.has(ANY_SPELLING) { ANY_SPELLING } else { "" };
    typed::read(client, &format!("SELECT * FROM {} {comment}", view.name), None)
}

fn check(model: &Model, found: &Read, expected: &Read) -> Tested {
    let state = |read: &Read| Some(read.as_ref().err()?.code()?.code().to_owned());
    let is_of_a_row = |read: &Read| state(read).is_some_and(|it| ["21", "22"].contains(&&it[..2]));
    let is_right = match (found, expected) {
        (Ok(found), Ok(expected)) => found == expected,
        // Several rows can fail, each with its own SQLSTATE.
        (Err(_), Err(_)) => {
            state(found) == state(expected) || is_of_a_row(found) && is_of_a_row(expected)
        }
        // Which rows fail depends on the order of evaluation.
        _ => model.has(CAN_FAIL) && (is_of_a_row(found) || is_of_a_row(expected)),
    };
    if is_right {
        Ok(())
    } else {
        Err(format!("  Vltava: {found:?}\n  PostgreSQL: {expected:?}").into())
    }
}
