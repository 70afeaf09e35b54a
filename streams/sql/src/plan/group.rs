//! `GROUP BY`, and aggregates.

mod dependent;
mod lists;
mod sets;

use vltava_schemas::Type;

use super::scope::Names;
use super::tree::weighted::{TableGroup, Weighted};
use super::tree::{AggregateCall, Aggregation, Node, Op, Slot, Slots, Source, Window};
use super::unnesting::Unnesting;
use super::{Binder, Rows, TEXT_BYTES_MAX, shorten};
use crate::ast::{Call, Expr, ExprKind, Name, OrderBy};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Aggregate, Binding, Program, children};
pub(super) use lists::has_unordered_list;
use sets::Sets;

/// The groups of a `SELECT`, while its expressions are compiled.
#[derive(Default)]
pub(super) struct Group {
    /// The keys, without the bounds of a window, each with its [identity](Names::identify).
    keys: Vec<(String, Slot)>,
    aggregates: Vec<(String, AggregateCall)>,
    /// What computes the keys and the inputs of the aggregates.
    before: Vec<Op>,
    /// What restores the columns that its keys determine.
    after: Vec<Op>,
    /// The calls in its keys that return rows.
    pub(super) unnesting: Option<Unnesting>,
    sets: Option<Sets>,
    is_over_table: bool,
    /// The sort keys of [the lists without `ORDER BY`](lists).
    list_order: Vec<OrderBy>,
    /// The slots of `_key` and `_time` of a group.
    pub(super) key: Slot,
    pub(super) time: Slot,
}

pub(crate) fn has_aggregate(expr: &Expr) -> bool {
    aggregate_of(expr).is_some() || children(expr).into_iter().any(has_aggregate)
}

fn aggregate_of(expr: &Expr) -> Option<(Aggregate, &Call)> {
    let ExprKind::Call(call) = &expr.kind else { return None };
    Aggregate::named(&call.name.text).filter(|_| call.over.is_none()).map(|it| (it, &**call))
}

impl Names<'_, '_> {
    /// Groups by these expressions, or by some `sets` of them. From then on, only they and aggregates have
    /// values.
    pub(super) fn group_by(
        &mut self,
        by: &[&Expr],
        sets: &[Vec<usize>],
        rows: &Rows,
        span: Span,
    ) -> Result<(), SqlError> {
        let unnesting = self.bind_row_calls(by.to_vec())?;
        let mut keys = Vec::new();
        let mut before = Vec::new();
        // The slot of each expression, or `None` for a bound of the window.
        let mut written = Vec::new();
        for expr in by {
            self.binder.charge(expr.span, 1)?;
            if let (ExprKind::Path(path), Some(window)) = (&expr.kind, self.window)
                && [window.start, window.end].contains(&self.resolve(path)?.0)
            {
                written.push(None);
                continue;
            }
            let identity = self.identify(expr);
            let at = keys.iter().position(|(other, _)| *other == identity).unwrap_or(keys.len());
            if at == keys.len() {
                keys.push((identity, self.slot(expr, &mut before)?));
            }
            written.push(Some(keys[at].1));
        }
        let has_window = written.contains(&None)
            && sets.iter().all(|set| set.iter().any(|at| written[*at].is_none()));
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
        let sets = (sets.len() > 1).then(|| {
            let slots =
                |set: &Vec<usize>| set.iter().filter_map(|at| written[*at]).collect::<Slots>();
            let all: Vec<_> = sets.iter().map(slots).collect();
            let texts = all.iter().map(|set| {
                let own = keys.iter().map(|(_, slot)| *slot).filter(|slot| set.contains(slot));
                shorten(&self.binder.texts(&own.collect::<Vec<_>>()), TEXT_BYTES_MAX)
            });
            let texts: Vec<_> = texts.collect();
            let text = format!("sets ({})", texts.join("), ("));
            Sets { all, number: self.binder.typed_column(&text, Type::Long) }
        });
        let (aggregates, after) = Default::default();
        self.group = Some(Group {
            keys,
            aggregates,
            before,
            after,
            unnesting,
            sets,
            is_over_table,
            list_order: Vec::new(),
            key,
            time,
        });
        Ok(())
    }

    /// The slot of an expression that is a key of the groups.
    pub(super) fn group_key(&mut self, expr: &Expr) -> Option<Slot> {
        let identity = self.identify(expr);
        self.group.as_ref()?.keys.iter().find(|(key, _)| *key == identity).map(|(_, slot)| *slot)
    }

    /// The slot of a key or an aggregate, if the rows are grouped and the expression is one.
    pub(super) fn grouped(&mut self, expr: &Expr) -> Result<Option<Slot>, SqlError> {
        // Without the group, names are those of the rows before it.
        let Some(mut group) = self.group.take() else { return Ok(None) };
        let identity = self.identify(expr);
        let sorted = lists::sorted_by(expr, &group.list_order);
        let expr = sorted.as_ref().unwrap_or(expr);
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
        self.binder.check_aggregate(function, call)?;
        if group.is_over_table && !function.can_subtract() {
            self.binder
                .check_dialect(&format!("{} over a table", call.name.text), call.name.span)?;
        }
        let aliases = std::mem::take(&mut self.aliases);
        let function = function.of_call(call, self.binder.rules.sorts_distinct_lists);
        let (function, program) = function.bind(call, self)?;
        self.typing_of(expr)?;
        let text = self.describe(expr);
        let special_type = self.special_type_of_aggregate(call);
        self.aliases = aliases;
        // The input has a slot of its own, so that a stored row says which aggregate each value is for.
        let (input, result) = (self.binder.column(&text), self.binder.column(&text));
        self.binder.columns[input].exact_text = self.describe_exactly(expr);
        self.binder.columns[result].ty = self.type_of(expr, &|_| 0);
        self.binder.columns[result].special_type = special_type;
        self.note_shape(result, expr);
        self.binder.columns[result].flows = Some(self.flows(expr, &|_| 0));
        group.before.push(Op::Let(input, program));
        let is_distinct = call.is_distinct && !function.is_extreme();
        // An input with sort keys equals that of no other call.
        let arguments =
            if call.order_by.is_empty() { &call.args[..] } else { std::slice::from_ref(expr) };
        let arguments =
            (function.is_list(), arguments.iter().map(|it| self.identify(it)).collect());
        let call = AggregateCall { function, is_distinct, arguments, input, result };
        group.aggregates.push((identity, call));
        Ok(Some(result))
    }

    /// Rejects `count(o.*)` and `count(o)` for an input `o`. They would count a field with that name.
    pub(super) fn check_counts_column(&mut self, call: &Call) -> Result<(), SqlError> {
        if let ("count", [Expr { kind: ExprKind::Path(path), span }]) =
            (call.name.text.as_str(), &call.args[..])
            && let [Name { text, .. }] = &path[..]
            && self.binder.rules.rejects_misread_names
            && self.relations.iter().any(|it| !it.is_element && it.alias.as_ref() == Some(text))
            && self.relations.iter().all(|it| self.binder.has_column(it, text) != Some(true))
        {
            let message = format!("{text} is an input, and count takes a column");
            let help = "write count(*), or count a column with the alias of its input before it";
            return Err(SqlError::new(*span, message, help));
        }
        Ok(())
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
                if self.keep_in_groups(slot) {
                    return Ok((Binding::Slot(slot), taken));
                }
                let message = format!("{} can differ within a group", name.text);
                let help = "add it to GROUP BY, or use it in an aggregate such as max()";
                Err(SqlError::new(name.span, message, help).with_state(SqlState::GroupingError))
            }
        }
    }
}

impl Binder<'_> {
    /// Rejects an aggregate that the statement's dialect does not have.
    pub(super) fn check_aggregate(&self, function: Aggregate, call: &Call) -> Result<(), SqlError> {
        if function.is_in_first_dialect() {
            Ok(())
        } else {
            self.check_dialect(&call.name.text, call.name.span)
        }
    }

    /// The groups of a table, and the slots with the results of these aggregates.
    pub(super) fn table_group(
        &mut self,
        rows: Rows,
        key: Vec<Slot>,
        aggregates: &[(Aggregate, Slot)],
        span: Span,
    ) -> (Rows, Vec<Slot>) {
        let calls = aggregates.iter().map(|&(function, input)| {
            let result = self.hidden_column(&format!("{function:?}({})", self.texts(&[input])));
            plain_call(function, input, result)
        });
        let calls: Vec<_> = calls.collect();
        let results = calls.iter().map(|call| call.result).collect();
        let text = format!("({} by {})._time", rows.origin, self.texts(&key));
        let time = self.typed_column(&text, Type::Timestamp);
        (self.weighted_groups(rows, (key, time), calls, span), results)
    }

    /// The `time` of a group is the latest of its rows.
    fn weighted_groups(
        &mut self,
        rows: Rows,
        (key, time): (Vec<Slot>, Slot),
        mut aggregates: Vec<AggregateCall>,
        span: Span,
    ) -> Rows {
        let rows = self.weighted(rows);
        let (words, origin) = self.describe_groups(&rows, (&key, None), &aggregates);
        aggregates.push(plain_call(Aggregate::Max, rows.time, time));
        let store = self.table_store(&words, &origin);
        let groups = TableGroup { input: rows.node, key: key.clone(), aggregates, store };
        Rows::of_table(
            Node::new(Source::Weighted(Weighted::Group(groups)), span),
            key,
            time,
            &origin,
        )
    }

    /// The words for the name of their store, and their origin.
    fn describe_groups(
        &mut self,
        rows: &Rows,
        (key, window): (&[Slot], Option<&Window>),
        aggregates: &[AggregateCall],
    ) -> (String, String) {
        let mut by = match self.texts(key) {
            keys if keys.is_empty() => "all".to_owned(),
            keys => format!("by {keys}"),
        };
        by.extend(window.iter().flat_map(|window| [", ", window.text.as_str()]));
        let origin = format!("({} grouped {by})", rows.origin);
        for call in aggregates {
            // Those of two subqueries must differ, although `count(*)` names no column.
            let text = &mut self.columns[call.result].text;
            *text = shorten(&format!("{text} of {origin}"), TEXT_BYTES_MAX);
        }
        (format!("group {by}"), origin)
    }

    /// Like [`Self::aggregation`], also with grouping sets.
    pub(super) fn all_groups(
        &mut self,
        rows: Rows,
        mut group: Group,
        window: Option<Window>,
        span: Span,
    ) -> Result<Rows, SqlError> {
        let after = std::mem::take(&mut group.after);
        let mut rows = match group.sets.take() {
            Some(sets) => self.groups_of_sets(rows, (group, &sets), window, span)?,
            None => self.aggregation(rows, group, window, span),
        };
        rows.node.ops.extend(after);
        Ok(rows)
    }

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
        let aggregates: Vec<_> = group.aggregates.into_iter().map(|(_, call)| call).collect();
        // The state of a group over a stream has room for only some thousand values.
        let keeps_values = self.options.keep.is_none()
            && aggregates
                .iter()
                .any(|call| matches!(call.function, Aggregate::Percentile(it) if it.is_exact()));
        if self.rules.has_weights && window.is_none() && (rows.table.is_some() || keeps_values) {
            let mut rows =
                self.weighted_groups(rows, (slots.clone(), group.time), aggregates, span);
            rows.node.ops.push(Op::Key(group.key, slots));
            return rows;
        }
        let (words, origin) = self.describe_groups(&rows, (&slots, window.as_ref()), &aggregates);
        let store = self.store(&words, origin.clone(), &rows);
        let filters = rows.filters.clone();
        let is_total = self.ends && slots.is_empty() && window.is_none();
        let (input, placed) = self.grouped(rows, slots);
        let mut key = input.key.clone();
        let updated = window.clone().filter(|_| self.options.emits_updates());
        key.slots.extend(updated.iter().flat_map(Window::key));
        let aggregation =
            Aggregation { input, aggregates, window: window.clone(), store, needs_key: false };
        let mut node = Node::new(Source::Aggregation(aggregation), span);
        node.ops.extend([Op::Key(group.key, key.slots.clone()), Op::Time(group.time)]);
        if updated.is_some() {
            self.make_key(group.key, &key.slots);
            return Rows {
                table: Some(key),
                time: group.time,
                ..self.after(node, &origin, filters)
            };
        }
        let table = window.is_none().then_some(key);
        let rows = self.after(node, &origin, filters);
        let rows = Rows { table, placed: Some(placed), time: group.time, window, ..rows };
        if is_total { self.weighted(rows) } else { rows }
    }

    /// The same rows, with weights.
    ///
    /// A group over a stream has no row until it has a record, but SQL without `GROUP BY` always has one. So
    /// a further group copies its aggregates.
    pub(super) fn weighted(&mut self, mut rows: Rows) -> Rows {
        let total = match &mut *rows.node.source {
            Source::Aggregation(it) if it.input.key.slots.is_empty() && it.window.is_none() => it,
            _ => return self.add_weights(rows),
        };
        let mut calls = Vec::new();
        let mut ops = Vec::new();
        for call in &mut total.aggregates {
            let [own, copy] = [(); 2].map(|()| self.hidden_column(&self.texts(&[call.result])));
            let both = [Program::slot(copy), Program::constant(call.function.of_no_rows())];
            ops.push(Op::Let(std::mem::replace(&mut call.result, own), Program::first_of(&both)));
            calls.push(plain_call(Aggregate::Min, own, copy));
        }
        ops.extend(rows.node.ops.drain(..).filter(|op| !matches!(op, Op::Time(_))));
        let (span, time) = (rows.node.span, rows.time);
        rows.time = self.hidden_column("_time");
        rows.node.ops.push(Op::Time(rows.time));
        let rows = self.add_weights(rows);
        let mut rows = self.weighted_groups(rows, (Vec::new(), time), calls, span);
        rows.node.ops.extend(ops);
        rows
    }
}

fn plain_call(function: Aggregate, input: Slot, result: Slot) -> AggregateCall {
    AggregateCall { function, is_distinct: false, arguments: (false, Vec::new()), input, result }
}
