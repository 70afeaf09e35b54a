//! Finds joins that match nothing, or whose keys have different types, such as `17` and `"17"`.

use std::collections::{BTreeMap, BTreeSet};

use vltava_streams::in_memory::WrittenBatch;
use vltava_streams::weighted::{TableSource, is_weighted, key_in};
use vltava_streams::{Meter, OperatorKind, ProcessorId, ProcessorNode};

use crate::lower::DROPPED_ROWS;
use crate::value::{Value, read_key, record_key, with_arena};

/// How many keys of each side are examined.
const KEYS_MAX: usize = 10_000;
/// How many values of each key are examined.
const VALUES_MAX: usize = 4;
const EXAMPLE_CHARS_MAX: usize = 60;

/// The types of the keys that reach each join through repartition topics.
#[derive(Debug)]
pub(super) struct JoinKeys {
    /// For each join: its node, its place in the statement, and the topics from which its sides come.
    joins: Vec<(usize, String, [String; 2])>,
    sides: BTreeMap<String, Side>,
}

#[derive(Debug, Default)]
struct Side {
    keys: usize,
    /// Whether the topic has the entries of a table, whose keys have a prefix.
    has_entries: bool,
    /// The start of the first key.
    example: String,
    /// The types of each value of the keys, without NULL.
    types: [BTreeSet<&'static str>; VALUES_MAX],
}

impl JoinKeys {
    pub(super) fn new(nodes: &[ProcessorNode]) -> Self {
        let topic_of = |id: Option<ProcessorId>| {
            let source = std::iter::successors(id, |id| nodes[id.0].input).last()?;
            nodes[source.0].topic.clone()
        };
        let join = |(at, node): (usize, &ProcessorNode)| {
            // The inputs of a weighted join meet in the node before it.
            let both = node.input.filter(|_| node.with.is_none()).map_or(node, |id| &nodes[id.0]);
            Some((at, node.site.to_string(), [topic_of(both.input)?, topic_of(both.with)?]))
        };
        let joins = nodes.iter().enumerate().filter(|(_, node)| node.operator.is_join());
        let joins: Vec<_> = joins.filter_map(join).collect();
        let topics = joins.iter().flat_map(|(.., topics)| topics);
        let tables = nodes.iter().filter(|node| node.operator == OperatorKind::TableSource);
        let tables: BTreeSet<_> = tables.filter_map(|node| topic_of(node.input)).collect();
        let side = |topic: &str| Side { has_entries: tables.contains(topic), ..Side::default() };
        Self { sides: topics.map(|topic| (topic.clone(), side(topic))).collect(), joins }
    }

    /// Examines a batch that a task has written for another.
    pub(super) fn add(&mut self, topic: &str, batch: &WrittenBatch) {
        let Some(side) = self.sides.get_mut(topic) else { return };
        let is_weighted = is_weighted(topic);
        let keys =
            batch.records().filter_map(|it| if is_weighted { key_in(it.value?) } else { it.key });
        let keys = keys.filter(|key| *key != DROPPED_ROWS).take(KEYS_MAX - side.keys);
        keys.for_each(|key| side.add(key));
    }

    /// One sentence for each join whose sides have different types, or that has never matched.
    pub(super) fn warnings(&self, meters: &[Meter]) -> Vec<String> {
        let list = |types: &BTreeSet<&str>| types.iter().copied().collect::<Vec<_>>().join(" or ");
        let warning = |(node, site, topics): &(usize, String, [String; 2])| {
            let [left, right] = topics.each_ref().map(|topic| &self.sides[topic]);
            let mut pairs = left.types.iter().zip(&right.types);
            let Some((left, right)) = pairs.find(|(a, b)| a != b && !a.is_empty() && !b.is_empty())
            else {
                let (left, right) = (&left.example, &right.example);
                let keys = (!left.is_empty() && !right.is_empty()).then(|| {
                    format!("; its keys are like {left} on one side, and like {right} on the other")
                });
                let warning =
                    format!("the join at {site} has found no match{}", keys.unwrap_or_default());
                return meters.get(*node)?.join.has_never_matched().then_some(warning);
            };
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

impl Side {
    fn add(&mut self, key: &[u8]) {
        self.keys += 1;
        let mut values = [Value::Null; VALUES_MAX];
        // A key does not say how many values it has.
        let count = (1..=VALUES_MAX).rfind(|count| read_key(key, &mut values[..*count]).is_ok());
        if self.example.is_empty() {
            self.example = with_arena(|arena| {
                let text = count.and_then(|count| record_key(&values[..count], arena).ok()?);
                let entry = TableSource::record_key(key).filter(|_| self.has_entries);
                let text = entry.or(text).unwrap_or(key);
                let plain = str::from_utf8(text).ok().filter(|it| !it.contains(char::is_control));
                let shown = plain.map_or_else(|| text.escape_ascii().to_string(), str::to_owned);
                shown.chars().take(EXAMPLE_CHARS_MAX).collect()
            });
        }
        if count.is_some() {
            for (types, value) in self.types.iter_mut().zip(values).filter(|it| !it.1.is_null()) {
                types.insert(value.type_name());
            }
        }
    }
}
