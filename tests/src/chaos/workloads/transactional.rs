//! A transactional producer and a `read_committed` consumer. Each transaction writes its number to every
//! partition, and as the offset of a group. The consumer sees a committed one exactly once in each partition
//! and in order, an aborted one nowhere, and one with an unknown outcome everywhere or nowhere.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::events::Events;
use super::{Counters, PAUSE, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, Site, Topic, User};
use crate::harness::load::{self, producer_config};
use crate::harness::reader::{self, Reader, Records, reader_config};
use crate::harness::timeline::Span;
use crate::harness::{Clients, Tested, eventually, members};

const ABORT_EVERY: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(10);

type Client = ThreadedProducer<DefaultProducerContext>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// No commit was requested, or not yet.
    Aborted,
    /// A commit was requested, but not confirmed.
    Unknown,
    Committed,
}

#[derive(Clone, Copy, Debug)]
struct Transaction {
    partitions: i32,
    outcome: Outcome,
    /// The request to commit it.
    commit: Option<Span>,
}

#[derive(Default)]
struct History {
    /// By number.
    transactions: Vec<Transaction>,
    /// How often the producer was replaced after an error.
    restarts: usize,
    errors: Events,
}

struct Transactions {
    topic: Topic,
    history: Arc<Mutex<History>>,
    writer: Clients,
    reader: Reader,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    let config = user.config(|bootstrap| reader_config(bootstrap, name));
    let reader = Reader::start(&config, name, Arc::clone(&topic.partitions));
    let history = Arc::<Mutex<History>>::default();
    let writer =
        Writer { user, group: config, topic: topic.clone(), history: Arc::clone(&history) };
    Ok(Box::new(Transactions {
        topic,
        history,
        writer: Clients::spawn(move |stop| writer.run(stop)),
        reader,
    }))
}

struct Writer {
    user: User,
    /// The settings of a consumer that only names the group of the offsets.
    group: ClientConfig,
    topic: Topic,
    history: Arc<Mutex<History>>,
}

impl Writer {
    /// As applications do, it replaces its producer after an error. The new one ends the open transaction.
    fn run(&self, stop: &AtomicBool) -> Tested {
        let group: BaseConsumer = self.group.create()?;
        let mut config = self.user.config(producer_config);
        let timeout_ms = TIMEOUT.as_millis().to_string();
        config.set("transactional.id", &self.user.name);
        config.set("transaction.timeout.ms", &timeout_ms).set("message.timeout.ms", timeout_ms);
        // Otherwise `send_offsets_to_transaction` can hang after a quick restart of all nodes,
        // despite its timeout. These are librdkafka's bugs 5456 and 5511.
        config.set("metadata.recovery.strategy", "none");
        while !stop.load(Ordering::Relaxed) {
            let client: Client = config.create()?;
            let mut result = client.init_transactions(TIMEOUT);
            while result.is_ok() && !stop.load(Ordering::Relaxed) {
                result = self.transact(&client, &group);
                sleep(PAUSE);
            }
            if let Err(error) = result {
                let mut history = self.history.lock();
                history.restarts += 1;
                let transactions = history.transactions.len();
                history.errors.note(format!("after {transactions} transactions: {error}"));
            }
        }
        Ok(())
    }

    fn transact(&self, client: &Client, group: &BaseConsumer) -> KafkaResult<()> {
        let name = &self.topic.name;
        let partitions = self.topic.partitions();
        let number = self.history.lock().transactions.len();
        self.history.lock().transactions.push(Transaction {
            partitions,
            outcome: Outcome::Aborted,
            commit: None,
        });
        let set = |outcome, commit| {
            self.history.lock().transactions[number] = Transaction { partitions, outcome, commit };
        };
        client.begin_transaction()?;
        let value = number.to_string();
        for partition in 0..partitions {
            let record = BaseRecord::<str, str>::to(name).partition(partition).payload(&value);
            match client.send(record) {
                Err((error, _)) if load::is_transient(&error) => {
                    return client.abort_transaction(TIMEOUT);
                }
                sent => sent.map_err(|(error, _)| error)?,
            }
        }
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(name, 0, Offset::Offset(number as i64))?;
        let group = group.group_metadata().ok_or(KafkaError::Canceled)?;
        client.send_offsets_to_transaction(&offsets, &group, TIMEOUT)?;
        // An abort would otherwise discard the records before they are written.
        client.flush(TIMEOUT)?;
        if number % ABORT_EVERY == 1 {
            return client.abort_transaction(TIMEOUT);
        }
        let span = Span::begin();
        set(Outcome::Unknown, Some(span));
        client.commit_transaction(TIMEOUT).map(|()| set(Outcome::Committed, Some(span.end())))
    }
}

impl History {
    fn count(&self, outcome: Outcome) -> usize {
        self.transactions.iter().filter(|it| it.outcome == outcome).count()
    }
}

impl Workload for Transactions {
    fn progress(&self) -> Tested<Counters> {
        self.writer.check()?;
        let mut counters = by_partition("reads", self.topic.partitions(), &self.reader.counts()?);
        counters.push(("commits".to_owned(), self.history.lock().count(Outcome::Committed) as u64));
        Ok(counters)
    }

    fn audit(&self, site: &Site) -> Tested {
        let read = numbers(&*self.reader.records()?)?;
        let offset = members::committed_offset(&site.plain(), &self.topic.name, &self.topic.name)?;
        check(&self.history.lock().transactions, &read, offset).map(drop)
    }

    fn recent_events(&self) -> Vec<String> {
        self.history.lock().errors.lines()
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.writer, &mut self.reader.client]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let name = &self.topic.name;
        let read = numbers(&reader::read_topic(&site.plain(), name, self.topic.partitions())?)?;
        let offset = members::committed_offset(&site.plain(), name, name)?;
        rewind(&mut self.history.lock().transactions, &read, offset, restore.instant_ms)
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        self.writer.finish()?;
        let history = self.history.lock();
        let name = &self.topic.name;
        let mut offset = -1;
        eventually("the consumer and the group have all committed transactions", || {
            offset = members::committed_offset(&site.plain(), name, name)?;
            check(&history.transactions, &numbers(&*self.reader.records()?)?, offset)
        })?;
        let again = reader::read_topic(&site.plain(), name, self.topic.partitions())?;
        if !check(&history.transactions, &numbers(&again)?, offset)? {
            return Err("a new consumer misses committed transactions".into());
        }
        let [committed, aborted, unknown] =
            [Outcome::Committed, Outcome::Aborted, Outcome::Unknown].map(|it| history.count(it));
        let restarts = history.restarts;
        Ok(format!(
            "{committed} committed, {aborted} aborted, {unknown} unknown, {restarts} restarts"
        ))
    }
}

/// The numbers of the transactions in each partition.
fn numbers(records: &Records) -> Tested<Vec<Vec<usize>>> {
    let number = |record: &reader::Record| -> Tested<usize> {
        Ok(std::str::from_utf8(record.value.as_deref().unwrap_or_default())?.parse()?)
    };
    records.iter().map(|records| records.iter().map(number).collect()).collect()
}

/// Checks what a consumer has read, and the offset of the group. Returns whether both have reached the last
/// committed transaction.
fn check(transactions: &[Transaction], read: &[Vec<usize>], offset: i64) -> Tested<bool> {
    let offset = usize::try_from(offset).ok();
    let mut committed: BTreeSet<usize> = read.iter().flatten().copied().chain(offset).collect();
    let is_aborted =
        |at: &&usize| transactions.get(**at).is_none_or(|it| it.outcome == Outcome::Aborted);
    if let Some(number) = committed.iter().find(is_aborted) {
        return Err(format!("transaction {number} is visible, but was not committed").into());
    }
    committed.extend(
        (0..transactions.len()).filter(|at| transactions[*at].outcome == Outcome::Committed),
    );
    let mut is_complete = offset == committed.last().copied();
    for (partition, read) in (0..).zip(read) {
        let mut expected = committed.iter().filter(|at| partition < transactions[**at].partitions);
        for number in read {
            let next = expected.next();
            if next != Some(number) {
                return Err(
                    format!("[{partition}] has transaction {number} instead of {next:?}").into()
                );
            }
        }
        is_complete &= expected.next().is_none();
    }
    Ok(is_complete)
}

/// Checks what a restore has kept. It has ended all transactions, so no outcome is unknown any more.
fn rewind(
    transactions: &mut [Transaction],
    read: &[Vec<usize>],
    offset: i64,
    instant_ms: i64,
) -> Tested {
    let visible: BTreeSet<usize> = read.iter().flatten().copied().collect();
    for (number, transaction) in transactions.iter_mut().enumerate() {
        let Some(commit) = transaction.commit else { continue };
        let is_visible = visible.contains(&number);
        commit.check(instant_ms, is_visible, &format!("transaction {number} ({commit:?})"))?;
        transaction.outcome = if is_visible { Outcome::Committed } else { Outcome::Aborted };
        transaction.commit = is_visible.then_some(Span::PAST);
    }
    if check(transactions, read, offset)? {
        return Ok(());
    }
    let ends: Vec<_> = read.iter().map(|numbers| numbers.last()).collect();
    Err(format!("the partitions end with the transactions {ends:?}, and the group with {offset}")
        .into())
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Aborted, Committed, Unknown};
    use super::*;
    use crate::harness::timeline::sent_at;

    #[test]
    fn check_rejects_aborted_partial_repeated_and_lost_transactions() {
        let history = [Committed, Aborted, Unknown, Committed];
        let history = history.map(|outcome| Transaction { partitions: 2, outcome, commit: None });
        let run =
            |a: &[usize], b: &[usize], offset| check(&history, &[a.into(), b.into()], offset).ok();
        assert_eq!(run(&[0, 3], &[0, 3], 3), Some(true));
        assert_eq!(run(&[0, 2, 3], &[0, 2, 3], 3), Some(true));
        assert_eq!(run(&[0, 3], &[0], 3), Some(false), "the last one is missing");
        assert_eq!(run(&[0, 3], &[0, 3], 0), Some(false), "the offset is behind");
        assert_eq!(run(&[0, 1, 3], &[0, 1, 3], 3), None, "aborted");
        assert_eq!(run(&[0], &[0], 1), None, "the offset of an aborted one");
        assert_eq!(run(&[0, 2, 3], &[0, 3], 3), None, "partial");
        assert_eq!(run(&[0, 0, 3], &[0, 3], 3), None, "repeated");
        assert_eq!(run(&[3], &[3], 3), None, "lost");
    }

    #[test]
    fn restore_must_keep_whole_transactions_up_to_the_instant() {
        let passes = |a: &[usize], b: &[usize], offset| {
            let mut history = [10, 20, 30].map(|sent_ms| Transaction {
                partitions: 2,
                outcome: Committed,
                commit: Some(sent_at(sent_ms)),
            });
            rewind(&mut history, &[a.into(), b.into()], offset, 22).is_ok()
        };
        assert!(passes(&[0], &[0], 0) && passes(&[0, 1], &[0, 1], 1));
        assert!(!passes(&[], &[], -1), "lost");
        assert!(!passes(&[0, 1, 2], &[0, 1, 2], 2), "later");
        assert!(!passes(&[0, 1], &[0], 1), "partial");
        assert!(!passes(&[0, 1], &[0, 1], 0) && !passes(&[0], &[0], 1), "the offset differs");
    }
}
