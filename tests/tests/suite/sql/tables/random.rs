//! Random statements over random histories. A case that fails is reduced before it is printed.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_sql::{DIALECT, SECOND_DIALECT};
use vltava_streams::weighted::plant;

use super::history::{self, Event, INVALID, STREAM, TOPICS};
use super::log::Log;
use super::pipeline::Pipeline;
use super::rows::{as_json, compare, compare_with_postgres};
use super::statements::{self, ours, theirs};
use super::{Checked, Postgres};

pub(super) const COLUMNS: &str = "k text PRIMARY KEY, j text, n numeric, m numeric, at timestamptz";
/// How many of the cases that fail are reduced to a short history.
const REDUCED_MAX: usize = 3;

/// Each bug that can be planted, with a statement that it affects.
const BUGS: [(&str, &str); 12] = [
    ("a change is applied during its key's scan", UNEQUAL),
    ("a cursor is not stored", UNEQUAL),
    (
        "a match count ignores the weight",
        "SELECT k FROM marked a WHERE EXISTS (SELECT 1 FROM marked b WHERE a.m <> b.m)",
    ),
    ("deletion is forgotten early", SUMS),
    ("failing row keeps its old version", SUMS),
    ("generation is ended early", SUMS),
    ("sum keeps an old scale", SUMS),
    (
        "output deletes at a retraction",
        "SELECT a.k, b.n FROM marked a JOIN declared b ON a.j = b.k",
    ),
    ("NOT IN ignores NULL", "SELECT k FROM marked WHERE k NOT IN (SELECT j FROM declared)"),
    (
        "a condition passes an outer join",
        "SELECT a.k FROM marked a LEFT JOIN declared b ON a.j = b.k WHERE b.n IS NULL",
    ),
    (
        "a correlated count gives NULL",
        "SELECT (SELECT count(*) FROM declared b WHERE b.j = a.k) AS n FROM marked a",
    ),
    (
        "the dynamic filter omits its boundary",
        "SELECT k FROM marked WHERE m > (SELECT min(m) FROM declared)",
    ),
];
const UNEQUAL: &str = "SELECT a.k, b.m FROM marked a LEFT JOIN marked b ON a.m < b.m";
const SUMS: &str = "SELECT j, sum(n) AS n FROM declared GROUP BY j";

#[derive(Clone)]
struct Case {
    seed: u64,
    statement: String,
    events: Vec<Event>,
}

/// Checks a case for each seed, in dialects 2 and 3 by turns. `VLTAVA_TEST_STATEMENT` replaces the random
/// statements.
pub(crate) fn check(seeds: Range<u64>, postgres: &mut Postgres<'_>) {
    postgres(&format!("CREATE TEMP TABLE shape ({COLUMNS})")).unwrap();
    let given = std::env::var("VLTAVA_TEST_STATEMENT").ok();
    let cases = seeds.end - seeds.start;
    let mut failed = Vec::new();
    let mut with_rows = 0;
    for seed in seeds {
        let (mut case, queries) = Case::new(seed, given.as_deref());
        match case.outcome(postgres) {
            Ok(has_rows) => with_rows += u64::from(has_rows),
            Err(error) => {
                let mut error = case.reduce_statement(queries, postgres).unwrap_or(error);
                if failed.len() < REDUCED_MAX {
                    error = case.reduce_history(error, postgres);
                }
                let statement = ours(&case.statement);
                println!("seed {seed}, dialect {}: {statement}\n{error}\n", case.dialect());
                failed.push(seed);
            }
        }
    }
    println!("{with_rows} of {cases} cases had rows that were compared with PostgreSQL");
    assert!(failed.is_empty(), "{} of {cases} cases fail, with the seeds {failed:?}", failed.len());
    assert!(with_rows >= cases / 2);
}

/// Checks that each planted bug makes a case fail that passes without it.
pub(crate) fn find_planted_bugs(postgres: &mut Postgres<'_>) {
    postgres(&format!("CREATE TEMP TABLE shape ({COLUMNS})")).unwrap();
    let mut missed = Vec::new();
    for (bug, statement) in BUGS {
        plant(Some(bug));
        let mut cases = (0..300).map(|seed| Case::new(seed, Some(statement)).0);
        let failed = cases.find(|case| case.outcome(postgres).is_err());
        plant(None);
        match failed {
            Some(case) => assert_eq!(case.outcome(postgres).err(), None, "{statement}"),
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "no case finds {missed:?}");
    super::materialized::find_planted_lookup(postgres);
}

impl Case {
    /// Also returns the subqueries of a random statement.
    fn new(seed: u64, given: Option<&str>) -> (Self, Vec<String>) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut queries =
            given.map_or_else(|| statements::generate(&mut random), |it| vec![it.to_owned()]);
        let statement = queries.pop().unwrap();
        let topics: Vec<_> = TOPICS.into_iter().filter(|it| statement.contains(it)).collect();
        (Self { seed, statement, events: history::generate(&mut random, &topics) }, queries)
    }

    fn dialect(&self) -> u16 {
        if self.seed.is_multiple_of(2) { SECOND_DIALECT } else { DIALECT }
    }

    /// Continues with the first subquery that fails alone, and returns its error.
    fn reduce_statement(
        &mut self,
        queries: Vec<String>,
        postgres: &mut Postgres<'_>,
    ) -> Option<String> {
        queries.into_iter().find_map(|statement| {
            let smaller = Self { statement, ..self.clone() };
            smaller.outcome(postgres).err().inspect(|_| *self = smaller)
        })
    }

    /// Removes events for as long as the case fails. Returns the remaining ones and their error.
    fn reduce_history(&mut self, mut error: String, postgres: &mut Postgres<'_>) -> String {
        for length in [64, 16, 4, 1, 1] {
            for start in (0..self.events.len()).step_by(length).rev() {
                let mut smaller = self.clone();
                smaller.events.drain(start..self.events.len().min(start + length));
                smaller.events.push(Event::Check);
                smaller.events.dedup_by(|a, b| matches!((a, b), (Event::Check, Event::Check)));
                if let Err(other) = smaller.outcome(postgres) {
                    *self = smaller;
                    error = other;
                }
            }
        }
        let events = self.events.iter().map(|it| format!("  {it:?}\n").replace(['\\', '"'], ""));
        events.chain([error]).collect()
    }

    fn outcome(&self, postgres: &mut Postgres<'_>) -> Result<bool, String> {
        let run = AssertUnwindSafe(|| self.run(postgres).map_err(|error| error.to_string()));
        catch_unwind(run).unwrap_or_else(|_| Err("it panics".to_owned()))
    }

    /// Returns whether any rows were compared with PostgreSQL.
    fn run(&self, postgres: &mut Postgres<'_>) -> Checked<bool> {
        let mut random = ChaCha8Rng::seed_from_u64(!self.seed);
        let mut log = Log::new(&format!("CREATE TABLE declared ({COLUMNS})"), 1);
        log.dialect = self.dialect();
        for topic in TOPICS {
            log.create(topic, random.random_range(1..4)).is_marked = topic == "marked";
        }
        let mut pipeline = Pipeline::with_small_steps(&ours(&self.statement), &log, random)?;
        let mut has_rows = false;
        for event in &self.events {
            match *event {
                Event::Write(topic, ref key, ref value) => log.write(topic, key, value.clone()),
                Event::WriteLate(topic, ref key, ref value, partition, age_ms) => {
                    log.write_late(topic, partition, key, value.clone(), age_ms);
                }
                Event::Steps(count) => pipeline.take_steps(&log, count)?,
                Event::FailOver => pipeline.fail_over(),
                Event::Wait => pipeline.wait(&mut log, 30),
                Event::Compact(topic) => pipeline.compact(&mut log, topic),
                Event::AddPartition(topic) => pipeline.add_partition(&mut log, topic),
                Event::Recreate(topic, count) => pipeline.recreate(&mut log, topic, count),
                Event::Check => has_rows |= self.compare(&mut pipeline, &log, postgres)?,
            }
        }
        // The groups of a stream are never deleted.
        if !self.statement.contains("events GROUP BY") {
            pipeline.check_that_no_row_remains(&mut log)?;
        }
        Ok(has_rows)
    }

    fn compare(
        &self,
        pipeline: &mut Pipeline,
        log: &Log,
        postgres: &mut Postgres<'_>,
    ) -> Checked<bool> {
        let rows = pipeline.catch_up(log)?;
        let is_invalid =
            log.topics.values().any(|topic| topic.rows().iter().any(|row| row.contains(INVALID)));
        let can_fail = self.statement.contains("/* can fail */");
        let mut has_rows = false;
        // Which rows fail depends on the order of evaluation, so PostgreSQL may not fail with the same ones.
        if !(is_invalid || can_fail && pipeline.failing_rows() > 0) {
            pipeline.check_that_no_row_fails()?;
            match postgres(&self.question(log)) {
                Ok(expected) => {
                    compare_with_postgres(&rows, &expected)?;
                    has_rows = !rows.is_empty();
                }
                Err(error) => {
                    let is_of_a_row = error.contains("by zero") || error.contains("than one row");
                    if !(can_fail && is_of_a_row) {
                        return Err(format!("PostgreSQL fails: {error}").into());
                    }
                }
            }
        }
        let queried =
            log.query(&ours(&self.statement)).map_err(|it| format!("as a query: {it}"))?;
        if log.dialect == SECOND_DIALECT {
            // Such a pipeline shows the keys of its groups without trailing zeros, unlike its query.
            compare_with_postgres(&rows, &queried).map_err(|it| format!("with the query: {it}"))?;
        } else {
            compare("the query", &rows, &queried)?;
        }
        pipeline.compare_with_a_new_one(log)?;
        pipeline.check_that_rereading_changes_nothing(log, "declared")?;
        Ok(has_rows)
    }

    /// The statement for PostgreSQL, with the current rows.
    fn question(&self, log: &Log) -> String {
        let tables = log.topics.iter().map(|(name, topic)| {
            let all = || topic.records().filter_map(|record| record.value.as_deref()).collect();
            let rows = if name == STREAM { all() } else { topic.rows() }.join(",");
            format!("{name} AS (SELECT * FROM jsonb_populate_recordset(NULL::shape, '[{rows}]'))")
        });
        format!(
            "WITH clock AS (SELECT to_timestamp({})), {} {}",
            log.now.0 / 1000,
            tables.collect::<Vec<_>>().join(", "),
            as_json(&theirs(&self.statement))
        )
    }
}
