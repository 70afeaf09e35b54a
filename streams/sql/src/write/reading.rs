//! The writes that read. Each is a query, whose rows the caller passes back to get the records.
//!
//! The query of an `UPDATE` or a `DELETE` selects the [positions](Position) of its rows, because it could not
//! return the exact bytes of their keys, values and headers.

use std::collections::BTreeSet;

use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_streams::Timestamp;

use super::keys::{self, Choices};
use super::target::{RANDOM_UUID, Target, TargetColumn};
use super::{Execution, Record, Rows, Staging, Write, failed_at, infer};
use crate::ast::{
    Delete, Expr, ExprKind, InsertQuery, Name, Query, Relation, RelationKind, Select, SelectItem,
    Update,
};
use crate::catalog::Catalog;
use crate::column::{Argument, ColumnType};
use crate::compile::Plan;
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{children, has};
use crate::pg_catalog::names::without_schema;
use crate::plan::inference::is_assignable;
use crate::plan::prepared::Signature;
use crate::plan::tree::Source;
use crate::plan::{has_aggregate, has_row_call};
use crate::run::Row;
use crate::syntax::query_of;
use crate::value::{Arena, Failure, Fields, OwnedValue, Value, with_arena};

/// The place of a record in its topic.
pub type Position = (PartitionIndex, Offset);

/// The first columns of the query of an `UPDATE` or a `DELETE`.
const POSITION: [&str; 2] = ["_partition", "_offset"];

/// The query of a write.
#[derive(Debug)]
pub(super) struct Reading<'s> {
    query: Query,
    pub(super) action: Action<'s>,
    /// The keys outside of which its condition is false, if it names any.
    named: Option<Vec<Vec<Choices<'s>>>>,
}

#[derive(Debug)]
pub(super) enum Action<'s> {
    Insert(&'s InsertQuery),
    Update(&'s Update),
    Delete,
}

/// The bound query of one execution.
pub struct Selection<'s> {
    /// The caller runs it.
    pub plan: Plan,
    /// It has a slot for each column of the query.
    fields: Fields,
    slot_count: usize,
    /// For each written column.
    origins: Vec<Origin<'s>>,
}

/// Where the value of a written column comes from.
#[derive(Clone, Copy)]
enum Origin<'s> {
    /// The write computes a literal or `DEFAULT` itself, so that it has the rules of `INSERT … VALUES`.
    Literal(&'s Expr),
    /// The column of the query, and its type if that is certain.
    Selected(usize, Option<ColumnType>),
}

impl<'s> Write<'s> {
    pub(super) fn of_query(insert: &'s InsertQuery, target: Target) -> Result<Self, SqlError> {
        let columns = if insert.columns.is_empty() {
            target.columns.clone()
        } else {
            insert.columns.iter().map(|name| target.column(name)).collect::<Result<_, _>>()?
        };
        // A query has no random values.
        let mut query = insert.query.clone();
        let count = query.selects[0].items.len();
        for (item, literal) in query.selects[0].items.iter_mut().zip(literals(insert, count)) {
            if let SelectItem::Expr { expr, .. } = item
                && literal.is_some_and(|it| it.uncast().plain_call() == Some(RANDOM_UUID))
            {
                expr.kind = ExprKind::Null;
            }
        }
        let reading = Reading { query, action: Action::Insert(insert), named: None };
        Ok(Self { span: insert.table.span, target, columns, rows: Rows::Read(Box::new(reading)) })
    }

    /// An `UPDATE` of these `rows`, or else their `DELETE`.
    pub(super) fn of_rows(
        rows: &'s Delete,
        update: Option<&'s Update>,
        target: Target,
        catalog: &dyn Catalog,
    ) -> Result<Self, SqlError> {
        let span = rows.table.span;
        let assignments = update.map_or_default(|it| it.assignments.as_slice());
        let mut columns: Vec<TargetColumn> = Vec::new();
        for (name, value) in assignments {
            check_assigned(value)?;
            let column = target.column(name)?;
            if columns.iter().any(|it| it.name == column.name) {
                let message = format!("{} is assigned twice", column.name);
                let error = SqlError::new(name.span, message, "remove one assignment");
                return Err(error.with_state(SqlState::SyntaxError));
            }
            columns.push(column);
        }
        let table = rows.alias.clone().map_or_else(|| without_schema(&rows.table, catalog), Ok)?;
        let position = POSITION.map(|part| {
            let path = vec![table.clone(), Name { text: part.to_owned(), span }];
            Expr { kind: ExprKind::Path(path), span }
        });
        let computed = assignments.iter().map(|it| &it.1).filter(|it| !is_own(it)).cloned();
        let items = position.into_iter().chain(computed).enumerate().map(|(at, expr)| {
            let alias = Some(Name { text: format!("#{at}"), span: expr.span });
            SelectItem::Expr { expr, alias }
        });
        let kind = RelationKind::Named(rows.table.clone());
        let query = query_of(Select {
            span,
            items: items.collect(),
            from: Some(Relation { kind, alias: rows.alias.clone(), columns: Vec::new(), span }),
            joins: rows.joins.clone(),
            filter: rows.filter.clone(),
            ..Select::default()
        });
        let action = update.map_or(Action::Delete, Action::Update);
        let reading = Reading { query, action, named: keys::alternatives(rows, &target, true) };
        Ok(Self { span, target, columns, rows: Rows::Read(Box::new(reading)) })
    }

    /// Whether its records come from a [query](Self::select) instead of [`Self::records`].
    pub fn reads(&self) -> bool {
        matches!(self.rows, Rows::Read(_))
    }

    /// Whether the rows of its query are existing ones, which it [changes](Self::changed).
    pub fn changes_rows(&self) -> bool {
        matches!(&self.rows, Rows::Read(it) if !matches!(it.action, Action::Insert(_)))
    }

    /// Whether it computes keys, instead of only copying those of existing records.
    pub fn makes_keys(&self) -> bool {
        !self.changes_rows() || self.columns.iter().any(|it| self.target.key.contains(&it.name))
    }

    pub(super) fn reading(&self) -> &Reading<'s> {
        let Rows::Read(reading) = &self.rows else { panic!("this write has no query") };
        reading
    }

    /// Like [`Self::parameters`], for a write that reads.
    pub fn parameters_of_query(
        &self,
        given: &[Option<ColumnType>],
        now: Timestamp,
        catalog: &dyn Catalog,
    ) -> Result<Vec<ColumnType>, SqlError> {
        let Reading { query, action, .. } = self.reading();
        let mut types = given.to_vec();
        for (literal, column) in action.literals(self.columns.len()).iter().zip(&self.columns) {
            if let Some(literal) = literal {
                infer(literal, Some(column.ty), &mut types);
            }
        }
        Ok(Signature::of_query(query, false, now, catalog, &types)?.parameters)
    }

    /// Binds its query, and checks that the columns fit.
    pub fn select(
        &self,
        arguments: &[Argument],
        now: Timestamp,
        catalog: &dyn Catalog,
    ) -> Result<Selection<'s>, SqlError> {
        let Reading { query, action, .. } = self.reading();
        let types: Vec<_> = arguments.iter().map(|it| Some(it.ty)).collect();
        let signature = Signature::of_query(query, false, now, catalog, &types)?;
        let plan = Plan::of_prepared(query, false, now, catalog, (&signature, arguments))?;
        let slot_count = signature.columns.len();
        let mut fields = Fields::default();
        for (slot, column) in signature.columns.iter().enumerate() {
            fields.add(&column.field, slot);
        }
        if let Action::Insert(insert) = action {
            self.check_count(insert, slot_count)?;
        }
        let mut origins = Vec::new();
        let mut slot = if self.changes_rows() { POSITION.len() } else { 0 };
        for (literal, column) in action.literals(slot_count).into_iter().zip(&self.columns) {
            origins.push(if let Some(literal) = literal {
                Origin::Literal(literal)
            } else {
                let ty = plan.column_types()[slot];
                column.check_assignment(ty, self.span)?;
                Origin::Selected(slot, ty)
            });
            slot += usize::from(literal.is_none() || !self.changes_rows());
        }
        Ok(Selection { plan, fields, slot_count, origins })
    }

    fn check_count(&self, insert: &InsertQuery, count: usize) -> Result<(), SqlError> {
        let most = self.columns.len();
        if count == most || count < most && insert.columns.is_empty() {
            return Ok(());
        }
        let (message, help) = if most == 0 {
            let help = "list them, or put CREATE PIPELINE name AS before the statement";
            (format!("{} has no declared columns", self.target.topic), help)
        } else {
            let help = "list a column for each, as in INSERT INTO t (a, b) SELECT x, y FROM s";
            (format!("the number of selected columns must be {most}, and is {count}"), help)
        };
        Err(SqlError::new(self.span, message, help).with_state(SqlState::SyntaxError))
    }

    /// Fails if a literal does not fit its column. As in PostgreSQL, that needs no row.
    pub fn check_literals(
        &self,
        selection: &Selection<'_>,
        arguments: &[Argument],
        staging: &mut Staging,
    ) -> Result<(), SqlError> {
        self.execute(arguments, staging, [()], &mut |run, ()| {
            for (origin, column) in selection.origins.iter().zip(&self.columns) {
                match origin {
                    Origin::Literal(it) if !it.is_default() => _ = run.value(column, it)?,
                    _ => {}
                }
            }
            Ok(())
        })
    }

    /// The keys of all rows of its own table on which its result can depend. `None` if those are not known.
    pub fn named_keys(
        &self,
        selection: &Selection<'_>,
        arguments: &[Argument],
        staging: &Staging,
    ) -> Option<BTreeSet<Vec<u8>>> {
        let nodes = selection.plan.tree.root.all().into_iter();
        let mut scans = nodes.filter(
            |it| matches!(&*it.source, Source::Scan { topic, .. } if *topic == self.target.topic),
        );
        let named = self.reading().named.as_ref().filter(|_| scans.nth(1).is_none())?;
        let columns = self.target.key_columns(self.span).ok()?;
        let mut keys = BTreeSet::new();
        let found = self.execute(arguments, &mut staging.clone(), [()], &mut |run, ()| {
            named.iter().try_for_each(|row| run.delete(&columns, row, &mut keys))
        });
        found.ok().map(|()| keys)
    }

    /// The records for some rows of the query of an `INSERT`.
    pub fn inserted(
        &self,
        selection: &Selection<'_>,
        rows: &[Row],
        arguments: &[Argument],
        staging: &mut Staging,
    ) -> Result<Vec<Record>, SqlError> {
        let mut records = Vec::new();
        self.execute(arguments, staging, rows, &mut |run, row| {
            let fields = run.selected(selection, row)?;
            records.push(run.record(fields, self.span)?);
            Ok(())
        })?;
        Ok(records)
    }

    /// Gives each item its own arena.
    pub(super) fn execute<T>(
        &self,
        arguments: &[Argument],
        staging: &mut Staging,
        items: impl IntoIterator<Item = T>,
        each: &mut Each<'_, T>,
    ) -> Result<(), SqlError> {
        let values = arguments.iter().map(Argument::value).collect::<Result<Vec<_>, _>>()?;
        items.into_iter().try_for_each(|item| {
            with_arena(|arena| {
                let slots = values.iter().map(OwnedValue::get).collect();
                each(&mut Execution { write: self, arguments, slots, staging, arena }, item)
            })
        })
    }
}

type Each<'e, T> = dyn FnMut(&mut Execution<'_>, T) -> Result<(), SqlError> + 'e;

impl<'s> Action<'s> {
    /// For each written column, the expression that the write computes itself. `count` is the number of
    /// columns of an inserted query.
    fn literals(&self, count: usize) -> Vec<Option<&'s Expr>> {
        match *self {
            Self::Insert(insert) => literals(insert, count),
            Self::Update(update) => {
                update.assignments.iter().map(|(_, it)| is_own(it).then_some(it)).collect()
            }
            Self::Delete => Vec::new(),
        }
    }
}

fn is_own(expr: &Expr) -> bool {
    expr.is_literal() || expr.is_default()
}

/// The literals among the `count` columns of a plain `SELECT`. Those between two `*` have no known place.
fn literals<'s>(insert: &'s InsertQuery, count: usize) -> Vec<Option<&'s Expr>> {
    let mut all = vec![None; count];
    let [select @ Select { items, distinct: None, .. }] = &insert.query.selects[..] else {
        return all;
    };
    let literal = |item: &'s SelectItem| match item {
        SelectItem::Expr { expr, .. } => {
            Some((expr.is_literal() && !may_be_rolled_up(select, item)).then_some(expr))
        }
        SelectItem::All { .. } | SelectItem::Fields(_) => None,
    };
    let first: Vec<_> = items.iter().map_while(literal).collect();
    let last = items[first.len()..].iter().rev().map_while(literal);
    for (place, literal) in all.iter_mut().rev().zip(last) {
        *place = literal;
    }
    for (place, literal) in all.iter_mut().zip(first) {
        *place = literal;
    }
    all
}

/// Rejects the functions that PostgreSQL does not allow in `SET`.
fn check_assigned(value: &Expr) -> Result<(), SqlError> {
    let join = "compute it in a subquery in FROM, and join that by the key";
    let (message, help, state) = if has_row_call(value) {
        (
            "a function that returns rows cannot be assigned",
            "call it in FROM, as in SET n = g FROM generate_series(1, 3) g",
            SqlState::FeatureNotSupported,
        )
    } else if has(value, |kind| matches!(kind, ExprKind::Call(call) if call.over.is_some())) {
        ("a window function cannot be assigned", join, SqlState::FeatureNotSupported)
    } else if has_aggregate(value) {
        ("an aggregate cannot be assigned", join, SqlState::GroupingError)
    } else {
        return Ok(());
    };
    Err(SqlError::new(value.span, message, help).with_state(state))
}

/// Whether a literal column may be a key of grouping sets, and so be NULL in some rows.
fn may_be_rolled_up(select: &Select, item: &SelectItem) -> bool {
    let SelectItem::Expr { alias, .. } = item else { return false };
    let is_named = |key: &Expr| match &key.kind {
        ExprKind::Number(number) => {
            let index = number.parse::<usize>().ok().and_then(|it| it.checked_sub(1));
            index.and_then(|it| select.items.get(it)) == Some(item)
        }
        ExprKind::Path(path) => {
            alias.as_ref().is_some_and(|it| it.text.eq_ignore_ascii_case(&path[0].text))
        }
        _ => key.is_literal(),
    };
    !select.grouping_sets.is_empty() && select.group_by.iter().any(is_named)
}

/// Whether an expression needs no row and no query.
pub(super) fn is_constant(expr: &Expr) -> bool {
    !matches!(expr.kind, ExprKind::Path(_) | ExprKind::Subquery(_))
        && children(expr).into_iter().all(is_constant)
}

impl Selection<'_> {
    /// The record from which a row of an `UPDATE` or a `DELETE` comes.
    pub fn position(&self, row: &Row) -> Result<Position, SqlError> {
        let found = with_arena(|arena| {
            let [Value::Number(partition), Value::Number(offset), ..] = *self.read(row, arena)?
            else {
                return Err(Failure::damaged());
            };
            partition.to_i64().zip(offset.to_i64()).ok_or_else(Failure::damaged)
        });
        let (partition, offset) = found.map_err(failed_at(Span::default()))?;
        Ok((PartitionIndex(partition as i32), Offset(offset)))
    }

    fn read<'a>(&self, row: &Row, arena: &'a Arena) -> Result<&'a [Value<'a>], Failure> {
        let json = arena.text(row.value.as_ref().map_or("{}", |it| it.get()));
        let slots = arena.slots(self.slot_count);
        self.fields.read(json.as_bytes(), slots, arena)?;
        Ok(slots)
    }
}

impl<'a> Execution<'a> {
    /// The names and the values of the written columns for a row of the query, without those with `DEFAULT`.
    pub(super) fn selected(
        &mut self,
        selection: &Selection<'_>,
        row: &Row,
    ) -> Result<Vec<(&'a str, Value<'a>)>, SqlError> {
        let Write { columns, span, .. } = self.write;
        let slots = selection.read(row, self.arena).map_err(failed_at(*span))?;
        let mut fields = Vec::new();
        for (origin, column) in selection.origins.iter().zip(columns) {
            let value = match *origin {
                Origin::Literal(expr) if expr.is_default() => continue,
                Origin::Literal(expr) => self.value(column, expr)?,
                Origin::Selected(slot, ty) => {
                    let value = self
                        .converted(column, slots[slot], ty)
                        .and_then(|it| column.fit(it, self.arena));
                    value.map_err(|it| it.within(&column.name)).map_err(failed_at(*span))?
                }
            };
            fields.push((column.name.as_str(), value));
        }
        Ok(fields)
    }

    /// Casts a value of the query to the type of its column. JSON has lost the types of times and elements.
    fn converted(
        &self,
        column: &TargetColumn,
        value: Value<'a>,
        ty: Option<ColumnType>,
    ) -> Result<Value<'a>, Failure> {
        match (column.cast.filter(|_| !value.is_null()), ty) {
            (Some(to), Some(ty)) if ty.is_time() || ty == ColumnType::Interval => {
                to.apply(ty.cast().apply(value, false, self.arena)?, false, self.arena)
            }
            (Some(to), Some(ty)) if ty != ty.element() || to.after(ty.cast()).prints_json() => {
                to.after(ty.cast()).apply(value, false, self.arena)
            }
            _ => self.assign(
                column.cast,
                &Expr { kind: ExprKind::Null, span: self.write.span },
                value,
            ),
        }
    }
}

impl TargetColumn {
    /// Fails unless PostgreSQL assigns a value of this type to it without a cast.
    fn check_assignment(&self, ty: Option<ColumnType>, span: Span) -> Result<(), SqlError> {
        let Some(ty) = ty.filter(|_| self.cast.is_some_and(|it| it.is_typed)) else {
            return Ok(());
        };
        if is_assignable(ty, self.ty) {
            return Ok(());
        }
        let (name, own) = (&self.name, self.ty.name());
        let message =
            format!("{name} has the type {own}, but its value has the type {}", ty.name());
        Err(SqlError::new(span, message, format!("cast the value to {own}"))
            .with_state(SqlState::DatatypeMismatch))
    }
}
