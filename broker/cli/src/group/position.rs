//! The progress of a group in each partition: its committed offset, and the end of the log.

use std::collections::{BTreeMap, HashMap};

use vltava_client::group::protocol::Partitions;
use vltava_client::group::share::SHARE;
use vltava_client::group::{Committed, GroupDescription, GroupMember};
use vltava_client::{Client, ClusterTopic, LATEST};
use vltava_findings::text::plural;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_storage::log::OFFSETS_SKIPPED;

use crate::skipped::start_of_newest;
use crate::{CommandError, output};

/// The progress of a group in a partition that it reads or has committed an offset for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Position {
    pub topic: String,
    pub partition: PartitionIndex,
    pub committed: Option<Committed>,
    /// The end of the log; none if it is unknown, as for a deleted topic.
    pub end: Option<Offset>,
    /// The lag without skipped offsets, or that of a share group as the broker reports it.
    pub known_lag: Option<i64>,
    /// The member that reads it, by its index in the description.
    pub owner: Option<usize>,
}

impl Position {
    /// The number of unread records.
    pub(super) fn lag(&self) -> Option<i64> {
        let committed = self.committed.as_ref()?.offset;
        self.known_lag.or_else(|| Some((self.end?.0 - committed.0).max(0)))
    }

    /// The member that reads it.
    pub(super) fn owner_of<'a>(&self, group: &'a GroupDescription) -> Option<&'a GroupMember> {
        self.owner.map(|place| &group.members[place])
    }
}

/// A number, or `-`.
pub(super) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// The descriptions of these topics. Deleted ones are missing.
pub(super) async fn topics_of(
    client: &mut Client,
    names: impl IntoIterator<Item = &String>,
) -> Result<HashMap<String, ClusterTopic>, CommandError> {
    let mut names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    names.sort_unstable();
    names.dedup();
    let topics = client.cluster(Some(&names), false).await?.topics.into_iter();
    Ok(topics.filter(|one| one.error == 0).map(|one| (one.name.clone(), one)).collect())
}

/// The positions of a group, by topic and partition.
pub(super) async fn positions(
    client: &mut Client,
    group: &GroupDescription,
) -> Result<Vec<Position>, CommandError> {
    let mut shared = BTreeMap::new();
    let mut committed = if group.kind == SHARE {
        shared = client.share_offsets(&group.group).await?;
        shared.iter().map(|(place, offset)| (place.clone(), offset.committed())).collect()
    } else {
        client.committed(&group.group, None).await?
    };
    let mut owners: BTreeMap<(String, PartitionIndex), Option<usize>> =
        committed.keys().map(|place| (place.clone(), None)).collect();
    for (place, member) in group.members.iter().enumerate() {
        for (topic, partitions) in &member.assignment {
            let owned = partitions.iter().map(|index| ((topic.clone(), *index), Some(place)));
            owners.extend(owned);
        }
    }
    let mut wanted = Partitions::new();
    for (topic, partition) in owners.keys() {
        wanted.entry(topic.clone()).or_default().push(*partition);
    }
    let topics = topics_of(client, wanted.keys()).await?;
    let mut ends = HashMap::new();
    for (name, partitions) in &wanted {
        let Some(topic) = topics.get(name) else { continue };
        // The request would fail for all of them if one had no leader.
        let has_leader = |index: &&PartitionIndex| {
            topic.partitions.iter().any(|one| one.index == **index && one.leader.is_some())
        };
        let led: Vec<PartitionIndex> = partitions.iter().filter(has_leader).copied().collect();
        if led.len() < partitions.len() {
            let missing = plural(partitions.len() - led.len(), "partition");
            output::warn(&format!("the lag of {missing} of {name} is unknown: no leader"));
        }
        let found = client.list_offsets(topic, &led, LATEST).await?;
        ends.extend(found.into_iter().map(|(index, end)| ((name.clone(), index), end)));
    }
    let position = |(place, owner): ((String, PartitionIndex), Option<usize>)| Position {
        committed: committed.remove(&place),
        end: ends.get(&place).copied(),
        known_lag: shared.get(&place).and_then(|offset| offset.lag),
        owner,
        topic: place.0,
        partition: place.1,
    };
    let mut positions: Vec<Position> = owners.into_iter().map(position).collect();
    for position in positions.iter_mut().filter(|position| position.known_lag.is_none()) {
        if let (Some(lag @ OFFSETS_SKIPPED..), Some(end)) = (position.lag(), position.end) {
            // Offsets are skipped in whole billions, so counting past the remainder reaches them.
            let (topic, start) = (&topics[&position.topic], Offset(end.0 - lag));
            let count = lag % OFFSETS_SKIPPED + 1;
            let local = client.local_start(topic, position.partition).await?;
            let from = start_of_newest(client, topic, position.partition, start..end, count, local)
                .await?;
            if (start..local).contains(&from) {
                let name = format!("{}-{}", position.topic, position.partition);
                output::warn(&format!("the lag of {name} may include skipped offsets"));
            }
            position.known_lag = Some(from - start + count);
        }
    }
    Ok(positions)
}
