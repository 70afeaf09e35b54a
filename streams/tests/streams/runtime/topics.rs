//! What becomes of a pipeline when its topics have other partitions than it needs, or than they had.

use std::time::Duration;

use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_streams::log_access::LogAccess;
use vltava_streams::{
    FinishError, NodeStatus, Pipeline, Topology, WaitReason, int64, json, nullable, raw, tumbling,
    utf8,
};

use super::memory_log::MemoryLog;
use super::{TIMEOUT, numbering, runtime, start, until};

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
fn first_start_with_unequal_partitions_stops_the_tasks_until_they_fit() {
    let referring = "__repartition.joins.addressed.referring";
    // Another node has created one repartition topic while the inputs were smaller.
    let log = MemoryLog::new(&[("orders", 4), ("customers", 2), (referring, 2)]);
    let threads = runtime();
    let pipeline = start(joins(), &log, &threads);
    let stopped = pipeline.status().tasks.into_iter().find_map(|task| task.stopped);
    assert!(
        stopped.as_ref().is_some_and(|it| it.contains("have 4 and 2 partitions")),
        "{stopped:?}"
    );
    let rejected = pipeline.finish(None, TIMEOUT);
    assert!(matches!(rejected, Err(FinishError::Rejected(_))), "{rejected:?}");
    for topic in [referring, "__repartition.joins.addressed.referred"] {
        assert_eq!(log.partitions(topic), 2, "{topic}");
    }
    log.grow("customers", 4);
    pipeline.watch().refresh();
    until("all tasks", || pipeline.is_whole());
    log.set("customers", "c", Some("Anna"));
    log.set("orders", "o", Some("c"));
    until("the customer", || log.values("addressed").contains(&"Anna".to_owned()));
}

#[test]
fn topics_get_the_partitions_that_the_program_sets() {
    let log = MemoryLog::new(&[("known", 3)]);
    let t = Topology::new("t");
    let text = (utf8(), utf8());
    let orders = t.stream("orders", text).partitions(12);
    let customers = t.table("customers", text);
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
    let log = MemoryLog::new(&[("items", 2), ("out", 1)]);
    let threads = runtime();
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
    let log = MemoryLog::new(&[("items", 2), ("out", 1)]);
    let threads = runtime();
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
fn topic_that_is_created_again_with_more_partitions_stops_tasks_with_keyed_state() {
    let log = MemoryLog::new(&[("in", 2), ("out", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    log.set("in", "k", Some("a"));
    until("the first number", || log.values("out") == ["1 a"]);
    log.delete("in");
    log.grow("in", 3);
    pipeline.watch().refresh();
    let is_reported = |reason: String| reason.contains("have changed from 2 to 3");
    until("the reason", || {
        pipeline.status().tasks.into_iter().filter_map(|it| it.stopped).any(is_reported)
    });
    assert_eq!(log.partitions("__streams.numbering.in"), 2);
}

#[test]
fn only_the_partition_of_a_stopped_task_may_be_moved_without_a_pause() {
    let log = MemoryLog::new(&[("in", 2), ("out", 1)]);
    let threads = runtime();
    let t = Topology::new("picky");
    t.stream("in", (raw(), json())).to("out");
    let pipeline = start(t, &log, &threads);
    log.append("in", 1, "{");
    let failed = || pipeline.status().tasks.iter().map(|it| it.failed_offset).collect::<Vec<_>>();
    until("the stop", || failed() == [None, Some(0)]);
    let reading = || [0, 1].map(|at| pipeline.may_be_reading("in", PartitionIndex(at)));
    assert_eq!(reading(), [true, false]);
    pipeline.pause();
    assert_eq!(reading(), [false, false]);
}

#[test]
fn node_with_old_metadata_writes_no_result_for_a_moved_key() {
    let log = MemoryLog::new(&[("in", 2), ("out", 1)]);
    let threads = runtime();
    let place = |key: &str, partitions| partition_of_key(key.as_bytes(), partitions).0;
    let mut keys = (0..100).map(|number: i32| number.to_string());
    let key = keys.find(|key| (place(key, 2), place(key, 3)) == (0, 1)).unwrap();
    let pipeline = start(numbering(), &log, &threads);
    log.set("in", &key, Some("a"));
    until("the first number", || log.values("out") == ["1 a"]);
    log.grow_elsewhere("in", 3);
    log.set("in", &key, Some("b"));
    until("the new metadata", || log.topic(&TopicName::new("in")).unwrap().partitions == 3);
    pipeline.watch().refresh();
    until("the stop", || pipeline.status().tasks.iter().all(|task| task.stopped.is_some()));
    drop(pipeline);
    assert_eq!(log.values("out"), ["1 a"]);
    assert_eq!(log.committed("numbering", "in", 1).unwrap_or(0), 0);
}

#[test]
fn task_waits_while_an_output_partition_is_gone_and_loses_nothing() {
    let log = MemoryLog::new(&[("in", 1), ("out", 2)]);
    let threads = runtime();
    let place = |key: &&str| partition_of_key(key.as_bytes(), 2).0;
    let keys =
        [0, 1].map(|at| ["a", "b", "c", "d", "e"].into_iter().find(|it| place(it) == at).unwrap());
    let pipeline = start(numbering(), &log, &threads);
    let task = || pipeline.status().tasks.remove(0);
    log.set("in", keys[0], Some("x"));
    until("the first number", || task().committable_offset == 1);
    // The task makes one more output before it is notified.
    log.delete("out");
    log.grow("out", 1);
    log.set("in", keys[1], Some("y"));
    let waits = || task().waits.is_some_and(|wait| wait.reason == WaitReason::RemovedOutput);
    until("the reason", waits);
    pipeline.watch().refresh();
    log.set("in", keys[0], Some("z"));
    // A reply follows a whole turn, and the second turn began after the record.
    (0..2).for_each(|_| drop(pipeline.store("n").unwrap().get(b"").unwrap()));
    assert_eq!((task().position, task().lag), (2, 2));
    log.grow("out", 2);
    pipeline.watch().refresh();
    until("both numbers", || log.values("out") == ["2 z", "1 y"]);
    // A deleted topic is created again as it was.
    log.delete("out");
    pipeline.watch().refresh();
    log.set("in", keys[1], Some("w"));
    until("the next number", || log.values("out") == ["2 w"]);
    assert_eq!(log.partitions("out"), 2);
}

#[test]
fn new_partition_stops_no_task_if_none_has_read_a_record() {
    for is_running in [true, false] {
        let log = MemoryLog::new(&[("items", 2), ("out", 1)]);
        let threads = runtime();
        let running = is_running.then_some(start(minutes(true), &log, &threads));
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
    let log = MemoryLog::new(&[("orders", 1), ("returns", 1)]);
    let threads = runtime();
    let t = Topology::new("both");
    let text = (utf8(), utf8());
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
    let by_item = "__repartition.both.by-item";
    let log = MemoryLog::new(&[("orders", 2), ("returns", 2), ("out", 1), (by_item, 1)]);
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
    assert_eq!(log.partitions(by_item), 2, "an empty topic is created again");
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

#[test]
fn input_that_is_created_again_is_reported() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    let is_reported = || pipeline.status().tasks.iter().any(|it| it.recreated_ago_ms.is_some());
    log.set("in", "k", Some("a"));
    until("the first number", || log.values("out") == ["1 a"]);
    assert!(!is_reported());
    log.delete("in");
    log.grow("in", 1);
    pipeline.watch().refresh();
    until("the report", is_reported);
}

#[test]
fn keys_from_before_a_topic_has_grown_are_reported_also_after_a_restart() {
    let log = MemoryLog::new(&[("in", 3), ("out", 1)]);
    let threads = runtime();
    for key in (0..20).map(|number: i32| number.to_string()) {
        log.append_all("in", 0, &[(Some(&key), Some("v"))]);
    }
    for _ in 0..2 {
        let t = Topology::new("t");
        let text = (utf8(), utf8());
        let checked = t.stream("in", text).check_keys();
        let rekeyed = checked.map(text, |it, key, value| {
            write!(key, "{}!", it.key);
            value.text(it.value);
        });
        rekeyed.count("counts").map_values(utf8(), |_, out| out.text("counted")).to("out");
        let pipeline = start(t, &log, &threads);
        until("all counts", || log.values("out").len() == 20);
        until("the report", || pipeline.status().nodes.iter().any(|node| node.scattered > 0));
    }
}

#[test]
fn record_whose_small_outputs_exceed_a_batch_fails_with_that_reason() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let threads = runtime();
    let t = Topology::new("t");
    let text = (utf8(), utf8());
    let many = t.stream("in", text).flat_map(text, |_, out| {
        (0..2000).for_each(|_| out.emit(Some(b"k"), Some(&[b'v'; 1000])));
    });
    many.to("out");
    let pipeline = start(t, &log, &threads);
    log.set("in", "k", Some("a"));
    let reason = || pipeline.status().tasks.remove(0).stopped;
    until("the stop", || reason().is_some());
    assert!(reason().unwrap().contains("into one batch together"), "{:?}", reason());
}
