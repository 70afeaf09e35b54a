//! Comparisons of rows, which become those of their values: `(a, b) = (1, 2)` is `a = 1 AND b = 2`.

use std::mem::discriminant;

use sqlparser::ast as their;
use sqlparser::ast::Expr as Their;

use super::super::tokens::TEXT_BYTES_MAX;
use super::{Converted, Converter, negate, parts};
use crate::ast::{BinaryOperator, Expr, ExprKind};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{canonical, has};

/// The most bytes of expressions that these comparisons may repeat in one text.
const REPEATED_MAX: usize = TEXT_BYTES_MAX;

/// A row, the rows of which it must equal one, and whether that is negated.
type Compared<'e> = (&'e [Their], &'e [Their], bool);

/// The parts of `=`, `<>`, `IN` or `NOT IN` with a row on the left.
pub(super) fn comparison(expr: &Their) -> Option<Compared<'_>> {
    use their::BinaryOperator::{Eq, NotEq};
    let (left, others, is_negated) = match expr {
        Their::BinaryOp { left, op: op @ (Eq | NotEq), right } => {
            (left, std::slice::from_ref(&**right), *op == NotEq)
        }
        Their::In { expr, target: their::InTarget::List(list), negated, global: false } => {
            (expr, &list[..], *negated)
        }
        _ => return None,
    };
    let Their::Tuple(values) = &**left else { return None };
    (!others.iter().any(parts::is_query)).then_some((&values[..], others, is_negated))
}

impl Converter<'_> {
    pub(super) fn compare_rows(&mut self, (values, others, is_negated): Compared<'_>) -> Converted {
        self.deeper(4, |this| {
            let values = this.all(values)?;
            let span = this.mark();
            this.dialect.note_third(span);
            this.count_repetitions(&values, others.len(), span)?;
            let mut rows = Vec::new();
            for other in others {
                match other {
                    Their::Tuple(row) if row.len() == values.len() => rows.push(this.all(row)?),
                    _ => {
                        let help = format!("write {} values in parentheses", values.len());
                        return Err(SqlError::new(span, "these rows differ in length", help));
                    }
                }
            }
            Ok(negate(is_negated, is_one_of(&values, &rows, span)))
        })
    }

    fn count_repetitions(&self, values: &[Expr], times: usize, span: Span) -> Result<(), SqlError> {
        // The text of a subquery does not show what the comparisons within it have repeated.
        if times > 1 && values.iter().any(|it| has(it, |it| matches!(it, ExprKind::Subquery(_)))) {
            let message = "a row with a subquery cannot be compared with a list";
            return Err(SqlError::new(span, message, "write IN (VALUES …) instead")
                .with_state(SqlState::FeatureNotSupported));
        }
        let bytes: usize = values.iter().map(|value| canonical(value).len()).sum();
        self.dialect.copied.update(|copied| copied + bytes * times);
        if self.dialect.copied.get() <= REPEATED_MAX {
            return Ok(());
        }
        Err(SqlError::new(span, "this row is compared with too many others", "use a join instead")
            .with_state(SqlState::ProgramLimitExceeded))
    }
}

fn is_one_of(values: &[Expr], rows: &[Vec<Expr>], span: Span) -> Expr {
    let expr = |kind| Expr { kind, span };
    let equals = |row: &Vec<Expr>| {
        let pairs = values.iter().cloned().zip(row.iter().cloned());
        let all = pairs
            .map(|(one, other)| ExprKind::Binary(one.into(), BinaryOperator::Equal, other.into()));
        expr(ExprKind::And(all.map(expr).collect()))
    };
    if let [only] = rows {
        return equals(only);
    }
    // These conditions change no result, but an index can look them up. In a list with other kinds of values,
    // a text in quotes could get another type. A nested comparison would double at each level.
    let may_nest = |kind: &ExprKind| matches!(kind, ExprKind::And(_) | ExprKind::Subquery(_));
    let columns = values.iter().enumerate().filter_map(|(at, value)| {
        let list: Vec<_> = rows.iter().map(|row| row[at].clone()).collect();
        let is_plain = list
            .iter()
            .all(|it| discriminant(&it.kind) == discriminant(&list[0].kind) && !has(it, may_nest));
        is_plain.then(|| ExprKind::In { value: value.clone().into(), list })
    });
    let any = ExprKind::Or(rows.iter().map(equals).collect());
    expr(ExprKind::And(columns.chain([any]).map(expr).collect()))
}
