//! The pipelines of [`numbers`](crate::numbers), which the nodes run: a count, a window behind `group_by`, a
//! filter, and a join of two topics that are placed independently. Every result exists exactly once, and
//! equals that of a plain loop over the inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::producers::Producers;
use super::{Counters, Started, Workload, by_partition};
use crate::harness::Tested;
use crate::harness::load::{Acknowledged, producer_config};
use crate::harness::reader::{Reader, Record, reader_config};
use crate::numbers::parts::{self, EVEN, FILTER, JOIN, OTHERS, PAIRS};
use crate::numbers::{COUNTED, COUNTS, NUMBERS, PER_SECOND, Part, SECONDS, audit};
use crate::torment::site::{Change, PARTITIONS, Site, Topic};

pub(super) const PREFIXES: &[&str] = &["pipeline", NUMBERS, COUNTS, SECONDS, FILTER, JOIN];
/// How many of the newest outputs of a partition are searched for progress.
const RECENT: usize = 200;
/// A record that was acknowledged this soon after its timestamp, far within the grace, must not be late.
const IN_TIME_MS: i64 = 2_000;

struct Pipelines {
    numbers: Producers,
    others: Producers,
    counts: Reader,
    windows: Reader,
    even: Reader,
    pairs: Reader,
}

pub(super) fn start(site: &Site, _: &str) -> Started {
    let user = site.add_user(NUMBERS)?;
    // The join has created this topic before a user could. Without the setting, it is as if a user had.
    site.run(&format!("config alter topic {OTHERS} --delete placement.follows"))?;
    let config = user.config(|bootstrap| reader_config(bootstrap, "numbers-reader"));
    let read = |name| Reader::start(&config, name, Arc::new(PARTITIONS.into()));
    // The operator only moves these topics: more partitions would separate keys from their state.
    let write = |name| {
        let topic = Topic::new(name, &[], Change::AddPartitions);
        Producers::start(&user.config(producer_config), topic, site.plain())
    };
    Ok(Box::new(Pipelines {
        counts: read(COUNTED)?,
        windows: read(PER_SECOND)?,
        even: read(EVEN)?,
        pairs: read(PAIRS)?,
        numbers: write(NUMBERS)?,
        others: write(OTHERS)?,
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
        let others = self.others.progress()?.into_iter();
        Ok([
            self.numbers.progress()?,
            others.map(|(what, count)| (format!("other {what}"), count)).collect(),
            by_task("counts", &self.counts, count)?,
            by_task("filter", &self.even, number)?,
            by_task("join", &self.pairs, number)?,
            windows_by_key(&self.windows)?,
        ]
        .concat())
    }

    fn audit(&self, site: &Site) -> Tested {
        self.numbers.audit(site)?;
        self.others.audit(site)?;
        audit::read_counts(&site.plain())?;
        audit::read_windows(&site.plain())?;
        parts::audit(&site.plain())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        let bootstrap = site.plain();
        let (records, _) = (self.numbers.stop()?, self.others.stop()?);
        audit::await_counts(&bootstrap)?;
        let even = parts::await_complete(&bootstrap, EVEN)?;
        let pairs = parts::await_complete(&bootstrap, PAIRS)?;
        audit::await_windows(&bootstrap)?;
        let late = audit::read_late(&bootstrap)?;
        check_late(&late, &records)?;
        let (records, windows) = (records.len(), self.windows.counts()?.values().sum::<u64>());
        let late = late.len();
        Ok(format!(
            "{records} counted, {even} filtered, {pairs} joined, {windows} windows, {late} late"
        ))
    }
}

/// For each task, the highest value in the newest outputs. `parse` returns the task and the value of one.
fn by_task(
    what: &str,
    outputs: &Reader,
    parse: impl Fn(&Record) -> Tested<(i32, u64)>,
) -> Tested<Counters> {
    let mut values = BTreeMap::new();
    for record in outputs.records()?.iter().flat_map(|it| it.iter().rev().take(RECENT)) {
        let (task, value) = parse(record)?;
        let highest: &mut u64 = values.entry(task).or_default();
        *highest = value.max(*highest);
    }
    Ok(by_partition(what, PARTITIONS, &values))
}

/// The number of windows of each producer. Their keys may belong to different tasks.
fn windows_by_key(windows: &Reader) -> Tested<Counters> {
    let records = windows.records()?;
    let count = |producer: u32| {
        let key = Some(producer.to_string().into_bytes());
        let count = records.iter().flatten().filter(|record| record.key == key).count();
        (format!("windows of producer {producer}"), count as u64)
    };
    Ok((0..super::producers::PRODUCERS).map(count).collect())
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
            };
            assert_eq!(check_late(&late, &[record]).is_ok(), is_right);
        }
    }
}
