//! Runs the pipelines of `statements.sql` on a cluster that is upgraded, rolled back, upgraded again and
//! finalized. They get new records after each step, so each release continues the state of the other one.
//! Their results must equal those of a node of the older release that is never restarted. The file of
//! that release's dialect has further pipelines.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_tests::harness::batch::{self, RawRecord};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Cluster, RawBatch, RawClient, Release, Tested, paths, requests};

use super::steps::{STEPS, Step};
use super::{NODES, expect};
use crate::suite::BINARY;

const PARTITIONS: i32 = 2;
/// Keys with the partitions that Kafka's default partitioner gives them.
const KEYS: [(&str, i32); 6] = [("a", 0), ("b", 0), ("c", 0), ("d", 1), ("g", 1), ("h", 1)];
/// 2026-01-01T00:00:00Z. Each round is an hour later, so no result depends on how long a round takes.
const START_MS: i64 = 1_767_225_600_000;
const HOUR_MS: i64 = 3_600_000;
const MINUTE_MS: i64 = 60_000;

/// A record of an input. A null value is a tombstone.
struct Input {
    topic: &'static str,
    key: (&'static str, i32),
    time_ms: i64,
    value: Value,
}

/// The keys and values of a topic, in order.
type Rows = Vec<(String, String)>;

pub(super) fn every_kind_of_statement_continues_with_its_state(old: Release) -> Tested {
    let dir = paths::tests_crate().join("tests/suite/cluster/upgrade");
    let mut file = std::fs::read_to_string(dir.join("statements.sql"))?;
    let own = if old == Release::First { "dialect_1.sql" } else { "dialect_2.sql" };
    file += &std::fs::read_to_string(dir.join(own))?;
    let statements: Vec<_> = file.split_terminator(";\n").map(str::trim).collect();
    let (reference, mut cluster) = (start(old, 1, &statements)?, start(old, NODES, &statements)?);
    let names = statements.iter().map(|text| {
        let words = text.split_once("CREATE PIPELINE ").map_or("", |(_, rest)| rest);
        words.split_whitespace().next().unwrap_or_default()
    });
    let names: Vec<_> = names.collect();
    // A statement without new results could have lost its state unnoticed.
    let (mut results, mut unchanged) = (BTreeMap::new(), BTreeSet::<&str>::new());
    for (round, step) in (0..).zip([None].into_iter().chain(STEPS.map(Some))) {
        let inputs = inputs(round);
        write(&reference, &inputs)?;
        step.map_or(Ok(()), |step| step.apply(&mut cluster, old))?;
        write(&cluster, &inputs)?;
        if matches!(step, Some(Step::Upgrade(3))) {
            assert!(unchanged.is_empty(), "no new results before round {round}: {unchanged:?}");
            unchanged.extend(&names);
        }
        for name in &names {
            let rows = await_equal(&reference, &cluster, name).map_err(|failed| {
                format!("round {round}, after {step:?}: {}", failed.message().unwrap_or_default())
            })?;
            let [output, _] = rows;
            if results.insert(name, output.clone()) != Some(output) {
                unchanged.remove(name);
            }
        }
    }
    assert!(unchanged.is_empty(), "no new results after the second upgrade: {unchanged:?}");
    Ok(())
}

fn start(old: Release, nodes: usize, statements: &[&str]) -> Tested<Cluster> {
    let cluster = Cluster::start_with(BINARY, nodes, |options, _| {
        old.options(options).set("log.retention.ms", "-1")
    })?;
    let create = format!("topic create events replies people places --partitions {PARTITIONS}");
    expect(&cluster.bootstrap(), &create, "")?;
    // Lookups would race with the changes of their table, so it never changes.
    let place = |(key, n): (&(&'static str, i32), i64)| {
        let value = json!({ "n": n % 3, "land": format!("land-{n}") });
        Input { topic: "places", key: *key, time_ms: START_MS - HOUR_MS, value }
    };
    write(&cluster, &KEYS[1..].iter().zip(0..).map(place).collect::<Vec<_>>())?;
    cluster.await_coordinators()?;
    let sql = Sql::at(cluster.brokers()[0].admin());
    statements.iter().try_for_each(|text| sql.run(text).map(drop))?;
    Ok(cluster)
}

/// The records of a round. In each partition, one key has no events for three rounds.
fn inputs(round: i64) -> Vec<Input> {
    let mut random = ChaCha8Rng::seed_from_u64(round.cast_unsigned());
    let mut inputs = Vec::new();
    for (number, key) in (0..).zip(KEYS) {
        let time_ms = START_MS + round * HOUR_MS + number;
        let id = 10 * round + number;
        let mut add = |topic, value| inputs.push(Input { topic, key, time_ms, value });
        let at = time_ms - 30 * MINUTE_MS;
        if number % 3 != round / 3 % 3 {
            let n = random.random_range(0..6);
            let items = if n == 0 { json!(["beer", "crisps"]) } else { json!([n]) };
            add("events", json!({ "id": id, "at": at, "who": key.0, "n": n, "items": items }));
        }
        if number % 3 == round % 3 {
            add("replies", json!({ "id": id, "at": at, "who": key.0 }));
        }
        let city = KEYS[random.random_range(0..3)].0;
        match (round + 2 * number) % 7 {
            0 | 2 => add("people", json!({ "city": city, "age": id * 37 % 200 })),
            5 => add("people", Value::Null),
            _ => {}
        }
    }
    inputs
}

fn write(cluster: &Cluster, inputs: &[Input]) -> Tested {
    for Input { topic, key: (key, partition), time_ms, value } in inputs {
        // With a producer of its own, a batch that is sent again is appended only once.
        let (id, epoch) = cluster.await_that(|it| {
            requests::init_producer(&mut RawClient::connect(&it.bootstrap())?).map(Some)
        })?;
        let mut batch = RawBatch::of(1, *time_ms).producer(id, epoch, 0);
        batch.records[0].key = Some((*key).into());
        batch.records[0].value = (!value.is_null()).then(|| value.to_string().into());
        let request = requests::produce_request(topic, *partition, -1, batch.encode());
        cluster.await_that(|it| {
            let response =
                requests::leader(&it.bootstrap(), topic, *partition)?.call(9, &request)?;
            match response.responses[0].partition_responses[0].error_code {
                0 => Ok(Some(())),
                code => Err(format!("{topic} [{partition}]: error {code}").into()),
            }
        })?;
    }
    Ok(())
}

/// Waits until a pipeline has processed its inputs in both clusters, with the same results. Returns those.
fn await_equal(reference: &Cluster, cluster: &Cluster, name: &str) -> Tested<[Rows; 2]> {
    cluster.await_that(|_| {
        let (expected, found) = (results(reference, name)?, results(cluster, name)?);
        if found != expected {
            return Err(format!("{name} has\n{found:?} instead of\n{expected:?}").into());
        }
        Ok(Some(found))
    })
}

/// The output of a pipeline without lag, and its failed records. The interim rows of a table depend on
/// timing, and are left out.
fn results(cluster: &Cluster, name: &str) -> Tested<[Rows; 2]> {
    let report = Sql::at(cluster.brokers()[0].admin()).report(name)?;
    let tasks = report["tasks"].as_array().filter(|tasks| !tasks.is_empty());
    if report["state"] != "running" || tasks.is_none_or(|it| it.iter().any(|task| task["lag"] != 0))
    {
        return Err(format!("{name} is not idle: {report}").into());
    }
    let mut rows = read(cluster, name)?;
    if name.starts_with("table_") {
        rows = rows.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
        rows.retain(|(_, value)| !value.is_empty());
    }
    let mut errors = read(cluster, &format!("{name}.errors"))?;
    rows.sort_unstable();
    errors.sort_unstable();
    Ok([rows, errors])
}

fn read(cluster: &Cluster, topic: &str) -> Tested<Rows> {
    // Avro is not UTF-8, so each byte becomes a character.
    let text = |bytes: Option<Vec<u8>>| bytes.into_iter().flatten().map(char::from).collect();
    let mut rows = Rows::new();
    for partition in cluster.partitions(topic)?.iter().map(|it| it.partition_index) {
        let mut request = requests::fetch_request(topic, 0);
        request.topics[0].partitions[0].partition = partition;
        let mut leader = requests::leader(&cluster.bootstrap(), topic, partition)?;
        let fetched = requests::fetch_with(&mut leader, &request)?;
        let batches = batch::split(&fetched.records.unwrap_or_default())?;
        let end = batches.last().map_or(0, batch::FetchedBatch::end_offset);
        if fetched.error_code != 0 || end != fetched.high_watermark {
            return Err(format!("{topic} [{partition}] was read only up to {end}").into());
        }
        for batch in batches {
            let row = |record: RawRecord| (text(record.key), text(record.value));
            rows.extend(batch.records()?.into_iter().map(row));
        }
    }
    Ok(rows)
}
