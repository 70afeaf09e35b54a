//! What an operator does after an outage: selects topics, salvages records, and resumes what was paused.

use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_tests::harness::process::Output;
use vltava_tests::harness::{Cluster, Tested, eventually, load, now_ms, process};

use super::recovery::{SOME, come_back, filled_topic, recover};
use super::{NODES, TIMEOUT};
use crate::suite::{BINARY, vltava};

/// Two of three nodes are declared lost, and return with their disks.
pub(crate) fn recovery_is_finished_topic_by_topic() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let (orders, scratch) = (filled_topic(&cluster, 1)?, filled_topic(&cluster, 1)?);
    let written_ms = now_ms() - 60_000;
    let _producer = write_transactions(&cluster, &orders, written_ms)?;
    let leader = cluster.leader(&orders, 0)?;
    let left = leader % NODES + 1;
    let others: Vec<_> = (1..=NODES).filter(|node| *node != left).collect();
    for node in &others {
        cluster.node(*node).kill9()?;
    }
    recover(&mut cluster, left, &["--accept-loss", "--metadata"])?;

    let unknown = recover(&mut cluster, left, &["--topics", "typo"]).expect_err("it is unknown");
    assert!(unknown.message().unwrap_or_default().contains("topic typo does not exist"));
    let first = recover(&mut cluster, left, &["--topics", &scratch, "--accept-loss"])?;
    assert!(first.contains(&format!("{scratch}-0 was recovered")), "{first}");
    assert!(
        first.contains("of other topics without a leader") && !first.contains(&orders),
        "{first}"
    );
    let rest = recover(&mut cluster, left, &["--accept-loss"])?;
    assert!(
        rest.contains(&format!("{orders}-0 was recovered")) && !rest.contains(&scratch),
        "{rest}"
    );
    come_back(&mut cluster, &others)?;
    cluster.await_in_sync(&orders, NODES)?;

    let bootstrap = cluster.node(left).bootstrap().to_owned();
    retention_is_resumed(&bootstrap, &[&orders, &scratch])?;

    let abandoned = std::fs::read_dir(cluster.node(leader).data_dir().join("abandoned"))?;
    let mut directories = abandoned.flatten().map(|it| it.path().display().to_string());
    let directory = directories.find(|it| it.contains(&orders)).ok_or("the replica is kept")?;
    let from = SOME.to_string();
    let words = ["log", "salvage", &directory, "--from-offset", &from, "--topic", "salvaged"];
    let report = succeed(&bootstrap, &words)?;
    assert!(report.starts_with("1 committed record written to salvaged-0"), "{report}");
    assert!(report.contains("1 record of aborted") && report.contains("1 record of transactions"));
    let records = load::read_from_leader(&bootstrap, "salvaged", 0)?.1;
    let [(_, record)] = &records[..] else { panic!("{records:?}") };
    assert_eq!((&record.key, &record.value), (&Some("committed".into()), &None));
    let words =
        ["consume", "salvaged", "--from-beginning", "--max-messages", "1", "--format", "json"];
    let json = succeed(&bootstrap, &words)?;
    assert!(json.contains(&written_ms.to_string()) && json.contains("no-value"), "{json}");
    Ok(())
}

/// Writes a tombstone in each of three transactions. The last one stays open while the producer lives.
fn write_transactions(
    cluster: &Cluster,
    topic: &str,
    timestamp: i64,
) -> Tested<ThreadedProducer<DefaultProducerContext>> {
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("transactional.id", "orders")
        .set("transaction.timeout.ms", "600000")
        .set("compression.type", "lz4")
        .create()?;
    producer.init_transactions(TIMEOUT)?;
    for key in ["aborted", "committed", "open"] {
        producer.begin_transaction()?;
        let headers = OwnedHeaders::new().insert(Header::<&str> { key: "no-value", value: None });
        let record = BaseRecord::<str, str>::to(topic).key(key).headers(headers);
        producer.send(record.timestamp(timestamp)).map_err(|(error, _)| error)?;
        producer.flush(TIMEOUT)?;
        match key {
            "aborted" => producer.abort_transaction(TIMEOUT)?,
            "committed" => producer.commit_transaction(TIMEOUT)?,
            _ => {}
        }
    }
    Ok(producer)
}

/// A plan is accepted only with the settings that it has shown.
fn retention_is_resumed(bootstrap: &str, topics: &[&str]) -> Tested {
    let resume = ["cluster", "resume-retention"];
    let plan = succeed(bootstrap, &resume)?;
    assert!(topics.iter().all(|topic| plan.contains(topic)), "{plan}");
    let id = plan.split_whitespace().next_back().ok_or("the plan ends with its id")?;
    succeed(bootstrap, &["config", "alter", "cluster", "--set", "log.retention.ms=999999999"])?;
    let outdated = ["cluster", "resume-retention", "--accept-loss", id, "--bootstrap", bootstrap];
    let outdated = run(&outdated, "")?;
    assert!(outdated.stdout.contains("999999999") && !outdated.status.success());
    let resumed = succeed(bootstrap, &["cluster", "resume-retention", "--accept-loss"])?;
    assert!(resumed.contains("resumed for 2 topics"), "{resumed}");
    assert!(succeed(bootstrap, &resume)?.contains("not paused for any topic"));
    Ok(())
}

/// The only task stops again at its state limit, on another node than the one that gets the request.
pub(crate) fn resume_reports_a_stop_on_another_node() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let bootstrap = cluster.bootstrap();
    let admin = cluster.node(1).admin().to_owned();
    succeed(&bootstrap, &["topic", "create", "notes", "--partitions", "1"])?;
    let note = format!("k:{{\"note\":\"{}\"}}\n", "x".repeat(100_000));
    let produce = ["produce", "notes", "--key-separator", ":", "--bootstrap", &bootstrap];
    assert!(run(&produce, &note.repeat(3))?.status.success());
    let statement = "CREATE PIPELINE p WITH (state_limit = '16 KiB') AS INSERT INTO totals \
                     SELECT _key, max(note) AS note FROM TABLE(notes) GROUP BY _key";
    let created = run(&["sql", "-c", statement, "--admin", &admin], "")?;
    assert!(created.status.success(), "{}", created.stderr);
    eventually("the task stops", || {
        Ok(run(&["pipeline", "list", "--admin", &admin], "")?.stdout.contains("stopped"))
    })?;
    let other = cluster.leader("notes", 0)? % NODES + 1;
    let resumed = run(&["pipeline", "resume", "p", "--admin", cluster.node(other).admin()], "")?;
    assert!(resumed.stderr.contains("p stopped again"), "{}{}", resumed.stdout, resumed.stderr);
    assert_eq!(resumed.status.code(), Some(1));
    Ok(())
}

fn run(words: &[&str], input: &str) -> Tested<Output> {
    process::run(vltava().args(words), input.as_bytes(), TIMEOUT)
}

fn succeed(bootstrap: &str, words: &[&str]) -> Tested<String> {
    let mut command = vltava();
    command.args(words).args(["--bootstrap", bootstrap]);
    Ok(process::succeed(&mut command, b"", TIMEOUT)?.stdout)
}
