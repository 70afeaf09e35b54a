//! The JSON scanner against `serde_json`, on random and mutated documents.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::value::RawValue;
use vltava_streams::Json;

fn string(random: &mut ChaCha8Rng) -> String {
    let parts = ["a", " !#", "[]{}:,", "¢ܜ\x7f", r#"\""#, r"\\", r"\n", r"\u0061", r"\ud83d\ude00"];
    let text: String =
        (0..random.random_range(0..6)).map(|_| *parts.choose(random).unwrap()).collect();
    format!("\"{text}\"")
}

fn document(random: &mut ChaCha8Rng, levels: u32) -> String {
    let space = *["", "", " ", "\r\n\t"].choose(random).unwrap();
    let members = 0..random.random_range(0..4);
    let value = match random.random_range(0..2 + 2 * levels) {
        0 => {
            (*["true", "false", "null", "0", "-120", "1.50e+3"].choose(random).unwrap()).to_owned()
        }
        1 => string(random),
        2 | 4 => {
            let items: Vec<_> = members.map(|_| document(random, levels - 1)).collect();
            format!("[{}{space}]", items.join(","))
        }
        _ => {
            let field =
                |_| format!("{space}{}{space}:{}", string(random), document(random, levels - 1));
            format!("{{{}{space}}}", members.map(field).collect::<Vec<_>>().join(","))
        }
    };
    format!("{space}{value}{space}")
}

fn assert_same(json: Json<'_>, expected: &RawValue) {
    let text = expected.get();
    assert_eq!(json.text(), text);
    assert_eq!(json.as_str().map(String::from), serde_json::from_str(text).ok(), "{text}");
    let items: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
    assert_eq!(json.items().count(), items.len(), "{text}");
    json.items().zip(items).for_each(|(item, expected)| assert_same(item, expected));
    let Ok(expected) = serde_json::from_str::<BTreeMap<String, &RawValue>>(text) else { return };
    let fields: BTreeMap<_, _> = json.fields().collect();
    assert!(fields.keys().eq(expected.keys()), "{text}");
    for (name, last) in fields {
        assert_same(last, expected[&name]);
        let first = json.fields().find(|it| it.0 == name).map(|it| it.1);
        assert_eq!(json.get(&name), first, "{text}");
    }
}

#[test]
fn documents_are_read_as_serde_json_reads_them() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..10_000 {
        let mut bytes = document(&mut random, 3).into_bytes();
        for _ in 0..random.random_range(0..3) {
            let at = random.random_range(0..=bytes.len());
            let end = bytes.len().min(at + random.random_range(0..2));
            let byte = *b"{}[]\",:\\ \n\0\x02\x1f019.eE+-utn\xc3".choose(&mut random).unwrap();
            bytes.splice(at..end, random.random_bool(0.7).then_some(byte));
        }
        match (Json::checked(&bytes), serde_json::from_slice::<&RawValue>(&bytes)) {
            (Ok(json), Ok(expected)) => {
                assert_same(json, expected);
                accepted += 1;
            }
            (Err(_), Err(_)) => {}
            results => panic!("{}: {results:?}", bytes.escape_ascii()),
        }
    }
    assert!((3000..7000).contains(&accepted), "{accepted}");
}

#[test]
fn lazy_json_has_the_members_before_its_first_error() {
    for invalid in ["012", "-01", "1.", "tru", "[1,]", r#""\u12""#] {
        let text = format!(r#"{{"a":1,"b":{invalid},"c":3}}"#);
        let json = Json::lazy(text.as_bytes()).unwrap();
        let found = ["a", "b", "c"].map(|name| json.get(name).map(Json::text));
        assert_eq!(found, [Some("1"), None, None], "{text}");
    }
}

#[test]
fn typed_value_is_decoded_up_to_127_levels() {
    let is_decoded = |levels: usize| {
        let text = format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
        Json::checked(text.as_bytes()).unwrap().parse::<serde_json::Value>().is_ok()
    };
    assert_eq!([127, 128].map(is_decoded), [true, false]);
}

#[test]
fn typed_number_is_the_nearest_floating_point_number() {
    for text in ["0.21291890726713458", "51.248178375505404"] {
        let number: f64 = Json::checked(text.as_bytes()).unwrap().parse().unwrap();
        assert_eq!(number.to_string(), text);
    }
}
