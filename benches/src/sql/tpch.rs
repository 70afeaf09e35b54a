//! The queries of TPC-H as maintained tables: what inserts cost, and what updates and deletes cost.

pub(crate) mod source;

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use vltava_benches::nexmark::Event;

use super::admin::Admin;
use super::input::Part;
use super::job::{CpuTime, PARTITIONS, await_idle};
use super::rows::{Rows, differences, sorted};
use super::statement::{MEMORY, RESULTS, SETTINGS};
use super::{Failures, Options, print_head};
use crate::client::{Client, LASTING};
use crate::compare::results::Spread;
use crate::error::{BenchError, foreign};
use crate::vltava::{ANY_PORT, launch, serving, stop};

const DEFAULT_SCALE: f64 = 0.1;
/// The rows of `lineitem` at scale 1.
const LINE_ITEMS: f64 = 6e6;
/// Among this many rows, one is updated and one is deleted.
const CHANGE_PERIOD: usize = 20;
/// The timestamp of all records is the start of 2024.
const TIME_MS: i64 = 1_704_067_200_000;

struct Table {
    name: &'static str,
    declaration: &'static str,
    /// The inserts, and then the updates and deletes. Each part has its number of records.
    phases: [(usize, Part); 2],
}

impl Table {
    fn new(name: &'static str, declaration: &'static str, rows: &[String]) -> Self {
        let (columns, primary_key) = declaration.split_once("PRIMARY KEY").expect("it has a key");
        let (_, columns) = columns.split_once('(').expect("it has columns");
        let words: Vec<&str> = columns.split_whitespace().collect();
        // The event has the key of `row`, and the other columns of `other`.
        let event = |row: &str, other: &str| {
            let mut key = Vec::new();
            let mut fields = Vec::new();
            for ((pair, own), mut value) in
                words.chunks(2).zip(row.split('|')).zip(other.split('|'))
            {
                let (column, kind) = (pair[0], pair[1]);
                if primary_key.contains(column) {
                    key.push(own);
                    value = own;
                }
                // No generated text needs an escape.
                let quote =
                    if kind.contains("int") || kind.contains("decimal") { "" } else { "\"" };
                fields.push(format!("\"{column}\":{quote}{value}{quote}"));
            }
            let value = format!("{{{}}}", fields.join(","));
            Event { topic: name, key: Some(key.join("-")), value, time: TIME_MS }
        };
        let inserts = rows.iter().map(|row| event(row, row));
        let is_fixed = matches!(name, "region" | "nation");
        let changes =
            rows.as_chunks::<CHANGE_PERIOD>().0.iter().filter(|_| !is_fixed).flat_map(|rows| {
                let (updated, deleted) = (rows[0].as_str(), rows[1].as_str());
                [event(updated, deleted), Event { value: String::new(), ..event(deleted, deleted) }]
            });
        let phases = [counted(inserts), counted(changes)];
        Self { name, declaration, phases }
    }
}

fn counted(events: impl Iterator<Item = Event>) -> (usize, Part) {
    let mut count = 0;
    let part = Part::new(events.inspect(|_| count += 1), PARTITIONS);
    (count, part)
}

/// The names of the rows, in the order of the queries.
pub(super) fn names() -> Vec<String> {
    (1..=source::QUERIES).map(|number| format!("tpch{number}")).collect()
}

pub(super) fn print_table(options: &Options, binary: &Path, failures: &mut Failures) {
    let mut queries: Vec<(usize, String)> = (1..).zip(names()).collect();
    queries.retain(|(_, name)| options.wants("tpch", name));
    if options.only.is_empty() || queries.is_empty() {
        return;
    }
    let scale = options.records.map_or(DEFAULT_SCALE, |records| f64::from(records) / LINE_ITEMS);
    let tables = source::tables(scale, 1).into_iter().zip(source::TABLES.split(';'));
    let tables: Vec<Table> =
        tables.map(|((name, rows), declaration)| Table::new(name, declaration, &rows)).collect();
    print_head(&[
        "thousand input changes per CPU second",
        "all",
        "inserts",
        "updates and deletes",
        "input changes",
        "records written",
        "final rows",
    ]);
    let mut rates: Vec<f64> = Vec::new();
    for (number, name) in &queries {
        rates
            .extend(failures.note(name, print_row(binary, name, &source::query(*number), &tables)));
    }
    if rates.len() == queries.len() {
        let Spread { min, median, .. } = Spread::of(rates).expect("there is a query");
        println!("\nThe lowest rate is {min:.1}, and the median is {median:.1}.");
    }
}

/// Measures a query in a new broker, and returns its rate over both phases.
fn print_row(binary: &Path, name: &str, query: &str, tables: &[Table]) -> Result<f64, BenchError> {
    let words: Vec<&str> = query.split(|it: char| !it.is_alphanumeric() && it != '_').collect();
    let tables: Vec<&Table> = tables.iter().filter(|table| words.contains(&table.name)).collect();
    let mut broker = launch(serving(binary, &[SETTINGS[0], MEMORY]).admin(ANY_PORT))?;
    let admin = Admin::of(&broker);
    let mut client = Client::connect(broker.address())?;
    for table in &tables {
        client.create_lasting_topic(table.name, PARTITIONS)?;
        admin.run(table.declaration)?;
    }
    client.create_topic_with(RESULTS, PARTITIONS, 1, &[LASTING, ("vltava.rows", "table")])?;
    admin.run(&format!("CREATE PIPELINE {name} AS INSERT INTO {RESULTS} {query}"))?;
    admin.catch_up(name, Some(0))?;
    let idle =
        || await_idle(|| Ok(CpuTime { total: broker.cpu_time()?, compiling: Duration::ZERO }));
    let (mut records, mut seconds) = ([0_usize; 2], [0.0_f64; 2]);
    for phase in [0_usize, 1] {
        let before = idle()?.seconds();
        for (count, part) in tables.iter().map(|table| &table.phases[phase]) {
            part.write(&mut client, "")?;
            records[phase] += *count;
        }
        // This request costs CPU time for each task, so a phase has only one.
        admin.catch_up(name, Some(0))?;
        seconds[phase] = idle()?.seconds() - before;
    }
    // The rows are read before the query runs, so that a measurement that has ended early fails.
    let rows = Rows::read(broker.address(), (RESULTS, PARTITIONS), true)?;
    admin.check(name)?;
    let outcome = compare(&rows, &admin.run(query)?)?;
    stop(&mut broker)?;
    let total = records[0] + records[1];
    let written = rows.records;
    let count = rows.sorted.len();
    let all = total as f64 / (seconds[0] + seconds[1]) / 1e3;
    let [inserts, changes] = [0_usize, 1].map(|phase| records[phase] as f64 / seconds[phase] / 1e3);
    println!(
        "| {name} | {all:.1} | {inserts:.1} | {changes:.1} | {total} | {written} | {count}, {outcome} |"
    );
    Ok(all)
}

/// A line of the response to a query.
#[derive(Deserialize)]
struct Line {
    row: Option<Row>,
}

#[derive(Deserialize)]
struct Row {
    value: Box<RawValue>,
}

/// Returns an error with examples unless the response to a query has exactly these rows. An empty result
/// proves nothing, but it is no error, because small scales have some.
fn compare(rows: &Rows, response: &str) -> Result<&'static str, BenchError> {
    let mut expected: Vec<Row> = Vec::new();
    for line in response.lines().filter(|line| !line.is_empty()) {
        let line: Line = serde_json::from_str(line).map_err(foreign("reading a response"))?;
        expected.extend(line.row);
    }
    let expected = sorted(expected.iter().map(|row| row.value.get()), |_| true)?;
    if expected == rows.sorted {
        return Ok(if expected.is_empty() { "not verified" } else { "equal" });
    }
    let [missing, extra] = differences(&expected, &rows.sorted)
        .map(|rows| rows.first().copied().map_or("none", String::as_str));
    let examples = format!("a row only in the query: {missing}; only in the table: {extra}");
    Err(foreign("comparing the results")(examples))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_result_is_not_reported_as_equal() {
        let response = r#"{"row":{"value":{"n":1}}}"#;
        let none = Rows { records: 0, sorted: Vec::new() };
        let one =
            Rows { records: 1, sorted: sorted(std::iter::once(r#"{"n":1}"#), |_| true).unwrap() };
        assert_eq!(compare(&none, "").unwrap(), "not verified");
        assert_eq!(compare(&one, response).unwrap(), "equal");
        assert!(compare(&none, response).is_err());
    }
}
