//! Prepared queries: their parameters, and the columns of their results.
//!
//! A query is first bound without arguments, only to find its [`Signature`]. Each execution binds it again,
//! with the arguments as constants, and with the same fields for each `*`.

mod operands;

use std::collections::{BTreeMap, BTreeSet};

use super::Binder;
use super::inference::{Basis, unquoted, written_time};
use super::scope::Names;
use super::select::{BYTES_PER_WORK, SUFFIX, Selected, unique_field};
use super::tree::{Member, Slot};
use crate::ast::{Expr, ExprKind, Limit, Query, SelectItem};
use crate::column::{Column, ColumnType, Shape};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Binding, Program, children, column_name, compile, no_parameter};
use crate::value::time::Written;
use crate::value::{OwnedValue, Value};

/// The functions that become constants, and may have other values in the next execution.
const VARYING: [&str; 3] = ["now", "current_date", "current_setting"];

/// What a client knows of a query before it runs.
#[derive(Clone, Debug, Default)]
pub struct Signature {
    /// The types of `$1`, `$2` and so on.
    pub parameters: Vec<ColumnType>,
    /// The columns of the result.
    pub columns: Vec<Column>,
    /// Whether the result is a table.
    pub is_table: bool,
    /// The items of the `SELECT`. A `*` over an object has no name.
    items: Vec<Option<String>>,
    /// The fields of each such object, if they are known.
    stars: Vec<Option<Vec<String>>>,
    literals: TypedLiterals,
    /// If some of those are in views, their places are valid only for the same texts.
    views: Option<u32>,
}

/// The lines and columns of the operands that get another type from their context, and that type.
type TypedLiterals = BTreeMap<(u32, u32), ColumnType>;

/// Why a statement is bound.
#[derive(Clone)]
pub(crate) enum Purpose<'a> {
    /// To run without parameters and without a header.
    Plain,
    Describe(Inferred),
    Execute(&'a Signature, &'a [OwnedValue]),
    /// For all executions of a [lookup](crate::run::Lookup). The first slots are its parameters.
    Reuse(&'a Signature),
}

/// The types that are known so far.
#[derive(Clone)]
pub(crate) struct Inferred {
    parameters: Vec<Option<ColumnType>>,
    /// The results of functions and operators. Whether such a time has a zone may be a guess.
    pub(super) computed: BTreeSet<Slot>,
    literals: TypedLiterals,
}

impl Inferred {
    /// Starts with the types that the client has given to parameters.
    pub(crate) fn new(parameters: &[Option<ColumnType>]) -> Self {
        Self {
            parameters: parameters.to_vec(),
            computed: BTreeSet::new(),
            literals: TypedLiterals::new(),
        }
    }

    fn parameter(&mut self, number: u16) -> &mut Option<ColumnType> {
        let number = usize::from(number);
        self.parameters.resize(self.parameters.len().max(number), None);
        &mut self.parameters[number - 1]
    }

    /// Notes the parameters in an expression, and returns their number.
    fn note_all(&mut self, expr: &Expr) -> usize {
        if let ExprKind::Parameter(number) = expr.kind {
            self.parameter(number);
            return 1;
        }
        children(expr).into_iter().map(|child| self.note_all(child)).sum()
    }
}

impl Purpose<'_> {
    pub(super) fn parameter_slots(&self) -> usize {
        if let Self::Reuse(signature) = self { signature.parameters.len() } else { 0 }
    }

    /// `None` if it is not known yet.
    pub(super) fn parameter_type(&mut self, number: u16) -> Option<ColumnType> {
        match self {
            Self::Plain => None,
            Self::Describe(inferred) => *inferred.parameter(number),
            Self::Execute(signature, _) | Self::Reuse(signature) => {
                signature.parameters.get(usize::from(number) - 1).copied()
            }
        }
    }

    pub(super) fn argument(&self, number: u16, span: Span) -> Result<&OwnedValue, SqlError> {
        let Self::Execute(_, values) = self else { return Err(no_parameter(number, span)) };
        values.get(usize::from(number) - 1).ok_or_else(|| no_parameter(number, span))
    }

    /// The value of an expression, if it is one of the [`TypedLiterals`].
    pub(super) fn typed_literal<'e>(&self, expr: &'e Expr) -> Option<Value<'e>> {
        let literals = match self {
            Self::Plain => return None,
            Self::Describe(inferred) => &inferred.literals,
            Self::Execute(signature, _) | Self::Reuse(signature) => &signature.literals,
        };
        let ty = *literals.get(&(expr.span.line, expr.span.column))?;
        if ty == ColumnType::TimestampTz {
            let time = match expr.kind {
                ExprKind::Parameter(number) => self.argument(number, expr.span).ok()?.get(),
                _ => written_time(expr)?,
            };
            // The time zone of a session is UTC.
            return time.micros().map(Value::Instant);
        }
        let ExprKind::Text(text) = &expr.kind else { return None };
        // As in PostgreSQL, a type without a zone ignores the offset.
        match ty {
            ColumnType::Timestamp => Some(Value::Local(Written::parse(text)?.local())),
            ColumnType::Date => Some(Value::date(Written::parse(text)?.local())),
            _ => unquoted(expr, ty),
        }
    }

    /// The `LIMIT` of a query. As in PostgreSQL, NULL is no limit.
    pub(crate) fn limit(&mut self, query: &Query) -> Result<Option<(u64, Span)>, SqlError> {
        self.row_count(query.limit, "limit", SqlState::InvalidRowCountInLimitClause)
    }

    /// The `OFFSET` of a query, unless it is 0 or NULL.
    pub(crate) fn offset(&mut self, query: &Query) -> Result<Option<(u64, Span)>, SqlError> {
        let state = SqlState::InvalidRowCountInResultOffsetClause;
        Ok(self.row_count(query.offset, "offset", state)?.filter(|(rows, _)| *rows > 0))
    }

    fn row_count(
        &mut self,
        written: Option<(Limit, Span)>,
        what: &str,
        state: SqlState,
    ) -> Result<Option<(u64, Span)>, SqlError> {
        let (number, span) = match written {
            None => return Ok(None),
            Some((Limit::Rows(rows), span)) => return Ok(Some((rows, span))),
            Some((Limit::Parameter(number), span)) => (number, span),
        };
        if let Self::Describe(inferred) = self {
            inferred.parameter(number).get_or_insert(ColumnType::BigInt);
            return Ok(Some((1, span)));
        }
        if matches!(self, Self::Reuse(_)) {
            return Ok(Some((1, span)));
        }
        let rows = match self.argument(number, span)?.get() {
            Value::Null => return Ok(None),
            Value::Number(rows) => rows.to_i64().and_then(|rows| u64::try_from(rows).ok()),
            _ => None,
        };
        rows.map(|rows| Some((rows, span))).ok_or_else(|| {
            let message = format!("the {what} is not a number of rows");
            SqlError::new(span, message, "pass 0 or a greater integer").with_state(state)
        })
    }
}

impl Names<'_, '_> {
    /// Reads a column as an instant, if it is one of the [`TypedLiterals`].
    pub(super) fn instant_column(&mut self, expr: &Expr) -> Result<Option<Program>, SqlError> {
        if let Purpose::Execute(signature, _) | Purpose::Reuse(signature) = self.binder.purpose
            && matches!(expr.kind, ExprKind::Path(_))
            && expr.span != Span::default()
            && signature.literals.contains_key(&(expr.span.line, expr.span.column))
        {
            // Without its position, it is not converted again.
            let column = compile(&Expr { kind: expr.kind.clone(), span: Span::default() }, self)?;
            return Ok(Some(Program::combining(&[column], |args| {
                Ok(args[0].to_time().and_then(Value::micros).map_or(args[0], Value::Instant))
            })));
        }
        Ok(None)
    }

    /// What replaces an expression because it is a parameter, or needs the value of one.
    pub(super) fn parameter(&mut self, expr: &Expr) -> Result<Option<Binding>, SqlError> {
        if let Purpose::Reuse(signature) = self.binder.purpose {
            let is_converted = signature.literals.contains_key(&(expr.span.line, expr.span.column));
            return match &expr.kind {
                ExprKind::Parameter(_) if is_converted => {
                    Err(SqlError::new(expr.span, "its value is converted", "bind each execution"))
                }
                ExprKind::Parameter(number)
                    if usize::from(*number) <= signature.parameters.len() =>
                {
                    Ok(Some(Binding::Slot(usize::from(*number) - 1)))
                }
                ExprKind::Call(call) if VARYING.contains(&call.name.text.as_str()) => {
                    Err(SqlError::new(expr.span, "its value can change", "bind each execution"))
                }
                _ => Ok(None),
            };
        }
        let Purpose::Describe(inferred) = &mut self.binder.purpose else {
            let ExprKind::Parameter(number) = expr.kind else { return Ok(None) };
            let value = self.binder.purpose.argument(number, expr.span)?.clone();
            self.binder.charge(expr.span, value.get().size() / BYTES_PER_WORK)?;
            return Ok(Some(Binding::Constant(value)));
        };
        let needs_value = match &expr.kind {
            ExprKind::Call(call) => {
                call.name.text.starts_with("regexp_") || call.name.text == "similar_to"
            }
            kind => matches!(kind, ExprKind::Parameter(_)),
        };
        if needs_value && inferred.note_all(expr) > 0 {
            // This is not a constant, so nothing is computed from it.
            return Ok(Some(Binding::Computed(Program::first_of(&[Program::constant(
                Value::Null,
            )]))));
        }
        self.note_operands(expr);
        Ok(None)
    }
}

impl Binder<'_> {
    /// Finds the signature of the outermost query.
    pub(super) fn signature(
        &mut self,
        query: &Query,
        selected: &mut Selected,
    ) -> Result<Signature, SqlError> {
        let items = &selected.relation.items;
        let mut stars = Vec::new();
        for (_, object) in items.iter().filter(|(name, _)| name.is_none()) {
            let fields = self.fields_of(*object);
            let sizes = fields.iter().flatten().map(|name| size_of::<String>() + name.len());
            self.charge(query.selects[0].span, sizes.sum::<usize>() / BYTES_PER_WORK)?;
            stars.push(fields);
        }
        let mut signature = Signature {
            is_table: selected.rows.table.is_some(),
            items: items.iter().map(|(name, _)| name.clone()).collect(),
            stars,
            ..Signature::default()
        };
        self.expand_stars(&signature, selected)?;
        for ((field, slot), span) in selected.relation.items.iter().zip(&selected.spans) {
            let field = field.clone().unwrap_or_default();
            let unnamed = query.selects[0].items.iter().find_map(|item| match item {
                SelectItem::Expr { expr, alias: None } if expr.span == *span => Some(label(expr)),
                _ => None,
            });
            // The field has the spelling of the column's definition.
            let own = field.split(SUFFIX).next().unwrap_or_default();
            let name = unnamed.filter(|it| !it.eq_ignore_ascii_case(own)).unwrap_or(own).to_owned();
            let ty = self.shape(*slot, Basis::Sampled).column_type();
            signature.columns.push(Column { name, field, ty, modifier: self.modifier(*slot, ty) });
        }
        if let Purpose::Describe(inferred) = &self.purpose {
            let types = inferred.parameters.iter().map(|ty| ty.unwrap_or(ColumnType::Text));
            signature.parameters = types.collect();
            signature.literals.clone_from(&inferred.literals);
            signature.views = self.uses.views.hash_for(signature.literals.keys().map(|it| it.0));
        }
        Ok(signature)
    }

    /// The name of the column at this index, if an earlier one has the same. Only a header can repeat it.
    pub(super) fn repeated_name(&self, name: &str, at: usize) -> String {
        if self.with_header.is_empty() {
            format!("{name}_{}", at + 1)
        } else {
            unique_field(name, at)
        }
    }

    /// The names in an object, in the order of their first appearance. `None` if they are not known.
    fn fields_of(&mut self, object: Slot) -> Option<Vec<String>> {
        let parts = self.columns[object].parts.clone();
        if parts.is_empty() {
            let Shape::Object { fields, is_complete: true } = self.shape(object, Basis::Sampled)
            else {
                return None;
            };
            return Some(fields.iter().map(|(name, _)| name.clone()).collect());
        }
        let parts: Vec<_> =
            parts.into_iter().map(|it| self.fields_of(it)).collect::<Option<_>>()?;
        let mut seen = BTreeSet::new();
        Some(parts.into_iter().flatten().filter(|name| seen.insert(name.clone())).collect())
    }

    /// Replaces each `*` with its fields. An object whose fields are not known becomes one column.
    pub(super) fn expand_stars(
        &mut self,
        signature: &Signature,
        selected: &mut Selected,
    ) -> Result<(), SqlError> {
        let items = std::mem::take(&mut selected.relation.items);
        let views = self.uses.views.hash_for(signature.literals.keys().map(|it| it.0));
        if !items.iter().map(|(name, _)| name).eq(&signature.items) || views != signature.views {
            let message = "the columns have changed since the statement was prepared";
            return Err(SqlError::new(Span::default(), message, "prepare it again")
                .with_state(SqlState::StaleStatement));
        }
        let (spans, inputs) =
            (std::mem::take(&mut selected.spans), std::mem::take(&mut selected.inputs));
        let mut stars = signature.stars.iter();
        let mut taken = BTreeSet::new();
        for (((name, slot), span), input) in items.into_iter().zip(spans).zip(&inputs) {
            let mut columns = Vec::new();
            if let Some(name) = name {
                columns.push((name, slot));
            } else if let Some(Some(fields)) = stars.next() {
                // A column replaces the field with its name, unless they are from two sides of a join.
                let named: BTreeSet<&str> = signature
                    .items
                    .iter()
                    .zip(&inputs)
                    .filter(|(_, other)| input.is_none() || other.is_none() || *other == input)
                    .filter_map(|(name, _)| name.as_deref()?.split(SUFFIX).next())
                    .collect();
                for name in fields.iter().filter(|name| !named.contains(name.as_str())) {
                    self.check_size(span, selected.spans.len())?;
                    columns.push((name.clone(), self.member(slot, &Member::Field(name.clone()))));
                }
            } else {
                columns.push(("_value".to_owned(), slot));
            }
            for (mut field, slot) in columns {
                while !taken.insert(field.clone()) {
                    field = unique_field(&field, selected.spans.len());
                }
                selected.relation.items.push((Some(field), slot));
                selected.spans.push(span);
            }
        }
        Ok(())
    }
}

impl Signature {
    /// The names that it keeps in memory.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.columns.iter().map(|column| &column.field).chain(self.stars.iter().flatten().flatten())
    }

    /// Adds a column that the caller computes.
    pub fn add_column(&mut self, name: &str, ty: ColumnType) {
        let field = unique_field(name, self.columns.len());
        self.columns.push(Column { field, ..Column::new(name, ty) });
    }
}

/// The name that PostgreSQL gives to a column without `AS`.
fn label(expr: &Expr) -> &str {
    match (column_name(expr), &expr.kind) {
        (Some("like" | "ilike" | "similar_to" | "any_equal" | "int8and"), ExprKind::Call(_)) => {
            "?column?"
        }
        (Some(name), _) => name,
        (None, ExprKind::Cast { to, .. }) => match ColumnType::named(to) {
            Some(ty) => ty.internal_name(),
            None => &to.name.text,
        },
        (None, ExprKind::Case { otherwise, .. }) => {
            otherwise.as_deref().and_then(column_name).unwrap_or("case")
        }
        (None, ExprKind::Array(_)) => "array",
        (None, _) => "?column?",
    }
}
