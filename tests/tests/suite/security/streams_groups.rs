//! What a member of a streams group can make the broker create and store.

use vltava_metadata::audit::Outcome;
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::streams::{
    CopartitionGroup, KeyValue, StreamsGroupDescribeRequest,
    StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response,
    Subtopology, TopicInfo,
};
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Suite, Tested, eventually, requests, streams_group, until,
};

use super::audit::await_events;
use super::commands::run_as_admin;
use super::permissions::streams::{internal_topic, join, leave, subtopology};
use super::permissions::{self, CREATE, DESCRIBE, GROUP, READ, Rules, TOPIC};
use super::{connect_as, new_user};
use crate::suite::BINARY;

const INPUT: &str = "input";
const CHANGELOG: &str = "input-changelog";
const STRING_BYTES_MAX: usize = 0x7fff;

/// A change to a valid subtopology.
type Edit = fn(&mut Subtopology);

pub(super) fn add(suite: &mut Suite) {
    suite.add(internal_topic_is_created_with_the_permissions_of_the_member).takes(2, 40);
    suite.add(failed_creation_is_in_the_status).takes(3, 60);
    suite.add(every_topic_of_a_topology_needs_the_describe_permission).takes(1, 40);
    suite.add(hostile_topology_is_rejected_and_leaves_no_group).takes(2, 60);
    suite.add(error_with_the_longest_group_id_can_be_decoded).takes(1, 40);
}

/// A broker with the source topic, and a user who may join all groups and describe all topics.
fn start() -> Tested<(Broker, String, RawClient)> {
    let options = BrokerOptions::new(BINARY)
        .secured()
        .set("audit.interval.ms", "200")
        .set("offsets.topic.num.partitions", "1")
        .set("group.streams.initial.rebalance.delay.ms", "0")
        .set("user.max.partitions", "8")
        .set("user.max.group.bytes", "4000000");
    let broker = Broker::start(options)?;
    run_as_admin(&broker, &format!("topic create {INPUT} --partitions 2"))?;
    permissions::new_group(broker.bootstrap(), INPUT)?;
    let user = new_user(&broker)?;
    let mut rules = Rules::of(&broker, &user)?;
    rules.allow(GROUP, READ)?;
    rules.allow(TOPIC, DESCRIBE)?;
    let client = connect_as(&broker, &user)?;
    Ok((broker, user, client))
}

fn edited_join(edit: Edit) -> Request {
    let mut part = subtopology(INPUT);
    edit(&mut part);
    join("app", part)
}

fn changelogs(count: usize) -> Vec<TopicInfo> {
    (0..count).map(|number| internal_topic(&format!("c{number}"))).collect()
}

fn repartition_topic(partitions: i32) -> Vec<TopicInfo> {
    vec![TopicInfo { partitions, ..internal_topic("repartition") }]
}

fn accepted(client: &mut RawClient, request: &Request) -> Tested<Response> {
    let response = client.call(1, request)?;
    assert_eq!((response.error_code, response.throttle_time_ms), (0, 0), "{response:?}");
    Ok(response)
}

/// Joins, waits for a failed creation, and leaves. The next join then starts an attempt at once.
fn check_creation_fails(client: &mut RawClient, edit: Edit, expected: &str) -> Tested {
    let mut member_epoch = accepted(client, &edited_join(edit))?.member_epoch;
    let detail = until(&format!("the creation fails with {expected}"), || {
        let response = accepted(client, &Request { member_epoch, ..leave("app") })?;
        member_epoch = response.member_epoch;
        let mut details = response.status.into_iter().map(|status| status.status_detail);
        Ok(details.find(|detail| detail.contains("Creation failed")))
    })?;
    assert!(detail.contains(expected), "{detail}");
    accepted(client, &leave("app")).map(drop)
}

fn partition_count(client: &mut RawClient, topic: &str) -> Tested<usize> {
    let request = requests::metadata_request(&[topic]).with_allow_auto_topic_creation(false);
    Ok(client.call(12, &request)?.topics[0].partitions.len())
}

fn describe_error(client: &mut RawClient, group: &str) -> Tested<i16> {
    let group_ids = vec![group.to_owned()];
    let request = StreamsGroupDescribeRequest { group_ids, ..Default::default() };
    Ok(client.call(1, &request)?.groups[0].error_code)
}

fn internal_topic_is_created_with_the_permissions_of_the_member() -> Tested {
    let (broker, user, mut client) = start()?;
    check_creation_fails(&mut client, |_| {}, &format!("Create permission for topic {CHANGELOG}"))?;
    assert_eq!(partition_count(&mut client, CHANGELOG)?, 0);

    Rules::of(&broker, &user)?.allow_on(TOPIC, CHANGELOG, CREATE)?;
    let request = edited_join(|_| {});
    eventually("the member has tasks", || {
        Ok(accepted(&mut client, &request)?.active_tasks.is_some_and(|it| !it.is_empty()))
    })?;
    assert_eq!(partition_count(&mut client, CHANGELOG)?, 2);
    await_events(&broker, &format!("--kind change --user {user}"), |events| {
        let has = |result: Outcome| {
            events.iter().any(|it| it.action == "topic.create" && it.result == result)
        };
        has(Outcome::Denied) && has(Outcome::Ok)
    })
    .map(drop)
}

fn failed_creation_is_in_the_status() -> Tested {
    let (broker, user, mut client) = start()?;
    Rules::of(&broker, &user)?.allow(TOPIC, CREATE)?;
    let long_setting: Edit = |part| {
        let setting = KeyValue { key: "x".repeat(STRING_BYTES_MAX), value: String::new() };
        part.state_changelog_topics[0].topic_configs.push(setting);
    };
    let cases: [(Edit, &str); 4] = [
        (|it| it.state_changelog_topics[0].replication_factor = 3, "only 1 broker(s)"),
        (long_setting, "Unknown topic config name"),
        (|it| it.repartition_source_topics = repartition_topic(9), "user.max.partitions allows 8"),
        (|it| it.repartition_source_topics = repartition_topic(i32::MAX), "number of partitions"),
    ];
    for (edit, expected) in cases {
        check_creation_fails(&mut client, edit, expected)?;
    }
    assert_eq!(partition_count(&mut client, CHANGELOG)?, 0);

    // The first topic uses up the quota. That does not throttle the heartbeats.
    run_as_admin(&broker, &format!("quota set --user {user} controller_mutation_rate=0.001"))?;
    let two_topics: Edit = |it| it.state_changelog_topics = changelogs(2);
    check_creation_fails(&mut client, two_topics, "c1 (The throttling quota")?;
    assert_eq!([partition_count(&mut client, "c0")?, partition_count(&mut client, "c1")?], [2, 0]);
    Ok(())
}

fn every_topic_of_a_topology_needs_the_describe_permission() -> Tested {
    let (broker, user, mut client) = start()?;
    let request = edited_join(|part| {
        part.repartition_source_topics = repartition_topic(1);
        part.repartition_sink_topics = vec!["sink".to_owned()];
    });
    accepted(&mut client, &request)?;
    assert_eq!(streams_group::describe(broker.bootstrap(), "app")?.group_state, "NotReady");
    let mut rules = Rules::of(&broker, &user)?;
    for topic in [INPUT, CHANGELOG, "repartition", "sink"] {
        rules.clear()?;
        rules.allow(GROUP, READ)?;
        rules.allow(TOPIC, DESCRIBE)?;
        assert_eq!(describe_error(&mut client, "app")?, 0);
        rules.deny_on(TOPIC, topic, DESCRIBE)?;
        let codes = [client.call(1, &request)?.error_code, describe_error(&mut client, "app")?];
        assert_eq!(codes, [ErrorCode::TopicAuthorizationFailed.code(); 2], "{topic}");
    }
    Ok(())
}

fn hostile_topology_is_rejected_and_leaves_no_group() -> Tested {
    let (_broker, _, mut client) = start()?;
    let invalid = ErrorCode::StreamsInvalidTopology;
    let full = ErrorCode::GroupMaxSizeReached;
    let negative_index: Edit = |part| {
        let group = CopartitionGroup { source_topics: vec![-1], ..CopartitionGroup::default() };
        part.copartition_groups.push(group);
    };
    let many_settings: Edit = |part| {
        let setting = KeyValue { key: "k".into(), value: "v".into() };
        part.state_changelog_topics[0].topic_configs = vec![setting; 30_000];
    };
    let cases: [(Edit, ErrorCode, &str); 9] = [
        (|it| it.source_topics.push("x".repeat(STRING_BYTES_MAX)), invalid, "not valid"),
        (|it| it.source_topics.push("__consumer_offsets".into()), invalid, "prohibited"),
        (|it| it.state_changelog_topics[0].name = "__audit".into(), invalid, "prohibited"),
        (|it| it.repartition_source_topics = repartition_topic(0), invalid, "no partition count"),
        (negative_index, invalid, "out of range"),
        (|it| it.source_topic_regex.push(".*".into()), ErrorCode::InvalidRequest, "Regular"),
        (|it| it.source_topics = vec!["x".repeat(249); 4_000], invalid, "at most"),
        (|it| it.state_changelog_topics = changelogs(5_000), invalid, "at most 5000"),
        (many_settings, full, "user.max.group.bytes"),
    ];
    for (edit, code, expected) in cases {
        let response = client.call(1, &edited_join(edit))?;
        let message = response.error_message.unwrap_or_default();
        assert_eq!(response.error_code, code.code(), "{expected}: {message}");
        assert!(message.contains(expected), "{expected}: {message}");
        assert_eq!(describe_error(&mut client, "app")?, ErrorCode::GroupIdNotFound.code());
    }
    Ok(())
}

/// The message quotes the id. Like Java's decoder, ours rejects a longer string than that id.
fn error_with_the_longest_group_id_can_be_decoded() -> Tested {
    let (_broker, _, mut client) = start()?;
    let group = "g".repeat(STRING_BYTES_MAX);
    let codes = [client.call(0, &leave(&group))?.error_code, describe_error(&mut client, &group)?];
    assert_eq!(codes, [ErrorCode::GroupIdNotFound.code(); 2]);
    Ok(())
}
