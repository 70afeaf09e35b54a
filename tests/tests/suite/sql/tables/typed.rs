//! In dialect 3, random statements over columns of all types give PostgreSQL's names, types, texts and
//! SQLSTATEs: as queries through the PostgreSQL port in both formats, and as pipelines in memory.

use postgres::{Client, NoTls, SimpleQueryMessage};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Map, Value};
use vltava_sql::ast::Statement;
use vltava_sql::{DIALECT, Declaration, Plan, parse};
use vltava_tests::harness::{Broker, BrokerOptions, Tested, rounds, seed};

use super::log::Log;
use super::pipeline::Pipeline;
use super::port::Binary;
use super::rows::without_trailing_zeros;
use super::statements::generate_from;
use crate::suite::BINARY;
use crate::suite::databases::server::{Kind, Server};

pub(super) const GRAMMAR: &str = include_str!("types.grammar");
pub(super) const TABLES: [&str; 2] = ["one", "two"];
/// A statement with this comment may show any one of several equal numbers.
pub(super) const ANY_SPELLING: &str = "/* any spelling */";
const ROWS: usize = 7;
/// The tables get other rows after this many statements.
const CASES_PER_LOAD: u32 = 100;

/// Each column but the key, with its type and its values. Many of those are equal, in other spellings.
#[rustfmt::skip]
const COLUMNS: [(&str, &str, &[&str]); 16] = [
    ("s", "smallint", &["0", "1", "+1", "2", "-7", "7"]),
    ("i", "integer", &["7", "007", "-7", "199", "-199", "1", "0"]),
    ("b", "bigint", &["7", "1", "5000000001", "-5000000001"]),
    ("n", "numeric", &["1", "1.0", "1.00", "2.50", "2.5", "-0.25", "7"]),
    ("f", "double precision", &["0.5", "5e-1", "1", "-2.25"]),
    ("r", "real", &["0.5", "1", "1.0", "-1.5"]),
    ("t", "text", &["a", "b", "b c", "", "NULL", "7"]),
    ("o", "boolean", &["true", "t", "yes", "false", "0"]),
    ("d", "date", &["2024-03-01", "2024-02-29", "2024-01-31", "2024-03-01 10:00"]),
    ("ts", "timestamp", &["2024-03-01", "2024-03-01 00:00", "2024-03-01T10:00:00", "2024-02-29 23:59:59.5"]),
    ("tz", "timestamptz", &["2024-03-01 00:00Z", "2024-03-01T12:00:00+02:00", "2024-03-01 10:00+00",
        "2024-02-29 23:30-01"]),
    ("iv", "interval", &["1 day", "1 days", "36 hours", "1 mon", "-01:30:00"]),
    ("u", "uuid", &["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11",
        "{a0eebc999c0b4ef8bb6d6bb9bd380a11}", "00000000-0000-0000-0000-0000000000ff"]),
    ("a", "integer[]", &["{}", "{1,2}", r#"{ "1", 02 }"#, "{7,NULL,-3}"]),
    ("w", "text[]", &["{}", "{a,b}", r#"{"a","b"}"#, r#"{"b c","",NULL,"null","x\"\\y"}"#, "{1}"]),
    ("ds", "date[]", &["{}", "{2024-03-01}", "{2024-02-29,2024-03-01}", "{NULL,2024-01-31}"]),
];

/// The names and types of the columns, and the sorted rows.
pub(super) type Read<E = postgres::Error> = Result<(Vec<String>, Vec<String>), E>;
/// The same with a SQLSTATE as its error.
type Outcome = Read<String>;
/// The texts of a row's columns. NULLs are left out.
type Row = Map<String, Value>;

pub(crate) fn typed_values_equal_postgresql() -> Tested {
    let server = Server::start(Kind::Postgres)?;
    let mut oracle = Client::connect(&server.address("postgres"), NoTls)?;
    oracle.batch_execute("SET jit = off; SET timezone = 'UTC'")?;
    let broker = Broker::start(BrokerOptions::new(BINARY).postgres().set("sql.dialect", "3"))?;
    let mut port =
        Client::connect(&format!("postgres://any@{}/vltava", broker.postgres()?), NoTls)?;
    for table in TABLES {
        oracle.batch_execute(&declaration(table))?;
        port.batch_execute(&declaration(table))?;
    }
    let mut random = ChaCha8Rng::seed_from_u64(seed());
    let mut tables = Vec::new();
    let mut failures = Vec::new();
    let (cases, mut with_rows, mut errors) = (rounds(300), 0, 0);
    for case in 0..cases {
        if case % CASES_PER_LOAD == 0 {
            tables = load([&mut oracle, &mut port], &mut random)?;
        }
        let is_computed = case % 8 == 0;
        let rule = if is_computed { "computed" } else { "result" };
        let text = generate_from(GRAMMAR, rule, &mut random).pop().unwrap();
        let expected = outcome(&mut oracle, &text, None);
        with_rows += u32::from(expected.as_ref().is_ok_and(|it| !it.1.is_empty()));
        errors += u32::from(expected.is_err());
        let mut found = vec![
            ("text", outcome(&mut port, &text, None)),
            ("binary", outcome(&mut port, &text, Some(&mut oracle))),
        ];
        if !is_computed {
            found.push(("pipeline", as_pipeline(&text, &tables, &mut random, &mut oracle)));
        }
        if let Some((way, found)) = found.iter().find(|it| it.1 != expected) {
            failures.push(format!("{text}\n  {way}: {found:?}\n  PostgreSQL: {expected:?}"));
        }
    }
    failures.extend(wrong_assignments([&mut oracle, &mut port])?);
    failures.sort_unstable_by_key(String::len);
    let shortest = &failures[..failures.len().min(40)];
    assert!(failures.is_empty(), "{} cases fail:\n{}", failures.len(), shortest.join("\n"));
    assert!(with_rows > cases / 2 && errors > cases / 20, "{with_rows} have rows, {errors} fail");
    Ok(())
}

/// Inserts a value of each type into a column of each type. Returns the cases whose outcomes differ.
fn wrong_assignments(mut clients: [&mut Client; 2]) -> Tested<Vec<String>> {
    // No float among these is a half, which PostgreSQL would round to an even integer.
    let mut types: Vec<_> = COLUMNS.iter().map(|(_, ty, values)| (*ty, values[2])).collect();
    // Floats are decimals, which keep the spelling 1.0 and all digits of a large integer.
    types.retain(|(ty, _)| !["real", "bigint"].contains(ty));
    types.extend([
        ("real", "-2.25"),
        ("bigint", "7"),
        ("jsonb", r#"{"a": [1]}"#),
        ("varchar(2)", "a  "),
        ("numeric(3, 1)", "2.55"),
        ("boolean[]", "{t,NULL}"),
        ("timestamptz[]", r#"{"2024-02-29 23:30-01"}"#),
    ]);
    let columns: Vec<_> = (0..).zip(&types).map(|(at, (ty, _))| format!("c{at} {ty}")).collect();
    let create = format!("CREATE TABLE assigned (k integer PRIMARY KEY, {})", columns.join(", "));
    for client in &mut clients {
        client.batch_execute(&create)?;
    }
    let typed = types.iter().map(|(ty, value)| format!("'{value}'::{ty}"));
    let others = ["NULL", "NULL::date", "2.5", "'ab  '::text", "100000"].map(str::to_owned);
    let mut failures = Vec::new();
    let mut key = 0;
    for value in typed.chain(others) {
        for (at, (ty, _)) in types.iter().enumerate() {
            key += 1;
            let insert = format!("INSERT INTO assigned (k, c{at}) VALUES ({key}, {value})");
            let [expected, found] = clients
                .each_mut()
                .map(|client| client.batch_execute(&insert).map_err(|it| it.code().cloned()));
            if found != expected {
                failures.push(format!("{value} as {ty}: {found:?}\n  PostgreSQL: {expected:?}"));
            }
        }
    }
    let [expected, found] = clients.map(|client| read(client, "SELECT * FROM assigned", None));
    let (expected, found) = (expected?.1, found?.1);
    let missing = expected.iter().filter(|row| !found.contains(row));
    failures.extend(missing.map(|row| format!("only PostgreSQL has the row {row}")));
    Ok(failures)
}

pub(super) fn declaration(table: &str) -> String {
    let columns = COLUMNS.map(|(name, ty, _)| format!("{name} {ty}"));
    format!("CREATE TABLE {table} (k integer PRIMARY KEY, {})", columns.join(", "))
}

pub(super) fn row(key: usize, random: &mut ChaCha8Rng) -> Row {
    let mut row = Row::from_iter([("k".to_owned(), key.to_string().into())]);
    for (name, _, values) in COLUMNS {
        if random.random_ratio(7, 8) {
            row.insert(name.to_owned(), (*values.choose(random).unwrap()).into());
        }
    }
    row
}

/// Replaces the rows of all tables in both systems, and returns them.
fn load([oracle, port]: [&mut Client; 2], random: &mut ChaCha8Rng) -> Tested<Vec<Vec<Row>>> {
    let mut tables = Vec::new();
    for table in TABLES {
        let rows: Vec<_> = (0..ROWS).map(|key| row(key, random)).collect();
        let values = rows.iter().map(|row| {
            let names = ["k"].into_iter().chain(COLUMNS.map(|it| it.0));
            let texts = names.map(|name| row.get(name).and_then(Value::as_str));
            let literals = texts.map(|it| it.map_or("NULL".to_owned(), |it| format!("'{it}'")));
            format!("({})", literals.collect::<Vec<_>>().join(", "))
        });
        let insert =
            format!("INSERT INTO {table} VALUES {}", values.collect::<Vec<_>>().join(", "));
        oracle.batch_execute(&format!("TRUNCATE {table}; {insert}"))?;
        port.batch_execute(&insert)?;
        tables.push(rows);
    }
    Ok(tables)
}

fn outcome(client: &mut Client, text: &str, decoder: Option<&mut Client>) -> Outcome {
    let state =
        |error: postgres::Error| error.code().map_or(format!("{error:?}"), |it| it.code().into());
    read(client, text, decoder).map_err(state)
}

/// Runs a query in the text format, or in the binary one if PostgreSQL is given to decode its values.
pub(super) fn read(client: &mut Client, text: &str, decoder: Option<&mut Client>) -> Read {
    let statement = client.prepare(text)?;
    let columns = statement.columns();
    let mut rows: Vec<Vec<Option<String>>> = Vec::new();
    if let Some(decoder) = decoder {
        let found = client.query(&statement, &[])?;
        rows.resize(found.len(), Vec::new());
        for (at, column) in columns.iter().enumerate() {
            let query = "SELECT CASE WHEN $1 IS NOT NULL THEN format('%s', $1) END";
            let decode =
                decoder.prepare_typed(query, std::slice::from_ref(column.type_())).unwrap();
            for (row, texts) in found.iter().zip(&mut rows) {
                let value: Option<Binary<'_>> = row.get(at);
                texts.push(decoder.query_one(&decode, &[&value])?.get(0));
            }
        }
    } else {
        for message in client.simple_query(text)? {
            if let SimpleQueryMessage::Row(row) = message {
                rows.push((0..row.len()).map(|at| row.get(at).map(str::to_owned)).collect());
            }
        }
    }
    let cell = |value: &Option<String>| match value.as_deref() {
        None => "∅".to_owned(),
        // Decimals have no negative zero.
        Some("-0") => "0".to_owned(),
        Some(value) if text.contains(ANY_SPELLING) => without_trailing_zeros(value).to_owned(),
        Some(value) => value.to_owned(),
    };
    let mut rows: Vec<_> =
        rows.iter().map(|row| row.iter().map(cell).collect::<Vec<_>>().join(" ¦ ")).collect();
    rows.sort_unstable();
    Ok((columns.iter().map(|it| format!("{} {}", it.name(), it.type_())).collect(), rows))
}

/// Runs a pipeline while other rows are replaced by those of the tables. PostgreSQL reads its records as
/// the types that the plan has declared.
fn as_pipeline(
    text: &str,
    tables: &[Vec<Row>],
    random: &mut ChaCha8Rng,
    oracle: &mut Client,
) -> Outcome {
    let mut log = Log::new("", 1);
    log.dialect = DIALECT;
    for table in TABLES {
        let Statement::CreateTable(create) = parse(&declaration(table)).unwrap().remove(0) else {
            panic!("{table} has no declaration")
        };
        let declared = Declaration::in_dialect(&create, &log).unwrap();
        log.create(table, random.random_range(1..3)).declaration = Some(declared);
    }
    let statement = parse(&format!("CREATE PIPELINE p AS INSERT INTO results {text}"));
    let Statement::CreatePipeline(create) = statement.unwrap().remove(0) else { panic!("{text}") };
    let plan = Plan::of_pipeline(&create, &log).map_err(|error| error.state.code())?;
    let steps = ChaCha8Rng::seed_from_u64(random.random());
    let mut pipeline =
        Pipeline::with_small_steps(text, &log, steps).map_err(|it| it.to_string())?;
    let earlier = TABLES.map(|_| (0..ROWS / 2).map(|key| row(key, random)).collect::<Vec<_>>());
    let mut records = Vec::new();
    for version in [&earlier[..], tables] {
        for (table, rows) in TABLES.iter().zip(version) {
            for (key, row) in rows.iter().enumerate() {
                log.write(table, &key.to_string(), Some(Value::from(row.clone()).to_string()));
            }
        }
        records = pipeline.catch_up(&log).map_err(|it| it.to_string())?;
    }
    if pipeline.failing_rows() > 0 {
        // The error of a row has no SQLSTATE, but the query must fail too.
        let failed = pipeline.check_that_no_row_fails().unwrap_err().to_string();
        return Err(outcome(oracle, text, None).err().unwrap_or(failed));
    }
    let table = plan.declaration().ok_or("the result has no declaration")?;
    let columns: Vec<_> = table.columns().map(|(name, ty)| format!("\"{name}\" {ty}")).collect();
    let comment = if text.contains(ANY_SPELLING) { ANY_SPELLING } else { "" };
    let query = format!(
        "SELECT * {comment} FROM jsonb_to_recordset($json$[{}]$json$) AS r ({})",
        records.join(","),
        columns.join(", ")
    );
    outcome(oracle, &query, None).map_err(|state| format!("{state} for {query}"))
}
