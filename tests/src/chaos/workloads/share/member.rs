//! A member of a share group that follows its assignment, the coordinator and the leaders. The group and the
//! topic have the name of its user.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::share_fetch_response::PartitionData;
use parking_lot::Mutex;
use vltava_kit::share::{self, ACCEPT, Consumer, RELEASE};
use vltava_protocol::ErrorCode;

use super::Ledger;
use crate::chaos::message;
use crate::chaos::site::{LOGIN_LIFETIME, PASSWORD, User};
use crate::chaos::workloads::PAUSE;
use crate::harness::{RawClient, Tested, batch, load, requests};

const TIMEOUT: Duration = Duration::from_secs(5);
const SLOW: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const RELEASE_EVERY: i64 = 10;

pub(super) struct Member {
    membership: share::Member,
    user: User,
    coordinator: Option<RawClient>,
    /// The assigned partitions by the address of their leader.
    leaders: BTreeMap<String, Vec<i32>>,
    sessions: BTreeMap<String, Session>,
    ledger: Arc<Mutex<Ledger>>,
}

/// A share session. It ends with its connection.
struct Session {
    consumer: Consumer,
    logged_in: Instant,
    partitions: Vec<i32>,
}

impl Member {
    pub(super) fn new(user: User, id: String, ledger: Arc<Mutex<Ledger>>) -> Self {
        Self {
            membership: share::Member::new(&user.name, id, &user.name),
            user,
            coordinator: None,
            leaders: BTreeMap::new(),
            sessions: BTreeMap::new(),
            ledger,
        }
    }

    /// After any error it connects again. If that never helps, the lack of progress fails the round.
    #[allow(clippy::unnecessary_wraps, reason = "the signature of a worker")]
    pub(super) fn run(mut self, stop: &AtomicBool) -> Tested {
        let mut next_heartbeat = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            if Instant::now() >= next_heartbeat {
                self.coordinator = self.attempt("heartbeat", Self::heartbeat);
                next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
            }
            self.sessions.retain(|address, it| self.leaders.get(address) == Some(&it.partitions));
            let mut is_idle = true;
            for (address, partitions) in self.leaders.clone() {
                let what = format!("{partitions:?} at {address}");
                if let Some(has_records) = self.attempt(&what, |it| it.work(&address, partitions)) {
                    is_idle &= !has_records;
                } else {
                    self.sessions.remove(&address);
                    self.leaders.remove(&address);
                }
            }
            // An ordered key advances by one record per fetch.
            if is_idle {
                std::thread::sleep(PAUSE);
            }
        }
        Ok(())
    }

    /// Runs some requests, and notes an event if they fail or are slow.
    fn attempt<T>(&mut self, what: &str, run: impl FnOnce(&mut Self) -> Tested<T>) -> Option<T> {
        let begun = Instant::now();
        let result = run(self);
        let took = begun.elapsed();
        if result.is_err() || took > SLOW {
            let outcome = result.as_ref().map_or_else(message, |_| "done");
            let member = &self.membership.id;
            self.ledger.lock().events.note(format!("{member} {what}: {outcome} after {took:.1?}"));
        }
        result.ok()
    }

    /// Updates the assignment and its leaders. Returns the connection to the coordinator.
    fn heartbeat(&mut self) -> Tested<RawClient> {
        // A response with an assignment may have been lost. The subscription requests it again (KIP-848).
        let has_failed = self.coordinator.is_none();
        let mut client = self
            .coordinator
            .take()
            .map_or_else(|| self.user.connect_to_coordinator(TIMEOUT), Ok)?;
        succeeded(self.membership.heartbeat(&mut client, has_failed)?)?;
        let metadata = client.call(12, &requests::metadata_request(&[&self.user.name]))?;
        let topic = metadata.topics.first().ok_or("no topic in the metadata")?;
        self.leaders.clear();
        for partition in topic
            .partitions
            .iter()
            .filter(|it| self.membership.assigned.contains(&it.partition_index))
        {
            if let Some(leader) =
                metadata.brokers.iter().find(|it| it.node_id == partition.leader_id)
            {
                let address = format!("{}:{}", &*leader.host, leader.port);
                self.leaders.entry(address).or_default().push(partition.partition_index);
            }
        }
        Ok(client)
    }

    /// Fetches from one node, and acknowledges what it gets. Returns whether it got records.
    fn work(&mut self, address: &str, partitions: Vec<i32>) -> Tested<bool> {
        let session = match self.sessions.entry(address.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let logged_in = Instant::now();
                let client = self.user.connect(address, TIMEOUT)?;
                let mut consumer = Consumer::new(client, self.membership.clone(), &partitions);
                let fetch = &mut consumer.next_fetch;
                (fetch.max_wait_ms, fetch.min_bytes, fetch.max_records) = (50, 1, 100);
                new.insert(Session { consumer, logged_in, partitions })
            }
        };
        // If the login expired between a fetch and its acknowledgement, keys would wait for their locks.
        if session.logged_in.elapsed() > LOGIN_LIFETIME / 2 {
            session.logged_in = Instant::now();
            session.consumer.client.log_in(&self.user.name, PASSWORD)?;
        }
        let fetched_at = self.ledger.lock().now();
        let mut has_records = false;
        for partition in
            session.consumer.fetch()?.responses.into_iter().flat_map(|it| it.partitions)
        {
            let index = partition.partition_index;
            let code = partition.error_code;
            if code != 0 {
                self.ledger.lock().events.note(format!("[{index}] at {address}: error {code}"));
            }
            let decisions = decide(&partition, fetched_at, &mut self.ledger.lock());
            if !decisions.is_empty() {
                has_records = true;
                succeeded(session.consumer.try_acknowledge_all(index, &decisions)?)?;
                let mut ledger = self.ledger.lock();
                for (offset, _) in decisions.into_iter().filter(|(_, kind)| *kind == ACCEPT) {
                    ledger.confirm_acceptance((index, offset));
                }
            }
        }
        Ok(has_records)
    }
}

/// Notes the acquired records of a partition, and returns the acknowledgement of each offset.
fn decide(partition: &PartitionData, fetched_at: u64, ledger: &mut Ledger) -> Vec<(i64, i8)> {
    let mut values = BTreeMap::new();
    let batches = batch::split(&partition.records.clone().unwrap_or_default());
    for batch in batches.expect("a response has valid batches") {
        for record in batch.records().expect("a batch has valid records") {
            values.insert(batch.base_offset + i64::from(record.offset_delta), record.value);
        }
    }
    let mut decisions = Vec::new();
    for range in &partition.acquired_records {
        for offset in range.first_offset..=range.last_offset {
            let made = values.remove(&offset).flatten().as_deref().and_then(load::parse);
            let place = (partition.partition_index, offset);
            ledger.deliver(place, made.expect("an acquired record is in the response"), fetched_at);
            if offset % RELEASE_EVERY == 0 && range.delivery_count == 1 {
                decisions.push((offset, RELEASE));
            } else {
                ledger.send_acceptance(place);
                decisions.push((offset, ACCEPT));
            }
        }
    }
    decisions
}

fn succeeded(code: ErrorCode) -> Tested {
    if code == ErrorCode::None { Ok(()) } else { Err(code.into()) }
}
