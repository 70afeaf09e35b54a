//! The assignor of share groups.
//!
//! Several members get the same partition, so that a slow one does not delay its records. For each topic:
//!
//! - a partition has at least [`MEMBERS_PER_PARTITION_MIN`] members, if there are that many, and a member has
//!   at least one partition;
//! - the numbers of partitions of two members differ by at most one, and so do the numbers of members of two
//!   partitions;
//! - a member loses a partition only if that balance requires it.

use std::collections::BTreeSet;

use vltava_protocol::ids::{PartitionIndex, TopicId};

use crate::group::assignment::Assignment;
use crate::group::assignor::{Candidate, PartitionCounts};

/// The minimum number of members that share a partition.
const MEMBERS_PER_PARTITION_MIN: usize = 3;

/// The part of each member, in their order.
pub(in crate::group) fn assign(
    members: &[Candidate<'_>],
    topics: &PartitionCounts,
) -> Vec<Assignment> {
    let mut parts = vec![Assignment::new(); members.len()];
    for (&topic, &count) in topics {
        let readers: Vec<usize> =
            (0..members.len()).filter(|&at| members[at].topics.contains(&topic)).collect();
        if readers.is_empty() || count <= 0 {
            continue;
        }
        let mut plan = Plan::new(readers.len(), count as usize);
        for (reader, &at) in readers.iter().enumerate() {
            for (_, index) in members[at].had.range(id(topic, 0)..id(topic, count as usize)) {
                plan.give(index.0 as usize, reader);
            }
        }
        plan.complete();
        for (at, partitions) in readers.into_iter().zip(plan.readers.links) {
            parts[at].extend(partitions.into_iter().map(|partition| id(topic, partition)));
        }
    }
    parts
}

fn id(topic: TopicId, partition: usize) -> (TopicId, PartitionIndex) {
    (topic, PartitionIndex(partition as i32))
}

/// The assignment of one topic. Readers and partitions are numbered from zero.
struct Plan {
    /// The partitions of each reader.
    readers: Side,
    /// The readers of each partition.
    partitions: Side,
}

/// The readers with their partitions, or the reverse.
struct Side {
    links: Vec<BTreeSet<usize>>,
    /// All of them, by the number of their links.
    by_load: BTreeSet<(usize, usize)>,
}

impl Plan {
    fn new(readers: usize, partitions: usize) -> Self {
        Self { readers: Side::new(readers), partitions: Side::new(partitions) }
    }

    fn complete(&mut self) {
        let readers_min = MEMBERS_PER_PARTITION_MIN.min(self.readers.links.len());
        while let (load, partition) = self.partitions.least_loaded()
            && load < readers_min
        {
            let (most, crowded) = self.partitions.most_loaded();
            if most > readers_min && self.readers.least_loaded().0 > 0 {
                self.move_reader(crowded, partition);
            } else {
                let mut readers = self.readers.by_load.iter().map(|(_, reader)| *reader);
                let reader = readers.find(|it| !self.partitions.links[partition].contains(it));
                self.give(partition, reader.expect("the partition lacks a reader"));
            }
        }
        // The search for a partition continues where the last one ended, to keep the work linear.
        let mut cursor = 0;
        while let ((least, to), (most, from)) =
            (self.readers.least_loaded(), self.readers.most_loaded())
            && most > least + 1
        {
            cursor = self.readers.movable(from, to, cursor);
            self.take(cursor, from);
            self.give(cursor, to);
        }
        // If a reader is still idle, no other one has several partitions.
        while let (0, reader) = self.readers.least_loaded() {
            self.give(self.partitions.least_loaded().1, reader);
        }
        while let ((least, to), (most, from)) =
            (self.partitions.least_loaded(), self.partitions.most_loaded())
            && most > least + 1
        {
            self.move_reader(from, to);
        }
    }

    fn move_reader(&mut self, from: usize, to: usize) {
        let reader = self.partitions.movable(from, to, 0);
        self.take(from, reader);
        self.give(to, reader);
    }

    fn give(&mut self, partition: usize, reader: usize) {
        self.readers.change(reader, |links| links.insert(partition));
        self.partitions.change(partition, |links| links.insert(reader));
    }

    fn take(&mut self, partition: usize, reader: usize) {
        self.readers.change(reader, |links| links.remove(&partition));
        self.partitions.change(partition, |links| links.remove(&reader));
    }
}

impl Side {
    fn new(count: usize) -> Self {
        let by_load = (0..count).map(|at| (0, at)).collect();
        Self { links: vec![BTreeSet::new(); count], by_load }
    }

    /// The smallest number of links, and who has it.
    fn least_loaded(&self) -> (usize, usize) {
        *self.by_load.first().expect("a topic has readers and partitions")
    }

    fn most_loaded(&self) -> (usize, usize) {
        *self.by_load.last().expect("a topic has readers and partitions")
    }

    /// A link that `from` has and `to` lacks: the first one from `cursor` on, or else before it.
    fn movable(&self, from: usize, to: usize, cursor: usize) -> usize {
        let mut links = self.links[from].range(cursor..).chain(self.links[from].range(..cursor));
        *links.find(|link| !self.links[to].contains(link)).expect("it has more links")
    }

    fn change(&mut self, at: usize, change: impl FnOnce(&mut BTreeSet<usize>) -> bool) {
        self.by_load.remove(&(self.links[at].len(), at));
        change(&mut self.links[at]);
        self.by_load.insert((self.links[at].len(), at));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::group::ids::MemberId;

    const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(1));

    /// Assigns the topic again and checks the balance. Returns how many partitions members have lost.
    fn reassign(group: &mut BTreeMap<MemberId, Assignment>, count: usize) -> usize {
        let none = Assignment::new();
        let candidates = group.iter().map(|(member_id, had)| Candidate {
            member_id,
            instance_id: None,
            topics: [TOPIC].into(),
            had,
            in_rack: &none,
        });
        let parts = assign(&candidates.collect::<Vec<_>>(), &[(TOPIC, count as i32)].into());
        let readers = |at| parts.iter().filter(|part| part.contains(&id(TOPIC, at))).count();
        let readers: BTreeSet<usize> = (0..count).map(readers).collect();
        let loads: BTreeSet<usize> = parts.iter().map(Assignment::len).collect();
        let readers_min = MEMBERS_PER_PARTITION_MIN.min(parts.len());
        for (numbers, least) in [(readers, readers_min), (loads, 1)] {
            let (min, max) = (*numbers.first().unwrap(), *numbers.last().unwrap());
            assert!(min >= least && max - min <= 1, "{parts:?}");
        }
        let assigned: usize = parts.iter().map(Assignment::len).sum();
        assert_eq!(assigned, parts.len().max(count * readers_min), "no more than needed");
        let lost = group
            .values_mut()
            .zip(parts)
            .map(|(had, part)| std::mem::replace(had, part.clone()).difference(&part).count());
        lost.sum()
    }

    #[test]
    fn random_changes_keep_the_balance_and_move_few_partitions() {
        for seed in 0..60 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut count = rng.random_range(1..14);
            let members = (0..rng.random_range(1..40)).map(|at| format!("m{at}").into());
            let mut group: BTreeMap<MemberId, _> =
                members.map(|id| (id, Assignment::new())).collect();
            reassign(&mut group, count);
            for _ in 0..25 {
                let member_id = MemberId::from(format!("m{}", rng.random_range(0..40)));
                if rng.random_ratio(1, 10) {
                    let added = rng.random_range(1..4);
                    count += added;
                    let lost = reassign(&mut group, count);
                    assert!(lost <= added * group.len().div_ceil(count).max(3), "seed {seed}");
                } else if !group.contains_key(&member_id) {
                    group.insert(member_id.clone(), Assignment::new());
                    let lost = reassign(&mut group, count);
                    assert!(lost <= group[&member_id].len(), "seed {seed}");
                } else if group.len() > 1 {
                    let had = group.remove(&member_id).unwrap().len();
                    assert!(reassign(&mut group, count) <= had.div_ceil(2), "seed {seed}");
                }
                assert_eq!(reassign(&mut group, count), 0, "seed {seed}");
            }
        }
    }
}
