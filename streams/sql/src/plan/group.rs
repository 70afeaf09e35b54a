//! `GROUP BY`, and aggregates.

use vltava_schemas::Type;

use super::scope::Names;
use super::tree::{AggregateCall, Aggregation, Node, Op, Slot, Source, Window};
use super::{Binder, Rows, TEXT_BYTES_MAX, shorten};
use crate::ast::{Call, Expr, ExprKind, Name};
use crate::error::{Span, SqlError};
use crate::expr::{Aggregate, Binding, children};

/// The groups of a `SELECT`, while its expressions are compiled.
pub(super) struct Group {
    /// The keys, without the bounds of a window, each with its [identity](Names::identify).
    keys: Vec<(String, Slot)>,
    aggregates: Vec<(String, AggregateCall)>,
    /// What computes the keys and the inputs of the aggregates.
    before: Vec<Op>,
    is_over_table: bool,
    /// The slots of `_key` and `_time` of a group.
    pub(super) key: Slot,
    pub(super) time: Slot,
}

pub(super) fn has_aggregate(expr: &Expr) -> bool {
    aggregate_of(expr).is_some() || children(expr).into_iter().any(has_aggregate)
}

fn aggregate_of(expr: &Expr) -> Option<(Aggregate, &Call)> {
    let ExprKind::Call(call) = &expr.kind else { return None };
    Aggregate::named(&call.name.text).filter(|_| call.over.is_none()).map(|it| (it, &**call))
}

impl Names<'_, '_> {
    /// Groups by these expressions. From then on, only they and aggregates have values.
    pub(super) fn group_by(
        &mut self,
        by: &[&Expr],
        rows: &Rows,
        span: Span,
    ) -> Result<(), SqlError> {
        let (mut keys, mut before, mut has_window) = (Vec::new(), Vec::new(), false);
        for expr in by {
            if let (ExprKind::Path(path), Some(window)) = (&expr.kind, self.window)
                && [window.start, window.end].contains(&self.resolve(path)?.0)
            {
                has_window = true;
                continue;
            }
            let identity = self.identify(expr);
            if keys.iter().all(|(other, _)| *other != identity) {
                keys.push((identity, self.slot(expr, &mut before)?));
            }
        }
        if self.window.is_some() && !has_window {
            let message = "the rows are in windows, but not grouped by them";
            return Err(SqlError::new(span, message, "add GROUP BY window_start"));
        }
        let slots: Vec<_> = keys.iter().map(|(_, slot)| *slot).collect();
        self.binder.check_branches_differ(&slots, "GROUP BY", span)?;
        let text = format!("{} by {}", rows.origin, self.binder.texts(&slots));
        let key = self.binder.typed_column(&format!("({text})._key"), Type::Text);
        let time = self.binder.typed_column(&format!("({text})._time"), Type::Timestamp);
        self.binder.make_key(key, &slots);
        let is_over_table = rows.table.is_some();
        self.group = Some(Group { keys, aggregates: Vec::new(), before, is_over_table, key, time });
        Ok(())
    }

    /// The slot of a key or an aggregate, if the rows are grouped and the expression is one.
    pub(super) fn grouped(&mut self, expr: &Expr) -> Result<Option<Slot>, SqlError> {
        // Without the group, names are those of the rows before it.
        let Some(mut group) = self.group.take() else { return Ok(None) };
        let identity = self.identify(expr);
        let slot = match aggregate_of(expr) {
            Some((function, call)) => self.aggregate(&mut group, identity, expr, (function, call)),
            None => Ok(group.keys.iter().find(|(key, _)| *key == identity).map(|(_, slot)| *slot)),
        };
        self.group = Some(group);
        slot
    }

    fn aggregate(
        &mut self,
        group: &mut Group,
        identity: String,
        expr: &Expr,
        (function, call): (Aggregate, &Call),
    ) -> Result<Option<Slot>, SqlError> {
        if let Some((_, known)) = group.aggregates.iter().find(|(other, _)| *other == identity) {
            return Ok(Some(known.result));
        }
        if group.is_over_table && !function.can_subtract() {
            let name = &call.name.text;
            let message = format!("{name} cannot follow a table, whose rows can be deleted");
            let help = "use ORDER BY with LIMIT 1, or row_number()";
            return Err(SqlError::new(call.name.span, message, help));
        }
        let (program, text) = (function.input(call, self)?, self.describe(expr));
        // The input has a slot of its own, so that a stored row says which aggregate each value is for.
        let (input, result) = (self.binder.column(&text), self.binder.column(&text));
        self.binder.columns[input].exact_text = self.describe_exactly(expr);
        self.binder.columns[result].ty = self.type_of(expr, &|_| 0);
        self.binder.columns[result].flows = Some(self.flows(expr, &|_| 0));
        group.before.push(Op::Let(input, program));
        let is_distinct = call.is_distinct && function.can_subtract();
        let arguments =
            (function.is_list(), call.args.iter().map(|it| self.identify(it)).collect());
        let call = AggregateCall { function, is_distinct, arguments, input, result };
        group.aggregates.push((identity, call));
        Ok(Some(result))
    }

    /// A path in grouped rows. Its first `taken` names are the column in `slot` of the rows before.
    pub(super) fn grouped_column(
        &mut self,
        path: &[Name],
        slot: Slot,
        taken: usize,
    ) -> Result<(Binding, usize), SqlError> {
        let name = &path[taken - 1];
        for length in 1..=path.len() {
            let start = Expr { kind: ExprKind::Path(path[..length].to_vec()), span: name.span };
            if let Some(key) = self.grouped(&start)? {
                return Ok((Binding::Slot(key), length));
            }
        }
        match (&self.group, name.text.as_str()) {
            (None, _) => Ok((Binding::Slot(slot), taken)),
            (Some(group), "_key") if taken == 1 => Ok((Binding::Slot(group.key), 1)),
            (Some(group), "_time") if taken == 1 => Ok((Binding::Slot(group.time), 1)),
            _ => {
                let message = format!("{} can differ within a group", name.text);
                let help = "add it to GROUP BY, or use it in an aggregate such as max()";
                Err(SqlError::new(name.span, message, help))
            }
        }
    }
}

impl Binder<'_> {
    /// One row for each group: a table, or with a window a stream.
    pub(super) fn aggregation(
        &mut self,
        mut rows: Rows,
        group: Group,
        window: Option<Window>,
        span: Span,
    ) -> Rows {
        rows.node.ops.extend(group.before);
        let slots: Vec<_> = group.keys.iter().map(|(_, slot)| *slot).collect();
        let mut by = match self.texts(&slots) {
            keys if keys.is_empty() => "all".to_owned(),
            keys => format!("by {keys}"),
        };
        by.extend(window.iter().flat_map(|window| [", ", window.text.as_str()]));
        let origin = format!("({} grouped {by})", rows.origin);
        let store = self.store(&format!("group {by}"), origin.clone(), &rows);
        for (_, call) in &group.aggregates {
            // Those of two subqueries must differ, although `count(*)` names no column.
            let text = &mut self.columns[call.result].text;
            *text = shorten(&format!("{text} of {origin}"), TEXT_BYTES_MAX);
        }
        let filters = rows.filters.clone();
        let (input, placed) = self.grouped(rows, slots);
        let key = input.key.clone();
        let aggregates = group.aggregates.into_iter().map(|(_, call)| call).collect();
        let aggregation =
            Aggregation { input, aggregates, window: window.clone(), store, needs_key: false };
        let mut node = Node::new(Source::Aggregation(aggregation), span);
        node.ops.extend([Op::Key(group.key, key.slots.clone()), Op::Time(group.time)]);
        let table = window.is_none().then_some(key);
        let rows = self.after(node, &origin, filters);
        Rows { table, placed: Some(placed), time: group.time, window, ..rows }
    }
}
