//! Unmodified clients of the schema registry: Confluent's serializers for Python and JavaScript, franz-go's
//! `sr`, and Spring's client for Java, which only knows Avro. Vltava's own encoder and decoder take part
//! over HTTP.
//!
//! There is a topic for each format, which validates all records. `write` sends the order of
//! `tests/clients/schemas` to each, with the client's name as its id, and `read` prints the topic and the
//! JSON of every record. Confluent's clients also write an order whose schema is named in a header.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use vltava_security::setup::Setup;
use vltava_tests::harness::broker::Addresses;
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawClient, Tested, paths, process, requests, toolchain,
};

use super::library::{again, go, python};
use crate::suite::{BINARY, vltava};

const DEADLINE: Duration = Duration::from_mins(2);
const TOPICS: [&str; 3] = ["avro", "json", "protobuf"];
const WRITERS: [&str; 7] = ["go", "http", "java", "node", "node-header", "python", "python-header"];
const USER: &str = "shop";
const PASSWORD: &str = "pencil";

pub(super) fn serializers_read_each_other_on_three_secured_nodes() -> Tested {
    let keys = paths::fresh("keys")?;
    let authority = keys.path().join("ca.pem").display().to_string();
    let mut cluster = secured_cluster(keys.path())?;
    let files = paths::tests_crate().join("clients/schemas");
    let mut node = Command::new("node");
    node.arg(toolchain::node()?.join("schemas.js"));
    // Each uses another node than the one before it. The first registers descriptors, and Go texts.
    let clients = [
        ("python", python("schemas.py")?),
        ("node", node),
        ("go", go("franz")?),
        ("java", toolchain::java()?.command("Schemas")),
    ];
    let mut addresses = Vec::new();
    for node in 1..=cluster.len() {
        let broker = cluster.node(node);
        addresses
            .push([broker.listener("SASL_SSL")?, broker.listener("registry")?].map(String::from));
    }
    let run = |scene: &str, program: &Command, [kafka, registry]: &[String; 2]| -> Tested<String> {
        let mut command = again(program);
        command.args([scene, kafka, &format!("https://{registry}")]).arg(&files);
        command.env("CLIENT_LOGIN", format!("SCRAM-SHA-256 {USER} {PASSWORD} {authority}"));
        Ok(process::succeed(&mut command, b"", DEADLINE)?.stdout)
    };
    let http = cluster.node(1).http()?.to_owned();
    let curl = |path: &str, arguments: &[&str]| -> Tested<Value> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail-with-body", "--noproxy", "*", "--cacert", &authority]);
        curl.args(["--user", &format!("{USER}:{PASSWORD}"), &format!("https://{http}{path}")]);
        Ok(serde_json::from_str(&process::succeed(curl.args(arguments), b"", DEADLINE)?.stdout)?)
    };

    for ((_, program), addresses) in clients.iter().zip(addresses.iter().cycle()) {
        run("write", program, addresses)?;
    }
    let mut order: Value = serde_json::from_slice(&std::fs::read(files.join("order.json"))?)?;
    order["id"] = "http".into();
    let body = json!({ "value_schema_message": "shop.Order", "records": [{ "value": order }] });
    let mut by_http = Vec::new();
    for topic in TOPICS {
        let json = "content-type: application/json";
        curl(&format!("/topics/{topic}"), &["--header", json, "--data", &body.to_string()])?;
        let page = curl(&format!("/topics/{topic}/partitions/0/records"), &[])?;
        let records = page["records"].as_array().ok_or("no records")?;
        by_http.extend(records.iter().map(|it| format!("{topic} {}", it["value"]["data"])));
        // All clients have sent the same schema, in their own ways.
        if topic != "protobuf" {
            assert_eq!(curl(&format!("/subjects/{topic}-value/versions"), &[])?, json!([1]));
        }
    }

    check("http", &by_http.join("\n"), &order)?;
    for ((name, program), addresses) in clients.iter().zip(addresses.iter().cycle().skip(1)) {
        check(name, &run("read", program, addresses)?, &order)?;
    }
    Ok(())
}

/// Three nodes with TLS on all listeners of clients, the topics, and a user with only the permissions it
/// needs.
fn secured_cluster(keys: &Path) -> Tested<Cluster> {
    // Before the nodes start at the same time.
    Setup::prepare(keys)?;
    let addresses = [Addresses::choose()?, Addresses::choose()?, Addresses::choose()?];
    let cluster = Cluster::start_with(BINARY, addresses.len(), |options, node| {
        let options = options.secured_at(&addresses[node - 1], keys).set("http.ssl.enable", "true");
        let options = options.set("offsets.topic.num.partitions", "1");
        let options = options.set("group.initial.rebalance.delay.ms", "0");
        ["--http", "127.0.0.1:0", "--registry", "127.0.0.1:0"]
            .into_iter()
            .fold(options, BrokerOptions::argument)
    })?;
    let run = |bootstrap: &str, arguments: &str| {
        let mut command = vltava();
        command.args(arguments.split(' ')).args(["--bootstrap", bootstrap]);
        process::succeed(command.env("VLTAVA_PASSWORD", PASSWORD), b"", DEADLINE)
    };
    let first = &addresses[0].plain;
    run(first, &format!("user add {USER}"))?;
    let allow = |permission: &str| run(first, &format!("acl allow User:{USER} {permission}"));
    allow("read --group *")?;
    allow("read,write --subject shop/*")?;
    for topic in TOPICS {
        allow(&format!("read,write --topic {topic}"))?;
        allow(&format!("write --subject {topic}-value"))?;
    }
    let configs = [("confluent.value.schema.validation", "full")];
    for topic in TOPICS {
        let request = requests::create_topic_request(topic, 1, &configs);
        assert_eq!(RawClient::connect(first)?.call(7, &request)?.topics[0].error_code, 0);
    }
    // A node that knows the last topic also knows the user and the permissions.
    for Addresses { plain, .. } in &addresses {
        for topic in TOPICS {
            requests::await_elected(&mut RawClient::connect(plain)?, topic)?;
        }
    }
    Ok(cluster)
}

/// Checks that a reader has printed the order of every writer, once.
fn check(reader: &str, printed: &str, order: &Value) -> Tested {
    let mut read = Vec::new();
    for line in printed.lines() {
        let (topic, json) = line.split_once(' ').ok_or_else(|| format!("{reader}: {line}"))?;
        let mut value: Value =
            serde_json::from_str(json).map_err(|_| format!("{reader}: {line}"))?;
        let writer = std::mem::replace(&mut value["id"], order["id"].clone());
        assert_eq!(&value, order, "{reader} reads {topic} of {writer}");
        read.push(format!("{topic} {}", writer.as_str().unwrap_or_default()));
    }
    let pairs = TOPICS.iter().flat_map(|topic| WRITERS.map(|writer| (*topic, writer)));
    let expected = pairs.filter(|&(topic, writer)| {
        let has_java = reader == "java" || writer == "java";
        !has_java || (topic == "avro" && !writer.ends_with("-header"))
    });
    let expected: Vec<_> = expected.map(|(topic, writer)| format!("{topic} {writer}")).collect();
    read.sort_unstable();
    assert_eq!(read, expected, "{reader}");
    Ok(())
}
