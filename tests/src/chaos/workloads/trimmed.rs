//! A topic whose older half is deleted after each step, so that remote segments expire. All later records
//! stay readable, and a restore brings back those that were deleted after its point.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::sql::write;
use super::written::Written;
use super::{Counters, Restore, Started, Workload, by_partition};
use crate::chaos::operator::retry;
use crate::chaos::site::{Change, Site, Topic};
use crate::harness::load::producer_config;
use crate::harness::reader::{Record, read_topic};
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Clients, Tested, requests};

pub(super) const NAME: &str = "trimmed";

struct Trimmed {
    topic: Topic,
    written: Arc<Mutex<Written>>,
    writer: Clients,
    /// The number of the first record in each partition.
    starts: Mutex<BTreeMap<i32, Timeline<u64>>>,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let config = site.add_user(name)?.config(producer_config);
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    let written = Arc::<Mutex<Written>>::default();
    let input = topic.clone();
    let counts = Arc::clone(&written);
    let writer = Clients::spawn(move |stop| write(&config, &input, &counts, stop));
    Ok(Box::new(Trimmed { topic, written, writer, starts: Mutex::default() }))
}

impl Workload for Trimmed {
    fn progress(&self) -> Tested<Counters> {
        self.writer.check()?;
        Ok(by_partition("writes", self.topic.partitions(), &self.written.lock().counts()))
    }

    fn audit(&self, site: &Site) -> Tested {
        let counts = self.written.lock().counts();
        let mut starts = self.starts.lock();
        for (partition, records) in
            (0..).zip(read_topic(&site.plain(), NAME, self.topic.partitions())?)
        {
            let start = starts.entry(partition).or_default();
            let expected = *start.last()..counts.get(&partition).copied().unwrap_or_default();
            check(partition, &records.iter().map(number).collect::<Tested<Vec<_>>>()?, expected)?;
            if let Some(middle) = records.get(records.len() / 2) {
                let span = Span::begin();
                retry(|| delete_before(site, partition, middle.offset))?;
                start.push(span.end(), number(middle)?);
            }
        }
        Ok(())
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.writer]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        self.written.lock().rewind(site, &self.topic, restore.instant_ms)?;
        let records = read_topic(&site.plain(), NAME, self.topic.partitions())?;
        for (partition, start) in self.starts.get_mut() {
            let first = records.get(*partition as usize).and_then(|it| it.first());
            let first = first.map_or(Ok(0), number)?;
            let found = format!("[{partition}] from record {first} on");
            start.rewind(restore.instant_ms, &found, |it| *it == first)?;
        }
        self.audit(site)
    }

    fn finish(mut self: Box<Self>, site: &Site) -> Tested<String> {
        self.stop(site)?;
        self.audit(site)?;
        let deleted: u64 = self.starts.get_mut().values().map(Timeline::last).sum();
        Ok(format!("{deleted} records deleted"))
    }
}

fn delete_before(site: &Site, partition: i32, offset: i64) -> Tested {
    let mut request = requests::delete_records_request(NAME, offset);
    request.topics[0].partitions[0].partition_index = partition;
    let response = requests::leader(&site.plain(), NAME, partition)?.call(2, &request)?;
    match response.topics[0].partitions[0].error_code {
        0 => Ok(()),
        code => Err(format!("cannot delete [{partition}] before {offset}: error {code}").into()),
    }
}

fn number(record: &Record) -> Tested<u64> {
    let value: Value = serde_json::from_slice(record.value.as_deref().unwrap_or_default())?;
    Ok(value["number"].as_u64().ok_or("a record has no number")?)
}

/// Checks that the numbers are consecutive, and begin with the expected ones.
fn check(partition: i32, numbers: &[u64], expected: Range<u64>) -> Tested {
    let end = expected.end.max(expected.start + numbers.len() as u64);
    if numbers.iter().copied().eq(expected.start..end) {
        return Ok(());
    }
    Err(format!("[{partition}] has {numbers:?} instead of {expected:?}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_rejects_a_lost_record_and_a_deleted_one() {
        let passes = |numbers: &[u64]| check(0, numbers, 2..4).is_ok();
        assert!(passes(&[2, 3]) && passes(&[2, 3, 4]));
        assert!(!passes(&[3, 4]) && !passes(&[2, 4]) && !passes(&[2]), "lost");
        assert!(!passes(&[1, 2, 3]), "deleted");
    }
}
