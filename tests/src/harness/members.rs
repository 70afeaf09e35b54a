//! A consumer group that keeps reading and committing while the broker is killed, and a record of every
//! acknowledged commit.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use super::timeline::Span;
use super::{Clients, Failed, Tested, requests};

/// The session timeout.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// How many records a member reads between two commits.
const RECORDS_PER_COMMIT: usize = 40;
/// A broker's response while it loads a group.
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const NOT_COORDINATOR: i16 = 16;

/// A partition, by the index of its topic.
type Place = (usize, i32);

/// What all members have read and committed.
#[derive(Debug, Default)]
struct Ledger {
    /// The highest acknowledged commit of each partition.
    committed: BTreeMap<Place, i64>,
    commits: usize,
    /// Every offset that was sent in a commit.
    sent: Vec<(Place, i64, Span)>,
    /// Every record that was read.
    read: HashSet<(usize, i32, i64)>,
}

/// Counts the rebalances that a member has seen.
#[derive(Default)]
struct Quiet(AtomicUsize);

impl ClientContext for Quiet {
    // These tests kill brokers on purpose, so the clients need not log it.
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, _: KafkaError, _: &str) {}
}

impl ConsumerContext for Quiet {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, _: &Rebalance<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The rebalance protocol of a group.
#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    Classic,
    /// KIP-848. The broker sets the session timeout.
    Consumer,
}

/// The settings of a member that reconnects quickly.
pub fn member_config(bootstrap: &str, group: &str, protocol: Protocol) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("group.id", group)
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("fetch.wait.max.ms", "200")
        .set("reconnect.backoff.ms", "20")
        .set("reconnect.backoff.max.ms", "200");
    match protocol {
        Protocol::Classic => config
            .set("session.timeout.ms", SESSION_TIMEOUT.as_millis().to_string())
            .set("heartbeat.interval.ms", "500"),
        Protocol::Consumer => config.set("group.protocol", "consumer"),
    };
    config
}

/// Running members; [`Members::finish`] stops them.
pub struct Members {
    group: String,
    topics: Arc<Vec<String>>,
    ledger: Arc<Mutex<Ledger>>,
    pub clients: Clients,
}

impl Members {
    /// Starts `count` members of one group on all partitions of all topics.
    pub fn start(bootstrap: &str, group: &str, topics: &[String], count: usize) -> Tested<Members> {
        Self::start_with(&member_config(bootstrap, group, Protocol::Classic), topics, count)
    }

    /// Starts members with other settings, which begin as [`member_config`].
    pub fn start_with(config: &ClientConfig, topics: &[String], count: usize) -> Tested<Members> {
        let group = config.get("group.id").ok_or("the settings name no group")?.to_owned();
        let topics = Arc::new(topics.to_vec());
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let mut clients = Clients::default();
        for _ in 0..count {
            let config = config.clone();
            let topics = Arc::clone(&topics);
            let ledger = Arc::clone(&ledger);
            clients.push(move |stop| {
                let consumer: BaseConsumer<Quiet> = config.create_with_context(Quiet::default())?;
                let names: Vec<&str> = topics.iter().map(String::as_str).collect();
                consumer.subscribe(&names)?;
                work(&consumer, &topics, &ledger, stop)
            });
        }
        Ok(Members { group, topics, ledger, clients })
    }

    /// Checks the offsets in a cluster that was restored to an instant, and continues from them: the records
    /// after them must be read again. The members must be stopped.
    pub fn rewind(&self, bootstrap: &str, instant_ms: i64) -> Tested {
        let mut ledger = self.ledger();
        let places: BTreeMap<_, _> = ledger.sent.iter().map(|(place, ..)| (*place, 0)).collect();
        let mut found = fetch(bootstrap, &self.group, &self.topics, &places)?;
        found.retain(|_, offset| *offset >= 0);
        check_restored(&ledger.sent, &found, instant_ms)?;
        ledger.read.retain(|&(topic, partition, offset)| {
            found.get(&(topic, partition)).is_some_and(|committed| offset < *committed)
        });
        ledger.sent = found.iter().map(|(place, offset)| (*place, *offset, Span::PAST)).collect();
        ledger.committed = found;
        Ok(())
    }

    /// Checks that the members are running.
    pub fn check(&self) -> Tested {
        self.clients.check()
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no holder of the ledger panics")
    }

    /// The number of acknowledged commits so far.
    pub fn commits(&self) -> usize {
        self.ledger().commits
    }

    /// Waits until `more` additional commits are acknowledged.
    ///
    /// Errors: it takes longer than `deadline`.
    pub fn await_more(&self, more: usize, deadline: Duration) -> Tested {
        let start = self.commits();
        self.await_progress(deadline, "commits", || self.commits() >= start + more)
    }

    /// Waits until the members have read all of these records.
    ///
    /// Errors: there is no progress for `deadline`.
    pub fn await_read(&self, records: &HashSet<(usize, i32, i64)>, deadline: Duration) -> Tested {
        // For some records, the client got no offset with the acknowledgement.
        let known = records.iter().filter(|(.., offset)| *offset >= 0);
        self.await_progress(deadline, "records", || {
            let ledger = self.ledger();
            known.clone().all(|record| ledger.read.contains(record))
        })
    }

    fn await_progress(&self, deadline: Duration, what: &str, done: impl Fn() -> bool) -> Tested {
        let mut end = Instant::now() + deadline;
        let mut read = 0;
        while !done() {
            // Reading many records takes time, so the deadline applies to progress.
            let now_read = self.ledger().read.len();
            if now_read > read {
                end = Instant::now() + deadline;
                read = now_read;
            }
            if Instant::now() >= end {
                let commits = self.commits();
                let read = self.ledger().read.len();
                let text = format!("{what} missing after {deadline:?}: {commits} {read}");
                return Err(Failed::from(text));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Checks that the group would continue from everything acknowledged so far.
    ///
    /// Errors: an acknowledged commit is lost.
    pub fn audit(&self, bootstrap: &str, committed: &BTreeMap<(usize, i32), i64>) -> Tested {
        check_commits(committed, &fetch(bootstrap, &self.group, &self.topics, committed)?)
    }

    /// The highest acknowledged commit of each partition so far.
    pub fn committed(&self) -> BTreeMap<(usize, i32), i64> {
        self.ledger().committed.clone()
    }

    /// Stops the members; they leave the group.
    ///
    /// Errors: a member failed.
    pub fn finish(self) -> Tested {
        self.clients.finish()
    }
}

fn check_commits(committed: &BTreeMap<Place, i64>, found: &BTreeMap<Place, i64>) -> Tested {
    for (place, committed) in committed {
        let found = found.get(place).copied().unwrap_or(-1);
        if found < *committed {
            let text = format!("{place:?}: {committed} was acknowledged, {found} is there");
            return Err(Failed::from(text));
        }
    }
    Ok(())
}

/// Checks that no commit from before an instant is lost, and that each offset was sent before it.
fn check_restored(
    sent: &[(Place, i64, Span)],
    found: &BTreeMap<Place, i64>,
    instant_ms: i64,
) -> Tested {
    let mut unexplained = found.clone();
    for &(place, offset, span) in sent {
        if span.is_before(instant_ms) {
            check_commits(&BTreeMap::from([(place, offset)]), found)?;
        }
        if !span.is_after(instant_ms) && found.get(&place) == Some(&offset) {
            unexplained.remove(&place);
        }
    }
    if unexplained.is_empty() {
        return Ok(());
    }
    Err(format!("these restored offsets were not sent before the point: {unexplained:?}").into())
}

fn work(
    consumer: &BaseConsumer<Quiet>,
    topics: &[String],
    ledger: &Mutex<Ledger>,
    stop: &AtomicBool,
) -> Tested {
    let mut next: BTreeMap<Place, i64> = BTreeMap::new();
    let mut read = Vec::new();
    let mut rebalances = 0;
    while !stop.load(Ordering::Relaxed) {
        let polled = consumer.poll(Duration::from_millis(50));
        let seen = consumer.context().0.load(Ordering::Relaxed);
        if seen != rebalances {
            // Another member may commit these partitions now.
            rebalances = seen;
            next.clear();
        }
        let is_idle = polled.is_none();
        // The error comes from the killed broker; the client recovers by itself.
        if let Some(Ok(message)) = polled {
            let topic = topics.iter().position(|topic| topic == message.topic());
            let topic = topic.ok_or("a record of a topic that nobody reads")?;
            next.insert((topic, message.partition()), message.offset() + 1);
            read.push((topic, message.partition(), message.offset()));
        }
        if read.len() >= RECORDS_PER_COMMIT || is_idle && !read.is_empty() {
            commit(consumer, topics, std::mem::take(&mut next), ledger)?;
            let mut ledger = ledger.lock().expect("no holder of the ledger panics");
            ledger.read.extend(read.drain(..));
        }
    }
    Ok(())
}

/// Commits, and records the commit if it was acknowledged. A commit that is rejected or gets no response
/// promises nothing.
fn commit(
    consumer: &BaseConsumer<Quiet>,
    topics: &[String],
    next: BTreeMap<Place, i64>,
    ledger: &Mutex<Ledger>,
) -> Tested {
    let mut offsets = TopicPartitionList::new();
    for ((topic, partition), offset) in &next {
        offsets.add_partition_offset(&topics[*topic], *partition, Offset::Offset(*offset))?;
    }
    let span = Span::begin();
    let is_acknowledged = !next.is_empty() && consumer.commit(&offsets, CommitMode::Sync).is_ok();
    let span = if is_acknowledged { span.end() } else { span };
    let mut ledger = ledger.lock().expect("no holder of the ledger panics");
    ledger.sent.extend(next.iter().map(|(place, offset)| (*place, *offset, span)));
    if !is_acknowledged {
        return Ok(());
    }
    ledger.commits += 1;
    for (place, offset) in next {
        let known = ledger.committed.entry(place).or_insert(offset);
        *known = offset.max(*known);
    }
    Ok(())
}

/// The offset that a group has committed for partition 0 of a topic, or -1.
pub fn committed_offset(bootstrap: &str, group: &str, topic: &str) -> Tested<i64> {
    let found = fetch(bootstrap, group, &[topic.to_owned()], &[((0, 0), 0)].into())?;
    Ok(found.into_values().next().ok_or("no partition in the response")?)
}

/// The group's committed offsets of these partitions. Waits while they are being loaded.
fn fetch(
    bootstrap: &str,
    group: &str,
    topics: &[String],
    places: &BTreeMap<(usize, i32), i64>,
) -> Tested<BTreeMap<(usize, i32), i64>> {
    let asked = topics.iter().enumerate().map(|(topic, name)| {
        let partitions = places.keys().filter(|place| place.0 == topic).map(|place| place.1);
        OffsetFetchRequestTopics::default()
            .with_name(requests::topic_name(name))
            .with_partition_indexes(partitions.collect())
    });
    let asked = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_owned())))
        .with_member_epoch(-1)
        .with_topics(Some(asked.collect()));
    let request = OffsetFetchRequest::default().with_groups(vec![asked]);
    let end = Instant::now() + SESSION_TIMEOUT;
    loop {
        let result = requests::coordinator(bootstrap, group)
            .and_then(|mut client| client.call(9, &request))
            .and_then(|response| Ok(response.groups.into_iter().next().ok_or("no group")?));
        let result = match result {
            Ok(result) => result,
            Err(failed) if Instant::now() >= end => return Err(failed),
            Err(_) => {
                std::thread::sleep(Duration::from_millis(20));
                continue;
            }
        };
        match result.error_code {
            0 => {
                let mut found = BTreeMap::new();
                for (topic, result) in result.topics.iter().enumerate() {
                    for partition in &result.partitions {
                        let place = (topic, partition.partition_index);
                        found.insert(place, partition.committed_offset);
                    }
                }
                return Ok(found);
            }
            COORDINATOR_LOAD_IN_PROGRESS | NOT_COORDINATOR if Instant::now() < end => {
                std::thread::sleep(Duration::from_millis(5));
            }
            code => return Err(Failed::from(format!("OffsetFetch: error {code}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::timeline::sent_at;

    #[test]
    fn audit_rejects_a_commit_that_went_back_or_is_missing() {
        let at = |offset| BTreeMap::from([((0, 1), offset)]);
        assert!(check_commits(&at(5), &at(6)).is_ok());
        assert!(check_commits(&at(5), &at(4)).is_err());
        assert!(check_commits(&at(5), &BTreeMap::new()).is_err());
    }

    #[test]
    fn restored_offset_must_be_that_of_the_instant() {
        let sent = [1, 2, 3, 4].map(|offset: i64| ((0, 0), offset, sent_at(10 * offset)));
        let passes =
            |offset| check_restored(&sent, &BTreeMap::from([((0, 0), offset)]), 32).is_ok();
        assert_eq!([1, 2, 3, 4].map(passes), [false, true, true, false]);
        assert!(check_restored(&sent, &BTreeMap::new(), 32).is_err());
    }
}
