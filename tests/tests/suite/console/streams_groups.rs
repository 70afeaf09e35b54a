//! Streams groups in the console, the commands, the metrics, the findings and the mirror.

use std::time::Duration;

use serde_json::{Value, json};
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::streams::{
    StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
};
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Suite, Tested, eventually, now_ms, requests, within,
};

use super::Console;
use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite) {
    suite.add(streams_group_is_shown_mirrored_reset_and_deleted).takes(8, 30);
    suite.add(missing_source_is_reported_after_the_application_exits).takes(45, 5);
}

/// A stream thread of the application `shop`, which reads `orders` and `rates`. It holds its next heartbeat.
struct Thread(StreamsGroupHeartbeatRequest);

impl Thread {
    fn new(process: &str, number: u8) -> Self {
        let changelog = TopicInfo { name: "shop-changelog".to_owned(), ..TopicInfo::default() };
        let subtopology = Subtopology {
            subtopology_id: "0".to_owned(),
            source_topics: vec!["orders".to_owned(), "rates".to_owned()],
            state_changelog_topics: vec![changelog],
            ..Subtopology::default()
        };
        Self(StreamsGroupHeartbeatRequest {
            group_id: "shop".to_owned(),
            member_id: format!("{process}{number}"),
            process_id: Some(process.to_owned()),
            rebalance_timeout_ms: 300_000,
            topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
            active_tasks: Some(Vec::new()),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            ..StreamsGroupHeartbeatRequest::default()
        })
    }

    /// Accepts the tasks in the response, and returns its error code.
    fn heartbeat(&mut self, client: &mut RawClient) -> Tested<i16> {
        let response = client.call(1, &self.0)?;
        self.0.member_epoch = response.member_epoch;
        self.0.topology = None;
        self.0.active_tasks = response.active_tasks;
        self.0.standby_tasks = response.standby_tasks;
        Ok(response.error_code)
    }
}

/// Starts a broker on which `shop` is five records behind in `orders`, and `rates` is missing.
fn start() -> Tested<(Console, RawClient)> {
    let console = Console::start_with(|options| {
        options
            .set("group.streams.initial.rebalance.delay.ms", "0")
            .set("group.streams.num.standby.replicas", "1")
    })?;
    console.vltava("topic create orders --partitions 3")?;
    console.vltava("group reset-offsets shop --topic orders --to-earliest --execute")?;
    let mut client = RawClient::connect(console.broker.bootstrap())?;
    client
        .call(9, &requests::produce_request("orders", 0, -1, RawBatch::of(5, now_ms()).encode()))?;
    Ok((console, client))
}

fn prints(console: &Console, command: &str, expected: &str) -> Tested {
    let output = console.vltava(command)?.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(output.contains(expected), "{command}: {output}");
    Ok(())
}

fn streams_group_is_shown_mirrored_reset_and_deleted() -> Tested {
    let (console, mut client) = start()?;
    let admin = console.admin()?;
    console.vltava("topic create rates --partitions 1")?;
    let mut threads = [Thread::new("a", 1), Thread::new("a", 2), Thread::new("b", 1)];
    eventually("a stable group", || {
        for thread in &mut threads {
            assert_eq!(thread.heartbeat(&mut client)?, 0);
        }
        Ok(admin.get("groups/shop")?["state"] == "Stable")
    })?;

    let page = admin.get("groups/shop")?;
    let described: Value = serde_json::from_str(&console.vltava("group describe shop --json")?)?;
    for processes in [&page["streams"]["processes"], &described[0]["processes"]] {
        let (a, b) = (&processes[0], &processes[1]);
        assert_eq!(json!([a["threads"], b["threads"]]), json!([2, 1]));
        assert_eq!(a["active_tasks"].as_array().map(Vec::len), Some(2));
        assert_eq!(a["active_tasks"], b["standby_tasks"]);
    }
    // Only the first task has a partition of `rates`.
    assert_eq!(page["partitions"], 4);
    assert_eq!(described[0]["offsets"].as_array().map(Vec::len), Some(4));
    assert_eq!(described[0]["offsets"][0]["lag"], 5);
    // `rates` has no committed offset, so its lag is known only while it is empty.
    assert_eq!(page["lag_records"], 5);
    client
        .call(9, &requests::produce_request("rates", 0, -1, RawBatch::of(1, now_ms()).encode()))?;
    assert_eq!(admin.get("groups/shop")?["lag_records"], Value::Null);
    prints(&console, "group list --type streams", "shop Stable streams")?;
    prints(&console, "group describe shop", "STANDBY TASKS a ")?;
    prints(&console, "group explain shop", "STANDBY TASKS a ")?;
    assert_eq!(admin.rejection("delete-group", &json!({ "group": "shop" }))?.0, 409);

    console.vltava("group reset-offsets shop --topic orders:0 --to-offset 2 --execute")?;
    assert_eq!(threads[0].heartbeat(&mut client)?, ErrorCode::UnknownMemberId.code());
    prints(&console, "group describe shop", "state Empty type streams")?;

    let target = Broker::start(BrokerOptions::new(BINARY))?;
    let (from, to) = (console.broker.bootstrap(), target.bootstrap());
    console.vltava(&format!(
        "mirror --from {from} --bootstrap {to} --topics orders --until-in-sync"
    ))?;
    prints(&console, &format!("group describe shop --bootstrap {to}"), "orders 0 2 5 3")?;

    prints(&console, "group delete-offsets shop --topic orders:0", "orders-0 deleted")?;
    console.vltava("group delete shop")?;
    assert_eq!(admin.request("groups/shop")?.status, 404);
    Ok(())
}

fn missing_source_is_reported_after_the_application_exits() -> Tested {
    const DETAIL: &str = "Source topics rates are missing.";
    let (console, mut client) = start()?;
    let admin = console.admin()?;
    let mut thread = Thread::new("a", 1);
    assert_eq!(thread.heartbeat(&mut client)?, 0);
    prints(&console, "group describe shop", "topics are missing")?;
    eventually("the group's state in the metrics", || {
        assert_eq!(thread.heartbeat(&mut client)?, 0);
        let metrics = admin.sql.request("GET /metrics", "")?.body;
        Ok(metrics.contains(r#"vltava_groups{state="NotReady"} 1"#))
    })?;

    thread.0.member_epoch = -1;
    assert_eq!(thread.heartbeat(&mut client)?, 0);
    let finding = within(Duration::from_mins(2), "a finding", || {
        Ok(admin.get("groups/shop")?["findings"].get(0).cloned())
    })?;
    assert_eq!(finding["title"], "Streams group `shop` lacks source topics");
    assert!(finding["cause"].to_string().contains(DETAIL), "{finding}");

    let guest = console.guest(&["describe --group shop", "describe --topic orders"])?;
    let page = guest.get("groups/shop")?.to_string();
    assert!(page.contains("lacks source topics") && !page.contains("rates"), "{page}");
    let owner = console.guest(&["describe --group shop", "describe --topic '*'"])?;
    assert_eq!(owner.get("groups/shop")?["streams"]["not_ready"], DETAIL);

    console.vltava("topic create rates --partitions 1")?;
    assert_eq!(admin.get("groups/shop")?["streams"]["not_ready"], Value::Null);
    Ok(())
}
