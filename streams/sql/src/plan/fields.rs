//! Notes which fields of which topics a statement names, so that they can be checked against records.

use std::collections::BTreeSet;

use super::Binder;
use super::scope::Names;
use super::tree::{FieldUse, Member, Slot, ValueOf};
use crate::ast::{BinaryOperator, Expr, ExprKind, Name};
use crate::pg_catalog::is_catalog_topic;
use crate::value::time::Written;

/// Of a longer path, only this many names are checked.
const PATH_MAX: usize = 5;
/// Further fields are not checked.
const FIELDS_MAX: usize = 500;

impl Binder<'_> {
    /// Notes a path whose first `taken` names are the column in `slot`. `None` if that is no field of a
    /// topic.
    pub(super) fn note_field(
        &mut self,
        path: &[Name],
        (slot, taken): (Slot, usize),
    ) -> Option<&mut FieldUse> {
        if self.fields.len() == FIELDS_MAX {
            return None;
        }
        let mut topics = BTreeSet::new();
        let mut names = BTreeSet::new();
        let mut left = vec![slot];
        let mut seen = BTreeSet::new();
        while let Some(slot) = left.pop() {
            let parts = &self.columns[slot].parts;
            if parts.is_empty() {
                // The catalog's rows omit their NULLs, which is no mistake of the statement.
                let (topic, name) = self.field_in(slot).filter(|it| !is_catalog_topic(it.0))?;
                topics.insert(topic.to_owned());
                names.insert(name);
            }
            left.extend(parts.iter().filter(|part| seen.insert(**part)));
        }
        let first = names.pop_first().filter(|_| names.is_empty())?;
        let rest = path[taken..].iter().map(|name| name.text.as_str());
        let names = [first].into_iter().chain(rest).take(PATH_MAX).map(str::to_owned).collect();
        let field = self.fields.entry((topics, names)).or_default();
        field.is_quoted |= matches!(path, [name] if name.is_quoted());
        Some(field)
    }

    /// The topic and the name of the field in a slot.
    fn field_in(&self, slot: Slot) -> Option<(&str, &str)> {
        let object = &self.columns[self.columns[slot].member_of?];
        let ValueOf { topic, added } = object.value_of.as_ref()?;
        match object.members.iter().find(|(_, own)| *own == slot)? {
            (Member::Field(name), _) if !added.contains(name) => Some((topic, name)),
            _ => None,
        }
    }
}

impl Names<'_, '_> {
    /// Notes where an expression compares a field with a text that is like a time.
    pub(super) fn note_comparison(&mut self, expr: &Expr) {
        use BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        match &expr.kind {
            ExprKind::Binary(
                left,
                operator @ (Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual),
                right,
            ) => {
                self.note_time(left, right, matches!(operator, GreaterOrEqual | Less));
                self.note_time(right, left, matches!(operator, LessOrEqual | Greater));
            }
            ExprKind::Between { value, low, high } => {
                self.note_time(value, low, true);
                self.note_time(value, high, false);
            }
            ExprKind::In { value, list } => {
                for item in list {
                    self.note_time(value, item, false);
                }
            }
            _ => {}
        }
    }

    /// Notes that an expression gives records their time.
    pub(super) fn note_event_time(&mut self, expr: &Expr) {
        if let ExprKind::Path(path) = &expr.kind
            && let Ok(column) = self.resolve(path)
            && let Some(field) = self.binder.note_field(path, column)
        {
            field.is_event_time = true;
        }
    }

    fn note_time(&mut self, field: &Expr, other: &Expr, is_start: bool) {
        if self.binder.purpose.typed_literal(other).is_some() {
            return;
        }
        if let (ExprKind::Path(path), ExprKind::Text(text)) = (&field.kind, &other.kind)
            && Written::parse(text).is_some()
            && let Ok(column) = self.resolve(path)
            && let Some(field) = self.binder.note_field(path, column)
        {
            field.times.insert((text.clone(), is_start));
        }
    }
}
