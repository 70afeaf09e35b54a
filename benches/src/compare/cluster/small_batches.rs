//! Small batches at a fixed rate, beside a consumer that is far behind: 10,000 records of 1 KiB a second, as
//! a producer with `linger.ms=1` sends them. The cost is that of messages and syncs, not that of bytes.
//!
//! The requests are prepared, because librdkafka sends one partition per request, and Kafka's own tool
//! measures whole milliseconds.

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use vltava_benches::fixtures::{self, PRODUCE_VERSION, Values};
use vltava_kit::Process;
use vltava_kit::requests::topic_name;
use vltava_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use vltava_protocol::messages::{ApiKey, ProduceRequest, ProduceResponse};
use vltava_protocol::record::compression::Codec;

use super::{NODES, Nodes, SMALL_BATCHES};
use crate::client::{Client, check, decode, until_served};
use crate::compare::Options;
use crate::compare::kafka::Kafka;
use crate::compare::loads::behind::Behind;
use crate::compare::loads::open_loop::{empty_histogram, microseconds, milliseconds};
use crate::compare::loads::rounds::flush_rounds;
use crate::compare::target::Kind;
use crate::compare::wire::{Wire, wait};
use crate::error::BenchError;

pub(super) const TOPIC: &str = "small";
const BACKLOG_TOPIC: &str = "backlog";
pub(super) const PARTITIONS: i32 = 16;
/// The time between two requests, and their shape. A batch of this size has five records.
const PERIOD: Duration = Duration::from_millis(1);
const REQUEST_BATCHES: usize = 2;
pub(super) const BATCH_BYTES: usize = 11 << 9;
pub(super) const RECORD_BYTES: usize = 1 << 10;
/// The consumer reads a mebibyte in this time, about as much as is produced.
const READ_PACE: Duration = Duration::from_millis(100);
/// The first tenth of a run warms up caches and compilers, and does not count.
const WARM_UP_SHARE: u32 = 10;
const WARM_UP_PART: Duration = Duration::from_millis(500);
/// The timeout for a broker's response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A prepared request, and the index of the node that leads its partitions.
pub(super) struct Request {
    node: usize,
    frame: Bytes,
}

/// What a run has measured.
struct Run {
    /// The CPU time of all nodes, in cores.
    cores: f64,
    /// The context switches of a node in a second.
    switches: f64,
    /// From when a request was due until its response, in microseconds.
    acks: Histogram<u64>,
}

/// Measures each broker, and prints its line.
pub(super) fn run(options: &Options, vltava: &Path, kafka: &Kafka) -> Result<(), BenchError> {
    let length = Duration::from_secs(options.seconds.into());
    println!(
        "\n| {SMALL_BATCHES} | CPU of all nodes, cores | of Kafka's | context switches of a node, 1/s \
         | ack p50, ms | p99 | p99.9 | write and sync alone, p99 | asked |\n|{}",
        " --- |".repeat(9)
    );
    let mut kafka_cores = None;
    for kind in Kind::ALL.iter().filter(|it| options.on.is_empty() || options.on.contains(it)) {
        let nodes = Nodes::start(*kind, vltava, kafka)?;
        let (rounds, asked) = match kind {
            Kind::Kafka => (String::new(), ""),
            Kind::Fsync => {
                let p99 = flush_round_p99(nodes.dirs[0].path(), length / WARM_UP_SHARE)?;
                (format!("{p99:.2}"), "CPU ≤ 0.3, p99 ≤ twice write and sync")
            }
            _ => (String::new(), "CPU ≤ 0.2, p99 ≤ 2 ms"),
        };
        let Run { cores, switches, acks } = measure(&nodes, length)?;
        if *kind == Kind::Kafka {
            kafka_cores = Some(cores);
        }
        let ratio = kafka_cores.map_or_else(String::new, |kafka| format!("{:.2}", cores / kafka));
        let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|quantile| milliseconds(&acks, quantile));
        println!(
            "| {} | {cores:.2} | {ratio} | {switches:.0} | {p50:.2} | {p99:.2} | {p999:.2} | {rounds} \
             | {asked} |",
            kind.name()
        );
    }
    Ok(())
}

/// The 99th percentile of the time to write and sync a request without a broker, in milliseconds.
fn flush_round_p99(dir: &Path, length: Duration) -> Result<f64, BenchError> {
    let mut rounds = empty_histogram();
    for round in flush_rounds(dir, REQUEST_BATCHES * BATCH_BYTES, PERIOD, length)? {
        // All requests that are due during a slow round wait for it.
        let recorded = rounds.record_correct(microseconds(round), microseconds(PERIOD));
        recorded.expect("it is within the bounds");
    }
    Ok(milliseconds(&rounds, 0.99))
}

fn measure(nodes: &Nodes<'_>, length: Duration) -> Result<Run, BenchError> {
    let connect = |node: usize| Client::connect(nodes.address(node));
    let node_of = |leader: i32| leader as usize - 1;
    let mut admin = connect(0)?;
    let reader = node_of(admin.create_led_topic(BACKLOG_TOPIC, 1, 1)?[0]);
    until_served(|| connect(reader)?.end_offsets(BACKLOG_TOPIC, 1))?;
    let place = (nodes.address(reader), nodes.dirs[reader].path());
    // It must also last for the preparations below.
    let backlog = ((length + TIMEOUT).div_duration_f64(READ_PACE) as u64) << 20;
    let behind = Behind::start_on(BACKLOG_TOPIC.to_owned(), place, backlog, READ_PACE)?;

    let leaders = admin.create_led_topic(TOPIC, PARTITIONS, NODES as i16)?;
    let leaders: Vec<_> = leaders.into_iter().map(node_of).collect();
    let batch = fixtures::batch_of(Values::Noise(RECORD_BYTES), 0, BATCH_BYTES, Codec::None);
    for (partition, node) in (0..).zip(&leaders) {
        until_served(|| connect(*node)?.produce_to((TOPIC, partition), &batch.bytes))?;
    }
    let requests = requests(&leaders, &batch.bytes);
    let wires = (0..NODES).map(|node| Wire::connect(nodes.address(node)));
    let mut wires = wires.collect::<Result<Vec<_>, _>>()?;
    let warm_up = length / WARM_UP_SHARE;
    // A cold JVM cannot keep up with the rate. In short parts, its backlog stays below the timeout.
    let warming = Instant::now();
    while warming.elapsed() < warm_up {
        produce(&mut wires, &requests, WARM_UP_PART)?;
    }

    let switches = || nodes.sum(Process::context_switches).map(|count| count as f64);
    let (processor, switched, started) = (nodes.cpu_time()?, switches()?, Instant::now());
    let acks = produce(&mut wires, &requests, length.saturating_sub(warm_up))?;
    let wall = started.elapsed();
    let cores = nodes.cpu_time()?.saturating_sub(processor).div_duration_f64(wall);
    let switches = (switches()? - switched) / wall.as_secs_f64() / NODES as f64;
    // Kafka closes a connection that has been idle for ten minutes.
    behind.stop(&mut connect(0)?)?;
    Ok(Run { cores, switches, acks })
}

/// One request for each partition, which also has the next partitions of the same leader. So all partitions
/// get the same number of batches.
pub(super) fn requests(leaders: &[usize], batch: &Bytes) -> Vec<Request> {
    let request = |(first, node): (usize, &usize)| {
        let all = (0..leaders.len()).map(|step| (first + step) % leaders.len());
        let partitions = all.filter(|it| leaders[*it] == *node).take(REQUEST_BATCHES).map(|it| {
            PartitionProduceData::default().with_index(it as i32).with_records(Some(batch.clone()))
        });
        let topic = TopicProduceData::default()
            .with_name(topic_name(TOPIC))
            .with_partition_data(partitions.collect());
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(TIMEOUT.as_millis() as i32)
            .with_topic_data(vec![topic]);
        let frame = fixtures::request_frame(ApiKey::Produce, PRODUCE_VERSION, 0, &request);
        Request { node: *node, frame }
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
    let (start, mut due, mut sent) = (Instant::now(), Duration::ZERO, 0);
    while due < length || in_flight.iter().any(|it| !it.is_empty()) {
        while due < length && due <= start.elapsed() {
            let Request { node, frame } = &requests[sent % requests.len()];
            wires[*node].send(frame)?;
            in_flight[*node].push_back(due);
            (due, sent) = (due + PERIOD, sent + 1);
        }
        let pause = if due < length { due.saturating_sub(start.elapsed()) } else { PERIOD };
        wait(wires, pause)?;
        let now = start.elapsed();
        for (wire, in_flight) in wires.iter_mut().zip(&mut in_flight) {
            while let Some(answer) = wire.next()? {
                let response: ProduceResponse = decode(answer, 0, PRODUCE_VERSION, "Produce")?;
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
