//! Remembers the commits of `INSERT` and `DELETE` by user and topic, so that a user's later reads have them.
//!
//! A commit is *confirmed* once the last stable offsets are known to have passed it. Until then, another
//! producer's open transaction can hide it from all readers.
//!
//! **Invariant:** no commit is forgotten. At the limit, the commits of all users become those of everybody,
//! which can only make a read wait for more.

use std::collections::{BTreeMap, HashMap};

use tokio::time::Instant;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use super::requests::End;

/// The most users of topics, and partitions of those, that are remembered separately.
const ITEMS_MAX: usize = if cfg!(test) { 8 } else { 20_000 };

/// The commits through this node.
#[derive(Debug, Default)]
pub(super) struct OwnCommits {
    topics: HashMap<TopicId, OfTopic>,
    /// At least the number of items that count toward [`ITEMS_MAX`].
    items: usize,
}

#[derive(Debug, Default)]
struct OfTopic {
    users: HashMap<String, Written>,
    everybody: Written,
}

#[derive(Debug, Default)]
struct Written {
    /// The end of the last unconfirmed commit in each partition, and its time.
    ends: BTreeMap<PartitionIndex, (Offset, Instant)>,
    /// The number of the moment of the last confirmation.
    confirmed: u64,
}

impl Written {
    /// Returns whether the partition is new.
    fn add(&mut self, partition: PartitionIndex, end: (Offset, Instant)) -> bool {
        let known = self.ends.get(&partition).copied();
        self.ends.insert(partition, known.map_or(end, |known| known.max(end)));
        known.is_none()
    }

    /// Returns whether that has removed the partition.
    fn confirm(&mut self, partition: PartitionIndex, end: Offset, moment: u64) -> bool {
        let is_passed = self.ends.get(&partition).is_some_and(|(known, _)| *known <= end);
        if is_passed {
            self.ends.remove(&partition);
            self.confirmed = self.confirmed.max(moment);
        }
        is_passed
    }
}

/// What a read of a user must wait for.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    pub(super) ends: Vec<End>,
    /// The time of the last of these commits. `None` if there is none.
    pub(super) committed_at: Option<Instant>,
    /// The number of a moment at which all other commits of the user were stable.
    pub(super) confirmed: u64,
}

impl OwnCommits {
    /// Notes a commit. `exists` says which topics have not been deleted.
    pub(super) fn note(
        &mut self,
        user: &str,
        ends: &[End],
        now: Instant,
        exists: &dyn Fn(TopicId) -> bool,
    ) {
        for ((topic, partition), end) in ends {
            let users = &mut self.topics.entry(*topic).or_default().users;
            if !users.contains_key(user) {
                users.insert(user.to_owned(), Written::default());
                self.items += 1;
            }
            let written = users.get_mut(user).expect("it was just added");
            self.items += usize::from(written.add(*partition, (*end, now)));
        }
        if self.items <= ITEMS_MAX {
            return;
        }
        self.items = 0;
        self.topics.retain(|topic, _| exists(*topic));
        for OfTopic { users, everybody } in self.topics.values_mut() {
            for Written { ends, confirmed } in std::mem::take(users).into_values() {
                everybody.confirmed = everybody.confirmed.max(confirmed);
                for (partition, end) in ends {
                    everybody.add(partition, end);
                }
            }
        }
    }

    pub(super) fn unconfirmed(
        &self,
        user: &str,
        topics: impl Iterator<Item = TopicId>,
    ) -> Unconfirmed {
        let mut all = Unconfirmed::default();
        for topic in topics {
            let Some(OfTopic { users, everybody }) = self.topics.get(&topic) else { continue };
            for Written { ends, confirmed } in users.get(user).into_iter().chain([everybody]) {
                all.confirmed = all.confirmed.max(*confirmed);
                for (partition, (end, at)) in ends {
                    all.ends.push(((topic, *partition), *end));
                    all.committed_at = all.committed_at.max(Some(*at));
                }
            }
        }
        all
    }

    /// Notes that the last stable offsets have passed `ends` by the moment with this number.
    pub(super) fn confirm(&mut self, user: &str, ends: &[End], moment: u64) {
        for ((topic, partition), end) in ends {
            let Some(OfTopic { users, everybody }) = self.topics.get_mut(topic) else { continue };
            everybody.confirm(*partition, *end, moment);
            let own = users.get_mut(user);
            self.items -= usize::from(own.is_some_and(|it| it.confirm(*partition, *end, moment)));
        }
    }
}
