//! `UNION`, `INTERSECT`, `EXCEPT` and `DISTINCT`.

use vltava_schemas::Type;

use super::{Item, Projection, Selected, common};
use crate::ast::{Query, SetOperator};
use crate::error::{Span, SqlError};
use crate::expr::Program;
use crate::plan::inference::no_common_type;
use crate::plan::scope::Names;
use crate::plan::tree::weighted::TableJoinKind;
use crate::plan::tree::{Node, Op, Slot, Source};
use crate::plan::{Binder, Relation, Rows};
use crate::value::Value;

impl Selected {
    fn slots(&self) -> Vec<Slot> {
        self.relation.items.iter().map(|(_, slot)| *slot).collect()
    }

    fn stars(&self) -> Vec<bool> {
        self.relation.items.iter().map(|(name, _)| name.is_none()).collect()
    }
}

impl<'a> Binder<'a> {
    /// A query with several `SELECT`.
    pub(super) fn combine(&mut self, query: &'a Query) -> Result<Selected, SqlError> {
        let mut all: Vec<Selected> = Vec::new();
        let span = query.selects[0].span;
        for select in &query.selects {
            let mut next = self.select(select, &[])?;
            next.rows = self.with_input(next.rows)?;
            if next.rows.table.is_some() {
                self.check_dialect("UNION ALL of tables", select.span)?;
            }
            if all.first().is_some_and(|first| first.stars() != next.stars()) {
                let message = "this SELECT has other columns than the first one";
                let help = "write the same number of columns, with * in the same places";
                return Err(SqlError::new(select.span, message, help));
            }
            all.push(next);
        }
        self.unify_columns(&mut all)?;
        let Selected { mut rows, relation, spans, inputs, .. } = match query.operator {
            SetOperator::UnionAll => self.union(all, span),
            SetOperator::Union => {
                let all = self.union(all, span);
                self.distinct(all, span)?
            }
            operator => {
                let first = all.remove(0);
                all.into_iter()
                    .try_fold(first, |left, it| self.compare_sets([left, it], operator, span))?
            }
        };
        let items = relation.items.iter().cloned().zip(spans.iter().copied());
        let items = items.map(|((name, slot), span)| Item {
            name,
            slot,
            span,
            is_implicit: false,
            input: None,
        });
        let mut projection = Projection { items: items.collect(), ..Projection::default() };
        let mut names = Names::new(self, std::slice::from_ref(&relation), rows.time);
        let order = projection.order(&mut names, &query.order_by, true)?;
        rows.node.ops.append(&mut projection.ops);
        Ok(Selected { rows, relation, spans, inputs, order })
    }

    /// Casts the columns of all branches to their common types, as far as those are certain.
    fn unify_columns(&mut self, all: &mut [Selected]) -> Result<(), SqlError> {
        for at in 0..all[0].relation.items.len() {
            let slots: Vec<_> = all.iter().map(|it| it.relation.items[at].1).collect();
            let span = all[all.len() - 1].spans[at];
            let ty = self.common_column_type(&slots);
            let ty =
                ty.map_err(|types| no_common_type(span, "a column of a set operation", types))?;
            for Selected { rows, relation, spans, .. } in &mut *all {
                let slot = &mut relation.items[at].1;
                *slot = self.in_type((*slot, spans[at]), ty, &mut rows.node.ops)?;
            }
        }
        Ok(())
    }

    /// The result is a table if any branch is one.
    fn union(&mut self, mut all: Vec<Selected>, span: Span) -> Selected {
        let is_table = all.iter().any(|it| it.rows.table.is_some());
        if is_table {
            all =
                all.into_iter().map(|it| Selected { rows: self.weighted(it.rows), ..it }).collect();
        }
        let mut slots = Vec::new();
        let mut unite = |part: &dyn Fn(&Relation) -> Option<Slot>| {
            let parts: Vec<_> = all.iter().map(|it| part(&it.relation)).collect::<Option<_>>()?;
            let prefix = common(parts.iter().map(|it| &self.columns[*it].prefix[..]));
            let slot = self.united(parts, &mut slots);
            self.columns[slot].prefix = prefix;
            Some(slot)
        };
        let items = all[0].relation.items.iter().enumerate();
        let items =
            items.filter_map(|(at, it)| Some((it.0.clone(), unite(&|it| Some(it.items[at].1))?)));
        let items: Vec<_> = items.collect();
        let (record, key) = (unite(&|it| it.record), unite(&|it| Some(it.key)));
        let origins: Vec<_> = all.iter().map(|it| &it.rows.origin[..]).collect();
        let origin = format!("({})", origins.join(" UNION "));
        let filters = all.iter().flat_map(|it| it.rows.filters.clone()).collect();
        let has_state = all.iter().any(|it| it.rows.has_state);
        let spans = all[0].spans.clone();
        let column_inputs = all[0].inputs.clone();
        let (keys, times): (Vec<_>, _) =
            all.iter().map(|it| (it.rows.key().to_vec(), it.rows.time)).unzip();
        let mut inputs: Vec<_> = all.into_iter().map(|it| it.rows.node).collect();
        let rows = if is_table {
            let key = self.union_key(&mut inputs, &keys, &mut slots);
            let time = self.united(times, &mut slots);
            let node = Node::new(Source::Union { inputs, slots }, span);
            Rows { filters, ..Rows::of_table(node, key, time, &origin) }
        } else {
            let node = Node::new(Source::Union { inputs, slots }, span);
            Rows { has_state, ..self.after(node, &origin, filters) }
        };
        let key = key.expect("each branch has a key");
        let time = rows.time;
        let relation = Relation { alias: None, items, record, key, time, is_element: false };
        Selected { rows, relation, spans, inputs: column_inputs, order: Vec::new() }
    }

    /// Removes duplicates. The key of a table becomes its columns.
    pub(super) fn distinct(&mut self, mut all: Selected, span: Span) -> Result<Selected, SqlError> {
        let columns = each_once(&all.slots());
        let slots: Vec<_> =
            columns.iter().map(|it| self.distinct_key(*it, &mut all.rows.node)).collect();
        if all.rows.table.is_none() {
            return Ok(Selected { rows: self.dedup(all.rows, slots, span)?, ..all });
        }
        self.check_dialect("DISTINCT over a table", span)?;
        self.check_branches_differ(&slots, "DISTINCT ON (…)", span)?;
        if all.stars().contains(&true) || slots != columns {
            // A group would not keep the fields of the object, or the times themselves.
            all.rows = self.numbered(all.rows, slots, Vec::new(), Some(1), span).0;
            return Ok(all);
        }
        let mut rows = self.table_group(all.rows, slots.clone(), &[], span).0;
        let key = self.typed_column(&format!("{}._key", rows.origin), Type::Text);
        self.make_key(key, &slots);
        rows.node.ops.push(Op::Key(key, slots));
        let relation = Relation { record: None, key, time: rows.time, ..all.relation };
        Ok(Selected { rows, relation, ..all })
    }

    /// `INTERSECT` or `EXCEPT`. With `ALL`, the copies of a row are numbered, and equal numbers match.
    fn compare_sets(
        &mut self,
        sides: [Selected; 2],
        operator: SetOperator,
        span: Span,
    ) -> Result<Selected, SqlError> {
        let [mut left, mut right] = sides.map(|it| Selected { rows: self.weighted(it.rows), ..it });
        let mut pairs: Vec<[Slot; 2]> =
            left.slots().into_iter().zip(right.slots()).map(Into::into).collect();
        if matches!(operator, SetOperator::IntersectAll | SetOperator::ExceptAll) {
            let [own, other] = [&left, &right].map(|it| each_once(&it.slots()));
            let mut numbers = [0; 2];
            (left.rows, numbers[0]) = self.numbered(left.rows, own, Vec::new(), None, span);
            (right.rows, numbers[1]) = self.numbered(right.rows, other, Vec::new(), None, span);
            pairs.push(numbers);
        } else {
            left = self.distinct(left, span)?;
        }
        let mark = self.hidden_column("match");
        let text = self.texts(pairs.as_flattened());
        let on = pairs.into_iter().map(|pair| self.same(pair)).collect();
        let mut rows =
            self.join_rows([left.rows, right.rows], TableJoinKind::Mark(mark), (on, &text), span);
        let wanted = matches!(operator, SetOperator::Intersect | SetOperator::IntersectAll);
        let both = [Program::slot(mark), Program::constant(Value::Bool(wanted))];
        let condition = Program::combining(&both, |it| Ok(Value::Bool(it[0] == it[1])));
        rows.filter(condition, format!("match = {wanted}"), &self.columns);
        Ok(Selected { rows, ..left })
    }
}

fn each_once(slots: &[Slot]) -> Vec<Slot> {
    let first = slots.iter().enumerate().filter(|(at, slot)| !slots[..*at].contains(slot));
    first.map(|(_, slot)| *slot).collect()
}
