//! Patterns, the functions in `FROM` and databases on random records: against the same pipelines in Rust, and
//! against plain loops.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_sql::ast::Statement;
use vltava_sql::{Catalog, DatabaseTable, Plan, TopicInfo, parse};
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    BoxedStream, Excess, Json, JsonFormat, Keys, OnFault, OperatorKind, REASON_HEADER, Sink,
    Timestamp, Topology, Utf8, json, k_means, per_second, rules, tumbling, utf8,
};

use crate::support::{Cluster, START};

const SEEDS: u64 = 5;

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.create("t");
    cluster
}

/// The pipeline that reads `t`, and writes to `out` and `errors`.
fn in_sql(options: &str, query: &str) -> Topology {
    let text =
        format!("CREATE PIPELINE p WITH (errors = errors{options}) AS INSERT INTO out {query}");
    let plan = parse(&text).and_then(|statements| cluster().plan(&statements[0]));
    plan.unwrap_or_else(|error| panic!("{}", error.render(&text))).unwrap().topology("p", None)
}

fn in_rust(define: impl FnOnce(BoxedStream<Utf8, JsonFormat>)) -> Topology {
    let app = Topology::new("p").on_fault(OnFault::DeadLetter("errors".to_owned()));
    define(app.stream("t", (utf8(), json())));
    app
}

/// Records of three keys, with up to `gap_ms` between two.
fn records(
    seed: u64,
    (count, gap_ms): (i64, i64),
    mut value: impl FnMut(&mut ChaCha8Rng) -> Value,
) -> Vec<TestRecord> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut at = START.0;
    let record = |id| {
        let (key, mut value) = (["x", "y", "z"][random.random_range(0..3)], value(&mut random));
        (value["id"], at) = (json!(id), at + random.random_range(1..=gap_ms));
        TestRecord::new(key, value.to_string()).at(Timestamp(at))
    };
    (0..count).map(record).collect()
}

/// What a pipeline writes to `out` and to `errors`.
fn run(topology: Topology, records: &[TestRecord], crashes: bool) -> [Vec<TestRecord>; 2] {
    let driver = TestDriver::new(topology.build().unwrap());
    let mut driver = if crashes { driver.crashing() } else { driver };
    for record in records {
        driver.send("t", record.clone());
    }
    driver.advance(Duration::from_secs(10));
    ["out", "errors"].map(|topic| driver.read(topic))
}

fn value(record: &TestRecord) -> Value {
    serde_json::from_str(record.value_text().unwrap()).unwrap()
}

/// Key, time, and the values at these JSON pointers. Numbers have ten digits.
fn shown(records: &[TestRecord], pointers: &str) -> Vec<String> {
    let show = |record: &TestRecord| {
        let value = value(record);
        let parts = pointers.split(' ').map(|pointer| value.pointer(pointer).unwrap());
        let parts =
            parts.map(|it| it.as_f64().map_or_else(|| it.to_string(), |it| format!("{it:.9e}")));
        format!("{:?} {:?} {:?}", record.key_text(), record.timestamp, parts.collect::<Vec<_>>())
    };
    assert!(!records.is_empty(), "the records are too few to compare anything");
    records.iter().map(show).collect()
}

fn number(record: Json<'_>, field: &str) -> i64 {
    record.get(field).and_then(Json::as_i64).unwrap()
}

#[test]
fn pattern_finds_what_the_operator_finds() {
    let query = "SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY _key ORDER BY _time
        MEASURES a.id AS probe, sum(b.n) AS total AFTER MATCH SKIP TO NEXT ROW
        PATTERN (a other* b{2}) DEFINE a AS n < 4, other AS n < 7, b AS n > a.n + 3)";
    for seed in 0..SEEDS {
        let records = records(seed, (150, 10), |it| json!({ "n": it.random_range(0..10) }));
        let rust = in_rust(|t| {
            let found = t.pattern(
                "pattern",
                |step| {
                    let a = step("a").when(|it| number(it.value, "n") < 4);
                    let other = step("other").when(|it| number(it.value, "n") < 7);
                    let b = step("b").when(|it| {
                        number(it.value, "n") > number(it.seen.last("a").unwrap().value, "n") + 3
                    });
                    let all = a.next(other.times(0..).consecutive()).next(b.times(2).consecutive());
                    all.within(Duration::from_millis(80))
                        .after_match(vltava_streams::AfterMatch::ToNext)
                },
                json(),
                |found, out| {
                    let total: i64 = found.all("b").map(|it| number(it.value, "n")).sum();
                    let probe = number(found.last("a").unwrap().value, "id");
                    out.json(&json!({ "probe": probe, "total": total }));
                },
            );
            found.to("out");
        });
        let [sql, errors] = run(in_sql(", within = '80 ms'", query), &records, true);
        let [rust, _] = run(rust, &records, false);
        assert_eq!(shown(&sql, "/probe /total"), shown(&rust, "/probe /total"), "seed {seed}");
        assert_eq!(errors, []);
    }
}

/// The standard's preferred match at the start of `rows`: how many rows each variable takes. Variable `i`
/// takes the rows whose number is `i`.
fn preferred(times: &[(usize, usize)], variable: usize, rows: &[usize]) -> Option<Vec<usize>> {
    let Some((min, max)) = times.get(variable) else { return Some(Vec::new()) };
    let most = rows.iter().take_while(|row| **row == variable).count().min(*max);
    let with =
        |taken| Some([vec![taken], preferred(times, variable + 1, &rows[taken..])?].concat());
    (*min..=most).rev().find_map(with)
}

#[test]
fn random_patterns_with_distinct_variables_find_the_matches_of_the_standard() {
    let quantifiers = [
        ("", 1, 1),
        ("+", 1, 99),
        ("*", 0, 99),
        ("?", 0, 1),
        ("{2}", 2, 2),
        ("{1,2}", 1, 2),
        ("{2,}", 2, 99),
    ];
    let mut matches = 0;
    for seed in 0..100 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let [a, b, c] = [(); 3].map(|()| quantifiers[random.random_range(0..quantifiers.len())]);
        let query = format!(
            "SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY _key MEASURES FIRST(id) AS start,
             count(a.id) AS a, count(b.id) AS b, count(c.id) AS c
             PATTERN (a{} b{} c{}) DEFINE a AS n = 0, b AS n = 1, c AS n = 2)",
            a.0, b.0, c.0
        );
        let mut records = records(seed, (90, 10), |it| json!({ "n": it.random_range(0..3) }));
        // These end the last matches.
        let end = records.last().unwrap().timestamp.unwrap();
        records
            .extend(["x", "y", "z"].map(|key| TestRecord::new(key, r#"{"n":3,"id":0}"#).at(end)));
        let mut expected = Vec::new();
        for key in ["x", "y", "z"] {
            let own = records.iter().filter(|it| it.key_text() == Some(key)).map(value);
            let (rows, ids): (Vec<_>, Vec<_>) =
                own.map(|it| (it["n"].as_u64().unwrap() as usize, it["id"].clone())).unzip();
            let mut at = 0;
            while at < rows.len() {
                let taken = preferred(&[a, b, c].map(|it| (it.1, it.2)), 0, &rows[at..]);
                let taken = taken.filter(|taken| taken.iter().any(|rows| *rows > 0));
                expected.extend(taken.iter().map(|it| json!([ids[at], it[0], it[1], it[2]])));
                at += taken.map_or(1, |taken| taken.iter().sum());
            }
        }
        let [found, _] = run(in_sql("", &query), &records, seed % 10 == 0);
        let found =
            found.iter().map(value).map(|it| json!([it["start"], it["a"], it["b"], it["c"]]));
        let mut found: Vec<_> = found.collect();
        for all in [&mut found, &mut expected] {
            all.sort_by_key(|it| it[0].as_i64());
        }
        assert_eq!(found, expected, "{query}");
        matches += found.len();
    }
    assert!(matches > 500, "{matches}");
}

#[test]
fn silence_reports_what_the_operator_reports() {
    for seed in 0..SEEDS {
        let records = records(seed, (100, 20), |_| json!({}));
        let [sql, _] = run(in_sql("", "SELECT * FROM SILENCE(t, _key, '50 ms')"), &records, true);
        let rust = in_rust(|t| _ = t.silence("quiet", Duration::from_millis(50)).to("out"));
        assert_eq!(shown(&sql, "/id"), shown(&run(rust, &records, false)[0], "/id"), "seed {seed}");
    }
}

#[test]
fn silence_in_event_time_finds_each_gap_in_any_order() {
    for seed in 0..SEEDS {
        let sorted = records(seed, (100, 20), |_| json!({}));
        let time = |record: &TestRecord| record.timestamp.unwrap().0;
        let is_last = |record: &&TestRecord| {
            let gaps =
                sorted.iter().filter(|it| it.key == record.key).map(|it| time(it) - time(record));
            !gaps.into_iter().any(|gap| (1..50).contains(&gap))
        };
        let expected: Vec<_> = sorted.iter().filter(is_last).map(value).collect();
        let mut records = sorted.clone();
        records.chunks_mut(4).for_each(<[_]>::reverse);
        records.push(TestRecord::new("end", "{}").at(Timestamp(START.0 + 60_000)));
        let sql = in_sql(", grace = '100 ms'", "SELECT * FROM SILENCE(t, _key, '50 ms')");
        let [found, errors] = run(sql, &records, true);
        assert_eq!((found.iter().map(value).collect::<Vec<_>>(), errors), (expected, vec![]));
    }
}

#[test]
fn rate_limit_lets_through_what_the_operator_does() {
    for (argument, excess) in [("", Excess::To("errors")), (", wait => 5", Excess::Wait(5))] {
        for seed in 0..SEEDS {
            let records = records(seed, (100, 60), |_| json!({}));
            let query = format!("SELECT * FROM RATE_LIMIT(t, 20, burst => 3{argument})");
            let [sql, sql_excess] = run(in_sql("", &query), &records, true);
            let rust =
                in_rust(|t| _ = t.rate_limit("rate", per_second(20).burst(3), excess).to("out"));
            let [rust, rust_excess] = run(rust, &records, false);
            assert!(sql.len() < records.len());
            assert_eq!(shown(&sql, "/id"), shown(&rust, "/id"), "seed {seed}");
            assert!(sql_excess.iter().map(value).eq(rust_excess.iter().map(value)));
        }
    }
}

#[test]
fn clusters_are_those_of_the_operator() {
    for seed in 0..SEEDS {
        let records = records(seed, (200, 20), |it| {
            let group = it.random_range(0..3);
            json!({ "a": group * 100 + it.random_range(0..40), "b": group % 2 * 9 + it.random_range(0..3) })
        });
        let [sql, _] = run(in_sql("", "SELECT * FROM CLUSTERS(t, a, b, k => 3)"), &records, true);
        let rust = in_rust(|t| {
            let found = t.clusters("alike", k_means(3), ["a", "b"], |it| {
                ["a", "b"].map(|field| number(it.value, field) as f64)
            });
            found.to("out");
        });
        assert_eq!(
            shown(&sql, "/cluster /clusters /records /share /a /b"),
            shown(&run(rust, &records, false)[0], "/cluster /of /records /share /mean/a /mean/b"),
        );
    }
}

#[test]
fn association_rules_are_those_of_the_operator() {
    for seed in 0..2 {
        let records = records(seed, (400, 10), |it| {
            let mut items = vec![json!({ "sku": it.random_range(0..20).to_string() })];
            if it.random_ratio(1, 8) {
                items.extend(["beer", "crisps"].map(|sku| json!({ "sku": sku })));
            }
            json!({ "items": items })
        });
        let query = "SELECT * FROM ASSOCIATION_RULES(t, _time, '1 second', items, item => 'sku')";
        let [sql, _] = run(in_sql("", query), &records, false);
        let rust = in_rust(|t| {
            let windows = t.window(tumbling(Duration::from_secs(1)));
            let found = windows.association_rules("together", rules(), |order, basket| {
                for item in order.value.get("items").unwrap().items() {
                    basket.add(&item.get("sku").unwrap().as_str().unwrap());
                }
            });
            found.to("out");
        });
        let same = "/baskets /support /confidence /lift /exact";
        assert_eq!(
            shown(
                &sql,
                &format!("/antecedent /consequent /antecedent_baskets /all_baskets {same}")
            ),
            shown(&run(rust, &records, false)[0], &format!("/if /then /of /all {same}")),
        );
    }
}

#[test]
fn sealed_fields_are_those_of_the_keys_and_no_error_shows_them() {
    let keys = cluster().keys("cards").unwrap();
    let records = records(0, (100, 10), |it| {
        let card = json!(format!("4111-{}", it.random_range(0..5)));
        let card =
            [card.clone(), card, json!(4111), json!(["4111-9"])][it.random_range(0..4)].clone();
        json!({ "card": card, "n": it.random_range(0..3) })
    });
    let [sql, errors] =
        run(in_sql("", "SELECT * FROM SEAL(t, 'cards', card) WHERE 1 / n >= 0"), &records, true);
    let own = keys.clone();
    let rust = in_rust(|t| {
        let sealed = t.try_map(json(), move |it, out| own.seal_fields(it.value, &["card"], out));
        sealed.drop_rejects().filter(|it| number(it.value, "n") > 0).to("out");
    });
    let [rust, _] = run(rust, &records, false);
    let revealed = |all: &[TestRecord]| -> Vec<_> {
        all.iter().map(|it| keys.reveal(it.value_text().unwrap()).into_owned()).collect()
    };
    assert_eq!(revealed(&sql), revealed(&rust));
    assert_eq!(sql.len() + errors.len(), records.len());
    for record in sql.iter().chain(&errors) {
        let texts = [record.value_text(), record.header_text(REASON_HEADER)];
        assert!(texts.iter().flatten().all(|text| !text.contains("4111-")), "{texts:?}");
    }
    assert!(revealed(&errors).iter().all(|original| original.contains("4111")));
    let [opened, _] = run(in_sql("", "SELECT id, card FROM UNSEAL(t, 'cards', card)"), &sql, false);
    let original = |it: &Value| value(&records[it["id"].as_u64().unwrap() as usize]);
    assert_eq!(opened.len(), sql.len());
    assert!(opened.iter().map(value).all(|it| it["card"] == original(&it)["card"]));
}

/// Notes the tables for which a statement asks.
struct Databases(Cluster, RefCell<Vec<DatabaseTable>>);

impl Catalog for Databases {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.0.topic(name)
    }

    fn topic_names(&self) -> Vec<String> {
        self.0.topic_names()
    }

    fn keys(&self, secret: &str) -> Result<Keys, String> {
        self.0.keys(secret)
    }

    fn database(&self, secret: &str, table: &DatabaseTable) -> Result<Arc<dyn Sink>, String> {
        self.1.borrow_mut().push(table.clone());
        self.0.database(secret, table)
    }
}

#[test]
fn database_follows_a_topic_with_the_rows_that_pass() {
    let text = "CREATE PIPELINE p AS INSERT INTO DATABASE crm.people
                SELECT n, _key AS name, id FROM TABLE(t) WHERE n > 1";
    let Statement::CreatePipeline(create) = &parse(text).unwrap()[0] else { panic!() };
    let catalog = Databases(cluster(), RefCell::default());
    let plan = Plan::of_pipeline(create, &catalog).unwrap();
    let (name, key, columns) = ("people".into(), "name".into(), vec!["n".into(), "id".into()]);
    assert_eq!(catalog.1.take(), [DatabaseTable { name, key, columns }]);
    assert_eq!(plan.secrets, ["crm"]);
    let program = plan.topology("p", None).build().unwrap();
    let sink = program.nodes().iter().find(|node| node.operator == OperatorKind::Sink).unwrap();
    let topic = sink.topic.clone().unwrap();
    let mut driver = TestDriver::new(program);
    let mut table = BTreeMap::new();
    let mut expected = BTreeMap::new();
    for record in records(0, (100, 10), |it| json!({ "n": it.random_range(0..4) })) {
        let mut row = value(&record);
        row["name"] = json!(record.key_text());
        expected.insert(record.key.clone(), Some(row).filter(|row| row["n"].as_i64() > Some(1)));
        driver.send("t", record);
        table.extend(
            driver
                .read(&topic)
                .iter()
                .map(|it| (it.key.clone(), it.value.as_ref().map(|_| value(it)))),
        );
        for rows in [&mut table, &mut expected] {
            rows.retain(|_, row| row.is_some());
        }
        assert_eq!(table, expected);
    }
}
