//! How a running query is warmed up and measured. The steps are the same for Flink and for our broker.

use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use super::input::{Input, Part};
use super::rows::Rows;
use crate::error::{BenchError, foreign};

/// The partitions of each input and of the results, and the parallelism of Flink.
pub(super) const PARTITIONS: i32 = 4;
/// The measured records are written in this many parts. The parts of the warm-up have the same size.
pub(super) const MEASURED_PARTS: usize = 8;
/// In a warm job, a part costs at least this fraction of the part before it. There is no upper limit,
/// because a growing state makes each part more expensive.
const WARM_RATIO: f64 = 0.95;
/// In a warm job, the JIT compilers take at most this fraction of the CPU time.
const WARM_COMPILING: f64 = 0.1;
/// A system is idle if it uses at most `IDLE_CPU` during `IDLE_PERIOD`.
const IDLE_CPU: Duration = Duration::from_millis(60);
const IDLE_PERIOD: Duration = Duration::from_millis(400);
const IDLE_WITHIN: Duration = Duration::from_mins(2);
/// All windows and sessions end less than this long after the last event.
const WINDOW_MS_MAX: i64 = 20_000;

/// A query that runs in one of the compared systems.
pub(super) trait Job {
    /// Writes a part of the input, and waits until the query has read it.
    fn process(&mut self, part: &Part) -> Result<(), BenchError>;

    /// Commits the state and the results of all parts so far, without closing a window early.
    fn commit(&mut self) -> Result<(), BenchError>;

    /// The CPU time of the system's processes so far.
    fn cpu_time(&self) -> Result<CpuTime, BenchError>;

    /// Advances the watermarks at least to `until`, and reads all results.
    fn finish(&mut self, until: i64) -> Result<Rows, BenchError>;
}

#[derive(Clone, Copy, Default)]
pub(crate) struct CpuTime {
    pub(crate) total: Duration,
    /// The time of the JIT compilers, which is included in `total`.
    pub(crate) compiling: Duration,
}

impl CpuTime {
    fn since(self, earlier: Self) -> Self {
        Self {
            total: self.total.saturating_sub(earlier.total),
            compiling: self.compiling.saturating_sub(earlier.compiling),
        }
    }

    pub(super) fn is_compiling(self) -> bool {
        self.compiling > self.total.mul_f64(WARM_COMPILING)
    }

    /// The seconds that count. Compiling does not, because it ends in a long run.
    pub(super) fn seconds(self) -> f64 {
        self.total.saturating_sub(self.compiling).as_secs_f64()
    }
}

pub(super) struct Measurement {
    /// The CPU seconds of each part of the warm-up.
    pub(super) warm_up: Vec<f64>,
    pub(super) spent: CpuTime,
    pub(super) rows: Rows,
}

/// Warms a job up with a number of parts within `warm_up_parts`, and measures the following parts until
/// the system is idle.
pub(super) fn measure(
    job: &mut impl Job,
    input: &mut Input,
    warm_up_parts: &RangeInclusive<usize>,
) -> Result<Measurement, BenchError> {
    let warm_up = warm_up(job, input, warm_up_parts)?;
    let measured = warm_up.len()..warm_up.len() + MEASURED_PARTS;
    // This also generates the parts, so that the measurement does not wait for them.
    let end_time = input.part(measured.end - 1).end_time;
    let before = await_idle(|| job.cpu_time())?;
    for index in measured {
        job.process(input.part(index))?;
    }
    job.commit()?;
    let spent = await_idle(|| job.cpu_time())?.since(before);
    let rows = job.finish(end_time + WINDOW_MS_MAX)?;
    if rows.sorted.is_empty() {
        return Err(foreign("the query")("it has no results"));
    }
    Ok(Measurement { warm_up, spent, rows })
}

/// Returns the CPU seconds of each part.
pub(super) fn warm_up(
    job: &mut impl Job,
    input: &mut Input,
    parts: &RangeInclusive<usize>,
) -> Result<Vec<f64>, BenchError> {
    let mut seconds = Vec::new();
    let mut is_warm = false;
    while seconds.len() < *parts.start() || (seconds.len() < *parts.end() && !is_warm) {
        let part = input.part(seconds.len());
        let before = job.cpu_time()?;
        job.process(part)?;
        // The first checkpoint takes new branches, which invalidates compiled code. So it must come early.
        if seconds.is_empty() {
            job.commit()?;
        }
        let spent = await_idle(|| job.cpu_time())?.since(before);
        let is_steady =
            seconds.last().is_some_and(|previous| spent.seconds() >= previous * WARM_RATIO);
        is_warm = is_steady && !spent.is_compiling();
        seconds.push(spent.seconds());
    }
    job.commit()?;
    Ok(seconds)
}

/// Waits until compilations, compactions and checkpoints have ended. Returns the CPU time up to then.
pub(crate) fn await_idle(
    cpu_time: impl Fn() -> Result<CpuTime, BenchError>,
) -> Result<CpuTime, BenchError> {
    let end = Instant::now() + IDLE_WITHIN;
    while Instant::now() < end {
        let before = cpu_time()?;
        thread::sleep(IDLE_PERIOD);
        let after = cpu_time()?;
        if after.since(before).total <= IDLE_CPU {
            return Ok(after);
        }
    }
    Err(BenchError::TooLong("waiting for an idle system"))
}
