//! The case of names. A name without quotes matches exactly, or else the only known name that differs in
//! case.
//!
//! The known names are those of inputs, of declared columns, of the fields of schemas, and of the columns of
//! subqueries. A field of JSON is not among them, so it must be spelled as in the records.

use super::scope::Names;
use super::{Binder, Relation};
use crate::ast::{Expr, ExprKind, Name};
use crate::expr::column_name;

impl Binder<'_> {
    /// The one of `known` that a name means, or else the name itself.
    pub(super) fn spelled<'k>(&self, name: &Name, known: impl Iterator<Item = &'k str>) -> Name {
        let other = self.rules.ignores_case.then(|| name.respelled(known));
        other.flatten().unwrap_or_else(|| name.clone())
    }
}

impl Names<'_, '_> {
    /// The path with the spelling of the input and of the column that it means, if that is another one.
    pub(super) fn respelled(&mut self, path: &[Name]) -> Option<Vec<Name>> {
        if !self.binder.rules.ignores_case {
            return None;
        }
        let outer: Vec<_> = self.binder.enclosing.iter().map(|it| it.relations.clone()).collect();
        let outer = outer.iter().rev().flat_map(|it| it.iter());
        let all: Vec<&Relation> = self.relations.iter().chain(outer).collect();
        let inputs = all.iter().filter(|it| path.len() > 1 || it.is_element);
        let aliases: Vec<_> = inputs.filter_map(|it| it.alias.as_deref()).collect();
        let first = self.respelled_in(&path[0], &all, &aliases);
        let alias = &first.as_ref().unwrap_or(&path[0]).text;
        let input = all.iter().find(|it| it.alias.as_ref() == Some(alias));
        let second =
            input.zip(path.get(1)).and_then(|(it, name)| self.respelled_in(name, &[it], &[]));
        (first.is_some() || second.is_some()).then(|| {
            let others = [first, second].into_iter().chain(std::iter::repeat(None));
            path.iter()
                .zip(others)
                .map(|(own, other)| other.unwrap_or_else(|| own.clone()))
                .collect()
        })
    }

    fn respelled_in(&mut self, name: &Name, all: &[&Relation], aliases: &[&str]) -> Option<Name> {
        let items = all.iter().flat_map(|it| &it.items);
        let objects = items.clone().filter(|it| it.0.is_none());
        let fields = objects.filter_map(|it| self.binder.declared(it.1)).flatten();
        let columns = items.filter_map(|it| it.0.as_deref()).chain(fields.map(|it| &*it.name));
        let other = name.respelled(columns.chain(aliases.iter().copied()))?;
        all.iter().all(|it| self.binder.has_column(it, &name.text) != Some(true)).then_some(other)
    }

    /// The name of a column without `AS`, in the spelling of its definition.
    pub(super) fn column_name(&mut self, expr: &Expr) -> Option<String> {
        match &expr.kind {
            ExprKind::Cast { value, .. } | ExprKind::Index(value, _) => self.column_name(value),
            ExprKind::Path(path) => {
                let path = &path[self.schema_names(path)..];
                Some(self.respelled(path).as_deref().unwrap_or(path).last()?.text.clone())
            }
            _ => column_name(expr).map(str::to_owned),
        }
    }
}
