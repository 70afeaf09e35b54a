//! A join on five nodes whose inputs have no replicas in common, and none where its tasks run.

use std::ops::Range;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::Value;
use vltava_streams::{PipelineReport, TaskInfo};
use vltava_tests::harness::{Cluster, Failed, Tested, eventually, load, process};
use vltava_tests::pairs::{BILLS, PAID, PAIRS, PAYMENTS};

use super::state::request;
use crate::suite::{PIPELINES_BINARY, vltava};

const PARTITIONS: i32 = 2;
const CHANGELOG: &str = "__streams.pairs.bills";
/// The node with the only replica of the changelog.
const TASKS_NODE: usize = 5;
const DEADLINE: Duration = Duration::from_mins(2);

/// Each pair is joined once while replicas come and go, and the pipeline says why it waits. The commands that
/// `doctor` recommends make all reads local.
pub(crate) fn join_reads_from_other_nodes() -> Tested {
    let mut cluster = Cluster::start_with(PIPELINES_BINARY, 5, |options, _| {
        options.argument("--pairs").set("num.partitions", &PARTITIONS.to_string())
    })?;
    for (topic, nodes) in [(BILLS, &[1, 2][..]), (PAYMENTS, &[3, 4]), (CHANGELOG, &[5])] {
        cluster.reassign(topic, nodes)?;
    }
    let admin = cluster.node(TASKS_NODE).admin().to_owned();
    let describe = ["pipeline", "describe", PAIRS, "--admin", &admin];
    let mut config = load::producer_config(&cluster.bootstrap());
    let producer: BaseProducer = config.set("partitioner", "murmur2_random").create()?;
    let write_pairs = |keys: Range<u32>| {
        send(&producer, BILLS, keys.clone()).and_then(|()| send(&producer, PAYMENTS, keys))
    };
    write_pairs(0..200)?;
    await_pairs(&cluster, 200)?;
    await_output(&cluster, &describe, &["bills-0 (remote)", "payments-1 (remote)"])?;

    // A replica arrives where the tasks run, and leaves again.
    cluster.reassign(PAYMENTS, &[3, 4, 5])?;
    write_pairs(200..300)?;
    await_output(&cluster, &describe, &["bills-0 (remote)", "payments-1  "])?;
    cluster.reassign(PAYMENTS, &[3, 4])?;
    write_pairs(300..400)?;
    await_pairs(&cluster, 400)?;

    // One of two replicas is not a majority.
    cluster.node(3).kill9()?;
    await_output(&cluster, &describe, &["payments-0 has waited for", "unknown"])?;
    cluster.node(3).restart()?;
    write_pairs(400..500)?;
    await_pairs(&cluster, 500)?;

    let transactional = begin_transaction(&mut config)?;
    send(&transactional, PAYMENTS, 500..600)?;
    send(&producer, BILLS, 500..600)?;
    let cause = "a transaction is open in payments-";
    await_output(&cluster, &describe, &["pairs is waiting", cause])?;
    await_output(
        &cluster,
        &["doctor", "--all", "--admin", &admin],
        &["`pairs` is waiting", cause],
    )?;
    transactional.commit_transaction(DEADLINE)?;
    await_pairs(&cluster, 600)?;

    // The changelog leaves its node, which transfers the tasks once the next node has restored them. So the
    // bills in their state are still found.
    send(&producer, BILLS, 600..700)?;
    cluster.await_that(|_| Ok(report(&admin)?.iter().all(is_up_to_date).then_some(())))?;
    follow_advice(&cluster, &admin)?;
    cluster.await_that(|_| {
        let is_local = |task: &TaskInfo| is_up_to_date(task) && !task.remote;
        Ok(report(&admin)?.iter().all(is_local).then_some(()))
    })?;
    send(&producer, PAYMENTS, 600..700)?;
    await_pairs(&cluster, 700)
}

/// The tasks on all nodes.
fn report(admin: &str) -> Tested<Vec<TaskInfo>> {
    Ok(serde_json::from_str::<PipelineReport>(&request(admin, "GET", PAIRS)?)?.status.tasks)
}

fn is_up_to_date(task: &TaskInfo) -> bool {
    task.lag == 0 && !task.is_lag_unknown
}

/// Runs the first command that `doctor` recommends for a remote input, until there is no such finding.
fn follow_advice(cluster: &Cluster, admin: &str) -> Tested {
    let advice = || -> Tested<Option<String>> {
        let doctor = ["doctor", "--all", "--json", "--admin", admin];
        let output = process::run(vltava().args(doctor), b"", DEADLINE)?.stdout;
        let overview: Value = serde_json::from_str(&output)?;
        let mut findings = overview["findings"].as_array().ok_or("no findings")?.iter();
        let finding = findings.find(|finding| finding["rule"] == "PipelineInputRemote");
        Ok(finding.and_then(|it| Some(it["steps"][0]["command"].as_str()?.to_owned())))
    };
    cluster.await_that(|_| advice())?;
    eventually("no input is reported as remote", || {
        let Some(command) = advice()? else { return Ok(true) };
        process::succeed(vltava().args(command.split(' ').skip(1)), b"", DEADLINE).map(|_| false)
    })
}

fn begin_transaction(config: &mut ClientConfig) -> Tested<BaseProducer> {
    config.set("transactional.id", "payer").set("transaction.timeout.ms", "600000");
    let producer: BaseProducer = config.create()?;
    producer.init_transactions(DEADLINE)?;
    producer.begin_transaction()?;
    Ok(producer)
}

/// Writes one record for each key, with the key as its value.
fn send(producer: &BaseProducer, topic: &str, keys: Range<u32>) -> Tested {
    for key in keys.map(|key| key.to_string()) {
        producer.send(BaseRecord::to(topic).key(&key).payload(&key)).map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(DEADLINE)?)
}

/// Waits until the output has this many pairs. They must be those of the first keys, each once.
fn await_pairs(cluster: &Cluster, count: usize) -> Tested {
    let mut found = cluster.await_that(|cluster| {
        let mut found = Vec::new();
        for partition in 0..PARTITIONS {
            let (_, records) = load::read_from_leader(&cluster.bootstrap(), PAID, partition)?;
            for (_, record) in records {
                found.push(String::from_utf8(record.value.unwrap_or_default())?);
            }
        }
        Ok(Some(found).filter(|found| found.len() >= count))
    })?;
    let mut expected: Vec<_> = (0..count).map(|key| format!("{key}+{key}")).collect();
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!(found, expected);
    Ok(())
}

/// Waits until a command prints all of these texts.
fn await_output(cluster: &Cluster, arguments: &[&str], expected: &[&str]) -> Tested {
    cluster.await_that(|_| {
        let output = process::run(vltava().args(arguments), b"", DEADLINE)?.stdout;
        if expected.iter().all(|text| output.contains(text)) {
            return Ok(Some(()));
        }
        Err(Failed::from(format!("expected {expected:?} in:\n{output}")))
    })
}
