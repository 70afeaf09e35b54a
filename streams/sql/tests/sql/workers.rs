//! The workers of the examples, and what a worker gets from a statement.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_protocol::ids::Offset;
use vltava_protocol::record::compression::Codec;
use vltava_sql::run::{Mode, Run, RunError, Step};
use vltava_sql::{Plan, parse};
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::support::{Cluster, LIMITS, batch};

/// The response to a call.
pub(crate) fn respond(worker: &str, call: &[u8]) -> Bytes {
    // A mutated record can have more levels or larger numbers than `serde_json` takes.
    let Ok(call) = serde_json::from_slice::<Value>(call) else { return Bytes::new() };
    let items: Vec<_> =
        call["items"].as_array().unwrap().iter().map(|it| handle(worker, it)).collect();
    json!({ "items": items }).to_string().into()
}

fn handle(worker: &str, item: &Value) -> Value {
    let events = item["events"].as_array().unwrap();
    let each = |result: &dyn Fn(&Value) -> Value| {
        let results: Vec<_> = events.iter().map(result).collect();
        json!({ "results": results })
    };
    match worker {
        "risk" => each(&|event| match event["value"].as_f64() {
            Some(total) => json!([{ "value": if total > 1000.0 { "high" } else { "low" } }]),
            None => json!({ "error": "a number is expected" }),
        }),
        // One output for each element of an array.
        "split" => each(&|event| {
            let elements = event["value"].as_array().into_iter().flatten();
            elements.map(|value| json!({ "value": value })).collect()
        }),
        "show" => each(&|event| json!([{ "value": [item["key"], event["value"]] }])),
        "visits" => {
            let before = item["state"].as_u64().unwrap_or(0);
            let results = (before + 1..).zip(events).map(|(visit, event)| {
                json!([{ "value": { "id": event["value"]["id"], "visit": visit } }])
            });
            json!({ "state": before + events.len() as u64, "results": results.collect::<Vec<_>>() })
        }
        // An output a minute after the last record of a key; for `pulse`, every minute.
        "reminder" | "pulse" => {
            let last = events.last().unwrap();
            let mut response = each(&|event| match event["timer"].as_bool() {
                Some(true) => json!([{ "value": { "reminded": item["key"] } }]),
                _ => json!([]),
            });
            if last["timer"] != true || worker == "pulse" {
                response["wake_at"] = last["time"].as_i64().unwrap().saturating_add(60_000).into();
            }
            response
        }
        _ => each(&|event| json!([{ "value": event["value"] }])),
    }
}

fn plan(cluster: &mut Cluster, text: &str) -> Plan {
    cluster.create("t");
    cluster.plan(&parse(text).unwrap()[0]).unwrap().unwrap()
}

fn driver(select: &str) -> TestDriver {
    let plan = plan(&mut Cluster::default(), &format!("CREATE PIPELINE p AS INSERT INTO {select}"));
    TestDriver::new(plan.topology("p", None).build().unwrap())
}

/// A worker that also sends each key and value that it gets to the returned channel.
fn spy(driver: TestDriver, worker: &'static str) -> (TestDriver, std::sync::mpsc::Receiver<Value>) {
    let (sender, receiver) = std::sync::mpsc::channel();
    let driver = driver.worker(worker, move |item| {
        for event in item["events"].as_array().unwrap() {
            sender.send(json!([item["key"], event["value"]])).unwrap();
        }
        handle(worker, &item)
    });
    (driver, receiver)
}

#[test]
fn function_gets_only_its_argument_once_and_only_for_rows_that_pass() {
    let select =
        "out SELECT card, WORKER.risk(total) FROM t WHERE ok AND WORKER.risk(total) = 'high'";
    let (mut driver, got) = spy(driver(select), "risk");
    driver.send(
        "t",
        TestRecord::new("a", r#"{"card":"4111","total":2000,"ok":true}"#).header("trace", "x"),
    );
    driver.send("t", TestRecord::new("b", r#"{"card":"4222","total":3000,"ok":false}"#));
    driver.send("t", TestRecord::new("c", r#"{"card":"4333","total":5,"ok":true}"#));
    driver.send("t", TestRecord::new("d", r#"{"card":"4444","total":"x","ok":true}"#));
    assert_eq!(
        got.try_iter().collect::<Vec<_>>(),
        [json!(["a", 2000]), json!(["c", 5]), json!(["d", "x"])]
    );
    let [out] = &driver.read("out")[..] else { panic!("one result is expected") };
    assert_eq!(out.value_text(), Some(r#"{"card":"4111","risk":"high"}"#));
    assert_eq!((out.key_text(), out.header_text("trace")), (Some("a"), Some("x")));
    let failed = driver.read("p.errors");
    assert_eq!(failed[0].value_text(), Some(r#"{"t._key":"d","t.card":"4444","t.total":"x"}"#));
}

#[test]
fn push_sends_rows_and_deletions_with_their_keys() {
    let (sender, got) = std::sync::mpsc::channel();
    let driver = driver("WORKER crm SELECT WORKER.risk(n) FROM TABLE(t) WHERE n > 0");
    let mut driver =
        driver.worker("risk", |item| handle("risk", &item)).worker_with("crm", move |request| {
            let (_, key) = request.headers.iter().find(|(name, _)| *name == "vltava-key").unwrap();
            sender.send(format!("{key} {}", String::from_utf8_lossy(&request.body))).unwrap();
            Ok(Bytes::new())
        });
    for (key, n) in [("a", 1), ("never", 0), ("a", 0)] {
        driver.send("t", TestRecord::new(key, format!(r#"{{"n":{n}}}"#)));
    }
    assert_eq!(got.try_iter().collect::<Vec<_>>(), [r#"a {"risk":"low"}"#, "a "]);
}

/// The worker never gives the same result twice, so a sum is right only if stored results are subtracted.
#[test]
fn groups_of_a_table_subtract_the_results_that_they_have_added() {
    for seed in 0..20 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let select = "out SELECT sum(WORKER.next(_key)) AS total FROM TABLE(t) GROUP BY team";
        let (sender, given) = std::sync::mpsc::channel();
        let mut calls = 0_i64;
        let mut driver = driver(select).worker("next", move |item| {
            let results = item["events"].as_array().unwrap().iter().map(|_| {
                calls += 1;
                sender.send(calls).unwrap();
                json!([{ "value": calls }])
            });
            json!({ "results": results.collect::<Vec<_>>() })
        });
        let mut rows = BTreeMap::new();
        let mut totals = BTreeMap::new();
        for _ in 0..60 {
            let key = random.random_range(0..6).to_string();
            let team = random.random_range(0..3);
            let mut record = TestRecord::new(key.clone(), format!(r#"{{"team":{team}}}"#));
            if random.random_ratio(1, 4) {
                record.value = None;
                driver.send("t", record);
                rows.remove(&key);
            } else {
                driver.send("t", record);
                if rows.get(&key).is_none_or(|(old, _)| *old != team.to_string()) {
                    rows.insert(key, (team.to_string(), given.try_recv().unwrap()));
                }
            }
            assert!(given.try_recv().is_err(), "seed {seed}: a deletion or an old row was sent");
            if random.random_ratio(1, 8) {
                driver.fail_over();
            }
            for record in driver.read("out") {
                let team = record.key_text().unwrap().to_owned();
                match record.value.as_deref().map(serde_json::from_slice::<Value>) {
                    Some(row) => totals.insert(team, row.unwrap()["total"].as_i64().unwrap()),
                    None => totals.remove(&team),
                };
            }
            let mut expected = BTreeMap::new();
            for (team, result) in rows.values() {
                *expected.entry(team.clone()).or_insert(0) += result;
            }
            assert_eq!(totals, expected, "seed {seed}");
        }
    }
}

/// A topology does not build if a store follows a worker in the same task.
#[test]
fn every_operator_with_state_can_follow_a_worker() {
    let streams = [
        "SELECT _key, a, WORKER.f(a) AS b FROM t",
        "SELECT _key, a, WORKER.g(WORKER.f(a)) AS b FROM TIMED(t, at)",
        "SELECT _key, a, b FROM WORKER(w, t, _key)",
        "SELECT _key, a, WORKER.f(a) AS b FROM t UNION ALL SELECT _key, a, b FROM u",
    ];
    let of_streams = [
        "SELECT count(b) FROM s GROUP BY _key",
        "SELECT count(DISTINCT b) FROM TUMBLE(s, _time, INTERVAL '1 minute') GROUP BY _key, window_end",
        "SELECT count(b) FROM SESSION(s, _time, INTERVAL '1 minute') GROUP BY _key, window_end",
        "SELECT DISTINCT ON (_key) b FROM s",
        "SELECT b FROM s ORDER BY b LIMIT 3",
        "SELECT s.b, v.c FROM s JOIN TABLE(v) ON s._key = v._key",
        "SELECT s.b FROM s LEFT JOIN v ON s._key = v._key AND v._time BETWEEN s._time AND s._time",
        "SELECT * FROM s MATCH_RECOGNIZE (PARTITION BY _key MEASURES x.b AS b PATTERN (x) DEFINE x AS b)",
        "SELECT b FROM SILENCE(s, _key, INTERVAL '1 minute')",
        "SELECT b FROM RATE_LIMIT(s, 5)",
        "SELECT * FROM CLUSTERS(s, b, k => 2)",
        "SELECT * FROM ASSOCIATION_RULES(s, _time, INTERVAL '1 hour', b)",
        "SELECT * FROM WORKER(other, s, _key)",
    ];
    let tables = [
        "SELECT _key, a, WORKER.f(a) AS b FROM TABLE(t)",
        "SELECT _key, count(*) AS a, WORKER.f(count(*)) AS b FROM t GROUP BY _key",
    ];
    let of_tables = [
        "SELECT b FROM s WHERE b > 0",
        "SELECT count(*) FROM s GROUP BY b",
        "SELECT b FROM s ORDER BY b LIMIT 3",
        "SELECT s.b FROM v JOIN s ON s._key = v._key",
        "SELECT s.b FROM v JOIN s ON s.b = v.b",
        "SELECT s.b FROM s JOIN TABLE(v) ON s._key = v._key",
        "SELECT s.b FROM s JOIN TABLE(v) ON s.b = v._key",
        "SELECT s.b FROM TABLE(v) JOIN s ON v.b = s._key",
    ];
    let mut cluster = Cluster::default();
    for topic in ["t", "u", "v"] {
        cluster.create(topic);
    }
    for (inputs, selects) in [(&streams[..], &of_streams[..]), (&tables, &of_tables)] {
        for (input, select) in inputs.iter().flat_map(|it| selects.iter().map(move |to| (it, to))) {
            for target in ["out", "WORKER crm"] {
                let text = format!(
                    "CREATE PIPELINE p AS INSERT INTO {target} WITH s AS ({input}) {select}"
                );
                let planned = cluster.plan(&parse(&text).unwrap()[0]);
                assert!(planned.is_ok(), "{text}: {}", planned.unwrap_err());
            }
        }
    }
}

#[test]
fn stores_change_with_the_worker_and_the_columns_that_wait() {
    let stores = |select: &str| {
        let text = format!("CREATE PIPELINE p AS INSERT INTO {select}");
        plan(&mut Cluster::default(), &text).stores
    };
    let function = "o SELECT a, WORKER.f(b) FROM t";
    let keyed = "o SELECT * FROM WORKER(w, t, k)";
    for (old, new, is_same) in [
        (function, "o SELECT a + 1 AS c, -WORKER.f(x.b) AS d FROM t x WHERE e", true),
        (function, "o SELECT a, c, WORKER.f(b) FROM t", false),
        (function, "o SELECT a, WORKER.f(c) FROM t", false),
        (function, "o SELECT a, WORKER.g(b) FROM t", false),
        (keyed, "o SELECT a FROM WORKER(w, (SELECT k, b FROM t), k)", true),
        (keyed, "o SELECT * FROM WORKER(w, t, a)", false),
        (keyed, "o SELECT * FROM WORKER(v, t, k)", false),
        ("WORKER w SELECT a FROM t", "WORKER w SELECT b, c FROM t WHERE a", true),
    ] {
        assert_eq!(stores(old) == stores(new), is_same, "{new}");
    }
}

#[test]
fn timers_without_end_give_a_warning() {
    let mut cluster = Cluster::default();
    cluster.send("t", TestRecord::new("k", "{}"));
    let plan = plan(&mut cluster, "SELECT * FROM WORKER(pulse, t, _key)");
    let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
    assert_eq!(answer.rows.len(), 1000);
    assert!(answer.warnings.concat().contains("pulse still has events"), "{:?}", answer.warnings);
}

#[test]
fn missing_or_invalid_response_ends_a_run() {
    let mut cluster = Cluster::default();
    let plan = plan(&mut cluster, "SELECT WORKER.f(a) FROM t");
    let calling = || {
        let mut run = Run::new(&plan, &cluster, Mode::Answer, LIMITS).unwrap();
        let records = batch(0, Codec::None, &[TestRecord::keyless("{}")]);
        run.push(0, 0, Offset::ZERO, &records).unwrap();
        while run.take_call().is_none() {
            assert_eq!(run.step(), Ok(Step::Busy));
        }
        run
    };
    assert!(matches!(calling().finish(), Err(RunError::Worker { .. })));
    let error = calling().on_response(&Bytes::from(r#"{"items":[]}"#)).unwrap_err().to_string();
    assert!(error.contains("the worker f: invalid response: items"), "{error}");
}
