//! Pipelines without state: exactly once by default, at least once on request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use vltava_protocol::ids::Offset;
use vltava_streams::log_access::Position;
use vltava_streams::{
    BuildError, OnFault, RawRecord, Sink, SinkConnection, SinkError, SinkSource, Topology, raw,
    utf8,
};

use super::changes::reset;
use super::memory_log::MemoryLog;
use super::{counting, numbering, runtime, shouting, start, until};

const CHANGELOG: &str = "__streams.shouting.in";

#[test]
fn only_at_least_once_repeats_outputs_without_committed_offsets() {
    let at_least_once: fn() -> Topology = || shouting().at_least_once();
    for (topology, expected) in [(at_least_once, &["A", "A", "B"][..]), (shouting, &["A", "B"])] {
        let log = MemoryLog::new(&[("in", 1)]);
        let threads = runtime();
        let pipeline = start(topology(), &log, &threads);
        log.append("in", 0, "a");
        until("the output", || log.values("out") == ["A"]);
        drop(pipeline);
        log.forget_offsets();
        let _pipeline = start(topology(), &log, &threads);
        log.append("in", 0, "b");
        until("the next output", || log.values("out").ends_with(&["B".into()]));
        assert_eq!(log.values("out"), expected);
    }
}

#[test]
fn topology_that_cannot_have_its_guarantee_is_rejected() {
    let rejected = counting().at_least_once().build();
    assert!(matches!(rejected, Err(BuildError::AtLeastOnce { .. })), "{rejected:?}");
    let copy = |name: &str, topic: &str| {
        let t = Topology::new(name);
        t.stream(topic, (raw(), raw())).to("out");
        t.build()
    };
    assert!(matches!(copy("a.b", "in"), Err(BuildError::Dot { .. })));
    assert!(matches!(copy("a b", "in"), Err(BuildError::Changelog { .. })));
    assert!(matches!(copy("a", &"i".repeat(249)), Err(BuildError::Changelog { .. })));
}

#[test]
fn changelog_decides_the_guarantee_until_a_reset() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(shouting().at_least_once(), &log, &threads);
    log.append("in", 0, "a");
    until("the output", || log.values("out") == ["A"]);
    assert_eq!(log.partitions(CHANGELOG), 0);
    // Another node starts a version without the option.
    log.grow(CHANGELOG, 1);
    pipeline.watch().refresh();
    until("the commit", || log.committed("shouting", "in", 0) == Some(1));
    log.append("in", 0, "b");
    until("the next output", || log.values("out") == ["A", "B"]);
    assert!(log.batches(CHANGELOG) > 0);
    reset(&pipeline);
    log.append("in", 0, "c");
    until("the last output", || log.values("out") == ["A", "B", "C"]);
    assert_eq!(log.partitions(CHANGELOG), 0);
}

#[test]
fn dropped_records_cause_two_entries_per_second_at_most() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let begun = Instant::now();
    let t = Topology::new("t");
    t.stream("in", (raw(), utf8())).filter(|_| false).to("out");
    let pipeline = start(t, &log, &threads);
    for position in 1..=30 {
        log.append("in", 0, "a");
        until("the record", || pipeline.status().tasks[0].position == position);
    }
    until("the last entry", || pipeline.status().tasks[0].committable_offset == 30);
    let entries = log.batches("__streams.t.in") as u128;
    assert!(entries <= 1 + begun.elapsed().as_millis() / 500, "{entries} entries");
}

#[test]
fn offsets_that_were_reset_while_it_was_stopped_are_applied_once() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let mut outputs = 0;
    // Back, which clears the state; no reset; forward, which keeps it.
    for (offset, new) in [(None, "1 a"), (Some(0), "1 a,2 b"), (None, "3 c"), (Some(4), "")] {
        log.set("in", "k", Some(new.rsplit(' ').next().unwrap()));
        if let Some(offset) = offset {
            log.reset_offset("numbering", "in", offset);
        }
        let pipeline = start(numbering(), &log, &threads);
        until("the task", || !pipeline.status().tasks[0].standby);
        until("the records", || pipeline.status().tasks[0].lag == 0);
        assert_eq!(log.values("out")[outputs..].join(","), new);
        outputs = log.values("out").len();
    }
    let _pipeline = start(numbering(), &log, &threads);
    log.set("in", "k", Some("e"));
    until("the next record", || log.values("out").ends_with(&["4 e".into()]));
}

#[test]
fn new_leader_applies_offsets_that_were_reset_during_a_pause() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(numbering(), &log, &threads);
    log.set("in", "k", Some("a"));
    until("the output", || log.values("out") == ["1 a"]);
    pipeline.pause();
    until("the pause", || !pipeline.is_running());
    log.reset_offset("numbering", "in", 0);
    for is_follower in [true, false] {
        log.follow("__streams.numbering.in", is_follower);
        until("the new role", || pipeline.status().tasks[0].standby == is_follower);
    }
    assert_eq!(pipeline.status().tasks[0].position, 0);
    pipeline.resume();
    until("the output again", || log.values("out") == ["1 a", "1 a"]);
}

fn counting_by_value() -> Topology {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .group_by("by-value", utf8(), |it, key| key.text(it.value))
        .count("counts")
        .map_values(utf8(), |it, out| out.text(&it.value.to_string()))
        .to("out");
    t
}

#[test]
fn offset_before_the_changelog_repeats_no_record_of_a_pipeline_that_repartitions() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(counting_by_value(), &log, &threads);
    log.set("in", "k", Some("a"));
    until("the first count", || log.values("out") == ["1"]);
    drop(pipeline);
    log.reset_offset("t", "in", 0);
    let _pipeline = start(counting_by_value(), &log, &threads);
    until("the offset is replaced", || log.committed("t", "in", 0) == Some(1));
    log.set("in", "k", Some("b"));
    until("the next count", || log.values("out").len() > 1);
    assert_eq!(log.values("out"), ["1", "1"]);
}

#[test]
fn failover_during_the_reset_of_a_pipeline_that_repartitions_keeps_the_new_offsets() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(counting_by_value(), &log, &threads);
    log.set("in", "k", Some("a"));
    until("the first count", || log.values("out") == ["1"]);
    pipeline.pause();
    until("the pause", || !pipeline.is_running());
    log.reset_offset("t", "in", 0);
    for is_follower in [true, false] {
        log.follow("__streams.t.in", is_follower);
        until("the new role", || {
            let tasks = pipeline.status().tasks;
            tasks.iter().any(|task| task.topic == "in" && task.standby == is_follower)
        });
    }
    // The end of a pipeline commits whatever its tasks have yet to commit.
    drop(pipeline);
    assert_eq!(log.committed("t", "in", 0), Some(0));
}

#[test]
fn pause_completes_after_all_unread_records_were_deleted() {
    for topology in [(|| shouting().at_least_once()) as fn() -> Topology, shouting] {
        let log = MemoryLog::new(&[("in", 1)]);
        let threads = runtime();
        let pipeline = start(topology(), &log, &threads);
        log.append("in", 0, "a");
        until("the output", || log.values("out") == ["A"]);
        drop(pipeline);
        log.append("in", 0, "b");
        log.expire("in", 2);
        let pipeline = start(topology(), &log, &threads);
        until("the commit", || log.committed("shouting", "in", 0) == Some(2));
        pipeline.pause();
        until("the pause", || !pipeline.is_running());
    }
}

#[test]
fn pause_does_not_wait_for_an_output_partition_that_is_gone() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    let pipeline = start(shouting(), &log, &threads);
    log.append("in", 0, "a");
    until("the output", || log.values("out") == ["A"]);
    log.delete("out");
    log.append("in", 0, "b");
    until("the next record", || pipeline.status().tasks[0].position == 2);
    pipeline.pause();
    until("the pause", || !pipeline.is_running());
}

#[test]
fn merge_of_unequal_topics_and_a_renamed_source_start() {
    let log = MemoryLog::new(&[("a", 1), ("b", 2), ("c", 3)]);
    let threads = runtime();
    for (sources, outputs) in [(["a", "b"], 2), (["a", "c"], 4)] {
        let t = Topology::new("t");
        let [one, other] = sources.map(|topic| t.stream(topic, (raw(), utf8())));
        one.merge(other).to("out");
        let _pipeline = start(t, &log, &threads);
        for topic in sources {
            log.append(topic, 0, topic);
        }
        until("the outputs", || log.values("out").len() == outputs);
    }
}

/// Rejects each record, and is interrupted whenever it should move its position. Counts these attempts.
#[derive(Clone)]
struct Interrupted(Arc<AtomicU32>);

impl Sink for Interrupted {
    fn connect(&self, _: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        Ok(Box::new(self.clone()))
    }
}

impl SinkConnection for Interrupted {
    fn begin(&mut self) -> Result<Position, SinkError> {
        Ok(Position::at(Offset::ZERO))
    }

    fn commit(&mut self, changes: &[RawRecord<'_>], _: Position) -> Result<(), SinkError> {
        if let Some(record) = changes.first() {
            return Err(SinkError::Record { offset: Some(record.offset), reason: "bad".into() });
        }
        self.0.fetch_add(1, Ordering::Relaxed);
        Err(SinkError::Transient("interrupted".into()))
    }
}

#[test]
fn dead_letter_of_an_interrupted_sink_is_written_once() {
    let log = MemoryLog::new(&[("in", 1)]);
    let threads = runtime();
    log.set("in", "k", Some("a"));
    for _ in 0..2 {
        let t = Topology::new("t").on_fault(OnFault::DeadLetter("dead".into()));
        let attempts = Arc::new(AtomicU32::new(0));
        t.sink("table", "in", Interrupted(attempts.clone()));
        let _pipeline = start(t, &log, &threads);
        until("the transaction after the letter", || attempts.load(Ordering::Relaxed) > 0);
        assert_eq!(log.values("dead"), ["a"]);
    }
}
