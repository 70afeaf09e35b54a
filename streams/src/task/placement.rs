//! Checks that records with equal keys are in one task.
//!
//! The producer chooses the partition of a key, and producers differ: clients based on librdkafka (Python,
//! Go, .NET, kcat) use another hash than Java's. Each works alone. But if a topic has keys from both, or two
//! joined topics were written by different ones, equal keys are in different partitions. So operators that
//! store or look up something by key count the keys that are not where each partitioner would put them. If
//! one of the two counts is zero, all is well. Keys from before partitions were added count for both.
//!
//! The counts start again with the process, but the state stays wrong. So a task that has had both kinds of
//! keys notes that in its changelog.
//!
//! After `group_by`, the pipeline has placed some of the keys itself. Then a record in another partition
//! would never meet them, so it fails.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_protocol::ids::REPARTITION_PREFIX;
use vltava_protocol::record::partitioner::{librdkafka_partition_of_key, partition_of_key};

use crate::operator_kind::OperatorKind;
use crate::task::processor::{Meter, ProcessorNode};

/// How an operator depends on the keys of its records.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum ByKey {
    /// It does not depend on their partitions, or this pipeline has placed all of them.
    #[default]
    No,
    /// It stores or looks up something by key.
    Yes,
    /// Like `Yes`, and this pipeline has placed some of the keys.
    Placed,
}

/// The partition of a task, and how its operators depend on keys.
#[derive(Clone, Default, Debug)]
pub(crate) struct Placement {
    pub(crate) nodes: Arc<[ByKey]>,
    /// The partition that the task reads, and the number of partitions; 0 if they do not matter.
    pub(crate) partition: i32,
    pub(crate) partitions: i32,
    /// The partitioner that has placed the last keys of its user topics. `None` if that does not matter.
    pub(crate) partitioner: Option<Partitioner>,
    /// It has read keys that this partitioner would not have put here. The topic may have grown.
    pub(crate) has_stray_keys: bool,
    /// One of its nodes that depends on keys, the first of a chain.
    pub(crate) first: Option<usize>,
    /// Whether any key was not where Kafka's partitioner would put it, and the same for librdkafka's.
    pub(crate) has_missed: [bool; 2],
    /// An earlier run has found both, and no report of this one has said so yet.
    pub(crate) was_scattered: bool,
}

/// How a producer chooses the partition of a key. The numbers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Partitioner {
    /// No key so far has fitted exactly one of the others.
    Unknown = 0,
    Kafka = 1,
    Librdkafka = 2,
}

impl Partitioner {
    pub(crate) fn decode(row: Option<&[u8]>) -> Self {
        let is_stored = |it: &Self| row == Some(&[*it as u8]);
        [Self::Kafka, Self::Librdkafka].into_iter().find(is_stored).unwrap_or(Self::Unknown)
    }
}

impl Placement {
    /// Notes the key of a record in a user topic.
    #[inline]
    pub(crate) fn observe(&mut self, key: Option<&[u8]>) {
        let (Some(known), Some(key), 2..) = (self.partitioner, key, self.partitions) else {
            return;
        };
        let is_expected = (known == Partitioner::Librdkafka || self.is_kafkas(key))
            && (known == Partitioner::Kafka || self.is_librdkafkas(key));
        if !is_expected {
            self.has_stray_keys = true;
            self.partitioner = Some(match () {
                () if self.is_kafkas(key) => Partitioner::Kafka,
                () if self.is_librdkafkas(key) => Partitioner::Librdkafka,
                () => known,
            });
        }
    }

    #[inline]
    fn is_kafkas(&self, key: &[u8]) -> bool {
        partition_of_key(key, self.partitions).0 == self.partition
    }

    #[inline]
    fn is_librdkafkas(&self, key: &[u8]) -> bool {
        librdkafka_partition_of_key(key, self.partitions).0 == self.partition
    }

    /// Checks that a key is in the partition where others expect it. Returns false if it would never be
    /// found.
    #[inline]
    pub(crate) fn check(&mut self, by_key: ByKey, key: Option<&[u8]>, meter: &mut Meter) -> bool {
        let Some(key) = key.filter(|_| by_key != ByKey::No && self.partitions > 1) else {
            return true;
        };
        let is_kafkas = self.is_kafkas(key);
        let is_librdkafkas = self.is_librdkafkas(key);
        meter.not_kafkas += u64::from(!is_kafkas);
        meter.not_librdkafkas += u64::from(!is_librdkafkas);
        if by_key == ByKey::Placed {
            return is_kafkas;
        }
        self.has_missed[0] |= !is_kafkas;
        self.has_missed[1] |= !is_librdkafkas;
        true
    }

    /// Adds what an earlier run has found to `meters`, indexed by node.
    pub(crate) fn report(&mut self, meters: &mut [Meter]) {
        if let Some(first) = self.first.filter(|_| std::mem::take(&mut self.was_scattered)) {
            let meter = &mut meters[first];
            meter.not_kafkas = meter.not_kafkas.max(1);
            meter.not_librdkafkas = meter.not_librdkafkas.max(1);
        }
    }
}

/// What determined the partition of a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum PlacedBy {
    Pipeline,
    Others,
    /// Its key has changed since.
    Nobody,
}

/// How each node depends on keys, given the nodes with stores.
pub(crate) fn by_key(nodes: &[ProcessorNode], stateful: &BTreeSet<usize>) -> Arc<[ByKey]> {
    let of = |(at, node): (usize, &ProcessorNode)| {
        if node.operator == OperatorKind::CheckKeys {
            return ByKey::Yes;
        }
        let is_by_key = stateful.contains(&at) && !node.operator.has_unkeyed_state();
        if !is_by_key && !node.operator.looks_up_by_key() {
            return ByKey::No;
        }
        let mut sources = BTreeSet::new();
        for met in met_by(nodes, at) {
            add_sources(nodes, met, &mut sources);
        }
        match sources.len() {
            1 if !sources.contains(&PlacedBy::Others) => ByKey::No,
            2.. if sources.contains(&PlacedBy::Pipeline) => ByKey::Placed,
            _ => ByKey::Yes,
        }
    };
    nodes.iter().enumerate().map(of).collect()
}

/// The nodes whose keys must be in the same partition as this node's: a table and its joins. Includes the
/// node.
fn met_by(nodes: &[ProcessorNode], at: usize) -> impl Iterator<Item = usize> {
    let looks = |node: &ProcessorNode| node.operator.looks_up_by_key();
    let table = nodes[at].with.filter(|_| looks(&nodes[at])).map(|table| table.0);
    let lookers = nodes
        .iter()
        .enumerate()
        .filter(move |(_, node)| looks(node) && node.with.is_some_and(|table| table.0 == at));
    std::iter::once(at).chain(table).chain(lookers.map(|(looker, _)| looker))
}

/// The checks of keys whose records can meet those of this one without a repartition. Includes the node.
fn checks_with(nodes: &[ProcessorNode], at: usize) -> Vec<usize> {
    let inputs = |at: usize| nodes[at].input.into_iter().chain(nodes[at].with).map(|id| id.0);
    // A node comes after its inputs.
    let mut met = BTreeSet::from([at]);
    for later in at + 1..nodes.len() {
        if inputs(later).any(|input| met.contains(&input)) {
            met.insert(later);
        }
    }
    for earlier in (0..nodes.len()).rev() {
        if met.contains(&earlier) {
            met.extend(inputs(earlier));
        }
    }
    met.into_iter().filter(|at| nodes[*at].operator == OperatorKind::CheckKeys).collect()
}

/// Adds what determined the partitions of a node's input records.
fn add_sources(nodes: &[ProcessorNode], at: usize, sources: &mut BTreeSet<PlacedBy>) {
    let node = &nodes[at];
    let Some(input) = node.input else {
        let is_own = node.topic.as_deref().is_some_and(|it| it.starts_with(REPARTITION_PREFIX));
        sources.insert(if is_own { PlacedBy::Pipeline } else { PlacedBy::Others });
        return;
    };
    // A join looks up the table's rows, but does not emit them.
    let is_united = !node.operator.looks_up();
    for from in [Some(input), node.with.filter(|_| is_united)].into_iter().flatten() {
        if nodes[from.0].operator.changes_keys() {
            sources.insert(PlacedBy::Nobody);
        } else {
            add_sources(nodes, from.0, sources);
        }
    }
}

/// For each node, the minimum number of keys that are in another partition than equal ones.
pub(crate) fn scattered(nodes: &[ProcessorNode], meters: &[Meter]) -> Vec<u64> {
    let of = |at: usize| {
        let is_check = nodes[at].operator == OperatorKind::CheckKeys;
        let met = if is_check { checks_with(nodes, at) } else { met_by(nodes, at).collect() };
        let met = met.into_iter().filter_map(|met| meters.get(met));
        let (kafkas, librdkafkas) = met.fold((0, 0), |(kafkas, librdkafkas), meter| {
            (kafkas + meter.not_kafkas, librdkafkas + meter.not_librdkafkas)
        });
        let own = &meters[at];
        let fewer = kafkas.min(librdkafkas);
        if own.not_kafkas + own.not_librdkafkas > 0 { fewer } else { 0 }
    };
    (0..nodes.len().min(meters.len())).map(of).collect()
}

/// Logs a warning if keys are scattered. Returns whether they are.
pub(crate) fn warn_of_scattered(pipeline: &str, nodes: &[ProcessorNode], meters: &[Meter]) -> bool {
    let at = scattered(nodes, meters).iter().position(|records| *records > 0);
    if let Some(node) = at.map(|at| &nodes[at].name) {
        tracing::warn!(
            pipeline,
            node,
            "equal keys are in several partitions: partitioners differ, or partitions were added"
        );
    }
    at.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::chain::Root;
    use crate::{Stream, Topology, Utf8, utf8};

    #[test]
    fn moved_keys_are_stray_and_others_at_most_once() {
        for place in [partition_of_key, librdkafka_partition_of_key] {
            let keys = || (0..200).map(|number: i32| number.to_string().into_bytes());
            for moved in keys().filter(|key| place(key, 3).0 == 1 && place(key, 2).0 != 1) {
                let partitioner = Some(Partitioner::Unknown);
                let mut task =
                    Placement { partition: 1, partitions: 2, partitioner, ..Placement::default() };
                let mut is_stray = |key: &Vec<u8>| {
                    task.observe(Some(key));
                    std::mem::take(&mut task.has_stray_keys)
                };
                assert_eq!(
                    keys().filter(|key| place(key, 2).0 == 1).filter(&mut is_stray).count(),
                    1
                );
                assert!(is_stray(&moved));
                let known = task.partitioner.unwrap();
                assert_eq!(Partitioner::decode(Some(&[known as u8])), known);
            }
        }
    }

    #[test]
    fn checks_of_keys_are_compared_if_their_records_meet() {
        let t = Topology::new("t");
        let checked = |topic: &str| t.stream(topic, (utf8(), utf8())).check_keys();
        checked("a").merge(checked("b")).to("out");
        checked("c").to("out");
        let plan = t.plan().lock();
        let checks =
            (0..plan.nodes.len()).filter(|at| plan.nodes[*at].operator == OperatorKind::CheckKeys);
        let checks: Vec<_> = checks.collect();
        let mut meters = vec![Meter::default(); plan.nodes.len()];
        meters[checks[0]].not_kafkas = 3;
        meters[checks[1]].not_librdkafkas = 2;
        meters[checks[2]].not_kafkas = 5;
        let scattered = scattered(&plan.nodes, &meters);
        assert_eq!(checks.iter().map(|at| scattered[*at]).collect::<Vec<_>>(), [2, 2, 0]);
    }

    #[test]
    fn records_are_compared_only_by_keys_that_were_placed() {
        let t = Topology::new("t");
        let text = (utf8(), utf8());
        let both = |name: &str| -> Stream<Root<Utf8, Utf8>> {
            let grouped = t.stream("in", text).group_by(name, utf8(), |it, key| key.text(it.value));
            grouped.merge(t.stream("plain", text))
        };
        both("a").in_order("waiting").count("all").to("out");
        let others = both("b").map(text, |it, key, value| {
            key.text(it.value);
            value.text(it.value);
        });
        others.count("parts").group_by("c", utf8(), |it, key| key.text(it.key)).to("out");
        both("d").repartition("e").count("moved").to("out");
        let plan = t.plan().lock();
        let by_key = by_key(&plan.nodes, &plan.stateful_nodes());
        let of = |name: &str| {
            by_key[plan.stores.iter().find(|store| store.name == name).unwrap().node.0]
        };
        assert_eq!(of("waiting"), ByKey::No);
        assert_eq!(of("all"), ByKey::Placed);
        assert_eq!(of("parts"), ByKey::No, "its keys are new");
        assert_eq!(of("moved"), ByKey::No, "the pipeline has placed all its keys");
    }
}
