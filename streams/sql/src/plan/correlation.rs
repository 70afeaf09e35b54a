//! Turns a correlated subquery into one table that serves all outer rows (Neumann and Kemper, 2015).
//!
//! The subquery is bound as usual, and reads each column of the outer row from a *parameter*. This pass moves
//! the conditions on parameters up, until they can be those of a join with the outer rows. An equality passes
//! a group by becoming a part of its key. Where nothing else helps, the rows are joined with the *domain*:
//! the distinct values of the parameters.

use std::collections::BTreeMap;
use std::mem::{replace, take};

use super::Binder;
use super::tree::weighted::{TableGroup, TableJoin, TableJoinKind, Weighted};
use super::tree::{Keyed, Node, Op, Slot, Source};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Comparison, Program};

/// The most operators that a statement may repeat for domains, and for the NULLs of `NOT IN`.
const COPIES_MAX: usize = 200;

/// For each parameter, a slot with its value.
pub(super) type Parameters = BTreeMap<Slot, Slot>;

/// The rows around a subquery.
pub(super) struct Outer<'o> {
    pub(super) node: &'o Node,
    pub(super) parameters: &'o Parameters,
    pub(super) span: Span,
}

/// Says which rows of a rewritten node belong to an outer row.
#[derive(Clone)]
pub(super) enum Link {
    /// Those that satisfy these conditions.
    Conditions(Vec<Program>),
    /// Those that have its parameters in these slots, [packed](Program::packed).
    Values(Parameters),
}

impl Outer<'_> {
    fn has(&self, slot: Slot) -> bool {
        self.parameters.contains_key(&slot)
    }

    fn is_read_by(&self, program: &Program) -> bool {
        program.slots().any(|slot| self.has(slot))
    }

    /// Of an equality of the inner row with the outer one: the index of the inner operand.
    fn inner_operand(&self, condition: &Program) -> Option<usize> {
        let operands = &condition.comparison().filter(|it| it.is_equality())?.operands;
        let is_outer = |at: usize| operands[at].0.slots().all(|slot| self.has(slot));
        (0..2).find(|at| !self.is_read_by(&operands[*at].0) && is_outer(1 - at))
    }
}

pub(super) fn with_values(program: &Program, values: &Parameters) -> Program {
    program.renamed(&|slot| values.get(&slot).copied().unwrap_or(slot))
}

impl Binder<'_> {
    /// Rewrites a node so that it reads no parameters.
    pub(super) fn decorrelate(
        &mut self,
        outer: &Outer<'_>,
        node: &mut Node,
    ) -> Result<Link, SqlError> {
        if !node.reads(&|slot| outer.has(slot)) {
            return Ok(Link::Conditions(Vec::new()));
        }
        let ops = take(&mut node.ops);
        let mut link = self.decorrelate_source(outer, node)?;
        for mut op in ops {
            if let (Op::Filter(condition), Link::Conditions(all)) = (&op, &mut link)
                && outer.is_read_by(condition)
            {
                all.push(condition.clone());
                continue;
            }
            if let Some(program) = op.program_mut().filter(|it| outer.is_read_by(it)) {
                let values = self.supply(outer, node, link)?;
                let mut read = values.clone();
                read.retain(|parameter, _| program.slots().any(|slot| slot == *parameter));
                *program = with_values(program, &self.unpack(&read, node));
                link = Link::Values(values);
            }
            node.ops.push(op);
        }
        self.check_size(outer.span, 0)?;
        Ok(link)
    }

    fn decorrelate_source(&mut self, outer: &Outer<'_>, node: &mut Node) -> Result<Link, SqlError> {
        if !node.reads(&|slot| outer.has(slot)) {
            return Ok(Link::Conditions(Vec::new()));
        }
        let is_weighted = node.is_weighted();
        match &mut *node.source {
            Source::Weighted(Weighted::Recent(recent)) => {
                self.decorrelate(outer, &mut recent.input)
            }
            Source::Weighted(Weighted::Join(join)) => {
                self.decorrelate_join(outer, join, &mut node.ops)
            }
            Source::Weighted(Weighted::Over(over)) => {
                self.partition(outer, &mut over.input, &mut over.partition)
            }
            Source::Weighted(Weighted::Group(group)) if !group.key.is_empty() => {
                self.partition(outer, &mut group.input, &mut group.key)
            }
            // An outer row without a group gets the aggregates of no rows.
            Source::Weighted(Weighted::Group(group)) => {
                let link = self.partition(outer, &mut group.input, &mut group.key)?;
                let mut ops = Vec::new();
                for call in &mut group.aggregates {
                    let found = self.hidden_column(&self.texts(&[call.result]));
                    let both =
                        [Program::slot(found), Program::constant(call.function.of_no_rows())];
                    ops.push(Op::Let(replace(&mut call.result, found), Program::first_of(&both)));
                }
                let values = self.join_domain(outer, node, &link, TableJoinKind::Left)?;
                node.ops.extend(ops);
                Ok(Link::Values(values))
            }
            Source::Union { inputs, slots } if is_weighted => {
                let mut all = Vec::new();
                for input in inputs {
                    let link = self.decorrelate(outer, input)?;
                    all.push(self.supply(outer, input, link)?);
                }
                let mut unite = |slot| self.united(all.iter().map(|it| it[slot]).collect(), slots);
                Ok(Link::Values(outer.parameters.keys().map(|it| (*it, unite(it))).collect()))
            }
            _ => {
                let message =
                    "a column of the outer query cannot be used before a window or a worker";
                Err(SqlError::new(outer.span, message, "compare it with their results instead"))
            }
        }
    }

    fn decorrelate_join(
        &mut self,
        outer: &Outer<'_>,
        join: &mut TableJoin,
        ops: &mut Vec<Op>,
    ) -> Result<Link, SqlError> {
        let left = self.decorrelate(outer, &mut join.inputs[0])?;
        let mut right = self.decorrelate(outer, &mut join.inputs[1])?;
        let own: Vec<_> = join.conditions.extract_if(.., |it| outer.is_read_by(it)).collect();
        let is_free =
            |link: &Link| own.is_empty() && matches!(link, Link::Conditions(it) if it.is_empty());
        match join.kind {
            TableJoinKind::Full => {
                right = Link::Values(self.supply(outer, &mut join.inputs[1], right)?);
            }
            _ if is_free(&right) => return Ok(left),
            TableJoinKind::Inner if is_free(&left) => return Ok(right),
            _ => {}
        }
        let mut values = self.supply(outer, &mut join.inputs[0], left)?;
        let plain = self.unpack(&values, &mut join.inputs[0]);
        let mut conditions = self.conditions_of(&right, &plain);
        conditions.extend(own.iter().map(|it| with_values(it, &plain)));
        self.connect(join, conditions);
        if let (TableJoinKind::Full, Link::Values(others)) = (join.kind, right) {
            for (parameter, slot) in &mut values {
                *slot = self.either([*slot, others[parameter]], ops);
            }
        }
        Ok(Link::Values(values))
    }

    /// Rewrites a node, and extends `key` so that all rows with one key belong to the same outer rows.
    pub(super) fn partition(
        &mut self,
        outer: &Outer<'_>,
        node: &mut Node,
        key: &mut Vec<Slot>,
    ) -> Result<Link, SqlError> {
        let mut add = |slot: Slot| {
            if !key.contains(&slot) {
                key.push(slot);
            }
        };
        let passes = |it: &Program| {
            outer.inner_operand(it).is_some() || it.slots().all(|slot| outer.has(slot))
        };
        match self.decorrelate(outer, node)? {
            Link::Conditions(mut all) if all.iter().all(passes) => {
                for condition in &mut all {
                    let found = outer.inner_operand(condition).zip(condition.comparison().cloned());
                    let Some((at, mut equality)) = found else { continue };
                    let slot = self.operand(&equality, at, node);
                    add(slot);
                    equality.operands[at] = self.described(slot);
                    *condition = equality.into_program();
                }
                Ok(Link::Conditions(all))
            }
            link => {
                let values = self.supply(outer, node, link)?;
                values.values().copied().for_each(add);
                Ok(Link::Values(values))
            }
        }
    }

    /// The conditions of a join with rows that have these values of the parameters.
    pub(super) fn conditions_of(&self, link: &Link, values: &Parameters) -> Vec<Program> {
        match link {
            Link::Conditions(all) => all.iter().map(|it| with_values(it, values)).collect(),
            Link::Values(own) => {
                let all = own.iter().map(|(it, slot)| {
                    let text = format!("packed({})", self.texts(&[values[it]]));
                    [(Program::packed(values[it]), text), self.described(*slot)]
                });
                all.map(|operands| Comparison { operator: None, operands }.into_program()).collect()
            }
        }
    }

    /// Computes the values of parameters from their packed ones.
    fn unpack(&mut self, packed: &Parameters, node: &mut Node) -> Parameters {
        let mut values = Parameters::new();
        for (&parameter, &from) in packed {
            let slot = self.column_like(parameter);
            if self.is_topic_key(parameter) {
                self.columns[slot].key_of = vec![vec![parameter]];
            }
            node.ops.push(Op::Let(slot, Program::unpacked(from)));
            values.insert(parameter, slot);
        }
        values
    }

    /// Gives the rows of a node the packed values of the parameters.
    fn supply(
        &mut self,
        outer: &Outer<'_>,
        node: &mut Node,
        link: Link,
    ) -> Result<Parameters, SqlError> {
        match link {
            Link::Values(values) => Ok(values),
            Link::Conditions(_) => self.join_domain(outer, node, &link, TableJoinKind::Inner),
        }
    }

    fn join_domain(
        &mut self,
        outer: &Outer<'_>,
        node: &mut Node,
        link: &Link,
        kind: TableJoinKind,
    ) -> Result<Parameters, SqlError> {
        let mut input = outer.node;
        let span = outer.span;
        if !input.is_weighted() {
            return Err(needs_equality(span));
        }
        let key: Vec<_> = outer.parameters.values().copied().collect();
        // Further values do no harm, and each earlier subquery would double the size of the copy.
        while let Source::Weighted(Weighted::Join(join)) = &*input.source
            && matches!(join.kind, TableJoinKind::Left | TableJoinKind::Mark(_))
            && join.inputs[0].slots(&self.columns).is_superset(&key.iter().copied().collect())
        {
            input = &join.inputs[0];
        }
        let shape = format!("values of {}", self.texts(&key));
        let mut input = self.copy(input, span)?;
        let store = self.table_store(&shape, &shape);
        let key: Vec<_> =
            key.iter().map(|it| self.compute(&mut input, "packed", Program::packed(*it))).collect();
        // A union of one input hides the slots of the copy, which the outer rows have too.
        let mut slots = Vec::new();
        let united = key.iter().map(|slot| self.united(vec![*slot], &mut slots));
        let values: Parameters = outer.parameters.keys().copied().zip(united).collect();
        let group = Weighted::Group(TableGroup { input, key, aggregates: Vec::new(), store });
        let inputs = vec![Node::new(Source::Weighted(group), span)];
        let mut domain = Node::new(Source::Union { inputs, slots }, span);
        let plain = self.unpack(&values, &mut domain);
        let inputs = [domain, replace(node, Node::new(Source::Nothing, span))];
        *node = self.join_nodes(inputs, kind, self.conditions_of(link, &plain), (&shape, span));
        Ok(values)
    }

    /// A node that computes the same rows in the same slots, with its own stores.
    pub(super) fn copy(&mut self, node: &Node, span: Span) -> Result<Node, SqlError> {
        self.copies += node.all().len();
        if self.copies > COPIES_MAX {
            let message = format!("the subqueries would repeat more than {COPIES_MAX} operators");
            return Err(SqlError::new(span, message, "split the statement into several pipelines")
                .with_state(SqlState::ProgramLimitExceeded));
        }
        let mut copy = node.clone();
        self.rename(&mut copy, span)?;
        Ok(copy)
    }

    fn rename(&mut self, node: &mut Node, span: Span) -> Result<(), SqlError> {
        let (mut inputs, keyed, store): (Vec<&mut Node>, Vec<&mut Keyed>, _) = match &mut *node
            .source
        {
            Source::Nothing | Source::Scan { .. } => return Ok(()),
            Source::Union { inputs, .. } => (inputs.iter_mut().collect(), vec![], None),
            Source::Timed { input, store, .. } => (vec![input], vec![], Some(store)),
            Source::Aggregation(it) => (vec![], vec![&mut it.input], Some(&mut it.store)),
            Source::Dedup { input, store } => (vec![], vec![input], Some(store)),
            Source::Top(it) => (vec![], vec![&mut it.input], Some(&mut it.store)),
            Source::Join(it) => (vec![], vec![&mut it.left, &mut it.right], Some(&mut it.store)),
            Source::Upserts(it) => (vec![&mut it.input], vec![], Some(&mut it.store)),
            Source::Weighted(weighted) => {
                let (inputs, store) = weighted.parts_mut();
                (inputs.iter_mut().collect(), vec![], store)
            }
            Source::Special { .. } => {
                let message =
                    "this subquery needs the results of a worker or a stream function twice";
                return Err(SqlError::new(
                    span,
                    message,
                    "write them to a topic with another pipeline",
                ));
            }
        };
        let mut names: Vec<_> = store.map(|it| &mut it.name).into_iter().collect();
        for Keyed { node, repartition, rows, .. } in keyed {
            names.extend(repartition.iter_mut().chain(rows.as_mut().map(|it| &mut it.name)));
            inputs.push(node);
        }
        for name in names {
            *name = self.name(name, name);
        }
        inputs.into_iter().try_for_each(|input| self.rename(input, span))
    }
}

pub(super) fn needs_equality(span: Span) -> SqlError {
    let message = "a stream can look up the rows of a subquery only by equalities";
    SqlError::new(span, message, "join the stream with the table, and write the condition in ON")
        .with_state(SqlState::FeatureNotSupported)
}
