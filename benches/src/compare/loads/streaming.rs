//! A pipeline processes a topic that is already filled, as fast as it can.
//!
//! The first part warms up caches and compilers. The figures cover the rest, from the moment when the output
//! has that many records until it has all of them. Then every record of the output is read back and compared
//! with what the job's plain function returns for the input.
//!
//! The input repeats the same batches, each time with timestamps one minute later.

use std::thread;
use std::time::{Duration, Instant};

use vltava_benches::fixtures::{Batch, Values, batch_of};
use vltava_benches::jobs::{Job, Kept};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::compression::Codec;

use super::Cx;
use super::application::{Application, Parts, Start};
use crate::client::Client;
use crate::compare::contents::{Contents, read_records, records_of};
use crate::compare::metric::{Metric, Sample};
use crate::compare::pump::Pump;
use crate::compare::target::Target;
use crate::error::BenchError;

const MEBIBYTE: f64 = 1_048_576.0;
/// The number of partitions of the topics, so also of a pipeline's tasks.
const PARTITIONS: i32 = 4;
/// A producer's default `batch.size`.
const BATCH_BYTES: usize = 16 << 10;
/// The minimum number of different batches.
const BATCHES: u64 = 8;
const MINUTE_MS: i64 = 60_000;
/// The first third does not count.
const WARM_UP_SHARE: u64 = 3;
/// The time between two requests for the end of the output, and the number of such requests per memory
/// measurement.
const POLL: Duration = Duration::from_millis(5);
const POLLS_PER_SAMPLE: u32 = 16;
/// The timeout for a pipeline that writes nothing.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A pipeline and its input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Streaming {
    /// The job of the pipeline.
    pub(crate) job: Job,
    /// The values that it reads.
    pub(crate) values: Values,
    /// The input is smaller than that of other loads by this factor: 1 is the same size, 8 is an eighth.
    pub(crate) share: u64,
    /// Kafka Streams' settings that are not its defaults.
    pub(crate) settings: &'static [&'static str],
}

/// A filled topic.
struct Filled {
    topic: String,
    /// The topic for the other side of a join.
    other: Option<String>,
    records: u64,
    /// The expected output.
    expected: Contents,
}

/// The measurements while the output grew.
struct Window {
    outputs: u64,
    wall: Duration,
    cpu_time: Parts,
    /// The maximum of their own memory, and of all memory.
    memory: [f64; 2],
}

impl Streaming {
    /// Runs it once.
    pub(crate) fn run(&self, cx: &Cx<'_>, target: &Target) -> Result<Vec<Sample>, BenchError> {
        let mut client = target.client()?;
        let source = self.source(cx, target, &mut client)?;
        let sink = cx.topic();
        client.create_lasting_topic(&sink, PARTITIONS)?;
        target.settle()?;
        let settings = self.settings;
        let start = Start { job: self.job, source: &source.topic, sink: &sink, settings };
        let application = Application::start(cx, target, start)?;
        let watched = watch(&application, &mut client, &sink, source.expected.records);
        let window = watched.map_err(|error| application.explain(error))?;
        // Transaction markers also have offsets, so the last records may not be written yet.
        read_records(target.address(), (&sink, PARTITIONS), source.expected)?;
        application.stop()?;
        for topic in [Some(&sink), source.other.as_ref()].into_iter().flatten() {
            client.delete_topic(topic)?;
        }
        let share = window.outputs as f64 / source.expected.records as f64;
        let records = source.records as f64 * share;
        let cost = |seconds: f64| seconds * 1e6 / records;
        let [own, all] = window.memory;
        Ok(vec![
            Sample(Metric::Streamed, records / 1e3 / window.wall.as_secs_f64()),
            Sample(Metric::StreamedCost, cost(window.cpu_time.together())),
            Sample(Metric::StreamedBrokerCost, cost(window.cpu_time.broker)),
            Sample(Metric::StreamedPipelineCost, cost(window.cpu_time.pipeline)),
            Sample(Metric::OwnMemoryTogether, own / MEBIBYTE),
            Sample(Metric::PeakMemoryTogether, all / MEBIBYTE),
        ])
    }

    /// Returns the input on this broker, and fills it on the first call.
    fn source(
        &self,
        cx: &Cx<'_>,
        target: &Target,
        client: &mut Client,
    ) -> Result<Filled, BenchError> {
        let batches = self.batches();
        // Each partition gets each batch equally often.
        let round = batches.len() * PARTITIONS as usize;
        let rounds = (cx.scale.bytes / self.share) as usize / (round * BATCH_BYTES);
        let rounds = rounds.max(1);
        let (topic, is_new) = cx.source(target.kind(), self.values, rounds * round);
        let later: Vec<_> = batches.iter().map(a_minute_later).collect();
        if is_new {
            fill(target, client, &topic, &later, rounds)?;
        }
        let other = self.job.other_side(&topic);
        if let Some(other) = &other {
            // The table must be complete before the stream starts.
            let is_table = self.job == Job::JoinTable;
            let (batches, rounds) = if is_table { (&batches, 1) } else { (&later, rounds) };
            fill(target, client, other, batches, rounds)?;
        }
        let records = batches.iter().map(|batch| batch.records).sum::<u64>() * rounds as u64;
        let expected = self.expected(&batches, rounds).times(PARTITIONS as u64);
        Ok(Filled { topic, other, records: records * PARTITIONS as u64, expected })
    }

    /// The batches for each partition in one round. If there are many keys, there are also many batches, so
    /// that each key occurs about twice.
    fn batches(&self) -> Vec<Batch> {
        let batch = |at| batch_of(self.values, at, BATCH_BYTES, Codec::None);
        let mut batches: Vec<_> = (0..BATCHES).map(batch).collect();
        if let Values::FewKeys(keys) = self.values {
            let needed = 2 * u64::from(keys) / batches[0].records;
            batches.extend((BATCHES..needed).map(batch));
        }
        batches
    }

    /// The expected output for a partition.
    fn expected(&self, batches: &[Batch], rounds: usize) -> Contents {
        let mut contents = Contents::default();
        let mut kept = Kept::default();
        // All other jobs have no state that is older than a minute.
        let rounds_that_differ = if self.job == Job::Count { rounds } else { 1 };
        for _ in 0..rounds_that_differ {
            for batch in batches {
                let header = BatchHeader::parse(&batch.bytes).expect("it was just built");
                for record in records_of(&header, &batch.bytes) {
                    let key = record.key.unwrap_or_default();
                    let value = record.value.unwrap_or_default();
                    let each = |key: &[u8], value: &[u8]| contents.add_record(key, value);
                    self.job.outputs(&mut kept, key, value, each);
                }
            }
        }
        contents.times((rounds / rounds_that_differ) as u64)
    }
}

/// Fills a new topic: writes all batches to each partition, round after round.
fn fill(
    target: &Target,
    client: &mut Client,
    topic: &str,
    batches: &[Batch],
    rounds: usize,
) -> Result<(), BenchError> {
    client.create_lasting_topic(topic, PARTITIONS)?;
    let mut batches = batches.to_vec();
    for _ in 0..rounds {
        let pump = Pump {
            topic,
            partitions: PARTITIONS,
            acks: -1,
            connections: 1,
            window: 5,
            requests: batches.len() * PARTITIONS as usize,
            batches: &batches,
        };
        pump.run(target.address())?;
        batches = batches.iter().map(a_minute_later).collect();
    }
    Ok(())
}

/// The same records with timestamps one minute later.
pub(crate) fn a_minute_later(batch: &Batch) -> Batch {
    let mut header = BatchHeader::parse(&batch.bytes).expect("it was just built");
    header.base_timestamp.0 += MINUTE_MS;
    header.max_timestamp.0 += MINUTE_MS;
    let mut bytes = batch.bytes.to_vec();
    header.seal(&mut bytes);
    Batch { bytes: bytes.into(), ..*batch }
}

/// Waits until the output has `expected` records.
fn watch(
    application: &Application<'_>,
    client: &mut Client,
    sink: &str,
    expected: u64,
) -> Result<Window, BenchError> {
    let mut begin = None;
    let mut memory = [0.0_f64; 2];
    let mut last = 0;
    let mut moved_at = Instant::now();
    for poll in 0_u32.. {
        let now = Instant::now();
        let outputs = outputs(client, sink)?;
        let cpu_time = application.cpu_time()?;
        if poll % POLLS_PER_SAMPLE == 0 || outputs >= expected {
            let seen = application.memory()?;
            memory.iter_mut().zip(seen).for_each(|(most, seen)| *most = most.max(seen));
        }
        match begin {
            None if outputs >= expected => return Err(BenchError::TooShort("a pipeline's run")),
            None if outputs >= expected / WARM_UP_SHARE => {
                begin = Some((outputs, now, cpu_time));
            }
            Some((before, started, spent)) if outputs >= expected => {
                let outputs = outputs - before;
                let wall = now - started;
                return Ok(Window { outputs, wall, cpu_time: cpu_time.since(spent), memory });
            }
            _ => {}
        }
        if outputs > last {
            last = outputs;
            moved_at = now;
        } else if now - moved_at > TIMEOUT {
            return Err(BenchError::TooLong("an output of a pipeline"));
        }
        thread::sleep(POLL);
    }
    unreachable!("a pipeline times out long before the poll counter overflows")
}

fn outputs(client: &mut Client, sink: &str) -> Result<u64, BenchError> {
    Ok(client.end_offsets(sink, PARTITIONS)?.iter().map(|end| end.unsigned_abs()).sum())
}
