//! The columns that a subquery takes from the queries around it.

use super::scope::{Names, is_metadata};
use super::tree::Slot;
use super::{Binder, Relation};
use crate::ast::{Expr, ExprKind, Name};
use crate::error::{SqlError, SqlState};
use crate::expr::{Aggregate, children};

impl Names<'_, '_> {
    /// Like [`Self::resolve`], if the path is of an outer query. The slot is then a parameter.
    pub(super) fn resolve_outside(
        &mut self,
        path: &[Name],
    ) -> Result<Option<(Slot, usize)>, SqlError> {
        let binder = &mut *self.binder;
        if binder.enclosing.is_empty() {
            return Ok(None);
        }
        let outer: Vec<_> = binder.enclosing.iter().map(|it| it.relations.clone()).collect();
        let levels: Vec<_> = outer.iter().map(|it| &**it).chain([self.relations]).collect();
        let Some(at) = binder.level_of(&levels, path)?.filter(|at| *at < outer.len()) else {
            return Ok(None);
        };
        let time = binder.enclosing[at].time;
        let (slot, taken) = Names::new(binder, levels[at], time).resolve_here(path)?;
        if let Some((known, _)) = binder.enclosing[at].parameters.iter().find(|it| *it.1 == slot) {
            return Ok(Some((*known, taken)));
        }
        let parameter = binder.column_like(slot);
        binder.columns[parameter].outer = Some(slot);
        binder.enclosing[at].parameters.insert(parameter, slot);
        Ok(Some((parameter, taken)))
    }

    /// Rejects an aggregate of outer columns alone. In SQL, it would group the outer query.
    pub(super) fn check_aggregate_is_inner(&mut self, expr: &Expr) -> Result<(), SqlError> {
        let ExprKind::Call(call) = &expr.kind else { return Ok(()) };
        if self.binder.enclosing.is_empty()
            || call.over.is_some()
            || Aggregate::named(&call.name.text).is_none()
        {
            return Ok(());
        }
        let mut next = vec![expr];
        let mut are_outer = Vec::new();
        while let Some(expr) = next.pop() {
            next.extend(children(expr));
            if let ExprKind::Path(path) = &expr.kind {
                let path = &path[self.schema_names(path)..];
                let respelled = self.respelled(path);
                are_outer
                    .push(self.resolve_outside(respelled.as_deref().unwrap_or(path))?.is_some());
            }
        }
        if are_outer.is_empty() || are_outer.contains(&false) {
            return Ok(());
        }
        let message = "an aggregate of the outer query cannot be written in a subquery";
        Err(SqlError::new(call.name.span, message, "compute it in a subquery in FROM")
            .with_state(SqlState::FeatureNotSupported))
    }
}

impl Binder<'_> {
    /// The index of the innermost query that has the start of a path.
    fn level_of(
        &mut self,
        levels: &[&[Relation]],
        path: &[Name],
    ) -> Result<Option<usize>, SqlError> {
        let Name { text: name, span } = &path[0];
        let is_called = |it: &Relation| it.alias.as_ref() == Some(name);
        let by_alias = levels.iter().rposition(|all| path.len() > 1 && all.iter().any(is_called));
        if by_alias.is_some() {
            return Ok(by_alias);
        }
        let mut unknown = None;
        for (at, relations) in levels.iter().enumerate().rev() {
            let found = relations.iter().map(|relation| {
                let is_plain = is_metadata(name) || relation.is_element && is_called(relation);
                if is_plain { Some(true) } else { self.has_column(relation, name) }
            });
            let found: Vec<_> = found.collect();
            if found.contains(&Some(true)) {
                let message =
                    format!("{name} could be a column of the subquery or of the outer query");
                let error = SqlError::new(*span, message, "write the alias of its input before it");
                return unknown.map_or(Ok(Some(at)), |_| Err(error));
            }
            unknown = unknown.or(found.contains(&None).then_some(at));
        }
        Ok(unknown)
    }

    /// A new column for the value of another one.
    pub(super) fn column_like(&mut self, other: Slot) -> Slot {
        let slot = self.hidden_column(&self.texts(&[other]));
        self.columns[slot].ty = self.columns[other].ty.clone();
        self.columns[slot].special_type = self.special_type(other);
        self.copy_shape(slot, &[other]);
        self.columns[slot].time_kind = self.time_kind(other);
        self.columns[slot].item_time_kind = self.item_time_kind(other);
        self.columns[slot].flows = Some(self.flows(other));
        slot
    }
}
