//! Kills a process while it writes the checkpoint of a large state. Each count must exist once and in order,
//! and a restart must replay only what the checkpoint lacks. Also gives a checkpoint too little space.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use vltava_tests::ballast::{BALLAST, COUNTED};
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, Volume, eventually, http, load, now_ms,
    requests, until,
};

use super::crash::kill_and_restart;
use super::state::request;
use crate::suite::PIPELINES_BINARY;

/// Together they have 66 MiB of state.
const KEYS: i32 = 4_224;
/// The keys in one step.
const SOME: usize = 128;
const KILLS: usize = 4;

pub(crate) fn restart_replays_only_what_the_checkpoint_lacks() -> Tested {
    let options = BrokerOptions::new(PIPELINES_BINARY).argument("--ballast");
    let mut broker = Broker::start(options.set("num.partitions", "1").stable_port()?)?;
    let directory = broker.data_dir().join("streams");
    let mut rounds = 0;
    let mut count_all = |broker: &Broker| {
        rounds += 1;
        send_all(broker).map(|()| rounds)
    };
    await_counts(&broker, count_all(&broker)?)?;
    for _ in 0..KILLS {
        // A write or a merge has created a file, and is probably not complete. With as many new entries as
        // there is state, one of them is certain to come.
        let before = files_in(&directory);
        count_all(&broker)?;
        eventually("a new file", || Ok(!files_in(&directory).is_subset(&before)))?;
        kill_and_restart(&mut broker)?;
    }
    await_counts(&broker, count_all(&broker)?)?;

    let rest = until("the checkpoint is close to the end", || {
        let status: serde_json::Value =
            serde_json::from_str(&request(broker.admin(), "GET", BALLAST)?)?;
        Ok(status["tasks"][0]["after_checkpoint"]
            .as_i64()
            .filter(|rest| *rest < i64::from(KEYS * 3 / 4)))
    })?;
    broker.kill9()?;
    broker.restart()?;
    await_counts(&broker, count_all(&broker)?)?;
    let replayed = last_replayed(&broker)?;
    // An idle task may have added an entry without rows of its store.
    assert!(
        replayed < rest + SOME as i64,
        "{replayed} records were replayed, and the checkpoint lacked {rest}"
    );

    broker.kill9()?;
    let tables = files_in(&directory).into_iter().filter(|it| it.iter().any(|it| it == "tables"));
    for table in tables {
        fs::OpenOptions::new().write(true).open(table)?.set_len(100)?;
    }
    broker.restart()?;
    await_counts(&broker, count_all(&broker)?)?;
    assert!(broker.stderr()?.contains("cannot open a checkpoint: it is deleted and rebuilt"));
    assert!(last_replayed(&broker)? >= i64::from(KEYS));

    // The checkpoint of a changelog that was deleted while the node was down.
    broker.kill9()?;
    let orphan = directory.join("rows-ASNFZ4mrze_-3LqYdlQyEA-0");
    fs::create_dir_all(&orphan)?;
    broker.restart()?;
    eventually("the unused checkpoint is deleted", || Ok(!orphan.exists()))
}

/// The state exceeds the memory, and its checkpoint the free space, either of the disk of the logs or of one
/// that only `streams/` uses. Other topics must keep working, and a finding must name the pipeline.
pub(crate) fn checkpoint_that_does_not_fit_waits(is_separate: bool) -> Tested {
    // With the margin, this is enough for only a part of the checkpoint.
    const FREE_BYTES: u64 = 56 << 20;
    let (logs, separate) = (Volume::tmpfs(384 << 20)?, Volume::tmpfs(256 << 20)?);
    let options = BrokerOptions::new(PIPELINES_BINARY)
        .argument("--ballast")
        .data_dir(&logs.path().join("data"))
        .set("streams.state.memory.bytes", "67108864")
        .set("num.partitions", "1");
    let mut broker = Broker::start(options.stable_port()?)?;
    send_all(&broker)?;
    await_counts(&broker, 1)?;
    broker.kill9()?;
    let directory = broker.data_dir().join("streams");
    fs::remove_dir_all(&directory)?;
    let volume = if is_separate { &separate } else { &logs };
    if is_separate {
        std::os::unix::fs::symlink(separate.path(), &directory)?;
    }
    let filler = volume.fill()?;
    let length = filler.metadata()?.len();
    fs::OpenOptions::new().write(true).open(&filler)?.set_len(length - FREE_BYTES)?;
    broker.restart()?;

    let mut client = RawClient::connect(broker.bootstrap())?;
    let other = requests::create_topic(&mut client, "other", 1, &[])?;
    let mut write = || -> Tested {
        let batch = RawBatch::of_size(1000, now_ms()).encode();
        assert_eq!(requests::produce(&mut client, &other, batch)?.error_code, 0);
        Ok(())
    };
    let cause = until("the finding", || write().and_then(|()| blocked_checkpoints(&broker)))?;
    assert!(cause.starts_with("Pipeline `ballast` cannot "), "{cause}");
    assert!(cause.contains("MB more free space"), "{cause}");
    write()?;
    assert!(!files_in(&directory).is_empty(), "the checkpoint is kept");

    volume.free(&filler)?;
    eventually("the finding ends", || Ok(blocked_checkpoints(&broker)?.is_none()))?;
    let record = RawBatch::of(1, now_ms()).encode();
    assert_eq!(requests::produce(&mut client, BALLAST, record)?.error_code, 0);
    eventually(
        "the next count",
        || Ok(load::read(&mut client, COUNTED, 0)?.len() > KEYS as usize),
    )?;
    let log = broker.stderr()?;
    assert!(!log.contains("it is deleted and rebuilt") && !log.contains("the disk is full"));
    Ok(())
}

/// The cause in the finding about blocked checkpoints, if there is one.
fn blocked_checkpoints(broker: &Broker) -> Tested<Option<String>> {
    let overview =
        http::request(broker.admin(), "GET /console/api/overview?all=true", &[], "")?.json()?;
    let findings = overview["findings"].as_array().ok_or("no findings")?;
    let found = findings.iter().find(|it| it["title"] == "Checkpoints on node 1 are blocked");
    Ok(found.and_then(|it| it["cause"].as_str()).map(str::to_owned))
}

/// Sends a record for each key.
fn send_all(broker: &Broker) -> Tested {
    let mut client = requests::leader(broker.bootstrap(), BALLAST, 0)?;
    for some in RawBatch::of(KEYS, now_ms()).records.chunks(SOME) {
        let mut batch = RawBatch::of(SOME as i32, now_ms());
        for (record, keyed) in batch.records.iter_mut().zip(some) {
            record.key.clone_from(&keyed.key);
        }
        assert_eq!(requests::produce(&mut client, BALLAST, batch.encode())?.error_code, 0);
    }
    Ok(())
}

/// Waits until each key was counted up to `rounds`, and checks that each count is there once and in order.
fn await_counts(broker: &Broker, rounds: usize) -> Tested {
    let mut client = requests::leader(broker.bootstrap(), COUNTED, 0)?;
    let expected = rounds * KEYS as usize;
    let records = until("all counts", || {
        Ok(Some(load::read(&mut client, COUNTED, 0)?).filter(|all| all.len() >= expected))
    })?;
    assert_eq!(records.len(), expected);
    let mut counts = BTreeMap::new();
    for (offset, record) in records {
        let count = counts.entry(record.key).or_insert(0);
        *count += 1;
        assert_eq!(record.value, Some(count.to_string().into_bytes()), "at {offset}");
    }
    Ok(())
}

/// How many records of its changelog the task replayed before its last activation.
fn last_replayed(broker: &Broker) -> Tested<i64> {
    let log = broker.stderr()?;
    let line = log.lines().rfind(|it| it.contains("the task is active") && it.contains(BALLAST));
    let (_, rest) = line.and_then(|it| it.split_once("replayed=")).ok_or("no activation")?;
    Ok(rest.split(' ').next().unwrap_or_default().parse()?)
}

/// The files below a directory, which may be changing.
fn files_in(directory: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { [path].into() }).collect()
}
