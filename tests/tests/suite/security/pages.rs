//! The same users and rights over HTTP: the pages of operators, the console, and records.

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

use super::rights::{
    ALTER_CONFIGS, CLUSTER, DELETE, DESCRIBE, DESCRIBE_CONFIGS, GROUP, READ, Rules, TOPIC, WRITE,
};
use super::{PASSWORD, new_user};
use crate::suite::BINARY;

/// How long the browser may take.
const BROWSER_DEADLINE: Duration = Duration::from_mins(3);

/// A request, the right that it needs, and the status without and with it.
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
    // With the right, there is no such pipeline.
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
    // With the right, there is no such subject.
    (Listener::Admin, "GET /console/api/schema?subject=NAME-value", (TOPIC, READ), 403, 404),
    (Listener::Admin, "GET /console/api/users", (CLUSTER, DESCRIBE), 403, 200),
    (Listener::Admin, "GET /console/api/acls", (CLUSTER, DESCRIBE), 403, 200),
    (Listener::Admin, "GET /console/api/quotas", (CLUSTER, DESCRIBE_CONFIGS), 403, 200),
    (Listener::Rest, "GET /topics/NAME", (TOPIC, DESCRIBE), 404, 200),
    (Listener::Rest, "GET /topics/NAME/partitions/0/records", (TOPIC, READ), 404, 200),
    (Listener::Rest, "POST /topics/NAME", (TOPIC, WRITE), 404, 200),
    (Listener::Rest, "POST /topics/NAME/partitions/0", (TOPIC, WRITE), 404, 200),
];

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

pub(crate) fn every_page(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut super_user = RawClient::connect(broker.bootstrap())?;
    let name = requests::create_topic(&mut super_user, "pages", 1, &[])?;
    requests::produce(&mut super_user, &name, RawBatch::of(1, now_ms()).encode())?;
    super::rights::new_group(broker.bootstrap(), &name)?;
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
        check(status(&right), without, "without rights")?;
        rules.allow(resource, operation)?;
        check(status(&right), with, "with its right")?;
    }
    // A registration without a text returns the latest schema, so it needs both rights.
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

/// A button of the console needs the right that the same change needs from a Kafka client.
pub(crate) fn action(broker: &Broker) -> Tested {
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

pub(crate) fn token(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow(CLUSTER, DESCRIBE)?;
    let log_in = |password: &str| {
        let body = json!({ "user": user, "password": password }).to_string();
        let headers = [("content-type", "application/json")];
        request(broker.admin(), "POST /console/api/login", &headers, body)
    };
    assert_eq!(log_in("eraser")?.status, 401);
    let answer = log_in(PASSWORD)?.json()?;
    let token = answer["token"].as_str().ok_or("no token")?;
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
pub(crate) fn browser() -> Tested {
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
