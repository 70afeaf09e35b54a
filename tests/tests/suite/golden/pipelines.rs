//! The pipelines of an archive: one for each operator with state. Their windows, timers and partial matches
//! are open after the first half of the input, and the results of the second half depend on them.

use serde_json::json;
use vltava_tests::harness::{RawBatch, RawClient, Tested, requests};

use super::site::Site;
use super::{START_MS, listing, logs, retry};

/// The name of a pipeline and of its output, its options, and its query. No result depends on the clock,
/// unless a node runs for nine minutes.
pub(super) const PIPELINES: [(&str, &str, &str); 16] = [
    ("sums", "", "SELECT sum(n), count(DISTINCT n) AS kinds, max(n) FROM events GROUP BY who"),
    ("cities", "", "SELECT count(*) FROM TABLE(people) GROUP BY city"),
    (
        "tumbled",
        "",
        "SELECT window_start, sum(n) FROM TUMBLE(events, at, INTERVAL '1 minute') GROUP BY 1, who",
    ),
    (
        "hopped",
        "",
        "SELECT window_end, sum(n) FROM HOP(events, at, INTERVAL '1 minute', INTERVAL '2 minutes') \
         GROUP BY window_end",
    ),
    (
        "sessions",
        "",
        "SELECT window_start, sum(n) FROM SESSION(events, at, INTERVAL '1 minute') GROUP BY 1, who",
    ),
    (
        "looked_up",
        "",
        "SELECT e.n, c.land FROM events e JOIN TABLE(places, read_first => true) c ON e.who = c.mayor",
    ),
    ("located", "", "SELECT c.land FROM TABLE(people) p JOIN TABLE(places) c ON p.city = c._key"),
    (
        "answered",
        "",
        "SELECT e.n, r.at FROM events e LEFT JOIN replies r \
         ON r.who = e.who AND r.at BETWEEN e.at AND e.at + INTERVAL '1 minute'",
    ),
    ("firsts", "WITH (keep = '1 day')", "SELECT DISTINCT ON (who) n FROM TIMED(events, at)"),
    (
        "ranked",
        "",
        "SELECT * FROM (SELECT n, row_number() OVER (ORDER BY n DESC) AS place FROM events) \
         WHERE place <= 3",
    ),
    (
        "matched",
        "WITH (within = '10 minutes')",
        "SELECT * FROM events MATCH_RECOGNIZE (PARTITION BY who ORDER BY at \
         MEASURES low.n AS low, sum(high.n) AS high PATTERN (low high{2}) \
         DEFINE low AS n < 2, high AS n >= 2)",
    ),
    ("silent", "", "SELECT who, n FROM SILENCE(TIMED(events, at), who, INTERVAL '2 minutes')"),
    ("waited", "", "SELECT who, n FROM SILENCE(events, who, INTERVAL '9 minutes')"),
    ("limited", "", "SELECT n FROM RATE_LIMIT(events, 1, excess => 'excess')"),
    (
        "rules",
        "",
        "SELECT antecedent, consequent, baskets, all_baskets \
         FROM ASSOCIATION_RULES(baskets, at, INTERVAL '1 minute', items)",
    ),
    // Its output accepts no records during the first half.
    ("unsent", "", "SELECT count(*) FROM events GROUP BY _key"),
];

/// With this setting, a topic rejects old timestamps.
const AGE_LIMIT: &str = "message.timestamp.before.max.ms";

pub(super) fn create(site: &Site) -> Tested {
    site.run("topic create events replies baskets people places")?;
    let table = "--config cleanup.policy=compact --config vltava.rows=table";
    site.run(&format!("topic create unsent {table} --config {AGE_LIMIT}=1"))?;
    row(site, "places", "Brno", r#"{"land":"CZ","mayor":"a"}"#)?;
    row(site, "places", "Linz", r#"{"land":"AT","mayor":"b"}"#)?;
    for (name, options, query) in PIPELINES {
        site.sql()
            .run(&format!("CREATE PIPELINE {name} {options} AS INSERT INTO {name} {query}"))?;
    }
    row(site, "people", "a", r#"{"city":"Brno"}"#)?;
    row(site, "people", "b", r#"{"city":"Brno"}"#)?;
    event(site, "replies", (0, "nobody", 0))?;
    for it in [(5, "a", 1), (10, "b", 7), (20, "a", 3)] {
        event(site, "events", it)?;
    }
    baskets(site, 10)?;
    await_stop(site)
}

pub(super) fn complete(site: &Site) -> Tested {
    // A restarted task sends its outputs again, and stops when they are rejected.
    await_stop(site)?;
    site.run_until_success(&format!("config alter topic unsent --delete {AGE_LIMIT}"))?;
    // The topic's leader may reject an output even after the setting is deleted, and a resume restarts only
    // tasks that have already stopped. So the test resumes once more after the topic has accepted an output.
    retry("the pipeline resumes", || {
        let has_output = !listing::records(site, "unsent")?.is_empty();
        match site.sql().request("POST /pipelines/unsent/resume", "")? {
            response if response.status != 200 => Err(format!("{response:?}").into()),
            _ if has_output => Ok(()),
            _ => Err("the output topic is empty".into()),
        }
    })?;
    row(site, "people", "b", r#"{"city":"Linz"}"#)?;
    for it in [(20, "a", 3), (30, "c", 5), (600, "d", 1)] {
        event(site, "events", it)?;
    }
    for it in [(40, "b", 0), (600, "nobody", 0)] {
        event(site, "replies", it)?;
    }
    baskets(site, 20)?;
    baskets(site, 600)?;
    baskets(site, 1200)
}

fn await_stop(site: &Site) -> Tested {
    retry("the pipeline stops", || match site.sql().report("unsent")? {
        report if report["state"] == "stopped" => Ok(()),
        report => Err(report.to_string().into()),
    })
}

/// Repeats a batch that may have been appended. That is harmless, because it has a producer of its own.
fn append(site: &Site, topic: &str, batch: RawBatch) -> Tested {
    let mut client = RawClient::connect(&site.bootstrap)?;
    let (id, epoch) = requests::init_producer(&mut client)?;
    let batch = batch.producer(id, epoch, 0);
    retry(topic, || logs::append(site, topic, &batch)).map(drop)
}

pub(super) fn row(site: &Site, topic: &str, key: &str, value: &str) -> Tested {
    append(site, topic, logs::record(key, Some(value), 0))
}

fn event(site: &Site, topic: &str, (second, who, n): (i64, &str, i64)) -> Tested {
    let value = json!({ "at": START_MS + 1000 * second, "who": who, "n": n }).to_string();
    append(site, topic, logs::record(who, Some(&value), second))
}

fn baskets(site: &Site, second: i64) -> Tested {
    let at = START_MS + 1000 * second;
    let mut batch = RawBatch::of(24, at);
    for (number, record) in batch.records.iter_mut().enumerate() {
        let items = if number % 8 == 0 { json!(["beer", "crisps"]) } else { json!([number % 8]) };
        record.value = Some(json!({ "at": at, "items": items }).to_string().into());
    }
    append(site, "baskets", batch)
}
