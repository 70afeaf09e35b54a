//! Subqueries, windows, and the order within a call.

use sqlparser::ast as their;
use sqlparser::ast::Expr as Their;

use super::super::tokens::{TEXT_BYTES_MAX, span_of};
use super::{Converted, Converter, Part, lacks};
use crate::ast::{BinaryOperator, Expr, ExprKind, Frame, FrameBound, OrderBy, Over, SubqueryKind};
use crate::error::{Span, SqlError};

/// The most tokens that the names of windows may stand for in one text.
const COPIED_MAX: usize = TEXT_BYTES_MAX;

/// The index of the query that an expression is the placeholder of.
fn query_at(mut expr: &Their) -> Option<usize> {
    while let Their::Nested(inner) = expr {
        expr = inner;
    }
    let Their::Value(value) = expr else { return None };
    let their::Value::Placeholder(index) = &value.value else { return None };
    index.parse().ok()
}

pub(super) fn is_query(expr: &Their) -> bool {
    query_at(expr).is_some()
}

/// The query after `IN`, `ANY` or `ALL`.
pub(super) fn compared_query(expr: &Their) -> Option<&Their> {
    let right = match expr {
        Their::In { target: their::InTarget::List(list), .. } if list.len() == 1 => &list[0],
        Their::AnyOp { right, .. } | Their::AllOp { right, .. } => right,
        _ => return None,
    };
    is_query(right).then_some(right)
}

/// The distance in a frame. `sqlparser` makes an interval of a plain text there, as in `'1 day' PRECEDING`.
fn distance(expr: &Their) -> &Their {
    match expr {
        Their::Interval(their::Interval { value, leading_field: None, .. }) => value,
        _ => expr,
    }
}

impl Converter<'_> {
    pub(super) fn subquery(&mut self, placeholder: &Their, kind: SubqueryKind) -> Converted {
        let found = query_at(placeholder).and_then(|at| self.queries.remove_entry(&at));
        let (at, Part { mut tree, depth, .. }) =
            found.ok_or_else(|| self.lacks("query in this place", "put it in FROM"))?;
        tree.kind = kind;
        let span = span_of(self.parser.token_at(at).span);
        self.deeper(depth, |_| Ok(Expr { kind: ExprKind::Subquery(tree), span }))
    }

    /// Converts a comparison with the rows of a query. The caller negates it for `NOT IN` and `ALL`.
    pub(super) fn any(&mut self, value: &Their, whole: &Their, query: &Their) -> Converted {
        use BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        let values = match (value, whole) {
            (Their::Tuple(values), Their::In { .. }) => self.all(values)?,
            _ => vec![self.expr(value)?],
        };
        let span = self.mark();
        let written = match whole {
            Their::AnyOp { compare_op, .. } | Their::AllOp { compare_op, .. } => compare_op,
            _ => &their::BinaryOperator::Eq,
        };
        let (same, opposite) = match written {
            their::BinaryOperator::Eq => (Equal, NotEqual),
            their::BinaryOperator::NotEq => (NotEqual, Equal),
            their::BinaryOperator::Lt => (Less, GreaterOrEqual),
            their::BinaryOperator::LtEq => (LessOrEqual, Greater),
            their::BinaryOperator::Gt => (Greater, LessOrEqual),
            their::BinaryOperator::GtEq => (GreaterOrEqual, Less),
            _ => return Err(lacks(span, "ANY or ALL with this operator", "use EXISTS")),
        };
        let operator = if matches!(whole, Their::AllOp { .. }) { opposite } else { same };
        Ok(Expr { span, ..self.subquery(query, SubqueryKind::Any { values, operator })? })
    }

    pub(super) fn order_in_call(
        &mut self,
        clauses: &[their::FunctionArgumentClause],
        within_group: &[their::OrderByExpr],
        span: Span,
    ) -> Result<Vec<OrderBy>, SqlError> {
        let order = match (clauses, within_group) {
            ([], []) => return Ok(Vec::new()),
            ([], order) => order,
            ([their::FunctionArgumentClause::OrderBy(order)], []) => order,
            _ => {
                let help =
                    "put a condition after the call, as FILTER (WHERE …), and write one ORDER BY";
                return Err(lacks(span, "such clause between the parentheses of a function", help));
            }
        };
        self.dialect.note_new(span);
        order.iter().map(|it| self.order_by(it)).collect()
    }

    pub(super) fn over(&mut self, window: &their::WindowType) -> Result<Over, SqlError> {
        match window {
            their::WindowType::WindowSpec(spec) => self.window(spec),
            their::WindowType::NamedWindow(name) => self.named_window(name),
        }
    }

    fn named_window(&mut self, name: &their::Ident) -> Result<Over, SqlError> {
        let span = span_of(name.span);
        let help = "write OVER (PARTITION BY … ORDER BY …)";
        let found = self.windows.get(&name.value);
        let window = found.ok_or_else(|| lacks(span, &format!("window {}", name.value), help))?;
        self.dialect.copied.set(self.dialect.copied.get() + window.tokens);
        if self.dialect.copied.get() > COPIED_MAX {
            let help = "compute its expressions in a query of WITH";
            return Err(SqlError::new(span, "this window is too long to be used so often", help));
        }
        self.deeper(window.depth, |_| Ok(window.tree.clone()))
    }

    pub(in crate::syntax) fn window(&mut self, spec: &their::WindowSpec) -> Result<Over, SqlError> {
        let their::WindowSpec { window_name, partition_by, order_by, window_frame } = spec;
        let mut over = Over::default();
        if let Some(name) = window_name {
            over = self.named_window(name)?;
            let has_two_orders = !order_by.is_empty() && !over.order_by.is_empty();
            if has_two_orders || !partition_by.is_empty() || over.frame.is_some() {
                let message = "only a missing order and a frame can be added to a window";
                return Err(SqlError::new(span_of(name.span), message, "write the whole window"));
            }
        }
        over.partition_by.extend(self.all(partition_by)?);
        for key in order_by {
            over.order_by.push(self.order_by(key)?);
        }
        let here = span_of(self.parser.token_at(self.last).span);
        let span = over.order_by.last().map_or(here, |key| key.expr.span);
        over.frame = window_frame.as_ref().map(|it| self.frame(it, span)).transpose()?;
        Ok(over)
    }

    fn frame(&mut self, frame: &their::WindowFrame, span: Span) -> Result<Frame, SqlError> {
        use their::WindowFrameBound::{CurrentRow, Following, Preceding};
        let their::WindowFrame { units, start_bound: start, end_bound } = frame;
        let end = end_bound.as_ref().unwrap_or(&CurrentRow);
        if let (Following(None), _)
        | (_, Preceding(None))
        | (Following(_), CurrentRow | Preceding(_))
        | (CurrentRow, Preceding(_)) = (start, end)
        {
            let help =
                "write the earlier bound first, as in ROWS BETWEEN 2 PRECEDING AND CURRENT ROW";
            return Err(SqlError::new(
                span,
                "the frame of this window ends before it starts",
                help,
            ));
        }
        self.dialect.note_new(span);
        let mut bound = |bound: &their::WindowFrameBound| match bound {
            CurrentRow => Ok(FrameBound::CurrentRow),
            Preceding(None) | Following(None) => Ok(FrameBound::Unbounded),
            Preceding(Some(it)) => self.expr(distance(it)).map(FrameBound::Preceding),
            Following(Some(it)) => self.expr(distance(it)).map(FrameBound::Following),
        };
        let is_range = *units == their::WindowFrameUnits::Range;
        Ok(Frame { is_range, start: bound(start)?, end: bound(end)? })
    }
}
