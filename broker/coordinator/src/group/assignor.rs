//! The assignors of consumer groups: which member should have which partitions.
//!
//! They are pure functions of the group's members, their subscriptions and the last target assignment, so
//! that every coordinator comes to the same result.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::{PartitionIndex, TopicId};

use super::assignment::Assignment;
use super::ids::TopicIdPartition;
use crate::group::ids::{InstanceId, MemberId};

/// An assignor for consumer groups, by Kafka's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Balanced, and moves as few partitions as possible. Where the balance allows it, a member gets
    /// partitions that have a replica in its rack (KIP-881).
    Uniform,
    /// Gives each member a range of each topic. Topics with the same members and partitions are divided
    /// identically, as joins require.
    Range,
}

/// A member, as an assignor sees it.
#[derive(Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) member_id: &'a MemberId,
    pub(crate) instance_id: Option<&'a InstanceId>,
    pub(crate) topics: BTreeSet<TopicId>,
    /// Its part of the last target assignment.
    pub(crate) had: &'a Assignment,
    /// The partitions that have a replica in its rack.
    pub(crate) in_rack: &'a Assignment,
}

/// The number of partitions of each topic that is read.
pub(crate) type PartitionCounts = BTreeMap<TopicId, i32>;

impl Assignor {
    pub const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// The part of each member, in their order.
    pub(crate) fn assign(
        self,
        members: &[Candidate<'_>],
        topics: &PartitionCounts,
    ) -> Vec<Assignment> {
        match self {
            Self::Uniform => uniform(members, topics),
            Self::Range => range(members, topics),
        }
    }
}

fn partitions_of(topic: TopicId, count: i32) -> impl Iterator<Item = TopicIdPartition> {
    (0..count).map(move |index| (topic, PartitionIndex(index)))
}

fn range(members: &[Candidate<'_>], topics: &PartitionCounts) -> Vec<Assignment> {
    // A static member keeps its position when a new process takes over.
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_unstable_by_key(|&at| (members[at].instance_id, members[at].member_id));
    let mut parts = vec![Assignment::new(); members.len()];
    for (&topic, &count) in topics {
        let readers: Vec<usize> =
            order.iter().copied().filter(|&at| members[at].topics.contains(&topic)).collect();
        let mut partitions = partitions_of(topic, count);
        for (place, &reader) in readers.iter().enumerate() {
            let share = count as usize / readers.len();
            let rest = count as usize % readers.len();
            parts[reader].extend(partitions.by_ref().take(share + usize::from(place < rest)));
        }
    }
    parts
}

/// The parts, and the members by their load.
struct Balance<'a> {
    members: &'a [Candidate<'a>],
    parts: Vec<Assignment>,
    by_load: BTreeSet<(usize, usize)>,
}

impl Balance<'_> {
    /// The reader of a topic that has the fewest partitions, and their number.
    fn least_loaded(&self, topic: TopicId) -> Option<(usize, usize)> {
        let reads = |(_, member): &&(usize, usize)| self.members[*member].topics.contains(&topic);
        self.by_load.iter().find(reads).copied()
    }

    /// A partition that should move from the most loaded member to another one.
    fn next_move(&self) -> Option<(usize, TopicIdPartition, usize)> {
        let (least, _) = *self.by_load.first()?;
        let heavy = self.by_load.iter().rev().take_while(|(load, _)| *load > least + 1);
        heavy.copied().find_map(|(load, from)| {
            self.parts[from].iter().find_map(|partition| {
                let (less, to) = self.least_loaded(partition.0)?;
                (less + 1 < load).then_some((from, *partition, to))
            })
        })
    }

    fn change(&mut self, member: usize, change: impl FnOnce(&mut Assignment)) {
        self.by_load.remove(&(self.parts[member].len(), member));
        change(&mut self.parts[member]);
        self.by_load.insert((self.parts[member].len(), member));
    }
}

fn uniform(members: &[Candidate<'_>], topics: &PartitionCounts) -> Vec<Assignment> {
    let mut free: Assignment =
        topics.iter().flat_map(|(&topic, &count)| partitions_of(topic, count)).collect();
    let mut parts = Vec::with_capacity(members.len());
    for member in members {
        // A member does not keep partitions that are deleted, unsubscribed or already assigned to another
        // one.
        let kept = member.had.iter().filter(|(topic, _)| member.topics.contains(topic));
        parts.push(kept.filter(|partition| free.remove(partition)).copied().collect());
    }
    let loads = parts.iter().map(Assignment::len).enumerate();
    let by_load = loads.map(|(member, load)| (load, member)).collect();
    let mut balance = Balance { members, parts, by_load };
    for partition in free {
        if let Some((_, member)) = balance.least_loaded(partition.0) {
            balance.change(member, |part| _ = part.insert(partition));
        }
    }
    // Each move lowers the sum of the squares of all loads, so this ends.
    while let Some((from, partition, to)) = balance.next_move() {
        balance.change(from, |part| _ = part.remove(&partition));
        balance.change(to, |part| _ = part.insert(partition));
    }
    // An exchange can give a member a partition of a rack that the pass has visited already. Each exchange
    // adds a partition that is read in its rack, so this ends.
    while exchange_by_rack(members, &mut balance.parts) {}
    balance.parts
}

/// Lets pairs of members exchange partitions, so that more of them are read in a rack that has them. No load
/// changes. Returns whether there was an exchange.
fn exchange_by_rack(members: &[Candidate<'_>], parts: &mut [Assignment]) -> bool {
    let mut has_exchanged = false;
    let with_racks = members.iter().enumerate().filter(|(_, member)| !member.in_rack.is_empty());
    for (at, member) in members.iter().enumerate() {
        let mut remote: Assignment = parts[at].difference(member.in_rack).copied().collect();
        for (other_at, other) in with_racks.clone() {
            let wanted = remote.iter().filter(|partition| {
                other.in_rack.contains(partition) && other.topics.contains(&partition.0)
            });
            let offered = parts[other_at].iter().filter(|partition| {
                let is_no_worse =
                    member.in_rack.contains(partition) || !other.in_rack.contains(partition);
                is_no_worse && member.topics.contains(&partition.0)
            });
            for (given, taken) in wanted.copied().zip(offered.copied()).collect::<Vec<_>>() {
                has_exchanged = true;
                remote.remove(&given);
                if !member.in_rack.contains(&taken) {
                    remote.insert(taken);
                }
                for (owner, old, new) in [(at, given, taken), (other_at, taken, given)] {
                    parts[owner].remove(&old);
                    parts[owner].insert(new);
                }
            }
        }
    }
    has_exchanged
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its id, its topics, its partitions, and the partitions in its rack.
    struct Member(MemberId, BTreeSet<TopicId>, Assignment, Assignment);

    fn topic(number: u128) -> TopicId {
        TopicId(uuid::Uuid::from_u128(number))
    }

    fn members(topics: &[&[u128]]) -> Vec<Member> {
        let topics = topics.iter().enumerate();
        let member = |(at, topics): (usize, &&[u128])| {
            let topics = topics.iter().map(|number| topic(*number)).collect();
            Member(format!("m{at}").into(), topics, Assignment::new(), Assignment::new())
        };
        topics.map(member).collect()
    }

    fn candidates(members: &[Member]) -> Vec<Candidate<'_>> {
        let candidates = members.iter().map(|Member(member_id, topics, had, in_rack)| Candidate {
            member_id,
            instance_id: None,
            topics: topics.clone(),
            had,
            in_rack,
        });
        candidates.collect()
    }

    fn assign(assignor: Assignor, members: &mut [Member], counts: &[(u128, i32)]) -> Vec<usize> {
        let candidates = candidates(members);
        let counts: PartitionCounts =
            counts.iter().map(|(number, count)| (topic(*number), *count)).collect();
        let parts = assignor.assign(&candidates, &counts);
        let all: usize = counts.values().map(|count| *count as usize).sum();
        let union: Assignment = parts.iter().flatten().copied().collect();
        assert_eq!(union.len(), all, "every partition has an owner");
        assert_eq!(parts.iter().map(Assignment::len).sum::<usize>(), all, "and only one");
        for (member, part) in members.iter_mut().zip(&parts) {
            assert!(part.iter().all(|(topic, _)| member.1.contains(topic)));
            member.2.clone_from(part);
        }
        parts.iter().map(Assignment::len).collect()
    }

    #[test]
    fn uniform_is_balanced_and_moves_few_partitions() {
        let mut group = members(&[&[1, 2], &[1, 2], &[1, 2]]);
        assert_eq!(assign(Assignor::Uniform, &mut group, &[(1, 7), (2, 4)]), [4, 4, 3]);
        let before: Vec<_> = group.iter().map(|member| member.2.clone()).collect();
        group.extend(members(&[&[1, 2]]));
        group[3].0 = "m3".into();
        assert_eq!(assign(Assignor::Uniform, &mut group, &[(1, 7), (2, 4)]), [3, 3, 3, 2]);
        let moved = group.iter().zip(&before).map(|(now, had)| had.difference(&now.2).count());
        assert_eq!(moved.sum::<usize>(), 2);
        // A member leaves, and a topic shrinks because it is created again.
        group.remove(0);
        assert_eq!(assign(Assignor::Uniform, &mut group, &[(1, 2), (2, 4)]), [2, 2, 2]);
    }

    #[test]
    fn uniform_respects_subscriptions() {
        let mut group = members(&[&[1], &[1, 2], &[2, 3]]);
        assert_eq!(assign(Assignor::Uniform, &mut group, &[(1, 6), (2, 6), (3, 1)]), [4, 4, 5]);
        let mut group = members(&[&[1], &[2]]);
        assert_eq!(assign(Assignor::Uniform, &mut group, &[(1, 1), (2, 9)]), [1, 9]);
    }

    #[test]
    fn uniform_prefers_the_rack_of_a_member_but_stays_balanced() {
        let one: &[u128] = &[1];
        let mut group = members(&[one; 3]);
        let partitions = |from, until| partitions_of(topic(1), until).skip(from).collect();
        for (member, from) in group.iter_mut().zip([6, 0, 3]) {
            member.3 = partitions(from, from as i32 + 3);
        }
        for _ in 0..2 {
            assert_eq!(assign(Assignor::Uniform, &mut group, &[(1, 9)]), [3, 3, 3]);
            assert!(group.iter().all(|Member(_, _, part, in_rack)| part == in_rack));
        }
        // All replicas are in the first member's rack.
        for (member, until) in group.iter_mut().zip([9, 0, 0]) {
            member.3 = partitions(0, until);
        }
        let before: Vec<_> = group.iter().map(|member| member.2.clone()).collect();
        assign(Assignor::Uniform, &mut group, &[(1, 9)]);
        assert!(group.iter().map(|member| &member.2).eq(&before), "nothing is gained by a move");
    }

    #[test]
    fn uniform_gives_each_member_its_rack_whatever_the_order_of_joins() {
        const ORDERS: [[usize; 3]; 6] =
            [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        for (racks, joins) in ORDERS.iter().flat_map(|racks| ORDERS.map(|joins| (racks, joins))) {
            let mut group = Vec::new();
            for at in joins {
                let in_rack = partitions_of(topic(1), 9).skip(3 * racks[at]).take(3).collect();
                let topics = [topic(1)].into();
                group.push(Member(format!("m{at}").into(), topics, Assignment::new(), in_rack));
                group.sort_by(|a, b| a.0.cmp(&b.0));
                assign(Assignor::Uniform, &mut group, &[(1, 9)]);
            }
            let is_local = |Member(_, _, part, in_rack): &Member| part == in_rack;
            assert!(group.iter().all(is_local), "racks {racks:?}, joins {joins:?}");
        }
    }

    #[test]
    fn range_divides_topics_identically() {
        let mut group = members(&[&[1, 2], &[1, 2], &[1]]);
        assert_eq!(assign(Assignor::Range, &mut group, &[(1, 5), (2, 5)]), [5, 4, 1]);
        let mut group = members(&[&[1, 2], &[1, 2]]);
        assign(Assignor::Range, &mut group, &[(1, 3), (2, 3)]);
        for Member(_, _, part, _) in &group {
            let of = |number| -> Vec<_> {
                part.iter().filter(|it| it.0 == topic(number)).map(|it| it.1).collect()
            };
            assert_eq!(of(1), of(2));
        }
    }
}
