//! The smoke test of Kafka Streams, from Apache Kafka's test jar, while its processors and the
//! nodes are killed.
//!
//! Its topology has windows, suppression, joins of tables and a repartition. Its own driver writes
//! the input and judges the results.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::toolchain::Java;
use vltava_tests::harness::{
    self, Cluster, Failed, RawClient, Tested, paths, process, requests, streams_group, toolchain,
};

use super::NODES;
use super::exactly_once::{DEADLINE, PARTITIONS, READ_INTERVAL, read_committed};
use crate::suite::BINARY;

const TOPICS: &str = "data fk echo max min min-raw min-suppressed dif sum sws-raw sws-suppressed \
                      cnt avg tagg";
const SETTINGS: &str = "processing.guarantee=exactly_once_v2
replication.factor=3
";
/// As many as `SmokeDriver` writes.
const RECORDS: usize = 2_000;
/// Each kills a node and then a processor.
const ROUNDS: usize = 2;
const PROCESSORS: usize = 2;
/// The driver itself waits six minutes for results.
const DRIVER_DEADLINE: Duration = Duration::from_mins(8);
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

pub(crate) fn kafka_streams_passes_its_own_smoke_test(protocol: &str) -> Tested {
    let java = &toolchain::maven("streams-smoke")?;
    let mut cluster =
        Cluster::start_with(BINARY, NODES, |options, _| streams_group::configure(options))?;
    create_topics(&cluster)?;
    let scratch = paths::fresh("smoke")?;
    let bootstrap = cluster.bootstrap();
    let mut settings =
        format!("bootstrap.servers={bootstrap}\ngroup.protocol={protocol}\n{SETTINGS}");
    if protocol == "classic" {
        settings.push_str("consumer.session.timeout.ms=6000\n");
    }
    #[allow(clippy::disallowed_methods, reason = "another program reads it")]
    std::fs::write(scratch.path().join("settings"), settings)?;
    let start = || Processor::start(java, scratch.path());
    let mut processors = (0..PROCESSORS).map(|_| start()).collect::<Tested<Vec<_>>>()?;
    avoid_midnight();
    let mut driver = java.command("SmokeDriver");
    driver.arg(cluster.bootstrap());
    let output = std::thread::scope(|scope| {
        let driver = scope.spawn(|| process::succeed(&mut driver, b"", DRIVER_DEADLINE));
        // Printed at once, because the driver takes minutes to fail.
        let killed = kill_in_turns(&mut cluster, &mut processors, start)
            .inspect_err(|failed| eprintln!("{}", failed.message().unwrap_or("no message")));
        killed.and(driver.join().map_err(|_| "the driver's thread has panicked")?)
    })?;
    let (_, verdict) = output.stdout.split_once("EXACTLY-ONCE").ok_or("no verdict")?;
    // Its `SUCCESS` does not mind an echo that is there twice.
    let echoed = format!("recordProcessed={RECORDS}");
    for line in [&echoed, "ALL-RECORDS-DELIVERED", "SUCCESS"] {
        let is_printed = verdict.lines().any(|result| result == line);
        assert!(is_printed, "no {line}:\n{verdict}\n{}\n{}", output.stderr, cluster.stderr_tails());
    }
    if protocol == "streams" {
        cluster.await_that(|_| {
            let members = streams_group::describe(&bootstrap, "SmokeTest")?.members;
            Ok(members.iter().any(|it| !it.assignment.standby_tasks.is_empty()).then_some(()))
        })?;
    }
    processors.iter_mut().try_for_each(Processor::check)
}

fn create_topics(cluster: &Cluster) -> Tested {
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    for topic in TOPICS.split(' ') {
        let response = client.call(7, &requests::create_topic_request(topic, PARTITIONS, &[]))?;
        assert_eq!(response.topics[0].error_code, 0, "creating {topic}");
        requests::leaders(&cluster.bootstrap(), topic, PARTITIONS)?;
    }
    Ok(())
}

/// The driver expects all its input in one window, and those end at midnight in UTC.
fn avoid_midnight() {
    let left = Duration::from_millis(DAY_MS - harness::now_ms().unsigned_abs() % DAY_MS);
    if left < DEADLINE {
        std::thread::sleep(left);
    }
}

/// The results set the pace, so that a slow machine does not spend all faults on an idle program.
fn kill_in_turns(
    cluster: &mut Cluster,
    processors: &mut [Processor],
    start: impl Fn() -> Tested<Processor>,
) -> Tested {
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let share = RECORDS / ROUNDS;
    for round in 0..ROUNDS {
        await_echoes(cluster, processors, round * share + 1)?;
        let node = random.random_range(1..=NODES);
        cluster.node(node).kill9()?;
        await_echoes(cluster, processors, round * share + share / 2)?;
        cluster.node(node).restart()?;
        processors[random.random_range(0..PROCESSORS)] = start()?;
    }
    Ok(())
}

fn await_echoes(cluster: &Cluster, processors: &mut [Processor], count: usize) -> Tested {
    let end = Instant::now() + DEADLINE;
    loop {
        processors.iter_mut().try_for_each(Processor::check)?;
        let found: usize = read_committed(&cluster.bootstrap(), "echo")?.values().sum();
        if found >= count {
            return Ok(());
        }
        if Instant::now() > end {
            let nodes = cluster.stderr_tails();
            return Err(Failed::from(format!("{found} of {count} echoes\n{nodes}")));
        }
        std::thread::sleep(READ_INTERVAL);
    }
}

/// `StreamsSmokeTest process`. Dropping it is a `kill -9`.
struct Processor(Child);

impl Processor {
    fn start(java: &Java, scratch: &Path) -> Tested<Self> {
        let program = java.command("org.apache.kafka.streams.tests.StreamsSmokeTest");
        let mut command = Command::new(program.get_program());
        // A killed one leaves its stores behind.
        command.arg(format!("-Djava.io.tmpdir={}", scratch.display()));
        command.args(program.get_args()).arg(scratch.join("settings")).arg("process");
        Ok(Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?))
    }

    /// Kafka Streams gets over the loss of a node without a restart.
    fn check(&mut self) -> Tested {
        match self.0.try_wait()? {
            Some(status) => Err(Failed::from(format!("a processor has ended with {status}"))),
            None => Ok(()),
        }
    }
}

impl Drop for Processor {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
