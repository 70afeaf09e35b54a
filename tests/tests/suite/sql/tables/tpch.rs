//! The 22 queries of TPC-H as tables. PostgreSQL changes the data, and a trigger captures the changes.

use super::super::tpch_source::{QUERIES, TABLES, query, tables};
use super::log::Log;
use super::pipeline::Pipeline;
use super::rows::{as_json, compare, compare_with_postgres};
use super::{Checked, Postgres, materialized};

const CAPTURE: &str = "CREATE TEMP TABLE captured (id serial, change text);
    CREATE INDEX ON lineitem (l_partkey);
    CREATE FUNCTION pg_temp.capture() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO captured (change) SELECT concat_ws('|', TG_TABLE_NAME,
            string_agg(to_jsonb(coalesce(NEW, OLD)) ->> name, '-'), to_json(NEW)) FROM unnest(TG_ARGV) name;
        RETURN NULL;
    END $$";

pub(crate) struct Change {
    pub(crate) table: String,
    pub(crate) key: String,
    pub(crate) row: Option<String>,
}

/// The numbers in `VLTAVA_TEST_TPCH_QUERIES`, such as `2,17` or `all`, or else those in `default`.
pub(crate) fn numbers(default: &str) -> Vec<usize> {
    match std::env::var("VLTAVA_TEST_TPCH_QUERIES").as_deref().unwrap_or(default) {
        "all" => (1..=QUERIES).collect(),
        list => list.split(',').map(|number| number.parse().unwrap()).collect(),
    }
}

/// The current rows of a query in PostgreSQL, which does not accept a precision for days.
pub(crate) fn expected(number: usize, postgres: &mut Postgres<'_>) -> Vec<String> {
    postgres(&as_json(&query(number).replace("day (3)", "day"))).unwrap()
}

/// Loads the tables in round 0, and changes them in later rounds.
pub(crate) fn changes(round: usize, postgres: &mut Postgres<'_>) -> Vec<Change> {
    if round == 0 {
        load(postgres);
    } else {
        postgres(&include_str!("tpch_changes.sql").replace('$', &round.to_string())).unwrap();
    }
    let lines = postgres("SELECT change FROM captured ORDER BY id; TRUNCATE captured").unwrap();
    let change = |line: &String| {
        let mut parts = line.splitn(3, '|').map(str::to_owned);
        Change { table: parts.next().unwrap(), key: parts.next().unwrap(), row: parts.next() }
    };
    lines.iter().map(change).collect()
}

/// `VLTAVA_TEST_TPCH_SCALE` is the scale factor. Without it, that is 0.001, with a fifth of the orders.
fn load(postgres: &mut Postgres<'_>) {
    let scale = std::env::var("VLTAVA_TEST_TPCH_SCALE");
    let (scale, parts) = scale.map_or((0.001, 5), |scale| (scale.parse().unwrap(), 1));
    let tables = tables(scale, parts);
    postgres(&(TABLES.replace("CREATE", "CREATE TEMP") + CAPTURE)).unwrap();
    for ((table, rows), key) in tables.iter().zip(TABLES.split("PRIMARY KEY (").skip(1)) {
        let (key, _) = key.split_once(')').unwrap();
        let values =
            |row: &String| format!("('{}')", row.trim_end_matches('|').replace('|', "','"));
        let rows = rows.iter().map(values).collect::<Vec<_>>().join(",");
        // The other orders are left for the refreshes.
        let condition = match *table {
            "orders" | "lineitem" => format!("{}_orderkey % 23 > 4", &table[..1]),
            _ => "true".to_owned(),
        };
        // At a small scale, the generator repeats keys of `partsupp`.
        postgres(&format!(
            "CREATE TEMP TABLE all_{table} (LIKE {table}); INSERT INTO all_{table} VALUES {rows};
             CREATE TRIGGER capture AFTER INSERT OR UPDATE OR DELETE ON {table}
                 FOR EACH ROW EXECUTE FUNCTION pg_temp.capture({key});
             INSERT INTO {table} SELECT * FROM all_{table} WHERE {condition} ON CONFLICT DO NOTHING;
             ANALYZE {table}"
        ))
        .unwrap();
    }
}

/// Compares each pipeline and each view with PostgreSQL after each round, and at the end with its query.
pub(crate) fn check(postgres: &mut Postgres<'_>) {
    let numbers = numbers("all");
    let mut log = Log::new(TABLES, 3);
    let mut logs = Vec::new();
    let mut results = vec![Vec::new(); numbers.len()];
    for round in 0..4 {
        for Change { table, key, row } in changes(round, postgres) {
            log.write(&table, &key, row);
        }
        logs.push(log.clone());
        for (number, results) in numbers.iter().zip(&mut results) {
            results.push(expected(*number, postgres));
        }
    }
    let failures = numbers.iter().zip(results).filter_map(|(number, results)| {
        Some(format!("Q{number}: {}", check_query(&query(*number), &logs, &results).err()?))
    });
    let failures: Vec<_> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn check_query(query: &str, logs: &[Log], results: &[Vec<String>]) -> Checked {
    let last = logs.last().unwrap();
    let result = results.last().unwrap();
    if result.iter().all(|row| row.contains(": null")) || *result == results[0] {
        return Err("its result in PostgreSQL is empty, or has not changed".into());
    }
    let pipeline = Pipeline::new(query, &logs[0])?;
    let view = Pipeline::start(materialized::plan(query, &logs[0], 1, true)?, &logs[0], 1)?;
    let mut last = last.clone();
    last.dialect = vltava_sql::DIALECT;
    let queried = last.query(query)?;
    // A pipeline of dialect 2 shows the keys of its groups without trailing zeros.
    compare_with_postgres(&follow(pipeline, logs, results)?, &queried)?;
    let rows = follow(view, logs, results).map_err(|error| format!("as a view, {error}"))?;
    Ok(compare("the query", &rows, &queried)?)
}

/// Runs a statement through all rounds, and then deletes all rows. Returns those of the last round.
fn follow(mut pipeline: Pipeline, logs: &[Log], results: &[Vec<String>]) -> Checked<Vec<String>> {
    let mut rows = Vec::new();
    for (log, expected) in logs.iter().zip(results) {
        pipeline.take_steps(log, 4)?;
        pipeline.fail_over();
        rows = pipeline.catch_up(log)?;
        pipeline.check_that_no_row_fails()?;
        compare_with_postgres(&rows, expected)?;
    }
    pipeline.check_that_no_row_remains(&mut logs.last().unwrap().clone())?;
    Ok(rows)
}
