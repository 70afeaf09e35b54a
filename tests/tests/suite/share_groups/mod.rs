//! Share groups with Apache Kafka's own consumer, as queues that keep order.
//!
//! Workers write what they did before they acknowledge it. So the audit sees every record at least once,
//! and in what order the records of each key were worked on.
#![allow(clippy::disallowed_methods, reason = "workers write to real files")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use tempfile::TempDir;
use vltava_tests::harness::{
    self, Cluster, Failed, Need, RawClient, Suite, Tested, paths, process, requests, toolchain,
};

use crate::suite::{BINARY, vltava};

pub(crate) use vltava_kit::share as consumer;

mod dead_letters;
mod isolation;
mod logs;
mod rules;

const PARTITIONS: i32 = 3;
const KEYS: usize = 7;
const RECORDS: usize = 2_100;
const WORKERS: usize = 3;
const ROUNDS: u32 = 6;
/// Between two kills.
const ROUND: Duration = Duration::from_millis(1_500);
const DEADLINE: Duration = Duration::from_mins(3);

pub(super) fn add(suite: &mut Suite) {
    suite.add(locks_are_renewed).needs(&[Need::JAVA]).takes(10, 50);
    suite.add(keys_keep_their_order).needs(&[Need::JAVA]).extended().takes(30, 50);
    suite.add(rejected_record_is_redriven).needs(&[Need::JAVA]).takes(10, 50);
    rules::add(suite);
    isolation::add(suite);
    logs::add(suite);
    dead_letters::add(suite);
}

/// A line of a worker.
#[derive(Clone, Debug)]
struct Work {
    place: (i32, i64),
    key: String,
    value: String,
    begin: i64,
    end: i64,
}

/// The workers of one group. Each has a file, in which its successors continue.
struct Workers {
    arguments: [String; 3],
    running: Vec<Child>,
    scratch: TempDir,
}

impl Workers {
    fn new(bootstrap: String, group: &str, topic: &str) -> Tested<Self> {
        let arguments = [bootstrap, group.to_owned(), topic.to_owned()];
        Ok(Self { arguments, running: Vec::new(), scratch: paths::fresh("workers")? })
    }

    fn path(&self, worker: usize) -> PathBuf {
        self.scratch.path().join(worker.to_string())
    }

    fn start(&mut self, java: &toolchain::Java) -> Tested {
        let file = File::options().create(true).append(true).open(self.path(self.running.len()))?;
        let mut command = java.command("ShareWorker");
        command.args(&self.arguments);
        self.running.push(command.stdin(Stdio::null()).stdout(file).spawn()?);
        Ok(())
    }

    /// Everything that was done, also by dead workers.
    fn work(&self) -> Tested<Vec<Work>> {
        let mut all = Vec::new();
        for worker in 0..self.running.len() {
            let text = std::fs::read_to_string(self.path(worker))?;
            // The last line of a worker that was killed may be cut off.
            let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
            for line in whole.lines() {
                let fields: Vec<&str> = line.split('\t').collect();
                let [partition, offset, key, value, _, begin, end] = fields[..] else {
                    return Err(Failed::from(format!("a strange line: {line}")));
                };
                all.push(Work {
                    place: (partition.parse()?, offset.parse()?),
                    key: key.to_owned(),
                    value: value.to_owned(),
                    begin: begin.parse()?,
                    end: end.parse()?,
                });
            }
        }
        Ok(all)
    }

    /// Waits until the work satisfies `is_enough`.
    fn await_work(&self, what: &str, is_enough: impl Fn(&[Work]) -> bool) -> Tested<Vec<Work>> {
        let end = Instant::now() + DEADLINE;
        loop {
            let work = self.work()?;
            if is_enough(&work) {
                return Ok(work);
            }
            if Instant::now() > end {
                return Err(Failed::from(format!("{what}: only {} lines", work.len())));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn run(bootstrap: &str, arguments: &[&str]) -> Tested<String> {
    let mut command = vltava();
    command.args(arguments).args(["--bootstrap", bootstrap]);
    let output = process::run(&mut command, b"", DEADLINE)?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(Failed::from(format!("{arguments:?}: {}", output.stderr)))
    }
}

fn producer(bootstrap: &str) -> Tested<ThreadedProducer<DefaultProducerContext>> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", bootstrap).set("enable.idempotence", "true");
    Ok(config.create()?)
}

fn keys_keep_their_order() -> Tested {
    let java = toolchain::java()?;
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let mut cluster = Cluster::start(BINARY, 3)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "jobs", PARTITIONS, &[])?;
    let settings = "config alter group workers --set share.order=key \
                    --set share.auto.offset.reset=earliest --set share.record.lock.duration.ms=6000 \
                    --set share.delivery.count.limit=1000";
    run(&cluster.bootstrap(), &settings.split_whitespace().collect::<Vec<_>>())?;
    let mut workers = Workers::new(cluster.bootstrap(), "workers", &topic)?;
    (0..WORKERS).try_for_each(|_| workers.start(&java))?;
    let producer = producer(&cluster.bootstrap())?;
    let rounds = harness::rounds(ROUNDS) as usize;
    let share = RECORDS / rounds;
    for round in 0..rounds {
        for number in round * share..(round + 1) * share {
            let (key, value) = ((number % KEYS).to_string(), (number / KEYS).to_string());
            let record = BaseRecord::to(&topic).key(&key).payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        std::thread::sleep(ROUND);
        if random.random() {
            let victim = workers.running.len() - 1 - random.random_range(0..WORKERS);
            workers.running[victim].kill()?;
            workers.running[victim].wait()?;
            workers.start(&java)?;
        } else {
            let victim = random.random_range(1..=3);
            cluster.node(victim).kill9()?;
            std::thread::sleep(ROUND);
            cluster.node(victim).restart()?;
        }
    }
    producer.flush(DEADLINE)?;
    let count = share * rounds;
    let work = workers.await_work("all records", |work| {
        work.iter().map(|work| work.place).collect::<BTreeSet<_>>().len() == count
    });
    let work = work.map_err(|failed| {
        let why = failed.message().unwrap_or_default();
        Failed::from(format!("{why} of {count}\n{}", cluster.stderr_tails()))
    })?;
    check_order(work)?;
    Ok(())
}

/// No record was worked on before the one before it with the same key was done.
fn check_order(mut work: Vec<Work>) -> Tested {
    work.sort_by_key(|work| work.begin);
    let mut last: BTreeMap<String, Work> = BTreeMap::new();
    for work in work {
        let number: usize = work.value.parse()?;
        if let Some(before) = last.get(&work.key) {
            let known: usize = before.value.parse()?;
            // A record comes again if its worker was killed before it could say that it is done.
            let follows = number == known || number == known + 1;
            if !follows || before.place != work.place && before.end > work.begin {
                return Err(Failed::from(format!("{work:?} comes after {before:?}")));
            }
        } else if number != 0 {
            return Err(Failed::from(format!("{work:?} comes first")));
        }
        last.insert(work.key.clone(), work);
    }
    Ok(())
}

/// A consumer may work on a record for longer than the lock lasts, if it renews the lock.
fn locks_are_renewed() -> Tested {
    let java = toolchain::java()?;
    let cluster = Cluster::start(BINARY, 1)?;
    let bootstrap = cluster.bootstrap();
    let topic = requests::create_topic(&mut RawClient::connect(&bootstrap)?, "jobs", 1, &[])?;
    let settings = "config alter group workers --set share.auto.offset.reset=earliest \
                    --set share.record.lock.duration.ms=2000";
    run(&bootstrap, &settings.split_whitespace().collect::<Vec<_>>())?;
    let producer = producer(&bootstrap)?;
    producer.send(BaseRecord::to(&topic).key("k").payload("long")).map_err(|(error, _)| error)?;
    producer.flush(DEADLINE)?;
    let mut workers = Workers::new(bootstrap, "workers", &topic)?;
    (0..2).try_for_each(|_| workers.start(&java))?;
    let work = workers.await_work("the long one", |work| !work.is_empty())?;
    assert!(work.len() == 1 && work[0].end - work[0].begin > 4_000_000_000, "{work:?}");
    Ok(())
}

fn rejected_record_is_redriven() -> Tested {
    // More than the worker with the slow record can have fetched, also in advance.
    const QUICK: usize = 200;
    let java = toolchain::java()?;
    let mut cluster = Cluster::start(BINARY, 1)?;
    let bootstrap = cluster.bootstrap();
    let mut client = RawClient::connect(&bootstrap)?;
    let topic = requests::create_topic(&mut client, "jobs", 1, &[])?;
    let settings = "config alter group workers --set share.auto.offset.reset=earliest \
                    --set errors.deadletterqueue.topic.name=dlq.jobs \
                    --set errors.deadletterqueue.copy.record.enable=true";
    run(&bootstrap, &dead_letters::CREATE_TOPIC.split(' ').collect::<Vec<_>>())?;
    run(&bootstrap, &settings.split_whitespace().collect::<Vec<_>>())?;
    let mut workers = Workers::new(bootstrap.clone(), "workers", &topic)?;
    (0..2).try_for_each(|_| workers.start(&java))?;
    let admin = cluster.node(1).admin().to_owned();
    let explain = || run(&bootstrap, &["group", "explain", "workers", "--admin", &admin]);
    cluster.await_that(|_| Ok(explain().ok().filter(|it| it.contains("members 2"))))?;
    let producer = producer(&bootstrap)?;
    let send = |value: &str| -> Tested {
        let record = BaseRecord::to(&topic).key("k").payload(value);
        Ok(producer.send(record).map_err(|(error, _)| error)?)
    };
    send("slow")?;
    (0..QUICK).try_for_each(|number| send(&number.to_string()))?;
    send("bad")?;
    producer.flush(DEADLINE)?;
    let done = |work: &[Work], value: &str| work.iter().filter(|it| it.value == value).count();
    let work = workers.await_work("everything", |work| work.len() >= QUICK + 2)?;
    let slow = work.iter().find(|work| work.value == "slow").ok_or("the slow one")?.clone();
    let meanwhile = work.iter().filter(|work| work.end < slow.end).count();
    if meanwhile == 0 {
        return Err(Failed::from("a slow record holds up all others"));
    }

    let copied = ["consume", "dlq.jobs", "--from-beginning", "--max", "1", "--format", "%v %h"];
    let copy = run(&bootstrap, &copied)?;
    assert!(copy.starts_with("bad ") && copy.contains("Offset rejected by client."), "{copy}");
    let explained = explain()?;
    assert!(explained.contains("rejected"), "{explained}");
    run(&bootstrap, &["group", "redrive", "workers"])?;
    workers.await_work("the record again", |work| done(work, "bad") == 2)?;
    Ok(())
}
