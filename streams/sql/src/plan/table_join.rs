//! A join of two tables in dialect 2: which conditions become its keys, and what identifies its rows.

use vltava_schemas::Type;

use super::tree::weighted::{Inequality, TableJoin, TableJoinKind, Weighted};
use super::tree::{Key, KeyForm, Node, Op, Slot, Slots, Source, Store};
use super::{Binder, Rows};
use crate::ast::BinaryOperator;
use crate::error::Span;
use crate::expr::{Comparison, Program, TimeKind};
use crate::value::Value;

/// For each operand of a comparison, the index of the input whose slots it reads, if these differ.
pub(super) fn inputs_of(comparison: &Comparison, inputs: &[Slots]) -> Option<[usize; 2]> {
    let [one, other] = comparison.operands.each_ref().map(|(program, _)| {
        program.slots().next()?;
        inputs.iter().position(|slots| program.slots().all(|slot| slots.contains(&slot)))
    });
    (one != other).then_some([one?, other?])
}

/// The latest of the times in these slots.
pub(super) fn latest(times: &[Slot]) -> Program {
    let times: Vec<_> = times.iter().copied().map(Program::slot).collect();
    Program::combining(&times, |values| {
        Ok(values.iter().copied().max_by_key(|it| it.micros()).unwrap_or(Value::Null))
    })
}

impl Binder<'_> {
    /// Joins two tables. `on` is the text of the conditions.
    pub(super) fn join_rows(
        &mut self,
        sides: [Rows; 2],
        kind: TableJoinKind,
        (conditions, on): (Vec<Program>, &str),
        span: Span,
    ) -> Rows {
        let mut sides = sides.map(|side| self.weighted(side));
        let slots = sides.each_ref().map(|side| side.node.slots(&self.columns));
        let mut pairs = Vec::new();
        for equality in
            conditions.iter().filter_map(Program::comparison).filter(|it| it.is_equality())
        {
            // A time can equal several texts.
            let is_time = |at: usize| equality.operands[at].0.time_kind.is_some();
            let found = inputs_of(equality, &slots).filter(|it| !is_time(it[0]) || is_time(it[1]));
            pairs.extend(found.map(|all| all.map(|at| equality.operands[at].0.as_slot())));
        }
        let is_unique = [0, 1].map(|side| {
            let equated: Vec<_> = pairs.iter().filter_map(|pair| pair[side]).collect();
            self.is_unique(&sides[side], &equated)
        });
        let mut slots = [sides[0].key(), sides[1].key()].concat();
        let mut ops = Vec::new();
        let is_topic =
            sides.each_ref().map(|it| it.table.iter().any(|key| key.form == KeyForm::Topic));
        let key = match kind {
            TableJoinKind::Full
                if is_topic == [true; 2]
                    && conditions.len() == 1
                    && pairs == [[0, 1].map(|at| Some(slots[at]))] =>
            {
                let key = self.either([slots[0], slots[1]], &mut ops);
                self.columns[key].key_of = slots.iter().map(|slot| vec![*slot]).collect();
                Some(Key { slots: vec![key], form: KeyForm::Topic })
            }
            // Each side may have a row without a match whose key has only NULLs.
            TableJoinKind::Full if is_topic == [false; 2] => {
                let mark = Program::constant(Value::Bool(true));
                slots.push(self.compute(&mut sides[0].node, "has left row", mark));
                None
            }
            TableJoinKind::Full => None,
            TableJoinKind::Mark(_) => sides[0].table.clone(),
            _ => sides[0].table.clone().filter(|_| is_unique[1]),
        };
        let [left, right] = sides;
        let words = match kind {
            TableJoinKind::Inner => "JOIN",
            TableJoinKind::Left => "LEFT JOIN",
            TableJoinKind::Full => "FULL JOIN",
            TableJoinKind::Mark(_) => "MARK JOIN",
        };
        let on = if on.is_empty() { "true" } else { on };
        let origin = format!("({} {words} {} ON {on})", left.origin, right.origin);
        let mut node = self.join_nodes([left.node, right.node], kind, conditions, (&origin, span));
        node.ops.extend(ops);
        if let Source::Weighted(Weighted::Join(join)) = &mut *node.source {
            join.unique_side = (is_unique[0] != is_unique[1]).then_some(usize::from(is_unique[1]));
        }
        let mut time = left.time;
        if !matches!(kind, TableJoinKind::Mark(_)) {
            time = self.typed_column(&format!("{origin}._time"), Type::Timestamp);
            node.ops.push(Op::Let(time, latest(&[left.time, right.time])));
        }
        let rows = Rows::of_table(node, slots, time, &origin);
        Rows { table: key.or(rows.table), filters: [left.filters, right.filters].concat(), ..rows }
    }

    /// A column with the value of whichever side of a full join has one.
    pub(super) fn either(&mut self, sides: [Slot; 2], ops: &mut Vec<Op>) -> Slot {
        let slot = self.column(&format!("coalesce({})", self.texts(&sides)));
        let [left, right] = sides.map(|side| self.columns[side].ty.clone());
        self.columns[slot].ty = left.filter(|it| Some(it) == right.as_ref());
        self.copy_shape(slot, &sides);
        self.columns[slot].time_kind = sides.iter().filter_map(|it| self.time_kind(*it)).max();
        self.columns[slot].item_time_kind =
            sides.iter().filter_map(|it| self.item_time_kind(*it)).max();
        self.columns[slot].flows = Some(sides.iter().map(|it| self.flows(*it)).collect());
        ops.push(Op::Let(slot, Program::first_of(&sides.map(Program::slot))));
        slot
    }

    pub(super) fn join_nodes(
        &mut self,
        inputs: [Node; 2],
        kind: TableJoinKind,
        conditions: Vec<Program>,
        (shape, span): (&str, Span),
    ) -> Node {
        let mut join = self.unnamed_join(inputs, kind, conditions);
        let [left, right] = join.keys.each_ref().map(|key| self.texts(&key.slots));
        join.store = self.table_store(&format!("join {left} {right}"), shape);
        let mut ops = Vec::new();
        if kind == TableJoinKind::Inner {
            ops.extend(join.conditions.drain(..).map(Op::Filter));
        }
        Node { ops, ..Node::new(Source::Weighted(Weighted::Join(join)), span) }
    }

    pub(super) fn unnamed_join(
        &mut self,
        inputs: [Node; 2],
        kind: TableJoinKind,
        conditions: Vec<Program>,
    ) -> TableJoin {
        let mut join = TableJoin {
            kind,
            inputs,
            keys: [(); 2].map(|()| Key { slots: Vec::new(), form: KeyForm::Typed }),
            matches_null: Vec::new(),
            conditions: Vec::new(),
            inequality: None,
            unique_side: None,
            store: Store::default(),
        };
        self.connect(&mut join, conditions);
        join
    }

    /// Adds conditions that the pairs of a join must satisfy.
    pub(super) fn connect(&mut self, join: &mut TableJoin, conditions: Vec<Program>) {
        let right = join.inputs[1].slots(&self.columns);
        for condition in conditions {
            if join.kind != TableJoinKind::Full && condition.slots().all(|it| right.contains(&it)) {
                self.push_down(&mut join.inputs[1], condition, "");
            } else if !self.add_equality(join, &condition) {
                join.conditions.push(condition);
            }
        }
    }

    /// Adds a condition to the keys of a join, if it is an equality of its two sides.
    pub(super) fn add_equality(&mut self, join: &mut TableJoin, condition: &Program) -> bool {
        let Some(equality) = condition.comparison().filter(|it| it.is_equality()) else {
            return false;
        };
        let Some((operands, _)) = self.operands(join, equality) else { return false };
        join.keys.iter_mut().zip(operands).for_each(|(key, slot)| key.slots.push(slot));
        join.matches_null.push(equality.operator.is_none());
        true
    }

    /// Lets a mark join keep its left rows in order, if its only further condition is an inequality.
    pub(super) fn use_inequality(&mut self, join: &mut TableJoin) {
        use BinaryOperator::{Greater, GreaterOrEqual, Less, LessOrEqual};
        if let [only] = &join.conditions[..]
            && let Some(comparison) = only.comparison().cloned()
            && let Some(operator @ (Greater | GreaterOrEqual | Less | LessOrEqual)) = comparison.operator
            // The removal of a correlation could add conditions.
            && !join.inputs[1].reads(&|slot| self.columns[slot].outer.is_some())
            && let Some((operands, is_swapped)) = self.operands(join, &comparison)
        {
            let is_greater = matches!(operator, Greater | GreaterOrEqual) != is_swapped;
            let includes_equal = matches!(operator, GreaterOrEqual | LessOrEqual);
            join.inequality = Some(Inequality { operands, is_greater, includes_equal });
            join.conditions.clear();
        }
    }

    /// Computes each operand on its side. Returns them by side, and whether that has swapped them.
    fn operands(&mut self, join: &mut TableJoin, of: &Comparison) -> Option<([Slot; 2], bool)> {
        let order = inputs_of(of, &join.inputs.each_ref().map(|it| it.slots(&self.columns)))?;
        Some((
            [0, 1].map(|side| self.operand(of, order[side], &mut join.inputs[side])),
            order[0] == 1,
        ))
    }

    /// Computes one operand, in the form in which a join compares it.
    pub(super) fn operand(&mut self, of: &Comparison, at: usize, node: &mut Node) -> Slot {
        let (program, text) = &of.operands[at];
        let slot = self.assign(program.clone(), text, &mut node.ops);
        let kind = of.operands.iter().filter_map(|it| it.0.time_kind).max();
        let meets_key = of.operator == Some(BinaryOperator::Equal)
            && of.operands[1 - at].0.as_slot().is_some_and(|it| self.is_topic_key(it));
        self.join_key(slot, meets_key, kind.filter(|_| of.is_equality()), node)
    }

    /// The column by whose bytes a join compares one side of an equality. A value that meets a `_key` becomes
    /// the key that it has in a topic. `kind` says which times the two sides have.
    pub(super) fn join_key(
        &mut self,
        mut slot: Slot,
        meets_key: bool,
        kind: Option<TimeKind>,
        node: &mut Node,
    ) -> Slot {
        if meets_key && self.columns[slot].ty.as_deref() != Some(&Type::Text) {
            let key = self.typed_column(&format!("key({})", self.texts(&[slot])), Type::Text);
            node.ops.push(Op::Key(key, vec![slot]));
            slot = key;
        }
        let Some(kind) = kind else { return slot };
        self.time_key(slot, kind, meets_key || self.is_topic_key(slot), node)
    }

    /// Whether a comparison is an equality of a column with a `_key`.
    pub(super) fn equates_key(&self, comparison: &Comparison) -> bool {
        let slots = comparison.operands.each_ref().map(|(program, _)| program.as_slot());
        comparison.is_equality()
            && matches!(slots, [Some(one), Some(other)] if self.is_topic_key(one) || self.is_topic_key(other))
    }

    pub(super) fn is_topic_key(&self, slot: Slot) -> bool {
        let column = &self.columns[slot];
        self.record_of_key(slot).is_some()
            || !column.key_of.is_empty()
            || column.outer.is_some_and(|it| self.is_topic_key(it))
    }

    /// A column as an operand.
    pub(super) fn described(&self, slot: Slot) -> (Program, String) {
        let mut program = Program::slot(slot);
        program.time_kind = self.time_kind(slot);
        (program, self.texts(&[slot]))
    }

    /// The condition `a IS NOT DISTINCT FROM b`.
    pub(super) fn same(&self, slots: [Slot; 2]) -> Program {
        Comparison { operator: None, operands: slots.map(|it| self.described(it)) }.into_program()
    }
}
