//! Moving a registry: by its topic, and over HTTP.

use serde_json::{Value, json};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Tested, eventually, http, now_ms, requests,
};

use super::{fails, json_of, ok, record};
use crate::suite::BINARY;

const TOPIC: &str = "_schemas";
const RECORDS: &str = include_str!("confluent.txt");

fn start() -> Tested<Broker> {
    Broker::start(BrokerOptions::new(BINARY).argument("--http").argument("127.0.0.1:0"))
}

/// Writes lines like those of [`RECORDS`], as another registry would. Returns the error code.
fn write(broker: &Broker, lines: &str) -> Tested<i16> {
    let mut batch = BatchBuilder::new(Codec::None, None);
    for line in lines.lines().filter(|line| !line.starts_with('#')) {
        let (key, value) = line.split_once(' ').map_or((line, None), |it| (it.0, Some(it.1)));
        batch.append(Timestamp(now_ms()), Some(key.as_bytes()), value.map(str::as_bytes), &[]);
    }
    let mut client = RawClient::connect(broker.bootstrap())?;
    let batch = batch.build(&BatchFields::default())?;
    requests::await_leaders(&mut client, TOPIC, 1)?;
    Ok(requests::produce(&mut client, TOPIC, batch)?.error_code)
}

/// A broker that follows a registry which has written [`RECORDS`].
fn following() -> Tested<Broker> {
    let broker = start()?;
    ok(&broker, "schema follow", "")?;
    ok(&broker, "topic create _schemas --config cleanup.policy=compact", "")?;
    assert_eq!(write(&broker, RECORDS)?, 0);
    let expected = json!([
        [":.eu:names-value", 1, 22, false],
        ["bills-value", 1, 23, false],
        ["money", 7, 500, false],
        ["old/one", 1, 24, true],
        ["orders-value", 2, 22, false],
    ]);
    eventually("the registry has read its topic", || {
        let listed = json_of(&broker, "schema list --deleted")?;
        let row = |it: &Value| json!([it["subject"], it["version"], it["id"], it["deleted"]]);
        Ok(listed.as_array().into_iter().flatten().map(row).collect::<Value>() == expected)
    })?;
    Ok(broker)
}

/// All that the HTTP API shows of a registry, except for times.
fn content(broker: &Broker) -> Tested<Vec<Value>> {
    let get = |path: &str| {
        let headers = [("confluent-accept-unknown-properties", "true")];
        http::request(broker.http()?, &format!("GET {path}"), &headers, "")?.json()
    };
    let mut all = vec![get("/config")?];
    for mut version in
        serde_json::from_value::<Vec<Value>>(get("/schemas?deleted=true&subjectPrefix=:*:")?)?
    {
        let subject = version["subject"].as_str().ok_or("no subject")?.replace('/', "%2F");
        version["ts"] = Value::Null;
        all.extend([
            version,
            get(&format!("/config/{subject}"))?,
            get(&format!("/mode/{subject}"))?,
        ]);
    }
    Ok(all)
}

pub(super) fn import_copies_all_or_nothing() -> Tested {
    let (source, target) = (&following()?, &start()?);
    let import = format!("schema import http://{}", source.http()?);
    let counts = |arguments: &str| -> Tested<Value> {
        let done = json_of(target, &format!("{import}{arguments}"))?;
        Ok(json!([done["subjects"], done["new"], done["deleted"]]))
    };
    assert_eq!(counts(" --dry-run")?, json!([5, 6, 2]));
    assert_eq!(counts(" --subjects bills-*")?, json!([2, 2, 0]), "with what it refers to");
    // As after an import that was interrupted.
    ok(target, "schema mode bills-value --set import --force", "")?;
    assert_eq!(counts("")?, json!([5, 4, 2]));
    assert_eq!(counts("")?, json!([5, 0, 0]));
    assert_eq!(content(target)?, content(source)?);

    // Both registries give the next id to a schema of their own.
    let register = "schema register new - --type avro";
    assert_eq!(ok(target, register, r#""int""#)?, "new v1 has the schema, with id 501\n");
    let schema = |subject: &str, id: u32| {
        let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1 });
        format!(
            "{key} {}\n",
            json!({ "subject": subject, "version": 1, "id": id, "schema": "\"long\"" })
        )
    };
    assert_eq!(write(source, &(schema("early", 600) + &schema("late", 501)))?, 0);
    eventually("the source has them", || Ok(ok(source, "schema list", "")?.contains("late")))?;
    let before = content(target)?;
    fails(target, &import, "", "late v1 has the id 501, which here is another schema: new v1")?;
    assert_eq!(content(target)?, before);
    Ok(())
}

pub(super) fn registry_migrates_in_with_the_mirror_and_back() -> Tested {
    let (source, target) = (&following()?, &start()?);
    let bill = r#"{"total":{"cents":5}}"#;
    ok(source, "produce bills", bill)?;
    let read = "consume bills --from-beginning --max 1";
    let mirror = format!("mirror --from {} --topics bills --until-in-sync", source.bootstrap());
    fails(target, &mirror, "", "leads. Run `vltava schema follow`")?;
    ok(target, "schema follow", "")?;
    fails(target, "schema lead", "", "ids could be assigned twice")?;
    ok(target, &mirror, "")?;
    let expected = content(source)?;
    eventually("the target has the schemas", || Ok(content(target)? == expected))?;
    assert_eq!(ok(target, read, "")?.trim(), bill);

    let register = "schema register orders-value - --type avro";
    let schema = record("c", "int");
    fails(target, register, &schema, "follow")?;
    ok(target, "schema lead", "")?;
    assert_ne!(write(target, RECORDS)?, 0, "only the registry writes its topic");
    assert_eq!(ok(target, register, &schema)?, "orders-value v3 has the schema, with id 502\n");

    let next = &start()?;
    ok(target, "schema follow", "")?;
    ok(next, "schema follow", "")?;
    ok(target, &format!("mirror --to {} --topics bills --until-in-sync", next.bootstrap()), "")?;
    let expected = content(target)?;
    eventually("the next cluster has the schemas", || Ok(content(next)? == expected))?;
    assert_eq!(ok(next, read, "")?.trim(), bill);
    Ok(())
}
