//! A compacted topic whose keys are overwritten, deleted, and then left alone. Whoever reads it from the
//! beginning finds the last value of each key and no deleted key, and compaction keeps removing records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use rdkafka::ClientConfig;

use super::sender::Sender;
use super::written::Written;
use super::{Counters, PAUSE, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, Site, Topic};
use crate::harness::load::{self, producer_config};
use crate::harness::reader::{self, Records};
use crate::harness::timeline::Span;
use crate::harness::{Clients, Tested, until};

const CONFIGS: &[&str] = &[
    "cleanup.policy=compact",
    "max.compaction.lag.ms=2000",
    "min.cleanable.dirty.ratio=0.1",
    "delete.retention.ms=8000",
];
/// `delete.retention.ms`: a reader that takes longer may miss a tombstone.
const READ_TIME_MAX: Duration = Duration::from_secs(8);
const READ_INTERVAL: Duration = Duration::from_secs(3);

/// The key of the record at an offset, and whether it is a tombstone. There is only one producer, and it is
/// idempotent, so the offsets are known in advance. Each key is written a few times, and then never again.
fn record_at(offset: i64) -> (i64, bool) {
    (offset / 16 + offset % 3, offset % 5 == 4)
}

#[derive(Default)]
struct Ledger {
    written: Written,
    /// The number of records that the last reader did not find any more.
    removed: BTreeMap<i32, u64>,
    reads: usize,
}

#[derive(Clone)]
struct Table {
    topic: Topic,
    bootstrap: String,
    ledger: Arc<Mutex<Ledger>>,
}

struct Compacted {
    table: Table,
    clients: Clients,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let config = site.add_user(name)?.config(producer_config);
    let topic = site.create_topic(name, CONFIGS, Change::AddPartitions)?;
    let table = Table { topic, bootstrap: site.plain(), ledger: Arc::default() };
    let (written, read) = (table.clone(), table.clone());
    let mut clients = Clients::spawn(move |stop| written.write(&config, stop));
    clients.push(move |stop| {
        while !stop.load(Ordering::Relaxed) {
            sleep(READ_INTERVAL);
            read.read()?;
        }
        Ok(())
    });
    Ok(Box::new(Compacted { table, clients }))
}

impl Table {
    fn write(&self, config: &ClientConfig, stop: &AtomicBool) -> Tested {
        let producer = Sender::new(config)?;
        while !stop.load(Ordering::Relaxed) {
            for partition in 0..self.topic.partitions() {
                let (next, span) = (self.ledger.lock().written.count(partition), Span::begin());
                let (key, is_tombstone) = record_at(next as i64);
                let value = (!is_tombstone).then(|| next.to_string());
                match producer.send(&self.topic.name, partition, &key.to_string(), value.as_deref())
                {
                    Ok(()) => self.ledger.lock().written.add(partition, span.end()),
                    Err(error) if load::is_transient(&error) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            sleep(PAUSE);
        }
        Ok(())
    }

    /// Reads and checks the whole topic.
    fn read(&self) -> Tested {
        let (written, mut records) =
            until("a read is faster than the removal of tombstones", || {
                let begun = Instant::now();
                let written = self.ledger.lock().written.counts();
                let records =
                    reader::read_topic(&self.bootstrap, &self.topic.name, self.topic.partitions())?;
                Ok((begun.elapsed() < READ_TIME_MAX).then_some((written, records)))
            })?;
        self.ledger.lock().written.renumber(&mut records);
        check(&written, &records)?;
        let mut ledger = self.ledger.lock();
        ledger.reads += 1;
        for (partition, records) in (0..).zip(&records) {
            let end = records.last().map_or(0, |it| it.offset as u64 + 1);
            ledger.removed.insert(partition, end - records.len() as u64);
        }
        Ok(())
    }
}

impl Workload for Compacted {
    fn progress(&self) -> Tested<Counters> {
        self.clients.check()?;
        let ledger = self.table.ledger.lock();
        let partitions = self.table.topic.partitions();
        let removed = by_partition("compaction", partitions, &ledger.removed);
        Ok([by_partition("writes", partitions, &ledger.written.counts()), removed].concat())
    }

    fn audit(&self, _: &Site) -> Tested {
        self.table.read()
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.clients]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        self.table.ledger.lock().written.rewind(site, &self.table.topic, restore.instant_ms)?;
        self.table.ledger.lock().removed.clear();
        self.table.read()
    }

    fn finish(self: Box<Self>, _: &Site) -> Tested<String> {
        self.clients.finish()?;
        self.table.read()?;
        let Ledger { written, removed, reads } = &*self.table.ledger.lock();
        let [written, removed] = [&written.counts(), removed].map(|it| it.values().sum::<u64>());
        Ok(format!("{written} records, {removed} removed by compaction, {reads} reads"))
    }
}

/// Checks that the records of each partition give the same table as all that were written up to the last one,
/// and at least those that were acknowledged before the read.
fn check(written: &BTreeMap<i32, u64>, records: &Records) -> Tested {
    for (partition, records) in (0..).zip(records) {
        let mut found = BTreeMap::new();
        let mut end = 0;
        for record in records {
            let (key, is_tombstone) = record_at(record.offset);
            let value = (!is_tombstone).then(|| record.offset.to_string().into_bytes());
            let is_right =
                record.key == Some(key.to_string().into_bytes()) && record.value == value;
            if !is_right || record.offset < end {
                return Err(
                    format!("[{partition}] has a wrong record after {end}: {record:?}").into()
                );
            }
            found.insert(key, value.map(|_| record.offset));
            end = record.offset + 1;
        }
        let end = end.max(written.get(&partition).copied().unwrap_or_default() as i64);
        let version = |offset| (record_at(offset).0, (!record_at(offset).1).then_some(offset));
        for (key, expected) in (0..end).map(version).collect::<BTreeMap<_, _>>() {
            let found = found.get(&key).copied().flatten();
            if found != expected {
                return Err(format!(
                    "[{partition}] key {key} has {found:?} instead of {expected:?}"
                )
                .into());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reader::Record;

    #[test]
    fn check_rejects_a_lost_value_and_a_deleted_key_that_returns() {
        // Key 0 is at 0 and 3, key 1 at 1 and deleted at 4, key 2 at 2 and 5.
        let passes = |offsets: &[i64]| {
            let record = |&offset: &i64| {
                let (key, is_tombstone) = record_at(offset);
                let value = (!is_tombstone).then(|| offset.to_string().into());
                Record { offset, key: Some(key.to_string().into()), value }
            };
            check(&[(0, 6)].into(), &vec![offsets.iter().map(record).collect()]).is_ok()
        };
        assert!(passes(&[0, 1, 2, 3, 4, 5]) && passes(&[3, 4, 5]) && passes(&[3, 5]));
        assert!(!passes(&[4, 5]), "a key is lost");
        assert!(!passes(&[0, 4, 5]), "a key has an old value");
        assert!(!passes(&[1, 3, 5]), "a deleted key is back");
        assert!(!passes(&[2, 3, 4]), "the end is lost");
        assert!(!passes(&[3, 3, 5]), "a record is repeated");
    }
}
