//! The topology of a streams group: which topics each subtopology reads and writes.
//!
//! The checks here need no metadata. They must accept these shapes, which Kafka Streams produces:
//!
//! - An optimized table or a read-only store uses its input topic as its changelog.
//! - The repartition topics of a foreign-key join form a cycle.
//! - Copartition groups may overlap.

use std::collections::{BTreeMap, BTreeSet};

use vltava_metadata::image::TopicKind;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{METADATA_TOPIC, PartitionIndex, TopicName};
use vltava_protocol::messages::streams::{self as wire, Subtopology, TopicInfo};

use super::task::Task;
use crate::group::ids::Text;
use crate::group::rejection::Rejection;

/// A topology is one record. With the longest group id as its key, it still fits into a batch of 1 MiB.
const TOPOLOGY_BYTES_MAX: usize = 960 << 10;
/// How often a topology may name a topic, in its lists and its copartition groups. That bounds the time for
/// which a layout holds the coordinator's lock.
const TOPICS_MAX: usize = 5_000;
/// An upper bound of the bytes that an element of a list has in that record, apart from its strings.
const ELEMENT_BYTES_MAX: usize = 12;
/// The estimated memory of such an element, apart from its strings.
const ELEMENT_WEIGHT: usize = 144;
/// Each comparison of tasks reads the id of their subtopology. Kafka Streams uses small numbers.
pub(super) const ID_BYTES_MAX: usize = 255;

/// A valid topology. All its lists are sorted, so equality does not depend on the order in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    sorted: wire::Topology,
    /// The position and the id of the subtopology that reads each source or repartition topic.
    readers: BTreeMap<TopicName, (usize, Text)>,
    weight: usize,
}

impl Topology {
    /// Validates and sorts the topology of a request or a record.
    pub fn new(mut topology: wire::Topology) -> Result<Self, Rejection> {
        let (mut bytes, mut weight) = (0, 0);
        for length in topology.subtopologies.iter().flat_map(element_lengths) {
            bytes += ELEMENT_BYTES_MAX + length;
            // The index of readers and the layout have their own copies of the names.
            weight += ELEMENT_WEIGHT + 3 * length;
        }
        if bytes > TOPOLOGY_BYTES_MAX {
            return Err(invalid(format!(
                "the topology has about {bytes} bytes, but at most {TOPOLOGY_BYTES_MAX} are allowed"
            )));
        }
        let named = |it| topics(it).count() + copartition_elements(it);
        let named: usize = topology.subtopologies.iter().map(named).sum();
        if named > TOPICS_MAX {
            return Err(invalid(format!(
                "the topology names topics {named} times, but at most {TOPICS_MAX} are allowed"
            )));
        }
        for subtopology in &mut topology.subtopologies {
            check_subtopology(subtopology)?;
            sort_subtopology(subtopology)?;
        }
        topology.subtopologies.sort_unstable_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
        let readers = index_readers(&topology.subtopologies)?;
        let topology = Self { sorted: topology, readers, weight };
        topology.check_internal_topics()?;
        Ok(topology)
    }

    /// The topology as it is stored and described.
    pub fn sorted(&self) -> &wire::Topology {
        &self.sorted
    }

    pub fn epoch(&self) -> i32 {
        self.sorted.epoch
    }

    /// The estimated memory of the topology and its layout, in bytes.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Whether this is a source topic or a repartition topic.
    pub fn reads(&self, topic: &str) -> bool {
        self.readers.contains_key(topic)
    }

    /// The task that reads a partition. This does not check that the partition exists.
    pub fn task_of(&self, topic: &str, partition: PartitionIndex) -> Option<Task> {
        self.readers.get(topic).map(|(_, id)| Task { subtopology: id.clone(), partition })
    }

    /// The source and repartition topics that a subtopology reads. An unknown id has none.
    pub fn inputs_of<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let all = &self.sorted.subtopologies;
        let found = all.binary_search_by(|it| it.subtopology_id.as_str().cmp(id));
        found.ok().map(|at| &all[at]).into_iter().flat_map(inputs)
    }

    /// All topics that the topology names.
    pub fn topics(&self) -> BTreeSet<&str> {
        self.sorted.subtopologies.iter().flat_map(topics).collect()
    }

    /// The partition counts of all inputs before copartitioning, given those of the source topics.
    ///
    /// Kafka visits the subtopologies in rounds. The first time that one has an input with a known count, its
    /// undecided sinks get the largest such count. It cannot wait for all inputs, because of cycles. This
    /// function skips the visits that decide nothing, so a long chain does not take quadratic time.
    pub(super) fn input_counts<'a>(
        &'a self,
        mut counts: BTreeMap<&'a str, i32>,
    ) -> BTreeMap<&'a str, i32> {
        let all = &self.sorted.subtopologies;
        let repartition_topics = all.iter().flat_map(|it| &it.repartition_source_topics);
        let fixed = repartition_topics.filter(|topic| topic.partitions > 0);
        counts.extend(fixed.map(|topic| (topic.name.as_str(), topic.partitions)));

        let mut due: BTreeSet<usize> = counts.keys().map(|topic| self.readers[*topic].0).collect();
        let mut reached = due.clone();
        let mut last = 0;
        while let Some(&at) = due.range(last..).next().or(due.first()) {
            due.remove(&at);
            last = at;
            let largest = largest_input(&all[at], &counts);
            for sink in &all[at].repartition_sink_topics {
                let Some(&(reader, _)) = self.readers.get(sink.as_str()) else { continue };
                counts.entry(sink).or_insert(largest);
                if reached.insert(reader) {
                    due.insert(reader);
                }
            }
        }
        counts
    }

    /// Checks that each internal topic has one definition, and that its partition count can be derived.
    fn check_internal_topics(&self) -> Result<(), Rejection> {
        let all = &self.sorted.subtopologies;
        let mut defined = BTreeSet::new();
        for TopicInfo { name, .. } in all.iter().flat_map(internal_topics) {
            if TopicKind::of(name) != TopicKind::Data {
                return Err(prohibited(name));
            }
            if !defined.insert(name) {
                return Err(invalid(format!("the topology defines internal topic {name} twice")));
            }
        }
        let sources = all.iter().flat_map(|it| &it.source_topics);
        let counts = self.input_counts(sources.map(|topic| (topic.as_str(), 1)).collect());
        match self.readers.keys().find(|topic| !counts.contains_key(topic.as_str())) {
            Some(topic) => Err(invalid(format!(
                "repartition topic {topic} has no partition count, and no source topic leads to it"
            ))),
            None => Ok(()),
        }
    }
}

/// The largest known partition count among the inputs of a subtopology. At least one must be known.
pub(super) fn largest_input(subtopology: &Subtopology, counts: &BTreeMap<&str, i32>) -> i32 {
    let known = inputs(subtopology).filter_map(|topic| counts.get(topic));
    *known.max().expect("the count of an input is known")
}

/// The topics that the broker creates for a sorted subtopology. An input that also serves as a changelog
/// keeps the definition of the input.
pub(super) fn internal_topics(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    subtopology.repartition_source_topics.iter().chain(separate_changelogs(subtopology))
}

/// The changelogs of a sorted subtopology that are not among its inputs.
pub(super) fn separate_changelogs(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    let Subtopology { source_topics, repartition_source_topics, .. } = subtopology;
    subtopology.state_changelog_topics.iter().filter(move |TopicInfo { name, .. }| {
        source_topics.binary_search(name).is_err()
            && repartition_source_topics.binary_search_by(|it| it.name.cmp(name)).is_err()
    })
}

fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let repartition_topics = subtopology.repartition_source_topics.iter().map(|it| &it.name);
    subtopology.source_topics.iter().chain(repartition_topics).map(String::as_str)
}

fn topics(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let changelogs = subtopology.state_changelog_topics.iter().map(|it| &it.name);
    let outputs = subtopology.repartition_sink_topics.iter().chain(changelogs);
    inputs(subtopology).chain(outputs.map(String::as_str))
}

/// The bytes in the strings of a subtopology itself, and of each element of its lists.
fn element_lengths(subtopology: &Subtopology) -> impl Iterator<Item = usize> {
    let Subtopology { repartition_source_topics, state_changelog_topics, .. } = subtopology;
    let defined = repartition_source_topics.iter().chain(state_changelog_topics);
    let configs = defined.flat_map(|it| &it.topic_configs).map(|it| it.key.len() + it.value.len());
    let groups = std::iter::repeat_n(0, copartition_elements(subtopology));
    let names = topics(subtopology).chain([subtopology.subtopology_id.as_str()]);
    names.map(str::len).chain(configs).chain(groups)
}

/// The number of copartition groups and of their indexes.
fn copartition_elements(subtopology: &Subtopology) -> usize {
    let groups = subtopology.copartition_groups.iter();
    groups.map(|group| 1 + group.source_topics.len() + group.repartition_source_topics.len()).sum()
}

fn check_subtopology(subtopology: &Subtopology) -> Result<(), Rejection> {
    let id = &subtopology.subtopology_id;
    if !subtopology.source_topic_regex.is_empty() {
        let message = "Regular expressions for source topics are not supported yet.".to_owned();
        return Err(Rejection { error: ErrorCode::InvalidRequest, message });
    }
    if id.len() > ID_BYTES_MAX {
        return Err(invalid(format!("subtopology id {id:.20}... exceeds {ID_BYTES_MAX} bytes")));
    }
    if inputs(subtopology).next().is_none() {
        return Err(invalid(format!("No source topics found for subtopology {id}")));
    }
    for name in topics(subtopology) {
        if TopicName::validate(name).is_err() {
            // The name is shortened, so that the message fits into a response.
            return Err(invalid(format!("Topic names {name:.500} are not valid topic names.")));
        }
        // Our other internal topics, such as the audit log, may be sources.
        let kind = TopicKind::of(name);
        if matches!(kind, TopicKind::Offsets | TopicKind::Transactions) || name == METADATA_TOPIC {
            return Err(prohibited(name));
        }
    }
    for TopicInfo { name, partitions, .. } in &subtopology.state_changelog_topics {
        if *partitions != 0 {
            return Err(invalid(format!(
                "Changelog topic {name} must have an undefined partition count, but it is set to \
                 {partitions}."
            )));
        }
    }
    for TopicInfo { name, partitions, .. } in &subtopology.repartition_source_topics {
        if *partitions < 0 {
            return Err(invalid(format!("repartition topic {name} has {partitions} partitions")));
        }
    }
    Ok(())
}

/// Sorts all lists. The indexes of copartition groups follow their topics.
fn sort_subtopology(subtopology: &mut Subtopology) -> Result<(), Rejection> {
    let changelogs = &mut subtopology.state_changelog_topics;
    for topic in subtopology.repartition_source_topics.iter_mut().chain(changelogs) {
        topic.topic_configs.sort_unstable();
    }
    subtopology.state_changelog_topics.sort_unstable();
    subtopology.repartition_sink_topics.sort_unstable();
    let sources = sort_with_positions(&mut subtopology.source_topics);
    let repartition_topics = sort_with_positions(&mut subtopology.repartition_source_topics);

    let id = &subtopology.subtopology_id;
    let renumber = |indexes: &mut [i16], positions: &[usize]| -> Result<(), Rejection> {
        for index in &mut *indexes {
            let position = usize::try_from(*index).ok().and_then(|at| positions.get(at));
            *index = position.and_then(|at| i16::try_from(*at).ok()).ok_or_else(|| {
                invalid(format!("copartition index {index} of subtopology {id} is out of range"))
            })?;
        }
        indexes.sort_unstable();
        Ok(())
    };
    for group in &mut subtopology.copartition_groups {
        renumber(&mut group.source_topics, &sources)?;
        renumber(&mut group.source_topic_regex, &[])?;
        renumber(&mut group.repartition_source_topics, &repartition_topics)?;
    }
    subtopology.copartition_groups.sort_unstable();
    Ok(())
}

/// Sorts a list, and returns the new position for each old one.
fn sort_with_positions<T: Clone + Ord>(items: &mut [T]) -> Vec<usize> {
    let unsorted = items.to_vec();
    items.sort_unstable();
    unsorted.iter().map(|item| items.partition_point(|other| other < item)).collect()
}

/// A partition has one committed offset, so only one task may read it. As a result, a group has no more
/// tasks than the cluster has partitions.
fn index_readers(sorted: &[Subtopology]) -> Result<BTreeMap<TopicName, (usize, Text)>, Rejection> {
    let mut readers = BTreeMap::new();
    for (at, subtopology) in sorted.iter().enumerate() {
        let id = Text::from(subtopology.subtopology_id.as_str());
        if at > 0 && sorted[at - 1].subtopology_id == subtopology.subtopology_id {
            return Err(invalid(format!("two subtopologies have the id {id}")));
        }
        for topic in inputs(subtopology) {
            if let Some((_, other)) = readers.insert(TopicName::new(topic), (at, id.clone())) {
                return Err(invalid(format!(
                    "topic {topic} is read twice, by subtopologies {other} and {id}"
                )));
            }
        }
    }
    Ok(readers)
}

fn prohibited(topic: &str) -> Rejection {
    invalid(format!(
        "Use of Kafka internal topics {topic} in a Kafka Streams topology is prohibited."
    ))
}

fn invalid(message: String) -> Rejection {
    Rejection { error: ErrorCode::StreamsInvalidTopology, message }
}

#[cfg(test)]
pub(crate) mod tests;
