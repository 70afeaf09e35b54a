use super::*;
use crate::ast::{Expr, ExprKind, Pattern, RelationKind, Select, SelectItem, Target};
use crate::error::Span;

fn select(text: &str) -> Select {
    match parse(text).unwrap_or_else(|error| panic!("{}", error.render(text))).remove(0) {
        Statement::Select { mut query, .. } => query.selects.remove(0),
        other => panic!("{other:?}"),
    }
}

fn word(text: &str, span: Span) -> String {
    let line = text.lines().nth(span.line as usize - 1).unwrap_or_default();
    line.chars().skip(span.column as usize - 1).take(span.length as usize).collect()
}

/// An expression in prefix notation, where each node is the word that its span covers.
fn tree(text: &str, expr: &Expr) -> String {
    let (name, children): (&str, Vec<&Expr>) = match &expr.kind {
        ExprKind::Not(a) => ("not:", vec![a]),
        ExprKind::Negate(a) | ExprKind::Field(a, _) => ("", vec![a]),
        ExprKind::Cast { value, to, .. } => {
            return format!("({} {})", to.name.text, tree(text, value));
        }
        ExprKind::Index(a, b) => ("index:", vec![a, b]),
        ExprKind::Binary(a, _, b) | ExprKind::IsNotDistinct(a, b) => ("", vec![a, b]),
        ExprKind::And(all) | ExprKind::Or(all) | ExprKind::Array(all) => ("", all.iter().collect()),
        ExprKind::Between { value, low, high } => ("", vec![value, low, high]),
        ExprKind::In { value, list } => ("", [&**value].into_iter().chain(list).collect()),
        ExprKind::Case { branches, .. } => {
            ("", branches.iter().flat_map(|(a, b)| [a, b]).collect())
        }
        ExprKind::Call(call) => ("", call.args.iter().chain(&call.filter).collect()),
        _ => return word(text, expr.span),
    };
    let children: Vec<_> = children.into_iter().map(|it| tree(text, it)).collect();
    format!("({name}{} {})", word(text, expr.span), children.join(" "))
}

#[test]
fn expressions_have_postgresqls_precedence_and_exact_spans() {
    for (expr, expected) in [
        ("1 + 2 * 3 - 4", "(- (+ 1 (* 2 3)) 4)"),
        ("-2 ^ 2 ^ 3", "(^ (^ (- 2) 2) 3)"),
        ("-a::int", "(- (int a))"),
        ("a<-1", "(< a (- 1))"),
        ("a || b + 1 ~ c = d", "(= (~ (|| a (+ b 1)) c) d)"),
        ("a OR b AND NOT c = d OR e", "(OR a (AND b (not:NOT (= c d))) e)"),
        ("a = b IS DISTINCT FROM c", "(not:IS (IS (= a b) c))"),
        ("a BETWEEN 1 AND 2 + 3 AND b", "(AND (BETWEEN a 1 (+ 2 3)) b)"),
        ("a = b NOT IN (1, (2))", "(= a (not:NOT (NOT b 1 2)))"),
        ("a LIKE b || '%'", "(LIKE a (|| b '%'))"),
        ("a + t AT TIME ZONE z", "(+ a (AT z t))"),
        ("count(*) FILTER (WHERE a > 1) * 2", "(* (count (> a 1)) 2)"),
        ("o.items[1].sku ->> 'a'", "(->> (sku (index:o.items o.items 1)) 'a')"),
        ("a ? 'b' AND a ?| c AND a <@ c", "(AND (? a 'b') (?| a c) (<@ c a))"),
        ("position(a || b IN c - d)", "(position (- c d) (|| a b))"),
        ("trim(LEADING a || b FROM c - d)", "(trim (- c d) (|| a b))"),
        ("extract(year FROM t) - 1", "(- (extract year t) 1)"),
        ("CASE WHEN a < 1 THEN -b END", "(CASE (< a 1) (- b))"),
        ("CAST(a AS TIMESTAMP WITH TIME ZONE)", "(timestamp with time zone a)"),
        (
            "user + date + interval + position + o.end",
            "(+ (+ (+ (+ user date) interval) position) o.end)",
        ),
        ("'žluť' || \"a b\" /* c */\n  || E'\\n'", "(|| (|| 'žluť' \"a b\") E'\\n')"),
    ] {
        let text = format!("SELECT {expr} FROM t");
        let SelectItem::Expr { expr, alias: None } = &select(&text).items[0] else {
            panic!("{text}")
        };
        assert_eq!(tree(&text, expr), expected);
    }
}

#[test]
fn errors_underline_the_word_and_say_what_to_write() {
    for (text, at, help) in [
        ("CREATE STREAM s (a INT)", "CREATE", "not declared"),
        ("CREATE SINK v AS SELECT 1", "CREATE", "CREATE PIPELINE"),
        ("CREATE PIPELINE p AS SELECT * FROM t", "SELECT", "INSERT INTO"),
        ("CREATE PIPELINE p AS INSERT INTO u (a) SELECT 1", "(", "with AS"),
        ("CREATE PIPELINE p AS INSERT INTO u SELECT * FROM t EMIT CHANGES", "EMIT", "needs none"),
        ("SELEC 1", "SELEC", "SELECT"),
        ("SELECT a FROM t WINDOW TUMBLING (SIZE 1 MINUTE)", "WINDOW", "TUMBLE(orders"),
        ("SELECT a FROM t JOIN u WITHIN 1 HOUR ON a = b", "WITHIN", "BETWEEN"),
        ("SELECT a FROM t JOIN u FOR SYSTEM_TIME AS OF t.at ON a = b", "FOR", "TABLE(customers)"),
        ("SELECT a FROM t JOIN u", "", "ON"),
        ("SELECT a FROM t PARTITION BY a", "PARTITION", "_key"),
        ("SELECT a FROM t GROUP BY a WHERE b", "WHERE", "in the order"),
        ("SELECT a FROM shop.orders-eu", "shop.orders-eu", "\"shop.orders-eu\""),
        ("SELECT a FROM TABLE(orders-eu)", "-", "in quotes"),
        ("SELECT a b c FROM t", "c", "comma"),
        ("SELECT a, FROM t", ",", "remove it"),
        ("SELECT a FROM t GROUP BY a, ORDER BY a", ",", "remove it"),
        ("SELECT a, from FROM t", "from", "\"from\""),
        ("DESCRIBE PIPELINE p", "DESCRIBE", "vltava pipeline describe"),
        ("ALTER TABLE t ADD x int", "ALTER", "CREATE OR REPLACE TABLE"),
        ("ALTER VIEW v OWNER TO u", "ALTER", "RENAME TO"),
        ("SHOW CREATE PIPELINE p", "SHOW", "vltava pipeline describe"),
        ("SHOW VIEWS", "SHOW", "SHOW TOPICS"),
        ("SHOW MATERIALIZED VIEWS", "SHOW", "SHOW TOPICS"),
        ("DESCRIBE TABLE t", "DESCRIBE", "topic alone"),
        ("SELECT end FROM t", "end", "\"end\""),
        ("SELECT `a` FROM t", "`", "\" quotes"),
        ("SELECT a == 1", "==", "write ="),
        ("SELECT a < b < c", "<", "AND"),
        ("SELECT 1_000", "1", "space"),
        ("SELECT a. -1", ".", "address.city"),
        ("SELECT a::", "", "type"),
        ("SELECT 'a", "'", "close it"),
        ("SELECT a IS NUL", "NUL", "NULL, TRUE"),
        ("SELECT CAST(a int)", "int", "AS"),
        ("SELECT CASE WHEN a THEN b FROM t", "FROM", "END"),
        ("SELECT lower(a FROM t", "FROM", ")"),
        ("SELECT a::numeric(5, 2)[]", "[", "numeric[]"),
        ("SELECT a > ANY(b)", ">", "= ANY"),
        ("SELECT sum(a) FILTER (b)", "FILTER", "semicolon"),
        ("SELECT sum(a) OVER (ORDER BY b GROUPS 1 PRECEDING)", "GROUPS", "ROWS or RANGE"),
        ("SELECT * FROM t MATCH_RECOGNIZE (PATTERN (a*?))", "?", "leave"),
        ("SELECT * FROM t MATCH_RECOGNIZE (PATTERN (a) WITHIN 1)", "WITHIN", "option"),
    ] {
        let error = parse(text).expect_err(text);
        assert!(
            word(text, error.span) == at && error.help.contains(help),
            "{}",
            error.render(text)
        );
    }
}

#[test]
fn script_gives_each_statement_with_its_own_text() {
    let create = "CREATE OR REPLACE PIPELINE \"é-1\" REBUILD WITH (start = 'latest')\n AS INSERT INTO \
        DATABASE crm.public.customers SELECT ';é' FROM shop.orders";
    let text = format!("-- é\nSHOW TOPICS;; /* é */ {create} ; drop pipeline if exists p");
    let [
        Statement::ShowTopics,
        Statement::CreatePipeline(it),
        Statement::DropPipeline { if_exists: true, .. },
    ] = &parse(&text).unwrap()[..]
    else {
        panic!("{text}")
    };
    assert_eq!((&*it.text, &*it.name.text, it.or_replace, it.rebuild), (create, "é-1", true, true));
    assert!(
        matches!(&it.target, Target::Database { table, .. } if table.text == "public.customers")
    );
}

#[test]
fn quantifiers_bind_before_sequences_and_those_before_alternatives() {
    let from = select("SELECT * FROM t MATCH_RECOGNIZE (PATTERN (a b{2,} c?|d))").from.unwrap();
    let RelationKind::Pattern(it) = from.kind else { panic!("{from:?}") };
    let Pattern::Alternatives(all) = &it.pattern else { panic!("{it:?}") };
    let [Pattern::Sequence(steps), Pattern::Symbol(_)] = &all[..] else { panic!("{it:?}") };
    assert!(matches!(
        steps[..],
        [
            _,
            Pattern::Repeat { min: 2, max: None, .. },
            Pattern::Repeat { min: 0, max: Some(1), .. }
        ]
    ));
}

#[test]
fn text_is_complete_after_a_semicolon_outside_of_quotes_and_comments() {
    for text in ["SELECT 1;", "SELECT ';'; -- done", "SELECT (;", "SELECT a[1]._b"] {
        assert!(is_complete(text), "{text}");
    }
    for text in ["", "SELECT 1", "SELECT ';", "SELECT 1 -- ;", "SELECT 1; /* ;", "SELECT 1; SELECT"]
    {
        assert!(!is_complete(text), "{text}");
    }
}

#[test]
fn rendered_error_underlines_its_word_also_after_tabs() {
    let text = "SELECT a\n\tFROM t PARTITION BY a";
    assert_eq!(
        parse(text).unwrap_err().render(text),
        "line 2, column 9: there is no PARTITION BY in this place\n\
         2 |  FROM t PARTITION BY a\n  |         ^^^^^^^^^\n\
         help: name the key in the columns: SELECT customer AS _key, …"
    );
}
