//! The table of Nexmark's queries: each runs in Flink without and with mini-batches, and in each broker
//! without and with `emit = 'latest'`.
//!
//! All runs of a query get the same records, and must have the results of its first run. If one of them
//! fails, the query gets no figures.

use std::path::{Path, PathBuf};
use std::time::Instant;

use vltava_benches::nexmark::Query;

use super::Options;
use super::flink::{CONFIGURATIONS, Flink};
use super::input::Input;
use super::job::{self, MEASURED_PARTS, Measurement, PARTITIONS};
use super::statement::{Statement, WITH_INTERIM_ROWS};
use crate::compare::results::Spread;
use crate::error::{BenchError, foreign};

/// The default of `--records`.
const RECORDS: u32 = 2_000_000;
/// There are 10,000 events per second of event time, in all topics together.
const PERIOD_US: u64 = 100;
const WARM_UP_PARTS_MIN: usize = 4;
const WARM_UP_PARTS_MAX: usize = 8;
/// The counterpart of Flink's mini-batches.
const LATEST: &str = "latest";
const WARMING: &str = " (warming)";
/// The queries that run in both configurations of Flink despite `--quick`. q20 is faster without
/// mini-batches, and q3 and q8 may gain from a second run, because each is the first with its kind of join.
/// For the untrained queries, the better configuration is unknown.
const IN_BOTH_CONFIGURATIONS: [&str; 5] = ["q3", "q8", "q20", "contacts", "turnover"];

/// The compared systems, with their names. The configurations of Flink come first.
pub(super) struct Comparison<'a> {
    systems: Vec<(String, System<'a>)>,
    /// The number of systems whose best rate is the base of the ratios: Flink's, or else the first broker.
    baselines: usize,
    part_records: u32,
    repetitions: u8,
    is_quick: bool,
}

#[derive(Clone, Copy)]
enum System<'a> {
    /// Flink with additional settings.
    Flink(&'a Flink, &'static str),
    /// A binary, with a value of the option `emit`.
    Broker(&'a Path, &'static str),
}

/// The figures of one query.
pub(super) struct Row {
    pub(super) cells: Vec<String>,
    /// The ratio of each system after the baselines.
    ratios: Vec<f64>,
    is_warming: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(flink: Option<&'a Flink>, brokers: &'a [PathBuf], options: &Options) -> Self {
        let mut systems = Vec::new();
        for (name, settings) in CONFIGURATIONS {
            systems.extend(flink.map(|flink| (name.to_owned(), System::Flink(flink, settings))));
        }
        let baselines = systems.len().max(1);
        for (number, binary) in (1..).zip(brokers) {
            let name =
                if brokers.len() == 1 { "Vltava".to_owned() } else { format!("Vltava {number}") };
            eprintln!("{name} is {}", binary.display());
            systems.push((name.clone(), System::Broker(binary, "final")));
            systems.push((format!("{name} with {LATEST}"), System::Broker(binary, LATEST)));
        }
        let part_records = options.records.unwrap_or(RECORDS) / MEASURED_PARTS as u32;
        let (repetitions, is_quick) = (options.repetitions, options.quick);
        Self { systems, baselines, part_records, repetitions, is_quick }
    }

    pub(super) fn columns(&self) -> Vec<String> {
        let names = self.systems.iter().map(|(name, _)| name.clone());
        let mut columns = vec!["thousand records per CPU second".to_owned()];
        columns.extend(names.clone());
        columns.extend(names.skip(self.baselines).map(|name| format!("ratio of {name}")));
        columns.extend(["records written".to_owned(), "final rows".to_owned()]);
        columns
    }

    pub(super) fn measure(&self, query: &Query, input: &mut Input) -> Result<Row, BenchError> {
        let has_one_configuration = self.is_quick && !IN_BOTH_CONFIGURATIONS.contains(&query.name);
        let mut first = None;
        let (count, mut runs) = (self.systems.len(), 0);
        let mut rates = vec![Vec::new(); count];
        let mut marks = vec![""; count];
        let mut written = vec!["-".to_owned(); count];
        let thousands = f64::from(self.part_records) * MEASURED_PARTS as f64 / 1e3;
        for at in (0..self.repetitions).flat_map(|_| 0..count) {
            let (name, system) = &self.systems[at];
            let started = Instant::now();
            if matches!(system, System::Broker(_, LATEST))
                && !WITH_INTERIM_ROWS.contains(&query.name)
            {
                marks[at] = " (same run)";
                (rates[at], written[at]) = (rates[at - 1].clone(), written[at - 1].clone());
                continue;
            }
            if has_one_configuration && matches!(system, System::Flink(_, "")) {
                continue;
            }
            let mut run = system.run(query, input, first.as_ref()).map_err(foreign(name))?;
            // The omitted configuration would also have warmed Flink up for this one.
            if has_one_configuration && run.spent.is_compiling() {
                eprintln!("{} in {name} was still warming up, and runs again", query.name);
                run = system.run(query, input, Some(&run)).map_err(foreign(name))?;
            }
            eprintln!(
                "{} in {name} took {:.0?}; CPU seconds: warm-up {:.2?}, measured {:.2}, JIT meanwhile {:.2}",
                query.name,
                started.elapsed(),
                run.warm_up,
                run.spent.seconds(),
                run.spent.compiling.as_secs_f64(),
            );
            rates[at].push(thousands / run.spent.seconds());
            written[at] = run.rows.records.to_string();
            if run.spent.is_compiling() {
                marks[at] = WARMING;
            }
            first.get_or_insert(run);
            runs += 1;
        }
        let median = |rates: Vec<f64>| Spread::of(rates).map(|spread| spread.median);
        let rates: Vec<Option<f64>> = rates.into_iter().map(median).collect();
        let (baselines, others) = rates.split_at(self.baselines);
        let best = baselines.iter().flatten().copied().fold(0.0, f64::max);
        let ratios: Vec<f64> = others.iter().flatten().map(|rate| rate / best).collect();
        let rows = first.expect("there is at least one run").rows.sorted.len();
        let mut cells = vec![query.name.to_owned()];
        cells.extend(rates.iter().zip(&marks).map(|(rate, mark)| {
            rate.map_or_else(|| "not run".to_owned(), |rate| format!("{rate:.0}{mark}"))
        }));
        cells.extend(ratios.iter().map(|ratio| format!("{ratio:.2}")));
        cells.push(written.join(", "));
        cells.push(format!("{rows}, {}", if runs > 1 { "equal" } else { "not compared" }));
        Ok(Row { cells, ratios, is_warming: marks.contains(&WARMING) })
    }

    /// Prints the lowest and the median ratio of each broker. There must be a row.
    pub(super) fn summarize(&self, rows: &[Row]) {
        for (at, (name, _)) in self.systems[self.baselines..].iter().enumerate() {
            let ratios: Vec<f64> = rows.iter().map(|row| row.ratios[at]).collect();
            let Spread { min, median, .. } = Spread::of(ratios).expect("there is a row");
            println!("\nThe lowest ratio of {name} is {min:.2}, and the median is {median:.2}.");
        }
        let warming = rows.iter().filter(|row| row.is_warming).count();
        if warming > 0 {
            println!("Flink was still warming up in {warming} of the rows, so use more records.");
        }
    }

    pub(super) fn input(&self, query: &Query) -> Input {
        Input::new(query, PARTITIONS, PERIOD_US, self.part_records)
    }
}

/// Runs a query that does not count, so that the code that all of Flink's jobs share is compiled.
pub(super) fn warm_up(flink: &Flink, query: &Query, input: &mut Input) -> Result<(), BenchError> {
    let parts = WARM_UP_PARTS_MIN..=WARM_UP_PARTS_MAX;
    flink.run(query.name, "", input, |it, input| job::warm_up(it, input, &parts)).map(drop)
}

impl System<'_> {
    /// Measures a query. Its `first` run determines the length of the warm-up and the expected results.
    fn run(
        self,
        query: &Query,
        input: &mut Input,
        first: Option<&Measurement>,
    ) -> Result<Measurement, BenchError> {
        let parts = match (first, self) {
            (Some(first), _) => first.warm_up.len()..=first.warm_up.len(),
            (None, Self::Flink(..)) => WARM_UP_PARTS_MIN..=WARM_UP_PARTS_MAX,
            (None, Self::Broker(..)) => WARM_UP_PARTS_MIN..=WARM_UP_PARTS_MIN,
        };
        let run = match self {
            Self::Flink(flink, settings) => {
                flink.run(query.name, settings, input, |it, input| job::measure(it, input, &parts))
            }
            Self::Broker(binary, emit) => {
                job::measure(&mut Statement::start((binary, emit), query, input)?, input, &parts)
            }
        }?;
        if let Some(first) = first {
            run.rows.must_equal(&first.rows, query.name, input)?;
        }
        Ok(run)
    }
}
