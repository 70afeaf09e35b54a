//! Warnings about the fields that a statement names.

use vltava_protocol::ids::Offset;
use vltava_protocol::record::compression::Codec;
use vltava_sql::parse;
use vltava_sql::run::{FieldCheck, Mode};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, batch};

/// Only the last of 300 records of `t` has `rare`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let usual = r#"{"airport":"JFK","fahrenheit":80,"none":null,"to":{"city":"Brno"},"items":[{"n":1}],
        "hour":"2013-06-07T10:00:00Z","day":"2013-06-07","card":"1","epoch":1370599200}"#;
    for value in [usual; 299].into_iter().chain([r#" {"r\u0061re":1,"to":{"zip":1}} "#]) {
        cluster.send("t", TestRecord::new("k", value));
    }
    cluster.send("u", TestRecord::new("JFK", r#"{"name":"Kennedy"}"#));
    cluster.send("binary", TestRecord::keyless("{"));
    cluster.create("empty");
    cluster
}

fn warnings(cluster: &Cluster, text: &str) -> Vec<String> {
    let plan = parse(text).and_then(|statements| cluster.plan(&statements[0]));
    let plan = plan.unwrap_or_else(|error| panic!("{}", error.render(text))).unwrap();
    let mode = if text.starts_with("CREATE") { Mode::Try } else { Mode::Answer };
    cluster.run(&plan, mode, LIMITS).unwrap().warnings
}

#[test]
fn likely_mistake_with_a_field_gets_one_warning() {
    let cluster = cluster();
    let near = "farenheit, so it is NULL; the closest name is fahrenheit";
    for (text, part) in [
        ("SELECT avg(farenheit), max(farenheit) FROM t", near),
        ("SELECT fahrenheit, \"farenheit\" FROM t", near),
        ("SELECT count(*) FROM (SELECT * FROM t) GROUP BY farenheit", near),
        ("SELECT airport FROM t ORDER BY farenheit LIMIT 1", near),
        (
            "CREATE PIPELINE p AS INSERT INTO v SELECT name FROM TABLE(u) ORDER BY name",
            "has no effect",
        ),
        ("SELECT farenheit FROM SEAL(t, 's', card)", near),
        ("CREATE PIPELINE p AS INSERT INTO v SELECT * FROM t WHERE farenheit > 90", near),
        (
            "SELECT * FROM t MATCH_RECOGNIZE (MEASURES a.farenheit AS f PATTERN (a) DEFINE a AS true)",
            near,
        ),
        (
            "SELECT * FROM t WHERE airport = \"JFK\"",
            "field JFK, so it is NULL; write 'JFK' for a text",
        ),
        ("SELECT sum(fahrenheit) AS s FROM t WHERE s > 1", "field s, so it is NULL; DESCRIBE"),
        ("SELECT t.to.cty FROM t", "field to.cty, so it is NULL; the closest name is city"),
        (
            "SELECT u.airport FROM t JOIN TABLE(u) u ON t.airport = u._key",
            "from u has the field airport",
        ),
        (
            "SELECT nme FROM (SELECT * FROM t UNION ALL SELECT * FROM u)",
            "from t or u has the field nme",
        ),
        (
            "SELECT * FROM t WHERE hour BETWEEN '2013-06-07 00:00' AND '2013-06-07 23:59'",
            "hour::date",
        ),
        ("SELECT * FROM t WHERE hour <= '2013-06-07'", "with '2013-06-07' as a text"),
        ("SELECT * FROM t WHERE '2013-06-07' < hour", "hour::timestamptz"),
        ("SELECT * FROM t WHERE hour > '2013-06-07T11:00:00+02:00'", "as a text"),
        ("SELECT * FROM t WHERE day IN ('2013-6-7')", "as a text"),
        ("SELECT * FROM TIMED(t, epoch)", "1970; for seconds, write to_timestamp(epoch)"),
        ("SELECT count(*) FROM TUMBLE(t, epoch + 1, '1 day') GROUP BY window_end", "are in 1970"),
        (
            "SELECT u.name FROM t LEFT JOIN TABLE(u) u ON t.card = u._key",
            "no match; its keys are like 1 on one side, and like JFK on the other",
        ),
        ("SELECT 1 FROM TABLE(u) a, TABLE(u) b WHERE a.name = b._key", "like Kennedy"),
        ("SELECT 1 FROM TABLE(u) a, TABLE(u) b WHERE a.name = b._key", "like JFK"),
        ("SELECT 1 FROM TABLE(u) a JOIN TABLE(u) b ON nullif(a._key, 'JFK') = b.name", "no match"),
        (
            "SELECT 1 FROM TABLE(u) a FULL JOIN TABLE(u) b ON nullif(a._key, 'JFK') = b.name",
            "no match",
        ),
        ("SELECT 1 FROM u JOIN t ON u.name = t.card AND u._time = t._time", "has found no match"),
    ] {
        let found = warnings(&cluster, text);
        assert!(matches!(&found[..], [only] if only.contains(part)), "{text}: {found:?}");
    }
}

#[test]
fn correct_statement_gets_no_warning() {
    let cluster = cluster();
    for text in [
        "SELECT rare, none, t.to.zip, _key, _offset, _headers['a'] FROM t",
        "SELECT airport AS a, count(*) AS n FROM t GROUP BY a ORDER BY n LIMIT 1",
        "SELECT f FROM (SELECT fahrenheit AS f FROM t) WHERE f > 1",
        "SELECT name, airport FROM (SELECT * FROM t UNION ALL SELECT * FROM u)",
        "SELECT card_token FROM SEAL(t, 's', card)",
        "SELECT item.n FROM t, UNNEST(t.items) item",
        "SELECT window_start, count(*) FROM TUMBLE(t, hour, INTERVAL '1 day') GROUP BY window_start",
        "SELECT a FROM empty",
        "SELECT count(*) FROM TUMBLE(t, to_timestamp(epoch), '1 day') GROUP BY window_end",
        "SELECT 1 FROM TABLE(u) a, TABLE(u) b WHERE a.name = b.name",
        "SELECT 1 FROM TABLE(u) a, TABLE(empty) b WHERE a.name = b.name",
        "SELECT a FROM binary",
        "SELECT * FROM t WHERE hour >= '2013-06-07' AND hour < '2013-06-08' AND day = '2013-06-07'",
        "SELECT * FROM t WHERE hour = '2013-06-07T10:00:00Z' AND hour::date = '2013-06-07'",
        "SELECT * FROM t WHERE airport = '2013-06-07' OR _time > '2013-06-07T10:00Z'",
    ] {
        assert_eq!(warnings(&cluster, text), [""; 0], "{text}");
    }
}

#[test]
fn declared_column_that_no_record_has_is_reported_only_if_it_may_be_misspelled() {
    let mut cluster = Cluster::default();
    cluster.declare("CREATE TABLE d (note1 text, note2 text)");
    cluster.declare("CREATE TABLE e (farenheit int)");
    for topic in ["d", "e"] {
        cluster.send(topic, TestRecord::new("k", r#"{"note1":"x","fahrenheit":80}"#));
    }
    assert_eq!(warnings(&cluster, "SELECT note2 FROM d"), [""; 0]);
    let found = warnings(&cluster, "SELECT farenheit FROM e");
    assert!(matches!(&found[..], [only] if only.ends_with("name is fahrenheit")), "{found:?}");
}

#[test]
fn check_needs_no_more_records_once_it_has_seen_all_fields() {
    let cluster = cluster();
    let statements = parse("SELECT rare FROM t").unwrap();
    let mut check = FieldCheck::new(&cluster.plan(&statements[0]).unwrap().unwrap());
    let records = [r#"{"rare":1}"#, "{}"].map(TestRecord::keyless);
    for (from, is_missing) in [(1, true), (0, false)] {
        check.push("t", Offset(from), &batch(0, Codec::Lz4, &records)).unwrap();
        assert_eq!(
            (check.needs("t"), check.warnings().len()),
            (is_missing, usize::from(is_missing))
        );
    }
}

#[test]
fn other_key_than_that_of_the_target_gets_a_warning() {
    let mut cluster = cluster();
    cluster.declare("CREATE TABLE o (name text PRIMARY KEY)");
    for (rest, count) in
        [("FROM TABLE(u)", 1), (", name AS _key FROM TABLE(u)", 0), ("FROM u GROUP BY name", 0)]
    {
        let found =
            warnings(&cluster, &format!("CREATE PIPELINE p AS INSERT INTO o SELECT name {rest}"));
        assert_eq!(found.concat().matches("primary key (name)").count(), count, "{rest}");
    }
}

#[test]
fn pipeline_that_groups_a_lookup_gets_a_warning() {
    let mut cluster = cluster();
    let joined = "t JOIN TABLE(u) u ON t.airport = u._key";
    let subquery = "t WHERE airport IN (SELECT _key FROM TABLE(u))";
    for (query, count) in [
        (format!("SELECT name, count(*) FROM {joined} GROUP BY name"), 1),
        (format!("SELECT count(*) FROM {subquery}"), 1),
        (format!("SELECT median(fahrenheit) FROM {joined}"), 1),
        (format!("SELECT name FROM {joined}"), 0),
        (
            format!(
                "SELECT count(*) FROM TUMBLE((SELECT name FROM {joined}), _time, '1 day') GROUP BY window_end"
            ),
            0,
        ),
        ("SELECT count(*) FROM TABLE(t) t JOIN TABLE(u) u ON t.airport = u._key".to_owned(), 0),
    ] {
        for (has_third_dialect, end) in
            [(false, "which needs dialect 3"), (true, "MATERIALIZED VIEW")]
        {
            cluster.has_third_dialect = has_third_dialect;
            let mut found =
                warnings(&cluster, &format!("CREATE PIPELINE p AS INSERT INTO o {query}"));
            found.retain(|it| it.contains("looks up u once") && it.ends_with(end));
            assert_eq!(found.len(), count, "{query}");
        }
    }
}

#[test]
fn compacted_topic_that_is_read_as_a_stream_gets_a_warning() {
    let mut cluster = Cluster { has_third_dialect: false, ..cluster() };
    cluster.compacted.push("u".to_owned());
    let count = |cluster: &Cluster, text: &str| {
        warnings(cluster, text)
            .iter()
            .filter(|it| it.contains("write TABLE(u) for its rows"))
            .count()
    };
    let pipeline = "CREATE PIPELINE p AS INSERT INTO o SELECT count(*) FROM u";
    for text in ["SELECT name FROM u UNION ALL SELECT name FROM u", pipeline] {
        assert_eq!(count(&cluster, text), 1, "{text}");
        assert_eq!(
            count(&Cluster { has_third_dialect: true, ..cluster.clone() }, text),
            0,
            "{text}"
        );
    }
    for input in ["TABLE(u)", "CHANGES(u)", "t"] {
        assert_eq!(count(&cluster, &format!("SELECT count(*) FROM {input}")), 0, "{input}");
    }
}
