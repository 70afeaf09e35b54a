//! A SQL pipeline with a many-to-many join and a correlated subquery, over a table whose rows are updated and
//! deleted. Whenever the writer pauses, the result becomes what a loop over the current rows gives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;

use parking_lot::Mutex;
use rdkafka::ClientConfig;
use serde::{Deserialize, Serialize};

use super::sender::Sender;
use super::sql::any_node;
use super::written::{Counts, Written};
use super::{Counters, PAUSE, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, PARTITIONS, Site, Topic};
use crate::harness::load::{self, producer_config};
use crate::harness::reader::{Reader, Records, reader_config};
use crate::harness::timeline::Span;
use crate::harness::{Clients, Tested, eventually};

pub(super) const NAME: &str = "tables";
const STATEMENT: &str = "CREATE PIPELINE tables_join AS INSERT INTO tables_totals \
    SELECT a.part, max(a.number) AS newest, sum(b.number) AS sum \
    FROM TABLE(tables) a JOIN TABLE(tables) b ON a.number % 3 = b.number % 3 \
    WHERE a.number >= (SELECT avg(c.number) FROM TABLE(tables) c WHERE c.part = a.part) GROUP BY a.part";

/// The number of keys in each partition. They are written in turn.
const KEYS: u64 = 5;

#[derive(Serialize)]
struct Row {
    part: i32,
    number: u64,
}

#[derive(Deserialize, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Total {
    part: i32,
    newest: u64,
    sum: u64,
}

struct Tables {
    topic: Topic,
    /// The writer pauses while this is locked.
    written: Arc<Mutex<Written>>,
    writer: Clients,
    totals: Reader,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} create --topic {name}*"))?;
    site.run(&format!("acl allow User:{name} alter-configs,delete --group {name}*"))?;
    let topic = site.create_topic(name, &["cleanup.policy=compact"], Change::AddPartitions)?;
    any_node(site, name)?.run(STATEMENT)?;
    let config = user.config(|bootstrap| reader_config(bootstrap, "tables-reader"));
    let totals = Reader::start(&config, "tables_totals", Arc::new(PARTITIONS.into()));
    let written = Arc::<Mutex<Written>>::default();
    let config = user.config(producer_config);
    let input = topic.clone();
    let counts = written.clone();
    let writer = Clients::spawn(move |stop| write(&config, &input, &counts, stop));
    Ok(Box::new(Tables { topic, written, writer, totals }))
}

/// The record with this number in a partition. `None` is a tombstone.
fn row(part: i32, number: u64) -> Option<Row> {
    (number % 7 != 6).then_some(Row { part, number })
}

fn write(
    config: &ClientConfig,
    topic: &Topic,
    written: &Mutex<Written>,
    stop: &AtomicBool,
) -> Tested {
    let producer = Sender::new(config)?;
    while !stop.load(Ordering::Relaxed) {
        for part in 0..topic.partitions() {
            let mut written = written.lock();
            let number = written.count(part);
            let span = Span::begin();
            let key = format!("{part}-{}", number % KEYS);
            let value = row(part, number).as_ref().map(serde_json::to_string).transpose()?;
            match producer.send(&topic.name, part, &key, value.as_deref()) {
                Ok(()) => written.add(part, span.end()),
                Err(error) if load::is_transient(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        sleep(2 * PAUSE);
    }
    Ok(())
}

impl Workload for Tables {
    fn progress(&self) -> Tested<Counters> {
        self.writer.check()?;
        let mut counts = Counts::new();
        for value in self.totals.records()?.iter().flatten().flat_map(|it| &it.value) {
            let Total { part, newest, .. } = serde_json::from_slice(value)?;
            let count = counts.entry(part).or_default();
            *count = (*count).max(newest + 1);
        }
        Ok(by_partition("totals", self.topic.partitions(), &counts))
    }

    fn audit(&self, _: &Site) -> Tested {
        await_totals(&self.totals, &self.written.lock())
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.writer, &mut self.totals.client]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let mut written = self.written.lock();
        written.rewind(site, &self.topic, restore.instant_ms)?;
        // New rows would soon replace a wrong one, so the totals are checked before the writer starts.
        self.totals.client.start();
        await_totals(&self.totals, &written)
    }

    fn finish(self: Box<Self>, _: &Site) -> Tested<String> {
        self.writer.finish()?;
        let written = self.written.lock();
        await_totals(&self.totals, &written)?;
        Ok(format!("{} changes joined", written.counts().values().sum::<u64>()))
    }
}

fn await_totals(totals: &Reader, written: &Written) -> Tested {
    let written = &written.counts();
    let is_complete = || Ok(check(&*totals.records()?, written).is_ok());
    eventually("the totals are complete", is_complete)
        .or_else(|timeout| check(&*totals.records()?, written).and(Err(timeout)))
}

/// Checks that the newest records are the result of [`STATEMENT`].
fn check(records: &Records, written: &Counts) -> Tested {
    let numbers = |part: &i32| {
        let recent = written[part].saturating_sub(KEYS)..written[part];
        recent.filter(|number| row(*part, *number).is_some()).collect::<Vec<_>>()
    };
    let all: Vec<_> = written.keys().flat_map(numbers).collect();
    let total = |part: &i32| {
        let own = numbers(part);
        let high = own.iter().filter(|a| **a * own.len() as u64 >= own.iter().sum::<u64>());
        let sum = high.flat_map(|a| all.iter().filter(move |b| *a % 3 == **b % 3)).sum();
        Some(Total { part: *part, newest: *own.last()?, sum })
    };
    let expected: Vec<_> = written.keys().filter_map(total).collect();
    let newest: BTreeMap<_, _> = records.iter().flatten().map(|it| (&it.key, &it.value)).collect();
    let found = newest.into_values().flatten().map(|value| serde_json::from_slice(value));
    let mut found = found.collect::<Result<Vec<Total>, _>>()?;
    found.sort_unstable();
    (found == expected).then_some(()).ok_or_else(|| format!("{found:?} is not {expected:?}").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reader::Record;

    #[test]
    fn check_rejects_a_deleted_row_and_a_lost_pair() {
        // The rows are 2 to 5, and 1 is deleted. So the pairs are (4, 4), (5, 2) and (5, 5).
        let passes = |sum: u64| {
            let value = Some(format!(r#"{{"part":0,"newest":5,"sum":{sum}}}"#).into());
            check(&vec![vec![Record { offset: 0, key: None, value }]], &[(0, 7)].into()).is_ok()
        };
        assert_eq!([11, 12, 9].map(passes), [true, false, false]);
    }
}
