//! Latency at a fixed rate: records are due at fixed times that do not depend on the responses.
//!
//! A request contains one or a few records. It is due at `start + number / rate` and is sent then, or as soon
//! as possible if this program is late. Its latency counts from the time when it was *due*. So if a broker
//! stalls, all records that were due during the stall are slow, not only one. This avoids coordinated
//! omission. Meanwhile, a consumer waits at the end of the log. Each record that it receives contains its
//! number. If there is a pipeline, the consumer waits at the end of the pipeline's output, and the latency is
//! the time from a record's acknowledgement until the consumer receives the result for it.
//!
//! Baselines show how much of the latency comes from the machine: the same schedule against a thread that
//! only responds or, for a broker that syncs first, a thread that only writes, syncs and responds. For the
//! latter there is also a write and a sync of the same bytes at the same rate without any other load, before
//! and after the measured load.
//!
//! The tail latency comes from the worst moments of a run. On a virtual machine, these are often caused by
//! the host, when the whole machine stops for some milliseconds. So a run is repeated if the host took more
//! than a little CPU time, regardless of the broker, and the least disturbed run counts.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use vltava_benches::fixtures::{self, NOW};
use vltava_benches::jobs::{Job, Kept};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::batch::BATCH_HEADER_BYTES;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;

use super::Cx;
use super::application::{Application, Start};
use super::behind::Behind;
use super::rounds::flush_rounds;
use crate::compare::bare::{self, Echo, Service, SyncedEcho};
use crate::compare::contents::{Contents, Reader, records_of};
use crate::compare::machine::stolen_time;
use crate::compare::metric::{Metric, Sample};
use crate::compare::pump::acknowledged;
use crate::compare::target::{Kind, Target};
use crate::compare::wire::{Wire, wait};
use crate::error::BenchError;

/// The number of connections that produce.
const PRODUCERS: usize = 8;
/// The first part of a run warms up caches and compilers, and does not count.
pub(crate) const WARM_UP_SHARE: usize = 4;
/// The timeout for responses after the last record was due.
const TIMEOUT: Duration = Duration::from_secs(20);
/// `acks=all` on the wire.
const ACKS_ALL: i16 = -1;
/// The duration of a baseline run.
const BASELINE_SECONDS: u32 = 5;
/// The most flush rounds per second.
const ROUNDS_RATE_MAX: u32 = 1000;
/// The largest share of a core that the host may take. Otherwise the run is repeated, up to this many runs in
/// total.
const STOLEN_SHARE_MAX: f64 = 0.01;
const RUNS_MAX: usize = 3;
/// The highest recorded latency, and the number of significant digits.
const LATENCY_US_MAX: u64 = 60_000_000;
const DIGITS: u8 = 3;

/// Records at a fixed rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenLoop {
    /// The bytes of a record's value.
    pub(crate) record_bytes: usize,
    /// The number of records that are due per second.
    pub(crate) rate: u32,
    /// `acks` on the wire.
    pub(crate) acks: i16,
    /// The number of partitions of the topic.
    pub(crate) partitions: i32,
    /// The number of records in a request. They are due at the same time.
    pub(crate) request_records: u32,
    /// Whether a consumer that is far behind reads another topic from the disk during the run.
    pub(crate) is_beside_reader: bool,
    /// The pipeline that the records go through, if any.
    pub(crate) through: Option<Through>,
}

/// A pipeline between producers and consumer. It keeps the key and emits one record for each input record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Through {
    /// The job of the pipeline.
    pub(crate) job: Job,
    /// Kafka Streams' settings that are not its defaults.
    pub(crate) settings: &'static [&'static str],
}

impl OpenLoop {
    /// Runs the load, and repeats it a few times at most if the host disturbs it.
    pub(crate) fn run(&self, cx: &Cx<'_>, target: &Target) -> Result<Vec<Sample>, BenchError> {
        let mut samples = Vec::new();
        let mut least = f64::INFINITY;
        for _ in 0..RUNS_MAX {
            let (of_run, stolen) = self.run_once(cx, target)?;
            if stolen < least {
                samples = of_run;
                least = stolen;
            }
            if least <= STOLEN_SHARE_MAX {
                break;
            }
        }
        samples.push(Sample(Metric::Stolen, least * 100.0));
        Ok(samples)
    }

    /// Runs the load once. Also returns the share of a core that the host took during the run.
    fn run_once(&self, cx: &Cx<'_>, target: &Target) -> Result<(Vec<Sample>, f64), BenchError> {
        let mut client = target.client()?;
        let source = cx.topic();
        client.create_lasting_topic(&source, self.partitions)?;
        let requests = self.requests(cx.scale.seconds as u32);
        let run = |sink: &str| {
            Generator::new(*self, &source, Some(sink), requests, target.address())?.run()
        };
        let (samples, stolen) = match self.through {
            None => {
                // With `acks=1` no acknowledgement waits for a sync.
                let waits_for_sync = target.kind() == Kind::Fsync && self.acks == ACKS_ALL;
                let mut rounds = empty_histogram();
                if waits_for_sync {
                    self.add_rounds(cx, target.dir(), &mut rounds)?;
                }
                let behind =
                    self.is_beside_reader.then(|| Behind::start(cx, target)).transpose()?;
                let (latencies, spent) = target.spent(|| run(&source))?;
                let records = f64::from(requests * self.request_records);
                let cost = spent.cpu_time.as_secs_f64() * 1e6 / records;
                let [mut samples, received] = [latencies.acks(), latencies.received()];
                samples.extend(received);
                samples.push(Sample(Metric::RecordsCost, cost));
                behind.map_or(Ok(()), |behind| behind.stop(&mut client))?;
                target.settle()?;
                if waits_for_sync {
                    self.add_rounds(cx, target.dir(), &mut rounds)?;
                    let round = milliseconds(&rounds, 0.99);
                    let acknowledgement = milliseconds(&latencies.acknowledgements(), 0.99);
                    samples.push(Sample(Metric::FlushRoundP99, round));
                    samples.push(Sample(Metric::AckRounds, acknowledgement / round));
                    let seconds = cx.scale.seconds as u32;
                    let mut service = SyncedEcho::new(target.dir(), &source)?;
                    let bare = self.bare(&mut service, &source, seconds)?;
                    samples.push(Sample(Metric::BareSyncedP99, milliseconds(&bare, 0.99)));
                } else if target.kind() == Kind::PageCache && !self.is_beside_reader {
                    let bare = self.bare(&mut Echo::new(&source)?, &source, BASELINE_SECONDS)?;
                    samples.push(Sample(Metric::BareP999, milliseconds(&bare, 0.999)));
                }
                (samples, latencies.stolen_share)
            }
            Some(Through { job, settings }) => {
                let sink = cx.topic();
                client.create_lasting_topic(&sink, self.partitions)?;
                let start = Start { job, source: &source, sink: &sink, settings };
                let application = Application::start(cx, target, start)?;
                let before = application.cpu_time()?;
                let latencies = run(&sink).map_err(|error| application.explain(error))?;
                let spent = application.cpu_time()?.since(before);
                application.stop()?;
                client.delete_topic(&sink)?;
                let cost =
                    |seconds: f64| seconds * 1e6 / f64::from(requests * self.request_records);
                let mut samples = latencies.readable();
                samples.push(Sample(Metric::StreamedCost, cost(spent.together())));
                samples.push(Sample(Metric::StreamedBrokerCost, cost(spent.broker)));
                samples.push(Sample(Metric::StreamedPipelineCost, cost(spent.pipeline)));
                (samples, latencies.stolen_share)
            }
        };
        client.delete_topic(&source)?;
        Ok((samples, stolen))
    }

    /// The acknowledgements of the same schedule with a baseline loop instead of the broker.
    fn bare(
        &self,
        service: &mut impl Service,
        topic: &str,
        seconds: u32,
    ) -> Result<Histogram<u64>, BenchError> {
        let requests = self.requests(seconds);
        let run = |to| Generator::new(*self, topic, None, requests, to)?.run();
        let (latencies, _) = bare::beside(service, PRODUCERS, run)?;
        Ok(latencies.acknowledgements())
    }

    /// Adds writes and syncs at the same rate. This takes half as long as a load, because it is called before
    /// and after the load: the speed of a shared disk changes over time.
    fn add_rounds(
        &self,
        cx: &Cx<'_>,
        dir: &Path,
        rounds: &mut Histogram<u64>,
    ) -> Result<(), BenchError> {
        let bytes = BATCH_HEADER_BYTES + self.request_records as usize * self.record_bytes;
        let rate = (self.rate / self.request_records).min(ROUNDS_RATE_MAX);
        let length = Duration::from_secs(cx.scale.seconds) / 2;
        let period = Duration::from_secs(1) / rate;
        for round in flush_rounds(dir, bytes, period, length)? {
            // All requests that are due during a slow round wait for it.
            let recorded = rounds.record_correct(microseconds(round), microseconds(period));
            recorded.expect("it is within the bounds");
        }
        Ok(())
    }

    /// The number of requests that are due in this many seconds.
    fn requests(&self, seconds: u32) -> u32 {
        self.rate / self.request_records * seconds
    }
}

/// The times when each request of a run was due, acknowledged, and received by the consumer.
struct Latencies {
    load: OpenLoop,
    acknowledged: Vec<Option<Duration>>,
    /// By record.
    received: Vec<Option<Duration>>,
    /// The share of a core that the host of the machine took during the run.
    stolen_share: f64,
}

impl Latencies {
    fn acknowledgements(&self) -> Histogram<u64> {
        histogram(&self.acknowledged, |at, then| then.saturating_sub(self.load.due(at)))
    }

    fn acks(&self) -> Vec<Sample> {
        let acks = self.acknowledgements();
        vec![
            Sample(Metric::AckP50, milliseconds(&acks, 0.5)),
            Sample(Metric::AckP99, milliseconds(&acks, 0.99)),
            Sample(Metric::AckP999, milliseconds(&acks, 0.999)),
            Sample(Metric::AckMax, acks.max() as f64 / 1000.0),
        ]
    }

    fn received(&self) -> Vec<Sample> {
        let received = histogram(&self.received, |at, then| {
            then.saturating_sub(self.load.due(self.load.request_of(at)))
        });
        vec![
            Sample(Metric::ReceivedP99, milliseconds(&received, 0.99)),
            Sample(Metric::ReceivedP999, milliseconds(&received, 0.999)),
        ]
    }

    /// The time from acknowledgement to receipt. It is zero if the consumer received the record first, on its
    /// own connection.
    fn readable(&self) -> Vec<Sample> {
        let readable = histogram(&self.received, |at, then| {
            let acknowledged = self.acknowledged[self.load.request_of(at) as usize];
            then.saturating_sub(acknowledged.unwrap_or(then))
        });
        vec![
            Sample(Metric::ReadableP50, milliseconds(&readable, 0.5)),
            Sample(Metric::ReadableP99, milliseconds(&readable, 0.99)),
            Sample(Metric::ReadableP999, milliseconds(&readable, 0.999)),
        ]
    }
}

/// The latencies in microseconds, without those of the warm-up.
fn histogram(
    moments: &[Option<Duration>],
    latency: impl Fn(u32, Duration) -> Duration,
) -> Histogram<u64> {
    let mut histogram = empty_histogram();
    let moments = moments.iter().enumerate().skip(moments.len() / WARM_UP_SHARE);
    for (at, moment) in moments.filter_map(|(at, moment)| Some((at, (*moment)?))) {
        histogram.saturating_record(microseconds(latency(at as u32, moment)));
    }
    histogram
}

pub(crate) fn empty_histogram() -> Histogram<u64> {
    Histogram::new_with_max(LATENCY_US_MAX, DIGITS).expect("these bounds are valid")
}

pub(crate) fn microseconds(latency: Duration) -> u64 {
    (latency.as_micros() as u64).min(LATENCY_US_MAX)
}

pub(crate) fn milliseconds(histogram: &Histogram<u64>, quantile: f64) -> f64 {
    histogram.value_at_quantile(quantile) as f64 / 1000.0
}

impl OpenLoop {
    /// The time when a request is due.
    fn due(&self, request: u32) -> Duration {
        let rate = u64::from(self.rate / self.request_records);
        Duration::from_nanos(u64::from(request) * 1_000_000_000 / rate)
    }

    /// The request that contains a record.
    fn request_of(&self, record: u32) -> u32 {
        record / self.request_records
    }
}

/// A run in progress.
struct Generator {
    load: OpenLoop,
    /// The topic to which it produces.
    topic: String,
    requests: u32,
    /// The connections. The consumer's connection, if there is one, is the last.
    wires: Vec<Wire>,
    /// The requests without a response, by connection.
    in_flight: Vec<VecDeque<u32>>,
    /// The consumer, if there is one.
    reader: Option<Reader>,
    builder: BatchBuilder,
    value: Vec<u8>,
    /// What must be received, and what was received.
    expected: Contents,
    received: Contents,
    outstanding: u32,
    latencies: Latencies,
}

impl Generator {
    /// A run that produces to the first topic and consumes the second, if there is one.
    fn new(
        load: OpenLoop,
        source: &str,
        sink: Option<&str>,
        requests: u32,
        address: SocketAddr,
    ) -> Result<Self, BenchError> {
        let mut wires = Vec::new();
        for _ in 0..PRODUCERS + usize::from(sink.is_some()) {
            wires.push(Wire::connect(address)?);
        }
        let acknowledged = vec![None; requests as usize];
        let received = vec![None; (requests * load.request_records) as usize];
        Ok(Self {
            load,
            topic: source.to_owned(),
            requests,
            wires,
            in_flight: vec![VecDeque::new(); PRODUCERS],
            reader: sink.map(|sink| Reader::new(sink, load.partitions)),
            builder: BatchBuilder::new(Codec::None, None),
            value: vec![b'v'; load.record_bytes],
            expected: Contents::default(),
            received: Contents::default(),
            outstanding: requests,
            latencies: Latencies { load, acknowledged, received, stolen_share: 0.0 },
        })
    }

    fn run(mut self) -> Result<Latencies, BenchError> {
        if let Some(reader) = &mut self.reader {
            self.wires[PRODUCERS].send(&reader.request())?;
        }
        let is_consumed = self.reader.is_some();
        let records = u64::from(self.requests * self.load.request_records);
        let start = Instant::now();
        let stolen = stolen_time();
        let end = self.load.due(self.requests) + TIMEOUT;
        let mut sent = 0;
        while self.outstanding > 0 || is_consumed && self.received.records < records {
            let now = start.elapsed();
            while sent < self.requests && self.load.due(sent) <= now {
                self.send(sent)?;
                sent += 1;
            }
            let next = if sent < self.requests { self.load.due(sent) } else { end };
            wait(&mut self.wires, next.saturating_sub(start.elapsed()))?;
            self.take_responses(start)?;
            if start.elapsed() > end {
                return Err(BenchError::TooLong("a record at a fixed rate"));
            }
        }
        if is_consumed {
            self.received.must_equal(self.expected)?;
        }
        let stolen = stolen_time().saturating_sub(stolen);
        self.latencies.stolen_share = stolen.div_duration_f64(start.elapsed());
        Ok(self.latencies)
    }

    fn send(&mut self, request: u32) -> Result<(), BenchError> {
        for at in 0..self.load.request_records {
            let number = request * self.load.request_records + at;
            let timestamp = Timestamp(NOW.0 + i64::from(number));
            let key = number.to_be_bytes();
            self.value[..4].copy_from_slice(&key);
            self.builder.append(timestamp, Some(&key), Some(&self.value), &[]);
            let contents = &mut self.expected;
            match self.load.through {
                None => contents.add_record(&key, &self.value),
                // Each key occurs only once, so there is no state.
                Some(Through { job, .. }) => {
                    let each = |key: &[u8], value: &[u8]| contents.add_record(key, value);
                    job.outputs(&mut Kept::default(), &key, &self.value, each);
                }
            }
        }
        let batch = self.builder.build(&BatchFields::default()).expect("it is not compressed");
        self.builder.clear();
        let partition = request as i32 % self.load.partitions;
        let to = (self.topic.as_str(), partition);
        let frame = fixtures::produce_frame_to(to, self.load.acks, &batch, request as i32);
        let at = request as usize % PRODUCERS;
        self.in_flight[at].push_back(request);
        self.wires[at].send(&frame)
    }

    fn take_responses(&mut self, start: Instant) -> Result<(), BenchError> {
        let Latencies { acknowledged: acknowledged_at, received: received_at, .. } =
            &mut self.latencies;
        for (wire, in_flight) in self.wires.iter_mut().zip(&mut self.in_flight) {
            while let Some(response) = wire.next()? {
                let request = in_flight.pop_front().ok_or(BenchError::Malformed("Produce"))?;
                acknowledged(response, Some(request as i32))?;
                acknowledged_at[request as usize] = Some(start.elapsed());
                self.outstanding -= 1;
            }
        }
        let Some(reader) = &mut self.reader else { return Ok(()) };
        while let Some(response) = self.wires[PRODUCERS].next()? {
            let now = start.elapsed();
            let received = &mut self.received;
            reader.take(response, |header, batch| {
                for record in records_of(header, batch) {
                    let key = record.key.unwrap_or_default();
                    received.add_record(key, record.value.unwrap_or_default());
                    let number = key.first_chunk().map_or(0, |key| u32::from_be_bytes(*key));
                    if let Some(moment) = received_at.get_mut(number as usize) {
                        moment.get_or_insert(now);
                    }
                }
            })?;
            self.wires[PRODUCERS].send(&reader.request())?;
        }
        Ok(())
    }
}
