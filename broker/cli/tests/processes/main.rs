//! Tests of the `vltava` binary as real processes, with librdkafka as the client.
//!
//! They need only Rust and a C toolchain. The system tests in `tests/tests/suite` cover much more.

mod librdkafka;

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::Producer;
use rdkafka::topic_partition_list::TopicPartitionListElem;
use serde_json::{Value, json};
use vltava_kit::{
    Broker, BrokerOptions, Cluster, RawClient, Tested, eventually, paths, process, report,
    requests, until,
};

use self::librdkafka::{DEADLINE, Writer, commit_after, config, member, read, receive, values};

const BINARY: &str = env!("CARGO_BIN_EXE_vltava");
const PASSWORD: &str = "correct horse battery";

#[test]
fn three_nodes_keep_acknowledged_records_when_the_leader_is_killed() {
    with_logs(|| {
        let mut cluster = Cluster::start(BINARY, 3)?;
        let topic = create_topic(&cluster.bootstrap(), 1)?;
        cluster.await_in_sync(&topic, 3)?;
        let config = config(&cluster.bootstrap());
        let mut writer = Writer::new(&config, &topic)?;
        let numbers = numbered("record", 800);
        writer.write(0, &numbers[..200])?;

        // The leader dies with batches in flight, so the producer has to send some of them again.
        let leader = cluster.leader(&topic, 0)?;
        writer.send(0, &numbers[200..400])?;
        cluster.node(leader).kill9()?;
        writer.write(0, &numbers[400..600])?;

        cluster.node(leader).restart()?;
        writer.write(0, &numbers[600..])?;
        cluster.await_in_sync(&topic, 3)?;
        assert_eq!(read(&config, &topic, numbers.len())?, numbers);
        Ok(())
    });
}

#[test]
fn group_divides_partitions_and_a_successor_resumes_at_its_commits() {
    with_logs(|| {
        let broker = Broker::start(options())?;
        let topic = create_topic(broker.bootstrap(), 2)?;
        let config = config(broker.bootstrap());
        let members = [member(&config, &topic)?, member(&config, &topic)?];
        let partitions = until("each member has one partition", || {
            let assigned = [assignment(&members[0])?, assignment(&members[1])?];
            Ok(assigned.iter().all(|it| it.len() == 1).then(|| assigned.concat()))
        })?;
        assert_ne!(partitions[0], partitions[1]);

        let mut writer = Writer::new(&config, &topic)?;
        for (member, partition) in members.iter().zip(partitions) {
            let written = numbered(&format!("partition {partition}"), 10);
            writer.write(partition, &written)?;
            let received = receive(member, written.len())?;
            assert_eq!(values(&received), written);
            commit_after(member, &received[received.len() - 1])?;
        }
        drop(members);

        // Without the commits, the successor would begin with the records above.
        writer.write(0, &["later"])?;
        writer.write(1, &["later"])?;
        assert_eq!(values(&receive(&member(&config, &topic)?, 2)?), ["later", "later"]);
        Ok(())
    });
}

#[test]
fn read_committed_sees_committed_transactions_and_not_aborted_ones() {
    with_logs(|| {
        let broker = Broker::start(options())?;
        let topic = create_topic(broker.bootstrap(), 1)?;
        let mut config = config(broker.bootstrap());
        let mut writer = Writer::new(config.clone().set("transactional.id", "writer"), &topic)?;
        writer.producer.init_transactions(DEADLINE)?;
        for (value, commits) in [("first", true), ("aborted", false), ("last", true)] {
            writer.producer.begin_transaction()?;
            writer.write(0, &[value])?;
            if commits {
                writer.producer.commit_transaction(DEADLINE)?;
            } else {
                writer.producer.abort_transaction(DEADLINE)?;
            }
        }

        config.set("isolation.level", "read_committed");
        assert_eq!(read(&config, &topic, 2)?, ["first", "last"]);
        config.set("isolation.level", "read_uncommitted");
        assert_eq!(read(&config, &topic, 3)?, ["first", "aborted", "last"]);
        Ok(())
    });
}

#[test]
fn login_succeeds_only_with_the_correct_password() {
    with_logs(|| {
        // Otherwise the wrong password would delay later logins from the same address.
        let options = options().set("connection.failed.authentication.window.ms", "0");
        let broker = Broker::start(options.secured())?;
        let plain = broker.bootstrap();
        let topic = create_topic(broker.bootstrap(), 1)?;
        vltava(&["user", "add", "ada", "--bootstrap", plain])?;
        vltava(&["acl", "allow", "User:ada", "all", "--topic", &topic, "--bootstrap", plain])?;
        // This build of librdkafka has no OpenSSL, which it needs for TLS and SCRAM.
        let mut login = config(broker.listener("SASL_PLAINTEXT")?);
        login.set("security.protocol", "SASL_PLAINTEXT").set("sasl.mechanism", "PLAIN");
        login.set("sasl.username", "ada");

        let guesser: BaseConsumer =
            login.clone().set("sasl.password", "wrong").set("group.id", "unused").create()?;
        eventually("the wrong password is rejected", || {
            let error = guesser.poll(Duration::from_millis(100)).and_then(Result::err);
            let code = error.and_then(|error| error.rdkafka_error_code());
            Ok(code == Some(RDKafkaErrorCode::Authentication))
        })?;
        drop(guesser);

        Writer::new(login.set("sasl.password", PASSWORD), &topic)?.write(0, &["after a login"])?;
        assert_eq!(read(&config(plain), &topic, 1)?, ["after a login"]);
        Ok(())
    });
}

#[test]
fn sql_pipeline_filters_existing_and_new_records() {
    const CREATE: &str = "CREATE PIPELINE czech AS INSERT INTO czech \
                          SELECT id, total FROM orders WHERE country = 'CZ'";
    with_logs(|| {
        let broker = Broker::start(options())?;
        let bootstrap = broker.bootstrap();
        vltava(&["topic", "create", "orders", "--partitions", "1", "--bootstrap", bootstrap])?;
        let order = |id: u32, country: &str| {
            json!({ "id": id, "country": country, "total": 10 * id }).to_string()
        };
        let mut writer = Writer::new(&config(bootstrap), "orders")?;
        writer.write(0, &[order(1, "CZ"), order(2, "SK")])?;

        let output = vltava(&["sql", "-c", CREATE, "--admin", broker.admin()])?;
        assert!(output.starts_with("pipeline czech created\n"), "{output}");
        writer.write(0, &[order(3, "SK"), order(4, "CZ")])?;

        let rows = read(&config(bootstrap), "czech", 2)?;
        let rows = rows.iter().map(|row| serde_json::from_str(row));
        let expected = [json!({ "id": 1, "total": 10 }), json!({ "id": 4, "total": 40 })];
        assert_eq!(rows.collect::<Result<Vec<Value>, _>>()?, expected);
        Ok(())
    });
}

#[test]
fn new_broker_restores_records_and_offsets_from_a_directory() {
    with_logs(|| {
        let store = paths::fresh("store")?;
        let url = store.path().display().to_string();
        // A busy machine cannot keep the default limit of a freeze.
        let source = options().set("store.url", &url).set("backup.freeze.max.ms", "10000");
        let source = Broker::start(source)?;
        let topic = create_topic(source.bootstrap(), 1)?;
        let old = config(source.bootstrap());
        let (mut writer, reader) = (Writer::new(&old, &topic)?, member(&old, &topic)?);
        writer.write(0, &["consumed", "saved"])?;
        commit_after(&reader, &receive(&reader, 2)?[0])?;
        drop(reader);
        vltava(&["backup", "now", "--admin", source.admin()])?;
        writer.write(0, &["lost"])?;
        drop((writer, source));

        vltava(&["backup", "verify", "--from", &url])?;
        let target = Broker::start(options().set("store.restore.urls", &url))?;
        vltava(&["restore", "start", "--from", &url, "--admin", target.admin()])?;
        vltava(&["restore", "finish", "--admin", target.admin()])?;
        let new = config(target.bootstrap());
        Writer::new(&new, &topic)?.write(0, &["later"])?;
        assert_eq!(read(&new, &topic, 3)?, ["consumed", "saved", "later"]);
        assert_eq!(values(&receive(&member(&new, &topic)?, 2)?), ["saved", "later"]);
        Ok(())
    });
}

#[test]
fn consumer_reads_records_that_are_only_in_a_directory() {
    const EARLIEST_LOCAL: i64 = -4;
    with_logs(|| {
        let store = paths::fresh("store")?;
        let broker =
            Broker::start(options().set("store.url", &store.path().display().to_string()))?;
        let mut client = RawClient::connect(broker.bootstrap())?;
        let config = config(broker.bootstrap());
        let settings = [("remote.storage.enable", "true"), ("local.retention.ms", "1")];
        let topic = requests::create_topic(&mut client, "topic", 1, &settings)?;
        let mut writer = Writer::new(&config, &topic)?;
        writer.write(0, &["remote"])?;
        eventually("the record is deleted from the disk", || {
            let version = requests::LIST_OFFSETS_VERSION;
            Ok(requests::list_offsets(&mut client, version, &topic, EARLIEST_LOCAL)?.offset == 1)
        })?;
        // The next small object is due only after an hour.
        writer.write(0, &["local"])?;
        assert_eq!(read(&config, &topic, 2)?, ["remote", "local"]);
        Ok(())
    });
}

/// Runs a test. If it fails, the message ends with the logs of its brokers.
fn with_logs(test: impl FnOnce() -> Tested) {
    if let Err(failed) = report::capture(test) {
        panic!("{}", failed.message().unwrap_or_default());
    }
}

/// The options of a single broker whose coordinators start quickly.
fn options() -> BrokerOptions {
    BrokerOptions::new(BINARY)
        .set("group.initial.rebalance.delay.ms", "0")
        .set("offsets.topic.num.partitions", "3")
        .set("transaction.state.log.num.partitions", "3")
}

/// Runs a command that must succeed, and returns its standard output.
fn vltava(arguments: &[&str]) -> Tested<String> {
    let mut command = process::isolated(BINARY);
    command.args(arguments).env("VLTAVA_PASSWORD", PASSWORD);
    Ok(process::succeed(&mut command, b"", DEADLINE)?.stdout)
}

fn create_topic(bootstrap: &str, partitions: i32) -> Tested<String> {
    requests::create_topic(&mut RawClient::connect(bootstrap)?, "topic", partitions, &[])
}

fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}: {number}")).collect()
}

/// Lets a member take part in a rebalance, and returns its partitions. The topic must be empty.
fn assignment(member: &BaseConsumer) -> Tested<Vec<i32>> {
    assert!(!matches!(member.poll(Duration::ZERO), Some(Ok(_))), "the topic has a record");
    let assigned = member.assignment()?;
    Ok(assigned.elements().iter().map(TopicPartitionListElem::partition).collect())
}
