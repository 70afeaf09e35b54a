//! A permission on one thing gives no access to another: not through an internal topic, a dead letter topic,
//! a similar name or a finding.

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{
    CreatePartitionsRequest, DeleteTopicsRequest, DescribeGroupsRequest, DescribeLogDirsRequest,
    ProduceRequest, RequestHeader,
};
use kafka_protocol::protocol::{Encodable, Request};
use vltava_metadata::config::resource::DEAD_LETTER_TOPIC;
use vltava_metadata::config::topic::{DEAD_LETTERS_ENABLED, PLACEMENT_FOLLOWS};
use vltava_tests::harness::http::request;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms, requests, until,
};

use super::pages::{Listener, basic, request_as};
use super::permissions::{
    ALL, ALTER, ALTER_CONFIGS, CLUSTER, DELETE, DESCRIBE, DESCRIBE_CONFIGS, GROUP, READ, Rules,
    TOPIC,
};
use super::{PASSWORD, connect_as, delete_user, new_user, set_config, text};
use crate::suite::share_groups::consumer::{Consumer, REJECT};

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, client_cannot_create_the_topics_of_pipelines).takes(1, 30);
    suite.add_with(broker, permission_on_all_topics_does_not_change_internal_ones).takes(1, 30);
    suite.add_with(broker, permission_on_all_topics_does_not_move_them_by_a_setting).takes(1, 30);
    suite
        .add_with(broker, dead_letters_are_copied_with_the_permissions_of_their_owner)
        .takes(1, 30);
    suite.add_with(broker, reset_of_a_similar_name_keeps_the_state_of_a_pipeline).takes(1, 30);
    suite.add_with(broker, denied_write_is_reported_without_text_of_the_client).takes(1, 30);
    suite.add_with(broker, permission_to_describe_the_cluster_lists_all_logs).takes(1, 30);
    suite.add_with(broker, denied_name_with_a_star_is_logged_without_a_wildcard_grant).takes(1, 30);
    suite.add_with(broker, console_shows_retention_only_with_describe_configs).takes(1, 30);
    suite.add_with(broker, logins_are_not_counted_as_a_client_without_an_id).takes(1, 30);
}

const OFFSETS: &str = "__consumer_offsets";
/// `ConfigResource.Type` of a group.
const GROUP_CONFIG: i8 = 32;

/// Writes a record under a client id. Returns the error code.
fn produce_as(client: &mut RawClient, client_id: &str, topic: &str) -> Tested<i16> {
    const VERSION: i16 = 8;
    let header = RequestHeader::default()
        .with_request_api_key(ProduceRequest::KEY)
        .with_request_api_version(VERSION)
        .with_client_id(Some(text(client_id)));
    let mut frame = Vec::new();
    header.encode(&mut frame, 1)?;
    let batch = RawBatch::of(1, now_ms()).encode();
    requests::produce_request(topic, 0, -1, batch).encode(&mut frame, VERSION)?;
    client.send_frame(&frame)?;
    let response = client.receive::<ProduceRequest>(VERSION, 0)?;
    Ok(response.responses[0].partition_responses[0].error_code)
}

/// Starts a pipeline whose input has a dot in its name. Returns the session of its owner, and its changelog.
fn start_pipeline(broker: &Broker, name: &str) -> Tested<(Sql, String)> {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let input = requests::create_topic(admin, "orders.v1", 1, &[])?;
    let owner = new_user(broker)?;
    let mut rules = Rules::of(broker, &owner)?;
    rules.allow(TOPIC, ALL)?;
    rules.allow(GROUP, ALL)?;
    let sql = Sql::at(broker.admin()).logged_in(&owner, PASSWORD);
    sql.run(&format!("CREATE PIPELINE {name} AS INSERT INTO {name} SELECT * FROM \"{input}\""))?;
    let changelog = format!("__streams.{name}.{input}");
    eventually("the changelog exists", || Ok(!requests::topic_id(admin, &changelog)?.is_nil()))?;
    Ok((sql, changelog))
}

fn client_cannot_create_the_topics_of_pipelines(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    for name in ["__streams.nobody.x", "__repartition.nobody.x", "__results.nobody.x"] {
        let create = requests::create_topic_request(name, 1, &[]);
        assert_eq!(admin.call(7, &create)?.topics[0].error_code, 44, "{name}");
        let metadata = requests::metadata_request(&[name]).with_allow_auto_topic_creation(true);
        assert_eq!(admin.call(12, &metadata)?.topics[0].error_code, 3, "{name}");
    }
    Ok(())
}

fn permission_on_all_topics_does_not_change_internal_ones(broker: &Broker) -> Tested {
    requests::coordinator(broker.bootstrap(), "any")?;
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow(TOPIC, ALL)?;
    let client = &mut connect_as(broker, &user)?;
    assert_eq!(produce_as(client, "__admin_client", OFFSETS)?, 17);

    let (sql, changelog) = start_pipeline(broker, "guarded")?;
    let create = requests::create_topic_request(&changelog, 1, &[]);
    let more = CreatePartitionsTopic::default().with_name(requests::topic_name(&changelog));
    let grow = CreatePartitionsRequest::default()
        .with_topics(vec![more.with_count(2).with_assignments(None)])
        .with_timeout_ms(30_000);
    let delete = DeleteTopicsRequest::default()
        .with_topic_names(vec![requests::topic_name(&changelog)])
        .with_timeout_ms(30_000);
    let mut change = || -> Tested<[i16; 4]> {
        Ok([
            client.call(7, &create)?.topics[0].error_code,
            set_config(client, (TOPIC, &changelog), "retention.ms", "1")?,
            client.call(3, &grow)?.results[0].error_code,
            client.call(5, &delete)?.responses[0].error_code,
        ])
    };
    assert_eq!(change()?, [31; 4]);
    rules.allow(CLUSTER, ALTER)?;
    // No permission allows the retention or the partitions, with which a pipeline would lose its state.
    assert_eq!(change()?, [44, 40, 17, 0]);
    sql.run("DROP PIPELINE guarded")?;
    Ok(())
}

fn permission_on_all_topics_does_not_move_them_by_a_setting(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow(TOPIC, ALL)?;
    let client = &mut connect_as(broker, &user)?;
    let followed = requests::create_topic(client, "bills", 1, &[])?;
    let existing = requests::create_topic(client, "payments", 1, &[])?;
    let setting = [(PLACEMENT_FOLLOWS, followed.as_str())];
    let create = requests::create_topic_request(&requests::unique("refunds"), 1, &setting);
    let mut follow = || -> Tested<[i16; 2]> {
        Ok([
            client.call(7, &create)?.topics[0].error_code,
            set_config(client, (TOPIC, &existing), PLACEMENT_FOLLOWS, &followed)?,
        ])
    };
    assert_eq!(follow()?, [31; 2]);
    rules.allow(CLUSTER, ALTER)?;
    assert_eq!(follow()?, [0; 2]);
    Ok(())
}

fn dead_letters_are_copied_with_the_permissions_of_their_owner(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let source = requests::create_topic(admin, "jobs", 1, &[])?;
    let target = requests::create_topic(admin, "dlq.loot", 1, &[(DEAD_LETTERS_ENABLED, "true")])?;
    let group = (GROUP_CONFIG, source.as_str());
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow_on(GROUP, &source, ALTER_CONFIGS)?;
    rules.allow_on(TOPIC, &target, ALL)?;
    let tuner = &mut connect_as(broker, &user)?;
    assert_eq!(set_config(tuner, group, "share.auto.offset.reset", "earliest")?, 0);
    assert_eq!(set_config(tuner, group, DEAD_LETTER_TOPIC, &target)?, 0);
    set_config(tuner, group, "internal.dead.letter.owner", "User:admin 127.0.0.1")?;

    requests::produce(admin, &source, RawBatch::of(2, now_ms()).encode())?;
    let mut worker = Consumer::join(broker.bootstrap(), &source)?;
    assert_eq!(worker.take()?.len(), 2);
    let mut await_copies = |worker: &mut Consumer, count: i64, logged: &str| {
        eventually(&format!("{count} copies, and {logged:?} in the log"), || {
            worker.poll()?;
            let is_logged = broker.stderr_tail().contains(logged);
            Ok(is_logged && requests::fetch(admin, &target, 0)?.high_watermark == count)
        })
    };
    worker.acknowledge(0, REJECT)?;
    await_copies(&mut worker, 0, &format!("{user}, who has configured the dead letters"))?;
    await_blocked_dead_letters(broker, &source, Some("may not read the source"))?;
    rules.allow_on(TOPIC, &source, READ)?;
    await_copies(&mut worker, 1, "")?;

    delete_user(broker, &user)?;
    worker.acknowledge(1, REJECT)?;
    await_copies(&mut worker, 1, &format!("has set {DEAD_LETTER_TOPIC} no longer exists"))?;
    await_blocked_dead_letters(broker, &source, Some("no longer exists"))?;
    let successor = &mut RawClient::connect(broker.bootstrap())?;
    assert_eq!(set_config(successor, group, DEAD_LETTER_TOPIC, &target)?, 0);
    await_copies(&mut worker, 2, "")?;
    await_blocked_dead_letters(broker, &source, None)
}

/// Waits until the group has a finding about its dead letters with this cause, or none.
fn await_blocked_dead_letters(broker: &Broker, group: &str, cause: Option<&str>) -> Tested {
    eventually(&format!("blocked dead letters: {cause:?}"), || {
        let line = format!("GET /console/api/groups/{group}");
        let findings = request(broker.admin(), &line, &[], "")?.json()?["findings"].to_string();
        let is_blocked = findings.contains("cannot copy 1 record to its dead letter topic");
        Ok(cause.map_or(!is_blocked, |cause| is_blocked && findings.contains(cause)))
    })
}

/// The changelog of the pipeline `shop` for the topic `orders.v1` begins like those of a pipeline
/// `shop.orders` would.
fn reset_of_a_similar_name_keeps_the_state_of_a_pipeline(broker: &Broker) -> Tested {
    let (sql, changelog) = start_pipeline(broker, "shop")?;
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let id = requests::topic_id(admin, &changelog)?;
    let user = new_user(broker)?;
    Rules::of(broker, &user)?.allow(GROUP, DELETE)?;
    let reset = "POST /pipelines/shop.orders/reset";
    assert_eq!(request_as(broker, Listener::Admin, reset, &basic(&user, PASSWORD))?.status, 404);
    assert_eq!(requests::topic_id(admin, &changelog)?, id);
    sql.run("DROP PIPELINE shop")?;
    Ok(())
}

fn denied_write_is_reported_without_text_of_the_client(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(admin, "denied", 1, &[])?;
    let user = new_user(broker)?;
    let client = &mut connect_as(broker, &user)?;
    for name in [topic.as_str(), "<!channel> log in again", "log-in-at-evil.example"] {
        assert_eq!(produce_as(client, "billing", name)?, 29);
    }
    let finding = until("the finding", || {
        let overview =
            request(broker.admin(), "GET /console/api/overview?all=true", &[], "")?.json()?;
        let mut findings = overview["findings"].as_array().into_iter().flatten();
        Ok(findings.find(|finding| finding.to_string().contains(&user)).cloned())
    })?;
    assert_eq!(finding["level"], "info", "{finding}");
    assert_eq!(finding["title"], format!("The user `{user}` may not write to topic `{topic}`"));
    Ok(())
}

/// Monitoring tools rely on it.
fn permission_to_describe_the_cluster_lists_all_logs(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(admin, "sized", 1, &[])?;
    let user = new_user(broker)?;
    Rules::of(broker, &user)?.allow(CLUSTER, DESCRIBE)?;
    let named = DescribableLogDirTopic::default().with_topic(requests::topic_name(&topic));
    for topics in [None, Some(vec![named.with_partitions(vec![0])])] {
        let request = DescribeLogDirsRequest::default().with_topics(topics);
        let response = connect_as(broker, &user)?.call(4, &request)?;
        assert!(response.results[0].topics.iter().any(|it| **it.name == *topic), "{response:?}");
    }
    Ok(())
}

fn denied_name_with_a_star_is_logged_without_a_wildcard_grant(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let request = DescribeGroupsRequest::default().with_groups(vec![text("b*").into()]);
    assert_eq!(connect_as(broker, &user)?.call(5, &request)?.groups[0].error_code, 30);
    let line = until("the rejection in the log", || {
        let is_rejection = |line: &&str| line.contains(&user) && line.contains("b*");
        Ok(broker.stderr()?.lines().find(is_rejection).map(str::to_owned))
    })?;
    assert!(!line.contains("acl allow"), "{line}");
    Ok(())
}

fn console_shows_retention_only_with_describe_configs(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let user = new_user(broker)?;
    let topic = requests::create_topic(admin, "kept", 1, &[("retention.ms", "1555200000")])?;
    let mut rules = Rules::of(broker, &user)?;
    for (operation, is_shown) in [(DESCRIBE, false), (DESCRIBE_CONFIGS, true)] {
        rules.allow_on(TOPIC, &topic, operation)?;
        for path in ["topics".to_owned(), format!("topics/{topic}")] {
            let line = format!("GET /console/api/{path}");
            let body = request_as(broker, Listener::Admin, &line, &basic(&user, PASSWORD))?.body;
            assert!(body.contains(&topic), "{body}");
            assert_eq!(body.contains("1555200000") || body.contains("18 days"), is_shown, "{body}");
        }
    }
    Ok(())
}

/// Under one id, the logins of all clients would look like a client that reconnects.
fn logins_are_not_counted_as_a_client_without_an_id(broker: &Broker) -> Tested {
    let requests_of_others = || -> Tested<u64> {
        let metrics = request(broker.admin(), "GET /metrics", &[], "")?.body;
        let name = r#"vltava_client_requests_total{client_id="[other]"} "#;
        Ok(metrics.lines().find_map(|line| line.strip_prefix(name)).ok_or("no metric")?.parse()?)
    };
    let before = requests_of_others()?;
    connect_as(broker, &new_user(broker)?)?;
    assert!(requests_of_others()? > before);
    Ok(())
}
