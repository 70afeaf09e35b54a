//! The results of the runs: samples by row, metric and broker, and the ratios between them.
//!
//! A ratio is calculated within one repetition, between runs that followed each other, so that changes of the
//! machine's speed over time cancel out. The median of these ratios counts. The table also shows the minimum
//! and the maximum.

use std::collections::BTreeMap;

use serde::Serialize;

use super::machine::Machine;
use super::metric::{Bar, Metric, Sample};
use super::rows::Row;
use super::suite::Suite;
use super::target::Kind;

/// `fsync` must reach at least this share of the throughput of `page-cache`, in the row with the defaults.
const FSYNC_SHARE: Bar = Bar::AtLeast(0.7);
/// The row to which [`FSYNC_SHARE`] applies.
const FSYNC_ROW: &str = "java 1 KiB, defaults";

/// The median of several figures, and their range.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    /// The minimum.
    pub(crate) min: f64,
    /// The maximum.
    pub(crate) max: f64,
}

impl Spread {
    /// Returns `None` if there are no figures.
    pub(crate) fn of(mut figures: Vec<f64>) -> Option<Self> {
        figures.sort_by(f64::total_cmp);
        let middle = figures.len() / 2;
        let upper = *figures.get(middle)?;
        let median =
            if figures.len() % 2 == 1 { upper } else { f64::midpoint(figures[middle - 1], upper) };
        Some(Self { median, min: figures[0], max: figures[figures.len() - 1] })
    }
}

/// A ratio or a figure, and the promised limit for it.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Ratio {
    /// The figure.
    pub(crate) spread: Spread,
    /// The promised limit, if there is one.
    pub(crate) bar: Option<Bar>,
    /// Whether the median is within the limit.
    pub(crate) is_met: Option<bool>,
}

/// Our figure itself, and the promised limit for it.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Limit {
    /// The broker.
    pub(crate) kind: Kind,
    #[serde(flatten)]
    pub(crate) figure: Ratio,
}

/// One metric of one row.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    pub(crate) row: &'static str,
    /// What was measured.
    pub(crate) metric: Metric,
    pub(crate) unit: &'static str,
    /// Every sample, by broker, in the order of the repetitions. A failed run leaves a gap.
    pub(crate) samples: BTreeMap<Kind, Vec<Option<f64>>>,
    /// The ratio of ours to Kafka's.
    pub(crate) ratio: Option<Ratio>,
    /// The ratio of the other's to Kafka's.
    pub(crate) other_ratio: Option<Ratio>,
    /// Our figure itself, if there is a promise for it.
    pub(crate) limit: Option<Limit>,
    /// The ratio of `fsync` to `page-cache`, if there is a promise for it.
    pub(crate) fsync_share: Option<Ratio>,
}

/// A failed run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Failure {
    pub(crate) row: &'static str,
    /// The broker.
    pub(crate) kind: Kind,
    pub(crate) why: String,
}

/// All results.
#[derive(Debug, Serialize)]
pub(crate) struct Results {
    /// The comparison.
    #[serde(skip)]
    pub(crate) suite: &'static Suite,
    /// The machine.
    pub(crate) machine: Machine,
    /// Whether it was the quick form.
    pub(crate) is_quick: bool,
    /// The number of repetitions.
    pub(crate) repetitions: usize,
    /// The table.
    pub(crate) lines: Vec<Line>,
    /// The failed runs.
    pub(crate) failures: Vec<Failure>,
}

impl Results {
    /// Creates empty results.
    pub(crate) fn new(
        suite: &'static Suite,
        machine: Machine,
        is_quick: bool,
        repetitions: usize,
    ) -> Self {
        let lines = Vec::new();
        let failures = Vec::new();
        Self { suite, machine, is_quick, repetitions, lines, failures }
    }

    /// Adds the samples of one run.
    pub(crate) fn add(&mut self, row: &Row, kind: Kind, repetition: usize, samples: &[Sample]) {
        for Sample(metric, value) in samples {
            let line = self.line(row, *metric);
            let of_kind = line.samples.entry(kind).or_default();
            of_kind.resize(repetition, None);
            of_kind.push(Some(*value));
        }
    }

    /// Adds a failed run.
    pub(crate) fn fail(&mut self, row: &Row, kind: Kind, why: String) {
        self.failures.push(Failure { row: row.name, kind, why });
    }

    fn line(&mut self, row: &Row, metric: Metric) -> &mut Line {
        let found =
            self.lines.iter().position(|line| line.row == row.name && line.metric == metric);
        let at = found.unwrap_or_else(|| {
            self.lines.push(Line {
                row: row.name,
                metric,
                unit: metric.unit(),
                samples: BTreeMap::new(),
                ratio: None,
                other_ratio: None,
                limit: None,
                fsync_share: None,
            });
            self.lines.len() - 1
        });
        &mut self.lines[at]
    }

    /// Calculates the ratios, after all runs are done.
    pub(crate) fn finish(&mut self, rows: &[&Row]) {
        let Suite { base, ours, other, .. } = *self.suite;
        for line in &mut self.lines {
            // The time that the host took describes the run, not the broker.
            if line.metric != Metric::Stolen {
                let row = rows.iter().find(|row| row.name == line.row);
                let bar = row.and_then(|row| row.bar(line.metric));
                line.ratio = line.ratio_of(ours, base, bar);
                line.other_ratio = line.ratio_of(other, base, None);
            }
            line.limit = line.metric.limit().and_then(|(kind, bar)| line.figure_of(kind, bar));
            if line.row == FSYNC_ROW && line.metric == Metric::Produced {
                line.fsync_share = line.ratio_of(Kind::Fsync, Kind::PageCache, Some(FSYNC_SHARE));
            }
        }
    }
}

impl Line {
    /// The figures of one broker.
    pub(crate) fn spread(&self, kind: Kind) -> Option<Spread> {
        Spread::of(self.samples.get(&kind)?.iter().flatten().copied().collect())
    }

    fn figure_of(&self, kind: Kind, bar: Bar) -> Option<Limit> {
        let spread = self.spread(kind)?;
        let is_met = Some(bar.is_met(spread.median));
        Some(Limit { kind, figure: Ratio { spread, bar: Some(bar), is_met } })
    }

    fn ratio_of(&self, kind: Kind, to: Kind, bar: Option<Bar>) -> Option<Ratio> {
        let (ours, theirs) = (self.samples.get(&kind)?, self.samples.get(&to)?);
        let pairs = ours.iter().zip(theirs).filter_map(|(ours, theirs)| ours.zip(*theirs));
        let spread = Spread::of(pairs.map(|(ours, theirs)| ours / theirs).collect())?;
        let is_met = bar.map(|bar| bar.is_met(spread.median));
        Some(Ratio { spread, bar, is_met })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::rows::{ROWS, STREAM_ROWS};
    use crate::compare::suite::{BROKERS, STREAMS};

    #[test]
    fn ratios_are_formed_within_a_repetition() {
        let row = &ROWS[0];
        let mut results = Results::new(&BROKERS, Machine::detect(), true, 3);
        for (at, (kafka, ours)) in [(100.0, 100.0), (10.0, 20.0), (50.0, 60.0)].iter().enumerate() {
            results.add(row, Kind::Kafka, at, &[Sample(Metric::Produced, *kafka)]);
            if at != 1 {
                results.add(row, Kind::Fsync, at, &[Sample(Metric::Produced, *kafka)]);
            }
            results.add(row, Kind::PageCache, at, &[Sample(Metric::Produced, *ours)]);
        }
        results.finish(&[row]);
        let line = &results.lines[0];
        let ratio = line.ratio.unwrap();
        assert_eq!(ratio.spread, Spread { median: 1.2, min: 1.0, max: 2.0 });
        assert_eq!(ratio.is_met, Some(true));
        assert_eq!(line.samples[&Kind::Fsync], [Some(100.0), None, Some(50.0)]);
        let share = line.fsync_share.unwrap();
        assert_eq!((share.spread.min, share.spread.max), (50.0 / 60.0, 1.0));
    }

    #[test]
    fn absolute_target_needs_no_baseline() {
        let row = &STREAM_ROWS[0];
        let mut results = Results::new(&STREAMS, Machine::detect(), true, 1);
        results.add(row, Kind::StreamsOnKafka, 0, &[Sample(Metric::ReadableP99, 100.0)]);
        results.add(row, Kind::Pipeline, 0, &[Sample(Metric::ReadableP99, 7.5)]);
        results.finish(&[row]);
        let line = &results.lines[0];
        assert!(line.ratio.unwrap().is_met.is_none());
        let limit = line.limit.unwrap().figure;
        assert_eq!((limit.bar, limit.is_met), (Some(Bar::AtMost(5.0)), Some(false)));
    }

    #[test]
    fn result_is_checked_only_where_it_has_a_target() {
        let row = &ROWS[0];
        let mut results = Results::new(&BROKERS, Machine::detect(), true, 1);
        for (kind, rounds) in [(Kind::PageCache, 9.0), (Kind::Fsync, 1.5)] {
            results.add(row, kind, 0, &[Sample(Metric::AckRounds, rounds)]);
        }
        results.finish(&[row]);
        let limit = results.lines[0].limit.unwrap();
        assert_eq!((limit.kind, limit.figure.is_met), (Kind::Fsync, Some(true)));
    }
}
