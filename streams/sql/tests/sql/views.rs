//! Plain views: their scope, their errors and their limits.

use vltava_sql::ast::Statement;
use vltava_sql::run::Mode;
use vltava_sql::{Plan, SqlError, View, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, START};

fn cluster() -> Cluster {
    let mut cluster = Cluster { has_third_dialect: true, ..Cluster::default() };
    cluster.declare("CREATE TABLE t (id integer PRIMARY KEY, n integer)");
    for (id, n) in [(1, 10), (2, 20), (3, 20)] {
        let (key, value) = (id.to_string(), format!(r#"{{"id":{id},"n":{n}}}"#));
        let record = TestRecord {
            key: Some(key.into()),
            value: Some(value.into()),
            ..TestRecord::default()
        };
        cluster.send("t", record);
    }
    cluster
}

fn define(cluster: &mut Cluster, text: &str) -> Result<(), SqlError> {
    for statement in parse(text)? {
        let Statement::CreateView(create) = statement else { panic!("{text}") };
        let view = View::new(&create, START, cluster)?;
        cluster.views.insert(create.name.text, view);
    }
    Ok(())
}

fn plan(cluster: &Cluster, text: &str) -> Result<Plan, SqlError> {
    Ok(cluster.plan(&parse(text)?[0])?.unwrap())
}

fn rows(cluster: &Cluster, text: &str) -> String {
    let answer = cluster.run(&plan(cluster, text).unwrap(), Mode::Answer, LIMITS).unwrap();
    assert_eq!(answer.rejected_count, 0, "{text}");
    let mut rows: Vec<_> = answer.rows.iter().map(|it| it.value.as_ref().unwrap().get()).collect();
    rows.sort_unstable();
    rows.join(" ")
}

#[test]
fn view_equals_its_query_and_sees_no_name_around_it() {
    let mut cluster = cluster();
    // The subqueries of both views and of the first query are at the same line and column.
    let views = "CREATE VIEW low (k) AS SELECT id FROM t WHERE n = (SELECT min(n) FROM t);
        CREATE VIEW high AS SELECT id FROM t WHERE n = (SELECT max(n) FROM t);
        CREATE VIEW public.every AS SELECT k FROM public.low UNION ALL SELECT high.id FROM high";
    define(&mut cluster, views).unwrap();
    for (query, expected) in [
        ("SELECT id FROM t WHERE n = (SELECT k * 10 FROM low)", r#"{"id":1}"#),
        ("SELECT * FROM every", r#"{"k":1} {"k":2} {"k":3}"#),
        ("SELECT count(*) FROM every a JOIN every ON a.k < every.k", r#"{"count":3}"#),
        ("WITH t AS (SELECT 7 AS id, n FROM public.t) SELECT * FROM low", r#"{"k":1}"#),
        ("WITH low AS (SELECT n FROM t WHERE id = 1) SELECT * FROM low", r#"{"n":10}"#),
        ("SELECT K FROM Low", r#"{"k":1}"#),
        ("SELECT public.low.k FROM public.low", r#"{"k":1}"#),
        (
            "SELECT table_type FROM information_schema.tables WHERE table_name = 'low'",
            r#"{"table_type":"VIEW"}"#,
        ),
        (
            "SELECT data_type FROM information_schema.columns WHERE table_name = 'low'",
            r#"{"data_type":"integer"}"#,
        ),
    ] {
        assert_eq!(rows(&cluster, query), expected, "{query}");
    }
    let used = plan(&cluster, "CREATE MATERIALIZED VIEW m AS SELECT k FROM every").unwrap();
    assert!(used.views().keys().eq(["every", "high", "low"]));
}

#[test]
fn view_follows_a_renamed_input_and_keeps_its_columns() {
    let mut cluster = cluster();
    let views =
        "CREATE VIEW a AS SELECT id FROM t; CREATE VIEW b AS SELECT a.* FROM a WHERE a.id = 1";
    define(&mut cluster, views).unwrap();
    define(&mut cluster, "CREATE VIEW renamed AS SELECT id, n FROM t").unwrap();
    define(&mut cluster, "CREATE VIEW a AS SELECT n AS id FROM t").unwrap();
    cluster.views.get_mut("b").unwrap().inputs.insert("a".to_owned(), "renamed".to_owned());
    assert_eq!(rows(&cluster, "SELECT * FROM b"), r#"{"id":1}"#);
}

#[test]
fn error_in_a_view_is_reported_where_the_statement_names_it() {
    let mut cluster = cluster();
    let views = "CREATE VIEW a AS SELECT id,\n  n FROM t; CREATE VIEW b AS SELECT id FROM a";
    define(&mut cluster, views).unwrap();
    cluster.declare("CREATE TABLE t (id integer PRIMARY KEY)");
    let error = plan(&cluster, "SELECT *\nFROM b").unwrap_err();
    assert_eq!((error.span.line, error.span.column, error.state.code()), (2, 6, "42703"));
    assert!(error.message.starts_with("in the query of the view a, line 2, column 3: "), "{error}");
}

#[test]
fn wrong_uses_have_their_codes() {
    let mut cluster = cluster();
    define(&mut cluster, "CREATE VIEW v AS SELECT id FROM t").unwrap();
    for (text, code) in [
        ("CREATE VIEW w AS SELECT id FROM missing", "42P01"),
        ("CREATE VIEW w AS SELECT missing FROM v", "42703"),
        ("CREATE VIEW w AS SELECT id, 1 AS id FROM v", "42701"),
        ("CREATE VIEW w (a, a) AS SELECT id, 1 FROM v", "42701"),
        ("CREATE VIEW w AS SELECT id FROM v WHERE id = $1", "42P02"),
        ("CREATE VIEW w AS SELECT id FROM TABLE(v)", "42809"),
        ("CREATE VIEW w WITH (security_barrier = true) AS SELECT id FROM v", "0A000"),
    ] {
        assert_eq!(define(&mut cluster, text).unwrap_err().state.code(), code, "{text}");
    }
    cluster.has_third_dialect = false;
    let created = define(&mut cluster, "CREATE VIEW w AS SELECT id FROM t");
    for error in [created.unwrap_err(), plan(&cluster, "SELECT id FROM v").unwrap_err()] {
        assert_eq!(error.message, "a view needs dialect 3 of SQL");
    }
}

/// Each view reads the previous one, which `@` stands for, until a limit rejects one. The last one must
/// still run on the stack of a node's threads.
#[test]
fn nested_views_reach_a_limit_before_the_end_of_the_stack() {
    let deep = format!("{}(SELECT max(id) FROM @){}", "1 + ".repeat(3), " + 1".repeat(50));
    let joins: Vec<_> = (0..52).map(|it| format!("LEFT JOIN t t{it} ON t{it}.id = v.id")).collect();
    let ranks: Vec<_> = (0..39).map(|it| format!("rank() OVER (ORDER BY id + {it})")).collect();
    let shapes = [
        "SELECT id FROM @".to_owned(),
        "SELECT DISTINCT id + 1 AS id FROM @ GROUP BY id ORDER BY 1 LIMIT 5".to_owned(),
        "SELECT id FROM @ UNION ALL SELECT id FROM @".to_owned(),
        "SELECT id FROM t WHERE id IN (SELECT id FROM @)".to_owned(),
        "SELECT id FROM generate_series(1, (SELECT count(*) FROM @)) id".to_owned(),
        "SELECT generate_series(1, (SELECT count(*) FROM @)) AS id".to_owned(),
        format!("SELECT {deep} AS id FROM t"),
        format!("SELECT v.id FROM @ v {}", joins.join(" ")),
        format!("SELECT id FROM @{}", " INTERSECT ALL SELECT id FROM t".repeat(26)),
        format!("SELECT {} AS id FROM @", ranks.join(" + ")),
    ];
    let test = move || {
        for shape in shapes {
            let mut cluster = cluster();
            let mut last = "t".to_owned();
            for level in 0.. {
                assert!(level < 40, "{shape}");
                let mut next = cluster.clone();
                let text = format!("CREATE VIEW v{level} AS {}", shape.replace('@', &last));
                if let Err(error) = define(&mut next, &text) {
                    assert_eq!((error.state.code(), error.span.line), ("54000", 1), "{error}");
                    break;
                }
                (cluster, last) = (next, format!("v{level}"));
            }
            assert_ne!(last, "t", "{shape}");
            assert!(!rows(&cluster, &format!("SELECT id FROM {last}")).is_empty(), "{shape}");
        }
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(test).unwrap().join().unwrap();
}

/// Views multiply the conditions that one text can have, and the joins that each of them can pass.
#[test]
fn many_conditions_on_many_relations_take_too_much_work() {
    let mut cluster = cluster();
    let union =
        |input: &str, count| vec![format!("SELECT id FROM {input}"); count].join(" UNION ALL ");
    let conditions = ["b"; 450].join(" AND ");
    for text in [
        format!("CREATE VIEW small AS {}", union("t", 30)),
        format!("CREATE VIEW large AS SELECT count(*) > 0 AS b FROM ({}) u", union("small", 7)),
        format!("CREATE VIEW tested AS SELECT b FROM large WHERE {conditions}"),
    ] {
        define(&mut cluster, &text).unwrap();
    }
    let error = plan(&cluster, &format!("SELECT b FROM tested WHERE {conditions}")).unwrap_err();
    assert_eq!(error.message, "the statement takes too much work to plan");
}
