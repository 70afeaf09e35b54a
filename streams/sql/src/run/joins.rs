//! Finds joins that match nothing because their keys have different types, such as `17` and `"17"`.

use std::collections::{BTreeMap, BTreeSet};

use vltava_streams::in_memory::OwnedRecord;
use vltava_streams::{ProcessorId, ProcessorNode};

use crate::value::{Value, read_key};

/// How many keys of each side are examined.
const KEYS_MAX: usize = 10_000;
/// How many values of each key are examined.
const VALUES_MAX: usize = 4;

/// The types of the keys that reach each join through repartition topics.
#[derive(Debug)]
pub(super) struct JoinKeys {
    /// For each join: its place in the statement, and the topics from which its sides come.
    joins: Vec<(String, [String; 2])>,
    sides: BTreeMap<String, Side>,
}

#[derive(Debug, Default)]
struct Side {
    keys: usize,
    /// The types of each value of the keys, without NULL.
    types: [BTreeSet<&'static str>; VALUES_MAX],
}

impl JoinKeys {
    pub(super) fn new(nodes: &[ProcessorNode]) -> Self {
        let topic_of = |id: Option<ProcessorId>| {
            let source = std::iter::successors(id, |id| nodes[id.0].input).last()?;
            nodes[source.0].topic.clone()
        };
        let joins = nodes.iter().filter(|node| node.operator.contains("join"));
        let joins: Vec<_> = joins
            .filter_map(|it| Some((it.site.to_string(), [topic_of(it.input)?, topic_of(it.with)?])))
            .collect();
        let topics = joins.iter().flat_map(|(_, topics)| topics);
        Self { sides: topics.map(|topic| (topic.clone(), Side::default())).collect(), joins }
    }

    /// Examines a record that a task has written for another.
    pub(super) fn add(&mut self, topic: &str, record: &OwnedRecord) {
        let side = self.sides.get_mut(topic).filter(|side| side.keys < KEYS_MAX);
        let Some((side, key)) = side.zip(record.key.as_deref()) else { return };
        side.keys += 1;
        let mut values = [Value::Null; VALUES_MAX];
        // A key does not say how many values it has.
        if (1..=VALUES_MAX).rev().any(|count| read_key(key, &mut values[..count]).is_ok()) {
            for (types, value) in side.types.iter_mut().zip(values).filter(|it| !it.1.is_null()) {
                types.insert(value.type_name());
            }
        }
    }

    /// One sentence for each join whose sides have different types.
    pub(super) fn warnings(&self) -> Vec<String> {
        let list = |types: &BTreeSet<&str>| types.iter().copied().collect::<Vec<_>>().join(" or ");
        let warning = |(site, [left, right]): &(String, [String; 2])| {
            let mut pairs = self.sides[left].types.iter().zip(&self.sides[right].types);
            let (left, right) = pairs.find(|(a, b)| a != b && !a.is_empty() && !b.is_empty())?;
            Some(format!(
                "the key of the join at {site} is {} on the left and {} on the right, and different \
                 types never match; cast both sides, as in a.id::text = b.id::text",
                list(left),
                list(right)
            ))
        };
        self.joins.iter().filter_map(warning).collect()
    }
}
