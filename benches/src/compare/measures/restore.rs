//! A pipeline with a large state after `kill -9`: the time until it emits something new.
//!
//! It joins a stream with a table that has one partition. Our pipeline is killed together with its broker.
//! For Kafka Streams, only its own process is killed, and the broker keeps running.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_benches::fixtures::{Values, batch_of};
use vltava_benches::jobs::Job;
use vltava_protocol::record::compression::Codec;

use crate::client::{Client, until_served};
use crate::compare::loads::Cx;
use crate::compare::loads::application::{Application, Start};
use crate::compare::loads::streaming::a_minute_later;
use crate::compare::metric::{Metric, Sample};
use crate::compare::rows::EXACTLY_ONCE;
use crate::compare::target::{Kind, Target};
use crate::error::BenchError;

const BATCH_BYTES: usize = 64 << 10;
/// The size of a batch with one large record, or a few small ones.
const PROBE_BYTES: usize = 1200;
/// The timeout until a pipeline has read or restored the table.
const TIMEOUT: Duration = Duration::from_mins(20);
/// The time between two new records that are sent until the table is complete, and between two checks of the
/// output.
const AGAIN: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(5);
/// The time for the last transaction to end.
const SETTLE: Duration = Duration::from_secs(2);

/// Measures the time from `kill -9` until a pipeline with a large state emits new output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restore {
    /// The values of the table, and about how many rows it has.
    values: Values,
    rows: u64,
}

impl Restore {
    /// A table of about this size, with values of 1 KiB.
    pub(crate) const fn of_gibibytes(gibibytes: u64) -> Self {
        Self { values: Values::Noise(1024), rows: gibibytes << 20 }
    }

    /// A table with keys of 8 bytes and values of 10 bytes.
    pub(crate) const fn of_small_rows(rows: u64) -> Self {
        Self { values: Values::Short, rows }
    }

    /// Runs it once.
    pub(crate) fn run(self, cx: &Cx<'_>, kind: Kind) -> Result<Vec<Sample>, BenchError> {
        let mut target = Target::start(kind, cx.tools)?;
        let source = cx.topic();
        let sink = cx.topic();
        let job = Job::JoinTable;
        let table = job.other_side(&source).expect("a join has another side");
        let mut client = target.client()?;
        for topic in [&source, &table, &sink] {
            client.create_lasting_topic(topic, 1)?;
        }
        let (mut batches, mut rows) = (0, 0);
        while rows < self.rows {
            let batch = batch_of(self.values, batches, BATCH_BYTES, Codec::None);
            client.produce(&table, &batch.bytes)?;
            (batches, rows) = (batches + 1, rows + batch.records);
        }
        // The key is in the last batch of the table.
        let probe =
            a_minute_later(&batch_of(self.values, batches - 1, PROBE_BYTES, Codec::None)).bytes;
        let start = Start { job, source: &source, sink: &sink, settings: EXACTLY_ONCE };
        let application = Application::start(cx, &target, start)?;
        let begun = Instant::now();
        while !comes_out(&mut client, start, &probe, AGAIN)? {
            if begun.elapsed() > TIMEOUT {
                return Err(BenchError::TooLong("reading a table"));
            }
        }
        thread::sleep(SETTLE);

        let started = if kind == Kind::Pipeline {
            drop(application);
            target.crash_and_restart()?
        } else {
            application.stop()?;
            Instant::now()
        };
        let mut client = until_served(|| target.client())?;
        let application = Application::start(cx, &target, start)?;
        if !until_served(|| comes_out(&mut client, start, &probe, TIMEOUT))? {
            return Err(BenchError::TooLong("a restored pipeline"));
        }
        let restored = started.elapsed().as_secs_f64() * 1000.0;
        application.stop()?;
        Ok(vec![Sample(Metric::Restored, restored)])
    }
}

/// Sends a record and returns whether there is any output in time.
fn comes_out(
    client: &mut Client,
    start: Start<'_>,
    probe: &Bytes,
    within: Duration,
) -> Result<bool, BenchError> {
    let before = client.end_offsets(start.sink, 1)?;
    let begun = Instant::now();
    client.produce(start.source, probe)?;
    while begun.elapsed() < within {
        if client.end_offsets(start.sink, 1)? != before {
            return Ok(true);
        }
        thread::sleep(POLL);
    }
    Ok(false)
}
