//! The broker's CPU time to compact a log in which each key was written ten times.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use vltava_benches::fixtures::{VALUE_BYTES, Values, batch_of};
use vltava_protocol::record::compression::Codec;

use crate::compare::kafka::succeed;
use crate::compare::loads::Cx;
use crate::compare::metric::{Metric, Sample};
use crate::compare::target::{Kind, Spent, Target};
use crate::error::BenchError;

const BATCH_BYTES: usize = 16 << 10;
/// How often each key is written.
const WRITTEN: usize = 10;
/// Only complete segments are compacted.
const SEGMENT: &str = "segment.bytes=67108864";
const COMPACT: &str = "cleanup.policy=compact";
const POLL: Duration = Duration::from_millis(100);
/// The compaction is over when the log has kept its size for this long.
const STILL: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_mins(5);

/// Measures the CPU time to compact a log in which each key was written ten times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Compaction {
    /// The size of the log.
    pub(crate) mebibytes: usize,
}

impl Compaction {
    /// Runs it once.
    pub(crate) fn run(self, cx: &Cx<'_>, kind: Kind) -> Result<Vec<Sample>, BenchError> {
        let target = Target::start(kind, cx.tools)?;
        let topic = cx.topic();
        let mut client = target.client()?;
        client.create_lasting_topic(&topic, 1)?;
        let alter = |setting| {
            let mut command = Command::new(&cx.tools.vltava);
            command.args(["config", "alter", "topic", &topic, "--set", setting]);
            succeed(command.args(["--bootstrap", &target.bootstrap()]))
        };
        alter(SEGMENT)?;
        let count = (self.mebibytes << 20) / BATCH_BYTES / WRITTEN;
        let batch = |at| batch_of(Values::Noise(VALUE_BYTES), at, BATCH_BYTES, Codec::None).bytes;
        let batches: Vec<_> = (0..count as u64).map(batch).collect();
        for _ in 0..WRITTEN {
            for batch in &batches {
                client.produce(&topic, batch)?;
            }
        }
        target.settle()?;

        let whole = client.log_bytes(&topic, 1)?;
        let before = target.process().cpu_time()?;
        let begun = Instant::now();
        alter(COMPACT)?;
        let mut size = whole;
        let mut spent = Duration::ZERO;
        let mut changed = begun;
        while size > whole / 2 || changed.elapsed() < STILL {
            if begun.elapsed() > TIMEOUT {
                return Err(BenchError::TooLong("a compaction"));
            }
            thread::sleep(POLL);
            let now = client.log_bytes(&topic, 1)?;
            if now != size {
                size = now;
                changed = Instant::now();
                spent = target.process().cpu_time()?.saturating_sub(before);
            }
        }
        let spent = Spent { wall: changed - begun, cpu_time: spent };
        Ok(vec![Sample(Metric::CompactedCost, spent.per_gibibyte(whole))])
    }
}
