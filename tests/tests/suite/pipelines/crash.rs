//! Kills the process of a pipeline at random times under load, and restarts it with the same data.
//!
//! Producers (librdkafka, idempotent, acks=all) run through all rounds. At the end, the expected outputs are
//! computed from the input in the log: each of them must exist exactly once, in the order of their keys, and
//! nothing else. Kafka's own tool shows the positions.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;
use vltava_streams::{ORIGIN_HEADER, REASON_HEADER};
use vltava_tests::harness::load::{self, Load};
use vltava_tests::harness::tools::Tools;
use vltava_tests::harness::{
    self, Broker, BrokerOptions, Failed, RawClient, RawRecord, Tested, process, until,
};
use vltava_tests::numbers::{self, NUMBERS, PARTS, Part, REASON, REJECTED};

use crate::suite::{PIPELINES_BINARY, vltava};

const ROUNDS: u32 = 6;
const STOPS: u32 = 3;
const PARTITIONS: i32 = 3;
const PRODUCERS: u32 = 4;
/// How long a restarted broker may take until clients make progress, and a pipeline until it is idle.
const DEADLINE: Duration = Duration::from_mins(1);
/// How long one command may run.
const COMMAND_DEADLINE: Duration = Duration::from_secs(30);
/// How often to check whether a pipeline is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn nothing_is_lost_by_sigkill() -> Tested {
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let mut broker = Broker::start(options()?)?;
    let load = Load::start(broker.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, PRODUCERS)?;
    for _ in 0..harness::rounds(ROUNDS) {
        one_crash(&mut broker, &load, &mut random)?;
    }
    let acknowledged = load.finish()?;
    load::audit(broker.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, &acknowledged)?;
    finish(&mut broker)
}

/// SIGTERM arrives while records do: the pipeline finishes and commits what it has started.
pub(crate) fn sigterm_repeats_nothing() -> Tested {
    let mut broker = Broker::start(options()?)?;
    let load = Load::start(broker.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, PRODUCERS)?;
    for _ in 0..STOPS {
        load.await_more(2_000, DEADLINE)?;
        let status = broker.terminate()?;
        assert!(status.success(), "{status}");
        broker.restart()?;
    }
    load.finish()?;
    await_idle(&broker)?;
    until("all outputs", || audit(broker.bootstrap())).map(drop)
}

fn options() -> Tested<BrokerOptions> {
    // Small segments, so that crashes also hit the creation of new files.
    BrokerOptions::new(PIPELINES_BINARY)
        .set("num.partitions", &PARTITIONS.to_string())
        .set("log.segment.bytes", "1048576")
        .stable_port()
}

pub(crate) fn one_crash(broker: &mut Broker, load: &Load, random: &mut ChaCha8Rng) -> Tested {
    load.await_more(random.random_range(50..2_500), DEADLINE)?;
    kill_and_restart(broker)?;
    if random.random_range(0..3) == 0 {
        // A second crash right away, to interrupt the recovery and the pipeline's catch-up.
        kill_and_restart(broker)?;
    }
    Ok(())
}

/// Two kills at one record look like a fatal record, so this removes crash notes that have an earlier kill.
/// A power failure would lose them, too.
pub(super) fn kill_and_restart(broker: &mut Broker) -> Tested {
    broker.kill9()?;
    let notes = broker.data_dir().join("streams.at-work");
    if fs::read_to_string(&notes)?.contains(r#""times":"#) {
        fs::remove_file(notes)?;
    }
    broker.restart()
}

fn finish(broker: &mut Broker) -> Tested {
    let ends = await_idle(broker)?;
    let found = until("all outputs", || audit(broker.bootstrap()))?;
    println!("{} partitions: {found:?}", ends.len());
    show_positions(broker, &ends)?;
    // After a clean stop, nothing is processed again.
    let status = broker.terminate()?;
    assert!(status.success(), "{status}");
    broker.restart()?;
    assert_eq!(await_idle(broker)?, ends);
    assert_eq!(audit(broker.bootstrap())?, Some(found), "a clean stop was followed by repetitions");
    Ok(())
}

/// Waits until the pipeline has read everything and its outputs are committed. Returns the end offsets of its
/// sources.
fn await_idle(broker: &Broker) -> Tested<Vec<i64>> {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let mut command = vltava();
        command.args(["pipeline", "describe", NUMBERS, "--json", "--admin", broker.admin()]);
        let output = process::succeed(&mut command, b"", COMMAND_DEADLINE)?;
        let status: Value = serde_json::from_str(&output.stdout)?;
        let tasks = status["tasks"].as_array().ok_or("a list of tasks")?;
        let is_idle = |task: &Value| {
            let is_through = task["lag"] == 0 && task["position"] == task["committable_offset"];
            is_through && task["standby"] != true
        };
        if status["state"] == "running" && tasks.iter().all(is_idle) {
            let end = |task: &Value| Ok(task["committable_offset"].as_i64().ok_or("a number")?);
            return tasks.iter().map(end).collect();
        }
        if Instant::now() >= deadline {
            return Err(Failed::from(format!("not idle within {DEADLINE:?}: {status}")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Kafka's own tool shows the positions under the topology's name, and no lag.
fn show_positions(broker: &Broker, ends: &[i64]) -> Tested {
    let mut tools = Tools::open(broker, NUMBERS)?;
    NUMBERS.clone_into(&mut tools.group);
    let row = |(partition, end): (usize, &i64)| {
        format!("{{group}} {{group}} {partition} {end} {end} 0 - - -")
    };
    let rows: Vec<String> = ends.iter().enumerate().map(row).collect();
    let columns =
        "GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID HOST CLIENT-ID";
    let expected: Vec<&str> =
        std::iter::once(columns).chain(rows.iter().map(String::as_str)).collect();
    tools.await_lines("consumer-groups --describe --group {group}", &expected)?;
    Ok(())
}

/// The counts of the audit.
#[derive(PartialEq, Eq, Debug)]
struct Found {
    inputs: usize,
    parts: usize,
    rejected: usize,
}

/// Reads the input and all outputs, and compares them. `None` while outputs are missing: a task that has just
/// started may still deliver some from its changelog.
fn audit(bootstrap: &str) -> Tested<Option<Found>> {
    let mut client = RawClient::connect(bootstrap)?;
    let mut expected: HashSet<Part> = HashSet::new();
    let mut letters: HashMap<String, RawRecord> = HashMap::new();
    let mut inputs = 0;
    for partition in 0..PARTITIONS {
        for (offset, record) in load::read(&mut client, NUMBERS, partition)? {
            let made = record.value.as_deref().and_then(load::parse);
            let (producer, number) = made.ok_or("a record that nobody made")?;
            expected.extend(Part::of(producer, partition, number));
            if numbers::is_rejected(number) {
                letters.insert(format!("{NUMBERS}/{partition}/{offset}"), record);
            }
            inputs += 1;
        }
    }
    let mut found = HashSet::new();
    for (at, topic) in PARTS.iter().enumerate() {
        audit_order(&mut client, topic, at, &mut found)?;
    }
    assert_eq!(found.difference(&expected).next(), None, "a part was invented");
    let parts = found.len();
    let rejected = audit_letters(&mut client, &letters)?;
    let is_complete = (parts, rejected) == (expected.len(), letters.len());
    Ok(is_complete.then_some(Found { inputs, parts, rejected }))
}

/// Collects the parts in a topic. Each must belong there, and the parts of each key must be in order.
fn audit_order(
    client: &mut RawClient,
    topic: &str,
    at: usize,
    found: &mut HashSet<Part>,
) -> Tested {
    let mut last: BTreeMap<String, (i32, Part)> = BTreeMap::new();
    for partition in 0..PARTITIONS {
        for (offset, record) in load::read(client, topic, partition)? {
            let place = format!("{topic} [{partition}] {offset}");
            let part = record.value.as_deref().and_then(Part::parse);
            let part = part.ok_or(format!("{place}: {record:?}"))?;
            assert_eq!(record.key.as_deref(), Some(part.key().as_bytes()), "{place}: {part}");
            assert_eq!(part.topic(), at, "{place}: {part} is of another topic");
            assert!(found.insert(part), "{place}: {part} comes twice");
            if let Some((of, before)) = last.insert(part.key(), (partition, part)) {
                assert_eq!(of, partition, "{place}: the key was elsewhere");
                assert!(before < part, "{place}: {part} after {before}");
            }
        }
    }
    Ok(())
}

/// Checks that each rejected record has its bytes and the reason, and exists once. Returns their number.
fn audit_letters(client: &mut RawClient, letters: &HashMap<String, RawRecord>) -> Tested<usize> {
    let mut found = HashSet::new();
    for partition in 0..PARTITIONS {
        for (offset, record) in load::read(client, REJECTED, partition)? {
            let place = format!("{REJECTED} [{partition}] {offset}");
            let header = |name: &str| {
                let header = record.headers.iter().find(|(of, _)| of == name);
                header.and_then(|(_, value)| String::from_utf8(value.clone()?).ok())
            };
            assert_eq!(header(REASON_HEADER).as_deref(), Some(REASON), "{place}");
            let origin = header(ORIGIN_HEADER).ok_or(format!("{place}: no origin"))?;
            let letter = letters.get(&origin).ok_or(format!("{place}: {origin} was good"))?;
            assert_eq!((&record.key, &record.value), (&letter.key, &letter.value), "{place}");
            assert!(found.insert(origin), "{place}: it comes twice");
        }
    }
    Ok(found.len())
}
