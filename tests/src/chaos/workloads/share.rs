//! A share group whose members accept most records, and release some at their first delivery. Every record is
//! accepted in the end, and none is delivered again once its acceptance was confirmed. With an order by key,
//! no record is delivered before the previous one of its key is accepted.

mod member;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;

use self::member::Member;
use super::events::Events;
use super::producers::Producers;
use super::{Counters, Restore, Started, Workload, by_partition};
use crate::chaos::message;
use crate::chaos::site::{Change, Site};
use crate::harness::load::{Acknowledged, Found, producer_config};
use crate::harness::timeline::Span;
use crate::harness::{Clients, Tested, eventually, now_ms, requests};

const MEMBERS: usize = 2;
/// No record may be set aside, however often faults interrupt its delivery.
const SETTINGS: &str = "--set share.auto.offset.reset=earliest --set share.delivery.count.limit=1000 \
                        --set share.record.lock.duration.ms=10000";
const ORDERED: &str = "--set share.order=key --set share.retry.delay.ms=200";

/// A partition and an offset.
type Place = (i32, i64);

/// What the members know of a record.
#[derive(Clone, Copy, Default, Debug)]
struct Job {
    /// The producer and the number in its value.
    made: (u32, u64),
    /// The time of its first delivery.
    delivered_ms: i64,
    /// From its first acceptance to the confirmation. It may be done even without a confirmation.
    acceptance: Option<Span>,
    /// The number of confirmed acceptances before its own.
    accepted_at: Option<u64>,
}

#[derive(Default)]
struct Ledger {
    jobs: HashMap<Place, Job>,
    /// Confirmed acceptances by partition.
    accepted: BTreeMap<i32, u64>,
    /// With an order by key: the highest delivered offset, by partition and producer, which is the key.
    newest: Option<HashMap<(i32, u32), i64>>,
    deliveries: usize,
    violation: Option<String>,
    /// The last requests that have failed or were slow.
    events: Events,
}

impl Ledger {
    fn ordered() -> Self {
        Self { newest: Some(HashMap::new()), ..Self::default() }
    }

    /// A logical time: the number of confirmed acceptances.
    fn now(&self) -> u64 {
        self.accepted.values().sum()
    }

    /// Notes a record in the response to a fetch that was sent at `fetched_at`.
    fn deliver(&mut self, place: Place, made: (u32, u64), fetched_at: u64) {
        self.deliveries += 1;
        if !self.jobs.contains_key(&place) {
            self.check_order(place, made.0);
        }
        let first = Job { made, delivered_ms: now_ms(), ..Job::default() };
        let job = self.jobs.entry(place).or_insert(first);
        if job.accepted_at.is_some_and(|at| at < fetched_at) {
            self.violation.get_or_insert(format!("{place:?} is delivered after it was accepted"));
        } else if job.made != made {
            self.violation.get_or_insert(format!("{place:?} is delivered with two values"));
        }
    }

    /// Checks the first delivery of a record. A later one may be in a response that was delayed.
    fn check_order(&mut self, (partition, offset): Place, key: u32) {
        let before = self.newest.as_mut().and_then(|it| it.insert((partition, key), offset));
        if let Some(before) = before
            && (before > offset || self.jobs[&(partition, before)].acceptance.is_none())
        {
            let problem =
                format!("[{partition}] {offset} is out of order with {before} of its key");
            self.violation.get_or_insert(problem);
        }
    }

    fn send_acceptance(&mut self, place: Place) {
        self.jobs.entry(place).or_default().acceptance.get_or_insert_with(Span::begin);
    }

    fn confirm_acceptance(&mut self, place: Place) {
        let now = self.now();
        *self.accepted.entry(place.0).or_default() += 1;
        let job = self.jobs.entry(place).or_default();
        job.acceptance = job.acceptance.map(Span::end);
        if job.accepted_at.replace(now).is_some() {
            self.violation.get_or_insert(format!("{place:?} is accepted twice"));
        }
    }

    /// Forgets what has happened after an instant. So a record that was accepted later must be delivered
    /// again, and one whose acceptance was confirmed earlier must not.
    fn rewind(&mut self, instant_ms: i64, restored: &Found) -> Tested {
        self.jobs.retain(|_, job| job.delivered_ms <= instant_ms);
        self.newest = self.newest.is_some().then(HashMap::new);
        for (&(partition, offset), job) in &mut self.jobs {
            if !job.acceptance.is_some_and(|it| it.is_before(instant_ms)) {
                job.accepted_at = None;
                job.acceptance = job.acceptance.filter(|it| !it.is_after(instant_ms));
            }
            if !restored.contains_key(&(0, partition, offset)) {
                if job.delivered_ms < instant_ms {
                    return Err(format!("[{partition}] {offset} is lost: {job:?}").into());
                }
            } else if let Some(newest) = &mut self.newest {
                let highest = newest.entry((partition, job.made.0)).or_insert(offset);
                *highest = offset.max(*highest);
            }
        }
        self.jobs.retain(|place, _| restored.contains_key(&(0, place.0, place.1)));
        Ok(())
    }

    /// Checks the history, and returns the first of these records that is not done.
    fn check(&self, records: &[Acknowledged]) -> Tested<Option<Acknowledged>> {
        if let Some(violation) = &self.violation {
            return Err(violation.into());
        }
        let mut open = None;
        // For some records, the client got no offset with the acknowledgement.
        for record in records.iter().filter(|record| record.offset >= 0) {
            match self.jobs.get(&(record.partition, record.offset)) {
                Some(job) if job.made != (record.producer, record.number) => {
                    return Err(format!("{record:?} is delivered as {job:?}").into());
                }
                Some(job) if job.acceptance.is_some() => {}
                _ => open = open.or(Some(*record)),
            }
        }
        Ok(open)
    }
}

struct Queue {
    input: Producers,
    ledger: Arc<Mutex<Ledger>>,
    members: Clients,
}

pub(super) fn start_unordered(site: &Site, name: &str) -> Started {
    start(site, name, SETTINGS, Ledger::default())
}

pub(super) fn start_ordered(site: &Site, name: &str) -> Started {
    start(site, name, &format!("{SETTINGS} {ORDERED}"), Ledger::ordered())
}

fn start(site: &Site, name: &str, settings: &str, ledger: Ledger) -> Started {
    let user = site.add_user(name)?;
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    site.run(&format!("config alter group {name} {settings}"))?;
    let ledger = Arc::new(Mutex::new(ledger));
    let mut members = Clients::default();
    for _ in 0..MEMBERS {
        // It keeps its id. A restored member would otherwise hold its partitions for longer than a stall.
        let (user, id, ledger) = (user.clone(), requests::unique("member"), Arc::clone(&ledger));
        members
            .push(move |stop| Member::new(user.clone(), id.clone(), Arc::clone(&ledger)).run(stop));
    }
    let input = Producers::start(&user.config(producer_config), topic, site.plain())?;
    Ok(Box::new(Queue { input, ledger, members }))
}

impl Workload for Queue {
    fn progress(&self) -> Tested<Counters> {
        self.members.check()?;
        let accepted =
            by_partition("accepts", self.input.topic.partitions(), &self.ledger.lock().accepted);
        Ok([self.input.progress()?, accepted].concat())
    }

    fn audit(&self, site: &Site) -> Tested {
        self.input.audit(site)?;
        self.ledger.lock().check(&self.input.acknowledged()).map(drop)
    }

    fn recent_events(&self) -> Vec<String> {
        self.ledger.lock().events.lines()
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.input.load.clients, &mut self.members]
    }

    fn rewind(&mut self, _: &Site, restore: &Restore) -> Tested {
        let found = self.input.rewind_to(restore.instant_ms)?;
        self.ledger.lock().rewind(restore.instant_ms, &found)
    }

    fn finish(self: Box<Self>, _: &Site) -> Tested<String> {
        let records = self.input.stop()?;
        let mut open = None;
        let done = eventually("all records are accepted", || {
            open = self.ledger.lock().check(&records)?;
            Ok(open.is_none())
        });
        done.map_err(|failed| format!("{}; the first open one is {open:?}", message(&failed)))?;
        self.members.finish()?;
        let ledger = self.ledger.lock();
        ledger.check(&records)?;
        let records = records.len();
        let deliveries = ledger.deliveries;
        let accepted = ledger.now();
        Ok(format!("{records} records, {deliveries} deliveries, {accepted} confirmed acceptances"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::timeline::sent_at;

    const PLACE: Place = (0, 3);
    const RECORD: Acknowledged = Acknowledged {
        topic: 0,
        partition: 0,
        offset: 3,
        producer: 1,
        number: 2,
        delay_ms: 0,
        sent_ms: 0,
    };

    fn accepted() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.deliver(PLACE, (1, 2), 0);
        assert_eq!(ledger.check(&[RECORD]).unwrap(), Some(RECORD), "a delivery is not enough");
        ledger.send_acceptance(PLACE);
        ledger.confirm_acceptance(PLACE);
        assert_eq!(ledger.check(&[RECORD]).unwrap(), None);
        ledger
    }

    #[test]
    fn check_rejects_a_delivery_that_was_requested_after_the_acceptance() {
        let mut ledger = accepted();
        ledger.deliver(PLACE, (1, 2), 0);
        assert!(ledger.check(&[]).is_ok());
        ledger.deliver(PLACE, (1, 2), ledger.now());
        assert!(ledger.check(&[]).is_err());
    }

    #[test]
    fn check_rejects_a_record_that_overtakes_one_of_its_key() {
        for (is_accepted, offset, key, passes) in
            [(true, 4, 1, true), (false, 4, 2, true), (false, 4, 1, false), (true, 2, 1, false)]
        {
            let mut ledger = Ledger::ordered();
            ledger.deliver(PLACE, (1, 2), 0);
            if is_accepted {
                ledger.send_acceptance(PLACE);
            }
            ledger.deliver((0, offset), (key, 3), 0);
            assert_eq!(ledger.check(&[]).is_ok(), passes, "{is_accepted} {offset} {key}");
        }
    }

    #[test]
    fn check_rejects_a_second_acceptance_and_a_wrong_value() {
        let mut ledger = accepted();
        assert!(ledger.check(&[Acknowledged { number: 9, ..RECORD }]).is_err());
        ledger.confirm_acceptance(PLACE);
        assert!(ledger.check(&[]).is_err());
    }

    #[test]
    fn restore_must_undo_only_the_acceptances_after_the_instant() {
        for (instant_ms, must_return, may_return) in
            [(5, true, true), (15, true, true), (22, false, true), (30, false, false)]
        {
            let mut ledger = accepted();
            let job = ledger.jobs.get_mut(&PLACE).unwrap();
            job.delivered_ms = 10;
            job.acceptance = Some(sent_at(20));
            ledger.rewind(instant_ms, &Found::from([((0, 0, 3), (1, 2))])).unwrap();
            assert_eq!(ledger.check(&[RECORD]).unwrap().is_some(), must_return, "{instant_ms}");
            ledger.deliver(PLACE, (1, 2), ledger.now());
            assert_eq!(ledger.check(&[]).is_ok(), may_return, "{instant_ms}");
        }
        assert!(accepted().rewind(i64::MAX, &Found::new()).is_err(), "a delivered record is lost");
    }
}
