//! Pipelines that keep more than the node has memory for.

use std::collections::BTreeMap;
use std::path::Path;

use vltava_streams::{Pipeline, Runtime, RuntimeConfig, Topology, raw, utf8};

use super::memory_log::MemoryLog;
use super::{start, until};

const KEYS: usize = 1_500;
/// Less than a quarter of what they take.
const MEMORY_BYTES: usize = 64 << 10;

fn runtime(directory: &Path) -> Runtime {
    let config = RuntimeConfig {
        threads: 2,
        state_memory_bytes: MEMORY_BYTES,
        state_directory: Some(directory.to_owned()),
        ..RuntimeConfig::default()
    };
    Runtime::start(config).unwrap()
}

fn counting() -> Topology {
    let t = Topology::new("counting");
    t.stream("in", (raw(), utf8()))
        .select_key(utf8(), |record| record.value)
        .count("counts")
        .map_values(utf8(), |count, out| out.text(&count.value.to_string()))
        .to("out");
    t
}

/// A key with much of a name.
fn key(number: usize) -> String {
    format!("{number:0100}")
}

fn append(log: &MemoryLog) {
    let keys: Vec<_> = (0..KEYS).map(key).collect();
    for some in keys.chunks(500) {
        let records: Vec<_> = some.iter().map(|key| (None, Some(key.as_str()))).collect();
        log.append_all("in", 0, &records);
    }
}

fn counted(times: usize) -> BTreeMap<String, String> {
    (0..KEYS).map(|number| (key(number), times.to_string())).collect()
}

fn tables(directory: &Path) -> usize {
    std::fs::read_dir(directory).map_or(0, Iterator::count)
}

fn kept(pipeline: &Pipeline, number: usize) -> i64 {
    let kept = pipeline.store("counts").unwrap().get(key(number).as_bytes()).unwrap().kept;
    i64::from_be_bytes(kept[0].value[..].try_into().unwrap())
}

#[test]
fn new_leader_restores_spilled_state() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let directory = tempfile::tempdir().unwrap();
    for round in 1..=3 {
        let node = directory.path().join(round.to_string());
        let threads = runtime(&node);
        let pipeline = start(counting(), &log, &threads);
        append(&log);
        until("the counts", || log.values("out").len() == round * KEYS);
        assert_eq!(log.table("out"), counted(round), "each key once more");
        until("a checkpoint", || pipeline.status().tasks[0].after_checkpoint.is_some());
        assert_eq!(tables(&node), 1, "it has more than there is memory for");
        assert_eq!((kept(&pipeline, 0), kept(&pipeline, KEYS - 1)), (round as i64, round as i64));
        // Nobody finishes anything.
        drop(threads);
        drop(pipeline);
    }
}

#[test]
fn restart_needs_only_the_changelog_after_the_checkpoint() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let directory = tempfile::tempdir().unwrap();
    for round in 1..=3 {
        let threads = runtime(directory.path());
        let pipeline = start(counting(), &log, &threads);
        append(&log);
        until("the counts", || log.values("out").len() == round * KEYS);
        assert_eq!(log.table("out"), counted(round), "each key once more");
        // After this query, the status includes the last entry.
        assert_eq!(kept(&pipeline, 0), round as i64);
        until("a checkpoint with most rows", || {
            pipeline.status().tasks[0].after_checkpoint.is_some_and(|rest| rest < KEYS as i64 / 2)
        });
        drop((pipeline, threads));
        // Without the checkpoint, the first keys would be lost.
        log.expire("__streams.counting.in", round as i64 * KEYS as i64 - KEYS as i64 / 2);
    }
}

#[test]
fn task_recovers_after_its_state_disk_is_fixed() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let directory = tempfile::tempdir().unwrap();
    let threads = runtime(&directory.path().join("state"));
    // It is where the tables are to be.
    let file =
        tempfile::Builder::new().prefix("state").rand_bytes(0).tempfile_in(&directory).unwrap();
    append(&log);
    let pipeline = start(counting(), &log, &threads);
    until("the error", || {
        let error = pipeline.status().tasks.remove(0).error;
        error.is_some_and(|it| it.starts_with("cannot write its checkpoint: the disk fails"))
    });
    assert_eq!(pipeline.status().tasks[0].stopped, None);
    drop(file);
    until("the counts", || log.values("out").len() >= KEYS);
    assert_eq!(log.table("out"), counted(1));
    assert_eq!(log.values("out").len(), KEYS, "each once");
    until("the end of the error", || pipeline.status().tasks[0].error.is_none());
}

#[test]
fn checkpoint_is_deleted_if_its_replica_has_moved_while_the_node_was_down() {
    let log = MemoryLog::new(&[("in", 1), ("out", 1)]);
    let directory = tempfile::tempdir().unwrap();
    let threads = runtime(directory.path());
    let pipeline = start(counting(), &log, &threads);
    append(&log);
    until("a checkpoint", || pipeline.status().tasks[0].after_checkpoint.is_some());
    drop((pipeline, threads));
    assert_eq!(tables(directory.path()), 1);
    log.move_away("__streams.counting.in");
    let threads = runtime(directory.path());
    let _pipeline = start(counting(), &log, &threads);
    until("the deletion", || tables(directory.path()) == 0);
}
