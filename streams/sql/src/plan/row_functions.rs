//! `VALUES` and the functions that return rows, in `FROM` and in the columns of a `SELECT`.
//!
//! Each column is an array. The arrays of a call, or of all calls in a `SELECT`, are zipped into one, and
//! [`Op::Unnest`] gives a row for each of its elements. A shorter array is filled with NULLs.

mod table;

use std::sync::Arc;

use vltava_schemas::Type;

use super::inference::Basis;
use super::scope::Names;
use super::tree::{Key, KeyForm, Member, Op, Slot};
use super::unnesting::{RowResult, Unnesting};
use super::{Binder, Relation, Rows, TEXT_BYTES_MAX, shorten};
use crate::ast::{self, Argument, Call, Expr, ExprKind, Name, RelationKind};
use crate::error::{SqlError, SqlState};
use crate::expr::{Aggregate, Program, children, has};
use crate::from_functions::takes_relations;
use crate::value::{Arena, Failure, RowWriter, Value};
use table::Elements;

/// A call in `FROM` whose arguments are values.
#[derive(Clone, Copy)]
pub(super) struct RowCall<'a> {
    pub(super) relation: &'a ast::Relation,
    name: &'a Name,
    pub(super) args: &'a [Argument],
    has_ordinality: bool,
}

impl<'a> RowCall<'a> {
    pub(super) fn of(relation: &'a ast::Relation) -> Option<Self> {
        let RelationKind::Function { name, args, has_ordinality } = &relation.kind else {
            return None;
        };
        let call = Self { relation, name, args, has_ordinality: *has_ordinality };
        (!takes_relations(&name.text)).then_some(call)
    }

    /// Whether it is `UNNEST(array) AS name`, which all dialects have. The fields of its element are columns.
    pub(super) fn is_plain_unnest(self) -> bool {
        self.name.text == "unnest"
            && matches!(self.args, [Argument { name: None, value }] if !has(value, is_subquery))
            && self.relation.alias.is_some()
            && !self.has_ordinality
    }

    /// Whether its arguments may use the relations before it.
    pub(super) fn is_lateral(self) -> bool {
        let is_open = |kind: &ExprKind| matches!(kind, ExprKind::Path(_)) || is_subquery(kind);
        self.args.iter().any(|arg| has(&arg.value, is_open))
    }
}

fn is_subquery(kind: &ExprKind) -> bool {
    matches!(kind, ExprKind::Subquery(_))
}

pub(super) fn returns_rows(kind: &ExprKind) -> bool {
    matches!(kind, ExprKind::Call(call) if table::find(&call.name.text).is_some())
}

/// Whether an expression calls a function that returns rows.
pub(crate) fn has_row_call(expr: &Expr) -> bool {
    has(expr, returns_rows)
}

impl Names<'_, '_> {
    /// Binds the calls that return rows, before the expressions that have them.
    pub(super) fn bind_row_calls(
        &mut self,
        mut exprs: Vec<&Expr>,
    ) -> Result<Option<Unnesting>, SqlError> {
        if self.binder.rules.has_typed_values {
            exprs.iter().copied().try_for_each(check_keys_are_no_column)?;
        }
        let mut calls = Vec::new();
        while let Some(expr) = exprs.pop() {
            if !has_row_call(expr) || self.group_key(expr).is_some() {
                continue;
            }
            match &expr.kind {
                // A call in a branch would give its rows although that branch is not taken.
                ExprKind::Case { .. } => {}
                ExprKind::Call(call)
                    if is_computed_earlier(call) || call.name.text == "coalesce" => {}
                ExprKind::Call(call) if returns_rows(&expr.kind) => {
                    calls.push((expr, self.columns_of_call(call)?));
                }
                _ => exprs.extend(children(expr)),
            }
        }
        if calls.is_empty() {
            return Ok(None);
        }
        let all: Vec<_> = calls.iter().flat_map(|(_, columns)| columns).collect();
        let (mut unnesting, mut slots) = self.zip(&all)?;
        for (expr, columns) in calls {
            let own: Vec<_> = slots.drain(..columns.len()).collect();
            let slot = match own[..] {
                [only] => only,
                _ => self.binder.object_of(&columns, &own, &mut unnesting.ops),
            };
            let identity = self.identify(expr);
            self.row_results.push(RowResult { span: expr.span, identity, slot });
        }
        Ok(Some(unnesting))
    }

    /// The slot with the value of an expression, if that is a call which returns rows.
    pub(super) fn row_result(&self, expr: &Expr) -> Result<Option<Slot>, SqlError> {
        if !returns_rows(&expr.kind) {
            return Ok(None);
        }
        let found = self.row_results.iter().find(|it| it.span == expr.span);
        found.map(|it| Some(it.slot)).ok_or_else(|| {
            let help = "call it in FROM, as in FROM orders o, UNNEST(o.items) AS item";
            SqlError::new(expr.span, "a function that returns rows cannot be used here", help)
                .with_state(SqlState::FeatureNotSupported)
        })
    }

    /// Like [`Self::row_result`], but also for an equal call in another place, such as in `GROUP BY`.
    pub(super) fn equal_row_result(&mut self, expr: &Expr) -> Option<Slot> {
        if self.row_results.is_empty() || !returns_rows(&expr.kind) {
            return None;
        }
        let identity = self.identify(expr);
        self.row_results.iter().find(|it| it.identity == identity).map(|it| it.slot)
    }

    fn columns_of_call(&mut self, call: &Call) -> Result<Vec<Elements>, SqlError> {
        let Name { text, span } = &call.name;
        if call.is_distinct || call.filter.is_some() || !call.order_by.is_empty() {
            let message = format!("{text} is not an aggregate");
            return Err(SqlError::new(*span, message, "pass only its arguments")
                .with_state(SqlState::WrongObjectType));
        }
        if text == "unnest" && call.args.len() > 1 {
            let message = "outside of FROM, unnest takes one array";
            return Err(SqlError::new(*span, message, "call it once for each array")
                .with_state(SqlState::UndefinedFunction));
        }
        self.columns_of(&call.name, &call.args)
    }

    /// Any other function has one row.
    fn columns_of(&mut self, name: &Name, args: &[Expr]) -> Result<Vec<Elements>, SqlError> {
        let Name { text, span } = name;
        self.row_call = Some(*span);
        let Some((_, counts, columns)) = table::find(text) else {
            let call = Expr::call(text, *span, args.to_vec());
            self.program(&call)?;
            self.binder.check_third_dialect(&format!("{text} in FROM"), *span)?;
            if lists_keys(text) {
                return Ok(vec![table::keys(text, &args[0])]);
            }
            let array = Expr { kind: ExprKind::Array(vec![call.clone()]), span: *span };
            return Ok(vec![Elements { model: call, ..Elements::of("", &array) }]);
        };
        self.binder.check_third_dialect(&format!("this use of {text}"), *span)?;
        if !counts.contains(&args.len()) {
            let message = format!("{text} has the wrong number of arguments");
            let help = "docs/reference/sql/unnest.md lists the functions that return rows";
            return Err(SqlError::new(*span, message, help).with_state(SqlState::UndefinedFunction));
        }
        self.binder.check_size(*span, args.len())?;
        // The type of a subquery is known only after this.
        for arg in args.iter().filter(|it| has(it, is_subquery)) {
            self.program(arg)?;
        }
        columns(self, args)
    }

    /// The steps for these columns, and the slot of each.
    fn zip(&mut self, columns: &[&Elements]) -> Result<(Unnesting, Vec<Slot>), SqlError> {
        let (mut arrays, mut texts) = (Vec::new(), Vec::new());
        for Elements { name, input, list, model } in columns.iter().copied() {
            let (mut array, text) = self.program(input)?;
            if let Some(list) = *list {
                array = Program::applied(Arc::new(move |it, arena| list(it[0], arena)), &[array]);
            }
            arrays.push(array);
            texts.push(format!("{name} in {text} like {}", self.describe(model)));
        }
        let element = self.binder.column(&format!("rows({})", texts.join(", ")));
        let mut ops = Vec::new();
        let mut slots = Vec::new();
        for (at, Elements { model, .. }) in columns.iter().copied().enumerate() {
            let mut slot = self.binder.column(&format!("{}[{at}]", self.binder.texts(&[element])));
            ops.push(Op::Let(slot, item(element, at)));
            self.note_shape(slot, model);
            self.binder.columns[slot].time_kind = self.time_kind(model);
            self.binder.columns[slot].item_time_kind = self.item_time_kind(model);
            // An array has its times as texts.
            let shape = self.infer(Basis::Certain).shape(model);
            match shape.scalar().filter(|_| shape.may_be_time()) {
                Some(ty) => slot = self.binder.cast_column((slot, model.span), ty, &mut ops)?,
                None => self.binder.columns[slot].ty = self.type_of(model, &|_| 0),
            }
            self.binder.columns[slot].flows = Some(self.flows(model, &|_| 0));
            self.binder.check_size(model.span, 0)?;
            slots.push(slot);
        }
        Ok((Unnesting { array: Program::applied(Arc::new(zip), &arrays), element, ops }, slots))
    }

    /// Binds a call in `FROM`. Its arguments can use the columns of these relations.
    pub(super) fn bind_relation(
        &mut self,
        call: RowCall<'_>,
    ) -> Result<(Unnesting, Relation), SqlError> {
        let RowCall { relation: written, name, args, has_ordinality } = call;
        if let Some(Name { text, span }) = args.iter().find_map(|arg| arg.name.as_ref()) {
            let message = format!("{} has no argument {text}", name.text);
            return Err(SqlError::new(*span, message, "write the arguments in their order"));
        }
        let args: Vec<_> = args.iter().map(|arg| arg.value.clone()).collect();
        let columns = self.columns_of(name, &args)?;
        let is_values = name.text == RelationKind::VALUES;
        let zipped = self.zip(&columns.iter().collect::<Vec<_>>());
        let (mut unnesting, slots) =
            zipped.map_err(|it| if is_values { in_values(it) } else { it })?;
        let alias = &written.alias.as_ref().unwrap_or(name).text;
        let mut items = Vec::new();
        for (at, (column, slot)) in columns.iter().zip(slots).enumerate() {
            let own = match (column.name.as_str(), at) {
                ("", _) if columns.len() == 1 => alias.clone(),
                ("", 0) => name.text.clone(),
                ("", _) => self.binder.repeated_name(&name.text, at),
                (own, _) => own.to_owned(),
            };
            items.push((Some(own), slot));
        }
        if has_ordinality {
            items.push((Some("ordinality".to_owned()), self.binder.ordinality(&mut unnesting)));
        }
        let mut relation = Relation {
            alias: (!is_values).then(|| alias.clone()),
            is_element: items.len() == 1 && !is_values,
            items,
            record: None,
            key: self.time,
            time: self.time,
        };
        relation.rename(&written.columns)?;
        Ok((unnesting, relation))
    }
}

impl Binder<'_> {
    /// Replaces each row with those of its calls. With `keeps_empty`, one without any gets NULLs.
    pub(super) fn add_rows(
        &mut self,
        rows: Rows,
        unnesting: Option<Unnesting>,
        keeps_empty: bool,
    ) -> Result<Rows, SqlError> {
        let Some(Unnesting { array, element, ops }) = unnesting else { return Ok(rows) };
        // Each `UNNEST` makes the evaluation of a row one level deeper.
        self.relations += 1;
        self.check_size(rows.node.span, 0)?;
        let rows = self.with_input(rows)?;
        let mut rows = self.join_subqueries_of(rows, &array)?;
        let number = self.member(element, &Member::Offset);
        if rows.table.is_some() {
            rows = self.weighted(rows);
            rows.table =
                Some(Key { slots: [rows.key(), &[number]].concat(), form: KeyForm::Typed });
        }
        rows.rank = None;
        rows.node.ops.push(Op::Unnest { element, array, keeps_empty, number: Some(number) });
        rows.node.ops.extend(ops);
        let kind = if keeps_empty { " LEFT JOIN" } else { "," };
        let origin = format!("{}{kind} {}", rows.origin, self.texts(&[element]));
        rows.origin = shorten(&origin, TEXT_BYTES_MAX);
        Ok(rows)
    }

    /// The column of `WITH ORDINALITY`. It is NULL in the row that an outer join keeps.
    fn ordinality(&mut self, unnesting: &mut Unnesting) -> Slot {
        let element = unnesting.element;
        let slot = self.typed_column(&format!("{}.ordinality", self.texts(&[element])), Type::Long);
        let both = [element, self.member(element, &Member::Offset)].map(Program::slot);
        let program = Program::combining(&both, |it| Ok(it[usize::from(!it[0].is_null())]));
        unnesting.ops.push(Op::Let(slot, program));
        slot
    }

    /// In an expression, the columns of a function are the fields of an object.
    fn object_of(&mut self, columns: &[Elements], slots: &[Slot], ops: &mut Vec<Op>) -> Slot {
        let object = self.column(&format!("row({})", self.texts(slots)));
        let names = || columns.iter().map(|it| it.name.as_str());
        self.note_fields(object, &names().zip(slots.iter().copied()).collect::<Vec<_>>());
        let writer = RowWriter::new(names().map(Some));
        let parts: Vec<_> = slots.iter().copied().map(Program::slot).collect();
        let program = Program::applied(
            Arc::new(move |values, arena| writer.write(values, arena).map(Value::Json)),
            &parts,
        );
        ops.push(Op::Let(object, program));
        object
    }
}

/// Whether a function gives rows in `FROM`, as in PostgreSQL, but an array in an expression, as in dialect 1.
fn lists_keys(function: &str) -> bool {
    matches!(function, "jsonb_object_keys" | "json_object_keys")
}

/// Rejects such a call as a whole column, where PostgreSQL gives rows.
fn check_keys_are_no_column(column: &Expr) -> Result<(), SqlError> {
    let ExprKind::Call(call) = &column.kind else { return Ok(()) };
    let name = &call.name;
    if !lists_keys(&name.text) {
        return Ok(());
    }
    let message = format!("{} returns rows only in FROM", name.text);
    let help = "call it in FROM, or write to_jsonb(…) around it for an array";
    Err(SqlError::new(name.span, message, help).with_state(SqlState::FeatureNotSupported))
}

/// Whether the arguments of a call are computed before the functions that return rows.
fn is_computed_earlier(call: &Call) -> bool {
    call.over.is_some() || call.worker().is_some() || Aggregate::named(&call.name.text).is_some()
}

/// Corrects an error about the array that the parser has made of a column of `VALUES`.
fn in_values(error: SqlError) -> SqlError {
    let Some(rest) = error.message.strip_prefix("ARRAY cannot") else { return error };
    let message = format!("a column of VALUES cannot{rest}");
    SqlError::new(error.span, message, "cast the values to one type, such as text")
        .with_state(error.state)
}

/// Reads one item of the array in a slot.
fn item(array: Slot, at: usize) -> Program {
    Program::call(
        Arc::new(move |values, arena| {
            let found = values[0].members('[', arena)?.nth(at);
            found.map_or(Ok(Value::Null), |member| member?.value(arena))
        }),
        array,
    )
}

/// An array of the first elements of all arrays, of their second ones, and so on.
fn zip<'a>(arrays: &[Value<'a>], arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let all = arrays.iter().map(|array| Ok(array.members('[', arena)?.fuse().peekable()));
    let mut all = all.collect::<Result<Vec<_>, Failure>>()?;
    let mut out = arena.row_writer();
    out.push('[');
    while !out.is_full() && all.iter_mut().any(|members| members.peek().is_some()) {
        out.separate();
        out.push('[');
        for members in &mut all {
            out.separate();
            out.push_str(members.next().transpose()?.map_or("null", |it| it.json));
        }
        out.push(']');
    }
    out.push(']');
    out.finish().map(Value::Json)
}
