//! Records that wait neither hold up others nor make them more expensive.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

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
        let visits = VISITS.get();
        let batches = self.log.len();
        work(self);
        (VISITS.get() - visits, self.log[batches..].iter().flatten().map(GroupRecord::bytes).sum())
    }

    fn do_job(&mut self, member: &str, offset: i64) {
        assert_eq!(self.fetch(member, 1), [offset]);
        assert!(self.acknowledge(member, &[offset], Accept));
    }
}

/// A job that has two requests of its own pays for rewriting a part of a block, whatever the backlog.
fn check_cost_of_single_jobs(queue: &mut Queue, first: i64) {
    let jobs = 200;
    let (visits, bytes) =
        queue.cost_of(|queue| (first..first + jobs).for_each(|offset| queue.do_job("a", offset)));
    let visits = visits / jobs as u64;
    let bytes = bytes / jobs as usize;
    assert!(visits < 100 && bytes < 2_500, "{visits} visits, {bytes} bytes");
}

#[test]
fn delayed_records_neither_hold_up_others_nor_add_to_their_cost() {
    for waiting in [500, LARGE] {
        let mut queue = Queue::new(ordered());
        queue.append_waiting(waiting, None, TOMORROW);
        queue.append(201, None, Now);
        queue.do_job("a", waiting);
        check_cost_of_single_jobs(&mut queue, waiting + 1);
    }
}

#[test]
fn backlog_of_a_key_neither_holds_up_others_nor_adds_to_the_cost() {
    for waiting in [500, LARGE] {
        let mut queue = Queue::new(ordered());
        queue.append_waiting(waiting, Some(1), 1);
        queue.append(1, Some(2), Now);
        assert_eq!(queue.fetch("a", 1), [0]);
        queue.do_job("b", waiting);
        queue.acknowledge("a", &[0], Accept);
        check_cost_of_single_jobs(&mut queue, 1);
        // These load the group again, or search it.
        let (visits, _) = queue.cost_of(|queue| {
            queue.appends_left = 0;
            assert!(queue.send("a", 1, PartitionRequest::default()).is_err());
            queue.appends_left = usize::MAX;
            queue.heartbeat("c", 0);
            assert_eq!(queue.fetch("c", 1), [201]);
            queue.pass(30_000);
            queue.submit(GroupRequest::DescribeShareOffsets);
            assert_eq!(queue.partition().summary(queue.now).behind_key, waiting as u64 - 202);
        });
        assert!(visits < 5_000, "{visits}");
    }
}

/// Members that can take more than the keys supply let the keys drift apart, so a poll changes many blocks.
#[test]
fn ordered_job_has_a_bounded_cost_when_members_outnumber_keys() {
    const JOBS: usize = 8_000;
    for (keys, member_count) in [(1_667, 8), (100, 3)] {
        let mut queue = Queue::new(ordered());
        let mut rng = ChaCha8Rng::seed_from_u64(0);
        (0..JOBS).for_each(|_| queue.append(1, Some(rng.random_range(0..keys)), Now));
        let mut members: Vec<_> = (0..member_count).map(|it| (format!("m{it}"), vec![])).collect();
        for (member, _) in &members {
            queue.heartbeat(member, 0);
        }
        let (visits, bytes) = queue.cost_of(|queue| {
            while queue.partition().start() < queue.end() {
                for (member, held) in &mut members {
                    assert!(queue.acknowledge(member, held, Accept));
                    *held = queue.fetch(member, 500);
                }
            }
        });
        let visits = visits as usize / JOBS;
        let bytes = bytes / JOBS;
        assert!(visits <= 12 && bytes <= 120, "{keys} keys: {visits} visits, {bytes} bytes");
    }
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
fn failover_or_rejection_between_the_batches_of_a_request_loses_no_record() {
    for is_failover in [true, false] {
        let mut queue = Queue::new(ordered());
        queue.append_waiting(LARGE, Some(1), TOMORROW);
        let from = Offset::ZERO;
        let until = queue.end();
        let records = queue.records.clone();
        let candidates = Some(Candidates { from, until, records });
        queue.appends_left = 1;
        queue
            .send("a", 1, PartitionRequest { candidates, ..PartitionRequest::default() })
            .unwrap_err();
        queue.appends_left = usize::MAX;
        if is_failover {
            queue.fail_over();
        }
        assert!(queue.partition().open().is_empty());
        assert!(queue.fetch("a", 1).is_empty());
        assert_eq!(queue.partition().summary(queue.now).behind_key, LARGE as u64 - 1);
        assert_eq!(queue.partition().done_ahead(), 0);
    }
}

#[test]
fn large_group_is_loaded_in_steps_and_keeps_its_locks() {
    let mut queue = Queue::new(ordered());
    queue.append_waiting(LARGE / 2, None, TOMORROW);
    queue.append(1, None, Now);
    assert_eq!(queue.fetch("a", 1), [LARGE / 2]);
    queue.pass(20_000);
    queue.shard = queue.elect();
    let mut steps = 0;
    while let Err(code) = queue.send("b", 1, PartitionRequest::default()) {
        assert_eq!(code, ErrorCode::CoordinatorLoadInProgress);
        assert!(queue.shard.group(GROUP).unwrap().share().is_none());
        queue.pass(1);
        steps += 1;
    }
    assert!(steps > 1, "{steps}");
    assert_eq!(queue.partition().summary(queue.now).delayed, LARGE as u64 / 2);
    queue.pass(29_000);
    assert!(queue.fetch("b", 1).is_empty());
    queue.pass(1_000);
    assert_eq!(queue.fetch("b", 1), [LARGE / 2]);

    // The tombstones must cover the records that were not loaded yet.
    queue.shard = queue.elect();
    let mut out = Vec::new();
    queue.shard.on_topics_deleted(&[(TopicName::new(TOPIC), queue.id.0)].into(), &mut out);
    queue.execute(out);
    queue.fail_over();
    assert!(queue.share().partitions().is_empty());
}
