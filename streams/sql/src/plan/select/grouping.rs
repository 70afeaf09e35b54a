//! Whether and by what a `SELECT` groups its rows.

use super::{expressions, search_work, selected_as};
use crate::ast::{OrderBy, RelationKind, Select};
use crate::error::SqlError;
use crate::expr::Program;
use crate::plan::from::Joined;
use crate::plan::group::{Group, has_aggregate, has_unordered_list};
use crate::plan::scope::Names;
use crate::plan::tree::{Op, Slots, SortKey, Window};
use crate::plan::workers::Before;
use crate::plan::{Binder, Rows};

impl Names<'_, '_> {
    /// Begins the group of a `SELECT`, if it has one.
    pub(super) fn group_rows(
        &mut self,
        select: &Select,
        order_by: &[OrderBy],
        rows: &Rows,
        sorted: Vec<SortKey>,
    ) -> Result<(), SqlError> {
        let is_grouped = !select.group_by.is_empty()
            || !select.grouping_sets.is_empty()
            || select.having.is_some()
            || self.window.is_some()
            || expressions(select).map(|(expr, _)| expr).any(has_aggregate)
            || order_by.iter().any(|key| has_aggregate(&key.expr));
        if !is_grouped {
            return Ok(());
        }
        let mut by = Vec::new();
        for key in &select.group_by {
            self.binder.charge(key.span, search_work(select, key))?;
            by.push(if self.is_declared(key) {
                key
            } else {
                selected_as(self.binder, select, key)
            });
        }
        self.group_by(&by, &select.grouping_sets, rows, select.span)?;
        let expressions: Vec<_> = expressions(select).map(|(expr, _)| expr).collect();
        self.order_lists(&expressions, rows, sorted)
    }
}

impl Binder<'_> {
    /// The sort keys of the only input of a `SELECT`, which has just been bound, if its lists need them.
    pub(super) fn order_of_input(&mut self, select: &Select) -> Vec<SortKey> {
        let Some((keys, ignored_order)) = self.last_order.take() else { return Vec::new() };
        let kind = select.from.as_ref().map(|it| &it.kind);
        if !self.rules.aligns_lists
            || !matches!(kind, Some(RelationKind::Query(_) | RelationKind::Named(_)))
            || !select.joins.is_empty()
            || !expressions(select).any(|(expr, _)| has_unordered_list(expr))
        {
            return Vec::new();
        }
        self.uses.ignores_order = ignored_order;
        keys
    }

    /// Gives each column its own slot. After `SELECT a, a AS b`, a grouping set can have only one of the two.
    pub(super) fn separate_columns(&mut self, from: &mut Joined) {
        for relation in from.relations.iter_mut().filter(|it| !it.is_merged()) {
            let mut taken = Slots::from([relation.key, relation.time]);
            for (_, slot) in relation.items.iter_mut().filter(|(name, _)| name.is_some()) {
                let column = &self.columns[*slot];
                let is_field = column.member_of.is_some() && column.declared_in.is_none();
                if !taken.insert(*slot) || is_field {
                    let copy = self.column_like(*slot);
                    from.rows.node.ops.push(Op::Let(copy, Program::slot(*slot)));
                    *slot = copy;
                }
            }
        }
    }

    /// The groups of a `SELECT` whose expressions are compiled.
    pub(super) fn groups_of(
        &mut self,
        select: &Select,
        rows: Rows,
        mut group: Group,
        window: Option<Window>,
    ) -> Result<Rows, SqlError> {
        let mut rows = self.with_input(rows)?;
        self.call_workers(&mut rows, Before::Groups);
        rows = self.join_subqueries(rows, false)?;
        if window.is_none() && self.is_table_in_pipeline(select) {
            rows = self.weighted(rows);
        }
        rows = self.add_rows(rows, group.unnesting.take(), false)?;
        self.all_groups(rows, group, window, select.span)
    }
}
