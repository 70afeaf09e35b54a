//! A pipeline that follows a [`Log`] in memory, with random batches and a random order of delivery.

use std::collections::BTreeMap;
use std::ops::Range;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, TopicName};
use vltava_sql::Plan;
use vltava_streams::REASON_HEADER;
use vltava_streams::testing::Stepper;

use super::Checked;
use super::log::{Log, Partition};
use super::rows::compare;

/// A pipeline that is still busy after this many steps counts as endless.
const STEPS_MAX: usize = 50_000;

pub(super) struct Pipeline {
    plan: Plan,
    stepper: Stepper,
    random: ChaCha8Rng,
    batch_records: usize,
    /// The next offset of each partition that it reads.
    positions: BTreeMap<String, Vec<i64>>,
    /// The output, by key.
    rows: BTreeMap<String, String>,
    written: usize,
    last_error: Option<String>,
}

impl Pipeline {
    pub(super) fn new(query: &str, log: &Log) -> Checked<Self> {
        Self::start(plan(query, log)?, log, 2)
    }

    /// Most of these have pages of two rows.
    pub(super) fn with_small_steps(query: &str, log: &Log, random: ChaCha8Rng) -> Checked<Self> {
        Self::of_plan(plan(query, log)?, log, random)
    }

    /// The same for any statement that writes the table `results`.
    pub(super) fn of_plan(plan: Plan, log: &Log, mut random: ChaCha8Rng) -> Checked<Self> {
        let mut pipeline = Self::start(plan, log, random.random_range(1..4))?;
        pipeline.stepper.set_page_rows(*[2, 2, 2, 5, 1000].choose(&mut random).unwrap());
        Ok(Self { batch_records: random.random_range(1..5), random, ..pipeline })
    }

    pub(super) fn start(plan: Plan, log: &Log, internal_partitions: i32) -> Checked<Self> {
        let program = plan.topology("p", None).build()?;
        if !plan.writes.is_table || program.has_cycle() {
            return Err("its result is a stream, or its tasks form a cycle".into());
        }
        let inputs =
            plan.reads.iter().map(|it| (it.topic.clone(), log.topics[&it.topic].partitions.len()));
        let counts = inputs.clone().map(|(topic, count)| (topic, count as i32)).collect();
        let mut stepper = Stepper::new(program, &counts, internal_partitions)?;
        stepper.set_clock(log.now);
        for (topic, count) in inputs.clone() {
            open(&mut stepper, log, &topic, 0..count);
        }
        Ok(Self {
            positions: inputs.map(|(topic, count)| (topic, vec![0; count])).collect(),
            plan,
            stepper,
            random: ChaCha8Rng::seed_from_u64(0),
            batch_records: 200,
            rows: BTreeMap::new(),
            written: 0,
            last_error: None,
        })
    }

    fn feed(&mut self, log: &Log) {
        for (topic, positions) in &mut self.positions {
            for ((index, position), partition) in
                (0..).zip(positions).zip(&log.topics[topic].partitions)
            {
                for batch in partition.batches(*position, self.batch_records) {
                    self.stepper.feed(&TopicName::new(topic), PartitionIndex(index), batch);
                }
                *position = partition.end;
            }
        }
    }

    /// Returns whether there may be more to do.
    fn step(&mut self) -> Checked<bool> {
        let limits = (0..32).map(|_| *[0, 0, 1, 2, usize::MAX].choose(&mut self.random).unwrap());
        self.stepper.limit_reads(limits.collect());
        Ok(self.stepper.step(&mut |topic, is_internal, record| {
            if topic == "results" {
                self.written += 1;
                let key = String::from_utf8_lossy(record.key.as_deref().unwrap()).into_owned();
                match record.value_text() {
                    Some(row) => self.rows.insert(key, row.to_owned()),
                    None => self.rows.remove(&key),
                };
            } else if !is_internal {
                self.last_error = record.header_text(REASON_HEADER).map(str::to_owned);
            }
        })?)
    }

    pub(super) fn take_steps(&mut self, log: &Log, count: u32) -> Checked {
        self.feed(log);
        (0..count).try_for_each(|_| self.step().map(drop))
    }

    /// Processes all input, and returns the rows of the output.
    pub(super) fn catch_up(&mut self, log: &Log) -> Checked<Vec<String>> {
        self.feed(log);
        self.stepper.end_input();
        for _ in 0..STEPS_MAX {
            if !self.step()? {
                return Ok(self.rows.values().cloned().collect());
            }
        }
        Err("it never becomes idle".into())
    }

    pub(super) fn fail_over(&mut self) {
        self.stepper.fail_over();
    }

    pub(super) fn wait(&mut self, log: &mut Log, seconds: i64) {
        log.now.0 += seconds * 1000;
        self.stepper.set_clock(log.now);
    }

    pub(super) fn compact(&mut self, log: &mut Log, topic: &str) {
        log.topics.get_mut(topic).unwrap().compact(false);
        self.reread(log, topic);
    }

    pub(super) fn recreate(&mut self, log: &mut Log, topic: &str, partitions: usize) {
        let deleted = log.topics[topic].id;
        log.create(topic, partitions);
        if let Some(positions) = self.positions.get_mut(topic) {
            *positions = vec![0; partitions];
            self.stepper.delete_topic(&TopicName::new(topic), deleted);
            open(&mut self.stepper, log, topic, 0..partitions);
        }
    }

    fn reread(&mut self, log: &Log, topic: &str) {
        for (index, position) in self.positions.get_mut(topic).into_iter().flatten().enumerate() {
            let name = TopicName::new(topic);
            let partition = &log.topics[topic].partitions[index];
            let batches = partition.batches(0, self.batch_records).collect();
            self.stepper.reread(&name, PartitionIndex(index as i32), batches);
            *position = partition.end;
        }
    }

    /// Most keys then move to another partition.
    pub(super) fn add_partition(&mut self, log: &mut Log, topic: &str) {
        log.topics.get_mut(topic).unwrap().partitions.push(Partition::default());
        if let Some(positions) = self.positions.get_mut(topic) {
            positions.push(0);
            open(&mut self.stepper, log, topic, positions.len() - 1..positions.len());
        }
    }

    pub(super) fn failing_rows(&self) -> u64 {
        self.stepper.failing_rows()
    }

    /// Whether any row has ever failed.
    pub(super) fn has_errors(&self) -> bool {
        self.last_error.is_some()
    }

    pub(super) fn check_that_no_row_fails(&self) -> Checked {
        match self.failing_rows() {
            0 => Ok(()),
            count => {
                Err(format!("{count} rows fail; the last error is {:?}", self.last_error).into())
            }
        }
    }

    /// Compares the keys, the rows and the number of failing rows. Returns the new pipeline.
    pub(super) fn compare_with_a_new_one(&self, log: &Log) -> Checked<Self> {
        let mut new = Self::start(self.plan.clone(), log, 1)?;
        new.catch_up(log)?;
        let [found, expected] = [self, &new].map(|pipeline| {
            let rows = pipeline.rows.iter().map(|(key, row)| format!("{key} {row}"));
            rows.chain([format!("{} failing rows", pipeline.failing_rows())]).collect::<Vec<_>>()
        });
        compare("a new pipeline", &found, &expected)?;
        Ok(new)
    }

    /// A repair that finds nothing must not delete a row, even for a moment.
    pub(super) fn check_that_rereading_changes_nothing(
        &mut self,
        log: &Log,
        topic: &str,
    ) -> Checked {
        let mut compacted = log.clone();
        let written = self.written;
        compacted.topics.get_mut(topic).unwrap().compact(true);
        self.reread(&compacted, topic);
        self.catch_up(log)?;
        (self.written == written).then_some(()).ok_or_else(|| "a repair has written rows".into())
    }

    /// Deletes all rows. The stores must then be as without any input, where they can have a count of 0.
    pub(super) fn check_that_no_row_remains(&mut self, log: &mut Log) -> Checked {
        let mut empty = log.clone();
        for topic in self.positions.keys() {
            log.delete_all(topic);
            empty.create(topic, 1);
        }
        self.catch_up(log)?;
        self.stepper.drop_tombstones();
        self.catch_up(log)?;
        self.wait(log, 3600);
        self.catch_up(log)?;
        let new =
            self.compare_with_a_new_one(&empty).map_err(|it| format!("without rows, {it}"))?;
        let [found, expected] = [&*self, &new].map(|pipeline| {
            let counts = pipeline.stepper.row_counts().into_iter();
            // These stores have a row for each partition.
            let counts = counts.filter(|(store, _)| !store.contains(".topics"));
            counts.map(|(store, count)| format!("{count} rows in {store}")).collect::<Vec<_>>()
        });
        assert!(!found.is_empty(), "a table has stores");
        Ok(compare("one that never had rows", &found, &expected)?)
    }
}

fn open(stepper: &mut Stepper, log: &Log, topic: &str, partitions: Range<usize>) {
    for index in partitions {
        let partition = PartitionIndex(index as i32);
        stepper.open_partition(&TopicName::new(topic), partition, log.topics[topic].id);
    }
}

fn plan(query: &str, log: &Log) -> Result<Plan, String> {
    log.plan(&format!("CREATE PIPELINE p AS INSERT INTO results {query}"))
}
