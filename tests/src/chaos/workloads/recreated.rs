//! A topic that is deleted and created again while an idempotent producer writes to it. The new topic has no
//! record of the old one and no committed offset, and loses none of its own records.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;

use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::sender::Sender;
use super::{Counters, PAUSE, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, Site, Topic};
use crate::harness::load::{self, producer_config};
use crate::harness::reader::reader_config;
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Clients, Tested, members, until};

/// An acknowledged record, with the [generation](Topic::generation) at its request and at its response.
#[derive(Clone, Copy, Debug)]
struct Written {
    number: u64,
    sent_in: u32,
    acknowledged_in: u32,
    span: Span,
}

#[derive(Default)]
struct Ledger {
    /// The number of the next record.
    next: u64,
    written: Vec<Written>,
    counts: BTreeMap<i32, u64>,
    /// The number of failed writes, by error. The producer is replaced after a fatal one, and if it is stuck.
    errors: BTreeMap<String, usize>,
    /// The generation in which the group has last committed an offset.
    committed_in: Timeline<Option<u32>>,
}

struct Recreated {
    topic: Topic,
    ledger: Arc<Mutex<Ledger>>,
    writer: Clients,
    group: ClientConfig,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    let topic = site.create_topic(name, &[], Change::Recreate)?;
    let mut config = user.config(producer_config);
    let ledger = Arc::<Mutex<Ledger>>::default();
    config.set("allow.auto.create.topics", "false");
    let shared = (topic.clone(), Arc::clone(&ledger));
    let writer = Clients::spawn(move |stop| write(&config, &shared.0, &shared.1, stop));
    let group = user.config(|bootstrap| reader_config(bootstrap, name));
    let workload = Recreated { topic, ledger, writer, group };
    workload.commit()?;
    Ok(Box::new(workload))
}

fn write(
    config: &ClientConfig,
    topic: &Topic,
    ledger: &Mutex<Ledger>,
    stop: &AtomicBool,
) -> Tested {
    let create = || Tested::Ok((topic.generation(), Sender::new(config)?));
    let (mut created_in, mut sender) = create()?;
    // The generation of the last success in each partition. Only a deletion since then excuses an error.
    let mut worked_in = vec![created_in; topic.partitions() as usize];
    let first = ledger.lock().next;
    for number in (first..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        ledger.lock().next = number + 1;
        let sent_in = topic.generation();
        let partition = (number % topic.partitions() as u64) as i32;
        // librdkafka ignores the leaders of a new topic whose epochs are lower (librdkafka#4898).
        let is_stuck = || topic.generation() != created_in;
        let value = format!("0 {number}");
        let span = Span::begin();
        let sent = sender.send_unless(&topic.name, partition, "", Some(value.as_bytes()), is_stuck);
        let now = topic.generation();
        let span = span.end();
        match sent {
            Ok(()) => {
                worked_in[partition as usize] = sent_in;
                let mut ledger = ledger.lock();
                ledger.written.push(Written { number, sent_in, acknowledged_in: now, span });
                *ledger.counts.entry(partition).or_default() += 1;
            }
            Err(KafkaError::Canceled) => {
                (created_in, sender) = create()?;
                *ledger.lock().errors.entry("stuck".to_owned()).or_default() += 1;
            }
            Err(error) if now == worked_in[partition as usize] && now.is_multiple_of(2) => {
                return Err(error.into());
            }
            // A new partition accepts only the first sequence, and librdkafka does not start again by itself.
            Err(error) => {
                let fatal = sender.fatal_error();
                if fatal.is_some() {
                    (created_in, sender) = create()?;
                }
                let error = fatal.map_or(error.to_string(), |code| format!("fatal: {code}"));
                *ledger.lock().errors.entry(error).or_default() += 1;
            }
        }
        sleep(PAUSE);
    }
    Ok(())
}

impl Recreated {
    /// The numbers in the topic.
    fn read(&self, site: &Site) -> Tested<BTreeSet<u64>> {
        let names = slice::from_ref(&self.topic.name);
        let found = load::read_all(&site.plain(), names, self.topic.partitions())?;
        Ok(found.values().map(|(_, number)| *number).collect())
    }

    /// Commits an offset, which the next deletion must remove.
    fn commit(&self) -> Tested {
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(&self.topic.name, 0, Offset::Offset(1))?;
        let group: BaseConsumer = self.group.create()?;
        let span = Span::begin();
        until("a commit", || Ok(group.commit(&offsets, CommitMode::Sync).ok()))?;
        self.ledger.lock().committed_in.push(span.end(), Some(self.topic.generation()));
        Ok(())
    }
}

impl Workload for Recreated {
    fn progress(&self) -> Tested<Counters> {
        self.writer.check()?;
        Ok(by_partition("writes", self.topic.partitions(), &self.ledger.lock().counts))
    }

    fn audit(&self, site: &Site) -> Tested {
        let name = &self.topic.name;
        let generation = self.topic.generation();
        let written = self.ledger.lock().written.clone();
        check(&written, generation, &self.read(site)?)?;
        let is_new = *self.ledger.lock().committed_in.last() != Some(generation);
        match members::committed_offset(&site.plain(), name, name)? {
            -1 if is_new => self.commit(),
            1 if !is_new => Ok(()),
            offset => {
                Err(format!("the group has the offset {offset} in generation {generation}").into())
            }
        }
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.writer]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let name = &self.topic.name;
        let generation = self.topic.generation();
        let found = self.read(site)?;
        let instant_ms = restore.instant_ms;
        let mut ledger = self.ledger.lock();
        for record in ledger.written.iter().filter(|it| found.contains(&it.number)) {
            record.span.check(instant_ms, true, record)?;
        }
        ledger.written.retain(|it| it.span.is_before(instant_ms) || found.contains(&it.number));
        check(&ledger.written, generation, &found)?;
        let offset = members::committed_offset(&site.plain(), name, name)?;
        let found = format!("the offset {offset} in generation {generation}");
        ledger
            .committed_in
            .rewind(instant_ms, &found, |it| (*it == Some(generation)) == (offset == 1))?;
        Ok(())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        self.audit(site)?;
        self.writer.finish()?;
        let ledger = self.ledger.lock();
        let times = self.topic.generation() / 2;
        let records = ledger.written.len();
        let errors = &ledger.errors;
        Ok(format!("{records} records, {times} deletions, errors: {errors:?}"))
    }
}

/// Checks the numbers in the topic. A record that was sent during a deletion may or may not be there.
fn check(written: &[Written], generation: u32, found: &BTreeSet<u64>) -> Tested {
    for record in written {
        let is_there = found.contains(&record.number);
        if is_there && record.acknowledged_in + 1 < generation {
            return Err(format!("generation {generation} has the deleted record {record:?}").into());
        }
        if !is_there && record.sent_in == generation {
            return Err(format!("an acknowledged record is lost: {record:?}").into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_rejects_a_record_of_the_deleted_topic_and_a_lost_one() {
        let written = [(0, 0, 0), (1, 0, 1), (2, 2, 2)];
        let written = written.map(|(number, sent_in, acknowledged_in)| Written {
            number,
            sent_in,
            acknowledged_in,
            span: Span::PAST,
        });
        let passes = |found: &[u64]| check(&written, 2, &found.iter().copied().collect()).is_ok();
        assert!(passes(&[2]) && passes(&[1, 2]));
        assert!(!passes(&[0, 2]));
        assert!(!passes(&[1]));
    }
}
