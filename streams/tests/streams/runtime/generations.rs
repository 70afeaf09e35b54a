//! A weighted table follows its topic through compaction, resets, recreation and added partitions.

use std::sync::Arc;

use vltava_protocol::ids::TopicId;
use vltava_streams::weighted::{
    Call, Halt, Out, Progress, State, TableSource, Weighted, WeightedOperator,
};
use vltava_streams::{OperatorKind, Topology, raw};

use super::memory_log::MemoryLog;
use super::{runtime, start, until};

/// Writes each row as a key, for as long as it exists.
#[derive(Clone)]
struct Present;

impl WeightedOperator for Present {
    const KIND: OperatorKind = OperatorKind::Custom("present");
    const STORES: &'static [&'static str] = &[""];

    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        for (row, weight) in call.changes.iter() {
            out.upsert(row, (state.add(0, row, weight)? > 0).then_some(row));
        }
        Ok(Progress::Done)
    }
}

/// Writes the values of the table `in` to `out`. It also reads that topic as a stream.
fn topology() -> Topology {
    let app = Topology::new("t");
    app.stream("in", (raw(), raw())).filter(|it| it.value.is_some()).to("copy");
    let entries = app.stream("in", (raw(), raw())).table_entries().shuffle("by-key", |key, out| {
        TableSource::record_key(key).inspect(|key| out.extend_from_slice(key)).is_some()
    });
    let rows = Weighted::operate(vec![entries], "rows", "1", TableSource::new(None));
    Weighted::operate(vec![rows], "present", "1", Present).into_records().to("out");
    app
}

/// The key of a value is its first letter. That letter alone is a tombstone.
fn write(log: &MemoryLog, partition: i32, values: &str) {
    for value in values.split(' ') {
        log.append_all(
            "in",
            partition,
            &[(Some(&value[..1]), Some(value).filter(|it| it.len() > 1))],
        );
    }
}

fn await_rows(log: &MemoryLog, rows: &str) {
    until(rows, || log.table("out").keys().eq(rows.split_whitespace()));
}

/// A pipeline has read four records of partition 0 and one of partition 1, and has stopped.
fn stopped() -> Arc<MemoryLog> {
    let log = MemoryLog::new(&[("in", 2), ("out", 1), ("copy", 1)]);
    let threads = runtime();
    write(&log, 0, "a1 b1 c1 a2");
    write(&log, 1, "z1");
    let _pipeline = start(topology(), &log, &threads);
    await_rows(&log, "a2 b1 c1 z1");
    log
}

#[test]
fn missed_tombstones_are_repaired_without_repeating_a_stream() {
    let log = stopped();
    let threads = runtime();
    write(&log, 0, "b d1");
    log.remove("in", &[1, 4]);
    log.drop_tombstones("in", 5);
    let _pipeline = start(topology(), &log, &threads);
    await_rows(&log, "a2 c1 d1 z1");
    until("the copy", || log.table("copy").contains_key("d"));
    assert_eq!(log.values("copy").len(), 6);
}

#[test]
fn reset_offset_skips_no_change() {
    for offset in [1, 6] {
        let log = stopped();
        let threads = runtime();
        write(&log, 0, "b c2");
        log.reset_offset("t", "in", offset);
        let _pipeline = start(topology(), &log, &threads);
        await_rows(&log, "a2 c2 z1");
    }
}

#[test]
fn lost_records_are_undone() {
    let log = stopped();
    let threads = runtime();
    log.recover_with_loss("in", 2);
    write(&log, 0, "d1");
    let _pipeline = start(topology(), &log, &threads);
    await_rows(&log, "a1 b1 d1 z1");
}

#[test]
fn topic_can_be_recreated_with_fewer_partitions_and_grow_again() {
    let log = stopped();
    let threads = runtime();
    let pipeline = start(topology(), &log, &threads);
    log.delete("in");
    log.grow("in", 1);
    write(&log, 0, "a3 b3");
    pipeline.watch().refresh();
    await_rows(&log, "a3 b3");
    log.grow("in", 3);
    write(&log, 1, "y4");
    write(&log, 2, "a4");
    pipeline.watch().refresh();
    await_rows(&log, "a4 b3 y4");
    log.delete("in");
    log.grow("in", 3);
    pipeline.watch().refresh();
    await_rows(&log, "");
}

#[test]
fn rows_of_a_topic_that_no_remaining_reader_has_seen_are_removed() {
    let log = stopped();
    let threads = runtime();
    // The reader of partition 0 does not run any more.
    log.follow("__streams.t.in", true);
    log.delete("in");
    log.grow("in", 2);
    write(&log, 1, "y2");
    let pipeline = start(topology(), &log, &threads);
    await_rows(&log, "y2");
    log.delete("in");
    log.grow("in", 1);
    pipeline.watch().refresh();
    await_rows(&log, "");
}

#[test]
fn rows_of_a_topic_that_is_newer_than_the_metadata_are_kept() {
    let log = stopped();
    let threads = runtime();
    let pipeline = start(topology(), &log, &threads);
    log.stale.lock().insert("in".to_owned(), (TopicId::from_bits(7), 2));
    pipeline.watch().refresh();
    until("the node has caught up", || log.stale.lock().is_empty());
    pipeline.watch().refresh();
    write(&log, 0, "d1");
    await_rows(&log, "a2 b1 c1 d1 z1");
}

#[test]
fn deleted_shuffle_is_reported() {
    let log = stopped();
    let threads = runtime();
    log.delete("__repartition.t.by-key.__rows");
    let pipeline = start(topology(), &log, &threads);
    until("the report", || pipeline.status().tasks.iter().any(|it| it.recreated_ago_ms.is_some()));
}
