//! Records that wait neither hold up others nor make them more expensive.

use super::AcknowledgeType::Accept;
use super::DeliveryTime::{At, Now};
use super::*;
use crate::group::share::open::VISITS;

/// More than a whole number of blocks, and small enough for a quick test.
const LARGE: i64 = 100 * 256 + 500;
const TOMORROW: i64 = 86_400_000;

impl Queue {
    /// Appends records that each have a delivery time of their own, so that no two are in one run.
    fn append_waiting(&mut self, count: i64, key: Option<u64>, from_ms: i64) {
        (0..count).for_each(|at| self.append(1, key, At(Timestamp(from_ms + at % 7))));
    }

    /// How many runs the coordinator visits, and how many bytes it writes.
    fn cost_of(&mut self, work: impl FnOnce(&mut Self)) -> (u64, usize) {
        let (visits, batches) = (VISITS.get(), self.log.len());
        work(self);
        (VISITS.get() - visits, self.log[batches..].iter().flatten().map(GroupRecord::bytes).sum())
    }

    fn do_job(&mut self, member: &str, offset: i64) {
        assert_eq!(self.fetch(member, 1), [offset]);
        assert!(self.acknowledge(member, &[offset], Accept));
    }
}

#[test]
fn delayed_records_neither_hold_up_others_nor_add_to_their_cost() {
    let [small, large] = [500, LARGE].map(|waiting| {
        let mut queue = Queue::new(ordered());
        queue.append_waiting(waiting, None, TOMORROW);
        queue.append(11, None, Now);
        queue.do_job("a", waiting);
        queue.cost_of(|queue| (1..=10).for_each(|at| queue.do_job("a", waiting + at)))
    });
    assert_eq!(small, large);
}

#[test]
fn backlog_of_a_key_neither_holds_up_others_nor_adds_to_the_cost() {
    let [small, large] = [500, LARGE].map(|waiting| {
        let mut queue = Queue::new(ordered());
        queue.append_waiting(waiting, Some(1), 1);
        queue.append(1, Some(2), Now);
        assert_eq!(queue.fetch("a", 1), [0]);
        queue.do_job("b", waiting);
        queue.acknowledge("a", &[0], Accept);
        queue.cost_of(|queue| {
            (1..=10).for_each(|offset| queue.do_job("a", offset));
            // These load the group again, or search it.
            queue.refuses_appends = true;
            assert!(queue.send("a", 1, PartitionRequest::default()).is_err());
            queue.refuses_appends = false;
            queue.heartbeat("c", 0);
            assert_eq!(queue.fetch("c", 1), [11]);
            queue.pass(30_000);
            queue.submit(GroupRequest::DescribeShareOffsets);
        })
    });
    assert_eq!(small, large);
}

#[test]
fn million_consecutive_records_of_a_key_take_few_runs() {
    let mut queue = Queue::new(ordered());
    queue.append(1_000_000, Some(1), Now);
    queue.append(1, Some(2), Now);
    assert_eq!(queue.fetch("a", 9), [0, 1_000_000]);
    assert!(queue.partition().open().len() < 4_000);
    let summary = queue.partition().summary(queue.now);
    assert_eq!(summary.longest_backlog, Some((Offset(0), 999_999)));
}

#[test]
fn limit_stops_only_the_partitions_with_many_waiting_records() {
    let mut queue = Queue::unread(ShareSettings { runs_max: 1_000, ..ordered() }, 2);
    queue.heartbeat("a", 0);
    for (index, waiting, expected) in [(0, CANDIDATES as i64, &[][..]), (1, 5, &[5])] {
        queue.id.1 = PartitionIndex(index);
        queue.records.clear();
        queue.fetch("a", 1);
        queue.append_waiting(waiting, None, TOMORROW);
        queue.append(1, None, Now);
        assert_eq!(queue.fetch("a", 1), expected);
    }
    assert!(queue.share().full_partitions().map(|id| id.1).eq([PartitionIndex(0)]));
}

#[test]
fn failover_between_the_batches_of_a_request_loses_no_record() {
    let mut queue = Queue::new(ordered());
    queue.append_waiting(LARGE, Some(1), TOMORROW);
    let (from, until, records) = (Offset::ZERO, queue.end(), queue.records.clone());
    let (candidates, before) = (Some(Candidates { from, until, records }), queue.log.len());
    queue.send("a", 1, PartitionRequest { candidates, ..PartitionRequest::default() }).unwrap();
    assert!(queue.log.len() > before + 1);
    queue.log.truncate(before + 1);
    queue.fail_over();
    assert!(queue.fetch("a", 1).is_empty());
    assert_eq!(queue.partition().summary(queue.now).behind_key, LARGE as u64 - 1);
    assert_eq!(queue.partition().done_ahead(), 0);
}
