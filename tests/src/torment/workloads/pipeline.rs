//! The stateful pipelines of [`numbers`](crate::numbers), which the nodes run. Every record is counted
//! exactly once, and is in exactly one window.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::producers::Producers;
use super::{Counters, Started, Workload, by_partition};
use crate::harness::Tested;
use crate::harness::load::producer_config;
use crate::harness::reader::{Reader, reader_config};
use crate::numbers::{COUNTED, COUNTS, NUMBERS, PER_SECOND, SECONDS, audit};
use crate::torment::site::{Change, PARTITIONS, Site, Topic};

pub(super) const PREFIXES: &[&str] = &["pipeline", NUMBERS, COUNTS, SECONDS];
/// How many of the newest outputs of a partition are searched for progress.
const RECENT: usize = 200;

struct Pipelines {
    input: Producers,
    counts: Reader,
    windows: Reader,
}

pub(super) fn start(site: &Site, _: &str) -> Started {
    let user = site.add_user(NUMBERS)?;
    // The pipelines create their topics, and the operator does not know them.
    let topic = Topic::new(NUMBERS, &[], Change::AddPartitions);
    let config = user.config(|bootstrap| reader_config(bootstrap, "numbers-reader"));
    let read = |name| Reader::start(&config, name, Arc::clone(&topic.partitions));
    let (counts, windows) = (read(COUNTED)?, read(PER_SECOND)?);
    let input = Producers::start(&user.config(producer_config), topic, site.plain())?;
    Ok(Box::new(Pipelines { input, counts, windows }))
}

impl Workload for Pipelines {
    fn progress(&self) -> Tested<Counters> {
        // The key of a count ends with the partition of its task.
        let mut counts = BTreeMap::new();
        for record in self.counts.records()?.iter().flat_map(|it| it.iter().rev().take(RECENT)) {
            let (key, count) = audit::parse_count(record.key.as_deref(), record.value.as_deref())?;
            let task = key.rsplit('/').next().unwrap_or_default().parse()?;
            let highest: &mut u64 = counts.entry(task).or_default();
            *highest = (count as u64).max(*highest);
        }
        let windows = vec![("windows".to_owned(), self.windows.counts()?.values().sum())];
        Ok([self.input.progress()?, by_partition("counts", PARTITIONS, &counts), windows].concat())
    }

    fn audit(&self, site: &Site) -> Tested {
        self.input.audit(site)?;
        audit::read_counts(&site.plain()).map(drop)
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        let records = self.input.stop()?.len();
        audit::await_counts(&site.plain())?;
        audit::await_windows(&site.plain())?;
        let windows: u64 = self.windows.counts()?.values().sum();
        Ok(format!("{records} records counted, {windows} windows"))
    }
}
