//! Walks over the nodes of a tree.

use vltava_streams::weighted::planted;

use super::special::{KeyedWorker, Recognizer, Special, StreamOver};
use super::weighted::{TableChanges, TableJoinKind, TableSource, Upserts, Weighted};
use super::{Aggregation, Column, JoinMethod, Node, Op, Reading, Slot, Slots, Source, Store, Top};
use crate::expr::Program;

impl Node {
    /// The slots that have values after this node.
    pub(crate) fn slots(&self, columns: &[Column]) -> Slots {
        let mut all = Vec::new();
        self.each_slot(columns, &mut |slot| all.push(slot));
        all.into_iter().collect()
    }

    /// Whether all these slots are among them. A condition asks this at each join that it passes.
    pub(crate) fn has_slots(&self, wanted: &Slots, columns: &[Column]) -> bool {
        let mut missing = wanted.clone();
        self.each_slot(columns, &mut |slot| _ = missing.remove(&slot));
        missing.is_empty()
    }

    /// Visits each of them at least once.
    fn each_slot(&self, columns: &[Column], each: &mut dyn FnMut(Slot)) {
        let with_members = |slot: Slot, each: &mut dyn FnMut(Slot)| {
            each(slot);
            columns[slot].members.iter().for_each(|(_, member)| each(*member));
        };
        self.ops.iter().filter_map(Op::result).for_each(|slot| with_members(slot, each));
        match &*self.source {
            Source::Nothing => {}
            Source::Scan { record, .. } => with_members(*record, each),
            Source::Union { slots, .. } => slots.iter().for_each(|slot| with_members(*slot, each)),
            Source::Timed { input, .. } | Source::Upserts(Upserts { input, .. }) => {
                input.each_slot(columns, each);
            }
            Source::Weighted(weighted) => weighted.each_slot(columns, each),
            Source::Aggregation(Aggregation { input, aggregates, window, .. }) => {
                let results = aggregates.iter().map(|call| call.result);
                let bounds = window.iter().flat_map(|window| [window.start, window.end]);
                input.key.slots.iter().copied().chain(results).chain(bounds).for_each(each);
            }
            Source::Special { special, .. } => special.slots(columns).into_iter().for_each(each),
            Source::Dedup { input, .. } => input.node.each_slot(columns, each),
            Source::Top(top) => {
                each(top.place);
                top.input.node.each_slot(columns, each);
            }
            Source::Join(join) => {
                join.left.node.each_slot(columns, each);
                join.right.node.each_slot(columns, each);
            }
        }
    }

    /// Whether its rows have weights.
    pub(crate) fn is_weighted(&self) -> bool {
        match &*self.source {
            Source::Weighted(_) => true,
            Source::Union { inputs, .. } => inputs.iter().any(Self::is_weighted),
            _ => false,
        }
    }

    /// Whether none of its weighted rows is ever retracted. Unless `is_derived`, that is known only of the
    /// records of a stream, and not of the unions and the inner joins of such rows.
    pub(crate) fn only_grows(&self, is_derived: bool) -> bool {
        let passes = match &*self.source {
            Source::Weighted(Weighted::Changes(it)) => return it.store.is_none(),
            Source::Weighted(Weighted::Join(it)) => {
                it.kind == TableJoinKind::Inner || planted("rows only grow after an outer join")
            }
            Source::Union { .. } => true,
            _ => false,
        };
        is_derived && passes && self.inputs().into_iter().all(|it| it.only_grows(is_derived))
    }

    /// A stream each of whose records can be one of its weighted rows forever, if there is one.
    pub(crate) fn kept_stream(&self, columns: &[Column]) -> Option<&str> {
        let inputs = match &*self.source {
            Source::Scan { topic, reading: Reading::Records, .. } => return Some(topic),
            Source::Weighted(Weighted::Join(it)) if matches!(it.kind, TableJoinKind::Mark(_)) => {
                vec![&it.inputs[0]]
            }
            Source::Weighted(Weighted::Over(it))
                if it.calls.iter().all(|call| columns[call.result].places.is_none()) =>
            {
                vec![&it.input]
            }
            Source::Weighted(Weighted::Changes(_) | Weighted::Join(_)) | Source::Union { .. } => {
                self.inputs()
            }
            _ => return None,
        };
        inputs.into_iter().find_map(|input| input.kept_stream(columns))
    }

    /// Whether a stream has windows, and also rows that do not wait for them.
    pub(crate) fn bypasses_windows(&self) -> bool {
        fn is_eager(node: &Node) -> bool {
            match &*node.source {
                Source::Scan { .. } => true,
                Source::Aggregation(_) => false,
                Source::Join(join) if matches!(join.method, JoinMethod::Lookup { .. }) => {
                    is_eager(&join.left.node)
                }
                _ => node.inputs().into_iter().any(is_eager),
            }
        }
        self.waits() && is_eager(self)
    }

    pub(crate) fn inputs(&self) -> Vec<&Self> {
        match &*self.source {
            Source::Nothing | Source::Scan { .. } => Vec::new(),
            Source::Union { inputs, .. } => inputs.iter().collect(),
            Source::Timed { input, .. } | Source::Upserts(Upserts { input, .. }) => vec![input],
            Source::Aggregation(Aggregation { input, .. })
            | Source::Dedup { input, .. }
            | Source::Top(Top { input, .. }) => vec![&input.node],
            Source::Join(join) => vec![&join.left.node, &join.right.node],
            Source::Weighted(Weighted::Source(it)) => vec![&it.input],
            Source::Weighted(Weighted::Changes(it)) => vec![&it.input],
            Source::Weighted(Weighted::Join(it)) => it.inputs.iter().collect(),
            Source::Weighted(Weighted::Group(it)) => vec![&it.input],
            Source::Weighted(Weighted::Subtotals(it)) => vec![&it.input],
            Source::Weighted(Weighted::Over(it)) => vec![&it.input],
            Source::Weighted(Weighted::Recent(it)) => vec![&it.input],
            Source::Special { special, .. } => match special {
                Special::Pattern(Recognizer { input, .. })
                | Special::Over(StreamOver { input, .. })
                | Special::Silence { input, .. }
                | Special::Worker(KeyedWorker { input, .. }) => vec![&input.node],
                Special::RateLimit { input, .. }
                | Special::Clusters { input, .. }
                | Special::Rules { input, .. }
                | Special::Function { input, .. } => vec![input],
            },
        }
    }

    /// This node, and all that it is computed from.
    pub(crate) fn all(&self) -> Vec<&Self> {
        let mut all = Vec::new();
        let mut next = vec![self];
        while let Some(node) = next.pop() {
            next.extend(node.inputs());
            all.push(node);
        }
        all
    }

    /// Whether a step or a join in any of those nodes reads such a slot.
    pub(crate) fn reads(&self, is_wanted: &dyn Fn(Slot) -> bool) -> bool {
        self.all().into_iter().any(|node| {
            let conditions = match &*node.source {
                Source::Join(join) => &join.conditions[..],
                Source::Weighted(Weighted::Join(join)) => &join.conditions,
                _ => &[],
            };
            node.ops
                .iter()
                .filter_map(Op::program)
                .chain(conditions)
                .flat_map(Program::slots)
                .any(is_wanted)
        })
    }
}

impl Op {
    pub(crate) fn program(&self) -> Option<&Program> {
        match self {
            Self::Let(_, it) | Self::Filter(it) | Self::Unnest { array: it, .. } => Some(it),
            Self::Time(_) | Self::Key(..) => None,
        }
    }

    pub(crate) fn program_mut(&mut self) -> Option<&mut Program> {
        match self {
            Self::Let(_, it) | Self::Filter(it) | Self::Unnest { array: it, .. } => Some(it),
            Self::Time(_) | Self::Key(..) => None,
        }
    }
}

impl Weighted {
    /// Visits the slots that have values after it.
    fn each_slot(&self, columns: &[Column], each: &mut dyn FnMut(Slot)) {
        match self {
            Self::Source(TableSource { input, .. }) | Self::Changes(TableChanges { input, .. }) => {
                input.each_slot(columns, each);
            }
            Self::Recent(recent) => recent.input.each_slot(columns, each),
            Self::Join(join) => {
                join.inputs[0].each_slot(columns, each);
                match join.kind {
                    TableJoinKind::Mark(mark) => each(mark),
                    _ => join.inputs[1].each_slot(columns, each),
                }
            }
            Self::Group(group) => {
                let results = group.aggregates.iter().map(|it| it.result);
                group.key.iter().copied().chain(results).for_each(each);
            }
            Self::Subtotals(it) => {
                it.key().into_iter().chain(it.aggregates.iter().map(|it| it.input)).for_each(each);
            }
            Self::Over(over) => {
                over.input.each_slot(columns, each);
                over.calls.iter().map(|it| it.result).for_each(each);
            }
        }
    }

    /// Its inputs and its store.
    pub(crate) fn parts_mut(&mut self) -> (&mut [Node], Option<&mut Store>) {
        let (input, store) = match self {
            Self::Source(it) => (&mut it.input, Some(&mut it.store)),
            Self::Changes(it) => (&mut it.input, it.store.as_mut()),
            Self::Join(it) => return (&mut it.inputs, Some(&mut it.store)),
            Self::Group(it) => (&mut it.input, Some(&mut it.store)),
            Self::Subtotals(it) => (&mut it.input, Some(&mut it.store)),
            Self::Over(it) => (&mut it.input, Some(&mut it.store)),
            Self::Recent(it) => (&mut it.input, Some(&mut it.store)),
        };
        (std::slice::from_mut(input), store)
    }
}
