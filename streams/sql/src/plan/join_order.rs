//! Chooses the order of inner joins of tables.
//!
//! There is no cost model, because a pipeline outlives any statistics and its plan is a stored format. A join
//! whose equalities cover the key of one side cannot increase the number of rows, so it comes first.

use std::collections::BTreeMap;

use super::conditions::Condition;
use super::table_join::inputs_of;
use super::tree::weighted::TableJoinKind;
use super::tree::{Op, Slot, Slots};
use super::{Binder, Rows};
use crate::error::SqlError;

/// All combinations of the rows of some inputs that satisfy some conditions.
#[derive(Default)]
pub(super) struct Product {
    pub(super) inputs: Vec<Rows>,
    pub(super) conditions: Vec<Condition>,
}

impl Product {
    pub(super) fn append(&mut self, other: &mut Self) {
        self.inputs.append(&mut other.inputs);
        self.conditions.append(&mut other.conditions);
    }

    pub(super) fn slots(&self, binder: &Binder<'_>) -> Vec<Slots> {
        self.inputs.iter().map(|input| input.node.slots(&binder.columns)).collect()
    }
}

impl Condition {
    /// For an equality of two inputs: the input of each operand, and its slot if it is a plain column.
    fn ends(&self, inputs: &[Slots]) -> Option<[(usize, Option<Slot>); 2]> {
        let equality = self.program.comparison().filter(|it| it.is_equality())?;
        let inputs = inputs_of(equality, inputs)?;
        Some([0, 1].map(|at| (inputs[at], equality.operands[at].0.as_slot())))
    }
}

impl Binder<'_> {
    /// Joins all inputs, and applies each condition as early as possible. `last` follows the joins.
    pub(super) fn multiply(
        &mut self,
        mut all: Product,
        last: Option<Op>,
    ) -> Result<Rows, SqlError> {
        while all.inputs.len() > 1 {
            for (at, slots) in all.slots(self).iter().enumerate() {
                // A costly subquery waits, because the joins may leave few rows.
                let due = all.conditions.extract_if(.., |Condition { program, .. }| {
                    self.subqueries.needs(program).is_subset(slots)
                        && !self.subqueries.is_costly(program)
                });
                let due: Vec<_> = due.collect();
                let mut rows = all.inputs.remove(at);
                for condition in due {
                    rows = self.restrict_without_workers(rows, condition)?;
                }
                all.inputs.insert(at, self.weighted(rows));
            }
            let slots = all.slots(self);
            let pair @ [left, right] = self.next_join(&all, &slots);
            let connects = |condition: &mut Condition| {
                condition
                    .ends(&slots)
                    .is_some_and(|ends| ends.iter().all(|it| pair.contains(&it.0)))
            };
            let on = all.conditions.extract_if(.., connects).map(|it| (it.program, it.text));
            let (on, texts): (Vec<_>, Vec<_>) = on.unzip();
            let sides = [left, right - usize::from(right > left)].map(|at| all.inputs.remove(at));
            let span = sides[1].node.span;
            let rows =
                self.join_rows(sides, TableJoinKind::Inner, (on, &texts.join(" AND ")), span);
            all.inputs.insert(left.min(right), rows);
        }
        let mut rows = all.inputs.pop().expect("FROM has a relation");
        rows.node.ops.extend(last);
        all.conditions.into_iter().try_fold(rows, |rows, it| self.restrict(rows, it))
    }

    /// The left and the right input of the next join.
    fn next_join(&self, all: &Product, slots: &[Slots]) -> [usize; 2] {
        let mut equated = BTreeMap::<[usize; 2], Vec<Slot>>::new();
        for [one, other] in all.conditions.iter().filter_map(|it| it.ends(slots)) {
            equated.entry([one.0, other.0]).or_default().extend(other.1);
            equated.entry([other.0, one.0]).or_default().extend(one.1);
        }
        let is_filter = |op: &Op| matches!(op, Op::Filter(_));
        let has_filter =
            |it: &Rows| it.node.all().iter().any(|node| node.ops.iter().any(is_filter));
        let has_filter: Vec<_> = all.inputs.iter().map(has_filter).collect();
        let is_covered = |pair: [usize; 2]| self.is_unique(&all.inputs[pair[1]], &equated[&pair]);
        // If both keys are covered, the result keeps the one that is written first.
        let covered = equated
            .keys()
            .filter(|it| is_covered(**it) && (it[0] < it[1] || !is_covered([it[1], it[0]])));
        let best = covered.min_by_key(|[_, right]| {
            (equated.range([*right, 0]..[*right + 1, 0]).count() > 1, !has_filter[*right])
        });
        best.or(equated.keys().next()).copied().unwrap_or([0, 1])
    }
}
