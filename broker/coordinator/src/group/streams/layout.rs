//! Derives the tasks and the internal topics of a topology from the partition counts of existing topics.
//!
//! The steps have the same order as in Kafka Streams with the classic protocol, so that an application can
//! keep its internal topics when it changes the protocol. In particular, a count that copartitioning has
//! changed is not passed on to later repartition topics.
//!
//! The cost does not depend on the partition counts. There are no tasks until all their partitions exist.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ids::TopicName;
use vltava_protocol::messages::streams::{Status, Subtopology, TopicInfo};

use super::task::{TaskCount, TaskCounts};
use super::topology::{Topology, internal_topics, largest_input, separate_changelogs};

/// The number of missing topics that a status names, as in Kafka.
const MISSING_NAMES_MAX: usize = 3;
/// The number of copartitioned topics that a status names. Its detail must fit into a string of the protocol.
const COPARTITIONED_NAMES_MAX: usize = 50;

/// The tasks and the topics of a topology in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The tasks to assign. There are none unless the group is ready.
    pub tasks: TaskCounts,
    pub not_ready: Option<NotReady>,
    /// The partition count of each input and changelog. It is empty if a source topic is missing, or if a
    /// count is wrong.
    pub partitions: BTreeMap<TopicName, i32>,
    /// The internal topics to create, with their partition counts.
    pub missing: Vec<TopicInfo>,
}

/// The reason why a group has no tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotReady {
    pub cause: Cause,
    /// A message that names the topics, in Kafka's wording.
    pub detail: String,
}

/// The kind of that reason. Its value is the status code in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Cause {
    MissingSourceTopics = Status::MISSING_SOURCE_TOPICS,
    IncorrectlyPartitionedTopics = Status::INCORRECTLY_PARTITIONED_TOPICS,
    MissingInternalTopics = Status::MISSING_INTERNAL_TOPICS,
}

/// Returns the partition count of a topic, if it exists.
pub type PartitionsOf<'a> = &'a dyn Fn(&str) -> Option<i32>;

type Counts<'a> = BTreeMap<&'a str, i32>;

impl Layout {
    pub fn new(topology: &Topology, partitions_of: PartitionsOf<'_>) -> Self {
        Self::derive(topology, partitions_of)
            .unwrap_or_else(|reason| Self { not_ready: Some(reason), ..Self::default() })
    }

    fn derive(topology: &Topology, partitions_of: PartitionsOf<'_>) -> Result<Self, NotReady> {
        let all = &topology.sorted().subtopologies;
        let mut counts = topology.input_counts(source_counts(all, partitions_of)?);
        keep_ambiguous_counts(all, &mut counts, partitions_of);

        let mut layout = Self::default();
        let mut changelog_counts = Vec::new();
        for subtopology in all {
            for group in copartition_groups(subtopology) {
                let count = common_count(&group, &counts)?;
                counts.extend(group.into_iter().map(|(topic, _)| (topic, count)));
            }
            let count = largest_input(subtopology, &counts);
            let is_stateful = !subtopology.state_changelog_topics.is_empty();
            let id = subtopology.subtopology_id.as_str();
            layout.tasks.insert(id.into(), TaskCount { count, is_stateful });
            changelog_counts.extend(separate_changelogs(subtopology).map(|it| (&*it.name, count)));
        }
        counts.extend(changelog_counts);

        for topic in all.iter().flat_map(internal_topics) {
            let name = topic.name.as_str();
            let expected = counts[name];
            match partitions_of(name) {
                None => layout.missing.push(TopicInfo { partitions: expected, ..topic.clone() }),
                Some(found) if found == expected => {}
                Some(found) => {
                    return Err(incorrect(format!(
                        "Existing topic {name} has different number of partitions: expected \
                         {expected}, found {found}"
                    )));
                }
            }
        }
        if !layout.missing.is_empty() {
            let names = layout.missing.iter().map(|topic| topic.name.as_str()).collect();
            let detail = format!("Internal topics are missing: {}", list(names, MISSING_NAMES_MAX));
            layout.not_ready = Some(NotReady { cause: Cause::MissingInternalTopics, detail });
            layout.tasks.clear();
        }
        layout.partitions = counts.into_iter().map(|(name, count)| (name.into(), count)).collect();
        Ok(layout)
    }
}

fn source_counts<'a>(
    all: &'a [Subtopology],
    partitions_of: PartitionsOf<'_>,
) -> Result<Counts<'a>, NotReady> {
    let mut counts = Counts::new();
    let mut missing = Vec::new();
    for topic in all.iter().flat_map(|it| &it.source_topics) {
        if let Some(count) = partitions_of(topic) {
            counts.insert(topic, count);
        } else {
            missing.push(topic.as_str());
        }
    }
    if missing.is_empty() {
        return Ok(counts);
    }
    let detail = format!("Source topics {} are missing.", list(missing, MISSING_NAMES_MAX));
    Err(NotReady { cause: Cause::MissingSourceTopics, detail })
}

/// A count that is derived from another derived count may depend on the order of the subtopologies. Kafka's
/// broker and the classic protocol use different orders, both from hash tables. So if such a topic exists, it
/// keeps its count. That is safe, because copartitioning and the changelogs are checked afterwards.
fn keep_ambiguous_counts<'a>(
    all: &'a [Subtopology],
    counts: &mut Counts<'a>,
    partitions_of: PartitionsOf<'_>,
) {
    let is_derived = |topic: &TopicInfo| topic.partitions == 0;
    let writers = all.iter().filter(|it| it.repartition_source_topics.iter().any(is_derived));
    let sinks: BTreeSet<_> = writers.flat_map(|it| &it.repartition_sink_topics).collect();
    for topic in all.iter().flat_map(|it| &it.repartition_source_topics) {
        if is_derived(topic)
            && sinks.contains(&topic.name)
            && let Some(count) = partitions_of(&topic.name)
        {
            counts.insert(&topic.name, count);
        }
    }
}

/// Where the partition count of an input comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Source,
    Fixed,
    Derived,
}

type Input<'a> = (&'a str, Origin);

/// The copartition groups of a subtopology. Groups with a common topic are merged, and none is empty.
fn copartition_groups(subtopology: &Subtopology) -> Vec<Vec<Input<'_>>> {
    let source = |at: &i16| (subtopology.source_topics[*at as usize].as_str(), Origin::Source);
    let repartition = |at: &i16| {
        let topic = &subtopology.repartition_source_topics[*at as usize];
        (topic.name.as_str(), if topic.partitions == 0 { Origin::Derived } else { Origin::Fixed })
    };
    let mut neighbors: BTreeMap<Input<'_>, Vec<Input<'_>>> = BTreeMap::new();
    for group in &subtopology.copartition_groups {
        let sources = group.source_topics.iter().map(source);
        let mut inputs = sources.chain(group.repartition_source_topics.iter().map(repartition));
        let Some(first) = inputs.next() else { continue };
        for input in inputs {
            neighbors.entry(first).or_default().push(input);
            neighbors.entry(input).or_default().push(first);
        }
    }
    let mut groups = Vec::new();
    while let Some((first, mut pending)) = neighbors.pop_first() {
        let mut group = vec![first];
        while let Some(input) = pending.pop() {
            if let Some(more) = neighbors.remove(&input) {
                group.push(input);
                pending.extend(more);
            }
        }
        groups.push(group);
    }
    groups
}

/// The partition count for a copartition group. Source topics decide it, or else the fixed counts, or else
/// the largest derived count.
fn common_count(group: &[Input<'_>], counts: &Counts<'_>) -> Result<i32, NotReady> {
    let with = |origin: Origin| {
        group.iter().filter(move |it| it.1 == origin).map(|it| (it.0, counts[it.0]))
    };
    let deciding = group.iter().map(|(_, origin)| *origin).min().expect("no group is empty");
    let common = with(deciding).map(|(_, count)| count).max().expect("an input has that origin");
    if deciding != Origin::Derived && with(deciding).any(|(_, count)| count != common) {
        let all: Vec<_> = with(deciding).map(|(topic, count)| format!("{topic}={count}")).collect();
        return Err(incorrect(format!(
            "Following topics do not have the same number of partitions: [{{{}}}]",
            list(all.iter().map(String::as_str).collect(), COPARTITIONED_NAMES_MAX)
        )));
    }
    match with(Origin::Fixed).find(|(_, count)| *count != common) {
        Some((topic, count)) => Err(incorrect(format!(
            "Number of partitions [{count}] of repartition topic [{topic}] doesn't match number of \
             partitions [{common}] of the source topic."
        ))),
        None => Ok(common),
    }
}

/// Lists the first topics in the order of their names, and counts the others. A name may be followed by `=`
/// and a value.
fn list(mut topics: Vec<&str>, names_max: usize) -> String {
    topics.sort_unstable_by_key(|topic| topic.split('=').next());
    let (named, others) = topics.split_at(topics.len().min(names_max));
    match others.len() {
        0 => named.join(", "),
        count => format!("{} and {count} additional topics", named.join(", ")),
    }
}

fn incorrect(detail: String) -> NotReady {
    NotReady { cause: Cause::IncorrectlyPartitionedTopics, detail }
}

#[cfg(test)]
mod tests;
