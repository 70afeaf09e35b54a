//! The log describes the state in memory, wherever it ends and whatever it rejects.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::AcknowledgeType::{Accept, Reject, Release, Renew};
use super::DeliveryTime::{At, Now};
use super::*;
use crate::group::records::modern::Part;
use crate::group::request::LEAVE;
use crate::group::share::administer::ShareChange;
use crate::group::share::records::SharePart;
use crate::group::share::run::{Run, RunState};

const MEMBERS: [&str; 2] = ["a", "b"];

/// The end of the partition, and each open record.
type State = (Offset, Vec<Run>);

fn state_of(shard: &GroupShard) -> State {
    let share = shard.group(GROUP).unwrap().share().unwrap();
    let partition = share.partitions().values().next().unwrap();
    let mut records = Vec::new();
    for (first, run) in partition.open().iter() {
        let mut run = run.clone();
        // A new coordinator renews the locks.
        if let RunState::Held { until, .. } = &mut run.state {
            *until = Timestamp(0);
        }
        records.extend((first.0..=run.last.0).map(|at| Run { last: Offset(at), ..run.clone() }));
    }
    (partition.end(), records)
}

fn part_of(record: &GroupRecord) -> Option<(SharePart, bool)> {
    let GroupRecord::Modern(key, value) = record else { return None };
    let Part::Share(key) = key.part else { return None };
    Some((key.part, value.is_some()))
}

impl Queue {
    /// Makes one change at random. Its append may be rejected.
    fn change_at_random(&mut self, rng: &mut ChaCha8Rng) {
        let member = MEMBERS[rng.random_range(0..MEMBERS.len())];
        let change = match rng.random_range(0..50) {
            0 => ShareChange::Restart(vec![(self.id, self.log_start)]),
            1..4 => ShareChange::Redrive(Vec::new()),
            4..7 => return self.pass(rng.random_range(0..20_000)),
            7..9 => {
                self.log_start = (self.log_start + 30).min(self.end());
                return;
            }
            _ => return self.poll_at_random(member, rng),
        };
        self.submit(GroupRequest::AlterShareGroup(change));
    }

    fn poll_at_random(&mut self, member: &str, rng: &mut ChaCha8Rng) {
        let end = self.partition().end();
        while self.end() < end + 100 {
            let key = Some(rng.random_range(0..20)).filter(|key| *key > 0);
            let time = if rng.random_ratio(1, 50) { At(Timestamp(self.now.0 + 999)) } else { Now };
            self.append(rng.random_range(1..4), key, time);
        }
        let is_held =
            |run: &Run| matches!(&run.state, RunState::Held { by, .. } if *by.member_id == *member);
        let held = self.partition().open().iter().filter(|(_, run)| is_held(run));
        let kinds = [Accept, Accept, Accept, Accept, Release, Reject, Renew];
        let acknowledgements = held.map(|(first, run)| {
            Acknowledgement::uniform(first, run.last, kinds[rng.random_range(0..kinds.len())])
        });
        let request = PartitionRequest {
            acknowledgements: acknowledgements.collect(),
            candidates: self.candidates(end).filter(|_| self.partition().open().len() < 80),
            ..PartitionRequest::default()
        };
        _ = self.send(member, 30, request);
    }
}

#[test]
fn rejection_changes_nothing_and_failover_after_any_record_loses_nothing() {
    let (mut blocks, mut rejections) = (0, 0);
    for seed in 0..2 {
        let mut queue = Queue::new(ordered());
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        for step in 0..100 {
            for member in MEMBERS {
                queue.heartbeat(member, 0);
            }
            queue.log = vec![queue.shard.iter_committed().collect()];
            let before = state_of(&queue.shard);
            let is_rejected = rng.random_ratio(1, 8);
            queue.appends_left = if is_rejected { 0 } else { usize::MAX };
            queue.change_at_random(&mut rng);
            queue.appends_left = usize::MAX;
            let after = state_of(&queue.shard);
            assert!(!is_rejected || before == after, "seed {seed}, step {step}");
            rejections += usize::from(is_rejected);

            // Only the blocks and tombstones follow the last of these.
            let mut written = queue.log.split_off(1).concat();
            let is_change = |record: &GroupRecord| {
                matches!(part_of(record), Some((SharePart::Delta(_) | SharePart::Progress, true)))
            };
            let complete = written.iter().rposition(is_change).map_or(0, |last| last + 1);
            let is_block = |record: &&GroupRecord| {
                matches!(part_of(record), Some((SharePart::Block(_), true)))
            };
            blocks += written.iter().filter(is_block).count();
            written.truncate(rng.random_range(complete..=written.len()));
            queue.log.push(written);
            assert!(state_of(&queue.elect()) == after, "seed {seed}, step {step}");
            if rng.random_ratio(1, 6) {
                queue.partition().open().check_indexes();
                queue.fail_over();
            }
        }
    }
    assert!(blocks > 20 && rejections > 10, "{blocks} blocks, {rejections} rejections");
}

#[test]
fn deletion_leaves_no_record_of_the_partition_unless_it_is_rejected() {
    let mut queue = Queue::new(ordered());
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    (0..40).for_each(|step| queue.poll_at_random(MEMBERS[step % 2], &mut rng));
    for member in MEMBERS {
        queue.heartbeat(member, LEAVE);
    }
    let topic = queue.id.0;
    let delete = || GroupRequest::AlterShareGroup(ShareChange::Delete(vec![topic]));
    let before = state_of(&queue.shard);
    queue.appends_left = 0;
    queue.submit(delete());
    assert!(state_of(&queue.shard) == before);
    queue.appends_left = usize::MAX;
    queue.submit(delete());
    assert!(queue.shard.iter_committed().all(|record| part_of(&record).is_none()));
}
