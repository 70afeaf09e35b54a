//! Finds the earliest timestamp that a query needs of each stream.
//!
//! A condition such as `_time > now() - INTERVAL '1 hour'` gets a [`LowerBound`] when it is compiled. The
//! bounds then move from the root of the finished tree to its scans.
//!
//! **Invariant:** a bound passes an operator only if the removal of earlier input rows changes no row that
//! satisfies it. The conditions are still tested, so a bound may always be too early, or missing.

use std::collections::BTreeMap;

use vltava_schemas::Type;
use vltava_streams::Timestamp;

use super::prepared::Purpose;
use super::scope::Names;
use super::tree::weighted::Weighted;
use super::tree::{Column, JoinMethod, Node, Op, Reading, Slot, Source, Tree, WindowBound};
use crate::ast::BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
use crate::ast::{Expr, ExprKind};
use crate::error::Span;
use crate::expr::{LowerBound, compile};
use crate::value::Value;

/// What the rows of a node must satisfy to have an effect on the result.
#[derive(Clone, Default)]
struct Bounds {
    columns: BTreeMap<Slot, Timestamp>,
    /// For the timestamps of the node's records.
    records: Option<Timestamp>,
}

impl Names<'_, '_> {
    /// The bound that a condition of a query implies, if the query ends.
    pub(super) fn lower_bound(&mut self, condition: &Expr) -> Option<LowerBound> {
        let has_values = matches!(self.binder.purpose, Purpose::Plain | Purpose::Execute(..));
        if !self.binder.ends || !has_values {
            return None;
        }
        // This compiles each part once more, which must not make a query exceed its limit.
        let work = self.binder.work;
        let bound = self.implied_bound(condition);
        self.binder.work = work;
        bound
    }

    fn implied_bound(&mut self, condition: &Expr) -> Option<LowerBound> {
        let condition = self.with_casts(condition).ok()?;
        let combined = match &condition.kind {
            ExprKind::Between { value, low, .. } => return self.compared(value, low, false),
            ExprKind::Binary(left, operator, right) => {
                return match operator {
                    Greater | GreaterOrEqual => self.compared(left, right, *operator == Greater),
                    Less | LessOrEqual => self.compared(right, left, *operator == Less),
                    Equal => self
                        .compared(left, right, false)
                        .or_else(|| self.compared(right, left, false)),
                    _ => None,
                };
            }
            ExprKind::And(all) => {
                all.iter().filter_map(|it| self.implied_bound(it)).max_by_key(|it| it.time)?
            }
            ExprKind::Or(all) => {
                let all: Vec<_> =
                    all.iter().map(|it| self.implied_bound(it)).collect::<Option<_>>()?;
                let weakest = *all.iter().min_by_key(|it| it.time)?;
                all.iter().all(|it| it.column == weakest.column).then_some(weakest)?
            }
            _ => return None,
        };
        Some(LowerBound { is_combined: true, ..combined })
    }

    /// The bound of `column >= limit`, or with `is_strict` of `column > limit`.
    fn compared(&mut self, column: &Expr, limit: &Expr, is_strict: bool) -> Option<LowerBound> {
        let ExprKind::Path(_) = column.kind else { return None };
        // Without its position, a prepared query does not convert the column. An instant stays as it is.
        let column = Expr { kind: column.kind.clone(), span: Span::default() };
        let column = compile(&column, self).ok()?.as_slot()?;
        let Some(Type::Timestamp) = self.binder.columns[column].ty.as_deref() else { return None };
        // No other value can be compared with a timestamp of the log.
        let Value::Instant(micros) = compile(limit, self).ok()?.as_constant()?.to_time()? else {
            return None;
        };
        let excluded = if is_strict { micros } else { micros - 1 };
        let time = Timestamp(excluded.div_euclid(1000) + 1);
        Some(LowerBound { column, time, is_combined: false })
    }
}

/// The topics of which a query needs no record before some timestamp.
pub(super) fn of_topics(tree: &Tree) -> BTreeMap<String, Timestamp> {
    let mut topics = BTreeMap::<&String, Timestamp>::new();
    let mut next = vec![(&tree.root, Bounds::default())];
    while let Some((node, mut bounds)) = next.pop() {
        node.ops.iter().rev().for_each(|op| bounds.pass(op));
        if let Source::Scan { topic, reading, .. } = &*node.source {
            // An old record of a table can be its current row.
            let own = bounds.records.filter(|_| !matches!(reading, Reading::Table { .. }));
            let own = own.unwrap_or(Timestamp::NONE);
            topics.entry(topic).and_modify(|weakest| *weakest = own.min(*weakest)).or_insert(own);
        }
        let inputs = node.inputs().into_iter().enumerate();
        next.extend(inputs.map(|(at, input)| (input, bounds.of_input(node, at, &tree.columns))));
    }
    // The index of a log has no negative timestamps.
    topics.into_iter().filter(|(_, time)| time.0 > 0).map(|(it, time)| (it.clone(), time)).collect()
}

impl Bounds {
    fn add(&mut self, column: Slot, time: Timestamp) {
        self.columns.entry(column).and_modify(|known| *known = time.max(*known)).or_insert(time);
    }

    /// Turns the bounds after a step into those before it.
    fn pass(&mut self, op: &Op) {
        let of_result = op.result().and_then(|slot| self.columns.remove(&slot));
        match op {
            Op::Filter(condition) => {
                if let Some(LowerBound { column, time, .. }) = condition.lower_bound {
                    self.add(column, time);
                }
            }
            Op::Let(_, program) => {
                if let Some((column, time)) = program.as_slot().zip(of_result) {
                    self.add(column, time);
                }
            }
            Op::Time(_) => self.records = self.records.max(of_result),
            Op::Key(..) | Op::Unnest { .. } => {}
        }
    }

    /// The bounds of an input of a node, from those before the node's steps.
    fn of_input(&self, node: &Node, input: usize, columns: &[Column]) -> Self {
        match &*node.source {
            Source::Union { .. } => {
                let mut own = Self { records: self.records, ..Self::default() };
                for (slot, time) in &self.columns {
                    if let Some(part) = columns[*slot].parts.get(input) {
                        own.add(*part, *time);
                    }
                }
                own
            }
            Source::Join(join)
                if input == 0 && matches!(join.method, JoinMethod::Lookup { .. }) =>
            {
                Self { columns: self.columns.clone(), records: None }
            }
            Source::Weighted(Weighted::Changes(_)) => {
                Self { columns: self.columns.clone(), records: None }
            }
            Source::Aggregation(groups) => self.of_rows(&groups.input.key.slots, columns),
            Source::Weighted(Weighted::Group(groups)) => self.of_rows(&groups.key, columns),
            _ => Self::default(),
        }
    }

    /// The bounds of the rows of groups with this key. They remove only whole groups.
    fn of_rows(&self, key: &[Slot], columns: &[Column]) -> Self {
        let mut rows = Self::default();
        for (&slot, &time) in &self.columns {
            if key.contains(&slot) {
                rows.add(slot, time);
            }
            if let Some(window) = &columns[slot].window {
                rows.add(window.time, window.first_time(time));
            }
        }
        rows
    }
}

impl WindowBound {
    /// The earliest time in the windows in which this column is at least `least`.
    fn first_time(&self, least: Timestamp) -> Timestamp {
        if !self.is_end {
            return least;
        }
        let first = self.windows.windows_at(Timestamp(least.0 - 1)).next();
        first.map_or(Timestamp::NONE, |window| window.start)
    }
}
