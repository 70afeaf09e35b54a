//! Programs that change, and state that is missing: a pipeline continues with its state, or says why not.

use vltava_streams::{Pipeline, Topology, raw, utf8};

use super::memory_log::MemoryLog;
use super::{numbering, runtime, start, until};

/// Resets a pipeline to its committed offsets, like `vltava pipeline reset --to-current`.
pub(super) fn reset(pipeline: &Pipeline) {
    pipeline.pause();
    until("the pause", || !pipeline.is_running());
    pipeline.reset().unwrap();
    pipeline.watch().refresh();
    until("the new tasks", || pipeline.is_whole());
    pipeline.resume();
}

/// Asserts that all tasks have stopped from the start, for a reason with these words.
fn assert_stopped(pipeline: &Pipeline, words: &str) {
    for task in pipeline.status().tasks {
        assert!(task.stopped.as_ref().is_some_and(|it| it.contains(words)), "{task:?}");
    }
    until("offsets that an operator may set", || !pipeline.is_running());
}

/// Counts the records of `source`, which it may join with a table and merge with another topic.
fn counts(source: &str, table: Option<&str>, merged: Option<&str>) -> Topology {
    let t = Topology::new("counts");
    let text = (utf8(), utf8());
    let mut clicks = t.stream(source, text).boxed();
    if let Some(table) = table.map(|topic| t.table(topic, text)) {
        clicks = clicks.left_join(&table, utf8(), |it, _, out| out.text(it.value)).boxed();
    }
    if let Some(topic) = merged {
        clicks = clicks.merge(t.stream(topic, text)).boxed();
    }
    clicks.count("seen").map_values(utf8(), |it, out| out.text(&it.value.to_string())).to("out");
    t
}

#[test]
fn joined_or_merged_topic_comes_and_goes_whatever_its_name() {
    let log = MemoryLog::new(&[("clicks", 1)]);
    let threads = runtime();
    let versions = [
        (Some("accounts"), None),
        (None, None),
        (Some("users"), None),
        (None, Some("bots")),
        (Some("accounts"), Some("bots")),
        (None, None),
    ];
    for (count, (table, merged)) in (1..).zip(versions) {
        let pipeline = start(counts("clicks", table, merged), &log, &threads);
        log.set("clicks", "k", Some("click"));
        until("the count", || log.values("out").last() == Some(&format!("{count}")));
        assert_eq!(pipeline.status().state, "running");
    }
}

#[test]
fn state_of_other_topics_stops_the_pipeline_until_a_reset() {
    let log = MemoryLog::new(&[("clicks", 1), ("views", 1)]);
    let threads = runtime();
    drop(start(counts("clicks", None, None), &log, &threads));
    let pipeline = start(counts("views", None, None), &log, &threads);
    assert_stopped(&pipeline, "__streams.counts.clicks holds the state of another version");
    reset(&pipeline);
    log.set("views", "k", Some("view"));
    until("the count", || log.values("out") == ["1"]);
    assert_eq!(log.partitions("__streams.counts.clicks"), 0);
}

#[test]
fn merge_of_topics_with_separate_changelogs_stops_the_pipeline() {
    let log = MemoryLog::new(&[("clicks", 1), ("views", 1)]);
    let threads = runtime();
    let separate = counts("clicks", None, None);
    separate.stream("views", (utf8(), raw())).count("views").to("out");
    drop(start(separate, &log, &threads));
    let pipeline = start(counts("clicks", None, Some("views")), &log, &threads);
    assert_stopped(&pipeline, "changelogs, __streams.counts.clicks and __streams.counts.views");
}

#[test]
fn missed_tombstones_are_reported_unless_a_repair_corrects_the_state() {
    let log = MemoryLog::new(&[("clicks", 1), ("accounts", 1)]);
    let threads = runtime();
    let topology = || counts("clicks", Some("accounts"), None);
    let write = || {
        log.set("accounts", "k", Some("account"));
        log.set("clicks", "k", Some("click"));
    };
    write();
    let pipeline = start(topology(), &log, &threads);
    until("the first count", || log.values("out").len() == 1);
    drop(pipeline);
    for _ in 0..3 {
        write();
    }
    log.drop_tombstones("accounts", 3);
    log.drop_tombstones("clicks", 3);
    let pipeline = start(topology(), &log, &threads);
    until("all counts", || log.values("out").len() == 4);
    let tasks = pipeline.status().tasks;
    let missed = |topic: &str| {
        let task = tasks.iter().find(|task| task.topic == topic).unwrap();
        task.deleted_unread.map(|missing| missing.records)
    };
    assert_eq!([missed("clicks"), missed("accounts")], [Some(2), None]);
}

#[test]
fn table_with_other_partitions_stops_the_pipeline_until_they_fit() {
    let log = MemoryLog::new(&[("clicks", 2), ("accounts", 1)]);
    let threads = runtime();
    drop(start(counts("clicks", None, None), &log, &threads));
    let pipeline = start(counts("clicks", Some("accounts"), None), &log, &threads);
    assert_stopped(&pipeline, "accounts and clicks are read together, but have 1 and 2 partitions");
    log.grow("accounts", 2);
    pipeline.watch().refresh();
    log.set("clicks", "k", Some("click"));
    until("the count", || log.values("out") == ["1"]);
}

#[test]
fn committed_offsets_without_a_changelog_stop_the_pipeline_until_a_reset() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    log.set("in", "k", Some("a"));
    until("the first number", || log.values("out") == ["1 a"]);
    drop(pipeline);
    // A mirror copies everything else.
    log.delete("__streams.numbering.in");
    log.set("in", "k", Some("b"));
    assert_stopped(&start(numbering(), &log, &threads), "__streams.numbering.in does not exist");
    let pipeline = start(numbering(), &log, &threads);
    assert_stopped(&pipeline, "vltava pipeline reset numbering --to-earliest");
    log.reset_offset("numbering", "in", 0);
    reset(&pipeline);
    until("all numbers again", || log.values("out") == ["1 a", "1 a", "2 b"]);
}

#[test]
fn standby_with_another_version_of_a_store_reports_it() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let version = |version: u32| {
        let t = Topology::new("t");
        let counts = t.stream("in", (utf8(), raw())).count("seen").version(version);
        counts.map_values(utf8(), |it, out| out.text(&it.value.to_string())).to("out");
        t
    };
    let old = start(version(1), &log, &threads);
    log.set("in", "k", Some("a"));
    until("the count", || log.values("out") == ["1"]);
    drop(old);
    log.follow("__streams.t.in", true);
    let new = start(version(2), &log, &threads);
    let task = || new.status().tasks.remove(0);
    until("the report", || task().stopped.is_some_and(|it| it.contains("cannot take over")));
    assert!(task().standby);
    // The steps of the guide.
    new.pause();
    log.follow("__streams.t.in", false);
    until("the task", || !task().standby);
    new.forget("seen").unwrap();
    new.resume();
    log.set("in", "k", Some("b"));
    until("a new count", || log.values("out") == ["1", "1"]);
    assert_eq!(new.status().state, "running");
}
