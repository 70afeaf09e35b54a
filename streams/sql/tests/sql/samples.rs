//! Compares the state of statements with the samples of the releases. A statement is stored as text, so
//! every later release must also derive the same stores and rows from it.

use vltava_protocol::ids::Timestamp;
use vltava_samples::Samples;
use vltava_sql::parse;
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::support::{Cluster, START};

#[test]
fn state_of_statements_matches_its_samples() {
    check(Samples::new("sql"), "samples.txt", 1);
}

#[test]
fn state_and_plans_of_tables_in_dialect_2_match_their_samples() {
    check(Samples::new("sql-tables"), "table_samples.txt", 2);
}

#[test]
fn state_of_statements_in_dialect_3_matches_its_samples() {
    check(Samples::new("sql-views"), "view_samples.txt", 3);
}

fn check(mut samples: Samples, file: &str, dialect: u16) {
    let mut cluster = Cluster {
        has_first_dialect: dialect == 1,
        has_third_dialect: dialect == 3,
        ..Cluster::second()
    };
    cluster.create("a");
    cluster.create("b");
    // Each line has the name, the options and the query of a pipeline, or declares a table for the next
    // lines. The name of a materialized view begins with `view-`.
    let pipelines = std::fs::read_to_string(format!("tests/sql/{file}")).unwrap();
    for line in pipelines.lines() {
        if line.starts_with("CREATE TABLE") {
            cluster.declare(line);
            continue;
        }
        let [name, options, query] = line.split('|').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let text = if name.starts_with("view-") {
            format!("CREATE MATERIALIZED VIEW out {options} AS {query}")
        } else {
            format!("CREATE PIPELINE p {options} AS INSERT INTO out {query}")
        };
        let plan = parse(&text).and_then(|statements| cluster.plan(&statements[0]));
        let plan = plan.unwrap_or_else(|error| panic!("{}", error.render(&text))).unwrap();
        if dialect > 1 {
            let stores: Vec<_> = plan.stores.iter().map(|it| &it.name[..]).collect();
            samples.text(format!("{name}.stores"), stores.join(" "));
        }
        let mut driver = TestDriver::new(plan.topology("p", None).build().unwrap());
        for (at, topic) in [(1, "b"), (2, "a"), (3, "a")] {
            let value = format!(r#"{{"k":"k","n":{at}.5,"j":[1],"t":"2024-01-01T00:00:00Z"}}"#);
            driver.send(topic, TestRecord::new("k", value).at(Timestamp(START.0 + at)));
        }
        let rows = driver.changelog_rows();
        assert!(rows.iter().any(|(key, _)| key[0] != 0), "{name} has no state");
        for (key, value) in rows {
            samples.record(name, &key, Some(&value));
        }
    }
    samples.check();
}
