//! Writes a record from the console, and the same one with the command of its preview.

use serde_json::{Value, json};
use vltava_metadata::shell::word;
use vltava_tests::harness::{RawClient, RawRecord, Tested, batch, requests};

use super::super::{Console, run_command};

const KIND: &str = "produce-record";
const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;
const NOTED: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
    {"name":"note","type":"string","default":""}]}"#;
const HOSTILE: &str = "-<b>'\"$(false)\n\u{202e}\\ ř";

fn create(console: &Console, configs: &[(&str, &str)]) -> Tested<String> {
    let client = &mut RawClient::connect(console.broker.bootstrap())?;
    let topic = requests::create_topic(client, "orders", 3, configs)?;
    requests::await_leaders(client, &topic, 3)?;
    Ok(topic)
}

fn fetch(console: &Console, topic: &str, partition: i32) -> Tested<Vec<RawRecord>> {
    let mut request = requests::fetch_request(topic, 0);
    request.topics[0].partitions[0].partition = partition;
    let fetched =
        requests::fetch_with(&mut RawClient::connect(console.broker.bootstrap())?, &request)?;
    let batches = batch::split(&fetched.records.unwrap_or_default())?;
    Ok(batches.iter().map(batch::FetchedBatch::records).collect::<Tested<Vec<_>>>()?.concat())
}

fn with_topic(topic: &str, mut change: Value) -> Value {
    change["topic"] = topic.into();
    change
}

pub(super) fn produced_record_equals_that_of_its_command(console: &Console) -> Tested {
    let (plain, typed) = (create(console, &[])?, create(console, &[])?);
    for (side, schema) in [("key", r#""string""#), ("value", ORDER), ("value", NOTED)] {
        console.vltava(&format!(
            "schema register {typed}-{side} - --type avro <<< {}",
            word(schema)
        ))?;
    }
    let guest =
        console.guest(&[&format!("write --topic {plain}"), &format!("write --topic {typed}")])?;
    let headers = [format!("h={HOSTILE}"), "h=".to_owned()];
    for (topic, change, value) in [
        (
            &plain,
            json!({ "key": HOSTILE, "value": HOSTILE, "headers": headers }),
            Some(HOSTILE.as_bytes()),
        ),
        (&plain, json!({ "value": "", "partition": 2 }), Some(&b""[..])),
        (&plain, json!({ "key": "k", "tombstone": true }), None),
        (&typed, json!({ "key": "k", "value": r#"{"id":7,"note":"n"}"# }), Some(&b"\x0e\x02n"[..])),
        (&typed, json!({ "key": "k", "value": "{\"id\":\n8}", "version": 1 }), Some(&b"\x10"[..])),
        (&typed, json!({ "key": "k", "value": "text", "raw": true }), Some(&b"text"[..])),
        (&typed, json!({ "key": "k", "tombstone": true }), None),
    ] {
        let read = || (0..3).map(|index| fetch(console, topic, index)).collect::<Tested<Vec<_>>>();
        let before = read()?;
        let change = with_topic(topic, change);
        run_command(&guest.apply(KIND, &change)?)?;
        let after = read()?;
        let new = after.iter().zip(&before).map(|(after, before)| &after[before.len()..]);
        let new: Vec<_> = new.filter(|records| !records.is_empty()).collect();
        let [[own, twin]] = &new[..] else { return Err(format!("{change}: {new:?}").into()) };
        assert_eq!(own, twin, "{change}");
        assert_eq!(own.headers.len(), change["headers"].as_array().map_or(0, Vec::len));
        let prefix = if *topic == typed && change["raw"] != true { 5 } else { 0 };
        assert_eq!(own.value.as_ref().map(|it| &it[prefix..]), value, "{change}");
    }
    let event = console.event(&guest, "record.produce", &format!("topic:{plain}"))?;
    let details: Vec<_> = event.details.keys().collect();
    assert_eq!(details, ["offset", "partition", "tombstone"], "and nothing of the content");
    // The value is found by a number that only its JSON has.
    let found = console.admin()?.get(&format!("topics/{typed}/records?text=%22id%22:8&limit=1"))?;
    let record = &found["records"][0];
    assert_eq!((&record["key"], &record["value"]), (&json!("\"k\""), &json!(r#"{"id":8}"#)));
    assert_eq!(
        (&record["value_schema"]["version"], &record["stored_value"]["hex"]),
        (&json!(1), &Value::Null)
    );
    Ok(())
}

pub(super) fn invalid_record_is_rejected_at_its_field(console: &Console) -> Tested {
    let topic = create(console, &[("cleanup.policy", "compact"), ("max.message.bytes", "1000")])?;
    console.vltava(&format!("schema register {topic}-value - --type avro <<< {}", word(ORDER)))?;
    let admin = console.admin()?;
    let order = r#"{"id":1}"#;
    for (change, field) in [
        (json!({ "value": order }), "key"),
        (json!({ "key": "k" }), "value"),
        (json!({ "key": "k", "value": order, "tombstone": true }), "value"),
        (json!({ "key": "k", "value": r#"{"id":"x"}"# }), "value"),
        (json!({ "key": "k", "value": "x".repeat(1_000), "raw": true }), "value"),
        (json!({ "key": "k\0", "value": order }), "key"),
        (json!({ "key": "k", "value": order, "partition": 3 }), "partition"),
        (json!({ "key": "k", "value": order, "headers": ["h"] }), "headers"),
        (json!({ "key": "k", "value": order, "version": 2 }), "version"),
        (json!({ "key": "k", "value": order, "subject": "none" }), "subject"),
    ] {
        let change = with_topic(&topic, change);
        assert_eq!(admin.rejection(KIND, &change)?, (400, field.to_owned()), "{change}");
    }
    let tombstone = json!({ "topic": topic, "key": "k", "tombstone": true });
    assert_eq!(admin.preview(KIND, &tombstone)?["confirm_name"], topic);
    let reader = console.guest(&[&format!("read --topic {topic}")])?;
    assert_eq!(reader.rejection(KIND, &tombstone)?.0, 403);
    assert_eq!(admin.rejection(KIND, &with_topic("_schemas", tombstone))?.0, 403);

    // A version that is registered after the preview would change the record.
    let change = json!({ "topic": topic, "key": "k", "value": order });
    let token = admin.preview(KIND, &change)?["token"].clone();
    console.vltava(&format!("schema register {topic}-value - --type avro <<< {}", word(NOTED)))?;
    assert_eq!(admin.post(KIND, &json!({ "change": change, "token": token }))?.status, 409);
    assert_eq!(admin.get(&format!("topics/{topic}/records"))?["records"], json!([]));
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "it writes a file of keys")]
pub(super) fn sealed_topic_gets_no_plain_record() -> Tested {
    let keys = tempfile::NamedTempFile::new()?;
    std::fs::write(&keys, format!("1={}=\n", "A".repeat(43)))?;
    let console = Console::start_with(|options| {
        options
            .argument("--http-sealed=cards")
            .argument(&format!("--http-keys={}", keys.path().display()))
    })?;
    console.vltava("topic create cards")?;
    let rejection =
        console.admin()?.rejection(KIND, &json!({ "topic": "cards", "value": "4111" }))?;
    assert_eq!(rejection, (400, "value".to_owned()));
    Ok(())
}
