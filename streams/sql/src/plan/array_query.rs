//! `ARRAY(SELECT …)`, which is an `array_agg` in the order of its query.

use super::scope::{Names, slot_column, slot_name, slot_order};
use super::tree::{Op, Slot, SortKey};
use super::{Binder, Relation, Rows};
use crate::ast::{Expr, ExprKind};
use crate::error::{Span, SqlError};
use crate::expr::{Program, SORT_KEYS_MAX};
use crate::value::Value;

impl Binder<'_> {
    /// A table of one row, and its column with all values of `element`. Rows that `order` leaves equal are in
    /// the order of their keys, so the elements of an `UNNEST` keep theirs.
    pub(super) fn collect_array(
        &mut self,
        rows: Rows,
        element: Slot,
        mut order: Vec<SortKey>,
        span: Span,
    ) -> Result<(Rows, Slot), SqlError> {
        self.check_third_dialect("ARRAY with a query", span)?;
        let mut ties = self.ties(&rows);
        ties.retain(|key| self.check_order(key.slot, span).is_ok());
        ties.truncate(SORT_KEYS_MAX.saturating_sub(order.len()));
        order.extend(ties);
        let mut list = Expr::call("array_agg", span, vec![slot_column(element, span)]);
        if let ExprKind::Call(call) = &mut list.kind {
            call.order_by = slot_order(&order, span);
        }
        let slots = order.iter().map(|key| key.slot).chain([element]);
        let items = slots.map(|slot| (Some(slot_name(slot)), slot)).collect();
        let time = rows.time;
        let relations =
            [Relation { alias: None, items, record: None, key: time, time, is_element: false }];
        let mut names = Names::new(self, &relations, time);
        names.group_by(&[], &[], &rows, span)?;
        let list = names.slot(&list, &mut Vec::new())?;
        let group = names.group.expect("the rows are grouped");
        let mut rows = self.aggregation(rows, group, None, span);
        let array = self.column_like(list);
        let both = [Program::slot(list), Program::constant(Value::Json("[]"))];
        rows.node.ops.push(Op::Let(array, Program::first_of(&both)));
        Ok((rows, array))
    }
}
