//! No text and no record makes the parser, the binder or the evaluator panic, overflow the stack or work
//! without end. The inputs are mutations of the examples. `VLTAVA_TEST_SCALE` multiplies their number.

use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::compression::Codec;
use vltava_sql::ast::Statement;
use vltava_sql::run::{Describer, Mode, RunError};
use vltava_sql::{KEYWORDS, TEXT_BYTES_MAX, is_complete, parse};
use vltava_streams::testing::TestRecord;

use crate::examples;
use crate::support::{Cluster, LIMITS, batch};

#[rustfmt::skip]
const LITERALS: &[&str] = &[
    "0", "-1", "1e37", "1e-37", "1e999999999", "0.5", "2147483647", "-2147483648", "9223372036854775807",
    "99999999999999999999999999999999999999", "NULL", "true", "''", "'%\\'", "'(a*)*'", "'ž\u{301}💥'", "'{}'",
    "'9999-12-31T23:59:59Z'", "INTERVAL '100 years'", "INTERVAL '36500 days'", "INTERVAL '1 millisecond'",
    "INTERVAL '-1 day'", "ARRAY[]", "_time", "_key", "_headers", "_value", "window_start", "count(*)",
];
const SYMBOLS: &str =
    "( ) [ ] , . ; :: * + - / % ^ || -> ->> #> @> ? = < ~ => { } | ' \" $$ /* -- \n \0 é";

#[rustfmt::skip]
const VALUES: &[&str] = &[
    "null", "true", "0", "-0", "-1", "1e37", "-1e-37", "1e999", "9223372036854775807", "253402300799999",
    "99999999999999999999999999999999999999", "\"\"", "\"1\"", "\"\\ud800\"", "\"\\u0000\"", "\"ž💥\"",
    "\"0001-01-01T00:00:00+23:59\"", "\"9999-12-31T23:59:59Z\"", "[]", "[null,[1],{}]", "{\"a\":1,\"a\":2}",
];

/// Runs a test on a stack as small as that of the node's threads.
fn on_small_stack(test: fn()) {
    std::thread::Builder::new().stack_size(2 << 20).spawn(test).unwrap().join().unwrap();
}

pub(crate) fn cases(default: u64) -> u64 {
    default * std::env::var("VLTAVA_TEST_SCALE").map_or(1, |scale| scale.parse().unwrap())
}

/// Parses, binds and runs a text. Returns whether it has run.
fn exercise(cluster: &Cluster, text: &str) -> bool {
    let ran = parse(text).and_then(|statements| {
        for statement in &statements {
            let Some(plan) = cluster.plan(statement)? else { continue };
            plan.explain();
            assert!(
                plan.constant.is_some() || !plan.topology("p", None).build().unwrap().has_cycle()
            );
            let is_live = matches!(statement, Statement::Select { emit_changes: true, .. });
            match cluster.run(&plan, if is_live { Mode::Changes } else { Mode::Try }, LIMITS) {
                Ok(answer) => {
                    let panic = answer.rejected.iter().find(|it| it.reason.contains("panic"));
                    assert_eq!(panic, None);
                }
                Err(error) => assert!(
                    matches!(error, RunError::Memory { .. } | RunError::Worker { .. }),
                    "{error}"
                ),
            }
        }
        Ok(())
    });
    let Err(error) = ran else { return true };
    let line = text.split('\n').nth((error.span.line as usize).wrapping_sub(1));
    let end = (error.span.column + error.span.length) as usize;
    let is_inside = line.is_some_and(|line| (2..=line.chars().count() + 2).contains(&end));
    assert!(is_inside && !error.help.is_empty(), "{}", error.render(text));
    false
}

/// Splits a text into words, quoted texts and single other characters, without its comment lines.
fn pieces(text: &str) -> Vec<String> {
    let mut pieces: Vec<String> = Vec::new();
    let is_word = |ch: char| ch.is_alphanumeric() || ch == '_';
    for ch in
        text.lines().filter(|line| !line.starts_with("--")).collect::<Vec<_>>().join("\n").chars()
    {
        match pieces.last_mut() {
            Some(last)
                if last.matches('\'').count() == 1 || is_word(ch) && last.ends_with(is_word) =>
            {
                last.push(ch);
            }
            _ => pieces.push(ch.into()),
        }
    }
    pieces
}

fn mutate_text(random: &mut ChaCha8Rng, text: &str, other: &str) -> String {
    let (mut own, other) = (pieces(text), pieces(other));
    let symbols: Vec<_> = SYMBOLS.split(' ').collect();
    for _ in 0..random.random_range(1..3) {
        let is_literal =
            |at: &usize| own[*at].starts_with(|ch: char| ch == '\'' || ch.is_ascii_digit());
        let is_name = |at: &usize| own[*at].starts_with(char::is_lowercase);
        let literals: Vec<_> = (0..own.len()).filter(is_literal).collect();
        let names: Vec<_> = (0..own.len()).filter(is_name).collect();
        let at = random.random_range(0..=own.len());
        let end = (at + random.random_range(0..6)).min(own.len());
        let mut one_of = |all: &[&str]| format!(" {} ", all.choose(random).unwrap());
        let (literal, word) = (one_of(LITERALS), one_of(&[KEYWORDS, &symbols].concat()));
        match (random.random_range(0..10), literals.choose(random), names.choose(random)) {
            (0..3, Some(&at), _) | (3, _, Some(&at)) => own[at] = literal,
            (4 | 5, _, Some(&at)) => own[at] = format!(" {}", own[*names.choose(random).unwrap()]),
            (6, ..) => _ = own.drain(at..end),
            (7, ..) => own.insert(at, word),
            _ => {
                let part = other.iter().skip(random.random_range(0..=other.len()));
                _ = own.splice(at..end, part.take(random.random_range(1..20)).cloned());
            }
        }
    }
    own.concat()
}

fn mutate_record(random: &mut ChaCha8Rng, record: &mut TestRecord) {
    let mut value = record.value.clone().unwrap_or_default();
    let colons: Vec<_> = (1..value.len()).filter(|at| value[at - 1..=*at] == *b"\":").collect();
    match (random.random_range(0..12), colons.choose(random)) {
        (0, _) => return record.value = None,
        (1, _) => {
            record
                .key
                .clone_from([None, Some(vec![]), Some(vec![0xff, 0])].choose(random).unwrap());
        }
        (2, _) => {
            record.timestamp = [i64::MIN, -1, 0, i64::MAX].choose(random).copied().map(Timestamp);
        }
        (3, _) => {
            record.headers.push(("x".to_owned(), random.random::<bool>().then(|| vec![0xff])));
        }
        (4, _) => value.truncate(random.random_range(0..=value.len())),
        (5, _) => value.insert(random.random_range(0..=value.len()), random.random()),
        (kind, Some(colon)) => {
            let deep = "[".repeat(20_000) + &"]".repeat(20_000);
            let new = if kind == 6 { &deep } else { *VALUES.choose(random).unwrap() };
            // The old value remains, under another name.
            let after = colon + 1;
            value.splice(after..after, format!("{new},\"was{}\":", value.len()).into_bytes());
        }
        _ => {}
    }
    record.value = Some(value);
}

#[test]
fn mutated_statements_and_records_get_results_or_errors() {
    on_small_stack(|| {
        let (with_input, others): (Vec<_>, Vec<_>) =
            examples::all("3").into_iter().partition(|example| example.text.contains("FROM "));
        let mut ran = 0;
        let mut failures = Vec::new();
        let cases = cases(3000);
        for seed in 0..cases {
            let random = &mut ChaCha8Rng::seed_from_u64(seed);
            let mut choose =
                || [&with_input, &others][usize::from(random.random_ratio(1, 3))].choose(random);
            let (example, other) = (choose().unwrap(), choose().unwrap());
            let mut text = example.text.clone();
            let mut cluster = example.cluster.clone();
            if seed % 4 > 0 {
                text = mutate_text(random, &text, &other.text);
            }
            let mut describer = Describer::default();
            for (topic, record) in &mut cluster.records {
                if seed % 2 == 0 && text.contains(&**topic) && random.random() {
                    mutate_record(random, record);
                    describer
                        .push(Offset::ZERO, &batch(0, Codec::None, std::slice::from_ref(record)))
                        .unwrap();
                }
            }
            describer.finish();
            let both = || (is_complete(&text), exercise(&cluster, &text)).1;
            match catch_unwind(AssertUnwindSafe(both)) {
                Ok(has_run) => ran += u64::from(has_run),
                Err(_) => failures.push(format!("seed {seed}: {text}")),
            }
        }
        assert!(failures.is_empty(), "{}", failures.join("\n\n"));
        assert!(ran > cases / 5 && ran < cases, "{ran} of {cases} texts have run");
    });
}

/// Each shape shrinks from the size of the largest text until it runs.
#[test]
fn deep_and_long_statements_run_or_are_rejected() {
    on_small_stack(|| {
        let mut cluster = Cluster::default();
        cluster.send("t", TestRecord::new("k", r#"{"a":1,"s":"x","b":true,"l":[1,2]}"#));
        #[rustfmt::skip]
        let shapes = [
            ("SELECT ", "(", "a", ")", " AS a FROM t"),
            ("SELECT ", "abs(", "a", ")", " AS a FROM t"),
            ("SELECT ", "WORKER.w(a, ", "a", ")", " AS a FROM t"),
            ("SELECT * FROM ", "WORKER(w, ", "t", ", a)", ""),
            ("SELECT ", "- ", "a", "", " AS a FROM t"),
            ("SELECT ", "NOT ", "b", "", " AS a FROM t"),
            ("SELECT ", "CAST(", "a", " AS int)", " AS a FROM t"),
            ("SELECT ", "CASE WHEN b THEN ", "a", " END", " AS a FROM t"),
            ("SELECT ", "a IN (((((sign(", "a", "))))))::int", " AS a FROM t"),
            ("SELECT ", "trim(", "s", ")", " AS a FROM t"),
            ("SELECT ", "position(s IN ", "s", ")::text", " AS a FROM t"),
            ("SELECT ", "b IN (", "b", ")", " AS a FROM t"),
            ("SELECT a IN ", "(", "a", ")", " AS a FROM t"),
            ("SELECT ", "ARRAY[", "a", "]", " AS a FROM t"),
            ("SELECT ", "l[", "a", "]", " AS a FROM t"),
            ("SELECT ", "(", "b", " BETWEEN b AND b)", " AS a FROM t"),
            ("SELECT ", "", "a", "+1", " AS a FROM t"),
            ("SELECT ", "", "a", "::int", " AS a FROM t"),
            ("SELECT ", "", "l", "[1]", " AS a FROM t"),
            ("SELECT ", "", "b", " IS NOT NULL", " AS a FROM t"),
            ("SELECT ", "", "b", " OR b", " AS a FROM t"),
            ("", "SELECT a + a + a AS a FROM (", "SELECT a FROM t", ")", ""),
            ("", "SELECT count(*) AS a FROM (", "SELECT a FROM t", ") GROUP BY a", ""),
            ("", "WITH w AS (", "SELECT a FROM t", ") SELECT a FROM w UNION ALL SELECT a FROM w", ""),
            ("SELECT ", "abs(abs(abs(abs((SELECT ", "a", " FROM TABLE(t))))))", " AS a FROM TABLE(t)"),
            ("SELECT a FROM ", "(", "TABLE(t)", ")", ""),
            ("SELECT a FROM TABLE(t) o WHERE ", "a NOT IN (SELECT count(*) FROM TABLE(t) WHERE a < o.a AND ", "b", ")", ""),
            ("SELECT a FROM TABLE(t) o WHERE ", "", "b", " AND a > (SELECT count(*) FROM TABLE(t) WHERE a < o.a)", ""),
            ("", "", "SELECT a FROM TABLE(t)", " EXCEPT SELECT a FROM TABLE(t) UNION SELECT a FROM TABLE(t)", ""),
            ("", "", "SELECT a FROM t", " UNION ALL SELECT a FROM t", ""),
            ("SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY s ORDER BY _time MEASURES LAST(x.a) AS a PATTERN (", "(", "x", "){2}", ") DEFINE x AS b)"),
        ];
        for (start, open, core, close, end) in shapes {
            let text =
                |depth| [start, &open.repeat(depth), core, &close.repeat(depth), end].concat();
            let most = (TEXT_BYTES_MAX - text(0).len()) / (open.len() + close.len());
            assert!(!exercise(&cluster, &text(most + 1)) && !exercise(&cluster, &text(most)));
            let mut depths = (1..26).chain([31, 32, 62, 63, 64, 499, 501]).rev();
            let has_run = depths.any(|depth| {
                // An error at the bottom makes a parser that backtracks try all ways to get there.
                exercise(&cluster, &[start, &open.repeat(depth), core, " ?? ;"].concat());
                exercise(&cluster, &text(depth))
            });
            assert!(has_run && exercise(&cluster, &text(1)), "{}", text(1));
        }
        exercise(&cluster, &format!("SELECT {}", "sum(a) OVER (ORDER BY ".repeat(100)));
        // The deepest expression within the deepest query.
        let value = ["abs(".repeat(23), "a".to_owned(), ")".repeat(23)].concat();
        let text =
            format!("{}SELECT {value} AS a FROM t{}", "SELECT a FROM (".repeat(12), ")".repeat(12));
        assert!(parse(&text).is_ok());
        exercise(&cluster, &text);
    });
}
