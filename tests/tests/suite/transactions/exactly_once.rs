//! Programs that copy or count records exactly once, while they and the nodes are killed.
//!
//! A program writes what it makes of each record to another topic, together with its position, in
//! transactions. At the end, a `read_committed` consumer must find the result of each record exactly once.
//! If the position is kept in a group, that must have committed the end of each partition.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{Offset, TopicPartitionList};
use tempfile::TempDir;
use vltava_tests::harness::{
    self, BrokerOptions, Cluster, Failed, Need, RawClient, Tested, Volume, paths, requests,
    streams_group,
};

use super::NODES;
use crate::suite::BINARY;

pub(crate) const PARTITIONS: i32 = 3;
pub(crate) const DEADLINE: Duration = Duration::from_mins(3);
/// Between two reads of a whole topic, while results are missing.
pub(crate) const READ_INTERVAL: Duration = Duration::from_secs(1);
const KEYS: usize = 10;
pub(crate) const RECORDS: usize = 6_000;
const ROUNDS: u32 = 8;
/// Between two faults.
const ROUND: Duration = Duration::from_millis(1_500);
/// Asks `ListOffsets` for the end of a partition.
const LATEST: i64 = -1;
/// The size of the disk that loses its power.
const VOLUME_BYTES: u64 = 2 << 30;

/// Where the program finds the records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Topic,
    /// Each line is a record.
    File,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Faults {
    /// Of nodes and instances.
    Kills,
    /// Of the first node, and kills of instances. The topics are in the page cache only.
    PowerCuts,
}

#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    /// It gets the bootstrap address, source, target and the number of the instance. The environment variable
    /// `COPIER_STATE` names a directory that outlives it.
    pub program: fn() -> Tested<Command>,
    pub needs: &'static [Need],
    /// How many of it run at a time.
    pub instances: usize,
    pub source: Source,
    /// The group whose offsets it commits in its transactions.
    pub group: Option<&'static str>,
    /// What it writes for the record with this number.
    pub result: fn(usize) -> String,
    pub faults: Faults,
    /// Checked at the end.
    pub leaves: fn(&Cluster) -> Tested,
}

/// The key of the record with this number, and how many records before it have the same one.
pub(crate) fn key_of(number: usize) -> (usize, usize) {
    (number % KEYS, number / KEYS)
}

/// The running instances of a program. A dead one is replaced.
struct Instances<'a> {
    program: &'a Command,
    arguments: [String; 3],
    state: &'a TempDir,
    running: Vec<Child>,
}

impl Instances<'_> {
    fn start(&self, instance: usize) -> Tested<Child> {
        let mut command = Command::new(self.program.get_program());
        command.args(self.program.get_args()).args(&self.arguments).arg(instance.to_string());
        for (name, value) in self.program.get_envs() {
            command.env(name, value.unwrap_or_default());
        }
        command.env("COPIER_STATE", self.state.path());
        Ok(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?)
    }

    fn replace_dead(&mut self, count: usize) -> Tested {
        for instance in 0..count {
            if instance == self.running.len() {
                self.running.push(self.start(instance)?);
            } else if self.running[instance].try_wait()?.is_some() {
                self.running[instance] = self.start(instance)?;
            }
        }
        Ok(())
    }

    fn kill(&mut self, instance: usize) -> Tested {
        self.running[instance].kill()?;
        self.running[instance].wait()?;
        Ok(())
    }
}

impl Drop for Instances<'_> {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Writes the records.
enum Feed {
    Topic(String, Box<ThreadedProducer<DefaultProducerContext>>),
    File(File),
}

impl Feed {
    fn write(&mut self, number: usize) -> Tested {
        match self {
            Self::Topic(topic, producer) => {
                let (key, value) = (key_of(number).0.to_string(), number.to_string());
                let record = BaseRecord::to(topic).key(&key).payload(&value);
                Ok(producer.send(record).map_err(|(error, _)| error)?)
            }
            Self::File(file) => Ok(writeln!(file, "{number}")?),
        }
    }

    fn finish(self) -> Tested {
        match self {
            Self::Topic(_, producer) => Ok(producer.flush(DEADLINE)?),
            Self::File(_) => Ok(()),
        }
    }
}

/// The first node's disk, and how often it has lost its power.
struct Power {
    volume: Volume,
    _image: TempDir,
    cuts: u32,
}

impl Power {
    fn cut(&mut self, cluster: &mut Cluster) -> Tested {
        let node = cluster.node(1);
        node.freeze()?;
        self.volume.cut_power()?;
        node.kill9()?;
        self.volume.remount()?;
        self.cuts += 1;
        node.next_environment("VLTAVA_BOOT_ID", &format!("boot-{}", self.cuts));
        std::thread::sleep(ROUND);
        node.restart()
    }
}

impl Scenario {
    fn start_cluster(&self) -> Tested<(Cluster, Option<Power>)> {
        if self.faults == Faults::Kills {
            let often =
                |options, _| streams_group::configure(options).set("log.cleaner.backoff.ms", "200");
            return Ok((Cluster::start_with(BINARY, NODES, often)?, None));
        }
        let image = paths::fresh("power")?;
        let volume = Volume::ext4(image.path(), VOLUME_BYTES)?;
        let on_volume = |options: BrokerOptions, node| match node {
            1 => options
                .data_dir(&volume.path().join("data"))
                .environment("VLTAVA_BOOT_ID", "boot-0"),
            _ => options,
        };
        let cluster = Cluster::start_with(BINARY, NODES, on_volume)?;
        Ok((cluster, Some(Power { volume, _image: image, cuts: 0 })))
    }

    pub(crate) fn run(&self, program: &Command) -> Tested {
        let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
        let (mut cluster, mut power) = self.start_cluster()?;
        let durability = if power.is_some() { "page-cache" } else { "fsync" };
        let mut client = RawClient::connect(&cluster.bootstrap())?;
        let mut create = |name| {
            requests::create_topic(&mut client, name, PARTITIONS, &[("durability", durability)])
        };
        let (topic, target) = (create("source")?, create("target")?);
        let state = paths::fresh("copier")?;
        let (source, mut feed) = match self.source {
            Source::Topic => {
                let producer = ClientConfig::new()
                    .set("bootstrap.servers", cluster.bootstrap())
                    .set("enable.idempotence", "true")
                    .create()?;
                (topic.clone(), Feed::Topic(topic, Box::new(producer)))
            }
            Source::File => {
                let path = state.path().join("lines");
                #[allow(clippy::disallowed_methods, reason = "another program reads it")]
                let file = File::create(&path)?;
                (path.display().to_string(), Feed::File(file))
            }
        };
        let arguments = [cluster.bootstrap(), source.clone(), target.clone()];
        let mut instances = Instances { program, arguments, state: &state, running: Vec::new() };
        let rounds = harness::rounds(ROUNDS) as usize;
        let share = RECORDS / rounds;
        for round in 0..rounds {
            (round * share..(round + 1) * share).try_for_each(|number| feed.write(number))?;
            instances.replace_dead(self.instances)?;
            std::thread::sleep(ROUND);
            if random.random() {
                instances.kill(random.random_range(0..self.instances))?;
            } else if let Some(power) = &mut power {
                power.cut(&mut cluster)?;
            } else {
                let victim = random.random_range(1..=NODES);
                cluster.node(victim).kill9()?;
                std::thread::sleep(ROUND);
                cluster.node(victim).restart()?;
            }
        }
        feed.finish()?;
        let expected = (0..rounds * share).map(|number| ((self.result)(number), 1)).collect();
        self.audit(&cluster, &mut instances, &target, &expected)?;
        if let Some(group) = self.group {
            audit_offsets(&cluster, group, &source)?;
        }
        (self.leaves)(&cluster)
    }

    /// Waits for all results, and fails as soon as one is there twice or was never expected.
    fn audit(
        &self,
        cluster: &Cluster,
        instances: &mut Instances<'_>,
        target: &str,
        expected: &BTreeMap<String, usize>,
    ) -> Tested {
        let end = Instant::now() + DEADLINE;
        loop {
            instances.replace_dead(self.instances)?;
            let found = read_committed(&cluster.bootstrap(), target)?;
            if let Some((wrong, times)) =
                found.iter().find(|(value, times)| expected.get(*value) != Some(*times))
            {
                return Err(Failed::from(format!("{wrong} is there {times} times")));
            }
            if found == *expected {
                return Ok(());
            }
            if Instant::now() > end {
                let missing = expected.keys().find(|value| !found.contains_key(*value));
                let (found, count) = (found.len(), expected.len());
                let nodes = cluster.stderr_tails();
                let text = format!("{found} of {count} results, {missing:?} is missing\n{nodes}");
                return Err(Failed::from(text));
            }
            std::thread::sleep(READ_INTERVAL);
        }
    }
}

/// The offsets were committed with the results, so the first stable response must be the right one.
fn audit_offsets(cluster: &Cluster, group: &str, source: &str) -> Tested {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(requests::topic_name(source))
        .with_partition_indexes((0..PARTITIONS).collect());
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_owned())))
        .with_topics(Some(vec![topic]))
        .with_require_stable(true);
    let committed: BTreeMap<i32, i64> = cluster.await_that(|cluster| {
        let response = requests::coordinator(&cluster.bootstrap(), group)?.call(7, &request)?;
        let partitions = || response.topics.iter().flat_map(|topic| &topic.partitions);
        if response.error_code != 0 || partitions().any(|it| it.error_code != 0) {
            return Err(Failed::from(format!("{group} has no stable offsets: {response:?}")));
        }
        Ok(Some(partitions().map(|it| (it.partition_index, it.committed_offset)).collect()))
    })?;
    let mut ends = BTreeMap::new();
    for partition in 0..PARTITIONS {
        let request = requests::list_offsets_request(source, partition..partition + 1, LATEST);
        let end = cluster.await_that(|cluster| {
            let mut leader = requests::leader(&cluster.bootstrap(), source, partition)?;
            let response = leader.call(requests::LIST_OFFSETS_VERSION, &request)?;
            let end = &response.topics[0].partitions[0];
            Ok((end.error_code == 0).then_some(end.offset))
        })?;
        ends.insert(partition, end);
    }
    assert_eq!(committed, ends, "the offsets of {group}, and the ends of {source}");
    Ok(())
}

/// How often each value is in a topic, for consumers that see committed transactions.
pub(crate) fn read_committed(bootstrap: &str, topic: &str) -> Tested<BTreeMap<String, usize>> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "audit")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("isolation.level", "read_committed")
        .create()?;
    let mut partitions = TopicPartitionList::new();
    for partition in 0..PARTITIONS {
        partitions.add_partition_offset(topic, partition, Offset::Beginning)?;
    }
    consumer.assign(&partitions)?;
    let mut found = BTreeMap::new();
    let mut ended = 0;
    let end = Instant::now() + DEADLINE;
    while ended < PARTITIONS && Instant::now() < end {
        match consumer.poll(Duration::from_secs(1)) {
            Some(Ok(record)) => {
                let value = String::from_utf8_lossy(record.payload().unwrap_or_default());
                *found.entry(value.into_owned()).or_default() += 1;
            }
            Some(Err(rdkafka::error::KafkaError::PartitionEOF(_))) => ended += 1,
            // It tries again, also while a node is down.
            Some(Err(_)) | None => {}
        }
    }
    Ok(found)
}
