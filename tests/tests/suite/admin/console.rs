//! The console: how the page is served, and its data about a broker with real clients.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, GroupId, OffsetCommitRequest};
use serde_json::{Value, json};
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, Need, RawBatch, RawClient, Shared, Suite, Tested, eventually,
    http, now_ms, paths, process, requests, toolchain,
};

use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, page_has_a_content_security_policy);
    suite.add_with(broker, foreign_hosts_and_origins_are_rejected);
    suite.add_with(broker, missed_records_are_reported_with_cause_and_command);
    suite.add_with(broker, search_finds_records_in_all_topics);
    suite.add_with(broker, record_page_lists_the_groups_that_read_it);
    suite.add_with(broker, topic_page_lists_consumers_and_producers);
    suite.add_with(broker, action_is_previewed_before_it_runs);
    suite.add_with(broker, lists_are_limited);
    suite.add_with(broker, find_and_doctor_agree_with_the_console);
}

/// Adds a test for each file in `tests/clients/browser/tasks`.
pub(super) fn add_tour(suite: &mut Suite) {
    const STANDARD_AREA: &str = "topics";
    let needs =
        [Need::Browser, Need::Program("nginx", "nginx"), Need::Program("openssl", "openssl")];
    let tasks = paths::tests_crate().join("clients/browser/tasks");
    assert!(tasks.join(STANDARD_AREA).with_extension("py").exists());
    for file in std::fs::read_dir(tasks).expect("the tasks are in the repository").flatten() {
        let name = file.file_name().display().to_string();
        let Some(area) = name.strip_suffix(".py") else { continue };
        let owned = area.to_owned();
        suite
            .add_case(browser_can_use_all_pages, area, move |test| test(&owned))
            .needs(&needs)
            .extended_if(area != STANDARD_AREA)
            .takes(15, 100);
    }
}

/// How long the browser may take for one area.
const BROWSER_DEADLINE: Duration = Duration::from_mins(6);
/// A hostile name for topics, groups and clients.
const HOSTILE: &str = "<img src=x onerror=alert(1)>'; rm -rf ~ #";

/// The response to a request with these headers: head and body.
pub(crate) fn request(
    broker: &Broker,
    method: &str,
    path: &str,
    headers: &str,
) -> Tested<(String, String)> {
    let mut socket = TcpStream::connect(broker.admin())?;
    let request = format!("{method} {path} HTTP/1.0\r\n{headers}\r\n");
    socket.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    socket.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response).into_owned();
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no head")?;
    Ok((head.to_owned(), body.to_owned()))
}

/// The data for the page.
pub(crate) fn get_json(broker: &Broker, path: &str) -> Tested<Value> {
    let (head, body) = request(broker, "GET", &format!("/console/api/{path}"), "")?;
    assert!(head.contains("application/json") && head.contains("nosniff"), "{path}: {head}");
    Ok(serde_json::from_str(&body)?)
}

fn page_has_a_content_security_policy(broker: &Broker) -> Tested {
    let (head, body) = request(broker, "GET", "/", "")?;
    assert!(head.starts_with("HTTP/1.0 200") && body.starts_with("<!doctype html>"), "{head}");
    assert!(head.contains("default-src 'none'; script-src 'self'"), "{head}");
    for policy in ["referrer-policy", "cross-origin-opener-policy"] {
        assert!(head.contains(&format!("{policy}: same-origin")), "{head}");
    }
    let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).ok_or("no tag")?;
    let (head, body) = request(broker, "GET", "/", &format!("if-none-match: {tag}\r\n"))?;
    assert!(head.starts_with("HTTP/1.0 304") && body.is_empty(), "{head}");
    for asset in body.split("console/").skip(1).filter_map(|rest| rest.split('"').next()) {
        let (head, _) = request(broker, "GET", &format!("/console/{asset}"), "")?;
        assert!(head.starts_with("HTTP/1.0 200"), "{asset}: {head}");
    }
    Ok(())
}

fn foreign_hosts_and_origins_are_rejected(broker: &Broker) -> Tested {
    for (method, headers, status) in [
        ("GET", "host: localhost\r\n", "200"),
        ("GET", "host: evil.example\r\n", "403"),
        ("GET", "host: localhost\r\norigin: http://evil.example\r\n", "403"),
        ("POST", "host: localhost\r\ncontent-type: application/json\r\n", "405"),
    ] {
        let (head, _) = request(broker, method, "/console/api/overview", headers)?;
        assert!(head.starts_with(&format!("HTTP/1.0 {status}")), "{headers}: {head}");
    }
    Ok(())
}

/// Commits an offset like a consumer without a group protocol.
pub(crate) fn commit(broker: &Broker, group: &str, topic: &str, offset: i64) -> Tested {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(0)
        .with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(topic))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(super::calls::text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    eventually("a commit", || {
        // In a cluster, the coordinator may be missing, or move.
        let Ok(mut client) = requests::coordinator(broker.bootstrap(), group) else {
            return Ok(false);
        };
        let response = client.call(8, &request)?;
        Ok(response.topics[0].partitions[0].error_code == 0)
    })
}

/// A topic with ten records, and a group that has read up to `offset`.
fn read_up_to(broker: &Broker, group: &str, offset: i64) -> Tested<String> {
    let client = &mut RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(client, "console", 1, &[])?;
    requests::produce(client, &topic, RawBatch::of(10, now_ms()).encode())?;
    commit(broker, group, &topic, offset)?;
    Ok(topic)
}

fn missed_records_are_reported_with_cause_and_command(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let group = format!("{HOSTILE}{}", requests::unique("lost"));
    let topic = read_up_to(broker, &group, 2)?;
    let partition = DeleteRecordsPartition::default().with_partition_index(0).with_offset(7);
    let records = DeleteRecordsTopic::default()
        .with_name(requests::topic_name(&topic))
        .with_partitions(vec![partition]);
    let deletion = DeleteRecordsRequest::default()
        .with_timeout_ms(requests::TIMEOUT_MS)
        .with_topics(vec![records]);
    client.call(2, &deletion)?;
    // As a consumer does that continues at the log start.
    commit(broker, &group, &topic, 8)?;
    let mut finding = Value::Null;
    eventually("the finding", || {
        let overview = get_json(broker, "overview?all=true")?;
        let findings = overview["findings"].as_array().ok_or("no findings")?;
        let found = findings.iter().find(|it| it["about"]["name"] == *group);
        finding = found.cloned().unwrap_or_default();
        Ok(found.is_some())
    })?;
    let title = finding["title"].as_str().ok_or("no title")?;
    assert!(title.ends_with("has missed 5 records"), "{finding:#}");
    let why = finding["cause"].as_str().ok_or("no cause")?;
    assert!(
        why.contains(&format!(
            "5 records of `{topic}` were deleted before the group committed them"
        )),
        "{why}"
    );
    let command = finding["steps"][1]["command"].as_str().ok_or("no command")?;
    assert!(command.starts_with("vltava group explain --bootstrap "), "{command}");
    // A shell treats the quoted name as one word.
    let quoted = format!(" '{}'", group.replace('\'', r"'\''"));
    assert!(command.ends_with(&quoted), "{command}");
    Ok(())
}

/// One partition of two gets nearly all records, as if one customer caused most events.
pub(super) fn uneven_partitions_are_reported() -> Tested {
    let broker = &Broker::start(BrokerOptions::new(BINARY))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "uneven", 2, &[])?;
    let much = RawBatch::of(30_000, now_ms()).encode();
    eventually("the finding", || {
        requests::produce(&mut client, &topic, much.clone())?;
        let overview = get_json(broker, "overview?all=true")?;
        let findings = overview["findings"].as_array().ok_or("no findings")?;
        let title = format!("The partitions of topic `{topic}` are uneven");
        let found = findings.iter().find(|it| it["title"] == *title);
        let why = found.and_then(|it| it["cause"].as_str());
        assert!(why.is_none_or(|why| why.starts_with("Partition 0 of 2 has 100 %")), "{why:?}");
        Ok(found.is_some())
    })
}

fn search_finds_records_in_all_topics(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let word = requests::unique("needle");
    let now = now_ms();
    let mut topics = Vec::new();
    for age_ms in [60_000, 30_000] {
        let topic = requests::create_topic(&mut client, "haystack", 2, &[])?;
        let mut batch = RawBatch::of(100, now - age_ms);
        batch.records[70].value = Some(format!("{HOSTILE} {word} \u{159}").into_bytes());
        batch.records[80].headers = vec![("trace".to_owned(), Some(word.clone().into_bytes()))];
        requests::produce(&mut client, &topic, batch.encode())?;
        topics.push(topic);
    }
    let places = |query: &str| -> Tested<Vec<(String, i64)>> {
        let found = get_json(broker, &format!("search?{query}"))?;
        assert_eq!(found["ended"], "all", "{found:#}");
        let matches = found["matches"].as_array().ok_or("no matches")?.iter();
        let place = |it: &Value| Some((it["topic"].as_str()?.to_owned(), it["offset"].as_i64()?));
        Ok(matches.filter_map(place).collect())
    };
    let [old, new] = [&topics[0], &topics[1]].map(Clone::clone);
    let all = [(&new, 70), (&new, 80), (&old, 70), (&old, 80)].map(|(t, o)| (t.clone(), o));
    assert_eq!(places(&format!("text={word}"))?, all, "the newest first");
    assert_eq!(places(&format!("text={word}&topic={old}"))?, all[2..]);
    assert_eq!(places(&format!("text={word}&since=45000"))?, all[..2]);
    assert_eq!(places(&format!("text={word}&to={}", now - 45_000))?, all[2..]);
    assert_eq!(places(&format!("key=key-70&topic={new}"))?, all[..1]);
    assert_eq!(places(&format!("text={}", word.to_uppercase()))?, all, "in any case");
    assert_eq!(places(&format!("text=/{word}%20.$/&topic={new}"))?, all[..1]);
    assert_eq!(places(&format!("header=trace&topic={new}"))?, all[1..2]);
    assert_eq!(places(&format!("header=trace={word}"))?, [&all[1..2], &all[3..]].concat());
    assert_eq!(places(&format!("header=trace={word}x"))?, []);
    assert_eq!(places(&format!("text={word}x"))?, []);
    let cut = get_json(broker, &format!("search?text={word}&limit=1"))?;
    assert_eq!(cut["ended"], "limit");
    assert_eq!(cut["matches"].as_array().map(Vec::len), Some(1));
    Ok(())
}

fn record_page_lists_the_groups_that_read_it(broker: &Broker) -> Tested {
    let group = requests::unique("reader");
    let topic = read_up_to(broker, &group, 4)?;
    for (offset, has_read, before_it) in [(3, true, 0), (4, false, 0), (9, false, 5)] {
        let fate = get_json(broker, &format!("record?topic={topic}&partition=0&offset={offset}"))?;
        assert_eq!(fate["record"]["value"], format!("value-{offset}"));
        let reader = &fate["readers"][0];
        assert_eq!(reader["group"], *group);
        assert_eq!(reader["has_read"], has_read, "{offset}");
        assert_eq!(reader["unread_before"], before_it, "{offset}");
    }
    let gone = get_json(broker, &format!("record?topic={topic}&partition=0&offset=10"))?;
    assert!(gone["error"].as_str().is_some_and(|error| error.contains("does not exist")), "{gone}");
    Ok(())
}

fn topic_page_lists_consumers_and_producers(broker: &Broker) -> Tested {
    let group = requests::unique("reader");
    let topic = read_up_to(broker, &group, 4)?;
    let mut known = Value::Null;
    eventually("the group is known", || {
        known = get_json(broker, &format!("topics/{topic}"))?;
        Ok(known["groups"][0]["name"] == *group)
    })?;
    assert_eq!(known["groups"][0]["lag_records"], 6, "{known:#}");
    assert_eq!(known["row"]["records"], 10, "{known:#}");
    assert_eq!(known["partitions"]["rows"][0]["log"]["records"], 10, "{known:#}");
    let rows = get_json(broker, &format!("topics?q={topic}"))?;
    assert_eq!(rows["total"], 1, "{rows:#}");
    assert_eq!(rows["rows"][0]["groups"], 1, "{rows:#}");
    let group_page = get_json(broker, &format!("groups/{group}"))?;
    assert_eq!(group_page["lag_records"], 6, "{group_page:#}");
    let flow = get_json(broker, "flow")?;
    assert!(flow["topics"].as_array().is_some_and(|topics| !topics.is_empty()), "{flow:#}");
    let cluster = get_json(broker, "cluster")?;
    assert_eq!(cluster["nodes"][0]["is_up"], true, "{cluster:#}");
    assert_eq!(cluster["moving"], 0, "{cluster:#}");
    // Only the last topics of a client that writes to many are remembered, and other tests use the same
    // client id.
    let mut client = RawClient::connect(broker.bootstrap())?;
    eventually("the writer is known", || {
        requests::produce(&mut client, &topic, RawBatch::of(1, now_ms()).encode())?;
        let known = get_json(broker, &format!("topics/{topic}"))?;
        Ok(known["writers"].as_array().is_some_and(|writers| writers.len() == 1))
    })
}

/// What the page's button does.
fn action_is_previewed_before_it_runs(broker: &Broker) -> Tested {
    const WEEK_MS: i64 = 7 * 86_400_000;
    let topic = read_up_to(broker, &requests::unique("reader"), 2)?;
    let act = |action: Value, token: Value| -> Tested<(u16, Value)> {
        let body = json!({ "change": action, "token": token }).to_string();
        let headers = [("content-type", "application/json")];
        let response =
            http::request(broker.admin(), "POST /console/api/changes/action", &headers, &body)?;
        Ok((response.status, response.json()?))
    };
    let keep = |topic: &str, retention_ms: i64| json!({ "do": "extend-retention", "topic": topic, "retention_ms": retention_ms });
    let retention = || -> Tested<Value> {
        Ok(get_json(broker, &format!("topics/{topic}"))?["row"]["retention"]["ms"].clone())
    };
    assert_eq!(act(keep(&topic, 2 * WEEK_MS), json!("another preview"))?.0, 409);
    let mut token = Value::Null;
    for after in [WEEK_MS, 2 * WEEK_MS] {
        let (status, response) = act(keep(&topic, 2 * WEEK_MS), token)?;
        let effect = &response["effects"][0];
        assert_eq!(status, 200, "{response}");
        assert_eq!((&effect["before"], &effect["after"]), (&json!("7 days"), &json!("14 days")));
        assert_eq!(retention()?, after);
        token = response["token"].clone();
    }
    for shorter in [WEEK_MS, 0, i64::MIN] {
        assert_eq!(
            act(keep(&topic, shorter), Value::Null)?.0,
            409,
            "{shorter} would delete records"
        );
    }
    assert_eq!(retention()?, 2 * WEEK_MS);
    assert_eq!(act(keep("no-such", 1), Value::Null)?.0, 404);
    let drain = json!({ "do": "drain-node", "node": 1 });
    assert_eq!(act(drain, Value::Null)?.0, 404, "it is the only one");
    Ok(())
}

/// On a new broker, which has no coordinators yet.
pub(super) fn missing_resources_are_named() -> Tested {
    let broker = &Broker::start(BrokerOptions::new(BINARY))?;
    for (path, name) in [
        ("topics/no-such", "The topic no-such does not exist."),
        ("groups/no-such", "The group no-such does not exist."),
        ("search?text=x&topic=no-such", "The topic no-such does not exist."),
        ("search?text=/(/", "This regular expression is not valid: unclosed group."),
    ] {
        assert_eq!(get_json(broker, path)?["error"], name, "{path}");
    }
    requests::coordinator(broker.bootstrap(), "no-such")?;
    eventually("the coordinator reports that the group is missing", || {
        Ok(get_json(broker, "groups/no-such")?["error"] == "The group no-such does not exist.")
    })
}

fn lists_are_limited(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    for _ in 0..3 {
        requests::create_topic(&mut client, "listed", 1, &[])?;
    }
    let rows = get_json(broker, "topics?q=listed&limit=2")?;
    assert_eq!(rows["rows"].as_array().map(Vec::len), Some(2));
    assert!(rows["total"].as_i64() >= Some(3), "{rows}");
    let names = get_json(broker, "names?q=LISTED&limit=2")?;
    assert_eq!(names.as_array().map(Vec::len), Some(2), "{names}");
    assert_eq!(names[0][0], "topic");
    Ok(())
}

fn find_and_doctor_agree_with_the_console(broker: &Broker) -> Tested {
    let run = |arguments: &[&str]| {
        let mut command = vltava();
        let command = command.args(arguments);
        process::run(command.args(["--admin", broker.admin()]), b"", BROWSER_DEADLINE)
    };
    let group = requests::unique("terminal");
    let topic = read_up_to(broker, &group, 4)?;
    let found = run(&["find", "value-7", "--topic", &topic, "--since", "1h"])?;
    assert!(found.status.success(), "{}", found.stderr);
    assert!(found.stdout.ends_with(&format!(" {topic}-0:7 key-7 value-7\n")), "{}", found.stdout);
    let found = run(&["find", "--key", "key-7", "--topic", &topic, "--json"])?;
    assert_eq!(serde_json::from_str::<Value>(&found.stdout)?["offset"], 7);
    let missing = run(&["find", "no such thing", "--topic", &topic])?;
    assert!(!missing.status.success() && missing.stderr.contains("no match"));

    let overview = get_json(broker, "overview")?;
    let reported = run(&["doctor", "--json"])?;
    let reported: Value = serde_json::from_str(&reported.stdout)?;
    assert_eq!(reported["topics"], overview["topics"]);
    let sentences = run(&["doctor"])?.stdout;
    let titles = reported["findings"].as_array().ok_or("no findings")?.iter();
    for title in titles.filter_map(|finding| finding["title"].as_str()) {
        assert!(sentences.contains(title), "{title} is not in\n{sentences}");
    }
    Ok(())
}

pub(super) fn each_node_responds_for_all() -> Tested {
    const NODES: usize = 3;
    const PARTITIONS: i32 = 6;
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let bootstrap = cluster.node(1).bootstrap().to_owned();
    let mut client = RawClient::connect(&bootstrap)?;
    let topic = requests::create_topic(&mut client, "spread", PARTITIONS, &[])?;
    cluster.await_in_sync(&topic, NODES)?;
    let leaders = requests::leaders(&bootstrap, &topic, PARTITIONS)?;
    for (partition, mut leader) in (0..).zip(leaders) {
        let records = RawBatch::of(10, now_ms()).encode();
        let request = requests::produce_request(&topic, partition, -1, records);
        let response = leader.call(9, &request)?;
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
    for node in 1..=NODES {
        let broker = cluster.node(node);
        let found = get_json(broker, &format!("search?key=key-3&topic={topic}"))?;
        let matches = found["matches"].as_array().map(Vec::len);
        assert_eq!(matches, Some(PARTITIONS as usize), "node {node}: {found:#}");
        let known = get_json(broker, &format!("topics/{topic}"))?;
        assert_eq!(known["row"]["records"], 10 * PARTITIONS, "node {node}: {known:#}");
    }
    let is_reported = |broker: &Broker| -> Tested<bool> {
        let overview = get_json(broker, "overview?all=true")?;
        let findings = overview["findings"].as_array().ok_or("no findings")?;
        Ok(findings.iter().any(|finding| finding["title"] == "Node 3 is down"))
    };
    assert!(!is_reported(cluster.node(1))?);
    cluster.node(3).kill9()?;
    eventually("the missing node is reported", || is_reported(cluster.node(1)))
}

/// Does the tasks of one area in a browser, behind nginx: `tests/clients/browser/console.py`.
fn browser_can_use_all_pages(area: &str) -> Tested {
    let (browser, python) = toolchain::browser()?;
    let script = paths::tests_crate().join("clients/browser/console.py");
    process::succeed(
        Command::new(python).arg(script).args([BINARY, browser, "--only", area]),
        b"",
        BROWSER_DEADLINE,
    )?;
    Ok(())
}
