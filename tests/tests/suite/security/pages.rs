//! The same users and permissions over HTTP: the pages of operators, the console, and records.

use std::process::Command;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use vltava_client::security::ClientSecurity;
use vltava_tests::harness::http::{Response, request};
use vltava_tests::harness::issuer::Issuer;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, now_ms, paths, process, requests, toolchain,
};

use super::permissions::{
    ALTER_CONFIGS, CLUSTER, DELETE, DESCRIBE, DESCRIBE_CONFIGS, GROUP, READ, Rules, TOPIC,
    TRANSACTIONAL_ID, WRITE,
};
use super::{PASSWORD, new_user};
use crate::suite::BINARY;

/// How long the browser may take.
const BROWSER_DEADLINE: Duration = Duration::from_mins(3);

/// A request, the permission that it needs, and the status without and with it.
type Case = (Listener, &'static str, (i8, i8), u16, u16);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Listener {
    /// The admin listener.
    Admin,
    /// The REST API for records.
    Rest,
}

const CASES: &[Case] = &[
    (Listener::Admin, "GET /metrics", (CLUSTER, DESCRIBE), 403, 200),
    // With the permission, there is no such pipeline.
    (Listener::Admin, "GET /pipelines/NAME", (GROUP, DESCRIBE), 403, 404),
    (Listener::Admin, "GET /pipelines/NAME/explain", (GROUP, DESCRIBE), 403, 404),
    (Listener::Admin, "GET /pipelines/NAME/stores/s", (GROUP, READ), 403, 404),
    (Listener::Admin, "POST /pipelines/NAME/pause", (GROUP, ALTER_CONFIGS), 403, 404),
    (Listener::Admin, "POST /pipelines/NAME/reset", (GROUP, DELETE), 403, 404),
    (Listener::Admin, "GET /groups/NAME", (GROUP, DESCRIBE), 404, 200),
    (Listener::Admin, "GET /console/api/groups/NAME", (GROUP, DESCRIBE), 404, 200),
    (Listener::Admin, "GET /console/api/topics/NAME", (TOPIC, DESCRIBE), 404, 200),
    (Listener::Admin, "GET /console/api/charts?kind=cluster", (CLUSTER, DESCRIBE), 403, 200),
    (Listener::Admin, "GET /console/api/charts?kind=group&name=NAME", (GROUP, DESCRIBE), 404, 200),
    (Listener::Admin, "GET /console/api/charts?kind=topic&name=NAME", (TOPIC, DESCRIBE), 404, 200),
    (Listener::Admin, "GET /console/api/topics/NAME/records", (TOPIC, READ), 403, 200),
    (Listener::Admin, "GET /console/api/topics/NAME/records/0/0", (TOPIC, READ), 403, 200),
    (
        Listener::Admin,
        "GET /console/api/topics/NAME/records/abilities",
        (TOPIC, DESCRIBE),
        404,
        200,
    ),
    // With the permission, there is no such subject.
    (Listener::Admin, "GET /console/api/schema?subject=NAME-value", (TOPIC, READ), 403, 404),
    (Listener::Admin, "GET /console/api/users", (CLUSTER, DESCRIBE), 403, 200),
    (Listener::Admin, "GET /console/api/acls", (CLUSTER, DESCRIBE), 403, 200),
    (Listener::Admin, "GET /console/api/quotas", (CLUSTER, DESCRIBE_CONFIGS), 403, 200),
    // There is no such pipeline; the test in `pipelines` has one.
    (Listener::Admin, "GET /console/api/pipelines/NAME", (GROUP, DESCRIBE), 404, 404),
    // With the permission, the form is checked.
    (Listener::Admin, "GET /console/api/groups/NAME/reset?to=never", (GROUP, READ), 403, 400),
    (
        Listener::Admin,
        "GET /console/api/record?topic=NAME&partition=0&offset=0",
        (TOPIC, READ),
        404,
        200,
    ),
    (Listener::Admin, "GET /console/api/transactions/NAME", (TRANSACTIONAL_ID, DESCRIBE), 404, 200),
    (Listener::Rest, "GET /topics/NAME", (TOPIC, DESCRIBE), 404, 200),
    (Listener::Rest, "GET /topics/NAME/partitions/0/records", (TOPIC, READ), 404, 200),
    (Listener::Rest, "POST /topics/NAME", (TOPIC, WRITE), 404, 200),
    (Listener::Rest, "POST /topics/NAME/partitions/0", (TOPIC, WRITE), 404, 200),
];

/// A page that omits what a user may not see, a permission, and a text that it has only with that permission.
/// Without permissions, none has `NAME`.
type Filtered = (&'static str, (i8, i8), Option<&'static str>);

const FILTERED: &[Filtered] = &[
    ("GET /console/api/alerts", (CLUSTER, DESCRIBE_CONFIGS), Some("is_configured")),
    ("GET /console/api/clients", (CLUSTER, DESCRIBE), Some(r#""may_describe":true"#)),
    ("GET /console/api/cluster", (CLUSTER, DESCRIBE), Some(r#""may_describe":true"#)),
    ("GET /console/api/flow", (CLUSTER, DESCRIBE), None),
    ("GET /console/api/groups?q=NAME", (GROUP, DESCRIBE), Some("NAME")),
    ("GET /console/api/history", (CLUSTER, DESCRIBE), None),
    ("GET /console/api/names?q=NAME", (TOPIC, DESCRIBE), Some("NAME")),
    ("GET /console/api/overview?all=true", (CLUSTER, DESCRIBE), None),
    ("GET /console/api/pipelines", (GROUP, DESCRIBE), None),
    ("GET /console/api/schemas", (TOPIC, READ), None),
    ("GET /console/api/search?key=key-0", (TOPIC, READ), None),
    ("GET /console/api/settings/group/NAME", (GROUP, DESCRIBE_CONFIGS), Some("is_read_only")),
    ("GET /console/api/settings/node/1", (CLUSTER, DESCRIBE_CONFIGS), Some("is_read_only")),
    ("GET /console/api/settings/topic/NAME", (TOPIC, DESCRIBE_CONFIGS), Some("is_read_only")),
    ("GET /console/api/topics?q=NAME", (TOPIC, DESCRIBE), Some("NAME")),
    ("GET /console/api/transactions?q=NAME", (TRANSACTIONAL_ID, DESCRIBE), Some("NAME")),
];

/// Whether [`CASES`] or [`FILTERED`] has a route, such as `GET /console/api/groups/{name}`.
pub(super) fn covers(route: &str) -> bool {
    let mut lines = CASES.iter().map(|case| case.1).chain(FILTERED.iter().map(|page| page.0));
    lines.any(|line| {
        let path = line.split_once('?').map_or(line, |(path, _)| path);
        let mut segments = route.split('/').zip(path.split('/'));
        route.matches('/').count() == path.matches('/').count()
            && segments.all(|(wanted, given)| wanted == given || wanted.starts_with('{'))
    })
}

pub(super) fn request_as(
    broker: &Broker,
    listener: Listener,
    line: &str,
    credentials: &str,
) -> Tested<Response> {
    let address = if listener == Listener::Admin { broker.admin() } else { broker.http()? };
    let body = json!({ "records": [{ "value": "over HTTP" }] }).to_string();
    let body = if line.starts_with("POST") { body.as_str() } else { "" };
    let headers = [("authorization", credentials), ("content-type", "application/json")];
    request(address, line, &headers, body)
}

pub(super) fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

pub(crate) fn every_page_needs_its_permissions(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut super_user = RawClient::connect(broker.bootstrap())?;
    let name = requests::create_topic(&mut super_user, "pages", 1, &[])?;
    requests::produce(&mut super_user, &name, RawBatch::of(1, now_ms()).encode())?;
    super::permissions::new_group(broker.bootstrap(), &name)?;
    let (right, wrong) = (basic(&user, PASSWORD), basic(&user, "eraser"));
    let mut rules = Rules::of(broker, &user)?;
    for (listener, line, (resource, operation), without, with) in CASES.iter().copied() {
        let line = line.replace("NAME", &name);
        let status = |credentials| Ok(request_as(broker, listener, &line, credentials)?.status);
        let check = |got: Tested<u16>, expected: u16, what: &str| -> Tested {
            assert_eq!(got?, expected, "{line} {what}");
            Ok(())
        };
        rules.clear()?;
        check(status(&wrong), 401, "with a wrong password")?;
        check(status(&right), without, "without permissions")?;
        rules.allow(resource, operation)?;
        check(status(&right), with, "with its permission")?;
    }
    for (line, (resource, operation), text) in FILTERED.iter().copied() {
        let line = line.replace("NAME", &name);
        rules.clear()?;
        let without = request_as(broker, Listener::Admin, &line, &right)?.body;
        rules.allow(resource, operation)?;
        let with = request_as(broker, Listener::Admin, &line, &right)?;
        assert_eq!(with.status, 200, "{line}: {}", with.body);
        assert!(!without.contains(&name), "{line}: {without}");
        if let Some(text) = text.map(|text| text.replace("NAME", &name)) {
            assert!(!without.contains(&text), "{line}: {without}");
            assert!(with.body.contains(&text), "{line}: {}", with.body);
        }
    }
    // A registration without a text returns the latest schema, so it needs both permissions.
    rules.clear()?;
    for (operation, status) in [(WRITE, 403), (READ, 422)] {
        rules.allow(TOPIC, operation)?;
        let line = format!("POST /subjects/{name}/versions");
        assert_eq!(request_as(broker, Listener::Rest, &line, &right)?.status, status);
    }
    // Of a search, one gets what one may read.
    let search = format!("GET /console/api/search?topic={name}&key=key-0");
    rules.clear()?;
    for (finds, operation) in [(false, DESCRIBE), (true, READ)] {
        rules.allow(TOPIC, operation)?;
        let found = request_as(broker, Listener::Admin, &search, &right)?;
        assert_eq!(found.body.contains("value-0"), finds, "{}", found.body);
    }
    let health = request_as(broker, Listener::Admin, "GET /health", &right)?;
    assert_eq!(
        (health.status, health.body.as_str()),
        (200, "ok\n"),
        "for everybody, without reasons"
    );
    Ok(())
}

/// A button of the console needs the permission that the same change needs from a Kafka client.
pub(crate) fn console_action_needs_its_permission(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut super_user = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut super_user, "acting", 1, &[])?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow(CLUSTER, DESCRIBE)?;
    let action = json!({ "do": "extend-retention", "topic": topic, "retention_ms": i32::MAX });
    let body = json!({ "change": action }).to_string();
    let credentials = basic(&user, PASSWORD);
    let status = |credentials: &str| -> Tested<u16> {
        let headers = [("authorization", credentials), ("content-type", "application/json")];
        Ok(request(broker.admin(), "POST /console/api/changes/action", &headers, &body)?.status)
    };
    assert_eq!((status("")?, status(&credentials)?), (401, 403));
    rules.allow(TOPIC, ALTER_CONFIGS)?;
    assert_eq!(status(&credentials)?, 200);
    Ok(())
}

pub(crate) fn token_replaces_the_password(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow(CLUSTER, DESCRIBE)?;
    let log_in = |password: &str| {
        let body = json!({ "user": user, "password": password }).to_string();
        let headers = [("content-type", "application/json")];
        request(broker.admin(), "POST /console/api/login", &headers, body)
    };
    assert_eq!(log_in("eraser")?.status, 401);
    let response = log_in(PASSWORD)?.json()?;
    let token = response["token"].as_str().ok_or("no token")?;
    let status = |token: &str| -> Tested<u16> {
        Ok(request_as(broker, Listener::Admin, "GET /metrics", &format!("Bearer {token}"))?.status)
    };
    assert_eq!(status(token)?, 200);
    let (payload, _) = token.split_once('.').ok_or("a token has two parts")?;
    for forged in [payload, "", "a.b", &format!("{payload}.{payload}")] {
        assert_eq!(status(forged)?, 401, "{forged}");
    }
    Ok(())
}

/// With the form of the console: `tests/clients/browser/login.py`.
pub(crate) fn browser_logs_in() -> Tested {
    let (browser, python) = toolchain::browser()?;
    let issuer = Issuer::start(BROWSER_DEADLINE)?;
    let broker = Broker::start(issuer.trusted_by(BrokerOptions::new(BINARY).argument("--secure")))?;
    let settings = std::fs::read_to_string(broker.client_settings())?;
    let security = ClientSecurity::from_properties(&settings)?;
    let (user, password) = security.user().ok_or("the first user has a login")?;
    let script = paths::tests_crate().join("clients/browser/login.py");
    let mut command = Command::new(python);
    command.arg(script).arg(format!("http://{}/", broker.admin())).args([browser, user, password]);
    process::succeed(command.arg(issuer.token(user)), b"", BROWSER_DEADLINE)?;
    Ok(())
}
