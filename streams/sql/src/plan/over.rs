//! Window functions. Those with the same partitions and order share an operator.
//!
//! A stream stays one if all its windows are ordered by its time, and no frame has later rows. Otherwise a
//! result can change, and the rows become a table.

use std::mem::discriminant;
use std::sync::Arc;

use vltava_schemas::Type;

use super::inference::no_common_type;
use super::scope::Names;
use super::tree::special::{Special, StreamOver};
use super::tree::weighted::{Edge, Frame, OverCall, OverFunction, TableOver, Weighted};
use super::tree::{JoinMethod, Key, KeyForm, Node, Op, Slot, SortKey, Source, WindowKind};
use super::{Binder, Rows, TEXT_BYTES_MAX, shorten};
use crate::ast::{Call, Expr, ExprKind, FrameBound, Over};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Aggregate, Program, Run, children, constant};
use crate::value::Value;

/// The greatest distance in a frame of `ROWS`. Each row scans that far to find its frame.
const ROWS_MAX: i64 = 1000;
const RANKS: [(&str, OverFunction); 3] = [
    ("row_number", OverFunction::RowNumber),
    ("rank", OverFunction::Rank),
    ("dense_rank", OverFunction::DenseRank),
];
const OWN_ROW: Frame = [Edge::Rows(0); 2];

/// The window functions of a `SELECT`.
#[derive(Default)]
pub(super) struct Windows {
    /// What computes their keys and their inputs.
    pub(super) before: Vec<Op>,
    pub(super) all: Vec<Ordered>,
}

/// The calls of one operator.
pub(super) struct Ordered {
    pub(super) partition: Vec<Slot>,
    pub(super) order: Vec<SortKey>,
    pub(super) calls: Vec<OverCall>,
    pub(super) span: Span,
}

/// The outermost calls with `OVER` in an expression.
pub(super) fn window_calls(expr: &Expr) -> Vec<&Expr> {
    match &expr.kind {
        ExprKind::Call(call) if call.over.is_some() => vec![expr],
        ExprKind::Call(call) if Aggregate::named(&call.name.text).is_some() => Vec::new(),
        _ => children(expr).into_iter().flat_map(window_calls).collect(),
    }
}

impl Names<'_, '_> {
    /// Binds the window functions of a `SELECT`, before the expressions that use their results.
    pub(super) fn bind_windows(&mut self, calls: &[Expr]) -> Result<Windows, SqlError> {
        let mut windows = Windows::default();
        let mut known = Vec::new();
        let mut results = Vec::new();
        for expr in calls {
            let ExprKind::Call(call) = &expr.kind else { continue };
            let Some(over) = &call.over else { continue };
            let identity = self.identify(expr);
            if let Some((_, result)) = known.iter().find(|(other, _)| *other == identity) {
                results.push((call.name.span, *result));
                continue;
            }
            let result = self.bind_window(expr, (call, over), &mut windows)?;
            known.push((identity, result));
            results.push((call.name.span, result));
        }
        self.windows = results;
        Ok(windows)
    }

    /// The slot with the result of a call with `OVER`.
    pub(super) fn window_result(&self, call: &Call) -> Result<Slot, SqlError> {
        let span = call.name.span;
        self.binder.check_dialect("this window function", span)?;
        self.windows.iter().find(|it| it.0 == span).map(|it| it.1).ok_or_else(|| {
            let help = "use QUALIFY, or make it a column of a subquery";
            SqlError::new(span, "a window function is not allowed here", help)
        })
    }

    fn bind_window(
        &mut self,
        expr: &Expr,
        (call, over): (&Call, &Over),
        Windows { before, all }: &mut Windows,
    ) -> Result<Slot, SqlError> {
        let span = call.name.span;
        self.binder.check_size(span, over.partition_by.len() + over.order_by.len())?;
        let mut partition = Vec::new();
        let mut order = Vec::new();
        for key in &over.partition_by {
            partition.push(self.slot(key, before)?);
        }
        for key in &over.order_by {
            let slot = self.slot(&key.expr, before)?;
            self.binder.check_order(slot, key.expr.span)?;
            order.push(SortKey {
                slot,
                is_descending: key.is_descending,
                nulls_first: key.nulls_first,
            });
        }
        let text = self.describe(expr);
        let (function, frame, inputs) = self.window_function((call, over), &text, before)?;
        let result = self.binder.column(&text);
        self.binder.columns[result].ty = self.type_of(expr, &|_| 0);
        self.typing_of(expr)?;
        self.note_shape(result, expr);
        self.binder.columns[result].flows = Some(self.flows(expr, &|_| 0));
        let call = OverCall { function, frame, inputs, result };
        // A `RANGE` converts the sort key, which can change the order.
        let kind = |call: &OverCall| call.distance().as_ref().map(discriminant);
        let fits = |it: &&mut Ordered| {
            it.partition == partition && it.order == order && kind(&it.calls[0]) == kind(&call)
        };
        if let Some(same) = all.iter_mut().find(fits) {
            same.calls.push(call);
        } else {
            self.binder.relations += 1;
            all.push(Ordered { partition, order, calls: vec![call], span });
        }
        Ok(result)
    }

    fn window_function(
        &mut self,
        (call, over): (&Call, &Over),
        text: &str,
        before: &mut Vec<Op>,
    ) -> Result<(OverFunction, Frame, Vec<Slot>), SqlError> {
        let name = call.name.text.as_str();
        let mut frame = frame_of(over)?;
        let is_plain = !call.is_distinct && call.filter.is_none() && call.order_by.is_empty();
        let rank = RANKS.iter().find(|it| it.0 == name).map(|it| it.1);
        let function = match (name, &call.args[..], rank) {
            (_, [], Some(rank)) if is_plain => return Ok((rank, OWN_ROW, Vec::new())),
            ("lag" | "lead", [_] | [_, _] | [_, _, _], _) if is_plain => {
                let rows = call.args.get(1).map_or(Ok(1), rows_of)?;
                frame = [Edge::Rows(if name == "lag" { -rows } else { rows }); 2];
                OverFunction::FirstValue
            }
            ("first_value", [_], _) if is_plain => {
                if frame == [Edge::Unbounded, Edge::Peers] {
                    frame[1] = Edge::Rows(0);
                }
                OverFunction::FirstValue
            }
            ("last_value", [_], _) if is_plain => OverFunction::LastValue,
            _ => {
                let function = Aggregate::named(name).ok_or_else(|| {
                    let help = "write row_number(), rank(), dense_rank(), lag(value), lead(value), or an aggregate";
                    SqlError::new(call.name.span, format!("this call of {name} cannot have OVER"), help)
                })?;
                let mut call = call.clone();
                if function.is_list() && call.order_by.is_empty() && !call.is_distinct {
                    call.order_by.clone_from(&over.order_by);
                }
                let function = function.of_call(&call, self.binder.rules.sorts_distinct_lists);
                let (function, program) = function.bind(&call, self)?;
                let input = self.binder.assign(program, &format!("input of {text}"), before);
                let is_distinct = call.is_distinct && !function.is_extreme();
                return Ok((OverFunction::Aggregate { function, is_distinct }, frame, vec![input]));
            }
        };
        let inputs = call.args.iter().step_by(2).map(|it| self.slot(it, before));
        let inputs = inputs.collect::<Result<Vec<_>, _>>()?;
        let span = call.name.span;
        let ty = self.binder.common_column_type(&inputs);
        let undefined =
            |types| no_common_type(span, name, types).with_state(SqlState::UndefinedFunction);
        let ty = ty.map_err(undefined)?.filter(|_| inputs.len() > 1);
        let inputs = inputs.into_iter().map(|it| self.binder.in_type((it, span), ty, before));
        Ok((function, frame, inputs.collect::<Result<_, _>>()?))
    }
}

impl Binder<'_> {
    /// Adds the results of window functions to rows that have their inputs.
    pub(super) fn over(&mut self, mut rows: Rows, mut all: Vec<Ordered>) -> Rows {
        let is_stream = rows.table.is_none() && all.iter().all(|it| it.follows_time(&rows));
        // Only the last operator can leave out the rows beyond a limit.
        all.sort_by_key(|it| it.first_rank().is_some());
        if !is_stream && !all.is_empty() {
            rows = self.weighted(rows);
        }
        let ties = rows.key().to_vec();
        for window in all {
            rows = if is_stream {
                self.stream_over(rows, window)
            } else {
                self.table_over(rows, window, &ties)
            };
        }
        rows
    }

    /// Numbers the rows of each partition, and keeps the first `limit` of them.
    pub(super) fn numbered(
        &mut self,
        rows: Rows,
        partition: Vec<Slot>,
        order: Vec<SortKey>,
        limit: Option<usize>,
        span: Span,
    ) -> (Rows, Slot) {
        let rows = self.weighted(rows);
        let result = self.typed_column("place", Type::Long);
        let mut rows = self.over(rows, vec![Ordered::numbering(partition, order, result, span)]);
        if let Some(places) = limit {
            self.keep_places(&mut rows, places);
        }
        (rows, result)
    }

    /// Sets how many places a ranking keeps.
    pub(super) fn keep_places(&mut self, rows: &mut Rows, places: usize) {
        let (Some(place), Some(key)) = (rows.rank.take(), &mut rows.table) else { return };
        self.columns[place].places = Some(places);
        rows.origin = format!("{places} of {}", rows.origin);
        key.slots.pop_if(|last| places == 1 && *last == place);
    }

    fn table_over(&mut self, rows: Rows, window: Ordered, ties: &[Slot]) -> Rows {
        let (words, origin) = self.describe_window(&rows, &window);
        let store = self.table_store(&words, &origin);
        let first = window.first_rank();
        let Ordered { partition, order, calls, span } = window;
        let table = match first {
            Some((0, place)) => {
                Some(Key { slots: [&partition[..], &[place]].concat(), form: KeyForm::Typed })
            }
            _ => rows.table,
        };
        let over =
            TableOver { input: rows.node, partition, order, ties: ties.to_vec(), calls, store };
        let node = Node::new(Source::Weighted(Weighted::Over(over)), span);
        Rows { node, table, origin, rank: first.map(|it| it.1), ..rows }
    }

    fn stream_over(&mut self, mut rows: Rows, window: Ordered) -> Rows {
        self.wait_for_order();
        let (words, origin) = self.describe_window(&rows, &window);
        let store = self.store(&words, origin.clone(), &rows);
        let Ordered { partition, mut order, calls, span } = window;
        // `TIMED` also takes texts and numbers.
        let run: Run = Arc::new(|values, _| {
            values[0].to_time().map_or_else(|| values[0].to_millis().map(Value::from_millis), Ok)
        });
        let text = format!("time of {}", self.texts(&[order[0].slot]));
        order[0].slot = self.assign(Program::call(run, order[0].slot), &text, &mut rows.node.ops);
        let time = rows.time;
        let window = rows.window.clone();
        let filters = rows.filters.clone();
        let (input, placed) = self.grouped(rows, partition);
        let rows =
            self.special(Special::Over(StreamOver { input, order, calls }), store, span, &origin);
        Rows { time, window, filters, placed: Some(placed), ..rows }
    }

    /// The words for the name of its store, and the origin of its rows.
    fn describe_window(&mut self, rows: &Rows, window: &Ordered) -> (String, String) {
        let by = self.order_text(&window.order);
        let per = self.texts(&window.partition);
        let origin = shorten(&format!("({} by {by} per [{per}])", rows.origin), TEXT_BYTES_MAX);
        for call in &window.calls {
            let text = &mut self.columns[call.result].text;
            *text = shorten(&format!("{text} in {origin}"), TEXT_BYTES_MAX);
        }
        (format!("over {per} {by}"), origin)
    }

    pub(super) fn order_text(&self, order: &[SortKey]) -> String {
        let direction = |key: &SortKey| {
            let descending = if key.is_descending { " DESC" } else { "" };
            let nulls = if key.nulls_first { " NULLS FIRST" } else { "" };
            format!("{}{descending}{nulls}", self.columns[key.slot].text)
        };
        order.iter().map(direction).collect::<Vec<_>>().join(", ")
    }
}

impl Ordered {
    /// A `row_number()`.
    pub(super) fn numbering(
        partition: Vec<Slot>,
        order: Vec<SortKey>,
        result: Slot,
        span: Span,
    ) -> Self {
        let call = OverCall {
            function: OverFunction::RowNumber,
            frame: OWN_ROW,
            inputs: Vec::new(),
            result,
        };
        Self { partition, order, calls: vec![call], span }
    }

    /// The [index](OverFunction::rank) and the slot of the rank that a condition can limit.
    fn first_rank(&self) -> Option<(usize, Slot)> {
        self.calls.iter().filter_map(|it| Some((it.function.rank()?, it.result))).min()
    }

    /// Whether the results of a row are final when its time has passed.
    fn follows_time(&self, rows: &Rows) -> bool {
        let Some(&SortKey { slot, is_descending: false, .. }) = self.order.first() else {
            return false;
        };
        let distance = self.calls[0].distance();
        let is_bound = rows.window.as_ref().is_some_and(|it| {
            let is_session = matches!(it.kind, WindowKind::Session(_));
            slot == it.end || slot == it.start && !is_session && distance.is_none()
        });
        let looks_back = |call: &OverCall| {
            matches!(
                call.frame[1],
                Edge::Peers | Edge::Rows(..=0) | Edge::Range { is_following: false, .. }
            )
        };
        (slot == rows.time || is_bound || timed_by(&rows.node) == Some(slot))
            && !matches!(distance, Some(Value::Number(_)))
            && self.calls.iter().all(looks_back)
    }
}

/// The slot from which the records of a node have their time.
fn timed_by(node: &Node) -> Option<Slot> {
    match &*node.source {
        Source::Timed { time, .. } => Some(*time),
        Source::Dedup { input, .. }
        | Source::Special { special: Special::Over(StreamOver { input, .. }), .. } => {
            timed_by(&input.node)
        }
        Source::Join(join) if matches!(join.method, JoinMethod::Lookup { .. }) => {
            timed_by(&join.left.node)
        }
        _ => None,
    }
}

fn frame_of(over: &Over) -> Result<Frame, SqlError> {
    let peers = if over.order_by.is_empty() { Edge::Unbounded } else { Edge::Peers };
    let Some(frame) = &over.frame else { return Ok([Edge::Unbounded, peers]) };
    let mut kind = None;
    let mut edge = |bound: &FrameBound| {
        let (expr, is_following) = match bound {
            FrameBound::Unbounded => return Ok(Edge::Unbounded),
            FrameBound::CurrentRow => {
                return Ok(if frame.is_range { peers } else { Edge::Rows(0) });
            }
            FrameBound::Preceding(expr) => (expr, false),
            FrameBound::Following(expr) => (expr, true),
        };
        if !frame.is_range {
            return rows_of(expr).map(|rows| Edge::Rows(if is_following { rows } else { -rows }));
        }
        let distance = distance_of(expr)?;
        if over.order_by.len() != 1 || *kind.get_or_insert(distance.rank()) != distance.rank() {
            let message = "this RANGE needs exactly one sort key, and distances that fit its type";
            return Err(SqlError::new(expr.span, message, "change ORDER BY, or use ROWS"));
        }
        Ok(Edge::Range { distance, is_following })
    };
    Ok([edge(&frame.start)?, edge(&frame.end)?])
}

fn rows_of(expr: &Expr) -> Result<i64, SqlError> {
    let rows = if let Value::Number(it) = constant(expr)?.get() { it.to_i64() } else { None };
    rows.filter(|rows| (0..=ROWS_MAX).contains(rows)).ok_or_else(|| {
        let message = format!("a window function can look 0 to {ROWS_MAX} rows back or ahead");
        SqlError::new(expr.span, message, "for more rows, use RANGE or UNBOUNDED")
    })
}

fn distance_of(expr: &Expr) -> Result<Value<'static>, SqlError> {
    let value = constant(expr)?;
    match (value.get(), value.get().to_interval()) {
        (Value::Number(it), _) if it.signum() >= 0 => Ok(Value::Number(it)),
        // With months, the frame of a later row could start earlier.
        (_, Some(it)) if it.months == 0 && it.length() >= 0 => Ok(Value::Interval(it)),
        _ => {
            let message =
                "a distance is a number or an interval without months, and is not negative";
            Err(SqlError::new(expr.span, message, "write 10, or INTERVAL '30 days'"))
        }
    }
}
