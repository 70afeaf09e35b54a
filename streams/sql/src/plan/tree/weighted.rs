//! The operators over tables in dialect 2. Their inputs and results are rows with weights.
//!
//! A [`Source::Union`] of such nodes has weighted rows too.

use super::{AggregateCall, Column, Key, Member, Node, Slot, SortKey, Source, Store};
use crate::expr::{Aggregate, Program};
use crate::value::Value;

#[derive(Clone)]
pub(crate) enum Weighted {
    Source(TableSource),
    Changes(TableChanges),
    Join(TableJoin),
    Group(TableGroup),
    Subtotals(Subtotals),
    Over(TableOver),
    Recent(Recent),
}

/// The rows of a topic.
#[derive(Clone)]
pub(crate) struct TableSource {
    /// A scan of a table. Its steps run before the shuffle, and give at most one row for each record.
    pub(crate) input: Node,
    pub(crate) store: Store,
}

impl TableSource {
    /// The slot with the `_key` of its records.
    pub(crate) fn key(&self, columns: &[Column]) -> Option<Slot> {
        let Source::Scan { record, .. } = *self.input.source else { return None };
        columns[record].members.iter().find(|it| it.0 == Member::Key).map(|(_, slot)| *slot)
    }
}

/// The results of an operator over streams.
#[derive(Clone)]
pub(crate) struct TableChanges {
    pub(crate) input: Node,
    /// If the input is a table: the store with its current rows. Each record of a stream is a new row.
    pub(crate) store: Option<Store>,
}

/// Pairs are indexed by side: 0 is left, and 1 is right.
#[derive(Clone)]
pub(crate) struct TableJoin {
    pub(crate) kind: TableJoinKind,
    pub(crate) inputs: [Node; 2],
    /// The operands of the equalities. Both keys have the same form. Without any, one task has all rows.
    pub(crate) keys: [Key; 2],
    /// For each equality, whether NULL matches NULL.
    pub(crate) matches_null: Vec<bool>,
    /// What a pair with equal keys must also satisfy.
    pub(crate) conditions: Vec<Program>,
    /// Of a mark join without `conditions`.
    pub(crate) inequality: Option<Inequality>,
    /// The side that has at most one row for each key, if only one is known to.
    pub(crate) unique_side: Option<usize>,
    pub(crate) store: Store,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableJoinKind {
    Inner,
    Left,
    Full,
    /// Each left row, and in this slot whether it has a match. That is never NULL.
    Mark(Slot),
}

/// A comparison of a left value with a right one, such as `v > (SELECT avg(v) …)`. A change of the right
/// value visits only the left rows between the old and the new one.
#[derive(Clone, Copy)]
pub(crate) struct Inequality {
    pub(crate) operands: [Slot; 2],
    /// Whether the left value must be the greater one.
    pub(crate) is_greater: bool,
    pub(crate) includes_equal: bool,
}

/// One row for each group, with its key and its aggregates. Without a key, that row always exists.
#[derive(Clone)]
pub(crate) struct TableGroup {
    pub(crate) input: Node,
    pub(crate) key: Vec<Slot>,
    pub(crate) aggregates: Vec<AggregateCall>,
    pub(crate) store: Store,
}

/// The states of some aggregates of a later group: see [`crate::plan::subtotals`]. It has a row for each
/// combination of the exact values of its keys. Each state replaces the input of its aggregate.
#[derive(Clone)]
pub(crate) struct Subtotals {
    pub(crate) input: Node,
    /// They compute the group's keys and the inputs. A row that fails there is an error only if it is joined.
    pub(crate) steps: Vec<(Slot, Program)>,
    /// What the joins need, and the keys of the group. The latter are NULL for rows that have failed.
    pub(crate) join_keys: Vec<Slot>,
    pub(crate) group_keys: Vec<Slot>,
    /// Why its rows have failed, or NULL.
    pub(crate) failure: Slot,
    pub(crate) aggregates: Vec<AggregateCall>,
    pub(crate) store: Store,
}

impl Subtotals {
    /// The columns that identify a row.
    pub(crate) fn key(&self) -> Vec<Slot> {
        [&self.join_keys[..], &self.group_keys, &[self.failure]].concat()
    }
}

/// Each row, with the results of the window functions that have the same partitions and order.
#[derive(Clone)]
pub(crate) struct TableOver {
    pub(crate) input: Node,
    pub(crate) partition: Vec<Slot>,
    pub(crate) order: Vec<SortKey>,
    /// The key of the input. It orders equal rows, whichever columns the statement needs.
    pub(crate) ties: Vec<Slot>,
    pub(crate) calls: Vec<OverCall>,
    pub(crate) store: Store,
}

/// A window function. If its result has [`places`](super::Column::places), later rows are left out.
#[derive(Clone)]
pub(crate) struct OverCall {
    pub(crate) function: OverFunction,
    pub(crate) frame: Frame,
    /// The argument, and for `lag` and `lead` the result for an empty frame.
    pub(crate) inputs: Vec<Slot>,
    pub(crate) result: Slot,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OverFunction {
    RowNumber,
    Rank,
    DenseRank,
    /// Also `lag` and `lead`, whose frames have one row.
    FirstValue,
    LastValue,
    Aggregate {
        function: Aggregate,
        is_distinct: bool,
    },
}

impl OverCall {
    /// A distance of its `RANGE`.
    pub(crate) fn distance(&self) -> Option<Value<'static>> {
        self.frame.iter().find_map(|edge| match edge {
            Edge::Range { distance, .. } => Some(*distance),
            _ => None,
        })
    }
}

impl OverFunction {
    /// Its index among the three ranks.
    pub(crate) fn rank(self) -> Option<usize> {
        [Self::RowNumber, Self::Rank, Self::DenseRank].iter().position(|it| *it == self)
    }
}

/// The first and the last row that a window function reads.
pub(crate) type Frame = [Edge; 2];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Edge {
    Unbounded,
    /// The row at this distance after the current one.
    Rows(i64),
    /// The rows that are equal to the current one in the order.
    Peers,
    /// The rows whose only sort key differs by this number or interval.
    Range {
        distance: Value<'static>,
        is_following: bool,
    },
}

/// The rows whose time has not passed on the wall clock.
#[derive(Clone)]
pub(crate) struct Recent {
    pub(crate) input: Node,
    /// The time at which a row leaves. A row with a NULL there never enters.
    pub(crate) until: Slot,
    /// Whether the row is still there at exactly that time.
    pub(crate) includes_equal: bool,
    pub(crate) store: Store,
}

/// Turns weighted rows into a table of upserts, for a worker or a lookup.
#[derive(Clone)]
pub(crate) struct Upserts {
    pub(crate) input: Node,
    pub(crate) key: Key,
    pub(crate) store: Store,
}
