//! Finds the keys that the condition of a `DELETE` or an `UPDATE` names.

use std::slice::from_ref;

use super::reading::is_constant;
use super::target::{Target, TargetColumn};
use crate::ast::{BinaryOperator, Delete, Expr, ExprKind, Name};
use crate::column::ColumnType;
use crate::expr::CastType;
use crate::value::{Arena, Failure, Value};

/// The values that a condition allows for one column.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choices<'s> {
    pub(super) list: &'s [Expr],
    /// Whether the only item is the array of `= ANY(array)`.
    pub(super) is_array: bool,
}

impl Choices<'_> {
    /// The values of `column` that one item of the list selects.
    pub(super) fn values<'a>(
        &self,
        column: &TargetColumn,
        item: Value<'a>,
        arena: &'a Arena,
    ) -> Result<Vec<Value<'a>>, Failure> {
        if !self.is_array {
            return Ok(equal_in(column, item, arena)?.into_iter().collect());
        }
        let item = match (item, column.cast) {
            (Value::Text(_), Some(cast)) if cast.is_typed => {
                ColumnType::Text.array().cast().apply(item, false, arena)?
            }
            _ => item,
        };
        let mut values = Vec::new();
        for element in item.elements(arena)? {
            arena.charge(2 * size_of::<Value<'_>>())?;
            values.extend(equal_in(column, element?, arena)?);
        }
        Ok(values)
    }
}

/// For each operand of the condition's `OR`, the choices for each column of `key`. Returns `None` if the
/// condition lacks one of those columns, or tests anything else without `allows_others`.
pub(super) fn alternatives<'s>(
    delete: &'s Delete,
    Target { key, columns, rules, .. }: &Target,
    allows_others: bool,
) -> Option<Vec<Vec<Choices<'s>>>> {
    let table = delete.alias.as_ref().map_or(&delete.table.text, |alias| &alias.text);
    let position = |expr: &Expr| {
        let ExprKind::Path(path) = &expr.kind else { return None };
        let (column, of) = path.split_last()?;
        // `public.t` is also named `t`.
        let means = |name: &Name, text: &str| {
            name.text == text || rules.ignores_case && name.respelled([text].into_iter()).is_some()
        };
        let parts = table.rsplit('.');
        if parts.clone().count() < of.len()
            || !of.iter().rev().zip(parts).all(|(it, part)| means(it, part))
        {
            return None;
        }
        let exact = key.iter().position(|name| *name == column.text);
        let is_other = columns.iter().any(|it| it.name == column.text);
        exact.or_else(|| key.iter().position(|name| !is_other && means(column, name)))
    };
    let filter = delete.filter.as_ref().filter(|_| delete.joins.is_empty())?;
    let operands = if let ExprKind::Or(all) = &filter.kind { &all[..] } else { from_ref(filter) };
    let mut found = Vec::new();
    for operand in operands {
        let tests =
            if let ExprKind::And(all) = &operand.kind { &all[..] } else { from_ref(operand) };
        let mut columns = vec![None; key.len()];
        for test in tests {
            let (column, list, is_array) = match &test.kind {
                ExprKind::Binary(left, BinaryOperator::Equal, right) => {
                    let (column, value) =
                        if position(left).is_some() { (left, right) } else { (right, left) };
                    (&**column, from_ref(&**value), false)
                }
                ExprKind::In { value, list } => (&**value, &list[..], false),
                ExprKind::Call(call) if call.name.text == "any_equal" && call.args.len() == 2 => {
                    (&call.args[0], &call.args[1..], true)
                }
                _ if allows_others => continue,
                _ => return None,
            };
            match position(column).filter(|_| list.iter().all(is_constant)) {
                Some(at) if columns[at].is_none() => columns[at] = Some(Choices { list, is_array }),
                _ if allows_others => {}
                _ => return None,
            }
        }
        found.push(columns.into_iter().collect::<Option<Vec<_>>>()?);
    }
    Some(found)
}

/// The value of a column that equals `value`, if there can be one. So `id = 1.5` does not delete the row 2.
fn equal_in<'a>(
    column: &TargetColumn,
    value: Value<'a>,
    arena: &'a Arena,
) -> Result<Option<Value<'a>>, Failure> {
    let mut to = match (column.cast, value) {
        (_, Value::Null) => return Ok(None),
        (None, _) => return Ok(Some(value)),
        (Some(to), _) => to,
    };
    if let CastType::Decimal(digits) = &mut to.to {
        *digits = None;
    }
    if let Value::Text(_) = value {
        let cast = column.stored_form(to.apply(value, false, arena)?, arena)?;
        return Ok(Some(cast).filter(|it| !it.is_null()));
    }
    // A number that is out of range equals no value.
    let is_try = matches!((to.to, value), (CastType::Integer(_), Value::Number(_)));
    let cast = to.apply(value, is_try, arena)?;
    if let (true, Some(own), Some(other)) = (to.is_typed, cast.micros(), value.micros()) {
        return Ok((own == other).then_some(cast));
    }
    Ok((cast.equals(value, arena)? == Some(true)).then_some(cast))
}

/// All keys that have one of the given values in each column.
pub(super) fn combinations<'a>(columns: &[Vec<Value<'a>>]) -> impl Iterator<Item = Vec<Value<'a>>> {
    let count = columns.iter().map(Vec::len).fold(1, usize::saturating_mul);
    (0..count).map(move |mut rest| {
        let mut key = Vec::new();
        for values in columns {
            key.push(values[rest % values.len()]);
            rest /= values.len();
        }
        key
    })
}
