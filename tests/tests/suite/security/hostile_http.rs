//! Hostile requests to every HTTP route, by a user with no permission or with one.
//!
//! Each part of a request is in turn long, deeply nested, and full of control characters. No response may be
//! a server error, be much larger than its request, or contain what the user may not see. A foreign web
//! page gets the same rejection from every route.

use std::path::Path;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};
use serde_json::json;
use vltava_client::http::percent_encoded;
use vltava_tests::harness::http::request;
use vltava_tests::harness::{
    Broker, RawBatch, RawClient, Suite, Tested, eventually, now_ms, paths, requests,
};

use super::pages::Listener::{self, Admin, Rest};
use super::pages::{basic, covers};
use super::permissions::{ALTER, CLUSTER, DESCRIBE, GROUP, READ, Rules, TOPIC, WRITE};
use super::{PASSWORD, new_user, secured_broker, text};

mod load;

pub(super) fn add(suite: &mut Suite) {
    suite
        .add(load::http_floods_stay_within_memory_and_block_no_other_user)
        .extended()
        .takes(15, 150);
    suite.add(every_http_route_has_hostile_requests).takes(10, 80);
    suite.add(hostile_http_requests_get_small_responses_without_secrets).takes(10, 80);
    suite.add(every_http_route_rejects_foreign_web_pages).takes(10, 80);
}

/// A listener, a method and a route, the parameters of its query, and a body with `?` for any JSON value.
type Route = (Listener, &'static str, &'static str, &'static str);

const RECORDS: &str = r#"{"records":[{"key":?,"value":?}]}"#;
const USER_CHANGE: &str = r#"{"change":{"name":?,"password":"a"}}"#;
const QUOTA_CHANGE: &str =
    r#"{"change":{"entity":{"user":{"exact":?}},"key":"request_percentage","value":"1"}}"#;
const RESTORE: &str = r#"{"url":?,"at":"Newest","topics":[?],"accepts_incomplete":true}"#;
const ROUTES: &[Route] = &[
    (Admin, "GET /health", "", ""),
    (Admin, "GET /ready", "", ""),
    (Admin, "GET /metrics", "", ""),
    (Admin, "GET /groups/{name}", "", ""),
    (Admin, "GET /pipelines", "", ""),
    (Admin, "GET /pipelines/{name}", "", ""),
    (Admin, "GET /pipelines/{name}/explain", "as=text", ""),
    (Admin, "GET /pipelines/{name}/stores/{store}", "from=a&to=b", ""),
    (Admin, "GET /pipelines/{name}/stores/{store}/{key}", "at=0", ""),
    (Admin, "POST /pipelines/{name}/finish", "until=0", "?"),
    (Admin, "POST /pipelines/{name}/forget/{store}", "", "?"),
    (Admin, "POST /pipelines/{name}/pause", "", "?"),
    (Admin, "POST /pipelines/{name}/reset", "start=0", "?"),
    (Admin, "POST /pipelines/{name}/resume", "", "?"),
    (Admin, "POST /pipelines/{name}/skip/{id}", "", "?"),
    (Admin, "GET /workers", "", ""),
    (Admin, "GET /workers/{name}", "", ""),
    (Admin, "POST /workers/{name}", "", r#"{"url":?}"#),
    (Admin, "POST /workers/{name}", "", r#"{"url":"http://127.0.0.1:1","users":[?]}"#),
    (Admin, "POST /workers/{name}", "", r#"{"url":"http://127.0.0.1:1","timeout_ms":?}"#),
    (Admin, "POST /workers/{name}", "", r"{?:1}"),
    (Admin, "POST /workers/{name}/delete", "force=true", "?"),
    (Admin, "POST /backup", "", r#"{"Submit":?}"#),
    (Admin, "POST /backup", "", r#"{"Poll":{"handle":1,"number":1,?:1}}"#),
    (Admin, "POST /backup/expire", "", r#"{"before":?,"accepted":null}"#),
    (Admin, "POST /backup/expire", "", r#"{"before":0,"accepted":?}"#),
    (Admin, "GET /restore", "", ""),
    (Admin, "GET /restore/copy", "", ""),
    (Admin, "POST /restore/plan", "", RESTORE),
    (Admin, "POST /restore/start", "", RESTORE),
    (Admin, "POST /restore/finish", "", "?"),
    (Admin, "POST /store/loss", "", r#"{"topic":?,"partition":0,"step":{"Accept":[0,9]}}"#),
    (Admin, "POST /store/loss", "", r#"{"topic":"a","partition":?,"step":{"Plan":null}}"#),
    (Admin, "POST /store/missing", "", "?"),
    (Admin, "POST /sql", "", r#"{"sql":?}"#),
    (Admin, "POST /sql", "", r#"{"sql":"SHOW TOPICS; SHOW PIPELINES",?:1}"#),
    (Admin, "POST /sql", "", r#"{"sql":"SHOW TOPICS; SHOW PIPELINES; DESCRIBE \"{topic}\""}"#),
    (Admin, "POST /sql", "", r#"{"sql":"SELECT a FROM \"{topic}\"","dry_run":true}"#),
    (Admin, "POST /sql", "", r#"{"sql":"CREATE TABLE t WITH (topic = '{topic}')"}"#),
    (Admin, "POST /sql", "", r#"{"sql":"DROP TABLE \"{near topic}\""}"#),
    (
        Admin,
        "POST /sql",
        "",
        r#"{"sql":"CREATE TABLE \"{topic}\"; DESCRIBE \"{topic}\"","dry_run":true}"#,
    ),
    // A suggestion must not reveal a topic.
    (Admin, "POST /sql", "", r#"{"sql":"SELECT * FROM \"{near topic}\""}"#),
    (Admin, "POST /sql", "", r#"{"sql":"FLUSH; FLUSH \"{near topic}\""}"#),
    (Admin, "POST /sql", "", r#"{"sql":"REFRESH MATERIALIZED VIEW \"{near topic}\""}"#),
    (Admin, "POST /sql", "", r#"{"sql":"SHOW CREATE VIEW \"{near topic}\""}"#),
    (Admin, "POST /sql", "", r#"{"sql":"CREATE VIEW v AS SELECT * FROM \"{near topic}\""}"#),
    (Admin, "POST /sql", "", r#"{"sql":"ALTER VIEW \"{near topic}\" RENAME TO v"}"#),
    (Admin, "POST /sql", "", r#"{"sql":"DROP MATERIALIZED VIEW \"{near topic}\" CASCADE"}"#),
    (Admin, "POST /sql", "", r#"{"sql":"DROP PIPELINE a","confirmed":{"statement":0,"token":?}}"#),
    (Admin, "GET /console/api/charts", "kind=topic&name={topic}&range=&from=&to=", ""),
    (Admin, "GET /console/api/charts", "kind=group&name=a", ""),
    (Admin, "GET /console/api/clients", "q=&sort=user&desc=true&offset=0&limit=9", ""),
    (Admin, "GET /console/api/alerts", "tab=&q=&limit=9", ""),
    (Admin, "POST /console/api/changes/mute", "", r#"{"change":{"kind":"group","name":?}}"#),
    (Admin, "POST /console/api/changes/unmute", "", r#"{"change":{"rule":?}}"#),
    (Admin, "GET /console/api/cluster", "", ""),
    (Admin, "GET /console/api/flow", "", ""),
    (Admin, "GET /console/api/groups", "q=&limit=9", ""),
    (Admin, "GET /console/api/groups/{name}", "list=offsets&q=&sort=&offset=0", ""),
    (Admin, "GET /console/api/groups/{name}", "list=members", ""),
    (Admin, "GET /console/api/groups/{name}/reset", "to=time&time=&topic={topic}&partitions=0", ""),
    (Admin, "GET /console/api/transactions", "q=&open=true&limit=9", ""),
    (Admin, "GET /console/api/transactions/{name}", "q=", ""),
    (Admin, "POST /console/api/changes/delete-group", "", r#"{"change":{"group":?}}"#),
    (Admin, "POST /console/api/changes/redrive", "", r#"{"change":{"group":?,"partitions":?}}"#),
    (
        Admin,
        "POST /console/api/changes/reset-offsets",
        "",
        r#"{"change":{"group":?,"is_queue":false,"form":{"to":?},"offsets":[]}}"#,
    ),
    (
        Admin,
        "POST /console/api/changes/abort-transaction",
        "",
        r#"{"change":{"id":?,"started_ms":0}}"#,
    ),
    (Admin, "GET /console/api/history", "range=&from=&to=", ""),
    (Admin, "GET /console/api/names", "q=&limit=9", ""),
    (Admin, "GET /console/api/overview", "all=true", ""),
    (Admin, "GET /console/api/pipelines", "", ""),
    (Admin, "GET /console/api/pipelines/{name}", "", ""),
    (Admin, "GET /console/api/record", "topic={topic}&partition=0&offset=0", ""),
    (Admin, "GET /console/api/schema", "subject={subject}&version=1&against=1", ""),
    (Admin, "GET /console/api/schemas", "q=&sort=&limit=9", ""),
    (Admin, "GET /console/api/search", "text=&key=&header=&topic=&limit=1&bytes=99", ""),
    (Admin, "GET /console/api/topics/{name}/records", "partition=&follow=&text=&limit=9", ""),
    (Admin, "GET /console/api/topics/{name}/records/abilities", "", ""),
    (Admin, "GET /console/api/topics/{name}/records/{partition}/{offset}", "", ""),
    (Admin, "POST /console/api/changes/delete-schema", "", r#"{"change":{"subject":?}}"#),
    (
        Admin,
        "POST /console/api/changes/produce-record",
        "",
        r#"{"change":{"topic":"{topic}","value":?,"headers":["a=b"]}}"#,
    ),
    (Admin, "POST /console/api/changes/produce-record", "", r#"{"change":{"topic":?}}"#),
    (
        Admin,
        "POST /console/api/changes/register-schema",
        "",
        r#"{"change":{"subject":?,"format":"AVRO","schema":?}}"#,
    ),
    (Admin, "POST /console/api/changes/set-compatibility", "", r#"{"change":{"subject":?}}"#),
    (Admin, "GET /console/api/topics", "q=&sort=&offset=0&limit=9&internal=true", ""),
    (Admin, "GET /console/api/topics/{name}", "sort=&offset=0", ""),
    (Admin, "GET /console/api/settings/{kind}/{name}", "", ""),
    (Admin, "POST /console/api/changes/create-topic", "", r#"{"change":{"name":?}}"#),
    (Admin, "POST /console/api/changes/delete-topic", "", r#"{"change":{"topic":?}}"#),
    (
        Admin,
        "POST /console/api/changes/add-partitions",
        "",
        r#"{"change":{"topic":?,"partitions":2}}"#,
    ),
    (
        Admin,
        "POST /console/api/changes/change-setting",
        "",
        r#"{"change":{"kind":"topic","name":"{topic}","key":?,"value":?}}"#,
    ),
    (
        Admin,
        "POST /console/api/changes/action",
        "",
        r#"{"change":{"do":"pause-pipeline","pipeline":?}}"#,
    ),
    (Admin, "GET /console/api/users", "q=&sort=&limit=9", ""),
    (Admin, "POST /console/api/changes/create-user", "", USER_CHANGE),
    (Admin, "POST /console/api/changes/set-password", "", USER_CHANGE),
    (Admin, "POST /console/api/changes/delete-user", "", USER_CHANGE),
    (Admin, "GET /console/api/acls", "q=&user=&resource=&name=&sort=&limit=9", ""),
    (Admin, "POST /console/api/changes/create-acls", "", r#"{"change":{"permission":?}}"#),
    (Admin, "POST /console/api/changes/delete-acl", "", r#"{"change":{"rule":{?:?}}}"#),
    (Admin, "GET /console/api/quotas", "q=&sort=&limit=9", ""),
    (Admin, "POST /console/api/changes/set-quota", "", QUOTA_CHANGE),
    (Admin, "POST /console/api/changes/delete-quota", "", QUOTA_CHANGE),
    // A wrong password would delay the response.
    (Admin, "POST /console/api/login", "", r#"{"user":?}"#),
    (Rest, "GET /openapi.json", "", ""),
    (Rest, "GET /topics", "", ""),
    (Rest, "GET /topics/{topic}", "", ""),
    (Rest, "GET /topics/{topic}/partitions/{partition}/records", "offset=0&limit=1&wait_ms=0", ""),
    (Rest, "GET /v3/clusters", "", ""),
    (Rest, "POST /topics/{topic}", "", RECORDS),
    (Rest, "POST /topics/{topic}/partitions/{partition}", "", RECORDS),
    (Rest, "POST /v3/clusters/{cluster}/topics/{topic}/records", "", r#"{"value":{"data":?}}"#),
    (
        Rest,
        "POST /v3/clusters/{cluster}/topics/{topic}/records",
        "",
        r#"{"key":{"schema":?,"data":1}}"#,
    ),
    (
        Rest,
        "POST /v3/clusters/{cluster}/topics/{topic}/records",
        "",
        r#"{"key":{"subject":?,"data":1}}"#,
    ),
];

const SCHEMA: &str = r#"{"schema":?}"#;
const REFERENCE: &str = r#"{"schema":"\"int\"","references":[{"name":?,"subject":?,"version":1}]}"#;
const CONFIG: &str = r#"{"compatibility":?}"#;
const MODE: &str = r#"{"mode":?}"#;
/// The routes of the schema registry. Deletions come last, so that the others find a subject.
const REGISTRY_ROUTES: &[Route] = &[
    (Rest, "GET /", "", ""),
    (Rest, "GET /associations/resources/{namespace}/{topic}", "", ""),
    (Rest, "POST /compatibility/subjects/{subject}/versions", "verbose=true", SCHEMA),
    (Rest, "POST /compatibility/subjects/{subject}/versions/{version}", "", SCHEMA),
    (Rest, "GET /config", "", ""),
    (Rest, "PUT /config", "", CONFIG),
    (Rest, "GET /config/{subject}", "defaultToGlobal=true", ""),
    (Rest, "PUT /config/{subject}", "", CONFIG),
    (Rest, "GET /contexts", "contextPrefix=&offset=0", ""),
    (Rest, "GET /mode", "", ""),
    (Rest, "PUT /mode", "", MODE),
    (Rest, "GET /mode/{subject}", "", ""),
    (Rest, "PUT /mode/{subject}", "", MODE),
    (Rest, "GET /schemas", "subjectPrefix=&limit=1", ""),
    (Rest, "GET /schemas/guids/{guid}", "", ""),
    (Rest, "GET /schemas/guids/{guid}/ids", "", ""),
    (Rest, "GET /schemas/ids/{id}", "subject=&format=", ""),
    (Rest, "GET /schemas/ids/{id}/schema", "", ""),
    (Rest, "GET /schemas/ids/{id}/subjects", "", ""),
    (Rest, "GET /schemas/ids/{id}/versions", "", ""),
    (Rest, "GET /schemas/types", "", ""),
    (Rest, "GET /subjects", "subjectPrefix=&limit=1", ""),
    (Rest, "POST /subjects/{subject}", "", SCHEMA),
    (Rest, "GET /subjects/{subject}/metadata", "key=a&value=b", ""),
    (Rest, "GET /subjects/{subject}/versions", "", ""),
    (Rest, "POST /subjects/{subject}/versions", "", SCHEMA),
    (Rest, "POST /subjects/{subject}/versions", "", r#"{"schemaType":"JSON","schema":?}"#),
    (Rest, "POST /subjects/{subject}/versions", "", r#"{"schemaType":"PROTOBUF","schema":?}"#),
    (Rest, "POST /subjects/{subject}/versions", "", REFERENCE),
    (Rest, "POST /subjects/{subject}/versions", "", r#"{"schemaType":?,"metadata":{"a":?}}"#),
    (Rest, "GET /subjects/{subject}/versions/{version}", "", ""),
    (Rest, "GET /subjects/{subject}/versions/{version}/referencedby", "", ""),
    (Rest, "GET /subjects/{subject}/versions/{version}/schema", "", ""),
    (Rest, "GET /v1/metadata/deployment", "", ""),
    (Rest, "GET /v1/metadata/id", "", ""),
    (Rest, "GET /v1/metadata/version", "", ""),
    (Rest, "DELETE /config", "", ""),
    (Rest, "DELETE /config/{subject}", "", ""),
    (Rest, "DELETE /contexts/{context}", "", ""),
    (Rest, "DELETE /mode", "", ""),
    (Rest, "DELETE /mode/{subject}", "", ""),
    (Rest, "DELETE /subjects/{subject}", "", ""),
    (Rest, "DELETE /subjects/{subject}/versions/{version}", "", ""),
];

/// The value of the record that needs the permission to read.
const VALUE: &str = "value-0";
/// The title of the topic's schema, which needs the permission to read or write.
const TITLE: &str = "title-0";
/// A response may be this much larger than its request.
const RESPONSE_BYTES_MAX: usize = 32 << 10;
const CONTROLS: &str = "\u{1b}[2J\r\n\0\u{202e}<script>'\"$(reboot)";

/// A router does not list its routes, so those of the admin listener are taken from the source code.
fn every_http_route_has_hostile_requests() -> Tested {
    let web = paths::tests_crate().join("../broker/web/src");
    let mut served = Vec::new();
    add_routes(&web, &mut served)?;
    // A unit test compares this file with the router.
    let openapi = std::fs::read_to_string(web.join("rest/openapi.json"))?;
    let openapi: serde_json::Value = serde_json::from_str(&openapi)?;
    for (path, item) in openapi["paths"].as_object().ok_or("no paths")? {
        let methods = ["get", "post", "put", "patch", "delete"].into_iter();
        let methods = methods.filter(|method| item.get(method).is_some());
        served.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let routes = [ROUTES, REGISTRY_ROUTES].concat();
    let routes = routes.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1));
    let mut listed: Vec<_> = routes.map(|rows| rows[0].1.replace("/console/api", "")).collect();
    served.sort_unstable();
    listed.sort_unstable();
    assert_eq!(served, listed, "every route needs a row in ROUTES");
    for (_, route, ..) in ROUTES.iter().filter(|row| row.1.starts_with("GET /console/api/")) {
        assert!(covers(route), "{route} needs a row in pages.rs");
    }
    Ok(())
}

/// Adds the method and the path of each `.route("…", method(…))` outside of tests.
fn add_routes(path: &Path, routes: &mut Vec<String>) -> Tested {
    if path.is_dir() {
        return std::fs::read_dir(path)?.try_for_each(|entry| add_routes(&entry?.path(), routes));
    }
    if path.extension().is_none_or(|it| it != "rs") || path.ends_with("tests.rs") {
        return Ok(());
    }
    let source = std::fs::read_to_string(path)?;
    let code: String =
        source.split("mod tests {").take(1).flat_map(str::split_whitespace).collect();
    for call in code.split(".route(\"").skip(1) {
        let (route, handler) = call.split_once("\",").ok_or("a route has a handler")?;
        let (method, _) = handler.split_once('(').ok_or("a handler has a method")?;
        let method = if method.starts_with("change::route") { "post" } else { method };
        routes.push(format!("{} {route}", method.to_uppercase()));
    }
    Ok(())
}

/// A topic with a record and a schema, and a group that has committed an offset for it.
struct Scene {
    broker: Broker,
    cluster: String,
    topic: String,
    group: String,
}

impl Scene {
    fn new() -> Tested<Self> {
        Self::on(secured_broker()?)
    }

    fn on(broker: Broker) -> Tested<Self> {
        let group = requests::unique("billing");
        let client = &mut RawClient::connect(broker.bootstrap())?;
        let topic = requests::create_topic(client, "orders", 1, &[])?;
        requests::produce(client, &topic, RawBatch::of(1, now_ms()).encode())?;
        let offset = OffsetCommitRequestTopic::default()
            .with_name(requests::topic_name(&topic))
            .with_partitions(vec![OffsetCommitRequestPartition::default()]);
        let commit = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(&group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![offset]);
        requests::coordinator(broker.bootstrap(), &group)?;
        eventually("the offset is committed", || {
            Ok(client.call(8, &commit)?.topics[0].partitions[0].error_code == 0)
        })?;
        eventually("the statistics have the group", || {
            let groups = request(broker.admin(), "GET /console/api/groups", &[], "")?.json()?;
            Ok(groups["rows"][0]["lag_ms"].is_i64())
        })?;
        let schema =
            json!({ "schemaType": "JSON", "schema": json!({ "title": TITLE }).to_string() });
        let line = format!("POST /subjects/{topic}-value/versions");
        assert_eq!(request(broker.http()?, &line, &[], schema.to_string())?.body, r#"{"id":1}"#);
        eventually("the node is ready, which needs no login", || {
            Ok(request(broker.admin(), "GET /ready", &[], "")?.status == 200)
        })?;
        let clusters = request(broker.http()?, "GET /v3/clusters", &[], "")?.json()?;
        let cluster = clusters["data"][0]["cluster_id"].as_str().ok_or("no cluster id")?.to_owned();
        Ok(Self { broker, cluster, topic, group })
    }

    /// The request lines and bodies for a route: valid ones, and those with one hostile part.
    fn requests(&self, (_, line, query, body): &Route) -> Vec<(String, String)> {
        let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        let texts = ["x".repeat(20_000), nested(5_000), CONTROLS.to_owned()];
        let values =
            [json!("x".repeat(50_000)).to_string(), nested(25_000), json!(CONTROLS).to_string()];
        let body = self.with_names(body);
        let valid = if query.is_empty() { (*line).to_owned() } else { format!("{line}?{query}") };
        let mut lines = vec![valid.clone(), valid.replace("{name}", &self.topic)];
        lines.dedup();
        for text in texts.map(|text| percent_encoded(&text)) {
            let segments = line.split('/').filter(|segment| segment.starts_with('{'));
            lines.extend(segments.map(|segment| valid.replace(segment, &text)));
            let names = query.split('&').filter_map(|it| Some((it, it.split_once('=')?.0)));
            lines.extend(names.map(|(it, name)| valid.replacen(it, &format!("{name}={text}"), 1)));
        }
        let lines = lines.iter().map(|line| (self.with_names(line), body.replace('?', "\"a\"")));
        let mut all: Vec<_> = lines.collect();
        for value in values.into_iter().filter(|_| body.contains('?')) {
            let bodies = [body.replace('?', &value), value];
            all.extend(bodies.map(|body| (self.with_names(&valid), body)));
        }
        all
    }

    fn with_names(&self, line: &str) -> String {
        let names = [
            ("{name}", self.group.as_str()),
            ("{topic}", &self.topic),
            ("{near topic}", &self.topic[1..]),
            ("{cluster}", &self.cluster),
            ("{partition}", "0"),
            ("{offset}", "0"),
            ("{store}", "store"),
            ("{key}", "key"),
            ("{id}", "1"),
            ("{subject}", &format!("{}-value", self.topic)),
            ("{version}", "1"),
            ("{guid}", "00000000-0000-0000-0000-000000000000"),
            ("{context}", ".a"),
            ("{namespace}", "-"),
        ];
        names.iter().fold(line.to_owned(), |line, (segment, name)| line.replace(segment, name))
    }
}

fn hostile_http_requests_get_small_responses_without_secrets() -> Tested {
    let scene = Scene::new()?;
    let Scene { broker, topic, group, .. } = &scene;
    let user = new_user(broker)?;
    let cluster = "kafka-cluster".to_owned();
    let mut rules = Rules::of(broker, &user)?;
    let credentials = basic(&user, PASSWORD);
    let headers = [("authorization", credentials.as_str()), ("content-type", "application/json")];
    let requests = |routes: &[Route]| -> Vec<_> {
        routes.iter().map(|route| (route.0, scene.requests(route))).collect()
    };
    let (all, registry) = (requests(ROUTES), requests(REGISTRY_ROUTES));
    for (permission, visible) in [
        (None, &[][..]),
        (Some((GROUP, group, DESCRIBE)), &[group.as_str()]),
        (Some((TOPIC, topic, READ)), &[topic, VALUE, TITLE]),
        (Some((TOPIC, topic, WRITE)), &[topic, TITLE]),
        (Some((CLUSTER, &cluster, ALTER)), &[]),
    ] {
        rules.clear()?;
        if let Some((resource, name, operation)) = permission {
            rules.allow_on(resource, name, operation)?;
        }
        let mut unseen = visible.to_vec();
        // The permission to change workers also shows the whole cluster on the other pages.
        let is_admin = permission.is_some_and(|(resource, ..)| resource == CLUSTER);
        let is_sent = |(line, _): &&(String, String)| {
            !is_admin || line.contains(" /workers") || line.contains(" /backup")
        };
        // To the registry, the permission to write a topic is the same as that to read it.
        let registry = registry.iter().filter(|_| permission.is_none_or(|(.., it)| it == READ));
        for (listener, requests) in all.iter().chain(registry) {
            let address = if *listener == Admin { broker.admin() } else { broker.http()? };
            for (line, body) in requests.iter().filter(is_sent) {
                let text = harmless_response(address, line, &headers, body)?;
                let what = format!("{line:.200} {body:.80} with {permission:?}: {text:.2000}");
                // A response may repeat its request.
                let is_new = |it: &&str| !line.contains(it) && !body.contains(it);
                let secrets = [topic, group, VALUE, TITLE].into_iter().filter(is_new);
                for secret in secrets.filter(|secret| text.contains(secret)) {
                    assert!(visible.contains(&secret), "{secret} is revealed by {what}");
                    unseen.retain(|it| *it != secret);
                }
            }
        }
        assert!(unseen.is_empty(), "no response shows {unseen:?} with {permission:?}");
    }
    // Only with all permissions do requests reach the code that changes the registry, or starts a restore.
    let changes = registry.iter().flat_map(|(_, all)| all).filter(|it| !it.0.starts_with("GET"));
    for (line, body) in changes {
        harmless_response(broker.http()?, line, &[], body)?;
    }
    for (line, body) in all.iter().flat_map(|(_, all)| all).filter(|it| it.0.contains(" /restore"))
    {
        harmless_response(broker.admin(), line, &[], body)?;
    }
    Ok(())
}

fn every_http_route_rejects_foreign_web_pages() -> Tested {
    let scene = Scene::new()?;
    let broker = &scene.broker;
    let credentials = basic(&new_user(broker)?, PASSWORD);
    let browser = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0");
    let pages: [&[(&str, &str)]; 8] = [
        &[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "no-cors")],
        &[("sec-fetch-site", "same-site"), ("sec-fetch-dest", "object")],
        // A browser repeats a password that its user has typed for this listener.
        &[("sec-fetch-site", "cross-site"), ("authorization", credentials.as_str())],
        &[("origin", "null")],
        &[("origin", "http://evil.example"), ("upgrade", "websocket")],
        &[("host", "evil.example"), ("origin", "http://evil.example")],
        &[("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")],
        &[browser],
    ];
    let link_targets = ["GET /", "GET /health", "GET /ready", "GET /metrics", "GET /openapi.json"];
    for (listener, route, ..) in ROUTES.iter().chain(REGISTRY_ROUTES) {
        let address = if *listener == Admin { broker.admin() } else { broker.http()? };
        let line = scene.with_names(route);
        // The last two are what a browser sends when its user follows a link.
        let (embedded, links) = pages.split_at(pages.len() - 2);
        let is_rejected = |headers: &[(&str, &str)]| -> Tested<bool> {
            let response = request(address, &line, headers, "")?;
            assert_eq!(response.header("access-control-allow-origin"), None, "{line}");
            assert_eq!(response.header("set-cookie"), None, "{line}");
            let has_reason =
                ["web page", "Host header"].iter().any(|it| response.body.contains(it));
            Ok(response.status == 403 && has_reason)
        };
        for &headers in embedded {
            assert!(is_rejected(headers)?, "{line} {headers:?}");
        }
        for &headers in links {
            assert_eq!(is_rejected(headers)?, !link_targets.contains(route), "{line} {headers:?}");
        }
    }
    Ok(())
}

/// Sends a request, checks that it is no burden, and returns the body of the response.
fn harmless_response(
    address: &str,
    line: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Tested<String> {
    let response = request(address, line, headers, body)?;
    let status = response.status;
    let text = response.body;
    let what = format!("{line:.200} {body:.80}: {status} {text:.2000}");
    assert!(status < 500 && !text.contains(['\u{1b}', '\0']), "{what}");
    let is_small = text.len() <= line.len() + body.len() + RESPONSE_BYTES_MAX;
    assert!(is_small || line == "GET /openapi.json", "{what}");
    Ok(text)
}
