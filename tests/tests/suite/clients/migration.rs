//! Clients that move between Apache Kafka and this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_tests::harness::apache_kafka::ApacheKafka;
use vltava_tests::harness::{
    Broker, Failed, RawClient, Tested, eventually, paths, process, requests, toolchain,
};

use super::library::Library;
use super::member::{self, Processes};
use crate::suite::vltava;

const PARTITIONS: i32 = 3;
const DEADLINE: Duration = Duration::from_mins(2);
/// The records of a transaction.
const TRANSACTION: usize = 10;
/// Every so many transactions, one is aborted.
const ABORT_EVERY: usize = 4;
pub(super) const LIBRARIES: [&str; 3] =
    ["java_kafka_clients", "python_confluent_kafka", "python_kafka_python"];

/// For programs that otherwise write a log.
const QUIET: (&str, &str) = ("JDK_JAVA_OPTIONS", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error");

/// The consumers of one topic, each with its own library and group.
struct Consumers {
    topic: String,
    programs: Vec<Command>,
    processes: Processes,
    /// The running members.
    members: Vec<usize>,
}

impl Consumers {
    fn start(&mut self, bootstrap: &str) -> Tested {
        for (program, library) in self.programs.iter().zip(LIBRARIES) {
            let group = format!("{}-{library}", self.topic);
            let arguments = ["member", bootstrap, &group, &self.topic, "default", "new"];
            let member = self.processes.start(member::command(program, &arguments))?;
            self.members.push(member);
        }
        Ok(())
    }

    fn stop(&mut self) -> Tested {
        self.members.drain(..).try_for_each(|member| self.processes.leave(member))
    }

    /// Waits until each library has read this many committed records.
    fn await_reads(&self, count: usize) -> Tested {
        self.processes.wait(&format!("each library has read {count} records"), |outputs| {
            (0..LIBRARIES.len()).all(|library| {
                let own = outputs.iter().skip(library).step_by(LIBRARIES.len());
                let reads = own.flat_map(|output| &output.reads);
                reads.filter(|read| is_committed(number_in(&read.content))).count() >= count
            })
        })
    }

    /// Each library must have read each committed record below `count` once.
    fn check(&self, count: usize) -> Tested {
        for (library, name) in LIBRARIES.iter().enumerate() {
            let mut times = BTreeMap::new();
            self.processes.inspect(|outputs| {
                for output in outputs.iter().skip(library).step_by(LIBRARIES.len()) {
                    for read in &output.reads {
                        *times.entry(number_in(&read.content)).or_insert(0) += 1;
                    }
                }
            });
            let expected = (0..count).filter(|number| is_committed(*number));
            if let Some(wrong) = expected.into_iter().find(|number| times.get(number) != Some(&1)) {
                let times = times.get(&wrong).copied().unwrap_or(0);
                return Err(self
                    .processes
                    .failed(&format!("{name} has read {wrong} {times} times")));
            }
        }
        Ok(())
    }
}

fn is_committed(number: usize) -> bool {
    !(number / TRANSACTION).is_multiple_of(ABORT_EVERY)
}

/// The value of a record that a member prints.
fn number_in(content: &str) -> usize {
    let value = content.split('\t').nth(2);
    value.and_then(|value| value.parse().ok()).unwrap_or(usize::MAX)
}

/// Writes numbered records in transactions.
fn write(bootstrap: &str, topic: &str, numbers: Range<usize>) -> Tested {
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("transactional.id", topic)
        .create()?;
    producer.init_transactions(DEADLINE)?;
    for first in numbers.step_by(TRANSACTION) {
        producer.begin_transaction()?;
        for number in first..first + TRANSACTION {
            let (key, value) = (format!("key-{}", number % 50), number.to_string());
            let record = BaseRecord::to(topic).key(&key).payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        if is_committed(first) {
            producer.commit_transaction(DEADLINE)?;
        } else {
            producer.flush(DEADLINE)?;
            producer.abort_transaction(DEADLINE)?;
        }
    }
    Ok(())
}

/// `vltava mirror`, with the other cluster in `way`.
fn mirror(broker: &Broker, way: [&str; 2], topic: &str) -> Command {
    let mut command = vltava();
    command.arg("mirror").args(way).args(["--topics", topic, "--bootstrap", broker.bootstrap()]);
    command.args(["--acls", "--quotas"]);
    command
}

/// Runs the mirror until it is in sync. Returns what it has printed.
fn finish(broker: &Broker, way: [&str; 2], topic: &str) -> Tested<String> {
    Ok(process::succeed(mirror(broker, way, topic).arg("--until-in-sync"), b"", DEADLINE)?.stdout)
}

/// Runs a command on one of the clusters. Returns what it has printed.
fn on(bootstrap: &str, line: &str) -> Tested<String> {
    let mut command = vltava();
    command.args(line.split(' ')).args(["--bootstrap", bootstrap]);
    Ok(process::succeed(&mut command, b"", DEADLINE)?.stdout)
}

/// Kafka takes only one mechanism of a user in a request, so `vltava user add` does not work there.
fn add_user(kafka: &mut RawClient, name: &str) -> Tested {
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(name.to_owned().into())
        .with_mechanism(1)
        .with_iterations(4096)
        .with_salt(vec![1; 16].into())
        .with_salted_password(vec![1; 32].into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    assert_eq!(kafka.call(0, &request)?.results[0].error_code, 0);
    Ok(())
}

/// Both clusters must have the same ACLs and quotas for a user.
fn check_permissions(source: &str, target: &str, user: &str) -> Tested {
    for command in ["acl list", "quota list"] {
        let lines = |bootstrap| -> Tested<BTreeSet<Vec<String>>> {
            let printed = on(bootstrap, command)?.replace("0:0:0:0:0:0:0:", "::");
            let own = printed.lines().filter(|line| line.contains(user));
            Ok(own.map(|line| line.split_whitespace().map(str::to_owned).collect()).collect())
        };
        let expected = lines(source)?;
        assert!(expected.len() >= 2, "{expected:?}");
        assert_eq!(lines(target)?, expected);
    }
    Ok(())
}

/// Three libraries read a topic of Apache Kafka while a mirror copies it. They stop in the middle, continue
/// here, stop again, and continue at Apache Kafka, where the records have other offsets. The ACLs and
/// quotas of a user, who is named like the topic, move along.
pub(crate) fn three_libraries_move_from_apache_kafka_and_back(broker: &Broker) -> Tested {
    let kafka = ApacheKafka::start()?;
    let mut programs = Vec::new();
    for name in LIBRARIES {
        programs.push((Library::named(name)?.command)()?);
    }
    let mut client = RawClient::connect(kafka.bootstrap())?;
    let topic = requests::create_topic(&mut client, "moving", PARTITIONS, &[])?;
    let processes = Processes::new()?;
    let members = Vec::new();
    let mut consumers = Consumers { topic: topic.clone(), programs, processes, members };

    add_user(&mut client, &topic)?;
    for line in [
        format!("acl allow User:{topic} read,write --topic {topic}"),
        format!("acl deny User:{topic} all --group {topic}-private* --host 10.0.0.7"),
        format!("quota set --user {topic} producer_byte_rate=1000"),
        format!("quota set --user {topic} --default-client-id consumer_byte_rate=3000"),
    ] {
        on(kafka.bootstrap(), &line)?;
    }
    write(kafka.bootstrap(), &topic, 0..200)?;
    consumers.start(kafka.bootstrap())?;
    consumers.await_reads(50)?;
    let from = ["--from", kafka.bootstrap()];
    let mut following = Background::start(mirror(broker, from, &topic))?;
    write(kafka.bootstrap(), &topic, 200..800)?;
    consumers.stop()?;
    following.stop()?;
    let printed = finish(broker, from, &topic)?;
    check_permissions(kafka.bootstrap(), broker.bootstrap(), &topic)?;
    let users = format!("users that need a password in {}: {topic}\n", broker.bootstrap());
    assert!(printed.contains(&users), "{printed}");
    // The next run learns from the target what this one has created.
    on(kafka.bootstrap(), &format!("acl remove User:{topic} write --topic {topic}"))?;
    let before = on(kafka.bootstrap(), "quota list")?;
    on(kafka.bootstrap(), &format!("quota set --user {topic} producer_byte_rate=2MB"))?;
    // Kafka's broker learns of changes after it has acknowledged them.
    eventually("Kafka shows the new quota", || Ok(on(kafka.bootstrap(), "quota list")? != before))?;
    finish(broker, from, &topic)?;
    check_permissions(kafka.bootstrap(), broker.bootstrap(), &topic)?;

    consumers.start(broker.bootstrap())?;
    write(broker.bootstrap(), &topic, 800..1200)?;
    consumers.stop()?;

    requests::delete_topic(&mut client, &topic)?;
    let to = ["--to", kafka.bootstrap()];
    on(broker.bootstrap(), &format!("acl deny User:{topic} write --topic {topic} --host ::2"))?;
    on(broker.bootstrap(), &format!("quota set --user {topic} request_percentage=12.5"))?;
    finish(broker, to, &topic)?;
    check_permissions(broker.bootstrap(), kafka.bootstrap(), &topic)?;
    // Kafka would not match another spelling.
    assert!(on(kafka.bootstrap(), "acl list")?.contains("from 0:0:0:0:0:0:0:2"));
    consumers.start(kafka.bootstrap())?;
    write(kafka.bootstrap(), &topic, 1200..1400)?;
    consumers.await_reads((0..1400).filter(|number| is_committed(*number)).count())?;
    consumers.stop()?;
    consumers.check(1400)?;
    Ok(())
}

/// A program that runs until it is stopped.
struct Background(Child);

impl Background {
    fn start(mut command: Command) -> Tested<Self> {
        Ok(Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?))
    }

    /// Errors: it has ended by itself.
    fn stop(&mut self) -> Tested {
        if let Some(status) = self.0.try_wait()? {
            return Err(Failed::from(format!("it ended with {status}")));
        }
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// `MirrorMaker` copies a topic of Apache Kafka to this broker, and another one back.
pub(crate) fn mirror_maker_copies_both_ways(broker: &Broker) -> Tested {
    let kafka = ApacheKafka::start()?;
    let java = toolchain::maven("connect")?;
    let create = |bootstrap: &str| {
        requests::create_topic(&mut RawClient::connect(bootstrap)?, "both-ways", PARTITIONS, &[])
    };
    let (theirs, ours) = (create(kafka.bootstrap())?, create(broker.bootstrap())?);
    write(kafka.bootstrap(), &theirs, 0..200)?;
    write(broker.bootstrap(), &ours, 0..200)?;
    let scratch = paths::fresh("mirror-maker")?;
    let settings = scratch.path().join("settings");
    let text = format!(
        "clusters=kafka,vltava\nkafka.bootstrap.servers={}\nvltava.bootstrap.servers={}\n\
         kafka->vltava.enabled=true\nvltava->kafka.enabled=true\n\
         kafka->vltava.topics={theirs}\nvltava->kafka.topics={ours}\n\
         replication.factor=1\ncheckpoints.topic.replication.factor=1\n\
         heartbeats.topic.replication.factor=1\noffset-syncs.topic.replication.factor=1\n\
         offset.storage.replication.factor=1\nstatus.storage.replication.factor=1\n\
         config.storage.replication.factor=1\nrefresh.topics.interval.seconds=1\n\
         kafka.consumer.isolation.level=read_committed\n\
         vltava.consumer.isolation.level=read_committed\nplugin.discovery=service_load\n",
        kafka.bootstrap(),
        broker.bootstrap()
    );
    #[allow(clippy::disallowed_methods, reason = "settings of another program")]
    std::fs::write(&settings, text)?;
    let mut command = java.command("org.apache.kafka.connect.mirror.MirrorMaker");
    command.arg(&settings).env(QUIET.0, QUIET.1);
    let mut running = Background::start(command)?;
    await_committed(broker.bootstrap(), &format!("kafka.{theirs}"), 200)?;
    await_committed(kafka.bootstrap(), &format!("vltava.{ours}"), 200)?;
    write(broker.bootstrap(), &ours, 200..400)?;
    await_committed(kafka.bootstrap(), &format!("vltava.{ours}"), 400)?;
    running.stop()?;
    Ok(())
}

/// Reads a topic until all committed records below `count` were there, once each.
fn await_committed(bootstrap: &str, topic: &str, count: usize) -> Tested {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", requests::unique("audit"))
        .set("auto.offset.reset", "earliest")
        .set("topic.metadata.refresh.interval.ms", "500")
        .create()?;
    consumer.subscribe(&[topic])?;
    let mut missing: Vec<_> = (0..count).filter(|number| is_committed(*number)).collect();
    let end = Instant::now() + DEADLINE;
    while !missing.is_empty() {
        if Instant::now() > end {
            return Err(Failed::from(format!("{topic} lacks {missing:?}")));
        }
        // The topic may not be there yet.
        let Some(Ok(record)) = consumer.poll(Duration::from_secs(1)) else { continue };
        let value = String::from_utf8_lossy(record.payload().unwrap_or_default()).into_owned();
        let at = missing.iter().position(|number| number.to_string() == value);
        missing.remove(at.ok_or_else(|| format!("{topic} has {value} too often"))?);
    }
    Ok(())
}
