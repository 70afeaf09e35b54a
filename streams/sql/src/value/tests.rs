//! Reading against `serde_json`, and the encodings against the comparisons. Arithmetic is compared with
//! PostgreSQL in the system tests.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::de::IgnoredAny;

use super::*;

fn number(text: &str) -> Value<'static> {
    Value::Number(Decimal::parse(text).unwrap())
}

/// The wanted fields as JSON, or the reason.
fn read(record: &str, wanted: &[&str]) -> String {
    let mut fields = Fields::default();
    for (slot, name) in wanted.iter().enumerate() {
        fields.add(name, slot);
    }
    with_arena(|arena| {
        let slots = arena.slots(wanted.len());
        match fields.read(record.as_bytes(), slots, arena) {
            Ok(_) => {
                slots.iter().map(|it| it.to_json(arena).unwrap()).collect::<Vec<_>>().join(" ")
            }
            Err(failure) => failure.to_string(),
        }
    })
}

#[test]
fn integers_equal_the_varints_of_kafkas_records() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for power in (0..63).map(|shift| 1_i64 << shift) {
        for integer in [power - 1, power, -power, -power - 1, random.random_range(0..power)] {
            let (mut bytes, mut expected) = (vec![7], vec![7]);
            encoding::write_integer(integer.into(), &mut bytes);
            vltava_protocol::record::varint::put_varlong(&mut expected, integer);
            assert_eq!(bytes, expected, "{integer}");
            let mut rest = &bytes[1..];
            assert_eq!((encoding::read_integer(&mut rest), rest.len()), (Some(integer), 0));
            assert_eq!(encoding::read_integer::<i64>(&mut &bytes[1..bytes.len() - 1]), None);
        }
    }
}

#[test]
fn mutated_json_is_accepted_exactly_if_serde_json_accepts_it() {
    let seeds = [
        r#"{"a":[1,-2.5e+3,{"b":null,"c":[]},true],"long enough é":"x\n\u00e9\ud83d\ude00\\","d":{}}"#,
        r#" [ false , 0.0 , "" , [ [ { "k" : { } } ] ] ] "#,
        r#""a text of more than eight bytes \" \/ \t""#,
    ];
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..20_000 {
        let mut bytes = seeds.choose(&mut random).unwrap().as_bytes().to_vec();
        for _ in 0..random.random_range(1..3) {
            let at = random.random_range(0..bytes.len());
            let byte = *b"{}[]\",:\\ \n\x0c\x1f0159.eE+-utn\xc3".choose(&mut random).unwrap();
            match random.random_range(0..3) {
                0 => bytes[at] = byte,
                1 => bytes.insert(at, byte),
                _ => drop(bytes.remove(at)),
            }
        }
        let text = String::from_utf8_lossy(&bytes);
        let is_valid =
            str::from_utf8(&bytes).is_ok() && serde_json::from_str::<IgnoredAny>(&text).is_ok();
        with_arena(|arena| {
            let value = Value::parse_json(&bytes, arena);
            assert_eq!(value.is_ok(), is_valid, "{text}");
            let Ok(value) = value else { return };
            accepted += 1;
            // Strings and structure survive; numbers may be written differently.
            let tree =
                |text| serde_json::from_str::<serde_json::Value>(text).ok().map(without_numbers);
            if let Ok(written) = jsonb::canonical(value, arena) {
                assert_eq!(tree(written), tree(&text), "{text}");
            }
        });
    }
    assert!(accepted > 2000, "{accepted}");
}

fn without_numbers(value: serde_json::Value) -> serde_json::Value {
    use serde_json::Value::{Array, Number, Object};
    match value {
        Number(_) => 0.into(),
        Array(items) => items.into_iter().map(without_numbers).collect(),
        Object(fields) => {
            fields.into_iter().map(|(name, it)| (name, without_numbers(it))).collect()
        }
        other => other,
    }
}

#[test]
fn wanted_fields_are_read_exactly_or_the_record_is_rejected() {
    for (record, expected) in [
        (r#"{"b":12345678901234567.89,"a":"x\ty"}"#, r#""x\ty" 12345678901234567.89"#),
        (r#"{"\u0061":1e2,"c":1e999}"#, "100 null"),
        (r#"{"a":5e-324,"a2":0}"#, &format!("0.{}5 null", "0".repeat(323))),
        (r#"{"a":null,"A":1}"#, "null null"),
        (r#"{"A":1}"#, "there is no field a, but A: names keep their case"),
        (r#"{"a":1,"\u0061":900000}"#, "the field a occurs twice"),
        (r#"{"c":1,"a":1,"c":1}"#, "the field c occurs twice"),
        (r#"{"a":1e38}"#, "a: a number has more than 38 digits"),
        (
            r#"{"a":1.00000000000000000000000000000000000001}"#,
            "a: a number has more than 38 digits",
        ),
        (r#"{"a":"\ud83d"}"#, "a: a text has half of a surrogate pair"),
        ("[1]", "the value is not a JSON object"),
        (r#"{"a":1} {"a":2}"#, "the value is not JSON, or is nested more than 128 levels deep"),
    ] {
        assert_eq!(read(record, &["a", "b"]), expected, "{record}");
    }
    assert_eq!(read(r#"{"A":1}"#, &["a", "A"]), "null 1", "the statement knows both");
}

#[test]
fn each_of_many_fields_is_found() {
    let names: Vec<_> = (0..3000).map(|index| format!("f{index}")).collect();
    let fields: Vec<_> = names.iter().map(|name| format!(r#""{name}":{}"#, &name[1..])).collect();
    let wanted: Vec<_> = names.iter().step_by(100).map(String::as_str).collect();
    let expected: Vec<_> = wanted.iter().map(|name| &name[1..]).collect();
    assert_eq!(read(&format!("{{{}}}", fields.join(",")), &wanted), expected.join(" "));
}

#[test]
fn nesting_is_limited_to_128_levels() {
    for (depth, is_valid) in [(128, true), (129, false), (200_000, false)] {
        let text = "[".repeat(depth) + &"]".repeat(depth);
        with_arena(|arena| {
            let value = Value::parse_json(text.as_bytes(), arena);
            assert_eq!(value.is_ok(), is_valid);
            if let Ok(value) = value {
                assert_eq!(value.to_text(arena), Ok(Some(&*text)));
                assert_eq!(jsonb::contains(value, value, arena), Ok(true));
            }
        });
    }
}

#[test]
fn named_column_replaces_a_field_of_a_star() {
    let write = |columns: &[Option<&str>], values: &[Value<'_>]| {
        let writer = RowWriter::new(columns.iter().copied());
        with_arena(|arena| {
            writer.write(values, arena).map_or_else(|it| it.to_string(), str::to_owned)
        })
    };
    let (order, other) = (Value::Json(r#"{ "id": 1e0, "total": 5 }"#), Value::Json(r#"{"id":2}"#));
    assert_eq!(write(&[None], &[order]), r#"{ "id": 1e0, "total": 5 }"#);
    assert_eq!(
        write(
            &[None, Some("total"), Some("a\"b"), None],
            &[order, number("6.50"), Value::Null, Value::Null]
        ),
        r#"{"id":1e0,"total":6.50,"a\"b":null}"#
    );
    assert_eq!(write(&[None, None], &[order, other]), "the field id occurs twice");
    assert_eq!(write(&[None], &[number("1")]), "a number is not an object");
}

/// In ascending order; those of one row are equal.
fn ordered() -> Vec<Vec<Value<'static>>> {
    let numbers = [
        "-99999999999999999999999999999999999999",
        "-10 -10.0",
        "-9.5",
        "-1e-300",
        "0 0.00 -0",
        "1e-300",
        "0.1",
        "1 1.0 1.0000000000000000000000000000000000000",
        "1.0000000000000000000000000000000000001",
        "2",
        "1e37",
    ];
    let interval = |text| Value::Interval(Interval::parse(text).unwrap());
    let mut rows = vec![vec![Value::Bool(false)], vec![Value::Bool(true)]];
    rows.extend(numbers.map(|row| row.split(' ').map(number).collect()));
    rows.extend(["", "\0", "1", "a", "a\0", "ab", "é"].map(|text| vec![Value::Text(text)]));
    let times =
        [Value::Date(-1), Value::Date(0), Value::Local(0), Value::Instant(-1), Value::Instant(0)];
    rows.extend(times.map(|time| vec![time]));
    rows.extend([vec![interval("-1 s")], vec![interval("1 mon"), interval("720 h")]]);
    rows.extend([Value::Json("[1]"), Value::Json(r#"{"a":1}"#), Value::Null].map(|it| vec![it]));
    rows
}

#[test]
fn keys_and_sort_keys_agree_with_the_order_of_values() {
    let rows = ordered();
    let values =
        || rows.iter().enumerate().flat_map(|(rank, row)| row.iter().map(move |it| (rank, *it)));
    for ((rank, value), (other_rank, other)) in values().flat_map(|a| values().map(move |b| (a, b)))
    {
        let expected = rank.cmp(&other_rank);
        assert_eq!(value.total_cmp(other), expected, "{value:?} {other:?}");
        for is_descending in [false, true] {
            // The second column must not matter unless the first is equal.
            let bytes = |value, second| {
                let mut bytes = Vec::new();
                write_sort_key(value, is_descending, is_descending, &mut bytes);
                write_sort_key(Value::Bool(second), false, false, &mut bytes);
                bytes
            };
            let expected = if is_descending { expected.reverse() } else { expected };
            assert_eq!(
                bytes(value, true).cmp(&bytes(other, false)),
                expected.then(Ordering::Greater)
            );
        }
        with_arena(|arena| {
            assert_eq!(key(&[value], arena) == key(&[other], arena), expected.is_eq());
        });
    }
}

#[test]
fn packed_values_and_keys_are_read_back() {
    let values = ordered().concat();
    with_arena(|arena| {
        for &value in &values {
            let mut packed = Vec::new();
            let mut read = [Value::Null];
            write_value(value, &mut packed);
            let unpacked = read_value(&mut &packed[..]).unwrap();
            assert_eq!(format!("{unpacked:?}"), format!("{value:?}"), "with its scale");
            assert!((0..packed.len()).all(|cut| read_value(&mut &packed[..cut]).is_none()));
            read_key(key(&[value], arena).unwrap(), &mut read).unwrap();
            assert!(read[0].total_cmp(value).is_eq(), "{value:?}");
        }
    });
}

#[test]
fn numbers_of_every_width_are_packed_written_and_parsed() {
    let edges = (0..127).flat_map(|bits| [-1, 0, 1].map(|offset| (1_i128 << bits) + offset));
    for integer in edges.flat_map(|it| [it, -it]) {
        let mut packed = Vec::new();
        encoding::write_integer(integer, &mut packed);
        assert_eq!(encoding::read_integer::<i64>(&mut &packed[..]), i64::try_from(integer).ok());
        let mut rest = &packed[..];
        assert_eq!(encoding::read_integer::<i128>(&mut rest), Some(integer));
        assert!(rest.is_empty(), "{integer}");
        let sign = if integer < 0 { "-" } else { "" };
        let size = integer.unsigned_abs();
        let cents = format!("{sign}{}.{:02}", size / 100, size % 100);
        for (scale, text) in [(0, integer.to_string()), (2, cents)] {
            let parsed = Decimal::parse(&text).unwrap();
            let mut written = String::new();
            parsed.write(&mut written).unwrap();
            assert_eq!((parsed.coefficient(), parsed.scale(), written), (integer, scale, text));
        }
    }
}

/// Stores and topics contain them.
#[test]
fn keys_have_fixed_bytes() {
    with_arena(|arena| {
        let text = Value::Text("c-17");
        let object = Value::Json(r#"{"b": 1.0, "a": [ ]}"#);
        assert_eq!(key(&[text], arena), Ok(&b"c-17"[..]));
        assert_eq!(
            key(&[number("1.50"), Value::Null, text], arena),
            Ok(&b"\xff\x03\x02\x1e\0\x04\x08c-17"[..])
        );
        assert_eq!(key(&[object], arena), key(&[Value::Json(r#"{"a":[],"b":1}"#)], arena));
        for (values, expected) in [
            (&[text][..], "c-17"),
            (&[number("17.0")], "17"),
            (&[Value::Instant(0)], "1970-01-01T00:00:00+00:00"),
            (&[text, Value::Null, object], r#"["c-17",null,{"a":[],"b":1}]"#),
        ] {
            assert_eq!(record_key(values, arena), Ok(Some(expected.as_bytes())));
        }
    });
}

#[test]
fn calendar_agrees_with_the_library() {
    for days in (time::days(1, 1, 1)..time::days(9999, 12, 29)).step_by(97) {
        let timestamp = jiff::Timestamp::from_second(days * 86_400).unwrap();
        let date = jiff::tz::Offset::UTC.to_datetime(timestamp).date();
        let civil = Civil::of(days * DAY);
        let week = date.iso_week_date();
        assert_eq!(
            time::midnight(date.year().into(), date.month().into(), date.day().into()),
            Some(days * DAY)
        );
        assert_eq!(
            (civil.year, civil.month, civil.day),
            (date.year().into(), date.month().into(), date.day().into())
        );
        assert_eq!(civil.iso_week(), (week.year().into(), week.week().into()));
    }
}
