//! Failures that are known from other sinks, and must not happen here.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_sinks::{MySql, Postgres};
use vltava_streams::{OnFault, Pipeline, Runtime, RuntimeConfig, Sink, Topology, raw};
use vltava_tests::harness::{Tested, eventually};

use super::faults::{Faults, Faulty};
use super::memory_log::MemoryLog;
use super::server::{AnyTable, Kind, Server};

/// How long a record may wait for another partition, where that is to be over soon.
const SOON: Duration = Duration::from_millis(500);
const COLUMNS: [&str; 2] = ["name", "email"];

/// One test: a database of its own, a topic, and the stream threads.
pub(crate) struct Case<'a> {
    server: &'a Server,
    database: String,
    log: Arc<MemoryLog>,
    runtime: Runtime,
}

impl<'a> Case<'a> {
    pub(crate) fn new(server: &'a Server) -> Self {
        static DATABASES: AtomicUsize = AtomicUsize::new(0);
        let database = format!("test_{}", DATABASES.fetch_add(1, Ordering::Relaxed));
        let config = RuntimeConfig { threads: 2, ..RuntimeConfig::default() };
        let log = MemoryLog::new(&[("people", 1)]);
        let runtime = Runtime::start(config).unwrap();
        server.run("", &format!("CREATE DATABASE {database}"));
        Self { server, database, log, runtime }
    }

    fn run(&self, sql: &str) -> Vec<String> {
        self.server.run(&self.database, sql)
    }

    fn table(&self) -> AnyTable {
        self.server.table(&self.database, "people", &COLUMNS, SOON)
    }

    fn start(&self, sink: impl Sink) -> Pipeline {
        let app = Topology::new("shop").on_fault(OnFault::DeadLetter("people.dead".into()));
        app.sink("people", "people", sink);
        Pipeline::start(app.build().unwrap(), self.log.clone(), &self.runtime).unwrap()
    }

    /// Runs the statements that a task asks for, until it has none.
    fn prepare(&self) -> Tested {
        self.write(&[("first", Some(r#"{"name":"a","email":"b"}"#)), ("first", None)]);
        let pipeline = self.start(self.table());
        eventually("the table exists", || {
            let task = pipeline.status().tasks.into_iter().next();
            let Some(stopped) = task.as_ref().and_then(|task| task.stopped.as_ref()) else {
                return Ok(task.is_some_and(|task| task.committable_offset == 2));
            };
            let (_, statement) = stopped.split_once("Run this in the database: ").unwrap();
            self.run(statement);
            pipeline.resume();
            eventually("another try", || Ok(!pipeline.is_resuming()))?;
            eventually("its result", || {
                let task = &pipeline.status().tasks[0];
                Ok(task.committable_offset == 2
                    || task.stopped.as_ref().is_some_and(|it| it != stopped))
            })?;
            Ok(false)
        })
    }

    fn write(&self, records: &[(&str, Option<&str>)]) {
        let records: Vec<_> = records.iter().map(|(key, value)| (Some(*key), *value)).collect();
        self.log.append_all("people", 0, &records);
    }

    /// The rows, as `id|name|email`.
    fn rows(&self) -> Vec<String> {
        self.rows_if_it_responds().unwrap()
    }

    fn rows_if_it_responds(&self) -> Result<Vec<String>, String> {
        let select = "SELECT CONCAT_WS('|', id, name, email) FROM people";
        let mut rows = self.server.try_run(&self.database, select)?;
        rows.sort();
        Ok(rows)
    }

    fn dead(&self) -> Vec<String> {
        self.log.values("people.dead")
    }
}

fn person(name: &str, email: &str) -> String {
    format!(r#"{{"name":"{name}","email":"{email}"}}"#)
}

/// What a table is to be, changed at random.
struct Model {
    random: ChaCha8Rng,
    rows: BTreeMap<String, String>,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self { random: ChaCha8Rng::seed_from_u64(seed), rows: BTreeMap::new() }
    }

    /// Appends a few changes, deletions among them.
    fn change(&mut self, case: &Case<'_>) {
        let changes: Vec<(String, Option<String>)> = (0..self.random.random_range(1..40))
            .map(|_| {
                let key = format!("{:02}", self.random.random_range(0..60));
                let name = format!("n{}", self.random.random_range(0..1_000_000));
                if self.random.random_range(0..4) == 0 {
                    self.rows.remove(&key);
                    return (key, None);
                }
                self.rows.insert(key.clone(), format!("{key}|{name}|{key}@x"));
                let value = person(&name, &format!("{key}@x"));
                (key, Some(value))
            })
            .collect();
        let changes: Vec<_> =
            changes.iter().map(|(key, value)| (key.as_str(), value.as_deref())).collect();
        case.write(&changes);
    }

    fn rows(&self) -> Vec<String> {
        self.rows.values().cloned().collect()
    }
}

pub(crate) fn rows_follow_their_records(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let _pipeline = case.start(case.table());
    let (eva, jan) = (person("Eva", "e@x"), person("Jan ž \\\"'\\\\;", "j@x"));
    case.write(&[("1", Some(&eva)), ("2", Some(&eva)), ("2", Some(&jan))]);
    eventually("both", || Ok(case.rows() == ["1|Eva|e@x", "2|Jan ž \"'\\;|j@x"]))?;
    // Deleted and written again, in one transaction: it is there.
    case.write(&[("1", None), ("1", Some(&jan)), ("2", None), ("3", Some(r#"{"name":"Ota"}"#))]);
    eventually("the changes", || Ok(case.rows() == ["1|Jan ž \"'\\;|j@x", "3|Ota"]))?;
    assert_eq!(case.dead(), [""; 0]);
    Ok(())
}

/// It grows past the sink's position before the sink runs again.
pub(crate) fn sink_continues_after_the_log_lost_its_end(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let write = |keys: &[&str]| {
        let eva = person("Eva", "e");
        for key in keys {
            case.write(&[(key, Some(&eva))]);
        }
    };
    let ids = || case.run("SELECT id FROM people ORDER BY id");
    let pipeline = case.start(case.table());
    write(&["a", "b", "c"]);
    eventually("the rows", || Ok(ids() == ["a", "b", "c"]))?;
    drop(pipeline);
    // `prepare` has written one batch.
    case.log.forget("people", 2, 3);
    write(&["d", "e", "f", "g"]);
    let pipeline = case.start(case.table());
    eventually("all that came since", || Ok(ids() == ["a", "b", "c", "d", "e", "f", "g"]))?;
    let lost = || pipeline.status().tasks[0].lost_after_reading.map(|lost| lost.records);
    eventually("the loss", || Ok(lost() == Some(2)))
}

pub(crate) fn table_is_exact_with_three_writers_and_lost_connections(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let faults: Vec<_> = (0..3).map(Faults::new).collect();
    let writers: Vec<_> = faults
        .iter()
        .map(|faults| case.start(Faulty { sink: case.table(), faults: faults.clone() }))
        .collect();
    let mut model = Model::new(1);
    let mut killed = 0;
    while killed < 60 {
        model.change(case);
        killed += usize::from(case.server.kill_connection(&case.database));
        // Some transactions are to come through, or all the writers do is wait longer each time.
        std::thread::sleep(Duration::from_millis(50));
    }
    for faults in &faults {
        faults.end();
    }
    eventually("the table", || Ok(case.rows() == model.rows()))?;
    assert_eq!(case.dead(), [""; 0]);
    drop(writers);
    assert_eq!(case.rows(), model.rows());
    Ok(())
}

pub(crate) fn bad_records_become_dead_letters(case: &Case<'_>) -> Tested {
    case.prepare()?;
    case.run("ALTER TABLE people ADD CHECK (name <> 'bad')");
    let people: Vec<(String, String)> = (0..3000)
        .map(|n| {
            let value = match n {
                700 => "no JSON".to_owned(),
                1500 | 2999 => person("bad", &n.to_string()),
                _ => person("good", &n.to_string()),
            };
            (format!("{n:04}"), value)
        })
        .collect();
    let records: Vec<_> =
        people.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
    case.write(&records);
    let pipeline = case.start(case.table());
    eventually("all good ones", || Ok(case.rows().len() == 2997))?;
    eventually("all bad ones", || Ok(case.dead().len() == 3))?;
    assert_eq!(case.dead(), ["no JSON".to_owned(), person("bad", "1500"), person("bad", "2999")]);
    eventually("the end", || Ok(pipeline.status().tasks[0].lag == 0))?;
    let status = pipeline.status();
    assert_eq!((status.nodes[0].faults, status.state.as_str()), (3, "running"));
    assert!(case.rows().iter().all(|row| row.contains("good")));
    Ok(())
}

pub(crate) fn unique_violation_becomes_a_dead_letter(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let column = if case.server.kind == Kind::MariaDb { "email(20)" } else { "email" };
    case.run(&format!("CREATE UNIQUE INDEX emails ON people ({column})"));
    let _pipeline = case.start(case.table());
    let (old, new) = (person("old", "a@x"), person("new", "a@x"));
    case.write(&[("2", Some(&old)), ("44", Some(&new))]);
    eventually("the rejection", || Ok(case.dead() == [new.clone()]))?;
    assert_eq!(case.rows(), ["2|old|a@x"], "customer 2 is as before");
    // One releases it, another one takes it, in the log's order.
    case.write(&[("9", Some(&person("old", "b@x"))), ("2", Some(&person("old", "c@x")))]);
    case.write(&[("1", Some(&new)), ("9", None), ("10", Some(&person("new", "b@x")))]);
    eventually("the exchange", || Ok(case.rows() == ["10|new|b@x", "1|new|a@x", "2|old|c@x"]))?;
    assert_eq!(case.dead().len(), 1);
    Ok(())
}

pub(crate) fn foreign_key_violation_is_retried(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let text = if case.server.kind == Kind::MariaDb {
        "VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
    } else {
        "text"
    };
    case.run(&format!("CREATE TABLE names (name {text} PRIMARY KEY)"));
    let change = if case.server.kind == Kind::MariaDb { "MODIFY name" } else { "ALTER name TYPE" };
    case.run(&format!("ALTER TABLE people {change} {text}"));
    case.run("ALTER TABLE people ADD FOREIGN KEY (name) REFERENCES names (name)");
    let table = case.server.table(&case.database, "people", &COLUMNS, Duration::from_hours(1));
    let pipeline = case.start(table);
    case.write(&[("1", Some(&person("Eva", "e")))]);
    eventually("an error", || Ok(pipeline.status().tasks.iter().any(|task| task.error.is_some())))?;
    assert_eq!(pipeline.status().state, "running");
    case.run("INSERT INTO names VALUES ('Eva')");
    eventually("the row", || Ok(case.rows() == ["1|Eva|e"]))?;
    eventually("no error", || Ok(pipeline.status().tasks[0].error.is_none()))?;
    assert_eq!(case.dead(), [""; 0]);
    Ok(())
}

pub(crate) fn missing_columns_are_named(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let columns = ["name", "email", "age", "paid", "tags"];
    let table = case.server.table(&case.database, "people", &columns, SOON);
    let pipeline = case.start(table);
    case.write(&[("1", Some(r#"{"name":"Eva","email":"e","age":41,"paid":true,"tags":["a"]}"#))]);
    let stopped = || pipeline.status().tasks.first()?.stopped.clone();
    eventually("a reason", || Ok(stopped().is_some()))?;
    let reason = stopped().unwrap();
    let (_, statement) = reason.split_once("Run this in the database: ").unwrap();
    let quoted = statement.replace(['`', '"'], "").to_lowercase();
    assert!(
        quoted.starts_with("alter table people add age bigint, add paid boolean, add tags json")
    );
    assert_eq!(pipeline.status().state, "stopped");
    case.run(statement);
    pipeline.resume();
    eventually("the row", || Ok(case.rows() == ["1|Eva|e"]))?;
    assert_eq!(case.run("SELECT CONCAT_WS('|', age, tags) FROM people"), [r#"41|["a"]"#]);
    assert_eq!(case.run("SELECT id FROM people WHERE paid"), ["1"]);
    eventually("the end of the stop", || Ok(pipeline.status().state == "running"))
}

/// A column, a value, and what is there then in MariaDB and in PostgreSQL; `None` where it is rejected.
type Kept = (&'static str, &'static str, Option<&'static str>, Option<&'static str>);

/// The same in both.
const fn both(column: &'static str, value: &'static str, kept: Option<&'static str>) -> Kept {
    (column, value, kept, kept)
}

const VALUES: &[Kept] = &[
    both("whole", "3", Some("3")),
    both("whole", "5.0", Some("5")),
    both("whole", "1.2e3", Some("1200")),
    both("whole", "3.7", None),
    both("whole", r#""3.7""#, None),
    both("whole", r#""8""#, Some("8")),
    both("whole", "99999999999", None),
    both("whole", r#""eight""#, None),
    ("whole", "true", Some("1"), None),
    both("rounded", "7.0", Some("7")),
    both("rounded", "7.5", None),
    both("price", "12.5", Some("12.50")),
    both("price", "12.500", Some("12.50")),
    both("price", "12.345", None),
    both("price", r#""+.005""#, None),
    both("moment", r#""2024-04-05T10:00:00Z""#, Some("2024-04-05 10:00:00")),
    both("moment", r#""2024-04-05T10:00:00+02:00""#, Some("2024-04-05 08:00:00")),
    both("moment", r#""2024-04-05 01:00:00.000-0130""#, Some("2024-04-05 02:30:00")),
    both("moment", r#""2024-04-05 10:00""#, Some("2024-04-05 10:00:00")),
    both("moment", r#""2024-04-05""#, Some("2024-04-05 00:00:00")),
    both("moment", "1712311200", None),
    both("moment", "20240405", None),
    both("moment", r#""1712311200""#, None),
    both("moment", r#""now""#, None),
    both("moment", r#""2024-02-30T00:00:00Z""#, None),
    both("moment", "true", None),
    both("seconds", "1712311200", Some("2024-04-05 10:00:00")),
    both("seconds", r#""2024-04-05T10:00:00+02:00""#, Some("2024-04-05 08:00:00")),
    both("seconds", "1712311200000", None),
    both("millis", "1712311200000", Some("2024-04-05 10:00:00")),
    both("day", r#""2024-04-05""#, Some("2024-04-05")),
    both("day", r#""2024-04-05T00:00:00Z""#, Some("2024-04-05")),
    both("day", r#""2024-04-05T10:00:00Z""#, None),
    both("day", "20240405", None),
    both("clock", r#""10:30:00""#, Some("10:30:00")),
    both("clock", "1030", None),
    both("clock", r#""1030""#, None),
    both("text", "3.70", Some("3.70")),
    both("text", "true", Some("true")),
    ("zoned", r#""2024-04-05T10:00:00+02:00""#, None, Some("2024-04-05 08:00:00+00")),
    ("texts", r#"["a","b, \"c\"",null]"#, None, Some(r#"{a,"b, \"c\"",NULL}"#)),
    ("wholes", "[1,2.0]", None, Some("{1,2}")),
    ("wholes", "[1,2.5]", None, None),
    ("level", r#""high""#, Some("high"), None),
    ("level", "1", None, None),
];

/// Whatever a database does not keep as it was is rejected, and never changed.
pub(crate) fn values_are_stored_unchanged_or_rejected(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let is_maria = case.server.kind == Kind::MariaDb;
    let (moment, own) = if is_maria {
        ("DATETIME", "ADD level ENUM('low', 'high')")
    } else {
        ("timestamp(0)", "ADD zoned timestamptz(0), ADD texts text[], ADD wholes int[]")
    };
    case.run(&format!(
        "ALTER TABLE people ADD whole int, ADD rounded decimal(10), ADD price decimal(10, 2), \
         ADD moment {moment}, ADD seconds {moment}, ADD millis {moment}, ADD day date, ADD clock time, \
         ADD text varchar(99), {own}"
    ));
    let kept = |it: &Kept| if is_maria { it.2 } else { it.3 };
    let has = |column: &str| match column {
        "level" => is_maria,
        "zoned" | "texts" | "wholes" => !is_maria,
        _ => true,
    };
    let values: Vec<&Kept> = VALUES.iter().filter(|(column, ..)| has(column)).collect();
    let mut columns: Vec<&str> = values.iter().map(|(column, ..)| *column).collect();
    columns.dedup();
    let table = case.server.table(&case.database, "people", &columns, SOON);
    let _pipeline = case.start(match table {
        AnyTable::MySql(it) => AnyTable::MySql(it.in_seconds(["seconds"]).in_millis(["millis"])),
        AnyTable::Postgres(it) => {
            AnyTable::Postgres(Box::new(it.in_seconds(["seconds"]).in_millis(["millis"])))
        }
    });
    for (at, (column, value, ..)) in values.iter().enumerate() {
        case.write(&[(&format!("{at:02}"), Some(&format!("{{\"{column}\":{value}}}")))]);
    }
    case.write(&[("last", Some(r#"{"text":"last"}"#))]);
    eventually("the last one", || {
        Ok(case.run("SELECT id FROM people WHERE text = 'last'").len() == 1)
    })?;
    for (at, it) in values.iter().enumerate() {
        let (column, value, ..) = it;
        let select = format!("SELECT CONCAT('', {column}) FROM people WHERE id = '{at:02}'");
        let found = case.run(&select);
        assert_eq!(found.first().map(String::as_str), kept(it), "{value} in {column}");
    }
    let rejected = values.iter().filter(|it| kept(it).is_none()).count();
    assert_eq!(case.dead().len(), rejected);
    Ok(())
}

pub(crate) fn new_generation_fences_the_old_one(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let old = case.start(case.table());
    case.write(&[("1", Some(r#"{"name":"Eva","email":"e","city":"Brno"}"#))]);
    eventually("the row", || Ok(case.rows() == ["1|Eva|e"]))?;
    case.run("ALTER TABLE people ADD city VARCHAR(20)");
    let columns = ["name", "email", "city"];
    let new = match case.server.table(&case.database, "people", &columns, SOON) {
        AnyTable::MySql(table) => AnyTable::MySql(table.generation(2)),
        AnyTable::Postgres(table) => AnyTable::Postgres(Box::new(table.generation(2))),
    };
    let _new = case.start(new);
    let cities = || case.run("SELECT COALESCE(city, '') FROM people ORDER BY id");
    eventually("what was written before", || Ok(cities() == ["Brno"]))?;
    case.write(&[("2", Some(r#"{"name":"Jan","email":"j","city":"Praha"}"#))]);
    eventually("the old program's end", || Ok(old.status().state == "stopped"))?;
    eventually("both", || Ok(cities() == ["Brno", "Praha"]))
}

/// A server that takes connections and never responds.
pub(crate) fn silent_server_blocks_no_other_task(case: &Case<'_>) -> Tested {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("a:b@{}/c", silent.local_addr().unwrap());
    let app = Topology::new("shop");
    app.stream("people", (raw(), raw())).to("copies");
    match case.server.kind {
        Kind::MariaDb => {
            let sink = MySql::at(&format!("mysql://{address}")).unwrap().table("people", "id");
            app.sink("people", "people", sink);
        }
        Kind::Postgres => {
            let sink = Postgres::at(&format!("postgres://{address}")).unwrap();
            app.sink("people", "people", sink.table("people", "id"));
        }
    }
    let pipeline = Pipeline::start(app.build().unwrap(), case.log.clone(), &case.runtime).unwrap();
    case.write(&[("1", Some("a")), ("2", Some("b"))]);
    eventually("the copies", || Ok(case.log.values("copies") == ["a", "b"]))?;
    drop(pipeline);
    assert_eq!(case.log.committed("shop", "people", 0), Some(2));
    Ok(())
}

/// A sink that asks for encryption connects only with TLS, to a server that its CA has certified.
pub(crate) fn tls_verifies_the_server(case: &Case<'_>) -> Tested {
    case.prepare()?;
    let at = |authority: &Path| {
        let address = case.server.address(&case.database);
        let address = format!("{address}?tls={}", authority.display());
        case.server.table_at(&address, "people", &COLUMNS, SOON)
    };
    let other = Server::start(case.server.kind)?;
    let pipeline = case.start(at(&other.authority()));
    case.write(&[("1", Some(r#"{"name":"Eva","email":"e"}"#))]);
    let rejection = || pipeline.status().tasks.iter().find_map(|task| task.error.clone());
    eventually("a rejection", || Ok(rejection().is_some()))?;
    let rejection = rejection().unwrap().to_lowercase();
    assert!(rejection.contains("invalid peer certificate"), "{rejection}");
    assert_eq!(case.rows(), [] as [String; 0]);
    drop(pipeline);
    let _pipeline = case.start(at(&case.server.authority()));
    eventually("the row", || Ok(case.rows() == ["1|Eva|e"]))?;
    let encrypted = case.server.encrypted(&case.database);
    assert!(encrypted, "its connection is encrypted");
    Ok(())
}

/// Has a server of its own, because it kills it.
pub(crate) fn table_catches_up_after_sigkill_and_restore(kind: Kind) -> Tested {
    let server = Server::start(kind)?;
    let case = &Case::new(&server);
    case.prepare()?;
    let pipeline = case.start(case.table());
    let mut model = Model::new(2);
    std::thread::scope(|scope| {
        let kills = scope.spawn(|| {
            (0..5).try_for_each(|_| {
                let done = || pipeline.status().tasks.first().map(|task| task.committable_offset);
                let before = done();
                eventually("progress", || Ok(done() > before))?;
                server.kill();
                server.restart()
            })
        });
        while !kills.is_finished() {
            model.change(case);
            std::thread::sleep(Duration::from_millis(10));
        }
        kills.join().unwrap()
    })?;
    eventually("the table", || Ok(case.rows() == model.rows()))?;

    server.kill();
    server.copy("data", "backup");
    server.restart()?;
    (0..20).for_each(|_| model.change(case));
    eventually("what came behind the backup", || Ok(case.rows() == model.rows()))?;
    server.kill();
    server.copy("backup", "data");
    server.restart()?;
    // Nothing new comes, and the table catches up all the same.
    eventually("the same once more", || Ok(case.rows_if_it_responds() == Ok(model.rows())))?;
    assert_eq!(case.dead(), [""; 0]);
    Ok(())
}
