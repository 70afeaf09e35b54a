//! Groups rows before their inner joins with small tables, so that those store a row for each key.
//!
//! ```text
//! orders ─> join regions ─> group     becomes     orders ─> subtotals ─> join regions ─> group
//! ```
//!
//! A subtotal has the states of the aggregates, and not their results, which could fail or be rounded. The
//! group adds each state as often as it is joined. So neither the size of a table nor the uniqueness of its
//! key matters for the result: they only say whether the subtotals save work.
//!
//! **Invariant:** a row that finds no match causes no failure that it would not cause without subtotals.

use super::tree::weighted::{Subtotals, TableGroup, TableJoin, TableJoinKind, Weighted};
use super::tree::{AggregateCall, Node, Op, Reading, Slot, Slots, Source, Store, Tree};
use crate::expr::{Aggregate, Program};

/// The input of a group, with subtotals below its joins.
pub(crate) struct Rewritten {
    pub(crate) input: Node,
    /// The inputs of those aggregates that now get states.
    pub(crate) states: Slots,
    /// See [`Subtotals::failure`].
    pub(crate) failure: Slot,
}

/// An inner join of many rows with a side that has at most one match for each.
struct Lookup<'t> {
    node: &'t Node,
    join: &'t TableJoin,
    /// The index of the side with the many rows.
    many: usize,
    /// The topics of the other side, which are all tables.
    tables: Vec<&'t str>,
}

impl<'t> Lookup<'t> {
    fn of(node: &'t Node) -> Option<Self> {
        let Source::Weighted(Weighted::Join(join)) = &*node.source else { return None };
        let side = join.unique_side.filter(|_| join.kind == TableJoinKind::Inner)?;
        let scans = join.inputs[side].all().into_iter().filter_map(|node| match &*node.source {
            Source::Scan { topic, reading, .. } => {
                Some(matches!(reading, Reading::Table { .. }).then_some(topic.as_str()))
            }
            _ => None,
        });
        Some(Self { node, join, many: 1 - side, tables: scans.collect::<Option<_>>()? })
    }

    /// Those directly before a group, the last one first.
    fn before(group: &'t TableGroup) -> impl Iterator<Item = Self> {
        std::iter::successors(Self::of(&group.input), |it| Self::of(it.rows()))
    }

    fn rows(&self) -> &'t Node {
        &self.join.inputs[self.many]
    }
}

/// If a node is a group, the tables whose sizes decide whether it gets subtotals.
pub(super) fn joined_tables(node: &Node) -> Vec<&str> {
    let Source::Weighted(Weighted::Group(group)) = &*node.source else { return Vec::new() };
    Lookup::before(group).flat_map(|it| it.tables).collect()
}

/// Rewrites the input of a group that computes these aggregates, if that is possible and useful.
pub(crate) fn rewrite(
    tree: &Tree,
    group: &TableGroup,
    calls: &[&AggregateCall],
) -> Option<Rewritten> {
    let failure = tree.uses.failure?;
    let is_small = |topic: &&str| tree.uses.choices.small_tables.contains(*topic);
    let lookups = Lookup::before(group).take_while(|it| it.tables.iter().all(is_small));
    let lookups: Vec<_> = lookups.collect();
    let rows = lookups.last()?.rows();
    let given = rows.slots(&tree.columns);
    let mut derived = given.clone();
    for op in lookups.iter().rev().flat_map(|it| &it.node.ops) {
        if let Op::Let(slot, program) = op
            && program.slots().all(|it| derived.contains(&it))
        {
            derived.insert(*slot);
        }
    }
    let (below, above): (Vec<&AggregateCall>, Vec<_>) =
        calls.iter().copied().partition(|it| has_state(it) && derived.contains(&it.input));
    // The others get one row for each subtotal.
    if below.is_empty() || above.iter().any(|it| !it.is_distinct && !it.function.is_extreme()) {
        return None;
    }
    let (mut group_keys, other_keys): (Vec<Slot>, Vec<Slot>) =
        group.key.iter().copied().partition(|slot| derived.contains(slot));
    let states: Slots = below.iter().map(|it| it.input).collect();
    let mut needs = Needs {
        early: states.iter().chain(&group_keys).copied().collect(),
        late: above.iter().map(|it| it.input).chain(other_keys).collect(),
        joined: Slots::new(),
        steps: Vec::new(),
    };
    let ops: Vec<_> = lookups.iter().map(|it| needs.pass(it)).collect::<Option<_>>()?;
    let join_keys = &needs.joined & &given;
    // Any other column could make nearly as many subtotals as there are rows.
    if !(&needs.late & &given).is_subset(&join_keys) {
        return None;
    }
    group_keys.retain(|slot| !join_keys.contains(slot));
    needs.steps.reverse();
    let subtotals = Subtotals {
        input: rows.clone(),
        steps: needs.steps,
        join_keys: join_keys.into_iter().collect(),
        group_keys,
        failure,
        aggregates: below.into_iter().cloned().collect(),
        store: Store { name: format!("{}.subtotals", group.store.name), ..group.store.clone() },
    };
    let mut input = Node::new(Source::Weighted(Weighted::Subtotals(subtotals)), rows.span);
    for (lookup, ops) in lookups.iter().zip(ops).rev() {
        let mut join = lookup.join.clone();
        join.inputs[lookup.many] = input;
        input = Node { ops, ..Node::new(Source::Weighted(Weighted::Join(join)), lookup.node.span) };
    }
    Some(Rewritten { input, states, failure })
}

/// Whether the states of an aggregate have a bounded size, and can be added up.
fn has_state(call: &AggregateCall) -> bool {
    let function = call.function;
    !call.is_distinct
        && (function == Aggregate::Count || function.has_sum() || function.is_extreme())
}

/// The slots that are read at some point between the subtotals and the group, or after that point.
struct Needs {
    /// By the subtotals, which compute them with `steps`, the last one first.
    early: Slots,
    steps: Vec<(Slot, Program)>,
    /// By the keys of the joins.
    joined: Slots,
    /// By anything else.
    late: Slots,
}

impl Needs {
    /// Moves to the point before a join. Returns the steps that remain after it.
    fn pass(&mut self, lookup: &Lookup<'_>) -> Option<Vec<Op>> {
        let mut kept = Vec::new();
        for op in lookup.node.ops.iter().rev() {
            let read: Vec<_> = match op {
                Op::Let(_, program) | Op::Filter(program) => program.slots().collect(),
                Op::Key(_, values) => values.clone(),
                Op::Time(_) | Op::Unnest { .. } => return None,
            };
            if let Op::Let(slot, program) = op
                && self.early.contains(slot)
            {
                self.early.extend(&read);
                self.steps.push((*slot, program.clone()));
                if !self.late.contains(slot) && !self.joined.contains(slot) {
                    continue;
                }
            }
            if op.result().is_none_or(|slot| self.late.contains(&slot)) {
                self.late.extend(&read);
            }
            if op.result().is_some_and(|slot| self.joined.contains(&slot)) {
                self.joined.extend(&read);
            }
            kept.push(op.clone());
        }
        self.late.extend(lookup.join.conditions.iter().flat_map(Program::slots));
        self.joined.extend(&lookup.join.keys[lookup.many].slots);
        kept.reverse();
        Some(kept)
    }
}
