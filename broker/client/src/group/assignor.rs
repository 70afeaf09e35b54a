//! Assigns partitions to the members of a group: Kafka's `RangeAssignor` without racks.
//!
//! The partitions of each topic are divided into one range per subscribed member. If they cannot be
//! divided evenly, the first ranges are one longer. Any member may be the leader that computes this, so
//! members are sorted as in Kafka (`AbstractPartitionAssignor.MemberInfo`): first those with an instance
//! id, by that id, then the others by member id.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use vltava_protocol::ids::PartitionIndex;

use super::protocol::Partitions;

/// The name of this assignor in the group's protocol.
pub const RANGE: &str = "range";

/// A member, as the leader sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscriber {
    pub member_id: String,
    /// The id of a static member (KIP-345).
    pub instance_id: Option<String>,
    pub topics: Vec<String>,
}

/// Returns the partitions of each member, by member id. `counts` is the number of partitions of each
/// topic, 0 if the topic does not exist yet.
pub fn range(
    mut subscribers: Vec<Subscriber>,
    counts: &BTreeMap<String, usize>,
) -> BTreeMap<String, Partitions> {
    subscribers.sort_by(order);
    let mut shares: BTreeMap<String, Partitions> =
        subscribers.iter().map(|one| (one.member_id.clone(), Partitions::new())).collect();
    for (topic, &count) in counts {
        let readers: Vec<&Subscriber> =
            subscribers.iter().filter(|one| one.topics.contains(topic)).collect();
        for (place, reader) in readers.iter().enumerate() {
            let run = run(place, readers.len(), count);
            if !run.is_empty() {
                let share = shares.get_mut(&reader.member_id).expect("every member has a share");
                share.insert(topic.clone(), run);
            }
        }
    }
    shares
}

fn order(a: &Subscriber, b: &Subscriber) -> Ordering {
    match (&a.instance_id, &b.instance_id) {
        (Some(a), Some(b)) => a.cmp(b),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => a.member_id.cmp(&b.member_id),
    }
}

/// Returns the range of the member at `place` among `readers`.
fn run(place: usize, readers: usize, partitions: usize) -> Vec<PartitionIndex> {
    let length = partitions / readers;
    let longer = partitions % readers;
    let start = place * length + place.min(longer);
    let end = start + length + usize::from(place < longer);
    (start..end).map(|index| PartitionIndex(index as i32)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscriber(member_id: &str, instance_id: Option<&str>, topics: &[&str]) -> Subscriber {
        Subscriber {
            member_id: member_id.to_owned(),
            instance_id: instance_id.map(str::to_owned),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        }
    }

    fn check(subscribers: &[Subscriber], counts: &[(&str, usize)], expected: &[(&str, &str)]) {
        let counts = counts.iter().map(|(topic, count)| ((*topic).to_owned(), *count)).collect();
        let shares = range(subscribers.to_vec(), &counts);
        let shown: Vec<(&str, String)> = shares
            .iter()
            .map(|(member, share)| {
                let parts = share.iter().flat_map(|(topic, partitions)| {
                    partitions.iter().map(move |partition| format!("{topic}{partition}"))
                });
                (member.as_str(), parts.collect::<Vec<_>>().join(" "))
            })
            .collect();
        let shown: Vec<(&str, &str)> = shown.iter().map(|(m, s)| (*m, s.as_str())).collect();
        assert_eq!(shown, expected);
    }

    #[test]
    fn range_assignment_matches_kafka() {
        let two = [subscriber("b", None, &["t"]), subscriber("a", None, &["t"])];
        check(&two, &[("t", 3)], &[("a", "t0 t1"), ("b", "t2")]);
        check(&two, &[("t", 1)], &[("a", "t0"), ("b", "")]);
        check(&two, &[], &[("a", ""), ("b", "")]);
        let three = [&two[..], &[subscriber("c", None, &["t"])]].concat();
        check(&three, &[("t", 8)], &[("a", "t0 t1 t2"), ("b", "t3 t4 t5"), ("c", "t6 t7")]);
    }

    #[test]
    fn only_subscribers_get_partitions_of_a_topic() {
        let members = [subscriber("a", None, &["t", "u"]), subscriber("b", None, &["u"])];
        check(&members, &[("t", 2), ("u", 2), ("v", 2)], &[("a", "t0 t1 u0"), ("b", "u1")]);
    }

    #[test]
    fn static_members_come_first() {
        let members = [
            subscriber("a", None, &["t"]),
            subscriber("z", Some("1"), &["t"]),
            subscriber("y", Some("2"), &["t"]),
        ];
        check(&members, &[("t", 3)], &[("a", "t2"), ("y", "t1"), ("z", "t0")]);
    }
}
