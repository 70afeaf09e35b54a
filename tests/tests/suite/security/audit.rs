//! The audit log: what it records, who may read it, and that nobody can change it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};
use serde_json::json;
use vltava_metadata::audit::{Event, Outcome};
use vltava_metadata::image::AUDIT_TOPIC;
use vltava_metadata::security::acl::{MIRRORED_ACLS, MIRRORED_QUOTAS};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Shared, Suite, Tested, audit, eventually, http,
    now_ms, requests, until,
};

use super::commands::{run_as, run_as_admin};
use super::pages::{Listener, basic, request_as};
use super::permissions::{self, ALL, ALTER, CLUSTER, GROUP, READ, Rules, TOPIC, WRITE};
use super::{PASSWORD, connect_as, new_user, set_config};
use crate::suite::BINARY;

mod history;

/// The wrong passwords that an address may send at once.
const GUESSES: usize = 10;

pub(super) fn add(suite: &mut Suite) {
    let broker = Shared::new(4, || Broker::start(options().set("audit.interval.ms", "200")));
    suite.add_with(&broker, audit_log_has_the_changes_of_kafka_apis).takes(1, 30);
    suite.add_with(&broker, audit_log_has_the_changes_over_http_without_secrets).takes(1, 30);
    suite.add_with(&broker, audit_log_cannot_be_changed_by_a_super_user).takes(1, 30);
    suite
        .add_with(&broker, ledger_of_a_mirror_is_changed_only_with_a_permission_on_the_cluster)
        .takes(1, 30);
    suite.add_with(&broker, audit_log_is_read_only_with_a_rule_that_names_it).takes(1, 30);
    suite.add_with(&broker, audit_log_has_hidden_names_and_the_use_of_tokens).takes(1, 30);
    suite.add(history::audit_log_equals_a_model_also_after_crashes).takes(3, 50);
    suite.add(user_cannot_hide_a_change_behind_a_flood).takes(3, 30);
    suite.add(guessing_is_slowed_by_address_and_audited).takes(1, 30);
}

fn options() -> BrokerOptions {
    let options = BrokerOptions::new(BINARY).secured().argument("--http").argument("127.0.0.1:0");
    options.set("workers.allow", "http://127.0.0.1:*").set("offsets.topic.num.partitions", "1")
}

/// The events that match the options of `vltava audit`, once `is_complete` accepts them.
pub(crate) fn await_events(
    broker: &Broker,
    filter: &str,
    is_complete: impl Fn(&[Event]) -> bool,
) -> Tested<Vec<Event>> {
    let settings = broker.client_settings().display().to_string();
    until(&format!("the events of `audit {filter}`"), || {
        // It fails until the topic exists.
        let output = run_as(broker, &settings, &format!("audit --json {filter}"))?;
        Ok(Some(audit::events(&output.stdout)?).filter(|events| is_complete(events)))
    })
}

fn find<'a>(events: &'a [Event], action: &str) -> Option<&'a Event> {
    events.iter().find(|event| event.action == action)
}

/// Those that [`history`] does not make. Most of these calls fail, and are audited all the same.
fn audit_log_has_the_changes_of_kafka_apis(broker: &Broker) -> Tested {
    const CALLS: [(i16, &str, &str); 14] = [
        (8, "offsets.set", "Group *"),
        (21, "records.delete", "Topic *"),
        // It has two calls.
        (27, "transaction.abort", "Cluster kafka-cluster"),
        (27, "transaction.abort", "Cluster kafka-cluster"),
        (30, "acl.create", "Cluster kafka-cluster"),
        (31, "acl.delete", "Cluster kafka-cluster"),
        (42, "group.delete", "Group *"),
        (45, "partition.cancel-move", "Cluster kafka-cluster"),
        (47, "offsets.delete", "Group *"),
        (49, "quota.configure", "Cluster kafka-cluster"),
        (51, "user.delete-password", "Cluster kafka-cluster"),
        (57, "cluster.finalize", "Cluster kafka-cluster"),
        (64, "node.remove", "Cluster kafka-cluster"),
        (92, "offsets.delete", "Group *"),
    ];
    let user = new_user(broker)?;
    let name = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    permissions::new_group(broker.bootstrap(), &name)?;
    let mut rules = Rules::of(broker, &user)?;
    [TOPIC, GROUP, CLUSTER].into_iter().try_for_each(|resource| rules.allow(resource, ALL))?;
    let mut client = connect_as(broker, &user)?;
    for key in BTreeSet::from(CALLS.map(|(key, ..)| key)) {
        permissions::record_calls(&mut client, key, &name)?;
    }
    let filter = format!("--kind change --user {user}");
    let events = await_events(broker, &filter, |events| events.len() >= CALLS.len())?;
    let mut found: Vec<_> = events.iter().map(|it| (&*it.action, it.rules[0].clone())).collect();
    let mut expected =
        CALLS.map(|(_, action, on)| (action, format!("Allow User:{user} All on {on}")));
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!(found, expected);
    let reset = find(&events, "offsets.set").ok_or("a reset")?;
    assert_eq!((reset.result, &reset.resource), (Outcome::Ok, &format!("group:{name}")));
    assert!(reset.details["offsets"][0].to_string().contains(&format!("{name}-0=")), "{reset:?}");
    Ok(())
}

fn audit_log_has_the_changes_over_http_without_secrets(broker: &Broker) -> Tested {
    const SECRET: &str = "hunter2";
    let user = new_user(broker)?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let mut rules = Rules::of(broker, &user)?;
    let login = basic(&user, PASSWORD);
    let register = || {
        let headers = [("authorization", &*login), ("content-type", "application/json")];
        let line = format!("POST /subjects/{user}/versions");
        let body = r#"{"schema":"\"int\""}"#;
        Tested::Ok(http::request(broker.http()?, &line, &headers, body)?.status)
    };
    assert_eq!(register()?, 403);
    [TOPIC, GROUP, CLUSTER].into_iter().try_for_each(|resource| rules.allow(resource, ALL))?;
    assert_eq!(register()?, 200);
    let sql = Sql::at(broker.admin()).logged_in(&user, PASSWORD);
    let name = user.replace('-', "_");
    let worker = json!({ "url": format!("http://127.0.0.1:9/{SECRET}?key={SECRET}") }).to_string();
    assert_eq!(sql.request(&format!("POST /workers/{name}"), &worker)?.status, 200);
    sql.request(&format!("POST /workers/{name}/delete"), "{}")?;
    let statement =
        format!("CREATE PIPELINE {name} AS INSERT INTO {name}_out SELECT n FROM \"{topic}\"");
    sql.run(&statement)?;
    sql.request(&format!("POST /pipelines/{name}/reset"), "{}")?;
    sql.run(&format!("DROP PIPELINE {name}"))?;
    let mut client = connect_as(broker, &user)?;
    for (resource, key) in
        [((4, ""), "ssl.key.password"), ((4, ""), "store.url"), ((TOPIC, &*topic), "token")]
    {
        set_config(&mut client, resource, key, SECRET)?;
    }

    let expected = [
        ("schema.register", Outcome::Denied),
        ("schema.register", Outcome::Ok),
        ("worker.create", Outcome::Ok),
        ("worker.delete", Outcome::Ok),
        ("topic.create", Outcome::Ok),
        ("pipeline.create", Outcome::Ok),
        ("pipeline.reset", Outcome::Failed),
        ("pipeline.drop", Outcome::Ok),
        ("cluster.configure", Outcome::Ok),
        ("cluster.configure", Outcome::Failed),
        ("topic.configure", Outcome::Failed),
    ];
    let events = await_events(broker, &format!("--kind change --user {user}"), |events| {
        expected.iter().all(|it| events.iter().any(|event| (&*event.action, event.result) == *it))
    })?;
    let created = find(&events, "pipeline.create").ok_or("a pipeline")?;
    assert_eq!(created.details["statement"], statement);
    assert_eq!(created.address, Some("127.0.0.1".parse()?));
    let rejected = events.iter().find(|it| it.action == "topic.configure").ok_or("a setting")?;
    assert_eq!(json!(rejected.details), json!({ "unknown": ["token"] }));
    let all = run_as_admin(broker, "audit")?;
    assert!(
        all.contains("http://127.0.0.1:9") && !all.contains(SECRET) && !all.contains(PASSWORD),
        "{all}"
    );
    Ok(())
}

fn audit_log_has_hidden_names_and_the_use_of_tokens(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow_on(GROUP, "own", ALL)?;
    rules.allow_on(TOPIC, &topic, READ)?;
    let login = json!({ "user": user, "password": PASSWORD }).to_string();
    let login = Sql::at(broker.admin()).request("POST /console/api/login", &login)?.json()?;
    let sql = Sql::at(broker.admin()).with_token(login["token"].as_str().ok_or("a token")?);
    let attempts = [
        ("SELECT * FROM a", "topic:a"),
        ("DESCRIBE b", "topic:b"),
        ("DROP TABLE c", "topic:c"),
        ("PAUSE PIPELINE d", "group:d"),
        ("CREATE PIPELINE own AS INSERT INTO e SELECT n FROM f", "pipeline:own"),
    ];
    attempts.iter().try_for_each(|(statement, _)| sql.reject(statement, "no "))?;
    assert_eq!(sql.request("GET /console/api/pipelines/g", "")?.status, 404);
    let call = format!("SELECT WORKER.h(n) FROM \"{topic}\"");
    let call = json!({ "sql": call, "call_workers": true }).to_string();
    let rejected = sql.request("POST /sql", &call)?.body;
    assert!(rejected.contains("is not among its users"), "{rejected}");
    await_events(broker, &format!("--result denied --user {user}"), |events| {
        let has = |resource: &str| events.iter().any(|event| event.resource == resource);
        has("group:g") && has("worker:h") && attempts.iter().all(|(_, resource)| has(resource))
    })?;
    // The password was used once, and the token seven times.
    await_events(broker, &format!("--kind login --user {user}"), |events| {
        events.iter().map(|event| event.count).sum::<u64>() >= 8
    })?;
    Ok(())
}

fn audit_log_cannot_be_changed_by_a_super_user(broker: &Broker) -> Tested {
    await_events(broker, "--kind login", |events| !events.is_empty())?;
    let settings = broker.client_settings().display().to_string();
    let client = &mut RawClient::connect(broker.bootstrap())?;
    let invalid = ErrorCode::InvalidTopicException.code();
    let batch = RawBatch::of(1, now_ms()).encode();
    assert_eq!(requests::produce(client, AUDIT_TOPIC, batch)?.error_code, invalid);
    let deleted = client.call(2, &requests::delete_records_request(AUDIT_TOPIC, -1))?;
    assert_eq!(deleted.topics[0].partitions[0].error_code, invalid);
    let rejected = ErrorCode::PolicyViolation.code();
    assert_eq!(set_config(client, (TOPIC, AUDIT_TOPIC), "retention.ms", "1")?, rejected);
    assert_eq!(history::delete_topic(client, AUDIT_TOPIC)?, rejected);
    assert_eq!(history::add_partitions(client, AUDIT_TOPIC, 2)?, rejected);
    assert_eq!(history::create_topic(client, AUDIT_TOPIC)?, rejected);
    let described = run_as(broker, &settings, "config describe topic __audit")?;
    // As settings of its own, which no default of the cluster replaces.
    for key in ["retention.ms", "retention.bytes", "cleanup.policy"] {
        let is_own = |line: &str| line.starts_with(key) && line.ends_with("topic");
        assert!(described.stdout.lines().any(is_own), "{}{}", described.stdout, described.stderr);
    }
    await_events(broker, "--result failed --resource topic:__audit", |events| events.len() == 5)?;
    Ok(())
}

fn audit_log_is_read_only_with_a_rule_that_names_it(broker: &Broker) -> Tested {
    await_events(broker, "--kind login", |events| !events.is_empty())?;
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    let mut client = connect_as(broker, &user)?;
    rules.allow(TOPIC, ALL)?;
    rules.allow(CLUSTER, ALTER)?;
    run_as_admin(broker, &format!("acl allow User:{user} read --topic __*"))?;
    run_as_admin(broker, &format!("acl allow User:{user} read --topic __audit*"))?;
    let denied = ErrorCode::TopicAuthorizationFailed.code();
    assert_eq!(requests::fetch(&mut client, AUDIT_TOPIC, 0)?.error_code, denied);
    rules.allow_on(TOPIC, AUDIT_TOPIC, READ)?;
    assert_eq!(requests::fetch(&mut client, AUDIT_TOPIC, 0)?.error_code, 0);
    let filter = format!("--kind access --action read --resource topic:__audit --user {user}");
    let events = await_events(broker, &filter, |events| events.len() >= 2)?;
    let allowed = format!("Allow User:{user} Read on Topic __audit");
    for (result, rule) in [(Outcome::Denied, "no matching ACL"), (Outcome::Ok, &allowed)] {
        assert!(events.iter().any(|it| it.result == result && it.rules == [rule]), "{events:?}");
    }
    Ok(())
}

/// Otherwise a user with a rule for all groups could have a mirror remove any ACL or quota.
fn ledger_of_a_mirror_is_changed_only_with_a_permission_on_the_cluster(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    let mut client = connect_as(broker, &user)?;
    rules.allow(GROUP, ALL)?;
    let mut rejections = || {
        let groups = [MIRRORED_ACLS, MIRRORED_QUOTAS].map(|it| GroupId(format!("{it}id/0").into()));
        let request = DeleteGroupsRequest::default().with_groups_names(groups.into());
        let results = client.call(2, &request)?.results;
        let denied = ErrorCode::ClusterAuthorizationFailed;
        Tested::Ok(results.iter().filter(|it| it.error_code == denied.code()).count())
    };
    assert_eq!(rejections()?, 2);
    rules.allow(CLUSTER, ALTER)?;
    assert_eq!(rejections()?, 1);
    Ok(())
}

fn user_cannot_hide_a_change_behind_a_flood() -> Tested {
    let broker = Broker::start(options())?;
    let user = new_user(&broker)?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    Rules::of(&broker, &user)?.allow(TOPIC, ALL)?;
    let mut client = connect_as(&broker, &user)?;
    let mut set =
        |value: &str| set_config(&mut client, (TOPIC, topic.as_str()), "retention.ms", value);
    // About 70 events with this value exhaust the quota. Each further one costs a second.
    let value = "0".repeat(60_000) + "3600000";
    let mut changes = 0;
    while !broker.stderr()?.contains("audit.rate allows 4194304, so its changes are delayed") {
        assert!(changes < 200, "the user is not delayed");
        assert_eq!(set(&value)?, 0);
        changes += 1;
    }
    assert!(changes >= 70, "the user is delayed after {changes} changes");
    assert_eq!(set("1")?, 0);
    let last = json!({ "retention.ms": "1" });
    await_events(&broker, &format!("--kind change --user {user}"), |events| {
        events.iter().any(|event| event.details.get("set") == Some(&last))
    })?;
    Ok(())
}

/// The window is so long that it never ends, and the counts are only written when the node stops.
fn guessing_is_slowed_by_address_and_audited() -> Tested {
    let options = options().set("connection.failed.authentication.window.ms", "600000");
    let options = options.set("connection.failed.authentication.delay.ms", "0");
    let mut broker = Broker::start(options.set("audit.interval.ms", "3600000"))?;
    let [known, user] = [new_user(&broker)?, new_user(&broker)?];
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    Rules::of(&broker, &known)?.allow(TOPIC, WRITE)?;
    connect_as(&broker, &known)?;
    let port = broker.listener("SASL_PLAINTEXT")?.to_owned();
    for _ in 0..GUESSES / 2 {
        assert!(RawClient::connect(&port)?.log_in(&user, "eraser").is_err());
        let guess = basic("a mistyped password", "eraser");
        assert_eq!(request_as(&broker, Listener::Rest, "GET /topics", &guess)?.status, 401);
    }

    // Not even the right password is checked now.
    let mut waiting = RawClient::connect(&port)?;
    let socket = waiting.stream().try_clone()?;
    let name = user.clone();
    let waiting = std::thread::spawn(move || waiting.log_in(&name, PASSWORD).is_ok());
    let login = basic(&known, PASSWORD);
    Rules::of(&broker, &known)?.allow(CLUSTER, ALL)?;
    eventually("the login waits", || {
        let metrics = request_as(&broker, Listener::Admin, "GET /metrics", &login)?.body;
        Ok(metrics.contains("vltava_logins_delayed_total 1"))
    })?;
    let elsewhere: IpAddr = "127.0.0.2".parse()?;
    RawClient::connect_from(elsewhere, &port)?.log_in(&user, PASSWORD)?;
    let mut producer = connect_as(&broker, &known)?;
    for _ in 0..20 {
        let batch = RawBatch::of(1, now_ms()).encode();
        assert_eq!(requests::produce(&mut producer, &topic, batch)?.error_code, 0);
    }
    socket.shutdown(std::net::Shutdown::Both)?;
    assert!(!waiting.join().map_err(|_| "a panic")?);

    broker.terminate()?;
    broker.restart()?;
    let filter = format!("--kind access --user {known} --resource topic:{topic}");
    let writes = await_events(&broker, &filter, |events| !events.is_empty())?;
    assert_eq!((writes.len(), &*writes[0].action, writes[0].count), (1, "write", 20));
    let failures =
        await_events(&broker, "--kind login --result failed --address 127.0.0.1", |_| true)?;
    let counts = |method: &str, user: Option<&str>| {
        let is_of = |it: &&Event| it.resource == method && it.user.as_deref() == user;
        failures.iter().filter(is_of).map(|it| it.count).collect::<Vec<_>>()
    };
    assert_eq!(counts("method:PLAIN", Some(&format!("User:{user}"))), [1, 4]);
    assert_eq!(counts("method:basic", None), [1, 4]);
    await_events(&broker, &format!("--result ok --user {user} --address {elsewhere}"), |it| {
        it.len() == 1
    })?;
    let log = broker.stderr()?;
    assert!(log.lines().any(|it| it.contains("basic") && it.contains("127.0.0.1")), "{log}");
    assert!(!log.contains("mistyped"), "{log}");
    Ok(())
}
