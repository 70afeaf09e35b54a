//! The pipelines of [`numbers`](crate::numbers), which the nodes run: a count, a window behind `group_by`, a
//! window in event time behind a table that is read first, a join of two topics that are placed
//! independently, and two filters whose input gets more partitions. Every result equals that of a plain loop
//! over the inputs, and exists exactly once; those of one filter at least once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_streams::PipelineReport;

use super::producers::{PRODUCERS, Producers};
use super::{Counters, Restore, Started, Workload, by_partition};
use crate::chaos::site::{COMMAND_DEADLINE, Change, PARTITIONS, Site, Topic};
use crate::harness::load::{Acknowledged, producer_config};
use crate::harness::reader::{Reader, Record, reader_config};
use crate::harness::{Clients, Tested, eventually, process};
use crate::numbers::event_time::{self, EVENT_TIME, SUMS, WEIGHTS};
use crate::numbers::parts::{self, EVEN, EVEN_AT_LEAST_ONCE, FILTER, GROWING, JOIN, OTHERS, PAIRS};
use crate::numbers::{COUNTED, COUNTS, NUMBERS, PER_SECOND, Part, SECONDS, audit};

pub(super) const PREFIXES: &[&str] =
    &["pipeline", NUMBERS, COUNTS, SECONDS, FILTER, JOIN, EVENT_TIME];
/// How many of the newest outputs of a partition are searched for progress.
const RECENT: usize = 200;
/// A record that was acknowledged this soon after its timestamp, far within the grace, must not be late.
const IN_TIME_MS: i64 = 2_000;

struct Pipelines {
    numbers: Producers,
    others: Producers,
    growing: Producers,
    counts: Reader,
    windows: Reader,
    sums: Reader,
    even: Reader,
    even_at_least_once: Reader,
    pairs: Reader,
}

pub(super) fn start(site: &Site, _: &str) -> Started {
    let user = site.add_user(NUMBERS)?;
    // The join has created this topic before a user could. Without the setting, it is as if a user had.
    site.run(&format!("config alter topic {OTHERS} --delete placement.follows"))?;
    let mut produce = site.command(&format!("produce {WEIGHTS} --key-separator ,"));
    process::succeed(&mut produce, event_time::rows().as_bytes(), COMMAND_DEADLINE)?;
    let config = user.config(|bootstrap| reader_config(bootstrap, "numbers-reader"));
    let read = |name| Reader::start(&config, name, Arc::new(PARTITIONS.into()));
    let write = |name| {
        let topic = Topic::new(name, &[], Change::AddPartitions);
        Producers::start(&user.config(producer_config), topic, site.plain())
    };
    // The operator only moves the other inputs: more partitions would separate keys from their state.
    let growing = write(GROWING)?;
    site.add_topic(&growing.topic);
    Ok(Box::new(Pipelines {
        counts: read(COUNTED),
        windows: read(PER_SECOND),
        sums: read(SUMS),
        even: read(EVEN),
        even_at_least_once: read(EVEN_AT_LEAST_ONCE),
        pairs: read(PAIRS),
        numbers: write(NUMBERS)?,
        others: write(OTHERS)?,
        growing,
    }))
}

impl Workload for Pipelines {
    fn progress(&self) -> Tested<Counters> {
        // The key of a count ends with the partition of its task.
        let count = |record: &Record| {
            let (key, count) = audit::parse_count(record.key.as_deref(), record.value.as_deref())?;
            Ok((key.rsplit('/').next().unwrap_or_default().parse()?, count as u64))
        };
        let number = |record: &Record| {
            let part = record.value.as_deref().and_then(Part::parse).ok_or("not a part")?;
            Ok((part.partition, part.number))
        };
        let writes = |input: &Producers| -> Tested<Counters> {
            let named = |(what, count)| (format!("{} {what}", input.topic.name), count);
            Ok(input.progress()?.into_iter().map(named).collect())
        };
        let growing = self.growing.topic.partitions();
        Ok([
            writes(&self.numbers)?,
            writes(&self.others)?,
            writes(&self.growing)?,
            by_task("counts", PARTITIONS, &self.counts, count)?,
            by_task("filter", growing, &self.even, number)?,
            by_task("filter at least once", growing, &self.even_at_least_once, number)?,
            by_task("join", PARTITIONS, &self.pairs, number)?,
            by_key("windows of producer", PRODUCERS, &self.windows)?,
            by_key("windows in event time of key", event_time::KEYS, &self.sums)?,
        ]
        .concat())
    }

    fn audit(&self, site: &Site) -> Tested {
        self.numbers.audit(site)?;
        self.others.audit(site)?;
        self.growing.audit(site)?;
        audit::read_counts(&site.plain())?;
        audit::read_windows(&site.plain())?;
        event_time::audit(&site.plain())?;
        parts::audit(&site.plain(), self.growing.topic.partitions())
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        let inputs = [&mut self.numbers, &mut self.others, &mut self.growing];
        let outputs = [
            &mut self.counts,
            &mut self.windows,
            &mut self.sums,
            &mut self.even,
            &mut self.even_at_least_once,
            &mut self.pairs,
        ];
        let inputs = inputs.into_iter().map(|input| &mut input.load.clients);
        inputs.chain(outputs.into_iter().map(|output| &mut output.client)).collect()
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        for input in [&self.numbers, &self.others, &self.growing] {
            input.rewind_to(restore.instant_ms)?;
        }
        // The audits compare the outputs with the inputs that the cluster has.
        audit::await_counts(&site.plain())?;
        self.audit(site)
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        let bootstrap = site.plain();
        let growing = self.growing.topic.partitions();
        let (records, ..) = (self.numbers.stop()?, self.others.stop()?, self.growing.stop()?);
        audit::await_counts(&bootstrap)?;
        let even = parts::await_complete(&bootstrap, EVEN, growing)?;
        parts::await_complete(&bootstrap, EVEN_AT_LEAST_ONCE, growing)?;
        let pairs = parts::await_complete(&bootstrap, PAIRS, growing)?;
        site.run(&format!("pipeline finish {EVENT_TIME} --admin {}", site.admin()?))?;
        let in_event_time = event_time::await_complete(&bootstrap)?;
        await_no_lag(site, NUMBERS)?;
        audit::await_windows(&bootstrap)?;
        let late = audit::read_late(&bootstrap)?;
        check_late(&late, &records)?;
        let records = records.len();
        let windows = self.windows.counts()?.values().sum::<u64>();
        let late = late.len();
        Ok(format!(
            "{records} counted, {even} filtered from {growing} partitions, {pairs} joined, {windows} \
             windows, {late} late; in event time {in_event_time}"
        ))
    }
}

/// Waits until a pipeline whose outputs have no counter has processed all its input.
fn await_no_lag(site: &Site, pipeline: &str) -> Tested {
    let describe = format!("pipeline describe {pipeline} --json --admin {}", site.admin()?);
    eventually(&format!("{pipeline} has no lag"), || {
        let report: PipelineReport = serde_json::from_str(&site.run(&describe)?)?;
        Ok(report.status.tasks.iter().all(|task| task.lag == 0 && !task.is_lag_unknown))
    })
}

/// For each task, the highest value in the newest outputs. `parse` returns the task and the value of one.
fn by_task(
    what: &str,
    tasks: i32,
    outputs: &Reader,
    parse: impl Fn(&Record) -> Tested<(i32, u64)>,
) -> Tested<Counters> {
    let mut values = BTreeMap::new();
    for record in outputs.records()?.iter().flat_map(|it| it.iter().rev().take(RECENT)) {
        let (task, value) = parse(record)?;
        let highest: &mut u64 = values.entry(task).or_default();
        *highest = value.max(*highest);
    }
    Ok(by_partition(what, tasks, &values))
}

/// The number of windows of each key, which is a number below `keys`. They may belong to different tasks.
fn by_key(what: &str, keys: u32, windows: &Reader) -> Tested<Counters> {
    let records = windows.records()?;
    let count = |number: u32| {
        let key = Some(number.to_string().into_bytes());
        let count = records.iter().flatten().filter(|record| record.key == key).count();
        (format!("{what} {number}"), count as u64)
    };
    Ok((0..keys).map(count).collect())
}

/// Checks that only delayed records were late. Otherwise a stalled task was taken for an idle one.
fn check_late(late: &[audit::Made], acknowledged: &[Acknowledged]) -> Tested {
    let delayed = acknowledged.iter().filter(|record| record.delay_ms > IN_TIME_MS);
    let delayed: BTreeSet<_> = delayed.map(|record| (record.producer, record.number)).collect();
    let in_time = late.iter().filter(|it| !delayed.contains(&(it.producer, it.number)));
    match in_time.collect::<Vec<_>>()[..] {
        [] => Ok(()),
        ref all @ [first, ..] => {
            Err(format!("{} records were written in time, but are late: {first:?}", all.len())
                .into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_delayed_record_may_be_late() {
        let late = [audit::Made { producer: 1, number: 2, timestamp: 0 }];
        for (delay_ms, is_right) in [(IN_TIME_MS, false), (IN_TIME_MS + 1, true)] {
            let record = Acknowledged {
                topic: 0,
                partition: 0,
                offset: 0,
                producer: 1,
                number: 2,
                delay_ms,
                sent_ms: 0,
            };
            assert_eq!(check_late(&late, &[record]).is_ok(), is_right);
        }
    }
}
