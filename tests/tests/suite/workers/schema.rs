//! Checks `docs/reference/workers.schema.json` against what a broker sends and accepts.

use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use serde_json::{Value, json};
use vltava_streams::contract::{Encoding, read_answer};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, http, now_ms, paths, process, requests,
    toolchain,
};

use super::{Example, create_worker};
use crate::suite::BINARY;

const DEADLINE: Duration = Duration::from_mins(1);

/// Responses for an item with one event, and whether they are valid.
const ITEMS: [(&str, bool); 20] = [
    (r#"{"results":[[]]}"#, true),
    (r#"{"results":[null],"state":null,"wake_at":null,"unknown":1}"#, true),
    (r#"{"results":[[{"value":1},{"value":null,"key":null}]],"state":{"a":[]},"wake_at":0}"#, true),
    (r#"{"results":[[{"value":{},"key":"k","headers":null}]]}"#, true),
    (r#"{"results":[[{"value":1,"headers":{"a":"b","c":null,"d":{"base64":"/w=="}}}]]}"#, true),
    (r#"{"results":[{"error":"why"}]}"#, true),
    ("null", false),
    ("{}", false),
    (r#"{"results":null}"#, false),
    (r#"{"results":[1]}"#, false),
    (r#"{"results":[{"value":1}]}"#, false),
    (r#"{"results":[{"error":1}]}"#, false),
    (r#"{"results":[[1]]}"#, false),
    (r#"{"results":[[{"key":"k"}]]}"#, false),
    (r#"{"results":[[{"value":1,"headers":[]}]]}"#, false),
    (r#"{"results":[[{"value":1,"headers":{"a":1}}]]}"#, false),
    (r#"{"results":[[{"value":1,"headers":{"a":{}}}]]}"#, false),
    (r#"{"results":[[]],"wake_at":-1}"#, false),
    (r#"{"results":[[]],"wake_at":1.5}"#, false),
    (r#"{"results":[[]],"wake_at":"soon"}"#, false),
];

pub(super) fn schema_and_runtime_accept_the_same_responses() -> Tested {
    let responses = ITEMS.map(|(item, _)| format!(r#"{{"items":[{item}]}}"#));
    let verdicts = validate("answer", &responses)?;
    for ((response, (_, is_valid)), verdict) in responses.into_iter().zip(ITEMS).zip(verdicts) {
        assert_eq!(verdict == "valid", is_valid, "{response}: {verdict}");
        let read =
            read_answer(&response.clone().into(), &[1], (Encoding::Json, Encoding::Json), true);
        assert_eq!(read.is_ok(), is_valid, "{response}: {read:?}");
    }
    Ok(())
}

/// Records a call with headers, and one with a state and a timer. The examples respond to the first.
pub(super) fn schema_accepts_real_calls_and_responses() -> Tested {
    let (sender, calls) = mpsc::channel();
    let url = http::serve(move |(_, body)| {
        let call: Value = serde_json::from_slice(&body).ok()?;
        let events = call["items"][0]["events"].as_array()?;
        let wake_at = events[0]["time"].as_i64().filter(|_| events[0]["timer"] != true);
        let results = vec![json!([]); events.len()];
        sender.send(call.to_string()).ok()?;
        let item = json!({ "state": { "seen": true }, "wake_at": wake_at, "results": results });
        Some((200, json!({ "items": [item] }).to_string()))
    })?;
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let (sql, client) = (Sql::at(broker.admin()), &mut RawClient::connect(broker.bootstrap())?);
    let input = requests::create_topic(client, "orders", 1, &[])?;
    let mut batch = RawBatch::of(2, now_ms());
    for (record, total) in batch.records.iter_mut().zip([json!(5), json!("many")]) {
        record.key = Some("ada".into());
        record.value = Some(json!({ "total": total }).to_string().into());
        let headers = [("text", Some(vec![b'a'])), ("bytes", Some(vec![0xff])), ("null", None)];
        record.headers = headers.map(|(name, value)| (name.to_owned(), value)).into();
    }
    assert_eq!(requests::produce(client, &input, batch.encode())?.error_code, 0);
    create_worker(&sql, "recorder", &url)?;
    sql.run(&format!(
        "CREATE PIPELINE recorded AS INSERT INTO results SELECT * FROM WORKER(recorder, \"{input}\", _key)"
    ))?;

    let mut seen = vec![calls.recv_timeout(DEADLINE)?];
    while !seen.iter().any(|call| call.contains(r#""timer":true"#)) {
        seen.push(calls.recv_timeout(DEADLINE)?);
    }
    assert!(seen[0].contains(r#"{"base64":"/w=="}"#), "{}", seen[0]);
    assert_eq!(validate("call", &seen)?, vec!["valid"; seen.len()], "{seen:?}");
    assert_ne!(validate("call", &[seen[0].replace("\"id\"", "\"name\"")])?, ["valid"]);

    let mut responses = Vec::new();
    for example in Example::start_all(None)? {
        responses
            .push(http::request(&example.address(), "POST /", &[], &seen[0])?.json()?.to_string());
    }
    assert_eq!(validate("answer", &responses)?, ["valid"; 4], "{responses:?}");
    Ok(())
}

/// For each document, `valid`, or why it does not match a definition of the schema.
fn validate(definition: &str, documents: &[String]) -> Tested<Vec<String>> {
    let mut command = Command::new(toolchain::python()?);
    command.current_dir(paths::tests_crate());
    command.args([
        "clients/python/check_schema.py",
        "../docs/reference/workers.schema.json",
        definition,
    ]);
    let output = process::succeed(&mut command, documents.join("\n").as_bytes(), DEADLINE)?;
    let verdicts: Vec<_> = output.stdout.lines().map(str::to_owned).collect();
    assert_eq!(verdicts.len(), documents.len());
    Ok(verdicts)
}
