//! What becomes of a pipeline when its topics have other partitions than it needs, or than they had.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;
use vltava_streams::{NodeStatus, Pipeline, RunError, Topology, int64, nullable, tumbling, utf8};

use super::memory_log::MemoryLog;
use super::{runtime, start, until};

/// Orders with their customer, found by key and by what the order says.
fn joins() -> Topology {
    let t = Topology::new("joins");
    let text = (utf8(), nullable(utf8()));
    let customers = t.table("customers", (utf8(), utf8()));
    let orders = t.stream("orders", (utf8(), utf8()));
    orders.join(&customers, utf8(), |order, _, out| out.text(order.value)).to("out");
    t.stream("orders", text)
        .join_foreign(
            "addressed",
            t.stream("customers", text),
            |order, key| key.text(order.value.unwrap_or_default()),
            nullable(utf8()),
            |_, customer, out| out.text(customer.flatten().unwrap_or("nobody")),
        )
        .to("addressed");
    t
}

#[test]
fn failed_start_creates_no_internal_topics() {
    let log = MemoryLog::new(&[("orders", 4), ("customers", 2)]);
    let referring = "__repartition.joins.addressed.referring";
    let threads = runtime();
    let refused = Pipeline::start(joins().build().unwrap(), log.clone(), &threads);
    assert!(matches!(refused, Err(RunError::Partitions { .. })), "{refused:?}");
    assert_eq!(log.partitions(referring), 0);
    // Something else has left an empty one.
    log.grow(referring, 2);
    log.grow("customers", 4);
    let _pipeline = start(joins(), &log, &threads);
    assert_eq!(log.partitions(referring), 4);
    log.set("customers", "c", Some("Anna"));
    log.set("orders", "o", Some("c"));
    until("the customer", || log.values("addressed").contains(&"Anna".to_owned()));
}

#[test]
fn topics_get_the_partitions_that_the_program_sets() {
    let log = MemoryLog::new(&[("known", 3)]);
    let t = Topology::new("t");
    let text = (utf8(), utf8());
    let (orders, customers) = (t.stream("orders", text).partitions(12), t.table("customers", text));
    orders.join(&customers, utf8(), |order, _, out| out.text(order.value)).to("out").partitions(5);
    let others = t.table("others", text);
    t.stream("known", text).join(&others, utf8(), |it, _, out| out.text(it.value)).to("out");
    let threads = runtime();
    let _pipeline = start(t, &log, &threads);
    for (topic, expected) in [("orders", 12), ("customers", 12), ("others", 3)] {
        assert_eq!(log.partitions(topic), expected, "{topic}");
    }
    log.set("customers", "c", Some("Anna"));
    log.set("orders", "c", Some("1"));
    until("the output", || log.partitions("out") == 5);
}

/// Items are counted for each minute, behind `group_by`; and if it `counts` for each key before that, too.
fn minutes(counts: bool) -> Topology {
    let t = Topology::new("minutes");
    let items = t.stream("items", (utf8(), utf8()));
    let minute = tumbling(Duration::from_mins(1));
    let text = |it: vltava_streams::Record<'_, _, vltava_streams::Int64>,
                out: &mut vltava_streams::Buffer| {
        let count: i64 = it.value;
        out.text(&count.to_string());
    };
    if counts {
        items
            .count("seen")
            .group_by("all", utf8(), |_, key| key.text("all"))
            .window(minute)
            .aggregate("minutes", int64(), |count, _, out| out.int64(count.unwrap_or(0) + 1))
            .map_values(utf8(), text)
            .to("out");
    } else {
        let all = items.group_by("all", utf8(), |_, key| key.text("all"));
        all.window(minute).count("minutes").map_values(utf8(), text).to("out");
    }
    t
}

/// Sends an item of a minute to each of so many partitions.
fn send(log: &MemoryLog, partitions: i32, minute: i64) {
    for partition in 0..partitions {
        let item = [(Some("key"), Some("item"))];
        log.append_batch(Timestamp(1_800_000_000_000 + minute * 60_000), "items", partition, &item);
    }
}

#[test]
fn new_partition_gets_a_task_without_keyed_state() {
    let (log, threads) = (MemoryLog::new(&[("items", 2), ("out", 1)]), runtime());
    let mut pipeline = start(minutes(false), &log, &threads);
    send(&log, 2, 0);
    log.grow("items", 3);
    pipeline.watch().refresh();
    until("a task for the new partition", || pipeline.is_whole());
    let counted = |pipeline: &Pipeline, expected: u64| {
        let is_counted = |node: &NodeStatus| node.name == "minutes" && node.records == expected;
        until("the items", || pipeline.status().nodes.iter().any(is_counted));
    };
    send(&log, 3, 1);
    counted(&pipeline, 5);
    send(&log, 3, 2);
    until("both minutes", || log.values("out") == ["2", "3"]);
    counted(&pipeline, 8);
    drop(pipeline);
    log.grow("items", 5);
    pipeline = start(minutes(false), &log, &threads);
    send(&log, 5, 3);
    until("the next minute", || log.values("out") == ["2", "3", "3"]);
    assert_eq!(pipeline.status().state, "running");
}

#[test]
fn new_partition_stops_all_tasks_with_keyed_state() {
    let (log, threads) = (MemoryLog::new(&[("items", 2), ("out", 1)]), runtime());
    let stops = |pipeline: &Pipeline| {
        let stopped =
            || pipeline.status().tasks.into_iter().filter_map(|it| it.stopped).collect::<Vec<_>>();
        until("the reasons", || stopped().len() == 3);
        assert!(stopped()[0].contains("items have changed from 2 to 3"), "{:?}", stopped());
        assert!(stopped()[0].contains("vltava pipeline reset minutes --to-earliest"));
    };
    let pipeline = start(minutes(true), &log, &threads);
    send(&log, 1, 0);
    until("the first item", || pipeline.status().nodes[0].records == 1);
    // The records arrive before the pipeline is notified.
    log.grow("items", 3);
    send(&log, 3, 1);
    pipeline.watch().refresh();
    stops(&pipeline);
    pipeline.resume();
    until("the resume", || !pipeline.is_resuming());
    stops(&pipeline);
    drop(pipeline);
    let pipeline = start(minutes(true), &log, &threads);
    stops(&pipeline);
    drop(pipeline);
    let read = [0, 1].map(|partition| log.committed("minutes", "items", partition).unwrap_or(0));
    assert_eq!(read, [1, 0]);
}

#[test]
fn new_partition_stops_no_task_if_none_has_read_a_record() {
    for is_running in [true, false] {
        let (log, threads) = (MemoryLog::new(&[("items", 2), ("out", 1)]), runtime());
        let running = Some(start(minutes(true), &log, &threads)).filter(|_| is_running);
        log.grow("items", 3);
        send(&log, 3, 0);
        let pipeline = running.unwrap_or_else(|| start(minutes(true), &log, &threads));
        pipeline.watch().refresh();
        until("the items", || pipeline.status().nodes[0].records == 3);
        until("all tasks", || pipeline.is_whole());
    }
}

#[test]
fn merged_topics_without_keyed_state_may_grow_one_after_the_other() {
    let (log, threads) = (MemoryLog::new(&[("orders", 1), ("returns", 1)]), runtime());
    let (t, text) = (Topology::new("both"), (utf8(), utf8()));
    let both = t.stream("orders", text).merge(t.stream("returns", text));
    both.group_by("by-item", utf8(), |it, key| key.text(it.value)).to("out");
    let pipeline = start(t, &log, &threads);
    log.grow("orders", 2);
    pipeline.watch().refresh();
    let stopped = || pipeline.status().tasks.iter().filter(|task| task.stopped.is_some()).count();
    until("the partition without a task", || stopped() == 1);
    log.append_all("orders", 1, &[(Some("k"), Some("second"))]);
    log.append_all("orders", 0, &[(Some("k"), Some("first"))]);
    until("the other task", || log.values("out") == ["first"]);
    log.grow("returns", 2);
    pipeline.watch().refresh();
    until("the new task", || log.values("out") == ["first", "second"] && stopped() == 0);
}

#[test]
fn topic_that_outgrows_its_repartition_topic_stops_the_tasks_until_a_reset() {
    let log = MemoryLog::new(&[("orders", 2), ("returns", 2), ("out", 1)]);
    let topology = || {
        let t = Topology::new("both");
        let text = (utf8(), utf8());
        let returns =
            t.stream("returns", text).group_by("by-item", utf8(), |it, key| key.text(it.value));
        t.stream("orders", text)
            .merge(returns)
            .count("counts")
            .map_values(utf8(), |it, out| out.text(&it.value.to_string()))
            .to("out");
        t
    };
    let threads = runtime();
    let send = || (0..20).for_each(|item| log.set("returns", "r", Some(&format!("item {item}"))));
    let pipeline = start(topology(), &log, &threads);
    send();
    until("the first counts", || log.values("out").len() == 20);
    drop(pipeline);
    log.grow("orders", 3);
    let pipeline = start(topology(), &log, &threads);
    let stopped = pipeline.status().tasks.into_iter().find_map(|task| task.stopped);
    assert!(
        stopped.as_ref().is_some_and(|it| it.contains("have 3 and 2 partitions")),
        "{stopped:?}"
    );
    super::changes::reset(&pipeline);
    send();
    until("the other counts", || log.values("out").len() == 40);
}
