//! Tests of calls and responses.

use bytes::Bytes;
use vltava_protocol::record::record::Header;

use super::*;
use crate::format::any_format::format;
use crate::format::{lazy_json, nullable, raw};

const JSON: Encodings = (Encoding::Text, Encoding::Json);

fn event(value: &[u8]) -> CallEvent<'_> {
    let time = Timestamp(7);
    let headers = Headers::default();
    CallEvent { id: "e", time, value: Some(value), headers, is_timer: false }
}

fn read(response: &str, counts: &[usize]) -> Result<Vec<ItemAnswer>, InvalidAnswer> {
    read_answer(&Bytes::from(response.to_owned()), counts, JSON, true)
}

#[test]
fn call_has_items_with_their_events() {
    let header = |key: &'static str, value| Header { key: key.as_bytes(), value };
    let all = [("a", Some(&b"1"[..])), ("b", None), ("a", Some(b"\"")), ("c", Some(&[255]))];
    let mut bytes = Vec::new();
    let headers = Headers::write(&all.map(|(key, value)| header(key, value)), &mut bytes);
    let mut call = CallWriter::new("shop", "spent", JSON);
    let item = CallItem { key: Some(b"k"), state: Some(b"1.10"), wake_at: Some(Timestamp(9)) };
    assert!(call.add(Some(&item), &CallEvent { value: None, is_timer: true, ..event(b"") }));
    assert!(call.add(None, &CallEvent { headers, ..event(b"12345678901234567890123") }));
    assert!(call.add(Some(&CallItem::default()), &event(b"{}")));
    let (request, counts) = call.finish().unwrap();
    let expected = concat!(
        r#"{"v":1,"pipeline":"shop","step":"spent","items":["#,
        r#"{"key":"k","state":1.10,"wake_at":9,"events":["#,
        r#"{"id":"e","time":7,"timer":true,"value":null,"headers":{}},"#,
        r#"{"id":"e","time":7,"value":12345678901234567890123,"#,
        r#""headers":{"a":"\"","b":null,"c":{"base64":"/w=="}}}]},"#,
        r#"{"key":null,"state":null,"wake_at":null,"events":["#,
        r#"{"id":"e","time":7,"value":{},"headers":{}}]}]}"#,
    );
    assert_eq!((&request.body[..], counts), (expected.as_bytes(), vec![2, 1]));
    assert!(CallWriter::new("shop", "spent", JSON).finish().is_none());
}

#[test]
fn call_is_limited_but_takes_any_first_event() {
    for (bytes, expected) in [(1, CALL_EVENTS_MAX), (400_000, 2), (CALL_BYTES_MAX, 1)] {
        let value = vec![b'1'; bytes];
        let mut call = CallWriter::new("p", "s", JSON);
        while call.add(Some(&CallItem::default()), &event(&value)) {}
        let (request, counts) = call.finish().unwrap();
        assert_eq!(counts.len(), expected);
        assert!(Json::checked(&request.body).is_ok() || bytes > 1);
        assert!(request.body.ends_with(br#""headers":{}}]}]}"#));
    }
}

#[test]
fn each_encoding_reads_what_it_writes() {
    let table = [
        (Encoding::of(nullable(lazy_json())), &b"[1.50]"[..], "[1.50]"),
        (Encoding::of(format("utf8")), "ž\n".as_bytes(), r#""ž\n""#),
        (Encoding::of(int32()), &[255; 4], "-1"),
        (Encoding::of(int64()), &i64::MAX.to_be_bytes(), "9223372036854775807"),
        (Encoding::of(raw()), &[0, 255], r#""AP8=""#),
    ];
    for (encoding, bytes, text) in table {
        let mut written = Vec::new();
        encoding.write(Some(bytes), &mut written);
        assert_eq!((encoding.check(Some(bytes)), &written[..]), (Ok(()), text.as_bytes()));
        let response = format!(r#"{{"items":[{{"results":[[{{"value": {text} }}]]}}]}}"#);
        let items = read_answer(&response.into(), &[1], (encoding, encoding), false).unwrap();
        assert_eq!(items[0].results[0].as_ref().unwrap()[0].value.as_deref(), Some(bytes));
    }
}

#[test]
fn response_distinguishes_absent_from_null() {
    let response = r#"{"more":1,"items":[
        {"state":{"n":1.0},"wake_at":5,"results":[null,{"error":"no\nway"}]},
        {"state":null,"results":[[
            {"value":null,"key":null,"headers":{"a":"b","c":null,"d":{"base64":"/w=="}}},
            {"value":2,"key":"k","headers":null}]]}]}"#;
    let headers = [("a", Some(&b"b"[..])), ("c", None), ("d", Some(&[255]))];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.map(Bytes::copy_from_slice)));
    let outputs = vec![
        Output { key: Update::Delete, value: None, headers: Some(headers.into()) },
        Output { key: Update::Set("k".into()), value: Some("2".into()), headers: None },
    ];
    let expected = [
        ItemAnswer {
            state: Update::Set(br#"{"n":1.0}"#.into()),
            wake_at: Update::Set(Timestamp(5)),
            results: vec![Ok(Vec::new()), Err("no way".to_owned())],
        },
        ItemAnswer { state: Update::Delete, wake_at: Update::Keep, results: vec![Ok(outputs)] },
    ];
    assert_eq!(read(response, &[2, 1]).unwrap(), expected);
}

#[test]
fn invalid_response_is_quoted_with_its_place() {
    let item = |item: &str| format!(r#"{{"items":[{item}]}}"#);
    let large = format!(r#"{{"results":[[]],"state":"{}"}}"#, "x".repeat(STATE_BYTES_MAX));
    let many = format!(r#"{{"results":[[{}1]]}}"#, r#"{"value":0},"#.repeat(ANSWER_OUTPUTS_MAX));
    let deep = "[".repeat(100_000);
    for (response, expected) in [
        (String::new(), "the body is not JSON (EOF"),
        ("<html>\x1b".to_owned(), "line 1 column 1): `<html> `"),
        (item(&deep), "the body is not JSON"),
        ("[]".to_owned(), "the body is not an object: `[]`"),
        ("{}".to_owned(), "the body has no \"items\""),
        (item(""), "items has the length 0, but the call needs 1: `[]`"),
        (item(r#"{"results":[[],[]]}"#), "items[0].results has the length 2, but the call needs 1"),
        (item(r#"{"results":[{"value":1}]}"#), "items[0].results[0] is neither a list of outputs"),
        (item(r#"{"results":[[7]]}"#), "items[0].results[0][0] is not an object: `7`"),
        (item(r#"{"results":[[{"val":7}]]}"#), "items[0].results[0][0] has no \"value\""),
        (item(r#"{"results":[[{"value":7,"key":7}]]}"#), "[0][0].key is not a string: `7`"),
        (item(r#"{"results":[[]],"wake_at":-1}"#), "items[0].wake_at is not whole milliseconds"),
        (item(&large), "items[0].state exceeds 1048576 bytes"),
        (item(&many), "items[0].results[0][100000] exceeds the 100000 outputs"),
    ] {
        let error = read(&response, &[1]).unwrap_err().to_string();
        assert!(error.contains(expected) && error.len() < 300, "{error}");
    }
    let stateful = item(r#"{"state":1,"results":[[]]}"#).into();
    let error = read_answer(&stateful, &[1], JSON, false).unwrap_err();
    assert_eq!(error.place, "items[0].state");
}

#[test]
fn push_has_the_value_as_its_body() {
    let request = push_request(("shop", "crm"), JSON, Some("a ž".as_bytes()), &event(b"{}"));
    assert_eq!((request.id.as_str(), &request.body[..]), ("e", &b"{}"[..]));
    assert!(request.headers.contains(&("vltava-key", "a%20%C5%BE".to_owned())));
    let numbers = (Encoding::Int32, Encoding::Int32);
    let tombstone = event(b"");
    let tombstone = CallEvent { value: None, ..tombstone };
    let request = push_request(("shop", "crm"), numbers, Some(&[0, 0, 1, 0]), &tombstone);
    let last = [("vltava-key", "256".to_owned()), ("vltava-tombstone", "true".to_owned())];
    assert!(request.body.is_empty() && request.headers.ends_with(&last));
}
