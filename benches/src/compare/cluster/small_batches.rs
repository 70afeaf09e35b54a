//! Small batches at a fixed rate, on a cluster and on [the floor](super::floor): 10,000 records of 1 KiB a
//! second, as a producer with `linger.ms=1` sends them. The cost is that of messages and syncs, not of bytes.
//!
//! The requests are prepared, because librdkafka sends one partition per request, and Kafka's own tool
//! measures whole milliseconds.

use std::array;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use vltava_benches::fixtures::{self, Batch, PRODUCE_VERSION, Values};
use vltava_kit::Process;
use vltava_kit::requests::topic_name;
use vltava_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use vltava_protocol::messages::{ApiKey, ProduceRequest, ProduceResponse};
use vltava_protocol::record::compression::Codec;

use super::floor::Floor;
use super::{NODES, Nodes, SMALL_BATCHES};
use crate::client::{Client, check, decode, until_served};
use crate::compare::loads::open_loop::{empty_histogram, microseconds, milliseconds};
use crate::compare::machine::{stolen_time, user_time};
use crate::compare::metric::Bar;
use crate::compare::report::against;
use crate::compare::target::Kind;
use crate::compare::wire::{Wire, wait};
use crate::compare::{Options, turn};
use crate::error::BenchError;

pub(super) const TOPIC: &str = "small";
pub(super) const PARTITIONS: i32 = 16;
/// The time between two requests. With exactly a millisecond, the kernel's timer would always interrupt the
/// same step of a request, and the split into user and kernel time would be arbitrary.
const PERIOD: Duration = Duration::from_micros(999);
/// The shape of a request. A batch of this size has five records.
const REQUEST_BATCHES: usize = 2;
pub(super) const BATCH_BYTES: usize = 11 << 9;
pub(super) const RECORD_BYTES: usize = 1 << 10;
/// The load before each run, which does not count. A JVM needs longer, to compile its code.
const WARM_UP: Duration = Duration::from_secs(2);
const WARM_UP_OF_KAFKA: Duration = Duration::from_mins(1);
const WARM_UP_PART: Duration = Duration::from_millis(500);
/// The timeout for a broker's response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The machine has disturbed a repetition without `fsync` if the floor's p99 is this or more.
const DISTURBED_P99_MS: f64 = 0.8;
/// The requirement for all other repetitions without `fsync`.
const P99_MS_MAX: f64 = 2.0;

/// A prepared request, its partitions, and the index of the node that leads them.
pub(super) struct Request {
    node: usize,
    partitions: Vec<usize>,
    frame: Bytes,
}

/// What a run has measured. The CPU times and the context switches are per request, for all nodes together.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    cpu_us: f64,
    user_us: f64,
    switches: f64,
    /// From when a request was due until its response.
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    /// The CPU time that the host took from this machine, in percent of a core.
    steal_percent: f64,
}

impl Run {
    fn kernel_us(&self) -> f64 {
        self.cpu_us - self.user_us
    }

    fn print(&self, name: &str) {
        let Self { cpu_us, user_us, switches, p50_ms, p99_ms, p999_ms, steal_percent } = self;
        println!(
            "| {name} | {cpu_us:.0} | {user_us:.0} | {:.0} | {switches:.1} | {p50_ms:.2} | {p99_ms:.2} \
             | {p999_ms:.2} | {steal_percent:.1} |",
            self.kernel_us()
        );
    }
}

/// Two runs with the same durability, one right after the other.
#[derive(Clone, Copy, Debug, Default)]
struct Pair {
    floor: Run,
    vltava: Run,
}

impl Pair {
    fn is_undisturbed(&self) -> bool {
        self.floor.p99_ms < DISTURBED_P99_MS
    }
}

/// Prints a line for each run, then the ratios to the floor and whether the requirement is met.
pub(super) fn run(options: &Options, vltava: &Path) -> Result<(), BenchError> {
    let length = Duration::from_secs(options.seconds.into());
    let batch = fixtures::batch_of(Values::Noise(RECORD_BYTES), 0, BATCH_BYTES, Codec::None);
    println!(
        "\n| {SMALL_BATCHES}, all nodes | CPU time, µs per request | user | kernel | context switches \
         | ack p50, ms | p99 | p99.9 | steal time, % of a core |\n|{}",
        " --- |".repeat(9)
    );
    let mut results = vec![(Kind::PageCache, Vec::new()), (Kind::Fsync, Vec::new())];
    results.retain(|(kind, _)| options.runs_on(*kind));
    for repetition in 0..options.repetitions() {
        for (kind, pairs) in &mut results {
            let mut pair = Pair::default();
            for is_floor in turn(&[true, false], repetition) {
                if *is_floor {
                    pair.floor = on_floor(*kind, &batch, length)?;
                } else {
                    pair.vltava = on_broker(*kind, vltava, &batch, length)?;
                }
            }
            pairs.push(pair);
        }
        if options.runs_on(Kind::Kafka) {
            on_broker(Kind::Kafka, vltava, &batch, length)?;
        }
    }
    for (kind, pairs) in &results {
        print_ratios(*kind, pairs);
    }
    Ok(())
}

fn print_ratios(kind: Kind, pairs: &[Pair]) {
    let print = |name: &str, pairs: &[Pair], figure: fn(&Run) -> f64, target: f64| {
        let ratios = pairs.iter().map(|pair| figure(&pair.vltava) / figure(&pair.floor));
        println!("| {name} | {} |", against(ratios.collect(), Bar::AtMost(target)));
    };
    println!("\n| {} | ratio to the floor | target |\n|{}", kind.name(), " --- |".repeat(3));
    let is_synced = kind == Kind::Fsync;
    print("CPU time", pairs, |run| run.cpu_us, if is_synced { 2.0 } else { 2.2 });
    print("kernel time", pairs, Run::kernel_us, 1.4);
    if is_synced {
        print("p99", pairs, |run| run.p99_ms, 1.5);
        return;
    }
    let undisturbed: Vec<_> = pairs.iter().copied().filter(Pair::is_undisturbed).collect();
    print("p99, undisturbed", &undisturbed, |run| run.p99_ms, 2.5);
    println!(
        "\nThe requirement of a p99 of at most {P99_MS_MAX} ms is {}. The floor's p99 was below \
         {DISTURBED_P99_MS} ms in {} of {} repetitions, and only those count.",
        verdict(pairs),
        undisturbed.len(),
        pairs.len()
    );
}

fn verdict(pairs: &[Pair]) -> &'static str {
    let undisturbed = pairs.iter().filter(|pair| pair.is_undisturbed());
    match undisturbed.map(|pair| pair.vltava.p99_ms).reduce(f64::max) {
        None => "not decidable",
        Some(worst) if worst <= P99_MS_MAX => "met",
        Some(_) => "MISSED",
    }
}

fn on_floor(kind: Kind, batch: &Batch, length: Duration) -> Result<Run, BenchError> {
    let floor = Floor::start(kind, NODES, PARTITIONS as usize)?;
    let leaders: Vec<_> = (0..PARTITIONS as usize).map(|partition| partition % NODES).collect();
    let mut load = Load::connect(&floor.addresses, &leaders, batch)?;
    let run = load.measure(&floor.processes.iter().collect::<Vec<_>>(), WARM_UP, length)?;
    floor.check(batch, &load.acknowledged)?;
    run.print(if kind == Kind::Fsync { "floor fsync" } else { "floor page-cache" });
    Ok(run)
}

fn on_broker(
    kind: Kind,
    vltava: &Path,
    batch: &Batch,
    length: Duration,
) -> Result<Run, BenchError> {
    let nodes = Nodes::start(kind, vltava)?;
    let addresses: Vec<_> = (0..NODES).map(|node| nodes.address(node)).collect();
    let leaders =
        Client::connect(addresses[0])?.create_led_topic(TOPIC, PARTITIONS, NODES as i16)?;
    let leaders: Vec<_> = leaders.into_iter().map(|leader| leader as usize - 1).collect();
    for (partition, node) in (0..).zip(&leaders) {
        until_served(|| {
            Client::connect(addresses[*node])?.produce_to((TOPIC, partition), &batch.bytes)
        })?;
    }
    let warm_up = if kind == Kind::Kafka { WARM_UP_OF_KAFKA } else { WARM_UP };
    let run = Load::connect(&addresses, &leaders, batch)?.measure(
        &nodes.processes()?,
        warm_up,
        length,
    )?;
    nodes.stop()?;
    run.print(kind.name());
    Ok(run)
}

/// The client of a run.
struct Load {
    wires: Vec<Wire>,
    requests: Vec<Request>,
    /// The number of acknowledged batches of each partition.
    acknowledged: Vec<u64>,
}

impl Load {
    fn connect(nodes: &[SocketAddr], leaders: &[usize], batch: &Batch) -> Result<Self, BenchError> {
        let wires = nodes.iter().copied().map(Wire::connect).collect::<Result<_, _>>()?;
        let requests = requests(leaders, &batch.bytes);
        let acknowledged = vec![0; leaders.len()];
        Ok(Self { wires, requests, acknowledged })
    }

    fn produce(&mut self, length: Duration) -> Result<Histogram<u64>, BenchError> {
        let acks = produce(&mut self.wires, &self.requests, length)?;
        let sent = self.requests.iter().cycle().take(acks.len() as usize);
        for partition in sent.flat_map(|request| &request.partitions) {
            self.acknowledged[*partition] += 1;
        }
        Ok(acks)
    }

    fn measure(
        &mut self,
        nodes: &[&Process],
        warm_up: Duration,
        length: Duration,
    ) -> Result<Run, BenchError> {
        // The disk must not be busy with the previous run.
        rustix::fs::sync();
        // A cold JVM cannot keep up with the rate. In short parts, its backlog stays below the timeout.
        let warming = Instant::now();
        while warming.elapsed() < warm_up {
            self.produce(WARM_UP_PART)?;
        }
        let before = usage(nodes)?;
        let stolen = stolen_time();
        let started = Instant::now();
        let acks = self.produce(length)?;
        let steal = stolen_time().saturating_sub(stolen).div_duration_f64(started.elapsed());
        let after = usage(nodes)?;
        let [cpu_us, user_us, switches] =
            array::from_fn(|at| (after[at] - before[at]) / acks.len() as f64);
        let [p50_ms, p99_ms, p999_ms] = [0.5, 0.99, 0.999].map(|it| milliseconds(&acks, it));
        Ok(Run { cpu_us, user_us, switches, p50_ms, p99_ms, p999_ms, steal_percent: steal * 100.0 })
    }
}

/// The CPU time and the user time of all nodes so far, in microseconds, and their context switches.
fn usage(nodes: &[&Process]) -> Result<[f64; 3], BenchError> {
    let mut cpu = Duration::ZERO;
    let mut user = Duration::ZERO;
    let mut switches = 0;
    for node in nodes {
        cpu += node.cpu_time()?;
        user += user_time(node.id())?;
        switches += node.context_switches()?;
    }
    Ok([cpu.as_micros() as f64, user.as_micros() as f64, switches as f64])
}

/// One request for each partition, which also has the next partitions of the same leader. So all partitions
/// get the same number of batches.
pub(super) fn requests(leaders: &[usize], batch: &Bytes) -> Vec<Request> {
    let request = |(first, node): (usize, &usize)| {
        let all = (0..leaders.len()).map(|step| (first + step) % leaders.len());
        let partitions: Vec<_> =
            all.filter(|it| leaders[*it] == *node).take(REQUEST_BATCHES).collect();
        let data = partitions.iter().map(|it| {
            PartitionProduceData::default().with_index(*it as i32).with_records(Some(batch.clone()))
        });
        let topic = TopicProduceData::default()
            .with_name(topic_name(TOPIC))
            .with_partition_data(data.collect());
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(TIMEOUT.as_millis() as i32)
            .with_topic_data(vec![topic]);
        let frame = fixtures::request_frame(ApiKey::Produce, PRODUCE_VERSION, 0, &request);
        Request { node: *node, partitions, frame }
    };
    leaders.iter().enumerate().map(request).collect()
}

/// Sends the requests in turn, each when it is due, also if earlier ones have no response yet. Returns their
/// latencies. Fails unless every batch is acknowledged.
pub(super) fn produce(
    wires: &mut [Wire],
    requests: &[Request],
    length: Duration,
) -> Result<Histogram<u64>, BenchError> {
    let mut acks = empty_histogram();
    // When the requests without a response were due, by node.
    let mut in_flight = vec![VecDeque::new(); wires.len()];
    let start = Instant::now();
    let mut due = Duration::ZERO;
    let mut sent = 0;
    while due < length || in_flight.iter().any(|it| !it.is_empty()) {
        while due < length && due <= start.elapsed() {
            let Request { node, frame, .. } = &requests[sent % requests.len()];
            wires[*node].send(frame)?;
            in_flight[*node].push_back(due);
            due += PERIOD;
            sent += 1;
        }
        let pause = if due < length { due.saturating_sub(start.elapsed()) } else { PERIOD };
        wait(wires, pause)?;
        let now = start.elapsed();
        for (wire, in_flight) in wires.iter_mut().zip(&mut in_flight) {
            while let Some(encoded) = wire.next()? {
                let response: ProduceResponse = decode(encoded, 0, PRODUCE_VERSION, "Produce")?;
                let partitions = response.responses.iter().flat_map(|it| &it.partition_responses);
                check("Produce", partitions.map(|it| it.error_code).max_by_key(|it| *it != 0))?;
                let was_due = in_flight.pop_front().ok_or(BenchError::Malformed("Produce"))?;
                acks.saturating_record(microseconds(now.saturating_sub(was_due)));
            }
            if in_flight.front().is_some_and(|was_due| now > *was_due + TIMEOUT) {
                return Err(BenchError::TooLong("a Produce at a fixed rate"));
            }
        }
    }
    Ok(acks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_undisturbed_repetitions_decide_the_requirement() {
        let run = |p99_ms| Run { p99_ms, ..Run::default() };
        let pair = |&(floor, vltava): &(f64, f64)| Pair { floor: run(floor), vltava: run(vltava) };
        for (p99s, expected) in [
            (&[(0.8, 1.0)][..], "not decidable"),
            (&[(0.79, 2.0), (4.0, 9.0)], "met"),
            (&[(0.5, 1.0), (0.5, 2.01), (0.5, 1.0)], "MISSED"),
        ] {
            assert_eq!(verdict(&p99s.iter().map(pair).collect::<Vec<_>>()), expected, "{p99s:?}");
        }
    }
}
