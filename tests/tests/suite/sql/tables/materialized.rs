//! Random materialized views over tables and streams, with one or three partitions, and with or without
//! subtotals. Each must equal PostgreSQL, its query, and a new view.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_sql::{Choices, DIALECT, Plan};
use vltava_streams::OperatorKind;
use vltava_streams::weighted::plant;

use super::history::{self, Event, INVALID, STREAM, TOPICS};
use super::log::Log;
use super::pipeline::Pipeline;
use super::random::COLUMNS;
use super::rows::{as_json, compare_with_postgres};
use super::statements::{self, ours, theirs};
use super::{Checked, Postgres};

/// A stream whose records have no keys. It gets some of those that a history has for the other stream.
pub(super) const KEYLESS: &str = "keyless";
/// The most records that the streams get between two checks. Their joins have many more rows.
const ROUND_RECORDS_MAX: usize = 8;
pub(super) const CAN_FAIL: &str = "/* can fail */";

/// The grammar with the rule `view`.
pub(super) fn grammar() -> String {
    [statements::GRAMMAR, include_str!("materialized.grammar")].join("\n")
}

/// Binds a query as the view `results`.
pub(super) fn plan(
    query: &str,
    log: &Log,
    width: i32,
    has_small_tables: bool,
) -> Result<Plan, String> {
    let mut log = log.clone();
    let small_tables = log.topics.keys().filter(|_| has_small_tables).cloned().collect();
    (log.dialect, log.choices) = (DIALECT, Some(Choices { width: Some(width), small_tables }));
    log.plan(&format!("CREATE MATERIALIZED VIEW results AS {query}"))
}

/// Checks a case for each seed.
pub(crate) fn check(seeds: Range<u64>, postgres: &mut Postgres<'_>) {
    postgres(&format!("CREATE TEMP TABLE shape ({COLUMNS})")).unwrap();
    let grammar = grammar();
    let cases = seeds.end - seeds.start;
    let mut failed = Vec::new();
    let mut covered = BTreeMap::<&str, u64>::new();
    for seed in seeds {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let statement = statements::generate_from(&grammar, "view", &mut random).pop().unwrap();
        let statement = with_streams(&statement, &mut random);
        let run = || run(&statement, random, postgres).map_err(|error| error.to_string());
        match catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err("it panics".to_owned())) {
            Ok(traits) => traits.into_iter().for_each(|it| *covered.entry(it).or_default() += 1),
            Err(error) => {
                println!("seed {seed}: {}\n{error}\n", ours(&statement));
                failed.push(seed);
            }
        }
    }
    println!("of {cases} cases, these had rows that were compared with PostgreSQL: {covered:?}");
    assert!(failed.is_empty(), "{} of {cases} cases fail, with the seeds {failed:?}", failed.len());
    assert!(covered.len() == 6 && covered.values().all(|count| *count >= cases / 25));
}

/// Checks that a view fails if it looks up a table once for each record, as a pipeline does.
pub(super) fn find_planted_lookup(postgres: &mut Postgres<'_>) {
    let statement =
        "SELECT b.j, count(*) AS n FROM events a JOIN declared b ON a.j = b.k GROUP BY b.j";
    let mut error_of = |seed| {
        let outcome = run(statement, ChaCha8Rng::seed_from_u64(seed), postgres);
        outcome.err().map(|error| error.to_string())
    };
    plant(Some("a lookup in a view"));
    let failed = (0..20).find_map(|seed| Some((seed, error_of(seed)?)));
    plant(None);
    let (seed, error) = failed.expect("a case finds the lookup");
    assert!(error.contains("(+) differs from"), "the view must run, and have wrong rows: {error}");
    assert_eq!(error_of(seed), None);
}

/// Replaces some of the tables of a statement by streams.
fn with_streams(statement: &str, random: &mut ChaCha8Rng) -> String {
    let mut pieces = statement.split("marked");
    let mut text = pieces.next().unwrap().to_owned();
    for piece in pieces {
        text.extend([*["marked", STREAM, STREAM, KEYLESS].choose(random).unwrap(), piece]);
    }
    // This subquery has at most one row only in a table.
    text.replace("b WHERE b.k = a.j)", &format!("b WHERE b.k = a.j {CAN_FAIL})"))
}

/// Returns the traits of the plan, if any rows were compared.
fn run(
    statement: &str,
    mut random: ChaCha8Rng,
    postgres: &mut Postgres<'_>,
) -> Checked<Vec<&'static str>> {
    let mut log = Log::new(&format!("CREATE TABLE declared ({COLUMNS})"), 1);
    log.dialect = DIALECT;
    for topic in TOPICS.into_iter().chain([KEYLESS]) {
        log.create(topic, random.random_range(1..4)).is_marked = topic == "marked";
    }
    let streams: Vec<_> =
        [STREAM, KEYLESS].into_iter().filter(|it| statement.contains(it)).collect();
    let is_read = |it: &&str| statement.contains(it) || *it == STREAM && !streams.is_empty();
    let topics: Vec<_> = TOPICS.into_iter().filter(is_read).collect();
    let width = *[1, 3].choose(&mut random).unwrap();
    let plan = plan(&ours(statement), &log, width, random.random_ratio(3, 4))?;
    let traits = traits_of(&plan);
    let mut view = Pipeline::of_plan(plan, &log, random.clone())?;
    let (mut has_rows, mut records) = (false, 0);
    for event in history::generate(&mut random, &topics) {
        match event {
            Event::Write(STREAM, ..) if records == ROUND_RECORDS_MAX => {}
            Event::Write(STREAM, key, value) => {
                records += 1;
                if *streams.choose(&mut random).unwrap() == STREAM {
                    log.write(STREAM, &key, value);
                } else {
                    let partition = random.random_range(0..log.topics[KEYLESS].partitions.len());
                    log.write_to(KEYLESS, partition, "", value);
                }
            }
            Event::Write(topic, key, value) => log.write(topic, &key, value),
            Event::WriteLate(topic, key, value, partition, age_ms) => {
                log.write_late(topic, partition, &key, value, age_ms);
            }
            Event::Steps(count) => view.take_steps(&log, count)?,
            Event::FailOver => view.fail_over(),
            Event::Wait => view.wait(&mut log, 30),
            Event::Compact(topic) => view.compact(&mut log, topic),
            Event::AddPartition(topic) => view.add_partition(&mut log, topic),
            Event::Recreate(topic, count) => view.recreate(&mut log, topic, count),
            Event::Check => {
                has_rows |= compare(statement, &mut view, &log, postgres)?;
                records = 0;
            }
        }
    }
    if streams.is_empty() {
        view.check_that_no_row_remains(&mut log)?;
    }
    Ok(if has_rows { traits } else { Vec::new() })
}

fn traits_of(plan: &Plan) -> Vec<&'static str> {
    let program = plan.topology("p", None).build().unwrap();
    let has = |kind| program.nodes().iter().any(|node| node.operator == kind);
    let is_wide = plan.choices().width > Some(1);
    let traits = [
        ("one partition", !is_wide),
        ("three partitions", is_wide),
        ("a stream", plan.reads.iter().any(|it| !it.is_table)),
        ("partials", has(OperatorKind::Combine)),
        ("groups without partials", has(OperatorKind::Group) && !has(OperatorKind::Combine)),
        ("subtotals", plan.stores.iter().any(|it| it.name.contains(".subtotals"))),
    ];
    traits.into_iter().filter_map(|(name, is_true)| is_true.then_some(name)).collect()
}

/// Returns whether any rows were compared with PostgreSQL.
fn compare(
    statement: &str,
    view: &mut Pipeline,
    log: &Log,
    postgres: &mut Postgres<'_>,
) -> Checked<bool> {
    let rows = view.catch_up(log)?;
    view.compare_with_a_new_one(log)?;
    let is_invalid = |name: &str| log.topics[name].rows().iter().any(|row| row.contains(INVALID));
    let can_fail = statement.contains(CAN_FAIL);
    // Which rows fail depends on the order of evaluation, so PostgreSQL may not fail with the same ones.
    if TOPICS.into_iter().any(is_invalid) || can_fail && view.has_errors() {
        return Ok(false);
    }
    view.check_that_no_row_fails()?;
    let expected = match postgres(&question(statement, log)) {
        Ok(expected) => expected,
        Err(error) if can_fail && (error.contains("by zero") || error.contains("than one row")) => {
            return Ok(false);
        }
        Err(error) => return Err(format!("PostgreSQL fails: {error}").into()),
    };
    compare_with_postgres(&rows, &expected)?;
    let queried = log.query(&ours(statement)).map_err(|it| format!("as a query: {it}"))?;
    compare_with_postgres(&queried, &expected).map_err(|it| format!("as a query: {it}"))?;
    Ok(!rows.is_empty())
}

/// The statement for PostgreSQL, with the current rows.
fn question(statement: &str, log: &Log) -> String {
    let tables = log.topics.iter().map(|(name, topic)| {
        let all = || topic.records().filter_map(|record| record.value.as_deref()).collect();
        let rows = if name == STREAM || name == KEYLESS { all() } else { topic.rows() }.join(",");
        format!("{name} AS (SELECT * FROM jsonb_populate_recordset(NULL::shape, '[{rows}]'))")
    });
    format!(
        "WITH clock AS (SELECT to_timestamp({})), {} {}",
        log.now.0 / 1000,
        tables.collect::<Vec<_>>().join(", "),
        as_json(&theirs(statement))
    )
}
