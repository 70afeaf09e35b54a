//! The syntax of dialect 2, and declarations.

use vltava_sql::run::Mode;
use vltava_sql::{Declaration, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, values};

fn cluster() -> Cluster {
    let mut cluster = Cluster::second();
    for a in 1..=3 {
        let value = format!(r#"{{"a":{a},"at":{a}000,"o":{{"x":{a}}}}}"#);
        cluster.send("t", TestRecord::new(&*a.to_string(), &*value));
    }
    cluster
}

fn rows(cluster: &Cluster, text: &str) -> Vec<String> {
    let plan = parse(text).and_then(|all| cluster.plan(&all[0]));
    let plan = plan.unwrap_or_else(|error| panic!("{}", error.render(text))).unwrap();
    let answer = cluster.run(&plan, Mode::Answer, LIMITS).unwrap();
    let rejected = answer.rejected.iter().map(|it| &*it.reason);
    let mut rows: Vec<_> = values(&answer).into_iter().chain(rejected).map(str::to_owned).collect();
    rows.sort();
    rows
}

#[test]
fn new_syntax_means_its_plain_form_and_needs_dialect_2() {
    let (cluster, old) = (cluster(), Cluster { has_first_dialect: true, ..cluster() });
    #[rustfmt::skip]
    let cases = [
        ("SELECT INTERVAL '90' DAY (3) AS i FROM t", "SELECT INTERVAL '90 days' AS i FROM t"),
        ("SELECT a FROM t ORDER BY a FETCH FIRST 2 ROWS ONLY", "SELECT a FROM t WHERE a < 3"),
        ("SELECT o.* FROM t", "SELECT a AS x FROM t"),
        ("SELECT (o).* FROM t", "SELECT a AS x FROM t"),
        ("WITH w (x) AS (SELECT a FROM t) SELECT * FROM w", "SELECT a AS x FROM t"),
        ("WITH v AS MATERIALIZED (SELECT a FROM t), w AS NOT MATERIALIZED (SELECT a FROM v) SELECT * FROM w", "SELECT a FROM t"),
        ("SELECT count(*) OVER (ORDER BY _time RANGE '1 day' PRECEDING) AS a FROM t WHERE a = 1", "SELECT 1 AS a"),
        ("SELECT count(*) FROM TABLE(HOP(TABLE t, DESCRIPTOR(at), INTERVAL '1' SECOND, INTERVAL '2' SECONDS)) GROUP BY window_start",
         "SELECT count(*) FROM HOP(t, at, INTERVAL '1 second', INTERVAL '2 seconds') GROUP BY window_start"),
        ("SELECT a FROM SESSION(DATA => TABLE t PARTITION BY a, TIMECOL => DESCRIPTOR(at), GAP => INTERVAL '5' SECOND) GROUP BY a, window_start",
         "SELECT a FROM t"),
        ("SELECT a FROM TABLE(t) WHERE a >= ALL (SELECT a FROM TABLE(t))", "SELECT 3 AS a"),
        ("SELECT a FROM TABLE(t) WHERE a NOT IN ((SELECT 1 FROM TABLE(t)) UNION (SELECT 2 FROM TABLE(t)))", "SELECT 3 AS a"),
        ("SELECT a FROM TABLE(t) WHERE (a, 1) IN (SELECT 3, a FROM TABLE(t))", "SELECT 3 AS a"),
        ("SELECT a FROM TABLE(t) WHERE a = ((SELECT min(a) FROM TABLE(t)) + 2)", "SELECT 3 AS a"),
        ("SELECT a FROM TABLE(t) EXCEPT SELECT a FROM TABLE(t) INTERSECT SELECT 1 FROM TABLE(t) UNION SELECT 4 FROM TABLE(t)",
         "SELECT a + 1 AS a FROM t"),
        ("SELECT u.a FROM ((SELECT a FROM TABLE(t)) u JOIN TABLE(t) USING (a))", "SELECT a FROM t"),
        ("SELECT sum(a) OVER (w ROWS 1 PRECEDING) AS a FROM TABLE(t) WINDOW w AS (ORDER BY a) QUALIFY rank() OVER w = 3", "SELECT 5 AS a"),
        ("SELECT percentile_disc(1) WITHIN GROUP (ORDER BY a) AS a FROM TABLE(t)", "SELECT 3 AS a"),
        ("SELECT array_agg(a ORDER BY a DESC) AS a FROM t", "SELECT ARRAY[3, 2, 1] AS a"),
    ];
    for (new, plain) in cases {
        assert_eq!(rows(&cluster, new), rows(&cluster, plain), "{new}");
        let create = parse(&format!("CREATE PIPELINE p AS INSERT INTO u {new}")).unwrap();
        assert!(old.plan(&create[0]).unwrap_err().message.contains("release 1.0"), "{new}");
    }
}

#[test]
fn new_keywords_remain_names_in_dialect_1() {
    let words = "rows range preceding following unbounded current row within over exists window qualify \
        using lateral except intersect fetch descriptor data primary ignore";
    for word in words.split(' ') {
        let mut cluster = Cluster { has_first_dialect: true, ..Cluster::default() };
        cluster.create(word);
        let text = "CREATE PIPELINE p AS INSERT INTO u WITH w AS (SELECT # AS c, current row, abs(#) rows, \
            unbounded preceding, row_number() OVER (PARTITION BY # ORDER BY # DESC) AS n FROM # \
            WHERE # AND #.# IN (#, 1)) SELECT c AS # FROM w AS # WHERE n = 1";
        let text = text.replace('#', word);
        if let Err(error) = parse(&text).and_then(|all| cluster.plan(&all[0])) {
            panic!("{}", error.render(&text));
        }
    }
}

#[test]
fn errors_within_new_syntax_have_their_places() {
    let long = format!(
        "SELECT {}1 FROM t WINDOW w AS (ORDER BY {}a)",
        "rank() OVER w, ".repeat(99),
        "a, ".repeat(999)
    );
    for (text, rest) in [
        ("SELECT (SELECT CAST(a int) FROM t) + 1 + 2", "int)"),
        ("SELECT (SELECT 1 + 2) < 3 < 4", "< 4"),
        ("SELECT (SELECT a FROM t; SELECT 1", ";"),
        ("SELECT (SELECT rank() OVER w FROM u) FROM t WINDOW w AS ()", "w FROM u"),
        ("SELECT rank() OVER w FROM u UNION SELECT 1 FROM t WINDOW w AS ()", "w FROM u"),
        ("SELECT sum(a) OVER (ORDER BY b ROWS 1 FOLLOWING) FROM t", "b ROWS"),
        ("SELECT a FROM SESSION(TABLE t, DESCRIPTOR(at), 1) GROUP BY a", "SESSION"),
        ("SELECT * EXCEPT (a) FROM t", "EXCEPT"),
        (&long, "w, "),
    ] {
        let error = parse(text).unwrap_err();
        assert!(text[error.span.column as usize - 1..].starts_with(rest), "{}", error.render(text));
    }
}

#[test]
fn declaration_keeps_its_stored_text() {
    let text = r#"create table "a b" ("end" NUMERIC(9,2) not null primary key, "t""u" timestamp with time zone)
        with (KEY_FORMAT = 'int64', topic = 'x')"#;
    let stored = r#"CREATE TABLE "a b" ("end" numeric(9, 2), "t""u" timestamp with time zone, PRIMARY KEY ("end")) WITH (topic = 'x', key_format = 'int64')"#;
    for text in [text, stored] {
        assert_eq!(Declaration::parse(text).unwrap().to_string(), stored);
    }
    let quoted = Declaration::parse(&stored.replace("a b", r#"a""b"#));
    assert!(quoted.is_err_and(|error| error.message.contains("has a quote")));
}

#[test]
fn setting_gives_a_name_only_if_it_starts_like_a_stored_declaration() {
    for name in ["a", "a ", " a", "A b"] {
        let stored = Declaration::parse(&format!("create table \"{name}\" (n int)")).unwrap();
        for text in [stored.to_string(), format!(" {stored}\n")] {
            assert_eq!(Declaration::name_in(&text), Some(name), "{text}");
        }
    }
    for (text, name) in [
        (r#"CREATE TABLE "a" is invalid"#, Some("a")),
        (r#"CREATE TABLE "a "#, None),
        (r#"CREATE TABLE "a" "#, None),
        (r#"CREATE TABLE "a""b" (n int)"#, None),
        (r#"CREATE TABLE a ("n" int)"#, None),
        (r#"/* "b" */ CREATE TABLE "a" (n int)"#, None),
    ] {
        assert_eq!(Declaration::name_in(text), name, "{text}");
    }
}

#[test]
fn keys_of_javas_serializers_are_numbers() {
    let mut cluster = Cluster::default();
    for key in [&(-2_i32).to_be_bytes()[..], &603_i64.to_be_bytes()] {
        cluster.send("n", TestRecord { key: Some(key.into()), ..TestRecord::new("", "{}") });
    }
    for (format, key, lengths) in
        [("int32", -2, "8 bytes instead of 4"), ("int64", 603, "4 bytes instead of 8")]
    {
        cluster.declare(&format!("CREATE TABLE n WITH (key_format = '{format}')"));
        let expected =
            [format!("its key cannot be read: it has {lengths}"), format!(r#"{{"k":"{key}"}}"#)];
        assert_eq!(rows(&cluster, "SELECT _key AS k FROM n"), expected);
    }
}
