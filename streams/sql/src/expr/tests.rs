//! Limits, failures and aggregates. The results of functions are tested by the examples of the reference,
//! and against PostgreSQL.

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::aggregate::AGGREGATES;
use super::*;
use crate::ast::{SelectItem, Statement};
use crate::value::{Decimal, RowWriter, key};

fn parse(text: &str) -> Expr {
    let statements =
        crate::parse(&format!("SELECT {text}")).unwrap_or_else(|it| panic!("{text}: {it}"));
    let [Statement::Select { query, .. }] = &*statements else { panic!("{text}") };
    let [SelectItem::Expr { expr, .. }] = &*query.selects[0].items else { panic!("{text}") };
    expr.clone()
}

/// The value, the record's failure, or the statement's error.
fn evaluate(text: &str, record: &str) -> String {
    match Expression::new(&parse(text)).map(|it| it.evaluate(record.as_bytes())) {
        Ok(Ok(value)) => value,
        Ok(Err(reject)) => reject.reason().to_owned(),
        Err(error) => format!(
            "{}: {}; {}",
            error.span.column as usize - "SELECT ".len(),
            error.message,
            error.help
        ),
    }
}

#[test]
fn failure_names_the_field_and_what_to_write() {
    let record = r#"{"total":"150","n":0,"at":"2026-01-31T10:00:00","a":{"B":1,"c":1,"c":2}}"#;
    for (text, expected) in [
        ("total > 100", "total is text here: write total::decimal"),
        ("2 * total", "total is text here: write total::decimal"),
        ("abs(total || '0')", "total || '0' is text here: write (total || '0')::decimal"),
        ("total IN (1, 2)", "total IN (1, 2): total is text here: write total::decimal"),
        ("n = '0'", "n = '0': cannot compare a number and text"),
        ("lower(n)", "n is a number here: write n::text"),
        ("n AND true", "n is a number here, and not a boolean"),
        ("1 + 1 / n", "1 / n: division by zero"),
        ("a.b", "a.b: there is no field b, but B: names keep their case"),
        ("a.c", "a.c: the field c occurs twice"),
        ("total.x", "total.x: text is not an object"),
        ("CASE WHEN n = 0 THEN reject('no ' || total) END", "no 150"),
        ("lowr(total)", "1: there is no function lowr; did you mean lower?"),
        ("ifnull(n, 1)", "1: there is no function ifnull; write coalesce(a, b)"),
        ("round()", "1: round does not take 0 arguments; write round(number[, integer])"),
        ("n::dat", "4: there is no type dat; did you mean date?"),
    ] {
        assert_eq!(evaluate(text, record), expected);
    }
    assert!(evaluate("at::timestamptz", record).contains("AT TIME ZONE"));
    assert!(
        evaluate("date_trunc('dya', at)", record)
            .starts_with("12: 'dya' is text here, and not a unit")
    );
    assert!(
        evaluate("timezone('Mars', at)", record).starts_with("10: time zone \"Mars\" is unknown")
    );
}

#[test]
fn operands_that_do_not_matter_are_not_evaluated() {
    for (text, expected) in [
        ("n <> 0 AND 1 / n > 1", "false"),
        ("missing OR n = 0 OR 1 / n > 1", "true"),
        ("missing AND n = 0", "null"),
        ("coalesce(missing, n, 1 / n)", "0"),
        ("CASE WHEN n = 0 THEN 1 WHEN 1 / n = 1 THEN 1 / n ELSE reject('no') END", "1"),
        ("7 + CASE n WHEN 1 THEN 1 / n WHEN 0 THEN 2 ELSE 1 / n END", "9"),
    ] {
        assert_eq!(evaluate(text, r#"{"n":0}"#), expected, "{text}");
    }
}

#[test]
fn texts_are_split_as_by_the_standard_library() {
    for text in ["", ",", ",,,", ",ž,,ž", "ž,"] {
        for old in ["", ",", ",,", "ž"] {
            let expected = if old.is_empty() { text.to_owned() } else { text.replace(old, "|") };
            let equation = format!("replace('{text}', '{old}', '|') = '{expected}'");
            assert_eq!(evaluate(&equation, "{}"), "true", "{equation}");
        }
    }
}

#[test]
fn size_and_work_are_bounded() {
    let record = format!(r#"{{"s":"{}","n":2000000000}}"#, "a".repeat(100_000));
    let many = format!("greatest({})", ["s"; 1000].join(", "));
    for (text, expected) in [
        ("repeat(s, n)", "longer than 1 MiB"),
        ("replace(s, 'a', s)", "longer than 1 MiB"),
        ("lpad('', n, '😀')", "longer than 1 MiB"),
        ("repeat(s, 6) || repeat(s, 6)", "longer than 1 MiB"),
        ("power(1.5, n)", "more than 38 digits"),
        ("translate(s, s, s)", "too much work"),
        ("s ~ '(a{40}){40}b'", "too much work"),
        (&many, "too much work"),
        (&many.replace("s,", "s,s,s,s,s,"), "more than 4096 steps"),
        ("s ~ '(a{1000}){1000}'", "it is too large"),
        ("s ~* '[a-😀]'", "too wide"),
        ("s ~ s", "must be constant"),
        ("s ~ '^(a+)+b'", "false"),
        ("s LIKE '%a%a%a%a%a%a%a%a%a%a%b'", "false"),
    ] {
        let result = evaluate(text, &record);
        assert!(result.contains(expected), "{text}: {result}");
    }
    let large = Expression::new(&parse("repeat('a', 2000)")).unwrap();
    assert!(large.program.steps.len() > 1, "a short statement holds little memory");
}

#[test]
fn quadratic_searches_are_charged() {
    let record = format!(r#"{{"s":"{}"}}"#, "A".repeat(1000));
    for text in ["s LIKE '%' || left(s, 500) || 'b'", "regexp_count(s, '.*[^A-Z]|[A-Z]')"] {
        let Expression { fields, program } = Expression::new(&parse(text)).unwrap();
        with_arena(|arena| {
            let slots = arena.slots(1);
            fields.read(record.as_bytes(), slots, arena).unwrap();
            arena.restrict(50_000);
            assert!(program.eval(slots, arena).unwrap_err().to_string().contains("too much work"));
        });
    }
}

#[test]
fn record_allocates_nothing_once_the_arena_has_grown() {
    let record =
        br#"{"id":"a\tb","total":12.50,"at":"2026-01-31T10:00:00Z","items":[{"sku":"x"}]}"#;
    let mut fields = Fields::default();
    let programs = [
        "total * 1.21 / 3",
        "upper(id) || items[1].sku || sqrt(total) || ln(total)",
        "to_char(date_trunc('day', at) + INTERVAL '1 day', 'YYYY-MM-DD')",
        "jsonb_build_object('a', items, 'b', try_cast(id AS int))::text",
        "regexp_replace(id, '(a)', '\\1\\1') LIKE '%a_b' AND total IN (1, 12.5)",
    ];
    let programs = programs.map(|text| compile(&parse(text), &mut fields).unwrap());
    let writer = RowWriter::new([None, Some("a"), Some("b"), Some("c"), Some("d"), Some("e")]);
    let process = || {
        with_arena(|arena| {
            let (slots, row) = (arena.slots(4), arena.slots(6));
            row[0] = fields.read(record, slots, arena).unwrap();
            for (value, program) in row[1..].iter_mut().zip(&programs) {
                *value = program.eval(slots, arena).unwrap();
            }
            assert!(writer.write(row, arena).unwrap().ends_with(r#""e":true}"#));
            key(row, arena).unwrap();
        });
    };
    (0..10).for_each(|_| process());
    assert_eq!(allocation_counter::measure(|| (0..10).for_each(|_| process())).count_total, 0);
}

/// Every function and operator, with extreme values of all types.
#[test]
fn extreme_arguments_never_panic_or_make_invalid_json() {
    #[rustfmt::skip]
    let values = [
        "NULL", "true", "0", "1", "-1", "2", "0.5", "24", "-2147483648", "2147483647", "9223372036854775807",
        "-9223372036854775808", "99999999999999999999999999999999999999", "-9.9999999999999999999999999999999999999",
        "1e-400", "0e-400", "''", "'é😀'", "'%_\\'", "'{a,0}'", "'(é*)|'", "'day'", "'millennium'", "'epoch'", "'UTC'",
        "'CET-1CEST,M3.5.0,M10.5.0/3'", "'FM0,9.09'", "'FMMonthé\"DDFF6AMTZH'", "'YYYYMSHH12'", "'2024'", "'PT'",
        "'0001-01-01'::date", "'9999-12-31 23:59:59.999999Z'::timestamptz", "'0001-01-01 00:00Z'::timestamptz",
        "'9999-12-31 23:59'::timestamp", "'9999-12-31 24:00'", "'1 day'::interval",
        "'2147483647 mon -2147483647 d 2562047788 h'::interval", "'[]'::jsonb", "'{}'::jsonb",
        "'[\"a\", -9223372036854775808, null]'::jsonb", "'{\"a\":[1e999,\"\\ud800\"],\"é\":{}}'::jsonb",
    ];
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let values = values.map(parse);
    let calls = functions().flat_map(|it| {
        let most = it.signature.matches(", ").count() + 1;
        (most.saturating_sub(1)..=most).map(move |count| (it.name, count))
    });
    let operators = "+ - * / % ^ || = < -> ->> #> @> ?".split(' ').map(|it| format!("a {it} b"));
    let casts = "int decimal(38,38) text bool timestamptz timestamp date interval jsonb".split(' ');
    let mut templates: Vec<_> =
        operators.chain(casts.map(|it| format!("a::{it}"))).map(|it| parse(&it)).collect();
    templates.extend(["-a", "a[b]", "a.b", "a BETWEEN b AND c", "a IN (b, c)"].map(parse));
    for (name, count) in calls {
        let mut call = parse(&format!("f({})", vec!["a"; count].join(",")));
        if let crate::ast::ExprKind::Call(call) = &mut call.kind {
            call.name.text = name.into();
        }
        templates.push(call);
    }
    let mut results = 0;
    for template in &templates {
        for _ in 0..ROUNDS {
            let Ok(program) = compile(template, &mut AnyOf(&values, &mut random)) else { continue };
            with_arena(|arena| {
                arena.restrict(10_000);
                if let Ok(json) = program.eval(&[], arena).and_then(|value| value.to_json(arena)) {
                    assert!(serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok(), "{json}");
                    results += 1;
                }
            });
        }
    }
    assert!(results > templates.len() * ROUNDS / 20, "{results}");
}

const ROUNDS: usize = 100;

/// Each name is a random one of these constants.
struct AnyOf<'a>(&'a [Expr], &'a mut ChaCha8Rng);

impl Scope for AnyOf<'_> {
    fn column(&mut self, _: &[Name]) -> Result<(Binding, usize), SqlError> {
        Ok((Binding::Constant(constant(self.0.choose(self.1).unwrap()).unwrap()), 1))
    }
}

/// The shapes of stores contain these texts.
#[test]
fn canonical_text_is_fixed_and_parses_to_itself() {
    for (text, expected) in [
        ("SUM( total*1.21 ) filter (where (a))", "sum(total * 1.21) FILTER (WHERE a)"),
        ("COUNT(*)", "count(*)"),
        ("a-(b-c)", "a - (b - c)"),
        ("a-b-c", "(a - b) - c"),
        ("cast(o.\"a b\" as int4)", "o.\"a b\"::integer"),
        ("a is not null and (b or not c)", "a IS NOT NULL AND (b OR NOT c)"),
        ("case a when 'it''s' then -1 end", "CASE a WHEN 'it''s' THEN -1 END"),
        ("items[1].sku in ('a', 'b')", "items[1].sku IN ('a', 'b')"),
    ] {
        assert_eq!(canonical(&parse(text)), expected);
        assert_eq!(canonical(&parse(expected)), expected);
    }
}

#[test]
fn reference_lists_every_function() {
    let reference = include_str!("../../../../docs/reference/sql-functions.md");
    let words: Vec<_> = reference.split(|it: char| !it.is_alphanumeric() && it != '_').collect();
    let missing: Vec<_> = functions().map(|it| it.name).filter(|it| !words.contains(it)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

fn accumulate(aggregate: Aggregate, values: &[Value<'static>]) -> Accumulator<'static> {
    let mut accumulator = Accumulator::new(aggregate);
    for &value in values {
        accumulator.add(value).unwrap();
    }
    accumulator
}

fn result(accumulator: &Accumulator<'_>) -> String {
    with_arena(|arena| accumulator.scalar().unwrap().to_json(arena).unwrap().to_owned())
}

#[test]
fn aggregates_do_not_depend_on_order_merging_or_rows_that_are_gone() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for &(name, aggregate) in AGGREGATES.iter().filter(|it| !it.1.is_list()).cycle().take(1400) {
        let mut value = || match (aggregate, random.random_range(0..8)) {
            (_, 0) => Value::Null,
            (Aggregate::BoolAnd | Aggregate::BoolOr, choice) => Value::Bool(choice > 2),
            _ => Value::Number(Decimal::new(i128::from(random.random::<i64>()) << 20, 12).unwrap()),
        };
        let (mut kept, gone): (Vec<_>, Vec<_>) =
            ((0..5).map(|_| value()).collect(), vec![value(), value()]);
        kept.truncate(random.random_range(0..=5));
        let expected = result(&accumulate(aggregate, &kept));
        kept.shuffle(&mut random);
        let (first, second) = kept.split_at(random.random_range(0..=kept.len()));
        let mut merged = accumulate(aggregate, if aggregate.can_subtract() { &gone } else { &[] });
        merged.merge(&accumulate(aggregate, first)).unwrap();
        let mut bytes = Vec::new();
        merged.write(&mut bytes);
        accumulate(aggregate, second).write(&mut bytes);
        let mut rest = &bytes[..];
        let mut merged = Accumulator::read(aggregate, &mut rest).unwrap();
        merged.merge(&Accumulator::read(aggregate, &mut rest).unwrap()).unwrap();
        assert!(rest.is_empty());
        for &value in gone.iter().filter(|_| aggregate.can_subtract()) {
            merged.subtract(value).unwrap();
        }
        assert_eq!(result(&merged), expected, "{name} of {kept:?}");
    }
}

#[test]
fn row_that_overflows_a_sum_fails_and_changes_nothing() {
    let large = Value::Number(Decimal::parse("9e37").unwrap());
    let mut sum = accumulate(Aggregate::Sum, &[large]);
    assert_eq!(sum.add(large), Err(Failure::overflow()));
    assert_eq!(sum.scalar(), Ok(large));
}

/// The results are those of PostgreSQL 15.
#[test]
fn aggregates_have_the_digits_of_postgresql() {
    let names = ["sum", "avg", "min", "max", "var_pop", "var_samp", "stddev_pop", "stddev_samp"];
    let results = |names: &[&str], values: &[Value<'static>]| {
        let of = |name: &&str| result(&accumulate(Aggregate::named(name).unwrap(), values));
        names.iter().map(of).collect::<Vec<_>>().join(" ")
    };
    #[rustfmt::skip]
    let cases = [
        ("7.50", "7.50 7.5000000000000000 7.50 7.50 0 null 0 null"),
        ("1 1.0", "2.0 1.00000000000000000000 1.0 1.0 0 0 0 0"),
        ("2 4.5 -0.125", "6.375 2.1250000000000000 -0.125 4.5 3.5729166666666667 5.3593750000000000 1.8902160370356259 2.3150323971815168"),
        ("100000 99999 31", "200030 66676.666666666667 31 100000 2220822442.88888889 3331233664.33333333 47125.60283847 57716.84038765"),
    ];
    for (values, expected) in cases {
        let values: Vec<_> =
            values.split(' ').map(|it| Value::Number(Decimal::parse(it).unwrap())).collect();
        assert_eq!(results(&names, &values), expected);
    }
    let intervals = ["1 mon", "2 days", "01:00:01"]
        .map(|it| Value::Interval(Value::Text(it).to_interval().unwrap()));
    assert_eq!(
        results(&names[..2], &intervals),
        r#""1 mon 2 days 01:00:01" "10 days 16:20:00.333333""#
    );
}

/// A value may leave without having entered, as it does after an aggregate was added to a statement.
#[test]
fn updates_of_encoded_states_equal_those_of_an_accumulator() {
    let mut random = ChaCha8Rng::seed_from_u64(0);
    let numbers = ["0", "1", "1.0", "-1", "0.25", "-0.25", "9e37", "-9e37", "1e37", "1e-40"];
    let mut values = numbers.map(|text| Value::Number(Decimal::parse(text).unwrap())).to_vec();
    values.extend([
        Value::Null,
        Value::Bool(true),
        Value::Interval(Value::Text("1 day").to_interval().unwrap()),
    ]);
    let all = [Aggregate::Count, Aggregate::Sum, Aggregate::Avg, Aggregate::Min, Aggregate::Max];
    for aggregate in all.repeat(300) {
        let mut model = Accumulator::new(aggregate);
        let mut state = Vec::new();
        for _ in 0..8 {
            let [old, new] = [(); 2].map(|()| *values.choose(&mut random).unwrap());
            let leaves = aggregate.can_subtract() && random.random_bool(0.3);
            let old = if leaves { old } else { Value::Null };
            let mut next = model.clone();
            let mut expected = Vec::new();
            let mut actual = Vec::new();
            assert_eq!(aggregate.check(new).is_ok(), Accumulator::new(aggregate).add(new).is_ok());
            let is_accepted = (!leaves || next.subtract(old).is_ok()) && next.add(new).is_ok();
            assert_eq!(aggregate.update(&state, old, new, false, &mut actual).is_ok(), is_accepted);
            if is_accepted {
                next.write(&mut expected);
                assert_eq!(actual, expected, "{model:?} - {old:?} + {new:?}");
                let result =
                    with_arena(|arena| format!("{:?}", aggregate.result(&actual, false, arena)));
                assert_eq!(result, format!("{:?}", next.scalar()));
                model = next;
                state = actual;
            }
        }
    }
}

#[test]
fn constant_format_gives_the_same_text_as_a_format_in_the_record() {
    for format in ["", "YYYY-MM-DD", r#"FMDay, FMDD. mon "at" HH12 ž TZ"#, &"MI ".repeat(50)] {
        let record = serde_json::json!({"t": "2026-01-05T14:03:00Z", "f": format}).to_string();
        let text = evaluate(&format!("to_char(t, '{format}')"), &record);
        assert!(text.starts_with('"'), "{text}");
        assert_eq!(text, evaluate("to_char(t, f)", &record));
    }
    let folded = Expression::new(&parse("to_char('2026-01-05'::date, 'YYYY')")).unwrap();
    assert!(matches!(*folded.program.steps, [Step::Constant(_)]));
}
